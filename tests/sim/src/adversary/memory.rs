//! An adversary's history of received messages, and its budget for extra messages.
//!
//! This module sends nothing. Invariant: both the history and the number of extra messages per run are
//! bounded, so the cluster can become idle.

use std::collections::VecDeque;

use super::signer::AdversarySigner;
use crate::rng::Stream;
use quorate_consensus::{Message, QuorumCertificate, SignedTimeoutView, Timeout, Vote};
use quorate_types::View;

/// The maximum number of messages in the history.
const MAX_HISTORY_LEN: usize = 256;

/// The maximum number of extra messages that one adversary sends in a run.
const MAX_EXTRA_MESSAGES: u64 = 600;

/// The messages that an adversary received most recently.
#[derive(Debug)]
pub(super) struct MessageHistory {
    received: VecDeque<Message>,
    remaining_budget: u64,
}

/// The timeout messages received for one view.
#[derive(Clone, Debug)]
pub(super) struct ReceivedTimeouts {
    /// The view that timed out.
    pub(super) view: View,
    /// One signed timeout per sender, sorted by sender.
    pub(super) signed: Vec<SignedTimeoutView>,
    /// The highest quorum certificate in these timeouts.
    pub(super) highest: QuorumCertificate,
}

impl Default for MessageHistory {
    fn default() -> Self {
        Self { received: VecDeque::new(), remaining_budget: MAX_EXTRA_MESSAGES }
    }
}

impl MessageHistory {
    pub(super) fn record(&mut self, message: &Message) {
        self.received.push_back(message.clone());
        if self.received.len() > MAX_HISTORY_LEN {
            self.received.pop_front();
        }
    }

    /// Returns whether the adversary should send an extra message now. The result is true with a probability
    /// of `per_mille` in 1000, until its budget of extra messages for the run is used up.
    pub(super) const fn should_send_extra(&mut self, stream: &mut Stream, per_mille: u64) -> bool {
        let yes = self.remaining_budget > 0 && stream.chance(per_mille);
        if yes {
            self.remaining_budget -= 1;
        }
        yes
    }

    pub(super) fn random_message(&self, stream: &mut Stream) -> Option<Message> {
        (!self.received.is_empty()).then(|| self.received[stream.index(self.received.len())].clone())
    }

    fn votes(&self) -> impl Iterator<Item = &Vote> {
        self.received
            .iter()
            .filter_map(|message| if let Message::Vote(vote) = message { Some(vote) } else { None })
    }

    fn timeouts(&self) -> impl Iterator<Item = &Timeout> {
        self.received
            .iter()
            .filter_map(|message| if let Message::Timeout(timeout) = message { Some(timeout) } else { None })
    }

    /// Returns a random vote from the history.
    pub(super) fn any_vote(&self, stream: &mut Stream) -> Option<Vote> {
        let votes = self.votes().count();
        (votes > 0).then(|| stream.index(votes)).and_then(|index| self.votes().nth(index)).cloned()
    }

    /// Collects the received votes for the same block and view as `like`, one per voter, sorted by voter.
    pub(super) fn matching_votes(&self, like: &Vote) -> QuorumCertificate {
        let same =
            |vote: &&Vote| (vote.view, vote.height, vote.block) == (like.view, like.height, like.block);
        let mut signatures: Vec<_> =
            self.votes().filter(same).map(|vote| (vote.voter, vote.signature)).collect();
        signatures.sort_by_key(|(voter, _)| *voter);
        signatures.dedup_by_key(|(voter, _)| *voter);
        QuorumCertificate { view: like.view, height: like.height, block: like.block, signatures }
    }

    /// Returns a certificate for the block that `vote` supports, if the received votes plus the adversary's
    /// vote form a quorum.
    pub(super) fn try_certify(&self, vote: &Vote, signer: &AdversarySigner) -> Option<QuorumCertificate> {
        let mut certificate = self.matching_votes(vote);
        let own = signer.vote(vote.view, vote.height, vote.block);
        certificate.signatures.push((own.voter, own.signature));
        certificate.signatures.sort_by_key(|(voter, _)| *voter);
        let quorum = signer.config.committee.size().quorum();
        (certificate.signatures.len() >= quorum).then_some(certificate)
    }

    /// Returns the received timeouts of the latest view that has any.
    pub(super) fn newest_timeouts(&self) -> Option<ReceivedTimeouts> {
        let view = self.timeouts().map(|timeout| timeout.view).max()?;
        let newest = || self.timeouts().filter(|timeout| timeout.view == view);
        let highest = newest().max_by_key(|timeout| timeout.high_qc.view)?.high_qc.clone();
        let mut signed: Vec<_> = newest()
            .map(|timeout| SignedTimeoutView {
                signer: timeout.sender,
                high_qc_view: timeout.high_qc.view,
                signature: timeout.signature,
            })
            .collect();
        signed.sort_by_key(|timeout| timeout.signer);
        signed.dedup_by_key(|timeout| timeout.signer);
        Some(ReceivedTimeouts { view, signed, highest })
    }
}
