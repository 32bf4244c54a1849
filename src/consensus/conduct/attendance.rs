//! Detects peers that have stopped voting, for display in the status.
//!
//! This is a local observation, and an honest restart looks the same. So it is never included in reports or
//! in the replicated state.

use crate::voting::slot::Slot;
use quorate_types::{Millis, ReplicaIndex};

/// How long after its first missed vote a peer counts as not voting.
const NON_VOTING_THRESHOLD: Millis = Millis::from_secs(5);

/// How long a vote may take to arrive.
const MAX_VOTE_DELAY: Millis = Millis::from_secs(1);

#[derive(Clone)]
pub(crate) struct VoteAttendance {
    /// The missed votes of each replica, by replica index.
    missed: Vec<Option<MissedVotes>>,
}

/// The votes that a peer has not sent.
#[derive(Clone, Copy)]
struct MissedVotes {
    first: Slot,
    first_at: Millis,
    /// The time at which the peer missed a second vote, in a later slot. A single miss proves nothing,
    /// because a replica that learns of a decision before it receives the proposal does not vote on it.
    second_at: Option<Millis>,
    /// Whether this replica has abandoned a view since the first missed vote, and the peer has not. This
    /// counts like a second missed vote, because without a quorum there is no later slot to miss.
    has_view_failed: bool,
}

impl VoteAttendance {
    pub(crate) fn new(replicas: usize) -> Self {
        Self { missed: vec![None; replicas] }
    }

    /// Records that this replica has voted in a slot, and the peer has not yet.
    pub(crate) fn expect_vote(&mut self, peer: ReplicaIndex, slot: Slot, now: Millis) {
        let Some(missed) = self.missed.get_mut(peer.as_usize()) else { return };
        let missed = missed.get_or_insert(MissedVotes {
            first: slot,
            first_at: now,
            second_at: None,
            has_view_failed: false,
        });
        // One miss can be harmless, so also record when the peer first misses a later slot.
        if slot > missed.first {
            missed.second_at.get_or_insert(now);
        }
    }

    /// Records a peer's vote. A retransmitted old vote has no effect.
    pub(crate) fn record_vote(&mut self, peer: ReplicaIndex, slot: Slot) {
        if let Some(missed) = self.missed.get_mut(peer.as_usize()) {
            missed.take_if(|missed| missed.first <= slot);
        }
    }

    pub(crate) fn record_view_failure(&mut self) {
        self.missed.iter_mut().flatten().for_each(|missed| missed.has_view_failed = true);
    }

    /// Records that a peer has abandoned a view. This excuses one missed vote, because the proposal may not
    /// have reached the peer.
    pub(crate) fn record_peer_abandoned_view(&mut self, peer: ReplicaIndex) {
        if let Some(missed) = self.missed.get_mut(peer.as_usize()) {
            missed.take_if(|missed| missed.second_at.is_none());
        }
    }

    /// Clears the votes that a peer missed while its connection was down. The status has already shown that
    /// period as an outage.
    pub(crate) fn record_reconnect(&mut self, peer: ReplicaIndex) {
        if let Some(missed) = self.missed.get_mut(peer.as_usize()) {
            *missed = None;
        }
    }

    /// Returns the peers that missed a vote a while ago, and have since missed a second one or stayed silent
    /// in a failed view.
    pub(crate) fn non_voting_peers(&self, now: Millis) -> Vec<ReplicaIndex> {
        let is_overdue = |missed: &MissedVotes| {
            missed.first_at.plus(NON_VOTING_THRESHOLD) <= now
                && missed.second_at.map_or(missed.has_view_failed, |at| at.plus(MAX_VOTE_DELAY) <= now)
        };
        let peers = (0..).map(ReplicaIndex::new).zip(&self.missed);
        peers.filter(|(_, missed)| missed.as_ref().is_some_and(is_overdue)).map(|(peer, _)| peer).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Millis, ReplicaIndex, Slot, VoteAttendance};
    use quorate_types::View;

    #[test]
    fn a_peer_is_not_voting_five_seconds_after_the_first_of_two_missed_slots() {
        let (mut attendance, peer) = (VoteAttendance::new(4), ReplicaIndex::new(3));
        let (slot, at) = (|view| Slot::for_view(View::new(view)), Millis::from_secs);
        attendance.expect_vote(peer, slot(7), at(0));
        assert_eq!(attendance.non_voting_peers(at(60)), [], "one slot may be skipped");
        attendance.expect_vote(peer, slot(8), at(1));
        assert_eq!([4, 5].map(|second| attendance.non_voting_peers(at(second)).len()), [0, 1]);
        attendance.record_vote(peer, slot(6));
        assert_eq!(attendance.non_voting_peers(at(5)), [peer], "an old vote does not clear the missed votes");
        attendance.record_vote(peer, slot(7));
        assert_eq!(attendance.non_voting_peers(at(5)), []);

        attendance.expect_vote(peer, slot(9), at(10));
        attendance.record_view_failure();
        assert_eq!(attendance.non_voting_peers(at(15)), [peer], "without a quorum there is no second slot");
        attendance.record_peer_abandoned_view(peer);
        assert_eq!(attendance.non_voting_peers(at(15)), []);
    }
}
