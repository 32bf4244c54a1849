//! Basic types that all other crates share: identifiers, counters, time, quorum arithmetic, keys, signatures
//! and the envelope for signed documents.
//!
//! This crate depends on no other quorate crate. It contains no protocol or policy logic, and never reads a
//! clock, a file or a random number. Invariant: every value of these types is valid by construction.

mod alias_table;
mod aliases;
mod committee;
mod conduct_counts;
mod digest;
mod dsse;
mod duration_text;
mod ids;
mod keys;
mod merkle;
mod nullable;
pub mod on_off;
mod protocol;
mod quantity;
mod quorum;
mod sensitivity;
mod short_name;
#[cfg(all(feature = "signature-cache", not(feature = "no-signature-cache")))]
mod signature_cache;
mod signed_statement;
mod statement;
mod strict_json;
mod time;
mod utc;
mod wildcards;

pub use committee::{Committee, CommitteeError, EpochOrigin, MAX_REPLICAS};
pub use conduct_counts::{ConductCounter, ConductCounts};
pub use digest::{Digest, Hasher, ParseDigestError};
pub use dsse::{
    Envelope, EnvelopeError, MAX_DOCUMENT_BYTES, MAX_ENVELOPE_BYTES, VerifiedPayload, encode_pae,
};
pub use duration_text::{
    DURATION_FORMAT, DURATION_UNITS, InvalidDuration, format_duration, parse_duration, parse_duration_within,
};
pub use ids::{
    CycleNumber, Epoch, HeadNumber, Height, InvalidName, InvalidReplicaName, ReplicaIndex, Shard, SourceId,
    TargetId, View,
};
pub use keys::{KeyError, KeyId, PublicKey, SecretKey, Signature, SignatureError};
pub use merkle::{InclusionProof, MerkleTree, ProofTree, leaf_hash};
pub use nullable::null_as_empty;
pub use protocol::Protocol;
pub use quantity::{Quantity, QuantityError};
pub use quorum::{CommitteeSize, CommitteeSizeError};
pub use sensitivity::Sensitivity;
pub use short_name::{InvalidShortName, ShortName};
pub use signed_statement::{Evidence, MAX_CERTIFICATES_BYTES, SignedStatement};
pub use statement::{Domain, ParsedStatement, StatementKind, statement_bytes};
pub use strict_json::{StrictJsonError, from_strict_json};
pub use time::{Millis, UnixMillis, WindowIndex};
pub use utc::Utc;
pub use wildcards::matches_wildcards;
