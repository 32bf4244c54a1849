//! Tests for which evidence is logged, and which is refused before its signatures are verified (rules FOLD-V1
//! to FOLD-V5).

use super::*;
use crate::{
    evidence::{EvidenceKind, first_invalid_signature},
    log::refusal::EvidenceRefusal,
};
use quorate_types::{Evidence, Signature, SignedStatement, StatementKind, statement_bytes};

/// The tag byte that marks a replica's signed endorsement as being about a plan.
const PLAN_TAG: u8 = 0;
const HEAD_TAG: u8 = 1;

impl FoldHarness {
    /// Returns evidence that a replica signed two conflicting statements of this kind.
    fn conflicting_statements(
        &self,
        replica: usize,
        (kind, protocol): (StatementKind, u8),
        bodies: [Vec<u8>; 2],
    ) -> Evidence {
        let domain = self.state.committee().domain(protocol);
        let [one, other] = bodies.map(|body| {
            let bytes = statement_bytes(kind, &domain, &body);
            SignedStatement { signature: self.keys[replica].sign(&bytes), bytes }
        });
        Evidence::from_contradiction(replica_index(replica), one, other)
    }

    /// Returns evidence that a replica voted twice in one view.
    pub(super) fn double_vote(&self, replica: usize, view: u64) -> Evidence {
        let bodies = [b"a", b"b"].map(|block| to_borsh_bytes(&(view, 7_u64, Digest::of(block))));
        self.conflicting_statements(replica, (StatementKind::Vote, 1), bodies)
    }

    /// Returns evidence that a replica signed two conflicting endorsements of one subject.
    pub(super) fn double_endorsement(&self, replica: usize, kind: u8, number: u64, of: &str) -> Evidence {
        let bodies =
            [b"a", b"b"].map(|digest| to_borsh_bytes(&(kind, number, of.to_owned(), Digest::of(digest))));
        self.conflicting_statements(replica, (StatementKind::Endorsement, 0), bodies)
    }

    /// Returns evidence that replica 0 made a proposal whose certificate has an invalid signature at index
    /// `false_at`. If `false_at` is out of range, all signatures are valid.
    fn invalid_certificate_evidence(&self, false_at: usize) -> Evidence {
        self.proposal_evidence(0, false_at)
    }

    /// Returns evidence that holds a proposal by replica `by` for view 4, whose leader is replica 0.
    fn proposal_evidence(&self, by: usize, false_at: usize) -> Evidence {
        let (domain, block) = (self.state.committee().domain(1), Digest::of(b"block"));
        let vote = statement_bytes(StatementKind::Vote, &domain, &to_borsh_bytes(&(3_u64, 1_u64, block)));
        let signed = |(signer, key): (usize, &SecretKey)| {
            let output: &[u8] = if signer == false_at { b"something else" } else { &vote };
            (replica_index(signer), key.sign(output))
        };
        let signatures: Vec<_> = self.keys.iter().take(3).enumerate().map(signed).collect();
        let certificates = to_borsh_bytes(&((3_u64, 1_u64, block, signatures), None::<u8>));
        let body = to_borsh_bytes(&(4_u64, Digest::of(b"proposal"), Digest::of(&certificates)));
        let bytes = statement_bytes(StatementKind::Proposal, &domain, &body);
        let proposal = SignedStatement { signature: self.keys[by].sign(&bytes), bytes };
        Evidence::InvalidCertificate { offender: replica_index(by), proposal, certificates }
    }

    /// Submits evidence and returns the refusal, if any.
    fn submit_evidence(&mut self, evidence: Evidence) -> Option<EvidenceRefusal> {
        let applied = self.apply(ControlCommand::Evidence(evidence));
        Self::evidence_refusal(&applied)
    }

    fn evidence_refusal(applied: &AppliedChanges) -> Option<EvidenceRefusal> {
        match applied.changes.as_slice() {
            [FoldChange::EvidenceLogged(_), ..] => None,
            [FoldChange::EvidenceRefused { why, .. }] => Some(why.clone()),
            other => panic!("evidence is logged or refused: {other:?}"),
        }
    }
}

fn to_borsh_bytes(value: &impl borsh::BorshSerialize) -> Vec<u8> {
    borsh::to_vec(value).expect("in memory")
}

/// Returns the evidence with its signatures replaced by invalid ones.
fn with_invalid_signatures(evidence: Evidence) -> Evidence {
    match evidence {
        Evidence::Contradiction { offender, statements } => {
            let statements = statements
                .map(|statement| SignedStatement { signature: Signature::from_bytes([0; 64]), ..statement });
            Evidence::Contradiction { offender, statements }
        }
        Evidence::InvalidCertificate { .. } => panic!("no test passes certificate evidence here"),
    }
}

/// Checks rules FOLD-V1 to FOLD-V3.
#[test]
fn an_offence_is_logged_once_up_to_a_limit_per_kind() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    for view in 1..=4 {
        let evidence = replicas.double_vote(2, view);
        let is_forged = matches!(
            replicas.submit_evidence(with_invalid_signatures(evidence.clone())),
            Some(EvidenceRefusal::NotVerified(_))
        );
        assert!(is_forged, "view {view}");
        assert_eq!(replicas.submit_evidence(evidence.clone()), None, "view {view}");
        assert_eq!(replicas.submit_evidence(evidence), Some(EvidenceRefusal::Duplicate), "view {view}");
    }
    assert_eq!(replicas.submit_evidence(replicas.double_vote(2, 5)), Some(EvidenceRefusal::Enough));
    assert_eq!(replicas.submit_evidence(replicas.double_vote(1, 5)), None, "another replica");
    assert_eq!(
        replicas.submit_evidence(replicas.double_endorsement(2, PLAN_TAG, 3, "pool")),
        None,
        "another kind"
    );
}

#[test]
fn redundant_evidence_is_refused_before_its_signatures_are_verified() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    for view in 1..=4 {
        assert_eq!(replicas.submit_evidence(replicas.double_vote(2, view)), None);
    }
    // The signatures are invalid, but the evidence is refused before they are checked.
    for (view, why) in [(4, EvidenceRefusal::Duplicate), (5, EvidenceRefusal::Enough)] {
        assert_eq!(
            replicas.submit_evidence(with_invalid_signatures(replicas.double_vote(2, view))),
            Some(why)
        );
    }
}

/// Checks rule FOLD-V4.
#[test]
fn evidence_about_an_unknown_target_or_shard_is_not_stored() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    for (kind, of) in [
        (PLAN_TAG, "pond"),
        (PLAN_TAG, "0"),
        (PLAN_TAG, "pool\n"),
        (HEAD_TAG, "1"),
        (HEAD_TAG, "00"),
        (HEAD_TAG, "+0"),
        (HEAD_TAG, "pool"),
    ] {
        let refused = replicas.submit_evidence(replicas.double_endorsement(3, kind, 9, of));
        assert!(matches!(refused, Some(EvidenceRefusal::UnknownSubject(_))), "{kind} of {of:?}: {refused:?}");
    }
    assert_eq!(replicas.submit_evidence(replicas.double_endorsement(3, PLAN_TAG, 9, "pool")), None);
    assert_eq!(replicas.submit_evidence(replicas.double_endorsement(3, HEAD_TAG, 9, "0")), None);
    let logged: Vec<_> = replicas.state.evidence().iter().map(|proven| proven.kind).collect();
    assert_eq!(logged, [EvidenceKind::DoubleEndorsement; 2]);
}

/// Checks rule FOLD-V5.
#[test]
fn only_the_certificate_signature_that_the_evidence_names_is_verified() {
    let with = |rules| FoldHarness::with_genesis(4, Genesis { rules, ..genesis() });
    // Each row: the index of the invalid signature, the index that the evidence names, and whether the
    // evidence is logged.
    let cases = [(0, 0, true), (1, 0, false), (1, 1, true), (0, 1, false), (1, 7, false), (9, 0, false)];
    for (false_at, named, is_logged) in cases {
        let mut replicas = with(Rules::Two);
        let evidence = replicas.invalid_certificate_evidence(false_at);
        let applied = replicas.apply(ControlCommand::EvidenceAt { evidence, place: named });
        let refusal = FoldHarness::evidence_refusal(&applied);
        assert_eq!(refusal.is_none(), is_logged, "{false_at}, {named}: {refusal:?}");
    }
    let mut replicas = with(Rules::Two);
    let evidence = replicas.invalid_certificate_evidence(1);
    assert_eq!(first_invalid_signature(&evidence, replicas.state.committee()), Some(1));
    assert!(
        replicas.submit_evidence(evidence).is_some(),
        "evidence without an index refers to the first signature"
    );

    let mut replicas = with(Rules::One);
    let evidence = replicas.invalid_certificate_evidence(1);
    let applied = replicas.apply(ControlCommand::EvidenceAt { evidence: evidence.clone(), place: 1 });
    assert_eq!(applied.changes, [FoldChange::Malformed], "rules 1 do not support this command");
    assert_eq!(replicas.submit_evidence(evidence), None);
}

/// Checks rule FOLD-V1.
#[test]
fn a_proposal_by_a_non_leader_counts_as_evidence_since_rules_version_2() {
    for (rules, false_at, is_logged) in [(Rules::Two, 9, true), (Rules::One, 9, false), (Rules::One, 1, true)]
    {
        let mut replicas = FoldHarness::with_genesis(4, Genesis { rules, ..genesis() });
        let evidence = replicas.proposal_evidence(2, false_at);
        assert_eq!(replicas.submit_evidence(evidence).is_none(), is_logged, "{rules}, {false_at}");
    }
}
