//! Byzantine fault-tolerant consensus: replicas agree on the order of commands while up to f of them are
//! faulty.
//!
//! Commands are opaque bytes. The crate is sans-IO: [`Core::handle`] takes the current time and an [`Input`],
//! [`Core::poll_output`] returns the actions to perform, in order, and [`Core::next_timeout`] returns the
//! next timer deadline. The replica's task and the simulator drive the same type. The committee selects the
//! protocol: one of the two [`hotstuff`] variants, or [`pbft`]. The other modules are shared by all
//! protocols, and `machine` connects them to the selected one.
//!
//! Two contracts are stable. First, a [`CommittedBlock`]'s certificate proves that the block is committed,
//! and [`QuorumCertificate::verify`] needs only the [`Committee`](quorate_types::Committee) to check it.
//! Second, drivers execute [`Output`]s in order, and send nothing until every record persisted before it is
//! durable. Any release may add variants to [`Output`], [`Input`] and [`Message`].
//!
//! # Rules
//!
//! A quorum certificate QC(b, v) holds votes for block b in view v from a quorum of distinct replicas. A
//! timeout certificate TC(v) holds timeouts for view v from a quorum of distinct replicas. Each timeout also
//! signs the view of its sender's highest QC, and the TC includes the QC with the highest of those views.
//! Genesis is a well-known block at height 0 and view 0. QC(genesis, 0) has no votes, and is valid only if it
//! equals the expected value exactly.
//!
//! In PBFT, a block's certificate consists of commits instead of votes. A replica signs one statement of each
//! kind per *slot*. A slot is a view in HotStuff, and a view plus a height in PBFT.
//!
//! Commands
//! - **CONS-D1** If a replica forwards a command that a peer has already committed, the peer replies with a
//!   commit notice. Once f + 1 peers have sent one, at least one of them is honest, and the command is
//!   removed from the pending queue. Checkpoints do not list commands, so without this rule a replica that
//!   started from a checkpoint could wait forever for a command that was ordered below it.
//! - **CONS-D2** The commands of an abandoned block return to the pending queue.
//! - **CONS-D3** A leader's block size limit halves with each view that fails despite the maximum timeout,
//!   and grows a little with each commit. Otherwise every leader would keep proposing a block that the
//!   network cannot deliver within one view. Commands that do not fit wait for a later block. If no command
//!   fits, the leader proposes an empty block, whose commit raises the limit. A HotStuff leader also proposes
//!   empty blocks while certified blocks pile up without a commit. If views started to fail at a size above a
//!   quarter of the maximum, the limit stays below that size for a number of commits, which doubles after
//!   each further failure. Otherwise a command that the network can never deliver would stall all others
//!   every few seconds.
//! - **CONS-D4** A message of a protocol that the committee does not use is rejected and counted. Its
//!   signatures are invalid, because every signature covers the protocol name.
//! - **CONS-D5** A submitter broadcasts its commands in *batches*. It closes a batch when the batch is full
//!   or no further command is ready. A single command is therefore not delayed, and batches grow with the
//!   load. A leader divides a block's bytes among the submitters. On the wire, its proposal refers to their
//!   [`batches`] by digest.
//!
//! When a replica stops signing
//! - **CONS-R2** A replica may receive its own verified vote (alone or in a certificate) or its own timeout
//!   (in a certificate) for a view above the last one in its journal. This proves that the journal was lost
//!   or is outdated. The replica reports this and stops signing, even after a restart. The same applies to
//!   its own checkpoint vote above the last recorded height.
//! - **CONS-R3** If f + 1 peers report that another process connected with this replica's key after this
//!   process did, an honest peer has seen both. Two processes are then running with one key and separate
//!   journals. The replica stops signing until it is restarted. CONS-R2 detects anything that the other
//!   process signed in the meantime.
//!
//! Fetching blocks
//! - **CONS-F1** Blocks are requested only below a verified QC. A response is a chain that extends a locally
//!   known block. Each block is certified by the next block's verified justification, and the last block by a
//!   separate QC.
//! - **CONS-F2** A replica keeps voting while it fetches. Requests go to the QC's signers round-robin, each
//!   with a deadline. The next request is sent before the deadline only if a response delivered a missing
//!   block. A peer that repeatedly fails to respond with a certified chain is skipped for 1, 3, 7 and up to
//!   15 turns, until it sends a useful response. One response per request is accepted, no matter how late.
//!   While no response is useful, the deadline doubles with each pass over the peers.
//!
//! Checkpoints
//! - **CONS-K1** At each committed height that is a multiple of the checkpoint interval, the application
//!   reports its state. The replica then signs one checkpoint vote over the height, view, block and state. It
//!   persists the vote, then broadcasts it. It resends the vote to each peer that connects, and rebroadcasts
//!   it a few times until it has a certificate for the checkpoint. A peer that repeats its vote for the local
//!   stable checkpoint, or votes for an older one, is sent the stable checkpoint. A replica never signs a
//!   checkpoint vote at or below the height of an earlier one, regardless of what the application reports
//!   after a restart. It signs none after CONS-R2 has stopped it. It also signs none for a state that the
//!   application reported before loading the most recently installed checkpoint.
//! - **CONS-K2** A quorum of matching checkpoint votes forms a certificate. A checkpoint is *stable* at a
//!   replica that has its certificate and whose own state at that height matches it. If the state differs,
//!   the replica has *diverged*. It keeps voting, because voting does not depend on the state. Its
//!   application must endorse nothing until it has loaded a certified state. That state comes from a state
//!   transfer (CONS-K4), or from the replica's own checkpoint record if its state matches again at a later
//!   checkpoint. The two newest checkpoint votes of each peer are kept. Certificates in any message are
//!   verified and applied.
//! - **CONS-K3** A stable checkpoint whose state is available locally is written as a *checkpoint record*: a
//!   run of journal entries at the start of a new segment. It contains the checkpoint with its block's
//!   certificate, the state, the application's own journal records (*notes*), the blocks above the
//!   checkpoint, and the safety state. The safety state is the newest vote, timeout, own proposal and
//!   checkpoint votes, the highest QC and TC, and the CONS-R2 marker. The record is valid once its last entry
//!   is written. It is then synced, and anything older than the previous checkpoint record may be deleted.
//!   Recovery replays it like any other record: values only advance, and an incomplete checkpoint record is
//!   ignored. A journal without its first segment must contain a complete checkpoint record, and entries
//!   before that record are not read.
//! - **CONS-K4** A request for blocks below the oldest checkpoint record gets a "gone" response, which holds
//!   the request and the newest checkpoint. The response counts only for the request that is outstanding at
//!   that peer, and remains in effect until the same peer delivers some of the blocks. If f + 1 of the peers
//!   asked for one certificate's blocks respond this way, at least one honest peer no longer has them. The
//!   (f + 1)-th highest verified checkpoint is no higher than one that an honest peer sent. It becomes the
//!   target of a *state transfer* if it is above the newest committed height. A diverged replica requests the
//!   certified state of the diverging height immediately. Chunks are requested from all peers round-robin,
//!   and each is verified separately against the certified root. A peer that sends an invalid chunk or times
//!   out is asked last. A checkpoint record that a peer is downloading is retained for a few more
//!   checkpoints. If f + 1 peers no longer have the target, a new target is chosen from their responses in
//!   the same way. The replica keeps voting and fetching blocks during the transfer, and cancels it if
//!   fetched blocks take it past the target. Once all chunks have arrived, the application and the block tree
//!   restart from the checkpoint, and its QC is applied. A checkpoint record is written before any later
//!   message is sent. The application therefore sees each height once and in order, except when it jumps to
//!   an installed checkpoint. After a divergence that checkpoint may be below the newest height, and the
//!   blocks above it are delivered again.
//!
//! Epochs
//! - **CONS-E1** Each epoch has its own committee and journal. Heights continue across epochs, and views
//!   restart. An epoch's genesis is a block in view 0 at the last height of the previous epoch. Its ID covers
//!   the cluster, the epoch and the state at that height, so no vote, certificate or block of one epoch is
//!   valid in another.
//! - **CONS-E2** The application decides which committed block ends the epoch, and reports its state after
//!   that block. The replicas sign it as a checkpoint, regardless of the interval. The certificate ends the
//!   epoch once f + 1 of the replicas that remain in the next committee have signed it, using that
//!   committee's f. Otherwise every replica that has the state might leave. The application ignores blocks
//!   above the end. Replicas keep voting until they leave, so that the others also reach the end.
//! - **CONS-E3** The next epoch starts from that state. A replica that has the state writes it as the first
//!   checkpoint record of its new journal. A replica that lacks it, because it is new or was down, downloads
//!   it or a later state as in CONS-K4. Its application receives no block until then.
//! - **CONS-E4** A replica *closes* an epoch that has lost its quorum when its operator requests it. From
//!   then on it signs nothing else in that epoch, as in CONS-R2. Once that marker is durable, it signs a
//!   checkpoint vote for its newest committed block, regardless of the interval. When enough replicas have
//!   closed an epoch that the rest cannot form a quorum, nothing more can be decided in it. The next epoch
//!   may then start at the highest of their heights.
//!
//! Backpressure
//! - **CONS-L1** A replica whose application lags by more than a limit stops reading peer messages until it
//!   has caught up. A quorum therefore orders commands no faster than it applies them, regardless of how much
//!   one replica submits, and no backlog builds up. The replica's timers pause too, or it would blame its
//!   peers for its own delay.
//! - **CONS-L2** Peers are served round-robin. An honest replica never sends a message that fails to decode,
//!   has an invalid signature or certificate, or conflicts with another message. After such a message,
//!   nothing is read from its sender for a short cooldown. A peer that sends only invalid messages therefore
//!   costs little, and a peer that is misjudged once loses nothing. Rejected messages are counted by sender
//!   and kind.
//! - **CONS-L3** Responses to each peer are rate limited, by count per second and by bytes of blocks and
//!   chunks. Each kind of response has a separate limit. Requests over the limit are dropped.
//!
//! Evidence
//! - **CONS-Y1** For recent views, the first verified vote, proposal and timeout of each replica is kept,
//!   including those inside certificates. A second, different one with a valid signature is evidence of
//!   equivocation: HS-V1, HS-B3 and HS-P3 let an honest replica sign only one per view, and HS-R1 resends
//!   identical bytes. Two different checkpoint votes for one height are also evidence (CONS-K1).
//! - **CONS-Y2** A validly signed proposal that contains an invalid certificate is evidence, because an
//!   honest leader signs only certificates that it has verified. In HotStuff, a proposal that its signer was
//!   not entitled to make is also evidence (HS-B2).
//! - **CONS-Y3** Evidence contains only bytes that the offender's signatures cover. The certificates in a
//!   timeout are not covered, because its signature becomes part of a timeout certificate, which carries only
//!   views. The certificates in a fetch response are not covered either. Anyone could have inserted them, so
//!   they prove nothing and are only counted against the link that delivered them.
//! - **CONS-Y4** Only a few offences of each kind are reported per replica, each once, because further ones
//!   prove nothing new. The limit resets after a minute, so that continued misbehaviour stays visible.
//!
//! Conduct
//! - **CONS-O1** A replica counts each peer's messages, and counts the rejected ones by kind.
//! - **CONS-O2** After voting, a replica waits for each peer's vote for the same slot. That vote counts as
//!   *withheld* if it does not arrive within the initial view timeout, and as *late* if it takes more than
//!   half of the current timeout.
//! - **CONS-O3** A replica expects a proposal from the leader while it has none and one of its own commands
//!   or an uncommitted chain is pending. A peer's command does not count, because its submitter may not have
//!   sent it to the leader. The proposal counts as withheld if the replica gives up on the view, and as late
//!   if it takes more than half of the timeout.
//! - **CONS-O4** The application may request shorter timeouts: a shorter initial timeout, and a quarter of
//!   the timeout for leaders that it distrusts. Timeouts still grow while nothing is committed. Quorums and
//!   the leader order do not change.

mod aliases;
pub mod certify;
mod chain;
mod checkpoints;
mod conduct;
mod core;
mod machine;
mod mempool;
mod message;
mod storage;
mod sync;
mod voting;

pub mod batches;
pub mod hotstuff;
pub mod journal;
pub mod limits;
pub mod local;
pub mod pbft;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod testing;

pub use chain::{
    block::{Block, ConsensusBlockHeader, Payload},
    command::{Command, CommandError, page_memory_bytes, read_batch},
    tree::CommittedBlock,
};
pub use checkpoints::{
    checkpoint::{Checkpoint, CheckpointCertificate, CheckpointVote, StableCheckpoint},
    closing::{CLOSED_EPOCH_VIEW, ClosingStatement},
    continuing_members::{ContinuingMembers, EpochEnd},
    snapshot::{ProvenChunk, SnapshotId, SnapshotTooLarge, StateSnapshot},
};
pub use core::{Core, CoreRecovery};
pub use machine::{
    BufferUsage, Config, Input, InputRejection, InvalidProposal, Output, RecoveryError, TimerAdjustment,
    ViewTimeouts,
};
pub use mempool::pending::CommandClass;
pub use message::{
    BlockRequest, BlockResponse, CatchUpRequest, ChunkRequest, ChunkResponse, HighestCertificates, Message,
    Proposal, PrunedResponse, Timeout,
};
pub use pbft::{
    NewView, PbftMessage, PbftRecord, PbftSafety, PbftStatus, PrePrepare, PreparedBlock, Suspicion,
    SuspicionCertificate, ViewChange,
};
pub use storage::{
    archive::ArchiveError,
    batches::OutlineReader,
    checkpoint_record::{CheckpointRecord, HotStuffSafety, ProtocolSafetyState, SavedConsensusState},
    history::{ConsensusHistory, HistoryOpenError, HistoryStats, PeerAnswer, RecoveredHistory},
    record::{
        APPLICATION_ENTRY_KIND, BATCH_ENTRY_KIND, CHECKPOINT_ENTRY_KIND, CONSENSUS_ENTRY_KIND,
        ConsensusRecord, OUTLINE_ENTRY_KIND, StoredProposal, VoteEntry,
    },
};
pub use sync::transfer::TransferProgress;
pub use voting::{
    certificate::{
        BlockId, ConsensusVerifyError, QuorumCertificate, SignedTimeoutView, TimeoutCertificate, Verified,
    },
    slot::Slot,
    vote::Vote,
};
