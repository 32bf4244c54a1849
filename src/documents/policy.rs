//! Policies, which map findings to actions, and targets, whose limits no plan may exceed.
//!
//! These are the validated, typed forms that the genesis commits to. The `config` crate parses them from
//! TOML. Only the keywords for settings without parameters are defined here.

pub mod expression;

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

pub use crate::plan::Risk;
use crate::{
    observation::Attributes,
    plan::{DesiredState, Limits, OnStale},
    policy::expression::Expression,
    rules::Rules,
};
use quorate_types::{Millis, PublicKey, Quantity, Sensitivity, ShortName, SourceId, TargetId, UnixMillis};

mod encoding;
mod failing;
pub(crate) mod goal;
mod template;

pub use failing::{Failing, LabelFilter};
pub use goal::{Brake, Goal, JobSeries};
pub use template::{
    ForEach, TargetLabels, instance_name, matches_glob, notification_name, split_instance_name,
};

/// A filter that selects series by source, metric name and attributes. A series must match every field.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Selector {
    /// The source that sends the series, or `None` to match any source.
    pub source: Option<SourceId>,
    /// The metric's exact name.
    pub name: String,
    /// The attributes that the series must have, either on its data points or on its resource.
    pub attributes: Attributes,
}

/// The statistic that is computed from one series' summary of a window.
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
    IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Statistic {
    /// The newest value of a gauge, or of a sum that can decrease.
    Last,
    /// The smallest value of a gauge, or of a sum that can decrease.
    Min,
    /// The largest value of a gauge, or of a sum that can decrease.
    Max,
    /// The mean of a gauge, of a sum that can decrease, or of a distribution's new values.
    Mean,
    /// The increase of a counter, or the number of new values in a distribution.
    Increase,
    /// The median of a distribution's new values.
    P50,
    /// The 90th percentile of a distribution's new values.
    P90,
    /// The 99th percentile of a distribution's new values.
    P99,
}

impl Statistic {
    /// Every statistic, in order.
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("the length is the number of variants");

    /// Returns the statistic's name as used in policy files and in the store.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns the quantile in thousandths, such as 900 for p90, or `None` if the statistic is not a
    /// quantile.
    #[must_use]
    pub const fn quantile(self) -> Option<u64> {
        match self {
            Self::P50 => Some(500),
            Self::P90 => Some(900),
            Self::P99 => Some(990),
            Self::Last | Self::Min | Self::Max | Self::Mean | Self::Increase => None,
        }
    }
}

/// The aggregation that reduces several matching series to one value within a report.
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
pub enum SeriesAggregation {
    /// The sum over all matching series. A mean or quantile is instead computed over all of their values.
    #[default]
    Sum,
    /// The smallest value among the matching series.
    Min,
    /// The largest value among the matching series.
    Max,
}

/// A metric query that yields one number per report and window. The numbers from the replicas' reports are
/// then merged.
///
/// The query runs on each report before merging, because a sum or mean of separately merged series could be a
/// value that no replica observed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Indicator {
    /// The filter for the series to read.
    pub selector: Selector,
    /// The statistic to compute for each matching series.
    pub statistic: Statistic,
    /// The aggregation over all matching series.
    pub combine: SeriesAggregation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum ThresholdSide {
    /// The symptom is a value at or above the threshold.
    Above,
    /// The symptom is a value at or below the threshold.
    Below,
}

/// The condition under which a policy raises a finding.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Condition {
    /// A threshold with hysteresis. The symptom starts once the metric has been at or past `enter` for the
    /// duration `hold`, and ends when the metric passes `leave`.
    Threshold {
        side: ThresholdSide,
        /// The value at which the symptom starts.
        enter: Quantity,
        /// The value at which the symptom ends. It equals `enter`, or lies on the side of `enter` where there
        /// is no symptom.
        leave: Quantity,
        /// How long the value must stay past `enter` continuously. Zero triggers immediately.
        hold: Millis,
    },
    /// The metric has had no samples for a multiple of its usual sampling interval, which is learned from
    /// earlier samples.
    Absence {
        /// How long the metric may go without samples, in thousandths of its usual sampling interval. The
        /// typical value is 1,500, or 1.5 intervals.
        after_milli_intervals: u32,
    },
    /// A flow balance check. It raises a finding if the inflow (the policy's main metric) minus the outflow
    /// differs from the change in stock, such as a queue's length. The finding indicates faulty telemetry, so
    /// the policy has no action.
    Conservation {
        /// The counters that measure the outflow.
        outflow: Selector,
        /// The gauges that measure the current stock.
        stock: Selector,
        /// The largest allowed difference between the net inflow and the change in stock, in either
        /// direction.
        tolerance: Quantity,
        /// The period over which the inflow and the outflow are summed.
        over: Millis,
    },
    /// A capacity model. The policy's main metric counts arriving jobs, and the finding states how many
    /// worker slots they need.
    Capacity(Box<CapacityModelSpec>),
    /// A detector that learns from the metric's past values has reported an anomaly for at least the duration
    /// `hold`.
    Detection {
        detection: Box<DetectorSpec>,
        /// How long the anomaly must last. It is zero for detectors that fire on a single value.
        hold: Millis,
    },
    /// An expression has been true for at least `hold`.
    Expression {
        /// The expression to evaluate. The policy's [`Policy::indicator`] is the query for the expression's
        /// first series. If the expression reads only other policies' findings and no series, that query is
        /// copied from the first policy that the expression refers to.
        expression: Box<Expression>,
        /// The metric queries for the expression's second and later series, in the order in which the
        /// expression names them.
        others: Vec<Indicator>,
        /// How long the expression must be true continuously. Zero triggers immediately.
        hold: Millis,
    },
    /// Like `Absence`, but a counter that does not increase also counts as silent (since rules version 3).
    Inactivity {
        /// How long the counter may go without increasing, in thousandths of the usual interval between its
        /// increases.
        after_milli_intervals: u32,
    },
    /// A goal for a pool. The finding states how many workers it needs (since rules version 3).
    Goal(Box<Goal>),
    /// The goal of the preceding policy needs its brake changed. See [`Policy::brake_policies`].
    Brake {
        /// Whether the condition is that the brake is needed, rather than that it is no longer needed.
        engages: bool,
    },
    /// There have been several failures since the last success (since rules version 4).
    Failing(Box<Failing>),
}

impl Condition {
    /// Returns whether the condition is `absent` or `inactive`.
    #[must_use]
    pub const fn watches_silence(&self) -> bool {
        matches!(self, Self::Absence { .. } | Self::Inactivity { .. })
    }

    /// Returns the metric queries that the condition reads in addition to the policy's main query.
    #[must_use]
    pub fn additional_indicators(&self) -> Vec<&Indicator> {
        match self {
            Self::Threshold { .. }
            | Self::Absence { .. }
            | Self::Inactivity { .. }
            | Self::Brake { .. }
            | Self::Conservation { .. } => Vec::new(),
            Self::Goal(goal) => goal.further_series().map(|(_, indicator)| indicator).collect(),
            Self::Failing(failing) => vec![&failing.successes],
            Self::Capacity(capacity) => vec![&capacity.work, &capacity.completions, &capacity.backlog],
            Self::Detection { detection, .. } => detection.extra_indicator().into_iter().collect(),
            Self::Expression { others, .. } => others.iter().collect(),
        }
    }
}

/// A detector and its parameters (rules ANA-U1 to ANA-U8). Policy files select a detector without parameters
/// by its name alone.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DetectorSpec {
    /// Detects a value that is unlike every earlier value of its series. The value is compared both by itself
    /// and paired with the mean of the recent values.
    Novelty,
    /// Detects a value that differs from the Holt (level and trend) forecast.
    Holt,
    /// Detects a value outside the range of all earlier values.
    Range,
    /// Detects a lasting shift in the series' level.
    LevelShift,
    /// Detects that the error budget is being consumed too fast. The policy's main metric counts the errors.
    #[serde(skip)]
    BurnRate {
        /// The service level objective, as the fraction of events that must succeed. It is above 0 and
        /// below 1.
        objective: Quantity,
        /// The metric query that counts all events, both errors and successes.
        of: Indicator,
    },
    /// Detects a rising trend that will reach a limit soon.
    #[serde(skip)]
    Limit {
        /// The value that the series must not reach.
        limit: Quantity,
        /// The forecast horizon within which reaching the limit is a symptom.
        within: Millis,
    },
    /// Detects that no work is completing although there is a backlog. The policy's main metric counts
    /// completed work.
    #[serde(skip)]
    Stall {
        /// The metric query for the amount of waiting work.
        backlog: Indicator,
    },
    /// Detects a value that is unusually far from the series' typical value (since rules version 2).
    Outlier,
    /// A detector with a non-default sensitivity (since rules version 2).
    #[serde(skip)]
    Tuned {
        /// The detector to run.
        unusual: TunableDetector,
        /// How readily the detector reports a finding.
        sensitivity: Sensitivity,
    },
    /// Detects that a gauge that usually varies has stopped changing (since rules version 2).
    Frozen,
    /// Detects a sudden change, and everything that `Outlier` detects (since rules version 3).
    Auto,
}

/// A detector whose sensitivity is configurable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TunableDetector {
    /// The [`DetectorSpec::Novelty`] detector.
    Novelty,
    Outlier,
    Auto,
}

impl DetectorSpec {
    /// Returns the metric query that the detector reads in addition to the policy's main query, if any.
    #[must_use]
    pub const fn extra_indicator(&self) -> Option<&Indicator> {
        match self {
            Self::BurnRate { of: other, .. } | Self::Stall { backlog: other } => Some(other),
            Self::Novelty
            | Self::Holt
            | Self::Range
            | Self::LevelShift
            | Self::Limit { .. }
            | Self::Outlier
            | Self::Tuned { .. }
            | Self::Frozen
            | Self::Auto => None,
        }
    }

    /// Returns whether the detector fires on a single value rather than on a lasting state.
    #[must_use]
    pub const fn fires_on_single_value(&self) -> bool {
        match self {
            Self::Novelty
            | Self::Holt
            | Self::Range
            | Self::LevelShift
            | Self::Outlier
            | Self::Auto
            | Self::Tuned { .. } => true,
            Self::BurnRate { .. } | Self::Limit { .. } | Self::Stall { .. } | Self::Frozen => false,
        }
    }

    /// Returns this detector with the given sensitivity, or `None` if it is not tunable. Under rules 2,
    /// `holt` and `range` are aliases of `outlier`.
    #[must_use]
    pub const fn with_sensitivity(&self, sensitivity: Sensitivity) -> Option<Self> {
        let unusual = match self {
            Self::Novelty => TunableDetector::Novelty,
            Self::Outlier | Self::Holt | Self::Range => TunableDetector::Outlier,
            Self::Auto => TunableDetector::Auto,
            Self::Tuned { unusual, .. } => *unusual,
            Self::LevelShift
            | Self::BurnRate { .. }
            | Self::Limit { .. }
            | Self::Stall { .. }
            | Self::Frozen => return None,
        };
        Some(Self::Tuned { unusual, sensitivity })
    }
}

/// The settings of a capacity model, which estimates how many slots a load needs (rules ANA-C1 to ANA-C9).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CapacityModelSpec {
    /// The metric query for the total processing time of the jobs that finished in a window, in seconds.
    pub work: Indicator,
    /// The metric query for the number of jobs that finished in a window.
    pub completions: Indicator,
    /// The metric query for the number of waiting jobs.
    pub backlog: Indicator,
    /// The desired utilization of the slots, in thousandths.
    pub utilization_milli: u32,
    /// The time within which the backlog should be drained.
    pub drain: Millis,
    /// The startup time of a new slot. The load is forecast this far ahead.
    pub lead: Millis,
    /// The period over which the job arrival rate is smoothed, in addition to the averaging within one
    /// window.
    pub smooth: Millis,
    /// How long the model keeps recommending its highest recent slot count before it may scale down.
    pub keep: Millis,
}

/// How a policy's action changes its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ActionKind {
    /// Adds this amount to a pool's slot count or to a numeric setting, within the target's limits. A
    /// negative amount subtracts.
    AddSlots(i32),
    /// Sets a pool's slot count or a numeric setting to exactly this amount.
    SetSlots(u32),
    /// Stops the target from starting new work.
    Pause,
    /// Allows the target to start new work again.
    Resume,
    /// Retries the tasks that failed since the last retry.
    Retry,
    /// Sets a pool's slots to the recommendation of the policy's capacity model, within the target's limits.
    Scale,
    /// Sets the target to one of the named values that it declares.
    Choose(ShortName),
    /// Sends one notification about the symptom.
    Notify,
    /// Allows the target to start new work again, even if a person paused it manually (since rules version
    /// 3).
    ResumeManualPause,
}

/// The operator approvals that a policy's plans need before agents may apply them (rules FOLD-G1 to FOLD-G6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Approvals {
    /// The number of required approvals, each from an operator of a different owner. If it is 0, the other
    /// fields must have their defaults.
    pub needed: u32,
    /// The time allowed for the approvals, measured from when the plan was issued.
    pub within: Millis,
    /// Whether one approval must come from an operator of the target's owner.
    pub of_owner: OwnersApproval,
}

impl Approvals {
    /// No approvals: agents may apply plans immediately.
    pub const NONE: Self = Self { needed: 0, within: Millis::ZERO, of_owner: OwnersApproval::Optional };
}

/// Whether the target's owner must be among the approvers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum OwnersApproval {
    /// The target's owner need not approve. An approval by its operator counts like any other.
    #[default]
    Optional,
    /// A plan is approved only if an operator of the target's owner is among the approvers.
    Required,
}

/// A telemetry source and the owner that is responsible for it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BoundSource {
    /// The name of the source that sends the telemetry.
    pub id: SourceId,
    /// The name of the source's owner, as listed in the root.
    pub owner: String,
}

/// Whether a policy issues plans or only reports what it would do.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum PolicyMode {
    /// The policy only records the plans that it would have made, and never issues one.
    #[default]
    Shadow,
    /// The policy issues plans.
    Act,
}

/// Whether a policy may change its target's value in one direction (up or down).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum DirectionState {
    /// Changes in this direction are allowed.
    #[default]
    Open,
    /// Operators have paused changes in this direction.
    Paused,
}

/// The limits on a policy's changes to its target's value in one direction (up or down).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DirectionLimits {
    /// Whether changes in this direction are allowed.
    pub way: DirectionState,
    /// The maximum total change in this direction by the policy's plans in the last 60 minutes.
    pub slots_per_hour: Option<u32>,
    /// How long the policy waits after any plan that moved the target in the opposite direction.
    pub after_reversal: Millis,
    /// The minimum change in this direction. Smaller changes are skipped.
    pub dead_band: u32,
}

impl DirectionLimits {
    /// No limits in this direction.
    pub const OPEN: Self =
        Self { way: DirectionState::Open, slots_per_hour: None, after_reversal: Millis::ZERO, dead_band: 0 };
}

/// The response to a plan that made things worse.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum IfWorse {
    /// A new plan rolls back the change that made things worse.
    #[default]
    Rollback,
    /// The change that made things worse is kept, because a rollback would do more harm or operators want to
    /// investigate first.
    Keep,
    /// Rolls the change back like `Rollback`, and also undoes a pause, which `Rollback` leaves in place
    /// (since rules version 3).
    Resume,
}

/// The criterion that decides whether a policy's plan succeeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SuccessCriterion {
    /// A plan succeeded if the policy's symptom ends.
    #[default]
    BySymptom,
    /// Plans are not evaluated, because the action is not meant to end the symptom. Releasing unused capacity
    /// is an example.
    ByNothing,
}

/// The state that a policy applies to its target after a long time without reliable input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Fallback {
    /// The change to apply. It must set an absolute state, independent of the current one.
    pub change: ActionKind,
    /// How long the policy's input must have been missing, inconclusive, or unconfirmed by a quorum before
    /// the fallback applies.
    pub after: Millis,
}

/// The safety limits of a policy, in addition to its target's limits. The default is shadow mode, as for a
/// new policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PolicyControls {
    /// Whether the policy issues plans or runs in shadow mode.
    pub mode: PolicyMode,
    /// The maximum number of slots that one plan may add or remove. The target's own limit applies if it is
    /// lower.
    pub max_step: Option<u32>,
    /// The maximum number of plans by this policy in any 60 minutes of agreed time.
    pub plans_per_hour: Option<u32>,
    /// The maximum fraction of targets that may have a change in flight when this policy issues a plan, in
    /// thousandths. For a policy with `for_each`, it is a fraction of the targets that the policy covers. For
    /// other policies, it is a fraction of all targets.
    pub changing_milli: Option<u32>,
    /// The limits on adding slots.
    pub up: DirectionLimits,
    /// The limits on removing slots.
    pub down: DirectionLimits,
    /// The criterion that decides whether a plan succeeded.
    pub judged: SuccessCriterion,
    /// The response to a plan that made things worse.
    pub if_worse: IfWorse,
    /// The state to apply when the policy has no reliable input. If it is `None`, the policy leaves the
    /// target unchanged in that case.
    pub fallback: Option<Fallback>,
    /// The operator approvals that each plan needs.
    pub approvals: Approvals,
}

impl PolicyControls {
    /// The settings of a policy that issues plans (is not in shadow mode) and has no limits other than its
    /// target's.
    pub const ACTING: Self = Self {
        mode: PolicyMode::Act,
        max_step: None,
        plans_per_hour: None,
        changing_milli: None,
        up: DirectionLimits::OPEN,
        down: DirectionLimits::OPEN,
        judged: SuccessCriterion::BySymptom,
        if_worse: IfWorse::Rollback,
        fallback: None,
        approvals: Approvals::NONE,
    };
}

/// The action that a policy takes when its condition is met.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PolicyAction {
    pub target: TargetId,
    /// The change to make to the target.
    pub change: ActionKind,
    /// The minimum time between two plans of this policy.
    pub cooldown: Millis,
    /// For how long after a plan is issued an agent may still apply it.
    pub expiry: Millis,
    /// How much harm the action can do if it is wrong.
    pub risk: Risk,
    /// What the agent does with an applied plan while it receives no new heads.
    pub on_stale: OnStale,
    /// The time limit for a plan to succeed: within this time after the plan is applied, the monitored value
    /// must return to the `leave` threshold, at which the symptom ends.
    pub verify_within: Millis,
    /// The safety limits on the action.
    pub controls: PolicyControls,
    /// The names of other policies that must also have a finding before this one acts.
    pub witnesses: Vec<String>,
}

/// One policy. Without an action it only raises a finding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The policy's name, which is unique in the genesis.
    pub name: String,
    /// The main value that the policy monitors.
    pub indicator: Indicator,
    /// The condition under which the policy raises a finding.
    pub condition: Condition,
    /// The action to take when the condition is met, if any.
    pub action: Option<PolicyAction>,
    /// If set, the policy is a template that expands to one policy for each of these targets (since rules
    /// version 2).
    pub for_each: Option<Box<ForEach>>,
    /// The period over which the metric's increases are summed, or `None` for a single window (since rules
    /// version 2).
    ///
    /// With [`Condition::Absence`] or [`Condition::Inactivity`] of exactly one interval, it is the length of that
    /// interval (since rules version 4).
    pub over: Option<Millis>,
}

impl Policy {
    /// Returns the period across which the policy sums events, if it does.
    #[must_use]
    pub fn summed_period(&self) -> Option<Millis> {
        if self.condition.watches_silence() { None } else { self.over }
    }

    /// Returns the fixed duration of silence after which the policy fires, if it has one.
    #[must_use]
    pub fn silence_duration(&self) -> Option<Millis> {
        if self.condition.watches_silence() { self.over } else { None }
    }

    /// Returns the selectors of all series that the policy reads.
    #[must_use]
    pub fn selectors(&self) -> Vec<&Selector> {
        let further = self.condition.additional_indicators();
        let read = std::iter::once(&self.indicator).chain(further).map(|indicator| &indicator.selector);
        let added_up = match &self.condition {
            Condition::Conservation { outflow, stock, .. } => vec![outflow, stock],
            Condition::Threshold { .. }
            | Condition::Absence { .. }
            | Condition::Inactivity { .. }
            | Condition::Capacity(_)
            | Condition::Goal(_)
            | Condition::Brake { .. }
            | Condition::Detection { .. }
            | Condition::Failing(_)
            | Condition::Expression { .. } => Vec::new(),
        };
        read.chain(added_up).collect()
    }

    /// Returns an error message if the policy has a setting that needs newer rules than `rules`.
    #[must_use]
    pub fn unsupported_setting(&self, rules: Rules) -> Option<&'static str> {
        let is_auto = if let Condition::Detection { detection, .. } = &self.condition {
            matches!(
                **detection,
                DetectorSpec::Auto | DetectorSpec::Tuned { unusual: TunableDetector::Auto, .. }
            )
        } else {
            false
        };
        let is_goal = matches!(self.condition, Condition::Goal(_) | Condition::Brake { .. });
        let counts_running_jobs = matches!(&self.condition, Condition::Goal(goal) if goal.running.is_some());
        let is_failing = matches!(self.condition, Condition::Failing(_));
        let is_inactivity = matches!(self.condition, Condition::Inactivity { .. });
        let action = self.action.as_ref();
        let undoes_manual_pause = action.is_some_and(|action| action.change == ActionKind::ResumeManualPause);
        let resumes_if_worse = action.is_some_and(|action| action.controls.if_worse == IfWorse::Resume);

        if is_auto && !rules.has_auto_detector() {
            Some("`unusual = \"auto\"` needs rules 3: see docs/upgrade.md, or use \"outlier\"")
        } else if is_goal && !rules.learns_scaling() {
            Some("`goal` needs rules 3: see docs/upgrade.md, or use `capacity`")
        } else if counts_running_jobs && !rules.checks_goals() {
            Some("a goal's `running` needs rules 4: see docs/upgrade.md, or use `series` and `work`")
        } else if is_failing && !rules.counts_failures_in_a_row() {
            Some("`failing` needs rules 4: see docs/upgrade.md, or use `above` with `over`")
        } else if is_inactivity && !rules.has_inactivity_condition() {
            Some("`inactive` needs rules 3: see docs/upgrade.md, or use `below = 0` with `over`")
        } else if undoes_manual_pause && !rules.observes_targets() {
            Some("`undo_manual_pause` needs rules 3: see docs/upgrade.md")
        } else if resumes_if_worse && !rules.protects_pauses() {
            Some("`if_worse = \"resume\"` needs rules 3: see docs/upgrade.md")
        } else {
            None
        }
    }

    /// Returns whether the policy pauses its target until a person or another policy resumes it (FOLD-E14).
    #[doc(hidden)]
    #[must_use]
    pub fn pauses_until_resumed(&self, rules: Rules) -> bool {
        let pauses = |action: &PolicyAction| {
            action.change == ActionKind::Pause && action.controls.if_worse != IfWorse::Resume
        };
        rules.caps_pauses() && self.action.as_ref().is_some_and(pauses)
    }

    /// Returns whether raising a target adds capacity against this policy's symptom. A number may also be a rate limit,
    /// whose rise can cause the errors that the policy reads.
    #[doc(hidden)]
    #[must_use]
    pub fn regards_as_capacity(&self, kind: &TargetKind) -> bool {
        let is_load = matches!(self.condition, Condition::Threshold { side: ThresholdSide::Above, .. })
            && self.indicator.statistic != Statistic::Increase;
        is_load || !matches!(kind, TargetKind::Number { .. })
    }

    /// Like [`Self::evaluates_plan_effects`], for a cluster with these rules.
    #[doc(hidden)]
    #[must_use]
    pub fn is_evaluated_under(&self, rules: Rules) -> bool {
        self.evaluates_plan_effects() && !self.switches_without_evaluation(rules)
    }

    /// Returns whether the policy pauses until a resume, or resumes. Neither is meant to end its condition (FOLD-E14).
    #[doc(hidden)]
    #[must_use]
    pub fn switches_without_evaluation(&self, rules: Rules) -> bool {
        self.pauses_until_resumed(rules) || rules.caps_pauses() && self.resumes()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn resumes(&self) -> bool {
        self.action
            .as_ref()
            .is_some_and(|action| matches!(action.change, ActionKind::Resume | ActionKind::ResumeManualPause))
    }

    /// Returns whether the policy's plans are evaluated by checking that its symptom ends.
    #[must_use]
    pub fn evaluates_plan_effects(&self) -> bool {
        let by_symptom = match &self.condition {
            // No action ends a calendar's period.
            Condition::Threshold { .. } if self.calendar_condition().is_some() => false,

            Condition::Threshold { .. } | Condition::Absence { .. } | Condition::Inactivity { .. } => true,
            // Only metrics can verify a plan, so an expression that reads only findings cannot.
            Condition::Expression { expression, .. } => !expression.names().is_empty(),
            // A recommendation is not a bound to return to. Added workers are judged by their gain instead.
            Condition::Capacity(_)
            | Condition::Goal(_)
            | Condition::Brake { .. }
            | Condition::Conservation { .. } => false,
            // A detector's baseline adapts to the series, so there is no fixed bound to return to.
            Condition::Detection { .. } => false,
            // Only a later run can end the symptom, and none may be due.
            Condition::Failing(_) => false,
        };
        let Some(action) = &self.action else { return false };
        if action.change == ActionKind::Notify {
            return false; // A notification does not end a symptom.
        }
        match action.controls.judged {
            SuccessCriterion::BySymptom => by_symptom,
            SuccessCriterion::ByNothing => false,
        }
    }
}

/// The kind of a target, with the limits on its state.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TargetKind {
    /// A pool of worker slots.
    Pool {
        /// The number of slots before the first plan.
        initial: u32,
        /// The minimum number of slots that a plan may set.
        min: u32,
        /// The maximum number of slots that a plan may set.
        max: u32,
        /// The maximum number of slots that one plan may add or remove.
        max_step: u32,
    },
    /// A target that is either running or paused.
    Switch {
        /// Whether the target is paused before the first plan.
        initially_paused: bool,
    },
    /// A set of tasks that can be retried after they fail.
    Tasks {
        /// The maximum number of tasks that one plan may retry, counting both failed tasks and the downstream
        /// tasks that wait for them.
        most: u32,
        /// The maximum age of a failure that may be retried.
        within: Millis,
    },
    /// A numeric setting other than a pool's size, such as the number of concurrent runs or of starts per
    /// minute.
    Number {
        unit: String,
        /// The value before the first plan.
        initial: u32,
        /// The minimum value that a plan may set.
        min: u32,
        /// The maximum value that a plan may set.
        max: u32,
        /// The maximum change by one plan.
        max_step: u32,
    },
    /// A setting with one of several named values, such as a route, a version, or sequential versus parallel
    /// execution.
    Choice {
        /// The selected value before the first plan.
        initial: ShortName,
        /// All allowed values, without duplicates.
        values: Vec<ShortName>,
    },
    /// A destination for notifications about symptoms.
    Notice,
    /// A tombstone for a removed target. It stays in the list of targets, so that the indices of other
    /// targets do not change.
    Removed,
}

impl TargetKind {
    /// Returns the limits that plans for this target are checked against.
    #[must_use]
    pub fn limits(&self) -> Limits {
        match self.clone() {
            Self::Pool { min, max, max_step, .. } => Limits::Slots { min, max, max_step },
            Self::Switch { .. } => Limits::Switch {},
            Self::Tasks { most, within } => Limits::Tasks { most, within },
            Self::Number { unit, min, max, max_step, .. } => Limits::Number { unit, min, max, max_step },
            Self::Choice { values, .. } => Limits::Choice { values },
            Self::Notice | Self::Removed => Limits::Notice {},
        }
    }

    /// Returns the target's state before the first plan.
    #[must_use]
    pub const fn initial_state(&self) -> DesiredState {
        match self {
            Self::Pool { initial, .. } => DesiredState::Slots { slots: *initial },
            Self::Switch { initially_paused: true } => DesiredState::Paused {},
            Self::Switch { initially_paused: false } => DesiredState::Running {},
            Self::Tasks { .. } => DesiredState::Retried { after: UnixMillis::ZERO, until: UnixMillis::ZERO },
            Self::Number { initial, .. } => DesiredState::Number { value: *initial },
            Self::Choice { initial, .. } => DesiredState::Chosen { choice: *initial },
            Self::Notice | Self::Removed => DesiredState::Untold {},
        }
    }

    /// Returns whether `state` is the right kind of state for this target. Does not check the target's
    /// limits.
    #[must_use]
    pub const fn accepts_state_kind(&self, state: DesiredState) -> bool {
        match state {
            DesiredState::Slots { .. } => matches!(self, Self::Pool { .. }),
            DesiredState::Paused {} | DesiredState::Running {} => matches!(self, Self::Switch { .. }),
            DesiredState::Retried { .. } => matches!(self, Self::Tasks { .. }),
            DesiredState::Number { .. } => matches!(self, Self::Number { .. }),
            DesiredState::Chosen { .. } => matches!(self, Self::Choice { .. }),
            DesiredState::Untold {} | DesiredState::Told { .. } => matches!(self, Self::Notice),
        }
    }
}

/// A target and its limits, which `plan::check` enforces on every plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub id: TargetId,
    /// The kind of target and the limits on its state.
    pub kind: TargetKind,
    /// The minimum time between two plans for this target, across all policies.
    pub cooldown: Millis,
    /// The maximum number of plans for this target in any 60 minutes of agreed time.
    pub plans_per_hour: u32,
    /// The name of the target's owner, as listed in the root. The owner's operators can authorize agent keys
    /// for the target, and resume it no matter which operator stopped it.
    pub owner: String,
    /// The public key of the target's initial agent. Only receipts that are signed by one of the target's
    /// agent keys are accepted.
    pub agent: PublicKey,
    /// The series whose sum is the pool's slot count, used to cross-check the agent's receipts. It is empty
    /// if there are none.
    pub seen: Vec<Selector>,
    /// The target's labels, which fill the `{target.KEY}` placeholders in policy templates (since rules
    /// version 2).
    pub labels: TargetLabels,
    /// Whether the target is active or in shadow mode. In shadow mode, policies only record the plans that
    /// they would have made for it (since rules version 2).
    pub mode: PolicyMode,
}
