//! `quorate cluster submit`: sends a signed root to the replicas and waits for its epoch to start.

use std::{fmt, path::Path};

use serde::Serialize;

use crate::{ExitCode, Failure, common::operator::ReplicaQueryArgs, output::CliOutput};
use quorate_client::{ClusterConnection, OperatorClientError, SubmitResponse, files::read_envelope};
use quorate_documents::root::{Root, VerifiedRoot};
use quorate_knowledge::{conduct::StandbyRootSummary, fold::contains_standby_root};
use quorate_types::{Digest, Envelope, Epoch};

/// Sends the signed root in `file` to the replicas, and waits for its epoch to start. With `force`, agents
/// that are too old for the root's rules do not prevent that. A standby root, which takes effect later, only
/// has to be stored, and `force` does not apply to it.
pub(super) async fn submit(
    file: &Path,
    force: bool,
    arguments: ReplicaQueryArgs,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let bytes = read_envelope(file)?;
    let replicas = arguments.connect(output).await?;
    if let Ok(envelope) = Envelope::from_json(&bytes)
        && contains_standby_root(&bytes)
    {
        return submit_standby_root(&envelope, &replicas, output).await;
    }
    let ClusterConnection { client, root, .. } = replicas;
    let next = verify_next_root(file, &bytes, &root)?;

    let mut refusals = RefusalBuffer::new(output);
    // On success, this is the number of replicas that serve the new root.
    let served_by = if force {
        client.force_root(&root, &next, refusals.buffering_callback()).await
    } else {
        client.submit_root(&root, &next, refusals.buffering_callback()).await
    };
    let served_by = served_by.map_err(|error| submission_failure(error, &next))?;
    refusals.print();
    output.event(&EpochStartedEvent {
        epoch: next.committee().epoch(),
        served_by,
        asked: client.replica_count(),
    })?;
    Ok(ExitCode::Done)
}

/// Converts the error of submitting `next` into a failure, with a hint if the committee may now be split.
fn submission_failure(error: OperatorClientError, next: &VerifiedRoot) -> Failure {
    // Each replica adopts a recovery root by itself, so a failed submission may have reached only some.
    let may_have_split =
        next.root().recovery.is_some() && matches!(error, OperatorClientError::NotCommitted { .. });
    if !may_have_split {
        return error.into();
    }
    Failure::from(error).with_hint(
        "run `quorate status`: the replicas that closed the epoch may have adopted this root while the \
         other replicas have not (docs/recovery.md)",
    )
}

/// Verifies that `bytes`, the content of `file`, is the successor of the `current` root, or that root itself.
fn verify_next_root(file: &Path, bytes: &[u8], current: &VerifiedRoot) -> Result<VerifiedRoot, Failure> {
    let is_already_current = Envelope::from_json(bytes)
        .is_ok_and(|submitted| Digest::of(submitted.unverified_body()) == current.committee().root());
    if is_already_current {
        // The command was repeated. The root would not verify as its own successor.
        return Ok(current.clone());
    }
    VerifiedRoot::verify_successor(current.as_predecessor(), bytes).map_err(|error| {
        Failure::refusal_error(anyhow::anyhow!("{}: {error}", file.display()))
            .with_hint("run `quorate cluster propose` to see the current epoch and who must sign")
    })
}

/// Submits a standby root (a pre-signed next root that takes effect later). Waits until the replicas have
/// stored it or its epoch has started.
async fn submit_standby_root(
    envelope: &Envelope,
    replicas: &ClusterConnection,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let digest = Digest::of(envelope.unverified_body());
    let root = serde_json::from_slice::<Root>(envelope.unverified_body()).map_err(Failure::refusal_error)?;
    let standby = StandbyRootSummary { epoch: root.epoch, protocol: root.protocol, digest };
    let mut refusals = RefusalBuffer::new(output);
    replicas.client.submit_standby(envelope, refusals.buffering_callback()).await?;
    refusals.print();
    let (overview, _statuses) = replicas
        .await_conduct_overview(|overview| {
            overview.standby.contains(&standby) || overview.epoch >= standby.epoch
        })
        .await?;
    output.event(&StandbyRootEvent { standby, has_begun: overview.epoch >= standby.epoch })?;
    Ok(ExitCode::Done)
}

/// A buffer for the errors with which individual replicas reject a submitted root. The errors are printed
/// only if the submission succeeds overall, because a failed submission's error message already lists them.
struct RefusalBuffer {
    held: Vec<(String, SubmitResponse)>,
    output: CliOutput,
}

impl RefusalBuffer {
    const fn new(output: CliOutput) -> Self {
        Self { held: Vec::new(), output }
    }

    /// Returns a progress callback that buffers refusals and prints all other responses.
    fn buffering_callback(&mut self) -> impl FnMut(&str, &SubmitResponse) {
        let mut print = self.output.progress().of_responses();
        move |replica, response| match response {
            SubmitResponse::Refused(_) => self.held.push((replica.to_owned(), response.clone())),
            SubmitResponse::Taken | SubmitResponse::Unanswered(_) => print(replica, response),
        }
    }

    fn print(self) {
        let mut print = self.output.progress().of_responses();
        self.held.iter().for_each(|(replica, response)| print(replica, response));
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "standby")]
struct StandbyRootEvent {
    #[serde(flatten)]
    standby: StandbyRootSummary,
    has_begun: bool,
}

impl fmt::Display for StandbyRootEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_begun {
            write!(f, "epoch {} has started", self.standby.epoch)
        } else {
            self.standby.fmt(f)
        }
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "epoch_begun")]
struct EpochStartedEvent {
    epoch: Epoch,
    served_by: usize,
    asked: usize,
}

impl fmt::Display for EpochStartedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { epoch, served_by, asked } = self;
        write!(
            f,
            "epoch {epoch} has started, confirmed by {served_by} of {asked} replicas\n  next: if the \
             root adds replicas, start them: `quorate join --help`"
        )
    }
}
