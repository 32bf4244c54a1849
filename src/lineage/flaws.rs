//! What is wrong with events, counted and named. A flaw is no hazard. Invariant: one example of each, the first.

use serde::Serialize;
use std::{collections::BTreeMap, fmt};
use strum::{EnumMessage, IntoStaticStr, VariantArray};

/// Something wrong with events. The comments are shown to people.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, EnumMessage, IntoStaticStr, VariantArray, Serialize,
)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "snake_case")]
pub enum Flaw {
    /// not a valid event, so it is skipped
    BadEvent,
    /// an event came again, and counts once
    Repeated,
    /// a run has no START, and counts from its first event
    NoStart,
    /// a run has no end, and counts until its retry or its workflow's end
    NoEnd,
    /// a run ends before it starts, and is left out
    EndBeforeStart,
    /// a run's times contradict its workflow's or the receiver's clock, and it is left out
    ClockOff,
    /// one run id stands for two jobs or two runs, which are left out
    ReusedRunId,
    /// SQL cannot be read, so any write is taken for harmful
    UnreadableSql,
    /// SQL writes, but the events name no output, so its races go unseen
    NoOutputs,
    /// a data set is spelled in several ways, which count as one
    TwoSpellings,
    /// names that may mean one data set count as different ones
    SimilarNames,
    /// too much runs at once to compare every pair
    TooManyAtOnce,
    /// a program's steps contradict each other or have the same time, so its hazards are only possible
    UnclearSteps,
}

/// How often there is a flaw.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Flawed {
    /// Which one.
    pub flaw: Flaw,
    /// How often.
    pub count: usize,
    /// The first place.
    pub example: String,
}

impl fmt::Display for Flawed {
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

/// The flaws that were met.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flaws(BTreeMap<Flaw, Flawed>);

impl Flaws {
    /// Counts one.
    pub fn note(&mut self, flaw: Flaw, example: impl fmt::Display) {
        self.0
            .entry(flaw)
            .or_insert_with(|| Flawed { flaw, count: 0, example: example.to_string() })
            .count += 1;
    }

    /// How often one was met.
    #[must_use]
    pub fn count(&self, flaw: Flaw) -> usize {
        self.0.get(&flaw).map_or(0, |flawed| flawed.count)
    }

    /// Those that were met.
    pub fn iter(&self) -> impl Iterator<Item = &Flawed> {
        self.0.values()
    }
}
