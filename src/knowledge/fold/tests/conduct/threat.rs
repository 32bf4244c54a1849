//! Tests for the cluster-wide threat level, and for the pre-signed (standby) roots that switch the consensus
//! protocol when that level changes.

use super::{ConductHarness, FoldHarness, HEALTHY_COUNTS, LATE_PROPOSALS, NO_VOTES};
use crate::{
    conduct::ThreatLevel::{Critical, High, Low, Medium},
    fold::tests::epochs::cluster_and_next_root,
    log::refusal::RootRefusal,
};
use quorate_documents::{
    fixtures::{owner_keys, signed_envelope},
    root::{ROOT_TYPE, Root, VerifiedRoot},
};
use quorate_types::{Digest, Protocol};

/// Checks rules COND-T1, COND-T2.
#[test]
fn the_cluster_wide_threat_level_rises_quickly_and_falls_slowly() {
    let mut watched = ConductHarness::new(4);
    let mut after = |windows, r2, r3| {
        watched.run_windows(windows, |_, peer| [HEALTHY_COUNTS, HEALTHY_COUNTS, r2, r3][peer]);
        watched.overview().threat.level
    };
    assert_eq!(after(2, NO_VOTES, HEALTHY_COUNTS), Low);
    assert_eq!(after(1, NO_VOTES, HEALTHY_COUNTS), Medium);
    assert_eq!(after(4, LATE_PROPOSALS, HEALTHY_COUNTS), High);
    assert_eq!(after(6, LATE_PROPOSALS, NO_VOTES), Critical);
    assert_eq!(after(30, HEALTHY_COUNTS, HEALTHY_COUNTS), Critical, "the patterns took some windows to fade");
    assert_eq!(after(8, HEALTHY_COUNTS, HEALTHY_COUNTS), Low);
    watched.submit_offence(1);
    let history = watched.overview().threat.history;
    assert_eq!(history[0].to_string(), "threat level medium: r2 withholds_votes");
    assert_eq!(
        history.last().map(ToString::to_string).as_deref(),
        Some("threat level high: r1 double_report (proven)")
    );
}

/// Returns a cluster and two pre-signed (standby) roots: one switches the cluster to PBFT, and the other
/// switches it back.
fn cluster_with_presigned_roots() -> (ConductHarness, Root, Root) {
    let (replicas, next) = cluster_and_next_root();
    let there = Root { protocol: Protocol::Pbft, standby: true, ..next };
    let back = Root {
        protocol: Protocol::HotStuff2,
        epoch: there.epoch.next(),
        prev: Digest::of(&there.to_bytes()),
        ..there.clone()
    };
    (ConductHarness::from_replicas(replicas), there, back)
}

impl ConductHarness {
    fn submit_root(&mut self, root: &Root) -> Option<RootRefusal> {
        self.replicas.end_epoch_signed_by(root, &owner_keys())
    }

    fn next_protocol(&self) -> Option<Protocol> {
        self.replicas.state.next_root().map(|next| next.committee().protocol())
    }

    fn start_epoch(&self, next: &VerifiedRoot) -> Self {
        let state =
            self.replicas.state.clone().into_next_epoch(next.committee().clone(), next.operators().clone());
        Self::from_replicas(FoldHarness { keys: self.replicas.keys.clone(), state })
    }
}

/// Checks rules COND-T3, COND-T4.
#[test]
fn presigned_roots_switch_the_protocol_and_back_with_a_minimum_time_between_switches() {
    let (mut first, there, back) = cluster_with_presigned_roots();
    assert!(
        matches!(first.submit_root(&back), Some(RootRefusal::NotVerified(_))),
        "its predecessor root has not been submitted"
    );
    assert_eq!([&there, &back].map(|root| first.submit_root(root)), [None, None]);
    assert!(first.submit_root(&there).is_some(), "the same standby root cannot be submitted twice");
    first.run_healthy_windows(5);
    assert_eq!(first.next_protocol(), None);
    first.values[2] = None;
    first.run_healthy_windows(4);
    assert_eq!(first.next_protocol(), Some(Protocol::Pbft));
    let mut second = first.start_epoch(first.replicas.state.next_root().expect("the epoch has ended"));
    second.run_healthy_windows(35);
    assert_eq!(
        (second.overview().threat.level, second.next_protocol()),
        (Low, None),
        "an hour has not passed"
    );
    second.window += 330;
    second.run_healthy_windows(2);
    assert_eq!(second.next_protocol(), Some(Protocol::HotStuff2));
    let switches: Vec<_> =
        second.overview().threat.history.iter().filter_map(|change| change.switch).collect();
    assert_eq!(switches, [(there.epoch, Protocol::Pbft), (back.epoch, Protocol::HotStuff2)]);
}

/// Checks rule COND-T3.
#[test]
fn a_presigned_root_may_only_switch_to_a_recommended_protocol_and_another_root_cancels_it() {
    let (mut watched, there, back) = cluster_with_presigned_roots();
    let fewer = Root { replicas: there.replicas[..3].to_vec(), ..there.clone() };
    for root in [
        fewer,
        Root { protocol: Protocol::HotStuff2, ..there.clone() },
        Root { protocol: Protocol::ChainedHotStuff, ..there.clone() },
    ] {
        assert!(matches!(watched.submit_root(&root), Some(RootRefusal::Standby(_))), "{root:?}");
    }
    assert!(matches!(
        watched.replicas.end_epoch_signed_by(&there, &owner_keys()[..2]),
        Some(RootRefusal::NotVerified(_))
    ));
    assert_eq!([&there, &back].map(|root| watched.submit_root(root)), [None, None]);
    let other = signed_envelope(ROOT_TYPE, Root { standby: false, ..there }.to_bytes(), &owner_keys());
    let other = VerifiedRoot::verify_successor(watched.replicas.state.as_predecessor(), &other)
        .expect("the owners have signed it");
    assert_eq!(watched.start_epoch(&other).overview().standby, []);
}

/// Checks rules COND-T3, COND-T4.
#[test]
fn an_expiring_presigned_root_is_refused_and_a_proven_offender_prevents_a_switch_to_pbft() {
    let (mut watched, there, _) = cluster_with_presigned_roots();
    let soon = Root { not_after: super::super::unix_secs(2_000), ..there.clone() };
    assert!(matches!(watched.submit_root(&soon), Some(RootRefusal::Expires(_))));
    assert_eq!(watched.submit_root(&there), None);
    watched.run_healthy_windows(1);
    watched.submit_offence(2);
    watched.window += 360;
    watched.values[2] = None;
    watched.run_healthy_windows(40);
    assert_eq!((watched.overview().threat.level, watched.next_protocol()), (Medium, None));
}
