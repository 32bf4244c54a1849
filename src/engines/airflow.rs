//! An authenticated client for Airflow's REST API.
//!
//! It has no logic specific to pools or DAGs. Invariant: the token is stored only in memory, and is renewed
//! at most once per call.

use std::time::Duration;

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
};
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};

use crate::{
    ActuatorError, Secret, SecretSource, http::bearer_headers, redacted_excerpt, refusal_error,
    response_excerpt,
};
use quorate_runtime::http::client::{HttpClient, HttpResponse, ResponseLimits};

/// The maximum response size. A task instance or DAG takes about 1.5 KB in a list, plus descriptions and
/// tags, and a request asks for at most a few hundred.
const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;

/// The number of entries per page of a list, which is Airflow's default `maximum_page_limit`.
const PAGE_SIZE: usize = 100;

/// The path and query that list all DAGs, including those whose files have errors.
pub const DAG_LIST: &str = "/api/v2/dags?order_by=dag_id&exclude_stale=false";
/// The path and query that list all pools.
pub const POOL_LIST: &str = "/api/v2/pools?order_by=id";

/// The way an agent authenticates to Airflow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AirflowLogin {
    /// A user name and password, which `POST /auth/token` exchanges for a token.
    Password {
        /// The Airflow user name.
        user: String,
        password: SecretSource,
    },
    /// A token that an external process keeps up to date.
    Token(SecretSource),
}

#[derive(Debug)]
pub struct AirflowApi {
    client: HttpClient,
    url: String,
    login: AirflowLogin,
    bounds: ResponseLimits,
    token: watch::Sender<Option<Secret>>,
    /// A lock that allows only one login at a time, because all targets of one Airflow share its access
    /// token.
    login_lock: Semaphore,
}

#[derive(Deserialize)]
struct AirflowTokenResponse {
    access_token: String,
}

impl AirflowApi {
    /// Creates a client. `url` has no trailing slash, and `timeout` applies to each request.
    pub fn new(client: HttpClient, url: String, login: AirflowLogin, timeout: Duration) -> Self {
        let bounds = ResponseLimits { timeout, body_bytes: MAX_RESPONSE_BYTES };
        Self { client, url, login, bounds, token: watch::Sender::new(None), login_lock: Semaphore::new(1) }
    }

    /// Sends a request and parses the response. If Airflow rejects the token, renews it once. A 401 means
    /// that the token has expired, and a 403 that the API server restarted with a different key.
    pub async fn call<T: DeserializeOwned>(
        &self,
        doing: &str,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<T, ActuatorError> {
        let doing = format!("{doing} at {}", self.url);
        let mut tokens = self.token.subscribe();
        let kept = tokens.borrow_and_update().clone();
        let is_new = kept.is_none();
        let mut token = match kept {
            Some(token) => token,
            None => self.renew_token(&doing, &tokens).await?,
        };
        let mut answer = self.send_request(&doing, method.clone(), path, body, Some(&token)).await?;
        if !is_new && matches!(answer.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            token = self.renew_token(&doing, &tokens).await?;
            answer = self.send_request(&doing, method, path, body, Some(&token)).await?;
        }
        parse_response(&doing, &answer, &token)
    }

    /// Returns an Airflow access token that is newer than the last one read from the channel `seen`. Logs in
    /// unless another task has already fetched such a token.
    async fn renew_token(
        &self,
        doing: &str,
        seen: &watch::Receiver<Option<Secret>>,
    ) -> Result<Secret, ActuatorError> {
        // Limit the wait, so that the timeouts of hanging logins do not accumulate.
        let _turn = tokio::time::timeout(self.bounds.timeout, self.login_lock.acquire()).await;
        if seen.has_changed().unwrap_or(false)
            && let Some(token) = seen.borrow().clone()
        {
            return Ok(token);
        }
        let token = match &self.login {
            AirflowLogin::Token(source) => source.read()?,
            AirflowLogin::Password { user, password } => {
                let password = password.read()?;
                let body = json!({ "username": user, "password": password.expose() });
                let doing = format!("log in as {user} to {doing}");
                let answer =
                    self.send_request(&doing, Method::POST, "/auth/token", Some(&body), None).await?;
                let AirflowTokenResponse { access_token } = parse_response(&doing, &answer, &password)?;
                Secret::from_network(access_token)
            }
        };
        self.token.send_replace(Some(token.clone()));
        Ok(token)
    }

    async fn send_request(
        &self,
        doing: &str,
        method: Method,
        path: &str,
        body: Option<&Value>,
        token: Option<&Secret>,
    ) -> Result<HttpResponse, ActuatorError> {
        let mut headers = bearer_headers(token, doing)?;
        let body = match body {
            None => Bytes::new(),
            Some(body) => {
                headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
                body.to_string().into()
            }
        };
        let address = format!("{}{path}", self.url);
        let answer = self.client.send(method, &address, headers.clone(), body, self.bounds).await;
        let answer = answer.map_err(|source| ActuatorError::NoAnswer { doing: doing.to_owned(), source })?;
        match check_version(&self.client, &self.url, headers, &answer, self.bounds).await {
            Ok(()) => Ok(answer),
            Err(old) => Err(ActuatorError::WrongAnswer { doing: doing.to_owned(), problem: old.to_string() }),
        }
    }
}

/// The error for a server whose version is too old.
#[derive(Debug, thiserror::Error)]
#[error("the server is Airflow {version}, but {requirement}")]
pub struct OldAirflow {
    version: String,
    requirement: &'static str,
}

/// Refuses a version that exports timings as gauges, from which runs cannot be counted. An unknown version passes.
pub(crate) fn check_counts_runs(version: &str) -> Result<(), OldAirflow> {
    let mut numbers = version.split('.').map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) if (major, minor) < (3, 3) => Err(OldAirflow {
            version: format!("{major}.{minor}"),
            requirement: "the starter policy needs the run counts that Airflow exports since 3.3; upgrade Airflow, \
                          and run this command again",
        }),
        _ => Ok(()),
    }
}

/// Asks for the server's version if `answer` is a refusal that is not in JSON, as Airflow 2 gives for a route of Airflow 3.
pub(crate) async fn check_version(
    client: &HttpClient,
    url: &str,
    headers: HeaderMap,
    answer: &HttpResponse,
    limits: ResponseLimits,
) -> Result<(), OldAirflow> {
    let is_unknown_route = matches!(answer.status, StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED);
    if !is_unknown_route || serde_json::from_slice::<IgnoredAny>(&answer.body).is_ok() {
        return Ok(());
    }
    let response =
        client.send(Method::GET, &format!("{url}/api/v1/version"), headers, Bytes::new(), limits).await;
    let body: Value =
        response.ok().and_then(|response| serde_json::from_slice(&response.body).ok()).unwrap_or_default();
    match body["version"].as_str().filter(|version| version.starts_with("2.")) {
        Some(version) => Err(OldAirflow {
            version: redacted_excerpt(version.to_owned(), []),
            requirement: "quorate needs Airflow 3",
        }),
        None => Ok(()),
    }
}

/// Returns the path of the page of [`DAG_LIST`] or [`POOL_LIST`] that starts at `offset`.
pub fn page_path(list: &str, offset: usize) -> String {
    format!("{list}&limit={PAGE_SIZE}&offset={offset}")
}

/// Parses the response body as JSON, or returns an error if the status is not a success.
fn parse_response<T: DeserializeOwned>(
    doing: &str,
    answer: &HttpResponse,
    secret: &Secret,
) -> Result<T, ActuatorError> {
    if !answer.status.is_success() {
        return Err(refusal_error(doing.to_owned(), answer, [secret]));
    }
    serde_json::from_slice(&answer.body).map_err(|error| {
        let excerpt = response_excerpt(answer, [secret]);
        let problem = format!("the response is not in the format of Airflow 3 ({error}): {excerpt}");
        ActuatorError::WrongAnswer { doing: doing.to_owned(), problem }
    })
}

#[cfg(test)]
mod tests {
    use axum::{Json, Router, response::Html, routing::get};

    use super::*;
    use crate::discovery::{EngineClient, EngineKind};

    #[tokio::test]
    async fn airflow_2_is_named_instead_of_the_login() {
        let router = Router::new()
            .route("/api/v1/version", get(Json(json!({ "version": "2.11.0", "git_version": "" }))))
            .fallback((StatusCode::NOT_FOUND, Html("<title>Airflow 404</title>")));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(axum::serve(listener, router).into_future());
        let expected = "the server is Airflow 2.11.0, but quorate needs Airflow 3";

        let mut discovery = EngineClient::new(EngineKind::Airflow, HttpClient::new(), &url);
        let login = discovery.log_in(Some("admin"), Secret::from_network("secret".to_owned())).await;
        assert_eq!(login.expect_err("it has no such route").to_string(), expected);

        let token = AirflowLogin::Token(SecretSource::Environment("PATH".to_owned()));
        let api = AirflowApi::new(HttpClient::new(), url, token, Duration::from_secs(60));
        let read = api.call::<Value>("list pools", Method::GET, POOL_LIST, None).await;
        assert!(read.is_err_and(|error| error.to_string().ends_with(expected)));
    }

    #[test]
    fn only_a_version_known_to_be_below_3_3_cannot_count_runs() {
        for version in ["3.0.6", "3.1.8+astro.1", "3.2.2"] {
            assert!(check_counts_runs(version).is_err(), "{version}");
        }
        for version in ["3.3.0rc1", "3.10.0", "4.0.0", "3", "main", ""] {
            assert!(check_counts_runs(version).is_ok(), "{version}");
        }
    }
}
