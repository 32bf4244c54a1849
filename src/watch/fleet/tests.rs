//! Tests what a fleet remembers, and compares a watcher's messages with the last part of `tests/data/pages.txt`.

use std::{collections::BTreeMap, env, fmt::Write as _, fs, sync::Arc, time::Duration};

use serde_json::{Value, json};

use super::{Entry, Fleet, FleetMemory, ReadError};
use crate::{
    EngineName,
    gauges::list_gauges,
    incidents::{Finding, Incidents},
    report::EngineMessages,
    resumes::Resumes,
};
use quorate_engines::{
    Endpoint, Login,
    airflow::{
        AirflowApi,
        reader::{AirflowReader, translate_responses},
    },
    facts::{Cause, Component, LoadError},
    reader::{History, translate_lists},
};
use quorate_explain::remedies::Remedy;
use quorate_pager::{Sender, Text};
use quorate_paging::{Channel, DeliveryState, Destination, Dispatcher, Ending, Incident, Urgency};
use quorate_pipelines::{Status, Trigger};
use quorate_runtime::http::client::HttpClient;
use quorate_types::{UnixMillis, Utc};

const SNAPSHOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/pages.txt");
const SNAPSHOT_HEADING: &str = "\n=== A watcher's messages\n";
const URL: &str = "https://airflow.example";
const DAY: u64 = 24 * 60;
/// The minute of most reads. Earlier records need room before it.
const NOW: u64 = 100 * DAY;

const fn at(minute: u64) -> UnixMillis {
    UnixMillis::new(1_791_360_000_000 + minute * 60_000)
}

fn time(minute: u64) -> String {
    Utc(at(minute)).to_rfc_3339()
}

/// Returns Airflow's responses about an hourly DAG. `runs` has a letter for each hour up to `last`: succeeded, failed or running.
fn dag(id: &str, settings: &Value, runs: &str, last: u64) -> Value {
    let mut dag = json!({"dag_id": id, "timetable_summary": "@hourly"});
    dag.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    let runs = runs.chars().rev().zip(0..).map(|(letter, age)| {
        let due = last - 60 * age;
        let state = ["success", "failed", "running"].into_iter().find(|state| state.starts_with(letter));
        json!({
            "dag_id": id, "dag_run_id": format!("run-{due}"), "run_type": "scheduled", "state": state,
            "run_after": time(due), "end_date": (letter != 'r').then(|| time(due + 2)),
        })
    });
    json!({"dags": [dag], "dag_runs": Value::from_iter(runs)})
}

/// Returns the fleet that a new process has after reading these responses, with the memory that it has stored.
fn read(memory: &FleetMemory, responses: &[Value], minute: u64) -> Fleet {
    let now = at(minute);
    let api = AirflowApi::new(Endpoint::new(HttpClient::new(), URL), Login::Anonymous, Duration::ZERO);
    let fleet = Fleet {
        reader: Arc::new(AirflowReader::new(api)),
        blockers: Ok(Vec::new()),
        unscheduled: Ok(Vec::new()),
        overrides: Vec::new(),
        entries: BTreeMap::new(),
        components: Ok(Vec::new()),
        load_errors: Ok(Vec::new()),
        vanished: Vec::new(),
        changes_error: None,
        memory: serde_json::from_value(json!(memory)).unwrap(),
        listed_at: now,
        changes_read_until: now,
        knows_open_runs: true,
    };
    poll(fleet, responses, minute)
}

/// Returns the fleet after the same process has read these responses.
fn poll(mut fleet: Fleet, responses: &[Value], minute: u64) -> Fleet {
    let now = at(minute);
    let translate = |json: String| {
        [translate_responses(json.as_bytes(), now), translate_lists(json.as_bytes(), now)].concat()
    };
    let listed = Vec::from_iter(responses.iter().map(Value::to_string).flat_map(translate));
    let definitions = listed.iter().map(|(definition, _)| definition.clone()).collect();
    fleet.replace_entries(definitions, fleet.memory.listed_at, now);
    for (definition, records) in listed {
        let history = History { runs: records.runs, ..History::default() };
        let entry = fleet.entries.get_mut(&definition.id).unwrap();
        *entry = entry.clone().with_history(history, None, &fleet.memory.outages, now);
    }
    fleet.memory.listed_at = now;
    fleet.listed_at = now;
    fleet.remember(|_| false);
    fleet
}

fn status(memory: &FleetMemory, response: &Value, minute: u64) -> Status {
    read(memory, std::slice::from_ref(response), minute).entries["etl"].status()
}

#[test]
fn a_manual_run_with_the_next_logical_date_is_judged_as_the_scheduled_run() {
    let next = json!({"next_dagrun_logical_date": time(NOW), "next_dagrun_run_after": time(NOW + 60)});
    for (case, state, date, minute, expected) in [
        ("it succeeded", "success", NOW, NOW + 115, Status::Well),
        ("it failed", "failed", NOW, NOW + 115, Status::Warning),
        ("it has another date", "success", NOW + 5, NOW + 115, Status::Warning),
        ("Airflow never moves on", "success", NOW, NOW + 200, Status::Page),
    ] {
        let mut response = dag("etl", &next, "ssss", NOW);
        response["dag_runs"].as_array_mut().unwrap().push(json!({
            "dag_id": "etl", "dag_run_id": "early", "run_type": "manual", "state": state,
            "logical_date": time(date), "run_after": time(NOW + 10), "end_date": time(NOW + 12),
        }));
        assert_eq!(status(&FleetMemory::default(), &response, minute), expected, "{case}");
    }
}

#[test]
fn a_draining_dag_counts_as_paused() {
    for (state, expected) in [("active", Status::Page), ("draining", Status::Well)] {
        let overdue =
            json!({"is_paused": false, "scheduling_state": state, "next_dagrun_run_after": time(NOW + 60)});
        assert_eq!(status(&FleetMemory::default(), &dag("etl", &overdue, "ssss", NOW), NOW + 300), expected);
    }
}

#[test]
fn a_pause_and_an_outage_stop_the_clock_across_restarts() {
    let hung = |is_paused| dag("etl", &json!({"is_paused": is_paused}), "ssssr", NOW);
    let running = read(&FleetMemory::default(), &[hung(false)], NOW + 5).memory;
    assert_eq!(status(&running, &hung(false), NOW + 200), Status::Page);

    let paused = read(&running, &[hung(true)], NOW + 6).memory;
    let resumed = read(&paused, &[hung(false)], NOW + 200).memory;
    assert_eq!(status(&resumed, &hung(false), NOW + 204), Status::Well);
    assert_eq!(status(&resumed, &hung(false), NOW + 265), Status::Page);

    let mut interrupted = running;
    interrupted.record_outage(at(NOW + 5), at(NOW + 6));
    let mut unobserved = interrupted.clone();
    interrupted.record_outage(at(NOW + 5), at(NOW + 199));
    interrupted.end_outage(at(NOW + 200));
    assert_eq!(status(&interrupted, &hung(false), NOW + 204), Status::Well);
    // The watcher itself was down from the first failed read.
    unobserved.end_outage(at(NOW + 200));
    assert_eq!(status(&unobserved, &hung(false), NOW + 204), Status::Page);
}

#[test]
fn a_remembered_pause_is_kept_while_the_history_is_unread() {
    let hung = |is_paused| [dag("etl", &json!({"is_paused": is_paused}), "ssssr", NOW)];
    let paused = read(&FleetMemory::default(), &hung(true), NOW + 6);
    let resumed = read(&paused.memory, &hung(false), NOW + 200);
    let definition = &resumed.entries["etl"].definition;
    let now = at(NOW + 245);
    let mut unread = resumed.memory.recall(Entry::new(definition.clone(), &[], now), now, now);
    // A list of changes has shown only a run that is newer than the pause.
    let newer = read(&FleetMemory::default(), &[dag("etl", &json!({}), "r", NOW + 240)], NOW + 245);
    unread.records.runs = newer.entries["etl"].records.runs.clone();
    assert_eq!(unread.with_listing(definition.clone(), &[], now, now).records.pauses.len(), 1);
}

#[test]
fn a_resume_does_not_repair_a_run_that_started_before_the_next_poll() {
    let paused =
        read(&FleetMemory::default(), &[dag("etl", &json!({"is_paused": true}), "ssss", NOW - 60)], NOW - 1);
    assert_eq!(status(&paused.memory, &dag("etl", &json!({}), "ssssf", NOW), NOW + 3), Status::Warning);
}

#[test]
fn a_success_still_counts_after_the_engine_has_deleted_it_but_not_after_it_was_cleared() {
    let settings =
        json!({"tags": [{"name": "quorate:every=30d"}], "next_dagrun_run_after": time(NOW + 90 * DAY)});
    let memory = read(&FleetMemory::default(), &[dag("etl", &settings, "s", NOW)], NOW + 5).memory;
    let purged = dag("etl", &settings, "", NOW);
    assert_eq!(status(&memory, &purged, NOW + 29 * DAY), Status::Well);
    assert_eq!(status(&memory, &purged, NOW + 31 * DAY), Status::Page);
    assert_eq!(status(&memory, &dag("etl", &settings, "f", NOW), NOW + 9), Status::Warning);
}

#[test]
fn a_repair_still_counts_after_a_ttl_has_deleted_it() {
    let workflow = |name: String, due: u64, phase: &str| {
        let metadata = json!({
            "namespace": "data", "name": name, "uid": "2", "creationTimestamp": time(due),
            "labels": {"workflows.argoproj.io/cron-workflow": "etl"},
            "annotations": {"workflows.argoproj.io/scheduled-time": time(due)},
        });
        json!({"metadata": metadata, "status": {"phase": phase, "finishedAt": time(due + 1)}})
    };
    let scheduled = |due, phase| workflow(format!("etl-{}", at(due).as_millis() / 1_000), due, phase);
    let read = |memory: &FleetMemory, succeeded: u64, workflows: &[Value], minute: u64| {
        let cron = json!({
            "metadata": {"namespace": "data", "name": "etl", "uid": "1", "creationTimestamp": time(NOW - 1)},
            "spec": {"schedule": "0 * * * *"},
            "status": {"lastScheduledTime": time(minute - minute % 60), "succeeded": succeeded, "failed": 3},
        });
        read(memory, &[json!({"cronworkflows": [cron], "workflows": workflows})], minute)
    };
    let healthy = read(&FleetMemory::default(), 1, &[scheduled(NOW, "Succeeded")], NOW + 2);
    let failures = [60, 120, 180].map(|delay| scheduled(NOW + delay, "Failed"));
    let broken = read(&healthy.memory, 1, &failures, NOW + 185);
    let repair = [workflow("etl-manual".to_owned(), NOW + 190, "Succeeded")];
    let repaired = read(&broken.memory, 1, &[&failures[..], &repair].concat(), NOW + 195);
    let expired = read(&repaired.memory, 1, &failures, NOW + 200);
    let statuses = [broken, repaired, expired].map(|fleet| fleet.entries["data/etl"].status());
    assert_eq!(statuses, [Status::Page, Status::Well, Status::Well]);
}

/// Returns the lists of a CronJob and of a CronWorkflow with these runs. Each run has its due minute and a letter:
/// succeeded, failed, running, or a manual success. It ends after a minute.
fn cron_lists(schedule: &str, last_scheduled: u64, runs: &[(u64, char)]) -> [Value; 2] {
    let mut jobs = Vec::new();
    let mut workflows = Vec::new();
    for &(due, letter) in runs {
        let name = |unit_ms: u64| match letter {
            'm' => format!("etl-manual{due}"),
            _ => format!("etl-{}", at(due).as_millis() / unit_ms),
        };
        let metadata = |name: String| {
            json!({
                "namespace": "data", "name": name, "uid": "2", "creationTimestamp": time(due),
                "ownerReferences": [{"kind": "CronJob", "uid": "1"}],
                "labels": {"workflows.argoproj.io/cron-workflow": "etl"},
                "annotations": {"workflows.argoproj.io/scheduled-time": time(due)},
            })
        };
        let (condition, phase) = match letter {
            'f' => ("Failed", "Failed"),
            'r' => ("", "Running"),
            _ => ("Complete", "Succeeded"),
        };
        let ended = (letter != 'r').then(|| time(due + 1));
        let conditions = json!([{"type": condition, "status": "True", "lastTransitionTime": ended}]);
        jobs.push(json!({"metadata": metadata(name(60_000)), "status": {"conditions": conditions}}));
        workflows.push(
            json!({"metadata": metadata(name(1_000)), "status": {"phase": phase, "finishedAt": ended}}),
        );
    }
    let last_success = runs.iter().filter(|(_, letter)| "sm".contains(*letter)).map(|(due, _)| due + 1).max();
    let cron = json!({
        "metadata": {"namespace": "data", "name": "etl", "uid": "1", "creationTimestamp": time(NOW - 1)},
        "spec": {"schedule": schedule},
        "status": {
            "lastScheduleTime": time(last_scheduled), "lastSuccessfulTime": last_success.map(time),
            "lastScheduledTime": time(last_scheduled), "succeeded": 1, "failed": 1,
        },
    });
    [json!({"cronjobs": [cron], "jobs": jobs}), json!({"cronworkflows": [cron], "workflows": workflows})]
}

/// Checks the status after each read, for both engines of [`cron_lists`], with and without restarts.
fn check_cron_reads(reads: &[(u64, [Value; 2], Status)]) {
    for (index, engine) in ["Kubernetes", "Argo"].into_iter().enumerate() {
        let mut running = read(&FleetMemory::default(), &[], NOW);
        let mut restarted = running.clone();
        for (minute, lists, expected) in reads {
            running = poll(running, &lists[index..=index], *minute);
            restarted = read(&restarted.memory, &lists[index..=index], *minute);
            let statuses = [&running, &restarted].map(|fleet| fleet.entries["data/etl"].status());
            assert_eq!(statuses, [*expected; 2], "{engine} at minute {}", minute - NOW);
        }
    }
}

const HOURLY: &str = "0 * * * *";

#[test]
fn a_new_schedule_neither_excuses_missed_runs_nor_adds_any() {
    let first = [(NOW, 's')];
    for schedule in ["TZ=Etc/UTC 0 * * * *", "30 * * * *", "@yearly"] {
        check_cron_reads(&[
            (NOW + 185, cron_lists(HOURLY, NOW, &first), Status::Page),
            (NOW + 186, cron_lists(schedule, NOW, &first), Status::Page),
            (NOW + 187, cron_lists(schedule, NOW, &first), Status::Page),
            (NOW + 192, cron_lists(schedule, NOW, &[(NOW, 's'), (NOW + 190, 'm')]), Status::Well),
        ]);
    }
    check_cron_reads(&[
        (NOW + 185, cron_lists(HOURLY, NOW, &first), Status::Page),
        (NOW + 212, cron_lists("30 * * * *", NOW + 210, &[(NOW, 's'), (NOW + 210, 's')]), Status::Well),
    ]);
    check_cron_reads(&[
        (NOW + 5, cron_lists("@yearly", NOW, &first), Status::Well),
        (NOW + 3 * DAY + 5, cron_lists(HOURLY, NOW, &first), Status::Well),
        (NOW + 3 * DAY + 6, cron_lists(HOURLY, NOW, &first), Status::Well),
    ]);
}

#[test]
fn manual_successes_that_displace_the_history_repair_only_once() {
    let kept = |hour: u64, success: (u64, char)| {
        cron_lists(HOURLY, NOW + 60 * hour, &[success, (NOW + 60 * hour, 'f')])
    };
    let manual = |hour: u64| (NOW + 60 * hour + 10, 'm');
    check_cron_reads(&[
        (NOW + 65, kept(1, (NOW, 's')), Status::Warning),
        (NOW + 75, kept(1, manual(1)), Status::Well),
        (NOW + 125, kept(2, manual(1)), Status::Warning),
        (NOW + 135, kept(2, manual(2)), Status::Warning),
        (NOW + 195, kept(3, manual(3)), Status::Warning),
        (NOW + 255, kept(4, manual(4)), Status::Page),
        (NOW + 315, kept(5, manual(5)), Status::Page),
        (NOW + 365, cron_lists(HOURLY, NOW + 360, &[(NOW + 300, 'f'), (NOW + 360, 's')]), Status::Well),
    ]);
}

#[test]
fn successes_that_manual_ones_displace_between_two_reads_are_not_owed() {
    let mut reads = vec![(NOW + 5, cron_lists(HOURLY, NOW, &[(NOW, 's')]), Status::Well)];
    let mut success = (NOW, 's');
    for due in (1..6).map(|hour| NOW + 60 * hour) {
        // The first read comes just before the engine creates the run.
        reads.push((due, cron_lists(HOURLY, due - 60, &[success]), Status::Well));
        success = (due + 2, 'm');
        reads.push((due + 5, cron_lists(HOURLY, due, &[success]), Status::Well));
    }
    check_cron_reads(&reads);
}

#[test]
fn a_slow_success_does_not_hide_the_next_failure_once_its_job_is_deleted() {
    // The run of minute 0 succeeds at minute 70, and that of minute 60 never does.
    let list = |policy: &str, minute: u64, runs: &[(u64, char)]| {
        let [mut lists, _] = cron_lists(HOURLY, NOW + 60, runs);
        lists["cronjobs"][0]["spec"]["concurrencyPolicy"] = json!(policy);
        lists["cronjobs"][0]["status"]["lastSuccessfulTime"] = json!((minute >= 70).then(|| time(NOW + 70)));
        if runs.first() == Some(&(NOW, 's')) {
            lists["jobs"][0]["status"]["completionTime"] = json!(time(NOW + 70));
        }
        [lists]
    };
    let failed = (NOW + 60, 'f');
    let rows = [
        ("both are deleted", "Allow", 71, vec![(NOW, 's')], vec![]),
        ("the delayed run fails", "Forbid", 71, vec![(NOW, 's'), failed], vec![]),
        ("no read sees it fail", "Forbid", 71, vec![(NOW, 's'), (NOW + 60, 'r')], vec![]),
        ("no read sees the success", "Allow", 69, vec![(NOW, 'r'), failed], vec![failed]),
    ];
    for (situation, policy, minute, seen, kept) in rows {
        let first = read(&FleetMemory::default(), &list(policy, minute, &seen), NOW + minute);
        let deleted = poll(first, &list(policy, 72, &kept), NOW + 72);
        let restarted = read(&deleted.memory, &list(policy, 73, &kept), NOW + 73);
        for fleet in [deleted, restarted] {
            let debt = fleet.entries["data/etl"].verdict().unwrap().debt.as_ref();
            assert_eq!(debt.map(|debt| debt.oldest_due), Some(at(NOW + 60)), "{situation}");
        }
    }
}

#[test]
fn missed_runs_are_forgotten_if_a_deleted_workflow_may_have_succeeded_since() {
    let [_, stopped] = cron_lists(HOURLY, NOW, &[(NOW, 's')]);
    let paging = read(&FleetMemory::default(), &[stopped], NOW + 185);
    let [_, running] = cron_lists(HOURLY, NOW + 300, &[(NOW + 300, 'r')]);
    let recovered = read(&paging.memory, &[running], NOW + 301);
    let statuses = [paging, recovered].map(|fleet| fleet.entries["data/etl"].status());
    assert_eq!(statuses, [Status::Page, Status::Well]);
}

#[test]
fn a_pipeline_of_unknown_age_counts_from_when_it_was_first_seen() {
    let never_run = dag("etl", &json!({"tags": [{"name": "quorate:every=1h"}]}), "", NOW);
    assert_eq!(status(&FleetMemory::default(), &never_run, NOW), Status::Well);
    let memory = read(&FleetMemory::default(), std::slice::from_ref(&never_run), NOW).memory;
    assert_eq!(status(&memory, &never_run, NOW + 60), Status::Page);
}

#[test]
fn a_failure_stays_owed_after_the_engine_s_retention_has_deleted_it() {
    let read = |memory: &FleetMemory, due: u64, status: &str| {
        let schedule = json!({"scheduleId": "etl", "info": {"spec": {"interval": [{"interval": "86400s"}]}}});
        let status = format!("WORKFLOW_EXECUTION_STATUS_{status}");
        let run = json!({"execution": {"workflowId": time(due)}, "startTime": time(due), "status": status});
        read(memory, &[json!({"schedules": [schedule], "executions": [run]})], due + 1)
    };
    let first = read(&FleetMemory::default(), NOW, "FAILED").memory;
    let second = read(&first, NOW + DAY, "FAILED").memory;
    assert_eq!(read(&second, NOW + 2 * DAY, "FAILED").entries["etl"].status(), Status::Page);
    assert_eq!(read(&second, NOW + 2 * DAY, "COMPLETED").entries["etl"].status(), Status::Well);
    assert_eq!(
        read(&FleetMemory::default(), NOW + 2 * DAY, "FAILED").entries["etl"].status(),
        Status::Warning
    );
}

#[test]
fn a_named_time_is_owed_across_restarts_unless_a_pause_or_a_change_may_have_cancelled_it() {
    let list = |minute: u64, fields: &Value| {
        let next = time(NOW + minute - minute % 60 + 60);
        let actions = json!([{"scheduleTime": time(NOW), "actualTime": time(NOW)}]);
        let spec = json!({"structuredCalendar": [{"second": [{}]}]});
        let mut info = json!({"spec": spec, "futureActionTimes": [next], "recentActions": actions});
        info.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        [json!({"schedules": [{"scheduleId": "etl", "info": info}]})]
    };
    let same = json!({});
    let paused = json!({"paused": true});
    let note = |text: &str| json!({"notes": text});
    let new_spec = json!({"spec": {"structuredCalendar": [{"second": [{}], "hour": [{"start": 3}]}]}});
    let rows = [
        ("it is skipped", vec![(61, same.clone())], 60),
        ("a pause covers it", vec![(59, paused.clone()), (61, same.clone())], 120),
        ("an unseen pause covers it", vec![(61, note("resumed"))], 120),
        ("a new spec removes it", vec![(61, new_spec.clone())], 120),
        ("the Schedule is created again", vec![(61, json!({"recentActions": []}))], 120),
        ("a new spec keeps it", vec![(59, new_spec.clone()), (61, new_spec.clone())], 60),
        ("a new spec follows it", vec![(61, same.clone()), (62, new_spec)], 60),
        ("a pause follows it", vec![(61, same.clone()), (62, paused), (63, same.clone())], 60),
        ("every read finds a change", vec![(61, note("1")), (121, note("2")), (181, note("3"))], 120),
    ];
    for (situation, reads, owed) in rows {
        let mut running = read(&FleetMemory::default(), &list(58, &same), NOW + 58);
        let mut restarted = running.clone();
        for (minute, fields) in reads {
            running = poll(running, &list(minute, &fields), NOW + minute);
            restarted = read(&restarted.memory, &list(minute, &fields), NOW + minute);
        }
        let next_due = [running, restarted].map(|fleet| fleet.entries["etl"].records.next_due);
        assert_eq!(next_due, [Some(at(NOW + owed)); 2], "{situation}");
    }
}

#[test]
fn a_watcher_that_was_down_finds_a_skipped_time_after_one_that_ran() {
    let list = |future: [u64; 2], executions: &[Value]| {
        let future = future.map(|minute| time(NOW + minute));
        let info = json!({"spec": {"interval": [{"interval": "3600s"}]}, "futureActionTimes": future});
        [json!({"schedules": [{"scheduleId": "etl", "info": info}], "executions": executions})]
    };
    let memory = read(&FleetMemory::default(), &list([60, 120], &[]), NOW + 59).memory;
    let status = "WORKFLOW_EXECUTION_STATUS_COMPLETED";
    let run = json!({"execution": {"workflowId": "etl"}, "startTime": time(NOW + 60), "status": status});
    let restarted = read(&memory, &list([180, 240], &[run]), NOW + 125);
    assert_eq!(restarted.entries["etl"].records.next_due, Some(at(NOW + 120)));
}

#[test]
fn a_retry_that_polls_do_not_reach_pages_for_the_engine_and_not_for_the_pipeline() {
    let mut fleet = read(&FleetMemory::default(), &[dag("etl", &json!({}), "ssss", NOW)], NOW + 5);
    let error = ReadError { message: "it returned 500".to_owned() };
    fleet.entries.get_mut("etl").unwrap().mark_unreadable(error, at(NOW + 5));
    let messages = EngineMessages { name: &EngineName::default(), url: URL, now: at(NOW) };
    assert!(matches!(messages.observations(&fleet)[0].finding, Finding::Unreadable));
    for (minute, is_engine_at_fault) in [(NOW + 20, false), (NOW + 70, true)] {
        fleet.listed_at = at(minute);
        assert!(matches!(messages.observations(&fleet)[0].finding, Finding::Unread));
        assert_eq!(messages.about_failed_queries(&fleet, None).is_some(), is_engine_at_fault);
    }
}

/// Returns the gauge of failed attempts at `minute`, for a DAG whose last run was due at [`NOW`].
fn attempts(settings: &Value, runs: &str, resumes: &Resumes, is_paging: bool, minute: u64) -> u64 {
    let fleet = read(&FleetMemory::default(), &[dag("etl", settings, runs, NOW)], minute);
    let gauges = list_gauges("airflow", Some(&fleet), &[], resumes, |_| is_paging);
    gauges.iter().find(|gauge| gauge.metric.name == "pipeline_failed_attempts").unwrap().value
}

#[test]
fn failed_attempts_count_only_while_the_newest_is_recent() {
    let none = Resumes::default();
    assert_eq!(attempts(&json!({}), "sssfff", &none, true, NOW + DAY), 3);
    assert_eq!(attempts(&json!({}), "sssfff", &none, true, NOW + 2 * DAY), 0);
    assert_eq!(attempts(&json!({"is_paused": true}), "sssfff", &none, true, NOW + 2 * DAY), 3);
    assert_eq!(attempts(&json!({}), "sssfff", &none, false, NOW + 5), 0, "it is too long broken to page");
}

#[test]
fn a_failure_that_another_pipeline_started_does_not_make_old_attempts_recent() {
    let mut responses = dag("etl", &json!({}), "sssffff", NOW);
    responses["dag_runs"][0]["run_type"] = json!("operator_triggered");
    let fleet = read(&FleetMemory::default(), &[responses], NOW + 5);
    let newest = fleet.entries["etl"].records.runs.iter().next_back().unwrap();
    assert_eq!(newest.trigger, Trigger::Pipeline);
    let mut resumes = Resumes::default();
    resumes.restored_at = at(NOW - 1);
    let gauges = list_gauges("airflow", Some(&fleet), &[], &resumes, |_| true);
    assert_eq!(gauges.iter().find(|gauge| gauge.metric.name == "pipeline_failed_attempts").unwrap().value, 0);
}

#[test]
fn a_resume_is_stored_only_for_a_listed_pipeline_and_never_in_the_future() {
    let fleet = read(&FleetMemory::default(), &[dag("etl", &json!({}), "sssfff", NOW)], NOW + 5);
    let remedies = ["etl", "unlisted"].map(|name| Remedy {
        pipeline: name.to_owned(),
        resumed_at: Some(at(NOW + DAY)),
        ..Remedy::default()
    });
    let mut resumes = Resumes::default();
    resumes.record(&EngineName::default(), &fleet, &remedies, at(NOW + 5));
    assert_eq!(["etl", "unlisted"].map(|name| resumes.latest(name)), [at(NOW + 5), UnixMillis::ZERO]);
}

#[test]
fn failed_attempts_count_only_after_a_failure_that_follows_each_resume_and_restore() {
    let fleet = read(&FleetMemory::default(), &[dag("etl", &json!({}), "sssfff", NOW)], NOW + 5);
    let resumed = |engine: &str, minute| {
        let remedy = Remedy {
            engine: Some(engine.to_owned()),
            pipeline: "etl".to_owned(),
            resumed_at: Some(at(minute)),
            ..Remedy::default()
        };
        let mut resumes = Resumes::default();
        resumes.record(&EngineName::default(), &fleet, &[remedy], at(minute));
        // The replica has forgotten it, and the watcher has restarted.
        resumes.record(&EngineName::default(), &fleet, &[], at(minute + 1));
        serde_json::from_value::<Resumes>(json!(resumes)).unwrap()
    };
    let mut restored = Resumes::default();
    restored.restored_at = at(NOW + 3);
    let rows = [
        (resumed("airflow", NOW + 3), 0),
        (resumed("airflow", NOW + 1), 3),
        (resumed("prefect", NOW + 3), 3),
        (restored, 0),
    ];
    for (resumes, expected) in rows {
        assert_eq!(attempts(&json!({}), "sssfff", &resumes, true, NOW + 5), expected, "{resumes:?}");
    }
}

#[test]
fn failures_are_no_attempts_again_if_the_success_after_them_is_cleared_or_deleted() {
    assert_eq!(attempts(&json!({}), "sssfff", &Resumes::default(), true, NOW + 125), 3);
    for (runs, last) in [("sssfffs", NOW + 60), ("sssfffsr", NOW + 120)] {
        let recovered = read(&FleetMemory::default(), &[dag("etl", &json!({}), runs, last)], last + 5);
        let mut resumes = Resumes::default();
        resumes.record(&EngineName::default(), &recovered, &[], at(last + 5));
        assert_eq!(attempts(&json!({}), "sssfff", &resumes, true, NOW + 125), 0, "{runs}");
    }

    let failing = read(&FleetMemory::default(), &[dag("etl", &json!({}), "sssfff", NOW)], NOW + 5);
    let mut resumes = Resumes::default();
    resumes.record(&EngineName::default(), &failing, &[], at(NOW + 5));
    assert_eq!(attempts(&json!({}), "sssfff", &resumes, true, NOW + 5), 3);
}

#[test]
fn a_message_names_quorate_s_pause_also_after_it_has_ended() {
    let name = EngineName::default();
    let messages = EngineMessages { name: &name, url: URL, now: at(NOW + 9) };
    let action = |fleet: &Fleet| messages.observations(fleet).remove(0).message.action;
    let flaky = |is_paused| [dag("etl", &json!({"is_paused": is_paused}), "ssssffffff", NOW)];
    let mut paused = read(&FleetMemory::default(), &flaky(true), NOW + 5);
    paused.entries.get_mut("etl").unwrap().records.pauses[0].is_by_quorate = true;
    assert_eq!(action(&paused), "Only a person resumes this DAG.");
    paused.entries.get_mut("etl").unwrap().paused_target = Some("airflow/dag/etl".to_owned());
    assert!(action(&paused).contains("`quorate why airflow/dag/etl` shows which"));
    paused.remember(|_| false);
    let resumed = read(&paused.memory, &flaky(false), NOW + 9);
    assert!(action(&resumed).starts_with("quorate had paused this DAG"));

    let later = |runs| read(&resumed.memory, &[dag("etl", &json!({}), runs, NOW + 9 * 60)], NOW + 9 * 60 + 5);
    assert!(action(&later("ssssfffffffffffffff")).starts_with("quorate had paused this DAG"));
    assert!(!action(&later("ssssffffffssssssfff")).contains("paused"), "it has recovered in between");
}

fn broken_fleet() -> Fleet {
    let none = json!({});
    let mut fleet = read(
        &FleetMemory::default(),
        &[
            dag("orders", &none, "ssssff", NOW - 20),
            dag("invoices", &none, "ssssr", NOW - 120),
            dag("exports", &json!({"next_dagrun_run_after": time(NOW - 180)}), "ssss", NOW - 240),
            dag(
                "ledger",
                &json!({"is_paused": true, "max_consecutive_failed_dag_runs": 2}),
                "sssff",
                NOW - 300,
            ),
            dag("partners", &json!({"tags": [{"name": "quorate:every=6h"}]}), "ssss", NOW - 420),
            dag("clicks", &none, "ssssf", NOW - 10),
            dag("legacy", &none, "ssssf", NOW - 60 * DAY),
            dag("billing", &json!({"tags": [{"name": "quorate:dedline=2h"}]}), "ssss", NOW - 10),
        ],
        NOW,
    );
    let failure =
        Cause::TaskFailed { task: "load".to_owned(), error: Some("ValueError: no rows".to_owned()) };
    fleet.entries.get_mut("orders").unwrap().cause = Ok(Some(failure));
    let wait = Cause::PoolFull { task: "copy".to_owned(), pool: "warehouse".to_owned() };
    fleet.entries.get_mut("invoices").unwrap().cause = Ok(Some(wait));
    let error = "ModuleNotFoundError: No module named 'pandas'".to_owned();
    fleet.memory.vanished.insert("refunds".to_owned(), at(NOW - 5));
    fleet.load_errors = Ok(vec![LoadError { file: "reports.py".to_owned(), error }]);
    fleet
}

/// Returns the incidents of a first start, and each kind of incident by itself.
fn sample_incidents() -> Vec<Vec<Incident>> {
    let name = EngineName::default();
    let messages = EngineMessages { name: &name, url: URL, now: at(NOW) };
    let mut fleet = broken_fleet();
    let mut first_start = Incidents::default();
    first_start.observe_subjects(messages.observations(&fleet), |_| false, at(NOW));
    let mut later = Incidents::default();
    later.observe_subjects(Vec::new(), |_| false, at(NOW));
    fleet.entries.remove("legacy");
    later.observe_subjects(messages.observations(&fleet), |_| false, at(NOW));
    let mut incidents = later.to_deliver(&name);

    let last_heartbeat = Some(at(NOW - 3));
    let scheduler = Component {
        name: "scheduler",
        is_scheduler: true,
        is_needed: Some(true),
        is_healthy: false,
        last_heartbeat,
    };
    fleet.components = Ok(vec![scheduler]);
    fleet
        .entries
        .get_mut("orders")
        .unwrap()
        .mark_unreadable(ReadError { message: "it returned 500".to_owned() }, at(NOW));
    let mut observations = messages.observations(&fleet).into_iter();
    let others = [
        messages.about_scheduler(&fleet),
        Some(messages.about_unreadable_engine("the connection was refused".to_owned(), None)),
        messages.about_failed_queries(&fleet, Some(&"it returned 403 Forbidden".to_owned())),
        observations
            .find(|observation| observation.key.ends_with("orders"))
            .map(|observation| observation.message),
    ];
    let page = Incident { urgency: Urgency::Page, ..incidents[0].clone() };
    incidents.extend(others.map(|message| Incident { message: message.unwrap(), ..page.clone() }));
    [first_start.to_deliver(&name)].into_iter().chain(incidents.into_iter().map(|one| vec![one])).collect()
}

fn chat_text(incidents: &[Incident], omits_error_text: bool) -> String {
    let chat = Destination { name: "chat".to_owned(), channel: Channel::Chat, fingerprint: String::new() };
    let mut dispatcher = Dispatcher::new(vec![chat.clone()], Vec::new(), DeliveryState::default(), at(NOW));
    dispatcher.update(incidents, |_| Ending::Recovered, at(NOW));
    let has_page = incidents.iter().any(|incident| incident.urgency == Urgency::Page);
    let now = if has_page { at(NOW) } else { at(NOW + 1) };
    let notification = dispatcher.next(&chat, now).unwrap();
    let sender = Sender { id: String::new(), name: "the watcher on ops-1".to_owned() };
    Text::new(&notification, &sender, omits_error_text, now).to_string()
}

#[test]
fn each_message_leads_with_the_broken_thing_and_equals_the_snapshot() {
    let mut expected = String::new();
    for incidents in sample_incidents() {
        let text = chat_text(&incidents, false);
        assert!(text.starts_with("Airflow"), "{text}");
        writeln!(expected, "\n---\n{text}").unwrap();
        let without_errors = chat_text(&incidents, true);
        assert!(
            !without_errors.contains("Error") && !without_errors.contains("returned"),
            "{without_errors}"
        );
    }
    let stored = fs::read_to_string(SNAPSHOT).unwrap();
    let (others, own) = stored.split_once(SNAPSHOT_HEADING).unwrap_or((&stored, ""));
    if env::var_os("QUORATE_WRITE_REFERENCES").is_some() {
        fs::write(SNAPSHOT, [others, SNAPSHOT_HEADING, &expected].concat()).unwrap();
    } else {
        assert_eq!(own, expected);
    }
}
