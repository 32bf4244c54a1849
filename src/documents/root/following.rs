//! The root that follows another: it begins the next epoch, and owners of both have signed it.
//!
//! It judges signatures and keys; whether the cluster can go on with it is the fold's to say (rule FOLD-N6). Invariant: in
//! [`Roots`], each root follows the one before.

use std::{collections::BTreeSet, sync::Arc};

use super::{Operators, ROOT_TYPE, Recovery, Root, RootError, VerifiedRoot};
use quorate_types::{Committee, Digest, Envelope, Epoch, KeyId, PublicKey, SecretKey, from_strict_json, pae};

/// The longest address of a replica, in bytes: a host's name has at most 253.
const MAX_ADDRESS_BYTES: usize = 260;

/// Whether a replica may be reached at this: `host:port`.
#[must_use]
pub fn is_address(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]_".contains(&byte);
    text.len() <= MAX_ADDRESS_BYTES
        && text.bytes().all(plain)
        && text
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0))
}

/// What the next root is judged by: the root in force, as those have it who hold no envelope of it.
#[derive(Clone, Copy, Debug)]
pub struct Before<'a> {
    /// Its replicas.
    pub committee: &'a Committee,
    /// Its operators and owners.
    pub operators: &'a Operators,
    /// The genesis that every root of the cluster names.
    pub genesis: Digest,
}

impl Operators {
    fn owner_keys(&self) -> impl Iterator<Item = &PublicKey> {
        self.owners.values()
    }
}

impl Root {
    /// As [`Self::sign`], for a root that follows another: owners of either sign it.
    ///
    /// # Errors
    /// [`RootError`], also when this root cannot follow that one.
    pub fn sign_after(
        &self,
        before: Before<'_>,
        earlier: Option<&Envelope>,
        key: &SecretKey,
    ) -> Result<Envelope, RootError> {
        self.check_after(before)?;
        let owners: Vec<PublicKey> =
            self.owner_keys()?.into_iter().chain(before.operators.owner_keys().copied()).collect();
        self.sign_as_one_of(&owners, earlier, key)
    }

    /// Checks all of a root that follows another but its signatures.
    ///
    /// # Errors
    /// [`RootError`] names the first thing that is wrong.
    pub fn check_after(&self, before: Before<'_>) -> Result<(Committee, Operators), RootError> {
        let committee = before.committee;
        let expected = committee.epoch().next();
        if self.v != 2 {
            return Err(RootError::Body("a root that follows another has v 2".to_owned()));
        }
        if self.epoch != expected {
            return Err(RootError::NotTheNextEpoch { got: self.epoch, expected });
        }
        if (self.cluster, self.prev, self.genesis) != (committee.cluster(), committee.root(), before.genesis)
        {
            return Err(RootError::OtherPredecessor);
        }
        if self.rules.is_none() {
            return Err(RootError::Body("a root that follows another has rules".to_owned()));
        }
        if let Some(replica) = self.replicas.iter().find(|it| !it.address.as_deref().is_some_and(is_address))
        {
            return Err(RootError::Body(format!("replica {} has no address HOST:PORT", replica.keyid)));
        }
        self.appointed()
    }

    /// Whom a root that follows another appoints.
    fn appointed(&self) -> Result<(Committee, Operators), RootError> {
        let (keys, operators) = self.members(&self.owner_keys()?)?;
        let root = Digest::of(&self.to_bytes());
        let committee =
            Committee::new(self.cluster, self.epoch, keys)?.appointed_by(root).agreeing_by(self.protocol);
        let origin = self.recovery.as_ref().map(Recovery::origin);
        Ok((origin.map_or(committee.clone(), |origin| committee.beginning_at(origin)), operators))
    }
}

impl VerifiedRoot {
    /// What the next root is judged by.
    #[must_use]
    pub const fn before(&self) -> Before<'_> {
        Before { committee: &self.committee, operators: &self.operators, genesis: self.root.genesis }
    }

    /// Verifies a root of any epoch that is trusted because it was handed over by hand: its own owners must have signed it.
    ///
    /// # Errors
    /// [`RootError`] says what is wrong.
    pub fn pinned(envelope_bytes: &[u8]) -> Result<Self, RootError> {
        let envelope = Envelope::from_json(envelope_bytes)?;
        let root: Root = from_strict_json(envelope.unverified_body())
            .map_err(|error| RootError::Body(error.to_string()))?;
        if root.epoch <= Epoch::new(1) {
            return Self::first(envelope_bytes);
        }
        if root.v != 2 {
            return Err(RootError::Body("a root that follows another has v 2".to_owned()));
        }
        let (committee, operators) = root.appointed()?;
        // Owners who leave with it have signed it, too, and are not known here.
        let owners: BTreeSet<KeyId> = operators.owner_keys().map(PublicKey::id).collect();
        let own =
            envelope.signatures().iter().filter(|(signer, _)| owners.contains(signer)).copied().collect();
        let own = Envelope::new(ROOT_TYPE, envelope.unverified_body().to_vec(), own);
        own.verify(ROOT_TYPE, operators.owner_keys(), operators.owners_needed())?;
        Ok(Self { root, committee, operators, envelope })
    }

    /// Verifies the root of the next epoch: as many owners as decide must have signed it, of the root before and of itself. Replicas
    /// may have, see [`Self::accepted_by`].
    ///
    /// # Errors
    /// [`RootError`] says what is wrong.
    pub fn following(before: Before<'_>, envelope_bytes: &[u8]) -> Result<Self, RootError> {
        let envelope = Envelope::from_json(envelope_bytes)?;
        let root: Root = from_strict_json(envelope.unverified_body())
            .map_err(|error| RootError::Body(error.to_string()))?;
        let (committee, operators) = root.check_after(before)?;
        let replicas = before.committee.iter().map(|(_, key)| key);
        let all = before.operators.owner_keys().chain(operators.owner_keys()).chain(replicas);
        let signers: BTreeSet<KeyId> = envelope.verify(ROOT_TYPE, all, 1)?.signers.into_iter().collect();
        for (whose, operators) in [("the present", before.operators), ("the next root's", &operators)] {
            let (got, needed) =
                (signers.iter().filter(|key| operators.is_owner(**key)).count(), operators.owners_needed());
            if got < needed {
                return Err(RootError::TooFewOwners { whose, got, needed });
            }
        }
        Ok(Self { root, committee, operators, envelope })
    }

    /// How many of these replicas have signed it: their programs can go on with it.
    #[must_use]
    pub fn accepted_by(&self, committee: &Committee) -> usize {
        let replicas: BTreeSet<KeyId> = committee.iter().map(|(_, key)| key.id()).collect();
        self.envelope.signatures().iter().filter(|(signer, _)| replicas.contains(signer)).count()
    }

    /// Its envelope with a replica's signature beside the others.
    #[must_use]
    pub fn accept(&self, key: &SecretKey) -> Envelope {
        let body = self.root.to_bytes();
        let own = (key.public().id(), key.sign(&pae(ROOT_TYPE, &body)));
        let others = self.envelope.signatures().iter().filter(|(signer, _)| *signer != own.0).copied();
        Envelope::new(ROOT_TYPE, body, others.chain([own]).collect())
    }
}

/// The roots of a cluster, from its first to the newest that is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roots {
    former: Vec<Arc<VerifiedRoot>>,
    newest: Arc<VerifiedRoot>,
}

impl Roots {
    /// A cluster in its first epoch.
    #[must_use]
    pub fn new(first: VerifiedRoot) -> Self {
        Self { former: Vec::new(), newest: Arc::new(first) }
    }

    /// Takes the root that follows the newest.
    ///
    /// # Errors
    /// [`RootError`]; nothing changes then.
    pub fn follow(&mut self, envelope_bytes: &[u8]) -> Result<(), RootError> {
        let next = VerifiedRoot::following(self.newest.before(), envelope_bytes)?;
        self.push(next);
        Ok(())
    }

    /// Takes the root before the oldest, which names it by its digest.
    ///
    /// # Errors
    /// [`RootError`]; nothing changes then.
    pub fn precede(&mut self, envelope_bytes: &[u8]) -> Result<(), RootError> {
        let (earlier, oldest) = (VerifiedRoot::pinned(envelope_bytes)?, &self.oldest().root);
        if earlier.committee.root() != oldest.prev {
            return Err(RootError::NotThePredecessor(oldest.epoch));
        }
        self.former.insert(0, Arc::new(earlier));
        Ok(())
    }

    /// Returns the oldest.
    #[must_use]
    pub fn oldest(&self) -> &Arc<VerifiedRoot> {
        self.former.first().unwrap_or(&self.newest)
    }

    /// Takes a root that was verified against the newest.
    pub fn push(&mut self, next: VerifiedRoot) {
        self.former.push(std::mem::replace(&mut self.newest, Arc::new(next)));
    }

    /// The newest.
    #[must_use]
    pub const fn newest(&self) -> &Arc<VerifiedRoot> {
        &self.newest
    }

    /// Those before it, the newest last.
    #[must_use]
    pub fn former(&self) -> &[Arc<VerifiedRoot>] {
        &self.former
    }

    /// All of them, the newest first.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<VerifiedRoot>> {
        std::iter::once(&self.newest).chain(self.former.iter().rev())
    }

    /// The root that began this epoch.
    #[must_use]
    pub fn of(&self, epoch: Epoch) -> Option<&Arc<VerifiedRoot>> {
        self.iter().find(|root| root.committee.epoch() == epoch)
    }

    /// Their committees, the newest first: documents of each epoch are signed by one of them.
    pub fn committees(&self) -> impl Iterator<Item = &Committee> {
        self.iter().map(|root| &root.committee)
    }
}

#[cfg(test)]
mod tests;
