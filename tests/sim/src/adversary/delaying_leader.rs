//! An adversary that delays its proposals until just before the view timeout, and sometimes until just after
//! it.
//!
//! It is otherwise honest. Invariant: it eventually sends every message.

use super::puppeteer::ByzantineBehaviour;
use crate::{rng::Stream, wire::WirePayload};
use quorate_consensus::{Message, PbftMessage};

/// The base timeout of a view, in milliseconds.
const VIEW_TIMEOUT_MS: u64 = 1_000;

/// An adversary that delays its proposals until about the view timeout.
#[derive(Debug)]
pub(super) struct DelayingLeader {
    stream: Stream,
}

impl DelayingLeader {
    pub(super) const fn new(stream: Stream) -> Self {
        Self { stream }
    }
}

impl ByzantineBehaviour for DelayingLeader {
    fn send_delay_ms(&mut self, words: &WirePayload) -> u64 {
        match words {
            WirePayload::Consensus(
                Message::Proposal(_) | Message::Pbft(PbftMessage::PrePrepare(_) | PbftMessage::NewView(_)),
            ) => self.stream.between(VIEW_TIMEOUT_MS * 7 / 10, VIEW_TIMEOUT_MS * 11 / 10),
            WirePayload::Consensus(_) | WirePayload::Endorsement(_) => 0,
        }
    }
}
