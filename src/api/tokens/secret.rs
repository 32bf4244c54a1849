//! A token's secret: 256 random bits, with a prefix that people and secret scanners can recognize.
//!
//! Invariant: formatting a token never reveals the secret.

use std::fmt;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};

use quorate_types::Digest;

/// The prefix of every token. It lets secret scanners find a token that was pasted somewhere by mistake.
const TOKEN_PREFIX: &str = "quorate_";

/// A secret bearer token.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(String);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// The error returned when the operating system cannot provide random numbers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot get random numbers from the operating system: {0}")]
pub struct RandomnessError(String);

impl Token {
    /// Generates a random token.
    ///
    /// # Errors
    /// Returns [`RandomnessError`] if the operating system cannot provide random numbers.
    pub fn generate() -> Result<Self, RandomnessError> {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes).map_err(|error| RandomnessError(error.to_string()))?;
        Ok(Self(format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))))
    }

    /// Returns the secret text, which is shown once at creation and sent with requests.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns the hash under which a server stores the token.
    #[must_use]
    pub fn digest(&self) -> Digest {
        hash_token(&self.0)
    }
}

/// Returns the SHA-256 of a token's text.
///
/// Slow, salted hashes protect passwords, which people choose and attackers can guess. 256 random bits cannot
/// be guessed, so one fast hash is just as safe. It also keeps a flood of requests with wrong tokens cheap to
/// reject.
pub(super) fn hash_token(text: &str) -> Digest {
    Digest::of(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::Token;

    #[test]
    fn tokens_are_unique_redacted_in_debug_and_valid_in_a_header() {
        let (one, other) = (Token::generate().expect("random"), Token::generate().expect("random"));
        assert_ne!(one, other);
        assert_ne!(one.digest(), other.digest());
        assert_eq!(format!("{one:?}"), "Token(..)");
        let text = one.reveal();
        assert_eq!(text.len(), "quorate_".len() + 43);
        assert!(text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)), "{text}");
    }
}
