//! SHA-256 digests and an incremental hasher.

#[cfg(all(feature = "fast-sha256", target_arch = "x86_64"))]
mod vectorized;

use base16ct::HexDisplay;
use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use sha2::Digest as _;
use std::{fmt, str::FromStr};

/// A SHA-256 digest. It is written as 64 lower-case hexadecimal characters.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(extend("pattern" = "^[0-9a-f]{64}$")))]
#[serde(try_from = "String", into = "String")]
pub struct Digest([u8; 32]);

impl Digest {
    /// The all-zero placeholder digest, used as the parent of the genesis block and the predecessor of a
    /// target's first plan.
    pub const ZERO: Self = Self([0; 32]);

    /// Computes the SHA-256 digest of `bytes`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(sha256(&[bytes]))
    }

    /// Computes the SHA-256 digest of the concatenated parts.
    #[doc(hidden)]
    #[must_use]
    pub fn of_parts(parts: &[&[u8]]) -> Self {
        Self(sha256(parts))
    }

    /// Computes the SHA-256 digest of each message. On some CPUs, that is faster than calling [`Self::of`] for each.
    #[doc(hidden)]
    #[must_use]
    pub fn of_each(messages: &[&[u8]]) -> Vec<Self> {
        let mut digests = Vec::with_capacity(messages.len());
        #[cfg(all(feature = "fast-sha256", target_arch = "x86_64"))]
        for group in messages.chunks(vectorized::WIDTH) {
            if vectorized::is_faster(group) {
                digests.extend(vectorized::sha256(group).into_iter().take(group.len()).map(Self));
            } else {
                digests.extend(group.iter().copied().map(Self::of));
            }
        }
        #[cfg(not(all(feature = "fast-sha256", target_arch = "x86_64")))]
        digests.extend(messages.iter().copied().map(Self::of));
        digests
    }

    /// Computes the SHA-256 digest of the value's canonical (Borsh) encoding.
    #[must_use]
    pub fn of_value<T: BorshSerialize + ?Sized>(value: &T) -> Self {
        // One call of the hash function is much faster than one for each field.
        Self::of(&borsh::to_vec(value).expect("hashing a value in memory does not fail"))
    }

    /// Wraps bytes that are already a digest.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the first 16 bytes as two integers, for use in hash tables.
    #[doc(hidden)]
    #[inline]
    pub fn first_two_u64s(&self) -> [u64; 2] {
        let (words, _) = self.0.as_chunks();
        [u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1])]
    }

    /// Returns the digest's 32 bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

#[cfg(feature = "fast-sha256")]
fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[cfg(not(feature = "fast-sha256"))]
fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    parts.iter().fold(sha2::Sha256::new(), sha2::Sha256::chain_update).finalize().into()
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Write all characters in one call, because a head contains up to 256 digests.
        f.write_str(base16ct::lower::encode_str(&self.0, &mut [0; 64])?)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}..", HexDisplay(&self.0[..4]))
    }
}

/// An error from parsing a digest that is not 64 lower-case hexadecimal characters.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a digest must be 64 lower-case hexadecimal characters")]
pub struct ParseDigestError;

impl FromStr for Digest {
    type Err = ParseDigestError;

    fn from_str(text: &str) -> Result<Self, ParseDigestError> {
        if text.len() != 64 {
            return Err(ParseDigestError);
        }
        let mut bytes = [0; 32];
        base16ct::lower::decode(text, &mut bytes).map_err(|_| ParseDigestError)?;
        Ok(Self(bytes))
    }
}

impl TryFrom<String> for Digest {
    type Error = ParseDigestError;
    fn try_from(text: String) -> Result<Self, ParseDigestError> {
        text.parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

/// An incremental SHA-256 hasher. It implements `Write`, so a value can be hashed without buffering its
/// encoding.
#[derive(Clone, Debug, Default)]
pub struct Hasher(sha2::Sha256);

impl Hasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the digest of all input so far.
    #[must_use]
    pub fn finish(self) -> Digest {
        Digest(self.0.finalize().into())
    }
}

impl borsh::io::Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> borsh::io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> borsh::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Digest, Hasher};

    #[test]
    fn hashing_many_messages_equals_hashing_each() {
        let bytes = Vec::from_iter((0..=250).cycle().take(9_000));
        let all = Vec::from_iter(
            (0..50).map(|index| &bytes[index..][..if index == 20 { 8_000 } else { 500 + index }]),
        );
        for count in 0..=all.len() {
            let expected = Vec::from_iter(all[..count].iter().copied().map(Digest::of));
            assert_eq!(Digest::of_each(&all[..count]), expected, "{count} messages");
        }
    }

    #[test]
    fn hashing_at_once_and_in_parts_agree_around_every_block_boundary() {
        let bytes = Vec::from_iter(0..=u8::MAX);
        let mut hasher = Hasher::default();
        for (length, byte) in bytes.iter().enumerate() {
            assert_eq!(Digest::of(&bytes[..length]), hasher.clone().finish(), "{length} bytes");
            assert_eq!(Digest::of_parts(&[&bytes[..length], &bytes[length..]]), Digest::of(&bytes));
            hasher.update(&[*byte]);
        }
    }
}
