//! Tests of evidence verification and of the evidence document format.

use borsh::BorshSerialize;

use super::{
    EvidenceError, EvidenceKind, StatementSlot, VerifiedEvidence, certificates::signatures_to_verify,
};
use quorate_documents::{
    fixtures::{committee, double_report, replica_keys},
    observation::{ClockReading, MissedSamples, ReportHeader},
};
use quorate_types::{
    Committee, Digest, Domain, Epoch, EpochOrigin, Evidence, Height, ReplicaIndex, SecretKey, Signature,
    SignedStatement, StatementKind, UnixMillis, View, WindowIndex, statement_bytes,
};

const OFFENDER: ReplicaIndex = ReplicaIndex::new(1);

/// Builds a statement with this body and signs it with the offender's key.
fn sign_as_offender(kind: StatementKind, domain: &Domain, body: &impl BorshSerialize) -> SignedStatement {
    let body = borsh::to_vec(body).expect("writing to memory does not fail");
    let bytes = statement_bytes(kind, domain, &body);
    SignedStatement { signature: replica_keys()[OFFENDER.as_usize()].sign(&bytes), bytes }
}

fn vote(view: u64, height: u64, block: &[u8]) -> SignedStatement {
    sign_as_offender(StatementKind::Vote, &committee().domain(1), &(view, height, Digest::of(block)))
}

fn timeout(view: u64, high_qc_view: u64) -> SignedStatement {
    sign_as_offender(StatementKind::Timeout, &committee().domain(1), &(view, high_qc_view))
}

fn proposal(view: u64, block: &[u8], certificates: &[u8]) -> SignedStatement {
    let body = (view, Digest::of(block), Digest::of(certificates));
    sign_as_offender(StatementKind::Proposal, &committee().domain(1), &body)
}

fn endorsement(kind: u8, number: u64, of: &str, digest: &[u8]) -> SignedStatement {
    let body = (kind, number, of.to_owned(), Digest::of(digest));
    sign_as_offender(StatementKind::Endorsement, &committee().domain(0), &body)
}

fn checkpoint(height: u64, state: &[u8]) -> SignedStatement {
    let body = (height, 9_u64, Digest::ZERO, (Digest::of(state), 1_u32, 8_u64));
    sign_as_offender(StatementKind::Checkpoint, &committee().domain(1), &body)
}

fn report(window: u64, signed_at: u64) -> SignedStatement {
    let header = ReportHeader {
        replica: OFFENDER,
        window: WindowIndex::new(window),
        selection: None,
        missed: MissedSamples::Nothing,
        signed_at: UnixMillis::new(signed_at),
        body: Digest::ZERO,
    };
    sign_as_offender(StatementKind::Report, &committee().domain(0), &header)
}

fn verify_contradiction(
    one: SignedStatement,
    other: SignedStatement,
) -> Result<(EvidenceKind, StatementSlot), EvidenceError> {
    let evidence = Evidence::from_contradiction(OFFENDER, one, other);
    VerifiedEvidence::verify(evidence, &committee())
        .map(|verified| (verified.kind(), verified.slot().clone()))
}

#[test]
fn two_conflicting_signed_messages_prove_an_offence() {
    let view = StatementSlot::View(View::new(7));
    let plan = StatementSlot::Plan { cycle: 7, target: "pool".to_owned() };
    let head = StatementSlot::Head { number: 7, shard: "0".to_owned() };
    let cases = [
        (vote(7, 3, b"a"), vote(7, 3, b"b"), EvidenceKind::DoubleVote, view.clone()),
        (vote(7, 3, b"a"), vote(7, 4, b"a"), EvidenceKind::DoubleVote, view.clone()),
        (proposal(7, b"a", b""), proposal(7, b"b", b""), EvidenceKind::DoubleProposal, view.clone()),
        (proposal(7, b"a", b""), proposal(7, b"a", b"c"), EvidenceKind::DoubleProposal, view.clone()),
        (timeout(7, 3), timeout(7, 4), EvidenceKind::DoubleTimeout, view),
        (
            checkpoint(256, b"a"),
            checkpoint(256, b"b"),
            EvidenceKind::DoubleCheckpoint,
            StatementSlot::Height(Height::new(256)),
        ),
        (report(7, 1), report(7, 2), EvidenceKind::DoubleReport, StatementSlot::Window(WindowIndex::new(7))),
        (
            endorsement(0, 7, "pool", b"a"),
            endorsement(0, 7, "pool", b"b"),
            EvidenceKind::DoubleEndorsement,
            plan,
        ),
        (endorsement(1, 7, "0", b"a"), endorsement(1, 7, "0", b"b"), EvidenceKind::DoubleEndorsement, head),
        (
            endorsement(2, 7, "backlog", b"a"),
            endorsement(2, 7, "backlog", b"b"),
            EvidenceKind::DoubleEndorsement,
            StatementSlot::Advice { cycle: 7, policy: "backlog".to_owned() },
        ),
    ];
    for (one, other, kind, slot) in cases {
        assert_eq!(verify_contradiction(other.clone(), one.clone()), Ok((kind, slot.clone())));
        assert_eq!(
            verify_contradiction(one, other),
            Ok((kind, slot)),
            "the order of the statements must not matter"
        );
    }
}

#[test]
fn statements_of_an_honest_replica_prove_no_offence() {
    let tick = |at| {
        let tick = ClockReading { replica: OFFENDER, signed_at: UnixMillis::new(at) };
        sign_as_offender(StatementKind::Tick, &committee().domain(0), &tick)
    };
    let cases = [
        ("a copy", vote(7, 3, b"a"), vote(7, 3, b"a")),
        ("two views", vote(7, 3, b"a"), vote(8, 3, b"b")),
        ("a vote and a timeout", vote(7, 3, b"a"), timeout(7, 3)),
        ("a vote and a proposal", vote(7, 3, b"a"), proposal(7, b"a", b"")),
        ("two heights", checkpoint(256, b"a"), checkpoint(512, b"b")),
        ("two windows", report(7, 1), report(8, 1)),
        ("two ticks", tick(1), tick(2)),
        ("two cycles", endorsement(0, 7, "pool", b"a"), endorsement(0, 8, "pool", b"b")),
        ("two targets", endorsement(0, 7, "pool", b"a"), endorsement(0, 7, "other", b"b")),
        ("a plan and a head", endorsement(0, 7, "0", b"a"), endorsement(1, 7, "0", b"b")),
    ];
    for (what, one, other) in cases {
        assert_eq!(verify_contradiction(one, other), Err(EvidenceError::NoContradiction), "{what}");
    }
}

#[test]
fn statements_with_the_wrong_signer_or_domain_are_refused() {
    let (one, other) = (vote(7, 3, b"a"), vote(7, 3, b"b"));
    let against = |offender: u16| {
        let evidence = Evidence::from_contradiction(ReplicaIndex::new(offender), one.clone(), other.clone());
        VerifiedEvidence::verify(evidence, &committee()).map(|verified| verified.offender())
    };
    assert_eq!(against(1), Ok(OFFENDER));
    assert_eq!(against(2), Err(EvidenceError::BadSignature(ReplicaIndex::new(2))));
    assert_eq!(against(4), Err(EvidenceError::Stranger(ReplicaIndex::new(4))));

    let home = committee().domain(1);
    let elsewhere = [
        Domain { cluster: Digest::of(b"other"), ..home },
        Domain { epoch: Epoch::new(2), ..home },
        Domain { protocol: 0, ..home },
        Domain { protocol: 2, ..home },
    ];
    for domain in elsewhere {
        let body = |block: &[u8]| (7_u64, 3_u64, Digest::of(block));
        let (one, other) = (
            sign_as_offender(StatementKind::Vote, &domain, &body(b"a")),
            sign_as_offender(StatementKind::Vote, &domain, &body(b"b")),
        );
        assert_eq!(verify_contradiction(one, other), Err(EvidenceError::Elsewhere), "{domain:?}");
    }
    let longer =
        |block: &[u8]| sign_as_offender(StatementKind::Vote, &home, &(7_u64, 3_u64, Digest::of(block), 0_u8));
    assert_eq!(verify_contradiction(longer(b"a"), longer(b"b")), Err(EvidenceError::NoStatement));
    let huge = |byte: u8| sign_as_offender(StatementKind::Vote, &home, &vec![byte; 1_000]);
    assert!(matches!(verify_contradiction(huge(0), huge(1)), Err(EvidenceError::TooLarge { .. })));
    // A header that names another replica is not the offender's own report, even if the offender signed it.
    let foreign = |missed| {
        let header = ReportHeader {
            replica: ReplicaIndex::new(2),
            window: WindowIndex::new(7),
            selection: None,
            missed,
            signed_at: UnixMillis::ZERO,
            body: Digest::ZERO,
        };
        sign_as_offender(StatementKind::Report, &committee().domain(0), &header)
    };
    assert_eq!(
        verify_contradiction(foreign(MissedSamples::Anything), foreign(MissedSamples::Nothing)),
        Err(EvidenceError::NoContradiction)
    );
}

#[test]
fn evidence_with_unsorted_statements_is_refused() {
    let Evidence::Contradiction { offender, statements: [first, second] } = double_report(1) else {
        panic!("expected a contradiction between two statements")
    };
    let turned = Evidence::Contradiction { offender, statements: [second, first] };
    assert_eq!(VerifiedEvidence::verify(turned, &committee()), Err(EvidenceError::OutOfOrder));
}

#[test]
fn a_proposal_is_checked_against_the_certificates_that_it_signed() {
    let (no_quorum, genesis) = {
        let genesis_id = |committee: &Committee| {
            Digest::of_value(&("quorate genesis", committee.cluster(), committee.epoch()))
        };
        let certificate = |view: u64, block: Digest| {
            let signatures: Vec<(ReplicaIndex, [u8; 64])> = Vec::new();
            borsh::to_vec(&(view, 0_u64, block, signatures, None::<u8>)).expect("it is written to memory")
        };
        (certificate(3, Digest::ZERO), certificate(0, genesis_id(&committee())))
    };
    let judged = |signed: &[u8], shown: &[u8]| {
        let (proposal, certificates) = (proposal(1, b"a", signed), shown.to_vec());
        let evidence = Evidence::InvalidCertificate { offender: OFFENDER, proposal, certificates };
        VerifiedEvidence::verify(evidence, &committee()).map(|verified| verified.kind())
    };
    assert_eq!(judged(&no_quorum, &no_quorum), Ok(EvidenceKind::InvalidCertificate));
    assert_eq!(judged(&genesis, &genesis), Err(EvidenceError::CertificatesVerify));
    assert_eq!(judged(&genesis, &no_quorum), Err(EvidenceError::OtherCertificates));
    assert_eq!(judged(b"noise", b"noise"), Err(EvidenceError::NoStatement));
}

#[test]
fn a_proposal_must_come_from_the_leader_and_justify_its_view() {
    let quorum = |view: u64| (view, 0_u64, Digest::ZERO, 0_u32);
    // Columns: the proposal's view, the justification's view, the views of the timeout certificate and of its
    // highest certificate, and the expected result. r1 leads views 1 and 5.
    let cases = [
        (5, 4, None, true),
        (6, 5, None, false),
        (5, 3, None, false),
        (5, 5, None, false),
        (5, 2, Some((4, 2)), true),
        (5, 3, Some((4, 2)), true),
        (5, 2, Some((3, 2)), false),
        (5, 1, Some((4, 2)), false),
        (5, 5, Some((4, 2)), false),
        (1, u64::MAX, None, false),
    ];
    for (view, justified, entry, expected) in cases {
        let timeouts = entry.map(|(view, highest): (u64, u64)| (view, 0_u32, quorum(highest)));
        let certificates = borsh::to_vec(&(quorum(justified), timeouts)).expect("it is written to memory");
        let proposal = proposal(view, b"a", &certificates);
        let evidence = Evidence::InvalidCertificate { offender: OFFENDER, proposal, certificates };
        assert_eq!(
            super::is_proposer_entitled(&evidence, &committee()),
            expected,
            "{view} on {justified}, {entry:?}"
        );
    }
}

#[test]
fn the_genesis_certificate_of_a_later_epoch_is_valid() {
    let members = replica_keys().iter().map(SecretKey::public).collect();
    let later = Committee::new(committee().cluster(), Epoch::new(2), members).expect("distinct keys");
    let origin =
        EpochOrigin { height: Height::new(70), leap: 0, root: Digest::of(b"state"), chunks: 1, bytes: 9 };
    let epoch = ("quorate genesis", later.cluster(), later.epoch());
    let looked_at = |committee: &Committee, block: Digest| {
        let signatures: Vec<(ReplicaIndex, [u8; 64])> = Vec::new();
        let certificates = borsh::to_vec(&(0_u64, 70_u64, block, signatures, None::<u8>));
        signatures_to_verify(&certificates.expect("it is written to memory"), committee)
            .map(|all| all.is_some())
    };
    let (genesis, other) = (Digest::of_value(&(epoch, origin)), Digest::of_value(&epoch));
    let begun = later.clone().with_origin(origin);
    assert_eq!((looked_at(&begun, genesis), looked_at(&begun, other)), (Ok(true), Ok(false)));
    assert_eq!(
        looked_at(&later, genesis),
        Ok(true),
        "any genesis block is accepted if the epoch's origin is unknown"
    );
}

#[test]
fn a_certificate_that_appears_twice_in_a_proposal_is_verified_once() {
    let signed = [0, 1, 2].map(|signer: u8| (u16::from(signer), Signature::from_bytes([signer; 64])));
    let justify = (3_u64, 1_u64, Digest::of(b"a"), signed.to_vec());
    let timeouts: Vec<_> = signed.iter().map(|(signer, signature)| (*signer, 3_u64, *signature)).collect();
    let looked_at = |entry: Option<_>| {
        let certificates = borsh::to_vec(&(&justify, entry)).expect("writing to memory does not fail");
        signatures_to_verify(&certificates, &committee()).map(|all| all.map(|all| all.len()))
    };
    assert_eq!(looked_at(None), Ok(Some(3)));
    assert_eq!(looked_at(Some((4_u64, timeouts.clone(), justify.clone()))), Ok(Some(6)));
    assert_eq!(
        looked_at(Some((3_u64, timeouts, justify.clone()))),
        Ok(None),
        "the highest certificate must be from an earlier view than the timeout certificate"
    );
}

#[test]
fn an_evidence_document_round_trips_and_is_refused_if_its_summary_is_altered() {
    let verified = VerifiedEvidence::verify(double_report(1), &committee()).expect("it is evidence");
    let document = verified.to_json();
    assert_eq!(VerifiedEvidence::from_json(&document, &committee()), Ok(verified));
    let text = String::from_utf8(document).expect("JSON is text");
    let changes = [
        ("\"r1\"", "\"r2\""),
        ("\"r1\"", "\"r01\""),
        ("double_report", "double_vote"),
        ("window 7", "window 8"),
        ("\"epoch\":1", "\"epoch\":2"),
        ("evidence.v1", "evidence.v2"),
        ("\"certificates\":\"\"", "\"certificates\":\"AA==\""),
        ("{\"type\"", "{\"more\":1,\"type\""),
    ];
    for (from, to) in changes {
        assert!(text.contains(from), "{from} is not in {text}");
        let changed = text.replacen(from, to, 1);
        let refused = VerifiedEvidence::from_json(changed.as_bytes(), &committee());
        assert!(refused.is_err(), "{to} was accepted: {changed}");
    }
}
