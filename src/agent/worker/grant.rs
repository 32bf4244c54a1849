//! Checks before each step that a worker may still serve its target (rules AGENT-11 and AGENT-12).

use std::sync::atomic::Ordering::Relaxed;

use super::{TargetAuthorization, TargetWorker};
use crate::{actuator::Actuator, error::AgentError, event::AgentEvent};
use quorate_documents::{pattern::PATTERN_LABEL, roster::RosterEntry};
use quorate_execute::agent::{IdleReason, check_entitlement};
use quorate_types::Digest;

/// The action that a worker is currently allowed to take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkerPermission {
    Act,
    /// The worker applies no new plan until the replicas have confirmed the target's owner and agent keys.
    AwaitRoster,
    /// The worker keeps running but does not access the target.
    Wait,
    /// The worker exits. The target gets a new worker if the agent may still serve it.
    Exit,
}

impl WorkerPermission {
    /// Returns whether the worker may go on to act on its target.
    pub(super) const fn allows_a_step(self, are_heads_stale: bool) -> bool {
        match self {
            Self::Act => true,
            // With stale heads, the only possible action is to roll back a plan that was applied under a confirmed
            // roster.
            Self::AwaitRoster => are_heads_stale,
            Self::Wait | Self::Exit => false,
        }
    }
}

impl<A: Actuator> TargetWorker<A> {
    /// Returns whether the worker may act on its target, must wait, or must exit. That depends on the roster,
    /// which lists each target's owner, agent keys and labels.
    pub(super) async fn check_permission(&mut self) -> Result<WorkerPermission, AgentError> {
        let shard = self.rounds.borrow().shard_of(&self.trust.target).cloned();
        let is_fleet_agent = !matches!(self.grant, TargetAuthorization::OneTarget { .. });
        let Some(shard) = shard else {
            if !is_fleet_agent {
                // A single-target agent may not have received its first head yet.
                return Ok(WorkerPermission::Act);
            }
            // No head lists the target any more.
            self.emit_idle_reason(IdleReason::Removed).await?;
            return Ok(WorkerPermission::Exit);
        };

        let has_digest = shard.head.as_ref().is_some_and(|head| head.document().roster.is_some());
        // A single-target agent was given its target by name, so it waits only for a roster that the head
        // refers to.
        let needs_roster = is_fleet_agent || has_digest;
        if needs_roster && shard.head.is_some() && !shard.is_roster_confirmed() {
            return Ok(WorkerPermission::AwaitRoster);
        }
        let entry = shard.roster.entry(&self.trust.target);
        let key = self.context.key.public().id();
        let has_other_agent = entry.is_some_and(|entry| entry.agents.iter().any(|other| *other != key));
        if self.context.is_simulated.load(Relaxed) && has_other_agent {
            self.emit_not_served(
                "another key is bound to the target, so the simulated agent leaves it alone".to_owned(),
            )
            .await?;
            return Ok(WorkerPermission::Wait);
        }

        match entry {
            Some(entry) => self.check_roster_entry(entry).await,
            None => Ok(match self.grant {
                // Without a roster entry, there is no owner to check.
                TargetAuthorization::OneTarget { .. } => WorkerPermission::Act,
                TargetAuthorization::ByName if shard.roster.is_unsupported => WorkerPermission::Act,
                // Before rules version 3, a roster can be ahead of the head. Wait for the head that shows the
                // removal.
                TargetAuthorization::ByRoster { .. } | TargetAuthorization::ByName => WorkerPermission::Wait,
            }),
        }
    }

    /// Compares the target's roster entry with `self.grant`, the values that the worker was started with. A
    /// single-target agent saves the first owner that it sees, and then accepts no other.
    async fn check_roster_entry(&mut self, entry: &RosterEntry) -> Result<WorkerPermission, AgentError> {
        match &mut self.grant {
            TargetAuthorization::OneTarget { owners } => {
                if owners.is_none() {
                    let first_owner = owners.insert([entry.owner.clone()].into());
                    self.context.paths.save_owners(first_owner)?;
                }
                // Only the owner is checked here, and not whether the agent's key is bound.
                if owners.as_ref().is_some_and(|owners| check_entitlement(entry, None, owners).is_ok()) {
                    return Ok(WorkerPermission::Act);
                }
                let error = format!(
                    "the target now belongs to {}; to accept the new owner, delete `owners` in the \
                     state directory and restart the agent",
                    entry.owner
                );
                self.emit_not_served(error).await?;
                Ok(WorkerPermission::Wait)
            }
            TargetAuthorization::ByRoster { owners, labels } => {
                let key = self.context.key.public().id();
                let is_still_entitled = check_entitlement(entry, Some(key), owners).is_ok();
                let has_same_labels = *labels == Digest::of_value(&entry.labels);
                Ok(if is_still_entitled && has_same_labels {
                    WorkerPermission::Act
                } else {
                    WorkerPermission::Exit
                })
            }
            // The worker was started without a roster, so it must be replaced by one that uses the entry.
            TargetAuthorization::ByName => Ok(WorkerPermission::Exit),
        }
    }

    /// Returns whether the target is a pattern's member that must not be changed. That is so if the agent's
    /// latest listing of the engine's objects lacks it, or if the next listing is overdue.
    pub(super) fn is_unlisted(&self, are_heads_stale: bool) -> bool {
        let target = &self.trust.target;
        let view = self.rounds.borrow();
        let pattern =
            view.shard_of(target).and_then(|shard| shard.roster.entry(target)?.labels.get(PATTERN_LABEL));
        let lists = &self.context.own_lists;
        let Some(pattern) = pattern else { return false };
        if lists.lacks(pattern, target) {
            return true;
        }
        // A list that is overdue blocks changes, unless the heads are stale: an agent that starts during an
        // outage of the replicas cannot list anything, but must still roll back.
        !are_heads_stale && lists.is_due(pattern, self.context.stopwatch.elapsed())
    }

    async fn emit_not_served(&mut self, error: String) -> Result<(), AgentError> {
        if self.last_emitted.error.as_ref() == Some(&error) {
            return Ok(());
        }
        self.last_emitted.error = Some(error.clone());
        self.emit(AgentEvent::NotServed { error }).await
    }
}
