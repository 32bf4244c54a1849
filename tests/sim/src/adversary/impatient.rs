//! An adversary that sends a timeout for each view before the view starts. The timeout carries the
//! certificate that starts the view, so many peers receive it before the leader's proposal.
//!
//! It also withholds its votes, and is otherwise honest. Invariant: all its messages are valid, and it only
//! times out views that a quorum has reached.

use super::{
    memory::{MessageHistory, ReceivedTimeouts},
    puppeteer::{AddressedPayload, ByzantineBehaviour},
    signer::AdversarySigner,
};
use quorate_consensus::{Message, QuorumCertificate, SignedTimeoutView, TimeoutCertificate};
use quorate_types::{ReplicaIndex, View};

/// An adversary that times out each view before any other replica does.
#[derive(Debug)]
pub(super) struct ImpatientReplica {
    signer: AdversarySigner,
    memory: MessageHistory,
    last_timeout_view: View,
    extra: Vec<AddressedPayload>,
}

impl ImpatientReplica {
    pub(super) fn new(signer: AdversarySigner) -> Self {
        Self { signer, memory: MessageHistory::default(), last_timeout_view: View::ZERO, extra: Vec::new() }
    }

    /// Builds a timeout certificate for the latest view that any peer has timed out. Returns `None` unless
    /// the received timeouts and the adversary's own form a quorum.
    fn timeout_certificate(&self) -> Option<TimeoutCertificate> {
        let ReceivedTimeouts { view, signed: mut timeouts, highest: high_qc } =
            self.memory.newest_timeouts()?;
        let own = self.signer.timeout(view, high_qc.clone(), None);
        timeouts.push(SignedTimeoutView {
            signer: own.sender,
            high_qc_view: high_qc.view,
            signature: own.signature,
        });
        timeouts.sort_by_key(|timeout| timeout.signer);
        let quorum = self.signer.config.committee.size().quorum();
        (timeouts.len() >= quorum).then_some(TimeoutCertificate { view, timeouts, high_qc })
    }

    /// Broadcasts a timeout for the view that these certificates start, unless it already has.
    fn broadcast_timeout(&mut self, high_qc: QuorumCertificate, entry: Option<TimeoutCertificate>) {
        let view = entry.as_ref().map_or(high_qc.view, |entry| entry.view).next();
        if view > self.last_timeout_view {
            self.last_timeout_view = view;
            let timeout = self.signer.timeout(view, high_qc, entry);
            self.extra.extend(self.signer.address_to_all_peers(Message::Timeout(timeout)));
        }
    }
}

impl ByzantineBehaviour for ImpatientReplica {
    fn on_receive(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        self.memory.record(message);
        if let Message::Vote(vote) = message
            && let Some(high_qc) = self.memory.try_certify(vote, &self.signer)
        {
            self.broadcast_timeout(high_qc, None);
        }
        if let Message::Timeout(_) = message
            && let Some(entry) = self.timeout_certificate()
        {
            self.broadcast_timeout(entry.high_qc.clone(), Some(entry));
        }
        true
    }

    fn on_send(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        if matches!(message, Message::Vote(_) | Message::Timeout(_)) { Vec::new() } else { vec![message] }
    }

    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        std::mem::take(&mut self.extra)
    }
}
