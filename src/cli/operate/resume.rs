//! `quorate resume`: lets an operator lift stops.
//!
//! Invariant: it lifts only the stops that it has displayed. Plans made before those stops stay on hold, and
//! only a plan logged afterwards may be applied.

use std::collections::BTreeMap;

use crate::{
    ExitCode, Failure,
    common::operator::{OperatorArguments, OperatorSession, TargetArguments},
    output::CliOutput,
};
use quorate_client::ActiveStops;
use quorate_knowledge::operator_request::{OperatorAction, TargetSelection};
use quorate_types::KeyId;

const HELP_EXAMPLES: &str = "\
Examples:
  export QUORATE_ROOT=root.json
  export QUORATE_REPLICAS=https://10.0.0.1:8100,https://10.0.0.2:8100,https://10.0.0.3:8100
  quorate resume --target airflow/extract_pool --operator-key operator.key
  quorate resume --all --operator-key operator.key

The command first shows the active stops, as confirmed by f+1 replicas. The signed request lists them, so it cannot \
lift a stop that is issued later. An operator can lift their own stops, and an operator of the target's owner can \
lift all stops. The plan that was newest at the time of the stop stays on hold; the next plan is applied.

Under rules version 3, an operator of the target's owner can also resume a target that is not stopped. This clears \
its backoff, its conflict with another controller, or the halt of a template that covers it.

Exit codes: 0 committed (prints each target's mode from the certified head), 1 no replica accepted the request or \
the head did not arrive in time, 4 the key or the request was refused.";

/// Resume stopped targets, so that their next plans are applied
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct ResumeArgs {
    #[command(flatten)]
    targets: TargetArguments,
    #[command(flatten)]
    operator: OperatorArguments,
}

/// Submits the resume request and prints the certified head that reflects it.
pub async fn run(arguments: ResumeArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let session = OperatorSession::open(arguments.operator, output).await?;
    let targets = arguments.targets.selection();
    let stops = session.show_active_stops(&targets).await?;
    session.submit_and_report(resume_request(targets, &stops, session.key_id())).await
}

/// Returns the request with which the operator with this key lifts exactly these stops.
pub(crate) fn resume_request(targets: TargetSelection, active: &ActiveStops, key: KeyId) -> OperatorAction {
    let mut seen = BTreeMap::new();
    for stop in active.stops.values().flatten() {
        let newest = seen.entry(stop.keyid).or_insert(stop.counter);
        *newest = stop.counter.max(*newest);
    }
    if seen.is_empty() {
        // A request must list at least one operator's stops. No stop has counter 0, so this clears only a
        // halt, a backoff or a conflict.
        seen.insert(key, 0);
    }
    OperatorAction::Resume { targets, seen }
}
