//! `quorate resume`: lets an operator lift stops.
//!
//! Invariant: it lifts only the stops that it has displayed. Plans made before those stops stay on hold, and
//! only a plan logged afterwards may be applied.

use serde::Serialize;
use std::{collections::BTreeMap, fmt};

use crate::{
    ExitCode, Failure,
    common::operator::{OperatorArguments, TargetArguments, submit_and_report},
    output::CliOutput,
};
use quorate_api::status::StopStatus;
use quorate_client::{ClusterConnection, operator::resume_request, text::mode_name};
use quorate_explain::text::describe_stop_details;
use quorate_types::{KeyId, TargetId, Utc};

const HELP_EXAMPLES: &str = "\
Examples:
  export QUORATE_ROOT=root.json
  export QUORATE_REPLICAS=https://10.0.0.1:8100,https://10.0.0.2:8100,https://10.0.0.3:8100
  quorate resume --target airflow/extract_pool --operator-key operator.key
  quorate resume --all --operator-key operator.key

The command first shows the active stops, as confirmed by f+1 replicas. The signed request lists them, so it cannot \
lift a stop that is issued later. An operator can lift their own stops, and an operator of the target's owner can \
lift all stops. The plan that was newest at the time of the stop stays on hold; the next plan is applied.

From rules 3 on, an operator of the target's owner can also resume a target that is not stopped. This clears \
its backoff, its conflict with another controller, or the halt of a template that covers it.

Exit codes: 0 committed (prints each target's mode from the certified head), 1 no replica accepted the request or \
the head did not arrive in time, 4 the key or the request was refused.";

/// Resume stopped targets, so that their next plans are applied
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct ResumeArgs {
    #[command(flatten)]
    targets: TargetArguments,
    /// Lift only the stops that a restore or a recovery has set, and keep those of operators
    #[arg(long)]
    recovery_only: bool,
    #[command(flatten)]
    operator: OperatorArguments,
}

/// Prints the active stops, submits a request that lifts them, and prints the certified head that reflects
/// it. With `--recovery-only`, it lifts only the stops that a recovery from a lost quorum created, and
/// submits nothing if there are none.
pub async fn run(arguments: ResumeArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let session = arguments.operator.open_session(output).await?;
    let targets = arguments.targets.selection();
    let ClusterConnection { client, root, progress, .. } = &session.replicas;
    let mut stops = client.fetch_active_stops(&targets, root, progress.of_responses()).await?;
    let has_stops = stops.stops.values().any(|target_stops| !target_stops.is_empty());
    if has_stops {
        output.event(&ActiveStopsEvent {
            asked: client.replica_count(),
            said_by: stops.said_by,
            stops: &stops.stops,
        })?;
    }
    if arguments.recovery_only {
        // Keep only the stops from a recovery. Recovering from a lost quorum stops every target (FOLD-N8). No
        // operator signs those stops, so their key ID is zero.
        for target_stops in stops.stops.values_mut() {
            target_stops.retain(|stop| stop.keyid == KeyId::ZERO);
        }
        // If none is left, submit nothing. A request without stops would not be harmless, because it clears
        // the targets' halts and backoffs.
        if stops.stops.values().all(Vec::is_empty) {
            output.human_line("nothing to resume: no target has a stop from a recovery")?;
            return Ok(ExitCode::Done);
        }
    }
    submit_and_report(&session, resume_request(targets, &stops, session.key_id()), output).await
}

/// The operator stops that are currently in force. They are printed before the operator signs a request to
/// resume targets.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "in_force")]
struct ActiveStopsEvent<'a> {
    asked: usize,
    said_by: usize,
    stops: &'a BTreeMap<TargetId, Vec<StopStatus>>,
}

impl fmt::Display for ActiveStopsEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { asked, said_by: confirmed_by, stops } = self;
        write!(f, "active stops, confirmed by {confirmed_by} of {asked} replicas:")?;
        for (target, stops) in *stops {
            let target = quorate_documents::pattern::display_name(target);
            if stops.is_empty() {
                write!(f, "\n  {target}: not stopped")?;
            }
            for stop in stops {
                let since = stop.since_ms.map_or_else(String::new, |since| format!(" since {}", Utc(since)));
                let details = describe_stop_details(stop.until_ms, stop.reason.as_deref());
                write!(f, "\n  {target}: {} by {}{since}{details}", mode_name(stop.mode), stop.operator)?;
            }
        }
        Ok(())
    }
}
