//! The consensus core of one replica, used by drivers and by test models.
//!
//! It only dispatches calls to the state machine of the committee's protocol. Invariant: a core always runs
//! its committee's protocol, regardless of what peers send.

#[cfg(test)]
mod tests;

use crate::{
    chain::tree::CommittedBlock,
    checkpoints::{checkpoint::StableCheckpoint, closing::ClosingStatement, snapshot::SnapshotId},
    hotstuff::HotStuff,
    machine::{Agreement, BufferUsage, Config, Input, InputRejection, Machine, Output, RecoveryError},
    pbft::Pbft,
    storage::{checkpoint_record::RecoveredCheckpointRecord, record::ConsensusRecord},
    sync::transfer::TransferProgress,
    voting::{
        certificate::{QuorumCertificate, Verified},
        slot::Slot,
    },
};
use quorate_types::{ConductCounts, Height, Millis, Protocol, ReplicaIndex, View};

/// The consensus state machine of one replica.
///
/// Clone it only in test models that explore possible next steps. A driver must run a single instance,
/// because two cores with the same key would equivocate.
#[derive(Clone, Debug)]
pub struct Core(ProtocolMachine);

#[derive(Clone, Debug)]
enum ProtocolMachine {
    HotStuff(Box<Machine<HotStuff>>),
    Pbft(Box<Machine<Pbft>>),
}

/// Evaluates an expression on the core's state machine, whichever protocol it runs.
macro_rules! with {
    ($core:expr, $machine:ident => $do:expr) => {
        match $core {
            ProtocolMachine::HotStuff($machine) => $do,
            ProtocolMachine::Pbft($machine) => $do,
        }
    };
}

impl Core {
    fn new(config: Config) -> Self {
        Self(match config.committee.protocol() {
            Protocol::HotStuff2 | Protocol::ChainedHotStuff => {
                let hotstuff = HotStuff::new(&config);
                ProtocolMachine::HotStuff(Box::new(Machine::new(config, hotstuff)))
            }
            Protocol::Pbft => {
                let pbft = Pbft::new(&config);
                ProtocolMachine::Pbft(Box::new(Machine::new(config, pbft)))
            }
        })
    }

    /// Makes PBFT send a suspicion (a non-binding request for a later view) before it starts a view change
    /// (rule PBFT-V7). Call it after each start, either at all replicas of an epoch or at none.
    pub fn enable_suspicions(&mut self) {
        if let ProtocolMachine::Pbft(machine) = &mut self.0 {
            machine.enable_suspicions();
        }
    }

    /// Processes one input. `now` is the time on the driver's monotonic clock.
    ///
    /// # Errors
    /// Returns [`InputRejection`] if the input is an invalid peer message, or a command that does not fit in
    /// the pending queue. The state is then unchanged, except that valid certificates in the message are
    /// still applied.
    pub fn handle(&mut self, now: Millis, input: Input) -> Result<(), InputRejection> {
        with!(&mut self.0, machine => machine.handle(now, input))
    }

    /// Returns the next action for the driver to perform, or `None` if there are no more.
    pub fn poll_output(&mut self) -> Option<Output> {
        with!(&mut self.0, machine => machine.poll_output())
    }

    /// Returns the deadline for calling [`Self::handle`] with [`Input::Timer`], or `None` while the replica
    /// is idle.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Millis> {
        with!(&self.0, machine => machine.next_timeout())
    }

    /// Returns the current view.
    #[must_use]
    pub fn view(&self) -> View {
        with!(&self.0, machine => machine.view())
    }

    /// Returns the height of the newest committed block.
    #[must_use]
    pub fn committed_height(&self) -> Height {
        with!(&self.0, machine => machine.committed_height())
    }

    /// Returns the highest known quorum certificate. In HotStuff-2 it is also the lock.
    #[must_use]
    pub fn high_qc(&self) -> &Verified<QuorumCertificate> {
        with!(&self.0, machine => machine.high_qc())
    }

    /// Returns the number of commands that are waiting to be committed.
    #[must_use]
    pub fn pending_commands(&self) -> usize {
        with!(&self.0, machine => machine.pending_commands())
    }

    /// Returns the total size of the pending commands, and the memory that they keep allocated, both in
    /// bytes. For tests only, because it scans every command.
    #[doc(hidden)]
    #[must_use]
    pub fn pending_memory(&self) -> (usize, usize) {
        with!(&self.0, machine => machine.pending.memory_usage())
    }

    /// Returns the counters of peer behaviour that this replica has collected since it started (rules CONS-O1
    /// to CONS-O3).
    #[must_use]
    pub fn conduct_counts(&self) -> &ConductCounts {
        with!(&self.0, machine => machine.conduct_counts())
    }

    /// Returns the peers whose votes have been missing for five seconds and in more than one slot.
    #[must_use]
    pub fn non_voting_peers(&self, now: Millis) -> Vec<ReplicaIndex> {
        with!(&self.0, machine => machine.observer.attendance.non_voting_peers(now))
    }

    /// Returns how many votes, blocks and commands from peers and submitters are held in memory.
    #[must_use]
    pub fn buffer_usage(&self) -> BufferUsage {
        with!(&self.0, machine => machine.buffer_usage())
    }

    /// Returns whether the replica has work to agree on, as opposed to being idle (rules HS-I1 and PBFT-I1).
    #[must_use]
    pub fn is_awake(&self) -> bool {
        with!(&self.0, machine => machine.is_awake())
    }

    /// Returns the certified height that the replica is fetching blocks up to, or `None` if no fetch is in
    /// progress.
    #[must_use]
    pub fn fetch_target_height(&self) -> Option<Height> {
        with!(&self.0, machine => machine.fetch_target_height())
    }

    /// Returns the view of a message that this replica signed but that is missing from its journal, if one
    /// was seen.
    ///
    /// Such a message proves that the journal was lost or restored from an older copy, so the replica stops
    /// signing (rule CONS-R2).
    #[must_use]
    pub fn lost_journal_view(&self) -> Option<View> {
        with!(&self.0, machine => machine.lost_journal_view())
    }

    /// Returns whether this replica has stopped signing, because its journal was lost or another process uses
    /// its key (rules CONS-R2, CONS-R3).
    #[must_use]
    pub fn is_signing_disabled(&self) -> bool {
        with!(&self.0, machine => machine.is_signing_disabled())
    }

    /// Returns the progress of the current state transfer, if there is one.
    #[must_use]
    pub fn transfer_progress(&self) -> Option<TransferProgress> {
        with!(&self.0, machine => machine.transfer_progress())
    }

    /// Returns the newest certified checkpoint that matches this replica's own state (rule CONS-K2).
    #[must_use]
    pub fn stable_checkpoint(&self) -> Option<&StableCheckpoint> {
        with!(&self.0, machine => machine.stable_checkpoint())
    }

    /// Returns the height of the newest checkpoint that the application was asked to load, or zero if there
    /// is none.
    ///
    /// Any state that the application reports before loading that checkpoint is stale.
    #[must_use]
    pub fn installed_height(&self) -> Height {
        with!(&self.0, machine => machine.installed_height())
    }

    /// Returns the newest view in which this replica signed anything.
    #[must_use]
    pub fn signed_view(&self) -> View {
        self.signed_slot().view
    }

    /// Returns the newest slot in which this replica signed anything. A PBFT view can last for any number of
    /// heights.
    #[must_use]
    pub fn signed_slot(&self) -> Slot {
        with!(&self.0, machine => machine.signed_slot())
    }

    /// Closes the epoch with `state` as the application's final state (rule CONS-E4).
    ///
    /// The result may be sent only after all outputs so far are durable. Returns `None` if the journal was
    /// lost earlier, because the replica then has no record of what it signed. Also returns `None` if it has
    /// already signed a conflicting checkpoint.
    pub fn close(&mut self, state: SnapshotId) -> Option<ClosingStatement> {
        with!(&mut self.0, machine => machine.close(state))
    }

    #[cfg(test)]
    fn hotstuff(&self) -> &Machine<HotStuff> {
        match &self.0 {
            ProtocolMachine::HotStuff(machine) => machine,
            ProtocolMachine::Pbft(_) => panic!("the core runs PBFT, not HotStuff"),
        }
    }

    #[cfg(test)]
    fn hotstuff_mut(&mut self) -> &mut Machine<HotStuff> {
        match &mut self.0 {
            ProtocolMachine::HotStuff(machine) => machine,
            ProtocolMachine::Pbft(_) => panic!("the core runs PBFT, not HotStuff"),
        }
    }
}

/// A builder that restores a [`Core`] by replaying its journal.
#[derive(Debug)]
pub struct CoreRecovery(Core);

impl CoreRecovery {
    /// Starts recovery from an empty state.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self(Core::new(config))
    }

    /// Replays the next journal record. If it commits a block, returns that block for the application to
    /// apply again.
    ///
    /// # Errors
    /// Returns [`RecoveryError`] if the record contradicts earlier records.
    pub fn replay_record(
        &mut self,
        record: ConsensusRecord,
    ) -> Result<Option<CommittedBlock>, RecoveryError> {
        with!(&mut self.0.0, machine => machine.replay_record(record))
    }

    /// Replays a complete checkpoint record (rule CONS-K3). Like any other record, it never moves the state
    /// backwards.
    pub(crate) fn replay_checkpoint_record(
        &mut self,
        base: RecoveredCheckpointRecord,
    ) -> Result<(), RecoveryError> {
        with!(&mut self.0.0, machine => machine.replay_checkpoint_record(base))
    }

    /// Returns the recovered core. It resumes in the journal's last view, and resends its own messages from
    /// that view.
    #[must_use]
    pub fn finish(mut self) -> Core {
        with!(&mut self.0.0, machine => machine.finish_recovery());
        self.0
    }
}
