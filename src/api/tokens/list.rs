//! A server's token list and the scopes of each token.
//!
//! This module reads no files and no clock. Invariant: the duration of a lookup depends only on the number of
//! listed tokens, never on how much of a token an attacker has guessed.

use std::{collections::BTreeSet, fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;
use subtle::{Choice, ConditionallySelectable as _, ConstantTimeEq as _};

use super::{guard::Denial, secret::hash_token};
use quorate_types::{Digest, SourceId, UnixMillis};

/// The maximum number of tokens in a list. Each lookup compares against all of them.
pub(super) const MAX_TOKENS: usize = 1_000;

/// The set of routes that a token gives access to.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum, IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum TokenScope {
    /// Post telemetry (for engines, collectors and the relay).
    Ingest,
    /// Fetch heads, plans and roots, and post receipts (for agents).
    Agent,
    /// Post signed operator requests, and read everything (for operators).
    Operator,
    /// Read status, metrics, heads, plans and roots (for dashboards).
    Read,
}

impl TokenScope {
    /// Returns the name used in files, flags and responses.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl fmt::Display for TokenScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A human-readable name that identifies a token's holder.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TokenName(String);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a name for a token: use 1 to 64 letters, digits, dots, dashes and underscores")]
pub struct TokenNameError(String);

impl TokenName {
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for TokenName {
    type Err = TokenNameError;

    fn from_str(text: &str) -> Result<Self, TokenNameError> {
        let allowed = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
        if (1..=64).contains(&text.len()) && text.chars().all(allowed) {
            Ok(Self(text.to_owned()))
        } else {
            Err(TokenNameError(text.to_owned()))
        }
    }
}

impl TryFrom<String> for TokenName {
    type Error = TokenNameError;

    fn try_from(text: String) -> Result<Self, TokenNameError> {
        text.parse()
    }
}

impl From<TokenName> for String {
    fn from(name: TokenName) -> Self {
        name.0
    }
}

impl fmt::Display for TokenName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A token's entry in the server's token list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListedToken {
    /// The name of the token's holder.
    pub name: TokenName,
    pub scopes: BTreeSet<TokenScope>,
    /// SHA-256 of the token's text.
    pub sha256: Digest,
    /// The creation time, in milliseconds since 1970.
    pub created_ms: UnixMillis,
    /// The sources for which the token may post telemetry. If empty, any source is allowed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sources: BTreeSet<SourceId>,
    /// The time from which the token is no longer valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<UnixMillis>,
}

impl ListedToken {
    #[must_use]
    pub fn has_expired(&self, now: UnixMillis) -> bool {
        self.expires_ms.is_some_and(|end| now >= end)
    }
}

/// All tokens that a server accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens(pub(super) Vec<ListedToken>);

impl Tokens {
    /// Returns the tokens, oldest first.
    #[must_use]
    pub fn entries(&self) -> &[ListedToken] {
        &self.0
    }

    /// Returns the entry of the token `text`, if it has not expired and has one of these scopes.
    pub fn authorize(
        &self,
        text: &str,
        scopes: &[TokenScope],
        now: UnixMillis,
    ) -> Result<&ListedToken, Denial> {
        let digest = hash_token(text);
        // Compare with every entry, without branching, so that the duration does not depend on a match.
        let mut found = Choice::from(0);
        let mut index = 0;
        for (at, token) in self.0.iter().enumerate() {
            let equal = token.sha256.as_bytes().ct_eq(digest.as_bytes());
            // The index always fits, because the list has at most `MAX_TOKENS` entries.
            index = u32::conditional_select(&index, &u32::try_from(at).unwrap_or(u32::MAX), equal);
            found |= equal;
        }
        let known = if bool::from(found) { self.0.get(index as usize) } else { None };
        match known {
            None => Err(Denial::Unknown),
            Some(token) if token.has_expired(now) => Err(Denial::Expired),
            Some(token) if scopes.iter().any(|scope| token.scopes.contains(scope)) => Ok(token),
            Some(_) => Err(Denial::WrongScope),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{ListedToken, TokenName, TokenScope, Tokens, hash_token};
    use crate::tokens::Denial;
    use quorate_types::UnixMillis;

    fn token(text: &str, scopes: &[TokenScope], expires: Option<u64>) -> ListedToken {
        ListedToken {
            name: text.parse().expect("a valid name"),
            scopes: scopes.iter().copied().collect(),
            sha256: hash_token(text),
            created_ms: UnixMillis::new(0),
            sources: BTreeSet::new(),
            expires_ms: expires.map(UnixMillis::new),
        }
    }

    type AdmissionCase = (&'static str, &'static [TokenScope], u64, Result<(), Denial>);

    #[test]
    fn a_token_is_accepted_only_with_a_required_scope_and_before_it_expires() {
        let tokens = Tokens(vec![
            token("engine", &[TokenScope::Ingest], None),
            token("both", &[TokenScope::Agent, TokenScope::Read], Some(100)),
        ]);
        let rows: [AdmissionCase; 9] = [
            ("engine", &[TokenScope::Ingest], 0, Ok(())),
            ("engine", &[TokenScope::Agent, TokenScope::Operator], 0, Err(Denial::WrongScope)),
            ("engine", &[], 0, Err(Denial::WrongScope)),
            ("both", &[TokenScope::Operator, TokenScope::Read], 99, Ok(())),
            ("both", &[TokenScope::Agent], 99, Ok(())),
            ("both", &[TokenScope::Agent], 100, Err(Denial::Expired)),
            ("both", &[TokenScope::Ingest], 100, Err(Denial::Expired)),
            ("Engine", &[TokenScope::Ingest], 0, Err(Denial::Unknown)),
            ("", &[TokenScope::Ingest], 0, Err(Denial::Unknown)),
        ];
        for (text, scopes, now, expected) in rows {
            let admitted = tokens.authorize(text, scopes, UnixMillis::new(now)).map(drop);
            assert_eq!(admitted, expected, "{text} {scopes:?} {now}");
        }
        assert_eq!(
            Tokens::default().authorize("x", &[TokenScope::Read], UnixMillis::ZERO),
            Err(Denial::Unknown)
        );
    }

    #[test]
    fn token_names_are_limited_in_length_and_character_set() {
        for (text, good) in
            [("airflow-1.prod_eu", true), ("", false), ("a b", false), ("a\n", false), ("\u{e9}", false)]
        {
            assert_eq!(text.parse::<TokenName>().is_ok(), good, "{text:?}");
        }
        assert!("x".repeat(64).parse::<TokenName>().is_ok());
        assert!("x".repeat(65).parse::<TokenName>().is_err());
    }
}
