//! Tests of state transfer (rule CONS-K4). A replica that is too far behind to fetch blocks, or whose state
//! has diverged, loads a certified checkpoint.

use super::{Cluster, command};
use crate::{
    Asked, BlockRequest, ChunkRequest, Gone, Input, Message, Output, Record, Rejected, Snapshot,
    StableCheckpoint, limits::COMMITTED_BLOCKS_IN_MEMORY,
};
use quorate_types::{Height, Millis, ReplicaIndex};

const LATE: u16 = 3;

fn snapshot() -> Snapshot {
    Snapshot::cut(b"the state of all who were there", 5).expect("the size is within the limit")
}

/// Returns four replicas, the last of which has never been connected, and the height of the others' stable
/// checkpoint. The oldest blocks are no longer in any replica's memory.
fn cluster_without_the_last() -> (Cluster, Height) {
    let mut cluster = Cluster::new(4);
    cluster.cut = vec![LATE];
    let mut number = 0;
    while cluster.cores[0].committed_height().number() <= 2 * COMMITTED_BLOCKS_IN_MEMORY as u64 {
        commit(&mut cluster, number);
        number += 1;
    }
    let newest = cluster.cores[..3]
        .iter()
        .map(|core| core.committed_height().number())
        .min()
        .expect("three replicas are connected");
    let height = Height::new(newest / 2 * 2);
    for place in 0..3 {
        let state = Input::StateAt { height, snapshot: snapshot().id(), installed: Height::ZERO };
        cluster.give(place, state).expect("the input is accepted");
    }
    cluster.settle();
    cluster.served = Some(snapshot());
    (cluster, height)
}

/// Returns the input that reports a state from an application that has loaded every installed checkpoint.
fn named(cluster: &Cluster, place: u16, height: Height, snapshot: &Snapshot) -> Input {
    let installed = cluster.cores[usize::from(place)].installed();
    Input::StateAt { height, snapshot: snapshot.id(), installed }
}

fn commit(cluster: &mut Cluster, number: u64) {
    cluster
        .give(0, Input::Submit(command(&format!("command {number}"))))
        .expect("the command queue has capacity");
    cluster.settle();
    while cluster.cores[0].is_awake() {
        cluster.run_timers();
    }
}

fn connect_and_wait(cluster: &mut Cluster) {
    cluster.cut.clear();
    for place in 0..3 {
        cluster.give(place, Input::PeerConnected(ReplicaIndex::new(LATE))).expect("the input is accepted");
    }
    cluster.settle();
    for _ in 0..40 {
        cluster.now = cluster.now.plus(Millis::new(500));
        for place in 0..4 {
            cluster.give(place, Input::Timer).expect("a timer input never fails");
        }
        cluster.settle();
    }
}

#[test]
fn a_replica_that_joins_when_the_first_blocks_are_gone_begins_at_the_checkpoint_and_goes_on_from_there() {
    let (mut cluster, height) = cluster_without_the_last();
    connect_and_wait(&mut cluster);
    assert_eq!(cluster.installed[usize::from(LATE)], [height]);
    assert_eq!(cluster.cores[usize::from(LATE)].transfer(), None);
    commit(&mut cluster, 1_000_000);
    let tip = cluster.commits[0].last().copied();
    assert_eq!(
        cluster.commits[usize::from(LATE)].last().copied(),
        tip,
        "the late replica commits along with the others"
    );
    assert!(
        cluster.commits[usize::from(LATE)].len() < cluster.commits[0].len(),
        "the late replica skipped the first blocks"
    );
}

/// Checks the rate limit on chunk requests, which are much smaller than their responses.
#[test]
fn a_peer_gets_no_more_chunks_at_a_time_than_its_credit_covers() {
    let mut core = Cluster::new(4).cores.swap_remove(0);
    let (now, from) = (Millis::from_secs(1), ReplicaIndex::new(LATE));
    let mut served = 0;
    for _ in 0..1_000 {
        let request = ChunkRequest { height: Height::new(2), root: snapshot().id().root(), first: 0 };
        core.handle(now, Input::Message { from, message: Message::ChunkRequest(request) })
            .expect("the chunk request is accepted");
        while let Some(output) = core.poll_output() {
            served += u32::from(matches!(output, Output::ServeChunks { .. }));
        }
    }
    assert!((1..=8).contains(&served), "{served}");
}

#[test]
fn one_peer_that_says_blocks_are_gone_starts_no_transfer() {
    let (mut cluster, _) = cluster_without_the_last();
    let stable = cluster.stable[0][0].clone();
    cluster.cut.clear();
    cluster.give(0, Input::PeerConnected(ReplicaIndex::new(LATE))).expect("the input is accepted");
    // Only replica 0's messages arrive, and it responds to every request, including those sent to other
    // peers.
    let mut asked = 0;
    for _ in 0..12 {
        while let Some((from, to, message)) = cluster.wires.pop_front() {
            if to.place() == LATE && from.place() == 0 {
                cluster.give(LATE, Input::Message { from, message }).expect("an honest message is accepted");
            } else if let (LATE, Message::BlockRequest(request)) = (from.place(), message) {
                asked += 1;
                let from = ReplicaIndex::new(0);
                let gone = gone(Asked::Blocks(request), &stable);
                let taken = cluster.give(LATE, Input::Message { from, message: gone });
                assert!(matches!(taken, Ok(()) | Err(Rejected::Unsolicited)), "{taken:?}");
            }
        }
        cluster.now = cluster.now.plus(Millis::new(500));
        cluster.give(LATE, Input::Timer).expect("a timer input never fails");
    }
    assert!(asked > 6, "the replica sent {asked} requests");
    assert_eq!(cluster.cores[usize::from(LATE)].transfer(), None);
}

fn gone(asked: Asked, checkpoint: &StableCheckpoint) -> Message {
    Message::Gone(Gone { asked, checkpoint: checkpoint.clone() })
}

#[test]
fn that_something_is_gone_counts_only_for_what_was_asked_for() {
    let (mut cluster, height) = cluster_without_the_last();
    let stable = cluster.stable[0][0].clone();
    cluster.cut.clear();
    cluster.give(0, Input::PeerConnected(ReplicaIndex::new(LATE))).expect("the input is accepted");
    let chunks = ChunkRequest { height, root: stable.checkpoint().state.root(), first: 0 };
    let mut asked = 0;
    for _ in 0..12 {
        while let Some((from, to, message)) = cluster.wires.pop_front() {
            if let (LATE, Message::Certificates(_)) = (to.place(), &message) {
                cluster.give(LATE, Input::Message { from, message }).expect("an honest message is accepted");
            } else if let (LATE, Message::BlockRequest(request)) = (from.place(), message) {
                asked += 1;
                let other = BlockRequest { above: request.above.next(), ..request };
                for wrong in [Asked::Chunks(chunks), Asked::Blocks(other)] {
                    let taken =
                        cluster.give(LATE, Input::Message { from: to, message: gone(wrong, &stable) });
                    assert_eq!(taken, Err(Rejected::Unsolicited), "{wrong:?}");
                }
            }
        }
        cluster.now = cluster.now.plus(Millis::new(500));
        cluster.give(LATE, Input::Timer).expect("a timer input never fails");
    }
    assert!(asked > 6, "the replica sent {asked} requests");
    assert_eq!(cluster.cores[usize::from(LATE)].transfer(), None);
}

#[test]
fn a_checkpoint_that_less_than_a_quorum_signed_is_no_place_to_begin() {
    let (mut cluster, _) = cluster_without_the_last();
    let mut forged = cluster.stable[0][0].clone();
    forged.certificate.signatures.truncate(2);
    cluster.cut.clear();
    cluster.give(0, Input::PeerConnected(ReplicaIndex::new(LATE))).expect("the input is accepted");
    let mut refused = 0;
    for _ in 0..12 {
        while let Some((from, to, message)) = cluster.wires.pop_front() {
            if let (LATE, Message::Certificates(_)) = (to.place(), &message) {
                cluster.give(LATE, Input::Message { from, message }).expect("an honest message is accepted");
            } else if let (LATE, Message::BlockRequest(request)) = (from.place(), message) {
                let gone = gone(Asked::Blocks(request), &forged);
                let taken = cluster.give(LATE, Input::Message { from: to, message: gone });
                assert!(matches!(taken, Err(Rejected::Certificate(_))), "{taken:?}");
                refused += 1;
            }
        }
        cluster.now = cluster.now.plus(Millis::new(500));
        cluster.give(LATE, Input::Timer).expect("a timer input never fails");
    }
    assert!(refused > 3);
    let late = &cluster.cores[usize::from(LATE)];
    assert_eq!((late.transfer(), late.committed_height()), (None, Height::ZERO));
}

#[test]
fn a_newer_target_that_is_not_certified_takes_no_place_of_the_old_one() {
    let (mut cluster, height) = cluster_without_the_last();
    let stable = cluster.stable[0][0].clone();
    let mut forged = stable.clone();
    forged.certificate.checkpoint.height = Height::new(height.number() + 2);
    forged.qc.height = forged.certificate.checkpoint.height;
    cluster.cut.clear();
    for place in 0..3 {
        cluster.give(place, Input::PeerConnected(ReplicaIndex::new(LATE))).expect("the input is accepted");
    }
    let mut refused = 0;
    for _ in 0..20 {
        while let Some((from, to, message)) = cluster.wires.pop_front() {
            if let (LATE, Message::ChunkRequest(request)) = (from.place(), &message) {
                let gone = gone(Asked::Chunks(*request), &forged);
                let taken = cluster.give(LATE, Input::Message { from: to, message: gone });
                assert!(matches!(taken, Err(Rejected::Certificate(_))), "{taken:?}");
                refused += 1;
            } else {
                cluster
                    .give(to.place(), Input::Message { from, message })
                    .expect("an honest message is accepted");
            }
        }
        cluster.now = cluster.now.plus(Millis::new(500));
        cluster.give(LATE, Input::Timer).expect("a timer input never fails");
    }
    assert!(refused > 3);
    let target = cluster.cores[usize::from(LATE)].transfer().map(|transfer| transfer.height);
    assert_eq!(target, Some(height));
}

#[test]
fn a_replica_whose_state_went_wrong_gets_the_certified_one_and_its_tree_stays() {
    let (mut cluster, height) = cluster_without_the_last();
    let wrong = named(&cluster, 2, Height::new(2), &snapshot());
    cluster.give(2, wrong).expect("the input is accepted");
    assert!(cluster.installed.iter().all(Vec::is_empty), "a state reported for an old height is ignored");
    let next = Height::new(height.number() + 2);
    connect_and_wait(&mut cluster);
    assert_eq!(cluster.installed[usize::from(LATE)], [height]);
    for number in 0..4 {
        commit(&mut cluster, 1_000_000 + number);
    }
    let (before, commits) = (cluster.cores[2].committed_height(), cluster.commits[2].len());
    let right = Snapshot::cut(b"a later state of all", 5).expect("the size is within the limit");
    cluster.served = Some(right.clone());
    for place in [0, 1, 2, LATE] {
        let state = if place == 2 { &snapshot() } else { &right };
        let state = named(&cluster, place, next, state);
        cluster.give(place, state).expect("the input is accepted");
        cluster.settle();
    }
    connect_and_wait(&mut cluster);
    assert_eq!((cluster.diverged[2].len(), &cluster.installed[2]), (1, &vec![next]));
    assert_eq!((cluster.cores[2].committed_height(), cluster.commits[2].len()), (before, commits));
    let stable = cluster.cores[2].stable_checkpoint().map(StableCheckpoint::height);
    assert_eq!(stable, Some(next));
}

#[test]
fn after_a_reload_the_application_may_name_the_later_states_again() {
    use crate::{CommittedBlock, QuorumCertificate, checkpoints::tracker::Checkpoints};
    use std::sync::Arc;
    let committee = super::committee(4);
    let mut checkpoints = Checkpoints::new(committee.size(), 1);
    let justify = QuorumCertificate::genesis(&committee);
    let payload = crate::Payload::default();
    let view = quorate_types::View::new(1);
    let block = Arc::new(crate::Block::new(view, ReplicaIndex::new(1), justify, payload));
    let certificate = super::certificate(4, &block);
    checkpoints.committed(&CommittedBlock { block, certificate });
    let named = |checkpoints: &mut Checkpoints| {
        checkpoints.state_at(Height::new(1), snapshot().id(), checkpoints.installed())
    };
    assert!(named(&mut checkpoints).is_some());
    assert!(named(&mut checkpoints).is_none(), "a state is accepted only once per height");
    let before = checkpoints.installed();
    checkpoints.begin_at(Height::new(1));
    assert!(
        checkpoints.state_at(Height::new(1), snapshot().id(), before).is_none(),
        "a report from before the reload is ignored"
    );
    assert!(named(&mut checkpoints).is_some(), "a report after the reload is accepted");
}

#[test]
fn a_state_that_was_named_before_an_installed_one_was_taken_in_is_not_signed() {
    let (mut cluster, height) = cluster_without_the_last();
    connect_and_wait(&mut cluster);
    assert_eq!(cluster.installed[usize::from(LATE)], [height]);
    for number in 0..4 {
        commit(&mut cluster, 1_000_000 + number);
    }
    let next = Height::new(height.number() + 2);
    let signed = |cluster: &Cluster| {
        let own = |record: &&Record| matches!(record, Record::CheckpointVote(_));
        cluster.journals[usize::from(LATE)].iter().filter(own).count()
    };
    // This report was in flight when consensus installed the checkpoint.
    let stale = Input::StateAt { height: next, snapshot: snapshot().id(), installed: Height::ZERO };
    cluster.give(LATE, stale).expect("the input is accepted");
    assert_eq!(signed(&cluster), 0);
    let right = Snapshot::cut(b"the state above", 5).expect("the size is within the limit");
    let right = named(&cluster, LATE, next, &right);
    cluster.give(LATE, right).expect("the input is accepted");
    assert_eq!(signed(&cluster), 1);
}

#[test]
fn a_command_that_others_committed_below_the_own_beginning_keeps_nobody_awake_alone() {
    let (mut cluster, _) = cluster_without_the_last();
    connect_and_wait(&mut cluster);
    // A late duplicate of a command that was ordered long ago. Only this replica has no record of it.
    cluster.give(LATE, Input::Submit(command("command 0"))).expect("the command queue has capacity");
    assert_eq!(cluster.cores[usize::from(LATE)].pending_commands(), 1);
    let from = ReplicaIndex::new(0);
    let said = Message::Committed(vec![command("command 0").digest()]);
    for _ in 0..3 {
        cluster
            .give(LATE, Input::Message { from, message: said.clone() })
            .expect("the commit notice is accepted");
    }
    assert_eq!(
        cluster.cores[usize::from(LATE)].pending_commands(),
        1,
        "a notice from one peer is not enough, because it may be faulty"
    );
    cluster.settle();
    assert_eq!(
        cluster.cores[usize::from(LATE)].pending_commands(),
        0,
        "notices from two peers are enough, because one is honest"
    );
    assert!(!cluster.cores[usize::from(LATE)].is_awake());
}
