//! Policies, which map findings to actions, and targets, whose limits no plan may exceed.
//!
//! These are the validated, typed forms that the genesis commits to. The `config` crate parses them from
//! TOML. Only the keywords for settings without parameters are defined here.

mod action;
mod detector;
mod encoding;
pub mod expression;
mod failing;
pub(crate) mod goal;
mod indicator;
mod target;
mod template;

use borsh::{BorshDeserialize, BorshSerialize};

pub use crate::plan::Risk;
use crate::{policy::expression::Expression, rules::Rules};
use quorate_types::{Millis, Quantity};

pub use action::{
    ActionKind, Approvals, DirectionLimits, DirectionState, Fallback, IfWorse, OwnersApproval, PolicyAction,
    PolicyControls, PolicyMode, SuccessCriterion,
};
pub use detector::{CapacityModelSpec, DetectorSpec, TunableDetector};
pub use failing::{Failing, LabelFilter};
pub use goal::{Brake, Goal, JobSeries};
pub use indicator::{BoundSource, Indicator, Selector, SeriesAggregation, Statistic};
pub use target::{Target, TargetKind, TargetLabels};
pub use template::{ForEach, instance_name, matches_glob, notification_name, split_instance_name};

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
        let additional = self.condition.additional_indicators();
        let read = std::iter::once(&self.indicator).chain(additional).map(|indicator| &indicator.selector);
        // A conservation check reads these two without an indicator.
        let conserved = match &self.condition {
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
        read.chain(conserved).collect()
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
        // Rules 1 to 3 do not treat such a pause differently from other plans.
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
    /// Always false under rules 1 to 3, which evaluate both like any other plan.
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
        let symptom_can_end = match &self.condition {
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
            SuccessCriterion::BySymptom => symptom_can_end,
            SuccessCriterion::ByNothing => false,
        }
    }
}
