//! `quorate init --engine`: creates one team's directory, and prints how to connect the engine.

use anyhow::anyhow;
use serde::Serialize;
use std::{
    fmt,
    io::ErrorKind,
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
};

use crate::{
    ExitCode, Failure,
    common::{engine::EngineLoginArgs, profile::selects_team},
    inspect::scan,
    output::{CliOutput, OutputFormat},
    services::watch::default_state_dir,
};
use quorate_documents::{genesis::Genesis, pattern::Pattern};
use quorate_engines::{SecretSource, reader::EngineRoute};
use quorate_runtime::http::client::{HttpClient, is_confidential, split_login};
use quorate_team::{
    EngineAccess, Starter, TeamDirectory, TeamSettings, WatcherSetup, create, has_watcher_state, list_objects,
};
use quorate_watch::{EngineSettings, WatchFile};

const NO_SETTINGS: &str = "The watcher reads the engine's own records, so the engine needs no change.";

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "For one team")]
pub(crate) struct TeamFlags {
    /// Create a watcher, one replica and its agent for this engine, with the starter policy in shadow mode
    #[arg(long, value_name = "NAME", conflicts_with_all = ["policy", "replicas", "replica", "one_agent"])]
    pub(crate) engine: Option<Starter>,
    /// File with the URL of a Slack-compatible webhook, which gets the pages and warnings
    #[arg(long, value_name = "FILE", requires = "engine")]
    webhook_url_file: Option<PathBuf>,
    /// Take over the watcher that has this file, with its state; without --url, the agent gets its login
    #[arg(long, value_name = "FILE", requires = "engine")]
    config: Option<PathBuf>,
    /// Take over the open incidents and silences in this watcher's directory [default with --config: the file's]
    #[arg(long, value_name = "DIR", requires = "engine")]
    state_dir: Option<PathBuf>,
    /// Create no watcher, and use the starter that acts and pages on the engine's own metrics
    #[arg(long, requires = "engine", conflicts_with_all = ["config", "state_dir", "namespace"])]
    pushed_metrics: bool,
    /// File with the URL of an empty Postgres database [default: a private server in the directory]
    #[arg(long, value_name = "FILE", requires = "engine")]
    database_url_file: Option<PathBuf>,
    /// The name or address of this machine, if other parties may join later [default: 127.0.0.1]
    #[arg(long, value_name = "HOST", value_parser = super::parse_host, requires = "engine")]
    host: Option<String>,
    #[command(flatten)]
    access: ConnectionFlags,
}

/// Unlike in `watch`, Temporal takes both a URL for its watcher and a kubeconfig for its workers.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Engine connection")]
struct ConnectionFlags {
    /// URL of the engine's web interface, with its path prefix if it has one
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Namespace of Temporal, Kubernetes or Argo to watch [default: Temporal's `default`, or all of a cluster]
    #[arg(long, value_name = "NAME", requires = "engine")]
    namespace: Option<String>,
    /// Kubeconfig file [default: $KUBECONFIG, the pod's service account, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context in the kubeconfig file [default: its current context]
    #[arg(long, value_name = "NAME")]
    kube_context: Option<String>,
    #[command(flatten)]
    login: EngineLoginArgs,
    /// File with extra headers for a proxy in front of the engine, one `Name: value` on each line
    #[arg(long, value_name = "FILE", requires = "url")]
    header_file: Option<PathBuf>,
}

impl TeamFlags {
    /// Returns the settings of the team's watcher, or `None` with `--pushed-metrics` or if the flags give no
    /// way to read the engine's pipelines. `watch_file` is the file of an existing watcher that the team
    /// takes over, and `watched` is the starter's engine in that file.
    fn watcher_setup(
        &self,
        starter: Starter,
        watch_file: Option<&WatchFile>,
        watched: Option<&EngineSettings>,
    ) -> Option<WatcherSetup> {
        let can_read_pipelines = watch_file.is_some() || self.access.reaches_pipelines(starter);
        if self.pushed_metrics || !can_read_pipelines {
            return None;
        }
        let engine = match watched {
            Some(watched) => watched.name.to_string(),
            None => <&str>::from(starter).to_owned(),
        };
        let existing_state_dir = watch_file
            .and_then(|file| file.state_dir.clone().or_else(default_state_dir))
            .filter(|path| has_watcher_state(path));
        Some(WatcherSetup {
            engine,
            file: self.config.clone(),
            state_dir: self.state_dir.clone().or(existing_state_dir),
        })
    }
}

/// Creates a team's directory for one engine, checks the engine's login, and prints the next steps.
///
/// `starter` selects the engine and its initial policies. Those that read the gauges of the team's watcher
/// (`quorate watch`) are called remedies.
pub(crate) async fn run(
    starter: Starter,
    flags: &TeamFlags,
    directory: Option<&Path>,
    base_port: u16,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    // A team uses three consecutive ports: for peers, for the API, and for telemetry.
    let last_port =
        base_port.checked_add(2).ok_or_else(|| Failure::usage_error(anyhow!("--base-port is too high")))?;
    let watch_file =
        flags.config.as_deref().map(WatchFile::read).transpose().map_err(Failure::config_error)?;
    let watched = watch_file.as_ref().map(|watch_file| find_engine(watch_file, starter)).transpose()?;
    let engine = agent_access(starter, flags, watched)?;
    let watcher = flags.watcher_setup(starter, watch_file.as_ref(), watched);
    let has_watcher = watcher.is_some();
    let settings = TeamSettings {
        starter,
        engine,
        host: flags.host.clone().unwrap_or_else(|| "127.0.0.1".to_owned()),
        ports: [base_port, base_port + 1, last_port],
        database_url_file: flags.database_url_file.clone(),
        webhook_url_file: flags.webhook_url_file.clone(),
        watcher,
    };

    let directory = TeamDirectory::locate(directory);
    let genesis = super::unless_interrupted(create(&directory, &settings)).await?;

    // A team that only scales Deployments passes just a kubeconfig, for its agent. It may have no pipelines,
    // and its watcher would then page about the empty list.
    let may_need_no_watcher =
        watch_file.is_none() && flags.access.url.is_none() && flags.access.namespace.is_none();
    let has_policies = genesis.declarations().next().is_some();
    if may_need_no_watcher && has_policies {
        remove_watcher_without_pipelines(&directory, output).await?;
    }
    print_first_scan(&directory, output).await?;
    if let Some(state_dir) = settings.watcher.as_ref().and_then(|watcher| watcher.state_dir.as_ref()) {
        output.human_line(format_args!(
            "took over the open pages and silences of the watcher in {}",
            state_dir.display()
        ))?;
    } else if watch_file.is_some() {
        output.warn(
            "found no state of a watcher, so its open pages and silences do not continue; if it has run, delete the new directory, and pass the watcher's --state-dir too",
        )?;
    }
    super::print_permissions(&directory, Vec::from_iter(genesis.patterns()), output).await?;
    warn_of_obstacles(&directory, &genesis, settings.ports, output).await?;

    let metrics_url = format!("http://127.0.0.1:{last_port}");
    // The engine must push metrics only for policies that do not read the watcher's gauges.
    let needs_no_metrics = (has_watcher && starter.has_remedies()) || !has_policies;
    if !has_policies {
        output.human_line(
            "  note: the starter's worker Deployments were not found, so there is only a watcher",
        )?;
    }
    output.event(&TeamCreated {
        directory: directory.path(),
        policy: directory.policy(),
        targets: genesis.present_targets().count(),
        settings: if needs_no_metrics {
            NO_SETTINGS.to_owned()
        } else {
            starter.metrics_settings(&metrics_url)
        },
        metrics_url,
        is_polled: needs_no_metrics || starter.is_polled(),
    })?;
    print_how_to_select(&directory, output)?;
    Ok(ExitCode::Done)
}

/// Shows a person what the team's watcher, if there is one, finds in the engine. A failed scan is only a
/// warning: the directory is complete, and the watcher will page about it.
async fn print_first_scan(directory: &TeamDirectory, output: CliOutput) -> Result<(), Failure> {
    if output.format() != OutputFormat::Human {
        return Ok(());
    }
    let Some(path) = directory.watch_config() else { return Ok(()) };
    if let Err(failure) = scan::print_engines(&path, output).await {
        output.warn(format_args!("the watcher cannot read the engine yet: {failure}"))?;
    }
    Ok(())
}

/// Returns how the agent reaches the engine. Without `--url`, a starter with remedies uses the login of the
/// watcher that is taken over, whose engine is `watched`. Otherwise the flags decide.
fn agent_access(
    starter: Starter,
    flags: &TeamFlags,
    watched: Option<&EngineSettings>,
) -> Result<EngineAccess, Failure> {
    let may_reuse_login = starter.has_remedies() && flags.access.url.is_none();
    if may_reuse_login
        && let Some(watched) = watched
        && let EngineRoute::Url(access) = &watched.source.route
    {
        return Ok(watchers_access(access.clone()));
    }
    flags.access.engine_access(starter)
}

/// Deletes the watcher's file if its login sees no pipelines.
async fn remove_watcher_without_pipelines(team: &TeamDirectory, output: CliOutput) -> Result<(), Failure> {
    if let Some(path) = team.watch_config()
        && scan::offers_no_pipelines(&path).await
    {
        std::fs::remove_file(path).map_err(Failure::operation_error)?;
        output.human_line(
            "  note: this login sees no pipelines, so there is no watcher; --namespace always adds one",
        )?;
    }
    Ok(())
}

/// Warns about `ports` that are in use, which keep `quorate up` from starting, and about patterns that match
/// more of the engine's objects than their `max_members`.
async fn warn_of_obstacles(
    team: &TeamDirectory,
    genesis: &Genesis,
    ports: [u16; 3],
    output: CliOutput,
) -> Result<(), Failure> {
    for port in ports {
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
        {
            output.warn(format_args!(
                "port {port} is in use, so `quorate up` cannot start; free it, or delete the directory and pass --base-port"
            ))?;
        }
    }

    // A pattern that is at its limit may have left objects out. Only the engine's list shows that.
    let member_count = |pattern: &Pattern| {
        genesis.present_targets().filter(|(_, target)| target.pattern() == Some(pattern.name())).count()
    };
    for pattern in genesis.patterns() {
        if member_count(pattern) < pattern.max_members as usize {
            continue;
        }
        // If the engine cannot list its objects, there is nothing to warn about.
        let Ok(Some(objects)) = Box::pin(list_objects(team, genesis)).await else { continue };
        let covers = pattern.names.target_matcher();
        let count = objects.keys().filter(|id| covers(id)).count();
        if count > member_count(pattern) {
            output.warn(format_args!(
                "the engine has {count} objects for {}, but `max_members` is {}; raise it in policy.toml, and run `quorate policy apply`",
                pattern.name(), pattern.max_members
            ))?;
        }
    }
    Ok(())
}

/// Returns the one engine in a watcher's file that has the starter's type.
fn find_engine(file: &WatchFile, starter: Starter) -> Result<&EngineSettings, Failure> {
    let kind = <&str>::from(starter);
    let engines =
        Vec::from_iter(file.engines.iter().filter(|engine| <&str>::from(engine.source.engine) == kind));
    match engines[..] {
        [only] => Ok(only),
        _ => Err(Failure::config_error(anyhow!(
            "the watcher's file must have exactly one [[engine]] of the type {kind}, on which the policies will act"
        ))
        .with_hint("add any others to the team's watch.toml afterwards")),
    }
}

/// Converts a watcher's access to its engine into the form that the team's agent uses.
fn watchers_access(access: quorate_engines::EngineAccess) -> EngineAccess {
    let quorate_engines::EngineAccess { url, user, secret, ca_file, header_file, allows_http } = access;
    EngineAccess {
        url: Some(url),
        user,
        secret: secret.map(Into::into),
        ca_file,
        header_file,
        allows_http,
        ..EngineAccess::default()
    }
    .with_login_from_url()
}

/// Prints the variable that makes commands use this directory, unless they already do.
pub(super) fn print_how_to_select(directory: &TeamDirectory, output: CliOutput) -> Result<(), Failure> {
    if selects_team().is_none_or(|selected| selected.path() != directory.path()) {
        let quoted = directory.path().display().to_string().replace('\'', r"'\''");
        output.human_line(format_args!(
            "  note: other commands use this directory only after: export QUORATE_DIR='{quoted}'"
        ))?;
    }
    Ok(())
}

impl ConnectionFlags {
    /// Returns whether these flags say where the engine's pipelines are.
    const fn reaches_pipelines(&self, starter: Starter) -> bool {
        let names_cluster =
            self.kubeconfig.is_some() || self.kube_context.is_some() || self.namespace.is_some();
        let is_in_cluster = matches!(starter, Starter::Kubernetes | Starter::Argo);
        self.url.is_some() || (names_cluster && is_in_cluster)
    }

    /// Checks that the flags fit the starter's engine, and returns how to reach it.
    fn engine_access(&self, starter: Starter) -> Result<EngineAccess, Failure> {
        // The login is taken out of the URL below, which is safe only if it is clear where the login ends.
        if let Some(url) = self.url.as_ref().filter(|url| url.contains('@')) {
            HttpClient::new().check_address(url).map_err(Failure::usage_error)?;
        }
        if let Some(problem) = self.route_problem(starter).or_else(|| self.login_problem(starter)) {
            return Err(Failure::usage_error(anyhow!("{problem}")));
        }
        let access = EngineAccess {
            url: self.url.clone(),
            user: self.login.user.clone(),
            secret: self.login.secret_file().map(SecretSource::File).map(Into::into),
            ca_file: self.login.engine_ca.clone(),
            header_file: self.header_file.clone(),
            namespace: self.namespace.clone(),
            allows_http: self.login.in_clear,
            kubeconfig: self.kubeconfig.clone(),
            kube_context: self.kube_context.clone(),
        };
        Ok(access.with_login_from_url())
    }

    /// Returns a message if the flags do not fit how the starter's engine is reached: by URL or through
    /// Kubernetes.
    fn route_problem(&self, starter: Starter) -> Option<&'static str> {
        if matches!(starter, Starter::Argo | Starter::Kubernetes) && self.url.is_some() {
            return Some("this engine takes no --url, because it is reached through --kubeconfig");
        }
        // Airflow, Prefect and Dagster, whose starters have remedies, are reached only by URL.
        let needs_url = starter.has_remedies();
        if needs_url && self.url.is_none() {
            return Some("this engine needs --url, or a watcher's file as --config");
        }
        let names_cluster =
            self.kubeconfig.is_some() || self.kube_context.is_some() || self.namespace.is_some();
        if needs_url && names_cluster {
            return Some(
                "--kubeconfig, --kube-context and --namespace apply only to Temporal, Kubernetes and Argo",
            );
        }
        None
    }

    /// Returns a message if a needed login is missing, or if a secret would be sent unencrypted without
    /// `--allow-http`.
    fn login_problem(&self, starter: Starter) -> Option<&'static str> {
        let has_login_in_url =
            self.url.as_ref().is_some_and(|url| matches!(split_login(url), (_, Some(_login))));
        let has_login = self.login.secret_file().is_some() || has_login_in_url;
        if starter == Starter::Airflow && !has_login {
            return Some("Airflow needs a login: --user with --password-file, or --engine-token-file");
        }
        let has_secret = has_login || self.header_file.is_some();
        let is_unencrypted = self.url.as_ref().is_some_and(|url| !is_confidential(url));
        let allows_http = self.login.in_clear;
        if has_secret && is_unencrypted && !allows_http {
            return Some(
                "the login would be sent unencrypted; use https://, or pass --allow-http if you trust the network",
            );
        }
        None
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "team_created")]
struct TeamCreated<'a> {
    directory: &'a Path,
    policy: PathBuf,
    /// The number of the engine's objects that the policy covers now.
    targets: usize,
    metrics_url: String,
    #[serde(skip)]
    settings: String,
    #[serde(skip)]
    is_polled: bool,
}

impl fmt::Display for TeamCreated<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { directory, policy, targets, settings, is_polled, metrics_url: _ } = self;
        writeln!(f, "created {}; targets found in the engine: {targets}", directory.display())?;
        writeln!(
            f,
            "The file to edit is {}. No policy acts until you enable it.\n\n{settings}",
            policy.display()
        )?;
        // Nothing is pushed to quorate, so the advice on the metrics address does not apply.
        if *is_polled {
            return write!(f, "\n  next: `quorate up`");
        }
        writeln!(f, "That address works on this machine. For another, see docs/one-team.md.\n")?;
        write!(
            f,
            "  next: `quorate backtest --prometheus URL` shows what it would have done; then `quorate up`"
        )
    }
}
