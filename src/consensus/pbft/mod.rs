//! PBFT with signatures: a stable primary proposes a block for each height, and two rounds of votes decide it
//! (Castro and Liskov, "Practical Byzantine Fault Tolerance", 1999). The certificate with which the replicas
//! endorse a plan serves as the reply to the client.
//!
//! Differences from the paper:
//! - Batches are blocks, and each refers to its parent, as in the other protocols. One certificate therefore
//!   identifies the whole log.
//! - A pre-prepare carries the primary's own prepare. A block is thus prepared by a quorum of identical
//!   statements, and the primary has one vote like any other replica.
//! - The low watermark is the newest decided height, proven by its certificate, instead of the newest
//!   checkpoint. A lagging replica fetches older blocks (CONS-F1) or installs a checkpoint (CONS-K4).
//! - Replicas vote to commit a block only after its parent is committed, so proposing and preparing are
//!   pipelined, but deciding is not. A view change therefore carries at most one block, a new view starts
//!   without gaps, and null requests are not needed.
//!
//! See [`consensus`](super) for the rules on the journal, fetching, checkpoints, state transfer and evidence.
//!
//! # Rules
//!
//! A *slot* is a height in a view. A block is *prepared* in a slot when a quorum has signed prepares for it
//! there, and *decided* when a quorum has signed commits. The *primary* is the leader of a view, chosen
//! round-robin by the view number.
//!
//! Normal case
//! - **PBFT-N1** The primary proposes a block for each height above the newest committed one, up to the high
//!   watermark, while there are pending commands that no earlier block contains. A block refers to its parent
//!   without a certificate, because that may not exist yet.
//! - **PBFT-N2** A replica accepts one proposal per slot. It must come from the primary, in the current view,
//!   between the watermarks. If the new-view message requires a block at that height, it must be that block.
//!   Otherwise the primary must have created the block in this view.
//! - **PBFT-N3** A replica *prepares* a proposal once it has committed the height below, or prepared it in
//!   this view, and the block at that height is the parent. The block is persisted first.
//! - **PBFT-N4** A replica votes to *commit* a prepared block once the parent is its newest committed block.
//!   The certificate of prepares is persisted first.
//! - **PBFT-N5** A block with a certificate of commits is decided, regardless of the view and of this
//!   replica's own votes. It is committed once all blocks below it are. Missing blocks are fetched.
//! - **PBFT-N6** A replica that has requested a later view sends no prepare or commit in earlier views.
//!
//! View change
//! - **PBFT-V1** A replica requests the next view if work is pending and nothing is committed for one view
//!   timeout. It also does so if a submitter's oldest command has waited for several timeouts while other
//!   commands were committed, so that a primary cannot censor a submitter. The timeout grows with each view
//!   since the last commit, up to a cap. A replica requests a further view only after a quorum has requested
//!   the previous one. It never requests a view in which it has seen a block decided. Instead it obtains that
//!   view's new-view message through PBFT-I2.
//! - **PBFT-V2** A *view change* contains the certificate of the sender's newest decided block. If the sender
//!   has voted to commit a block on top of it, the view change also contains the header and prepare
//!   certificate of the one from the latest view. All of it is signed, and persisted before it is sent.
//! - **PBFT-V3** When f + 1 peers request later views, a replica requests the (f + 1)-th highest of them. At
//!   least one honest peer has requested that view or a later one.
//! - **PBFT-V4** A replica *starts* a view that it leads once it has a quorum of valid view changes, which it
//!   broadcasts in a signed new-view message. Each recipient verifies all of them.
//! - **PBFT-V5** The starting point of a new view depends only on its view changes. It is their highest
//!   decided block and, among the prepared blocks that they report on top of it, the one from the latest
//!   view. The primary proposes that block again before any other.
//! - **PBFT-V6** If blocks are being committed but a submitter's pending commands get less than a fair share
//!   of them, a replica forwards those commands to the primary. If they are still pending four view timeouts
//!   after the replica's own earlier commands are committed, it gives up on the view. Submitters take turns
//!   being forwarded, and PBFT-V1 allows the same wait. A fair share is half of an equal split of a block.
//!   The primary's blocks may have shrunk (CONS-D3), so a block counts as at most a quarter of the maximum
//!   size, and as no more than it can have regrown in this view. A replica that is catching up skips this
//!   check.
//! - **PBFT-V7** If the committee uses suspicions, a replica that gives up on a view only sends a signed
//!   *suspicion*, and keeps voting. It also sends one when f + 1 peers have. Once it has a quorum of
//!   suspicions, it persists them, requests the view, and sends them ahead of its view change. A replica that
//!   receives such a quorum does the same. An honest replica therefore never stops voting while the others
//!   stay in the view.
//!
//! A block decided in view v stays decided. A quorum voted to commit it, after committing its parent. Any
//! later view's quorum includes an honest member of that quorum. That replica has either decided this block
//! or a higher one, or reports this block as prepared in v or later. No other block can be prepared at this
//! height in v or, by the same argument, in any view in between.
//!
//! Idling
//! - **PBFT-I1** A replica is *active* while it has an uncommitted command or proposal. Only an active
//!   replica runs its timers.
//! - **PBFT-I2** While nothing is committed, an active replica resends its status and its messages for the
//!   lowest uncommitted height, several times per view timeout. A peer that is ahead responds with the
//!   certificate of its newest block and its new-view message.
//!
//! Restart
//! - **PBFT-R1** A replica resumes in the newest view whose new-view message is in its journal, and resends
//!   its messages from that view. It resends the stored bytes and never signs new ones.

mod agreement;
mod fairness;
mod handlers;
mod message;
mod recovery;
mod selection;
mod steps;
mod suspicion;
mod suspicion_table;
mod timers;
mod view_change;

pub(crate) use agreement::Pbft;
pub use message::{
    NewView, PbftMessage, PbftRecord, PbftSafety, PbftStatus, PrePrepare, PreparedBlock, Suspicion,
    SuspicionCertificate, ViewChange,
};
