//! Compares what a policy's symptom asks for with its target's current state and limits.

use super::ChainWalk;
use crate::remedies::is_remedy;
use quorate_documents::{
    finding::Finding,
    governance::CalendarBound,
    plan::DesiredState,
    policy::{ActionKind, Condition, PolicyAction, SuccessCriterion, TargetKind, ThresholdSide},
};
use quorate_types::Quantity;

/// What a policy's symptom asks of its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    /// The target is in the state that the policy asks for, or a scale-down has reached `min`.
    Met,
    /// A model would shrink the pool, which can wait.
    Optional,
    Change,
    /// The policy asks for more than the target's limits or a bottleneck allow, or its change has not ended
    /// the symptom.
    BeyondLimit,
}

impl ChainWalk<'_> {
    /// Returns whether the finding still asks for a change of the target, is already satisfied, or asks for
    /// more than the policy can do.
    pub(super) fn demand(&self, action: &PolicyAction, finding: &Finding) -> Demand {
        // A plan or a manual change has already responded to these events.
        if self.evaluation.is_answered(&self.policy.name) {
            return Demand::Met;
        }
        let state = self.target_state();
        let is_met = match action.change {
            ActionKind::AddSlots(_) | ActionKind::SetSlots(_) | ActionKind::Scale => {
                return self.demand_on_amount(action, finding).unwrap_or(Demand::Change);
            }
            ActionKind::Pause => state == Some(DesiredState::Paused {}),
            ActionKind::Resume | ActionKind::ResumeManualPause => state == Some(DesiredState::Running {}),
            ActionKind::Choose(choice) => state == Some(DesiredState::Chosen { choice }),
            ActionKind::Notify => self.has_notified(action, finding),
            // A retry leaves no state on the target that could satisfy it.
            ActionKind::Retry => false,
        };
        if !is_met {
            Demand::Change
        } else if self.should_end_symptom(action) {
            // The change was meant to end the symptom, but the symptom remains.
            Demand::BeyondLimit
        } else {
            Demand::Met
        }
    }

    /// Returns whether a target with a size (a pool or a number) can still move in the direction that the
    /// policy asks for. If it cannot, the result is `BeyondLimit` if that is a fault, and `Met` if it is
    /// normal. Returns `None` if the action sets no size, or if the target's size or the model's
    /// recommendation is unknown.
    fn demand_on_amount(&self, action: &PolicyAction, finding: &Finding) -> Option<Demand> {
        let (TargetKind::Pool { initial, min, max, .. } | TargetKind::Number { initial, min, max, .. }) =
            self.cycle.state().genesis().target(&action.target)?.kind
        else {
            return None;
        };
        let amount = i64::from(self.target_state()?.numeric_value()?);
        // Calendars can narrow the target's limits.
        let bounds = self.cycle.state().size_bounds(&action.target);
        let range = SizeRange {
            current: amount,
            min: min.max(bounds.min).into(),
            max: max.min(bounds.max).into(),
            smallest_step_up: action.controls.up.dead_band.max(1).into(),
            smallest_step_down: action.controls.down.dead_band.max(1).into(),
        };
        let demand = |can_move: bool, is_limit_a_fault: bool| match (can_move, is_limit_a_fault) {
            (true, _) => Demand::Change,
            (false, true) => Demand::BeyondLimit,
            (false, false) => Demand::Met,
        };
        Some(match action.change {
            // A size above the target's own `max` is out of bounds (PLAN-5). `Change` leaves that to the
            // planner, which reports it, instead of describing the pool as "at its `max`".
            ActionKind::AddSlots(1..) if amount > max.into() => Demand::Change,
            ActionKind::AddSlots(1..) => {
                // Load at `max` is a fault, unless the policy only restores capacity or acts for a watcher.
                // The watcher itself pages if the backlog delays a pipeline.
                let is_max_normal = self.restores_capacity(action) || is_remedy(self.policy);
                demand(range.can_rise_to(range.max), !is_max_normal)
            }
            // A negative number removes slots.
            ActionKind::AddSlots(_) => demand(range.can_fall_to(range.min), self.should_end_symptom(action)),
            ActionKind::SetSlots(wanted) => {
                let can_move = match self.policy.calendar_bound() {
                    Some(CalendarBound::Min(_)) => range.can_rise_to(wanted.into()),
                    Some(CalendarBound::Max(_)) => range.can_fall_to(wanted.into()),
                    None => range.can_rise_to(wanted.into()) || range.can_fall_to(wanted.into()),
                };
                demand(can_move, self.is_symptom_a_fault_at(action, wanted, initial))
            }
            ActionKind::Scale => return self.demand_of_model(finding, &range),
            ActionKind::Pause
            | ActionKind::Resume
            | ActionKind::ResumeManualPause
            | ActionKind::Retry
            | ActionKind::Choose(_)
            | ActionKind::Notify => return None,
        })
    }

    /// Compares the size that an autoscaler's model recommends with the pool's size. Returns `None` if the finding
    /// has no recommendation.
    fn demand_of_model(&self, finding: &Finding, range: &SizeRange) -> Option<Demand> {
        let recommended_size = finding.observed?;
        let to_integer = |slots: Quantity| slots.to_i64().unwrap_or(i64::MAX);
        // `against` is the size that the load needs. The model sets it only if a bottleneck caps the pool.
        let has_bottleneck = finding.against.is_some_and(|needed| needed > Quantity::ZERO);
        let is_capped_by_max =
            || self.cycle.required_size_above_max(self.index).is_some() && !range.can_rise_to(range.max);
        // The recommendation is a range, and calls for a change only if all of it does.
        Some(if range.can_rise_to(to_integer(recommended_size.low)) {
            Demand::Change
        } else if has_bottleneck || is_capped_by_max() {
            Demand::BeyondLimit
        } else if range.can_fall_to(to_integer(recommended_size.high)) {
            Demand::Optional
        } else {
            Demand::Met
        })
    }

    /// Returns whether a symptom that lasts at the `wanted` size is a fault. It is if the policy raised the
    /// pool against a load, or was meant to end the symptom. Other conditions may describe an idle pool.
    fn is_symptom_a_fault_at(&self, action: &PolicyAction, wanted: u32, initial: u32) -> bool {
        let is_above =
            matches!(self.policy.condition, Condition::Threshold { side: ThresholdSide::Above, .. });
        let is_raise = (wanted >= initial && is_above) || (wanted > initial && self.was_raised());
        let answers_load = is_raise
            && action.controls.judged != SuccessCriterion::ByNothing
            && !self.restores_capacity(action);
        answers_load || self.should_end_symptom(action)
    }

    /// Returns whether a notification was planned for this occurrence of the symptom, and was delivered.
    fn has_notified(&self, action: &PolicyAction, finding: &Finding) -> bool {
        let state = self.cycle.state();
        let target = state.genesis().target_index(&action.target).and_then(|index| state.target(index));
        let Some(target) = target else { return false };
        // `told` is the start of the last symptom for which a notification was planned.
        let is_planned =
            target.records.get(&self.policy.name).is_some_and(|record| record.told == Some(finding.since));
        let newest = target.recent_plans.iter().rfind(|plan| plan.policy == self.policy.name);
        // Only recent plans are kept. If the policy has none among them, its plan counts as applied.
        is_planned && newest.is_none_or(|plan| plan.applied)
    }

    /// Returns whether the target's newest plan is this policy's, and raises its size.
    fn was_raised(&self) -> bool {
        self.newest_plan().is_some_and(|plan| {
            plan.record.policy == self.policy.name
                && plan.document.desired.numeric_value() > plan.document.preconditions.state.numeric_value()
        })
    }

    pub(super) fn target_state(&self) -> Option<DesiredState> {
        let target = self.cycle.state().target(self.target_index()?)?;
        Some(target.state)
    }
}

/// A target's size, and the limits on changing it.
struct SizeRange {
    current: i64,
    min: i64,
    max: i64,
    /// The dead band forbids smaller steps, also the last one to a limit.
    smallest_step_up: i64,
    smallest_step_down: i64,
}

impl SizeRange {
    /// Returns whether the target can grow by a step towards `wanted`.
    fn can_rise_to(&self, wanted: i64) -> bool {
        wanted.min(self.max) - self.current >= self.smallest_step_up
    }

    /// Returns whether the target can shrink by a step towards `wanted`.
    fn can_fall_to(&self, wanted: i64) -> bool {
        self.current - wanted.max(self.min) >= self.smallest_step_down
    }
}
