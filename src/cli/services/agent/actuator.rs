//! Defines the flags that configure an actuator (the component that changes the target), and builds the
//! actuator from them.
//!
//! It contacts no replica. Invariant: secrets come from files or environment variables, never from arguments,
//! which every user on the machine can read.

use anyhow::Context as _;
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::Failure;
use crate::common::time::seconds_in;
use quorate_agent::actuator::{
    ActuatorError, AirflowActuator, AirflowLogin, AirflowSettings, AirflowSettingsError, AirflowTarget,
    AnyActuator, ExecActuator, HttpActuator, HttpFile, KedaActuator, KubernetesCluster, PASSWORD_VARIABLE,
    PoolMetrics, SecretSource, WorkerPool, WorkerPoolSettings,
};
use quorate_engines::kubernetes::{KubernetesResource, KubernetesSettings};
use quorate_runtime::{causes::error_chain, http::client::HttpClient};
use quorate_types::TargetId;

const LOG_TARGET: &str = "quorate::cli::agent::actuator";

/// Flags that select and configure the actuator
#[derive(Debug, clap::Args)]
pub(super) struct ActuatorArguments {
    /// How the agent reads and changes the target
    #[arg(long = "actuator", value_enum, value_name = "KIND", required_unless_present = "config")]
    kind: Option<ActuatorKind>,
    #[command(flatten)]
    exec: ExecArguments,
    #[command(flatten)]
    engine: EngineArguments,
    #[command(flatten)]
    http: HttpArguments,
    #[command(flatten)]
    airflow: AirflowArguments,
    #[command(flatten)]
    kubernetes: KubernetesArguments,
    #[command(flatten)]
    pool: PoolArguments,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum ActuatorKind {
    /// Run your own command
    Exec,
    /// Send the HTTP requests defined in a file
    Http,
    /// Control a pool, a DAG or a DAG's failed tasks in Apache Airflow 3
    Airflow,
    /// Scale or suspend a Kubernetes object
    Kubernetes,
    /// Serve a pool's size to KEDA at /v1/keda; needs --http
    Keda,
    /// Resize a worker pool inside the agent process
    WorkerPool,
}

/// Flags of the exec actuator
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "With --actuator exec")]
struct ExecArguments {
    /// The program that reads and changes the target
    #[arg(long, value_name = "PROGRAM", required_if_eq("kind", "exec"))]
    command: Option<String>,
    /// An argument to pass before the verb (read, apply or rollback); may be repeated
    #[arg(long = "command-arg", value_name = "TEXT", allow_hyphen_values = true)]
    command_args: Vec<String>,
    /// Timeout in seconds, after which the command is killed
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = seconds_in(1..=u64::MAX))]
    command_timeout: u64,
}

/// Flags of actuators that connect to an engine
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "With --actuator http, airflow or kubernetes")]
struct EngineArguments {
    /// CA certificates (PEM) for verifying the engine's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    engine_ca: Option<PathBuf>,
}

/// Flags of the http actuator
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "With --actuator http")]
struct HttpArguments {
    /// File that defines the requests to read and set the target; see spec/agents.md for the format
    #[arg(long, value_name = "FILE", required_if_eq("kind", "http"))]
    http_file: Option<PathBuf>,
}

/// Flags of the airflow actuator
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "With --actuator airflow")]
struct AirflowArguments {
    /// URL of Airflow's API server, such as http://127.0.0.1:8080
    #[arg(long, value_name = "URL", required_if_eq("kind", "airflow"))]
    airflow: Option<String>,
    /// Control the number of slots in this pool
    #[arg(long, value_name = "NAME", group = "airflow_target")]
    airflow_pool: Option<String>,
    /// Pause and unpause this DAG; pausing also freezes its running work
    #[arg(long, value_name = "ID", group = "airflow_target")]
    airflow_dag: Option<String>,
    /// Rerun the failed tasks of this DAG
    #[arg(long, value_name = "ID", group = "airflow_target")]
    airflow_failed_tasks: Option<String>,
    /// Airflow user with permission to change pools and DAGs
    #[arg(long, value_name = "NAME", conflicts_with = "airflow_token_file")]
    airflow_user: Option<String>,
    /// File containing the user's password [default: the environment variable QUORATE_AIRFLOW_PASSWORD]
    #[arg(long, value_name = "FILE", requires = "airflow_user")]
    airflow_password_file: Option<PathBuf>,
    /// File containing a token to use instead of a user; reread whenever Airflow rejects the token
    #[arg(long, value_name = "FILE")]
    airflow_token_file: Option<PathBuf>,
    /// Allow sending the password or token to another machine over unencrypted http://
    #[arg(long = "airflow-allow-http", alias = "airflow-in-clear")]
    airflow_in_clear: bool,
    /// Timeout for each request, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = seconds_in(1..=60))]
    airflow_timeout: u64,
}

/// Flags of the kubernetes actuator
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "With --actuator kubernetes")]
struct KubernetesArguments {
    /// The object, such as deployment/data/workers. KIND is deployment, statefulset, replicaset, cronjob,
    /// cronworkflow or PLURAL.VERSION.GROUP
    #[arg(long, value_name = "KIND/NAMESPACE/NAME", required_if_eq("kind", "kubernetes"))]
    kubernetes: Option<KubernetesResource>,
    /// Kubeconfig file [default: $KUBECONFIG, the pod's service account, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context in the kubeconfig file [default: its current context]
    #[arg(long, value_name = "NAME")]
    kube_context: Option<String>,
    /// Timeout for each request, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = seconds_in(1..=60))]
    kube_timeout: u64,
}

/// Flags of the worker-pool actuator
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "With --actuator worker-pool")]
struct PoolArguments {
    /// Number of slots before the first plan; use the target's `initial` value
    #[arg(long, value_name = "COUNT", required_if_eq("kind", "worker-pool"))]
    slots: Option<u32>,
    /// Interval between job arrivals, in milliseconds [default: no jobs]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..))]
    job_every: Option<u64>,
    /// How long a job runs, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 1000)]
    job_takes: u64,
    /// OTLP/HTTP endpoint for the pool's metrics [default: no export]
    #[arg(long, value_name = "URL")]
    otlp: Option<String>,
    /// Interval between metric exports, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    metrics_every: u64,
}

impl ActuatorArguments {
    /// Builds the actuator. Only Airflow is checked at startup: if it is unreachable, it is retried later,
    /// but if it rejects the agent, that is an immediate error.
    pub(super) async fn start(self, target: &TargetId, state_dir: &Path) -> Result<AnyActuator, Failure> {
        // The pool keeps a file in the state directory, and starts before the agent creates that directory.
        if self.kind == Some(ActuatorKind::WorkerPool) {
            fs::create_dir_all(state_dir)
                .with_context(|| format!("cannot use {}", state_dir.display()))
                .map_err(Failure::operation_error)?;
        }
        let actuator = self.build(target, state_dir)?;
        if let AnyActuator::Airflow(airflow) = &actuator {
            handle_startup_check(airflow.check().await)?;
        }
        Ok(actuator)
    }

    /// Builds an actuator that writes no file and sends nothing until it is called.
    pub(super) fn build_for_check(
        mut self,
        target: &TargetId,
        state_dir: &Path,
    ) -> Result<AnyActuator, Failure> {
        self.pool.otlp = None; // A worker pool would otherwise start sending metrics.
        if self.uses_keda() {
            let is_read_only = true;
            return Ok(AnyActuator::Keda(KedaActuator::new(state_dir, target, is_read_only)));
        }
        self.build(target, state_dir)
    }

    pub(super) fn uses_keda(&self) -> bool {
        self.kind == Some(ActuatorKind::Keda)
    }

    /// Builds the actuator that `--actuator` selects. The parser requires each kind's main flag, so the empty
    /// defaults below are never used.
    fn build(self, target: &TargetId, state_dir: &Path) -> Result<AnyActuator, Failure> {
        let ca = self.engine.engine_ca.clone();
        let client = || HttpClient::with_ca(ca.as_deref()).map_err(Failure::config_error);
        match self.kind.expect("the parser requires it without --config") {
            ActuatorKind::Exec => {
                let ExecArguments { command, command_args, command_timeout } = self.exec;
                let program = command.unwrap_or_default();
                let timeout = Duration::from_secs(command_timeout);
                Ok(AnyActuator::Exec(ExecActuator::new(program, command_args, timeout)))
            }
            ActuatorKind::Http => {
                let path = self.http.http_file.unwrap_or_default();
                let file = HttpFile::read(&path).map_err(Failure::config_error)?;
                if let Some(label) = file.target_label_names().next() {
                    let error = anyhow::anyhow!(
                        "{}: {{target.{label}}} has a value only when the agent runs with --config",
                        path.display()
                    );
                    return Err(Failure::config_error(error));
                }
                Ok(AnyActuator::Http(HttpActuator::new(file, client()?)))
            }
            ActuatorKind::Airflow => AirflowActuator::new(self.airflow.settings()?, client()?)
                .map(AnyActuator::Airflow)
                .map_err(settings_failure),
            ActuatorKind::Kubernetes => {
                let KubernetesArguments { kubernetes, kubeconfig, kube_context, kube_timeout } =
                    self.kubernetes;
                let cluster = KubernetesCluster::open(&KubernetesSettings {
                    kubeconfig,
                    context: kube_context,
                    ca_file: self.engine.engine_ca,
                    timeout: Duration::from_secs(kube_timeout),
                });
                let cluster = cluster.map_err(Failure::config_error)?;
                Ok(AnyActuator::Kubernetes(cluster.actuator(kubernetes.expect("the parser requires it"))))
            }
            ActuatorKind::Keda => {
                let is_read_only = false;
                Ok(AnyActuator::Keda(KedaActuator::new(state_dir, target, is_read_only)))
            }
            ActuatorKind::WorkerPool => self.pool.start(target, state_dir).map(AnyActuator::WorkerPool),
        }
    }
}

impl AirflowArguments {
    /// Builds the Airflow actuator's settings from the flags. Fails if they name no target or no login.
    fn settings(self) -> Result<AirflowSettings, Failure> {
        let usage = |text: &'static str| Failure::usage_error(anyhow::anyhow!(text));
        let pool = self.airflow_pool.map(AirflowTarget::Pool);
        let dag = || self.airflow_dag.map(AirflowTarget::Dag);
        let tasks = || self.airflow_failed_tasks.map(AirflowTarget::FailedTasks);
        let target = pool.or_else(dag).or_else(tasks).ok_or_else(|| {
            usage(
                "no Airflow target was selected; give --airflow-pool, --airflow-dag or \
                 --airflow-failed-tasks",
            )
        })?;
        let login = match (self.airflow_user, self.airflow_token_file) {
            (Some(user), _) => {
                let password = match self.airflow_password_file {
                    Some(file) => SecretSource::File(file),
                    None => SecretSource::Environment(PASSWORD_VARIABLE.to_owned()),
                };
                AirflowLogin::Password { user, password }
            }
            (None, Some(file)) => AirflowLogin::Token(SecretSource::File(file)),
            (None, None) => {
                return Err(usage(
                    "Airflow needs a login: give --airflow-user with --airflow-password-file, or \
                     --airflow-token-file",
                ));
            }
        };
        Ok(AirflowSettings {
            url: self.airflow.unwrap_or_default(),
            in_clear: self.airflow_in_clear,
            login,
            target,
            timeout: Duration::from_secs(self.airflow_timeout),
        })
    }
}

impl PoolArguments {
    /// Starts the built-in worker pool. With `otlp`, it also starts sending the pool's metrics there.
    fn start(self, target: &TargetId, state_dir: &Path) -> Result<WorkerPool, Failure> {
        let Self { slots, job_every, job_takes, otlp, metrics_every } = self;
        WorkerPool::start(WorkerPoolSettings {
            target: target.clone(),
            state_file: state_dir.join("worker-pool.json"),
            initial_slots: slots.unwrap_or_default(),
            job_every: job_every.map(Duration::from_millis),
            job_takes: Duration::from_millis(job_takes),
            metrics: otlp.map(|address| PoolMetrics::start(address, Duration::from_millis(metrics_every))),
        })
        .map_err(Failure::operation_error)
    }
}

fn settings_failure(error: AirflowSettingsError) -> Failure {
    match &error {
        AirflowSettingsError::Address(_) | AirflowSettingsError::Name(_) => Failure::usage_error(error),
        AirflowSettingsError::InClear(_) => Failure::usage_error(error)
            .with_hint("use https://, or pass --airflow-allow-http if you trust the network"),
        AirflowSettingsError::Secret(_) => Failure::config_error(error),
    }
}

/// Fails if Airflow rejected the startup check or returned an invalid response. An unreachable Airflow may
/// recover, so that only logs a warning.
pub(super) fn handle_startup_check(checked: Result<(), ActuatorError>) -> Result<(), Failure> {
    match checked {
        Ok(()) => Ok(()),
        Err(error @ (ActuatorError::EngineRefused { .. } | ActuatorError::WrongAnswer { .. })) => {
            Err(Failure::operation_error(error))
        }
        Err(error) => {
            let error = error_chain(&error);
            tracing::warn!(
                target: LOG_TARGET, "{error}; the agent starts anyway and retries with each plan"
            );
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{ActuatorArguments, ActuatorKind};
    use crate::ExitCode;
    use quorate_types::TargetId;

    #[derive(Debug, Parser)]
    struct ActuatorTestCli {
        #[arg(long)]
        config: Option<String>,
        #[command(flatten)]
        arguments: ActuatorArguments,
    }

    fn parse(more: &[&str]) -> Result<ActuatorArguments, clap::Error> {
        ActuatorTestCli::try_parse_from(["agent"].iter().chain(more)).map(|line| line.arguments)
    }

    #[test]
    fn each_actuator_enforces_its_required_flags() {
        let exec = parse(&["--actuator", "exec", "--command", "set", "--command-arg", "--dry-run"]);
        let exec = exec.expect("it is complete");
        assert_eq!(
            (exec.kind, exec.exec.command_args),
            (Some(ActuatorKind::Exec), vec!["--dry-run".to_owned()])
        );
        assert!(parse(&["--actuator", "worker-pool", "--slots", "3"]).is_ok());
        assert!(parse(&["--actuator", "http", "--http-file", "engine.toml"]).is_ok());
        for incomplete in ["exec", "worker-pool", "http", "airflow"] {
            assert!(parse(&["--actuator", incomplete]).is_err(), "{incomplete}");
        }
        assert!(parse(&[]).is_err());
    }

    #[test]
    fn invalid_actuator_flags_are_usage_errors() {
        for wrong in [
            "--actuator magic --slots 3",
            "--actuator worker-pool --slots -1",
            "--actuator worker-pool --slots many",
            "--actuator airflow --airflow http://a --airflow-pool p --airflow-dag d --airflow-user u",
            "--actuator airflow --airflow http://a --airflow-pool p --airflow-user u --airflow-token-file t",
            "--actuator airflow --airflow http://a --airflow-pool p --airflow-password-file f",
            "--actuator airflow --airflow http://a --airflow-pool p --airflow-user u --airflow-timeout 61",
        ] {
            assert!(parse(&wrong.split(' ').collect::<Vec<_>>()).is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn missing_engine_settings_are_reported_at_startup() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let missing = directory.path().join("missing").display().to_string();
        let target = TargetId::new("airflow/extract_pool").expect("a valid name");
        let rows = [
            ("airflow --airflow http://localhost:1", ExitCode::Usage, "give --airflow-pool, --airflow-dag"),
            (
                "airflow --airflow http://localhost:1 --airflow-pool p",
                ExitCode::Usage,
                "Airflow needs a login",
            ),
            (
                "airflow --airflow localhost:1 --airflow-pool p --airflow-token-file MISSING",
                ExitCode::Usage,
                "is not an http",
            ),
            (
                "airflow --airflow http://localhost:1 --airflow-dag ~ --airflow-token-file MISSING",
                ExitCode::Usage,
                "treats as a wildcard",
            ),
            (
                "airflow --airflow http://a --airflow-dag d --airflow-token-file MISSING",
                ExitCode::Usage,
                "--airflow-allow-http",
            ),
            (
                "airflow --airflow http://localhost:1 --airflow-dag d --airflow-token-file MISSING",
                ExitCode::Configuration,
                "cannot read the secret in",
            ),
            (
                "airflow --airflow http://localhost:1 --airflow-pool p --airflow-user u",
                ExitCode::Configuration,
                "QUORATE_AIRFLOW_PASSWORD",
            ),
            (
                "airflow --airflow https://a --airflow-pool p --airflow-user u --engine-ca MISSING",
                ExitCode::Configuration,
                "cannot read",
            ),
            ("http --http-file MISSING", ExitCode::Configuration, "missing: cannot be read"),
        ];
        for (line, code, message) in rows {
            let line = format!("--actuator {}", line.replace("MISSING", &missing));
            let arguments = parse(&line.split(' ').collect::<Vec<_>>()).expect(&line);
            let failure = arguments.start(&target, directory.path()).await.expect_err(&line);
            assert_eq!(failure.code(), code, "{line}: {failure}");
            assert!(failure.to_string().contains(message), "{line}: {failure}");
        }
    }
}
