//! A finding with its witness, for people and for programs. Invariant: it holds names and times, never SQL or a value of a table.

use serde::Serialize;
use std::fmt;
use strum::IntoStaticStr;

use crate::event::{Dataset, RunName};
use quorate_types::{UnixMillis, Utc};

/// What went wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum HazardKind {
    /// Two runs wrote the same rows at once.
    TwoWriters,
    /// A run wrote what it derived from rows that another one changed meanwhile.
    LostUpdate,
    /// A run read a table that was half written.
    ReadWhileWritten,
    /// Sensors hold the slots of what they wait for.
    WaitingCircle,
    /// Runs take locks in orders that can deadlock.
    LockOrder,
    /// Nothing orders a write and another access.
    UnprotectedAccess,
    /// Another run wrote between a read and the write that followed it.
    NonAtomicAccess,
}

/// How sure a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Confidence {
    /// It is usually harmless, or the events leave open whether it happened.
    Possible,
    /// It happened at the same time, in a way that does harm.
    Observed,
    /// Both runs began from one version and wrote.
    Proven,
}

/// A run that takes part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Party {
    /// Its job.
    pub job: String,
    /// None for a task that has not started.
    pub run_id: Option<String>,
}

impl From<&RunName> for Party {
    fn from(run: &RunName) -> Self {
        Self { job: run.job.clone(), run_id: Some(run.id.clone()) }
    }
}

/// A line of a timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Moment {
    /// When.
    pub at_ms: UnixMillis,
    /// Who, as a place in the hazard's runs.
    pub run: usize,
    /// What it did.
    pub what: String,
}

/// A finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Hazard {
    /// What went wrong.
    pub kind: HazardKind,
    /// How sure that is.
    pub confidence: Confidence,
    /// The table, pool or resource.
    pub dataset: Dataset,
    /// Who takes part.
    pub runs: Vec<Party>,
    /// The interleaving, oldest first.
    pub timeline: Vec<Moment>,
    /// What the events leave open.
    pub notes: Vec<String>,
    /// What prevents it.
    pub remedy: String,
}

impl Hazard {
    pub(crate) fn new(
        kind: HazardKind,
        confidence: Confidence,
        dataset: Dataset,
        remedy: impl Into<String>,
    ) -> Self {
        let (runs, timeline, notes) = Default::default();
        Self { kind, confidence, dataset, runs, timeline, notes, remedy: remedy.into() }
    }

    /// The place of a run, which is added if it is new.
    pub(crate) fn place(&mut self, party: impl Into<Party>) -> usize {
        let party = party.into();
        self.runs.iter().position(|known| *known == party).unwrap_or_else(|| {
            self.runs.push(party);
            self.runs.len() - 1
        })
    }

    /// Adds a line to the timeline, after those of the same time.
    pub(crate) fn add(&mut self, at_ms: UnixMillis, party: impl Into<Party>, what: impl Into<String>) {
        let moment = Moment { at_ms, run: self.place(party), what: what.into() };
        self.timeline.insert(self.timeline.partition_point(|earlier| earlier.at_ms <= at_ms), moment);
    }

    /// Adds a note that begins with a run's letter.
    pub(crate) fn note(&mut self, party: impl Into<Party>, what: &str) {
        let letter = letter(self.place(party));
        self.notes.push(format!("{letter} {what}"));
    }
}

fn letter(place: usize) -> String {
    ('A'..='Z').nth(place).map_or_else(|| (place + 1).to_string(), String::from)
}

impl fmt::Display for Hazard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, confidence) = (<&str>::from(self.kind).replace('_', " "), <&str>::from(self.confidence));
        writeln!(f, "{kind}, {confidence}: {}", self.dataset)?;
        for (place, Party { job, run_id }) in self.runs.iter().enumerate() {
            match run_id {
                Some(id) => writeln!(f, "  {}  {job}, run {id}", letter(place))?,
                None => writeln!(f, "  {}  {job}, not started", letter(place))?,
            }
        }
        for Moment { at_ms, run, what } in &self.timeline {
            writeln!(f, "  {}  {} {what}", Utc(*at_ms), letter(*run))?;
        }
        for note in &self.notes {
            writeln!(f, "  note: {note}")?;
        }
        write!(f, "  remedy: {}", self.remedy)
    }
}
