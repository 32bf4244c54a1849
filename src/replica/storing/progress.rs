//! Where the store stands, as the board shows it.
//!
//! It decides nothing. Invariant: there is a failure exactly while the state is a trouble.

use quorate_api::status::StoreState;
use quorate_store::LogGap;
use quorate_types::{Height, UnixMillis};

/// Where the store stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoreProgress {
    /// The newest height in Postgres; until that is known, what the journal held at the start.
    pub(crate) applied: Height,
    /// Agreed time after it; zero while it is not known.
    pub(crate) agreed_time: UnixMillis,
    /// The newest heights below that it lacks.
    pub(crate) gap: Option<LogGap>,
    /// What it does, or what is wrong.
    pub(crate) state: StoreState,
    /// The particulars of what is wrong.
    pub(crate) failure: Option<String>,
    /// How often something was tried again.
    pub(crate) retries: u64,
    /// How many days' tables were dropped for their age.
    pub(crate) tables_dropped: u64,
    /// How often old days could not be dropped.
    pub(crate) sweeps_failed: u64,
}

impl StoreProgress {
    pub(super) const fn new(height: Height) -> Self {
        Self {
            applied: height,
            agreed_time: UnixMillis::ZERO,
            gap: None,
            state: StoreState::Connecting,
            failure: None,
            retries: 0,
            tables_dropped: 0,
            sweeps_failed: 0,
        }
    }
}
