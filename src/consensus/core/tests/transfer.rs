//! Tests of state transfer (rule CONS-K4). A replica that is too far behind to fetch blocks, or whose state
//! has diverged, loads a certified checkpoint.

use super::{InMemoryCoreCluster, command};
use crate::{
    BlockRequest, CatchUpRequest, ChunkRequest, ConsensusRecord, Input, InputRejection, Message, Output,
    PrunedResponse, StableCheckpoint, StateSnapshot, limits::COMMITTED_BLOCKS_IN_MEMORY,
};
use quorate_types::{Height, Millis, ReplicaIndex};

const LATE_REPLICA: u16 = 3;

fn snapshot() -> StateSnapshot {
    StateSnapshot::with_chunk_size(b"the state of all who were there", 5)
        .expect("the size is within the limit")
}

/// Returns four replicas, the last of which has never been connected, and the height of the others' stable
/// checkpoint. The oldest blocks are no longer in any replica's memory.
fn cluster_with_late_replica() -> (InMemoryCoreCluster, Height) {
    let mut cluster = InMemoryCoreCluster::new(4);
    cluster.disconnected = vec![LATE_REPLICA];
    let mut number = 0;
    while cluster.cores[0].committed_height().number() <= 2 * COMMITTED_BLOCKS_IN_MEMORY as u64 {
        commit_command(&mut cluster, number);
        number += 1;
    }
    let newest = cluster.cores[..3]
        .iter()
        .map(|core| core.committed_height().number())
        .min()
        .expect("three replicas are connected");
    let height = Height::new(newest / 2 * 2);
    for index in 0..3 {
        let state = Input::StateAt { height, snapshot: snapshot().id(), installed: Height::ZERO };
        cluster.handle_input(index, state).expect("the input is accepted");
    }
    cluster.deliver_all();
    cluster.served_snapshot = Some(snapshot());
    (cluster, height)
}

/// Returns the input with which an application reports its state. The application has loaded every checkpoint
/// that consensus has installed so far.
fn state_report(
    cluster: &InMemoryCoreCluster,
    index: u16,
    height: Height,
    snapshot: &StateSnapshot,
) -> Input {
    let installed = cluster.cores[usize::from(index)].installed_height();
    Input::StateAt { height, snapshot: snapshot.id(), installed }
}

fn commit_command(cluster: &mut InMemoryCoreCluster, number: u64) {
    cluster
        .handle_input(0, Input::Submit(command(&format!("command {number}"))))
        .expect("the command queue has capacity");
    cluster.deliver_all();
    while cluster.cores[0].is_awake() {
        cluster.run_timers();
    }
}

fn connect_late_replica_and_wait(cluster: &mut InMemoryCoreCluster) {
    cluster.disconnected.clear();
    for index in 0..3 {
        cluster
            .handle_input(index, Input::PeerConnected(ReplicaIndex::new(LATE_REPLICA)))
            .expect("the input is accepted");
    }
    cluster.deliver_all();
    for _ in 0..40 {
        cluster.now = cluster.now.plus(Millis::new(500));
        for index in 0..4 {
            cluster.handle_input(index, Input::Timer).expect("a timer input never fails");
        }
        cluster.deliver_all();
    }
}

#[test]
fn a_replica_that_joins_after_blocks_were_pruned_continues_from_the_checkpoint() {
    let (mut cluster, height) = cluster_with_late_replica();
    connect_late_replica_and_wait(&mut cluster);
    assert_eq!(cluster.installed[usize::from(LATE_REPLICA)], [height]);
    assert_eq!(cluster.cores[usize::from(LATE_REPLICA)].transfer_progress(), None);
    commit_command(&mut cluster, 1_000_000);
    let tip = cluster.commits[0].last().copied();
    assert_eq!(
        cluster.commits[usize::from(LATE_REPLICA)].last().copied(),
        tip,
        "the late replica commits along with the others"
    );
    assert!(
        cluster.commits[usize::from(LATE_REPLICA)].len() < cluster.commits[0].len(),
        "the late replica skipped the first blocks"
    );
}

/// Checks the rate limit on chunk requests, which are much smaller than their responses.
#[test]
fn chunk_responses_to_a_peer_are_limited_to_its_burst_allowance() {
    let mut core = InMemoryCoreCluster::new(4).cores.swap_remove(0);
    let (now, from) = (Millis::from_secs(1), ReplicaIndex::new(LATE_REPLICA));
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
fn one_peer_reporting_pruned_blocks_starts_no_state_transfer() {
    let (mut cluster, _) = cluster_with_late_replica();
    let stable = cluster.stable[0][0].clone();
    cluster.disconnected.clear();
    cluster
        .handle_input(0, Input::PeerConnected(ReplicaIndex::new(LATE_REPLICA)))
        .expect("the input is accepted");
    // Only replica 0's messages arrive, and it responds to every request, including those sent to other
    // peers.
    let mut asked = 0;
    for _ in 0..12 {
        while let Some((from, to, message)) = cluster.in_flight.pop_front() {
            if to.as_u16() == LATE_REPLICA && from.as_u16() == 0 {
                cluster
                    .handle_input(LATE_REPLICA, Input::Message { from, message })
                    .expect("an honest message is accepted");
            } else if let (LATE_REPLICA, Message::BlockRequest(request)) = (from.as_u16(), message) {
                asked += 1;
                let from = ReplicaIndex::new(0);
                let gone = pruned_data_response(CatchUpRequest::Blocks(request), &stable);
                let taken = cluster.handle_input(LATE_REPLICA, Input::Message { from, message: gone });
                assert!(matches!(taken, Ok(()) | Err(InputRejection::Unsolicited)), "{taken:?}");
            }
        }
        cluster.now = cluster.now.plus(Millis::new(500));
        cluster.handle_input(LATE_REPLICA, Input::Timer).expect("a timer input never fails");
    }
    assert!(asked > 6, "the replica sent {asked} requests");
    assert_eq!(cluster.cores[usize::from(LATE_REPLICA)].transfer_progress(), None);
}

fn pruned_data_response(asked: CatchUpRequest, checkpoint: &StableCheckpoint) -> Message {
    Message::Gone(PrunedResponse { asked, checkpoint: checkpoint.clone() })
}

#[test]
fn a_response_that_reports_pruned_data_must_match_the_outstanding_request() {
    let (mut cluster, height) = cluster_with_late_replica();
    let stable = cluster.stable[0][0].clone();
    cluster.disconnected.clear();
    cluster
        .handle_input(0, Input::PeerConnected(ReplicaIndex::new(LATE_REPLICA)))
        .expect("the input is accepted");
    let chunks = ChunkRequest { height, root: stable.checkpoint().state.root(), first: 0 };
    let mut asked = 0;
    for _ in 0..12 {
        while let Some((from, to, message)) = cluster.in_flight.pop_front() {
            if let (LATE_REPLICA, Message::Certificates(_)) = (to.as_u16(), &message) {
                cluster
                    .handle_input(LATE_REPLICA, Input::Message { from, message })
                    .expect("an honest message is accepted");
            } else if let (LATE_REPLICA, Message::BlockRequest(request)) = (from.as_u16(), message) {
                asked += 1;
                let other = BlockRequest { above: request.above.next(), ..request };
                for wrong in [CatchUpRequest::Chunks(chunks), CatchUpRequest::Blocks(other)] {
                    let taken = cluster.handle_input(
                        LATE_REPLICA,
                        Input::Message { from: to, message: pruned_data_response(wrong, &stable) },
                    );
                    assert_eq!(taken, Err(InputRejection::Unsolicited), "{wrong:?}");
                }
            }
        }
        cluster.now = cluster.now.plus(Millis::new(500));
        cluster.handle_input(LATE_REPLICA, Input::Timer).expect("a timer input never fails");
    }
    assert!(asked > 6, "the replica sent {asked} requests");
    assert_eq!(cluster.cores[usize::from(LATE_REPLICA)].transfer_progress(), None);
}

#[test]
fn a_checkpoint_signed_by_less_than_a_quorum_starts_no_transfer() {
    let (mut cluster, _) = cluster_with_late_replica();
    let mut forged = cluster.stable[0][0].clone();
    forged.certificate.signatures.truncate(2);
    cluster.disconnected.clear();
    cluster
        .handle_input(0, Input::PeerConnected(ReplicaIndex::new(LATE_REPLICA)))
        .expect("the input is accepted");
    let mut refused = 0;
    for _ in 0..12 {
        while let Some((from, to, message)) = cluster.in_flight.pop_front() {
            if let (LATE_REPLICA, Message::Certificates(_)) = (to.as_u16(), &message) {
                cluster
                    .handle_input(LATE_REPLICA, Input::Message { from, message })
                    .expect("an honest message is accepted");
            } else if let (LATE_REPLICA, Message::BlockRequest(request)) = (from.as_u16(), message) {
                let gone = pruned_data_response(CatchUpRequest::Blocks(request), &forged);
                let taken = cluster.handle_input(LATE_REPLICA, Input::Message { from: to, message: gone });
                assert!(matches!(taken, Err(InputRejection::Certificate(_))), "{taken:?}");
                refused += 1;
            }
        }
        cluster.now = cluster.now.plus(Millis::new(500));
        cluster.handle_input(LATE_REPLICA, Input::Timer).expect("a timer input never fails");
    }
    assert!(refused > 3);
    let late = &cluster.cores[usize::from(LATE_REPLICA)];
    assert_eq!((late.transfer_progress(), late.committed_height()), (None, Height::ZERO));
}

#[test]
fn an_uncertified_newer_checkpoint_does_not_replace_the_transfer_target() {
    let (mut cluster, height) = cluster_with_late_replica();
    let stable = cluster.stable[0][0].clone();
    let mut forged = stable.clone();
    forged.certificate.checkpoint.height = Height::new(height.number() + 2);
    forged.qc.height = forged.certificate.checkpoint.height;
    cluster.disconnected.clear();
    for index in 0..3 {
        cluster
            .handle_input(index, Input::PeerConnected(ReplicaIndex::new(LATE_REPLICA)))
            .expect("the input is accepted");
    }
    let mut refused = 0;
    for _ in 0..20 {
        while let Some((from, to, message)) = cluster.in_flight.pop_front() {
            if let (LATE_REPLICA, Message::ChunkRequest(request)) = (from.as_u16(), &message) {
                let gone = pruned_data_response(CatchUpRequest::Chunks(*request), &forged);
                let taken = cluster.handle_input(LATE_REPLICA, Input::Message { from: to, message: gone });
                assert!(matches!(taken, Err(InputRejection::Certificate(_))), "{taken:?}");
                refused += 1;
            } else {
                cluster
                    .handle_input(to.as_u16(), Input::Message { from, message })
                    .expect("an honest message is accepted");
            }
        }
        cluster.now = cluster.now.plus(Millis::new(500));
        cluster.handle_input(LATE_REPLICA, Input::Timer).expect("a timer input never fails");
    }
    assert!(refused > 3);
    let target = cluster.cores[usize::from(LATE_REPLICA)].transfer_progress().map(|transfer| transfer.height);
    assert_eq!(target, Some(height));
}

#[test]
fn a_diverged_replica_downloads_the_certified_state_and_keeps_its_block_tree() {
    let (mut cluster, height) = cluster_with_late_replica();
    let wrong = state_report(&cluster, 2, Height::new(2), &snapshot());
    cluster.handle_input(2, wrong).expect("the input is accepted");
    assert!(cluster.installed.iter().all(Vec::is_empty), "a state reported for an old height is ignored");
    let next = Height::new(height.number() + 2);
    connect_late_replica_and_wait(&mut cluster);
    assert_eq!(cluster.installed[usize::from(LATE_REPLICA)], [height]);
    for number in 0..4 {
        commit_command(&mut cluster, 1_000_000 + number);
    }
    let (before, commits) = (cluster.cores[2].committed_height(), cluster.commits[2].len());
    let right =
        StateSnapshot::with_chunk_size(b"a later state of all", 5).expect("the size is within the limit");
    cluster.served_snapshot = Some(right.clone());
    for index in [0, 1, 2, LATE_REPLICA] {
        let state = if index == 2 { &snapshot() } else { &right };
        let state = state_report(&cluster, index, next, state);
        cluster.handle_input(index, state).expect("the input is accepted");
        cluster.deliver_all();
    }
    connect_late_replica_and_wait(&mut cluster);
    assert_eq!((cluster.diverged[2].len(), &cluster.installed[2]), (1, &vec![next]));
    assert_eq!((cluster.cores[2].committed_height(), cluster.commits[2].len()), (before, commits));
    let stable = cluster.cores[2].stable_checkpoint().map(StableCheckpoint::height);
    assert_eq!(stable, Some(next));
}

#[test]
fn after_a_reload_the_application_may_report_later_states_again() {
    use crate::{CommittedBlock, QuorumCertificate, checkpoints::tracker::CheckpointTracker};
    use std::sync::Arc;
    let committee = super::committee(4);
    let mut checkpoints = CheckpointTracker::new(committee.size(), 1);
    let justify = QuorumCertificate::genesis(&committee);
    let payload = crate::Payload::default();
    let view = quorate_types::View::new(1);
    let block = Arc::new(crate::Block::new(view, ReplicaIndex::new(1), justify, payload));
    let certificate = super::certificate(4, &block);
    checkpoints.record_commit(&CommittedBlock { block, certificate });
    let named = |checkpoints: &mut CheckpointTracker| {
        checkpoints.record_state(Height::new(1), snapshot().id(), checkpoints.installed_height())
    };
    assert!(named(&mut checkpoints).is_some());
    assert!(named(&mut checkpoints).is_none(), "a state is accepted only once per height");
    let before = checkpoints.installed_height();
    checkpoints.record_install(Height::new(1));
    assert!(
        checkpoints.record_state(Height::new(1), snapshot().id(), before).is_none(),
        "a report from before the reload is ignored"
    );
    assert!(named(&mut checkpoints).is_some(), "a report after the reload is accepted");
}

#[test]
fn a_state_reported_before_the_installed_checkpoint_was_loaded_is_not_signed() {
    let (mut cluster, height) = cluster_with_late_replica();
    connect_late_replica_and_wait(&mut cluster);
    assert_eq!(cluster.installed[usize::from(LATE_REPLICA)], [height]);
    for number in 0..4 {
        commit_command(&mut cluster, 1_000_000 + number);
    }
    let next = Height::new(height.number() + 2);
    let signed = |cluster: &InMemoryCoreCluster| {
        let own = |record: &&ConsensusRecord| matches!(record, ConsensusRecord::CheckpointVote(_));
        cluster.journals[usize::from(LATE_REPLICA)].iter().filter(own).count()
    };
    // This report was in flight when consensus installed the checkpoint.
    let stale = Input::StateAt { height: next, snapshot: snapshot().id(), installed: Height::ZERO };
    cluster.handle_input(LATE_REPLICA, stale).expect("the input is accepted");
    assert_eq!(signed(&cluster), 0);
    let right = StateSnapshot::with_chunk_size(b"the state above", 5).expect("the size is within the limit");
    let right = state_report(&cluster, LATE_REPLICA, next, &right);
    cluster.handle_input(LATE_REPLICA, right).expect("the input is accepted");
    assert_eq!(signed(&cluster), 1);
}

#[test]
fn a_command_committed_below_the_installed_checkpoint_does_not_stay_pending() {
    let (mut cluster, _) = cluster_with_late_replica();
    connect_late_replica_and_wait(&mut cluster);
    // A late duplicate of a command that was ordered long ago. Only this replica has no record of it.
    cluster
        .handle_input(LATE_REPLICA, Input::Submit(command("command 0")))
        .expect("the command queue has capacity");
    assert_eq!(cluster.cores[usize::from(LATE_REPLICA)].pending_commands(), 1);
    let from = ReplicaIndex::new(0);
    let output = Message::Committed(vec![command("command 0").digest()]);
    for _ in 0..3 {
        cluster
            .handle_input(LATE_REPLICA, Input::Message { from, message: output.clone() })
            .expect("the commit notice is accepted");
    }
    assert_eq!(
        cluster.cores[usize::from(LATE_REPLICA)].pending_commands(),
        1,
        "a notice from one peer is not enough, because it may be faulty"
    );
    cluster.deliver_all();
    assert_eq!(
        cluster.cores[usize::from(LATE_REPLICA)].pending_commands(),
        0,
        "notices from two peers are enough, because one is honest"
    );
    assert!(!cluster.cores[usize::from(LATE_REPLICA)].is_awake());
}
