//! Stores the proposals and what is known about each proposer (FOLD-Q10).

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::proposal::Proposal;
use quorate_types::{Digest, KeyId, TargetId, UnixMillis};

/// The maximum number of one author's proposals that are not finished. Each author has its own limit, so none
/// can crowd out another.
pub(super) const MAX_UNFINISHED_PER_AUTHOR: usize = 64;
/// The number of each author's finished proposals that are kept for clients that follow them.
const KEPT_PER_AUTHOR: usize = 16;
/// The number of finished proposals that are kept in total. It also bounds those of former authors.
const MAX_KEPT: usize = 2048;

/// The unfinished and the recently finished proposals, and a record for each proposer.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct ProposalBook {
    /// Each target's proposals, oldest first. No list is empty.
    pub(super) by_target: BTreeMap<TargetId, Vec<Proposal>>,
    pub(super) proposers: BTreeMap<KeyId, ProposerRecord>,
    /// The policies with a proven finding in the newest window.
    pub(super) findings: BTreeSet<String>,
}

/// The replicated state of one proposer's key.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProposerRecord {
    /// The name of each operator who has disabled the proposer, by key ID.
    pub disabled_by: BTreeMap<KeyId, String>,
    /// The times of the recent proposals, which count towards the hourly budget, oldest first.
    pub submitted_ms: Vec<UnixMillis>,
    /// The number of proposals with each effect.
    pub effects: BTreeMap<String, u32>,
}

impl ProposalBook {
    /// Returns the unfinished and the recent proposals of each target, oldest first.
    #[must_use]
    pub const fn by_target(&self) -> &BTreeMap<TargetId, Vec<Proposal>> {
        &self.by_target
    }

    /// Returns the proposals of all targets.
    pub fn iter(&self) -> impl Iterator<Item = &Proposal> {
        self.by_target.values().flatten()
    }

    /// Returns a target's proposal with this digest.
    #[must_use]
    pub fn find(&self, target: &TargetId, id: Digest) -> Option<&Proposal> {
        self.by_target.get(target)?.iter().find(|proposal| proposal.id == id)
    }

    /// Returns the proposal that keeps policies and other proposals from changing the target.
    #[must_use]
    pub fn holder(&self, target: &TargetId) -> Option<&Proposal> {
        self.by_target.get(target)?.iter().find(|proposal| proposal.holds_target())
    }

    /// Returns the record of the proposer with this key, if it has one.
    #[must_use]
    pub fn proposer(&self, key: KeyId) -> Option<&ProposerRecord> {
        self.proposers.get(&key)
    }

    pub(super) fn find_mut(&mut self, target: &TargetId, id: Digest) -> Option<&mut Proposal> {
        self.by_target.get_mut(target)?.iter_mut().find(|proposal| proposal.id == id)
    }

    pub(super) fn unfinished_count(&self, author: KeyId) -> usize {
        self.iter().filter(|proposal| proposal.author.keyid == author && !is_finished(proposal)).count()
    }

    /// Drops the oldest finished proposals beyond the limits for each author and in total. A proposal for
    /// which `may_be_applied` returns true is always kept, because its plan may be in force.
    pub(super) fn drop_old(&mut self, may_be_applied: impl Fn(&Proposal) -> bool) {
        let finished = self.iter().filter(|proposal| is_finished(proposal) && !may_be_applied(proposal));
        let newest_last: BTreeSet<_> =
            finished.map(|proposal| (proposal.updated_ms, proposal.id, proposal.author.keyid)).collect();
        let mut kept_by_author = BTreeMap::<KeyId, usize>::new();
        let mut kept_in_total = 0;
        let mut dropped = BTreeSet::new();
        for (_, id, author) in newest_last.into_iter().rev() {
            let kept_of_author = kept_by_author.entry(author).or_default();
            if *kept_of_author < KEPT_PER_AUTHOR && kept_in_total < MAX_KEPT {
                *kept_of_author += 1;
                kept_in_total += 1;
            } else {
                dropped.insert(id);
            }
        }
        self.by_target.retain(|_, proposals| {
            proposals.retain(|proposal| !dropped.contains(&proposal.id));
            !proposals.is_empty()
        });
    }
}

const fn is_finished(proposal: &Proposal) -> bool {
    !proposal.is_open() && !proposal.holds_target() && !proposal.awaits_evaluation()
}
