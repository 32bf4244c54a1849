//! A change to the owners of sources, sent as part of a policy change. It lists the complete new assignment.
//!
//! Invariant: every owner that loses or gains a source must sign.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::policy::BoundSource;
use quorate_types::{Digest, SourceId};

/// A new assignment of sources to owners.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SourceChange {
    /// The digest of the current sources, as seen by the signer.
    pub before: Digest,
    /// The owner of each source that has one.
    pub owners: BTreeMap<SourceId, String>,
}

impl SourceChange {
    /// Returns the change from the current sources to the `wanted` ones, or `None` if they are equal.
    #[must_use]
    pub fn from_difference(in_force: &[BoundSource], wanted: &[BoundSource]) -> Option<Self> {
        let owners = || wanted.iter().map(|source| (source.id.clone(), source.owner.clone())).collect();
        (in_force != wanted).then(|| Self { before: Digest::of_value(in_force), owners: owners() })
    }

    /// Returns the requested sources with their owners.
    #[must_use]
    pub fn sources(&self) -> Vec<BoundSource> {
        let bound = |(id, owner): (&SourceId, &String)| BoundSource { id: id.clone(), owner: owner.clone() };
        self.owners.iter().map(bound).collect()
    }

    /// Returns the owners that lose or gain a source, and therefore must sign.
    #[must_use]
    pub fn required_owners(&self, in_force: &[BoundSource]) -> BTreeSet<String> {
        let wanted = self.sources();
        let lost = in_force.iter().filter(|source| !wanted.contains(source));
        let gained = wanted.iter().filter(|source| !in_force.contains(source));
        lost.chain(gained).map(|source| source.owner.clone()).collect()
    }
}

/// Aliases for names from earlier releases.
#[doc(hidden)]
impl SourceChange {
    #[must_use]
    pub fn between(in_force: &[BoundSource], wanted: &[BoundSource]) -> Option<Self> {
        Self::from_difference(in_force, wanted)
    }

    #[must_use]
    pub fn owners_asked(&self, in_force: &[BoundSource]) -> BTreeSet<String> {
        self.required_owners(in_force)
    }
}
