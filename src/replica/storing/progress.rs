//! The store task's progress, as shown in the status.
//!
//! This module makes no decisions. Invariant: `failure` is set if and only if `state` is an error state.

use quorate_api::status::StoreState;
use quorate_store::LogGap;
use quorate_types::{Height, UnixMillis};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoreProgress {
    /// The newest height stored in Postgres. Until Postgres has reported a height, this is the journal's
    /// height at startup, or the stored height if the database was already failing.
    pub(crate) applied: Height,
    /// The agreed time at the `applied` height, or zero if it is not known yet.
    pub(crate) agreed_time: UnixMillis,
    /// The most recent range of earlier heights that is missing from Postgres.
    pub(crate) gap: Option<LogGap>,
    /// The store task's current activity or error state.
    pub(crate) state: StoreState,
    /// The error message of the current failure.
    pub(crate) failure: Option<String>,
    /// Whether the database may hold blocks that the journal of a cluster's only replica has lost (STORE-10).
    pub(crate) may_lack_blocks: bool,
    pub(crate) retries: u64,
    /// The number of daily tables dropped after the retention period.
    pub(crate) tables_dropped: u64,
    /// The number of failed attempts to delete expired data.
    pub(crate) sweeps_failed: u64,
}

impl StoreProgress {
    pub(super) const fn new(height: Height, may_lack_blocks: bool) -> Self {
        Self {
            applied: height,
            agreed_time: UnixMillis::ZERO,
            gap: None,
            state: StoreState::Connecting,
            failure: None,
            may_lack_blocks,
            retries: 0,
            tables_dropped: 0,
            sweeps_failed: 0,
        }
    }
}
