//! `quorate replica`: shows each replica's standing and case (its conduct record), and lets operators of
//! several owners vote on responses.
//!
//! Invariant: data is shown as agreed only if f + 1 replicas returned the same data. `verify` works offline.

mod display;

use std::path::{Path, PathBuf};

use self::display::{CaseReport, ReplicaRanking};
use crate::{
    ExitCode, Failure,
    common::{
        connection::accept_any,
        motion::MotionSignedEvent,
        operator::{OperatorArguments, ReplicaQueryArgs},
        roots::{RootFiles, verify_in_any_epoch},
        runtime::run_async,
        time::parse_long_duration,
    },
    output::CliOutput,
};
use quorate_client::{ClusterConnection, files::read_document};
use quorate_knowledge::conduct::{ConductSettings, MAX_CASE_BYTES, Motion, VerifiedCase};
use quorate_runtime::durable::replace_file;
use quorate_types::{Millis, ReplicaIndex, Sensitivity};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate replica list
      list all replicas, lowest standing first, with the threat level and connectivity
  quorate replica show r2 --out case.json
      show all observations and evidence about r2, and save them, signed by f+1 replicas
  quorate replica verify case.json --root root.json
  quorate replica set --respond on --operator-key operator.key
      vote to enforce responses; applies once operators of enough owners vote the same way
  quorate replica lift r2 --operator-key operator.key

docs/conduct.md explains patterns, standing and responses.

Exit codes: 0 success, 1 the replicas are unreachable or disagree, 3 `list` found a response to misbehaviour or a \
broken link, 4 refused.";

/// Inspect the behaviour of replicas and vote on responses to misbehaviour
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct ReplicaCommandArgs {
    #[command(subcommand)]
    command: ReplicaCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ReplicaCommand {
    /// List the replicas by standing (a conduct score from 0 to 100), lowest first
    List(ReplicaQueryArgs),
    /// Show the observations and evidence about one replica (its case)
    Show {
        /// The replica's name, such as r2
        #[arg(value_name = "REPLICA")]
        name: ReplicaIndex,
        /// Write the signed case to this file
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        #[command(flatten)]
        replicas: ReplicaQueryArgs,
    },
    /// Verify a replica's signed conduct record (its case) against a root, offline
    Verify {
        /// The case file written by `show --out`
        file: PathBuf,
        #[command(flatten)]
        roots: RootFiles,
    },
    /// Vote to change how the cluster detects and responds to misbehaving replicas. Omitted settings keep
    /// their values
    Set {
        #[command(flatten)]
        changes: SettingFlags,
        #[command(flatten)]
        operator: OperatorArguments,
    },
    /// Vote to lift all sanctions against a replica, such as a quarantine, and restore its standing (conduct
    /// score)
    Lift(ReplicaVoteArgs),
    /// Vote for a quarantine that was proposed because of a persistent fault pattern
    Quarantine(ReplicaVoteArgs),
}

#[derive(Debug, clap::Args)]
struct ReplicaVoteArgs {
    /// The replica's name, such as r2
    #[arg(value_name = "REPLICA")]
    name: ReplicaIndex,
    #[command(flatten)]
    operator: OperatorArguments,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum OnOffFlag {
    On,
    Off,
}

#[derive(Debug, clap::Args)]
#[group(required = true)]
struct SettingFlags {
    /// Whether responses to misbehaviour are enforced (on) or only reported (off) [initially: off]
    #[arg(long)]
    respond: Option<OnOffFlag>,
    /// Number of replicas that must observe a fault pattern before it counts; 0 means f+1 [initially: 0]
    #[arg(long, value_name = "COUNT")]
    witnesses: Option<u16>,
    /// Sensitivity of fault pattern detection: low, normal or high [initially: normal]
    #[arg(long, value_name = "LEVEL", value_parser = parse_sensitivity)]
    sensitivity: Option<Sensitivity>,
    /// Duration of a replica's first quarantine [initially: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_long_duration)]
    quarantine: Option<Millis>,
    /// How long evidence stays in a replica's conduct record [initially: 90d]
    #[arg(long, value_name = "DURATION", value_parser = parse_long_duration)]
    retention: Option<Millis>,
    /// Whether the cluster may switch its consensus protocol automatically, by activating a next root that
    /// the owners signed in advance [initially: on]
    #[arg(long)]
    switch: Option<OnOffFlag>,
    /// Minimum time between two protocol switches [initially: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_long_duration)]
    switch_pause: Option<Millis>,
}

fn parse_sensitivity(name: &str) -> Result<Sensitivity, &'static str> {
    serde_json::from_value(name.into()).map_err(|_| "expected low, normal or high")
}

impl SettingFlags {
    /// Returns `settings` with the values of the given flags. Omitted flags keep their current values.
    fn apply_to(&self, settings: ConductSettings) -> ConductSettings {
        ConductSettings {
            respond: self.respond.map_or(settings.respond, |flag| flag == OnOffFlag::On),
            witnesses: self.witnesses.unwrap_or(settings.witnesses),
            sensitivity: self.sensitivity.unwrap_or(settings.sensitivity),
            quarantine_ms: self.quarantine.unwrap_or(settings.quarantine_ms),
            retention_ms: self.retention.unwrap_or(settings.retention_ms),
            switch: self.switch.map_or(settings.switch, |flag| flag == OnOffFlag::On),
            switch_pause_ms: self.switch_pause.unwrap_or(settings.switch_pause_ms),
        }
    }
}

/// Runs `quorate replica`.
///
/// # Errors
/// Returns a [`Failure`] with exit code 4 if a document or request is refused, or 1 if the replicas disagree.
pub(crate) fn run(arguments: ReplicaCommandArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.command {
        ReplicaCommand::List(replicas) => run_async(list(replicas, output)),
        ReplicaCommand::Show { name, out, replicas } => run_async(show(name, out, replicas, output)),
        ReplicaCommand::Verify { file, roots } => verify(&file, &roots, output),
        ReplicaCommand::Set { changes, operator } => run_async(vote(
            operator,
            |settings| Motion::Settings { settings: changes.apply_to(settings) },
            output,
        )),
        ReplicaCommand::Lift(ReplicaVoteArgs { name, operator }) => {
            run_async(vote(operator, |_| Motion::Lift { replica: name }, output))
        }
        ReplicaCommand::Quarantine(ReplicaVoteArgs { name, operator }) => {
            run_async(vote(operator, |_| Motion::Quarantine { replica: name }, output))
        }
    }
}

async fn list(arguments: ReplicaQueryArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let (overview, statuses) = arguments.connect(output).await?.await_conduct_overview(accept_any).await?;
    let ranking = ReplicaRanking::new(overview, &statuses);
    output.event(&ranking)?;
    Ok(if ranking.is_degraded() { ExitCode::Degraded } else { ExitCode::Done })
}

/// Prints one replica's signed conduct record, and saves it to `out` if given.
async fn show(
    replica: ReplicaIndex,
    out: Option<PathBuf>,
    arguments: ReplicaQueryArgs,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let replicas = arguments.connect(output).await?;
    let ClusterConnection { client, root, .. } = &replicas;
    if root.committee().key(replica).is_none() {
        let last = root.committee().size().replicas() - 1;
        return Err(Failure::usage_error(anyhow::anyhow!(
            "unknown replica {replica}: the replicas are r0 to r{last}"
        )));
    }
    let case = match client.fetch_conduct_case(replica, root, output.progress().of_responses()).await {
        Ok(case) => case,
        // Rules version 1 has no conduct records. The overview request reports that, so its error comes
        // first.
        Err(error) => {
            replicas.await_conduct_overview(accept_any).await?;
            return Err(error.into());
        }
    };
    if let Some(out) = &out {
        let write_failure = |error| {
            Failure::operation_error(
                anyhow::Error::new(error).context(format!("cannot write {}", out.display())),
            )
        };
        replace_file(out, &case.envelope().to_json()).map_err(write_failure)?;
    }
    output.event(&CaseReport::from_case(&case))?;
    Ok(ExitCode::Done)
}

fn verify(file: &Path, roots: &RootFiles, output: CliOutput) -> Result<ExitCode, Failure> {
    let document = read_document(file, MAX_CASE_BYTES)?;
    let roots = roots.read()?;
    let case = verify_in_any_epoch(&roots, file, |committee| VerifiedCase::verify(&document, committee))?;
    output.event(&CaseReport::from_case(&case))?;
    Ok(ExitCode::Done)
}

/// Signs and submits this operator's vote for a motion, which is a decision about replicas' conduct that
/// operators of several owners must sign. `build_motion` gets the current conduct settings.
async fn vote(
    operator: OperatorArguments,
    build_motion: impl FnOnce(ConductSettings) -> Motion,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let session = operator.open_session(output).await?;
    let (overview, _statuses) = session.replicas.await_conduct_overview(accept_any).await?;
    let motion = build_motion(overview.settings);
    if matches!(motion, Motion::Settings { .. }) {
        output.human_line(format_args!("current settings: {}", overview.settings))?;
    }
    let (request, still_open) = session.sign_motion(motion.clone()).await?;
    output.event(&MotionSignedEvent::new(motion, request, still_open))?;
    Ok(ExitCode::Done)
}
