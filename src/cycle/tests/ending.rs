//! Tests of how a party that missed the end of an epoch verifies it.

use std::sync::Arc;

use super::{Cluster, FIRST, backlog, genesis};
use crate::{Cycle, CycleConfig, Ending, EndingError};
use quorate_consensus::{Base, Checkpoint, Snapshot, StableCheckpoint};
use quorate_documents::{
    fixtures::{next_root, owner_keys, replica_keys, root, seal},
    root::{ROOT_TYPE, Recovery, Root, RootError, VerifiedRoot},
};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{Millis, ReplicaIndex, SecretKey};

fn first() -> VerifiedRoot {
    let first = Root { genesis: genesis().digest(), ..root() };
    VerifiedRoot::first(&seal(ROOT_TYPE, first.to_bytes(), &owner_keys())).expect("all owners have signed")
}

/// Returns a successor of the first root that expires `days` days later than the first root.
fn next(days: u64) -> Root {
    let before = first();
    let (cluster, genesis) = (before.committee().cluster(), before.root().genesis);
    let not_after = before.root().not_after.plus(Millis::from_secs(days * 24 * 3600));
    Root { cluster, prev: cluster, genesis, not_after, ..next_root() }
}

/// Commits the root `next`. Returns the cluster and a checkpoint record of its final state, signed by
/// `signers`.
fn ended(next: &Root, signers: &[SecretKey]) -> (Cluster, Base) {
    let committee = first().committee().clone();
    let mut cluster = Cluster::in_epoch(&genesis(), committee);
    cluster.report(FIRST, |_| backlog(2));
    let envelope = seal(ROOT_TYPE, next.to_bytes(), &[owner_keys(), replica_keys()].concat());
    cluster.said[0].submitted.push(ControlCommand::Root { envelope }.encode());
    cluster.order();
    let base = base(&cluster, signers);
    (cluster, base)
}

fn base(cluster: &Cluster, signers: &[SecretKey]) -> Base {
    let snapshot = cluster.cycles[0].snapshot_in_chunks().expect("it is small");
    let tip = &cluster.tip;
    let checkpoint =
        Checkpoint { height: tip.height, view: tip.view, block: tip.block, state: snapshot.id() };
    Base { checkpoint: StableCheckpoint::signed(&cluster.committee, checkpoint, signers), snapshot }
}

#[test]
fn whoever_trusts_a_root_is_led_to_the_one_that_took_effect() {
    let (cluster, base) = ended(&next(0), &replica_keys()[..3]);
    let bytes = borsh::to_vec(&Ending::of(&base).expect("the checkpoint ends the epoch")).expect("in memory");
    let ending: Ending = borsh::from_slice(&bytes).expect("it was written");
    let root = ending.verify(&first()).expect("a quorum has certified it");
    assert_eq!(root.root(), &next(0));
    let origin = root.committee().origin().expect("the epoch has an initial state");
    assert_eq!(origin.height, cluster.tip.height);

    // Every replica starts the next epoch from that same state.
    let begin = |place: u16| {
        let mut cycle = Cycle::new(CycleConfig {
            former: vec![Arc::new(first())],
            genesis: genesis(),
            committee: Arc::new(root.committee().clone()),
            operators: root.operators().clone(),
            me: ReplicaIndex::new(place),
            key: replica_keys()[usize::from(place)].clone(),
        })
        .expect("the genesis is valid");
        cycle
            .install(&cluster.cycles[usize::from(place)].snapshot())
            .expect("this is the previous epoch's final state");
        cycle
    };
    let (one, other) = (begin(0), begin(3));
    assert_eq!(one.root(), other.root());
    assert_eq!(one.state().now(), cluster.cycles[0].state().now());
    assert_eq!(one.state().next_root(), None);
}

#[test]
fn a_root_that_did_not_take_effect_leads_nowhere_though_all_owners_signed_it() {
    let (_, base_of_one) = ended(&next(0), &replica_keys()[..3]);
    let (_, base_of_other) = ended(&next(1), &replica_keys()[..3]);
    // Combine the certificate from one ending with the root from the other.
    let mixed = Base { snapshot: base_of_other.snapshot, ..base_of_one };
    assert_eq!(
        Ending::of(&mixed).expect("the proof is well-formed").verify(&first()),
        Err(EndingError::NotAnEnd)
    );

    let (_, by_two) = ended(&next(0), &replica_keys()[..2]);
    let refused = Ending::of(&by_two).expect("the proof is well-formed").verify(&first());
    assert!(matches!(refused, Err(EndingError::NotCertified { .. })), "{refused:?}");

    // Even a quorum of replicas cannot appoint a committee. Only the owners can.
    let forged = seal(ROOT_TYPE, next(0).to_bytes(), &owner_keys()[..2]);
    let chunk = [b"quorate end\0".to_vec(), borsh::to_vec(&forged).expect("in memory")].concat();
    let snapshot = Snapshot::of_chunks(vec![chunk.into()]).expect("it is small");
    let checkpoint = Checkpoint { state: snapshot.id(), ..*by_two.checkpoint.checkpoint() };
    let committee = first().committee().clone();
    let base =
        Base { checkpoint: StableCheckpoint::signed(&committee, checkpoint, &replica_keys()), snapshot };
    let refused = Ending::of(&base).expect("the proof is well-formed").verify(&first());
    assert!(matches!(refused, Err(EndingError::Root(RootError::TooFewOwners { .. }))), "{refused:?}");
}

#[test]
fn a_checkpoint_within_an_epoch_is_no_ending() {
    let mut cluster = Cluster::in_epoch(&genesis(), first().committee().clone());
    cluster.report(FIRST, |_| backlog(2));
    assert_eq!(Ending::of(&base(&cluster, &replica_keys())), None);
}

#[test]
fn after_a_lost_quorum_the_owners_root_leads_on_from_the_newest_state_that_is_left() {
    // Also cover the case where the end was committed but no quorum remains to certify it.
    let (ended, _) = ended(&next(0), &replica_keys());
    let mut going_on = Cluster::in_epoch(&genesis(), first().committee().clone());
    going_on.report(FIRST, |_| backlog(2));
    for cluster in [&ended, &going_on] {
        let left = &cluster.cycles[0];
        let state = left.snapshot_in_chunks().expect("it is small").id();
        let recovery = Recovery {
            height: cluster.tip.height,
            state: state.root(),
            chunks: state.chunks(),
            bytes: state.bytes(),
        };
        let root = Root { recovery: Some(recovery), ..next(1) };
        let signed = seal(ROOT_TYPE, root.to_bytes(), &owner_keys()[..3]);
        let signed = VerifiedRoot::following(first().before(), &signed).expect("enough owners have signed");
        let next = Ending::lost(&signed).verify(&first()).expect("the recovery root is a valid successor");
        let origin = next.committee().origin().expect("the epoch has an initial state");
        assert_eq!(origin.begins_at().number(), cluster.tip.height.number() + (1 << 32));

        let mut cycle = Cycle::new(CycleConfig {
            former: vec![Arc::new(first())],
            genesis: genesis(),
            committee: Arc::new(next.committee().clone()),
            operators: next.operators().clone(),
            me: ReplicaIndex::new(0),
            key: replica_keys()[0].clone(),
        })
        .expect("the genesis is valid");
        cycle.install(&left.snapshot()).expect("this is the surviving state");
        assert_eq!(cycle.state().cycle().number(), left.state().cycle().number() + (1 << 32));
        assert_eq!((cycle.state().now(), cycle.state().next_root()), (left.state().now(), None));
        let written = cycle.snapshot();
        let root = cycle.root();
        cycle.install(&written).expect("a new replica also accepts the epoch's later states");
        assert_eq!(cycle.root(), root, "the cycle number jumps only once");
    }
    // A root that is not a recovery root needs a quorum's certificate.
    let signed = seal(ROOT_TYPE, next(0).to_bytes(), &owner_keys());
    let other = VerifiedRoot::following(first().before(), &signed).expect("all owners have signed");
    assert_eq!(Ending::lost(&other).verify(&first()), Err(EndingError::NotAnEnd));
}
