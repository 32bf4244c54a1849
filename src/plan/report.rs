//! The planner's report on a cycle: what each policy did, or why it did nothing.
//!
//! It is used only for display, logs and the API, and no decision depends on it. Invariant: it has one line
//! for each policy in the genesis.

use serde::Serialize;
use std::fmt;

use crate::check::PlanViolation;
use quorate_documents::{genesis::format_truncated_names, plan::DesiredState};
use quorate_types::{TargetId, UnixMillis, Utc};

/// The decisions of all policies in one cycle.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PlanningReport {
    /// One entry for each policy, in genesis order.
    pub policies: Vec<PolicyReport>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PolicyReport {
    pub policy: String,
    /// The action that the policy took, or the reason why it took none.
    pub decision: PolicyDecision,
}

/// The outcome of evaluating a policy in one cycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "decision", rename_all = "snake_case")]
pub enum PolicyDecision {
    /// The policy has no finding to act on.
    Quiet {
        /// The reason why there is no finding.
        why: QuietReason,
    },
    /// The policy's symptom is present, but the policy has no action and only produces a finding.
    Found,
    /// The symptom is present, but the policy does not act on it now.
    Held {
        /// The reason why the policy does not act.
        why: HoldReason,
    },
    /// The policy made a plan.
    Fired {
        target: TargetId,
        from: DesiredState,
        /// The plan's desired state.
        to: DesiredState,
        /// The limit that made the change smaller than the policy requested, if any.
        limited_by: Option<ChangeLimit>,
    },
    /// The policy's last plan made things worse, so it made a rollback plan.
    TookBack {
        target: TargetId,
        /// The state that the failed plan set.
        from: DesiredState,
        /// The state that the rollback restores.
        to: DesiredState,
    },
    /// The policy is in shadow mode. The fields describe the plan that it would have made.
    Advised {
        /// The target of the shadow-mode plan.
        target: TargetId,
        from: DesiredState,
        /// The state that the shadow-mode plan would set.
        to: DesiredState,
        /// The limit that made the change smaller than the policy requested, if any.
        limited_by: Option<ChangeLimit>,
        why: ShadowReason,
    },
}

impl PolicyDecision {
    /// Returns why the policy cannot detect its symptom at all, for example because its series has never
    /// arrived. The result is a metric label and a human-readable description, or `None` if nothing prevents
    /// detection.
    #[must_use]
    pub fn blocked_reason(&self) -> Option<(&'static str, String)> {
        match self {
            Self::Quiet { why: why @ QuietReason::NeverSeen } => Some(("never_seen", why.to_string())),
            Self::Quiet { why: why @ QuietReason::IntervalNotLearned } => {
                Some(("interval_not_learned", why.to_string()))
            }
            Self::Quiet { why: why @ QuietReason::NoValue { never_seen: true, .. } } => {
                Some(("never_seen", why.to_string()))
            }
            Self::Quiet { why: QuietReason::NoSymptom | QuietReason::NoValue { .. } }
            | Self::Held { .. }
            | Self::Found
            | Self::Fired { .. }
            | Self::TookBack { .. }
            | Self::Advised { .. } => None,
        }
    }
}

/// A limit that makes a change smaller than the policy requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeLimit {
    /// The target's minimum or maximum.
    Bounds,
    /// The target's maximum change per plan.
    TargetStep,
    /// The policy's maximum change per plan.
    PolicyStep,
    /// The remainder of the policy's hourly slot budget in this direction.
    SlotsPerHour,
    /// The size that the pool's capacity model or goal recommends.
    Load,
}

/// The reason why a policy runs in shadow mode, in which its plans are reported but never applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ShadowReason {
    /// The policy's `mode` is shadow.
    Mode,
    /// The target's `mode` is shadow.
    Target,
    /// The policy's risk is above low, and none of its witnesses (the policies that must confirm its symptom)
    /// reads sources of another owner.
    Unwitnessed,
}

/// The reason why a policy has no finding to act on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum QuietReason {
    /// The policy's symptom is not present.
    NoSymptom,
    /// The policy's series has never been received. It may not exist yet, or its name may be misspelt.
    NeverSeen,
    /// The series' sample interval has not been learned yet, so missing samples cannot be detected.
    IntervalNotLearned,
    /// The expression depends on a part that has no value: a series without samples, or a division by a value
    /// that may be zero.
    NoValue {
        /// The text of the subexpression that has no value.
        part: String,
        /// Whether the subexpression is a series that has never had samples.
        never_seen: bool,
    },
}

/// The reason why one policy takes precedence over another that wants to change the same target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Precedence {
    /// The winning policy is rolling back its last plan, which made things worse.
    TakesBack,
    /// The winning policy has fewer consecutive plans that made things worse.
    FailedLess,
    /// The winning policy is listed earlier in the genesis.
    StandsFirst,
}

/// The reason why a policy does not act on its symptom.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum HoldReason {
    /// The measured value is a range, and the symptom holds for only part of that range.
    Disputed,
    /// Too few replicas' reports confirm the symptom.
    Unconfirmed,
    /// An anomaly detector found the symptom, but detectors of that kind have already produced their maximum
    /// number of findings for this hour.
    Withheld,
    /// One of the policy's witnesses (the policies that must confirm its symptom) has no proven finding in
    /// this window.
    Unwitnessed {
        /// The name of the witness policy.
        by: String,
    },
    /// The target's newest plan is waiting for operator approval.
    Awaiting { until: UnixMillis },
    /// The policy's target is not in the genesis.
    UnknownTarget,
    /// This policy would have changed the target, but another policy already made a plan for it in this
    /// cycle.
    TargetTaken {
        /// The name of the policy that made the plan.
        by: String,
        /// The state that this policy would have set.
        wanted: DesiredState,
        /// The reason why the other policy took precedence.
        because: Precedence,
    },
    Stopped {
        /// The names of the operators who stopped the target.
        by: Vec<String>,
    },
    /// The metrics contradict the state that the target's agent reports.
    Contradicted {
        /// The state that the agent reports.
        said: DesiredState,
        /// The value that the metrics show: `low..high`, or one number if both are equal.
        seen: String,
        /// The time at which the metrics started to contradict the reported state.
        since: UnixMillis,
    },
    /// The action does not apply to this kind of target, or the target's state is of a different kind.
    WrongKind,
    /// The target's current state is outside its bounds.
    OutOfBounds,
    /// The policy would add slots, but operators have paused its increases.
    UpPaused,
    /// The policy would remove slots, but operators have paused its decreases.
    DownPaused,
    /// After limits are applied, the change is smaller than the policy's dead band.
    DeadBand {
        /// The dead band: the minimum number of slots that a plan of this policy changes.
        slots: u32,
    },
    /// The policy has used up its hourly slot budget in this direction.
    SlotsPerHour {
        /// The time at which budget becomes available again, or `None` if the budget is zero.
        until: Option<UnixMillis>,
    },
    /// A recent plan moved the target in the opposite direction, and the policy's reversal delay has not
    /// passed.
    Reversal {
        /// The time at which the reversal delay ends.
        until: UnixMillis,
    },
    /// The policy waits because its last plan for the target was applied, but that plan's effect has not been
    /// evaluated yet. A policy that requires approval also waits for the evaluation of other policies' plans.
    Judging {
        /// The time at which the applied plan's effect is due to be evaluated. The evaluation uses the first
        /// window that ends at or after this time.
        by: UnixMillis,
    },
    /// The policy has no data, but it already moved its target to the fallback state recently.
    FellBack {
        /// The earliest time at which the policy may fall back again.
        until: UnixMillis,
    },
    /// Changing this target would exceed the limit on targets that are changing at once.
    TooManyChanging {
        /// The number of other targets that have a change in progress.
        others: usize,
        /// The maximum number of targets that are allowed to have a change in progress, including this one.
        most: usize,
    },
    /// The policy's last plans made things worse, so its cooldown is extended.
    BackedOff {
        /// The number of consecutive plans that made things worse.
        times: u32,
        /// The time at which the extended cooldown ends.
        until: UnixMillis,
    },
    /// The policy's last plans made things worse, so it is suspended until an operator stops and resumes the
    /// target.
    KeepsFailing {
        /// The number of consecutive plans that made things worse.
        times: u32,
    },
    PolicyPlansPerHour {
        /// The time at which the next plan is allowed, or `None` if the limit is zero.
        until: Option<UnixMillis>,
    },
    /// The policy is in cooldown after its last plan.
    PolicyCooldown { until: UnixMillis },
    /// The target is in cooldown after its last plan.
    TargetCooldown { until: UnixMillis },
    /// The target has reached its hourly plan limit.
    PlansPerHour {
        /// The time at which the next plan is allowed, or `None` if the limit is zero.
        until: Option<UnixMillis>,
    },
    /// The target is already in the desired state.
    Noop,
    /// A notification for this symptom was already sent.
    Told,
    /// A threshold has more digits than a plan can encode.
    Unrepresentable,
    /// The template that created this policy has halted, because plans from the template made things worse or
    /// were undone on several targets.
    Halted {
        since: UnixMillis,
        /// Some of the targets whose harmful or undone plans caused the policy template to halt.
        targets: Vec<TargetId>,
    },
    /// Something outside quorate keeps undoing the plans that are applied to the target.
    Contested {
        /// The number of plans that were undone.
        times: u32,
    },
    /// The policy would resume a target that was paused manually.
    PausedByHand,
    /// The target is in its cooldown after a manual change.
    ChangedByHand {
        /// When the cooldown ends.
        until: UnixMillis,
    },
    /// The target is in backoff, because its last plans were not applied.
    Unapplied {
        /// The number of consecutive plans that were not applied, or 0 for a member that is leaving its pattern.
        times: u32,
        /// When the backoff ends.
        until: UnixMillis,
    },
    /// The policy's event count reaches its threshold only by including events that a plan or a manual change
    /// has already responded to.
    Answered,
    /// The slots that the policy would remove are needed for the load.
    NeededByLoad {
        /// The policy whose capacity model or goal needs them.
        by: String,
    },
    /// A proposal holds the target, or is changing it.
    Proposal {
        /// A description of the proposal and its state.
        proposal: String,
    },
    /// A calendar freezes the target.
    Frozen {
        calendar: String,
        /// The end of the freeze, if it is within eight days.
        until: Option<UnixMillis>,
    },
    /// The policy may act only during a calendar, or only outside it.
    NotScheduled {
        calendar: String,
        /// Whether the policy may act during the calendar.
        during: bool,
        /// The time from which the policy may act, if it is within eight days.
        until: Option<UnixMillis>,
    },
    /// The plan depends on a calendar whose time zone offsets have run out.
    CalendarUnknown { calendar: String },
    /// The checker refused the plan.
    Rejected { violations: Vec<PlanViolation> },
    /// The policy's template already holds as many targets paused as it may (since rules version 4).
    PauseCap {
        /// The number of targets that it may hold paused.
        most: usize,
    },
}

impl fmt::Display for PolicyDecision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quiet { why } => write!(f, "quiet: {why}"),
            Self::Found => f.write_str("finding only: the policy has no action"),
            Self::Held { why } => write!(f, "held: {why}"),
            Self::Fired { target, from, to, limited_by } => {
                write!(f, "fired: {target} from {from} to {to}{}", limit_suffix(*limited_by))
            }
            Self::TookBack { target, from, to } => {
                write!(f, "rolled back a plan that made things worse: {target} from {from} to {to}")
            }
            Self::Advised { target, from, to, limited_by, why } => {
                let why = match why {
                    ShadowReason::Mode => "",
                    ShadowReason::Target => " (set by the target's `mode`)",
                    ShadowReason::Unwitnessed => {
                        " (acting requires a `witness` policy that reads another owner's sources)"
                    }
                };
                write!(
                    f,
                    "advised, in shadow mode{why}: {target} from {from} to {to}{}",
                    limit_suffix(*limited_by)
                )
            }
        }
    }
}

const fn limit_suffix(limited_by: Option<ChangeLimit>) -> &'static str {
    match limited_by {
        None => "",
        Some(ChangeLimit::Bounds) => ", limited by the target's bounds",
        Some(ChangeLimit::TargetStep) => ", limited by the target's maximum step",
        Some(ChangeLimit::PolicyStep) => ", limited by the policy's maximum step",
        Some(ChangeLimit::Load) => ", limited by the slots that the load needs",
        Some(ChangeLimit::SlotsPerHour) => ", limited by the policy's `up_per_hour` or `down_per_hour`",
    }
}

impl fmt::Display for QuietReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSymptom => f.write_str("no symptom"),
            Self::NeverSeen => f.write_str("the policy has not read a value yet"),
            Self::IntervalNotLearned => {
                f.write_str("the sample interval of its series has not been learned yet")
            }
            Self::NoValue { part, never_seen: false } => {
                write!(f, "the expression cannot be evaluated, because this part has no value: {part}")
            }
            Self::NoValue { part, never_seen: true } => {
                write!(
                    f,
                    "the expression cannot be evaluated, because this part has not had a value yet: {part}"
                )
            }
        }
    }
}

impl fmt::Display for Precedence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TakesBack => "that policy is rolling back a plan that made things worse",
            Self::FailedLess => "that policy has fewer consecutive plans that made things worse",
            Self::StandsFirst => "that policy is listed earlier in the policy file",
        })
    }
}

impl fmt::Display for HoldReason {
    #[expect(clippy::too_many_lines, reason = "one arm for each reason")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disputed => f.write_str(
                "the value is known only as a range, and only part of that range meets the policy's \
                 condition",
            ),
            Self::Unconfirmed => {
                f.write_str("too few replica reports confirm this window, or they may lack samples")
            }
            Self::Withheld => f.write_str("this kind of detector has reached its limit of findings per hour"),
            Self::Unwitnessed { by } => {
                write!(
                    f,
                    "its witness policy {by} must confirm the symptom, but has no definite finding in this \
                     window"
                )
            }
            Self::Awaiting { until } => {
                write!(
                    f,
                    "the target's newest plan is waiting for operator approval, or for its agent, until {}",
                    Utc(*until)
                )
            }
            Self::UnknownTarget => f.write_str("the policy's target is not in the cluster's configuration"),
            Self::TargetTaken { by, wanted, because } => {
                write!(f, "this policy would set {wanted}, but policy {by} takes precedence: {because}")
            }
            Self::Stopped { by } => write!(f, "the target is stopped by {}", by.join(", ")),
            Self::Contradicted { said: reported, seen, since } => {
                write!(
                    f,
                    "the target's agent reports {reported}, but its metrics have shown {seen} since {}",
                    Utc(*since)
                )
            }
            Self::WrongKind => f.write_str("the action does not apply to this kind of target"),
            Self::OutOfBounds => f.write_str("the target's current state is outside its configured bounds"),
            Self::UpPaused => f.write_str("the policy may not add slots: `up` is false"),
            Self::DownPaused => f.write_str("the policy may not remove slots: `down` is false"),
            Self::DeadBand { slots } => {
                write!(f, "the change would be smaller than the policy's `dead_band` of {slots} slots")
            }
            Self::SlotsPerHour { until: Some(until) } => {
                write!(
                    f,
                    "the policy has reached its hourly limit for this direction (`up_per_hour` or \
                         `down_per_hour`), and waits until {}",
                    Utc(*until)
                )
            }
            Self::SlotsPerHour { until: None } => f.write_str(
                "the policy's hourly limit for this direction (`up_per_hour` or `down_per_hour`) is \
                     zero",
            ),
            Self::Reversal { until } => {
                write!(
                    f,
                    "the target was recently moved in the opposite direction; the policy waits until {}",
                    Utc(*until)
                )
            }
            Self::Judging { by } => {
                write!(
                    f,
                    "waiting until the effect of the target's last plan is evaluated, in the first \
                         window that ends at or after {}",
                    Utc(*by)
                )
            }
            Self::FellBack { until } => {
                write!(
                    f,
                    "the policy has no data, but it applied its fallback recently and will not do so \
                         again before {}",
                    Utc(*until)
                )
            }
            Self::TooManyChanging { others, most } => {
                write!(
                    f,
                    "other targets are changing ({others}), and `changing_at_once` allows at most \
                     {most} at a time"
                )
            }
            Self::PauseCap { most } => {
                write!(
                    f,
                    "the template already holds {most} targets paused, which is all that `max_paused` allows"
                )
            }
            Self::BackedOff { times, until } => {
                write!(
                    f,
                    "the policy's plans made things worse ({times} in a row); backoff until {}",
                    Utc(*until)
                )
            }
            Self::KeepsFailing { times } => write!(
                f,
                "the policy's plans made things worse ({times} in a row); it is suspended until an \
                 operator stops and resumes the target"
            ),
            Self::PolicyPlansPerHour { until: Some(until) } => {
                write!(
                    f,
                    "the policy has reached its hourly plan limit; the next plan is allowed at {}",
                    Utc(*until)
                )
            }
            Self::PolicyPlansPerHour { until: None } => f.write_str("the policy's hourly plan limit is zero"),
            Self::PolicyCooldown { until } => write!(f, "the policy is in cooldown until {}", Utc(*until)),
            Self::TargetCooldown { until } => write!(f, "the target is in cooldown until {}", Utc(*until)),
            Self::PlansPerHour { until: Some(until) } => {
                write!(
                    f,
                    "the target has reached its hourly plan limit; the next plan is allowed at {}",
                    Utc(*until)
                )
            }
            Self::PlansPerHour { until: None } => f.write_str("the target's hourly plan limit is zero"),
            Self::Noop => f.write_str("the target is already in the desired state"),
            Self::Told => f.write_str("a notification for this symptom was already sent"),
            Self::Unrepresentable => {
                f.write_str("the policy's threshold has more digits than a plan can encode")
            }
            Self::Halted { since, targets } => {
                write!(
                    f,
                    "this `for_each` policy has been halted for all its targets since {}, because its \
                         plans made things worse or were undone on {}",
                    Utc(*since),
                    format_truncated_names(targets)
                )?;
                match targets.first() {
                    Some(target) => write!(f, "; `quorate resume --target {target}` lets it act again"),
                    None => Ok(()),
                }
            }
            Self::Contested { times } => write!(
                f,
                "something outside quorate undid {times} plans by resetting the target; the target \
                     gets no plans until you run `quorate resume`"
            ),
            Self::PausedByHand => f.write_str(
                "the target was paused manually, and the policy may not resume it because it \
                     does not set `undo_manual_pause = true`",
            ),
            Self::ChangedByHand { until } => {
                write!(f, "the target was changed manually; cooldown until {}", Utc(*until))
            }
            Self::Unapplied { times: 0, .. } => f.write_str("the target's engine no longer lists it"),
            Self::Unapplied { times, until } => {
                write!(
                    f,
                    "the target's plans were not applied ({times} in a row); backoff until {}",
                    Utc(*until)
                )
            }
            Self::Answered => f.write_str(
                "the events counted since the target's last change are too few to reach the policy's \
                     threshold again",
            ),
            Self::NeededByLoad { by } => {
                write!(f, "according to policy {by}, the load may need all of the slots")
            }
            Self::Proposal { proposal } => f.write_str(proposal),
            Self::Frozen { calendar, .. } => write!(f, "calendar {calendar} freezes the target"),
            Self::NotScheduled { calendar, during, .. } => {
                write!(
                    f,
                    "the policy may act only {} calendar {calendar}",
                    if *during { "during" } else { "outside" }
                )
            }
            Self::CalendarUnknown { calendar } => {
                write!(f, "the time zone offsets of calendar {calendar} have run out")
            }
            Self::Rejected { violations } => {
                f.write_str("the safety checker refused the plan: ")?;
                for (index, violation) in violations.iter().enumerate() {
                    let comma = if index == 0 { "" } else { ", " };
                    write!(f, "{comma}{violation}")?;
                }
                Ok(())
            }
        }
    }
}
