//! Tests of ending an epoch, starting the next one, and closing an epoch that has lost its quorum (rules
//! CONS-E1 to CONS-E4).

use std::sync::Arc;

use super::{Cluster, command, committee, config, key};
use crate::{
    CLOSED, CertificateError, Config, Core, EpochEnd, Heirs, Input, Message, QuorumCertificate, Record,
    Recovery, Rejected, Snapshot, StableCheckpoint, ViewTimes,
};
use quorate_types::{Committee, Digest, Epoch, Height, Origin, ReplicaIndex};

fn core_of(committee: &Arc<Committee>, place: u16) -> Core {
    let (committee, me) = (Arc::clone(committee), ReplicaIndex::new(place));
    let config =
        Config { committee, me, key: key(place), times: ViewTimes::default(), checkpoint_interval: 2 };
    Recovery::new(config).finish()
}

fn next_committee(replicas: u16, origin: Origin) -> Arc<Committee> {
    let members = (0..replicas).map(|place| key(place).public()).collect();
    let committee =
        Committee::new(Digest::of(b"test"), Epoch::new(2), members).expect("the keys are distinct");
    Arc::new(committee.beginning_at(origin))
}

/// Returns four replicas whose epoch ended at height 3, which is not a regular checkpoint height, and the
/// origin of the next epoch.
fn ended(state: &Snapshot) -> (Cluster, Origin) {
    let mut cluster = Cluster::new(4);
    for number in 0..4 {
        cluster
            .give(number, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.settle();
    }
    let last = Height::new(3);
    for place in 0..4 {
        let block = cluster.committed[usize::from(place)][2].clone();
        assert_eq!(block.block.height(), last);
        let (snapshot, installed) = (state.id(), Height::ZERO);
        let end = EpochEnd { last: block, heirs: Heirs::of(&committee(4), &committee(4)) };
        cluster.give(place, Input::Ends { end, snapshot, installed }).expect("the input is accepted");
        cluster.settle();
    }
    for stable in &cluster.stable {
        let [stable] = stable.as_slice() else { panic!("{stable:?}") };
        assert_eq!((stable.height(), stable.checkpoint().state), (last, state.id()));
    }
    (cluster, state.id().ends_at(last))
}

#[test]
fn an_epoch_ends_where_the_application_says_and_heights_go_on_with_another_committee() {
    let state = Snapshot::cut(b"the state at the end", 5).expect("the size is within the limit");
    let (_, origin) = ended(&state);
    let committee = next_committee(5, origin);
    let mut cluster = Cluster::of((0..5).map(|place| core_of(&committee, place)).collect());
    cluster.served = Some(state.clone());
    for place in 0..4 {
        cluster.give(place, Input::Begin(state.clone())).expect("the input is accepted");
    }
    cluster.settle();
    assert!(cluster.installed[4].is_empty(), "the new replica has no state yet");
    cluster.run_timers();
    assert!(cluster.installed.iter().all(|installed| *installed == [origin.height]));
    for number in 0..3 {
        cluster
            .give(number, Input::Submit(command(&format!("next {number}"))))
            .expect("the command queue has capacity");
        cluster.settle();
    }
    assert!(cluster.cores.iter().all(|core| core.committed_height() >= Height::new(6)));
    assert!(cluster.commits.iter().all(|commits| *commits == cluster.commits[0]));
    let first = &cluster.committed[0][0].certificate;
    assert_eq!(first.height, origin.height.next());
}

#[test]
fn nothing_of_one_epoch_means_anything_in_another() {
    let state = Snapshot::of(b"state").expect("the size is within the limit");
    let (old, origin) = ended(&state);
    let committee = next_committee(4, origin);
    let mut core = core_of(&committee, 0);
    let from = ReplicaIndex::new(1);
    let certificates = old.cores[1].high_qc().get().clone();
    let message = Message::Certificates(crate::Certificates { high_qc: certificates, high_tc: None });
    let refused = core.handle(old.now, Input::Message { from, message });
    assert!(matches!(refused, Err(Rejected::Certificate(CertificateError::BadSignature(_)))), "{refused:?}");

    // A different state or height yields a different genesis.
    let genesis = QuorumCertificate::genesis(&committee);
    for other in [Origin { height: origin.height.next(), ..origin }, Origin { bytes: 6, ..origin }] {
        let other = next_committee(4, other);
        assert_eq!(genesis.clone().verify(&other), Err(CertificateError::NotGenesis));
        let checkpoint = StableCheckpoint::genesis(&committee)
            .expect("every epoch after the first has a genesis checkpoint");
        assert!(checkpoint.into_inner().verify(&other).is_err());
    }
}

#[test]
fn a_replica_begins_with_no_other_state_than_the_certified_one() {
    let state = Snapshot::of(b"state").expect("the size is within the limit");
    let (_, origin) = ended(&state);
    let mut core = core_of(&next_committee(4, origin), 0);
    let other = Snapshot::of(b"other").expect("the size is within the limit");
    core.handle(quorate_types::Millis::ZERO, Input::Begin(other)).expect("a wrong initial state is ignored");
    assert_eq!(core.installed(), Height::ZERO);
    assert!(core.transfer().is_some(), "the replica requests the state from its peers");
}

#[test]
fn a_replica_that_has_closed_an_epoch_says_how_far_it_came_and_nothing_more() {
    let mut cluster = Cluster::new(4);
    cluster.give(0, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.settle();
    let state = Snapshot::of(b"state").expect("the size is within the limit").id();
    let committee = committee(4);
    let close = |core: &mut Core| core.close(state).expect("the replica's journal is intact");
    let closing = close(&mut cluster.cores[3]);
    let said =
        closing.clone().verify(&committee).expect("the closing has a valid signature").into_inner().vote;
    assert_eq!(
        (said.voter, said.checkpoint.height, said.checkpoint.state),
        (ReplicaIndex::new(3), Height::new(1), state)
    );
    assert_eq!(close(&mut cluster.cores[3]), closing, "closing again returns the same result");

    // The closing marker is persisted before the checkpoint vote.
    let mut kept = Recovery::new(config(4, 3));
    cluster.collect(3);
    let records: Vec<Record> = cluster.journals[3].drain(..).rev().take(2).rev().collect();
    assert!(
        matches!(records.as_slice(), [Record::Forgotten(CLOSED), Record::CheckpointVote(_)]),
        "{records:?}"
    );
    records
        .into_iter()
        .for_each(|record| drop(kept.record(record).expect("the replica's own record replays")));
    assert!(kept.finish().is_silent());

    // The other three replicas still form a quorum and continue.
    cluster.give(0, Input::Submit(command("two"))).expect("the command queue has capacity");
    cluster.settle();
    cluster.run_timers();
    let voted =
        |qc: &QuorumCertificate| qc.signatures.iter().any(|(signer, _)| *signer == ReplicaIndex::new(3));
    assert!(cluster.cores[0].committed_height() >= Height::new(2));
    assert!(!voted(&cluster.committed[0][1].certificate));
    assert!(cluster.cores[3].signed_view() <= closing.qc.view.next());

    // A replica that has lost its journal has no record of what it signed, so it cannot close the epoch.
    let mut lost = core_of(&committee, 1);
    let high_qc = cluster.cores[0].high_qc().get().clone();
    let message = Message::Certificates(crate::Certificates { high_qc, high_tc: None });
    lost.handle(cluster.now, Input::Message { from: ReplicaIndex::new(0), message })
        .expect("the certificate is valid");
    assert_eq!(lost.close(state), None);
}

#[test]
fn an_epoch_ends_only_once_somebody_who_stays_has_the_state() {
    let mut cluster = Cluster::new(4);
    cluster.give(0, Input::Submit(command("last"))).expect("the command queue has capacity");
    cluster.settle();
    // Only r3 remains in the next committee, and it signs last.
    let members = [3, 7, 8].map(|place| key(place).public()).to_vec();
    let next = Committee::new(Digest::of(b"test"), Epoch::new(2), members).expect("the keys are distinct");
    let (state, last) =
        (Snapshot::of(b"state").expect("the size is within the limit").id(), cluster.committed[0][0].clone());
    for place in 0..4 {
        assert!(cluster.stable.iter().all(Vec::is_empty), "r{place} has not signed yet");
        let end = EpochEnd { last: last.clone(), heirs: Heirs::of(&committee(4), &next) };
        cluster
            .give(place, Input::Ends { end, snapshot: state, installed: Height::ZERO })
            .expect("the input is accepted");
        cluster.settle();
    }
    assert!(cluster.stable.iter().all(|stable| stable.len() == 1), "{:?}", cluster.stable);
}
