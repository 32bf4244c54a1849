//! An adversary that makes a single honest replica lock on a block. It distributes its proposal and vote so
//! that only the victim receives a quorum, and omits every certificate from its timeouts.
//!
//! It breaks no rule that a receiver could check. Invariant: its timeouts claim genesis as the highest
//! certificate, which no replica can disprove.

use std::collections::BTreeSet;

use super::{puppeteer::Behaviour, signer::Signer};
use crate::rng::Stream;
use quorate_consensus::{Message, QuorumCertificate};
use quorate_types::{ReplicaIndex, View};

/// An adversary that makes one replica lock on a block and hides the certificate from the rest.
#[derive(Debug)]
pub(super) struct HiddenLock {
    signer: Signer,
    stream: Stream,
    view: View,
    victim: Option<ReplicaIndex>,
    /// The peers that receive the proposal. Together with the adversary they form a quorum.
    shown: BTreeSet<ReplicaIndex>,
}

impl HiddenLock {
    pub(super) const fn new(signer: Signer, stream: Stream) -> Self {
        Self { signer, stream, view: View::ZERO, victim: None, shown: BTreeSet::new() }
    }

    fn choose(&mut self, view: View) {
        if view <= self.view {
            return;
        }
        self.view = view;
        let mut left = self.signer.peers();
        let others = self.signer.config.committee.size().quorum() - 1;
        self.shown =
            (0..others.min(left.len())).map(|_| left.swap_remove(self.stream.index(left.len()))).collect();
        self.victim = self.shown.first().copied();
    }
}

impl Behaviour for HiddenLock {
    fn says(&mut self, to: ReplicaIndex, message: Message) -> Vec<Message> {
        match message {
            Message::Proposal(proposal) => {
                self.choose(proposal.block.view());
                let shown = self.shown.contains(&to).then_some(Message::Proposal(proposal));
                shown.into_iter().collect()
            }
            Message::Vote(vote) => {
                self.choose(vote.view);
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
