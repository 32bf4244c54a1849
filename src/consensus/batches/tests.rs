//! Tests with a submitter, a leader and a peer. Messages are delivered manually.

use proptest::{collection::vec, prelude::*};
use std::{ops::Range, sync::Arc};

use super::{
    BatchMessage,
    BatchOutput::{self, Answer, Ask, Deliver, Refuse},
    Batches, FIRST_PENALTY, LEAST_NAMED_BYTES, MAX_HELD, Outline, Run, WAIT, proposed,
};
use crate::{
    Block, Command, Message, Payload, Proposal, QuorumCertificate, Rejected,
    limits::{MAX_COMMAND_BYTES, MAX_PENDING_COMMANDS},
};
use quorate_types::{Digest, Height, Millis, ReplicaIndex, Signature, View};

const SUBMITTER: ReplicaIndex = ReplicaIndex::new(0);
const LEADER: ReplicaIndex = ReplicaIndex::new(1);
const PEER: ReplicaIndex = ReplicaIndex::new(2);
const START: Millis = Millis::ZERO;

fn commands(numbers: Range<usize>) -> Vec<Command> {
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

fn holding(me: ReplicaIndex, batches: &[Vec<Command>]) -> Batches {
    let mut replica = Batches::new(me, LEAST_NAMED_BYTES);
    batches.iter().for_each(|batch| replica.receive(START, SUBMITTER, Message::Commands(batch.clone())));
    outputs(&mut replica);
    replica
}

fn outputs(replica: &mut Batches) -> Vec<BatchOutput> {
    std::iter::from_fn(|| replica.poll_output()).collect()
}

proptest! {
    #[test]
    fn any_block_comes_out_as_it_went_in(batches in vec((0..200_usize, 0..90_usize), 0..5), pieces in vec((0..200_usize, 0..90_usize), 0..5)) {
        let of = |(first, count): (usize, usize)| commands(first..first + count);
        let batches: Vec<_> = batches.into_iter().map(of).collect();
        let whole = proposal(1, pieces.into_iter().flat_map(of).collect());
        if let Some(outline) = holding(LEADER, &batches).outline(START, PEER, &whole) {
            let mut peer = holding(PEER, &batches);
            peer.handle(START, LEADER, borsh::from_slice(&borsh::to_vec(&outline).unwrap()).unwrap());
            prop_assert_eq!(outputs(&mut peer), [Deliver(LEADER, whole)]);
        }
    }
}

#[test]
fn large_batches_are_named_once_and_a_lone_command_is_carried() {
    let mut leader = holding(LEADER, &[commands(0..500), commands(500..1000), commands(1000..1001)]);
    let whole = proposal(1, commands(7..993));
    assert!(borsh::to_vec(&leader.outline(START, PEER, &whole).unwrap()).unwrap().len() < 250);
    assert_eq!(leader.outline(START, PEER, &whole), None);
    assert_eq!(leader.outline(START, PEER, &proposal(2, commands(1000..1001))), None);
}

#[test]
fn an_outline_waits_for_its_batch_and_keeps_its_place() {
    let (first, second, mut peer) =
        (proposal(1, commands(0..9)), proposal(2, Vec::new()), holding(PEER, &[]));
    peer.handle(START, LEADER, holding(LEADER, &[commands(0..9)]).outline(START, PEER, &first).unwrap());
    peer.receive(START, LEADER, second.clone());
    assert_eq!((outputs(&mut peer), peer.next_timeout()), (Vec::new(), Some(WAIT)));
    peer.receive(WAIT, SUBMITTER, Message::Commands(commands(0..9)));
    assert_eq!(outputs(&mut peer)[1..], [Deliver(LEADER, first), Deliver(LEADER, second)]);
}

#[test]
fn a_submitter_of_two_forms_has_its_commands_carried_for_longer_each_time() {
    let (mut leader, mut peer) = (holding(LEADER, &[commands(0..9)]), holding(PEER, &[commands(0..8)]));
    let mut named_at = Vec::new();
    for view in 0..20 {
        let (now, whole) = (FIRST_PENALTY.times(view), proposal(view, commands(0..9)));
        assert!(
            leader.outline(now, SUBMITTER, &whole).is_some(),
            "the penalty applies only to the peer that lacked the batch"
        );
        let Some(outline) = leader.outline(now, PEER, &whole) else { continue };
        named_at.push(view);
        peer.handle(now, LEADER, outline);
        peer.handle_timer(now.plus(WAIT));
        let [Refuse(LEADER, Rejected::BatchMissing), Ask(LEADER, missing)] = &outputs(&mut peer)[..] else {
            panic!("the peer should request the missing batch")
        };
        (0..3).for_each(|_| leader.handle(now, PEER, missing.clone()));
        assert_eq!(outputs(&mut leader), [Answer(PEER, whole)]);
    }
    assert_eq!(named_at, [0, 1, 3, 7, 15]);
}

#[test]
fn what_is_out_of_bounds_is_refused() {
    let large = |number| Command::new([], vec![number; MAX_COMMAND_BYTES]).unwrap();
    let batches = [commands(0..500), vec![large(1)], vec![large(2)]];
    let mut peer = holding(PEER, &batches);
    let run = |at, batch: usize, first, count| Run {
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
            START,
            LEADER,
            BatchMessage::Outline(Box::new(Outline { message: proposal(1, Vec::new()), runs })),
        );
        assert_eq!(outputs(&mut peer), [Refuse(LEADER, Rejected::BatchOutOfBounds)], "{what}");
    }
    peer.receive(START, SUBMITTER, Message::Commands(batches.concat()));
    assert_eq!(outputs(&mut peer), [Refuse(SUBMITTER, Rejected::BatchOutOfBounds)]);
}

#[test]
fn batches_go_when_they_are_committed_old_or_too_many_and_few_outlines_wait() {
    let flood: Vec<_> = commands(0..MAX_PENDING_COMMANDS + 512).chunks(512).map(Vec::from).collect();
    let mut leader = holding(LEADER, &flood);
    let kept = |leader: &Batches| [0, 1, 2].map(|batch: usize| leader.store.runs(&flood[batch]).len());
    assert_eq!(kept(&leader), [0, 1, 1]);
    let whole = proposal(1, commands(512..1100));
    let (outline, mut peer) = (leader.outline(START, PEER, &whole).unwrap(), holding(PEER, &[]));
    (0..100).for_each(|_| peer.handle(START, LEADER, outline.clone()));
    assert_eq!(peer.peers[&LEADER].held.len(), MAX_HELD);
    leader.committed(START, proposed(&whole).unwrap());
    assert_eq!(kept(&leader), [0, 0, 1]);
    leader.committed(Millis::from_secs(60), proposed(&whole).unwrap());
    assert_eq!(kept(&leader), [0, 0, 0]);
}
