//! Blocks that follow each other, one transaction, exactly once.
//!
//! The transaction first locks the row that says how far the log is applied, so that two attempts at one
//! height come one after the other and the second sees that there is nothing left to do. Invariant: whoever reads finds
//! all rows of the heights up to that one, and none of any above.

use sqlx::{Connection as _, PgConnection};
use std::sync::Arc;

use crate::{
    applied::{APPLY_TIMEOUT, Newest, lock_applied_height, move_applied_height},
    connect::Writer,
    decisions::{self, Refusals},
    error::{ApplyError, StatementError},
    values::{Place, Row, counter},
    windows::{self, Findings},
};
use quorate_knowledge::log::change::Change;
use quorate_types::{Digest, Height, Millis, ReplicaIndex, UnixMillis, View};

const LOG_TARGET: &str = "quorate::knowledge::store::apply";

/// What consensus says of a committed block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockHeader {
    /// Its height; the first block has height 1.
    pub height: Height,
    /// The view it was proposed in.
    pub view: View,
    /// Its digest.
    pub digest: Digest,
    /// The digest of the block below.
    pub parent: Digest,
    /// Who proposed it.
    pub proposer: ReplicaIndex,
    /// How many commands it carries.
    pub commands: u64,
}

/// A committed block with what the fold made of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedBlock {
    /// What consensus says of it.
    pub header: BlockHeader,
    /// What its commands changed, in order.
    pub changes: Vec<Change>,
    /// What plans that were derived at it name as their evidence, as bytes.
    pub bundles: Vec<Arc<[u8]>>,
}

/// What became of a block that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// It is stored now.
    Applied,
    /// It was stored before; nothing changed.
    AlreadyApplied,
}

impl Writer {
    /// Stores one block, as [`Self::apply_all`] does.
    ///
    /// # Errors
    /// As [`Self::apply_all`].
    pub async fn apply(&mut self, block: &AppliedBlock, signed: View) -> Result<ApplyOutcome, ApplyError> {
        self.apply_all(&[block], signed).await
    }

    /// Stores what blocks changed in one transaction, but for those that are stored already. Each comes right after the one below it.
    ///
    /// `signed` is the newest view in which this replica durably signed anything: a journal that is shown
    /// later and holds less was lost.
    ///
    /// # Errors
    /// [`ApplyError`]: nothing is stored then. Its [`trouble`](ApplyError::trouble) says whether the same blocks may be stored
    /// later, over another connection.
    #[tracing::instrument(
        target = LOG_TARGET,
        name = "store blocks", skip_all, fields(blocks = blocks.len())
    )]
    pub async fn apply_all(
        &mut self,
        blocks: &[&AppliedBlock],
        signed: View,
    ) -> Result<ApplyOutcome, ApplyError> {
        tokio::time::timeout(APPLY_TIMEOUT, self.apply_in_time(blocks, signed))
            .await
            .unwrap_or(Err(ApplyError::TimedOut(APPLY_TIMEOUT)))
    }

    async fn apply_in_time(
        &mut self,
        blocks: &[&AppliedBlock],
        signed: View,
    ) -> Result<ApplyOutcome, ApplyError> {
        let applied = self.applied_signing(signed);
        let mut transaction = self.connection.begin().await.map_err(StatementError::on("applied_height"))?;
        let mut newest = lock_applied_height(&mut transaction, self.generation).await?;
        let mut next = Vec::with_capacity(blocks.len());
        for block in blocks {
            if is_next(&mut transaction, &newest, &block.header).await? {
                let BlockHeader { height, digest, .. } = block.header;
                // What follows an epoch's last block names another one.
                let begins = self.begins.filter(|(last, _)| *last == height);
                (newest.height, newest.digest) = (height, begins.map_or(digest, |(_, begins)| begins));
                next.push(*block);
            }
        }
        if next.is_empty() {
            return Ok(ApplyOutcome::AlreadyApplied);
        }
        insert_headers(&mut transaction, &next).await?;
        for block in next {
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
        }
        let applied = applied.moved_to(newest);
        move_applied_height(&mut transaction, &applied).await?;
        transaction.commit().await.map_err(StatementError::on("applied_height"))?;
        self.applied = applied;
        Ok(ApplyOutcome::Applied)
    }
}

/// Whether a block comes right after the newest one. One that does not must be stored already.
async fn is_next(
    connection: &mut PgConnection,
    newest: &Newest,
    header: &BlockHeader,
) -> Result<bool, ApplyError> {
    let BlockHeader { height, digest, parent, .. } = *header;
    let diverged = |height, stored, got| Err(ApplyError::Diverged { what: "the block", height, stored, got });
    if Height::ZERO < height && height <= newest.height {
        let stored = match height == newest.height {
            true => Some(newest.digest),
            false => read_digest(connection, height).await?,
        };
        // A height has no row if it is in a gap or has expired.
        return match stored {
            Some(stored) if stored != digest => diverged(height, stored, digest),
            Some(_) | None => Ok(false),
        };
    }
    if height != newest.height.next() {
        return Err(ApplyError::OutOfOrder { expected: newest.height.next(), got: height });
    }
    if newest.height > Height::ZERO && parent != newest.digest {
        return diverged(newest.height, newest.digest, parent);
    }
    Ok(true)
}

async fn read_digest(connection: &mut PgConnection, height: Height) -> Result<Option<Digest>, ApplyError> {
    let height = counter("block_headers", "height", height.number())?;
    let stored = sqlx::query_scalar!("SELECT digest FROM block_headers WHERE height = $1", height)
        .fetch_optional(connection)
        .await
        .map_err(StatementError::on("block_headers"))?;
    let row = Row::new("block_headers", height);
    Ok(stored.map(|stored| row.digest("digest", &stored)).transpose()?)
}

async fn insert_headers(connection: &mut PgConnection, blocks: &[&AppliedBlock]) -> Result<(), ApplyError> {
    let headers = || blocks.iter().map(|block| &block.header);
    let counters = |column, of: fn(&BlockHeader) -> u64| {
        headers().map(|header| counter("block_headers", column, of(header))).collect::<Result<Vec<_>, _>>()
    };
    let digests =
        |of: fn(&BlockHeader) -> Digest| headers().map(|header| of(header).as_bytes().to_vec()).collect();
    let (digests, parents): (Vec<_>, Vec<_>) =
        (digests(|header| header.digest), digests(|header| header.parent));
    let proposers: Vec<_> = headers().map(|header| i32::from(header.proposer.place())).collect();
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
    .map_err(StatementError::on("block_headers"))?;
    Ok(())
}

/// Stores every change and answers with agreed time after the last one.
async fn insert_changes(
    connection: &mut PgConnection,
    block: &AppliedBlock,
    agreed_time: UnixMillis,
    window: Millis,
    may_pack: bool,
) -> Result<UnixMillis, ApplyError> {
    let height = counter("block_headers", "height", block.header.height.number())?;
    let mut findings = Findings::default();
    let mut refusals = Refusals::default();
    let mut place = Place { height, ordinal: 0, agreed_time, window };
    for (change, ordinal) in block.changes.iter().zip(0..) {
        place.ordinal = ordinal;
        match change {
            Change::TimeMoved(time) => place.agreed_time = *time,
            Change::WindowClosed(closed) => {
                windows::insert_window(connection, place, closed, may_pack).await?;
            }
            Change::Gap { first, last, cycle } => {
                windows::insert_gap(connection, place, *first, *last, *cycle).await?;
            }
            Change::Found { cycle, finding } => findings.push(place, *cycle, finding)?,
            Change::PlanLogged(certified) => decisions::insert_plan(connection, place, certified).await?,
            Change::HeadDerived(head) => decisions::insert_head(connection, place, head).await?,
            Change::ReceiptLogged { receipt, envelope, turn } => {
                decisions::insert_receipt(connection, place, receipt, envelope, *turn).await?;
            }
            Change::EffectSettled { target: _, seq: _, plan, effect } => {
                decisions::settle_effect(connection, place, *plan, *effect).await?;
            }
            Change::AdviceScored { policy, target, advice, regret } => {
                decisions::insert_advice(connection, place, (policy, target), advice, *regret).await?;
            }
            Change::PlanRefused { plan, why } => refusals.push_plan(place, *plan, why),
            Change::ReceiptRefused { target, why } => refusals.push_receipt(place, target.as_ref(), why),
            Change::ReportRefused { replica, why } => refusals.push_report(place, *replica, *why),
            Change::OperatorRequestLogged { request, heads: _ } => {
                decisions::insert_operator_request(connection, place, request).await?;
            }
            Change::PoliciesChanged(change) => {
                // What changes targets alone is stored whole, with the request.
                if change.targets.is_empty() || change.before != change.after {
                    decisions::insert_policy_change(connection, place, change).await?;
                }
            }
            Change::OperatorRequestRefused { request: _, why } => refusals.push_operator_request(place, why),
            Change::EvidenceLogged(evidence) => {
                decisions::insert_evidence(connection, place, evidence).await?;
            }
            Change::EvidenceRefused { offender, why } => refusals.push_evidence(place, *offender, why),
            Change::Conduct(fact) => decisions::insert_fact(connection, place, fact).await?,
            Change::EpochEnded(next) => decisions::insert_epoch(connection, place, next).await?,
            Change::RootRefused(why) => refusals.push_root(place, why),
            Change::Target { .. } => {}
            Change::Malformed => refusals.push_malformed(place),
        }
    }
    findings.insert(connection, height).await?;
    refusals.insert(connection, height).await?;
    Ok(place.agreed_time)
}
