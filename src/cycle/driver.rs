//! Drives a [`Cycle`]: decides which step runs when, and in which order its results leave the replica.
//!
//! The replica, the backtest and the simulators all run this driver and differ only in their I/O. After each
//! input, the caller executes the results of [`CycleDriver::poll_output`] until there are none.
//!
//! - **DRIVER-1** At startup, the signing records are restored before the journal's blocks are replayed.
//!   Replay sends nothing, because it was sent before the restart. The newest report is then submitted again.
//! - **DRIVER-2** On each tick, the windows that are due are closed before the cycle's timers run.
//! - **DRIVER-3** The gate decides whether the replica may fold, report and sign. A report follows
//!   its window's conduct statement, so that the statement is logged when the window closes.
//! - **DRIVER-4** Signing records leave in the same batch as the messages that depend on them. A certificate
//!   contains this replica's signature, so it is served only once that batch's records are durable.
//! - **DRIVER-5** A checkpoint is due every `checkpoint_interval` blocks, and at the epoch's last block.
//!   Later blocks are ignored, and the epoch is over when that last checkpoint is stable.
//! - **DRIVER-6** While blocks wait for more than a quarter of `activation_limit` to be folded, the replica signs at most
//!   16 repeated plans per cycle, chosen in rotation. It signs none of them once blocks wait for the whole limit.
//!   It collects no signatures for the skipped plans. Work on plans that keep expiring would stop it from catching up.

mod gate;
mod lag;

use std::collections::VecDeque;

pub use self::gate::{BlockingConditions, PolledConditions};
use self::{
    gate::SafetyGate,
    lag::{FoldLag, repeat_limit},
};
use crate::{Cycle, CycleAlarm, CycleOutput, CycleResult, FoldedBlock, ReportSchedule, SigningRecord};
use quorate_consensus::{
    CheckpointRecord, CommittedBlock, EpochEnd, StableCheckpoint, TimerAdjustment,
    certify::{Endorsement, EndorsementError},
};
use quorate_documents::{advice::Advice, certified::Certified, genesis::Parameters, head::Head, plan::Plan};
use quorate_knowledge::{fold::RestoreError, log::command::EncodedCommand};
use quorate_monitor::{MAX_OPEN_WINDOWS, WindowResult};
use quorate_types::{ConductCounts, Evidence, Height, Millis, ReplicaIndex, UnixMillis, WindowIndex};

/// What a replica has when it starts an epoch's control cycle. The default is a new cluster's first start.
#[derive(Debug, Default)]
pub struct DriverStart {
    pub signing_records: Vec<SigningRecord>,
    /// Whether the cycle was restored from a checkpoint. Only the first epoch can run without one.
    pub has_checkpoint: bool,
    /// The last report that this replica signed in the previous epoch, if this epoch has just started.
    pub previous_report: Option<SigningRecord>,
    /// Whether this process ran the previous epoch, so that its monitor may still hold open windows.
    pub follows_previous_epoch: bool,
    /// The number of blocks by which the database may lag before the replica stops signing plans.
    pub store_lag_max_blocks: u64,
}

/// An action or event for the caller of a [`CycleDriver`], which must handle them in order.
#[derive(Debug)]
pub enum DriverOutput {
    /// Close this window in the monitor and pass it to [`CycleDriver::report_window`], now or later.
    CloseWindow(WindowIndex),
    /// Pass this changed adjustment of the view timeouts to consensus.
    AdjustTimers(TimerAdjustment),
    /// Write the batch's records to the journal, and send its messages once those are durable.
    Send(OutgoingBatch),
    ServeHead(Box<Certified<Head>>),
    /// Serve this shadow-mode plan of the named policy.
    ServeAdvice(String, Box<Certified<Advice>>),
    /// A block was applied. [`CycleDriver::pending_results`] has the control cycles that it triggered.
    Folded(FoldedBlock),
    /// A control cycle ran.
    Decided(CycleResult),
    /// A quorum certified a plan, which is not logged yet.
    PlanCertified(Box<Certified<Plan>>),
    /// An anomaly that should be reported to operators.
    Alarm(CycleAlarm),
}

/// The signing records of one step, and everything that depends on them.
#[derive(Debug, Default)]
pub struct OutgoingBatch {
    /// The records to append to the journal, in order.
    pub records: Vec<SigningRecord>,
    /// The endorsements to send to every peer.
    pub endorsements: Vec<Endorsement>,
    pub commands: Vec<EncodedCommand>,
    /// The certificates to pass to [`CycleDriver::handle_durable`] once the records are durable.
    pub held: Option<HeldCertificates>,
}

/// Certified heads and shadow-mode plans that cannot be read until their batch is durable.
#[derive(Debug)]
pub struct HeldCertificates(Vec<DriverOutput>);

/// A request to pass the cycle's snapshot and signing records to consensus, before the driver's next input.
#[derive(Debug)]
pub struct DueCheckpoint {
    /// The height of the block that was just applied.
    pub height: Height,
    /// The height of the newest certified state that was installed since startup, or zero.
    pub installed: Height,
    /// The conditions for ending the epoch, if this is its last block.
    pub ends: Option<EpochEnd>,
}

/// An epoch's last checkpoint and this replica's signing records. They are passed to the next epoch in
/// memory, because reading the journal again would prolong the pause between the epochs.
#[derive(Debug, PartialEq, Eq)]
pub struct FinalState {
    /// The certified checkpoint with its snapshot.
    pub record: CheckpointRecord,
    /// The records of what this replica signed in the epoch.
    pub signing_records: Vec<SigningRecord>,
}

/// The state machine that sequences one replica's control cycle for one epoch.
#[derive(Debug)]
pub struct CycleDriver {
    cycle: Cycle,
    gate: SafetyGate,
    lag: FoldLag,
    schedule: ReportSchedule,
    is_replaying: bool,
    previous_report: Option<SigningRecord>,
    /// The time of the tick whose windows and timers have not all been polled yet.
    tick: Option<UnixMillis>,
    /// The adjustment that consensus last received.
    timer_adjustment: TimerAdjustment,
    installed: Height,
    /// The last height of the epoch, once its block is folded.
    ended: Option<Height>,
    outputs: VecDeque<DriverOutput>,
}

impl CycleDriver {
    /// Creates a driver that is replaying. Pass it the journal's blocks, if there are any, and then call
    /// [`Self::finish_replay`].
    #[must_use]
    pub fn new(mut cycle: Cycle, start: DriverStart, now: UnixMillis) -> Self {
        for record in start.signing_records {
            cycle.restore_signing_record(record); // DRIVER-1: replay must not contradict a signature.
        }
        let mut gate = SafetyGate::new(cycle.committee.size().quorum(), start.store_lag_max_blocks);
        // A later epoch starts from the previous one's final state, which must then be fetched from the
        // peers.
        if !start.has_checkpoint && cycle.committee.origin().is_some() {
            gate.await_state();
        }
        let parameters = cycle.state.genesis().parameters;
        let schedule = if let Some(SigningRecord::Report { window, .. }) = &start.previous_report {
            // The epoch has just changed, so leave no window unreported.
            ReportSchedule::continue_after(*window, parameters)
        } else if start.follows_previous_epoch {
            // Start with the oldest window whose deadline has not passed, which follows the newest expired
            // one. The monitor skips those that it has closed.
            let in_newest_expired = now.minus(parameters.deadline).minus(parameters.window);
            ReportSchedule::continue_after(
                WindowIndex::from_time(in_newest_expired, parameters.window),
                parameters,
            )
        } else {
            // This is a first start, or a restart within an epoch.
            ReportSchedule::resume_after(cycle.newest_reported_window(), parameters, now)
        };
        Self {
            cycle,
            gate,
            lag: FoldLag::default(),
            schedule,
            is_replaying: true,
            previous_report: start.previous_report,
            tick: None,
            timer_adjustment: TimerAdjustment::default(),
            installed: Height::ZERO,
            ended: None,
            outputs: VecDeque::new(),
        }
    }

    /// Starts sending, first of all what the peers may not have received before the restart (DRIVER-1).
    pub fn finish_replay(&mut self, now: UnixMillis) {
        self.collect_outputs();
        self.is_replaying = false;
        if let Some(report) = self.previous_report.take() {
            self.cycle.resubmit_report_in_new_epoch(&report, now);
        }
        self.cycle.resubmit_after_restart();
    }

    /// Passes the latest measurements to the gate, which uses them until the next call.
    pub fn update_conditions(&mut self, polled: &PolledConditions) {
        let genesis = self.cycle.state.genesis();
        self.gate.update_polled_blockers(polled, genesis.parameters.clock_tolerance(genesis.rules));
        self.lag.committed = polled.committed;
        self.cycle.set_withheld_endorsements(self.gate.withheld_endorsements());
    }

    /// Schedules the periodic work, and updates the limit on repeated plans and the adjustment of the
    /// consensus timers. Call it every [`ReportSchedule::check_interval`].
    pub fn handle_tick(&mut self, now: UnixMillis) {
        let parameters = self.cycle.state.genesis().parameters;
        self.schedule.set_parameters(parameters);
        // DRIVER-6: a replica that lags signs only some of the plans that repeat the previous cycle's. Work
        // on plans that keep expiring would stop it from catching up.
        self.cycle.repeat_limit = repeat_limit(self.lag.measure(now), parameters.activation_limit);
        // `poll_output` does the rest of the work for this tick.
        self.tick = Some(now);
        let adjustment = self.cycle.timer_adjustment();
        if adjustment != self.timer_adjustment {
            self.timer_adjustment = adjustment.clone();
            self.outputs.push_back(DriverOutput::AdjustTimers(adjustment));
        }
    }

    /// Reports a closed window. Returns `false`, and signs nothing, while this replica's clock or journal is
    /// in doubt (DRIVER-3). `observed` has the counts that consensus has collected about the peers. Without
    /// them, no conduct statement is signed.
    pub fn report_window(
        &mut self,
        closed: WindowResult,
        observed: Option<&ConductCounts>,
        now: UnixMillis,
    ) -> bool {
        if !self.may_sign_time(now) {
            return false;
        }
        if let Some(observed) = observed {
            self.cycle.submit_conduct_statement(closed.window, observed);
        }
        self.cycle.report_window(closed.window, closed.summary, &closed.unseen, now);
        true
    }

    fn may_sign_time(&self, now: UnixMillis) -> bool {
        self.gate.may_report() && self.gate.trusts_time(now, self.cycle.state().now())
    }

    /// Applies the next committed block, and returns the checkpoint that is due after it (DRIVER-5).
    pub fn handle_commit(&mut self, committed: &CommittedBlock) -> Option<DueCheckpoint> {
        let height = committed.block.height();
        self.lag.folded = Some(height);
        // Skip the block while the initial state is missing, or once the epoch has ended.
        if !self.gate.may_fold() || self.ended.is_some() {
            return None;
        }
        self.cycle.commit(&committed.block);
        let epoch_end = self.cycle.epoch_end_at_block(committed);
        let is_last_block = epoch_end.is_some();
        if is_last_block {
            self.ended = Some(height);
        }
        let interval = self.cycle.state.genesis().parameters.checkpoint_interval;
        let is_due = is_last_block || height.number().is_multiple_of(interval);
        is_due.then_some(DueCheckpoint { height, installed: self.installed, ends: epoch_end })
    }

    /// Handles a peer's endorsement, and fails like [`Cycle::receive_endorsement`].
    pub fn handle_endorsement(
        &mut self,
        from: ReplicaIndex,
        endorsement: Endorsement,
    ) -> Result<(), EndorsementError> {
        self.cycle.receive_endorsement(from, endorsement)
    }

    /// Submits evidence that consensus has found, unless it proves nothing new.
    pub fn handle_evidence(&mut self, evidence: Evidence) {
        self.cycle.submit_evidence(evidence);
    }

    /// Releases the certificates of a batch whose records are now durable (DRIVER-4).
    pub fn handle_durable(&mut self, held: HeldCertificates) {
        self.outputs.extend(held.0);
    }

    /// Stops endorsing, because a quorum certified a different state at this height.
    pub const fn handle_divergence(&mut self, height: Height) {
        self.gate.record_divergence(height);
        self.cycle.set_withheld_endorsements(self.gate.withheld_endorsements());
    }

    /// Replaces the state with the one that a quorum certified at `height`. Nothing changes if that fails.
    pub fn install(&mut self, height: Height, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.cycle.install(snapshot)?;
        self.installed = height;
        self.lag.folded = Some(height);
        self.gate.record_state_installed();
        self.cycle.set_withheld_endorsements(self.gate.withheld_endorsements());
        Ok(())
    }

    /// Returns the next output in order, or `None` if there is none. If a tick is pending, it first returns
    /// each window that is due to close, and then runs the cycle's periodic work.
    pub fn poll_output(&mut self) -> Option<DriverOutput> {
        const IDLE_QUEUE_CAPACITY: usize = 64;
        if let Some(now) = self.tick {
            // DRIVER-2: due windows are closed before the timers run.
            if let Some(window) = self.schedule.take_due_window(now.minus(self.closing_delay())) {
                return Some(DriverOutput::CloseWindow(window));
            }
            self.tick = None;
            // A signed time cannot be withdrawn, so no clock reading or confirmation is signed while the
            // clock or the journal is in doubt.
            if self.may_sign_time(now) {
                self.cycle.run_periodic_work(now);
            } else {
                self.cycle.run_periodic_work_without_signing(now);
            }
        }
        if self.outputs.is_empty() {
            // Release the queue's memory after a window with thousands of plans.
            self.outputs.shrink_to(IDLE_QUEUE_CAPACITY);
            self.collect_outputs();
        }
        self.outputs.pop_front()
    }

    /// Returns the results of the [`DriverOutput::Decided`] outputs that are next to be polled.
    #[must_use]
    pub fn pending_results(&self) -> Vec<&CycleResult> {
        let results = self.outputs.iter().filter_map(|output| {
            if let DriverOutput::Decided(result) = output { Some(result) } else { None }
        });
        results.collect()
    }

    /// Returns the cycle for reading. Only the driver changes it.
    #[must_use]
    pub const fn cycle(&self) -> &Cycle {
        &self.cycle
    }

    /// Returns what currently keeps the replica from reporting or signing.
    #[must_use]
    pub const fn blockers(&self) -> BlockingConditions {
        self.gate.blockers()
    }

    /// Returns whether the replica is so far behind that it limits repeated plans (DRIVER-6).
    #[must_use]
    pub const fn is_overloaded(&self) -> bool {
        self.cycle.repeat_limit.is_some()
    }

    /// Returns whether folded blocks may be written to the database.
    #[must_use]
    pub const fn may_store(&self) -> bool {
        self.gate.may_store()
    }

    /// Returns whether [`Self::finish_replay`] has yet to be called.
    #[must_use]
    pub const fn is_replaying(&self) -> bool {
        self.is_replaying
    }

    /// Returns whether this stable checkpoint ends the epoch (DRIVER-5).
    #[must_use]
    pub fn is_last_checkpoint(&self, stable: &StableCheckpoint) -> bool {
        self.ended == Some(stable.height())
    }

    /// Returns what the next epoch starts from, unless this replica's state differs from the certified one.
    #[must_use]
    pub fn final_state(&self, last: &StableCheckpoint) -> Option<FinalState> {
        let snapshot = self.cycle.snapshot_in_chunks().ok()?;
        if snapshot.id() != last.checkpoint().state {
            return None;
        }
        let record = CheckpointRecord { checkpoint: last.clone(), snapshot };
        Some(FinalState { record, signing_records: self.cycle.signing_records() })
    }

    fn closing_delay(&self) -> Millis {
        if self.ended.is_some() {
            delay_at_epoch_end(&self.cycle.state.genesis().parameters)
        } else {
            Millis::ZERO
        }
    }

    /// Queues the cycle's outputs: first its events, and then one batch of signing records to journal and of
    /// messages to send. Certified heads and advice are held in the batch until its records are durable
    /// (DRIVER-4).
    fn collect_outputs(&mut self) {
        let mut batch = OutgoingBatch::default();
        let mut certificates = Vec::new();
        while let Some(output) = self.cycle.poll_output() {
            match output {
                CycleOutput::Seal(record) => batch.records.push(record),
                // DRIVER-1: these were sent before the restart.
                CycleOutput::Endorse(_) | CycleOutput::Submit(_) if self.is_replaying => {}
                CycleOutput::Endorse(endorsement) => batch.endorsements.push(endorsement),
                CycleOutput::Submit(command) => batch.commands.push(command),
                CycleOutput::HeadCertified(head) => certificates.push(DriverOutput::ServeHead(head)),
                CycleOutput::AdviceCertified { policy, advice } => {
                    certificates.push(DriverOutput::ServeAdvice(policy, advice));
                }
                CycleOutput::Folded(folded) => self.outputs.push_back(DriverOutput::Folded(folded)),
                CycleOutput::Decided(result) => self.outputs.push_back(DriverOutput::Decided(result)),
                CycleOutput::PlanCertified(plan) => self.outputs.push_back(DriverOutput::PlanCertified(plan)),
                CycleOutput::Alarm(alarm) => self.outputs.push_back(DriverOutput::Alarm(alarm)),
            }
        }
        // Without a batch, there are no new records for the certificates to wait for.
        if batch.records.is_empty() && batch.endorsements.is_empty() && batch.commands.is_empty() {
            self.outputs.extend(certificates);
        } else {
            batch.held = (!certificates.is_empty()).then_some(HeldCertificates(certificates));
            self.outputs.push_back(DriverOutput::Send(batch));
        }
    }
}

/// Returns how much later windows are closed after an epoch's last block.
///
/// The next epoch gets only the newest report, so a window stays in the monitor until its deadline. It must
/// close eventually, because the monitor rejects points once too many windows are open.
fn delay_at_epoch_end(parameters: &Parameters) -> Millis {
    let until_deadline = parameters.deadline.as_millis().saturating_sub(parameters.grace.as_millis());
    Millis::new(until_deadline).min(parameters.window.times(MAX_OPEN_WINDOWS / 2))
}

#[cfg(test)]
mod tests {
    use super::{MAX_OPEN_WINDOWS, Millis, Parameters, delay_at_epoch_end};

    #[test]
    fn after_an_epochs_last_block_a_window_stays_open_until_its_deadline_or_the_monitors_limit() {
        let mut parameters = Parameters::for_window(Millis::from_secs(10));
        assert_eq!(delay_at_epoch_end(&parameters).plus(parameters.grace), parameters.deadline);
        parameters.deadline = parameters.window.times(2 * MAX_OPEN_WINDOWS);
        let open_for = delay_at_epoch_end(&parameters).plus(parameters.grace).plus(parameters.window);
        assert!(open_for < parameters.window.times(MAX_OPEN_WINDOWS));
    }
}
