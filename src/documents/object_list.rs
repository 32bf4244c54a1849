//! An object list: an agent's signed comparison of a pattern's members with the objects in its engine.
//!
//! It has only the differences, so its size does not grow with the fleet. Invariant: a list without an error is based
//! on a complete listing, and anything that it leaves out for lack of space only delays a change.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::{plan::DesiredState, receipt::ReceiptError};
use quorate_types::{
    Digest, Envelope, KeyId, Millis, PublicKey, SecretKey, TargetId, UnixMillis, encode_pae, from_strict_json,
};

pub const OBJECT_LIST_TYPE: &str = "application/vnd.quorate.object-list.v1+json";
/// The maximum size of a list's body. It fits 5,000 new objects with names of ordinary length.
pub const MAX_LIST_BYTES: usize = 512 * 1024;
/// The maximum size of a list's envelope, in which the body is base64.
pub const MAX_LIST_ENVELOPE_BYTES: usize = MAX_LIST_BYTES / 3 * 4 + 1024;
/// The interval at which agents list their engines, and the shortest time between two changes of the members.
pub const LIST_INTERVAL: Millis = Millis::from_secs(30);
/// How long a list shows that its agent is alive. An older one is refused.
pub const LIST_LIFETIME: Millis = Millis::from_secs(120);
/// The maximum length of an error or a reason, in bytes.
pub const MAX_REASON_BYTES: usize = 300;
/// The maximum number of reasons for which an agent skips objects.
const MAX_REASONS: usize = 8;
/// The number of names that are kept for each reason.
const MAX_EXAMPLES: usize = 5;

/// The body of an object list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ObjectList {
    /// The format's version: 1.
    pub v: u32,
    pub cluster: Digest,
    /// The time of signing, by the agent's clock.
    pub at: UnixMillis,
    /// The name of the pattern.
    pub pattern: String,
    /// Why the engine could not be listed. The fields below are then empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The number of objects of the pattern's kind that the engine listed, including those that the pattern leaves out.
    pub listed: u32,
    /// The objects that are not targets yet.
    pub new: Vec<ListedObject>,
    /// The members that the engine did not list.
    pub missing: BTreeSet<TargetId>,
    /// The objects that the agent knows cannot be members now, by reason.
    pub skipped: BTreeMap<String, SkippedObjects>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(deny_unknown_fields)]
pub struct ListedObject {
    /// The parts of its name in the engine, such as a namespace and a Deployment.
    pub name: Vec<String>,
    pub state: DesiredState,
}

/// Some objects that are not members for the same reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(deny_unknown_fields)]
pub struct SkippedObjects {
    pub count: u32,
    /// The names that the first few would have as targets.
    pub examples: BTreeSet<TargetId>,
}

impl SkippedObjects {
    /// The reason for the objects beyond a pattern's `max_members`.
    pub const OVER_LIMIT: &str = "the pattern has reached its `max_members`";

    pub fn add(&mut self, id: TargetId) {
        self.count = self.count.saturating_add(1);
        if self.examples.len() < MAX_EXAMPLES {
            self.examples.insert(id);
        }
    }
}

impl ObjectList {
    /// Creates a list without any objects.
    #[must_use]
    pub fn new(cluster: Digest, at: UnixMillis, pattern: &str) -> Self {
        Self {
            v: 1,
            cluster,
            at,
            pattern: pattern.to_owned(),
            error: None,
            listed: 0,
            new: Vec::new(),
            missing: BTreeSet::new(),
            skipped: BTreeMap::new(),
        }
    }

    #[must_use]
    pub fn sign(&self, key: &SecretKey) -> Envelope {
        let body = serde_json::to_vec(self).expect("integers and strings are valid JSON");
        let signature = key.sign(&encode_pae(OBJECT_LIST_TYPE, &body));
        Envelope::new(OBJECT_LIST_TYPE, body, vec![(key.public().id(), signature)])
    }

    /// Verifies a list's JSON envelope, and returns the list with its signer. `agents` returns the keys that are bound
    /// to a pattern.
    pub fn verify<'a, K: Iterator<Item = &'a PublicKey>>(
        envelope: &[u8],
        agents: impl Fn(&str) -> Option<K>,
        cluster: Digest,
    ) -> Result<(Self, KeyId), ReceiptError> {
        let malformed = |why: &str| ReceiptError::Body(why.to_owned());
        let not_an_envelope =
            || malformed("an object list must be a signed envelope with a body of at most 512 KiB");
        if envelope.len() > MAX_LIST_ENVELOPE_BYTES {
            return Err(not_an_envelope());
        }
        let envelope = Envelope::from_large_json(envelope).ok_or_else(not_an_envelope)?;
        let list: Self =
            from_strict_json(envelope.unverified_body()).map_err(|error| malformed(&error.to_string()))?;
        if list.v != 1 || !list.is_within_limits() {
            return Err(malformed("an object list must have format version 1, and few and short reasons"));
        }
        // Exactly one agent of the list's pattern must have signed. An unknown pattern has no keys.
        let pattern_keys = agents(&list.pattern).into_iter().flatten();
        let signed = envelope.verify(OBJECT_LIST_TYPE, pattern_keys, 1)?;
        let [signer] = signed.signers[..] else {
            return Err(ReceiptError::Signatures(signed.signers.len()));
        };
        if list.cluster != cluster {
            return Err(ReceiptError::WrongCluster { got: list.cluster, expected: cluster });
        }
        Ok((list, signer))
    }

    fn is_within_limits(&self) -> bool {
        let is_line = |text: &String| text.len() <= MAX_REASON_BYTES && !text.contains(char::is_control);
        self.error.iter().chain(self.skipped.keys()).all(is_line)
            && self.skipped.len() <= MAX_REASONS
            && self.skipped.values().all(|skipped| skipped.examples.len() <= MAX_EXAMPLES)
    }
}
