//! Fuzzes what `quorate scan` and `watch` read: the responses of engines and of Prometheus, the settings in tags,
//! and the settings file.
//!
//! Invariant: any records get a verdict, and their pages and the ends of those alternate.

use serde_json::json;

use crate::seeds::{Seed, seed};
use quorate_engines::{airflow::reader::translate_responses, reader::translate_lists};
use quorate_pipelines::{Notice, Settings, Status, judge, replay};
use quorate_runtime::prometheus::{GaugeQuery, RecentSeries};
use quorate_types::UnixMillis;
use quorate_watch::{WATCH_EXAMPLE, WatchFile};

/// 2026-03-10.
const NOW: UnixMillis = UnixMillis::new(1_773_100_800_000);

pub fn fuzz_pipelines(bytes: &[u8]) {
    let file = WatchFile::parse("fuzz.toml".as_ref(), &String::from_utf8_lossy(bytes));
    if let Err(error) = file.and_then(|file| file.check_delivery()) {
        assert!(error.to_string().starts_with("fuzz.toml"), "an error names its file: {error}");
    }
    read_query_results(bytes);
    for (definition, records) in
        translate_responses(bytes, NOW).into_iter().chain(translate_lists(bytes, NOW))
    {
        let (settings, _) = Settings::for_pipeline(&definition.labels, &[]);
        let verdict = judge(&records, &settings, &[], NOW);
        assert_eq!(verdict.problems.is_empty(), verdict.status > Status::Warning, "{verdict:?}");
        let notices = replay(&records, &settings, UnixMillis::ZERO, NOW).into_iter().map(|sent| sent.notice);
        let mut expected = [Notice::Page, Notice::PageEnded].into_iter().cycle();
        assert!(
            notices.filter(|notice| *notice != Notice::Warning).all(|notice| Some(notice) == expected.next())
        );
    }
}

fn read_query_results(bytes: &[u8]) {
    let Ok(response) = serde_json::from_slice(bytes) else { return };
    for missing in [None, Some(0.0)] {
        let query = GaugeQuery { name: "depth".to_owned(), expression: "depth".to_owned(), missing };
        let values = query.read(&response, NOW, &mut RecentSeries::default()).unwrap_or_default();
        assert!(values.values().all(|value| value.is_finite()), "a gauge is a finite number: {values:?}");
    }
}

pub(crate) fn seeds() -> Vec<Seed> {
    let run = |day: u8, state: &str| {
        let time = format!("2026-03-0{day}T00:00:00Z");
        json!({"dag_id": "etl", "dag_run_id": time, "run_type": "scheduled", "state": state, "run_after": time, "end_date": time})
    };
    let responses = json!({
        "dags": [{
            "dag_id": "etl", "timetable_summary": "0 0 * * *", "max_active_runs": 1, "has_import_errors": true,
            "fileloc": "etl.py", "next_dagrun_run_after": "2026-03-09T00:00:00Z", "tags": [{"name": "quorate:every=2d"}],
        }],
        "dag_runs": [run(1, "success"), run(2, "success"), run(3, "success"), run(4, "failed"), run(5, "running")],
        "import_errors": [{"import_error_id": 1, "filename": "etl.py", "stack_trace": "Traceback (most recent call last):\n  x\nE"}],
        "scheduler": {"status": "healthy", "latest_scheduler_heartbeat": "2026-03-09T00:00:00+00:00"},
        "content": [{"event": "failed", "level": "error", "error_detail": [{"exc_type": "E", "exc_value": "v"}]}, "text"],
    });
    let time = "2026-03-01T00:00:00Z";
    let metadata = json!({"namespace": "data", "name": "etl", "uid": "1", "creationTimestamp": time});
    let lists = json!({
        "cronjobs": [{"metadata": metadata, "spec": {"schedule": "0 2 * * 1-5", "timeZone": "Europe/Berlin"}, "status": {"lastScheduleTime": time, "lastSuccessfulTime": time}}],
        "cronworkflows": [{"metadata": metadata, "spec": {"schedules": ["@every 1h30m"]}, "status": {"failed": 2}}],
        "schedules": [{"scheduleId": "etl", "info": {"spec": {"interval": [{"interval": "60s"}]}, "futureActionTimes": [time]}}],
        "info": {"createTime": time, "recentActions": [{"scheduleTime": "2026-02-28T00:00:00Z", "actualTime": time, "startWorkflowResult": {"workflowId": "b"}, "startWorkflowStatus": "WORKFLOW_EXECUTION_STATUS_COMPLETED"}]},
        "executions": [{"execution": {"workflowId": "a"}, "startTime": time, "status": "WORKFLOW_EXECUTION_STATUS_FAILED"}],
        "deployments": [{"id": "1", "name": "etl", "flow_id": "2", "schedules": [{"active": true, "schedule": {"interval": 60.0, "anchor_date": time}}]}],
        "flow_runs": [{"id": "3", "run_count": 1, "created": time, "auto_scheduled": true, "state": {"type": "FAILED", "timestamp": time}}],
    });
    let tick = json!({"timestamp": 1_773_000_000.0, "status": "FAILURE", "error": {"message": "failed"}});
    let state = json!({"status": "RUNNING", "schedule": {"start": 1_772_000_000.0, "cron": "0 2 * * *"}, "ticks": [tick]});
    let attempt = |id: &str, root: Option<&str>, status: &str| {
        let tags = json!([{"key": "dagster/schedule_name", "value": "nightly"}]);
        json!({"runId": id, "rootRunId": root, "jobName": "etl", "status": status, "creationTime": 1_773_000_000.0, "endTime": 1_773_000_060.0, "tags": tags})
    };
    let attempts = [attempt("b", Some("a"), "SUCCESS"), attempt("a", None, "FAILURE")];
    let dagster = json!({"runs": {"results": attempts}, "repositories": [{
        "name": "data", "jobs": [{"name": "etl", "tags": [{"key": "quorate/every", "value": "2d"}]}],
        "schedules": [{"name": "nightly", "tags": [], "job": "etl", "cron": "0 2 * * *", "zone": "Europe/Berlin", "state": state}],
        "sensors": [{"name": "files", "tags": [], "kind": "STANDARD", "targets": [{"name": "etl"}], "state": state}],
    }]});
    let series = json!({"metric": {"__name__": "depth", "queue": "a"}, "values": [[1_773_100_800, "1.5"]]});
    let mut seeds = vec![
        seed("pipelines", "dagster", dagster.to_string()),
        seed("pipelines", "query", json!({"data": {"result": [series]}, "warnings": null}).to_string()),
        seed("pipelines", "lists", lists.to_string()),
        seed("pipelines", "responses", responses.to_string()),
        seed("pipelines", "settings", "[[pipeline]]\nname = \"etl_*\"\ndeadline = \"2h\"\nignore = false\n"),
    ];
    seeds.extend(detail_seeds());
    seeds
}

/// Returns the responses about pools, causes and health. Several share one object, because unknown fields are ignored.
fn detail_seeds() -> Vec<Seed> {
    let time = "2026-03-09T23:59:00Z";
    let seconds = 1_773_100_740.0;
    let runs = json!({"results": [{
        "runId": "a", "status": "STARTING", "creationTime": seconds, "endTime": seconds,
        "rootConcurrencyKeys": ["load"], "allPools": ["load"], "tags": [{"key": "team", "value": "data"}],
    }]});
    let steps =
        json!([{"enqueuedTimestamp": seconds}, {"enqueuedTimestamp": 0.0, "assignedTimestamp": seconds}]);
    let dagster_pools = json!({
        "queued": runs, "running": runs, "ended": runs,
        "instance": {"poolConfig": {"poolGranularity": "op"}, "runQueueConfig": {"maxConcurrentRuns": 2, "tagConcurrencyLimitsYaml": "- key: team\n  limit: 2\n"}},
        "limits": {"concurrencyLimits": [{"concurrencyKey": "load", "limit": 1, "activeSlotCount": 1, "assignedStepRunIds": ["b"], "pendingSteps": steps}]},
    });
    let prefect_pools = json!({
        "work_queues": [{"id": "1", "name": "default", "work_pool_id": "1", "concurrency_limit": 1, "active_slots": 1}],
        "deployments": [{"id": "2", "work_pool_name": "default", "global_concurrency_limit": {"limit": 2, "active_slots": 1}}],
        "flow_runs": [{"work_pool_id": "1", "expected_start_time": time, "start_time": time, "end_time": time, "run_count": 1, "state": {"timestamp": time}}],
    });
    let airflow = json!({"total_entries": 1, "jobs": [{"latest_heartbeat": time}], "pools": [{
        "name": "load", "slots": -1, "occupied_slots": 1, "scheduled_slots": 2, "created_at": time,
        "dag_id": "etl", "task_id": "copy", "pool_slots": 1, "scheduled_when": time, "try_number": 1, "map_index": 2,
    }]});
    let error = json!({"message": "failed", "causes": [{"message": "inner"}], "cause": {"message": "inner"}});
    let causes = json!({
        "run": {"status": "FAILURE", "log": {"cursor": "1", "hasMore": false, "events": [{"step": "copy", "error": error}]}},
        "health": {"daemons": [{"kind": "SCHEDULER", "required": true, "heartbeat": seconds}]}, "pools": [{"name": "load", "runs": ["a"]}],
        "workspace": {"entries": [{"name": "data", "loaded": seconds, "location": {"__typename": "PythonError", "message": "failed"}}]},
        "history": {"events": [{"eventType": "FAILED", "workflowTaskFailedEventAttributes": {"failure": error}}]},
        "pendingActivities": [{"activityType": {"name": "copy"}, "attempt": 2, "lastFailure": error}],
        "name": "load", "concurrency_limit": 1, "value": "a", "end_time": time, "reason": "Failed", "message": "failed", "lastTimestamp": time,
    });
    let log =
        "[1] ERROR - Task failed with exception\nTraceback (most recent call last):\n  x\nE: v\n[2] INFO";
    vec![
        seed("pipelines", "dagster-pools", dagster_pools.to_string()),
        seed("pipelines", "prefect-pools", prefect_pools.to_string()),
        seed("pipelines", "airflow-pools", airflow.to_string()),
        seed("pipelines", "causes", causes.to_string()),
        seed("pipelines", "log", log),
        seed("pipelines", "example", WATCH_EXAMPLE),
    ]
}
