//! Tests the validation of request files, and runs their requests against a server with recorded responses.

use std::{
    collections::BTreeMap,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::{Arc, Mutex},
};

use axum::{
    Json, Router,
    http::{HeaderMap, StatusCode},
    response::IntoResponse as _,
    routing::{get, patch},
};

use super::{
    super::{Actuator as _, ActuatorError, recorded::RecordedAirflow, recording::RecordedEngine},
    HttpActuator, HttpFile, ResponseValue, Secret,
};
use quorate_documents::{
    fixtures::{certified_plan, plan},
    plan::{DesiredState, Limits, Plan, Preconditions},
};
use quorate_engines::{
    Endpoint, Login,
    discovery::{EngineClient, EngineKind},
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
use quorate_runtime::{causes::error_chain, http::client::HttpClient};
use quorate_types::{ShortName, UnixMillis};

/// A request file that controls an Airflow pool without the built-in Airflow actuator.
const POOL_REQUEST_FILE: &str = r#"
[secret.token]
file = "token"

[read]
method = "GET"
url = "SERVER/api/v2/pools/extract_pool"
headers = { authorization = "Bearer {secret.token}" }

[state]
slots = "/slots"

[set]
method = "PATCH"
url = "SERVER/api/v2/pools/extract_pool?update_mask=slots"
headers = { authorization = "Bearer {secret.token}" }
body = '{"pool": "extract_pool", "slots": {slots}, "include_deferred": false}'
expect = [200]
"#;

/// A request file that changes the pool by triggering a DAG. The run id is the idempotency key.
const DAG_RUN_REQUEST_FILE: &str = r#"
[secret.token]
file = "token"

[read]
method = "GET"
url = "SERVER/api/v2/pools/extract_pool"
headers = { authorization = "Bearer {secret.token}" }

[state]
slots = "/slots"

[set]
method = "POST"
url = "SERVER/api/v2/dags/set_slots/dagRuns"
headers = { authorization = "Bearer {secret.token}", idempotency-key = "{key}" }
body = '{"logical_date": null, "dag_run_id": "{key}", "conf": {"slots": {slots}, "why": "{target} plan {seq}"}}'
done = [409]
"#;

/// A request file for a switch with separate pause and resume requests.
const SWITCH_REQUEST_FILE: &str = r#"
[secret.token]
file = "token"

[read]
method = "GET"
url = "SERVER/api/v2/dags/flaky_ingest"
headers = { authorization = "Bearer {secret.token}" }

[state]
paused = "/is_paused"

[pause]
method = "PATCH"
url = "SERVER/api/v2/dags/flaky_ingest?update_mask=is_paused"
headers = { authorization = "Bearer {secret.token}" }
body = '{"is_paused": {paused}}'

[resume]
method = "PATCH"
url = "SERVER/api/v2/dags/flaky_ingest?update_mask=is_paused"
headers = { authorization = "Bearer {secret.token}" }
body = '{"is_paused": false}'
"#;

fn pause_plan() -> Plan {
    Plan {
        limits: Limits::Switch {},
        preconditions: Preconditions { state: DesiredState::Running {} },
        desired: DesiredState::Paused {},
        rollback: DesiredState::Running {},
        ..plan()
    }
}

fn slots_state(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

fn dir_with_token() -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    write_token(directory.path(), "token-1");
    directory
}

fn write_token(directory: &Path, token: &str) {
    let path = directory.join("token");
    std::fs::write(&path, token).expect("the directory is writable");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).expect("the test owns the path");
}

fn http_actuator(text: &str, server: &str, directory: &Path) -> HttpActuator {
    let file = HttpFile::parse("engine.toml", &text.replace("SERVER", server), directory);
    HttpActuator::new(file.unwrap_or_else(|error| panic!("{error}")), HttpClient::new())
}

#[test]
fn the_example_request_files_for_other_engines_are_correct() {
    for (name, text) in [
        ("prefect-work-pool.toml", include_str!("../../../../examples/engines/prefect-work-pool.toml")),
        ("dagster-pool.toml", include_str!("../../../../examples/engines/dagster-pool.toml")),
    ] {
        HttpFile::parse(name, text, Path::new(".")).expect("it describes a pool");
    }
}

#[tokio::test]
async fn a_pool_is_read_and_set_with_the_requests_defined_in_a_file() {
    let (server, directory) = (RecordedAirflow::start().await, dir_with_token());
    let http = http_actuator(POOL_REQUEST_FILE, &server.url, directory.path());
    assert_eq!(http.read(&plan()).await.expect("the read succeeds"), slots_state(3));
    http.set(&certified_plan(&plan()), ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect("the change succeeds");
    assert_eq!(http.read(&plan()).await.expect("the read succeeds"), slots_state(6));
    http.set(&certified_plan(&plan()), ApplyGoal::Rollback, PlanAttempt::FIRST)
        .await
        .expect("the change succeeds");
    assert_eq!(http.read(&plan()).await.expect("the read succeeds"), slots_state(3));
}

#[tokio::test]
async fn an_error_does_not_contain_the_login_of_a_url() {
    let directory = dir_with_token();
    let http = http_actuator(POOL_REQUEST_FILE, "http://ada:hunter2@127.0.0.1:1", directory.path());
    let error = http.read(&plan()).await.expect_err("nothing listens");
    let reported = error_chain(&error);
    assert!(reported.contains("http://127.0.0.1:1") && !reported.contains("hunter2"), "{reported}");
}

#[tokio::test]
async fn a_reused_idempotency_key_counts_as_done_and_rollbacks_and_new_attempts_get_new_keys() {
    let (server, directory) = (RecordedAirflow::start().await, dir_with_token());
    let http = http_actuator(DAG_RUN_REQUEST_FILE, &server.url, directory.path());
    for _ in 0..2 {
        http.set(&certified_plan(&plan()), ApplyGoal::Desired, PlanAttempt::FIRST)
            .await
            .expect("done now or before");
    }
    assert_eq!(server.lock_state().slots["extract_pool"], 6);
    assert_eq!(server.lock_state().runs.len(), 1, "the second request got a 409");
    http.set(&certified_plan(&plan()), ApplyGoal::Rollback, PlanAttempt::FIRST)
        .await
        .expect("the change succeeds");
    assert_eq!(http.read(&plan()).await.expect("the read succeeds"), slots_state(3));
    let digest = certified_plan(&plan()).digest();
    http.set(&certified_plan(&plan()), ApplyGoal::Desired, PlanAttempt::FIRST.next())
        .await
        .expect("the change succeeds");
    assert_eq!(
        http.read(&plan()).await.expect("the read succeeds"),
        slots_state(6),
        "the change is applied a second time"
    );
    let keys = ["1-desired", "1-rollback", "2-desired"].map(|change| format!("{digest}-{change}"));
    assert_eq!(server.lock_state().runs, keys);
    let last = server
        .take_requests()
        .into_iter()
        .rfind(|asked| asked.starts_with("POST"))
        .expect("a request was sent");
    assert!(last.contains(&format!("{} plan 37", plan().target)), "{last}");
}

#[tokio::test]
async fn a_conflict_status_is_an_error_unless_the_file_lists_it_as_already_applied() {
    let (server, directory) = (RecordedAirflow::start().await, dir_with_token());
    let http =
        http_actuator(&DAG_RUN_REQUEST_FILE.replace("done = [409]", ""), &server.url, directory.path());
    http.set(&certified_plan(&plan()), ApplyGoal::Desired, PlanAttempt::FIRST).await.expect("it is new");
    match http.set(&certified_plan(&plan()), ApplyGoal::Desired, PlanAttempt::FIRST).await {
        Err(ActuatorError::EngineRefused { status: StatusCode::CONFLICT, .. }) => {}
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_switch_is_paused_and_resumed() {
    let (server, directory) = (RecordedAirflow::start().await, dir_with_token());
    let by_one = SWITCH_REQUEST_FILE
        .split("[resume]")
        .next()
        .expect("split yields at least one part")
        .replace("[pause]", "[set]");
    for text in [SWITCH_REQUEST_FILE, &by_one] {
        let http = http_actuator(text, &server.url, directory.path());
        assert_eq!(http.read(&pause_plan()).await.expect("the read succeeds"), DesiredState::Running {});
        http.set(&certified_plan(&pause_plan()), ApplyGoal::Desired, PlanAttempt::FIRST)
            .await
            .expect("the change succeeds");
        assert_eq!(http.read(&pause_plan()).await.expect("the read succeeds"), DesiredState::Paused {});
        http.set(&certified_plan(&pause_plan()), ApplyGoal::Rollback, PlanAttempt::FIRST)
            .await
            .expect("the change succeeds");
        assert_eq!(http.read(&pause_plan()).await.expect("the read succeeds"), DesiredState::Running {});
        let error = http.read(&plan()).await.expect_err("it is not a pool").to_string();
        assert!(error.contains("a pool's slots") && error.contains("a switch ([state] paused)"), "{error}");
        http.set(&certified_plan(&plan()), ApplyGoal::Desired, PlanAttempt::FIRST)
            .await
            .expect_err("it is not a pool");
    }
}

/// Starts a mock engine that stores one string, read and written verbatim at the path `/it`.
async fn start_mock_engine(begins: &str) -> (String, Arc<Mutex<String>>) {
    let text = Arc::new(Mutex::new(begins.to_owned()));
    let (read, written) = (Arc::clone(&text), Arc::clone(&text));
    let read = move || async move { read.lock().expect("the lock is not poisoned").clone() };
    let write = move |body: String| async move { *written.lock().expect("the lock is not poisoned") = body };
    let routes = Router::new().route("/it", get(read).put(write));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(listener, routes).into_future());
    (url, text)
}

/// The responses are excerpts from those of Temporal 1.31.
#[tokio::test]
async fn the_default_stands_for_an_omitted_field_but_not_for_a_missing_object() {
    let schedule = include_str!("../../../../examples/engines/temporal-schedule.toml");
    let rate = include_str!("../../../../examples/engines/temporal-rate-limit.toml");
    let number = |value| DesiredState::Number { value };
    let limit = plan_changing_state(
        Limits::Number { unit: String::new(), min: 0, max: 9, max_step: 9 },
        number(5),
        number(0),
    );
    let cases = [
        (schedule, pause_plan(), r#"{"schedule":{"state":{}}}"#, Some(DesiredState::Running {})),
        (
            schedule,
            pause_plan(),
            r#"{"schedule":{"state":{"notes":"x","paused":true}}}"#,
            Some(DesiredState::Paused {}),
        ),
        (
            rate,
            limit.clone(),
            r#"{"config":{"queueRateLimit":{"rateLimit":{"requestsPerSecond":5}}}}"#,
            Some(number(5)),
        ),
        (rate, limit.clone(), r#"{"config":{"queueRateLimit":{"rateLimit":{}}}}"#, Some(number(0))),
        (rate, limit, r#"{"effectiveRateLimit":{"requestsPerSecond":4000}}"#, None),
    ];
    for (file, plan, response, expected) in cases {
        let (url, _) = start_mock_engine(response).await;
        let http = http_actuator(&file.replace("http://127.0.0.1:7243/", "SERVER/it?"), &url, Path::new("."));
        let labels = ["namespace", "schedule", "queue"].map(|name| (name.to_owned(), "x".to_owned()));
        assert_eq!(http.clone_with_labels(labels.into()).read(&plan).await.ok(), expected, "{response}");
    }
    let error = HttpFile::parse("f", &schedule.replace("default = false", "default = 0"), Path::new("."));
    assert!(error.is_err_and(|error| error.to_string().contains("must be true or false")));
}

fn plan_changing_state(limits: Limits, from: DesiredState, to: DesiredState) -> Plan {
    Plan { limits, preconditions: Preconditions { state: from }, desired: to, rollback: from, ..plan() }
}

#[tokio::test]
async fn numeric_and_named_choice_states_are_read_and_set() {
    let name = |name| ShortName::new(name).expect("the value is valid");
    let (number, chosen) =
        (|value| DesiredState::Number { value }, |choice| DesiredState::Chosen { choice: name(choice) });
    let runs = Limits::Number { unit: "runs".to_owned(), min: 1, max: 12, max_step: 4 };
    let versions = Limits::Choice { values: vec![name("v12"), name("v11")] };
    let rows = [
        ("number", r#"{"it":8}"#, r#"{"it":{number}}"#, plan_changing_state(runs, number(8), number(6))),
        (
            "choice",
            r#"{"it":"v12"}"#,
            r#"{"it":"{choice}"}"#,
            plan_changing_state(versions, chosen("v12"), chosen("v11")),
        ),
    ];
    let directory = dir_with_token();
    for (word, begins, body, plan) in rows {
        let (url, text) = start_mock_engine(begins).await;
        let file = format!(
            "[read]\nmethod = \"GET\"\nurl = \"SERVER/it\"\n[state]\n{word} = \"/it\"\n\
             [set]\nmethod = \"PUT\"\nurl = \"SERVER/it\"\nbody = '{body}'\n"
        );
        let http = http_actuator(&file, &url, directory.path());
        assert_eq!(http.read(&plan).await.expect("the read succeeds"), plan.preconditions.state);
        http.set(&certified_plan(&plan), ApplyGoal::Desired, PlanAttempt::FIRST)
            .await
            .expect("the change succeeds");
        assert_eq!(http.read(&plan).await.expect("the read succeeds"), plan.desired);
        http.set(&certified_plan(&plan), ApplyGoal::Rollback, PlanAttempt::FIRST)
            .await
            .expect("the change succeeds");
        assert_eq!(http.read(&plan).await.expect("the read succeeds"), plan.rollback);
        "{\"it\":\"two words\"}".clone_into(&mut text.lock().expect("the lock is not poisoned"));
        let error = http.read(&plan).await.expect_err("the value is neither a number nor a name").to_string();
        assert!(error.contains("/it"), "{error}");
        let error = http.read(&pause_plan()).await.expect_err("it is not a switch").to_string();
        assert!(error.contains(&format!("a {word} ([state] {word})")), "{error}");
    }
}

#[test]
fn an_invalid_name_is_reported_with_secrets_redacted() {
    let secrets = BTreeMap::from([("token".to_owned(), Secret::from_network("token-1".to_owned()))]);
    let value = serde_json::json!("who has token-1");
    let error = ResponseValue { value: &value, pointer: "/it", secrets: &secrets }
        .as_choice()
        .expect_err("it has spaces");
    assert!(error.to_string().contains(r#""who has (secret)" at "/it" is not a valid name"#), "{error}");
    assert!(!error.to_string().contains("token-1"), "{error}");
}

fn notification_plan() -> Plan {
    let policy = ShortName::new("scheduler-silent").expect("the value is valid");
    let since = UnixMillis::new(1_800_000_000_000);
    plan_changing_state(Limits::Notice {}, DesiredState::Untold {}, DesiredState::Told { policy, since })
}

#[tokio::test]
async fn a_notification_includes_the_policy_series_and_start_time() {
    let (url, reported) = start_mock_engine("").await;
    let plan = notification_plan();
    let text = "[tell]\nmethod = \"PUT\"\nurl = \"SERVER/it\"\n\
                body = '{\"text\":\"{policy} since {since}: {series}\",\"key\":\"{key}\"}'\n";
    let directory = dir_with_token();
    let http = http_actuator(text, &url, directory.path());
    http.set(&certified_plan(&plan), ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect("the change succeeds");
    let expected = format!(
        "{{\"text\":\"scheduler-silent since 2027-01-15T08:00:00.000Z: {}\",\"key\":\"{}-1-desired\"}}",
        plan.verify.series,
        certified_plan(&plan).digest()
    );
    assert_eq!(*reported.lock().expect("the lock is not poisoned"), expected);
    for (wrong, message) in [
        (text.replace("{policy}", "it"), "does not use {policy}"),
        (text.replace("[tell]", "[set]"), "it needs only [tell]"),
        (format!("{text}[state]\nslots = \"/slots\"\n"), "it needs only [tell]"),
        (format!("{text}{}", text.replace("[tell]", "[set]")), "a file with [tell] must not have [set]"),
    ] {
        let wrong = wrong.replace("SERVER", "http://h");
        let error = HttpFile::parse("engine.toml", &wrong, directory.path()).expect_err(message).to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[tokio::test]
async fn a_rejected_token_is_not_leaked_and_its_file_is_read_again() {
    let (server, directory) = (RecordedAirflow::start().await, dir_with_token());
    let http = http_actuator(POOL_REQUEST_FILE, &server.url, directory.path());
    server.lock_state().token = "token-2".to_owned();
    let error = http.read(&plan()).await.expect_err("the token is old").to_string();
    assert!(error.contains("401") && error.contains("Token Expired") && error.contains("next:"), "{error}");
    assert!(!error.contains("token-1"), "{error}");
    write_token(directory.path(), "token-2");
    assert_eq!(http.read(&plan()).await.expect("the token is new"), slots_state(3));
    std::fs::remove_file(directory.path().join("token")).expect("it is there");
    let error = http.read(&plan()).await.expect_err("there is no token").to_string();
    assert!(error.contains("cannot read the secret in"), "{error}");
}

/// Models Slack and Teams webhooks, where the URL itself is the credential.
#[tokio::test]
async fn a_secret_can_be_part_or_all_of_a_webhook_url_and_is_never_shown() {
    let routes = Router::new().route(
        "/services/{team}/{hook}",
        axum::routing::post(
            |path: axum::extract::Path<(String, String)>, query: axum::extract::RawQuery| async move {
                let query = query.0.unwrap_or_default();
                let (team, hook) = path.0;
                let status = if hook == "hook-2" { StatusCode::OK } else { StatusCode::NOT_FOUND };
                (status, format!("no {team}/{hook}?{query}"))
            },
        ),
    );
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(listener, routes).into_future());
    let directory = dir_with_token();
    let tell = |address: &str| {
        let text = format!(
            "[secret.hook]\nfile = \"token\"\n[tell]\nmethod = \"POST\"\nurl = \"{address}\"\nbody = '[\"{{policy}}\"]'\n"
        );
        http_actuator(&text, &url, directory.path())
    };
    let notice = certified_plan(&notification_plan());
    let closed = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let away = format!("http://{}/services/team/hook-3", closed.local_addr().expect("it is bound"));
    drop(closed);
    let rows = [
        ("SERVER/services/{secret.hook}", "team/hook-2?sig=a%2Fb".to_owned(), None),
        ("{secret.hook}", format!("{url}/services/team/hook-2?sig=a%2Fb"), None),
        (
            "SERVER/services/{secret.hook}",
            "team/hook-3?sig=a%2Fb".to_owned(),
            Some("/services/(secret): the engine returned 404"),
        ),
        ("{secret.hook}", away, Some("(secret) does not answer")),
    ];
    for (address, secret, problem) in rows {
        write_token(directory.path(), &secret);
        let reported = tell(address).set(&notice, ApplyGoal::Desired, PlanAttempt::FIRST).await;
        match (reported, problem) {
            (Ok(()), None) => {}
            (Err(error), Some(problem)) => {
                let error = format!("{} {error:?}", error_chain(&error));
                assert!(error.contains(problem), "{error}");
                assert!(!error.contains("team/hook-3"), "{error}");
            }
            (reported, problem) => panic!("{address}: {reported:?}, but {problem:?}"),
        }
    }
    let changed = tell("{secret.hook}");
    write_token(directory.path(), "http://chat.example/services/team/hook-2");
    let refused = changed
        .set(&notice, ApplyGoal::Desired, PlanAttempt::FIRST)
        .await
        .expect_err("the secret would be sent unencrypted");
    assert!(error_chain(&refused).contains("(secret) is not on this machine"), "{refused:?}");
}

#[tokio::test]
async fn a_response_that_does_not_match_the_request_file_is_reported() {
    let routes = Router::new().route(
        "/{answer}",
        get(|path: axum::extract::Path<String>| async move {
            match path.0.as_str() {
                "text" => "six".into_response(),
                "large" => "6".repeat(2000).into_response(),
                "never" => std::future::pending().await,
                "page" => "<p>token-1</p>".into_response(),
                "echo" => (StatusCode::FORBIDDEN, "token-1 may not do this\nat all").into_response(),
                other => format!(r#"{{"pool": {other}}}"#).into_response(),
            }
        }),
    );
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(listener, routes).into_future());
    let rows = [
        ("text", "the response is not JSON"),
        ("large", "has more than 1000 bytes"),
        ("never", "did not answer within 50 ms"),
        ("echo", "403 Forbidden: (secret) may not do this at all; next:"),
        ("page", "the response is not JSON"),
        (
            r#""token-1""#,
            r#"compare the JSON pointer in [state] with the response, which is {"pool": "(secret)"}"#,
        ),
        (r#"{"slots":"token-1"}"#, r#""(secret)" at "/pool/slots" is not a number of slots"#),
        ("7", r#"has no value at "/pool/slots""#),
        (r#"{"slots":-1}"#, r#"-1 at "/pool/slots" is not a number of slots"#),
        (r#"{"slots":"6"}"#, r#""6" at "/pool/slots" is not a number of slots"#),
        (r#"{"slots":6.5}"#, "is not a number of slots"),
        (r#"{"slots":4294967296}"#, "is not a number of slots"),
    ];
    let directory = dir_with_token();
    for (answer, message) in rows {
        let timeout = if answer == "never" { "50ms" } else { "60s" };
        let path = quorate_engines::percent_encode_value(answer);
        let text = POOL_REQUEST_FILE
            .replace(
                "GET\"\nurl = \"SERVER/api/v2/pools/extract_pool",
                &format!("GET\"\nurl = \"SERVER/{path}"),
            )
            .replace("\"/slots\"", "\"/pool/slots\"");
        let text = format!("timeout = \"{timeout}\"\nanswer_bytes = 1000\n{text}");
        let error = http_actuator(&text, &url, directory.path()).read(&plan()).await.expect_err(answer);
        let cause = std::error::Error::source(&error).map_or_default(ToString::to_string);
        let reported = format!("{error}: {cause}");
        assert!(reported.contains(message), "{reported}");
        assert!(!reported.contains("token-1"), "{reported}");
    }
    let switch = SWITCH_REQUEST_FILE
        .replace("SERVER/api/v2/dags/flaky_ingest\"", "SERVER/7\"")
        .replace("is_paused\"\n\n", "pool\"\n\n");
    let error =
        http_actuator(&switch, &url, directory.path()).read(&pause_plan()).await.expect_err("the value is 7");
    assert!(error.to_string().contains("7 at \"/pool\" is neither true nor false"), "{error}");
}

#[test]
fn an_invalid_file_is_rejected_with_line_and_column() {
    let directory = dir_with_token();
    let rows = [
        ("method = \"GET\"", "method = \"FETCH\"", "engine.toml:6:10: "),
        (
            "[read]\nmethod",
            "[read]\nmethd",
            "engine.toml:6:1: `methd` is not known here; did you mean `method`?",
        ),
        ("{slots},", "{slts},", "engine.toml:17:43: unknown placeholder {slts}; did you mean {slots}?"),
        ("{slots},", "3,", "engine.toml:13:1: this request does not use {slots}"),
        ("{slots},", "\"{slots},", "engine.toml:17:8: with its placeholders filled in, the body is not JSON"),
        (
            "Bearer {secret.token}\" }\n\n[state]",
            "{secret.tken}\" }\n\n[state]",
            "did you mean {secret.token}?",
        ),
        (
            "extract_pool\"\nheaders",
            "{slots}\"\nheaders",
            "engine.toml:7:31: {slots} has no value in this request",
        ),
        (
            "https://h/api/v2/pools/extract_pool\"\nheaders",
            "{secret.token}\"\nheaders",
            "\"(secret)\" is not an http",
        ),
        ("https://h", "h", "is not an http"),
        ("https://h", "http://h", "engine.toml:7:7: secrets are sent to another machine only over https://"),
        ("slots = \"/slots\"", "slots = \"slots\"", "it must start with `/`, such as \"/slots\""),
        ("slots = \"/slots\"", "", "[state] must have exactly one of `slots`"),
        (
            "slots = \"/slots\"",
            "slots = \"/slots\"\npaused = \"/p\"",
            "[state] must have exactly one of `slots`",
        ),
        ("slots = \"/slots\"", "paused = \"/slots\"", "has no value in this request"),
        ("expect = [200]", "expect = [20]", "20 is not a final HTTP status"),
        ("expect = [200]", "expect = [200]\ndone = [200]", "200 appears in both `expect` and `done`"),
        ("file = \"token\"", "file = \"missing\"", "cannot read the secret in"),
        (
            "file = \"token\"",
            "env = \"QUORATE_NO_SUCH_VARIABLE\"",
            "the environment variable QUORATE_NO_SUCH_VARIABLE is not set",
        ),
        ("file = \"token\"", "", "secret token must have exactly one of `file` and `env`"),
        ("authorization = ", "\"not a name\" = ", "is not a header name"),
        ("[set]", "[sett]", "did you mean `set`?"),
        ("[set]", "[pause]", "require `paused` in [state];"),
        ("\n[secret", "timeout = \"0s\"\n[secret", "engine.toml:1:11: timeout must be greater than 0"),
        ("\n[secret", "timeout = 3\n[secret", "engine.toml:1:11: "),
        ("\n[secret", "answer_bytes = 0\n[secret", "engine.toml:1:16: answer_bytes must be between 1 and"),
    ];
    let good = POOL_REQUEST_FILE.replace("SERVER", "https://h");
    HttpFile::parse("engine.toml", &good, directory.path()).expect("it is right");
    let mut other = Vec::new();
    for (from, to, message) in rows {
        assert!(good.contains(from), "{from}");
        let text = good.replacen(from, to, 1);
        let error = HttpFile::parse("engine.toml", &text, directory.path()).expect_err(to).to_string();
        if !(error.starts_with("engine.toml:") && error.contains(message)) {
            other.push(format!("{to}: {error}"));
        }
    }
    assert!(other.is_empty(), "{}", other.join("\n"));
    for right in [
        good.replace("https://h", "http://[::1]:80"),
        format!("in_clear = true\n{}", good.replace("https", "http")),
    ] {
        HttpFile::parse("engine.toml", &right, directory.path()).unwrap_or_else(|error| panic!("{error}"));
    }
}

#[test]
fn a_missing_file_is_named_in_the_error() {
    let directory = dir_with_token();
    let missing =
        HttpFile::read(&directory.path().join("missing.toml")).expect_err("there is none").to_string();
    assert!(missing.contains("missing.toml: cannot be read"), "{missing}");
}

#[tokio::test]
async fn recorded_temporal_schedule_is_paused_and_its_task_queue_is_limited() {
    let engine = RecordedEngine::start("temporal").await;
    let number = |value| DesiredState::Number { value };
    let limit_plan = Plan {
        limits: Limits::Number { unit: "activities per second".to_owned(), min: 0, max: 20, max_step: 20 },
        preconditions: Preconditions { state: number(20) },
        desired: number(0),
        rollback: number(20),
        ..plan()
    };
    for (text, plan) in [
        (include_str!("../../../../examples/engines/temporal-schedule.toml"), pause_plan()),
        (include_str!("../../../../examples/engines/temporal-rate-limit.toml"), limit_plan),
    ] {
        let http =
            http_actuator(&text.replace("http://127.0.0.1:7243", "SERVER"), &engine.url, Path::new("."));
        let named = |name: &str| {
            let labels = [("namespace", "default"), ("schedule", name), ("queue", name)];
            http.clone_with_labels(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into())
        };
        let reports = named("reports");
        assert_eq!(reports.read(&plan).await.expect("it exists"), plan.preconditions.state);
        for goal in [ApplyGoal::Desired, ApplyGoal::Rollback] {
            reports.set(&certified_plan(&plan), goal, PlanAttempt::FIRST).await.expect("Temporal accepts it");
            assert_eq!(reports.read(&plan).await.expect("it exists"), goal.target_state_for(&plan));
        }
        named("missing").read(&plan).await.expect_err("the default applies only to an omitted field");
    }
    engine.finish();
}

#[tokio::test]
async fn a_change_is_repeated_once_with_the_csrf_token_that_prefect_asks_for() {
    for (accepted_token, refusal, expected_requests) in
        [("issued", "Missing CSRF token.", 2), ("other", "Invalid CSRF token.", 2), ("other", "Forbidden", 1)]
    {
        let requests = Arc::new(Mutex::new(0));
        let counted = Arc::clone(&requests);
        let change = async move |headers: HeaderMap| {
            *counted.lock().expect("the lock is not poisoned") += 1;
            let is_valid = headers.get("prefect-csrf-token").is_some_and(|token| token == accepted_token);
            if is_valid { (StatusCode::OK, "") } else { (StatusCode::FORBIDDEN, refusal) }
        };
        let router = Router::new()
            .route("/api/csrf-token", get(async || Json(serde_json::json!({"token": "issued"}))))
            .route("/api/work_pools/etl", patch(change));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(axum::serve(listener, router).into_future());
        let text = include_str!("../../../../examples/engines/prefect-work-pool.toml");
        let prefect =
            EngineClient::open(EngineKind::Prefect, Endpoint::new(HttpClient::new(), &url), Login::Anonymous);
        let http = http_actuator(&text.replace("http://127.0.0.1:4200", "SERVER"), &url, Path::new("."))
            .with_prefect(Some(prefect));
        let result = http.set(&certified_plan(&plan()), ApplyGoal::Desired, PlanAttempt::FIRST).await;
        assert_eq!(result.is_ok(), accepted_token == "issued", "{refusal}: {result:?}");
        assert_eq!(*requests.lock().expect("the lock is not poisoned"), expected_requests, "{refusal}");
    }
}

#[tokio::test]
async fn a_refused_password_is_held_back_for_all_targets_but_a_refused_token_is_not() {
    for (scheme, is_held_back) in [("Basic", true), ("Bearer", false)] {
        let requests = Arc::new(Mutex::new(0));
        let counted = Arc::clone(&requests);
        let refuse = async move || {
            *counted.lock().expect("the lock is not poisoned") += 1;
            StatusCode::UNAUTHORIZED
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(axum::serve(listener, Router::new().fallback(refuse)).into_future());
        let directory = dir_with_token();
        let first = http_actuator(&POOL_REQUEST_FILE.replace("Bearer", scheme), &url, directory.path());
        for _target in 0..20 {
            first.clone_with_labels(BTreeMap::new()).read(&plan()).await.expect_err("the login is refused");
        }
        assert_eq!(*requests.lock().expect("the lock is not poisoned") < 20, is_held_back, "{scheme}");
    }
}
