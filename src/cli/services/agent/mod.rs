//! `quorate agent`: runs agents and manages their keys. Each subcommand has its own file, and this module
//! only dispatches.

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

/// Runs `quorate agent`.
///
/// # Errors
/// Returns the subcommand's [`Failure`].
pub async fn run(arguments: Arguments, output: Output) -> Result<ExitCode, Failure> {
    match arguments.action {
        Action::Run(arguments) => Box::pin(run::run(*arguments, output)).await,
        Action::Keygen(arguments) => keygen::run(&arguments, output),
        Action::Enroll(arguments) => enroll::run(*arguments, output).await,
        Action::Clear(arguments) => clear::run(&arguments, output),
    }
}
