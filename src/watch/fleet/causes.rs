//! Asks the engine for the causes of problems.
//!
//! Invariant: a cause only improves a message, so a watcher spends a bounded time on them.

use std::time::Duration;

use super::{Entry, Fleet, Progress, Stage, gather::gather};
use quorate_pipelines::{Reason, Status};
use quorate_types::Millis;

/// The most causes that a watcher reads in one poll. Each takes two requests.
const MAX_CAUSES_PER_POLL: usize = 8;
/// The same for an engine whose rate limit the watcher shares.
const MAX_CAUSES_WITH_QUOTA: usize = 2;
/// How long a watcher waits for one cause.
const CAUSE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a cause is kept while the problem stays the same.
const CAUSE_LIFETIME: Millis = Millis::from_secs(10 * 60);

/// The properties of a problem whose change calls for a new look at its cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Symptom {
    reason: Reason,
    has_failed_run: bool,
    has_load_error: bool,
}

impl Symptom {
    fn of(entry: &Entry) -> Option<Self> {
        Some(Self {
            reason: entry.verdict()?.problems.first()?.reason,
            has_failed_run: entry.run_to_inspect().is_some_and(|run| run.failed_at().is_some()),
            has_load_error: entry.definition.load_error.is_some(),
        })
    }

    /// Returns whether a cause that was read for this symptom can be shown for `later`, until its own is read. A
    /// failed run's error still applies when its warning becomes a page.
    fn has_same_kind_of_cause(self, later: Self) -> bool {
        let are_both_failures = self.has_failed_run && later.has_failed_run;
        self == later || (are_both_failures && self.has_load_error == later.has_load_error)
    }
}

impl Fleet {
    /// Asks the engine for the cause of each problem.
    pub async fn find_causes(&mut self, progress: &dyn Fn(Progress)) {
        let unwell = self.entries().filter(|entry| entry.status() <= Status::Warning);
        let ids = Vec::from_iter(unwell.map(|entry| entry.definition.id.clone()));
        self.read_causes(&ids, Duration::MAX, progress).await;
    }

    /// Reads the causes of a few problems that are new, have changed, or were last looked at long ago.
    pub(crate) async fn refresh_causes(&mut self) {
        let mut wanted = Vec::new();
        for (id, entry) in &mut self.entries {
            let symptom = Symptom::of(entry);
            // `cause_read` has the symptom for which the stored cause was read, and the time of that read.
            if let Some((read_for, _)) = entry.cause_read
                && !symptom.is_some_and(|symptom| read_for.has_same_kind_of_cause(symptom))
            {
                // The problem has changed, so the stored cause no longer explains it.
                entry.cause_read = None;
                entry.cause = Ok(None);
            }
            let read_for_this_symptom = entry.cause_read.filter(|(read_for, _)| Some(*read_for) == symptom);
            let read_at = read_for_this_symptom.map(|(_, at)| at);
            let has_problem = symptom.is_some();
            let is_cause_fresh = read_at.is_some_and(|at| self.listed_at.since(at) < CAUSE_LIFETIME);
            if has_problem && !is_cause_fresh {
                // Causes that were never read (`None`) sort first, then the oldest ones. Among equals, the
                // worst and then the most recent problem comes first.
                let priority = (read_at, entry.status(), std::cmp::Reverse(entry.problem_start()));
                wanted.push((priority, id.clone()));
            }
        }
        wanted.sort_unstable();
        let limit = if self.reader.quota().is_some() { MAX_CAUSES_WITH_QUOTA } else { MAX_CAUSES_PER_POLL };
        let ids = Vec::from_iter(wanted.into_iter().take(limit).map(|(_, id)| id));
        let ignore_progress = |_| ();
        self.read_causes(&ids, CAUSE_TIMEOUT, &ignore_progress).await;
    }

    /// Finds and stores the cause of each of these pipelines' problems. A read that times out finds none.
    async fn read_causes(&mut self, ids: &[String], timeout: Duration, progress: &dyn Fn(Progress)) {
        let read = async |id: &String| {
            let entry = &self.entries[id];
            let run = entry.run_to_inspect();
            if let Some(cause) = entry.definition.known_cause(&entry.records.runs, run) {
                return Ok(Some(cause));
            }
            // Without a run to inspect or an overdue one, there is nothing to ask the engine about.
            let has_overdue_run = entry.verdict().is_some_and(|verdict| verdict.debt.is_some());
            if run.is_none() && !has_overdue_run {
                return Ok(None);
            }
            let cause = self.reader.find_cause(&entry.definition, run);
            tokio::time::timeout(timeout, cause).await.unwrap_or(Ok(None))
        };
        let on_done = |done| progress(Progress { stage: Stage::Causes, done, total: ids.len() });
        let causes = gather(ids.iter().map(read), on_done).await;
        for (id, cause) in ids.iter().zip(causes) {
            let entry = self.entries.get_mut(id).expect("the IDs come from the entries");
            entry.cause = cause;
            entry.cause_read = Symptom::of(entry).map(|symptom| (symptom, self.listed_at));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Reason, Symptom};

    #[test]
    fn the_error_of_a_failed_run_is_kept_when_its_warning_becomes_a_page() {
        let warning = Symptom { reason: Reason::Failed, has_failed_run: true, has_load_error: false };
        let page = Symptom { reason: Reason::PastDeadline, ..warning };
        assert!(warning.has_same_kind_of_cause(page));
        assert!(!warning.has_same_kind_of_cause(Symptom { has_failed_run: false, ..page }));
        assert!(!warning.has_same_kind_of_cause(Symptom { has_load_error: true, ..page }));
    }
}
