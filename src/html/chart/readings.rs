//! Draws a reading as a line within its interval, with its thresholds.

use maud::{Html, html};
use std::fmt::Write as _;

use super::{
    Point, Threshold,
    axes::{TimeAxis, ValueAxis, format_value},
};
use quorate_explain::text::format_date;

const HEIGHT: f64 = 150.0;
/// The number of strips that each show a tooltip.
const TOOLTIPS: u64 = 100;
/// The pixels that a threshold's label needs.
const LABEL_HEIGHT: f64 = 14.0;
/// The part of the plot's width that a threshold's label needs.
const LABEL_WIDTH_PERCENT: f64 = 20.0;

/// Draws the readings as a line within a band, with thresholds and tooltips. `mark_lines` are drawn across
/// the plot.
pub(super) fn render(points: &[Point], thresholds: &[Threshold], time: &TimeAxis, mark_lines: &Html) -> Html {
    let Some(last) = points.last() else {
        return html! { p.empty { "No readings in this period." } };
    };
    let values = points.iter().flat_map(|point| [point.low, point.median, point.high]);
    let bounds = thresholds.iter().flat_map(|threshold| [threshold.starts_at, threshold.ends_at]);
    let no_smallest_step = 0.0;
    let axis = ValueAxis::new(values.chain(bounds), HEIGHT, no_smallest_step);
    let paths = render_line_and_band(points, time, &axis);
    let overlay = html! {
        (mark_lines)
        @for (index, threshold) in thresholds.iter().enumerate() {
            @let is_newest = index + 1 == thresholds.len();
            // An earlier threshold is labelled only if it is wide enough for the label.
            @let has_labels = is_newest || time.width(&threshold.period) >= LABEL_WIDTH_PERCENT;
            (render_threshold(threshold, has_labels, time, &axis))
        }
        // The plot is divided into vertical strips of 1%. Each strip's tooltip describes its highest point,
        // and a question mark flags a point with a missing bound.
        @for strip in points.chunk_by(|one, next| time.slot(one.at, TOOLTIPS) == time.slot(next.at, TOOLTIPS)) {
            @let point = strip.iter().max_by(|one, other| one.median.total_cmp(&other.median)).unwrap_or(last);
            @if let Some(unbounded_point) = strip.iter().find(|point| !point.is_bounded()) {
                text.unbounded x=(time.percent(unbounded_point.at)) y=(format!("{:.1}", axis.y(unbounded_point.median) - 5.0)) { "?" }
            }
            rect.strip x={ (time.slot(point.at, TOOLTIPS).min(TOOLTIPS - 1)) "%" } width="1%" height="100%" {
                title { (describe_point(point)) }
            }
        }
    };
    let highest = points.iter().map(|point| point.median).fold(f64::MIN, f64::max);
    axis.render(
        &format!("The reading peaks at {}, and was last {}", format_value(highest), describe_point(last)),
        &paths,
        &overlay,
    )
}

/// Draws a line through the medians, and a band from the lower to the upper bounds. Both are interrupted
/// where readings are missing.
fn render_line_and_band(points: &[Point], time: &TimeAxis, axis: &ValueAxis) -> Html {
    let mut line = String::new();
    let mut band = String::new();
    for run in runs(points) {
        append_path(&mut line, run.iter().map(|point| (point, point.median)), time, axis);
        // A horizontal segment of length 0 makes a single point visible as a dot.
        line.push_str("h0");
        if run.iter().any(|point| point.low < point.high) {
            let upper_edge = run.iter().map(|point| edge(point, point.high));
            let lower_edge = run.iter().rev().map(|point| edge(point, point.low));
            append_path(&mut band, upper_edge.chain(lower_edge), time, axis);
            band.push('z'); // Closes the outline.
        }
    }
    html! { path.interval d=(band) {} path.reading d=(line) {} }
}

/// Appends an SVG subpath that passes through each value at its point's time.
fn append_path<'a>(
    path: &mut String,
    values: impl Iterator<Item = (&'a Point, f64)>,
    time: &TimeAxis,
    axis: &ValueAxis,
) {
    for (index, (point, value)) in values.enumerate() {
        let command = if index == 0 { 'M' } else { 'L' };
        let _ = write!(path, "{command}{:.1} {:.1}", time.x(point.at), axis.y(value));
    }
}

/// Returns a point on the band's edge. A missing bound is drawn at the median, because it would look like a
/// spike.
fn edge(point: &Point, bound: f64) -> (&Point, f64) {
    (point, if bound.is_finite() { bound } else { point.median })
}

/// Splits the points wherever they are much further apart than usual.
fn runs(points: &[Point]) -> impl Iterator<Item = &[Point]> {
    let mut distances =
        Vec::from_iter(points.windows(2).map(|pair| pair[1].at.since(pair[0].at).as_millis()));
    distances.sort_unstable();
    let usual = distances.get(distances.len() / 4).copied().unwrap_or(0);
    points.chunk_by(move |one, next| next.at.since(one.at).as_millis() <= usual.saturating_add(usual / 2))
}

/// Draws the lines at which the symptom starts and ends. The second has a label only if it does not overlap
/// the first.
fn render_threshold(threshold: &Threshold, has_labels: bool, time: &TimeAxis, axis: &ValueAxis) -> Html {
    let Threshold { period, starts_at, ends_at } = threshold;
    // Near the right edge, a label is right-aligned so that it is not cut off.
    let is_near_right_edge = time.width(&(period.start..time.period.end)) < LABEL_WIDTH_PERCENT;
    let label_x = if is_near_right_edge { "100%".to_owned() } else { time.percent(period.start) };
    let label_indent = if is_near_right_edge { 0 } else { 12 };
    let draw_line = |value: f64, name: &str, has_label: bool| {
        let y = format!("{:.1}", axis.y(value));
        let label_y = format!("{:.1}", axis.y(value) - 4.0);
        html! {
            line.threshold.(name) x1=(time.percent(period.start)) x2=(time.percent(period.end)) y1=(y) y2=(y) {}
            @if has_label {
                text.limit.late[is_near_right_edge] x=(label_x) dx=(label_indent) y=(label_y) {
                    (name) " at " (format_value(value))
                }
            }
        }
    };
    let pixels_apart = (axis.y(*starts_at) - axis.y(*ends_at)).abs();
    // Two lines within one pixel are drawn as one.
    let lines_coincide = pixels_apart < 1.0;
    html! {
        (draw_line(*starts_at, "starts", has_labels))
        @if !lines_coincide { (draw_line(*ends_at, "ends", has_labels && pixels_apart >= LABEL_HEIGHT)) }
    }
}

/// Returns a point's tooltip: its value, its range unless the value is exact, and its time.
fn describe_point(Point { at, low, median, high }: &Point) -> String {
    let range = match (low.is_finite(), high.is_finite()) {
        // An exact value has no range.
        _ if low >= high => String::new(),
        (true, true) => format!(" ({} to {})", format_value(*low), format_value(*high)),
        (true, false) => format!(" (at least {})", format_value(*low)),
        (false, true) => format!(" (at most {})", format_value(*high)),
        (false, false) => " (no known bounds)".to_owned(),
    };
    format!("{}{range} at {}", format_value(*median), format_date(*at))
}
