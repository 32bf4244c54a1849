//! The worker task of one target. It calls the decision logic, performs the resulting steps and sends
//! receipts. This file has the worker's state and its reads of the target, and `steps` has its main loop.
//!
//! It makes no decisions itself, and waits for other targets only through its engine's concurrency limit.
//! Invariant: the state for a step is written to disk before the step accesses the target or the network.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

use tokio::{sync::watch, time::Instant};

mod apply;
mod backoff;
mod events;
mod grant;
mod observe;
mod premise;
mod probe;
mod receipts;
mod steps;

pub(crate) use probe::build_probe_plan;

use self::backoff::Backoff;
use crate::{
    actuator::{Actuator, ActuatorError},
    context::{AgentContext, AgentScope},
    engine::{EngineLimiter, EnginePermit, Priority},
    error::AgentError,
    event::AgentEvent,
    observations::FailedStep,
    view::AgentView,
};
use quorate_documents::{
    certified::Certified,
    engine_errors::EngineError,
    head::{Head, HeadEntry},
    plan::{DesiredState, Limits, Plan},
    state_report::TargetReadResult,
};
use quorate_execute::agent::{AgentState, HeadFreshnessTracker, IdleReason, TrustConfig, find_head_entry};
use quorate_runtime::{
    causes::error_chain, circuit_breaker::CircuitBreakerLimits, clock::wall_clock,
    dependencies::SharedCircuitBreaker,
};
use quorate_types::{CycleNumber, Digest, Millis, Shard, TargetId, UnixMillis};

/// The backoff for retrying a target that could not be read. A `Retry-After` delay from the engine is honored
/// for up to one minute.
const ENGINE_BREAKER_LIMITS: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 1,
    first: Millis::new(500),
    longest: Millis::from_secs(5),
    longest_asked: Millis::from_secs(60),
};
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
    /// The number of consecutive failures to check a plan's premise, such as reading a gauge or asking the
    /// engine who paused the target.
    premise_retries: u8,
    fetch_backoff: Backoff,
    receipt_backoff: Backoff,
    /// Whether a proof that the quorum signed conflicting documents was already saved at startup. If so, an
    /// earlier run has reported it.
    was_stopped_at_start: bool,
    last_emitted: LastEmittedEvents,
}

/// The basis on which a worker is authorized to serve its target.
#[derive(Clone, Debug)]
pub(crate) enum TargetAuthorization {
    /// The agent's operator specified the target explicitly. The agent saves the first owner that the
    /// replicas report for the target, and accepts only that owner from then on.
    OneTarget { owners: Option<BTreeSet<String>> },
    /// A pattern in the config file matches the target's name, and the replicas are too old to report target
    /// owners and agent keys.
    ByName,
    /// A pattern in the config file matches the target, and the owner and agent keys that the replicas list
    /// for the target authorize this agent. `labels` is the digest of the target labels that the actuator was
    /// created with.
    ByRoster { owners: Arc<BTreeSet<String>>, labels: Digest },
}

/// The worker's most recently reported conditions, such as its reason for being idle. They are stored so that
/// an event is emitted only when a condition changes.
#[derive(Debug, Default)]
struct LastEmittedEvents {
    idle: Option<IdleReason>,
    receipt_delayed: bool,
    error: Option<String>,
    /// The digest of the last plan that the actuator accepted. For a notification plan, this is the only
    /// record that the notification was sent.
    notice: Option<Digest>,
}

/// The facts from the cluster that a decision depends on. If they change, the decision is made again.
#[derive(Debug, PartialEq)]
struct DecisionBasis {
    /// The target's entry in the head.
    entry: Option<HeadEntry>,
    are_heads_stale: bool,
}

impl<A: Actuator> TargetWorker<A> {
    /// Creates the worker of one target from its saved state, and registers the target in the agent's status.
    pub(crate) fn new(
        context: Arc<AgentContext>,
        target: TargetId,
        grant: TargetAuthorization,
        mut state: AgentState,
        actuator: A,
        engine: EngineLimiter,
    ) -> Result<Box<Self>, AgentError> {
        // The agent's key may have changed since the unsent receipts were signed.
        state.sign_pending_receipts_again(&context.key);
        let envelopes_dir = context.envelopes_dir.as_ref().map(|directory| match context.scope {
            AgentScope::One => directory.clone(),
            AgentScope::Many => directory.join(target.file_name()),
        });
        let mut rounds = context.view.subscribe();
        // If a head has already arrived, act on it without waiting for the next polling round.
        if rounds.borrow().shard_of(&target).is_some_and(|shard| shard.head.is_some()) {
            rounds.mark_changed();
        }
        // The shard is a placeholder until the worker copies its first head.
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

    fn schedule_retry(&mut self, at: Instant) {
        self.retry_at = Some(self.retry_at.map_or(at, |earlier| earlier.min(at)));
    }

    async fn save(&self) -> Result<(), AgentError> {
        self.context.save_target_state(&self.trust.target, &self.state).await
    }

    /// Returns the inputs whose change invalidates a step in progress: the target's entry in `head`, and
    /// whether the heads are stale.
    fn decision_basis(
        &self,
        head: Option<&Certified<Head>>,
        freshness: HeadFreshnessTracker,
    ) -> DecisionBasis {
        DecisionBasis {
            entry: head.and_then(|head| find_head_entry(head.document(), &self.trust.target)).cloned(),
            are_heads_stale: freshness.is_stale(self.trust.stale_after, self.context.stopwatch.elapsed()),
        }
    }

    /// Discards the target's last observed state, and cancels the next periodic read of that state.
    fn stop_observing(&mut self) {
        self.context.observations.forget(&self.trust.target);
        self.next_routine_read = None;
    }

    /// Waits for an engine permit. Returns `None` if the wait is interrupted.
    async fn wait_for_permit(&self, priority: Priority) -> Option<EnginePermit> {
        // A failing target must not delay the plans of healthy ones.
        let priority = if self.breaker.is_down() { Priority::Low } else { priority };
        self.run_unless_interrupted(self.engine.acquire_permit(priority)).await
    }

    /// Runs `work`, but cancels it and returns `None` if the agent shuts down, the target's entry in the head
    /// changes, or heads become stale or fresh.
    async fn run_unless_interrupted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let basis_in = |view: &AgentView| {
            view.shard_of(&self.trust.target)
                .map(|shard| self.decision_basis(shard.head.as_deref(), shard.freshness))
        };
        let mut rounds = self.rounds.clone();
        let before = basis_in(&rounds.borrow());
        tokio::select! {
            biased;
            () = self.context.wait_for_halt(|halt| halt.is_shutting_down) => None,
            done = work => Some(done),
            _ = rounds.wait_for(|view| basis_in(view) != before) => None,
        }
    }

    /// Reads the target's state, and keeps the engine permit for the change that may follow. Returns `None`
    /// if the target's circuit breaker is backing off, the wait for a permit is interrupted, or the read
    /// fails. `plan` gives the kind of state to read.
    async fn read_target_state(
        &mut self,
        plan: &Certified<Plan>,
        priority: Priority,
    ) -> Result<Option<DesiredState>, AgentError> {
        let Some(attempt) = self.breaker.try_start() else { return Ok(None) };
        if self.permit.is_none() {
            let Some(permit) = self.wait_for_permit(priority).await else { return Ok(None) };
            self.permit = Some(permit);
        }
        let document = plan.document();
        if matches!(document.limits, Limits::Notice {}) {
            // A notification has no state to read. If the agent is killed while sending one, it sends it
            // again after a restart.
            let was_sent = self.last_emitted.notice == Some(plan.digest());
            // So it reads as the plan's desired state once it was sent, and as the starting state until then.
            return Ok(Some(if was_sent { document.desired } else { document.preconditions.state }));
        }
        match Box::pin(self.actuator.read(plan.document())).await {
            Ok(state) => {
                attempt.record_success();
                Ok(Some(state))
            }
            Err(error) => {
                // Repeated timeouts of one target do not show that the engine is overloaded.
                if !self.breaker.is_down() {
                    self.engine.back_off_if_timeout(&error);
                }
                attempt.record_failure(&error, error.retry_after());
                self.handle_read_error(document.seq, &error).await?;
                Ok(None)
            }
        }
    }

    /// Reports the target as unreadable to the replicas, and emits the error unless it is the same as last
    /// time.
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
}
