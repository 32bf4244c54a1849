//! Leaders that keep committing blocks but select commands unfairly.
//!
//! Invariant: they stop generating commands after a fixed number of rounds.

use std::collections::{BTreeSet, VecDeque};

use super::{Adversary, puppet::Puppet};
use crate::wire::{SimMessage, WirePayload};
use quorate_consensus::{Command, Config, Input, Message};
use quorate_types::{Digest, ReplicaIndex};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnfairStrategy {
    /// In each round, orders many self-generated commands but only the oldest few from others, so each
    /// submitter's oldest pending command keeps changing.
    Throttles,
    /// Never orders commands from the next replica in the committee.
    Censors,
    /// In each round, sends a tiny command and a large command in one batch, and puts only the large one in a
    /// block.
    Hoards,
}

#[derive(Debug)]
pub(super) struct UnfairLeader {
    trick: UnfairStrategy,
    me: ReplicaIndex,
    peers: Vec<ReplicaIndex>,
    puppet: Puppet,
    /// The digests of all commands received so far. A command that is forwarded again is ignored.
    seen: BTreeSet<Digest>,
    /// The commands held back for later rounds.
    held: VecDeque<Command>,
    round: u64,
    batches: Vec<Vec<Command>>,
}

impl UnfairLeader {
    pub(super) fn new(trick: UnfairStrategy, config: Config) -> Self {
        let (me, size) = (config.me, config.committee.size().replicas());
        let mut peers: Vec<_> = config.committee.replicas().collect();
        peers.rotate_left((me.as_usize() + 1) % size);
        peers.pop();
        let mut puppet = Puppet::new(config);
        puppet.enable_suspicions();
        Self {
            trick,
            me,
            peers,
            puppet,
            seen: BTreeSet::new(),
            held: VecDeque::new(),
            round: 0,
            batches: Vec::new(),
        }
    }

    fn next_round_ms(&self) -> Option<u64> {
        let (rounds, every_ms) = if self.trick == UnfairStrategy::Hoards { (24, 100) } else { (100, 400) };
        (self.round < rounds).then_some(self.round * every_ms)
    }

    fn own_command(&self, number: usize, bytes: usize) -> Command {
        let head = format!("{} {} {number}", self.me, self.round).into_bytes();
        let mut body = vec![7; bytes];
        body.extend(&head);
        Command::new(head, body).expect("it is not too large")
    }

    fn submit_next_commands(&mut self, now_ms: u64) {
        let mut ordered: Vec<_> = self.held.drain(..self.held.len().min(self.peers.len())).collect();
        if self.trick == UnfairStrategy::Hoards {
            let batch = vec![self.own_command(0, 0), self.own_command(1, 900_000)];
            self.seen.extend(batch.iter().map(Command::digest));
            self.held.push_back(batch[1].clone());
            self.batches.push(batch);
        } else {
            ordered.extend((0..20).map(|number| self.own_command(number, 100)));
        }
        self.puppet.handle(now_ms, Input::QueueAll(ordered));
        self.puppet.handle(now_ms, Input::Seal);
        self.round += 1;
    }
}

impl Adversary for UnfairLeader {
    fn receive(&mut self, now_ms: u64, letter: SimMessage) {
        let (from, WirePayload::Consensus(mut message)) = (letter.from, letter.words) else { return };
        if let Message::Commands(commands) = &mut message {
            commands.retain(|command| self.seen.insert(command.digest()));
            match self.trick {
                UnfairStrategy::Throttles => return self.held.extend(commands.drain(..)),
                UnfairStrategy::Censors if self.peers.first() == Some(&from) => return,
                UnfairStrategy::Censors | UnfairStrategy::Hoards => {}
            }
        }
        self.puppet.handle(now_ms, Input::Message { from, message });
    }

    fn submit(&mut self, _: u64, _: &Command) {}

    fn connected(&mut self, now_ms: u64, peer: ReplicaIndex) {
        self.puppet.handle(now_ms, Input::PeerConnected(peer));
    }

    fn timer(&mut self, now_ms: u64) {
        if self.next_round_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            self.submit_next_commands(now_ms);
        }
        if self.puppet.next_wake_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            self.puppet.handle(now_ms, Input::Timer);
        }
    }

    fn next_wake_ms(&self) -> Option<u64> {
        self.next_round_ms().into_iter().chain(self.puppet.next_wake_ms()).min()
    }

    fn take_outgoing_messages(&mut self) -> Vec<SimMessage> {
        let mut messages = self.puppet.take_messages();
        drop(self.puppet.take_committed_blocks());
        // The peers already received the large commands in the batches.
        messages.retain(|(_, message)| {
            self.trick != UnfairStrategy::Hoards || !matches!(message, Message::Commands(_))
        });
        for batch in self.batches.drain(..) {
            messages.extend(self.peers.iter().map(|to| (*to, Message::Commands(batch.clone()))));
        }
        let letter =
            |(to, message): (_, Message)| SimMessage { from: self.me, to, words: message.into(), mark: None };
        messages.into_iter().map(letter).collect()
    }
}
