//! The explanation of one policy: the chain from telemetry to effect, up to its first unsatisfied link.

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use quorate_types::{CycleNumber, Digest, TargetId, UnixMillis};

/// Why a policy does not act, or how far its plan has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Explanation {
    /// The policy's name.
    pub policy: String,
    /// The digest of the policy's definition.
    pub policy_digest: Digest,
    /// The policy's target. Absent if the policy has no action.
    pub target: Option<TargetId>,
    /// The agreed time at which the numbers in the steps were current.
    pub time_ms: UnixMillis,
    /// The machine-readable reason, such as `cooldown`.
    pub reason: String,
    /// The reason in a few words.
    pub summary: String,
    /// The time at which the reason ends by itself, if that is known.
    pub until_ms: Option<UnixMillis>,
    /// The suggested next step for an operator.
    pub next: Option<String>,
    /// The sequence number of the plan that the reason is about, if any.
    pub plan: Option<CycleNumber>,
    /// Whether an operator has stopped the target, even if the chain ends before that link.
    pub stopped: bool,
    /// The links that were checked, in order. Only the last one is not satisfied.
    pub steps: Vec<Step>,
}

impl Explanation {
    /// Returns a text that changes when the reason changes, but not when only the readings do.
    #[must_use]
    pub fn key(&self) -> String {
        let plan = self.plan.map_or(0, CycleNumber::number);
        let until = self.until_ms.unwrap_or_default();
        // The details of a stop or an approval name operators, so they are part of the reason. All other
        // details are readings, or repeat the summary.
        let operators = self.steps.last().filter(|step| matches!(step.link, Link::Stop | Link::Approval));
        let texts = Digest::of_value(&(
            self.policy_digest,
            self.stopped,
            &self.summary,
            operators.map(|step| &step.detail),
        ));
        format!("{}/{plan}/{}/{:.16}", self.reason, until.as_millis(), texts.to_string())
    }

    /// Returns the state of the link at which the chain ends.
    #[must_use]
    pub fn state(&self) -> StepState {
        self.steps.last().map_or(StepState::Quiet, |step| step.state)
    }
}

/// The result of checking one link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ExplanationStep"))]
pub struct Step {
    /// The link that was checked.
    pub link: Link,
    /// Whether the link is satisfied.
    pub state: StepState,
    /// The facts, with their numbers.
    pub detail: String,
}

/// A requirement on the way from a sample to a change that helped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ExplanationLink"))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Link {
    /// A control cycle has evaluated the policy.
    Cycle,
    /// Samples arrive at enough replicas.
    Telemetry,
    /// The policy's selectors match series that it can read.
    Series,
    /// The replicas' values are precise enough to decide the condition.
    Reading,
    /// No measured bottleneck keeps the pool below the size that the load needs.
    Learned,
    /// The condition holds, and has held for long enough.
    Condition,
    /// The policy's witnesses confirm the symptom.
    Witness,
    /// The policy has an action and is not in shadow mode.
    Mode,
    /// No operator has stopped the target.
    Stop,
    /// The target's state is known, and nothing else controls it.
    Target,
    /// No cooldown or backoff is running.
    Cooldown,
    /// The hourly limits are not used up.
    Budget,
    /// Few enough other targets are changing.
    BlastRadius,
    /// Whether calendars allow a plan now.
    Calendar,
    /// The action would change the target, within its limits.
    Change,
    /// A quorum has signed the plan, and it is logged.
    Certificate,
    /// Operators have approved the plan, if it needs that.
    Approval,
    /// An agent has applied the plan.
    Agent,
    /// The plan's effect has been evaluated.
    Effect,
}

/// The state of a link, from the most to the least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum StepState {
    /// The link is not satisfied, and may need an operator.
    Blocked,
    /// The link is not satisfied yet.
    Waiting,
    /// There is nothing to do.
    Quiet,
    /// The link is satisfied.
    Ok,
}

/// The first link that is not satisfied.
pub(crate) struct Obstacle {
    pub(crate) step: Step,
    pub(crate) reason: &'static str,
    pub(crate) summary: String,
    pub(crate) until: Option<UnixMillis>,
    pub(crate) next: Option<String>,
    pub(crate) plan: Option<CycleNumber>,
}

impl Obstacle {
    pub(crate) fn new(
        link: Link,
        state: StepState,
        reason: &'static str,
        summary: impl Into<String>,
        detail: impl Into<String>,
    ) -> Box<Self> {
        let step = Step { link, state, detail: detail.into() };
        Box::new(Self { step, reason, summary: summary.into(), until: None, next: None, plan: None })
    }

    pub(crate) fn until(mut self: Box<Self>, until: Option<UnixMillis>) -> Box<Self> {
        self.until = until;
        self
    }

    pub(crate) fn next(mut self: Box<Self>, next: impl Into<String>) -> Box<Self> {
        self.next = Some(next.into());
        self
    }

    pub(crate) fn about(mut self: Box<Self>, plan: CycleNumber) -> Box<Self> {
        self.plan = Some(plan);
        self
    }
}
