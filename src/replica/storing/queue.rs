//! Folded blocks on their way to Postgres, and the queue of them between the control loop and the store.
//!
//! It neither folds nor stores, and neither side waits for the other. Invariant: a run has every height from its first to
//! its last, and a queue's last is the newest that the loop has folded.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};
use tokio::sync::watch;

use quorate_consensus::Command;
use quorate_cycle::Folded;
use quorate_documents::head::HeadEntry;
use quorate_knowledge::log::change::{Change, ClosedWindow};
use quorate_store::{AppliedBlock, BlockHeader};
use quorate_types::Height;

/// How many bytes of blocks the queue holds, the newest block aside: hours of ordinary ones, or two windows of 10,000 series.
pub(super) const QUEUE_BYTES: usize = 64 * 1024 * 1024;

/// How many rows one transaction takes, the first block aside. A row takes up to three statements, so that a database some
/// milliseconds away has stored them long before the transaction is given up.
const TRANSACTION_ROWS: usize = 500;

/// How many bytes of blocks one transaction takes, the first block aside: twice as many stand in its statements.
pub(super) const TRANSACTION_BYTES: usize = 8 * 1024 * 1024;

/// What the maps of one series take, whose nodes have room for eleven entries each.
const SERIES_BYTES: usize = 2 * 1024;

/// A folded block that may not be stored yet.
#[derive(Debug)]
pub(super) struct Unstored {
    pub(super) block: AppliedBlock,
    rows: usize,
    bytes: usize,
}

impl From<Folded> for Unstored {
    fn from(folded: Folded) -> Self {
        let Folded { block, changes, bundles } = folded;
        let windows = || changes.iter().filter_map(closed);
        // What other changes say stood in the block's commands.
        let said: usize = block.payload().commands().iter().map(Command::size_bytes).sum();
        let bytes = size_of::<Self>()
            + said
            + changes.len() * size_of::<Change>()
            + windows().map(window_bytes).sum::<usize>()
            + changes.iter().map(head_bytes).sum::<usize>()
            + bundles.iter().map(|bundle| bundle.len()).sum::<usize>();
        let rows = 1 + changes.len() + bundles.len() + windows().map(window_rows).sum::<usize>();
        let header = BlockHeader {
            height: block.height(),
            view: block.view(),
            digest: block.id(),
            parent: block.parent(),
            proposer: block.proposer(),
            commands: block.payload().commands().len() as u64,
        };
        Self { block: AppliedBlock { header, changes, bundles }, rows, bytes }
    }
}

impl Unstored {
    pub(super) const fn height(&self) -> Height {
        self.block.header.height
    }
}

const fn closed(change: &Change) -> Option<&ClosedWindow> {
    if let Change::WindowClosed(closed) = change { Some(closed) } else { None }
}

/// A head names every target of its shard, which no command says.
fn head_bytes(change: &Change) -> usize {
    if let Change::HeadDerived(head) = change { head.targets.len() * 2 * size_of::<HeadEntry>() } else { 0 }
}

fn window_rows(closed: &ClosedWindow) -> usize {
    closed.readings.len() + closed.series.values().map(BTreeMap::len).sum::<usize>()
}

fn window_bytes(closed: &ClosedWindow) -> usize {
    let written = borsh::object_length(closed).expect("writing to nowhere does not fail");
    written + closed.series.len() * SERIES_BYTES
}

/// Folded blocks that follow each other.
#[derive(Debug)]
pub(super) struct Run {
    /// The height below the first of them, and that of the newest folded block when there is none.
    below: Height,
    blocks: VecDeque<Arc<Unstored>>,
    rows: usize,
    bytes: usize,
}

impl Run {
    /// No blocks yet; the first will be the one above this height.
    pub(super) const fn above(height: Height) -> Self {
        Self { below: height, blocks: VecDeque::new(), rows: 0, bytes: 0 }
    }

    pub(super) fn push(&mut self, block: Unstored) {
        self.rows += block.rows;
        self.bytes += block.bytes;
        self.blocks.push_back(Arc::new(block));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Gives up the oldest blocks until the others have so many bytes, or the newest is left.
    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes && self.blocks.len() > 1 {
            self.pop();
        }
    }

    /// Gives up the blocks up to this height.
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

    /// STORE-5: what one transaction takes of the blocks above the newest stored height, at most so many; `None` when the first of
    /// them is not here. The block of that height itself comes with them while it is here: the database compares it with its own.
    pub(super) fn after(&self, stored: Height, most: usize) -> Option<Vec<Arc<Unstored>>> {
        if stored < self.below {
            return None;
        }
        let blocks = self.blocks.iter().skip_while(|block| block.height() < stored).take(most);
        let (mut rows, mut bytes) = (0, 0);
        let fits = |(place, block): &(usize, &Arc<Unstored>)| {
            (rows, bytes) = (rows + block.rows, bytes + block.bytes);
            *place == 0 || rows <= TRANSACTION_ROWS && bytes <= TRANSACTION_BYTES
        };
        Some(blocks.enumerate().take_while(fits).map(|(_, block)| Arc::clone(block)).collect())
    }

    /// Whether one transaction takes no more than is here.
    pub(super) fn fills_a_transaction(&self) -> bool {
        self.rows >= TRANSACTION_ROWS || self.bytes >= TRANSACTION_BYTES
    }
}

/// The control loop's end of the queue.
#[derive(Clone, Debug)]
pub(crate) struct Queue(watch::Sender<Run>);

impl Queue {
    pub(super) fn new() -> (Self, Queued) {
        let (queue, seen) = watch::channel(Run::above(Height::ZERO));
        (Self(queue.clone()), Queued { queue, seen })
    }

    /// STORE-1: takes the next folded block, with what it changed.
    pub(crate) fn push(&self, folded: Folded) {
        let block = Unstored::from(folded);
        self.0.send_modify(|run| {
            run.push(block);
            run.shrink_to(QUEUE_BYTES);
        });
    }

    /// The loop goes on from a state that it did not fold: the next block is the one above this height.
    pub(crate) fn begin_above(&self, height: Height) {
        self.0.send_replace(Run::above(height));
    }
}

/// The store's end of the queue.
#[derive(Debug)]
pub(super) struct Queued {
    queue: watch::Sender<Run>,
    seen: watch::Receiver<Run>,
}

impl Queued {
    /// As [`Run::after`].
    pub(super) fn after(&mut self, stored: Height, most: usize) -> Option<Vec<Arc<Unstored>>> {
        self.seen.borrow_and_update().after(stored, most)
    }

    /// The queue has all blocks above this height.
    pub(super) fn below(&self) -> Height {
        self.seen.borrow().below
    }

    /// Makes room: these blocks are stored.
    pub(super) fn drop_through(&self, stored: Height) {
        self.queue.send_if_modified(|run| {
            run.drop_through(stored);
            // It is no news to whoever waits for blocks.
            false
        });
    }

    /// Waits for the loop to fold a block since the last look.
    pub(super) async fn changed(&mut self) {
        // This end has a sender of its own, so the channel is never closed.
        let _ = self.seen.changed().await;
    }
}
