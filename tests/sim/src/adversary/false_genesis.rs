//! An adversary that treats the first block it receives as genesis, exploiting that a certificate for view 0
//! needs no votes. It withholds votes so that views time out until it is the leader, then proposes a child of
//! that block.
//!
//! It is otherwise honest. Invariant: it deviates only until it receives a certificate. After that, its core
//! extends the real certificate.

use std::sync::Arc;

use super::{puppeteer::Behaviour, signer::Signer};
use quorate_consensus::{Block, Message, Proposal, QuorumCertificate, Vote};
use quorate_types::{Digest, ReplicaIndex, View};

/// An adversary that treats an ordinary block as genesis.
#[derive(Debug)]
pub(super) struct FalseGenesis {
    signer: Signer,
    genesis: QuorumCertificate,
    heard_a_block: bool,
    heard_a_certificate: bool,
    /// The latest block that it proposed on top of the false genesis.
    made: Option<Arc<Block>>,
}

impl FalseGenesis {
    /// Creates the adversary. Until it receives a block, its false genesis is a block that does not exist.
    pub(super) fn new(signer: Signer) -> Self {
        let mut genesis = QuorumCertificate::genesis(&signer.config.committee);
        genesis.block = Digest::of(b"nobody has this block");
        Self { signer, genesis, heard_a_block: false, heard_a_certificate: false, made: None }
    }

    /// Returns a proposal with the same payload and view that extends the false genesis.
    fn proposal(&mut self, honest: &Proposal) -> Proposal {
        let (view, payload) = (honest.block.view(), honest.block.payload().clone());
        let same_view = self.made.take().filter(|block| block.view() == view);
        let block = same_view.unwrap_or_else(|| {
            Arc::new(Block::new(view, self.signer.config.me, self.genesis.clone(), payload))
        });
        self.made = Some(Arc::clone(&block));
        self.signer.proposal(block, honest.entry.clone())
    }

    /// Returns a vote for the adversary's block if it proposed in this view. Otherwise withholds the vote
    /// until a certificate has been received.
    fn vote(&self, honest: Vote) -> Option<Vote> {
        match self.made.as_ref().filter(|block| block.view() == honest.view) {
            Some(block) => Some(self.signer.vote(block.view(), block.height(), block.id())),
            None => self.heard_a_certificate.then_some(honest),
        }
    }

    fn looks_at(&mut self, block: &Block) {
        self.heard_a_certificate |= block.justify().view > View::ZERO;
        if !self.heard_a_block {
            self.heard_a_block = true;
            self.genesis.height = block.height();
            self.genesis.block = block.id();
        }
    }
}

impl Behaviour for FalseGenesis {
    fn hears(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        if let Message::Proposal(proposal) = message {
            self.looks_at(&proposal.block);
        }
        true
    }

    fn says(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        match message {
            Message::Proposal(honest) if honest.block.justify().view == View::ZERO => {
                vec![Message::Proposal(self.proposal(&honest))]
            }
            Message::Vote(honest) => self.vote(honest).map(Message::Vote).into_iter().collect(),
            Message::Proposal(_)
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
            | Message::Pbft(_) => vec![message],
        }
    }
}
