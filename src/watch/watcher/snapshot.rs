//! One engine as a watcher has last read it.
//!
//! Invariant: its pipelines and incidents outlast a failed read, and its gauges do not.

use super::state::EngineMemory;
use crate::{
    Entry, Fleet,
    config::EngineName,
    gauges::{Gauge, list_gauges},
    unmatched::to_subject,
};
use quorate_engines::facts::PoolLoad;
use quorate_paging::{Incident, Labels};
use quorate_runtime::clock::Stopwatch;
use quorate_types::Millis;

/// The age from which a read no longer confirms a gauge. It is three polls.
const MAX_READ_AGE: Millis = Millis::from_secs(90);

#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    pub(super) name: EngineName,
    pub(super) memory: EngineMemory,
    /// The latest pipelines that could be read.
    pub(super) fleet: Option<Fleet>,
    pub(super) pools: Vec<PoolLoad>,
    pub(super) latest: LatestRead,
}

/// Whether this process's latest read could list the pipelines.
#[derive(Clone, Copy, Debug)]
pub(super) enum LatestRead {
    None,
    /// The stopwatch was started when the read ended.
    Succeeded(Stopwatch),
    Failed,
}

impl Snapshot {
    pub(super) fn incidents(&self) -> Vec<Incident> {
        self.memory.incidents.list(&self.name)
    }

    pub(super) fn is_paging(&self, entry: &Entry) -> bool {
        self.memory.incidents.is_paging(&self.name.pipeline_key(&entry.definition.id))
    }

    /// Returns the gauges that the latest read confirms. After a failed read, that is only `engine_up` = 0.
    pub(super) fn gauges(&self) -> Vec<Gauge> {
        let fleet = match (self.latest, &self.fleet) {
            (LatestRead::Failed, _) => None,
            (LatestRead::Succeeded(ended), Some(fleet)) if ended.elapsed() < MAX_READ_AGE => Some(fleet),
            // Nothing has been read yet, or the last read is too old to confirm anything.
            (LatestRead::None | LatestRead::Succeeded(_), _) => return Vec::new(),
        };
        // The scheduler was down and its state is now unknown, so no value can be trusted.
        if self.memory.incidents.was_scheduler_down && fleet.is_some_and(|fleet| fleet.components.is_err()) {
            return Vec::new();
        }
        list_gauges(&self.name.to_string(), fleet, &self.pools, &self.memory.resumes, |entry| {
            self.is_paging(entry)
        })
    }

    /// Returns everything in this engine that a route or a silence can select.
    pub(super) fn subjects(&self) -> impl Iterator<Item = Labels> {
        let entries = self.fleet.iter().flat_map(Fleet::entries);
        let pipelines = entries
            .map(|entry| self.name.qualify(to_subject(&entry.definition.labels, self.name.qualifier())));
        let others = self.incidents().into_iter().flat_map(|incident| incident.subjects);
        pipelines.chain(others).chain([Labels::named(self.name.to_string())])
    }
}
