//! `quorate init --engine`: creates one team's directory, and prints how to connect the engine.

use anyhow::anyhow;
use serde::Serialize;
use std::{
    fmt,
    path::{Path, PathBuf},
};

use crate::{
    ExitCode, Failure, common::profile::selects_team, operate::targets::EngineConnectionArgs,
    output::CliOutput,
};
use quorate_runtime::http::client::is_confidential;
use quorate_team::{EngineAccess, Starter, TeamDirectory, TeamSettings, create};

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "For one team")]
pub(crate) struct TeamFlags {
    /// Create one replica and its agent for this engine, with the starter policy in shadow mode
    #[arg(long, value_name = "NAME", conflicts_with_all = ["policy", "replicas", "replica", "one_agent"])]
    pub(crate) engine: Option<Starter>,
    /// File with the URL of an empty Postgres database [default: a private server in the directory]
    #[arg(long, value_name = "FILE", requires = "engine")]
    database_url_file: Option<PathBuf>,
    /// The name or address of this machine, if other parties may join later [default: 127.0.0.1]
    #[arg(long, value_name = "HOST", value_parser = super::parse_host, requires = "engine")]
    host: Option<String>,
    #[command(flatten)]
    access: EngineConnectionArgs,
}

pub(crate) async fn run(
    starter: Starter,
    flags: &TeamFlags,
    (directory, base_port): (Option<&Path>, u16),
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let last_port =
        base_port.checked_add(2).ok_or_else(|| Failure::usage_error(anyhow!("--base-port is too high")))?;
    let settings = TeamSettings {
        starter,
        engine: engine_access(starter, &flags.access)?,
        host: flags.host.clone().unwrap_or_else(|| "127.0.0.1".to_owned()),
        ports: [base_port, base_port + 1, last_port],
        database_url_file: flags.database_url_file.clone(),
    };
    let directory = TeamDirectory::locate(directory);
    let genesis = super::unless_interrupted(create(&directory, &settings)).await?;
    let metrics_url = format!("http://127.0.0.1:{last_port}");
    output.event(&TeamCreated {
        directory: directory.path(),
        policy: directory.policy(),
        targets: genesis.present_targets().count(),
        settings: starter.metrics_settings(&metrics_url),
        metrics_url,
        is_polled: starter.is_polled(),
    })?;
    print_how_to_select(&directory, output)?;
    Ok(ExitCode::Done)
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

fn engine_access(starter: Starter, flags: &EngineConnectionArgs) -> Result<EngineAccess, Failure> {
    let secret_file = flags.login.secret_file();
    let wrong = |message: &str| Err(Failure::usage_error(anyhow!("{message}")));
    match (starter, &flags.url) {
        (Starter::Argo, Some(_)) => {
            wrong("Argo takes no --url, because its starter policy only reads metrics")
        }
        (Starter::Temporal | Starter::Kubernetes, Some(_)) => wrong(
            "this engine takes no --url; Temporal's workers and Kubernetes are reached through --kubeconfig",
        ),
        (Starter::Airflow, _) if secret_file.is_none() => {
            wrong("Airflow needs a login: --user with --password-file, or --engine-token-file")
        }
        (_, Some(url)) if secret_file.is_some() && !flags.login.in_clear && !is_confidential(url) => wrong(
            "the login would be sent unencrypted; use https://, or pass --allow-http if you trust the network",
        ),
        (_, url) => Ok(EngineAccess {
            url: url.clone(),
            user: flags.login.user.clone(),
            secret_file,
            ca_file: flags.login.engine_ca.clone(),
            allows_http: flags.login.in_clear,
            kubeconfig: flags.kubeconfig.clone(),
            kube_context: flags.kube_context.clone(),
        }),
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
