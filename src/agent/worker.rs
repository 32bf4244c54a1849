//! The worker task of one target. It calls the decision logic, performs the resulting steps and sends
//! receipts.
//!
//! It makes no decisions itself, and waits for other targets only through its engine's concurrency limit.
//! Invariant: the state for a step is written to disk before the step accesses the target or the network.

use std::{path::PathBuf, sync::Arc};

use tokio::{sync::watch, time::Instant};

mod apply;
mod events;
mod grant;
mod observe;
mod premise;
mod receipts;

pub(crate) use observe::build_probe_plan;

pub(crate) use self::grant::TargetAuthorization;
use self::{
    apply::ChangeTiming, events::LastEmittedEvents, grant::WorkerPermission, premise::Confirmation,
    receipts::Backoff,
};
use crate::{
    actuator::{Actuator, ActuatorError},
    context::{AgentContext, AgentHaltState, AgentScope, AgentView, MIN_POLL_INTERVAL, ShardView},
    engine::{EngineLimiter, EnginePermit, Priority},
    error::AgentError,
    event::AgentEvent,
    fault::{ResponseFault, ResponseFaultKind},
    reporter::FailedStep,
};
use quorate_documents::{
    certified::Certified,
    engine_errors::EngineError,
    head::{Head, HeadEntry},
    plan::{DesiredState, Limits, Plan},
    receipt::{ReceiptOutcome, Refusal},
    state_report::TargetReadResult,
};
use quorate_execute::agent::{
    AgentState, AgentStep, DecisionInputs, Equivocation, HeadFreshnessTracker, IdleReason, PlanProgress,
    TrustConfig, decide_next_step, find_head_entry,
};
use quorate_runtime::{
    causes::error_chain, circuit_breaker::CircuitBreakerLimits, clock::wall_clock,
    dependencies::SharedCircuitBreaker,
};
use quorate_types::{CycleNumber, Digest, Millis, Shard, TargetId, UnixMillis};

/// The maximum number of steps (such as fetching a plan, or reading or changing the target) that a worker
/// performs per polling round. One decision needs at most one plan fetch, two reads and the check of its
/// premise, and one more change may follow it.
const STEPS_PER_ROUND: usize = 8;
/// The backoff for retrying a target that could not be read. A `Retry-After` delay from the engine is honored
/// for up to one minute.
const ENGINE_BREAKER_LIMITS: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 1,
    first: Millis::new(500),
    longest: Millis::from_secs(5),
    longest_asked: Millis::from_secs(60),
};
/// The number of attempts to send the final receipt before the agent exits because the quorum signed
/// conflicting documents. The next start resumes sending.
const FINAL_RECEIPT_ATTEMPTS: usize = 5;

#[derive(Debug)]
pub(crate) struct TargetWorker<A> {
    context: Arc<AgentContext>,
    /// The agent's view of the cluster. It is marked as changed after each round of polling for heads.
    rounds: watch::Receiver<AgentView>,
    trust: TrustConfig,
    state: AgentState,
    head: Option<Arc<Certified<Head>>>,
    freshness: HeadFreshnessTracker,
    actuator: A,
    engine: EngineLimiter,
    /// The permit to send requests to the target's engine. It is held from the first read of the target to
    /// the last, so that the worker never waits for a permit between checking the target's state and changing
    /// it.
    permit: Option<EnginePermit>,
    /// The circuit breaker for reads of this target.
    breaker: SharedCircuitBreaker,
    envelopes_dir: Option<PathBuf>,
    grant: TargetAuthorization,
    /// Whether the target no longer qualifies to be served by this agent, in which case the worker exits.
    should_exit: bool,
    /// The time when the next periodic read of the target's state is due. `None` means immediately.
    next_routine_read: Option<Instant>,
    /// The time when the latest receipt for this target was created. A listing of the engine's targets that
    /// was read earlier may show an outdated state.
    changed_at: UnixMillis,
    /// The agent's total count of rejected heads at the time when this worker last added them to its own
    /// target's count of rejected documents.
    refused_heads: u64,
    /// The time at which the worker retries a failed operation, without waiting for the next poll for heads.
    retry_at: Option<Instant>,
    /// The time before which the engine is not asked about a premise again.
    premise_retry_at: Option<Instant>,
    /// The number of consecutive failures to ask the engine who paused the target.
    premise_retries: u8,
    fetch_backoff: Backoff,
    receipt_backoff: Backoff,
    /// Whether a proof that the quorum signed conflicting documents was already saved at startup. If so, an
    /// earlier run has reported it.
    was_stopped_at_start: bool,
    last_emitted: LastEmittedEvents,
}

impl<A: Actuator> TargetWorker<A> {
    pub(crate) fn new(
        context: Arc<AgentContext>,
        (target, grant): (TargetId, TargetAuthorization),
        mut state: AgentState,
        actuator: A,
        engine: EngineLimiter,
    ) -> Result<Box<Self>, AgentError> {
        state.sign_pending_receipts_again(&context.key);
        let envelopes_dir = context.envelopes_dir.as_ref().map(|directory| match context.scope {
            AgentScope::One => directory.clone(),
            AgentScope::Many => directory.join(target.file_name()),
        });
        let mut rounds = context.view.subscribe();
        if rounds.borrow().shard_of(&target).is_some_and(|shard| shard.head.is_some()) {
            rounds.mark_changed();
        }
        let trust = context.trust_config(&rounds.borrow(), &target, Shard::new(0));
        let breaker =
            SharedCircuitBreaker::new(engine.name(), ENGINE_BREAKER_LIMITS).with_curve(engine.retry_curve);
        context.status.add_target(target, breaker.clone());
        let worker = Self {
            rounds,
            trust,
            head: None,
            freshness: HeadFreshnessTracker::start(state.head(), Millis::ZERO),
            state,
            actuator,
            engine,
            permit: None,
            breaker,
            envelopes_dir,
            grant,
            should_exit: false,
            next_routine_read: None,
            changed_at: UnixMillis::ZERO,
            refused_heads: 0,
            retry_at: None,
            premise_retry_at: None,
            premise_retries: 0,
            fetch_backoff: Backoff::default(),
            receipt_backoff: Backoff::default(),
            was_stopped_at_start: context.equivocation_proof().is_some(),
            last_emitted: LastEmittedEvents::default(),
            context,
        };
        // In a fleet agent, only targets that have a plan get a directory.
        if worker.context.scope == AgentScope::One {
            worker.save_root()?;
        }
        if let Some(newest) = worker.state.outbox().last() {
            worker.save_envelope("receipt.json", newest)?;
        }
        Ok(Box::new(worker))
    }

    /// Runs until the agent halts or the target no longer qualifies to be served, and returns the target. The
    /// worker and its steps are boxed so that an idle target uses little memory.
    pub(crate) async fn run(mut self: Box<Self>) -> Result<TargetId, AgentError> {
        while !self.context.halt.borrow().is_halted() {
            Box::pin(self.read_back_and_finish(ChangeTiming::Earlier, std::time::Duration::ZERO)).await?;
            self.permit = None;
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
                self.context.observations.forget_error(&self.trust.target, None);
                return Ok(self.trust.target);
            }
            // Replicas refuse receipts for a removed target.
            if self.last_emitted.idle != Some(IdleReason::Removed) {
                Box::pin(self.send_receipts()).await?;
            }
        }
        // Persist a stop that the follower has just accepted, so that it survives a restart.
        self.copy_latest_roots_and_head().await?;
        if let Some(proof) = self.context.equivocation_proof() {
            Box::pin(self.stop_on_contradiction(&proof)).await?;
        }
        Ok(self.trust.target)
    }

    fn schedule_retry(&mut self, at: Instant) {
        self.retry_at = Some(self.retry_at.map_or(at, |earlier| earlier.min(at)));
    }

    async fn save(&self) -> Result<(), AgentError> {
        self.context.save_target_state(&self.trust.target, &self.state).await
    }

    /// Copies the agent's latest accepted roots and head into this target's worker. Returns whether that head
    /// is newer than the one that the worker had.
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
        let refused = self.context.rejected_head_count();
        self.state.count_refused_documents(refused - std::mem::replace(&mut self.refused_heads, refused));
        let Some(ShardView { head, mark, freshness, .. }) = shard else { return Ok(false) };
        let has_risen = self.state.store_shared_head_if_newer(&mark);
        if has_risen && self.context.scope == AgentScope::One {
            self.save().await?;
            // A new head shows that the cluster is up, and one target's receipts add little load, so reset
            // the backoff.
            self.receipt_backoff = Backoff::default();
        }
        // AGENT-2: a state file moved here from a single-target agent may have a newer head than the
        // follower.
        self.head = head.filter(|head| self.state.head().is_some_and(|own| own.digest == head.digest()));
        (self.trust.shard, self.freshness) = (mark.shard, freshness);
        Ok(has_risen)
    }

    /// Returns the inputs that a decision depends on: the target's entry in the head, and whether heads are
    /// stale.
    fn decision_inputs(
        &self,
        head: Option<&Certified<Head>>,
        freshness: HeadFreshnessTracker,
    ) -> (Option<HeadEntry>, bool) {
        let entry = head.and_then(|head| find_head_entry(head.document(), &self.trust.target)).cloned();
        (entry, freshness.is_stale(self.trust.stale_after, self.context.stopwatch.elapsed()))
    }

    /// Performs the steps returned by the decision logic until none are left. Each step is decided against
    /// the latest head, because an operator may stop the target during a read or while it waits for a permit.
    async fn run_steps(&mut self) -> Result<(), AgentError> {
        use AgentStep::{AlreadyBack, AlreadyThere, Apply, Discard, Fetch, Read, Refuse, Stop, Wait};
        let mut plan = None;
        let mut observed = None;
        let mut judged_by = None;
        let mut confirmed = None;
        for _ in 0..STEPS_PER_ROUND {
            let has_risen = self.copy_latest_roots_and_head().await?;
            let premises = self.decision_inputs(self.head.as_deref(), self.freshness);
            if !self.may_take_step(has_risen, premises.1).await? {
                return Ok(());
            }
            let is_unlisted = self.is_unlisted(premises.1);
            if judged_by.as_ref() != Some(&premises) {
                (plan, observed, judged_by) = (None, None, Some(premises));
            }
            let now = DecisionInputs {
                head: self.head.as_deref(),
                plan: plan.as_deref(),
                observed,
                freshness: self.freshness,
                monotonic: self.context.stopwatch.elapsed(),
                wall: wall_clock(),
            };
            match decide_next_step(&self.trust, &self.state, &now) {
                Fetch { .. } | Read(_) | Apply { .. } if is_unlisted => {
                    return Box::pin(self.observe_if_due(IdleReason::Hold)).await;
                }
                Fetch { seq, digest } => {
                    plan = Box::pin(self.fetch_plan(seq, digest)).await?;
                    if plan.is_none() {
                        return Ok(());
                    }
                }
                Read(of) => {
                    observed = self.read_target_state(&of, Priority::Normal).await?;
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
                // The check can take seconds, so the step is decided again after it.
                Apply { plan, before, aim } if confirmed != Some((plan.digest(), aim)) => {
                    confirmed = Some((plan.digest(), aim));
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

    async fn may_take_step(&mut self, has_new_head: bool, are_heads_stale: bool) -> Result<bool, AgentError> {
        let permission = self.check_permission().await?;
        self.should_exit = permission == WorkerPermission::Exit;
        if !permission.allows_a_step(are_heads_stale) {
            self.stop_observing();
            return Ok(false);
        }
        Ok(!self.stays_on_hold(has_new_head, are_heads_stale) && !self.context.halt.borrow().is_halted())
    }

    /// Returns whether a hold under stale heads lasts. Only a new head can end it, and deciding again would mean
    /// parsing the old head again.
    fn stays_on_hold(&mut self, has_new_head: bool, are_heads_stale: bool) -> bool {
        let is_held = self.last_emitted.idle == Some(IdleReason::StaleOnHold);
        if is_held && has_new_head {
            self.last_emitted.idle = None;
        }
        is_held && are_heads_stale && !has_new_head
    }

    /// Discards the target's last observed state, and cancels the next periodic read of that state.
    fn stop_observing(&mut self) {
        self.context.observations.forget(&self.trust.target);
        self.next_routine_read = None;
    }

    async fn fetch_plan(&mut self, seq: CycleNumber, digest: Digest) -> Result<Option<Vec<u8>>, AgentError> {
        self.permit = None;
        let roots = &self.trust.roots;
        let fetched = self.context.replicas.fetch_plan(&self.trust.target, seq, digest, |envelope| {
            Certified::<Plan>::verify_with_any_committee(envelope, roots.committees())
                .map(|_| envelope.to_vec())
                .map_err(|error| {
                    ResponseFault::new(
                        ResponseFaultKind::from_certificate_error(&error),
                        format_args!("plan: {error}"),
                    )
                })
        });
        let mut fetched = tokio::select! {
            () = self.context.wait_for_halt(AgentHaltState::is_halted) => return Ok(None),
            fetched = fetched => fetched,
        };
        self.state.count_refused_documents(self.context.emit_faults(&fetched).await?);
        if fetched.accepted.is_empty() {
            let at = self.fetch_backoff.record_failure();
            self.schedule_retry(at);
        } else {
            self.fetch_backoff = Backoff::default();
        }
        Ok(fetched.accepted.pop())
    }

    /// Waits for an engine permit. Returns `None` if the wait is interrupted.
    async fn wait_for_permit(&self, priority: Priority) -> Option<EnginePermit> {
        self.run_unless_interrupted(self.engine.acquire_permit(if self.breaker.is_down() {
            Priority::Low
        } else {
            priority
        }))
        .await
    }

    /// Runs `work`, but cancels it and returns `None` if the agent shuts down, the target's entry in the head
    /// changes, or heads become stale or fresh.
    async fn run_unless_interrupted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let premises = |view: &AgentView| {
            view.shard_of(&self.trust.target)
                .map(|shard| self.decision_inputs(shard.head.as_deref(), shard.freshness))
        };
        let mut rounds = self.rounds.clone();
        let before = premises(&rounds.borrow());
        tokio::select! {
            biased;
            () = self.context.wait_for_halt(|halt| halt.is_shutting_down) => None,
            done = work => Some(done),
            _ = rounds.wait_for(|view| premises(view) != before) => None,
        }
    }

    /// Reads the target's state. Returns `None` if it cannot be read right now.
    async fn read_target_state(
        &mut self,
        plan: &Certified<Plan>,
        priority: Priority,
    ) -> Result<Option<DesiredState>, AgentError> {
        let Some(attempt) = self.breaker.try_start() else { return Ok(None) };
        if self.permit.is_none() {
            let Some(turn) = self.wait_for_permit(priority).await else { return Ok(None) };
            self.permit = Some(turn);
        }
        if let (Limits::Notice {}, document) = (&plan.document().limits, plan.document()) {
            // A notification has no state to read. If the agent is killed while sending one, it sends it
            // again after a restart.
            let was_taken = self.last_emitted.notice == Some(plan.digest());
            return Ok(Some(if was_taken { document.desired } else { document.preconditions.state }));
        }
        match Box::pin(self.actuator.read(plan.document())).await {
            Ok(state) => {
                attempt.record_success();
                Ok(Some(state))
            }
            Err(error) => {
                if !self.breaker.is_down() {
                    self.engine.back_off_if_timeout(&error);
                }
                attempt.record_failure(&error, error.retry_after());
                self.handle_read_error(plan.document().seq, &error).await.map(|()| None)
            }
        }
    }

    async fn handle_read_error(&mut self, seq: CycleNumber, error: &ActuatorError) -> Result<(), AgentError> {
        self.engine.back_off(error);

        self.report_observed_state(TargetReadResult::Unreadable, wall_clock());
        let error = error_chain(error);
        self.context.observations.record_error(
            &self.trust.target,
            FailedStep::Read,
            EngineError::new(seq, &error),
        );
        if self.last_emitted.error.as_ref() == Some(&error) {
            return Ok(());
        }
        self.last_emitted.error = Some(error.clone());
        self.emit(AgentEvent::TargetFailed { seq, error }).await
    }

    /// Saves `proof`, which shows that the quorum signed conflicting documents, and sends the pending
    /// receipts to the replicas.
    async fn stop_on_contradiction(&mut self, proof: &Equivocation) -> Result<(), AgentError> {
        if self.context.scope == AgentScope::One {
            self.state.stop_on_equivocation(proof.clone());
            self.save().await?;
            self.context.emit_contradiction(proof).await?;
        }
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
        // The report of the conflict must not wait for the commit of older receipts.
        if let [_, .., newest] = self.state.outbox() {
            self.context.replicas.send_receipt(newest).await;
        }
        Ok(())
    }

    /// Creates a receipt that refuses the current plan because the quorum signed conflicting documents. The
    /// recorded progress of that plan is unchanged.
    async fn create_contradiction_receipt(&mut self) -> Result<(), AgentError> {
        let Some(mark) = self.state.plan().cloned() else { return Ok(()) };
        if let PlanProgress::Applying { .. } = mark.progress {
            return Ok(());
        }
        let Some(state) = self.read_target_state(&mark.plan, Priority::Normal).await? else { return Ok(()) };
        let outcome = ReceiptOutcome::Refused { why: Refusal::Contradiction };
        self.finish_plan_with_progress(mark.plan, mark.progress, outcome, state, state).await
    }
}
