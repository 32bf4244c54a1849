//! The runs that a pipeline owes, and when its clock started (terms 4 to 7).
//!
//! Invariant: at most one repair applies between two automatic successes, so repairs cannot put off a page for ever.

use crate::{Interval, Pipeline, Run, RunState, clock::Stopwatch};
use quorate_types::{Millis, UnixMillis};

/// A summary of the runs that a pipeline owes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Debt {
    /// The due time of the oldest owed run.
    pub oldest_due: UnixMillis,
    /// The ID of that run, or `None` if it was missed.
    pub oldest_run: Option<String>,
    /// When the clock started whose reading is compared with the allowance and the page limit.
    pub clock_start: UnixMillis,
    /// The number of owed runs that have failed.
    pub failed: usize,
    /// The earliest end of a failed run that is owed.
    pub first_failure: Option<UnixMillis>,
    /// The ID of the newest failed run that is owed.
    pub newest_failed_run: Option<String>,
}

impl Debt {
    /// Returns the clock's reading (term 7).
    #[must_use]
    pub fn clock(&self, pipeline: &Pipeline, outages: &[Interval], now: UnixMillis) -> Millis {
        Stopwatch::new(pipeline, outages, now).since(self.clock_start)
    }
}

/// The automatic runs since a pipeline's newest automatic success.
pub(crate) struct Ledger<'a> {
    pipeline: &'a Pipeline,
    period: Millis,
    now: UnixMillis,
    /// The newest automatic success. Only later runs can be owed.
    pub(crate) success: Option<&'a Run>,
    /// The recorded runs that are owed, oldest first.
    owed: Vec<&'a Run>,
    /// The time of the first resume or manual success after a run was lost. It settles the failures before
    /// it.
    pub(crate) repair: Option<UnixMillis>,
}

impl<'a> Ledger<'a> {
    /// Collects the owed runs: the automatic ones since the newest automatic success, except those that a
    /// repair (a resume or a manual success) has settled.
    pub(crate) fn new(pipeline: &'a Pipeline, period: Millis, now: UnixMillis) -> Self {
        let automatic = pipeline.runs.automatic();
        let mut owed = Vec::from_iter(automatic.rev().take_while(|run| run.succeeded_at().is_none()));
        owed.reverse();
        // A missed run is not owed if it was due during a pause, or before the pipeline existed.
        owed.retain(|run| run.state != RunState::Missed || excused_until(pipeline, run.due).is_none());
        let success = pipeline.runs.automatic_successes().next_back();
        let mut ledger = Self { pipeline, period, now, success, owed, repair: None };
        ledger.repair = ledger.find_repair();
        if let Some(repair) = ledger.repair {
            // A repair settles the runs that had failed or been missed by then. Open runs stay owed.
            ledger.owed.retain(|run| lost_at(run).is_none_or(|lost| lost > repair));
        }
        ledger
    }

    /// Returns the time of the first manual success or resume after an owed run failed or was missed.
    fn find_repair(&self) -> Option<UnixMillis> {
        let losses = self.owed.iter().filter_map(|run| lost_at(run));
        let first_loss = losses.chain(self.first_uncreated_run()).min()?;
        // A manual run for a day before the newest success does not show that the later failures are fixed.
        let is_since_success = |run: &&Run| self.success_due().is_none_or(|due| run.due >= due);
        let newer_runs = self.pipeline.runs.iter().rev().take_while(is_since_success);
        let manual_successes = newer_runs.filter(|run| !run.is_automatic()).filter_map(Run::succeeded_at);
        let resumes = self.pipeline.pauses.iter().filter_map(|pause| pause.during.end);
        manual_successes.chain(resumes).filter(|time| (first_loss..=self.now).contains(time)).min()
    }

    fn success_due(&self) -> Option<UnixMillis> {
        self.success.map(|run| run.due)
    }

    /// Returns the first scheduled time, from the newest success or repair on, for which the engine has not
    /// created a run, even if that time is still to come. Times during a pause are skipped. Returns `None`
    /// without a schedule, or while the pipeline stays paused.
    pub(crate) fn first_uncreated_run(&self) -> Option<UnixMillis> {
        let next_due = self.pipeline.next_due?;
        let after_repair = self.repair.map(|repair| repair.plus(Millis::new(1)));
        let mut earliest = self.success_due().unwrap_or_default().max(after_repair.unwrap_or_default());
        loop {
            // Round `earliest` up to the schedule, which is `next_due` plus a whole number of periods.
            let periods = earliest.since(next_due).as_millis().div_ceil(self.period.as_millis());
            let due = next_due.plus(self.period.times(periods));
            match excused_until(self.pipeline, due) {
                None => return Some(due),
                // The pipeline was paused or did not exist at that time, so search again from when that
                // ended.
                Some(Excuse::Until(end)) if end > earliest => earliest = end,
                // The pause has not ended, or the search cannot advance.
                Some(Excuse::Until(_) | Excuse::Lasting) => return None,
            }
        }
    }

    /// Summarizes the owed runs, which are the automatic ones since the newest success, including one that is
    /// due and was never created. Returns `None` if none is owed.
    pub(crate) fn debt(&self) -> Option<Debt> {
        let (oldest_due, oldest_run) = self.oldest_owed()?;
        let created = self.owed.iter().filter(|run| run.state != RunState::Missed);
        // Only a missed run waits from its due time. Others wait from their queueing, because a catch-up
        // creates runs long after they were due.
        let missed_since = oldest_run.is_none().then_some(oldest_due);
        let waiting_since = created.map(|run| run.ready_since()).chain(missed_since).min()?;
        let failures = self.owed.iter().filter(|run| run.failed_at().is_some());
        Some(Debt {
            oldest_due,
            oldest_run: oldest_run.map(|run| run.id.clone()),
            // Time spent waiting for the last successful run to end does not count.
            clock_start: waiting_since.max(self.success.and_then(Run::succeeded_at).unwrap_or_default()),
            failed: failures.clone().count(),
            first_failure: failures.clone().filter_map(|run| run.failed_at()).min(),
            newest_failed_run: failures.clone().next_back().map(|run| run.id.clone()),
        })
    }

    /// Returns the due time of the oldest owed run, with the run itself unless the engine never created it.
    fn oldest_owed(&self) -> Option<(UnixMillis, Option<&Run>)> {
        let uncreated_due = self.first_uncreated_run().filter(|due| *due <= self.now);
        match self.owed.first() {
            Some(run) if uncreated_due.is_none_or(|due| run.due <= due) => {
                let was_created = run.state != RunState::Missed;
                Some((run.due, was_created.then_some(run)))
            }
            Some(_) | None => Some((uncreated_due?, None)),
        }
    }
}

/// Returns when a run failed or was missed.
fn lost_at(run: &Run) -> Option<UnixMillis> {
    match run.state {
        RunState::Failed { ended } => Some(ended),
        RunState::Missed => Some(run.due),
        RunState::Open | RunState::Succeeded { .. } => None,
    }
}

/// How long a pipeline is not expected to run.
enum Excuse {
    Until(UnixMillis),
    Lasting,
}

/// Returns how long the pipeline need not run, if `due` is before its creation or during a pause.
fn excused_until(pipeline: &Pipeline, due: UnixMillis) -> Option<Excuse> {
    if let Some(created) = pipeline.created
        && due < created
    {
        return Some(Excuse::Until(created));
    }
    let pause = pipeline.pause_at(due)?;
    Some(pause.during.end.map_or(Excuse::Lasting, Excuse::Until))
}
