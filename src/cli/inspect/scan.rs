//! `quorate scan`: reads an engine's own records, and lists the pipelines that are broken.
//!
//! It needs no directory, keys or database. Invariant: it writes nothing to the engine.

use std::{
    cell::Cell,
    io::{IsTerminal as _, stderr},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::anyhow;
use tokio::time::Instant;

use crate::{
    ExitCode, Failure,
    common::{
        engine::{EngineLoginArgs, EngineSourceArgs, access_failure},
        report::{parse_report_path, write_report},
        time::{TypedTime, parse_time},
    },
    output::{CliOutput, OutputFormat, print_error},
};
use quorate_engines::{
    RequestError,
    reader::{EngineType, Purpose},
};
use quorate_pipelines::Status;
use quorate_runtime::{clock::wall_clock, http::client::HttpError};
use quorate_watch::{Depth, Fleet, Progress, Report, Stage, WatchFile};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate scan --engine airflow --url https://airflow.example --user viewer --password-file password
      list what is broken now, worst first
  quorate scan --engine airflow --url https://airflow.example --user viewer --password-file password \\
      --since 30d --html pipelines.html
      also estimate last month's warnings and pages, and write a page with each pipeline's recent runs
  quorate scan --engine kubernetes --namespace data
      the same for the CronJobs in one namespace

It needs only a login that may read, and changes nothing. docs/scan.md explains the verdicts.

Exit codes: 0 nothing is wrong, 1 the engine could not be read, 2 usage error, 3 something is wrong or unknown, \
4 the login was refused, 78 a file is invalid.";

/// The shortest time between two lines of progress on a terminal.
const TERMINAL_PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The shortest time between two lines of progress in a log.
const LOG_PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// List the broken pipelines in an engine, from its own records
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct ScanArgs {
    /// The engine to read
    #[arg(long, value_name = "NAME")]
    engine: EngineType,
    /// Also estimate the warnings and pages since this time, such as 30d or 2026-03-01
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<TypedTime>,
    /// Write one self-contained web page with each pipeline's recent runs
    #[arg(long, value_name = "FILE", value_parser = parse_report_path)]
    html: Option<PathBuf>,
    /// TOML file with deadlines and other settings for pipelines [default: only their tags]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    source: EngineSourceArgs,
}

/// Reads the engine, and prints a verdict for each pipeline. The result is degraded if any is not well.
pub(crate) async fn run(arguments: ScanArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let since = arguments.since.as_ref().map(|since| since.at);
    if since.is_some_and(|since| since > wall_clock()) {
        return Err(Failure::usage_error(anyhow!("--since is in the future")));
    }
    let file = arguments.config.as_deref().map(WatchFile::read).transpose().map_err(Failure::config_error)?;
    let overrides = file.map(|file| file.overrides);
    let connector = arguments.source.to_source(arguments.engine)?.open().map_err(access_failure)?;
    let url = connector.url();
    let failure = |error| read_failure(error, arguments.engine, &arguments.source.login);
    let (reader, product) = connector.connect(Purpose::Scan).await.map_err(failure)?;

    // Read only as much history as the requested output needs.
    let depth = match (since, &arguments.html) {
        (Some(since), _) => Depth::Since(since),
        (None, Some(_)) => Depth::RecentRuns,
        (None, None) => Depth::Problems,
    };
    output.beside_document().human_line(format_args!("reading {product} at {url}"))?;
    let progress = progress_printer(output);
    let read = Fleet::read(reader, overrides.unwrap_or_default(), depth, &progress).await;
    let mut fleet = read.map_err(failure)?;
    fleet.find_causes(&progress).await;
    fleet.count_unscheduled().await;

    let report = Report::new(&fleet, since);
    for note in report.ineffective_settings() {
        output.beside_document().warn(note)?;
    }
    // The page is written first, in case the reader of the output exits early. An error in writing it is
    // returned last, so that the report is still printed.
    let written = arguments
        .html
        .as_deref()
        .map(|path| write_report(path, &format!("Pipelines at {url}"), &report.to_html()));
    output.human_line(&report)?;
    report.engine_problems.iter().try_for_each(|problem| output.record(problem))?;
    report.pipelines.iter().try_for_each(|pipeline| output.record(pipeline))?;
    output.record(&report.summary)?;
    written.transpose()?;
    Ok(if report.summary.status == Status::Well { ExitCode::Done } else { ExitCode::Degraded })
}

/// Prints the problems of each engine in a watcher's file.
pub(crate) async fn print_engines(path: &Path, output: CliOutput) -> Result<(), Failure> {
    let file = WatchFile::read(path).map_err(Failure::config_error)?;
    for engine in &file.engines {
        let connector = engine.source.open().map_err(access_failure)?;
        let (reader, product) = connector.connect(Purpose::Scan).await.map_err(Failure::operation_error)?;
        output.human_line(format_args!("reading {product} at {}", connector.url()))?;
        let progress = progress_printer(output);
        let overrides = file.overrides.iter().map(|table| engine.name.localize(table)).collect();
        let read = Fleet::read(reader, overrides, Depth::Problems, &progress).await;
        let mut fleet = read.map_err(Failure::operation_error)?;
        fleet.find_causes(&progress).await;
        fleet.count_unscheduled().await;
        output.human_line(format_args!("{}\n", Report::new(&fleet, None)))?;
    }
    Ok(())
}

/// Returns whether the first engine of a watcher's file lists no pipeline, or does not let this login list
/// them. Any other error proves nothing, and gives `false`.
pub(crate) async fn offers_no_pipelines(path: &Path) -> bool {
    let Ok(file) = WatchFile::read(path) else { return false };
    let Some(engine) = file.engines.first() else { return false };
    let Ok(connector) = engine.source.open() else { return false };
    let list = async {
        let (reader, _) = connector.connect(Purpose::Scan).await?;
        reader.list(wall_clock()).await
    };
    match list.await {
        Ok(listing) => listing.pipelines.is_empty(),
        // A login that may not list them gets "forbidden" or "not found".
        Err(error) => error.status().is_some_and(|status| matches!(status.as_u16(), 403 | 404)),
    }
}

/// Returns a callback that prints a line of progress to standard error, at most once per interval.
fn progress_printer(output: CliOutput) -> impl Fn(Progress) {
    let interval = if stderr().is_terminal() { TERMINAL_PROGRESS_INTERVAL } else { LOG_PROGRESS_INTERVAL };
    let printed_at = Cell::new(Instant::now());
    move |Progress { stage, done, total }| {
        if output.format() == OutputFormat::Human && printed_at.get().elapsed() >= interval {
            printed_at.set(Instant::now());
            let what = match stage {
                Stage::NewestRuns => "the newest runs",
                Stage::Histories => "the histories",
                Stage::Causes => "the causes",
            };
            print_error(format_args!("still reading {what}: {done} of {total} pipelines so far"));
        }
    }
}

/// Converts an error from the engine into a failure, with a hint at the flag that is probably wrong.
fn read_failure(error: RequestError, engine: EngineType, login: &EngineLoginArgs) -> Failure {
    if error.is_denied() {
        let hint = if engine.is_in_cluster() {
            format!("check that the account {}, or pass a --namespace in which it may", engine.permission())
        } else if login.secret_file().is_some() {
            format!(
                "check the login, and that it {}; a proxy's own credentials go in --header-file",
                engine.permission()
            )
        } else {
            "pass --user with --password-file, or --engine-token-file".to_owned()
        };
        return Failure::refusal_error(error).with_hint(hint);
    }
    let wrong_url =
        || format!("check that the address is {}; a sign-on proxy needs --header-file", engine.address());
    let hint = match &error {
        RequestError::Http(HttpError::Untrusted { .. }) => {
            "pass the CA that signed its certificate with --engine-ca".to_owned()
        }
        RequestError::Http(_) => {
            format!("check that the address is {}, and that {} is running", engine.address(), engine.server())
        }
        // These three responses suggest that something other than the engine's API is at that address.
        RequestError::Refused { is_from_api: false, status, .. } if !status.is_server_error() => wrong_url(),
        RequestError::Refused { status, .. } if status.is_redirection() => wrong_url(),
        RequestError::Malformed { .. } => wrong_url(),
        RequestError::Secret(_)
        | RequestError::Credentials(_)
        | RequestError::Header(_)
        | RequestError::Refused { .. }
        | RequestError::LoginRefused { .. }
        | RequestError::OldAirflow { .. }
        | RequestError::ListChanged
        | RequestError::TooManyPages(_)
        | RequestError::TooManyEntries { .. }
        | RequestError::TooManyManualRuns(_)
        | RequestError::UnknownSchedule(_)
        | RequestError::RunsDeleted => return Failure::operation_error(error),
    };
    Failure::operation_error(error).with_hint(hint)
}
