//! What a finding says to people: what was seen, against what, since when. It decides nothing. Invariant: its
//! text is one line without a comma or a quote, so that it can stand in a field of a CSV file as it is.

use std::fmt;

use quorate_types::UnixMillis;

/// The explanation of a finding.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Explanation {
    /// What was seen.
    pub seen: Seen,
    /// Since when, in the series' own time.
    pub since: UnixMillis,
}

/// What was seen, against what.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Seen {
    /// A pair of value and long mean that no earlier one is near to.
    Novel {
        /// The value.
        value: f64,
        /// The mean of the last values.
        mean: f64,
        /// How far the nearest earlier pair is.
        distance: f64,
        /// How far it usually is.
        usual: f64,
    },
    /// A value that was predicted otherwise.
    Surprise {
        /// The value.
        value: f64,
        /// What was predicted.
        predicted: f64,
        /// By how much predictions are usually wrong.
        usual: f64,
    },
    /// A value outside of the range.
    Outside {
        /// The value.
        value: f64,
        /// The end of the range that it is past.
        end: f64,
        /// The width of the range.
        width: f64,
    },
    /// A level that has moved.
    Shift {
        /// The level that was.
        from: f64,
        /// The mean since it left.
        to: f64,
    },
    /// A budget that burns.
    Burning {
        /// How many times faster than allowed, over the long window.
        long: f64,
        /// The same over the short one.
        short: f64,
        /// What is allowed over both.
        allowed: f64,
        /// The long window, in hours.
        hours: f64,
    },
    /// A limit that comes near.
    Near {
        /// The level.
        level: f64,
        /// The limit.
        limit: f64,
        /// Hours until it is reached.
        hours: f64,
        /// How many hours are too few.
        within_hours: f64,
    },
    /// Completions that do not come.
    Stalled {
        /// How many seconds ago the last one was.
        silent: f64,
        /// How long the spans between them are at most, in seconds.
        usual: f64,
    },
}

impl Seen {
    /// Against what: a value, or the bound of [`Self::measured`].
    #[must_use]
    pub fn against(self) -> f64 {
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

    /// What a detector measures that does not compare the values themselves: the smaller of both burn rates, or seconds.
    #[must_use]
    pub fn measured(self) -> Option<f64> {
        match self {
            Self::Novel { .. } | Self::Surprise { .. } | Self::Outside { .. } | Self::Shift { .. } => None,
            Self::Burning { long, short, .. } => Some(long.min(short)),
            Self::Near { hours, .. } => Some(3600.0 * hours),
            Self::Stalled { silent, .. } => Some(silent),
        }
    }

    /// How far the value is from the nearest one that is as usual as can be. Where a higher value only ever speaks for a finding, or
    /// only against it, there is none between two that are found.
    #[must_use]
    pub fn apart(self) -> f64 {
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
            Seen::Novel { value, mean, distance, usual } => {
                let [value, mean, distance, usual] = [value, mean, distance, usual].map(Rounded);
                write!(
                    f,
                    "value {value} with mean {mean} is {distance} from the nearest earlier such pair; usual is {usual}"
                )
            }
            Seen::Surprise { value, predicted, usual } => {
                let [value, predicted, usual] = [value, predicted, usual].map(Rounded);
                write!(f, "value {value} where {predicted} was predicted; predictions err by {usual}")
            }
            Seen::Outside { value, end, width } => {
                let [value, end, width] = [value, end, width].map(Rounded);
                write!(
                    f,
                    "value {value} is past {end} which all earlier ones kept; their range is {width} wide"
                )
            }
            Seen::Shift { from, to } => {
                write!(f, "the level moved from {} to {}", Rounded(from), Rounded(to))
            }
            Seen::Burning { long, short, allowed, hours } => write!(
                f,
                "the budget burns {long:.1} times too fast over {hours:.1} h and {short:.1} times over its twelfth or less; {allowed:.1} is allowed"
            ),
            Seen::Near { level, limit, hours, .. } => {
                write!(f, "level {} reaches {} in {hours:.1} h", Rounded(level), Rounded(limit))
            }
            Seen::Stalled { silent, usual } => {
                write!(f, "nothing has changed for {silent:.0} s; at most {usual:.0} s are usual")
            }
        }
    }
}

/// A value in six significant digits, whatever its size.
struct Rounded(f64);

impl fmt::Display for Rounded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rounded: f64 = format!("{:.5e}", self.0).parse().map_err(|_| fmt::Error)?;
        let is_usual = rounded == 0.0 || (1e-6..1e15).contains(&rounded.abs());
        if is_usual { write!(f, "{rounded}") } else { write!(f, "{rounded:e}") }
    }
}

#[cfg(test)]
mod tests {
    use super::Rounded;

    #[test]
    fn values_are_told_in_six_digits_whatever_their_size() {
        let values = [0.0, 12.0, -1.5, 123_456.78, 0.000_012_345_678, 3.2e-9, 9e28, 1_234_567.0];
        let told = values.map(|value| Rounded(value).to_string());
        assert_eq!(told, ["0", "12", "-1.5", "123457", "0.0000123457", "3.2e-9", "9e28", "1234570"]);
    }
}
