//! Charts of readings and of a target's state, with events marked on one time axis.
//!
//! Horizontal positions are percentages, so a chart fills any width without scaling its text. Invariant: a period
//! without a value is a gap, never a line.

#![expect(clippy::cast_precision_loss, reason = "times are below 2^53 ms")]

mod axes;
mod readings;
mod series;
mod states;
#[cfg(test)]
mod tests;

use maud::{Html, html};
use std::{collections::BTreeSet, ops::Range};

use self::axes::TimeAxis;
pub use self::series::{Point, Series};
use quorate_documents::plan::DesiredState;
use quorate_explain::text::format_date;
use quorate_types::UnixMillis;

/// The number of positions on the time axis at which markers of one kind can be drawn without merging.
const MARK_POSITIONS: u64 = 120;
/// The number of marks up to which each also gets a vertical line across the plots.
const MAX_MARK_LINES: usize = 24;

/// Panels that share a time axis.
#[derive(Clone, Debug)]
pub struct Chart {
    /// The period that the time axis covers.
    pub period: Range<UnixMillis>,
    /// The panels, from top to bottom.
    pub panels: Vec<Panel>,
    /// The events.
    pub marks: Vec<Mark>,
}

#[derive(Clone, Debug)]
pub struct Panel {
    /// The line above the plot.
    pub caption: Html,
    pub plot: Plot,
}

#[derive(Clone, Debug)]
pub enum Plot {
    /// A reading with its interval, and the thresholds that applied.
    Readings(Vec<Point>, Vec<Threshold>),
    /// A target's states, oldest first. Each lasts until the next.
    States(Vec<(UnixMillis, DesiredState)>),
}

/// The bounds of a threshold condition while they applied.
#[derive(Clone, Debug)]
pub struct Threshold {
    /// When they applied.
    pub period: Range<UnixMillis>,
    /// The value at which the symptom starts.
    pub starts_at: f64,
    /// The value at which the symptom ends.
    pub ends_at: f64,
}

/// An event on the time axis.
#[derive(Clone, Debug)]
pub struct Mark {
    /// When it happened.
    pub at: UnixMillis,
    /// Its kind, which selects its symbol.
    pub kind: MarkKind,
    /// A description, for the tooltip.
    pub text: String,
    /// The relative address of a page about it.
    pub link: Option<String>,
}

/// The kind of an event. Each has its own symbol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MarkKind {
    /// A symptom started.
    Finding,
    Plan,
    /// Something other than a plan changed the target.
    ManualChange,
    PolicyChange,
    /// An operator stopped the target.
    Stop,
    /// A stop was lifted.
    Resume,
}

/// How one kind of mark is drawn.
struct MarkAppearance {
    symbol: &'static str,
    /// The CSS class, which sets the symbol's colour.
    class: &'static str,
    /// The kind's name in the legend.
    name: &'static str,
}

impl MarkKind {
    const fn appearance(self) -> MarkAppearance {
        let (symbol, class, name) = match self {
            Self::Finding => ("●", "warning", "finding"),
            Self::Plan => ("▲", "active", "plan"),
            Self::ManualChange => ("◆", "warning", "manual change"),
            Self::PolicyChange => ("★", "active", "policy change"),
            Self::Stop => ("■", "bad", "stop"),
            Self::Resume => ("►", "good", "resume"),
        };
        MarkAppearance { symbol, class, name }
    }
}

impl Chart {
    /// Returns the chart as a `figure` element.
    #[must_use]
    pub fn render(&self) -> Html {
        let axis = TimeAxis::new(self.period.clone());
        let marks = self.visible_marks(&axis);
        // Many lines across the plots would hide the data.
        let lined_marks = if marks.len() <= MAX_MARK_LINES { &marks[..] } else { &[] };
        let mark_lines = html! {
            @for mark in lined_marks {
                line.rule x1=(axis.percent(mark.at)) x2=(axis.percent(mark.at)) y1="0" y2="100%" {}
            }
        };
        html! {
            figure.chart {
                @for Panel { caption, plot } in &self.panels {
                    div.caption { (caption) }
                    @match plot {
                        Plot::Readings(points, thresholds) => (readings::render(points, thresholds, &axis, &mark_lines)),
                        Plot::States(states) => (states::render(states, &axis, &mark_lines)),
                    }
                }
                (render_marks(&marks, &axis))
                (axis.render())
                (self.legend(&marks))
            }
        }
    }

    /// Returns the marks within the period. Of several of one kind that would overlap, only the first is
    /// kept.
    fn visible_marks(&self, axis: &TimeAxis) -> Vec<&Mark> {
        let mut taken = BTreeSet::new();
        let mut marks = Vec::new();
        for mark in &self.marks {
            let is_in_period = (self.period.start..=self.period.end).contains(&mark.at);
            if !is_in_period {
                continue;
            }
            let is_position_free = taken.insert((mark.kind, axis.slot(mark.at, MARK_POSITIONS)));
            if is_position_free {
                marks.push(mark);
            }
        }
        marks
    }

    /// Returns the legend, with a key only for what the chart shows.
    fn legend(&self, marks: &[&Mark]) -> Html {
        let readings = || {
            self.panels.iter().filter_map(|panel| match &panel.plot {
                Plot::Readings(points, thresholds) => Some((points, thresholds)),
                Plot::States(_) => None,
            })
        };
        let points = || readings().flat_map(|(points, _)| points);
        let has_interval = points().any(|point| point.low < point.high && point.is_bounded());
        let has_unbounded = points().any(|point| !point.is_bounded());
        html! {
            figcaption.legend {
                @if readings().next().is_some() { span { i.key.reading {} "reading" } }
                @if has_interval { span { i.key.interval {} "range" } }
                @if has_unbounded { span { b { "?" } " incomplete data" } }
                @if readings().any(|(_, thresholds)| !thresholds.is_empty()) { span { i.key.threshold {} "threshold" } }
                @for kind in BTreeSet::from_iter(marks.iter().map(|mark| mark.kind)) {
                    @let appearance = kind.appearance();
                    span {
                        b.(appearance.class) aria-hidden="true" { (appearance.symbol) } " " (appearance.name)
                    }
                }
                span.muted { (format_date(self.period.start)) " to " (format_date(self.period.end)) }
            }
        }
    }
}

/// Draws the marks, with findings in a row of their own because a plan usually follows at once.
fn render_marks(marks: &[&Mark], axis: &TimeAxis) -> Html {
    let (findings, others): (Vec<&Mark>, Vec<&Mark>) =
        marks.iter().partition(|mark| mark.kind == MarkKind::Finding);
    let rows = [findings, others];
    html! {
        @for row in rows.iter().filter(|row| !row.is_empty()) {
            svg.marks height="18" { @for mark in row {
                @let appearance = mark.kind.appearance();
                @let text = format!("{}: {}", format_date(mark.at), mark.text);
                @let shape = html! {
                    text.(appearance.class) x=(axis.percent(mark.at)) y="14" {
                        title { (text) } (appearance.symbol)
                    }
                };
                @if let Some(link) = &mark.link { a href=(link) aria-label=(text) { (shape) } } @else { (shape) }
            } }
        }
    }
}
