//! Pipelined HotStuff with broadcast votes. The committee selects whether blocks are decided in two phases or
//! three.
//!
//! *HotStuff-2* needs two phases. This is the variant whose timeout certificate carries and proves the
//! highest quorum certificate (Malkhi and Nayak, "Extended Abstract: HotStuff-2: Optimal Two-Phase Responsive
//! BFT", 2023; Gelashvili et al., "Jolteon and Ditto", 2021). *Chained HotStuff* needs three phases, and uses
//! a lock instead of that proof (Yin et al., "HotStuff: BFT Consensus with Linearity and Responsiveness",
//! 2019). It differs from the paper in three ways: votes are broadcast instead of sent to the next leader;
//! timeouts act as new-view messages, so views are entered as in HotStuff-2; and only voting moves the lock.
//! Both variants share all other code and rules, unless a rule states otherwise.
//!
//! See [`consensus`](super) for the terminology, and for the rules on the journal, fetching, checkpoints,
//! state transfer and evidence.
//!
//! # Rules
//!
//! Blocks and proposals
//! - **HS-B1** A block contains its height, view, proposer, parent, justification and commands. Its ID covers
//!   all of them, but only the view and block of the justification, so different quorums for one block are
//!   interchangeable. A proposal's signature covers the view, the block and the digest of its certificates'
//!   bytes. A leader that proposes with an invalid certificate has therefore signed proof of it.
//! - **HS-B2** A proposal for view v is *valid* iff its signer leads v, `block.view == v`, the justification
//!   is a verified QC, `parent == justify.block`, `height == justify.height + 1`, and it *enters* v: either
//!   `justify.view == v - 1`, or it carries a verified TC(v - 1). HotStuff-2 also requires that
//!   `justify.view` is at least the highest QC view proven in that TC.
//! - **HS-B3** The leader of v proposes once in v, on top of its highest QC. If that QC is not from v - 1, it
//!   attaches the TC with which it entered v.
//!
//! Voting
//! - **HS-V1** A replica votes for a valid proposal of view v iff v is its current view, `justify.view < v`,
//!   it has not voted or timed out in v or later, and it has the parent, which descends from the newest
//!   committed block. A missing ancestor delays only that vote.
//! - **HS-V2** When a replica votes, it raises its highest QC to the justification if that is higher. In
//!   HotStuff-2 the highest QC is also the lock. The block, entry certificate, vote and highest QC are
//!   durable before the vote is sent.
//! - **HS-V3** Votes are broadcast. Any replica that has a quorum of them forms the QC.
//! - **HS-V4** In chained HotStuff, voting for a block *locks* the view of its parent's justification. A
//!   replica never votes for a block whose justification is from a view below its lock. A replica that
//!   recovers from a checkpoint record is locked at its highest QC. This is safe because a higher lock only
//!   rejects more, and every timeout carries that QC to the peers.
//!
//! Commit
//! - **HS-C1** Block b is committed when there is a QC(b', v + 1) with `b'.parent == b` and
//!   `b'.justify == QC(b, v)`: a direct parent and consecutive views. Chained HotStuff requires one more: a
//!   QC(b'', v + 2) with `b''.justify == QC(b', v + 1)`. The block's ancestors are committed with it, lowest
//!   first, each height once.
//!
//! Pacemaker
//! - **HS-P1** A replica enters a view only with a verified QC or TC of the previous view, and never moves to
//!   an earlier view.
//! - **HS-P2** Certificates in any message are verified and applied before the message's view is checked. A
//!   TC is processed only if it leads to a later view, or if a proposal enters its view with it.
//! - **HS-P3** When the view timer expires, the replica broadcasts a timeout with its highest QC and the
//!   certificate with which it entered the view. The timeout is persisted first, and resent each time the
//!   timer expires again.
//! - **HS-P4** Only the timeout with the highest view is kept for each peer. With f + 1 timeouts for the
//!   current view, the replica also times out. A quorum of them forms the TC.
//! - **HS-P5** The view timeout tracks the slowest recent view, within bounds. It grows, up to a cap, with
//!   each view since the last *commit* beyond those that f dead leaders can cause to fail. A leader is
//!   *silent* if nothing arrived in time during its last turn. A silent leader gets an eighth of the timeout,
//!   unless the timeout has grown beyond any that this leader missed, because a large block on a slow network
//!   needs that time. A leader stays silent until a new proposal from it arrives during the proposal's view,
//!   or a certificate for its block ends that view. Late or repeated proposals do not count, or a faulty
//!   leader could earn a full timeout in every turn with useless messages. However, an honest leader whose
//!   round trip exceeds the short timeout would then never recover. So a silent leader gets the initial
//!   timeout in one of eight turns, and half as often after each such turn that it misses. The view number
//!   selects these turns, because the proposal needs a quorum that waits for it at the same time.
//! - **HS-P6** A message for an old view, or a timeout with a QC older than the replica's own, is answered
//!   with the newest certificates. A timeout for an old view whose certificates are all known or superseded
//!   contains nothing new and is not verified. Each peer sends dozens of them during an outage, and anyone
//!   can replay them.
//! - **HS-P7** A silent leader that has sent no message for the length of the initial timeout is *absent*,
//!   and its short turns time out immediately. A leader with high latency still votes, so it is never absent.
//!   A leader that comes back sends its certificates as soon as it connects. After hundreds of views without
//!   a commit, no turn is shortened.
//!
//! Idling
//! - **HS-I1** A replica is *active* while it has an uncommitted command or a non-empty uncommitted block. It
//!   is also active from entering a view with a TC until the first block after that is committed. A TC shows
//!   that some honest replica is active, and that replica may be waiting for a commit that the others have
//!   seen. Only an active replica runs its timers and proposes. Leaders therefore propose empty blocks until
//!   the last block with commands is committed everywhere, and then go idle.
//!
//! Restart
//! - **HS-R1** A replica resumes in the view after the highest QC or TC in its journal. It redelivers its
//!   persisted proposal, vote and timeout of that view, to itself and to its peers, along with its newest
//!   checkpoint votes. It resends the stored bytes and never signs new ones.

mod agreement;
mod fetch_response;
mod handlers;
mod pacemaker;
mod phases;
mod recovery;
mod safety;
mod steps;

pub(crate) use agreement::HotStuff;
