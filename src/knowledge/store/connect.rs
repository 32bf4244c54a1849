//! Opens the database. A connection checks that the database belongs to this replica and has a compatible
//! schema, then holds the writer lock until it closes.
//!
//! Every step has a timeout, so a hung server cannot block the replica. Invariant: a database that fails the
//! checks is not modified.

use sqlx::{
    AssertSqlSafe, Connection as _, PgConnection, Row as _,
    migrate::{MigrateError, Migrator},
};
use std::{sync::LazyLock, time::Duration};

use crate::{
    address::DatabaseAddress,
    applied_height::{AppliedHeight, LogGap, read_applied_height, read_newest_gap},
    budget::StorageBudget,
    error::{ConnectError, StatementError, StoreReadError},
    values::{RowDecoder, to_bigint_saturating},
};
use quorate_types::{Digest, Epoch, Height, KeyId, Millis, ReplicaIndex, View};

/// The timeout for establishing a connection, after which the database counts as unreachable.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for the checks on a new connection, which read only single rows.
const CONNECTION_CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// The timeout for migrations. A migration may copy the findings table, which grows by a few thousand rows a
/// day.
const MIGRATE_TIMEOUT: Duration = Duration::from_secs(1800);

/// The timeout for closing a connection gracefully. It is short because the server detects a closed socket
/// anyway.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum Postgres version. Timestamp conversion relies on `extract` being exact, which older versions
/// do not guarantee.
const SERVER_VERSION_MIN: i32 = 140_000;

/// The settings applied to every session. Times are shown in UTC, and nothing may hold a lock or a connection
/// indefinitely.
///
/// The server times out before the client does, so that its error reaches the client: after 5 s for a lock
/// and 10 s for a statement. The client abandons a block after [`crate::applied_height::APPLY_TIMEOUT`].
///
/// The keepalives release the database 30 s after a client machine disappears, instead of two hours. JIT is
/// off because statements touch few rows regardless of the planner's estimate, and compiling them used a
/// sixth of a busy machine's CPU time. The settings are SQL statements because poolers reject them as
/// connection parameters.
const SESSION_SETTINGS: &str = "SET timezone = 'UTC';
    SET lock_timeout = '5s';
    SET statement_timeout = '10s';
    SET idle_in_transaction_session_timeout = '30s';
    SET tcp_keepalives_idle = 15;
    SET tcp_keepalives_interval = 5;
    SET tcp_keepalives_count = 3;
    SET jit = off";

/// Makes the server end a session that has been silent for 30 s. Keepalives reach only a connection pooler, which keeps the
/// session of a lost machine, and its lock, for hours.
pub(crate) const EXPIRE_WHEN_IDLE: &str = "SET idle_session_timeout = '30s'";

/// The timeout for opening a second database connection, which is used to detect a connection pooler in
/// transaction mode. If it expires, the pooler has no capacity for another session and is assumed to be in
/// session mode.
const POOLER_TIMEOUT: Duration = Duration::from_secs(1);

/// The ID of the advisory lock that the database's writer holds. It is "quorate" in ASCII.
const WRITER_LOCK_ID: i64 = 0x0071_756f_7261_7465;

/// The database migrations known to versions of quorate that support only rules 1. Those versions reject a
/// database with any other migration, so this set must never grow.
static MIGRATIONS: Migrator = sqlx::migrate!("../../../migrations");

/// The migrations added after [`MIGRATIONS`]. They only add objects that older programs do not need, and are
/// tracked in a separate table in which unknown entries are ignored. This keeps downgrades possible.
static ADDITIVE_MIGRATIONS: LazyLock<Migrator> = LazyLock::new(|| {
    let mut additions = sqlx::migrate!("../../../migrations/additions");
    additions.dangerous_set_table_name(ADDITIVE_MIGRATIONS_TABLE);
    additions.set_ignore_missing(true);
    additions
});

const MIGRATIONS_TABLE: &str = "_sqlx_migrations";
const ADDITIVE_MIGRATIONS_TABLE: &str = "_quorate_additions";

/// The identity of the replica that owns a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreIdentity {
    pub cluster: Digest,
    /// The replica's current epoch. A database never returns to an earlier epoch.
    pub epoch: Epoch,
    /// The replica's index in the epoch's committee.
    pub replica: ReplicaIndex,
    /// The replica's key, which identifies it across epochs.
    pub key: KeyId,
    /// The height at which the epoch starts, and the parent digest of its first block. `None` for the first
    /// epoch.
    pub begins: Option<(Height, Digest)>,
}

/// The only connection that writes to a replica's database.
///
/// After any error that is not caused by the block itself, the caller drops it and reconnects. A broken
/// connection holds the writer lock until its session ends, so it cannot race with the new one.
#[derive(Debug)]
pub struct StoreWriter {
    pub(crate) connection: PgConnection,
    pub(crate) window: Millis,
    pub(crate) generation: i64,
    pub(crate) epoch: Epoch,
    /// The height at which the current epoch starts, and the parent digest of its first block. See
    /// [`StoreIdentity::begins`].
    pub(crate) begins: Option<(Height, Digest)>,
    pub(crate) applied: AppliedHeight,
    /// The newest view and height that the replica has signed durably. It is set by
    /// [`Self::record_signed_view`].
    signed: (View, Height),
    pub(crate) gap: Option<LogGap>,
    pub(crate) budget: StorageBudget,
}

impl StoreWriter {
    /// Connects, checks that the database belongs to this replica, runs pending migrations and claims the
    /// database for this process. From then on, an earlier process of the same replica cannot apply blocks.
    ///
    /// `window` is the window length, used to convert window indexes to times. `process` is the application
    /// name shown to other sessions, at most 63 bytes.
    ///
    /// # Errors
    /// Returns a [`ConnectError`], which indicates whether to retry, repair the database or use another one.
    pub async fn connect(
        url: &str,
        identity: StoreIdentity,
        window: Millis,
        process: &str,
    ) -> Result<Self, ConnectError> {
        Self::connect_to(url, identity, window, process, ExpectedContents::Anything, &[]).await
    }

    /// Connects like [`Self::connect`], but requires that the database already has its tables.
    ///
    /// # Errors
    /// Returns [`ConnectError::Emptied`] if the tables are missing. Other errors are the same as for
    /// [`Self::connect`].
    pub async fn reconnect(
        url: &str,
        identity: StoreIdentity,
        window: Millis,
        process: &str,
    ) -> Result<Self, ConnectError> {
        Self::connect_to(url, identity, window, process, ExpectedContents::Tables, &[]).await
    }

    /// Connects like [`Self::connect`], but the server ends the session, and releases its lock, once it has been unused for
    /// 30 s. The caller must [ping](Self::ping) more often.
    pub async fn connect_expiring(
        url: &str,
        identity: StoreIdentity,
        window: Millis,
        process: &str,
        found: ExpectedContents,
    ) -> Result<Self, ConnectError> {
        Self::connect_to(url, identity, window, process, found, &[EXPIRE_WHEN_IDLE]).await
    }

    /// Connects, checks the database, takes the writer lock, migrates if necessary, and reads the stored log
    /// position. `more_settings` are SQL statements that configure the session.
    async fn connect_to(
        url: &str,
        identity: StoreIdentity,
        window: Millis,
        process: &str,
        expected: ExpectedContents,
        more_settings: &[&'static str],
    ) -> Result<Self, ConnectError> {
        let address = DatabaseAddress::parse(url)?.named(process);
        let connection = with_timeout(CONNECT_TIMEOUT, async {
            address.connect().await.map_err(ConnectError::from_connect_error)
        });
        let mut connection = connection.await?;
        with_timeout(CONNECTION_CHECK_TIMEOUT, refuse_transaction_pooler(&mut connection, &address)).await?;
        with_timeout(CONNECTION_CHECK_TIMEOUT, configure_session(&mut connection, more_settings)).await?;

        let needs_migration = with_timeout(
            CONNECTION_CHECK_TIMEOUT,
            check_database_and_lock(&mut connection, identity, expected),
        )
        .await?;
        if needs_migration {
            with_timeout(MIGRATE_TIMEOUT, migrate(&mut connection)).await?;
        }

        let (generation, applied, gap) = with_timeout(CONNECTION_CHECK_TIMEOUT, async {
            let generation = register_database_owner(&mut connection, identity).await?;
            link_epoch_genesis(&mut connection, identity).await?;
            let to_connect_error = |error| match error {
                StoreReadError::Statement(error) => ConnectError::Statement(error),
                StoreReadError::Corrupt(row) => ConnectError::Corrupt(row),
            };
            let applied = read_applied_height(&mut connection).await.map_err(to_connect_error)?;
            let gap = read_newest_gap(&mut connection).await.map_err(to_connect_error)?;
            Ok((generation, applied, gap))
        })
        .await?;
        Ok(Self {
            connection,
            budget: StorageBudget::default(),
            window,
            generation,
            epoch: identity.epoch,
            begins: identity.begins,
            applied,
            signed: (View::ZERO, Height::ZERO),
            gap,
        })
    }

    /// Returns the most recent range of missing heights below the applied height, if any.
    #[must_use]
    pub const fn newest_log_gap(&self) -> Option<LogGap> {
        self.gap
    }

    /// Returns the applied height, as last read or written by this connection.
    #[must_use]
    pub const fn applied_height(&self) -> AppliedHeight {
        self.applied
    }

    /// Records the newest view and height that the replica has signed durably. The next transaction stores
    /// them.
    pub fn record_signed_view(&mut self, view: View, height: Height) {
        self.signed = self.signed.max((view, height));
    }

    /// Returns the stored log position, updated with any newer view and height that the replica has signed
    /// since. The signed view and height never decrease within an epoch.
    pub(crate) fn applied_height_with_signed_view(&self, signed: View) -> AppliedHeight {
        let stored = if self.applied.signed_epoch == self.epoch {
            (self.applied.signed_view, self.applied.signed_height)
        } else {
            (View::ZERO, Height::ZERO) // Views of different epochs are not comparable.
        };
        let (signed_view, signed_height) = stored.max(self.signed).max((signed, Height::ZERO));
        AppliedHeight { signed_epoch: self.epoch, signed_view, signed_height, ..self.applied }
    }

    /// Checks that the connection is alive.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if the server does not respond.
    pub async fn ping(&mut self) -> Result<(), ConnectError> {
        with_timeout(CONNECT_TIMEOUT, async {
            self.connection.ping().await.map_err(ConnectError::from_connect_error)
        })
        .await
    }

    /// Closes the connection, gracefully if the server responds in time.
    pub async fn close(self) {
        // Errors are ignored, because the server ends the session when the socket closes.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.connection.close()).await;
    }
}

pub(crate) async fn configure_session(
    connection: &mut PgConnection,
    more_settings: &[&'static str],
) -> Result<(), ConnectError> {
    for &settings in [SESSION_SETTINGS].iter().chain(more_settings) {
        sqlx::raw_sql(settings).execute(&mut *connection).await.map_err(ConnectError::from_connect_error)?;
    }
    Ok(())
}

async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, ConnectError>>,
) -> Result<T, ConnectError> {
    tokio::time::timeout(limit, work).await.unwrap_or(Err(ConnectError::TimedOut(limit)))
}

/// Rejects a connection pooler in transaction mode. The writer lock belongs to one backend process, so with
/// such a pooler it would be lost or never released.
///
/// To detect such a pooler, open a second connection while this one is idle. The pooler either hands this
/// connection's backend to the second, or gives this one another backend afterwards. The check passes if no
/// second connection can be opened.
async fn refuse_transaction_pooler(
    connection: &mut PgConnection,
    address: &DatabaseAddress,
) -> Result<(), ConnectError> {
    let ours = backend_pid(connection).await.map_err(ConnectError::from_connect_error)?;
    let open_second = async {
        let mut second = address.connect().await.ok()?;
        // An open transaction keeps its backend, so a pooler must give the first connection another one.
        sqlx::raw_sql("BEGIN").execute(&mut second).await.ok()?;
        let theirs = backend_pid(&mut second).await.ok()?;
        Some((second, theirs))
    };
    // If no second session is available, assume that there is no such pooler.
    let Ok(Some((second, theirs))) = tokio::time::timeout(POOLER_TIMEOUT, open_second).await else {
        return Ok(());
    };
    let is_shared =
        theirs == ours || backend_pid(connection).await.map_err(ConnectError::from_connect_error)? != ours;
    // Errors are ignored, because the server ends the session when the socket closes.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, second.close()).await;
    if is_shared { Err(ConnectError::TransactionPooler) } else { Ok(()) }
}

/// Returns the PID of the backend that serves this connection. It avoids a prepared statement, which a pooler
/// might lose.
async fn backend_pid(connection: &mut PgConnection) -> Result<i32, sqlx::Error> {
    sqlx::raw_sql("SELECT pg_backend_pid()").fetch_one(connection).await?.try_get(0)
}

/// Runs all checks without modifying the database, and takes the writer lock. Returns whether migrations are
/// pending.
async fn check_database_and_lock(
    connection: &mut PgConnection,
    identity: StoreIdentity,
    expected: ExpectedContents,
) -> Result<bool, ConnectError> {
    check_server(connection).await?;
    check_tables_complete(connection, expected).await?;
    check_owner(connection, identity).await?;
    // Run both checks, because each can also reject the database.
    let lacks_main = has_pending_migrations(connection, &MIGRATIONS, MIGRATIONS_TABLE).await?;
    let lacks_additive =
        has_pending_migrations(connection, &ADDITIVE_MIGRATIONS, ADDITIVE_MIGRATIONS_TABLE).await?;
    let needs_migration = lacks_main || lacks_additive;

    // This makes a backend that waits for a lock notice within 2 s that its client is gone. Errors are
    // ignored, because not every operating system supports it.
    let _ = sqlx::raw_sql("SET client_connection_check_interval = '2s'").execute(&mut *connection).await;
    let is_free = sqlx::query_scalar!(r#"SELECT pg_try_advisory_lock($1) AS "free!""#, WRITER_LOCK_ID)
        .fetch_one(&mut *connection)
        .await
        .map_err(StatementError::error_mapper_for_table("replica_meta"))?;
    if is_free {
        Ok(needs_migration)
    } else {
        Err(ConnectError::InUse { holder: describe_lock_holder(connection).await? })
    }
}

/// What a database is required to contain when connecting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedContents {
    /// The database may be new and empty.
    Anything,
    /// The database was in use a moment ago, so its tables must exist.
    Tables,
}

/// Rejects a database that was emptied or is being restored. `pg_restore` adds primary keys last, so a
/// missing key indicates a restore in progress. A database without tables passes only if `expected` allows a
/// new one.
async fn check_tables_complete(
    connection: &mut PgConnection,
    expected: ExpectedContents,
) -> Result<(), ConnectError> {
    if !has_table(connection, "replica_meta").await? {
        return if expected == ExpectedContents::Anything { Ok(()) } else { Err(ConnectError::Emptied) };
    }
    let query =
        "SELECT EXISTS (SELECT FROM pg_index WHERE indrelid = 'replica_meta'::regclass AND indisprimary)";
    let has_key: bool = sqlx::query_scalar(query)
        .fetch_one(connection)
        .await
        .map_err(StatementError::error_mapper_for_table("pg_index"))?;
    if has_key { Ok(()) } else { Err(ConnectError::Restoring) }
}

/// Rejects a server that is too old, or a database whose encoding is not UTF-8.
async fn check_server(connection: &mut PgConnection) -> Result<(), ConnectError> {
    let server = sqlx::query!(
        r#"SELECT current_setting('server_version_num')::integer AS "number!",
                  current_setting('server_version') AS "version!",
                  current_setting('server_encoding') AS "encoding!""#
    )
    .fetch_one(connection)
    .await
    .map_err(ConnectError::from_connect_error)?;
    if server.number < SERVER_VERSION_MIN {
        return Err(ConnectError::TooOld { version: server.version });
    }
    if server.encoding != "UTF8" {
        return Err(ConnectError::Encoding(server.encoding));
    }
    Ok(())
}

/// Rejects a database that belongs to another replica, before anything is written. The identity columns are
/// the same in every schema version.
async fn check_owner(connection: &mut PgConnection, identity: StoreIdentity) -> Result<(), ConnectError> {
    // A new database has no owner yet.
    if !has_table(connection, "replica_meta").await? {
        return Ok(());
    }
    // Tables created by older programs have no `keyid` column.
    let owner = sqlx::query!(
        "SELECT cluster, epoch, replica, (to_jsonb(replica_meta) ->> 'keyid')::bytea AS keyid FROM replica_meta"
    )
    .fetch_optional(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("replica_meta"))?;
    let Some(owner) = owner else { return Ok(()) };
    let row = RowDecoder::new("replica_meta", "singleton");
    let cluster = row.decode_digest("cluster", &owner.cluster)?;
    let epoch = Epoch::new(row.decode_counter("epoch", owner.epoch)?);
    let replica = row.decode_replica_index("replica", owner.replica)?;
    // The key identifies a replica across epochs, in which its index can change.
    let is_same_replica = match owner.keyid {
        Some(keyid) => row.decode_digest("keyid", &keyid)? == identity.key,
        None => replica == identity.replica,
    };
    // A database from a later epoch means that this replica's data directory is out of date.
    let is_ours = cluster == identity.cluster && is_same_replica && epoch <= identity.epoch;
    if is_ours { Ok(()) } else { Err(ConnectError::WrongReplica { cluster, epoch, replica }) }
}

/// Returns whether any of `migrations` have not been applied to the database yet. Fails if the database has a
/// migration that differs from this program's. Also fails if it has a newer migration, unless `migrations` is
/// set to ignore unknown ones.
async fn has_pending_migrations(
    connection: &mut PgConnection,
    migrations: &Migrator,
    table: &'static str,
) -> Result<bool, ConnectError> {
    let newest_known = migrations.iter().map(|migration| migration.version).max().unwrap_or_default();
    if !has_table(connection, table).await? {
        return Ok(true);
    }
    // sqlx creates this table, so it does not exist in the database used for compile-time query checks.
    let query = AssertSqlSafe(format!("SELECT version, success, checksum FROM {table} ORDER BY version"));
    let mut stored: Vec<(i64, bool, Vec<u8>)> = sqlx::query_as(query)
        .fetch_all(connection)
        .await
        .map_err(StatementError::error_mapper_for_table(table))?;
    if migrations.ignore_missing {
        stored.retain(|(version, ..)| *version <= newest_known);
    }
    if let Some((newest, ..)) = stored.last()
        && *newest > newest_known
    {
        return Err(ConnectError::NewerTables { stored: *newest, known: newest_known });
    }
    for (version, is_complete, checksum) in &stored {
        let ours = migrations.iter().find(|migration| migration.version == *version);
        if !is_complete || ours.is_none_or(|migration| *migration.checksum != **checksum) {
            return Err(ConnectError::OtherTables(*version));
        }
    }
    Ok(stored.len() < migrations.iter().count())
}

async fn has_table(connection: &mut PgConnection, table: &'static str) -> Result<bool, ConnectError> {
    sqlx::query_scalar!(r#"SELECT to_regclass($1) IS NOT NULL AS "there!""#, table)
        .fetch_one(connection)
        .await
        .map_err(StatementError::error_mapper_for_table(table))
        .map_err(ConnectError::from)
}

/// Describes the session that holds the writer lock. Details may be missing, because Postgres hides other
/// users' sessions.
async fn describe_lock_holder(connection: &mut PgConnection) -> Result<String, ConnectError> {
    let session = sqlx::query!(
        r#"SELECT a.pid AS "pid!", coalesce(a.application_name, '') AS "name!",
                  coalesce(host(a.client_addr), 'this machine') AS "from!",
                  to_char(a.backend_start AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS') AS since
           FROM pg_locks l JOIN pg_stat_activity a ON a.pid = l.pid
           WHERE l.locktype = 'advisory' AND l.granted AND l.objsubid = 1
               AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
               AND (l.classid::bigint << 32) | l.objid::bigint = $1"#,
        WRITER_LOCK_ID,
    )
    .fetch_optional(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("pg_locks"))?;
    let Some(session) = session else { return Ok("a process that has just exited".to_owned()) };
    let name = if session.name.is_empty() { "another process" } else { &session.name };
    let since = session.since.map_or_default(|since| format!(", since {since} UTC"));
    Ok(format!("{name} (session {} from {}{since})", session.pid, session.from))
}

/// Runs the pending migrations without a statement timeout.
async fn migrate(connection: &mut PgConnection) -> Result<(), ConnectError> {
    let to_connect_error = |error| ConnectError::Migrate(MigrateError::Execute(error));
    // A migration may scan whole tables, so only the lock timeout remains in effect.
    sqlx::raw_sql("SET statement_timeout = 0").execute(&mut *connection).await.map_err(to_connect_error)?;
    let target_version = None;
    let skips_sql = false;
    // `run` cannot be called from a task that moves between threads: its `Acquire` is not general enough.
    for migrations in [&MIGRATIONS, &*ADDITIVE_MIGRATIONS] {
        migrations
            .run_direct(target_version, &mut *connection, skips_sql)
            .await
            .map_err(ConnectError::Migrate)?;
    }
    // Restore the timeout by applying the settings again. `RESET` would restore the server's default instead.
    sqlx::raw_sql(SESSION_SETTINGS).execute(connection).await.map_err(to_connect_error)?;
    Ok(())
}

/// Stores the digest of a new epoch's genesis block in place of the digest of the last applied block. The
/// genesis block is never committed, but the epoch's first committed block names it as its parent.
async fn link_epoch_genesis(
    connection: &mut PgConnection,
    identity: StoreIdentity,
) -> Result<(), ConnectError> {
    let Some((height, block)) = identity.begins else { return Ok(()) };
    sqlx::query!(
        "UPDATE applied_height SET digest = $1 WHERE height = $2",
        block.as_bytes().as_slice(),
        to_bigint_saturating(height.number()),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("applied_height"))?;
    Ok(())
}

/// Records this replica as the database's owner, or verifies that it is. Returns this connection's
/// generation, a number that rises with each claim, by which an older connection detects that it has been
/// superseded.
async fn register_database_owner(
    connection: &mut PgConnection,
    identity: StoreIdentity,
) -> Result<i64, ConnectError> {
    let cluster = identity.cluster.as_bytes().as_slice();
    let replica = i32::from(identity.replica.as_u16());
    // An epoch above 2^63 is rejected by the comparison below, like any other mismatched epoch.
    let epoch = to_bigint_saturating(identity.epoch.number());
    let generation = sqlx::query_scalar!(
        r#"INSERT INTO replica_meta AS mine (cluster, epoch, replica, keyid, generation) VALUES ($1, $2, $3, $4, 1)
           ON CONFLICT (singleton) DO UPDATE
               SET generation = mine.generation + 1, epoch = excluded.epoch, replica = excluded.replica,
                   keyid = excluded.keyid
               WHERE mine.cluster = excluded.cluster AND mine.epoch <= excluded.epoch
                   AND coalesce(mine.keyid = excluded.keyid, mine.replica = excluded.replica)
           RETURNING generation"#,
        cluster,
        epoch,
        replica,
        identity.key.as_bytes().as_slice(),
    )
    .fetch_optional(&mut *connection)
    .await
    .map_err(StatementError::error_mapper_for_table("replica_meta"))?;
    match generation {
        Some(generation) => Ok(generation),
        // Another process claimed the database after the ownership check.
        None => {
            check_owner(connection, identity).await?;
            Err(ConnectError::InUse { holder: "another process that connected at the same time".to_owned() })
        }
    }
}
