//! Applies evidence commands to the state (rules FOLD-V1 to FOLD-V5).
//!
//! # Evidence
//!
//! - **FOLD-V1** Evidence is refused unless the offender's own signatures prove the offence
//!   ([`crate::evidence`]). Rules 1 do not accept evidence of a proposal that its signer was not entitled to
//!   make.
//! - **FOLD-V2** Evidence is refused as a duplicate if an offence of the same kind and with the same subject
//!   is already proven against the replica.
//! - **FOLD-V3** For each replica and kind, the first 4 proofs are logged. More would prove nothing new.
//!   Under rules 1 their only consequence is that the replica is named. Since rules 2 the limit is 4 per
//!   offence, the newest proofs are kept, and [`conduct`] defines the consequences.
//! - **FOLD-V4** Evidence is refused if it concerns a plan for a target that is not in the genesis, advice
//!   from a policy that is not in the genesis, or a head of a shard that does not exist. FOLD-V2 to FOLD-V4
//!   are checked before any signature is verified.
//! - **FOLD-V5** Evidence of a proposal with an invalid certificate names the signature that fails to verify.
//!   The default is the first signature. Only that signature and the proposal's own are verified, so each
//!   submission of invalid evidence costs two signature checks, regardless of its sender. Under rules 1 no
//!   signature is named and all are verified, which can be up to three quorums.
//!
//! [`conduct`]: crate::fold::conduct

use super::ReplicatedState;
use crate::{
    evidence::{
        AllegedOffence, EvidenceError, StatementSlot, VerifiedEvidence, first_invalid_signature,
        is_proposer_entitled, is_supported_by_rules,
    },
    log::{change::FoldChange, refusal::EvidenceRefusal},
};
use quorate_types::Evidence;

impl ReplicatedState {
    /// Verifies and logs evidence, and applies its consequences for the offender. For evidence of an invalid
    /// certificate, `index` is the position of the invalid signature.
    pub(super) fn apply_evidence(&mut self, evidence: Evidence, index: u16, changes: &mut Vec<FoldChange>) {
        let offender = evidence.offender();
        // FOLD-V5: rules 1 ignore the index and verify every signature.
        let index = self.genesis.rules.evidence_names_the_false_signature().then_some(index);
        match self.verify_evidence_with_signature_index(evidence, index) {
            Ok(verified) => {
                self.evidence.log(&verified, self.agreed.now());
                let facts = if self.is_conduct_tracked() {
                    self.conduct.record_offence(&verified, self.agreed.now())
                } else {
                    Vec::new()
                };
                changes.push(FoldChange::EvidenceLogged(Box::new(verified)));
                changes.extend(facts.into_iter().map(FoldChange::from));
            }
            Err(why) => changes.push(FoldChange::EvidenceRefused { offender, why }),
        }
    }

    /// Checks that evidence of this alleged offence would be logged if it verifies.
    ///
    /// # Errors
    /// Returns an [`EvidenceRefusal`] if the evidence would prove nothing new (rules FOLD-V2, FOLD-V3).
    pub fn check_evidence_admissible(&self, claim: &AllegedOffence) -> Result<(), EvidenceRefusal> {
        if self.is_conduct_tracked() {
            self.conduct.check_admissible(claim)
        } else {
            self.evidence.check(claim)
        }
    }

    /// Verifies evidence and checks that it would be logged. If the evidence can be refused without checking
    /// its signatures, for example as a duplicate, they are not verified.
    ///
    /// # Errors
    /// Returns an [`EvidenceRefusal`] if the evidence fails one of the rules FOLD-V1 to FOLD-V4.
    pub fn verify_evidence(&self, evidence: Evidence) -> Result<VerifiedEvidence, EvidenceRefusal> {
        self.verify_evidence_with_signature_index(evidence, None)
    }

    /// Checks that the evidence is admissible under the current rules, concerns something that exists, and
    /// proves an offence. If `index` is given, it checks only that signature of a proposal's certificates.
    fn verify_evidence_with_signature_index(
        &self,
        evidence: Evidence,
        index: Option<u16>,
    ) -> Result<VerifiedEvidence, EvidenceRefusal> {
        let not_verified = |error: EvidenceError| EvidenceRefusal::NotVerified(error.to_string());
        if !is_supported_by_rules(&evidence, self.genesis.rules) {
            return Err(not_verified(EvidenceError::NoStatement));
        }

        // FOLD-V4: run the cheap checks before any signature is verified.
        let claim = AllegedOffence::from_evidence(&evidence, &self.committee).map_err(not_verified)?;
        self.check_evidence_admissible(&claim)?;
        if !self.has_subject(&claim.slot) {
            return Err(EvidenceRefusal::UnknownSubject(claim.slot)); // FOLD-V4
        }
        // FOLD-V5: with an index, invalid evidence costs only two signature checks.
        let verified = VerifiedEvidence::verify_with_signature_index(evidence, index, &self.committee)
            .map_err(not_verified)?;
        // Rules 1, which track no conduct, accept evidence about a proposal only if one of its certificates
        // is invalid. That its signer had no right to propose is not enough.
        let proves_only_missing_right = || {
            !is_proposer_entitled(verified.evidence(), &self.committee)
                && first_invalid_signature(verified.evidence(), &self.committee).is_none()
        };
        if !self.is_conduct_tracked() && proves_only_missing_right() {
            return Err(not_verified(EvidenceError::CertificatesVerify)); // FOLD-V1
        }
        Ok(verified)
    }

    /// Returns whether the target, shard or policy that a statement was signed for exists. Other subjects always do.
    fn has_subject(&self, slot: &StatementSlot) -> bool {
        match slot {
            StatementSlot::Plan { target, .. } => self.has_target(target),
            StatementSlot::Head { shard, .. } => self.has_shard(shard),
            StatementSlot::Advice { policy, .. } => self.has_policy(policy),
            StatementSlot::View(_)
            | StatementSlot::Window(_)
            | StatementSlot::Height(_)
            | StatementSlot::HeightInView { .. } => true,
        }
    }
}
