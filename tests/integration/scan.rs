//! Tests `quorate scan` on histories and failures that are too slow or too hard to produce in a real Airflow.

mod airflow;

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use axum::http::StatusCode;
use serde_json::{Value, json};

use self::airflow::{DAY, MINUTE, MockAirflow, Run, format_time};
use crate::harness::cluster::{quorate_command, temp_directory};

struct Scan {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

async fn scan(url: &str, flags: &[&str]) -> Scan {
    let mut command = tokio::process::Command::from(quorate_command());
    let output = command
        .args(["scan", "--engine", "airflow", "--url", url])
        .args(flags)
        .output()
        .await
        .expect("it runs");
    let text = |bytes| String::from_utf8(bytes).expect("it is text");
    Scan { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
}

async fn pipelines(url: &str, flags: &[&str]) -> BTreeMap<String, Value> {
    let output = scan(url, &[&["-o", "jsonl"], flags].concat()).await;
    let records =
        output.stdout.lines().map(|line| serde_json::from_str::<Value>(line).expect("each line is JSON"));
    records.filter_map(|record| Some((record["id"].as_str()?.to_owned(), record))).collect()
}

fn statuses(pipelines: &BTreeMap<String, Value>) -> BTreeMap<&str, (&Value, &Value)> {
    pipelines.iter().map(|(id, record)| (id.as_str(), (&record["status"], &record["reasons"]))).collect()
}

/// Returns an Airflow with 300 DAGs, of which about one in ten has an unusual end to its history.
fn mixed_fleet() -> MockAirflow {
    let unusual = [
        "f",
        "fff",
        "ffS",
        "fSf",
        "fSfSf",
        "fffffsfs",
        "ffffffssss",
        "fffffsssss",
        "ossssssssssssss",
        "fSSSSSSSS",
        "oo",
        "ooo",
        "ffff",
    ];
    let mut airflow = MockAirflow::new();
    for number in 0..300 {
        let end = if number % 9 == 0 { unusual[number / 9 % unusual.len()] } else { "" };
        airflow.add(
            &format!("dag_{number}"),
            [5 * MINUTE, 60 * MINUTE, DAY, 7 * DAY][number % 4],
            &("s".repeat(30) + end),
        );
    }
    airflow
}

#[tokio::test]
async fn screening_finds_what_reading_every_history_finds_with_far_fewer_requests() {
    let directory = temp_directory();
    let html = directory.path().join("all.html");
    let (url, airflow) = mixed_fleet().serve().await;
    let screened = pipelines(&url, &[]).await;
    let screening_requests = airflow.requests.swap(0, Relaxed);
    let read = pipelines(&url, &["--html", &html.to_string_lossy()]).await;
    assert_eq!(statuses(&screened), statuses(&read));
    for status in ["page", "warning", "well"] {
        assert!(read.values().filter(|pipeline| pipeline["status"] == status).count() >= 5, "{status}");
    }
    assert!(screening_requests < 130 && airflow.requests.load(Relaxed) > 300, "{screening_requests}");

    let small_pages = MockAirflow { page_limit: 7, ..mixed_fleet() };
    let only_get = MockAirflow { refused: Some(("/list", StatusCode::METHOD_NOT_ALLOWED)), ..mixed_fleet() };
    let no_wildcard = MockAirflow { refused: Some(("/~/", StatusCode::FORBIDDEN)), ..mixed_fleet() };
    for limited in [small_pages, only_get, no_wildcard] {
        assert_eq!(statuses(&pipelines(&limited.serve().await.0, &[]).await), statuses(&read));
    }
}

#[tokio::test]
async fn a_long_incident_has_its_true_start_and_costs_few_requests() {
    let mut airflow = MockAirflow::new();
    let failures = "f".repeat(5_000);
    airflow.add("broken", MINUTE, &format!("{}{failures}", "s".repeat(30)));
    airflow.add("repaired_once", MINUTE, &format!("{}{failures}S{failures}S{failures}", "s".repeat(30)));
    airflow.add("never_worked", MINUTE, &failures);
    let (url, airflow) = airflow.serve().await;
    let found = pipelines(&url, &[]).await;
    for (id, minutes) in [("broken", 5_000), ("repaired_once", 10_001), ("never_worked", 5_000)] {
        assert_eq!(found[id]["status"], "page", "{id}");
        assert_eq!(found[id]["since_ms"], (airflow.now - minutes * MINUTE) * 1_000, "{id}");
        assert!(found[id]["summary"].as_str().is_some_and(|text| text.starts_with("more than")), "{id}");
    }
    assert!(airflow.requests.load(Relaxed) < 30);
}

#[tokio::test]
async fn a_schedule_that_airflow_skips_pages_although_its_next_time_is_recent() {
    let mut airflow = MockAirflow::new();
    // On a whole five minutes for the runs, which are due a minute earlier.
    airflow.now = (airflow.now - MINUTE) / (5 * MINUTE) * (5 * MINUTE) + MINUTE;
    let next_run = json!(format_time(airflow.now - 6 * MINUTE));
    let pressed_again = Run { due: airflow.now - MINUTE, run_type: "manual", state: "queued" };
    for (id, outcomes, newest) in
        [("never_created", "ssssss", None), ("blocked", "ssssssO", Some(pressed_again))]
    {
        let dag = airflow.add(id, 5 * MINUTE, outcomes);
        dag.runs.iter_mut().for_each(|run| run.due -= 3 * DAY);
        dag.runs.extend(newest);
        dag.fields.extend([
            ("next_dagrun_run_after", next_run.clone()),
            ("max_active_runs", json!(1)),
            ("timetable_summary", json!("*/5 * * * *")),
        ]);
    }
    let (url, airflow) = airflow.serve().await;
    let found = pipelines(&url, &[]).await;
    for id in ["never_created", "blocked"] {
        assert_eq!(found[id]["status"], "page", "{id}");
        assert_eq!(found[id]["since_ms"], (airflow.now - 3 * DAY + 4 * MINUTE) * 1_000, "{id}");
    }
}

#[tokio::test]
async fn resumed_dags_do_not_page_while_the_scheduler_creates_their_runs() {
    let mut airflow = MockAirflow::new();
    let next_run = airflow.now - 600 * MINUTE;
    for (id, hidden_for_reads) in [("first", 1), ("second", 2)] {
        let dag = airflow.add(id, DAY, "ssssss");
        dag.runs.iter_mut().for_each(|run| run.due -= 40 * DAY);
        dag.fields.extend([
            ("next_dagrun_run_after", json!(format_time(next_run))),
            ("timetable_summary", json!("1 day, 0:00:00")),
        ]);
        dag.runs.push(Run { due: next_run, run_type: "scheduled", state: "success" });
        dag.hides_newest_run = hidden_for_reads.into();
    }
    let found = pipelines(&airflow.serve().await.0, &[]).await;
    assert_eq!(["first", "second"].map(|id| &found[id]["status"]), ["well", "well"]);
}

#[tokio::test]
async fn every_finds_the_last_success_behind_many_manual_failures() {
    let mut airflow = MockAirflow::new();
    for (id, outcomes) in [
        ("recent", "S".repeat(200) + &"F".repeat(150)),
        ("old", "S".to_owned() + &"F".repeat(900)),
        ("never", "F".repeat(900)),
    ] {
        let fields = [("timetable_summary", Value::Null), ("tags", json!([{"name": "quorate:every=26h"}]))];
        airflow.add(id, 5 * MINUTE, &outcomes).fields.extend(fields);
    }
    let found = pipelines(&airflow.serve().await.0, &[]).await;
    assert_eq!(["recent", "old", "never"].map(|id| &found[id]["status"]), ["well", "page", "page"]);
}

#[tokio::test]
async fn the_estimate_counts_each_past_incident_once() {
    let mut airflow = MockAirflow::new();
    let week = |failures: usize| "s".repeat(168 - failures) + &"f".repeat(failures);
    airflow.add("hourly", 60 * MINUTE, &[week(9), week(9), week(1), week(9), week(0)].concat());
    let (url, _airflow) = airflow.serve().await;
    let output = scan(&url, &["--since", "25d"]).await;
    assert!(output.stdout.contains("hourly: 2 pages, 3 warnings"), "{}", output.stdout);
    assert_eq!(output.code, Some(0), "nothing is wrong now");
}

#[tokio::test]
async fn a_dag_in_a_broken_file_stays_but_one_that_was_removed_does_not_return() {
    let mut airflow = MockAirflow::new();
    let now = airflow.now;
    for (id, file, parsed) in [
        ("broken", "a.py", now),
        ("removed", "a.py", now - MINUTE),
        ("valid", "a.py", now - DAY),
        ("invalid", "a.py", now - DAY),
        ("deleted", "b.py", now),
    ] {
        airflow.add(id, DAY, "sss").fields.extend([
            ("is_stale", json!(true)),
            ("has_import_errors", json!(true)),
            ("fileloc", json!(file)),
            ("last_parsed_time", json!(format_time(parsed))),
        ]);
    }
    let error = |id: u8, file: &str, text: &str| json!({"import_error_id": id, "filename": file, "stack_trace": text});
    airflow.import_errors =
        vec![error(1, "a.py", "Cycle detected in DAG: invalid"), error(2, "new.py", "SyntaxError: x\n")];
    let (url, _airflow) = airflow.serve().await;
    let output = scan(&url, &[]).await.stdout;
    for expected in [
        "WARNING  new.py does not load: SyntaxError: x",
        "WARNING  broken: its code does not load",
        "2 pipelines:",
        "hangs the parser: deleted, removed, valid\n",
    ] {
        assert!(output.contains(expected), "{output}");
    }
}

#[tokio::test]
async fn what_cannot_be_read_is_unknown_and_the_exit_code_says_what_happened() {
    for (refused, code, expected) in [
        (None, 0, "2 pipelines: 2 well"),
        (Some(("/dagRuns", StatusCode::FORBIDDEN)), 3, "2 pipelines: 2 unknown"),
        (
            Some(("/monitor", StatusCode::INTERNAL_SERVER_ERROR)),
            3,
            "UNKNOWN  the scheduler's state could not be read",
        ),
        (
            Some(("/importErrors", StatusCode::FORBIDDEN)),
            3,
            "UNKNOWN  the list of import errors could not be read",
        ),
        (Some(("/dags", StatusCode::UNAUTHORIZED)), 4, "next: pass --user with --password-file"),
        (Some(("/dags", StatusCode::INTERNAL_SERVER_ERROR)), 1, "/api/v2/dags returned 500"),
    ] {
        let mut airflow = MockAirflow { refused, ..MockAirflow::new() };
        airflow.add("one", DAY, "ssssss");
        airflow.add("two", DAY, "sssfss");
        let Scan { code: found, stdout, stderr } = scan(&airflow.serve().await.0, &[]).await;
        assert!(
            found == Some(code) && (stdout.clone() + &stderr).contains(expected),
            "{found:?} {stdout} {stderr}"
        );
    }
}

#[tokio::test]
async fn text_from_the_engine_stays_text_and_is_bounded() {
    let directory = temp_directory();
    let html = directory.path().join("page.html");
    let mut airflow = MockAirflow::new();
    airflow.log_line = format!("<script>alert(1)</script>\nPAGE     forged\u{1b}[2J{}", "x".repeat(100_000));
    let owners = json!(["<img src=x>\r\nPAGE     forged"]);
    airflow.add("a/../b?c#d", DAY, "sssf").fields.push(("owners", owners));
    let (url, _airflow) = airflow.serve().await;
    let output = scan(&format!("{url}/api/v2/"), &["--html", &html.to_string_lossy()]).await.stdout;
    assert!(output.contains("task load failed: <script>") && output.len() < 1_500, "{output}");
    assert!(!output.contains("\nPAGE") && !output.contains('\u{1b}'), "{output}");
    let page = std::fs::read_to_string(&html).expect("it was written");
    assert!(page.contains("&lt;script&gt;") && !page.contains("<script") && !page.contains("<img"), "{page}");
    let links = Vec::from_iter(page.split("href=\"").skip(1));
    assert_eq!(links.len(), 5, "the name and four runs");
    assert!(
        links.iter().all(|link| link.starts_with(&format!("{url}/dags/a%2F..%2Fb%3Fc%23d/runs/"))),
        "{links:?}"
    );

    let with_login = scan(&url.replace("://", "://viewer:hunter2@"), &[]).await;
    assert!(with_login.stderr.contains("/auth/token"), "it tries to log in: {}", with_login.stderr);
    assert!(!with_login.stderr.contains("hunter2"), "{}", with_login.stderr);

    for start in ["http://viewer:7/hunter2@", "http://viewer:p@hunter2/x@", "viewer:hunter2#1@"] {
        let refused = scan(&url.replace("http://", start), &[]).await;
        assert!(refused.stderr.contains("%2F") && !refused.stderr.contains("hunter2"), "{}", refused.stderr);
    }
}
