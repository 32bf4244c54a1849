//! Simulates quorum loss. Two of the last four members fail, the survivors close the epoch, and the owners
//! recover from the latest surviving state (rules CONS-E4 and FOLD-N8).
//!
//! One failed member returns before the owners have finished, and the Byzantine member never stops.
//! Invariant: the returned member and the Byzantine member cannot commit anything without the members that
//! closed the epoch.

use std::sync::Arc;

use super::{
    EpochSimulation,
    events::EpochEvent,
    roots::{self, member_at, members_of},
};
use crate::disk::Crash;
use quorate_consensus::{ClosingStatement, StateSnapshot};
use quorate_cycle::EpochEndProof;
use quorate_documents::root::{RecoveryPoint, VerifiedRoot};
use quorate_types::{Digest, UnixMillis};

/// The new members that replace the members that fail permanently when the quorum is lost.
const REPLACEMENT_MEMBERS: [u8; 2] = [8, 9];

/// For each of the two surviving members, the delay from the quorum loss until it closes the epoch (stops
/// signing in it), in milliseconds. `RECOVERY_DELAY_MS` is the delay until the owners have signed a recovery
/// root.
const CLOSE_DELAYS_MS: [u64; 2] = [2_000, 5_000];
const RECOVERY_DELAY_MS: u64 = 20_000;

/// The delay from the quorum loss until one failed member returns with its disk intact, in milliseconds. It
/// returns after one surviving member has closed the epoch (stopped signing in it), and before the other
/// does.
const REJOIN_DELAY_MS: u64 = 3_000;

#[derive(Debug)]
pub(super) struct QuorumLoss {
    lost: [u8; 2],
    has_started: bool,
    /// For each member that survived the quorum loss, its signed statement that it closed the epoch, and its
    /// final state.
    closings: Vec<(ClosingStatement, StateSnapshot)>,
    /// The first height of the recovery epoch and the application digest at that height.
    recovery_start: Option<(u64, Digest)>,
}

impl QuorumLoss {
    /// Chooses the members whose failure causes the quorum loss. The Byzantine member is one of them if it is
    /// still in the committee.
    pub(super) fn choose_lost_members(traitor: Option<u8>) -> Self {
        let other = traitor.filter(|who| [4, 5].contains(who)).unwrap_or(5);
        Self { lost: [7, other], has_started: false, closings: Vec::new(), recovery_start: None }
    }

    /// Returns whether the quorum loss has yet to be injected.
    pub(super) const fn is_pending(&self) -> bool {
        !self.has_started
    }

    /// Returns whether the quorum is lost and not yet recovered. Clients submit commands during that time,
    /// and the old epoch cannot commit them.
    pub(super) const fn awaits_recovery(&self) -> bool {
        self.has_started && self.recovery_start.is_none()
    }

    pub(super) const fn is_recovered(&self) -> bool {
        self.recovery_start.is_some()
    }
}

impl EpochSimulation {
    pub(super) fn lose_the_quorum(&mut self) {
        self.loss.has_started = true;
        for lost in self.loss.lost {
            if let Some(member) = self.members.get_mut(&lost)
                && let Some(node) = &mut member.node
            {
                node.crash(Crash::Power);
                member.is_up = false;
            }
        }
        self.schedule_event(REJOIN_DELAY_MS, EpochEvent::Restart(self.loss.lost[0]));
        let left = members_of(self.actual_roots.newest_root())
            .into_iter()
            .filter(|who| !self.loss.lost.contains(who));
        for (who, close_ms) in left.collect::<Vec<_>>().into_iter().zip(CLOSE_DELAYS_MS) {
            self.schedule_event(close_ms, EpochEvent::Close(who));
        }
        self.schedule_event(RECOVERY_DELAY_MS, EpochEvent::Recover);
    }

    /// Makes a member that survived the quorum loss close its epoch (stop signing in it), then crashes and
    /// restarts that member.
    pub(super) fn close_epoch(&mut self, who: u8) -> Result<(), String> {
        if self.members.get(&who).is_some_and(|member| !member.is_up) {
            self.schedule_event(500, EpochEvent::Close(who));
            return Ok(());
        }
        let Some(member) = self.members.get_mut(&who) else { return Ok(()) };
        let node = member.node.as_mut().ok_or("the closing member has no node in this epoch")?;
        let (closing, state) = node.close_epoch()?;
        member.closed = node.core().map(quorate_consensus::Core::signed_view);
        node.crash(Crash::Power);
        self.loss.closings.push((closing, state));
        self.start(who)
    }

    /// Signs a recovery root for the latest state that a surviving member reported when it closed the epoch,
    /// and moves all surviving members into the new epoch.
    pub(super) fn recover(&mut self) -> Result<(), String> {
        let before = Arc::clone(self.actual_roots.newest_root());
        let closings = std::mem::take(&mut self.loss.closings);
        for (closing, _) in &closings {
            closing
                .clone()
                .verify(before.committee())
                .map_err(|error| format!("a closing statement failed verification: {error}"))?;
        }
        let newest = closings.into_iter().max_by_key(|(closing, _)| closing.vote.checkpoint.height);
        let (closing, state) = newest.ok_or("no member closed the epoch")?;
        let checkpoint = closing.vote.checkpoint;
        let (height, id) = (checkpoint.height, checkpoint.state);
        let applied = self
            .applied
            .get(&height.number())
            .ok_or("the height of the closing statement was never applied")?
            .1;
        let left = members_of(&before).into_iter().filter(|who| !self.loss.lost.contains(who));
        let members: Vec<u8> = left.clone().chain(REPLACEMENT_MEMBERS).collect();
        let recovery =
            RecoveryPoint { height, state: id.root(), chunks: id.chunk_count(), bytes: id.size_bytes() };
        let next = roots::next_root_envelope(&before, &members, UnixMillis::new(u64::MAX), Some(recovery));
        let next = VerifiedRoot::verify_successor(before.as_predecessor(), &next)
            .map_err(|error| error.to_string())?;
        let begins =
            next.committee().origin().ok_or("the recovery epoch has no initial state")?.start_height();
        self.loss.recovery_start = Some((begins.number(), applied));
        let ending = EpochEndProof::from_recovery_root(&next);
        let holder = member_at(&before, closing.vote.voter)
            .ok_or("a closing statement was signed by a replica outside the committee")?;
        for who in left.collect::<Vec<_>>() {
            self.deliver_end_proof(who, &ending, false)?;
            self.enter_epoch(who, (who == holder).then(|| state.clone()))?;
        }
        Ok(())
    }

    /// Returns whether `state` is the application digest after the block at this height, or the initial
    /// digest of a recovery epoch that starts at this height.
    pub(super) fn matches_state_digest(&self, height: u64, state: Digest) -> bool {
        self.applied.get(&height).is_some_and(|(_, known)| *known == state)
            || self.loss.recovery_start == Some((height, state))
    }
}
