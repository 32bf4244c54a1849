//! Tests of checkpoint votes, stable checkpoints and divergence (rules CONS-K1 and CONS-K2).

use super::{InMemoryCoreCluster, command, committee, key};
use crate::{
    Checkpoint, CheckpointVote, ConsensusRecord, Input, InputRejection, Message, Output, SnapshotId,
    StateSnapshot, Verified,
    checkpoints::{checkpoint::checkpoint_statement, tracker::CheckpointTracker},
    limits::{
        CHECKPOINT_RESEND_INTERVAL, MAX_CHECKPOINT_RESENDS, MAX_FETCHED_BLOCKS, MAX_WAITING_BLOCKS,
        MIN_CHECKPOINT_INTERVAL,
    },
};
use quorate_types::{Digest, Height, Millis, ReplicaIndex, View};

/// The height of the first checkpoint, which equals the checkpoint interval in these tests.
const CHECKPOINT_HEIGHT: Height = Height::new(2);

fn snapshot_id_of(text: &str) -> SnapshotId {
    StateSnapshot::from_bytes(text.as_bytes()).expect("the size is within the limit").id()
}

/// Returns the input with which an application reports its state at `height`. The application has never
/// loaded a checkpoint.
fn state_report_at(height: Height, text: &str) -> Input {
    Input::StateAt { height, snapshot: snapshot_id_of(text), installed: Height::ZERO }
}

/// Returns four replicas that have committed past the first checkpoint height.
fn cluster_past_first_checkpoint() -> InMemoryCoreCluster {
    let mut cluster = InMemoryCoreCluster::new(4);
    for number in 0..4 {
        cluster
            .handle_input(number, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
    }
    assert!(cluster.cores.iter().all(|core| core.committed_height() >= CHECKPOINT_HEIGHT));
    cluster
}

fn report_state(cluster: &mut InMemoryCoreCluster, index: u16, text: &str) {
    cluster.handle_input(index, state_report_at(CHECKPOINT_HEIGHT, text)).expect("the input is accepted");
}

fn checkpoint_votes<'a>(cluster: &'a InMemoryCoreCluster, index: usize) -> Vec<&'a CheckpointVote> {
    let own = |record: &'a ConsensusRecord| match record {
        ConsensusRecord::CheckpointVote(vote) => Some(vote),
        ConsensusRecord::Block(_)
        | ConsensusRecord::Proposal { .. }
        | ConsensusRecord::Vote { .. }
        | ConsensusRecord::Timeout(_)
        | ConsensusRecord::Forgotten(_)
        | ConsensusRecord::Committed { .. }
        | ConsensusRecord::Pbft(_) => None,
    };
    cluster.journals[index].iter().filter_map(own).collect()
}

#[test]
fn a_state_reported_by_a_quorum_becomes_a_stable_checkpoint_at_each_signer() {
    let mut cluster = cluster_past_first_checkpoint();
    for index in 0..3 {
        assert!(cluster.stable.iter().all(Vec::is_empty), "no quorum has reported the state yet");
        report_state(&mut cluster, index, "state");
        cluster.deliver_all();
    }
    for index in 0..3 {
        let [stable] = cluster.stable[index].as_slice() else { panic!("replica {index}") };
        assert_eq!(
            (stable.height(), stable.checkpoint().state),
            (CHECKPOINT_HEIGHT, snapshot_id_of("state"))
        );
        assert_eq!(stable.checkpoint().block, cluster.commits[index][1]);
        assert!(stable.clone().verify(&committee(4)).is_ok());
    }
    assert!(cluster.stable[3].is_empty(), "replica 3 has not reported its state yet");
    report_state(&mut cluster, 3, "state");
    assert_eq!(cluster.stable[3].len(), 1, "replica 3 already had the certificate");
}

#[test]
fn a_replica_whose_state_differs_from_the_certified_one_has_diverged() {
    let mut cluster = cluster_past_first_checkpoint();
    for index in 0..4 {
        report_state(&mut cluster, index, if index == 2 { "other" } else { "state" });
    }
    cluster.deliver_all();
    assert!(cluster.stable[2].is_empty());
    let [certified] = cluster.diverged[2].as_slice() else { panic!("{:?}", cluster.diverged) };
    assert_eq!(certified.checkpoint().state, snapshot_id_of("state"));
    assert!([0, 1, 3].iter().all(|index| cluster.diverged[*index].is_empty()));
    cluster.handle_input(2, Input::Submit(command("after"))).expect("the command queue has capacity");
    cluster.deliver_all();
    assert!(
        cluster.commits.iter().all(|commits| *commits == cluster.commits[0]),
        "the diverged replica keeps voting"
    );
}

#[test]
fn no_state_is_certified_when_the_replicas_split_evenly() {
    let mut cluster = cluster_past_first_checkpoint();
    for (index, text) in [(0, "state"), (1, "state"), (2, "other"), (3, "other")] {
        report_state(&mut cluster, index, text);
    }
    cluster.deliver_all();
    assert!(cluster.stable.iter().chain(&cluster.diverged).all(Vec::is_empty));
}

#[test]
fn a_checkpoint_vote_is_persisted_before_it_is_sent_and_is_signed_only_once() {
    let mut cluster = cluster_past_first_checkpoint();
    let input = |text| state_report_at(CHECKPOINT_HEIGHT, text);
    cluster.cores[0].handle(Millis::ZERO, input("state")).expect("the input is accepted");
    let first = cluster.cores[0].poll_output();
    let Some(Output::Persist(ConsensusRecord::CheckpointVote(vote))) = first.clone() else {
        panic!("{first:?}")
    };
    let then = cluster.cores[0].poll_output();
    assert_eq!(then, Some(Output::Broadcast(Message::CheckpointVote(vote.clone()))));
    cluster.handle_input(0, input("other")).expect("the input is accepted");
    assert!(checkpoint_votes(&cluster, 0).is_empty(), "no second checkpoint vote is signed");
    cluster.journals[0].push(ConsensusRecord::CheckpointVote(vote.clone()));
    cluster.restart(0);
    cluster.handle_input(0, input("other")).expect("the input is accepted");
    assert_eq!(checkpoint_votes(&cluster, 0), [&vote], "no second checkpoint vote is signed after a restart");
}

#[test]
fn a_state_at_a_height_without_a_checkpoint_is_not_signed() {
    let mut cluster = cluster_past_first_checkpoint();
    let committed = cluster.cores[0].committed_height();
    for height in [Height::ZERO, Height::new(1), Height::new(3), Height::new(committed.number() + 2)] {
        cluster.handle_input(0, state_report_at(height, "state")).expect("the input is accepted");
    }
    assert!(checkpoint_votes(&cluster, 0).is_empty());
}

#[test]
fn a_peer_that_connects_later_is_sent_the_newest_checkpoint_and_checkpoint_votes() {
    let mut cluster = cluster_past_first_checkpoint();
    cluster.disconnected = vec![3];
    for index in 0..3 {
        report_state(&mut cluster, index, "state");
    }
    cluster.deliver_all();
    cluster.restart(1);
    cluster.disconnected.clear();
    report_state(&mut cluster, 3, "state");
    cluster.in_flight.clear();
    cluster.handle_input(1, Input::PeerConnected(ReplicaIndex::new(3))).expect("the input is accepted");
    cluster.deliver_all();
    assert!(cluster.stable[3].is_empty(), "a restarted replica has only its own checkpoint vote");
    cluster.handle_input(0, Input::PeerConnected(ReplicaIndex::new(3))).expect("the input is accepted");
    cluster.deliver_all();
    assert_eq!(cluster.stable[3].len(), 1);
}

fn signed_checkpoint_vote(index: u16, text: &str) -> CheckpointVote {
    let checkpoint = Checkpoint {
        height: CHECKPOINT_HEIGHT,
        view: View::new(2),
        block: Digest::of(b"block"),
        state: snapshot_id_of(text),
    };
    let signature = key(index).sign(&checkpoint_statement(&committee(4), &checkpoint));
    CheckpointVote { checkpoint, voter: ReplicaIndex::new(index), signature }
}

#[test]
fn conflicting_and_forged_checkpoint_votes_are_rejected() {
    let mut cluster = cluster_past_first_checkpoint();
    let from = ReplicaIndex::new(1);
    let mut give =
        |vote| cluster.handle_input(0, Input::Message { from, message: Message::CheckpointVote(vote) });
    let forged = CheckpointVote { voter: ReplicaIndex::new(2), ..signed_checkpoint_vote(1, "state") };
    assert!(matches!(give(forged), Err(InputRejection::Certificate(_))));
    let in_its_name = CheckpointVote { voter: ReplicaIndex::new(0), ..signed_checkpoint_vote(1, "state") };
    assert!(matches!(give(in_its_name), Err(InputRejection::Certificate(_))));
    give(signed_checkpoint_vote(1, "state")).expect("the first vote is accepted");
    give(signed_checkpoint_vote(1, "state")).expect("an identical vote is accepted");
    assert_eq!(give(signed_checkpoint_vote(1, "other")), Err(InputRejection::SecondCheckpoint));
    assert_eq!(
        cluster.cores[0].lost_journal_view(),
        None,
        "a forged vote does not stop the replica from signing"
    );
}

#[test]
fn a_replica_stops_signing_when_its_own_checkpoint_vote_is_missing_from_its_journal() {
    let mut cluster = cluster_past_first_checkpoint();
    let message = Message::CheckpointVote(signed_checkpoint_vote(0, "state"));
    cluster
        .handle_input(0, Input::Message { from: ReplicaIndex::new(1), message })
        .expect("the signature is valid");
    assert!(cluster.cores[0].lost_journal_view().is_some());
    report_state(&mut cluster, 0, "state");
    assert!(checkpoint_votes(&cluster, 0).is_empty());
}

#[test]
fn pending_checkpoint_votes_and_certificates_are_bounded() {
    use crate::{
        Verified,
        checkpoints::tracker::CheckpointTracker,
        limits::{KEPT_CHECKPOINT_VOTES, MAX_OPEN_CHECKPOINTS},
    };
    let mut checkpoints = CheckpointTracker::new(committee(4).size(), 2);
    for number in 1..1_000 {
        for index in 0..4 {
            let mut vote = signed_checkpoint_vote(index, "state");
            vote.checkpoint.height = Height::new(2 * number);
            if checkpoints.is_new_vote(&vote) {
                checkpoints.count_vote(Verified::new_unchecked(vote));
            }
        }
    }
    let (due, votes, certificates) = checkpoints.stored_counts();
    assert_eq!((due, votes, certificates), (0, 4 * KEPT_CHECKPOINT_VOTES, MAX_OPEN_CHECKPOINTS));
}

/// Advances the clock by the checkpoint resend interval, and delivers the resulting messages.
fn advance_by_resend_interval(cluster: &mut InMemoryCoreCluster) {
    cluster.now = cluster.now.plus(CHECKPOINT_RESEND_INTERVAL);
    for index in 0..4 {
        cluster.handle_input(index, Input::Timer).expect("a timer input never fails");
    }
    cluster.deliver_all();
}

#[test]
fn lost_checkpoint_votes_are_resent_until_there_is_a_certificate() {
    // Either all votes are lost, or only those of and to replica 3. In that case its peers send it the
    // certificate.
    for everybody in [true, false] {
        let mut cluster = cluster_past_first_checkpoint();
        cluster.disconnected = if everybody { vec![0, 1, 2, 3] } else { vec![3] };
        for index in 0..4 {
            report_state(&mut cluster, index, "state");
        }
        cluster.deliver_all();
        cluster.disconnected.clear();
        assert!(cluster.stable[3].is_empty());
        assert!(cluster.cores[3].next_timeout().is_some(), "replica 3 is waiting for the certificate");
        for _ in 0..2 {
            advance_by_resend_interval(&mut cluster);
        }
        for (index, stable) in cluster.stable.iter().enumerate() {
            assert_eq!(stable.len(), 1, "replica {index}");
        }
        assert!(
            cluster.cores.iter().all(|core| core.next_timeout().is_none()),
            "all replicas are idle afterwards"
        );
        assert!(
            (0..4).all(|index| checkpoint_votes(&cluster, index).len() == 1),
            "each replica resent the same vote"
        );
    }
}

#[test]
fn a_checkpoint_vote_left_unsent_by_a_crash_is_sent_before_votes_for_later_heights() {
    let mut cluster = cluster_past_first_checkpoint();
    report_state(&mut cluster, 0, "state");
    cluster.in_flight.clear();
    cluster.restart(0);
    cluster.handle_input(0, state_report_at(Height::new(4), "later")).expect("the input is accepted");
    let output =
        cluster.in_flight.iter().filter(|(_, to, _)| to.as_u16() == 1).filter_map(|(_, _, message)| {
            let Message::CheckpointVote(vote) = message else { return None };
            Some(vote.checkpoint.height.number())
        });
    assert_eq!(output.collect::<Vec<_>>(), [2, 4]);
}

#[test]
fn a_checkpoint_vote_is_resent_a_limited_number_of_times() {
    let mut cluster = cluster_past_first_checkpoint();
    report_state(&mut cluster, 3, "state");
    cluster.deliver_all();
    let mut sent = 0;
    for _ in 0..MAX_CHECKPOINT_RESENDS + 3 {
        cluster.now = cluster.now.plus(CHECKPOINT_RESEND_INTERVAL);
        cluster.handle_input(3, Input::Timer).expect("a timer input never fails");
        let says = |message: &Message| matches!(message, Message::CheckpointVote(_));
        sent += cluster.in_flight.iter().filter(|(_, _, message)| says(message)).count();
        cluster.in_flight.clear();
    }
    assert_eq!(sent, 3 * MAX_CHECKPOINT_RESENDS as usize, "each resend goes to three peers");
    assert_eq!(cluster.cores[3].next_timeout(), None);
}

#[test]
fn a_late_vote_for_a_stable_checkpoint_is_answered_only_when_repeated() {
    let mut cluster = cluster_past_first_checkpoint();
    for index in 0..3 {
        report_state(&mut cluster, index, "state");
    }
    cluster.deliver_all();
    report_state(&mut cluster, 3, "state");
    let output = |message: &Message| matches!(message, Message::CheckpointVote(_));
    let message = cluster
        .in_flight
        .drain(..)
        .map(|(_, _, message)| message)
        .find(output)
        .expect("replica 3 sends its checkpoint vote");
    let answers = |cluster: &mut InMemoryCoreCluster| {
        let from = ReplicaIndex::new(3);
        cluster
            .handle_input(0, Input::Message { from, message: message.clone() })
            .expect("the message is valid");
        cluster
            .in_flight
            .drain(..)
            .filter(|(_, _, message)| matches!(message, Message::Checkpoint(_)))
            .count()
    };
    assert_eq!(answers(&mut cluster), 0, "a first late vote is normal and gets no response");
    assert_eq!(answers(&mut cluster), 1, "a repeated vote shows that the peer lacks the certificate");
    assert_eq!(answers(&mut cluster), 0, "responses are rate limited");
}

#[test]
fn a_diverged_replica_whose_state_matches_again_must_reload_that_checkpoint() {
    let mut cluster = cluster_past_first_checkpoint();
    for number in 4..12 {
        cluster
            .handle_input(number % 4, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
    }
    let name = |cluster: &mut InMemoryCoreCluster,
                height: u64,
                text: &dyn Fn(u16) -> &'static str,
                installed: u64| {
        for index in 0..4 {
            let installed = Height::new(if index == 2 { installed } else { 0 });
            let snapshot = snapshot_id_of(text(index));
            let input = Input::StateAt { height: Height::new(height), snapshot, installed };
            cluster.handle_input(index, input).expect("the input is accepted");
        }
        cluster.deliver_all();
    };
    name(&mut cluster, 2, &|index| if index == 2 { "other" } else { "state" }, 0);
    assert_eq!((cluster.diverged[2].len(), cluster.reloads[2].len()), (1, 0));
    name(&mut cluster, 4, &|_| "later", 0);
    assert_eq!(cluster.reloads[2], [Height::new(4)]);
    assert_eq!(
        cluster.cores[2].transfer_progress(),
        None,
        "no transfer is needed, because the replica's journal has the state"
    );
    // The driver did not reload, so the next checkpoint requests it again.
    name(&mut cluster, 6, &|_| "later still", 0);
    assert_eq!(cluster.reloads[2], [4, 6].map(Height::new));
    cluster.handle_input(2, Input::Reloaded(Height::new(6))).expect("the input is accepted");
    name(&mut cluster, 8, &|_| "newest", 6);
    assert_eq!(cluster.reloads[2].len(), 2, "no more reloads are requested after one succeeds");
    assert_eq!(cluster.stable[2].len(), 3);
    assert!([0, 1, 3].iter().all(|index| cluster.reloads[*index].is_empty()));
}

/// Returns how many of ten checkpoints three replicas certify when the third one's application always lags by
/// `behind` blocks.
fn count_certified_checkpoints(interval: u64, behind: u64) -> usize {
    let mut here = CheckpointTracker::new(committee(4).size(), interval);
    for newest in 1..=10 * interval + behind {
        for (voter, behind) in [(0, 0), (1, 0), (2, behind)] {
            let height = Height::new(newest.saturating_sub(behind));
            if height == Height::ZERO || !height.number().is_multiple_of(interval) {
                continue;
            }
            let (view, block) = (View::new(height.number()), Digest::ZERO);
            let checkpoint = Checkpoint { height, view, block, state: snapshot_id_of("equal") };
            let signature = key(voter).sign(&checkpoint_statement(&committee(4), &checkpoint));
            let vote = CheckpointVote { checkpoint, voter: ReplicaIndex::new(voter), signature };
            if here.is_new_vote(&vote) {
                here.count_vote(Verified::new_unchecked(vote));
            }
        }
    }
    here.stored_counts().2
}

/// Tests the minimum checkpoint interval (rule CONS-K2).
#[test]
fn two_checkpoint_intervals_must_exceed_the_lag_of_a_slow_application() {
    let steady = MAX_WAITING_BLOCKS as u64;
    let most = steady + MAX_FETCHED_BLOCKS as u64 - 1;
    let cases = [
        (steady / 2, steady, 0),
        (MIN_CHECKPOINT_INTERVAL, steady, 10),
        (MIN_CHECKPOINT_INTERVAL, most, 10),
        (MIN_CHECKPOINT_INTERVAL - 1, most, 0),
    ];
    for (interval, behind, certified) in cases {
        assert_eq!(
            count_certified_checkpoints(interval, behind),
            certified,
            "interval {interval}, lag {behind}"
        );
    }
}

/// Tests rule CONS-K3. Journal segments before a checkpoint record get deleted, so a block that is stored
/// only in those segments must be persisted again before it is used.
#[test]
fn a_block_missing_from_the_newest_checkpoint_record_is_persisted_again() {
    let mut cluster = cluster_past_first_checkpoint();
    (0..4).for_each(|index| report_state(&mut cluster, index, "state"));
    cluster.deliver_all();
    let mut recovery = crate::CoreRecovery::new(super::config(4, 0));
    recovery
        .replay_record(ConsensusRecord::Block(std::sync::Arc::clone(&cluster.committed[0][2].block)))
        .expect("any block may be stored");
    let safety = crate::machine::Agreement::safety_state_to_store(
        crate::CoreRecovery::new(super::config(4, 0)).finish().hotstuff(),
    );
    let base = crate::storage::checkpoint_record::RecoveredCheckpointRecord {
        checkpoint: cluster.stable[0][0].clone(),
        blocks: Vec::new(),
        safety,
    };
    recovery.replay_checkpoint_record(base).expect("the checkpoint record is complete");
    let first = recovery.finish().poll_output();
    assert!(
        matches!(first, Some(Output::Persist(ConsensusRecord::Block(block))) if block == cluster.committed[0][2].block)
    );
}
