//! The connection to one engine, which all users of that engine in a process share: actuators, listers and readers.
//!
//! It knows no engine's routes. Invariant: a request is repeated only if the engine cannot have executed it, or if
//! the caller uses [`Connection::read`].

mod backoff;
mod credentials;
mod error;
mod stored;
mod throttle;
mod transport;

pub use backoff::LoginBackoff;
pub use credentials::Login;
pub(crate) use credentials::{Credentials, Rejection, SessionFuture, StoredCredentials};
pub use error::RequestError;
pub use stored::{HeaderFile, StoredSecret};
pub use transport::Endpoint;
pub(crate) use transport::{Reply, Request, Session, Transport};

use std::{sync::Arc, time::Duration};

use axum::http::StatusCode;
use serde::de::DeserializeOwned;

use quorate_runtime::http::client::{HttpError, ResponseLimits};

/// The attempts at a read that the engine rate-limits. Their waits add up to a minute, the usual length of a quota.
const MAX_RATE_LIMITED_ATTEMPTS: u32 = 6;
/// The attempts at a read that fails as it does when one of the engine's web servers restarts.
const MAX_INTERRUPTED_ATTEMPTS: u32 = 3;
const FIRST_RATE_LIMIT_WAIT: Duration = Duration::from_secs(2);
const INTERRUPTION_WAIT: Duration = Duration::from_millis(300);

/// Clones share the login, the waits and the budget.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    transport: Transport,
    credentials: Arc<dyn Credentials>,
}

impl Connection {
    pub(crate) fn new(transport: Transport, credentials: Arc<dyn Credentials>) -> Self {
        Self { transport, credentials }
    }

    pub(crate) fn url(&self) -> &str {
        self.transport.url()
    }

    pub(crate) const fn transport(&self) -> &Transport {
        &self.transport
    }

    /// Returns the same connection with other limits on each response.
    pub(crate) fn with_limits(&self, limits: ResponseLimits) -> Self {
        Self { transport: self.transport.with_limits(limits), credentials: Arc::clone(&self.credentials) }
    }

    /// Returns the credentials for the next request.
    pub(crate) async fn session(&self) -> Result<Arc<Session>, RequestError> {
        self.credentials.session(&self.transport, None).await
    }

    /// Sends a request without waiting for the engine to recover, so that a change is never made later than it was decided.
    pub(crate) async fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T, RequestError> {
        self.send(request).await?.parse()
    }

    /// Sends a request that changes nothing, and repeats it after a rate limit or a brief failure.
    pub(crate) async fn read<T: DeserializeOwned>(&self, request: &Request) -> Result<T, RequestError> {
        self.read_reply(request).await?.parse()
    }

    /// Sends a request that changes nothing, and returns its successful response unparsed. Retries after a
    /// rate limit or a brief interruption.
    pub(crate) async fn read_reply(&self, request: &Request) -> Result<Reply, RequestError> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            match self.send(request).await.and_then(Reply::into_success) {
                Ok(reply) => return Ok(reply),
                Err(error) => match wait_before_retry(&error, attempts) {
                    Some(wait) => tokio::time::sleep(wait).await,
                    None => return Err(error),
                },
            }
        }
    }

    /// Sends a request, and returns the response whatever its status is. If the credentials seem to have
    /// expired, it renews them and tries once more.
    pub(crate) async fn send(&self, request: &Request) -> Result<Reply, RequestError> {
        let mut session = self.session().await?;
        let mut reply = self.transport.send(request, &session).await?;
        if reply.may_reject_credentials(request) {
            let rejection = Rejection { session: &session, reply: &reply };
            let renewed = self.credentials.session(&self.transport, Some(rejection)).await?;
            // Retry only with different credentials, and never repeat a change that may have been made.
            if !Arc::ptr_eq(&renewed, &session) && !reply.may_follow_change(request) {
                session = renewed;
                reply = self.transport.send(request, &session).await?;
            }
        }
        self.credentials.record(&reply);
        Ok(reply)
    }
}

/// Returns how long to wait after `attempts` failed attempts, or `None` if another would not help.
fn wait_before_retry(error: &RequestError, attempts: u32) -> Option<Duration> {
    let requested = error.retry_after().map(|wait| wait.min(throttle::MAX_RETRY_AFTER));
    if error.status() == Some(StatusCode::TOO_MANY_REQUESTS) {
        // A rate limit gets more attempts, with exponential backoff.
        let backoff = FIRST_RATE_LIMIT_WAIT * 2_u32.pow(attempts - 1);
        return (attempts < MAX_RATE_LIMITED_ATTEMPTS).then(|| requested.unwrap_or(backoff));
    }
    // A restarting web server causes these statuses, or drops a connection that was established.
    let is_interrupted = match error.status() {
        Some(status) => matches!(status, StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE),
        None => {
            matches!(error, RequestError::Http(cause @ HttpError::Unreachable { .. }) if !cause.is_connect_error())
        }
    };
    (is_interrupted && attempts < MAX_INTERRUPTED_ATTEMPTS).then(|| requested.unwrap_or(INTERRUPTION_WAIT))
}

#[cfg(test)]
mod tests;
