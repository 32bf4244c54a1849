//! A stand-in for the read-only routes of Airflow 3, with records that a real server would need months to produce.
//!
//! tests/engines/pipelines checks the same routes against real servers. Invariant: it has no route that changes anything.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use axum::{
    Json, Router,
    extract::{Path, Query, Request, State},
    http::StatusCode,
    middleware::{self, Next},
    response::IntoResponse as _,
    routing::{get, post},
};
use jiff::Timestamp;
use serde_json::{Value, json};

pub(super) const MINUTE: i64 = 60;
pub(super) const DAY: i64 = 1_440 * MINUTE;

type Parameters = Query<Vec<(String, String)>>;

#[derive(Clone)]
pub(super) struct Run {
    pub(super) due: i64,
    pub(super) run_type: &'static str,
    pub(super) state: &'static str,
}

#[derive(Default)]
pub(super) struct Dag {
    /// The fields that differ from those of an ordinary DAG.
    pub(super) fields: Vec<(&'static str, Value)>,
    /// In order of their due times.
    pub(super) runs: Vec<Run>,
    /// The number of requests for this DAG's runs after which its newest run appears.
    pub(super) hides_newest_run: AtomicUsize,
}

pub(super) struct MockAirflow {
    /// The present, in seconds since 1970.
    pub(super) now: i64,
    pub(super) dags: BTreeMap<String, Dag>,
    pub(super) import_errors: Vec<Value>,
    pub(super) page_limit: usize,
    pub(super) log_line: String,
    /// Requests whose path contains this text are refused with this status.
    pub(super) refused: Option<(&'static str, StatusCode)>,
    pub(super) requests: AtomicUsize,
}

pub(super) fn format_time(seconds: i64) -> String {
    Timestamp::from_second(seconds).expect("it is in range").to_string()
}

impl MockAirflow {
    pub(super) fn new() -> Self {
        Self {
            now: Timestamp::now().as_second(),
            dags: BTreeMap::new(),
            import_errors: Vec::new(),
            page_limit: 100,
            log_line: "no rows".to_owned(),
            refused: None,
            requests: AtomicUsize::new(0),
        }
    }

    /// Adds a DAG with one run for each letter, the newest a minute ago. `s`, `f` and `o` are scheduled runs that
    /// succeeded, failed or are open, and capitals are manual ones.
    pub(super) fn add(&mut self, id: &str, period: i64, outcomes: &str) -> &mut Dag {
        let run = |(age, letter): (i64, char)| Run {
            due: self.now - MINUTE - age * period,
            run_type: if letter.is_uppercase() { "manual" } else { "scheduled" },
            state: match letter.to_ascii_lowercase() {
                's' => "success",
                'f' => "failed",
                _ => "running",
            },
        };
        let mut runs = Vec::from_iter((0..).zip(outcomes.chars().rev()).map(run));
        runs.reverse();
        let fields = vec![("timetable_summary", json!(format!("{period} s")))];
        self.dags.entry(id.to_owned()).or_insert(Dag { fields, runs, ..Dag::default() })
    }

    pub(super) async fn serve(self) -> (String, Arc<Self>) {
        let state = Arc::new(self);
        let tasks = "/api/v2/dags/{dag}/dagRuns/{run}/taskInstances";
        let task = json!({"task_id": "load", "map_index": -1, "try_number": 1, "state": "failed"});
        let log = json!({"content": [{"event": state.log_line, "level": "error"}]});
        let health =
            json!({"scheduler": {"status": "healthy", "latest_scheduler_heartbeat": format_time(state.now)}});
        let errors =
            json!({"import_errors": state.import_errors, "total_entries": state.import_errors.len()});
        let router = Router::new()
            .route("/api/v2/version", get(Json(json!({"version": "3.3.2"}))))
            .route("/api/v2/monitor/health", get(Json(health)))
            .route("/api/v2/importErrors", get(Json(errors)))
            .route("/api/v2/dags", get(list_dags))
            .route("/api/v2/dags/{dag}/dagRuns", get(list_runs))
            .route("/api/v2/dags/~/dagRuns/list", post(list_newest_runs))
            .route(tasks, get(Json(json!({"task_instances": [task], "total_entries": 1}))))
            .route(&format!("{tasks}/load/logs/1"), get(Json(log)))
            .layer(middleware::from_fn_with_state(Arc::clone(&state), count_and_refuse))
            .with_state(Arc::clone(&state));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}/airflow", listener.local_addr().expect("it is bound"));
        tokio::spawn(axum::serve(listener, Router::new().nest("/airflow", router)).into_future());
        (url, state)
    }

    fn runs(&self, is_selected: impl Fn(&str) -> bool) -> Vec<(&str, &Run)> {
        let selected = self.dags.iter().filter(|(id, _)| is_selected(id));
        let mut runs = Vec::new();
        for (id, dag) in selected {
            let visible = dag.runs.len() - dag.hides_newest_run.load(Relaxed).min(1);
            runs.extend(dag.runs[..visible].iter().map(|run| (id.as_str(), run)));
        }
        runs.sort_by_key(|(_, run)| run.due);
        runs
    }

    fn page_of_runs(&self, runs: &[(&str, &Run)], offset: usize) -> Json<Value> {
        let describe = |(dag, run): &(&str, &Run)| {
            json!({
                "dag_id": dag, "dag_run_id": format!("run-{}", run.due), "run_type": run.run_type, "state": run.state,
                "run_after": format_time(run.due), "queued_at": format_time(run.due),
                "end_date": matches!(run.state, "success" | "failed").then(|| format_time(run.due + 10)),
            })
        };
        let page = Vec::from_iter(runs.iter().skip(offset).take(self.page_limit).map(describe));
        Json(json!({"dag_runs": page, "total_entries": runs.len()}))
    }
}

async fn count_and_refuse(
    State(airflow): State<Arc<MockAirflow>>,
    request: Request,
    next: Next,
) -> axum::response::Response {
    airflow.requests.fetch_add(1, Relaxed);
    match airflow.refused {
        Some((part, status)) if request.uri().path().contains(part) => {
            (status, Json(json!({"detail": "no"}))).into_response()
        }
        Some(_) | None => next.run(request).await,
    }
}

fn values<'a>(parameters: &'a Parameters, name: &str) -> Vec<&'a str> {
    parameters.iter().filter(|(key, _)| key == name).map(|(_, value)| value.as_str()).collect()
}

fn offset(parameters: &Parameters) -> usize {
    values(parameters, "offset")[0].parse().expect("it is a number")
}

async fn list_dags(State(airflow): State<Arc<MockAirflow>>, parameters: Parameters) -> Json<Value> {
    let describe = |(id, dag): (&String, &Dag)| {
        let mut listed = json!({
            "dag_id": id, "is_paused": false, "is_stale": false, "owners": ["data"], "fileloc": format!("{id}.py"),
            "max_active_runs": 16, "next_dagrun_run_after": format_time(airflow.now + DAY),
        });
        dag.fields.iter().for_each(|(name, value)| listed[name] = value.clone());
        listed
    };
    let page =
        Vec::from_iter(airflow.dags.iter().skip(offset(&parameters)).take(airflow.page_limit).map(describe));
    Json(json!({"dags": page, "total_entries": airflow.dags.len()}))
}

async fn list_runs(
    State(airflow): State<Arc<MockAirflow>>,
    Path(dag): Path<String>,
    parameters: Parameters,
) -> Json<Value> {
    let bound = |name| {
        values(&parameters, name).first().map(|time| time.parse::<Timestamp>().expect("a time").as_second())
    };
    let due = bound("run_after_gte").unwrap_or(i64::MIN)..=bound("run_after_lte").unwrap_or(i64::MAX);
    let states = values(&parameters, "state");
    let mut runs = airflow.runs(|id| dag == "~" || id == dag);
    if let Some(dag) = airflow.dags.get(&dag) {
        dag.hides_newest_run.store(dag.hides_newest_run.load(Relaxed).saturating_sub(1), Relaxed);
    }
    runs.retain(|(_, run)| due.contains(&run.due) && (states.is_empty() || states.contains(&run.state)));
    if values(&parameters, "order_by") == ["-run_after"] {
        runs.reverse();
    }
    airflow.page_of_runs(&runs, offset(&parameters))
}

async fn list_newest_runs(State(airflow): State<Arc<MockAirflow>>, Json(filter): Json<Value>) -> Json<Value> {
    let ids = filter["dag_ids"].as_array().expect("it names DAGs");
    let mut runs = airflow.runs(|id| ids.iter().any(|named| named == id));
    runs.reverse();
    airflow.page_of_runs(&runs, 0)
}
