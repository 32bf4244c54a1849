//! An adversary that ignores all input and sends nothing, like a permanently crashed replica.
//!
//! It has no state. Invariant: it never sends a message.

use super::Adversary;
use crate::letter::Letter;
use quorate_consensus::Command;
use quorate_types::ReplicaIndex;

/// An adversary that sends no messages.
#[derive(Debug)]
pub(super) struct Silent;

impl Adversary for Silent {
    fn receive(&mut self, _now_ms: u64, _letter: Letter) {}

    fn submit(&mut self, _now_ms: u64, _command: &Command) {}

    fn connected(&mut self, _now_ms: u64, _peer: ReplicaIndex) {}

    fn timer(&mut self, _now_ms: u64) {}

    fn next_wake_ms(&self) -> Option<u64> {
        None
    }

    fn letters(&mut self) -> Vec<Letter> {
        Vec::new()
    }
}
