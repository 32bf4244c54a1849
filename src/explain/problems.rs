//! The one list of problems, from which every view of the cluster's health is rendered.
//!
//! A replica collects [`Fault`]s, which are facts, and [`list_problems`] decides how severe each is and which one
//! causes which. Clients [`merge()`] the lists of several replicas, and [`summarize`] gives one line for each cause.
//! Invariant: no decision of the control loop depends on a problem.

mod bursts;
mod caps;
mod facts;
mod incidents;
mod inputs;
mod kind;
mod legacy;
mod limits;
mod loop_faults;
mod merge;
mod patterns;
mod policies;
mod polling;
mod proposals;
mod restarts;
mod summary;
#[cfg(test)]
mod tests;
mod tracker;
mod watch;
mod words;

use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};
use strum::IntoStaticStr;

pub(crate) use self::inputs::{JobCounts, SourceState};
use self::kind::Paging;
pub use self::{
    facts::{TargetFacts, WindowFacts, progress_limit},
    incidents::{Incidents, labels},
    inputs::InputActivity,
    kind::{Area, ProblemKind, ServiceLevel},
    merge::{MergedProblem, merge},
    polling::PollFailure,
    summary::{ProblemLine, summarize},
    watch::{Moment, PagingMemory, ProblemWatch},
};
use quorate_paging::Message;
use quorate_types::{Millis, UnixMillis};

/// How long a symptom may go unanswered, or a policy may be blind, before it pages, unless it is configured.
pub const DEFAULT_PAGE_AFTER: Millis = Millis::from_secs(600);
/// How long a fault must have been observed before it pages. A restart or an epoch change takes less.
const SETTLING_TIME: Millis = Millis::from_secs(60);
/// The number of problems that [`describe_missing`] names. One agent may serve thousands of targets.
const MAX_MISSING: usize = 16;

/// Something that keeps the control loop from doing its job, or that an operator should see.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Problem {
    /// The kind of problem. Later releases may add kinds.
    pub kind: ProblemKind,
    /// What the problem is about.
    pub subject: Subject,
    /// Whether the problem needs a person now.
    pub severity: Severity,
    /// The time at which the problem started, or at which the replica first saw it.
    pub since_ms: Option<UnixMillis>,
    /// The kind and the subject in words, such as "r3 (acme) has been down".
    pub summary: String,
    /// The reason, in a few words. It may be empty, and may quote an engine's error.
    pub cause: String,
    /// Numbers and raw errors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
    /// The suggested next step for an operator.
    pub next: String,
    /// The problem of which this one is a consequence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<ProblemKey>,
}

/// The identity of a problem. A list has at most one problem with each key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProblemKey {
    /// The kind of problem.
    pub kind: ProblemKind,
    /// What the problem is about.
    pub subject: Subject,
}

/// The cluster, or one named part of it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ProblemSubject"))]
#[serde(tag = "type", content = "name", rename_all = "snake_case")]
pub enum Subject {
    /// The whole cluster.
    Cluster,
    /// A replica, by its name. A client uses the address if it cannot tell the name.
    Replica(String),
    /// A telemetry source.
    Source(String),
    /// A target.
    Target(String),
    /// A policy, a policy with `for_each`, or one of its instances.
    Policy(String),
}

/// How urgent a problem is, from the most to the least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ProblemSeverity"))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Severity {
    /// A person must act now.
    Page,
    /// A person should look at it. Some warnings become pages if they last.
    Warning,
    /// Someone has asked for this state, for example with a stop.
    Note,
}

/// A fact that will be listed as a problem.
///
/// Clones share their texts. In an outage, each of thousands of policies has a fault, which is listed every second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    problem: Arc<Problem>,
    may_page: bool,
    /// Whether it has lasted for long enough to page. It is `None` for a client, which has no history.
    #[serde(skip)]
    is_paging: Option<bool>,
    /// How long this replica must have seen the fault before it is a problem at all.
    shown_after: Millis,
    /// How much longer than usual for its kind it must last to page.
    extra_delay: Millis,
    /// The problems that cause this one if they exist, the likeliest first.
    causes: Arc<[ProblemKey]>,
    /// The problems that are consequences of this one if they exist.
    consequences: Arc<[ProblemKey]>,
    /// What a page says, unless the kind's usual words fit.
    words: Arc<Message>,
    /// Whether it is a pause. Its end shows only that someone has resumed the target.
    is_pause: bool,
}

impl Subject {
    /// Returns the name, which is empty for the cluster.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Cluster => "",
            Self::Replica(name) | Self::Source(name) | Self::Target(name) | Self::Policy(name) => name,
        }
    }
}

impl Problem {
    /// Creates a problem that does not page, with the kind's usual summary and next step.
    #[must_use]
    pub fn new(kind: ProblemKind, subject: Subject, cause: impl Into<String>) -> Self {
        Self {
            kind,
            severity: if kind.paging() == Paging::Deliberate { Severity::Note } else { Severity::Warning },
            since_ms: None,
            summary: kind.summary(subject.name()),
            cause: cause.into(),
            details: Vec::new(),
            next: kind.next_step(subject.name()),
            caused_by: None,
            subject,
        }
    }

    #[must_use]
    pub fn key(&self) -> ProblemKey {
        self.kind.about(self.subject.clone())
    }

    /// Returns the key without a copy of the name. It sorts like the key.
    const fn borrowed_key(&self) -> (ProblemKind, &Subject) {
        (self.kind, &self.subject)
    }

    /// Returns the best service level that a replica with this problem can have.
    #[must_use]
    pub fn level(&self) -> ServiceLevel {
        match self.severity {
            Severity::Page => self.kind.level().max(ServiceLevel::Degraded),
            Severity::Warning => self.kind.level(),
            Severity::Note => ServiceLevel::Full,
        }
    }
}

impl Fault {
    #[must_use]
    pub fn new(kind: ProblemKind, subject: Subject, cause: impl Into<String>) -> Self {
        Self {
            problem: Arc::new(Problem::new(kind, subject, cause)),
            may_page: true,
            is_paging: None,
            shown_after: Millis::ZERO,
            extra_delay: Millis::ZERO,
            causes: Arc::default(),
            consequences: Arc::default(),
            words: Arc::default(),
            is_pause: false,
        }
    }

    #[must_use]
    pub fn since(mut self, since: Option<UnixMillis>) -> Self {
        self.set_since(since);
        self
    }

    #[must_use]
    pub fn details(mut self, details: impl IntoIterator<Item = String>) -> Self {
        self.problem_mut().details.extend(details);
        self
    }

    #[must_use]
    pub fn next(mut self, next: impl Into<String>) -> Self {
        self.problem_mut().next = next.into();
        self
    }

    /// Names the subject differently in the summary, for example with its owner.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        self.problem_mut().summary = self.problem.kind.summary(name);
        self
    }

    /// Keeps the fault a warning, however long it lasts, unless `may_page` is true.
    #[must_use]
    pub const fn paging_only_if(mut self, may_page: bool) -> Self {
        self.may_page = may_page;
        self
    }

    /// Keeps the fault a warning for `delay`. A client, which has no history, relies on `has_lasted` instead.
    #[must_use]
    pub const fn paging_after(mut self, delay: Millis, has_lasted: bool) -> Self {
        self.extra_delay = delay;
        self.is_paging = Some(has_lasted);
        self
    }

    /// Makes the fault a consequence of the first of these problems that exists.
    #[must_use]
    pub fn caused_by(mut self, causes: impl IntoIterator<Item = ProblemKey>) -> Self {
        self.causes = self.causes.iter().cloned().chain(causes).collect();
        self
    }

    /// Leaves the fault out of the list until it has lasted for `delay`.
    #[must_use]
    pub const fn shown_after(mut self, delay: Millis) -> Self {
        self.shown_after = delay;
        self
    }

    /// Makes these problems consequences of the fault, if they exist.
    pub(crate) fn causing(mut self, consequences: Vec<ProblemKey>) -> Self {
        self.consequences = consequences.into();
        self
    }

    pub(crate) fn worded(mut self, words: Message) -> Self {
        self.words = Arc::new(words);
        self
    }

    pub(crate) const fn about_a_pause(mut self, is_pause: bool) -> Self {
        self.is_pause = is_pause;
        self
    }

    fn problem_mut(&mut self) -> &mut Problem {
        Arc::make_mut(&mut self.problem)
    }

    /// Sets the start time, and copies a shared problem only if that changes it.
    fn set_since(&mut self, since: Option<UnixMillis>) {
        if self.problem.since_ms != since {
            self.problem_mut().since_ms = since;
        }
    }

    fn pages(&self) -> bool {
        self.is_paging.unwrap_or(self.may_page && self.problem.kind.paging() == Paging::AtOnce)
    }

    /// Adds a second fault with the same key. The headline is that of a fault that may page.
    fn absorb(&mut self, mut other: Self) {
        if other.may_page && !self.may_page {
            std::mem::swap(self, &mut other);
        }
        let Problem { cause, details, .. } = Arc::unwrap_or_clone(other.problem);
        self.problem_mut().details.extend(std::iter::once(cause).chain(details));
    }
}

/// Turns faults into problems, in the order of their kinds. It merges faults with the same key, links each
/// problem to its first cause that exists, and marks those that page.
#[must_use]
pub fn list_problems(mut faults: Vec<Fault>) -> Vec<Problem> {
    let consequences = faults.iter().flat_map(|fault| {
        fault.consequences.iter().map(|consequence| (consequence.clone(), Arc::clone(&fault.problem)))
    });
    let cause_by_consequence = BTreeMap::from_iter(consequences);
    // The sort is stable, so the first fault with a key absorbs the others.
    faults.sort_by(|one, other| one.problem.borrowed_key().cmp(&other.problem.borrowed_key()));
    faults.dedup_by(|next, first| {
        let is_duplicate = next.problem.borrowed_key() == first.problem.borrowed_key();
        if is_duplicate {
            first.absorb(next.clone());
        }
        is_duplicate
    });
    let exists = |key: &ProblemKey| {
        faults.binary_search_by_key(&(key.kind, &key.subject), |fault| fault.problem.borrowed_key()).is_ok()
    };
    let mut problems = Vec::with_capacity(faults.len());
    for fault in &faults {
        let mut problem = Problem::clone(&fault.problem);
        let mut cluster_causes =
            problem.kind.cluster_causes().iter().map(|kind| kind.about(Subject::Cluster));
        problem.caused_by = cluster_causes
            .find(exists)
            .or_else(|| fault.causes.iter().find(|cause| exists(cause)).cloned())
            .or_else(|| cause_by_consequence.get(&problem.key()).map(|cause| cause.key()));
        if fault.pages() {
            problem.severity = Severity::Page;
        }
        problems.push(problem);
    }
    problems
}

/// Returns the service level of a replica with these problems.
#[must_use]
pub fn service_level(problems: &[Problem]) -> ServiceLevel {
    problems.iter().map(Problem::level).max().unwrap_or_default()
}

/// Describes what a replica lacks to work fully, such as "a quorum". It is empty only if the level is `full`.
#[must_use]
pub fn describe_missing(problems: &[Problem]) -> Vec<String> {
    let mut lowering = Vec::from_iter(problems.iter().filter(|problem| problem.level() > ServiceLevel::Full));
    lowering.sort_by_key(|problem| std::cmp::Reverse(problem.level()));
    let named = lowering.iter().take(MAX_MISSING);
    let mut missing = Vec::from_iter(named.map(|problem| problem.kind.missing(problem.subject.name())));
    let more = lowering.len() - missing.len();
    if more > 0 {
        missing.push(format!("{more} more"));
    }
    missing
}
