//! A dedicated Postgres server for one replica. Tests can stop, kill, pause, back up and restore it, and fill
//! its disk.
//!
//! It does not depend on replica code. Invariants: it only kills or pauses processes of its own server, found
//! through `postmaster.pid`, and it unmounts everything that it mounts.

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::Command,
};

use quorate_dev::postgres::PrivatePostgres;
use rustix::process::{Pid, Signal, kill_process};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Row as _, postgres::PgRow};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The mount option for a tmpfs that fits an empty database plus a few MB.
const SMALL_TMPFS_SIZE: &str = "size=40m";

/// A Postgres server in a dedicated directory. Its URLs stay the same across restarts.
pub(crate) struct TestPostgresServer {
    runtime: Runtime,
    running: Option<PrivatePostgres>,
    urls: String,
    tmpfs: Option<PathBuf>,
    directory: TempDir,
}

impl TestPostgresServer {
    /// Starts a new server in the given temporary directory.
    pub(crate) fn start(directory: TempDir) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let mut database = Self {
            runtime: runtime.expect("a runtime can be made"),
            running: None,
            urls: String::new(),
            tmpfs: None,
            directory,
        };
        database.start_again();
        database
    }

    /// Returns the URL of the database `name`.
    pub(crate) fn url(&self, name: &str) -> String {
        self.urls.replace("NAME", name)
    }

    /// Starts the server after it was stopped or killed.
    pub(crate) fn start_again(&mut self) {
        let started = self.runtime.block_on(PrivatePostgres::start(&self.directory.path().join("server")));
        let server = started.expect("the server starts");
        self.urls = server.url("NAME");
        self.running = Some(server);
    }

    /// Stops the server gracefully.
    pub(crate) fn stop(&mut self) {
        if let Some(server) = self.running.take() {
            self.runtime.block_on(server.stop()).expect("the server stops");
        }
    }

    /// Kills all server processes with SIGKILL to simulate a machine crash.
    pub(crate) fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.stop();
    }

    /// Freezes all server processes with SIGSTOP. They neither respond nor close connections.
    pub(crate) fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Resumes the paused server processes.
    pub(crate) fn unpause(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let text = fs::read_to_string(self.data_directory().join("postmaster.pid")).expect("the server runs");
        let postmaster: i32 =
            text.lines().next().and_then(|line| line.parse().ok()).expect("postmaster.pid starts with a PID");
        // Signal the postmaster first, so that it cannot fork new processes in the meantime.
        for pid in [postmaster].into_iter().chain(child_pids(postmaster)).filter_map(Pid::from_raw) {
            // Ignore errors: a session may have exited already.
            let _ = kill_process(pid, signal);
        }
    }

    /// Stops the server, copies its data to or from the backup, and restarts it.
    pub(crate) fn copy_data_directory(&mut self, way: CopyDirection) {
        self.stop();
        let (data, backup) = (self.data_directory(), self.directory.path().join("backup"));
        let (from, to) = match way {
            CopyDirection::Save => (data, backup),
            CopyDirection::Restore => (backup, data),
        };
        if to.exists() {
            fs::remove_dir_all(&to).expect("the directory is writable");
        }
        let copied = Command::new("cp").arg("-a").args([&from, &to]).status().expect("cp starts");
        assert!(copied.success());
        self.start_again();
    }

    fn data_directory(&self) -> PathBuf {
        self.directory.path().join("server/cluster")
    }

    /// Creates an empty database. Any existing database with that name is dropped first, even if it is in
    /// use.
    pub(crate) fn create_database(&self, name: &str) -> String {
        self.execute("postgres", &format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)"));
        self.execute("postgres", &format!("CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8'"));
        self.url(name)
    }

    /// Creates a database on a small, dedicated tmpfs. Returns `None` if this process is not allowed to mount
    /// one.
    pub(crate) fn create_on_small_disk(&mut self, name: &str) -> Option<String> {
        let capacity = self.directory.path().join("room");
        fs::create_dir(&capacity).expect("the directory is writable");
        let options = ["-t", "tmpfs", "-o", SMALL_TMPFS_SIZE, "tmpfs"];
        let mounted = Command::new("mount").args(options).arg(&capacity).output();
        if !mounted.is_ok_and(|output| output.status.success()) {
            return None;
        }
        self.tmpfs = Some(capacity.clone());
        let space = capacity.join("space");
        fs::create_dir(&space).expect("the tmpfs is writable");
        let chown = Command::new("chown").arg("--reference").args([&self.data_directory(), &space]).status();
        assert!(chown.is_ok_and(|status| status.success()));
        let location = space.display();
        self.execute("postgres", &format!("CREATE TABLESPACE small LOCATION '{location}'"));
        let create = format!("CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8' TABLESPACE small");
        self.execute("postgres", &create);
        Some(self.url(name))
    }

    /// Fills up the small tmpfs that holds a test database, so that writes to that database fail.
    pub(crate) fn fill_disk(&self) {
        let mut file = fs::File::create(self.filler_file_path()).expect("the ballast file can be created");
        let piece = [0x55; 4096];
        while file.write_all(&piece).is_ok() {}
    }

    /// Deletes the filler file from the test database's tmpfs, so that the disk is no longer full.
    pub(crate) fn free_disk(&self) {
        fs::remove_file(self.filler_file_path()).expect("the tmpfs was filled");
    }

    fn filler_file_path(&self) -> PathBuf {
        self.tmpfs.as_ref().expect("it was mounted").join("ballast")
    }

    /// Executes SQL statements in the database `name`.
    pub(crate) fn execute(&self, name: &str, statements: &str) {
        let statements = AssertSqlSafe(statements.to_owned());
        self.runtime.block_on(async {
            let mut connection = PgConnection::connect(&self.url(name)).await.expect("the server answers");
            sqlx::raw_sql(statements).execute(&mut connection).await.expect("the statements are right");
        });
    }

    /// Runs a query and returns the first column of each row as text.
    pub(crate) fn query_column(&self, name: &str, query: &str) -> Vec<String> {
        let query = AssertSqlSafe(query.to_owned());
        self.runtime.block_on(async {
            let mut connection = PgConnection::connect(&self.url(name)).await.expect("the server answers");
            let rows: Vec<PgRow> =
                sqlx::query(query).fetch_all(&mut connection).await.expect("the query is right");
            rows.iter().map(|row| row.get::<String, _>(0)).collect()
        })
    }

    /// Locks a table exclusively until the returned connection is closed.
    pub(crate) fn lock(&self, name: &str, table: &str) -> PgConnection {
        self.start_session(name, &format!("BEGIN; LOCK TABLE {table} IN ACCESS EXCLUSIVE MODE"))
    }

    /// Executes SQL statements, and leaves their session open.
    pub(crate) fn start_session(&self, name: &str, statements: &str) -> PgConnection {
        let statement = AssertSqlSafe(statements.to_owned());
        self.runtime.block_on(async {
            let mut connection = PgConnection::connect(&self.url(name)).await.expect("the server answers");
            sqlx::raw_sql(statement).execute(&mut connection).await.expect("the lock is free soon");
            connection
        })
    }

    /// Closes the session, which releases its lock.
    pub(crate) fn unlock(&self, session: PgConnection) {
        self.runtime.block_on(session.close()).expect("the server answers");
    }
}

/// The direction of a copy between the data directory and the backup.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CopyDirection {
    Save,
    Restore,
}

impl Drop for TestPostgresServer {
    fn drop(&mut self) {
        if let Some(server) = self.running.take() {
            // Resume the processes first, because paused processes cannot exit.
            self.signal(Signal::CONT);
            let _ = self.runtime.block_on(server.stop());
        }
        if let Some(capacity) = &self.tmpfs {
            let _ = Command::new("umount").arg(capacity).status();
        }
    }
}

fn child_pids(parent: i32) -> Vec<i32> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
    pids.filter(|pid| parent_of(*pid) == Some(parent)).collect()
}

fn parent_of(pid: i32) -> Option<i32> {
    let stat = fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat")).ok()?;
    // The process name is in parentheses and may contain any character. The state and the parent PID follow
    // it.
    let (_, rest) = stat.rsplit_once(") ")?;
    rest.split(' ').nth(1)?.parse().ok()
}
