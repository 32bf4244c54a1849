//! An adversary that replays received messages later and to other peers. It also reuses signatures for
//! another view, height, phase, epoch, cluster or protocol, changes the subject or signer of endorsements,
//! and puts already ordered commands into its blocks.
//!
//! It is otherwise honest. Invariant: signatures for other domains are made with its own key only.

use std::sync::Arc;

use super::{
    memory::{MessageHistory, ReceivedTimeouts},
    puppeteer::{AddressedPayload, ByzantineBehaviour},
    signer::AdversarySigner,
};
use crate::{rng::Stream, statements};
use quorate_consensus::{
    Block, Command, Message, Payload, Proposal, QuorumCertificate, SignedTimeoutView, Timeout, Vote,
    certify::{Endorsement, SubjectKind},
};
use quorate_types::{Digest, ReplicaIndex, Signature};

/// The probability, per mille, that a received message triggers a replay.
const REPLAYS_PER_MILLE: u64 = 300;

/// The probability, per mille, that a block that the adversary proposes repeats commands that were already
/// ordered.
const ORDERED_AGAIN_PER_MILLE: u64 = 300;

/// The maximum number of commands that the adversary stores for replay.
const MAX_STORED_COMMANDS: usize = 64;

/// An adversary that replays received messages.
#[derive(Debug)]
pub(super) struct Replayer {
    signer: AdversarySigner,
    stream: Stream,
    memory: MessageHistory,
    commands: Vec<Command>,
    /// The core's latest proposal and the modified version that was sent.
    last_proposal: Option<(Proposal, Proposal)>,
    extra: Vec<AddressedPayload>,
}

impl Replayer {
    pub(super) fn new(signer: AdversarySigner, stream: Stream) -> Self {
        let (memory, commands) = (MessageHistory::default(), Vec::new());
        Self { signer, stream, memory, commands, last_proposal: None, extra: Vec::new() }
    }

    fn remember_commands(&mut self, commands: &[Command]) {
        for command in commands {
            if self.commands.len() < MAX_STORED_COMMANDS {
                self.commands.push(command.clone());
            } else {
                let index = self.stream.index(MAX_STORED_COMMANDS);
                self.commands[index] = command.clone();
            }
        }
    }

    /// Sometimes adds already ordered commands to the proposal. Every peer receives the same result.
    fn with_replayed_commands(&mut self, honest: &Proposal) -> Proposal {
        if let Some((known, made)) = &self.last_proposal
            && known == honest
        {
            return made.clone();
        }
        let mut made = honest.clone();
        if !self.commands.is_empty() && self.stream.chance(ORDERED_AGAIN_PER_MILLE) {
            let mut commands = honest.block.payload().commands().to_vec();
            for _ in 0..self.stream.between(1, 4) {
                commands.push(self.commands[self.stream.index(self.commands.len())].clone());
            }
            let (view, justify) = (honest.block.view(), honest.block.justify().clone());
            let block = Arc::new(Block::new(view, self.signer.config.me, justify, Payload::new(commands)));
            made = self.signer.proposal(block, honest.entry.clone());
        }
        self.last_proposal = Some((honest.clone(), made.clone()));
        made
    }

    fn pick_replay(&mut self) -> Option<Message> {
        match self.stream.below(10) {
            0..=2 => self.memory.random_message(&mut self.stream),
            3 => self.memory.any_vote(&mut self.stream).map(|vote| self.altered_vote(&vote)),
            4 => self.memory.any_vote(&mut self.stream).map(|vote| self.vote_as_timeout(&vote)),
            5 => self.timeout_as_vote(),
            6 => self.timeout_with_wrong_domain(),
            _ => self.memory.any_vote(&mut self.stream).map(|vote| self.vote_with_wrong_domain(&vote)),
        }
    }

    /// Reuses a vote's signature for another view, height or block.
    fn altered_vote(&mut self, vote: &Vote) -> Message {
        Message::Vote(match self.stream.below(3) {
            0 => Vote { view: vote.view.next(), ..vote.clone() },
            1 => Vote { height: vote.height.next(), ..vote.clone() },
            _ => Vote { block: Digest::of(vote.block.as_bytes()), ..vote.clone() },
        })
    }

    /// Reuses a vote's signature in a timeout.
    fn vote_as_timeout(&self, vote: &Vote) -> Message {
        let Vote { view, voter, signature, .. } = *vote;
        let high_qc = QuorumCertificate::genesis(&self.signer.config.committee);
        Message::Timeout(Timeout { view, high_qc, entry: None, sender: voter, signature })
    }

    /// Reuses a timeout's signature in a vote for the block of the highest certificate.
    fn timeout_as_vote(&mut self) -> Option<Message> {
        let ReceivedTimeouts { view, signed, highest } = self.memory.newest_timeouts()?;
        let SignedTimeoutView { signer: voter, signature, .. } = signed[self.stream.index(signed.len())];
        Some(Message::Vote(Vote { view, height: highest.height, block: highest.block, voter, signature }))
    }

    /// Builds a timeout that this replica signed for another epoch, cluster, protocol or phase.
    fn timeout_with_wrong_domain(&mut self) -> Option<Message> {
        let ReceivedTimeouts { view, highest, .. } = self.memory.newest_timeouts()?;
        let statement = statements::timeout_statement(&self.signer.config.committee, view, highest.view);
        let signature = self.sign_with_wrong_domain(statement);
        let timeout = self.signer.timeout(view, highest, None);
        Some(Message::Timeout(Timeout { signature, ..timeout }))
    }

    /// Builds a vote that this replica signed for another epoch, cluster, protocol or phase.
    fn vote_with_wrong_domain(&mut self, vote: &Vote) -> Message {
        let Vote { view, height, block, .. } = *vote;
        let statement = statements::vote_statement(&self.signer.config.committee, view, height, block);
        let signature = self.sign_with_wrong_domain(statement);
        Message::Vote(Vote { voter: self.signer.config.me, signature, ..vote.clone() })
    }

    fn sign_with_wrong_domain(&mut self, mut bytes: Vec<u8>) -> Signature {
        let index = match self.stream.below(4) {
            0 => statements::KIND_OFFSET,
            1 => statements::CLUSTER_OFFSET,
            2 => statements::EPOCH_OFFSET,
            _ => statements::PROTOCOL_OFFSET,
        };
        bytes[index] ^= 1;
        self.signer.config.key.sign(&bytes)
    }

    /// Copies another replica's endorsement, possibly changing the signer to this replica and the document's
    /// number or kind.
    fn altered_endorsement(&mut self, endorsement: &Endorsement) -> Endorsement {
        let mut moved = endorsement.clone();
        match self.stream.below(4) {
            0 => {}
            1 => moved.signer = self.signer.config.me,
            2 => {
                moved.signer = self.signer.config.me;
                moved.subject.number += 1;
            }
            _ => {
                moved.signer = self.signer.config.me;
                moved.subject.kind = match moved.subject.kind {
                    SubjectKind::Plan => SubjectKind::Head,
                    SubjectKind::Head | SubjectKind::Advice => SubjectKind::Plan,
                };
            }
        }
        moved
    }
}

impl ByzantineBehaviour for Replayer {
    fn on_receive(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        self.memory.record(message);
        if let Message::Commands(commands) = message {
            self.remember_commands(commands);
        }
        if self.memory.should_send_extra(&mut self.stream, REPLAYS_PER_MILLE) {
            let peers = self.signer.peers();
            let to: ReplicaIndex = peers[self.stream.index(peers.len())];
            let message = self.pick_replay();
            self.extra.extend(message.map(|message| (to, message.into())));
        }
        true
    }

    fn on_endorsement(&mut self, endorsement: &Endorsement) {
        if self.memory.should_send_extra(&mut self.stream, REPLAYS_PER_MILLE) {
            let moved = self.altered_endorsement(endorsement);
            self.extra.extend(self.signer.address_to_all_peers(moved));
        }
    }

    fn on_send(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        match message {
            Message::Proposal(honest) => vec![Message::Proposal(self.with_replayed_commands(&honest))],
            other @ (Message::Vote(_)
            | Message::Timeout(_)
            | Message::Certificates(_)
            | Message::Commands(_)
            | Message::BlockRequest(_)
            | Message::BlockResponse(_)
            | Message::CheckpointVote(_)
            | Message::Checkpoint(_)
            | Message::Gone(_)
            | Message::ChunkRequest(_)
            | Message::Chunks(_)
            | Message::Committed(_)
            | Message::Pbft(_)) => vec![other],
        }
    }

    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        std::mem::take(&mut self.extra)
    }
}
