//! Placeholders for rejected events, and the data sets that they leave unknown (rule LIVE-7).
//!
//! A placeholder is a [`LineageEvent`], so it waits in the inbox and survives a restart like any other
//! event.

use std::{collections::BTreeSet, fmt};

use crate::{
    event::{
        Dataset, DatasetMention, EventContent, ExclusionReason, LineageEvent, NANOS_PER_MILLI, RunMetadata,
        RunName, RunPhase, StepOperation,
    },
    rows::{NameHash, RowSet},
    sql::SqlEffects,
};
use quorate_types::UnixMillis;

/// The maximum number of data sets named in a response or log line.
const MAX_LISTED_DATASETS: usize = 8;

impl LineageEvent {
    /// Returns a placeholder event for a request that could not be read. It marks the hazard gauges of all
    /// data sets as incomplete.
    #[must_use]
    pub fn unreadable_request_placeholder() -> Self {
        Self::placeholder(RunName::unknown_run(), EventContent::Gap)
    }

    #[must_use]
    pub fn is_placeholder(&self) -> bool {
        self.exclusion == ExclusionReason::Rejected
    }

    pub(crate) const fn placeholder(run: RunName, content: EventContent) -> Self {
        Self { nanos: 0, sequence: 0, run, content, exclusion: ExclusionReason::Rejected, is_from_dbt: false }
    }

    /// Returns a placeholder for a lost event of which only the data sets are known. It uses a synthetic run
    /// that ends immediately.
    pub(crate) fn placeholder_for_datasets(mentions: Vec<DatasetMention>) -> Self {
        let run = RunName { key: NameHash::hash_value(&mentions), ..RunName::unknown_run() };
        Self::placeholder(
            run,
            EventContent::Run(RunPhase::Fail, Box::new(RunMetadata { mentions, ..RunMetadata::default() })),
        )
    }

    /// Converts an event that was rejected for its timestamp into a placeholder, which records that the event
    /// was lost.
    pub(crate) fn into_skewed_placeholder(self) -> Self {
        let placeholder = match self.content {
            EventContent::Run(phase, facts) => {
                Self::placeholder(self.run, placeholder_content(phase, *facts))
            }
            EventContent::Step(_, resource) => {
                // For a lost step, only the resource matters, so the operation is arbitrary.
                Self::placeholder(self.run, EventContent::Step(StepOperation::Read, resource))
            }
            EventContent::Pools(_) | EventContent::Gap => {
                Self::placeholder_for_datasets(self.mentioned_datasets())
            }
        };
        Self { exclusion: ExclusionReason::ClockOff, ..placeholder }
    }

    /// Sets the event time, rounded up to whole seconds so that the placeholders of retried requests are
    /// equal.
    pub(crate) const fn with_time(mut self, now: UnixMillis) -> Self {
        self.nanos = (now.as_millis().div_ceil(1_000) * 1_000).saturating_mul(NANOS_PER_MILLI);
        self
    }

    /// Returns the tables, resources or pools that the event names.
    fn mentioned_datasets(&self) -> Vec<DatasetMention> {
        let named = |name: &String| DatasetMention::for_resource_or_pool(&self.run.namespace, name);
        match &self.content {
            EventContent::Run(_, facts) => facts.mentions.clone(),
            EventContent::Step(_, resource) => vec![named(resource)],
            EventContent::Pools(pools) => pools.iter().map(|pool| named(&pool.name)).collect(),
            EventContent::Gap => Vec::new(),
        }
    }
}

/// Returns the content of the placeholder for a lost run event. The placeholder keeps three things: whether
/// the run ended, the run's data sets, and its parent run, to which its SQL may belong.
pub(crate) fn placeholder_content(phase: RunPhase, facts: RunMetadata) -> EventContent {
    let phase = if matches!(phase, RunPhase::Complete | RunPhase::Fail) { phase } else { RunPhase::Other };
    let may_be_statement = facts.script.is_some() && facts.task.is_none();
    let script = may_be_statement.then(SqlEffects::empty);
    let RunMetadata { parent, mentions, .. } = facts;
    EventContent::Run(phase, Box::new(RunMetadata { parent, mentions, script, ..RunMetadata::default() }))
}

impl RunName {
    pub(crate) fn unknown_run() -> Self {
        let unknown = || "?".to_owned();
        Self { key: NameHash::hash_case_sensitive(""), id: unknown(), namespace: unknown(), job: unknown() }
    }
}

impl DatasetMention {
    /// Returns an input or output entry that refers to a pool or to a program's shared resource, instead of a
    /// table.
    pub(crate) fn for_resource_or_pool(namespace: &str, name: &str) -> Self {
        let dataset = Dataset { namespace: namespace.to_owned(), name: name.to_owned() };
        let spelling = NameHash::hash_value(&dataset);
        Self { dataset, spelling, symlinks: Vec::new(), write: None, version: None, rows: RowSet::default() }
    }
}

/// A summary of the data sets on which hazards may have been missed, because events in one request were lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LossSummary {
    named: BTreeSet<String>,
    has_more: bool,
    has_gap: bool,
}

impl LossSummary {
    /// Adds a lost event, or its placeholder.
    pub fn add(&mut self, event: &LineageEvent) {
        self.has_gap |= event.content == EventContent::Gap;
        let mentions = event.mentioned_datasets();
        // The event names no data set, but other events of its run may.
        if mentions.is_empty() && matches!(event.content, EventContent::Run(..)) {
            self.named.insert(format!("the data sets of {}", event.run));
        }
        self.named.extend(mentions.iter().map(|mention| mention.dataset.to_string()));
        // The summary goes into a response, so it lists only the first few names.
        while self.named.len() > MAX_LISTED_DATASETS {
            self.named.pop_last();
            self.has_more = true;
        }
    }

    /// Returns whether no data set is affected by lost events.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.named.is_empty() && !self.has_gap
    }
}

impl fmt::Display for LossSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_gap {
            return f
                .write_str("hazards are now unknown for all data sets, because lineage events were lost");
        }
        let named = Vec::from_iter(self.named.iter().map(String::as_str)).join(", ");
        write!(f, "hazards are now unknown for {named}{}", if self.has_more { " and others" } else { "" })
    }
}
