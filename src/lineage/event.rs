//! What is kept of an event. It knows no JSON. Invariant: events sort by their own time first, and only equal ones compare equal.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::Serialize;
use std::fmt;

use crate::{
    rows::{Key, Rows},
    sql::{Script, Write},
};
use quorate_types::UnixMillis;

pub(crate) const NANOS_PER_MILLI: u64 = 1_000_000;

/// The most items of a list in an event: inputs, outputs, upstream tasks, tasks in pools.
pub(crate) const MAX_LISTED: usize = 1_024;

/// One event, without what no rule asks for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Event {
    /// Since 1970. A program's steps may lie within one millisecond.
    pub(crate) nanos: u64,
    /// Orders steps of the same time.
    pub(crate) sequence: u64,
    pub(crate) run: RunName,
    pub(crate) content: Content,
    pub(crate) exclusion: Exclusion,
    /// Whether dbt sent it. Only the inbox reads this, on arrival.
    #[borsh(skip)]
    pub(crate) is_from_dbt: bool,
}

/// The reason for which an event's run is left out. The first two are encoded like the boolean that rules 2 save.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) enum Exclusion {
    None,
    /// The event's time is far from the time at which it arrived.
    ClockOff,
    /// The event arrived long after its time, which an open run may explain (LIVE-6).
    Late,
    /// The run has been silent for an hour after events were missed (LIVE-4).
    Unconfirmed,
    /// The event was rejected, and this is its placeholder.
    Rejected,
}

impl Event {
    /// Its own time.
    #[must_use]
    pub const fn at(&self) -> UnixMillis {
        UnixMillis::new(self.nanos / NANOS_PER_MILLI)
    }
}

/// The bytes that a value counts for against a bound: those of its encoding, which are the same on every machine.
pub(crate) fn weight(value: &impl BorshSerialize) -> usize {
    borsh::object_length(value).expect("what fits into memory has a length")
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct RunName {
    pub(crate) key: Key,
    pub(crate) id: String,
    pub(crate) namespace: String,
    pub(crate) job: String,
}

impl fmt::Display for RunName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "run {} of {}", self.id, self.job)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) enum Content {
    Run(Phase, Box<Facts>),
    /// What a program did to a named resource.
    Step(Operation, String),
    /// What an engine's API says of its pools.
    Pools(Vec<Pool>),
    /// The placeholder of lost events whose data sets cannot be read.
    Gap,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) enum Phase {
    Start,
    Running,
    Complete,
    Fail,
    /// It adds facts and says nothing of whether the run runs.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) enum Operation {
    Acquire,
    Read,
    Write,
    Release,
}

/// What events say of a run. Each may say a part.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct Facts {
    pub(crate) parent: Option<Key>,
    /// Runs that end before this one starts, and runs that start after it has ended.
    pub(crate) after: Vec<Key>,
    pub(crate) before: Vec<Key>,
    pub(crate) task: Option<Task>,
    pub(crate) pool: Option<String>,
    pub(crate) mentions: Vec<Mention>,
    pub(crate) script: Option<Script>,
}

impl Facts {
    /// Adds what another event says. Neither order nor repetition changes the result.
    pub(crate) fn merge(&mut self, other: Self) {
        self.parent = self.parent.max(other.parent);
        self.task = self.task.take().max(other.task);
        self.pool = self.pool.take().max(other.pool);
        self.script = self.script.take().max(other.script);
        unite(&mut self.after, other.after);
        unite(&mut self.before, other.before);
        unite(&mut self.mentions, other.mentions);
    }
}

fn unite<T: Ord>(list: &mut Vec<T>, more: Vec<T>) {
    list.extend(more);
    list.sort();
    list.dedup();
    // Inputs and outputs, each as the start and as the end describe them.
    list.truncate(4 * MAX_LISTED);
    list.shrink_to_fit();
}

/// A run's place in an Airflow DAG.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct Task {
    pub(crate) id: Key,
    /// The tasks that end before it starts.
    pub(crate) upstream: Vec<Key>,
    pub(crate) map_index: Option<u64>,
    pub(crate) attempt: Option<u64>,
    /// The jobs that a sensor waits for: tasks, groups of tasks, or whole workflows.
    pub(crate) awaits: Vec<String>,
}

/// A table, a file, a pool, or a program's resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize, Serialize)]
pub struct Dataset {
    /// The system that has it.
    pub namespace: String,
    /// Its name there.
    pub name: String,
}

impl Dataset {
    /// Returns a symlink that only finds a data set in SQL, and joins no names. A real namespace is never empty.
    pub(crate) fn sql_name(name: &str) -> Self {
        Self { namespace: String::new(), name: name.to_owned() }
    }

    pub(crate) const fn is_sql_name(&self) -> bool {
        self.namespace.is_empty()
    }
}

impl fmt::Display for Dataset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.namespace)
    }
}

/// One of an event's inputs or outputs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct Mention {
    pub(crate) dataset: Dataset,
    /// Of the name as it was written.
    pub(crate) spelling: Key,
    pub(crate) symlinks: Vec<Dataset>,
    /// None for an input.
    pub(crate) write: Option<Write>,
    pub(crate) version: Option<(Phase, String)>,
    pub(crate) rows: Rows,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct Pool {
    pub(crate) name: String,
    pub(crate) slots: u32,
    pub(crate) running: Vec<Claim>,
    pub(crate) waiting: Vec<Claim>,
}

/// The slots that the running tasks of a job hold together, or that one of its waiting tasks needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct Claim {
    pub(crate) job: String,
    pub(crate) slots: u32,
    /// The jobs that cannot start before it has ended.
    pub(crate) downstream: Vec<String>,
}
