//! The committee of an epoch: who the replicas are and how many of them decide.

use borsh::BorshSerialize;

use crate::{
    digest::Digest,
    ids::{Epoch, Height, ReplicaIndex},
    keys::{KeyId, PublicKey},
    protocol::Protocol,
    quorum::{CommitteeSize, CommitteeSizeError},
    statement::Domain,
};

/// The most replicas a committee may have.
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
    origin: Option<Origin>,
}

/// Where an epoch after the first begins: at the state in which the epoch before it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize)]
pub struct Origin {
    /// The last height of the epoch before.
    pub height: Height,
    /// By how much heights and cycles go on above that state's own, because what had those numbers may be lost. It is zero unless the
    /// epoch before lost its quorum.
    pub leap: u64,
    /// The root over the state's chunks.
    pub root: Digest,
    /// How many chunks it has.
    pub chunks: u32,
    /// How many bytes all chunks have together.
    pub bytes: u64,
}

/// Why a list of keys is not a committee.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommitteeError {
    /// There are too few or too many.
    #[error(transparent)]
    Size(#[from] CommitteeSizeError),
    /// One key would vote twice.
    #[error("replicas {first} and {second} have the same key")]
    DuplicateKey {
        /// The earlier place.
        first: ReplicaIndex,
        /// The later place.
        second: ReplicaIndex,
    },
}

impl Origin {
    /// The height of the epoch's genesis.
    #[must_use]
    pub const fn begins_at(&self) -> Height {
        Height::new(self.height.number().saturating_add(self.leap))
    }
}

impl Committee {
    /// A committee of these keys.
    ///
    /// # Errors
    /// [`CommitteeError`] when the size is out of bounds or a key stands twice.
    pub fn new(cluster: Digest, epoch: Epoch, members: Vec<PublicKey>) -> Result<Self, CommitteeError> {
        let size = CommitteeSize::new(members.len())?;
        let places = (0..CommitteeSize::MAX).map(ReplicaIndex::new);
        for (second, key) in places.clone().zip(&members) {
            let earlier = places.clone().zip(&members[..second.as_usize()]);
            for (first, other) in earlier {
                if key == other {
                    return Err(CommitteeError::DuplicateKey { first, second });
                }
            }
        }
        Ok(Self { cluster, root: cluster, epoch, size, members, protocol: Protocol::default(), origin: None })
    }

    /// The same committee, which the root with this digest appoints.
    #[must_use]
    pub fn appointed_by(self, root: Digest) -> Self {
        Self { root, ..self }
    }

    /// The same committee, which agrees by this protocol.
    #[must_use]
    pub fn agreeing_by(self, protocol: Protocol) -> Self {
        Self { protocol, ..self }
    }

    /// The same committee, whose epoch begins there.
    #[must_use]
    pub fn beginning_at(self, origin: Origin) -> Self {
        Self { origin: Some(origin), ..self }
    }

    /// Where its epoch begins; `None` for the first one, and where nobody needs to know it.
    #[must_use]
    pub const fn origin(&self) -> Option<&Origin> {
        self.origin.as_ref()
    }

    /// SHA-256 of the first root's body.
    #[must_use]
    pub const fn cluster(&self) -> Digest {
        self.cluster
    }

    /// SHA-256 of the body of the root that appoints it; that of the first one is the cluster.
    #[must_use]
    pub const fn root(&self) -> Digest {
        self.root
    }

    /// The epoch that this committee decides in.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// How many replicas there are and how many decide.
    #[must_use]
    pub const fn size(&self) -> CommitteeSize {
        self.size
    }

    /// By which protocol it agrees.
    #[must_use]
    pub const fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// The domain of what its replicas sign to agree.
    #[must_use]
    pub const fn consensus_domain(&self) -> Domain {
        self.domain(self.protocol.number())
    }

    /// The domain of statements signed for this committee under a consensus protocol (0: none).
    #[must_use]
    pub const fn domain(&self, protocol: u8) -> Domain {
        Domain { cluster: self.cluster, epoch: self.epoch, protocol }
    }

    /// The key of a replica, or `None` when the place is outside the committee.
    #[must_use]
    pub fn key(&self, replica: ReplicaIndex) -> Option<&PublicKey> {
        self.members.get(replica.as_usize())
    }

    /// The place of a key's owner.
    #[must_use]
    pub fn place_of(&self, key: &PublicKey) -> Option<ReplicaIndex> {
        self.iter().find(|(_, member)| *member == key).map(|(place, _)| place)
    }

    /// The place of the replica with this key identifier.
    #[must_use]
    pub fn place_of_id(&self, id: KeyId) -> Option<ReplicaIndex> {
        self.iter().find(|(_, member)| member.id() == id).map(|(place, _)| place)
    }

    /// All replicas with their keys, in order.
    pub fn iter(&self) -> impl Iterator<Item = (ReplicaIndex, &PublicKey)> {
        (0..CommitteeSize::MAX).map(ReplicaIndex::new).zip(&self.members)
    }

    /// All places, in order.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaIndex> + use<> {
        (0..CommitteeSize::MAX).map(ReplicaIndex::new).take(self.members.len())
    }
}

#[cfg(test)]
mod tests {
    use super::{Committee, CommitteeError};
    use crate::{Digest, Epoch, ReplicaIndex, SecretKey};

    #[test]
    fn a_key_has_one_place() {
        let key = |seed| SecretKey::from_seed(&[seed; 32]).public();
        let committee = Committee::new(Digest::ZERO, Epoch::new(1), vec![key(1), key(2), key(1)]);
        let (first, second) = (ReplicaIndex::new(0), ReplicaIndex::new(2));
        assert_eq!(committee.err(), Some(CommitteeError::DuplicateKey { first, second }));
    }

    #[test]
    fn every_key_is_found_where_it_stands() {
        let key = |seed| SecretKey::from_seed(&[seed; 32]).public();
        let committee = Committee::new(Digest::ZERO, Epoch::new(1), vec![key(1), key(2), key(3), key(4)]);
        let committee = committee.expect("four keys");
        let places: Vec<_> = (0..4).map(ReplicaIndex::new).collect();
        assert!(committee.replicas().eq(places.iter().copied()));
        assert!(committee.iter().map(|(place, _)| place).eq(places));
        for (place, member) in committee.iter() {
            assert_eq!(committee.key(place), Some(member));
            assert_eq!(committee.place_of(member), Some(place));
            assert_eq!(committee.place_of_id(member.id()), Some(place));
        }
        assert_eq!((committee.place_of(&key(5)), committee.place_of_id(key(5).id())), (None, None));
    }
}
