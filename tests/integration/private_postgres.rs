//! Tests the private Postgres server's processes: cleanup on exit, data that survives a restart, and refused
//! starts.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use quorate_dev::postgres::{PostgresError, PrivatePostgres};
use sqlx::{Connection as _, PgConnection};
use tempfile::TempDir;

/// The environment variable that passes the data directory to the process that runs
/// [`holds_a_server_until_it_is_killed`].
const DATA_DIR_VARIABLE: &str = "QUORATE_TEST_DATA_DIR";

/// Returns a temporary directory that any user may enter, because the server does not run as root.
fn world_readable_dir() -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))
        .expect("the test owns this file or process");
    directory
}

async fn execute(server: &PrivatePostgres, statement: &'static str) {
    let mut connection = PgConnection::connect(&server.url("knowledge")).await.expect("the server answers");
    sqlx::raw_sql(statement).execute(&mut connection).await.expect("the statement is right");
}

async fn read_numbers_table(server: &PrivatePostgres) -> Vec<i32> {
    let mut connection = PgConnection::connect(&server.url("knowledge")).await.expect("the server answers");
    sqlx::query_scalar("SELECT n FROM numbers ORDER BY n")
        .fetch_all(&mut connection)
        .await
        .expect("it is there")
}

/// Returns the directory of the server's socket, parsed from its URL.
fn socket_dir(server: &PrivatePostgres) -> PathBuf {
    let url = server.url("postgres");
    let host = url.split("host=").nth(1).and_then(|rest| rest.split('&').next()).expect("it has a host");
    PathBuf::from(host.replace("%2F", "/").replace("%2D", "-").replace("%2E", "."))
}

/// Returns the PID and command line of each process that has this directory in its command line or as its
/// working directory.
fn processes_of(directory: &Path) -> Vec<(u32, String)> {
    let entries = fs::read_dir("/proc").expect("processes are listed").flatten();
    let mut found = Vec::new();
    for entry in entries {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        let works_there = fs::read_link(entry.path().join("cwd")).is_ok_and(|cwd| cwd.starts_with(directory));
        if pid != std::process::id() && (works_there || line.contains(&*directory.to_string_lossy())) {
            found.push((pid, line));
        }
    }
    found
}

/// Waits until no process uses the directory.
fn assert_all_exit(directory: &Path) {
    for _ in 0..3_000 {
        if processes_of(directory).is_empty() {
            return;
        }
        // Poll, because these processes are not our children and cannot be waited for.
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("still running: {:?}", processes_of(directory));
}

#[tokio::test]
async fn data_survives_a_restart_and_no_process_is_left_after_a_stop() {
    let directory = world_readable_dir();
    let data_dir = directory.path().join("not/yet/there");
    let server = PrivatePostgres::start(&data_dir).await.expect("it starts");
    for _ in 0..2 {
        server.ensure_database("knowledge").await.expect("creating the database is idempotent");
    }
    execute(&server, "CREATE TABLE numbers (n integer); INSERT INTO numbers VALUES (7)").await;
    server.stop().await.expect("it stops");
    assert_eq!(processes_of(directory.path()), []);
    let server = PrivatePostgres::start(&data_dir).await.expect("it starts again");
    assert_eq!(read_numbers_table(&server).await, [7]);
    server.stop().await.expect("it stops");
    assert_eq!(processes_of(directory.path()), []);
}

#[tokio::test]
async fn a_dropped_server_exits_and_a_temporary_one_removes_its_directory() {
    let directory = world_readable_dir();
    drop(PrivatePostgres::start(directory.path()).await.expect("it starts"));
    assert_all_exit(directory.path());
    let temporary = PrivatePostgres::start_temporary().await.expect("it starts");
    let socket = socket_dir(&temporary);
    assert!(socket.join(".s.PGSQL.5432").exists(), "{socket:?}");
    temporary.stop().await.expect("it stops");
    assert!(!socket.parent().expect("the socket directory has a parent").exists());
}

#[tokio::test]
async fn only_one_server_at_a_time_can_use_a_data_directory() {
    let directory = world_readable_dir();
    let server = PrivatePostgres::start(directory.path()).await.expect("it starts");
    let refused = PrivatePostgres::start(directory.path()).await.expect_err("it is in use");
    assert!(matches!(refused, PostgresError::InUse(_)), "{refused:?}");
    server.stop().await.expect("it stops");
}

#[tokio::test]
async fn the_socket_is_placed_outside_a_data_directory_whose_path_is_too_long() {
    let directory = world_readable_dir();
    let data_dir = directory.path().join("deep".repeat(25)).join("deeper".repeat(25));
    let server = PrivatePostgres::start(&data_dir).await.expect("it starts");
    server.ensure_database("knowledge").await.expect("the server answers");
    let socket = socket_dir(&server);
    assert!(socket.join(".s.PGSQL.5432").exists(), "{socket:?}");
    server.stop().await.expect("it stops");
    assert!(!socket.exists());
}

#[tokio::test]
async fn database_names_that_would_need_quoting_are_refused() {
    let server = PrivatePostgres::start_temporary().await.expect("it starts");
    for name in ["", "1st", "a b", "a\"b", "A", &"a".repeat(64)] {
        assert!(server.ensure_database(name).await.is_err(), "{name:?}");
    }
    server.ensure_database(&"a".repeat(63)).await.expect("the longest name");
    server.stop().await.expect("it stops");
}

/// Runs a Postgres server until this process is killed. This is not a real test: other tests run it as a
/// child process and kill it.
#[tokio::test]
#[ignore = "helper process that runs until it is killed"]
async fn holds_a_server_until_it_is_killed() {
    let data_dir = std::env::var_os(DATA_DIR_VARIABLE).expect("the caller sets the data directory");
    let server = PrivatePostgres::start(Path::new(&data_dir)).await.expect("it starts");
    server.ensure_database("knowledge").await.expect("the server answers");
    execute(&server, "CREATE TABLE numbers (n integer); INSERT INTO numbers VALUES (7)").await;
    println!("\nready");
    std::future::pending::<()>().await;
}

fn spawn_server_parent(data_dir: &Path) -> Child {
    let mut child = Command::new(std::env::current_exe().expect("the test binary has a path"))
        .args(["--exact", "private_postgres::holds_a_server_until_it_is_killed", "--ignored", "--nocapture"])
        .env(DATA_DIR_VARIABLE, data_dir)
        .stdout(Stdio::piped())
        .spawn()
        .expect("the test can run itself");
    let output = BufReader::new(child.stdout.take().expect("it was given a pipe"));
    let ready = output.lines().any(|line| line.is_ok_and(|line| line == "ready"));
    assert!(ready, "the server did not start");
    child
}

fn kill(pid: u32) {
    let status = Command::new("kill").args(["-KILL", &pid.to_string()]).status().expect("kill runs");
    assert!(status.success());
}

#[tokio::test]
async fn the_server_exits_when_its_parent_is_killed() {
    let directory = world_readable_dir();
    let mut holder = spawn_server_parent(directory.path());
    assert!(!processes_of(directory.path()).is_empty());
    holder.kill().expect("the test owns this file or process");
    holder.wait().expect("the test owns this file or process");
    assert_all_exit(directory.path());
    let server = PrivatePostgres::start(directory.path()).await.expect("it starts again");
    assert_eq!(read_numbers_table(&server).await, [7]);
    server.stop().await.expect("it stops");
}

#[tokio::test]
async fn an_orphaned_server_is_stopped_by_the_next_start() {
    let directory = world_readable_dir();
    let mut holder = spawn_server_parent(directory.path());
    let processes = processes_of(directory.path());
    let helper = processes.iter().find(|(_, line)| line.contains("quorate-postgres-lifeline"));
    kill(helper.expect("the helper is running").0);
    holder.kill().expect("the test owns this file or process");
    holder.wait().expect("the test owns this file or process");
    let orphans = processes_of(directory.path());
    assert!(!orphans.is_empty(), "nothing outlived it");
    let server = PrivatePostgres::start(directory.path()).await.expect("it starts again");
    assert_eq!(read_numbers_table(&server).await, [7]);
    let still: Vec<_> =
        processes_of(directory.path()).into_iter().filter(|now| orphans.contains(now)).collect();
    assert_eq!(still, []);
    server.stop().await.expect("it stops");
    assert_eq!(processes_of(directory.path()), []);
}

#[tokio::test]
async fn a_reused_pid_in_the_pid_file_does_not_block_a_start() {
    let directory = world_readable_dir();
    let server = PrivatePostgres::start(directory.path()).await.expect("it starts");
    server.stop().await.expect("it stops");
    let stranger = std::process::id();
    fs::write(directory.path().join("cluster/postmaster.pid"), format!("{stranger}\n"))
        .expect("nothing else is using it");
    let server = PrivatePostgres::start(directory.path()).await.expect("it starts again");
    server.stop().await.expect("it stops");
}

#[tokio::test]
async fn the_error_names_a_directory_that_the_server_user_cannot_enter() {
    let directory = world_readable_dir();
    let closed = directory.path().join("closed");
    fs::create_dir(&closed).expect("nothing else is using it");
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o700))
        .expect("the test owns this file or process");
    match PrivatePostgres::start(&closed.join("data")).await {
        // The server runs as a different user only if the test runs as root.
        Ok(server) => server.stop().await.expect("it stops"),
        Err(refused) => {
            let text = refused.to_string();
            assert!(matches!(refused, PostgresError::Unreachable { .. }), "{refused:?}");
            assert!(text.contains(&*closed.to_string_lossy()) && text.contains("chmod o+x"), "{text}");
        }
    }
}
