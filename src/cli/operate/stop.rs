//! `quorate stop`: lets an operator stop targets, and prints the quorum-signed head that confirms the stop.
//!
//! Invariant: this process only submits a signed request. It does not stop anything itself.

use crate::common::unmatched::suggest_target;
use crate::{
    ExitCode, Failure,
    common::{
        operator::{OperatorArguments, TargetArguments, submit_and_report},
        text::parse_reason,
    },
    output::CliOutput,
};
use quorate_client::{
    ProgressLevel, STOP_THE_AGENTS, describe_targets,
    operator::{parse_hold_duration, stop_request},
};
use quorate_knowledge::operator_request::StopMode;

const HELP_EXAMPLES: &str = "\
Examples:
  export QUORATE_ROOT=root.json
  export QUORATE_REPLICAS=https://10.0.0.1:8100,https://10.0.0.2:8100,https://10.0.0.3:8100
  quorate stop --target airflow/extract_pool --operator-key operator.key
  quorate stop --target airflow/extract_pool --reason \"database migration\" --for 2h --operator-key operator.key
  quorate stop --all --revoke --operator-key operator.key

The request is sent to every replica, with retries, until f+1 replicas report it as committed and a head signed by \
a quorum shows the stop. With --root, the head is verified against that file. Otherwise the command uses the root \
that a majority of the given replicas serve. A minority can neither fake nor prevent a stop, so list all replicas.

Any operator whose scope includes the target may stop it. Its agents then apply no new plans, and earlier changes \
stay in place. No plans are made for the target until the operator who stopped it, or an operator of its owner, \
runs `quorate resume`, or until --for has passed. Stopping a target again never shortens your earlier stop.

Exit codes: 0 a certified head shows the stop, 1 no replica accepted the request or the head did not arrive in time, \
3 the target was resumed in the meantime, 4 the key or the request was refused.";

/// How long a stop may take before the operator is shown another way. With a quorum it takes under a second.
const USUAL_WAIT: std::time::Duration = std::time::Duration::from_secs(5);

/// Stop targets, so that their agents apply no new plans
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct StopArgs {
    #[command(flatten)]
    targets: TargetArguments,
    /// Also revoke each target's newest plan
    #[arg(long)]
    revoke: bool,
    /// Why you stop them; status, why and history show it
    #[arg(long, value_name = "TEXT", value_parser = parse_reason)]
    reason: Option<String>,
    /// End the stop after this long, such as 2h [default: when it is lifted]
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_hold_duration)]
    lasts: Option<quorate_types::Millis>,
    #[command(flatten)]
    operator: OperatorArguments,
}

/// Submits the stop request and prints the certified head that reflects it.
pub async fn run(arguments: StopArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let mode = if arguments.revoke { StopMode::Revoked } else { StopMode::Hold };
    let target_ids = arguments.targets.targets.clone();
    let targets = arguments.targets.selection();
    let description = describe_targets(&targets);
    let stop = async {
        let session = arguments
            .operator
            .open_session(output)
            .await
            .map_err(|failure| not_stopped(failure, &description))?;
        let request = stop_request(targets, mode, arguments.reason, arguments.lasts);
        match submit_and_report(&session, request, output).await {
            Err(failure) => Err(suggest_target(failure, &target_ids, arguments.operator.cluster()).await),
            done @ Ok(_) => done,
        }
    };

    // A stop may be an emergency. If it is slow, show another way to stop, but keep trying.
    let mut stop = Box::pin(stop);
    output
        .progress()
        .report(ProgressLevel::Step, format_args!("not stopped yet: {description}; asking the replicas"));
    if let Ok(result) = tokio::time::timeout(USUAL_WAIT, &mut stop).await {
        return result;
    }
    output
        .progress()
        .report(ProgressLevel::Warning, format_args!("NOT stopped yet: {description}; {STOP_THE_AGENTS}"));
    stop.await
}

/// Makes a failure to reach the replicas state first that nothing is stopped.
fn not_stopped(failure: Failure, names: &str) -> Failure {
    match failure {
        Failure::Told { code: ExitCode::Failed, error, .. } => {
            Failure::operation_error(error.context(format!("NOT stopped: {names}")))
                .with_hint(STOP_THE_AGENTS)
        }
        Failure::Told { .. } | Failure::OutputClosed => failure,
    }
}
