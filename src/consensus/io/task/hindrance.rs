//! Trouble on purpose: what a drill does to a replica's links and disk.
//!
//! It only loses or delays, as networks and disks do anyway. Invariant: frames that are held back leave in their order.

use bytes::Bytes;
use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};
use tokio::time::Instant;

use crate::transport::Class;
use quorate_consensus::{Message, PbftMessage};
use quorate_types::ReplicaIndex;

/// How many bytes are held back at most; more are lost, as on a link that is full.
const MAX_HELD_BYTES: usize = 64 * 1024 * 1024;

/// How a replica is hindered; by default it is not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hindrance {
    /// Whether it keeps its proposals to itself.
    pub withholds_proposals: bool,
    /// How long each frame waits before it leaves.
    pub link_delay: Duration,
    /// The peers to which nothing is sent.
    pub cut: BTreeSet<ReplicaIndex>,
    /// Whether nothing is taken from them either.
    pub is_deaf: bool,
    /// How much longer each sync of the journal takes.
    pub sync_delay: Duration,
}

impl Hindrance {
    pub(super) const fn withholds(&self, message: &Message) -> bool {
        self.withholds_proposals
            && matches!(
                message,
                Message::Proposal(_) | Message::Pbft(PbftMessage::PrePrepare(_) | PbftMessage::NewView(_))
            )
    }
}

/// A frame, and for whom it is: one peer or all.
pub(super) type Addressed = (Option<ReplicaIndex>, Bytes, Class);

/// The frames that wait for their time.
#[derive(Debug, Default)]
pub(super) struct Held {
    frames: VecDeque<(Instant, Addressed)>,
    bytes: usize,
}

impl Held {
    pub(super) fn push(&mut self, until: Instant, frame: Addressed) {
        if self.bytes + frame.1.len() <= MAX_HELD_BYTES {
            self.bytes += frame.1.len();
            self.frames.push_back((until, frame));
        }
    }

    /// When the first may leave.
    pub(super) fn due(&self) -> Option<Instant> {
        self.frames.front().map(|(until, _)| *until)
    }

    pub(super) fn pop_due(&mut self, now: Instant) -> Option<Addressed> {
        let (_, frame) = self.frames.pop_front_if(|(until, _)| *until <= now)?;
        self.bytes -= frame.1.len();
        Some(frame)
    }
}
