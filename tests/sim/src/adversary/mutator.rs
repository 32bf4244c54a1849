//! An adversary that flips single bits in its encoded messages and re-signs some of them. It also forwards
//! mutated copies of messages that it receives.
//!
//! A mutation that no longer decodes is not sent, because the transport would drop it. Invariant: each
//! mutated message decodes to a different value than the original.

use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

use super::{
    memory::MessageHistory,
    puppeteer::{AddressedPayload, ByzantineBehaviour},
    signer::AdversarySigner,
};
use crate::rng::Stream;
use quorate_consensus::{Message, Proposal, Timeout, Vote, certify::Endorsement};
use quorate_types::ReplicaIndex;

/// The maximum number of attempts to find a mutation that still decodes.
const MAX_MUTATION_ATTEMPTS: usize = 8;

/// The probability, per mille, that an outgoing message is mutated.
const MUTATED_PER_MILLE: u64 = 400;

/// The probability, per mille, that a received message is mutated and forwarded.
const FORWARDED_PER_MILLE: u64 = 50;

/// The maximum number of `Commands` messages to mutate. Each mutation creates new commands, which honest
/// replicas forward. In a large committee each new command would come back to the adversary often enough to
/// trigger another mutation, and the cluster would never become idle.
const MAX_COMMAND_MUTATIONS: usize = 64;

/// An adversary that flips single bits in the messages it sends and forwards.
#[derive(Debug)]
pub(super) struct Mutator {
    signer: AdversarySigner,
    stream: Stream,
    memory: MessageHistory,
    extra: Vec<AddressedPayload>,
    command_mutations: usize,
}

impl Mutator {
    pub(super) fn new(signer: AdversarySigner, stream: Stream) -> Self {
        Self { signer, stream, memory: MessageHistory::default(), extra: Vec::new(), command_mutations: 0 }
    }

    fn flip_random_bit<T: BorshSerialize + BorshDeserialize + PartialEq>(
        &mut self,
        message: &T,
    ) -> Option<T> {
        let bytes = borsh::to_vec(message).expect("writing to memory does not fail");
        (0..MAX_MUTATION_ATTEMPTS).find_map(|_| {
            let mut changed = bytes.clone();
            let index = self.stream.index(changed.len());
            changed[index] ^= 1 << self.stream.below(8);
            borsh::from_slice(&changed).ok().filter(|mutated| mutated != message)
        })
    }

    fn mutated_message(&mut self, message: &Message) -> Option<Message> {
        if matches!(message, Message::Commands(_)) {
            self.command_mutations += 1;
            if self.command_mutations > MAX_COMMAND_MUTATIONS {
                return None;
            }
        }
        self.flip_random_bit(message)
    }

    /// Re-signs a mutated message with the adversary's key, so that the signature is valid.
    fn sign_again(&self, message: Message) -> Message {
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

impl ByzantineBehaviour for Mutator {
    fn on_receive(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        if self.memory.should_send_extra(&mut self.stream, FORWARDED_PER_MILLE)
            && let Some(mutated) = self.mutated_message(message)
        {
            self.extra.extend(self.signer.address_to_all_peers(mutated));
        }
        true
    }

    fn on_endorsement(&mut self, endorsement: &Endorsement) {
        if self.memory.should_send_extra(&mut self.stream, FORWARDED_PER_MILLE) {
            let own = Endorsement { signer: self.signer.config.me, ..endorsement.clone() };
            let mutated = self.flip_random_bit(&own);
            self.extra
                .extend(mutated.into_iter().flat_map(|mutated| self.signer.address_to_all_peers(mutated)));
        }
    }

    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        std::mem::take(&mut self.extra)
    }

    fn on_send(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        if !self.stream.chance(MUTATED_PER_MILLE) {
            return vec![message];
        }
        let Some(mutated) = self.mutated_message(&message) else { return vec![message] };
        let mutated = if self.stream.chance(500) { self.sign_again(mutated) } else { mutated };
        match self.stream.below(3) {
            0 => vec![mutated],
            1 => vec![mutated, message],
            _ => vec![message, mutated],
        }
    }
}
