//! Decodes the frames that peers send, and passes their messages to the core.

use std::time::Duration;

use super::{frame::PeerPayload, state::ConsensusTask};
use crate::transport::{InboundFrame, LinkInbox, SendPriority};
use quorate_consensus::{
    Input, Message,
    batches::BatchOutput,
    certify::{Endorsement, MAX_SUBJECT_NAME_BYTES},
};
use quorate_disk::Disk;
use quorate_types::{ConductCounter, ReplicaIndex};

/// The cooldown during which nothing is read from a peer that sent an invalid message (rule CONS-L2). It
/// limits such a peer to 100 messages per second, each costing at most the signature checks of a few
/// certificates.
const INVALID_MESSAGE_COOLDOWN: Duration = Duration::from_millis(10);

impl<D: Disk> ConsensusTask<D> {
    /// Decodes a peer's frame. Consensus messages go through the batch layer to the core, and endorsements
    /// are queued for the application.
    pub(super) fn receive(&mut self, inbound: InboundFrame) {
        let InboundFrame { from, frame: bytes, batch } = inbound;
        // A fault drill cuts the links to some peers, and `is_deaf` extends that to incoming frames.
        let is_dropped_by_drill = self.faults.is_deaf && self.faults.cut.contains(&from);
        if is_dropped_by_drill {
            return;
        }
        let payload = match batch {
            // The task that received the batch has already decoded it.
            Some(commands) => Ok(PeerPayload::Consensus(Message::Commands(commands))),
            None => borsh::from_slice(&bytes),
        };
        match payload {
            Ok(PeerPayload::Consensus(message)) => self.batches.receive(self.now(), from, message),
            Ok(PeerPayload::Batch(message)) => self.batches.handle(self.now(), from, message),
            Ok(PeerPayload::Endorsement(endorsement)) => {
                if endorsement.subject.of.len() > MAX_SUBJECT_NAME_BYTES {
                    return self.reject_long_subject_name(from);
                }
                self.queue_endorsement(from, endorsement);
            }
            Err(error) => {
                self.record_invalid_message(from, ConductCounter::RefusedMalformed);
                let why = format!("a frame of {} bytes is malformed: {error}", bytes.len());
                self.count_rejection(from, "malformed", &why);
            }
        }
        self.handle_batch_outputs();
    }

    /// Rejects an endorsement with an oversized name. The queue limits only their number, and not their size.
    fn reject_long_subject_name(&mut self, from: ReplicaIndex) {
        self.record_invalid_message(from, ConductCounter::RefusedMalformed);
        self.count_rejection(
            from,
            "long_name",
            "a peer sent an endorsement (a signature for a certificate) whose subject name is too long",
        );
    }

    /// Queues a peer's endorsement for the application, or rejects it if too many from that peer are waiting.
    fn queue_endorsement(&mut self, from: ReplicaIndex, endorsement: Endorsement) {
        let is_queued = self.backlog.push_endorsement(from, endorsement);
        if !is_queued {
            self.refused.add(from, ConductCounter::RefusedUntimely, 1);
            self.count_rejection(
                from,
                "endorsements",
                "too many endorsements (signatures for certificates) from this peer are \
                 waiting to be processed",
            );
        }
    }

    /// Handles the outputs of the layer that replaces command batches with digests: delivers peer messages to
    /// the core, sends requests for full proposals and responses to them, and counts rejections.
    pub(super) fn handle_batch_outputs(&mut self) {
        while let Some(output) = self.batches.poll_output() {
            match output {
                BatchOutput::Deliver(from, message) => {
                    self.history.queue_batch(&message);
                    self.pass_input_to_core(Some(from), Input::Message { from, message });
                }
                BatchOutput::Ask(to, missing) => {
                    self.queue_frame(Some(to), PeerPayload::Batch(missing), SendPriority::Urgent);
                }
                BatchOutput::Answer(to, whole) => {
                    self.queue_frame(Some(to), PeerPayload::Consensus(whole), SendPriority::Urgent);
                }
                BatchOutput::Refuse(from, rejected) => {
                    self.refused.add(from, rejected.conduct_counter(), 1);
                    self.handle_rejection(from, rejected);
                }
            }
        }
    }

    /// Starts the cooldown of the peer that just sent an invalid message, if there is one (rule CONS-L2).
    pub(super) fn throttle_invalid_sender(&mut self, inbox: &mut LinkInbox) {
        if let Some(peer) = self.peer_to_throttle.take() {
            inbox.pause_peer(peer, INVALID_MESSAGE_COOLDOWN);
        }
    }
}
