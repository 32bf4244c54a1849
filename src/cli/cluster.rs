//! `quorate cluster`: creates a cluster and changes its membership. This module only dispatches to the
//! subcommands.

mod close;
pub mod draft;
pub(crate) mod next_root;

use crate::{ExitCode, Failure, cluster::next_root::MembershipCommand, output::CliOutput};

/// Create a cluster with other parties, or change its membership
#[derive(Debug, clap::Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    what: ClusterCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ClusterCommand {
    Draft(Box<draft::DraftArgs>),
    #[command(flatten)]
    Next(Box<MembershipCommand>),
}

/// Runs `quorate cluster`.
pub fn run(arguments: ClusterArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.what {
        ClusterCommand::Draft(arguments) => draft::run(&arguments, output),
        ClusterCommand::Next(command) => next_root::run(*command, output),
    }
}
