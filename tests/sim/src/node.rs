//! An honest simulated replica: the production core and journal, with a driver that enforces *durable before
//! visible*. The driver executes one output at a time, so a crash can occur between any two.
//!
//! It has no access to the network or other replicas. An [`InjectedBug`] makes the driver break one rule on
//! purpose, to prove that the invariants detect it. Invariant: without such a bug, no message is sent while a
//! journal entry that it depends on is unsynced.

use std::{collections::VecDeque, sync::Arc};

use crate::{
    application::{DigestApplication, next_root},
    control::{ControlStep, SimControl},
    disk::{Crash, SimDisk},
    rng::Stream,
    statements,
    telemetry::SimulatedTelemetry,
    wire::WirePayload,
};
use quorate_consensus::{
    ArchiveError, CheckpointRecord, ClosingStatement, Command, CommittedBlock, Config, ConsensusHistory,
    ContinuingMembers, Core, EpochEnd, HistoryStats, Input, InputRejection, Message, Output, PbftMessage,
    PeerAnswer, RecoveredHistory, StableCheckpoint, StateSnapshot, Vote,
    certify::Endorsement,
    journal::{JournalConfig, JournalIdentity},
};
use quorate_cycle::{CycleAlarm, CycleResult, EpochEndProof, FoldedBlock, SigningRecord};
use quorate_disk::Salt;
use quorate_types::{Committee, Digest, Evidence, Millis, Protocol, PublicKey, ReplicaIndex, TargetId};

/// The chunk size of simulated snapshots. It is small so that each snapshot has several chunks.
const CHUNK_BYTES: usize = 200;

/// A bug that the simulator injects into a replica's driver, to prove that the invariants detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// Sends messages before the journal entries they depend on are synced.
    SendsBeforeSync,
    /// Restarts with an empty disk.
    ForgetsJournal,
    /// Signs a second vote, for a block that does not exist, with every vote.
    VotesTwice,
    /// Signs checkpoints for a state that differs from its real state.
    NamesAnotherState,
}

/// A replica's monotonic clock. It has an arbitrary offset and runs slightly fast or slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimClock {
    /// The clock reading at the start of the run, in milliseconds.
    pub offset_ms: u64,
    /// The clock rate, in milliseconds per 1,000 ms of virtual time.
    pub rate_per_mille: u64,
    /// How far the wall clock is ahead of virtual time, in milliseconds. This is less than the grace period
    /// unless a fault sets the clock.
    pub skew_ms: i64,
}

impl SimClock {
    fn reading_at(self, now_ms: u64) -> Millis {
        Millis::new(self.offset_ms + now_ms * self.rate_per_mille / 1000)
    }

    /// Returns the earliest virtual time, in milliseconds, at which the clock reads at least `shown`.
    fn virtual_time_of(self, shown: Millis) -> u64 {
        let since = shown.as_millis().saturating_sub(self.offset_ms);
        (since * 1000).div_ceil(self.rate_per_mille)
    }
}

/// The observable result of executing one output of a replica's consensus core or control cycle.
#[derive(Clone, Debug)]
pub enum NodeEffect {
    /// An internal effect only, such as an append to the journal.
    Inside,
    /// A message was sent to one peer.
    Sent {
        /// The recipient of the message.
        to: ReplicaIndex,
        /// The content of the message.
        words: WirePayload,
    },
    /// A committed block was applied to the application.
    Committed(CommittedBlock),
    /// A checkpoint that matches this replica's state was certified.
    Stable(StableCheckpoint),
    /// A checkpoint that differs from this replica's state was certified.
    Diverged(StableCheckpoint),
    /// The application state was replaced with a checkpoint's snapshot.
    Installed(RestoredCheckpoint),
    /// The control cycle applied a block to the replicated state.
    Folded(FoldedBlock),
    /// The control cycle submitted a command.
    Submitted(Command),
    /// The control cycle ran and derived its plans.
    Decided(CycleResult),
    /// A quorum endorsed the plan with this target, sequence number and digest.
    Certified(String, u64, Digest),
    /// The control cycle raised an alarm.
    Alarm(CycleAlarm),
    /// The core detected that a replica equivocated or signed invalid data.
    Witnessed(Box<Evidence>),
    /// The replica crashed, for the given reason, instead of executing the output.
    Crashed(&'static str),
}

/// The state that a replica recovered from its journal at startup.
#[derive(Debug)]
pub struct StartupRecovery {
    /// The checkpoint from which the application was restored, if any.
    pub begun: Option<RestoredCheckpoint>,
    /// The committed blocks of the journal, lowest first.
    pub redelivered: Vec<ReplayedBlock>,
}

/// A committed block that is replayed from the journal at startup.
#[derive(Debug)]
pub struct ReplayedBlock {
    /// The block and its certificate.
    pub committed: CommittedBlock,
    /// The digest of the application state after the block.
    pub application: Digest,
    /// The control cycle's state root after the block.
    pub root: Option<Digest>,
    /// The changes that the block made to the replicated state.
    pub folded: Option<FoldedBlock>,
}

/// The application state restored from a checkpoint.
#[derive(Clone, Debug)]
pub struct RestoredCheckpoint {
    /// The certified checkpoint that was restored.
    pub checkpoint: StableCheckpoint,
    /// The application state at the checkpoint.
    pub application: DigestApplication,
    /// The control cycle's state root, if the scenario has a control cycle.
    pub root: Option<Digest>,
}

/// One honest simulated replica. Its disk persists while it is down.
#[derive(Debug)]
pub struct SimNode {
    config: Config,
    clock: SimClock,
    disk: SimDisk,
    salts: Stream,
    segment_bytes: u64,
    /// Whether PBFT sends suspicions (non-binding requests for a later view), as it does under rules
    /// version 3.
    pub(crate) uses_suspicions: bool,
    /// Whether batches are written on arrival, as they are under rules 4.
    pub(crate) writes_batches: bool,
    plant: Option<InjectedBug>,
    telemetry: Option<Arc<SimulatedTelemetry>>,
    running: Option<RunningNode>,
    /// A scheduled crash: the number of consensus and control cycle outputs that the replica executes before
    /// it crashes, and the kind of crash.
    scheduled_crash: Option<(u64, Crash)>,
    incarnation: u64,
}

#[derive(Debug)]
struct RunningNode {
    core: Core,
    history: ConsensusHistory<SimDisk>,
    application: DigestApplication,
    /// The body of the command that ended the epoch.
    end: Option<Vec<u8>>,
    /// Whether the application has the epoch's initial state or a later one (rule CONS-E3).
    has_state: bool,
    /// Committed blocks to replay now that the application has its initial state.
    replay_queue: VecDeque<CommittedBlock>,
    control: Option<SimControl>,
    interval: u64,
    /// Whether the journal must be synced before the next message is sent.
    needs_sync: bool,
    sending: VecDeque<(ReplicaIndex, WirePayload)>,
}

impl SimNode {
    /// Creates a replica that has never been started and has an empty disk.
    #[must_use]
    pub const fn new(
        config: Config,
        clock: SimClock,
        disk: SimDisk,
        salts: Stream,
        segment_bytes: u64,
        plant: Option<InjectedBug>,
        telemetry: Option<Arc<SimulatedTelemetry>>,
    ) -> Self {
        let running = None;
        let scheduled_crash = None;
        let incarnation = 0;
        Self {
            uses_suspicions: true,
            writes_batches: false,
            config,
            clock,
            disk,
            salts,
            segment_bytes,
            plant,
            telemetry,
            running,
            scheduled_crash,
            incarnation,
        }
    }

    /// Starts the replica by opening its journal and recovering its state from it.
    ///
    /// # Errors
    /// Fails if the journal or one of its records is rejected. On a healthy, undamaged disk this indicates a
    /// bug in the production code, or an injected bug.
    pub fn start(&mut self, now_ms: u64) -> Result<StartupRecovery, String> {
        if self.plant == Some(InjectedBug::ForgetsJournal) {
            self.disk = SimDisk::new(self.salts.clone());
        }
        self.incarnation += 1;
        let (history, core, recovered) = self.open_journal()?;
        let records = recovered.notes.iter().map(|note| borsh::from_slice(note));
        let records = records.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        let telemetry = self.telemetry.clone();
        let control = telemetry
            .map(|telemetry| SimControl::new(&self.config, telemetry, records, self.clock.skew_ms, now_ms));
        let mut running = RunningNode {
            core,
            history,
            application: DigestApplication::default(),
            end: None,
            has_state: recovered.base.is_some() || self.config.committee.origin().is_none(),
            replay_queue: VecDeque::new(),
            control,
            interval: self.config.checkpoint_interval,
            needs_sync: false,
            sending: VecDeque::new(),
        };
        let begun = recovered
            .base
            .map(|base| running.install_checkpoint(base.checkpoint, &base.snapshot))
            .transpose()?;
        let now = self.clock.reading_at(now_ms);
        let mut redelivered = Vec::new();
        for committed in recovered.blocks {
            if !running.accepts_blocks(&self.config) {
                break;
            }
            let end = running.application.apply(&committed.block);
            running.end.clone_from(&end);
            let folded = running.replay(&committed)?;
            let root = running.control.as_ref().map(SimControl::state_root);
            running.checkpoint_if_due(&committed, end, now, (&self.config, self.plant))?;
            let application = running.application.digest();
            redelivered.push(ReplayedBlock { committed, application, root, folded });
        }
        if let Some(control) = &mut running.control {
            control.finish_replay();
        }
        self.running = Some(running);
        Ok(StartupRecovery { begun, redelivered })
    }

    fn open_journal(&mut self) -> Result<(ConsensusHistory<SimDisk>, Core, RecoveredHistory), String> {
        let key = self.config.key.public().id();
        let mut salt = [0; 16];
        salt[..8].copy_from_slice(&self.salts.next().to_le_bytes());
        let config = JournalConfig {
            identity: JournalIdentity { cluster: self.config.committee.cluster(), key },
            salt: Salt::new(salt),
            segment_bytes: self.segment_bytes,
        };
        let opened = ConsensusHistory::open(self.disk.clone(), config, self.config.clone());
        let (mut history, mut core, recovered) = opened.map_err(|error| error.to_string())?;
        if self.writes_batches {
            history.write_batches_on_arrival(0);
        }
        if self.uses_suspicions {
            core.enable_suspicions();
        }
        Ok((history, core, recovered))
    }

    /// Passes an input to the core. Does nothing while the replica is down.
    pub fn handle(&mut self, now_ms: u64, input: Input) -> Result<(), InputRejection> {
        let now = self.clock.reading_at(now_ms);
        let Some(running) = &mut self.running else { return Ok(()) };
        if let Input::Message { message, .. } = &input {
            running.history.queue_batch(message);
        }
        running.core.handle(now, input)
    }

    /// Passes a peer's endorsement to the control cycle, and returns whether it was accepted. The cycle
    /// counts a rejection against the peer, so it is not an error here.
    pub fn receive_endorsement(&mut self, from: ReplicaIndex, endorsement: Endorsement) -> bool {
        let control = self.running.as_mut().and_then(|running| running.control.as_mut());
        control.is_none_or(|control| control.driver.handle_endorsement(from, endorsement).is_ok())
    }

    /// Handles a new connection to a peer by resending messages that the peer may have missed.
    pub fn on_connected(&mut self, now_ms: u64, peer: ReplicaIndex) -> Result<(), InputRejection> {
        let now = self.clock.reading_at(now_ms);
        let Some(running) = &mut self.running else { return Ok(()) };
        if let Some(control) = &running.control {
            let own = control.driver.cycle().endorsements();
            running.sending.extend(own.into_iter().map(|endorsement| (peer, endorsement.into())));
        }
        running.core.handle(now, Input::PeerConnected(peer))
    }

    /// Runs the consensus core's timer and the control cycle's periodic timer, if they are due.
    pub fn wake(&mut self, now_ms: u64) -> Result<(), InputRejection> {
        let now = self.clock.reading_at(now_ms);
        let Some(running) = &mut self.running else { return Ok(()) };
        if let Some(control) = &mut running.control {
            control.tick_if_due(now_ms, running.core.conduct_counts());
        }
        if running.core.next_timeout().is_some_and(|due| due <= now) {
            return running.core.handle(now, Input::Timer);
        }
        Ok(())
    }

    /// Executes the next output. Returns `None` if there is none or the replica is down.
    ///
    /// # Errors
    /// Fails if the journal fails without an injected disk fault, which indicates a bug in the production
    /// code.
    pub fn step(&mut self, now_ms: u64) -> Result<Option<NodeEffect>, String> {
        let now = self.clock.reading_at(now_ms);
        let Some(running) = self.running.as_mut() else { return Ok(None) };
        let Some(next) = running.next_output() else { return Ok(None) };
        match &mut self.scheduled_crash {
            Some((0, crash)) => {
                let crash = *crash;
                self.crash(crash);
                let why = match crash {
                    Crash::Process => "killed",
                    Crash::Power => "power lost",
                };
                return Ok(Some(NodeEffect::Crashed(why)));
            }
            Some((left, _)) => *left -= 1,
            None => {}
        }
        match running.execute_output(next, now, &self.config, self.plant) {
            // A replica exits when its journal fails.
            Err(_) if self.disk.has_failed() => {
                self.crash(Crash::Process);
                Ok(Some(NodeEffect::Crashed("ended by its journal")))
            }
            carried_out => carried_out.map(Some),
        }
    }

    /// Provides the initial state of the replica's epoch (rule CONS-E3).
    pub fn provide_initial_state(
        &mut self,
        now_ms: u64,
        snapshot: StateSnapshot,
    ) -> Result<(), InputRejection> {
        self.handle(now_ms, Input::Begin(snapshot))
    }

    /// Returns the epoch's final checkpoint record, once a quorum has certified it.
    #[must_use]
    pub fn final_checkpoint(&self) -> Option<CheckpointRecord> {
        let running = self.running.as_ref().filter(|running| running.has_ended(&self.config))?;
        let stable = running.core.stable_checkpoint()?.height();
        let base = running.history.checkpoint_record_for(stable).ok()??;
        let (application, _) = read_state(&base.snapshot).ok()?;
        (application == running.application).then_some(base)
    }

    /// Returns the state after the block that ended the epoch, if this replica applied that block. A
    /// production replica finds this state in its journal.
    #[must_use]
    pub fn final_state(&self) -> Option<StateSnapshot> {
        let running = self.running.as_ref()?;
        running.state_snapshot(Some(running.end.clone()?), None).ok()
    }

    /// Returns the snapshot of the latest certified checkpoint.
    #[must_use]
    pub fn checkpoint_state(&self) -> Option<StateSnapshot> {
        let running = self.running.as_ref()?;
        let stable = running.core.stable_checkpoint()?.height();
        Some(running.history.checkpoint_record_for(stable).ok()??.snapshot)
    }

    /// Closes the replica's epoch (rule CONS-E4), and returns its signed closing statement and its state.
    ///
    /// # Errors
    /// Fails if the replica is down, has lost its signing history, or cannot write its journal.
    pub fn close_epoch(&mut self) -> Result<(ClosingStatement, StateSnapshot), String> {
        let running = self.running.as_mut().ok_or("cannot close the epoch: the replica is down")?;
        let state = running.state_snapshot(None, None)?;
        let closing = running
            .core
            .close(state.id())
            .ok_or("cannot close the epoch: the replica has lost its signing history")?;
        while let Some(output) = running.core.poll_output() {
            if let Output::Persist(record) | Output::Append(record) = output {
                running.history.append(&record).map_err(|error| error.to_string())?;
            }
        }
        running.history.sync().map_err(|error| error.to_string())?;
        Ok((closing, state))
    }

    /// Advances the replica's monotonic clock by `by_ms`.
    pub const fn advance_clock(&mut self, by_ms: u64) {
        self.clock.offset_ms += by_ms;
    }

    /// Sets the offset of the replica's wall clock from virtual time.
    pub fn set_wall_clock(&mut self, skew_ms: i64) {
        self.clock.skew_ms = skew_ms;
        if let Some(control) = self.running.as_mut().and_then(|running| running.control.as_mut()) {
            control.set_clock_skew(skew_ms);
        }
    }

    /// Crashes the replica immediately.
    pub fn crash(&mut self, crash: Crash) {
        self.running = None;
        self.scheduled_crash = None;
        self.disk.crash(crash);
    }

    /// Schedules a crash after the given number of further outputs.
    pub const fn crash_after(&mut self, outputs: u64, crash: Crash) {
        self.scheduled_crash = Some((outputs, crash));
    }

    /// Cancels a scheduled crash.
    pub const fn cancel_crash(&mut self) {
        self.scheduled_crash = None;
    }

    /// Returns the virtual time of the replica's next timer, in milliseconds.
    #[must_use]
    pub fn next_wake_ms(&self) -> Option<u64> {
        let running = self.running.as_ref()?;
        let timer = running.core.next_timeout().map(|shown| self.clock.virtual_time_of(shown));
        let beat = running.control.as_ref().and_then(SimControl::next_timer_ms);
        [timer, beat].into_iter().flatten().min()
    }

    /// Returns the consensus core, if the replica is running.
    #[must_use]
    pub fn core(&self) -> Option<&Core> {
        self.running.as_ref().map(|running| &running.core)
    }

    /// Returns the application digest, if the replica is running.
    #[must_use]
    pub fn application_digest(&self) -> Option<Digest> {
        self.running.as_ref().map(|running| running.application.digest())
    }

    /// Returns the control cycle's state root, if the replica is running and has a control cycle.
    #[must_use]
    pub fn state_root(&self) -> Option<Digest> {
        self.running.as_ref()?.control.as_ref().map(SimControl::state_root)
    }

    /// Returns how much history the replica's journal retains.
    #[must_use]
    pub fn retained_history(&self) -> Option<HistoryStats> {
        self.running.as_ref().map(|running| running.history.retention_stats())
    }

    /// Returns the sequence number of a target's latest logged plan, or 0 if it has none.
    #[must_use]
    pub fn newest_plan_seq(&self, target: &TargetId) -> u64 {
        let control = self.running.as_ref().and_then(|running| running.control.as_ref());
        control.map_or(0, |control| control.newest_plan_seq(target))
    }

    /// Returns the largest number of endorsements stored for any one peer.
    #[must_use]
    pub fn max_endorsements_per_peer(&self) -> usize {
        let control = self.running.as_ref().and_then(|running| running.control.as_ref());
        control.map_or(0, SimControl::max_endorsements_per_peer)
    }

    /// Returns the replica's simulated disk.
    #[must_use]
    pub const fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// Returns the number of times the replica has been started.
    #[must_use]
    pub const fn incarnation(&self) -> u64 {
        self.incarnation
    }
}

/// The next output to execute, from a replica's consensus core or control cycle.
enum NextNodeOutput {
    Send(ReplicaIndex, WirePayload),
    Core(Output),
    Control(ControlStep),
    /// Writing the queued batches is a step of its own, so a crash can come before or after it.
    WriteBatches,
}

impl RunningNode {
    fn next_output(&mut self) -> Option<NextNodeOutput> {
        if let Some((to, words)) = self.sending.pop_front() {
            return Some(NextNodeOutput::Send(to, words));
        }
        if let Some(committed) = self.replay_queue.pop_front() {
            return Some(NextNodeOutput::Core(Output::Commit(committed)));
        }
        if let Some(output) = self.core.poll_output() {
            if let Output::Broadcast(message) = &output {
                self.history.queue_batch(message);
            }
            return Some(NextNodeOutput::Core(output));
        }
        if self.history.has_queued_batches() {
            return Some(NextNodeOutput::WriteBatches);
        }
        self.control.as_mut()?.next_step(self.core.conduct_counts()).map(NextNodeOutput::Control)
    }

    /// Replays a block from the journal and returns the changes it made.
    fn replay(&mut self, committed: &CommittedBlock) -> Result<Option<FoldedBlock>, String> {
        let Some(control) = &mut self.control else { return Ok(None) };
        let observed = self.core.conduct_counts();
        control.commit(committed, observed);
        let steps = Vec::from_iter(std::iter::from_fn(|| control.next_step(observed)));
        let mut folded = None;
        for step in steps {
            match step {
                ControlStep::Record(record) => self.write_signing_record(&record)?,
                ControlStep::Observe(NodeEffect::Folded(block)) => folded = Some(block),
                ControlStep::Observe(_) => {}
                ControlStep::Endorse(_) | ControlStep::Submit(_) | ControlStep::AdjustTimers(_) => {
                    return Err(format!("the control cycle sent something during replay: {step:?}"));
                }
            }
        }
        Ok(folded)
    }

    fn write_signing_record(&mut self, seal: &SigningRecord) -> Result<(), String> {
        let seal = borsh::to_vec(seal).map_err(|error| error.to_string())?;
        self.history.append_application_record(&seal).map_err(|error| error.to_string())?;
        self.needs_sync = true;
        Ok(())
    }

    /// Returns whether the application accepts the next block.
    fn accepts_blocks(&self, config: &Config) -> bool {
        self.has_state && !self.has_ended(config)
    }

    /// Returns whether the block that ended the epoch has been applied (rule CONS-E2).
    fn has_ended(&self, config: &Config) -> bool {
        self.application.epoch() > config.committee.epoch()
    }

    /// Returns the application state as a chunked snapshot. The command that ended the epoch, if any, is the
    /// first chunk.
    fn state_snapshot(
        &self,
        end: Option<Vec<u8>>,
        plant: Option<InjectedBug>,
    ) -> Result<StateSnapshot, String> {
        let cycle = self.control.as_ref().map(|control| control.driver.cycle().snapshot());
        let mut state = borsh::to_vec(&(&self.application, cycle)).map_err(|error| error.to_string())?;
        if plant == Some(InjectedBug::NamesAnotherState) {
            state.push(0);
        }
        let state = StateSnapshot::with_chunk_size(&state, CHUNK_BYTES).map_err(|error| error.to_string())?;
        let chunks = end.map(Arc::from).into_iter().chain(state.chunks().iter().cloned());
        StateSnapshot::from_chunks(chunks.collect()).map_err(|error| error.to_string())
    }

    /// Takes a snapshot and passes its ID to the consensus core, if a checkpoint is due at this block or the
    /// block ends the epoch. `end` is the command that ends the epoch, if any.
    fn checkpoint_if_due(
        &mut self,
        committed: &CommittedBlock,
        end: Option<Vec<u8>>,
        now: Millis,
        (config, plant): (&Config, Option<InjectedBug>),
    ) -> Result<(), String> {
        let height = committed.block.height();
        let heirs = end.as_deref().map(|end| remaining_members(&config.committee, end)).transpose()?;
        if heirs.is_none() && !height.number().is_multiple_of(self.interval) {
            return Ok(());
        }
        let snapshot = self.state_snapshot(end, plant)?;
        let seals = self.control.as_ref().map(|control| control.driver.cycle().signing_records());
        let notes = seals.into_iter().flatten().map(|seal| borsh::to_vec(&seal));
        let notes = notes.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        let state = snapshot.id();
        self.history.stage_snapshot(height, snapshot, notes);
        let installed = self.core.installed_height();
        let input = match heirs {
            Some(heirs) => {
                Input::Ends { end: EpochEnd { last: committed.clone(), heirs }, snapshot: state, installed }
            }
            None => Input::StateAt { height, snapshot: state, installed },
        };
        self.core.handle(now, input).map_err(|error| error.to_string())
    }

    /// Restores the application state from a checkpoint's snapshot.
    fn install_checkpoint(
        &mut self,
        checkpoint: StableCheckpoint,
        snapshot: &StateSnapshot,
    ) -> Result<RestoredCheckpoint, String> {
        let (application, cycle) = read_state(snapshot)?;
        self.application = application;
        if let (Some(control), Some(cycle)) = (&mut self.control, cycle) {
            control.install_snapshot(checkpoint.height(), &cycle).map_err(|error| error.to_string())?;
        }
        Ok(RestoredCheckpoint {
            checkpoint,
            application,
            root: self.control.as_ref().map(SimControl::state_root),
        })
    }

    fn execute_output(
        &mut self,
        next: NextNodeOutput,
        now: Millis,
        config: &Config,
        plant: Option<InjectedBug>,
    ) -> Result<NodeEffect, String> {
        match next {
            NextNodeOutput::Send(to, words) => {
                self.sync(plant)?;
                Ok(NodeEffect::Sent { to, words })
            }
            NextNodeOutput::WriteBatches => {
                self.history.write_queued_batches().map_err(|error| error.to_string())?;
                Ok(NodeEffect::Inside)
            }
            NextNodeOutput::Core(output) => self.execute_core_output(output, now, config, plant),
            NextNodeOutput::Control(step) => self.execute_control_step(step, now, config, plant),
        }
    }

    fn execute_control_step(
        &mut self,
        step: ControlStep,
        now: Millis,
        config: &Config,
        plant: Option<InjectedBug>,
    ) -> Result<NodeEffect, String> {
        Ok(match step {
            ControlStep::Record(record) => {
                self.write_signing_record(&record)?;
                NodeEffect::Inside
            }
            ControlStep::Endorse(endorsement) => {
                self.sync(plant)?;
                let peers = config.committee.replicas().filter(|peer| *peer != config.me);
                self.sending.extend(peers.map(|to| (to, endorsement.clone().into())));
                NodeEffect::Inside
            }
            ControlStep::Submit(encoded) => {
                let command = Command::new(encoded.head, encoded.body).map_err(|error| error.to_string())?;
                self.core.handle(now, Input::Submit(command.clone())).map_err(|error| {
                    format!("the core rejected a command from its control cycle: {error}")
                })?;
                NodeEffect::Submitted(command)
            }
            ControlStep::AdjustTimers(adjustment) => {
                self.core.handle(now, Input::Caution(adjustment)).map_err(|error| error.to_string())?;
                NodeEffect::Inside
            }
            ControlStep::Observe(effect) => effect,
        })
    }

    fn execute_core_output(
        &mut self,
        output: Output,
        now: Millis,
        config: &Config,
        plant: Option<InjectedBug>,
    ) -> Result<NodeEffect, String> {
        match output {
            Output::Persist(record) => {
                self.needs_sync = true;
                self.history.append(&record).map_err(|error| error.to_string())?;
                Ok(NodeEffect::Inside)
            }
            Output::Append(record) => {
                self.history.append(&record).map_err(|error| error.to_string())?;
                Ok(NodeEffect::Inside)
            }
            Output::Send { to, message } => {
                self.sync(plant)?;
                Ok(NodeEffect::Sent { to, words: message.into() })
            }
            Output::Broadcast(message) => {
                self.sync(plant)?;
                let peers: Vec<_> = config.committee.replicas().filter(|peer| *peer != config.me).collect();
                self.sending.extend(peers.iter().map(|to| (*to, message.clone().into())));
                if plant == Some(InjectedBug::VotesTwice)
                    && let Message::Vote(vote) | Message::Pbft(PbftMessage::Commit(vote)) = &message
                {
                    let second = conflicting_vote(config, vote);
                    self.sending.extend(peers.into_iter().map(|to| (to, second.clone().into())));
                }
                Ok(NodeEffect::Inside)
            }
            Output::Commit(_) if !self.accepts_blocks(config) => Ok(NodeEffect::Inside),
            Output::Commit(committed) => {
                self.sync(plant)?;
                let end = self.application.apply(&committed.block);
                self.end.clone_from(&end);
                if let Some(control) = &mut self.control {
                    control.commit(&committed, self.core.conduct_counts());
                }
                self.checkpoint_if_due(&committed, end, now, (config, plant))?;
                Ok(NodeEffect::Committed(committed))
            }
            Output::Stable { reload: true, .. } => {
                Err("the core requested a state reload, but the state never diverged".to_owned())
            }
            Output::Stable { checkpoint, restated, reload: false } => {
                let written = self.history.write_stable_checkpoint(checkpoint.clone(), &restated);
                written.map_err(|error| error.to_string())?;
                Ok(NodeEffect::Stable(checkpoint))
            }
            Output::Diverged { certified, .. } => Ok(NodeEffect::Diverged(certified)),
            Output::Install { checkpoint, snapshot, restated } => {
                let written = self.history.install(checkpoint.clone(), &snapshot, &restated);
                written.map_err(|error| error.to_string())?;
                if !std::mem::replace(&mut self.has_state, true) {
                    let above = self.history.read_all_blocks_above(checkpoint.height());
                    self.replay_queue = above.map_err(|error| error.to_string())?.into();
                }
                self.install_checkpoint(checkpoint, &snapshot).map(NodeEffect::Installed)
            }
            Output::Evidence(evidence) => {
                if let Some(control) = &mut self.control {
                    control.driver.handle_evidence(Evidence::clone(&evidence));
                }
                Ok(NodeEffect::Witnessed(evidence))
            }
            Output::ServeFromJournal { to, request } => {
                self.sync(plant)?;
                reply_effect(to, self.history.answer_block_request(&request))
            }
            Output::ServeChunks { to, request } => {
                self.sync(plant)?;
                reply_effect(to, self.history.answer_chunk_request(&request))
            }
        }
    }

    fn sync(&mut self, plant: Option<InjectedBug>) -> Result<(), String> {
        if self.needs_sync && plant != Some(InjectedBug::SendsBeforeSync) {
            self.history.sync().map_err(|error| error.to_string())?;
            self.needs_sync = false;
        }
        Ok(())
    }
}

/// Returns the members that remain in the next committee, according to the command that ended the epoch.
fn remaining_members(committee: &Committee, end: &[u8]) -> Result<ContinuingMembers, String> {
    let next = next_root(end).ok_or("the command that ended the epoch contains no valid root")?;
    let keys = next.replicas.iter().map(|replica| PublicKey::from_bytes(replica.ed25519.as_bytes()));
    let keys = keys.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    let next = Committee::new(next.cluster, next.epoch, keys).map_err(|error| error.to_string())?;
    Ok(ContinuingMembers::from_committees(committee, &next))
}

/// Decodes the application and control cycle state from a snapshot, skipping the chunk that records the
/// epoch's ending.
fn read_state(snapshot: &StateSnapshot) -> Result<(DigestApplication, Option<Vec<u8>>), String> {
    let chunks = snapshot.chunks();
    let is_end = chunks.first().is_some_and(|chunk| EpochEndProof::decode_next_root_chunk(chunk).is_some());
    borsh::from_slice(&chunks[usize::from(is_end)..].concat()).map_err(|error| error.to_string())
}

fn reply_effect(to: ReplicaIndex, answer: Result<PeerAnswer, ArchiveError>) -> Result<NodeEffect, String> {
    let message = answer.map_err(|error| error.to_string())?.into_message();
    Ok(message.map_or(NodeEffect::Inside, |message| NodeEffect::Sent { to, words: message.into() }))
}

fn conflicting_vote(config: &Config, vote: &Vote) -> Message {
    let block = Digest::of(vote.block.as_bytes());
    let signature =
        config.key.sign(&statements::vote_statement(&config.committee, vote.view, vote.height, block));
    let vote = Vote { block, signature, ..vote.clone() };
    if config.committee.protocol() == Protocol::Pbft {
        Message::Pbft(PbftMessage::Commit(vote))
    } else {
        Message::Vote(vote)
    }
}
