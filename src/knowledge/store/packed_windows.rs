//! Stores large windows compactly as arrays. `migrations/additions/0003_packed_windows.sql` describes the
//! layout.
//!
//! Invariant: the views `all_values` and `all_readings` return exactly the values that were packed.

use sqlx::PgConnection;
use std::{
    collections::BTreeMap,
    fmt::{Display, Write as _},
};

use crate::{error::StatementError, values::ReadingRow};
use quorate_documents::{finding::Interval, policy::Statistic, reading::IndicatorReading};

/// The number of series or indicators per row. The SQL views use the same number. It is chosen so that two
/// uncompressed rows fill an 8 KB page.
const ENTRIES_PER_ROW: u16 = 470;

/// A builder for a Postgres array literal. Elements must be set in index order, and skipped indexes become
/// nulls.
#[derive(Default)]
struct SparseArray {
    text: String,
    length: i64,
}

impl SparseArray {
    fn set(&mut self, position: i64, element: Option<impl Display>) {
        let Some(element) = element else { return };
        self.text.extend((self.length..position).map(|_| "NULL,"));
        write!(self.text, "{element},").expect("writing to memory does not fail");
        self.length = position + 1;
    }

    fn to_sql_literal(&self) -> String {
        format!("{{{}}}", self.text.trim_end_matches(','))
    }
}

/// The array columns of one database row that stores many values of a window compactly. `kind`, `since_ms`
/// and `learned_interval_ms` are used only for the readings of policies, not for series values.
#[derive(Default)]
struct PackedRow {
    billionths: SparseArray,
    median: SparseArray,
    low: SparseArray,
    high: SparseArray,
    kind: SparseArray,
    since_ms: SparseArray,
    learned_interval_ms: SparseArray,
}

impl PackedRow {
    /// Stores an interval compactly: its median as an integer of billionths if that fits, and its bounds only
    /// if they differ from the median.
    fn set(&mut self, position: i64, Interval { low, median, high }: &Interval) {
        let billionths = i64::try_from(median.as_nanos()).ok();
        self.billionths.set(position, billionths);
        self.median.set(position, billionths.is_none().then_some(median));
        self.low.set(position, (low != median).then_some(low));
        self.high.set(position, (high != median).then_some(high));
    }
}

fn column_literals<K>(rows: &BTreeMap<K, PackedRow>, of: fn(&PackedRow) -> &SparseArray) -> Vec<String> {
    rows.values().map(|row| of(row).to_sql_literal()).collect()
}

/// Stores a window's values in packed rows, indexed by series ID. A packed row stores the values of many
/// series as arrays, to save space.
pub(crate) async fn insert_values(
    connection: &mut PgConnection,
    start_ms: i64,
    mut values: Vec<(i64, Statistic, &Interval)>,
) -> Result<(), StatementError> {
    values.sort_unstable_by_key(|(series, ..)| *series);
    // A row holds one statistic of consecutive series. It is keyed by its first series ID.
    let mut rows: BTreeMap<(i64, Statistic), PackedRow> = BTreeMap::new();
    for (series, statistic, interval) in values {
        let position = series % i64::from(ENTRIES_PER_ROW);
        rows.entry((series - position, statistic)).or_default().set(position, interval);
    }
    let (firsts, statistics): (Vec<i64>, Vec<String>) =
        rows.keys().map(|(first, statistic)| (*first, statistic.as_str().to_owned())).unzip();
    ensure_day_partition(connection, "packed_values", start_ms).await?;
    sqlx::query!(
        "INSERT INTO packed_values (start_at, first, statistic, billionths, median, low, high)
         SELECT from_unix_ms($1), first, statistic, billionths::bigint[], median::numeric[], low::numeric[],
                high::numeric[]
         FROM UNNEST($2::bigint[], $3::text[], $4::text[], $5::text[], $6::text[], $7::text[])
             AS v (first, statistic, billionths, median, low, high)",
        start_ms,
        &firsts,
        &statistics,
        &column_literals(&rows, |row| &row.billionths),
        &column_literals(&rows, |row| &row.median),
        &column_literals(&rows, |row| &row.low),
        &column_literals(&rows, |row| &row.high),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("packed_values"))?;
    Ok(())
}

/// Stores a window's readings in packed rows. Each row holds consecutive indicators, and is keyed by the
/// first.
pub(crate) async fn insert_readings(
    connection: &mut PgConnection,
    start_ms: i64,
    readings: &[IndicatorReading],
) -> Result<(), StatementError> {
    let mut rows: BTreeMap<i64, PackedRow> = BTreeMap::new();
    for (reading, indicator) in readings.iter().zip(0_i64..) {
        let ReadingRow { kind, value, since_ms, learned_interval_ms } = ReadingRow::from_reading(reading);
        let position = indicator % i64::from(ENTRIES_PER_ROW);
        let row = rows.entry(indicator - position).or_default();
        row.kind.set(position, Some(kind));
        row.since_ms.set(position, since_ms);
        row.learned_interval_ms.set(position, learned_interval_ms);
        if let Some(value) = value {
            row.set(position, value);
        }
    }
    let firsts: Vec<i64> = rows.keys().copied().collect();
    ensure_day_partition(connection, "packed_readings", start_ms).await?;
    sqlx::query!(
        "INSERT INTO packed_readings
             (start_at, first, kind, billionths, median, low, high, since_ms, learned_interval_ms)
         SELECT from_unix_ms($1), first, kind::text[], billionths::bigint[], median::numeric[], low::numeric[],
                high::numeric[], since_ms::bigint[], learned_interval_ms::bigint[]
         FROM UNNEST($2::bigint[], $3::text[], $4::text[], $5::text[], $6::text[], $7::text[], $8::text[], $9::text[])
             AS r (first, kind, billionths, median, low, high, since_ms, learned_interval_ms)",
        start_ms,
        &firsts,
        &column_literals(&rows, |row| &row.kind),
        &column_literals(&rows, |row| &row.billionths),
        &column_literals(&rows, |row| &row.median),
        &column_literals(&rows, |row| &row.low),
        &column_literals(&rows, |row| &row.high),
        &column_literals(&rows, |row| &row.since_ms),
        &column_literals(&rows, |row| &row.learned_interval_ms),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("packed_readings"))?;
    Ok(())
}

/// Creates the table's partition for this day if it is missing. Tables that store values as arrays get a
/// partition only for days on which a window has enough values to need that format.
async fn ensure_day_partition(
    connection: &mut PgConnection,
    table: &'static str,
    start_ms: i64,
) -> Result<(), StatementError> {
    sqlx::query!("SELECT ensure_day_partition($1, from_unix_ms($2))", table, start_ms)
        .execute(connection)
        .await
        .map_err(StatementError::error_mapper_for_table(table))?;
    Ok(())
}
