//! How much of a pipeline's history the rule needs, so that a reader can fetch and keep less than all of it.
//!
//! Invariant: neither function changes a verdict. A pipeline that is certainly well is well, and forgotten runs decide nothing.

use crate::{
    Interval, Norms, Pipeline, Run, RunState, Settings, Status,
    debt::Ledger,
    norms::RECENT,
    verdict::{FLAKY_FAILURES, FLAKY_WINDOW, judge_by},
};
use quorate_types::UnixMillis;

/// The number of automatic successes that the allowance needs. Each recent one is timed from the one before.
///
/// Of older runs, a verdict needs only the open ones, with two exceptions. The period needs 20 distinct due times, and
/// several successes can share one. `every` needs the success that ended last, which can be a backfill of any age.
pub const SUCCESSES_NEEDED: usize = RECENT + 1;

/// Returns whether the pipeline has no problem, whatever its older runs are.
///
/// `pipeline` must hold all of its open runs, and all other runs from some due time on.
#[must_use]
pub fn is_certainly_well(
    pipeline: &Pipeline,
    settings: &Settings,
    outages: &[Interval],
    now: UnixMillis,
) -> bool {
    if settings.ignore {
        return true;
    }
    // With too few successes, older runs could add enough failures to make the pipeline flaky.
    let ended = pipeline.runs.automatic().rev().filter(|run| run.ended_at().is_some());
    let successes = ended.take(FLAKY_WINDOW).filter_map(Run::succeeded_at).count();
    let max_successes_if_flaky = FLAKY_WINDOW - FLAKY_FAILURES;
    if successes <= max_successes_if_flaky {
        return false;
    }
    // If the next run is overdue, the verdict depends on the period, which is learned from the older runs.
    // The exception is a run that was due during the current pause, which is not missed.
    let is_in_current_pause = |due| pipeline.pause_at(now).is_some_and(|pause| pause.during.contains(due));
    if pipeline.next_due.is_some_and(|due| due <= now && !is_in_current_pause(due)) {
        return false;
    }
    // A pipeline that is well under the strictest norms is well under any that older runs could teach.
    judge_by(Norms::strictest(settings), pipeline, settings, outages, now).status == Status::Well
}

impl Pipeline {
    /// Removes the runs that no later verdict depends on, unless a person clears, marks or deletes runs.
    pub fn forget_old_runs(&mut self, now: UnixMillis) {
        let period = Norms::learn(&self.runs, &Settings::default()).period;
        // A repair is a resume or a manual success that settles earlier failures.
        let repair = Ledger::new(self, period, now).repair;
        let latest_success = self.runs.iter().filter_map(Run::succeeded_at).max();
        let latest_failure = self.runs.iter().filter_map(Run::failed_at).max();
        let oldest_needed_success =
            self.runs.automatic_successes().nth_back(SUCCESSES_NEEDED - 1).map(|run| run.due);
        // Keep enough automatic runs for both the needed successes and learning the period.
        let keep_automatic_from =
            oldest_needed_success.and_then(|success| Some(success.min(self.oldest_due_for_period()?)));
        // Manual runs count towards the engine's limit of failures in a row.
        let keep_manual_from = self.oldest_due_for_failure_limit();
        let first_due = self.runs.iter().next().map(|run| run.due);
        let since_success = self.runs.automatic().rev().take_while(|run| run.succeeded_at().is_none());
        let oldest_open = since_success.filter(|run| run.state == RunState::Open).map(|run| run.due).min();

        self.runs.retain(|run| {
            // A bound of `None` means that there are too few runs to drop any.
            let keep_from = if run.is_automatic() { keep_automatic_from } else { keep_manual_from };
            let is_recent = keep_from.is_none_or(|from| run.due >= from);
            let is_needed_success = run.succeeded_at().is_some_and(|end| {
                // If an open run succeeds, a later manual success can become the repair.
                let can_become_repair = oldest_open.is_some_and(|due| due <= run.due);
                repair == Some(end) || latest_success == Some(end) || can_become_repair
            });
            // Without a success or an automatic run, time is counted from the oldest run.
            let is_first_sign_of_life = Some(run.due) == first_due && oldest_needed_success.is_none();
            // The engine's own pause is attributed to the latest failure.
            let may_explain_pause =
                self.is_paused_by_engine && run.failed_at().is_some_and(|end| latest_failure == Some(end));
            is_recent
                || is_needed_success
                || is_first_sign_of_life
                || may_explain_pause
                || run.state == RunState::Open
        });
    }

    /// Returns the oldest due time from which the period is learned, or `None` if all are needed.
    fn oldest_due_for_period(&self) -> Option<UnixMillis> {
        let mut dues = Vec::from_iter(self.runs.automatic().map(|run| run.due));
        dues.dedup();
        dues.iter().nth_back(RECENT - 1).copied()
    }

    /// Returns the due time of the oldest ended run that is recent or counts towards the engine's failure
    /// limit, which includes manual runs. Returns `None` if all are needed.
    fn oldest_due_for_failure_limit(&self) -> Option<UnixMillis> {
        let needed = RECENT.max(self.failure_limit.map_or(0, |limit| limit.get().into()));
        let mut ended = self.runs.iter().filter(|run| run.ended_at().is_some());
        ended.nth_back(needed - 1).map(|run| run.due)
    }
}
