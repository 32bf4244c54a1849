//! The simulated replicas share a cache of verified signatures. This checks that a cached result is never
//! returned for another key, message or signature.

use quorate_types::{SecretKey, Signature};

#[test]
fn a_cached_signature_is_valid_only_for_its_key_and_message() {
    let [ana, bea] = [1, 2].map(|seed| SecretKey::from_seed(&[seed; 32]));
    let signature = ana.sign(b"said");
    let mut changed = *signature.as_bytes();
    changed[40] ^= 1;
    for _ in 0..3 {
        assert!(ana.public().verify(b"said", &signature).is_ok());
        assert!(ana.public().verify(b"sand", &signature).is_err());
        assert!(bea.public().verify(b"said", &signature).is_err());
        assert!(ana.public().verify(b"said", &Signature::from_bytes(changed)).is_err());
    }
}
