//! An adversary that forges signatures and certificates. It sends:
//!
//! - votes in other replicas' names, signed with its own key;
//! - signatures with a modified S, or whose R is a small-order point or a non-canonical encoding;
//! - certificates with too few, duplicate or padded signers;
//! - timeout certificates that hide their highest quorum certificate.
//!
//! Messages carry neither the committee size nor a threshold, so those cannot be forged. None of the
//! forgeries is valid. Invariant: it never holds another replica's key.

use std::sync::Arc;

use super::{
    memory::{MessageHistory, ReceivedTimeouts},
    puppeteer::{AddressedPayload, ByzantineBehaviour},
    signer::AdversarySigner,
};
use crate::{requests::bad_key, rng::Stream, statements};
use quorate_consensus::{
    Block, HighestCertificates, Message, Payload, QuorumCertificate, SignedTimeoutView, TimeoutCertificate,
    Vote,
};
use quorate_types::{Digest, ReplicaIndex, Signature};

/// The probability, per mille, that a received message triggers a forgery.
const FORGERIES_PER_MILLE: u64 = 300;

/// The order of the curve's prime subgroup, little endian (RFC 8032, section 5.1).
const GROUP_ORDER: [u8; 32] = [
    0xed, 0xd3, 0xf5, 0x5c, 0x1a, 0x63, 0x12, 0x58, 0xd6, 0x9c, 0xf7, 0xa2, 0xde, 0xf9, 0xde, 0x14, 0, 0, 0,
    0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x10,
];

/// An adversary that forges signatures and certificates.
#[derive(Debug)]
pub(super) struct Forger {
    signer: AdversarySigner,
    stream: Stream,
    memory: MessageHistory,
    extra: Vec<AddressedPayload>,
}

impl Forger {
    pub(super) fn new(signer: AdversarySigner, stream: Stream) -> Self {
        Self { signer, stream, memory: MessageHistory::default(), extra: Vec::new() }
    }

    fn forge_message(&mut self) -> Option<Message> {
        let vote = self.memory.any_vote(&mut self.stream)?;
        Some(match self.stream.below(7) {
            0 => Message::Vote(self.impersonate_voter(&vote)),
            1 => Message::Vote(Vote { signature: with_larger_s(vote.signature), ..vote }),
            2 => Message::Vote(Vote { signature: self.with_small_order_r(vote.signature), ..vote }),
            3 => self.forge_certificates_message(&vote),
            4 => self.forge_proposal(&vote),
            5 => {
                let high_tc = self.timeout_certificate()?;
                Message::Certificates(HighestCertificates {
                    high_qc: high_tc.high_qc.clone(),
                    high_tc: Some(high_tc),
                })
            }
            _ => self.forge_view_entry()?,
        })
    }

    /// Returns the Ed25519 signature (R, S) with R replaced by a small-order point or a non-canonical
    /// encoding of one. S is unchanged or zero.
    fn with_small_order_r(&mut self, signature: Signature) -> Signature {
        let mut bytes = *signature.as_bytes();
        bytes[..32].copy_from_slice(bad_key(&mut self.stream).as_bytes());
        if self.stream.chance(500) {
            bytes[32..].fill(0);
        }
        Signature::from_bytes(bytes)
    }

    /// Builds a timeout or proposal that justifies its view with a forged timeout certificate for the
    /// previous view.
    fn forge_view_entry(&mut self) -> Option<Message> {
        let tc = self.timeout_certificate()?;
        let (view, high_qc) = (tc.view.next(), tc.high_qc.clone());
        if self.stream.chance(500) {
            return Some(Message::Timeout(self.signer.timeout(view, high_qc, Some(tc))));
        }
        let block = Arc::new(Block::new(view, self.signer.config.me, high_qc, Payload::new(Vec::new())));
        Some(Message::Proposal(self.signer.proposal(block, Some(tc))))
    }

    fn impersonate_voter(&self, vote: &Vote) -> Vote {
        let committee = &self.signer.config.committee;
        let block = Digest::of(vote.block.as_bytes());
        let statement = statements::vote_statement(committee, vote.view, vote.height, block);
        Vote { block, signature: self.signer.config.key.sign(&statement), ..vote.clone() }
    }

    /// Forges a certificate for a block that may lack a quorum. It has too few votes, a duplicate signer,
    /// padding, or signatures all made with one key.
    fn forge_certificate(&mut self, vote: &Vote) -> QuorumCertificate {
        let quorum = self.signer.config.committee.size().quorum();
        let mut forged = self.memory.matching_votes(vote);
        // Keep one vote less than a quorum, or as many as a smaller committee would need.
        let votes = if self.stream.chance(500) { quorum - 1 } else { self.stream.index(quorum) };
        forged.signatures.truncate(votes);
        let own = self.signer.vote(vote.view, vote.height, vote.block).signature;
        match self.stream.below(4) {
            0 => {}
            1 => {
                let last = forged.signatures.last().copied();
                forged.signatures.extend(last);
            }
            2 => {
                let missing: Vec<_> = self
                    .signer
                    .config
                    .committee
                    .replicas()
                    .filter(|replica| forged.signatures.iter().all(|(signer, _)| signer != replica))
                    .collect();
                forged.signatures.extend(missing.into_iter().map(|replica| (replica, own)));
                forged.signatures.sort_by_key(|(signer, _)| *signer);
            }
            _ => {
                forged.block = Digest::of(vote.block.as_bytes());
                let signature = self.signer.vote(vote.view, vote.height, forged.block).signature;
                let everybody = self.signer.config.committee.replicas();
                forged.signatures = everybody.map(|replica| (replica, signature)).collect();
            }
        }
        forged
    }

    fn forge_certificates_message(&mut self, vote: &Vote) -> Message {
        Message::Certificates(HighestCertificates { high_qc: self.forge_certificate(vote), high_tc: None })
    }

    /// Builds a proposal that extends a forged certificate.
    fn forge_proposal(&mut self, vote: &Vote) -> Message {
        let justify = self.forge_certificate(vote);
        let view = justify.view.next();
        let block = Arc::new(Block::new(view, self.signer.config.me, justify, Payload::new(Vec::new())));
        Message::Proposal(self.signer.proposal(block, None))
    }

    /// Forges a timeout certificate. It has too few timeouts, a duplicate or padding, or enough timeouts with
    /// their highest quorum certificate hidden or lowered.
    fn timeout_certificate(&mut self) -> Option<TimeoutCertificate> {
        let committee = &self.signer.config.committee;
        let ReceivedTimeouts { view, mut signed, highest } = self.memory.newest_timeouts()?;
        let genesis = QuorumCertificate::genesis(committee);
        let short = committee.size().quorum() - 1;
        let high_qc = match self.stream.below(5) {
            0 => {
                signed.truncate(short);
                highest
            }
            1 => {
                signed.truncate(short);
                signed.extend(signed.last().copied());
                highest
            }
            2 => {
                signed.truncate(short);
                let own = self.signer.timeout(view, highest.clone(), None).signature;
                let missing: Vec<_> = committee
                    .replicas()
                    .filter(|replica| signed.iter().all(|timeout| timeout.signer != *replica))
                    .collect();
                let padded =
                    |signer| SignedTimeoutView { signer, high_qc_view: highest.view, signature: own };
                signed.extend(missing.into_iter().map(padded));
                signed.sort_by_key(|timeout| timeout.signer);
                highest
            }
            3 => genesis,
            _ => {
                let lowered = |timeout| SignedTimeoutView { high_qc_view: genesis.view, ..timeout };
                signed = signed.into_iter().map(lowered).collect();
                genesis
            }
        };
        Some(TimeoutCertificate { view, timeouts: signed, high_qc })
    }
}

/// Returns the Ed25519 signature (R, S) with the group order added to S. The result still satisfies the
/// verification equation but is not canonical.
fn with_larger_s(signature: Signature) -> Signature {
    let mut bytes = *signature.as_bytes();
    let mut carry = 0_u16;
    for (byte, add) in bytes[32..].iter_mut().zip(GROUP_ORDER) {
        let sum = u16::from(*byte) + u16::from(add) + carry;
        *byte = sum.to_le_bytes()[0];
        carry = sum >> 8;
    }
    Signature::from_bytes(bytes)
}

impl ByzantineBehaviour for Forger {
    fn on_receive(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        self.memory.record(message);
        if self.memory.should_send_extra(&mut self.stream, FORGERIES_PER_MILLE)
            && let Some(message) = self.forge_message()
        {
            self.extra.extend(self.signer.address_to_all_peers(message));
        }
        true
    }

    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        std::mem::take(&mut self.extra)
    }
}
