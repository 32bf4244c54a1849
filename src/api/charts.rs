//! The responses of `GET /v1/readings`, `/v1/readings/current` and `/v1/hazards`.
//!
//! All are one replica's claims. Clients compare those of several replicas.

use serde::{Deserialize, Serialize};

use quorate_lineage::Hazard;
use quorate_types::UnixMillis;

/// The largest number of steps in the period of one request for readings.
pub const MAX_READING_STEPS: u64 = 2_000;

/// A policy's main reading over time, and what it was compared with.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReadingsPage {
    /// One point for each step in which the reading had a value, oldest first.
    pub points: Vec<ReadingPoint>,
    /// The newest 100 versions of the policy's condition in the period, oldest first.
    pub thresholds: Vec<ThresholdPeriod>,
}

/// The main reading of each policy in the newest closed window.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CurrentReadings {
    /// The value or range as text, by policy name. A policy without a value is left out.
    pub readings: std::collections::BTreeMap<String, String>,
}

/// The readings of the windows that start in one step.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReadingPoint {
    /// The start of the step.
    pub at_ms: UnixMillis,
    /// The smallest value that may be true. Null if there is no lower bound.
    pub low: Option<f64>,
    /// The mean of the windows' medians.
    pub median: f64,
    /// The largest value that may be true. Null if there is no upper bound.
    pub high: Option<f64>,
}

/// A policy's condition while it stayed the same.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ThresholdPeriod {
    /// The start of the first window.
    pub since_ms: UnixMillis,
    /// The start of the first window to which it no longer applied. Null if it still applies.
    pub until_ms: Option<UnixMillis>,
    /// A description of what the policy read.
    pub indicator: String,
    /// A description of the condition.
    pub condition: String,
    /// The value at which the symptom starts. Null if the condition is not a threshold.
    pub starts_at: Option<f64>,
    /// The value at which the symptom ends.
    pub ends_at: Option<f64>,
}

/// The newest hazards that a replica has found since it started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HazardsPage {
    /// At most 100 hazards, newest first, each as `quorate hazards -o jsonl` writes it.
    #[cfg_attr(feature = "schema", schemars(with = "Vec<serde_json::Value>"))]
    pub hazards: Vec<Hazard>,
}
