//! Checks a plan against the limits that it carries, so that the agent does not rely on the planner for them.

use std::ops::RangeInclusive;

use quorate_documents::plan::{DesiredState, Limits, Plan};

/// Returns whether the plan's states are all of one kind and within the plan's limits. The rollback state may
/// also equal the precondition state, even if that is outside the limits.
pub(crate) fn is_within_limits(plan: &Plan) -> bool {
    let from = plan.preconditions.state;
    let to = plan.desired;
    let rollback = plan.rollback;
    match &plan.limits {
        Limits::Slots { min, max, max_step } => {
            if let DesiredState::Slots { slots: from } = from
                && let DesiredState::Slots { slots: to } = to
                && let DesiredState::Slots { slots: rollback } = rollback
            {
                is_step_within_limits(from, to, rollback, *min..=*max, *max_step)
            } else {
                false
            }
        }
        Limits::Number { unit: _, min, max, max_step } => {
            if let DesiredState::Number { value: from } = from
                && let DesiredState::Number { value: to } = to
                && let DesiredState::Number { value: rollback } = rollback
            {
                is_step_within_limits(from, to, rollback, *min..=*max, *max_step)
            } else {
                false
            }
        }
        Limits::Switch {} => [from, to, rollback]
            .iter()
            .all(|state| matches!(state, DesiredState::Paused {} | DesiredState::Running {})),
        Limits::Tasks { within, .. } => {
            if let DesiredState::Retried { until: previous_until, .. } = from
                && let DesiredState::Retried { after, until } = to
            {
                // The period must not overlap the previous retry, so that no failure is retried twice.
                let follows_previous_retry = previous_until <= after;
                let is_valid_period = after < until && until.since(after) <= *within;
                follows_previous_retry && is_valid_period && rollback == from
            } else {
                false
            }
        }
        Limits::Choice { values } => {
            // The current choice may be one that the target no longer declares.
            let declared =
                |state| matches!(state, DesiredState::Chosen { choice } if values.contains(&choice));
            matches!(from, DesiredState::Chosen { .. })
                && declared(to)
                && (rollback == from || declared(rollback))
        }
        Limits::Notice {} => {
            let starts_from_notice = matches!(from, DesiredState::Untold {} | DesiredState::Told { .. });
            let sends_notification = matches!(to, DesiredState::Told { .. });
            starts_from_notice && sends_notification && rollback == from
        }
    }
}

fn is_step_within_limits(from: u32, to: u32, back: u32, bounds: RangeInclusive<u32>, max_step: u32) -> bool {
    bounds.contains(&to) && from.abs_diff(to) <= max_step && (back == from || bounds.contains(&back))
}
