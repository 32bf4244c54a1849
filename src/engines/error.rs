//! The error of a request to an engine, and of the actuator that sent it.

use std::time::Duration;

use axum::http::StatusCode;

use crate::SecretError;
use quorate_runtime::http::client::HttpError;

/// An error from reading or setting a target. `doing` describes the operation, with the engine's address if
/// a request was sent.
#[derive(Debug, thiserror::Error)]
pub enum ActuatorError {
    /// The command could not be started, or I/O with it failed.
    #[error("cannot run {command}")]
    Command { command: String, source: std::io::Error },
    #[error("{command} timed out after {seconds} s and was killed")]
    Timeout { command: String, seconds: u64 },
    #[error("{command} failed ({status}): {complaint}")]
    Failed {
        command: String,
        status: std::process::ExitStatus,
        /// The first 4 KiB of the command's standard error.
        complaint: String,
    },
    /// The command's output is not a valid state.
    #[error("{command} printed no valid state: {error}")]
    NoState { command: String, error: String },
    /// The engine did not respond.
    #[error("cannot {doing}")]
    NoAnswer { doing: String, source: HttpError },
    #[error("cannot {doing}: the engine returned {status}: {said}; {next}")]
    EngineRefused {
        doing: String,
        status: StatusCode,
        /// The start of the response body, on one line and with secrets redacted.
        said: String,
        /// The suggested next step for the operator.
        next: &'static str,
        /// The delay requested by the engine's `Retry-After` header.
        retry_after: Option<Duration>,
    },
    /// The engine's response does not have the expected content.
    #[error("cannot {doing}: {problem}")]
    WrongAnswer { doing: String, problem: String },
    /// The plan is for a different kind of target than this actuator handles.
    #[error(
        "the plan is for {plan}, but this agent is configured for {actuator}: compare the target in \
         the policy file with the agent's flags or config file"
    )]
    OtherKind { plan: &'static str, actuator: String },
    /// The change would affect more tasks than the plan allows.
    #[error(
        "cannot {doing}: {found} tasks exceed the plan's limit of {most}; next: retry them manually, \
             or raise `most` for this target in the policy file"
    )]
    TooMany { doing: String, found: u64, most: u32 },
    /// A multi-step change failed after some of its steps had completed.
    #[error("retried {done} of {of} failed tasks before this error: {source}")]
    Halfway { done: u64, of: u64, source: Box<ActuatorError> },
    /// A secret could not be read.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// A secret or other value contains characters that are invalid in an HTTP header.
    #[error(
        "cannot {doing}: the value of the header {header} contains characters that are not allowed in HTTP \
         headers"
    )]
    Header { doing: String, header: String },
    /// The worker pool has stopped or cannot save its state.
    #[error("worker pool error: {0}")]
    Pool(String),
}

impl ActuatorError {
    /// Returns whether the engine made no change, because the target was no longer as the request assumed.
    #[doc(hidden)]
    pub const fn is_conflict(&self) -> bool {
        matches!(
            self,
            Self::EngineRefused { status: StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED, .. }
        )
    }

    /// Returns the delay requested by the engine's `Retry-After` header, if any.
    #[doc(hidden)]
    pub fn retry_after(&self) -> Option<Duration> {
        if let Self::EngineRefused { retry_after, .. } = self { *retry_after } else { None }
    }
}
