//! `quorate replica`: the standing and the case of each replica, and what operators of several owners decide about them.
//!
//! Invariant: what is shown as agreed, f + 1 replicas have said alike; `verify` asks nobody.

mod shown;

use std::path::{Path, PathBuf};

use self::shown::{Ranking, ShownCase};
use crate::{
    ExitCode, Failure,
    common::{
        cluster::read_document,
        motion::Seconded,
        operator::{OperatorArguments, ReplicaArguments, Replicas, Session, failure, progress},
        roots::{RootFiles, verify_in_any},
        runtime::wait_for,
        words::long_span,
    },
    output::Output,
};
use quorate_knowledge::conduct::{ConductSettings, MAX_CASE_BYTES, Motion, VerifiedCase};
use quorate_runtime::durable::replace_file;
use quorate_types::{Millis, ReplicaIndex, Sensitivity};

const EXAMPLES: &str = "\
Examples:
  quorate replica list
      all replicas, the lowest standing first; the threat level; who reaches whom
  quorate replica show r2 --out case.json
      everything observed and proven of r2, and the document that f+1 replicas have signed
  quorate replica verify case.json --root root.json
  quorate replica set --respond on --operator-key operator.key
      responses take effect, once operators of enough owners have signed the same
  quorate replica lift r2 --operator-key operator.key

docs/conduct.md explains patterns, standing and responses.

Exit codes: 0 done, 1 the replicas do not answer or agree, 3 `list` shows a response or a broken link, 4 refused.";

/// See how replicas behave, and decide what follows
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: ReplicaCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ReplicaCommand {
    /// Rank the replicas by their standing
    List(ReplicaArguments),
    /// Show the case of one replica
    Show {
        /// The replica, such as r2
        #[arg(value_name = "REPLICA")]
        name: ReplicaIndex,
        /// Write the signed case to this file
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        #[command(flatten)]
        replicas: ReplicaArguments,
    },
    /// Verify a signed case against a root, offline
    Verify {
        /// The case, as `show --out` writes it
        file: PathBuf,
        #[command(flatten)]
        roots: RootFiles,
    },
    /// Sign for other settings; those that are not given stay
    Set {
        #[command(flatten)]
        changes: SettingFlags,
        #[command(flatten)]
        operator: OperatorArguments,
    },
    /// Sign for ending all responses to a replica, and restoring its standing
    Lift(Subject),
    /// Sign for a quarantine that a lasting pattern has proposed
    Quarantine(Subject),
}

#[derive(Debug, clap::Args)]
struct Subject {
    /// The replica, such as r2
    #[arg(value_name = "REPLICA")]
    name: ReplicaIndex,
    #[command(flatten)]
    operator: OperatorArguments,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Switch {
    On,
    Off,
}

#[derive(Debug, clap::Args)]
#[group(required = true)]
struct SettingFlags {
    /// Whether responses take effect, or are only shown [at first: off]
    #[arg(long)]
    respond: Option<Switch>,
    /// How many witnesses a pattern needs; 0 stands for f+1 [at first: 0]
    #[arg(long, value_name = "COUNT")]
    witnesses: Option<u16>,
    /// How readily patterns are noted: low, normal or high [at first: normal]
    #[arg(long, value_name = "LEVEL", value_parser = sensitivity)]
    sensitivity: Option<Sensitivity>,
    /// How long the first quarantine lasts [at first: 1h]
    #[arg(long, value_name = "SPAN", value_parser = long_span)]
    quarantine: Option<Millis>,
    /// How long a case lists evidence [at first: 90d]
    #[arg(long, value_name = "SPAN", value_parser = long_span)]
    retention: Option<Millis>,
    /// Whether standby roots may switch the protocol [at first: on]
    #[arg(long)]
    switch: Option<Switch>,
    /// The least time between two such switches [at first: 1h]
    #[arg(long, value_name = "SPAN", value_parser = long_span)]
    switch_pause: Option<Millis>,
}

fn sensitivity(name: &str) -> Result<Sensitivity, &'static str> {
    serde_json::from_value(name.into()).map_err(|_| "expected low, normal or high")
}

impl SettingFlags {
    fn over(&self, settings: ConductSettings) -> ConductSettings {
        ConductSettings {
            respond: self.respond.map_or(settings.respond, |it| it == Switch::On),
            witnesses: self.witnesses.unwrap_or(settings.witnesses),
            sensitivity: self.sensitivity.unwrap_or(settings.sensitivity),
            quarantine_ms: self.quarantine.unwrap_or(settings.quarantine_ms),
            retention_ms: self.retention.unwrap_or(settings.retention_ms),
            switch: self.switch.map_or(settings.switch, |it| it == Switch::On),
            switch_pause_ms: self.switch_pause.unwrap_or(settings.switch_pause_ms),
        }
    }
}

/// Runs the command.
///
/// # Errors
/// [`Failure`] with code 4 when a document or a request is refused, and 1 when the replicas do not agree.
pub(crate) fn run(arguments: Arguments, output: Output) -> Result<ExitCode, Failure> {
    match arguments.command {
        ReplicaCommand::List(replicas) => wait_for(list(replicas, output)),
        ReplicaCommand::Show { name, out, replicas } => wait_for(show(name, out, replicas, output)),
        ReplicaCommand::Verify { file, roots } => verify(&file, &roots, output),
        ReplicaCommand::Set { changes, operator } => wait_for(second(
            operator,
            |settings| Motion::Settings { settings: changes.over(settings) },
            output,
        )),
        ReplicaCommand::Lift(Subject { name, operator }) => {
            wait_for(second(operator, |_| Motion::Lift { replica: name }, output))
        }
        ReplicaCommand::Quarantine(Subject { name, operator }) => {
            wait_for(second(operator, |_| Motion::Quarantine { replica: name }, output))
        }
    }
}

async fn list(arguments: ReplicaArguments, output: Output) -> Result<ExitCode, Failure> {
    let (overview, said) = Replicas::open(arguments, output).await?.conduct(|_| true).await?;
    let ranking = Ranking::of(overview, &said);
    output.event(&ranking)?;
    Ok(if ranking.is_troubled() { ExitCode::Degraded } else { ExitCode::Done })
}

async fn show(
    replica: ReplicaIndex,
    out: Option<PathBuf>,
    arguments: ReplicaArguments,
    output: Output,
) -> Result<ExitCode, Failure> {
    let replicas = Replicas::open(arguments, output).await?;
    let Replicas { client, root, .. } = &replicas;
    if root.committee().key(replica).is_none() {
        let last = root.committee().size().replicas() - 1;
        return Err(Failure::usage(anyhow::anyhow!("{replica}: the replicas are r0 to r{last}")));
    }
    let case = match client.case(replica, root, progress(output)).await {
        Ok(case) => case,
        // Under rules 1 the overview says better why.
        Err(error) => return Err(replicas.conduct(|_| true).await.err().unwrap_or_else(|| failure(error))),
    };
    if let Some(out) = &out {
        let cannot = |error| {
            Failure::failed(anyhow::Error::new(error).context(format!("cannot write {}", out.display())))
        };
        replace_file(out, &case.envelope().to_json()).map_err(cannot)?;
    }
    output.event(&ShownCase::of(&case))?;
    Ok(ExitCode::Done)
}

fn verify(file: &Path, roots: &RootFiles, output: Output) -> Result<ExitCode, Failure> {
    let (document, roots) = (read_document(file, MAX_CASE_BYTES)?, roots.read()?);
    let case = verify_in_any(&roots, file, |committee| VerifiedCase::verify(&document, committee))?;
    output.event(&ShownCase::of(&case))?;
    Ok(ExitCode::Done)
}

/// Signs the motion that follows from the settings in force.
async fn second(
    operator: OperatorArguments,
    motion: impl FnOnce(ConductSettings) -> Motion,
    output: Output,
) -> Result<ExitCode, Failure> {
    let session = Session::open(operator, output).await?;
    let (overview, _) = session.replicas.conduct(|_| true).await?;
    let motion = motion(overview.settings);
    if matches!(motion, Motion::Settings { .. }) {
        output.say(format_args!("in force: {}", overview.settings))?;
    }
    let (request, open) = session.second(motion.clone()).await?;
    output.event(&Seconded::of(motion, request, open))?;
    Ok(ExitCode::Done)
}
