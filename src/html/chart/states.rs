//! Draws a target's states: numbers as steps, and other states as labelled bands.

use maud::{Html, html};
use std::ops::Range;

use super::axes::{TimeAxis, ValueAxis};
use quorate_documents::plan::DesiredState;
use quorate_explain::text::format_date;
use quorate_types::UnixMillis;

const HEIGHT: f64 = 90.0;

/// Draws each state until the next one starts. `mark_lines` are drawn across a plot of numbers.
pub(super) fn render(states: &[(UnixMillis, DesiredState)], time: &TimeAxis, mark_lines: &Html) -> Html {
    let spans = to_spans(states, time.period.end);
    let Some((_, last)) = spans.last() else {
        return html! { p.empty { "No agent has reported the target's state." } };
    };
    let description = format!("The state was last {last}");
    let numbers: Option<Vec<f64>> =
        spans.iter().map(|(_, state)| state.numeric_value().map(f64::from)).collect();
    match numbers {
        Some(numbers) => render_steps(&spans, &numbers, time, &description, mark_lines),
        None => render_bands(&spans, time, &description),
    }
}

/// A period, and the state that the target had in it.
type StateSpan = (Range<UnixMillis>, DesiredState);

/// Converts the start times of states into periods, of which the last lasts until `end`. A repeated state
/// continues its period.
fn to_spans(states: &[(UnixMillis, DesiredState)], end: UnixMillis) -> Vec<StateSpan> {
    let mut states = states.to_vec();
    states.dedup_by_key(|(_, state)| *state);
    let mut spans = Vec::new();
    for (index, &(start, state)) in states.iter().enumerate() {
        let until = states.get(index + 1).map_or(end, |(next_start, _)| *next_start);
        spans.push((start..until, state));
    }
    spans
}

/// Draws states without a number, such as paused, as labelled bands.
fn render_bands(spans: &[StateSpan], time: &TimeAxis, description: &str) -> Html {
    html! {
        svg.plot height="26" role="img" aria-label=(description) {
            @for (index, (span, state)) in spans.iter().enumerate() {
                @if is_visible(span, time) {
                    svg x=(time.percent(span.start)) width=(percent_width(span, time)) height="26" {
                        rect.band.odd[index % 2 == 1] width="100%" height="100%" { (tooltip(span.start, *state)) }
                        text x="6" y="17" { (state) }
                    }
                }
            }
        }
    }
}

/// Draws a line of steps. `numbers` has the value of each span's state.
fn render_steps(
    spans: &[StateSpan],
    numbers: &[f64],
    time: &TimeAxis,
    description: &str,
    mark_lines: &Html,
) -> Html {
    let smallest_step = 1.0; // The states are whole numbers.
    let axis = ValueAxis::new(numbers.iter().copied(), HEIGHT, smallest_step);
    // Each state is a horizontal segment (`H`), and a line (`L`) joins it to the next.
    let steps = spans.iter().zip(numbers).map(|((span, _), value)| {
        format!("{:.1} {:.1}H{:.1}", time.x(span.start), axis.y(*value), time.x(span.end))
    });
    let path = format!("M{}", Vec::from_iter(steps).join("L"));
    let overlay = html! {
        (mark_lines)
        @for (span, state) in spans.iter().filter(|(span, _)| is_visible(span, time)) {
            rect.strip x=(time.percent(span.start)) width=(percent_width(span, time)) height="100%" { (tooltip(span.start, *state)) }
        }
    };
    axis.render(description, &html! { path.state d=(path) {} }, &overlay)
}

/// Returns whether the span has at least 0.1% of the chart's width, which is about one pixel.
fn is_visible(span: &Range<UnixMillis>, time: &TimeAxis) -> bool {
    time.width(span) >= 0.1
}

fn percent_width(span: &Range<UnixMillis>, time: &TimeAxis) -> String {
    format!("{:.2}%", time.width(span))
}

fn tooltip(start: UnixMillis, state: DesiredState) -> Html {
    html! { title { (state) " from " (format_date(start)) } }
}
