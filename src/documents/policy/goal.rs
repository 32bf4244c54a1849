//! A goal for a pool, and the two policies that operate its brake (since rules version 3).

mod encoding;

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeSet;
use strum::IntoStaticStr;

use super::{
    ActionKind, Condition, DirectionLimits, Indicator, Policy, PolicyAction, PolicyControls, Risk,
    SuccessCriterion,
};
use quorate_types::{Millis, ShortName, TargetId};

/// The suffixes of the names of a brake's policies. A name in a policy file cannot contain a `+`.
const ENGAGE_SUFFIX: &str = "+brake";
const RELEASE_SUFFIX: &str = "+release";
/// The longest name of a policy, minus the longer suffix.
const MAX_NAME_BYTES: usize = 56;
const MAX_DURATION: Millis = Millis::from_secs(3600);
const MAX_CONCURRENCY: u32 = 100_000;

/// What a pool must achieve, and the series that describe its load (rules ANA-G1 to ANA-G11).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Goal {
    /// The longest time that a job may wait until it starts.
    pub wait: Millis,
    /// Whether the policy's main metric counts the arriving jobs. Otherwise it is `backlog`.
    pub counts_arrivals: bool,
    /// The metric query for the total processing time of the jobs that finished in a window.
    pub work: Option<Indicator>,
    /// The metric query for the number of jobs that finished in a window.
    pub completions: Option<Indicator>,
    /// The metric query for the number of waiting jobs.
    pub backlog: Indicator,
    /// The metric query for the number of running jobs (since rules version 4).
    pub running: Option<Indicator>,
    /// The time that a worker is assumed to take to start, until that is learned.
    pub startup: Millis,
    /// The number of jobs that one worker runs at once.
    pub concurrency: u32,
    /// The setting that makes jobs cheaper while the pool is too small, if there is one.
    pub brake: Option<Brake>,
}

/// What a series of a goal or a capacity model measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum JobSeries {
    Arrivals,
    Work,
    Completions,
    Backlog,
    Running,
}

impl JobSeries {
    /// The series of a capacity model, and of every goal under rules 3.
    pub const OF_RULES_3: [Self; 4] = [Self::Arrivals, Self::Work, Self::Completions, Self::Backlog];

    /// Returns the position of this series in the result of [`Policy::job_series`].
    #[must_use]
    pub fn position_in(self, series: &[Self]) -> Option<usize> {
        series.iter().position(|other| *other == self)
    }
}

/// A choice target that trades the quality of jobs for their cost.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Brake {
    pub target: TargetId,
    /// The value that makes jobs cheaper.
    pub on: ShortName,
    /// The value for full quality.
    pub off: ShortName,
}

impl Goal {
    /// The start-up time that is assumed if a policy states none.
    pub const DEFAULT_STARTUP: Millis = Millis::from_secs(60);

    /// Iterates over the series besides the policy's main one.
    pub fn further_series(&self) -> impl Iterator<Item = (JobSeries, &Indicator)> {
        let series = [
            (JobSeries::Work, self.work.as_ref()),
            (JobSeries::Completions, self.completions.as_ref()),
            (JobSeries::Backlog, self.counts_arrivals.then_some(&self.backlog)),
            (JobSeries::Running, self.running.as_ref()),
        ];
        series.into_iter().filter_map(|(kind, indicator)| Some((kind, indicator?)))
    }

    const fn has_only_the_series_of_rules_3(&self) -> bool {
        self.counts_arrivals && self.work.is_some() && self.completions.is_some() && self.running.is_none()
    }

    /// Validates what does not depend on the goal's policy.
    pub fn check_settings(&self) -> Result<(), &'static str> {
        let series =
            [self.work.as_ref(), self.completions.as_ref(), Some(&self.backlog), self.running.as_ref()];
        #[expect(
            clippy::mutable_key_type,
            reason = "a selector's only mutable part is a cache, which comparisons never read"
        )]
        let mut selectors = BTreeSet::new();
        // `insert` returns false for a selector that was already added.
        let has_duplicate_series =
            series.into_iter().flatten().any(|indicator| !selectors.insert(&indicator.selector));
        let needs_completions = self.counts_arrivals || self.work.is_some() || self.brake.is_some();
        if self.wait == Millis::ZERO || self.wait.max(self.startup) > MAX_DURATION {
            Err("a goal's `wait` must be more than 0, and `wait` and `startup` must be at most 1h")
        } else if !(1..=MAX_CONCURRENCY).contains(&self.concurrency) {
            Err("a goal's `concurrency` must be 1 to 100000")
        } else if self.running.is_none() && !self.has_only_the_series_of_rules_3() {
            Err(
                "a goal needs `running`, a gauge of the running jobs, or else all of `series`, `work` and `completions`",
            )
        } else if self.completions.is_none() && needs_completions {
            Err(
                "a goal with `series`, `work` or `brake` also needs `completions`, a counter of the finished jobs",
            )
        } else if has_duplicate_series {
            Err(
                "a goal's `work`, `completions`, `backlog` and `running` must be different series; use a histogram of durations \
                 as `completions`, with `running`",
            )
        } else {
            Ok(())
        }
    }

    /// Validates the goal's settings, and that they suit the policy whose condition it is.
    pub(crate) fn check(&self, policy: &Policy) -> Result<(), &'static str> {
        self.check_settings()?;
        if self.further_series().any(|(_, indicator)| indicator.selector == policy.indicator.selector) {
            Err(
                "a goal's `series` must count arriving jobs, so it cannot also be one of the goal's other series",
            )
        } else if !self.counts_arrivals && policy.indicator != self.backlog {
            Err("the main series of a goal without arrivals must be its `backlog`")
        } else if policy.action.is_none() {
            Err(
                "a goal needs a pool: add `then` with `scale = true`, and use `mode = \"shadow\"` to only watch",
            )
        } else if self.brake.as_ref().is_some_and(|brake| brake.on == brake.off) {
            Err("a brake's `on` and `off` must differ")
        } else if self.brake.is_some() && policy.for_each.is_some() {
            Err("a goal with `for_each` cannot have a brake; write one policy for each pool that has a brake")
        } else if self.brake.is_some() && policy.name.len() > MAX_NAME_BYTES {
            // The names of the brake's policies add a suffix to this name.
            Err("the name of a goal with a brake may have at most 56 characters")
        } else {
            Ok(())
        }
    }
}

impl Policy {
    /// Returns what each of the policy's series measures, the main one first. It is empty unless the policy sizes a
    /// pool.
    #[must_use]
    pub fn job_series(&self) -> Vec<JobSeries> {
        if let Condition::Goal(goal) = &self.condition {
            let main = if goal.counts_arrivals { JobSeries::Arrivals } else { JobSeries::Backlog };
            std::iter::once(main).chain(goal.further_series().map(|(kind, _)| kind)).collect()
        } else if matches!(self.condition, Condition::Capacity(_)) {
            JobSeries::OF_RULES_3.into()
        } else {
            Vec::new()
        }
    }

    /// Returns the two policies that engage and release a goal's brake: a choice target that makes jobs
    /// cheaper during an overload. They must follow the goal in the list. Without a brake, there are none.
    #[must_use]
    pub fn brake_policies(&self) -> Vec<Self> {
        let Condition::Goal(goal) = &self.condition else { return Vec::new() };
        let Some(action) = &self.action else { return Vec::new() };
        let Some(brake) = &goal.brake else { return Vec::new() };
        // A brake is a choice, so the pool's numeric limits and fallback do not apply to it. Its plans are
        // not evaluated.
        let controls = PolicyControls {
            max_step: None,
            plans_per_hour: None,
            up: DirectionLimits::OPEN,
            down: DirectionLimits::OPEN,
            judged: SuccessCriterion::ByNothing,
            fallback: None,
            ..action.controls
        };
        let policy = |suffix: &str, choice: ShortName, engages: bool| Self {
            name: format!("{}{suffix}", self.name),
            indicator: goal.backlog.clone(),
            condition: Condition::Brake { engages },
            action: Some(PolicyAction {
                target: brake.target.clone(),
                change: ActionKind::Choose(choice),
                controls,
                // Witnesses confirm an overload, which has ended when the brake is released. Only a policy with
                // low risk can act without them.
                risk: if engages { action.risk } else { Risk::Low },
                witnesses: if engages { action.witnesses.clone() } else { Vec::new() },
                ..action.clone()
            }),
            for_each: None,
            over: None,
        };
        let engage = policy(ENGAGE_SUFFIX, brake.on, true);
        let release = policy(RELEASE_SUFFIX, brake.off, false);
        vec![engage, release]
    }

    /// Returns whether the policy's finding is a recommendation that a capacity model or a goal makes, rather than
    /// a symptom.
    #[must_use]
    pub const fn recommends(&self) -> bool {
        matches!(self.condition, Condition::Capacity(_) | Condition::Goal(_) | Condition::Brake { .. })
    }
}

/// Returns the name of the policy with the goal, if `policy` is the one that engages its brake.
pub(crate) fn goal_of_engaging_policy(policy: &str) -> Option<&str> {
    policy.strip_suffix(ENGAGE_SUFFIX)
}

/// Checks the brake of the policy at `index`: no two goals may share one, and its two policies must directly
/// follow their goal.
pub(crate) fn check_brake_policies(policies: &[Policy], index: usize) -> Result<(), &'static str> {
    if shares_brake_with_earlier_goal(policies, index) {
        return Err("another goal has the same brake, and each would release what the other engages");
    }
    if !has_brake_policies_in_order(policies, index) {
        return Err("the two policies of a brake must be derived from its goal, and follow it");
    }
    Ok(())
}

/// Returns whether the policy at `index` is a goal whose brake has the same target as an earlier goal's.
fn shares_brake_with_earlier_goal(policies: &[Policy], index: usize) -> bool {
    let brake_target = |goal: &Policy| {
        // Both policies of a brake have the same target.
        let release = goal.brake_policies().pop()?;
        Some(release.action?.target)
    };
    let Some(own_brake) = brake_target(&policies[index]) else { return false };
    policies[..index].iter().any(|earlier| brake_target(earlier).as_ref() == Some(&own_brake))
}

/// Returns whether the policy at `index` keeps the order of a goal with a brake: the goal, the policy that
/// engages the brake, and the one that releases it.
fn has_brake_policies_in_order(policies: &[Policy], index: usize) -> bool {
    if let Condition::Brake { engages } = policies[index].condition {
        let distance_from_goal = if engages { 1 } else { 2 };
        let Some(goal) = index.checked_sub(distance_from_goal) else { return false };
        !policies[goal].brake_policies().is_empty()
    } else {
        // A policy without a brake has no brake policies, so anything may follow it.
        policies[index + 1..].starts_with(&policies[index].brake_policies())
    }
}
