//! The data that consensus stores in the journal, and its recovery after a restart.

pub(super) mod archive;
pub(super) mod batches;
pub(super) mod checkpoint_record;
pub(super) mod history;
pub(super) mod record;
