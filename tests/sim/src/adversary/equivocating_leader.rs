//! An adversary that proposes two blocks in each view it leads, and sends each block to a subset of its
//! peers.
//!
//! It is otherwise honest. Invariant: both blocks are valid, so only the one-vote-per-view rule prevents a
//! fork.

use std::sync::Arc;

use super::{command_generator::CommandFabricator, puppeteer::ByzantineBehaviour, signer::AdversarySigner};
use crate::rng::Stream;
use quorate_consensus::{Block, Command, Message, Payload, Proposal};
use quorate_types::ReplicaIndex;

/// An adversary that proposes two blocks in each view it leads.
#[derive(Debug)]
pub(super) struct EquivocatingLeader {
    signer: AdversarySigner,
    stream: Stream,
    inventor: CommandFabricator,
    /// The latest pair of conflicting blocks: the honest block and the second proposal.
    blocks: Option<(Arc<Block>, Proposal)>,
    /// The peers that received only the second block.
    fooled: Vec<ReplicaIndex>,
}

impl EquivocatingLeader {
    pub(super) fn new(signer: AdversarySigner, stream: Stream) -> Self {
        Self { signer, stream, inventor: CommandFabricator::default(), blocks: None, fooled: Vec::new() }
    }

    /// Returns a conflicting proposal for the same view that extends the same certificate.
    fn conflicting_proposal(&mut self, first: &Proposal) -> Proposal {
        if let Some((known, other)) = &self.blocks
            && known.id() == first.block.id()
        {
            return other.clone();
        }
        let mut commands: Vec<Command> = first.block.payload().commands().to_vec();
        commands.push(self.inventor.fabricate_command(&mut self.stream));
        let (view, justify) = (first.block.view(), first.block.justify().clone());
        let block = Arc::new(Block::new(view, self.signer.config.me, justify, Payload::new(commands)));
        let other = self.signer.proposal(block, first.entry.clone());
        self.blocks = Some((Arc::clone(&first.block), other.clone()));
        self.fooled = Vec::new();
        other
    }
}

impl ByzantineBehaviour for EquivocatingLeader {
    fn on_send(&mut self, to: ReplicaIndex, message: Message) -> Vec<Message> {
        match message {
            Message::Proposal(first) => {
                let other = Message::Proposal(self.conflicting_proposal(&first));
                let first = Message::Proposal(first);
                match self.stream.below(5) {
                    0 | 1 => vec![first],
                    2 => vec![first, other],
                    _ => {
                        self.fooled.push(to);
                        vec![other]
                    }
                }
            }
            Message::Vote(vote) => match &self.blocks {
                Some((first, other)) if first.id() == vote.block && self.fooled.contains(&to) => {
                    vec![Message::Vote(self.signer.vote(vote.view, vote.height, other.block.id()))]
                }
                Some(_) | None => vec![Message::Vote(vote)],
            },
            honest @ (Message::Timeout(_)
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
            | Message::Pbft(_)) => vec![honest],
        }
    }
}
