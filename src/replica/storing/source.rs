//! Selects the blocks to store next, from the queue or, during catch-up, from a journal (STORE-2 to STORE-7).
//!
//! This module does not access Postgres. The caller passes in the stored height. Invariant: a journal replay
//! exists only while the queue starts above the next height to store.

use std::sync::Arc;
use tokio::sync::mpsc;

use super::{
    follower::{FollowError, JournalHandle, JournalReplayer},
    queue::{BlockQueueReceiver, CATCH_UP_QUEUE_BYTES, MAX_QUEUE_BYTES, PendingBlock},
};
use quorate_consensus_io::task::ConsensusRequest;
use quorate_cycle::CycleConfig;
use quorate_store::StoreCheckpoint;
use quorate_types::Height;

const LOG_TARGET: &str = "quorate::replica::storing::source";

/// The data to store next, above a given stored height.
#[derive(Debug)]
pub(super) enum NextBatch {
    /// The blocks to store. Empty if all committed blocks are stored.
    Blocks(Vec<Arc<PendingBlock>>),
    /// The blocks up to this checkpoint are no longer available. The journal holds only the blocks after the
    /// checkpoint.
    Missing(StoreCheckpoint),
}

/// Access to the previous epoch's blocks in this replica's journal.
#[derive(Debug)]
pub(crate) struct PreviousEpoch {
    /// This replica's control cycle configuration in the previous epoch.
    pub(crate) config: CycleConfig,
    /// The last height of the previous epoch.
    pub(crate) last: Height,
    /// The channel to the task that reads the previous epoch's journal.
    pub(crate) journal: mpsc::Sender<ConsensusRequest>,
}

pub(super) struct BlockSource {
    queue: BlockQueueReceiver,
    /// The previous epoch, or `None` once its journal has failed to provide a block.
    previous_epoch: Option<PreviousEpoch>,
    reads_previous_epoch: bool,
    journal: JournalHandle,
    config: CycleConfig,
    replayer: Option<JournalReplayer>,
    /// The maximum number of blocks in the next transaction (STORE-6).
    max_blocks: usize,
}

impl BlockSource {
    pub(super) const fn new(
        queue: BlockQueueReceiver,
        journal: mpsc::WeakSender<ConsensusRequest>,
        config: CycleConfig,
        previous_epoch: Option<PreviousEpoch>,
    ) -> Self {
        Self {
            queue,
            previous_epoch,
            journal: JournalHandle(journal),
            config,
            reads_previous_epoch: false,
            replayer: None,
            max_blocks: usize::MAX,
        }
    }

    /// Returns the blocks for the next transaction, which follow the height `stored`, or the checkpoint to
    /// skip to if they are gone. They come from the first of these that has them: the previous epoch's
    /// journal, the queue in memory, or a replay of this epoch's journal.
    pub(super) async fn next(&mut self, stored: Height) -> Result<NextBatch, FollowError> {
        // STORE-7: the previous epoch's remaining blocks come first, from its own journal.
        self.select_journal(stored);
        if self.reads_previous_epoch {
            match self.catch_up(stored).await {
                Ok(NextBatch::Blocks(blocks)) if blocks.is_empty() => {}
                Ok(next) => return Ok(next),
                Err(error) => tracing::warn!(
                    target: LOG_TARGET, %error, "cannot store the remaining blocks of the previous epoch"
                ),
            }
            // That journal has no more blocks or has failed, so continue with the current epoch.
            self.previous_epoch = None;
            self.select_journal(stored);
        }
        // STORE-2: the queue has the next block, unless the store has fallen behind it.
        if let Some(blocks) = self.queue.batch_after(stored, self.max_blocks) {
            if self.replayer.take().is_some() {
                tracing::info!(target: LOG_TARGET, %stored, "the database has caught up with the committed blocks");
            }
            self.queue.set_capacity(MAX_QUEUE_BYTES);
            return Ok(NextBatch::Blocks(blocks));
        }
        // STORE-8: the replay needs the queue's memory for a second replicated state.
        self.queue.set_capacity(CATCH_UP_QUEUE_BYTES);
        self.catch_up(stored).await
    }

    /// Chooses the journal that has the next block. A restore can take the database back into the previous epoch.
    fn select_journal(&mut self, stored: Height) {
        let reads_previous_epoch =
            self.previous_epoch.as_ref().is_some_and(|previous_epoch| stored < previous_epoch.last);
        if self.reads_previous_epoch != reads_previous_epoch {
            self.reads_previous_epoch = reads_previous_epoch;
            self.replayer = None;
        }
    }

    /// Returns the next blocks to store above the height `stored`, by replaying the journal of the epoch that
    /// contains them (STORE-3). If the journal no longer has them, returns the checkpoint to skip to instead.
    async fn catch_up(&mut self, stored: Height) -> Result<NextBatch, FollowError> {
        let max_blocks = self.max_blocks;
        // The replay ends at the previous epoch's last block, or where the queue in memory starts.
        let (config, journal, through) = match &self.previous_epoch {
            Some(PreviousEpoch { config, last, journal }) if self.reads_previous_epoch => {
                (config, JournalHandle(journal.downgrade()), *last)
            }
            Some(_) | None => (&self.config, self.journal.clone(), self.queue.base_height()),
        };
        if let Some(replayer) = &mut self.replayer {
            match replayer.batch_after(stored, through, max_blocks).await {
                Ok(Some(blocks)) => return Ok(NextBatch::Blocks(blocks)),
                // Restart the replay: Postgres holds fewer blocks than before, or the journal was pruned.
                Ok(None) | Err(FollowError::Pruned) => {}
                Err(error) => return Err(error),
            }
        }
        // Free the old replay's state before building another.
        self.replayer = None;
        tracing::info!(target: LOG_TARGET, %stored, "the database is behind; storing the missing blocks from the journal");
        let (replayer, skip_to) = JournalReplayer::start(config, &journal, stored).await?;
        let replayer = self.replayer.insert(replayer);
        // If the journal no longer has the next block, the database must first skip to a checkpoint.
        match skip_to {
            Some(checkpoint) => Ok(NextBatch::Missing(checkpoint)),
            None => Ok(NextBatch::Blocks(
                replayer.batch_after(stored, through, max_blocks).await?.unwrap_or_default(),
            )),
        }
    }

    /// Records that blocks up to `height` were stored, and doubles the batch limit (STORE-6).
    pub(super) fn record_stored(&mut self, height: Height) {
        self.max_blocks = self.max_blocks.saturating_mul(2);
        self.queue.drop_through(height);
    }

    /// Resets the batch limit to one block, in case the batch caused the failure (STORE-6).
    pub(super) const fn record_failure(&mut self) {
        self.max_blocks = 1;
    }

    /// Waits for the next block that the control loop folds.
    pub(super) async fn wait_for_block(&mut self) {
        self.queue.wait_for_block().await;
    }

    /// Notifies the journal that only blocks above this height are still needed.
    pub(super) async fn retain_blocks_above(&self, stored: Height) {
        self.journal.retain_blocks_above(stored).await;
    }
}
