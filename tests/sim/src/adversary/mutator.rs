//! An adversary that flips single bits in its encoded messages and re-signs some of them. It also forwards
//! mutated copies of messages that it receives.
//!
//! A mutation that no longer decodes is not sent, because the transport would drop it. Invariant: each
//! mutated message decodes to a different value than the original.

use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

use super::{
    memory::Memory,
    puppeteer::{Addressed, Behaviour},
    signer::Signer,
};
use crate::rng::Stream;
use quorate_consensus::{Message, Proposal, Timeout, Vote, certify::Endorsement};
use quorate_types::ReplicaIndex;

/// The maximum number of attempts to find a mutation that still decodes.
const TRIES: usize = 8;

/// The probability, per mille, that an outgoing message is mutated.
const MUTATED_PER_MILLE: u64 = 400;

/// The probability, per mille, that a received message is mutated and forwarded.
const PASSED_ON_PER_MILLE: u64 = 50;

/// The maximum number of `Commands` messages to mutate. Each mutation creates new commands, which honest
/// replicas forward. In a large committee each would return often enough to trigger another mutation, and the
/// cluster would never become idle.
const MOST_WITH_COMMANDS: usize = 64;

/// An adversary that flips single bits in the messages it sends and forwards.
#[derive(Debug)]
pub(super) struct Mutator {
    signer: Signer,
    stream: Stream,
    memory: Memory,
    extra: Vec<Addressed>,
    with_commands: usize,
}

impl Mutator {
    pub(super) fn new(signer: Signer, stream: Stream) -> Self {
        Self { signer, stream, memory: Memory::default(), extra: Vec::new(), with_commands: 0 }
    }

    fn mutated<T: BorshSerialize + BorshDeserialize + PartialEq>(&mut self, message: &T) -> Option<T> {
        let bytes = borsh::to_vec(message).expect("writing to memory does not fail");
        (0..TRIES).find_map(|_| {
            let mut changed = bytes.clone();
            let place = self.stream.index(changed.len());
            changed[place] ^= 1 << self.stream.below(8);
            borsh::from_slice(&changed).ok().filter(|mutated| mutated != message)
        })
    }

    fn mutated_message(&mut self, message: &Message) -> Option<Message> {
        if matches!(message, Message::Commands(_)) {
            self.with_commands += 1;
            if self.with_commands > MOST_WITH_COMMANDS {
                return None;
            }
        }
        self.mutated(message)
    }

    /// Re-signs a mutated message with the adversary's key, so that the signature is valid.
    fn signed_anew(&self, message: Message) -> Message {
        match message {
            Message::Proposal(Proposal { block, entry, .. }) => {
                Message::Proposal(self.signer.proposal(Arc::clone(&block), entry))
            }
            Message::Vote(Vote { view, height, block, .. }) => {
                Message::Vote(self.signer.vote(view, height, block))
            }
            Message::Timeout(Timeout { view, high_qc, entry, .. }) => {
                Message::Timeout(self.signer.timeout(view, high_qc, entry))
            }
            unsigned @ (Message::Certificates(_)
            | Message::Commands(_)
            | Message::BlockRequest(_)
            | Message::BlockResponse(_)
            | Message::CheckpointVote(_)
            | Message::Checkpoint(_)
            | Message::Gone(_)
            | Message::ChunkRequest(_)
            | Message::Chunks(_)
            | Message::Committed(_)
            | Message::Pbft(_)) => unsigned,
        }
    }
}

impl Behaviour for Mutator {
    fn hears(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        if self.memory.may_add(&mut self.stream, PASSED_ON_PER_MILLE)
            && let Some(mutated) = self.mutated_message(message)
        {
            self.extra.extend(self.signer.to_all(mutated));
        }
        true
    }

    fn hears_endorsement(&mut self, endorsement: &Endorsement) {
        if self.memory.may_add(&mut self.stream, PASSED_ON_PER_MILLE) {
            let own = Endorsement { signer: self.signer.config.me, ..endorsement.clone() };
            let mutated = self.mutated(&own);
            self.extra.extend(mutated.into_iter().flat_map(|mutated| self.signer.to_all(mutated)));
        }
    }

    fn adds(&mut self) -> Vec<Addressed> {
        std::mem::take(&mut self.extra)
    }

    fn says(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        if !self.stream.chance(MUTATED_PER_MILLE) {
            return vec![message];
        }
        let Some(mutated) = self.mutated_message(&message) else { return vec![message] };
        let mutated = if self.stream.chance(500) { self.signed_anew(mutated) } else { mutated };
        match self.stream.below(3) {
            0 => vec![mutated],
            1 => vec![mutated, message],
            _ => vec![message, mutated],
        }
    }
}
