//! Continues from a stored state without an engine or a clock, for the fuzz target.
//!
//! Invariant: it calls the watcher's own steps, and adds none.

use serde::Deserialize as _;
use serde_json::Value;

use super::state::{EngineMemory, WatchState};
use crate::{
    EngineName,
    incidents::{EngineState, Finding, Observation},
};
use quorate_paging::{Incident, Labels, Message};
use quorate_types::UnixMillis;

/// Returns the incidents to send after one read in which each engine lists the stored pipelines, and no runs.
/// Returns `None` if `stored` is not a watcher's state.
#[must_use]
pub fn resume_without_engines(stored: &Value, now: UnixMillis) -> Option<Vec<Incident>> {
    let name = EngineName::default();
    let mut open = Vec::new();
    for EngineMemory { fleet, mut incidents, .. } in
        WatchState::deserialize(stored).ok()?.engines.into_values()
    {
        let entries = fleet.judge_stored_pipelines(now);
        let observations = entries.iter().map(|entry| Observation {
            key: name.pipeline_key(&entry.definition.id),
            finding: entry.verdict().map_or(Finding::Unread, Finding::Judged),
            subject: Labels::named(&entry.definition.labels.name),
            message: Message::default(),
        });
        incidents.observe_engine(&name, EngineState::Working, now);
        incidents.observe_subjects(observations.collect(), |_| false, now);
        open.extend(incidents.to_deliver(&name));
    }
    Some(open)
}
