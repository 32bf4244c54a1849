//! The fields that the agent reads from a Kubernetes object, or from its `scale` subresource.

use crate::actuator::switch_state;
use quorate_documents::plan::DesiredState;
use quorate_engines::kubernetes::Control;
use serde::Deserialize;

/// The name under which Kubernetes records the agent's changes in `managedFields`.
pub(super) const FIELD_MANAGER: &str = "quorate";

#[derive(Deserialize)]
pub(super) struct KubernetesObject {
    pub(super) metadata: ObjectMetadata,
    pub(super) spec: ObjectSpec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ObjectMetadata {
    pub(super) name: String,
    pub(super) resource_version: String,
    #[serde(default)]
    managed_fields: Vec<ManagedFields>,
}

/// The fields whose present values one client has set.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ManagedFields {
    #[serde(default)]
    manager: String,
    #[serde(default)]
    fields_v1: serde_json::Value,
}

impl ObjectMetadata {
    /// Names the client that set `spec.suspend`, unless an agent did.
    pub(super) fn find_other_suspender(&self) -> Option<String> {
        let owners =
            self.managed_fields.iter().filter(|owned| owned.fields_v1.pointer("/f:spec/f:suspend").is_some());
        let managers = Vec::from_iter(owners.map(|owned| owned.manager.as_str()));
        // A client that applies the agent's value again becomes a second owner, but did not suspend the
        // object.
        if managers.contains(&FIELD_MANAGER) {
            None
        } else {
            managers.first().map(|name| format!("the client {name}"))
        }
    }
}

#[derive(Deserialize)]
pub(super) struct ObjectSpec {
    pub(super) replicas: Option<u32>,
    suspend: Option<bool>,
}

impl ObjectSpec {
    /// Returns the state. Kubernetes omits values that are zero or false.
    pub(super) fn state(&self, control: Control) -> DesiredState {
        match control {
            Control::Scale => DesiredState::Slots { slots: self.replicas.unwrap_or(0) },
            Control::Suspend => switch_state(self.suspend == Some(true)),
        }
    }
}
