//! Shared steps of the operator commands: loading the key and the root, signing a request, and waiting for
//! the certified result.
//!
//! This module passes flags to the client and prints its results. Invariant: success is reported only for a
//! committed request. A target's mode is printed only if it comes from a head that a quorum signed.

mod signing;

use serde::Serialize;
use std::{collections::BTreeMap, fmt, time::Duration};

use super::{
    cluster::{parse_target, read_root},
    connection::{ClusterFlags, Connection},
    motion::find_pending_motion,
    text::mode_name,
};
use crate::{ExitCode, Failure, output::CliOutput};
use quorate_api::{
    RequestEffect, ServedPolicies,
    status::{StatusSnapshot, StopStatus},
};
use quorate_client::{
    ActiveStops, AwaitingPlan, OperatorClient, OperatorClientError, ServedRoot, SubmitResponse,
};
use quorate_config::signer::Signer;
use quorate_documents::{
    certified::Certified,
    head::{Head, Mode},
    root::{Operator, Roots, VerifiedRoot},
};
use quorate_explain::text::describe_stop_details;
use quorate_knowledge::{
    conduct::{ConductOverview, Motion, OpenMotion},
    operator_request::{OperatorAction, TargetSelection},
};
use quorate_types::{Digest, HeadNumber, Height, KeyId, Shard, TargetId, UnixMillis, Utc};

/// The flags that select the replicas to query, the pinned root and the timeout.
#[derive(Debug, clap::Args)]
pub(crate) struct ReplicaQueryArgs {
    /// How long to wait for the result, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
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
    targets: Vec<TargetId>,
    /// Select all targets; for `resume`, select all targets that this operator is allowed to resume
    #[arg(long)]
    all: bool,
}

impl TargetArguments {
    /// Returns the targets that the flags select.
    pub(crate) fn selection(self) -> TargetSelection {
        if self.all {
            TargetSelection::All(quorate_knowledge::operator_request::AllTargets::All)
        } else {
            TargetSelection::These(self.targets.into_iter().collect())
        }
    }
}

/// A client for the replicas, with the roots that their responses are verified against.
pub(crate) struct ClusterConnection {
    pub(crate) client: OperatorClient,
    /// The current root.
    pub(crate) root: VerifiedRoot,
    /// The chain of roots up to and including the current one.
    pub(crate) roots: Roots,
    /// The number of replicas that serve the root. `None` if the root was pinned with `--root`.
    served_by: Option<usize>,
    /// The operator's key, if one was given.
    pub(crate) signer: Option<Signer>,
    output: CliOutput,
}

impl ReplicaQueryArgs {
    /// Returns how long to wait for one result.
    pub(crate) const fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }

    /// Returns these flags for a command that signs.
    pub(crate) const fn for_signing(self) -> OperatorArguments {
        OperatorArguments { counter: None, replicas: self }
    }
}

impl ClusterConnection {
    /// Creates a connection that prints nothing, for roots that were already verified against the pinned one.
    pub(crate) fn with_roots(client: OperatorClient, roots: Roots) -> Self {
        let root = VerifiedRoot::clone(roots.newest_root());
        Self { client, root, roots, served_by: None, signer: None, output: CliOutput::SILENT }
    }

    /// Creates the client and reads the pinned root, or fetches the root from the replicas if none is pinned.
    ///
    /// # Errors
    /// Returns [`Failure`] with code 1 if no root is available.
    pub(crate) async fn open(arguments: ReplicaQueryArgs, output: CliOutput) -> Result<Self, Failure> {
        let Connection { client: http, urls, roots, signer } = arguments.cluster.connect().await?;
        let timeout = arguments.timeout();
        let mut client = OperatorClient::new(http.clone(), &urls, timeout);
        if let Some(roots) = roots.filter(|_| arguments.cluster.replicas.is_empty()) {
            let root = VerifiedRoot::clone(roots.newest_root());
            return Ok(Self { client, root, roots, served_by: None, signer, output });
        }
        let (root, served_by) = match arguments.cluster.access.root {
            Some(path) => (read_root(&path)?, None),
            None => {
                let ServedRoot { root, served_by } = client
                    .fetch_first_root(progress_callback(output))
                    .await
                    .map_err(operator_client_failure)?;
                // Waiting for a majority can take the whole timeout, although f + 1 replicas answer queries.
                client = OperatorClient::new(http, &urls, timeout);
                (root, Some(served_by))
            }
        };
        let roots = client.fetch_root_chain(root).await;
        let root = VerifiedRoot::clone(roots.newest_root());
        Ok(Self { client, root, roots, served_by, signer, output })
    }

    /// Waits until enough replicas serve a conduct overview that satisfies `is_awaited`. Returns it with each
    /// replica's status.
    ///
    /// # Errors
    /// Returns [`Failure`] with code 1 if the replicas do not agree in time, and 4 if the cluster runs
    /// rules 1.
    pub(crate) async fn await_conduct_overview(
        &self,
        is_awaited: impl Fn(&ConductOverview) -> bool,
    ) -> Result<(ConductOverview, Vec<StatusSnapshot>), Failure> {
        let (overview, output) = self
            .client
            .conduct_summary(&self.root, is_awaited, progress_callback(self.output))
            .await
            .map_err(operator_client_failure)?;
        let too_old = || {
            Failure::refusal_error(anyhow::anyhow!(
                "this cluster runs rules version 1, which does not track replica conduct"
            ))
            .with_hint("start an epoch with rules 2: `quorate cluster propose --help`")
        };
        Ok((overview.ok_or_else(too_old)?, output))
    }

    /// Waits until enough replicas serve policies that satisfy `is_awaited`. Returns the active policies and
    /// the signatures for pending changes.
    ///
    /// # Errors
    /// Returns [`Failure`] with code 1 if the replicas do not agree in time.
    pub(crate) async fn await_policies(
        &self,
        is_awaited: impl Fn(&ServedPolicies) -> bool,
    ) -> Result<ServedPolicies, Failure> {
        self.client
            .await_policies(&self.root, is_awaited, progress_callback(self.output))
            .await
            .map_err(operator_client_failure)
    }
}

/// An operator's connection to the replicas, with a signing key that is listed in the root.
pub(crate) struct OperatorSession {
    pub(crate) replicas: ClusterConnection,
    key: Signer,

    counter: Option<u64>,
    output: CliOutput,
}

impl OperatorSession {
    pub(crate) const fn new(replicas: ClusterConnection, key: Signer) -> Self {
        Self { output: replicas.output, replicas, key, counter: None }
    }

    /// Reads the operator's key, and reads or fetches the root.
    ///
    /// # Errors
    /// Returns [`Failure`] with code 4 if the key does not belong to an operator, and 1 if no root is
    /// available.
    pub(crate) async fn open(arguments: OperatorArguments, output: CliOutput) -> Result<Self, Failure> {
        let key_file = arguments.replicas.cluster.access.operator_key.clone().unwrap_or_default();
        let session = Self::open_with_any_key(arguments, output).await?;
        if session.operator().is_none() {
            let error = anyhow::anyhow!(
                "{}: this key does not belong to any operator listed in the root",
                key_file.display()
            );
            return Err(Failure::refusal_error(error).with_hint("use an operator's key (a proposer's key can only run `quorate propose`), and check that the root is this cluster's; `quorate init` writes its operators' keys to DIR/operators"));
        }
        Ok(session)
    }

    /// Like [`Self::open`], but leaves it to the replicas to check the key, which may be a proposer's.
    pub(crate) async fn open_with_any_key(
        arguments: OperatorArguments,
        output: CliOutput,
    ) -> Result<Self, Failure> {
        let OperatorArguments { counter, replicas } = arguments;
        let no_key = || {
            Failure::usage_error(anyhow::anyhow!(
                "this command signs a request, so it needs --operator-key <FILE>"
            ))
            .with_hint("pass the flag, or save the key with `quorate profile new`")
        };
        replicas.cluster.access.operator_key.as_ref().ok_or_else(no_key)?;
        let mut replicas = ClusterConnection::open(replicas, output).await?;
        let key = replicas.signer.take().ok_or_else(no_key)?;
        Ok(Self { replicas, key, counter, output })
    }

    /// Increments the counter given with `--counter`, if any, for the next request.
    pub(crate) fn advance_counter(&mut self) {
        self.counter = self.counter.map(|counter| counter.saturating_add(1));
    }

    /// Returns the operator who owns the signing key.
    pub(crate) fn operator(&self) -> Option<&Operator> {
        self.replicas.root.operators().find_by_key(self.key.public().id())
    }

    /// Fetches and prints the active stops on these targets, as confirmed by f+1 replicas, before the
    /// operator signs a resume.
    ///
    /// # Errors
    /// Returns [`Failure`] with code 4 if a target is unknown, and 1 if the replicas do not agree in time.
    pub(crate) async fn show_active_stops(&self, targets: &TargetSelection) -> Result<ActiveStops, Failure> {
        let ClusterConnection { client, root, .. } = &self.replicas;
        let in_force = client
            .fetch_active_stops(targets, root, progress_callback(self.output))
            .await
            .map_err(operator_client_failure)?;
        let (asked, confirmed_by) = (client.replica_count(), in_force.said_by);
        if !in_force.stops.values().all(Vec::is_empty) {
            self.output.event(&ActiveStopsEvent { asked, said_by: confirmed_by, stops: &in_force.stops })?;
        }
        Ok(in_force)
    }

    /// Returns the identifier of the operator's key.
    pub(crate) fn key_id(&self) -> KeyId {
        self.key.public().id()
    }

    /// Signs a motion (a proposal that operators vote on) and waits until the request is committed. Returns
    /// the request's digest, and the motion if it still needs signatures.
    ///
    /// # Errors
    /// Fails like [`Self::commit`], and with code 4 if new evidence has cancelled a motion to lift a
    /// quarantine.
    pub(crate) async fn sign_motion(&self, motion: Motion) -> Result<(Digest, Option<OpenMotion>), Failure> {
        let (signed, committed) = self.commit(OperatorAction::Conduct { motion: motion.clone() }).await?;
        let ClusterConnection { client, root, .. } = &self.replicas;
        let overview = client
            .conduct_after_request(
                root,
                (self.key.public().id(), signed.counter),
                progress_callback(self.output),
            )
            .await
            .map_err(operator_client_failure)?;
        Ok((committed.outcome.digest, find_pending_motion(&motion, overview.motions, &overview.replicas)?))
    }

    /// Returns the plans that are waiting for approval, as confirmed by f+1 replicas.
    ///
    /// # Errors
    /// Returns [`Failure`] with code 1 if the replicas do not agree in time.
    pub(crate) async fn plans_awaiting_approval(&self) -> Result<Vec<AwaitingPlan>, Failure> {
        self.replicas
            .client
            .fetch_pending_plans(&self.replicas.root, progress_callback(self.output))
            .await
            .map_err(operator_client_failure)
    }

    /// Signs the request, sends it to all replicas, then waits for the result and prints it.
    ///
    /// # Errors
    /// Returns [`Failure`] with code 4 if the request is refused, and 1 if no replica accepted it or the
    /// result did not arrive in time.
    pub(crate) async fn submit_and_report(&self, request: OperatorAction) -> Result<ExitCode, Failure> {
        let event = self.submit(request).await?;
        self.output.event(&event)?;
        Ok(if event.is_undone_stop() { ExitCode::Degraded } else { ExitCode::Done })
    }

    /// Like [`Self::submit_and_report`], but returns the result.
    pub(crate) async fn submit(&self, request: OperatorAction) -> Result<RequestCommittedEvent, Failure> {
        let (signed, committed) = self.commit(request).await?;
        let Self { replicas: ClusterConnection { client, root, served_by, .. }, output, .. } = self;
        let targets = match &signed.request {
            // The request was committed earlier, and the head that followed it is unknown, so show no head.
            _ if matches!(committed.outcome.outcome, RequestEffect::OrderedBefore { .. }) => Vec::new(),
            OperatorAction::Stop { targets, .. }
            | OperatorAction::StopWithDetails { targets, .. }
            | OperatorAction::Resume { targets, .. } => {
                let heads =
                    client.await_heads(&committed.marks, root).await.map_err(operator_client_failure)?;
                target_mode_lines(&heads, targets)
            }
            OperatorAction::Approve { target, .. } | OperatorAction::Reject { target, .. } => {
                let heads =
                    client.await_heads(&committed.marks, root).await.map_err(operator_client_failure)?;
                target_mode_lines(&heads, &TargetSelection::These([target.clone()].into()))
            }
            OperatorAction::BindAgent { .. }
            | OperatorAction::UnbindAgent { .. }
            | OperatorAction::ChangeAgents { .. }
            | OperatorAction::ChangePolicies { .. }
            | OperatorAction::Conduct { .. }
            | OperatorAction::Suspend { .. }
            | OperatorAction::Relearn { .. }
            | OperatorAction::Proposal { .. }
            | OperatorAction::WithdrawPolicies {} => Vec::new(),
        };
        let scope = root.operators().scope_of(self.key_id());
        let targets: Vec<_> = targets.into_iter().filter(|line| scope.covers(&line.target)).collect();
        if scope.targets.is_some()
            && matches!(signed.request.stopped_targets(), Some(TargetSelection::All(_)))
        {
            output.warn(format_args!("only the targets in your scope were stopped: {scope}"))?;
        }
        Ok(RequestCommittedEvent {
            request: signed.request,
            digest: committed.outcome.digest,
            operator: committed.outcome.operator,
            height: committed.outcome.height,
            said_by: committed.said_by,
            asked: client.replica_count(),
            root_pinned: served_by.is_none(),
            root_served_by: *served_by,
            targets,
        })
    }
}

/// Returns a callback that prints each replica's response as progress. The responses are informational only.
pub(crate) fn progress_callback(output: CliOutput) -> impl FnMut(&str, &SubmitResponse) {
    let mut reported = None;
    move |replica, text| {
        // Ignore write errors here. Printing the final result reports a closed output.
        let _ = match text {
            SubmitResponse::Taken => output.human_line(format_args!("{replica} accepted the request")),
            SubmitResponse::Refused(why) if reported.as_ref() == Some(why) => {
                output.human_line(format_args!("{replica} refused the request for the same reason as above"))
            }
            SubmitResponse::Refused(why) => {
                reported = Some(why.clone());
                output.human_line(format_args!("{replica} refused the request: {why}"))
            }
            SubmitResponse::Unanswered(why) => output.human_line(format_args!("{why}; retrying")),
        };
    }
}

/// Returns whether a refusal indicates that the cluster's release or rules do not define the request.
pub(crate) fn is_unknown_request(refusal: &str) -> bool {
    refusal.contains("unknown variant")
}

pub(crate) fn operator_client_failure(error: OperatorClientError) -> Failure {
    match &error {
        OperatorClientError::Root(_) => Failure::operation_error(error),
        OperatorClientError::Unanswered(_)
        | OperatorClientError::NoAgreement { .. }
        | OperatorClientError::NoPlan(_) => Failure::operation_error(error)
            .with_hint("see which replicas answer with `quorate status --replica URL`"),
        OperatorClientError::Refused(_) if is_unknown_request(&error.to_string()) => {
            Failure::refusal_error(error).with_hint("this request needs newer rules: see docs/upgrade.md")
        }
        OperatorClientError::Refused(_) | OperatorClientError::UnknownTarget(_) => {
            Failure::refusal_error(error)
        }
        OperatorClientError::NotCommitted { .. } | OperatorClientError::NoHead => {
            Failure::operation_error(error).with_hint(
                "without a quorum the cluster commits nothing, and agents stop applying plans once \
                     their newest head is stale; check `quorate status`, then retry the request, which is \
                     safe",
            )
        }
    }
}

fn target_mode_lines(heads: &[Certified<Head>], targets: &TargetSelection) -> Vec<TargetModeLine> {
    let mut lines = Vec::new();
    for head in heads {
        let Head { shard, number, time, targets: entries, .. } = head.document();
        let wanted = entries.iter().filter(|entry| match targets {
            TargetSelection::All(_) => true,
            TargetSelection::These(names) => names.contains(&entry.target),
        });
        lines.extend(wanted.map(|entry| TargetModeLine {
            target: entry.target.clone(),
            mode: entry.mode,
            shard: *shard,
            head: *number,
            time_ms: *time,
            signers: head.signers().len(),
        }));
    }
    lines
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

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "ordered")]
pub(crate) struct RequestCommittedEvent {
    request: OperatorAction,
    digest: Digest,
    operator: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    height: Option<Height>,
    said_by: usize,
    asked: usize,
    root_pinned: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    root_served_by: Option<usize>,
    targets: Vec<TargetModeLine>,
}

#[derive(Debug, Serialize)]
struct TargetModeLine {
    target: TargetId,
    mode: Mode,
    shard: Shard,
    head: HeadNumber,
    time_ms: UnixMillis,
    signers: usize,
}

impl RequestCommittedEvent {
    /// Returns whether the request is a stop, and one of its targets was resumed before the next head.
    pub(crate) fn is_undone_stop(&self) -> bool {
        self.request.stopped_targets().is_some() && self.targets.iter().any(|line| line.mode == Mode::Act)
    }
}

impl fmt::Display for RequestCommittedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { request, operator, height, said_by: confirmed_by, asked, root_served_by, targets, .. } =
            self;
        let when = match height {
            Some(height) => format!("committed at height {height}"),
            None => "already in effect (`quorate status` shows the current state)".to_owned(),
        };
        write!(f, "operator {operator}: {request}: {when}, confirmed by {confirmed_by} of {asked} replicas")?;
        for TargetModeLine { target, mode, head, time_ms, signers, .. } in targets {
            let mode = match (mode, request) {
                (Mode::Act, _) => mode_name(*mode),
                (Mode::Waiting, OperatorAction::Approve { .. }) => "waiting for the remaining approvals",
                (Mode::Waiting, OperatorAction::Reject { .. }) => "waiting for its next plan",
                (Mode::Hold, OperatorAction::Resume { .. }) => {
                    "on hold until the next plan, or longer if it has a stop that you may not lift"
                }
                (Mode::Revoked, OperatorAction::Resume { .. }) => {
                    "revoked until the next plan, or longer if it has a stop that you may not lift"
                }
                (Mode::Waiting | Mode::Hold | Mode::Revoked, _) => mode_name(*mode),
            };
            write!(
                f,
                "\n  {target}: {mode} (head {head} from {}, signed by {signers} replicas)",
                Utc(*time_ms)
            )?;
        }
        if let Some(served_by) = root_served_by {
            write!(
                f,
                "\n  the root is not pinned: the heads were verified against the root that {served_by} \
                     of {asked} replicas serve; pin a root with --root"
            )?;
        }
        Ok(())
    }
}
