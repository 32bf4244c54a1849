//! The HTTP paths and messages that relays and replicas exchange. [`quorate_monitor::Origins`] interprets
//! them.

use serde::{Deserialize, Serialize};

pub use quorate_monitor::heartbeat::{
    CarriedSource, DeliveryConfirmation, Heartbeat, HeartbeatAnswer, MAX_RELAY_ID_BYTES, MAX_RELAYED_SOURCES,
    SOURCE_LISTING_TTL,
};
use quorate_types::SourceId;

/// The path on which a replica receives relay heartbeats.
pub const HEARTBEATS_PATH: &str = "/v1/heartbeats";

/// The HTTP path on which an operator asks a replica to stop waiting for a relay's delivery confirmations.
pub const FORGET_RELAY_PATH: &str = "/v1/relays/forget";

/// The header that identifies the relay in the requests that it forwards.
pub const RELAY_HEADER: &str = "quorate-relay";

/// A request that a replica stop waiting for a relay's delivery confirmations, for example because the relay
/// was removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ForgetRelay {
    /// The relay's identifier, as the status shows it.
    pub relay: String,
}

/// The response to [`ForgetRelay`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ForgetRelayResponse {
    /// The sources for which the replica no longer waits for this relay to confirm delivery.
    pub sources: Vec<SourceId>,
}
