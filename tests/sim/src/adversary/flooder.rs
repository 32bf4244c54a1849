//! An adversary that floods its peers with votes, timeouts and certificates for far-future views, requests
//! for huge heights, and fabricated commands.
//!
//! It is otherwise honest. Invariant: its signatures are valid, so only buffer limits protect a peer's
//! memory.

use super::{
    command_generator::CommandFabricator,
    memory::MessageHistory,
    puppeteer::{AddressedPayload, ByzantineBehaviour},
    signer::AdversarySigner,
};
use crate::rng::Stream;
use quorate_consensus::{BlockRequest, HighestCertificates, Message, QuorumCertificate};
use quorate_types::{Digest, Height, ReplicaIndex, View};

/// The probability, per mille, that a received message triggers a flood.
const FLOODS_PER_MILLE: u64 = 100;

/// The number of messages in one flood.
const MESSAGES_PER_FLOOD: u64 = 20;

/// An adversary that floods its peers with useless messages.
#[derive(Debug)]
pub(super) struct Flooder {
    signer: AdversarySigner,
    stream: Stream,
    memory: MessageHistory,
    inventor: CommandFabricator,
    newest: View,
    extra: Vec<AddressedPayload>,
}

impl Flooder {
    pub(super) fn new(signer: AdversarySigner, stream: Stream) -> Self {
        let (memory, inventor) = (MessageHistory::default(), CommandFabricator::default());
        Self { signer, stream, memory, inventor, newest: View::ZERO, extra: Vec::new() }
    }

    fn random_future_view(&mut self) -> View {
        match self.stream.below(4) {
            0 => View::new(u64::MAX),
            1 => View::new(u64::MAX - 1 - self.stream.below(10)),
            _ => View::new(self.newest.number().saturating_add(self.stream.below(1_000))),
        }
    }

    fn flood_message(&mut self) -> Message {
        let view = self.random_future_view();
        let height = Height::new(self.stream.next());
        let block = Digest::of(&view.number().to_le_bytes());
        let genesis = QuorumCertificate::genesis(&self.signer.config.committee);
        let unsigned = QuorumCertificate { view, height, block, signatures: Vec::new() };
        match self.stream.below(6) {
            0 => Message::Vote(self.signer.vote(view, height, block)),
            1 => Message::Timeout(self.signer.timeout(view, genesis, None)),
            2 => Message::Timeout(self.signer.timeout(view, unsigned, None)),
            3 => Message::Certificates(HighestCertificates { high_qc: unsigned, high_tc: None }),
            4 => {
                let above = Height::new(self.stream.below(3) * (u64::MAX / 2));
                Message::BlockRequest(BlockRequest { target: block, target_height: height, above })
            }
            _ => Message::Commands(vec![self.inventor.fabricate_command(&mut self.stream)]),
        }
    }
}

impl ByzantineBehaviour for Flooder {
    fn on_receive(&mut self, from: ReplicaIndex, message: &Message) -> bool {
        if let Message::Vote(vote) = message
            && from == vote.voter
        {
            self.newest = self.newest.max(vote.view);
        }
        if self.memory.should_send_extra(&mut self.stream, FLOODS_PER_MILLE) {
            for _ in 0..MESSAGES_PER_FLOOD {
                let message = self.flood_message();
                self.extra.push((from, message.into()));
            }
        }
        true
    }

    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        std::mem::take(&mut self.extra)
    }
}
