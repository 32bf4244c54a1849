//! `quorate config`: checks a configuration file without starting anything, and prints annotated examples.
//!
//! It changes nothing. Invariant: a file that passes this check is accepted by the service that uses it.
//! Problems specific to this machine are only warnings, because files are often checked on a different
//! machine from the one that uses them.

use serde::Serialize;
use std::{
    fmt,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use crate::{
    ExitCode, Failure,
    common::{files::read_replica_file, runtime},
    operate::policy::series::{self, PolicyCheckArgs},
    output::CliOutput,
};
use quorate_agent::config::{AGENT_EXAMPLE, AgentFile, ConfiguredTargets};
use quorate_api::listener::ApiListener;
use quorate_config::{POLICY_EXAMPLE, REPLICA_EXAMPLE, ValidatedFile, check_file, coverage::CoverageReport};
use quorate_runtime::{causes::error_chain, telemetry};
use quorate_watch::{DEFAULT_WATCH_ADDRESS, WATCH_EXAMPLE, WatchFile, check_names, check_queries};

/// Check a configuration file, or print an example
#[derive(Debug, clap::Args)]
pub struct ConfigArgs {
    #[command(subcommand)]
    action: ConfigSubcommand,
}

#[derive(Debug, clap::Subcommand)]
enum ConfigSubcommand {
    /// Check a policy file, a replica file or an agent's file, without starting anything
    #[command(hide = true)]
    Check {
        /// The configuration file to check
        file: PathBuf,
        /// Exit with 78 if there is a warning: the file is empty, or a service would refuse it on this
        /// machine
        #[arg(long)]
        strict: bool,
    },
    /// Print an example with every key, its default and the reason for it
    Example(ConfigExampleArgs),
}

#[derive(Debug, clap::Args)]
#[group(multiple = false)]
struct ConfigExampleArgs {
    /// Print a policy file: a cluster's timing settings, targets and policies (the default)
    #[arg(long)]
    policy: bool,
    /// Print a replica file: the keys and addresses of one replica
    #[arg(long)]
    replica: bool,
    /// Print an agent file: engines and their targets
    #[arg(long)]
    agent: bool,
    /// Print a watcher's file: engines, destinations, routes and deadlines
    #[arg(long)]
    watch: bool,
}

/// Runs `quorate config`.
///
/// # Errors
/// Returns a [`Failure`] with the configuration exit code if the file is invalid.
pub fn run(arguments: &ConfigArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match &arguments.action {
        ConfigSubcommand::Check { file, strict } => {
            let has_warnings = check_offline(file, output)?;
            return exit_code(file, has_warnings && *strict);
        }
        ConfigSubcommand::Example(ConfigExampleArgs { agent: true, .. }) => output.document(AGENT_EXAMPLE)?,
        ConfigSubcommand::Example(ConfigExampleArgs { watch: true, .. }) => output.document(WATCH_EXAMPLE)?,
        ConfigSubcommand::Example(ConfigExampleArgs { replica: true, .. }) => {
            output.document(REPLICA_EXAMPLE)?;
        }
        ConfigSubcommand::Example(ConfigExampleArgs { replica: false, .. }) => {
            output.document(POLICY_EXAMPLE)?;
        }
    }
    Ok(ExitCode::Done)
}

/// Check a policy file against the cluster's series, or a service's file
#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    policy: PolicyCheckArgs,
    /// Exit with 78 if there is a warning
    #[arg(long)]
    strict: bool,
}

/// Runs `quorate check`. Unlike `config check`, it compares a watcher's file with its engines, and a policy
/// file with the cluster's series.
pub(crate) fn check(CheckArgs { policy, strict }: CheckArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let file = policy.file.clone();
    if WatchFile::is_watch_file(&file) {
        let asks_engines = true;
        let has_warnings = print_report(&check_watch_file(&file, asks_engines)?, output)?;
        return exit_code(&file, has_warnings && strict);
    }
    // `check_file` handles only policy files and replicas' files.
    let is_policy = !AgentFile::is_config_file(&file)
        && matches!(check_file(&file).map_err(Failure::config_error)?, ValidatedFile::Policy(_));
    let has_warnings = if is_policy {
        runtime::run_async(series::run(policy, output))?
    } else {
        check_offline(&file, output)?
    };
    exit_code(&file, has_warnings && strict)
}

/// Checks any kind of configuration file without the network, and prints the result. Returns whether it has
/// warnings.
fn check_offline(file: &Path, output: CliOutput) -> Result<bool, Failure> {
    let report = if WatchFile::is_watch_file(file) {
        let asks_engines = false;
        check_watch_file(file, asks_engines)?
    } else if AgentFile::is_config_file(file) {
        check_agent_config(file)?
    } else {
        check_config_file(file)?
    };
    print_report(&report, output)
}

/// Returns whether the report has warnings.
fn print_report(report: &ConfigCheckReport, output: CliOutput) -> Result<bool, Failure> {
    output.event(report)?;
    Ok(!report.warnings.is_empty())
}

fn exit_code(file: &Path, fails_strictly: bool) -> Result<ExitCode, Failure> {
    if fails_strictly {
        let error = anyhow::anyhow!("{} has warnings, which --strict treats as errors", file.display());
        return Err(Failure::config_error(error));
    }
    Ok(ExitCode::Done)
}

/// Checks a policy file or a replica's file, offline.
fn check_config_file(path: &Path) -> Result<ConfigCheckReport, Failure> {
    let policy = match check_file(path).map_err(Failure::config_error)? {
        ValidatedFile::Policy(policy) => policy,
        ValidatedFile::Replica => return Ok(check_replica_config(path)),
    };
    let targets = policy.targets().count();
    let policies = policy.placeholder_genesis().declarations().count();
    let mut coverage = CoverageReport::from_genesis(policy.placeholder_genesis(), None);
    let mut notes = policy.advisory_notes();
    notes.extend(coverage.take_note(policy.placeholder_genesis()));
    let mut warnings = coverage.warnings;
    warnings.extend(policy.conflict_warnings());
    if targets == 0 && policies == 0 {
        warnings.push(
            "the file has no targets and no policies; `quorate config example` prints an example file"
                .to_owned(),
        );
    }
    Ok(ConfigCheckReport { targets, policies, ..ConfigCheckReport::new(path, "policy", notes, warnings) })
}

fn check_agent_config(path: &Path) -> Result<ConfigCheckReport, Failure> {
    let file = AgentFile::read(path).map_err(Failure::config_error)?;
    let error = runtime::run_async(async { Ok(ConfiguredTargets::open(&file, Path::new("")).err()) })?;
    let warning = error.map(|error| {
        format!("`quorate agent run` would refuse this file on this machine: {}", error.message())
    });
    Ok(ConfigCheckReport::new(path, "agent", Vec::new(), Vec::from_iter(warning)))
}

/// Checks a watcher's file. If it `asks_engines`, it also runs the file's Prometheus queries, and looks for
/// pipeline names in the file that no engine has.
fn check_watch_file(path: &Path, asks_engines: bool) -> Result<ConfigCheckReport, Failure> {
    let file = WatchFile::read(path).map_err(Failure::config_error)?;
    file.check_delivery().map_err(Failure::config_error)?;

    let mut notes = Vec::new();
    let mut warnings = Vec::new();
    warnings.extend(delivery_warning(&file));
    if file.engines.is_empty() && file.prometheus.is_none() {
        notes.push(
            "it has no [[engine]], so its names were not checked; `quorate scan --config` does that"
                .to_owned(),
        );
    }
    runtime::run_async(async {
        let listener = ApiListener::open(&file.listener, file.http.unwrap_or(DEFAULT_WATCH_ADDRESS));
        warnings.extend(listener.err().map(|error| watcher_refusal(&error)));
        warnings.extend(engine_warnings(&file, asks_engines).await);
        if let Some(settings) = &file.prometheus {
            match settings.open() {
                Err(error) => warnings.push(watcher_refusal(&error)),
                Ok(client) if asks_engines => {
                    let (results, failures) = check_queries(settings, &client).await;
                    notes.extend(results);
                    warnings.extend(failures);
                }
                Ok(_) => {}
            }
        }
        Ok(())
    })?;
    Ok(ConfigCheckReport::new(path, "watcher", notes, warnings))
}

/// Returns a warning if the watcher's destinations are unusable, or if it needs one and has none.
fn delivery_warning(file: &WatchFile) -> Option<String> {
    let delivery = match file.read_delivery() {
        Ok(delivery) => delivery,
        Err(error) => return Some(watcher_refusal(&error)),
    };
    // Without an engine there are no pipelines to page for, so no destination is needed.
    let lacks_destination = !file.engines.is_empty() && !delivery.has_destinations();
    lacks_destination
        .then(|| "it has no destination, so a page reaches nobody without --webhook-url-file".to_owned())
}

/// Returns a warning for each engine whose login is unusable. If there is none and it `asks_engines`, the
/// warnings are about names that match no pipeline.
async fn engine_warnings(file: &WatchFile, asks_engines: bool) -> Vec<String> {
    let login_errors = file.engines.iter().filter_map(|engine| engine.source.open().err());
    let mut warnings = Vec::from_iter(login_errors.map(|error| watcher_refusal(&error)));
    if warnings.is_empty() && asks_engines {
        warnings.extend(check_names(file).await);
    }
    warnings
}

/// Returns the warning for an error with which `quorate watch` would not start.
fn watcher_refusal(error: &(dyn std::error::Error + 'static)) -> String {
    format!("`quorate watch` would refuse this file on this machine: {}", error_chain(error))
}

/// Returns the problems that a valid replica file has on this machine. It opens neither the journal nor a
/// connection.
fn check_replica_config(path: &Path) -> ConfigCheckReport {
    let refused = |error: &(dyn std::error::Error + 'static)| {
        format!("`quorate run` would refuse this file on this machine: {}", error_chain(error))
    };
    let config = match read_replica_file(path) {
        Ok((config, _)) => config,
        Err(error) => return ConfigCheckReport::new(path, "replica", Vec::new(), vec![refused(&error)]),
    };
    let mut warnings = config.warnings();
    if addresses_conflict(config.listen, config.http) {
        let port = config.http.port();
        warnings.push(format!(
            "`quorate run` would refuse this file: `listen` and `http` both use port {port}; change one of them"
        ));
    }
    warnings.extend(quorate_replica::preflight(&config).iter().map(|error| refused(error)));
    if let Some(url) = &config.otlp_traces
        && let Err(error) = telemetry::check_collector(url)
    {
        warnings.push(refused(&error));
    }
    // Opening the listener checks its certificate and tokens, and needs a runtime.
    let opened = runtime::run_async(async {
        ApiListener::open(&config.entrance, config.http)
            .map(|_| ExitCode::Done)
            .map_err(Failure::config_error)
    });
    if let Err(Failure::Told { error, .. }) = opened {
        warnings.push(refused(error.as_ref()));
    }

    let mut notes = Vec::new();
    if let Some(address) = quorate_replica::database_address(&config) {
        // Only a missing CA file fails `--strict`. The other messages are about settings that hosting
        // providers put in their URLs, and the replica starts with those.
        if address.lacks_ca_file {
            warnings.extend(address.warnings);
        } else {
            notes = address.warnings;
        }
    }
    ConfigCheckReport::new(path, "replica", notes, warnings)
}

/// Returns whether two listeners would compete for the same port. Port 0 selects any free port.
fn addresses_conflict(one: SocketAddr, other: SocketAddr) -> bool {
    let includes =
        |all: SocketAddr, single: SocketAddr| all.ip().is_unspecified() && all.is_ipv4() == single.is_ipv4();
    let overlap = one.ip() == other.ip() || includes(one, other) || includes(other, one);
    overlap && one.port() == other.port() && one.port() != 0
}

/// The result of checking a valid configuration file.
#[derive(Debug, Serialize)]
struct ConfigCheckReport {
    file: String,
    kind: &'static str,
    targets: usize,
    policies: usize,
    /// The informational notes about the file, followed by its warnings.
    notes: Vec<String>,
    warnings: Vec<String>,
}

impl ConfigCheckReport {
    fn new(path: &Path, kind: &'static str, mut notes: Vec<String>, warnings: Vec<String>) -> Self {
        notes.extend_from_slice(&warnings);
        Self { file: path.display().to_string(), kind, targets: 0, policies: 0, notes, warnings }
    }
}

impl fmt::Display for ConfigCheckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, kind, targets, policies, notes, warnings } = self;
        write!(f, "{file}: valid {kind} file")?;
        if *kind == "policy" {
            write!(f, "; targets: {targets}, policies: {policies}")?;
        }
        // `notes` has all messages, including the warnings.
        for note in notes {
            write!(f, "\n  {}: {note}", if warnings.contains(note) { "warning" } else { "note" })?;
        }
        Ok(())
    }
}
