//! The interface types of the consensus core: configuration, inputs, outputs and errors.
//!
//! Invariant: outputs are executed in order, and the record in an [`Output::Persist`] is durable before any
//! later output leaves the replica.

use std::{collections::BTreeSet, sync::Arc};
use strum::IntoStaticStr;

use crate::{
    EpochEnd,
    chain::{command::Command, tree::CommittedBlock},
    checkpoints::{
        checkpoint::StableCheckpoint,
        snapshot::{SnapshotId, StateSnapshot},
    },
    mempool::pending::CommandClass,
    message::{BlockRequest, ChunkRequest, Message},
    storage::{checkpoint_record::SavedConsensusState, record::ConsensusRecord},
    voting::certificate::ConsensusVerifyError,
};
use quorate_types::{Committee, ConductCounter, Evidence, Height, Millis, ReplicaIndex, SecretKey};

/// The configuration that a replica needs to participate in consensus.
#[derive(Clone, Debug)]
pub struct Config {
    /// The committee of the epoch.
    pub committee: Arc<Committee>,
    /// This replica's index in the committee.
    pub me: ReplicaIndex,
    /// This replica's signing key.
    pub key: SecretKey,
    /// The initial and maximum view timeouts.
    pub times: ViewTimeouts,
    /// The number of heights between checkpoints, or zero to disable them. All replicas must use the same
    /// value.
    pub checkpoint_interval: u64,
}

impl Config {
    /// Creates a configuration with the default view timeouts and no checkpoints.
    #[must_use]
    pub fn new(committee: impl Into<Arc<Committee>>, me: ReplicaIndex, key: SecretKey) -> Self {
        Self { committee: committee.into(), me, key, times: ViewTimeouts::default(), checkpoint_interval: 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ViewTimeouts {
    /// The initial view timeout, which applies right after a commit.
    pub base: Millis,
    /// The maximum that the view timeout can grow to.
    pub most: Millis,
}

impl Default for ViewTimeouts {
    fn default() -> Self {
        Self { base: Millis::from_secs(1), most: Millis::from_secs(8) }
    }
}

impl ViewTimeouts {
    /// Returns the view timeout after `failed_views` failures since the last commit. It grows by 50% per
    /// failure, up to the maximum.
    pub(crate) fn timeout_after_failures(self, failed_views: u64) -> Millis {
        let mut millis = self.base.as_millis();
        let most = self.most.as_millis();
        for _ in 0..failed_views {
            if millis >= most {
                break;
            }
            // Add at least 1 ms, so that a tiny timeout grows too.
            millis = millis.saturating_add((millis / 2).max(1));
        }
        Millis::new(millis.min(most))
    }
}

/// The application's request to shorten the timeouts for leaders (rule CONS-O4).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimerAdjustment {
    /// The leaders that get only a quarter of the view timeout.
    pub distrusted: BTreeSet<ReplicaIndex>,
    /// Whether the view timeout right after a commit is capped at half of [`ViewTimeouts::base`].
    pub halves_timer: bool,
}

impl TimerAdjustment {
    /// Returns the longest view timeout that may apply right after a commit.
    pub(crate) const fn max_base_timeout(&self, times: ViewTimeouts) -> Millis {
        if self.halves_timer { Millis::new(times.base.as_millis().div_ceil(2)) } else { times.base }
    }

    /// Returns the timeout for `leader`: a quarter of `timer` if it is distrusted, otherwise all of it. The
    /// quarter is rounded up, so that it does not become zero.
    pub(crate) fn timeout_for_leader(&self, leader: ReplicaIndex, timer: Millis) -> Millis {
        if self.distrusted.contains(&leader) { Millis::new(timer.as_millis().div_ceil(4)) } else { timer }
    }
}

/// An event that the driver passes to the consensus core.
#[derive(Clone, Debug)]
pub enum Input {
    /// A message arrived on a peer's link.
    Message {
        /// The peer whose link delivered the message.
        from: ReplicaIndex,
        /// The received message.
        message: Message,
    },
    /// Submits one of this replica's own commands for ordering.
    Submit(Command),
    /// Submits a command for ordering. The command counts against the quota of the given class in this
    /// replica's pending queue.
    SubmitFor(CommandClass, Command),
    /// Queues a command against the given quota without acting on it yet, so that commands can be batched.
    /// The replica acts on all queued commands at the next input of another kind.
    Queue(CommandClass, Command),
    /// Queues several of this replica's own commands, like [`Self::Queue`]. If the queue fills up, the
    /// commands before that point are still accepted.
    QueueAll(Vec<Command>),
    /// Signals that no more commands are ready, so that the replica acts on the queued ones (rule CONS-D5).
    Seal,
    /// A link to a peer came up. The replica resends anything that the peer may have missed.
    PeerConnected(ReplicaIndex),
    /// The application reports its state after the committed block at a height (rule CONS-K1).
    StateAt {
        /// The height of the last applied block.
        height: Height,
        /// The ID of the application's state at that height.
        snapshot: SnapshotId,
        /// The height of the newest [`Output::Install`] or [`Input::Reloaded`] that the application had
        /// loaded at that time, or zero if there was none.
        installed: Height,
    },
    /// The application reports that a committed block ends the epoch, and its state after that block (rule
    /// CONS-E2). The log determines the end, so all replicas report the same block.
    Ends {
        /// The epoch's last block, and the replicas that remain in the next committee.
        end: EpochEnd,
        /// The ID of the application's state after the last block.
        snapshot: SnapshotId,
        /// The height of the newest checkpoint that the application had loaded, as in [`Input::StateAt`].
        installed: Height,
    },
    /// Supplies the epoch's initial state, if the replica already has it (rule CONS-E3).
    Begin(StateSnapshot),
    /// At least f + 1 peers have seen another process connect with this replica's key after this one did
    /// (rule CONS-R3).
    KeyInUse,
    /// The application is reloading its state from the stable checkpoint at this height, as
    /// [`Output::Stable`] requested.
    Reloaded(Height),
    /// The application requests shorter leader timeouts, starting with the next timer.
    Caution(TimerAdjustment),
    /// The deadline returned by [`Core::next_timeout`](crate::Core::next_timeout) has passed.
    Timer,
}

/// An action that the driver must perform. Actions must be performed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Append this record to the journal. It must be durable before any later output other than an append is
    /// executed.
    Persist(ConsensusRecord),
    /// Append this record to the journal in order. Later outputs need not wait until it is durable.
    Append(ConsensusRecord),
    /// Send a message to one peer.
    Send {
        /// The recipient.
        to: ReplicaIndex,
        /// The message to send.
        message: Message,
    },
    /// Send a message to every other replica.
    Broadcast(Message),
    /// Deliver a committed block to the application. Each height is delivered once, in order.
    Commit(CommittedBlock),
    /// Serve a block request from the journal, because the blocks are no longer in memory.
    ServeFromJournal {
        /// The peer that sent the request.
        to: ReplicaIndex,
        /// The blocks that the peer requested.
        request: BlockRequest,
    },
    /// Serve a chunk request from the journal (rule CONS-K4).
    ServeChunks {
        /// The peer that sent the request.
        to: ReplicaIndex,
        /// The chunks that the peer requested.
        request: ChunkRequest,
    },
    /// Pass signed proof of a replica's misbehaviour to the application (rules CONS-Y1, CONS-Y2). Later
    /// outputs need not wait for it.
    Evidence(Box<Evidence>),
    /// A quorum certified the state that the application reported at this height (rule CONS-K2). The driver
    /// must write a checkpoint record.
    Stable {
        /// The checkpoint that became stable.
        checkpoint: StableCheckpoint,
        /// The safety state and uncommitted blocks to store in the checkpoint record.
        restated: Box<SavedConsensusState>,
        /// Whether the application must reload its state from this checkpoint record, because an earlier
        /// state had diverged. The driver confirms with [`Input::Reloaded`]. Until then, every later stable
        /// checkpoint repeats the request.
        reload: bool,
    },
    /// A quorum certified a state at this height that differs from the one that the application reported
    /// (rule CONS-K2).
    Diverged {
        /// The checkpoint that the quorum certified.
        certified: StableCheckpoint,
        /// The ID of the state that the application reported.
        own: SnapshotId,
    },
    /// Load this checkpoint's snapshot into the application. The next committed block is the one above the
    /// checkpoint.
    Install {
        /// The checkpoint to install.
        checkpoint: StableCheckpoint,
        /// The application state at the checkpoint.
        snapshot: StateSnapshot,
        /// The safety state and uncommitted blocks to store in the checkpoint record.
        restated: Box<SavedConsensusState>,
    },
}

impl InputRejection {
    /// Returns the variant's name in snake case, for use as a label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns whether the message could only come from a faulty replica, even allowing for delays,
    /// duplicates and outages.
    #[must_use]
    pub const fn proves_faulty_sender(self) -> bool {
        !matches!(self.conduct_counter(), ConductCounter::RefusedUntimely)
    }

    /// Returns the conduct counter that this rejection increments for the sender.
    #[must_use]
    pub const fn conduct_counter(self) -> ConductCounter {
        match self {
            Self::Certificate(_) => ConductCounter::RefusedSignatures,
            Self::Proposal(_) => ConductCounter::RefusedProposals,
            Self::SecondProposal | Self::SecondVote | Self::SecondCheckpoint => {
                ConductCounter::RefusedContradictions
            }
            Self::FalseChunk | Self::BatchOutOfBounds => ConductCounter::RefusedData,
            Self::OtherProtocol => ConductCounter::RefusedMalformed,
            // Delays and outages can cause these even if the sender is honest.
            Self::ViewAhead
            | Self::Unsolicited
            | Self::BrokenChain
            | Self::BatchMissing
            | Self::PendingFull => ConductCounter::RefusedUntimely,
        }
    }
}

/// The reason why a proposal is invalid (rules HS-B2 and PBFT-N2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidProposal {
    #[error("{0} is not the leader of this view")]
    NotTheLeader(ReplicaIndex),
    #[error("the block's justifying certificate must be from an earlier view")]
    FutureJustification,
    /// The proposal has neither a QC nor a TC from the previous view.
    #[error("no quorum or timeout certificate from the previous view is included")]
    NoEntry,
    /// The proposal's timeout certificate contains a quorum certificate that is newer than the certificate of
    /// the proposed block's parent.
    #[error(
        "the block's justifying certificate is older than the highest quorum certificate in the proposal's \
         timeout certificate"
    )]
    StaleJustification,
    #[error("the new-view message requires a different block at this height")]
    NotSelected,
}

/// The reason why an input was rejected. A rejected message counts against its sender, and a rejected
/// command's error goes back to its submitter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum InputRejection {
    /// A signature or a certificate does not verify.
    #[error(transparent)]
    Certificate(#[from] ConsensusVerifyError),
    /// A proposal is invalid (rule HS-B2).
    #[error("invalid proposal: {0}")]
    Proposal(#[from] InvalidProposal),
    /// A leader signed two proposals for one view.
    #[error("the leader signed two different proposals for the same view")]
    SecondProposal,
    /// A voter signed votes for two blocks in one view.
    #[error("a replica signed two different votes in the same view")]
    SecondVote,
    /// A replica signed two checkpoints for one height.
    #[error("a replica signed two different checkpoints for the same height")]
    SecondCheckpoint,
    /// A message is for a later view, and lacks the certificates that would advance the replica to it.
    #[error("the message is for a later view but has no certificate that proves that view has started")]
    ViewAhead,
    /// A response does not match an outstanding request.
    #[error("the response does not match an outstanding request")]
    Unsolicited,
    /// A snapshot chunk does not match the certified snapshot at its index.
    #[error("a snapshot chunk does not match the certified snapshot")]
    FalseChunk,
    /// A fetch response is not a certified chain that extends a known block.
    #[error("the response is not a certified chain that extends a known block")]
    BrokenChain,
    /// A message belongs to a protocol that this committee does not use (rule CONS-D4).
    #[error("the message belongs to a consensus protocol that this committee does not use")]
    OtherProtocol,
    /// A batch is too large, or a proposal's batch references do not form a valid block (rules BATCH-1,
    /// BATCH-3).
    #[error(
        "a command batch is too large, or the batches that a proposal refers to do not form a valid block"
    )]
    BatchOutOfBounds,
    /// A batch that a proposal refers to did not arrive in time (rule BATCH-4). Its submitter or a link may
    /// be at fault.
    #[error(
        "a proposal refers to a command batch that did not arrive, so the full block was requested from \
         the leader"
    )]
    BatchMissing,
    /// The submitter has too many pending commands.
    #[error("too many commands are waiting to be ordered; try again later")]
    PendingFull,
}
