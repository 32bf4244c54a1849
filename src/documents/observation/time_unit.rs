//! The unit of a metric that measures time.

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_types::Quantity;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum TimeUnit {
    Nanoseconds,
    Microseconds,
    Milliseconds,
    Seconds,
    Minutes,
    Hours,
    /// The senders of one series state different units.
    Mixed,
}

impl TimeUnit {
    /// Parses the unit of an OTLP metric, which is a UCUM symbol or a word.
    #[must_use]
    pub fn parse(unit: &str) -> Option<Self> {
        match unit {
            "ns" | "nanoseconds" => Some(Self::Nanoseconds),
            "us" | "µs" | "microseconds" => Some(Self::Microseconds),
            "ms" | "milliseconds" => Some(Self::Milliseconds),
            "s" | "seconds" => Some(Self::Seconds),
            "min" | "minutes" => Some(Self::Minutes),
            "h" | "hours" => Some(Self::Hours),
            _ => None,
        }
    }

    /// Returns the unit of a metric whose sender states none.
    #[must_use]
    pub fn default_for(name: &str) -> Self {
        Self::of_name(name).unwrap_or(Self::Seconds)
    }

    /// Returns the unit that ends a metric's name, as in `task_duration_milliseconds_total`.
    fn of_name(name: &str) -> Option<Self> {
        let last = name.rsplit(['_', '.']).find(|word| !matches!(*word, "total" | "sum"))?;
        if last == "min" {
            return None; // `min` names a statistic more often than a unit.
        }
        Self::parse(last)
    }

    /// Converts an amount in this unit to seconds. Returns `None` for `Mixed`, an amount whose parts have
    /// different units.
    #[must_use]
    pub fn to_seconds(self, amount: Quantity) -> Option<Quantity> {
        let (factor, divisor) = match self {
            Self::Nanoseconds => (1, 1_000_000_000),
            Self::Microseconds => (1, 1_000_000),
            Self::Milliseconds => (1, 1_000),
            Self::Seconds => (1, 1),
            Self::Minutes => (60, 1),
            Self::Hours => (3_600, 1),
            Self::Mixed => return None,
        };
        amount.times(factor).divided_by(divisor)
    }
}

#[cfg(test)]
mod tests {
    use super::TimeUnit;

    #[test]
    fn only_the_end_of_a_name_is_a_unit() {
        assert_eq!(TimeUnit::of_name("task_duration_milliseconds_sum"), Some(TimeUnit::Milliseconds));
        assert_eq!(TimeUnit::of_name("queue.work_ms_total"), Some(TimeUnit::Milliseconds));
        for name in ["ms_graph_job_duration", "job.duration.min", "total"] {
            assert_eq!(TimeUnit::of_name(name), None, "{name}");
        }
    }
}
