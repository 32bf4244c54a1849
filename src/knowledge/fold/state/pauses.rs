//! Counts the targets that each template holds paused (rule PLAN-45, since rules version 4).
//!
//! Invariant: a plan counts from the moment it is logged, so plans in flight cannot exceed the cap together.

use std::collections::BTreeMap;

use super::ReplicatedState;
use crate::{fold::authority::ApplyObstacle, windows::restraints::PauseQuota};
use quorate_documents::{
    genesis::Template,
    plan::{DesiredState, Plan, PlanReason},
    policy::{ActionKind, Policy, PolicyMode, Target},
};
use quorate_types::{KeyId, Millis};

/// The longest time for which a failed pause counts, so that targets that cannot be paused do not use up the cap.
const LATE_WRITE_PERIOD: Millis = Millis::from_secs(120);

impl ReplicatedState {
    /// Returns the quota of each template that pauses, separately for the listed targets and each pattern's members.
    #[must_use]
    pub fn pause_quotas(&self) -> BTreeMap<String, PauseQuota> {
        let templates = self.genesis.templates().iter();
        let capped = templates.filter(|template| template.policy.has_pause_cap(self.genesis.rules));
        let quotas = capped.flat_map(|template| {
            let groups = self.quotas_of(template).into_values();
            groups.map(|(target, quota)| (target.halt_name(&template.policy.name), quota))
        });
        quotas.collect()
    }

    /// Returns whether the target at this index was found paused after a recovery or a failed plan (FOLD-N12, FOLD-U5).
    #[must_use]
    pub fn has_pause_of_unknown_origin(&self, index: usize) -> bool {
        self.targets
            .provenance(index)
            .is_some_and(|known| known.may_have_unreported_pause && known.paused_by.is_none())
            && self.target(index).is_some_and(|target| target.state == DesiredState::Paused {})
    }

    /// Returns whether an operator has stopped the target at this index. The hold after a recovery does not count.
    #[must_use]
    pub fn is_taken_over(&self, index: usize) -> bool {
        self.operations
            .target(index)
            .is_some_and(|controls| controls.stops().any(|(key, _)| key != KeyId::ZERO))
    }

    /// Returns whether a new plan of `policy` for the target at this index would exceed its template's pause
    /// cap, the number of targets that the template may keep paused at once.
    pub(super) fn exceeds_pause_cap(&self, plan: &Plan, policy: &Policy, index: usize) -> bool {
        // PLAN-45: fallback plans are exempt from the cap.
        let is_pause = plan.desired == DesiredState::Paused {} && plan.reason != PlanReason::Fallback;
        if !is_pause {
            return false;
        }
        let Some(template) = self.genesis.template_for_policy(policy) else { return false };
        if !template.policy.has_pause_cap(self.genesis.rules) {
            return false;
        }
        // Each pattern has a quota of its own.
        let pattern = self.genesis.targets[index].pattern();
        let quota = self.quotas_of(template).remove(&pattern);
        // Pausing a target that already counts towards the cap adds nothing.
        quota.is_some_and(|(_, quota)| quota.is_used_up()) && !self.holds_paused(policy, index)
    }

    /// Returns the template's pause quota for each pattern, with one of the pattern's targets. The key `None`
    /// stands for the targets that belong to no pattern.
    fn quotas_of(&self, template: &Template) -> BTreeMap<Option<&str>, (&Target, PauseQuota)> {
        let mut groups = BTreeMap::new();
        // A template has one instance for each of its targets, in the same order.
        let instances = &self.genesis.policies[template.places.clone()];
        for (instance, index) in instances.iter().zip(&template.targets) {
            let target = &self.genesis.targets[*index];
            let (_, quota) = groups.entry(target.pattern()).or_insert((target, PauseQuota::default()));
            quota.targets += 1;
            // PLAN-45: an operator is responsible for a stopped target, so it does not count.
            if self.holds_paused(instance, *index) && !self.is_taken_over(*index) {
                quota.held += 1;
            }
        }
        for (_, quota) in groups.values_mut() {
            quota.cap = self.genesis.governance.pause_cap(&template.policy.name, quota.targets);
        }
        groups
    }

    pub(super) fn pauses_for_symptom(&self, policy: &str) -> bool {
        self.genesis.policy(policy).is_some_and(|policy| {
            policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Pause)
                && policy.calendar_condition().is_none()
        })
    }

    /// Returns whether the policy that paused the target for a symptom was renamed or removed. Any template that covers
    /// the target may be its successor, so the pause counts for each.
    fn has_orphaned_pause(&self, index: usize) -> bool {
        let author = self.targets.provenance(index).and_then(|known| known.paused_by.as_ref());
        author.is_some_and(|author| author.pauses_for_symptom && self.genesis.policy(&author.name).is_none())
    }

    /// Returns the template instance that takes over a pause whose policy was renamed or removed. It prefers
    /// an active one with the same `page` setting as that policy.
    pub(super) fn heir_of_pause(&self, index: usize) -> Option<&Policy> {
        if !self.has_orphaned_pause(index) {
            return None;
        }
        let templates = self.genesis.templates().iter();
        let capped = templates.filter(|template| template.policy.has_pause_cap(self.genesis.rules));
        // Find each template's instance for this target. The instances are stored in the order of the
        // template's targets.
        let instances = capped.filter_map(|template| {
            let position = template.targets.iter().position(|target| *target == index)?;
            self.genesis.policies.get(template.places.start + position)
        });
        let author = self.targets.provenance(index)?.paused_by.as_ref()?;
        let is_preferred = |instance: &&Policy| {
            self.genesis.governance.asks_for_page(&instance.name) == author.pages
                && instance.action.as_ref().is_some_and(|action| action.controls.mode == PolicyMode::Act)
        };
        // `true` sorts last, so this picks a preferred instance if there is one, and otherwise the last.
        instances.max_by_key(is_preferred)
    }

    /// Returns whether the newest plan is a pause by this template instance that seemed to fail, but that the
    /// engine has committed anyway, or still may.
    ///
    /// For example, the agent's request to pause a DAG times out, so its receipt reports a failure. The
    /// engine commits the pause a moment later. If the plan did not count meanwhile, another could take its
    /// slot under the cap, and too many targets would be paused.
    fn may_have_paused_late(&self, instance: &Policy, index: usize) -> bool {
        let newest_change = self.targets.provenance(index).and_then(|provenance| provenance.changes().last());
        let Some(newest_change) = newest_change else { return false };
        let author = &newest_change.author;
        let is_unapplied_pause = !newest_change.is_applied
            && author.pauses_for_symptom
            && newest_change.made == (DesiredState::Paused {});
        if !is_unapplied_pause {
            return false;
        }
        let (Some(view), Some(now)) = (self.targets.belief(index), self.now()) else { return false };

        let has_receipt = self.targets.plan_without_receipt(index).is_none();
        // After a receipt, only a failed request leads to a backoff.
        let has_failed = has_receipt && view.restraints.backoff_until.is_some_and(|until| now < until);
        let may_still_commit = has_failed && now < view.as_of.plus(LATE_WRITE_PERIOD);
        // The pause of a renamed or removed policy counts for every instance that covers the target.
        let is_own = author.name == instance.name || self.genesis.policy(&author.name).is_none();
        let may_have_committed = || self.has_pause_of_unknown_origin(index);
        is_own && (may_still_commit || may_have_committed())
    }

    /// Returns whether a template's instance has paused the target, is about to, or may have. An orphaned
    /// pause, whose policy was renamed or removed, counts for every instance.
    fn holds_paused(&self, instance: &Policy, index: usize) -> bool {
        let is_pausing = || {
            let Some(plan) = self.targets.plan_without_receipt(index) else { return false };
            let plan = plan.document();
            let Some(author) = self.policy_of_plan(plan) else { return false };
            let is_valid = matches!(self.apply_obstacle(index), None | Some(ApplyObstacle::Unapproved));
            plan.desired == DesiredState::Paused {} && author.name == instance.name && is_valid
        };
        self.has_orphaned_pause(index)
            || self.paused_by(index) == Some(&instance.name)
            || is_pausing()
            || self.may_have_paused_late(instance, index)
    }
}
