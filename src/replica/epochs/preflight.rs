//! Finds the errors that would prevent a replica from starting, without changing or locking anything.

use crate::{Participation, ReplicaError, StoreStartError, epochs::first_start};
use quorate_config::ReplicaConfig;
use quorate_store::DatabaseAddress;

/// Returns the errors that startup would report for the root, genesis, key, database URL or a missing
/// journal. Of the errors in files, only the first is returned.
#[must_use]
pub fn preflight(config: &ReplicaConfig) -> Vec<ReplicaError> {
    // A missing journal is an error only if this replica has already run in the epoch.
    let file_check = Participation::read(config).and_then(|participation| match participation {
        Participation::Member(member)
            if first_start::is_journal_missing(&member.epochs.journal_path(member.epochs.chain.epoch())) =>
        {
            first_start::check_first_start_locally(config, &member)
        }
        Participation::Member(_) | Participation::Appointed(_) => Ok(()),
    });
    let mut errors = Vec::from_iter(file_check.err());
    if let Some(url) = &config.database
        && let Err(error) = DatabaseAddress::parse(url.reveal())
    {
        errors.push(ReplicaError::Store(StoreStartError::Url(error)));
    }
    errors
}

/// Returns the database's address with its warnings, unless there is no valid URL.
#[must_use]
pub fn database_address(config: &ReplicaConfig) -> Option<DatabaseAddress> {
    DatabaseAddress::parse(config.database.as_ref()?.reveal()).ok()
}
