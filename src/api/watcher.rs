//! What a replica and a watcher tell each other.

use serde::{Deserialize, Serialize};

use quorate_explain::remedies::Remedy;
use quorate_types::UnixMillis;

/// The file in a replica's data directory to which its watcher writes a [`WatcherReport`]. A file needs no credentials.
pub const REPORT_FILE: &str = "watcher.json";
/// The file in a watcher's state directory that has its URL, because the system may have chosen its port.
pub const URL_FILE: &str = "address.url";

/// The response of `GET /v1/remedies`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServedRemedies {
    /// The remedies that have done something, or have their symptom.
    pub remedies: Vec<Remedy>,
    /// The agreed time of the state that they describe. It stands still while the replica has no quorum.
    pub as_of: Option<UnixMillis>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WatcherReport {
    pub at: UnixMillis,
    pub incidents: Vec<ReportedIncident>,
    /// Whether one of its destinations keeps failing. That stops the replica's heartbeat.
    pub is_delivery_failing: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReportedIncident {
    pub engine: String,
    /// The name of the pipeline, the file or the engine.
    pub name: String,
    pub scope: IncidentScope,
    pub is_page: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentScope {
    Pipeline,
    /// The engine cannot be read, or its scheduler is down.
    Outage,
    /// Any other fault of the engine.
    Engine,
}
