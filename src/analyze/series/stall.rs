//! Stall: work waits and nothing is completed. It tells a stalled queue from an idle one: without a backlog
//! silence means nothing. Invariant: silence is counted only while work waits.
//!
//! - **STALL-1** A value is the number of completions so far; one that is another than before is a completion (a smaller
//!   one, of a counter that began anew, too).
//! - **STALL-2** The usual span between completions is the longest of those seen, fading by a hundredth with each
//!   completion. Spans without a backlog are not learned from.
//! - **STALL-3** The strength is the span since the last completion, or since work began to wait, in units of [`TIMES`] times
//!   the usual one. `since` is that time.
//! - **STALL-4** The first [`WARM_UP`] completions are only learned from.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    explanation::{Explanation, Seen},
    sample::{Sample, Verdict, is_count, seconds},
};
use quorate_types::{Quantity, UnixMillis};

/// How many usual spans of silence are just a finding.
const TIMES: f64 = 3.0;
/// What is left of the usual span with each completion.
const FADES: f64 = 0.99;
/// How many completions are only learned from.
pub(super) const WARM_UP: u64 = 20;

/// Whether work waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backlog {
    /// It does.
    Waiting,
    /// There is none.
    Empty,
}

/// Whether something was completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completed {
    /// It was.
    Some,
    /// It was not.
    Nothing,
}

/// The detector with its running state.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct Stall {
    completed: Option<Quantity>,
    completions: u64,
    /// Since when work waits for its next completion.
    waits_since: Option<UnixMillis>,
    usual_s: f64,
}

impl Stall {
    /// The detector before the first sample.
    #[must_use]
    pub const fn new() -> Self {
        Self { completed: None, completions: 0, waits_since: None, usual_s: 0.0 }
    }

    /// How many completions it has learned from.
    pub(super) const fn completions(&self) -> u64 {
        self.completions
    }

    pub(super) const fn has_waiting_work(&self) -> bool {
        self.waits_since.is_some()
    }

    /// Looks at the next sample of the completions, and at whether work waits.
    pub fn look(&mut self, sample: Sample, backlog: Backlog) -> Verdict {
        // STALL-1.
        let before = self.completed.replace(sample.value);
        let completed = before.is_some_and(|before| before != sample.value);
        self.see(sample.at, if completed { Completed::Some } else { Completed::Nothing }, backlog)
    }

    /// Looks at whether something was completed since the last look, and at whether work waits.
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

    /// What was not seen may have been completed: work begins to wait anew.
    pub(super) const fn lose_sight(&mut self) {
        self.waits_since = None;
    }

    pub(super) fn is_sound(&self) -> bool {
        is_count(self.usual_s)
    }
}
