//! The flags that say how to reach an engine and log in to it.
//!
//! Invariant: a secret is never an argument, which other users of the machine could read.

use std::path::PathBuf;

use anyhow::anyhow;

use crate::Failure;
use quorate_engines::{
    AccessError, Endpoint, EngineAccess, Login, SecretSource,
    reader::{EngineRoute, EngineSource, EngineType},
    web_address,
};

/// The engine that `scan` or `watch` reads.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Engine connection")]
pub(crate) struct EngineSourceArgs {
    /// URL of the engine's web interface, with its path prefix if it has one [default for Kubernetes and Argo: the API
    /// server in the kubeconfig]
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Namespace of Temporal, Kubernetes or Argo [default: Temporal's `default`, or all of a cluster]
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Kubeconfig file [default: $KUBECONFIG, the pod's service account, or ~/.kube/config]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["url", "user", "engine_token_file", "header_file"])]
    kubeconfig: Option<PathBuf>,
    /// Context in the kubeconfig file [default: its current context]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["url", "user", "engine_token_file", "header_file"])]
    kube_context: Option<String>,
    #[command(flatten)]
    pub(crate) login: EngineLoginArgs,
    #[command(flatten)]
    proxy: ProxyArgs,
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct EngineLoginArgs {
    /// File containing a bearer token
    #[arg(long, value_name = "FILE", conflicts_with = "user", requires = "url")]
    pub(crate) engine_token_file: Option<PathBuf>,
    /// User name for Airflow's login, or for basic authentication with other engines
    #[arg(long, value_name = "NAME", requires_all = ["password_file", "url"])]
    pub(crate) user: Option<String>,
    /// File containing the user's password
    #[arg(long, value_name = "FILE", requires = "user")]
    pub(crate) password_file: Option<PathBuf>,
    /// CA certificates (PEM) for verifying the engine's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    pub(crate) engine_ca: Option<PathBuf>,
    /// Allow sending the password or token to another machine over unencrypted http://
    #[arg(long = "allow-http", alias = "in-clear")]
    pub(crate) in_clear: bool,
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct ProxyArgs {
    /// File with extra headers for a proxy in front of the engine, one `Name: value` on each line
    #[arg(long, value_name = "FILE", requires = "url")]
    header_file: Option<PathBuf>,
}

impl EngineLoginArgs {
    pub(crate) fn secret_file(&self) -> Option<PathBuf> {
        self.password_file.clone().or_else(|| self.engine_token_file.clone())
    }

    /// Returns the address and login of the engine at `url`. The secret's file is only named here, not read.
    pub(crate) fn access(&self, url: &str, proxy: &ProxyArgs) -> EngineAccess {
        EngineAccess {
            url: url.to_owned(),
            user: self.user.clone(),
            secret: self.secret_file().map(SecretSource::File),
            ca_file: self.engine_ca.clone(),
            header_file: proxy.header_file.clone(),
            allows_http: self.in_clear,
        }
    }

    /// Checks the URL, and reads the files that the flags name. Sends no request.
    pub(crate) fn open(&self, url: &str, proxy: &ProxyArgs) -> Result<(Endpoint, Login), Failure> {
        self.access(url, proxy).open().map_err(access_failure)
    }
}

impl EngineSourceArgs {
    /// Returns whether any flag is set that needs `--engine`.
    pub(crate) const fn has_flags(&self) -> bool {
        self.url.is_some()
            || self.namespace.is_some()
            || self.kubeconfig.is_some()
            || self.kube_context.is_some()
            || self.login.engine_ca.is_some()
            || self.login.in_clear
    }

    /// Returns how to reach the engine: by `--url`, or else through a kubeconfig if it runs in Kubernetes.
    pub(crate) fn to_source(&self, engine: EngineType) -> Result<EngineSource, Failure> {
        let usage = |text: &str| Err(Failure::usage_error(anyhow!("{text}")));
        if self.namespace.is_some() && !engine.has_namespaces() {
            return usage("--namespace applies only to Temporal, Kubernetes and Argo");
        }
        let route = match &self.url {
            Some(url) => EngineRoute::Url(self.login.access(web_address(url), &self.proxy)),
            None if engine.is_in_cluster() => EngineRoute::Kubeconfig {
                file: self.kubeconfig.clone(),
                context: self.kube_context.clone(),
                ca_file: self.login.engine_ca.clone(),
            },
            None => {
                return usage(&format!("{} needs --url, which is {}", engine.product(), engine.address()));
            }
        };
        Ok(EngineSource { engine, route, namespace: self.namespace.clone() })
    }
}

/// Converts an error in the engine's access settings into a failure: a usage error if the address is at
/// fault, and otherwise a configuration error.
pub(crate) fn access_failure(error: AccessError) -> Failure {
    match error {
        AccessError::Address(_) => Failure::usage_error(error),
        AccessError::Unencrypted(_) => Failure::usage_error(error)
            .with_hint("use https://, or pass --allow-http if you trust the network"),
        AccessError::Authorities(_)
        | AccessError::Secret(_)
        | AccessError::Headers(_)
        | AccessError::Kubeconfig(_) => Failure::config_error(error),
    }
}
