//! The fields of Prefect's responses that the reader uses, and their translation.
//!
//! It sends no request. Invariant: a run that Prefect cancelled before it started is missed, not failed.

use serde::Deserialize;

use super::DAY;
use crate::{
    facts::bounded_text,
    reader::{
        Definition, DueTimes, Retention, bounded_labels,
        opaque_schedule::OpaqueSchedule,
        time::{Time, from_seconds, from_timestamp},
        timetable::{RepeatedHour, Timetable},
    },
};
use quorate_pipelines::{Labels, Run, RunState, Trigger};
use quorate_types::{Millis, UnixMillis, null_as_empty};

/// The most attempts beyond a flow's own retries that count as a new queueing. Evictions and automations repeat a run
/// as a person does, and without a limit they would delay its page forever.
const MAX_NEW_QUEUEINGS: u64 = 3;
/// A run that starts this long before its time was moved forward. A shorter lead can come from rounding or clock skew.
const MIN_EARLY_START: Millis = Millis::from_secs(60);

#[derive(Debug, Deserialize)]
pub(in crate::reader) struct Deployment {
    pub(in crate::reader) id: String,
    name: String,
    pub(in crate::reader) flow_id: String,
    created: Option<Time>,
    #[serde(default)]
    paused: bool,
    #[serde(default, deserialize_with = "null_as_empty")]
    tags: Vec<String>,
    #[serde(default, deserialize_with = "null_as_empty")]
    schedules: Vec<DeploymentSchedule>,
}

#[derive(Debug, Deserialize)]
struct DeploymentSchedule {
    active: bool,
    updated: Option<Time>,
    schedule: Schedule,
}

#[derive(Debug, Deserialize)]
struct Schedule {
    cron: Option<String>,
    /// Whether a day must match only one of the cron expression's two day fields, as is usual.
    day_or: Option<bool>,
    /// In seconds.
    interval: Option<f64>,
    anchor_date: Option<Time>,
    rrule: Option<String>,
    timezone: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(in crate::reader) struct Flow {
    pub(in crate::reader) id: String,
    pub(in crate::reader) name: String,
}

#[derive(Debug, Deserialize)]
pub(in crate::reader) struct FlowRun {
    pub(in crate::reader) id: String,
    pub(in crate::reader) deployment_id: Option<String>,
    pub(in crate::reader) work_pool_name: Option<String>,
    pub(in crate::reader) work_queue_id: Option<String>,
    pub(in crate::reader) state: Option<State>,
    pub(in crate::reader) run_count: u64,
    created: Time,
    expected_start_time: Option<Time>,
    start_time: Option<Time>,
    end_time: Option<Time>,
    /// In seconds.
    total_run_time: Option<f64>,
    auto_scheduled: bool,
    parent_task_run_id: Option<String>,
    created_by: Option<Creator>,
    empirical_policy: Option<RetryPolicy>,
}

#[derive(Debug, Deserialize)]
pub(in crate::reader) struct State {
    #[serde(rename = "type")]
    pub(in crate::reader) kind: String,
    pub(in crate::reader) name: Option<String>,
    pub(in crate::reader) message: Option<String>,
    pub(in crate::reader) timestamp: Time,
}

#[derive(Debug, Deserialize)]
struct Creator {
    #[serde(rename = "type")]
    kind: Option<String>,
}

#[derive(Debug, Deserialize)]
struct RetryPolicy {
    retry_type: Option<String>,
    retries: Option<u64>,
}

impl Deployment {
    /// Translates a deployment of the flow named `flow`.
    pub(in crate::reader) fn into_definition(self, flow: &str) -> Definition {
        let active = Vec::from_iter(self.schedules.iter().filter(|schedule| schedule.active));
        let descriptions = Vec::from_iter(self.schedules.iter().map(|schedule| schedule.schedule.describe()));
        let created = self.created.map(|time| time.0);
        let changed = active.iter().filter_map(|schedule| schedule.updated).map(|time| time.0);
        let mut timetables = Vec::new();
        let mut opaque_schedules = Vec::new();
        for DeploymentSchedule { schedule, .. } in &active {
            match schedule.to_timetable() {
                Some(timetable) => timetables.push(timetable),
                None => opaque_schedules.push(schedule.to_opaque()),
            }
        }
        Definition {
            labels: Labels {
                name: bounded_text(&format!("{flow}/{}", self.name)),
                owners: Vec::new(),
                tags: bounded_labels(self.tags),
            },
            // Prefect's command line pauses a deployment by making each schedule inactive.
            is_paused: self.paused || (active.is_empty() && !descriptions.is_empty()),
            schedule: (!descriptions.is_empty()).then(|| bounded_text(&descriptions.join(" and "))),
            retention: Retention::Days,
            created,
            due_times: DueTimes::SinceLastRun {
                timetables,
                // Nothing was missed before the deployment existed, or before a schedule last changed.
                after: changed.chain(created).max().unwrap_or_default(),
            },
            opaque_schedules,
            id: self.id,
            ..Definition::default()
        }
    }
}

impl Schedule {
    fn describe(&self) -> String {
        let interval = self.interval.map(|seconds| format!("every {seconds} s"));
        self.cron.clone().or(interval).or(self.rrule.clone()).unwrap_or_default()
    }

    /// Returns `None` unless quorate computes the same due times as Prefect. A planned run cannot correct a wrong
    /// time if the next run is more than 100 days away.
    fn to_timetable(&self) -> Option<Timetable> {
        if let Some(expression) = &self.cron {
            if self.day_or == Some(false) && restricts_both_day_fields(expression) {
                return None;
            }
            return Timetable::cron(expression, self.timezone.as_deref(), RepeatedHour::RunsOnce);
        }
        let every = to_duration(self.interval?);
        // Prefect counts whole days on the local calendar, so daylight saving time moves such an interval.
        if every >= DAY && self.timezone.as_deref().is_some_and(|zone| zone != "UTC") {
            return None;
        }
        // Prefect also runs before the anchor, which only sets the phase.
        let anchor = UnixMillis::new(self.anchor_date?.0.as_millis().checked_rem(every.as_millis())?);
        Some(Timetable::Interval { anchor, every })
    }

    fn to_opaque(&self) -> OpaqueSchedule {
        OpaqueSchedule {
            period: self.interval.map(to_duration),
            may_end_from: self.rrule.as_deref().and_then(find_earliest_end),
            scheduler_seen_at: None,
        }
    }
}

fn restricts_both_day_fields(cron: &str) -> bool {
    let fields = Vec::from_iter(cron.split_whitespace());
    matches!(fields[..], [_, _, days, _, weekdays, ..] if days != "*" && weekdays != "*")
}

/// Returns the time from which a recurrence rule may have ended, or `None` if it has no end.
fn find_earliest_end(rrule: &str) -> Option<UnixMillis> {
    let rrule = rrule.to_ascii_uppercase();
    // Only an evaluation would show when a number of runs, or a list of dates, is used up.
    if rrule.contains("COUNT=") || !rrule.contains("FREQ=") {
        return Some(UnixMillis::ZERO);
    }
    let (_, until) = rrule.split_once("UNTIL=")?;
    let date = format!("{}-{}-{}", until.get(..4)?, until.get(4..6)?, until.get(6..8)?);
    let midnight = from_timestamp(format!("{date}T00:00:00Z").parse().ok()?);
    // The day before that date is early enough in every time zone.
    Some(midnight.minus(DAY))
}

fn to_duration(seconds: f64) -> Millis {
    from_seconds(seconds).since(UnixMillis::ZERO)
}

impl FlowRun {
    /// Returns when the scheduler created this run, if it did.
    pub(super) fn planned_at(&self) -> Option<UnixMillis> {
        self.auto_scheduled.then_some(self.created.0)
    }

    /// Returns the scheduled time, or the start of a run that a person has started early.
    fn due(&self) -> UnixMillis {
        let scheduled = self.expected_start_time.unwrap_or(self.created).0;
        match self.start_time {
            // Prefect also gives a start to a future run that is only marked as ended.
            Some(Time(start)) if self.run_count > 0 && scheduled.since(start) >= MIN_EARLY_START => start,
            Some(_) | None => scheduled,
        }
    }

    /// Translates a flow run. For a run that was queued again, the time of that queueing is an estimate.
    pub(in crate::reader) fn to_run(&self) -> Run {
        let last_state_change = self.state.as_ref().map_or(self.created, |state| state.timestamp).0;
        // An open run has no end time, and a run that crashed can lack one too.
        let ended_or_changed = self.end_time.map_or(last_state_change, |time| time.0);
        let state = match self.state.as_ref().map(|state| state.kind.as_str()) {
            Some("COMPLETED") => RunState::Succeeded { ended: ended_or_changed },
            // It was cancelled before it ever started.
            Some("CANCELLED") if self.run_count == 0 => RunState::Missed,
            Some("FAILED" | "CRASHED" | "CANCELLED") => RunState::Failed { ended: ended_or_changed },
            Some(_) | None => RunState::Open,
        };
        let queued = if self.was_queued_again() {
            // Prefect does not record when a run was queued again, so count back by the run time of all its
            // attempts. For example, a run is evicted after 20 minutes and rescheduled at 12:30. It counts as
            // queued at 12:10, so the eviction does not reset the time that it has used.
            ended_or_changed.minus(to_duration(self.total_run_time.unwrap_or_default()))
        } else {
            self.created.0
        };
        Run { id: self.id.clone(), trigger: self.trigger(), due: self.due(), queued, state }
    }

    /// Returns whether the run counts as newly queued, which restarts the time that it is allowed to take.
    ///
    /// That is so if it was rescheduled, or repeated more often than its flow's own retries allow. For
    /// example, a flow has 2 retries, so a fourth attempt means that someone has started the run again. Only
    /// [`MAX_NEW_QUEUEINGS`] such repeats count, so that a run that is repeated forever still becomes late.
    fn was_queued_again(&self) -> bool {
        let policy = self.empirical_policy.as_ref();
        let is_waiting =
            self.state.as_ref().is_some_and(|state| ["SCHEDULED", "PENDING"].contains(&&*state.kind));
        // An attempt that waits to start is not in `run_count` yet, and the first attempt is no retry.
        let retries = self.run_count.saturating_add(is_waiting.into()).saturating_sub(1);
        let repeats = retries.saturating_sub(policy.and_then(|policy| policy.retries).unwrap_or(0));
        // A forced retry, such as that of `prefect flow-run retry`, does not set this.
        let is_rescheduled = policy.is_some_and(|policy| policy.retry_type.as_deref() == Some("reschedule"));
        let is_repeated = repeats > 0 || is_rescheduled;
        // Prefect counts only attempts that start. For a run that never starts, `repeats` would stay 0, and
        // each rescheduling would restart its time without limit.
        let has_ever_started = self.run_count > 0;
        has_ever_started && is_repeated && repeats <= MAX_NEW_QUEUEINGS
    }

    fn trigger(&self) -> Trigger {
        let creator = self.created_by.as_ref().and_then(|creator| creator.kind.as_deref());
        if self.auto_scheduled {
            Trigger::Schedule
        } else if self.parent_task_run_id.is_some() || creator == Some("AUTOMATION") {
            // An automation counts like a parent flow and not as an event, because the deployment lists
            // neither.
            Trigger::Pipeline
        } else {
            Trigger::Manual
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{FlowRun, Run, UnixMillis};
    use crate::reader::time::to_rfc_3339;

    const DUE: u64 = 100_000;

    fn at(seconds: u64) -> UnixMillis {
        UnixMillis::new(seconds * 1_000)
    }

    /// Translates a run that has been in the state `kind` since 600 s after [`DUE`].
    fn translate(kind: &str, mut fields: Value) -> Run {
        fields["id"] = json!("run");
        fields["auto_scheduled"] = json!(true);
        fields["created"] = json!(to_rfc_3339(at(0)));
        fields["expected_start_time"] = json!(to_rfc_3339(at(DUE)));
        fields["state"] = json!({"type": kind, "timestamp": to_rfc_3339(at(DUE + 600))});
        serde_json::from_value::<FlowRun>(fields).unwrap().to_run()
    }

    #[test]
    fn repeats_delay_the_clock_only_by_the_waits_of_the_first_three() {
        let rescheduled = json!({"retry_type": "reschedule"});
        for (kind, run_count, run_time, policy, delay) in [
            ("SCHEDULED", 1, 10, json!({}), 590),
            ("RUNNING", 2, 590, json!({}), 10),
            ("RUNNING", 4, 30, json!({}), 570),
            ("SCHEDULED", 4, 40, json!({}), 0),
            ("RUNNING", 5, 40, rescheduled.clone(), 0),
            ("SCHEDULED", 0, 0, rescheduled, 0),
            ("RUNNING", 3, 20, json!({"retries": 2}), 0),
            ("SCHEDULED", 1, 10, json!({"retries": 2, "retry_type": "reschedule"}), 590),
        ] {
            let fields =
                json!({"run_count": run_count, "total_run_time": run_time, "empirical_policy": policy});
            assert_eq!(translate(kind, fields.clone()).ready_since(), at(DUE + delay), "{kind} {fields}");
        }
    }

    #[test]
    fn a_run_that_was_started_early_is_due_at_its_start() {
        for (run_count, start, due) in
            [(1, DUE - 3_600, DUE - 3_600), (1, DUE - 1, DUE), (0, DUE - 3_600, DUE)]
        {
            let fields = json!({"run_count": run_count, "start_time": to_rfc_3339(at(start))});
            assert_eq!(translate("COMPLETED", fields.clone()).due, at(due), "{fields}");
        }
    }
}
