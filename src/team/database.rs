//! Starts a team's private Postgres, and dumps and loads a replica's database with the programs of Postgres.
//!
//! Invariant: no password appears on a command line, where other users could read it.

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sqlx::PgConnection;
use std::{
    env, io,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{ChildStdin, ChildStdout, Command},
};
use url::Url;

use crate::{
    TeamDirectory, TeamError,
    directory::{NOT_EXECUTABLE, POSTGRES, create_private},
    error::at,
};
use quorate_dev::postgres::{PrivatePostgres, program_path, program_paths};
use quorate_store::DatabaseAddress;

const DATABASE_NAME: &str = "quorate";
/// Where Debian, Red Hat, and Alpine or macOS keep the system's CAs.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Returns the server, and the URL of the replica's database.
pub(crate) async fn start_private(directory: &TeamDirectory) -> Result<(PrivatePostgres, String), TeamError> {
    let server = PrivatePostgres::start(&directory.join(POSTGRES)).await?;
    server.ensure_database(DATABASE_NAME).await?;
    let url = server.url(DATABASE_NAME);
    Ok((server, url))
}

/// Returns the URL that [`start_private`] will return, if the server has run before.
pub(crate) fn expected_url(directory: &TeamDirectory) -> Option<String> {
    PrivatePostgres::expected_url(&directory.join(POSTGRES), DATABASE_NAME)
}

pub(crate) async fn require_unused(url: &str) -> Result<(), TeamError> {
    let mut connection = open_connection(url).await?;
    let query = sqlx::query_scalar("SELECT to_regclass('replica_meta') IS NOT NULL");
    if query.fetch_one(&mut connection).await? { Err(TeamError::DatabaseInUse) } else { Ok(()) }
}

async fn open_connection(url: &str) -> Result<PgConnection, TeamError> {
    Ok(DatabaseAddress::parse(url).map_err(TeamError::DatabaseUrl)?.connect().await?)
}

/// Dumps the replica's schema, without the tables of other roles that the role in `url` may not read.
pub(crate) async fn dump(url: &str, file: &Path) -> Result<(), TeamError> {
    // The server builds the flags, so that it quotes the names. There are none before the replica has its tables.
    let query =
        "WITH own AS (SELECT relnamespace, relowner FROM pg_class WHERE oid = to_regclass('replica_meta'))
        SELECT format('--schema=%s', relnamespace::regnamespace) FROM own
        UNION ALL
        SELECT format('--exclude-table=%s.%I', relnamespace::regnamespace, relname)
        FROM own JOIN pg_class other USING (relnamespace)
        WHERE other.relowner <> own.relowner AND NOT has_table_privilege(other.oid, 'SELECT')";
    let selection: Vec<String> =
        sqlx::query_scalar(query).fetch_all(&mut open_connection(url).await?).await?;

    let output = create_private(file, NOT_EXECUTABLE).map_err(at(file))?;
    let program = program_path("pg_dump");
    let status = connect(&program, url).arg("--format=custom").args(selection).stdout(output).status().await;
    require_success("pg_dump", status.map_err(at(&program))?)
}

/// Loads the replica's tables from the dump in `file`, in one transaction, into the schema that a replica uses
/// at `url`. The dump's other objects, such as an administrator's extensions, are skipped, because the
/// replica's role may be unable to create them.
pub(crate) async fn load(url: &str, file: &Path) -> Result<(), TeamError> {
    let (pg_restore, contents) = list_contents(file).await?;
    // The replica had not created its tables yet.
    let Some(schema) = contents.lines().find_map(parse_replica_schema) else { return Ok(()) };
    require_right_to_create(url, &schema).await?;

    // pg_restore writes a script for psql, so that `copy_script` can remove what an older server refuses.
    let mut script = Command::new(&pg_restore)
        .args(["--no-owner", "--no-privileges", "--strict-names", "--file=-", "--schema", &schema])
        .arg(file)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(at(&pg_restore))?;
    let psql = pg_restore.with_file_name("psql");
    let mut session = connect(&psql, url)
        .args(["--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1", &format!("--set=source={schema}")])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .map_err(at(&psql))?;
    let (from, mut to) = script.stdout.take().zip(session.stdin.take()).expect("both are piped");
    let send = async move {
        to.write_all(include_bytes!("database/begin_load.sql")).await?;
        copy_script(from, &mut to).await?;
        let status = script.wait().await?;
        // Only this file commits, so an incomplete script is rolled back.
        if status.success() {
            to.write_all(include_bytes!("database/finish_load.sql")).await?;
        }
        Ok::<_, io::Error>(status)
    };
    let sent = send.await;
    require_success("psql", session.wait().await.map_err(at(&psql))?)?;
    require_success("pg_restore", sent.map_err(at(file))?)
}

/// Checks that the role in `url` may create tables in `schema`, and the schema itself if it does not exist.
async fn require_right_to_create(url: &str, schema: &str) -> Result<(), TeamError> {
    let query = "SELECT format('GRANT CREATE ON DATABASE %I TO %I', current_database(), current_user)
        WHERE to_regnamespace(quote_ident($1)) IS NULL AND NOT has_database_privilege(current_database(), 'CREATE')
        UNION ALL
        SELECT format('GRANT USAGE, CREATE ON SCHEMA %I TO %I', nspname, current_user) FROM pg_namespace
        WHERE nspname = $1 AND NOT (has_schema_privilege(oid, 'USAGE') AND has_schema_privilege(oid, 'CREATE'))";
    let grant =
        sqlx::query_scalar(query).bind(schema).fetch_optional(&mut open_connection(url).await?).await?;
    grant.map(TeamError::MissingGrant).map_or(Ok(()), Err)
}

/// Returns the schema in a line of `pg_restore --list`, if that line is about the table `replica_meta`.
fn parse_replica_schema(line: &str) -> Option<String> {
    let (_, table) = line.split_once(" TABLE DATA ")?;
    let (schema, _) = table.split_once(" replica_meta ")?;
    Some(schema.to_owned())
}

/// Copies the SQL script from `pg_restore` to `psql`, without `SET transaction_timeout`, which a server
/// before version 17 would refuse.
async fn copy_script(from: ChildStdout, to: &mut ChildStdin) -> io::Result<()> {
    let mut from = BufReader::new(from);
    let mut line = Vec::new();
    // The settings come before the first CREATE, so the rest is copied unchanged.
    while !line.starts_with(b"CREATE ") {
        line.clear();
        if from.read_until(b'\n', &mut line).await? == 0 {
            break;
        }
        if !line.starts_with(b"SET transaction_timeout") {
            to.write_all(&line).await?;
        }
    }
    tokio::io::copy_buf(&mut from, to).await.map(drop)
}

/// Returns the first installed `pg_restore` that is new enough for a dump, and its list of the dump's contents.
async fn list_contents(dump: &Path) -> Result<(PathBuf, String), TeamError> {
    let mut error = String::new();
    for program in program_paths("pg_restore") {
        match Command::new(&program).arg("--list").arg(dump).output().await {
            Ok(listed) if listed.status.success() => {
                return Ok((program, String::from_utf8_lossy(&listed.stdout).into_owned()));
            }
            Ok(listed) => String::from_utf8_lossy(&listed.stderr).trim().clone_into(&mut error),
            Err(cause) => error = cause.to_string(),
        }
    }
    Err(TeamError::UnreadableDump(error))
}

/// Returns the command for a program that connects to a database.
fn connect(program: &Path, url: &str) -> Command {
    let (url, password) = split_password(&with_system_authorities(url));
    let mut command = Command::new(program);
    command.args(["--no-password", "--dbname", &url]).stdin(Stdio::null()).kill_on_drop(true);
    command.envs(password.map(|password| ("PGPASSWORD", password)));
    command
}

fn require_success(name: &'static str, status: ExitStatus) -> Result<(), TeamError> {
    if status.success() { Ok(()) } else { Err(TeamError::Exited { name, status }) }
}

/// Returns `url` with the path of the system's CA bundle added, if the replica would verify that server
/// against the system's CAs. libpq before version 16 cannot find them by itself. Any other URL is returned
/// unchanged.
fn with_system_authorities(url: &str) -> String {
    let known = SYSTEM_AUTHORITIES.into_iter().find(|file| Path::new(file).exists());
    match env::var("SSL_CERT_FILE").ok().as_deref().or(known) {
        Some(file) if DatabaseAddress::parse(url).is_ok_and(|address| address.trusts_the_system()) => {
            let separator = if url.contains('?') { '&' } else { '?' };
            format!(
                "{url}{separator}sslmode=verify-full&sslrootcert={}",
                utf8_percent_encode(file, NON_ALPHANUMERIC)
            )
        }
        Some(_) | None => url.to_owned(),
    }
}

/// Returns a URL without its password, and that password. `?password=` takes precedence over
/// `user:password@`.
fn split_password(text: &str) -> (String, Option<String>) {
    let Ok(mut url) = Url::parse(text) else { return (text.to_owned(), None) };
    let query = url.query().unwrap_or_default().to_owned();
    let mut password_in_query = None;
    let mut other_parameters = Vec::new();
    for parameter in query.split('&') {
        match parameter.strip_prefix("password=") {
            Some(password) => password_in_query = Some(password),
            None => other_parameters.push(parameter),
        }
    }
    let encoded = password_in_query.or(url.password());
    let password = encoded.map(|password| percent_decode_str(password).decode_utf8_lossy().into_owned());
    // This fails only for a URL without a host, which cannot have a password there.
    let _ = url.set_password(None);
    let rest = other_parameters.join("&");
    url.set_query(if rest.is_empty() { None } else { Some(&rest) });
    (url.into(), password)
}

#[cfg(test)]
mod tests {
    use sqlx::{AssertSqlSafe, Connection as _, PgConnection};
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::{PrivatePostgres, TeamError, dump, load, split_password, with_system_authorities};

    #[tokio::test]
    async fn only_the_replicas_tables_are_loaded_and_into_the_schema_that_it_uses()
    -> Result<(), Box<dyn std::error::Error>> {
        let directory = tempfile::tempdir()?;
        // The server may run as another user.
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))?;
        let server = PrivatePostgres::start(&directory.path().join("postgres")).await?;
        let execute = async |url: &str, statements: &str| {
            let statements = sqlx::raw_sql(AssertSqlSafe(statements.to_owned()));
            statements.execute(&mut PgConnection::connect(url).await?).await
        };
        let setup = "CREATE ROLE own LOGIN; CREATE SCHEMA own AUTHORIZATION own;
            CREATE TABLE other (); CREATE TABLE own.unreadable ();
            SET ROLE own;
            CREATE TABLE replica_meta AS SELECT 7 AS n;
            CREATE FUNCTION twice(n int) RETURNS int RETURN 2 * n;
            CREATE VIEW doubled AS SELECT twice(n) AS n FROM replica_meta";
        execute(&server.url("postgres"), setup).await?;
        let file = directory.path().join("dump");
        dump(&server.url("postgres").replace("user=quorate", "user=own"), &file).await?;

        for (database, setup, schemas) in [
            ("empty", "", "public"),
            ("with_schema", "CREATE SCHEMA quorate", "public quorate"),
            ("shared", "CREATE SCHEMA own; CREATE TABLE own.other ()", "own public"),
            ("with_path", "ALTER DATABASE with_path SET search_path = own", "own public"),
        ] {
            server.ensure_database(database).await?;
            let url = server.url(database);
            execute(&url, setup).await?;
            load(&url, &file).await?;

            let query = sqlx::query_as(
                "SELECT twice(n), to_regclass('other') IS NULL, (
                    SELECT string_agg(nspname, ' ' ORDER BY nspname) FROM pg_namespace
                    WHERE nspname !~ '^(pg|information)_'
                ) FROM doubled, pg_tables WHERE tablename = 'replica_meta' AND schemaname = current_schema()",
            );
            let found: (i32, bool, String) = query.fetch_one(&mut PgConnection::connect(&url).await?).await?;
            assert_eq!(found, (28, true, schemas.to_owned()), "{database}");
        }

        // A role that owns only its own schema needs one grant, which the error names.
        execute(&server.url("postgres"), "CREATE ROLE narrow LOGIN").await?;
        for (database, setup) in [("without_source", ""), ("with_source", "CREATE SCHEMA own")] {
            server.ensure_database(database).await?;
            let administrator = server.url(database);
            execute(&administrator, &format!("CREATE SCHEMA AUTHORIZATION narrow; {setup}")).await?;
            let url = administrator.replace("user=quorate", "user=narrow");
            let Err(TeamError::MissingGrant(grant)) = load(&url, &file).await else { panic!("{database}") };
            execute(&administrator, &grant).await?;
            load(&url, &file).await?;
            execute(&url, "SELECT FROM narrow.replica_meta").await?;
        }
        Ok(server.stop().await?)
    }

    #[test]
    fn libpq_gets_the_systems_authorities_only_where_the_replica_uses_them() {
        let system = with_system_authorities("postgres://host/db?sslrootcert=system");
        assert!(system.contains("system&sslmode=verify-full&sslrootcert=%2F"), "{system}");
        let own = "postgres://host/db?sslmode=verify-ca&sslrootcert=ca.crt";
        assert_eq!(with_system_authorities(own), own);
    }

    #[test]
    fn a_password_is_removed_from_either_part_of_a_url() {
        for (url, public, password) in [
            (
                "postgres://me:a%40b@host/db?sslmode=require",
                "postgres://me@host/db?sslmode=require",
                Some("a@b"),
            ),
            ("postgres://host/db?password=secret&user=me", "postgres://host/db?user=me", Some("secret")),
            ("postgres:///db?host=%2Frun%20pg", "postgres:///db?host=%2Frun%20pg", None),
        ] {
            assert_eq!(split_password(url), (public.to_owned(), password.map(str::to_owned)));
        }
    }
}
