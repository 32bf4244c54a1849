//! Remembers which jobs have failed lately, and decides whose runs a poll reads.
//!
//! Invariant: a poll reads the runs of a bounded number of jobs, and the jobs that fail take turns.

use std::{cmp::Reverse, collections::BTreeMap};

use quorate_types::{Millis, UnixMillis};

/// A job's failures in a row are counted if one of them is at most this old. It covers a daily job's next run.
pub(super) const FAILURE_AGE: Millis = Millis::from_secs(26 * 3_600);
pub(super) const MAX_IN_A_ROW: usize = 10;
const JOBS_PER_POLL: usize = 20;

/// `Run` identifies a failed run.
#[derive(Debug)]
pub(super) struct FailingJobs<Job, Run> {
    jobs: BTreeMap<Job, JobState<Run>>,
    is_truncated: bool,
}

/// What is known about a job that has failed recently. A poll first notices a failed run in the list for all
/// jobs. Counting the job's failures in a row needs further requests, which may wait for a later poll.
#[derive(Clone, Debug)]
pub(super) struct JobState<Run> {
    pub(super) newest_failed_run: Run,
    /// Whether a failure has been noticed since `failures` was counted.
    pub(super) has_unread_failure: bool,
    /// The number of failures in a row at the last count, up to [`MAX_IN_A_ROW`].
    pub(super) failures: usize,
    /// Whether a pause hides failures, which count again after a resume.
    has_ignored_failure: bool,
    /// How many of its runs are in the list of recent failures. Runs overlap, so an older run can fail after
    /// a newer one. Only this number then reveals the new failure.
    failed_runs: usize,
    /// When a new failure was last noticed.
    noticed_at: UnixMillis,
    /// When `failures` was last counted.
    read_at: UnixMillis,
}

impl<Job: Clone + Ord, Run: Clone + PartialEq> FailingJobs<Job, Run> {
    pub(super) const fn new() -> Self {
        Self { jobs: BTreeMap::new(), is_truncated: false }
    }

    /// Updates the tracked jobs from the recent failures, and returns those whose runs this poll should read.
    /// `failed` has each run that failed within [`FAILURE_AGE`], newest first. `is_truncated` means that it
    /// lacks older ones. A run may be repeated, because the number of entries only serves to detect a change.
    pub(super) fn update_and_select(
        &mut self,
        failed: Vec<(Job, Run)>,
        is_truncated: bool,
        now: UnixMillis,
    ) -> Vec<(Job, JobState<Run>)> {
        self.track_failures(failed, is_truncated, now);
        let needs_read = |state: &JobState<Run>| {
            state.has_unread_failure || state.has_ignored_failure || state.failures > 0
        };
        let mut due = Vec::from_iter(self.jobs.iter().filter(|(_, state)| needs_read(state)));
        // Jobs that have failed again come first, by their failures in a row, because those are closest to an
        // alert. The others follow, the least recently read first.
        due.sort_by_key(|(_, state)| {
            let urgency = if state.has_unread_failure { state.failures } else { 0 };
            (Reverse(urgency), state.read_at)
        });
        due.into_iter().take(JOBS_PER_POLL).map(|(job, state)| (job.clone(), state.clone())).collect()
    }

    /// Marks each job that has a new failure in `failed` as unread, and forgets the jobs that no longer fail.
    fn track_failures(&mut self, failed: Vec<(Job, Run)>, is_truncated: bool, now: UnixMillis) {
        self.is_truncated = is_truncated;
        // For each job, its newest failed run (the first in the list) and its number of failed runs.
        let mut newest_and_count = BTreeMap::new();
        for (job, run) in failed {
            let (_newest_run, failed_runs) = newest_and_count.entry(job).or_insert((run, 0));
            *failed_runs += 1;
        }
        self.jobs.retain(|job, state| {
            // A job that is missing from a truncated list may still be failing, so it is kept until it is too old.
            let may_be_cut_off = is_truncated && state.noticed_at.plus(FAILURE_AGE) > now;
            newest_and_count.contains_key(job) || may_be_cut_off
        });
        for (job, (run, failed_runs)) in newest_and_count {
            let known = self.jobs.get(&job);
            // Runs overlap, so a new failure may show only in the number of failed runs.
            let has_new_failure =
                known.is_none_or(|state| state.newest_failed_run != run || state.failed_runs != failed_runs);
            if has_new_failure {
                // Keep the previous count and the time of the last read, which decide when the job is read
                // next.
                let failures = known.map_or(0, |state| state.failures);
                let read_at = known.map_or_default(|state| state.read_at);
                let state = JobState {
                    newest_failed_run: run,
                    has_unread_failure: true,
                    failures,
                    has_ignored_failure: false,
                    failed_runs,
                    noticed_at: now,
                    read_at,
                };
                self.jobs.insert(job, state);
            }
        }
    }

    /// Records the number of a job's failed runs since its last success.
    pub(super) fn record(&mut self, job: &Job, failures: usize, now: UnixMillis) {
        if let Some(state) = self.jobs.get_mut(job) {
            state.has_unread_failure = false;
            state.has_ignored_failure = false;
            state.read_at = now;
            state.failures = failures.min(MAX_IN_A_ROW);
        }
    }

    /// Keeps a job due, because its recorded count leaves out failures that a pause covers.
    pub(super) fn record_ignored_failure(&mut self, job: &Job) {
        if let Some(state) = self.jobs.get_mut(job) {
            state.has_ignored_failure = true;
        }
    }

    /// Returns whether the newest list of failed runs lacked older ones.
    pub(super) const fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    pub(super) fn known(&self) -> impl Iterator<Item = &Job> {
        self.jobs.keys()
    }

    /// Returns whether a job's runs were read after its newest failure, and its count is zero without the help of a pause.
    pub(super) fn has_recovered(&self, job: &Job) -> bool {
        self.jobs.get(job).is_some_and(|state| {
            !state.has_unread_failure && !state.has_ignored_failure && state.failures == 0
        })
    }

    /// Returns the jobs that are failing, those with the most failures first.
    pub(super) fn counts(&self) -> Vec<(&Job, u64)> {
        let counts = self.jobs.iter().map(|(job, state)| (job, state.failures as u64));
        let mut counts = Vec::from_iter(counts.filter(|(_, failures)| *failures > 0));
        counts.sort_by_key(|(_, failures)| Reverse(*failures));
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> UnixMillis {
        UnixMillis::ZERO.plus(Millis::from_secs(seconds))
    }

    fn due(
        jobs: &mut FailingJobs<u32, u64>,
        failed: impl IntoIterator<Item = (u32, u64)>,
        seconds: u64,
    ) -> Vec<u32> {
        jobs.update_and_select(Vec::from_iter(failed), true, at(seconds))
            .into_iter()
            .map(|(job, _)| job)
            .collect()
    }

    #[test]
    fn a_recovered_job_is_read_again_only_after_a_new_failure() {
        let mut jobs = FailingJobs::new();
        assert_eq!(due(&mut jobs, [(7, 1)], 10), [7]);
        jobs.record(&7, 0, at(10));
        assert!(due(&mut jobs, [(7, 1)], 20).is_empty());
        assert_eq!(due(&mut jobs, [(7, 2)], 30), [7]);
        jobs.record(&7, 0, at(30));
        assert_eq!(due(&mut jobs, [(7, 2), (7, 0)], 40), [7], "an older run has failed later");
    }

    #[test]
    fn a_paused_job_is_read_until_it_recovers() {
        let mut jobs = FailingJobs::new();
        due(&mut jobs, [(7, 1)], 10);
        jobs.record(&7, 0, at(10));
        jobs.record_ignored_failure(&7);
        assert_eq!(due(&mut jobs, [(7, 1)], 20), [7]);
        jobs.record(&7, 0, at(20));
        assert!(due(&mut jobs, [(7, 1)], 30).is_empty());
    }

    #[test]
    fn every_job_gets_its_turn_and_one_that_fails_again_is_first() {
        let mut jobs = FailingJobs::new();
        for poll in 1..=5 {
            for job in due(&mut jobs, (0..100).map(|job| (job, 1)), poll) {
                jobs.record(&job, if job == 99 { 4 } else { 1 }, at(poll));
            }
        }
        assert_eq!(jobs.counts()[0], (&99, 4));
        assert_eq!(due(&mut jobs, (0..1_000).map(|job| (job, 2)), 6)[0], 99);
    }

    #[test]
    fn newer_failures_of_other_jobs_do_not_end_a_count() {
        let mut jobs = FailingJobs::new();
        due(&mut jobs, [(7, 1)], 10);
        jobs.record(&7, 5, at(10));
        assert_eq!(due(&mut jobs, [], 20), [7]);
        assert_eq!(jobs.counts(), [(&7, 5)]);
        due(&mut jobs, [], 10 + 26 * 3_600);
        assert!(jobs.counts().is_empty());
    }
}
