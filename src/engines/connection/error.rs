//! The error of one request to an engine.
//!
//! Invariant: every excerpt of a response is short, on one line, and free of the request's secrets.

use std::time::Duration;

use axum::http::StatusCode;

use crate::{ActuatorError, SecretError, http::next_step_for_status};
use quorate_runtime::{causes::error_chain, http::client::HttpError};

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// Credentials from a header file, a kubeconfig or a plugin are missing or unusable.
    #[error("{0}")]
    Credentials(String),
    #[error("the value of the header {0} contains characters that are not allowed in HTTP headers")]
    Header(String),
    #[error("{address} returned {status}: {excerpt}")]
    Refused {
        address: String,
        status: StatusCode,
        excerpt: String,
        retry_after: Option<Duration>,
        /// Whether the response is JSON. Otherwise a proxy or a web interface has probably sent it.
        is_from_api: bool,
    },
    /// The engine refused the password, now or so recently that it was not sent again.
    #[error("cannot log in as {user}: the engine returned {status}: {excerpt}")]
    LoginRefused { user: String, status: StatusCode, excerpt: String },
    #[error("the response from {address} is not in the format of the engine's API ({problem}): {excerpt}")]
    Malformed { address: String, problem: String, excerpt: String },
    #[error("the server is Airflow {version}, but {requirement}")]
    OldAirflow { version: String, requirement: &'static str },
    #[error("the engine's list of resources changed while it was read; run the command again")]
    ListChanged,
    #[error("the engine's list of resources does not end after {0} pages")]
    TooManyPages(usize),
    #[error("the engine's list has {count} entries, but quorate reads at most {limit}")]
    TooManyEntries { count: usize, limit: usize },
    #[error("its newest {0} runs are all manual, so its scheduled runs were not found")]
    TooManyManualRuns(usize),
    #[error("its schedule `{0}` cannot be evaluated; check it, and that this machine knows its time zone")]
    UnknownSchedule(String),
    #[error(
        "its newest runs have been deleted, and nothing shows how they ended; `quorate watch` sees each before that"
    )]
    RunsDeleted,
}

impl RequestError {
    /// Returns the status with which the engine refused the request.
    #[must_use]
    pub const fn status(&self) -> Option<StatusCode> {
        if let Self::Refused { status, .. } | Self::LoginRefused { status, .. } = self {
            Some(*status)
        } else {
            None
        }
    }

    /// Returns whether the engine refused the login, or a permission.
    #[must_use]
    pub const fn is_denied(&self) -> bool {
        matches!(self, Self::LoginRefused { .. })
            || matches!(self.status(), Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN))
    }

    /// Returns whether the engine did not answer, or a gateway in front of it gave up waiting.
    #[must_use]
    pub const fn is_unanswered(&self) -> bool {
        matches!(self, Self::Http(HttpError::Unreachable { .. } | HttpError::Timeout { .. }))
            || matches!(self.status(), Some(StatusCode::GATEWAY_TIMEOUT))
    }

    pub(crate) const fn retry_after(&self) -> Option<Duration> {
        if let Self::Refused { retry_after, .. } = self { *retry_after } else { None }
    }

    /// Converts this error for an actuator. `doing` describes the request, and `next_step` gives the advice for a status.
    pub(crate) fn while_doing(
        self,
        doing: String,
        next_step: fn(StatusCode) -> &'static str,
    ) -> ActuatorError {
        match self {
            Self::Http(source) => ActuatorError::NoAnswer { doing, source },
            Self::Secret(error) => ActuatorError::Secret(error),
            Self::Header(header) => ActuatorError::Header { doing, header },
            Self::Refused { status, excerpt, retry_after, .. } => ActuatorError::EngineRefused {
                doing,
                status,
                said: excerpt,
                next: next_step(status),
                retry_after,
            },
            Self::LoginRefused { user, status, excerpt } => ActuatorError::EngineRefused {
                doing: format!("log in as {user} to {doing}"),
                status,
                said: excerpt,
                next: next_step_for_status(status),
                retry_after: None,
            },
            Self::Credentials(_)
            | Self::Malformed { .. }
            | Self::OldAirflow { .. }
            | Self::ListChanged
            | Self::TooManyPages(_)
            | Self::TooManyEntries { .. }
            | Self::TooManyManualRuns(_)
            | Self::UnknownSchedule(_)
            | Self::RunsDeleted => ActuatorError::WrongAnswer { doing, problem: error_chain(&self) },
        }
    }
}
