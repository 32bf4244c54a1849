//! Writes the results of folding committed blocks to Postgres, asynchronously and without ever blocking the
//! control loop.
//!
//! - **STORE-1** While the store keeps up, only the control loop folds a block. The changes are queued as one
//!   shared value. The loop never waits: when the queue is full, its oldest blocks are dropped.
//! - **STORE-2** The next block to store is the one above the newest height that Postgres reports. It is
//!   taken from the queue if the queue has it.
//! - **STORE-3** Otherwise the store catches up. It reads the journal from the newest state at or below the
//!   stored height, and folds the blocks in a separate control cycle that endorses nothing, until it reaches
//!   the queue. The same path fills a database that was down for a day, was emptied or was restored from a
//!   backup, and one whose replica installed a certified state.
//! - **STORE-4** Heights that the journal no longer holds stay missing, and a row records the gap.
//! - **STORE-5** One transaction stores all waiting blocks, up to a row limit and a byte limit. Readers
//!   always see a prefix of the log.
//! - **STORE-6** After a failure, a transaction stores one block. The limit doubles after each success. So a
//!   block that cannot be stored does not hold back earlier blocks, and a slow server gets smaller batches.
//! - **STORE-7** Missing blocks of the previous epoch are read from that epoch's journal, which is kept until
//!   the next epoch ends.
//! - **STORE-8** Catching up needs memory for a second replicated state. The queue frees most of its own
//!   memory for that state, and stays small until the store has reached it. A replay under STORE-7 does not
//!   shrink it.
//! - **STORE-9** No peer can supply the blocks that a cluster's only replica has lost. So it stores each block with
//!   a signed position that includes its votes for that block, and a journal without those votes is refused.
//! - **STORE-10** That replica signs no plans until the database is empty, its newest block is in the journal, or
//!   it has accepted a further block. Signed positions are not enough, because an older journal that runs while
//!   the database is down overtakes them. A lower height proves nothing, because commit records are not synced.
//!
//! Invariants: blocks are stored in height order, each once. Memory use is bounded, however far the store
//! lags.

mod follower;
mod outage;
mod progress;
mod queue;
mod source;
mod startup;
mod task;
#[cfg(test)]
mod tests;

pub(crate) use outage::OutageFile;
pub(crate) use progress::StoreProgress;
pub(crate) use source::PreviousEpoch;
pub use startup::StoreStartError;
pub(crate) use startup::{StoreConfig, connect_at_startup};
pub(crate) use task::{StoreChannels, StoreTask, StoreTaskInputs};
