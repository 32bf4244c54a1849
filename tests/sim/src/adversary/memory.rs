//! An adversary's history of received messages, and its budget for extra messages.
//!
//! This module sends nothing. Invariant: both the history and the number of extra messages per run are
//! bounded, so the cluster can become idle.

use std::collections::VecDeque;

use super::signer::Signer;
use crate::rng::Stream;
use quorate_consensus::{Message, QuorumCertificate, SignedTimeoutView, Timeout, Vote};
use quorate_types::View;

/// The maximum number of messages in the history.
const MOST_REMEMBERED: usize = 256;

/// The maximum number of extra messages that one adversary sends in a run.
const MOST_ADDED: u64 = 600;

/// The messages that an adversary received most recently.
#[derive(Debug)]
pub(super) struct Memory {
    heard: VecDeque<Message>,
    left: u64,
}

/// The timeout messages received for one view.
#[derive(Clone, Debug)]
pub(super) struct HeardTimeouts {
    /// The view that timed out.
    pub(super) view: View,
    /// One signed timeout per sender, sorted by sender.
    pub(super) signed: Vec<SignedTimeoutView>,
    /// The highest quorum certificate in these timeouts.
    pub(super) highest: QuorumCertificate,
}

impl Default for Memory {
    fn default() -> Self {
        Self { heard: VecDeque::new(), left: MOST_ADDED }
    }
}

impl Memory {
    pub(super) fn hear(&mut self, message: &Message) {
        self.heard.push_back(message.clone());
        if self.heard.len() > MOST_REMEMBERED {
            self.heard.pop_front();
        }
    }

    /// Returns whether to send an extra message now: true with probability `per_mille` until the budget is
    /// used up.
    pub(super) const fn may_add(&mut self, stream: &mut Stream, per_mille: u64) -> bool {
        let yes = self.left > 0 && stream.chance(per_mille);
        if yes {
            self.left -= 1;
        }
        yes
    }

    pub(super) fn any(&self, stream: &mut Stream) -> Option<Message> {
        (!self.heard.is_empty()).then(|| self.heard[stream.index(self.heard.len())].clone())
    }

    fn votes(&self) -> impl Iterator<Item = &Vote> {
        self.heard
            .iter()
            .filter_map(|message| if let Message::Vote(vote) = message { Some(vote) } else { None })
    }

    fn timeouts(&self) -> impl Iterator<Item = &Timeout> {
        self.heard
            .iter()
            .filter_map(|message| if let Message::Timeout(timeout) = message { Some(timeout) } else { None })
    }

    /// Returns a random vote from the history.
    pub(super) fn any_vote(&self, stream: &mut Stream) -> Option<Vote> {
        let votes = self.votes().count();
        (votes > 0).then(|| stream.index(votes)).and_then(|place| self.votes().nth(place)).cloned()
    }

    /// Collects the received votes for the same block and view as `like`, one per voter, sorted by voter.
    pub(super) fn votes_like(&self, like: &Vote) -> QuorumCertificate {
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
    pub(super) fn certified(&self, vote: &Vote, signer: &Signer) -> Option<QuorumCertificate> {
        let mut certificate = self.votes_like(vote);
        let own = signer.vote(vote.view, vote.height, vote.block);
        certificate.signatures.push((own.voter, own.signature));
        certificate.signatures.sort_by_key(|(voter, _)| *voter);
        let quorum = signer.config.committee.size().quorum();
        (certificate.signatures.len() >= quorum).then_some(certificate)
    }

    /// Returns the received timeouts of the latest view that has any.
    pub(super) fn newest_timeouts(&self) -> Option<HeardTimeouts> {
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
        Some(HeardTimeouts { view, signed, highest })
    }
}
