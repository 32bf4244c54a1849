//! Stores history entries, and the reasons and thresholds of policies, in the transaction of their block.
//!
//! Invariant: a policy has at most one current reason, and no reason extends over blocks that were not recorded.

use serde_json::json;
use sqlx::PgConnection;
use std::ops::RangeInclusive;

use crate::{
    error::StatementError,
    values::{ROWS_PER_STATEMENT, to_bigint_saturating, to_timestamp_ms},
};
use quorate_explain::{BlockRecord, Explanation, HistoryEntry, PolicyThresholds};
use quorate_types::{Height, UnixMillis};

/// Marks the blocks at `heights`, which span the agreed `times`, as having their history stored. Call it
/// before [`insert_record`] for those blocks. A period is a run of consecutive blocks whose history is
/// stored.
pub(crate) async fn start_or_extend_period(
    connection: &mut PgConnection,
    heights: RangeInclusive<Height>,
    times: RangeInclusive<UnixMillis>,
) -> Result<(), StatementError> {
    // Extend the period that ends just before these blocks. If there is none, blocks were skipped: end the
    // open reasons and thresholds where the records end, and start a new period.
    sqlx::query!(
        "WITH extended AS (
             UPDATE recorded_periods SET last_height = $2, until = from_unix_ms($4)
             WHERE last_height = $1::bigint - 1 RETURNING 1
         ), ended AS (
             UPDATE policy_reasons SET until = greatest(since, (SELECT max(until) FROM recorded_periods))
             WHERE until IS NULL AND NOT EXISTS (TABLE extended)
         ), ended_thresholds AS (
             UPDATE policy_thresholds SET until = greatest(since, (
                 SELECT max(start_at) FROM merged_windows WHERE height <= (SELECT max(last_height) FROM recorded_periods)))
             WHERE until IS NULL AND NOT EXISTS (TABLE extended)
         )
         INSERT INTO recorded_periods SELECT $1, $2, from_unix_ms($3), from_unix_ms($4)
         WHERE NOT EXISTS (TABLE extended)",
        to_bigint_saturating(heights.start().number()),
        to_bigint_saturating(heights.end().number()),
        to_timestamp_ms(*times.start()),
        to_timestamp_ms(*times.end()),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("recorded_periods"))?;
    Ok(())
}

/// Stores the history entries, thresholds and reasons of a block that ended at agreed time `now`. A reason
/// explains why a policy does or does not act, and stays current until its key changes.
pub(crate) async fn insert_record(
    connection: &mut PgConnection,
    record: &BlockRecord,
    now: UnixMillis,
) -> Result<(), StatementError> {
    let first_ordinals = (0..).step_by(ROWS_PER_STATEMENT);
    for (entries, first_ordinal) in record.entries.chunks(ROWS_PER_STATEMENT).zip(first_ordinals) {
        insert_entries(connection, entries, first_ordinal).await?;
    }
    if let Some((since, thresholds)) = &record.thresholds {
        replace_thresholds(connection, *since, thresholds).await?;
    }

    // A complete record lists every policy, so even an empty one ends the reasons of removed policies.
    if record.reasons.is_empty() && !record.is_complete {
        return Ok(());
    }
    let policies: Vec<String> = record.reasons.iter().map(|reason| reason.policy.clone()).collect();
    let keys: Vec<String> = record.reasons.iter().map(Explanation::key).collect();
    // End each current reason that has changed or, for a complete record, is no longer listed. `EXCEPT` stays
    // fast whatever the planner estimates for the arrays, because it sorts or hashes both sides.
    sqlx::query!(
        "UPDATE policy_reasons SET until = from_unix_ms($1) WHERE until IS NULL AND policy = ANY (ARRAY(
             SELECT policy FROM (
                 SELECT policy, key FROM policy_reasons WHERE until IS NULL AND ($4 OR policy = ANY ($2))
                 EXCEPT SELECT * FROM UNNEST($2::text[], $3::text[])) AS outdated))",
        to_timestamp_ms(now),
        &policies,
        &keys,
        record.is_complete,
    )
    .execute(&mut *connection)
    .await
    .map_err(StatementError::error_mapper_for_table("policy_reasons"))?;
    for (reasons, keys) in record.reasons.chunks(ROWS_PER_STATEMENT).zip(keys.chunks(ROWS_PER_STATEMENT)) {
        insert_reasons(connection, reasons, keys, now).await?;
    }
    Ok(())
}

/// Adds these reasons as current. A policy that still has a current reason keeps it.
async fn insert_reasons(
    connection: &mut PgConnection,
    reasons: &[Explanation],
    keys: &[String],
    now: UnixMillis,
) -> Result<(), StatementError> {
    let policies: Vec<String> = reasons.iter().map(|reason| reason.policy.clone()).collect();
    let targets: Vec<Option<String>> =
        reasons.iter().map(|reason| reason.target.as_ref().map(ToString::to_string)).collect();
    let explanations: Vec<String> = reasons
        .iter()
        .map(|reason| serde_json::to_string(reason).expect("integers and strings are valid JSON"))
        .collect();
    sqlx::query!(
        "INSERT INTO policy_reasons (policy, target, since, key, explanation)
         SELECT policy, target, from_unix_ms($1), key, explanation::json
         FROM UNNEST($2::text[], $3::text[], $4::text[], $5::text[]) AS r (policy, key, target, explanation)
         ON CONFLICT (policy) WHERE until IS NULL DO NOTHING",
        to_timestamp_ms(now),
        &policies,
        keys,
        &targets as &[Option<String>],
        &explanations,
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("policy_reasons"))?;
    Ok(())
}

/// Makes these the policies' current thresholds from `since` on. Unchanged rows stay, so that they keep their
/// start.
async fn replace_thresholds(
    connection: &mut PgConnection,
    since: UnixMillis,
    thresholds: &[PolicyThresholds],
) -> Result<(), StatementError> {
    let mut rows = Vec::new();
    for (policy, position) in thresholds.iter().zip(0_u32..) {
        // These are the values at which the policy's symptom starts and ends, not times.
        let (starts_at, ends_at) =
            policy.bounds.map(|(starts, ends)| (starts.to_f64(), ends.to_f64())).unzip();
        rows.push(json!({
            "policy": policy.policy,
            "position": position,
            "target": policy.target,
            "indicator": policy.indicator,
            "condition": policy.condition,
            "starts_at": starts_at,
            "ends_at": ends_at,
        }));
    }
    let rows = serde_json::Value::Array(rows).to_string();

    // End the current rows that have changed, or whose policy is gone.
    sqlx::query!(
        "UPDATE policy_thresholds SET until = greatest(since, from_unix_ms($1)) WHERE until IS NULL AND policy = ANY (ARRAY(
             SELECT policy FROM (
                 SELECT policy, position, target, indicator, condition, starts_at, ends_at
                 FROM policy_thresholds WHERE until IS NULL
                 EXCEPT SELECT policy, position, target, indicator, condition, starts_at, ends_at
                 FROM json_populate_recordset(NULL::policy_thresholds, $2::text::json)) AS outdated))",
        to_timestamp_ms(since),
        rows,
    )
    .execute(&mut *connection)
    .await
    .map_err(StatementError::error_mapper_for_table("policy_thresholds"))?;

    // Add a row for each policy that now has no current one.
    sqlx::query!(
        "INSERT INTO policy_thresholds
         SELECT policy, from_unix_ms($1), NULL, position, target, indicator, condition, starts_at, ends_at
         FROM json_populate_recordset(NULL::policy_thresholds, $2::text::json)
         ON CONFLICT (policy) WHERE until IS NULL DO NOTHING",
        to_timestamp_ms(since),
        rows,
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("policy_thresholds"))?;
    Ok(())
}

/// Stores history entries of one block, numbered from `first_ordinal`. `entries` must not be empty.
async fn insert_entries(
    connection: &mut PgConnection,
    entries: &[HistoryEntry],
    first_ordinal: i64,
) -> Result<(), StatementError> {
    let column = |field: fn(&HistoryEntry) -> String| entries.iter().map(field).collect::<Vec<_>>();
    // Names contain no line feeds, so those can separate the elements of a nested array.
    sqlx::query!(
        "INSERT INTO history
         SELECT $1, $8 + n - 1, from_unix_ms($2), kind, plan, string_to_array(targets, E'\\n'),
                string_to_array(policies, E'\\n'), entry::json
         FROM UNNEST($3::text[], $4::bigint[], $5::text[], $6::text[], $7::text[]) WITH ORDINALITY
             AS e (kind, plan, targets, policies, entry, n)",
        to_bigint_saturating(entries[0].height.number()),
        to_timestamp_ms(entries[0].time_ms),
        &column(|entry| <&str>::from(entry.kind).to_owned()),
        &entries
            .iter()
            .map(|entry| entry.plan.map(|seq| to_bigint_saturating(seq.number())))
            .collect::<Vec<_>>() as &[Option<i64>],
        &column(|entry| entry.targets.join("\n")),
        &column(|entry| Vec::from_iter(entry.policy_names()).join("\n")),
        &column(|entry| serde_json::to_string(entry).expect("integers and strings are valid JSON")),
        first_ordinal,
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("history"))?;
    Ok(())
}

/// Deletes the reasons, thresholds and history entries that ended before the oldest stored window, up to
/// `limit` of each, and returns the largest count. Of the entries, only the kinds `finding`, `shadow_plan`
/// and `target` expire. It deletes nothing unless that window starts before `oldest_day_ends`, because
/// nothing has expired in a younger database.
pub(crate) async fn remove_expired(
    connection: &mut PgConnection,
    oldest_day_ends: UnixMillis,
    limit: i64,
) -> Result<i64, StatementError> {
    sqlx::query_scalar!(
        r#"WITH oldest AS (
               SELECT height, start_at FROM merged_windows WHERE start_at < from_unix_ms($1) ORDER BY start_at LIMIT 1
           ), old_entries AS (
               DELETE FROM history WHERE (height, ordinal) IN (
                   SELECT height, ordinal FROM history
                   WHERE kind IN ('finding', 'shadow_plan', 'target') AND height < (SELECT height FROM oldest) LIMIT $2)
               RETURNING 1
           ), old_reasons AS (
               DELETE FROM policy_reasons WHERE ctid = ANY (ARRAY(
                   SELECT ctid FROM policy_reasons WHERE until < (SELECT start_at FROM oldest) LIMIT $2))
               RETURNING 1
           ), old_thresholds AS (
               DELETE FROM policy_thresholds WHERE ctid = ANY (ARRAY(
                   SELECT ctid FROM policy_thresholds WHERE until < (SELECT start_at FROM oldest) LIMIT $2))
               RETURNING 1
           )
           SELECT greatest((SELECT count(*) FROM old_entries), (SELECT count(*) FROM old_reasons),
                           (SELECT count(*) FROM old_thresholds)) AS "rows!""#,
        to_timestamp_ms(oldest_day_ends),
        limit,
    )
    .fetch_one(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("history or policy_reasons"))
}
