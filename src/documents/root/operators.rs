//! The validated operators and owners of an epoch, and what each operator may request.

use std::collections::{BTreeMap, BTreeSet};

use super::{GenesisMismatch, OperatorScope, RequestKind};
use crate::{
    genesis::Genesis,
    policy::{Approvals, OwnersApproval, Policy, Target},
};
use quorate_types::{KeyId, PublicKey, ReplicaIndex, TargetId};

/// An operator with a validated public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    pub name: String,
    pub key: PublicKey,
    pub owner: String,
}

/// The operators of an epoch, indexed by key ID, together with the owners' keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Operators {
    operators: BTreeMap<KeyId, Operator>,
    pub(super) owners: BTreeMap<KeyId, PublicKey>,
    owners_needed: usize,
    /// The name of each replica's owner, by replica index.
    replica_owners: Vec<String>,
    pub(super) owner_names: BTreeMap<KeyId, String>,
    /// The scopes of the operators that are limited.
    pub(super) scopes: BTreeMap<KeyId, OperatorScope>,
}

impl Operators {
    /// Creates the set of an epoch's operators from their list, the owners' keys, and the number of owners
    /// whose operators must sign a configuration change.
    #[must_use]
    pub fn new(
        operators: impl IntoIterator<Item = Operator>,
        owners: &[PublicKey],
        owners_needed: usize,
    ) -> Self {
        let operators = operators.into_iter().map(|operator| (operator.key.id(), operator)).collect();
        Self {
            operators,
            owners: owners.iter().map(|key| (key.id(), *key)).collect(),
            owners_needed,
            replica_owners: Vec::new(),
            owner_names: BTreeMap::new(),
            scopes: BTreeMap::new(),
        }
    }

    /// Sets the owner of each replica, in committee order.
    #[must_use]
    pub fn with_replica_owners(self, owners: impl IntoIterator<Item = String>) -> Self {
        Self { replica_owners: owners.into_iter().collect(), ..self }
    }

    /// Returns the name of the owner that runs a replica.
    #[must_use]
    pub fn owner_of(&self, replica: ReplicaIndex) -> Option<&str> {
        self.replica_owners.get(replica.as_usize()).map(String::as_str)
    }

    /// Returns how many different owners must each have an operator sign a configuration change, such as a
    /// change of the policies.
    #[must_use]
    pub const fn required_owner_count(&self) -> usize {
        self.owners_needed
    }

    /// Checks that the plans of each policy can get the approvals that they need. Enough different owners
    /// must have an operator who may approve them, including the target's owner if the policy requires that.
    ///
    /// # Errors
    /// Returns [`GenesisMismatch::TooFewOperators`] for the first policy whose plans could never be approved.
    pub fn check_approvals(&self, genesis: &Genesis, policies: &[Policy]) -> Result<(), GenesisMismatch> {
        // Templates are also checked for the members that their patterns may get later.
        for policy in policies.iter().chain(&genesis.future_instances()) {
            let Some(action) = &policy.action else { continue };
            if action.controls.approvals == Approvals::NONE {
                continue;
            }
            let approving_owners = self.owners_that_may_approve(&action.target);

            let Approvals { needed, of_owner, within: _ } = action.controls.approvals;
            let required_owner = match of_owner {
                OwnersApproval::Optional => None,
                OwnersApproval::Required => owner_of_target(genesis, &action.target),
            };
            let has_required_owner = required_owner.is_none_or(|owner| approving_owners.contains(owner));
            let has_enough_owners =
                usize::try_from(needed).is_ok_and(|needed| needed <= approving_owners.len());
            if has_enough_owners && has_required_owner {
                continue;
            }
            return Err(GenesisMismatch::TooFewOperators {
                policy: policy.name.clone(),
                needed,
                owner: required_owner.map_or_else(String::new, |owner| format!(", including {owner}")),
                known: approving_owners.into_iter().collect::<Vec<_>>().join(", "),
            });
        }
        Ok(())
    }

    /// Returns the owners with an operator whose scope allows approving the plans for `target`.
    fn owners_that_may_approve(&self, target: &TargetId) -> BTreeSet<&str> {
        let may_approve =
            |key: KeyId| self.scope_of(key).allows(RequestKind::Approve) && self.scope_of(key).covers(target);
        let approvers = self.iter().filter(|(key, _)| may_approve(*key));
        approvers.map(|(_, operator)| operator.owner.as_str()).collect()
    }

    /// Returns what the operator with this key may request.
    #[must_use]
    pub fn scope_of(&self, key: KeyId) -> &OperatorScope {
        static UNLIMITED: OperatorScope = OperatorScope::UNLIMITED;
        self.scopes.get(&key).unwrap_or(&UNLIMITED)
    }

    /// Returns whether the target's owner has an operator who is not suspended and may both stop and resume it.
    #[must_use]
    pub fn can_stop_and_resume(&self, target: &Target, suspended: &BTreeSet<KeyId>) -> bool {
        let mut own =
            self.iter().filter(|(key, operator)| operator.owner == target.owner && !suspended.contains(key));
        own.any(|(key, _)| {
            let scope = self.scope_of(key);
            scope.allows(RequestKind::Stop) && scope.allows(RequestKind::Resume) && scope.covers(&target.id)
        })
    }

    /// Returns the name and the key of the owner with this key ID.
    #[must_use]
    pub fn find_owner(&self, key: KeyId) -> Option<(&str, &PublicKey)> {
        self.owner_names.get(&key).map(String::as_str).zip(self.owners.get(&key))
    }

    /// Returns the operator with this key ID.
    #[must_use]
    pub fn find_by_key(&self, key: KeyId) -> Option<&Operator> {
        self.operators.get(&key)
    }

    /// Iterates over all operators, sorted by key ID.
    pub fn iter(&self) -> impl Iterator<Item = (KeyId, &Operator)> {
        self.operators.iter().map(|(id, operator)| (*id, operator))
    }

    #[must_use]
    pub fn is_operator_or_owner(&self, key: &PublicKey) -> bool {
        self.find_by_key(key.id()).is_some() || self.is_owner(key.id())
    }

    /// Returns whether the key belongs to an owner, and so may sign roots.
    #[must_use]
    pub fn is_owner(&self, key: KeyId) -> bool {
        self.owners.contains_key(&key)
    }
}

/// Returns the owner of a target. A future member is not a target yet, so its owner is that of its pattern.
fn owner_of_target<'a>(genesis: &'a Genesis, target: &TargetId) -> Option<&'a str> {
    match genesis.target(target) {
        Some(target) => Some(&target.owner),
        None => genesis.covering_pattern(target).map(|pattern| pattern.owner.as_str()),
    }
}
