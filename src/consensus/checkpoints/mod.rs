//! Checkpoints of the application state, and the last checkpoint that ends an epoch.

pub(super) mod checkpoint;
pub(super) mod closing;
pub(super) mod heirs;
pub(super) mod snapshot;
pub(super) mod tracker;
