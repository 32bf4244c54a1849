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
    /// Compares what the finding asks for with the target's current state.
    pub(super) fn demand(&self, action: &PolicyAction, finding: &Finding) -> Demand {
        let state = self.target_state();
        let is_met = match action.change {
            // A plan or a manual change has already responded to these events.
            _ if self.evaluation.is_answered(&self.policy.name) => true,
            ActionKind::AddSlots(_) | ActionKind::SetSlots(_) | ActionKind::Scale => {
                return self.demand_on_amount(action, finding).unwrap_or(Demand::Change);
            }
            ActionKind::Pause => state == Some(DesiredState::Paused {}),
            ActionKind::Resume | ActionKind::ResumeManualPause => state == Some(DesiredState::Running {}),
            ActionKind::Choose(choice) => state == Some(DesiredState::Chosen { choice }),
            ActionKind::Notify => self.has_notified(action, finding),
            ActionKind::Retry => false,
        };
        if !is_met {
            Demand::Change
        } else if self.should_end_symptom(action) && !self.evaluation.is_answered(&self.policy.name) {
            // The change was meant to end the symptom, but the symptom remains.
            Demand::BeyondLimit
        } else {
            Demand::Met
        }
    }

    /// Returns the demand on a pool or a number, or `None` if the target or the finding has no amount.
    fn demand_on_amount(&self, action: &PolicyAction, finding: &Finding) -> Option<Demand> {
        let amount = i64::from(self.target_state()?.numeric_value()?);
        let (TargetKind::Pool { initial, min, max, .. } | TargetKind::Number { initial, min, max, .. }) =
            self.cycle.state().genesis().target(&action.target)?.kind
        else {
            return None;
        };
        // A size above `max` is out of bounds (PLAN-5), which the planner reports. It is not "at its `max`".
        if amount > max.into() && matches!(action.change, ActionKind::AddSlots(1..)) {
            return Some(Demand::Change);
        }
        // Calendars can narrow the target's limits.
        let bounds = self.cycle.state().size_bounds(&action.target);
        let min = i64::from(min.max(bounds.min));
        let max = i64::from(max.min(bounds.max));
        // A dead band forbids smaller steps, also the last one to a limit.
        let can_rise_to =
            |wanted: i64| wanted.min(max) - amount >= i64::from(action.controls.up.dead_band.max(1));
        let can_fall_to =
            |wanted: i64| amount - wanted.max(min) >= i64::from(action.controls.down.dead_band.max(1));
        // `otherwise` is the demand if the target cannot move any further.
        let change_if = |is_possible, otherwise| if is_possible { Demand::Change } else { otherwise };
        Some(match action.change {
            // Load at `max` is a fault, unless the policy only restores capacity or acts for a watcher. The
            // watcher itself pages if the backlog delays a pipeline.
            ActionKind::AddSlots(1..) if !self.restores_capacity(action) && !is_remedy(self.policy) => {
                change_if(can_rise_to(max), Demand::BeyondLimit)
            }
            ActionKind::AddSlots(1..) => change_if(can_rise_to(max), Demand::Met),
            ActionKind::AddSlots(_) if self.should_end_symptom(action) => {
                change_if(can_fall_to(min), Demand::BeyondLimit)
            }
            ActionKind::AddSlots(_) => change_if(can_fall_to(min), Demand::Met),
            ActionKind::SetSlots(wanted) => {
                let is_possible = match self.policy.calendar_bound() {
                    Some(CalendarBound::Min(_)) => can_rise_to(wanted.into()),
                    Some(CalendarBound::Max(_)) => can_fall_to(wanted.into()),
                    None => can_rise_to(wanted.into()) || can_fall_to(wanted.into()),
                };
                let is_symptom_a_fault = self.is_symptom_a_fault_at(action, wanted, initial);
                change_if(is_possible, if is_symptom_a_fault { Demand::BeyondLimit } else { Demand::Met })
            }
            ActionKind::Scale => {
                let size = finding.observed?;
                let to_integer = |slots: Quantity| slots.to_i64().unwrap_or(i64::MAX);
                // A model sets `against` to the size that the load needs only if a bottleneck caps the pool.
                let has_bottleneck = finding.against > Some(Quantity::ZERO);
                let needs_more = has_bottleneck || self.cycle.required_size_above_max(self.index).is_some();
                if can_rise_to(to_integer(size.low)) {
                    Demand::Change
                } else if needs_more && (has_bottleneck || !can_rise_to(max)) {
                    Demand::BeyondLimit
                } else if can_fall_to(to_integer(size.high)) {
                    Demand::Optional
                } else {
                    Demand::Met
                }
            }
            ActionKind::Pause
            | ActionKind::Resume
            | ActionKind::ResumeManualPause
            | ActionKind::Retry
            | ActionKind::Choose(_)
            | ActionKind::Notify => return None,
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
