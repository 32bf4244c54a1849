//! The store's side of a replica: what the control loop made of committed blocks is brought into Postgres behind the loop and
//! never in its way.
//!
//! - **STORE-1** The control loop alone folds a block while the store keeps up. What changed goes into a queue as one shared value. The
//!   loop waits for nobody: when the queue has no more room, its oldest blocks leave it.
//! - **STORE-2** What is stored next is the block above the newest height that Postgres itself says it holds. While the queue has that
//!   block, it comes from there.
//! - **STORE-3** Otherwise the store catches up: it reads the journal from the newest state at or below the stored height on and folds the
//!   blocks in a control cycle of its own, which endorses nothing, until it reaches the queue. So a database that was away for
//!   a day, was emptied or was restored from a backup is filled in one and the same way, as is one whose replica went on from a
//!   certified state.
//! - **STORE-4** Heights that the journal no longer holds either stay missing, and a row says so.
//! - **STORE-5** One transaction takes all blocks that wait, up to so many rows and bytes. Readers find a prefix of the log at any moment.
//! - **STORE-6** After a failure a transaction takes one block, and after each success twice as many as before. So a block that cannot be
//!   stored keeps none below it out, and a slow server gets less at once.
//! - **STORE-7** What the database lacks of the epoch before comes from that one's journal, which stays until the next epoch ends.
//!
//! Invariants: blocks are stored in the order of their heights, each once; what is held in memory is bounded, however far the
//! store is behind.

mod first;
mod follower;
mod progress;
mod queue;
mod source;
mod task;
#[cfg(test)]
mod tests;

pub use first::StoreStartError;
pub(crate) use first::{StoreConfig, connect_first};
pub(crate) use progress::StoreProgress;
pub(crate) use source::Former;
pub(crate) use task::{Follows, StoreEnds, StoreTask};
