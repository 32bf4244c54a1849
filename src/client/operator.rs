//! An operator's session: signs a request, and waits for the certified result.
//!
//! Invariant: success is reported only for a committed request. A target's mode is reported only if it comes
//! from a head that a quorum signed.

mod requests;
mod result;
mod signing;

pub use requests::{has_signed, parse_hold_duration, resume_request, stop_request};
pub use result::RequestCommittedEvent;

use std::time::Duration;

use self::{requests::find_pending_motion, result::target_mode_lines};
use crate::{
    AwaitingPlan, ClientError, ClusterAccess, ClusterConnection, Progress, ProgressLevel,
    error::is_unknown_request,
};
use quorate_api::{HeadMark, RequestEffect};
use quorate_config::signer::Signer;
use quorate_documents::{
    certified::Certified,
    head::Head,
    root::{Operator, VerifiedRoot},
};
use quorate_knowledge::{
    conduct::{Motion, OpenMotion},
    operator_request::{OperatorAction, TargetSelection},
};
use quorate_types::{Digest, KeyId};

/// An operator's connection to the replicas, with a signing key.
#[derive(Debug)]
pub struct OperatorSession {
    pub replicas: ClusterConnection,
    key: Signer,
    /// The counter that the user chose for the next request.
    counter: Option<u64>,
}

impl OperatorSession {
    pub const fn new(replicas: ClusterConnection, key: Signer) -> Self {
        Self { replicas, key, counter: None }
    }

    /// Reads the key, and reads or fetches the root. The key need not be an operator's.
    pub async fn open(
        access: &ClusterAccess,
        timeout: Duration,
        counter: Option<u64>,
        progress: Progress,
    ) -> Result<Self, ClientError> {
        if access.operator_key.is_none() {
            return Err(ClientError::NoSigningKey);
        }
        let mut replicas = ClusterConnection::open(access, timeout, progress).await?;
        let key = replicas.signer.take().ok_or(ClientError::NoSigningKey)?;
        Ok(Self { replicas, key, counter })
    }

    /// Checks that the root lists the key, which was read through `access`, as an operator's.
    pub fn require_operator(&self, access: &ClusterAccess) -> Result<&Operator, ClientError> {
        self.operator()
            .ok_or_else(|| ClientError::NotAnOperator(access.operator_key.clone().unwrap_or_default()))
    }

    /// Increments the counter given with `--counter`, if any, for the next request.
    pub fn advance_counter(&mut self) {
        self.counter = self.counter.map(|counter| counter.saturating_add(1));
    }

    /// Returns the operator who owns the signing key.
    pub fn operator(&self) -> Option<&Operator> {
        self.replicas.root.operators().find_by_key(self.key.public().id())
    }

    pub fn key_id(&self) -> KeyId {
        self.key.public().id()
    }

    /// Signs a motion (a proposal that operators vote on) and waits until the request is committed. Returns
    /// the request's digest, and the motion if it still needs signatures.
    pub async fn sign_motion(&self, motion: Motion) -> Result<(Digest, Option<OpenMotion>), ClientError> {
        let (signed, committed) = self.commit(OperatorAction::Conduct { motion: motion.clone() }).await?;
        let ClusterConnection { client, root, .. } = &self.replicas;
        let overview = client
            .conduct_after_request(
                root,
                (self.key.public().id(), signed.counter),
                self.replicas.progress.of_responses(),
            )
            .await?;
        Ok((committed.outcome.digest, find_pending_motion(&motion, overview.motions, &overview.replicas)?))
    }

    /// Returns the plans that are waiting for approval, as confirmed by f+1 replicas.
    pub async fn plans_awaiting_approval(&self) -> Result<Vec<AwaitingPlan>, ClientError> {
        Ok(self
            .replicas
            .client
            .fetch_pending_plans(&self.replicas.root, self.replicas.progress.of_responses())
            .await?)
    }

    /// Signs the request, sends it to all replicas, and waits for the result. A stop is repeated without its
    /// reason and end if the cluster's rules do not support them.
    pub async fn submit(&self, request: OperatorAction) -> Result<RequestCommittedEvent, ClientError> {
        let stopped = request.stopped_targets().cloned();
        self.submit_with_fallback(request).await.map_err(|error| match stopped {
            Some(targets) => error.of_stop(&targets),
            None => error,
        })
    }

    /// Submits the request. If the cluster does not support a stop's reason or end, submits a plain stop.
    async fn submit_with_fallback(
        &self,
        request: OperatorAction,
    ) -> Result<RequestCommittedEvent, ClientError> {
        // Trying is faster than asking for the cluster's rules first, and a stop is urgent.
        match (self.submit_once(request.clone()).await, request) {
            (Err(error), OperatorAction::StopWithDetails { targets, mode, .. })
                if is_unknown_request(&error.to_string()) =>
            {
                let event = self.submit_once(OperatorAction::Stop { targets, mode }).await?;
                Ok(RequestCommittedEvent { lacks_stop_details: true, ..event })
            }
            (result, _) => result,
        }
    }

    /// Waits for the heads that show a request's effect. Each of `marks` names a shard and the lowest head
    /// number that does. The heads may come from a later epoch than the request.
    async fn await_heads(
        &self,
        marks: &[HeadMark],
        mut root: VerifiedRoot,
    ) -> Result<Vec<Certified<Head>>, ClientError> {
        let client = &self.replicas.client;
        loop {
            match client.within_epoch(&root, client.await_heads(marks, &root)).await {
                Ok(heads) => return Ok(heads?),
                // A new epoch has started, so wait again with its root.
                Err(next) => root = *next,
            }
        }
    }

    /// Commits the request. If it changes the mode of targets, also waits for the certified heads that show
    /// their new modes.
    async fn submit_once(&self, request: OperatorAction) -> Result<RequestCommittedEvent, ClientError> {
        let mut newest_root = self.replicas.root.clone();
        let (signed, committed) = self.commit_from(&mut newest_root, request).await?;
        let ClusterConnection { client, root, served_by, progress, .. } = &self.replicas;
        let targets = match &signed.request {
            // The request was committed earlier, and the head that followed it is unknown, so show no head.
            _ if matches!(committed.outcome.outcome, RequestEffect::OrderedBefore { .. }) => Vec::new(),
            OperatorAction::Stop { targets, .. }
            | OperatorAction::StopWithDetails { targets, .. }
            | OperatorAction::Resume { targets, .. } => {
                let heads = self.await_heads(&committed.marks, newest_root).await?;
                target_mode_lines(&heads, targets)
            }
            OperatorAction::Approve { target, .. } | OperatorAction::Reject { target, .. } => {
                let heads = self.await_heads(&committed.marks, newest_root).await?;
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
        // A request for all targets affects only those in the operator's scope, but a head lists all of them.
        let scope = root.operators().scope_of(self.key_id());
        let targets: Vec<_> = targets.into_iter().filter(|line| scope.covers(&line.target)).collect();
        let is_scope_limited = scope.targets.is_some();
        let stops_all = matches!(signed.request.stopped_targets(), Some(TargetSelection::All(_)));
        if is_scope_limited && stops_all {
            progress.report(
                ProgressLevel::Warning,
                format_args!("only the targets in your scope were stopped: {scope}"),
            );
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
            lacks_stop_details: false,
        })
    }
}
