//! Fixtures for tests that need API responses.

use std::collections::BTreeMap;

use crate::{
    listener::Expiry,
    status::{
        FindingStatus, HeadStatus, PeerStatus, PoliciesStatus, ServiceLevel, StatusSnapshot, StoreState,
        StoreStatus, TargetStatus, WindowStatus,
    },
};
use quorate_documents::head::Mode;
use quorate_runtime::{circuit_breaker::DependencyState, dependencies::DependencyStatus};
use quorate_types::{
    CycleNumber, Digest, Epoch, HeadNumber, Height, Millis, ReplicaIndex, TargetId, UnixMillis, View,
    WindowIndex,
};

fn database_status() -> DependencyStatus {
    DependencyStatus {
        name: "database".to_owned(),
        state: DependencyState::Up,
        since_ms: Some(UnixMillis::new(900_000)),
        trouble: None,
        next_try_ms: None,
        attempts: 1,
        failures: 0,
    }
}

/// Returns the status of a ready replica r0 with one target and no link to r3.
#[expect(clippy::too_many_lines, reason = "a value for each field")]
pub fn snapshot() -> StatusSnapshot {
    let peer = |index, connected| PeerStatus {
        replica: ReplicaIndex::new(index).to_string(),
        address: String::new(),
        connected,
        not_voting: false,
        only_outbound: None,
    };
    StatusSnapshot {
        waiting_proposals: 0,
        version: "0.1.0".to_owned(),
        replica: "r0".to_owned(),
        suspended: Vec::new(),
        cluster: Digest::ZERO,
        epoch: Epoch::new(1),
        replicas: 4,
        quorum: 3,
        view: View::new(9),
        height: Height::new(7),
        checkpoint: None,
        transfer: None,
        agreed_time_ms: UnixMillis::new(1_000_500),
        cycle: CycleNumber::new(5),
        windows: WindowStatus {
            reported: Some(WindowIndex::new(100)),
            whole: Some(WindowIndex::new(100)),
            closed: Some(WindowIndex::new(99)),
            lag_ms: Millis::new(500),
            without_series_since_ms: None,
        },
        findings: vec![FindingStatus {
            policy: Some("scheduler-silent".to_owned()),
            symptom: "absence".to_owned(),
            window: WindowIndex::new(99),
            since_ms: UnixMillis::new(960_000),
            observed: None,
            against: Some("30".to_owned()),
            claim: None,
        }],
        peers: vec![peer(1, true), peer(2, true), peer(3, false)],
        store: StoreStatus {
            state: StoreState::Storing,
            applied_height: Height::new(6),
            lag_heights: 1,
            lag_max_heights: 10_000,
            ..StoreStatus::default()
        },
        head: Some(HeadStatus { number: HeadNumber::new(3), time_ms: UnixMillis::new(1_000_000) }),
        targets: vec![TargetStatus {
            target: TargetId::new("pool").expect("it is a valid name"),
            seq: CycleNumber::new(4),
            plan: Digest::ZERO,
            mode: Mode::Act,
            owner: "owner-0".to_owned(),
            stopped_by: Vec::new(),
            awaits: None,
            agents: Vec::new(),
            contradicted_since_ms: None,
            agent_silent_since_ms: None,
            state: None,
            unreadable_since_ms: None,
            changed_by_hand_ms: None,
            contested: None,
            backoff_until_ms: None,
            agent_asked_ms: None,
            unapplied_since_ms: None,
            records: Vec::new(),
            advice: Vec::new(),
        }],
        refused: Vec::new(),
        evidence: Vec::new(),
        policies: PoliciesStatus::default(),
        counters: BTreeMap::new(),
        hindered: Vec::new(),
        sources: Vec::new(),
        not_ready: Vec::new(),
        alarms: Vec::new(),
        recovery_alarm: None,
        works: ServiceLevel::Full,
        without: Vec::new(),
        edges: vec![database_status()],
        expires: vec![Expiry { what: "root".to_owned(), at_ms: UnixMillis::new(4_000_000_000_000) }],
        conduct: None,
        margin: None,
        vitals: Vec::new(),
        drill: None,
    }
}
