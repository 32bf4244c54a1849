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
    machine::{InputRejection, Machine, Output},
    message::Message,
    storage::record::ConsensusRecord,
    voting::certificate::{ConsensusVerifyError, check_signature, check_signers, suspicion_bytes},
};
use quorate_types::{Committee, Millis, ReplicaIndex, View};

impl SuspicionCertificate {
    fn check(&self, committee: &Committee) -> Result<(), ConsensusVerifyError> {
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

    /// Broadcasts a suspicion (a non-binding request) for `view`. If a quorum of replicas has now requested
    /// that view, also sends a binding view change.
    pub(super) fn broadcast_suspicion(&mut self, now: Millis, view: View) {
        if self.may_request_view(view) {
            let suspicion = Suspicion { view, signature: self.signer.sign_suspicion(view) };
            self.protocol.suspicions.newest.insert(self.me, (suspicion, now));
            self.outputs.push_back(Output::Broadcast(Message::Pbft(PbftMessage::Suspicion(suspicion))));
            self.change_view_if_quorum_suspects(now, view);
        }
    }

    /// Records a peer's suspicion, which is a non-binding request for a later view (rule PBFT-V7). This
    /// replica joins in once f + 1 peers, and so an honest one, have sent it. A quorum starts the view
    /// change.
    ///
    /// A suspicion for a view that this replica has already requested or entered only gets a reply that helps
    /// its sender catch up.
    pub(super) fn handle_suspicion(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        suspicion: Suspicion,
    ) -> Result<(), InputRejection> {
        let Suspicion { view, signature } = suspicion;
        if !self.protocol.suspicions.is_enabled {
            return Err(InputRejection::OtherProtocol);
        }
        if view <= self.protocol.target_view() {
            // The sender missed the suspicion certificate or the new-view message.
            let answer = self.own_view_change();
            self.reply_to_lagging_peer(now, from, [self.status_message()].into_iter().chain(answer));
            return Ok(());
        }
        let by_sender = &mut self.protocol.suspicions.newest;
        // A repeated suspicion was verified before, and only renews its time.
        let is_repeated = by_sender.get(&from).is_some_and(|(known, _)| *known == suspicion);
        if !is_repeated {
            check_signature(&self.committee, from, &suspicion_bytes(&self.committee, view), &signature)?;
        }
        by_sender.insert(from, (suspicion, now));
        if self.should_join_suspicion(now, view) {
            self.broadcast_suspicion(now, view);
        }
        self.change_view_if_quorum_suspects(now, view);
        Ok(())
    }

    /// Returns whether this replica should send its own suspicion for `view`, because f + 1 peers have. It may
    /// have no timer running, so it repeats its suspicion when they repeat theirs, at most once per timeout.
    fn should_join_suspicion(&self, now: Millis, view: View) -> bool {
        let Pbft { suspicions, timers, .. } = &self.protocol;
        let suspecting_peers =
            suspicions.signatures_for(view, now).iter().filter(|(signer, _)| *signer != self.me).count();
        let includes_honest_peer = suspecting_peers >= self.committee.size().weak_quorum();
        let last_sent = suspicions.last_suspicion_time(self.me, view);
        let is_due = last_sent.is_none_or(|at| at.plus(timers.base_timeout()) <= now);
        includes_honest_peer && is_due
    }

    /// Starts a view change on proof that a quorum wants a later view (rule PBFT-V7). The proof is not
    /// verified if this replica cannot request that view.
    pub(super) fn handle_suspicion_certificate(
        &mut self,
        certificate: SuspicionCertificate,
    ) -> Result<(), InputRejection> {
        if !self.protocol.suspicions.is_enabled {
            return Err(InputRejection::OtherProtocol);
        }
        if self.may_request_view(certificate.view) {
            certificate.check(&self.committee)?;
            self.apply_suspicion_certificate(certificate);
        }
        Ok(())
    }

    fn change_view_if_quorum_suspects(&mut self, now: Millis, view: View) {
        let signatures = self.protocol.suspicions.signatures_for(view, now);
        if signatures.len() >= self.committee.size().quorum() && self.may_request_view(view) {
            self.apply_suspicion_certificate(SuspicionCertificate { view, signatures });
        }
    }

    fn apply_suspicion_certificate(&mut self, certificate: SuspicionCertificate) {
        let view = certificate.view;
        self.outputs
            .push_back(Output::Persist(ConsensusRecord::Pbft(PbftRecord::Suspected(certificate.clone()))));
        self.protocol.suspicions.certificate = Some(certificate);
        self.request_view(view);
    }
}
