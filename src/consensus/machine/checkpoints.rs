//! Checkpoint handling: signs the application's state and compares it with the peers' states (rules CONS-K1,
//! CONS-K2), and transfers certified states (rule CONS-K4).

use super::{Agreement, Machine, Output, Rejected};
use crate::{
    checkpoints::{
        checkpoint::{Checkpoint, CheckpointCertificate, CheckpointVote, StableCheckpoint},
        closing::{CLOSED, Closing},
        heirs::EpochEnd,
        snapshot::{Snapshot, SnapshotId},
        tracker::Settled,
    },
    limits::MAX_SENT_CHUNKS_BYTES,
    message::{Asked, ChunkRequest, Chunks, Gone, Message},
    storage::{base::Restated, record::Record},
    sync::{rate_limiter::Answer, transfer::Taken},
    voting::certificate::{Counted, QuorumCertificate, Verified, vote_kind},
};
use quorate_types::{Height, Millis, ReplicaIndex};

impl<P> Machine<P>
where
    Self: Agreement,
{
    /// Handles the end of the epoch by treating its last block as a checkpoint (rule CONS-E2).
    pub(super) fn handle_end(&mut self, end: EpochEnd, state: SnapshotId, installed: Height) {
        let height = end.last.block.height();
        self.checkpoints.await_end(end);
        self.handle_state(height, state, installed);
    }

    /// Installs the epoch's initial state (rule CONS-E3). Ignores the snapshot if it is not that state, or if
    /// a checkpoint is already stable.
    pub(super) fn handle_beginning(&mut self, snapshot: Snapshot) {
        let genesis = StableCheckpoint::genesis(&self.committee);
        let genesis = genesis.filter(|genesis| genesis.get().checkpoint().state == snapshot.id());
        if let Some(genesis) = genesis.filter(|_| self.checkpoints.stable().is_none()) {
            self.install(genesis, snapshot);
        }
    }

    /// Closes the epoch with `state` as the application's final state (rule CONS-E4).
    ///
    /// The result may be sent only after all outputs so far are durable. Returns `None` if the journal was
    /// lost earlier, because the replica then has no record of what it signed.
    pub(crate) fn close(&mut self, state: SnapshotId) -> Option<Closing> {
        if self.forgotten.is_some_and(|view| view != CLOSED) {
            return None;
        }
        self.remember_forgotten(CLOSED);
        let (height, view, block) =
            (self.tree.committed_height(), self.tree.committed_view(), self.tree.committed_id());
        let checkpoint = Checkpoint { height, view, block, state };
        if let Some(vote) = self.signer.sign_checkpoint(checkpoint) {
            self.outputs.push_back(Output::Persist(Record::CheckpointVote(vote)));
        }
        let vote = self.signer.checkpoint_votes().find(|vote| vote.checkpoint == checkpoint)?.clone();
        let stable = self.checkpoints.stable().map(|stable| &stable.get().qc).filter(|qc| qc.block == block);
        let qc = self.tree.tip_certificate().or(stable).cloned();
        Some(Closing { vote, qc: qc.unwrap_or_else(|| QuorumCertificate::genesis(&self.committee)) })
    }

    /// Signs and broadcasts a checkpoint vote for the state that the application reported (rule CONS-K1).
    pub(super) fn handle_state(&mut self, height: Height, state: SnapshotId, installed: Height) {
        let Some(checkpoint) = self.checkpoints.state_at(height, state, installed) else { return };
        if !self.is_silent()
            && let Some(vote) = self.signer.sign_checkpoint(checkpoint)
        {
            self.outputs.push_back(Output::Persist(Record::CheckpointVote(vote.clone())));
            self.outputs.push_back(Output::Broadcast(Message::CheckpointVote(vote.clone())));
            self.checkpoints.count(Verified::vouch(vote));
        }
        self.settle_checkpoints();
    }

    /// Resends this replica's newest checkpoint vote, a limited number of times, until the checkpoint has a
    /// certificate (rule CONS-K1).
    pub(super) fn resend_checkpoint(&mut self, now: Millis) {
        let Some(vote) = self.signer.checkpoint_votes().last() else { return };
        if self.checkpoints.resends(vote.checkpoint.height, now) {
            self.outputs.push_back(Output::Broadcast(Message::CheckpointVote(vote.clone())));
        }
    }

    /// Sends the newest stable checkpoint to a peer that lacks it (rule CONS-K1).
    fn answer_statement(&mut self, now: Millis, to: ReplicaIndex) {
        if let Some(stable) = self.checkpoints.stable()
            && self.rate_limiter.admit(now, to, Answer::Checkpoint, 0)
        {
            let message = Message::Checkpoint(stable.get().clone());
            self.outputs.push_back(Output::Send { to, message });
        }
    }

    pub(super) fn handle_checkpoint_vote(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        vote: CheckpointVote,
    ) -> Result<(), Rejected> {
        if vote.voter == self.me && vote.checkpoint.height > self.signer.checkpoint_height() {
            self.remember_forgotten(vote.verify(&self.committee)?.get().checkpoint.view);
            return Ok(());
        }
        if vote.voter == from && self.checkpoints.lacks_stable(from, vote.checkpoint.height) {
            self.answer_statement(now, from);
        }
        if !self.checkpoints.wants(&vote) {
            return Ok(());
        }
        let vote = vote.verify(&self.committee)?;
        match self.checkpoints.count(vote.clone()) {
            Counted::Yes | Counted::Again => {}
            Counted::Contradiction => {
                let first = self.checkpoints.vote_of(vote.get().voter, vote.get().checkpoint.height);
                let evidence = first.and_then(|first| self.witness.second_checkpoint(first, vote.get())); // CONS-Y1
                self.outputs.extend(evidence.map(|evidence| Output::Evidence(Box::new(evidence))));
                return Err(Rejected::SecondCheckpoint);
            }
        }
        self.settle_checkpoints();
        Ok(())
    }

    /// Handles a certified checkpoint. If its height is already committed, it is compared with the local
    /// state. Otherwise it is kept until then.
    pub(super) fn handle_checkpoint(&mut self, checkpoint: StableCheckpoint) -> Result<(), Rejected> {
        if self.checkpoints.wants_certificate(checkpoint.height()) {
            self.absorb_checkpoint(checkpoint)?;
        }
        Ok(())
    }

    fn absorb_checkpoint(
        &mut self,
        checkpoint: StableCheckpoint,
    ) -> Result<Verified<StableCheckpoint>, Rejected> {
        let verified = checkpoint.verify(&self.committee)?;
        let StableCheckpoint { certificate, qc } = verified.get().clone();
        self.look_for_own_checkpoint(&certificate);
        self.look_for_own_vote(vote_kind(self.committee.protocol()), &qc);
        self.absorb_qc(&Verified::vouch(qc));
        self.checkpoints.keep_certificate(Verified::vouch(certificate));
        self.settle_checkpoints();
        Ok(verified)
    }

    /// Handles a peer's response that the requested blocks or chunks were deleted (rule CONS-K4). The
    /// response must match the last request sent to that peer.
    pub(super) fn handle_gone(&mut self, from: ReplicaIndex, gone: Gone) -> Result<(), Rejected> {
        let Gone { asked, checkpoint } = gone;
        let height = checkpoint.height();
        match asked {
            Asked::Blocks(request) => {
                if !self.fetch.awaits(from, &request) || !self.fetch.answered(from) {
                    return Err(Rejected::Unsolicited);
                }
                if height > self.tree.committed_height() {
                    let checkpoint = self.absorb_checkpoint(checkpoint)?;
                    self.blocks_are_gone(from, checkpoint);
                } else {
                    self.fetch.brought_nothing(from, None);
                }
            }
            Asked::Chunks(request) => {
                if !self.transfer.answered(from, &request) {
                    return Err(Rejected::Unsolicited);
                }
                if height > request.height {
                    let checkpoint = self.absorb_checkpoint(checkpoint)?;
                    self.transfer.gone(from, &checkpoint);
                }
            }
        }
        Ok(())
    }

    fn blocks_are_gone(&mut self, from: ReplicaIndex, checkpoint: Verified<StableCheckpoint>) {
        let (committed, one_honest) = (self.tree.committed_height(), self.committee.size().one_honest());
        if let Some(target) = self.fetch.gone(from, checkpoint, committed, one_honest) {
            self.transfer.want(target, false);
        }
    }

    /// Sends a chunk request to the next peer if one is due.
    pub(super) fn request_chunks(&mut self, now: Millis) {
        let stable = self.checkpoints.stable().map_or(Height::ZERO, |stable| stable.get().height());
        self.transfer.drop_overtaken(self.tree.committed_height(), stable);
        if let Some((to, request)) = self.transfer.next_request(now) {
            self.outputs.push_back(Output::Send { to, message: Message::ChunkRequest(request) });
        }
    }

    /// Asks the driver to serve a chunk request from the journal, subject to the rate limit.
    pub(super) fn answer_chunk_request(&mut self, now: Millis, to: ReplicaIndex, request: ChunkRequest) {
        if self.rate_limiter.admit(now, to, Answer::Chunks, MAX_SENT_CHUNKS_BYTES) {
            self.outputs.push_back(Output::ServeChunks { to, request });
        }
    }

    pub(super) fn handle_chunks(&mut self, from: ReplicaIndex, chunks: Chunks) -> Result<(), Rejected> {
        match self.transfer.take(from, chunks) {
            Taken::Yes | Taken::Again => {}
            Taken::Unsolicited => return Err(Rejected::Unsolicited),
            Taken::False => return Err(Rejected::FalseChunk),
        }
        if let Some((checkpoint, snapshot)) = self.transfer.finished() {
            self.install(checkpoint, snapshot);
        }
        Ok(())
    }

    /// Restarts the block tree and the application from a certified checkpoint (rule CONS-K4).
    fn install(&mut self, checkpoint: Verified<StableCheckpoint>, snapshot: Snapshot) {
        let StableCheckpoint { certificate, qc } = checkpoint.get().clone();
        let Checkpoint { height, view, block, .. } = certificate.checkpoint;
        if height > self.tree.committed_height() {
            self.tree.begin_at(height, view, block);
            self.tip_moved();
        }
        self.absorb_qc(&Verified::vouch(qc));
        self.checkpoints.settle_at(checkpoint.clone());
        self.checkpoints.begin_at(height);
        let (checkpoint, restated) = (checkpoint.into_inner(), self.restated());
        self.outputs.push_back(Output::Install { checkpoint, snapshot, restated });
        self.go_on();
    }

    /// Searches a checkpoint certificate for a vote of this replica that is missing from its journal (rule
    /// CONS-R2).
    fn look_for_own_checkpoint(&mut self, certificate: &CheckpointCertificate) {
        let mine = certificate.signatures.iter().any(|(signer, _)| *signer == self.me);
        if mine && certificate.checkpoint.height > self.signer.checkpoint_height() {
            self.remember_forgotten(certificate.checkpoint.view);
        }
    }

    /// Returns the safety state and uncommitted blocks to store in a checkpoint record (rule CONS-K3).
    fn restated(&self) -> Box<Restated> {
        Box::new(Restated { safety: self.restate(), uncommitted: self.tree.uncommitted() })
    }

    /// Compares certified checkpoints with the local state, and outputs each one as stable or diverged (rule
    /// CONS-K2).
    fn settle_checkpoints(&mut self) {
        let older = self.checkpoints.stable().map(|stable| stable.get().height());
        while let Some(settled) = self.checkpoints.settle() {
            if let (Settled::Stable(..), Some(older)) = (&settled, older) {
                self.tree.forget_through(older);
            }
            self.outputs.push_back(match settled {
                Settled::Stable(stable, reload) => {
                    Output::Stable { checkpoint: stable.into_inner(), restated: self.restated(), reload }
                }
                Settled::Diverged(certified, own) => {
                    self.transfer.want(certified.clone(), true);
                    Output::Diverged { certified: certified.into_inner(), own }
                }
            });
        }
    }
}
