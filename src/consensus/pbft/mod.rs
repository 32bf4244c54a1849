//! PBFT: a primary that stays proposes a block for each height, and two rounds of votes decide it (Castro and Liskov, "Practical Byzantine
//! Fault Tolerance", 1999; with signatures). The certificate that all replicas endorse a plan with is the reply to a client.
//!
//! Where it differs from the paper:
//! - Batches are blocks, and each names the one before it, as in the other protocols: so one certificate says what the whole log is.
//! - A pre-prepare carries the primary's own prepare. Thus a block is prepared by a quorum of equal statements, and the primary has one
//!   vote like any other.
//! - The low watermark is the newest decided height, which its certificate proves, not the newest checkpoint. What is older is fetched, by CONS-F1, or begun at, by CONS-K4.
//! - Replicas vote to commit to a block once the one below is committed: proposing and preparing run ahead, deciding does not. So a view change
//!   names one block at most, what a new view begins with has no gaps, and null requests are not needed.
//!
//! Journal, fetching, checkpoints, state transfer and evidence are not here: [`consensus`](super) has them and their rules.
//!
//! # Rules
//!
//! Terms: a *slot* is a height in a view. A block is *prepared* in a slot when a quorum has signed prepares for it there, and *decided* when
//! a quorum has signed commits. The replica whose turn the view's number is leads it: its *primary*.
//!
//! Normal case
//! - **PBFT-N1** The primary proposes a block for each height above the newest committed one, up to the high watermark, while commands wait that
//!   are in none before. A block names the one before it without any certificate, since that may not exist yet.
//! - **PBFT-N2** A replica takes one proposal for a slot: the primary's, in its current view, between its watermarks. One of its own view must be the
//!   primary's own block; where the new view names a block for the height, it must be that one.
//! - **PBFT-N3** A replica *prepares* a proposal once it has prepared the height below it in this view, or committed it, and the block there is the
//!   parent. The block is durable first.
//! - **PBFT-N4** It *commits* to a block that is prepared once the parent is its newest committed block. The certificate of the prepares is durable
//!   first.
//! - **PBFT-N5** A block with a certificate of its commits is decided, whatever the view and whatever this replica does. It is committed once all below
//!   it are; those that are missing are fetched.
//! - **PBFT-N6** A replica that has asked for a later view neither prepares nor commits to anything in earlier ones.
//!
//! View change
//! - **PBFT-V1** A replica asks for the next view when nothing was committed for the time of a view while something waited, or when a submitter's
//!   oldest command waited for several such times though others were committed: a primary may not leave out whom it likes. That time grows
//!   with the views since the last commit, up to a cap. It asks for one after that only once a quorum has asked for the first.
//!   It never asks for a view in which it knows a block to be decided: it learns how that began by PBFT-I2.
//! - **PBFT-V2** A *view change* names the newest decided block with its certificate, and the block on top of it that this replica has committed to in the
//!   latest view, if any, with its header and the certificate of the prepares. All of it is signed, and durable first.
//! - **PBFT-V3** When f + 1 others ask for later views, a replica asks for the latest that one of the honest among them may have asked for.
//! - **PBFT-V4** With a quorum of valid view changes for a view that it leads, a replica *begins* it: it broadcasts them, signed. Whoever receives them
//!   checks them all.
//! - **PBFT-V5** What a new view begins with follows from its view changes alone: the highest decided block in them, and of the blocks that they name on
//!   top of it the one that was prepared in the latest view. The primary proposes that again before any other.
//! - **PBFT-V6** While blocks are committed and a submitter's waiting commands get less than a fair share of them, a replica sends those
//!   commands to the primary. If they still wait four times a view's time after its own earlier commands are committed, it gives the view up.
//!   Submitters take turns to be sent, and PBFT-V1 allows the same wait. A fair share is half of an equal part of a block. The primary's blocks
//!   may have shrunk (CONS-D3), so a block counts as at most a quarter of the largest, and as no more than can have regrown in this view.
//!   A replica that is catching up does not judge.
//! - **PBFT-V7** Where the committee uses suspicions, a replica that gives a view up only sends a signed *suspicion*, and keeps voting. It
//!   joins those of f + 1 others. With a quorum of them it stores them, asks for the view, and sends them before its view change. A replica
//!   that receives such a quorum does the same. So no honest replica stops voting while the others stay in the view.
//!
//! A block that is decided in view v stays so. A quorum has committed to it, and had committed the one below. Any later view's quorum has an
//! honest one of them: it has decided this block or a higher one by then, or names this one as prepared in v or later. No other block can be
//! prepared at this height in v, nor, by the same argument, in any view between.
//!
//! Idle
//! - **PBFT-I1** A replica is awake while it knows an uncommitted command or proposal. Only then do its timers run.
//! - **PBFT-I2** While nothing is committed, an awake replica says its statements about the lowest open height again, several times in the time of a view, and
//!   where it stands. Whoever is ahead answers with the certificate of its newest block, and with how its view began.
//!
//! Restart
//! - **PBFT-R1** A replica goes on in the newest view that its journal has the beginning of, and says its statements of that view again: the stored bytes, never
//!   new ones.

mod agreement;
mod changes;
mod fairness;
mod handlers;
mod message;
mod patience;
mod recovery;
mod selection;
mod steps;
mod suspicion;
mod suspicion_table;

pub(crate) use agreement::Pbft;
pub use message::{
    NewView, PbftMessage, PbftRecord, PbftSafety, PrePrepare, Prepared, Status, Suspicion,
    SuspicionCertificate, ViewChange,
};
