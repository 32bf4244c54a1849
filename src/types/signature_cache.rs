//! A thread-local cache of recently created or verified signatures, used only by the simulator. Dozens of
//! simulated replicas verify the same signatures in one process, which took nearly all of its CPU time.
//!
//! Invariant: a cached result equals the result of [`PublicKey::verify`](crate::PublicKey::verify), which
//! depends only on the key, the bytes and the signature. A signature that a key has just created is always
//! valid.

use std::{cell::RefCell, collections::BTreeMap};

/// The number of entries at which the signature cache is cleared. It is far more than the number of
/// signatures that are made while one signed statement reaches all simulated replicas.
const MAX_CACHE_ENTRIES: usize = 1 << 14;

/// A map from (signature, key) to the signed bytes and the verification result. The signature comes first
/// because two signatures almost always differ in their first byte.
type VerificationCache = BTreeMap<([u8; 64], [u8; 32]), (Box<[u8]>, bool)>;

thread_local! {
    static CACHE: RefCell<VerificationCache> = const { RefCell::new(BTreeMap::new()) };
}

/// Returns the cached result for these inputs, or calls `verify` and caches its result.
pub(crate) fn verify_cached(
    key: [u8; 32],
    bytes: &[u8],
    signature: [u8; 64],
    verify: impl FnOnce() -> bool,
) -> bool {
    let cached = CACHE.with_borrow(|answers| {
        let (signed_bytes, is_valid) = answers.get(&(signature, key))?;
        (**signed_bytes == *bytes).then_some(*is_valid)
    });
    cached.unwrap_or_else(|| {
        let is_valid = verify();
        cache_result(key, bytes, signature, is_valid);
        is_valid
    })
}

pub(crate) fn cache_result(key: [u8; 32], bytes: &[u8], signature: [u8; 64], answer: bool) {
    CACHE.with_borrow_mut(|answers| {
        if answers.len() >= MAX_CACHE_ENTRIES {
            answers.clear();
        }
        answers.insert((signature, key), (bytes.into(), answer));
    });
}
