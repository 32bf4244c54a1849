//! Tests with a submitter, a leader and a peer. Messages are delivered manually.

use proptest::{collection::vec, prelude::*};
use std::{ops::Range, sync::Arc};

use super::{
    BATCH_TIMEOUT, BatchMessage,
    BatchOutput::{self, Answer, Ask, Deliver, Refuse},
    BatchTracker, CommandRun, FIRST_PENALTY, MAX_QUEUED_MESSAGES, MIN_REFERENCED_BATCH_BYTES,
    ProposalOutline, proposed_block,
};
use crate::{
    Block, Command, InputRejection, Message, Payload, Proposal, QuorumCertificate,
    limits::{MAX_COMMAND_BYTES, MAX_PENDING_COMMANDS},
};
use quorate_types::{Digest, Height, Millis, ReplicaIndex, Signature, View};

const SUBMITTER: ReplicaIndex = ReplicaIndex::new(0);
const LEADER: ReplicaIndex = ReplicaIndex::new(1);
const PEER: ReplicaIndex = ReplicaIndex::new(2);
const START_TIME: Millis = Millis::ZERO;

fn test_commands(numbers: Range<usize>) -> Vec<Command> {
    numbers.map(|number| Command::new([], number.to_le_bytes().repeat(64)).unwrap()).collect()
}

fn proposal(view: u64, commands: Vec<Command>) -> Message {
    let justify = QuorumCertificate {
        view: View::ZERO,
        height: Height::ZERO,
        block: Digest::ZERO,
        signatures: Vec::new(),
    };
    let block = Arc::new(Block::new(View::new(view), LEADER, justify, Payload::new(commands)));
    Message::Proposal(Proposal { block, entry: None, signature: Signature::from_bytes([0; 64]) })
}

fn replica_with_batches(me: ReplicaIndex, batches: &[Vec<Command>]) -> BatchTracker {
    let mut replica = BatchTracker::new(me, MIN_REFERENCED_BATCH_BYTES);
    batches.iter().for_each(|batch| replica.receive(START_TIME, SUBMITTER, Message::Commands(batch.clone())));
    drain_outputs(&mut replica);
    replica
}

fn drain_outputs(replica: &mut BatchTracker) -> Vec<BatchOutput> {
    std::iter::from_fn(|| replica.poll_output()).collect()
}

proptest! {
    #[test]
    fn any_block_round_trips_through_an_outline(batches in vec((0..200_usize, 0..90_usize), 0..5), pieces in vec((0..200_usize, 0..90_usize), 0..5)) {
        let of = |(first, count): (usize, usize)| test_commands(first..first + count);
        let batches: Vec<_> = batches.into_iter().map(of).collect();
        let whole = proposal(1, pieces.into_iter().flat_map(of).collect());
        if let Some(outline) = replica_with_batches(LEADER, &batches).outline_proposal(START_TIME, PEER, &whole) {
            let mut peer = replica_with_batches(PEER, &batches);
            peer.handle(START_TIME, LEADER, borsh::from_slice(&borsh::to_vec(&outline).unwrap()).unwrap());
            prop_assert_eq!(drain_outputs(&mut peer), [Deliver(LEADER, whole)]);
        }
    }
}

#[test]
fn large_batches_are_referenced_once_and_a_single_command_is_sent_inline() {
    let mut leader = replica_with_batches(
        LEADER,
        &[test_commands(0..500), test_commands(500..1000), test_commands(1000..1001)],
    );
    let whole = proposal(1, test_commands(7..993));
    assert!(borsh::to_vec(&leader.outline_proposal(START_TIME, PEER, &whole).unwrap()).unwrap().len() < 250);
    assert_eq!(leader.outline_proposal(START_TIME, PEER, &whole), None);
    assert_eq!(leader.outline_proposal(START_TIME, PEER, &proposal(2, test_commands(1000..1001))), None);
}

#[test]
fn a_proposal_waits_for_its_referenced_batch_and_message_order_is_preserved() {
    let (first, second, mut peer) =
        (proposal(1, test_commands(0..9)), proposal(2, Vec::new()), replica_with_batches(PEER, &[]));
    peer.handle(
        START_TIME,
        LEADER,
        replica_with_batches(LEADER, &[test_commands(0..9)])
            .outline_proposal(START_TIME, PEER, &first)
            .unwrap(),
    );
    peer.receive(START_TIME, LEADER, second.clone());
    assert_eq!((drain_outputs(&mut peer), peer.next_timeout()), (Vec::new(), Some(BATCH_TIMEOUT)));
    peer.receive(BATCH_TIMEOUT, SUBMITTER, Message::Commands(test_commands(0..9)));
    assert_eq!(drain_outputs(&mut peer)[1..], [Deliver(LEADER, first), Deliver(LEADER, second)]);
}

#[test]
fn the_penalty_doubles_for_a_submitter_that_sends_conflicting_batches() {
    let (mut leader, mut peer) = (
        replica_with_batches(LEADER, &[test_commands(0..9)]),
        replica_with_batches(PEER, &[test_commands(0..8)]),
    );
    let mut named_at = Vec::new();
    for view in 0..20 {
        let (now, whole) = (FIRST_PENALTY.times(view), proposal(view, test_commands(0..9)));
        assert!(
            leader.outline_proposal(now, SUBMITTER, &whole).is_some(),
            "the penalty applies only to the peer that lacked the batch"
        );
        let Some(outline) = leader.outline_proposal(now, PEER, &whole) else { continue };
        named_at.push(view);
        peer.handle(now, LEADER, outline);
        peer.handle_timer(now.plus(BATCH_TIMEOUT));
        let [Refuse(LEADER, InputRejection::BatchMissing), Ask(LEADER, missing)] =
            &drain_outputs(&mut peer)[..]
        else {
            panic!("the peer should request the missing batch")
        };
        (0..3).for_each(|_| leader.handle(now, PEER, missing.clone()));
        assert_eq!(drain_outputs(&mut leader), [Answer(PEER, whole)]);
    }
    assert_eq!(named_at, [0, 1, 3, 7, 15]);
}

#[test]
fn out_of_bounds_batch_references_and_oversized_batches_are_rejected() {
    let large = |number| Command::new([], vec![number; MAX_COMMAND_BYTES]).unwrap();
    let batches = [test_commands(0..500), vec![large(1)], vec![large(2)]];
    let mut peer = replica_with_batches(PEER, &batches);
    let run = |at, batch: usize, first, count| CommandRun {
        at,
        batch: Payload::new(batches[batch].clone()).digest(),
        first,
        count,
    };
    for (what, runs) in [
        ("past its batch", vec![run(0, 0, 1, 500)]),
        ("after a gap", vec![run(1, 0, 0, 5)]),
        ("overlapping", vec![run(0, 0, 0, 5), run(4, 0, 5, 5)]),
        ("too many", (0..9).map(|number| run(500 * number, 0, 0, 500)).collect()),
        ("too large", vec![run(0, 0, 0, 1), run(1, 1, 0, 1), run(2, 2, 0, 1)]),
    ] {
        peer.handle(
            START_TIME,
            LEADER,
            BatchMessage::Outline(Box::new(ProposalOutline { message: proposal(1, Vec::new()), runs })),
        );
        assert_eq!(drain_outputs(&mut peer), [Refuse(LEADER, InputRejection::BatchOutOfBounds)], "{what}");
    }
    peer.receive(START_TIME, SUBMITTER, Message::Commands(batches.concat()));
    assert_eq!(drain_outputs(&mut peer), [Refuse(SUBMITTER, InputRejection::BatchOutOfBounds)]);
}

#[test]
fn committed_expired_and_excess_batches_are_evicted_and_the_proposal_queue_is_bounded() {
    let flood: Vec<_> = test_commands(0..MAX_PENDING_COMMANDS + 512).chunks(512).map(Vec::from).collect();
    let mut leader = replica_with_batches(LEADER, &flood);
    let kept =
        |leader: &BatchTracker| [0, 1, 2].map(|batch: usize| leader.store.find_runs(&flood[batch]).len());
    assert_eq!(kept(&leader), [0, 1, 1]);
    let whole = proposal(1, test_commands(512..1100));
    let (outline, mut peer) =
        (leader.outline_proposal(START_TIME, PEER, &whole).unwrap(), replica_with_batches(PEER, &[]));
    (0..100).for_each(|_| peer.handle(START_TIME, LEADER, outline.clone()));
    assert_eq!(peer.peers[&LEADER].waiting_messages.len(), MAX_QUEUED_MESSAGES);
    leader.record_commit(START_TIME, proposed_block(&whole).unwrap());
    assert_eq!(kept(&leader), [0, 0, 1]);
    leader.record_commit(Millis::from_secs(60), proposed_block(&whole).unwrap());
    assert_eq!(kept(&leader), [0, 0, 0]);
}
