//! Determines which targets an agent may change (rule AGENT-11), and which `stale_after` it uses (rule
//! AGENT-3).

use std::collections::BTreeSet;

use quorate_documents::roster::RosterEntry;
use quorate_types::{KeyId, Millis};

/// The reason why an agent may not serve a target that matches its configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntitlementError {
    #[error(
        "this agent's key is not bound to the target; an operator of the target's owner can run `quorate \
         agent enroll`"
    )]
    Unbound,
    #[error("the target belongs to {0}, but this agent is configured with a different `owner`")]
    OtherOwner(String),
}

/// Checks that the agent may change a target, using the owner and agent keys that the cluster has published
/// for that target (AGENT-11). `owners` are those whose targets the agent may change. `key` is `None` for an
/// agent that was given the target by name.
///
/// # Errors
/// Returns [`EntitlementError`] if the agent must not change the target.
pub fn check_entitlement(
    entry: &RosterEntry,
    key: Option<KeyId>,
    owners: &BTreeSet<String>,
) -> Result<(), EntitlementError> {
    if key.is_some_and(|key| !entry.agents.contains(&key)) {
        Err(EntitlementError::Unbound)
    } else if owners.contains(&entry.owner) {
        Ok(())
    } else {
        Err(EntitlementError::OtherOwner(entry.owner.clone()))
    }
}

/// Returns how long the agent waits for a new head before it treats its newest head as stale: the longer of
/// its own `stale_after` setting and the cluster's (AGENT-3). With a shorter time than the cluster's, each
/// head would become stale before the next one arrives.
#[must_use]
pub fn effective_stale_timeout(explicit: Option<Millis>, cluster: Option<Millis>) -> Option<Millis> {
    explicit.max(cluster)
}
