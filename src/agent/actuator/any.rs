//! [`AnyActuator`] dispatches to the actuator selected by the flags or the config file.

use super::{
    Actuator, ActuatorError, AirflowActuator, ExecActuator, HttpActuator, KedaActuator, KubernetesActuator,
    ListedTargetState, WorkerPool,
};
use crate::engine::EngineLimiter;
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Plan},
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
use quorate_types::Millis;

#[derive(Debug)]
pub enum AnyActuator {
    /// Runs an external command.
    Exec(ExecActuator),
    /// Sends the HTTP requests defined in a file.
    Http(HttpActuator),
    /// Controls an Airflow pool or DAG.
    Airflow(AirflowActuator),
    /// Controls a worker pool inside this process.
    WorkerPool(WorkerPool),
    /// Scales or suspends a Kubernetes object.
    Kubernetes(KubernetesActuator),
    /// Serves a size to KEDA.
    Keda(KedaActuator),
}

impl Actuator for AnyActuator {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        match self {
            Self::Exec(exec) => exec.read(plan).await,
            Self::Http(http) => http.read(plan).await,
            Self::Airflow(airflow) => airflow.read(plan).await,
            Self::WorkerPool(pool) => pool.read(plan).await,
            Self::Kubernetes(object) => object.read(plan).await,
            Self::Keda(keda) => keda.read(plan).await,
        }
    }

    async fn observe(
        &self,
        probe: &Plan,
        engine: &EngineLimiter,
        max_age: Millis,
    ) -> Option<Result<ListedTargetState, ActuatorError>> {
        match self {
            // These have no way to list all targets.
            Self::Exec(_) | Self::Http(_) => None,
            Self::Airflow(airflow) => airflow.observe(probe, engine, max_age).await,
            Self::Kubernetes(object) => object.observe(probe, engine, max_age).await,
            Self::Keda(keda) => keda.observe(probe, engine, max_age).await,
            // The pool is in this process, so reading it needs no rate limit.
            Self::WorkerPool(pool) => {
                let at = quorate_runtime::clock::wall_clock();
                Some(pool.read(probe).await.map(|state| ListedTargetState { state: Some(state), at }))
            }
        }
    }

    async fn check_permission(&self, probe: &Plan) -> Result<(), ActuatorError> {
        if let Self::Kubernetes(object) = self { object.check_permission(probe).await } else { Ok(()) }
    }

    async fn has_delivered(&self) -> Result<bool, ActuatorError> {
        if let Self::Keda(keda) = self { keda.has_delivered().await } else { Ok(true) }
    }

    async fn find_other_pauser(&self) -> Result<Option<String>, ActuatorError> {
        match self {
            Self::Airflow(airflow) => airflow.find_other_pauser().await,
            Self::Kubernetes(object) => object.find_other_pauser().await,
            Self::Exec(_) | Self::Http(_) | Self::WorkerPool(_) | Self::Keda(_) => Ok(None),
        }
    }

    fn is_atomic(&self) -> bool {
        matches!(self, Self::Kubernetes(_) | Self::Keda(_))
    }

    async fn set(
        &self,
        plan: &Certified<Plan>,
        aim: ApplyGoal,
        attempt: PlanAttempt,
    ) -> Result<(), ActuatorError> {
        match self {
            Self::Exec(exec) => exec.set(plan, aim, attempt).await,
            Self::Http(http) => http.set(plan, aim, attempt).await,
            Self::Airflow(airflow) => airflow.set(plan, aim, attempt).await,
            Self::WorkerPool(pool) => pool.set(plan, aim, attempt).await,
            Self::Kubernetes(object) => object.set(plan, aim, attempt).await,
            Self::Keda(keda) => keda.set(plan, aim, attempt).await,
        }
    }
}
