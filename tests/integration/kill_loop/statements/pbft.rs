//! Checks the statements that replicas sign in PBFT. The formats are reimplemented from spec/statements.md.

use std::collections::BTreeSet;

use super::{
    Digest, Height, QUORUM, QuorumCertificate, REPLICAS, ReplicaIndex, Signature, SigningPosition,
    Statements, View, Vote,
};
use quorate_consensus::{NewView, PbftMessage, ViewChange};

const PREPARE_KIND: u8 = 8;
const COMMIT_KIND: u8 = 9;
const VIEW_CHANGE_KIND: u8 = 10;
const NEW_VIEW_KIND: u8 = 11;

impl Statements {
    /// Checks and records a PBFT message, and returns the name of its kind.
    pub(super) fn check_pbft_message(&mut self, from: ReplicaIndex, message: PbftMessage) -> &'static str {
        match message {
            PbftMessage::PrePrepare(proposal) => {
                assert_eq!(
                    proposal.prepare.block,
                    proposal.block.id(),
                    "a proposal's block differs from the block that it signs"
                );
                self.check_block(&proposal.block);
                self.check_pbft_vote("prepare", &proposal.prepare);
                "proposal"
            }
            PbftMessage::Prepare(vote) => self.check_pbft_vote("prepare", &vote),
            PbftMessage::Commit(vote) => self.check_pbft_vote("commit", &vote),
            PbftMessage::ViewChange(change) => self.check_view_change(change),
            PbftMessage::NewView(NewView { view, changes, signature }) => {
                let primary = ReplicaIndex::new(
                    u16::try_from(view.number() % REPLICAS as u64).expect("the value is within the limit"),
                );
                let output = Digest::of_value(&changes);
                self.assert_signed(primary, (NEW_VIEW_KIND, self.protocol()), &(view, output), &signature);
                self.record_statement(primary, SigningPosition::Pbft("new view", view, Height::ZERO), output);
                assert_quorum(changes.iter().filter(|it| it.view == view).map(|it| it.sender), view);
                changes.into_iter().for_each(|change| _ = self.check_view_change(change));
                "new view"
            }
            PbftMessage::Suspicion(suspicion) => {
                self.check_suspicion(from, suspicion.view, &suspicion.signature)
            }
            PbftMessage::Suspected(certificate) => {
                assert_quorum(certificate.signatures.iter().map(|(signer, _)| *signer), certificate.view);
                for (signer, signature) in &certificate.signatures {
                    self.check_suspicion(*signer, certificate.view, signature);
                }
                "suspicions"
            }
            PbftMessage::Status(status) => {
                self.check_pbft_certificate("commit", status.decided);
                "status"
            }
            PbftMessage::Decided(blocks) => {
                for committed in blocks {
                    self.check_block(&committed.block);
                    self.check_pbft_certificate("commit", committed.certificate);
                }
                "block response"
            }
            PbftMessage::Wanted(_) | PbftMessage::Block(_) => "block",
        }
    }

    fn check_pbft_vote(&mut self, kind: &'static str, vote: &Vote) -> &'static str {
        let (Vote { view, height, block, voter, signature }, number) =
            (vote, if kind == "commit" { COMMIT_KIND } else { PREPARE_KIND });
        self.assert_signed(*voter, (number, self.protocol()), &(view, height, block), signature);
        self.record_statement(*voter, SigningPosition::Pbft(kind, *view, *height), *block);
        kind
    }

    /// Checks a prepare or commit certificate and records its votes. A commit certificate also commits its
    /// block.
    pub(super) fn check_pbft_certificate(&mut self, kind: &'static str, certificate: QuorumCertificate) {
        if certificate.view == View::ZERO || !self.certificates.insert(Digest::of_value(&certificate)) {
            return;
        }
        let QuorumCertificate { view, height, block, signatures } = certificate;
        assert_quorum(signatures.iter().map(|(signer, _)| *signer), view);
        for (voter, signature) in signatures {
            self.check_pbft_vote(kind, &Vote { view, height, block, voter, signature });
        }
        if kind == "commit" {
            self.record_commit(height, block);
        }
    }

    fn check_view_change(&mut self, change: ViewChange) -> &'static str {
        let ViewChange { view, decided, prepared, sender, signature } = change;
        let output = Digest::of_value(&(&decided, &prepared));
        self.assert_signed(sender, (VIEW_CHANGE_KIND, self.protocol()), &(view, output), &signature);
        self.record_statement(sender, SigningPosition::Pbft("view change", view, Height::ZERO), output);
        self.check_pbft_certificate("commit", decided);
        prepared
            .into_iter()
            .for_each(|prepared| self.check_pbft_certificate("prepare", prepared.certificate));
        "view change"
    }

    /// Checks only the signature of a suspicion (a non-binding request for a later view), because it cannot
    /// conflict with another statement.
    fn check_suspicion(&self, who: ReplicaIndex, view: View, signature: &Signature) -> &'static str {
        let domain = (self.committee.cluster(), self.committee.epoch(), self.protocol());
        let bytes = borsh::to_vec(&(b"quorate/suspicion/1\0", domain, view))
            .expect("writing to memory does not fail");
        let key = self.committee.key(who).expect("the signer is a committee member");
        assert!(key.verify(&bytes, signature).is_ok(), "a suspicion that {who} did not sign");
        "suspicion"
    }
}

fn assert_quorum(signers: impl Iterator<Item = ReplicaIndex>, view: View) {
    let signers = BTreeSet::from_iter(signers).len();
    assert!(signers >= QUORUM, "a certificate of {signers} in view {view}");
}
