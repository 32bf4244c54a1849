//! Reads what a replica no longer holds in memory: plans, evidence bundles, history and the audit trail.
//!
//! It uses a separate connection, so requests never delay the writer. Invariant: at most one query runs at a
//! time, and no caller waits longer than [`READ_TIMEOUT`].

mod queries;

use sqlx::PgConnection;
use std::{fmt, ops::Range, time::Duration};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout_at},
};

use self::queries::ArchiveQuery;
pub use self::queries::AuditDocuments;
use crate::{
    address::DatabaseAddress,
    connect::{EXPIRE_WHEN_IDLE, configure_session},
    error::ConnectError,
};
use quorate_explain::{Explanation, HistoryEntry, HistoryFilter};
use quorate_types::{CycleNumber, Digest, Height, Millis, TargetId, UnixMillis};

/// The timeout for one database read. It is shorter than the 3 s that clients wait for a replica, so that
/// they still receive the documents held in memory when the database is slow.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// How long reads fail immediately after a timeout. Without this backoff, listing all targets would wait for
/// the timeout once per target.
const BACKOFF_AFTER_TIMEOUT: Duration = Duration::from_secs(5);

/// A read-only client of a replica's database. It connects on first use.
pub struct ArchiveReader {
    url: Box<dyn Fn() -> String + Send + Sync>,
    session: Mutex<ReaderSession>,
}

/// The times for which a database has history and reasons.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordedPeriods {
    /// The start and end of each run of recorded blocks, oldest first. A run from the first block starts at zero.
    pub periods: Vec<(UnixMillis, UnixMillis)>,
    /// The start of the oldest stored window. Findings and reasons from before it have expired.
    pub oldest_window: Option<UnixMillis>,
    /// The time of the last cycle with a quorum of reports, at or before the requested time.
    pub last_cycle: Option<UnixMillis>,
    /// Whether blocks are missing, because the database continued from a checkpoint.
    pub has_gaps: bool,
}

#[derive(Default)]
struct ReaderSession {
    connection: Option<PgConnection>,
    timed_out_at: Option<Instant>,
}

impl ArchiveReader {
    /// `url` is called for each connection.
    #[must_use]
    pub fn new(url: impl Fn() -> String + Send + Sync + 'static) -> Self {
        Self { url: Box::new(url), session: Mutex::default() }
    }

    /// Reads up to `limit` plan envelopes of a target, going back in time from sequence number `before`. The
    /// first entry is the plan at `before` or the next one after it, so that the caller can follow the `prev`
    /// links from there. If there is no such plan, the first entry is the newest plan.
    pub async fn fetch_plans(
        &self,
        target: &TargetId,
        before: CycleNumber,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, ConnectError> {
        self.read(ArchiveQuery::Plans { target, before, limit }).await
    }

    /// Reads the evidence bundle with this digest, if it is stored.
    pub async fn fetch_bundle(&self, digest: Digest) -> Result<Option<Vec<u8>>, ConnectError> {
        Ok(self.read(ArchiveQuery::Bundle(digest)).await?.pop())
    }

    /// Reads the newest `limit` history entries that match, newest first.
    pub async fn fetch_history(
        &self,
        filter: &HistoryFilter,
        limit: usize,
    ) -> Result<Vec<HistoryEntry>, ConnectError> {
        let rows = self.read(ArchiveQuery::History { filter, limit }).await?;
        Ok(rows.iter().filter_map(|row| serde_json::from_slice(row).ok()).collect())
    }

    /// Reads the reasons that held at `at` for the policy, template or target `name`. It returns up to
    /// `limit` of them, for the policies whose names follow `after`. A row that cannot be decoded is skipped.
    pub async fn fetch_reasons(
        &self,
        name: &str,
        at: UnixMillis,
        after: &str,
        limit: usize,
    ) -> Result<Vec<Explanation>, ConnectError> {
        let rows = self.read(ArchiveQuery::Reasons { name, at, after, limit }).await?;
        Ok(rows.iter().filter_map(|row| serde_json::from_slice(row).ok()).collect())
    }

    /// Reads which times are recorded, and the last control cycle up to `at`.
    pub async fn fetch_recorded_periods(&self, at: UnixMillis) -> Result<RecordedPeriods, ConnectError> {
        let row = self.read(ArchiveQuery::Periods { at }).await?.pop().unwrap_or_default();
        let (periods, oldest_window, last_cycle, has_gaps) = serde_json::from_slice(&row).unwrap_or_default();
        Ok(RecordedPeriods { periods, oldest_window, last_cycle, has_gaps })
    }

    /// Reads the envelope of the operator request with this digest, if it is stored.
    pub async fn fetch_request(&self, digest: Digest) -> Result<Option<Vec<u8>>, ConnectError> {
        Ok(self.read(ArchiveQuery::Request(digest)).await?.pop())
    }

    /// Reads up to `limit` signed documents in log order, each with the height of its block. It starts at block
    /// `from`, and skips the first `skip` documents.
    pub async fn fetch_documents(
        &self,
        kind: AuditDocuments,
        (from, skip): (Height, u32),
        limit: usize,
    ) -> Result<Vec<(Height, Vec<u8>)>, ConnectError> {
        let rows = self.read(ArchiveQuery::Documents { kind, from, skip, limit }).await?;
        // Each row is the height as eight big-endian bytes, followed by the envelope.
        let split = |row: &Vec<u8>| {
            let (height, envelope) = row.split_first_chunk()?;
            Some((Height::new(u64::from_be_bytes(*height)), envelope.to_vec()))
        };
        Ok(rows.iter().filter_map(split).collect())
    }

    /// Reads a page of the windows that start in `period`, with these statistics of these metrics. The result
    /// is the JSON body of `GET /v1/windows`.
    pub async fn fetch_windows(
        &self,
        period: Range<UnixMillis>,
        metrics: &[String],
        statistics: &[String],
    ) -> Result<Vec<u8>, ConnectError> {
        let query = ArchiveQuery::Windows { period: &period, metrics, statistics };
        Ok(self.read(query).await?.pop().unwrap_or_default())
    }

    /// Returns a policy's readings and thresholds in a period, as the JSON of the API's `ReadingsPage`.
    pub async fn fetch_readings(
        &self,
        policy: &str,
        period: Range<UnixMillis>,
        step: Millis,
    ) -> Result<Vec<u8>, ConnectError> {
        let query = ArchiveQuery::Readings { policy, period: &period, step };
        Ok(self.read(query).await?.pop().unwrap_or_default())
    }

    /// Runs a query on the shared connection. The timeout includes the wait for other queries.
    async fn read(&self, query: ArchiveQuery<'_>) -> Result<Vec<Vec<u8>>, ConnectError> {
        let deadline = Instant::now() + READ_TIMEOUT;
        let timed_out = || ConnectError::TimedOut(READ_TIMEOUT);
        let mut session = timeout_at(deadline, self.session.lock()).await.map_err(|_| timed_out())?;
        // Fail at once after a recent timeout, so that a series of requests does not wait for each one.
        if session.timed_out_at.is_some_and(|at| at.elapsed() < BACKOFF_AFTER_TIMEOUT) {
            return Err(timed_out());
        }
        // The connection leaves the session while it is in use, so a cancelled request closes it.
        let Ok(result) = timeout_at(deadline, self.run(session.connection.take(), query)).await else {
            session.timed_out_at = Some(Instant::now());
            return Err(timed_out());
        };
        let (connection, rows) = result?;
        session.connection = Some(connection);
        Ok(rows)
    }

    /// Runs a query on the idle connection, or else on a new one. Returns that connection with the rows.
    async fn run(
        &self,
        idle: Option<PgConnection>,
        query: ArchiveQuery<'_>,
    ) -> Result<(PgConnection, Vec<Vec<u8>>), ConnectError> {
        // The server may have closed an idle connection, so a failure on it gets a second try.
        if let Some(mut connection) = idle
            && let Ok(rows) = query.fetch(&mut connection).await
        {
            return Ok((connection, rows));
        }
        let address = DatabaseAddress::parse(&(self.url)())?.named("quorate archive reader");
        let mut connection = address.connect().await.map_err(ConnectError::from_connect_error)?;
        configure_session(&mut connection, &[EXPIRE_WHEN_IDLE]).await?;
        let rows = query.fetch(&mut connection).await?;
        Ok((connection, rows))
    }
}

/// Omits the URL, which may contain a password.
impl fmt::Debug for ArchiveReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ArchiveReader").finish_non_exhaustive()
    }
}
