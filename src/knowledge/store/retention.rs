//! Data retention. Daily partitions are created in advance, and dropped when they exceed the retention period
//! or the database is over its size limit. Old heads and old rows of other tables outside the audit trail are
//! deleted too.
//!
//! Days are counted in agreed time, never by the local clock, so a database rebuilt from the journal ends up
//! with the same days. Invariant: reads and writes on other days are never blocked. Partitions are detached
//! concurrently, and any step that exceeds the session's lock timeout is left for the next sweep.
//!
//! A detached partition is left over from a sweep whose last step failed. It accepts no rows, and its name
//! blocks the creation of a replacement, so it is dropped regardless of its age.

use sqlx::AssertSqlSafe;
use std::num::NonZeroU32;

use crate::{
    applied_height::APPLY_TIMEOUT,
    budget::StorageBudget,
    connect::StoreWriter,
    error::{ApplyError, StatementError},
    history,
    values::to_timestamp_ms,
};
use quorate_types::{Millis, UnixMillis};

const LOG_TARGET: &str = "quorate::knowledge::store::retention";

/// The number of future days whose partitions are created in advance. One day ensures that they exist at
/// midnight.
pub const PRECREATED_DAYS: u32 = 1;

/// The maximum number of tables that one retention sweep (a pass that deletes old data) drops. With this
/// limit, a sweep delays the storing of new blocks by only milliseconds, even after long downtime.
const TABLES_PER_SWEEP: i64 = 8;

/// The maximum number of rows that one retention sweep deletes from one table, so that storing new blocks is
/// not delayed.
const ROWS_PER_SWEEP: i64 = 10_000;

/// The maximum number of heads that one retention sweep deletes. Each head can be 150 KB.
const HEADS_PER_SWEEP: i64 = 500;

/// The regular expression for the names of daily partitions. Its only capture group is the date.
const DAY_PARTITION_PATTERN: &str =
    "^(?:merged_windows|window_values|readings|findings|packed_values|packed_readings)_([0-9]{8})$";

/// The length of a day. Days are in UTC and have no leap seconds.
const DAY: Millis = Millis::from_secs(86_400);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SweepOutcome {
    /// The number of tables dropped.
    pub dropped: u64,
    /// Whether another sweep, run immediately, may find more to delete.
    pub has_more: bool,
}

struct OldTable {
    name: String,
    parent: Option<String>,
    is_pending: bool,
}

impl StoreWriter {
    /// Sets the storage budget for subsequent writes and sweeps.
    pub const fn set_budget(&mut self, budget: StorageBudget) {
        self.budget = budget;
    }

    /// Runs one retention sweep at the agreed time `now`.
    ///
    /// It creates the next day's partitions. It drops the days that ended at least `keep_days` before the
    /// current day, and then the oldest day if the database is over its budget. It also deletes old heads,
    /// and the refusals, conduct facts, shadow-mode plans, window gaps, block headers and series that are
    /// older than every remaining window.
    ///
    /// # Errors
    /// Returns [`ApplyError::Statement`] if the server rejects a statement, for example because a long query
    /// on an old day causes a lock timeout. The connection remains usable. Returns [`ApplyError::TimedOut`]
    /// if the server does not respond. A later sweep completes any unfinished work.
    #[tracing::instrument(target = LOG_TARGET, name = "sweep days", skip_all)]
    pub async fn sweep(
        &mut self,
        keep_days: NonZeroU32,
        now: UnixMillis,
    ) -> Result<SweepOutcome, ApplyError> {
        with_apply_timeout(self.create_day_partitions(now)).await?;
        let mut keep_from = retention_start(keep_days, now);
        let mut swept = self.drop_partitions_before(keep_from).await?;
        let heads = self.sweep_heads(keep_days, now).await?;

        // Drop a day early only after all expired days are gone, because that may already free enough space.
        if !swept.has_more
            && let Some(day) = with_apply_timeout(self.oldest_day_if_over_budget(now)).await?
        {
            keep_from = keep_from.max(day.plus(DAY));
            let dropped = self.drop_partitions_before(keep_from).await?.dropped;
            // The database may still be over its budget, so ask for another sweep.
            swept = SweepOutcome { dropped: swept.dropped + dropped, has_more: dropped > 0 };
        }

        // Delete the rows of other tables that are older than the remaining windows.
        let oldest_day_ends = keep_from.plus(DAY);
        let log_rows = with_apply_timeout(self.remove_old_rows(oldest_day_ends)).await?;
        let remove_history = history::remove_expired(&mut self.connection, oldest_day_ends, ROWS_PER_SWEEP);
        let history_rows = with_apply_timeout(remove_history).await?;
        let series_rows = with_apply_timeout(self.remove_unused_series()).await?;
        // A deletion that reached its limit may have left rows behind.
        let has_reached_limit = log_rows.max(history_rows).max(series_rows) == ROWS_PER_SWEEP;
        swept.has_more |= has_reached_limit || heads.has_more;
        Ok(swept)
    }

    /// Deletes only the old heads that [`Self::sweep`] would delete.
    pub async fn sweep_heads(
        &mut self,
        keep_days: NonZeroU32,
        now: UnixMillis,
    ) -> Result<SweepOutcome, ApplyError> {
        let removed = with_apply_timeout(self.remove_heads(retention_start(keep_days, now))).await?;
        Ok(SweepOutcome { dropped: 0, has_more: removed == HEADS_PER_SWEEP.unsigned_abs() })
    }

    /// Returns the start of the oldest stored day if the database is over its size budget. It never returns
    /// the current day.
    async fn oldest_day_if_over_budget(
        &mut self,
        now: UnixMillis,
    ) -> Result<Option<UnixMillis>, StatementError> {
        let Some(threshold_bytes) = self.budget.eviction_threshold_bytes() else { return Ok(None) };
        // `bytes` is the size of all tables. `day` is the oldest date in the name of a daily partition, in
        // days since 1970.
        let usage = sqlx::query!(
            r#"SELECT sum(pg_total_relation_size(oid))::bigint AS "bytes!",
                      to_date(min(substring(relname::text, $1::text)), 'YYYYMMDD') - date '1970-01-01' AS day
               FROM pg_class WHERE relkind = 'r' AND relnamespace = current_schema()::regnamespace"#,
            DAY_PARTITION_PATTERN,
        )
        .fetch_one(&mut self.connection)
        .await
        .map_err(StatementError::error_mapper_for_table("merged_windows"))?;
        if usage.bytes <= threshold_bytes {
            return Ok(None);
        }
        let days_since_epoch = usage.day.and_then(|day| u64::try_from(day).ok());
        let oldest_day = days_since_epoch.map(|days| UnixMillis::ZERO.plus(DAY.times(days)));
        // Only a day that has ended can be dropped.
        let day = oldest_day.filter(|start| start.plus(DAY) <= now);
        if day.is_some() {
            tracing::info!(
                target: LOG_TARGET,
                bytes = usage.bytes,
                "the database is near database_max_gb: deleting the oldest day of data"
            );
        } else {
            tracing::warn!(
                target: LOG_TARGET,
                bytes = usage.bytes,
                "the database is near or above database_max_gb and has no data from earlier days left \
                     to delete: raise that limit, or archive the table evidence_bundles"
            );
        }
        Ok(day)
    }

    /// Deletes heads that are older than `oldest`, and the oldest heads beyond the size limit for heads.
    /// Returns their number, which is at most `HEADS_PER_SWEEP`.
    async fn remove_heads(&mut self, oldest: UnixMillis) -> Result<u64, StatementError> {
        // The inner query adds up the sizes from the newest head backwards, and finds the time at which they
        // exceed the limit. The later of that time and `oldest` is the cutoff.
        let removed = sqlx::query!(
            "DELETE FROM heads WHERE (shard, epoch, number) IN (
                 SELECT shard, epoch, number FROM heads
                 WHERE agreed_time < greatest(from_unix_ms($1), (
                     SELECT agreed_time
                     FROM (SELECT agreed_time, sum(octet_length(body)) OVER (ORDER BY agreed_time DESC) AS bytes
                           FROM heads WHERE agreed_time >= from_unix_ms($1)) AS newest
                     WHERE bytes > $2 ORDER BY agreed_time DESC LIMIT 1))
                 ORDER BY agreed_time LIMIT $3)",
            to_timestamp_ms(oldest),
            self.budget.max_head_bytes(),
            HEADS_PER_SWEEP,
        )
        .execute(&mut self.connection)
        .await
        .map_err(StatementError::error_mapper_for_table("heads"))?;
        Ok(removed.rows_affected())
    }

    /// Deletes the refusals, conduct facts, shadow-mode plans, window gaps and headers of blocks older than
    /// the oldest stored window, up to `ROWS_PER_SWEEP` of each. Returns the largest number of rows deleted
    /// from one table. Nothing is deleted unless that window starts before `oldest_day_ends`, because no rows
    /// can have expired in a younger database.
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
            to_timestamp_ms(oldest_day_ends),
            ROWS_PER_SWEEP,
        )
        .fetch_one(&mut self.connection)
        .await
        .map_err(StatementError::error_mapper_for_table("refusals, conduct_facts, advice, window_gaps or block_headers"))
    }

    /// Deletes up to `ROWS_PER_SWEEP` series that were last used before the oldest stored day, and returns
    /// their number. Nothing is deleted while the database still has a window written by an older version of
    /// quorate, because that version did not mark series as used.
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
        .map_err(StatementError::error_mapper_for_table("series"))?;
        Ok(removed.rows_affected().cast_signed())
    }

    /// Drops only the partitions that an earlier sweep left fully or partly detached. New blocks may need
    /// those days again if the retention period was increased or an older backup is catching up.
    pub async fn drop_detached_partitions(&mut self) -> Result<SweepOutcome, ApplyError> {
        self.drop_partitions_before(UnixMillis::ZERO).await
    }

    /// Drops a limited number of the partitions that precede `day` or were left detached.
    async fn drop_partitions_before(&mut self, day: UnixMillis) -> Result<SweepOutcome, ApplyError> {
        let old = with_apply_timeout(self.tables_to_drop(day)).await?;
        // A list that has reached its limit may be incomplete.
        let has_more = i64::try_from(old.len()).is_ok_and(|count| count == TABLES_PER_SWEEP);
        let mut dropped = 0;
        for table in old {
            self.drop_day_partition(table).await?;
            dropped += 1;
        }
        Ok(SweepOutcome { dropped, has_more })
    }

    async fn create_day_partitions(&mut self, now: UnixMillis) -> Result<(), StatementError> {
        sqlx::query!(
            "SELECT ensure_day_partitions(from_unix_ms($1) + day * interval '24 hours')
             FROM generate_series(0, $2::integer) AS day",
            to_timestamp_ms(now),
            i32::try_from(PRECREATED_DAYS).unwrap_or_default(),
        )
        .execute(&mut self.connection)
        .await
        .map_err(StatementError::error_mapper_for_table("merged_windows"))?;
        Ok(())
    }

    /// Returns the daily partitions to drop: the oldest of those that precede the day containing `day`, and
    /// any partition that an earlier cleanup left detached.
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
            to_timestamp_ms(day),
            TABLES_PER_SWEEP,
            DAY_PARTITION_PATTERN,
        )
        .fetch_all(&mut self.connection)
        .await
        .map_err(StatementError::error_mapper_for_table("merged_windows"))
    }

    /// Detaches a partition, unless it has no parent any more, and drops it.
    async fn drop_day_partition(&mut self, table: OldTable) -> Result<(), ApplyError> {
        let OldTable { name, parent, is_pending } = table;
        if let Some(parent) = parent {
            // `FINALIZE` completes a concurrent detach that was interrupted.
            let how = if is_pending { "FINALIZE" } else { "CONCURRENTLY" };
            with_apply_timeout(
                self.execute_ddl(format!("ALTER TABLE {parent} DETACH PARTITION {name} {how}")),
            )
            .await?;
        }
        // The table is detached, so queries on the parent table no longer use it.
        with_apply_timeout(self.execute_ddl(format!("DROP TABLE {name}"))).await
    }

    /// Runs a dynamically built statement. Its identifiers must come from the system catalog and match a
    /// strict pattern.
    async fn execute_ddl(&mut self, statement: String) -> Result<(), StatementError> {
        sqlx::raw_sql(AssertSqlSafe(statement))
            .execute(&mut self.connection)
            .await
            .map_err(StatementError::error_mapper_for_table("merged_windows"))?;
        Ok(())
    }
}

fn retention_start(keep_days: NonZeroU32, now: UnixMillis) -> UnixMillis {
    now.minus(DAY.times(u64::from(keep_days.get())))
}

pub(crate) async fn with_apply_timeout<T>(
    work: impl Future<Output = Result<T, StatementError>>,
) -> Result<T, ApplyError> {
    match tokio::time::timeout(APPLY_TIMEOUT, work).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(ApplyError::TimedOut(APPLY_TIMEOUT)),
    }
}
