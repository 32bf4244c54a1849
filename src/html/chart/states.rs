//! Draws a target's states: numbers as steps, and other states as labelled bands.

use maud::{Markup, html};
use std::ops::Range;

use super::axes::{TimeAxis, ValueAxis};
use quorate_documents::plan::DesiredState;
use quorate_explain::text::format_date;
use quorate_types::UnixMillis;

const HEIGHT: f64 = 90.0;

/// Draws each state until the next one starts. `mark_lines` are drawn across a plot of numbers.
pub(super) fn render(states: &[(UnixMillis, DesiredState)], time: &TimeAxis, mark_lines: &Markup) -> Markup {
    let mut states = states.to_vec();
    states.dedup_by_key(|(_, state)| *state);
    let mut spans: Vec<(Range<UnixMillis>, DesiredState)> = Vec::new();
    for (index, &(start, state)) in states.iter().enumerate() {
        let end = states.get(index + 1).map_or(time.period.end, |(next_start, _)| *next_start);
        spans.push((start..end, state));
    }
    let Some((_, last)) = spans.last() else {
        return html! { p.empty { "No agent has reported the target's state." } };
    };
    let description = format!("The state was last {last}");
    let tooltip = |at, state| format!("{state} from {}", format_date(at));
    let width = |span: &Range<UnixMillis>| format!("{:.2}%", time.width(span));
    // A span below 0.1% of the width is about one pixel or less.
    let visible = || spans.iter().enumerate().filter(|(_, (span, _))| time.width(span) >= 0.1);
    let numbers: Option<Vec<f64>> =
        spans.iter().map(|(_, state)| state.numeric_value().map(f64::from)).collect();
    // States without a number, such as paused, are drawn as labelled bands.
    let Some(numbers) = numbers else {
        return html! {
            svg.plot height="26" role="img" aria-label=(description) {
                @for (index, (span, state)) in visible() {
                    svg x=(time.percent(span.start)) width=(width(span)) height="26" {
                        rect.band.odd[index % 2 == 1] width="100%" height="100%" { title { (tooltip(span.start, state)) } }
                        text x="6" y="17" { (state) }
                    }
                }
            }
        };
    };
    let smallest_step = 1.0; // The states are whole numbers.
    let axis = ValueAxis::new(numbers.iter().copied(), HEIGHT, smallest_step);
    // Each state is a horizontal segment (`H`), and a line (`L`) joins it to the next.
    let steps = spans.iter().zip(&numbers).map(|((span, _), value)| {
        format!("{:.1} {:.1}H{:.1}", time.x(span.start), axis.y(*value), time.x(span.end))
    });
    let path = format!("M{}", Vec::from_iter(steps).join("L"));
    let overlay = html! {
        (mark_lines)
        @for (_, (span, state)) in visible() {
            rect.strip x=(time.percent(span.start)) width=(width(span)) height="100%" { title { (tooltip(span.start, state)) } }
        }
    };
    axis.render(&description, &html! { path.state d=(path) {} }, &overlay)
}
