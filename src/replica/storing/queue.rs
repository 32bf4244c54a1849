//! The queue of folded blocks between the control loop and the store task.
//!
//! This module does not fold or store, and neither side blocks the other. Invariants: a [`BlockSequence`] has
//! no gaps in its heights, and the queue's last block is the newest that the loop has folded.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};
use tokio::sync::watch;

use crate::observability::recent_history::estimate_bytes;
use quorate_consensus::Command;
use quorate_cycle::FoldedBlock;
use quorate_documents::head::HeadEntry;
use quorate_explain::BlockRecord;
use quorate_knowledge::log::change::{FoldChange, MergedWindow};
use quorate_store::{AppliedBlock, BlockHeader};
use quorate_types::Height;

/// The queue's capacity in bytes, not counting the newest block. It fits hours of typical blocks, or two
/// windows of 10,000 series.
pub(super) const MAX_QUEUE_BYTES: usize = 64 * 1024 * 1024;

/// The queue's capacity while the store catches up (STORE-8). It only has to hold the blocks that arrive
/// during the last transaction from the journal.
pub(super) const CATCH_UP_QUEUE_BYTES: usize = MAX_TRANSACTION_BYTES;

/// The maximum number of rows in one database transaction, except that a transaction always stores at least
/// one block. A row needs up to three SQL statements, so a database with a few milliseconds of latency
/// finishes well before the transaction times out.
const MAX_TRANSACTION_ROWS: usize = 500;

/// The maximum total size of the blocks in one database transaction, except that a transaction always stores
/// at least one block. The SQL statements are twice this size.
pub(super) const MAX_TRANSACTION_BYTES: usize = 8 * 1024 * 1024;

/// The estimated memory use of one series' maps. Each B-tree node allocates space for eleven entries.
const ESTIMATED_BYTES_PER_SERIES: usize = 2 * 1024;

/// The estimated memory use of one policy's explanation.
const ESTIMATED_BYTES_PER_REASON: usize = 1024;

/// A folded block that is waiting to be stored.
#[derive(Debug)]
pub(super) struct PendingBlock {
    pub(super) block: AppliedBlock,
    pub(super) record: BlockRecord,
    rows: usize,
    bytes: usize,
}

impl PendingBlock {
    /// Prepares a block for the queue, and estimates its memory use and its number of database rows.
    pub(super) fn new(folded: FoldedBlock, record: BlockRecord) -> Self {
        let FoldedBlock { block, changes, bundles } = folded;
        let windows = || changes.iter().filter_map(as_closed_window);
        // The data in all other changes comes from the block's commands, so their size serves as the
        // estimate.
        let command_bytes: usize = block.payload().commands().iter().map(Command::size_bytes).sum();
        let bytes = size_of::<Self>()
            + command_bytes
            + record.entries.iter().map(estimate_bytes).sum::<usize>()
            + record.reasons.len() * ESTIMATED_BYTES_PER_REASON
            + changes.len() * size_of::<FoldChange>()
            + windows().map(estimate_window_bytes).sum::<usize>()
            + changes.iter().map(estimate_head_bytes).sum::<usize>()
            + bundles.iter().map(|bundle| bundle.len()).sum::<usize>();
        // One row is the block's header.
        let rows = 1 + changes.len() + bundles.len() + windows().map(count_window_rows).sum::<usize>();
        let header = BlockHeader {
            height: block.height(),
            view: block.view(),
            digest: block.id(),
            parent: block.parent(),
            proposer: block.proposer(),
            commands: block.payload().commands().len() as u64,
        };
        Self { block: AppliedBlock { header, changes, bundles }, record, rows, bytes }
    }

    pub(super) const fn height(&self) -> Height {
        self.block.header.height
    }
}

const fn as_closed_window(change: &FoldChange) -> Option<&MergedWindow> {
    if let FoldChange::WindowClosed(closed) = change { Some(closed) } else { None }
}

/// Estimates the memory use of a head that a block produced. A head lists every target in its shard, so its
/// size cannot be estimated from the block's commands.
fn estimate_head_bytes(change: &FoldChange) -> usize {
    if let FoldChange::HeadDerived(head) = change {
        head.targets.len() * 2 * size_of::<HeadEntry>()
    } else {
        0
    }
}

fn count_window_rows(closed: &MergedWindow) -> usize {
    closed.readings.len() + closed.series.values().map(BTreeMap::len).sum::<usize>()
}

fn estimate_window_bytes(closed: &MergedWindow) -> usize {
    let written = borsh::object_length(closed).expect("computing the encoded length does not fail");
    written + closed.series.len() * ESTIMATED_BYTES_PER_SERIES
}

/// A sequence of folded blocks with consecutive heights.
#[derive(Debug)]
pub(super) struct BlockSequence {
    /// The height just below the first block. If the sequence is empty, the height of the newest folded
    /// block.
    below: Height,
    blocks: VecDeque<Arc<PendingBlock>>,
    rows: usize,
    bytes: usize,
    capacity_bytes: usize,
}

impl BlockSequence {
    pub(super) const fn with_base_height(height: Height) -> Self {
        Self { below: height, blocks: VecDeque::new(), rows: 0, bytes: 0, capacity_bytes: MAX_QUEUE_BYTES }
    }

    pub(super) fn push(&mut self, block: PendingBlock) {
        self.rows += block.rows;
        self.bytes += block.bytes;
        self.blocks.push_back(Arc::new(block));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Drops the oldest blocks until the rest fit in the capacity or only the newest remains.
    fn enforce_capacity(&mut self) {
        while self.bytes > self.capacity_bytes && self.blocks.len() > 1 {
            self.pop();
        }
    }

    /// Drops the blocks up to and including `height`.
    pub(super) fn drop_through(&mut self, height: Height) {
        while self.blocks.front().is_some_and(|block| block.height() <= height) {
            self.pop();
        }
    }

    fn pop(&mut self) {
        if let Some(block) = self.blocks.pop_front() {
            self.below = block.height();
            self.rows -= block.rows;
            self.bytes -= block.bytes;
        }
    }

    /// Returns the blocks above `stored` for one transaction, at most `max_blocks` of them (STORE-5). Returns
    /// `None` if the first of them is missing.
    ///
    /// The block at `stored` is included if it is still present, so that the database can compare it with its
    /// own copy.
    pub(super) fn batch_after(&self, stored: Height, max_blocks: usize) -> Option<Vec<Arc<PendingBlock>>> {
        // This sequence has only the blocks above the height `below`.
        if stored < self.below {
            return None;
        }
        let blocks = self.blocks.iter().skip_while(|block| block.height() < stored).take(max_blocks);
        let mut batch = Vec::new();
        let mut rows = 0;
        let mut bytes = 0;
        for block in blocks {
            rows += block.rows;
            bytes += block.bytes;
            let fits = rows <= MAX_TRANSACTION_ROWS && bytes <= MAX_TRANSACTION_BYTES;
            // The first block is always included, or a large one could never be stored.
            if !fits && !batch.is_empty() {
                break;
            }
            batch.push(Arc::clone(block));
        }
        Some(batch)
    }

    /// Returns whether the sequence has enough rows or bytes to fill a transaction.
    pub(super) fn fills_a_transaction(&self) -> bool {
        self.rows >= MAX_TRANSACTION_ROWS || self.bytes >= MAX_TRANSACTION_BYTES
    }
}

/// The control loop's end of the queue.
#[derive(Clone, Debug)]
pub(crate) struct BlockQueueSender(watch::Sender<BlockSequence>);

impl BlockQueueSender {
    pub(super) fn new() -> (Self, BlockQueueReceiver) {
        let (queue, seen) = watch::channel(BlockSequence::with_base_height(Height::ZERO));
        (Self(queue.clone()), BlockQueueReceiver { queue, seen })
    }

    /// Appends the next folded block and its changes (STORE-1).
    pub(crate) fn push(&self, folded: FoldedBlock, record: BlockRecord) {
        let block = PendingBlock::new(folded, record);
        self.0.send_modify(|run| {
            run.push(block);
            run.enforce_capacity();
        });
    }

    /// Resets the queue after the control loop installs a state that it did not fold. The next block is the
    /// one above `height`.
    pub(crate) fn reset_to_height(&self, height: Height) {
        self.0.send_replace(BlockSequence::with_base_height(height));
    }
}

#[derive(Debug)]
pub(super) struct BlockQueueReceiver {
    queue: watch::Sender<BlockSequence>,
    seen: watch::Receiver<BlockSequence>,
}

impl BlockQueueReceiver {
    /// Returns the blocks for the next transaction, like [`BlockSequence::batch_after`].
    pub(super) fn batch_after(&mut self, stored: Height, most: usize) -> Option<Vec<Arc<PendingBlock>>> {
        self.seen.borrow_and_update().batch_after(stored, most)
    }

    /// Returns the height above which the queue has every block.
    pub(super) fn base_height(&self) -> Height {
        self.seen.borrow().below
    }

    /// Drops the blocks up to and including `stored` to free capacity.
    pub(super) fn drop_through(&self, stored: Height) {
        self.queue.send_if_modified(|run| {
            run.drop_through(stored);
            // Do not wake the receiver: no block was added.
            false
        });
    }

    /// Changes the capacity, and drops the oldest blocks that exceed it.
    pub(super) fn set_capacity(&self, bytes: usize) {
        self.queue.send_if_modified(|run| {
            run.capacity_bytes = bytes;
            run.enforce_capacity();
            false
        });
    }

    /// Waits until the control loop has folded a block since the queue was last read.
    pub(super) async fn wait_for_block(&mut self) {
        // The receiver also holds a sender, so the channel never closes.
        let _ = self.seen.changed().await;
    }
}
