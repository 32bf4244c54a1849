//! Opening the database: one connection owns it while it lives, after the checks that it is this replica's and that its
//! tables are this program's.
//!
//! Nothing here waits without end: a server that hangs is given up after a named time. Invariant: a database
//! that is refused has not been changed.

use sqlx::{
    AssertSqlSafe, ConnectOptions as _, Connection as _, PgConnection, Row as _,
    migrate::{MigrateError, Migrator},
    postgres::PgConnectOptions,
};
use std::{env, sync::LazyLock, time::Duration};

use crate::{
    applied::{AppliedHeight, LogGap, read_applied, read_newest_gap},
    budget::Budget,
    error::{ConnectError, ReadError, StatementError},
    values::{Row, column_i64},
};
use quorate_types::{Digest, Epoch, Height, KeyId, Millis, ReplicaIndex, View};

/// How long a connection may take to be made before the database counts as away.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the checks of a new connection may take: they read single rows.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// How long new tables may take. A migration may copy a table of findings, which has some thousand rows a day.
const MIGRATE_TIMEOUT: Duration = Duration::from_secs(1800);

/// How long saying goodbye may take; the server notices a closed socket by itself.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The oldest server that computes `extract` exactly, which the conversion of times relies on.
const SERVER_VERSION_MIN: i32 = 140_000;

/// What every session sets. Times print in UTC, and nothing may hold a lock or a connection for ever. The server
/// gives up before the client does, so that its reason is heard: a lock after 5 s, a statement after 10 s, and
/// the client a block after [`crate::applied::APPLY_TIMEOUT`].
///
/// A machine that vanished holds the database for half a minute, not for two hours. Statements touch few rows, whatever the planner
/// expects: compiling them took a sixth of a busy machine. These are statements and not parameters of the connection, because
/// poolers refuse the latter.
pub(crate) const SESSION_SETTINGS: &str = "SET timezone = 'UTC';
    SET lock_timeout = '5s';
    SET statement_timeout = '10s';
    SET idle_in_transaction_session_timeout = '60s';
    SET tcp_keepalives_idle = 15;
    SET tcp_keepalives_interval = 5;
    SET tcp_keepalives_count = 3;
    SET jit = off";

/// How long a second connection is waited for that tells how a pooler hands out the server's. A pooler without room for one hands
/// out sessions.
const POOLER_TIMEOUT: Duration = Duration::from_secs(1);

/// The parameters of a URL that have a meaning. Others are refused: the library would print them with their
/// values, and a mistyped `password` is one of them.
const URL_PARAMETERS: [&str; 10] =
    ["host", "hostaddr", "port", "dbname", "user", "password", "sslmode", "sslrootcert", "sslcert", "sslkey"];

/// Parameters of libpq that providers put into the URLs that they show, and that change nothing here: this program names itself,
/// and has its own timeouts and keepalives.
const LIBPQ_PARAMETERS: [&str; 15] = [
    "application_name",
    "channel_binding",
    "client_encoding",
    "connect_timeout",
    "fallback_application_name",
    "gssencmode",
    "keepalives",
    "keepalives_count",
    "keepalives_idle",
    "keepalives_interval",
    "sslcompression",
    "sslsni",
    "ssl_min_protocol_version",
    "target_session_attrs",
    "tcp_user_timeout",
];

/// The advisory lock that the writer of a database holds: "quorate" as a number.
const WRITER_LOCK: i64 = 0x0071_756f_7261_7465;

/// The tables as the programs of rules 1 know them. Such a program refuses a database in which any other migration stands, so this
/// set is complete.
static MIGRATIONS: Migrator = sqlx::migrate!("../../../migrations");

/// What came later. It only adds what earlier programs do without, and stands in a table of its own, in which those that read it
/// skip what they do not know: so each of them can return.
static ADDITIONS: LazyLock<Migrator> = LazyLock::new(|| {
    let mut additions = sqlx::migrate!("../../../migrations/additions");
    additions.dangerous_set_table_name(ADDITIONS_TABLE);
    additions.set_ignore_missing(true);
    additions
});

const MIGRATIONS_TABLE: &str = "_sqlx_migrations";
const ADDITIONS_TABLE: &str = "_quorate_additions";

/// Whose database it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreIdentity {
    /// The cluster.
    pub cluster: Digest,
    /// The epoch that the replica is in; a database never goes back to an earlier one.
    pub epoch: Epoch,
    /// The replica's place in it.
    pub replica: ReplicaIndex,
    /// The replica's key, which stays its own through epochs.
    pub key: KeyId,
    /// Where the epoch begins, when it is not the first: the height, and the block that its first one follows.
    pub begins: Option<(Height, Digest)>,
}

/// The one connection that writes to a replica's database.
///
/// After an error that is not about the block itself it is dropped and another one is opened: what a broken
/// connection still does on the server is settled by the lock that it holds until it ends.
#[derive(Debug)]
pub struct Writer {
    pub(crate) connection: PgConnection,
    pub(crate) window: Millis,
    pub(crate) generation: i64,
    pub(crate) epoch: Epoch,
    /// As [`StoreIdentity::begins`].
    pub(crate) begins: Option<(Height, Digest)>,
    pub(crate) applied: AppliedHeight,
    /// See [`Self::note_signed`].
    signed: (View, Height),
    pub(crate) gap: Option<LogGap>,
    pub(crate) budget: Budget,
}

impl Writer {
    /// Connects, checks whose database it is, brings the tables to this program's version and claims the database
    /// for this process. An earlier process of the same replica can no longer apply blocks from then on.
    ///
    /// `window` is the windows' length, by which a window's number becomes a time. `process` is what others are
    /// told of this one, at most 63 bytes.
    ///
    /// # Errors
    /// [`ConnectError`] says whether to wait, to repair the database or to choose another.
    pub async fn connect(
        url: &str,
        identity: StoreIdentity,
        window: Millis,
        process: &str,
    ) -> Result<Self, ConnectError> {
        Self::connect_to(url, identity, window, process, Found::Anything).await
    }

    /// As [`Self::connect`], where the database must hold something already.
    ///
    /// # Errors
    /// [`ConnectError::Emptied`] when it does not; otherwise as [`Self::connect`].
    pub async fn reconnect(
        url: &str,
        identity: StoreIdentity,
        window: Millis,
        process: &str,
    ) -> Result<Self, ConnectError> {
        Self::connect_to(url, identity, window, process, Found::Tables).await
    }

    async fn connect_to(
        url: &str,
        identity: StoreIdentity,
        window: Millis,
        process: &str,
        found: Found,
    ) -> Result<Self, ConnectError> {
        let options = connect_options(url)?.application_name(process);
        let connection =
            within(CONNECT_TIMEOUT, async { options.connect().await.map_err(ConnectError::connecting) });
        let mut connection = connection.await?;
        within(CHECK_TIMEOUT, refuse_transaction_pooler(&mut connection, &options)).await?;
        let settled = async {
            sqlx::raw_sql(SESSION_SETTINGS).execute(&mut connection).await.map_err(ConnectError::connecting)
        };
        within(CHECK_TIMEOUT, settled).await?;
        let pending = within(CHECK_TIMEOUT, check(&mut connection, identity, found)).await?;
        if pending {
            within(MIGRATE_TIMEOUT, migrate(&mut connection)).await?;
        }
        within(CHECK_TIMEOUT, async {
            let generation = claim(&mut connection, identity).await?;
            begin_epoch(&mut connection, identity).await?;
            let refused = |error| match error {
                ReadError::Statement(error) => ConnectError::Statement(error),
                ReadError::Corrupt(row) => ConnectError::Corrupt(row),
            };
            let applied = read_applied(&mut connection).await.map_err(refused)?;
            let gap = read_newest_gap(&mut connection).await.map_err(refused)?;
            Ok((generation, applied, gap))
        })
        .await
        .map(|(generation, applied, gap)| Self {
            connection,
            budget: Budget::default(),
            window,
            generation,
            epoch: identity.epoch,
            begins: identity.begins,
            applied,
            signed: (View::ZERO, Height::ZERO),
            gap,
        })
    }

    /// The newest heights that the database lacks below the applied one.
    #[must_use]
    pub const fn gap(&self) -> Option<LogGap> {
        self.gap
    }

    /// How far the log is applied, as this connection found it and moved it.
    #[must_use]
    pub const fn applied(&self) -> AppliedHeight {
        self.applied
    }

    /// Records the newest view and height that the replica has signed durably. The next transaction stores them.
    pub fn note_signed(&mut self, view: View, height: Height) {
        self.signed = self.signed.max((view, height));
    }

    /// Returns the stored row with what was signed since. Within an epoch, that never falls.
    pub(crate) fn applied_signing(&self, signed: View) -> AppliedHeight {
        let stored = Some(self.applied).filter(|stored| stored.signed_epoch == self.epoch);
        let stored = stored.map(|it| (it.signed_view, it.signed_height)).unwrap_or_default();
        let (signed_view, signed_height) = stored.max(self.signed).max((signed, Height::ZERO));
        AppliedHeight { signed_epoch: self.epoch, signed_view, signed_height, ..self.applied }
    }

    /// Asks for a sign of life.
    ///
    /// # Errors
    /// [`ConnectError`] when there is none.
    pub async fn ping(&mut self) -> Result<(), ConnectError> {
        within(CONNECT_TIMEOUT, async { self.connection.ping().await.map_err(ConnectError::connecting) })
            .await
    }

    /// Closes the connection in order, if the server takes part.
    pub async fn close(self) {
        // The server ends the session of a closed socket by itself.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.connection.close()).await;
    }
}

async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, ConnectError>>,
) -> Result<T, ConnectError> {
    tokio::time::timeout(limit, work).await.unwrap_or(Err(ConnectError::TimedOut(limit)))
}

/// What a URL says, read as libpq does.
///
/// # Errors
/// [`ConnectError::Url`] and [`ConnectError::UrlParameter`].
pub fn connect_options(url: &str) -> Result<PgConnectOptions, ConnectError> {
    options(url, system_user())
}

/// Whom libpq connects as when a URL names nobody. The library would say `anonymous`.
fn system_user() -> Option<String> {
    ["PGUSER", "USER", "LOGNAME"].into_iter().find_map(|name| env::var(name).ok())
}

fn options(url: &str, nobody_named: Option<String>) -> Result<PgConnectOptions, ConnectError> {
    let (address, parameters) = url.split_once('?').unwrap_or((url, ""));
    let mut used = Vec::new();
    for pair in parameters.split('&').filter(|pair| !pair.is_empty()) {
        let name = pair.split('=').next().unwrap_or_default();
        if URL_PARAMETERS.contains(&name) {
            used.push(pair);
        } else if !LIBPQ_PARAMETERS.contains(&name) {
            return Err(ConnectError::UrlParameter(&URL_PARAMETERS));
        }
    }
    let options: PgConnectOptions =
        format!("{address}?{}", used.join("&")).parse().map_err(ConnectError::Url)?;
    let names_user = address.contains('@') || used.iter().any(|pair| pair.starts_with("user="));
    let options = match nobody_named.filter(|_| !names_user) {
        Some(user) => options.username(&user),
        None => options,
    };
    // Poolers refuse that parameter, too; every server from 12 on writes floats exactly without it.
    Ok(options.extra_float_digits(None))
}

/// Refuses a pooler that gives each transaction whatever server process is free: the writer's lock belongs to one, and would be
/// held by nobody or for ever. With such a pooler a second connection gets the process of this one while this one is idle.
async fn refuse_transaction_pooler(
    connection: &mut PgConnection,
    options: &PgConnectOptions,
) -> Result<(), ConnectError> {
    let ours = server_process(connection).await.map_err(ConnectError::connecting)?;
    let second = async {
        let mut second = options.connect().await.ok()?;
        sqlx::raw_sql("BEGIN").execute(&mut second).await.ok()?;
        let theirs = server_process(&mut second).await.ok()?;
        Some((second, theirs))
    };
    let Ok(Some((second, theirs))) = tokio::time::timeout(POOLER_TIMEOUT, second).await else {
        return Ok(());
    };
    let is_shared =
        theirs == ours || server_process(connection).await.map_err(ConnectError::connecting)? != ours;
    // The server ends the session of a closed socket by itself.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, second.close()).await;
    if is_shared { Err(ConnectError::TransactionPooler) } else { Ok(()) }
}

/// The number of the server's process that answers. It is asked without a prepared statement, which a pooler might not find again.
async fn server_process(connection: &mut PgConnection) -> Result<i32, sqlx::Error> {
    sqlx::raw_sql("SELECT pg_backend_pid()").fetch_one(connection).await?.try_get(0)
}

/// Checks everything that can be refused, changes nothing, and takes the writer's lock. Says whether the tables
/// must be migrated.
async fn check(
    connection: &mut PgConnection,
    identity: StoreIdentity,
    found: Found,
) -> Result<bool, ConnectError> {
    check_server(connection).await?;
    check_complete(connection, found).await?;
    check_owner(connection, identity).await?;
    let pending = has_pending(connection, &MIGRATIONS, MIGRATIONS_TABLE).await?
        | has_pending(connection, &ADDITIONS, ADDITIONS_TABLE).await?;
    // A backend that waits for a lock then notices within 2 s that its client is gone. Not every system can.
    let _ = sqlx::raw_sql("SET client_connection_check_interval = '2s'").execute(&mut *connection).await;
    let is_free = sqlx::query_scalar!(r#"SELECT pg_try_advisory_lock($1) AS "free!""#, WRITER_LOCK)
        .fetch_one(&mut *connection)
        .await
        .map_err(StatementError::on("replica_meta"))?;
    if is_free { Ok(pending) } else { Err(ConnectError::InUse { holder: holder(connection).await? }) }
}

/// What a database must hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    /// It may be new.
    Anything,
    /// It was in use a moment ago.
    Tables,
}

/// `pg_restore` makes tables first, then fills them, and gives them their keys last.
async fn check_complete(connection: &mut PgConnection, found: Found) -> Result<(), ConnectError> {
    if !has_table(connection, "replica_meta").await? {
        return if found == Found::Anything { Ok(()) } else { Err(ConnectError::Emptied) };
    }
    let query =
        "SELECT EXISTS (SELECT FROM pg_index WHERE indrelid = 'replica_meta'::regclass AND indisprimary)";
    let has_key: bool =
        sqlx::query_scalar(query).fetch_one(connection).await.map_err(StatementError::on("pg_index"))?;
    if has_key { Ok(()) } else { Err(ConnectError::Restoring) }
}

async fn check_server(connection: &mut PgConnection) -> Result<(), ConnectError> {
    let server = sqlx::query!(
        r#"SELECT current_setting('server_version_num')::integer AS "number!",
                  current_setting('server_version') AS "version!",
                  current_setting('server_encoding') AS "encoding!""#
    )
    .fetch_one(connection)
    .await
    .map_err(ConnectError::connecting)?;
    if server.number < SERVER_VERSION_MIN {
        return Err(ConnectError::TooOld { version: server.version });
    }
    if server.encoding != "UTF8" {
        return Err(ConnectError::Encoding(server.encoding));
    }
    Ok(())
}

/// Refuses another's database before anything is written to it. The columns that say whose it is are the same in
/// every version of the tables.
async fn check_owner(connection: &mut PgConnection, identity: StoreIdentity) -> Result<(), ConnectError> {
    if !has_table(connection, "replica_meta").await? {
        return Ok(());
    }
    // Tables that earlier programs made have no key.
    let owner = sqlx::query!(
        "SELECT cluster, epoch, replica, (to_jsonb(replica_meta) ->> 'keyid')::bytea AS keyid FROM replica_meta"
    )
    .fetch_optional(connection)
    .await
    .map_err(StatementError::on("replica_meta"))?;
    let Some(owner) = owner else { return Ok(()) };
    let row = Row::new("replica_meta", "the only one");
    let cluster = row.digest("cluster", &owner.cluster)?;
    let epoch = Epoch::new(row.counter("epoch", owner.epoch)?);
    let replica = row.replica("replica", owner.replica)?;
    let is_this = match owner.keyid {
        Some(keyid) => row.digest("keyid", &keyid)? == identity.key,
        None => replica == identity.replica,
    };
    let is_ours = cluster == identity.cluster && is_this && epoch <= identity.epoch;
    if is_ours { Ok(()) } else { Err(ConnectError::WrongReplica { cluster, epoch, replica }) }
}

/// Refuses tables of another build, and those of a newer program unless it only added to them; says whether migrations of this
/// set are missing.
async fn has_pending(
    connection: &mut PgConnection,
    migrations: &Migrator,
    table: &'static str,
) -> Result<bool, ConnectError> {
    let known = migrations.iter().map(|migration| migration.version).max().unwrap_or_default();
    if !has_table(connection, table).await? {
        return Ok(true);
    }
    // The table is the library's, so the checked queries' database does not have it.
    let query = AssertSqlSafe(format!("SELECT version, success, checksum FROM {table} ORDER BY version"));
    let mut stored: Vec<(i64, bool, Vec<u8>)> =
        sqlx::query_as(query).fetch_all(connection).await.map_err(StatementError::on(table))?;
    if migrations.ignore_missing {
        stored.retain(|(version, ..)| *version <= known);
    }
    if let Some((newest, ..)) = stored.last().filter(|(newest, ..)| *newest > known) {
        return Err(ConnectError::NewerTables { stored: *newest, known });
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
        .map_err(StatementError::on(table))
        .map_err(ConnectError::from)
}

/// Who holds the writer's lock, as far as the server tells: it hides other users' sessions.
async fn holder(connection: &mut PgConnection) -> Result<String, ConnectError> {
    let session = sqlx::query!(
        r#"SELECT a.pid AS "pid!", coalesce(a.application_name, '') AS "name!",
                  coalesce(host(a.client_addr), 'this machine') AS "from!",
                  to_char(a.backend_start AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS') AS since
           FROM pg_locks l JOIN pg_stat_activity a ON a.pid = l.pid
           WHERE l.locktype = 'advisory' AND l.granted AND l.objsubid = 1
               AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
               AND (l.classid::bigint << 32) | l.objid::bigint = $1"#,
        WRITER_LOCK,
    )
    .fetch_optional(connection)
    .await
    .map_err(StatementError::on("pg_locks"))?;
    Ok(session.map_or_else(
        || "a process that has just ended".to_owned(),
        |session| {
            let name = if session.name.is_empty() { "another process" } else { &session.name };
            let since = session.since.map(|since| format!(", since {since} UTC")).unwrap_or_default();
            format!("{name} (session {} from {}{since})", session.pid, session.from)
        },
    ))
}

async fn migrate(connection: &mut PgConnection) -> Result<(), ConnectError> {
    let setting = |error| ConnectError::Migrate(MigrateError::Execute(error));
    // A migration may read whole tables; only its waiting for locks stays bounded.
    sqlx::raw_sql("SET statement_timeout = 0").execute(&mut *connection).await.map_err(setting)?;
    // `run` cannot be called from a task that moves between threads: its `Acquire` is not general enough.
    for migrations in [&MIGRATIONS, &*ADDITIONS] {
        migrations.run_direct(None, &mut *connection, false).await.map_err(ConnectError::Migrate)?;
    }
    sqlx::raw_sql("RESET statement_timeout").execute(connection).await.map_err(setting)?;
    Ok(())
}

/// The first block of an epoch follows one that nobody committed, which stands for the last of the epoch before.
async fn begin_epoch(connection: &mut PgConnection, identity: StoreIdentity) -> Result<(), ConnectError> {
    let Some((height, block)) = identity.begins else { return Ok(()) };
    sqlx::query!(
        "UPDATE applied_height SET digest = $1 WHERE height = $2",
        block.as_bytes().as_slice(),
        column_i64(height.number()),
    )
    .execute(connection)
    .await
    .map_err(StatementError::on("applied_height"))?;
    Ok(())
}

/// Writes who owns the database, or checks it, and answers with this process's generation.
async fn claim(connection: &mut PgConnection, identity: StoreIdentity) -> Result<i64, ConnectError> {
    let cluster = identity.cluster.as_bytes().as_slice();
    let replica = i32::from(identity.replica.place());
    // An epoch past 2^63 is refused by the comparison below, as any other foreign one.
    let epoch = column_i64(identity.epoch.number());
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
    .map_err(StatementError::on("replica_meta"))?;
    match generation {
        Some(generation) => Ok(generation),
        // It got another owner since it was looked at.
        None => Err(check_owner(connection, identity).await.err().unwrap_or_else(|| ConnectError::InUse {
            holder: "a process that came at the same time".to_owned(),
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::options;

    #[test]
    fn whoever_is_not_named_is_the_systems_user() {
        let user = |url| {
            let options = options(url, Some("quorate".to_owned())).expect("it is a URL");
            options.get_username().to_owned()
        };
        assert_eq!(user("postgres:///history?host=/run/postgresql"), "quorate");
        assert_eq!(user("postgres:///history?host=/run/postgresql&user=ana"), "ana");
        assert_eq!(user("postgres://bea:secret@db/history"), "bea");
    }
}
