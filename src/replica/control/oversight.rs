//! Runs fault drills and measures health.
//!
//! Invariant: this replica injects no faults for a drill that started before this process did, or while the
//! replica was catching up.

use std::path::PathBuf;
use tokio::sync::watch;

use super::endorsements::ConsensusRequestSender;
use crate::{
    drills::{
        drill::{ClusterProgress, LocalDrill},
        pace::PerformanceHistory,
    },
    status::vitals::{HealthMeasurementInputs, HealthTrends},
};
use quorate_api::status::{DrillReport, Vital};
use quorate_consensus_io::{
    task::{ConsensusRequest, ConsensusStatus},
    transport::LinksStatus,
};
use quorate_cycle::FoldedBlock;
use quorate_knowledge::{
    conduct::{ConductFact, DrillFault},
    fold::{ConductState, ReplicatedState},
    log::{change::FoldChange, refusal::PlanRefusal},
};
use quorate_runtime::clock::Stopwatch;
use quorate_types::{CycleNumber, Millis, ReplicaIndex, UnixMillis};

const LOG_TARGET: &str = "quorate::replica::control::oversight";

pub(super) struct DrillAndHealthTracker {
    me: ReplicaIndex,
    pub(super) pace: PerformanceHistory,
    drill: Option<(LocalDrill, Stopwatch)>,
    /// The channel that publishes the drill's injected fault to the store and the ingest endpoint.
    injected_fault: watch::Sender<Option<DrillFault>>,
    vitals: HealthTrends,
    /// The time when the health indicators were last measured.
    last_measured_at: UnixMillis,
    journal_dir: PathBuf,
}

impl DrillAndHealthTracker {
    pub(super) fn new(
        me: ReplicaIndex,
        injected_fault: watch::Sender<Option<DrillFault>>,
        journal_dir: PathBuf,
        now: UnixMillis,
    ) -> Self {
        Self {
            me,
            pace: PerformanceHistory::default(),
            drill: None,
            injected_fault,
            vitals: HealthTrends::default(),
            last_measured_at: now,
            journal_dir,
        }
    }

    /// Records a new block's throughput and latencies, and starts a drill that the block begins.
    /// `since_close` returns the time since a cycle's window closed.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other changes are not measured")]
    pub(super) fn on_block_folded(
        &mut self,
        folded: &FoldedBlock,
        state: &ReplicatedState,
        since_close: impl Fn(CycleNumber) -> Millis,
        now: UnixMillis,
    ) {
        self.pace.record_commit(&folded.block, now);
        for change in &folded.changes {
            match change {
                FoldChange::WindowClosed(closed) => {
                    let window_end = closed.window.end_time(state.genesis().parameters.window);
                    self.pace.record_cycle(now.since(window_end), now);
                }
                FoldChange::PlanLogged(plan) => {
                    self.pace.record_logged_plan(since_close(plan.document().seq), now);
                }
                FoldChange::PlanRefused { why: PlanRefusal::Late, .. } => self.pace.record_late_plan(now),
                FoldChange::Conduct(fact) if matches!(**fact, ConductFact::DrillBegan { .. }) => {
                    self.start_drill_if_recent(state, now);
                }
                _ => {}
            }
        }
    }

    /// Starts the fault drill that is running according to `state`, unless it began long ago. A replica that
    /// is catching up must not inject the fault of an old drill.
    fn start_drill_if_recent(&mut self, state: &ReplicatedState, now: UnixMillis) {
        let Some(record) = state.conduct().and_then(ConductState::drill) else { return };
        let parameters = state.genesis().parameters;
        let max_age = parameters.window.times(2).plus(parameters.deadline);
        if now.since(record.began_ms) <= max_age {
            let drill = LocalDrill::start(self.me, record.clone(), &self.pace, now);
            self.drill = Some((drill, Stopwatch::start()));
        }
    }

    /// Advances the fault drill, if one is running. If the fault to inject has changed, sends it to
    /// consensus, the store and the ingest endpoint.
    pub(super) async fn update_drill(
        &mut self,
        state: &ReplicatedState,
        links: &LinksStatus,
        consensus: &ConsensusRequestSender,
    ) {
        let Some((drill, stopwatch)) = &mut self.drill else { return };
        let logged_drill = state.conduct().and_then(ConductState::drill);
        let cluster =
            ClusterProgress { links, agreed_time: state.now(), window: state.genesis().parameters.window };
        drill.update(stopwatch.elapsed(), logged_drill, cluster, &self.pace);
        let fault = drill.active_fault();
        if self.injected_fault.borrow().as_ref() != fault {
            tracing::warn!(
                target: LOG_TARGET,
                trouble = ?fault, ended_for = ?drill.report().ended_for, "this replica started or stopped injecting a fault for a drill"
            );
            self.injected_fault.send_replace(fault.cloned());
            consensus
                .request(ConsensusRequest::Hinder(drill.consensus_faults(state.committee().size())))
                .await;
        }
    }

    pub(super) fn drill_report(&self) -> Option<DrillReport> {
        self.drill.as_ref().map(|(drill, _)| drill.report().clone())
    }

    /// Measures the health indicators once per window. Returns `None` if no measurement is due.
    pub(super) fn measure_health(
        &mut self,
        state: &ReplicatedState,
        consensus: &ConsensusStatus,
        links: &LinksStatus,
        now: UnixMillis,
    ) -> Option<Vec<Vital>> {
        let genesis = state.genesis();
        let previous = self.last_measured_at;
        let was_clock_set_back = now < previous;
        let is_due = was_clock_set_back || now >= previous.plus(genesis.parameters.window);
        if !is_due {
            return None;
        }
        self.last_measured_at = now;
        let disk = rustix::fs::statvfs(&self.journal_dir).ok();
        let inputs = HealthMeasurementInputs {
            consensus,
            links,
            commit_time: self.pace.median_commit_latency(previous),
            disk_free_bytes: disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
            clock_tolerance: genesis.parameters.clock_tolerance(genesis.rules),
        };
        Some(self.vitals.record_measurements(&inputs, now))
    }
}
