//! `quorate stop`: lets an operator stop targets, and prints the quorum-signed head that confirms the stop.
//!
//! Invariant: this process only submits a signed request. It does not stop anything itself.

use crate::{
    ExitCode, Failure,
    common::operator::{OperatorArguments, Session, TargetArguments},
    output::Output,
};
use quorate_knowledge::operator_request::{OperatorAction, StopMode};

const EXAMPLES: &str = "\
Examples:
  export QUORATE_ROOT=root.json
  export QUORATE_REPLICAS=https://10.0.0.1:8100,https://10.0.0.2:8100,https://10.0.0.3:8100
  quorate stop --target airflow/extract_pool --operator-key operator.key
  quorate stop --all --revoke --operator-key operator.key

The request goes to every replica, again to those that cannot take it at once, until f+1 replicas say that it is \
committed and a head that a quorum signed shows it. With --root that head is verified against the root in the file. \
Without, the root is the one that more than half of the given replicas serve: fewer can neither fake nor prevent a \
stop, so name all replicas.

Any operator may stop any target. Agents then apply nothing new; what is applied stays. Nothing is planned for the \
target until `quorate resume`, by the operator who stopped it or by one of the target's owner.

Exit codes: 0 a certified head shows the stop, 1 nobody took it or its head did not come in time, 3 it was resumed \
meanwhile, 4 the key or the request is refused.";

/// Stop targets, so that their agents apply no new plans
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    targets: TargetArguments,
    /// Also revoke each target's newest plan
    #[arg(long)]
    revoke: bool,
    #[command(flatten)]
    operator: OperatorArguments,
}

/// Submits the stop request and prints the certified head that reflects it.
///
/// # Errors
/// Returns a [`Failure`] if the request is refused or its outcome is unknown.
pub async fn run(arguments: Arguments, output: Output) -> Result<ExitCode, Failure> {
    let mode = if arguments.revoke { StopMode::Revoked } else { StopMode::Hold };
    let session = Session::open(arguments.operator, output).await?;
    session.order(OperatorAction::Stop { targets: arguments.targets.selection(), mode }).await
}
