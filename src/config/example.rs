//! The example files that `quorate config example` prints. They list every key with its default and the
//! reason for it. Invariant (tested): each example is a valid file, and the defaults that it documents are
//! the real defaults.

/// The annotated example of a policy file.
pub const POLICY_EXAMPLE: &str = include_str!("policy.example.toml");

/// The annotated example of a replica file.
pub const REPLICA_EXAMPLE: &str = include_str!("replica.example.toml");
