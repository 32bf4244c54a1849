//! The client for a Kubernetes API server. Actuators and discovery both use it.
//!
//! It has no logic specific to a kind of object. Invariant: a patch is always a JSON merge patch.

mod credentials;
mod kubeconfig;
mod resource;
mod yaml;

pub use kubeconfig::{KubeconfigError, KubeconfigOrigin, check_kubeconfig};
pub use resource::{Control, KubernetesResource, ResourceNameError};

use std::{path::PathBuf, sync::Arc, time::Duration};

use axum::http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::{
    credentials::ClusterCredentials,
    kubeconfig::{ClusterAccess, Credential},
};
use crate::{
    ActuatorError, Endpoint,
    connection::{Connection, Request, Transport},
    http::next_step_for_status,
};
use quorate_runtime::http::client::{HttpClient, ResponseLimits};

/// The largest response. A page of a list includes every object's pod template.
const MAX_RESPONSE_BYTES: usize = 64 * 1024 * 1024;

#[derive(Clone, Debug)]
pub struct KubernetesSettings {
    /// The kubeconfig file. The default is `KUBECONFIG`, the pod's service account, or `~/.kube/config`.
    pub kubeconfig: Option<PathBuf>,
    /// The context in that file. The default is its current context.
    pub context: Option<String>,
    /// CA certificates to trust instead of those in the kubeconfig file.
    pub ca_file: Option<PathBuf>,
    pub timeout: Duration,
}

#[derive(Debug)]
pub struct KubernetesApi {
    pub(crate) connection: Connection,
}

impl KubernetesApi {
    /// Reads the kubeconfig and the files that it names. Sends no request and runs no plugin.
    pub fn open(settings: &KubernetesSettings) -> Result<Self, KubeconfigError> {
        let credentials = settings.open_credentials()?;
        // Each session has its own HTTP client, because a renewed certificate needs one.
        let endpoint = Endpoint::new(HttpClient::new(), &credentials.access.server);
        let limits = ResponseLimits { timeout: settings.timeout, body_bytes: MAX_RESPONSE_BYTES };
        Ok(Self { connection: Connection::new(Transport::new(endpoint, limits), Arc::new(credentials)) })
    }

    #[must_use]
    pub fn server(&self) -> &str {
        self.connection.url()
    }

    /// Sends a GET request, or a merge patch if `patch` is given. `action` describes the request in errors.
    pub async fn call<T: DeserializeOwned>(
        &self,
        action: &str,
        path: &str,
        patch: Option<&Value>,
    ) -> Result<T, ActuatorError> {
        let request = match patch {
            Some(patch) => Request::new(Method::PATCH, path).with_json("application/merge-patch+json", patch),
            None => Request::get(path),
        };
        let answer = self.connection.call(&request).await;
        answer.map_err(|error| error.while_doing(format!("{action} at {}", self.server()), next_step))
    }
}

impl KubernetesSettings {
    fn open_credentials(&self) -> Result<ClusterCredentials, KubeconfigError> {
        let mut access = ClusterAccess::find(self.kubeconfig.as_deref(), self.context.as_deref())?;
        access.authority = self.ca_file.clone().map(Credential::File).or(access.authority);
        ClusterCredentials::open(access)
    }
}

const fn next_step(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED => "next: renew the token or client certificate",
        StatusCode::FORBIDDEN => {
            "next: grant get and patch on the resource, which for a pool is its scale subresource (docs/kubernetes.md)"
        }
        StatusCode::NOT_FOUND => {
            "next: check the kind, namespace and name; a pool's kind needs a scale subresource"
        }
        other => next_step_for_status(other),
    }
}

#[cfg(test)]
mod tests;
