//! Validates a policy's action, with its limits, approvals and fallback, against the kind of its target.

use crate::{
    genesis::{MAX_OPERATORS, MAX_PLAN_LIFETIME, PLAN_HISTORY_RETENTION, Parameters},
    plan::OnStale,
    policy::{
        ActionKind, Approvals, Condition, DirectionLimits, IfWorse, Policy, PolicyAction, PolicyControls,
        TargetKind,
    },
};
use quorate_types::Millis;

impl PolicyAction {
    /// Returns the target's `max_step` if the action's step exceeds it.
    #[must_use]
    pub fn exceeded_max_step(&self, kind: &TargetKind) -> Option<u32> {
        let (TargetKind::Pool { max_step, .. } | TargetKind::Number { max_step, .. }) = *kind else {
            return None;
        };
        let added = if let ActionKind::AddSlots(slots) = self.change { slots.unsigned_abs() } else { 0 };
        (self.controls.max_step.unwrap_or(0).max(added) > max_step).then_some(max_step)
    }
}

impl ActionKind {
    /// Returns a target kind that this action applies to, with the widest possible limits. A policy with
    /// `for_each` is validated against that kind, so that it is checked even if it currently covers no
    /// targets. A choice target also allows the value that the policy's `fallback` action chooses.
    #[must_use]
    pub fn most_permissive_target_kind(self, fallback: Option<Self>) -> TargetKind {
        match self {
            Self::AddSlots(_) | Self::SetSlots(_) | Self::Scale => {
                TargetKind::Pool { initial: 0, min: 0, max: u32::MAX, max_step: u32::MAX }
            }
            Self::Pause | Self::Resume | Self::ResumeManualPause => {
                TargetKind::Switch { initially_paused: false }
            }
            Self::Retry => TargetKind::Tasks { most: 1, within: PLAN_HISTORY_RETENTION },
            Self::Choose(initial) => {
                let other = if let Some(Self::Choose(other)) = fallback { other } else { initial };
                TargetKind::Choice { initial, values: vec![initial, other] }
            }
            Self::Notify => TargetKind::Notice,
        }
    }
}

/// Checks that an action requires enough approvals for its risk, and allows enough time for them. An action
/// that needs none must have no other approval settings.
pub(super) fn check_approvals(action: &PolicyAction, parameters: &Parameters) -> Result<(), &'static str> {
    let Approvals { needed, within, .. } = action.controls.approvals;
    if needed < action.risk.min_approvals() {
        return Err("a medium-risk plan needs at least 1 approval, and a high-risk plan at least 2");
    }
    if !usize::try_from(needed).is_ok_and(|needed| needed <= MAX_OPERATORS) {
        return Err("a plan can require at most 64 approvals, which is the maximum number of operators");
    }
    if needed == 0 {
        if action.controls.approvals != Approvals::NONE {
            return Err("the approval settings have no effect because 0 approvals are required; remove them");
        }
        return Ok(());
    }
    if within == Millis::ZERO {
        return Err("the time allowed for approvals must be more than 0");
    }
    if action.expiry < within.plus(parameters.activation_limit) {
        return Err("expiry must be at least the time allowed for approvals plus activation_limit, because \
             agents refuse expired plans");
    }
    Ok(())
}

/// Validates a policy's own limits on its changes, and that they suit the kind of its target.
fn check_controls(controls: &PolicyControls, kind: &TargetKind) -> Result<(), &'static str> {
    let PolicyControls { max_step, plans_per_hour, changing_milli, up, down, .. } = controls;
    let has_no_numeric_limits =
        max_step.is_none() && *up == DirectionLimits::OPEN && *down == DirectionLimits::OPEN;
    if changing_milli.is_some_and(|share| !(1..=1000).contains(&share)) {
        return Err("changing_at_once must be more than 0 and at most 1");
    }
    if *plans_per_hour == Some(0) || up.slots_per_hour == Some(0) || down.slots_per_hour == Some(0) {
        return Err("an hourly limit must be at least 1; omit it for no limit, or pause the policy");
    }
    // The plan history does not reach further back.
    if up.after_reversal > PLAN_HISTORY_RETENTION || down.after_reversal > PLAN_HISTORY_RETENTION {
        return Err("the wait after a change in the opposite direction must be at most 1 hour");
    }
    match kind {
        TargetKind::Pool { max_step: target_max_step, .. }
        | TargetKind::Number { max_step: target_max_step, .. } => {
            let largest_step = max_step.unwrap_or(*target_max_step);
            if up.dead_band.max(down.dead_band) > largest_step {
                Err(
                    "dead_band must be at most the largest allowed step; otherwise every allowed change would \
                     be ignored as too small",
                )
            } else if *max_step == Some(0) {
                Err(
                    "the policy's max_step must be at least 1; to block all changes, pause both directions (up \
                     and down) instead",
                )
            } else {
                Ok(())
            }
        }
        TargetKind::Switch { .. }
        | TargetKind::Tasks { .. }
        | TargetKind::Choice { .. }
        | TargetKind::Notice
        | TargetKind::Removed => {
            if has_no_numeric_limits {
                Ok(())
            } else {
                Err("max_step, up and down apply only to pool and number targets")
            }
        }
    }
}

/// Validates a policy's fallback, the action that it takes when its input is missing. The fallback must set
/// an absolute state. It cannot be combined with an `absent` or `inactive` condition, which already acts on
/// missing input.
pub fn check_fallback(policy: &Policy) -> Result<(), &'static str> {
    let Some(fallback) = policy.action.as_ref().and_then(|action| action.controls.fallback) else {
        return Ok(());
    };
    if fallback.after == Millis::ZERO {
        return Err("a fallback's `after` must be more than 0");
    }
    match (&policy.condition, fallback.change) {
        (Condition::Absence { .. } | Condition::Inactivity { .. }, _) => {
            Err("a policy with `absent` or `inactive` cannot have a fallback, because it already acts on \
                 missing input")
        }
        (_, ActionKind::SetSlots(_) | ActionKind::Pause | ActionKind::Resume | ActionKind::Choose(_)) => {
            Ok(())
        }
        (
            _,
            ActionKind::AddSlots(_)
            | ActionKind::Retry
            | ActionKind::Scale
            | ActionKind::Notify
            | ActionKind::ResumeManualPause,
        ) => Err("a fallback must set an absolute state: use set_slots, set, choose, pause or resume"),
    }
}

/// Validates an action's durations and limits, and that it and its fallback suit the kind of their target.
pub(super) fn check_action(action: &PolicyAction, kind: &TargetKind) -> Result<(), &'static str> {
    // The plan that started a longer cooldown would already be dropped from the history.
    if action.cooldown > PLAN_HISTORY_RETENTION {
        return Err("cooldown must be at most 1 hour");
    }
    if !(Millis::new(1)..=MAX_PLAN_LIFETIME).contains(&action.expiry) {
        return Err("expiry must be more than 0 and at most 24 hours");
    }
    if action.verify_within == Millis::ZERO {
        return Err("verify_within must be more than 0");
    }
    if action.controls.if_worse == IfWorse::Resume && action.change != ActionKind::Pause {
        return Err("`if_worse = \"resume\"` is only for policies that pause");
    }
    check_controls(&action.controls, kind)?;
    if let Some(fallback) = action.controls.fallback {
        check_action_fits_target(fallback.change, action.on_stale, kind)?;
    }
    check_action_fits_target(action.change, action.on_stale, kind)
}

/// Checks that a change applies to this kind of target, and that its value is within the target's limits.
fn check_action_fits_target(
    change: ActionKind,
    on_stale: OnStale,
    kind: &TargetKind,
) -> Result<(), &'static str> {
    match (change, kind) {
        (ActionKind::AddSlots(0), TargetKind::Pool { .. } | TargetKind::Number { .. }) => {
            Err("the action adds 0, which changes nothing; use a non-zero amount")
        }
        (
            ActionKind::SetSlots(value),
            TargetKind::Pool { min, max, .. } | TargetKind::Number { min, max, .. },
        ) if !(*min..=*max).contains(&value) => {
            Err("the value that the policy sets is outside the target's min and max")
        }
        (ActionKind::Choose(choice), TargetKind::Choice { values, .. }) if !values.contains(&choice) => {
            Err("the policy's choice is not one of the target's values")
        }
        (ActionKind::Retry | ActionKind::Notify, TargetKind::Tasks { .. } | TargetKind::Notice)
            if on_stale == OnStale::Rollback =>
        {
            Err("a retry or a notification cannot be rolled back, so `on_stale` must be `hold`")
        }
        (
            ActionKind::AddSlots(_) | ActionKind::SetSlots(_),
            TargetKind::Pool { .. } | TargetKind::Number { .. },
        )
        | (ActionKind::Scale, TargetKind::Pool { .. })
        | (
            ActionKind::Pause | ActionKind::Resume | ActionKind::ResumeManualPause,
            TargetKind::Switch { .. },
        )
        | (ActionKind::Retry, TargetKind::Tasks { .. })
        | (ActionKind::Choose(_), TargetKind::Choice { .. })
        | (ActionKind::Notify, TargetKind::Notice) => Ok(()),
        (ActionKind::AddSlots(_) | ActionKind::SetSlots(_), _) => {
            Err("an action that adds to or sets a value needs a pool or number target")
        }
        (ActionKind::Scale, _) => Err("only a pool target can be scaled"),
        (ActionKind::Pause | ActionKind::Resume | ActionKind::ResumeManualPause, _) => {
            Err("only a switch target can be paused or resumed")
        }
        (ActionKind::Retry, _) => Err("only a target of kind `tasks` can be retried"),
        (ActionKind::Choose(_), _) => Err("`choose` requires a target of kind `choice`"),
        (ActionKind::Notify, _) => Err("`notify` requires a target of kind `notice`"),
    }
}
