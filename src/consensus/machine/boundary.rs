//! What goes into a replica's consensus and what comes out: configuration, inputs, outputs, refusals.
//!
//! It handles nothing. Invariant: outputs are carried out in order, and what a [`Output::Persist`] holds is durable before
//! anything later leaves the replica.

use std::{collections::BTreeSet, sync::Arc};
use strum::IntoStaticStr;

use crate::{
    EpochEnd,
    chain::{command::Command, tree::CommittedBlock},
    checkpoints::{
        checkpoint::StableCheckpoint,
        snapshot::{Snapshot, SnapshotId},
    },
    mempool::pending::Share,
    message::{BlockRequest, ChunkRequest, Message},
    storage::{base::Restated, record::Record},
    voting::certificate::CertificateError,
};
use quorate_types::{Committee, ConductCounter, Evidence, Height, Millis, ReplicaIndex, SecretKey};

/// What a replica needs to know to take part.
#[derive(Clone, Debug)]
pub struct Config {
    /// The committee of the epoch.
    pub committee: Arc<Committee>,
    /// This replica's place in it.
    pub me: ReplicaIndex,
    /// This replica's key.
    pub key: SecretKey,
    /// How long views may take.
    pub times: ViewTimes,
    /// A checkpoint is made at each height that this divides; all replicas must share it. Zero: none is made.
    pub checkpoint_interval: u64,
}

impl Config {
    /// A replica with the default times that makes no checkpoints.
    #[must_use]
    pub fn new(committee: impl Into<Arc<Committee>>, me: ReplicaIndex, key: SecretKey) -> Self {
        Self { committee: committee.into(), me, key, times: ViewTimes::default(), checkpoint_interval: 0 }
    }
}

/// How long views may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ViewTimes {
    /// The timer of a view right after a commit.
    pub base: Millis,
    /// The cap of its growth.
    pub most: Millis,
}

impl Default for ViewTimes {
    fn default() -> Self {
        Self { base: Millis::from_secs(1), most: Millis::from_secs(8) }
    }
}

impl ViewTimes {
    /// The timer of a view when so many have failed since the last commit: half as long again for each, up to the cap.
    pub(crate) fn after(self, failed_views: u64) -> Millis {
        let (mut millis, most) = (self.base.as_millis(), self.most.as_millis());
        for _ in 0..failed_views {
            if millis >= most {
                break;
            }
            millis = millis.saturating_mul(3) / 2;
        }
        Millis::new(millis.min(most))
    }
}

/// How the application wants leaders to be waited for (rule CONS-O4).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caution {
    /// The leaders that get a quarter of the timer.
    pub distrusted: BTreeSet<ReplicaIndex>,
    /// Whether the timer right after a commit is at most half of [`ViewTimes::base`].
    pub halves_timer: bool,
}

impl Caution {
    /// The longest timer right after a commit.
    pub(crate) const fn base(&self, times: ViewTimes) -> Millis {
        if self.halves_timer { Millis::new(times.base.as_millis().div_ceil(2)) } else { times.base }
    }

    /// What a leader gets of a view's timer.
    pub(crate) fn share_of(&self, leader: ReplicaIndex, timer: Millis) -> Millis {
        if self.distrusted.contains(&leader) { Millis::new(timer.as_millis().div_ceil(4)) } else { timer }
    }
}

/// What happens to a replica.
#[derive(Clone, Debug)]
pub enum Input {
    /// A peer's message arrived over its own link.
    Message {
        /// Whose link.
        from: ReplicaIndex,
        /// The message.
        message: Message,
    },
    /// This replica wants a command of its own ordered.
    Submit(Command),
    /// It wants one ordered that counts to this share of its room.
    SubmitFor(Share, Command),
    /// The same, and more may follow: the replica acts on them all with the next other input.
    Queue(Share, Command),
    /// As [`Self::Queue`], for many of the replica's own commands. If one finds no room, those before it are taken.
    QueueAll(Vec<Command>),
    /// No more commands follow for the moment (rule CONS-D5).
    Seal,
    /// A link to a peer came up: what it may have missed is sent again.
    PeerConnected(ReplicaIndex),
    /// The application names its state after the committed block of a height (rule CONS-K1).
    StateAt {
        /// The height.
        height: Height,
        /// The state.
        snapshot: SnapshotId,
        /// The height of the newest [`Output::Install`] or [`Input::Reloaded`] that the application had taken in then; zero
        /// before any.
        installed: Height,
    },
    /// The application says that the committed block of this certificate ends the epoch, and names its state after it (rule
    /// CONS-E2). Whether it ends by it, the log decides: all replicas say the same.
    Ends {
        /// The block, and who stays.
        end: EpochEnd,
        /// The state.
        snapshot: SnapshotId,
        /// As of [`Input::StateAt`].
        installed: Height,
    },
    /// The state that this epoch begins with is here already (rule CONS-E3).
    Begin(Snapshot),
    /// So many peers that one is honest have met another process with this replica's key after this one (rule CONS-R3).
    KeyInUse,
    /// The application begins anew at the state of this stable checkpoint, as [`Output::Stable`] asked for.
    Reloaded(Height),
    /// The application asks for this caution from the next timer on.
    Caution(Caution),
    /// The time that [`Core::next_timeout`](crate::Core::next_timeout) named has come.
    Timer,
}

/// What the driver must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Append this to the journal. It must be durable before any later output but an append is carried out.
    Persist(Record),
    /// Append this to the journal, in its place in the order. Nothing waits for it to be durable.
    Append(Record),
    /// Send a message to one peer.
    Send {
        /// To whom.
        to: ReplicaIndex,
        /// What.
        message: Message,
    },
    /// Send a message to every other replica.
    Broadcast(Message),
    /// Hand a committed block to the application: heights rise by one, each comes once.
    Commit(CommittedBlock),
    /// Answer a fetch from the journal: the blocks asked for are no longer in memory.
    ServeFromJournal {
        /// Who asks.
        to: ReplicaIndex,
        /// For what.
        request: BlockRequest,
    },
    /// Answer a request for chunks from the journal (rule CONS-K4).
    ServeChunks {
        /// Who asks.
        to: ReplicaIndex,
        /// For what.
        request: ChunkRequest,
    },
    /// A replica broke a rule and signed it (rules CONS-Y1, CONS-Y2): tell the application. Nothing waits for it.
    Evidence(Box<Evidence>),
    /// A quorum certified the state that the application named at this height (rule CONS-K2). Its base is to be written.
    Stable {
        /// The checkpoint.
        checkpoint: StableCheckpoint,
        /// What its base restates.
        restated: Box<Restated>,
        /// Whether the application must begin there anew, from the base, for an earlier state of its was another than the
        /// certified one. The driver says [`Input::Reloaded`] when it does; until then each later one asks for it.
        reload: bool,
    },
    /// A quorum certified another state at this height than the application named (rule CONS-K2).
    Diverged {
        /// What was certified.
        certified: StableCheckpoint,
        /// What the application named.
        own: SnapshotId,
    },
    /// Begin at this checkpoint: its snapshot is here. The next block to commit is the one above it.
    Install {
        /// The checkpoint.
        checkpoint: StableCheckpoint,
        /// Its state.
        snapshot: Snapshot,
        /// What its base restates.
        restated: Box<Restated>,
    },
}

impl Rejected {
    /// Its name as a label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether no replica that keeps the rules sends such a message, late, twice or in a bad hour.
    #[must_use]
    pub const fn is_unsound(self) -> bool {
        !matches!(self.counter(), ConductCounter::RefusedUntimely)
    }

    /// What it counts as in its sender's conduct.
    #[must_use]
    pub const fn counter(self) -> ConductCounter {
        match self {
            Self::Certificate(_) => ConductCounter::RefusedSignatures,
            Self::Proposal(_) => ConductCounter::RefusedProposals,
            Self::SecondProposal | Self::SecondVote | Self::SecondCheckpoint => {
                ConductCounter::RefusedContradictions
            }
            Self::FalseChunk | Self::BatchOutOfBounds => ConductCounter::RefusedData,
            Self::OtherProtocol => ConductCounter::RefusedMalformed,
            Self::ViewAhead
            | Self::Unsolicited
            | Self::BrokenChain
            | Self::BatchMissing
            | Self::PendingFull => ConductCounter::RefusedUntimely,
        }
    }
}

/// Why a proposal is not valid (rules HS-B2 and PBFT-N2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidProposal {
    /// Its signer does not lead the view.
    #[error("{0} does not lead this view")]
    NotTheLeader(ReplicaIndex),
    /// Its justification is not older than itself.
    #[error("the justification is of its own or a later view")]
    FutureJustification,
    /// It enters its view by neither a QC nor a TC of the view before.
    #[error("it does not enter its view by a certificate of the view before")]
    NoEntry,
    /// Its TC proves a QC that is higher than its justification.
    #[error("its justification is below the highest that its timeout certificate proves")]
    StaleJustification,
    /// The new view names another block for its height.
    #[error("the new view names another block for this height")]
    NotSelected,
}

/// Why an input changed nothing. A peer's is counted against it; a submitter's goes back to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Rejected {
    /// A signature or a certificate does not verify.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// A proposal breaks rule HS-B2.
    #[error("proposal: {0}")]
    Proposal(#[from] InvalidProposal),
    /// A leader signed two proposals for one view.
    #[error("a second proposal for one view")]
    SecondProposal,
    /// A voter signed votes for two blocks in one view.
    #[error("a second vote in one view")]
    SecondVote,
    /// A replica signed two checkpoints for one height.
    #[error("a second checkpoint for one height")]
    SecondCheckpoint,
    /// A message of a view far ahead without the certificates that would lead there.
    #[error("a message of a later view without a certificate that enters it")]
    ViewAhead,
    /// A message that nobody asked for.
    #[error("an answer that was not asked for")]
    Unsolicited,
    /// A chunk that is not the certified one of its place.
    #[error("a chunk is not the certified one")]
    FalseChunk,
    /// An answer to a fetch that is not a certified chain from a block that is here.
    #[error("the answer is not a certified chain from a block that is here")]
    BrokenChain,
    /// A message of a protocol by which this committee does not agree (rule CONS-D4).
    #[error("a message of another protocol")]
    OtherProtocol,
    /// A batch is too large, or an outline does not make a block (rules BATCH-1, BATCH-3).
    #[error("a batch, or a proposal that names batches, is out of bounds")]
    BatchOutOfBounds,
    /// A batch that a proposal names did not come in time (rule BATCH-4). Its submitter or a link may be at fault.
    #[error("a proposal names a batch that did not arrive, so its leader was asked for all commands")]
    BatchMissing,
    /// Too many commands of this submitter wait.
    #[error("too many commands wait to be ordered; try again later")]
    PendingFull,
}
