//! The heartbeat with which a relay confirms what it has delivered to a replica, and the replica's response.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::quota::QuotaLossesBySource;
use quorate_types::{Millis, SourceId};

/// How long a relay keeps listing a source in its heartbeats after the source's last request.
pub const SOURCE_LISTING_TTL: Millis = Millis::from_secs(3_600);

/// The maximum number of sources in a heartbeat. A replica also tracks at most this many sources in addition
/// to those that policies name.
pub const MAX_RELAYED_SOURCES: usize = 1_024;

/// The maximum length of a relay's identifier, in bytes.
pub const MAX_RELAY_ID_BYTES: usize = 64;

/// A relay's heartbeat. All times are relative to when it was sent, so the relay's clock offset does not
/// matter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Heartbeat {
    /// The relay's identifier, which is stable across restarts.
    pub relay: String,
    /// The period for which the relay delivered all data of the sources that are not listed in `sources`.
    #[serde(flatten)]
    pub delivered: DeliveryConfirmation,
    /// The sources from which the relay received data within the last hour.
    pub sources: BTreeMap<SourceId, CarriedSource>,
}

/// The delivery status of one source that sends through a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CarriedSource {
    /// Milliseconds since the relay last received data from this source.
    pub carried_ms: u64,
    /// The period for which all of this source's data was delivered.
    #[serde(flatten)]
    pub delivered: DeliveryConfirmation,
}

/// A period for which the relay delivered everything that it received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeliveryConfirmation {
    /// The start of the period, in milliseconds before the heartbeat.
    pub since_ms: u64,
    /// The end of the period, in milliseconds before the heartbeat.
    pub until_ms: u64,
}

/// A replica's response to a relay's heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HeartbeatAnswer {
    /// The delay until the relay should send its next heartbeat, in milliseconds.
    pub again_in_ms: u64,
    /// The relay's sources that recently reached a quota on this replica. The relay forwards this warning to
    /// the clients that export those sources.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub over_quota: QuotaLossesBySource,
}
