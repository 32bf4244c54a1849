//! What a reader reports besides runs: the state of the engine's components and pools, and why a run failed or waits.
//!
//! These are facts from the engine, in a form that is the same for every engine. Invariant: their text has a bounded length.

use serde::{Deserialize, Serialize};

use quorate_types::{Millis, UnixMillis};

/// The longest text to keep from an engine. It holds any of Airflow's names, and the useful part of an error.
const MAX_TEXT_CHARS: usize = 300;

/// A process of the engine that reports its own health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Component {
    pub name: &'static str,
    /// Whether no run starts without it.
    pub is_scheduler: bool,
    /// Whether pipelines depend on it now. It is `None` if that could not be read, and true while it is healthy.
    pub is_needed: Option<bool>,
    pub is_healthy: bool,
    pub last_heartbeat: Option<UnixMillis>,
}

/// The longest time since a task has ended in which its pool's backlog counts as moving.
const MAX_STANDSTILL: Millis = Millis::from_secs(10 * 60);

/// A limit on the tasks that run at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolLoad {
    pub name: String,
    /// `None` if the pool is unlimited.
    pub slots: Option<u64>,
    pub used_slots: u64,
    /// `None` if it could not be determined.
    pub backlog: Option<Backlog>,
}

/// The work that waits because a pool is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The number of waiting tasks of pipelines that are not paused. A large one is a lower bound.
    pub waiting: u64,
    /// Whether one of the pool's tasks has ended recently, and after the oldest waiting task began to wait.
    pub is_moving: bool,
}

impl Backlog {
    /// Returns the time after which a task must have ended for a pool's backlog to count as moving.
    /// `oldest_wait` is when the oldest waiting task began to wait.
    ///
    /// The end must be within [`MAX_STANDSTILL`], and also after that wait began. An earlier end may have
    /// been the last one before hung tasks filled the pool. If a task ended at 10:00 and others have waited
    /// since 10:01, nothing shows that the pool still frees slots.
    pub(crate) fn moving_since(oldest_wait: Option<UnixMillis>, now: UnixMillis) -> UnixMillis {
        now.minus(MAX_STANDSTILL).max(oldest_wait.unwrap_or_default())
    }
}

/// A fault that is certain and needs a person, but is not one pipeline's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocker {
    /// A run is dead, and keeps other work from using its slot. `command` frees the slot.
    HeldSlot { run: String, pool: Option<String>, command: String },
    /// A sensor that targets no job fails.
    FailingSensor { name: String, error: String },
}

/// An amount of work that has no schedule or sensor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unscheduled {
    pub count: u64,
    /// What was counted, in the plural.
    pub what: &'static str,
}

/// A file or another unit of code that the engine cannot load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadError {
    pub file: String,
    /// The last line of the error.
    pub error: String,
}

/// The engine's own account of a pipeline's problem. It improves a message, and never changes a verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    LoadError(LoadError),
    /// `error` is the last error line of the task's log, if that could be read.
    TaskFailed {
        task: String,
        error: Option<String>,
    },
    /// The run failed although none of its tasks did.
    RunEndedFromOutside,
    /// The task is in `state`, which is the engine's own word.
    TaskUnfinished {
        task: String,
        state: String,
        since: Option<UnixMillis>,
    },
    PoolMissing {
        task: String,
        pool: String,
    },
    PoolFull {
        task: String,
        pool: String,
    },
    /// The engine creates no run while this one is open.
    BlockedByRun(String),
    /// `summary` has only names from the engine. `error` is the engine's own text, which can hold secrets.
    Reported {
        summary: String,
        error: Option<String>,
    },
}

/// Returns text from an engine on one line, shortened to the limit.
pub(crate) fn bounded_text(text: &str) -> String {
    let mut characters =
        text.trim().chars().map(|character| if character.is_whitespace() { ' ' } else { character });
    let mut bounded = String::from_iter(characters.by_ref().take(MAX_TEXT_CHARS));
    if characters.next().is_some() {
        bounded.push('…');
    }
    bounded
}
