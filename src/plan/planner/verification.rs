//! Derives the goal against which a plan's effect is evaluated.

use crate::report::{HoldReason, PolicyDecision};
use quorate_documents::{
    plan::{DecimalValue, PlanReason, PlanVerification, VerifyElse, VerifyOp},
    policy::{Condition, Policy, ThresholdSide},
};
use quorate_types::{Quantity, UnixMillis};

/// Returns what the policy's series must show by the time `by` for the plan to have helped.
pub(super) fn build_plan_verification(
    policy: &Policy,
    reason: PlanReason,
    by: UnixMillis,
) -> Result<PlanVerification, Box<PolicyDecision>> {
    // `Present` and `Ended` compare with no bound, so their zero is a placeholder.
    let (op, bound) = match (reason, &policy.condition) {
        // PLAN-23: for a fallback, the only goal is that data arrives again.
        (PlanReason::Fallback, _) => (VerifyOp::Present, Quantity::ZERO),
        // `leave` is the value at which the symptom ends.
        (_, Condition::Threshold { side: ThresholdSide::Above, leave, .. }) => (VerifyOp::AtMost, *leave),
        (_, Condition::Threshold { side: ThresholdSide::Below, leave, .. }) => (VerifyOp::AtLeast, *leave),
        // These conditions have no fixed bound to return to, so the series only has to be present.
        (
            _,
            Condition::Absence { .. }
            | Condition::Inactivity { .. }
            | Condition::Capacity(_)
            | Condition::Goal(_)
            | Condition::Brake { .. }
            | Condition::Detection { .. },
        ) => (VerifyOp::Present, Quantity::ZERO),
        // The count of failures must drop below the threshold.
        (_, Condition::Failing(failing)) => (VerifyOp::AtMost, failing.threshold().minus(Quantity::ONE)),
        (_, Condition::Expression { .. }) => (VerifyOp::Ended, Quantity::ZERO),
        // A conservation policy has no action, so no plan needs this.
        (_, Condition::Conservation { .. }) => return Err(PolicyDecision::Found.into()),
    };
    let no_unit = "";
    Ok(PlanVerification {
        series: policy.indicator.selector.name.clone(),
        op,
        value: DecimalValue::from_quantity_exact(bound, no_unit).ok_or(HoldReason::Unrepresentable)?,
        by,
        otherwise: VerifyElse::Finding,
    })
}
