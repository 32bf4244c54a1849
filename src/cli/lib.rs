//! The command-line interface: the command tree, and one module per subcommand.
//!
//! Each subcommand module has a `clap::Args` struct and a `run(arguments, output)` function that returns an
//! [`ExitCode`] or a [`Failure`]. This module starts a Tokio runtime for the `run` functions that are async.
//! Subcommands print only through [`output`]. This crate contains no control loop logic.

mod aliases;
pub mod cluster;
mod common;
mod exit;
mod help;
pub mod inspect;
pub mod operate;
pub mod output;
pub mod services;
pub mod setup;
mod team;
pub mod tools;

pub use common::client_flags::ClientFlags;
pub use exit::{ExitCode, Failure};
use inspect::{
    api, audit, debug, doctor, evidence, history, plan, plans, scan, status, verify, version, why,
};
use operate::{console, drill, operator, policy, replica, resume, review, stop, targets};
use services::{agent, dev, relay, run, watch};
use setup::{config, init, join, key, profile, root, token};
use tools::{analyze, backtest, bench, hazards, inspect_otlp, replay_otlp};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use common::runtime::run_async;
use output::{CliOutput, OutputFormat};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate scan --engine airflow --url https://airflow.example --user viewer --password-file password
      list the pipelines that are broken now; it needs no setup, and changes nothing
  quorate watch --engine airflow --url https://airflow.example --user viewer --password-file password \\
      --webhook-url-file slack.url
      page for each pipeline that breaks
  quorate init --engine airflow --url https://airflow.example --user quorate --password-file password
  quorate up
      go live on this machine, with policies that only watch at first
  quorate why keeps-failing
      show why a policy does not act
  quorate stop --all
      emergency stop: no agent applies a new plan until `quorate resume`

`quorate help --all` lists every command, and `quorate COMMAND --help` explains one.
docs/one-team.md is the guide, and docs/tutorial.md needs no engine.

Exit codes:
  0 done, 1 failed, 2 usage, 3 degraded, 4 refused (verification, permission), 78 configuration";

/// Find broken pipelines in your workflow engine, page for them, and apply the fixes that you enable.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, after_help = HELP_EXAMPLES, max_term_width = 100)]
struct CommandLine {
    /// Output format: text for people, or JSON Lines for scripts.
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT", default_value = "human")]
    output: OutputFormat,
    /// The profile that provides the root and your key: a name, or a .toml file [default: default].
    #[arg(long, global = true, env = "QUORATE_PROFILE", value_name = "NAME")]
    profile: Option<std::ffi::OsString>,

    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    Dev(dev::DevArgs),
    Init(Box<init::InitArgs>),
    Up(team::up::UpArgs),
    Backup(team::backup::BackupArgs),
    Restore(team::backup::RestoreArgs),
    Check(Box<config::CheckArgs>),
    Key(key::KeyArgs),
    Cluster(cluster::ClusterArgs),
    Root(root::RootArgs),
    Join(join::JoinArgs),
    Profile(profile::ProfileArgs),
    Doctor(Box<doctor::DoctorArgs>),
    Operator(Box<operator::OperatorCommandArgs>),
    Run(Box<run::RunArgs>),
    Agent(agent::AgentArgs),
    Scan(Box<scan::ScanArgs>),
    Watch(Box<watch::WatchArgs>),
    Status(status::StatusArgs),
    Console(Box<console::ConsoleArgs>),
    Why(Box<why::WhyArgs>),
    History(Box<history::HistoryArgs>),
    Review(Box<review::ReviewArgs>),
    Audit(Box<audit::AuditArgs>),
    #[command(hide = true)]
    Propose(Box<operate::propose::ProposeArgs>),
    Proposal(Box<operate::proposal::ProposalArgs>),
    #[command(hide = true)]
    Proposer(Box<operate::proposal::ProposerArgs>),
    Stop(Box<stop::StopArgs>),
    Resume(Box<resume::ResumeArgs>),
    Silence(Box<operate::paging::SilenceArgs>),
    TestPage(Box<operate::paging::TestPageArgs>),
    Relearn(Box<operate::relearn::RelearnArgs>),
    #[command(hide = true)]
    Plans(plans::PlanListArgs),
    Plan(plan::PlanArgs),
    Policy(Box<policy::PolicyArgs>),
    Targets(Box<targets::TargetsArgs>),
    Verify(verify::VerifyPlanArgs),
    Evidence(evidence::EvidenceArgs),
    Replica(Box<replica::ReplicaCommandArgs>),
    Drill(Box<drill::DrillArgs>),
    Token(token::TokenArgs),
    Relay(relay::RelayArgs),
    ReplayOtlp(replay_otlp::ReplayOtlpArgs),
    InspectOtlp(inspect_otlp::InspectOtlpArgs),
    Analyze(analyze::AnalyzeArgs),
    Hazards(hazards::HazardsArgs),
    Bench(bench::BenchArgs),
    Backtest(Box<backtest::BacktestArgs>),
    Config(config::ConfigArgs),
    Api(api::ApiArgs),
    Debug(Box<debug::DebugArgs>),
    Version(version::VersionArgs),
    Completions(help::CompletionsArgs),
    Man(help::ManArgs),
}

/// Parses the process's arguments, runs the subcommand and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    // Watch the parent process first, so that this process exits with its parent even during startup.
    drop(quorate_runtime::lifecycle::watch_parent_exit());
    let command = match common::profile::apply_profile(CommandLine::command()) {
        Ok(command) => command,
        Err(failure) => return report_failure(&failure),
    };

    let mut words = Vec::from_iter(std::env::args_os());
    // Clap's `help` subcommand has no `--all` flag, so it is removed before parsing.
    let help_all_position =
        words.array_windows().position(|[command, flag]| command == "help" && flag == "--all");
    if let Some(position) = help_all_position {
        words.truncate(position + 1);
    }
    let lists_all = help_all_position.is_some();
    let matches = help::group_commands_in_help(command, lists_all).try_get_matches_from(words);
    let line = match matches.and_then(|matches| CommandLine::from_arg_matches(&matches)) {
        Ok(line) => line,
        Err(error) => {
            output::print_parser_message(&error);
            // Clap also returns `--help` and `--version` as errors, which go to standard output.
            return if error.use_stderr() { ExitCode::Usage } else { ExitCode::Done };
        }
    };
    dispatch(line.command, CliOutput::new(line.output)).unwrap_or_else(|failure| report_failure(&failure))
}

fn report_failure(failure: &Failure) -> ExitCode {
    if let Failure::Told { .. } = failure {
        output::print_error(format_args!("quorate: {failure}"));
    }
    failure.code()
}

fn dispatch(command: CliCommand, output: CliOutput) -> Result<ExitCode, Failure> {
    match command {
        CliCommand::Dev(arguments) => run_async(dev::run(arguments, output)),
        CliCommand::Init(arguments) => init::run(&arguments, output),
        CliCommand::Up(arguments) => run_async(team::up::run(arguments, output)),
        CliCommand::Backup(arguments) => run_async(team::backup::run_backup(arguments, output)),
        CliCommand::Restore(arguments) => run_async(team::backup::run_restore(arguments, output)),
        CliCommand::Check(arguments) => config::check(*arguments, output),
        CliCommand::Key(arguments) => key::run(&arguments, output),
        CliCommand::Cluster(arguments) => cluster::run(arguments, output),
        CliCommand::Root(arguments) => root::run(arguments, output),
        CliCommand::Join(arguments) => join::run(&arguments, output),
        CliCommand::Profile(arguments) => profile::run(arguments, output),
        CliCommand::Doctor(arguments) => run_async(doctor::run(*arguments, output)),
        CliCommand::Operator(arguments) => run_async(operator::run(*arguments, output)),
        CliCommand::Run(arguments) => run_async(run::run(*arguments, output)),
        CliCommand::Agent(arguments) => run_async(agent::run(arguments, output)),
        CliCommand::Scan(arguments) => run_async(scan::run(*arguments, output)),
        CliCommand::Watch(arguments) => run_async(watch::run(*arguments, output)),
        CliCommand::Status(arguments) => run_async(status::run(arguments, output)),
        CliCommand::Console(arguments) => run_async(console::run(*arguments, output)),
        CliCommand::Why(arguments) => run_async(why::run(*arguments, output)),
        CliCommand::History(arguments) => run_async(history::run(*arguments, output)),
        CliCommand::Review(arguments) => run_async(review::run(*arguments, output)),
        CliCommand::Audit(arguments) => audit::run(*arguments, output),
        CliCommand::Propose(arguments) => run_async(operate::propose::run(*arguments, output)),
        CliCommand::Proposal(arguments) => run_async(operate::proposal::run(*arguments, output)),
        CliCommand::Proposer(arguments) => run_async(operate::proposal::run_proposer(*arguments, output)),
        CliCommand::Relearn(arguments) => run_async(operate::relearn::run(*arguments, output)),
        CliCommand::Stop(arguments) => run_async(stop::run(*arguments, output)),
        CliCommand::Resume(arguments) => run_async(resume::run(*arguments, output)),
        CliCommand::Silence(arguments) => run_async(operate::paging::silence(*arguments, output)),
        CliCommand::TestPage(arguments) => run_async(operate::paging::test_page(*arguments, output)),
        CliCommand::Plans(arguments) => run_async(plans::run(arguments, output)),
        CliCommand::Plan(arguments) => plan::run(arguments, output),
        CliCommand::Policy(arguments) => run_async(policy::run(*arguments, output)),
        CliCommand::Targets(arguments) => run_async(targets::run(*arguments, output)),
        CliCommand::Verify(arguments) => verify::run(&arguments, output),
        CliCommand::Evidence(arguments) => evidence::run(arguments, output),
        CliCommand::Replica(arguments) => replica::run(*arguments, output),
        CliCommand::Drill(arguments) => run_async(drill::run(*arguments, output)),
        CliCommand::Token(arguments) => token::run(&arguments, output),
        CliCommand::Relay(arguments) => run_async(relay::run(arguments, output)),
        CliCommand::ReplayOtlp(arguments) => run_async(replay_otlp::run(arguments, output)),
        CliCommand::InspectOtlp(arguments) => inspect_otlp::run(&arguments, output),
        CliCommand::Analyze(arguments) => analyze::run(&arguments, output),
        CliCommand::Hazards(arguments) => hazards::run(&arguments, output),
        CliCommand::Bench(arguments) => run_async(bench::run(arguments, output)),
        CliCommand::Backtest(arguments) => backtest::run(&arguments, output),
        CliCommand::Config(arguments) => config::run(&arguments, output),
        CliCommand::Api(arguments) => api::run(&arguments, output),
        CliCommand::Debug(arguments) => debug::run(*arguments, output),
        CliCommand::Version(_) => version::run(output),
        CliCommand::Completions(arguments) => {
            help::print_completions(&arguments, &CommandLine::command(), output)
        }
        CliCommand::Man(arguments) => help::write_man_pages(&arguments, CommandLine::command()),
    }
}
