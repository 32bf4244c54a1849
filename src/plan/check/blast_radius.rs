//! Checks the limits on how many targets may be changing or paused at once (I25).

use super::context::{CheckContext, TargetCounts, pattern_of};
use quorate_documents::{
    plan::{DesiredState, Plan, PlanReason},
    policy::{Policy, PolicyMode},
};
use quorate_knowledge::windows::snapshot::{Snapshot, TargetState};

/// Returns whether the plan keeps the number of changing targets within every limit that applies (I25). `policy` is
/// `None` for a proposal's plan.
pub(super) fn is_within_blast_radius(
    plan: &Plan,
    policy: Option<&Policy>,
    state: &TargetState,
    context: &CheckContext<'_>,
) -> bool {
    if matches!(plan.desired, DesiredState::Told { .. }) {
        return true; // A notification changes no target.
    }
    let snapshot = context.snapshot;
    // Limits apply per group: the members of one pattern, or all the targets that belong to no pattern.
    let pattern = pattern_of(snapshot, &plan.target);
    let group = TargetGroup {
        counts: context.group_counts.get(&pattern).copied().unwrap_or_default(),
        max_changing: pattern
            .and_then(|name| snapshot.genesis.pattern(name))
            .map(|pattern| pattern.max_changing),
        // A target that is already changing is counted already.
        added_by_plan: u64::from(state.changing_until.is_none()),
    };
    let cluster_limit_thousandths = snapshot.genesis.parameters.changing_milli;
    let is_proposal = policy.is_none();
    group.allows(group.counts, Some(cluster_limit_thousandths))
        && policy.is_none_or(|policy| is_within_own_limits(plan, policy, &group, context))
        && is_within_limits_of_target(plan, is_proposal, &group, context)
}

/// Returns whether a policy's plan is within that policy's own pause cap and limit on changing targets.
fn is_within_own_limits(
    plan: &Plan,
    policy: &Policy,
    group: &TargetGroup,
    context: &CheckContext<'_>,
) -> bool {
    let snapshot = context.snapshot;
    let waiting = count_waiting_siblings(plan, policy, snapshot);
    !exceeds_pause_cap(plan, policy, pattern_of(snapshot, &plan.target), snapshot)
        && group.is_within_limit_of(policy, waiting, context)
}

/// Returns whether the plan is within the limit on changing targets of every policy for its target. Before
/// rules 4, `context` lists no such policies.
fn is_within_limits_of_target(
    plan: &Plan,
    is_proposal: bool,
    group: &TargetGroup,
    context: &CheckContext<'_>,
) -> bool {
    // A plan that awaits approval counts only towards its own template, so none counts here.
    let waiting_plans = 0;
    let Some(limiting_policies) = context.limiting.get(&plan.target) else { return true };
    limiting_policies.iter().all(|other| {
        // The limit of a policy in shadow mode applies only to proposals.
        let is_acting = other.action.as_ref().is_some_and(|action| action.controls.mode == PolicyMode::Act);
        let applies = is_proposal || is_acting;
        !applies || group.is_within_limit_of(other, waiting_plans, context)
    })
}

/// The group of a plan's target: the members of its pattern, or else all listed targets.
struct TargetGroup {
    counts: TargetCounts,
    /// The pattern's `max_changing`, or `None` for listed targets.
    max_changing: Option<u32>,
    /// The number of changing targets that the plan adds: one, or zero if its target is already changing.
    added_by_plan: u64,
}

impl TargetGroup {
    /// Returns whether `counts` with the plan's target stays within the pattern's limit, and within `limit_milli`
    /// thousandths of the counted targets.
    fn allows(&self, counts: TargetCounts, limit_milli: Option<u32>) -> bool {
        let changing = counts.changing + self.added_by_plan;
        let fits_pattern = self.max_changing.is_none_or(|limit| changing <= u64::from(limit));
        // One change is always allowed, however small the fraction is.
        let fits_fraction = changing == 1
            || limit_milli.is_none_or(|milli| changing * 1000 <= u64::from(milli) * counts.total);
        fits_pattern && fits_fraction
    }

    /// Returns whether the plan stays within a policy's `changing_at_once`. An instance of a template counts only
    /// that template's targets, and treats `waiting` more of them as changing.
    fn is_within_limit_of(&self, policy: &Policy, waiting: u64, context: &CheckContext<'_>) -> bool {
        let counts = match context.template_counts.get(policy.name.as_str()) {
            Some(counts) => TargetCounts { changing: counts.changing + waiting, total: counts.total },
            None => self.counts,
        };
        let limit_milli = policy.action.as_ref().and_then(|action| action.controls.changing_milli);
        self.allows(counts, limit_milli)
    }
}

/// Counts the other targets in the plan's group for which a plan of the same template awaits approval. From
/// rules 4 on they count as changing, because operators may approve them all at once.
fn count_waiting_siblings(plan: &Plan, policy: &Policy, snapshot: &Snapshot<'_>) -> u64 {
    let needs_approval = policy.action.as_ref().is_some_and(|action| action.controls.approvals.needed > 0);
    if !needs_approval || !snapshot.genesis.rules.limits_belong_to_targets() {
        return 0;
    }
    // Only an instance of a template, named `template@target`, has siblings.
    let Some((template, _)) = policy.name.split_once('@') else { return 0 };
    let mut count = 0;
    for target in snapshot.awaiting.keys().filter(|target| **target != plan.target) {
        let Some(state) = snapshot.targets.get(target) else { continue };
        if state.changing_until.is_some() {
            continue; // It is already counted as changing.
        }
        let Some(waiting_plan) = state.recent_plans.last() else { continue };
        let is_same_template = waiting_plan.policy.split_once('@').is_some_and(|(name, _)| name == template);
        if is_same_template && pattern_of(snapshot, target) == pattern_of(snapshot, &plan.target) {
            count += 1;
        }
    }
    count
}

/// Returns whether the plan is a pause by a template that has reached its cap on paused targets.
fn exceeds_pause_cap(plan: &Plan, policy: &Policy, pattern: Option<&str>, snapshot: &Snapshot<'_>) -> bool {
    // A fallback, which a policy applies when it has no data, is exempt from the cap.
    let is_capped_pause = plan.desired == DesiredState::Paused {} && plan.reason != PlanReason::Fallback;
    if !is_capped_pause {
        return false;
    }
    // Only an instance of a template, named `template@target`, has a cap.
    let Some((template, _)) = policy.name.split_once('@') else { return false };
    // A template has one cap for its listed targets, and one for the members of each pattern.
    let key = match pattern {
        Some(pattern) => format!("{template}@{pattern}"),
        None => template.to_owned(),
    };
    let Some(quota) = snapshot.restraints.pauses.get(&key) else { return false };
    let paused_targets = quota.held;
    // Once every target is counted as paused, this plan cannot add another one.
    let may_add_pause = paused_targets < quota.targets;
    paused_targets >= quota.cap && may_add_pause
}
