//! The timeline of the control loop: one entry for each thing that happened, with who, what and why.

mod builder;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

pub(crate) use self::builder::HistoryBuilder;
use crate::{
    problems::{Problem, Subject},
    text::escape_line,
};
use quorate_documents::{plan::DesiredState, policy::split_instance_name};
use quorate_types::{CycleNumber, Digest, Height, UnixMillis};

const PAGED: &str = "paged";
const PAGE_ENDED: &str = "page_ended";
const SOURCE_LOST: &str = "source_lost";

/// One event in the history of the control loop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HistoryEntry {
    /// The height of the block that caused the event.
    pub height: Height,
    /// The position among the entries of that block.
    pub ordinal: u32,
    /// The agreed time of the event.
    pub time_ms: UnixMillis,
    /// The kind of event.
    pub kind: HistoryKind,
    /// The policy, agent or operators that caused the event.
    pub who: String,
    /// What happened.
    pub what: String,
    /// Why it happened, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The targets that the event is about. `*` means all targets.
    #[serde(default)]
    pub targets: Vec<String>,
    /// The policies that the event is about.
    #[serde(default)]
    pub policies: Vec<String>,
    /// The sequence number of the plan that the event is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<CycleNumber>,
    /// The digest of that plan. For a policy change, the digest that operators signed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<Digest>,
    /// A plan's effect or a receipt's outcome, which is `overridden` if a manual change undid the plan.
    /// For a plan, `awaiting_approval` or `rollback` if either applies. For a finding, `started`, `ended`, `lost`,
    /// `source_lost`, `outage`, `paged` or `page_ended`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// For a policy change, the digest of the policies that came into force.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_force: Option<Digest>,
    /// For a policy change, the differences, one per line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diff: Option<String>,
    /// For a receipt or a manual change, the states in which the agent saw the target before and after.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub states: Option<(DesiredState, DesiredState)>,
}

impl HistoryEntry {
    /// The element of [`Self::targets`] that stands for every target.
    pub const ALL_TARGETS: &str = "*";

    /// Returns the entry for a problem that has started or stopped paging. The caller sets its position and time.
    #[must_use]
    pub fn for_page(problem: &Problem, has_started: bool) -> Self {
        let (outcome, verb) = if has_started { (PAGED, "paged") } else { (PAGE_ENDED, "stopped paging") };
        let mut entry =
            Self::new(HistoryKind::Finding, "the replicas", &format!("{verb}: {}", problem.summary));
        entry.outcome = Some(outcome.to_owned());
        if has_started && !problem.cause.is_empty() {
            entry.why = Some(escape_line(&problem.cause).into_owned());
        }
        if let Subject::Policy(name) = &problem.subject {
            entry.policies.push(name.clone());
        }
        entry
    }

    /// Returns the entry for a policy whose symptom turns out to have ended only because its data stopped. The caller sets
    /// its position and time.
    pub(crate) fn for_late_loss(policy: &str) -> Self {
        let what = format!("found that {policy} lost its data during the symptom");
        let mut entry = Self::new(HistoryKind::Finding, "the replicas", &what);
        entry.outcome = Some(SOURCE_LOST.to_owned());
        entry.why = Some("its source has stopped, so nothing shows that the symptom is over".to_owned());
        entry.policies.push(policy.to_owned());
        entry
    }

    /// Returns whether each replica records this entry by its own clock, so that its block differs between replicas.
    #[must_use]
    pub fn is_local(&self) -> bool {
        matches!(self.outcome.as_deref(), Some(PAGED | PAGE_ENDED | SOURCE_LOST))
    }

    fn new(kind: HistoryKind, who: &str, what: &str) -> Self {
        Self {
            height: Height::ZERO,
            ordinal: 0,
            time_ms: UnixMillis::ZERO,
            kind,
            who: escape_line(who).into_owned(),
            what: escape_line(what).into_owned(),
            why: None,
            targets: Vec::new(),
            policies: Vec::new(),
            plan: None,
            digest: None,
            outcome: None,
            in_force: None,
            diff: None,
            states: None,
        }
    }

    /// Returns the names under which a policy filter finds this entry: its policies and their templates.
    pub fn policy_names(&self) -> impl Iterator<Item = &str> {
        self.policies.iter().flat_map(|name| {
            std::iter::once(name.as_str()).chain(split_instance_name(name).map(|(template, _)| template))
        })
    }
}

/// The kind of a history entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum HistoryKind {
    /// A policy's symptom started or ended, its data was lost, the loop was down, or a page started or ended.
    Finding,
    /// A policy in shadow mode would have made a plan.
    ShadowPlan,
    /// A plan was logged.
    Plan,
    /// An operator approved or rejected a plan.
    Approval,
    /// An agent reported what it did with a plan.
    Receipt,
    /// A plan's effect was evaluated.
    Effect,
    /// An operator stopped targets.
    Stop,
    /// An operator resumed targets.
    Resume,
    /// Something other than a plan changed a target.
    ManualChange,
    /// A target became unreadable or readable, its plan or policy was put on hold, or a change was vetoed.
    Target,
    /// An operator made another request, such as signing a policy change or binding an agent's key.
    Request,
    /// A policy change took effect.
    PolicyChange,
    /// A new epoch started.
    Epoch,
    /// Someone made or decided on a proposal, or a proposal reached another state.
    Proposal,
}

/// A selection of history entries. An entry must match every field that is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryFilter {
    pub since: Option<UnixMillis>,
    pub until: Option<UnixMillis>,
    pub target: Option<String>,
    /// The name of a policy, or of a policy with `for_each`.
    pub policy: Option<String>,
    /// Whether to select only entries about plans.
    pub only_plans: bool,
    /// The sequence number of the plan that entries must be about.
    pub plan: Option<CycleNumber>,
    /// The height and ordinal that entries must precede.
    pub before: Option<(Height, u32)>,
}

impl HistoryFilter {
    /// Returns whether the entry passes every filter that is set.
    #[must_use]
    pub fn matches(&self, entry: &HistoryEntry) -> bool {
        let has_target = |wanted: &String| {
            entry.targets.iter().any(|target| target == wanted || target == HistoryEntry::ALL_TARGETS)
        };
        let is_in_period = self.since.is_none_or(|since| since <= entry.time_ms)
            && self.until.is_none_or(|until| entry.time_ms <= until);
        let is_before_cursor = self.before.is_none_or(|before| (entry.height, entry.ordinal) < before);
        if !is_in_period || !is_before_cursor {
            return false; // This saves the scans below, which can cover thousands of names.
        }
        let matches_target = self.target.as_ref().is_none_or(has_target);
        let matches_policy =
            self.policy.as_ref().is_none_or(|wanted| entry.policy_names().any(|name| name == wanted));
        let matches_plan = match self.plan {
            Some(plan) => entry.plan == Some(plan),
            None => !self.only_plans || entry.plan.is_some(),
        };
        matches_target && matches_policy && matches_plan
    }
}
