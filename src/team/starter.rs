//! The starter policies that are built into the program, and how each engine's metrics arrive.

use std::collections::BTreeSet;

use quorate_documents::genesis::Genesis;

/// An engine that has a starter policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Starter {
    Airflow,
    Prefect,
    Dagster,
    Temporal,
    Argo,
    Kubernetes,
}

const LONE_OPERATOR: &str = "
# There is one operator, so a proposal needs no approval. Set this to 1 once there is a second one.
[proposals]
approvals = 0
";

impl Starter {
    /// Returns the policy file of a new deployment, in which no policy acts yet.
    pub(crate) fn policy_text(self) -> String {
        let text = match self {
            Self::Airflow => include_str!("../../examples/starters/airflow.toml"),
            Self::Prefect => include_str!("../../examples/starters/prefect.toml"),
            Self::Dagster => include_str!("../../examples/starters/dagster.toml"),
            Self::Temporal => include_str!("../../examples/starters/temporal.toml"),
            Self::Argo => include_str!("../../examples/starters/argo.toml"),
            Self::Kubernetes => include_str!("../../examples/starters/kubernetes.toml"),
        };
        text.replace("mode = \"act\"", "mode = \"shadow\"") + LONE_OPERATOR
    }

    /// Returns whether `quorate up` asks the engine for its metrics, which are therefore not in Prometheus.
    #[must_use]
    pub const fn is_polled(self) -> bool {
        matches!(self, Self::Prefect | Self::Dagster)
    }

    /// Returns the settings that make the engine send its metrics to `url`.
    #[must_use]
    pub fn metrics_settings(self, url: &str) -> String {
        let otlp =
            format!("  OTEL_EXPORTER_OTLP_ENDPOINT={url}\n  OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf");
        match self {
            Self::Airflow => format!(
                "Install opentelemetry-exporter-otlp beside Airflow, and restart its scheduler and DAG processor with:\n  \
                 AIRFLOW__METRICS__OTEL_ON=True\n  OTEL_SERVICE_NAME=airflow\n{otlp}"
            ),
            Self::Prefect | Self::Dagster => "`quorate up` polls the engine for its metrics.".to_owned(),
            Self::Temporal => format!(
                "Start each worker with this runtime, here in Python:\n  \
                 Runtime(telemetry=TelemetryConfig(metrics=OpenTelemetryConfig(url=\"{url}/v1/metrics\", http=True)))"
            ),
            Self::Argo => format!("Restart the workflow controller with:\n{otlp}"),
            Self::Kubernetes => format!(
                "Add this to prometheus.yml:\n  remote_write:\n    - url: {url}/api/v1/write\n      write_relabel_configs:\n        \
                 - source_labels: [__name__]\n          regex: up|jobs_.*|kube_deployment_status_replicas_unavailable\n          \
                 action: keep"
            ),
        }
    }
}

/// Returns the metrics that the policies read from the starters' sources, each with its usual name in Prometheus.
#[must_use]
pub fn prometheus_names(genesis: &Genesis) -> BTreeSet<(String, String)> {
    let names = genesis.indicators().filter_map(|indicator| {
        let source = indicator.selector.source.as_ref()?;
        let metric = &indicator.selector.name;
        let name = match (source.as_str(), metric.replace('.', "_")) {
            ("airflow", name) if name.starts_with("airflow_dagrun_duration_") => name + "_milliseconds_count",
            ("airflow", name) if name.ends_with("_heartbeat") => name + "_total",
            ("temporal-core-sdk", name) if name.ends_with("_latency") => name + "_count",
            ("airflow" | "temporal-core-sdk", name) => name,
            ("workflows-controller", name) => format!("argo_workflows_{name}"),
            _ => return None,
        };
        Some((format!("{source}:{metric}"), name))
    });
    names.collect()
}
