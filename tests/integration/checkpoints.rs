//! Tests checkpoints with real processes. A new replica joins a cluster whose log is pruned, a replica
//! catches up under load after a long outage, journals stay small, and an empty database is initialized from
//! a checkpoint.
//!
//! The tests start replicas one by one, because one replica must never have run before.
//!
//! Invariant: tests wait for conditions, never for a fixed time.

use std::process::Command;

use crate::harness::postgres::fresh_database;
use crate::harness::{
    manual_cluster::{CHECKPOINT_INTERVAL, ManualCluster, REPLICAS},
    telemetry::MockTelemetryEngine,
};
use quorate_api::status::{NotReadyReason, StoreState};
use quorate_types::Height;
use serde_json::Value;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

/// A backlog that exceeds the example policy's threshold of 20.
const HIGH_BACKLOG: i64 = 30;

/// The maximum number of segments in a pruned journal. It allows for two checkpoint records with the entries
/// after each, a third checkpoint record that is being started, and the entries that a database still needs
/// if it lags by one checkpoint.
const MAX_JOURNAL_SEGMENTS: usize = 6;

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_with_an_empty_disk_and_database_joins_a_pruned_cluster() {
    let (first, last) = (fresh_database().await, fresh_database().await);
    let mut cluster = ManualCluster::create(&[Some(first.clone()), None, None, Some(last)]);
    (0..3).for_each(|index| cluster.start(index));
    let engine = MockTelemetryEngine::start(cluster.http.clone());
    engine.set_backlog(HIGH_BACKLOG);
    let plan = cluster.wait_for("a logged plan", || cluster.newest_plan(0));
    engine.set_backlog(0);
    cluster.wait_for_checkpoints(0, 4);
    for index in 0..3 {
        cluster.wait_for("the first segment to be gone", || {
            cluster
                .journal_segments(index)
                .first()
                .filter(|path| !path.ends_with("0000000000000001.journal"))
                .cloned()
        });
    }

    cluster.start(3);
    let installed = cluster
        .wait_for("r3 to install a certified state", || cluster.events(3, "installed").first().cloned());
    let height = Height::new(installed["height"].as_u64().expect("it is a number"));
    let served = cluster.wait_for("a plan at r3", || cluster.newest_plan(3));
    assert_eq!(served, plan, "r3 serves the plan that was logged before it joined");
    cluster.wait_for("r3's reports to count", || {
        let all = |reported: &Value| reported["reports"] == REPLICAS;
        cluster.events(0, "window_final").into_iter().find(all)
    });
    cluster.wait_for_agreement_above(3, 0, height);
    engine.set_backlog(2 * HIGH_BACKLOG);
    cluster.wait_for("r3's signature under a plan or head that r3 serves", || cluster.status(3)?.head);
    let stored = cluster.wait_for("r3's database to follow", || {
        let store = cluster.status(3)?.store;
        (store.gap.is_some() && store.applied_height > height).then_some(store)
    });
    let gap = stored.gap.expect("the wait above required a gap");
    assert_eq!(gap.first, Height::new(1));
    assert!(gap.last >= height, "{gap:?}");
    assert_eq!(stored.failure, None);
    assert_eq!(
        cluster.status(0).expect("the replica is running").store.gap,
        None,
        "r0 has stored everything"
    );

    // Follow the documented restore procedure while the replica runs. Its journal no longer reaches back to
    // the first block. Everything in the backup must be restored, and of the later blocks only those pruned
    // from the journal may be missing.
    let backup = cluster.directory.path().join("r0.dump");
    run_postgres_tool("pg_dump", &["--format=custom", "--file", &backup.to_string_lossy(), &first]);
    recreate_database(&first).await;
    run_postgres_tool("pg_restore", &["--exit-on-error", "--dbname", &first, &backup.to_string_lossy()]);
    let height = cluster.status(0).expect("the replica is running").height;
    let stored = cluster.wait_for("r0's database to resume", || {
        let store = cluster.status(0)?.store;
        (store.state == StoreState::Storing && store.applied_height > height).then_some(store)
    });
    let missing = stored.gap.map_or(0, |gap| 1 + gap.last.number() - gap.first.number());
    let mut connection = PgConnection::connect(&first).await.expect("the server answers");
    let count = "SELECT min(height) = 1 AND count(*) + $1 = max(height) FROM block_headers";
    let is_whole: bool = sqlx::query_scalar(count)
        .bind(i64::try_from(missing).expect("the block count fits in an i64"))
        .fetch_one(&mut connection)
        .await
        .expect("it is there");
    assert!(is_whole, "a block is missing that the gap {:?} does not cover", stored.gap);
}

fn run_postgres_tool(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().expect("the Postgres tools are installed");
    assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Drops the database, even if it is in use, and creates an empty one with the same name.
async fn recreate_database(url: &str) {
    let (before, rest) = url.split_once("///").expect("the server has a socket");
    let (name, parameters) = rest.split_once('?').expect("the URL names the socket");
    let server = format!("{before}///postgres?{parameters}");
    let mut connection = PgConnection::connect(&server).await.expect("the server answers");
    for statement in [
        format!("DROP DATABASE {name} WITH (FORCE)"),
        format!("CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8'"),
    ] {
        let done = sqlx::raw_sql(AssertSqlSafe(statement)).execute(&mut connection).await;
        done.expect("the database can be recreated");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_was_down_for_many_checkpoints_catches_up_under_load_and_journals_stay_small() {
    let (first, second) = (fresh_database().await, fresh_database().await);
    let mut cluster = ManualCluster::create(&[Some(first), None, None, None]);
    (0..REPLICAS).for_each(|index| cluster.start(index));
    let engine = MockTelemetryEngine::start(cluster.http.clone());
    engine.set_backlog(1);
    cluster.wait_for_checkpoints(2, 1);
    cluster.kill(2);
    let left_at = cluster.wait_for_checkpoints(0, 6);

    cluster.start(2);
    cluster.wait_for("r2 to install a certified state", || cluster.events(2, "installed").last().cloned());
    cluster.wait_for_agreement_above(2, 0, left_at);
    cluster.wait_for("r2 to be ready", || cluster.status(2)?.is_ready().then_some(()));

    // An empty database is filled from the remaining journal entries and reports the gap. The extent of the
    // gap depends on a race between the database and journal pruning.
    cluster.kill(0);
    cluster.write_database_url(0, &second);
    cluster.start(0);
    let store = cluster.wait_for("r0's empty database to follow", || {
        let store = cluster.status(0)?.store;
        (store.gap.is_some() && store.lag_heights < CHECKPOINT_INTERVAL).then_some(store)
    });
    assert!(
        store.gap.is_some_and(|gap| gap.first <= gap.last && gap.last < store.applied_height),
        "{store:?}"
    );

    cluster.wait_for_checkpoints(1, 6);
    for index in 0..REPLICAS {
        let segments = cluster.journal_segments(index);
        assert!(segments.len() <= MAX_JOURNAL_SEGMENTS, "r{index}: {segments:?}");
        let status = cluster.status(index).expect("the replica is running");
        assert!(!status.not_ready.iter().any(|why| why.reason == NotReadyReason::Diverged), "{status:?}");
    }
    drop(engine);
}
