//! An adversary made of an honest core and one [`ByzantineBehaviour`]. The behaviour filters incoming
//! messages, and replaces, adds or delays outgoing ones.
//!
//! This module contains no attack logic. Invariant: with the default behaviour it is an honest replica
//! without a journal.

use std::{collections::BTreeMap, fmt};

use super::{Adversary, puppet::Puppet};
use crate::wire::{SimMessage, WirePayload};
use quorate_consensus::{Command, CommittedBlock, Config, Input, Message, certify::Endorsement};
use quorate_types::ReplicaIndex;

/// An outgoing message and its recipient.
pub(super) type AddressedPayload = (ReplicaIndex, WirePayload);

/// The hooks through which an adversary deviates from the protocol. The default implementations are honest.
pub(super) trait ByzantineBehaviour: fmt::Debug {
    /// Inspects an incoming message and returns whether to pass it on to the core.
    fn on_receive(&mut self, _from: ReplicaIndex, _message: &Message) -> bool {
        true
    }

    /// Inspects an incoming endorsement. An adversary runs no control cycle, so by default it endorses
    /// nothing.
    fn on_endorsement(&mut self, _endorsement: &Endorsement) {}

    /// Handles a block that the core committed.
    fn on_commit(&mut self, _committed: CommittedBlock) {}

    /// Returns the messages to send in place of an honest message.
    fn on_send(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        vec![message]
    }

    /// Takes the extra messages to send now.
    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        Vec::new()
    }

    /// Returns how long to delay an outgoing message, in milliseconds.
    fn send_delay_ms(&mut self, _words: &WirePayload) -> u64 {
        0
    }
}

/// An honest core combined with a Byzantine behaviour that tampers with its messages.
#[derive(Debug)]
pub(super) struct Puppeteer<B> {
    me: ReplicaIndex,
    puppet: Puppet,
    behaviour: B,
    now_ms: u64,
    /// Delayed messages, keyed by send time and sequence number.
    held: BTreeMap<(u64, u64), AddressedPayload>,
    sequence: u64,
}

impl<B: ByzantineBehaviour> Puppeteer<B> {
    pub(super) fn new(config: Config, behaviour: B) -> Self {
        let me = config.me;
        Self { me, puppet: Puppet::new(config), behaviour, now_ms: 0, held: BTreeMap::new(), sequence: 0 }
    }

    fn handle_input(&mut self, now_ms: u64, input: Input) {
        self.now_ms = now_ms;
        self.puppet.handle(now_ms, input);
    }
}

impl<B: ByzantineBehaviour> Adversary for Puppeteer<B> {
    fn receive(&mut self, now_ms: u64, letter: SimMessage) {
        self.now_ms = now_ms;
        let from = letter.from;
        match letter.words {
            WirePayload::Consensus(message) => {
                if self.behaviour.on_receive(from, &message) {
                    self.handle_input(now_ms, Input::Message { from, message });
                }
            }
            WirePayload::Endorsement(endorsement) => self.behaviour.on_endorsement(&endorsement),
        }
    }

    fn submit(&mut self, now_ms: u64, command: &Command) {
        self.handle_input(now_ms, Input::Submit(command.clone()));
    }

    fn connected(&mut self, now_ms: u64, peer: ReplicaIndex) {
        self.handle_input(now_ms, Input::PeerConnected(peer));
    }

    fn timer(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        if self.puppet.next_wake_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            self.handle_input(now_ms, Input::Timer);
        }
    }

    fn next_wake_ms(&self) -> Option<u64> {
        let held_ms = self.held.first_key_value().map(|((due_ms, _), _)| *due_ms);
        [self.puppet.next_wake_ms(), held_ms].into_iter().flatten().min()
    }

    fn take_outgoing_messages(&mut self) -> Vec<SimMessage> {
        let mut output = Vec::new();
        let honest = self.puppet.take_messages();
        self.puppet
            .take_committed_blocks()
            .into_iter()
            .for_each(|committed| self.behaviour.on_commit(committed));
        for (to, message) in honest {
            let instead = self.behaviour.on_send(to, message).into_iter();
            output.extend(instead.map(|message| (to, WirePayload::Consensus(message))));
        }
        output.extend(self.behaviour.take_extra_messages());
        for (to, words) in output {
            let due_ms = self.now_ms + self.behaviour.send_delay_ms(&words);
            self.sequence += 1;
            self.held.insert((due_ms, self.sequence), (to, words));
        }
        let mut letters = Vec::new();
        while let Some(entry) = self.held.first_entry().filter(|entry| entry.key().0 <= self.now_ms) {
            let (to, words) = entry.remove();
            letters.push(SimMessage { from: self.me, to, words, mark: None });
        }
        letters
    }
}
