//! A race or deadlock as a timeline with one column for each run.

use maud::{Html, html};

use crate::{Tone, badge, date};
use quorate_lineage::{Confidence, Hazard, TimelineEntry, run_letter};
use quorate_types::UnixMillis;

/// The number of runs up to which each has a column of its own.
const MAX_COLUMNS: usize = 4;

/// Returns a hazard's card. `mark` is shown beside its heading.
#[must_use]
pub fn hazard_card(hazard: &Hazard, mark: &Html) -> Html {
    let tone = match hazard.confidence {
        Confidence::Proven => Tone::Bad,
        Confidence::Observed => Tone::Warning,
        Confidence::Possible => Tone::Quiet,
    };
    html! {
        section.card {
            header {
                h2.sentence { (hazard.kind.describe()) " in " (hazard.dataset.name) }
                (badge(tone, hazard.confidence.into()))
                (mark)
            }
            p.muted {
                (hazard.dataset.namespace)
                @if let Some(first) = hazard.timeline.first() { " · " (date(first.at_ms)) }
            }
            @if !hazard.runs.is_empty() { (timeline(hazard)) }
            @for note in &hazard.notes { p.muted { "Note: " (note) } }
            p { strong { "Remedy: " } (hazard.remedy) }
        }
    }
}

/// Returns a table of the hazard's actions in time order. Each run has its own column, unless there are too
/// many.
fn timeline(hazard: &Hazard) -> Html {
    let start = hazard.timeline.first().map_or(UnixMillis::ZERO, |first| first.at_ms);
    let elapsed = |at: UnixMillis| {
        let millis = at.since(start).as_millis();
        format!("+{}.{:03} s", millis / 1000, millis % 1000)
    };
    let run_heading = |index: usize| {
        html! {
            @if let Some(run) = hazard.runs.get(index) {
                b.letter { (run_letter(index)) } (run.job)
                small { (run.run_id.as_deref().unwrap_or("not started")) }
            }
        }
    };

    let has_columns = hazard.runs.len() <= MAX_COLUMNS;
    html! {
        @if !has_columns { @for index in 0..hazard.runs.len() { p { (run_heading(index)) } } }
        div.scroll { table.runs {
            thead { tr {
                th scope="col" { "Time" }
                @if has_columns {
                    @for index in 0..hazard.runs.len() { th scope="col" { (run_heading(index)) } }
                } @else {
                    th scope="col" { "Run" } th scope="col" { "Action" }
                }
            } }
            tbody { @for (row, entry) in hazard.timeline.iter().enumerate() { tr {
                td.number { (elapsed(entry.at_ms)) }
                @if has_columns {
                    @for index in 0..hazard.runs.len() {
                        td.run.running[is_running(&hazard.timeline, index, row)].acts[index == entry.run] {
                            @if index == entry.run { (entry.what) }
                        }
                    }
                } @else {
                    td { b.letter { (run_letter(entry.run)) } } td { (entry.what) }
                }
            } } }
        } }
    }
}

/// Returns whether `run` is active at this `row` of the timeline, which is from its first to its last action.
/// The table draws a line through those rows, to show where the runs overlap.
fn is_running(timeline: &[TimelineEntry], run: usize, row: usize) -> bool {
    let count_actions = |entries: &[TimelineEntry]| entries.iter().filter(|entry| entry.run == run).count();
    match count_actions(&timeline[..=row]) {
        0 => false,
        // If this stays the run's only action, it has not reported its end, and counts as still running.
        1 => true,
        _ => count_actions(&timeline[row..]) > 0,
    }
}
