//! Counts of a pipeline's failed runs, on which policies can act. The verdicts do not use them.

use crate::{Pipeline, Run, RunState};
use quorate_types::UnixMillis;

/// The number of a pipeline's newest automatic runs among which failed ones count as gaps.
const GAP_WINDOW: usize = 20;

/// Counts the failed attempts since the last automatic success or repair (a manual success or a resume). A
/// run is a new attempt only if it was due after the previous attempt ended, so a fix could have helped it.
///
/// For example, five runs that were due together and all failed are one attempt. Three hourly runs that each
/// failed within minutes are three.
#[must_use]
pub fn count_failed_attempts(pipeline: &Pipeline) -> u64 {
    let last_repair = last_repair(pipeline).unwrap_or_default();

    let since_success = pipeline.runs.automatic().rev().take_while(|run| run.succeeded_at().is_none());
    let newest_first = Vec::from_iter(since_success);
    let mut attempts = 0;
    let mut last_attempt_end = UnixMillis::ZERO;
    // Runs that a parent pipeline started do not count: it may start one for each of many inputs, of which
    // only some are bad.
    for run in newest_first.iter().rev().filter(|run| run.is_self_started()) {
        if let Some(ended) = run.failed_at()
            && ended > last_repair
            && run.due >= last_attempt_end
        {
            attempts += 1;
            last_attempt_end = ended;
        }
    }
    // An open run that was due before the last failure ended is part of a catch-up, which may still succeed.
    let is_catching_up =
        newest_first.iter().any(|run| run.state == RunState::Open && run.due < last_attempt_end);
    if is_catching_up || awaits_trial(pipeline) { 0 } else { attempts }
}

/// Returns whether a manual run is open that was queued after the last failure, and may test a fix. The next failure
/// ends the wait, so a hung run does not prevent a pause.
fn awaits_trial(pipeline: &Pipeline) -> bool {
    // A paused pipeline cannot finish the run, and a count of 0 would look like a recovery.
    if pipeline.pauses.iter().any(|pause| pause.during.end.is_none()) {
        return false;
    }
    let last_failure = pipeline.runs.automatic().filter_map(Run::failed_at).max().unwrap_or_default();
    runs_since_success(pipeline)
        .any(|run| !run.is_automatic() && run.state == RunState::Open && run.queued > last_failure)
}

/// Returns the runs that were due no earlier than the newest automatic success. A backfill of an earlier day does not
/// test the days that fail.
fn runs_since_success(pipeline: &Pipeline) -> impl Iterator<Item = &Run> {
    let newest_success = pipeline.runs.automatic_successes().next_back().map_or_default(|run| run.due);
    pipeline.runs.iter().filter(move |run| run.due >= newest_success)
}

/// Returns the time of the latest manual success or resume.
fn last_repair(pipeline: &Pipeline) -> Option<UnixMillis> {
    let manual = runs_since_success(pipeline).filter(|run| !run.is_automatic());
    let manual_successes = manual.filter_map(Run::succeeded_at);
    let resumes = pipeline.pauses.iter().filter_map(|pause| pause.during.end);
    manual_successes.chain(resumes).max()
}

/// Counts the recent failed runs that were due after a time, if the newest run has succeeded.
#[must_use]
pub fn count_gaps(pipeline: &Pipeline, due_after: UnixMillis) -> u64 {
    let mut newest_first = pipeline.runs.automatic().rev().take(GAP_WINDOW);
    if newest_first.next().and_then(Run::succeeded_at).is_none() {
        return 0;
    }
    newest_first.filter(|run| run.failed_at().is_some() && run.due > due_after).count() as u64
}

#[cfg(test)]
mod tests {
    use super::{Pipeline, Run, RunState, UnixMillis, count_failed_attempts, count_gaps};
    use crate::{Interval, Pause, Trigger};

    /// Builds runs from their letters, due times and ends. Capitals are manual, and `c` is a child's failed run.
    fn pipeline(runs: &[(char, u64, u64)]) -> Pipeline {
        let to_run = |(letter, due, end): &(char, u64, u64)| {
            let due = UnixMillis::new(*due);
            let ended = UnixMillis::new(*end);
            let (trigger, state) = match letter {
                's' => (Trigger::Schedule, RunState::Succeeded { ended }),
                'S' => (Trigger::Manual, RunState::Succeeded { ended }),
                'f' => (Trigger::Schedule, RunState::Failed { ended }),
                'c' => (Trigger::Pipeline, RunState::Failed { ended }),
                _ => (Trigger::Schedule, RunState::Open),
            };
            Run { id: end.to_string(), trigger, due, queued: due, state }
        };
        Pipeline { runs: runs.iter().map(to_run).collect(), ..Pipeline::default() }
    }

    #[test]
    fn only_separate_failures_since_the_last_repair_are_attempts() {
        let rows: [(&[_], u64); 8] = [
            (&[('s', 3, 4), ('f', 10, 11), ('f', 20, 21), ('S', 1, 23), ('f', 30, 31)], 3),
            (&[('f', 1, 2), ('s', 3, 4), ('f', 10, 11), ('f', 20, 21), ('f', 30, 31)], 3),
            (&[('f', 10, 11), ('f', 20, 21), ('f', 30, 31), ('o', 40, 0)], 3),
            (&[('f', 10, 35), ('f', 20, 36), ('f', 30, 37)], 1),
            (&[('f', 10, 11), ('f', 20, 21), ('S', 22, 23), ('f', 30, 31)], 1),
            (&[('c', 10, 11), ('c', 20, 21), ('c', 30, 31)], 0),
            (&[('f', 10, 11), ('f', 20, 21), ('f', 30, 45), ('o', 40, 0)], 0),
            (&[('f', 10, 11), ('s', 20, 21)], 0),
        ];
        for (runs, attempts) in rows {
            assert_eq!(count_failed_attempts(&pipeline(runs)), attempts, "{runs:?}");
        }
    }

    #[test]
    fn failures_are_no_attempts_while_a_run_that_a_person_queued_after_them_is_open() {
        let at = |seconds: u64| seconds * 1_000;
        let failures = [100, 200, 300].map(|due| ('f', at(due), at(due + 50)));
        let failing = pipeline(&[&[('s', at(10), at(20))], &failures[..]].concat());
        for (case, trigger, due, queued, is_paused, attempts) in [
            ("a run that waited for a slot", Trigger::Schedule, 400, 2_000, false, 3),
            ("a test of a fix", Trigger::Manual, 360, 360, false, 0),
            ("the next scheduled run", Trigger::Schedule, 400, 430, false, 3),
            ("a manual run that hangs", Trigger::Manual, 340, 340, false, 3),
            ("a backfill of an old day", Trigger::Manual, 5, 360, false, 3),
            ("a run that waits for a resume", Trigger::Manual, 360, 360, true, 3),
        ] {
            let mut records = failing.clone();
            let [due, queued] = [due, queued].map(|seconds| UnixMillis::new(at(seconds)));
            records.runs.insert(Run { id: case.to_owned(), trigger, due, queued, state: RunState::Open });
            if is_paused {
                records
                    .pauses
                    .push(Pause { during: Interval { start: due, end: None }, is_by_quorate: true });
            }
            assert_eq!(count_failed_attempts(&records), attempts, "{case}");
        }
    }

    #[test]
    fn failed_runs_are_gaps_only_after_the_newest_run_has_succeeded() {
        let recovered = pipeline(&[('f', 1, 2), ('s', 3, 4), ('f', 5, 6), ('s', 7, 8)]);
        assert_eq!(count_gaps(&recovered, UnixMillis::ZERO), 2);
        assert_eq!(count_gaps(&recovered, UnixMillis::new(1)), 1);
        assert_eq!(count_gaps(&pipeline(&[('f', 1, 2), ('s', 3, 4), ('f', 5, 6)]), UnixMillis::ZERO), 0);
    }
}
