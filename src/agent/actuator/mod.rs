//! Actuators change a target by running an operator's command, sending HTTP requests to an engine, or
//! configuring the built-in worker pool.
//!
//! An actuator makes no decisions. Invariant: it applies only a [`Certified`] plan, and sets only a state
//! that this plan contains.

mod airflow;
mod any;
mod exec;
mod http;
mod keda;
mod kubernetes;
mod secret;
mod worker_pool;

pub use airflow::{
    AirflowActuator, AirflowLogin, AirflowSettings, AirflowSettingsError, AirflowTarget, PASSWORD_VARIABLE,
};
pub use any::AnyActuator;
pub use exec::ExecActuator;
pub use http::{HttpActuator, HttpFile, percent_encode_value};
pub use keda::KedaActuator;
pub use kubernetes::{
    KubernetesActuator, KubernetesApi, KubernetesCluster, KubernetesResource, KubernetesSettings,
    check_kubeconfig,
};
pub use secret::{Secret, SecretError, SecretSource};
pub use worker_pool::{PoolMetrics, WorkerPool, WorkerPoolError, WorkerPoolSettings};

use std::{future::Future, time::Duration};

use axum::http::StatusCode;

use crate::engine::EngineLimiter;
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Limits, Plan},
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
use quorate_runtime::http::client::{HttpError, HttpResponse};
use quorate_types::{Millis, UnixMillis};

/// Reads and sets the state of one target.
pub trait Actuator: Send + Sync {
    /// Reads the target's current state, as the kind of state that the plan uses. It is never called for a
    /// notification plan, which has no state to read.
    fn read(&self, plan: &Plan) -> impl Future<Output = Result<DesiredState, ActuatorError>> + Send;

    /// Returns the target's state without a per-target request, either from a list of all targets that is at
    /// most `max_age` old, or from memory. If this returns `None`, the agent calls `read` at the engine's
    /// rate limit instead.
    ///
    /// `probe` is a placeholder plan that only identifies the target and its kind, like the one that `read`
    /// receives for a periodic state read.
    fn observe(
        &self,
        probe: &Plan,
        engine: &EngineLimiter,
        max_age: Millis,
    ) -> impl Future<Output = Option<Result<ListedTargetState, ActuatorError>>> + Send {
        let _ = (probe, engine, max_age);
        async { None }
    }

    /// Checks that the engine would permit a change, if that can be checked without making one.
    fn check_permission(&self, probe: &Plan) -> impl Future<Output = Result<(), ActuatorError>> + Send {
        let _ = probe;
        async { Ok(()) }
    }

    /// Returns whether a change either sets exactly the requested state or does nothing. Any other state is then
    /// someone else's change, which the agent does not revert.
    fn is_atomic(&self) -> bool {
        false
    }

    /// Sets the target to the plan's state for `aim` (desired or rollback). The call must be idempotent.
    /// `attempt` distinguishes a retry from a later application of the same change. The agent determines
    /// success by reading the target back, not from this result.
    fn set(
        &self,
        plan: &Certified<Plan>,
        aim: ApplyGoal,
        attempt: PlanAttempt,
    ) -> impl Future<Output = Result<(), ActuatorError>> + Send;
}

/// A target's state, taken from a list of all targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedTargetState {
    /// The target's state. It is `None` if the engine's list of targets changed between two pages, so that
    /// this target may have been skipped.
    pub state: Option<DesiredState>,
    /// The time at which the agent started to read the engine's list of targets.
    pub at: UnixMillis,
}

/// An error from reading or setting a target.
#[derive(Debug, thiserror::Error)]
pub enum ActuatorError {
    /// The command could not be started, or I/O with it failed.
    #[error("cannot run {command}")]
    Command {
        /// The command that was run.
        command: String,
        /// The underlying I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The command timed out and was killed.
    #[error("{command} timed out after {seconds} s and was killed")]
    Timeout {
        /// The command that was run.
        command: String,
        /// The timeout in seconds.
        seconds: u64,
    },
    /// The command exited with a failure status.
    #[error("{command} failed ({status}): {complaint}")]
    Failed {
        /// The command that was run.
        command: String,
        /// The command's exit status.
        status: std::process::ExitStatus,
        /// The first 4 KiB of the command's standard error.
        complaint: String,
    },
    /// The command's output is not a valid state.
    #[error("{command} printed no valid state: {error}")]
    NoState {
        /// The command that was run.
        command: String,
        /// The parse error.
        error: String,
    },
    /// The engine did not respond.
    #[error("cannot {doing}")]
    NoAnswer {
        /// The operation that failed, including the engine's address.
        doing: String,
        /// The underlying HTTP error.
        #[source]
        source: HttpError,
    },
    /// The engine responded with an error status.
    #[error("cannot {doing}: the engine returned {status}: {said}; {next}")]
    EngineRefused {
        /// The operation that failed, including the engine's address.
        doing: String,
        /// The HTTP status of the response.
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
    WrongAnswer {
        /// The operation that failed.
        doing: String,
        /// The problem with the response.
        problem: String,
    },
    /// The plan is for a different kind of target than this actuator handles.
    #[error(
        "the plan is for {plan}, but this agent is configured for {actuator}: compare the target in \
         the policy file with the agent's flags or config file"
    )]
    OtherKind {
        /// The kind of target that the plan is for.
        plan: &'static str,
        /// The kind of target that the agent is configured for.
        actuator: String,
    },
    /// The change would affect more tasks than the plan allows.
    #[error(
        "cannot {doing}: {found} tasks exceed the plan's limit of {most}; next: retry them manually, \
             or raise `most` for this target in the policy file"
    )]
    TooMany {
        /// The operation that was refused.
        doing: String,
        /// The number of tasks that would be affected.
        found: u64,
        /// The maximum number of tasks that the plan allows.
        most: u32,
    },
    /// A multi-step change failed after some of its steps had completed.
    #[error("retried {done} of {of} failed tasks before this error: {source}")]
    Halfway {
        /// The number of tasks that were retried.
        done: u64,
        /// The number of tasks that should have been retried.
        of: u64,
        /// The error that interrupted the change.
        #[source]
        source: Box<ActuatorError>,
    },
    /// A secret could not be read.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// A secret or other value contains characters that are invalid in an HTTP header.
    #[error(
        "cannot {doing}: the value of the header {header} contains characters that are not allowed in HTTP \
         headers"
    )]
    Header {
        /// The operation that failed, including the engine's address.
        doing: String,
        /// The name of the header.
        header: String,
    },
    /// The worker pool has stopped or cannot save its state.
    #[error("worker pool error: {0}")]
    Pool(String),
}

impl ActuatorError {
    /// Returns whether the engine made no change, because the target was no longer as the request assumed.
    pub(crate) const fn is_conflict(&self) -> bool {
        matches!(
            self,
            Self::EngineRefused { status: StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED, .. }
        )
    }

    /// Returns the delay requested by the engine's `Retry-After` header, if any.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        if let Self::EngineRefused { retry_after, .. } = self { *retry_after } else { None }
    }
}

/// Describes the plan's kind of target for error messages.
const fn describe_target_kind(plan: &Plan) -> &'static str {
    match &plan.limits {
        Limits::Slots { .. } => "a pool's slots",
        Limits::Switch {} => "a pause/resume switch",
        Limits::Tasks { .. } => "retries of failed tasks",
        Limits::Number { .. } => "a number",
        Limits::Choice { .. } => "a choice between named values",
        Limits::Notice {} => "a notification",
    }
}

/// The maximum number of characters of a response body to quote in an error.
const MAX_EXCERPT_CHARS: usize = 200;

/// Returns the start of an engine's response body, on one line and with secrets redacted.
pub fn response_excerpt<'a>(answer: &HttpResponse, secrets: impl IntoIterator<Item = &'a Secret>) -> String {
    redacted_excerpt(String::from_utf8_lossy(&answer.body).into_owned(), secrets)
}

/// Returns the start of `text`, on one line and with secrets redacted.
fn redacted_excerpt<'a>(text: String, secrets: impl IntoIterator<Item = &'a Secret>) -> String {
    let hidden = secrets.into_iter().fold(text, |text, secret| secret.redact(&text));
    let line = hidden.trim().chars().map(|character| if character.is_control() { ' ' } else { character });
    let excerpt: String = line.take(MAX_EXCERPT_CHARS).collect();
    if excerpt.is_empty() { "nothing".to_owned() } else { excerpt }
}

/// Returns a troubleshooting hint for the operator, given an engine's HTTP error status.
const fn next_step_for_status(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            "next: check the user, the password or token, and the user's permissions"
        }
        StatusCode::NOT_FOUND => "next: check the name of the resource and the engine's URL",
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => "next: wait; the agent retries while the plan is valid",
        _ => "next: check that this version of the engine supports the request",
    }
}

#[cfg(test)]
#[path = "../../../tests/support/airflow.rs"]
mod recorded;

#[cfg(test)]
#[path = "../../../tests/support/recording.rs"]
mod recording;
