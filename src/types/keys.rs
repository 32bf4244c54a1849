//! Ed25519 keys and signatures.
//!
//! A public key is accepted only if it is canonical and not of small order. Every signature is checked
//! individually with `verify_strict`, never in a batch. Batch and single verification disagree on crafted
//! signatures, so one agent could otherwise accept what another rejects.

use borsh::{BorshDeserialize, BorshSerialize};
use ed25519_dalek::Signer as _;
use std::fmt;

use crate::digest::Digest;

/// `keyid` of a public key: SHA-256 of its 32 raw bytes, written in lower-case hexadecimal.
pub type KeyId = Digest;

/// A validated Ed25519 public key: canonically encoded, on the curve, and not of small order.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PublicKey(ed25519_dalek::VerifyingKey);

/// An error from decoding a public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The bytes do not encode a point of the curve.
    #[error("the public key is not a valid Ed25519 key: it is not a point of the curve")]
    NotAPoint,
    /// The bytes are a non-canonical encoding of a point.
    #[error("the public key is not in its canonical encoding")]
    NotCanonical,
    /// The point has small order, so signatures under this key can be forged.
    #[error(
        "the public key is weak: it has a small order, so its signatures can be forged; generate a new key"
    )]
    Weak,
    /// The key is not 32 bytes long.
    #[error("a key must be 32 bytes long")]
    WrongLength,
}

impl PublicKey {
    /// Decodes and validates a public key from its 32 raw bytes.
    pub fn from_bytes(bytes: &[u8; 32]) -> Result<Self, KeyError> {
        let key = ed25519_dalek::VerifyingKey::from_bytes(bytes).map_err(|_| KeyError::NotAPoint)?;
        // Decoding accepts a y coordinate above the field prime. Re-encoding the point detects that.
        if key.to_edwards().compress().as_bytes() != bytes {
            return Err(KeyError::NotCanonical);
        }
        if key.is_weak() {
            return Err(KeyError::Weak);
        }
        Ok(Self(key))
    }

    /// Returns the key's 32 raw bytes.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; 32] {
        self.0.to_bytes()
    }

    /// Returns the key ID that identifies this key in documents.
    #[must_use]
    pub fn id(&self) -> KeyId {
        Digest::of(self.0.as_bytes())
    }

    /// Verifies a signature over `bytes` with `verify_strict`.
    ///
    /// # Errors
    /// Returns [`SignatureError`] if this key did not sign these bytes, or if the signature is malleable.
    pub fn verify(&self, bytes: &[u8], signature: &Signature) -> Result<(), SignatureError> {
        let verify =
            || self.0.verify_strict(bytes, &ed25519_dalek::Signature::from_bytes(&signature.0)).is_ok();
        // The cache exists only in builds for the simulator.
        #[cfg(all(feature = "signature-cache", not(feature = "no-signature-cache")))]
        let is_valid = crate::signature_cache::verify_cached(self.to_bytes(), bytes, signature.0, verify);
        #[cfg(not(all(feature = "signature-cache", not(feature = "no-signature-cache"))))]
        let is_valid = verify();
        if is_valid { Ok(()) } else { Err(SignatureError) }
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({:?})", self.id())
    }
}

impl PartialOrd for PublicKey {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for PublicKey {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.0.as_bytes().cmp(other.0.as_bytes())
    }
}

impl BorshSerialize for PublicKey {
    fn serialize<W: borsh::io::Write>(&self, writer: &mut W) -> borsh::io::Result<()> {
        writer.write_all(self.0.as_bytes())
    }
}

impl BorshDeserialize for PublicKey {
    fn deserialize_reader<R: borsh::io::Read>(reader: &mut R) -> borsh::io::Result<Self> {
        Self::from_bytes(&<[u8; 32]>::deserialize_reader(reader)?)
            .map_err(|error| borsh::io::Error::new(borsh::io::ErrorKind::InvalidData, error))
    }
}

/// An Ed25519 secret key. It is zeroized on drop, and its `Debug` output omits the secret.
#[derive(Clone)]
pub struct SecretKey(ed25519_dalek::SigningKey);

impl SecretKey {
    /// Creates a key from a seed of 32 secret random bytes.
    #[must_use]
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self(ed25519_dalek::SigningKey::from_bytes(seed))
    }

    /// Returns the 32-byte seed. Store it only in a file that no other user can read.
    #[must_use]
    pub fn to_seed(&self) -> [u8; 32] {
        self.0.to_bytes()
    }

    /// Returns the corresponding public key.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.verifying_key())
    }

    /// Signs exactly these bytes. Callers pass domain-separated bytes: [`crate::statement_bytes`] or
    /// [`crate::encode_pae`].
    #[must_use]
    pub fn sign(&self, bytes: &[u8]) -> Signature {
        let signature = self.0.sign(bytes).to_bytes();
        #[cfg(all(feature = "signature-cache", not(feature = "no-signature-cache")))]
        crate::signature_cache::cache_result(self.public().to_bytes(), bytes, signature, true);
        Signature(signature)
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretKey(of {:?})", self.public())
    }
}

/// An unverified 64-byte Ed25519 signature. Check it with [`PublicKey::verify`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Signature([u8; 64]);

impl Signature {
    /// Wraps 64 bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 64]) -> Self {
        Self(bytes)
    }

    /// Returns the signature's 64 bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 64] {
        &self.0
    }
}

impl fmt::Debug for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Signature({:x}..)", base16ct::HexDisplay(&self.0[..4]))
    }
}

/// A signature that does not verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the signature does not verify")]
pub struct SignatureError;

#[cfg(test)]
mod tests {
    use super::{KeyError, PublicKey, SecretKey, Signature};

    #[test]
    fn a_signature_verifies_only_for_the_signed_bytes() {
        let key = SecretKey::from_seed(&[7; 32]);
        let signature = key.sign(b"statement");
        assert!(key.public().verify(b"statement", &signature).is_ok());
        assert!(key.public().verify(b"statement.", &signature).is_err());
        for bit in 0..512 {
            let mut bytes = *signature.as_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let changed = Signature::from_bytes(bytes);
            assert!(key.public().verify(b"statement", &changed).is_err());
        }
    }

    #[test]
    fn keys_of_small_order_are_refused() {
        let mut identity = [0; 32];
        identity[0] = 1;
        assert_eq!(PublicKey::from_bytes(&identity), Err(KeyError::Weak));
        assert_eq!(PublicKey::from_bytes(&[0; 32]), Err(KeyError::Weak));
    }

    #[test]
    fn a_non_canonical_key_is_rejected() {
        // y = 2^255 - 19 + 1, a non-canonical encoding of the point with y = 1.
        let mut bytes = [0xff; 32];
        bytes[0] = 0xee;
        bytes[31] = 0x7f;
        assert_eq!(PublicKey::from_bytes(&bytes), Err(KeyError::NotCanonical));
    }
}
