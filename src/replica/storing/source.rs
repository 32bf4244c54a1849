//! Which blocks are stored next: from the queue, or from a journal while the store catches up, and how many (STORE-2 to STORE-7).
//!
//! It knows nothing of Postgres but the height that it is told. Invariant: a fold of its own exists only while the queue
//! begins above the next height.

use std::sync::Arc;
use tokio::sync::mpsc;

use super::{
    follower::{FollowError, Follower, Journal},
    queue::{Queued, Unstored},
};
use quorate_consensus_io::task::ConsensusRequest;
use quorate_cycle::CycleConfig;
use quorate_store::StoreBase;
use quorate_types::Height;

const LOG_TARGET: &str = "quorate::replica::storing::source";

/// What comes above a stored height.
#[derive(Debug)]
pub(super) enum Next {
    /// These blocks; none when all that is committed is stored.
    Blocks(Vec<Arc<Unstored>>),
    /// Nothing up to this checkpoint, from which the journal goes on.
    Missing(StoreBase),
}

/// The epoch before, as far as this replica's journal has it.
#[derive(Debug)]
pub(crate) struct Former {
    /// This replica's part in it.
    pub(crate) config: CycleConfig,
    /// Its last height.
    pub(crate) last: Height,
    /// Who reads its journal.
    pub(crate) journal: mpsc::Sender<ConsensusRequest>,
}

pub(super) struct Source {
    queue: Queued,
    /// None once the database has all that there is of it.
    former: Option<Former>,
    journal: Journal,
    config: CycleConfig,
    follower: Option<Follower>,
    /// How many blocks the next transaction takes at most (STORE-6).
    most: usize,
}

impl Source {
    pub(super) const fn new(
        queue: Queued,
        journal: mpsc::WeakSender<ConsensusRequest>,
        config: CycleConfig,
        former: Option<Former>,
    ) -> Self {
        Self { queue, former, journal: Journal(journal), config, follower: None, most: usize::MAX }
    }

    /// What one transaction takes above the newest stored height.
    pub(super) async fn next(&mut self, stored: Height) -> Result<Next, FollowError> {
        // STORE-7
        if self.former.as_ref().is_some_and(|former| stored < former.last) {
            match self.catch_up(stored).await {
                Ok(Next::Blocks(blocks)) if blocks.is_empty() => {}
                Ok(next) => return Ok(next),
                Err(error) => tracing::warn!(
                    target: LOG_TARGET, %error, "the epoch before is not stored to its end"
                ),
            }
        }
        if self.former.take().is_some() {
            self.follower = None;
        }
        // STORE-2
        if let Some(blocks) = self.queue.after(stored, self.most) {
            if self.follower.take().is_some() {
                tracing::info!(target: LOG_TARGET, %stored, "the store has caught up with the control loop");
            }
            return Ok(Next::Blocks(blocks));
        }
        self.catch_up(stored).await
    }

    /// STORE-3, from the journal of the epoch that the next block is of.
    async fn catch_up(&mut self, stored: Height) -> Result<Next, FollowError> {
        let most = self.most;
        let (config, journal, through) = match &self.former {
            Some(Former { config, last, journal }) => (config, Journal(journal.downgrade()), *last),
            None => (&self.config, self.journal.clone(), self.queue.below()),
        };
        if let Some(follower) = &mut self.follower {
            match follower.after(stored, through, most).await {
                Ok(Some(blocks)) => return Ok(Next::Blocks(blocks)),
                // Postgres holds less than before, or the journal has moved on.
                Ok(None) | Err(FollowError::Pruned) => {}
                Err(error) => return Err(error),
            }
        }
        tracing::info!(target: LOG_TARGET, %stored, "the store catches up from the journal");
        let (follower, missing) = Follower::begin(config, &journal, stored).await?;
        let follower = self.follower.insert(follower);
        match missing {
            Some(base) => Ok(Next::Missing(base)),
            None => Ok(Next::Blocks(follower.after(stored, through, most).await?.unwrap_or_default())),
        }
    }

    /// A transaction has stored the blocks up to this height (STORE-6).
    pub(super) fn stored(&mut self, height: Height) {
        self.most = self.most.saturating_mul(2);
        self.queue.drop_through(height);
    }

    /// Something failed, maybe because of what the transaction took (STORE-6).
    pub(super) const fn failed(&mut self) {
        self.most = 1;
    }

    /// Waits for the next block that the control loop folds.
    pub(super) async fn changed(&mut self) {
        self.queue.changed().await;
    }

    /// Tells the journal's owner that only blocks above this height are still needed.
    pub(super) async fn keep_above(&self, stored: Height) {
        self.journal.keep_above(stored).await;
    }
}
