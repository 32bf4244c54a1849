//! What consensus stores in the journal, and how it is read back after a restart.

pub(super) mod archive;
pub(super) mod base;
pub(super) mod history;
pub(super) mod record;
