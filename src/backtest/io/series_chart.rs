//! The report of `quorate analyze`: the recording as a chart, with its findings.

use maud::{Html, html};

use quorate_analyze::series::{DetectorVerdict, SeriesSample};
use quorate_documents::finding::Interval;
use quorate_html::{
    chart::{Chart, Mark, MarkKind, Panel, Plot, Series},
    date, table,
};
use quorate_types::UnixMillis;

const MAX_POINTS: usize = 2000;
/// The number of incidents that are marked and listed.
const MAX_INCIDENTS: usize = 1000;

/// A series and its incidents, in bounded memory.
#[derive(Debug)]
pub struct RecordingChart {
    series: Series,
    incidents: Vec<Incident>,
    omitted: usize,
    is_in_incident: bool,
    end: UnixMillis,
}

/// Consecutive samples that each have a finding.
#[derive(Debug)]
struct Incident {
    first_finding: Mark,
    samples: usize,
}

impl Default for RecordingChart {
    fn default() -> Self {
        Self {
            series: Series::new(MAX_POINTS),
            incidents: Vec::new(),
            omitted: 0,
            is_in_incident: false,
            end: UnixMillis::ZERO,
        }
    }
}

impl RecordingChart {
    /// Adds a sample. Consecutive findings form one incident, and incidents beyond `MAX_INCIDENTS` are only
    /// counted.
    pub fn record(&mut self, sample: SeriesSample, verdict: &DetectorVerdict) {
        self.series.push(sample.at, Interval::point(sample.value));
        self.end = sample.at;
        let was_in_incident = std::mem::replace(&mut self.is_in_incident, verdict.finding.is_some());
        let Some(finding) = verdict.finding else { return };
        let is_full = self.incidents.len() == MAX_INCIDENTS;
        if was_in_incident && let Some(last) = self.incidents.last_mut() {
            // Once incidents are omitted, the current one is not the last in the list.
            if self.omitted == 0 {
                last.samples += 1;
            }
        } else if is_full {
            self.omitted += 1;
        } else {
            let mark = Mark { at: sample.at, kind: MarkKind::Finding, text: finding.to_string(), link: None };
            self.incidents.push(Incident { first_finding: mark, samples: 1 });
        }
    }

    /// Returns the content of the report, with `summary` as the caption.
    pub fn render(&self, summary: &str) -> Html {
        let points = self.series.points();
        let period = points.first().map_or(self.end, |first| first.at)..self.end;
        let panels = vec![Panel { caption: html! { (summary) }, plot: Plot::Readings(points, Vec::new()) }];
        let marks = self.incidents.iter().map(|incident| incident.first_finding.clone()).collect();
        let rows = html! { @for Incident { first_finding: mark, samples } in &self.incidents { tr {
            td.fit { (date(mark.at)) } td.number { (samples) } td.wide { (mark.text) }
        } } };
        html! {
            section.card { (Chart { period, panels, marks }.render()) }
            section.card {
                @if self.incidents.is_empty() { p.empty { "No findings." } } @else { (table(&["From", "Samples", "First finding"], &rows)) }
                @if self.omitted > 0 { p.muted { (self.omitted) " later incidents are left out." } }
            }
        }
    }
}
