//! The data that consensus orders: commands, the blocks that contain them, and the block tree.

pub(super) mod block;
pub(super) mod command;
pub(super) mod tree;
