//! Sends requests to a Kubernetes API server, and renews the credentials for them.
//!
//! Invariant: all targets share one set of credentials, so an exec plugin runs once for all of them.

mod kubeconfig;
mod resource;
mod yaml;

pub use kubeconfig::{KubeconfigError, KubeconfigOrigin, check_kubeconfig};
pub use resource::{Control, KubernetesResource, ResourceNameError};

use std::{path::PathBuf, sync::Arc, time::Duration};

use axum::http::{HeaderValue, Method, StatusCode, header};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::{process::Command, sync::Mutex, time::Instant};

use self::kubeconfig::{ClusterAccess, Credential, ExecPlugin};
use crate::{
    ActuatorError, Secret,
    http::{bearer_headers, message_excerpt, next_step_for_status},
    response_excerpt, run_command,
};
use quorate_runtime::{
    clock::wall_clock,
    http::client::{HttpClient, HttpError, HttpResponse, ResponseLimits, is_confidential},
};

const LOG_TARGET: &str = "quorate::agent::actuator::kubernetes";

/// How long files with credentials are cached. Kubernetes replaces a token at least two minutes before it expires.
const FILE_LIFETIME: Duration = Duration::from_secs(60);
/// How long a plugin's credentials are cached at most. A 401 response renews them sooner.
const MAX_PLUGIN_LIFETIME: Duration = Duration::from_secs(3600);
/// The shortest time between two runs of a plugin, so that a failing one is not run once for each target.
const PLUGIN_COOLDOWN: Duration = Duration::from_secs(5);
/// The time that a plugin may take. Those of cloud providers need a few seconds.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The most output to accept from a plugin, which is enough for a certificate chain and a key.
const MAX_PLUGIN_OUTPUT_BYTES: u64 = 128 * 1024;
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
    access: ClusterAccess,
    timeout: Duration,
    login: Mutex<Option<Login>>,
}

/// The result of the latest attempt to get credentials.
#[derive(Debug)]
struct Login {
    result: Result<Arc<Connection>, KubeconfigError>,
    at: Instant,
    lifetime: Duration,
}

#[derive(Debug)]
struct Connection {
    client: HttpClient,
    token: Option<Secret>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PluginCredentials {
    token: Option<String>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
    expiration_timestamp: Option<String>,
}

impl KubernetesApi {
    /// Reads the kubeconfig and the files that it names. Sends no request and runs no plugin.
    pub fn open(settings: &KubernetesSettings) -> Result<Self, KubeconfigError> {
        let mut access = ClusterAccess::find(settings.kubeconfig.as_deref(), settings.context.as_deref())?;
        access.authority = settings.ca_file.clone().map(Credential::File).or(access.authority);
        let api = Self { access, timeout: settings.timeout, login: Mutex::default() };
        let Connection { client, token } = api.connect(PluginCredentials::default())?;
        client.check_address(api.server()).map_err(KubeconfigError::from_cause)?;
        if (token.is_some() || api.access.plugin.is_some()) && !is_confidential(api.server()) {
            return Err(KubeconfigError::from_cause(HttpError::TokenInClear(api.access.server)));
        }
        Ok(api)
    }

    #[must_use]
    pub fn server(&self) -> &str {
        &self.access.server
    }

    /// Returns an HTTP client and a bearer token for a short series of requests.
    pub(crate) async fn credentials(&self) -> Result<(HttpClient, Option<Secret>), KubeconfigError> {
        self.connection(None).await.map(|connection| (connection.client.clone(), connection.token.clone()))
    }

    /// Sends a GET request, or a merge patch if `patch` is given. `action` describes the request in errors.
    pub async fn call<T: DeserializeOwned>(
        &self,
        action: &str,
        path: &str,
        patch: Option<&Value>,
    ) -> Result<T, ActuatorError> {
        let doing = format!("{action} at {}", self.server());
        let invalid = |problem| ActuatorError::WrongAnswer { doing: doing.clone(), problem };
        let no_login = |error: KubeconfigError| invalid(error.0);
        let mut connection = self.connection(None).await.map_err(no_login)?;
        let mut response = self.send(&connection, path, patch, &doing).await?;
        if response.status == StatusCode::UNAUTHORIZED {
            connection = self.connection(Some(&connection)).await.map_err(no_login)?;
            response = self.send(&connection, path, patch, &doing).await?;
        }
        if response.status.is_success() {
            return serde_json::from_slice(&response.body).map_err(|_| {
                invalid(format!("unexpected response: {}", response_excerpt(&response, &connection.token)))
            });
        }
        Err(ActuatorError::EngineRefused {
            doing,
            status: response.status,
            said: message_excerpt(&response, &connection.token),
            next: match response.status {
                StatusCode::UNAUTHORIZED => "next: renew the token or client certificate",
                StatusCode::FORBIDDEN => {
                    "next: grant get and patch on the resource, which for a pool is its scale subresource (docs/kubernetes.md)"
                }
                StatusCode::NOT_FOUND => {
                    "next: check the kind, namespace and name; a pool's kind needs a scale subresource"
                }
                other => next_step_for_status(other),
            },
            retry_after: response.retry_after,
        })
    }

    async fn send(
        &self,
        connection: &Connection,
        path: &str,
        patch: Option<&Value>,
        doing: &str,
    ) -> Result<HttpResponse, ActuatorError> {
        let mut headers = bearer_headers(connection.token.as_ref(), doing)?;
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        let (method, body) = patch.map_or((Method::GET, String::new()), |patch| {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/merge-patch+json"));
            (Method::PATCH, patch.to_string())
        });
        let limits = ResponseLimits { timeout: self.timeout, body_bytes: MAX_RESPONSE_BYTES };
        let url = format!("{}{path}", self.server());
        let response = connection.client.send(method, &url, headers, body.into(), limits).await;
        response.map_err(|error| ActuatorError::NoAnswer {
            doing: doing.to_owned(),
            source: error.with_address(self.server()),
        })
    }

    /// Returns the cached credentials, after renewing them if they are old or are the `rejected` ones.
    async fn connection(
        &self,
        rejected: Option<&Arc<Connection>>,
    ) -> Result<Arc<Connection>, KubeconfigError> {
        let cooldown = if self.access.plugin.is_some() { PLUGIN_COOLDOWN } else { Duration::ZERO };
        let is_usable =
            |used: &Arc<Connection>| !rejected.is_some_and(|rejected| Arc::ptr_eq(rejected, used));
        let mut latest = self.login.lock().await;
        if let Some(Login { result, at, lifetime }) = &*latest {
            let max_age =
                if result.as_ref().is_ok_and(is_usable) { cooldown.max(*lifetime) } else { cooldown };
            if at.elapsed() < max_age {
                return result.clone();
            }
        }
        let (issued, lifetime) = match &self.access.plugin {
            Some(plugin) => {
                let issued = plugin.run().await;
                let lifetime = issued.as_ref().ok().and_then(PluginCredentials::lifetime);
                (issued, lifetime.unwrap_or(Duration::MAX).min(MAX_PLUGIN_LIFETIME))
            }
            None => (Ok(PluginCredentials::default()), FILE_LIFETIME),
        };
        let result = issued.and_then(|issued| self.connect(issued)).map(Arc::new);
        if let (Err(error), Some(Login { result: Ok(used), at, lifetime })) = (&result, &mut *latest)
            && is_usable(used)
        {
            // Credentials are renewed early, so the old ones are used until the server rejects them.
            tracing::warn!(target: LOG_TARGET, error = error.0, "cannot renew the Kubernetes credentials; using the previous ones");
            *at = Instant::now();
            *lifetime = FILE_LIFETIME;
            return Ok(Arc::clone(used));
        }
        latest.insert(Login { result, at: Instant::now(), lifetime }).result.clone()
    }

    /// Builds a client from a plugin's credentials, or else from those in the kubeconfig.
    fn connect(&self, issued: PluginCredentials) -> Result<Connection, KubeconfigError> {
        let ClusterAccess { authority, certificate, key, token, .. } = &self.access;
        let secret = |issued: Option<String>, configured: &Option<Credential>| {
            let issued = issued.filter(|text| !text.is_empty()).map(Secret::from_network);
            issued.map(Ok).or_else(|| configured.as_ref().map(Credential::read_secret)).transpose()
        };
        let authority = authority.as_ref().map(Credential::read_public).transpose()?;
        let issued_certificate = issued.client_certificate_data.filter(|text| !text.is_empty());
        let certificate = issued_certificate
            .map(Ok)
            .or_else(|| certificate.as_ref().map(Credential::read_public))
            .transpose()?;
        let key = secret(issued.client_key_data, key)?;
        if certificate.is_some() != key.is_some() {
            let problem = "the kubeconfig's user needs both a client certificate and its key";
            return Err(KubeconfigError(problem.to_owned()));
        }
        let identity = certificate.as_deref().zip(key.as_ref().map(Secret::expose));
        Ok(Connection {
            client: HttpClient::for_engine(authority.as_deref(), identity).map_err(KubeconfigError)?,
            token: secret(issued.token, token)?,
        })
    }
}

impl ExecPlugin {
    async fn run(&self) -> Result<PluginCredentials, KubeconfigError> {
        #[derive(Deserialize)]
        struct Output {
            status: PluginCredentials,
        }

        let name = format!("the kubeconfig's exec plugin {}", self.program.display());
        let mut command = Command::new(&self.program);
        command
            .args(&self.arguments)
            .envs(self.environment.iter().map(|(name, value)| (name, value.expose())));
        let output = run_command(command, &name, b"", PLUGIN_TIMEOUT, Some(MAX_PLUGIN_OUTPUT_BYTES)).await;
        let output = serde_json::from_slice::<Output>(&output.map_err(KubeconfigError::from_cause)?);
        match output {
            Ok(Output { status }) if status.token.is_some() || status.client_key_data.is_some() => Ok(status),
            Ok(_) | Err(_) => Err(KubeconfigError(format!(
                "{name} printed no ExecCredential with a token or a client certificate"
            ))),
        }
    }
}

impl PluginCredentials {
    /// Returns how long to use these credentials: most of their remaining time, to allow for clock skew.
    fn lifetime(&self) -> Option<Duration> {
        let expiry: jiff::Timestamp = self.expiration_timestamp.as_ref()?.parse().ok()?;
        let remaining =
            u64::try_from(expiry.as_millisecond()).unwrap_or(0).saturating_sub(wall_clock().as_millis());
        Some(Duration::from_millis(remaining / 10 * 8))
    }
}

#[cfg(test)]
mod tests;
