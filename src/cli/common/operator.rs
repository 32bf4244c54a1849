//! The flags of the commands that query all replicas or sign a request, and the printing of a request's result.

use std::time::Duration;

use super::{cluster::parse_target, connection::ClusterFlags};
use crate::common::time::seconds_in;
use crate::{ExitCode, Failure, output::CliOutput};
use quorate_client::{ClusterConnection, OperatorSession};
use quorate_knowledge::operator_request::{OperatorAction, TargetSelection};
use quorate_types::TargetId;

/// The flags that select the replicas to query, the pinned root and the timeout.
#[derive(Debug, clap::Args)]
pub(crate) struct ReplicaQueryArgs {
    /// How long to wait for the result, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = seconds_in(1..=u64::MAX))]
    pub(crate) timeout: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,
}

/// The flags that identify the operator and the replicas that receive the request.
#[derive(Debug, clap::Args)]
pub(crate) struct OperatorArguments {
    /// The request counter, which prevents replays; it must be higher than this key's previous counter, by no
    /// more than 2^44 [default: the higher of the Unix time in milliseconds and the previous counter plus 1]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    counter: Option<u64>,
    #[command(flatten)]
    replicas: ReplicaQueryArgs,
}

/// The flags that select which targets an operator stops or resumes.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false, id = "which")]
pub(crate) struct TargetArguments {
    /// A target's name; repeat for each target
    #[arg(long = "target", value_name = "NAME", value_parser = parse_target)]
    pub(crate) targets: Vec<TargetId>,
    /// Select all targets; for `resume`, select all targets that this operator is allowed to resume
    #[arg(long)]
    all: bool,
}

impl TargetArguments {
    pub(crate) fn selection(self) -> TargetSelection {
        if self.all {
            TargetSelection::All(quorate_knowledge::operator_request::AllTargets::All)
        } else {
            TargetSelection::These(self.targets.into_iter().collect())
        }
    }
}

impl ReplicaQueryArgs {
    /// Returns how long to wait for one result.
    pub(crate) const fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }

    pub(crate) async fn connect(&self, output: CliOutput) -> Result<ClusterConnection, Failure> {
        Ok(ClusterConnection::open(&self.cluster.to_access(), self.timeout(), output.progress()).await?)
    }

    /// Returns these flags for a command that signs.
    pub(crate) const fn for_signing(self) -> OperatorArguments {
        OperatorArguments { counter: None, replicas: self }
    }
}

impl OperatorArguments {
    pub(crate) const fn cluster(&self) -> &ClusterFlags {
        &self.replicas.cluster
    }

    /// Connects with a key that the root lists as an operator's.
    pub(crate) async fn open_session(&self, output: CliOutput) -> Result<OperatorSession, Failure> {
        let session = self.open_session_with_any_key(output).await?;
        session.require_operator(&self.replicas.cluster.to_access())?;
        Ok(session)
    }

    /// Connects, and leaves it to the replicas to check the key, which may be a proposer's.
    pub(crate) async fn open_session_with_any_key(
        &self,
        output: CliOutput,
    ) -> Result<OperatorSession, Failure> {
        let access = self.replicas.cluster.to_access();
        Ok(OperatorSession::open(&access, self.replicas.timeout(), self.counter, output.progress()).await?)
    }
}

/// Signs the request, sends it to all replicas, then waits for the result and prints it.
pub(crate) async fn submit_and_report(
    session: &OperatorSession,
    request: OperatorAction,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let event = session.submit(request).await?;
    output.event(&event)?;
    if event.lacks_stop_details {
        output.warn("the stop's reason and end were not recorded, because that needs rules 3; it lasts until you run `quorate resume`")?;
    }
    // A stop that was resumed before the next head is committed, but its target is not stopped.
    Ok(if event.is_undone_stop() { ExitCode::Degraded } else { ExitCode::Done })
}
