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
use quorate_types::CycleNumber;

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
    /// Refuses a plan with a receipt. `observed` is the target's state, if the caller has just read it.
    /// Otherwise the target is read here, and if that fails, the plan is left for a later round.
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
        // A plan that the state file already has was reported as verified before.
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

    /// Sets the target to the plan's state for `aim`, reads it back, and creates the receipt. `before` is the
    /// state that was just read.
    pub(super) async fn apply(
        &mut self,
        plan: Certified<Plan>,
        before: DesiredState,
        aim: ApplyGoal,
    ) -> Result<(), AgentError> {
        let seq = plan.document().seq;
        let state = aim.target_state_for(plan.document());
        // Save the intent first, so that after a crash the next run reads the target back.
        self.state.start_applying(plan.clone(), before, aim);
        self.save().await?;
        let attempt = self.state.plan().map_or(PlanAttempt::FIRST, |mark| mark.attempt);
        let result = Box::pin(self.actuator.set(&plan, aim, attempt)).await;
        // Emit events only after the change: emitting can block, and a plan must not be applied long after it
        // was validated. A plan that is rolled back was reported as verified before.
        if aim == ApplyGoal::Desired {
            self.emit_plan_verified(&plan).await?;
        }

        let timing = self.change_timing(result.as_ref().err());
        // The engine may still execute a request that timed out.
        let may_be_applied = result.is_ok() || result.as_ref().is_err_and(EngineLimiter::is_timeout);
        // An engine may show a change with a delay. A retry or notification leaves no state to wait for.
        let may_show_late = before.is_persistent() && may_be_applied;
        match result {
            Ok(()) => {
                // A notification cannot be read back, so remember that it was sent.
                self.last_emitted.notice = Some(plan.digest());
                self.emit(AgentEvent::Applied { seq, before, state }).await?;
            }
            Err(error) => self.handle_change_error(seq, &error).await?,
        }
        self.read_back_and_finish(timing, if may_show_late { READ_BACK_PERIOD } else { Duration::ZERO }).await
    }

    /// Returns how the change that was just attempted was written: atomically, in part, or in a way that can
    /// end in any state. That decides whether an unexpected state is blamed on the agent or on someone else.
    /// `error` is the error with which the change failed, if any.
    fn change_timing(&self, error: Option<&ActuatorError>) -> ChangeTiming {
        match error {
            // Only some of the tasks were retried.
            Some(ActuatorError::Halfway { .. }) => ChangeTiming::JustNowPartially,
            // The engine rejected the whole request, so it changed nothing.
            Some(error) if error.is_conflict() => ChangeTiming::Atomic,
            Some(_) | None if self.actuator.is_atomic() => ChangeTiming::Atomic,
            Some(_) | None => ChangeTiming::JustNow,
        }
    }

    /// Backs off from the engine if the error calls for it, and reports that the change for plan `seq` failed.
    async fn handle_change_error(
        &mut self,
        seq: CycleNumber,
        error: &ActuatorError,
    ) -> Result<(), AgentError> {
        self.engine.back_off(error);
        self.engine.back_off_if_timeout(error);
        let text = error_chain(error);
        // The replicas need no report of a conflict: it shows someone else's change, and the next plan starts from it.
        if !error.is_conflict() {
            let reported = EngineError::new(seq, &text);
            self.context.observations.record_error(&self.trust.target, FailedStep::Change, reported);
        }
        self.emit(AgentEvent::TargetFailed { seq, error: text }).await
    }

    /// Reads the target back after a pending change, and creates the receipt. Does nothing if no change is
    /// pending. While the target shows its previous state, the read is repeated for up to `period`. There is
    /// no receipt yet if the engine has not fetched the change, the target cannot be read, or the change must
    /// be tried again. `timing` describes how the change was written, which decides whether an unexpected
    /// state is the agent's fault.
    pub(super) async fn read_back_and_finish(
        &mut self,
        timing: ChangeTiming,
        period: Duration,
    ) -> Result<(), AgentError> {
        let Some(mark) = self.state.plan() else { return Ok(()) };
        let PlanProgress::Applying { before, aim } = mark.progress else { return Ok(()) };
        let plan = mark.plan.clone();
        let seq = plan.document().seq;
        match self.actuator.has_delivered().await {
            Ok(true) => {}
            // The engine (KEDA) has not fetched the change yet, so it stays pending until a later round.
            Ok(false) => return Ok(()),
            Err(error) => return self.handle_read_error(seq, &error).await,
        }

        let wanted = aim.target_state_for(plan.document());
        let Some(after) = self.read_until_changed(&plan, before, wanted, period).await? else {
            return Ok(());
        };
        self.emit(AgentEvent::ReadBack { seq, state: after }).await?;
        match (ReadBackResult::classify(before, wanted, after), aim) {
            (ReadBackResult::Reached, ApplyGoal::Desired) => {
                self.finish_plan(plan, ReceiptOutcome::Applied {}, before, after).await
            }
            (ReadBackResult::Reached, ApplyGoal::Rollback) => self.finish_rollback(plan, before, after).await,
            // A revert undoes a plan that left the target in an unexpected state.
            (ReadBackResult::Reached, ApplyGoal::Revert) => {
                let why = RollbackReason::LandedElsewhere;
                self.emit(AgentEvent::TakenBack { seq, why, state: after }).await?;
                self.finish_plan(plan, ReceiptOutcome::Reverted {}, before, after).await
            }
            (ReadBackResult::Unchanged, ApplyGoal::Desired | ApplyGoal::Rollback) => {
                self.handle_unchanged_target(plan, aim, timing, after).await
            }
            // The target is in neither the old nor the new state. A person may have set it during the write,
            // so it is never undone.
            (ReadBackResult::Elsewhere, ApplyGoal::Desired) => {
                let why = match timing {
                    // The write itself may have gone wrong, so the target must back off.
                    ChangeTiming::JustNow | ChangeTiming::JustNowPartially => Refusal::TargetFailed,
                    // The write was all or nothing, or is long past, so the state counts as someone else's
                    // change.
                    ChangeTiming::Atomic | ChangeTiming::Earlier => Refusal::Precondition,
                };
                // A receipt with the same state before and after makes the replicas record a manual change.
                self.finish_as_refused(plan, why, after, after).await
            }
            // An atomic rollback cannot have produced this state, so someone else did.
            (ReadBackResult::Elsewhere, ApplyGoal::Rollback) if matches!(timing, ChangeTiming::Atomic) => {
                self.finish_as_refused(plan, Refusal::Precondition, before, after).await
            }
            (ReadBackResult::Elsewhere, ApplyGoal::Rollback)
            | (ReadBackResult::Unchanged | ReadBackResult::Elsewhere, ApplyGoal::Revert) => {
                self.finish_as_refused(plan, Refusal::TargetFailed, before, after).await
            }
        }
    }

    /// Reads the target until it has left the state `before`, has the state `wanted`, or `period` is over. Returns
    /// the last state read, or `None` if the target cannot be read or the agent is shutting down.
    async fn read_until_changed(
        &mut self,
        plan: &Certified<Plan>,
        before: DesiredState,
        wanted: DesiredState,
        period: Duration,
    ) -> Result<Option<DesiredState>, AgentError> {
        let deadline = Instant::now() + period;
        let mut delay = FIRST_READ_BACK_DELAY;
        loop {
            let Some(state) = self.read_target_state(plan, Priority::Normal).await? else { return Ok(None) };
            if state != before || state == wanted || Instant::now() >= deadline {
                return Ok(Some(state));
            }
            tokio::select! {
                biased;
                // The change stays pending in the state file, so the next run reads it back.
                () = self.context.wait_for_halt(|halt| halt.is_shutting_down) => return Ok(None),
                () = tokio::time::sleep_until(deadline.min(Instant::now() + delay)) => {}
            }
            delay = delay.saturating_mul(2);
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

    /// Handles a target that still has its previous `state` after an attempt to change it.
    async fn handle_unchanged_target(
        &mut self,
        plan: Certified<Plan>,
        aim: ApplyGoal,
        timing: ChangeTiming,
        state: DesiredState,
    ) -> Result<(), AgentError> {
        match (timing, aim) {
            (ChangeTiming::JustNow | ChangeTiming::Atomic, ApplyGoal::Desired) => {
                self.finish_as_refused(plan, Refusal::TargetFailed, state, state).await
            }
            // Some tasks were retried, which the target's state does not show.
            (ChangeTiming::JustNowPartially, ApplyGoal::Desired) => {
                self.emit(AgentEvent::DoneInPart { seq: plan.document().seq }).await?;
                self.finish_plan(plan, ReceiptOutcome::Partial {}, state, state).await
            }
            // An interrupted change may never have been sent, and a failed rollback is still needed. Neither
            // gets a receipt, so that the step is decided again.
            (ChangeTiming::Earlier, ApplyGoal::Desired) | (_, ApplyGoal::Rollback | ApplyGoal::Revert) => {
                self.state.record_target_unchanged();
                self.save().await
            }
        }
    }

    /// Emits the event and creates the receipt for a plan that was rolled back because the heads are stale.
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

    /// Creates the receipt for a plan, and marks the plan as done.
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

    /// Ends the work on a plan: releases the engine permit, updates what the agent reports about the target,
    /// and saves the plan's progress and signed receipt. Emits an event if the outbox drops an older receipt.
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
        // The target was just read, so its next periodic read can wait for a whole interval.
        let interval = self.context.observation_interval(&self.rounds.borrow());
        self.next_routine_read = Some(Instant::now() + Duration::from_millis(interval.as_millis()));
        // The receipt has the new state, so the state report only shows that the target has an agent.
        self.report_observed_state(TargetReadResult::Served, self.changed_at);
        let observations = &self.context.observations;
        if matches!(outcome, ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {}) {
            observations.forget_error(&self.trust.target);
        } else {
            // An engine error about this plan explains why it failed, so that one is still reported.
            observations.forget_error_of_other_plan(&self.trust.target, plan.document().seq);
        }

        let details = ReceiptDetails { outcome, before, after, at: self.changed_at };
        let lost_before = self.state.lost_receipts();
        let receipt = self.state.record_outcome(plan, progress, details, &self.context.key).clone();
        self.save().await?;
        self.save_envelope("receipt.json", &receipt)?;
        // A full outbox drops its oldest receipt.
        let lost = self.state.lost_receipts();
        if lost == lost_before { Ok(()) } else { self.emit(AgentEvent::ReceiptLost { lost }).await }
    }
}
