//! Finds the reasons for which a replica would refuse to start, without changing or locking anything.

use crate::{Participation, ReplicaError, StoreStartError, first_start};
use quorate_config::ReplicaConfig;

/// Returns the errors that a start would meet in the root, genesis, key and database URL, and for a missing journal.
#[must_use]
pub fn preflight(config: &ReplicaConfig) -> Vec<ReplicaError> {
    let files = Participation::read(config).and_then(|participation| match participation {
        Participation::Member(member)
            if first_start::is_missing(&member.epochs.journal(member.epochs.chain.epoch())) =>
        {
            first_start::check_record(config, &member)
        }
        Participation::Member(_) | Participation::Appointed(_) => Ok(()),
    });
    let url = config.database.as_ref().and_then(|url| quorate_store::connect_options(url.reveal()).err());
    files.err().into_iter().chain(url.map(|error| ReplicaError::Store(StoreStartError::Url(error)))).collect()
}
