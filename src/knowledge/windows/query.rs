//! The ways in which policies read an indicator, and the bound that a value gives if samples may be missing.

use quorate_documents::{
    finding::Interval,
    observation::time_unit::TimeUnit,
    policy::{Indicator, SeriesAggregation, Statistic},
};
use quorate_types::{Millis, Quantity};

/// Selects which counter increases a value includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IncreaseMode {
    /// Only the counter increases that were exported in the window itself, so that a sum over several windows
    /// counts each increase once.
    InWindow,
    /// Like `InWindow`, but the value is marked as a lower bound while some series may not have been received
    /// yet. A rate that is computed before every process has exported its counter would be too low.
    Rate,
    /// Like `Rate`, for a series that measures time. The value is in seconds, and a histogram gives its sum.
    Seconds {
        /// The unit if the senders state none.
        unit: TimeUnit,
    },
    /// The increase in each counter's most recent export, even if that was in an earlier window. The value
    /// then covers all processes, although they export at different times.
    Newest,
}

/// How a policy reads an indicator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Query {
    pub(crate) increases: IncreaseMode,
    /// The period for which [`IncreaseMode::Rate`] and [`IncreaseMode::Seconds`] return the increase.
    pub(crate) period: Millis,
    /// Whether a value from an earlier window counts as no value.
    pub(crate) needs_sample: bool,
}

impl Query {
    pub(crate) const fn new(increases: IncreaseMode) -> Self {
        Self { increases, period: Millis::ZERO, needs_sample: false }
    }
}

/// Turns a value into a one-sided interval, which is unbounded in the direction in which missing samples
/// could move the value (MERGE-14).
pub(super) fn to_one_sided_interval(value: Interval, indicator: &Indicator) -> Interval {
    match (indicator.combine, indicator.statistic) {
        (SeriesAggregation::Sum | SeriesAggregation::Max, _) => value.without_upper_bound(),
        // A missing series may be smaller, and a series that is present may have increased further.
        (SeriesAggregation::Min, Statistic::Increase) => {
            Interval { low: Quantity::ZERO, ..value.without_upper_bound() }
        }
        // The `lineage.` gauges count hazards. With missing events, one that is present may be too low as
        // well.
        (SeriesAggregation::Min, _) if indicator.selector.name.starts_with("lineage.") => {
            Interval { low: Quantity::ZERO, ..value.without_upper_bound() }
        }
        (SeriesAggregation::Min, _) => value.without_lower_bound(),
    }
}
