//! `quorate dev`: runs a complete cluster on this machine, for evaluation and testing.
//!
//! It displays the output of its child processes and makes no decisions. Invariant: no child process outlives
//! it.

use std::path::{Path, PathBuf};

use crate::{
    ExitCode, Failure,
    console::{self},
    output::{CliOutput, OutputError, Printed},
};
use quorate_client::ClusterAccess;
use quorate_config::{ReplaySpeed, bootstrap::ClusterLayout};
use quorate_console::RunningConsole;
use quorate_dev::{
    DatabaseTemplate, DevCluster, DevClusterUpdate, DevConfig, DevDirectory, DevError, DevOptions,
    DevSettingsError, ReadyInfo,
};
use quorate_runtime::{
    durable::{replace_file, replace_private_file},
    lifecycle::{ShutdownRequests as AskedToEnd, wait_for_request_count, watch_shutdown_requests},
    telemetry,
};
use tokio::sync::watch;

mod show;
mod wrap;

const EXAMPLES: &str = "\
Examples:
  quorate dev
      start four replicas; Ctrl-C stops them, and the same command resumes them
  quorate dev --data-dir /var/tmp/seven --replicas 7 --base-port 7300 --otlp-port 4320
      start a second cluster alongside the first
  quorate dev --data-dir /var/tmp/demo --speed 20 &
  quorate replay-otlp examples/airflow-incident.otlp.gz --speed 20 \\
      --to http://127.0.0.1:4318
      replay a recorded incident at 20x speed and see the resulting plan
  quorate dev --database-url 'postgres://me@localhost/quorate_{replica}'
      use your own Postgres server for the replicas' databases

Send OTLP over HTTP or gRPC to http://127.0.0.1:4318. To inspect the running cluster, open the console at the printed address, or use `quorate status` and \
`quorate plan list` in another terminal.

A cluster of n replicas tolerates f = (n-1)/3 faulty or malicious replicas, rounded down:
  1 to 3: none   4 to 6: one   7 to 9: two   10 to 12: three   13: four

Contents of DIR:
  dev.json root.json genesis.toml   the cluster's definition; agents trust the root
  replicas/ agents/ relay/          journals, keys, database URLs, documents
  agent/                            one shared agent; replaces agents/ above 16 targets
  owners/ operators/                keys that sign roots, stops and policies
  postgres/ logs/ events.jsonl      private Postgres, logs, every event
  console.url                       the address of the web console, with its secret

The cluster resumes after any kind of stop (Ctrl-C, kill -9, power loss), even during its creation. The number of \
replicas and the speed are fixed at creation. Databases may change between runs, and so may ports, except --base-port \
after a new root. Change policies with `quorate policy apply`. To start over, use another --data-dir or delete DIR. All keys are stored on this machine, so \
use it only for evaluation and testing.

Press Ctrl-C once to shut down gracefully, or twice to stop immediately.
Exit codes: 0 shut down on request, 1 failed, 2 usage error (including flags that conflict with DIR), 4 refused (DIR \
is from another version or was altered after creation), 78 invalid policies.";

/// Run a local development cluster with replicas, Postgres, a relay and agents
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct DevArgs {
    /// Directory for all cluster data; an existing cluster in it is resumed
    #[arg(long, value_name = "DIR", default_value = "/var/tmp/quorate-dev")]
    data_dir: PathBuf,
    /// Number of replicas, 1 to 13 [default: 4]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=13))]
    replicas: Option<u16>,
    /// First port for the replicas; each replica uses two ports [default: 7100]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    base_port: Option<u16>,
    /// A second port for OTLP, such as 4317 for exporters that use gRPC with their default endpoint
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    grpc_port: Option<u16>,
    /// Port that receives OTLP over HTTP and gRPC [default: 4318]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    otlp_port: Option<u16>,
    /// Policy file with timing settings, targets and policies [default: the one for the recorded Airflow
    /// incident]
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// Speed of the telemetry relative to real time, 1 to 1000; windows and policy durations are divided by
    /// this factor, except for `plans_per_hour`, `tasks.within` and the time for approvals [default: 1]
    #[arg(long, value_name = "FACTOR")]
    speed: Option<ReplaySpeed>,
    /// URL template for databases on your own Postgres server; {replica} becomes r0, r1 and so on. Missing
    /// databases are created. Prefer PGPASSWORD or a .pgpass file for the password [default: a private
    /// Postgres in DIR]
    #[arg(long, env = "QUORATE_DEV_DATABASE_URL", value_name = "URL", hide_env_values = true)]
    database_url: Option<String>,
    /// OTLP/HTTP endpoint for the traces of all processes
    #[arg(long, env = "QUORATE_OTLP_TRACES", value_name = "URL")]
    otlp_traces: Option<String>,
    /// Do not start agents. The built-in agents control an in-process worker pool, and support pool, number
    /// and switch targets but not choice, task or notification (`notice`) targets
    #[arg(long)]
    no_agents: bool,
    /// JSON file to write once the cluster is ready, with its addresses, process IDs and directories
    #[arg(long, value_name = "FILE")]
    ready_file: Option<PathBuf>,
}

/// Runs the cluster until shutdown is requested. A second request kills it at once.
pub async fn run(arguments: DevArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let telemetry =
        telemetry::init(&telemetry::TelemetryConfig::default()).map_err(Failure::operation_error)?;
    let mut first_request = watch_shutdown_requests();
    let mut second_request = first_request.clone();
    let (interrupt, interrupted) = watch::channel(false);
    let forward_first_request = async {
        wait_for_request_count(&mut first_request, AskedToEnd::Once).await;
        interrupt.send_replace(true);
        // This never finishes, so that `run_cluster` can shut down cleanly.
        std::future::pending::<()>().await;
    };
    let done = tokio::select! {
        done = run_cluster(arguments, output, interrupted) => done,
        () = forward_first_request => Ok(ExitCode::Done),
        // Dropping the cluster here kills all child processes. Postgres exits by itself.
        () = wait_for_request_count(&mut second_request, AskedToEnd::Twice) => {
            let error = anyhow::anyhow!("forced shutdown: replicas were killed, as in a power failure");
            Err(Failure::operation_error(error).with_hint("start it again with the same --data-dir; no committed data was lost"))
        }
    };
    telemetry.shutdown().await;
    done
}

/// Starts the cluster and its console, and prints its events until `interrupted` is set or writing fails.
async fn run_cluster(
    arguments: DevArgs,
    output: CliOutput,
    mut interrupted: watch::Receiver<bool>,
) -> Result<ExitCode, Failure> {
    // Parsed here because clap echoes invalid values, and the URL may contain a password.
    let database = arguments.database_url.as_deref().map(str::parse::<DatabaseTemplate>).transpose();
    let database =
        database.map_err(|error| Failure::usage_error(anyhow::anyhow!("--database-url: {error}")))?;
    let directory = DevDirectory::acquire(&arguments.data_dir).map_err(|error| dev_failure(error.into()))?;
    let events = directory.open_log("events.jsonl").map_err(|error| dev_failure(error.into()))?;
    if let Some(path) = &arguments.ready_file {
        // Remove any ready file from an earlier run, so that it is not mistaken for this run's. A missing
        // file is fine.
        let _ = std::fs::remove_file(path);
    }
    let config = DevConfig {
        asked: DevOptions {
            replicas: arguments.replicas,
            base_port: arguments.base_port,
            otlp_port: arguments.otlp_port,
            speed: arguments.speed.map(|speed| speed.to_string()),
            policy: arguments.policy.map(|path| std::path::absolute(&path).unwrap_or(path)),
            database,
        },
        otlp_traces: arguments.otlp_traces,
        agents: !arguments.no_agents,
        grpc_port: arguments.grpc_port,
    };

    let mut printer = show::DevEventPrinter::new(output, events);
    // `show` sets this to the cluster's addresses once it has started.
    let mut ready = None;
    // If the reader of our output closes the pipe, shut down as for Ctrl-C.
    let mut output_error = None;
    let mut show = |update: DevClusterUpdate| {
        if let DevClusterUpdate::Ready(info) = &update {
            ready = Some(info.clone());
        }
        if let Err(error) = printer.print_update(&update) {
            output_error.get_or_insert(error);
        }
    };
    let started = DevCluster::start(directory, config, interrupted.clone(), &mut show).await;
    let mut cluster = match started {
        Ok(cluster) => cluster,
        Err(DevError::Interrupted) => return Ok(ExitCode::Done),
        Err(error) => return Err(dev_failure(error)),
    };

    let mut console = None;
    let mut ready_file_result = Ok(());
    if let Some(info) = &ready {
        console = start_console(&arguments.data_dir, info, output).await;
        if let Some(path) = &arguments.ready_file {
            ready_file_result = write_ready_file(path, info);
        }
    }
    let has_started_cleanly = output_error.is_none() && ready_file_result.is_ok();
    if has_started_cleanly {
        output_error = print_until_interrupted(&mut cluster, &mut printer, &mut interrupted).await.err();
    }

    drop(console);
    // Output errors no longer matter during shutdown.
    cluster.stop(&mut |update| drop(printer.print_update(&update))).await;
    ready_file_result?;
    match output_error {
        Some(error) => Err(error.into()),
        None => Ok(ExitCode::Done),
    }
}

/// Prints the cluster's events until `interrupted` is set or printing fails.
async fn print_until_interrupted(
    cluster: &mut DevCluster,
    printer: &mut show::DevEventPrinter,
    interrupted: &mut watch::Receiver<bool>,
) -> Result<(), OutputError> {
    loop {
        tokio::select! {
            update = cluster.next() => printer.print_update(&update)?,
            _ = interrupted.wait_for(|interrupted| *interrupted) => return Ok(()),
        }
    }
}

/// Serves a console that signs as the first operator. The cluster runs on without one if that fails.
async fn start_console(directory: &Path, info: &ReadyInfo, output: CliOutput) -> Option<RunningConsole> {
    let key_file = ClusterLayout::new(directory.to_owned()).operator_key_path(0);
    let operator_key = key_file.exists().then_some(key_file);
    let access = ClusterAccess {
        replicas: info.replicas.clone(),
        root: Some(info.root.clone()),
        operator_key,
        ..ClusterAccess::default()
    };
    let start = async {
        let any_free_port = 0;
        let is_read_only = false;
        let console = console::start(access, any_free_port, is_read_only, output).await?;
        // The address lets its reader sign, so it is kept out of the ready file, which everyone can read.
        replace_private_file(&directory.join("console.url"), format!("{}\n", console.url).as_bytes())
            .map_err(Failure::operation_error)?;
        output.event(&Printed(&console))?;
        Ok::<_, Failure>(console)
    };
    start
        .await
        .inspect_err(|failure| drop(output.warn(format_args!("the console is not available: {failure}"))))
        .ok()
}

/// Writes the ready file atomically, so that a waiting script never reads a partial file.
fn write_ready_file(path: &Path, info: &ReadyInfo) -> Result<(), Failure> {
    let text = serde_json::to_vec_pretty(info).map_err(Failure::operation_error)?;
    replace_file(path, &text).map_err(|error| {
        Failure::operation_error(anyhow::anyhow!("--ready-file {}: {error}", path.display()))
    })
}

/// Converts an error of the development cluster into a failure with the matching exit code. `DevError::Plan`
/// is about the cluster's settings and directory, not about a signed plan.
fn dev_failure(error: DevError) -> Failure {
    match &error {
        DevError::Config(_) | DevError::Incomplete(_) => Failure::config_error(error),
        DevError::Plan(
            DevSettingsError::MadeOtherwise { .. }
            | DevSettingsError::Ports { .. }
            | DevSettingsError::PortsInRoot { .. }
            | DevSettingsError::Overlap { .. },
        )
        | DevError::Speed(_) => Failure::usage_error(error),
        DevError::Plan(
            DevSettingsError::OtherVersion { .. }
            | DevSettingsError::Damaged { .. }
            | DevSettingsError::NotOurs { .. }
            | DevSettingsError::RootLost { .. },
        )
        | DevError::NotAsFounded { .. } => Failure::refusal_error(error),
        DevError::Plan(DevSettingsError::Io { .. })
        | DevError::Folder(_)
        | DevError::Ports(_)
        | DevError::Postgres(_)
        | DevError::EnsureDatabase(_)
        | DevError::Database(_)
        | DevError::Founding(_)
        | DevError::Write { .. }
        | DevError::Spawn(_)
        | DevError::Ended { .. }
        | DevError::NotReady { .. }
        | DevError::Interrupted => Failure::operation_error(error),
    }
}
