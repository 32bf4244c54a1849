//! Reads plans and evidence bundles that a replica no longer holds in memory.
//!
//! It uses a separate connection, so requests never delay the writer. Invariant: at most one query runs at a
//! time, and no caller waits longer than [`READ_TIMEOUT`].

use sqlx::{ConnectOptions as _, PgConnection};
use std::{fmt, time::Duration};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout_at},
};

use crate::{
    connect::{SESSION_SETTINGS, connect_options},
    error::{ConnectError, StatementError},
    values::to_bigint_saturating,
};
use quorate_types::{CycleNumber, Digest, TargetId};

/// The timeout for one database read. It is shorter than the 3 s that clients wait for a replica, so that
/// they still receive the documents held in memory when the database is slow.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// How long reads fail immediately after a timeout. Without this backoff, listing all targets would wait for
/// the timeout once per target.
const BACKOFF_AFTER_TIMEOUT: Duration = Duration::from_secs(5);

/// A read-only client of a replica's database. It connects on first use.
pub struct ArchiveReader {
    url: String,
    session: Mutex<ReaderSession>,
}

#[derive(Default)]
struct ReaderSession {
    connection: Option<PgConnection>,
    timed_out_at: Option<Instant>,
}

/// A query for stored plans or evidence bundles. Each kind of query returns a single column of bytes.
#[derive(Clone, Copy)]
enum ArchiveQuery<'a> {
    Plans { target: &'a TargetId, before: CycleNumber, limit: usize },
    Bundle(Digest),
}

impl ArchiveReader {
    /// Creates a reader for the database at `url`.
    #[must_use]
    pub fn new(url: &str) -> Self {
        Self { url: url.to_owned(), session: Mutex::default() }
    }

    /// Reads up to `limit` plan envelopes of a target, going back in time from sequence number `before`. The
    /// first entry is the plan at `before` or the next one after it, so that the caller can follow the `prev`
    /// links from there. If there is no such plan, the first entry is the newest plan.
    ///
    /// # Errors
    /// [`ConnectError`] if the database fails or is too slow.
    pub async fn fetch_plans(
        &self,
        target: &TargetId,
        before: CycleNumber,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, ConnectError> {
        self.read(ArchiveQuery::Plans { target, before, limit }).await
    }

    /// Reads the evidence bundle with this digest, if it is stored.
    ///
    /// # Errors
    /// [`ConnectError`] if the database fails or is too slow.
    pub async fn fetch_bundle(&self, digest: Digest) -> Result<Option<Vec<u8>>, ConnectError> {
        Ok(self.read(ArchiveQuery::Bundle(digest)).await?.pop())
    }

    async fn read(&self, query: ArchiveQuery<'_>) -> Result<Vec<Vec<u8>>, ConnectError> {
        let (deadline, timed_out) = (Instant::now() + READ_TIMEOUT, || ConnectError::TimedOut(READ_TIMEOUT));
        let mut session = timeout_at(deadline, self.session.lock()).await.map_err(|_| timed_out())?;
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
        let options = connect_options(&self.url)?.application_name("quorate archive reader");
        let mut connection = options.connect().await.map_err(ConnectError::from_connect_error)?;
        sqlx::raw_sql(SESSION_SETTINGS)
            .execute(&mut connection)
            .await
            .map_err(ConnectError::from_connect_error)?;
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

impl ArchiveQuery<'_> {
    async fn fetch(self, connection: &mut PgConnection) -> Result<Vec<Vec<u8>>, StatementError> {
        match self {
            Self::Plans { target, before, limit } => sqlx::query_scalar!(
                "SELECT c.envelope FROM plans p JOIN certificates c ON c.plan = p.digest
                 WHERE p.target = $1
                     AND p.seq <= coalesce((SELECT min(seq) FROM plans WHERE target = $1 AND seq >= $2), $2)
                 ORDER BY p.seq DESC LIMIT $3",
                target.as_str(),
                to_bigint_saturating(before.number()),
                i64::try_from(limit).unwrap_or(i64::MAX),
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
        }
    }
}

/// Aliases for names from earlier releases.
#[doc(hidden)]
impl ArchiveReader {
    pub async fn bundle(&self, digest: Digest) -> Result<Option<Vec<u8>>, ConnectError> {
        self.fetch_bundle(digest).await
    }
}
