//! An adversary that submits false evidence against honest replicas. It uses two genuine votes that do not
//! conflict, the same vote twice, a vote that it signed in the victim's name, or a valid proposal whose
//! certificate it claims is invalid.
//!
//! It is otherwise honest. Invariant: none of its evidence proves an offence.

use super::{
    memory::MessageHistory,
    puppeteer::{AddressedPayload, ByzantineBehaviour},
    signer::AdversarySigner,
};
use crate::{rng::Stream, statements};
use quorate_consensus::{Command, Config, Message, Proposal, Vote};
use quorate_knowledge::{
    conduct::{ConductHeader, ConductStatement},
    log::command::{ControlCommand, SharedBody},
};
use quorate_types::{
    ConductCounter, ConductCounts, Digest, Evidence, ReplicaIndex, SignedStatement, WindowIndex,
};

/// The probability, per mille, that a received message triggers an accusation.
const ACCUSATIONS_PER_MILLE: u64 = 20;

/// The exclusive upper bound on the signature index that the adversary picks when it falsely claims that a
/// signature in a certificate is invalid. The bound is slightly above the number of signatures in a simulated
/// certificate.
const MAX_SIGNATURE_INDEX: u64 = 24;

/// The maximum number of accusations per run.
const MAX_ACCUSATIONS: u32 = 40;

/// The conduct counters that the adversary falsely reports for every peer, each growing by 100 per window.
const INFLATED_COUNTERS: [ConductCounter; 7] = [
    ConductCounter::Messages,
    ConductCounter::ProposalsAwaited,
    ConductCounter::ProposalsLate,
    ConductCounter::VotesAwaited,
    ConductCounter::VotesWithheld,
    ConductCounter::OtherEndorsements,
    ConductCounter::RefusedSignatures,
];

/// An adversary that submits false evidence against honest replicas.
#[derive(Debug)]
pub(super) struct FalseAccuser {
    signer: AdversarySigner,
    stream: Stream,
    memory: MessageHistory,
    remaining_accusations: u32,
    /// The latest window for which it has sent a conduct statement.
    last_statement_window: Option<WindowIndex>,
    extra: Vec<AddressedPayload>,
}

impl FalseAccuser {
    pub(super) fn new(signer: AdversarySigner, stream: Stream) -> Self {
        Self {
            signer,
            stream,
            memory: MessageHistory::default(),
            remaining_accusations: MAX_ACCUSATIONS,
            last_statement_window: None,
            extra: Vec::new(),
        }
    }

    fn signed_vote(&self, vote: &Vote) -> SignedStatement {
        let bytes =
            statements::vote_statement(&self.signer.config.committee, vote.view, vote.height, vote.block);
        SignedStatement { bytes, signature: vote.signature }
    }

    /// Builds bogus equivocation evidence from two votes attributed to the same voter.
    fn false_vote_evidence(&mut self) -> Option<Evidence> {
        let vote = self.memory.any_vote(&mut self.stream)?;
        let other = match self.stream.below(3) {
            0 => vote.clone(),
            1 => {
                let block = Digest::of(vote.block.as_bytes());
                Vote { voter: vote.voter, ..self.signer.vote(vote.view, vote.height, block) }
            }
            _ => self.memory.any_vote(&mut self.stream).filter(|other| other.voter == vote.voter)?,
        };
        let (one, other) = (self.signed_vote(&vote), self.signed_vote(&other));
        Some(Evidence::from_contradiction(vote.voter, one, other))
    }

    /// Reacts to the first conduct statement received for a window. Sends a statement that accuses every peer
    /// on every counter, a forged copy of it in the name of the received statement's author, and a replay of
    /// the received statement.
    fn send_false_statements(&mut self, received: &Command) {
        let Ok(ControlCommand::Conduct(statement)) =
            ControlCommand::decode(received.head(), &SharedBody::new(received.body()))
        else {
            return;
        };
        let ConductHeader { observer, window, .. } = statement.signed.header;
        if self.last_statement_window >= Some(window) {
            return;
        }
        self.last_statement_window = Some(window);
        let Config { committee, me, key, .. } = &self.signer.config;
        let of_all = |signer: ReplicaIndex| {
            let peers = committee.replicas().filter(move |peer| *peer != signer);
            let counts =
                peers.flat_map(|peer| INFLATED_COUNTERS.map(|counter| (peer, counter, window.index() * 100)));
            ConductStatement::sign(signer, window, &counts.collect::<ConductCounts>(), committee, key)
        };
        let commands = [of_all(*me), of_all(observer), statement].map(|statement| {
            let encoded = ControlCommand::Conduct(statement).encode();
            Command::new(encoded.head, encoded.body).expect("it is small")
        });
        self.extra.extend(self.signer.address_to_all_peers(Message::Commands(commands.into())));
    }

    /// Builds bogus invalid-certificate evidence from a proposal whose certificates are valid.
    fn false_proposal_evidence(&self, proposal: &Proposal) -> Evidence {
        let (block, entry) = (&proposal.block, proposal.entry.as_ref());
        let committee = &self.signer.config.committee;
        let bytes =
            statements::proposal_statement(committee, block.view(), block.id(), block.justify(), entry);
        Evidence::InvalidCertificate {
            offender: block.proposer(),
            proposal: SignedStatement { bytes, signature: proposal.signature },
            certificates: borsh::to_vec(&(block.justify(), entry)).expect("writing to memory does not fail"),
        }
    }
}

impl ByzantineBehaviour for FalseAccuser {
    fn on_receive(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        self.memory.record(message);
        if let Message::Commands(commands) = message {
            commands.iter().for_each(|command| self.send_false_statements(command));
        }
        if self.remaining_accusations == 0 || !self.stream.chance(ACCUSATIONS_PER_MILLE) {
            return true;
        }
        let evidence = if let Message::Proposal(proposal) = message {
            Some(self.false_proposal_evidence(proposal))
        } else {
            self.false_vote_evidence()
        };
        if let Some(evidence) = evidence {
            self.remaining_accusations -= 1;
            let index = u16::try_from(self.stream.below(MAX_SIGNATURE_INDEX)).unwrap_or(0);
            let command = match evidence {
                Evidence::Contradiction { .. } => ControlCommand::Evidence(evidence),
                Evidence::InvalidCertificate { .. } => ControlCommand::EvidenceAt { evidence, place: index },
            };
            let encoded = command.encode();
            let command = Command::new(encoded.head, encoded.body).expect("it is small");
            self.extra.extend(self.signer.address_to_all_peers(Message::Commands(vec![command])));
        }
        true
    }

    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        std::mem::take(&mut self.extra)
    }
}
