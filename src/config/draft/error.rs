//! The errors of editing a draft and of deriving a root from it.

use std::io;

use super::{DraftRecoveryError, KeyRole, MAX_NAME_BYTES};
use crate::policy_file::IncompleteTarget;
use quorate_consensus::limits::MIN_CHECKPOINT_INTERVAL;
use quorate_documents::{root::UnsignedRootError, rules::Rules};
use quorate_runtime::config_file::ConfigError;
use quorate_types::{CommitteeSizeError, Epoch, KeyError};

/// The reason why a draft cannot be edited or does not produce a root.
#[derive(Debug, thiserror::Error)]
pub enum DraftError {
    /// The draft file or its policies cannot be read or parsed.
    #[error(transparent)]
    File(#[from] ConfigError),
    #[error("{path}: {error}")]
    Io {
        path: String,
        #[source]
        error: io::Error,
    },
    #[error("{0:?} is not a valid name: use 1 to {MAX_NAME_BYTES} characters of a-z A-Z 0-9 . _ - / : @")]
    Name(String),
    #[error("{0:?} is not a valid replica address: use HOST:PORT, such as 10.0.0.1:7100")]
    Address(String),
    #[error(
        "two replicas have the same address, {0}, so one of them would be unreachable: give each \
         replica a unique address"
    )]
    SharedAddress(String),
    #[error("the policy file: {0}")]
    Incomplete(#[from] IncompleteTarget),
    /// The policy file contains `'''`, so it cannot be embedded in the draft.
    #[error("a string in the policy file contains ''', which cannot be embedded in a draft: remove it")]
    Quotes,
    /// A required part of the draft is missing or unusable.
    #[error("cannot use the draft: {0}")]
    Missing(String),
    /// An entry does not contain a valid public key.
    #[error("party {party}, {role} {name:?}: {error}")]
    Key { party: String, role: KeyRole, name: String, error: KeyError },
    /// An entry has no valid proof of possession: it was edited, or added without the secret key.
    #[error(
        "party {party}, {role} {name:?}: the key's holder has not signed this entry; the holder of the \
         secret key must add it"
    )]
    Unproven { party: String, role: KeyRole, name: String },
    /// The rules version is invalid, or needs a later release of quorate.
    #[error("rules = {0}: this version of quorate supports rules 1 to {newest}", newest = Rules::NEWEST.number())]
    Rules(u32),
    /// The number of replicas or owners is not supported.
    #[error(transparent)]
    Size(#[from] CommitteeSizeError),
    /// A `[[closed]]` entry, a replica's statement that it has closed the epoch, was not signed by that
    /// replica in this epoch.
    #[error(
        "the [[closed]] entry of {replica} does not prove that it has closed epoch {epoch}: its \
         operator must close the epoch again"
    )]
    NotClosed { replica: String, epoch: Epoch },
    /// The current epoch has lost its quorum, and the next epoch cannot start yet.
    #[error(transparent)]
    NoRecovery(#[from] DraftRecoveryError),
    #[error(
        "checkpoint_interval is {0}, and must be at least {MIN_CHECKPOINT_INTERVAL}: with a smaller \
         interval, a busy cluster never certifies a checkpoint and its journals grow without limit"
    )]
    Interval(u64),
    #[error(transparent)]
    Root(#[from] UnsignedRootError),
}

pub(super) fn missing_part_error(what: impl Into<String>) -> DraftError {
    DraftError::Missing(what.into())
}
