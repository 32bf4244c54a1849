//! What an engine has recorded about one pipeline, in a form that is the same for every engine.
//!
//! These types hold no conclusions. Invariant: [`Runs`] is always in the rule's order.

use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use quorate_types::UnixMillis;

/// The records of one pipeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pipeline {
    pub runs: Runs,
    /// Whether it has a schedule or waits for an event. Another pipeline can start it without either.
    pub has_own_trigger: bool,
    /// The earliest scheduled time for which the engine has created no run and still intends to.
    pub next_due: Option<UnixMillis>,
    pub created: Option<UnixMillis>,
    pub pauses: Vec<Pause>,
    /// The number of failed runs in a row at which the engine pauses the pipeline.
    pub failure_limit: Option<NonZeroU16>,
    /// Whether the engine reports that it has made the current pause itself, because a run failed.
    #[serde(default)]
    pub is_paused_by_engine: bool,
    pub has_load_error: bool,
}

/// A period that includes its start and excludes its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interval {
    pub start: UnixMillis,
    /// `None` while the period lasts.
    pub end: Option<UnixMillis>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    pub during: Interval,
    pub is_by_quorate: bool,
}

/// One run, in its present state after retries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub id: String,
    pub trigger: Trigger,
    pub due: UnixMillis,
    /// The time of the last queueing. Clearing a run queues it again.
    pub queued: UnixMillis,
    #[serde(flatten)]
    pub state: RunState,
}

/// What started a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trigger {
    Schedule,
    Event,
    /// Another pipeline.
    Pipeline,
    /// A person or another pipeline, for a scheduled time for which the engine then creates no run. It has succeeded.
    Substitute,
    /// A person or a script, also through a backfill.
    Manual,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum RunState {
    /// The run is queued, running, or waiting for a retry.
    Open,
    Succeeded {
        ended: UnixMillis,
    },
    Failed {
        ended: UnixMillis,
    },
    /// The run was due, and the engine never created it.
    Missed,
}

/// A pipeline's runs, oldest first: by due time, and then by ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Run>")]
pub struct Runs(Vec<Run>);

impl Pipeline {
    /// Returns the pause that includes `time`.
    #[must_use]
    pub fn pause_at(&self, time: UnixMillis) -> Option<&Pause> {
        self.pauses.iter().find(|pause| pause.during.contains(time))
    }

    /// Returns the failure that best explains `pause`: the one that ended last, unless a success ended after it
    /// and it precedes the pause. The real cause may be gone, because a person can repeat that run.
    pub(crate) fn failure_behind(&self, pause: &Pause) -> Option<&Run> {
        let last_end = self.runs.iter().filter_map(Run::ended_at).max()?;
        let earliest = last_end.min(pause.during.start);
        self.runs.iter().filter(|run| run.failed_at() >= Some(earliest)).max_by_key(|run| run.failed_at())
    }

    /// Returns the earliest time at which the pipeline is known to have existed: its creation or its oldest
    /// run.
    pub(crate) fn first_sign_of_life(&self) -> Option<UnixMillis> {
        let oldest_run = self.runs.iter().next().map(|run| run.due);
        oldest_run.into_iter().chain(self.created).min()
    }
}

impl Interval {
    pub(crate) fn contains(self, time: UnixMillis) -> bool {
        self.start <= time && self.end.is_none_or(|end| time < end)
    }
}

impl Run {
    #[must_use]
    pub fn is_automatic(&self) -> bool {
        self.trigger != Trigger::Manual
    }

    /// Returns whether the pipeline's own schedule or event started the run.
    #[must_use]
    pub const fn is_self_started(&self) -> bool {
        matches!(self.trigger, Trigger::Schedule | Trigger::Event)
    }

    /// Returns since when the run could have been running. Some engines queue a run before it is due.
    #[must_use]
    pub fn ready_since(&self) -> UnixMillis {
        self.queued.max(self.due)
    }

    #[must_use]
    pub fn ended_at(&self) -> Option<UnixMillis> {
        self.succeeded_at().or(self.failed_at())
    }

    #[must_use]
    pub const fn succeeded_at(&self) -> Option<UnixMillis> {
        if let RunState::Succeeded { ended } = self.state { Some(ended) } else { None }
    }

    #[must_use]
    pub const fn failed_at(&self) -> Option<UnixMillis> {
        if let RunState::Failed { ended } = self.state { Some(ended) } else { None }
    }

    pub(crate) fn order(&self) -> (UnixMillis, &str) {
        (self.due, &self.id)
    }
}

impl Runs {
    /// Adds a run, or replaces the one with the same due time and ID.
    pub fn insert(&mut self, run: Run) {
        match self.0.binary_search_by(|known| known.order().cmp(&run.order())) {
            Ok(index) => self.0[index] = run,
            Err(index) => self.0.insert(index, run),
        }
    }

    pub fn retain(&mut self, keep: impl FnMut(&Run) -> bool) {
        self.0.retain(keep);
    }

    pub fn iter(&self) -> std::slice::Iter<'_, Run> {
        self.0.iter()
    }

    pub fn automatic(&self) -> impl DoubleEndedIterator<Item = &Run> + Clone {
        self.iter().filter(|run| run.is_automatic())
    }

    pub fn automatic_successes(&self) -> impl DoubleEndedIterator<Item = &Run> + Clone {
        self.automatic().filter(|run| run.succeeded_at().is_some())
    }
}

impl From<Vec<Run>> for Runs {
    fn from(mut runs: Vec<Run>) -> Self {
        runs.sort_by(|one, other| one.order().cmp(&other.order()));
        runs.dedup_by(|one, other| one.order() == other.order());
        Self(runs)
    }
}

impl FromIterator<Run> for Runs {
    fn from_iter<I: IntoIterator<Item = Run>>(runs: I) -> Self {
        Vec::from_iter(runs).into()
    }
}
