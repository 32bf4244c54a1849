//! Signatures that this thread has made or verified lately, for the simulator alone: in one process dozens of replicas verify
//! the very same ones, and nearly all of its time went there.
//!
//! Invariant: what is remembered is what [`PublicKey::verify`](crate::PublicKey::verify) says of the same key, bytes and signature,
//! and that depends on nothing else: what a key has signed verifies.

use std::{cell::RefCell, collections::BTreeMap};

/// So many are kept, then none: a statement reaches all replicas within far fewer.
const MOST: usize = 1 << 14;

/// By signature and key, because two signatures nearly always differ in the first byte: the bytes, and whether it is the key's over
/// them.
type Answers = BTreeMap<([u8; 64], [u8; 32]), (Box<[u8]>, bool)>;

thread_local! {
    static ANSWERS: RefCell<Answers> = const { RefCell::new(BTreeMap::new()) };
}

/// What `verify` says, asked only once for the same inputs.
pub(crate) fn once(key: [u8; 32], bytes: &[u8], signature: [u8; 64], verify: impl FnOnce() -> bool) -> bool {
    let known = ANSWERS.with_borrow(|answers| {
        let (of, answer) = answers.get(&(signature, key))?;
        (**of == *bytes).then_some(*answer)
    });
    known.unwrap_or_else(|| {
        let answer = verify();
        remember(key, bytes, signature, answer);
        answer
    })
}

/// Keeps that the signature is the key's over these bytes, or that it is not.
pub(crate) fn remember(key: [u8; 32], bytes: &[u8], signature: [u8; 64], answer: bool) {
    ANSWERS.with_borrow_mut(|answers| {
        if answers.len() >= MOST {
            answers.clear();
        }
        answers.insert((signature, key), (bytes.into(), answer));
    });
}
