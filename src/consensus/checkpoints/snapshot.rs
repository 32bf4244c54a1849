//! Snapshots: application state split into chunks, each of which can be verified independently against a
//! Merkle root.
//!
//! The bytes are opaque to this module. Invariant: the chunk and byte counts of a [`SnapshotId`] are within
//! [`crate::limits`], and an accepted [`ProvenChunk`] is the certified chunk at that index.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::sync::Arc;

use crate::limits::{MAX_SNAPSHOT_BYTES, MAX_SNAPSHOT_CHUNKS, SNAPSHOT_CHUNK_BYTES};
use quorate_types::{Digest, EpochOrigin, Height, InclusionProof, MerkleTree, leaf_hash};

/// Identifies a snapshot by its Merkle root and size. Checkpoints sign this value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize)]
pub struct SnapshotId {
    root: Digest,
    chunks: u32,
    bytes: u64,
}

impl SnapshotId {
    /// Returns the Merkle tree hash of the chunks (RFC 9162, section 2.1.1).
    #[must_use]
    pub const fn root(&self) -> Digest {
        self.root
    }

    #[must_use]
    pub const fn chunk_count(&self) -> u32 {
        self.chunks
    }

    /// Returns the total size of all chunks.
    #[must_use]
    pub const fn size_bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the ID of an epoch's initial state.
    #[must_use]
    pub const fn from_origin(origin: &EpochOrigin) -> Self {
        Self { root: origin.root, chunks: origin.chunks, bytes: origin.bytes }
    }

    /// Returns the starting point of the next epoch. `self` must identify the state at `height`, the last
    /// height of the current epoch.
    #[must_use]
    pub const fn to_epoch_origin(self, height: Height) -> EpochOrigin {
        EpochOrigin { height, leap: 0, root: self.root, chunks: self.chunks, bytes: self.bytes }
    }
}

impl BorshDeserialize for SnapshotId {
    /// Rejects an ID whose chunk or byte count exceeds the snapshot limits.
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let (root, chunks, bytes) = BorshDeserialize::deserialize_reader(reader)?;
        if chunks > MAX_SNAPSHOT_CHUNKS || bytes > MAX_SNAPSHOT_BYTES {
            let error =
                format!("a snapshot of {chunks} chunks and {bytes} bytes exceeds the snapshot size limit");
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }
        Ok(Self { root, chunks, bytes })
    }
}

/// The error returned when a state exceeds the snapshot size limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a state of {bytes} bytes in {chunks} chunks exceeds the snapshot limit of {MAX_SNAPSHOT_BYTES} \
     bytes in {MAX_SNAPSHOT_CHUNKS} chunks"
)]
pub struct SnapshotTooLarge {
    chunks: usize,
    bytes: u64,
}

/// Application state split into chunks. Clones share the chunks.
#[derive(Clone, PartialEq, Eq)]
pub struct StateSnapshot {
    chunks: Vec<Arc<[u8]>>,
    id: SnapshotId,
}

impl StateSnapshot {
    /// Creates a snapshot by splitting a state's canonical bytes into chunks of [`SNAPSHOT_CHUNK_BYTES`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, SnapshotTooLarge> {
        Self::with_chunk_size(bytes, SNAPSHOT_CHUNK_BYTES)
    }

    /// Creates a snapshot like [`Self::from_bytes`], but with a custom chunk size. All replicas must use the
    /// same size.
    pub fn with_chunk_size(bytes: &[u8], chunk_bytes: usize) -> Result<Self, SnapshotTooLarge> {
        Self::from_chunks(bytes.chunks(chunk_bytes.clamp(1, SNAPSHOT_CHUNK_BYTES)).map(Arc::from).collect())
    }

    pub fn from_chunks(chunks: Vec<Arc<[u8]>>) -> Result<Self, SnapshotTooLarge> {
        let bytes = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        let too_large = SnapshotTooLarge { chunks: chunks.len(), bytes };
        let count = u32::try_from(chunks.len()).map_err(|_| too_large)?;
        if count > MAX_SNAPSHOT_CHUNKS || bytes > MAX_SNAPSHOT_BYTES {
            return Err(too_large);
        }
        let mut tree = MerkleTree::default();
        chunks.iter().for_each(|chunk| tree.append(chunk));
        Ok(Self { chunks, id: SnapshotId { root: tree.root(), chunks: count, bytes } })
    }

    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        self.id
    }

    #[must_use]
    pub fn chunks(&self) -> &[Arc<[u8]>] {
        &self.chunks
    }

    /// Concatenates the chunks into the state's bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.chunks.concat()
    }
}

impl std::fmt::Debug for StateSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Snapshot").field(&self.id).finish()
    }
}

/// A snapshot chunk with its Merkle inclusion proof, as sent to a peer.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize)]
pub struct ProvenChunk {
    pub bytes: Arc<[u8]>,
    /// The proof that the chunk is at its index in the snapshot's Merkle tree.
    pub proof: InclusionProof,
}

impl ProvenChunk {
    #[must_use]
    pub fn is_chunk_of(&self, snapshot: &SnapshotId, index: u32) -> bool {
        let index = u64::from(index);
        let chunks = u64::from(snapshot.chunks);
        self.proof.proves_inclusion(leaf_hash(&self.bytes), index, chunks, snapshot.root)
    }
}

impl BorshDeserialize for ProvenChunk {
    /// Rejects a chunk that exceeds the maximum chunk size.
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let bytes = Vec::<u8>::deserialize_reader(reader)?;
        if bytes.len() > SNAPSHOT_CHUNK_BYTES {
            let error =
                format!("a chunk has {} bytes, but at most {SNAPSHOT_CHUNK_BYTES} are allowed", bytes.len());
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }
        Ok(Self { bytes: bytes.into(), proof: InclusionProof::deserialize_reader(reader)? })
    }
}

#[cfg(test)]
mod tests {
    use super::{Arc, ProvenChunk, SnapshotId, StateSnapshot};
    use crate::limits::{MAX_SNAPSHOT_BYTES, MAX_SNAPSHOT_CHUNKS, SNAPSHOT_CHUNK_BYTES};
    use quorate_types::{Digest, InclusionProof, leaf_hash};

    #[test]
    fn a_state_round_trips_through_chunks() {
        for bytes in [0, 1, 99, 100, 101, 1_000] {
            let state: Vec<u8> =
                (0..bytes).map(|number| u8::try_from(number % 251).expect("small")).collect();
            let snapshot = StateSnapshot::with_chunk_size(&state, 100).expect("small");
            assert_eq!(snapshot.to_bytes(), state);
            assert_eq!(snapshot.id().chunk_count() as usize, state.len().div_ceil(100));
            assert_eq!(snapshot.id().size_bytes(), state.len() as u64);
            let again = StateSnapshot::from_chunks(snapshot.chunks().to_vec()).expect("small");
            assert_eq!(again.id(), snapshot.id());
        }
        let whole = StateSnapshot::from_bytes(&vec![7; SNAPSHOT_CHUNK_BYTES + 1]).expect("small");
        assert_eq!(whole.id().chunk_count(), 2);
    }

    #[test]
    fn a_chunk_verifies_only_at_its_own_index() {
        let snapshot = StateSnapshot::with_chunk_size(&[3; 450], 100).expect("small");
        let leaves: Vec<Digest> = snapshot.chunks().iter().map(|chunk| leaf_hash(chunk)).collect();
        let proof = InclusionProof::build_for_leaf(&leaves, 4).expect("the index is in range");
        let chunk = ProvenChunk { bytes: Arc::clone(&snapshot.chunks()[4]), proof };
        assert!(chunk.is_chunk_of(&snapshot.id(), 4));
        assert!(!chunk.is_chunk_of(&snapshot.id(), 3));
        assert!(!chunk.is_chunk_of(&snapshot.id(), 5));
        let other = ProvenChunk { bytes: Arc::clone(&snapshot.chunks()[0]), ..chunk };
        assert!(!other.is_chunk_of(&snapshot.id(), 4));
    }

    #[test]
    fn oversized_snapshot_ids_and_chunks_fail_to_decode() {
        let read = |chunks: u32, bytes: u64| {
            let encoded = borsh::to_vec(&(Digest::ZERO, chunks, bytes)).expect("in memory");
            borsh::from_slice::<SnapshotId>(&encoded)
        };
        assert!(read(MAX_SNAPSHOT_CHUNKS, MAX_SNAPSHOT_BYTES).is_ok());
        assert!(read(MAX_SNAPSHOT_CHUNKS + 1, 1).is_err());
        assert!(read(1, MAX_SNAPSHOT_BYTES + 1).is_err());
        let proof = InclusionProof::build_for_leaf(&[Digest::ZERO], 0).expect("one leaf");
        for (bytes, is_read) in [(SNAPSHOT_CHUNK_BYTES, true), (SNAPSHOT_CHUNK_BYTES + 1, false)] {
            let chunk = ProvenChunk { bytes: vec![0; bytes].into(), proof: proof.clone() };
            let encoded = borsh::to_vec(&chunk).expect("in memory");
            assert_eq!(borsh::from_slice::<ProvenChunk>(&encoded).is_ok(), is_read, "{bytes} bytes");
        }
    }
}
