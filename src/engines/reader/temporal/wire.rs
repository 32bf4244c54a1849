//! The fields of Temporal's responses that the reader uses, and their translation.
//!
//! It sends no request. Invariant: all executions with one workflow ID are one run, which has the state of the newest.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU16,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::{Value, json};

use crate::{
    facts::bounded_text,
    reader::{Definition, DueTimes, Retention, bounded_labels, definition::to_tag, time::Time},
};
use quorate_pipelines::{Labels, Run, RunState, Runs, Trigger};
use quorate_types::{Digest, Millis, UnixMillis};

/// The value of a setting that a payload codec has encoded, or that is not text. No setting accepts it, so it is
/// quoted in the warning about an invalid tag.
const UNREADABLE_SETTING: &str = "(encoded or not text; set it in [[pipeline]] instead)";
/// The most due times to store after the next one. Temporal lists five in all.
const MAX_LATER_TIMES: usize = 4;
/// How long before its due time a scheduled run can seem to start, because the servers' clocks differ.
const MAX_CLOCK_SKEW: Millis = Millis::from_secs(60);

/// One page of Schedules or of workflow executions. Temporal leaves out what is empty.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::reader) struct Page<T> {
    #[serde(alias = "schedules", alias = "executions", default = "Vec::new")]
    pub(in crate::reader) entries: Vec<T>,
    pub(in crate::reader) next_page_token: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::reader) struct Schedule {
    schedule_id: String,
    #[serde(default)]
    memo: Payloads,
    #[serde(default)]
    info: ScheduleInfo,
}

/// The `info` of a listed or a described Schedule. Each has only some of these fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(in crate::reader) struct ScheduleInfo {
    spec: Spec,
    paused: bool,
    notes: String,
    future_action_times: Vec<Time>,
    pub(in crate::reader) recent_actions: Vec<Action>,
    pub(in crate::reader) create_time: Option<Time>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    interval: Vec<Interval>,
    structured_calendar: Vec<Calendar>,
    /// Read only to notice a change.
    #[serde(flatten)]
    other_fields: BTreeMap<String, Value>,
}

/// The durations are in seconds, such as `60s`.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Interval {
    interval: String,
    phase: Option<String>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Calendar {
    second: Vec<Range>,
    /// Read only to notice a change.
    #[serde(flatten)]
    other_fields: BTreeMap<String, Value>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Range {
    start: u8,
    end: u8,
    step: u8,
}

/// A start of a workflow, as its Schedule has recorded it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::reader) struct Action {
    schedule_time: Time,
    actual_time: Time,
    start_workflow_result: Option<WorkflowId>,
    start_workflow_status: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::reader) struct Execution {
    execution: WorkflowId,
    /// Set for a child workflow, which can have a copy of its parent's search attributes.
    parent_execution: Option<IgnoredAny>,
    start_time: Time,
    pub(in crate::reader) close_time: Option<Time>,
    status: String,
    #[serde(default)]
    search_attributes: Payloads,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct WorkflowId {
    workflow_id: String,
}

/// A memo, or search attributes.
#[derive(Debug, Default, Deserialize)]
struct Payloads {
    #[serde(default, alias = "indexedFields")]
    fields: BTreeMap<String, Value>,
}

impl Payloads {
    /// Returns a field of a memo as a tag. An unreadable field is left out, unless it is meant as a setting.
    fn tag(&self, key: &str) -> Option<String> {
        let is_setting = to_tag(key, "").trim().to_lowercase().starts_with("quorate:");
        match self.text(key) {
            Some(value) => Some(to_tag(key, &value)),
            None => is_setting.then(|| to_tag(key, UNREADABLE_SETTING)),
        }
    }

    /// Returns a field as text. The HTTP API can send plain JSON, and the web interface sends JSON in Base64.
    fn text(&self, key: &str) -> Option<String> {
        let field = self.fields.get(key)?;
        let decoded = match field["data"].as_str() {
            Some(encoded) => serde_json::from_slice(&STANDARD.decode(encoded).ok()?).ok()?,
            None => field.clone(),
        };
        match decoded {
            Value::String(text) => Some(text),
            Value::Bool(_) | Value::Number(_) => Some(decoded.to_string()),
            Value::Null | Value::Array(_) | Value::Object(_) => None,
        }
    }
}

impl Schedule {
    pub(in crate::reader) fn into_definition(self) -> Definition {
        let Self { schedule_id, memo, info } = self;
        let tags = memo.fields.keys().filter_map(|key| memo.tag(key));
        // The list does not show the policy `pauseOnFailure`, but only its effect.
        let is_paused_by_failure = info.paused && info.notes.starts_with("paused due to workflow");
        // A pause between two reads shows only in the note. A Schedule that was created again has no actions.
        let revision = json!([info.spec, info.notes, info.recent_actions.is_empty()]).to_string();
        Definition {
            labels: Labels {
                name: bounded_text(&schedule_id),
                owners: Vec::new(),
                tags: bounded_labels(tags),
            },
            id: schedule_id,
            is_paused: info.paused,
            schedule: info.spec.describe(),
            revision: Some(Digest::of(revision.as_bytes())),
            retention: Retention::Days,
            // Assume the default overlap policy, which allows one run at a time. The list does not show it.
            max_active_runs: Some(1),
            is_paused_by_engine: is_paused_by_failure,
            // `pauseOnFailure` pauses at the first failure, and messages quote this limit of one.
            failure_limit: is_paused_by_failure.then_some(NonZeroU16::MIN),
            due_times: info
                .future_action_times
                .first()
                .map_or(DueTimes::Unknown, |next| DueTimes::Named(next.0)),
            later_due_times: info
                .future_action_times
                .iter()
                .skip(1)
                .take(MAX_LATER_TIMES)
                .map(|time| time.0)
                .collect(),
            due_seconds: info.spec.due_seconds(),
            ..Definition::default()
        }
    }
}

impl Spec {
    fn describe(&self) -> Option<String> {
        let mut parts = Vec::from_iter(self.interval.iter().map(|spec| format!("every {}", spec.interval)));
        if !self.structured_calendar.is_empty() {
            parts.push("by calendar".to_owned());
        }
        (!parts.is_empty()).then(|| bounded_text(&parts.join(" and ")))
    }

    /// Returns the seconds of a minute (0 to 59) at which this Schedule can be due, from its intervals and
    /// calendars.
    fn due_seconds(&self) -> BTreeSet<u8> {
        // Durations look like `3600s`. One that is not a whole number counts as 1 s, which matches every
        // second.
        let parse_modulo_minute = |text: &String| text.trim_end_matches('s').parse::<u64>().unwrap_or(1) % 60;
        let mut seconds = BTreeSet::new();
        for spec in &self.interval {
            let phase = spec.phase.as_ref().map_or(0, parse_modulo_minute);
            let interval = parse_modulo_minute(&spec.interval);
            // The second of the minute repeats after at most 60 intervals.
            seconds.extend((0..60).filter_map(|count| u8::try_from((phase + count * interval) % 60).ok()));
        }
        for range in self.structured_calendar.iter().flat_map(|calendar| &calendar.second) {
            let end = range.end.max(range.start);
            seconds.extend((range.start..=end).step_by(range.step.max(1).into()));
        }
        seconds
    }
}

impl Execution {
    pub(in crate::reader) fn schedule_id(&self) -> Option<String> {
        self.search_attributes.text("TemporalScheduledById")
    }

    fn due(&self) -> UnixMillis {
        let scheduled = self.search_attributes.text("TemporalScheduledStartTime");
        scheduled.and_then(|text| Time::deserialize(Value::String(text)).ok()).unwrap_or(self.start_time).0
    }
}

/// Joins the executions of each workflow ID into one run: its retries, its resets and those that continue it.
/// Child workflows are left out, because no Schedule has started them.
pub(in crate::reader) fn to_runs<'a>(
    schedule: &Definition,
    executions: impl IntoIterator<Item = &'a Execution>,
) -> Runs {
    let mut oldest_first = Vec::from_iter(executions);
    oldest_first.retain(|execution| execution.parent_execution.is_none());
    oldest_first.sort_by_key(|execution| (execution.start_time, execution.close_time));
    let mut runs: BTreeMap<&String, Run> = BTreeMap::new();
    for execution in oldest_first {
        let id = &execution.execution.workflow_id;
        let started = execution.start_time.0;
        // A retry starts as the attempt before it ends. After a longer break, a person has started the run again.
        let continued = runs
            .get(id)
            .filter(|earlier| earlier.ended_at().is_none_or(|ended| is_same_moment(ended, started)));
        let queued = continued.map_or(started, |earlier| earlier.queued);
        let state = to_state(&execution.status, execution.close_time.map_or(started, |time| time.0));
        let (trigger, due) = classify_start(schedule, execution.due(), queued);
        runs.insert(id, Run { id: id.clone(), trigger, due, queued, state });
    }
    runs.into_values().collect()
}

/// Returns whether an attempt started less than a second after the previous one ended, as a retry does.
fn is_same_moment(ended: UnixMillis, started: UnixMillis) -> bool {
    started.since(ended).as_millis() < 1_000
}

impl Action {
    /// Translates a start that the Schedule has recorded. The record has no end time, and its state is
    /// updated only at the next due time, or never if runs may overlap.
    pub(in crate::reader) fn to_run(&self, schedule: &Definition) -> Option<Run> {
        let id = self.start_workflow_result.as_ref()?.workflow_id.clone();
        let queued = self.actual_time.0;
        // The ID ends with the due time, to which the record's own time adds the jitter.
        let suffix = id.get(id.len().saturating_sub("2026-01-01T00:00:00Z".len())..).unwrap_or_default();
        let due = Time::deserialize(Value::from(suffix)).unwrap_or(self.schedule_time).0;
        let state = to_state(self.start_workflow_status.as_deref().unwrap_or_default(), queued);
        let (trigger, due) = classify_start(schedule, due, queued);
        Some(Run { id, trigger, due, queued, state })
    }
}

/// Returns the trigger and the due time of a run that claims to be `due` at a time, and started at `queued`.
fn classify_start(schedule: &Definition, due: UnixMillis, queued: UnixMillis) -> (Trigger, UnixMillis) {
    // Only a person's backfill starts early. With its due time, a success would hide every failure until then.
    if due.since(queued) >= MAX_CLOCK_SKEW {
        return (Trigger::Manual, queued);
    }
    (to_trigger(schedule, due), due)
}

/// Temporal does not mark a run that a person has triggered, but its due time is the second in which they did.
fn to_trigger(schedule: &Definition, due: UnixMillis) -> Trigger {
    let second = due.as_millis() / 1_000 % 60;
    let is_on_schedule = schedule.due_seconds.iter().any(|due| u64::from(*due) == second);
    if is_on_schedule { Trigger::Schedule } else { Trigger::Manual }
}

fn to_state(status: &str, ended: UnixMillis) -> RunState {
    match status.trim_start_matches("WORKFLOW_EXECUTION_STATUS_") {
        "COMPLETED" => RunState::Succeeded { ended },
        "FAILED" | "CANCELED" | "TERMINATED" | "TIMED_OUT" => RunState::Failed { ended },
        _ => RunState::Open,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Schedule;
    use quorate_pipelines::{Interval, Pause, Pipeline, Settings, Status, judge};
    use quorate_types::UnixMillis;

    #[test]
    fn a_pause_on_failure_pages_without_a_failed_run_and_a_pause_by_a_person_does_not() {
        let now = UnixMillis::new(60_000);
        for (notes, expected) in [
            ("paused due to workflow failure: etl-2027-01-05T00:00:00Z: no rows", Status::Page),
            ("paused due to workflow timeout: etl-2027-01-05T00:00:00Z", Status::Page),
            ("maintenance", Status::Well),
        ] {
            let spec = json!({ "interval": [{ "interval": "60s" }] });
            let info = json!({ "spec": spec, "paused": true, "notes": notes });
            let schedule: Schedule = serde_json::from_value(json!({ "scheduleId": "etl", "info": info }))
                .expect("it is a Schedule");
            let pause = Pause { during: Interval { start: now, end: None }, is_by_quorate: false };
            let mut records = Pipeline { pauses: vec![pause], ..Pipeline::default() };
            schedule.into_definition().describe(&mut records, None, now);
            assert_eq!(judge(&records, &Settings::default(), &[], now).status, expected, "{notes}");
        }
    }

    #[test]
    fn a_setting_that_a_codec_has_encoded_is_reported_as_invalid() {
        let encrypted = json!({ "metadata": { "encoding": "YmluYXJ5L2VuY3J5cHRlZA==" }, "data": "AAEC" });
        let fields = json!({ "quorate/deadline": encrypted, "quorate/ignore": encrypted, "team": encrypted });
        let schedule = json!({ "scheduleId": "etl", "memo": { "fields": fields } });
        let schedule: Schedule = serde_json::from_value(schedule).expect("it is a Schedule");
        let labels = schedule.into_definition().labels;
        let (settings, invalid) = Settings::for_pipeline(&labels, &[]);
        assert_eq!(settings, Settings::default());
        assert_eq!((labels.tags.len(), invalid.len()), (2, 2));
        assert!(invalid.iter().all(|tag| tag.to_string().contains("[[pipeline]]")), "{invalid:?}");
    }
}
