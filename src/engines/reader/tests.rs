//! Checks the translation of records that take hours to arise in a real engine. `tests/engines/readers` has the real ones.

use serde_json::{Value, json};

use super::{time::to_rfc_3339, translate_lists};
use quorate_pipelines::{Pipeline, RunState, Settings, Status, Trigger, judge};
use quorate_types::{Millis, UnixMillis};

/// A midnight in UTC, at which each object was created.
const START: UnixMillis = UnixMillis::new(20_000 * 86_400_000);

const fn at(minute: u64) -> UnixMillis {
    START.plus(Millis::from_secs(minute * 60))
}

fn time(minute: u64) -> String {
    to_rfc_3339(at(minute))
}

fn records(lists: &Value, minute: u64) -> Pipeline {
    translate_lists(lists.to_string().as_bytes(), at(minute)).pop().expect("the lists are valid").1
}

fn status(lists: &Value, minute: u64) -> Status {
    judge(&records(lists, minute), &Settings::default(), &[], at(minute)).status
}

/// Returns an hourly object whose specification last changed at a minute.
fn hourly(changed: u64, status: &Value) -> Value {
    let managed = json!([{"time": time(changed), "fieldsV1": {"f:spec": {}}}]);
    let metadata = json!({"namespace": "data", "name": "etl", "uid": "1", "creationTimestamp": time(0), "managedFields": managed});
    json!({"metadata": metadata, "spec": {"schedule": "0 * * * *"}, "status": status})
}

/// Returns a Job that has ended a minute after it was due.
fn job(due: u64, condition: &str) -> Value {
    let metadata = json!({
        "namespace": "data", "name": format!("etl-{}", at(due).as_millis() / 60_000), "uid": "2",
        "creationTimestamp": time(due), "ownerReferences": [{"kind": "CronJob", "uid": "1"}],
    });
    let conditions = json!([{"type": condition, "status": "True", "lastTransitionTime": time(due + 1)}]);
    json!({"metadata": metadata, "status": {"conditions": conditions}})
}

fn workflow(due: u64, phase: &str) -> Value {
    let metadata = json!({
        "namespace": "data", "name": format!("etl-{}", at(due).as_millis() / 1_000), "uid": "2", "creationTimestamp": time(due),
        "labels": {"workflows.argoproj.io/cron-workflow": "etl"},
        "annotations": {"workflows.argoproj.io/scheduled-time": time(due)},
    });
    json!({"metadata": metadata, "status": {"phase": phase, "finishedAt": time(due + 1)}})
}

fn execution(id: &str, due: &str, started: u64, closed: Option<u64>, status: &str) -> Value {
    json!({
        "execution": {"workflowId": id}, "startTime": time(started), "closeTime": closed.map(time),
        "status": format!("WORKFLOW_EXECUTION_STATUS_{status}"),
        "searchAttributes": {"indexedFields": {"TemporalScheduledStartTime": due}},
    })
}

#[test]
fn a_cron_job_pages_although_its_failed_jobs_are_deleted() {
    let lists = |changed, last, jobs: &[Value]| {
        let status = json!({"lastScheduleTime": time(last), "lastSuccessfulTime": time(61)});
        json!({"cronjobs": [hourly(changed, &status)], "jobs": jobs})
    };
    let rows = [
        ("a success is deleted at once", lists(0, 60, &[]), 119, Status::Well),
        (
            "the first failure",
            lists(0, 120, &[job(60, "Complete"), job(120, "Failed")]),
            125,
            Status::Warning,
        ),
        (
            "only the newest failure is kept",
            lists(0, 240, &[job(60, "Complete"), job(240, "Failed")]),
            245,
            Status::Page,
        ),
        ("no failure is kept", lists(0, 240, &[]), 245, Status::Page),
        ("a deploy does not excuse failures", lists(230, 240, &[job(240, "Failed")]), 245, Status::Page),
        ("the controller is down", lists(0, 60, &[job(60, "Complete")]), 245, Status::Page),
        (
            "a manual repair was deleted",
            json!({"cronjobs": [hourly(0, &json!({"lastScheduleTime": time(120), "lastSuccessfulTime": time(130)}))], "jobs": [job(120, "Failed")]}),
            135,
            Status::Well,
        ),
        (
            "a slow success was deleted, and the Job that it delayed has failed",
            json!({"cronjobs": [hourly(0, &json!({"lastScheduleTime": time(120), "lastSuccessfulTime": time(120).replace(":00Z", ":30Z")}))], "jobs": [job(120, "Failed")]}),
            135,
            Status::Warning,
        ),
        ("it was resumed", lists(244, 60, &[job(60, "Complete")]), 245, Status::Well),
    ];
    for (situation, lists, minute, expected) in rows {
        assert_eq!(status(&lists, minute), expected, "{situation}");
    }
}

#[test]
fn a_wildcard_in_one_day_field_leaves_only_the_other() {
    // `START` is Friday, 4 October.
    let rows = [
        ("0 0 */1 * 3", 5),
        ("0 0 ?/1 * 3", 5),
        ("0 0 5,* * 3", 5),
        ("0 0 20 * */1", 16),
        ("TZ=UTC 0 0 20 * 6,*/01", 16),
        ("0 0 */2 * 3", 1),
        ("0 0 1-31 * 3", 1),
    ];
    for (schedule, days) in rows {
        let mut cron = hourly(0, &json!({}));
        cron["spec"]["schedule"] = json!(schedule);
        for kind in ["cronjobs", "cronworkflows"] {
            let next_due = records(&json!({kind: [cron]}), 1).next_due;
            assert_eq!(next_due, Some(at(days * 24 * 60)), "{schedule} in {kind}");
        }
    }
}

#[test]
fn a_deploy_excuses_missed_runs_only_at_first_sight() {
    let status = json!({"lastScheduleTime": time(60), "lastSuccessfulTime": time(61)});
    let list = |changed, minute| {
        let lists = json!({"cronjobs": [hourly(changed, &status)]});
        translate_lists(lists.to_string().as_bytes(), at(minute)).pop().expect("the lists are valid")
    };
    let (_, mut watched) = list(0, 65);
    let (deployed, scanned) = list(244, 245);
    deployed.describe(&mut watched, None, at(245));
    let statuses =
        [watched, scanned].map(|records| judge(&records, &Settings::default(), &[], at(245)).status);
    assert_eq!(statuses, [Status::Page, Status::Well]);
}

/// Returns the lists of a Prefect deployment with this schedule, whose runs succeeded at these minutes.
fn deployment(schedule: &Value, successes: &[u64]) -> Value {
    let runs = Vec::from_iter(successes.iter().map(|&due| {
        json!({
            "id": due.to_string(), "run_count": 1, "auto_scheduled": true, "created": time(0),
            "expected_start_time": time(due), "state": {"type": "COMPLETED", "timestamp": time(due + 1)},
        })
    }));
    let schedules = json!([{"active": true, "schedule": schedule}]);
    let deployment =
        json!({"id": "1", "name": "prod", "flow_id": "2", "created": time(0), "schedules": schedules});
    json!({"deployments": [deployment], "flow_runs": runs})
}

#[test]
fn an_opaque_schedule_without_a_planned_run_pages_unless_it_may_have_ended() {
    // `START` is 4 October 2024.
    let rows = [
        (json!({"rrule": "FREQ=HOURLY"}), Status::Page),
        (json!({"rrule": "FREQ=HOURLY;UNTIL=20300101T000000Z"}), Status::Page),
        (json!({"cron": "0 * * * * 0"}), Status::Page),
        (json!({"cron": "0 * 1-7 * 5", "day_or": false}), Status::Page),
        (json!({"rrule": "FREQ=HOURLY;UNTIL=20241004T030000Z"}), Status::Well),
        (json!({"rrule": "freq=hourly;count=3"}), Status::Well),
        (json!({"rrule": "RDATE:20241004T010000,20241004T020000,20241004T030000"}), Status::Well),
    ];
    for (schedule, expected) in rows {
        assert_eq!(status(&deployment(&schedule, &[60, 120, 180]), 600), expected, "{schedule}");
    }
    let new = deployment(&json!({"rrule": "FREQ=HOURLY"}), &[]);
    assert_eq!(records(&new, 1).next_due, Some(at(24 * 60)));
}

#[test]
fn an_opaque_schedule_owes_nothing_if_the_scheduler_has_worked_since_its_last_run() {
    let lists = deployment(&json!({"rrule": "FREQ=HOURLY;BYYEARDAY=278;BYHOUR=1,2,3"}), &[60, 120, 180]);
    for (seen, next_due) in [(179, Some(at(240))), (181, None)] {
        let (mut definition, mut records) = translate_lists(lists.to_string().as_bytes(), at(600)).remove(0);
        definition.opaque_schedules[0].scheduler_seen_at = Some(at(seen));
        definition.describe(&mut records, None, at(600));
        assert_eq!(records.next_due, next_due, "seen at minute {seen}");
    }
}

#[test]
fn a_rare_schedule_owes_no_time_that_prefect_computes_differently() {
    const DAY: u64 = 24 * 60;
    // The first Mondays of 2025 and 2026.
    let mondays = deployment(&json!({"cron": "0 0 1-7 1 1", "day_or": false}), &[94 * DAY, 458 * DAY]);
    assert_eq!(status(&mondays, 500 * DAY), Status::Well);
    // The anchor is in winter, so the run in summer is an hour earlier in UTC.
    let interval =
        json!({"interval": 182 * 86_400, "anchor_date": time(94 * DAY), "timezone": "America/New_York"});
    let half_yearly = deployment(&interval, &[94 * DAY, 276 * DAY - 60]);
    assert_eq!(records(&half_yearly, 280 * DAY).next_due, Some(at(458 * DAY - 60)));
}

#[test]
fn an_interval_is_due_before_its_anchor() {
    let lists = deployment(&json!({"interval": 3_600, "anchor_date": time(60_000)}), &[60, 120]);
    assert_eq!(records(&lists, 600).next_due, Some(at(180)));
}

#[test]
fn a_schedule_owes_a_time_that_it_named_and_then_passed_over() {
    let list = |next, minute| {
        let info = json!({"spec": {"interval": [{"interval": "3600s"}]}, "futureActionTimes": [time(next)]});
        let lists = json!({"schedules": [{"scheduleId": "etl", "info": info}]});
        translate_lists(lists.to_string().as_bytes(), at(minute)).pop().expect("the lists are valid")
    };
    let (_, mut records) = list(60, 59);
    list(120, 61).0.describe(&mut records, None, at(61));
    assert_eq!(records.next_due, Some(at(60)));
}

#[test]
fn another_run_excuses_a_named_time_only_if_it_is_owed_or_succeeds_across_it() {
    let list = |next, minute, executions: &[Value]| {
        let info = json!({"spec": {"interval": [{"interval": "3600s"}]}, "futureActionTimes": [time(next)]});
        let lists = json!({"schedules": [{"scheduleId": "etl", "info": info}], "executions": executions});
        translate_lists(lists.to_string().as_bytes(), at(minute)).pop().expect("the lists are valid")
    };
    let by_hand = |minute| time(minute).replace(":00Z", ":07Z");
    let rows = [
        ("a manual run succeeds", execution("other", &by_hand(50), 50, Some(70), "COMPLETED"), 120),
        ("a manual run starts later", execution("other", &by_hand(65), 65, Some(70), "COMPLETED"), 60),
        ("a manual run is terminated", execution("other", &by_hand(50), 50, Some(70), "TERMINATED"), 60),
        ("an owed run hangs", execution("other", &time(50), 50, None, "RUNNING"), 120),
        ("an old time's backfill hangs", execution("other", &time(0), 50, None, "RUNNING"), 60),
        ("an old time's backfill fails later", execution("other", &time(0), 65, Some(70), "FAILED"), 60),
    ];
    for (situation, other, owed) in rows {
        let success = execution("success", &time(10), 10, Some(11), "COMPLETED");
        let (definition, mut records) = list(120, 75, &[success, other]);
        records.next_due = Some(at(60));
        definition.describe(&mut records, None, at(75));
        assert_eq!(records.next_due, Some(at(owed)), "{situation}");
    }
}

#[test]
fn neither_a_child_nor_a_backfill_of_a_future_time_hides_a_failure() {
    let mut child = execution("etl-load", &time(60), 60, Some(61), "COMPLETED");
    child["parentExecution"] = json!({"workflowId": "etl"});
    for other in [child, execution("backfill", &time(6_000), 30, Some(31), "COMPLETED")] {
        let lists = json!({
            "schedules": [{"scheduleId": "etl", "info": {"spec": {"interval": [{"interval": "3600s"}]}}}],
            "executions": [execution("etl", &time(60), 60, Some(62), "FAILED"), other],
        });
        assert_eq!(status(&lists, 65), Status::Warning, "{other}");
    }
}

#[test]
fn a_ttl_excuses_gaps_only_if_a_success_in_them_could_have_expired() {
    for (ttl_minutes, expected) in [(7 * 24 * 60, Status::Page), (30, Status::Warning)] {
        let mut cron = hourly(0, &json!({"lastScheduledTime": time(240), "succeeded": 1, "failed": 3}));
        cron["spec"]["workflowSpec"] = json!({"ttlStrategy": {"secondsAfterCompletion": ttl_minutes * 60}});
        let workflows = [workflow(60, "Succeeded"), workflow(240, "Failed")];
        let lists = json!({"cronworkflows": [cron], "workflows": workflows});
        assert_eq!(status(&lists, 245), expected, "a TTL of {ttl_minutes} minutes");
    }
}

#[test]
fn a_deleted_workflow_is_owed_only_if_it_cannot_have_succeeded() {
    let lists = |succeeded: u64, failed: u64, workflows: &[Value]| {
        let status = json!({"lastScheduledTime": time(240), "succeeded": succeeded, "failed": failed});
        json!({"cronworkflows": [hourly(0, &status)], "workflows": workflows})
    };
    let rows = [
        (
            "an older success is kept",
            lists(1, 3, &[workflow(60, "Succeeded"), workflow(240, "Failed")]),
            Status::Page,
        ),
        ("every run has failed", lists(0, 4, &[]), Status::Page),
        ("successes expire sooner", lists(3, 1, &[workflow(60, "Failed")]), Status::Well),
        (
            "the same while one runs",
            lists(2, 1, &[workflow(60, "Failed"), workflow(240, "Running")]),
            Status::Well,
        ),
        ("a TTL was added", lists(4, 0, &[workflow(60, "Succeeded")]), Status::Well),
        ("no failure is kept", lists(1, 3, &[workflow(60, "Succeeded")]), Status::Page),
        ("successes expire uncounted", lists(0, 1, &[workflow(240, "Error")]), Status::Warning),
    ];
    for (situation, lists, expected) in rows {
        assert_eq!(status(&lists, 245), expected, "{situation}");
    }
}

#[test]
fn a_workflow_s_retries_are_one_run_and_do_not_restart_its_clock() {
    let lists = json!({
        "schedules": [{"scheduleId": "etl", "info": {"spec": {"interval": [{"interval": "3600s"}]}}}],
        "executions": [
            execution("retried", &time(60), 90, None, "RUNNING"),
            execution("retried", &time(60), 60, Some(90), "FAILED"),
            execution("triggered", &time(70).replace(":00Z", ":07Z"), 70, Some(71), "COMPLETED"),
        ],
    });
    let runs =
        Vec::from_iter(records(&lists, 95).runs.iter().map(|run| (run.trigger, run.queued, run.state)));
    let manual = (Trigger::Manual, at(70), RunState::Succeeded { ended: at(71) });
    assert_eq!(runs, [(Trigger::Schedule, at(60), RunState::Open), manual]);
}
