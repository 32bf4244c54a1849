//! Merkle trees as specified in RFC 9162: the tree head of an append-only list, and inclusion proofs.
//!
//! The items are not stored. A [`MerkleTree`] holds only the roots of the complete subtrees (at most 64), and
//! a [`ProofTree`] holds only hashes. Invariant: the root equals the Merkle Tree Hash (RFC 9162, section
//! 2.1.1) of all items.

use borsh::{BorshDeserialize, BorshSerialize, io};

use crate::digest::Digest;

/// The hash prefix of a leaf. Inner nodes use a different prefix, so that one cannot be mistaken for the
/// other.
const LEAF_PREFIX: &[u8] = &[0];
const NODE_PREFIX: &[u8] = &[1];

/// The maximum length of a proof path. A list has fewer than 2^64 items.
const MAX_PROOF_LENGTH: u32 = 64;

/// An append-only Merkle tree that stores only what it needs to compute its root.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct MerkleTree {
    size: u64,
    /// The roots of the complete subtrees, the largest first: one for each bit that is set in the size.
    subtrees: Vec<Digest>,
}

impl MerkleTree {
    /// Returns whether the tree has one subtree root for each set bit of its size, as a valid tree must.
    /// Decoding does not check this.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        self.subtrees.len() == self.size.count_ones() as usize
    }

    #[must_use]
    pub const fn size(&self) -> u64 {
        self.size
    }

    pub fn append(&mut self, item: &[u8]) {
        self.append_leaf(leaf_hash(item));
    }

    /// Appends an item, given its [`leaf_hash`].
    pub fn append_leaf(&mut self, leaf: Digest) {
        let mut root = leaf;
        // Each trailing 1 bit of the size is a complete subtree that merges with the new one into a subtree
        // of twice the size.
        for _ in 0..self.size.trailing_ones() {
            if let Some(left) = self.subtrees.pop() {
                root = node_hash(&left, &root);
            }
        }
        self.subtrees.push(root);
        self.size = self.size.saturating_add(1);
    }

    /// Returns the Merkle root. The root of an empty tree is the hash of the empty string.
    #[must_use]
    pub fn root(&self) -> Digest {
        let from_the_right = self.subtrees.iter().rev().copied();
        from_the_right.reduce(|right, left| node_hash(&left, &right)).unwrap_or_else(|| Digest::of(&[]))
    }
}

/// Returns the leaf hash of an item.
#[must_use]
pub fn leaf_hash(item: &[u8]) -> Digest {
    hash(LEAF_PREFIX, &[item])
}

/// A proof that an item is at a given index of a list (RFC 9162, section 2.1.3). It holds the sibling hashes
/// on the path from the leaf to the root, lowest first.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize)]
pub struct InclusionProof(Vec<Digest>);

impl InclusionProof {
    /// Builds the proof for the leaf at index `index`, or returns `None` if the index is out of range. To
    /// build several proofs, use a [`ProofTree`].
    #[must_use]
    pub fn build_for_leaf(leaves: &[Digest], index: usize) -> Option<Self> {
        ProofTree::from_leaves(leaves.to_vec()).proof(index)
    }

    /// Returns whether this proves that `leaf` is at index `index` in a tree with `items` leaves and this
    /// `root` (RFC 9162, section 2.1.3.2).
    #[must_use]
    pub fn proves_inclusion(&self, leaf: Digest, index: u64, items: u64, root: Digest) -> bool {
        if index >= items {
            return false;
        }
        // The indexes, within the current level, of the node on the path and of the last node.
        let mut index = index;
        let mut last = items - 1;
        let mut hash = leaf;
        for sibling in &self.0 {
            // The path is longer than the tree is high.
            if last == 0 {
                return false;
            }
            // The sibling is on the left of a right child, and of a last node that has none on its right.
            if index % 2 == 1 || index == last {
                hash = node_hash(sibling, &hash);
                if index.is_multiple_of(2) {
                    // This is the rightmost node, so skip the levels at which it has no sibling.
                    let skipped = index.trailing_zeros();
                    index >>= skipped;
                    last >>= skipped;
                }
            } else {
                hash = node_hash(&hash, sibling);
            }
            index /= 2;
            last /= 2;
        }
        last == 0 && hash == root
    }
}

/// A Merkle tree that stores all of its nodes, so that building a proof takes logarithmic rather than linear
/// time.
#[derive(Clone, Debug)]
pub struct ProofTree {
    /// The tree's levels, from the leaf hashes up to the root. A last node without a sibling is copied to the
    /// next level unchanged.
    levels: Vec<Vec<Digest>>,
}

impl ProofTree {
    /// Builds the tree from its leaf hashes.
    #[must_use]
    pub fn from_leaves(leaves: Vec<Digest>) -> Self {
        let mut levels = Vec::new();
        let mut level = leaves;
        while level.len() > 1 {
            let mut above = Vec::with_capacity(level.len().div_ceil(2));
            let (pairs, unpaired) = level.as_chunks();
            above.extend(pairs.iter().map(|[left, right]| node_hash(left, right)));
            // A last node without a sibling moves up unchanged.
            above.extend_from_slice(unpaired);
            levels.push(level);
            level = above;
        }
        levels.push(level);
        Self { levels }
    }

    /// Returns the proof for the leaf at index `index`, or `None` if the index is out of range.
    #[must_use]
    pub fn proof(&self, index: usize) -> Option<InclusionProof> {
        if index >= self.levels[0].len() {
            return None;
        }
        let mut index = index;
        let mut path = Vec::with_capacity(self.levels.len());
        for level in &self.levels {
            // The last node of a level may have no sibling.
            let sibling = if index.is_multiple_of(2) { index + 1 } else { index - 1 };
            path.extend(level.get(sibling));
            index /= 2;
        }
        Some(InclusionProof(path))
    }
}

impl BorshDeserialize for InclusionProof {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let claimed = u32::deserialize_reader(reader)?;
        if claimed > MAX_PROOF_LENGTH {
            let error =
                format!("the proof path has {claimed} hashes; at most {MAX_PROOF_LENGTH} are allowed");
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }
        (0..claimed).map(|_| Digest::deserialize_reader(reader)).collect::<io::Result<_>>().map(Self)
    }
}

fn node_hash(left: &Digest, right: &Digest) -> Digest {
    hash(NODE_PREFIX, &[left.as_bytes(), right.as_bytes()])
}

fn hash(prefix: &[u8], parts: &[&[u8]]) -> Digest {
    Digest::of_parts(&[&[prefix], parts].concat())
}

#[cfg(test)]
mod tests {
    use super::{Digest, InclusionProof, LEAF_PREFIX, MerkleTree, NODE_PREFIX, hash, leaf_hash};

    /// Computes the Merkle Tree Hash exactly as RFC 9162, section 2.1.1, defines it.
    fn merkle_tree_hash(items: &[Vec<u8>]) -> Digest {
        match items {
            [] => Digest::of(&[]),
            [item] => hash(LEAF_PREFIX, &[item]),
            _ => {
                let mut split = 1;
                while split * 2 < items.len() {
                    split *= 2;
                }
                let (left, right) = items.split_at(split);
                let (left, right) = (merkle_tree_hash(left), merkle_tree_hash(right));
                hash(NODE_PREFIX, &[left.as_bytes(), right.as_bytes()])
            }
        }
    }

    fn items() -> Vec<Vec<u8>> {
        (0..70_u8).map(|number| vec![number; usize::from(number)]).collect()
    }

    #[test]
    fn the_root_matches_the_rfc_9162_definition() {
        let items = items();
        let mut tree = MerkleTree::default();
        for size in 0..items.len() {
            assert_eq!(tree.root(), merkle_tree_hash(&items[..size]), "size {size}");
            assert_eq!(tree.size(), size as u64);
            tree.append(&items[size]);
        }
    }

    #[test]
    fn an_empty_tree_has_the_hash_of_the_empty_string() {
        let root = MerkleTree::default().root().to_string();
        assert_eq!(root, "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855");
    }

    #[test]
    fn a_proof_verifies_only_at_its_own_index() {
        let items = items();
        for size in 1..items.len() {
            let leaves: Vec<Digest> = items[..size].iter().map(|item| leaf_hash(item)).collect();
            let root = merkle_tree_hash(&items[..size]);
            for index in 0..size {
                let proof = InclusionProof::build_for_leaf(&leaves, index).expect("the index is in range");
                for claimed in 0..=size {
                    let proven = proof.proves_inclusion(leaves[index], claimed as u64, size as u64, root);
                    assert_eq!(proven, claimed == index, "item {index} of {size}, claimed at {claimed}");
                }
            }
            assert_eq!(InclusionProof::build_for_leaf(&leaves, size), None);
        }
    }

    #[test]
    fn a_proof_fails_with_a_wrong_item_root_size_or_path() {
        let items = items();
        let leaves: Vec<Digest> = items[..7].iter().map(|item| leaf_hash(item)).collect();
        let root = merkle_tree_hash(&items[..7]);
        let proof = InclusionProof::build_for_leaf(&leaves, 2).expect("the index is in range");
        assert!(proof.proves_inclusion(leaves[2], 2, 7, root));
        assert!(!proof.proves_inclusion(leaf_hash(b"other"), 2, 7, root));
        assert!(!proof.proves_inclusion(leaves[2], 2, 7, Digest::ZERO));
        for items in [0, 2, 3, 4, 9, 100, u64::MAX] {
            assert!(!proof.proves_inclusion(leaves[2], 2, items, root), "of {items}");
        }
        let mut longer = proof.clone();
        longer.0.push(root);
        assert!(!longer.proves_inclusion(leaves[2], 2, 7, root));
        let shorter = InclusionProof(proof.0[1..].to_vec());
        assert!(!shorter.proves_inclusion(leaves[2], 2, 7, root));
    }
}
