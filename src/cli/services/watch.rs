//! `quorate watch`: keeps the verdicts of `quorate scan` current, and pages for the pipelines that are broken.
//!
//! This module only passes the flags and the file to the watcher. Invariant: it exits with code 0 only after a shutdown request.

use std::{
    net::{SocketAddr, TcpListener},
    path::PathBuf,
};

use anyhow::anyhow;

use crate::{
    ClientFlags, ExitCode, Failure,
    common::{
        engine::{EngineSourceArgs, access_failure},
        files::read_replica_file,
    },
    output::CliOutput,
};
use quorate_api::{
    listener::{ListenerConfig, ListenerFlags},
    watcher::REPORT_FILE,
};
use quorate_config::ReplicaConfig;
use quorate_engines::reader::EngineType;
use quorate_runtime::{
    lifecycle::{notify_ready, wait_for_shutdown_request},
    telemetry::{self, TelemetryConfig},
};
use quorate_team::TeamDirectory;
use quorate_watch::{
    ClusterLinks, DEFAULT_WATCH_ADDRESS, EngineName, EngineSettings, MetricsTarget, ReplicaAddress,
    StartError, WatchFile, WatchSettings, Watcher,
};

/// The port of a replica that `quorate init --engine` has created without `--base-port`.
const DEFAULT_TEAM_HTTP_PORT: u16 = 7102;

const HELP_EXAMPLES: &str = "\
Examples:
  quorate watch --engine airflow --url https://airflow.example --user viewer --password-file password \\
      --webhook-url-file slack.url
  quorate config example --watch > watch.toml
  quorate watch --config watch.toml
      several engines, PagerDuty or Alertmanager, routes and deadlines

It reads the engine every 30 s with a login that may only read, and changes nothing. `quorate status`, `why`, `silence` \
and `test-page` work against it. docs/watch.md is the guide.

Exit codes: 0 shut down on request, 1 its state or its address is in use, 2 usage error, 78 a file is invalid. An engine \
that cannot be read causes a page, and no exit.";

/// Page for each broken pipeline in an engine, with a read-only login
#[derive(Debug, Default, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct WatchArgs {
    /// The engine to watch
    #[arg(long, value_name = "NAME", required_unless_present = "config")]
    engine: Option<EngineType>,
    /// File with the URL of a Slack-compatible webhook, which gets the pages and warnings
    #[arg(long, value_name = "FILE")]
    webhook_url_file: Option<PathBuf>,
    /// TOML file with engines, destinations, routes and deadlines; flags override its settings
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory for the open incidents and silences [default: ~/.local/state/quorate/watch]
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Address on which to serve the page, the API and /metrics [default: 127.0.0.1:7400]
    #[arg(long, value_name = "ADDRESS")]
    http: Option<SocketAddr>,
    /// Also post the gauges to this replica or relay; --ca and --token-file apply to it
    #[arg(long, value_name = "URL")]
    metrics_to: Option<String>,
    /// The file of a replica on this machine; the watcher pages its destinations, and it does not page for the same causes
    #[arg(long, value_name = "FILE")]
    beside: Option<PathBuf>,
    #[command(flatten)]
    listener: ListenerFlags,
    #[command(flatten)]
    source: EngineSourceArgs,
    #[command(flatten)]
    reach: ClientFlags,
}

/// Runs the watcher until shutdown is requested.
pub(crate) async fn run(arguments: WatchArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let settings = arguments.into_settings()?;
    if settings.prometheus.is_some() && settings.cluster.metrics_to.is_none() {
        return Err(Failure::config_error(anyhow!(
            "the file has queries, but no place to post their gauges"
        ))
        .with_hint("set `metrics_to` to the URL of a replica or a relay"));
    }
    if let Some(data_dir) = settings.cluster.report_file.as_ref().and_then(|file| file.parent()) {
        // If this fails, the watcher reports that it cannot write its report.
        drop(std::fs::create_dir_all(data_dir));
    }
    // Only a watcher under `quorate up` writes a report for a replica.
    let runs_beside_replica = settings.cluster.report_file.is_some();
    if runs_beside_replica && settings.delivery.has_heartbeat() {
        drop(output.warn(
            "the watcher's heartbeat continues while the replica's pages fail; move `heartbeat_url_file` to the \
             replica's file, where it covers both",
        ));
    }
    let config = TelemetryConfig { service_instance: "watch".to_owned(), ..TelemetryConfig::default() };
    let telemetry = telemetry::init(&config).map_err(Failure::usage_error)?;
    let watcher = Watcher::start(settings).await.map_err(start_failure)?;
    // A closed terminal must not stop the pages.
    drop(output.human_line(format_args!("watching, and listening on {}", watcher.url())));
    if !watcher.has_destinations() {
        drop(output.warn(
            "no destination is set, so a page reaches nobody; set a webhook, as docs/watch.md describes",
        ));
    }
    notify_ready();
    let result = watcher.run(wait_for_shutdown_request()).await;
    telemetry.shutdown().await;
    result.map(|()| ExitCode::Done).map_err(start_failure)
}

/// Reads the files and variables that a team's watcher reads at its start, if the team has one. The flags of
/// `quorate up` are unknown here, so queries without `metrics_to` pass.
pub(crate) fn check_team_watcher(team: &TeamDirectory) -> Result<(), Failure> {
    let Some(config) = team.watch_config() else { return Ok(()) };
    let arguments = WatchArgs {
        config: Some(config),
        state_dir: Some(team.watch_state()),
        beside: Some(team.replica_file()),
        ..WatchArgs::default()
    };
    arguments.into_settings()?.check().map_err(start_failure)
}

fn start_failure(error: StartError) -> Failure {
    match error {
        StartError::InUse(_) | StartError::Listen(_) => Failure::operation_error(error),
        StartError::Engine { .. }
        | StartError::Prometheus(_)
        | StartError::StateDirectory { .. }
        | StartError::Listener(_) => Failure::config_error(error),
    }
}

pub(crate) fn default_state_dir() -> Option<PathBuf> {
    Some(quorate_client::user_directory("XDG_STATE_HOME", ".local/state")?.join("watch"))
}

impl WatchArgs {
    /// Combines the flags with the configuration file. Flags take precedence.
    fn into_settings(self) -> Result<WatchSettings, Failure> {
        let file = self.config.as_deref().map(WatchFile::read).transpose().map_err(Failure::config_error)?;
        let mut file = file.unwrap_or_default();
        let engines = self.choose_engines(&file)?;
        if let Some(path) = &self.webhook_url_file {
            file.webhook_url_file = Some(std::path::absolute(path).map_err(Failure::usage_error)?);
        }
        let mut delivery = file.read_delivery().map_err(Failure::config_error)?;
        let mut default_address = DEFAULT_WATCH_ADDRESS;
        // Under `quorate up`, the watcher also pages the replica's destinations.
        let mut beside = None;
        if let Some(path) = &self.beside {
            let (config, on_call) = read_replica_file(path).map_err(Failure::config_error)?;
            delivery.extend(on_call.delivery);
            let has_own_address = self.http.or(file.http).is_some();
            if !has_own_address && !may_take_default_address(&config) {
                default_address.set_port(0); // The system chooses a free port.
            }
            beside = Some(config);
        }
        let cluster = self.link_to_cluster(&file, beside.as_ref())?;

        let state_dir = self.state_dir.or(file.state_dir).or_else(default_state_dir);
        let state_dir = state_dir.ok_or_else(|| {
            Failure::usage_error(anyhow!("there is no home directory, so pass --state-dir"))
        })?;
        let listener = ListenerConfig {
            tls: self.listener.tls_files().or(file.listener.tls),
            tokens: self.listener.tokens.or(file.listener.tokens),
        };
        let http = self.http.or(file.http).unwrap_or(default_address);
        Ok(WatchSettings {
            engines,
            overrides: file.overrides,
            prometheus: file.prometheus,
            delivery,
            state_dir,
            http,
            listener,
            cluster,
        })
    }

    /// Returns where the watcher posts its gauges, and which replica it queries. `quorate up` passes its
    /// replica's file as `--beside`. Both then default to that replica, and the watcher writes a report into
    /// its data directory.
    fn link_to_cluster(
        &self,
        file: &WatchFile,
        beside: Option<&ReplicaConfig>,
    ) -> Result<ClusterLinks, Failure> {
        let mut metrics_to = self.metrics_to.clone().or(file.metrics_to.clone());
        let mut replica = file.replica.clone();
        let mut report_file = None;
        if let Some(config) = beside {
            replica = replica.or_else(|| local_replica_url(config, metrics_to.as_deref()));
            metrics_to = metrics_to.or(replica.clone());
            report_file = Some(config.data_dir.join(REPORT_FILE));
        }
        let reach =
            self.reach.clone().with_defaults(file.metrics_ca_file.clone(), file.metrics_token_file.clone());
        let connect = |url: &String| {
            let client = reach.client(std::slice::from_ref(url))?;
            // A team's own replica or relay is reached without a proxy.
            Ok::<_, Failure>(if self.beside.is_some() { client.direct() } else { client })
        };
        let mut links = ClusterLinks { report_file, ..ClusterLinks::default() };
        if let Some(url) = metrics_to {
            let source = file.source_or_default().to_string();
            links.metrics_to = Some(MetricsTarget { client: connect(&url)?, url, source });
        }
        if let Some(url) = replica {
            links.replica = Some(ReplicaAddress { client: connect(&url)?, url });
        }
        Ok(links)
    }

    /// Returns the engines to watch, from either the flags or the file, but never from both. The list may be
    /// empty only if the file has Prometheus queries.
    fn choose_engines(&self, file: &WatchFile) -> Result<Vec<EngineSettings>, Failure> {
        let file_has_no_engines = file.engines.is_empty();
        match (self.engine, file_has_no_engines) {
            (Some(engine), true) => {
                let source = self.source.to_source(engine)?;
                // Open the source once here, so that an error's hint names the flags.
                source.open().map_err(access_failure)?;
                Ok(vec![EngineSettings { name: EngineName::of_type(engine), source }])
            }
            (None, _) if self.source.has_flags() => {
                Err(Failure::usage_error(anyhow!("the flags for an engine's connection need --engine"))
                    .with_hint("for an engine in the file, set the keys of its [[engine]] table"))
            }
            (None, false) => Ok(file.engines.clone()),
            (Some(_), false) => {
                Err(Failure::usage_error(anyhow!("both --engine and the file name an engine"))
                    .with_hint("remove the flags, and add an [[engine]] table for each engine"))
            }
            // A watcher may only run Prometheus queries.
            (None, true) if file.prometheus.is_some() => Ok(Vec::new()),
            (None, true) => {
                Err(Failure::config_error(anyhow!("the file has no [[engine]] or [[query]] table"))
                    .with_hint("add one, or pass --engine and --url"))
            }
        }
    }
}

/// Returns whether the watcher beside this replica may listen where a watcher does by default.
///
/// Commands find a team's watcher at its last address. If two teams on one machine took turns at the same
/// address, one's commands could reach the other's watcher. So only the team with the default ports may.
fn may_take_default_address(replica: &ReplicaConfig) -> bool {
    replica.http.port() == DEFAULT_TEAM_HTTP_PORT && TcpListener::bind(DEFAULT_WATCH_ADDRESS).is_ok()
}

/// Returns the URL of the replica on this machine. With TLS, it needs the name in the certificate, which only
/// `metrics_to` can provide.
fn local_replica_url(config: &ReplicaConfig, metrics_to: Option<&str>) -> Option<String> {
    let has_tls = config.entrance.tls.is_some();
    if has_tls { metrics_to.map(str::to_owned) } else { Some(format!("http://{}", config.http)) }
}
