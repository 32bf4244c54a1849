//! What is wrong in an engine, worst first, as records for scripts and as text for people.
//!
//! It reads nothing. Invariant: every link starts with the configured URL, whatever the engine has sent.

mod explanation;
mod message;
mod page;
mod text;
mod words;

pub use explanation::PipelineExplanation;
pub(crate) use message::EngineMessages;
pub(crate) use page::tone;
pub(crate) use text::heading;

use serde::Serialize;

use crate::{EngineName, Entry, Fleet, fleet::entry::Knowledge, unmatched::list_unmatched_tables};
use quorate_engines::{
    facts::{Component, LoadError, Unscheduled},
    reader::EngineType,
};
use quorate_explain::text::{format_date, format_elapsed};
use quorate_pipelines::{Labels, Norms, Notice, Reason, SentNotice, Status};
use quorate_types::{Millis, UnixMillis};

/// How long a component must be down for a page. A restart takes less.
pub(crate) const MIN_PAGING_OUTAGE: Millis = Millis::from_secs(3 * 60);

#[derive(Debug)]
pub struct Report<'a> {
    pub engine_problems: Vec<EngineProblem>,
    pub pipelines: Vec<PipelineReport<'a>>,
    pub summary: Summary,
    fleet: &'a Fleet,
}

/// A problem that is not one pipeline's: a component that is down, a file that does not load, or a setting without effect.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "engine_problem")]
pub struct EngineProblem {
    pub status: Status,
    pub summary: String,
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "pipeline")]
pub struct PipelineReport<'a> {
    pub id: &'a str,
    #[serde(flatten)]
    pub labels: &'a Labels,
    pub status: Status,
    pub reasons: Vec<Reason>,
    pub is_paused: bool,
    pub since_ms: Option<UnixMillis>,
    /// What is wrong, in one sentence.
    pub summary: Option<String>,
    /// What would have been normal, and what follows.
    pub expected: Option<String>,
    pub cause: Option<String>,
    pub run: Option<&'a str>,
    pub url: Option<String>,
    /// A command that shows the problem, for an engine without a web interface.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    pub pages_at_ms: Option<UnixMillis>,
    /// Absent if the pipeline's newest runs were enough to show that it is well.
    #[serde(flatten)]
    pub norms: Option<Norms>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub past_notices: &'a [SentNotice],
    #[serde(skip)]
    entry: &'a Entry,
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "summary")]
pub struct Summary {
    pub at_ms: UnixMillis,
    /// The worst status of the engine and its pipelines, and at best `well`.
    pub status: Status,
    pub pipelines: usize,
    pub page: usize,
    pub warning: usize,
    pub unknown: usize,
    pub well: usize,
    /// The pipelines that are paused and have no problem. They do not count as well.
    pub paused: usize,
    pub manual: usize,
    pub ignored: usize,
    /// The names of scheduled pipelines that the engine has recently stopped loading without an error. They are not counted.
    pub vanished: Vec<String>,
    /// The work that has no schedule or sensor, or `None` if it could not be counted.
    pub unscheduled: Option<Vec<Unscheduled>>,
    pub past: Option<PastNotices>,
}

/// An estimate of what would have been sent in a past period.
#[derive(Debug, Serialize)]
pub struct PastNotices {
    pub since_ms: UnixMillis,
    pub pages: usize,
    pub warnings: usize,
}

impl<'a> Report<'a> {
    /// Describes a fleet. `since` is the start of the past period for which it was read, if any.
    #[must_use]
    pub fn new(fleet: &'a Fleet, since: Option<UnixMillis>) -> Self {
        let mut pipelines = Vec::from_iter(fleet.entries().map(|entry| PipelineReport::new(fleet, entry)));
        // Worst first, then unpaused before paused, then the oldest problem first.
        pipelines.sort_by_key(|pipeline| {
            let since = pipeline.since_ms.unwrap_or(fleet.listed_at);
            (pipeline.status, pipeline.is_paused, since)
        });
        let mut engine_problems = list_engine_problems(fleet);
        engine_problems.sort_by_key(|problem| problem.status);
        let count = |status| pipelines.iter().filter(|pipeline| pipeline.status == status).count();
        let paused =
            pipelines.iter().filter(|pipeline| pipeline.status == Status::Well && pipeline.is_paused).count();
        let sent = |notice| pipelines.iter().map(|pipeline| pipeline.count_sent(notice)).sum();
        let statuses = pipelines.iter().map(|pipeline| pipeline.status);
        let statuses = statuses.chain(engine_problems.iter().map(|problem| problem.status));
        let summary = Summary {
            at_ms: fleet.listed_at,
            // The worst status sorts first.
            status: statuses.fold(Status::Well, Status::min),
            pipelines: pipelines.len(),
            page: count(Status::Page),
            warning: count(Status::Warning),
            unknown: count(Status::Unknown),
            well: count(Status::Well) - paused,
            paused,
            manual: count(Status::Manual),
            ignored: count(Status::Ignored),
            vanished: fleet.vanished.clone(),
            unscheduled: fleet.unscheduled.clone().ok(),
            past: since.map(|since_ms| PastNotices {
                since_ms,
                pages: sent(Notice::Page),
                warnings: sent(Notice::Warning),
            }),
        };
        Self { engine_problems, pipelines, summary, fleet }
    }

    /// Describes each setting that has no effect.
    #[must_use]
    pub fn ineffective_settings(&self) -> Vec<String> {
        let engine = EngineName::of_type(self.fleet.engine());
        let labels = Vec::from_iter(self.fleet.entries().map(|entry| (&engine, &entry.definition.labels)));
        list_invalid_tags(self.fleet).chain(list_unmatched_tables(&self.fleet.overrides, &labels)).collect()
    }

    fn unwell(&self) -> impl Iterator<Item = &PipelineReport<'a>> {
        self.pipelines.iter().filter(|pipeline| pipeline.status < Status::Well)
    }

    /// Returns the pipelines that would have sent something in the past period, with the most pages first.
    fn noisiest(&self) -> Vec<&PipelineReport<'a>> {
        let mut noisy =
            Vec::from_iter(self.pipelines.iter().filter(|pipeline| !pipeline.past_notices.is_empty()));
        noisy.sort_by_key(|pipeline| {
            std::cmp::Reverse([Notice::Page, Notice::Warning].map(|notice| pipeline.count_sent(notice)))
        });
        noisy
    }
}

impl<'a> PipelineReport<'a> {
    fn new(fleet: &Fleet, entry: &'a Entry) -> Self {
        let verdict = entry.verdict();
        let problems = verdict.map_or(&[][..], |verdict| &verdict.problems);
        let run = entry.run_to_inspect().map(|run| run.id.as_str());
        // Only a verdict on the full history has reliable norms.
        let full_verdict = if let Knowledge::Read(verdict) = &entry.knowledge { Some(verdict) } else { None };
        Self {
            id: &entry.definition.id,
            labels: &entry.definition.labels,
            status: entry.status(),
            reasons: problems.iter().map(|problem| problem.reason).collect(),
            is_paused: entry.definition.is_paused,
            since_ms: problems.iter().find_map(|problem| problem.since),
            summary: words::describe_problem(entry),
            expected: words::describe_expectation(entry, fleet.engine()),
            cause: words::describe_cause(entry),
            run,
            url: fleet.link(entry, run),
            command: fleet.command(entry, run),
            pages_at_ms: full_verdict.and_then(|verdict| verdict.pages_at),
            norms: full_verdict.map(|verdict| verdict.norms),
            past_notices: &entry.past_notices,
            entry,
        }
    }

    fn count_sent(&self, notice: Notice) -> usize {
        self.past_notices.iter().filter(|sent| sent.notice == notice).count()
    }

    /// Returns the labelled details of a problem, in the order in which people read them.
    fn details(&self, now: UnixMillis) -> Vec<(&'static str, String)> {
        let owners = (!self.labels.owners.is_empty()).then(|| self.labels.owners.join(", "));
        let details = [
            ("since", self.since_ms.map(|since| format_past(since, now))),
            ("expected", self.expected.clone()),
            ("cause", self.cause.clone()),
            ("owner", owners),
            ("to look", self.command.clone()),
        ];
        details.into_iter().filter_map(|(label, text)| Some((label, text?))).collect()
    }
}

pub(crate) fn list_invalid_tags(fleet: &Fleet) -> impl Iterator<Item = String> {
    fleet.entries().flat_map(|entry| {
        entry.invalid_tags.iter().map(|error| format!("{}: {error}", entry.definition.labels.name))
    })
}

/// Lists the problems that belong to no single pipeline, including each query that has failed.
fn list_engine_problems(fleet: &Fleet) -> Vec<EngineProblem> {
    let unknown = |summary| EngineProblem { status: Status::Unknown, summary };
    let mut problems = Vec::new();
    match &fleet.components {
        Ok(components) => {
            let down = components.iter().filter(|component| !component.is_healthy);
            problems
                .extend(down.map(|component| describe_outage(fleet.engine(), component, fleet.listed_at)));
        }
        Err(error) => problems.push(unknown(format!("the scheduler's state could not be read: {error}"))),
    }
    match &fleet.load_errors {
        Ok(_) => {
            problems.extend(list_other_load_errors(fleet).map(|error| EngineProblem {
                status: Status::Warning,
                summary: words::describe_load_error(error),
            }));
        }
        Err(error) => problems.push(unknown(format!("the list of import errors could not be read: {error}"))),
    }
    match &fleet.blockers {
        Ok(blockers) => problems.extend(blockers.iter().map(|blocker| EngineProblem {
            status: Status::Warning,
            summary: words::describe_blocker(blocker),
        })),
        Err(error) => {
            problems.push(unknown(format!("dead runs and failing sensors could not be read: {error}")));
        }
    }
    if let Some(error) = &fleet.changes_error {
        problems.push(unknown(format!(
            "the newest runs could not be read, so verdicts may be out of date: {error}"
        )));
    }
    // An empty list can mean a wrong URL or a missing permission, so it does not count as well.
    if fleet.entries.is_empty() {
        problems.push(unknown(words::describe_empty_engine(fleet.engine())));
    }
    problems
}

/// Returns the files that do not load, unless a pipeline's own problem shows that.
fn list_other_load_errors(fleet: &Fleet) -> impl Iterator<Item = &LoadError> {
    let unwell = fleet.entries().filter(|entry| entry.status() <= Status::Warning);
    let shown = Vec::from_iter(unwell.filter_map(|entry| entry.definition.load_error.as_ref()));
    fleet.load_errors.iter().flatten().filter(move |error| !shown.contains(error))
}

/// Describes a component that is down. It pages if it is needed, and has been down for longer than a restart.
fn describe_outage(engine: EngineType, component: &Component, now: UnixMillis) -> EngineProblem {
    let Component { name, is_scheduler, is_needed, last_heartbeat, .. } = *component;
    let has_lasted = last_heartbeat.is_none_or(|last| now.since(last) >= MIN_PAGING_OUTAGE);
    let since = last_heartbeat.map_or_default(|last| format!(" since {}", format_past(last, now)));
    let effect =
        if is_scheduler { "; no run starts, and this time does not count against any pipeline" } else { "" };
    EngineProblem {
        status: if is_needed == Some(true) && has_lasted { Status::Page } else { Status::Warning },
        summary: format!("{}'s {name} is down{since}{effect}", engine.product()),
    }
}

pub(crate) fn format_past(time: UnixMillis, now: UnixMillis) -> String {
    format!("{} ({} ago)", format_date(time), format_elapsed(now.since(time)))
}

pub(crate) const fn status_word(status: Status) -> &'static str {
    match status {
        Status::Page => "page",
        Status::Warning => "warning",
        Status::Unknown => "unknown",
        Status::Well => "well",
        Status::Manual => "not judged",
        Status::Ignored => "ignored",
    }
}
