//! An adversary that votes for every block it receives, for blocks that do not exist, and at wrong heights.
//!
//! It is otherwise honest. Invariant: all its votes are validly signed.

use super::{
    puppeteer::{AddressedPayload, ByzantineBehaviour},
    signer::AdversarySigner,
};
use crate::rng::Stream;
use quorate_consensus::{Message, Vote};
use quorate_types::{Digest, ReplicaIndex};

/// An adversary that casts conflicting votes, including votes for blocks that do not exist.
#[derive(Debug)]
pub(super) struct DoubleVoter {
    signer: AdversarySigner,
    stream: Stream,
    extra: Vec<AddressedPayload>,
}

impl DoubleVoter {
    pub(super) const fn new(signer: AdversarySigner, stream: Stream) -> Self {
        Self { signer, stream, extra: Vec::new() }
    }
}

impl ByzantineBehaviour for DoubleVoter {
    fn on_receive(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        if let Message::Proposal(proposal) = message {
            let block = &proposal.block;
            let vote = Message::Vote(self.signer.vote(block.view(), block.height(), block.id()));
            let votes = self.signer.address_to_all_peers(vote).into_iter();
            self.extra.extend(votes.filter(|_| self.stream.chance(500)));
        }
        true
    }

    /// Replaces the core's vote with a random mix of that vote and conflicting ones.
    fn on_send(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        let Message::Vote(Vote { view, height, block, .. }) = message else { return vec![message] };
        let elsewhere = Message::Vote(self.signer.vote(view, height, Digest::of(block.as_bytes())));
        let too_high = Message::Vote(self.signer.vote(view, height.next(), block));
        let early = Message::Vote(self.signer.vote(view.next(), height.next(), block));
        match self.stream.below(6) {
            0 => vec![message],
            1 => vec![elsewhere, message],
            2 => vec![too_high, message],
            3 => vec![message, too_high, elsewhere],
            4 => vec![early, elsewhere],
            _ => vec![too_high],
        }
    }

    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        std::mem::take(&mut self.extra)
    }
}
