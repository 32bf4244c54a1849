//! The ground truth of what each engine measured and what happened to each request. The invariant checks read
//! it.

use std::collections::BTreeSet;

use super::{engine::Measurement, scenario::LoopScenario, time::Seconds};

/// The position of a telemetry export in the simulator's record of all exports.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExportId {
    pub(super) engine: usize,
    pub(super) export: usize,
}

/// The record of one export request from one worker.
#[derive(Clone, Debug)]
pub(super) struct ExportRecord {
    pub(super) worker: usize,
    /// The true time of the measurement.
    pub(super) at: Seconds,
    pub(super) truth: Measurement,
    /// Whether no replica could detect in time that the request was missing. That is so if it was lost or
    /// delayed before it reached any relay or replica, or if its relay was deregistered.
    pub(super) is_hidden: bool,
    /// The timestamp on the request's points, if the exporter's clock is ahead.
    pub(super) false_time: Option<Seconds>,
    /// The time at which the request reached its relay, or the replicas if it has no relay.
    pub(super) arrived: Option<Seconds>,
    /// The replicas that accepted all of the request's points.
    pub(super) accepted_by: BTreeSet<usize>,
}

impl ExportRecord {
    /// Returns whether the number of replicas that did not accept the request is at most the number of faults
    /// that the committee tolerates.
    pub(super) fn is_delivered(&self, scenario: &LoopScenario) -> bool {
        self.accepted_by.len() + scenario.tolerated_faults() >= scenario.clocks.len()
    }
}

/// Each engine's exports, oldest first.
#[derive(Debug)]
pub(super) struct Ledger(pub(super) Vec<Vec<ExportRecord>>);

impl Ledger {
    pub(super) fn export_mut(&mut self, id: ExportId) -> &mut ExportRecord {
        &mut self.0[id.engine][id.export]
    }

    /// Returns an engine's exports from `start` up to, but excluding, `end`.
    pub(super) fn exports_between(&self, engine: usize, start: Seconds, end: Seconds) -> &[ExportRecord] {
        let exports = &self.0[engine];
        let [start, end] =
            [start.min(end), end].map(|time| exports.partition_point(|export| export.at < time));
        &exports[start..end]
    }
}
