//! The errors of editing a draft and of deriving a root from it.

use std::io;

use super::{MAX_NAME_BYTES, NoRecovery, Role};
use crate::policy_file::IncompleteTarget;
use quorate_consensus::limits::LEAST_CHECKPOINT_INTERVAL;
use quorate_documents::{root::UnsignedRootError, rules::Rules};
use quorate_runtime::config_file::ConfigError;
use quorate_types::{CommitteeSizeError, Epoch, KeyError};

/// Why a draft cannot be changed, or gives no root.
#[derive(Debug, thiserror::Error)]
pub enum DraftError {
    /// The file.
    #[error(transparent)]
    File(#[from] ConfigError),
    /// It cannot be written.
    #[error("{path}: {error}")]
    Io {
        /// Which file.
        path: String,
        /// Why.
        #[source]
        error: io::Error,
    },
    /// A name that cannot stand in a root.
    #[error("{0:?} is not a name: 1 to {MAX_NAME_BYTES} characters of a-z A-Z 0-9 . _ - / : @ are allowed")]
    Name(String),
    /// An address that no replica can be reached at.
    #[error("{0:?} is not an address: a replica has HOST:PORT, such as 10.0.0.1:7100")]
    Address(String),
    /// Two replicas would be reached at this address.
    #[error(
        "two replicas have the same address, {0}, so one of them could never be reached: give each its own"
    )]
    SharedAddress(String),
    /// The policy file lacks something.
    #[error("the policy file: {0}")]
    Incomplete(#[from] IncompleteTarget),
    /// It cannot be quoted.
    #[error("the policy file has ''' in a text: write it without")]
    Quotes,
    /// Not everything is there.
    #[error("the draft is not complete: {0}")]
    Missing(String),
    /// A key is none.
    #[error("party {party}, {role} {name:?}: {error}")]
    Key {
        /// Whose.
        party: String,
        /// For what.
        role: Role,
        /// Its name.
        name: String,
        /// What is wrong.
        error: KeyError,
    },
    /// Somebody has changed the entry, or named a key that is not theirs.
    #[error(
        "party {party}, {role} {name:?}: the key's holder has not signed this entry; it must be added by who has the secret key"
    )]
    Unproven {
        /// Whose.
        party: String,
        /// For what.
        role: Role,
        /// Its name.
        name: String,
    },
    /// Rules of a later program, or none.
    #[error("rules = {0}: this program knows rules 1 to {newest}", newest = Rules::NEWEST.number())]
    Rules(u32),
    /// The number of replicas.
    #[error(transparent)]
    Size(#[from] CommitteeSizeError),
    /// A closing is not that of this replica in this epoch.
    #[error(
        "what the draft says of {replica} does not show that it has closed epoch {epoch}: let its holder close it anew"
    )]
    NotClosed {
        /// Whom it names.
        replica: String,
        /// The epoch in force.
        epoch: Epoch,
    },
    /// The epoch in force has lost its quorum, and the next one cannot begin yet.
    #[error(transparent)]
    NoRecovery(#[from] NoRecovery),
    /// Its checkpoints would be too close to each other.
    #[error(
        "checkpoint_interval is {0}, and must be at least {LEAST_CHECKPOINT_INTERVAL}: with less, a busy cluster certifies no state, \
         and its journals only grow"
    )]
    Interval(u64),
    /// What comes of it contradicts itself.
    #[error(transparent)]
    Root(#[from] UnsignedRootError),
}

pub(super) fn missing(what: impl Into<String>) -> DraftError {
    DraftError::Missing(what.into())
}
