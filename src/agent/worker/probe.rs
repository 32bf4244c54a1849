//! The placeholder plan with which a target is read while it has no plan to apply.
//!
//! Invariant: it is never signed or applied.

use quorate_documents::{
    plan::{
        DecimalValue, OnStale, Plan, PlanReason, PlanVerification, Preconditions, Risk, VerifyElse, VerifyOp,
    },
    roster::RosterEntry,
};
use quorate_types::{Committee, CycleNumber, Digest, Quantity, TargetId, UnixMillis};

/// Builds the placeholder plan that an actuator receives for a read outside a plan.
pub(crate) fn build_probe_plan(committee: &Committee, target: &TargetId, entry: &RosterEntry) -> Plan {
    let state = entry.initial;
    let never = UnixMillis::ZERO;
    let value = DecimalValue::from_quantity_exact(Quantity::ZERO, "").expect("zero has few digits");
    Plan {
        v: 1,
        cluster: committee.cluster(),
        epoch: committee.epoch(),
        target: target.clone(),
        seq: CycleNumber::ZERO,
        prev: Digest::ZERO,
        issued_at: never,
        not_before: never,
        expires_at: never,
        desired: state,
        preconditions: Preconditions { state },
        limits: entry.limits.clone(),
        verify: PlanVerification {
            series: String::new(),
            op: VerifyOp::Present,
            value,
            by: never,
            otherwise: VerifyElse::Finding,
        },
        rollback: state,
        on_stale: OnStale::Hold,
        evidence: Digest::ZERO,
        policy: Digest::ZERO,
        risk: Risk::Low,
        reason: PlanReason::Threshold,
    }
}
