//! Emits a worker's events, and suppresses repeats of a condition until it changes.

use super::Worker;
use crate::{actuator::Actuator, common::keep_in, error::AgentError, event::Event};
use quorate_documents::{certified::Certified, plan::Plan};
use quorate_execute::agent::Idle;
use quorate_types::{Digest, Envelope};

/// The conditions that were last emitted, stored so that only changes produce events.
#[derive(Debug, Default)]
pub(super) struct Told {
    pub(super) idle: Option<Idle>,
    pub(super) receipt_delayed: bool,
    pub(super) trouble: Option<String>,
    /// The digest of the last plan that the actuator accepted. It shows whether a notification was sent.
    pub(super) notice: Option<Digest>,
}

impl<A: Actuator> Worker<A> {
    pub(super) async fn tell(&self, event: Event) -> Result<(), AgentError> {
        self.common.tell(Some(&self.trust.target), event).await
    }

    pub(super) async fn tell_idle(&mut self, idle: Idle) -> Result<(), AgentError> {
        // Compare only the variant, so that a growing value such as an age does not repeat the event.
        let before = self.told.idle.replace(idle);
        if before.is_some_and(|before| std::mem::discriminant(&before) == std::mem::discriminant(&idle)) {
            return Ok(());
        }
        self.tell(Event::Idle { why: idle.to_string() }).await
    }

    /// Emits the event for a verified plan, and saves the plan and the head that references it.
    pub(super) async fn tell_verified(&mut self, plan: &Certified<Plan>) -> Result<(), AgentError> {
        let Some(head) = &self.head else { return Ok(()) };
        self.keep_root()?;
        self.keep("head.json", head.envelope())?;
        self.keep("plan.json", plan.envelope())?;
        self.tell(Event::Verified {
            seq: plan.document().seq,
            signers: plan.signers().to_vec(),
            replicas: self.trust.roots.newest().committee().size().replicas(),
            head: head.document().number,
        })
        .await
    }

    pub(super) fn keep_root(&self) -> Result<(), AgentError> {
        self.keep("root.json", self.trust.roots.newest().envelope())
    }

    pub(super) fn keep(&self, name: &str, envelope: &Envelope) -> Result<(), AgentError> {
        let Some(folder) = &self.envelopes_folder else { return Ok(()) };
        std::fs::create_dir_all(folder)
            .map_err(|source| AgentError::Envelopes { path: folder.clone(), source })?;
        keep_in(folder, name, envelope)
    }

    /// Emits an event for a rejected quorum document, unless the reason is the same as last time.
    pub(super) async fn trouble(&mut self, why: String) -> Result<(), AgentError> {
        if self.told.trouble.as_ref() == Some(&why) {
            return Ok(());
        }
        self.told.trouble = Some(why.clone());
        self.tell(Event::DocumentRefused { why }).await
    }
}
