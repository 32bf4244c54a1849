//! The log folded once more, from the journal, while the store catches up.
//!
//! It is a control cycle that endorses nothing: only what blocks change is taken from it, and that is what the control loop made of
//! them. It begins with the newest state that the journal has at or below what is stored. Invariant: it holds at most one piece
//! of the log that is not folded yet, and what one transaction takes of what is.

use std::{collections::VecDeque, sync::Arc};
use tokio::sync::{mpsc, oneshot};

use super::queue::{Run, Unstored};
use quorate_consensus::{ArchiveError, Base, Block};
use quorate_consensus_io::task::ConsensusRequest;
use quorate_cycle::{Cycle, CycleConfig, Folded, Output, Withheld};
use quorate_knowledge::fold::RestoreError;
use quorate_store::StoreBase;
use quorate_types::Height;

/// Why there is no next block.
#[derive(Debug, thiserror::Error)]
pub(super) enum FollowError {
    /// Consensus ends, and with it the replica.
    #[error("consensus is gone")]
    ConsensusGone,
    /// The journal holds the next block no more: the log must be taken up anew.
    #[error("the journal begins above the next block")]
    Pruned,
    /// The journal's disk is at fault.
    #[error("the journal cannot be read")]
    Journal(#[source] ArchiveError),
    /// A state of the journal cannot be read.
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

/// The journal's owner. It ends when nobody can ask anything of it, and following alone shall not keep it.
#[derive(Clone, Debug)]
pub(super) struct Journal(pub(super) mpsc::WeakSender<ConsensusRequest>);

impl Journal {
    /// Tells it that only blocks above this height are still needed.
    pub(super) async fn keep_above(&self, stored: Height) {
        if let Some(journal) = self.0.upgrade() {
            // Without its owner the journal is not pruned either.
            let _ = journal.send(ConsensusRequest::KeepAbove(stored)).await;
        }
    }

    async fn read_above(&self, above: Height) -> Result<VecDeque<Arc<Block>>, FollowError> {
        Ok(self.ask(|answer| ConsensusRequest::Read { above, answer }).await??.into())
    }

    async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> ConsensusRequest,
    ) -> Result<T, FollowError> {
        let journal = self.0.upgrade().ok_or(FollowError::ConsensusGone)?;
        let (answer, answered) = oneshot::channel();
        journal.send(request(answer)).await.map_err(|_| FollowError::ConsensusGone)?;
        drop(journal);
        answered.await.map_err(|_| FollowError::ConsensusGone)
    }
}

pub(super) struct Follower {
    cycle: Cycle,
    journal: Journal,
    /// Blocks that are not folded yet.
    read: VecDeque<Arc<Block>>,
    /// The height of the newest folded block.
    height: Height,
    folded: Run,
}

impl Follower {
    /// Takes the log up, so that the block above a stored height can be reached, or the lowest above it that the journal still
    /// leads to: then it gives the state below that block, and the heights up to there are missing.
    pub(super) async fn begin(
        config: &CycleConfig,
        journal: &Journal,
        stored: Height,
    ) -> Result<(Self, Option<StoreBase>), FollowError> {
        let mut cycle = Cycle::new(config.clone()).expect("the control loop began with the same genesis");
        cycle.withhold(Withheld::Everything);
        let base = journal.ask(|answer| ConsensusRequest::ReadBase { for_height: stored, answer }).await??;
        let (mut height, mut missing) = (Height::ZERO, None);
        if let Some(Base { checkpoint, snapshot }) = base {
            height = checkpoint.height();
            cycle.install(&snapshot.to_bytes()).map_err(|error| FollowError::State(height, error))?;
            let state = cycle.state();
            missing = (height > stored).then(|| StoreBase {
                height,
                block: checkpoint.checkpoint().block,
                state: checkpoint.checkpoint().state.root(),
                agreed_time: state.now().unwrap_or_default(),
                plans: state.newest_plans().cloned().collect(),
            });
        }
        let read = journal.read_above(height).await?;
        let folded = Run::above(height.max(stored));
        Ok((Self { cycle, journal: journal.clone(), read, height, folded }, missing))
    }

    /// As [`Run::after`], of the blocks up to a height, which it folds for this.
    pub(super) async fn after(
        &mut self,
        stored: Height,
        through: Height,
        most: usize,
    ) -> Result<Option<Vec<Arc<Unstored>>>, FollowError> {
        self.folded.drop_through(stored);
        while self.height < through && !self.folded.fills_a_transaction() {
            let folded = match self.next().await {
                Ok(Some(folded)) => folded,
                Ok(None) => break,
                // What is folded is stored first; the next call meets the error again.
                Err(_) if !self.folded.is_empty() => break,
                Err(error) => return Err(error),
            };
            // Those below only lead to the state that the others need.
            if folded.block.height() > stored {
                self.folded.push(folded.into());
            }
        }
        Ok(self.folded.after(stored, most))
    }

    /// Folds the next committed block; `None` when there is none.
    async fn next(&mut self) -> Result<Option<Folded>, FollowError> {
        if self.read.is_empty() {
            self.read = self.journal.read_above(self.height).await?;
        }
        let Some(block) = self.read.pop_front() else { return Ok(None) };
        self.height = block.height();
        self.cycle.commit(&block);
        let mut folded = None;
        while let Some(output) = self.cycle.poll_output() {
            match output {
                Output::Folded(of_block) => folded = Some(of_block),
                Output::Decided(_)
                | Output::Seal(_)
                | Output::Endorse(_)
                | Output::Submit(_)
                | Output::PlanCertified(_)
                | Output::AdviceCertified { .. }
                | Output::HeadCertified(_)
                | Output::Alarm(_) => {}
            }
        }
        Ok(folded)
    }
}
