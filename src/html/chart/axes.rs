//! The time axis and the value axis: positions, ticks and their labels.

use maud::{Html, html};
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
    pub(super) fn render(&self) -> Html {
        const MINUTE_MS: u64 = 60_000;
        const HALF_DAY_MS: u64 = 12 * 60 * MINUTE_MS;
        const DAY_MS: u64 = 2 * HALF_DAY_MS;
        let min_step_ms = self.length_ms / MAX_TIME_TICKS;
        let round_step_ms =
            TICK_SECONDS.iter().map(|seconds| seconds * 1000).find(|step| *step > min_step_ms);
        // Longer periods use a whole number of days.
        let step_ms = round_step_ms.unwrap_or((min_step_ms / DAY_MS + 1) * DAY_MS);
        // Ticks are numbered in steps since 1970.
        let ticks = self.period.start.as_millis().div_ceil(step_ms)..=self.period.end.as_millis() / step_ms;
        // A label is the part of `2026-03-01 03:00:00 UTC` that differs between ticks.
        let label_range = match step_ms {
            ..MINUTE_MS => 11..19,            // 03:00:00
            MINUTE_MS..HALF_DAY_MS => 11..16, // 03:00
            HALF_DAY_MS..DAY_MS => 5..16,     // 03-01 03:00
            _ => 0..10,                       // 2026-03-01
        };
        // Every second label gets the class `odd`, so that the style sheet can hide it on a narrow screen.
        html! {
            svg.times height="20" aria-hidden="true" {
                line.axis x1="0" x2="100%" y1="0.5" y2="0.5" {}
                @for tick in ticks {
                    @let at = UnixMillis::new(tick * step_ms);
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
    /// Creates an axis of `height` pixels that covers zero and the finite values. Its ticks are 1, 2 or 5
    /// times a power of ten apart, and at least `smallest_step`.
    pub(super) fn new(values: impl Iterator<Item = f64>, height: f64, smallest_step: f64) -> Self {
        // The axis ends here at most, so that one of the round numbers below always covers it.
        const MAX_MAGNITUDE: f64 = 1e30;
        const MAX_STEPS: u8 = 6;
        let mut low = 0.0_f64;
        let mut high = 0.0_f64;
        for value in values.filter(|value| value.is_finite()) {
            low = low.min(value);
            high = high.max(value);
        }
        // An axis needs a length, even if all values are zero.
        let high = if high > low { high.min(MAX_MAGNITUDE) } else { 1.0 };
        let low = low.max(-MAX_MAGNITUDE);
        // The step is the smallest round number of which four cover the range.
        let mut round_numbers =
            (-9..=31).flat_map(|exponent| [1.0, 2.0, 5.0].map(|digit| digit * 10.0_f64.powi(exponent)));
        let step =
            round_numbers.find(|step| *step >= smallest_step && step * 4.0 >= high - low).unwrap_or(1.0);
        let bottom = (low / step).floor() * step;
        // Rounding the bottom down can make the axis need more than four steps.
        let steps =
            (1..MAX_STEPS).find(|count| bottom + f64::from(*count) * step >= high).unwrap_or(MAX_STEPS);
        Self { bottom, step, steps, height }
    }

    /// Returns the vertical position of a value. One beyond the axis is placed at its end.
    pub(super) fn y(&self, value: f64) -> f64 {
        let fraction = ((value - self.bottom) / (self.step * f64::from(self.steps))).clamp(0.0, 1.0);
        self.height - 1.0 - fraction * (self.height - 1.0 - TOP_MARGIN)
    }

    /// Returns a plot with this axis. `paths` are stretched to its width, and `overlay` is not.
    pub(super) fn render(&self, description: &str, paths: &Html, overlay: &Html) -> Html {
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
    let (unit, suffix) = match size {
        1e12.. => (1e12, "T"),
        1e9.. => (1e9, "G"),
        1e6.. => (1e6, "M"),
        // A number below 10,000 fits into four digits without a suffix.
        1e4.. => (1e3, "k"),
        _ => (1.0, ""),
    };
    // The decimals use up what the integer part leaves of four digits.
    let decimals = match size / unit {
        ..10.0 => 3,
        ..100.0 => 2,
        ..1000.0 => 1,
        _ => 0,
    };
    let text = format!("{:.decimals$}", value / unit);
    let digits = if decimals > 0 { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{digits}{suffix}")
}
