//! Tests the store through a real PgBouncer. Session pooling works like a direct connection, and transaction
//! pooling is refused.

use std::{
    fs,
    os::unix::{
        fs::{MetadataExt as _, PermissionsExt as _},
        process::CommandExt as _,
    },
    process::{Child, Command, Stdio},
};

use super::*;
use crate::harness::cluster::free_ports;
use quorate_runtime::causes::error_chain;
use quorate_store::ExpectedContents;
use tempfile::TempDir;

/// A PgBouncer process that is killed on drop.
pub(super) struct Pooler {
    process: Child,
    pub(super) port: u16,
    _directory: TempDir,
}

impl Drop for Pooler {
    fn drop(&mut self) {
        // The process may already have exited, so errors are ignored.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Pooler {
    /// Starts PgBouncer with these settings in front of the server at `url`.
    pub(super) async fn start(url: &str, settings: &str) -> Self {
        let host = url.split("host=").nth(1).and_then(|rest| rest.split('&').next()).expect("it has a host");
        let socket = host.replace("%2F", "/").replace("%2D", "-").replace("%2E", ".");
        let owner = fs::metadata(&socket).expect("the server has a socket");
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))
            .expect("the test owns this file or process");
        let port = free_ports(1);
        let file = directory.path().join("pgbouncer.ini");
        let text = format!(
            "[databases]\n* = host={socket} port=5432 user=quorate\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
             auth_type = any\nunix_socket_dir =\n{settings}\n"
        );
        fs::write(&file, text).expect("the test directory is writable");
        let installed = "/usr/sbin/pgbouncer";
        let program = if fs::exists(installed).unwrap_or_default() { installed } else { "pgbouncer" };
        let mut command = Command::new(program);
        command.arg(&file).current_dir("/").stderr(Stdio::null());
        // Like Postgres, PgBouncer refuses to run as root.
        if owner.uid() != fs::metadata(directory.path()).expect("it is there").uid() {
            command.uid(owner.uid()).gid(owner.gid());
        }
        let mut process = command.spawn().expect("scripts/setup installs it");
        while tokio::net::TcpStream::connect(("127.0.0.1", port)).await.is_err() {
            assert_eq!(process.try_wait().expect("it is a child process"), None, "PgBouncer exited");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Self { process, port, _directory: directory }
    }

    /// Returns the pooler's URL for the database in `url`, in the form that a hosting provider would display.
    fn url(&self, url: &str) -> String {
        let database = url.trim_start_matches("postgres:///").split('?').next().expect("it has a name");
        format!(
            "postgres://quorate@127.0.0.1:{}/{database}?sslmode=disable&channel_binding=prefer&application_name=shown",
            self.port
        )
    }
}

#[tokio::test]
async fn session_pooling_works_like_a_direct_connection() {
    let url = fresh_database().await;
    for capacity in ["", "default_pool_size = 1"] {
        let pooler = Pooler::start(&url, &format!("pool_mode = session\n{capacity}")).await;
        let mut writer =
            connect_writer(&pooler.url(&url), identity()).await.unwrap_or_else(|error| panic!("{error:?}"));
        let next = writer.applied_height().height.number() + 1;
        assert_eq!(
            writer.apply(&block(next, vec![]), SIGNED_VIEW).await.expect("the block has the next height"),
            ApplyOutcome::Applied
        );
        let refused =
            connect_writer(&url, identity()).await.expect_err("the lock holds behind the pooler, too");
        assert!(refused.to_string().contains("in use by quorate r1 (process 77)"), "{refused}");
        writer.close().await;
        // Wait until the pooler releases the session's lock.
        while let Err(ConnectError::InUse { .. }) = connect_writer(&url, identity()).await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test]
async fn transaction_pooling_is_refused_with_the_reason() {
    let url = fresh_database().await;
    for capacity in ["", "default_pool_size = 1"] {
        let pooler = Pooler::start(&url, &format!("pool_mode = transaction\n{capacity}")).await;
        let refused =
            connect_writer(&pooler.url(&url), identity()).await.expect_err("transaction pooling is refused");
        assert!(matches!(refused, ConnectError::TransactionPooler), "{refused:?}");
        assert!(refused.to_string().contains("pool_mode = session"), "{refused}");
        assert_eq!(refused.failure_kind(), StoreFailureKind::Refused);
    }
}

#[tokio::test]
async fn a_refused_connection_is_attributed_to_the_pooler() {
    let url = fresh_database().await;
    let pooler = Pooler::start(&url, "pool_mode = session\nmax_client_conn = 1").await;
    // The connection of the readiness probe may still be open, so retry.
    let writer = loop {
        match connect_writer(&pooler.url(&url), identity()).await {
            Ok(writer) => break writer,
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    let refused =
        connect_writer(&pooler.url(&url), identity()).await.expect_err("the pooler allows only one client");
    let reported = error_chain(&refused);
    assert!(
        reported.starts_with("a connection pooler in front of the database refused the connection: "),
        "{reported}"
    );
    drop(writer);
}

#[tokio::test]
async fn a_silent_session_behind_a_pooler_loses_the_lock_and_a_live_one_keeps_it() {
    let (lost, live) = (fresh_database().await, fresh_database().await);
    let pooler = Pooler::start(&lost, "pool_mode = session").await;
    let connect = async |url: &str| {
        StoreWriter::connect_expiring(
            &pooler.url(url),
            identity(),
            WINDOW,
            "quorate r1",
            ExpectedContents::Anything,
        )
        .await
    };
    let mut pinging = connect(&live).await.expect("the database is free");
    // To the pooler, a connection that stays open is the same as that of a lost machine.
    let _silent = connect(&lost).await.expect("the database is free");
    let takeover = async {
        while let Err(refused) = connect(&lost).await {
            assert_eq!(refused.failure_kind(), StoreFailureKind::InUse);
            pinging.ping().await.expect("the session is in use");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(300), takeover)
        .await
        .expect("the server ends the silent session");
    assert!(matches!(connect(&live).await, Err(ConnectError::InUse { .. })));
}
