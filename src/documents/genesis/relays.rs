//! The relays that may post telemetry with their own keys (since rules version 3).

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use super::{Genesis, GenesisError, MAX_SOURCES};
use quorate_types::{Digest, PublicKey, SourceId};

/// The maximum number of relays. It allows one for each source.
const MAX_RELAYS: usize = MAX_SOURCES;

const MAX_NAME_BYTES: usize = 64;

/// A relay's key, and the sources whose telemetry it may forward.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisteredRelay {
    /// The relay's name, which is unique.
    pub name: String,
    /// The raw public key.
    pub ed25519: Digest,
    /// The sources that the relay may carry. Each has an owner.
    pub sources: BTreeSet<SourceId>,
}

impl Genesis {
    /// Returns the owner of a source, if it has one.
    #[must_use]
    pub fn source_owner(&self, source: &SourceId) -> Option<&str> {
        self.sources.iter().find(|bound| bound.id == *source).map(|bound| bound.owner.as_str())
    }

    /// Returns the owners of the sources that relays carry.
    #[must_use]
    pub fn owners_of_relayed_sources(&self) -> BTreeSet<&str> {
        let sources = self.relays.iter().flat_map(|relay| &relay.sources);
        sources.filter_map(|source| self.source_owner(source)).collect()
    }

    /// Checks that the relays are sorted by name, and that each has a valid name, its own key and only
    /// sources with an owner.
    pub(super) fn check_relays(&self) -> Result<(), GenesisError> {
        if self.relays.len() > MAX_RELAYS {
            return Err(GenesisError::TooMany { what: "relays", got: self.relays.len(), most: MAX_RELAYS });
        }
        let mut keys = BTreeSet::new();
        // Every valid name sorts after the empty one.
        let mut previous_name = "";
        for RegisteredRelay { name, ed25519, sources } in &self.relays {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@".contains(&byte);
            let why = if !self.rules.authenticates_by_key() {
                "relays with keys need rules 3: see docs/upgrade.md".to_owned()
            } else if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_plain) {
                format!("the name must be 1 to {MAX_NAME_BYTES} characters of a-z A-Z 0-9 . _ - / : @")
            } else if name.as_str() <= previous_name {
                "the name appears twice, or the list is not sorted".to_owned()
            } else if let Err(error) = PublicKey::from_bytes(ed25519.as_bytes()) {
                error.to_string()
            } else if !keys.insert(ed25519) {
                "another relay has the same key".to_owned()
            } else if sources.is_empty() {
                "it must carry at least one source".to_owned()
            } else if let Some(source) = sources.iter().find(|source| self.source_owner(source).is_none()) {
                format!("source {source} has no owner to sign for it; add it as a `[[source]]`")
            } else {
                // This relay is valid.
                previous_name = name;
                continue;
            };
            return Err(GenesisError::Relay { name: name.clone(), why });
        }
        Ok(())
    }
}
