//! Signed documents to store: plans, heads and receipts of one target.

use super::{MIDNIGHT, identity};
use quorate_documents::{
    certified::Certified,
    head::{HEAD_TYPE, Head, HeadEntry, Mode},
    plan::{
        DecimalValue, DesiredState, Limits, OnStale, PLAN_TYPE, Plan, PlanReason, PlanVerification,
        Preconditions, VerifyElse, VerifyOp,
    },
    policy::Risk,
    receipt::{RECEIPT_TYPE, Receipt, ReceiptOutcome},
};
use quorate_types::{
    Committee, CycleNumber, Digest, Envelope, HeadNumber, Millis, SecretKey, Shard, TargetId, encode_pae,
};

fn replica_keys() -> Vec<SecretKey> {
    (1..=4).map(|seed| SecretKey::from_seed(&[seed; 32])).collect()
}

fn sign_envelope(document_type: &str, body: Vec<u8>, signers: &[SecretKey]) -> Envelope {
    let bytes = encode_pae(document_type, &body);
    let signatures = signers.iter().map(|key| (key.public().id(), key.sign(&bytes))).collect();
    Envelope::new(document_type, body, signatures)
}

fn committee() -> Committee {
    let keys = replica_keys().iter().map(SecretKey::public).collect();
    Committee::new(identity().cluster, identity().epoch, keys).expect("four keys are a committee")
}

pub(super) fn target() -> TargetId {
    TargetId::new("extract_pool").expect("a valid name")
}

pub(super) fn plan(seq: u64) -> Plan {
    Plan {
        v: 1,
        cluster: identity().cluster,
        epoch: identity().epoch,
        target: target(),
        seq: CycleNumber::new(seq),
        prev: Digest::ZERO,
        issued_at: MIDNIGHT,
        not_before: MIDNIGHT,
        expires_at: MIDNIGHT.plus(Millis::from_secs(900)),
        desired: DesiredState::Slots { slots: 8 },
        preconditions: Preconditions { state: DesiredState::Slots { slots: 4 } },
        limits: Limits::Slots { min: 1, max: 16, max_step: 4 },
        verify: PlanVerification {
            series: "queued".to_owned(),
            op: VerifyOp::AtMost,
            value: DecimalValue { value: 20, scale: 0, unit: String::new() },
            by: MIDNIGHT,
            otherwise: VerifyElse::Finding,
        },
        rollback: DesiredState::Slots { slots: 4 },
        on_stale: OnStale::Hold,
        evidence: Digest::of(b"evidence"),
        policy: Digest::of(b"policy"),
        risk: Risk::Low,
        reason: PlanReason::Threshold,
    }
}

pub(super) fn certified_plan(seq: u64) -> Certified<Plan> {
    let envelope = sign_envelope(PLAN_TYPE, plan(seq).to_bytes(), &replica_keys()[1..]);
    Certified::verify_envelope(envelope, &committee()).expect("three of four signed")
}

pub(super) fn head(number: u64, mode: Mode) -> Head {
    Head {
        v: 1,
        cluster: identity().cluster,
        epoch: identity().epoch,
        shard: Shard::new(0),
        number: HeadNumber::new(number),
        time: MIDNIGHT.plus(Millis::from_secs(number)),
        targets: vec![HeadEntry {
            target: target(),
            seq: CycleNumber::new(7),
            plan: Digest::of(b"plan"),
            mode,
        }],
        log_size: 1,
        log_root: Digest::of(b"log"),
        roster: None,
        stale_after: None,
    }
}

pub(super) fn certified_head(number: u64, mode: Mode) -> Certified<Head> {
    let envelope = sign_envelope(HEAD_TYPE, head(number, mode).to_bytes(), &replica_keys()[..3]);
    Certified::verify_envelope(envelope, &committee()).expect("three of four signed")
}

pub(super) fn receipt(plan: Digest, outcome: ReceiptOutcome, counter: u64) -> (Receipt, Vec<u8>) {
    let receipt = Receipt {
        v: 1,
        cluster: identity().cluster,
        target: target(),
        seq: CycleNumber::new(7),
        plan,
        outcome,
        before: DesiredState::Slots { slots: 4 },
        after: DesiredState::Running {},
        at: MIDNIGHT,
        counter,
        refused_documents: 0,
        lost_receipts: 0,
    };
    let envelope =
        sign_envelope(RECEIPT_TYPE, receipt.to_bytes(), &[SecretKey::from_seed(&[9; 32])]).to_json();
    (receipt, envelope)
}
