//! Determines which targets an agent may change (rule AGENT-11), and which `stale_after` it uses (rule
//! AGENT-3).

use std::collections::BTreeSet;

use quorate_documents::roster::RosterEntry;
use quorate_types::{KeyId, Millis};

/// The reason why an agent may not serve a target that matches its configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntitlementError {
    /// The agent's key is not bound to the target.
    #[error("this agent's key is not bound to it; an operator of its owner can run `quorate agent enroll`")]
    Unbound,
    /// The target belongs to a different owner, named here.
    #[error("it belongs to {0}, which is not this agent's `owner`")]
    OtherOwner(String),
}

/// AGENT-11: checks a target's entry in a confirmed roster. `key` is `None` for an agent that was given the
/// target by name.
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

/// AGENT-3: returns the longer of the `stale_after` that the agent's operator set and the cluster's. A value
/// below the cluster's would make heads stale in every interval between two heads.
#[must_use]
pub fn stale_after(explicit: Option<Millis>, cluster: Option<Millis>) -> Option<Millis> {
    explicit.max(cluster)
}
