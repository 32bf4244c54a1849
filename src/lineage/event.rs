//! The decoded form of an event, independent of JSON. Invariant: events sort by event time first, and only
//! identical events compare equal.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::Serialize;
use std::fmt;

use crate::{
    rows::{NameHash, RowSet},
    sql::{SqlEffects, WriteKind},
};
use quorate_types::UnixMillis;

pub(crate) const NANOS_PER_MILLI: u64 = 1_000_000;

/// The maximum length of a list in an event: inputs, outputs, upstream tasks, or tasks in pools.
pub(crate) const MAX_LIST_LENGTH: usize = 1_024;

/// An OpenLineage event, reduced to the fields that the detection rules use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct LineageEvent {
    /// The event time in nanoseconds since the Unix epoch. Nanoseconds are needed because several lock or
    /// access events of a program may fall within one millisecond.
    pub(crate) nanos: u64,
    /// The sequence number that orders a program's lock and access events if they have the same timestamp.
    pub(crate) sequence: u64,
    pub(crate) run: RunName,
    pub(crate) content: EventContent,
    pub(crate) exclusion: ExclusionReason,
    /// Whether dbt sent this event. The flag is only read when the event arrives and is buffered.
    #[borsh(skip)]
    pub(crate) is_from_dbt: bool,
}

/// The reason why an event's run is excluded from hazard detection. The variants `None` and `ClockOff` are
/// encoded like `false` and `true`, because replicas save a boolean here under rules 2.
///
/// The order of the variants is their rank: reasons are combined with `max`, so the later variant wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) enum ExclusionReason {
    None,
    /// The event's time is far from the time at which it arrived.
    ClockOff,
    /// The event arrived long after its timestamp. It is still accepted if its run or its parent run was in
    /// progress at that time (LIVE-6).
    Late,
    /// The run was open when the replica missed events, and has sent no event in the hour since (LIVE-4).
    Unconfirmed,
    /// The original event was rejected, and this event is a placeholder for it.
    Rejected,
}

impl LineageEvent {
    #[must_use]
    pub const fn timestamp(&self) -> UnixMillis {
        UnixMillis::new(self.nanos / NANOS_PER_MILLI)
    }
}

/// Returns the size of a value for memory limits. It is the encoded length, which is the same on every
/// machine.
pub(crate) fn encoded_size(value: &impl BorshSerialize) -> usize {
    borsh::object_length(value).expect("an in-memory value has an encoded length")
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct RunName {
    pub(crate) key: NameHash,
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
pub(crate) enum EventContent {
    Run(RunPhase, Box<RunMetadata>),
    /// An operation that a program performed on a named resource.
    Step(StepOperation, String),
    /// A snapshot of an engine's pools, from its API.
    Pools(Vec<PoolSnapshot>),
    /// A placeholder for lost events whose data sets are unknown.
    Gap,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) enum RunPhase {
    Start,
    Running,
    Complete,
    Fail,
    /// The event adds metadata and does not indicate whether the run is running.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) enum StepOperation {
    Acquire,
    Read,
    Write,
    Release,
}

/// The metadata of a run, collected from its events. Each event may supply only a part.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct RunMetadata {
    pub(crate) parent: Option<NameHash>,
    /// The runs that end before this run starts. The opposite relation is in the field `before`, which lists
    /// the runs that start after this run ends.
    pub(crate) after: Vec<NameHash>,
    pub(crate) before: Vec<NameHash>,
    pub(crate) task: Option<AirflowTask>,
    pub(crate) pool: Option<String>,
    pub(crate) mentions: Vec<DatasetMention>,
    pub(crate) script: Option<SqlEffects>,
}

impl RunMetadata {
    /// Merges the metadata of another event. The result does not depend on the order or repetition of events.
    pub(crate) fn merge(&mut self, other: Self) {
        self.parent = self.parent.max(other.parent);
        self.task = self.task.take().max(other.task);
        self.pool = self.pool.take().max(other.pool);
        self.script = self.script.take().max(other.script);
        merge_sorted(&mut self.after, other.after);
        merge_sorted(&mut self.before, other.before);
        merge_sorted(&mut self.mentions, other.mentions);
    }
}

fn merge_sorted<T: Ord>(list: &mut Vec<T>, more: Vec<T>) {
    list.extend(more);
    list.sort();
    list.dedup();
    // Allow for inputs and outputs, each described once by the start event and once by the end event.
    list.truncate(4 * MAX_LIST_LENGTH);
    list.shrink_to_fit();
}

/// A run's position in an Airflow DAG.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct AirflowTask {
    pub(crate) id: NameHash,
    /// The tasks that end before this task starts.
    pub(crate) upstream: Vec<NameHash>,
    pub(crate) map_index: Option<u64>,
    pub(crate) attempt: Option<u64>,
    /// The jobs that a sensor waits for: tasks, groups of tasks, or whole workflows.
    pub(crate) awaits: Vec<String>,
}

/// A table, a file, a pool, or a program's resource.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    serde::Deserialize,
)]
pub struct Dataset {
    /// The system that stores the data set.
    pub namespace: String,
    /// The name of the data set within its namespace.
    pub name: String,
}

impl Dataset {
    /// Returns an alias that is used only to match a table name in SQL to a data set. Sharing such an alias
    /// does not make two data sets the same. The alias has an empty namespace, unlike any real data set.
    pub(crate) fn from_sql_name(name: &str) -> Self {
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
pub(crate) struct DatasetMention {
    pub(crate) dataset: Dataset,
    /// The hash of the name as the event spelled it.
    pub(crate) spelling: NameHash,
    pub(crate) symlinks: Vec<Dataset>,
    /// The kind of write, or `None` for an input.
    pub(crate) write: Option<WriteKind>,
    pub(crate) version: Option<(RunPhase, String)>,
    pub(crate) rows: RowSet,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct PoolSnapshot {
    pub(crate) name: String,
    pub(crate) slots: u32,
    pub(crate) running: Vec<PoolSlotUsage>,
    pub(crate) waiting: Vec<PoolSlotUsage>,
}

/// A job's use of a pool: either the slots that all its running tasks hold, or the slots that one of its
/// waiting tasks needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct PoolSlotUsage {
    pub(crate) job: String,
    pub(crate) slots: u32,
    /// The jobs that cannot start until this job has ended.
    pub(crate) downstream: Vec<String>,
}
