//! The stall detector: reports when work is waiting and nothing completes. It uses the backlog to distinguish
//! a stalled queue from an idle one. Invariant: time without completions counts only while work is waiting.
//!
//! - **STALL-1** A value is the number of completions so far. Any change counts as a completion, including a
//!   decrease after a counter reset.
//! - **STALL-2** The usual interval between completions is the longest one seen, decaying by 1% with each
//!   completion. Intervals without a backlog are ignored.
//! - **STALL-3** The strength is the time since the last completion, or since work started waiting, divided
//!   by [`STALL_THRESHOLD_FACTOR`] times the usual interval. `since` is the start of that time.
//! - **STALL-4** The first [`WARM_UP_COMPLETIONS`] completions only train the detector.
//! - **STALL-5** Under rules 4, completions without a backlog count too. Their interval may include idle time,
//!   so it raises the usual interval by at most 1%, or by [`WARM_UP_GROWTH`] during the warm-up.
//! - **STALL-6** Under rules 4, an interval that raised a finding at most doubles the usual interval. One outage
//!   then cannot hide the next, but a lasting slower pace is learned.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    explanation::{Anomaly, Explanation},
    sample::{DetectorVerdict, SeriesSample, duration_to_seconds, is_plausible_non_negative},
};
use quorate_types::{Quantity, UnixMillis};

/// The threshold for a finding, as a multiple of the usual interval between completions.
const STALL_THRESHOLD_FACTOR: f64 = 3.0;
/// The factor by which the usual interval decays with each completion.
const INTERVAL_DECAY: f64 = 0.99;
/// The largest factor by which an interval with idle time raises the usual interval during the warm-up.
const WARM_UP_GROWTH: f64 = 2.0;
/// The most that the first interval with idle time counts for, because it may span a quiet night.
const MAX_FIRST_INTERVAL_S: f64 = 10.0;
/// The number of initial completions that train the detector without producing findings.
pub(super) const WARM_UP_COMPLETIONS: u64 = 20;

/// Whether any work is waiting in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BacklogState {
    Waiting,
    /// No work is waiting.
    Empty,
}

/// Whether any work was completed since the previous sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompletionState {
    /// At least one job completed.
    Some,
    /// No job completed.
    Nothing,
}

/// The stall detector and its state.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct Stall {
    /// A value that changes with each completion: the counter in `observe`, or the completion's Unix time in
    /// seconds in `learn_completion`. A detector uses only one of them, and the encoding is released.
    completed: Option<Quantity>,
    completions: u64,
    /// The time since which work has been waiting for the next completion.
    waiting_since: Option<UnixMillis>,
    usual_interval_s: f64,
}

impl Stall {
    /// Creates a detector that has seen no samples.
    #[must_use]
    pub const fn new() -> Self {
        Self { completed: None, completions: 0, waiting_since: None, usual_interval_s: 0.0 }
    }

    /// Returns the number of completions that the detector has learned from.
    pub(super) const fn completion_count(&self) -> u64 {
        self.completions
    }

    pub(super) const fn has_waiting_work(&self) -> bool {
        self.waiting_since.is_some()
    }

    /// Scores the next sample of the completion counter, given the state of the backlog.
    pub fn observe(&mut self, sample: SeriesSample, backlog: BacklogState) -> DetectorVerdict {
        // STALL-1: any change counts as a completion, including a decrease after a counter reset.
        let before = self.completed.replace(sample.value);
        let completed = before.is_some_and(|before| before != sample.value);
        self.observe_completion(
            sample.at,
            if completed { CompletionState::Some } else { CompletionState::Nothing },
            backlog,
        )
    }

    /// Scores the queue, given whether any work completed since the previous call and whether work is
    /// waiting.
    pub fn observe_completion(
        &mut self,
        at: UnixMillis,
        completed: CompletionState,
        backlog: BacklogState,
    ) -> DetectorVerdict {
        match backlog {
            // A queue without work is idle, not stalled.
            BacklogState::Empty => {
                self.waiting_since = None;
                return DetectorVerdict::QUIET;
            }
            BacklogState::Waiting => {}
        }
        let was_waiting = self.waiting_since.is_some();
        let since = *self.waiting_since.get_or_insert(at);
        let silent = duration_to_seconds(at.since(since));
        if completed == CompletionState::Some {
            self.completions = self.completions.saturating_add(1);
            self.waiting_since = Some(at);
            // STALL-2: only an interval in which work was waiting is learned from.
            if was_waiting {
                self.usual_interval_s = (self.usual_interval_s * INTERVAL_DECAY).max(silent);
            }
            return DetectorVerdict::QUIET;
        }
        // STALL-4: the first completions only train the detector.
        if self.completions < WARM_UP_COMPLETIONS || self.usual_interval_s <= 0.0 {
            return DetectorVerdict::QUIET;
        }
        // STALL-3: the strength compares this silence with the usual interval between completions.
        let seen = Anomaly::Stalled { silent, usual: self.usual_interval_s };
        DetectorVerdict::new(
            silent / (STALL_THRESHOLD_FACTOR * self.usual_interval_s),
            Explanation { seen, since },
        )
    }

    /// Updates the usual interval between completions from one at the time `at`, whether or not work is
    /// waiting (STALL-5).
    pub(crate) fn learn_completion(&mut self, at: UnixMillis, backlog: BacklogState) {
        // Callers of this method pass completions, not a counter's value, so the field `completed` is free.
        // It stores the time of the last completion instead, in seconds. A new field would change the
        // encoding of the replicated state.
        let now = Quantity::from_nanos(i128::from(at.as_millis()) * 1_000_000);
        let interval = self.completed.replace(now).map_or(0.0, |before| now.to_f64() - before.to_f64());
        let waited = self.waiting_since.map_or(0.0, |since| duration_to_seconds(at.since(since)));
        let usual = self.usual_interval_s;
        // The interval may include idle time, so it may raise the usual interval only slowly.
        let max_growth =
            if self.completions < WARM_UP_COMPLETIONS { WARM_UP_GROWTH } else { 1.0 / INTERVAL_DECAY };
        let capped = interval.min(if usual > 0.0 { usual * max_growth } else { MAX_FIRST_INTERVAL_S });
        // The time for which work was waiting has no idle part, so it counts in full.
        self.usual_interval_s = (usual * INTERVAL_DECAY).max(waited).max(capped);
        self.completions = self.completions.saturating_add(1);
        self.waiting_since = (backlog == BacklogState::Waiting).then_some(at);
    }

    /// Limits the usual interval to twice that of an earlier state (STALL-6).
    pub(crate) fn limit_usual_interval(&mut self, earlier: &Self) {
        self.usual_interval_s = self.usual_interval_s.min(earlier.usual_interval_s * 2.0);
    }

    /// Restarts the waiting time, because work may have completed during the missed samples.
    pub(super) const fn handle_gap(&mut self) {
        self.waiting_since = None;
    }

    pub(super) fn is_valid(&self) -> bool {
        is_plausible_non_negative(self.usual_interval_s)
    }
}
