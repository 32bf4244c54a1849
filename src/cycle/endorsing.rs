//! Signs the documents that this replica derives, and collects its peers' signatures into certificates.
//!
//! Invariant: a signing record is output before the endorsement that it covers.

use std::collections::BTreeSet;

use crate::{
    Cycle, CycleAlarm, CycleOutput, Purpose, SigningRecord, WithheldEndorsements,
    signing_records::SigningStatus,
};
use quorate_consensus::certify::{
    CertificationEvent, Endorsement, EndorsementError, EndorsementSubject, SubjectKind,
};
use quorate_documents::{certified::assume_verified, plan::Plan};
use quorate_types::{ConductCounter, Digest, Envelope, ReplicaIndex};

impl Cycle {
    /// Handles an endorsement from a peer.
    ///
    /// # Errors
    /// Returns [`EndorsementError`] if the endorsement is not the peer's own, or refers to an unknown target
    /// or shard. The state is then unchanged.
    pub fn receive_endorsement(
        &mut self,
        from: ReplicaIndex,
        endorsement: Endorsement,
    ) -> Result<(), EndorsementError> {
        let EndorsementSubject { kind, of, .. } = &endorsement.subject;
        let is_known = match kind {
            SubjectKind::Plan => self.state.has_target(of),
            SubjectKind::Head => self.state.has_shard(of),
            SubjectKind::Advice => self.state.has_policy(of),
        };
        if !is_known {
            // Policies can always change, and from rules 2 on so can targets. An honest peer that is ahead or
            // behind may then name one that this replica does not have.
            let may_have_changed =
                *kind == SubjectKind::Advice || self.state.genesis().rules.reconfigures_within_an_epoch();
            return if may_have_changed { Ok(()) } else { Err(EndorsementError::UnknownSubject(from)) };
        }
        let output = self.collector.receive(from, endorsement)?;
        self.handle_certifications(output);
        Ok(())
    }

    /// Returns this replica's newest endorsements, to be resent to a peer that reconnects.
    #[must_use]
    pub fn endorsements(&self) -> Vec<Endorsement> {
        self.collector.own_recent_endorsements()
    }

    /// Returns the largest number of endorsements stored for any one peer. See
    /// [`quorate_consensus::certify::EndorsementCollector::max_stored_per_peer`].
    #[must_use]
    pub fn max_endorsements_per_peer(&self) -> usize {
        self.collector.max_stored_per_peer()
    }

    /// Signs a document and collects signatures for it. If this replica may not sign it, it collects only those of
    /// its peers.
    pub(crate) fn endorse(&mut self, subject: &EndorsementSubject, document_type: &str, body: Vec<u8>) {
        // A cycle that only fills a database needs no certificates.
        if matches!(self.purpose, Purpose::Storing) {
            return;
        }
        let is_withheld = match self.withheld {
            WithheldEndorsements::Nothing => false,
            // The database is too far behind for plans and advice, but heads are still signed.
            WithheldEndorsements::Plans => subject.kind != SubjectKind::Head,
            WithheldEndorsements::Everything => true,
        };
        if is_withheld {
            return self.collect_without_signing(subject, document_type, body);
        }
        let derived = Digest::of(&body);
        match self.signing_records.signing_status(subject) {
            // Signing a second document for one subject would be equivocation.
            SigningStatus::Endorsed(endorsed) if endorsed != derived => {
                let alarm = CycleAlarm::OwnContradiction { subject: subject.clone(), endorsed, derived };
                self.outputs.push_back(CycleOutput::Alarm(alarm));
                return self.collect_without_signing(subject, document_type, body);
            }
            // Signing the same bytes again, as after a restart, is safe.
            SigningStatus::Endorsed(_) => {}
            SigningStatus::New => {
                self.record_signature(SigningRecord::Endorsed { subject: subject.clone(), digest: derived });
            }
            // This replica may have signed a different document with this subject.
            SigningStatus::Forgotten => return self.collect_without_signing(subject, document_type, body),
        }
        if let Some((endorsement, output)) = self.collector.endorse(subject, document_type, body, &self.key) {
            self.outputs.push_back(CycleOutput::Endorse(endorsement));
            self.handle_certifications(output);
        }
    }

    pub(crate) fn collect_without_signing(
        &mut self,
        subject: &EndorsementSubject,
        document_type: &str,
        body: Vec<u8>,
    ) {
        let output = self.collector.start_collecting(subject, document_type, body);
        self.handle_certifications(output);
    }

    /// Acts on the collector's events: new certificates, proof of misbehaviour, and disagreeing peers.
    pub(crate) fn handle_certifications(&mut self, output: Vec<CertificationEvent>) {
        for certification in output {
            match certification {
                CertificationEvent::Certified { subject, envelope } => {
                    self.handle_certificate(subject, envelope);
                }
                CertificationEvent::Proven(evidence) => self.submit_evidence(evidence),
                CertificationEvent::Contradicted { subject, by, theirs, ours } => {
                    self.counts.endorsements.add(by, ConductCounter::OtherEndorsements, 1);
                    self.outputs.push_back(CycleOutput::Alarm(CycleAlarm::Disagreement {
                        subject,
                        by,
                        theirs,
                        ours,
                    }));
                }
            }
        }
    }

    /// Outputs a newly certified document. A plan is also scheduled for submission to consensus.
    #[expect(clippy::disallowed_methods, reason = "the collector has verified each signature")]
    fn handle_certificate(&mut self, subject: EndorsementSubject, envelope: Envelope) {
        match subject.kind {
            SubjectKind::Plan => {
                let mut envelope_json = envelope.to_json();
                envelope_json.shrink_to_fit();
                let Ok(certified) = assume_verified::<Plan>(envelope) else { return };
                let plan = certified.document();
                // A peer that reconnects may resend its endorsement of a plan that was logged long ago.
                if !self.state.is_plan_logged(&plan.target, plan.seq) {
                    self.schedule_submission(subject, envelope_json, &certified);
                    self.outputs.push_back(CycleOutput::PlanCertified(Box::new(certified)));
                }
            }
            SubjectKind::Head => {
                if let Ok(certified) = assume_verified(envelope) {
                    self.outputs.push_back(CycleOutput::HeadCertified(Box::new(certified)));
                }
            }
            SubjectKind::Advice => {
                if let Ok(certified) = assume_verified(envelope) {
                    let advice = Box::new(certified);
                    self.outputs.push_back(CycleOutput::AdviceCertified { policy: subject.of, advice });
                }
            }
        }
    }

    /// Drops the records of what this replica signed in earlier cycles for targets and policies that have
    /// been removed. The records of heads are kept.
    pub(crate) fn drop_obsolete_signing_records(&mut self) {
        let state = &self.state;
        let present: BTreeSet<&str> =
            state.genesis().present_targets().map(|(_, target)| target.id.as_str()).collect();
        let is_removed = |kind, name: &str| match kind {
            SubjectKind::Plan => !present.contains(name),
            SubjectKind::Advice => !state.has_policy(name),
            SubjectKind::Head => false,
        };
        self.signing_records.prune_removed_subjects(state.cycle().number(), is_removed);
    }

    pub(crate) fn record_signature(&mut self, record: SigningRecord) {
        self.signing_records.insert(record.clone());
        self.outputs.push_back(CycleOutput::Seal(record));
    }
}
