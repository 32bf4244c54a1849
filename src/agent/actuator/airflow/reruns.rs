//! Reruns the automatic runs of a DAG that failed before its newest success.
//!
//! A plan covers the runs that were due in its period. Periods overlap after a plan that failed halfway, or a restore.
//! Invariant: no run is rerun twice. Airflow's API has no count of clears, but a clear queues the run again, which is
//! then later than the first tries of its tasks.

use axum::http::Method;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;

use super::period::{TaskFailurePeriod, format_time_just_after};
use crate::actuator::ActuatorError;
use quorate_engines::{
    airflow::{AirflowApi, Page, TaskCoordinates, reader::is_automatic_run},
    percent_encode_value,
    reader::Time,
};
use quorate_types::{UnixMillis, Utc};

/// The most runs of one period to look through. A DAG that runs every minute has fewer in a week.
const MAX_RUNS: usize = 12_000;
/// The most tasks of one run whose earlier tries are read. Each takes a request.
const MAX_TASK_HISTORIES: usize = 5;

#[derive(Deserialize)]
struct RunPage {
    dag_runs: Vec<DagRun>,
}

#[derive(Deserialize)]
struct DagRun {
    dag_run_id: String,
    run_type: String,
    triggered_by: Option<String>,
    state: String,
    queued_at: Option<Time>,
}

/// One try of a task instance.
#[derive(Deserialize)]
struct TaskTry {
    task_id: String,
    #[serde(flatten)]
    coordinates: TaskCoordinates,
    try_number: u32,
    /// It is from the scheduler's clock, unlike the start date, which a worker sets.
    scheduled_when: Option<Time>,
}

/// Returns the IDs of the runs that a plan still has to rerun, oldest first. Airflow reruns a run when it is
/// "cleared". `max_runs` limits the whole plan, including its earlier attempts. A run that was cleared before
/// this plan is skipped, so that none is rerun twice.
pub(super) async fn list_runs_to_rerun(
    api: &AirflowApi,
    dag: &str,
    period: TaskFailurePeriod,
    max_runs: u32,
) -> Result<Vec<String>, ActuatorError> {
    let doing = format!("read the runs of Airflow DAG {dag}");
    let query = format!(
        "/api/v2/dags/{}/dagRuns?run_after_gte={}&run_after_lte={}&order_by=run_after&limit=100",
        percent_encode_value(dag),
        format_time_just_after(period.after),
        Utc(period.until).to_rfc_3339(),
    );
    let mut runs = Vec::new();
    while runs.len() < MAX_RUNS {
        let page: RunPage =
            api.call(&doing, Method::GET, &format!("{query}&offset={}", runs.len()), None).await?;
        if page.dag_runs.is_empty() {
            break;
        }
        runs.extend(page.dag_runs);
    }
    let mut to_rerun = Vec::new();
    let mut remaining = max_runs;
    for run in select_candidates(&runs, period) {
        if remaining == 0 {
            break;
        }
        if was_queued_after(run, period.until) {
            // An earlier attempt at this plan has cleared the run, so it counts towards the limit.
            remaining -= 1;
        } else if !has_tries_before_clear(api, dag, run).await? {
            remaining -= 1;
            to_rerun.push(run.dag_run_id.clone());
        }
    }
    Ok(to_rerun)
}

/// Returns whether a task of `run` was tried before the run was last queued, which shows that it has been
/// cleared. A task's own retries all come after that time. Only the 100 tasks with the most tries are
/// checked, and the earlier tries of at most `MAX_TASK_HISTORIES` of them.
async fn has_tries_before_clear(api: &AirflowApi, dag: &str, run: &DagRun) -> Result<bool, ActuatorError> {
    let doing = format!("read the tasks of run {} of Airflow DAG {dag}", run.dag_run_id);
    let is_before_clear =
        |tried: &TaskTry| tried.scheduled_when.is_some_and(|time| was_queued_after(run, time.0));
    let tasks_path = format!("{}/taskInstances", run_path(dag, &run.dag_run_id));
    // A clear adds to the tries of each task that had run, so those with the most tries come first.
    let query = format!("{tasks_path}?order_by=-try_number&limit=100");
    let tasks: Page<TaskTry> = api.call(&doing, Method::GET, &query, None).await?;
    // A clear of only some tasks leaves the times of the others as they were.
    if tasks.entries.iter().any(is_before_clear) {
        return Ok(true);
    }
    for task in tasks.entries.iter().filter(|task| task.try_number > 1).take(MAX_TASK_HISTORIES) {
        let query = format!(
            "{tasks_path}/{}/tries?{}",
            percent_encode_value(&task.task_id),
            task.coordinates.to_query()
        );
        let tries: Page<TaskTry> = api.call(&doing, Method::GET, &query, None).await?;
        if tries.entries.iter().any(is_before_clear) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn run_path(dag: &str, run: &str) -> String {
    format!("/api/v2/dags/{}/dagRuns/{}", percent_encode_value(dag), percent_encode_value(run))
}

/// Returns the automatic runs that a plan may cover. `runs` must be sorted by the time at which they were
/// due. Airflow reruns a run when it is "cleared". There are two kinds of candidates:
///
/// - Failed runs with no sign of an earlier clear.
/// - Runs that were queued again after the period. An earlier attempt at this plan may have cleared them, so
///   they still belong to it.
fn select_candidates(runs: &[DagRun], period: TaskFailurePeriod) -> Vec<&DagRun> {
    let is_automatic =
        |run: &&DagRun| is_automatic_run(&run.dag_run_id, &run.run_type, run.triggered_by.as_deref());
    let runs = Vec::from_iter(runs.iter().filter(is_automatic));
    // Only failures before the last success are rerun. A later one shows that the DAG is broken again.
    let Some(last_success_index) = runs.iter().rposition(|run| run.state == "success") else {
        return Vec::new();
    };
    let mut candidates = Vec::new();
    for (index, run) in runs[..last_success_index].iter().enumerate() {
        // A scheduled run that a backfill has repeated is still automatic, but it has had its rerun.
        if run.run_type == "backfill" {
            continue;
        }
        // A clear queues a run again, which puts it after runs that were due later.
        let is_uncleared_failure = run.state == "failed" && !was_queued_out_of_order(run, &runs[index + 1..]);
        if is_uncleared_failure || was_queued_after(run, period.until) {
            candidates.push(*run);
        }
    }
    candidates
}

/// Returns whether `run` was queued after a run that was due later. That shows a clear without a request, even if no
/// task had been tried. It misses one if the later runs have been cleared since.
fn was_queued_out_of_order(run: &DagRun, later_runs: &[&DagRun]) -> bool {
    later_runs.iter().filter_map(|later| later.queued_at).any(|time| was_queued_after(run, time.0))
}

fn was_queued_after(run: &DagRun, time: UnixMillis) -> bool {
    run.queued_at.is_some_and(|queued_at| queued_at.0 > time)
}

/// Clears each run that the plan still has to rerun, so that Airflow runs it again.
pub(super) async fn rerun(
    api: &AirflowApi,
    dag: &str,
    period: TaskFailurePeriod,
    most: u32,
) -> Result<(), ActuatorError> {
    for run in list_runs_to_rerun(api, dag, period, most).await? {
        let path = format!("{}/clear", run_path(dag, &run));
        // Clear all tasks, because a run that timed out has skipped tasks and no failed one.
        let body = json!({ "dry_run": false, "only_failed": false });
        let doing = format!("clear run {run} of Airflow DAG {dag}");
        api.call::<IgnoredAny>(&doing, Method::POST, &path, Some(&body)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::{Json, Router, extract::RawQuery, http::StatusCode, routing::get};
    use serde_json::{Value, json};

    use super::{AirflowApi, TaskFailurePeriod, list_runs_to_rerun};
    use quorate_engines::{Endpoint, Login};
    use quorate_runtime::http::client::HttpClient;
    use quorate_types::{UnixMillis, Utc};

    fn time(millis: u64) -> String {
        Utc(UnixMillis::new(millis)).to_rfc_3339()
    }

    /// Serves a failed run that was last queued at 10, and a later success that was queued at 20. The failed run has
    /// one task, whose tries were scheduled at these times.
    async fn serve_gap(tries: &[u64]) -> AirflowApi {
        let to_run = |id, state, queued| json!({"dag_run_id": id, "run_type": "scheduled", "state": state, "queued_at": time(queued)});
        serve_runs(vec![to_run("gap", "failed", 10), to_run("later", "success", 20)], "gap", tries).await
    }

    /// Serves `runs`. Only `tried_run` has a task, whose tries were scheduled at these times. The task is in a loop.
    async fn serve_runs(runs: Vec<Value>, tried_run: &str, tries: &[u64]) -> AirflowApi {
        let list_runs = async move |RawQuery(query): RawQuery| {
            let page: &[Value] = if query.unwrap().ends_with("offset=0") { &runs } else { &[] };
            Json(json!({"dag_runs": page}))
        };
        let tries = Vec::from_iter(tries.iter().zip(1..).map(|(scheduled, number)| {
            json!({
                "task_id": "load", "map_index": -1, "region_id": "a1", "region_index": 0,
                "try_number": number, "scheduled_when": time(*scheduled),
            })
        }));
        let page =
            |tries: &[Value]| get(Json(json!({"task_instances": tries, "total_entries": tries.len()})));
        let all_tries = Json(json!({"task_instances": tries, "total_entries": tries.len()}));
        let list_tries = async move |RawQuery(query): RawQuery| {
            if query.unwrap() == "region_id=a1&region_index=0" {
                Ok(all_tries)
            } else {
                Err(StatusCode::BAD_REQUEST)
            }
        };
        let tasks_path = format!("/api/v2/dags/etl/dagRuns/{tried_run}/taskInstances");
        let airflow = Router::new()
            .route("/api/v2/dags/etl/dagRuns", get(list_runs))
            .route("/api/v2/dags/etl/dagRuns/{run}/taskInstances", page(&[]))
            .route(&tasks_path, page(&tries[tries.len() - 1..]))
            .route(&format!("{tasks_path}/load/tries"), get(list_tries));
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", socket.local_addr().expect("it is bound"));
        tokio::spawn(axum::serve(socket, airflow).into_future());
        AirflowApi::new(Endpoint::new(HttpClient::new(), &url), Login::Anonymous, Duration::from_secs(60))
    }

    #[tokio::test]
    async fn a_cleared_run_is_not_rerun_although_the_later_runs_were_cleared_after_it() {
        let rows: [(&str, &[u64], bool); 4] = [
            ("one try", &[11], true),
            ("the task's own retries", &[11, 12, 13], true),
            ("the task was cleared", &[1, 11], false),
            ("another task was cleared", &[1], false),
        ];
        let period = TaskFailurePeriod { after: UnixMillis::ZERO, until: UnixMillis::new(30) };
        for (case, tries, is_rerun) in rows {
            let to_rerun = list_runs_to_rerun(&serve_gap(tries).await, "etl", period, 2).await.unwrap();
            assert_eq!(to_rerun == ["gap"], is_rerun, "{case}");
        }
    }

    #[tokio::test]
    async fn a_run_that_another_dag_triggered_is_rerun_but_no_manual_run_or_backfill() {
        let rows = [
            ("scheduled__1", "scheduled", "timetable", true),
            ("asset_triggered__1", "asset_triggered", "asset", true),
            ("operator_triggered__1", "operator_triggered", "operator", true),
            ("manual__1", "manual", "operator", true),
            ("manual__1", "manual", "ui", false),
            ("scheduled__1", "manual", "rest_api", false),
            ("backfill__1", "backfill", "backfill", false),
            ("scheduled__1", "backfill", "backfill", false),
            ("manual__1", "backfill", "operator", false),
        ];
        let period = TaskFailurePeriod { after: UnixMillis::ZERO, until: UnixMillis::new(30) };
        for (id, run_type, triggered_by, is_rerun) in rows {
            let runs = vec![
                json!({"dag_run_id": id, "run_type": run_type, "triggered_by": triggered_by, "state": "failed"}),
                json!({"dag_run_id": "later", "run_type": "scheduled", "state": "success"}),
            ];
            let api = serve_runs(runs, id, &[1]).await;
            let to_rerun = list_runs_to_rerun(&api, "etl", period, 2).await.unwrap();
            assert_eq!(to_rerun == [id], is_rerun, "{id} of type {run_type} by {triggered_by}");
        }
    }

    #[tokio::test]
    async fn the_oldest_failures_before_a_success_are_rerun_once() {
        // Capitals are manual runs, and `c` is a run that was cleared after the plan and has failed again, and `e` one that was cleared earlier.
        // Only its task shows that `t` was cleared.
        let rows = [
            ("ffs", "01"),
            ("sfsf", "1"),
            ("ffS", ""),
            ("Ffs", "1"),
            ("fffs", "01"),
            ("cffs", "1"),
            ("ccfs", ""),
            ("effs", "12"),
            ("tffs", "12"),
            ("tcffs", "2"),
        ];
        for (letters, expected) in rows {
            let to_run = |(index, letter): (usize, char)| {
                let queued = match letter {
                    'c' => 11,
                    'e' => 8,
                    _ => 5,
                };
                json!({
                    "dag_run_id": index.to_string(),
                    "run_type": if letter.is_uppercase() { "manual" } else { "scheduled" },
                    "state": if "sS".contains(letter) { "success" } else { "failed" },
                    "queued_at": time(queued),
                })
            };
            let period = TaskFailurePeriod { after: UnixMillis::ZERO, until: UnixMillis::new(10) };
            let runs = Vec::from_iter(letters.chars().enumerate().map(to_run));
            let first_try = if letters.starts_with('t') { 1 } else { 6 };
            let api = serve_runs(runs, "0", &[first_try]).await;
            let to_rerun = list_runs_to_rerun(&api, "etl", period, 2).await.unwrap();
            assert_eq!(to_rerun.concat(), expected, "{letters}");
        }
    }
}
