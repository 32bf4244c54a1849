//! The planner's state during one cycle: the order of the policies, and the targets and limits that earlier plans
//! of the cycle have used (rules PLAN-1, PLAN-15 and PLAN-16).

use std::{cell::OnceCell, collections::BTreeMap};

use super::approval_limit::ApprovalGroup;
use crate::{
    bundle::EvidenceBundle,
    calendars::Calendars,
    check::{CheckContext, PlanViolation, check_with_context},
    restraint,
};
use quorate_documents::{
    finding::Finding,
    genesis::ChangingTargets,
    plan::{DesiredState, Plan, PlanReason},
    policy::{ActionKind, IfWorse, Policy, split_instance_name},
};
use quorate_knowledge::{
    proposal::Proposal,
    windows::{
        restraints::PauseQuota,
        snapshot::{FailedPlan, Snapshot, TargetState},
    },
};
use quorate_types::{Digest, TargetId};

pub(super) struct CyclePlanner<'a> {
    pub(super) snapshot: &'a Snapshot<'a>,
    pub(super) complete: &'a dyn Fn() -> &'a Snapshot<'a>,
    /// The findings from this window, and earlier findings that still need a retry.
    findings: &'a [Finding],
    /// The findings, grouped by policy name.
    by_policy: BTreeMap<&'a str, Vec<&'a Finding>>,
    /// The evidence bundle and its digest. Like the checker's index, it is computed lazily, because most
    /// cycles make no plans.
    pub(super) evidence: OnceCell<(Digest, Vec<u8>)>,
    check_context: OnceCell<CheckContext<'a>>,
    /// The targets that have a change in progress, including those with a plan in this cycle (PLAN-22).
    pub(super) changing: ChangingTargets,
    /// The groups of the templates that need approvals, by `Target::halt_name` (PLAN-44).
    pub(super) approval_groups: OnceCell<BTreeMap<String, ApprovalGroup>>,
    /// The few targets on which a plan has made things worse. Every policy looks for its own in every cycle.
    with_failures: BTreeMap<&'a TargetId, &'a TargetState>,
    /// The targets that have a plan in this cycle, each with the policy that made it.
    pub(super) claimed_targets: BTreeMap<TargetId, &'a Policy>,
    /// The targets that have a proposal's plan in this cycle.
    pub(super) proposed_targets: BTreeMap<&'a TargetId, &'a Proposal>,
    pub(super) calendars: Calendars<'a>,
    /// The pauses of each template, including those of this cycle (PLAN-45).
    pub(super) pauses: BTreeMap<String, PauseQuota>,
}

/// A policy's rank in planning. Keys compare field by field, and the lowest is tried first (PLAN-16).
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PriorityKey {
    pub(super) has_no_rollback: bool,
    pub(super) failures_in_a_row: u32,
}

impl<'a> CyclePlanner<'a> {
    /// Creates the planner for one cycle. `snapshot` may lack uninvolved targets, and `complete` returns the
    /// full one on demand.
    pub(super) fn new(
        snapshot: &'a Snapshot<'a>,
        complete: &'a dyn Fn() -> &'a Snapshot<'a>,
        findings: &'a [Finding],
    ) -> Self {
        let mut by_policy: BTreeMap<&str, Vec<&Finding>> = BTreeMap::new();
        for finding in findings {
            if let Some(policy) = &finding.policy {
                by_policy.entry(policy).or_default().push(finding);
            }
        }
        let changing = snapshot.targets.iter().filter(|(_, state)| state.changing_until.is_some());
        let with_failures = snapshot.targets.iter().filter(|(_, state)| state.has_failures());
        Self {
            snapshot,
            complete,
            with_failures: with_failures.collect(),
            findings,
            by_policy,
            evidence: OnceCell::new(),
            check_context: OnceCell::new(),
            approval_groups: OnceCell::new(),
            changing: ChangingTargets::new(
                snapshot.genesis,
                changing.filter_map(|(target, _)| snapshot.genesis.target_index(target)),
            ),
            claimed_targets: BTreeMap::new(),
            proposed_targets: BTreeMap::new(),
            calendars: Calendars::new(&snapshot.genesis.governance, snapshot.now),
            pauses: snapshot.restraints.pauses.clone(),
        }
    }

    pub(super) fn findings_for_policy(&self, policy: &str) -> impl Iterator<Item = &'a Finding> {
        self.by_policy.get(policy).into_iter().flatten().copied()
    }

    pub(super) fn evidence_digest(&self) -> Digest {
        let encode = || {
            let bundle = EvidenceBundle::encode((self.complete)(), self.findings);
            (Digest::of(&bundle), bundle)
        };
        let (digest, _) = self.evidence.get_or_init(encode);
        *digest
    }

    pub(super) fn check(&self, plan: &Plan) -> Result<(), Vec<PlanViolation>> {
        let context =
            self.check_context.get_or_init(|| CheckContext::from_snapshot((self.complete)(), self.findings));
        check_with_context(plan, context)
    }

    /// Records that the target has its plan for this cycle (PLAN-1 and PLAN-22).
    pub(super) fn mark_target_as_planned(&mut self, target: &TargetId, by: &'a Policy) {
        self.claimed_targets.insert(target.clone(), by);
        // A notification changes nothing, so it does not count towards `changing_at_once`.
        if let Some(state) = self.snapshot.targets.get(target)
            && !is_notification_target(state)
            && let Some(index) = self.snapshot.genesis.target_index(target)
        {
            let is_changing = true;
            self.changing.set_changing(self.snapshot.genesis, index, is_changing);
        }
    }

    /// Counts the plan towards its template's cap on paused targets, if it is such a pause (PLAN-45).
    pub(super) fn count_pause(&mut self, plan: &Plan, policy: &Policy) {
        if let Some(key) = pause_quota_key(plan, policy, self.snapshot)
            && let Some(quota) = self.pauses.get_mut(&key)
        {
            quota.held += 1;
        }
    }

    /// Returns the policies in the order in which they are tried, each with its index in the genesis (PLAN-1
    /// and PLAN-16).
    pub(super) fn policies_by_priority(&self) -> Vec<(usize, &'a Policy)> {
        let mut policies: Vec<(usize, &Policy)> = self.snapshot.genesis.policies.iter().enumerate().collect();
        let unapplied_plans = |policy: &Policy| match &policy.action {
            Some(action) => restraint::restraints_for_action(self.snapshot, action).unapplied,
            None => 0,
        };
        // PLAN-34: a target whose plans were not applied gets only the capacity that no other target needs.
        policies.sort_by_cached_key(|(_, policy)| (unapplied_plans(policy), self.priority_key(policy)));
        policies
    }

    /// Returns the key that orders policies for planning, lowest first. Policies with a plan to roll back
    /// come first. Ties go to the policy with fewer consecutive plans that made things worse.
    pub(super) fn priority_key(&self, policy: &Policy) -> PriorityKey {
        let state = policy.action.as_ref().and_then(|action| self.with_failures.get(&action.target));
        let record = state.and_then(|state| state.records.get(&policy.name));
        PriorityKey {
            has_no_rollback: self.failed_plan(policy).is_none(),
            failures_in_a_row: record.map_or(0, |record| record.failures_in_a_row),
        }
    }

    /// Returns the policy's plan that made things worse, if it is to be rolled back now: the policy allows
    /// that, and the target is still in the state that the plan set (PLAN-15). A retry or a notification is
    /// never rolled back.
    pub(super) fn failed_plan(&self, policy: &Policy) -> Option<&'a FailedPlan> {
        let action = policy.action.as_ref()?;
        // From rules 3 on, a pause is undone only if the policy explicitly asks for that with `Resume`.
        let is_protected_pause =
            action.change == ActionKind::Pause && self.snapshot.genesis.rules.protects_pauses();
        let may_roll_back = match action.controls.if_worse {
            IfWorse::Resume => true,
            IfWorse::Rollback => !is_protected_pause,
            IfWorse::Keep => false,
        };
        if !may_roll_back {
            return None;
        }
        let state = *self.with_failures.get(&action.target)?;
        // `made` is the state that the failed plan set, and `back` is its rollback state.
        let failed = state.failed.as_ref()?;
        let is_own = failed.policy == Digest::of_value(policy);
        // A retry or a notification leaves no lasting state, and cannot be undone.
        let is_reversible = failed.back.is_persistent() && failed.back != failed.made;
        let is_still_in_effect = state.state == failed.made;
        (is_own && is_reversible && is_still_in_effect).then_some(failed)
    }
}

/// Returns the key of the quota that a plan would use, if it is a template's pause (PLAN-45).
pub(super) fn pause_quota_key(plan: &Plan, policy: &Policy, snapshot: &Snapshot<'_>) -> Option<String> {
    let is_pause = plan.desired == DesiredState::Paused {} && plan.reason != PlanReason::Fallback;
    if !is_pause {
        return None;
    }
    let (template, _) = split_instance_name(&policy.name)?;
    Some(snapshot.genesis.target(&plan.target)?.halt_name(template))
}

pub(super) const fn is_notification_target(state: &TargetState) -> bool {
    matches!(state.state, DesiredState::Untold {} | DesiredState::Told { .. })
}
