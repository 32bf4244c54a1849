//! Estimates the notices of a past period, from the records as they are now.
//!
//! It is an estimate, because records lose their earlier states: a run that was cleared or created late counts
//! only from its last queueing. Invariant: no verdict uses an outcome from after its own time.

use serde::Serialize;

use crate::{Alerts, Notice, Pipeline, Reason, Run, RunState, Runs, Settings, Status, Trigger, judge};
use quorate_types::UnixMillis;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SentNotice {
    #[serde(rename = "at_ms")]
    pub at: UnixMillis,
    pub notice: Notice,
    /// The worst reason at that time. The end of a page may have none.
    pub reason: Option<Reason>,
}

/// Returns what a sender that started at `since` would have sent until `now`.
#[must_use]
pub fn replay(
    pipeline: &Pipeline,
    settings: &Settings,
    since: UnixMillis,
    now: UnixMillis,
) -> Vec<SentNotice> {
    let mut changes = list_changes(&pipeline.runs).into_iter().peekable();
    let scheduled = pipeline.runs.iter().filter(|run| run.trigger == Trigger::Schedule);
    let scheduled_dues = Vec::from_iter(scheduled.map(|run| run.due));
    let pause_edges = pipeline.pauses.iter().flat_map(|pause| [Some(pause.during.start), pause.during.end]);
    let pause_edges = Vec::from_iter(pause_edges.flatten());
    let mut past = Pipeline { runs: Runs::default(), ..pipeline.clone() };
    let mut alerts = Alerts::default();
    let mut sent = Vec::new();
    let mut time = since.min(now);
    let mut awaits_recovery = false;
    loop {
        let mut has_succeeded = false;
        while let Some((_, run)) = changes.next_if(|(at, _)| *at <= time) {
            has_succeeded |= run.succeeded_at().is_some();
            past.runs.insert(run);
        }
        let mut changes_at = None;
        // Only these events end a page. Judging at every failure of a long incident would take quadratic time.
        if !awaits_recovery || has_succeeded || pause_edges.contains(&time) || time == now {
            // The records do not show whether a run that was created late had been missed or paused.
            let ahead = scheduled_dues.get(scheduled_dues.partition_point(|due| *due <= time));
            past.next_due = ahead.copied().or(pipeline.next_due);
            // The records do not show since when the code has failed to load.
            past.has_load_error = pipeline.has_load_error && time == now;
            let verdict = judge(&past, settings, &[], time);
            let reason = verdict.problems.first().map(|problem| problem.reason);
            if let Some(notice) = alerts.update(&verdict, time) {
                sent.push(SentNotice { at: time, notice, reason });
            }
            // After an unknown verdict, any record can end the page.
            awaits_recovery = alerts.is_paging() && verdict.status != Status::Unknown;
            changes_at = verdict.changes_at;
            past.forget_old_runs(time);
        }
        if time == now {
            return sent;
        }
        let events = [changes.peek().map(|(at, _)| *at), changes_at, alerts.held_back_until()];
        let events = events.into_iter().flatten().chain(pause_edges.iter().copied());
        time = events.filter(|at| *at > time).min().map_or(now, |next| next.min(now));
    }
}

/// Returns each state that the runs have had, in order of time.
fn list_changes(runs: &Runs) -> Vec<(UnixMillis, Run)> {
    let mut changes = Vec::new();
    for run in runs.iter() {
        match run.state {
            RunState::Missed => changes.push((run.due, run.clone())),
            RunState::Open => changes.push((run.ready_since(), run.clone())),
            RunState::Succeeded { ended } | RunState::Failed { ended } => {
                changes.push((run.ready_since().min(ended), Run { state: RunState::Open, ..run.clone() }));
                changes.push((ended, run.clone()));
            }
        }
    }
    changes.sort_by_key(|(at, _)| *at);
    changes
}
