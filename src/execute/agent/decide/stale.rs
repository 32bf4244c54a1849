//! Decides whether an agent that receives no new heads keeps its last change or rolls it back (AGENT-3).

use super::{AgentStep, DecisionInputs, IdleReason, TrustConfig, find_head_entry, is_from_rules_3_or_later};
use crate::agent::state::{AcceptedPlan, AgentState, ApplyGoal, HeadHighWaterMark, PlanProgress};
use quorate_documents::{
    head::{Head, Mode},
    plan::{DesiredState, OnStale},
    receipt::{ReceiptOutcome, Refusal},
};
use quorate_types::{CycleNumber, TargetId};

/// Returns the agent's next step while no new heads arrive. The applied plan's `on_stale` mode decides
/// whether the agent keeps or rolls back the change (AGENT-3).
pub(super) fn step_when_stale(
    trust: &TrustConfig,
    state: &AgentState,
    now: &DecisionInputs<'_>,
) -> AgentStep {
    let Some(accepted) = state.plan() else { return AgentStep::Wait(IdleReason::Stale) };
    let must_roll_back = match accepted.plan.document().on_stale {
        OnStale::Hold => false,
        OnStale::Rollback => accepted.is_applied(),
    };
    if !must_roll_back {
        return AgentStep::Wait(IdleReason::Stale);
    }
    // The stored head was verified when it was admitted, and it survives a restart.
    let Some(head) = state.head().and_then(HeadHighWaterMark::head) else {
        return AgentStep::Wait(IdleReason::StaleOnHold);
    };
    if !allows_rollback(&head, &trust.target) {
        return AgentStep::Wait(IdleReason::StaleOnHold);
    }
    if was_stale_at_startup(trust, &head, now) {
        // The target may have been stopped while the agent was down, so this head justifies no rollback.
        return AgentStep::Wait(IdleReason::Stale);
    }
    // AGENT-3: from rules 3 on, the agent undoes nothing that a person may have done.
    let respects_manual_changes = is_from_rules_3_or_later(&head);
    rollback_step(accepted, now.observed, respects_manual_changes)
}

/// Returns whether the last head that the agent received lets it roll the target back. A stop stays in force
/// while heads are stale, because the operator who stopped the target wants no changes to it.
fn allows_rollback(head: &Head, target: &TargetId) -> bool {
    let Some(entry) = find_head_entry(head, target) else { return false };
    // AGENT-12: a target that was added again without a plan has nothing to roll back.
    let has_plan = entry.seq > CycleNumber::ZERO;
    match entry.mode {
        Mode::Act | Mode::Waiting => has_plan,
        Mode::Hold | Mode::Revoked => false,
    }
}

/// Returns whether the `stored` head is from before the agent started, and was already stale by then.
fn was_stale_at_startup(trust: &TrustConfig, stored: &Head, now: &DecisionInputs<'_>) -> bool {
    if now.head.is_some() {
        return false;
    }
    // No head has arrived since startup, so the wait for one equals the uptime.
    let uptime = now.freshness.time_since_last_head(now.monotonic);
    now.wall.since(stored.time) > uptime.plus(trust.stale_after).plus(trust.clock_tolerance)
}

/// Returns the next step of rolling back an applied plan. `observed` is the target's state, once it has been
/// read. With `respects_manual_changes`, the agent neither undoes nor claims a change that a person may have
/// made.
fn rollback_step(
    accepted: &AcceptedPlan,
    observed: Option<DesiredState>,
    respects_manual_changes: bool,
) -> AgentStep {
    let document = accepted.plan.document();
    // The outcome `Noop` means that the target was already in the plan's state.
    let was_found_paused = accepted.progress == (PlanProgress::Done { outcome: ReceiptOutcome::Noop {} })
        && document.desired == (DesiredState::Paused {});
    if respects_manual_changes && was_found_paused {
        return AgentStep::Wait(IdleReason::Stale); // The pause may be a person's.
    }
    let plan = Box::new(accepted.plan.clone());
    match observed {
        None => AgentStep::Read(plan),
        // The target is already back, and no person is assumed to have done that.
        Some(state) if state == document.rollback && !respects_manual_changes => {
            AgentStep::AlreadyBack { plan, state }
        }
        Some(before) if before == document.desired => {
            AgentStep::Apply { plan, before, aim: ApplyGoal::Rollback }
        }
        // The target was changed in the meantime, by a person or by a connected agent that has a newer plan.
        Some(_) => AgentStep::Refuse { plan, why: Refusal::Precondition },
    }
}
