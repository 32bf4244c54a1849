//! `quorate agent`: runs agents and manages their keys. Each subcommand has its own file, and this module
//! only dispatches.

mod actuator;
mod check;
mod clear;
mod enroll;
mod keygen;
mod run;
mod show;

use crate::{ExitCode, Failure, output::CliOutput};

/// Run or check an agent, or enroll its key for targets
#[derive(Debug, clap::Args)]
pub struct AgentArgs {
    #[command(subcommand)]
    action: AgentSubcommand,
}

#[derive(Debug, clap::Subcommand)]
enum AgentSubcommand {
    Run(Box<run::AgentRunArgs>),
    /// Check that an agent can reach the replicas, is bound to its targets and can read them
    #[command(after_help = check::EXAMPLES)]
    Check(Box<run::AgentRunArgs>),
    #[command(hide = true)]
    Keygen(keygen::AgentKeygenArgs),
    Enroll(Box<enroll::AgentEnrollArgs>),
    Clear(clear::AgentClearArgs),
}

/// Runs `quorate agent`.
pub async fn run(arguments: AgentArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.action {
        AgentSubcommand::Run(arguments) => Box::pin(run::run(*arguments, output)).await,
        AgentSubcommand::Check(arguments) => Box::pin(check::run(*arguments, output)).await,
        AgentSubcommand::Keygen(arguments) => keygen::run(&arguments, output),
        AgentSubcommand::Enroll(arguments) => enroll::run(*arguments, output).await,
        AgentSubcommand::Clear(arguments) => clear::run(&arguments, output),
    }
}
