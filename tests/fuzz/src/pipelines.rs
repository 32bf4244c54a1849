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
use quorate_watch::WatchFile;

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
        "executions": [{"execution": {"workflowId": "a"}, "startTime": time, "status": "WORKFLOW_EXECUTION_STATUS_FAILED"}],
        "deployments": [{"id": "1", "name": "etl", "flow_id": "2", "schedules": [{"active": true, "schedule": {"interval": 60.0, "anchor_date": time}}]}],
        "flow_runs": [{"id": "3", "run_count": 1, "created": time, "auto_scheduled": true, "state": {"type": "FAILED", "timestamp": time}}],
    });
    let tick = json!({"timestamp": 1_773_000_000.0, "status": "FAILURE", "error": {"message": "failed"}});
    let state = json!({"status": "RUNNING", "schedule": {"start": 1_772_000_000.0, "cron": "0 2 * * *"}, "ticks": [tick]});
    let dagster = json!({"repositories": [{
        "name": "data", "jobs": [{"name": "etl", "tags": [{"key": "quorate/every", "value": "2d"}]}],
        "schedules": [{"name": "nightly", "tags": [], "job": "etl", "cron": "0 2 * * *", "zone": "Europe/Berlin", "state": state}],
        "sensors": [{"name": "files", "tags": [], "kind": "STANDARD", "targets": [{"name": "etl"}], "state": state}],
    }]});
    let series = json!({"metric": {"__name__": "depth", "queue": "a"}, "values": [[1_773_100_800, "1.5"]]});
    vec![
        seed("pipelines", "dagster", dagster.to_string()),
        seed("pipelines", "query", json!({"data": {"result": [series]}, "warnings": null}).to_string()),
        seed("pipelines", "lists", lists.to_string()),
        seed("pipelines", "responses", responses.to_string()),
        seed("pipelines", "settings", "[[pipeline]]\nname = \"etl_*\"\ndeadline = \"2h\"\nignore = false\n"),
    ]
}
