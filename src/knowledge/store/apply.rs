//! Stores consecutive blocks in one transaction, exactly once.
//!
//! The transaction first locks the `applied_height` row. This serializes two attempts to store the same
//! height, and the second finds nothing left to do. Invariant: a reader sees all rows up to the applied
//! height, and none above it.

use sqlx::{Connection as _, PgConnection};
use std::sync::Arc;

use crate::{
    applied_height::{APPLY_TIMEOUT, NewestStoredBlock, lock_applied_height, update_applied_height},
    connect::StoreWriter,
    decisions::{self, RefusalRows},
    error::{ApplyError, StatementError},
    history,
    plans::{EffectRow, PlanRows, ReceiptRow},
    values::{ChangePosition, RowDecoder, to_bigint_checked},
    windows::{self, FindingRows},
};
use quorate_explain::BlockRecord;
use quorate_knowledge::log::change::FoldChange;
use quorate_types::{Digest, Height, Millis, ReplicaIndex, UnixMillis, View};

const LOG_TARGET: &str = "quorate::knowledge::store::apply";

/// The consensus metadata of a committed block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockHeader {
    /// The block's height. The first block has height 1.
    pub height: Height,
    pub view: View,
    pub digest: Digest,
    pub parent: Digest,
    pub proposer: ReplicaIndex,
    pub commands: u64,
}

/// A committed block together with the state changes that it caused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedBlock {
    /// The block's consensus metadata.
    pub header: BlockHeader,
    /// The changes caused by the block's commands, in order.
    pub changes: Vec<FoldChange>,
    /// The encoded evidence bundles of the plans derived at this block.
    pub bundles: Vec<Arc<[u8]>>,
}

/// The result of successfully applying a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// The block was stored by this call.
    Applied,
    /// The block was already stored, so nothing changed.
    AlreadyApplied,
}

impl StoreWriter {
    /// Stores one block. See [`Self::apply_all`].
    pub async fn apply(&mut self, block: &AppliedBlock, signed: View) -> Result<ApplyOutcome, ApplyError> {
        self.apply_all(&[block], signed).await
    }

    /// Stores the changes of consecutive blocks in one transaction, skipping blocks that are already stored.
    ///
    /// `signed` is the highest view in which this replica has durably signed anything. If the journal later
    /// shows a lower view, it has lost data.
    ///
    /// # Errors
    /// Returns an [`ApplyError`], in which case nothing is stored. Use [`ApplyError::failure_kind`] to decide
    /// whether to retry the same blocks on a new connection.
    pub async fn apply_all(
        &mut self,
        blocks: &[&AppliedBlock],
        signed: View,
    ) -> Result<ApplyOutcome, ApplyError> {
        self.apply_with_records(blocks, &[], signed).await
    }

    /// Stores blocks like [`Self::apply_all`], together with their history. `records` has one element for each
    /// block, or is empty if no history was recorded.
    #[tracing::instrument(
        target = LOG_TARGET,
        name = "store blocks", skip_all, fields(blocks = blocks.len())
    )]
    pub async fn apply_with_records(
        &mut self,
        blocks: &[&AppliedBlock],
        records: &[&BlockRecord],
        signed: View,
    ) -> Result<ApplyOutcome, ApplyError> {
        tokio::time::timeout(APPLY_TIMEOUT, self.apply_without_timeout(blocks, records, signed))
            .await
            .unwrap_or(Err(ApplyError::TimedOut(APPLY_TIMEOUT)))
    }

    /// Stores the blocks that are new in one transaction, with their changes and history `records`, and
    /// advances the applied height. `signed` is the newest view in which this replica has signed a message.
    async fn apply_without_timeout(
        &mut self,
        blocks: &[&AppliedBlock],
        records: &[&BlockRecord],
        signed: View,
    ) -> Result<ApplyOutcome, ApplyError> {
        let applied = self.applied_height_with_signed_view(signed);
        let mut transaction = self
            .connection
            .begin()
            .await
            .map_err(StatementError::error_mapper_for_table("applied_height"))?;
        let mut newest = lock_applied_height(&mut transaction, self.generation).await?;

        // Skip the blocks that are already stored, and check that the others continue the stored log.
        let mut new_blocks = Vec::with_capacity(blocks.len());
        for block in blocks {
            if is_next_block(&mut transaction, &newest, &block.header).await? {
                let BlockHeader { height, digest, .. } = block.header;
                // `newest.digest` is the parent that the next block must name. After an epoch's last block,
                // that is the next epoch's genesis block.
                newest.digest = match self.begins {
                    Some((epoch_start, genesis_digest)) if epoch_start == height => genesis_digest,
                    Some(_) | None => digest,
                };
                newest.height = height;
                new_blocks.push(*block);
            }
        }
        if new_blocks.is_empty() {
            return Ok(ApplyOutcome::AlreadyApplied);
        }

        insert_headers(&mut transaction, &new_blocks).await?;
        let heights = new_blocks[0].header.height..=newest.height;
        let mut block_times = Vec::with_capacity(new_blocks.len());
        for block in new_blocks {
            newest.agreed_time = insert_changes(
                &mut transaction,
                block,
                newest.agreed_time,
                self.window,
                self.budget.may_pack,
            )
            .await?;
            for bundle in &block.bundles {
                decisions::insert_bundle(&mut transaction, block.header.height, bundle).await?;
            }
            block_times.push(newest.agreed_time);
        }

        // `records` has one element for each block, or is empty.
        let has_history = records.len() == blocks.len();
        if has_history {
            history::start_or_extend_period(&mut transaction, heights, block_times[0]..=newest.agreed_time)
                .await?;
            // The blocks that were already stored come first.
            let already_stored = records.len() - block_times.len();
            for (record, time) in records[already_stored..].iter().zip(block_times) {
                history::insert_record(&mut transaction, record, time).await?;
            }
        }

        let applied = applied.with_newest_block(newest);
        update_applied_height(&mut transaction, &applied).await?;
        transaction.commit().await.map_err(StatementError::error_mapper_for_table("applied_height"))?;
        self.applied = applied;
        // An evidence bundle leaves a buffer of several megabytes.
        self.connection.shrink_buffers();
        Ok(ApplyOutcome::Applied)
    }
}

/// Returns `true` if the block directly follows the newest stored block, and `false` if its height is already
/// stored. Fails if it skips a height, or if it or its parent differs from the stored block.
async fn is_next_block(
    connection: &mut PgConnection,
    newest: &NewestStoredBlock,
    header: &BlockHeader,
) -> Result<bool, ApplyError> {
    let BlockHeader { height, digest, parent, .. } = *header;
    let diverged = |height, stored, got| Err(ApplyError::Diverged { what: "the block", height, stored, got });
    let is_already_stored = Height::ZERO < height && height <= newest.height;
    if is_already_stored {
        let stored = if height == newest.height {
            Some(newest.digest)
        } else {
            read_digest(connection, height).await?
        };
        return match stored {
            Some(stored) if stored != digest => diverged(height, stored, digest),
            // The block equals the stored one, or its height has no row because it is in a gap or has expired.
            Some(_) | None => Ok(false),
        };
    }
    if height != newest.height.next() {
        return Err(ApplyError::OutOfOrder { expected: newest.height.next(), got: height });
    }
    let is_database_empty = newest.height == Height::ZERO;
    if !is_database_empty && parent != newest.digest {
        return diverged(newest.height, newest.digest, parent);
    }
    Ok(true)
}

async fn read_digest(connection: &mut PgConnection, height: Height) -> Result<Option<Digest>, ApplyError> {
    let height = to_bigint_checked("block_headers", "height", height.number())?;
    let stored = sqlx::query_scalar!("SELECT digest FROM block_headers WHERE height = $1", height)
        .fetch_optional(connection)
        .await
        .map_err(StatementError::error_mapper_for_table("block_headers"))?;
    let row = RowDecoder::new("block_headers", height);
    Ok(stored.map(|stored| row.decode_digest("digest", &stored)).transpose()?)
}

async fn insert_headers(connection: &mut PgConnection, blocks: &[&AppliedBlock]) -> Result<(), ApplyError> {
    let headers = || blocks.iter().map(|block| &block.header);
    let counters = |column, field: fn(&BlockHeader) -> u64| {
        headers()
            .map(|header| to_bigint_checked("block_headers", column, field(header)))
            .collect::<Result<Vec<_>, _>>()
    };
    let digests: Vec<_> = headers().map(|header| header.digest.as_bytes().to_vec()).collect();
    let parents: Vec<_> = headers().map(|header| header.parent.as_bytes().to_vec()).collect();
    let proposers: Vec<_> = headers().map(|header| i32::from(header.proposer.as_u16())).collect();
    sqlx::query!(
        "INSERT INTO block_headers (height, view, digest, parent, proposer, commands)
         SELECT height, view, digest, parent, proposer, commands
         FROM UNNEST($1::bigint[], $2::bigint[], $3::bytea[], $4::bytea[], $5::integer[], $6::bigint[])
             AS b (height, view, digest, parent, proposer, commands)",
        &counters("height", |header| header.height.number())?,
        &counters("view", |header| header.view.number())?,
        &digests,
        &parents,
        &proposers,
        &counters("commands", |header| header.commands)?,
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("block_headers"))?;
    Ok(())
}

/// Stores every change in the block, and returns the agreed time after the last one. `agreed_time` is that
/// from before the block, and `window` is the length of a window. `may_pack` allows large windows to be
/// stored as arrays.
async fn insert_changes(
    connection: &mut PgConnection,
    block: &AppliedBlock,
    agreed_time: UnixMillis,
    window: Millis,
    may_pack: bool,
) -> Result<UnixMillis, ApplyError> {
    let height = to_bigint_checked("block_headers", "height", block.header.height.number())?;
    // Changes that can be numerous are collected here, and inserted in batches at the end.
    let mut findings = FindingRows::default();
    let mut rows = PlanRows::default();
    let mut refusals = RefusalRows::default();
    let mut position = ChangePosition { height, ordinal: 0, agreed_time, window };
    for (change, ordinal) in block.changes.iter().zip(0..) {
        position.ordinal = ordinal;
        match change {
            FoldChange::TimeMoved(time) => position.agreed_time = *time,
            FoldChange::WindowClosed(closed) => {
                windows::insert_window(connection, position, closed, may_pack).await?;
            }
            FoldChange::Gap { first, last, cycle } => {
                windows::insert_gap(connection, position, *first, *last, *cycle).await?;
            }
            FoldChange::Found { cycle, finding } => findings.push(position, *cycle, finding)?,
            FoldChange::PlanLogged(certified) => rows.plans.push((position, certified)),
            FoldChange::HeadDerived(head) => decisions::insert_head(connection, position, head).await?,
            FoldChange::ReceiptLogged { receipt, envelope, turn } => {
                rows.receipts.push(ReceiptRow { position, receipt, envelope, order: *turn });
            }
            FoldChange::EffectSettled { target: _, seq: _, plan, effect } => {
                rows.effects.push(EffectRow { plan: *plan, effect: *effect, at: position.agreed_time });
            }
            FoldChange::AdviceScored { policy, target, advice, regret } => {
                decisions::insert_shadow_plan_outcome(connection, position, policy, target, advice, *regret)
                    .await?;
            }
            FoldChange::PlanRefused { plan, why } => refusals.push_plan(position, *plan, why),
            FoldChange::ReceiptRefused { target, why } => {
                refusals.push_receipt(position, target.as_ref(), why);
            }
            FoldChange::ReportRefused { replica, why } => refusals.push_report(position, *replica, *why),
            FoldChange::OperatorRequestLogged { request, heads: _ } => {
                decisions::insert_operator_request(connection, position, request).await?;
            }
            FoldChange::PoliciesChanged(change) => {
                // A change that affects only targets needs no row here, because it is stored in full with its
                // request.
                let (old_digest, new_digest) = change.digests;
                if change.targets.is_empty() || old_digest != new_digest {
                    decisions::insert_policy_change(connection, position, change).await?;
                }
            }
            FoldChange::OperatorRequestRefused { request: _, why } => {
                refusals.push_operator_request(position, why);
            }
            FoldChange::EvidenceLogged(evidence) => {
                decisions::insert_evidence(connection, position, evidence).await?;
            }
            FoldChange::EvidenceRefused { offender, why } => refusals.push_evidence(position, *offender, why),
            FoldChange::Conduct(fact) => decisions::insert_conduct_event(connection, position, fact).await?,
            FoldChange::EpochEnded(next) => decisions::insert_epoch(connection, position, next).await?,
            FoldChange::RootRefused(why) => refusals.push_root(position, why),
            FoldChange::Target { target, fact } => {
                decisions::insert_observed_state(connection, position, target, fact).await?;
            }
            FoldChange::Malformed => refusals.push_malformed(position),
        }
    }
    rows.insert(connection, height).await?;
    findings.insert(connection, height).await?;
    refusals.insert(connection, height).await?;
    Ok(position.agreed_time)
}
