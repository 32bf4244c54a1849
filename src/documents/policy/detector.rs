//! The settings of the anomaly detectors and of the capacity model. The `analyze` crate implements them.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::Indicator;
use quorate_types::{Millis, Quantity, Sensitivity};

/// A detector and its parameters (rules ANA-U1 to ANA-U8). Policy files select a detector without parameters
/// by its name alone.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DetectorSpec {
    /// Detects a value that is unlike every earlier value of its series. The value is compared both by itself
    /// and paired with the mean of the recent values.
    Novelty,
    /// Detects a value that differs from the Holt (level and trend) forecast.
    Holt,
    /// Detects a value outside the range of all earlier values.
    Range,
    /// Detects a lasting shift in the series' level.
    LevelShift,
    /// Detects that the error budget is being consumed too fast. The policy's main metric counts the errors.
    #[serde(skip)]
    BurnRate {
        /// The service level objective, as the fraction of events that must succeed. It is above 0 and
        /// below 1.
        objective: Quantity,
        /// The metric query that counts all events, both errors and successes.
        of: Indicator,
    },
    /// Detects a rising trend that will reach a limit soon.
    #[serde(skip)]
    Limit {
        /// The value that the series must not reach.
        limit: Quantity,
        /// The forecast horizon within which reaching the limit is a symptom.
        within: Millis,
    },
    /// Detects that no work is completing although there is a backlog. The policy's main metric counts
    /// completed work.
    #[serde(skip)]
    Stall {
        /// The metric query for the amount of waiting work.
        backlog: Indicator,
    },
    /// Detects a value that is unusually far from the series' typical value (since rules version 2).
    Outlier,
    /// A detector with a non-default sensitivity (since rules version 2).
    #[serde(skip)]
    Tuned {
        /// The detector to run.
        unusual: TunableDetector,
        /// How readily the detector reports a finding.
        sensitivity: Sensitivity,
    },
    /// Detects that a gauge that usually varies has stopped changing (since rules version 2).
    Frozen,
    /// Detects a sudden change, and everything that `Outlier` detects (since rules version 3).
    Auto,
}

/// A detector whose sensitivity is configurable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TunableDetector {
    /// The [`DetectorSpec::Novelty`] detector.
    Novelty,
    Outlier,
    Auto,
}

impl DetectorSpec {
    /// Returns the metric query that the detector reads in addition to the policy's main query, if any.
    #[must_use]
    pub const fn extra_indicator(&self) -> Option<&Indicator> {
        match self {
            Self::BurnRate { of: other, .. } | Self::Stall { backlog: other } => Some(other),
            Self::Novelty
            | Self::Holt
            | Self::Range
            | Self::LevelShift
            | Self::Limit { .. }
            | Self::Outlier
            | Self::Tuned { .. }
            | Self::Frozen
            | Self::Auto => None,
        }
    }

    /// Returns whether the detector fires on a single value rather than on a lasting state.
    #[must_use]
    pub const fn fires_on_single_value(&self) -> bool {
        match self {
            Self::Novelty
            | Self::Holt
            | Self::Range
            | Self::LevelShift
            | Self::Outlier
            | Self::Auto
            | Self::Tuned { .. } => true,
            Self::BurnRate { .. } | Self::Limit { .. } | Self::Stall { .. } | Self::Frozen => false,
        }
    }

    /// Returns this detector with the given sensitivity, or `None` if it is not tunable. Under rules 2,
    /// `holt` and `range` are aliases of `outlier`.
    #[must_use]
    pub const fn with_sensitivity(&self, sensitivity: Sensitivity) -> Option<Self> {
        let unusual = match self {
            Self::Novelty => TunableDetector::Novelty,
            Self::Outlier | Self::Holt | Self::Range => TunableDetector::Outlier,
            Self::Auto => TunableDetector::Auto,
            Self::Tuned { unusual, .. } => *unusual,
            Self::LevelShift
            | Self::BurnRate { .. }
            | Self::Limit { .. }
            | Self::Stall { .. }
            | Self::Frozen => return None,
        };
        Some(Self::Tuned { unusual, sensitivity })
    }
}

/// The settings of a capacity model, which estimates how many slots a load needs (rules ANA-C1 to ANA-C9).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CapacityModelSpec {
    /// The metric query for the total processing time of the jobs that finished in a window, in seconds.
    pub work: Indicator,
    /// The metric query for the number of jobs that finished in a window.
    pub completions: Indicator,
    /// The metric query for the number of waiting jobs.
    pub backlog: Indicator,
    /// The desired utilization of the slots, in thousandths.
    pub utilization_milli: u32,
    /// The time within which the backlog should be drained.
    pub drain: Millis,
    /// The startup time of a new slot. The load is forecast this far ahead.
    pub lead: Millis,
    /// The period over which the job arrival rate is smoothed, in addition to the averaging within one
    /// window.
    pub smooth: Millis,
    /// How long the model keeps recommending its highest recent slot count before it may scale down.
    pub keep: Millis,
}
