//! An independent model of policy voting, written from the documentation: which signatures count, and which
//! policies are in force.
//!
//! It stores full policy lists, whereas the fold stores only their digests. Invariant: a list takes effect if
//! and only if enough owners vote for it.

use std::collections::{BTreeMap, BTreeSet};

use crate::requests::{OWNERS_NEEDED, operator_name, owner_of_operator};
use quorate_documents::policy::Policy;
use quorate_knowledge::{log::change::PolicyChange, operator_request::OperatorAction};
use quorate_types::{Digest, UnixMillis};

/// The operators' pending policy votes and the policies in force.
#[derive(Debug)]
pub(crate) struct PolicyVotes {
    in_force: Vec<Policy>,
    /// The policy list that each operator voted for, and when the vote expires.
    votes: BTreeMap<u8, (Vec<Policy>, UnixMillis)>,
    /// The operators who signed the latest policy change. It is reset to `None` once the fold reports that
    /// change.
    unreported_signers: Option<BTreeSet<u8>>,
}

impl PolicyVotes {
    /// Creates the model with the given policies in force.
    pub(crate) const fn new(in_force: Vec<Policy>) -> Self {
        Self { in_force, votes: BTreeMap::new(), unreported_signers: None }
    }

    /// Returns the digest of the policies in force.
    pub(crate) fn active_policies_digest(&self) -> Digest {
        Digest::of_value(&self.in_force)
    }

    /// Returns whether a policy with this digest is in force.
    pub(crate) fn has_active_policy(&self, policy: Digest) -> bool {
        self.in_force.iter().any(|known| Digest::of_value(known) == policy)
    }

    /// Returns whether an operator's request may take effect.
    pub(crate) fn allows_request(&self, by: u8, request: &OperatorAction) -> bool {
        match request {
            OperatorAction::ChangePolicies { in_force, policies, .. } => {
                let wanted = policies.resolve(&self.in_force);
                *in_force == self.active_policies_digest()
                    && wanted.is_some_and(|wanted| wanted != self.in_force)
            }
            OperatorAction::WithdrawPolicies {} => self.votes.contains_key(&by),
            OperatorAction::StopWithDetails { .. }
            | OperatorAction::Proposal { .. }
            | OperatorAction::Stop { .. }
            | OperatorAction::Resume { .. }
            | OperatorAction::BindAgent { .. }
            | OperatorAction::UnbindAgent { .. }
            | OperatorAction::ChangeAgents { .. }
            | OperatorAction::Approve { .. }
            | OperatorAction::Conduct { .. }
            | OperatorAction::Suspend { .. }
            | OperatorAction::Relearn { .. }
            | OperatorAction::Reject { .. } => true,
        }
    }

    /// Applies an operator's request to the model.
    pub(crate) fn apply_request(
        &mut self,
        by: u8,
        request: &OperatorAction,
        until: UnixMillis,
        now: Option<UnixMillis>,
    ) {
        match request {
            OperatorAction::ChangePolicies { policies, .. } => {
                let wanted =
                    policies.resolve(&self.in_force).expect("the request was checked before it was applied");
                self.votes.insert(by, (wanted.clone(), until));
                self.votes.retain(|_, (_, until)| now.is_none_or(|now| now <= *until));
                let alike = self.votes.iter().filter(|(_, (other, _))| *other == wanted);
                let signers: BTreeSet<u8> = alike.map(|(by, _)| *by).collect();
                let owners: BTreeSet<String> = signers.iter().map(|by| owner_of_operator(*by)).collect();
                if owners.len() >= OWNERS_NEEDED {
                    (self.in_force, self.unreported_signers) = (wanted, Some(signers));
                    self.votes.clear();
                }
            }
            OperatorAction::WithdrawPolicies {} => drop(self.votes.remove(&by)),
            OperatorAction::StopWithDetails { .. }
            | OperatorAction::Proposal { .. }
            | OperatorAction::Stop { .. }
            | OperatorAction::Resume { .. }
            | OperatorAction::BindAgent { .. }
            | OperatorAction::UnbindAgent { .. }
            | OperatorAction::ChangeAgents { .. }
            | OperatorAction::Approve { .. }
            | OperatorAction::Conduct { .. }
            | OperatorAction::Suspend { .. }
            | OperatorAction::Relearn { .. }
            | OperatorAction::Reject { .. } => {}
        }
    }

    /// Checks a policy change that the fold reported against the model.
    ///
    /// # Errors
    /// Fails if the model expects no change, different policies or different signers.
    pub(crate) fn check_change(&mut self, change: &PolicyChange) -> Result<(), String> {
        let signers = self
            .unreported_signers
            .take()
            .ok_or("the policies changed, but too few owners signed the change")?;
        let names: BTreeSet<String> = signers.into_iter().map(operator_name).collect();
        if change.after != self.in_force {
            return Err("the policies in force differ from the signed ones".to_owned());
        }
        if change.signed_by.keys().cloned().collect::<BTreeSet<_>>() != names {
            return Err(format!(
                "expected the policy change to be signed by {names:?}, but the fold reported {:?}",
                change.signed_by
            ));
        }
        Ok(())
    }

    /// Checks at the end of a block that the fold has reported every expected policy change.
    ///
    /// # Errors
    /// Fails if a change should have taken effect but was not reported.
    pub(crate) fn check_all_reported(&self) -> Result<(), String> {
        match &self.unreported_signers {
            None => Ok(()),
            Some(signers) => Err(format!("{signers:?} signed a policy change, but it did not take effect")),
        }
    }
}
