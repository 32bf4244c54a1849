//! Checks that a policy's target may get a plan now, given stops, pending plans and the limits that targets share
//! (rules PLAN-1, PLAN-9, PLAN-22, PLAN-26, PLAN-29, PLAN-39, PLAN-42, PLAN-44 and PLAN-45).

use super::{
    approval_limit::ApprovalGroup,
    cycle::{CyclePlanner, is_notification_target, pause_quota_key},
};
use crate::report::{HoldReason, Precedence};
use quorate_documents::{
    plan::{DesiredState, Plan, PlanReason},
    policy::{Policy, PolicyAction, Target},
};
use quorate_knowledge::windows::snapshot::{Contradiction, TargetState};

impl<'a> CyclePlanner<'a> {
    /// Returns the action's target and its state, unless the target is stopped (PLAN-9) or the metrics
    /// contradict its state (PLAN-26). Also fails if the target is unknown, or while a proposal holds it or
    /// has a plan for it.
    pub(super) fn find_actionable_target(
        &self,
        action: &PolicyAction,
    ) -> Result<(&'a Target, &'a TargetState), HoldReason> {
        let snapshot = self.snapshot;
        let target = snapshot.genesis.target(&action.target).ok_or(HoldReason::UnknownTarget)?;
        let state = snapshot.targets.get(&action.target).ok_or(HoldReason::UnknownTarget)?;
        if let Some(by) = snapshot.stopped.get(&action.target) {
            return Err(HoldReason::Stopped { by: by.clone() });
        }
        // PLAN-39: policies leave a target alone while a proposal holds it or has a plan for it.
        if let Some((_, description)) = snapshot.restraints.proposals.held.get(&action.target) {
            return Err(HoldReason::Proposal { proposal: description.clone() });
        }
        if let Some(proposal) = self.proposed_targets.get(&action.target) {
            return Err(HoldReason::Proposal { proposal: proposal.to_string() });
        }
        match state.contradiction {
            Some(Contradiction { seen, since, .. }) => {
                Err(HoldReason::Contradicted { said: state.state, seen: seen.to_string(), since })
            }
            None => Ok((target, state)),
        }
    }

    /// Checks that a plan that needs approval would not interrupt a pending approval or evaluation (PLAN-29).
    pub(super) fn check_nothing_is_pending(
        &self,
        action: &PolicyAction,
        target: &Target,
        state: &TargetState,
    ) -> Result<(), HoldReason> {
        if action.controls.approvals.needed == 0 {
            return Ok(());
        }
        if let Some(until) = self.snapshot.awaiting.get(&target.id) {
            return Err(HoldReason::Awaiting { until: *until });
        }
        if let Some(judging) = &state.judging {
            return Err(HoldReason::Judging { by: judging.by });
        }
        Ok(())
    }

    /// Checks that a plan would not leave too many targets changing at once (PLAN-22).
    pub(super) fn check_blast_radius(
        &self,
        policy: &Policy,
        action: &PolicyAction,
    ) -> Result<(), HoldReason> {
        if self.snapshot.targets.get(&action.target).is_some_and(is_notification_target) {
            // A notification changes no target.
            return Ok(());
        }
        let genesis = self.snapshot.genesis;
        let too_many = genesis
            .target_index(&action.target)
            .and_then(|index| self.changing.exceeded_concurrency_limit(genesis, policy, index))
            .or_else(|| self.exceeded_approval_limit(policy, action));
        match too_many {
            Some((others, most)) => Err(HoldReason::TooManyChanging { others, most }),
            None => Ok(()),
        }
    }

    /// Checks a template's limit on changing targets, counting those whose plans await approval as changing
    /// too (PLAN-44). Returns the number of other such targets and the limit if the limit is reached, and
    /// otherwise `None`.
    fn exceeded_approval_limit(&self, policy: &Policy, action: &PolicyAction) -> Option<(usize, usize)> {
        let genesis = self.snapshot.genesis;
        // Only plans that need approval wait, and they count only from rules 4 on.
        if action.controls.approvals.needed == 0 || !genesis.rules.limits_belong_to_targets() {
            return None;
        }
        let limit_thousandths = action.controls.changing_milli;
        let target = genesis.target(&action.target)?;
        let template = genesis.template_for_policy(policy)?;
        let group_name = target.halt_name(&template.policy.name);
        let groups = self.approval_groups.get_or_init(|| ApprovalGroup::find_all((self.complete)()));
        groups.get(&group_name)?.exceeded_limit(
            limit_thousandths,
            &action.target,
            self.claimed_targets.keys(),
        )
    }

    /// Checks that the target's newest plan, if it can still be applied, is neither a rollback nor a plan for
    /// the same change (PLAN-42).
    pub(super) fn check_is_no_repeat(
        &self,
        target: &Target,
        state: &TargetState,
        desired: DesiredState,
    ) -> Result<(), HoldReason> {
        let genesis = self.snapshot.genesis;
        // Before rules 4, a new plan may replace any earlier one.
        if !genesis.rules.budgets_count_changes() {
            return Ok(());
        }
        let Some(until) = self.snapshot.awaiting.get(&target.id) else { return Ok(()) };
        let Some(newest) = state.recent_plans.last() else { return Ok(()) };
        // PLAN-29: a plan that needs no approval does not wait for one that does.
        let action = genesis.policy(&newest.policy).and_then(|policy| policy.action.as_ref());
        let needs_approval = action.is_some_and(|action| action.controls.approvals.needed > 0);
        let is_repeat = !needs_approval && newest.from == state.state && is_same_change(newest.to, desired);
        if is_repeat || newest.reason == PlanReason::Rollback {
            return Err(HoldReason::Awaiting { until: *until });
        }
        Ok(())
    }

    /// Checks that a template's pause stays within its cap on paused targets (PLAN-45).
    pub(super) fn check_pause_cap(&self, plan: &Plan, policy: &Policy) -> Result<(), HoldReason> {
        if let Some(key) = pause_quota_key(plan, policy, self.snapshot)
            && let Some(quota) = self.pauses.get(&key)
            && quota.is_used_up()
        {
            return Err(HoldReason::PauseCap { most: quota.cap });
        }
        Ok(())
    }

    /// Checks that no other policy has already made a plan for the same target in this cycle (PLAN-1).
    pub(super) fn check_target_has_no_plan(&self, policy: &Policy, plan: &Plan) -> Result<(), HoldReason> {
        let Some(earlier_policy) = self.claimed_targets.get(&plan.target) else { return Ok(()) };
        // Work out for the report why the other policy was tried first.
        let winner_priority = self.priority_key(earlier_policy);
        let loser_priority = self.priority_key(policy);
        let only_winner_rolls_back = loser_priority.has_no_rollback && !winner_priority.has_no_rollback;
        let because = if only_winner_rolls_back {
            Precedence::TakesBack
        } else if winner_priority.failures_in_a_row < loser_priority.failures_in_a_row {
            Precedence::FailedLess
        } else {
            // The winner comes first in the configuration.
            Precedence::StandsFirst
        };
        Err(HoldReason::TargetTaken { by: earlier_policy.name.clone(), wanted: plan.desired, because })
    }
}

/// Returns whether two plans from the same state ask for the same change. Any two retries do, because each retry
/// period ends at its own issue time.
pub(super) fn is_same_change(one: DesiredState, other: DesiredState) -> bool {
    one == other || matches!((one, other), (DesiredState::Retried { .. }, DesiredState::Retried { .. }))
}
