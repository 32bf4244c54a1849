//! `quorate agent`: agents and their keys. One file a subcommand; this one only joins them.

mod actuator;
mod clear;
mod enroll;
mod keygen;
mod run;
mod show;

use crate::{ExitCode, Failure, output::Output};

/// Run an agent, or enroll its key for targets
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    Run(Box<run::Arguments>),
    #[command(hide = true)]
    Keygen(keygen::Arguments),
    Enroll(Box<enroll::Arguments>),
    Clear(clear::Arguments),
}

/// Runs the command.
///
/// # Errors
/// [`Failure`] as the subcommand says.
pub async fn run(arguments: Arguments, output: Output) -> Result<ExitCode, Failure> {
    match arguments.action {
        Action::Run(arguments) => Box::pin(run::run(*arguments, output)).await,
        Action::Keygen(arguments) => keygen::run(&arguments, output),
        Action::Enroll(arguments) => enroll::run(*arguments, output).await,
        Action::Clear(arguments) => clear::run(&arguments, output),
    }
}
