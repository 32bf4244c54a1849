//! `quorate relearn`: discards what has been learned about a pool's workers.

use crate::{
    ExitCode, Failure,
    common::{
        cluster::parse_target,
        operator::{OperatorArguments, submit_and_report},
    },
    output::CliOutput,
};
use quorate_knowledge::operator_request::OperatorAction;
use quorate_types::TargetId;

const HELP_EXAMPLES: &str = "\
Example:
  quorate relearn --target workers --operator-key operator.key

A policy that scales a pool learns how long workers take to start, what each one adds, and whether more of them have \
stopped helping. `quorate why TARGET` shows this. Reset it after you have changed the workers or removed a bottleneck. \
A limited pool then grows at once to the size that its backlog needs. If the bottleneck remains, the pool is limited again \
after a few minutes at that size. The estimate of the load is kept. The operator's scope must allow `resume`.

Exit codes: 0 done, 1 no replica accepted the request, 4 the key or the request was refused.";

/// Reset what has been learned about a pool's workers
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct RelearnArgs {
    /// The pool; may be repeated
    #[arg(long = "target", value_name = "NAME", required = true, value_parser = parse_target)]
    targets: Vec<TargetId>,
    #[command(flatten)]
    operator: OperatorArguments,
}

/// Submits the request and waits until it is committed.
pub async fn run(arguments: RelearnArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let session = arguments.operator.open_session(output).await?;
    submit_and_report(
        &session,
        OperatorAction::Relearn { targets: arguments.targets.into_iter().collect() },
        output,
    )
    .await
}
