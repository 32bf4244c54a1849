//! The actuator for workloads that KEDA scales. It stores the pool's size in the agent's state directory, and
//! serves it to KEDA's `metrics-api` scaler.
//!
//! Invariant: the served value comes from a certified document. Without one, the route returns an error and
//! never a number, because KEDA would act on it. A receipt confirms a new size only once KEDA has fetched it.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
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

/// After this time without a request, a new size is reported as a problem. By default, KEDA asks every 30 s.
const FETCH_TIMEOUT: Duration = Duration::from_secs(45);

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

    /// Calls `access` with the path of the size file, on a thread that may block.
    async fn access_file<T: Send + 'static>(
        &self,
        access: impl FnOnce(&Path) -> Result<T, StateFileError> + Send + 'static,
    ) -> Result<T, ActuatorError> {
        let file = self.file.clone();
        let problem = match tokio::task::spawn_blocking(move || access(&file)).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => error_chain(&error),
            Err(error) => error.to_string(),
        };
        Err(ActuatorError::WrongAnswer {
            doing: "access the size for KEDA".to_owned(),
            problem: format!("{problem}; the file must contain the workload's number of replicas"),
        })
    }
}

/// Returns the file that holds a new size until KEDA has fetched it.
fn unfetched_file(file: &Path) -> PathBuf {
    file.with_extension("keda-unfetched")
}

/// Returns how long ago the served size was stored, unless KEDA has fetched it.
fn unfetched_for(file: &Path) -> Result<Option<Duration>, StateFileError> {
    let unfetched: Option<u32> = read_json(&unfetched_file(file))?;
    let age = || fs::metadata(file).ok()?.modified().ok()?.elapsed().ok();
    // The marker is written before the size, so one with another size is from a change that was never stored.
    if unfetched.is_none() || unfetched != read_json(file)? {
        return Ok(None);
    }
    Ok(Some(age().unwrap_or_default()))
}

/// Reads the size for a response to KEDA, and deletes the marker that shows it as not fetched yet.
fn fetch(file: &Path) -> Result<Option<u32>, StateFileError> {
    let size = read_json(file)?;
    let unfetched = unfetched_file(file);
    if read_json(&unfetched).is_ok_and(|unfetched| unfetched == size) {
        // If this fails, the change is reported as not fetched. KEDA still needs the size.
        drop(fs::remove_file(unfetched));
    }
    Ok(size)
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
    /// Returns the stored size. If there is none yet, it stores and returns the target's initial size, or
    /// fails if a plan may have changed that size.
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        let initial = pool_size(plan, plan.preconditions.state)?;
        if let Some(slots) = self.load().await? {
            return Ok(DesiredState::Slots { slots });
        }
        let has_earlier_plan = plan.prev != Digest::ZERO;
        // A periodic read passes a placeholder plan with the number 0, whose expiry means nothing.
        let is_real_plan = plan.seq != CycleNumber::ZERO;
        let has_had_plans = has_earlier_plan || (is_real_plan && plan.expires_at < wall_clock());
        // After any plan, the initial size is outdated, and KEDA would scale the workload back to it.
        if has_had_plans {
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
        // Write the marker first, so that a stored size never looks fetched before it is.
        self.access_file(move |file| write_json(&unfetched_file(file), &size)).await?;
        self.store(size).await
    }

    /// Returns whether KEDA has fetched the newest size. Fails if that takes longer than `FETCH_TIMEOUT`.
    async fn has_delivered(&self) -> Result<bool, ActuatorError> {
        match self.access_file(unfetched_for).await? {
            // No size is waiting for KEDA to fetch it.
            None => Ok(true),
            Some(age) if age < FETCH_TIMEOUT => Ok(false),
            Some(_) => Err(ActuatorError::WrongAnswer {
                doing: "confirm the new size".to_owned(),
                problem: "KEDA has not fetched it; check the ScaledObject's events, and that KEDA has the token and trusts the \
                          agent's certificate (docs/kubernetes.md)"
                    .to_owned(),
            }),
        }
    }
}

#[derive(Deserialize)]
struct SizeQuery {
    target: TargetId,
}

/// Answers KEDA's request for a target's size, and records that KEDA has fetched it.
async fn serve_size(
    State(state_dir): State<Arc<Path>>,
    Query(query): Query<SizeQuery>,
) -> (StatusCode, Json<Value>) {
    let target = query.target;
    let is_read_only = true;
    match KedaActuator::new(&state_dir, &target, is_read_only).access_file(fetch).await {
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

    #[tokio::test]
    async fn only_a_certified_size_is_served_and_it_survives_a_restart() {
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
        for (goal, size) in [(ApplyGoal::Desired, 6), (ApplyGoal::Rollback, 3)] {
            restarted(false)
                .set(&certified_plan(&plan()), goal, PlanAttempt::FIRST)
                .await
                .expect("it is writable");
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
