//! The worker's main loop. After each polling round, it calls the decision logic and performs the resulting steps.

use std::sync::Arc;

use tokio::time::Instant;

use super::{
    TargetWorker, apply::ChangeTiming, backoff::Backoff, grant::WorkerPermission, premise::Confirmation,
};
use crate::{
    actuator::Actuator,
    context::{AgentHaltState, AgentScope, MIN_POLL_INTERVAL},
    engine::Priority,
    error::AgentError,
    fault::{ResponseFault, ResponseFaultKind},
    view::ShardView,
};
use quorate_documents::{
    certified::Certified,
    plan::Plan,
    receipt::{ReceiptOutcome, Refusal},
};
use quorate_execute::agent::{
    AgentStep, DecisionInputs, Equivocation, IdleReason, PlanProgress, decide_next_step,
};
use quorate_runtime::clock::wall_clock;
use quorate_types::{CycleNumber, Digest, TargetId};

/// The maximum number of steps (such as fetching a plan, or reading or changing the target) that a worker
/// performs per polling round. One decision needs at most one plan fetch, two reads and the check of its
/// premise, and one more change may follow it.
const STEPS_PER_ROUND: usize = 8;
/// The number of attempts to send the final receipt before the agent exits because the quorum signed
/// conflicting documents. The next start resumes sending.
const FINAL_RECEIPT_ATTEMPTS: usize = 5;

impl<A: Actuator> TargetWorker<A> {
    /// Runs until the agent halts or the target no longer qualifies to be served, and returns the target. The
    /// worker and its steps are boxed so that an idle target uses little memory.
    pub(crate) async fn run(mut self: Box<Self>) -> Result<TargetId, AgentError> {
        while !self.context.halt.borrow().is_halted() {
            // First finish any change that an earlier round or run left pending.
            Box::pin(self.read_back_and_finish(ChangeTiming::Earlier, std::time::Duration::ZERO)).await?;
            self.permit = None;
            // Without holding a permit for the engine, wait for the next polling round or a scheduled retry.
            let retry_at = self.retry_at.take();
            tokio::select! {
                biased;
                () = self.context.wait_for_halt(AgentHaltState::is_halted) => break,
                _ = self.rounds.changed() => {}
                () = tokio::time::sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
            }
            Box::pin(self.run_steps()).await?;
            self.permit = None;
            if self.should_exit {
                self.context.observations.forget(&self.trust.target);
                self.context.observations.forget_error(&self.trust.target);
                return Ok(self.trust.target);
            }
            // Replicas refuse receipts for a removed target.
            if self.last_emitted.idle != Some(IdleReason::Removed) {
                Box::pin(self.send_receipts()).await?;
            }
        }
        // Persist an operator's stop from a head that has just arrived, so that it survives a restart.
        self.copy_latest_roots_and_head().await?;
        if let Some(proof) = self.context.equivocation_proof() {
            Box::pin(self.stop_on_contradiction(&proof)).await?;
        }
        Ok(self.trust.target)
    }

    /// Performs the steps returned by the decision logic, at most `STEPS_PER_ROUND` of them. Fetching a plan,
    /// reading the target and checking the plan's premise only prepare the next step, and end the round if
    /// they fail. Any other step ends the round. Each step is decided against the latest head, because an
    /// operator may stop the target during a read or while it waits for a permit.
    async fn run_steps(&mut self) -> Result<(), AgentError> {
        use AgentStep::{AlreadyBack, AlreadyThere, Apply, Discard, Fetch, Read, Refuse, Stop, Wait};
        // The inputs that earlier steps have gathered: the fetched plan's envelope, and the target's state.
        let mut plan = None;
        let mut observed = None;
        // The target's entry in the head, and whether the heads were stale, at the previous step.
        let mut previous_basis = None;
        // The plan and the goal whose premise has been checked in this round.
        let mut premise_checked_for = None;
        for _ in 0..STEPS_PER_ROUND {
            let has_new_head = self.copy_latest_roots_and_head().await?;
            let basis = self.decision_basis(self.head.as_deref(), self.freshness);
            if !self.may_take_step(has_new_head, basis.are_heads_stale).await? {
                return Ok(());
            }
            // A pattern's member is "unlisted" if the agent has not recently seen its object in the engine.
            let is_unlisted = self.is_unlisted(basis.are_heads_stale);
            // The head has changed for this target, so the fetched plan and the state read for it are
            // outdated.
            if previous_basis.as_ref() != Some(&basis) {
                plan = None;
                observed = None;
                previous_basis = Some(basis);
            }
            let inputs = DecisionInputs {
                head: self.head.as_deref(),
                plan: plan.as_deref(),
                observed,
                freshness: self.freshness,
                monotonic: self.context.stopwatch.elapsed(),
                wall: wall_clock(),
            };
            match decide_next_step(&self.trust, &self.state, &inputs) {
                // An unlisted member is treated as stopped.
                Fetch { .. } | Read(_) | Apply { .. } if is_unlisted => {
                    return Box::pin(self.observe_if_due(IdleReason::Hold)).await;
                }
                Fetch { seq, digest } => {
                    plan = Box::pin(self.fetch_plan(seq, digest)).await?;
                    if plan.is_none() {
                        return Ok(());
                    }
                }
                Read(plan_to_read) => {
                    observed = self.read_target_state(&plan_to_read, Priority::Normal).await?;
                    if observed.is_none() {
                        return Ok(());
                    }
                }
                Wait(idle) => {
                    self.emit_idle_reason(idle).await?;
                    return Box::pin(self.observe_if_due(idle)).await;
                }
                Discard(refusal) => {
                    self.state.count_refused_documents(1);
                    return self.emit_document_refused(refusal.to_string()).await;
                }
                Stop(proof) => return self.context.halt_on_contradiction(*proof),
                // Check the plan's premise before the write. That can take seconds, so the step is then
                // decided again.
                Apply { plan, before, aim } if premise_checked_for != Some((plan.digest(), aim)) => {
                    premise_checked_for = Some((plan.digest(), aim));
                    match Box::pin(self.confirm_premise(*plan, before, aim)).await? {
                        Confirmation::Confirmed => {}
                        Confirmation::ConfirmedSlowly => observed = None,
                        Confirmation::Unconfirmed => return Ok(()),
                    }
                }
                Apply { plan, before, aim } => return Box::pin(self.apply(*plan, before, aim)).await,
                AlreadyThere { plan, state } => return Box::pin(self.finish_as_noop(*plan, state)).await,
                AlreadyBack { plan, state } => {
                    return Box::pin(self.finish_rollback(*plan, state, state)).await;
                }
                Refuse { plan, why } => return Box::pin(self.refuse_plan(*plan, why, observed)).await,
            }
        }
        Ok(())
    }

    /// Returns whether the worker may take a step now, and notes whether it must exit.
    async fn may_take_step(&mut self, has_new_head: bool, are_heads_stale: bool) -> Result<bool, AgentError> {
        let permission = self.check_permission().await?;
        self.should_exit = permission == WorkerPermission::Exit;
        if !permission.allows_a_step(are_heads_stale) {
            self.stop_observing();
            return Ok(false);
        }
        Ok(!self.stays_on_hold(has_new_head, are_heads_stale) && !self.context.halt.borrow().is_halted())
    }

    /// Returns whether a target that is on hold because of stale heads stays on hold. Only a new head can end
    /// that, so the old one need not be parsed again.
    fn stays_on_hold(&mut self, has_new_head: bool, are_heads_stale: bool) -> bool {
        let is_held = self.last_emitted.idle == Some(IdleReason::StaleOnHold);
        // The new head ends the hold, so a later one is reported again.
        if is_held && has_new_head {
            self.last_emitted.idle = None;
        }
        is_held && are_heads_stale && !has_new_head
    }

    /// Copies the agent's latest accepted roots, head and `stale_after` into this target's worker, and saves
    /// them where necessary. Returns whether that head is newer than the one that the worker had.
    async fn copy_latest_roots_and_head(&mut self) -> Result<bool, AgentError> {
        let (roots, shard) = {
            let view = self.rounds.borrow();
            self.trust.stale_after = self.context.stale_after(&view);
            let is_new = !Arc::ptr_eq(view.roots.newest_root(), self.trust.roots.newest_root());
            (is_new.then(|| view.roots.clone()), view.shard_of(&self.trust.target).cloned())
        };
        if let Some(roots) = roots {
            self.trust.roots = roots;
            self.save_root()?;
        }

        // Add the heads rejected since the last call to the count that the target's receipts carry.
        let total_rejected_heads = self.context.rejected_head_count();
        let newly_rejected_heads = total_rejected_heads - self.refused_heads;
        self.state.count_refused_documents(newly_rejected_heads);
        self.refused_heads = total_rejected_heads;

        let Some(ShardView { head, mark, freshness, .. }) = shard else { return Ok(false) };
        let is_newer_head = self.state.store_shared_head_if_newer(&mark);
        // In a fleet agent, the task that polls for heads saves them instead.
        if is_newer_head && self.context.scope == AgentScope::One {
            self.save().await?;
            // A new head shows that the cluster is up, and one target's receipts add little load, so reset
            // the backoff.
            self.receipt_backoff = Backoff::default();
        }
        // Never act on a head older than the saved one (AGENT-2), so use this head only if it is the saved
        // one. A state file moved here from a single-target agent may have a newer head than the task that
        // polls for heads.
        self.head = head.filter(|head| self.state.head().is_some_and(|own| own.digest == head.digest()));
        self.trust.shard = mark.shard;
        self.freshness = freshness;
        Ok(is_newer_head)
    }

    /// Fetches the envelope of a certified plan. Returns `None` if the agent halts, or if no replica has a
    /// valid copy, in which case a retry is scheduled.
    async fn fetch_plan(&mut self, seq: CycleNumber, digest: Digest) -> Result<Option<Vec<u8>>, AgentError> {
        // Other targets can use the engine while this one waits for the replicas.
        self.permit = None;
        let roots = &self.trust.roots;
        let verify = |envelope: &[u8]| {
            let verified = Certified::<Plan>::verify_with_any_committee(envelope, roots.committees());
            verified.map(|_| envelope.to_vec()).map_err(|error| {
                let kind = ResponseFaultKind::from_certificate_error(&error);
                ResponseFault::new(kind, format_args!("plan: {error}"))
            })
        };
        let fetching = self.context.replicas.fetch_plan(&self.trust.target, seq, digest, verify);
        let mut fetched = tokio::select! {
            () = self.context.wait_for_halt(AgentHaltState::is_halted) => return Ok(None),
            fetched = fetching => fetched,
        };
        let malicious_responses = self.context.emit_faults(&fetched).await?;
        self.state.count_refused_documents(malicious_responses);
        if fetched.accepted.is_empty() {
            let at = self.fetch_backoff.record_failure();
            self.schedule_retry(at);
        } else {
            self.fetch_backoff = Backoff::default();
        }
        Ok(fetched.accepted.pop())
    }

    /// Saves `proof`, which shows that the quorum signed conflicting documents, and sends the pending
    /// receipts to the replicas.
    async fn stop_on_contradiction(&mut self, proof: &Equivocation) -> Result<(), AgentError> {
        // A fleet agent saves and reports the proof once for all of its targets.
        if self.context.scope == AgentScope::One {
            self.state.stop_on_equivocation(proof.clone());
            self.save().await?;
            self.context.emit_contradiction(proof).await?;
        }
        // If an earlier run found the conflict, it has already created the receipt.
        if !self.was_stopped_at_start {
            self.create_contradiction_receipt().await?;
            self.permit = None;
        }
        for _ in 0..FINAL_RECEIPT_ATTEMPTS {
            self.receipt_backoff = Backoff::default();
            self.send_receipts().await?;
            if self.state.outbox().is_empty() || self.context.halt.borrow().is_shutting_down {
                return Ok(());
            }
            tokio::time::sleep(MIN_POLL_INTERVAL).await;
        }
        // Older receipts are still not committed. Send the newest, which reports the conflict, out of order.
        if let [_, .., newest] = self.state.outbox() {
            self.context.replicas.send_receipt(newest).await;
        }
        Ok(())
    }

    /// Creates a receipt that refuses the current plan because the quorum signed conflicting documents. The
    /// recorded progress of that plan is unchanged. Creates none if there is no plan, its change is pending,
    /// or the target cannot be read.
    async fn create_contradiction_receipt(&mut self) -> Result<(), AgentError> {
        let Some(mark) = self.state.plan().cloned() else { return Ok(()) };
        // A change that has not been read back has no known outcome yet, so it gets no receipt.
        if let PlanProgress::Applying { .. } = mark.progress {
            return Ok(());
        }
        let Some(state) = self.read_target_state(&mark.plan, Priority::Normal).await? else { return Ok(()) };
        let outcome = ReceiptOutcome::Refused { why: Refusal::Contradiction };
        self.finish_plan_with_progress(mark.plan, mark.progress, outcome, state, state).await
    }
}
