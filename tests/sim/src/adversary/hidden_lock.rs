//! An adversary that makes a single honest replica lock on a block. It distributes its proposal and vote so
//! that only that replica receives a quorum of votes, and omits every certificate from its timeouts.
//!
//! It breaks no rule that a receiver could check. Invariant: its timeouts claim genesis as the highest
//! certificate, which no replica can disprove.

use std::collections::BTreeSet;

use super::{puppeteer::ByzantineBehaviour, signer::AdversarySigner};
use crate::rng::Stream;
use quorate_consensus::{Message, QuorumCertificate};
use quorate_types::{ReplicaIndex, View};

/// An adversary that makes one replica lock on a block and hides the certificate from the rest.
#[derive(Debug)]
pub(super) struct HiddenLock {
    signer: AdversarySigner,
    stream: Stream,
    view: View,
    victim: Option<ReplicaIndex>,
    /// The peers that receive the proposal. Together with the adversary they form a quorum.
    recipients: BTreeSet<ReplicaIndex>,
}

impl HiddenLock {
    pub(super) const fn new(signer: AdversarySigner, stream: Stream) -> Self {
        Self { signer, stream, view: View::ZERO, victim: None, recipients: BTreeSet::new() }
    }

    fn choose_victim(&mut self, view: View) {
        if view <= self.view {
            return;
        }
        self.view = view;
        let mut left = self.signer.peers();
        let others = self.signer.config.committee.size().quorum() - 1;
        self.recipients =
            (0..others.min(left.len())).map(|_| left.swap_remove(self.stream.index(left.len()))).collect();
        self.victim = self.recipients.first().copied();
    }
}

impl ByzantineBehaviour for HiddenLock {
    fn on_send(&mut self, to: ReplicaIndex, message: Message) -> Vec<Message> {
        match message {
            Message::Proposal(proposal) => {
                self.choose_victim(proposal.block.view());
                let shown = self.recipients.contains(&to).then_some(Message::Proposal(proposal));
                shown.into_iter().collect()
            }
            Message::Vote(vote) => {
                self.choose_victim(vote.view);
                if self.victim == Some(to) { vec![Message::Vote(vote)] } else { Vec::new() }
            }
            Message::Timeout(timeout) => {
                let genesis = QuorumCertificate::genesis(&self.signer.config.committee);
                vec![Message::Timeout(self.signer.timeout(timeout.view, genesis, timeout.entry))]
            }
            // Sending certificates would reveal the hidden lock.
            Message::Certificates(_) => Vec::new(),
            honest @ (Message::Commands(_)
            | Message::BlockRequest(_)
            | Message::BlockResponse(_)
            | Message::CheckpointVote(_)
            | Message::Checkpoint(_)
            | Message::Gone(_)
            | Message::ChunkRequest(_)
            | Message::Chunks(_)
            | Message::Committed(_)
            | Message::Pbft(_)) => {
                vec![honest]
            }
        }
    }
}
