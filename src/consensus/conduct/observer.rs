//! Counts peer behaviour that signatures cannot prove, such as late or withheld votes (rules CONS-O1 to
//! CONS-O3).
//!
//! The observer only counts. Nothing that the replica signs or commits depends on it. Invariant: its memory
//! is bounded.

use std::{collections::VecDeque, fmt};

use super::attendance::VoteAttendance;
use crate::{machine::InputRejection, message::Message, pbft::PbftMessage, voting::slot::Slot};
use quorate_types::{
    CommitteeSize, ConductCounter, ConductCounts, Millis, ReplicaIndex, StatementKind, View,
};

/// The maximum number of voting rounds that are timed at once. In each round, this replica has voted and
/// waits for its peers' matching votes. Under load only a sample of the rounds is timed, and the sample is
/// the same for all peers.
const MAX_TIMED_VOTE_ROUNDS: usize = 32;

/// How many of each peer's newest votes are remembered, since they may arrive before the local vote. This is
/// enough for the prepare and commit votes of all blocks that PBFT can have in flight.
const REMEMBERED_VOTES: usize = 8;

/// The phase and slot that a vote is cast for.
pub(crate) type VoteKey = (StatementKind, Slot);

/// The behaviour of peers that this replica has observed since it started.
#[derive(Clone)]
pub(crate) struct ConductObserver {
    me: ReplicaIndex,
    /// How long after the local vote a peer's missing vote counts as withheld.
    vote_timeout: Millis,
    counts: ConductCounts,
    proposal_wait: ProposalWait,
    /// The voting rounds that are being timed, oldest first.
    rounds: VecDeque<VoteRound>,
    /// Each replica's newest votes, by replica index.
    votes: Vec<VecDeque<VoteKey>>,
    pub(crate) attendance: VoteAttendance,
}

/// Omits the counters of peer behaviour from the output. Otherwise model checkers, which compare states by
/// this output, would treat equivalent replicas as different.
impl fmt::Debug for ConductObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProposalWait {
    /// The replica is not waiting for a proposal.
    Idle,
    /// The replica has been waiting for this view's proposal since the given time.
    Awaited(View, Millis),
    /// The replica abandoned this view, so a late proposal for it is not counted.
    Missed(View),
}

/// A vote cast by this replica, and the peers whose matching votes are still outstanding.
#[derive(Clone)]
struct VoteRound {
    vote_key: VoteKey,
    since: Millis,
    awaited: Vec<ReplicaIndex>,
}

/// A received message, reduced to what the observer needs.
#[derive(Clone, Copy)]
pub(crate) enum ObservedMessage {
    Batch,
    /// A vote cast by the message's sender.
    Vote(VoteKey),
    /// The sender wants to move to the next view.
    GaveUp,
    Other,
}

impl ObservedMessage {
    /// Classifies a message from peer `from` for the conduct counters.
    pub(crate) fn from_message(from: ReplicaIndex, message: &Message) -> Self {
        // Only a vote needs the check below. Any other message is classified by its type alone.
        let (kind, vote) = match message {
            Message::Commands(_) => return Self::Batch,
            Message::Vote(vote) => (StatementKind::Vote, vote),
            Message::Pbft(PbftMessage::Commit(vote)) => (StatementKind::Commit, vote),
            Message::Pbft(PbftMessage::Prepare(vote)) => (StatementKind::Prepare, vote),
            // A PBFT proposal carries the primary's own prepare vote.
            Message::Pbft(PbftMessage::PrePrepare(proposal)) => (StatementKind::Prepare, &proposal.prepare),
            Message::Timeout(_) | Message::Pbft(PbftMessage::Suspicion(_) | PbftMessage::ViewChange(_)) => {
                return Self::GaveUp;
            }
            Message::Proposal(_)
            | Message::Certificates(_)
            | Message::BlockRequest(_)
            | Message::BlockResponse(_)
            | Message::CheckpointVote(_)
            | Message::Checkpoint(_)
            | Message::Gone(_)
            | Message::ChunkRequest(_)
            | Message::Chunks(_)
            | Message::Committed(_)
            | Message::Pbft(_) => return Self::Other,
        };
        // A vote that another replica relays shows nothing about the voter's own timing.
        if vote.voter == from {
            Self::Vote((kind, Slot::for_statement(kind, vote.view, vote.height)))
        } else {
            Self::Other
        }
    }
}

impl ConductObserver {
    pub(crate) fn new(me: ReplicaIndex, size: CommitteeSize, vote_timeout: Millis) -> Self {
        Self {
            me,
            vote_timeout,
            counts: ConductCounts::default(),
            proposal_wait: ProposalWait::Idle,
            rounds: VecDeque::new(),
            votes: vec![VecDeque::new(); size.replicas()],
            attendance: VoteAttendance::new(size.replicas()),
        }
    }

    pub(crate) const fn conduct_counts(&self) -> &ConductCounts {
        &self.counts
    }

    /// Updates a peer's conduct counters and attendance after one of its messages was handled (rule CONS-O1).
    /// `refused` is the reason if the message was rejected.
    pub(crate) fn record_message(
        &mut self,
        now: Millis,
        view_timeout: Millis,
        from: ReplicaIndex,
        received: ObservedMessage,
        refused: Option<InputRejection>,
    ) {
        // Only other members of the committee are observed.
        let is_member = from.as_usize() < self.votes.len();
        if from == self.me || !is_member {
            return;
        }
        let counter = if matches!(received, ObservedMessage::Batch) {
            ConductCounter::Batches
        } else {
            ConductCounter::Messages
        };
        self.counts.add(from, counter, 1);
        if let Some(refused) = refused {
            self.counts.add(from, refused.conduct_counter(), 1);
        }
        if matches!(received, ObservedMessage::GaveUp) {
            self.attendance.record_peer_abandoned_view(from);
        }
        // A vote that was rejected only for its timing still shows that the peer votes.
        if let ObservedMessage::Vote(vote_key) = received
            && !refused.is_some_and(InputRejection::proves_faulty_sender)
        {
            self.record_vote(now, view_timeout, from, vote_key);
        }
    }

    /// Records a peer's vote (rule CONS-O2). If this replica cast the same vote earlier and has been timing
    /// the peers since (a round), the delay is added to the peer's conduct counters.
    fn record_vote(&mut self, now: Millis, view_timeout: Millis, from: ReplicaIndex, vote_key: VoteKey) {
        let (_, slot) = vote_key;
        self.close_rounds(now);
        self.remember_vote(from, vote_key);
        self.attendance.record_vote(from, slot);
        let Some(round) = self.rounds.iter_mut().rfind(|round| round.vote_key == vote_key) else { return };
        let Some(index) = round.awaited.iter().position(|peer| *peer == from) else { return };
        let delay = elapsed(round.since, now);
        round.awaited.swap_remove(index);
        // `VotesAwaited` counts every timed vote, whether it is on time, late or withheld.
        self.counts.add(from, ConductCounter::VotesAwaited, 1);
        self.counts.add(from, ConductCounter::VoteDelayMs, delay.as_millis());
        self.counts.add(from, ConductCounter::VotesLate, is_late(delay, view_timeout).into());
    }

    /// Starts a round after this replica has voted, which measures how long each peer takes to cast the same
    /// vote (rule CONS-O2).
    pub(crate) fn start_timing_votes(&mut self, now: Millis, vote_key: VoteKey) {
        self.close_rounds(now);
        let (_, own_slot) = vote_key;
        // Expect a vote from each peer that has not voted in this slot or a later one.
        for (peer, votes) in (0..).map(ReplicaIndex::new).zip(&self.votes) {
            if peer != self.me && votes.iter().all(|(_, slot)| *slot < own_slot) {
                self.attendance.expect_vote(peer, own_slot, now);
            }
        }

        // Under load, only a sample of the rounds is timed, which bounds memory.
        if self.rounds.len() < MAX_TIMED_VOTE_ROUNDS {
            self.open_round(now, vote_key);
        }
    }

    /// Starts timing the peers that have not cast this vote yet, and counts the others as having no delay.
    fn open_round(&mut self, now: Millis, vote_key: VoteKey) {
        let peers = (0..).map(ReplicaIndex::new).zip(&self.votes).filter(|(peer, _)| *peer != self.me);
        let mut awaited = Vec::new();
        for (peer, votes) in peers {
            if votes.contains(&vote_key) {
                // `VotesAwaited` counts every sampled vote. This one arrived early, so it adds no delay.
                self.counts.add(peer, ConductCounter::VotesAwaited, 1);
            } else {
                awaited.push(peer);
            }
        }
        self.rounds.push_back(VoteRound { vote_key, since: now, awaited });
    }

    fn remember_vote(&mut self, peer: ReplicaIndex, vote_key: VoteKey) {
        let votes = &mut self.votes[peer.as_usize()];
        if votes.len() == REMEMBERED_VOTES {
            votes.pop_front();
        }
        votes.push_back(vote_key);
    }

    /// Closes the rounds (timings of the peers' votes) that have timed out, and counts their missing votes as
    /// both awaited and withheld. Every round stays open for the full timeout, so that fast and slow rounds
    /// are sampled equally.
    fn close_rounds(&mut self, now: Millis) {
        while let Some(round) =
            self.rounds.pop_front_if(|round| elapsed(round.since, now) >= self.vote_timeout)
        {
            for peer in round.awaited {
                self.counts.add(peer, ConductCounter::VotesAwaited, 1);
                self.counts.add(peer, ConductCounter::VotesWithheld, 1);
            }
        }
    }

    /// Records whether the replica is now waiting for a proposal in `view` (rule CONS-O3).
    pub(crate) fn update_proposal_wait(&mut self, now: Millis, view: View, is_waiting: bool) {
        self.proposal_wait = match self.proposal_wait {
            // This view's proposal already counts as withheld, and must not be counted twice.
            ProposalWait::Missed(missed) if missed == view => return,
            // The wait continues, so keep its start time.
            ProposalWait::Awaited(awaited, _) if awaited == view && is_waiting => return,
            ProposalWait::Idle | ProposalWait::Awaited(..) | ProposalWait::Missed(_) => {
                if is_waiting {
                    ProposalWait::Awaited(view, now)
                } else {
                    ProposalWait::Idle
                }
            }
        };
    }

    /// Ends the wait for this view's proposal, and counts the leader's turn as on time or late (rule
    /// CONS-O3). A proposal that this replica was not waiting for is on time. A turn that already counts as
    /// withheld is not counted again.
    pub(crate) fn record_proposal(
        &mut self,
        now: Millis,
        view_timeout: Millis,
        view: View,
        leader: ReplicaIndex,
    ) {
        let waited = match self.proposal_wait {
            // This view's proposal already counts as withheld.
            ProposalWait::Missed(missed) if missed == view => return,
            ProposalWait::Awaited(awaited, since) if awaited == view => elapsed(since, now),
            ProposalWait::Idle | ProposalWait::Awaited(..) | ProposalWait::Missed(_) => Millis::ZERO,
        };
        self.proposal_wait = ProposalWait::Idle;
        self.count_leader_turn(
            leader,
            is_late(waited, view_timeout).then_some(ConductCounter::ProposalsLate),
        );
    }

    /// Records that the replica has abandoned `view` (rule CONS-O3).
    pub(crate) fn abandon_view(&mut self, view: View, leader: ReplicaIndex) {
        self.attendance.record_view_failure();
        if matches!(self.proposal_wait, ProposalWait::Awaited(awaited, _) if awaited == view) {
            self.proposal_wait = ProposalWait::Missed(view);
            self.count_leader_turn(leader, Some(ConductCounter::ProposalsWithheld));
        }
    }

    fn count_leader_turn(&mut self, leader: ReplicaIndex, fault: Option<ConductCounter>) {
        if leader != self.me {
            if let Some(fault) = fault {
                self.counts.add(leader, fault, 1);
            }
            self.counts.add(leader, ConductCounter::ProposalsAwaited, 1);
        }
    }
}

const fn elapsed(since: Millis, now: Millis) -> Millis {
    Millis::new(now.as_millis().saturating_sub(since.as_millis()))
}

fn is_late(waited: Millis, view_timeout: Millis) -> bool {
    waited.times(2) > view_timeout
}

#[cfg(test)]
mod tests {
    use super::{ConductObserver, ObservedMessage};
    use crate::{InputRejection, Slot};
    use quorate_types::{CommitteeSize, ConductCounter, Millis, ReplicaIndex, StatementKind, View};

    const PEER: ReplicaIndex = ReplicaIndex::new(1);
    const VIEW_TIMEOUT: Millis = Millis::new(1_000);

    fn observer() -> ConductObserver {
        ConductObserver::new(
            ReplicaIndex::new(0),
            CommitteeSize::new(4).expect("four is a valid committee size"),
            VIEW_TIMEOUT,
        )
    }

    /// Tests CONS-O2. Each step is a time, a view, and whether the vote is this replica's.
    #[test]
    fn a_peer_vote_is_timed_against_the_local_vote_for_the_same_slot() {
        type Steps = &'static [(u64, u64, bool)];
        let cases: [(&str, Steps, [u64; 4]); 8] = [
            ("before the local vote", &[(0, 1, false), (5, 1, true)], [1, 0, 0, 0]),
            ("soon after, and again", &[(0, 1, true), (40, 1, false), (50, 1, false)], [1, 0, 0, 40]),
            ("out of order", &[(0, 1, true), (0, 2, true), (10, 2, false), (20, 1, false)], [2, 0, 0, 30]),
            ("just under the timer", &[(0, 1, true), (990, 1, false)], [1, 0, 1, 990]),
            ("after the timer", &[(0, 1, true), (1_000, 1, false)], [1, 1, 0, 0]),
            ("skipped", &[(0, 1, true), (10, 2, false), (1_000, 3, true)], [1, 1, 0, 0]),
            ("never", &[(0, 1, true), (10, 2, true), (2_000, 3, true)], [2, 2, 0, 0]),
            ("far ahead", &[(0, 999, false), (0, 1, true), (1_000, 2, true)], [1, 1, 0, 0]),
        ];
        for (name, steps, expected) in cases {
            let mut observer = observer();
            for (now, view, is_own) in steps {
                let (now, slot) =
                    (Millis::new(*now), (StatementKind::Vote, Slot::for_view(View::new(*view))));
                if *is_own {
                    observer.start_timing_votes(now, slot);
                } else {
                    observer.record_message(now, VIEW_TIMEOUT, PEER, ObservedMessage::Vote(slot), None);
                }
            }
            use ConductCounter::{VoteDelayMs, VotesAwaited, VotesLate, VotesWithheld};
            let counted = [VotesAwaited, VotesWithheld, VotesLate, VoteDelayMs];
            assert_eq!(
                counted.map(|counter| observer.conduct_counts().get(PEER, counter)),
                expected,
                "{name}"
            );
        }
    }

    /// Tests CONS-O3.
    #[test]
    fn a_proposal_counts_once_as_timely_late_or_withheld() {
        let mut observer = observer();
        for (view, gives_up, waited) in [(1, false, 500), (5, false, 501), (9, true, 1_200)] {
            let (view, began) = (View::new(view), Millis::from_secs(view));
            observer.update_proposal_wait(began, view, true);
            observer.update_proposal_wait(began.plus(Millis::new(400)), view, true);
            if gives_up {
                observer.abandon_view(view, PEER);
                observer.update_proposal_wait(began.plus(VIEW_TIMEOUT), view, true);
            }
            observer.record_proposal(began.plus(Millis::new(waited)), VIEW_TIMEOUT, view, PEER);
            observer.abandon_view(view, PEER);
        }
        use ConductCounter::{ProposalsAwaited, ProposalsLate, ProposalsWithheld};
        let counted = [ProposalsAwaited, ProposalsLate, ProposalsWithheld];
        assert_eq!(counted.map(|counter| observer.conduct_counts().get(PEER, counter)), [3, 1, 1]);
    }

    /// Tests CONS-O1.
    #[test]
    fn an_invalid_vote_counts_as_rejected_and_not_as_a_vote() {
        let (mut observer, slot) = (observer(), (StatementKind::Vote, Slot::for_view(View::new(1))));
        observer.start_timing_votes(Millis::ZERO, slot);
        observer.record_message(
            Millis::ZERO,
            VIEW_TIMEOUT,
            PEER,
            ObservedMessage::Vote(slot),
            Some(InputRejection::SecondVote),
        );
        let counted: Vec<_> = observer.conduct_counts().iter().map(|(_, counter, _)| counter).collect();
        assert_eq!(counted, [ConductCounter::Messages, ConductCounter::RefusedContradictions]);
    }
}
