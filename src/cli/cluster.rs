//! `quorate cluster`: creates a cluster and changes its membership. This module only dispatches to the
//! subcommands.

mod close;
pub mod draft;
pub(crate) mod next_root;

use crate::{ExitCode, Failure, cluster::next_root::NextCommand, output::Output};

/// Create a cluster with other parties, or change its membership
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    Draft(draft::Arguments),
    #[command(flatten)]
    Next(Box<NextCommand>),
}

/// Runs `quorate cluster`.
///
/// # Errors
/// Returns the error of the selected subcommand.
pub fn run(arguments: Arguments, output: Output) -> Result<ExitCode, Failure> {
    match arguments.what {
        What::Draft(arguments) => draft::run(&arguments, output),
        What::Next(command) => next_root::run(*command, output),
    }
}
