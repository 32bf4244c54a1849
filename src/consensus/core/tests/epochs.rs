//! Tests of ending an epoch, starting the next one, and closing an epoch that has lost its quorum (rules
//! CONS-E1 to CONS-E4).

use std::sync::Arc;

use super::{InMemoryCoreCluster, command, committee, config, key};
use crate::{
    CLOSED_EPOCH_VIEW, Config, ConsensusRecord, ConsensusVerifyError, ContinuingMembers, Core, CoreRecovery,
    EpochEnd, Input, InputRejection, Message, QuorumCertificate, StableCheckpoint, StateSnapshot,
    ViewTimeouts,
};
use quorate_types::{Committee, Digest, Epoch, EpochOrigin, Height, ReplicaIndex};

fn new_replica_core(committee: &Arc<Committee>, index: u16) -> Core {
    let (committee, me) = (Arc::clone(committee), ReplicaIndex::new(index));
    let config =
        Config { committee, me, key: key(index), times: ViewTimeouts::default(), checkpoint_interval: 2 };
    CoreRecovery::new(config).finish()
}

fn next_committee(replicas: u16, origin: EpochOrigin) -> Arc<Committee> {
    let members = (0..replicas).map(|index| key(index).public()).collect();
    let committee =
        Committee::new(Digest::of(b"test"), Epoch::new(2), members).expect("the keys are distinct");
    Arc::new(committee.with_origin(origin))
}

/// Returns four replicas whose epoch ended at height 3, which is not a regular checkpoint height. Also
/// returns the height and state from which the next epoch starts.
fn cluster_at_epoch_end(state: &StateSnapshot) -> (InMemoryCoreCluster, EpochOrigin) {
    let mut cluster = InMemoryCoreCluster::new(4);
    for number in 0..4 {
        cluster
            .handle_input(number, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
    }
    let last = Height::new(3);
    for index in 0..4 {
        let block = cluster.committed[usize::from(index)][2].clone();
        assert_eq!(block.block.height(), last);
        let (snapshot, installed) = (state.id(), Height::ZERO);
        let end =
            EpochEnd { last: block, heirs: ContinuingMembers::from_committees(&committee(4), &committee(4)) };
        cluster.handle_input(index, Input::Ends { end, snapshot, installed }).expect("the input is accepted");
        cluster.deliver_all();
    }
    for stable in &cluster.stable {
        let [stable] = stable.as_slice() else { panic!("{stable:?}") };
        assert_eq!((stable.height(), stable.checkpoint().state), (last, state.id()));
    }
    (cluster, state.id().to_epoch_origin(last))
}

#[test]
fn the_application_ends_an_epoch_and_heights_continue_with_the_next_committee() {
    let state =
        StateSnapshot::with_chunk_size(b"the state at the end", 5).expect("the size is within the limit");
    let (_, origin) = cluster_at_epoch_end(&state);
    let committee = next_committee(5, origin);
    let mut cluster =
        InMemoryCoreCluster::from_cores((0..5).map(|index| new_replica_core(&committee, index)).collect());
    cluster.served_snapshot = Some(state.clone());
    for index in 0..4 {
        cluster.handle_input(index, Input::Begin(state.clone())).expect("the input is accepted");
    }
    cluster.deliver_all();
    assert!(cluster.installed[4].is_empty(), "the new replica has no state yet");
    cluster.run_timers();
    assert!(cluster.installed.iter().all(|installed| *installed == [origin.height]));
    for number in 0..3 {
        cluster
            .handle_input(number, Input::Submit(command(&format!("next {number}"))))
            .expect("the command queue has capacity");
        cluster.deliver_all();
    }
    assert!(cluster.cores.iter().all(|core| core.committed_height() >= Height::new(6)));
    assert!(cluster.commits.iter().all(|commits| *commits == cluster.commits[0]));
    let first = &cluster.committed[0][0].certificate;
    assert_eq!(first.height, origin.height.next());
}

#[test]
fn certificates_of_one_epoch_are_invalid_in_another() {
    let state = StateSnapshot::from_bytes(b"state").expect("the size is within the limit");
    let (old, origin) = cluster_at_epoch_end(&state);
    let committee = next_committee(4, origin);
    let mut core = new_replica_core(&committee, 0);
    let from = ReplicaIndex::new(1);
    let certificates = old.cores[1].high_qc().get().clone();
    let message = Message::Certificates(crate::HighestCertificates { high_qc: certificates, high_tc: None });
    let refused = core.handle(old.now, Input::Message { from, message });
    assert!(
        matches!(refused, Err(InputRejection::Certificate(ConsensusVerifyError::BadSignature(_)))),
        "{refused:?}"
    );

    // A different state or height yields a different genesis.
    let genesis = QuorumCertificate::genesis(&committee);
    for other in [EpochOrigin { height: origin.height.next(), ..origin }, EpochOrigin { bytes: 6, ..origin }]
    {
        let other = next_committee(4, other);
        assert_eq!(genesis.clone().verify(&other), Err(ConsensusVerifyError::NotGenesis));
        let checkpoint = StableCheckpoint::genesis(&committee)
            .expect("every epoch after the first has a genesis checkpoint");
        assert!(checkpoint.into_inner().verify(&other).is_err());
    }
}

#[test]
fn a_replica_starts_an_epoch_only_from_the_certified_state() {
    let state = StateSnapshot::from_bytes(b"state").expect("the size is within the limit");
    let (_, origin) = cluster_at_epoch_end(&state);
    let mut core = new_replica_core(&next_committee(4, origin), 0);
    let other = StateSnapshot::from_bytes(b"other").expect("the size is within the limit");
    core.handle(quorate_types::Millis::ZERO, Input::Begin(other)).expect("a wrong initial state is ignored");
    assert_eq!(core.installed_height(), Height::ZERO);
    assert!(core.transfer_progress().is_some(), "the replica requests the state from its peers");
}

#[test]
fn a_replica_that_closes_an_epoch_signs_its_last_height_and_nothing_more() {
    let mut cluster = InMemoryCoreCluster::new(4);
    cluster.handle_input(0, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.deliver_all();
    let state = StateSnapshot::from_bytes(b"state").expect("the size is within the limit").id();
    let committee = committee(4);
    let close = |core: &mut Core| core.close(state).expect("the replica's journal is intact");
    let closing = close(&mut cluster.cores[3]);
    let output =
        closing.clone().verify(&committee).expect("the closing has a valid signature").into_inner().vote;
    assert_eq!(
        (output.voter, output.checkpoint.height, output.checkpoint.state),
        (ReplicaIndex::new(3), Height::new(1), state)
    );
    assert_eq!(close(&mut cluster.cores[3]), closing, "closing again returns the same result");

    // The closing marker is persisted before the checkpoint vote.
    let mut kept = CoreRecovery::new(config(4, 3));
    cluster.drain_outputs(3);
    let records: Vec<ConsensusRecord> = cluster.journals[3].drain(..).rev().take(2).rev().collect();
    assert!(
        matches!(
            records.as_slice(),
            [ConsensusRecord::Forgotten(CLOSED_EPOCH_VIEW), ConsensusRecord::CheckpointVote(_)]
        ),
        "{records:?}"
    );
    records
        .into_iter()
        .for_each(|record| drop(kept.replay_record(record).expect("the replica's own record replays")));
    assert!(kept.finish().is_signing_disabled());

    // The other three replicas still form a quorum and continue.
    cluster.handle_input(0, Input::Submit(command("two"))).expect("the command queue has capacity");
    cluster.deliver_all();
    cluster.run_timers();
    let voted =
        |qc: &QuorumCertificate| qc.signatures.iter().any(|(signer, _)| *signer == ReplicaIndex::new(3));
    assert!(cluster.cores[0].committed_height() >= Height::new(2));
    assert!(!voted(&cluster.committed[0][1].certificate));
    assert!(cluster.cores[3].signed_view() <= closing.qc.view.next());

    // A replica that has lost its journal has no record of what it signed, so it cannot close the epoch.
    let mut lost = new_replica_core(&committee, 1);
    let high_qc = cluster.cores[0].high_qc().get().clone();
    let message = Message::Certificates(crate::HighestCertificates { high_qc, high_tc: None });
    lost.handle(cluster.now, Input::Message { from: ReplicaIndex::new(0), message })
        .expect("the certificate is valid");
    assert_eq!(lost.close(state), None);
}

#[test]
fn an_epoch_ends_only_after_a_member_of_the_next_committee_has_the_final_state() {
    let mut cluster = InMemoryCoreCluster::new(4);
    cluster.handle_input(0, Input::Submit(command("last"))).expect("the command queue has capacity");
    cluster.deliver_all();
    // Only r3 remains in the next committee, and it signs last.
    let members = [3, 7, 8].map(|index| key(index).public()).to_vec();
    let next = Committee::new(Digest::of(b"test"), Epoch::new(2), members).expect("the keys are distinct");
    let (state, last) = (
        StateSnapshot::from_bytes(b"state").expect("the size is within the limit").id(),
        cluster.committed[0][0].clone(),
    );
    for index in 0..4 {
        assert!(cluster.stable.iter().all(Vec::is_empty), "r{index} has not signed yet");
        let end =
            EpochEnd { last: last.clone(), heirs: ContinuingMembers::from_committees(&committee(4), &next) };
        cluster
            .handle_input(index, Input::Ends { end, snapshot: state, installed: Height::ZERO })
            .expect("the input is accepted");
        cluster.deliver_all();
    }
    assert!(cluster.stable.iter().all(|stable| stable.len() == 1), "{:?}", cluster.stable);
}
