//! Checkpoints of the application state, including the final checkpoint of an epoch.

pub(super) mod checkpoint;
pub(super) mod closing;
pub(super) mod continuing_members;
pub(super) mod snapshot;
pub(super) mod tracker;
