//! The chain of roots. Each later root starts the next epoch, and is signed by the owners of both the
//! previous root and the new one.
//!
//! This module checks signatures and keys. The fold decides whether the cluster can continue with the new
//! root (rule FOLD-N6). Invariant: each root in [`Roots`] is the successor of the one before it.

use std::{collections::BTreeSet, sync::Arc};

use super::{GenesisMismatch, Operators, ROOT_TYPE, Root, RootError, VerifiedRoot};
use crate::rules::Rules;
use quorate_types::{
    Committee, Digest, Envelope, Epoch, KeyId, PublicKey, SecretKey, encode_pae, from_strict_json,
};

/// The maximum length of a replica's address, in bytes. A host name has at most 253.
const MAX_ADDRESS_BYTES: usize = 260;

/// Returns whether `text` is a valid replica address of the form `host:port`.
#[must_use]
pub fn is_address(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]_".contains(&byte);
    text.len() <= MAX_ADDRESS_BYTES
        && text.bytes().all(plain)
        && text
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0))
}

/// The parts of the current root that the next root is verified against. It can be built without the current
/// root's envelope.
#[derive(Clone, Copy, Debug)]
pub struct PredecessorRoot<'a> {
    pub committee: &'a Committee,
    /// The current operators and owners.
    pub operators: &'a Operators,
    /// The genesis digest, which is the same in every root of the cluster.
    pub genesis: Digest,
}

impl Operators {
    fn owner_keys(&self) -> impl Iterator<Item = &PublicKey> {
        self.owners.values()
    }
}

impl Root {
    /// Signs a successor root like [`Self::sign`]. Owners of either the current root or this one may sign.
    ///
    /// # Errors
    /// Returns [`RootError`] if signing fails or this root is not a valid successor of `before`.
    pub fn sign_as_successor(
        &self,
        before: PredecessorRoot<'_>,
        earlier: Option<&Envelope>,
        key: &SecretKey,
    ) -> Result<Envelope, RootError> {
        self.sign_with(Some(before), earlier, key.public(), |message| Ok(key.sign(message)))?
    }

    /// Validates this root as the successor of `before`, without checking signatures. Returns the committee
    /// and the operators that it defines.
    pub fn check_as_successor(
        &self,
        before: PredecessorRoot<'_>,
    ) -> Result<(Committee, Operators), RootError> {
        let committee = before.committee;
        let expected = committee.epoch().next();
        if self.v != 2 {
            return Err(RootError::Body(
                "every root after the first must have format version `v` = 2".to_owned(),
            ));
        }
        if self.epoch != expected {
            return Err(RootError::NotTheNextEpoch { got: self.epoch, expected });
        }
        if self.cluster != committee.cluster()
            || self.prev != committee.root()
            || self.genesis != before.genesis
        {
            return Err(RootError::OtherPredecessor);
        }
        let Some(rules) = self.rules else {
            return Err(RootError::Body("every root after the first must set `rules`".to_owned()));
        };
        // API addresses and operator scopes need rules 3.
        if self.needs_rules_3() && rules < Rules::Three.number() {
            return Err(RootError::Body(GenesisMismatch::OldRules.to_string()));
        }
        if let Some(replica) =
            self.replicas.iter().find(|replica| !replica.address.as_deref().is_some_and(is_address))
        {
            return Err(RootError::Body(format!(
                "replica {} needs an address of the form HOST:PORT",
                replica.keyid
            )));
        }
        self.committee_and_operators()
    }

    /// Returns the committee and the operators that this successor root defines.
    fn committee_and_operators(&self) -> Result<(Committee, Operators), RootError> {
        let (keys, operators) = self.validate_members(&self.owner_keys()?)?;
        let root = Digest::of(&self.to_bytes());
        let committee = Committee::new(self.cluster, self.epoch, keys)?
            .with_root_digest(root)
            .with_protocol(self.protocol);
        // After a lost quorum, the root itself names the state from which the epoch starts.
        let committee = match &self.recovery {
            Some(recovery) => committee.with_origin(recovery.origin()),
            None => committee,
        };
        Ok((committee, operators))
    }
}

impl VerifiedRoot {
    /// Returns the parts of this root that its successor is verified against.
    #[must_use]
    pub const fn as_predecessor(&self) -> PredecessorRoot<'_> {
        PredecessorRoot { committee: &self.committee, operators: &self.operators, genesis: self.root.genesis }
    }

    /// Verifies a root of any epoch that is trusted because it was distributed out of band. Enough of its own
    /// owners must have signed it.
    pub fn verify_pinned(envelope_bytes: &[u8]) -> Result<Self, RootError> {
        let envelope = Envelope::from_json(envelope_bytes)?;
        let root: Root = from_strict_json(envelope.unverified_body())
            .map_err(|error| RootError::Body(error.to_string()))?;
        if root.epoch <= Epoch::new(1) {
            return Self::verify_first(envelope_bytes);
        }
        if root.v != 2 {
            return Err(RootError::Body(
                "every root after the first must have format version `v` = 2".to_owned(),
            ));
        }
        let (committee, operators) = root.committee_and_operators()?;
        // Departing owners also signed this root, but it does not list their keys. Ignore their signatures.
        let owners: BTreeSet<KeyId> = operators.owner_keys().map(PublicKey::id).collect();
        let own_signatures =
            envelope.signatures().iter().filter(|(signer, _)| owners.contains(signer)).copied().collect();
        let own_envelope = Envelope::new(ROOT_TYPE, envelope.unverified_body().to_vec(), own_signatures);
        own_envelope.verify(ROOT_TYPE, operators.owner_keys(), operators.required_owner_count())?;
        Ok(Self { root, committee, operators, envelope })
    }

    /// Verifies the root of the next epoch. Its signatures must meet the owner thresholds of both the
    /// previous root and the new one. Replicas may also have signed it; see
    /// [`Self::count_accepting_replicas`].
    pub fn verify_successor(before: PredecessorRoot<'_>, envelope_bytes: &[u8]) -> Result<Self, RootError> {
        let envelope = Envelope::from_json(envelope_bytes)?;
        let root: Root = from_strict_json(envelope.unverified_body())
            .map_err(|error| RootError::Body(error.to_string()))?;
        let (committee, operators) = root.check_as_successor(before)?;
        let replicas = before.committee.iter().map(|(_, key)| key);
        let allowed_signers = before.operators.owner_keys().chain(operators.owner_keys()).chain(replicas);
        // Verify every signature first, with a threshold of one. The two real thresholds are counted below.
        let signers: BTreeSet<KeyId> =
            envelope.verify(ROOT_TYPE, allowed_signers, 1)?.signers.into_iter().collect();
        for (whose, operators) in [("the current", before.operators), ("the next root's", &operators)] {
            let got = signers.iter().filter(|key| operators.is_owner(**key)).count();
            let needed = operators.required_owner_count();
            if got < needed {
                return Err(RootError::TooFewOwners { whose, got, needed });
            }
        }
        Ok(Self { root, committee, operators, envelope })
    }

    /// Returns how many of the committee's replicas have signed this root. A replica signs a root to confirm
    /// that its software supports it.
    #[must_use]
    pub fn count_accepting_replicas(&self, committee: &Committee) -> usize {
        let replicas: BTreeSet<KeyId> = committee.iter().map(|(_, key)| key.id()).collect();
        self.envelope.signatures().iter().filter(|(signer, _)| replicas.contains(signer)).count()
    }

    /// Returns the root's envelope with a replica's signature added.
    #[must_use]
    pub fn add_replica_signature(&self, key: &SecretKey) -> Envelope {
        let body = self.root.to_bytes();
        let own_id = key.public().id();
        let signature = key.sign(&encode_pae(ROOT_TYPE, &body));
        let others = self.envelope.signatures().iter().filter(|(signer, _)| *signer != own_id).copied();
        Envelope::new(ROOT_TYPE, body, others.chain([(own_id, signature)]).collect())
    }
}

/// A cluster's chain of verified roots, from the oldest to the newest known one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roots {
    former: Vec<Arc<VerifiedRoot>>,
    newest: Arc<VerifiedRoot>,
}

impl Roots {
    /// Creates a chain that contains a single root.
    #[must_use]
    pub fn new(first: VerifiedRoot) -> Self {
        Self { former: Vec::new(), newest: Arc::new(first) }
    }

    /// Verifies the successor of the newest root and appends it.
    ///
    /// # Errors
    /// Returns [`RootError`] and leaves the chain unchanged if verification fails.
    pub fn append_successor(&mut self, envelope_bytes: &[u8]) -> Result<(), RootError> {
        let next = VerifiedRoot::verify_successor(self.newest.as_predecessor(), envelope_bytes)?;
        self.push(next);
        Ok(())
    }

    /// Verifies the predecessor of the oldest root, which must match that root's `prev` digest, and prepends
    /// it.
    ///
    /// # Errors
    /// Returns [`RootError`] and leaves the chain unchanged if verification fails.
    pub fn prepend_predecessor(&mut self, envelope_bytes: &[u8]) -> Result<(), RootError> {
        let earlier = VerifiedRoot::verify_pinned(envelope_bytes)?;
        let oldest = &self.oldest_root().root;
        if earlier.committee.root() != oldest.prev {
            return Err(RootError::NotThePredecessor(oldest.epoch));
        }
        self.former.insert(0, Arc::new(earlier));
        Ok(())
    }

    /// Returns the oldest root in the chain.
    #[must_use]
    pub fn oldest_root(&self) -> &Arc<VerifiedRoot> {
        self.former.first().unwrap_or(&self.newest)
    }

    /// Appends a root that was already verified against the newest one.
    pub fn push(&mut self, next: VerifiedRoot) {
        self.former.push(std::mem::replace(&mut self.newest, Arc::new(next)));
    }

    /// Returns the newest root in the chain.
    #[must_use]
    pub const fn newest_root(&self) -> &Arc<VerifiedRoot> {
        &self.newest
    }

    /// Returns all roots except the newest, oldest first.
    #[must_use]
    pub fn earlier_roots(&self) -> &[Arc<VerifiedRoot>] {
        &self.former
    }

    /// Iterates over all roots, newest first.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<VerifiedRoot>> {
        std::iter::once(&self.newest).chain(self.former.iter().rev())
    }

    /// Returns the root that started `epoch`.
    #[must_use]
    pub fn root_for_epoch(&self, epoch: Epoch) -> Option<&Arc<VerifiedRoot>> {
        self.iter().find(|root| root.committee.epoch() == epoch)
    }

    /// Iterates over the committees of all epochs, newest first. Each document is signed by the committee of
    /// its epoch.
    pub fn committees(&self) -> impl Iterator<Item = &Committee> {
        self.iter().map(|root| &root.committee)
    }
}

#[cfg(test)]
mod tests;
