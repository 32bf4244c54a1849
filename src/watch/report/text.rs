//! The report as text for a terminal.
//!
//! Invariant: text from an engine cannot start a line of its own.

use std::fmt;

use super::{PastNotices, PipelineReport, Report, Summary, status_word};
use quorate_explain::text::{escape_line, format_count, format_date};
use quorate_pipelines::{Notice, Status};

/// The most pipelines to name in a list that is not about a present problem.
const MAX_NAMED: usize = 10;

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for problem in &self.engine_problems {
            writeln!(f, "{:<9}{}\n", heading(problem.status), escape_line(&problem.summary))?;
        }
        for pipeline in self.unwell() {
            self.write_pipeline(f, pipeline)?;
        }
        if let Some(past) = &self.summary.past {
            self.write_past(f, past)?;
        }
        write!(f, "{}", self.summary)?;
        if let Some(note) = self.summary.describe_vanished() {
            write!(f, "\n{}", escape_line(&note))?;
        }
        let manual = self.pipelines.iter().filter(|pipeline| pipeline.status == Status::Manual);
        if let Some(names) = list_names(manual.map(|pipeline| &pipeline.labels.name)) {
            write!(f, "\nnot judged, because only people or scripts start them: {}", escape_line(&names))?;
            write!(
                f,
                "\n  next: to expect runs from one, give it the {}",
                self.fleet.engine().setting("every", "26h")
            )?;
        }
        if let Some(note) = self.describe_unscheduled() {
            write!(f, "\n{}", escape_line(&note))?;
        }
        Ok(())
    }
}

impl Summary {
    pub(super) fn describe_vanished(&self) -> Option<String> {
        let names = list_names(self.vanished.iter())?;
        Some(format!(
            "no longer loaded by Airflow, because they were removed, or their file crashes or hangs the parser: {names}"
        ))
    }
}

/// Returns the first few names, or `None` if there are none.
fn list_names<'a>(mut names: impl Iterator<Item = &'a String>) -> Option<String> {
    let first = Vec::from_iter(names.by_ref().take(MAX_NAMED).map(String::as_str));
    if first.is_empty() {
        return None;
    }
    match names.count() {
        0 => Some(first.join(", ")),
        more => Some(format!("{} and {more} more", first.join(", "))),
    }
}

impl Report<'_> {
    /// Describes the work in the engine that belongs to no pipeline, if there is any.
    pub(super) fn describe_unscheduled(&self) -> Option<String> {
        match &self.fleet.unscheduled {
            Ok(work) if work.is_empty() => None,
            Ok(work) => {
                let counts = Vec::from_iter(work.iter().map(|work| format!("{}: {}", work.what, work.count)));
                Some(format!("not judged, because they are not part of a pipeline: {}", counts.join("; ")))
            }
            Err(error) => {
                Some(format!("the work that is not part of a pipeline could not be counted: {error}"))
            }
        }
    }

    fn write_pipeline(&self, f: &mut fmt::Formatter<'_>, pipeline: &PipelineReport<'_>) -> fmt::Result {
        let summary = escape_line(pipeline.summary.as_deref().unwrap_or_default());
        writeln!(f, "{:<9}{}: {summary}", heading(pipeline.status), escape_line(&pipeline.labels.name))?;
        for (label, text) in pipeline.details(self.summary.at_ms) {
            writeln!(f, "         {label:<10}{}", escape_line(&text))?;
        }
        if let Some(url) = &pipeline.url {
            writeln!(f, "         {url}")?;
        }
        writeln!(f)
    }

    /// Writes the estimated notices of the past period, and the pipelines that would have sent the most.
    fn write_past(&self, f: &mut fmt::Formatter<'_>, past: &PastNotices) -> fmt::Result {
        writeln!(f, "{past}")?;
        let noisiest = self.noisiest();
        for pipeline in noisiest.iter().take(MAX_NAMED) {
            let pages = format_count(pipeline.count_sent(Notice::Page), "page");
            let warnings = format_count(pipeline.count_sent(Notice::Warning), "warning");
            writeln!(f, "  {}: {pages}, {warnings}", escape_line(&pipeline.labels.name))?;
        }
        if noisiest.len() > MAX_NAMED {
            writeln!(f, "  and {} more, which --html and -o jsonl list", noisiest.len() - MAX_NAMED)?;
        }
        for pipeline in &self.pipelines {
            if let Some(cut) = pipeline.entry.past_cut_at {
                let name = escape_line(&pipeline.labels.name);
                writeln!(f, "  note: {name} has so many runs that it counts only from {}", format_date(cut))?;
            }
        }
        writeln!(f)
    }
}

pub(crate) fn heading(status: Status) -> String {
    status_word(status).to_uppercase()
}

impl fmt::Display for PastNotices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Since {}, the rule would have sent about {} and {}. The records do not show earlier pauses, outages, \
             missed runs or cleared failures.",
            format_date(self.since_ms),
            format_count(self.pages, "page"),
            format_count(self.warnings, "warning")
        )
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            (self.page, "would page"),
            (self.warning, "would warn"),
            (self.unknown, "unknown"),
            (self.well, "well"),
            (self.paused, "paused"),
            (self.manual, "not judged"),
            (self.ignored, "ignored"),
        ];
        write!(f, "{}", format_count(self.pipelines, "pipeline"))?;
        for (index, (count, label)) in counts.into_iter().filter(|(count, _)| *count > 0).enumerate() {
            write!(f, "{} {count} {label}", if index == 0 { ':' } else { ',' })?;
        }
        Ok(())
    }
}
