//! Consensus: replicas agree on the order of commands, whatever up to f of them do.
//!
//! It knows no domain: commands are bytes. It is sans-IO: [`Core::handle`] takes time and an [`Input`],
//! [`Core::poll_output`] gives what to do, in order, and [`Core::next_timeout`] says when to come back. The
//! replica's task and the simulator drive the very same type. The committee chooses the protocol: [`hotstuff`], of which there are two,
//! or [`pbft`]. What stands beside them here is the same for all; `machine` joins the two.
//!
//! What lasts: that which is committed is proven by a [`CommittedBlock`]'s certificate, and [`QuorumCertificate::verify`] needs only the
//! [`Committee`](quorate_types::Committee) for that; drivers carry out [`Output`]s in order, and hold back what leaves until what was to be persisted
//! before it is durable. New variants of [`Output`], [`Input`] and [`Message`] may come with any release.
//!
//! # Rules
//!
//! Terms: a quorum certificate QC(b, v) is a quorum of distinct replicas' votes for block b in view v. A
//! timeout certificate TC(v) is a quorum of distinct replicas' timeouts for view v, each signed together with
//! the view of its sender's highest QC, and the QC with the largest of those views. Genesis is a block at
//! height 0 and view 0 that all know; QC(genesis, 0) needs no votes and equals exactly that.
//!
//! A certificate is that of votes, in PBFT of commits. The view of a slot, of which a replica signs one statement of each kind, comes with a height there.
//!
//! Commands
//! - **CONS-D1** A replica that passes on a command that a peer has committed is told so by that peer. When f + 1
//!   peers say so, an honest one does, and the command waits no longer. So a replica that began at a checkpoint, which
//!   names no commands, does not stay awake alone for one that was ordered below it.
//! - **CONS-D2** Commands of a block that lost its place return to pending.
//! - **CONS-D3** How many bytes of commands a leader proposes halves with each view that fails though it had the longest
//!   timer, and grows a little with each commit. Otherwise a block that the links cannot carry within any view would be
//!   proposed again and again by every leader. What finds no room waits for a later block; a leader that has nothing else
//!   proposes an empty one, whose commit lets blocks grow. So does a HotStuff leader while certified blocks pile up without a commit.
//!   A size with which views began to fail, if it is above a quarter of the largest, is not
//!   reached again for some commits, twice as many after each further time: a command that the links never carry would
//!   otherwise stop all others every few seconds.
//! - **CONS-D4** A message of a protocol by which the committee does not agree is refused and counted. Its signatures are void: they name their protocol.
//! - **CONS-D5** A submitter sends its commands to all in *batches*. It seals one as soon as no further command is at hand, or when it is
//!   full: so a lone command waits for nothing, and batches grow with the load. A leader shares a block among the submitters by bytes.
//!   On the links its proposal names their [`batches`] by digest.
//!
//! Silence
//! - **CONS-R2** A verified vote of this replica's own, alone or in a certificate, or its timeout in one, for a view
//!   above the last one that its journal records, proves the journal lost or old: the replica signs nothing any more,
//!   also after a restart, and says so. The same holds for an own checkpoint statement above the last recorded height.
//! - **CONS-R3** When f + 1 peers say that another process with this replica's key connected to them after this one had, an
//!   honest one has met both, and they are alive at once: two journals for one key. The replica signs nothing any more
//!   until it is started again; what the other one signed meanwhile is CONS-R2's to find.
//!
//! Fetch
//! - **CONS-F1** Blocks are asked for only below a verified QC. An answer is a chain that begins at a block that is
//!   here, each block certified by the next one's verified justification and the last by a QC of its own.
//! - **CONS-F2** Nobody stops voting to fetch; requests go to the QC's signers in turn, each with a deadline. Only an
//!   answer that brings a missing block is followed by the next request before the deadline. A peer that did not
//!   answer, or gave no certified chain, several times in a row loses 1, 3, 7 and up to 15 of its next turns, until it
//!   helps again. An answer is taken however late it comes, one for each request; while none helps, the deadline
//!   doubles with each round of the peers.
//!
//! Checkpoints
//! - **CONS-K1** At each committed height that the interval divides, the application names its state. The replica then
//!   signs one statement: height, view, block and state. It is durable before it leaves, is broadcast, and is sent
//!   again to each peer that connects and, a few times, to all while its checkpoint has no certificate here. A replica that says
//!   the same again of a checkpoint that is stable here, or something of an older one, is given the stable one. No statement is
//!   signed at or below the height of an earlier one, whatever the application says after a restart, none by a replica that is
//!   silent by CONS-R2, and none about a state that the application named before it had taken in the newest one that it was
//!   told to begin at.
//! - **CONS-K2** A quorum of equal statements is a certificate. A checkpoint is *stable* here when a certificate of it is
//!   here and the own state at that height is the certified one. If it is another one, this replica has *diverged*:
//!   it goes on voting, which depends on no state, and its application must endorse nothing any more until it has begun
//!   at a certified state: that of CONS-K4, or, when its state is the certified one again at a later checkpoint, that one,
//!   from its own base. Two newest
//!   statements are kept of each peer; certificates in any message are verified and absorbed.
//! - **CONS-K3** A stable checkpoint whose state is here becomes a *base*: a run of journal entries that begins a segment
//!   and restates the checkpoint with the certificate of its block, the state, the application's notes, the blocks
//!   above it, and everything signed or relied upon (the newest vote, timeout, own proposal and checkpoint
//!   statements, the highest QC and TC, CONS-R2's mark). It counts once its last entry is there; then it is synced, and
//!   what is older than the base before it may be removed. Recovery takes a base as a record like any other: it raises
//!   what it names, lowers nothing, and a base that was never finished says nothing. A journal without its first
//!   segment must hold a whole base; what stands before that is not read.
//! - **CONS-K4** A replica that asks for blocks below the oldest base is answered with the request and the newest
//!   checkpoint. It counts only for the request that is awaited of that peer, and stands until that peer itself gives
//!   some of the blocks. When f + 1 of the peers that were asked for one certificate's blocks have answered so, at
//!   least one honest peer no longer has them, and the (f + 1)-th highest of the verified checkpoints, which is no
//!   higher than what an honest one named, becomes the target of a *state transfer*, if it is above the newest
//!   committed height. A replica that has diverged wants the certified state of that height at once. Chunks are asked
//!   for from all peers in turn; each is proven against the certified root by itself, and a peer that sends a false
//!   one, or none in time, is asked last. A base that a peer takes stays for some checkpoints more. When f + 1 peers no
//!   longer hold the target, one that they name takes its place, chosen likewise. Nobody stops voting or fetching
//!   blocks meanwhile; a replica that comes past the target by blocks gives it up. When all chunks are here, the
//!   application and the tree begin at the checkpoint, whose QC is absorbed, and a base is written before anything
//!   later leaves. So the heights that the application sees rise by one, each once, or jump to an installed checkpoint;
//!   after a divergence that may be below the newest one, and the blocks above come again.
//!
//! Epochs
//! - **CONS-E1** An epoch has a committee and a journal of its own. Heights go on in it, and views begin anew. Its genesis is a block
//!   in view 0 at the last height of the epoch before, whose identity covers the cluster, the epoch and the state there. So
//!   no vote, certificate or block of one epoch means anything in another.
//! - **CONS-E2** The application says which committed block ends the epoch, and names its state after it: the replicas sign that as
//!   at a checkpoint, whatever the interval. A certificate is the epoch's end once f + 1 of those who stay have signed it, f being the
//!   next committee's: otherwise all who have the state might leave with it. Blocks above it are void: the application
//!   takes none. Replicas go on voting until they leave, so that the others come to the end as well.
//! - **CONS-E3** The next epoch begins with that state. A replica that has it writes it as the first base of its new journal. One
//!   that does not, because it is new or was away, transfers it from the others as of CONS-K4, or a later one; its application takes
//!   no block before.
//! - **CONS-E4** A replica *closes* an epoch that has lost its quorum when its holder says so: from then on it signs nothing in it, as of
//!   CONS-R2. Once that is durable, it signs a checkpoint statement about its newest committed block, whatever the interval. Where so many
//!   have closed an epoch that the others are no quorum, nothing more is decided in it, and the next one may begin at the highest of
//!   their heights.
//!
//! Load
//! - **CONS-L1** A replica whose application lags by more than a bound takes no message of its peers until it has
//!   caught up. So a quorum orders no faster than it applies, whatever one replica submits, and nothing piles up. Its
//!   timers wait as well: it would blame others for its silence.
//! - **CONS-L2** Peers are served in turn. After a message that no replica sends that keeps the rules (it does not
//!   decode, a signature or a certificate in it does not verify, it contradicts another one), nothing is taken of its
//!   sender for a moment; so whoever sends only such costs little, and a replica that was wrongly judged once loses
//!   nothing. Refused messages are counted by sender and kind.
//! - **CONS-L3** Each peer is given at most so many answers a second, and so many bytes of blocks and chunks. Each kind of
//!   answer counts by itself. What comes too soon is not answered.
//!
//! Evidence
//! - **CONS-Y1** Of the newest views, the first verified vote, proposal and timeout of each replica is kept, also those inside
//!   certificates. A second, different one with a valid signature is evidence: HS-V1, HS-B3 and HS-P3 let an honest replica sign
//!   one for a view, and HS-R1 sends it again byte by byte. So are two checkpoints for one height (CONS-K1).
//! - **CONS-Y2** A proposal whose signature verifies and one of whose certificates does not is evidence: an honest leader signs
//!   only certificates that it verified. So is, in HotStuff, one that its signer had no right to make (HS-B2).
//! - **CONS-Y3** Evidence holds only bytes that its offender's signatures cover. A timeout's certificates are not covered (its
//!   signature becomes part of a timeout certificate, which carries views only), nor are those of an answer to a fetch:
//!   anybody could have put them there, so they are counted against the link they came over and prove nothing.
//! - **CONS-Y4** A few offences of each kind are told for each replica, each once: the first proves what the others would.
//!   After a minute a few more are, so that an offender who goes on is seen to.
//!
//! Conduct
//! - **CONS-O1** A replica counts each peer's messages, and those that it refuses by kind.
//! - **CONS-O2** With its own vote it awaits each peer's for the same slot. That vote is *withheld* when the first timer passes without it,
//!   and *late* when it takes more than half of the present timer.
//! - **CONS-O3** A leader's proposal is awaited while the replica has none, and an own command or an unfinished chain waits. A peer's command is no
//!   reason: its submitter may have kept it from the leader. The proposal is withheld when the replica gives the view up, and late when it takes more
//!   than half of the timer.
//! - **CONS-O4** The application may ask for *caution*: a shorter first timer, and a quarter of the timer for leaders that it distrusts. Timers
//!   still grow while nothing is committed, and neither quorums nor the order of leaders change.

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
    block::{Block, Header, Payload},
    command::{Command, CommandError, read_batch, weight},
    tree::CommittedBlock,
};
pub use checkpoints::{
    checkpoint::{Checkpoint, CheckpointCertificate, CheckpointVote, StableCheckpoint},
    closing::{CLOSED, Closing},
    heirs::{EpochEnd, Heirs},
    snapshot::{ProvenChunk, Snapshot, SnapshotId, SnapshotTooLarge},
};
pub use core::{Core, Recovery};
pub use machine::{
    Buffered, Caution, Config, Input, InvalidProposal, Output, RecoveryError, Rejected, ViewTimes,
};
pub use mempool::pending::Share;
pub use message::{
    Asked, BlockRequest, BlockResponse, Certificates, ChunkRequest, Chunks, Gone, Message, Proposal, Timeout,
};
pub use pbft::{
    NewView, PbftMessage, PbftRecord, PbftSafety, PrePrepare, Prepared, Status, Suspicion,
    SuspicionCertificate, ViewChange,
};
pub use storage::{
    archive::ArchiveError,
    base::{Base, HotStuffSafety, Restated, RestatedSafety},
    history::{History, HistoryError, Kept, PeerAnswer, Recovered},
    record::{BASE, NOTE, RECORD, Record, StoredProposal, VoteEntry},
};
pub use sync::transfer::TransferProgress;
pub use voting::{
    certificate::{
        BlockId, CertificateError, QuorumCertificate, SignedTimeoutView, TimeoutCertificate, Verified,
    },
    slot::Slot,
    vote::Vote,
};
