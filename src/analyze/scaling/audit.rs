//! Finds series of a goal that contradict each other, such as swapped ones (rule ANA-G10, since rules version 4).
//!
//! Series are exported at different times, and a job's work is reported when it ends. So only a large difference
//! is reported, and only if two periods in a row have it. A counter that seems to have stopped keeps the pool from
//! shrinking before that.

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;

use super::demand::{FIRST_INTERVAL, FinishedJobs, Samples};

/// A period ends after `MIN_SECONDS` if it has `MIN_JOBS` jobs, and otherwise after `MAX_SECONDS`.
const MIN_SECONDS: f64 = 120.0;
const MIN_JOBS: f64 = 30.0;
const MAX_SECONDS: f64 = 900.0;
/// The factor by which the work may exceed the time that the workers had. A wrong unit makes it 1,000.
const WORK_TOLERANCE: f64 = 20.0;
/// The factor by which two counts of the same jobs may differ.
const COUNT_TOLERANCE: f64 = 2.0;

/// The way in which a goal's series cannot all be right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Contradiction {
    TooManyRunning,
    NothingRuns,
    TooMuchWork,
    NoWork,
    Unbalanced,
    NoCompletions,
}

impl fmt::Display for Contradiction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TooManyRunning => {
                "`running` is far above the pool's size times `concurrency`; it may be swapped with `backlog`, or \
                 count the jobs of other pools"
            }
            Self::NothingRuns => {
                "jobs wait and finish, but `running` stays 0; it may be swapped with `backlog`, or `completions` may \
                 count the jobs of other pools"
            }
            Self::TooMuchWork => {
                "`work` is far more than the time that the workers had; it may not be in seconds, or count the jobs \
                 of other pools"
            }
            Self::NoWork => "jobs finish, but `work` does not rise; its exporter may have stopped, or its senders state different units",
            Self::NoCompletions => "jobs arrive and `work` rises, but `completions` does not; its exporter may have stopped",
            Self::Unbalanced => {
                "the jobs that arrive and those that finish differ by far more than the backlog has changed; `work` \
                 and `completions` may be swapped, or a counter may have stopped or count other jobs"
            }
        })
    }
}

/// The sums of a goal's series over one period, which are checked against each other when it ends.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Totals {
    since: f64,
    first_backlog: f64,
    arrived: f64,
    finished: f64,
    work: f64,
    /// Whether a series of its own counts the work.
    exports_work: bool,
    /// The largest number of jobs that the pool could run at once.
    capacity: f64,
    /// Whether a counter may have missed jobs.
    is_partial: bool,
    /// The smallest and the largest number of running jobs.
    running: Option<(f64, f64)>,
    has_always_waited: bool,
    has_backlog_changed: bool,
}

/// The jobs that a counter should have shown since it last rose.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct UncountedJobs {
    jobs: f64,
    /// The largest number of jobs that may have been running meanwhile, and so were counted earlier.
    capacity: f64,
}

/// The checks that a goal's series agree with each other.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Audit {
    /// The jobs that must have arrived while the counter of arrivals did not rise.
    without_arrivals: UncountedJobs,
    /// The jobs that have finished while the counter of work did not rise.
    without_work: UncountedJobs,
    /// The backlog in the previous window.
    backlog: f64,
    /// The backlog at the last count of arrivals, if that was zero. The gauge may show counted jobs one sample later.
    backlog_without_arrivals: Option<f64>,
    /// Whether the backlog has grown since the arrivals last rose.
    has_backlog_grown: bool,
    /// When a counter last seemed to have stopped while jobs were finishing. The pool does not shrink
    /// meanwhile.
    doubted_at: Option<f64>,
    /// The open period, or `None` before its first samples.
    totals: Option<Totals>,
    /// The results of the last two periods, newest first.
    results: [Option<Contradiction>; 2],
}

impl Audit {
    /// Adds a window to the open period, and checks that period once it is long enough. `capacity` is the
    /// number of jobs that the pool can run at once.
    pub(super) fn observe(&mut self, samples: Samples, capacity: f64) {
        self.watch_counters(samples, capacity);
        let Some(totals) = &mut self.totals else {
            self.totals = Some(Totals::new(samples, capacity));
            return;
        };
        totals.add(samples, capacity);
        let seconds = samples.now - totals.since;
        // A few jobs say little, so a quiet pool gets a longer period.
        let has_enough_jobs = totals.arrived.max(totals.finished) >= MIN_JOBS;
        let is_complete = seconds >= MAX_SECONDS || (seconds >= MIN_SECONDS && has_enough_jobs);
        if is_complete {
            let [previous_result, _] = self.results;
            self.results = [totals.contradiction(seconds, samples.backlog), previous_result];
            *totals = Totals::new(samples, capacity);
        }
    }

    /// Looks for a counter of arrivals or work that stays at zero while jobs finish, as happens when a sender
    /// of deltas stops. Sets `doubted_at` while one does, which keeps the pool from shrinking. `capacity` is
    /// the number of jobs that the pool can run at once.
    fn watch_counters(&mut self, samples: Samples, capacity: f64) {
        let FinishedJobs { jobs: finished, work } = samples.finished.unwrap_or_default();
        let backlog_growth = samples.backlog - self.backlog;
        self.backlog = samples.backlog;

        // Every job that finished or joined the backlog must have arrived, and every finished one did work.
        let counted_arrivals = samples.arrivals.unwrap_or(0.0);
        let expected_arrivals = finished + backlog_growth;
        self.without_arrivals.add(counted_arrivals, expected_arrivals, capacity);
        self.without_work.add(work, finished, capacity);
        if let Some(arrived) = samples.arrivals {
            self.watch_backlog_growth(arrived, samples.backlog);
        }

        // `doubted_at` is renewed only while jobs keep finishing, so that an idle pool can shrink again.
        if samples.finished.is_some() {
            // A finishing job may have been counted long ago, when it arrived. So a counter is suspect only
            // once it lacks more jobs than the pool can run at once. Work that is derived from the gauge of
            // running jobs has no counter that could stop.
            let lacks_work = !samples.has_running_work && self.without_work.exceeds_capacity();
            let has_missed_jobs =
                lacks_work || self.has_backlog_grown || self.without_arrivals.exceeds_capacity();
            if !has_missed_jobs {
                self.doubted_at = None;
            } else if finished > 0.0 {
                self.doubted_at = Some(samples.now);
            }
        }
    }

    /// Records whether the backlog has grown since the arrival counter last rose, which shows that the
    /// counter misses jobs.
    fn watch_backlog_growth(&mut self, arrived: f64, backlog: f64) {
        if arrived <= 0.0 {
            self.has_backlog_grown |= self.backlog_without_arrivals.is_some_and(|earlier| backlog > earlier);
            self.backlog_without_arrivals = Some(backlog);
        } else {
            self.has_backlog_grown = false;
            self.backlog_without_arrivals = None;
        }
    }

    /// Returns whether the series are too doubtful to remove workers.
    pub(super) fn has_doubts(&self, now: f64) -> bool {
        // A doubt is renewed only by an export of finished jobs, so it must last until the next export.
        self.contradiction().is_some() || self.doubted_at.is_some_and(|at| now - at <= FIRST_INTERVAL)
    }

    /// Drops the open period, because samples are missing from it.
    pub(super) const fn interrupt(&mut self) {
        self.totals = None;
    }

    pub(super) fn contradiction(&self) -> Option<Contradiction> {
        // One period alone may differ only because the series are exported at different times.
        let [newest, previous] = self.results;
        previous.and(newest)
    }
}

impl UncountedJobs {
    /// Adds `jobs` that the counter should have shown. Any `rise` shows that the counter works, and clears
    /// the sum.
    fn add(&mut self, rise: f64, jobs: f64, capacity: f64) {
        *self = if rise > 0.0 {
            Self { jobs: 0.0, capacity }
        } else {
            Self { jobs: self.jobs + jobs, capacity: self.capacity.max(capacity) }
        };
    }

    fn exceeds_capacity(self) -> bool {
        self.jobs > self.capacity
    }
}

impl Totals {
    /// Starts a period at these samples. Their counts cover the time before it, so only the gauges are used.
    fn new(samples: Samples, capacity: f64) -> Self {
        Self {
            since: samples.now,
            first_backlog: samples.backlog,
            arrived: 0.0,
            finished: 0.0,
            work: 0.0,
            exports_work: !samples.has_running_work,
            capacity,
            is_partial: false,
            running: samples.running.map(|running| (running, running)),
            has_always_waited: samples.backlog > 0.0,
            has_backlog_changed: false,
        }
    }

    /// Adds one window's samples to the period's totals.
    fn add(&mut self, samples: Samples, capacity: f64) {
        let FinishedJobs { jobs: finished, work } = samples.finished.unwrap_or_default();
        self.arrived += samples.arrivals.unwrap_or(0.0);
        self.finished += finished;
        self.work += work;
        self.capacity = self.capacity.max(capacity);
        self.is_partial |= samples.is_partial;
        // Widen the range of running jobs. A window without that gauge makes it unknown for the whole period.
        let range = self.running.zip(samples.running);
        self.running = range.map(|((fewest, most), running)| (fewest.min(running), most.max(running)));
        self.has_always_waited &= samples.backlog > 0.0;
        self.has_backlog_changed |= (samples.backlog - self.first_backlog).abs() >= 1.0;
    }

    /// Returns the first contradiction in this period, which lasted for `seconds` and ended with `backlog`
    /// jobs waiting. Each variant's `Display` text gives its likely causes.
    fn contradiction(&self, seconds: f64, backlog: f64) -> Option<Contradiction> {
        let most_running = self.running.map_or(0.0, |(_, most)| most);
        // Assume the most slots that any series supports, so that the checks err on the side of no report. An
        // empty pool counts as one slot, or any work at all would be too much.
        let slots = self.capacity.max(most_running).max(1.0);
        // One wrong series can fail several checks. Only the first is reported.
        if self.always_exceeds_capacity() {
            return Some(Contradiction::TooManyRunning);
        }
        if self.serves_backlog_without_running_jobs(most_running) {
            return Some(Contradiction::NothingRuns);
        }
        if let Some(contradiction) = self.work_contradiction(slots, seconds) {
            return Some(contradiction);
        }
        self.is_unbalanced(slots, backlog).then_some(Contradiction::Unbalanced)
    }

    /// Returns whether even the lowest number of running jobs is far more than the workers can run.
    fn always_exceeds_capacity(&self) -> bool {
        // The extra job is a margin for very small pools, where the factor gives little or none.
        let max_plausible_running = COUNT_TOLERANCE * self.capacity + 1.0;
        self.running.is_some_and(|(fewest, _)| fewest > max_plausible_running)
    }

    /// Returns whether the gauge of running jobs stayed at zero while the workers must have been busy.
    fn serves_backlog_without_running_jobs(&self, most_running: f64) -> bool {
        let is_running_always_zero = self.running.is_some() && most_running == 0.0;
        // The gauge can miss short jobs unless some always wait, and a constant backlog may be jobs that
        // cannot start.
        let is_backlog_served =
            self.has_always_waited && self.has_backlog_changed && self.finished >= MIN_JOBS;
        is_running_always_zero && is_backlog_served
    }

    /// Compares the work with what `slots` can do in `seconds`, and with the number of finished jobs.
    fn work_contradiction(&self, slots: f64, seconds: f64) -> Option<Contradiction> {
        let max_plausible_work = WORK_TOLERANCE * slots * seconds;
        // Work is reported when a job ends, so a few long jobs alone could exceed the period's length.
        if self.work > max_plausible_work && self.finished >= slots {
            return Some(Contradiction::TooMuchWork);
        }
        if !self.exports_work {
            return None; // Derived work is no independent measurement.
        }
        if self.work <= 0.0 && self.finished >= MIN_JOBS {
            return Some(Contradiction::NoWork);
        }
        let has_work_without_completions = self.work > 0.0 && self.finished <= 0.0;
        (has_work_without_completions && self.arrived >= MIN_JOBS).then_some(Contradiction::NoCompletions)
    }

    /// Returns whether arrivals and completions differ by far more than the waiting and running jobs explain.
    /// `backlog` is the number of jobs that wait at the end of the period.
    fn is_unbalanced(&self, slots: f64, backlog: f64) -> bool {
        let allowed_difference = (backlog - self.first_backlog).abs() + slots;
        let larger = self.arrived.max(self.finished);
        let smaller = self.arrived.min(self.finished);
        // If nothing finishes, the jobs may be long or the engine may hang, which is no contradiction.
        let has_both_counts = !self.is_partial && self.finished > 0.0 && larger >= MIN_JOBS;
        has_both_counts && larger > COUNT_TOLERANCE * smaller + allowed_difference
    }
}
