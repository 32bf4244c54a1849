//! Asks an engine whether a login may change a kind of object.
//!
//! Invariant: nothing changes. A request to change something names no real object, and has an invalid body.

use std::fmt;

use axum::http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{EngineClient, ListError};
use crate::connection::Request;
use quorate_documents::pattern::ObjectKind;
use quorate_runtime::causes::error_chain;

const PROBED_NAME: &str = "quorate-permission-check";
const ACCESS_REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Permission {
    Granted,
    Denied,
    /// It may not change all such objects, but the engine can grant that for single ones.
    DeniedForAll,
    /// The reason why it could not be checked.
    Unknown(String),
}

impl Permission {
    /// The next step after a refusal.
    pub const ADVICE: &str = "give the agent a login that may, or no plan can be applied (docs/agents.md)";
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Granted => f.write_str("the login may change them"),
            Self::Denied => f.write_str("the login may not change them"),
            Self::DeniedForAll => {
                f.write_str("the login may not change them, except any that it was granted by name")
            }
            Self::Unknown(why) => {
                write!(f, "only a change would show whether the login may make it, because {why}")
            }
        }
    }
}

impl EngineClient {
    /// Asks the engine whether the login may change this kind of object. `namespace` applies only to
    /// Kubernetes.
    pub async fn check_permission(&self, objects: ObjectKind, namespace: Option<&str>) -> Permission {
        let answer = match objects {
            ObjectKind::AirflowDag => self.probe("/api/v2/dags", "is_paused").await,
            ObjectKind::AirflowPool => self.probe("/api/v2/pools", "slots").await,
            ObjectKind::PrefectWorkPool => self.probe("/work_pools", "concurrency_limit").await,
            ObjectKind::DagsterPool => self.ask_dagster().await,
            ObjectKind::KubernetesDeployment | ObjectKind::KubernetesStatefulSet => {
                self.ask_kubernetes(objects, namespace).await
            }
        };
        // These engines can grant access to single objects, which the check does not cover.
        let has_single_grants =
            objects == ObjectKind::AirflowDag || self.engine == super::EngineKind::Kubernetes;
        match answer {
            Ok(true) => Permission::Granted,
            Ok(false) if has_single_grants => Permission::DeniedForAll,
            Ok(false) => Permission::Denied,
            Err(error) => Permission::Unknown(format!("the check failed: {}", error_chain(&error))),
        }
    }

    /// Sends an invalid change for an object that does not exist, and returns whether it was authorized.
    /// Airflow and Prefect check the permission before they look at the name or the body.
    async fn probe(&self, collection: &str, field: &str) -> Result<bool, ListError> {
        let request = Request::new(Method::PATCH, format!("{collection}/{PROBED_NAME}"))
            .with_json("application/json", &json!({ field: "invalid" }));
        let reply = self.connection.send(&request).await?;
        match reply.status() {
            StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED | StatusCode::METHOD_NOT_ALLOWED => Ok(false),
            // The request got past authorization. A body that is not JSON may come from a proxy instead.
            StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY
                if reply.is_json() =>
            {
                Ok(true)
            }
            _ => Err(reply.into_refusal().into()),
        }
    }

    async fn ask_dagster(&self) -> Result<bool, ListError> {
        let answer = self.call("", Some(json!({ "query": "{ permissions { permission value } }" }))).await?;
        let mut permissions = answer["data"]["permissions"].as_array().into_iter().flatten();
        let found = permissions.find(|entry| entry["permission"] == "edit_concurrency_limit");
        found
            .and_then(|entry| entry["value"].as_bool())
            .ok_or_else(|| ListError::Malformed("permissions".to_owned()))
    }

    async fn ask_kubernetes(&self, objects: ObjectKind, namespace: Option<&str>) -> Result<bool, ListError> {
        let attributes = json!({
            "namespace": namespace, "verb": "patch", "group": "apps",
            "resource": format!("{}s", objects.segment()), "subresource": "scale",
        });
        let review: Value =
            self.call(ACCESS_REVIEWS, Some(json!({ "spec": { "resourceAttributes": attributes } }))).await?;
        super::deserialize_field(&review, "/status/allowed")
    }
}
