//! Gets the credentials that a kubeconfig names, and renews them.
//!
//! Invariant: all targets share one set of credentials, so an exec plugin runs once for all of them.

use std::{sync::Arc, time::Duration};

use axum::http::StatusCode;
use serde::Deserialize;
use tokio::{process::Command, sync::Mutex, time::Instant};

use super::kubeconfig::{ClusterAccess, Credential, ExecPlugin, KubeconfigError};
use crate::{
    RequestError, Secret,
    connection::{Credentials, Rejection, Session, SessionFuture, Transport},
    run_command,
};
use quorate_runtime::{
    clock::wall_clock,
    http::client::{HttpClient, HttpError, is_confidential},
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

#[derive(Debug)]
pub(super) struct ClusterCredentials {
    pub(super) access: ClusterAccess,
    login: Mutex<Option<Login>>,
}

/// The result of the latest attempt to get credentials.
#[derive(Debug)]
struct Login {
    result: Result<Arc<Session>, KubeconfigError>,
    at: Instant,
    lifetime: Duration,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PluginCredentials {
    token: Option<String>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
    expiration_timestamp: Option<String>,
}

impl ClusterCredentials {
    /// Reads the files that the kubeconfig names, and refuses to send credentials unencrypted. Runs no
    /// plugin.
    pub(super) fn open(access: ClusterAccess) -> Result<Self, KubeconfigError> {
        let credentials = Self { access, login: Mutex::default() };
        // Build a session from the kubeconfig alone, to check its files and to see whether it has secrets.
        let session = credentials.connect(PluginCredentials::default())?;
        let ClusterAccess { server, plugin, .. } = &credentials.access;
        HttpClient::new().check_address(server).map_err(KubeconfigError::from_cause)?;
        if (!session.secrets.is_empty() || plugin.is_some()) && !is_confidential(server) {
            return Err(KubeconfigError::from_cause(HttpError::TokenInClear(server.clone())));
        }
        Ok(credentials)
    }

    /// Returns the cached credentials, after renewing them if they are old or are the `rejected` ones. If the
    /// renewal fails, it returns the previous ones, unless they were rejected.
    pub(super) async fn current(
        &self,
        rejected: Option<&Arc<Session>>,
    ) -> Result<Arc<Session>, KubeconfigError> {
        // Even a failure or a rejected session is cached briefly, so that a plugin is not run for every
        // request.
        let cooldown = if self.access.plugin.is_some() { PLUGIN_COOLDOWN } else { Duration::ZERO };
        let is_not_rejected =
            |used: &Arc<Session>| !rejected.is_some_and(|rejected| Arc::ptr_eq(rejected, used));
        let mut latest = self.login.lock().await;
        if let Some(Login { result, at, lifetime }) = &*latest {
            let is_usable = result.as_ref().is_ok_and(is_not_rejected);
            let max_age = if is_usable { cooldown.max(*lifetime) } else { cooldown };
            if at.elapsed() < max_age {
                return result.clone();
            }
        }

        let renewed = self.renew().await;
        if let Err(KubeconfigError(error)) = &renewed.result
            && let Some(Login { result: Ok(used), at, lifetime }) = &mut *latest
            && is_not_rejected(used)
        {
            // Credentials are renewed early, so the old ones are used until the server rejects them.
            tracing::warn!(target: LOG_TARGET, error, "cannot renew the Kubernetes credentials; using the previous ones");
            // Try the renewal again after this period.
            *at = Instant::now();
            *lifetime = FILE_LIFETIME;
            return Ok(Arc::clone(used));
        }
        latest.insert(renewed).result.clone()
    }

    /// Gets new credentials. Runs the kubeconfig's plugin, or without one, reads the credential files again.
    async fn renew(&self) -> Login {
        let (issued, lifetime) = match &self.access.plugin {
            Some(plugin) => {
                let issued = plugin.run().await;
                let lifetime = issued.as_ref().ok().and_then(PluginCredentials::lifetime);
                (issued, lifetime.unwrap_or(Duration::MAX).min(MAX_PLUGIN_LIFETIME))
            }
            None => (Ok(PluginCredentials::default()), FILE_LIFETIME),
        };
        let result = issued.and_then(|issued| self.connect(issued)).map(Arc::new);
        Login { result, at: Instant::now(), lifetime }
    }

    /// Builds a client from a plugin's credentials, or else from those in the kubeconfig.
    fn connect(&self, issued: PluginCredentials) -> Result<Session, KubeconfigError> {
        let ClusterAccess { authority, certificate, key, token, .. } = &self.access;
        let secret = |issued: Option<String>, configured: &Option<Credential>| match issued {
            Some(text) if !text.is_empty() => Ok(Some(Secret::from_network(text))),
            Some(_) | None => configured.as_ref().map(Credential::read_secret).transpose(),
        };
        let authority = authority.as_ref().map(Credential::read_public).transpose()?;
        let certificate = match issued.client_certificate_data {
            Some(text) if !text.is_empty() => Some(text),
            Some(_) | None => certificate.as_ref().map(Credential::read_public).transpose()?,
        };
        let key = secret(issued.client_key_data, key)?;
        if certificate.is_some() != key.is_some() {
            let problem = "the kubeconfig's user needs both a client certificate and its key";
            return Err(KubeconfigError(problem.to_owned()));
        }
        let identity = certificate.as_deref().zip(key.as_ref().map(Secret::expose));
        let client = HttpClient::for_engine(authority.as_deref(), identity).map_err(KubeconfigError)?;
        let session = match secret(issued.token, token)? {
            Some(token) => Session::bearer(&token).map_err(KubeconfigError::from_cause)?,
            None => Session::default(),
        };
        Ok(Session { client: Some(client), ..session })
    }
}

impl Credentials for ClusterCredentials {
    /// Returns the current credentials, renewed if `rejection` shows that they have expired.
    fn session<'a>(&'a self, _: &'a Transport, rejection: Option<Rejection<'a>>) -> SessionFuture<'a> {
        Box::pin(async move {
            // A 403 from Kubernetes itself is about permissions, and would run a plugin again for each request.
            if let Some(Rejection { session, reply }) = rejection
                && reply.status() == StatusCode::FORBIDDEN
                && reply.is_json()
            {
                return Ok(Arc::clone(session));
            }
            let rejected = rejection.map(|rejection| rejection.session);
            self.current(rejected).await.map_err(|KubeconfigError(text)| RequestError::Credentials(text))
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
