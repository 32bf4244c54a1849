//! An adversary whose proposals extend old certificates: the genesis certificate or one that it received
//! earlier. It attaches a timeout certificate of this view or an earlier one, or one that hides the signers'
//! highest certificate.
//!
//! It also builds certificates from received votes plus its own withheld vote, so it may be the only replica
//! that has them. It prefers a certificate that conflicts with a newer one at the same height.
//!
//! It is otherwise honest. Invariant: the certificates that it extends are old but valid.

use std::{collections::VecDeque, sync::Arc};

use super::{
    command_generator::CommandFabricator, memory::MessageHistory, puppeteer::ByzantineBehaviour,
    signer::AdversarySigner,
};
use crate::rng::Stream;
use quorate_consensus::{Block, Message, Payload, Proposal, QuorumCertificate, TimeoutCertificate};
use quorate_types::{Protocol, ReplicaIndex};

/// The maximum number of old quorum certificates that the adversary keeps.
const MAX_OLD_CERTIFICATES: usize = 16;

/// An adversary whose proposals extend old certificates.
#[derive(Debug)]
pub(super) struct StaleProposer {
    signer: AdversarySigner,
    stream: Stream,
    inventor: CommandFabricator,
    memory: MessageHistory,
    certificates: VecDeque<QuorumCertificate>,
    /// The latest timeout certificate received in another replica's proposal.
    entry: Option<TimeoutCertificate>,
    /// The core's latest proposal and the modified version that was sent.
    last_proposal: Option<(Proposal, Proposal)>,
}

impl StaleProposer {
    pub(super) fn new(signer: AdversarySigner, stream: Stream) -> Self {
        let certificates = VecDeque::from([QuorumCertificate::genesis(&signer.config.committee)]);
        let (inventor, memory) = (CommandFabricator::default(), MessageHistory::default());
        Self { signer, stream, inventor, memory, certificates, entry: None, last_proposal: None }
    }

    fn stale_proposal(&mut self, honest: &Proposal) -> Proposal {
        if let Some((known, made)) = &self.last_proposal
            && known == honest
        {
            return made.clone();
        }
        let is_chained = self.signer.config.committee.protocol() == Protocol::ChainedHotStuff;
        let entry = match self.stream.below(4) {
            // In chained HotStuff a timeout certificate does not constrain the parent certificate. Only locks
            // reject a slightly outdated one.
            _ if is_chained && honest.entry.is_some() => honest.entry.clone(),
            1 => honest.entry.clone(),
            // Use an older timeout certificate. Anything below the certificate in it is already committed
            // everywhere and would get no votes.
            2 => self.entry.clone(),
            3 => honest.entry.clone().map(|entry| self.with_lower_high_qc(entry)),
            _ => None,
        };
        let justify = if is_chained && entry.is_some() {
            self.recent_certificate()
        } else {
            self.pick_parent_certificate(entry.as_ref())
        };
        let payload = Payload::new(vec![self.inventor.fabricate_command(&mut self.stream)]);
        let block = Arc::new(Block::new(honest.block.view(), self.signer.config.me, justify, payload));
        let made = self.signer.proposal(block, entry);
        self.last_proposal = Some((honest.clone(), made.clone()));
        made
    }

    fn pick_parent_certificate(&mut self, entry: Option<&TimeoutCertificate>) -> QuorumCertificate {
        match entry {
            Some(entry) if self.stream.chance(500) => {
                // The quorum certificate inside a timeout certificate is always recent enough for it.
                self.find_older_certificate(&entry.high_qc).unwrap_or(&entry.high_qc).clone()
            }
            Some(_) | None => self.certificates[self.stream.index(self.certificates.len())].clone(),
        }
    }

    /// Returns one of the most recent certificates, excluding the latest.
    fn recent_certificate(&mut self) -> QuorumCertificate {
        let older = self.certificates.len().saturating_sub(1);
        let back = self.stream.index(older.clamp(1, 4));
        self.certificates[older.saturating_sub(1 + back)].clone()
    }

    /// Returns a certificate for the same height from an earlier view.
    fn find_older_certificate(&self, of: &QuorumCertificate) -> Option<&QuorumCertificate> {
        self.certificates.iter().find(|known| known.height == of.height && known.view < of.view)
    }

    fn remember_certificate(&mut self, certificate: QuorumCertificate) {
        if self.certificates.iter().any(|known| known.certifies_same_block(&certificate)) {
            return;
        }
        self.certificates.push_back(certificate);
        if self.certificates.len() > MAX_OLD_CERTIFICATES {
            self.certificates.pop_front();
        }
    }

    /// Replaces the highest quorum certificate in a timeout certificate with the next lower one.
    fn with_lower_high_qc(&self, entry: TimeoutCertificate) -> TimeoutCertificate {
        let lower = self.certificates.iter().filter(|known| known.view < entry.high_qc.view);
        let high_qc = lower.max_by_key(|known| known.view).unwrap_or(&entry.high_qc).clone();
        TimeoutCertificate { high_qc, ..entry }
    }
}

impl ByzantineBehaviour for StaleProposer {
    fn on_receive(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        if let Message::Proposal(proposal) = message {
            self.remember_certificate(proposal.block.justify().clone());
            if proposal.entry.is_some() {
                self.entry.clone_from(&proposal.entry);
            }
        }
        self.memory.record(message);
        if let Message::Vote(vote) = message
            && let Some(certificate) = self.memory.try_certify(vote, &self.signer)
        {
            self.remember_certificate(certificate);
        }
        true
    }

    fn on_send(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        match message {
            Message::Proposal(honest) if self.stream.chance(700) => {
                vec![Message::Proposal(self.stale_proposal(&honest))]
            }
            Message::Vote(_) => Vec::new(),
            Message::Proposal(_)
            | Message::Timeout(_)
            | Message::Certificates(_)
            | Message::Commands(_)
            | Message::BlockRequest(_)
            | Message::BlockResponse(_)
            | Message::CheckpointVote(_)
            | Message::Checkpoint(_)
            | Message::Gone(_)
            | Message::ChunkRequest(_)
            | Message::Chunks(_)
            | Message::Committed(_)
            | Message::Pbft(_) => vec![message],
        }
    }
}
