//! `quorate console`: serves a web console on the operator's own machine.

use std::fmt;

use crate::{
    ExitCode, Failure,
    common::{connection::ClusterFlags, watcher::team_url_file},
    output::{CliOutput, Printed},
};
use quorate_client::ClusterAccess;
use quorate_console::{ConsoleSettings, RunningConsole};
use quorate_runtime::lifecycle::wait_for_shutdown_request;

const HELP_EXAMPLES: &str = "\
Examples:
  quorate console
      use the root and the key of your profile
  quorate console --root root.json --operator-key operator.key
  quorate console --root root.json --replica https://10.0.0.1:8100 --replica https://10.0.0.2:8100
      without a key, the console is read-only; this needs a root without API addresses, or a token

Open the printed address in a browser on this machine. It contains a secret that lasts until the console exits. Anyone on \
this machine who has the address can sign with your key, so do not share it. docs/on-call.md describes the pages.

Exit codes: 0 shut down on request, 1 the port is in use, 2 no root is pinned or too few replicas are listed, 4 the key \
cannot be used or the replicas refuse it.";

/// Serve a web console on this machine: health, charts, reviews and stops
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct ConsoleArgs {
    /// The port on 127.0.0.1 [default: one that the system picks]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Offer no actions, and use the key only to connect
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(arguments: ConsoleArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let console = start(arguments.cluster.to_access(), arguments.port, arguments.read_only, output).await?;
    output.event(&Printed(&console))?;
    wait_for_shutdown_request().await;
    console.stop().await.map_err(Failure::operation_error)?;
    Ok(ExitCode::Done)
}

/// Starts a console that prints the result of each request that it signs.
pub(crate) async fn start(
    access: ClusterAccess,
    port: u16,
    is_read_only: bool,
    output: CliOutput,
) -> Result<RunningConsole, Failure> {
    let watcher_url_file = team_url_file(access.root.as_deref());
    let settings =
        ConsoleSettings { access, watcher_url_file, port, is_read_only, progress: output.progress() };
    Ok(RunningConsole::start(settings, move |event| drop(output.timestamped_event(event))).await?)
}

impl fmt::Display for Printed<'_, RunningConsole> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.operator {
            Some(operator) => write!(f, "console, signing as {operator}: {}", self.0.url),
            None => write!(f, "console, read-only: {}", self.0.url),
        }
    }
}
