//! What is ordered: commands, the blocks that carry them, and the tree of blocks.

pub(super) mod block;
pub(super) mod command;
pub(super) mod tree;
