//! Tests of how a party that missed the end of an epoch verifies it.

use std::sync::Arc;

use super::{CycleTestCluster, FIRST_WINDOW, genesis, summary_with_backlog};
use crate::{Cycle, CycleConfig, EpochEndProof, EpochEndProofError};
use quorate_consensus::{Checkpoint, CheckpointRecord, StableCheckpoint, StateSnapshot};
use quorate_documents::{
    fixtures::{next_root, owner_keys, replica_keys, root, signed_envelope},
    root::{ROOT_TYPE, RecoveryPoint, Root, RootError, VerifiedRoot},
};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{Millis, ReplicaIndex, SecretKey};

pub(super) fn first_root() -> VerifiedRoot {
    let first = Root { genesis: genesis().digest(), ..root() };
    VerifiedRoot::verify_first(&signed_envelope(ROOT_TYPE, first.to_bytes(), &owner_keys()))
        .expect("all owners have signed")
}

/// Returns a successor of the first root that expires `days` days later than the first root.
pub(super) fn successor_root(days: u64) -> Root {
    let before = first_root();
    let cluster = before.committee().cluster();
    let genesis = before.root().genesis;
    let not_after = before.root().not_after.plus(Millis::from_secs(days * 24 * 3600));
    Root { cluster, prev: cluster, genesis, not_after, ..next_root() }
}

/// Commits the root `next`. Returns the cluster and a checkpoint record of its final state, signed by
/// `signers`.
fn end_epoch(next: &Root, signers: &[SecretKey]) -> (CycleTestCluster, CheckpointRecord) {
    let committee = first_root().committee().clone();
    let mut cluster = CycleTestCluster::in_epoch(&genesis(), committee);
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    let envelope = signed_envelope(ROOT_TYPE, next.to_bytes(), &[owner_keys(), replica_keys()].concat());
    cluster.outputs[0].submitted.push(ControlCommand::Root { envelope }.encode());
    cluster.commit_submitted_commands();
    let base = checkpoint_record(&cluster, signers);
    (cluster, base)
}

fn checkpoint_record(cluster: &CycleTestCluster, signers: &[SecretKey]) -> CheckpointRecord {
    let snapshot = cluster.cycles[0].snapshot_in_chunks().expect("it is small");
    let tip = &cluster.tip;
    let checkpoint =
        Checkpoint { height: tip.height, view: tip.view, block: tip.block, state: snapshot.id() };
    CheckpointRecord {
        checkpoint: StableCheckpoint::sign_with_keys(&cluster.committee, checkpoint, signers),
        snapshot,
    }
}

#[test]
fn a_trusted_root_leads_to_the_successor_that_took_effect() {
    let (cluster, base) = end_epoch(&successor_root(0), &replica_keys()[..3]);
    let bytes =
        borsh::to_vec(&EpochEndProof::from_checkpoint_record(&base).expect("the checkpoint ends the epoch"))
            .expect("in memory");
    let ending: EpochEndProof = borsh::from_slice(&bytes).expect("it was written");
    let root = ending.verify(&first_root()).expect("a quorum has certified it");
    assert_eq!(root.root(), &successor_root(0));
    let origin = root.committee().origin().expect("the epoch has an initial state");
    assert_eq!(origin.height, cluster.tip.height);

    // Every replica starts the next epoch from that same state.
    let begin = |index: u16| {
        let mut cycle = Cycle::new(CycleConfig {
            former: vec![Arc::new(first_root())],
            genesis: genesis(),
            committee: Arc::new(root.committee().clone()),
            operators: root.operators().clone(),
            me: ReplicaIndex::new(index),
            key: replica_keys()[usize::from(index)].clone(),
        })
        .expect("the genesis is valid");
        cycle
            .install(&cluster.cycles[usize::from(index)].snapshot())
            .expect("this is the previous epoch's final state");
        cycle
    };
    let one = begin(0);
    let other = begin(3);
    assert_eq!(one.snapshot_root_digest(), other.snapshot_root_digest());
    assert_eq!(one.state().now(), cluster.cycles[0].state().now());
    assert_eq!(one.state().next_root(), None);
}

#[test]
fn a_root_that_did_not_take_effect_is_rejected_even_if_all_owners_signed_it() {
    let (_, base_of_one) = end_epoch(&successor_root(0), &replica_keys()[..3]);
    let (_, base_of_other) = end_epoch(&successor_root(1), &replica_keys()[..3]);
    // Combine the certificate from one ending with the root from the other.
    let mixed = CheckpointRecord { snapshot: base_of_other.snapshot, ..base_of_one };
    assert_eq!(
        EpochEndProof::from_checkpoint_record(&mixed)
            .expect("the proof is well-formed")
            .verify(&first_root()),
        Err(EpochEndProofError::NotAnEnd)
    );

    let (_, by_two) = end_epoch(&successor_root(0), &replica_keys()[..2]);
    let refused = EpochEndProof::from_checkpoint_record(&by_two)
        .expect("the proof is well-formed")
        .verify(&first_root());
    assert!(matches!(refused, Err(EpochEndProofError::NotCertified { .. })), "{refused:?}");

    // Even a quorum of replicas cannot appoint a committee. Only the owners can.
    let forged = signed_envelope(ROOT_TYPE, successor_root(0).to_bytes(), &owner_keys()[..2]);
    let chunk = [b"quorate end\0".to_vec(), borsh::to_vec(&forged).expect("in memory")].concat();
    let snapshot = StateSnapshot::from_chunks(vec![chunk.into()]).expect("it is small");
    let checkpoint = Checkpoint { state: snapshot.id(), ..*by_two.checkpoint.checkpoint() };
    let committee = first_root().committee().clone();
    let base = CheckpointRecord {
        checkpoint: StableCheckpoint::sign_with_keys(&committee, checkpoint, &replica_keys()),
        snapshot,
    };
    let refused =
        EpochEndProof::from_checkpoint_record(&base).expect("the proof is well-formed").verify(&first_root());
    assert!(matches!(refused, Err(EpochEndProofError::Root(RootError::TooFewOwners { .. }))), "{refused:?}");
}

#[test]
fn a_checkpoint_within_an_epoch_does_not_end_it() {
    let mut cluster = CycleTestCluster::in_epoch(&genesis(), first_root().committee().clone());
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    assert_eq!(EpochEndProof::from_checkpoint_record(&checkpoint_record(&cluster, &replica_keys())), None);
}

#[test]
fn after_quorum_loss_a_recovery_root_continues_from_the_newest_surviving_state() {
    // Also cover the case where the end was committed but no quorum remains to certify it.
    let (ended, _) = end_epoch(&successor_root(0), &replica_keys());
    let mut going_on = CycleTestCluster::in_epoch(&genesis(), first_root().committee().clone());
    going_on.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    for cluster in [&ended, &going_on] {
        let left = &cluster.cycles[0];
        let state = left.snapshot_in_chunks().expect("it is small").id();
        let recovery = RecoveryPoint {
            height: cluster.tip.height,
            state: state.root(),
            chunks: state.chunk_count(),
            bytes: state.size_bytes(),
        };
        let root = Root { recovery: Some(recovery), ..successor_root(1) };
        let signed = signed_envelope(ROOT_TYPE, root.to_bytes(), &owner_keys()[..3]);
        let signed = VerifiedRoot::verify_successor(first_root().as_predecessor(), &signed)
            .expect("enough owners have signed");
        let next = EpochEndProof::from_recovery_root(&signed)
            .verify(&first_root())
            .expect("the recovery root is a valid successor");
        let origin = next.committee().origin().expect("the epoch has an initial state");
        assert_eq!(origin.start_height().number(), cluster.tip.height.number() + (1 << 32));

        let mut cycle = Cycle::new(CycleConfig {
            former: vec![Arc::new(first_root())],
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
        let root = cycle.snapshot_root_digest();
        cycle.install(&written).expect("a new replica also accepts the epoch's later states");
        assert_eq!(cycle.snapshot_root_digest(), root, "the cycle number jumps only once");
    }
    // A root that is not a recovery root needs a quorum's certificate.
    let signed = signed_envelope(ROOT_TYPE, successor_root(0).to_bytes(), &owner_keys());
    let other = VerifiedRoot::verify_successor(first_root().as_predecessor(), &signed)
        .expect("all owners have signed");
    assert_eq!(
        EpochEndProof::from_recovery_root(&other).verify(&first_root()),
        Err(EpochEndProofError::NotAnEnd)
    );
}
