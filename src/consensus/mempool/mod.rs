//! Commands that wait to be ordered: the queue, duplicate detection, and how much of it fits into a block.

pub(super) mod digest_map;
pub(super) mod pending;
pub(super) mod remembered;
pub(super) mod room;
