//! A detected hazard with an example trace, as text and as JSON. Invariant: it holds names and times, never
//! SQL or table values.

use serde::{Deserialize, Serialize};
use std::fmt;
use strum::IntoStaticStr;

use crate::event::{Dataset, RunName};
use quorate_types::{UnixMillis, Utc};

/// The kind of race or deadlock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum HazardKind {
    /// Two runs wrote the same rows at once.
    TwoWriters,
    /// A run wrote data derived from rows that another run had changed in the meantime.
    LostUpdate,
    /// A run read a table that was half written.
    ReadWhileWritten,
    /// A deadlock: sensor tasks hold pool slots while they wait for other tasks, which need those slots to
    /// run.
    WaitingCircle,
    /// Runs take locks in orders that can deadlock.
    LockOrder,
    /// A write and another access are not ordered by any synchronization.
    UnprotectedAccess,
    /// Another run wrote between a read and the write that followed it.
    NonAtomicAccess,
}

impl HazardKind {
    /// Returns the name for people, such as `lost update`.
    #[must_use]
    pub fn describe(self) -> String {
        let name = if self == Self::WaitingCircle { "deadlock" } else { self.into() };
        name.replace('_', " ")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Confidence {
    /// The runs overlapped in a way that is usually harmless, or the events do not show whether they
    /// overlapped.
    Possible,
    /// The accesses overlapped in a harmful way.
    Observed,
    /// Both runs started from the same version of the data set and wrote to it.
    Proven,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HazardRun {
    pub job: String,
    /// The run ID, or `None` for a task that has not started.
    pub run_id: Option<String>,
}

impl From<&RunName> for HazardRun {
    fn from(run: &RunName) -> Self {
        Self { job: run.job.clone(), run_id: Some(run.id.clone()) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineEntry {
    /// The time of the action.
    pub at_ms: UnixMillis,
    /// The run that acted, as an index into the hazard's `runs`.
    pub run: usize,
    pub what: String,
}

/// A detected race or deadlock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hazard {
    /// The kind of race or deadlock.
    pub kind: HazardKind,
    pub confidence: Confidence,
    /// The affected table, pool or resource.
    pub dataset: Dataset,
    pub runs: Vec<HazardRun>,
    /// The interleaved actions of the runs, oldest first.
    pub timeline: Vec<TimelineEntry>,
    /// Caveats about what the events do not show.
    pub notes: Vec<String>,
    /// Advice on how to prevent the hazard.
    pub remedy: String,
}

impl Hazard {
    pub(crate) fn new(
        kind: HazardKind,
        confidence: Confidence,
        dataset: Dataset,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            kind,
            confidence,
            dataset,
            runs: Vec::new(),
            timeline: Vec::new(),
            notes: Vec::new(),
            remedy: remedy.into(),
        }
    }

    /// Returns the index of a run in `runs`, adding the run if it is new.
    pub(crate) fn run_index(&mut self, party: impl Into<HazardRun>) -> usize {
        let party = party.into();
        self.runs.iter().position(|known| *known == party).unwrap_or_else(|| {
            self.runs.push(party);
            self.runs.len() - 1
        })
    }

    /// Adds an entry to the timeline, after any entries with the same time.
    pub(crate) fn add_timeline_entry(
        &mut self,
        at_ms: UnixMillis,
        party: impl Into<HazardRun>,
        what: impl Into<String>,
    ) {
        let moment = TimelineEntry { at_ms, run: self.run_index(party), what: what.into() };
        self.timeline.insert(self.timeline.partition_point(|earlier| earlier.at_ms <= at_ms), moment);
    }

    /// Adds a note about a run, prefixed with the letter that labels the run in the timeline.
    pub(crate) fn add_run_note(&mut self, party: impl Into<HazardRun>, what: &str) {
        let letter = run_letter(self.run_index(party));
        self.notes.push(format!("{letter} {what}"));
    }
}

/// Returns the letter that labels the run at this index of a hazard's `runs`.
#[must_use]
pub fn run_letter(index: usize) -> String {
    ('A'..='Z').nth(index).map_or_else(|| (index + 1).to_string(), String::from)
}

impl fmt::Display for Hazard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind.describe();
        let confidence = <&str>::from(self.confidence);
        writeln!(f, "{kind}, {confidence}: {}", self.dataset)?;
        for (index, HazardRun { job, run_id }) in self.runs.iter().enumerate() {
            match run_id {
                Some(id) => writeln!(f, "  {}  {job}, run {id}", run_letter(index))?,
                None => writeln!(f, "  {}  {job}, not started", run_letter(index))?,
            }
        }
        for TimelineEntry { at_ms, run, what } in &self.timeline {
            writeln!(f, "  {}  {} {what}", Utc(*at_ms), run_letter(*run))?;
        }
        for note in &self.notes {
            writeln!(f, "  note: {note}")?;
        }
        write!(f, "  remedy: {}", self.remedy)
    }
}
