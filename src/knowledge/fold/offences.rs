//! The log of evidence in the replicated state. It records which replicas are proven to have broken a rule
//! (rules FOLD-V1 to FOLD-V3).
//!
//! [`super::conduct`] decides the consequences. Invariant: at most [`MAX_PROOFS_PER_KIND`] proofs are kept
//! for each replica and kind of offence.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use crate::{
    evidence::{AllegedOffence, EvidenceKind, MAX_PROOFS_PER_KIND, StatementSlot, VerifiedEvidence},
    log::refusal::EvidenceRefusal,
};
use quorate_types::{Committee, Digest, Evidence, ReplicaIndex, UnixMillis};

/// The logged proofs of offences, indexed by replica, kind of offence and subject.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct EvidenceLog {
    proofs: BTreeMap<(ReplicaIndex, EvidenceKind), BTreeMap<StatementSlot, EvidenceLogEntry>>,
}

/// One logged proof of an offence.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct EvidenceLogEntry {
    /// The signed statements that prove the offence.
    pub evidence: Evidence,
    pub digest: Digest,
    /// The agreed time at which the evidence was logged, or `None` if there was no agreed time yet.
    pub at: Option<UnixMillis>,
}

/// A logged piece of evidence, together with the offence that it proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProvenOffence<'a> {
    /// The replica whose key signed the offending statements.
    pub offender: ReplicaIndex,
    pub kind: EvidenceKind,
    /// The subject of the offending statements, such as a view or a window.
    pub slot: &'a StatementSlot,
    pub proof: &'a EvidenceLogEntry,
}

impl EvidenceLog {
    /// Checks that evidence of this alleged offence would be logged if it verifies (rules FOLD-V2, FOLD-V3).
    ///
    /// # Errors
    /// Returns an [`EvidenceRefusal`] if the evidence would prove nothing new.
    pub fn check(&self, claim: &AllegedOffence) -> Result<(), EvidenceRefusal> {
        match self.proofs.get(&(claim.offender, claim.kind)) {
            Some(proofs) if proofs.contains_key(&claim.slot) => Err(EvidenceRefusal::Duplicate),
            Some(proofs) if proofs.len() >= MAX_PROOFS_PER_KIND => Err(EvidenceRefusal::Enough),
            Some(_) | None => Ok(()),
        }
    }

    /// Keeps only the proofs of replica misbehaviour for which `is_wanted` returns true.
    pub(super) fn retain(&mut self, is_wanted: impl Fn(&ProvenOffence<'_>) -> bool) {
        self.proofs.retain(|(offender, kind), proofs| {
            proofs.retain(|slot, proof| {
                is_wanted(&ProvenOffence { offender: *offender, kind: *kind, slot, proof })
            });
            !proofs.is_empty()
        });
    }

    /// Logs new evidence against a replica. If the replica already has the maximum number of proofs for this
    /// kind of offence, the oldest proof is dropped.
    pub(super) fn log(&mut self, evidence: &VerifiedEvidence, at: Option<UnixMillis>) {
        let proof = EvidenceLogEntry { evidence: evidence.evidence().clone(), digest: evidence.digest(), at };
        let proofs = self.proofs.entry((evidence.offender(), evidence.kind())).or_default();
        if proofs.len() >= MAX_PROOFS_PER_KIND
            && let Some(oldest) =
                proofs.iter().min_by_key(|(_, proof)| proof.at).map(|(slot, _)| slot.clone())
        {
            proofs.remove(&oldest);
        }
        proofs.insert(evidence.slot().clone(), proof);
    }

    /// Returns whether every proof verifies and the number of proofs is within the limit.
    pub(super) fn is_valid(&self, committee: &Committee) -> bool {
        let is_within_limit =
            self.proofs.values().all(|proofs| (1..=MAX_PROOFS_PER_KIND).contains(&proofs.len()));
        let proves_what_is_stored = |ProvenOffence { offender, kind, slot, proof }: ProvenOffence<'_>| {
            let Ok(verified) = VerifiedEvidence::verify(proof.evidence.clone(), committee) else {
                return false;
            };
            verified.offender() == offender
                && verified.kind() == kind
                && verified.slot() == slot
                && verified.digest() == proof.digest
        };
        is_within_limit && self.iter().all(proves_what_is_stored)
    }

    /// Returns all proven offences, ordered by replica, kind and subject.
    pub fn iter(&self) -> impl Iterator<Item = ProvenOffence<'_>> {
        self.proofs.iter().flat_map(|((offender, kind), proofs)| {
            proofs.iter().map(|(slot, proof)| ProvenOffence { offender: *offender, kind: *kind, slot, proof })
        })
    }
}
