//! The ground truth of what each engine measured and what happened to each request. The invariant checks read
//! it.

use std::{collections::BTreeSet, ops::Range};

use super::{
    engine::Measurement,
    scenario::LoopScenario,
    senders::{WorkerProcess, processes},
    time::{LOOKBACK, Seconds, WINDOW},
};

/// The position of a telemetry export in the simulator's record of all exports.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExportId {
    pub(super) engine: usize,
    pub(super) export: usize,
}

/// The record of one export request from one process.
#[derive(Clone, Debug)]
pub(super) struct ExportRecord {
    /// The index of the process among those of its engine.
    pub(super) process: usize,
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

#[derive(Debug)]
pub(super) struct Ledger {
    /// Each engine's exports, oldest first.
    pub(super) exports: Vec<Vec<ExportRecord>>,
    pub(super) processes: Vec<Vec<WorkerProcess>>,
    /// The last time at which the cluster ran rules before 4, if it ever did. An upgrade restarts the monitors.
    pub(super) upgraded: Option<Seconds>,
}

impl Ledger {
    pub(super) fn new(scenario: &LoopScenario) -> Self {
        let engines = scenario.engines.len();
        Self {
            exports: vec![Vec::new(); engines],
            processes: (0..engines).map(|engine| processes(scenario, engine)).collect(),
            upgraded: None,
        }
    }

    /// Returns whether one of an engine's processes started or ended in a period.
    pub(super) fn has_changed_senders(&self, engine: usize, period: Range<Seconds>) -> bool {
        self.processes[engine].iter().any(|process| {
            !process.predates_run() && period.contains(&process.life.start)
                || period.contains(&process.life.end)
        })
    }

    /// Returns the longest interval that the replicas may attribute to a process at `end`. Lost exports lengthen it
    /// for the next four windows with samples.
    pub(super) fn apparent_interval(
        &self,
        scenario: &LoopScenario,
        engine: usize,
        process: usize,
        end: Seconds,
    ) -> Seconds {
        let own =
            self.exports_between(engine, 0, end).iter().rev().filter(|export| export.process == process);
        let mut longest = scenario.engines[engine].longest_interval();
        let mut later: Option<Seconds> = None;
        let mut windows = 0;
        let mut has_skipped = false;
        for export in own {
            if export.is_hidden || !export.is_delivered(scenario) {
                has_skipped = true;
                continue;
            }
            longest = longest.max(later.map_or(0, |later| later - export.at));
            windows += usize::from(later.is_none_or(|later| later / WINDOW != export.at / WINDOW));
            // Some replicas may have accepted an export after the last one that all did.
            if later.replace(export.at).is_none() && has_skipped {
                longest = longest.max(end - export.at);
            }
            if windows > 4 {
                break;
            }
        }
        longest.min(LOOKBACK)
    }

    pub(super) fn export_mut(&mut self, id: ExportId) -> &mut ExportRecord {
        &mut self.exports[id.engine][id.export]
    }

    /// Returns an engine's exports from `start` up to, but excluding, `end`.
    pub(super) fn exports_between(&self, engine: usize, start: Seconds, end: Seconds) -> &[ExportRecord] {
        let exports = &self.exports[engine];
        let [start, end] =
            [start.min(end), end].map(|time| exports.partition_point(|export| export.at < time));
        &exports[start..end]
    }
}
