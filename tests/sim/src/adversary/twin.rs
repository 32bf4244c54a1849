//! An adversary that runs two honest replicas with the same key, each connected to part of the committee. The
//! partition changes over time (Bano et al., "Twins: BFT Systems Made Robust", 2021).
//!
//! It only sends messages that an honest replica would send. Invariant: no replica receives from both sides
//! at the same time.

use super::{Adversary, puppet::Puppet};
use crate::wire::{SimMessage, WirePayload};
use quorate_consensus::{Command, Config, Input};
use quorate_types::ReplicaIndex;

/// One of the two instances of a twin, which is an adversary that runs two replicas with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TwinSide {
    /// The first instance.
    Left,
    /// The second instance.
    Right,
}

/// The schedule of partitions for a twin (two instances with one key). Each entry has a start time and, for
/// each replica index, the instance that the replica is connected to. `None` means both instances, which
/// applies to other twins.
pub type TwinSchedule = Vec<(u64, Vec<Option<TwinSide>>)>;

/// An adversary that runs two honest replicas with the same key.
#[derive(Debug)]
pub(super) struct Twin {
    config: Config,
    left: Puppet,
    right: Puppet,
    sides: TwinSchedule,
    /// The index of the network partition that currently applies, in the schedule `sides`.
    current: usize,
}

impl Twin {
    /// Creates a twin with the index and key in `config`. `sides` is the schedule of partitions.
    #[must_use]
    pub(super) fn new(config: Config, sides: TwinSchedule) -> Self {
        let (left, right) = (Puppet::new(config.clone()), Puppet::new(config.clone()));
        Self { left, right, config, sides, current: 0 }
    }

    fn side_of(&self, peer: ReplicaIndex) -> Option<TwinSide> {
        let (_, sides) = self.sides.get(self.current)?;
        sides.get(peer.as_usize()).copied().flatten()
    }

    fn next_partition_ms(&self) -> Option<u64> {
        self.sides.get(self.current + 1).map(|(from_ms, _)| *from_ms)
    }

    /// Advances to the network partition that is scheduled for `now_ms`. A peer that the new partition
    /// assigns to the adversary's other instance is connected to that instance.
    fn advance_partition(&mut self, now_ms: u64) {
        while self.next_partition_ms().is_some_and(|from_ms| from_ms <= now_ms) {
            let peers: Vec<_> = self.config.committee.replicas().collect();
            let before: Vec<_> = peers.iter().map(|peer| self.side_of(*peer)).collect();
            self.current += 1;
            for (peer, before) in peers.into_iter().zip(before) {
                if let Some(side) = self.side_of(peer).filter(|side| before != Some(*side)) {
                    self.puppet(side).handle(now_ms, Input::PeerConnected(peer));
                }
            }
        }
    }

    const fn puppet(&mut self, side: TwinSide) -> &mut Puppet {
        match side {
            TwinSide::Left => &mut self.left,
            TwinSide::Right => &mut self.right,
        }
    }
}

impl Adversary for Twin {
    fn receive(&mut self, now_ms: u64, letter: SimMessage) {
        self.advance_partition(now_ms);
        // A message from another twin is marked with the side that sent it.
        let side = letter.mark.or_else(|| self.side_of(letter.from)).unwrap_or(TwinSide::Left);
        if let WirePayload::Consensus(message) = letter.words {
            self.puppet(side).handle(now_ms, Input::Message { from: letter.from, message });
        }
    }

    fn submit(&mut self, now_ms: u64, command: &Command) {
        self.left.handle(now_ms, Input::Submit(command.clone()));
        self.right.handle(now_ms, Input::Submit(command.clone()));
    }

    fn connected(&mut self, now_ms: u64, peer: ReplicaIndex) {
        self.left.handle(now_ms, Input::PeerConnected(peer));
        self.right.handle(now_ms, Input::PeerConnected(peer));
    }

    fn timer(&mut self, now_ms: u64) {
        self.advance_partition(now_ms);
        for puppet in [&mut self.left, &mut self.right] {
            if puppet.next_wake_ms().is_some_and(|due_ms| due_ms <= now_ms) {
                puppet.handle(now_ms, Input::Timer);
            }
        }
    }

    fn next_wake_ms(&self) -> Option<u64> {
        let wakes = [self.left.next_wake_ms(), self.right.next_wake_ms(), self.next_partition_ms()];
        wakes.into_iter().flatten().min()
    }

    fn take_outgoing_messages(&mut self) -> Vec<SimMessage> {
        let from = self.config.me;
        let mut letters = Vec::new();
        for side in [TwinSide::Left, TwinSide::Right] {
            for (to, message) in self.puppet(side).take_messages() {
                if self.side_of(to).is_some_and(|other| other != side) {
                    continue;
                }
                letters.push(SimMessage { from, to, words: message.into(), mark: Some(side) });
            }
        }
        letters
    }
}
