//! The credentials for Prefect's API: a stored login, and the token that a server with CSRF protection also wants.
//!
//! Invariant: a token is requested only after the server has asked for one.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde::Deserialize;
use tokio::sync::Mutex;

use crate::{
    ActuatorError, Login, RequestError,
    connection::{
        Credentials, Rejection, Reply, Request, Session, SessionFuture, StoredCredentials, Transport,
    },
    discovery::EngineClient,
    http::next_step_for_status,
    sensitive_header,
};
use quorate_runtime::{
    clock::wall_clock,
    http::client::{HttpResponse, ResponseLimits},
};

const TOKEN_HEADER: HeaderName = HeaderName::from_static("prefect-csrf-token");
const CLIENT_HEADER: HeaderName = HeaderName::from_static("prefect-csrf-client");

#[derive(Debug)]
pub(crate) struct PrefectCredentials {
    login: StoredCredentials,
    csrf_headers: Mutex<HeaderMap>,
}

impl PrefectCredentials {
    pub(crate) fn new(login: Login) -> Self {
        Self { login: StoredCredentials::new(login, None), csrf_headers: Mutex::default() }
    }

    /// Returns a session with the login and the CSRF token. After a rejection, it first renews whichever of the two
    /// the server has rejected.
    async fn current(
        &self,
        transport: &Transport,
        rejection: Option<Rejection<'_>>,
    ) -> Result<Arc<Session>, RequestError> {
        let Some(rejection) = rejection else {
            let login = self.login.session(transport, None).await?;
            return Ok(with_csrf_headers(&login, &*self.csrf_headers.lock().await));
        };
        if asks_for_token(rejection.reply.status(), rejection.reply.body()) {
            self.renew_token(transport, rejection.session).await
        } else {
            self.renew_login(transport, rejection).await
        }
    }

    /// Returns a session with a newer CSRF token than that of the `rejected` session.
    async fn renew_token(
        &self,
        transport: &Transport,
        rejected: &Session,
    ) -> Result<Arc<Session>, RequestError> {
        let login = self.login.session(transport, None).await?;
        let mut csrf_headers = self.csrf_headers.lock().await;
        let is_renewed_by_other_request =
            rejected.headers.get(TOKEN_HEADER) != csrf_headers.get(TOKEN_HEADER);
        if !is_renewed_by_other_request {
            *csrf_headers = request_token(transport, &login).await?;
        }
        Ok(with_csrf_headers(&login, &csrf_headers))
    }

    /// Reads the stored login again, and returns a session with it. If the login has not changed, it returns the
    /// rejected session, which signals that a retry is pointless.
    async fn renew_login(
        &self,
        transport: &Transport,
        rejection: Rejection<'_>,
    ) -> Result<Arc<Session>, RequestError> {
        let login = self.login.session(transport, Some(rejection)).await?;
        let is_unchanged = Arc::ptr_eq(rejection.session, &login);
        if is_unchanged {
            return Ok(login);
        }
        Ok(with_csrf_headers(&login, &*self.csrf_headers.lock().await))
    }
}

fn with_csrf_headers(login: &Session, csrf_headers: &HeaderMap) -> Arc<Session> {
    let mut headers = login.headers.clone();
    headers.extend(csrf_headers.clone());
    Arc::new(Session { client: None, headers, secrets: login.secrets.clone() })
}

impl Credentials for PrefectCredentials {
    fn session<'a>(
        &'a self,
        transport: &'a Transport,
        rejection: Option<Rejection<'a>>,
    ) -> SessionFuture<'a> {
        Box::pin(self.current(transport, rejection))
    }

    fn record(&self, reply: &Reply) {
        self.login.record(reply);
    }
}

impl EngineClient {
    /// Returns the headers with which to repeat a request that another client has sent to this Prefect, if its
    /// `response` asks for a CSRF token. Prefect has not executed such a request.
    pub async fn request_csrf_headers(
        &self,
        response: &HttpResponse,
        limits: ResponseLimits,
    ) -> Result<Option<HeaderMap>, ActuatorError> {
        if !asks_for_token(response.status, &response.body) {
            return Ok(None);
        }
        let connection = self.connection.with_limits(limits);
        let request = async { request_token(connection.transport(), &*connection.session().await?).await };
        let doing = "get a CSRF token from Prefect";
        request.await.map(Some).map_err(|error| error.while_doing(doing.to_owned(), next_step_for_status))
    }
}

/// Returns whether Prefect has refused the request because it lacks a valid CSRF token.
fn asks_for_token(status: StatusCode, body: &[u8]) -> bool {
    status == StatusCode::FORBIDDEN && String::from_utf8_lossy(body).contains("CSRF")
}

/// Asks the server for a CSRF token, and returns the headers that carry it.
async fn request_token(transport: &Transport, login: &Session) -> Result<HeaderMap, RequestError> {
    #[derive(Deserialize)]
    struct Issued {
        token: String,
    }

    static REQUESTED: AtomicU64 = AtomicU64::new(0);

    // The server keeps one token for each client, so no two requests may share a name.
    let number = REQUESTED.fetch_add(1, Ordering::Relaxed);
    let client = format!("quorate-{}-{}-{number}", std::process::id(), wall_clock().as_millis());
    let request = Request::get(format!("/csrf-token?client={client}"));
    let Issued { token } = transport.send(&request, login).await?.parse()?;
    let to_header = |name: HeaderName, text: &str| -> Result<(HeaderName, HeaderValue), RequestError> {
        let value = sensitive_header(text).map_err(|_| RequestError::Header(name.to_string()))?;
        Ok((name, value))
    };
    Ok(HeaderMap::from_iter([to_header(TOKEN_HEADER, &token)?, to_header(CLIENT_HEADER, &client)?]))
}
