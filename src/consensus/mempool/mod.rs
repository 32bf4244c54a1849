//! The mempool of commands that are waiting to be ordered: queueing, duplicate detection and block sizing.

pub(super) mod digest_map;
pub(super) mod pending;
pub(super) mod remembered;
pub(super) mod room;
