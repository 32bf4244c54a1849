//! Estimates the notices of a past period, from the records as they are now.
//!
//! It is an estimate, because records lose their earlier states: a run that was cleared or created late counts
//! only from its last queueing. Invariant: no verdict uses an outcome from after its own time.

use serde::Serialize;

use crate::{
    Alerts, Notice, Pipeline, Reason, Run, RunState, Runs, Settings, Status, Trigger, Verdict, judge,
};
use quorate_types::UnixMillis;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SentNotice {
    #[serde(rename = "at_ms")]
    pub at: UnixMillis,
    pub notice: Notice,
    /// The worst reason at that time. The end of a page may have none.
    pub reason: Option<Reason>,
}

/// Returns the notices that a sender would have sent from `since` until `now`. It rebuilds the past records
/// step by step, and judges them whenever the verdict can change.
#[must_use]
pub fn replay(
    pipeline: &Pipeline,
    settings: &Settings,
    since: UnixMillis,
    now: UnixMillis,
) -> Vec<SentNotice> {
    let mut run_changes = list_changes(&pipeline.runs).into_iter().peekable();
    let scheduled = pipeline.runs.iter().filter(|run| run.trigger == Trigger::Schedule);
    let scheduled_dues = Vec::from_iter(scheduled.map(|run| run.due));
    let pause_starts_and_ends =
        pipeline.pauses.iter().flat_map(|pause| [Some(pause.during.start), pause.during.end]);
    let pause_starts_and_ends = Vec::from_iter(pause_starts_and_ends.flatten());
    let mut past = Pipeline { runs: Runs::default(), ..pipeline.clone() };
    let mut alerts = Alerts::default();
    let mut sent = Vec::new();
    let mut time = since.min(now);
    let mut awaits_recovery = false;
    loop {
        let mut has_succeeded = false;
        while let Some((_, run)) = run_changes.next_if(|(at, _)| *at <= time) {
            has_succeeded |= run.succeeded_at().is_some();
            past.runs.insert(run);
        }
        let mut verdict_changes_at = None;
        // Only a success, a pause or a resume ends a page, so other steps are skipped while one is open.
        // Judging at every failure of a long incident would take quadratic time.
        let may_end_page = has_succeeded || pause_starts_and_ends.contains(&time);
        if !awaits_recovery || may_end_page || time == now {
            let verdict = judge_past(&mut past, pipeline, &scheduled_dues, settings, time, now);
            let reason = verdict.problems.first().map(|problem| problem.reason);
            if let Some(notice) = alerts.update(&verdict, time) {
                sent.push(SentNotice { at: time, notice, reason });
            }
            // After an unknown verdict, any record can end the page.
            awaits_recovery = alerts.is_paging() && verdict.status != Status::Unknown;
            verdict_changes_at = verdict.changes_at;
            past.forget_old_runs(time);
        }
        if time == now {
            return sent;
        }
        // Step to the next time at which a run, the verdict, a delayed warning or a pause changes.
        let events = [run_changes.peek().map(|(at, _)| *at), verdict_changes_at, alerts.held_back_until()];
        let events = events.into_iter().flatten().chain(pause_starts_and_ends.iter().copied());
        time = events.filter(|at| *at > time).min().map_or(now, |next| next.min(now));
    }
}

/// Judges the records `past` at `time`, after filling in what they do not show from the `present` records, which are
/// those at `now`. `scheduled_dues` has the sorted due times of all scheduled runs.
fn judge_past(
    past: &mut Pipeline,
    present: &Pipeline,
    scheduled_dues: &[UnixMillis],
    settings: &Settings,
    time: UnixMillis,
    now: UnixMillis,
) -> Verdict {
    // Assume that each scheduled run was created on time: the records do not show why one was late.
    let next_scheduled = scheduled_dues.get(scheduled_dues.partition_point(|due| *due <= time));
    past.next_due = next_scheduled.copied().or(present.next_due);
    // The records do not show when a load error began, so it counts only at the present.
    past.has_load_error = present.has_load_error && time == now;
    // The engine's pause counts from the failure that caused it. If that is gone, it counts only at the present.
    past.is_paused_by_engine = present.is_paused_by_engine && {
        let failure = present.pause_at(now).and_then(|pause| present.failure_behind(pause));
        let paused_since = failure.and_then(Run::failed_at).map_or(now, |ended| ended.min(now));
        time >= paused_since
    };
    let outages = [];
    judge(past, settings, &outages, time)
}

/// Returns each state that the runs have had, in order of time.
fn list_changes(runs: &Runs) -> Vec<(UnixMillis, Run)> {
    let mut changes = Vec::new();
    for run in runs.iter() {
        match run.state {
            RunState::Missed => changes.push((run.due, run.clone())),
            RunState::Open => changes.push((run.ready_since(), run.clone())),
            RunState::Succeeded { ended } | RunState::Failed { ended } => {
                // The run was open first. `min` keeps that order for a run that ended before it was due.
                changes.push((run.ready_since().min(ended), Run { state: RunState::Open, ..run.clone() }));
                changes.push((ended, run.clone()));
            }
        }
    }
    changes.sort_by_key(|(at, _)| *at);
    changes
}
