//! A short, fixed-size name that implements `Copy`, used in a plan's desired states. The type is independent
//! of what is named. Invariant: it has 1 to 64 characters from `a-z A-Z 0-9 . _ - / :`.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum length of a name. It fits a hexadecimal SHA-256 digest, which is a common way to name a
/// version.
const MAX_BYTES: usize = 64;

/// A short name for a policy, or for an option that a plan can select. It is padded with zero bytes, so names
/// sort like strings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(description = "The name of a choice or of a policy")
)]
#[cfg_attr(feature = "schema", schemars(extend("pattern" = "^[a-zA-Z0-9._/:-]{1,64}$")))]
#[serde(try_from = "String", into = "String")]
pub struct ShortName([u8; MAX_BYTES]);

/// An error for a [`ShortName`] that is empty, too long, or has an invalid character.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the name {0:?} is not valid: 1 to 64 characters of a-z A-Z 0-9 . _ - / : are allowed")]
pub struct InvalidShortName(String);

impl ShortName {
    /// Validates a name. It must have 1 to 64 characters from `a-z A-Z 0-9 . _ - / :`.
    ///
    /// # Errors
    /// Returns [`InvalidShortName`] if the name is empty, too long, or contains any other character.
    pub fn new(name: &str) -> Result<Self, InvalidShortName> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:".contains(&byte);
        if !(1..=MAX_BYTES).contains(&name.len()) || !name.bytes().all(allowed) {
            return Err(InvalidShortName(name.to_owned()));
        }
        let mut bytes = [0; MAX_BYTES];
        bytes[..name.len()].copy_from_slice(name.as_bytes());
        Ok(Self(bytes))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        let length = self.0.iter().position(|byte| *byte == 0).unwrap_or(MAX_BYTES);
        std::str::from_utf8(&self.0[..length]).expect("a name's characters are ASCII")
    }
}

impl TryFrom<String> for ShortName {
    type Error = InvalidShortName;
    fn try_from(name: String) -> Result<Self, InvalidShortName> {
        Self::new(&name)
    }
}

impl From<ShortName> for String {
    fn from(name: ShortName) -> Self {
        name.as_str().to_owned()
    }
}

impl BorshSerialize for ShortName {
    fn serialize<W: borsh::io::Write>(&self, writer: &mut W) -> borsh::io::Result<()> {
        BorshSerialize::serialize(self.as_str(), writer)
    }
}

impl BorshDeserialize for ShortName {
    fn deserialize_reader<R: borsh::io::Read>(reader: &mut R) -> borsh::io::Result<Self> {
        Self::new(&String::deserialize_reader(reader)?)
            .map_err(|invalid| borsh::io::Error::new(borsh::io::ErrorKind::InvalidData, invalid))
    }
}

impl fmt::Display for ShortName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for ShortName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::ShortName;

    #[test]
    fn a_short_name_encodes_like_a_string() {
        let longest = "a".repeat(64);
        for text in ["v11", "a", "eu-west/1:2_3.4", longest.as_str()] {
            let name = ShortName::new(text).expect(text);
            assert_eq!(name.as_str(), text);
            let bytes = borsh::to_vec(&name).expect("memory is writable");
            assert_eq!(bytes, borsh::to_vec(text).expect("memory is writable"));
            assert_eq!(borsh::from_slice::<ShortName>(&bytes).expect("it was written"), name);
            let json = serde_json::to_string(&name).expect("it is a string");
            assert_eq!(json, format!("{text:?}"));
            assert_eq!(serde_json::from_str::<ShortName>(&json).expect("it was written"), name);
        }
    }

    #[test]
    fn empty_long_and_invalid_names_are_rejected() {
        let long = "a".repeat(65);
        for text in ["", long.as_str(), "two words", "v11\0", "é", "\"", "a\n"] {
            assert!(ShortName::new(text).is_err(), "{text:?}");
            assert!(
                borsh::from_slice::<ShortName>(&borsh::to_vec(text).expect("memory")).is_err(),
                "{text:?}"
            );
        }
    }

    #[test]
    fn names_sort_like_strings() {
        let mut texts = ["v2", "v11", "v1", "b", "a:", "a", "a-"];
        let mut names = texts.map(|text| ShortName::new(text).expect(text));
        texts.sort_unstable();
        names.sort_unstable();
        assert_eq!(names.map(|name| name.to_string()), texts);
    }
}
