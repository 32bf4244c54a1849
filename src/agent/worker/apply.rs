//! Changes the target, reads its state back and creates the receipt.
//!
//! Invariant: a receipt reports the state that was read back, never the state that was requested.

use std::time::Duration;

use tokio::time::Instant;

use super::TargetWorker;
use crate::{
    actuator::{Actuator, ActuatorError},
    engine::{EngineLimiter, Priority},
    error::AgentError,
    event::{AgentEvent, RollbackReason},
    observations::FailedStep,
};
use quorate_documents::{
    certified::Certified,
    engine_errors::EngineError,
    plan::{DesiredState, Plan},
    receipt::{ReceiptOutcome, Refusal},
    state_report::TargetReadResult,
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt, PlanProgress, ReadBackResult, ReceiptDetails};
use quorate_runtime::{causes::error_chain, clock::wall_clock};

/// How long an engine may take to show a write before the write counts as failed.
const READ_BACK_PERIOD: Duration = Duration::from_secs(5);
/// The delay before the second read-back. It doubles with each further one.
const FIRST_READ_BACK_DELAY: Duration = Duration::from_millis(100);

/// Whether the target was set just now, or in an earlier round or run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeTiming {
    JustNow,
    /// The target was set just now, and the actuator reported that the change was only partly applied.
    JustNowPartially,
    /// The target was set just now, by an atomic request or by one that the engine rejected as a conflict. An
    /// unexpected state is therefore someone else's change.
    Atomic,
    Earlier,
}

impl<A: Actuator> TargetWorker<A> {
    pub(super) async fn refuse_plan(
        &mut self,
        plan: Certified<Plan>,
        why: Refusal,
        observed: Option<DesiredState>,
    ) -> Result<(), AgentError> {
        // The receipt includes the target's state, so it is not created until the target can be read.
        let state = match observed {
            Some(state) => state,
            None => match self.read_target_state(&plan, Priority::Normal).await? {
                Some(state) => state,
                None => return Ok(()),
            },
        };
        let is_new = self.state.plan().is_none_or(|mark| mark.plan.digest() != plan.digest());
        if is_new {
            self.emit_plan_verified(&plan).await?;
        }
        self.emit(AgentEvent::PlanRefused { seq: plan.document().seq, why }).await?;
        self.finish_plan(plan, ReceiptOutcome::Refused { why }, state, state).await
    }

    pub(super) async fn finish_as_noop(
        &mut self,
        plan: Certified<Plan>,
        state: DesiredState,
    ) -> Result<(), AgentError> {
        self.emit_plan_verified(&plan).await?;
        self.emit(AgentEvent::AlreadyThere { seq: plan.document().seq, state }).await?;
        self.finish_plan(plan, ReceiptOutcome::Noop {}, state, state).await
    }

    pub(super) async fn apply(
        &mut self,
        plan: Certified<Plan>,
        before: DesiredState,
        aim: ApplyGoal,
    ) -> Result<(), AgentError> {
        let seq = plan.document().seq;
        let state = aim.target_state_for(plan.document());
        self.state.start_applying(plan.clone(), before, aim);
        self.save().await?;
        let attempt = self.state.plan().map_or(PlanAttempt::FIRST, |mark| mark.attempt);
        let set = Box::pin(self.actuator.set(&plan, aim, attempt)).await;
        // Emit events only after the change. Emitting can block for a long time, and a plan must not be
        // applied long after it was validated.
        if aim == ApplyGoal::Desired {
            self.emit_plan_verified(&plan).await?;
        }
        let mut when = if self.actuator.is_atomic() { ChangeTiming::Atomic } else { ChangeTiming::JustNow };
        // The engine may still execute a request that timed out.
        let may_be_applied = set.as_ref().err().is_none_or(EngineLimiter::is_timeout);
        let may_show_late = before.is_persistent() && may_be_applied;
        match set {
            Ok(()) => {
                self.last_emitted.notice = Some(plan.digest());
                self.emit(AgentEvent::Applied { seq, before, state }).await?;
            }
            Err(error) => {
                self.engine.back_off(&error);
                self.engine.back_off_if_timeout(&error);
                if let ActuatorError::Halfway { .. } = error {
                    when = ChangeTiming::JustNowPartially;
                } else if error.is_conflict() {
                    when = ChangeTiming::Atomic;
                }
                let text = error_chain(&error);
                // A conflict shows someone else's change, and the next plan starts from it.
                if !error.is_conflict() {
                    let reported = EngineError::new(seq, &text);
                    self.context.observations.record_error(&self.trust.target, FailedStep::Change, reported);
                }
                self.emit(AgentEvent::TargetFailed { seq, error: text }).await?;
            }
        }
        self.read_back_and_finish(when, if may_show_late { READ_BACK_PERIOD } else { Duration::ZERO }).await
    }

    /// Reads the target back after a pending change, and records the outcome. While the target shows its
    /// previous state, the read is repeated for up to `period`.
    pub(super) async fn read_back_and_finish(
        &mut self,
        when: ChangeTiming,
        period: Duration,
    ) -> Result<(), AgentError> {
        let Some(mark) = self.state.plan() else { return Ok(()) };
        let PlanProgress::Applying { before, aim } = mark.progress else { return Ok(()) };
        let plan = mark.plan.clone();
        let seq = plan.document().seq;
        match self.actuator.has_delivered().await {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(error) => return self.handle_read_error(seq, &error).await,
        }
        let wanted = aim.target_state_for(plan.document());
        let deadline = Instant::now() + period;
        let mut delay = FIRST_READ_BACK_DELAY;
        let after = loop {
            let Some(after) = self.read_target_state(&plan, Priority::Normal).await? else { return Ok(()) };
            if after == wanted || after != before || Instant::now() >= deadline {
                break after;
            }
            tokio::select! {
                biased;
                // The change stays pending in the state file, so the next run reads it back.
                () = self.context.wait_for_halt(|halt| halt.is_shutting_down) => return Ok(()),
                () = tokio::time::sleep_until(deadline.min(Instant::now() + delay)) => {}
            }
            delay = delay.saturating_mul(2);
        };
        self.emit(AgentEvent::ReadBack { seq, state: after }).await?;
        match (ReadBackResult::classify(before, wanted, after), aim) {
            (ReadBackResult::Reached, ApplyGoal::Desired) => {
                self.finish_plan(plan, ReceiptOutcome::Applied {}, before, after).await
            }
            (ReadBackResult::Reached, ApplyGoal::Rollback) => self.finish_rollback(plan, before, after).await,
            (ReadBackResult::Reached, ApplyGoal::Revert) => {
                let why = RollbackReason::LandedElsewhere;
                self.emit(AgentEvent::TakenBack { seq, why, state: after }).await?;
                self.finish_plan(plan, ReceiptOutcome::Reverted {}, before, after).await
            }
            (ReadBackResult::Unchanged, ApplyGoal::Desired | ApplyGoal::Rollback) => {
                self.handle_unchanged_target(plan, aim, when, after).await
            }
            // A person may have set this state during the write, so it is never undone.
            (ReadBackResult::Elsewhere, ApplyGoal::Desired) => {
                let why = match when {
                    // The write itself may have gone wrong, so the target must back off.
                    ChangeTiming::JustNow | ChangeTiming::JustNowPartially => Refusal::TargetFailed,
                    ChangeTiming::Atomic | ChangeTiming::Earlier => Refusal::Precondition,
                };
                // Equal states make the replicas record a manual change.
                self.finish_as_refused(plan, why, after, after).await
            }
            (ReadBackResult::Elsewhere, ApplyGoal::Rollback) if matches!(when, ChangeTiming::Atomic) => {
                self.finish_as_refused(plan, Refusal::Precondition, before, after).await
            }
            (ReadBackResult::Elsewhere, ApplyGoal::Rollback)
            | (ReadBackResult::Unchanged | ReadBackResult::Elsewhere, ApplyGoal::Revert) => {
                self.finish_as_refused(plan, Refusal::TargetFailed, before, after).await
            }
        }
    }

    async fn finish_as_refused(
        &mut self,
        plan: Certified<Plan>,
        why: Refusal,
        before: DesiredState,
        after: DesiredState,
    ) -> Result<(), AgentError> {
        self.emit(AgentEvent::PlanRefused { seq: plan.document().seq, why }).await?;
        self.finish_plan(plan, ReceiptOutcome::Refused { why }, before, after).await
    }

    async fn handle_unchanged_target(
        &mut self,
        plan: Certified<Plan>,
        aim: ApplyGoal,
        when: ChangeTiming,
        state: DesiredState,
    ) -> Result<(), AgentError> {
        match (when, aim) {
            (ChangeTiming::JustNow | ChangeTiming::Atomic, ApplyGoal::Desired) => {
                self.finish_as_refused(plan, Refusal::TargetFailed, state, state).await
            }
            (ChangeTiming::JustNowPartially, ApplyGoal::Desired) => {
                self.emit(AgentEvent::DoneInPart { seq: plan.document().seq }).await?;
                self.finish_plan(plan, ReceiptOutcome::Partial {}, state, state).await
            }
            (ChangeTiming::Earlier, ApplyGoal::Desired) | (_, ApplyGoal::Rollback | ApplyGoal::Revert) => {
                self.state.record_target_unchanged();
                self.save().await
            }
        }
    }

    pub(super) async fn finish_rollback(
        &mut self,
        plan: Certified<Plan>,
        before: DesiredState,
        after: DesiredState,
    ) -> Result<(), AgentError> {
        let seq = plan.document().seq;
        self.emit(AgentEvent::TakenBack { seq, why: RollbackReason::Stale, state: after }).await?;
        self.finish_plan_with_progress(
            plan,
            PlanProgress::RolledBack {},
            ReceiptOutcome::Reverted {},
            before,
            after,
        )
        .await
    }

    pub(super) async fn finish_plan(
        &mut self,
        plan: Certified<Plan>,
        outcome: ReceiptOutcome,
        before: DesiredState,
        after: DesiredState,
    ) -> Result<(), AgentError> {
        self.finish_plan_with_progress(
            plan,
            PlanProgress::Done { outcome: outcome.clone() },
            outcome,
            before,
            after,
        )
        .await
    }

    pub(super) async fn finish_plan_with_progress(
        &mut self,
        plan: Certified<Plan>,
        progress: PlanProgress,
        outcome: ReceiptOutcome,
        before: DesiredState,
        after: DesiredState,
    ) -> Result<(), AgentError> {
        self.permit = None;
        self.changed_at = wall_clock();
        let every = self.context.observation_interval(&self.rounds.borrow());
        self.next_routine_read = Some(Instant::now() + Duration::from_millis(every.as_millis()));
        self.report_observed_state(TargetReadResult::Served, self.changed_at);
        let is_applied = matches!(outcome, ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {});
        let failed_plan = if is_applied { None } else { Some(plan.document().seq) };
        self.context.observations.forget_error(&self.trust.target, failed_plan);
        let account = ReceiptDetails { outcome, before, after, at: self.changed_at };
        let lost_before = self.state.lost_receipts();
        let receipt = self.state.record_outcome(plan, progress, account, &self.context.key).clone();
        self.save().await?;
        self.save_envelope("receipt.json", &receipt)?;
        let lost = self.state.lost_receipts();
        if lost == lost_before { Ok(()) } else { self.emit(AgentEvent::ReceiptLost { lost }).await }
    }
}
