//! The answer to `quorate why` for one pipeline: its last runs, what is normal for it, and when it will warn and page.
//!
//! Invariant: it describes the watcher's latest read, and sends no request.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{PipelineReport, format_past, page::describe_run, status_word};
use crate::{Entry, Fleet};
use quorate_explain::text::{escape_line, format_date, format_elapsed};
use quorate_pipelines::{Reason, Run, Status, Verdict};
use quorate_types::{Millis, UnixMillis};

/// The number of runs to show.
const SHOWN_RUNS: usize = 10;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename = "pipeline")]
pub struct PipelineExplanation {
    pub engine: String,
    pub name: String,
    /// The verdict, except that it is `page` exactly while the pipeline has one.
    pub status: Status,
    pub is_paused: bool,
    pub read_at_ms: UnixMillis,
    pub url: Option<String>,
    pub allowance_ms: Option<Millis>,
    /// When the pipeline will be late, if no run ends. A failure warns at once.
    pub warns_at_ms: Option<UnixMillis>,
    /// When the pipeline will page, if no run succeeds.
    pub pages_at_ms: Option<UnixMillis>,
    /// Sentences for people, each with a label.
    pub details: Vec<(String, String)>,
    /// The last runs, newest first.
    pub runs: Vec<Run>,
}

impl PipelineExplanation {
    /// Explains one pipeline. `is_paging` is whether the watcher has an open page for it.
    pub(crate) fn new(engine: &str, fleet: &Fleet, entry: &Entry, is_paging: bool) -> Self {
        let report = PipelineReport::new(fleet, entry);
        let status = if is_paging {
            Status::Page
        } else if report.status == Status::Page {
            // The verdict calls for a page, but none is open.
            Status::Warning
        } else {
            report.status
        };
        let mut explanation = Self {
            engine: engine.to_owned(),
            name: entry.definition.labels.name.clone(),
            status,
            is_paused: report.is_paused,
            read_at_ms: fleet.listed_at,
            url: report.url.clone(),
            allowance_ms: None,
            warns_at_ms: None,
            pages_at_ms: None,
            details: Vec::new(),
            runs: entry.records.runs.iter().rev().take(SHOWN_RUNS).cloned().collect(),
        };
        if let Some(summary) = &report.summary {
            explanation.add("problem", summary);
        }
        for (label, text) in report.details(fleet.listed_at) {
            explanation.add(label, &text);
        }
        for error in &entry.invalid_tags {
            explanation.add("warning", &error.to_string());
        }
        match (report.status, entry.verdict()) {
            (Status::Manual, _) => explanation.add(
                "to change",
                &format!(
                    "only people or scripts start it; to expect runs, give it the {}",
                    fleet.engine().setting("every", "26h")
                ),
            ),
            (Status::Ignored, _) => {
                explanation.add(
                    "to change",
                    "remove its setting `ignore` in the engine, or `ignore` from the watcher's file",
                );
            }
            (_, Some(verdict)) => explanation.add_outlook(fleet, entry, verdict),
            (_, None) => {}
        }
        explanation
    }

    pub(crate) fn add(&mut self, label: &str, text: &str) {
        self.details.push((label.to_owned(), text.to_owned()));
    }

    /// Sets the times at which the pipeline will warn and page unless a run succeeds. A run warns once it is
    /// overdue by the allowance, and pages once it is overdue by `limit`.
    fn forecast(&mut self, fleet: &Fleet, entry: &Entry, verdict: &Verdict, limit: Millis) {
        let now = fleet.listed_at;
        let allowance = verdict.norms.allowance;
        self.pages_at_ms = verdict.pages_at;
        if let Some(debt) = &verdict.debt {
            // A run is already due and has not succeeded, so the times count from that run.
            let owed_for = debt.clock(&entry.records, &fleet.memory.outages, now);
            if owed_for < allowance {
                self.warns_at_ms = Some(now.plus(allowance).minus(owed_for));
            }
        } else if let Some(next_due) = entry.records.next_due
            && next_due > now
        {
            // No run is due yet, so count from the next one. Another limit may page even earlier.
            self.warns_at_ms = Some(next_due.plus(allowance));
            let next_run_pages_at = next_due.plus(limit);
            self.pages_at_ms =
                Some(verdict.pages_at.map_or(next_run_pages_at, |at| at.min(next_run_pages_at)));
        }
    }

    /// Adds what is normal for the pipeline, when it will warn and page, and which settings change that.
    fn add_outlook(&mut self, fleet: &Fleet, entry: &Entry, verdict: &Verdict) {
        // A run warns if it has not succeeded within the allowance, and pages after the limit.
        let allowance = verdict.norms.allowance;
        let limit = entry.settings.deadline.unwrap_or(verdict.norms.page_limit);
        self.allowance_ms = Some(allowance);
        self.add("schedule", &describe_schedule(entry, verdict));
        self.add("allowance", &format!("{} for a run to succeed", format_elapsed(allowance)));
        // Time does not count during a pause or an outage, so nothing can be forecast.
        let is_stopped = verdict.is_paused || fleet.is_scheduler_down();
        if !is_stopped {
            self.forecast(fleet, entry, verdict, limit);
        }

        let has_warned =
            verdict.problems.iter().any(|problem| matches!(problem.reason, Reason::Failed | Reason::Late));
        let warns = match self.warns_at_ms {
            _ if has_warned => "its warning applies already".to_owned(),
            Some(at) => format!("when a run fails, or at {} without a success", format_date(at)),
            None => format!("when a run fails, or has not succeeded after {}", format_elapsed(allowance)),
        };
        self.add("warns", &warns);
        let pages = match self.pages_at_ms {
            _ if self.status == Status::Page => "its page is open".to_owned(),
            _ if verdict.status == Status::Page => {
                "it is past its limit, and has no page; see below".to_owned()
            }
            Some(at) => format!("at {} without a success", format_date(at)),
            None if verdict.is_paused => "not while it is paused".to_owned(),
            None if is_stopped => "not while the scheduler is down".to_owned(),
            None => format!("when a run has had no success for {}", format_elapsed(limit)),
        };
        self.add("pages", &pages);
        self.add_settings_advice(fleet, entry, limit, allowance);
    }

    /// Adds the settings that change when the pipeline pages (now after `limit`) and warns (now after `allowance`).
    fn add_settings_advice(&mut self, fleet: &Fleet, entry: &Entry, limit: Millis, allowance: Millis) {
        // The values are examples: the current limit, and twice the current allowance.
        let change = format!(
            "the {} pages that long after a run was due; the {} warns later",
            fleet.engine().setting("deadline", &round_up(limit)),
            fleet.engine().setting("min_allowance", &round_up(allowance.times(2))),
        );
        self.add("to change", &change);
        if let Some(every) = entry.settings.every {
            // Without a label, this line continues the previous one.
            self.add(
                "",
                &format!(
                    "the {} also pages after that long without any success",
                    fleet.engine().setting("every", &round_up(every))
                ),
            );
        }
    }
}

/// Describes a pipeline's schedule, and its usual period if it has the two runs needed to learn one.
fn describe_schedule(entry: &Entry, verdict: &Verdict) -> String {
    let schedule = entry.definition.schedule.as_deref().unwrap_or("none");
    let has_two_runs = entry.records.runs.automatic().nth(1).is_some();
    if has_two_runs {
        format!("{schedule}; its runs are usually {} apart", format_elapsed(verdict.norms.period))
    } else {
        schedule.to_owned()
    }
}

/// Formats a duration for a tag, rounded up to minutes, or to hours if it is longer than three.
fn round_up(duration: Millis) -> String {
    match duration.as_millis().div_ceil(60_000) {
        minutes if minutes.is_multiple_of(60) || minutes > 180 => format!("{}h", minutes.div_ceil(60)),
        minutes => format!("{minutes}m"),
    }
}

impl fmt::Display for PipelineExplanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let paused = if self.is_paused { ", paused" } else { "" };
        write!(
            f,
            "{} in {}: {}{paused}",
            escape_line(&self.name),
            escape_line(&self.engine),
            status_word(self.status)
        )?;
        for (label, text) in &self.details {
            write!(f, "\n  {:<11}{}", escape_line(label), escape_line(text))?;
        }
        for (index, run) in self.runs.iter().enumerate() {
            write!(f, "\n  {:<11}{}", if index == 0 { "last runs" } else { "" }, describe_run(run))?;
        }
        if self.runs.is_empty() {
            write!(f, "\n  {:<11}none", "last runs")?;
        }
        let now = quorate_runtime::clock::wall_clock();
        write!(f, "\n  {:<11}{}", "read at", format_past(self.read_at_ms, now))?;
        self.url.iter().try_for_each(|url| write!(f, "\n  {}", escape_line(url)))
    }
}
