//! An adversary that treats the first block it receives as genesis, exploiting that a certificate for view 0
//! needs no votes. It withholds votes so that views time out until it is the leader, then proposes a child of
//! that block.
//!
//! It is otherwise honest. Invariant: it deviates only until it receives a certificate. After that, its core
//! extends the real certificate.

use std::sync::Arc;

use super::{puppeteer::ByzantineBehaviour, signer::AdversarySigner};
use quorate_consensus::{Block, Message, Proposal, QuorumCertificate, Vote};
use quorate_types::{Digest, ReplicaIndex, View};

/// An adversary that treats an ordinary block as genesis.
#[derive(Debug)]
pub(super) struct FalseGenesis {
    signer: AdversarySigner,
    genesis: QuorumCertificate,
    received_block: bool,
    received_certificate: bool,
    /// The adversary's latest proposed block. It extends an ordinary block that the adversary pretends is
    /// genesis.
    last_proposed: Option<Arc<Block>>,
}

impl FalseGenesis {
    /// Creates an adversary that pretends that the first block it receives is genesis. Until then, it uses a
    /// block that does not exist.
    pub(super) fn new(signer: AdversarySigner) -> Self {
        let mut genesis = QuorumCertificate::genesis(&signer.config.committee);
        genesis.block = Digest::of(b"nobody has this block");
        Self { signer, genesis, received_block: false, received_certificate: false, last_proposed: None }
    }

    /// Returns a proposal with the payload and view of `honest` that extends the block that the adversary
    /// pretends is genesis.
    fn false_proposal(&mut self, honest: &Proposal) -> Proposal {
        let (view, payload) = (honest.block.view(), honest.block.payload().clone());
        let same_view = self.last_proposed.take().filter(|block| block.view() == view);
        let block = same_view.unwrap_or_else(|| {
            Arc::new(Block::new(view, self.signer.config.me, self.genesis.clone(), payload))
        });
        self.last_proposed = Some(Arc::clone(&block));
        self.signer.proposal(block, honest.entry.clone())
    }

    /// Returns a vote for the adversary's own block if the adversary proposed one in this view. Otherwise
    /// returns `None` until it has received a certificate, and the honest vote after that.
    fn replace_vote(&self, honest: Vote) -> Option<Vote> {
        match self.last_proposed.as_ref().filter(|block| block.view() == honest.view) {
            Some(block) => Some(self.signer.vote(block.view(), block.height(), block.id())),
            None => self.received_certificate.then_some(honest),
        }
    }

    fn observe_block(&mut self, block: &Block) {
        self.received_certificate |= block.justify().view > View::ZERO;
        if !self.received_block {
            self.received_block = true;
            self.genesis.height = block.height();
            self.genesis.block = block.id();
        }
    }
}

impl ByzantineBehaviour for FalseGenesis {
    fn on_receive(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        if let Message::Proposal(proposal) = message {
            self.observe_block(&proposal.block);
        }
        true
    }

    fn on_send(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        match message {
            Message::Proposal(honest) if honest.block.justify().view == View::ZERO => {
                vec![Message::Proposal(self.false_proposal(&honest))]
            }
            Message::Vote(honest) => self.replace_vote(honest).map(Message::Vote).into_iter().collect(),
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
