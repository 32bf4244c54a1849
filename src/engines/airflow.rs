//! An authenticated client for Airflow's REST API.
//!
//! It has no logic specific to pools or DAGs. Invariant: the token is stored only in memory, and is renewed
//! at most once per call.

use std::time::Duration;

use axum::{
    body::Bytes,
    http::{HeaderValue, Method, StatusCode, header},
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};

use crate::{ActuatorError, Secret, SecretSource, http::bearer_headers, refusal_error, response_excerpt};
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
        self.client
            .send(method, &address, headers, body, self.bounds)
            .await
            .map_err(|source| ActuatorError::NoAnswer { doing: doing.to_owned(), source })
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
