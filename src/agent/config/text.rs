//! The raw TOML structure of the agent's config file. `agent.example.toml` explains the keys. Invariant:
//! unknown keys are rejected.

use std::{net::SocketAddr, num::NonZeroU16, path::PathBuf};

use serde::Deserialize;
use toml::Spanned;

use quorate_runtime::config_file::DurationText;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawAgentFile {
    pub(super) root_file: Option<PathBuf>,
    pub(super) key_file: Option<PathBuf>,
    pub(super) state_dir: Option<PathBuf>,
    pub(super) owner: Option<Spanned<StringOrList>>,
    #[serde(default)]
    pub(super) replicas: Vec<String>,
    pub(super) ca_file: Option<PathBuf>,
    pub(super) token_file: Option<PathBuf>,
    pub(super) stale_after: Option<Spanned<DurationText>>,
    pub(super) clock_tolerance: Option<Spanned<DurationText>>,
    pub(super) envelopes_dir: Option<PathBuf>,
    pub(super) http: Option<SocketAddr>,
    pub(super) otlp_traces: Option<String>,
    #[serde(default)]
    pub(super) engine: Vec<RawEngineConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawEngineConfig {
    pub(super) name: Spanned<String>,
    pub(super) at_once: Option<NonZeroU16>,
    #[serde(default)]
    pub(super) retry: quorate_runtime::circuit_breaker::RetryCurve,
    pub(super) reads_per_second: Option<NonZeroU16>,
    pub(super) ca_file: Option<PathBuf>,
    pub(super) header_file: Option<PathBuf>,
    pub(super) airflow: Option<RawAirflowConfig>,
    pub(super) kubernetes: Option<RawKubernetesConfig>,
    pub(super) prefect: Option<RawListingConfig>,
    pub(super) dagster: Option<RawListingConfig>,
    pub(super) worker_pool_metrics: Option<RawPoolMetricsConfig>,
    #[serde(default)]
    pub(super) target: Vec<RawTargetConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawAirflowConfig {
    pub(super) url: Spanned<String>,
    pub(super) user: Option<String>,
    pub(super) password_file: Option<PathBuf>,
    pub(super) token_file: Option<PathBuf>,
    #[serde(default)]
    pub(super) in_clear: bool,
    pub(super) timeout: Option<Spanned<DurationText>>,
}

/// The login for an engine that the agent changes through another actuator, and only lists by itself.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawListingConfig {
    pub(super) url: Spanned<String>,
    pub(super) user: Option<String>,
    pub(super) password_file: Option<PathBuf>,
    pub(super) token_file: Option<PathBuf>,
    #[serde(default)]
    pub(super) in_clear: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawKubernetesConfig {
    pub(super) kubeconfig: Option<PathBuf>,
    pub(super) context: Option<String>,
    pub(super) timeout: Option<Spanned<DurationText>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawPoolMetricsConfig {
    pub(super) otlp: String,
    pub(super) every: DurationText,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawTargetConfig {
    pub(super) id: Spanned<StringOrList>,
    pub(super) except: Option<Spanned<StringOrList>>,
    pub(super) airflow_pool: Option<String>,
    pub(super) airflow_dag: Option<String>,
    pub(super) airflow_failed_tasks: Option<String>,
    pub(super) airflow_failed_runs: Option<String>,
    pub(super) kubernetes: Option<String>,
    #[serde(default)]
    pub(super) keda: bool,
    pub(super) http_file: Option<PathBuf>,
    pub(super) command: Option<Vec<String>>,
    pub(super) command_timeout: Option<Spanned<DurationText>>,
    pub(super) worker_pool: Option<RawPoolConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawPoolConfig {
    pub(super) slots: u32,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a name, a pattern, or a list of them")]
pub(super) enum StringOrList {
    One(String),
    Several(Vec<String>),
}

impl StringOrList {
    pub(super) fn as_slice(&self) -> &[String] {
        match self {
            Self::One(text) => std::slice::from_ref(text),
            Self::Several(texts) => texts,
        }
    }
}
