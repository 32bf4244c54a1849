//! Checks the certificates of a signed proposal: whether they entitle its signer to propose, and whether their
//! signatures verify.
//!
//! Invariant: the certificates are decoded independently of the consensus crate.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeSet;

use super::{
    error::EvidenceError,
    statement::{decode_body, proposal_view},
};
use quorate_types::{
    Committee, Digest, Epoch, Evidence, Height, Protocol, ReplicaIndex, Signature, SignedStatement,
    StatementKind, View, statement_bytes,
};

/// Returns whether the signer of a proposal had the right to propose, assuming that its certificates are
/// valid. The signer must be the view's leader, and hold a quorum certificate or a timeout certificate of the
/// previous view (HS-B2). Evidence that is of another kind, or cannot be decoded, does not dispute that
/// right, so it gives `true`.
#[must_use]
pub fn is_proposer_entitled(evidence: &Evidence, committee: &Committee) -> bool {
    let Evidence::InvalidCertificate { offender, proposal, certificates } = evidence else { return true };
    // A proposal that cannot be decoded proves nothing against its signer.
    let Ok(view) = proposal_view(proposal, certificates, committee) else { return true };
    let Ok((parent_certificate, timeout_certificate)) = decode_certificates(certificates) else {
        return true;
    };
    let is_previous_view = |certified: View| certified.number().checked_add(1) == Some(view.number());
    let justifies_view = |timeout: DecodedTimeoutCertificate| {
        // In HotStuff-2, the parent must be at least as new as the highest block that the timeouts name.
        let is_stale =
            committee.protocol() == Protocol::HotStuff2 && parent_certificate.view < timeout.high_qc.view;
        is_previous_view(timeout.view) && parent_certificate.view < view && !is_stale
    };
    committee.size().leader(view) == *offender
        && (is_previous_view(parent_certificate.view) || timeout_certificate.is_some_and(justifies_view))
}

/// Succeeds if one of a proposal's certificates is invalid. Checks only the signature at index `index` if it
/// is given, and otherwise all signatures.
pub(super) fn require_invalid_certificate(
    certificates: &[u8],
    index: Option<u16>,
    committee: &Committee,
) -> Result<(), EvidenceError> {
    // `None` means that a certificate is invalid whatever its signatures are.
    let Some(signatures) = signatures_to_verify(certificates, committee)? else { return Ok(()) };
    let are_valid = match index {
        Some(index) => {
            // An index beyond the last signature proves nothing.
            let named = signatures.iter().nth(usize::from(index));
            named.is_none_or(|signed| signed.is_valid_signature(committee))
        }
        None => signatures.iter().all(|signed| signed.is_valid_signature(committee)),
    };
    if are_valid {
        return Err(EvidenceError::CertificatesVerify);
    }
    Ok(())
}

/// Returns the index of the first invalid signature in a proposal's certificates, counting distinct
/// signatures in signer order.
///
/// Returns 0 if the certificates are invalid regardless of their signatures. Returns `None` if the evidence
/// is of another kind or proves nothing.
#[must_use]
pub fn first_invalid_signature(evidence: &Evidence, committee: &Committee) -> Option<u16> {
    let Evidence::InvalidCertificate { certificates, .. } = evidence else { return None };
    let Some(signatures) = signatures_to_verify(certificates, committee).ok()? else { return Some(0) };
    let index = signatures.iter().position(|signed| !signed.is_valid_signature(committee))?;
    u16::try_from(index).ok()
}

/// Returns the distinct signatures to verify in a proposal's certificates, or `None` if the certificates are
/// invalid regardless of their signatures.
///
/// Duplicates are common, because the highest quorum certificate in a timeout certificate is usually also the
/// certificate of the proposed block's parent.
pub(super) fn signatures_to_verify(
    certificates: &[u8],
    committee: &Committee,
) -> Result<Option<BTreeSet<ClaimedSignature>>, EvidenceError> {
    let (parent_certificate, timeout_certificate) = decode_certificates(certificates)?;
    let Some(mut signatures) = parent_certificate.signatures(committee) else { return Ok(None) };
    if let Some(timeout_certificate) = timeout_certificate {
        let Some(timeout_signatures) = timeout_certificate.signatures(committee) else { return Ok(None) };
        signatures.extend(timeout_signatures);
    }
    Ok(Some(signatures))
}

/// Decodes the certificate of a proposed block's parent, and the timeout certificate if the proposal has one.
fn decode_certificates(
    certificates: &[u8],
) -> Result<(DecodedQuorumCertificate, Option<DecodedTimeoutCertificate>), EvidenceError> {
    decode_body(certificates)
}

/// An unverified signature from a certificate, with its signer and the bytes that it should cover.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClaimedSignature {
    signer: ReplicaIndex,
    statement: SignedStatement,
}

impl ClaimedSignature {
    fn is_valid_signature(&self, committee: &Committee) -> bool {
        let SignedStatement { bytes, signature } = &self.statement;
        committee.key(self.signer).is_some_and(|key| key.verify(bytes, signature).is_ok())
    }
}

/// A quorum certificate, decoded independently of the consensus crate.
#[derive(BorshDeserialize)]
struct DecodedQuorumCertificate {
    view: View,
    height: Height,
    block: Digest,
    signatures: Vec<(ReplicaIndex, Signature)>,
}

impl DecodedQuorumCertificate {
    /// Returns the signatures to verify, or `None` if the certificate is invalid regardless of its
    /// signatures.
    fn signatures(&self, committee: &Committee) -> Option<BTreeSet<ClaimedSignature>> {
        let Self { view, height, block, signatures } = self;
        if *view == View::ZERO {
            return self.is_genesis_certificate(committee).then(BTreeSet::new);
        }
        let bytes = consensus_statement(committee, StatementKind::Vote, &(view, height, block));
        let to_claimed = |(signer, signature): &(ReplicaIndex, Signature)| {
            let statement = SignedStatement { bytes: bytes.clone(), signature: *signature };
            ClaimedSignature { signer: *signer, statement }
        };
        is_quorum(committee, signatures.iter().map(|(signer, _)| *signer))
            .then(|| signatures.iter().map(to_claimed).collect())
    }

    /// Returns whether this is a valid certificate of view zero, which names the genesis block and has no signatures.
    fn is_genesis_certificate(&self, committee: &Committee) -> bool {
        let Self { height, block, signatures, .. } = self;
        let epoch_identity = ("quorate genesis", committee.cluster(), committee.epoch());
        let (genesis_height, genesis_block) = match committee.origin() {
            Some(origin) => (origin.start_height(), Digest::of_value(&(epoch_identity, origin))),
            // The genesis block of a later epoch cannot be derived from its root alone, so accept any
            // block rather than accuse the proposer.
            None if committee.epoch() > Epoch::new(1) => (*height, *block),
            None => (Height::ZERO, Digest::of_value(&epoch_identity)),
        };
        *height == genesis_height && *block == genesis_block && signatures.is_empty()
    }
}

/// A timeout certificate, decoded independently of the consensus crate.
#[derive(BorshDeserialize)]
struct DecodedTimeoutCertificate {
    view: View,
    timeouts: Vec<(ReplicaIndex, View, Signature)>,
    high_qc: DecodedQuorumCertificate,
}

impl DecodedTimeoutCertificate {
    /// Returns the signatures to verify: those of the timeouts and of the embedded quorum certificate.
    /// Returns `None` if the timeout certificate is invalid regardless of its signatures.
    fn signatures(&self, committee: &Committee) -> Option<BTreeSet<ClaimedSignature>> {
        let Self { view, timeouts, high_qc } = self;
        // Each timeout names its signer's highest certified view. The embedded certificate must be for the
        // highest of these, and from an earlier view than the timeouts.
        let highest_named_view = timeouts.iter().map(|(_, high_qc_view, _)| *high_qc_view).max();
        let is_well_formed = is_quorum(committee, timeouts.iter().map(|(signer, ..)| *signer))
            && highest_named_view == Some(high_qc.view)
            && high_qc.view < *view;
        if !is_well_formed {
            return None;
        }
        let mut all = high_qc.signatures(committee)?;
        all.extend(timeouts.iter().map(|(signer, high_qc_view, signature)| {
            let bytes = consensus_statement(committee, StatementKind::Timeout, &(view, high_qc_view));
            ClaimedSignature { signer: *signer, statement: SignedStatement { bytes, signature: *signature } }
        }));
        Some(all)
    }
}

/// Returns whether the signers are a quorum of distinct committee members, in ascending order.
fn is_quorum(committee: &Committee, signers: impl Iterator<Item = ReplicaIndex>) -> bool {
    let signers: Vec<ReplicaIndex> = signers.collect();
    let size = committee.size();
    (size.quorum()..=size.replicas()).contains(&signers.len())
        && signers.is_sorted_by(|earlier, later| earlier < later)
        && signers.iter().all(|signer| committee.key(*signer).is_some())
}

fn consensus_statement(committee: &Committee, kind: StatementKind, body: &impl BorshSerialize) -> Vec<u8> {
    let body = borsh::to_vec(body).expect("writing to memory does not fail");
    statement_bytes(kind, &committee.consensus_domain(), &body)
}
