//! Calls of Airflow's REST API, with the token that they need.
//!
//! It knows no pool and no DAG. Invariant: the token is kept in memory only, and is renewed at most once a call.

use std::time::Duration;

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};

use super::{
    super::{ActuatorError, advice, said, secret::Secret},
    AirflowLogin,
};
use quorate_runtime::http::client::{Bounds, HttpAnswer, HttpClient};

/// A task instance or a DAG takes about 1.5 KB in a list, and at most a few hundred are asked for. Descriptions and tags add to that.
const ANSWER_BYTES: usize = 4 * 1024 * 1024;

/// An Airflow's API and how it lets us in.
#[derive(Debug)]
pub(super) struct Api {
    client: HttpClient,
    url: String,
    login: AirflowLogin,
    bounds: Bounds,
    token: watch::Sender<Option<Secret>>,
    /// Targets share the token, and one logs in for all.
    logging_in: Semaphore,
}

#[derive(Deserialize)]
struct TokenAnswer {
    access_token: String,
}

impl Api {
    pub(super) fn new(client: HttpClient, url: String, login: AirflowLogin, timeout: Duration) -> Self {
        let bounds = Bounds { timeout, body_bytes: ANSWER_BYTES };
        Self { client, url, login, bounds, token: watch::Sender::new(None), logging_in: Semaphore::new(1) }
    }

    /// Sends a request and reads its answer. A token that Airflow does not take any more is renewed once:
    /// 401 says that it has expired, 403 that the API server has another key since a restart.
    pub(super) async fn call<T: DeserializeOwned>(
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
            None => self.new_token(&doing, &tokens).await?,
        };
        let mut answer = self.exchange(&doing, method.clone(), path, body, Some(&token)).await?;
        if !is_new && matches!(answer.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            token = self.new_token(&doing, &tokens).await?;
            answer = self.exchange(&doing, method, path, body, Some(&token)).await?;
        }
        parsed(&doing, &answer, &[&token])
    }

    /// A newer token than the one that was seen last.
    async fn new_token(
        &self,
        doing: &str,
        seen: &watch::Receiver<Option<Secret>>,
    ) -> Result<Secret, ActuatorError> {
        // Logins that hang must not add up.
        let _turn = tokio::time::timeout(self.bounds.timeout, self.logging_in.acquire()).await;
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
                let answer = self.exchange(&doing, Method::POST, "/auth/token", Some(&body), None).await?;
                let TokenAnswer { access_token } = parsed(&doing, &answer, &[&password])?;
                Secret::received(access_token)
            }
        };
        self.token.send_replace(Some(token.clone()));
        Ok(token)
    }

    async fn exchange(
        &self,
        doing: &str,
        method: Method,
        path: &str,
        body: Option<&Value>,
        token: Option<&Secret>,
    ) -> Result<HttpAnswer, ActuatorError> {
        let mut headers = HeaderMap::new();
        if let Some(token) = token {
            let mut value = HeaderValue::from_str(&format!("Bearer {}", token.expose())).map_err(|_| {
                ActuatorError::Header { doing: doing.to_owned(), header: header::AUTHORIZATION.to_string() }
            })?;
            value.set_sensitive(true);
            headers.insert(header::AUTHORIZATION, value);
        }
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

/// The answer's JSON, when its status is one of success.
fn parsed<T: DeserializeOwned>(
    doing: &str,
    answer: &HttpAnswer,
    secrets: &[&Secret],
) -> Result<T, ActuatorError> {
    let said = || said(answer, secrets.iter().copied());
    if !answer.status.is_success() {
        return Err(ActuatorError::EngineRefused {
            doing: doing.to_owned(),
            status: answer.status,
            said: said(),
            next: advice(answer.status),
            retry_after: answer.retry_after,
        });
    }
    serde_json::from_slice(&answer.body).map_err(|error| ActuatorError::WrongAnswer {
        doing: doing.to_owned(),
        problem: format!("the answer is not what Airflow 3 says ({error}): {}", said()),
    })
}
