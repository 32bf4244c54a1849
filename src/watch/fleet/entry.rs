//! One pipeline of a fleet: its records as far as they have been read, and the verdict on them.
//!
//! It sends no request. Invariant: without a verdict, the pipeline is unknown.

use std::collections::BTreeSet;

use super::{causes::Symptom, read_error::ReadError};
use quorate_engines::{
    facts::Cause,
    reader::{Definition, History, Retention},
};
use quorate_pipelines::{
    Interval, InvalidTag, Override, Pause, Pipeline, Reason, Run, RunState, SentNotice, Settings, Status,
    Verdict, is_certainly_well, judge, replay,
};
use quorate_types::{Millis, UnixMillis};

/// The number of runs above which those that no verdict needs are dropped. It bounds memory, and leaves enough to show.
const MAX_KEPT_RUNS: usize = 120;
/// The longest wait after a history could not be read. A read that fails can cost 20 requests.
const MAX_RETRY_WAIT: Millis = Millis::from_secs(5 * 60);

/// Everything that is known about one pipeline: its listing, its runs, its verdict, and what earlier polls
/// saw.
#[derive(Clone, Debug)]
pub struct Entry {
    pub definition: Definition,
    pub records: Pipeline,
    pub(crate) settings: Settings,
    pub(crate) invalid_tags: Vec<InvalidTag>,
    pub(crate) knowledge: Knowledge,
    /// When the history was last requested, or else when the pipeline was first listed.
    pub(crate) read_at: UnixMillis,
    /// The cause of the problem, or why it could not be read.
    pub(crate) cause: Result<Option<Cause>, ReadError>,
    /// The problem for which the cause was last requested, and when.
    pub(super) cause_read: Option<(Symptom, UnixMillis)>,
    /// The newest successes that were seen earlier. Each counts once the engine has deleted it and all successes before it.
    pub(super) remembered_successes: Vec<Run>,
    /// The oldest failed run that was owed earlier, and the engine's retention at that time.
    pub(super) remembered_failure: Option<(Run, Retention)>,
    /// The due times since the last automatic success whose runs were seen to fail or be missed, if the engine
    /// keeps no record of such runs.
    pub(super) lost_due_times: BTreeSet<UnixMillis>,
    /// The last time at which the pipeline was seen paused, if it has been resumed since.
    last_seen_paused: Option<UnixMillis>,
    /// The due time of a run that the engine had created in advance when the history was read.
    pub(super) planned: Option<UnixMillis>,
    /// Whether the pipeline has changed, and its history must be read to confirm how.
    pub(crate) is_stale: bool,
    /// Whether the last read left out some runs since the newest automatic success, because there were too
    /// many.
    pub(crate) omits_owed_runs: bool,
    /// The runs that were due until then are covered by plans, or are too old for one.
    pub(crate) reruns_after: UnixMillis,
    /// What a policy is doing about its problem, as a sentence.
    pub(crate) remedy: Option<String>,
    /// Its target, while a proposer or a policy that is no remedy has paused it. Such a pause may end by itself.
    pub(crate) paused_target: Option<String>,
    pub(crate) past_notices: Vec<SentNotice>,
    /// The time from which `past_notices` are known, if that is later than was asked for.
    pub(crate) past_cut_at: Option<UnixMillis>,
}

/// How much of a pipeline's history has been read, and the verdict that follows from it.
#[derive(Clone, Debug)]
pub(crate) enum Knowledge {
    /// The pipeline has been listed, but its runs have not been read yet.
    Unread,
    /// `since` is the time of the first failed read in a row.
    Unreadable { error: ReadError, since: UnixMillis },
    /// The newest runs show that the pipeline has no problem. The verdict's norms are not reliable.
    Screened(Verdict),
    /// The history has been read far enough back to learn the norms.
    Read(Verdict),
}

/// How much of a pipeline's history an entry's records hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coverage {
    /// Every run that the verdict depends on.
    Complete,
    NewestRuns,
}

impl Entry {
    pub(super) fn new(definition: Definition, overrides: &[Override], now: UnixMillis) -> Self {
        let (settings, invalid_tags) = Settings::for_pipeline(&definition.labels, overrides);
        let mut entry = Self {
            definition,
            records: Pipeline::default(),
            settings,
            invalid_tags,
            knowledge: Knowledge::Unread,
            read_at: now,
            cause: Ok(None),
            cause_read: None,
            remembered_successes: Vec::new(),
            remembered_failure: None,
            lost_due_times: BTreeSet::new(),
            last_seen_paused: None,
            planned: None,
            is_stale: false,
            omits_owed_runs: false,
            reruns_after: UnixMillis::ZERO,
            remedy: None,
            paused_target: None,
            past_notices: Vec::new(),
            past_cut_at: None,
        };
        if settings.ignore {
            // Its verdict depends on no runs or outages, so it needs no read.
            entry.accept_if_well(Coverage::Complete, &[], now);
        }
        entry
    }

    /// Updates the entry from a newer listing. Any pause or resume happened between the `previous` listing
    /// and `now`.
    pub(super) fn with_listing(
        mut self,
        mut definition: Definition,
        overrides: &[Override],
        previous: UnixMillis,
        now: UnixMillis,
    ) -> Self {
        self.record_pause_change(self.definition.is_paused, definition.is_paused, previous, now);
        definition.record_schedule_change(&self.definition, now);
        // A pause that ended before the oldest run no longer affects the verdict. Without a verdict, older runs
        // may be unread.
        let oldest_run = self.records.runs.iter().next().map(|run| run.due);
        if let Some(oldest_run) = oldest_run
            && self.verdict().is_some()
        {
            self.records.pauses.retain(|pause| pause.during.end.is_none_or(|end| end >= oldest_run));
        }
        (self.settings, self.invalid_tags) = Settings::for_pipeline(&definition.labels, overrides);
        Self { definition, ..self }
    }

    /// Opens or closes a pause. The exact time is unknown, so a pause is taken to last as long as possible:
    /// from the `previous` listing, and until `now`.
    pub(super) fn record_pause_change(
        &mut self,
        was_paused: bool,
        is_paused: bool,
        previous: UnixMillis,
        now: UnixMillis,
    ) {
        match (was_paused, is_paused) {
            (false, true) => self.records.pauses.push(pause_since(previous)),
            (true, false) => {
                self.last_seen_paused = Some(previous);
                for pause in &mut self.records.pauses {
                    pause.during.end.get_or_insert(now);
                }
            }
            (true, true) | (false, false) => {}
        }
    }

    #[must_use]
    pub const fn verdict(&self) -> Option<&Verdict> {
        match &self.knowledge {
            Knowledge::Screened(verdict) | Knowledge::Read(verdict) => Some(verdict),
            Knowledge::Unread | Knowledge::Unreadable { .. } => None,
        }
    }

    #[must_use]
    pub fn status(&self) -> Status {
        self.verdict().map_or(Status::Unknown, |verdict| verdict.status)
    }

    /// Returns since when the records show the worst problem. A failure counts from the start of the clock, as its page will.
    pub(crate) fn problem_start(&self) -> Option<UnixMillis> {
        let verdict = self.verdict()?;
        let dated = verdict.problems.iter().find(|problem| problem.since.is_some())?;
        match &verdict.debt {
            Some(debt) if dated.reason == Reason::Failed => Some(debt.clock_start),
            Some(_) | None => dated.since,
        }
    }

    pub(super) const fn needs_history(&self) -> bool {
        self.verdict().is_none()
    }

    /// Returns whether the creation time is unknown although a verdict may need it. If a pipeline with a
    /// schedule or an `every` setting has never run, its silence is measured from its creation.
    pub(super) const fn needs_creation_time(&self) -> bool {
        self.records.created.is_none()
            && !self.definition.has_creation_time()
            && (self.definition.schedule.is_some() || self.settings.every.is_some())
    }

    /// Judges the runs read so far, and stores the verdict if they prove that the pipeline has no problem.
    /// Returns whether they do.
    pub(super) fn accept_if_well(
        &mut self,
        coverage: Coverage,
        outages: &[Interval],
        now: UnixMillis,
    ) -> bool {
        let is_complete = coverage == Coverage::Complete;
        let records = self.records_with_listing(now);
        let verdict = judge(&records, &self.settings, outages, now);
        let is_well = if is_complete {
            matches!(verdict.status, Status::Well | Status::Manual | Status::Ignored)
        } else {
            is_certainly_well(&records, &self.settings, outages, now)
        };
        if is_well {
            self.records = records;
            // `Screened` marks a verdict whose learned norms, such as the usual period, are unreliable
            // because runs are missing. That includes an ignored pipeline, whose runs are never read.
            self.knowledge = if is_complete && !self.settings.ignore {
                Knowledge::Read(verdict)
            } else {
                Knowledge::Screened(verdict)
            };
        }
        is_well
    }

    /// Judges the records again after a bulk read has changed them, and returns `true` if it has stored the
    /// new verdict. Returns `false`, and keeps the old one, if the pipeline's own history must be read first.
    pub(super) fn rejudge(&mut self, outages: &[Interval], now: UnixMillis) -> bool {
        if self.settings.ignore {
            return self.accept_if_well(Coverage::Complete, outages, now);
        }
        let earlier = match &self.knowledge {
            Knowledge::Read(earlier) => earlier,
            // Only its newest runs were read, which can prove only that it is still well.
            Knowledge::Screened(_) => return self.accept_if_well(Coverage::NewestRuns, outages, now),
            Knowledge::Unread | Knowledge::Unreadable { .. } => return false,
        };
        let records = self.records_with_listing(now);
        let verdict = judge(&records, &self.settings, outages, now);
        // Bulk reads can miss runs, so only the full history may make a verdict worse or add a problem.
        let is_known = |reason| earlier.problems.iter().any(|problem| problem.reason == reason);
        // A worse status sorts first.
        let has_worsened = verdict.status < earlier.status;
        if has_worsened || verdict.problems.iter().any(|problem| !is_known(problem.reason)) {
            return false;
        }
        self.records = records;
        self.knowledge = Knowledge::Read(verdict);
        self.limit_runs(now);
        true
    }

    /// Replaces the runs with a fresh history, and judges them. With `since`, it also estimates the notices
    /// that would have been sent from that time.
    pub(super) fn with_history(
        mut self,
        history: History,
        since: Option<UnixMillis>,
        outages: &[Interval],
        now: UnixMillis,
    ) -> Self {
        let mut observed = std::mem::replace(&mut self.records.runs, history.runs);
        // After a restart, only the remembered runs are left.
        let remembered_failure = self.remembered_failure.iter().map(|(run, _)| run);
        for run in self.remembered_successes.iter().chain(remembered_failure) {
            observed.insert(run.clone());
        }
        Definition::identify_deleted_success(&mut self.records.runs, &observed);
        self.add_deleted_runs(history.omits_owed_runs);
        self.planned = history.planned;
        self.is_stale = false;
        self.records = self.records_with_listing(now);
        self.knowledge = Knowledge::Read(judge(&self.records, &self.settings, outages, now));
        self.read_at = now;
        self.omits_owed_runs = history.omits_owed_runs;
        self.past_cut_at = history.period_cut_at;
        // A history that was cut short can be replayed only from the cut.
        if let Some(since) = history.period_cut_at.or(since) {
            self.past_notices = replay(&self.records, &self.settings, since, now);
        }
        self.limit_runs(now);
        self
    }

    /// Adds the remembered runs that the engine has since deleted because of their age. `omits_owed_runs`
    /// means that the history was cut short before the first run after the last success.
    fn add_deleted_runs(&mut self, omits_owed_runs: bool) {
        self.add_deleted_failure(omits_owed_runs);
        self.add_deleted_successes();
    }

    /// Adds the remembered failure if no success has followed it, and it is missing only because it has
    /// expired or `is_history_cut_short`. A failed run that a person has deleted no longer counts.
    fn add_deleted_failure(&mut self, is_history_cut_short: bool) {
        let Some((failure, retention_then)) = &self.remembered_failure else { return };
        let runs = &mut self.records.runs;
        let has_later_success = runs.automatic_successes().any(|run| run.due >= failure.due);
        let is_still_listed = runs.iter().any(|run| run.id == failure.id);
        if has_later_success || is_still_listed {
            return;
        }
        let has_expired = match retention_then {
            // The engine deletes no failure that still matters.
            Retention::Sufficient => false,
            // The engine deletes the oldest runs first, so all remaining ones must be newer.
            Retention::Days => runs.iter().all(|run| run.due > failure.due),
            // The engine deletes any run, but counts successes. An equal count shows that none has followed.
            Retention::Brief { .. } => *retention_then == self.definition.retention,
        };
        if has_expired || is_history_cut_short {
            runs.insert(failure.clone());
        }
    }

    /// Adds each remembered success that the engine has since deleted because of its age.
    fn add_deleted_successes(&mut self) {
        let runs = &mut self.records.runs;
        let oldest_success = runs.iter().find(|run| run.succeeded_at().is_some()).map(|run| run.due);
        let deletes_any_run = matches!(self.definition.retention, Retention::Brief { .. });
        for success in &self.remembered_successes {
            // Unless the engine can delete any run, it deletes the oldest first. An expired success is then
            // older than all that remain.
            let has_expired = deletes_any_run || oldest_success.is_none_or(|oldest| success.due < oldest);
            let is_real_record = |run: &Run| run.due == success.due && Definition::can_show(&run.id);
            if has_expired && !runs.iter().any(is_real_record) {
                // The observed success replaces any run that the reader inferred from the missing record.
                runs.retain(|run| run.due != success.due);
                runs.insert(success.clone());
            }
        }
    }

    /// Returns a sort key for reading histories, in which the lowest comes first.
    ///
    /// A pipeline ranks by its verdict, or by the status that its newest listing suggests if that is worse.
    /// Those that may start to page come first, because a read must confirm a page. One that already pages
    /// ranks with the warnings. `Status` sorts the worst first, so `<` means "worse than". Within one rank,
    /// the pipeline that was read longest ago comes first.
    pub(super) fn rank_for_reading(&self, outages: &[Interval], now: UnixMillis) -> (Status, UnixMillis) {
        let unconfirmed_status = judge(&self.records_with_listing(now), &self.settings, outages, now).status;
        let urgency = if unconfirmed_status < self.status() {
            unconfirmed_status
        } else {
            self.status().max(Status::Warning)
        };
        (urgency, self.read_at)
    }

    pub(super) fn mark_unreadable(&mut self, error: ReadError, now: UnixMillis) {
        self.knowledge = Knowledge::Unreadable { error, since: self.unreadable_since().unwrap_or(now) };
        self.read_at = now;
    }

    pub(crate) const fn unreadable_since(&self) -> Option<UnixMillis> {
        if let Knowledge::Unreadable { since, .. } = self.knowledge { Some(since) } else { None }
    }

    /// Returns when the history may be read again. After failures, the wait doubles.
    pub(super) fn next_attempt_at(&self) -> UnixMillis {
        let after_wait = |since| self.read_at.plus(self.read_at.since(since).min(MAX_RETRY_WAIT));
        self.unreadable_since().map_or(UnixMillis::ZERO, after_wait)
    }

    /// Returns whether a retry was due in the poll at `listed_at`, and that poll did not reach it.
    pub(crate) fn awaits_retry(&self, listed_at: UnixMillis) -> bool {
        self.read_at < listed_at && self.next_attempt_at() <= listed_at
    }

    /// Returns whether the pipeline's only problem may be that the scheduler has not yet created a due run.
    pub(super) fn may_await_scheduler(&self) -> bool {
        // The debt describes the runs since the last success. Its oldest one has no ID if it was never
        // created.
        let debt = self.verdict().and_then(|verdict| verdict.debt.as_ref());
        let has_uncreated_run = debt.is_some_and(|debt| debt.oldest_run.is_none());
        let has_problem = matches!(self.status(), Status::Page | Status::Warning);
        let has_other_explanation = self.definition.load_error.is_some()
            || self.definition.blocking_run(&self.records.runs).is_some();
        let is_scheduled = self.definition.next_run().is_some();
        has_problem && is_scheduled && has_uncreated_run && !has_other_explanation
    }

    /// Returns the run that the worst problem with a run is about.
    pub(crate) fn run_to_inspect(&self) -> Option<&Run> {
        let id = self.verdict()?.problems.iter().find_map(|problem| problem.run.as_ref())?;
        self.records.runs.iter().rfind(|run| run.id == *id)
    }

    /// Returns a copy of the records, completed with the schedule and the pause state of the latest listing.
    fn records_with_listing(&self, now: UnixMillis) -> Pipeline {
        let mut records = self.records.clone();
        if let Some(seen_paused) = self.last_seen_paused {
            date_resume(&mut records, seen_paused);
        }
        self.definition.describe(&mut records, self.planned, now);
        self.definition.restore_lost_runs(&mut records.runs, &self.lost_due_times);
        let has_open_pause = records.pauses.iter().any(|pause| pause.during.end.is_none());
        if self.definition.is_paused && !has_open_pause {
            // The pause began before the first listing, at an unknown time after the last automatic run.
            let newest = records.runs.automatic().next_back();
            records.pauses.push(pause_since(newest.map_or(UnixMillis::ZERO, |run| run.due).min(now)));
        }
        records
    }

    /// Drops the runs that no verdict needs, once there are more than [`MAX_KEPT_RUNS`].
    fn limit_runs(&mut self, now: UnixMillis) {
        if self.records.runs.iter().len() > MAX_KEPT_RUNS {
            self.records.forget_old_runs(now);
        }
    }
}

/// Moves the end of a pause back from the poll that noticed the resume to the first run that the engine
/// started after it. Otherwise the resume would come after that run, and excuse its failure. `seen_paused` is
/// the last poll at which the pipeline was still paused.
///
/// For example, a poll at 10:00 sees a pause. A person resumes at 10:00:10, and a run starts at 10:00:15 and
/// fails at once. The poll at 10:01 notices the resume. The rule treats a resume as a repair of earlier
/// failures, so the pause must end at 10:00:15 and not at 10:01.
fn date_resume(records: &mut Pipeline, seen_paused: UnixMillis) {
    let started_by_engine =
        records.runs.iter().filter(|run| run.is_self_started() && run.state != RunState::Missed);
    let start_times = started_by_engine.map(|run| run.queued.max(run.due));
    let Some(first_start) = start_times.filter(|start| *start > seen_paused).min() else { return };
    for pause in records.pauses.iter_mut().filter(|pause| pause.during.start <= seen_paused) {
        if let Some(end) = &mut pause.during.end {
            *end = first_start.min(*end);
        }
    }
}

const fn pause_since(start: UnixMillis) -> Pause {
    Pause { during: Interval { start, end: None }, is_by_quorate: false }
}
