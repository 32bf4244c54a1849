//! Fetching blocks below a verified certificate (rules CONS-F1, CONS-F2): whom to ask, and when to ask the next.

use super::named::Named;
use crate::{
    chain::block::Block,
    checkpoints::checkpoint::StableCheckpoint,
    limits::{FETCH_DEADLINE, MAX_FETCH_DOUBLINGS},
    message::BlockRequest,
    voting::{
        certificate::{QuorumCertificate, Verified},
        slot::Slot,
    },
};
use quorate_types::{Height, Millis, ReplicaIndex};
use std::{collections::BTreeMap, sync::Arc};

/// After how many misses in a row a peer loses no more turns for a further one: 15 by then.
const MOST_MISSES: u32 = 5;

/// A fetched block with its verified certificate.
pub(crate) type CertifiedBlock = (Arc<Block>, Verified<QuorumCertificate>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Fetch {
    wanted: Option<Wanted>,
    /// Who was asked last, and the peers whose newest answers were missing or false: both outlive what is wanted.
    asked: Option<ReplicaIndex>,
    misses: BTreeMap<ReplicaIndex, Misses>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Misses {
    /// How many in a row, up to [`MOST_MISSES`].
    in_a_row: u32,
    /// How many of its next turns are others'.
    turns_lost: u32,
}

#[derive(Clone, Debug)]
struct Wanted {
    target: Verified<QuorumCertificate>,
    /// Who was asked last; `None` when the next request is due.
    awaited: Option<Awaited>,
    owed: BTreeMap<ReplicaIndex, Owed>,
    /// How many requests there were since an answer helped.
    in_vain: usize,
    /// Up to which height useful answers have brought blocks.
    reached: Option<Height>,
    /// What was named by those who no longer have the blocks.
    named: Named,
}

/// Who was asked. The next peer is asked at the deadline, answered or not: otherwise peers whose answers do not help
/// would be asked again as fast as they answer.
#[derive(Clone, Copy, Debug)]
struct Awaited {
    peer: ReplicaIndex,
    answered: bool,
    deadline: Millis,
}

/// What a peer was asked for. However late an answer comes, it is taken: otherwise over lines on which every answer is late, none
/// ever would be.
#[derive(Clone, Copy, Debug)]
struct Owed {
    newest: BlockRequest,
    /// One for each request that it has not answered.
    answers: u32,
}

impl Fetch {
    /// Wants the chain up to this certified block, when it is higher than what is wanted already.
    pub(crate) fn want(&mut self, target: &Verified<QuorumCertificate>) {
        match &mut self.wanted {
            // Who was asked, and until when, stays: otherwise a peer that never answers would be asked for ever while
            // certificates keep coming.
            Some(wanted) if slot(&wanted.target) < slot(target) => wanted.target = target.clone(),
            Some(_) => {}
            None => {
                self.wanted = Some(Wanted {
                    target: target.clone(),
                    awaited: None,
                    owed: BTreeMap::new(),
                    in_vain: 0,
                    reached: None,
                    named: Named::default(),
                });
            }
        }
    }

    /// The wanted certificate.
    pub(crate) fn target(&self) -> Option<&Verified<QuorumCertificate>> {
        self.wanted.as_ref().map(|wanted| &wanted.target)
    }

    pub(crate) fn done(&mut self) {
        self.wanted = None;
    }

    /// Whom to ask now for the blocks above what is committed: a signer of the certificate, each in turn, never
    /// oneself. A peer that missed its last turns loses some of the next.
    pub(crate) fn next_request(
        &mut self,
        me: ReplicaIndex,
        committed: Height,
        now: Millis,
    ) -> Option<(ReplicaIndex, BlockRequest)> {
        let wanted = self.wanted.as_ref()?;
        match wanted.awaited {
            Some(awaited) if awaited.deadline > now => return None,
            Some(Awaited { peer, answered: false, .. }) => self.missed(peer),
            Some(_) | None => {}
        }
        let wanted = self.wanted.as_mut()?;
        let target = wanted.target.get();
        let signers: Vec<_> =
            target.signatures.iter().map(|(signer, _)| *signer).filter(|signer| *signer != me).collect();
        let rounds = u32::try_from(wanted.in_vain / signers.len().max(1)).unwrap_or(u32::MAX);
        let (before, after): (Vec<_>, Vec<_>) =
            signers.into_iter().partition(|signer| Some(*signer) <= self.asked);
        let in_turn = || after.iter().chain(&before).copied();
        let may_help = |peer: &ReplicaIndex| match self.misses.get_mut(peer) {
            Some(Misses { turns_lost: lost @ 1.., .. }) => {
                *lost -= 1;
                false
            }
            Some(_) | None => true,
        };
        let peer = in_turn().find(may_help).or_else(|| {
            // Where all have lost their turn, as after an outage of one's own, none is worse than another.
            self.misses.clear();
            in_turn().next()
        })?;
        self.asked = Some(peer);
        // Nothing of what useful answers brought may be committed yet: a block is committed by its certified child,
        // which may not fit into the same answer.
        // Where they reached the target's height, it was by another block.
        let reached = wanted.reached.filter(|reached| *reached < target.height);
        let above = reached.unwrap_or_default().max(committed);
        let request = BlockRequest { target: target.block, target_height: target.height, above };
        let patience = FETCH_DEADLINE.times(1 << rounds.min(MAX_FETCH_DOUBLINGS));
        wanted.awaited = Some(Awaited { peer, answered: false, deadline: now.plus(patience) });
        let answers = wanted.owed.get(&peer).map_or(0, |owed| owed.answers).saturating_add(1);
        wanted.owed.insert(peer, Owed { newest: request, answers });
        wanted.in_vain += 1;
        Some((peer, request))
    }

    /// A peer did not answer in time, or what it gave is of no use.
    pub(crate) fn missed(&mut self, peer: ReplicaIndex) {
        let misses = self.misses.entry(peer).or_default();
        misses.in_a_row = MOST_MISSES.min(misses.in_a_row + 1);
        // The first costs nothing: an honest peer paces its answers, and says nothing to whoever asks too soon.
        misses.turns_lost = (1 << (misses.in_a_row - 1)) - 1;
    }

    /// Takes an answer: whether this peer owed one. Only one is taken for each request.
    pub(crate) fn answered(&mut self, from: ReplicaIndex) -> bool {
        let Some(wanted) = &mut self.wanted else { return false };
        let Some(owed) = wanted.owed.get_mut(&from).filter(|owed| owed.answers > 0) else { return false };
        owed.answers -= 1;
        if let Some(awaited) = wanted.awaited.as_mut().filter(|awaited| awaited.peer == from) {
            awaited.answered = true;
        }
        true
    }

    /// Whether this is what the peer was asked for last, and it owes an answer.
    pub(crate) fn awaits(&self, from: ReplicaIndex, request: &BlockRequest) -> bool {
        let owed = self.wanted.as_ref().and_then(|wanted| wanted.owed.get(&from));
        owed.is_some_and(|owed| owed.answers > 0 && owed.newest == *request)
    }

    /// A peer's answer brought blocks that were missing, up to this height: the next peer is asked for the next
    /// part, at once. Every peer has its turn, so that a slow one cannot set the pace.
    pub(crate) fn helped(&mut self, from: ReplicaIndex, reached: Height) {
        self.misses.remove(&from);
        if let Some(wanted) = self.wanted.as_mut() {
            wanted.awaited = None;
            wanted.in_vain = 0;
            wanted.reached = Some(reached);
            wanted.named.helped(from);
        }
    }

    /// A peer's answer brought nothing new. If it leads further all the same, up to this height, the next peer is asked for what
    /// follows, in its time.
    pub(crate) fn brought_nothing(&mut self, from: ReplicaIndex, leads_to: Option<Height>) {
        let Some(wanted) = self.wanted.as_mut() else { return };
        if leads_to > wanted.reached {
            wanted.reached = leads_to;
        } else if wanted.awaited.is_some_and(|awaited| awaited.peer == from) {
            // A late answer may have been forestalled, and its peer has had its miss.
            self.missed(from);
        }
    }

    /// A peer's answer is not a certified chain above what is here. Perhaps that is not part of the wanted one: the next request
    /// starts at the newest committed block again.
    pub(crate) fn is_broken(&mut self, from: ReplicaIndex) {
        self.missed(from);
        if let Some(wanted) = self.wanted.as_mut() {
            wanted.reached = None;
        }
    }

    /// A peer's awaited answer was that it no longer has the blocks, and this checkpoint instead. Gives where to begin once
    /// an honest peer is among those who said so (rule CONS-K4).
    pub(crate) fn gone(
        &mut self,
        from: ReplicaIndex,
        checkpoint: Verified<StableCheckpoint>,
        committed: Height,
        one_honest: usize,
    ) -> Option<Verified<StableCheckpoint>> {
        let named = &mut self.wanted.as_mut()?.named;
        named.name(from, checkpoint);
        named.sure(committed, one_honest).cloned()
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        let wanted = self.wanted.as_ref()?;
        wanted.awaited.map(|awaited| awaited.deadline)
    }
}

/// In PBFT one view has many heights.
fn slot(target: &Verified<QuorumCertificate>) -> Slot {
    Slot { view: target.get().view, height: target.get().height }
}

#[cfg(test)]
mod tests {
    use super::Fetch;
    use crate::{
        Checkpoint, CheckpointCertificate, QuorumCertificate, Snapshot, StableCheckpoint, Verified,
        limits::FETCH_DEADLINE,
    };
    use quorate_types::{Digest, Height, Millis, ReplicaIndex, SecretKey, View};

    const ME: ReplicaIndex = ReplicaIndex::new(6);

    /// f + 1 of seven.
    const ONE_HONEST: usize = 3;

    fn qc(height: u64) -> QuorumCertificate {
        let signature = SecretKey::from_seed(&[1; 32]).sign(b"any");
        let signatures = (0..5).map(|place| (ReplicaIndex::new(place), signature)).collect();
        let (height, view) = (Height::new(height), View::new(height));
        QuorumCertificate { view, height, block: Digest::of(b"block"), signatures }
    }

    fn checkpoint(height: u64) -> Verified<StableCheckpoint> {
        let QuorumCertificate { view, height, block, .. } = qc(height);
        let state = Snapshot::of(b"state").expect("small").id();
        let checkpoint = Checkpoint { height, view, block, state };
        let certificate = CheckpointCertificate { checkpoint, signatures: Vec::new() };
        Verified::vouch(StableCheckpoint { certificate, qc: qc(height.number()) })
    }

    /// What a fetch far below a certificate begins at when the peers answer in turn as they are asked: with a checkpoint
    /// at the height that is given for a peer, or with the next block.
    fn begins_at(names: [Option<u64>; 5], asked: usize) -> Option<u64> {
        let mut fetch = Fetch::default();
        fetch.want(&Verified::vouch(qc(1_000)));
        let (mut now, mut committed) = (Millis::ZERO, Height::ZERO);
        for _ in 0..asked {
            let (peer, request) = fetch.next_request(ME, committed, now).expect("a request is due");
            assert!(fetch.awaits(peer, &request));
            assert!(fetch.answered(peer) && !fetch.awaits(peer, &request), "one answer each");
            match names[peer.as_usize()] {
                Some(height) => {
                    let target = fetch.gone(peer, checkpoint(height), committed, ONE_HONEST);
                    if let Some(target) = target {
                        return Some(target.get().height().number());
                    }
                    now = now.plus(FETCH_DEADLINE);
                }
                None => {
                    committed = committed.next();
                    fetch.helped(peer, committed);
                }
            }
        }
        None
    }

    #[test]
    fn f_peers_that_give_a_block_each_time_unsay_nothing_that_honest_ones_said() {
        // Between any two honest answers but two there is a block, for ever.
        assert_eq!(begins_at([Some(512), None, Some(512), None, Some(512)], 5), Some(512));
        assert_eq!(begins_at([None, Some(512), None, Some(512), Some(512)], 5), Some(512));
        assert_eq!(
            begins_at([Some(512), None, Some(512), None, None], 500),
            None,
            "f alone are not believed"
        );
    }

    #[test]
    fn who_does_not_answer_is_asked_ever_more_rarely_and_again_as_often_once_it_helps() {
        let mut fetch = Fetch::default();
        let silent = ReplicaIndex::new(2);
        let mut now = Millis::ZERO;
        let mut asked = |rounds: usize, answers: bool| {
            fetch.want(&Verified::vouch(qc(1_000)));
            let mut asked = 0;
            for _ in 0..rounds * 5 {
                let (peer, _) = fetch.next_request(ME, Height::ZERO, now).expect("a request is due");
                asked += usize::from(peer == silent);
                if peer != silent || answers {
                    assert!(fetch.answered(peer));
                    fetch.helped(peer, Height::new(1));
                }
                now = now.plus(FETCH_DEADLINE);
            }
            fetch.done();
            asked
        };
        assert!((3..=6).contains(&asked(20, false)), "in its turns 1, 2, 4, 8 and 16");
        assert!(asked(40, true) > 20, "at once after the turns that it has lost");
        assert_eq!(asked(20, true), 20);
    }

    /// A line on which every answer takes longer than a request waits.
    #[test]
    fn answers_that_are_always_late_are_taken_all_the_same() {
        for delay in [2, 3, 7].map(|deadlines| FETCH_DEADLINE.times(deadlines)) {
            let mut fetch = Fetch::default();
            fetch.want(&Verified::vouch(qc(1_000)));
            let (mut now, mut reached) = (Millis::ZERO, Height::ZERO);
            let mut coming = std::collections::VecDeque::new();
            for _ in 0..40 {
                if let Some((peer, request)) = fetch.next_request(ME, Height::ZERO, now) {
                    coming.push_back((now.plus(delay), peer, request.above.next()));
                }
                while let Some((_, peer, height)) = coming.front().copied().filter(|(at, ..)| *at <= now) {
                    coming.pop_front();
                    if fetch.answered(peer) && height > reached {
                        fetch.helped(peer, height);
                        reached = height;
                    }
                }
                now = now.plus(FETCH_DEADLINE);
            }
            assert!(reached >= Height::new(4), "{reached:?} after {delay:?} each");
        }
    }

    #[test]
    fn while_nothing_helps_requests_become_rarer_with_each_round() {
        let mut fetch = Fetch::default();
        fetch.want(&Verified::vouch(qc(1_000)));
        let (mut now, mut asked) = (Millis::ZERO, Vec::new());
        while asked.len() < 25 {
            if fetch.next_request(ME, Height::ZERO, now).is_some() {
                asked.push(now);
            }
            now = now.plus(FETCH_DEADLINE);
        }
        let waited = |request: usize| asked[request + 1].as_millis() - asked[request].as_millis();
        assert_eq!(
            [0, 4, 5, 10, 15, 20].map(waited),
            [1, 1, 2, 4, 8, 8].map(|times| times * FETCH_DEADLINE.as_millis())
        );
        fetch.helped(ReplicaIndex::new(0), Height::new(1));
        assert!(fetch.next_request(ME, Height::ZERO, now).is_some(), "at once");
        assert_eq!(fetch.deadline(), Some(now.plus(FETCH_DEADLINE)));
    }

    /// With one peer left that could help, nobody is passed over for ever.
    #[test]
    fn where_nobody_answers_all_are_asked() {
        let mut fetch = Fetch::default();
        fetch.want(&Verified::vouch(qc(1_000)));
        let mut now = Millis::ZERO;
        let mut asked = std::collections::BTreeSet::new();
        for _ in 0..200 {
            let (peer, _) = fetch.next_request(ME, Height::ZERO, now).expect("a request is due");
            asked.insert(peer);
            now = fetch.deadline().expect("an answer is awaited");
        }
        assert_eq!(asked.len(), 5);
    }

    #[test]
    fn a_peer_that_gives_blocks_again_takes_back_what_it_said() {
        let mut fetch = Fetch::default();
        fetch.want(&Verified::vouch(qc(1_000)));
        let mut gone = |place, helped: &[u16]| {
            for by in helped {
                fetch.helped(ReplicaIndex::new(*by), Height::new(1));
            }
            fetch.gone(ReplicaIndex::new(place), checkpoint(512), Height::ZERO, ONE_HONEST).is_some()
        };
        assert!(!gone(0, &[]) && !gone(1, &[]));
        assert!(!gone(2, &[1]), "two of three");
        assert!(gone(1, &[]));
    }

    #[test]
    fn the_place_to_begin_is_no_higher_than_what_an_honest_peer_named_and_above_what_is_committed() {
        assert_eq!(begins_at([Some(768), Some(256), Some(512), None, None], 5), Some(256));
        assert_eq!(begins_at([Some(768), Some(256), None, None, Some(512)], 5), Some(256));
        // What is at the committed height or below it helps nobody.
        assert_eq!(begins_at([Some(768), Some(1), None, None, Some(512)], 5), None);
    }
}
