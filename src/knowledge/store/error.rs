//! Database errors. There is one enum per operation, and its variants distinguish what the caller should do
//! next.

use sqlx::{migrate::MigrateError, postgres::PgDatabaseError};
use std::time::Duration;

use crate::classify::classify;
use quorate_knowledge::StoreFailureKind;
use quorate_types::{Digest, Epoch, Height, ReplicaIndex};

/// The error returned when a SQL statement fails.
#[derive(Debug, thiserror::Error)]
pub enum StatementError {
    /// The database is down, overloaded, restarting or out of space. Retry later.
    #[error("Postgres is temporarily unavailable (table {table})")]
    Unavailable { table: &'static str, source: sqlx::Error },
    /// The database rejected the statement. Retrying does not help.
    #[error("Postgres refused a statement on table {table}")]
    Refused { table: &'static str, source: sqlx::Error },
}

/// The reason that the database could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("the database URL is malformed")]
    Url(#[source] sqlx::Error),
    /// The URL has an unknown parameter. The message omits it, because it may be part of a password that
    /// contains `?`.
    #[error(
        "the database URL has an unknown parameter; escape special characters in a password as %XX; \
         the supported parameters are: {}",
        .0.join(", ")
    )]
    UrlParameter(&'static [&'static str]),
    /// The database is unreachable. Retry later.
    #[error("the database is unreachable")]
    Unreachable(#[source] sqlx::Error),
    /// The database did not respond in time. Retry later.
    #[error("the database did not answer within {} s", .0.as_secs())]
    TimedOut(Duration),
    /// The server denied this user access to the database. Correct the URL or the server's configuration.
    #[error("the database refuses the connection")]
    Refused(#[source] sqlx::Error),
    /// A connection pooler refused the connection. Correct its settings, or connect to the server directly.
    #[error("a connection pooler in front of the database refused the connection")]
    Pooler(#[source] sqlx::Error),
    #[error(
        "the database URL points to a connection pooler in transaction mode, but this replica needs a \
         whole session; switch the pooler to session mode (pool_mode = session in PgBouncer), or \
         connect to the database directly"
    )]
    TransactionPooler,
    /// A backup is being restored into the database. Writing now would conflict with the restore.
    #[error(
        "the database is being restored: its tables have no primary keys yet; blocks will be stored \
         once the restore is complete"
    )]
    Restoring,
    /// The database that this process was writing to no longer has any tables. A restore may be about to
    /// start.
    #[error(
        "the database is empty, although this replica has already stored blocks in it: you can restore \
             a backup into it now; otherwise it is refilled from the journal after a delay, or immediately \
             after a restart"
    )]
    Emptied,
    #[error("the server is Postgres {version}; at least 14 is needed")]
    TooOld { version: String },
    /// The database's encoding is not UTF-8, so it cannot store all text.
    #[error("the database's encoding is {0}; create it with ENCODING 'UTF8'")]
    Encoding(String),
    /// The schema was created by a newer program. The database was not modified.
    #[error(
        "the database has schema version {stored}, but this program supports only version {known}; run \
         the newer program that created it, or give this replica an empty database, which it will fill \
         from its journal"
    )]
    NewerTables { stored: i64, known: i64 },
    /// The schema was created by migrations that differ from this program's. The database was not modified.
    #[error(
        "the database's schema was created by a different build: its migration {0} does not match this \
         program's; give this replica an empty database, which it will fill from its journal"
    )]
    OtherTables(i64),
    #[error("the tables could not be migrated")]
    Migrate(#[source] MigrateError),
    /// The database belongs to another replica, or to a later epoch of this one.
    #[error(
        "the database belongs to replica {replica} of cluster {cluster} since epoch {epoch}; give this \
         replica a separate database"
    )]
    WrongReplica { cluster: Digest, epoch: Epoch, replica: ReplicaIndex },
    /// Another process holds the database's writer lock.
    #[error(
        "the database is in use by {holder}; unless it has replaced this one, stop that process, or give this \
         replica a separate database; if its machine is lost, try again in 30 s"
    )]
    InUse {
        /// A description of the process that holds the lock, as far as the server reports it.
        holder: String,
    },
    #[error(transparent)]
    Statement(#[from] StatementError),
    /// A row contains a value that this program never writes.
    #[error(transparent)]
    Corrupt(#[from] CorruptRow),
}

impl ConnectError {
    #[must_use]
    pub fn failure_kind(&self) -> StoreFailureKind {
        match self {
            Self::TimedOut(_) => StoreFailureKind::Timeout,
            Self::Unreachable(error) | Self::Refused(error) | Self::Pooler(error) => classify(error),
            Self::Migrate(MigrateError::Execute(error) | MigrateError::ExecuteMigration(error, _)) => {
                classify(error)
            }
            Self::Statement(error) => error.failure_kind(),
            Self::Url(_)
            | Self::UrlParameter(_)
            | Self::TransactionPooler
            | Self::TooOld { .. }
            | Self::Encoding(_) => StoreFailureKind::Refused,
            Self::NewerTables { .. } | Self::OtherTables(_) | Self::Migrate(_) => {
                StoreFailureKind::RefusedTables
            }
            Self::WrongReplica { .. } => StoreFailureKind::RefusedIdentity,
            Self::Restoring | Self::Emptied => StoreFailureKind::NotWriting,
            Self::InUse { .. } => StoreFailureKind::InUse,
            Self::Corrupt(_) => StoreFailureKind::Faulty,
        }
    }

    /// Classifies an error that occurred while establishing a connection, for use with `map_err`.
    pub(crate) fn from_connect_error(error: sqlx::Error) -> Self {
        let refusal = error.as_database_error().and_then(|error| error.try_downcast_ref::<PgDatabaseError>());
        if refusal.is_some_and(|refusal| refusal.routine().is_none()) {
            // Errors from Postgres itself always name a source routine, so this one is from a pooler.
            Self::Pooler(error)
        } else if classify(&error).is_transient() {
            Self::Unreachable(error)
        } else {
            Self::Refused(error)
        }
    }
}

/// The reason that a block was not applied. No part of the block was stored.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error(transparent)]
    Statement(#[from] StatementError),
    /// The transaction timed out. Retry later. If it was committed after all, the retry reports that the
    /// block is already applied.
    #[error("the database did not answer within {} s", .0.as_secs())]
    TimedOut(Duration),
    /// Earlier blocks are missing and must be applied first.
    #[error("expected block {expected}, but got block {got}")]
    OutOfOrder { expected: Height, got: Height },
    /// The database holds a different log. It must not be written to again.
    #[error("{what} at height {height} has diverged: the database has {stored}, the log has {got}")]
    Diverged {
        /// A description of the item that differs between the database and the log.
        what: &'static str,
        height: Height,
        stored: Digest,
        got: Digest,
    },
    /// A newer process of this replica has taken over the database. This connection can no longer write, and
    /// new connections are refused while that process runs.
    #[error("another process of this replica has taken over the database")]
    Superseded,
    #[error("table {table}, column {column}: {value} is out of range")]
    OutOfRange { table: &'static str, column: &'static str, value: u64 },
    /// A row contains a value that this program never writes.
    #[error(transparent)]
    Corrupt(#[from] CorruptRow),
}

impl ApplyError {
    #[must_use]
    pub fn failure_kind(&self) -> StoreFailureKind {
        match self {
            Self::Statement(error) => error.failure_kind(),
            Self::TimedOut(_) => StoreFailureKind::Timeout,
            Self::Diverged { .. } => StoreFailureKind::Diverged,
            Self::Superseded => StoreFailureKind::InUse,
            Self::OutOfOrder { .. } | Self::OutOfRange { .. } | Self::Corrupt(_) => StoreFailureKind::Faulty,
        }
    }
}

/// The reason that a certified head was not stored.
#[derive(Debug, thiserror::Error)]
pub enum RecordHeadError {
    #[error(transparent)]
    Statement(#[from] StatementError),
    #[error("the database did not answer within {} s", .0.as_secs())]
    TimedOut(Duration),
    /// The head that this replica derived differs from the head with the same number that a quorum certified.
    #[error(
        "the stored head differs from the certified head with the same number, whose digest is {certified}"
    )]
    Diverged { certified: Digest },
    #[error("table heads, column {column}: {value} is out of range")]
    OutOfRange { column: &'static str, value: u64 },
}

impl RecordHeadError {
    /// Returns the kind of database failure, or `None` if the database works and only this head was rejected.
    #[must_use]
    pub fn failure_kind(&self) -> Option<StoreFailureKind> {
        match self {
            Self::Statement(error) => {
                let kind = error.failure_kind();
                kind.is_transient().then_some(kind)
            }
            Self::TimedOut(_) => Some(StoreFailureKind::Timeout),
            Self::Diverged { .. } | Self::OutOfRange { .. } => None,
        }
    }
}

/// The reason that the stored log position could not be read.
#[derive(Debug, thiserror::Error)]
pub enum StoreReadError {
    #[error(transparent)]
    Statement(#[from] StatementError),
    /// A row contains a value that this program never writes.
    #[error(transparent)]
    Corrupt(#[from] CorruptRow),
}

/// The error for a row with a value that this program never writes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("table {table}, row {row}, column {column}: {problem}")]
pub struct CorruptRow {
    pub table: &'static str,
    pub row: String,
    pub column: &'static str,
    /// A description of what is wrong with the value.
    pub problem: String,
}

impl StatementError {
    #[must_use]
    pub fn failure_kind(&self) -> StoreFailureKind {
        match self {
            Self::Unavailable { source, .. } | Self::Refused { source, .. } => classify(source),
        }
    }

    /// Returns a closure for `map_err` that classifies the error of a statement on this table.
    pub(crate) fn error_mapper_for_table(table: &'static str) -> impl FnOnce(sqlx::Error) -> Self {
        move |source| {
            if classify(&source).is_transient() {
                Self::Unavailable { table, source }
            } else {
                Self::Refused { table, source }
            }
        }
    }
}
