//! An adversary that withholds votes and timeouts. In each view it randomly chooses to send none, some or all
//! of them.
//!
//! It is otherwise honest, including as leader. Invariant: every message it sends is honest.

use super::puppeteer::ByzantineBehaviour;
use crate::{rng::Stream, wire::voted_view};
use quorate_consensus::Message;
use quorate_types::{ReplicaIndex, View};

/// An adversary that withholds its votes.
#[derive(Debug)]
pub(super) struct VoteWithholder {
    stream: Stream,
    /// The latest view, and the probability, per mille, of sending a vote in that view.
    send_rate: (View, u64),
}

impl VoteWithholder {
    pub(super) const fn new(stream: Stream) -> Self {
        Self { stream, send_rate: (View::ZERO, 0) }
    }

    fn should_send(&mut self, view: View) -> bool {
        if view != self.send_rate.0 {
            let per_mille = [0, 0, 300, 1000][self.stream.index(4)];
            self.send_rate = (view, per_mille);
        }
        self.stream.chance(self.send_rate.1)
    }
}

impl ByzantineBehaviour for VoteWithholder {
    fn on_send(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        let sent = voted_view(&message).is_none_or(|view| self.should_send(view));
        if sent { vec![message] } else { Vec::new() }
    }
}
