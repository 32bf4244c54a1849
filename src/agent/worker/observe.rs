//! Reads the target while there is no plan to apply, and passes the result to the task that sends state
//! reports (rule AGENT-9).
//!
//! Invariant: no state is reported while a receipt is unsent. Otherwise the cluster could mistake the agent's
//! own change for a manual one.

use std::time::Duration;

use tokio::time::Instant;

use super::{TargetWorker, probe::build_probe_plan};
use crate::{
    actuator::{Actuator, ActuatorError, ListedTargetState},
    context::MIN_POLL_INTERVAL,
    engine::Priority,
    error::AgentError,
    event::AgentEvent,
};
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Plan},
    receipt::ReceiptOutcome,
    state_report::{TargetObservation, TargetReadResult},
};
use quorate_execute::agent::{IdleReason, find_head_entry};
use quorate_runtime::clock::wall_clock;
use quorate_types::{CycleNumber, Millis, UnixMillis};

impl<A: Actuator> TargetWorker<A> {
    /// Passes an observed target state to the task that sends state reports, if the replicas accept such
    /// reports.
    pub(super) fn report_observed_state(&self, found: TargetReadResult, at: UnixMillis) {
        let target = &self.trust.target;
        let entry = self.head.as_ref().and_then(|head| find_head_entry(head.document(), target));
        let is_listed =
            self.rounds.borrow().shard_of(target).is_some_and(|shard| shard.roster.entry(target).is_some());
        if is_listed && let Some(entry) = entry {
            self.context.observations.record(target, TargetObservation { seq: entry.seq, at, found });
        }
    }

    /// Performs the periodic read of the target's state if one is due.
    pub(super) async fn observe_if_due(&mut self, idle: IdleReason) -> Result<(), AgentError> {
        if !idle.has_nothing_to_apply() {
            self.context.observations.forget(&self.trust.target);
            self.next_routine_read = None;
            return Ok(());
        }
        if !self.state.outbox().is_empty() {
            return Ok(());
        }
        if self.next_routine_read.is_none_or(|due| Instant::now() >= due) {
            let every = self.context.observation_interval(&self.rounds.borrow());
            self.observe(idle, every).await?;
        }
        // If the read could not start, the due time is still in the past, so enforce a minimum delay.
        if let Some(due) = self.next_routine_read {
            self.schedule_retry(due.max(Instant::now() + MIN_POLL_INTERVAL));
        }
        Ok(())
    }

    /// Reads the target's state and reports it. `every` is the interval between two such reads.
    async fn observe(&mut self, idle: IdleReason, every: Millis) -> Result<(), AgentError> {
        let in_force = self.plan_in_force(idle);
        let probe =
            self.plan_for_state_read().or_else(|| in_force.as_ref().map(|(plan, _)| plan.document().clone()));
        let Some(probe) = probe else {
            self.next_routine_read = None;
            return Ok(());
        };
        let due = |read_at: UnixMillis| {
            let wait = read_at.plus(every).since(wall_clock()).min(every);
            Instant::now() + Duration::from_millis(wait.as_millis())
        };
        if !probe.desired.is_persistent() {
            self.next_routine_read = Some(due(wall_clock()));
            self.report_observed_state(TargetReadResult::Served, wall_clock());
            return Ok(());
        }
        let Some(attempt) = self.breaker.try_start() else { return Ok(()) };
        let Some(read) = self.read_rate_limited(&probe, every).await else { return Ok(()) };
        let read_at = read.as_ref().map_or_else(|_| wall_clock(), |listed| listed.at);
        self.next_routine_read = Some(due(read_at).max(Instant::now() + MIN_POLL_INTERVAL));
        let ListedTargetState { state, at } = match read {
            Ok(listed) => listed,
            Err(error) => {
                if !self.breaker.is_down() {
                    self.engine.back_off_if_timeout(&error);
                }
                attempt.record_failure(&error, error.retry_after());
                return self.handle_read_error(CycleNumber::ZERO, &error).await;
            }
        };
        attempt.record_success();
        let Some(state) = state else { return Ok(()) };
        if at <= self.changed_at {
            return Ok(()); // The list predates the latest receipt, so the state may be outdated.
        }
        if let Some((plan, expected)) = in_force
            && expected != state
        {
            return self.record_external_change(plan, expected).await;
        }
        self.report_observed_state(TargetReadResult::State(state), at);
        Ok(())
    }

    /// Returns the plan that the target is up to date with, and the state in which that plan left it.
    fn plan_in_force(&self, idle: IdleReason) -> Option<(Certified<Plan>, DesiredState)> {
        if idle != IdleReason::UpToDate {
            return None;
        }
        let mark = self.state.plan()?;
        Some((mark.plan.clone(), mark.expected_idle_state()?))
    }

    /// Creates a receipt for a target that someone else has changed since `plan` left it in the state `expected`.
    async fn record_external_change(
        &mut self,
        plan: Certified<Plan>,
        expected: DesiredState,
    ) -> Result<(), AgentError> {
        // Read the target again: a cached list can predate the plan, and a receipt must report the current state.
        let Some(state) = self.read_target_state(&plan, Priority::Low).await? else { return Ok(()) };
        if state == expected {
            return Ok(());
        }
        self.emit(AgentEvent::Moved { seq: plan.document().seq, before: expected, state }).await?;
        // Under rules version 3, equal before and after states show that the agent itself changed nothing
        // (FOLD-S2).
        let has_roster = self.head.as_ref().is_some_and(|head| head.document().roster.is_some());
        let before = if has_roster { state } else { expected };
        self.finish_plan(plan, ReceiptOutcome::Reverted {}, before, state).await
    }

    /// Reads the target within the engine's rate limit. Returns `None` if a new plan or a shutdown interrupts
    /// the read.
    async fn read_rate_limited(
        &self,
        probe: &Plan,
        max_age: Millis,
    ) -> Option<Result<ListedTargetState, ActuatorError>> {
        self.run_unless_interrupted(Box::pin(async {
            if let Some(listed) = self.actuator.observe(probe, &self.engine, max_age).await {
                return listed;
            }
            let _turn = self.engine.acquire_for_periodic_read().await;
            let at = wall_clock();
            self.actuator.read(probe).await.map(|state| ListedTargetState { state: Some(state), at })
        }))
        .await
    }

    /// Returns a placeholder plan from which the actuator determines the kind of state to read. It is never
    /// signed or applied.
    fn plan_for_state_read(&self) -> Option<Plan> {
        let target = &self.trust.target;
        let view = self.rounds.borrow();
        let entry = view.shard_of(target)?.roster.entry(target)?;
        let head = self.head.as_ref()?.document();
        let prev = head.targets.iter().find(|listed| listed.target == *target)?.plan;
        Some(Plan { prev, ..build_probe_plan(self.trust.roots.newest_root().committee(), target, entry) })
    }
}
