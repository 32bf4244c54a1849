//! The interface between the application and the consensus task: requests, events, status and their channels.
//!
//! This module has no logic. Invariant: every queue is bounded.

use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::{mpsc, oneshot, watch};

use super::injected_faults::InjectedFaults;
use quorate_consensus::{
    ArchiveError, Block, Checkpoint, CheckpointRecord, Command, CommandClass, CommittedBlock, EpochEnd,
    InputRejection, SnapshotId, StableCheckpoint, StateSnapshot, TimerAdjustment, TransferProgress,
    certify::Endorsement,
};
use quorate_types::{ConductCounts, Evidence, Height, ReplicaIndex, View};

/// The capacity of the channel for requests to the consensus task: large enough for a burst from a client,
/// and small enough to apply backpressure early.
const REQUEST_QUEUE_CAPACITY: usize = 1_024;

/// The capacity of the channel for events to the application. The consensus task keeps further events in a
/// backlog, and stops reading peer messages when that backlog is full (rule CONS-L1).
const EVENT_QUEUE_CAPACITY: usize = 8;

/// A request from the application to the consensus task.
#[derive(Debug)]
pub enum ConsensusRequest {
    /// Submits a command for ordering.
    Submit {
        /// The quota class that the command counts against.
        share: CommandClass,
        /// The command to order.
        command: Command,
        /// The channel for the result: `Ok` if the command was queued, or the reason it was rejected.
        answer: Option<oneshot::Sender<Result<(), InputRejection>>>,
    },
    /// Submits several of this replica's own commands for ordering. A command that does not fit in the
    /// mempool is counted in [`ConsensusStatus::without_room`] and retried later.
    SubmitAll(Vec<Command>),
    /// Writes the application's records (`notes`) to the journal and, once they are durable, broadcasts
    /// endorsements.
    Endorse {
        /// The application's records to write to the journal, in order.
        notes: Vec<Vec<u8>>,
        /// The endorsements to broadcast once the records in `notes` are durable.
        then: Vec<Endorsement>,
        /// This replica's own commands, which may be sent once the records in `notes` are durable. A command
        /// that does not fit in the mempool is counted in [`ConsensusStatus::without_room`] and retried
        /// later.
        submit: Vec<Command>,
        /// The channel that signals when the records in `notes` are durable. The application waits for it
        /// before it sends dependent data outside consensus.
        durable: Option<oneshot::Sender<()>>,
    },
    /// Resends endorsements to a peer that has just reconnected.
    Remind {
        /// The peer that reconnected.
        to: ReplicaIndex,
        /// The endorsements that the peer may have missed.
        endorsements: Vec<Endorsement>,
    },
    /// Provides the application's state for a checkpoint, with a copy of those of its own journal records
    /// that it still needs. The application's earlier journal records are discarded once the checkpoint is
    /// stable.
    Checkpoint {
        /// The checkpoint's height, a multiple of
        /// [`Config::checkpoint_interval`](quorate_consensus::Config::checkpoint_interval).
        height: Height,
        /// The application's state after applying the block at `height`.
        snapshot: StateSnapshot,
        /// The application's journal records that it still needs after this checkpoint.
        notes: Vec<Vec<u8>>,
        /// The height of the latest [`ConsensusEvent::Installed`] that the application had processed when it
        /// took the snapshot, or zero if there was none. The request is dropped as stale if a newer
        /// checkpoint has been installed since.
        installed: Height,
        /// Set if this block ends the epoch, in which case any height is allowed (rule CONS-E2).
        ends: Option<EpochEnd>,
    },
    /// Reports that an endorsement from this peer failed verification, so its next messages are briefly
    /// delayed (rule CONS-L2).
    Unsound(ReplicaIndex),
    /// Sets which leader timeouts to shorten (rule CONS-O4).
    Heed(TimerAdjustment),
    /// Replaces the set of injected faults when a drill starts or stops.
    Hinder(InjectedFaults),
    /// Retains the blocks above this height in the journal, for up to
    /// [`MAX_KEPT_CHECKPOINTS`](quorate_consensus::limits::MAX_KEPT_CHECKPOINTS) checkpoints.
    KeepAbove(Height),
    /// Reads the newest checkpoint at or below `for_height` from the journal, with its snapshot.
    ///
    /// If there is no such checkpoint, the result depends on pruning. It is the oldest checkpoint if blocks
    /// have been pruned, and `None` if the journal still holds every block.
    ReadBase {
        /// The height for which a checkpoint is wanted.
        for_height: Height,
        /// The channel for the result.
        answer: oneshot::Sender<Result<Option<CheckpointRecord>, ArchiveError>>,
    },
    /// Reads committed blocks from the journal.
    Read {
        /// The height above which to read. The result is one page of blocks, lowest first, and is empty if
        /// this is the newest height.
        above: Height,
        /// The channel for the result.
        answer: oneshot::Sender<Result<Vec<Arc<Block>>, ArchiveError>>,
    },
}

/// An event that the consensus task sends to the application.
#[derive(Debug)]
pub enum ConsensusEvent {
    /// A block was committed. Heights increase by one, and each is delivered once.
    Committed(CommittedBlock),
    /// A peer sent an endorsement of a document.
    Endorsement {
        /// The peer on whose link the endorsement arrived.
        from: ReplicaIndex,
        /// The endorsement that was received.
        endorsement: Endorsement,
    },
    /// A link to a peer came up.
    PeerConnected(ReplicaIndex),
    /// A quorum certified the state that the application reported at this height.
    Stable(StableCheckpoint),
    /// A quorum certified a state that differs from the one the application reported at this height. The
    /// application must stop endorsing until a later [`ConsensusEvent::Installed`].
    Diverged {
        /// The checkpoint that the quorum certified.
        certified: StableCheckpoint,
        /// The ID of the state that the application reported.
        own: SnapshotId,
    },
    /// The application must replace its state with this snapshot. The next committed block is the one
    /// directly above the checkpoint, regardless of which blocks were delivered before.
    Installed {
        /// The certified checkpoint.
        checkpoint: StableCheckpoint,
        /// The application state at the checkpoint.
        snapshot: StateSnapshot,
    },
    /// Consensus found signed proof that a replica broke a protocol rule.
    Evidence(Box<Evidence>),
}

/// A snapshot of the consensus task's progress and counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsensusStatus {
    pub view: View,
    /// The newest committed height.
    pub height: Height,
    /// The number of commands waiting to be committed.
    pub pending: usize,
    /// The number of commands that did not fit in the mempool, since startup.
    pub without_room: u64,
    /// The newest view in which this replica signed anything, according to the synced part of the journal.
    pub signed: View,
    /// The highest block height for which this replica signed a message in the view given by the `signed`
    /// field. Only PBFT uses it.
    pub signed_height: Height,
    /// The height that is being fetched, while this replica is behind.
    pub fetching: Option<Height>,
    /// A view in which this replica signed a message that is missing from its journal. If set, the replica
    /// has stopped signing.
    pub forgotten: Option<View>,
    /// The peers that saw another process connect with this replica's key after this process did. Empty until
    /// f + 1 peers report it. The replica then stops signing until it is restarted.
    pub key_in_use: Vec<ReplicaIndex>,
    /// The number of journal syncs since startup.
    pub syncs: u64,
    /// The total time spent in journal syncs.
    pub sync_time: Duration,
    /// The number of failed attempts to remove old journal segments, since startup.
    pub failed_removals: u64,
    /// The newest certified checkpoint that matches this replica's own state.
    pub checkpoint: Option<Checkpoint>,
    /// The progress of the current state transfer, if any.
    pub transfer: Option<TransferProgress>,
    /// The number of events held back because the application's channel is full.
    pub backlog: usize,
    /// The number of rejected messages since startup, by peer and kind.
    pub rejected: BTreeMap<(ReplicaIndex, &'static str), u64>,
    /// The conduct counters for each peer since startup (rules CONS-O1 to CONS-O3).
    pub observed: ConductCounts,
    pub not_voting: Vec<ReplicaIndex>,
    /// The bytes of messages sent to each peer in this epoch, without pings and TLS overhead.
    pub sent_bytes: BTreeMap<ReplicaIndex, u64>,
}

impl ConsensusStatus {
    /// Returns whether peers have committed blocks that this replica does not have yet.
    #[must_use]
    pub const fn is_behind(&self) -> bool {
        self.fetching.is_some() || self.transfer.is_some()
    }
}

/// The application's ends of the task's channels.
#[derive(Debug)]
pub struct ConsensusHandles {
    /// Sends requests to the task.
    pub requests: mpsc::Sender<ConsensusRequest>,
    /// Receives events from the task.
    pub events: mpsc::Receiver<ConsensusEvent>,
    /// Watches the task's latest status.
    pub status: watch::Receiver<ConsensusStatus>,
}

/// The consensus task's ends of its channels to the application.
#[derive(Debug)]
pub struct TaskChannels {
    pub(super) requests: mpsc::Receiver<ConsensusRequest>,
    pub(super) events: mpsc::Sender<ConsensusEvent>,
    pub(super) status: watch::Sender<ConsensusStatus>,
}

/// Creates the channels between the task and the application.
#[must_use]
pub fn channels() -> (ConsensusHandles, TaskChannels) {
    let (request_sender, requests) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
    let (events, event_receiver) = mpsc::channel(EVENT_QUEUE_CAPACITY);
    let (status, status_receiver) = watch::channel(ConsensusStatus::default());
    let handles =
        ConsensusHandles { requests: request_sender, events: event_receiver, status: status_receiver };
    (handles, TaskChannels { requests, events, status })
}
