//! The starter policies that are built into the program, and how each engine's metrics arrive.

use std::collections::BTreeSet;

use quorate_documents::genesis::Genesis;
use quorate_types::{Digest, PublicKey};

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

const PATTERN_HEADER: &str = "\n[[pattern]]";

/// Keeps the scheduler's export for 1,000 DAGs within the limits of a request. The blocked metrics have a series per task.
const AIRFLOW_SIZE_SETTINGS: &str = "
  AIRFLOW__METRICS__LEGACY_NAMES_ON=False
  AIRFLOW__METRICS__METRICS_BLOCK_LIST=^task[.],^ti.scheduled,^ti.queued,^ti.running,^ti.deferred
  OTEL_EXPORTER_OTLP_COMPRESSION=gzip";

const LONE_OPERATOR: &str = "
# There is one operator, so a proposal needs no approval. Set this to 1 once there is a second one.
[proposals]
approvals = 0
";

impl Starter {
    /// Returns the policies that act on a watcher's gauges, if the engine has such a starter.
    pub(crate) const fn remedies(self) -> Option<&'static str> {
        match self {
            Self::Airflow => Some(include_str!("../../examples/remedies/airflow.toml")),
            Self::Prefect => Some(include_str!("../../examples/remedies/prefect.toml")),
            Self::Dagster => Some(include_str!("../../examples/remedies/dagster.toml")),
            Self::Temporal | Self::Argo | Self::Kubernetes => None,
        }
    }

    #[must_use]
    pub const fn has_remedies(self) -> bool {
        self.remedies().is_some()
    }

    /// Returns the policies that act on the engine's own metrics.
    pub(crate) const fn on_pushed_metrics(self) -> &'static str {
        match self {
            Self::Airflow => include_str!("../../examples/starters/airflow.toml"),
            Self::Prefect => include_str!("../../examples/starters/prefect.toml"),
            Self::Dagster => include_str!("../../examples/starters/dagster.toml"),
            Self::Temporal => include_str!("../../examples/starters/temporal.toml"),
            Self::Argo => include_str!("../../examples/starters/argo.toml"),
            Self::Kubernetes => include_str!("../../examples/starters/kubernetes.toml"),
        }
    }

    /// Returns the remedies for the watcher's engine with this name, in shadow mode.
    pub(crate) fn remedies_for(self, engine: &str) -> Option<String> {
        let selector = |name: &str| format!("engine = \"{name}\"");
        Some(in_shadow_mode(&self.remedies()?.replace(&selector(self.into()), &selector(engine))))
    }

    /// Returns the policies of a new deployment, of which none acts yet. `watched` is the watcher's name for the engine.
    pub(crate) fn policies_for(self, watched: Option<&str>) -> String {
        let remedies = watched.and_then(|engine| self.remedies_for(engine));
        remedies.unwrap_or_else(|| in_shadow_mode(self.on_pushed_metrics()))
    }

    /// Returns whether `quorate up` asks the engine for its metrics, which are therefore not in Prometheus.
    #[must_use]
    pub const fn is_polled(self) -> bool {
        matches!(self, Self::Prefect | Self::Dagster)
    }

    /// Returns the instructions that make the engine send its metrics to `url`. Prefect and Dagster are
    /// polled, so their text only states that.
    #[must_use]
    pub fn metrics_settings(self, url: &str) -> String {
        let otlp =
            format!("  OTEL_EXPORTER_OTLP_ENDPOINT={url}\n  OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf");
        match self {
            Self::Airflow => format!(
                "Install opentelemetry-exporter-otlp beside Airflow, and restart its scheduler, DAG processor and triggerer with:\n  \
                 AIRFLOW__METRICS__OTEL_ON=True\n  OTEL_SERVICE_NAME=airflow\n{otlp}{AIRFLOW_SIZE_SETTINGS}"
            ),
            Self::Prefect | Self::Dagster => "`quorate up` polls the engine for its metrics.".to_owned(),
            Self::Temporal => format!(
                "Start each worker with this runtime, here in Python:\n  \
                 Runtime(telemetry=TelemetryConfig(metrics=OpenTelemetryConfig(url=\"{url}/v1/metrics\", http=True)))"
            ),
            Self::Argo => format!(
                "Restart the workflow controller with:\n  OTEL_SERVICE_NAME=workflows-controller\n{otlp}"
            ),
            Self::Kubernetes => format!(
                "Add this to prometheus.yml:\n  remote_write:\n    - url: {url}/api/v1/write\n      write_relabel_configs:\n        \
                 - source_labels: [__name__]\n          regex: up|jobs_.*|kube_deployment_status_replicas_.*available\n          \
                 action: keep"
            ),
        }
    }
}

/// Completes a starter's policy file: adds the `owner` and `agent` keys to each pattern and example target,
/// and appends [`LONE_OPERATOR`]. With those keys, the file also applies to a cluster that no longer has the
/// pattern.
pub(crate) fn complete_policy_text(text: &str, owner: &str, agent: PublicKey) -> String {
    let agent = Digest::from_bytes(agent.to_bytes());
    let keys = format!("\nowner = \"{owner}\"\nagent = \"{agent}\"");
    let commented_keys = keys.replace('\n', "\n# ");
    let text = if text.contains(PATTERN_HEADER) {
        text.replace(PATTERN_HEADER, &format!("{PATTERN_HEADER}{keys}"))
    } else {
        format!("{text}\n# Give each target that you add these keys:{commented_keys}\n")
    };
    let example_target = "\n# [[target]]";
    text.replace(example_target, &format!("{example_target}{commented_keys}")) + LONE_OPERATOR
}

fn in_shadow_mode(text: &str) -> String {
    text.replace("mode = \"act\"", "mode = \"shadow\"")
}

/// Returns each metric that the policies read by source, as `source:metric`, with its usual name in
/// Prometheus. Only the metrics of Airflow, Temporal, Argo and the watcher have one.
#[must_use]
pub fn prometheus_names(genesis: &Genesis) -> BTreeSet<(String, String)> {
    let names = genesis.indicators().filter_map(|indicator| {
        let source = indicator.selector.source.as_ref()?;
        let metric = &indicator.selector.name;
        // Prometheus adds a suffix for the unit and the type, such as `_count` for a histogram and `_total`
        // for a counter.
        let name = match (source.as_str(), metric.replace(['.', '-'], "_")) {
            ("airflow", name)
                if name.starts_with("airflow_dagrun_duration_") || name.ends_with("_dependency_check") =>
            {
                name + "_milliseconds_count"
            }
            ("airflow", name) if name.ends_with("_heartbeat") => name + "_total",
            ("temporal-core-sdk", name) if name.ends_with("_latency") => name + "_count",
            ("airflow" | "temporal-core-sdk" | "watch", name) => name,
            ("workflows-controller", name) => format!("argo_workflows_{name}"),
            _ => return None,
        };
        Some((format!("{source}:{metric}"), name))
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::Starter;
    use quorate_config::{GenesisDefaults, PolicyFile, key_file::generate_secret_key};
    use quorate_documents::rules::Rules;

    #[test]
    fn a_teams_policy_file_needs_no_owner_or_agent_from_the_cluster() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let agent = generate_secret_key(&directory.path().join("agent.key")).expect("it is writable");
        let defaults = GenesisDefaults { rules: Rules::NEWEST, ..GenesisDefaults::default() };
        for starter in Starter::value_variants() {
            for watched in [None, Some("prod")] {
                let text =
                    super::complete_policy_text(&starter.policies_for(watched), "team", agent.public());
                let file = PolicyFile::parse("policy.toml", &text).expect("it is valid");
                assert!(file.genesis(&defaults).is_ok(), "{starter:?}");
                assert_eq!(text.contains("engine = \"prod\""), watched.is_some() && starter.has_remedies());
            }
        }
    }

    #[test]
    fn airflows_settings_block_no_metric_of_the_starter() {
        let settings = Starter::Airflow.metrics_settings("URL");
        let (_, blocked) =
            settings.lines().find_map(|line| line.split_once("BLOCK_LIST=")).expect("it is set");
        let policy = include_str!("../../examples/starters/airflow.toml");
        for pattern in blocked.split(',') {
            let prefix = pattern.strip_prefix('^').expect("it is anchored").replace("[.]", ".");
            assert!(!policy.contains(&format!("airflow.{prefix}")), "{pattern}");
        }
    }
}
