//! Submits evidence of a replica's misbehaviour to consensus.

use crate::{Cycle, CycleOutput};
use quorate_knowledge::{
    evidence::{MAX_PROOFS_PER_KIND, VerifiedEvidence, first_invalid_signature},
    log::command::{ControlCommand, EncodedCommand},
};
use quorate_types::Evidence;

impl Cycle {
    /// Submits evidence of misbehaviour to consensus, unless it proves nothing new.
    pub fn submit_evidence(&mut self, evidence: Evidence) {
        let Ok(verified) = self.state.verify_evidence(evidence) else { return };
        let accused = self.submitted_evidence.entry((verified.offender(), verified.kind())).or_default();
        if accused.len() < MAX_PROOFS_PER_KIND && !accused.contains_key(verified.slot()) {
            accused.insert(verified.slot().clone(), verified.clone());
            self.outputs.push_back(CycleOutput::Submit(self.evidence_command(&verified)));
        }
    }

    /// Builds the command that submits evidence to consensus (rule FOLD-V5).
    pub(crate) fn evidence_command(&self, verified: &VerifiedEvidence) -> EncodedCommand {
        let evidence = verified.evidence().clone();
        if self.state.genesis().rules.evidence_names_the_false_signature()
            && let Some(index) = first_invalid_signature(&evidence, &self.committee)
        {
            return ControlCommand::EvidenceAt { evidence, place: index }.encode();
        }
        ControlCommand::Evidence(evidence).encode()
    }
}
