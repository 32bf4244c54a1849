//! Tests of restarts, lost journals, and a key that another process is using.

use super::*;
use crate::{RestatedSafety, machine::Agreement as _};

#[test]
fn a_replica_that_sees_its_own_vote_and_has_no_record_of_it_signs_nothing_any_more() {
    let mut cluster = Cluster::new(4);
    for number in 0..4 {
        cluster
            .give(number, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.settle();
    }
    // The replica restarts with an empty journal, while its peers still hold its votes.
    cluster.journals[0].clear();
    cluster.restart(0);
    for peer in 1..4 {
        cluster.give(peer, Input::PeerConnected(ReplicaIndex::new(0))).expect("the input is accepted");
    }
    cluster.settle();
    assert!(
        cluster.cores[0].forgotten().is_some(),
        "a certificate contains a vote that is missing from the journal"
    );
    cluster.give(1, Input::Submit(command("after"))).expect("the command queue has capacity");
    cluster.settle();
    while cluster.cores[1].is_awake() {
        cluster.run_timers();
    }
    let signed = |record: &Record| matches!(record, Record::Vote { .. } | Record::Timeout(_));
    assert!(!cluster.journals[0].iter().any(signed), "the replica signs nothing while the others continue");
    assert_eq!(cluster.commits[1], cluster.commits[2]);
    let RestatedSafety::HotStuff(restated) = cluster.cores[0].hotstuff().restate() else {
        panic!("expected HotStuff safety state")
    };
    assert!(restated.forgotten.is_some(), "a checkpoint record also stores the lost-journal marker");
    cluster.restart(0);
    assert!(cluster.cores[0].is_silent(), "signing stays disabled after a restart");
}

#[test]
fn any_certificate_or_vote_with_an_own_signature_that_no_record_knows_shows_that_the_journal_is_lost() {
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
            Message::Certificates(Certificates { high_qc: certificate(4, &block), high_tc: None }),
        ),
        (
            "a timeout in a certificate",
            Message::Certificates(Certificates { high_qc: genesis, high_tc: Some(tc) }),
        ),
        ("a vote forwarded by a peer", Message::Vote(vote.clone())),
    ];
    let from = ReplicaIndex::new(1);
    for (what, message) in cases {
        let mut core = Recovery::new(config(4, 0)).finish();
        core.handle(Millis::ZERO, Input::Message { from, message }).expect("the signature is valid");
        assert_eq!(core.forgotten(), Some(View::new(1)), "{what}");
    }
    let forged = Vote { signature: key(1).sign(&statement), ..vote };
    let mut core = Recovery::new(config(4, 0)).finish();
    let refused = core.handle(Millis::ZERO, Input::Message { from, message: Message::Vote(forged) });
    assert!(
        refused.is_err() && core.forgotten().is_none(),
        "a forged vote does not stop the replica from signing"
    );
}

#[test]
fn the_lock_is_as_high_after_a_restart_as_it_was_when_the_replica_last_signed() {
    let mut cluster = Cluster::new(4);
    let committee = committee(4);
    let genesis = QuorumCertificate::genesis(&committee);
    let payload = crate::Payload::new(vec![command("one")]);
    let block = Block::new(View::new(1), ReplicaIndex::new(1), genesis, payload);
    cluster.give(3, Input::Submit(command("two"))).expect("the command queue has capacity");
    let certificates = Certificates { high_qc: certificate(4, &block), high_tc: None };
    let from = ReplicaIndex::new(1);
    cluster
        .give(3, Input::Message { from, message: Message::Certificates(certificates) })
        .expect("the message is valid");
    cluster.now = Millis::from_secs(20);
    cluster.give(3, Input::Timer).expect("a timer input never fails");
    let locked = cluster.cores[3].high_qc().get().clone();
    assert_eq!(locked.view, View::new(1));
    cluster.restart(3);
    assert_eq!(cluster.cores[3].high_qc().get(), &locked);
}

#[test]
fn a_replica_whose_key_another_process_has_signs_nothing_until_it_is_started_again() {
    let mut cluster = Cluster::new(4);
    cluster.give(0, Input::Submit(command("before"))).expect("the command queue has capacity");
    cluster.settle();
    let written = cluster.journals[0].len();
    cluster.give(0, Input::KeyInUse).expect("the input is accepted");
    for number in 1..6_u16 {
        cluster
            .give(number % 4, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.settle();
        while cluster.cores[1].is_awake() {
            cluster.run_timers();
        }
    }
    let signed = |record: &Record| match record {
        Record::Vote { .. } | Record::Timeout(_) | Record::Proposal { .. } | Record::CheckpointVote(_) => {
            true
        }
        Record::Block(_) | Record::Committed { .. } | Record::Forgotten(_) | Record::Pbft(_) => false,
    };
    assert!(!cluster.journals[0][written..].iter().any(signed), "the replica signs nothing");
    assert!(
        cluster.commits[1].len() > 5 && cluster.commits[0].len() > 5,
        "the others continue, and the replica follows their commits"
    );
    assert!(cluster.commits[1].starts_with(&cluster.commits[0]));
    cluster.restart(0);
    cluster.give(0, Input::Submit(command("after"))).expect("the command queue has capacity");
    cluster.settle();
    assert!(cluster.journals[0][written..].iter().any(signed), "the replica signs again after a restart");
}

#[test]
fn a_replica_that_restarts_says_nothing_new_about_views_it_has_spoken_on() {
    let mut cluster = Cluster::new(4);
    cluster.cut = vec![2, 3];
    cluster.give(1, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.settle();
    cluster.run_timers();
    let before = cluster.journals.clone();
    for place in [0, 1] {
        cluster.restart(place);
        cluster.run_timers();
    }
    // No replica can have left the view, because two of four are not a quorum.
    for place in [0, 1] {
        let votes = |records: &[Record]| {
            records.iter().filter(|record| matches!(record, Record::Vote { .. } | Record::Timeout(_))).count()
        };
        assert_eq!(votes(&cluster.journals[place]), votes(&before[place]), "replica {place}");
    }
    cluster.cut.clear();
    cluster.run_timers();
    while cluster.cores[0].is_awake() {
        cluster.run_timers();
    }
    assert!(cluster.commits.iter().all(|commits| *commits == cluster.commits[0] && !commits.is_empty()));
}

#[test]
fn all_replicas_restart_from_their_journals_and_go_on() {
    let mut cluster = Cluster::new(4);
    for number in 0..3 {
        cluster
            .give(number, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.settle();
    }
    let before = cluster.commits.clone();
    for place in 0..4 {
        cluster.restart(place);
    }
    assert_eq!(cluster.commits, before, "replaying the journal returns every commit again");
    cluster.give(0, Input::Submit(command("after"))).expect("the command queue has capacity");
    cluster.settle();
    assert!(cluster.commits.iter().all(|commits| commits.len() > before[0].len()));
}

#[test]
fn a_leader_that_crashes_right_after_its_proposal_sends_the_same_one_again() {
    // The leader of view 1 is down, so the leader of view 2 enters its view with a timeout certificate.
    let mut cluster = Cluster::new(4);
    cluster.cut = vec![1];
    cluster.give(2, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.settle();
    cluster.run_timers();
    let is_own = |record: &Record| matches!(record, Record::Proposal { .. });
    let written = cluster.journals[2].iter().position(is_own).expect("replica 2 has proposed a block");
    cluster.journals[2].truncate(written + 1);
    cluster.wires.clear();
    cluster.restart(2);
    let again = cluster.wires.iter().find_map(|(from, _, message)| match message {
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
fn a_replica_that_restarts_with_unfinished_work_asks_for_its_timer_though_no_peer_speaks() {
    let mut cluster = Cluster::new(4);
    cluster.cut = vec![0, 2, 3];
    cluster.give(1, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.settle();
    cluster.restart(1);
    cluster.now =
        cluster.cores[1].next_timeout().expect("the replica has an uncommitted block").max(cluster.now);
    cluster.give(1, Input::Timer).expect("a timer input never fails");
    assert!(cluster.cores[1].next_timeout() > Some(cluster.now), "the view timer is running");
}
