//! The credentials for Prefect's API: a stored login, and the token that a server with CSRF protection also wants.
//!
//! Invariant: a token is requested only after the server has asked for one.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde::Deserialize;
use tokio::sync::Mutex;

use crate::{
    Login, RequestError,
    connection::{
        Credentials, Rejection, Reply, Request, Session, SessionFuture, StoredCredentials, Transport,
    },
    sensitive_header,
};
use quorate_runtime::clock::wall_clock;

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

    /// Returns a session with the login and the CSRF token. It requests a new token only if the server has
    /// just rejected a request for lacking one.
    async fn current(
        &self,
        transport: &Transport,
        rejection: Option<Rejection<'_>>,
    ) -> Result<Arc<Session>, RequestError> {
        let (csrf_rejection, login_rejection) = match rejection {
            Some(rejection) if asks_for_token(rejection.reply) => (Some(rejection), None),
            other => (None, other),
        };
        let login = self.login.session(transport, login_rejection).await?;
        // The login has nothing new to try. Returning the rejected session signals that a retry is pointless.
        if rejection.is_some_and(|rejection| Arc::ptr_eq(rejection.session, &login)) {
            return Ok(login);
        }
        let mut csrf_headers = self.csrf_headers.lock().await;
        // Another request may have renewed the token since this one was sent.
        if let Some(rejected) = csrf_rejection
            && rejected.session.headers.get(TOKEN_HEADER) == csrf_headers.get(TOKEN_HEADER)
        {
            *csrf_headers = request_token(transport, &login).await?;
        }
        let mut headers = login.headers.clone();
        headers.extend(csrf_headers.clone());
        Ok(Arc::new(Session { client: None, headers, secrets: login.secrets.clone() }))
    }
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

fn asks_for_token(reply: &Reply) -> bool {
    reply.status() == StatusCode::FORBIDDEN && String::from_utf8_lossy(reply.body()).contains("CSRF")
}

/// Asks the server for a CSRF token, and returns the headers that carry it.
async fn request_token(transport: &Transport, login: &Session) -> Result<HeaderMap, RequestError> {
    #[derive(Deserialize)]
    struct Issued {
        token: String,
    }

    // The server keeps one token for each client, so two processes must not share a name.
    let client = format!("quorate-{}-{}", std::process::id(), wall_clock().as_millis());
    let request = Request::get(format!("/csrf-token?client={client}"));
    let Issued { token } = transport.send(&request, login).await?.parse()?;
    let to_header = |name: HeaderName, text: &str| -> Result<(HeaderName, HeaderValue), RequestError> {
        let value = sensitive_header(text).map_err(|_| RequestError::Header(name.to_string()))?;
        Ok((name, value))
    };
    Ok(HeaderMap::from_iter([to_header(TOKEN_HEADER, &token)?, to_header(CLIENT_HEADER, &client)?]))
}
