//! An adversary that proposes on old certificates: the one of genesis, or one that it saw a while ago, with whatever
//! timeout certificate it has, of this view or of an earlier one, or with one in which it hides what the others know. It also
//! makes certificates of votes that it heard and of its own, which it keeps to itself, so that nobody else may know them: best of all
//! one that has a newer rival at its height.
//!
//! Else it behaves as an honest replica. Invariant: the certificates that it builds on are valid, only old.

use std::{collections::VecDeque, sync::Arc};

use super::{invented::Inventor, memory::Memory, puppeteer::Behaviour, signer::Signer};
use crate::rng::Stream;
use quorate_consensus::{Block, Message, Payload, Proposal, QuorumCertificate, TimeoutCertificate};
use quorate_types::{Protocol, ReplicaIndex};

/// How many old certificates it keeps.
const MOST_KEPT: usize = 16;

/// Proposes on old certificates.
#[derive(Debug)]
pub(super) struct StaleProposer {
    signer: Signer,
    stream: Stream,
    inventor: Inventor,
    memory: Memory,
    certificates: VecDeque<QuorumCertificate>,
    /// The newest that came with another's proposal.
    entry: Option<TimeoutCertificate>,
    /// The newest proposal of its core and what it made of it.
    made: Option<(Proposal, Proposal)>,
}

impl StaleProposer {
    pub(super) fn new(signer: Signer, stream: Stream) -> Self {
        let certificates = VecDeque::from([QuorumCertificate::genesis(&signer.config.committee)]);
        let (inventor, memory) = (Inventor::default(), Memory::default());
        Self { signer, stream, inventor, memory, certificates, entry: None, made: None }
    }

    fn stale(&mut self, honest: &Proposal) -> Proposal {
        if let Some((known, made)) = &self.made
            && known == honest
        {
            return made.clone();
        }
        let is_chained = self.signer.config.committee.protocol() == Protocol::ChainedHotStuff;
        let entry = match self.stream.below(4) {
            // There it proves nothing of the justification: only locks speak against the last certificates but one.
            _ if is_chained && honest.entry.is_some() => honest.entry.clone(),
            1 => honest.entry.clone(),
            // Below what an older one proves everybody has committed: nobody would vote there.
            2 => self.entry.clone(),
            3 => honest.entry.clone().map(|entry| self.hiding(entry)),
            _ => None,
        };
        let justify =
            if is_chained && entry.is_some() { self.recent() } else { self.justification(entry.as_ref()) };
        let payload = Payload::new(vec![self.inventor.command(&mut self.stream)]);
        let block = Arc::new(Block::new(honest.block.view(), self.signer.config.me, justify, payload));
        let made = self.signer.proposal(block, entry);
        self.made = Some((honest.clone(), made.clone()));
        made
    }

    fn justification(&mut self, entry: Option<&TimeoutCertificate>) -> QuorumCertificate {
        match entry {
            Some(entry) if self.stream.chance(500) => {
                // What a timeout certificate itself proves is never too old for it.
                self.rival(&entry.high_qc).unwrap_or(&entry.high_qc).clone()
            }
            Some(_) | None => self.certificates[self.stream.index(self.certificates.len())].clone(),
        }
    }

    /// One of the newest certificates but one.
    fn recent(&mut self) -> QuorumCertificate {
        let older = self.certificates.len().saturating_sub(1);
        let back = self.stream.index(older.clamp(1, 4));
        self.certificates[older.saturating_sub(1 + back)].clone()
    }

    /// An older certificate of the same height.
    fn rival(&self, of: &QuorumCertificate) -> Option<&QuorumCertificate> {
        self.certificates.iter().find(|known| known.height == of.height && known.view < of.view)
    }

    fn keep(&mut self, certificate: QuorumCertificate) {
        if self.certificates.iter().any(|known| known.same_statement(&certificate)) {
            return;
        }
        self.certificates.push_back(certificate);
        if self.certificates.len() > MOST_KEPT {
            self.certificates.pop_front();
        }
    }

    /// A timeout certificate with the next lower certificate in the place of the highest that its signers named.
    fn hiding(&self, entry: TimeoutCertificate) -> TimeoutCertificate {
        let lower = self.certificates.iter().filter(|known| known.view < entry.high_qc.view);
        let high_qc = lower.max_by_key(|known| known.view).unwrap_or(&entry.high_qc).clone();
        TimeoutCertificate { high_qc, ..entry }
    }
}

impl Behaviour for StaleProposer {
    fn hears(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        if let Message::Proposal(proposal) = message {
            self.keep(proposal.block.justify().clone());
            if proposal.entry.is_some() {
                self.entry.clone_from(&proposal.entry);
            }
        }
        self.memory.hear(message);
        if let Message::Vote(vote) = message
            && let Some(certificate) = self.memory.certified(vote, &self.signer)
        {
            self.keep(certificate);
        }
        true
    }

    fn says(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        match message {
            Message::Proposal(honest) if self.stream.chance(700) => {
                vec![Message::Proposal(self.stale(&honest))]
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
