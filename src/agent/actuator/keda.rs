//! The actuator for workloads that KEDA scales. It stores the pool's size in the agent's state directory, and
//! serves it to KEDA's `metrics-api` scaler.
//!
//! Invariant: the served value comes from a certified document. Without one, the route returns an error and
//! never a number, because KEDA would act on it. A new size is stored only when KEDA asks for it, so a receipt
//! never confirms a size that KEDA has not fetched.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::{
    Json, Router,
    extract::{Query, State},
    http::StatusCode,
    routing::get,
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{sync::oneshot, time::timeout};

use super::{Actuator, ActuatorError, ListedTargetState, describe_target_kind};
use crate::{
    engine::EngineLimiter,
    state_file::{StateFileError, read_json, write_json},
};
use quorate_api::routes;
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Plan},
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
use quorate_runtime::{causes::error_chain, clock::wall_clock};
use quorate_types::{CycleNumber, Digest, Millis, TargetId};

/// How long a change waits for KEDA, which by default asks every 30 s. One request may be lost.
const FETCH_TIMEOUT: Duration = Duration::from_secs(65);

/// Holds back a response to KEDA until it is dropped.
type HeldResponse = oneshot::Sender<()>;
type WaitingChanges = BTreeMap<PathBuf, oneshot::Sender<HeldResponse>>;

/// Returns the changes that wait for KEDA, by their targets' files. Actuators and routes share only a directory.
fn waiting_changes() -> MutexGuard<'static, WaitingChanges> {
    static WAITING: Mutex<WaitingChanges> = Mutex::new(BTreeMap::new());
    WAITING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An actuator whose target is the size that the agent offers to KEDA.
#[derive(Clone, Debug)]
pub struct KedaActuator {
    file: PathBuf,
    is_read_only: bool,
}

impl KedaActuator {
    /// Creates the actuator. If `is_read_only` is set, reading the target stores no initial value.
    #[must_use]
    pub fn new(state_dir: &Path, target: &TargetId, is_read_only: bool) -> Self {
        Self { file: state_dir.join(format!("{}.keda", target.file_name())), is_read_only }
    }

    /// Returns the route that serves the sizes stored in `state_dir`. It works before any replica responds.
    pub fn routes(state_dir: &Path) -> Router {
        Router::new().route(routes::KEDA, get(serve_size)).with_state(Arc::from(state_dir))
    }

    async fn load(&self) -> Result<Option<u32>, ActuatorError> {
        self.access_file(read_json).await
    }

    async fn store(&self, size: u32) -> Result<(), ActuatorError> {
        self.access_file(move |file| write_json(file, &size)).await
    }

    async fn access_file<T: Send + 'static>(
        &self,
        access: impl FnOnce(&Path) -> Result<T, StateFileError> + Send + 'static,
    ) -> Result<T, ActuatorError> {
        let file = self.file.clone();
        let result =
            tokio::task::spawn_blocking(move || access(&file).map_err(|error| error_chain(&error))).await;
        result.unwrap_or_else(|error| Err(error.to_string())).map_err(|problem| ActuatorError::WrongAnswer {
            doing: "access the size for KEDA".to_owned(),
            problem: format!("{problem}; the file must contain the workload's number of replicas"),
        })
    }
}

fn pool_size(plan: &Plan, state: DesiredState) -> Result<u32, ActuatorError> {
    let DesiredState::Slots { slots } = state else {
        return Err(ActuatorError::OtherKind {
            plan: describe_target_kind(plan),
            actuator: "KEDA, which scales a pool".to_owned(),
        });
    };
    Ok(slots)
}

impl Actuator for KedaActuator {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        let initial = pool_size(plan, plan.preconditions.state)?;
        if let Some(slots) = self.load().await? {
            return Ok(DesiredState::Slots { slots });
        }
        // After any plan, the initial size is outdated, and KEDA would scale the workload back to it.
        let is_probe = plan.seq == CycleNumber::ZERO;
        if plan.prev != Digest::ZERO || !is_probe && plan.expires_at < wall_clock() {
            let problem = format!(
                "the target has had plans, so its size is unknown; write its current number of replicas to {}",
                self.file.display()
            );
            return Err(ActuatorError::WrongAnswer { doing: "read the size for KEDA".to_owned(), problem });
        }
        if !self.is_read_only {
            self.store(initial).await?;
        }
        Ok(DesiredState::Slots { slots: initial })
    }

    async fn observe(
        &self,
        probe: &Plan,
        _: &EngineLimiter,
        _: Millis,
    ) -> Option<Result<ListedTargetState, ActuatorError>> {
        let at = wall_clock();
        Some(self.read(probe).await.map(|state| ListedTargetState { state: Some(state), at }))
    }

    async fn set(&self, plan: &Certified<Plan>, aim: ApplyGoal, _: PlanAttempt) -> Result<(), ActuatorError> {
        let size = pool_size(plan.document(), aim.target_state_for(plan.document()))?;
        let (change, request) = oneshot::channel();
        waiting_changes().insert(self.file.clone(), change);
        let Ok(Ok(_response)) = timeout(FETCH_TIMEOUT, request).await else {
            let problem = format!(
                "KEDA has not asked for it within {} s; check the ScaledObject's events, and that KEDA has the token and trusts \
                 the agent's certificate (docs/kubernetes.md)",
                FETCH_TIMEOUT.as_secs()
            );
            return Err(ActuatorError::WrongAnswer { doing: format!("give KEDA the size {size}"), problem });
        };
        self.store(size).await
    }
}

#[derive(Deserialize)]
struct SizeQuery {
    target: TargetId,
}

async fn serve_size(
    State(state_dir): State<Arc<Path>>,
    Query(query): Query<SizeQuery>,
) -> (StatusCode, Json<Value>) {
    let target = query.target;
    let actuator = KedaActuator::new(&state_dir, &target, true);
    let change = waiting_changes().remove(&actuator.file);
    if let Some(change) = change {
        let (held, released) = oneshot::channel();
        // A change that has stopped waiting releases the response at once.
        drop(change.send(held));
        drop(released.await);
    }
    match actuator.load().await {
        Ok(Some(size)) => (StatusCode::OK, Json(json!({ "target": target, "value": size }))),
        Ok(None) => {
            let error = format!(
                "the agent has no size for {target}; check that it serves this target for KEDA, and see /v1/status"
            );
            (StatusCode::NOT_FOUND, Json(json!({ "error": error })))
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, Json(json!({ "error": error.to_string() }))),
    }
}

#[cfg(test)]
mod tests {
    use axum::{body::Body, http::Request};
    use http_body_util::BodyExt as _;
    use tower::ServiceExt as _;

    use super::{
        Actuator as _, ApplyGoal, CycleNumber, Digest, KedaActuator, Plan, PlanAttempt, Value, routes,
    };
    use quorate_documents::fixtures::{certified_plan, plan, target};

    #[tokio::test(start_paused = true)]
    async fn only_a_certified_size_is_served_and_only_a_fetched_one_is_stored() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let restarted = |is_read_only| KedaActuator::new(directory.path(), &target(), is_read_only);
        let served = async || {
            let request = Request::get(format!("{}?target={}", routes::KEDA, target())).body(Body::empty());
            let response =
                KedaActuator::routes(directory.path()).oneshot(request.expect("it is valid")).await;
            let (head, body) = response.expect("routers do not fail").into_parts();
            let body: Value = serde_json::from_slice(&body.collect().await.expect("it is whole").to_bytes())
                .expect("it is JSON");
            (head.status.as_u16(), body["value"].as_u64())
        };
        let probe = Plan { seq: CycleNumber::ZERO, ..plan() };
        restarted(true).read(&probe).await.expect("it is a pool");
        restarted(false).read(&plan()).await.expect_err("an expired plan may have been applied");
        restarted(false)
            .read(&Plan { prev: Digest::of(b"plan"), ..probe.clone() })
            .await
            .expect_err("there was a plan");
        assert_eq!(served().await, (404, None));
        restarted(false).read(&probe).await.expect("it is a pool");
        assert_eq!(served().await, (200, Some(3)));
        let certified = certified_plan(&plan());
        let unfetched = restarted(false).set(&certified, ApplyGoal::Desired, PlanAttempt::FIRST).await;
        assert!(unfetched.is_err_and(|error| error.to_string().contains("KEDA has not asked for it")));
        assert_eq!(served().await, (200, Some(3)));
        for (goal, size) in [(ApplyGoal::Desired, 6), (ApplyGoal::Rollback, 3)] {
            let actuator = restarted(false);
            let (set, fetched) =
                tokio::join!(biased; actuator.set(&certified, goal, PlanAttempt::FIRST), served());
            set.expect("KEDA has asked");
            assert_eq!(fetched, (200, Some(size)));
            assert_eq!(
                restarted(false).read(&plan()).await.expect("it is a pool"),
                goal.target_state_for(&plan())
            );
            assert_eq!(served().await, (200, Some(size)));
        }
        std::fs::write(restarted(false).file, "damaged").expect("it is writable");
        assert_eq!(served().await, (500, None));
    }
}
