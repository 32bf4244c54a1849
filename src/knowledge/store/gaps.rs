//! Advances a database to a checkpoint. It stores the current plans and records the skipped heights as a gap.
//!
//! It replays no blocks. Invariant: every height that is neither stored nor in a gap is above the applied
//! height.

use sqlx::{Connection as _, PgConnection};
use std::sync::Arc;

use crate::{
    applied_height::{APPLY_TIMEOUT, LogGap, NewestStoredBlock, lock_applied_height, update_applied_height},
    apply::ApplyOutcome,
    connect::StoreWriter,
    error::{ApplyError, StatementError},
    plans::{PlanRows, has_plan},
    values::{ChangePosition, to_bigint_checked, to_timestamp_ms},
};
use quorate_documents::{certified::Certified, plan::Plan};
use quorate_types::{Digest, Height, UnixMillis, View};

const LOG_TARGET: &str = "quorate::knowledge::store::gaps";

/// The checkpoint data from which a database continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreCheckpoint {
    pub height: Height,
    pub block: Digest,
    /// The root hash of the state at the checkpoint, which a quorum has signed.
    pub state: Digest,
    pub agreed_time: UnixMillis,
    /// The newest logged plan of each target that has one.
    pub plans: Vec<Arc<Certified<Plan>>>,
}

impl StoreWriter {
    /// Advances the database to a checkpoint above the applied height, in one transaction. The heights in
    /// between remain missing.
    #[tracing::instrument(
        target = LOG_TARGET,
        name = "begin at a checkpoint", skip_all, fields(height = %base.height)
    )]
    pub async fn skip_to_checkpoint(
        &mut self,
        base: &StoreCheckpoint,
        signed: View,
    ) -> Result<ApplyOutcome, ApplyError> {
        tokio::time::timeout(APPLY_TIMEOUT, self.skip_without_timeout(base, signed))
            .await
            .unwrap_or(Err(ApplyError::TimedOut(APPLY_TIMEOUT)))
    }

    /// Records the gap up to the checkpoint, stores the checkpoint's plans, and advances the applied height.
    /// `signed` is the newest view in which this replica has signed a message. Does nothing if the database
    /// has already reached the checkpoint.
    async fn skip_without_timeout(
        &mut self,
        checkpoint: &StoreCheckpoint,
        signed: View,
    ) -> Result<ApplyOutcome, ApplyError> {
        let applied = self.applied_height_with_signed_view(signed);
        let mut transaction = self
            .connection
            .begin()
            .await
            .map_err(StatementError::error_mapper_for_table("applied_height"))?;
        let stored = lock_applied_height(&mut transaction, self.generation).await?;
        if checkpoint.height <= stored.height {
            return Ok(ApplyOutcome::AlreadyApplied);
        }
        let gap = LogGap { first: stored.height.next(), last: checkpoint.height };
        insert_gap(&mut transaction, gap.first, checkpoint).await?;
        let height = to_bigint_checked("log_gaps", "last_height", checkpoint.height.number())?;
        let position =
            ChangePosition { height, ordinal: 0, agreed_time: checkpoint.agreed_time, window: self.window };

        // A target's newest plan may be from before the gap, and so already stored.
        let mut rows = PlanRows::default();
        for plan in &checkpoint.plans {
            if !has_plan(&mut transaction, plan.digest()).await? {
                rows.plans.push((position, plan));
            }
        }
        rows.insert(&mut transaction, height).await?;
        let newest = NewestStoredBlock {
            height: checkpoint.height,
            digest: checkpoint.block,
            agreed_time: checkpoint.agreed_time,
        };
        let applied = applied.with_newest_block(newest);
        update_applied_height(&mut transaction, &applied).await?;
        transaction.commit().await.map_err(StatementError::error_mapper_for_table("applied_height"))?;
        self.applied = applied;
        self.gap = Some(gap);
        Ok(ApplyOutcome::Applied)
    }
}

async fn insert_gap(
    connection: &mut PgConnection,
    first: Height,
    checkpoint: &StoreCheckpoint,
) -> Result<(), ApplyError> {
    sqlx::query!(
        "INSERT INTO log_gaps (first_height, last_height, block, state, agreed_time)
         VALUES ($1, $2, $3, $4, from_unix_ms($5))",
        to_bigint_checked("log_gaps", "first_height", first.number())?,
        to_bigint_checked("log_gaps", "last_height", checkpoint.height.number())?,
        checkpoint.block.as_bytes().as_slice(),
        checkpoint.state.as_bytes().as_slice(),
        to_timestamp_ms(checkpoint.agreed_time),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("log_gaps"))?;
    Ok(())
}
