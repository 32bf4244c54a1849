//! Evidence in the replicated state: which replicas are proven to have broken a rule (rules FOLD-V1 to FOLD-V3).
//!
//! What follows from it is [`super::conduct`]'s to say. Invariant: of each replica and kind of offence at most [`MAX_PROOFS`] are kept.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use crate::{
    evidence::{EvidenceClaim, EvidenceKind, MAX_PROOFS, Slot, VerifiedEvidence},
    log::refusal::EvidenceRefusal,
};
use quorate_types::{Committee, Digest, Evidence, ReplicaIndex, UnixMillis};

/// What is proven, by replica and kind, and by what it is about.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct EvidenceLog {
    proofs: BTreeMap<(ReplicaIndex, EvidenceKind), BTreeMap<Slot, Proof>>,
}

/// One logged piece of evidence.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Proof {
    /// The evidence.
    pub evidence: Evidence,
    /// Its digest.
    pub digest: Digest,
    /// Agreed time of its logging; `None` before the first agreed time.
    pub at: Option<UnixMillis>,
}

/// A logged piece of evidence with what it proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proven<'a> {
    /// Whose key signed.
    pub offender: ReplicaIndex,
    /// What it did.
    pub kind: EvidenceKind,
    /// What it is about.
    pub slot: &'a Slot,
    /// The proof.
    pub proof: &'a Proof,
}

impl EvidenceLog {
    /// Whether evidence that claims this would be logged, if it verifies (rules FOLD-V2, FOLD-V3).
    ///
    /// # Errors
    /// [`EvidenceRefusal`] when it would prove nothing new.
    pub fn check(&self, claim: &EvidenceClaim) -> Result<(), EvidenceRefusal> {
        match self.proofs.get(&(claim.offender, claim.kind)) {
            Some(proofs) if proofs.contains_key(&claim.slot) => Err(EvidenceRefusal::Duplicate),
            Some(proofs) if proofs.len() >= MAX_PROOFS => Err(EvidenceRefusal::Enough),
            Some(_) | None => Ok(()),
        }
    }

    /// Drops the proofs that are not wanted any more.
    pub(super) fn retain(&mut self, is_wanted: impl Fn(&Proven<'_>) -> bool) {
        self.proofs.retain(|(offender, kind), proofs| {
            proofs.retain(|slot, proof| is_wanted(&Proven { offender: *offender, kind: *kind, slot, proof }));
            !proofs.is_empty()
        });
    }

    /// Logs evidence that is new, in the place of the oldest if there is no room.
    pub(super) fn log(&mut self, evidence: &VerifiedEvidence, at: Option<UnixMillis>) {
        let proof = Proof { evidence: evidence.evidence().clone(), digest: evidence.digest(), at };
        let proofs = self.proofs.entry((evidence.offender(), evidence.kind())).or_default();
        if proofs.len() >= MAX_PROOFS
            && let Some(oldest) =
                proofs.iter().min_by_key(|(_, proof)| proof.at).map(|(slot, _)| slot.clone())
        {
            proofs.remove(&oldest);
        }
        proofs.insert(evidence.slot().clone(), proof);
    }

    /// Whether everything in it is proven, and no more than is kept.
    pub(super) fn is_sound(&self, committee: &Committee) -> bool {
        let few = self.proofs.values().all(|proofs| (1..=MAX_PROOFS).contains(&proofs.len()));
        few && self.iter().all(|proven| {
            let Proven { offender, kind, slot, proof } = proven;
            VerifiedEvidence::verify(proof.evidence.clone(), committee).is_ok_and(|verified| {
                (verified.offender(), verified.kind(), verified.slot(), verified.digest())
                    == (offender, kind, slot, proof.digest)
            })
        })
    }

    /// All that is proven, by replica, kind and slot.
    pub fn iter(&self) -> impl Iterator<Item = Proven<'_>> {
        self.proofs.iter().flat_map(|((offender, kind), proofs)| {
            proofs.iter().map(|(slot, proof)| Proven { offender: *offender, kind: *kind, slot, proof })
        })
    }
}
