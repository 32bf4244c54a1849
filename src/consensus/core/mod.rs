//! The core: one replica's consensus by the protocol of its committee, as drivers and models hold it.
//!
//! It hands on and adds nothing. Invariant: a committee's core runs its committee's protocol, whatever its peers say.

#[cfg(test)]
mod tests;

use crate::{
    chain::tree::CommittedBlock,
    checkpoints::{checkpoint::StableCheckpoint, closing::Closing, snapshot::SnapshotId},
    hotstuff::HotStuff,
    machine::{Agreement, Buffered, Config, Input, Machine, Output, RecoveryError, Rejected},
    pbft::Pbft,
    storage::{base::ReadBase, record::Record},
    sync::transfer::TransferProgress,
    voting::{
        certificate::{QuorumCertificate, Verified},
        slot::Slot,
    },
};
use quorate_types::{ConductCounts, Height, Millis, Protocol, ReplicaIndex, View};

/// One replica's consensus. A copy is for models that ask what comes next; a driver runs one, for two of one key are
/// two replicas that contradict each other.
#[derive(Clone, Debug)]
pub struct Core(ByProtocol);

#[derive(Clone, Debug)]
enum ByProtocol {
    HotStuff(Box<Machine<HotStuff>>),
    Pbft(Box<Machine<Pbft>>),
}

/// Does the same with whichever machine there is.
macro_rules! with {
    ($core:expr, $machine:ident => $do:expr) => {
        match $core {
            ByProtocol::HotStuff($machine) => $do,
            ByProtocol::Pbft($machine) => $do,
        }
    };
}

impl Core {
    fn new(config: Config) -> Self {
        Self(match config.committee.protocol() {
            Protocol::HotStuff2 | Protocol::ChainedHotStuff => {
                let hotstuff = HotStuff::new(&config);
                ByProtocol::HotStuff(Box::new(Machine::new(config, hotstuff)))
            }
            Protocol::Pbft => {
                let pbft = Pbft::new(&config);
                ByProtocol::Pbft(Box::new(Machine::new(config, pbft)))
            }
        })
    }

    /// Makes PBFT send suspicions before view changes (rule PBFT-V7). Call it after each start, at all replicas of an epoch or at none.
    pub fn enable_suspicions(&mut self) {
        if let ByProtocol::Pbft(machine) = &mut self.0 {
            machine.enable_suspicions();
        }
    }

    /// Takes one input at a time on the driver's monotonic clock.
    ///
    /// # Errors
    /// [`Rejected`] when the input is a peer's bad message or a command that finds no room. The state is then
    /// as before, but for certificates in the message that did verify.
    pub fn handle(&mut self, now: Millis, input: Input) -> Result<(), Rejected> {
        with!(&mut self.0, machine => machine.handle(now, input))
    }

    /// The next thing to do, in order; `None` when all is done.
    pub fn poll_output(&mut self) -> Option<Output> {
        with!(&mut self.0, machine => machine.poll_output())
    }

    /// When to call [`Self::handle`] with [`Input::Timer`] at the latest; `None` while the replica rests.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Millis> {
        with!(&self.0, machine => machine.next_timeout())
    }

    /// The current view.
    #[must_use]
    pub fn view(&self) -> View {
        with!(&self.0, machine => machine.view())
    }

    /// The newest committed height.
    #[must_use]
    pub fn committed_height(&self) -> Height {
        with!(&self.0, machine => machine.committed_height())
    }

    /// The highest certificate of a block, which in HotStuff-2 is also the lock.
    #[must_use]
    pub fn high_qc(&self) -> &Verified<QuorumCertificate> {
        with!(&self.0, machine => machine.high_qc())
    }

    /// How many commands wait to be committed.
    #[must_use]
    pub fn pending_commands(&self) -> usize {
        with!(&self.0, machine => machine.pending_commands())
    }

    /// Returns the bytes that the waiting commands need, and those that they keep alive. It walks all of them, so it is for tests.
    #[doc(hidden)]
    #[must_use]
    pub fn pending_memory(&self) -> (usize, usize) {
        with!(&self.0, machine => machine.pending.memory())
    }

    /// What this replica has counted of its peers since its start (rules CONS-O1 to CONS-O3).
    #[must_use]
    pub fn observed(&self) -> &ConductCounts {
        with!(&self.0, machine => machine.observed())
    }

    /// Returns the peers whose votes have been missing for five seconds and in more than one slot.
    #[must_use]
    pub fn not_voting(&self, now: Millis) -> Vec<ReplicaIndex> {
        with!(&self.0, machine => machine.observer.attendance.not_voting(now))
    }

    /// How much is kept of what peers and submitters sent.
    #[must_use]
    pub fn buffered(&self) -> Buffered {
        with!(&self.0, machine => machine.buffered())
    }

    /// Whether there is anything to agree on (rules HS-I1 and PBFT-I1).
    #[must_use]
    pub fn is_awake(&self) -> bool {
        with!(&self.0, machine => machine.is_awake())
    }

    /// The height that a certificate proves to exist above what is here, while a fetch goes on.
    #[must_use]
    pub fn fetching(&self) -> Option<Height> {
        with!(&self.0, machine => machine.fetching())
    }

    /// The view of a statement that this replica signed and its journal does not hold. The journal was lost or
    /// is an older copy, so the replica signs nothing any more (rule CONS-R2).
    #[must_use]
    pub fn forgotten(&self) -> Option<View> {
        with!(&self.0, machine => machine.forgotten())
    }

    /// Whether this replica signs nothing (rules CONS-R2, CONS-R3).
    #[must_use]
    pub fn is_silent(&self) -> bool {
        with!(&self.0, machine => machine.is_silent())
    }

    /// How far a state transfer has come, while there is one.
    #[must_use]
    pub fn transfer(&self) -> Option<TransferProgress> {
        with!(&self.0, machine => machine.transfer())
    }

    /// The newest checkpoint whose certified state is this replica's own (rule CONS-K2).
    #[must_use]
    pub fn stable_checkpoint(&self) -> Option<&StableCheckpoint> {
        with!(&self.0, machine => machine.stable_checkpoint())
    }

    /// The height of the newest state that the application was told to begin at; zero before any. A state that it names
    /// before it knows of that is not a state of this replica any more.
    #[must_use]
    pub fn installed(&self) -> Height {
        with!(&self.0, machine => machine.installed())
    }

    /// The newest view in which this replica signed anything.
    #[must_use]
    pub fn signed_view(&self) -> View {
        self.signed_slot().view
    }

    /// Returns the newest slot in which this replica signed anything. A PBFT view can last for any number of heights.
    #[must_use]
    pub fn signed_slot(&self) -> Slot {
        with!(&self.0, machine => machine.signed_slot())
    }

    /// Closes the epoch, the application's state being this one (rule CONS-E4). What comes of it may leave once all outputs up to here are
    /// durable. There is none where the journal was lost before: this replica does not know what it has signed.
    pub fn close(&mut self, state: SnapshotId) -> Option<Closing> {
        with!(&mut self.0, machine => machine.close(state))
    }

    #[cfg(test)]
    fn hotstuff(&self) -> &Machine<HotStuff> {
        match &self.0 {
            ByProtocol::HotStuff(machine) => machine,
            ByProtocol::Pbft(_) => panic!("it agrees by PBFT"),
        }
    }

    #[cfg(test)]
    fn hotstuff_mut(&mut self) -> &mut Machine<HotStuff> {
        match &mut self.0 {
            ByProtocol::HotStuff(machine) => machine,
            ByProtocol::Pbft(_) => panic!("it agrees by PBFT"),
        }
    }
}

/// A replica that is being read back from its journal.
#[derive(Debug)]
pub struct Recovery(Core);

impl Recovery {
    /// Begins with an empty past.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self(Core::new(config))
    }

    /// Takes the next record. A committed block is given back for the application to apply again.
    ///
    /// # Errors
    /// [`RecoveryError`] when the record contradicts those before it.
    pub fn record(&mut self, record: Record) -> Result<Option<CommittedBlock>, RecoveryError> {
        with!(&mut self.0.0, machine => machine.record(record))
    }

    /// Takes a whole base (rule CONS-K3): a record like any other, which lowers nothing.
    ///
    /// # Errors
    /// As [`Self::record`].
    pub(crate) fn base(&mut self, base: ReadBase) -> Result<(), RecoveryError> {
        with!(&mut self.0.0, machine => machine.base(base))
    }

    /// The replica, in the view that its journal ends in, with its own messages of that view to send again.
    #[must_use]
    pub fn finish(mut self) -> Core {
        with!(&mut self.0.0, machine => machine.finish());
        self.0
    }
}
