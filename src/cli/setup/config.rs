//! `quorate config`: checks a configuration file without starting anything, and prints annotated examples.
//! It changes nothing. Invariant: a file that passes here is accepted where it is used; what only this machine lacks for it is a
//! note, because files are also checked where they are written.

use serde::Serialize;
use std::{
    fmt,
    path::{Path, PathBuf},
};

use crate::{ExitCode, Failure, common::runtime, output::Output};
use quorate_agent::config::{AGENT_EXAMPLE, AgentFile, FileTargets};
use quorate_api::entrance::Entrance;
use quorate_config::{
    Checked, POLICY_EXAMPLE, REPLICA_EXAMPLE, ReplicaConfig, ReplicaFlags, check_file, coverage::Coverage,
};
use quorate_replica::Membership;
use quorate_runtime::causes::with_causes;

/// Check a configuration file, or print an example
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Check a policy file, a replica file or an agent's file, without starting anything
    Check {
        /// The file
        file: PathBuf,
    },
    /// Print an example with every key, its default and the reason for it
    Example(Example),
}

#[derive(Debug, clap::Args)]
#[group(multiple = false)]
struct Example {
    /// A policy file: times, targets and policies of a cluster (the default)
    #[arg(long)]
    policy: bool,
    /// A replica file: keys and addresses of one replica
    #[arg(long)]
    replica: bool,
    /// An agent's file: engines and their targets
    #[arg(long)]
    agent: bool,
}

/// Runs the command.
///
/// # Errors
/// [`Failure`] with the exit code for configuration when the file is refused.
pub fn run(arguments: &Arguments, output: Output) -> Result<ExitCode, Failure> {
    match &arguments.action {
        Action::Check { file } if AgentFile::is_at(file) => output.event(&check_agent(file)?)?,
        Action::Check { file } => {
            let checked = check_file(file).map_err(Failure::configuration)?;
            let mut report = Report::new(file.display().to_string(), checked);
            if report.kind == "replica" {
                report.notes.extend(notes_here(file.clone()));
            }
            output.event(&report)?;
        }
        Action::Example(Example { agent: true, .. }) => output.document(AGENT_EXAMPLE)?,
        Action::Example(Example { replica: true, .. }) => output.document(REPLICA_EXAMPLE)?,
        Action::Example(Example { replica: false, .. }) => output.document(POLICY_EXAMPLE)?,
    }
    Ok(ExitCode::Done)
}

fn check_agent(path: &Path) -> Result<Report, Failure> {
    let file = AgentFile::read(path).map_err(Failure::configuration)?;
    let lacks = runtime::wait_for(async { Ok(FileTargets::open(&file, Path::new("")).err()) })?;
    let notes =
        lacks.iter().map(|error| format!("`quorate agent run` would refuse it here: {}", error.message()));
    Ok(Report {
        file: path.display().to_string(),
        kind: "agent",
        targets: 0,
        policies: 0,
        notes: notes.collect(),
    })
}

/// What is not right about a correct replica file on this machine, as things are: above all why `quorate run` would refuse it.
fn notes_here(file: PathBuf) -> Vec<String> {
    let flags = ReplicaFlags { config: Some(file), ..ReplicaFlags::default() };
    let refused = |error: &(dyn std::error::Error + 'static)| {
        format!("`quorate run` would refuse it here: {}", with_causes(error))
    };
    let config = match ReplicaConfig::resolve(flags) {
        Ok(config) => config,
        Err(error) => return vec![refused(&error)],
    };
    let mut notes = config.warnings();
    if let Err(error) = Membership::read(&config) {
        notes.push(refused(&error));
        return notes;
    }
    let opened = runtime::wait_for(async {
        Entrance::open(&config.entrance, config.http).map(|_| ExitCode::Done).map_err(Failure::configuration)
    });
    if let Err(Failure::Told { error, .. }) = opened {
        notes.push(refused(error.as_ref()));
    }
    notes
}

/// What a file that passed says.
#[derive(Debug, Serialize)]
struct Report {
    file: String,
    kind: &'static str,
    targets: usize,
    policies: usize,
    notes: Vec<String>,
}

impl Report {
    fn new(file: String, checked: Checked) -> Self {
        match checked {
            Checked::Policy(policy) => Self {
                file,
                kind: "policy",
                targets: policy.targets().count(),
                policies: policy.outline().declarations().count(),
                notes: [policy.notes(), Coverage::of(policy.outline(), None).warnings].concat(),
            },
            Checked::Replica => Self { file, kind: "replica", targets: 0, policies: 0, notes: Vec::new() },
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, kind, targets, policies, notes } = self;
        write!(f, "{file}: valid {kind} file")?;
        if *kind == "policy" {
            write!(f, "; targets: {targets}, policies: {policies}")?;
        }
        notes.iter().try_for_each(|note| write!(f, "\n  note: {note}"))
    }
}
