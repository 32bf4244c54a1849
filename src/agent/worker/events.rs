//! Emits a worker's events, and suppresses repeats of a condition until it changes.

use super::TargetWorker;
use crate::{actuator::Actuator, context::save_envelope_in, error::AgentError, event::AgentEvent};
use quorate_documents::{certified::Certified, plan::Plan};
use quorate_execute::agent::IdleReason;
use quorate_types::Envelope;

impl<A: Actuator> TargetWorker<A> {
    pub(super) async fn emit(&self, event: AgentEvent) -> Result<(), AgentError> {
        self.context.emit(Some(&self.trust.target), event).await
    }

    pub(super) async fn emit_idle_reason(&mut self, idle: IdleReason) -> Result<(), AgentError> {
        // Compare only the variant, so that a growing value such as an age does not repeat the event.
        let before = self.last_emitted.idle.replace(idle);
        if before.is_some_and(|before| std::mem::discriminant(&before) == std::mem::discriminant(&idle)) {
            return Ok(());
        }
        self.emit(AgentEvent::Idle { why: idle.to_string() }).await
    }

    /// Emits the event for a verified plan, and saves the plan and the head that references it. Does nothing
    /// if the worker has no head.
    pub(super) async fn emit_plan_verified(&mut self, plan: &Certified<Plan>) -> Result<(), AgentError> {
        let Some(head) = &self.head else { return Ok(()) };
        self.save_root()?;
        self.save_envelope("head.json", head.envelope())?;
        self.save_envelope("plan.json", plan.envelope())?;
        self.emit(AgentEvent::Verified {
            seq: plan.document().seq,
            signers: plan.signers().to_vec(),
            replicas: self.trust.roots.newest_root().committee().size().replicas(),
            head: head.document().number,
        })
        .await
    }

    pub(super) fn save_root(&self) -> Result<(), AgentError> {
        self.save_envelope("root.json", self.trust.roots.newest_root().envelope())
    }

    pub(super) fn save_envelope(&self, name: &str, envelope: &Envelope) -> Result<(), AgentError> {
        let Some(directory) = &self.envelopes_dir else { return Ok(()) };
        std::fs::create_dir_all(directory)
            .map_err(|source| AgentError::Envelopes { path: directory.clone(), source })?;
        save_envelope_in(directory, name, envelope)
    }

    /// Emits an event for a certified document that the agent rejected, unless the reason is the same as last
    /// time.
    pub(super) async fn emit_document_refused(&mut self, why: String) -> Result<(), AgentError> {
        if self.last_emitted.error.as_ref() == Some(&why) {
            return Ok(());
        }
        self.last_emitted.error = Some(why.clone());
        self.emit(AgentEvent::DocumentRefused { why }).await
    }
}
