//! `quorate run`: runs one replica until shutdown is requested.
//!
//! The replica's components are assembled elsewhere. Invariant: it exits with code 0 only if it was asked to
//! stop.

use std::path::Path;

use super::brief;
use crate::{
    ExitCode, Failure,
    common::files::read_replica_settings,
    output::{CliOutput, OutputError},
};
use quorate_config::{OnCallSettings, ReplicaConfig, ReplicaFlags};
use quorate_consensus::{HistoryOpenError, journal::JournalOpenError};
use quorate_consensus_io::task::StartError;
use quorate_replica::{
    Participation, Replica, ReplicaError, ReplicaEvent, StoreStartError, hand_over, page_before_start,
};
use quorate_runtime::{
    config_file::ConfigError,
    lifecycle::{listen_for_sighup, notify_ready, wait_for_reload_request, wait_for_shutdown_request},
    telemetry,
};

const LOG_TARGET: &str = "quorate::cli::run";

const EXAMPLES: &str = "\
Examples:
  quorate run --config replicas/r0/replica.toml
  quorate run --config replica.toml --http 127.0.0.1:8200 -o jsonl

Every flag can also be set in the environment or in the configuration file; `quorate config example --replica` \
explains them. Events go to standard output and logs to standard error.";

/// Run one replica
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct RunArgs {
    #[command(flatten)]
    replica: ReplicaFlags,
    /// How long a symptom may go unanswered, or an acting policy may be blind, before it pages [default: 10m]
    #[arg(long, env = "QUORATE_PAGE_AFTER", value_name = "DURATION", value_parser = OnCallSettings::parse_page_after)]
    page_after: Option<quorate_types::Millis>,
    /// Log filter, such as `info` or `quorate=debug`
    #[arg(long, env = "QUORATE_LOG_FILTER", value_name = "FILTER", default_value = "info")]
    log_filter: String,
}

/// Runs the replica.
pub async fn run(arguments: RunArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let mut hangups = listen_for_sighup();
    // `--page-after` changes only a copy of the paging settings, because a reload compares the originals.
    let (config, on_call_in_file) = read_replica_settings(&arguments.replica)
        .map_err(|error| config_failure(error, arguments.replica.config.is_some()))?;
    let mut on_call = on_call_in_file.clone();
    on_call.page_after = arguments.page_after.unwrap_or(on_call_in_file.page_after);
    let participation = match Participation::read(&config) {
        Ok(participation) => Ok(participation),
        // This replica has left the committee, and must still hand over its last epoch's final record to the
        // next one. `refuse_start` does that below, once logging has started.
        Err(left @ ReplicaError::Left { .. }) => Err(left),
        Err(error) => {
            page_before_start(&config, on_call, &error).await;
            return Err(replica_failure(error));
        }
    };
    let telemetry_config = telemetry::TelemetryConfig {
        log_format: config.log,
        log_filter: arguments.log_filter,
        otlp_traces: config.otlp_traces.clone(),
        service_instance: participation.as_ref().map_or_else(|_| "leaver".to_owned(), Participation::name),
    };
    let telemetry = match telemetry::init(&telemetry_config) {
        Ok(telemetry) => telemetry,
        Err(error) => {
            page_before_start(&config, on_call, &error).await;
            return Err(Failure::config_error(error));
        }
    };
    for warning in config.warnings() {
        tracing::warn!(target: LOG_TARGET, "{warning}");
    }

    let mut shutdown = std::pin::pin!(wait_for_shutdown_request());
    let membership = match participation {
        Err(left) => {
            page_before_start(&config, on_call, &left).await;
            return refuse_start(left, &config, shutdown).await;
        }
        Ok(Participation::Member(membership)) => *membership,
        // A root names this replica, but its epoch has not started yet.
        Ok(Participation::Appointed(appointment)) => {
            output.human_line("waiting for this replica's first epoch to start")?;
            notify_ready();
            tokio::select! {
                begun = appointment.wait_for_epoch() => begun.map_err(replica_failure)?,
                () = &mut shutdown => return Ok(ExitCode::Done),
            }
        }
    };
    let mut replica =
        match Replica::start_with_settings(&config, on_call, membership, telemetry.tracer()).await {
            Ok(replica) => replica,
            Err(error) => return refuse_start(error, &config, shutdown).await,
        };
    notify_ready();

    // A reload request only logs which settings need a restart.
    let reloads = async {
        loop {
            wait_for_reload_request(&mut hangups).await;
            log_config_changes(&config, &on_call_in_file, &arguments.replica);
        }
    };
    let printer = event_printer(arguments.replica.config.as_deref(), output);
    let outcome = tokio::select! {
        outcome = replica.forward_events(printer, &mut shutdown) => outcome,
        () = reloads => Ok(None),
    };

    page_for_outcome(&replica, &outcome).await;
    replica.stop().await;
    telemetry.shutdown().await;
    finish(outcome?, &config, output, shutdown).await
}

/// Passes the error that has ended the replica, if any, to its pager.
async fn page_for_outcome(replica: &Replica, outcome: &Result<Option<ReplicaError>, OutputError>) {
    match outcome {
        // A reader that closes the pipe has asked for the exit.
        Ok(None) | Err(OutputError::Closed) => {}
        Ok(Some(error)) => replica.page_for_exit(error).await,
        Err(error @ (OutputError::Failed(_) | OutputError::Unencodable(_))) => {
            replica.page_for_exit(error).await;
        }
    }
}

/// Returns the result for a replica that has run and stopped. One that has left the committee first completes
/// its handover.
async fn finish(
    exit_error: Option<ReplicaError>,
    config: &ReplicaConfig,
    output: CliOutput,
    shutdown: impl Future<Output = ()>,
) -> Result<ExitCode, Failure> {
    match exit_error {
        None => Ok(ExitCode::Done),
        // The owners removed this replica, so this is a normal exit.
        Some(left @ ReplicaError::Left { .. }) => {
            output.human_line(left)?;
            tokio::select! {
                done = hand_over(config) => done.map_err(replica_failure)?,
                () = shutdown => {}
            }
            Ok(ExitCode::Done)
        }
        Some(error) => Err(replica_failure(error)),
    }
}

/// Returns the function that prints each event of the replica that has the file `config`.
fn event_printer(
    config: Option<&Path>,
    output: CliOutput,
) -> impl Fn(ReplicaEvent) -> Result<(), OutputError> {
    let is_brief = brief::is_wanted(config, output);
    move |event| {
        if is_brief && brief::is_routine_for_replica(&event) {
            return Ok(());
        }
        output.timestamped_event(&event)
    }
}

/// Returns the failure for a replica that could not start. If the replica has left the committee, this first
/// completes its handover to the next committee. A shutdown request during the handover is a normal exit.
async fn refuse_start(
    error: ReplicaError,
    config: &ReplicaConfig,
    shutdown: impl Future<Output = ()>,
) -> Result<ExitCode, Failure> {
    if matches!(error, ReplicaError::Left { .. }) {
        notify_ready();
        tokio::select! {
            done = hand_over(config) => done.map_err(replica_failure)?,
            () = shutdown => return Ok(ExitCode::Done),
        }
    }
    Err(replica_failure(error))
}

/// Resolves a replica's configuration from flags, environment variables and the configuration file.
pub(crate) fn resolve_config(flags: ReplicaFlags) -> Result<ReplicaConfig, Failure> {
    let has_file = flags.config.is_some();
    ReplicaConfig::resolve(flags).map_err(|error| config_failure(error, has_file))
}

fn config_failure(error: ConfigError, has_file: bool) -> Failure {
    let failure = Failure::config_error(error);
    if has_file {
        failure
    } else {
        failure.with_hint("give --config FILE; `quorate config example --replica` prints one")
    }
}

/// Rereads the configuration and logs the changed settings that need a restart. `running` and `on_call` are
/// the replica's and the paging settings as they were read at startup.
fn log_config_changes(running: &ReplicaConfig, on_call: &OnCallSettings, flags: &ReplicaFlags) {
    let changed_keys = read_replica_settings(flags).map(|(now, on_call_now)| {
        let mut keys = running.changed_keys(&now);
        keys.extend(on_call.changed_keys(&on_call_now));
        keys
    });
    match changed_keys {
        Ok(keys) if keys.is_empty() => {}
        Ok(keys) => tracing::warn!(
            target: LOG_TARGET, "restart this replica to apply the changed settings: {}", keys.join(", ")
        ),
        Err(error) => {
            tracing::error!(
                target: LOG_TARGET, "the changed configuration would be refused at a restart: {error}"
            );
        }
    }
}

/// Converts a replica's error into a failure, with the matching exit code and a hint on how to recover.
pub(crate) fn replica_failure(error: ReplicaError) -> Failure {
    match &error {
        ReplicaError::Config(_)
        | ReplicaError::Unreadable { .. }
        | ReplicaError::Genesis { .. }
        | ReplicaError::Incomplete { .. }
        | ReplicaError::Entrance(_)
        | ReplicaError::Key(_) => Failure::config_error(error),
        ReplicaError::Root { .. }
        | ReplicaError::WrongGenesis { .. }
        | ReplicaError::NotAReplica { .. }
        | ReplicaError::Left { .. }
        | ReplicaError::NotYet
        | ReplicaError::NotClosed { .. }
        | ReplicaError::Ending { .. } => Failure::refusal_error(error),
        ReplicaError::Start(StartError::Journal {
            error: HistoryOpenError::Journal(JournalOpenError::Disk(_)),
            ..
        })
        | ReplicaError::Journal(_) => Failure::operation_error(error).with_hint(
            "free disk space or repair the disk, then restart; a restart is safe, because no message \
                 that this replica sent depends on the failed write",
        ),
        // The journal was not read, so the advice on lost journals does not apply.
        ReplicaError::Start(StartError::Folder(_)) => Failure::refusal_error(error),
        ReplicaError::Start(_) => Failure::refusal_error(error).with_hint(
            "leave the journal directory unchanged and investigate the cause; a replica without its \
             journal cannot sign until its key is replaced (docs/recovery.md)",
        ),
        ReplicaError::JournalMissing { .. } => Failure::refusal_error(error).with_hint(
            "restore the newest journal, or correct data_dir; without that journal this key must not \
             sign again and has to be replaced (docs/recovery.md)",
        ),
        ReplicaError::Store(StoreStartError::Url(_)) => Failure::config_error(error)
            .with_hint("correct database_url, or the file that database_url_file names; in a password, write #, / and ? as %23, %2F and %3F"),
        ReplicaError::Store(StoreStartError::Refused(_)) => Failure::refusal_error(error),
        ReplicaError::Store(StoreStartError::JournalLost { .. }) => Failure::refusal_error(error).with_hint(
            "restore the newest journal directory if you have it; otherwise this key must not sign \
                 again and has to be replaced (docs/recovery.md). If the replica is connected to the wrong \
                 database, give it an empty database, which it fills from its journal",
        ),
        ReplicaError::Random(_)
        | ReplicaError::Links(_)
        | ReplicaError::Listen(_)
        | ReplicaError::Snapshot { .. }
        | ReplicaError::TaskEnded(_) => Failure::operation_error(error),
    }
}
