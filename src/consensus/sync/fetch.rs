//! Fetches the missing blocks that lead up to a verified certificate (rules CONS-F1, CONS-F2). Decides which
//! peer to ask, and when to try the next one.

use super::checkpoint_offers::CheckpointOffers;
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

/// The number of consecutive missing or useless fetch responses at which a peer's backoff stops growing. At
/// that maximum, the round-robin over peers skips the peer 15 times.
const MAX_CONSECUTIVE_MISSES: u32 = 5;

pub(crate) type CertifiedBlock = (Arc<Block>, Verified<QuorumCertificate>);

#[derive(Clone, Debug, Default)]
pub(crate) struct BlockFetcher {
    active: Option<ActiveFetch>,
    /// The peer that was most recently asked for blocks. It is kept when a new fetch starts, as is the
    /// per-peer backoff in `backoffs`.
    last_asked: Option<ReplicaIndex>,
    backoffs: BTreeMap<ReplicaIndex, FetchBackoff>,
}

#[derive(Clone, Copy, Debug, Default)]
struct FetchBackoff {
    /// The number of consecutive missing or useless responses, capped at [`MAX_CONSECUTIVE_MISSES`].
    in_a_row: u32,
    /// How many times the peer is skipped in the round-robin before it is asked for blocks again.
    turns_to_skip: u32,
}

#[derive(Clone, Debug)]
struct ActiveFetch {
    target: Verified<QuorumCertificate>,
    /// The most recent request, or `None` if the next request is due.
    awaited: Option<PendingBlockRequest>,
    outstanding: BTreeMap<ReplicaIndex, OutstandingBlockRequests>,
    /// The number of block requests sent since a response last delivered a missing block.
    requests_without_progress: usize,
    /// The height of the highest block that peers have delivered in this fetch.
    reached: Option<Height>,
    /// The checkpoints offered by peers that have pruned the blocks.
    offers: CheckpointOffers,
}

/// The most recent block request. If the response is useless, the next peer is still not asked before this
/// request's deadline. Otherwise faulty peers could trigger requests as fast as they respond.
#[derive(Clone, Copy, Debug)]
struct PendingBlockRequest {
    peer: ReplicaIndex,
    answered: bool,
    deadline: Millis,
}

/// The unanswered requests to one peer. Late responses are always accepted. Otherwise the fetch could never
/// progress on a link where every response is late.
#[derive(Clone, Copy, Debug)]
struct OutstandingBlockRequests {
    newest: BlockRequest,
    /// The number of requests that the peer has not answered.
    unanswered: u32,
}

/// Returns the next of `peers` after `last_asked`, in round-robin order, that is not in backoff. Each peer
/// that is passed over uses up one of its turns to skip. If all are in backoff, their backoffs end and the
/// next one is returned. Returns `None` only if there are no peers.
fn choose_next_peer(
    peers: Vec<ReplicaIndex>,
    last_asked: Option<ReplicaIndex>,
    backoffs: &mut BTreeMap<ReplicaIndex, FetchBackoff>,
) -> Option<ReplicaIndex> {
    let is_after_last_asked = |peer: &ReplicaIndex| last_asked.is_none_or(|last| *peer > last);
    let (mut in_turn, wrapped_around): (Vec<_>, Vec<_>) = peers.into_iter().partition(is_after_last_asked);
    in_turn.extend(wrapped_around);
    for peer in &in_turn {
        match backoffs.get_mut(peer) {
            Some(backoff) if backoff.turns_to_skip > 0 => backoff.turns_to_skip -= 1,
            Some(_) | None => return Some(*peer),
        }
    }
    // Every peer is in backoff, for example after a local outage, so treat them all equally again.
    backoffs.clear();
    in_turn.first().copied()
}

impl BlockFetcher {
    /// Sets the fetch target to this certified block, unless the current target is at least as high.
    pub(crate) fn set_target(&mut self, target: &Verified<QuorumCertificate>) {
        match &mut self.active {
            // Keep the pending request and its deadline. Otherwise an unresponsive peer would be asked
            // forever while new certificates keep arriving.
            Some(active) if target_slot(&active.target) < target_slot(target) => {
                active.target = target.clone();
            }
            Some(_) => {}
            None => {
                self.active = Some(ActiveFetch {
                    target: target.clone(),
                    awaited: None,
                    outstanding: BTreeMap::new(),
                    requests_without_progress: 0,
                    reached: None,
                    offers: CheckpointOffers::default(),
                });
            }
        }
    }

    /// Returns the certificate of the block that is being fetched.
    pub(crate) fn target(&self) -> Option<&Verified<QuorumCertificate>> {
        self.active.as_ref().map(|active| &active.target)
    }

    pub(crate) fn clear_target(&mut self) {
        self.active = None;
    }

    /// Returns the next request for blocks above `committed` and the peer to send it to, if a request is due.
    /// Requests go round-robin to the peers that signed the target block's certificate. A peer that failed to
    /// answer its recent requests is skipped for a while.
    pub(crate) fn next_request(
        &mut self,
        me: ReplicaIndex,
        committed: Height,
        now: Millis,
    ) -> Option<(ReplicaIndex, BlockRequest)> {
        let active = self.active.as_ref()?;
        match active.awaited {
            Some(awaited) if awaited.deadline > now => return None,
            // The deadline has passed without a response.
            Some(PendingBlockRequest { peer, answered: false, .. }) => self.record_failed_request(peer),
            Some(_) | None => {}
        }
        let active = self.active.as_mut()?;
        let target = active.target.get();
        let signers: Vec<_> =
            target.signatures.iter().map(|(signer, _)| *signer).filter(|signer| *signer != me).collect();
        let passes_over_peers =
            u32::try_from(active.requests_without_progress / signers.len().max(1)).unwrap_or(u32::MAX);
        let peer = choose_next_peer(signers, self.last_asked, &mut self.backoffs)?;
        self.last_asked = Some(peer);
        // Continue above the blocks already received, even if none is committed yet. A block is committed by
        // its certified child, which may not fit into the same response. If the received blocks already reach
        // the target's height, they are on another fork, so start again from the committed height.
        let reached = active.reached.filter(|reached| *reached < target.height);
        let above = reached.unwrap_or_default().max(committed);
        let request = BlockRequest { target: target.block, target_height: target.height, above };

        // CONS-F2: the deadline doubles with each fruitless pass over the peers, in case the network is slow.
        let timeout = FETCH_DEADLINE.times(1 << passes_over_peers.min(MAX_FETCH_DOUBLINGS));
        active.awaited = Some(PendingBlockRequest { peer, answered: false, deadline: now.plus(timeout) });
        // A late response to an earlier request is still accepted, so count the requests to each peer.
        let unanswered =
            active.outstanding.get(&peer).map_or(0, |outstanding| outstanding.unanswered).saturating_add(1);
        active.outstanding.insert(peer, OutstandingBlockRequests { newest: request, unanswered });
        active.requests_without_progress += 1;
        Some((peer, request))
    }

    /// Records that a peer did not respond in time, or that its response was useless.
    pub(crate) fn record_failed_request(&mut self, peer: ReplicaIndex) {
        let backoff = self.backoffs.entry(peer).or_default();
        backoff.in_a_row = MAX_CONSECUTIVE_MISSES.min(backoff.in_a_row + 1);
        // The first miss has no penalty, because an honest peer rate-limits its responses and ignores
        // requests that come too soon.
        backoff.turns_to_skip = (1 << (backoff.in_a_row - 1)) - 1;
    }

    /// Records a peer's response to a block request, and returns whether a request to that peer was
    /// outstanding. Only one response is accepted per request.
    pub(crate) fn record_response(&mut self, from: ReplicaIndex) -> bool {
        let Some(active) = &mut self.active else { return false };
        let Some(OutstandingBlockRequests { unanswered, .. }) = active.outstanding.get_mut(&from) else {
            return false;
        };
        if *unanswered == 0 {
            return false;
        }
        *unanswered -= 1;
        if let Some(awaited) = active.awaited.as_mut().filter(|awaited| awaited.peer == from) {
            awaited.answered = true;
        }
        true
    }

    /// Returns whether `request` is the latest request to this peer and a response is still outstanding.
    pub(crate) fn is_awaiting_response(&self, from: ReplicaIndex, request: &BlockRequest) -> bool {
        let outstanding = self.active.as_ref().and_then(|active| active.outstanding.get(&from));
        outstanding.is_some_and(|outstanding| outstanding.unanswered > 0 && outstanding.newest == *request)
    }

    /// Records that a peer delivered missing blocks up to height `reached`, so that the next peer is asked
    /// for the rest immediately. Peers rotate, so a slow one cannot set the pace.
    pub(crate) fn record_progress(&mut self, from: ReplicaIndex, reached: Height) {
        self.backoffs.remove(&from);
        if let Some(active) = self.active.as_mut() {
            active.awaited = None;
            active.requests_without_progress = 0;
            active.reached = Some(reached);
            active.offers.withdraw_offer(from);
        }
    }

    /// Records a response that contained only blocks that this replica already has. `last_height` is the
    /// height of the response's last block. If no earlier response reached that height, the next request asks
    /// for the blocks above it. Otherwise the request counts as failed, if it is the latest one.
    pub(crate) fn record_no_new_blocks(&mut self, from: ReplicaIndex, last_height: Option<Height>) {
        let Some(active) = self.active.as_mut() else { return };
        let reaches_further =
            last_height.is_some_and(|height| active.reached.is_none_or(|reached| height > reached));
        if reaches_further {
            active.reached = last_height;
        } else if active.awaited.is_some_and(|awaited| awaited.peer == from) {
            // Only penalize the latest request. Another peer may have overtaken a late response, and its
            // sender was already charged a miss.
            self.record_failed_request(from);
        }
    }

    /// Records a response that is not a certified extension of the local chain. The blocks received so far
    /// may be on the wrong fork, so the next request starts from the newest committed block again.
    pub(crate) fn record_invalid_chain(&mut self, from: ReplicaIndex) {
        self.record_failed_request(from);
        if let Some(active) = self.active.as_mut() {
            active.reached = None;
        }
    }

    /// Records that a peer has pruned the requested blocks and offers `checkpoint` instead. Once f + 1 peers
    /// have offered checkpoints, returns the checkpoint whose snapshot this replica should download (rule
    /// CONS-K4).
    pub(crate) fn record_pruned(
        &mut self,
        from: ReplicaIndex,
        checkpoint: Verified<StableCheckpoint>,
        committed: Height,
        one_honest: usize,
    ) -> Option<Verified<StableCheckpoint>> {
        let offers = &mut self.active.as_mut()?.offers;
        offers.record_offer(from, checkpoint);
        offers.highest_trusted_checkpoint(committed, one_honest).cloned()
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        let active = self.active.as_ref()?;
        active.awaited.map(|awaited| awaited.deadline)
    }
}

/// Returns the view and height of the certified block to fetch. Both are needed, because in PBFT one view
/// spans many heights.
fn target_slot(target: &Verified<QuorumCertificate>) -> Slot {
    Slot { view: target.get().view, height: target.get().height }
}

#[cfg(test)]
mod tests {
    use super::BlockFetcher;
    use crate::{
        Checkpoint, CheckpointCertificate, QuorumCertificate, StableCheckpoint, StateSnapshot, Verified,
        limits::FETCH_DEADLINE,
    };
    use quorate_types::{Digest, Height, Millis, ReplicaIndex, SecretKey, View};

    const LOCAL_REPLICA: ReplicaIndex = ReplicaIndex::new(6);

    /// The value of f + 1 for seven replicas.
    const F_PLUS_ONE: usize = 3;

    fn qc(height: u64) -> QuorumCertificate {
        let signature = SecretKey::from_seed(&[1; 32]).sign(b"any");
        let signatures = (0..5).map(|index| (ReplicaIndex::new(index), signature)).collect();
        let (height, view) = (Height::new(height), View::new(height));
        QuorumCertificate { view, height, block: Digest::of(b"block"), signatures }
    }

    fn checkpoint(height: u64) -> Verified<StableCheckpoint> {
        let QuorumCertificate { view, height, block, .. } = qc(height);
        let state = StateSnapshot::from_bytes(b"state").expect("small").id();
        let checkpoint = Checkpoint { height, view, block, state };
        let certificate = CheckpointCertificate { checkpoint, signatures: Vec::new() };
        Verified::new_unchecked(StableCheckpoint { certificate, qc: qc(height.number()) })
    }

    /// Simulates a block fetch of up to `asked` requests. Returns the height of the checkpoint that the
    /// fetcher decides to download instead of blocks, if any.
    ///
    /// `names` has one entry per peer: the height of the checkpoint that the peer offers, or `None` if the
    /// peer sends the next block.
    fn chosen_checkpoint_height(names: [Option<u64>; 5], asked: usize) -> Option<u64> {
        let mut fetch = BlockFetcher::default();
        fetch.set_target(&Verified::new_unchecked(qc(1_000)));
        let (mut now, mut committed) = (Millis::ZERO, Height::ZERO);
        for _ in 0..asked {
            let (peer, request) =
                fetch.next_request(LOCAL_REPLICA, committed, now).expect("a request is due");
            assert!(fetch.is_awaiting_response(peer, &request));
            assert!(
                fetch.record_response(peer) && !fetch.is_awaiting_response(peer, &request),
                "each request admits one response"
            );
            match names[peer.as_usize()] {
                Some(height) => {
                    let target = fetch.record_pruned(peer, checkpoint(height), committed, F_PLUS_ONE);
                    if let Some(target) = target {
                        return Some(target.get().height().number());
                    }
                    now = now.plus(FETCH_DEADLINE);
                }
                None => {
                    committed = committed.next();
                    fetch.record_progress(peer, committed);
                }
            }
        }
        None
    }

    #[test]
    fn f_peers_that_trickle_blocks_cannot_cancel_honest_checkpoint_offers() {
        // Faulty peers keep delivering single blocks between the honest responses.
        assert_eq!(chosen_checkpoint_height([Some(512), None, Some(512), None, Some(512)], 5), Some(512));
        assert_eq!(chosen_checkpoint_height([None, Some(512), None, Some(512), Some(512)], 5), Some(512));
        assert_eq!(
            chosen_checkpoint_height([Some(512), None, Some(512), None, None], 500),
            None,
            "offers from only f peers are not trusted"
        );
    }

    #[test]
    fn an_unresponsive_peer_is_backed_off_until_it_delivers_blocks_again() {
        let mut fetch = BlockFetcher::default();
        let silent = ReplicaIndex::new(2);
        let mut now = Millis::ZERO;
        let mut asked = |rounds: usize, answers: bool| {
            fetch.set_target(&Verified::new_unchecked(qc(1_000)));
            let mut asked = 0;
            for _ in 0..rounds * 5 {
                let (peer, _) =
                    fetch.next_request(LOCAL_REPLICA, Height::ZERO, now).expect("a request is due");
                asked += usize::from(peer == silent);
                if peer != silent || answers {
                    assert!(fetch.record_response(peer));
                    fetch.record_progress(peer, Height::new(1));
                }
                now = now.plus(FETCH_DEADLINE);
            }
            fetch.clear_target();
            asked
        };
        assert!((3..=6).contains(&asked(20, false)), "the peer is asked in its turns 1, 2, 4, 8 and 16");
        assert!(asked(40, true) > 20, "the peer is asked regularly again after its skipped turns");
        assert_eq!(asked(20, true), 20);
    }

    /// Simulates a link on which every response takes longer than the request timeout.
    #[test]
    fn late_responses_are_still_accepted() {
        for delay in [2, 3, 7].map(|deadlines| FETCH_DEADLINE.times(deadlines)) {
            let mut fetch = BlockFetcher::default();
            fetch.set_target(&Verified::new_unchecked(qc(1_000)));
            let (mut now, mut reached) = (Millis::ZERO, Height::ZERO);
            let mut coming = std::collections::VecDeque::new();
            for _ in 0..40 {
                if let Some((peer, request)) = fetch.next_request(LOCAL_REPLICA, Height::ZERO, now) {
                    coming.push_back((now.plus(delay), peer, request.above.next()));
                }
                while let Some((_, peer, height)) = coming.front().copied().filter(|(at, ..)| *at <= now) {
                    coming.pop_front();
                    if fetch.record_response(peer) && height > reached {
                        fetch.record_progress(peer, height);
                        reached = height;
                    }
                }
                now = now.plus(FETCH_DEADLINE);
            }
            assert!(reached >= Height::new(4), "{reached:?} after {delay:?} each");
        }
    }

    #[test]
    fn requests_back_off_with_each_round_without_progress() {
        let mut fetch = BlockFetcher::default();
        fetch.set_target(&Verified::new_unchecked(qc(1_000)));
        let (mut now, mut asked) = (Millis::ZERO, Vec::new());
        while asked.len() < 25 {
            if fetch.next_request(LOCAL_REPLICA, Height::ZERO, now).is_some() {
                asked.push(now);
            }
            now = now.plus(FETCH_DEADLINE);
        }
        let waited = |request: usize| asked[request + 1].as_millis() - asked[request].as_millis();
        assert_eq!(
            [0, 4, 5, 10, 15, 20].map(waited),
            [1, 1, 2, 4, 8, 8].map(|times| times * FETCH_DEADLINE.as_millis())
        );
        fetch.record_progress(ReplicaIndex::new(0), Height::new(1));
        assert!(
            fetch.next_request(LOCAL_REPLICA, Height::ZERO, now).is_some(),
            "progress makes the next request due immediately"
        );
        assert_eq!(fetch.deadline(), Some(now.plus(FETCH_DEADLINE)));
    }

    /// No peer is skipped forever, because it may be the only one that has the blocks.
    #[test]
    fn every_peer_is_asked_if_none_responds() {
        let mut fetch = BlockFetcher::default();
        fetch.set_target(&Verified::new_unchecked(qc(1_000)));
        let mut now = Millis::ZERO;
        let mut asked = std::collections::BTreeSet::new();
        for _ in 0..200 {
            let (peer, _) = fetch.next_request(LOCAL_REPLICA, Height::ZERO, now).expect("a request is due");
            asked.insert(peer);
            now = fetch.deadline().expect("an answer is awaited");
        }
        assert_eq!(asked.len(), 5);
    }

    #[test]
    fn delivering_blocks_withdraws_a_peers_checkpoint_offer() {
        let mut fetch = BlockFetcher::default();
        fetch.set_target(&Verified::new_unchecked(qc(1_000)));
        let mut gone = |index, helped: &[u16]| {
            for by in helped {
                fetch.record_progress(ReplicaIndex::new(*by), Height::new(1));
            }
            fetch.record_pruned(ReplicaIndex::new(index), checkpoint(512), Height::ZERO, F_PLUS_ONE).is_some()
        };
        assert!(!gone(0, &[]) && !gone(1, &[]));
        assert!(!gone(2, &[1]), "only two of the three required offers remain");
        assert!(gone(1, &[]));
    }

    #[test]
    fn the_chosen_checkpoint_is_above_the_committed_height_and_no_higher_than_an_honest_offer() {
        assert_eq!(chosen_checkpoint_height([Some(768), Some(256), Some(512), None, None], 5), Some(256));
        assert_eq!(chosen_checkpoint_height([Some(768), Some(256), None, None, Some(512)], 5), Some(256));
        // A checkpoint at or below the committed height is useless.
        assert_eq!(chosen_checkpoint_height([Some(768), Some(1), None, None, Some(512)], 5), None);
    }
}
