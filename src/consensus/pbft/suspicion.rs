//! Suspicions, which let a replica delay its view change until a quorum wants a later view (rule PBFT-V7).
//!
//! A view change is binding (PBFT-N6), so a replica that sends one alone can no longer vote. A suspicion is
//! not binding and is not journaled. Invariant: a replica that signed a view change because of a quorum of
//! suspicions can present them, even after a restart.

use super::{
    agreement::Pbft,
    message::{PbftMessage, PbftRecord, Suspicion, SuspicionCertificate},
};
use crate::{
    machine::{Machine, Output, Rejected},
    message::Message,
    storage::record::Record,
    voting::certificate::{CertificateError, check_signature, check_signers, suspicion_bytes},
};
use quorate_types::{Committee, Millis, ReplicaIndex, View};

impl SuspicionCertificate {
    fn check(&self, committee: &Committee) -> Result<(), CertificateError> {
        check_signers(committee, self.signatures.iter().map(|(signer, _)| *signer))?;
        let bytes = suspicion_bytes(committee, self.view);
        self.signatures
            .iter()
            .try_for_each(|(signer, signature)| check_signature(committee, *signer, &bytes, signature))
    }
}

impl Machine<Pbft> {
    pub(crate) const fn enable_suspicions(&mut self) {
        self.protocol.suspicions.is_enabled = true;
    }

    /// Broadcasts a suspicion for `view`, and sends a view change if that completes a quorum.
    pub(super) fn suspect(&mut self, now: Millis, view: View) {
        if self.may_ask_for(view) {
            let suspicion = Suspicion { view, signature: self.signer.sign_suspicion(view) };
            self.protocol.suspicions.newest.insert(self.me, (suspicion, now));
            self.outputs.push_back(Output::Broadcast(Message::Pbft(PbftMessage::Suspicion(suspicion))));
            self.count_suspicions(now, view);
        }
    }

    pub(super) fn handle_suspicion(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        suspicion: Suspicion,
    ) -> Result<(), Rejected> {
        let Suspicion { view, signature } = suspicion;
        if !self.protocol.suspicions.is_enabled {
            return Err(Rejected::OtherProtocol);
        }
        if view <= self.protocol.target() {
            // The sender missed the suspicion certificate or the new-view message.
            let answer = self.own_view_change();
            self.answer_stale(now, from, [self.status()].into_iter().chain(answer));
            return Ok(());
        }
        let newest = &mut self.protocol.suspicions.newest;
        if newest.get(&from).is_none_or(|(known, _)| *known != suspicion) {
            check_signature(&self.committee, from, &suspicion_bytes(&self.committee, view), &signature)?;
        }
        newest.insert(from, (suspicion, now));
        let Pbft { suspicions, patience, .. } = &self.protocol;
        let others = suspicions.of(view, now).iter().filter(|(signer, _)| *signer != self.me).count();
        // A replica that only joins the others may have no timer running, so it repeats its suspicion when
        // they repeat theirs.
        let is_due = suspicions.sent_at(self.me, view).is_none_or(|at| at.plus(patience.base()) <= now);
        if others >= self.committee.size().one_honest() && is_due {
            self.suspect(now, view);
        }
        self.count_suspicions(now, view);
        Ok(())
    }

    pub(super) fn handle_suspicion_certificate(
        &mut self,
        certificate: SuspicionCertificate,
    ) -> Result<(), Rejected> {
        if !self.protocol.suspicions.is_enabled {
            return Err(Rejected::OtherProtocol);
        }
        if self.may_ask_for(certificate.view) {
            certificate.check(&self.committee)?;
            self.follow(certificate);
        }
        Ok(())
    }

    fn count_suspicions(&mut self, now: Millis, view: View) {
        let signatures = self.protocol.suspicions.of(view, now);
        if signatures.len() >= self.committee.size().quorum() && self.may_ask_for(view) {
            self.follow(SuspicionCertificate { view, signatures });
        }
    }

    fn follow(&mut self, certificate: SuspicionCertificate) {
        let view = certificate.view;
        self.outputs.push_back(Output::Persist(Record::Pbft(PbftRecord::Suspected(certificate.clone()))));
        self.protocol.suspicions.certificate = Some(certificate);
        self.ask_for(view);
    }
}
