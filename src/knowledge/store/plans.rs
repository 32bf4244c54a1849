//! Stores a block's plans, certificates, receipts and effects. A fleet has thousands in one block, so each statement
//! writes many rows.
//!
//! Invariant: the tables end up as if each change had been stored on its own, in order.

use sqlx::PgConnection;

use crate::{
    error::{ApplyError, StatementError},
    values::{
        ChangePosition, ROWS_PER_STATEMENT, state_json, to_bigint_checked, to_bigint_saturating,
        to_timestamp_ms,
    },
};
use quorate_documents::{
    certified::Certified,
    plan::Plan,
    receipt::{Receipt, ReceiptOutcome},
};
use quorate_knowledge::log::change::{PlanEffect, ReceiptOrder};
use quorate_types::{Digest, UnixMillis};

/// The changes of one block that concern plans, each list in the block's order.
#[derive(Default)]
pub(crate) struct PlanRows<'a> {
    pub(crate) plans: Vec<(ChangePosition, &'a Certified<Plan>)>,
    pub(crate) receipts: Vec<ReceiptRow<'a>>,
    pub(crate) effects: Vec<EffectRow>,
}

pub(crate) struct ReceiptRow<'a> {
    pub(crate) position: ChangePosition,
    pub(crate) receipt: &'a Receipt,
    pub(crate) envelope: &'a [u8],
    pub(crate) order: ReceiptOrder,
}

pub(crate) struct EffectRow {
    pub(crate) plan: Digest,
    pub(crate) effect: PlanEffect,
    pub(crate) at: UnixMillis,
}

impl PlanRows<'_> {
    /// Stores the plans first, because receipts and effects update them. Those two set different columns.
    pub(crate) async fn insert(self, connection: &mut PgConnection, height: i64) -> Result<(), ApplyError> {
        for plans in self.plans.chunks(ROWS_PER_STATEMENT) {
            insert_plans(connection, height, plans).await?;
            insert_certificates(connection, plans).await?;
        }
        for receipts in self.receipts.chunks(ROWS_PER_STATEMENT) {
            insert_receipts(connection, height, receipts).await?;
            update_states(connection, receipts).await?;
        }
        for effects in self.effects.chunks(ROWS_PER_STATEMENT) {
            update_effects(connection, effects).await?;
        }
        Ok(())
    }
}

/// Returns whether the plan is stored.
pub(crate) async fn has_plan(connection: &mut PgConnection, plan: Digest) -> Result<bool, ApplyError> {
    let stored = sqlx::query_scalar!(
        r#"SELECT EXISTS (SELECT FROM plans WHERE digest = $1) AS "stored!""#,
        plan.as_bytes().as_slice()
    );
    Ok(stored.fetch_one(connection).await.map_err(StatementError::error_mapper_for_table("plans"))?)
}

fn column<Row, Value>(rows: &[Row], value: impl Fn(&Row) -> Value) -> Vec<Value> {
    rows.iter().map(value).collect()
}

async fn insert_plans(
    connection: &mut PgConnection,
    height: i64,
    rows: &[(ChangePosition, &Certified<Plan>)],
) -> Result<(), ApplyError> {
    let plans = column(rows, |(_, certified)| certified.document());
    let counters = |name, of: fn(&Plan) -> u64| {
        plans.iter().map(|plan| to_bigint_checked("plans", name, of(plan))).collect::<Result<Vec<_>, _>>()
    };
    sqlx::query!(
        "INSERT INTO plans (digest, target, seq, epoch, prev, policy, evidence, desired, rollback,
                            issued_at, not_before, expires_at, body, logged_at, ordinal, height)
         SELECT digest, target, seq, epoch, prev, policy, evidence, desired::jsonb, rollback::jsonb,
                from_unix_ms(issued), from_unix_ms(not_before), from_unix_ms(expires), body, from_unix_ms(logged),
                ordinal, $16
         FROM UNNEST($1::bytea[], $2::text[], $3::bigint[], $4::bigint[], $5::bytea[], $6::bytea[], $7::bytea[],
                     $8::text[], $9::text[], $10::bigint[], $11::bigint[], $12::bigint[], $13::bytea[],
                     $14::bigint[], $15::integer[])
             AS p (digest, target, seq, epoch, prev, policy, evidence, desired, rollback, issued, not_before,
                   expires, body, logged, ordinal)",
        &column(rows, |(_, certified)| certified.digest().as_bytes().to_vec()),
        &column(&plans, |plan| plan.target.to_string()),
        &counters("seq", |plan| plan.seq.number())?,
        &counters("epoch", |plan| plan.epoch.number())?,
        &column(&plans, |plan| plan.prev.as_bytes().to_vec()),
        &column(&plans, |plan| plan.policy.as_bytes().to_vec()),
        &column(&plans, |plan| plan.evidence.as_bytes().to_vec()),
        &column(&plans, |plan| state_json(&plan.desired)),
        &column(&plans, |plan| state_json(&plan.rollback)),
        &column(&plans, |plan| to_timestamp_ms(plan.issued_at)),
        &column(&plans, |plan| to_timestamp_ms(plan.not_before)),
        &column(&plans, |plan| to_timestamp_ms(plan.expires_at)),
        &column(rows, |(_, certified)| certified.envelope().unverified_body().to_vec()),
        &column(rows, |(position, _)| to_timestamp_ms(position.agreed_time)),
        &column(rows, |(position, _)| position.ordinal),
        height,
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("plans"))?;
    Ok(())
}

/// Stores each plan's signed envelope, and a row for each of its signatures.
async fn insert_certificates(
    connection: &mut PgConnection,
    rows: &[(ChangePosition, &Certified<Plan>)],
) -> Result<(), StatementError> {
    sqlx::query!(
        "INSERT INTO certificates (plan, envelope) SELECT * FROM UNNEST($1::bytea[], $2::bytea[])",
        &column(rows, |(_, certified)| certified.digest().as_bytes().to_vec()),
        &column(rows, |(_, certified)| certified.envelope().to_json()),
    )
    .execute(&mut *connection)
    .await
    .map_err(StatementError::error_mapper_for_table("certificates"))?;
    let signatures = Vec::from_iter(rows.iter().flat_map(|(_, certified)| {
        certified.envelope().signatures().iter().map(|(key, signature)| (certified.digest(), key, signature))
    }));
    sqlx::query!(
        "INSERT INTO certificate_signatures (plan, keyid, signature)
         SELECT * FROM UNNEST($1::bytea[], $2::bytea[], $3::bytea[])",
        &column(&signatures, |(plan, ..)| plan.as_bytes().to_vec()),
        &column(&signatures, |(_, key, _)| key.as_bytes().to_vec()),
        &column(&signatures, |(.., signature)| signature.as_bytes().to_vec()),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("certificate_signatures"))?;
    Ok(())
}

async fn insert_receipts(
    connection: &mut PgConnection,
    height: i64,
    rows: &[ReceiptRow<'_>],
) -> Result<(), StatementError> {
    let refusal = |row: &ReceiptRow<'_>| match &row.receipt.outcome {
        ReceiptOutcome::Refused { why } => Some(why.as_str().to_owned()),
        ReceiptOutcome::Applied {}
        | ReceiptOutcome::Noop {}
        | ReceiptOutcome::Reverted {}
        | ReceiptOutcome::Partial {} => None,
    };
    sqlx::query!(
        "INSERT INTO receipts (height, ordinal, target, seq, plan, outcome, refusal, state_before, state_after,
                               agent_time, counter, refused_documents, envelope)
         SELECT $1, ordinal, target, seq, plan, outcome, refusal, before::jsonb, after::jsonb, from_unix_ms(at),
                counter, refused, envelope
         FROM UNNEST($2::integer[], $3::text[], $4::bigint[], $5::bytea[], $6::text[], $7::text[], $8::text[],
                     $9::text[], $10::bigint[], $11::bigint[], $12::bigint[], $13::bytea[])
             AS r (ordinal, target, seq, plan, outcome, refusal, before, after, at, counter, refused, envelope)",
        height,
        &column(rows, |row| row.position.ordinal),
        &column(rows, |row| row.receipt.target.to_string()),
        &column(rows, |row| to_bigint_saturating(row.receipt.seq.number())),
        &column(rows, |row| row.receipt.plan.as_bytes().to_vec()),
        &column(rows, |row| row.receipt.outcome.as_str().to_owned()),
        &column(rows, refusal) as &[Option<String>],
        &column(rows, |row| state_json(&row.receipt.before)),
        &column(rows, |row| state_json(&row.receipt.after)),
        &column(rows, |row| to_timestamp_ms(row.receipt.at)),
        &column(rows, |row| to_bigint_saturating(row.receipt.counter)),
        &column(rows, |row| to_bigint_saturating(row.receipt.refused_documents)),
        &column(rows, |row| row.envelope.to_vec()),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("receipts"))?;
    Ok(())
}

/// Sets the states of the receipts' plans. As in the replicated state, a refused or partial result from another agent or a
/// later attempt does not change a plan that is applied or rolled back.
async fn update_states(connection: &mut PgConnection, rows: &[ReceiptRow<'_>]) -> Result<(), StatementError> {
    // For a late receipt, a newer one from the same agent has already set the state.
    let in_order =
        Vec::from_iter(rows.iter().filter(|row| row.order == ReceiptOrder::Newest).map(|row| row.receipt));
    // Consecutive receipts with the same outcome share one statement, which preserves their order.
    let runs = Vec::from_iter(in_order.chunk_by(|one, next| one.outcome.as_str() == next.outcome.as_str()));
    for receipts in runs {
        sqlx::query!(
            "UPDATE plans SET state = $2 WHERE digest = ANY ($1)
                 AND ($2 <> 'refused' OR state IN ('logged', 'refused'))
                 AND ($2 <> 'partial' OR state IN ('logged', 'refused', 'partial'))",
            &column(receipts, |receipt| receipt.plan.as_bytes().to_vec()),
            receipts[0].outcome.as_str(),
        )
        .execute(&mut *connection)
        .await
        .map_err(StatementError::error_mapper_for_table("plans"))?;
    }
    Ok(())
}

/// Sets the evaluated effects of plans. Consecutive rows with the same effect and time share one statement.
async fn update_effects(connection: &mut PgConnection, rows: &[EffectRow]) -> Result<(), StatementError> {
    let runs = Vec::from_iter(rows.chunk_by(|one, next| one.effect == next.effect && one.at == next.at));
    for effects in runs {
        sqlx::query!(
            "UPDATE plans SET effect = $2, settled_at = from_unix_ms($3) WHERE digest = ANY ($1)",
            &column(effects, |row| row.plan.as_bytes().to_vec()),
            effects[0].effect.as_str(),
            to_timestamp_ms(effects[0].at),
        )
        .execute(&mut *connection)
        .await
        .map_err(StatementError::error_mapper_for_table("plans"))?;
    }
    Ok(())
}
