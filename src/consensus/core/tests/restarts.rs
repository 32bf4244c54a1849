//! Tests of restarts, lost journals, and a key that another process is using.

use super::*;
use crate::{ProtocolSafetyState, machine::Agreement as _};

#[test]
fn a_replica_stops_signing_when_its_own_vote_is_missing_from_its_journal() {
    let mut cluster = InMemoryCoreCluster::new(4);
    for number in 0..4 {
        cluster
            .handle_input(number, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
    }
    // The replica restarts with an empty journal, while its peers still hold its votes.
    cluster.journals[0].clear();
    cluster.restart(0);
    for peer in 1..4 {
        cluster
            .handle_input(peer, Input::PeerConnected(ReplicaIndex::new(0)))
            .expect("the input is accepted");
    }
    cluster.deliver_all();
    assert!(
        cluster.cores[0].lost_journal_view().is_some(),
        "a certificate contains a vote that is missing from the journal"
    );
    cluster.handle_input(1, Input::Submit(command("after"))).expect("the command queue has capacity");
    cluster.deliver_all();
    while cluster.cores[1].is_awake() {
        cluster.run_timers();
    }
    let signed = |record: &ConsensusRecord| {
        matches!(record, ConsensusRecord::Vote { .. } | ConsensusRecord::Timeout(_))
    };
    assert!(!cluster.journals[0].iter().any(signed), "the replica signs nothing while the others continue");
    assert_eq!(cluster.commits[1], cluster.commits[2]);
    let ProtocolSafetyState::HotStuff(restated) = cluster.cores[0].hotstuff().safety_state_to_store() else {
        panic!("expected HotStuff safety state")
    };
    assert!(restated.forgotten.is_some(), "a checkpoint record also stores the lost-journal marker");
    cluster.restart(0);
    assert!(cluster.cores[0].is_signing_disabled(), "signing stays disabled after a restart");
}

#[test]
fn an_unrecorded_own_signature_in_any_vote_or_certificate_reveals_a_lost_journal() {
    let committee = committee(4);
    let genesis = QuorumCertificate::genesis(&committee);
    let block = Block::new(View::new(1), ReplicaIndex::new(1), genesis.clone(), crate::Payload::default());
    let timeouts = [0, 1, 3].map(|sender| SignedTimeoutView {
        signer: ReplicaIndex::new(sender),
        high_qc_view: View::ZERO,
        signature: key(sender).sign(&timeout_statement(&committee, View::new(1), View::ZERO)),
    });
    let tc = TimeoutCertificate { view: View::new(1), timeouts: timeouts.to_vec(), high_qc: genesis.clone() };
    let statement = vote_statement(&committee, block.view(), block.height(), block.id());
    let vote = Vote {
        view: block.view(),
        height: block.height(),
        block: block.id(),
        voter: ReplicaIndex::new(0),
        signature: key(0).sign(&statement),
    };
    let cases = [
        (
            "a vote in a certificate",
            Message::Certificates(HighestCertificates { high_qc: certificate(4, &block), high_tc: None }),
        ),
        (
            "a timeout in a certificate",
            Message::Certificates(HighestCertificates { high_qc: genesis, high_tc: Some(tc) }),
        ),
        ("a vote forwarded by a peer", Message::Vote(vote.clone())),
    ];
    let from = ReplicaIndex::new(1);
    for (what, message) in cases {
        let mut core = CoreRecovery::new(config(4, 0)).finish();
        core.handle(Millis::ZERO, Input::Message { from, message }).expect("the signature is valid");
        assert_eq!(core.lost_journal_view(), Some(View::new(1)), "{what}");
    }
    let forged = Vote { signature: key(1).sign(&statement), ..vote };
    let mut core = CoreRecovery::new(config(4, 0)).finish();
    let refused = core.handle(Millis::ZERO, Input::Message { from, message: Message::Vote(forged) });
    assert!(
        refused.is_err() && core.lost_journal_view().is_none(),
        "a forged vote does not stop the replica from signing"
    );
}

#[test]
fn a_restart_restores_the_lock_held_at_the_last_signature() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let committee = committee(4);
    let genesis = QuorumCertificate::genesis(&committee);
    let payload = crate::Payload::new(vec![command("one")]);
    let block = Block::new(View::new(1), ReplicaIndex::new(1), genesis, payload);
    cluster.handle_input(3, Input::Submit(command("two"))).expect("the command queue has capacity");
    let certificates = HighestCertificates { high_qc: certificate(4, &block), high_tc: None };
    let from = ReplicaIndex::new(1);
    cluster
        .handle_input(3, Input::Message { from, message: Message::Certificates(certificates) })
        .expect("the message is valid");
    cluster.now = Millis::from_secs(20);
    cluster.handle_input(3, Input::Timer).expect("a timer input never fails");
    let locked = cluster.cores[3].high_qc().get().clone();
    assert_eq!(locked.view, View::new(1));
    cluster.restart(3);
    assert_eq!(cluster.cores[3].high_qc().get(), &locked);
}

#[test]
fn a_replica_whose_key_is_used_by_another_process_stops_signing_until_restarted() {
    let mut cluster = InMemoryCoreCluster::new(4);
    cluster.handle_input(0, Input::Submit(command("before"))).expect("the command queue has capacity");
    cluster.deliver_all();
    let written = cluster.journals[0].len();
    cluster.handle_input(0, Input::KeyInUse).expect("the input is accepted");
    for number in 1..6_u16 {
        cluster
            .handle_input(number % 4, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
        while cluster.cores[1].is_awake() {
            cluster.run_timers();
        }
    }
    let signed = |record: &ConsensusRecord| match record {
        ConsensusRecord::Vote { .. }
        | ConsensusRecord::Timeout(_)
        | ConsensusRecord::Proposal { .. }
        | ConsensusRecord::CheckpointVote(_) => true,
        ConsensusRecord::Block(_)
        | ConsensusRecord::Committed { .. }
        | ConsensusRecord::Forgotten(_)
        | ConsensusRecord::Pbft(_) => false,
    };
    assert!(!cluster.journals[0][written..].iter().any(signed), "the replica signs nothing");
    assert!(
        cluster.commits[1].len() > 5 && cluster.commits[0].len() > 5,
        "the others continue, and the replica follows their commits"
    );
    assert!(cluster.commits[1].starts_with(&cluster.commits[0]));
    cluster.restart(0);
    cluster.handle_input(0, Input::Submit(command("after"))).expect("the command queue has capacity");
    cluster.deliver_all();
    assert!(cluster.journals[0][written..].iter().any(signed), "the replica signs again after a restart");
}

#[test]
fn a_restarted_replica_signs_nothing_new_for_views_it_has_already_signed_in() {
    let mut cluster = InMemoryCoreCluster::new(4);
    cluster.disconnected = vec![2, 3];
    cluster.handle_input(1, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.deliver_all();
    cluster.run_timers();
    let before = cluster.journals.clone();
    for index in [0, 1] {
        cluster.restart(index);
        cluster.run_timers();
    }
    // No replica can have left the view, because two of four are not a quorum.
    for index in [0, 1] {
        let votes = |records: &[ConsensusRecord]| {
            records
                .iter()
                .filter(|record| matches!(record, ConsensusRecord::Vote { .. } | ConsensusRecord::Timeout(_)))
                .count()
        };
        assert_eq!(votes(&cluster.journals[index]), votes(&before[index]), "replica {index}");
    }
    cluster.disconnected.clear();
    cluster.run_timers();
    while cluster.cores[0].is_awake() {
        cluster.run_timers();
    }
    assert!(cluster.commits.iter().all(|commits| *commits == cluster.commits[0] && !commits.is_empty()));
}

#[test]
fn all_replicas_restart_from_their_journals_and_continue() {
    let mut cluster = InMemoryCoreCluster::new(4);
    for number in 0..3 {
        cluster
            .handle_input(number, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
    }
    let before = cluster.commits.clone();
    for index in 0..4 {
        cluster.restart(index);
    }
    assert_eq!(cluster.commits, before, "replaying the journal returns every commit again");
    cluster.handle_input(0, Input::Submit(command("after"))).expect("the command queue has capacity");
    cluster.deliver_all();
    assert!(cluster.commits.iter().all(|commits| commits.len() > before[0].len()));
}

#[test]
fn a_leader_that_crashes_right_after_its_proposal_sends_the_same_one_again() {
    // The leader of view 1 is down, so the leader of view 2 enters its view with a timeout certificate.
    let mut cluster = InMemoryCoreCluster::new(4);
    cluster.disconnected = vec![1];
    cluster.handle_input(2, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.deliver_all();
    cluster.run_timers();
    let is_own = |record: &ConsensusRecord| matches!(record, ConsensusRecord::Proposal { .. });
    let written = cluster.journals[2].iter().position(is_own).expect("replica 2 has proposed a block");
    cluster.journals[2].truncate(written + 1);
    cluster.in_flight.clear();
    cluster.restart(2);
    let again = cluster.in_flight.iter().find_map(|(from, _, message)| match message {
        Message::Proposal(proposal) => Some((*from, proposal.block.view())),
        Message::Vote(_)
        | Message::Timeout(_)
        | Message::Certificates(_)
        | Message::Commands(_)
        | Message::BlockRequest(_)
        | Message::BlockResponse(_)
        | Message::CheckpointVote(_)
        | Message::Checkpoint(_)
        | Message::Gone(_)
        | Message::ChunkRequest(_)
        | Message::Chunks(_)
        | Message::Committed(_)
        | Message::Pbft(_) => None,
    });
    assert_eq!(again, Some((ReplicaIndex::new(2), View::new(2))));
}

#[test]
fn a_replica_restarted_with_pending_work_sets_a_timer_without_any_peer_message() {
    let mut cluster = InMemoryCoreCluster::new(4);
    cluster.disconnected = vec![0, 2, 3];
    cluster.handle_input(1, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.deliver_all();
    cluster.restart(1);
    cluster.now =
        cluster.cores[1].next_timeout().expect("the replica has an uncommitted block").max(cluster.now);
    cluster.handle_input(1, Input::Timer).expect("a timer input never fails");
    assert!(cluster.cores[1].next_timeout() > Some(cluster.now), "the view timer is running");
}
