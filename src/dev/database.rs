//! Prepares the replicas' databases. It creates missing ones if permitted, and rejects those that belong to
//! another replica or cluster.
//!
//! The replicas create the tables and rows themselves. Invariant: no message contains a password.

use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Row as _, postgres::PgConnectOptions};
use std::{fmt, str::FromStr, time::Duration};

use quorate_store::DatabaseAddress;
use quorate_types::{Digest, ReplicaIndex};

/// The placeholder in a URL template that is replaced by a replica's name (r0, r1, ...).
const REPLICA_PLACEHOLDER: &str = "{replica}";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The database to connect to while creating a replica's database. Every Postgres server has it.
const MAINTENANCE_DATABASE: &str = "postgres";

/// A database URL that contains a `{replica}` placeholder. It may contain a password, so its `Debug` output
/// is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct DatabaseTemplate(String);

impl fmt::Debug for DatabaseTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DatabaseTemplate(..)")
    }
}

/// The reason why a database URL template is invalid. The message does not include the URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatabaseTemplateError {
    #[error(
        "must start with postgres:// or postgresql://, such as \
         postgres://me@localhost/quorate_{{replica}}"
    )]
    Scheme,
    /// The URL has no placeholder, so all replicas would share one database.
    #[error(
        "must contain {{replica}}, such as postgres://me@localhost/quorate_{{replica}}, because each \
         replica needs a separate database"
    )]
    NoPlaceholder,
    #[error(
        "must include a database name, such as quorate_{{replica}} in \
         postgres://me@localhost/quorate_{{replica}}"
    )]
    NoDatabase,
    #[error("is malformed: {0}")]
    Malformed(String),
}

impl DatabaseTemplate {
    pub(crate) fn url(&self, index: u16) -> String {
        self.0.replace(REPLICA_PLACEHOLDER, &ReplicaIndex::new(index).to_string())
    }
}

impl FromStr for DatabaseTemplate {
    type Err = DatabaseTemplateError;

    fn from_str(text: &str) -> Result<Self, DatabaseTemplateError> {
        if !text.starts_with("postgres://") && !text.starts_with("postgresql://") {
            return Err(DatabaseTemplateError::Scheme);
        }
        if !text.contains(REPLICA_PLACEHOLDER) {
            return Err(DatabaseTemplateError::NoPlaceholder);
        }
        let template = Self(text.to_owned());
        // Validate the template through the URL of the first replica.
        let options: PgConnectOptions = match template.url(0).parse() {
            Ok(options) => options,
            Err(sqlx::Error::Configuration(why)) => {
                return Err(DatabaseTemplateError::Malformed(why.to_string()));
            }
            Err(_) => return Err(DatabaseTemplateError::Malformed("it is not a Postgres URL".to_owned())),
        };
        if options.get_database().is_none_or(str::is_empty) {
            return Err(DatabaseTemplateError::NoDatabase);
        }
        Ok(template)
    }
}

/// The reason why a replica's database cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DevDatabaseError {
    /// The URL that an earlier run saved cannot be parsed.
    #[error("the saved database URL of replica {replica} is malformed; pass --database-url again")]
    Url { replica: ReplicaIndex },
    #[error(
        "{database}: cannot connect to Postgres: {why}; check that the server is running and that the \
         address is correct"
    )]
    Unreachable {
        /// The database URL, without the password.
        database: String,
        why: String,
    },
    #[error(
        "{database}: Postgres refused the connection: {why}; correct --database-url, or supply the \
         password in PGPASSWORD or a .pgpass file"
    )]
    Refused { database: String, why: String },
    #[error(
        "{database}: there is no such database, and it cannot be created: {why}; create it yourself: \
         createdb --template=template0 --encoding=UTF8 {name}"
    )]
    NotCreated {
        /// The database URL, without the password.
        database: String,
        name: String,
        why: String,
    },
    #[error(
        "{database}: belongs to replica {replica} of cluster {cluster}, not to replica {expected} of \
         this cluster; give each replica a separate database, or drop this one if its data is not \
         needed: dropdb {name}"
    )]
    Foreign {
        /// The database URL, without the password.
        database: String,
        name: String,
        expected: ReplicaIndex,
        replica: String,
        /// The prefix of the cluster digest that is recorded in the database.
        cluster: String,
    },
    /// The query that checks which replica the database belongs to failed.
    #[error("{database}: cannot determine which replica uses this database: {why}")]
    Unreadable {
        /// The database URL, without the password.
        database: String,
        why: String,
    },
}

#[derive(Debug)]
pub(crate) struct ReplicaDatabase {
    replica: ReplicaIndex,
    address: DatabaseAddress,
}

impl ReplicaDatabase {
    pub(crate) fn from_url(index: u16, url: &str) -> Result<Self, DevDatabaseError> {
        let replica = ReplicaIndex::new(index);
        let address = DatabaseAddress::parse(url).map_err(|_| DevDatabaseError::Url { replica })?;
        Ok(Self { replica, address })
    }

    /// Creates the database if it is missing, and checks that only this replica of `cluster` uses it. If
    /// `cluster` is `None`, the database must be unused.
    pub(crate) async fn ensure_usable(&self, cluster: Option<Digest>) -> Result<(), DevDatabaseError> {
        let mut connection = match connect(&self.address).await {
            Ok(connection) => connection,
            Err(error) if is_missing_database_error(&error) => self.create().await?,
            Err(error) => return Err(self.connect_error(&error)),
        };
        let owner = query_database_owner(&mut connection).await;
        // The server detects a closed socket, so a failed close is harmless.
        let _ = connection.close().await;
        let owner = owner.map_err(|error| DevDatabaseError::Unreadable {
            database: self.redacted_url(),
            why: error_message(&error),
        })?;
        let Some((owner_cluster, replica)) = owner else { return Ok(()) };
        let is_same_cluster = cluster.is_some_and(|cluster| owner_cluster == cluster.as_bytes());
        if is_same_cluster && replica == i32::from(self.replica.as_u16()) {
            return Ok(());
        }
        Err(DevDatabaseError::Foreign {
            database: self.redacted_url(),
            name: self.name().to_owned(),
            expected: self.replica,
            replica: format!("r{replica}"),
            // The first 8 bytes are enough to recognize a cluster's ID.
            cluster: base16ct::lower::encode_string(owner_cluster.get(..8).unwrap_or(&owner_cluster)),
        })
    }

    /// Creates the replica's database through the server's maintenance database, and connects to it.
    async fn create(&self) -> Result<PgConnection, DevDatabaseError> {
        let not_created = |error: sqlx::Error| DevDatabaseError::NotCreated {
            database: self.redacted_url(),
            name: self.name().to_owned(),
            why: error_message(&error),
        };
        let mut maintenance = self.address.clone();
        maintenance.options = maintenance.options.database(MAINTENANCE_DATABASE);
        let mut connection = connect(&maintenance).await.map_err(not_created)?;
        // An identifier cannot be a bound parameter, so it is quoted, with its own quotes doubled.
        let name = self.name().replace('"', "\"\"");
        let statement =
            AssertSqlSafe(format!("CREATE DATABASE \"{name}\" TEMPLATE template0 ENCODING 'UTF8'"));
        let created = sqlx::raw_sql(statement).execute(&mut connection).await;
        // The server detects a closed socket, so a failed close is harmless.
        let _ = connection.close().await;
        created.map_err(not_created)?;
        connect(&self.address).await.map_err(|error| self.connect_error(&error))
    }

    fn connect_error(&self, error: &sqlx::Error) -> DevDatabaseError {
        let database = self.redacted_url();
        let why = error_message(error);
        if error.as_database_error().is_some() {
            DevDatabaseError::Refused { database, why }
        } else {
            DevDatabaseError::Unreachable { database, why }
        }
    }

    fn name(&self) -> &str {
        self.address.options.get_database().unwrap_or_default()
    }

    fn redacted_url(&self) -> String {
        let options = &self.address.options;
        let host = match options.get_socket() {
            Some(socket) => socket.display().to_string(),
            None => options.get_host().to_owned(),
        };
        format!("postgres://{}@{host}:{}/{}", options.get_username(), options.get_port(), self.name())
    }
}

async fn connect(address: &DatabaseAddress) -> Result<PgConnection, sqlx::Error> {
    match tokio::time::timeout(CONNECT_TIMEOUT, address.connect()).await {
        Ok(connected) => connected,
        Err(_) => Err(sqlx::Error::Io(std::io::ErrorKind::TimedOut.into())),
    }
}

/// Returns whether the error means that the database does not exist (`invalid_catalog_name`).
fn is_missing_database_error(error: &sqlx::Error) -> bool {
    error.as_database_error().is_some_and(|error| error.code().as_deref() == Some("3D000"))
}

/// Returns the cluster and the replica that use the database, or `None` if it is unused.
async fn query_database_owner(connection: &mut PgConnection) -> Result<Option<(Vec<u8>, i32)>, sqlx::Error> {
    let used: bool = sqlx::query_scalar("SELECT to_regclass('replica_meta') IS NOT NULL")
        .fetch_one(&mut *connection)
        .await?;
    if !used {
        return Ok(None);
    }
    let row =
        sqlx::query("SELECT cluster, replica FROM replica_meta").fetch_optional(&mut *connection).await?;
    row.map(|row| Ok((row.try_get("cluster")?, row.try_get("replica")?))).transpose()
}

/// Returns the server's error message if there is one, or else the client's.
fn error_message(error: &sqlx::Error) -> String {
    error.as_database_error().map_or_else(|| error.to_string(), |error| error.message().to_owned())
}

#[cfg(test)]
mod tests {
    use super::{DatabaseTemplate, DatabaseTemplateError, ReplicaDatabase};

    #[test]
    fn a_url_template_gives_each_replica_a_database_and_shows_no_password() {
        let text = "postgres://me:secret@host:5433/quorate_{replica}?sslmode=disable";
        let template: DatabaseTemplate = text.parse().expect("it is a template");
        assert_eq!(template.url(12), "postgres://me:secret@host:5433/quorate_r12?sslmode=disable");
        let database = ReplicaDatabase::from_url(12, &template.url(12)).expect("it is a URL");
        assert_eq!(database.redacted_url(), "postgres://me@host:5433/quorate_r12");
        assert!(!format!("{template:?} {:?}", database.redacted_url()).contains("secret"));
        let by_socket: DatabaseTemplate =
            "postgres:///q_{replica}?host=%2Frun%2Fpg&user=me".parse().expect("it is a template");
        let database = ReplicaDatabase::from_url(0, &by_socket.url(0)).expect("it is a URL");
        assert_eq!(database.redacted_url(), "postgres://me@/run/pg:5432/q_r0");
    }

    #[test]
    fn an_invalid_url_template_is_rejected_without_being_printed() {
        let rows = [
            ("mysql://me:secret@host/{replica}", DatabaseTemplateError::Scheme),
            ("", DatabaseTemplateError::Scheme),
            ("postgres://me:secret@host/quorate", DatabaseTemplateError::NoPlaceholder),
            ("postgres://me:secret@{replica}/", DatabaseTemplateError::NoDatabase),
        ];
        for (text, why) in rows {
            assert_eq!(text.parse::<DatabaseTemplate>(), Err(why), "{text}");
        }
        for text in
            ["postgres://me:secret@host:port/{replica}", "postgres://me:secret@h/{replica}?sslmode=no"]
        {
            let error = text.parse::<DatabaseTemplate>().expect_err(text);
            assert!(matches!(error, DatabaseTemplateError::Malformed(_)), "{error}");
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}
