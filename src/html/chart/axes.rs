//! The time axis and the value axis: positions, ticks and their labels.

use maud::{Markup, html};
use std::ops::Range;

use quorate_explain::text::format_date;
use quorate_types::UnixMillis;

/// The width of the coordinate system in which paths are drawn before they are stretched.
const PATH_WIDTH: f64 = 1000.0;
/// The distances between time ticks, in seconds.
const TICK_SECONDS: [u64; 17] =
    [1, 5, 10, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, 86_400, 172_800];
const MAX_TIME_TICKS: u64 = 7;
/// The pixels above the highest value, which leave space for its label.
const TOP_MARGIN: f64 = 8.0;

pub(super) struct TimeAxis {
    pub(super) period: Range<UnixMillis>,
    length_ms: u64,
}

impl TimeAxis {
    pub(super) fn new(period: Range<UnixMillis>) -> Self {
        Self { length_ms: period.end.since(period.start).as_millis().max(1), period }
    }

    fn fraction(&self, at: UnixMillis) -> f64 {
        (at.since(self.period.start).as_millis() as f64 / self.length_ms as f64).min(1.0)
    }

    pub(super) fn percent(&self, at: UnixMillis) -> String {
        format!("{:.2}%", 100.0 * self.fraction(at))
    }

    /// Returns the width of a period as a percentage of the axis.
    pub(super) fn width(&self, period: &Range<UnixMillis>) -> f64 {
        100.0 * (self.fraction(period.end) - self.fraction(period.start)).max(0.0)
    }

    /// Returns the horizontal position within a path.
    pub(super) fn x(&self, at: UnixMillis) -> f64 {
        PATH_WIDTH * self.fraction(at)
    }

    /// Returns in which of `count` equal parts of the axis a time lies.
    pub(super) fn slot(&self, at: UnixMillis, count: u64) -> u64 {
        at.since(self.period.start).as_millis() / self.length_ms.div_ceil(count)
    }

    /// Draws the axis with ticks at round times.
    pub(super) fn render(&self) -> Markup {
        let min_step_ms = self.length_ms / MAX_TIME_TICKS;
        let step = TICK_SECONDS.iter().map(|seconds| seconds * 1000).find(|step| *step > min_step_ms);
        // Longer periods use a whole number of days.
        let step = step.unwrap_or((min_step_ms / 86_400_000 + 1) * 86_400_000);
        let ticks = self.period.start.as_millis().div_ceil(step)..=self.period.end.as_millis() / step;
        // The parts of `2026-03-01 03:00:00 UTC` that differ between ticks.
        let label_range = match step {
            ..60_000 => 11..19,
            60_000..43_200_000 => 11..16,
            43_200_000..86_400_000 => 5..16,
            _ => 0..10,
        };
        html! {
            svg.times height="20" aria-hidden="true" {
                line.axis x1="0" x2="100%" y1="0.5" y2="0.5" {}
                @for tick in ticks {
                    @let at = UnixMillis::new(tick * step);
                    line.axis x1=(self.percent(at)) x2=(self.percent(at)) y1="0" y2="4" {}
                    text.odd[tick % 2 == 1] x=(self.percent(at)) y="16" { (format_date(at).get(label_range.clone()).unwrap_or_default()) }
                }
            }
        }
    }
}

pub(super) struct ValueAxis {
    bottom: f64,
    step: f64,
    steps: u8,
    height: f64,
}

impl ValueAxis {
    /// Creates an axis with round ticks that covers zero and the finite values.
    pub(super) fn new(values: impl Iterator<Item = f64>, height: f64, smallest_step: f64) -> Self {
        let mut low = 0.0_f64;
        let mut high = 0.0_f64;
        for value in values.filter(|value| value.is_finite()) {
            low = low.min(value);
            high = high.max(value);
        }
        // An axis needs a length, even if all values are zero.
        let high = if high > low { high.min(1e30) } else { 1.0 };
        let low = low.max(-1e30);
        // The step is the smallest round number of which four cover the range.
        let mut round_numbers =
            (-9..=31).flat_map(|exponent| [1.0, 2.0, 5.0].map(|digit| digit * 10.0_f64.powi(exponent)));
        let step =
            round_numbers.find(|step| *step >= smallest_step && step * 4.0 >= high - low).unwrap_or(1.0);
        let bottom = (low / step).floor() * step;
        // Rounding the bottom down can make the axis need more than four steps.
        let steps = (1..6).find(|count| bottom + f64::from(*count) * step >= high).unwrap_or(6);
        Self { bottom, step, steps, height }
    }

    /// Returns the vertical position of a value. One beyond the axis is placed at its end.
    pub(super) fn y(&self, value: f64) -> f64 {
        let fraction = ((value - self.bottom) / (self.step * f64::from(self.steps))).clamp(0.0, 1.0);
        self.height - 1.0 - fraction * (self.height - 1.0 - TOP_MARGIN)
    }

    /// Returns a plot with this axis. `paths` are stretched to its width, and `overlay` is not.
    pub(super) fn render(&self, description: &str, paths: &Markup, overlay: &Markup) -> Markup {
        html! {
            svg.plot height=(self.height) role="img" aria-label=(description) {
                @for value in (0..=self.steps).map(|tick| self.bottom + f64::from(tick) * self.step) {
                    @let y = format!("{:.1}", self.y(value));
                    line.grid x1="0" x2="100%" y1=(y) y2=(y) {}
                    text.tick x="-8" y=(y) { (format_value(value)) }
                }
                svg viewBox={ "0 0 " (PATH_WIDTH) " " (self.height) } preserveAspectRatio="none" { (paths) }
                (overlay)
            }
        }
    }
}

/// Formats a number with at most four significant digits, such as `0.25`, `80` or `1.5M`.
pub(super) fn format_value(value: f64) -> String {
    let size = value.abs();
    if size >= 1e15 || (size > 0.0 && size < 1e-3) {
        return format!("{value:.1e}");
    }
    let units = [(1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")];
    // A number below 10,000 fits into four digits without a suffix.
    let (unit, suffix) =
        units.into_iter().find(|(unit, _)| size >= *unit && size >= 1e4).unwrap_or((1.0, ""));
    let decimals = [1e3, 1e2, 1e1].iter().filter(|limit| size / unit < **limit).count();
    let text = format!("{:.decimals$}", value / unit);
    let digits = if decimals > 0 { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{digits}{suffix}")
}
