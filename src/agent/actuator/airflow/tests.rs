//! Tests the actuator against responses recorded from a real Airflow, including the known pitfalls of its
//! API.

use std::{os::unix::fs::PermissionsExt as _, path::Path, time::Duration};

use axum::http::StatusCode;
use tempfile::TempDir;

use super::{
    super::{
        Actuator as _, ActuatorError, SecretSource,
        recorded::{MockAirflowState, PASSWORD, RecordedAirflow, USER},
    },
    AirflowActuator, AirflowLogin, AirflowSettings, AirflowSettingsError, AirflowTarget,
};
use quorate_documents::{
    fixtures::{certified_plan, plan},
    plan::{DesiredState, Limits, Plan, Preconditions},
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
use quorate_runtime::http::client::HttpClient;
use quorate_types::{Millis, UnixMillis};

/// Returns the fixture plan, which changes 3 slots to 6.
fn slot_change_plan() -> Plan {
    plan()
}

fn pause_plan() -> Plan {
    Plan {
        limits: Limits::Switch {},
        preconditions: Preconditions { state: DesiredState::Running {} },
        desired: DesiredState::Paused {},
        rollback: DesiredState::Running {},
        ..plan()
    }
}

/// Returns a plan that retries up to `most` tasks, with a failure period that covers all failed tasks in the
/// recorded responses.
fn retry_plan(most: u32) -> Plan {
    let until = UnixMillis::new(4_000_000_000_000);
    let before = DesiredState::Retried { after: UnixMillis::ZERO, until: UnixMillis::new(1) };
    Plan {
        limits: Limits::Tasks { most, within: until.since(UnixMillis::new(1)) },
        preconditions: Preconditions { state: before },
        desired: DesiredState::Retried { after: UnixMillis::new(1), until },
        rollback: before,
        ..plan()
    }
}

fn write_secret_file(directory: &Path, text: &str) -> SecretSource {
    let path = directory.join("secret");
    std::fs::write(&path, text).expect("the directory is writable");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).expect("the test owns the path");
    SecretSource::File(path)
}

fn settings(url: &str, target: AirflowTarget, password: SecretSource) -> AirflowSettings {
    AirflowSettings {
        url: url.to_owned(),
        in_clear: false,
        login: AirflowLogin::Password { user: USER.to_owned(), password },
        target,
        timeout: Duration::from_secs(60),
    }
}

fn pool_target(name: &str) -> AirflowTarget {
    AirflowTarget::Pool(name.to_owned())
}

fn dag_target(id: &str) -> AirflowTarget {
    AirflowTarget::Dag(id.to_owned())
}

/// Returns an actuator for the target, its mock server, and the directory that holds its password.
async fn start_actuator(target: AirflowTarget) -> (AirflowActuator, RecordedAirflow, TempDir) {
    let (server, directory) =
        (RecordedAirflow::start().await, tempfile::tempdir().expect("a temporary directory"));
    let password = write_secret_file(directory.path(), PASSWORD);
    let airflow = AirflowActuator::new(settings(&server.url, target, password), HttpClient::new());
    // The mock server records failures immediately.
    let airflow =
        AirflowActuator { recording_delay: Millis::ZERO, ..airflow.expect("the settings are right") };
    (airflow, server, directory)
}

fn slots_state(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

#[tokio::test]
async fn pool_slots_are_set_with_the_requests_recorded_from_a_real_airflow() {
    let (airflow, server, _directory) = start_actuator(pool_target("extract_pool")).await;
    assert_eq!(airflow.read(&slot_change_plan()).await.expect("the read succeeds"), slots_state(3));
    airflow
        .set(&certified_plan(&slot_change_plan()), ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect("the change succeeds");
    assert_eq!(airflow.read(&slot_change_plan()).await.expect("the read succeeds"), slots_state(6));
    assert_eq!(
        server.take_requests(),
        [
            "GET /api/v2/pools/extract_pool",
            "GET /api/v2/pools/extract_pool",
            r#"PATCH /api/v2/pools/extract_pool?update_mask=slots {"include_deferred":false,"pool":"extract_pool","slots":6}"#,
            "GET /api/v2/pools/extract_pool",
        ]
    );
    airflow
        .set(&certified_plan(&slot_change_plan()), ApplyGoal::Rollback, PlanAttempt::FIRST)
        .await
        .expect("the change succeeds");
    assert_eq!(server.lock_state().slots["extract_pool"], 3);
    assert_eq!(server.lock_state().logins, 1);
}

#[tokio::test]
async fn setting_slots_preserves_the_pools_include_deferred_setting() {
    let (airflow, server, _directory) = start_actuator(pool_target("extract_pool")).await;
    server.lock_state().include_deferred = true;
    airflow
        .set(&certified_plan(&slot_change_plan()), ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect("the change succeeds");
    assert!(
        server.take_requests().last().expect("a request was sent").contains(r#""include_deferred":true"#)
    );
    assert!(server.lock_state().include_deferred);
}

#[tokio::test]
async fn a_default_pool_update_sends_only_the_slot_count() {
    let (airflow, server, _directory) = start_actuator(pool_target("default_pool")).await;
    airflow
        .set(&certified_plan(&slot_change_plan()), ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect("the change succeeds");
    assert_eq!(server.take_requests(), [r#"PATCH /api/v2/pools/default_pool?update_mask=slots {"slots":6}"#]);
    assert_eq!(airflow.read(&slot_change_plan()).await.expect("the read succeeds"), slots_state(6));
}

#[tokio::test]
async fn a_dag_is_paused_and_unpaused() {
    let (airflow, server, _directory) = start_actuator(dag_target("flaky_ingest")).await;
    assert_eq!(airflow.read(&pause_plan()).await.expect("the read succeeds"), DesiredState::Running {});
    airflow
        .set(&certified_plan(&pause_plan()), ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect("the change succeeds");
    assert_eq!(airflow.read(&pause_plan()).await.expect("the read succeeds"), DesiredState::Paused {});
    airflow
        .set(&certified_plan(&pause_plan()), ApplyGoal::Rollback, PlanAttempt::FIRST)
        .await
        .expect("the change succeeds");
    assert_eq!(airflow.read(&pause_plan()).await.expect("the read succeeds"), DesiredState::Running {});
    let patches: Vec<String> =
        server.take_requests().into_iter().filter(|asked| asked.starts_with("PATCH")).collect();
    assert_eq!(
        patches,
        [
            r#"PATCH /api/v2/dags/flaky_ingest?update_mask=is_paused {"is_paused":true}"#,
            r#"PATCH /api/v2/dags/flaky_ingest?update_mask=is_paused {"is_paused":false}"#,
        ]
    );
}

/// Extracts the requests that clear tasks, each as (is dry run, run id, task ids).
fn extract_clear_requests(asked: &[String]) -> Vec<(bool, String, String)> {
    let clearing = |asked: &String| {
        let body = asked.strip_prefix("POST /api/v2/dags/flaky_ingest/clearTaskInstances ")?;
        let body: serde_json::Value = serde_json::from_str(body).expect("it is JSON");
        assert_eq!((&body["only_failed"], &body["reset_dag_runs"]), (&true.into(), &true.into()), "{body}");
        assert!(body["dry_run"] == true || body["include_downstream"] != true, "{body}");
        let text = |field: &str| body[field].to_string().replace('"', "");
        Some((body["dry_run"] == true, text("dag_run_id"), text("task_ids")))
    };
    asked.iter().filter_map(clearing).collect()
}

#[tokio::test]
async fn failed_tasks_are_cleared_per_run_after_a_dry_run_and_rollback_does_nothing() {
    let (airflow, server, _directory) =
        start_actuator(AirflowTarget::FailedTasks("flaky_ingest".to_owned())).await;
    let plan = retry_plan(4);
    assert_eq!(airflow.read(&plan).await.expect("the read succeeds"), plan.preconditions.state);
    airflow
        .set(&certified_plan(&plan), ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect("the change succeeds");
    assert_eq!(airflow.read(&plan).await.expect("the read succeeds"), plan.desired);
    let asked = server.take_requests();
    assert_eq!(
        asked[0],
        "GET /api/v2/dags/flaky_ingest/dagRuns/~/taskInstances?end_date_gte=1970-01-01T00:00:00.001001Z\
         &end_date_lte=2096-10-02T07:06:40.000Z&limit=100&order_by=end_date&state=failed"
    );
    let row = |is_dry, run: &str, tasks: &str| (is_dry, run.to_owned(), tasks.to_owned());
    assert_eq!(
        extract_clear_requests(&asked),
        [
            row(true, "manual__one", "[fetch]"),
            row(true, "manual__two", "[fetch]"),
            row(false, "manual__one", "[fetch,store]"),
            row(false, "manual__two", "[fetch,store]"),
        ]
    );
    airflow
        .set(&certified_plan(&plan), ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect("a repeated call clears nothing further");
    airflow
        .set(&certified_plan(&plan), ApplyGoal::Rollback, PlanAttempt::FIRST)
        .await
        .expect("there is nothing to do");
    assert!(server.take_requests().iter().all(|asked| asked.starts_with("GET")));
}

#[tokio::test]
async fn the_actuator_waits_for_failures_that_airflow_records_late() {
    let (airflow, server, _directory) =
        start_actuator(AirflowTarget::FailedTasks("flaky_ingest".to_owned())).await;
    let airflow = AirflowActuator { recording_delay: Millis::from_secs(1), ..airflow };
    server.lock_state().failed = Vec::new();
    let plan = retry_plan(20);
    let note = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        server.lock_state().failed = vec!["manual__one"];
    };
    let (state, ()) = tokio::join!(airflow.read(&plan), note);
    assert_eq!(state.expect("the read succeeds"), plan.preconditions.state);
}

#[tokio::test]
async fn failures_in_the_same_run_before_the_plan_period_are_not_cleared() {
    let (airflow, server, _directory) =
        start_actuator(AirflowTarget::FailedTasks("flaky_ingest".to_owned())).await;
    server.lock_state().failed = vec!["manual__one"];
    server.lock_state().older = vec!["manual__one"];
    let after = UnixMillis::new(1_790_000_000_000);
    let DesiredState::Retried { until, .. } = retry_plan(2).desired else { panic!("it is a retry") };
    let plan = Plan { desired: DesiredState::Retried { after, until }, ..retry_plan(2) };
    airflow
        .set(&certified_plan(&plan), ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect("two tasks are within the limit");
    assert_eq!(server.lock_state().failed, Vec::<&str>::new());
    assert_eq!(server.lock_state().older, ["manual__one"]);
    let row = |is_dry, tasks: &str| (is_dry, "manual__one".to_owned(), tasks.to_owned());
    assert_eq!(
        extract_clear_requests(&server.take_requests()),
        [row(true, "[fetch]"), row(false, "[fetch,store]")]
    );
}

#[tokio::test]
async fn only_mapped_task_instances_that_failed_in_the_plans_period_are_retried() {
    for clears_other_indexes in [false, true] {
        let (airflow, server, _directory) =
            start_actuator(AirflowTarget::FailedTasks("flaky_ingest".to_owned())).await;
        server.lock_state().failed = vec!["manual__one"];
        server.lock_state().is_mapped = true;
        server.lock_state().clears_other_indexes = clears_other_indexes;
        let done =
            airflow.set(&certified_plan(&retry_plan(20)), ApplyGoal::Desired, PlanAttempt::FIRST).await;
        let asked = extract_clear_requests(&server.take_requests());
        let named = r"[[fetch,3],store]".to_owned();
        assert_eq!(
            asked[1],
            (true, "manual__one".to_owned(), named.clone()),
            "a dry run of the same request is sent first"
        );
        if clears_other_indexes {
            let refused = done.expect_err("index 1 failed before").to_string();
            assert!(
                refused.contains("fetch[1]") && refused.contains("next: retry the tasks manually"),
                "{refused}"
            );
            assert_eq!((asked.len(), server.lock_state().failed.len()), (2, 1));
        } else {
            done.expect("only the listed index is cleared");
            assert_eq!(asked[2], (false, "manual__one".to_owned(), named));
        }
    }
}

#[tokio::test]
async fn an_untested_version_is_rejected_for_retries_and_accepted_for_other_targets() {
    let tasks = || AirflowTarget::FailedTasks("flaky_ingest".to_owned());
    for (version, target, is_taken) in [
        ("3.0.6", tasks(), true),
        ("3.4.0", tasks(), true),
        ("3.40.0", tasks(), false),
        ("4.0.0", tasks(), false),
        ("4.0.0", pool_target("extract_pool"), true),
    ] {
        let (airflow, server, _directory) = start_actuator(target).await;
        server.lock_state().version = version;
        let checked = airflow.check().await;
        assert_eq!(checked.is_ok(), is_taken, "{version}: {checked:?}");
    }
}

#[tokio::test]
async fn no_task_is_retried_if_too_many_failed_or_none_failed_in_the_plans_period() {
    let (airflow, server, _directory) =
        start_actuator(AirflowTarget::FailedTasks("flaky_ingest".to_owned())).await;
    // Two tasks in two runs have failed. With their downstream tasks there are four.
    for (most, reported) in [
        (1, "2 tasks exceed the plan's limit of 1"),
        (2, "4 tasks exceed the plan's limit of 2"),
        (3, "4 tasks exceed the plan's limit of 3"),
    ] {
        let plan = certified_plan(&retry_plan(most));
        let error =
            airflow.set(&plan, ApplyGoal::Desired, PlanAttempt::FIRST).await.expect_err(reported).to_string();
        assert!(error.contains(&format!("{reported}; next:")), "{error}");
        assert!(
            extract_clear_requests(&server.take_requests()).iter().all(|(is_dry, ..)| *is_dry),
            "most {most}"
        );
    }
    assert_eq!(server.lock_state().failed.len(), 2);
    let (after, until) = (UnixMillis::new(1), UnixMillis::new(1_000_000_000_000));
    let early = Plan { desired: DesiredState::Retried { after, until }, ..retry_plan(20) };
    assert_eq!(airflow.read(&early).await.expect("the read succeeds"), early.desired);
    airflow
        .set(&certified_plan(&early), ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect("there is nothing to do");
    assert_eq!(server.lock_state().failed.len(), 2);
    airflow.read(&pause_plan()).await.expect_err("the target is not a switch");
}

#[tokio::test]
async fn a_partial_retry_reports_how_many_tasks_were_retried() {
    let reported = async |change: &dyn Fn(&mut MockAirflowState)| {
        let (airflow, server, _directory) =
            start_actuator(AirflowTarget::FailedTasks("flaky_ingest".to_owned())).await;
        change(&mut server.lock_state());
        let plan = retry_plan(4);
        let error = airflow
            .set(&certified_plan(&plan), ApplyGoal::Desired, PlanAttempt::FIRST)
            .await
            .expect_err("it fails");
        let reads = airflow.read(&plan).await.expect("the read succeeds");
        change(&mut server.lock_state());
        let left = server.lock_state().failed.len();
        (error, reads == plan.desired, left)
    };
    let (error, is_done, left) = reported(&|engine| engine.refuses_run = Some("manual__two")).await;
    assert!(matches!(error, ActuatorError::Halfway { done: 1, of: 2, .. }), "{error:?}");
    assert!(error.to_string().contains("retried 1 of 2 failed tasks"), "{error}");
    assert_eq!((is_done, left), (false, 1));
    // Runs are cleared in name order, so this failure occurs before anything is cleared.
    let (error, is_done, left) = reported(&|engine| engine.refuses_run = Some("manual__one")).await;
    assert!(matches!(error, ActuatorError::EngineRefused { .. }), "{error:?}");
    assert_eq!((is_done, left), (false, 2));
    // A request that was executed counts even if its response was lost.
    let (error, is_done, left) = reported(&|engine| engine.loses_answer_of = Some("manual__one")).await;
    assert!(matches!(error, ActuatorError::Halfway { done: 1, of: 2, .. }), "{error:?}");
    assert_eq!((is_done, left), (false, 1));
    let (error, is_done, left) = reported(&|engine| engine.loses_answer_of = Some("manual__two")).await;
    assert!(matches!(error, ActuatorError::Halfway { done: 2, of: 2, .. }), "{error:?}");
    assert_eq!((is_done, left), (true, 0));
}

#[tokio::test]
async fn a_rejected_token_is_renewed_once() {
    for refusal in ["token_expired", "token_invalid"] {
        let (airflow, server, _directory) = start_actuator(pool_target("extract_pool")).await;
        airflow.read(&slot_change_plan()).await.expect("the read succeeds");
        server.lock_state().token = "token-2".to_owned();
        server.lock_state().other_token = refusal;
        assert_eq!(
            airflow.read(&slot_change_plan()).await.expect("the read succeeds"),
            slots_state(3),
            "{refusal}"
        );
        assert_eq!(server.lock_state().logins, 2);
        airflow.read(&slot_change_plan()).await.expect("the read succeeds");
        assert_eq!(server.lock_state().logins, 2, "the new token is kept");
    }
}

#[tokio::test]
async fn a_token_from_a_file_is_read_again_when_it_is_refused() {
    let (server, directory) =
        (RecordedAirflow::start().await, tempfile::tempdir().expect("a temporary directory"));
    let token = write_secret_file(directory.path(), "token-1");
    let settings = AirflowSettings {
        login: AirflowLogin::Token(token.clone()),
        ..settings(&server.url, pool_target("extract_pool"), token)
    };
    let airflow = AirflowActuator::new(settings, HttpClient::new()).expect("the settings are right");
    airflow.read(&slot_change_plan()).await.expect("the token is right");
    server.lock_state().token = "token-2".to_owned();
    match airflow.read(&slot_change_plan()).await {
        Err(ActuatorError::EngineRefused { status: StatusCode::UNAUTHORIZED, said: output, .. }) => {
            assert!(output.contains("Token Expired"), "{output}");
        }
        other => panic!("{other:?}"),
    }
    write_secret_file(directory.path(), "token-2");
    assert_eq!(airflow.read(&slot_change_plan()).await.expect("the token is new"), slots_state(3));
    assert_eq!(server.lock_state().logins, 0);
}

#[tokio::test]
async fn airflow_errors_suggest_a_next_step_and_change_nothing() {
    let (server, directory) =
        (RecordedAirflow::start().await, tempfile::tempdir().expect("a temporary directory"));
    let right = write_secret_file(directory.path(), PASSWORD);
    let actuator = |target, password: &SecretSource| {
        AirflowActuator::new(settings(&server.url, target, password.clone()), HttpClient::new())
            .expect("the settings are valid")
    };
    let rows = [
        (pool_target("none"), slot_change_plan(), "read Airflow pool none", "The Pool with name: `"),
        (dag_target("none"), pause_plan(), "read Airflow DAG none", "The Dag with ID: `none` was not found"),
        (pool_target("extract_pool"), pause_plan(), "a pause/resume switch", "Airflow pool extract_pool"),
        (dag_target("flaky_ingest"), slot_change_plan(), "a pool's slots", "Airflow DAG flaky_ingest"),
    ];
    for (target, plan, doing, output) in rows {
        let airflow = actuator(target, &right);
        let error = airflow.read(&plan).await.expect_err("it is refused").to_string();
        assert!(error.contains(doing) && error.contains(output), "{error}");
        airflow
            .set(&certified_plan(&plan), ApplyGoal::Desired, PlanAttempt::FIRST)
            .await
            .expect_err("it is refused");
    }
    server.lock_state().slots.insert("extract_pool", -1);
    let unlimited = actuator(pool_target("extract_pool"), &right).read(&slot_change_plan()).await;
    let error = unlimited.expect_err("-1 is not a number of slots").to_string();
    assert!(error.contains("-1 slots, which means no limit; next:"), "{error}");
    actuator(pool_target("extract_pool"), &right)
        .set(&certified_plan(&slot_change_plan()), ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect_err("an unlimited pool is not given a limit");

    let wrong = write_secret_file(directory.path(), "wrong");
    let error =
        actuator(pool_target("extract_pool"), &wrong).check().await.expect_err("the password is wrong");
    let error = error.to_string();
    assert!(error.contains("log in as admin") && error.contains("Invalid credentials"), "{error}");
    assert!(error.contains("next: check the user, the password"), "{error}");
    assert_eq!(server.lock_state().slots["extract_pool"], -1);
    assert!(!server.lock_state().is_paused);
}

#[tokio::test]
async fn an_unreachable_or_non_airflow_server_is_reported() {
    let (airflow, server, _directory) = start_actuator(pool_target("extract_pool")).await;
    server.lock_state().broken = Some(StatusCode::BAD_GATEWAY);
    let error = airflow.read(&slot_change_plan()).await.expect_err("Airflow is down").to_string();
    assert!(error.contains("502 Bad Gateway: upstream is away; next: wait"), "{error}");
    server.lock_state().broken = Some(StatusCode::OK);
    let error = airflow.read(&slot_change_plan()).await.expect_err("this is not Airflow").to_string();
    assert!(
        error.contains("not in the format of the engine's API") && error.contains("upstream is away"),
        "{error}"
    );

    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let closed = format!("http://{}", listener.local_addr().expect("it is bound"));
    drop(listener);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let settings =
        settings(&closed, pool_target("extract_pool"), write_secret_file(directory.path(), PASSWORD));
    let airflow = AirflowActuator::new(settings, HttpClient::new()).expect("the settings are right");
    match airflow.check().await {
        Err(ActuatorError::NoAnswer { doing, .. }) => assert!(doing.contains(&closed), "{doing}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn invalid_settings_are_rejected_at_startup() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let password = write_secret_file(directory.path(), PASSWORD);
    let new = |url: &str, target, password: &SecretSource| {
        AirflowActuator::new(settings(url, target, password.clone()), HttpClient::new())
    };
    for url in ["", "localhost:8080", "ftp://localhost", "http://"] {
        let refused = new(url, pool_target("extract_pool"), &password);
        assert!(matches!(refused, Err(AirflowSettingsError::Address(_))), "{url}: {refused:?}");
    }
    let refused = new("http://airflow.example:8080", pool_target("extract_pool"), &password);
    assert!(matches!(refused, Err(AirflowSettingsError::InClear(_))), "{refused:?}");
    let trusted = settings("http://airflow.example:8080", pool_target("extract_pool"), password.clone());
    let trusted = AirflowSettings { in_clear: true, ..trusted };
    assert!(AirflowActuator::new(trusted, HttpClient::new()).is_ok());
    assert!(new("https://airflow.example", pool_target("extract_pool"), &password).is_ok());
    // A tilde in the path would pause every DAG.
    for name in ["", "~", &"x".repeat(257)] {
        let refused = new("http://localhost:8080/", dag_target(name), &password);
        assert!(matches!(refused, Err(AirflowSettingsError::Name(_))), "{name}: {refused:?}");
    }
    let missing = SecretSource::File(directory.path().join("missing"));
    let refused = new("http://localhost:8080", pool_target("extract_pool"), &missing);
    assert!(matches!(refused, Err(AirflowSettingsError::Secret(_))), "{refused:?}");
    assert!(new("http://localhost:8080/team/", pool_target("extract_pool"), &password).is_ok());
}

#[tokio::test]
async fn dag_states_are_read_with_one_request_per_hundred_dags() {
    use axum::{Json, Router, extract::Query, routing::get};
    use std::{
        collections::BTreeMap,
        num::NonZeroU16,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
    };
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    let list = async move |Query(query): Query<BTreeMap<String, String>>| {
        if counted.fetch_add(1, Relaxed) == 1 {
            return Json(serde_json::json!("a broken page"));
        }
        let offset: usize = query["offset"].parse().expect("a number");
        let entry = |nth: usize| {
            serde_json::json!({
                "dag_id": format!("d{nth}"), "is_paused": (nth != 7).then_some(nth == 170),
                "scheduling_state": (nth == 200).then_some("draining"),
            })
        };
        Json(
            serde_json::json!({"dags": Vec::from_iter((offset..250).take(100).map(entry)), "total_entries": 250}),
        )
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(listener, Router::new().route("/api/v2/dags", get(list))).into_future());
    let directory = TempDir::new().expect("a temporary directory");
    let token = write_secret_file(directory.path(), "token");
    let settings = AirflowSettings {
        login: AirflowLogin::Token(token.clone()),
        ..settings(&url, dag_target("d0"), token)
    };
    let first = AirflowActuator::new(settings, HttpClient::new()).expect("the settings are right");
    let all: Vec<_> =
        (0..251).map(|nth| first.for_target(dag_target(&format!("d{nth}"))).expect("a valid name")).collect();
    let engine = crate::EngineLimiter::new("airflow", NonZeroU16::MIN).with_reads_per_second(NonZeroU16::MAX);
    let mut unusual = Vec::new();
    for (nth, airflow) in all.iter().enumerate() {
        let listed =
            airflow.observe(&pause_plan(), &engine, Millis::from_secs(3_600)).await.expect("it has a list");
        let state = listed.ok().and_then(|listed| listed.state);
        unusual.extend((state != Some(DesiredState::Running {})).then_some((nth, state)));
    }
    let paused = Some(DesiredState::Paused {});
    assert_eq!(unusual, [(7, None), (170, paused), (200, paused), (250, None)]);
    assert_eq!(requests.load(Relaxed), 4, "three pages, one of them twice");
}
