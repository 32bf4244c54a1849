//! The queries of the archive reader. Each returns a single column of bytes.

use sqlx::PgConnection;
use std::ops::Range;

use crate::{
    error::StatementError,
    values::{sanitize_text, to_bigint_saturating, to_timestamp_ms},
};
use quorate_explain::HistoryFilter;
use quorate_types::{CycleNumber, Digest, Height, Millis, TargetId, UnixMillis};

/// A kind of signed document in the audit trail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditDocuments {
    /// Logged plans with their certificates.
    Plans,
    /// Operator requests that took effect.
    Requests,
    Receipts,
}

#[derive(Clone, Copy)]
pub(super) enum ArchiveQuery<'a> {
    Plans { target: &'a TargetId, before: CycleNumber, limit: usize },
    Bundle(Digest),
    Request(Digest),
    History { filter: &'a HistoryFilter, limit: usize },
    Reasons { name: &'a str, at: UnixMillis, after: &'a str, limit: usize },
    Periods { at: UnixMillis },
    Documents { kind: AuditDocuments, from: Height, skip: u32, limit: usize },
    Windows { period: &'a Range<UnixMillis>, metrics: &'a [String], statistics: &'a [String] },
    Readings { policy: &'a str, period: &'a Range<UnixMillis>, step: Millis },
}

impl ArchiveQuery<'_> {
    /// Runs the query, and returns the bytes of each row.
    #[expect(clippy::too_many_lines, reason = "one arm for each query")]
    pub(super) async fn fetch(self, connection: &mut PgConnection) -> Result<Vec<Vec<u8>>, StatementError> {
        match self {
            // The plans are newest first. They start at the oldest plan with a `seq` of at least `before`, if
            // there is one.
            Self::Plans { target, before, limit } => sqlx::query_scalar!(
                "SELECT c.envelope FROM plans p JOIN certificates c ON c.plan = p.digest
                 WHERE p.target = $1
                     AND p.seq <= coalesce((SELECT min(seq) FROM plans WHERE target = $1 AND seq >= $2), $2)
                 ORDER BY p.seq DESC LIMIT $3",
                target.as_str(),
                to_bigint_saturating(before.number()),
                to_limit(limit),
            )
            .fetch_all(connection)
            .await
            .map_err(StatementError::error_mapper_for_table("plans")),
            Self::Bundle(digest) => sqlx::query_scalar!(
                "SELECT bundle FROM evidence_bundles WHERE digest = $1",
                digest.as_bytes().as_slice(),
            )
            .fetch_all(connection)
            .await
            .map_err(StatementError::error_mapper_for_table("evidence_bundles")),
            Self::Request(digest) => sqlx::query_scalar!(
                "SELECT envelope FROM operator_requests WHERE digest = $1 LIMIT 1",
                digest.as_bytes().as_slice(),
            )
            .fetch_all(connection)
            .await
            .map_err(StatementError::error_mapper_for_table("operator_requests")),
            // The statement is not cached, so that Postgres picks the index that suits the filter.
            Self::History { filter, limit } => sqlx::query_scalar!(
                r#"SELECT convert_to(entry::text, 'UTF8') AS "entry!" FROM history
                   WHERE (height, ordinal) < ($1, $2) AND agreed_time BETWEEN from_unix_ms($3) AND from_unix_ms($4)
                       AND ($5::text IS NULL OR targets && ARRAY[$5, '*'])
                       AND ($6::text IS NULL OR policies && ARRAY[$6]) AND (NOT $7 OR plan IS NOT NULL)
                       AND ($9::bigint IS NULL OR plan = $9)
                   ORDER BY height DESC, ordinal DESC LIMIT $8"#,
                filter.before.map_or(i64::MAX, |(height, _)| to_bigint_saturating(height.number())),
                filter.before.and_then(|(_, ordinal)| i32::try_from(ordinal).ok()).unwrap_or(i32::MAX),
                to_timestamp_ms(filter.since.unwrap_or_default()),
                to_timestamp_ms(filter.until.unwrap_or(UnixMillis::new(u64::MAX))),
                filter.target.as_deref().map(sanitize_text),
                filter.policy.as_deref().map(sanitize_text),
                filter.only_plans,
                to_limit(limit),
                filter.plan.map(|seq| to_bigint_saturating(seq.number())),
            )
            .persistent(false)
            .fetch_all(connection)
            .await
            .map_err(StatementError::error_mapper_for_table("history")),
            // `name` may be a policy, a target or a template. The names of a template's instances start with
            // `template@`, so they sort bytewise (`~<~`) between that and `templateA`, because `A` follows
            // `@` in ASCII.
            Self::Reasons { name, at, after, limit } => sqlx::query_scalar!(
                r#"SELECT convert_to(explanation::text, 'UTF8') AS "explanation!" FROM policy_reasons
                   WHERE (policy = $1 OR target = $1 OR policy ~>=~ ($1 || '@') AND policy ~<~ ($1 || 'A'))
                       AND since <= from_unix_ms($2) AND (until IS NULL OR from_unix_ms($2) < until) AND policy ~>~ $3
                   ORDER BY policy USING ~<~ LIMIT $4"#,
                sanitize_text(name),
                to_timestamp_ms(at),
                sanitize_text(after),
                to_limit(limit),
            )
            .persistent(false)
            .fetch_all(connection)
            .await
            .map_err(StatementError::error_mapper_for_table("policy_reasons")),
            // One JSON array: the recorded periods, the start of the oldest window, the last confirmed cycle
            // up to `at`, and whether the log has gaps.
            Self::Periods { at } => sqlx::query_scalar!(
                r#"SELECT convert_to(json_build_array(
                       (SELECT coalesce(json_agg(json_build_array(
                                   CASE WHEN first_height = 1 THEN 0 ELSE to_unix_ms(since) END, to_unix_ms(until))
                               ORDER BY first_height), '[]') FROM recorded_periods),
                       (SELECT to_unix_ms(min(start_at)) FROM merged_windows),
                       (SELECT to_unix_ms(closed_at) FROM merged_windows
                        WHERE start_at <= from_unix_ms($1) AND closed_at <= from_unix_ms($1) AND finality = 'confirmed'
                        ORDER BY start_at DESC LIMIT 1),
                       EXISTS (TABLE log_gaps))::text, 'UTF8') AS "periods!""#,
                to_timestamp_ms(at),
            )
            .fetch_all(connection)
            .await
            .map_err(StatementError::error_mapper_for_table("recorded_periods")),
            Self::Windows { period, metrics, statistics } => fetch_windows(connection, period, metrics, statistics).await,
            Self::Readings { policy, period, step } => fetch_readings(connection, policy, period, step).await,
            Self::Documents { kind, from, skip, limit } => {
                fetch_documents(connection, kind, to_bigint_saturating(from.number()), skip.into(), to_limit(limit)).await
            }
        }
    }
}

/// Returns up to `limit` envelopes in log order, from the height `from` on and without the first `skip`. Each
/// is preceded by its height as eight big-endian bytes.
async fn fetch_documents(
    connection: &mut PgConnection,
    kind: AuditDocuments,
    from: i64,
    skip: i64,
    limit: i64,
) -> Result<Vec<Vec<u8>>, StatementError> {
    match kind {
        // Earlier releases stored no ordinal. They inserted a block's certificates in log order and never
        // updated them, so the command number within the transaction gives that order. A dump loses the
        // number, but keeps the order of the rows.
        AuditDocuments::Plans => sqlx::query_scalar!(
            r#"SELECT int8send(p.height) || c.envelope AS "row!" FROM plans p JOIN certificates c ON c.plan = p.digest
               WHERE p.height >= $1 ORDER BY p.height, p.ordinal, c.cmin::text::bigint, c.ctid OFFSET $2 LIMIT $3"#,
            from, skip, limit
        ).fetch_all(connection).await.map_err(StatementError::error_mapper_for_table("plans")),
        AuditDocuments::Requests => sqlx::query_scalar!(
            r#"SELECT int8send(height) || envelope AS "row!" FROM operator_requests
               WHERE height >= $1 ORDER BY height, ordinal OFFSET $2 LIMIT $3"#,
            from, skip, limit
        ).fetch_all(connection).await.map_err(StatementError::error_mapper_for_table("operator_requests")),
        AuditDocuments::Receipts => sqlx::query_scalar!(
            r#"SELECT int8send(height) || envelope AS "row!" FROM receipts
               WHERE height >= $1 ORDER BY height, ordinal OFFSET $2 LIMIT $3"#,
            from, skip, limit
        ).fetch_all(connection).await.map_err(StatementError::error_mapper_for_table("receipts")),
    }
}

/// The number of values that a page of windows aims for, and its maximum number of windows. Such a page is read
/// well within the timeout.
const VALUES_PER_PAGE: i64 = 20_000;
const MAX_WINDOWS_PER_PAGE: i64 = 2_000;

/// Returns one row: a page of confirmed windows with these statistics of these metrics, as JSON.
async fn fetch_windows(
    connection: &mut PgConnection,
    period: &Range<UnixMillis>,
    metrics: &[String],
    statistics: &[String],
) -> Result<Vec<Vec<u8>>, StatementError> {
    // The parts of the query:
    // - `s` has the matching series.
    // - `w` has the page's windows. The more series there are, the fewer windows fit.
    // - `partial` counts a window's reports that may have missed any source.
    // - `missed_sources` has the sources that each other report may have missed, as text.
    // - `missed` lists the sources that at least a third of the reports may have missed.
    // - `next` is the start of the next page.
    //
    // Values are looked up per window, because a range scan would also read all other metrics.
    sqlx::query_scalar!(
        r#"WITH s AS MATERIALIZED (
               SELECT id, source, name, attributes, resource FROM series WHERE name = ANY ($3)
           ), w AS MATERIALIZED (
               SELECT start_at, window_index, missed_sources,
                      cardinality(partial_reporters) + (SELECT count(*) FROM jsonb_each(missed_sources) AS m
                          WHERE m.value::text ~ '"whether (any source is|[0-9]+ sources are) silent"') AS partial,
                      cardinality(reporters) + cardinality(partial_reporters) AS reports
               FROM merged_windows
               WHERE start_at >= from_unix_ms($1) AND start_at < from_unix_ms($2) AND finality = 'confirmed'
               ORDER BY start_at
               LIMIT least($6::bigint, 1 + $5::bigint / (1 + (SELECT count(*) FROM s) * cardinality($4::text[])))
           )
           SELECT convert_to(json_build_object(
               'windows', (SELECT coalesce(json_agg(json_build_object(
                   'start_ms', to_unix_ms(start_at), 'index', window_index,
                   'missed', CASE WHEN 3 * partial >= reports THEN ARRAY['whether any source is silent'] ELSE ARRAY(
                       SELECT unnest(array_agg(DISTINCT name))
                       FROM jsonb_each(missed_sources) AS m, jsonb_array_elements_text(m.value) AS name
                       WHERE name !~ '^whether (any source is|[0-9]+ sources are) silent$'
                       GROUP BY regexp_replace(name, '^whether (.*) is silent$', '\1')
                       HAVING 3 * (count(DISTINCT m.key) + partial) >= reports) END,
                   'has_unknown', EXISTS (SELECT FROM all_readings r WHERE r.start_at = w.start_at AND kind = 'unknown'),
                   'values', (
                       SELECT coalesce(json_agg(json_build_array(series, statistic, median::text,
                                  nullif(low, median)::text, nullif(high, median)::text)), '[]')
                       FROM all_values v
                       WHERE v.start_at = w.start_at AND v.series = ANY (ARRAY(SELECT id FROM s)) AND statistic = ANY ($4))
                   ) ORDER BY start_at), '[]') FROM w),
               'series', (SELECT coalesce(json_object_agg(id, json_build_object(
                   'source', source, 'name', name, 'attributes', attributes, 'resource', resource)), '{}') FROM s),
               'next', (SELECT to_unix_ms(min(start_at)) FROM merged_windows
                        WHERE start_at > (SELECT max(start_at) FROM w) AND start_at < from_unix_ms($2)),
               'oldest_ms', (SELECT to_unix_ms(min(start_at)) FROM merged_windows),
               'newest_ms', (SELECT to_unix_ms(max(start_at)) FROM merged_windows))::text, 'UTF8') AS "page!""#,
        to_timestamp_ms(period.start),
        to_timestamp_ms(period.end),
        &metrics.iter().map(|name| sanitize_text(name)).collect::<Vec<_>>(),
        statistics,
        VALUES_PER_PAGE,
        MAX_WINDOWS_PER_PAGE,
    )
    .persistent(false)
    .fetch_all(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("window_values"))
}

fn to_limit(limit: usize) -> i64 {
    i64::try_from(limit).unwrap_or(i64::MAX)
}

/// Returns a policy's readings, one for each step, and its thresholds, as one JSON object.
async fn fetch_readings(
    connection: &mut PgConnection,
    policy: &str,
    period: &Range<UnixMillis>,
    step: Millis,
) -> Result<Vec<Vec<u8>>, StatementError> {
    // A point has the lowest, mean and highest reading of one step. An end is null if any reading is
    // unbounded there. The mean is taken of exact decimals, so that it is the same at every replica.
    sqlx::query_scalar!(
        r#"SELECT convert_to(json_build_object(
               'points', (SELECT coalesce(json_agg(point ORDER BY at_ms), '[]') FROM (
                   SELECT to_unix_ms(time) / $4 * $4 AS at_ms,
                          CASE WHEN every(low IS NOT NULL) THEN min(low) END AS low,
                          avg(median::numeric)::double precision AS median,
                          CASE WHEN every(high IS NOT NULL) THEN max(high) END AS high
                   FROM policy_readings
                   WHERE policy = $1 AND time >= from_unix_ms($2) AND time < from_unix_ms($3) AND median IS NOT NULL
                   GROUP BY 1) AS point),
               'thresholds', (SELECT coalesce(json_agg(span ORDER BY since_ms), '[]') FROM (
                   SELECT to_unix_ms(since) AS since_ms, to_unix_ms(until) AS until_ms, indicator, condition,
                          starts_at, ends_at
                   FROM policy_thresholds
                   WHERE policy = $1 AND since < from_unix_ms($3) AND coalesce(until, 'infinity') > from_unix_ms($2)
                   ORDER BY since DESC LIMIT 100) AS span))::text, 'UTF8') AS "page!""#,
        sanitize_text(policy),
        to_timestamp_ms(period.start),
        to_timestamp_ms(period.end),
        to_bigint_saturating(step.as_millis()),
    )
    .persistent(false)
    .fetch_all(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("policy_readings"))
}
