//! A mock Airflow HTTP server that replays the responses of a real Airflow, recorded in
//! `tests/data/airflow-answers.jsonl.gz`.
//!
//! It models only two pools, one DAG and that DAG's failed tasks, and it stores changes to them. Invariant:
//! every body that it sends was recorded, with at most the changed field replaced. It also reproduces the
//! recorded API pitfalls: tokens, the fields that a pool's PATCH requires, `dry_run`, and duplicate IDs.

use std::{
    collections::BTreeMap,
    io::Read as _,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use axum::{
    Json, Router,
    extract::{Path, Query, State},
    http::{HeaderMap, Method, StatusCode, header},
    response::{IntoResponse, Response},
    routing::{any, get, post},
};
use serde_json::{Value, json};

/// The user name that may log in, with [`PASSWORD`].
pub(crate) const USER: &str = "admin";
pub(crate) const PASSWORD: &str = "(password)";

/// The mock server's configurable state and its request log.
#[derive(Debug)]
pub(crate) struct MockAirflowState {
    /// The token that the server accepts and that a login returns.
    pub(crate) token: String,
    /// The name of the recorded response that is sent if a request's token differs from `token`.
    pub(crate) other_token: &'static str,
    pub(crate) slots: BTreeMap<&'static str, i64>,
    pub(crate) include_deferred: bool,
    pub(crate) is_paused: bool,
    pub(crate) version: &'static str,
    /// Whether the Airflow task named `fetch` is a mapped task, which failed at map index 3 and earlier at
    /// map index 1.
    pub(crate) is_mapped: bool,
    /// Whether to clear every failed index of a mapped task when a request lists one of its indexes together
    /// with other tasks, as Airflow did before 3.2.
    pub(crate) clears_other_indexes: bool,
    /// The DAG runs whose task `fetch` failed, which blocks the downstream task `store`.
    pub(crate) failed: Vec<&'static str>,
    /// The DAG runs in which the task `older` failed long ago.
    pub(crate) older: Vec<&'static str>,
    pub(crate) runs: Vec<String>,
    /// Every request except logins, formatted as `METHOD /path?query body`.
    pub(crate) asked: Vec<String>,
    pub(crate) logins: usize,
    /// A run for which clearing tasks returns 500 and has no effect.
    pub(crate) refuses_run: Option<&'static str>,
    /// A run for which clearing tasks succeeds but returns 504.
    pub(crate) loses_answer_of: Option<&'static str>,
    /// If set, the status returned for every request that would change state.
    pub(crate) refuses_changes: Option<StatusCode>,
    /// If set, the status returned for every request.
    pub(crate) broken: Option<StatusCode>,
}

/// A running mock server. It stops when the runtime shuts down.
#[derive(Clone, Debug)]
pub(crate) struct RecordedAirflow {
    pub(crate) url: String,
    engine: Arc<Mutex<MockAirflowState>>,
    answers: Arc<BTreeMap<String, (StatusCode, Value)>>,
}

impl RecordedAirflow {
    /// Starts a server with the pool `extract_pool` (3 slots) and the unpaused DAG `flaky_ingest`, which has
    /// two failed runs.
    pub(crate) async fn start() -> Self {
        let engine = MockAirflowState {
            token: "token-1".to_owned(),
            other_token: "token_expired",
            slots: [("extract_pool", 3), ("default_pool", 128)].into(),
            include_deferred: false,
            is_paused: false,
            version: "3.3.2",
            is_mapped: false,
            clears_other_indexes: false,
            failed: vec!["manual__one", "manual__two"],
            older: Vec::new(),
            runs: Vec::new(),
            asked: Vec::new(),
            logins: 0,
            refuses_run: None,
            loses_answer_of: None,
            refuses_changes: None,
            broken: None,
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("the listener is bound"));
        let server =
            Self { url, engine: Arc::new(Mutex::new(engine)), answers: Arc::new(recorded_answers()) };
        let routes = Router::new()
            .route("/auth/token", post(log_in))
            .route("/api/v2/version", get(handle_version))
            .route("/api/v2/pools/{name}", any(handle_pool))
            .route("/api/v2/dags/{id}", any(handle_dag))
            .route("/api/v2/dags/{id}/dagRuns", post(handle_new_run))
            .route("/api/v2/dags/{id}/dagRuns/~/taskInstances", get(handle_tasks))
            .route("/api/v2/dags/{id}/clearTaskInstances", post(handle_clear))
            .with_state(server.clone());
        tokio::spawn(axum::serve(listener, routes).into_future());
        server
    }

    /// Locks the server's state so that a test can inspect or change it.
    pub(crate) fn lock_state(&self) -> MutexGuard<'_, MockAirflowState> {
        self.engine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the requests received since the last call.
    pub(crate) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.lock_state().asked)
    }

    fn recorded_response(&self, name: &str) -> Response {
        self.recorded_response_with(name, |_| {})
    }

    fn recorded_response_with(&self, name: &str, change: impl FnOnce(&mut Value)) -> Response {
        let (status, body) =
            self.answers.get(name).unwrap_or_else(|| panic!("no recorded response named {name}"));
        let mut body = body.clone();
        change(&mut body);
        (*status, Json(body)).into_response()
    }

    /// Logs a request. Returns an error response if it is not authenticated or a failure is configured.
    fn log_and_check_request(&self, headers: &HeaderMap, request: String) -> Option<Response> {
        let mut engine = self.lock_state();
        let changes = !request.starts_with("GET");
        engine.asked.push(request);
        if let Some(status) = engine.broken {
            return Some((status, "upstream is away").into_response());
        }
        if let Some(status) = engine.refuses_changes.filter(|_| changes) {
            return Some((status, Json(json!({ "detail": "Forbidden" }))).into_response());
        }
        let given = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let refusal = match given {
            None => "no_token",
            Some(given) if given == format!("Bearer {}", engine.token) => return None,
            Some(_) => engine.other_token,
        };
        drop(engine);
        Some(self.recorded_response(refusal))
    }
}

/// Loads the recorded responses, keyed by name.
fn recorded_answers() -> BTreeMap<String, (StatusCode, Value)> {
    let packed = include_bytes!("../data/airflow-answers.jsonl.gz");
    let mut text = String::new();
    flate2::read::GzDecoder::new(packed.as_slice())
        .read_to_string(&mut text)
        .expect("the recording is valid gzip");
    let exchanges = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("each line is JSON"));
    // The first line describes the origin of the recording.
    let answers = exchanges.skip(1).map(|exchange| {
        let status = exchange["status"].as_u64().and_then(|status| u16::try_from(status).ok());
        let status = StatusCode::from_u16(status.expect("the status is a number"))
            .expect("the status is a valid HTTP status");
        let body = serde_json::from_str(exchange["answer"].as_str().expect("the recorded body is a string"))
            .expect("the recorded body is JSON");
        (exchange["name"].as_str().expect("the exchange has a name").to_owned(), (status, body))
    });
    answers.collect()
}

fn format_request(
    method: &Method,
    path: &str,
    query: &BTreeMap<String, String>,
    body: Option<&Value>,
) -> String {
    let query: Vec<String> = query.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let query = if query.is_empty() { String::new() } else { format!("?{}", query.join("&")) };
    let body = body.map_or_else(String::new, |body| format!(" {body}"));
    format!("{method} {path}{query}{body}")
}

async fn log_in(State(server): State<RecordedAirflow>, Json(body): Json<Value>) -> Response {
    server.lock_state().logins += 1;
    if let Some(status) = server.lock_state().broken {
        return (status, "upstream is away").into_response();
    }
    if body != json!({ "username": USER, "password": PASSWORD }) {
        return server.recorded_response("token_wrong_password");
    }
    let token = server.lock_state().token.clone();
    server.recorded_response_with("token", |answer| answer["access_token"] = token.into())
}

async fn handle_version(State(server): State<RecordedAirflow>) -> Json<Value> {
    Json(json!({ "version": server.lock_state().version, "git_version": null }))
}

async fn handle_pool(
    State(server): State<RecordedAirflow>,
    Path(name): Path<String>,
    Query(query): Query<BTreeMap<String, String>>,
    method: Method,
    headers: HeaderMap,
    body: Option<Json<Value>>,
) -> Response {
    let body = body.map(|Json(body)| body);
    let path = format!("/api/v2/pools/{name}");
    if let Some(refusal) =
        server.log_and_check_request(&headers, format_request(&method, &path, &query, body.as_ref()))
    {
        return refusal;
    }
    let engine = server.lock_state();
    let (known, include_deferred) = (engine.slots.get(name.as_str()).copied(), engine.include_deferred);
    drop(engine);
    let is_default = name == "default_pool";
    let Some(slots) = known else {
        return server.recorded_response(if method == Method::GET {
            "pool_missing"
        } else {
            "pool_patch_missing"
        });
    };
    let Some(body) = body else {
        return server.recorded_response_with(if is_default { "default_pool" } else { "pool" }, |answer| {
            answer["slots"] = slots.into();
            answer["include_deferred"] = include_deferred.into();
        });
    };
    if !is_default {
        match (body.get("pool"), body.get("include_deferred")) {
            (Some(_), Some(_)) => {}
            (None, None) => return server.recorded_response("pool_patch_slots_alone"),
            (Some(_), None) => return server.recorded_response("pool_patch_without_include_deferred"),
            (None, Some(_)) => return server.recorded_response("pool_patch_without_pool"),
        }
    }
    let slots = body["slots"].as_i64().expect("slots is a number");
    if slots < -1 {
        return server.recorded_response("pool_patch_below_minus_one");
    }
    let mut engine = server.lock_state();
    *engine.slots.get_mut(name.as_str()).expect("the pool exists") = slots;
    if query.get("update_mask").is_none_or(|mask| mask.contains("include_deferred"))
        && let Some(given) = body["include_deferred"].as_bool()
    {
        engine.include_deferred = given;
    }
    drop(engine);
    let recorded = if is_default { "default_pool_patch_slots_alone" } else { "pool_patch" };
    server.recorded_response_with(recorded, |answer| answer["slots"] = slots.into())
}

async fn handle_dag(
    State(server): State<RecordedAirflow>,
    Path(id): Path<String>,
    Query(query): Query<BTreeMap<String, String>>,
    method: Method,
    headers: HeaderMap,
    body: Option<Json<Value>>,
) -> Response {
    let body = body.map(|Json(body)| body);
    let path = format!("/api/v2/dags/{id}");
    if let Some(refusal) =
        server.log_and_check_request(&headers, format_request(&method, &path, &query, body.as_ref()))
    {
        return refusal;
    }
    if id != "flaky_ingest" {
        return server.recorded_response(if method == Method::GET {
            "dag_missing"
        } else {
            "dag_patch_missing"
        });
    }
    match body {
        None => server.recorded_response(if server.lock_state().is_paused { "dag_paused" } else { "dag" }),
        Some(body) => match body["is_paused"].as_bool() {
            None => server.recorded_response("dag_patch_other_field"),
            Some(is_paused) => {
                server.lock_state().is_paused = is_paused;
                server.recorded_response(if is_paused { "dag_patch_pause" } else { "dag_patch_unpause" })
            }
        },
    }
}

async fn handle_new_run(
    State(server): State<RecordedAirflow>,
    Path(id): Path<String>,
    headers: HeaderMap,
    Json(body): Json<Value>,
) -> Response {
    let path = format!("/api/v2/dags/{id}/dagRuns");
    let request = format_request(&Method::POST, &path, &BTreeMap::new(), Some(&body));
    if let Some(refusal) = server.log_and_check_request(&headers, request) {
        return refusal;
    }
    if body.get("logical_date").is_none() {
        return server.recorded_response("run_without_logical_date");
    }
    let run = body["dag_run_id"].as_str().expect("the request has a run ID").to_owned();
    if server.lock_state().runs.contains(&run) {
        return server.recorded_response("run_again");
    }
    // Simulate the run's effect: it sets the pool's slots to the value in the run's configuration.
    if let Some(slots) = body["conf"]["slots"].as_i64() {
        server.lock_state().slots.insert("extract_pool", slots);
    }
    server.lock_state().runs.push(run);
    server.recorded_response("run")
}

async fn handle_tasks(
    State(server): State<RecordedAirflow>,
    Path(id): Path<String>,
    Query(query): Query<BTreeMap<String, String>>,
    headers: HeaderMap,
) -> Response {
    let path = format!("/api/v2/dags/{id}/dagRuns/~/taskInstances");
    if let Some(refusal) =
        server.log_and_check_request(&headers, format_request(&Method::GET, &path, &query, None))
    {
        return refusal;
    }
    if id != "flaky_ingest" {
        return server.recorded_response("failed_dag_missing");
    }
    assert_eq!(query.get("state").map(String::as_str), Some("failed"), "{query:?}");
    let engine = server.lock_state();
    let (failed, older, is_mapped) = (engine.failed.clone(), engine.older.clone(), engine.is_mapped);
    drop(engine);
    // Timestamps in the same format sort correctly as strings.
    let is_in = |task: &Value| {
        let ended = task["end_date"].as_str().unwrap_or_default();
        let runs = if task["task_id"] == "older" { &older } else { &failed };
        runs.iter().any(|run| task["dag_run_id"] == *run)
            && query.get("end_date_gte").is_none_or(|from| ended >= from.as_str())
            && query.get("end_date_lte").is_none_or(|to| ended <= to.as_str())
    };
    server.recorded_response_with("failed", |answer| {
        let tasks = answer["task_instances"].as_array_mut().expect("task_instances is an array");
        let older = tasks.iter().map(|task| {
            let mut task = task.clone();
            task["task_id"] = "older".into();
            task["end_date"] = "2025-11-20T12:00:00.000000Z".into();
            task
        });
        let older: Vec<Value> = older.collect();
        tasks.extend(older);
        tasks.retain(is_in);
        if is_mapped {
            tasks.iter_mut().for_each(|task| task["map_index"] = 3.into());
        }
        let total = tasks.len();
        tasks.truncate(query.get("limit").and_then(|limit| limit.parse().ok()).unwrap_or(50));
        answer["total_entries"] = total.into();
    })
}

async fn handle_clear(
    State(server): State<RecordedAirflow>,
    Path(id): Path<String>,
    headers: HeaderMap,
    Json(body): Json<Value>,
) -> Response {
    let path = format!("/api/v2/dags/{id}/clearTaskInstances");
    let request = format_request(&Method::POST, &path, &BTreeMap::new(), Some(&body));
    if let Some(refusal) = server.log_and_check_request(&headers, request) {
        return refusal;
    }
    if id != "flaky_ingest" {
        return server.recorded_response("clear_dag_missing");
    }
    let run = body["dag_run_id"].as_str().unwrap_or_default();
    if !["manual__one", "manual__two"].contains(&run) {
        return server.recorded_response("clear_run_missing");
    }
    // If the request lists no tasks, all failed tasks of the run are cleared.
    let has = |task: Value| body["task_ids"].as_array().is_none_or(|tasks| tasks.contains(&task));
    let with_downstream = body["include_downstream"] == json!(true);
    let mut engine = server.lock_state();
    let (is_failed, is_older) = (engine.failed.contains(&run), engine.older.contains(&run));
    let index = if engine.is_mapped { 3 } else { -1 };
    let is_fetch = has("fetch".into()) || (engine.is_mapped && has(json!(["fetch", 3])));
    let is_store = has("store".into()) || (with_downstream && is_fetch);
    let with_others = engine.is_mapped && engine.clears_other_indexes && is_fetch && is_store;
    let cleared: Vec<(&str, i64, &str)> = [
        (("fetch", index, "failed"), is_failed && is_fetch),
        (("fetch", 1, "failed"), is_failed && with_others),
        (("store", -1, "upstream_failed"), is_failed && is_store),
        (("older", -1, "failed"), is_older && has("older".into())),
    ]
    .into_iter()
    .filter_map(|(task, is_cleared)| is_cleared.then_some(task))
    .collect();
    let clears = |name: &str| cleared.iter().any(|(task, ..)| *task == name);
    // `dry_run` defaults to true.
    let is_dry = body["dry_run"] != json!(false);
    if !is_dry && engine.refuses_run == Some(run) {
        return (StatusCode::INTERNAL_SERVER_ERROR, "the database is away").into_response();
    }
    if !is_dry {
        engine.failed.retain(|failed| *failed != run || !clears("fetch"));
        engine.older.retain(|older| *older != run || !clears("older"));
        if engine.loses_answer_of == Some(run) {
            return (StatusCode::GATEWAY_TIMEOUT, "upstream is slow").into_response();
        }
    }
    drop(engine);
    server.recorded_response_with(if is_dry { "clear_dry_run" } else { "clear" }, |answer| {
        let tasks = answer["task_instances"].as_array_mut().expect("task_instances is an array");
        let one = tasks.first().expect("the recorded task list is not empty").clone();
        *tasks = cleared
            .iter()
            .map(|(task, index, state)| {
                let mut one = one.clone();
                one["task_id"] = (*task).into();
                one["map_index"] = (*index).into();
                one["state"] = (*state).into();
                one["dag_run_id"] = run.into();
                one
            })
            .collect();
        answer["total_entries"] = cleared.len().into();
    })
}
