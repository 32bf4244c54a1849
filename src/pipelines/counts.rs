//! Counts of a pipeline's failed runs, on which policies can act. The verdicts do not use them.

use crate::{Pipeline, Run, RunState, Trigger};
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
    for run in newest_first.iter().rev().filter(|run| run.trigger != Trigger::Pipeline) {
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
    if is_catching_up { 0 } else { attempts }
}

/// Returns the time of the latest manual success or resume.
fn last_repair(pipeline: &Pipeline) -> Option<UnixMillis> {
    // A backfill of a day before the newest success is no repair: it does not test the days that fail.
    let newest_success = pipeline.runs.automatic_successes().next_back().map(|run| run.due);
    let is_not_backfill = |run: &Run| newest_success.is_none_or(|due| run.due >= due);
    let manual = pipeline.runs.iter().filter(|run| !run.is_automatic() && is_not_backfill(run));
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
    use super::{Pipeline, Run, RunState, Trigger, UnixMillis, count_failed_attempts, count_gaps};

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
    fn failed_runs_are_gaps_only_after_the_newest_run_has_succeeded() {
        let recovered = pipeline(&[('f', 1, 2), ('s', 3, 4), ('f', 5, 6), ('s', 7, 8)]);
        assert_eq!(count_gaps(&recovered, UnixMillis::ZERO), 2);
        assert_eq!(count_gaps(&recovered, UnixMillis::new(1)), 1);
        assert_eq!(count_gaps(&pipeline(&[('f', 1, 2), ('s', 3, 4), ('f', 5, 6)]), UnixMillis::ZERO), 0);
    }
}
