//! A policy's metric and thresholds, in a form that can be stored and drawn.

use quorate_documents::policy::{Condition, Policy};
use quorate_types::{Quantity, TargetId};

use crate::text::{describe_condition, describe_indicator, escape_line};

/// A policy's main indicator and its condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyThresholds {
    pub policy: String,
    /// The target that the policy acts on.
    pub target: Option<TargetId>,
    /// A description of what it reads.
    pub indicator: String,
    pub condition: String,
    /// The values at which the symptom starts and ends, if the condition is a threshold.
    pub bounds: Option<(Quantity, Quantity)>,
}

impl PolicyThresholds {
    /// Describes a policy for a chart: its reading, its condition, and the values at which its symptom starts
    /// and ends, if it has such bounds.
    #[must_use]
    pub fn from_policy(policy: &Policy) -> Self {
        let calendar = policy.calendar_condition();
        let bounds = if let Condition::Threshold { enter, leave, .. } = policy.condition {
            // A calendar's condition has the form of a threshold, but has no bounds to draw.
            if calendar.is_some() { None } else { Some((enter, leave)) }
        } else if let Condition::Failing(failing) = &policy.condition {
            Some((failing.threshold(), Quantity::ZERO))
        } else {
            None
        };
        let period = if let Some(over) = policy.summed_period() {
            format!(", over the last {}", crate::text::format_duration(over))
        } else if matches!(policy.condition, Condition::Failing(_)) {
            ", since the last success".to_owned()
        } else {
            String::new()
        };
        let condition = describe_condition(policy);
        Self {
            policy: policy.name.clone(),
            target: policy.action.as_ref().map(|action| action.target.clone()),
            indicator: describe_indicator(&policy.indicator) + &period,
            condition: escape_line(&condition).into_owned(),
            bounds,
        }
    }
}
