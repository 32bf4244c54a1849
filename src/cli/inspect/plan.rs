//! `quorate plan`: lists, explains, replays, approves and rejects plans.
//!
//! `explain` and `replay` run the real planner on an evidence bundle, which holds a plan's inputs and is
//! referenced by digest. With a bundle file they work offline. Invariant: a bundle is never trusted. The
//! result is compared with a certified plan, or the output states that it was not compared.

mod approve;
mod explain;
mod focus;
mod replay;
mod source;

use std::path::PathBuf;

use crate::{
    ExitCode, Failure,
    common::{operator::OperatorArguments, runtime::run_async},
    output::CliOutput,
};
use approve::ApprovalDecision;
use source::{BundleSource, PlanName, fetch_plan_and_bundle};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate plan list
      list the newest plans of every target
  quorate plan explain 32 --replica http://10.0.0.1:8100
      show the inputs of control cycle 32 and each policy's decision
  quorate plan evidence de52591a --replica http://10.0.0.1:8100 --write evidence.bundle
      save the inputs that a plan was derived from
  quorate plan replay --bundle evidence.bundle --plan plan.json
      recompute the plan offline from these two files, and compare it byte for byte
  quorate plan approve de52591a --operator-key operator.key --root root.json
      approve a pending plan so that agents can apply it; `quorate status` lists pending plans

Identify a plan by a prefix of its digest or by its control cycle number, as shown by `quorate plan list`. A replay proves \
that the rules produce this plan from these inputs. `quorate verify` proves that a quorum signed the plan, and therefore had \
these inputs. Neither check needs a replica.

Exit codes: 0 done, 1 the replica does not respond or a file cannot be read, 4 the plan does not follow from the \
bundle, or the approval or rejection is refused.";

/// List, explain, replay, approve or reject plans
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct PlanArgs {
    #[command(subcommand)]
    command: PlanCommand,
}

#[derive(Debug, clap::Subcommand)]
enum PlanCommand {
    List(super::plans::PlanListArgs),
    /// For a control cycle that made a plan, show its inputs, why each policy did or did not fire, and
    /// whether its plans pass the safety checks
    Explain {
        #[command(flatten)]
        plan: PlanInputArgs,
        /// Limit policies that use `for_each` to these targets, such as 'airflow/dag/etl_*' [default: the
        /// selected plan's target, or, if a cycle is selected, every target with a finding]
        #[arg(long, value_name = "PATTERN", help_heading = None::<&str>)]
        target: Option<String>,
    },
    /// Recompute a cycle's plans and compare them with the certified plan
    Replay(PlanInputArgs),
    /// Save a plan's evidence bundle to a file
    Evidence(SaveBundleArgs),
    /// Show a plan that is waiting for approval, then approve it
    Approve(Box<ApprovalArgs>),
    /// Show a plan that is waiting for approval, then reject it
    Reject(Box<ApprovalArgs>),
}

#[derive(Debug, clap::Args)]
struct ApprovalArgs {
    /// The plan, identified by a prefix of its digest or by its control cycle number
    #[arg(value_name = "PLAN")]
    name: PlanName,
    #[command(flatten)]
    operator: OperatorArguments,
}

#[derive(Debug, clap::Args)]
struct PlanInputArgs {
    #[command(flatten)]
    source: BundleSource,
    /// The certified plan's envelope file, to compare the result with
    #[arg(long, value_name = "FILE", requires = "bundle", help_heading = None::<&str>)]
    plan: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
struct SaveBundleArgs {
    #[command(flatten)]
    source: BundleSource,
    /// Where to write the bundle
    #[arg(long, value_name = "FILE", help_heading = None::<&str>)]
    write: PathBuf,
}

/// Runs `quorate plan`.
///
/// # Errors
/// Returns [`Failure`] with code 4 if replaying a plan's evidence bundle does not reproduce the plan, and 1
/// if an input cannot be read or fetched.
pub fn run(arguments: PlanArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.command {
        PlanCommand::List(arguments) => run_async(super::plans::run(arguments, output)),
        PlanCommand::Explain { plan: PlanInputArgs { source, plan }, target } => {
            explain::run(&source.load_bundle(plan.as_deref())?, target.as_deref(), output)
        }
        PlanCommand::Replay(PlanInputArgs { source, plan }) => {
            replay::run(&source.load_bundle(plan.as_deref())?, output)
        }
        PlanCommand::Evidence(SaveBundleArgs { source, write }) => {
            run_async(async { fetch_plan_and_bundle(&source).await?.write(&write, output) })
        }
        PlanCommand::Approve(arguments) => {
            run_async(approve::run(arguments.name, ApprovalDecision::Approve, arguments.operator, output))
        }
        PlanCommand::Reject(arguments) => {
            run_async(approve::run(arguments.name, ApprovalDecision::Reject, arguments.operator, output))
        }
    }
}
