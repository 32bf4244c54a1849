//! Who answers for which source, as an operator's request changes it beside policies: all of them, as they are to be.
//!
//! Invariant: whoever loses or gains a source is among those who are asked.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::policy::BoundSource;
use quorate_types::{Digest, SourceId};

/// Other owners of sources.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SourceChange {
    /// The digest of the sources that the signer saw.
    pub before: Digest,
    /// The owner of each source that has one.
    pub owners: BTreeMap<SourceId, String>,
}

impl SourceChange {
    /// What makes the wanted sources of those in force; `None` when nothing has to.
    #[must_use]
    pub fn between(in_force: &[BoundSource], wanted: &[BoundSource]) -> Option<Self> {
        let owners = || wanted.iter().map(|source| (source.id.clone(), source.owner.clone())).collect();
        (in_force != wanted).then(|| Self { before: Digest::of_value(in_force), owners: owners() })
    }

    /// The sources wanted.
    #[must_use]
    pub fn sources(&self) -> Vec<BoundSource> {
        let bound = |(id, owner): (&SourceId, &String)| BoundSource { id: id.clone(), owner: owner.clone() };
        self.owners.iter().map(bound).collect()
    }

    /// The owners who lose or gain a source.
    #[must_use]
    pub fn owners_asked(&self, in_force: &[BoundSource]) -> BTreeSet<String> {
        let wanted = self.sources();
        let lost = in_force.iter().filter(|source| !wanted.contains(source));
        let gained = wanted.iter().filter(|source| !in_force.contains(source));
        lost.chain(gained).map(|source| source.owner.clone()).collect()
    }
}
