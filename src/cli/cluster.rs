//! `quorate cluster`: who founds a cluster, and who takes part in it later. It only chooses between the two.

mod close;
pub mod draft;
pub(crate) mod next_root;

use crate::{ExitCode, Failure, cluster::next_root::NextCommand, output::Output};

/// Found a cluster with other parties, and change who takes part in it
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

/// Runs the command.
///
/// # Errors
/// Those of the commands below it.
pub fn run(arguments: Arguments, output: Output) -> Result<ExitCode, Failure> {
    match arguments.what {
        What::Draft(arguments) => draft::run(&arguments, output),
        What::Next(command) => next_root::run(*command, output),
    }
}
