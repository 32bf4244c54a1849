//! One replica's throughput and latency before and during a drill (a planned fault injection).

use serde::{Deserialize, Serialize};

use quorate_types::{Digest, Millis};

/// One replica's measurements of a drill (a planned fault injection).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DrillReport {
    /// SHA-256 of the request that started the drill (a planned fault injection).
    pub request: Digest,
    /// Whether the drill (a planned fault injection) has ended, so that the measurements are final.
    pub is_over: bool,
    /// The reason why this replica stopped its injected fault early, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_for: Option<String>,
    /// The measurements for the five minutes before the drill (a planned fault injection) started. The period
    /// is shorter if this replica was not running for all of it.
    pub before: DrillMeasurements,
    /// The measurements during the drill (a planned fault injection).
    pub during: DrillMeasurements,
}

/// A replica's throughput and latency over one period. A latency is absent if no such event occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Pace"))]
pub struct DrillMeasurements {
    /// The length of the period.
    pub seconds: u64,
    /// The number of committed commands.
    pub commands: u64,
    /// The 99th percentile of the time from submitting one of this replica's commands to its commit.
    pub commit_p99_ms: Option<Millis>,
    /// The median time from the end of a window to the completion of its control cycle.
    pub cycle_ms: Option<Millis>,
    /// The median time from the end of a window until its plan was logged.
    pub plan_ms: Option<Millis>,
    /// The number of logged plans.
    pub plans: u64,
    /// The number of plans that were certified too late to be logged.
    pub plans_lost: u64,
}
