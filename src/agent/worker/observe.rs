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
    plan::Plan,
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
        if let Some(entry) = entry.filter(|_| is_listed) {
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
        self.next_routine_read
            .into_iter()
            .for_each(|due| self.schedule_retry(due.max(Instant::now() + MIN_POLL_INTERVAL)));
        Ok(())
    }

    async fn observe(&mut self, idle: IdleReason, every: Millis) -> Result<(), AgentError> {
        let in_force = self.state.plan().filter(|_| idle == IdleReason::UpToDate);
        let in_force = in_force.and_then(|mark| Some((mark.plan.clone(), mark.expected_idle_state()?)));
        let Some(probe) =
            self.plan_for_state_read().or_else(|| Some(in_force.as_ref()?.0.document().clone()))
        else {
            self.next_routine_read = None;
            return Ok(());
        };
        let due = |at: UnixMillis| {
            Instant::now() + Duration::from_millis(at.plus(every).since(wall_clock()).min(every).as_millis())
        };
        if !probe.desired.is_persistent() {
            self.next_routine_read = Some(due(wall_clock()));
            self.report_observed_state(TargetReadResult::Served, wall_clock());
            return Ok(());
        }
        let Some(attempt) = self.breaker.try_start() else { return Ok(()) };
        let Some(read) = self.read_rate_limited(&probe, every).await else { return Ok(()) };
        self.next_routine_read = Some(
            due(read.as_ref().map_or_else(|_| wall_clock(), |listed| listed.at))
                .max(Instant::now() + MIN_POLL_INTERVAL),
        );
        let (state, at) = match read {
            Ok(ListedTargetState { state, at }) => (state.filter(|_| at > self.changed_at), at),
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
        match in_force.filter(|(_, resting)| *resting != state) {
            None => self.report_observed_state(TargetReadResult::State(state), at),
            Some((plan, resting)) => {
                // Read the target again: a cached list can predate the plan, and a receipt must report the
                // current state.
                let Some(state) =
                    self.read_target_state(&plan, Priority::Low).await?.filter(|state| *state != resting)
                else {
                    return Ok(());
                };
                self.emit(AgentEvent::Moved { seq: plan.document().seq, before: resting, state }).await?;
                // Under rules version 3, equal before and after states show that the agent itself changed
                // nothing (FOLD-S2).
                let has_roster = self.head.as_ref().is_some_and(|head| head.document().roster.is_some());
                self.finish_plan(
                    plan,
                    ReceiptOutcome::Reverted {},
                    if has_roster { state } else { resting },
                    state,
                )
                .await?;
            }
        }
        Ok(())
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
        let prev = self.head.as_ref()?.document().targets.iter().find(|it| it.target == *target)?.plan;
        Some(Plan { prev, ..build_probe_plan(self.trust.roots.newest_root().committee(), target, entry) })
    }
}
