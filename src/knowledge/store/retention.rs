//! Days of windows: made ahead of their first row, dropped when they are older than what is kept or the database is over
//! its budget. Old heads go too, and so do the rows of other tables outside the audit trail.
//!
//! A day is counted by agreed time, never by a clock, so that a database that is rebuilt from the journal ends
//! with the same days. Invariant: nobody who reads or writes other days waits: a day is detached concurrently,
//! and what cannot be had within the session's lock timeout is left for the next time.
//!
//! A day's table that is detached takes no rows and keeps its name from the one that would: it is a leftover of a
//! sweep whose last step failed, and is dropped however young it is.

use sqlx::AssertSqlSafe;
use std::num::NonZeroU32;

use crate::{
    applied::APPLY_TIMEOUT,
    budget::Budget,
    connect::Writer,
    error::{ApplyError, StatementError},
    values::time_ms,
};
use quorate_types::{Millis, UnixMillis};

const LOG_TARGET: &str = "quorate::knowledge::store::retention";

/// How many days after agreed time's own have their partitions already: one, so that midnight finds them there.
pub const AHEAD_DAYS: u32 = 1;

/// How many tables one sweep drops at most, so that blocks wait for milliseconds, also after a long pause.
const TABLES_PER_SWEEP: i64 = 8;

/// The most rows that one sweep deletes from one table, for the same reason.
const ROWS_PER_SWEEP: i64 = 10_000;

/// How many heads one sweep removes at most; each may have 150 KB.
const HEADS_PER_SWEEP: i64 = 500;

/// The names of days' tables, with the day as the only capture.
const DAY_TABLES: &str =
    "^(?:merged_windows|window_values|readings|findings|packed_values|packed_readings)_([0-9]{8})$";

/// Days are cut in UTC and have no leap seconds.
const DAY: Millis = Millis::from_secs(86_400);

/// What a sweep did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Swept {
    /// How many tables were dropped.
    pub dropped: u64,
    /// Whether there may be more to drop at once.
    pub has_more: bool,
}

struct OldTable {
    name: String,
    parent: Option<String>,
    is_pending: bool,
}

impl Writer {
    /// Keeps to this budget from now on.
    pub const fn set_budget(&mut self, budget: Budget) {
        self.budget = budget;
    }

    /// Makes the partitions of the coming day, drops days that ended at least `keep_days` before the day of `now`, which
    /// is agreed time, or else the oldest day if the budget asks for it. Deletes old heads, and the refusals, conduct facts,
    /// advice, window gaps, block headers and series that are older than every remaining window.
    ///
    /// # Errors
    /// [`ApplyError::Statement`] when the server refused, for one because somebody reads an old day for longer
    /// than a lock is waited for: the connection is as good as before. [`ApplyError::TimedOut`] when it says
    /// nothing. What was begun is finished by a later sweep.
    #[tracing::instrument(target = LOG_TARGET, name = "sweep days", skip_all)]
    pub async fn sweep(&mut self, keep_days: NonZeroU32, now: UnixMillis) -> Result<Swept, ApplyError> {
        in_time(self.make_days(now)).await?;
        let mut oldest = now.minus(DAY.times(u64::from(keep_days.get())));
        let mut swept = self.drop_before(oldest).await?;
        let heads = in_time(self.remove_heads(oldest)).await?;
        if !swept.has_more
            && let Some(day) = in_time(self.day_over_budget(now)).await?
        {
            oldest = oldest.max(day.plus(DAY));
            let dropped = self.drop_before(oldest).await?.dropped;
            swept = Swept { dropped: swept.dropped + dropped, has_more: dropped > 0 };
        }
        let rows = in_time(self.remove_old_rows(oldest.plus(DAY))).await?;
        let series = in_time(self.remove_unused_series()).await?;
        swept.has_more |= rows.max(series) == ROWS_PER_SWEEP || heads == HEADS_PER_SWEEP.unsigned_abs();
        Ok(swept)
    }

    /// The start of the oldest day, if the tables are over their budget. The day of `now` always stays.
    async fn day_over_budget(&mut self, now: UnixMillis) -> Result<Option<UnixMillis>, StatementError> {
        let Some(most) = self.budget.drops_above() else { return Ok(None) };
        let found = sqlx::query!(
            r#"SELECT sum(pg_total_relation_size(oid))::bigint AS "bytes!",
                      to_date(min(substring(relname::text, $1::text)), 'YYYYMMDD') - date '1970-01-01' AS day
               FROM pg_class WHERE relkind = 'r' AND relnamespace = current_schema()::regnamespace"#,
            DAY_TABLES,
        )
        .fetch_one(&mut self.connection)
        .await
        .map_err(StatementError::on("merged_windows"))?;
        if found.bytes <= most {
            return Ok(None);
        }
        let day = found
            .day
            .and_then(|day| u64::try_from(day).ok())
            .map(|day| UnixMillis::ZERO.plus(DAY.times(day)));
        let day = day.filter(|day| day.plus(DAY) <= now);
        if day.is_some() {
            tracing::info!(
                target: LOG_TARGET,
                bytes = found.bytes,
                "the database is near database_max_gb: dropping its oldest day"
            );
        } else {
            tracing::warn!(
                target: LOG_TARGET,
                bytes = found.bytes,
                "the database is near or above database_max_gb and has no old day left to drop: raise it, or archive \
                 evidence_bundles"
            );
        }
        Ok(day)
    }

    /// Removes heads that are older than this, or than the newest that fill their budget.
    async fn remove_heads(&mut self, oldest: UnixMillis) -> Result<u64, StatementError> {
        let removed = sqlx::query!(
            "DELETE FROM heads WHERE (shard, epoch, number) IN (
                 SELECT shard, epoch, number FROM heads
                 WHERE agreed_time < greatest(from_unix_ms($1), (
                     SELECT agreed_time
                     FROM (SELECT agreed_time, sum(octet_length(body)) OVER (ORDER BY agreed_time DESC) AS bytes
                           FROM heads WHERE agreed_time >= from_unix_ms($1)) AS newest
                     WHERE bytes > $2 ORDER BY agreed_time DESC LIMIT 1))
                 ORDER BY agreed_time LIMIT $3)",
            time_ms(oldest),
            self.budget.head_bytes(),
            HEADS_PER_SWEEP,
        )
        .execute(&mut self.connection)
        .await
        .map_err(StatementError::on("heads"))?;
        Ok(removed.rows_affected())
    }

    /// Deletes rows of blocks below the oldest window, if that window is of the oldest day: in a younger database nothing is old.
    /// Returns the largest number of rows deleted from one table.
    async fn remove_old_rows(&mut self, oldest_day_ends: UnixMillis) -> Result<i64, StatementError> {
        sqlx::query_scalar!(
            r#"WITH oldest AS (
                   SELECT height FROM merged_windows WHERE start_at < from_unix_ms($1) ORDER BY start_at LIMIT 1
               ), old_refusals AS (
                   DELETE FROM refusals WHERE (height, ordinal) IN (
                       SELECT height, ordinal FROM refusals WHERE height < (TABLE oldest) ORDER BY 1, 2 LIMIT $2)
                   RETURNING 1
               ), old_facts AS (
                   DELETE FROM conduct_facts WHERE (height, ordinal) IN (
                       SELECT height, ordinal FROM conduct_facts WHERE height < (TABLE oldest) ORDER BY 1, 2 LIMIT $2)
                   RETURNING 1
               ), old_advice AS (
                   DELETE FROM advice WHERE (height, ordinal) IN (
                       SELECT height, ordinal FROM advice WHERE height < (TABLE oldest) ORDER BY 1, 2 LIMIT $2)
                   RETURNING 1
               ), old_gaps AS (
                   DELETE FROM window_gaps WHERE cycle IN (
                       SELECT cycle FROM window_gaps WHERE height < (TABLE oldest) ORDER BY 1 LIMIT $2)
                   RETURNING 1
               ), old_headers AS (
                   DELETE FROM block_headers WHERE height IN (
                       SELECT height FROM block_headers WHERE height < (TABLE oldest) ORDER BY 1 LIMIT $2)
                   RETURNING 1
               )
               SELECT greatest((SELECT count(*) FROM old_refusals), (SELECT count(*) FROM old_facts),
                               (SELECT count(*) FROM old_advice), (SELECT count(*) FROM old_gaps),
                               (SELECT count(*) FROM old_headers)) AS "rows!""#,
            time_ms(oldest_day_ends),
            ROWS_PER_SWEEP,
        )
        .fetch_one(&mut self.connection)
        .await
        .map_err(StatementError::on("refusals, conduct_facts, advice, window_gaps or block_headers"))
    }

    /// Deletes series that no remaining window uses, and returns how many. It deletes none while there is a window that an earlier
    /// program stored, because the series of that window are not marked.
    async fn remove_unused_series(&mut self) -> Result<i64, StatementError> {
        let removed = sqlx::query!(
            "DELETE FROM series WHERE id IN (
                 SELECT id FROM series
                 WHERE coalesce(last_used, '-infinity') < (
                     SELECT date_trunc('day', min(start_at), 'UTC') FROM merged_windows HAVING bool_and(marks_series))
                 LIMIT $1)",
            ROWS_PER_SWEEP,
        )
        .execute(&mut self.connection)
        .await
        .map_err(StatementError::on("series"))?;
        Ok(removed.rows_affected().cast_signed())
    }

    /// Drops tables that an earlier sweep has detached, or half detached, and no more: blocks may need their days,
    /// when more days are kept than before or an older backup is caught up.
    ///
    /// # Errors
    /// As [`Self::sweep`].
    pub async fn drop_leftovers(&mut self) -> Result<Swept, ApplyError> {
        self.drop_before(UnixMillis::ZERO).await
    }

    async fn drop_before(&mut self, day: UnixMillis) -> Result<Swept, ApplyError> {
        let old = in_time(self.tables_to_drop(day)).await?;
        let has_more = i64::try_from(old.len()).is_ok_and(|count| count == TABLES_PER_SWEEP);
        let mut dropped = 0;
        for table in old {
            self.drop_day(table).await?;
            dropped += 1;
        }
        Ok(Swept { dropped, has_more })
    }

    async fn make_days(&mut self, now: UnixMillis) -> Result<(), StatementError> {
        sqlx::query!(
            "SELECT ensure_day_partitions(from_unix_ms($1) + day * interval '24 hours')
             FROM generate_series(0, $2::integer) AS day",
            time_ms(now),
            i32::try_from(AHEAD_DAYS).unwrap_or_default(),
        )
        .execute(&mut self.connection)
        .await
        .map_err(StatementError::on("merged_windows"))?;
        Ok(())
    }

    /// The oldest tables of the days before the day of a time, and leftovers of any day.
    async fn tables_to_drop(&mut self, day: UnixMillis) -> Result<Vec<OldTable>, StatementError> {
        sqlx::query_as!(
            OldTable,
            r#"SELECT c.relname AS "name!", p.relname AS "parent?",
                      coalesce(i.inhdetachpending, false) AS "is_pending!"
               FROM pg_class c
               LEFT JOIN pg_inherits i ON i.inhrelid = c.oid
               LEFT JOIN pg_class p ON p.oid = i.inhparent
               WHERE c.relkind = 'r' AND c.relnamespace = current_schema()::regnamespace
                   AND c.relname ~ $3
                   AND (p.oid IS NULL OR i.inhdetachpending
                        OR right(c.relname, 8) < to_char(from_unix_ms($1) AT TIME ZONE 'UTC', 'YYYYMMDD'))
               ORDER BY right(c.relname, 8), c.relname LIMIT $2"#,
            time_ms(day),
            TABLES_PER_SWEEP,
            DAY_TABLES,
        )
        .fetch_all(&mut self.connection)
        .await
        .map_err(StatementError::on("merged_windows"))
    }

    async fn drop_day(&mut self, table: OldTable) -> Result<(), ApplyError> {
        let OldTable { name, parent, is_pending } = table;
        if let Some(parent) = parent {
            let how = if is_pending { "FINALIZE" } else { "CONCURRENTLY" };
            in_time(self.run(format!("ALTER TABLE {parent} DETACH PARTITION {name} {how}"))).await?;
        }
        // Nobody finds the table through its parent any more.
        in_time(self.run(format!("DROP TABLE {name}"))).await
    }

    /// Runs a statement whose names were read from the catalogue by a strict pattern.
    async fn run(&mut self, statement: String) -> Result<(), StatementError> {
        sqlx::raw_sql(AssertSqlSafe(statement))
            .execute(&mut self.connection)
            .await
            .map_err(StatementError::on("merged_windows"))?;
        Ok(())
    }
}

pub(crate) async fn in_time<T>(
    work: impl Future<Output = Result<T, StatementError>>,
) -> Result<T, ApplyError> {
    match tokio::time::timeout(APPLY_TIMEOUT, work).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(ApplyError::TimedOut(APPLY_TIMEOUT)),
    }
}
