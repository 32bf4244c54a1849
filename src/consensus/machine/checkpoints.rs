//! Checkpoint handling: signs the application's state and compares it with the peers' states (rules CONS-K1,
//! CONS-K2), and transfers certified states (rule CONS-K4).

use super::{Agreement, InputRejection, Machine, Output};
use crate::{
    checkpoints::{
        checkpoint::{Checkpoint, CheckpointCertificate, CheckpointVote, StableCheckpoint},
        closing::{CLOSED_EPOCH_VIEW, ClosingStatement},
        continuing_members::EpochEnd,
        snapshot::{SnapshotId, StateSnapshot},
        tracker::CheckpointOutcome,
    },
    limits::MAX_SENT_CHUNKS_BYTES,
    message::{CatchUpRequest, ChunkRequest, ChunkResponse, Message, PrunedResponse},
    storage::{checkpoint_record::SavedConsensusState, record::ConsensusRecord},
    sync::{rate_limiter::ResponseKind, transfer::ChunkResponseOutcome},
    voting::certificate::{QuorumCertificate, TallyOutcome, Verified, vote_kind},
};
use quorate_types::{Height, Millis, ReplicaIndex};

impl<P> Machine<P>
where
    Self: Agreement,
{
    /// Handles the end of the epoch by treating its last block as a checkpoint (rule CONS-E2).
    pub(super) fn handle_epoch_end(&mut self, end: EpochEnd, state: SnapshotId, installed: Height) {
        let height = end.last.block.height();
        self.checkpoints.schedule_final_checkpoint(end);
        self.handle_state(height, state, installed);
    }

    /// Installs the epoch's initial state (rule CONS-E3). Does nothing if `snapshot` does not match the
    /// initial state, or if the replica already has a stable checkpoint.
    pub(super) fn handle_initial_state(&mut self, snapshot: StateSnapshot) {
        let Some(genesis) = StableCheckpoint::genesis(&self.committee) else { return };
        let is_initial_state = genesis.get().checkpoint().state == snapshot.id();
        if is_initial_state && self.checkpoints.stable_checkpoint().is_none() {
            self.install_checkpoint(genesis, snapshot);
        }
    }

    /// Closes the epoch with `state` as the application's final state, and stops all further signing (rule
    /// CONS-E4). Returns this replica's checkpoint vote for that state, with the last committed block's
    /// certificate. The result may be sent only after all outputs so far are durable.
    ///
    /// Returns `None` if the replica has already signed a conflicting checkpoint, or if it lost its journal
    /// and so has no record of its earlier signatures.
    pub(crate) fn close(&mut self, state: SnapshotId) -> Option<ClosingStatement> {
        if self.lost_journal_view.is_some_and(|view| view != CLOSED_EPOCH_VIEW) {
            return None;
        }
        // The marker for a lost journal also serves to stop all further signing in a closed epoch.
        self.mark_journal_lost(CLOSED_EPOCH_VIEW);
        let block = self.tree.committed_id();
        let checkpoint = Checkpoint {
            height: self.tree.committed_height(),
            view: self.tree.committed_view(),
            block,
            state,
        };
        // This height may have been signed before. That vote is then reused, provided that it is for this
        // state.
        if let Some(vote) = self.signer.sign_checkpoint(checkpoint) {
            self.outputs.push_back(Output::Persist(ConsensusRecord::CheckpointVote(vote)));
        }
        let vote = self.signer.checkpoint_votes().find(|vote| vote.checkpoint == checkpoint)?.clone();
        // The block's certificate is in the tree, or in the checkpoint that the tree started from. If neither
        // has it, the block is genesis.
        let checkpoint_qc = self
            .checkpoints
            .stable_checkpoint()
            .map(|stable| &stable.get().qc)
            .filter(|qc| qc.block == block);
        let qc = self.tree.tip_certificate().or(checkpoint_qc).cloned();
        Some(ClosingStatement { vote, qc: qc.unwrap_or_else(|| QuorumCertificate::genesis(&self.committee)) })
    }

    /// Signs and broadcasts a checkpoint vote for the state that the application reported (rule CONS-K1).
    /// `installed` is the height of the last snapshot that the application had loaded.
    ///
    /// Ignores a state that is stale, already recorded or not due. A replica that has stopped signing only
    /// compares the state with its peers'.
    pub(super) fn handle_state(&mut self, height: Height, state: SnapshotId, installed: Height) {
        let Some(checkpoint) = self.checkpoints.record_state(height, state, installed) else { return };
        if !self.is_signing_disabled()
            && let Some(vote) = self.signer.sign_checkpoint(checkpoint)
        {
            self.outputs.push_back(Output::Persist(ConsensusRecord::CheckpointVote(vote.clone())));
            self.outputs.push_back(Output::Broadcast(Message::CheckpointVote(vote.clone())));
            self.checkpoints.count_vote(Verified::new_unchecked(vote));
        }
        // The peers may have certified this height already, even if this replica signs nothing.
        self.resolve_checkpoints();
    }

    /// Resends this replica's newest checkpoint vote, a limited number of times, until the checkpoint has a
    /// certificate (rule CONS-K1).
    pub(super) fn resend_checkpoint(&mut self, now: Millis) {
        let Some(vote) = self.signer.checkpoint_votes().last() else { return };
        if self.checkpoints.should_resend(vote.checkpoint.height, now) {
            self.outputs.push_back(Output::Broadcast(Message::CheckpointVote(vote.clone())));
        }
    }

    /// Sends the newest stable checkpoint to a peer that lacks it (rule CONS-K1).
    fn send_stable_checkpoint(&mut self, now: Millis, to: ReplicaIndex) {
        if let Some(stable) = self.checkpoints.stable_checkpoint()
            && self.rate_limiter.try_admit_response(now, to, ResponseKind::Checkpoint, 0)
        {
            let message = Message::Checkpoint(stable.get().clone());
            self.outputs.push_back(Output::Send { to, message });
        }
    }

    /// Verifies and counts a checkpoint vote, and sends the stable checkpoint to a voter that lacks it. Fails
    /// if the signature is invalid, or if the voter has signed a different checkpoint for that height. A vote
    /// of this replica that its journal lacks is not counted, and stops all further signing.
    pub(super) fn handle_checkpoint_vote(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        vote: CheckpointVote,
    ) -> Result<(), InputRejection> {
        if vote.voter == self.me && vote.checkpoint.height > self.signer.checkpoint_height() {
            // CONS-R2: this replica signed a vote that is missing from its journal.
            self.mark_journal_lost(vote.verify(&self.committee)?.get().checkpoint.view);
            return Ok(());
        }
        if vote.voter == from && self.checkpoints.peer_lacks_stable_checkpoint(from, vote.checkpoint.height) {
            self.send_stable_checkpoint(now, from);
        }
        if !self.checkpoints.is_new_vote(&vote) {
            return Ok(());
        }
        let vote = vote.verify(&self.committee)?;
        match self.checkpoints.count_vote(vote.clone()) {
            TallyOutcome::Added | TallyOutcome::Duplicate => {}
            TallyOutcome::Contradiction => {
                self.report_conflicting_checkpoint_vote(vote.get());
                return Err(InputRejection::SecondCheckpoint);
            }
        }
        self.resolve_checkpoints();
        Ok(())
    }

    /// Outputs evidence against a voter whose `second` vote differs from its first for that height (CONS-Y1).
    fn report_conflicting_checkpoint_vote(&mut self, second: &CheckpointVote) {
        if let Some(first) = self.checkpoints.vote_of(second.voter, second.checkpoint.height)
            && let Some(evidence) = self.equivocation_detector.conflicting_checkpoint_evidence(first, second)
        {
            self.outputs.push_back(Output::Evidence(Box::new(evidence)));
        }
    }

    /// Handles a certified checkpoint. If its height is already committed, it is compared with the local
    /// state. Otherwise it is kept until then.
    pub(super) fn handle_checkpoint(&mut self, checkpoint: StableCheckpoint) -> Result<(), InputRejection> {
        if self.checkpoints.needs_certificate(checkpoint.height()) {
            self.apply_checkpoint(checkpoint)?;
        }
        Ok(())
    }

    /// Verifies a peer's certified checkpoint, applies its block's certificate, and compares it with the
    /// local state if that is known.
    fn apply_checkpoint(
        &mut self,
        checkpoint: StableCheckpoint,
    ) -> Result<Verified<StableCheckpoint>, InputRejection> {
        let verified = checkpoint.verify(&self.committee)?;
        let StableCheckpoint { certificate, qc } = verified.get().clone();
        self.detect_lost_journal_in_checkpoint(&certificate);
        self.detect_lost_journal_in_qc(vote_kind(self.committee.protocol()), &qc);
        self.apply_qc(&Verified::new_unchecked(qc));
        self.checkpoints.store_certificate(Verified::new_unchecked(certificate));
        self.resolve_checkpoints();
        Ok(verified)
    }

    /// Handles a peer's response that the requested blocks or chunks were deleted (rule CONS-K4). The
    /// response must match the last request sent to that peer.
    pub(super) fn handle_pruned_response(
        &mut self,
        from: ReplicaIndex,
        gone: PrunedResponse,
    ) -> Result<(), InputRejection> {
        let PrunedResponse { asked, checkpoint } = gone;
        let height = checkpoint.height();
        match asked {
            CatchUpRequest::Blocks(request) => {
                // `record_response` uses up the request, so that only one response to it is accepted.
                if !self.fetch.is_awaiting_response(from, &request) || !self.fetch.record_response(from) {
                    return Err(InputRejection::Unsolicited);
                }
                // The peer offers a checkpoint instead, which helps only if it is ahead of this replica.
                if height > self.tree.committed_height() {
                    let checkpoint = self.apply_checkpoint(checkpoint)?;
                    self.handle_pruned_blocks(from, checkpoint);
                } else {
                    self.fetch.record_no_new_blocks(from, None);
                }
            }
            CatchUpRequest::Chunks(request) => {
                let was_requested = self.transfer.record_response_without_chunks(from, &request);
                if !was_requested {
                    return Err(InputRejection::Unsolicited);
                }
                // Only a newer checkpoint can replace the one that is being downloaded.
                if height > request.height {
                    let checkpoint = self.apply_checkpoint(checkpoint)?;
                    self.transfer.record_pruned(from, &checkpoint);
                }
            }
        }
        Ok(())
    }

    /// Records that a peer offers `checkpoint` instead of blocks that it has pruned. Starts a state transfer
    /// once f + 1 peers, and so an honest one, have made such an offer.
    fn handle_pruned_blocks(&mut self, from: ReplicaIndex, checkpoint: Verified<StableCheckpoint>) {
        let committed = self.tree.committed_height();
        let one_honest = self.committee.size().weak_quorum();
        if let Some(target) = self.fetch.record_pruned(from, checkpoint, committed, one_honest) {
            let replaces_diverged_state = false;
            self.transfer.start_if_idle(target, replaces_diverged_state);
        }
    }

    /// Sends a chunk request to the next peer if one is due. First cancels a download that is no longer
    /// needed.
    pub(super) fn request_chunks(&mut self, now: Millis) {
        let stable =
            self.checkpoints.stable_checkpoint().map_or(Height::ZERO, |stable| stable.get().height());
        self.transfer.cancel_if_obsolete(self.tree.committed_height(), stable);
        if let Some((to, request)) = self.transfer.next_request(now) {
            self.outputs.push_back(Output::Send { to, message: Message::ChunkRequest(request) });
        }
    }

    /// Asks the driver to serve a chunk request from the journal, subject to the rate limit.
    pub(super) fn answer_chunk_request(&mut self, now: Millis, to: ReplicaIndex, request: ChunkRequest) {
        if self.rate_limiter.try_admit_response(now, to, ResponseKind::Chunks, MAX_SENT_CHUNKS_BYTES) {
            self.outputs.push_back(Output::ServeChunks { to, request });
        }
    }

    /// Stores the snapshot chunks in a peer's response, and installs the checkpoint once all have arrived.
    pub(super) fn handle_chunks(
        &mut self,
        from: ReplicaIndex,
        chunks: ChunkResponse,
    ) -> Result<(), InputRejection> {
        match self.transfer.receive_chunks(from, chunks) {
            ChunkResponseOutcome::Stored | ChunkResponseOutcome::NothingNew => {}
            ChunkResponseOutcome::Unsolicited => return Err(InputRejection::Unsolicited),
            ChunkResponseOutcome::InvalidProof => return Err(InputRejection::FalseChunk),
        }
        if let Some((checkpoint, snapshot)) = self.transfer.take_completed_snapshot() {
            self.install_checkpoint(checkpoint, snapshot);
        }
        Ok(())
    }

    /// Restarts the block tree and the application from a certified checkpoint (rule CONS-K4).
    fn install_checkpoint(&mut self, checkpoint: Verified<StableCheckpoint>, snapshot: StateSnapshot) {
        let StableCheckpoint { certificate, qc } = checkpoint.get().clone();
        let Checkpoint { height, view, block, .. } = certificate.checkpoint;
        // After a divergence the checkpoint's block is already committed, and only the state is replaced.
        if height > self.tree.committed_height() {
            self.tree.skip_to_committed_block(height, view, block);
            self.on_committed_block_changed();
        }
        self.apply_qc(&Verified::new_unchecked(qc));
        self.checkpoints.set_stable(checkpoint.clone());
        self.checkpoints.record_install(height);
        // The journal restates the consensus state with the checkpoint, so that older records can be removed.
        let restated = self.state_for_checkpoint_record();
        self.outputs.push_back(Output::Install { checkpoint: checkpoint.into_inner(), snapshot, restated });
        self.resume_after_checkpoint();
    }

    /// Searches a checkpoint certificate for a vote of this replica that is missing from its journal (rule
    /// CONS-R2).
    fn detect_lost_journal_in_checkpoint(&mut self, certificate: &CheckpointCertificate) {
        let mine = certificate.signatures.iter().any(|(signer, _)| *signer == self.me);
        if mine && certificate.checkpoint.height > self.signer.checkpoint_height() {
            self.mark_journal_lost(certificate.checkpoint.view);
        }
    }

    /// Returns the safety state and uncommitted blocks to store in a checkpoint record (rule CONS-K3).
    fn state_for_checkpoint_record(&self) -> Box<SavedConsensusState> {
        Box::new(SavedConsensusState {
            safety: self.safety_state_to_store(),
            uncommitted: self.tree.uncommitted_blocks(),
        })
    }

    /// Compares certified checkpoints with the local state, and outputs each one as stable or diverged (rule
    /// CONS-K2). After a divergence, it also starts to download the certified state, unless a download is
    /// running.
    fn resolve_checkpoints(&mut self) {
        let previous_stable = self.checkpoints.stable_checkpoint().map(|stable| stable.get().height());
        while let Some(outcome) = self.checkpoints.compare_next_certificate() {
            // The journal normally prunes the blocks up to the previous checkpoint, so drop them from memory
            // too.
            if let (CheckpointOutcome::Stable(..), Some(previous_stable)) = (&outcome, previous_stable) {
                self.tree.forget_through(previous_stable);
            }
            self.outputs.push_back(match outcome {
                CheckpointOutcome::Stable(stable, reload) => Output::Stable {
                    checkpoint: stable.into_inner(),
                    restated: self.state_for_checkpoint_record(),
                    reload,
                },
                CheckpointOutcome::Diverged(certified, own) => {
                    let replaces_diverged_state = true;
                    self.transfer.start_if_idle(certified.clone(), replaces_diverged_state);
                    Output::Diverged { certified: certified.into_inner(), own }
                }
            });
        }
    }
}
