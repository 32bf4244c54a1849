//! HotStuff, pipelined, with votes broadcast to all: a committee chooses whether blocks are decided in two phases or in three.
//!
//! *HotStuff-2* needs two. It has the form whose timeout certificate carries and proves the highest quorum certificate (Malkhi and Nayak,
//! "Extended Abstract: HotStuff-2: Optimal Two-Phase Responsive BFT", 2023; Gelashvili et al., "Jolteon and Ditto", 2021). *Chained
//! HotStuff* needs three, and a lock instead of that proof (Yin et al., "HotStuff: BFT Consensus with Linearity and Responsiveness", 2019).
//! Where it differs from the paper: votes go to all, not to the next leader; timeouts are its new-view messages, so that it enters views as
//! HotStuff-2 does; and only votes move the lock. All else is the same code and the same rules; a rule of one of them says so.
//!
//! Journal, fetching, checkpoints, state transfer and evidence are not here: [`consensus`](super) has them and their rules, and the terms.
//!
//! # Rules
//!
//! Blocks and proposals
//! - **HS-B1** A block names its height, view, proposer, parent, justification and commands. Its identity covers
//!   all of them, but of the justification only view and block: two quorums for one block justify alike.
//!   A proposal's signature covers view, block and the digest of its certificates' bytes, so that whoever proposes on a
//!   certificate that does not verify has signed that it did.
//! - **HS-B2** A proposal for view v is *valid* iff its signer leads v, `block.view == v`, the justification is a
//!   verified QC, `parent == justify.block`, `height == justify.height + 1`, and it *enters* v: either
//!   `justify.view == v - 1`, or it carries a verified TC(v - 1). HotStuff-2 also requires `justify.view >=` the highest QC view
//!   proven in that TC.
//! - **HS-B3** The leader of v proposes once in v, on its highest QC, with the TC by which it entered when that QC is
//!   not from v - 1.
//!
//! Voting
//! - **HS-V1** A replica votes for a valid proposal of view v iff v is its current view, `justify.view < v`, it has
//!   not voted in v or later, it has not timed out in v or later, and the parent is here and descends from
//!   the newest committed block. A missing ancestor delays only that vote.
//! - **HS-V2** With the vote, the highest QC moves to the larger of its own and the justification; in HotStuff-2 it is the lock as well. Block, entry certificate, vote and highest QC are durable before the vote leaves.
//! - **HS-V3** Votes are broadcast. Whoever holds a quorum of them forms the QC.
//! - **HS-V4** In chained HotStuff a vote *locks* the view of its block's parent's justification, and no replica votes for a block
//!   whose own justification is of a view below its lock. A replica that starts again from a base is locked at its highest QC: a higher
//!   lock refuses more, and the QC goes out with each timeout.
//!
//! Commit
//! - **HS-C1** Block b is committed when there is a QC(b', v + 1) with `b'.parent == b` and
//!   `b'.justify == QC(b, v)`: direct parent, consecutive views. Chained HotStuff asks for one more: a QC(b'', v + 2) with
//!   `b''.justify == QC(b', v + 1)`. Its ancestors are committed with it, lowest
//!   first, each height once.
//!
//! Pacemaker
//! - **HS-P1** Views are entered only on a verified QC or TC of the view before, and never backwards.
//! - **HS-P2** Certificates in any message are verified and absorbed before the message's view is compared; of TCs only
//!   those that lead to a later view, or that a proposal enters by.
//! - **HS-P3** When the view's timer ends, the replica broadcasts a timeout with its highest QC and the certificate by
//!   which it entered the view; it is durable first, and sent again at each further end of the timer.
//! - **HS-P4** One timeout is kept per peer, the one with the highest view. f + 1 of them for the current view make
//!   the replica time out as well; a quorum of them makes the TC.
//! - **HS-P5** The timer follows the slowest of the last views, within bounds, and grows with the views since the
//!   last *commit* beyond those that f dead leaders can spoil, up to a cap. It is an eighth of that for a *silent*
//!   leader, one of whose last turn nothing came in time, unless it is longer by now than any that this leader
//!   missed: a large block on slow links needs it. A leader is silent until a new proposal of its comes in the view
//!   that it is for, or a certificate of its block ends that view. One that comes late or again does not count: a
//!   faulty leader would have the whole timer in each of its turns for a message that helps nobody. But an honest one
//!   whose round trip is longer than the short timer would never be in time again. So in an eighth of its turns a
//!   silent leader has the timer that the views began with, and in half as many after each that it missed; which
//!   ones, the view's number says, because its proposal needs a quorum that waits for it at once.
//! - **HS-P6** A message of an old view, and a timeout with an older QC than one's own, is answered with the newest
//!   certificates. A timeout of an old view whose certificates are all known or overtaken teaches nothing
//!   and is not verified: each peer sends them by the dozen in a bad hour, and anybody can send them again.
//! - **HS-P7** A silent leader from which no message has come for as long as the first timer is *absent*: its short turns end at once. A
//!   distant leader votes, so it is never absent, and one that comes back says where it stands as soon as it connects. After hundreds of
//!   views without a commit, no turn is short.
//!
//! Idle
//! - **HS-I1** A replica is awake while it knows an uncommitted command or an uncommitted block that is not empty,
//!   and in a view that it entered by a TC, until the first block after that is committed: a TC shows that some honest replica is awake,
//!   and it may wait for a commit that the others have seen. Only then do its timers run and does it propose.
//!   So leaders propose empty blocks until the last block with commands has committed everywhere, and then rest.
//!
//! Restart
//! - **HS-R1** A replica resumes at one above the highest QC or TC in its journal, and delivers its own durable
//!   proposal, vote and timeout of that view again, to itself and to its peers, and its newest checkpoint statements: the
//!   stored bytes, never new ones.

mod agreement;
mod fetched;
mod handlers;
mod pacemaker;
mod phases;
mod recovery;
mod safety;
mod steps;

pub(crate) use agreement::HotStuff;
