//! `quorate up`: runs a team's watcher, replica, agent, database and console until shutdown is requested.

use std::{
    ffi::OsString,
    fs,
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
    time::Duration,
};

use super::DirectoryFlag;
use crate::{
    ClientFlags, ExitCode, Failure,
    common::files::read_replica_file,
    operate::console,
    output::{CliOutput, OutputFormat, Printed},
    services::watch,
};
use quorate_api::watcher::REPORT_FILE;
use quorate_client::{ClusterAccess, profile::Profile};
use quorate_config::ReplicaConfig;
use quorate_runtime::{
    durable::replace_private_file,
    lifecycle::{notify_ready, wait_for_shutdown_request},
    telemetry,
};
use quorate_team::{Supervisor, TeamDirectory, needs_polling, poll_metrics, remember_root};

const EXAMPLES: &str = "\
Examples:
  quorate up
  quorate up --console-port 7103
      keep the console's port, for an SSH tunnel

It restarts the watcher, the replica, the agent or Postgres if one exits. The console's address, with its secret, is in the directory's console.url.

Exit codes: 0 shut down on request, 1 the replica keeps failing and there is no watcher, 2 there is no directory, 4 it is already running or root may not use the \
directory, 78 a file is invalid.";

/// The delay between attempts to reach a replica that is still starting.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A replica normally starts within this many attempts.
const FAILURES_BEFORE_WARNING: u64 = 40;

/// Run one team's watcher, replica, agent, database and console
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    directory: DirectoryFlag,
    /// The console's port on 127.0.0.1 [default: one that the system picks]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    console_port: u16,
    /// Send the watcher's gauges and polled metrics to this relay, once there are several replicas [default: the replica]
    #[arg(long, env = "QUORATE_METRICS_TO", value_name = "URL")]
    metrics_to: Option<String>,
    #[command(flatten)]
    client: ClientFlags,
}

/// Supervises the team's processes, serves the console and polls the engine's metrics, until shutdown is
/// requested or the supervisor gives up.
pub(crate) async fn run(arguments: UpArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let directory = TeamDirectory::find(arguments.directory.dir.as_deref())?;
    directory.refuse_root_beside_service()?;
    let telemetry =
        telemetry::init(&telemetry::TelemetryConfig::default()).map_err(Failure::operation_error)?;
    // The watcher reads this file too, so nothing could page if it is invalid. Its on-call settings
    // are loaded here only to validate them.
    let (config, _) = read_replica_file(&directory.replica_file()).map_err(Failure::config_error)?;
    if arguments.metrics_to.is_none() {
        check_default_metrics_url(&directory, &config, output)?;
    }

    // No write may keep the watcher from starting, because the disk can be full. That includes the output.
    if let Err(error) = announce_watcher(&directory, &config.data_dir) {
        drop(output.warn(format_args!(
            "cannot update {REPORT_FILE} in {}, so the replica may not know whether it has a watcher: {error}",
            config.data_dir.display()
        )));
    }
    let watch_flags = arguments.watch_flags();
    let metrics_url = arguments.metrics_to.unwrap_or_else(|| format!("http://{}", config.http));
    let client = arguments.client.client(std::slice::from_ref(&metrics_url))?.direct();
    // Without a readable profile, the console reports the error, and polling continues.
    let operator_key = Profile::read(&directory.profile()).ok().and_then(|profile| profile.operator_key);
    let access = cluster_access(&directory, operator_key);
    let polling = poll_metrics(&directory, &access, &config.data_dir, &client, &metrics_url);
    drop(super::init::print_how_to_select(&directory, output));

    let shutdown = tokio::spawn(wait_for_shutdown_request());
    let format = if output.format() == OutputFormat::Jsonl { "jsonl" } else { "human" };
    let mut supervisor = Supervisor::new(directory.clone(), format, watch_flags).await?;
    if directory.watch_config().is_some() {
        // The watcher pages even if the replica never starts.
        notify_ready();
    }
    let console = async {
        let started = start_console(&directory, arguments.console_port, output).await;
        notify_ready();
        started
            .inspect_err(|failure| drop(output.warn(format_args!("the console is not available: {failure}"))))
    };
    let result = tokio::select! {
        Err(error) = supervisor.run() => Err(error.into()),
        // Polling never ends, so the console lives until the shutdown.
        _ = async { tokio::join!(console, polling) } => Ok(ExitCode::Done),
        _ = shutdown => Ok(ExitCode::Done),
    };
    supervisor.stop().await?;
    telemetry.shutdown().await;
    result
}

/// Checks that the replica accepts metrics over plain HTTP and without a token, as they are posted without
/// `--metrics-to`. If not, that is an error for polled metrics, and a warning for the watcher's gauges.
fn check_default_metrics_url(
    directory: &TeamDirectory,
    config: &ReplicaConfig,
    output: CliOutput,
) -> Result<(), Failure> {
    let needs_credentials = config.entrance.tls.is_some() || config.entrance.tokens.is_some();
    if !needs_credentials {
        return Ok(());
    }
    if needs_polling(directory) {
        let error = anyhow::anyhow!(
            "the replica has `tls` or `tokens`, so it would refuse the engine's polled metrics"
        );
        return Err(Failure::config_error(error)
            .with_hint("pass its URL as --metrics-to, with --ca and --token-file"));
    }
    // The watcher still pages, but the policies that act on its gauges (the remedies) get no data.
    if directory.watch_config().is_some() {
        drop(output.warn("the replica has `tls` or `tokens`, so its remedies need --metrics-to, with --ca and --token-file"));
    }
    Ok(())
}

impl UpArgs {
    /// Returns the flags that are passed on to `quorate watch`.
    fn watch_flags(&self) -> Vec<OsString> {
        let flags = [
            ("--metrics-to", self.metrics_to.clone().map(OsString::from)),
            ("--ca", self.client.ca.clone().map(OsString::from)),
            ("--token-file", self.client.token_file.clone().map(OsString::from)),
        ];
        let mut arguments = Vec::new();
        for (flag, value) in flags {
            if let Some(value) = value {
                arguments.extend([flag.into(), value]);
            }
        }
        arguments
    }
}

/// Creates an empty report file if the team has a watcher, and removes the file if not. The replica expects a
/// watcher while that file exists, so it also notices one that never starts.
fn announce_watcher(directory: &TeamDirectory, data_dir: &Path) -> io::Result<()> {
    let report = data_dir.join(REPORT_FILE);
    match (directory.watch_config().is_some(), report.exists()) {
        (true, false) => fs::create_dir_all(data_dir).and_then(|()| replace_private_file(&report, b"")),
        (false, true) => fs::remove_file(report),
        (true, true) | (false, false) => Ok(()),
    }
}

fn cluster_access(directory: &TeamDirectory, operator_key: Option<PathBuf>) -> ClusterAccess {
    let operator_key = operator_key.map(|key| directory.path().join(key));
    ClusterAccess { root: Some(directory.profile()), operator_key, ..ClusterAccess::default() }
}

/// Serves the console once the replica answers.
async fn start_console(
    directory: &TeamDirectory,
    port: u16,
    output: CliOutput,
) -> Result<quorate_console::RunningConsole, Failure> {
    let access = cluster_access(directory, Profile::read(&directory.profile())?.operator_key);
    // Wait until a replica serves its policies.
    let mut failures = 0;
    while let Err(error) = access.connect_to_one().await?.fetch_policies().await {
        failures += 1;
        if failures == FAILURES_BEFORE_WARNING {
            output
                .warn(format_args!("the console is waiting for a replica: {error}; see `quorate doctor`"))?;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    remember_root(directory);

    let is_read_only = false;
    let console = console::start(access, port, is_read_only, output).await?;
    let file = directory.console_url();
    replace_private_file(&file, format!("{}\n", console.url).as_bytes()).map_err(Failure::operation_error)?;
    // The address lets its reader sign, so it is kept out of a service's log.
    if io::stdout().is_terminal() {
        output.event(&Printed(&console))?;
    } else {
        output.human_line(format_args!("the console's address is in {}", file.display()))?;
    }
    if let Err(Failure::Told { error, .. }) = watch::check_team_watcher(directory) {
        output.warn(format_args!("no pipeline is checked until you correct watch.toml: {error:#}"))?;
        return Ok(console);
    }
    output.human_line("quorate is ready; its policies need about two minutes to get complete data")?;
    output.human_line(
        "  next: `quorate status` shows what is broken, and `quorate policy list` what quorate can do about it",
    )?;
    Ok(console)
}
