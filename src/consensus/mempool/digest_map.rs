//! A hash table keyed by digest, for pending and recently committed commands.
//!
//! The hash function has a secret key, so an attacker cannot craft commands that collide in one bucket.
//! Invariant: no behaviour depends on the key or on the order of the entries. For this reason the table
//! cannot be iterated.

use hashbrown::{HashTable, hash_table::Entry};
use std::{collections::BTreeMap, fmt};

use quorate_types::{Digest, SecretKey};

/// The secret key of the hash function for a replica's hash tables of commands.
#[derive(Clone, Copy)]
pub(crate) struct HashKey([u64; 2]);

impl HashKey {
    pub(crate) fn from_secret_key(key: &SecretKey) -> Self {
        Self(Digest::of_value(&("quorate hash tables", key.to_seed())).first_two_u64s())
    }

    #[expect(clippy::cast_possible_truncation, reason = "the product's halves are folded")]
    fn hash(self, digest: &Digest) -> u64 {
        let [one, other] = digest.first_two_u64s();
        let product = u128::from(one ^ self.0[0]) * u128::from(other ^ self.0[1]);
        (product >> 64) as u64 ^ product as u64
    }
}

#[cfg(test)]
impl Default for HashKey {
    fn default() -> Self {
        Self::from_secret_key(&SecretKey::from_seed(&[1; 32]))
    }
}

/// A map keyed by digest. Entries are appended to a vector and the hash table only holds their indexes, so
/// that the randomly written memory fits in the CPU cache.
#[derive(Clone)]
pub(crate) struct DigestMap<V> {
    key: HashKey,
    indexes: HashTable<u32>,
    entries: Vec<(Digest, V)>,
}

impl<V: fmt::Debug> fmt::Debug for DigestMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entries.iter().map(|(digest, value)| (digest, value)).collect::<BTreeMap<_, _>>().fmt(f)
    }
}

impl<V> DigestMap<V> {
    pub(crate) fn new(key: HashKey, capacity: usize) -> Self {
        Self { key, indexes: HashTable::with_capacity(capacity), entries: Vec::with_capacity(capacity) }
    }

    pub(crate) const fn key(&self) -> HashKey {
        self.key
    }

    pub(crate) fn get(&self, digest: &Digest) -> Option<&V> {
        let digest_at = |index: &u32| &self.entries[*index as usize].0;
        let index = self.indexes.find(self.key.hash(digest), |index| digest_at(index) == digest)?;
        let (_, value) = &self.entries[*index as usize];
        Some(value)
    }

    /// Adds an entry unless the digest is already present.
    pub(crate) fn insert(&mut self, digest: Digest, value: V) {
        let Self { key, indexes, entries } = self;
        // The hash table stores only indexes into `entries`, so it looks up an entry's digest there.
        let digest_at = |index: &u32| {
            let (stored_digest, _) = &entries[*index as usize];
            stored_digest
        };
        let is_same_digest = |index: &u32| *digest_at(index) == digest;
        let rehash = |index: &u32| key.hash(digest_at(index));
        let entry = indexes.entry(key.hash(&digest), is_same_digest, rehash);
        if let Entry::Vacant(vacant) = entry {
            vacant.insert(
                u32::try_from(entries.len()).expect("every table's size limit is far below u32::MAX"),
            );
            entries.push((digest, value));
        }
    }

    /// Removes all entries, and keeps enough capacity for the same number.
    pub(crate) fn clear(&mut self) {
        self.entries.shrink_to(2 * self.entries.len());
        self.indexes = HashTable::with_capacity(self.entries.len());
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::{DigestMap, HashKey};
    use quorate_types::Digest;

    #[test]
    fn inserted_entries_remain_until_the_table_is_cleared() {
        let digests = || (0..20_000_u32).map(|number| Digest::of_value(&number));
        let mut map = DigestMap::new(HashKey::default(), 0);
        digests().chain(digests()).enumerate().for_each(|(index, digest)| map.insert(digest, index));
        assert!(digests().enumerate().all(|(index, digest)| map.get(&digest) == Some(&index)));
        map.clear();
        assert!(digests().all(|digest| map.get(&digest).is_none()));
    }
}
