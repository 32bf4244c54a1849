//! The verdict on one pipeline at one time: the table under "Verdict" in spec/pipelines.md.
//!
//! It remembers nothing, so [`Alerts`](crate::Alerts) keeps a page open. Invariant: problems are listed worst first.

use serde::{Deserialize, Serialize};

use crate::{
    DAY, Debt, Interval, Norms, Pause, Pipeline, Run, RunState, Settings, Trigger, clock::Stopwatch,
    debt::Ledger,
};
use quorate_types::{Millis, UnixMillis};

/// A pipeline is flaky if this many of its last [`FLAKY_WINDOW`] runs failed.
pub(crate) const FLAKY_FAILURES: usize = 6;
pub(crate) const FLAKY_WINDOW: usize = 10;
const IDLE_PERIODS: u64 = 3;
/// The shortest idle time. It is longer than a weekend with a holiday.
const MIN_IDLE: Millis = DAY.times(4);
/// A next run that is further ahead than this is taken for a mistyped date.
const MAX_SCHEDULED_AHEAD: Millis = DAY.times(365);

/// The result of judging one pipeline's records at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub status: Status,
    pub problems: Vec<Problem>,
    pub is_paused: bool,
    pub norms: Norms,
    pub debt: Option<Debt>,
    /// When the pipeline will page, if its records stay as they are. It is `None` if it pages already, if
    /// counted time stands still, or if it owes nothing and has no `every`.
    pub pages_at: Option<UnixMillis>,
    /// The next time at which the verdict can change while the records stay as they are.
    pub changes_at: Option<UnixMillis>,
    pub(crate) progress: Progress,
}

impl Verdict {
    /// Returns the time of the repair that has put off the page, if there is one.
    #[must_use]
    pub const fn repaired_at(&self) -> Option<UnixMillis> {
        self.progress.repair
    }
}

/// The events that end a page: the newest automatic success, and the repair since then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The due time and the ID, because several runs can be due at once.
    pub(crate) success: Option<(UnixMillis, String)>,
    pub(crate) repair: Option<UnixMillis>,
}

/// A pipeline's state in one word. The worst sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    Page,
    Warning,
    /// The records that the verdict needs are not available.
    Unknown,
    Well,
    /// Not judged, because only people and scripts start it.
    Manual,
    /// Not judged, because of the setting `ignore`.
    Ignored,
}

/// One reason why a pipeline is not well.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub reason: Reason,
    /// The time from which the records show the problem. A load error has none.
    pub since: Option<UnixMillis>,
    /// The ID of the run to look at first.
    pub run: Option<String>,
}

/// A row of the table under "Verdict" in spec/pipelines.md. The worst sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    Overdue,
    PastDeadline,
    NoSuccess,
    PausedByQuorate,
    FailureLimit,
    NotLoading,
    Failed,
    Late,
    Stuck,
    Flaky,
    Idle,
}

impl Reason {
    #[must_use]
    pub const fn status(self) -> Status {
        match self {
            Self::Overdue
            | Self::PastDeadline
            | Self::NoSuccess
            | Self::PausedByQuorate
            | Self::FailureLimit => Status::Page,
            Self::NotLoading | Self::Failed | Self::Late | Self::Stuck | Self::Flaky | Self::Idle => {
                Status::Warning
            }
        }
    }
}

/// Applies the rule to a pipeline's records.
#[must_use]
pub fn judge(pipeline: &Pipeline, settings: &Settings, outages: &[Interval], now: UnixMillis) -> Verdict {
    judge_by(Norms::learn(&pipeline.runs, settings), pipeline, settings, outages, now)
}

/// Like [`judge`], with the given norms instead of those learned from the runs.
pub(crate) fn judge_by(
    norms: Norms,
    pipeline: &Pipeline,
    settings: &Settings,
    outages: &[Interval],
    now: UnixMillis,
) -> Verdict {
    let ledger = Ledger::new(pipeline, norms.period, now);
    let pause = pipeline.pause_at(now);
    let verdict = Verdict {
        status: Status::Well,
        problems: Vec::new(),
        is_paused: pause.is_some(),
        norms,
        debt: None,
        pages_at: None,
        changes_at: None,
        progress: Progress {
            success: ledger.success.map(|run| (run.due, run.id.clone())),
            repair: ledger.repair,
        },
    };
    if settings.ignore {
        return Verdict { status: Status::Ignored, ..verdict };
    }
    // A pipeline that another one starts needs no trigger. Only the newest automatic run decides this: runs
    // of a schedule that was since removed do not count, because no later run could make up for them.
    let is_child = pipeline.runs.automatic().next_back().is_some_and(|run| run.trigger == Trigger::Pipeline);
    let runs_by_itself = pipeline.has_own_trigger || is_child;
    // Nothing is expected of a manually started pipeline, unless `every` asks for regular successes.
    if !runs_by_itself && settings.every.is_none() {
        return Verdict { status: Status::Manual, ..verdict };
    }
    let stopwatch = Stopwatch::new(pipeline, outages, now);
    let mut checks = Checks { pipeline, settings, stopwatch, now, verdict };
    if runs_by_itself {
        checks.check_debt(&ledger);
        checks.check_stuck_runs(&ledger);
        checks.check_flakiness();
    }
    if let Some(pause) = pause {
        checks.check_pause(pause);
    } else {
        // These apply only while the pipeline is expected to run.
        checks.check_load_error();
        checks.check_every();
        if runs_by_itself {
            checks.check_idleness();
        }
    }
    if runs_by_itself {
        checks.expect_next_run(&ledger);
    }
    checks.finish()
}

/// A verdict in the making.
struct Checks<'a> {
    pipeline: &'a Pipeline,
    settings: &'a Settings,
    stopwatch: Stopwatch,
    now: UnixMillis,
    verdict: Verdict,
}

impl Checks<'_> {
    /// Reports the problems of the owed runs, which are the automatic runs since the last success.
    fn check_debt(&mut self, ledger: &Ledger<'_>) {
        let Some(debt) = ledger.debt() else { return };
        let Norms { allowance, page_limit, .. } = self.verdict.norms;
        let run = debt.newest_failed_run.as_deref().or(debt.oldest_run.as_deref());
        // Owed runs page only while the pipeline is unpaused. A deadline replaces the learned limit.
        if !self.verdict.is_paused {
            match self.settings.deadline {
                Some(deadline) => self.check_limit(Reason::PastDeadline, debt.oldest_due, deadline, run),
                None => self.check_limit(Reason::Overdue, debt.clock_start, page_limit, run),
            }
        }
        if debt.first_failure.is_some() {
            self.report(Reason::Failed, debt.first_failure, run);
        }
        self.check_limit(Reason::Late, debt.clock_start, allowance, run);
        self.verdict.debt = Some(debt);
    }

    /// Checks the open runs that a newer success has overtaken. The clock covers all other open runs.
    fn check_stuck_runs(&mut self, ledger: &Ledger<'_>) {
        let Some(success) = ledger.success else { return };
        let overtaken = self.pipeline.runs.automatic().take_while(|run| run.order() < success.order());
        let longest = overtaken.filter(|run| run.state == RunState::Open).min_by_key(|run| run.ready_since());
        if let Some(run) = longest {
            self.check_limit(Reason::Stuck, run.ready_since(), self.verdict.norms.allowance, Some(&run.id));
        }
    }

    /// Reports the pipeline as flaky if at least [`FLAKY_FAILURES`] of its last [`FLAKY_WINDOW`] ended
    /// automatic runs have failed.
    fn check_flakiness(&mut self) {
        let ended = self.pipeline.runs.automatic().rev().filter(|run| run.ended_at().is_some());
        let failures = Vec::from_iter(ended.take(FLAKY_WINDOW).filter(|run| run.failed_at().is_some()));
        if failures.len() >= FLAKY_FAILURES {
            self.report_failures(Reason::Flaky, &failures);
        }
    }

    /// Reports a pause that needs a person: one made by quorate, or by the engine after failures.
    fn check_pause(&mut self, pause: &Pause) {
        let is_ours = |other: &&Pause| other.is_by_quorate && other.during.contains(self.now);
        if let Some(ours) = self.pipeline.pauses.iter().find(is_ours) {
            self.report(Reason::PausedByQuorate, Some(ours.during.start), None);
        }
        // The verdict changes when the pause ends.
        self.expect_change(pause.during.end);
        if self.pipeline.is_paused_by_engine {
            // No run can end this page, because only a resume lets the pipeline run again.
            let failure = self.pipeline.failure_behind(pause);
            self.report_failures(Reason::FailureLimit, failure.as_slice());
            return;
        }
        // The engine pauses a pipeline once its last `limit` runs, manual ones included, have all failed.
        let Some(limit) = self.pipeline.failure_limit.map(|limit| usize::from(limit.get())) else { return };
        let ended = self.pipeline.runs.iter().rev().filter(|run| run.ended_at().is_some());
        let failures = Vec::from_iter(ended.take(limit).filter(|run| run.failed_at().is_some()));
        if failures.len() == limit {
            self.report_failures(Reason::FailureLimit, &failures);
        }
    }

    fn check_load_error(&mut self) {
        if self.pipeline.has_load_error {
            self.report(Reason::NotLoading, None, None);
        }
    }

    /// Applies the setting `every`, which limits the time without a success. A manual success counts too.
    fn check_every(&mut self) {
        let Some(every) = self.settings.every else { return };
        let latest_success = self.pipeline.runs.iter().filter_map(Run::succeeded_at).max();
        self.check_silence(Reason::NoSuccess, latest_success, every);
    }

    /// Reports a pipeline that has not been started for a long time, and has no run scheduled within a year.
    fn check_idleness(&mut self) {
        if let Some(next_due) = self.pipeline.next_due {
            let within_a_year_from = next_due.minus(MAX_SCHEDULED_AHEAD);
            if within_a_year_from <= self.now {
                return;
            }
            // The pipeline stops counting as idle once its next run is less than a year away.
            self.expect_change(Some(within_a_year_from));
        }
        // Count from the queueing, not the due time: a catch-up's runs were due long ago, and some engines
        // report no next due time while one is open.
        let last_queued = self.pipeline.runs.automatic().next_back().map(Run::ready_since);
        let limit = self.verdict.norms.period.times(IDLE_PERIODS).max(MIN_IDLE);
        self.check_silence(Reason::Idle, last_queued, limit);
    }

    /// Checks the time since the `last` event of some kind, which may never have happened.
    fn check_silence(&mut self, reason: Reason, last: Option<UnixMillis>, limit: Millis) {
        match last.or(self.pipeline.first_sign_of_life()) {
            Some(since) => self.check_limit(reason, since, limit, None),
            None => self.verdict.status = Status::Unknown,
        }
    }

    /// Accounts for the next scheduled run, which is missed if the records stay as they are.
    fn expect_next_run(&mut self, ledger: &Ledger<'_>) {
        let Some(due) = ledger.first_uncreated_run().filter(|due| *due > self.now) else { return };
        self.expect_change(Some(due));
        let limit = self.settings.deadline.unwrap_or(self.verdict.norms.page_limit);
        if let Some(reached_at) = self.stopwatch.reaches(due, limit) {
            self.verdict.pages_at = self.verdict.pages_at.map(|at| at.min(reached_at));
        }
    }

    /// Reports `reason` if `limit` has passed since `since`, not counting pauses and outages. Otherwise
    /// records when that will happen. `run` is the ID of the run that the problem is about.
    fn check_limit(&mut self, reason: Reason, since: UnixMillis, limit: Millis, run: Option<&str>) {
        if self.stopwatch.since(since) >= limit {
            self.report(reason, Some(since), run);
            return;
        }
        let reached_at = self.stopwatch.reaches(since, limit);
        self.expect_change(reached_at);
        if reason.status() == Status::Page {
            // Keep the earliest time at which any limit will page.
            self.verdict.pages_at = self.verdict.pages_at.into_iter().chain(reached_at).min();
        }
    }

    /// Records that the verdict may change at `at`. The earliest time in the future becomes `changes_at`.
    fn expect_change(&mut self, at: Option<UnixMillis>) {
        let ahead = at.filter(|at| *at > self.now);
        self.verdict.changes_at = self.verdict.changes_at.into_iter().chain(ahead).min();
    }

    /// Reports a problem that dates from the earliest of these failures, and points to the newest.
    fn report_failures(&mut self, reason: Reason, newest_first: &[&Run]) {
        let since = newest_first.iter().filter_map(|run| run.failed_at()).min();
        self.report(reason, since, newest_first.first().map(|run| run.id.as_str()));
    }

    fn report(&mut self, reason: Reason, since: Option<UnixMillis>, run: Option<&str>) {
        self.verdict.problems.push(Problem { reason, since, run: run.map(str::to_owned) });
    }

    /// Sorts the problems, worst first, and takes the status from the worst.
    fn finish(self) -> Verdict {
        let mut verdict = self.verdict;
        verdict.problems.sort_by_key(|problem| problem.reason);
        if let Some(worst) = verdict.problems.first() {
            verdict.status = worst.reason.status();
        }
        if verdict.status == Status::Page {
            // `pages_at` is a forecast, and the pipeline pages already.
            verdict.pages_at = None;
        }
        verdict
    }
}
