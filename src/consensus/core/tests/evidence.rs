//! Tests of which messages count as evidence of misbehaviour, and which do not (rules CONS-Y1 to CONS-Y4).

use super::{
    InMemoryCoreCluster, Input, InputRejection, certificate, certificates_bytes, command, committee, key,
    proposal_bytes,
};
use crate::{
    Block, HighestCertificates, Message, Payload, Proposal, QuorumCertificate, SignedTimeoutView, Timeout,
    TimeoutCertificate, Vote,
    voting::certificate::{proposal_statement, timeout_statement, vote_statement},
};
use quorate_knowledge::evidence::{
    EvidenceError, EvidenceKind, VerifiedEvidence, first_invalid_signature, is_proposer_entitled,
};
use quorate_types::{Committee, Digest, Evidence, Height, ReplicaIndex, Signature, SignedStatement, View};
use std::sync::Arc;

fn vote(voter: u16, view: u64, height: u64, block: &[u8]) -> Vote {
    let (view, height, block) = (View::new(view), Height::new(height), Digest::of(block));
    let signature = key(voter).sign(&vote_statement(&committee(4), view, height, block));
    Vote { view, height, block, voter: ReplicaIndex::new(voter), signature }
}

fn proposal(text: &str, justify: QuorumCertificate, entry: Option<TimeoutCertificate>) -> Proposal {
    let payload = Payload::new(vec![command(text)]);
    let block = Arc::new(Block::new(View::new(1), ReplicaIndex::new(1), justify, payload));
    let certificates = Digest::of(&certificates_bytes(block.justify(), entry.as_ref()));
    let statement = proposal_statement(&committee(4), block.view(), block.id(), certificates);
    Proposal { signature: key(1).sign(&statement), block, entry }
}

fn timeout(sender: u16, view: u64, high_qc: &QuorumCertificate) -> Timeout {
    let statement = timeout_statement(&committee(4), View::new(view), high_qc.view);
    Timeout {
        view: View::new(view),
        high_qc: high_qc.clone(),
        entry: None,
        sender: ReplicaIndex::new(sender),
        signature: key(sender).sign(&statement),
    }
}

/// Delivers a peer's message to replica 0, and ignores whether it is accepted.
fn deliver(cluster: &mut InMemoryCoreCluster, from: u16, message: Message) {
    let _ = cluster.handle_input(0, Input::Message { from: ReplicaIndex::new(from), message });
}

/// Verifies the evidence that replica 0 emitted, and returns the offender and kind of each item.
fn verified_offences(cluster: &InMemoryCoreCluster) -> Vec<(u16, EvidenceKind)> {
    let verified = cluster.evidence.iter().map(|(_, evidence)| {
        let verified =
            VerifiedEvidence::verify(evidence.clone(), &committee(4)).expect("the evidence verifies");
        (verified.offender().as_u16(), verified.kind())
    });
    verified.collect()
}

#[test]
fn a_conflicting_vote_is_reported_once_and_a_duplicate_is_not_evidence() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let (first, second) = (vote(2, 1, 1, b"a"), vote(2, 1, 1, b"b"));
    for vote in [&first, &first] {
        deliver(&mut cluster, 2, Message::Vote(vote.clone()));
    }
    assert_eq!(verified_offences(&cluster), []);
    for vote in [second.clone(), second, vote(2, 1, 2, b"a")] {
        deliver(&mut cluster, 2, Message::Vote(vote));
    }
    assert_eq!(verified_offences(&cluster), [(2, EvidenceKind::DoubleVote)]);
}

#[test]
fn a_forged_vote_is_not_evidence() {
    let mut cluster = InMemoryCoreCluster::new(4);
    deliver(&mut cluster, 2, Message::Vote(vote(2, 1, 1, b"a")));
    let forged = Vote { voter: ReplicaIndex::new(2), ..vote(3, 1, 1, b"b") };
    deliver(&mut cluster, 3, Message::Vote(forged));
    assert_eq!(verified_offences(&cluster), []);
}

#[test]
fn a_conflicting_vote_is_detected_inside_a_certificate() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let block = proposal("a", QuorumCertificate::genesis(&committee(4)), None).block;
    deliver(&mut cluster, 2, Message::Vote(vote(2, 1, 1, b"other")));
    let certificates = HighestCertificates { high_qc: certificate(4, &block), high_tc: None };
    deliver(&mut cluster, 3, Message::Certificates(certificates));
    assert_eq!(verified_offences(&cluster), [(2, EvidenceKind::DoubleVote)]);
    // A conflicting vote is also detected if it arrives after the certificate, for a past view.
    deliver(&mut cluster, 1, Message::Vote(vote(1, 1, 1, b"late")));
    assert_eq!(verified_offences(&cluster), [(2, EvidenceKind::DoubleVote), (1, EvidenceKind::DoubleVote)]);
}

#[test]
fn a_known_certificate_is_searched_for_evidence_only_if_its_signer_list_is_valid() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let block = proposal("a", QuorumCertificate::genesis(&committee(4)), None).block;
    let known = certificate(4, &block);
    let says = |high_qc: QuorumCertificate| Message::Timeout(timeout(2, 2, &high_qc));
    deliver(&mut cluster, 3, Message::Vote(vote(3, 1, 1, b"other")));
    deliver(&mut cluster, 2, says(known.clone()));
    let statement = vote_statement(&committee(4), known.view, known.height, known.block);
    let offender = (ReplicaIndex::new(3), key(3).sign(&statement));
    for signatures in [vec![offender], vec![offender; 1_000]] {
        deliver(&mut cluster, 2, says(QuorumCertificate { signatures, ..known.clone() }));
        assert!(verified_offences(&cluster).is_empty());
    }
    let mut signatures: Vec<_> =
        known.signatures.iter().copied().filter(|(by, _)| by.as_u16() != 3).collect();
    signatures.push(offender);
    deliver(&mut cluster, 2, says(QuorumCertificate { signatures, ..known }));
    assert_eq!(verified_offences(&cluster), [(3, EvidenceKind::DoubleVote)]);
}

#[test]
fn a_second_proposal_for_a_view_is_evidence() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let genesis = QuorumCertificate::genesis(&committee(4));
    for text in ["a", "a", "b", "c"] {
        deliver(&mut cluster, 1, Message::Proposal(proposal(text, genesis.clone(), None)));
    }
    assert_eq!(verified_offences(&cluster), [(1, EvidenceKind::DoubleProposal)]);
}

#[test]
fn a_second_timeout_for_a_view_with_a_different_certificate_is_evidence() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let committee = committee(4);
    let genesis = QuorumCertificate::genesis(&committee);
    let block = proposal("a", genesis.clone(), None).block;
    let high_qc = certificate(4, &block);
    for high_qc in [&genesis, &genesis, &high_qc] {
        deliver(&mut cluster, 3, Message::Timeout(timeout(3, 2, high_qc)));
    }
    // Replica 0 was in view 1 when the first timeouts arrived, so view 2 was the next view.
    assert_eq!(verified_offences(&cluster), [(3, EvidenceKind::DoubleTimeout)]);
}

#[test]
fn only_a_few_offences_per_replica_are_reported() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let mut block = proposal("a", QuorumCertificate::genesis(&committee(4)), None).block;
    for view in 1..20 {
        deliver(&mut cluster, 2, Message::Vote(vote(2, view, 1, b"a")));
        deliver(&mut cluster, 2, Message::Vote(vote(2, view, 1, b"b")));
        let certificates = HighestCertificates { high_qc: certificate(4, &block), high_tc: None };
        deliver(&mut cluster, 3, Message::Certificates(certificates));
        let justify = certificate(4, &block);
        block = Arc::new(Block::new(View::new(view + 1), ReplicaIndex::new(1), justify, Payload::default()));
    }
    assert_eq!(cluster.evidence.len(), crate::conduct::misbehaviour::MAX_REPORTED_OFFENCES);
    assert!(cluster.cores[0].buffer_usage().statements <= 10 * 3 * 4);
}

#[test]
fn honest_replicas_that_restart_and_resend_their_messages_produce_no_evidence() {
    let mut cluster = InMemoryCoreCluster::new(4);
    for number in 0..4 {
        cluster
            .handle_input(number, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
        cluster.disconnected = vec![number];
        cluster
            .handle_input((number + 1) % 4, Input::Submit(command("more")))
            .expect("the command queue has capacity");
        cluster.deliver_all();
        let waits = |peer: &u16| cluster.cores[usize::from(*peer)].next_timeout().is_some();
        if (0..4).filter(|peer| *peer != number).any(|peer| waits(&peer)) {
            cluster.run_timers();
            cluster.deliver_all();
        }
        cluster.restart(number);
        cluster.disconnected = Vec::new();
        for peer in (0..4).filter(|peer| *peer != number) {
            let connected = Input::PeerConnected(ReplicaIndex::new(number));
            cluster.handle_input(peer, connected).expect("the input is accepted");
            let connected = Input::PeerConnected(ReplicaIndex::new(peer));
            cluster.handle_input(number, connected).expect("the input is accepted");
        }
        cluster.deliver_all();
    }
    assert!(
        cluster.commits.iter().all(|commits| commits.len() > 4),
        "every replica committed more than four blocks"
    );
    assert_eq!(verified_offences(&cluster), []);
}

#[test]
fn an_invalid_certificate_in_a_proposal_is_evidence_only_if_the_leader_signed_it() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let genesis = QuorumCertificate::genesis(&committee(4));
    let honest = proposal("a", genesis.clone(), None);
    let false_entry = TimeoutCertificate { view: View::ZERO, timeouts: Vec::new(), high_qc: genesis.clone() };
    let swapped = Proposal { entry: Some(false_entry), ..honest };
    let refused = cluster
        .handle_input(0, Input::Message { from: ReplicaIndex::new(2), message: Message::Proposal(swapped) });
    assert!(matches!(refused, Err(InputRejection::Certificate(_))), "{refused:?}");
    assert_eq!(verified_offences(&cluster), []);

    let mut few = certificate(4, &proposal("a", genesis, None).block);
    few.signatures.pop();
    let justified = proposal("b", few, None);
    deliver(&mut cluster, 2, Message::Proposal(justified.clone()));
    deliver(&mut cluster, 1, Message::Proposal(justified));
    assert_eq!(verified_offences(&cluster), [(1, EvidenceKind::InvalidCertificate)]);
}

/// Returns evidence that accuses replica 1 of proposing with these certificates, whether or not they are
/// valid.
fn invalid_certificate_evidence(justify: &QuorumCertificate, entry: Option<&TimeoutCertificate>) -> Evidence {
    let proposal = proposal("a", justify.clone(), entry.cloned());
    let certificates = certificates_bytes(justify, entry);
    let (view, block) = (proposal.block.view(), proposal.block.id());
    let bytes = proposal_statement(&committee(4), view, block, Digest::of(&certificates));
    let proposal = SignedStatement { bytes, signature: proposal.signature };
    Evidence::InvalidCertificate { offender: ReplicaIndex::new(1), proposal, certificates }
}

/// Returns whether consensus accepts the certificates, and whether the evidence verifier does. The two checks
/// share no code.
fn check_with_both_verifiers(
    committee: &Committee,
    justify: &QuorumCertificate,
    entry: Option<&TimeoutCertificate>,
) -> (bool, bool) {
    let verifies = justify.clone().verify(committee).is_ok()
        && entry.is_none_or(|entry| entry.clone().verify(committee).is_ok());
    let evidence = invalid_certificate_evidence(justify, entry);
    let is_cleared = first_invalid_signature(&evidence, committee).is_none();
    let expected = (is_cleared && is_proposer_entitled(&evidence, committee))
        .then_some(EvidenceError::CertificatesVerify);
    assert_eq!(VerifiedEvidence::verify(evidence, committee).err(), expected);
    (verifies, is_cleared)
}

#[test]
fn a_certificate_is_evidence_exactly_when_consensus_rejects_it() {
    let committee = committee(4);
    let genesis = QuorumCertificate::genesis(&committee);
    let block = proposal("a", genesis.clone(), None).block;
    let sound = certificate(4, &block);
    let timeouts = [0, 2, 3].map(|sender| {
        let timeout = timeout(sender, 3, &sound);
        SignedTimeoutView { signer: timeout.sender, high_qc_view: sound.view, signature: timeout.signature }
    });
    let entry =
        TimeoutCertificate { view: View::new(3), timeouts: timeouts.to_vec(), high_qc: sound.clone() };
    let changed = |change: &dyn Fn(&mut QuorumCertificate)| {
        let mut certificate = sound.clone();
        change(&mut certificate);
        certificate
    };
    let fifth = (ReplicaIndex::new(4), Signature::from_bytes([0; 64]));
    let quorums = [
        genesis.clone(),
        sound.clone(),
        QuorumCertificate { height: Height::new(1), ..genesis.clone() },
        QuorumCertificate { block: block.id(), ..genesis.clone() },
        QuorumCertificate { signatures: sound.signatures.clone(), ..genesis.clone() },
        changed(&|certificate| certificate.signatures.clear()),
        changed(&|certificate| certificate.signatures.truncate(2)),
        changed(&|certificate| certificate.signatures.swap(0, 1)),
        changed(&|certificate| certificate.signatures[1] = certificate.signatures[0]),
        changed(&|certificate| certificate.signatures.push(fifth)),
        changed(&|certificate| certificate.signatures[2].1 = certificate.signatures[0].1),
        changed(&|certificate| certificate.height = Height::new(2)),
        changed(&|certificate| certificate.view = View::new(2)),
        changed(&|certificate| certificate.block = Digest::ZERO),
    ];
    for justify in &quorums {
        let (verifies, is_cleared) = check_with_both_verifiers(&committee, justify, None);
        assert_eq!(verifies, is_cleared, "{justify:?}");
    }
    let entries: [&dyn Fn(&mut TimeoutCertificate); 9] = [
        &|_| {},
        &|entry| entry.timeouts.truncate(2),
        &|entry| entry.timeouts.swap(0, 1),
        &|entry| entry.timeouts[1] = entry.timeouts[0],
        &|entry| entry.timeouts[2].high_qc_view = View::ZERO,
        &|entry| entry.view = View::new(4),
        &|entry| entry.high_qc = QuorumCertificate::genesis(&super::committee(4)),
        &|entry| entry.high_qc.signatures.truncate(2),
        &|entry| entry.timeouts.clear(),
    ];
    for (number, change) in entries.iter().enumerate() {
        let mut entry = entry.clone();
        change(&mut entry);
        let (verifies, is_cleared) = check_with_both_verifiers(&committee, &sound, Some(&entry));
        assert_eq!((verifies, is_cleared), (number == 0, number == 0), "entry {number}");
    }
    // The fixture's proposal bytes match the bytes that replicas sign.
    let statement = proposal_bytes(&committee, &block);
    let signed = proposal("a", genesis, None).signature;
    assert!(key(1).public().verify(&statement, &signed).is_ok());
}
