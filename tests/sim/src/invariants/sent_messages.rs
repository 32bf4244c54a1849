//! Checks the messages that a correct replica sends. Across all restarts it signs one statement per slot,
//! persists each before sending it, and acts only on what a quorum has signed.

use std::{collections::BTreeMap, sync::Arc};

use super::{Invariants, pbft::SentPbftMessages};
use crate::{disk::SimDisk, wire::WirePayload};
use quorate_consensus::{
    Block, BlockId, Checkpoint, CheckpointVote, Command, Message, PbftMessage, PrePrepare, Proposal,
    PrunedResponse, QuorumCertificate, Timeout, Vote,
    certify::{Endorsement, EndorsementSubject},
};
use quorate_types::{Digest, Height, Protocol, PublicKey, ReplicaIndex, View, WindowIndex};

/// The signed messages that one honest replica has sent, across all its restarts.
#[derive(Debug, Default)]
pub(super) struct SentMessages {
    votes: BTreeMap<View, (Height, BlockId)>,
    proposals: BTreeMap<View, BlockId>,
    /// For each view that the replica timed out, the view of the highest quorum certificate in its timeout
    /// message.
    pub(super) timeouts: BTreeMap<View, View>,
    /// The view at which the replica is locked: the highest view of any certificate carried by the parent of
    /// a block that the replica voted for.
    lock: View,
    endorsed: BTreeMap<EndorsementSubject, Digest>,
    reports: BTreeMap<WindowIndex, Digest>,
    checkpoints: BTreeMap<Height, Checkpoint>,
    pub(super) pbft: SentPbftMessages,
}

impl Invariants {
    /// Checks a message that an honest replica sent. `disk` is `None` if its disk was damaged, in which case
    /// it may equivocate.
    pub fn check_honest_message(
        &mut self,
        replica: ReplicaIndex,
        words: &WirePayload,
        disk: Option<&SimDisk>,
    ) {
        let Some(disk) = disk else {
            if let WirePayload::Consensus(
                Message::Proposal(Proposal { block, .. })
                | Message::Pbft(PbftMessage::PrePrepare(PrePrepare { block, .. })),
            ) = words
            {
                self.blocks.entry(block.id()).or_insert_with(|| Arc::clone(block));
            }
            return;
        };
        let message = match words {
            WirePayload::Consensus(message) => message,
            WirePayload::Endorsement(endorsement) => {
                return self.check_one_durable_endorsement_per_subject(replica, endorsement, disk);
            }
        };
        match message {
            Message::Proposal(proposal) => {
                self.check_one_durable_proposal_per_view(replica, proposal, disk);
            }
            Message::Vote(vote) => self.check_one_durable_vote_per_view(replica, vote, disk),
            Message::Timeout(timeout) => self.check_one_durable_timeout_per_view(replica, timeout, disk),
            Message::Commands(commands) => {
                for command in commands {
                    self.check_one_durable_report_per_window(replica, command, disk);
                }
            }
            Message::CheckpointVote(vote) => {
                self.check_one_durable_checkpoint_per_height(replica, vote, disk);
            }
            Message::Checkpoint(checkpoint) | Message::Gone(PrunedResponse { checkpoint, .. }) => {
                self.check_checkpoint(replica, checkpoint);
            }
            Message::Pbft(message) => self.check_honest_pbft_message(replica, message, disk),
            Message::Certificates(_)
            | Message::BlockRequest(_)
            | Message::BlockResponse(_)
            | Message::ChunkRequest(_)
            | Message::Chunks(_)
            | Message::Committed(_) => {}
        }
    }

    fn check_one_durable_checkpoint_per_height(
        &mut self,
        replica: ReplicaIndex,
        vote: &CheckpointVote,
        disk: &SimDisk,
    ) {
        let height = vote.checkpoint.height;
        let sent = self.sent.entry(replica).or_default();
        let before = sent.checkpoints.insert(height, vote.checkpoint);
        let newest = sent.checkpoints.last_key_value().map(|(newest, _)| *newest);
        self.require(before.is_none_or(|before| before == vote.checkpoint), || {
            format!("{replica} signed two checkpoints for height {height}")
        });
        self.require(vote.voter == replica, || format!("{replica} sent another replica's checkpoint vote"));
        if before.is_some() {
            return;
        }
        self.require(newest == Some(height), || {
            format!("{replica} signed a checkpoint for height {height} after a higher one")
        });
        let decided = self.decided.get(&height.number()).map(|decided| decided.block);
        self.require(decided == Some(vote.checkpoint.block), || {
            format!(
                "{replica} signed a checkpoint for height {height} whose block was not committed at \
                 that height"
            )
        });
        self.require(disk.contains_synced_bytes(vote.signature.as_bytes()), || {
            format!("{replica}'s checkpoint for height {height} was sent before it was durable")
        });
    }

    fn check_one_durable_endorsement_per_subject(
        &mut self,
        replica: ReplicaIndex,
        endorsement: &Endorsement,
        disk: &SimDisk,
    ) {
        let Endorsement { subject, digest, signer, .. } = endorsement;
        let before = self.sent.entry(replica).or_default().endorsed.insert(subject.clone(), *digest);
        self.require(before.is_none_or(|before| before == *digest), || {
            format!("{replica} endorsed two digests for {subject:?}")
        });
        self.require(*signer == replica, || format!("{replica} sent another replica's endorsement"));
        if before.is_none() {
            let durable =
                borsh::to_vec(&(subject, digest)).is_ok_and(|seal| disk.contains_synced_bytes(&seal));
            self.require(durable, || {
                format!("{replica}'s endorsement of {subject:?} was sent before it was durable")
            });
        }
    }

    fn check_one_durable_report_per_window(
        &mut self,
        replica: ReplicaIndex,
        command: &Command,
        disk: &SimDisk,
    ) {
        let Some(report) =
            quorate_knowledge::log::command::ControlCommand::decode_report_header(command.head())
        else {
            return;
        };
        // A replica also forwards commands from peers, including ones that an adversary forged in its name.
        let statement = report.header.signing_bytes(&self.committee.domain(0));
        let signed = |key: &PublicKey| key.verify(&statement, &report.signature).is_ok();
        if report.header.replica != replica || !self.committee.key(replica).is_some_and(signed) {
            return;
        }
        let (window, digest) = (report.header.window, Digest::of(&statement));
        let before = self.sent.entry(replica).or_default().reports.insert(window, digest);
        self.require(before.is_none_or(|before| before == digest), || {
            format!("{replica} signed two reports on window {window}")
        });
        if before.is_none() {
            self.require(disk.contains_synced_bytes(command.head()), || {
                format!("{replica}'s report on window {window} was sent before it was durable")
            });
        }
    }

    fn check_one_durable_proposal_per_view(
        &mut self,
        replica: ReplicaIndex,
        proposal: &Proposal,
        disk: &SimDisk,
    ) {
        let block = &proposal.block;
        let sent = self.sent.entry(replica).or_default();
        let before = sent.proposals.insert(block.view(), block.id());
        self.blocks.entry(block.id()).or_insert_with(|| Arc::clone(block));
        self.require(before.is_none_or(|before| before == block.id()), || {
            format!("{replica} signed two proposals for view {}", block.view())
        });
        self.require(block.proposer() == replica, || format!("{replica} sent another replica's proposal"));
        if before.is_none() {
            let durable =
                disk.contains_synced_bytes(proposal.signature.as_bytes()) && is_payload_durable(disk, block);
            self.require(durable, || {
                format!("{replica}'s proposal for view {} was sent before it was durable", block.view())
            });
        }
    }

    fn check_one_durable_vote_per_view(&mut self, replica: ReplicaIndex, vote: &Vote, disk: &SimDisk) {
        let view = vote.view;
        let statement = (vote.height, vote.block);
        let sent = self.sent.entry(replica).or_default();
        let before = sent.votes.insert(view, statement);
        let newest_vote = sent.votes.last_key_value().map(|(newest, _)| *newest);
        let newest_timeout = sent.timeouts.last_key_value().map(|(newest, _)| *newest);
        self.require(before.is_none_or(|before| before == statement), || {
            format!("{replica} signed two votes for view {view}")
        });
        self.require(vote.voter == replica, || format!("{replica} sent another replica's vote"));
        if before.is_some() {
            return;
        }
        self.require(newest_timeout.is_none_or(|newest| newest < view), || {
            format!("{replica} voted in view {view} after it had timed out that view or a later one")
        });
        self.require(newest_vote == Some(view), || {
            format!("{replica} voted in view {view} after it had voted in a later one")
        });
        let block = self.blocks.get(&vote.block).cloned();
        self.require(block.is_some(), || {
            format!("{replica} voted in view {view} for a block that was never proposed")
        });
        if let Some(block) = &block {
            if self.is_sent_by_quorum(|sent| sent.votes.get(&view) == Some(&statement)) {
                self.mark_committable(block);
            }
            self.check_vote_justified_by_quorum(replica, view, block);
            if self.committee.protocol() == Protocol::ChainedHotStuff {
                self.check_vote_respects_lock(replica, block);
            }
        }
        let durable = disk.contains_synced_bytes(vote.signature.as_bytes())
            && block.is_none_or(|block| is_payload_durable(disk, &block));
        self.require(durable, || format!("{replica}'s vote in view {view} was sent before it was durable"));
    }

    /// Marks the blocks that become committable now that a quorum has voted for `block` (an independent
    /// implementation of rule HS-C1).
    pub(super) fn mark_committable(&mut self, block: &Arc<Block>) {
        let before = match self.committee.protocol() {
            Protocol::Pbft => 0,
            Protocol::HotStuff2 => 1,
            Protocol::ChainedHotStuff => 2,
        };
        let mut first = block;
        for _ in 0..before {
            match self.blocks.get(&first.parent()) {
                Some(parent) if parent.view().next() == first.view() => first = parent,
                Some(_) | None => return,
            }
        }
        let mut next = Some(first);
        while let Some(block) = next.filter(|block| self.committable.insert(block.id())) {
            next = self.blocks.get(&block.parent());
        }
    }

    /// Checks that, in chained HotStuff, a replica never votes for a block whose parent certificate is older
    /// than its lock.
    fn check_vote_respects_lock(&mut self, replica: ReplicaIndex, block: &Block) {
        let justified = block.justify().view;
        let locks = self.blocks.get(&block.parent()).map_or(View::ZERO, |parent| parent.justify().view);
        let sent = self.sent.entry(replica).or_default();
        let lock = sent.lock;
        sent.lock = lock.max(locks);
        self.require(justified >= lock, || {
            format!(
                "{replica} voted for a block whose parent certificate is from view {justified}, \
                 although it is locked at view {lock}"
            )
        });
    }

    /// Checks that a correct replica only votes for a block whose parent certificate is genesis or backed by
    /// a quorum of votes. If views were skipped, a quorum must have timed out the previous view and, in
    /// HotStuff-2, reported no later certificate. The check counts messages that correct replicas actually
    /// sent, and trusts no certificate.
    fn check_vote_justified_by_quorum(&mut self, replica: ReplicaIndex, view: View, block: &Block) {
        let justify = block.justify();
        self.check_certificate_has_quorum(replica, justify);
        let before = View::new(view.number().saturating_sub(1));
        let needs_no_proof = self.committee.protocol() == Protocol::ChainedHotStuff;
        let gave_up = |sent: &SentMessages| {
            sent.timeouts.get(&before).is_some_and(|highest| needs_no_proof || *highest <= justify.view)
        };
        let enters = justify.view == before || self.is_sent_by_quorum(gave_up);
        self.require(enters, || {
            format!(
                "{replica} voted in view {view} on a certificate from view {}, but no quorum timed out \
                 the previous view without reporting a later certificate",
                justify.view
            )
        });
    }

    /// Checks that a certificate used by a correct replica is genesis, or that enough replicas really voted
    /// for its block to form a quorum.
    fn check_certificate_has_quorum(&mut self, replica: ReplicaIndex, certificate: &QuorumCertificate) {
        let QuorumCertificate { view, height, block, .. } = certificate;
        let is_certified = if *view == View::ZERO {
            let genesis = QuorumCertificate::genesis(&self.committee);
            (*height, *block) == (genesis.height, genesis.block)
        } else {
            self.is_sent_by_quorum(|sent| sent.votes.get(view) == Some(&(*height, *block)))
        };
        self.require(is_certified, || {
            format!(
                "{replica} used a certificate from view {view} for height {height} that no quorum \
                 voted for"
            )
        });
    }

    /// Returns whether the predicate holds for enough correct replicas to form a quorum together with the
    /// faulty ones.
    pub(super) fn is_sent_by_quorum(&self, output: impl Fn(&SentMessages) -> bool) -> bool {
        self.sent.values().filter(|by| output(by)).count() >= self.min_correct_in_quorum
    }

    fn check_one_durable_timeout_per_view(
        &mut self,
        replica: ReplicaIndex,
        timeout: &Timeout,
        disk: &SimDisk,
    ) {
        let (view, high_qc_view) = (timeout.view, timeout.high_qc.view);
        let before = self.sent.entry(replica).or_default().timeouts.insert(view, high_qc_view);
        self.require(before.is_none_or(|before| before == high_qc_view), || {
            format!("{replica} signed two timeouts for view {view}")
        });
        self.require(timeout.sender == replica, || format!("{replica} sent another replica's timeout"));
        if before.is_none() {
            self.require(disk.contains_synced_bytes(timeout.signature.as_bytes()), || {
                format!("{replica}'s timeout for view {view} was sent before it was durable")
            });
            self.check_certificate_has_quorum(replica, &timeout.high_qc);
        }
    }
}

/// Returns whether the commands of a block are durably stored on the disk.
pub(super) fn is_payload_durable(disk: &SimDisk, block: &Block) -> bool {
    block.payload().is_empty()
        || borsh::to_vec(block.payload()).is_ok_and(|payload| disk.contains_synced_bytes(&payload))
        || is_outline_durable(disk, block)
}

/// Returns whether one segment durably holds the block's outline and each of its commands (EARLY-2, EARLY-3).
fn is_outline_durable(disk: &SimDisk, block: &Block) -> bool {
    let parent = block.justify();
    let start = (block.id(), block.view(), block.proposer(), parent.view, parent.height, parent.block);
    let start = borsh::to_vec(&start).expect("writing to memory does not fail");
    let commands = block.payload().commands().iter().flat_map(|command| [command.head(), command.body()]);
    // With its length, a part cannot match the start of a longer one.
    let encoded = commands.map(|part| borsh::to_vec(part).expect("writing to memory does not fail"));
    let parts = Vec::from_iter([start].into_iter().chain(encoded));
    disk.has_synced_file_with(&Vec::from_iter(parts.iter().map(Vec::as_slice)))
}
