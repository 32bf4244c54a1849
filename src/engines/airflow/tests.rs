//! Tests the client's logins and its handling of versions. tests/engines/pipelines runs it against real servers.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use axum::{
    Form, Json, Router,
    http::{HeaderMap, header},
    response::{Html, IntoResponse as _},
    routing::{get, post},
};
use serde_json::json;

use super::*;
use crate::{
    discovery::{EngineClient, EngineKind},
    testing::{LIMITS, SecretFile, serve},
};

fn airflow_2(version: &'static str) -> Router {
    Router::new()
        .route("/api/v1/version", get(Json(json!({ "version": version, "git_version": "" }))))
        .fallback((StatusCode::NOT_FOUND, Html("<title>Airflow 404</title>")))
}

/// Returns an Airflow 3 that accepts the password `right`, and the number of logins that were attempted.
fn airflow_3() -> (Router, Arc<AtomicUsize>) {
    let attempts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&attempts);
    let log_in = async move |Json(login): Json<Value>| {
        counted.fetch_add(1, Relaxed);
        let refusal = (StatusCode::UNAUTHORIZED, Json(json!({ "detail": "Invalid credentials" })));
        if login["password"] == "right" { Ok(Json(json!({ "access_token": "token" }))) } else { Err(refusal) }
    };
    let router = Router::new()
        .route("/auth/token", post(log_in))
        .route("/api/v2/version", get(Json(json!({ "version": "3.3.2" }))))
        .route("/api/v2/eventLogs", get((StatusCode::FORBIDDEN, Json(json!({ "detail": "Forbidden" })))));
    (router, attempts)
}

async fn read(api: &AirflowApi, path: &str) -> Result<Value, ActuatorError> {
    api.call("read", Method::GET, path, None).await
}

#[tokio::test]
async fn the_actuators_and_the_lister_share_one_login_and_its_backoff() {
    let (router, attempts) = airflow_3();
    let password = SecretFile::new("wrong");
    let api = AirflowApi::new(serve(router).await, password.login(Some("quorate")), LIMITS.timeout);
    let lister = EngineClient::for_airflow(&api);
    for _ in 0..20 {
        let error = read(&api, "/api/v2/version").await.expect_err("the password is wrong").to_string();
        assert!(error.contains("log in as quorate") && error.contains("Invalid credentials"), "{error}");
        lister.check_airflow_counts_runs().await.expect_err("the password is wrong");
    }
    assert!(attempts.load(Relaxed) <= 2, "a second attempt needs a stall of ten seconds");
    let refused = attempts.load(Relaxed);
    password.write("right");
    read(&api, "/api/v2/version").await.expect("a changed password is tried at once");
    lister.check_airflow_counts_runs().await.expect("it uses the same token");
    assert_eq!(attempts.load(Relaxed), refused + 1);
}

#[tokio::test]
async fn a_missing_permission_does_not_cause_a_login_for_each_request() {
    let (router, attempts) = airflow_3();
    let password = SecretFile::new("right");
    let api = AirflowApi::new(serve(router).await, password.login(Some("viewer")), LIMITS.timeout);
    for _ in 0..10 {
        read(&api, "/api/v2/eventLogs").await.expect_err("a viewer may not read it");
    }
    assert_eq!(attempts.load(Relaxed), 2);
}

#[tokio::test]
async fn what_needs_airflow_3_names_airflow_2_instead_of_the_login() {
    let endpoint = serve(airflow_2("2.11.0")).await;
    let secret = SecretFile::new("secret");
    let expected = "the server is Airflow 2.11.0, but this needs Airflow 3";
    let lister = EngineClient::open(EngineKind::Airflow, endpoint.clone(), secret.login(Some("admin")));
    assert_eq!(lister.check_airflow_counts_runs().await.expect_err("it is too old").to_string(), expected);
    let api = AirflowApi::new(endpoint, secret.login(None), LIMITS.timeout);
    assert!(read(&api, POOL_LIST).await.is_err_and(|error| error.to_string().ends_with(expected)));
}

#[tokio::test]
async fn airflow_2_is_entered_through_its_form_or_else_by_basic_authentication() {
    let form = r#"<input id="csrf_token" name="csrf_token" value="a.b"><input name="password" value="">"#;
    let submit = async |headers: HeaderMap, Form(fields): Form<BTreeMap<String, String>>| {
        let is_valid = headers[header::COOKIE] == "session=visitor" && fields["csrf_token"] == "a.b";
        let (location, cookie) = match fields["password"].as_str() {
            "p&ss =wörd" if is_valid => ("/home", "session=viewer; Path=/"),
            _ => ("/login/?next=", "session=visitor"),
        };
        (StatusCode::FOUND, [(header::LOCATION, location), (header::SET_COOKIE, cookie)])
    };
    let echo = async |headers: HeaderMap| {
        let sent = headers.get(header::COOKIE).or(headers.get(header::AUTHORIZATION));
        Json(sent.and_then(|value| value.to_str().ok().map(str::to_owned))).into_response()
    };
    let without_form = airflow_2("2.10.5").route("/api/v1/echo", get(echo));
    let page = get(([(header::SET_COOKIE, "session=visitor; HttpOnly")], Html(form)));
    let with_form = without_form.clone().route("/login/", page.post(submit));
    for (router, password, expected) in [
        (&with_form, "p&ss =wörd", Ok("session=viewer")),
        (&with_form, "wrong", Err(true)),
        (&without_form, "word", Ok("Basic dmlld2VyOndvcmQ=")),
    ] {
        let password = SecretFile::new(password);
        let detected = AirflowApi::detect(serve(router.clone()).await, password.login(Some("viewer"))).await;
        let (api, _) = detected.expect("it is Airflow 2.10");
        let sent = api.read::<String>(&Request::get("/api/v1/echo")).await;
        assert_eq!(sent.as_deref().map_err(RequestError::is_denied), expected);
    }
}

#[tokio::test]
async fn a_version_before_2_10_is_refused() {
    let detected = AirflowApi::detect(serve(airflow_2("2.9.3")).await, Login::Anonymous).await;
    assert!(matches!(detected, Err(RequestError::OldAirflow { version, .. }) if version == "2.9.3"));
}

#[test]
fn only_a_version_that_is_known_to_be_older_counts_as_older() {
    let is_before_3_3 = |version: &str| AirflowVersion { version: version.to_owned() }.is_before((3, 3));
    for version in ["3.0.6", "3.1.8+astro.1", "3.2.2"] {
        assert!(is_before_3_3(version), "{version}");
    }
    for version in ["3.3.0rc1", "3.10.0", "4.0.0", "3", "main", ""] {
        assert!(!is_before_3_3(version), "{version}");
    }
}

#[tokio::test]
async fn a_list_that_exceeds_the_page_limit_is_refused_at_its_first_page() {
    let page = json!({ "dags": Vec::from_iter(0..50), "total_entries": 50_001 });
    let api =
        AirflowApi::new(serve(Router::new().fallback(Json(page))).await, Login::Anonymous, LIMITS.timeout);
    let error = api.list(DAG_LIST, |dag: &u32| *dag).await.expect_err("it needs 1,001 pages");
    assert_eq!(error.to_string(), "the engine's list has 50001 entries, but quorate reads at most 50000");
}
