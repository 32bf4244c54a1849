//! Reruns the automatic runs of a DAG that failed before its newest success.
//!
//! A plan covers the runs that were due in its period. Periods overlap after a plan that failed halfway, or a restore.
//! Invariant: no run is rerun twice, because clearing a run queues it later than a run that was due after it.

use axum::http::Method;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;

use super::period::{TaskFailurePeriod, format_time_just_after};
use crate::actuator::ActuatorError;
use quorate_engines::{airflow::AirflowApi, percent_encode_value, reader::Time};
use quorate_types::{UnixMillis, Utc};

const AUTOMATIC_RUN_TYPES: [&str; 3] = ["scheduled", "asset_triggered", "operator_triggered"];
/// The most runs of one period to look through. A DAG that runs every minute has fewer in a week.
const MAX_RUNS: usize = 12_000;

#[derive(Deserialize)]
struct RunPage {
    dag_runs: Vec<DagRun>,
}

#[derive(Deserialize)]
struct DagRun {
    dag_run_id: String,
    run_type: String,
    state: String,
    queued_at: Option<Time>,
}

/// Returns the IDs of the runs that a plan still has to rerun, oldest first.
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
    Ok(select_runs_to_rerun(runs, period, max_runs))
}

/// Returns the IDs of up to `max_runs` failed, automatically started runs that have not been rerun yet.
/// `runs` must be sorted by the time at which they were due.
fn select_runs_to_rerun(mut runs: Vec<DagRun>, period: TaskFailurePeriod, max_runs: u32) -> Vec<String> {
    runs.retain(|run| AUTOMATIC_RUN_TYPES.contains(&run.run_type.as_str()));
    // Only failures before the last success are rerun. A later one shows that the DAG is broken again.
    let Some(last_success_index) = runs.iter().rposition(|run| run.state == "success") else {
        return Vec::new();
    };
    let mut to_rerun = Vec::new();
    let mut remaining = max_runs;
    for (index, run) in runs[..last_success_index].iter().enumerate() {
        if remaining == 0 {
            break;
        }
        if was_queued_after(run, period.until) {
            // An earlier attempt at this plan has cleared the run, so it counts towards the limit.
            remaining -= 1;
        } else if run.state == "failed" && !was_rerun(run, &runs[index + 1..]) {
            remaining -= 1;
            to_rerun.push(run.dag_run_id.clone());
        }
    }
    to_rerun
}

/// Returns whether `run` has been rerun. Clearing a run queues it again, so it was then queued after a run that was
/// due later.
fn was_rerun(run: &DagRun, later_runs: &[DagRun]) -> bool {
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
        let path = format!(
            "/api/v2/dags/{}/dagRuns/{}/clear",
            percent_encode_value(dag),
            percent_encode_value(&run)
        );
        // Clear all tasks, because a run that timed out has skipped tasks and no failed one.
        let body = json!({ "dry_run": false, "only_failed": false });
        let doing = format!("clear run {run} of Airflow DAG {dag}");
        api.call::<IgnoredAny>(&doing, Method::POST, &path, Some(&body)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{DagRun, TaskFailurePeriod, Time, select_runs_to_rerun};
    use quorate_types::UnixMillis;

    #[test]
    fn the_oldest_failures_before_a_success_are_rerun_once() {
        // Capitals are manual runs, and `c` is a run that was cleared after the plan and has failed again, and `e` one that was cleared earlier.
        let rows = [
            ("ffs", "01"),
            ("sfsf", "1"),
            ("ffS", ""),
            ("Ffs", "1"),
            ("fffs", "01"),
            ("cffs", "1"),
            ("ccfs", ""),
            ("effs", "12"),
        ];
        for (letters, expected) in rows {
            let to_run = |(index, letter): (usize, char)| DagRun {
                dag_run_id: index.to_string(),
                run_type: if letter.is_uppercase() { "manual" } else { "scheduled" }.to_owned(),
                state: if "sS".contains(letter) { "success" } else { "failed" }.to_owned(),
                queued_at: Some(Time(UnixMillis::new(match letter {
                    'c' => 11,
                    'e' => 8,
                    _ => 5,
                }))),
            };
            let period = TaskFailurePeriod { after: UnixMillis::ZERO, until: UnixMillis::new(10) };
            let to_rerun = select_runs_to_rerun(letters.chars().enumerate().map(to_run).collect(), period, 2);
            assert_eq!(to_rerun.concat(), expected, "{letters}");
        }
    }
}
