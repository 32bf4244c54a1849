//! Emits the control task's events and log messages.
//!
//! Events are buffered until the status reflects them. Invariant: no events are emitted during journal
//! replay, because they were emitted before the restart.

use std::sync::Arc;
use tokio::sync::mpsc;

use crate::observability::event::{ReplicaEvent, describe_alarm};
use quorate_cycle::{CycleAlarm, CycleResult};
use quorate_documents::{
    certified::Certified, finding::Finding, genesis::format_truncated_names, plan::Plan,
};
use quorate_knowledge::{
    evidence::VerifiedEvidence,
    log::{
        change::{FoldChange, MergedWindow, PolicyChange, TargetUpdate},
        refusal::OperatorRefusal,
    },
    windows::snapshot::Finality,
};
use quorate_types::{Committee, CycleNumber, Digest, Height, KeyId, Millis, ReplicaIndex};

const LOG_TARGET: &str = "quorate::replica::control::events";

pub(super) struct ReplicaEventEmitter {
    /// This replica's name.
    replica: String,
    committee: Arc<Committee>,
    window: Millis,
    sender: mpsc::Sender<ReplicaEvent>,
    waiting: Vec<ReplicaEvent>,
    is_replaying: bool,
}

impl ReplicaEventEmitter {
    pub(super) fn new(
        me: ReplicaIndex,
        committee: Arc<Committee>,
        window: Millis,
        sender: mpsc::Sender<ReplicaEvent>,
    ) -> Self {
        let replica = me.to_string();
        Self { replica, committee, window, sender, waiting: Vec::new(), is_replaying: false }
    }

    pub(super) const fn set_replaying(&mut self, is_replaying: bool) {
        self.is_replaying = is_replaying;
    }

    pub(super) const fn has_buffered_events(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Sends the buffered events without blocking. Events are dropped if the channel is full.
    pub(super) fn flush(&mut self) {
        for event in std::mem::take(&mut self.waiting) {
            let _ = self.sender.try_send(event);
        }
    }

    fn push(&mut self, event: ReplicaEvent) {
        if !self.is_replaying {
            self.waiting.push(event);
        }
    }

    pub(super) fn emit_ready(&mut self, http: String, height: Height) {
        self.push(ReplicaEvent::Ready { replica: self.replica.clone(), http, height });
    }

    pub(super) fn emit_checkpoint(&mut self, height: Height, state: Digest) {
        self.push(ReplicaEvent::Checkpoint { replica: self.replica.clone(), height, state });
    }

    pub(super) fn emit_state_installed(&mut self, height: Height, state: Digest) {
        self.push(ReplicaEvent::Installed { replica: self.replica.clone(), height, state });
    }

    pub(super) fn emit_divergence_alarm(&mut self, detail: String) {
        let replica = self.replica.clone();
        self.push(ReplicaEvent::Alarm { by: replica.clone(), replica, detail });
    }

    pub(super) fn emit_alarm(&mut self, by: &str, alarm: &CycleAlarm) {
        let replica = self.replica.clone();
        self.push(ReplicaEvent::Alarm { replica, by: by.to_owned(), detail: describe_alarm(alarm) });
    }

    pub(super) fn emit_plans_derived(&mut self, decided: &CycleResult) {
        for (digest, plan) in &decided.plans {
            self.push(ReplicaEvent::PlanDerived {
                replica: self.replica.clone(),
                cycle: plan.seq,
                target: plan.target.clone(),
                from: plan.preconditions.state,
                to: plan.desired,
                digest: *digest,
            });
        }
    }

    pub(super) fn emit_plan_certified(&mut self, plan: &Certified<Plan>) {
        self.push(ReplicaEvent::PlanCertified {
            replica: self.replica.clone(),
            cycle: plan.document().seq,
            digest: plan.digest(),
            signers: self.signer_names(plan.signers()),
        });
    }

    /// Emits an event for a change that operators signed. A change that only adds or retires members of
    /// patterns gets a log line instead.
    fn record_policy_change(&mut self, change: &PolicyChange) {
        if !change.is_signed() {
            return tracing::info!(target: LOG_TARGET,
                "members joined or were retired: {}",
                format_truncated_names(&change.targets)
            );
        }
        let (_replaced, policies) = change.digests;
        self.push(ReplicaEvent::PoliciesChanged {
            replica: self.replica.clone(),
            count: change.after.len(),
            policies,
            signed_by: change.signed_by.keys().cloned().collect(),
            targets: change.targets.clone(),
        });
    }

    /// Emits events and log messages for a block's changes. `since_close` returns the time since a cycle's
    /// window closed.
    pub(super) fn record_changes(
        &mut self,
        changes: &[FoldChange],
        since_close: impl Fn(CycleNumber) -> Millis,
    ) {
        for change in changes {
            match change {
                FoldChange::WindowClosed(closed) => self.emit_window_closed(closed),
                FoldChange::Found { cycle, finding } => self.emit_finding(*cycle, finding),
                FoldChange::PlanLogged(plan) => self.emit_plan_logged(plan, since_close(plan.document().seq)),
                FoldChange::ReceiptLogged { receipt, .. } => self.push(ReplicaEvent::ReceiptLogged {
                    replica: self.replica.clone(),
                    target: receipt.target.clone(),
                    seq: receipt.seq,
                    outcome: receipt.outcome.clone(),
                    after: receipt.after,
                }),
                FoldChange::EffectSettled { target, seq, effect, .. } => {
                    self.push(ReplicaEvent::EffectSettled {
                        replica: self.replica.clone(),
                        target: target.clone(),
                        seq: *seq,
                        effect: effect.as_str().to_owned(),
                    });
                }
                FoldChange::OperatorRequestLogged { request, .. } => {
                    let replica = self.replica.clone();
                    let operator = request.operator().name.clone();
                    let digest = request.digest();
                    let request = request.request().request.to_string();
                    self.push(ReplicaEvent::OperatorRequest { replica, operator, digest, request });
                }
                FoldChange::OperatorRequestRefused { request, why } => {
                    self.emit_request_refused(request.as_ref(), why);
                }
                FoldChange::PoliciesChanged(change) => self.record_policy_change(change),
                FoldChange::EvidenceLogged(evidence) => self.emit_evidence(evidence),
                FoldChange::Conduct(fact) => {
                    self.push(ReplicaEvent::Conduct {
                        replica: self.replica.clone(),
                        fact: (**fact).clone(),
                    });
                }
                FoldChange::ReportRefused { replica, why } => tracing::debug!(
                    target: LOG_TARGET, %replica, ?why, "a report was rejected"
                ),
                FoldChange::PlanRefused { plan, why } => tracing::debug!(
                    target: LOG_TARGET, ?plan, ?why, "a plan was rejected and not logged"
                ),
                FoldChange::ReceiptRefused { target, why } => {
                    tracing::warn!(target: LOG_TARGET, ?target, ?why, "a receipt was committed by consensus, but was rejected and has no effect");
                }
                FoldChange::EpochEnded(next) => self.emit_epoch_ended(next.committee()),
                FoldChange::Target { target, fact } => log_target_change(target, fact),
                FoldChange::RootRefused(why) => tracing::warn!(
                    target: LOG_TARGET, %why, "a root was committed by consensus, but was rejected and does not start an epoch"
                ),
                FoldChange::EvidenceRefused { offender, why } => {
                    tracing::debug!(target: LOG_TARGET, %offender, %why, "evidence was committed by consensus, but was rejected and has no effect");
                }
                // These changes need no event, because the status shows them.
                FoldChange::AdviceScored { .. }
                | FoldChange::TimeMoved(_)
                | FoldChange::Gap { .. }
                | FoldChange::HeadDerived(_)
                | FoldChange::Malformed => {}
            }
        }
    }

    fn emit_epoch_ended(&mut self, next: &Committee) {
        let replica = self.replica.clone();
        self.push(ReplicaEvent::EpochEnded { replica, next: next.epoch(), replicas: next.size().replicas() });
    }

    fn emit_window_closed(&mut self, closed: &MergedWindow) {
        self.push(ReplicaEvent::WindowFinal {
            replica: self.replica.clone(),
            cycle: closed.cycle,
            window: closed.window,
            close_ms: closed.window.end_time(self.window),
            agreed_ms: closed.closed_at,
            confirmed: closed.finality == Finality::Confirmed,
            reports: closed.reporters.len(),
            series: closed.series.len(),
        });
    }

    fn emit_finding(&mut self, cycle: CycleNumber, finding: &Finding) {
        self.push(ReplicaEvent::Found {
            replica: self.replica.clone(),
            cycle,
            policy: finding.policy.clone(),
            claim: finding.claim.as_ref().map(ToString::to_string),
            symptom: finding.symptom.as_str().to_owned(),
            observed: finding.observed.map(|seen| seen.to_string()),
            against: finding.against.map(|against| against.to_string()),
            close_ms: finding.window.end_time(self.window),
        });
    }

    fn emit_plan_logged(&mut self, plan: &Certified<Plan>, since_close: Millis) {
        let Plan { seq, target, .. } = plan.document();
        self.push(ReplicaEvent::PlanLogged {
            replica: self.replica.clone(),
            cycle: *seq,
            target: target.clone(),
            digest: plan.digest(),
            signers: self.signer_names(plan.signers()),
            since_close_ms: since_close.as_millis(),
        });
    }

    /// Logs a refused request. It also emits an event if the request's digest and operator are known.
    fn emit_request_refused(&mut self, request: Option<&(Digest, String)>, why: &OperatorRefusal) {
        tracing::warn!(target: LOG_TARGET, ?request, %why, "an operator request was committed by consensus, but was rejected and has no effect");
        if let Some((digest, operator)) = request {
            self.push(ReplicaEvent::OperatorRequestRefused {
                replica: self.replica.clone(),
                operator: operator.clone(),
                digest: *digest,
                why: why.to_string(),
            });
        }
    }

    fn emit_evidence(&mut self, evidence: &VerifiedEvidence) {
        // Replayed evidence was already logged before the restart.
        if !self.is_replaying {
            log_evidence_warning(evidence);
        }
        self.push(ReplicaEvent::Evidence {
            replica: self.replica.clone(),
            offender: evidence.offender().to_string(),
            kind: evidence.kind(),
            about: evidence.slot().to_string(),
            digest: evidence.digest(),
        });
    }

    /// Returns the names of the replicas with these keys, in committee order.
    fn signer_names(&self, signers: &[KeyId]) -> Vec<String> {
        let mut indices: Vec<_> =
            signers.iter().filter_map(|key| self.committee.index_of_key_id(*key)).collect();
        indices.sort_unstable();
        indices.into_iter().map(|index| index.to_string()).collect()
    }
}

/// Logs the evidence against a replica in a dedicated tracing span.
#[tracing::instrument(
    target = LOG_TARGET,
    name = "evidence",
    skip_all,
    fields(
        offender = %evidence.offender(),
        kind = evidence.kind().as_str(),
        about = %evidence.slot(),
        digest = %evidence.digest(),
    )
)]
fn log_evidence_warning(evidence: &VerifiedEvidence) {
    let offender = evidence.offender();
    let kind = evidence.kind().as_str();
    tracing::warn!(
        target: LOG_TARGET,
        %offender, kind, about = %evidence.slot(), "evidence proves that a replica broke a protocol rule"
    );
}

/// Logs a change of a target. Only changes that may need an operator's attention are warnings.
fn log_target_change(target: &quorate_types::TargetId, fact: &TargetUpdate) {
    match fact {
        TargetUpdate::Observed(state) => {
            tracing::debug!(target: LOG_TARGET, %target, %state, "an agent reported the state of a target");
        }
        TargetUpdate::ChangedByHand { from, to } => {
            tracing::info!(target: LOG_TARGET, %target, %from, %to, "a target was changed by hand");
        }
        // An engine's outage affects thousands of targets at once, and the status lists them.
        TargetUpdate::Unreadable | TargetUpdate::Readable => {
            tracing::debug!(target: LOG_TARGET, %target, ?fact, "an agent lost or regained the ability to read a target");
        }
        TargetUpdate::PlanWithdrawn(seq) => {
            tracing::warn!(target: LOG_TARGET, %target, %seq, "a plan was withdrawn before it had a receipt; `quorate history` shows why");
        }
        TargetUpdate::StopEnded(operator) => {
            tracing::info!(target: LOG_TARGET, %target, operator, "a stop has reached its end");
        }
        TargetUpdate::PlanFrozen(seq, calendar) => {
            tracing::warn!(target: LOG_TARGET, %target, %seq, calendar, "a plan is on hold, because a calendar does not allow it");
        }
        TargetUpdate::Bottleneck(size) => {
            tracing::warn!(target: LOG_TARGET, %target, size, "more workers did not raise the throughput, so the pool's size is limited; the bottleneck is elsewhere");
        }
        TargetUpdate::Proposal(proposal) => {
            tracing::info!(target: LOG_TARGET, %target, %proposal, "a proposal has a new state");
        }
        TargetUpdate::HaltedTemplate(template) => tracing::warn!(
            target: LOG_TARGET, %target, template, "a policy template (a policy with `for_each`) was halted for all its targets because its \
                 plans made things worse or were undone"
        ),
    }
}
