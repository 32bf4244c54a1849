//! The commands for one team's directory: `init --engine`, `up`, `backup` and `restore`.

pub(crate) mod backup;
pub(crate) mod init;
pub(crate) mod up;

use std::{net::Ipv6Addr, path::PathBuf};

use crate::{ExitCode, Failure, output::CliOutput};
use quorate_documents::{pattern::Pattern, root::is_address};
use quorate_engines::discovery::Permission;
use quorate_runtime::{causes::error_chain, lifecycle::wait_for_shutdown_request};
use quorate_team::{TeamDirectory, TeamError, check_permissions};

#[derive(Debug, clap::Args)]
pub(crate) struct DirectoryFlag {
    /// The team's directory [default: ~/.local/share/quorate, or /var/lib/quorate/team for root and the package's user]
    #[arg(long, env = quorate_team::DIRECTORY_VARIABLE, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Parses a name or an IP address, to which a port is appended later.
fn parse_host(text: &str) -> Result<String, &'static str> {
    match text.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        Ok(address) => Ok(format!("[{address}]")),
        Err(_) if !text.contains(':') && is_address(&format!("{text}:1")) => Ok(text.to_owned()),
        Err(_) => Err("give a name or an IP address, without a scheme or a port"),
    }
}

/// Checks whether the agent's login may change each pattern's objects. Prints a warning if it may not, and a
/// note if that is unknown.
pub(crate) async fn print_permissions(
    team: &TeamDirectory,
    patterns: Vec<&Pattern>,
    output: CliOutput,
) -> Result<(), Failure> {
    let permissions = match Box::pin(check_permissions(team, patterns)).await {
        Ok(permissions) => permissions,
        Err(error) => {
            return Ok(
                output.warn(format_args!("the agent's login was not checked: {}", error_chain(&error)))?
            );
        }
    };
    for (pattern, permission) in permissions {
        match permission {
            Permission::Granted => {}
            Permission::Unknown(_) => output.human_line(format_args!("note: {pattern}: {permission}"))?,
            Permission::Denied | Permission::DeniedForAll => {
                output.warn(format_args!("{pattern}: {permission}; {}", Permission::ADVICE))?;
            }
        }
    }
    Ok(())
}

/// Runs `work` until Ctrl-C or SIGTERM. Dropping it then deletes its unfinished files, which hold keys.
async fn unless_interrupted<T>(work: impl Future<Output = Result<T, TeamError>>) -> Result<T, Failure> {
    tokio::select! {
        biased;
        () = wait_for_shutdown_request() => Err(Failure::operation_error(anyhow::anyhow!("interrupted; nothing was written"))),
        done = Box::pin(work) => Ok(done?),
    }
}

impl From<TeamError> for Failure {
    fn from(error: TeamError) -> Self {
        let code = match &error {
            TeamError::Missing(_) | TeamError::ArchiveInside(_) | TeamError::NoOwnerKey => ExitCode::Usage,
            TeamError::Config(_) | TeamError::Secret(_) | TeamError::DatabaseUrl(_) | TeamError::Draft(_) => {
                ExitCode::Configuration
            }
            // A child process that refused its configuration passes its exit code on.
            TeamError::Exited { status, .. } if status.code() == Some(ExitCode::Configuration as i32) => {
                ExitCode::Configuration
            }
            TeamError::Exists(_)
            | TeamError::InUse(_)
            | TeamError::BelongsToService(_)
            | TeamError::NoWatcherState(_)
            | TeamError::WatcherRuns(_)
            | TeamError::NoRemedies
            | TeamError::StepFormula(_)
            | TeamError::Damaged { .. }
            | TeamError::CommitteeMember(_)
            | TeamError::OlderThanRoot { .. }
            | TeamError::DatabaseInUse
            | TeamError::Signer(_)
            | TeamError::Root(_) => ExitCode::Refused,
            TeamError::NoState
            | TeamError::UnreadableDump(_)
            | TeamError::MissingGrant(_)
            | TeamError::NotWritten { .. }
            | TeamError::MetricsRefused { .. }
            | TeamError::Http(_)
            | TeamError::Database(_)
            | TeamError::Exited { .. }
            | TeamError::Io { .. }
            | TeamError::Engine(_)
            | TeamError::Kubeconfig(_)
            | TeamError::Key(_)
            | TeamError::Client(_)
            | TeamError::Replica(_)
            | TeamError::Postgres(_)
            | TeamError::CreateDatabase(_) => ExitCode::Failed,
        };
        Self::new(code, error)
    }
}
