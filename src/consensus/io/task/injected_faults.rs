//! The faults that a drill injects into a replica's links and disk.
//!
//! They only drop or delay data, as real networks and disks do. Invariant: delayed frames are sent in their
//! original order.

use bytes::Bytes;
use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};
use tokio::time::Instant;

use crate::transport::SendPriority;
use quorate_consensus::{Message, PbftMessage};
use quorate_types::ReplicaIndex;

/// The maximum total size of delayed frames. Further frames are dropped, as on a congested link.
const MAX_DELAYED_BYTES: usize = 64 * 1024 * 1024;

/// The faults injected into a replica's consensus task. The default is none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InjectedFaults {
    /// Whether the replica drops its own proposals instead of sending them.
    pub withholds_proposals: bool,
    /// The delay added to each outgoing frame.
    pub link_delay: Duration,
    /// The peers to which all outgoing frames are dropped.
    pub cut: BTreeSet<ReplicaIndex>,
    /// Whether incoming frames from the peers in `cut` are dropped too.
    pub is_deaf: bool,
    /// The delay added to each journal sync.
    pub sync_delay: Duration,
}

impl InjectedFaults {
    pub(super) const fn should_drop_message(&self, message: &Message) -> bool {
        self.withholds_proposals
            && matches!(
                message,
                Message::Proposal(_) | Message::Pbft(PbftMessage::PrePrepare(_) | PbftMessage::NewView(_))
            )
    }
}

/// An encoded frame with its destination and its priority class.
#[derive(Debug)]
pub(super) struct OutgoingFrame {
    /// One peer, or `None` for all.
    pub(super) to: Option<ReplicaIndex>,
    pub(super) bytes: Bytes,
    pub(super) class: SendPriority,
}

/// The outgoing frames held back by an injected link delay.
#[derive(Debug, Default)]
pub(super) struct DelayedFrames {
    frames: VecDeque<(Instant, OutgoingFrame)>,
    bytes: usize,
}

impl DelayedFrames {
    pub(super) fn push(&mut self, until: Instant, frame: OutgoingFrame) {
        if self.bytes + frame.bytes.len() <= MAX_DELAYED_BYTES {
            self.bytes += frame.bytes.len();
            self.frames.push_back((until, frame));
        }
    }

    /// Returns when the oldest frame is due to be sent.
    pub(super) fn next_send_time(&self) -> Option<Instant> {
        self.frames.front().map(|(until, _)| *until)
    }

    pub(super) fn pop_due(&mut self, now: Instant) -> Option<OutgoingFrame> {
        let (_, frame) = self.frames.pop_front_if(|(until, _)| *until <= now)?;
        self.bytes -= frame.bytes.len();
        Some(frame)
    }
}
