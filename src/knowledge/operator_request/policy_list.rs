//! The encoding of a policy list in an operator request. Unchanged policies are referenced by their index in
//! the current list, and all others are included in full.
//!
//! A typical change therefore fits into a 64 KiB document, regardless of the total number of policies. This
//! module does not validate policies. Invariant: a list has exactly one text form, the base64 of its
//! canonical bytes.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use quorate_documents::{genesis::MAX_POLICIES, governance::Governance, policy::Policy, rules::Rules};

/// The requested policies, in evaluation order, and the calendars and proposers if they change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(try_from = "String", into = "String")]
pub struct PolicyList(Vec<PolicyListEntry>);

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
enum PolicyListEntry {
    /// The current policy at this index.
    Kept(u16),
    /// A new or changed policy.
    New(Box<Policy>),
    /// The new calendars, proposers and settings for proposals. Only the last entry can be of this kind.
    Governance(Box<Governance>),
}

/// The error returned when a string is not a valid policy list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("policies: {0}")]
pub struct PolicyListError(String);

impl PolicyList {
    /// Returns an error message if a new or changed policy has a setting that needs newer rules than `rules`.
    pub(crate) fn unsupported_setting(&self, rules: Rules) -> Option<&'static str> {
        if self.governance().is_some() && !rules.accepts_proposals() {
            return Some("calendars and proposals need rules 3: see docs/upgrade.md");
        }
        self.0.iter().find_map(|item| match item {
            PolicyListEntry::Kept(_) => None,
            PolicyListEntry::New(policy) => policy.unsupported_setting(rules),
            PolicyListEntry::Governance(governance) => governance.unsupported_setting(rules),
        })
    }

    /// Encodes the `wanted` policies relative to the current ones.
    #[must_use]
    pub fn from_difference(in_force: &[Policy], wanted: &[Policy]) -> Self {
        let item = |policy: &Policy| {
            let index = in_force.iter().position(|known| known == policy);
            let index = index.and_then(|index| u16::try_from(index).ok());
            index.map_or_else(|| PolicyListEntry::New(Box::new(policy.clone())), PolicyListEntry::Kept)
        };
        Self(wanted.iter().map(item).collect())
    }

    /// Adds the calendars, proposers and settings for proposals, if `wanted` differs from the current ones.
    #[must_use]
    pub fn with_governance(mut self, in_force: &Governance, wanted: &Governance) -> Self {
        if in_force != wanted {
            self.0.push(PolicyListEntry::Governance(Box::new(wanted.clone())));
        }
        self
    }

    /// Returns the new calendars, proposers and settings for proposals, or `None` if they stay as they are.
    #[must_use]
    pub fn governance(&self) -> Option<&Governance> {
        if let Some(PolicyListEntry::Governance(governance)) = self.0.last() {
            Some(governance)
        } else {
            None
        }
    }

    fn policy_entries(&self) -> &[PolicyListEntry] {
        &self.0[..self.0.len() - usize::from(self.governance().is_some())]
    }

    /// Resolves the list against the current policies. Returns `None` if it references an index that does not
    /// exist.
    #[must_use]
    pub fn resolve(&self, in_force: &[Policy]) -> Option<Vec<Policy>> {
        let policy = |item: &PolicyListEntry| match item {
            PolicyListEntry::Kept(index) => in_force.get(usize::from(*index)).cloned(),
            PolicyListEntry::New(policy) => Some(Policy::clone(policy)),
            PolicyListEntry::Governance(_) => None,
        };
        self.policy_entries().iter().map(policy).collect()
    }

    #[must_use]
    pub fn count_unchanged_and_changed(&self) -> (usize, usize) {
        let kept = self.0.iter().filter(|item| matches!(item, PolicyListEntry::Kept(_))).count();
        (kept, self.policy_entries().len() - kept)
    }
}

impl From<PolicyList> for String {
    fn from(list: PolicyList) -> Self {
        STANDARD.encode(borsh::to_vec(&list.0).expect("writing to memory does not fail"))
    }
}

impl TryFrom<String> for PolicyList {
    type Error = PolicyListError;

    fn try_from(text: String) -> Result<Self, PolicyListError> {
        let bytes = STANDARD.decode(text).map_err(|error| PolicyListError(error.to_string()))?;
        let list = Self(borsh::from_slice(&bytes).map_err(|error| PolicyListError(error.to_string()))?);
        let items = list.policy_entries();
        if items.iter().any(|item| matches!(item, PolicyListEntry::Governance(_))) {
            return Err(PolicyListError("only the last entry may hold calendars and proposers".to_owned()));
        }
        // Each reference takes only three bytes but expands to a whole policy, so the number of entries must
        // be limited.
        if items.len() > MAX_POLICIES {
            let why = format!("the list has {} entries; at most {MAX_POLICIES} are allowed", items.len());
            return Err(PolicyListError(why));
        }
        Ok(list)
    }
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, engine::general_purpose::STANDARD};

    use super::{PolicyList, PolicyListEntry};
    use quorate_documents::{
        fixtures::policy_without_action,
        genesis::{MAX_POLICIES, policies_digest},
    };

    #[test]
    fn a_list_round_trips_the_policies_in_order() {
        let [one, two, three] = ["one", "two", "three"].map(policy_without_action);
        let in_force = [one.clone(), two.clone()];
        for wanted in [vec![], vec![two.clone(), one.clone()], vec![three, one, two]] {
            let list = PolicyList::from_difference(&in_force, &wanted);
            let text = String::from(list.clone());
            assert_eq!(PolicyList::try_from(text), Ok(list.clone()));
            assert_eq!(list.resolve(&in_force), Some(wanted));
        }
        assert_eq!(PolicyList::from_difference(&in_force, &in_force).count_unchanged_and_changed(), (2, 0));
        assert_ne!(policies_digest(&in_force), policies_digest(&in_force[..1]));
    }

    #[test]
    fn a_reference_to_a_missing_policy_returns_none() {
        let in_force = [policy_without_action("one")];
        assert_eq!(PolicyList(vec![PolicyListEntry::Kept(1)]).resolve(&in_force), None);
    }

    #[test]
    fn an_oversized_or_malformed_list_is_refused() {
        let long = PolicyList((0..=MAX_POLICIES).map(|_| PolicyListEntry::Kept(0)).collect());
        let and_more = {
            let mut bytes = borsh::to_vec(&vec![PolicyListEntry::Kept(0)]).expect("in memory");
            bytes.push(0);
            STANDARD.encode(bytes)
        };
        for text in [String::from(long), and_more, "AAAA".to_owned(), "no base64".to_owned()] {
            assert!(PolicyList::try_from(text.clone()).is_err(), "{text}");
        }
    }
}
