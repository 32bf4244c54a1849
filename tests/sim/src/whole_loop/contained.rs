//! The invariants **Contained** and **Entitled**: every change that the agent makes to a target is within its
//! limits and authorized.
//!
//! They are checked against the ground truth when a plan is applied. `tests/sim/README.md` lists the
//! exceptions.

use super::{
    engine::{DAG_COUNT, MIN_SLOTS},
    fault::LoopFaultKind,
    policy::{FLEET_VERIFY_TIMEOUT, POLICY_COOLDOWN, PolicyKind, TARGET_COOLDOWN},
    scenario::LoopScenario,
    target::SimulatedTarget,
    time::{Seconds, WINDOW},
    worker::AgentChange,
};
use quorate_documents::{
    plan::{DesiredState, Plan, PlanReason},
    policy::ActionKind,
};
use quorate_types::CycleNumber;

/// The amount by which a configured time limit can appear shorter when it is measured in true time. The
/// cluster measures limits in its agreed time, which lags behind true time and advances one window at a time.
pub(super) const AGREED_TIME_LAG: Seconds = 2 * WINDOW + 2;

/// How soon after a plan is decided a person must undo it, so that the cluster detects the undo before the
/// policy's cooldown ends.
const MANUAL_UNDO_DEADLINE: Seconds = 15;

/// The maximum time that the cluster needs to detect that a plan was manually undone, measured from the
/// plan's decision.
const UNDO_DETECTION_DELAY: Seconds = 50;

/// The number of undone plans after which quorate must stop changing a target.
pub(super) const MAX_UNDONE_PLANS: usize = 3;

/// The true history of each target's plans, by target index.
#[derive(Debug)]
pub(super) struct PlanLimitChecker(Vec<TargetPlanHistory>);

#[derive(Clone, Debug, Default)]
struct TargetPlanHistory {
    /// The plans that were decided under rules 4, oldest first.
    plans: Vec<DecidedPlan>,
    /// The last plan that changed the target, and when it first did.
    applied: Option<(CycleNumber, Seconds)>,
    /// The time since which the agent has not been authorized to change the target.
    unentitled_since: Option<Seconds>,
    /// The number of this target's plans that were manually undone in a way that the cluster must have
    /// detected.
    undone: usize,
    /// Whether a manual change is the normal end of this target's plans.
    expects_resumes: bool,
    /// Whether any plan for this target was manually undone or made the symptom worse.
    is_setback: bool,
    /// The number of plans that have changed the target.
    changes: u32,
    /// Whether the last change was a rollback caused by stale heads, in which case its plan may be applied
    /// again.
    is_rolled_back: bool,
    /// The sequence number of the target's last plan before the target was removed from the cluster.
    removed_through: Option<CycleNumber>,
}

#[derive(Clone, Copy, Debug)]
struct DecidedPlan {
    seq: CycleNumber,
    at: Seconds,
    desired: DesiredState,
    is_rollback: bool,
    /// The reason why this plan must not change its target, if any. Such a plan is still no violation if the
    /// target is already in the desired state.
    forbidden_reason: Option<&'static str>,
}

impl PlanLimitChecker {
    pub(super) fn new(scenario: &LoopScenario) -> Self {
        Self(vec![TargetPlanHistory::default(); scenario.watches.len()])
    }

    /// Returns the time up to which the failures of a target's DAG were already handled, by a plan or a
    /// manual change.
    pub(super) fn failures_handled_until(&self, watch: usize, target: &SimulatedTarget) -> Seconds {
        self.0[watch].applied.map(|(_, at)| at).max(target.changed_by_hand).unwrap_or(0)
    }

    /// Records a plan. `is_repeated` means that the plan is justified only by failures that were already
    /// handled.
    pub(super) fn record_plan(
        &mut self,
        scenario: &LoopScenario,
        watch: usize,
        plan: &Plan,
        is_repeated: bool,
        now: Seconds,
    ) {
        let setbacks = scenario.template_instances_of(watch).filter(|dag| self.0[*dag].is_setback).count();
        let objections = [
            (is_repeated, "for failures that were already handled"),
            (self.0[watch].undone >= MAX_UNDONE_PLANS, "although something keeps resetting it"),
            (setbacks == DAG_COUNT, "although its template's plans were undone or harmful on every target"),
        ];
        let forbidden_reason = objections.into_iter().find_map(|(holds, why)| holds.then_some(why));
        let (seq, desired, is_rollback) = (plan.seq, plan.desired, plan.reason == PlanReason::Rollback);
        self.0[watch].is_setback |= is_rollback;
        self.0[watch].expects_resumes = scenario.watches[watch].expects_resumes();
        self.0[watch].plans.push(DecidedPlan { seq, at: now, desired, is_rollback, forbidden_reason });
    }

    /// Clears the plans of a removed target. If it is added again, it counts as a new target.
    pub(super) fn forget_target(&mut self, watch: usize) {
        let TargetPlanHistory { unentitled_since, removed_through, ref plans, .. } = self.0[watch];
        let removed_through = plans.last().map(|plan| plan.seq).or(removed_through);
        self.0[watch] =
            TargetPlanHistory { unentitled_since, removed_through, ..TargetPlanHistory::default() };
    }

    /// Resets the counts of undone plans, because an operator has resumed the targets or changed the
    /// policies.
    pub(super) fn reset_undo_counts(&mut self) {
        for record in &mut self.0 {
            (record.undone, record.is_setback) = (0, false);
        }
    }

    /// Updates one target's history for this second. `forgiven` is the last time at which an operator request
    /// was in flight, and plans up to then do not count as undone.
    pub(super) fn track_target(
        &mut self,
        watch: usize,
        target: &mut SimulatedTarget,
        is_entitled: bool,
        forgiven: Seconds,
        now: Seconds,
    ) {
        let record = &mut self.0[watch];
        record.unentitled_since = (!is_entitled).then(|| record.unentitled_since.unwrap_or(now));
        let Some(plan) = record.plans.last() else { return };
        let is_applied = record.applied.is_some_and(|(seq, _)| seq == plan.seq);
        if !is_applied && plan.desired == target.state {
            // Another agent could have applied the plan.
            target.changed_by_hand = None;
        }
        if now == plan.at + UNDO_DETECTION_DELAY {
            let is_undone = is_applied
                && !record.expects_resumes
                && forgiven < plan.at
                && target.observable_since.is_some_and(|since| since < plan.at)
                && target.changed_by_hand.is_some_and(|at| (plan.at..=plan.at + MANUAL_UNDO_DEADLINE).contains(&at))
                // No plan here removes slots from a pool that people reset.
                && target.state.numeric_value() <= plan.desired.numeric_value();
            record.undone += usize::from(is_undone);
            record.is_setback |= is_undone;
        }
    }

    /// Checks a change that the agent has just made.
    pub(super) fn check_agent_change(
        &mut self,
        scenario: &LoopScenario,
        targets: &mut [SimulatedTarget],
        change: AgentChange,
        now: Seconds,
    ) -> Result<(), String> {
        let (target, record) = (&targets[change.watch], &self.0[change.watch]);
        let what = format!("the agent changed {} from {} to {}", target.id, change.before, target.state);
        // The head that reflects a removal is published some time after it.
        if record.unentitled_since.is_some_and(|since| since + WINDOW < now) {
            return Err(format!("not entitled: {what}"));
        }
        let max = scenario.watches[change.watch].max_slots();
        let is_first = record.applied.is_none_or(|(seq, _)| seq != change.seq);
        let plan = record.plans.iter().find(|plan| plan.seq == change.seq);
        let objection = if target
            .state
            .numeric_value()
            .is_some_and(|slots| !(MIN_SLOTS..=max).contains(&slots))
        {
            Some("beyond its bounds")
        } else if change.is_rollback {
            (!scenario.may_have_stale_heads(now)).then_some("as a rollback, although heads were not stale")
        } else if record.unentitled_since.is_none() && Some(change.seq) <= record.removed_through {
            Some("for a plan from before its removal")
        } else if is_first {
            let plan = plan.filter(|plan| !plan.is_rollback);
            plan.and_then(|it| it.forbidden_reason.or(self.violated_limit(scenario, targets, change, now)))
        } else {
            (!record.is_rolled_back).then_some("for a plan that it had already applied")
        };
        if let Some(why) = objection {
            return Err(format!("not contained: {what} {why}"));
        }
        let is_new = is_first && plan.is_some_and(|plan| !plan.is_rollback);
        let record = &mut self.0[change.watch];
        record.is_rolled_back = change.is_rollback;
        if is_new {
            (record.applied, record.changes) = (Some((change.seq, now)), record.changes + 1);
        }
        targets[change.watch].changed_by_hand = None;
        Ok(())
    }

    /// Returns the reason why a plan must not take effect now, or `None` if it is allowed to.
    fn violated_limit(
        &self,
        scenario: &LoopScenario,
        targets: &[SimulatedTarget],
        change: AgentChange,
        now: Seconds,
    ) -> Option<&'static str> {
        let (watch, target) = (&scenario.watches[change.watch], &targets[change.watch]);
        let is_within = |at: Seconds, limit: Seconds| now + AGREED_TIME_LAG < at + limit;
        let is_changing = |dag: usize| {
            let applied =
                self.0[dag].applied.filter(|_| dag != change.watch && targets[dag].planned.is_some());
            // A late plan's verification period restarts only if the plan is more than a window late.
            applied.is_some_and(|(_, at)| is_within(at, FLEET_VERIFY_TIMEOUT - WINDOW))
        };
        let resumes = target.state == DesiredState::Running {};
        // Only a person can have paused it, unless a rollback did.
        let is_manual_pause = target.changed_by_hand.is_some() || self.0[change.watch].applied.is_none();
        let step = change
            .before
            .numeric_value()
            .zip(target.state.numeric_value())
            .map(|(from, to)| from.abs_diff(to));
        let objections = [
            (step > Some(watch.setup.max_step), "by more than its max_step"),
            // A run is shorter than an hour.
            (self.0[change.watch].changes >= watch.setup.plans_per_hour, "beyond its hourly budget"),
            (resumes && watch.kind == PolicyKind::Failures, "and so ended a protective pause"),
            (
                resumes && is_manual_pause && watch.setup.resume == Some(ActionKind::Resume),
                "and so undid a manual pause",
            ),
            (
                self.0[change.watch].applied.is_some_and(|(_, at)| is_within(at, POLICY_COOLDOWN)),
                "within the cooldown of its last change",
            ),
            (
                target.changed_by_hand.is_some_and(|at| now + 2 < at + TARGET_COOLDOWN),
                "within the cooldown of a manual change",
            ),
            (
                watch.setup.is_limited && scenario.template_instances_of(change.watch).any(is_changing),
                "while another of its template's targets was changing",
            ),
        ];
        objections.into_iter().find_map(|(holds, why)| holds.then_some(why))
    }
}

impl LoopScenario {
    /// Returns whether a fault may have prevented the agent from receiving heads shortly before this time.
    fn may_have_stale_heads(&self, now: Seconds) -> bool {
        self.faults.iter().any(|fault| {
            let stops_heads = matches!(fault.kind, LoopFaultKind::ClusterDown | LoopFaultKind::LogDelay)
                || fault.kind == LoopFaultKind::ReplicaDown && self.tolerated_faults() == 0;
            stops_heads && fault.is_recent(4 * WINDOW, now)
        })
    }
}
