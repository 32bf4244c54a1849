//! The actuator for Kubernetes. A pool is the `scale` subresource of an object, and a switch is its
//! `spec.suspend`.
//!
//! Invariant: a change is a compare-and-set. It is made only if the value is still the one that the agent
//! read when it decided to apply the plan.

mod list;
mod object;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use axum::http::StatusCode;
use serde::de::IgnoredAny;
use serde_json::json;

use self::{
    list::ListCache,
    object::{FIELD_MANAGER, KubernetesObject},
};
use super::{Actuator, ActuatorError, ListedTargetState, describe_target_kind};
use crate::engine::EngineLimiter;
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Limits, Plan},
};
use quorate_engines::kubernetes::{
    Control, KubeconfigError, KubernetesApi, KubernetesResource, KubernetesSettings,
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
use quorate_types::Millis;

/// The number of patches to try. Controllers change an object's version with every status update.
const MAX_PATCH_ATTEMPTS: usize = 8;
/// The number of targets of one kind in one namespace from which one list replaces their periodic reads.
const MIN_TARGETS_FOR_LIST: usize = 4;

/// One cluster's client and cached lists, which all of its targets share.
#[derive(Clone, Debug)]
pub struct KubernetesCluster {
    api: Arc<KubernetesApi>,
    lists: Arc<Mutex<BTreeMap<String, Weak<ListCache>>>>,
}

#[derive(Debug)]
pub struct KubernetesActuator {
    api: Arc<KubernetesApi>,
    list: Arc<ListCache>,
    resource: KubernetesResource,
    /// The result of the latest read, which the next change depends on.
    last_read: Mutex<Option<VersionedState>>,
}

/// An object's state as it was read from Kubernetes.
#[derive(Clone, Debug)]
struct VersionedState {
    state: DesiredState,
    /// The object's `resourceVersion`. Kubernetes refuses a change that names an outdated one.
    version: String,
    /// Who has suspended the object, if that was not quorate.
    other_suspender: Option<String>,
}

impl KubernetesCluster {
    /// Opens a cluster. See [`KubernetesApi::open`].
    pub fn open(settings: &KubernetesSettings) -> Result<Self, KubeconfigError> {
        Ok(Self { api: Arc::new(KubernetesApi::open(settings)?), lists: Arc::default() })
    }

    pub(crate) fn api(&self) -> &KubernetesApi {
        &self.api
    }

    /// Creates the actuator of one object. All objects of one kind in one namespace share a cached list.
    #[must_use]
    pub fn actuator(&self, resource: KubernetesResource) -> KubernetesActuator {
        let mut lists = self.lists.lock().unwrap_or_else(PoisonError::into_inner);
        let shared = lists.entry(resource.collection.clone()).or_default();
        let list = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&list);
        KubernetesActuator { api: Arc::clone(&self.api), list, resource, last_read: Mutex::default() }
    }
}

impl KubernetesActuator {
    /// Returns whether the plan scales or suspends the object. Fails if this kind of object cannot do that.
    fn control_for(&self, plan: &Plan) -> Result<Control, ActuatorError> {
        let mismatch = |kind: &str| {
            let actuator = format!("{}, which is {kind}", self.resource);
            ActuatorError::OtherKind { plan: describe_target_kind(plan), actuator }
        };
        // A kind of object without a fixed control accepts either.
        match (&plan.limits, self.resource.control) {
            (Limits::Slots { .. }, None | Some(Control::Scale)) => Ok(Control::Scale),
            (Limits::Switch {}, None | Some(Control::Suspend)) => Ok(Control::Suspend),
            (_, Some(Control::Scale)) => Err(mismatch("a pool")),
            (_, Some(Control::Suspend)) => Err(mismatch("a switch")),
            (_, None) => Err(mismatch("a pool or a switch")),
        }
    }

    async fn get(&self, control: Control) -> Result<VersionedState, ActuatorError> {
        let action = format!("read {}", self.resource);
        let object: KubernetesObject = self.api.call(&action, &self.resource.path(control), None).await?;
        Ok(VersionedState {
            other_suspender: object.metadata.find_other_suspender(),
            state: object.spec.state(control),
            version: object.metadata.resource_version,
        })
    }
}

impl Actuator for KubernetesActuator {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        let found = self.get(self.control_for(plan)?).await?;
        let state = found.state;
        *self.last_read.lock().unwrap_or_else(PoisonError::into_inner) = Some(found);
        Ok(state)
    }

    /// Looks up the object's state in a shared list of its kind. Returns `None` if the caller must read the
    /// object by itself. `probe` is a placeholder plan that gives the kind of target.
    async fn observe(
        &self,
        probe: &Plan,
        engine: &EngineLimiter,
        max_age: Millis,
    ) -> Option<Result<ListedTargetState, ActuatorError>> {
        // Each target of this kind holds one reference to the list.
        let target_count = Arc::strong_count(&self.list);
        if target_count < MIN_TARGETS_FOR_LIST {
            return None; // With few targets, reading each is cheaper than listing.
        }
        // The caller's own read will report that the target is of the wrong kind.
        if self.control_for(probe).is_err() {
            return None;
        }
        self.list.find(&self.api, &self.resource, engine, max_age).await.map(Ok)
    }

    async fn check_permission(&self, probe: &Plan) -> Result<(), ActuatorError> {
        let path = format!("{}?dryRun=All", self.resource.path(self.control_for(probe)?));
        let action = format!("change {} in a dry run", self.resource);
        self.api.call::<IgnoredAny>(&action, &path, Some(&json!({}))).await.map(drop)
    }

    async fn find_other_pauser(&self) -> Result<Option<String>, ActuatorError> {
        let last_read = self.last_read.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(last_read.as_ref().and_then(|read| read.other_suspender.clone()))
    }

    /// Scales or suspends the object with optimistic locking: the patch names the version that the agent last
    /// read. Fails with a conflict if someone else has changed the same field since.
    async fn set(&self, plan: &Certified<Plan>, aim: ApplyGoal, _: PlanAttempt) -> Result<(), ActuatorError> {
        let control = self.control_for(plan.document())?;
        let state = aim.target_state_for(plan.document());
        let spec = if let DesiredState::Slots { slots } = state {
            json!({ "replicas": slots })
        } else {
            json!({ "suspend": state == DesiredState::Paused {} })
        };
        // The change is conditional on the read that the decision was based on.
        let last_read = self.last_read.lock().unwrap_or_else(PoisonError::into_inner).take();
        let mut expected = match last_read {
            Some(read) => read,
            None => self.get(control).await?,
        };

        let action = format!("change {}", self.resource);
        let path = format!("{}?fieldManager={FIELD_MANAGER}", self.resource.path(control));
        let mut problem = "its version changed before every attempt".to_owned();
        for _ in 0..MAX_PATCH_ATTEMPTS {
            let patch = json!({ "metadata": { "resourceVersion": expected.version }, "spec": spec });
            let conflict = match self.api.call::<IgnoredAny>(&action, &path, Some(&patch)).await {
                Err(conflict) if conflict.is_conflict() => conflict,
                result => return result.map(drop),
            };
            // If this read fails, the caller still needs to know that nothing was changed.
            let found = self.get(control).await.map_err(|_| conflict)?;
            if found.state != expected.state {
                problem =
                    format!("it changed from {} to {} after the agent read it", expected.state, found.state);
                break;
            }
            // Only other fields have changed, such as the status, so try again with the new version.
            expected = found;
        }
        Err(ActuatorError::EngineRefused {
            doing: format!("{action} at {}", self.api.server()),
            status: StatusCode::CONFLICT,
            said: problem,
            next: "next: check whether a person, an autoscaler or a GitOps controller also changes it",
            retry_after: None,
        })
    }
}

#[cfg(test)]
mod tests;
