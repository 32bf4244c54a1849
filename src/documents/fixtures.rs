//! Test fixtures: documents for a small cluster with four replicas, four owners, three operators and one
//! agent. All keys come from fixed seeds. This module is compiled only for tests.

use crate::{
    certified::Certified,
    head::{HEAD_TYPE, Head, HeadEntry, Mode},
    observation::{Attributes, MissedSamples, ReportHeader},
    plan::{
        DecimalValue, DesiredState, Limits, OnStale, PLAN_TYPE, Plan, PlanReason, PlanVerification,
        Preconditions, VerifyElse, VerifyOp,
    },
    policy::{Condition, Indicator, Policy, Risk, Selector, SeriesAggregation, Statistic},
    receipt::{Receipt, ReceiptOutcome, Refusal},
    root::{
        EpochParameters, Operator, Operators, ROOT_TYPE, Root, RootOperator, RootOwner, RootReplica, Roots,
        VerifiedRoot,
    },
    rules::Rules,
};
use quorate_types::{
    Committee, CycleNumber, Digest, Envelope, Epoch, Evidence, HeadNumber, Protocol, PublicKey, ReplicaIndex,
    SecretKey, Shard, SignedStatement, TargetId, UnixMillis, WindowIndex, encode_pae,
};

/// The agreed time at which the fixture plan is issued.
pub(crate) const ISSUED_AT: UnixMillis = UnixMillis::new(1_000_000);

pub fn replica_keys() -> Vec<SecretKey> {
    (1..=4).map(|seed| SecretKey::from_seed(&[seed; 32])).collect()
}

pub fn owner_keys() -> Vec<SecretKey> {
    (11..=14).map(|seed| SecretKey::from_seed(&[seed; 32])).collect()
}

/// Returns the keys of ana, an operator of owner-0, and of bea and bob, operators of owner-1.
pub fn operator_keys() -> Vec<SecretKey> {
    (31..=33).map(|seed| SecretKey::from_seed(&[seed; 32])).collect()
}

pub fn agent_key() -> SecretKey {
    SecretKey::from_seed(&[21; 32])
}

pub fn target() -> TargetId {
    TargetId::new("extract_pool").expect("a valid name")
}

/// Returns a policy without an action.
pub fn policy_without_action(name: &str) -> Policy {
    let selector = Selector { source: None, name: "queue".to_owned(), attributes: Attributes::new() };
    Policy {
        name: name.to_owned(),
        indicator: Indicator { selector, statistic: Statistic::Last, combine: SeriesAggregation::Sum },
        condition: Condition::Absence { after_milli_intervals: 2_000 },
        action: None,
        for_each: None,
        over: None,
    }
}

/// Returns evidence that the replica at index `index` signed two different reports for window 7.
pub fn double_report(index: u16) -> Evidence {
    let replica = ReplicaIndex::new(index);
    let window = WindowIndex::new(7);
    let signed = |missed| {
        let signed_at = UnixMillis::ZERO;
        let body = Digest::ZERO;
        let header = ReportHeader { replica, window, selection: None, missed, signed_at, body };
        let bytes = header.signing_bytes(&committee().domain(0));
        SignedStatement { signature: replica_keys()[replica.as_usize()].sign(&bytes), bytes }
    };
    Evidence::from_contradiction(replica, signed(MissedSamples::Nothing), signed(MissedSamples::Anything))
}

/// Signs a body with each of `signers` and returns the envelope as JSON.
pub fn signed_envelope(document_type: &str, body: Vec<u8>, signers: &[SecretKey]) -> Vec<u8> {
    let bytes = encode_pae(document_type, &body);
    let signatures = signers.iter().map(|key| (key.public().id(), key.sign(&bytes))).collect();
    Envelope::new(document_type, body, signatures).to_json()
}

pub fn root() -> Root {
    let owner = |index: usize| format!("owner-{index}");
    let raw = |key: &SecretKey| Digest::from_bytes(key.public().to_bytes());
    Root {
        v: 1,
        cluster: Digest::ZERO,
        epoch: Epoch::new(1),
        replicas: replica_keys()
            .iter()
            .enumerate()
            .map(|(index, key)| RootReplica {
                keyid: key.public().id(),
                ed25519: raw(key),
                owner: owner(index),
                address: None,
                api: None,
            })
            .collect(),
        owners: owner_keys()
            .iter()
            .enumerate()
            .map(|(index, key)| RootOwner { name: owner(index), ed25519: raw(key) })
            .collect(),
        operators: operator_keys()
            .iter()
            .zip([("ana", 0), ("bea", 1), ("bob", 1)])
            .map(|(key, (name, index))| RootOperator {
                name: name.to_owned(),
                ed25519: raw(key),
                owner: owner(index),
                scope: crate::root::OperatorScope::UNLIMITED,
            })
            .collect(),
        owner_threshold: 3,
        genesis: Digest::of(b"genesis"),
        not_after: UnixMillis::new(4_000_000_000_000),
        prev: Digest::ZERO,
        rules: None,
        protocol: Protocol::default(),
        parameters: EpochParameters::default(),
        recovery: None,
        standby: false,
    }
}

/// Returns the root for epoch 2, with the same members as the first.
pub fn next_root() -> Root {
    let first = root();
    let cluster = Digest::of(&first.to_bytes());
    let mut replicas = first.replicas.clone();
    for (replica, port) in replicas.iter_mut().zip(7100..) {
        replica.address = Some(format!("127.0.0.1:{port}"));
    }
    let rules = Some(Rules::NEWEST.number());
    Root { v: 2, cluster, prev: cluster, epoch: Epoch::new(2), replicas, rules, ..first }
}

pub fn verified_root() -> VerifiedRoot {
    VerifiedRoot::verify_first(&signed_envelope(ROOT_TYPE, root().to_bytes(), &owner_keys()))
        .expect("the fixture verifies")
}

pub fn roots() -> Roots {
    Roots::new(verified_root())
}

/// Returns the fixture root's operators, configured so that a change needs signatures from operators of two
/// owners. Only two owners have operators, so both must sign.
pub fn operators() -> Operators {
    let root = verified_root();
    let operators: Vec<Operator> = root.operators().iter().map(|(_, operator)| operator.clone()).collect();
    let owners: Vec<PublicKey> = owner_keys().iter().map(SecretKey::public).collect();
    Operators::new(operators, &owners, 2)
        .with_replica_owners(root.root().replicas.iter().map(|it| it.owner.clone()))
}

pub fn committee() -> Committee {
    verified_root().committee().clone()
}

/// Returns plan 37, which changes the target from 3 to 6 slots and expires after 900 s.
pub fn plan() -> Plan {
    Plan {
        v: 1,
        cluster: Digest::of(&root().to_bytes()),
        epoch: Epoch::new(1),
        target: target(),
        seq: CycleNumber::new(37),
        prev: Digest::ZERO,
        issued_at: ISSUED_AT,
        not_before: ISSUED_AT,
        expires_at: UnixMillis::new(1_900_000),
        desired: DesiredState::Slots { slots: 6 },
        preconditions: Preconditions { state: DesiredState::Slots { slots: 3 } },
        limits: Limits::Slots { min: 1, max: 12, max_step: 4 },
        verify: PlanVerification {
            series: "pool.queued_slots".to_owned(),
            op: VerifyOp::AtMost,
            value: DecimalValue { value: 5, scale: 0, unit: String::new() },
            by: UnixMillis::new(1_300_000),
            otherwise: VerifyElse::Finding,
        },
        rollback: DesiredState::Slots { slots: 3 },
        on_stale: OnStale::Rollback,
        evidence: Digest::of(b"evidence"),
        policy: Digest::of(b"policy"),
        risk: Risk::Low,
        reason: PlanReason::Threshold,
    }
}

pub fn certified_plan(plan: &Plan) -> Certified<Plan> {
    Certified::verify(&signed_envelope(PLAN_TYPE, plan.to_bytes(), &replica_keys()[..3]), &committee())
        .expect("the fixture verifies")
}

/// Returns a head for shard 0 that lists [`plan`] as the newest plan, dated one second after it.
pub fn head(number: u64, mode: Mode) -> Head {
    head_listing_plan(number, mode, &plan())
}

/// Returns a head for shard 0 that lists the given plan as the newest.
pub fn head_listing_plan(number: u64, mode: Mode, plan: &Plan) -> Head {
    Head {
        v: 1,
        cluster: plan.cluster,
        epoch: Epoch::new(1),
        shard: Shard::new(0),
        number: HeadNumber::new(number),
        time: UnixMillis::new(1_001_000),
        targets: vec![HeadEntry {
            target: plan.target.clone(),
            seq: plan.seq,
            plan: Digest::of(&plan.to_bytes()),
            mode,
        }],
        log_size: 1,
        log_root: Digest::of(b"log"),
        roster: None,
        stale_after: None,
    }
}

pub fn certified_head(head: &Head) -> Certified<Head> {
    Certified::verify(&signed_envelope(HEAD_TYPE, head.to_bytes(), &replica_keys()[..3]), &committee())
        .expect("the fixture verifies")
}

/// Returns a receipt in which the agent refuses [`plan`] because its precondition failed.
pub fn receipt() -> Receipt {
    Receipt {
        v: 1,
        cluster: plan().cluster,
        target: target(),
        seq: plan().seq,
        plan: Digest::of(&plan().to_bytes()),
        outcome: ReceiptOutcome::Refused { why: Refusal::Precondition },
        before: DesiredState::Slots { slots: 3 },
        after: DesiredState::Paused {},
        at: ISSUED_AT,
        counter: 5,
        refused_documents: 0,
        lost_receipts: 0,
    }
}
