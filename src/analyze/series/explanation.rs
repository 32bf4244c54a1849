//! The human-readable explanation of a finding: what was observed, what it was compared with, and when it
//! started. It does not affect any decision. Invariant: the text is one line without commas or quotes, so it
//! can be written to a CSV field without escaping.

use std::fmt;

use quorate_types::UnixMillis;

/// The explanation of a finding.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Explanation {
    /// The observed anomaly.
    pub seen: Anomaly,
    /// The time at which the anomaly started, by the timestamps of the series.
    pub since: UnixMillis,
}

/// An observed anomaly, with the reference that it was compared with.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Anomaly {
    /// A combination of value and long-term mean that is far from every earlier combination.
    Novel {
        value: f64,
        mean: f64,
        /// The distance from this (value, long-term mean) pair to the nearest pair that the series had
        /// earlier.
        distance: f64,
        /// The typical distance from a (value, long-term mean) pair of this series to the nearest earlier
        /// pair.
        usual: f64,
    },
    /// A value that is far from its prediction.
    Surprise {
        value: f64,
        predicted: f64,
        /// The usual prediction error.
        usual: f64,
    },
    /// A value outside the range of earlier values.
    Outside {
        value: f64,
        /// The minimum or maximum of the earlier values, whichever the observed value crossed.
        end: f64,
        /// The difference between the maximum and the minimum of the earlier values.
        width: f64,
    },
    /// A lasting change in level.
    Shift {
        /// The previous level.
        from: f64,
        /// The mean of the values since the shift.
        to: f64,
    },
    /// An error budget that is being used up too fast.
    Burning {
        /// The burn rate over the long window, as a multiple of the error budget.
        long: f64,
        /// The burn rate over the short window, as a multiple of the error budget.
        short: f64,
        /// The burn rate threshold for both windows.
        allowed: f64,
        /// The length of the long window, in hours.
        hours: f64,
    },
    /// A trend that will soon reach a limit.
    Near {
        /// The current level of the series.
        level: f64,
        limit: f64,
        /// The hours until the limit is reached.
        hours: f64,
        /// The warning horizon: a finding is reported if the limit will be reached within this many hours.
        within_hours: f64,
    },
    /// An unusually long time without a completion.
    Stalled {
        /// The seconds since the last completion.
        silent: f64,
        /// The longest usual interval between completions, in seconds.
        usual: f64,
    },
}

impl Anomaly {
    /// Returns the value that the observation was compared with. This is the expected value or, if
    /// [`Self::derived_measurement`] returns a measurement, the threshold for that measurement.
    #[must_use]
    pub fn reference_value(self) -> f64 {
        match self {
            Self::Novel { mean, .. } => mean,
            Self::Surprise { predicted, .. } => predicted,
            Self::Outside { end, .. } => end,
            Self::Shift { from, .. } => from,
            Self::Burning { allowed, .. } => allowed,
            Self::Near { within_hours, .. } => 3600.0 * within_hours,
            Self::Stalled { usual, .. } => usual,
        }
    }

    /// Returns the quantity that was compared with a threshold, if it is not the raw sample value. For a burn
    /// rate anomaly, this is the smaller of the long-window and short-window rates. For an approaching limit
    /// or a stall, it is a duration in seconds.
    #[must_use]
    pub fn derived_measurement(self) -> Option<f64> {
        match self {
            Self::Novel { .. } | Self::Surprise { .. } | Self::Outside { .. } | Self::Shift { .. } => None,
            Self::Burning { long, short, .. } => Some(long.min(short)),
            Self::Near { hours, .. } => Some(3600.0 * hours),
            Self::Stalled { silent, .. } => Some(silent),
        }
    }

    /// Returns the distance from the observed value to the nearest value that the detector considers
    /// completely normal. Returns infinity for detectors whose anomalous values form one contiguous range.
    #[must_use]
    pub fn distance_from_normal(self) -> f64 {
        match self {
            Self::Novel { distance, .. } => distance,
            Self::Surprise { value, predicted, .. } => (value - predicted).abs(),
            Self::Outside { value, end, .. } => (value - end).abs(),
            Self::Shift { .. } | Self::Burning { .. } | Self::Near { .. } | Self::Stalled { .. } => {
                f64::INFINITY
            }
        }
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.seen {
            Anomaly::Novel { value, mean, distance, usual } => {
                let [value, mean, distance, usual] = [value, mean, distance, usual].map(SixSignificantDigits);
                write!(
                    f,
                    "value {value} with recent mean {mean} is at distance {distance} from the nearest \
                     earlier value/mean pair; the usual distance is {usual}"
                )
            }
            Anomaly::Surprise { value, predicted, usual } => {
                let [value, predicted, usual] = [value, predicted, usual].map(SixSignificantDigits);
                write!(
                    f,
                    "value {value} where {predicted} was predicted; the usual prediction error is {usual}"
                )
            }
            Anomaly::Outside { value, end, width } => {
                let [value, end, width] = [value, end, width].map(SixSignificantDigits);
                write!(
                    f,
                    "value {value} is beyond the previous extreme of {end}; the range of earlier \
                     values is {width} wide"
                )
            }
            Anomaly::Shift { from, to } => {
                write!(
                    f,
                    "the series' level shifted from {} to {}",
                    SixSignificantDigits(from),
                    SixSignificantDigits(to)
                )
            }
            Anomaly::Burning { long, short, allowed, hours } => write!(
                f,
                "the error budget burn rate is {long:.1} over {hours:.1} h and {short:.1} over the \
                 short window; the threshold is {allowed:.1}"
            ),
            Anomaly::Near { level, limit, hours, .. } => {
                write!(
                    f,
                    "the series is at {} and will reach its limit of {} in {hours:.1} h",
                    SixSignificantDigits(level),
                    SixSignificantDigits(limit)
                )
            }
            Anomaly::Stalled { silent, usual } => {
                write!(
                    f,
                    "nothing has changed for {silent:.0} s; the series usually changes at least every \
                     {usual:.0} s"
                )
            }
        }
    }
}

/// A number that is displayed with six significant digits, regardless of its magnitude.
struct SixSignificantDigits(f64);

impl fmt::Display for SixSignificantDigits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rounded: f64 = format!("{:.5e}", self.0).parse().map_err(|_| fmt::Error)?;
        let is_usual = rounded == 0.0 || (1e-6..1e15).contains(&rounded.abs());
        if is_usual { write!(f, "{rounded}") } else { write!(f, "{rounded:e}") }
    }
}

#[cfg(test)]
mod tests {
    use super::SixSignificantDigits;

    #[test]
    fn values_of_any_magnitude_are_shown_with_six_significant_digits() {
        let values = [0.0, 12.0, -1.5, 123_456.78, 0.000_012_345_678, 3.2e-9, 9e28, 1_234_567.0];
        let reported = values.map(|value| SixSignificantDigits(value).to_string());
        assert_eq!(reported, ["0", "12", "-1.5", "123457", "0.0000123457", "3.2e-9", "9e28", "1234570"]);
    }
}
