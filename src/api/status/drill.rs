//! One replica's throughput and latency before and during a drill.

use serde::{Deserialize, Serialize};

use quorate_types::{Digest, Millis};

/// What one replica has measured of a drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DrillReport {
    /// SHA-256 of the request that began the drill.
    pub request: Digest,
    /// Whether the figures are final.
    pub is_over: bool,
    /// Why this replica ended its trouble early, by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_for: Option<String>,
    /// The five minutes before, as far as this replica ran.
    pub before: Pace,
    /// The drill.
    pub during: Pace,
}

/// What a replica saw in a span of time. A time is absent where nothing of its kind happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Pace {
    /// How long the span is.
    pub seconds: u64,
    /// How many commands were committed.
    pub commands: u64,
    /// The 99th percentile from the submission of an own command to its commit.
    pub commit_p99_ms: Option<Millis>,
    /// The median from a window's end until its control cycle had run.
    pub cycle_ms: Option<Millis>,
    /// The median from a window's end until its plan was logged.
    pub plan_ms: Option<Millis>,
    /// How many plans were logged.
    pub plans: u64,
    /// How many were certified and came too late to be logged.
    pub plans_lost: u64,
}
