//! What an engine's list says about one pipeline, and the due times and missed runs that follow from it.
//!
//! Invariant: describing the same records twice changes nothing, so it can follow every poll.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU16,
};

use serde::{Deserialize, Serialize};

use super::{
    opaque_schedule::OpaqueSchedule,
    timetable::{Timetable, due_times_after, first_due_after},
};
use crate::{
    airflow::reader::find_next_due,
    facts::{Cause, LoadError, bounded_text},
};
use quorate_pipelines::{Labels, Pipeline, Run, RunState, Runs, Trigger};
use quorate_types::{Digest, Millis, UnixMillis, Utc};

/// The most owners or tags to keep for one pipeline.
const MAX_LABELS: usize = 100;
/// The missed runs to report after each event that can restart the clock. They are enough to learn the period.
const MISSED_RUNS: usize = 20;
/// The start of the IDs of runs that were due and have no record.
const MISSED_PREFIX: &str = "missed ";
/// The ID of the failed run that stands for a failing schedule or sensor.
const TRIGGER_RUN: &str = "trigger failure";
/// The IDs of runs that the engine has deleted, and whose outcome follows from other fields.
pub(super) const DELETED_SUCCESS: &str = "last-success";
pub(super) const DELETED_FAILURE: &str = "last-failure";

/// What an engine's list of pipelines shows about one of them, in a form that is the same for all engines.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Definition {
    pub id: String,
    pub labels: Labels,
    pub is_paused: bool,
    /// The schedule or the events, in the engine's words.
    pub schedule: Option<String>,
    /// The code that defines the pipeline, if the engine stops listing the pipeline while that does not load.
    pub source: Option<String>,
    pub load_error: Option<LoadError>,
    pub retention: Retention,
    /// Set while the schedule or sensor itself fails, so that it cannot start runs.
    pub(crate) trigger_failure: Option<TriggerFailure>,
    /// The time of the newest attempt in `trigger_failure`, if the engine records each attempt as a tick.
    pub(crate) newest_failed_tick: Option<UnixMillis>,
    /// When the pipeline was created in the engine, if the list shows that.
    pub(crate) created: Option<UnixMillis>,
    /// When it may have been resumed or given a new schedule. That excuses earlier gaps, but only at first sight, because a
    /// watcher sees later pauses and schedules itself.
    pub(crate) changed: Option<UnixMillis>,
    /// When a watcher last saw the schedule change. No missed run is inferred from before then.
    pub(crate) rescheduled_at: Option<UnixMillis>,
    /// A digest of the fields whose change can cancel a named due time, if `schedule` does not show them all.
    pub(crate) revision: Option<Digest>,
    /// The due time that the engine named before the current one, if a change may have cancelled it.
    pub(crate) cancelled_due: Option<UnixMillis>,
    /// The few due times that the engine names after the next one.
    #[serde(default)]
    pub(crate) later_due_times: Vec<UnixMillis>,
    /// The `later_due_times` of the previous listing, unless the schedule has changed since.
    #[serde(skip)]
    pub(crate) announced_due_times: Vec<UnixMillis>,
    /// The number of open runs at which the engine creates no further scheduled run.
    pub(crate) max_active_runs: Option<usize>,
    /// The number of failures in a row after which the engine pauses the pipeline by itself. Readers for Temporal and
    /// Argo set it, to 1, only once the engine has done so.
    pub(crate) failure_limit: Option<NonZeroU16>,
    /// Whether the engine reports that it has paused the pipeline itself, because a run failed. Argo gives no reason,
    /// and can also stop a pipeline after a success.
    #[serde(default)]
    pub(crate) is_paused_by_engine: bool,
    pub(crate) due_times: DueTimes,
    /// The active schedules that have no timetable in [`DueTimes::SinceLastRun`].
    #[serde(skip)]
    pub(crate) opaque_schedules: Vec<OpaqueSchedule>,
    /// The seconds of a minute at which it can be due, for an engine that does not mark manual runs.
    #[serde(skip)]
    pub(crate) due_seconds: BTreeSet<u8>,
    /// All runs, if the engine keeps so few that they are listed with the pipelines.
    #[serde(skip)]
    pub(crate) listed_runs: Option<ListedRuns>,
}

/// Whether an engine can delete a failed run that the pipeline still owes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Retention {
    /// It cannot, or other fields show the failure.
    #[default]
    Sufficient,
    /// It deletes the oldest runs after a day or more.
    Days,
    /// It can delete any run as soon as it ends, but counts the successes.
    Brief { successes: u64 },
}

/// The time from which every attempt of a schedule or sensor to start a run has failed, and the newest error.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TriggerFailure {
    pub(crate) since: UnixMillis,
    pub(crate) error: String,
}

/// What is known about the times at which a pipeline is due.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DueTimes {
    /// No due time is known, as for a pipeline that a sensor starts. It cannot miss a run.
    #[default]
    Unknown,
    /// The engine names the next time. One that has passed without a run stays owed.
    Named(UnixMillis),
    /// Airflow names the next time, and moves it forward while it creates no run.
    Moving(UnixMillis),
    /// The engine keeps its runs, so earlier gaps were deliberate. Nothing is owed up to `after`.
    SinceLastRun { timetables: Vec<Timetable>, after: UnixMillis },
    /// The engine deletes failed runs, so every time after `after` and the newest success is owed.
    SinceLastSuccess { timetables: Vec<Timetable>, after: UnixMillis },
    /// The schedule cannot be evaluated, and the engine keeps too few runs to do without it.
    Unreadable,
}

/// The runs of one pipeline, from an engine that lists them together with the pipelines.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListedRuns {
    pub(crate) runs: Runs,
    /// The engine's account of each run that has one, by the run's ID.
    pub(crate) causes: BTreeMap<String, Cause>,
    /// Whether the newest run has been deleted, and nothing shows how it ended.
    pub(crate) lacks_last_outcome: bool,
}

impl ListedRuns {
    /// Adds a run that was started, and has been deleted without a success.
    pub(super) fn add_deleted_failure(&mut self, due: UnixMillis) {
        let id = DELETED_FAILURE.to_owned();
        let summary = "the newest run has been deleted or replaced without a success".to_owned();
        self.causes.insert(id.clone(), Cause::Reported { summary, error: None });
        self.runs.insert(Run {
            id,
            trigger: Trigger::Schedule,
            due,
            queued: due,
            state: RunState::Failed { ended: due },
        });
    }
}

impl Definition {
    /// Completes `records`, a pipeline's history, from this definition. It sets the settings and the next due
    /// time, and adds placeholder runs for missed times and for a failing trigger. The runs in `records` must
    /// have been read after the definition. `planned` is the due time of a run that the engine has created in
    /// advance.
    pub fn describe(&self, records: &mut Pipeline, planned: Option<UnixMillis>, now: UnixMillis) {
        records.has_own_trigger = self.schedule.is_some();
        records.failure_limit = self.failure_limit;
        records.is_paused_by_engine = self.is_paused_by_engine;
        records.has_load_error = self.load_error.is_some();
        // Keep the first creation time where missed runs are inferred: a deploy can recreate the object, and
        // that must not excuse the runs that it has missed.
        records.created = if self.infers_missed_runs() {
            records.created.or(self.changed.max(self.created))
        } else {
            records.created.max(self.created)
        };
        // Remove the placeholders of an earlier call.
        records.runs.retain(|run| Self::is_recorded(&run.id));
        records.next_due = self.account_for_due_times(records, planned, now);
        if let Some(TriggerFailure { since, .. }) = self.trigger_failure {
            let run = self.represent_trigger_failure(records, since, now);
            records.runs.insert(run);
        }
    }

    /// Builds a placeholder failed run for a schedule or sensor that has been failing from `since` on. The
    /// rule in spec/pipelines.md judges only runs, and a failing trigger may create none.
    ///
    /// The run's times are chosen so that the rule holds it against the pipeline. Three parts of the rule
    /// matter:
    ///
    /// - A run is owed only if it comes after the newest automatic success, by due time and then by ID.
    /// - The clock that leads to a page starts when the oldest owed run was queued, which here is `due`.
    /// - A repair (a resume or a manual success) settles only the failed runs that had ended by then.
    fn represent_trigger_failure(&self, records: &Pipeline, since: UnixMillis, now: UnixMillis) -> Run {
        let mut due = since;
        // A Dagster tick (one evaluation of the trigger) can start runs and then fail. Their success must not
        // hide the failure, so this run must come after the newest success. The same due time is enough,
        // because this run's ID sorts after Dagster's hexadecimal ones. A later time would add a gap between
        // due times, from which the rule would learn a wrong period.
        if self.newest_failed_tick.is_some()
            && let Some(success) = records.runs.automatic_successes().next_back()
        {
            due = due.max(success.due);
        }
        let first_repair = list_repairs(records).filter(|time| *time >= due).min();
        // Only Dagster has ticks. Its schedules have due times, and try again only at the next one. Its
        // sensors have none, and try again all the time.
        let waits_for_next_due_time = matches!(self.due_times, DueTimes::SinceLastRun { .. });
        let ended = match (first_repair, self.newest_failed_tick) {
            // There is no repair to keep clear of, so the failure dates from its start.
            (None, _) => due,
            // The schedule has not been tried since the repair. If an hourly one failed at 10:00 and was
            // resumed at 10:20, it counts as repaired until the tick at 11:00 fails too.
            (Some(repair), Some(tick)) if waits_for_next_due_time && tick <= repair => tick.max(due),
            // The failure counts as current. An end in the future keeps every repair so far from settling it.
            (Some(_), _) => now.plus(Millis::new(1)),
        };
        let state = RunState::Failed { ended };
        Run { id: TRIGGER_RUN.to_owned(), trigger: Trigger::Event, due, queued: due, state }
    }

    /// Records whether the schedule has changed since the `earlier` listing of this pipeline, and whether that
    /// may have cancelled the due time that the engine named then.
    pub fn record_schedule_change(&mut self, earlier: &Self, now: UnixMillis) {
        let has_changed = self.schedule != earlier.schedule || self.revision != earlier.revision;
        self.rescheduled_at = if has_changed { Some(now) } else { earlier.rescheduled_at };
        self.announced_due_times = if has_changed { Vec::new() } else { earlier.later_due_times.clone() };
        // Changes never excuse two passed times in a row, or frequent deploys could prevent a page for ever.
        let has_excused_previous =
            earlier.cancelled_due.is_some_and(|due| Some(due) <= earlier.rescheduled_at);
        self.cancelled_due = if self.named_due() == earlier.named_due() {
            earlier.cancelled_due
        } else if has_changed && !has_excused_previous {
            earlier.named_due()
        } else {
            None
        };
    }

    /// Replaces the success that a reader has inferred in `runs` with the run that it really was, if the
    /// `observed` runs of earlier reads show that. The later runs that the inference had covered are owed again.
    ///
    /// For example, a CronJob's run of 01:00 succeeds at 02:10, and its run of 02:00 fails. Once both Jobs are
    /// deleted, only the time 02:10 remains, which looks like a success of 02:00.
    pub fn identify_deleted_success(runs: &mut Runs, observed: &Runs) {
        let Some(inferred) = runs.iter().find(|run| run.id == DELETED_SUCCESS).cloned() else { return };
        let Some(success) = find_observed_run(&inferred, runs, observed) else { return };
        // The rule would count a manual success as a repair, but the runs before it are no longer known.
        if !success.is_automatic() {
            return;
        }
        runs.retain(|run| run.id != DELETED_SUCCESS);
        runs.insert(Run { state: inferred.state, ..success.clone() });
        for run in observed.automatic().filter(|run| success.due < run.due && run.due <= inferred.due) {
            if runs.automatic().any(|listed| listed.due == run.due) {
                continue;
            }
            match run.state {
                RunState::Failed { .. } => runs.insert(run.clone()),
                // It is gone, and its success would have been the newest.
                RunState::Open => {
                    runs.insert(Run { state: RunState::Failed { ended: run.queued }, ..run.clone() });
                }
                RunState::Succeeded { .. } | RunState::Missed => {}
            }
        }
    }

    /// Adds a missed run for each of the `lost` due times, unless it has a record or an automatic run may have
    /// succeeded since. `lost` has the due times of the runs that a watcher saw fail or be missed.
    ///
    /// Call it after [`Self::describe`], which cannot infer these runs once the schedule has changed, or manual
    /// successes have displaced the automatic ones.
    ///
    /// For example, a CronJob failed at 02:00, and Kubernetes has deleted the Job. Its schedule then moves to
    /// 03:00, so nothing in the cluster shows that 02:00 was due. The watcher's memory keeps that run owed.
    pub fn restore_lost_runs(&self, runs: &mut Runs, lost: &BTreeSet<UnixMillis>) {
        let DueTimes::SinceLastSuccess { after, .. } = self.due_times else { return };
        // Runs that were due before the last automatic success no longer matter. Use its end, because the due
        // time of a deleted success is only an estimate from today's schedule.
        let mut settled_until = runs.automatic().filter_map(Run::succeeded_at).max().unwrap_or_default();
        // Nor do runs up to `after` matter, because a deleted one among them may have succeeded. The
        // exception is an `after` that comes from a manual success: otherwise each manual run would count as
        // a new repair.
        let is_set_by_manual_run = runs.iter().any(|run| !run.is_automatic() && run.due == after);
        if !is_set_by_manual_run {
            settled_until = settled_until.max(after);
        }
        for due in lost.iter().filter(|due| **due > settled_until) {
            add_missed_run(runs, *due);
        }
    }

    /// Returns when the next run is due, which is in the past if it is overdue. `planned` is the due time of
    /// a run that the engine has created in advance, and `records.next_due` is the previous poll's result.
    /// For an engine that deletes failed runs, it adds a missed run to `records` for each past due time
    /// without a record, and returns a future time.
    fn account_for_due_times(
        &self,
        records: &mut Pipeline,
        planned: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        let last_due = records.runs.iter().rfind(|run| run.trigger == Trigger::Schedule).map(|run| run.due);
        // An engine may still report a time for which it has already created the run. The next time is then
        // unknown.
        let unless_created = |due: UnixMillis| last_due.is_none_or(|last_due| due > last_due).then_some(due);
        match &self.due_times {
            DueTimes::Unknown | DueTimes::Unreadable => None,
            DueTimes::Named(next) => {
                // The engine moves on from a time that it has missed, so check those that it named earlier.
                let mut named_earlier = records.next_due.iter().chain(&self.announced_due_times).copied();
                named_earlier.find(|due| self.is_missed(*due, records, now)).or(unless_created(*next))
            }
            DueTimes::Moving(next) => {
                unless_created(*next).map(|next| find_next_due(self, records, last_due, next, now))
            }
            DueTimes::SinceLastRun { timetables, after } => {
                let last_activity = last_due.unwrap_or_default().max(*after);
                let excused_until = last_activity.max(self.changed.unwrap_or_default());
                // A possible change of the schedule does not excuse a time that an earlier poll was already
                // waiting for, if the current schedule has that time too.
                let already_owed = records.next_due.filter(|due| {
                    last_activity < *due && *due <= excused_until && is_due_at(timetables, *due)
                });
                planned.and_then(unless_created).or(already_owed).or_else(|| {
                    let estimates = self
                        .opaque_schedules
                        .iter()
                        .filter_map(|schedule| schedule.estimate_next_due(&records.runs, excused_until, now));
                    estimates.chain(first_due_after(timetables, excused_until)).min()
                })
            }
            DueTimes::SinceLastSuccess { timetables, after } => {
                // A paused pipeline misses nothing after its last run.
                let until = if self.is_paused { last_due.unwrap_or_default() } else { now };
                let excused_until = self.skipped_until(&records.runs).max(self.rescheduled_at);
                let from = (*after).max(excused_until.unwrap_or_default());
                add_missed_runs(records, timetables, from, until);
                first_due_after(timetables, now)
            }
        }
    }

    /// Returns the time until which an engine that limits concurrent runs has skipped due times on purpose, which
    /// is the end of the last automatic success.
    fn skipped_until(&self, runs: &Runs) -> Option<UnixMillis> {
        if self.max_active_runs.is_some() {
            runs.automatic_successes().next_back()?.succeeded_at()
        } else {
            None
        }
    }

    /// Returns whether the time `due` has passed without a run, and no pause, change or other run explains
    /// that.
    fn is_missed(&self, due: UnixMillis, records: &Pipeline, now: UnixMillis) -> bool {
        if due > now || records.pause_at(due).is_some() || self.cancelled_due == Some(due) {
            return false;
        }
        let runs = &records.runs;
        let newest_success = runs.automatic_successes().next_back().map_or_default(|run| run.due);
        // The engine skips a time on purpose while another run is open. That is an excuse only if the run
        // succeeds, or has a clock of its own. A manual run or a backfill of an old time has none.
        let explains_gap = |run: &Run| {
            let has_succeeded_across = run.ready_since() <= due && run.succeeded_at() > Some(due);
            let is_owed_or_newest_success = run.is_automatic() && run.due >= newest_success;
            // Compare with the run's start and end, because `due` can include jitter, which the run's own due
            // time lacks.
            let was_active_since = run.ready_since() >= due || run.ended_at().is_none_or(|ended| ended > due);
            has_succeeded_across || (is_owed_or_newest_success && was_active_since)
        };
        !runs.iter().any(explains_gap)
    }

    /// Returns whether the engine has a record of the run with this ID, and [`Self::describe`] has not added it.
    #[must_use]
    pub fn is_recorded(run: &str) -> bool {
        run != TRIGGER_RUN && !run.starts_with(MISSED_PREFIX)
    }

    /// Returns whether runs count as missed because of today's schedule, which may differ from that of their time.
    #[must_use]
    pub const fn infers_missed_runs(&self) -> bool {
        matches!(self.due_times, DueTimes::SinceLastSuccess { .. })
    }

    /// Returns the next due time, if the engine names it and keeps no trace of it once it has passed.
    #[must_use]
    pub const fn named_due(&self) -> Option<UnixMillis> {
        if let DueTimes::Named(next) = self.due_times { Some(next) } else { None }
    }

    /// Returns whether the newest attempt of its schedule or sensor to start a run has failed.
    #[must_use]
    pub const fn has_failing_trigger(&self) -> bool {
        self.trigger_failure.is_some()
    }

    /// Returns whether the engine has a page for the run with this ID.
    #[must_use]
    pub fn can_show(run: &str) -> bool {
        Self::is_recorded(run) && ![DELETED_SUCCESS, DELETED_FAILURE].contains(&run)
    }

    #[must_use]
    pub const fn has_creation_time(&self) -> bool {
        self.created.is_some()
    }

    /// Returns the time of the next run, if the engine's scheduler can take a while to create that.
    #[must_use]
    pub const fn next_run(&self) -> Option<UnixMillis> {
        if let DueTimes::Moving(next) = self.due_times { Some(next) } else { None }
    }

    /// Returns the open run with which the pipeline reached its limit of active runs, if it has.
    #[must_use]
    pub fn blocking_run<'a>(&self, runs: &'a Runs) -> Option<&'a Run> {
        let mut open = Vec::from_iter(runs.iter().filter(|run| run.state == RunState::Open));
        open.sort_by_key(|run| run.ready_since());
        open.get(self.max_active_runs?.checked_sub(1)?).copied()
    }

    /// Returns the cause of a problem, if it needs no request. `run` is the run that the problem is about.
    #[must_use]
    pub fn known_cause(&self, runs: &Runs, run: Option<&Run>) -> Option<Cause> {
        if let Some(error) = &self.load_error {
            return Some(Cause::LoadError(error.clone()));
        }
        if let Some(TriggerFailure { error, .. }) = &self.trigger_failure {
            let summary = "the newest attempt to start a run failed".to_owned();
            return Some(Cause::Reported { summary, error: Some(error.clone()) });
        }
        match run {
            Some(run) => self.listed_runs.as_ref()?.causes.get(&run.id).cloned(),
            None => self.blocking_run(runs).map(|run| Cause::BlockedByRun(bounded_text(&run.id))),
        }
    }
}

/// Returns the run among those `observed` earlier whose success was `inferred`. `listed` has the current runs.
fn find_observed_run<'a>(inferred: &Run, listed: &Runs, observed: &'a Runs) -> Option<&'a Run> {
    if let Some(same_end) = observed.iter().rfind(|run| run.state == inferred.state) {
        return Some(same_end);
    }
    // No read saw the success. The reader's estimate, the last scheduled run, holds unless that has failed.
    let last_scheduled = observed.automatic().chain(listed.automatic()).filter(|run| {
        // A reader puts a success 1 ms after a failure that it may have repaired.
        run.due <= inferred.due && inferred.due.since(run.due) <= Millis::new(1)
    });
    last_scheduled.filter_map(Run::failed_at).next()?;
    // It was then a run that was open, and has been deleted since.
    observed.iter().rfind(|run| {
        let is_deleted = listed.iter().all(|kept| kept.id != run.id);
        run.state == RunState::Open && is_deleted && Some(run.queued) <= inferred.succeeded_at()
    })
}

/// Returns whether `time` is exactly one of the due times of `timetables`.
pub(super) fn is_due_at(timetables: &[Timetable], time: UnixMillis) -> bool {
    first_due_after(timetables, time.minus(Millis::new(1))) == Some(time)
}

/// Adds a missed run for each due time from `after` to `until` that has neither a record nor a later success.
fn add_missed_runs(records: &mut Pipeline, timetables: &[Timetable], after: UnixMillis, until: UnixMillis) {
    let last_success = records.runs.automatic_successes().next_back().map_or_default(|run| run.due);
    let start = after.max(last_success).max(records.created.unwrap_or_default());
    // Only the first `MISSED_RUNS` are added. A resume or a manual success excuses the missed runs before it,
    // so the first ones after each of those are needed too.
    let mut starts = vec![start];
    starts.extend(list_repairs(records).filter(|time| *time > start));
    for from in starts {
        for due in due_times_after(timetables, from).take_while(|due| *due <= until).take(MISSED_RUNS) {
            add_missed_run(&mut records.runs, due);
        }
    }
}

/// Adds a missed run, unless a scheduled run has this due time.
fn add_missed_run(runs: &mut Runs, due: UnixMillis) {
    if !runs.iter().any(|run| run.trigger == Trigger::Schedule && run.due == due) {
        let id = format!("{MISSED_PREFIX}{}", Utc(due).to_rfc_3339());
        runs.insert(Run { id, trigger: Trigger::Schedule, due, queued: due, state: RunState::Missed });
    }
}

/// Returns the times that can be a repair: the ends of pauses and of successful manual runs.
fn list_repairs(records: &Pipeline) -> impl Iterator<Item = UnixMillis> {
    let manual_successes =
        records.runs.iter().filter(|run| !run.is_automatic()).filter_map(Run::succeeded_at);
    manual_successes.chain(records.pauses.iter().filter_map(|pause| pause.during.end))
}

/// Bounds the number and the length of an engine's owners or tags.
pub(crate) fn bounded_labels(texts: impl IntoIterator<Item = String>) -> Vec<String> {
    let texts = texts.into_iter().filter(|text| !text.is_empty());
    texts.take(MAX_LABELS).map(|text| bounded_text(&text)).collect()
}

/// Writes a key and its value as a tag. The key `quorate/deadline` becomes the setting `quorate:deadline`.
pub(crate) fn to_tag(key: &str, value: &str) -> String {
    let key =
        key.strip_prefix("quorate/").map_or_else(|| key.to_owned(), |setting| format!("quorate:{setting}"));
    if value.is_empty() { key } else { format!("{key}={value}") }
}
