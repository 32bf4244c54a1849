//! Infers what a policy is for: whether it responds to a fault, or only returns its target to normal.
//!
//! That decides whether a symptom, or the loss of the policy's data, is urgent.

use super::ChainWalk;
use quorate_documents::{
    plan::{DesiredState, PlanReason},
    policy::{
        ActionKind, Condition, PolicyAction, SuccessCriterion, TargetKind, ThresholdSide, split_instance_name,
    },
};
use quorate_types::TargetId;

impl ChainWalk<'_> {
    /// Returns whether the policy would page for a symptom. One in shadow mode does not.
    pub(super) fn would_page(&self) -> bool {
        self.cycle.state().genesis().governance.asks_for_page(&self.policy.name)
            && self.policy.action.as_ref().is_none_or(|action| self.shadow_obstacle(action).is_none())
            && !self.expects_silence()
    }

    /// Returns whether the policy watches for the silence of its own target, which is scaled to zero.
    fn expects_silence(&self) -> bool {
        let state = self.cycle.state();
        let size = || {
            let (_, target) = split_instance_name(&self.policy.name)?;
            let index = state.genesis().target_index(&TargetId::new(target).ok()?)?;
            state.target(index)?.state.numeric_value()
        };
        self.watches_silence() && size() == Some(0)
    }

    /// Returns whether a symptom would lead to a plan or, if the policy has no action, to a page.
    pub(super) fn would_respond(&self) -> bool {
        match &self.policy.action {
            Some(action) => self.would_act(action) && !self.is_switched_off(action),
            None => self.would_page(),
        }
    }

    /// Returns whether a symptom would lead to a plan, or to a page because the last plan should have ended
    /// it.
    pub(super) fn would_act(&self, action: &PolicyAction) -> bool {
        (!self.is_in_requested_state(action) || self.should_end_symptom(action))
            && self.deliberate_hold(action).is_none()
    }

    /// Returns whether the target has the state of this policy's fallback, and nobody has taken it over. Only
    /// the data, or a person, can show whether that state is still needed.
    pub(super) fn has_fallen_back(&self) -> bool {
        let state = self.cycle.state();
        let Some(action) = &self.policy.action else { return false };
        let Some(plan) = state.newest_plan(&action.target).map(|plan| plan.document()) else { return false };
        // A person may have resumed the target and paused it again, which makes no plan.
        let is_persons_pause = plan.desired == DesiredState::Paused {} && !self.has_paused_its_target();
        plan.reason == PlanReason::Fallback
            && !is_persons_pause
            && self.target_state() == Some(plan.desired)
            && state.policy_of_plan(plan).is_some_and(|author| author.name == self.policy.name)
            && self.deliberate_hold(action).is_none()
    }

    /// Returns whether a person has scaled the pool to zero, which no plan could have done. It then exports nothing.
    pub(super) fn is_switched_off(&self, action: &PolicyAction) -> bool {
        let kind = self.cycle.state().genesis().target(&action.target).map(|target| &target.kind);
        matches!(kind, Some(TargetKind::Pool { min: 1.., .. } | TargetKind::Pool { max: 0, .. }))
            && self.target_state().and_then(DesiredState::numeric_value) == Some(0)
    }

    /// Returns whether the target is already in the state that the policy asks for, so that a symptom would
    /// change nothing. Missing data is then normal: a paused pipeline, for example, may export nothing.
    pub(super) fn is_in_requested_state(&self, action: &PolicyAction) -> bool {
        let state = self.target_state();
        let amount = state.and_then(DesiredState::numeric_value);
        let kind = self.cycle.state().genesis().target(&action.target).map(|target| &target.kind);
        match (action.change, kind) {
            (ActionKind::Pause, _) => state == Some(DesiredState::Paused {}),
            (ActionKind::Resume | ActionKind::ResumeManualPause, _) => {
                state == Some(DesiredState::Running {})
            }
            (ActionKind::Choose(choice), _) => state == Some(DesiredState::Chosen { choice }),
            (
                ActionKind::AddSlots(..=-1),
                Some(TargetKind::Pool { min, .. } | TargetKind::Number { min, .. }),
            ) => amount == Some(*min),
            (ActionKind::SetSlots(wanted), _) => amount == Some(wanted),
            // `max` is the normal state only for a policy that restores capacity. For others it is a limit.
            (
                ActionKind::AddSlots(1..),
                Some(TargetKind::Pool { max, .. } | TargetKind::Number { max, .. }),
            ) => self.restores_capacity(action) && amount == Some(*max),
            _ => false,
        }
    }

    /// Returns whether the policy returns its target to normal or gives back idle capacity, which is never urgent.
    pub(super) fn can_wait(&self, action: &PolicyAction) -> bool {
        self.restores_capacity(action)
            || self.releases_idle_capacity(action)
            || matches!(action.change, ActionKind::Resume | ActionKind::ResumeManualPause)
            || matches!(self.policy.condition, Condition::Brake { engages: false })
    }

    /// Returns whether the policy raises its target because there is spare capacity, and not because of a load.
    pub(super) fn restores_capacity(&self, action: &PolicyAction) -> bool {
        self.policy.calendar_condition().is_some() || self.acts_when_calm(action)
    }

    fn is_reduction(&self, action: &PolicyAction) -> bool {
        let target = self.cycle.state().genesis().target(&action.target);
        let initial = target.and_then(|target| target.kind.initial_state().numeric_value());
        matches!(action.change, ActionKind::AddSlots(..=-1))
            || matches!(action.change, ActionKind::SetSlots(wanted) if Some(wanted) < initial)
    }

    /// Returns whether the policy makes a reduction or a choice that is meant to end its symptom.
    pub(super) fn should_end_symptom(&self, action: &PolicyAction) -> bool {
        (self.is_reduction(action) || matches!(action.change, ActionKind::Choose(_)))
            && action.controls.judged != SuccessCriterion::ByNothing
            && !self.can_wait(action)
    }

    /// Returns whether the policy shrinks its target because it is idle, and not because of a fault.
    pub(super) fn releases_idle_capacity(&self, action: &PolicyAction) -> bool {
        let is_unjudged_expression = matches!(self.policy.condition, Condition::Expression { .. })
            && action.controls.judged == SuccessCriterion::ByNothing;
        let is_low = matches!(self.policy.condition, Condition::Threshold { side: ThresholdSide::Below, .. });
        // A reduction that is not expected to end its symptom does not respond to a fault.
        if self.lowers_current_size(action) && (self.acts_when_calm(action) || is_unjudged_expression) {
            return true;
        }
        // A low value can also be a fault, such as a low rate of successes. It means idleness only if another
        // policy grows the same target under load.
        is_low && self.is_reduction(action) && self.is_raised_for_load(&action.target)
    }

    /// Returns whether the action would make the target smaller than it is now.
    fn lowers_current_size(&self, action: &PolicyAction) -> bool {
        if let ActionKind::SetSlots(wanted) = action.change {
            let current = self.target_state().and_then(DesiredState::numeric_value);
            return current.is_some_and(|current| wanted < current);
        }
        matches!(action.change, ActionKind::AddSlots(..0))
    }

    /// Returns whether some policy grows `target` in order to end a symptom.
    fn is_raised_for_load(&self, target: &TargetId) -> bool {
        let genesis = self.cycle.state().genesis();
        let initial = genesis.target(target).and_then(|target| target.kind.initial_state().numeric_value());
        genesis.declarations().any(|(policy, instances)| {
            let Some(action) = &policy.action else { return false };
            let exceeds_initial = |wanted| initial.is_none_or(|initial| wanted > initial);
            let raises = matches!(action.change, ActionKind::AddSlots(1..) | ActionKind::Scale)
                || matches!(action.change, ActionKind::SetSlots(wanted) if exceeds_initial(wanted));
            // A template has one instance for each target, named `template@target`.
            let is_for_target = || match &genesis.policies[instances] {
                [only] => only.action.as_ref().is_some_and(|action| action.target == *target),
                _ => genesis.policy(&format!("{}@{target}", policy.name)).is_some(),
            };
            let aims_to_end_symptom =
                action.change == ActionKind::Scale || action.controls.judged != SuccessCriterion::ByNothing;
            raises && aims_to_end_symptom && is_for_target()
        })
    }

    /// Returns whether the policy's condition is the absence of load, which its plans are not meant to end.
    fn acts_when_calm(&self, action: &PolicyAction) -> bool {
        matches!(self.policy.condition, Condition::Threshold { side: ThresholdSide::Below, .. })
            && action.controls.judged == SuccessCriterion::ByNothing
    }
}
