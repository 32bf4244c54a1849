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
mod worker_pool;

pub use airflow::{AirflowActuator, AirflowSettings, AirflowSettingsError, AirflowTarget, PASSWORD_VARIABLE};
pub use any::AnyActuator;
pub use exec::ExecActuator;
pub use http::{HttpActuator, HttpFile};
pub use keda::KedaActuator;
pub use kubernetes::{KubernetesActuator, KubernetesCluster};
pub use quorate_engines::{ActuatorError, SecretError, SecretSource, airflow::AirflowLogin};
pub use worker_pool::{PoolMetrics, WorkerPool, WorkerPoolError, WorkerPoolSettings};

use crate::engine::EngineLimiter;
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Limits, Plan},
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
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

    /// Returns who paused the target last, if the engine shows that it was not an agent. Returns `None` if the engine
    /// or the login cannot tell. After an error, the agent does not resume the target yet.
    fn find_other_pauser(&self) -> impl Future<Output = Result<Option<String>, ActuatorError>> + Send {
        async { Ok(None) }
    }

    /// Returns whether a change either sets exactly the requested state or does nothing. Any other state is then
    /// someone else's change, and not a failure of the target.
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

    /// Returns whether the last change has reached an engine that fetches its state from the agent. The target is not
    /// read back until then. An error says that the change is overdue.
    fn has_delivered(&self) -> impl Future<Output = Result<bool, ActuatorError>> + Send {
        async { Ok(true) }
    }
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

const fn switch_state(is_paused: bool) -> DesiredState {
    if is_paused { DesiredState::Paused {} } else { DesiredState::Running {} }
}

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

#[cfg(test)]
#[path = "../../../tests/support/airflow.rs"]
mod recorded;

#[cfg(test)]
#[path = "../../../tests/support/recording.rs"]
mod recording;
