//! Counts data quality problems (flaws) in events. A flaw is not a hazard. Invariant: only the first example
//! of each flaw is kept.

use serde::Serialize;
use std::{collections::BTreeMap, fmt};
use strum::{EnumMessage, IntoStaticStr, VariantArray};

/// A data quality problem in the events. The doc comments of the variants are shown to users. Keep each on
/// one line, because line breaks would appear in the message.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, EnumMessage, IntoStaticStr, VariantArray, Serialize,
)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "snake_case")]
pub enum Flaw {
    /// an event is invalid, so it is skipped
    BadEvent,
    /// an event is a duplicate, and counts once
    Repeated,
    /// a run has no START event, so it is assumed to start at its first event
    NoStart,
    /// a run has no end event, so it is assumed to run until it is retried or its workflow ends
    NoEnd,
    /// a run ends before it starts, and is left out
    EndBeforeStart,
    /// a run's timestamps contradict those of its workflow or the receiver's clock, so the run is left out
    ClockOff,
    /// one run id is used for two jobs or two runs, which are left out
    ReusedRunId,
    /// SQL cannot be parsed, so any write is treated as harmful
    UnreadableSql,
    /// a run's SQL writes a table, but its events name no output, so races on that table are not detected
    NoOutputs,
    /// a data set is spelled in several ways, which are treated as one data set
    TwoSpellings,
    /// similar names may refer to one data set, but are treated as different data sets
    SimilarNames,
    /// too many runs are concurrent to compare every pair
    TooManyAtOnce,
    /// a program's steps contradict each other or share a timestamp, so its hazards are only possible
    UnclearSteps,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FlawCount {
    pub flaw: Flaw,
    pub count: usize,
    /// A description of the first occurrence.
    pub example: String,
}

impl fmt::Display for FlawCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { flaw, count, example } = self;
        write!(
            f,
            "{count} {}: {} ({example})",
            <&str>::from(flaw),
            flaw.get_documentation().unwrap_or_default()
        )
    }
}

/// The flaws found in a set of events, counted by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flaws(BTreeMap<Flaw, FlawCount>);

impl Flaws {
    pub fn record(&mut self, flaw: Flaw, example: impl fmt::Display) {
        let first_occurrence = || FlawCount { flaw, count: 0, example: example.to_string() };
        self.0.entry(flaw).or_insert_with(first_occurrence).count += 1;
    }

    #[must_use]
    pub fn count(&self, flaw: Flaw) -> usize {
        self.0.get(&flaw).map_or(0, |flawed| flawed.count)
    }

    /// Returns the flaws that occurred at least once.
    pub fn iter(&self) -> impl Iterator<Item = &FlawCount> {
        self.0.values()
    }
}
