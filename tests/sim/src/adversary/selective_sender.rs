//! An adversary that sends only to a random subset of its peers, chosen again in each view.
//!
//! Every message it sends is honest. Invariant: the subset is fixed within a view.

use std::collections::BTreeSet;

use super::{puppeteer::ByzantineBehaviour, signer::AdversarySigner};
use crate::{rng::Stream, wire::voted_view};
use quorate_consensus::{Message, PbftMessage};
use quorate_types::{ReplicaIndex, View};

/// An adversary that sends only to a random subset of its peers.
#[derive(Debug)]
pub(super) struct SelectiveSender {
    signer: AdversarySigner,
    stream: Stream,
    view: View,
    recipients: BTreeSet<ReplicaIndex>,
}

impl SelectiveSender {
    pub(super) const fn new(signer: AdversarySigner, stream: Stream) -> Self {
        Self { signer, stream, view: View::ZERO, recipients: BTreeSet::new() }
    }

    fn enter_view(&mut self, view: View) {
        if view > self.view {
            self.view = view;
            let peers = self.signer.peers().into_iter();
            self.recipients = peers.filter(|_| self.stream.chance(400)).collect();
        }
    }
}

impl ByzantineBehaviour for SelectiveSender {
    fn on_send(&mut self, to: ReplicaIndex, message: Message) -> Vec<Message> {
        if let Message::Proposal(proposal) = &message {
            self.enter_view(proposal.block.view());
        }
        if let Message::Pbft(PbftMessage::PrePrepare(proposal)) = &message {
            self.enter_view(proposal.prepare.view);
        }
        voted_view(&message).into_iter().for_each(|view| self.enter_view(view));
        if self.recipients.contains(&to) { vec![message] } else { Vec::new() }
    }
}
