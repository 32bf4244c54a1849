//! A plan: the complete, absolute desired state of one target. The agent makes no decisions about what to
//! apply.
//!
//! Its canonical bytes are the JSON of [`Plan`], with the fields in declaration order and without whitespace.
//! Replicas sign those bytes, and they are never re-encoded.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::fmt;

use quorate_types::{CycleNumber, Digest, Epoch, Millis, Quantity, ShortName, TargetId, UnixMillis};

pub const PLAN_TYPE: &str = "application/vnd.quorate.plan.v1+json";

/// The absolute state of a target.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum DesiredState {
    /// A pool has a given number of slots.
    Slots {
        /// The number of slots.
        slots: u32,
    },
    /// The target starts no new work.
    Paused {},
    /// The target starts new work.
    Running {},
    /// Every task that failed in the given period has been retried.
    Retried {
        /// The start of the period (exclusive).
        after: UnixMillis,
        /// The end of the period (inclusive).
        until: UnixMillis,
    },
    /// A numeric setting has a given value, in the unit that its target declares.
    Number {
        /// The value, in the target's unit.
        value: u32,
    },
    /// One of the target's declared values is selected, such as a route, a version or an execution mode.
    Chosen {
        /// The selected value.
        choice: ShortName,
    },
    /// No notification has been sent yet.
    Untold {},
    /// A notification about a policy's symptom has been sent.
    Told {
        /// The policy's name.
        policy: ShortName,
        /// The start time of the symptom, which distinguishes this notification from those about earlier
        /// occurrences.
        since: UnixMillis,
    },
}

impl DesiredState {
    /// Returns whether a target remains in this kind of state, so that an agent can observe it without a
    /// plan. It is false for a retry or a notification, which are one-time events.
    #[must_use]
    pub const fn is_persistent(self) -> bool {
        match self {
            Self::Slots { .. }
            | Self::Number { .. }
            | Self::Chosen { .. }
            | Self::Paused {}
            | Self::Running {} => true,
            Self::Retried { .. } | Self::Untold {} | Self::Told { .. } => false,
        }
    }

    /// Returns a pool's slot count or a number's value, or `None` for a state that is not numeric.
    #[must_use]
    pub const fn numeric_value(self) -> Option<u32> {
        match self {
            Self::Slots { slots: amount } | Self::Number { value: amount } => Some(amount),
            Self::Paused {}
            | Self::Running {}
            | Self::Retried { .. }
            | Self::Chosen { .. }
            | Self::Untold {}
            | Self::Told { .. } => None,
        }
    }
}

impl fmt::Display for DesiredState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slots { slots: 1 } => f.write_str("1 slot"),
            Self::Slots { slots } => write!(f, "{slots} slots"),
            Self::Paused {} => f.write_str("paused"),
            Self::Running {} => f.write_str("running"),
            // An empty period is the state before the first retry.
            Self::Retried { after, until } if until <= after => f.write_str("nothing retried"),
            Self::Retried { after, until } => {
                write!(f, "retry of failures from {} to {} (Unix ms)", after.as_millis(), until.as_millis())
            }
            Self::Number { value } => value.fmt(f),
            Self::Chosen { choice } => choice.fmt(f),
            Self::Untold {} => f.write_str("no notification sent"),
            Self::Told { policy, since } => {
                write!(f, "notify: {policy}, firing since {} (Unix ms)", since.as_millis())
            }
        }
    }
}

/// What an agent does with a plan that it has applied, once it stops receiving new heads from the replicas.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum OnStale {
    /// Keeps the applied state.
    #[default]
    Hold,
    /// Applies the plan's certified rollback.
    Rollback,
}

/// How much harm an action can do when it is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Risk {
    /// The action is easy to undo and bounded by the target's limits.
    Low,
    /// The action needs review by an operator.
    Medium,
    /// The action can stop production.
    High,
}

impl Risk {
    /// Returns the minimum number of operators who must approve a plan of this risk, regardless of its
    /// policy: none for low risk, one for medium and two for high.
    #[must_use]
    pub const fn min_approvals(self) -> u32 {
        match self {
            Self::Low => 0,
            Self::Medium => 1,
            Self::High => 2,
        }
    }
}

/// A decimal number in a document, stored as an integer, a scale and a unit.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DecimalValue {
    /// The unscaled integer. The number is `value / 10^scale`.
    pub value: i64,
    /// The number of decimal places.
    pub scale: u32,
    /// The unit; empty when the source gave none.
    pub unit: String,
}

impl DecimalValue {
    /// Converts a quantity without loss, using the fewest decimal places. Returns `None` if the digits do not
    /// fit into an `i64`.
    #[must_use]
    pub fn from_quantity_exact(value: Quantity, unit: &str) -> Option<Self> {
        let mut digits = value.as_nanos();
        let mut scale = Quantity::SCALE;
        while scale > 0 && digits % 10 == 0 {
            digits /= 10;
            scale -= 1;
        }
        i64::try_from(digits).ok().map(|value| Self { value, scale, unit: unit.to_owned() })
    }
}

/// The check by which the quorum decides whether a plan helped.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlanVerification {
    /// The metric's name.
    pub series: String,
    /// The comparison: `at_most`, `at_least`, `present` or `ended`.
    pub op: VerifyOp,
    /// The bound that the metric is compared with.
    pub value: DecimalValue,
    /// The deadline by which the check must pass.
    pub by: UnixMillis,
    /// What happens if the plan's effect does not pass this verification.
    #[serde(rename = "else")]
    pub otherwise: VerifyElse,
}

/// The comparison that a plan's verification uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerifyOp {
    /// The value must be at most the bound.
    AtMost,
    /// The value must be at least the bound.
    AtLeast,
    /// The series must have samples again. The check's `value` field is 0 and unused.
    Present,
    /// The policy's expression must no longer be true. The check's `series` field names the expression's
    /// first series, and its `value` field is 0 and unused.
    Ended,
}

/// The consequence of a plan that did not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerifyElse {
    /// A finding is raised for operators.
    Finding,
}

/// The conditions that the target must meet before a plan is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Preconditions {
    /// The state that the target was in when the plan was derived. The agent applies the plan only if the
    /// target is still in this state (compare-and-set).
    pub state: DesiredState,
}

/// The limits of a plan's target. Replicas check the plan against them, and the agent repeats that check.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Limits {
    /// The limits of a pool.
    Slots {
        /// The minimum number of slots.
        min: u32,
        /// The maximum number of slots.
        max: u32,
        /// The largest change by one plan.
        max_step: u32,
    },
    /// A target that is either running or paused. It has no limits.
    Switch {},
    /// The limits of a target whose failed tasks can be retried.
    Tasks {
        /// The maximum number of tasks that one plan may retry, counting both failed tasks and the downstream
        /// tasks that wait for them.
        most: u32,
        /// The maximum age of a failure to retry, measured from when the plan was issued.
        within: Millis,
    },
    /// The limits of a target that is a numeric setting.
    Number {
        /// The unit of the number.
        unit: String,
        /// The minimum value.
        min: u32,
        /// The maximum value.
        max: u32,
        /// The largest change by one plan.
        max_step: u32,
    },
    /// The limits of a target that is set to one of several named values.
    Choice {
        /// The values that a plan may select.
        values: Vec<ShortName>,
    },
    /// A notification target, which has no limits.
    Notice {},
}

/// The reason for a plan. It is a fixed set of values, so that no text from telemetry can appear in it.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum PlanReason {
    /// A value was past its threshold.
    Threshold,
    /// A series had no samples.
    Absence,
    /// A capacity model found that the load needs more or fewer slots.
    Capacity,
    /// A detector raised a finding on a series.
    Detector,
    /// An expression over several series or findings was true.
    Expression,
    /// The policy has had no reliable input for too long, so this plan applies the policy's configured
    /// fallback state.
    Fallback,
    /// This plan rolls back the target's newest plan, which made things worse or whose hold has ended.
    Rollback,
    /// An operator or a proposer proposed the change, and it has its approvals (since rules version 3).
    Proposal,
}

/// The body of a plan: the desired state of one target, with the conditions for applying it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The format's version: 1.
    pub v: u32,
    /// The ID of the cluster that issued the plan.
    pub cluster: Digest,
    /// The epoch whose committee certifies the plan.
    pub epoch: Epoch,
    /// The target that the plan changes.
    pub target: TargetId,
    /// The plan's sequence number, which is the control cycle in which it was derived.
    pub seq: CycleNumber,
    /// Digest of the body of the target's newest logged plan; zeros for the first.
    pub prev: Digest,
    /// The time at which the plan was derived, by the replicas' agreed clock.
    pub issued_at: UnixMillis,
    /// The earliest time at which the plan may be applied.
    pub not_before: UnixMillis,
    /// The latest time at which the plan may be applied.
    pub expires_at: UnixMillis,
    /// The state that the agent must put the target in.
    pub desired: DesiredState,
    /// The conditions that the target must meet before the plan is applied.
    pub preconditions: Preconditions,
    /// The target's limits, which the agent checks again.
    pub limits: Limits,
    /// The check that decides whether the plan helped.
    pub verify: PlanVerification,
    /// The state that undoes the plan.
    pub rollback: DesiredState,
    /// What the agent does with the applied plan while it receives no new heads.
    pub on_stale: OnStale,
    /// The digest of the evidence bundle: the state snapshot and findings from which the plan can be
    /// recomputed.
    pub evidence: Digest,
    /// The digest of the policy that produced the plan, or of the proposal that it applies or undoes.
    pub policy: Digest,
    /// The policy's risk class.
    pub risk: Risk,
    /// The kind of event that triggered the plan.
    pub reason: PlanReason,
}

impl Plan {
    /// Returns the canonical bytes that replicas sign and agents hash.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("integers and strings are valid JSON")
    }
}

#[cfg(test)]
mod tests {
    use super::DecimalValue;
    use quorate_types::Quantity;

    #[test]
    fn a_decimal_value_uses_the_fewest_places_that_keep_it_exact() {
        let rows = [
            (Quantity::from_i64(20), Some((20, 0))),
            (Quantity::from_nanos(-1_500_000_000), Some((-15, 1))),
            (Quantity::from_nanos(1), Some((1, 9))),
            (Quantity::ZERO, Some((0, 0))),
            (Quantity::from_i64(i64::MAX), Some((i64::MAX, 0))),
            (Quantity::from_nanos(i128::from(i64::MAX) + 1), None),
        ];
        for (value, expected) in rows {
            let expected = expected.map(|(value, scale)| DecimalValue { value, scale, unit: "1".to_owned() });
            assert_eq!(DecimalValue::from_quantity_exact(value, "1"), expected, "{value}");
        }
    }
}
