//! An adversary that ignores all input and sends nothing, like a permanently crashed replica.
//!
//! It has no state. Invariant: it never sends a message.

use super::Adversary;
use crate::wire::SimMessage;
use quorate_consensus::Command;
use quorate_types::ReplicaIndex;

/// An adversary that sends no messages.
#[derive(Debug)]
pub(super) struct SilentReplica;

impl Adversary for SilentReplica {
    fn receive(&mut self, _now_ms: u64, _letter: SimMessage) {}

    fn submit(&mut self, _now_ms: u64, _command: &Command) {}

    fn connected(&mut self, _now_ms: u64, _peer: ReplicaIndex) {}

    fn timer(&mut self, _now_ms: u64) {}

    fn next_wake_ms(&self) -> Option<u64> {
        None
    }

    fn take_outgoing_messages(&mut self) -> Vec<SimMessage> {
        Vec::new()
    }
}
