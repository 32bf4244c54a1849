//! Remembers which jobs have failed lately, and decides whose runs a poll reads.
//!
//! Invariant: a poll reads the runs of a bounded number of jobs, and every failing job gets its turn.

use std::{cmp::Reverse, collections::BTreeMap};

use quorate_types::{Millis, UnixMillis};

/// A job's failures in a row are counted if one of them is at most this old. It covers a daily job's next run.
pub(super) const FAILURE_AGE: Millis = Millis::from_secs(26 * 3_600);
pub(super) const MAX_IN_A_ROW: usize = 10;
const JOBS_PER_POLL: usize = 20;

#[derive(Debug)]
pub(super) struct FailingJobs<Job> {
    jobs: BTreeMap<Job, JobState>,
}

#[derive(Debug, Default)]
struct JobState {
    newest_failed_run: String,
    noticed_at: UnixMillis,
    has_unread_failure: bool,
    read_at: UnixMillis,
    failures: u64,
}

impl<Job: Clone + Ord> FailingJobs<Job> {
    pub(super) const fn new() -> Self {
        Self { jobs: BTreeMap::new() }
    }

    /// Returns the jobs whose runs must be read now.
    ///
    /// `failed` has the job and the ID of each run that failed within [`FAILURE_AGE`], newest first. `is_truncated` says that it
    /// lacks older ones.
    pub(super) fn due(
        &mut self,
        failed: Vec<(Job, String)>,
        is_truncated: bool,
        now: UnixMillis,
    ) -> Vec<Job> {
        let mut newest = BTreeMap::new();
        for (job, run) in failed {
            newest.entry(job).or_insert(run);
        }
        self.jobs.retain(|job, state| {
            newest.contains_key(job) || (is_truncated && state.noticed_at.plus(FAILURE_AGE) > now)
        });
        for (job, run) in newest {
            let state = self.jobs.entry(job).or_default();
            if state.newest_failed_run != run {
                *state =
                    JobState { newest_failed_run: run, noticed_at: now, has_unread_failure: true, ..*state };
            }
        }
        let mut due = Vec::from_iter(
            self.jobs.iter().filter(|(_, state)| state.has_unread_failure || state.failures > 0),
        );
        due.sort_by_key(|(_, state)| state.read_at);
        due.into_iter().take(JOBS_PER_POLL).map(|(job, _)| job.clone()).collect()
    }

    /// Records the number of a job's failed runs since its last success.
    pub(super) fn record(&mut self, job: &Job, failures: usize, now: UnixMillis) {
        if let Some(state) = self.jobs.get_mut(job) {
            state.has_unread_failure = false;
            state.read_at = now;
            state.failures = failures.min(MAX_IN_A_ROW) as u64;
        }
    }

    /// Returns the jobs that are failing, those with the most failures first.
    pub(super) fn counts(&self) -> Vec<(&Job, u64)> {
        let counts = self.jobs.iter().map(|(job, state)| (job, state.failures));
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

    #[test]
    fn a_recovered_job_is_read_again_only_after_a_new_failure() {
        let mut jobs = FailingJobs::new();
        let failure = |run: &str| vec![("job", run.to_owned())];
        assert_eq!(jobs.due(failure("1"), false, at(10)), ["job"]);
        jobs.record(&"job", 0, at(10));
        assert!(jobs.due(failure("1"), false, at(20)).is_empty());
        assert_eq!(jobs.due(failure("2"), false, at(30)), ["job"]);
    }

    #[test]
    fn a_broken_job_is_found_among_many_that_fail_at_every_poll() {
        let mut jobs = FailingJobs::new();
        for poll in 1..=5 {
            let failed = Vec::from_iter((0..100).map(|job| (job, poll.to_string())));
            for job in jobs.due(failed, false, at(poll)) {
                jobs.record(&job, if job == 99 { 7 } else { 1 }, at(poll));
            }
        }
        assert_eq!(jobs.counts()[0], (&99, 7));
    }

    #[test]
    fn newer_failures_of_other_jobs_do_not_end_a_count() {
        let mut jobs = FailingJobs::new();
        jobs.due(vec![("daily", "1".to_owned())], false, at(10));
        jobs.record(&"daily", 5, at(10));
        assert_eq!(jobs.due(Vec::new(), true, at(20)), ["daily"]);
        assert_eq!(jobs.counts(), [(&"daily", 5)]);
        jobs.due(Vec::new(), true, at(10).plus(FAILURE_AGE));
        assert!(jobs.counts().is_empty());
    }
}
