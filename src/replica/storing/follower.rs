//! Replays the log from the journal while the store catches up.
//!
//! The replay uses a separate control cycle that endorses nothing. Only each block's changes are used, and
//! they equal those that the control loop computed. It starts from the journal's newest state at or below the
//! stored height.
//!
//! Invariant: it holds at most one batch of unfolded blocks and one transaction's worth of folded blocks.

use std::{collections::VecDeque, sync::Arc};
use tokio::sync::{mpsc, oneshot};

use super::queue::{BlockSequence, PendingBlock};
use crate::observability::recent_history::new_recorder;
use quorate_consensus::{ArchiveError, Block, CheckpointRecord};
use quorate_consensus_io::task::ConsensusRequest;
use quorate_cycle::{Cycle, CycleConfig, CycleOutput};
use quorate_explain::DecisionRecorder;
use quorate_knowledge::fold::RestoreError;
use quorate_store::StoreCheckpoint;
use quorate_types::Height;

/// The reason why the next block cannot be replayed from the journal.
#[derive(Debug, thiserror::Error)]
pub(super) enum FollowError {
    /// The consensus task has exited, so the replica is stopping.
    #[error("the consensus task has exited")]
    ConsensusGone,
    /// The next block was pruned from the journal, so the replay must restart from a checkpoint.
    #[error("the next block was pruned from the journal")]
    Pruned,
    #[error("the journal cannot be read")]
    Journal(#[source] ArchiveError),
    #[error("the journal's state at height {0} cannot be read")]
    State(Height, #[source] RestoreError),
}

impl From<ArchiveError> for FollowError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Pruned { .. } => Self::Pruned,
            ArchiveError::Journal(_) | ArchiveError::NotTheBlock(_) | ArchiveError::NotTheSnapshot(_) => {
                Self::Journal(error)
            }
        }
    }
}

/// A handle to the task that owns the journal. It holds a weak channel sender, so that it does not keep that
/// task alive: the task exits when all strong senders are dropped.
#[derive(Clone, Debug)]
pub(super) struct JournalHandle(pub(super) mpsc::WeakSender<ConsensusRequest>);

impl JournalHandle {
    /// Notifies the journal that only blocks above this height are still needed.
    pub(super) async fn retain_blocks_above(&self, stored: Height) {
        if let Some(journal) = self.0.upgrade() {
            // A failed send is harmless: if the task has exited, nothing prunes the journal.
            let _ = journal.send(ConsensusRequest::KeepAbove(stored)).await;
        }
    }

    async fn read_blocks_above(&self, above: Height) -> Result<VecDeque<Arc<Block>>, FollowError> {
        Ok(self.send_request(|answer| ConsensusRequest::Read { above, answer }).await??.into())
    }

    /// Sends a request to the consensus task, which owns the journal, and returns its reply. `request` builds
    /// the request from the channel for that reply.
    async fn send_request<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> ConsensusRequest,
    ) -> Result<T, FollowError> {
        let journal = self.0.upgrade().ok_or(FollowError::ConsensusGone)?;
        let (answer, answered) = oneshot::channel();
        journal.send(request(answer)).await.map_err(|_| FollowError::ConsensusGone)?;
        // A sender that is held while waiting would keep the consensus task's channel open at shutdown.
        drop(journal);
        answered.await.map_err(|_| FollowError::ConsensusGone)
    }
}

pub(super) struct JournalReplayer {
    cycle: Cycle,
    recorder: DecisionRecorder,
    journal: JournalHandle,
    /// Blocks read from the journal but not yet folded.
    read: VecDeque<Arc<Block>>,
    /// The height of the newest folded block.
    height: Height,
    folded: BlockSequence,
}

impl JournalReplayer {
    /// Starts replaying the journal early enough to include the first block above height `stored`.
    ///
    /// If the journal no longer has that block, the replay starts at the earliest available checkpoint, which
    /// is also returned. The heights up to that checkpoint are missing.
    pub(super) async fn start(
        config: &CycleConfig,
        journal: &JournalHandle,
        stored: Height,
    ) -> Result<(Self, Option<StoreCheckpoint>), FollowError> {
        let mut cycle = Cycle::new(config.clone()).expect("the control loop started with the same genesis");
        cycle.use_for_storing();
        let checkpoint_record = journal
            .send_request(|answer| ConsensusRequest::ReadBase { for_height: stored, answer })
            .await??;
        let mut height = Height::ZERO;
        let mut skip_to = None;
        if let Some(CheckpointRecord { checkpoint, snapshot }) = checkpoint_record {
            height = checkpoint.height();
            let bytes = snapshot.to_bytes();
            // Free the snapshot before it is decoded, because a state can be large.
            drop(snapshot);
            cycle.install(&bytes).map_err(|error| FollowError::State(height, error))?;
            let state = cycle.state();
            skip_to = (height > stored).then(|| StoreCheckpoint {
                height,
                block: checkpoint.checkpoint().block,
                state: checkpoint.checkpoint().state.root(),
                agreed_time: state.now().unwrap_or_default(),
                plans: state.newest_plans().cloned().collect(),
            });
        }

        let read = journal.read_blocks_above(height).await?;
        // Only blocks above both the checkpoint and the stored height will be stored.
        let folded = BlockSequence::with_base_height(height.max(stored));
        Ok((
            Self { recorder: new_recorder(&cycle), cycle, journal: journal.clone(), read, height, folded },
            skip_to,
        ))
    }

    /// Replays the journal up to the height `through`, or until one database transaction is full. Returns the
    /// blocks to store after the height `stored`, at most `max_blocks` of them. Returns `None` if the replay
    /// is already past the first of them, and must be restarted.
    pub(super) async fn batch_after(
        &mut self,
        stored: Height,
        through: Height,
        max_blocks: usize,
    ) -> Result<Option<Vec<Arc<PendingBlock>>>, FollowError> {
        self.folded.drop_through(stored);
        while self.height < through && !self.folded.fills_a_transaction() {
            let folded = match self.replay_next_block().await {
                Ok(Some(folded)) => folded,
                Ok(None) => break,
                // Store the folded blocks first. The next call will hit the error again.
                Err(_) if !self.folded.is_empty() => break,
                Err(error) => return Err(error),
            };
            // Blocks that are already stored are folded only to rebuild the state.
            if folded.height() > stored {
                self.folded.push(folded);
            } else if folded.height() == stored {
                // The reasons recorded so far were not stored, so the next block must record all of them.
                self.recorder.repeat_all_reasons();
            }
        }
        Ok(self.folded.batch_after(stored, max_blocks))
    }

    /// Folds the next committed block, and records its history. Returns `None` if there is no such block.
    async fn replay_next_block(&mut self) -> Result<Option<PendingBlock>, FollowError> {
        if self.read.is_empty() {
            self.read = self.journal.read_blocks_above(self.height).await?;
        }
        let Some(block) = self.read.pop_front() else { return Ok(None) };
        self.height = block.height();
        self.cycle.commit(&block);
        let outputs: Vec<_> = std::iter::from_fn(|| self.cycle.poll_output()).collect();
        let mut outputs = outputs.into_iter();
        while let Some(output) = outputs.next() {
            if let CycleOutput::Folded(folded) = output {
                // The results of the control cycles that the block triggered follow its changes.
                let later_outputs = outputs.as_slice();
                let results = Vec::from_iter(later_outputs.iter().filter_map(CycleOutput::as_result));
                let record = self.recorder.record_block(&self.cycle, &folded, &results);
                return Ok(Some(PendingBlock::new(folded, record)));
            }
        }
        Ok(None)
    }
}
