//! Drives an honest replica's control cycle: schedules window reports and collects the cycle's outputs.
//!
//! Like the production driver, it reports the windows that are due, and persists a signing record before a
//! signature is sent. Invariant: the node executes the outputs in order.

use std::sync::Arc;

use crate::{
    requests::operators,
    telemetry::{SimulatedTelemetry, genesis, wall_clock},
};
use quorate_consensus::{Block, Config, TimerAdjustment};
use quorate_cycle::{Cycle, CycleConfig, CycleOutput, FoldedBlock, ReportSchedule, SigningRecord};
use quorate_types::{ConductCounts, Digest, ReplicaIndex, TargetId, UnixMillis};

/// The control cycle of a replica, from one start until the next crash.
#[derive(Debug)]
pub(crate) struct ControlDriver {
    cycle: Cycle,
    telemetry: Arc<SimulatedTelemetry>,
    me: ReplicaIndex,
    skew_ms: i64,
    reporting: ReportSchedule,
    next_tick_ms: u64,
    /// The view timeout adjustment that was last passed to the consensus core.
    caution: TimerAdjustment,
    /// The cached state root of the cycle. Only commands change it.
    root: Digest,
}

impl ControlDriver {
    /// Creates a control cycle. The caller then restores it from the journal: first all signing records, then
    /// the committed blocks.
    pub(crate) fn new(config: &Config, telemetry: Arc<SimulatedTelemetry>, skew_ms: i64) -> Self {
        let genesis = genesis(telemetry.window());
        let reporting = ReportSchedule::resume_after(None, genesis.parameters, UnixMillis::ZERO);
        let cycle = Cycle::new(CycleConfig {
            former: Vec::new(),
            genesis,
            committee: Arc::clone(&config.committee),
            me: config.me,
            key: config.key.clone(),
            operators: operators(),
        });
        let cycle = cycle.expect("the genesis is sound");
        let root = cycle.snapshot_root_digest();
        Self {
            cycle,
            telemetry,
            me: config.me,
            skew_ms,
            reporting,
            next_tick_ms: 0,
            caution: TimerAdjustment::default(),
            root,
        }
    }

    pub(crate) fn restore(&mut self, seal: SigningRecord) {
        self.cycle.restore_signing_record(seal);
    }

    /// Applies a committed block to the replicated state.
    pub(crate) fn commit(&mut self, block: &Arc<Block>) {
        self.cycle.commit(block);
        if !block.payload().is_empty() {
            self.root = self.cycle.snapshot_root_digest();
        }
    }

    /// Replays a block from the journal. Messages that were sent before the crash are not sent again.
    pub(crate) fn replay(&mut self, block: &Arc<Block>) -> (Vec<SigningRecord>, Option<FoldedBlock>) {
        self.commit(block);
        let (mut seals, mut folded) = (Vec::new(), None);
        while let Some(output) = self.cycle.poll_output() {
            match output {
                CycleOutput::Seal(seal) => seals.push(seal),
                CycleOutput::Folded(of_block) => folded = Some(of_block),
                CycleOutput::Endorse(_)
                | CycleOutput::Submit(_)
                | CycleOutput::Decided(_)
                | CycleOutput::PlanCertified(_)
                | CycleOutput::AdviceCertified { .. }
                | CycleOutput::HeadCertified(_)
                | CycleOutput::Alarm(_) => {}
            }
        }
        (seals, folded)
    }

    /// Starts the cycle after journal replay, and resubmits the latest report.
    pub(crate) fn start(&mut self, now_ms: u64) {
        let parameters = self.cycle.state().genesis().parameters;
        self.reporting = ReportSchedule::resume_after(
            self.cycle.newest_reported_window(),
            parameters,
            self.wall_time(now_ms),
        );
        self.next_tick_ms = now_ms;
        self.cycle.resubmit_after_restart();
    }

    /// Replaces the replicated state with the snapshot of a certified checkpoint.
    pub(crate) fn install_snapshot(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.cycle.install(snapshot).map_err(|error| error.to_string())?;
        self.root = self.cycle.snapshot_root_digest();
        Ok(())
    }

    /// Returns the serialized replicated state and this replica's signing records.
    pub(crate) fn snapshot(&self) -> (Vec<u8>, Vec<SigningRecord>) {
        (self.cycle.snapshot(), self.cycle.signing_records())
    }

    pub(crate) const fn cycle(&mut self) -> &mut Cycle {
        &mut self.cycle
    }

    pub(crate) const fn state_root(&self) -> Digest {
        self.root
    }

    /// Returns the sequence number of a target's latest logged plan, or 0 if it has none.
    pub(crate) fn newest_plan_seq(&self, target: &TargetId) -> u64 {
        self.cycle.state().newest_seq(target).map_or(0, quorate_types::CycleNumber::number)
    }

    /// Returns the largest number of endorsements stored for any one peer.
    pub(crate) fn max_endorsements_per_peer(&self) -> usize {
        self.cycle.max_endorsements_per_peer()
    }

    /// Returns the view timeout adjustment that follows from the replicas' conduct, if it changed since the
    /// last call.
    pub(crate) fn take_timer_adjustment(&mut self) -> Option<TimerAdjustment> {
        let caution = self.cycle.timer_adjustment();
        (std::mem::replace(&mut self.caution, caution.clone()) != caution).then_some(caution)
    }

    /// Sets the skew of the replica's wall clock.
    pub(crate) const fn set_clock_skew(&mut self, skew_ms: i64) {
        self.skew_ms = skew_ms;
    }

    fn wall_time(&self, now_ms: u64) -> UnixMillis {
        wall_clock(now_ms, self.skew_ms)
    }

    /// Returns when the control cycle's periodic timer next fires, or `None` once the simulated telemetry has
    /// ended and its last windows have been processed. That end time is the same for all replicas. Otherwise
    /// a replica whose clock was set back would keep reporting long-closed windows and prevent the cluster
    /// from becoming idle.
    pub(crate) fn next_timer_ms(&self) -> Option<u64> {
        (self.next_tick_ms < self.telemetry.end_ms()).then_some(self.next_tick_ms)
    }

    /// Reports the windows that are due and advances the control cycle's clock, if its periodic timer has
    /// expired.
    pub(crate) fn run_timer_if_due(&mut self, now_ms: u64, observed: &ConductCounts) {
        if now_ms < self.next_tick_ms {
            return;
        }
        self.next_tick_ms =
            now_ms + ReportSchedule::check_interval(&self.cycle.state().genesis().parameters).as_millis();
        let now = self.wall_time(now_ms);
        while let Some(window) = self.reporting.take_due_window(now) {
            // The engines send no telemetry after the last window.
            if window <= self.telemetry.last_window() {
                let (summary, unseen) = self.telemetry.observed_window(window, self.me);
                self.cycle.submit_conduct_statement(window, observed);
                self.cycle.report_window(window, summary, &unseen, now);
            }
        }
        self.cycle.run_periodic_work(now);
    }
}
