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
        // Replicas that are too old to serve rosters do not accept state reports either.
        let has_roster_entry =
            self.rounds.borrow().shard_of(target).is_some_and(|shard| shard.roster.entry(target).is_some());
        if has_roster_entry && let Some(entry) = entry {
            self.context.observations.record(target, TargetObservation { seq: entry.seq, at, found });
        }
    }

    /// Performs the periodic read of the target's state if one is due.
    /// `idle` is the reason why the worker has no step to take.
    pub(super) async fn observe_if_due(&mut self, idle: IdleReason) -> Result<(), AgentError> {
        let could_apply_plans = idle.has_nothing_to_apply();
        // A report shows that the target has a working agent, so one that cannot act must not send any.
        if !could_apply_plans {
            self.stop_observing();
            return Ok(());
        }
        // Postpone the read until the receipts are sent, or the cluster could take the agent's change for a
        // manual one.
        if !self.state.outbox().is_empty() {
            return Ok(());
        }
        if self.next_routine_read.is_none_or(|due| Instant::now() >= due) {
            let interval = self.context.observation_interval(&self.rounds.borrow());
            self.observe(idle, interval).await?;
        }
        // If the read could not start, the due time is still in the past, so enforce a minimum delay.
        if let Some(due) = self.next_routine_read {
            self.schedule_retry(due.max(Instant::now() + MIN_POLL_INTERVAL));
        }
        Ok(())
    }

    /// Reads the target's state, reports it, and schedules the next read after `interval`. If someone else
    /// has changed the target since its plan, it creates a receipt instead of a report.
    async fn observe(&mut self, idle: IdleReason, interval: Millis) -> Result<(), AgentError> {
        // The last applied plan, with the state that the target should still have.
        let in_force = self.plan_in_force(idle);
        // An actuator needs a plan to know which kind of state to read. It gets a placeholder, or the last
        // plan.
        let probe =
            self.plan_for_state_read().or_else(|| in_force.as_ref().map(|(plan, _)| plan.document().clone()));
        // Without a roster entry or a plan, the kind of state to read is unknown.
        let Some(probe) = probe else {
            self.next_routine_read = None;
            return Ok(());
        };
        // Retries and notifications have no state to read, so only report that the target has an agent.
        if !probe.desired.is_persistent() {
            self.next_routine_read = Some(next_read_time(wall_clock(), interval));
            self.report_observed_state(TargetReadResult::Served, wall_clock());
            return Ok(());
        }

        let Some(attempt) = self.breaker.try_start() else { return Ok(()) };
        let Some(read) = self.read_rate_limited(&probe, interval).await else { return Ok(()) };
        let read_at = read.as_ref().map_or_else(|_| wall_clock(), |listed| listed.at);
        self.next_routine_read =
            Some(next_read_time(read_at, interval).max(Instant::now() + MIN_POLL_INTERVAL));
        let ListedTargetState { state, at } = match read {
            Ok(listed) => listed,
            Err(error) => {
                // Repeated timeouts of one target do not show that the engine is overloaded.
                if !self.breaker.is_down() {
                    self.engine.back_off_if_timeout(&error);
                }
                attempt.record_failure(&error, error.retry_after());
                return self.handle_read_error(CycleNumber::ZERO, &error).await;
            }
        };
        attempt.record_success();

        // The engine's list changed while it was read, and may have skipped the target.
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

    /// Creates a receipt for a target that someone else has changed since `plan` left it in the state
    /// `expected`. Does nothing unless a new read confirms that change.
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
        // From rules version 3, a receipt marks someone else's change by having equal states before and after
        // (FOLD-S2). Only heads of those versions have a roster digest.
        let has_rules_3 = self.head.as_ref().is_some_and(|head| head.document().roster.is_some());
        let before = if has_rules_3 { state } else { expected };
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

/// Returns when the next read is due. A state from a cached list may be old already, so the interval counts from
/// `read_at`, when the list was read.
fn next_read_time(read_at: UnixMillis, interval: Millis) -> Instant {
    let wait = read_at.plus(interval).since(wall_clock()).min(interval);
    Instant::now() + Duration::from_millis(wait.as_millis())
}
