//! Connects the production [`CycleDriver`] to an honest replica's simulated clock and telemetry.
//!
//! The driver's batches are split into single steps, so that the node can crash between any two. Invariant:
//! the node executes the steps in order.

use std::{collections::VecDeque, sync::Arc};

use crate::{
    node::NodeEffect,
    requests::operators,
    telemetry::{SimulatedTelemetry, genesis, wall_clock},
};
use quorate_consensus::{CommittedBlock, Config, TimerAdjustment, certify::Endorsement};
use quorate_cycle::{
    Cycle, CycleConfig, CycleDriver, DriverOutput, DriverStart, ReportSchedule, SigningRecord,
};
use quorate_knowledge::{fold::RestoreError, log::command::EncodedCommand};
use quorate_monitor::WindowResult;
use quorate_types::{ConductCounts, Digest, Height, ReplicaIndex, TargetId, UnixMillis};

/// One indivisible action that the control cycle needs from its node.
#[derive(Debug)]
pub(crate) enum ControlStep {
    Record(SigningRecord),
    Endorse(Endorsement),
    Submit(EncodedCommand),
    AdjustTimers(TimerAdjustment),
    /// An event that only the invariants need.
    Observe(NodeEffect),
}

/// The control cycle of a replica, from one start until the next crash.
///
/// The gate receives no measurements, so that a replica with a wrong clock or a lost journal keeps signing
/// and its peers must tolerate that.
#[derive(Debug)]
pub(crate) struct SimControl {
    pub(crate) driver: CycleDriver,
    telemetry: Arc<SimulatedTelemetry>,
    me: ReplicaIndex,
    skew_ms: i64,
    next_tick_ms: u64,
    /// The time of the latest tick on the replica's wall clock.
    ticked_at: UnixMillis,
    steps: VecDeque<ControlStep>,
    /// The cached state root of the cycle. Only commands change it.
    root: Digest,
}

impl SimControl {
    /// Creates a control cycle that is ready to replay the journal's checkpoint and blocks.
    pub(crate) fn new(
        config: &Config,
        telemetry: Arc<SimulatedTelemetry>,
        signing_records: Vec<SigningRecord>,
        skew_ms: i64,
        now_ms: u64,
    ) -> Self {
        let genesis = genesis(telemetry.window());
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
        let start = DriverStart { signing_records, ..DriverStart::default() };
        let now = wall_clock(now_ms, skew_ms);
        Self {
            driver: CycleDriver::new(cycle, start, now),
            telemetry,
            me: config.me,
            skew_ms,
            next_tick_ms: now_ms,
            ticked_at: now,
            steps: VecDeque::new(),
            root,
        }
    }

    pub(crate) fn finish_replay(&mut self) {
        self.driver.finish_replay(self.ticked_at);
    }

    /// Applies a committed block. The node schedules checkpoints itself, because its snapshots also contain
    /// an application that runs without a control cycle.
    pub(crate) fn commit(&mut self, committed: &CommittedBlock, observed: &ConductCounts) {
        self.driver.handle_commit(committed);
        self.queue_steps(observed);
        if !committed.block.payload().is_empty() {
            self.root = self.driver.cycle().snapshot_root_digest();
        }
    }

    /// Replaces the replicated state with the snapshot of a certified checkpoint.
    pub(crate) fn install_snapshot(&mut self, height: Height, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.driver.install(height, snapshot)?;
        self.root = self.driver.cycle().snapshot_root_digest();
        Ok(())
    }

    pub(crate) fn next_step(&mut self, observed: &ConductCounts) -> Option<ControlStep> {
        self.queue_steps(observed);
        self.steps.pop_front()
    }

    fn queue_steps(&mut self, observed: &ConductCounts) {
        while let Some(output) = self.driver.poll_output() {
            match output {
                // The engines send no telemetry after the last window.
                DriverOutput::CloseWindow(window) if window > self.telemetry.last_window() => {}
                DriverOutput::CloseWindow(window) => {
                    let (summary, unseen) = self.telemetry.observed_window(window, self.me);
                    let closed = WindowResult { window, summary, unseen, left_out: 0 };
                    self.driver.report_window(closed, Some(observed), self.ticked_at);
                }
                DriverOutput::AdjustTimers(adjustment) => {
                    self.steps.push_back(ControlStep::AdjustTimers(adjustment));
                }
                DriverOutput::Send(batch) => {
                    self.steps.extend(batch.records.into_iter().map(ControlStep::Record));
                    self.steps.extend(batch.endorsements.into_iter().map(ControlStep::Endorse));
                    self.steps.extend(batch.commands.into_iter().map(ControlStep::Submit));
                }
                DriverOutput::Folded(folded) => self.observe(NodeEffect::Folded(folded)),
                DriverOutput::Decided(decided) => self.observe(NodeEffect::Decided(decided)),
                DriverOutput::PlanCertified(plan) => {
                    let document = plan.document();
                    self.observe(NodeEffect::Certified(
                        document.target.to_string(),
                        document.seq.number(),
                        plan.digest(),
                    ));
                }
                DriverOutput::Alarm(alarm) => self.observe(NodeEffect::Alarm(alarm)),
                // This simulator's agents read the log, not heads.
                DriverOutput::ServeHead(_) | DriverOutput::ServeAdvice(..) => {}
            }
        }
    }

    fn observe(&mut self, effect: NodeEffect) {
        self.steps.push_back(ControlStep::Observe(effect));
    }

    pub(crate) const fn state_root(&self) -> Digest {
        self.root
    }

    /// Returns the sequence number of a target's latest logged plan, or 0 if it has none.
    pub(crate) fn newest_plan_seq(&self, target: &TargetId) -> u64 {
        self.driver.cycle().state().newest_seq(target).map_or(0, quorate_types::CycleNumber::number)
    }

    /// Returns the largest number of endorsements stored for any one peer.
    pub(crate) fn max_endorsements_per_peer(&self) -> usize {
        self.driver.cycle().max_endorsements_per_peer()
    }

    pub(crate) const fn set_clock_skew(&mut self, skew_ms: i64) {
        self.skew_ms = skew_ms;
    }

    /// Returns when the control cycle's periodic timer next fires, or `None` once the simulated telemetry has
    /// ended and its last windows have been processed. That end time is the same for all replicas. Otherwise
    /// a replica whose clock was set back would keep reporting long-closed windows and prevent the cluster
    /// from becoming idle.
    pub(crate) fn next_timer_ms(&self) -> Option<u64> {
        (self.next_tick_ms < self.telemetry.end_ms()).then_some(self.next_tick_ms)
    }

    pub(crate) fn tick_if_due(&mut self, now_ms: u64, observed: &ConductCounts) {
        if now_ms < self.next_tick_ms {
            return;
        }
        let interval = ReportSchedule::check_interval(&self.driver.cycle().state().genesis().parameters);
        self.next_tick_ms = now_ms + interval.as_millis();
        self.ticked_at = wall_clock(now_ms, self.skew_ms);
        self.driver.handle_tick(self.ticked_at);
        self.queue_steps(observed);
    }
}
