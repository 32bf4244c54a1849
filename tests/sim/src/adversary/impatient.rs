//! An adversary that gives each view up before it begins: its timeout brings the certificate by which the view is entered, so
//! that many a peer hears it before it hears the leader.
//!
//! Else it behaves as an honest replica that keeps its votes to itself. Invariant: all that it sends is valid, and it gives up
//! no view that was not reached by a quorum.

use super::{
    memory::{HeardTimeouts, Memory},
    puppeteer::{Addressed, Behaviour},
    signer::Signer,
};
use quorate_consensus::{Message, QuorumCertificate, SignedTimeoutView, TimeoutCertificate};
use quorate_types::{ReplicaIndex, View};

/// Gives up first.
#[derive(Debug)]
pub(super) struct Impatient {
    signer: Signer,
    memory: Memory,
    given_up: View,
    extra: Vec<Addressed>,
}

impl Impatient {
    pub(super) fn new(signer: Signer) -> Self {
        Self { signer, memory: Memory::default(), given_up: View::ZERO, extra: Vec::new() }
    }

    /// The certificate of the newest view that others gave up, if they are enough with itself.
    fn timed_out(&self) -> Option<TimeoutCertificate> {
        let HeardTimeouts { view, signed: mut timeouts, highest: high_qc } = self.memory.newest_timeouts()?;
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

    /// Gives up the view that these certificates lead to, unless it did so before.
    fn give_up(&mut self, high_qc: QuorumCertificate, entry: Option<TimeoutCertificate>) {
        let view = entry.as_ref().map_or(high_qc.view, |entry| entry.view).next();
        if view > self.given_up {
            self.given_up = view;
            let timeout = self.signer.timeout(view, high_qc, entry);
            self.extra.extend(self.signer.to_all(Message::Timeout(timeout)));
        }
    }
}

impl Behaviour for Impatient {
    fn hears(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        self.memory.hear(message);
        if let Message::Vote(vote) = message
            && let Some(high_qc) = self.memory.certified(vote, &self.signer)
        {
            self.give_up(high_qc, None);
        }
        if let Message::Timeout(_) = message
            && let Some(entry) = self.timed_out()
        {
            self.give_up(entry.high_qc.clone(), Some(entry));
        }
        true
    }

    fn says(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        if matches!(message, Message::Vote(_) | Message::Timeout(_)) { Vec::new() } else { vec![message] }
    }

    fn adds(&mut self) -> Vec<Addressed> {
        std::mem::take(&mut self.extra)
    }
}
