//! `quorate drill`: injects a fault that is announced to all replicas, and reports its impact.
//!
//! This process only signs a request. The replicas that belong to the operator's owner inject the fault.
//! Invariant: the drill ends after its duration, even if this process dies.

use serde::Serialize;
use std::{collections::BTreeMap, fmt, time::Duration};

use crate::{
    ExitCode, Failure,
    common::{
        connection::accept_any, motion::MotionSignedEvent, operator::OperatorArguments, text::write_table,
        time::parse_any_duration,
    },
    output::CliOutput,
};
use quorate_api::status::{DrillMeasurements, DrillReport};
use quorate_client::{Diagnosis as _, ErrorKind, OperatorSession};
use quorate_knowledge::conduct::{ConductOverview, Drill, DrillEnd, DrillFault, Motion};
use quorate_runtime::lifecycle::wait_for_shutdown_request;
use quorate_types::{Digest, Millis, ReplicaIndex, format_duration};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate drill stop-leader r2 --for 1m --operator-key operator.key
  quorate drill delay-links r2 --by 300ms --operator-key operator.key
  quorate drill cut-links r2 --to r0 --operator-key operator.key
  quorate drill end --operator-key operator.key

A replica takes part only if an operator of its owner has signed. A drill starts only if all replicas are healthy, and stops as \
soon as another replica fails. Ctrl-C also stops it. The report compares the drill with the five minutes before it.

Exit codes: 0 completed or waiting for other owners, 1 the replicas do not respond, 3 ended early, 4 refused.";

/// Inject a temporary fault and measure its impact
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct DrillArgs {
    #[command(subcommand)]
    command: DrillCommand,
}

#[derive(Debug, clap::Subcommand)]
enum DrillCommand {
    /// Make the replica propose nothing while it is the leader
    StopLeader(DrillScopeArgs),
    /// Delay every message that the replica sends
    DelayLinks(DrillDelayArgs),
    /// Drop messages to and from peers; if all peers are cut off, the replica still receives messages, so
    /// that it learns when the drill ends
    CutLinks {
        /// A peer to disconnect, such as r0; repeat for each peer [default: all]
        #[arg(long, value_name = "REPLICA")]
        to: Vec<ReplicaIndex>,
        #[command(flatten)]
        drilled: DrillScopeArgs,
    },
    /// Slow down every flush of the replica's journal
    SlowDisk(DrillDelayArgs),
    /// Disconnect the replica from Postgres
    StopPostgres(DrillScopeArgs),
    /// Make the replica reject telemetry, which its relays queue until the drill ends
    StopRelay(DrillScopeArgs),
    /// Stop the running drill
    End(OperatorArguments),
}

#[derive(Debug, clap::Args)]
struct DrillScopeArgs {
    /// The replicas to inject the fault into, such as r2; at most f, the number of faults tolerated
    #[arg(value_name = "REPLICA", required = true)]
    names: Vec<ReplicaIndex>,
    /// How long the drill lasts; at most 10m
    #[arg(long = "for", value_name = "DURATION", default_value = "1m", value_parser = parse_any_duration)]
    lasts: Millis,
    #[command(flatten)]
    operator: OperatorArguments,
}

#[derive(Debug, clap::Args)]
struct DrillDelayArgs {
    /// The delay to add; at most 2s
    #[arg(long, value_name = "DURATION", default_value = "200ms", value_parser = parse_any_duration)]
    by: Millis,
    #[command(flatten)]
    drilled: DrillScopeArgs,
}

/// Signs the motion (a vote of operators) for a drill, which injects a fault for a limited time. If that was
/// the last signature needed, it waits for the drill to end and prints the report. The result is degraded if
/// the drill ended early.
///
/// # Errors
/// Returns [`Failure`] with code 4 if the drill is refused, and 1 if the replicas do not respond.
pub(crate) async fn run(arguments: DrillArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let (fault, DrillScopeArgs { names, lasts, operator }) = match arguments.command {
        DrillCommand::StopLeader(drilled) => (DrillFault::StopLeader {}, drilled),
        DrillCommand::DelayLinks(DrillDelayArgs { by, drilled }) => {
            (DrillFault::DelayLinks { by_ms: by }, drilled)
        }
        DrillCommand::CutLinks { to, drilled } => {
            (DrillFault::CutLinks { peers: to.into_iter().collect() }, drilled)
        }
        DrillCommand::SlowDisk(DrillDelayArgs { by, drilled }) => {
            (DrillFault::SlowDisk { by_ms: by }, drilled)
        }
        DrillCommand::StopPostgres(drilled) => (DrillFault::StopPostgres {}, drilled),
        DrillCommand::StopRelay(drilled) => (DrillFault::StopRelay {}, drilled),
        DrillCommand::End(operator) => {
            let (request, open_motion) =
                operator.open_session(output).await?.sign_motion(Motion::EndDrill {}).await?;
            output.event(&MotionSignedEvent::new(Motion::EndDrill {}, request, open_motion))?;
            return Ok(ExitCode::Done);
        }
    };

    let mut session = operator.open_session(output).await?;
    // This fails before anything is signed if the cluster's rules do not support drills.
    session.replicas.await_conduct_overview(accept_any).await?;
    let motion = Motion::Drill {
        drill: Drill { replicas: names.into_iter().collect(), trouble: fault, lasts_ms: lasts },
    };
    // Install the signal handler before sending the request, so that Ctrl-C cannot kill this process and
    // leave the drill running.
    let interrupted = tokio::spawn(wait_for_shutdown_request());
    let (request, open_motion) = session.sign_motion(motion.clone()).await?;
    // A motion that is still open needs the signatures of other owners.
    let has_begun = open_motion.is_none();
    output.event(&MotionSignedEvent::new(motion, request, open_motion))?;
    if !has_begun {
        return Ok(ExitCode::Done);
    }

    output.human_line(format_args!(
        "the drill runs for {}, and the report follows one or two windows later; Ctrl-C ends the drill \
         now",
        format_duration(lasts)
    ))?;
    let time_for_report = Duration::from_millis(lasts.as_millis()) + DRILL_END_GRACE;
    session.replicas.client = session.replicas.client.with_extended_deadline(time_for_report);
    let report = tokio::select! {
        report = await_report(&session, request) => report?,
        _ = interrupted => {
            end_drill_early(&mut session).await?;
            await_report(&session, request).await?
        }
    };
    output.event(&report)?;
    let ran_in_full = report.end == Some(DrillEnd::Completed) && report.early_stop_reason().is_none();
    Ok(if ran_in_full { ExitCode::Done } else { ExitCode::Degraded })
}

/// Signs the motion that ends the running drill.
async fn end_drill_early(session: &mut OperatorSession) -> Result<(), Failure> {
    // Each request of a session needs a new counter.
    session.advance_counter();
    match session.sign_motion(Motion::EndDrill {}).await {
        Ok(_) => Ok(()),
        // The request is refused if the drill has just ended anyway.
        Err(error) if error.kind() == ErrorKind::Refused => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Extra time to wait for a drill to end, on top of its duration and `--timeout`. It is needed because the
/// time that the replicas agree on advances only once per window.
const DRILL_END_GRACE: Duration = Duration::from_secs(120);

/// Waits until the drill that `request` started has ended, and collects each replica's measurements of it.
async fn await_report(session: &OperatorSession, request: Digest) -> Result<DrillSummary, Failure> {
    let is_over = |overview: &ConductOverview| {
        overview.drill.as_ref().is_some_and(|record| record.request == request && record.end.is_some())
    };
    let (overview, statuses) = session.replicas.await_conduct_overview(is_over).await?;
    let measured = statuses.into_iter().filter_map(|status| {
        // A replica may have no measurements, or only those of another drill.
        let report = status.drill.filter(|report| report.request == request)?;
        Some((status.replica, report))
    });
    Ok(DrillSummary {
        request,
        end: overview.drill.and_then(|record| record.end),
        measured: measured.collect(),
    })
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "drill_report")]
struct DrillSummary {
    request: Digest,
    end: Option<DrillEnd>,
    /// The measurements that each replica reports, by replica name.
    measured: BTreeMap<String, DrillReport>,
}

impl DrillSummary {
    fn early_stop_reason(&self) -> Option<(&String, &String)> {
        self.measured.iter().find_map(|(replica, report)| Some((replica, report.ended_for.as_ref()?)))
    }
}

impl fmt::Display for DrillSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let commands_per_minute =
            |period: &DrillMeasurements| (period.commands * 60).checked_div(period.seconds);
        let row = |replica: &String, DrillReport { before, during, .. }: &DrillReport| {
            // Formats one cell, such as `12 -> 40`. A figure that was not measured is `-`.
            let before_and_during = |figure: fn(&DrillMeasurements) -> Option<u64>| {
                let [before, during] = [before, during]
                    .map(|period| figure(period).map_or("-".to_owned(), |value| value.to_string()));
                format!("{before} -> {during}")
            };
            vec![
                replica.clone(),
                before_and_during(|period| Some(period.seconds)),
                before_and_during(commands_per_minute),
                before_and_during(|period| period.commit_p99_ms.map(Millis::as_millis)),
                before_and_during(|period| period.cycle_ms.map(Millis::as_millis)),
                before_and_during(|period| period.plan_ms.map(Millis::as_millis)),
                before_and_during(|period| Some(period.plans)),
                before_and_during(|period| Some(period.plans_lost)),
            ]
        };
        writeln!(f, "before the drill -> during the drill, as measured by each replica:")?;
        let heading = [
            "REPLICA",
            "SECONDS",
            "COMMANDS/MIN",
            "COMMIT P99 MS",
            "CYCLE P50 MS",
            "PLAN P50 MS",
            "PLANS",
            "LOST",
        ];
        write_table(f, &heading, self.measured.iter().map(|(replica, report)| row(replica, report)))?;
        if let Some((replica, why)) = self.early_stop_reason() {
            writeln!(f, "{replica} stopped injecting the fault early, because {why}")?;
        }
        if let Some(end) = &self.end {
            write!(f, "drill ended: {end}")?;
        }
        Ok(())
    }
}
