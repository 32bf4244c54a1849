//! The heartbeat by which a relay confirms what it has delivered to a replica, and the replica's response.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::quota::OverQuotas;
use quorate_types::{Millis, SourceId};

/// For how long a relay lists a source in its heartbeats after the source's last request.
pub const CARRIED: Millis = Millis::from_secs(3_600);

/// The most sources that a heartbeat lists, and the most that a replica tracks beside those that policies name.
pub const MAX_CARRIED: usize = 1_024;

/// The most bytes of a relay's identifier.
pub const MAX_RELAY_BYTES: usize = 64;

/// A relay's heartbeat. It gives times as how long ago they were, so that its clock does not matter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Heartbeat {
    /// Which relay it is; a restart changes nothing.
    pub relay: String,
    /// What holds for all sources that are not named here.
    #[serde(flatten)]
    pub delivered: Delivered,
    /// The sources of which it was given something within the last hour.
    pub sources: BTreeMap<SourceId, CarriedSource>,
}

/// A source that a relay carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CarriedSource {
    /// How many milliseconds ago something of it came last.
    pub carried_ms: u64,
    /// What of it was delivered.
    #[serde(flatten)]
    pub delivered: Delivered,
}

/// A span of time of which everything that came was delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Delivered {
    /// How many milliseconds ago it began.
    pub since_ms: u64,
    /// How many milliseconds ago it ended.
    pub until_ms: u64,
}

/// The answer to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HeartbeatAnswer {
    /// After how many milliseconds the next one is wanted.
    pub again_in_ms: u64,
    /// Those of its sources that reached a quota lately: the relay tells their exporters.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub over_quota: OverQuotas,
}
