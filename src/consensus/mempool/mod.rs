//! The mempool of commands that are waiting to be ordered: queueing, duplicate detection and block sizing.

pub(super) mod block_size_limit;
pub(super) mod digest_map;
pub(super) mod pending;
pub(super) mod recent_commands;
