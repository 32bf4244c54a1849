//! `quorate agent run`: runs an agent next to its targets. The agent verifies the plans that the replicas
//! serve and applies them.
//!
//! This module only passes the flags and the configuration file to the agent. Invariant: it exits with code 0
//! only after a shutdown request, and first finishes any change to a target that is in progress.

use std::{net::SocketAddr, path::PathBuf};

use axum::Router;
use tokio::{
    net::TcpListener,
    sync::{mpsc, watch},
};

use super::{
    actuator::{ActuatorArguments, handle_startup_check},
    clear::state_failure,
    show::print_agent_events,
};
use crate::common::time::seconds_in;
use crate::{ClientFlags, ExitCode, Failure, common::cluster::parse_target, output::CliOutput};
use quorate_agent::{
    Agent, AgentError, AgentReplicaClient, AgentSettings, AgentStatusHandle, AgentTrace, FleetAgent,
    FleetSettings,
    actuator::KedaActuator,
    config::{AgentFile, ConfiguredTargets},
};
use quorate_api::listener::{ApiListener, ListenerFlags};
use quorate_client::files::read_root;
use quorate_config::key_file::read_secret_key;
use quorate_documents::root::Roots;
use quorate_execute::agent::TrustConfig;
use quorate_runtime::{
    http::{client::HttpClient, server},
    lifecycle::{notify_ready, wait_for_shutdown_request},
    telemetry::{
        TelemetryConfig, {self},
    },
};
use quorate_types::{Millis, Shard, TargetId};

const EXAMPLES: &str = "\
Examples:
  quorate config example --agent > agent.toml
  quorate agent run --config agent.toml
      serve any number of targets; to serve a single target, use flags instead:
  export QUORATE_ROOT=root.json
  export QUORATE_REPLICAS=https://10.0.0.1:8100,https://10.0.0.2:8100,https://10.0.0.3:8100
  quorate agent run --target extract_pool --key agent.key --state-dir state \\
      --actuator exec --command /usr/local/bin/set-pool
  quorate agent run ... --actuator airflow --airflow http://127.0.0.1:8080 \\
      --airflow-pool extract_pool --airflow-user quorate --airflow-password-file airflow.password
  quorate agent run ... --actuator kubernetes --kubernetes deployment/data/workers
  quorate agent run ... --actuator http --http-file engine.toml
  quorate agent run ... --actuator worker-pool --slots 3 --otlp http://127.0.0.1:4318

An exec command is called with one extra argument. `read` must write the target's state to standard output, such as \
{\"kind\":\"slots\",\"slots\":3}. `apply` and `rollback` receive the plan on standard input and must set the target to \
the plan's `desired` or `rollback` state. Exit code 0 means success. The agent then reads the target again.

The agent acts only on plans signed by a quorum of the root's replicas, and only after f+1 replicas have responded, \
where f is the number that may be faulty. It records its actions in the state directory. Never delete that directory.

Exit codes: 0 shut down on request, 1 failed, 2 usage error, 4 the root, the key or a certificate was refused, \
78 the agent's configuration file, an engine's file or an engine's secret is unusable.";

/// The flags and flag groups that configure a single target, and so conflict with `--config`.
const ONE_TARGET_FLAGS: [&str; 9] = [
    "target",
    "shard",
    "kind",
    "ExecArguments",
    "EngineArguments",
    "HttpArguments",
    "AirflowArguments",
    "KubernetesArguments",
    "PoolArguments",
];

/// The capacity of the queue of events that wait to be printed. If the terminal blocks and the queue fills,
/// the agent waits too.
const EVENT_QUEUE_CAPACITY: usize = 64;

/// The default for `--clock-tolerance`. It is also the default for `--stale-after` until the agent has
/// learned the cluster's `stale_after`.
const DEFAULT_TOLERANCE: Millis = Millis::from_secs(30);

/// Run an agent for many targets (with --config) or for one target (with flags)
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct AgentRunArgs {
    /// Configuration file that lists the targets and their actuators; flags override its settings
    #[arg(long, value_name = "FILE", conflicts_with_all = ONE_TARGET_FLAGS)]
    pub(super) config: Option<PathBuf>,
    /// The trusted root file, as provided by the owners
    #[arg(long, env = "QUORATE_ROOT", value_name = "FILE", required_unless_present = "config")]
    root: Option<PathBuf>,
    /// A replica's URL, such as https://HOST:PORT; repeat for each replica [default: the API addresses in the
    /// root, where the agent authenticates with its key]
    #[arg(
        long = "replica",
        env = "QUORATE_REPLICAS",
        hide_env_values = true,
        value_delimiter = ',',
        value_name = "URL"
    )]
    replicas: Vec<String>,
    /// The target's name, as in the policy file
    #[arg(long, value_name = "NAME", value_parser = parse_target, required_unless_present = "config")]
    pub(super) target: Option<TargetId>,
    /// The target's shard [default: detected automatically]
    #[arg(long, value_name = "NUMBER")]
    pub(super) shard: Option<u16>,
    /// The agent's secret key, which signs its receipts
    #[arg(long, value_name = "FILE", required_unless_present = "config")]
    key: Option<PathBuf>,
    /// Directory in which the agent records its actions
    #[arg(long, value_name = "DIR", required_unless_present = "config")]
    state_dir: Option<PathBuf>,
    /// Directory for exact copies of the documents received and sent: root.json, head.json, plan.json and
    /// receipt.json
    #[arg(long, value_name = "DIR")]
    envelopes: Option<PathBuf>,
    /// Seconds without a new head after which the current head is stale [default and minimum: the cluster's
    /// `stale_after`]
    #[arg(long, value_name = "SECONDS", value_parser = seconds_in(1..=u64::MAX))]
    stale_after: Option<u64>,
    /// Maximum difference between the local clock and the cluster's agreed time, in seconds [default: 30]
    #[arg(long, value_name = "SECONDS", value_parser = seconds_in(1..=u64::MAX))]
    clock_tolerance: Option<u64>,
    /// OTLP/HTTP endpoint for the agent's traces [default: no export]
    #[arg(long, env = "QUORATE_OTLP_TRACES", value_name = "URL")]
    otlp_traces: Option<String>,
    /// Address on which to serve /v1/status, /metrics, /livez and /readyz [default: not served]
    #[arg(long, value_name = "ADDRESS")]
    http: Option<SocketAddr>,
    /// Leave a target alone while another key is bound to it, as the simulated agents of `quorate dev` do
    #[arg(long, hide = true, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set)]
    simulated: bool,
    #[command(flatten)]
    listener: ListenerFlags,
    #[command(flatten)]
    pub(super) actuator: ActuatorArguments,
    #[command(flatten)]
    reach: ClientFlags,
}

/// Runs the agent until shutdown is requested.
pub(super) async fn run(arguments: AgentRunArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let file = arguments.config.as_deref().map(AgentFile::read).transpose();
    let file = file.map_err(Failure::config_error)?.unwrap_or_default();
    let settings = arguments.resolve_settings(&file)?;
    let server = arguments.listen(&file, &settings).await?;
    let telemetry = telemetry::init(&TelemetryConfig {
        otlp_traces: arguments.otlp_traces.or_else(|| file.otlp_traces.clone()),
        service_instance: match &arguments.target {
            Some(target) => format!("agent of {target}"),
            None => format!("agent {}", settings.key.public().id()),
        },
        ..TelemetryConfig::default()
    })
    .map_err(Failure::usage_error)?;

    let uses_cluster_stale_after = arguments.stale_after.is_none() && file.stale_after.is_none();
    let trace = AgentTrace::new(settings.root.committee().cluster(), telemetry.tracer());
    let is_brief = crate::services::brief::is_wanted(arguments.config.as_deref(), output);
    // Either the flags configure one target, or the file configures all of them.
    let result = if let Some(target) = arguments.target {
        let actuator = arguments.actuator.start(&target, &settings.state_folder).await?;
        let (sender, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        // Without `--shard`, 0 is only a starting value, which `find_shard` corrects.
        let settings = single_target_settings(settings, target, Shard::new(arguments.shard.unwrap_or(0)));
        let mut agent = Agent::open(settings, actuator, sender).map_err(agent_failure)?;
        if uses_cluster_stale_after {
            agent.use_cluster_stale_after();
        }
        if arguments.simulated {
            agent.yield_to_other_agents();
        }
        if arguments.shard.is_none() {
            agent.find_shard();
        }
        run_with_status_server(
            agent.status_handle(),
            server,
            Box::pin(agent.run(wait_for_shutdown_request())),
            print_agent_events(events, output, trace, is_brief),
        )
        .await
    } else {
        let targets =
            ConfiguredTargets::open(&file, &settings.state_folder).map_err(Failure::config_error)?;
        for airflow in targets.airflow_actuators() {
            handle_startup_check(airflow.check_version_support().await)?;
        }
        let (sender, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let mut agent = FleetAgent::open(settings, sender).map_err(agent_failure)?;
        if uses_cluster_stale_after {
            agent.use_cluster_stale_after();
        }
        if arguments.simulated {
            agent.yield_to_other_agents();
        }
        run_with_status_server(
            agent.status_handle(),
            server,
            Box::pin(agent.run(targets, wait_for_shutdown_request())),
            print_agent_events(events, output, trace, is_brief),
        )
        .await
    };
    telemetry.shutdown().await;
    result
}

/// The agent's HTTP listener, and the routes that it serves in addition to the status.
struct StatusServer {
    api: ApiListener,
    socket: TcpListener,
    routes: Router,
}

impl AgentRunArgs {
    /// Opens the agent's HTTP port. Returns `None` if no address is configured, or fails in that case if a
    /// target uses KEDA, which needs the port.
    async fn listen(
        &self,
        file: &AgentFile,
        settings: &FleetSettings,
    ) -> Result<Option<StatusServer>, Failure> {
        let uses_keda = file.uses_keda() || self.actuator.uses_keda();
        let Some(address) = self.http.or(file.http) else {
            if !uses_keda {
                return Ok(None);
            }
            let error = anyhow::anyhow!(
                "KEDA reads the size over HTTP, so the agent needs --http, or `http` in its config file"
            );
            return Err(Failure::config_error(error));
        };
        let listener = ApiListener::open(&self.listener.config(), address).map_err(Failure::config_error)?;
        let routes = if uses_keda { KedaActuator::routes(&settings.state_folder) } else { Router::new() };
        let socket = server::listen(address).await.map_err(Failure::operation_error)?;
        Ok(Some(StatusServer { api: listener, socket, routes }))
    }

    /// Resolves the agent's settings. Flags take precedence over the configuration file.
    pub(super) fn resolve_settings(&self, file: &AgentFile) -> Result<FleetSettings, Failure> {
        let required_path = |flag: &Option<PathBuf>, in_file: &Option<PathBuf>, names: &str| {
            let missing =
                || Failure::config_error(anyhow::anyhow!("give {names} in the agent's config file"));
            flag.as_ref().or(in_file.as_ref()).cloned().ok_or_else(missing)
        };
        let root = read_root(&required_path(&self.root, &file.root_file, "--root, or `root_file`")?)?;
        let addresses = if self.replicas.is_empty() { &file.replicas } else { &self.replicas };
        let reach = self.reach.clone().with_defaults(file.ca_file.clone(), file.token_file.clone());
        let key = read_secret_key(&required_path(&self.key, &file.key_file, "--key, or `key_file`")?)
            .map_err(Failure::refusal_error)?;
        // Without configured addresses, the agent uses those in the root, and authenticates with its key.
        let replicas = if addresses.is_empty() {
            let no_authorization_header = None;
            let client = HttpClient::with_key(&reach.settings(), key.clone(), no_authorization_header)
                .map_err(Failure::config_error)?;
            AgentReplicaClient::from_root(client, &root).ok_or_else(|| {
                Failure::usage_error(anyhow::anyhow!("the root has no API addresses, so the agent needs --replica <URL>, or `replicas` in its config file"))
            })?
        } else {
            AgentReplicaClient::new(reach.client(addresses)?, addresses, root.committee().size())
                .map_err(Failure::usage_error)?
        };
        let duration =
            |flag: Option<u64>, in_file| flag.map(Millis::from_secs).or(in_file).unwrap_or(DEFAULT_TOLERANCE);
        Ok(FleetSettings {
            replicas,
            key,
            root,
            stale_after: duration(self.stale_after, file.stale_after),
            clock_tolerance: duration(self.clock_tolerance, file.clock_tolerance),
            state_folder: required_path(&self.state_dir, &file.state_dir, "--state-dir, or `state_dir`")?,
            envelopes_folder: self.envelopes.clone().or_else(|| file.envelopes_dir.clone()),
        })
    }
}

/// Converts the settings that both kinds of agent share into those of an agent for one `target`.
fn single_target_settings(settings: FleetSettings, target: TargetId, shard: Shard) -> AgentSettings {
    let FleetSettings {
        root,
        key,
        replicas,
        stale_after,
        clock_tolerance,
        state_folder: state_directory,
        envelopes_folder: envelopes_directory,
    } = settings;
    let trust = TrustConfig { roots: Roots::new(root), target, shard, stale_after, clock_tolerance };
    AgentSettings {
        trust,
        key,
        replicas,
        state_folder: state_directory,
        envelopes_folder: envelopes_directory,
    }
}

/// Runs the agent and its event output, and serves its status endpoints until it stops.
async fn run_with_status_server(
    status: AgentStatusHandle,
    served: Option<StatusServer>,
    agent: impl Future<Output = Result<(), AgentError>>,
    printer: impl Future<Output = Result<(), Failure>>,
) -> Result<ExitCode, Failure> {
    let (stop, stopped) = watch::channel(false);
    let server = served.map(|StatusServer { api, socket, routes }| {
        let routes = status.routes(api.metrics()).merge(routes);
        tokio::spawn(api.serve(socket, routes, stopped))
    });
    notify_ready();
    // The event stream closes when the agent stops. If events can no longer be written, the agent detects the
    // closed channel and stops.
    let (agent_result, print_result) = tokio::join!(agent, printer);
    stop.send_replace(true);
    if let Some(server) = server {
        server.await.map_err(Failure::operation_error)?;
    }
    // An output error comes first, because it is the reason why the agent stopped.
    print_result?;
    agent_result.map(|()| ExitCode::Done).map_err(agent_failure)
}

/// Converts the error that stopped an agent into a failure with the matching exit code.
fn agent_failure(error: AgentError) -> Failure {
    match error {
        AgentError::Equivocation { .. } => Failure::refusal_error(error).with_hint(
            "more replicas have signed conflicting documents than the committee tolerates; show the \
                 two saved documents to the owners, and see `quorate agent clear --help` for how to \
                 continue. A restore that did not know the newest root also causes this (docs/recovery.md)",
        ),
        AgentError::State(error) => state_failure(error),
        AgentError::Envelopes { .. } => Failure::operation_error(error),
        // The event channel closes only when the events can no longer be printed.
        AgentError::Unheard => Failure::OutputClosed,
    }
}
