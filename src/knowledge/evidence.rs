//! Verifies evidence: signed bytes that prove that a replica broke the protocol.
//!
//! The checks use only the signed bytes and share no code with the signer, so the fold, the CLI and any third
//! party with the root reach the same verdict. This module applies no penalties. Invariant: no combination of
//! statements signed by an honest replica with an intact journal yields a [`VerifiedEvidence`].
//!
//! An honest replica signs at most:
//!
//! - one vote, one proposal and one timeout per view (in PBFT, one vote of each kind per height and view),
//! - one checkpoint per height,
//! - one report and one conduct statement per window,
//! - one endorsement per subject.
//!
//! After a restart it resends the stored bytes. It proposes only as leader, and only with verified
//! certificates that justify entering the view.
//!
//! Evidence proves that the *key* broke one of these rules. The cause may be a malicious replica, a key used
//! by two processes, or a journal that was lost or rolled back.

mod certificates;
mod document;
mod error;
mod statement;

use self::{
    certificates::require_invalid_certificate,
    error::check_size,
    statement::{classify_statement, decode_statement, proposal_view},
};
use quorate_types::{
    Committee, Digest, Epoch, Evidence, KeyId, MAX_CERTIFICATES_BYTES, ReplicaIndex, SignedStatement,
};

pub use certificates::{first_invalid_signature, is_proposer_entitled};
pub use document::{EVIDENCE_TYPE, EvidenceDocument, MAX_EVIDENCE_DOCUMENT_BYTES};
pub use error::EvidenceError;
pub use statement::{EvidenceKind, StatementSlot, is_supported_by_rules};

/// How many pieces of evidence of each kind are kept per replica. More would prove nothing new, and the limit
/// stops a replica that violates the protocol in every view from filling the log or the replicated state.
pub const MAX_PROOFS_PER_KIND: usize = 4;

/// Evidence that has been verified against one committee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedEvidence {
    evidence: Evidence,
    kind: EvidenceKind,
    slot: StatementSlot,
    digest: Digest,
    cluster: Digest,
    epoch: Epoch,
    keyid: KeyId,
}

impl VerifiedEvidence {
    /// Verifies evidence against the committee of its epoch.
    pub fn verify(evidence: Evidence, committee: &Committee) -> Result<Self, EvidenceError> {
        Self::verify_with_signature_index(evidence, None, committee)
    }

    /// Verifies evidence. If `index` is given, it checks only the signature at that index in a proposal's
    /// certificates.
    ///
    /// The replica that submits the evidence must then locate the invalid signature, so bogus evidence costs
    /// a verifier at most two signature checks.
    pub fn verify_with_signature_index(
        evidence: Evidence,
        index: Option<u16>,
        committee: &Committee,
    ) -> Result<Self, EvidenceError> {
        let AllegedOffence { offender, kind, slot } = AllegedOffence::from_evidence(&evidence, committee)?;
        let key = committee.key(offender).ok_or(EvidenceError::Stranger(offender))?;
        let check = |signed: &SignedStatement| {
            let verified = key.verify(&signed.bytes, &signed.signature);
            verified.map_err(|_| EvidenceError::BadSignature(offender))
        };
        match &evidence {
            Evidence::Contradiction { statements, .. } => statements.iter().try_for_each(check)?,
            Evidence::InvalidCertificate { proposal, certificates, .. } => {
                check(proposal)?;
                // A proposal without the right to propose is an offence even if its certificates are valid.
                if is_proposer_entitled(&evidence, committee) {
                    require_invalid_certificate(certificates, index, committee)?;
                }
            }
        }
        Ok(Self {
            digest: Digest::of_value(&evidence),
            cluster: committee.cluster(),
            epoch: committee.epoch(),
            keyid: key.id(),
            evidence,
            kind,
            slot,
        })
    }

    /// Returns what the evidence proves: the offender, the kind of offence, and the view, window or document
    /// that the offence concerns.
    #[must_use]
    pub fn offence(&self) -> AllegedOffence {
        AllegedOffence { offender: self.offender(), kind: self.kind, slot: self.slot.clone() }
    }

    #[must_use]
    pub const fn evidence(&self) -> &Evidence {
        &self.evidence
    }

    #[must_use]
    pub const fn kind(&self) -> EvidenceKind {
        self.kind
    }

    /// Returns what the offending messages were signed for, such as a view, a window or a height.
    #[must_use]
    pub const fn slot(&self) -> &StatementSlot {
        &self.slot
    }

    /// Returns the replica whose key signed the statements.
    #[must_use]
    pub const fn offender(&self) -> ReplicaIndex {
        self.evidence.offender()
    }

    #[must_use]
    pub const fn keyid(&self) -> KeyId {
        self.keyid
    }

    /// Returns the epoch in which the offence occurred.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the SHA-256 digest of the canonical encoding, which identifies the evidence.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }
}

/// The offence that evidence claims to prove. It is read from the statements without verifying any signature
/// or certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllegedOffence {
    /// The replica whose key allegedly signed the statements.
    pub offender: ReplicaIndex,
    /// The alleged kind of offence.
    pub kind: EvidenceKind,
    /// What the offending messages were signed for, such as a view, a window or a height.
    pub slot: StatementSlot,
}

impl AllegedOffence {
    /// Extracts the alleged offender, kind of offence and subject from evidence, without verifying it. This
    /// is cheap, and the result is correct if the evidence verifies.
    pub fn from_evidence(evidence: &Evidence, committee: &Committee) -> Result<Self, EvidenceError> {
        let offender = evidence.offender();
        let (kind, slot) = match evidence {
            Evidence::Contradiction { statements: [first, second], .. } => {
                if first.bytes == second.bytes {
                    return Err(EvidenceError::NoContradiction);
                }
                // A fixed order gives each contradiction only one encoding, and so one digest.
                if first.bytes > second.bytes {
                    return Err(EvidenceError::OutOfOrder);
                }
                let claimed = classify_statement(first, offender, committee)?;
                // The bytes differ, so two statements of the same kind and subject contradict each other.
                let have_same_kind = decode_statement(first)?.kind == decode_statement(second)?.kind;
                if !have_same_kind || claimed != classify_statement(second, offender, committee)? {
                    return Err(EvidenceError::NoContradiction);
                }
                claimed
            }
            Evidence::InvalidCertificate { proposal, certificates, .. } => {
                check_size("the certificates", certificates.len(), MAX_CERTIFICATES_BYTES)?;
                let view = proposal_view(proposal, certificates, committee)?;
                (EvidenceKind::InvalidCertificate, StatementSlot::View(view))
            }
        };
        Ok(Self { offender, kind, slot })
    }
}

#[cfg(test)]
#[path = "evidence/tests.rs"]
mod tests;
