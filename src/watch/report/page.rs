//! The report as the content of a web page, with a strip of recent runs for each pipeline.
//!
//! Invariant: a run's state shows in its shape and its label as well as in its colour.

use maud::{Html, html};

use super::{PipelineReport, Report, status_word};
use quorate_explain::text::{format_count, format_date, format_elapsed};
use quorate_html::{Tone, badge, date, table};
use quorate_pipelines::{Notice, Run, RunState, Status};

/// The number of runs in a strip. The rule learns from as many.
const STRIP_RUNS: usize = 20;

impl Report<'_> {
    #[must_use]
    pub fn to_html(&self) -> Html {
        self.to_capped_html(usize::MAX)
    }

    /// Renders every pipeline that pages or warns, and others until there are `limit` in all.
    pub(crate) fn to_capped_html(&self, limit: usize) -> Html {
        // The pipelines are sorted worst first, and a worse status compares as less.
        let shown = self.pipelines.iter().take(limit.max(self.summary.page + self.summary.warning));
        let omitted = self.pipelines.len() - shown.len();
        let unwell = shown.clone().filter(|pipeline| pipeline.status < Status::Well);
        let others = shown.filter(|pipeline| pipeline.status >= Status::Well);
        html! {
            p.notice.(tone(self.summary.status).class()) { (self.summary) }
            @for problem in &self.engine_problems {
                p.notice.(tone(problem.status).class()) { (problem.summary) }
            }
            @for pipeline in unwell { (self.problem_card(pipeline)) }
            (self.past_card())
            @if others.clone().next().is_some() {
                section.card {
                    header { h2 { "Other pipelines" } }
                    (table(&["Pipeline", "State", "Recent runs", "Schedule", "Owner"], &html! {
                        @for pipeline in others { (self.row(pipeline)) }
                    }))
                }
            }
            @if omitted > 0 {
                p.notice.quiet {
                    "This list omits " (format_count(omitted, "pipeline")) " without a page or a warning. "
                    code { "quorate why NAME" } " shows any pipeline."
                }
            }
            @if let Some(note) = self.summary.describe_vanished() { p.notice.quiet.sentence { (note) } }
            @if let Some(note) = self.describe_unscheduled() { p.notice.quiet.sentence { (note) } }
            footer {
                "Read at " (date(self.summary.at_ms)) ". In each strip the newest run is on the right: "
                span.run-strip { span.succeeded {} } " succeeded, " span.run-strip { span.failed {} } " failed, "
                span.run-strip { span.open {} } " not ended. Manual runs are pale."
            }
        }
    }

    fn problem_card(&self, pipeline: &PipelineReport<'_>) -> Html {
        html! {
            section.card {
                header {
                    (badge(tone(pipeline.status), status_word(pipeline.status)))
                    h2 { a href=[&pipeline.url] { (pipeline.labels.name) } }
                    span.actions { (self.strip(pipeline)) }
                }
                dl.facts {
                    dt { "problem" } dd { (pipeline.summary.as_deref().unwrap_or_default()) }
                    @for (label, text) in pipeline.details(self.summary.at_ms) { dt { (label) } dd { (text) } }
                }
            }
        }
    }

    /// Renders the notices that would have been sent in the past period, if the report covers one.
    fn past_card(&self) -> Html {
        let Some(past) = &self.summary.past else { return html! {} };
        let noisiest = self.noisiest();
        let rows = html! {
            @for pipeline in &noisiest {
                tr {
                    td { a href=[self.fleet.link(pipeline.entry, None)] { (pipeline.labels.name) } }
                    td.number { (format_count(pipeline.count_sent(Notice::Page), "page")) }
                    td.number { (format_count(pipeline.count_sent(Notice::Warning), "warning")) }
                    td {
                        @if let Some(last) = pipeline.past_notices.iter().rfind(|sent| sent.notice != Notice::PageEnded) {
                            (date(last.at))
                        }
                        @if let Some(cut) = pipeline.entry.past_cut_at { small { "counted only from " (date(cut)) } }
                    }
                }
            }
        };
        html! {
            section.card {
                header { h2 { "What would have been sent" } }
                p { (past) }
                @if !noisiest.is_empty() { (table(&["Pipeline", "Pages", "Warnings", "Latest"], &rows)) }
            }
        }
    }

    fn row(&self, pipeline: &PipelineReport<'_>) -> Html {
        let state = if pipeline.status == Status::Well && pipeline.is_paused {
            badge(Tone::Quiet, "paused")
        } else {
            badge(tone(pipeline.status), status_word(pipeline.status))
        };
        html! {
            tr {
                td.wide { a href=[&pipeline.url] { (pipeline.labels.name) } }
                td.fit { (state) }
                td.fit { (self.strip(pipeline)) }
                td { (pipeline.entry.definition.schedule.as_deref().unwrap_or("none")) }
                td { (pipeline.labels.owners.join(", ")) }
            }
        }
    }

    /// Renders a pipeline's newest runs as a row of small links, oldest first.
    fn strip(&self, pipeline: &PipelineReport<'_>) -> Html {
        let runs = pipeline.entry.records.runs.iter();
        let older = runs.len().saturating_sub(STRIP_RUNS);
        html! {
            span.run-strip {
                @for run in runs.skip(older) {
                    // `tabindex` keeps the links out of the tab order, where a thousand strips would add
                    // 20,000 stops.
                    a.(state_word(run)).manual[!run.is_automatic()] tabindex="-1" title=(describe_run(run))
                        href=[self.fleet.link(pipeline.entry, Some(&run.id))] {}
                }
            }
        }
    }
}

pub(super) fn describe_run(run: &Run) -> String {
    let trigger = if run.is_automatic() { "" } else { "manual run, " };
    let took =
        run.ended_at().map(|ended| format!(" after {}", format_elapsed(ended.since(run.ready_since()))));
    format!("{trigger}due {}: {}{}", format_date(run.due), state_word(run), took.unwrap_or_default())
}

const fn state_word(run: &Run) -> &'static str {
    match run.state {
        RunState::Open => "open",
        RunState::Succeeded { .. } => "succeeded",
        RunState::Failed { .. } => "failed",
        RunState::Missed => "missed",
    }
}

pub(crate) const fn tone(status: Status) -> Tone {
    match status {
        Status::Page => Tone::Bad,
        Status::Warning | Status::Unknown => Tone::Warning,
        Status::Well => Tone::Good,
        Status::Manual | Status::Ignored => Tone::Quiet,
    }
}
