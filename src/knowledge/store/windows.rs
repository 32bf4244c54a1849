//! Stores closed windows with their readings and series values, as well as window gaps and findings.

use sqlx::PgConnection;
use std::collections::{BTreeMap, BTreeSet};

use crate::{
    error::{ApplyError, StatementError},
    packed_windows,
    values::{
        ChangePosition, IntervalColumns, ReadingRow, attributes_json, sanitize_text, to_bigint_checked,
        to_timestamp_ms,
    },
};
use quorate_documents::{
    finding::{ContradictedClaim, Finding, Interval},
    observation::{MissedSamples, SeriesKey},
    policy::Statistic,
    reading::IndicatorReading,
};
use quorate_knowledge::log::change::MergedWindow;
use quorate_types::{CycleNumber, Digest, WindowIndex};

/// The maximum number of rows per statement. A report can have 10,000 series. A statement holds several
/// copies of its rows in memory, and the connection keeps a buffer as large as the largest statement.
const ROWS_PER_STATEMENT: usize = 2_000;

/// The number of values in a window above which they are stored compactly as arrays, if that format is
/// allowed. Stored as one row each, this many values per window take 2 GB a day with 10 s windows.
const MAX_UNPACKED_VALUES: usize = 2_000;

/// The number of policy readings in a window above which they are stored compactly as arrays, if that format
/// is allowed. Stored as one row each, this many readings per window take 0.4 GB a day.
const MAX_UNPACKED_READINGS: usize = 512;

/// Stores a closed window with its readings and values. Creates the day's partitions if they do not exist
/// yet.
pub(crate) async fn insert_window(
    connection: &mut PgConnection,
    position: ChangePosition,
    closed: &MergedWindow,
    may_pack: bool,
) -> Result<(), ApplyError> {
    let start_ms = to_timestamp_ms(closed.window.start(position.window));
    sqlx::query!("SELECT ensure_day_partitions(from_unix_ms($1))", start_ms)
        .execute(&mut *connection)
        .await
        .map_err(StatementError::error_mapper_for_table("merged_windows"))?;

    // A partial reporter may have missed samples of any source. A replica that may have missed only certain
    // sources is a full reporter, and those sources are listed.
    let mut reporters = Vec::new();
    let mut partial_reporters = Vec::new();
    let mut missed_sources: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (replica, missed) in &closed.reporters {
        let index = i32::from(replica.as_u16());
        match missed {
            MissedSamples::Nothing => reporters.push(index),
            MissedSamples::Of(sources) => {
                reporters.push(index);
                missed_sources.insert(replica.to_string(), sources.names());
            }
            MissedSamples::Anything => partial_reporters.push(index),
        }
    }
    let missed_json = (!missed_sources.is_empty())
        .then(|| serde_json::to_string(&missed_sources).expect("names are valid JSON"));
    sqlx::query!(
        "INSERT INTO merged_windows
             (start_at, window_index, cycle, closed_at, finality, reporters, partial_reporters, missed_sources, height,
              marks_series)
         VALUES (from_unix_ms($1), $2, $3, from_unix_ms($4), $5, $6, $7, $8::text::jsonb, $9, true)",
        start_ms,
        to_bigint_checked("merged_windows", "window_index", closed.window.index())?,
        to_bigint_checked("merged_windows", "cycle", closed.cycle.number())?,
        to_timestamp_ms(closed.closed_at),
        closed.finality.as_str(),
        &reporters,
        &partial_reporters,
        missed_json,
        position.height,
    )
    .execute(&mut *connection)
    .await
    .map_err(StatementError::error_mapper_for_table("merged_windows"))?;

    if may_pack && closed.readings.len() > MAX_UNPACKED_READINGS {
        packed_windows::insert_readings(connection, start_ms, &closed.readings).await?;
    } else {
        insert_readings(connection, start_ms, &closed.readings).await?;
    }
    insert_values(connection, start_ms, &closed.series, may_pack).await
}

#[derive(Default)]
struct ReadingColumns {
    policy: Vec<i32>,
    kind: Vec<String>,
    value: IntervalColumns,
    since_ms: Vec<Option<i64>>,
    learned_interval_ms: Vec<Option<i64>>,
}

/// Stores a window's readings, one row for each, numbered by their position.
async fn insert_readings(
    connection: &mut PgConnection,
    start_ms: i64,
    readings: &[IndicatorReading],
) -> Result<(), ApplyError> {
    let mut rows = ReadingColumns::default();
    for (reading, position) in readings.iter().zip(0..) {
        let ReadingRow { kind, value, since_ms, learned_interval_ms } = ReadingRow::from_reading(reading);
        rows.policy.push(position);
        rows.kind.push(kind.to_owned());
        rows.value.push(value);
        rows.since_ms.push(since_ms);
        rows.learned_interval_ms.push(learned_interval_ms);
    }
    sqlx::query!(
        "INSERT INTO readings (start_at, policy, kind, low, median, high, since, learned_interval_ms)
         SELECT from_unix_ms($1), policy, kind, low::numeric, median::numeric, high::numeric,
                from_unix_ms(since_ms), learned_interval_ms
         FROM UNNEST($2::integer[], $3::text[], $4::text[], $5::text[], $6::text[], $7::bigint[], $8::bigint[])
             AS r (policy, kind, low, median, high, since_ms, learned_interval_ms)",
        start_ms,
        &rows.policy,
        &rows.kind,
        &rows.value.low as &[Option<String>],
        &rows.value.median as &[Option<String>],
        &rows.value.high as &[Option<String>],
        &rows.since_ms as &[Option<i64>],
        &rows.learned_interval_ms as &[Option<i64>],
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("readings"))?;
    Ok(())
}

/// Stores the statistics of a window's series, one row for each value. Those of a large window are packed
/// into arrays if `may_pack` allows it.
async fn insert_values(
    connection: &mut PgConnection,
    start_ms: i64,
    series: &BTreeMap<SeriesKey, BTreeMap<Statistic, Interval>>,
    may_pack: bool,
) -> Result<(), ApplyError> {
    let keyed: Vec<(Digest, &SeriesKey)> = series.keys().map(|key| (Digest::of_value(key), key)).collect();
    let mut ids = Vec::with_capacity(keyed.len());
    for keys in keyed.chunks(ROWS_PER_STATEMENT) {
        ids.extend(series_ids(connection, start_ms, keys).await?);
    }
    let values = ids.into_iter().zip(series.values()).flat_map(|(id, statistics)| {
        statistics.iter().map(move |(statistic, interval)| (id, *statistic, interval))
    });
    let mut values: Vec<_> = values.collect();
    if may_pack && values.len() > MAX_UNPACKED_VALUES {
        // Keep one value of each statistic as a plain row, because released dashboards list the statistics from
        // `window_values`.
        let mut seen_statistics = BTreeSet::new();
        let mut to_pack = Vec::new();
        for value @ (_, statistic, _) in std::mem::take(&mut values) {
            let is_first = seen_statistics.insert(statistic);
            if is_first {
                values.push(value);
            } else {
                to_pack.push(value);
            }
        }
        packed_windows::insert_values(connection, start_ms, to_pack).await?;
    }
    for rows in values.chunks(ROWS_PER_STATEMENT) {
        insert_value_rows(connection, start_ms, rows).await?;
    }
    Ok(())
}

async fn insert_value_rows(
    connection: &mut PgConnection,
    start_ms: i64,
    rows: &[(i64, Statistic, &Interval)],
) -> Result<(), ApplyError> {
    let mut ids = Vec::with_capacity(rows.len());
    let mut statistics = Vec::with_capacity(rows.len());
    let mut values = IntervalColumns::default();
    for (id, statistic, interval) in rows {
        ids.push(*id);
        statistics.push(statistic.as_str().to_owned());
        values.push(Some(interval));
    }
    sqlx::query!(
        "INSERT INTO window_values (start_at, series, statistic, low, median, high)
         SELECT from_unix_ms($1), series, statistic, low::numeric, median::numeric, high::numeric
         FROM UNNEST($2::bigint[], $3::text[], $4::text[], $5::text[], $6::text[])
             AS v (series, statistic, low, median, high)",
        start_ms,
        &ids,
        &statistics,
        &values.low as &[Option<String>],
        &values.median as &[Option<String>],
        &values.high as &[Option<String>],
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("window_values"))?;
    Ok(())
}

/// Returns the IDs of these series in the same order, and inserts any that are new.
///
/// The lookup sends only digests, because names are long and nearly always stored already. Each series is
/// marked as used on the window's day, so its row is updated at most once a day.
async fn series_ids(
    connection: &mut PgConnection,
    start_ms: i64,
    keys: &[(Digest, &SeriesKey)],
) -> Result<Vec<i64>, ApplyError> {
    let digests: Vec<Vec<u8>> = keys.iter().map(|(digest, _)| digest.as_bytes().to_vec()).collect();
    loop {
        let ids = sqlx::query_scalar!(
            "WITH known AS MATERIALIZED (
                 SELECT k.position, s.id, s.last_used
                 FROM UNNEST($1::bytea[]) WITH ORDINALITY AS k (digest, position)
                 LEFT JOIN LATERAL (SELECT id, last_used FROM series WHERE digest = k.digest LIMIT 1) AS s ON true
             ), marked AS (
                 UPDATE series SET last_used = date_trunc('day', from_unix_ms($2), 'UTC')
                 WHERE id = ANY (ARRAY(
                     SELECT id FROM known WHERE id IS NOT NULL
                         AND (last_used IS NULL OR last_used < date_trunc('day', from_unix_ms($2), 'UTC'))))
             )
             SELECT id AS \"id?\" FROM known ORDER BY position",
            &digests,
            start_ms,
        )
        .fetch_all(&mut *connection)
        .await
        .map_err(StatementError::error_mapper_for_table("series"))?;
        let unknown: Vec<_> =
            keys.iter().zip(&ids).filter(|(_, id)| id.is_none()).map(|(key, _)| *key).collect();
        if unknown.is_empty() {
            return Ok(ids.into_iter().flatten().collect());
        }
        // The next iteration finds the IDs of the new series.
        insert_series(connection, &unknown).await?;
    }
}

async fn insert_series(
    connection: &mut PgConnection,
    unknown: &[(Digest, &SeriesKey)],
) -> Result<(), ApplyError> {
    let mut rows = SeriesColumns::default();
    for (digest, key) in unknown {
        rows.digest.push(digest.as_bytes().to_vec());
        rows.key.push(borsh::to_vec(key).expect("writing to memory does not fail"));
        rows.source.push(sanitize_text(key.source.as_str()));
        rows.name.push(sanitize_text(&key.name));
        rows.attributes.push(attributes_json(&key.attributes));
        rows.resource.push(attributes_json(&key.resource));
    }
    sqlx::query!(
        "INSERT INTO series (digest, key, source, name, attributes, resource)
         SELECT digest, key, source, name, attributes::jsonb, resource::jsonb
         FROM UNNEST($1::bytea[], $2::bytea[], $3::text[], $4::text[], $5::text[], $6::text[])
             AS s (digest, key, source, name, attributes, resource)",
        &rows.digest,
        &rows.key,
        &rows.source,
        &rows.name,
        &rows.attributes,
        &rows.resource,
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("series"))?;
    Ok(())
}

#[derive(Default)]
struct SeriesColumns {
    digest: Vec<Vec<u8>>,
    key: Vec<Vec<u8>>,
    source: Vec<String>,
    name: Vec<String>,
    attributes: Vec<String>,
    resource: Vec<String>,
}

/// Stores a range of windows for which there were no reports.
pub(crate) async fn insert_gap(
    connection: &mut PgConnection,
    position: ChangePosition,
    first: WindowIndex,
    last: WindowIndex,
    cycle: CycleNumber,
) -> Result<(), ApplyError> {
    sqlx::query!(
        "INSERT INTO window_gaps (cycle, first_window, last_window, height) VALUES ($1, $2, $3, $4)",
        to_bigint_checked("window_gaps", "cycle", cycle.number())?,
        to_bigint_checked("window_gaps", "first_window", first.index())?,
        to_bigint_checked("window_gaps", "last_window", last.index())?,
        position.height,
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("window_gaps"))?;
    Ok(())
}

/// Serializes an agent's reported state, which the metrics contradict, as a JSON object.
fn contradicted_state_json(claim: &ContradictedClaim) -> String {
    let claim = ContradictedClaim { series: sanitize_text(&claim.series), ..claim.clone() };
    serde_json::to_string(&claim).expect("strings and integers are valid JSON")
}

/// The findings of one block, batched into one SQL statement.
#[derive(Default)]
pub(crate) struct FindingRows {
    ordinal: Vec<i32>,
    cycle: Vec<i64>,
    policy: Vec<Option<String>>,
    symptom: Vec<String>,
    window_index: Vec<i64>,
    window_start_ms: Vec<i64>,
    since_ms: Vec<i64>,
    observed: IntervalColumns,
    against: Vec<Option<String>>,
    claim: Vec<Option<String>>,
}

impl FindingRows {
    pub(crate) fn push(
        &mut self,
        position: ChangePosition,
        cycle: CycleNumber,
        finding: &Finding,
    ) -> Result<(), ApplyError> {
        self.ordinal.push(position.ordinal);
        self.cycle.push(to_bigint_checked("findings", "cycle", cycle.number())?);
        self.policy.push(finding.policy.as_deref().map(sanitize_text));
        self.symptom.push(finding.symptom.as_str().to_owned());
        self.window_index.push(to_bigint_checked("findings", "window_index", finding.window.index())?);
        self.window_start_ms.push(to_timestamp_ms(finding.window.start(position.window)));
        self.since_ms.push(to_timestamp_ms(finding.since));
        self.observed.push(finding.observed.as_ref());
        self.against.push(finding.against.map(|quantity| quantity.to_string()));
        self.claim.push(finding.claim.as_deref().map(contradicted_state_json));
        Ok(())
    }

    pub(crate) async fn insert(self, connection: &mut PgConnection, height: i64) -> Result<(), ApplyError> {
        if self.ordinal.is_empty() {
            return Ok(());
        }
        // A finding may refer to a day that has no window in this block, so its partition may not exist yet.
        sqlx::query!(
            "SELECT ensure_day_partition('findings', day)
             FROM (SELECT DISTINCT date_trunc('day', from_unix_ms(ms), 'UTC') AS day
                   FROM UNNEST($1::bigint[]) AS w (ms)) AS days",
            &self.window_start_ms,
        )
        .execute(&mut *connection)
        .await
        .map_err(StatementError::error_mapper_for_table("findings"))?;
        sqlx::query!(
            "INSERT INTO findings (height, ordinal, cycle, policy, symptom, window_index, window_start, since,
                                   observed_low, observed_median, observed_high, against, claim)
             SELECT $1, ordinal, cycle, policy, symptom, window_index, from_unix_ms(window_start_ms),
                    from_unix_ms(since_ms), low::numeric, median::numeric, high::numeric, against::numeric,
                    claim::jsonb
             FROM UNNEST($2::integer[], $3::bigint[], $4::text[], $5::text[], $6::bigint[], $7::bigint[],
                         $8::bigint[], $9::text[], $10::text[], $11::text[], $12::text[], $13::text[])
                 AS f (ordinal, cycle, policy, symptom, window_index, window_start_ms, since_ms,
                       low, median, high, against, claim)",
            height,
            &self.ordinal,
            &self.cycle,
            &self.policy as &[Option<String>],
            &self.symptom,
            &self.window_index,
            &self.window_start_ms,
            &self.since_ms,
            &self.observed.low as &[Option<String>],
            &self.observed.median as &[Option<String>],
            &self.observed.high as &[Option<String>],
            &self.against as &[Option<String>],
            &self.claim as &[Option<String>],
        )
        .execute(connection)
        .await
        .map_err(StatementError::error_mapper_for_table("findings"))?;
        Ok(())
    }
}
