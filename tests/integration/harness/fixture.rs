//! Documents of a small cluster, for tests that use only the library's public API. The cluster has four
//! replicas, four owners, one operator and one agent, with keys derived from fixed seeds.
//!
//! Invariant: everything here is deterministic, so its bytes can be committed as test vectors.

use quorate_documents::{
    head::{HEAD_TYPE, Head, HeadEntry, Mode},
    plan::{
        DecimalValue, DesiredState, Limits, OnStale, PLAN_TYPE, Plan, PlanReason, PlanVerification,
        Preconditions, VerifyElse, VerifyOp,
    },
    policy::Risk,
    receipt::{RECEIPT_TYPE, Receipt, ReceiptOutcome},
    root::{EpochParameters, ROOT_TYPE, Root, RootOperator, RootOwner, RootReplica, VerifiedRoot},
};
use quorate_knowledge::operator_request::{OperatorAction, OperatorRequest, StopMode, TargetSelection};
use quorate_types::{
    Committee, CycleNumber, Digest, Envelope, Epoch, HeadNumber, Protocol, SecretKey, Shard, TargetId,
    UnixMillis, encode_pae,
};

pub(crate) const TARGET_NAME: &str = "extract_pool";

pub(crate) fn replica_keys() -> Vec<SecretKey> {
    (1..=4).map(|seed| SecretKey::from_seed(&[seed; 32])).collect()
}

pub(crate) fn owner_keys() -> Vec<SecretKey> {
    (11..=14).map(|seed| SecretKey::from_seed(&[seed; 32])).collect()
}

pub(crate) fn operator_key() -> SecretKey {
    SecretKey::from_seed(&[31; 32])
}

pub(crate) fn agent_key() -> SecretKey {
    SecretKey::from_seed(&[21; 32])
}

pub(crate) fn slots_state(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

pub(crate) fn target() -> TargetId {
    TargetId::new(TARGET_NAME).expect("a valid name")
}

/// Returns a JSON envelope for `body`, signed with the given keys.
pub(crate) fn sign_envelope(document_type: &str, body: Vec<u8>, signers: &[SecretKey]) -> Vec<u8> {
    let bytes = encode_pae(document_type, &body);
    let signatures = signers.iter().map(|key| (key.public().id(), key.sign(&bytes))).collect();
    Envelope::new(document_type, body, signatures).to_json()
}

pub(crate) fn root() -> Root {
    let owner = |index: usize| format!("owner-{index}");
    let raw = |key: &SecretKey| Digest::from_bytes(key.public().to_bytes());
    let replica = |(index, key): (usize, &SecretKey)| RootReplica {
        keyid: key.public().id(),
        ed25519: raw(key),
        owner: owner(index),
        address: None,
        api: None,
    };
    Root {
        v: 1,
        cluster: Digest::ZERO,
        epoch: Epoch::new(1),
        replicas: replica_keys().iter().enumerate().map(replica).collect(),
        owners: owner_keys()
            .iter()
            .enumerate()
            .map(|(index, key)| RootOwner { name: owner(index), ed25519: raw(key) })
            .collect(),
        operators: vec![RootOperator {
            name: "ana".to_owned(),
            ed25519: raw(&operator_key()),
            owner: owner(0),
            scope: quorate_documents::root::OperatorScope::UNLIMITED,
        }],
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

pub(crate) fn signed_root(root: &Root) -> Vec<u8> {
    sign_envelope(ROOT_TYPE, root.to_bytes(), &owner_keys()[..3])
}

pub(crate) fn verified_root() -> VerifiedRoot {
    VerifiedRoot::verify_first(&signed_root(&root())).expect("the root is valid")
}

pub(crate) fn committee() -> Committee {
    verified_root().committee().clone()
}

/// Returns the ID of the cluster whose first root is `root`.
pub(crate) fn cluster_id(root: &Root) -> Digest {
    Digest::of(&root.to_bytes())
}

/// Returns plan 37, which resizes the pool from 3 to 6 slots.
pub(crate) fn plan() -> Plan {
    Plan {
        v: 1,
        cluster: cluster_id(&root()),
        epoch: Epoch::new(1),
        target: target(),
        seq: CycleNumber::new(37),
        prev: Digest::ZERO,
        issued_at: UnixMillis::new(1_000_000),
        not_before: UnixMillis::new(1_000_000),
        expires_at: UnixMillis::new(1_900_000),
        desired: slots_state(6),
        preconditions: Preconditions { state: slots_state(3) },
        limits: Limits::Slots { min: 1, max: 12, max_step: 4 },
        verify: PlanVerification {
            series: "pool.queued_slots".to_owned(),
            op: VerifyOp::AtMost,
            value: DecimalValue { value: 5, scale: 0, unit: String::new() },
            by: UnixMillis::new(1_300_000),
            otherwise: VerifyElse::Finding,
        },
        rollback: slots_state(3),
        on_stale: OnStale::Hold,
        evidence: Digest::of(b"evidence"),
        policy: Digest::of(b"policy"),
        risk: Risk::Low,
        reason: PlanReason::Threshold,
    }
}

pub(crate) fn signed_plan(plan: &Plan) -> Vec<u8> {
    sign_envelope(PLAN_TYPE, plan.to_bytes(), &replica_keys()[..3])
}

/// Returns a head of shard 0 that lists `plan` as the newest plan.
pub(crate) fn head_with_plan(number: u64, mode: Mode, plan: &Plan) -> Head {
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

pub(crate) fn signed_head(head: &Head) -> Vec<u8> {
    sign_envelope(HEAD_TYPE, head.to_bytes(), &replica_keys()[1..])
}

/// Returns the agent's receipt for [`plan`].
pub(crate) fn receipt() -> Receipt {
    Receipt {
        v: 1,
        cluster: plan().cluster,
        target: target(),
        seq: plan().seq,
        plan: Digest::of(&plan().to_bytes()),
        outcome: ReceiptOutcome::Applied {},
        before: slots_state(3),
        after: slots_state(6),
        at: UnixMillis::new(1_002_000),
        counter: 5,
        refused_documents: 0,
        lost_receipts: 0,
    }
}

pub(crate) fn signed_receipt(receipt: &Receipt) -> Vec<u8> {
    sign_envelope(RECEIPT_TYPE, receipt.to_bytes(), &[agent_key()])
}

/// Returns the operator's first request, which puts the fixture's target on hold.
pub(crate) fn request() -> OperatorRequest {
    OperatorRequest {
        v: 1,
        cluster: cluster_id(&root()),
        epoch: Epoch::new(1),
        counter: 1,
        expires_at: UnixMillis::new(4_000_000_000_000),
        request: OperatorAction::Stop {
            targets: TargetSelection::These([target()].into()),
            mode: StopMode::Hold,
        },
    }
}
