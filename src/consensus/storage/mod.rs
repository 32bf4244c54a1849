//! The data that consensus stores in the journal, and its recovery after a restart.

pub(super) mod archive;
pub(super) mod base;
pub(super) mod history;
pub(super) mod record;
