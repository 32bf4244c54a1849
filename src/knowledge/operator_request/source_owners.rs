//! A change to the owners and relays of sources, sent as part of a policy change. It lists all of them.
//!
//! Invariant: every owner that loses or gains a source, or a relay for a source, must sign.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::{
    genesis::{Genesis, RegisteredRelay},
    policy::BoundSource,
};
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
    /// The relays that have keys, sorted by name. Requires rules 3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schemars(with = "Vec<serde_json::Value>"))]
    pub relays: Vec<RegisteredRelay>,
}

impl SourceChange {
    /// Returns the change from the current sources to the `wanted` ones, or `None` if they are equal.
    #[must_use]
    pub fn from_difference(in_force: &[BoundSource], wanted: &[BoundSource]) -> Option<Self> {
        let owners = || wanted.iter().map(|source| (source.id.clone(), source.owner.clone())).collect();
        (in_force != wanted).then(|| Self {
            before: Digest::of_value(in_force),
            owners: owners(),
            relays: Vec::new(),
        })
    }

    /// Returns the change of sources and relays from `in_force` to `wanted`, or `None` if they are equal.
    #[must_use]
    pub fn from_geneses(in_force: &Genesis, wanted: &Genesis) -> Option<Self> {
        (in_force.sources != wanted.sources || in_force.relays != wanted.relays).then(|| Self {
            before: Self::digest_in_force(in_force),
            owners: wanted.sources.iter().map(|source| (source.id.clone(), source.owner.clone())).collect(),
            relays: wanted.relays.clone(),
        })
    }

    /// Returns the value of `before` for a change of this genesis.
    #[must_use]
    pub fn digest_in_force(in_force: &Genesis) -> Digest {
        let Genesis { sources, relays, .. } = in_force;
        if relays.is_empty() { Digest::of_value(sources) } else { Digest::of_value(&(sources, relays)) }
    }

    /// Returns the owners that must sign, because they lose or gain a source or a relay for one.
    #[must_use]
    pub fn all_required_owners(&self, in_force: &Genesis) -> BTreeSet<String> {
        fn routes(relays: &[RegisteredRelay]) -> BTreeSet<(&SourceId, &str, Digest)> {
            relays
                .iter()
                .flat_map(|relay| {
                    relay.sources.iter().map(|source| (source, relay.name.as_str(), relay.ed25519))
                })
                .collect()
        }
        let before = routes(&in_force.relays);
        let after = routes(&self.relays);
        // A route is a source with one of its relays. Adding or removing one needs the source's owner.
        let rerouted =
            before.symmetric_difference(&after).filter_map(|(source, ..)| self.owners.get(*source).cloned());
        self.required_owners(&in_force.sources).into_iter().chain(rerouted).collect()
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
