//! State transfer: tracks which chunks of a certified snapshot have been received, and which peer to ask for
//! the next (rule CONS-K4).
//!
//! This module does not verify certificates or send messages. Invariant: every stored chunk is the certified
//! chunk for its index, so no more data is stored than the certificate specifies.

use std::{collections::BTreeMap, sync::Arc};

use super::checkpoint_offers::CheckpointOffers;
use crate::{
    checkpoints::{checkpoint::StableCheckpoint, snapshot::StateSnapshot},
    limits::TRANSFER_DEADLINE,
    message::{ChunkRequest, ChunkResponse},
    voting::certificate::Verified,
};
use quorate_types::{CommitteeSize, Height, Millis, ReplicaIndex};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferProgress {
    pub height: Height,
    /// The number of chunks received.
    pub here: u32,
    /// The total number of chunks.
    pub chunks: u32,
    /// The peer that was asked last.
    pub from: Option<ReplicaIndex>,
}

#[derive(Clone, Debug)]
pub(crate) struct StateTransfer {
    me: ReplicaIndex,
    size: CommitteeSize,
    download: Option<SnapshotDownload>,
}

#[derive(Clone, Debug)]
struct SnapshotDownload {
    checkpoint: Verified<StableCheckpoint>,
    /// Whether the local state at this height has diverged. If so, the snapshot is needed even though the
    /// height is committed.
    replaces_diverged_state: bool,
    chunks: Vec<Option<Arc<[u8]>>>,
    peers: BTreeMap<ReplicaIndex, TransferPeerStats>,
    /// The most recent request, or `None` if the next request is due.
    awaited: Option<PendingChunkRequest>,
    /// The latest chunk request sent to each peer. An entry is removed when that peer delivers a missing
    /// chunk.
    open_requests: BTreeMap<ReplicaIndex, ChunkRequest>,
    asked_last: Option<ReplicaIndex>,
    /// The newer checkpoints offered by peers that have pruned this snapshot.
    offers: CheckpointOffers,
}

/// An outstanding request for snapshot chunks: the peer that it was sent to, and the deadline after which
/// another peer is asked.
#[derive(Clone, Copy, Debug)]
struct PendingChunkRequest {
    peer: ReplicaIndex,
    deadline: Millis,
}

/// The request and failure counts of one peer in a state transfer. The peer with the fewest failures is asked
/// next, and ties go to the one asked least often.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct TransferPeerStats {
    failures: u32,
    asked: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkResponseOutcome {
    /// At least one missing chunk was stored.
    Stored,
    /// The response contained no new chunks.
    NothingNew,
    /// The chunks were not requested from this peer.
    Unsolicited,
    /// A chunk does not match the certified snapshot.
    InvalidProof,
}

impl StateTransfer {
    pub(crate) const fn new(me: ReplicaIndex, size: CommitteeSize) -> Self {
        Self { me, size, download: None }
    }

    /// Starts downloading this checkpoint's snapshot, unless a transfer is already in progress.
    pub(crate) fn start_if_idle(
        &mut self,
        checkpoint: Verified<StableCheckpoint>,
        replaces_diverged_state: bool,
    ) {
        if self.download.is_none() {
            self.download = Some(SnapshotDownload::new(checkpoint, replaces_diverged_state));
        }
    }

    /// Cancels the transfer if the replica has already reached the checkpoint that is being downloaded, for
    /// example by fetching blocks. `committed` is the height of its newest committed block, and `stable` that
    /// of its newest stable checkpoint.
    pub(crate) fn cancel_if_obsolete(&mut self, committed: Height, stable: Height) {
        let is_obsolete = self.download.as_ref().is_some_and(|download| {
            let height = download.checkpoint.get().height();
            // Committing the height is not enough if the local state is wrong and must be replaced.
            height <= stable || (height <= committed && !download.replaces_diverged_state)
        });
        if is_obsolete {
            self.download = None;
        }
    }

    /// Returns how much of the snapshot has been downloaded, or `None` if no transfer is running.
    pub(crate) fn progress(&self) -> Option<TransferProgress> {
        let download = self.download.as_ref()?;
        let received_chunks = download.chunks.iter().flatten().count();
        Some(TransferProgress {
            height: download.checkpoint.get().height(),
            here: u32::try_from(received_chunks).unwrap_or(u32::MAX),
            chunks: download.checkpoint.get().checkpoint().state.chunk_count(),
            from: download.asked_last,
        })
    }

    /// Returns the next chunk request and the peer to send it to, if a request is due.
    pub(crate) fn next_request(&mut self, now: Millis) -> Option<(ReplicaIndex, ChunkRequest)> {
        let me = self.me;
        let size = self.size;
        let download = self.download.as_mut()?;
        match download.awaited {
            Some(awaited) if awaited.deadline > now => return None,
            // The peer did not respond in time.
            Some(awaited) => download.peers.entry(awaited.peer).or_default().failures += 1,
            None => {}
        }
        let first_missing = download.chunks.iter().position(Option::is_none)?;
        let replicas =
            (0..size.replicas()).filter_map(|index| u16::try_from(index).ok()).map(ReplicaIndex::new);
        let stats = |peer: &ReplicaIndex| download.peers.get(peer).copied().unwrap_or_default();
        // Ask the peer with the fewest failures, and among those the one that was asked least often.
        let peer = replicas.filter(|peer| *peer != me).min_by_key(|peer| (stats(peer), *peer))?;
        download.peers.entry(peer).or_default().asked += 1;
        download.asked_last = Some(peer);
        let checkpoint = download.checkpoint.get().checkpoint();
        let first = u32::try_from(first_missing).ok()?;
        let request = ChunkRequest { height: checkpoint.height, root: checkpoint.state.root(), first };
        download.awaited = Some(PendingChunkRequest { peer, deadline: now.plus(TRANSFER_DEADLINE) });
        download.open_requests.insert(peer, request);
        Some((peer, request))
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        self.download.as_ref()?.awaited.map(|awaited| awaited.deadline)
    }

    /// Verifies and stores the snapshot chunks in a peer's response. If any of them was missing, the next
    /// request becomes due immediately. Stops at the first invalid chunk, and keeps the valid ones before it.
    pub(crate) fn receive_chunks(
        &mut self,
        from: ReplicaIndex,
        answer: ChunkResponse,
    ) -> ChunkResponseOutcome {
        let Some(download) = self.download.as_mut() else { return ChunkResponseOutcome::Unsolicited };
        let checkpoint = *download.checkpoint.get().checkpoint();
        let is_for_this_snapshot =
            answer.height == checkpoint.height && answer.root == checkpoint.state.root();
        // `download.peers` lists the peers that were asked for this snapshot.
        if !is_for_this_snapshot || !download.peers.contains_key(&from) {
            return ChunkResponseOutcome::Unsolicited;
        }

        let mut outcome = ChunkResponseOutcome::NothingNew;
        for (offset, chunk) in (0..).zip(answer.chunks) {
            let Some(index) = answer.first.checked_add(offset) else { break };
            let slot = usize::try_from(index).ok().and_then(|index| download.chunks.get_mut(index));
            // Skip chunks that are out of range or already stored.
            let Some(slot) = slot.filter(|slot| slot.is_none()) else { continue };
            if !chunk.is_chunk_of(&checkpoint.state, index) {
                download.peers.entry(from).or_default().failures += 1;
                return ChunkResponseOutcome::InvalidProof;
            }
            *slot = Some(chunk.bytes);
            outcome = ChunkResponseOutcome::Stored;
        }
        if outcome == ChunkResponseOutcome::Stored {
            download.awaited = None;
            download.open_requests.remove(&from);
            // The peer still has this snapshot, so its offer of a newer one no longer counts.
            download.offers.withdraw_offer(from);
        }
        outcome
    }

    /// Records a response without chunks. Returns whether it matches the latest request to that peer, however
    /// old that request is.
    pub(crate) fn record_response_without_chunks(
        &mut self,
        from: ReplicaIndex,
        request: &ChunkRequest,
    ) -> bool {
        let Some(download) = &mut self.download else { return false };
        let is_open = download.open_requests.get(&from) == Some(request);
        if is_open {
            download.open_requests.remove(&from);
        }
        is_open
    }

    /// Records that a peer has pruned the snapshot that is being downloaded, and offers a newer checkpoint
    /// instead. Once f + 1 peers have offered one, the download switches to a newer checkpoint. The offers
    /// are kept after the switch, because that checkpoint may have been pruned too.
    pub(crate) fn record_pruned(&mut self, from: ReplicaIndex, newer: &Verified<StableCheckpoint>) {
        let Some(download) = self.download.as_mut() else { return };
        download.offers.record_offer(from, newer.clone());
        let height = download.checkpoint.get().height();
        if let Some(newer) =
            download.offers.highest_trusted_checkpoint(height, self.size.weak_quorum()).cloned()
        {
            let offers = std::mem::take(&mut download.offers);
            *download =
                SnapshotDownload { offers, ..SnapshotDownload::new(newer, download.replaces_diverged_state) };
        }
    }

    /// Returns the snapshot and ends the transfer, once all chunks have been received. If they do not add up
    /// to the certified snapshot, the transfer ends without one.
    pub(crate) fn take_completed_snapshot(&mut self) -> Option<(Verified<StableCheckpoint>, StateSnapshot)> {
        let download = self.download.as_ref()?;
        let chunks: Vec<_> = download.chunks.iter().flatten().cloned().collect();
        if chunks.len() < download.chunks.len() {
            return None;
        }
        let checkpoint = self.download.take()?.checkpoint;
        let snapshot = StateSnapshot::from_chunks(chunks).ok()?;
        // Every chunk has been verified, so the ID can only differ if a quorum signed the wrong byte count.
        (snapshot.id() == checkpoint.get().checkpoint().state).then_some((checkpoint, snapshot))
    }
}

impl SnapshotDownload {
    fn new(checkpoint: Verified<StableCheckpoint>, replaces_diverged_state: bool) -> Self {
        let chunks = checkpoint.get().checkpoint().state.chunk_count();
        Self {
            checkpoint,
            replaces_diverged_state,
            chunks: (0..chunks).map(|_| None).collect(),
            peers: BTreeMap::new(),
            awaited: None,
            open_requests: BTreeMap::new(),
            asked_last: None,
            offers: CheckpointOffers::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ChunkResponseOutcome, StateTransfer};
    use crate::{
        Checkpoint, CheckpointCertificate, ChunkRequest, ChunkResponse, ProvenChunk, QuorumCertificate,
        StableCheckpoint, StateSnapshot, Verified, limits::TRANSFER_DEADLINE,
    };
    use quorate_types::{
        CommitteeSize, Digest, Height, InclusionProof, Millis, ReplicaIndex, View, leaf_hash,
    };

    const LOCAL_REPLICA: ReplicaIndex = ReplicaIndex::new(0);

    fn snapshot() -> StateSnapshot {
        StateSnapshot::with_chunk_size(&(0..250).collect::<Vec<u8>>(), 40).expect("small")
    }

    fn checkpoint(height: u64) -> Verified<StableCheckpoint> {
        let (height, view, block) = (Height::new(height), View::new(height), Digest::of(b"block"));
        let checkpoint = Checkpoint { height, view, block, state: snapshot().id() };
        Verified::new_unchecked(StableCheckpoint {
            certificate: CheckpointCertificate { checkpoint, signatures: Vec::new() },
            qc: QuorumCertificate { view, height, block, signatures: Vec::new() },
        })
    }

    fn started_transfer() -> StateTransfer {
        let mut transfer = StateTransfer::new(LOCAL_REPLICA, CommitteeSize::new(4).expect("a committee"));
        transfer.start_if_idle(checkpoint(8), false);
        transfer
    }

    /// Returns an honest response with up to `chunks` chunks.
    fn honest_response(request: &ChunkRequest, chunks: usize) -> ChunkResponse {
        let snapshot = snapshot();
        let leaves: Vec<_> = snapshot.chunks().iter().map(|chunk| leaf_hash(chunk)).collect();
        let first = usize::try_from(request.first).expect("small");
        let chunks = (first..snapshot.chunks().len()).take(chunks).map(|index| ProvenChunk {
            bytes: std::sync::Arc::clone(&snapshot.chunks()[index]),
            proof: InclusionProof::build_for_leaf(&leaves, index).expect("the index is in range"),
        });
        ChunkResponse {
            height: request.height,
            root: request.root,
            first: request.first,
            chunks: chunks.collect(),
        }
    }

    fn invalid_response(request: &ChunkRequest) -> ChunkResponse {
        let mut answer = honest_response(request, 2);
        answer.chunks.swap(0, 1);
        answer
    }

    #[test]
    fn chunks_are_fetched_round_robin_and_form_the_certified_snapshot() {
        let mut transfer = started_transfer();
        let mut asked = Vec::new();
        while transfer.progress().is_some_and(|progress| progress.here < progress.chunks) {
            let (peer, request) = transfer.next_request(Millis::ZERO).expect("a chunk is missing");
            assert!(transfer.next_request(Millis::ZERO).is_none(), "one request at a time");
            assert_eq!(
                transfer.receive_chunks(peer, honest_response(&request, 2)),
                ChunkResponseOutcome::Stored
            );
            asked.push(peer.as_u16());
        }
        assert_eq!(asked, [1, 2, 3, 1]);
        let (of, whole) = transfer.take_completed_snapshot().expect("all chunks were received");
        assert_eq!((of, whole), (checkpoint(8), snapshot()));
        assert!(transfer.progress().is_none() && transfer.next_request(Millis::ZERO).is_none());
    }

    #[test]
    fn peers_that_send_invalid_chunks_or_time_out_are_asked_last_and_the_transfer_completes() {
        let mut transfer = started_transfer();
        let mut now = Millis::ZERO;
        let (mut asked, mut honest_answers) = (Vec::new(), 0);
        while transfer.take_completed_snapshot().is_none() {
            assert!(asked.len() < 20, "{asked:?}");
            let Some((peer, request)) = transfer.next_request(now) else {
                now = transfer.deadline().expect("an answer is awaited");
                continue;
            };
            asked.push(peer.as_u16());
            match peer.as_u16() {
                1 => assert_eq!(
                    transfer.receive_chunks(peer, invalid_response(&request)),
                    ChunkResponseOutcome::InvalidProof
                ),
                2 => {}
                _ => {
                    honest_answers += 1;
                    assert_eq!(
                        transfer.receive_chunks(peer, honest_response(&request, 1)),
                        ChunkResponseOutcome::Stored
                    );
                }
            }
        }
        assert_eq!(honest_answers, snapshot().chunks().len());
        assert!(asked.iter().filter(|peer| **peer == 1).count() <= 2, "{asked:?}");
        assert!(asked.iter().filter(|peer| **peer == 2).count() <= 2, "{asked:?}");
        assert!(now <= Millis::new(4 * TRANSFER_DEADLINE.as_millis()));
    }

    #[test]
    fn unsolicited_chunks_and_chunks_of_another_snapshot_are_ignored() {
        let mut transfer = started_transfer();
        let (peer, request) = transfer.next_request(Millis::ZERO).expect("a chunk is missing");
        let stranger = ReplicaIndex::new(3);
        assert_ne!(peer, stranger);
        assert_eq!(
            transfer.receive_chunks(stranger, honest_response(&request, 1)),
            ChunkResponseOutcome::Unsolicited
        );
        for other in [
            ChunkRequest { height: Height::new(9), ..request },
            ChunkRequest { root: Digest::ZERO, ..request },
        ] {
            assert_eq!(
                transfer.receive_chunks(peer, honest_response(&other, 1)),
                ChunkResponseOutcome::Unsolicited
            );
        }
        let beyond = ChunkRequest { first: u32::MAX, ..request };
        let beyond =
            ChunkResponse { first: u32::MAX, ..honest_response(&ChunkRequest { first: 0, ..beyond }, 2) };
        assert_eq!(transfer.receive_chunks(peer, beyond), ChunkResponseOutcome::NothingNew);
        assert_eq!(transfer.progress().expect("a target").here, 0);
        assert_eq!(transfer.receive_chunks(peer, honest_response(&request, 3)), ChunkResponseOutcome::Stored);
        assert_eq!(
            transfer.receive_chunks(peer, honest_response(&request, 3)),
            ChunkResponseOutcome::NothingNew,
            "a late duplicate is ignored"
        );
        assert_eq!(transfer.progress().expect("a target").here, 3);
    }

    #[test]
    fn a_transfer_switches_checkpoints_only_after_f_plus_one_peers_offer_a_newer_one() {
        let mut transfer = started_transfer();
        let target = |transfer: &StateTransfer| transfer.progress().expect("a target").height.number();
        transfer.record_pruned(ReplicaIndex::new(1), &checkpoint(4));
        transfer.record_pruned(ReplicaIndex::new(1), &checkpoint(12));
        transfer.record_pruned(ReplicaIndex::new(1), &checkpoint(16));
        assert_eq!(target(&transfer), 8);
        transfer.record_pruned(ReplicaIndex::new(2), &checkpoint(12));
        assert_eq!(
            target(&transfer),
            12,
            "the lower offer is chosen, so it is no higher than an honest peer's"
        );
        transfer.start_if_idle(checkpoint(20), false);
        assert_eq!(target(&transfer), 12, "only one transfer runs at a time");
    }

    #[test]
    fn a_checkpoint_offer_stays_valid_after_a_switch_until_its_peer_delivers_a_chunk() {
        let mut transfer = started_transfer();
        let target = |transfer: &StateTransfer| transfer.progress().expect("a target").height.number();
        transfer.record_pruned(ReplicaIndex::new(1), &checkpoint(24));
        transfer.record_pruned(ReplicaIndex::new(2), &checkpoint(12));
        assert_eq!(target(&transfer), 12);
        // Only the faulty peer that offered that checkpoint still has it.
        transfer.record_pruned(ReplicaIndex::new(3), &checkpoint(20));
        assert_eq!(target(&transfer), 20, "replica 1's offer still counts");
        let (peer, request) = transfer.next_request(Millis::ZERO).expect("a chunk is missing");
        assert_eq!(peer, ReplicaIndex::new(1));
        assert!(!transfer.record_response_without_chunks(peer, &ChunkRequest { first: 1, ..request }));
        assert!(!transfer.record_response_without_chunks(ReplicaIndex::new(2), &request));
        assert!(
            transfer.record_response_without_chunks(peer, &request)
                && !transfer.record_response_without_chunks(peer, &request),
            "each request admits one response"
        );
        assert_eq!(transfer.receive_chunks(peer, honest_response(&request, 1)), ChunkResponseOutcome::Stored);
        transfer.record_pruned(ReplicaIndex::new(2), &checkpoint(28));
        assert_eq!(target(&transfer), 20, "replica 1 withdrew its offer by delivering a chunk");
    }

    #[test]
    fn a_transfer_is_cancelled_once_its_height_is_committed_unless_the_local_state_diverged() {
        let overtaken = |replaces, committed, stable| {
            let mut transfer = StateTransfer::new(LOCAL_REPLICA, CommitteeSize::new(4).expect("a committee"));
            transfer.start_if_idle(checkpoint(8), replaces);
            transfer.cancel_if_obsolete(Height::new(committed), Height::new(stable));
            transfer.progress().is_none()
        };
        assert!(!overtaken(false, 7, 4));
        assert!(overtaken(false, 8, 4));
        assert!(!overtaken(true, 9, 4));
        assert!(
            overtaken(true, 14, 12),
            "a later stable checkpoint shows that the local state is correct again"
        );
    }
}
