//! The engines that have a reader, and the words that each uses.
//!
//! Invariant: only messages and the choice of a reader depend on the type. The rule does not.

use serde::Deserialize;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum, strum::IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum EngineType {
    #[default]
    Airflow,
    Prefect,
    Dagster,
    Temporal,
    Kubernetes,
    Argo,
}

impl EngineType {
    /// Returns the name with which a sentence can start.
    #[must_use]
    pub const fn product(self) -> &'static str {
        match self {
            Self::Airflow => "Airflow",
            Self::Prefect => "Prefect",
            Self::Dagster => "Dagster",
            Self::Temporal => "Temporal",
            Self::Kubernetes => "Kubernetes",
            Self::Argo => "Argo",
        }
    }

    /// Returns the engine's word for a pipeline. Its plural ends in `s`.
    #[must_use]
    pub const fn pipeline(self) -> &'static str {
        match self {
            Self::Airflow => "DAG",
            Self::Prefect => "deployment",
            Self::Dagster => "job",
            Self::Temporal => "Schedule",
            Self::Kubernetes => "CronJob",
            Self::Argo => "CronWorkflow",
        }
    }

    /// Returns the engine's word for what can fail to load.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Airflow => "file",
            Self::Dagster => "code location",
            Self::Prefect | Self::Temporal | Self::Kubernetes | Self::Argo => "definition",
        }
    }

    /// Returns the process that answers the reader.
    #[must_use]
    pub const fn server(self) -> &'static str {
        match self {
            Self::Airflow => "Airflow's web server",
            Self::Prefect => "Prefect's server",
            Self::Dagster => "Dagster's web server",
            Self::Temporal => "Temporal's server",
            Self::Kubernetes | Self::Argo => "the Kubernetes API server",
        }
    }

    /// Returns what the engine's URL must be.
    #[must_use]
    pub const fn address(self) -> &'static str {
        match self {
            Self::Airflow => "where Airflow's web interface starts",
            Self::Prefect => "where Prefect's web interface or API starts",
            Self::Dagster => "where Dagster's web interface starts",
            Self::Temporal => "Temporal's web interface or HTTP API, not its gRPC port",
            Self::Kubernetes => "a Kubernetes API server",
            Self::Argo => "a Kubernetes API server in which Argo Workflows is installed",
        }
    }

    /// Returns what a login needs, as the end of a sentence about it.
    #[must_use]
    pub const fn permission(self) -> &'static str {
        match self {
            Self::Airflow => "has the role Viewer",
            Self::Prefect => "may read deployments and flow runs",
            Self::Dagster => "may view jobs and runs",
            Self::Temporal => "may read the namespace",
            Self::Kubernetes => "may list cronjobs and jobs",
            Self::Argo => "may list cronworkflows and workflows",
        }
    }

    /// Returns a setting as people write it in this engine, such as `tag quorate:every=26h`.
    #[must_use]
    pub fn setting(self, key: &str, value: &str) -> String {
        match self {
            Self::Airflow | Self::Prefect => format!("tag quorate:{key}={value}"),
            Self::Dagster => format!("tag quorate/{key}={value}"),
            Self::Temporal => format!("memo quorate/{key}={value}"),
            Self::Kubernetes | Self::Argo => format!("annotation quorate/{key}={value}"),
        }
    }

    /// Returns whether a kubeconfig can give the engine's address and login.
    #[must_use]
    pub const fn is_in_cluster(self) -> bool {
        matches!(self, Self::Kubernetes | Self::Argo)
    }

    #[must_use]
    pub const fn has_namespaces(self) -> bool {
        self.is_in_cluster() || matches!(self, Self::Temporal)
    }
}
