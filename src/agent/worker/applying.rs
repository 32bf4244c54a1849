//! Changes the target, reads its state back and creates the receipt.
//!
//! Invariant: a receipt reports the state that was read back, never the state that was requested.

use std::time::Duration;

use tokio::time::Instant;

use super::Worker;
use crate::{
    actuator::{Actuator, ActuatorError},
    engine::Priority,
    error::AgentError,
    event::{Event, TakenBack},
};
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Plan},
    receipt::{Outcome, Refusal},
    state_report::Found,
};
use quorate_execute::agent::{Account, Aim, Attempt, Progress, Settlement};
use quorate_runtime::{causes::with_causes, clock::wall_clock};

/// Whether the target was set just now, or in an earlier round or run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum When {
    AtOnce,
    /// The target was set just now, and the actuator reported that the change was only partly applied.
    Halfway,
    Later,
}

impl<A: Actuator> Worker<A> {
    pub(super) async fn refuse(
        &mut self,
        plan: Certified<Plan>,
        why: Refusal,
        observed: Option<DesiredState>,
    ) -> Result<(), AgentError> {
        // The receipt includes the target's state, so it is not created until the target can be read.
        let state = match observed {
            Some(state) => state,
            None => match self.read(&plan, Priority::Normal).await? {
                Some(state) => state,
                None => return Ok(()),
            },
        };
        let is_new = self.state.plan().is_none_or(|mark| mark.plan.digest() != plan.digest());
        if is_new {
            self.tell_verified(&plan).await?;
        }
        self.tell(Event::PlanRefused { seq: plan.document().seq, why }).await?;
        self.conclude(plan, Outcome::Refused { why }, state, state).await
    }

    pub(super) async fn apply(
        &mut self,
        plan: Certified<Plan>,
        before: DesiredState,
        aim: Aim,
    ) -> Result<(), AgentError> {
        let (seq, state) = (plan.document().seq, aim.of(plan.document()));
        self.state.begin(plan.clone(), before, aim);
        self.save().await?;
        let attempt = self.state.plan().map_or(Attempt::FIRST, |mark| mark.attempt);
        let set = Box::pin(self.actuator.set(&plan, aim, attempt)).await;
        // Emit events only after the change. Emitting can block for a long time, and a plan must not be
        // applied long after it was validated.
        if aim == Aim::Desired {
            self.tell_verified(&plan).await?;
        }
        let mut when = When::AtOnce;
        match set {
            Ok(()) => {
                self.told.notice = Some(plan.digest());
                self.tell(Event::Applied { seq, before, state }).await?;
            }
            Err(error) => {
                self.engine.heed(&error);
                if let ActuatorError::Halfway { .. } = error {
                    when = When::Halfway;
                }
                self.tell(Event::TargetFailed { seq, error: with_causes(&error) }).await?;
            }
        }
        self.settle(when).await
    }

    /// Reads the target back after a pending change, and records the outcome.
    pub(super) async fn settle(&mut self, when: When) -> Result<(), AgentError> {
        let Some(mark) = self.state.plan() else { return Ok(()) };
        let Progress::Applying { before, aim } = mark.progress else { return Ok(()) };
        let plan = mark.plan.clone();
        let Some(after) = self.read(&plan, Priority::Normal).await? else { return Ok(()) };
        let seq = plan.document().seq;
        self.tell(Event::ReadBack { seq, state: after }).await?;
        match (Settlement::of(before, aim.of(plan.document()), after), aim) {
            (Settlement::Reached, Aim::Desired) => {
                self.conclude(plan, Outcome::Applied {}, before, after).await
            }
            (Settlement::Reached, Aim::Rollback) => self.conclude_taken_back(plan, before, after).await,
            (Settlement::Reached, Aim::Revert) => {
                let why = TakenBack::LandedElsewhere;
                self.tell(Event::TakenBack { seq, why, state: after }).await?;
                self.conclude(plan, Outcome::Reverted {}, before, after).await
            }
            (Settlement::Unchanged, Aim::Desired | Aim::Rollback) => {
                self.unchanged(plan, aim, when, after).await
            }
            (Settlement::Elsewhere, Aim::Desired) => match when {
                When::AtOnce | When::Halfway => Box::pin(self.apply(plan, before, Aim::Revert)).await,
                // The target may have been changed externally since this agent was killed. Do not undo that
                // change.
                When::Later => self.give_up(plan, Refusal::Precondition, before, after).await,
            },
            (Settlement::Elsewhere, Aim::Rollback)
            | (Settlement::Unchanged | Settlement::Elsewhere, Aim::Revert) => {
                self.give_up(plan, Refusal::TargetFailed, before, after).await
            }
        }
    }

    async fn give_up(
        &mut self,
        plan: Certified<Plan>,
        why: Refusal,
        before: DesiredState,
        after: DesiredState,
    ) -> Result<(), AgentError> {
        self.tell(Event::PlanRefused { seq: plan.document().seq, why }).await?;
        self.conclude(plan, Outcome::Refused { why }, before, after).await
    }

    async fn unchanged(
        &mut self,
        plan: Certified<Plan>,
        aim: Aim,
        when: When,
        state: DesiredState,
    ) -> Result<(), AgentError> {
        match (when, aim) {
            (When::AtOnce, Aim::Desired) => self.give_up(plan, Refusal::TargetFailed, state, state).await,
            (When::Halfway, Aim::Desired) => {
                self.tell(Event::DoneInPart { seq: plan.document().seq }).await?;
                self.conclude(plan, Outcome::Partial {}, state, state).await
            }
            (When::Later, Aim::Desired)
            | (When::AtOnce | When::Halfway | When::Later, Aim::Rollback | Aim::Revert) => {
                self.state.left_unchanged();
                self.save().await
            }
        }
    }

    pub(super) async fn conclude_taken_back(
        &mut self,
        plan: Certified<Plan>,
        before: DesiredState,
        after: DesiredState,
    ) -> Result<(), AgentError> {
        let (seq, why) = (plan.document().seq, TakenBack::Stale);
        self.tell(Event::TakenBack { seq, why, state: after }).await?;
        self.conclude_with(plan, Progress::RolledBack {}, Outcome::Reverted {}, before, after).await
    }

    pub(super) async fn conclude(
        &mut self,
        plan: Certified<Plan>,
        outcome: Outcome,
        before: DesiredState,
        after: DesiredState,
    ) -> Result<(), AgentError> {
        self.conclude_with(plan, Progress::Done { outcome: outcome.clone() }, outcome, before, after).await
    }

    pub(super) async fn conclude_with(
        &mut self,
        plan: Certified<Plan>,
        progress: Progress,
        outcome: Outcome,
        before: DesiredState,
        after: DesiredState,
    ) -> Result<(), AgentError> {
        self.turn = None;
        self.changed_at = wall_clock();
        let every = self.common.observe_every(&self.rounds.borrow());
        self.next_look = Some(Instant::now() + Duration::from_millis(every.as_millis()));
        self.report(Found::Served, self.changed_at);
        let account = Account { outcome, before, after, at: self.changed_at };
        let lost_before = self.state.lost_receipts();
        let receipt = self.state.conclude(plan, progress, account, &self.common.key).clone();
        self.save().await?;
        self.keep("receipt.json", &receipt)?;
        let lost = self.state.lost_receipts();
        if lost == lost_before { Ok(()) } else { self.tell(Event::ReceiptLost { lost }).await }
    }
}
