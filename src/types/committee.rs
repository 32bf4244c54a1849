//! The committee of an epoch: its replicas' public keys and its quorum size.

use borsh::BorshSerialize;

use crate::{
    digest::Digest,
    ids::{Epoch, Height, ReplicaIndex},
    keys::{KeyId, PublicKey},
    protocol::Protocol,
    quorum::{CommitteeSize, CommitteeSizeError},
    statement::Domain,
};

/// The maximum number of replicas in a committee.
pub const MAX_REPLICAS: usize = CommitteeSize::MAX as usize;

/// The replicas of one epoch, in the order of the root document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committee {
    cluster: Digest,
    root: Digest,
    epoch: Epoch,
    size: CommitteeSize,
    members: Vec<PublicKey>,
    protocol: Protocol,
    origin: Option<EpochOrigin>,
}

/// The starting point of an epoch after the first: the final state of the previous epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize)]
pub struct EpochOrigin {
    /// The last block height of the previous epoch.
    pub height: Height,
    /// How many block heights and cycle numbers this epoch skips after the previous epoch's final ones, so
    /// that the numbers of lost blocks and plans are not reused. It is zero unless the previous epoch lost
    /// its quorum.
    pub leap: u64,
    /// The Merkle root of the chunks of the previous epoch's final state.
    pub root: Digest,
    /// The number of chunks in the previous epoch's final state.
    pub chunks: u32,
    /// The size of the previous epoch's final state, in bytes.
    pub bytes: u64,
}

/// An error from building a committee from a list of keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommitteeError {
    /// The number of replicas is out of range.
    #[error(transparent)]
    Size(#[from] CommitteeSizeError),
    /// Two replicas have the same key, which would give that key two votes.
    #[error("replicas {first} and {second} have the same key")]
    DuplicateKey {
        /// The index of the first replica with the key.
        first: ReplicaIndex,
        /// The index of the second replica with the key.
        second: ReplicaIndex,
    },
}

impl EpochOrigin {
    /// Returns the height of the epoch's genesis block.
    #[must_use]
    pub const fn start_height(&self) -> Height {
        Height::new(self.height.number().saturating_add(self.leap))
    }
}

impl Committee {
    /// Creates a committee from the replicas' public keys.
    ///
    /// # Errors
    /// Returns [`CommitteeError`] if the number of keys is out of range or a key appears twice.
    pub fn new(cluster: Digest, epoch: Epoch, members: Vec<PublicKey>) -> Result<Self, CommitteeError> {
        let size = CommitteeSize::new(members.len())?;
        let indexed_keys = || (0..CommitteeSize::MAX).map(ReplicaIndex::new).zip(&members);
        for (second, key) in indexed_keys() {
            let mut earlier = indexed_keys().take(second.as_usize());
            if let Some((first, _)) = earlier.find(|(_, other)| *other == key) {
                return Err(CommitteeError::DuplicateKey { first, second });
            }
        }
        // In the first epoch, the root's digest is the cluster ID.
        Ok(Self { cluster, root: cluster, epoch, size, members, protocol: Protocol::default(), origin: None })
    }

    /// Sets the digest of the root document that defines this committee.
    #[must_use]
    pub fn with_root_digest(self, root: Digest) -> Self {
        Self { root, ..self }
    }

    /// Sets the committee's consensus protocol.
    #[must_use]
    pub fn with_protocol(self, protocol: Protocol) -> Self {
        Self { protocol, ..self }
    }

    /// Sets the state from which the committee's epoch starts.
    #[must_use]
    pub fn with_origin(self, origin: EpochOrigin) -> Self {
        Self { origin: Some(origin), ..self }
    }

    /// Returns the state from which the epoch starts. Returns `None` for the first epoch, and for a committee
    /// that was built without that state.
    #[must_use]
    pub const fn origin(&self) -> Option<&EpochOrigin> {
        self.origin.as_ref()
    }

    /// Returns the cluster ID, which is the SHA-256 digest of the first root's body.
    #[must_use]
    pub const fn cluster(&self) -> Digest {
        self.cluster
    }

    /// Returns the SHA-256 digest of the body of the root that defines this committee. In the first epoch,
    /// this equals the cluster ID.
    #[must_use]
    pub const fn root(&self) -> Digest {
        self.root
    }

    /// Returns the committee's epoch.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the committee's size, which determines the quorum and the number of tolerated faults.
    #[must_use]
    pub const fn size(&self) -> CommitteeSize {
        self.size
    }

    /// Returns the committee's consensus protocol.
    #[must_use]
    pub const fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Returns the signing domain of the committee's consensus messages.
    #[must_use]
    pub const fn consensus_domain(&self) -> Domain {
        self.domain(self.protocol.number())
    }

    /// Returns the committee's signing domain for a consensus protocol number. Use 0 for statements that are
    /// not consensus messages.
    #[must_use]
    pub const fn domain(&self, protocol: u8) -> Domain {
        Domain { cluster: self.cluster, epoch: self.epoch, protocol }
    }

    /// Returns a replica's public key, or `None` if the index is outside the committee.
    #[must_use]
    pub fn key(&self, replica: ReplicaIndex) -> Option<&PublicKey> {
        self.members.get(replica.as_usize())
    }

    /// Returns the index of the replica with this public key.
    #[must_use]
    pub fn index_of(&self, key: &PublicKey) -> Option<ReplicaIndex> {
        self.iter().find(|(_, member)| *member == key).map(|(index, _)| index)
    }

    /// Returns the index of the replica with this key ID.
    #[must_use]
    pub fn index_of_key_id(&self, id: KeyId) -> Option<ReplicaIndex> {
        self.iter().find(|(_, member)| member.id() == id).map(|(index, _)| index)
    }

    /// Iterates over the replicas' indices and public keys, in order.
    pub fn iter(&self) -> impl Iterator<Item = (ReplicaIndex, &PublicKey)> {
        (0..CommitteeSize::MAX).map(ReplicaIndex::new).zip(&self.members)
    }

    /// Iterates over the replicas' indices, in order.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaIndex> + use<> {
        (0..CommitteeSize::MAX).map(ReplicaIndex::new).take(self.members.len())
    }
}

#[cfg(test)]
mod tests {
    use super::{Committee, CommitteeError};
    use crate::{Digest, Epoch, ReplicaIndex, SecretKey};

    #[test]
    fn duplicate_keys_are_rejected() {
        let key = |seed| SecretKey::from_seed(&[seed; 32]).public();
        let committee = Committee::new(Digest::ZERO, Epoch::new(1), vec![key(1), key(2), key(1)]);
        let (first, second) = (ReplicaIndex::new(0), ReplicaIndex::new(2));
        assert_eq!(committee.err(), Some(CommitteeError::DuplicateKey { first, second }));
    }

    #[test]
    fn every_key_maps_to_its_index() {
        let key = |seed| SecretKey::from_seed(&[seed; 32]).public();
        let committee = Committee::new(Digest::ZERO, Epoch::new(1), vec![key(1), key(2), key(3), key(4)]);
        let committee = committee.expect("four keys");
        let indices: Vec<_> = (0..4).map(ReplicaIndex::new).collect();
        assert!(committee.replicas().eq(indices.iter().copied()));
        assert!(committee.iter().map(|(index, _)| index).eq(indices));
        for (index, member) in committee.iter() {
            assert_eq!(committee.key(index), Some(member));
            assert_eq!(committee.index_of(member), Some(index));
            assert_eq!(committee.index_of_key_id(member.id()), Some(index));
        }
        assert_eq!((committee.index_of(&key(5)), committee.index_of_key_id(key(5).id())), (None, None));
    }
}
