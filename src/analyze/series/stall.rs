//! The stall detector: reports when work is waiting and nothing completes. It uses the backlog to distinguish
//! a stalled queue from an idle one. Invariant: time without completions counts only while work is waiting.
//!
//! - **STALL-1** A value is the number of completions so far. Any change counts as a completion, including a
//!   decrease after a counter reset.
//! - **STALL-2** The usual interval between completions is the longest one seen, decaying by 1% with each
//!   completion. Intervals without a backlog are ignored.
//! - **STALL-3** The strength is the time since the last completion, or since work started waiting, divided
//!   by [`TIMES`] times the usual interval. `since` is the start of that time.
//! - **STALL-4** The first [`WARM_UP`] completions only train the detector.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    explanation::{Explanation, Seen},
    sample::{Sample, Verdict, is_count, seconds},
};
use quorate_types::{Quantity, UnixMillis};

/// The threshold for a finding, as a multiple of the usual interval between completions.
const TIMES: f64 = 3.0;
/// The factor by which the usual interval decays with each completion.
const FADES: f64 = 0.99;
/// The number of initial completions that train the detector without producing findings.
pub(super) const WARM_UP: u64 = 20;

/// Whether any work is waiting in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backlog {
    /// Work is waiting.
    Waiting,
    /// No work is waiting.
    Empty,
}

/// Whether any work was completed since the previous sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completed {
    /// At least one job completed.
    Some,
    /// No job completed.
    Nothing,
}

/// The stall detector and its state.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct Stall {
    completed: Option<Quantity>,
    completions: u64,
    /// The time since which work has been waiting for the next completion.
    waits_since: Option<UnixMillis>,
    usual_s: f64,
}

impl Stall {
    /// Creates a detector that has seen no samples.
    #[must_use]
    pub const fn new() -> Self {
        Self { completed: None, completions: 0, waits_since: None, usual_s: 0.0 }
    }

    /// Returns the number of completions that the detector has learned from.
    pub(super) const fn completions(&self) -> u64 {
        self.completions
    }

    pub(super) const fn has_waiting_work(&self) -> bool {
        self.waits_since.is_some()
    }

    /// Scores the next sample of the completion counter, given the state of the backlog.
    pub fn look(&mut self, sample: Sample, backlog: Backlog) -> Verdict {
        // STALL-1.
        let before = self.completed.replace(sample.value);
        let completed = before.is_some_and(|before| before != sample.value);
        self.see(sample.at, if completed { Completed::Some } else { Completed::Nothing }, backlog)
    }

    /// Scores the queue, given whether any work completed since the previous call and whether work is
    /// waiting.
    pub fn see(&mut self, at: UnixMillis, completed: Completed, backlog: Backlog) -> Verdict {
        let waited = self.waits_since;
        match backlog {
            Backlog::Empty => {
                self.waits_since = None;
                return Verdict::QUIET;
            }
            Backlog::Waiting => self.waits_since = waited.or(Some(at)),
        }
        let since = waited.unwrap_or(at);
        let silent = seconds(at.since(since));
        if completed == Completed::Some {
            self.completions = self.completions.saturating_add(1);
            self.waits_since = Some(at);
            // STALL-2.
            if waited.is_some() {
                self.usual_s = (self.usual_s * FADES).max(silent);
            }
            return Verdict::QUIET;
        }
        // STALL-4.
        if self.completions < WARM_UP || self.usual_s <= 0.0 {
            return Verdict::QUIET;
        }
        // STALL-3.
        let seen = Seen::Stalled { silent, usual: self.usual_s };
        Verdict::new(silent / (TIMES * self.usual_s), Explanation { seen, since })
    }

    /// Restarts the waiting time, because work may have completed during the missed samples.
    pub(super) const fn lose_sight(&mut self) {
        self.waits_since = None;
    }

    pub(super) fn is_sound(&self) -> bool {
        is_count(self.usual_s)
    }
}
