//! Tests database ownership, connection errors, and the creation and removal of daily partitions.

use super::*;
use flate2::read::GzDecoder;
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::causes::error_chain;
use std::io::Read as _;

#[tokio::test]
async fn a_database_serves_one_replica_of_one_cluster_and_never_an_earlier_epoch() {
    let (mut writer, _, url) = fresh_store().await;
    let others = [
        StoreIdentity { key: Digest::of(b"another key"), ..identity() },
        StoreIdentity { cluster: Digest::of(b"other"), ..identity() },
        StoreIdentity { epoch: Epoch::new(1), ..identity() },
    ];
    for other in others {
        let refused = connect_writer(&url, other).await.expect_err("the database belongs to another replica");
        assert_eq!(refused.failure_kind(), StoreFailureKind::RefusedIdentity);
        let ConnectError::WrongReplica { cluster, epoch, replica } = refused else { panic!("{refused:?}") };
        assert_eq!(StoreIdentity { cluster, epoch, replica, ..identity() }, identity());
    }
    assert_eq!(
        writer.apply(&block(1, vec![]), SIGNED_VIEW).await.expect("the block has the next height"),
        ApplyOutcome::Applied
    );
}

#[tokio::test]
async fn a_replica_keeps_its_database_in_the_next_epoch_with_a_new_index_and_new_views() {
    let (mut writer, _, url) = fresh_store().await;
    let last = block(1, vec![]);
    writer.apply(&last, SIGNED_VIEW).await.expect("the block has the next height");
    writer.close().await;

    let genesis = Digest::of(b"the block that the epoch begins with");
    let next = StoreIdentity {
        epoch: identity().epoch.next(),
        replica: ReplicaIndex::new(0),
        begins: Some((last.header.height, genesis)),
        ..identity()
    };
    let mut writer = connect_writer(&url, next).await.expect("the database belongs to this replica");
    let found = writer.applied_height();
    assert_eq!(
        (found.height, found.signed_epoch, found.signed_view),
        (last.header.height, identity().epoch, SIGNED_VIEW)
    );
    let mut first = block(2, vec![]);
    first.header.parent = genesis;
    let signed = View::new(1);
    assert_eq!(
        writer.apply(&first, signed).await.expect("the block has the next height"),
        ApplyOutcome::Applied
    );
    writer.close().await;
    let applied =
        connect_writer(&url, next).await.expect("the database belongs to this replica").applied_height();
    assert_eq!((applied.signed_epoch, applied.signed_view), (next.epoch, signed));
    assert!(connect_writer(&url, identity()).await.is_err(), "an earlier epoch is refused");
}

#[tokio::test]
async fn the_last_signed_height_never_decreases_but_reads_as_zero_after_an_older_release_stores_a_block() {
    let (mut writer, _, url) = fresh_store().await;
    writer.record_signed_view(SIGNED_VIEW, Height::new(120));
    writer.apply(&block(1, vec![]), SIGNED_VIEW).await.expect("the block has the next height");
    writer.close().await;
    let mut restarted = connect_writer(&url, identity()).await.expect("the database belongs to this replica");
    restarted.apply(&block(2, vec![]), View::ZERO).await.expect("the block has the next height");
    restarted.close().await;
    let signed = async || {
        let writer = connect_writer(&url, identity()).await.expect("the database belongs to this replica");
        let applied = writer.applied_height();
        writer.close().await;
        (applied.signed_view, applied.signed_height.number())
    };
    assert_eq!(signed().await, (SIGNED_VIEW, 120));

    let mut earlier = PgConnection::connect(&url).await.expect("the process is running");
    let moves = sqlx::raw_sql("UPDATE applied_height SET height = height + 1");
    moves.execute(&mut earlier).await.expect("the row is there");
    assert_eq!(signed().await, (SIGNED_VIEW, 0));
}

#[tokio::test]
async fn connection_errors_are_classified_as_transient_or_permanent_and_never_show_a_password() {
    let (_, _, url) = fresh_store().await;
    let (server, _) = url.split_once("&user=").expect("the URL names the user");
    let cases = [
        (url.replace("%2Fsocket", "%2Felsewhere"), StoreFailureKind::Unreachable),
        ("postgres://bob:hunter2@127.0.0.1:1/none".to_owned(), StoreFailureKind::Unreachable),
        (url.replace("test_", "missing_"), StoreFailureKind::Refused),
        (format!("{server}&user=stranger&password=hunter2&sslmode=disable"), StoreFailureKind::Refused),
        ("postgres://bob:hunter2@:port/".to_owned(), StoreFailureKind::Refused),
        ("postgres://bob:hunter2@host:hunter2/".to_owned(), StoreFailureKind::Refused),
        ("postgres://bob@host/db?sslmode=disable&pasword=hunter2".to_owned(), StoreFailureKind::Refused),
        ("postgres://bob:hun?ter2@host/db".to_owned(), StoreFailureKind::Refused),
    ];
    for (url, failure) in cases {
        let refused = connect_writer(&url, identity()).await.expect_err("the connection fails");
        assert_eq!(refused.failure_kind(), failure, "{url}: {refused:?}");
        let reported = format!("{} {refused:?}", error_chain(&refused));
        assert!(!reported.contains("hunter2") && !reported.contains("ter2@"), "{reported}");
    }
}

#[tokio::test]
async fn a_second_writer_is_refused_by_name_until_the_first_is_gone() {
    let (mut first, _, url) = fresh_store().await;
    first.apply(&block(1, vec![]), SIGNED_VIEW).await.expect("the block has the next height");
    let refused = connect_writer(&url, identity()).await.expect_err("the first one writes");
    assert_eq!(refused.failure_kind(), StoreFailureKind::InUse);
    let reported = refused.to_string();
    assert!(reported.contains("in use by quorate r1 (process 77) (session "), "{reported}");
    assert_eq!(
        first.apply(&block(2, vec![]), SIGNED_VIEW).await.expect("it still writes"),
        ApplyOutcome::Applied
    );
    // Drop the writer without closing it, as if its process were killed.
    drop(first);
    let mut second = loop {
        match connect_writer(&url, identity()).await {
            Ok(second) => break second,
            Err(ConnectError::InUse { .. }) => tokio::time::sleep(Duration::from_millis(20)).await,
            Err(other) => panic!("{other:?}"),
        }
    };
    assert_eq!(
        (second.applied_height().height, second.applied_height().signed_view),
        (Height::new(2), SIGNED_VIEW)
    );
    assert_eq!(
        second.apply(&block(3, vec![]), SIGNED_VIEW).await.expect("the block has the next height"),
        ApplyOutcome::Applied
    );
}

#[tokio::test]
async fn a_writer_that_lost_its_lock_is_fenced_by_the_next_one() {
    let (mut first, _, url) = fresh_store().await;
    // Simulate a second writer, which a pooler would let in if it reassigned sessions between transactions.
    sqlx::raw_sql("UPDATE replica_meta SET generation = generation + 1")
        .execute(&mut PgConnection::connect(&url).await.expect("the server answers"))
        .await
        .expect("the row is updated");
    let refused =
        first.apply(&block(1, vec![]), SIGNED_VIEW).await.expect_err("a newer process has the database");
    assert!(matches!(refused, ApplyError::Superseded), "{refused:?}");
}

#[tokio::test]
async fn tables_of_a_newer_or_another_program_are_refused_and_left_alone() {
    let newer = "INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time)
                 VALUES (9000, 'later', true, '\\x00', 0)";
    let other = "UPDATE _sqlx_migrations SET checksum = '\\x00' WHERE version = 7";
    let rows = [(newer, "has schema version 9000"), (other, "its migration 7 does not match this program's")];
    for (change, reported) in rows {
        let (writer, _, url) = fresh_store().await;
        writer.close().await;
        let mut connection = PgConnection::connect(&url).await.expect("the server answers");
        sqlx::raw_sql(AssertSqlSafe(change.to_owned()))
            .execute(&mut connection)
            .await
            .expect("the row is written");
        let refused =
            connect_writer(&url, identity()).await.expect_err("the migrations are from another version");
        assert_eq!(refused.failure_kind(), StoreFailureKind::RefusedTables);
        assert!(refused.to_string().contains(reported), "{refused}");
        let generation: i64 = sqlx::query_scalar("SELECT generation FROM replica_meta")
            .fetch_one(&mut connection)
            .await
            .expect("it is there");
        assert_eq!(generation, 1, "the refused writer did not claim the database");
    }
}

/// Releases that support only rules version 1 refuse a database whose migration table lists an unknown
/// migration.
#[tokio::test]
async fn additive_migrations_are_recorded_in_a_table_that_rules_1_releases_ignore() {
    let (writer, _, url) = fresh_store().await;
    writer.close().await;
    let mut connection = PgConnection::connect(&url).await.expect("the server answers");
    for (query, newest) in [
        ("SELECT max(version) FROM _sqlx_migrations", 50_i64),
        ("SELECT min(version) FROM _quorate_additions", 1),
    ] {
        let found: i64 = sqlx::query_scalar(query).fetch_one(&mut connection).await.expect("it has rows");
        assert_eq!(found, newest, "{query}");
    }
    connect_writer(&url, identity()).await.expect("nothing is added twice").close().await;
}

#[tokio::test]
async fn an_older_version_opens_a_database_with_newer_additive_migrations() {
    let (writer, _, url) = fresh_store().await;
    writer.close().await;
    let mut connection = PgConnection::connect(&url).await.expect("the server answers");
    sqlx::raw_sql(
        "INSERT INTO _quorate_additions (version, description, success, checksum, execution_time)
         VALUES (9000, 'later', true, '\\x00', 0)",
    )
    .execute(&mut connection)
    .await
    .expect("the row is written");
    connect_writer(&url, identity()).await.expect("unknown additive migrations are accepted").close().await;
}

#[tokio::test]
async fn a_locked_table_is_reported_as_locked_and_nothing_of_the_block_is_stored() {
    let (mut writer, _, url) = fresh_store().await;
    let mut other = PgConnection::connect(&url).await.expect("the server answers");
    let mut blocking = other.begin().await.expect("the server answers");
    sqlx::query("LOCK TABLE series IN ACCESS EXCLUSIVE MODE")
        .execute(&mut *blocking)
        .await
        .expect("nothing else is using it");
    let first = block(1, vec![FoldChange::WindowClosed(closed_window(MIDNIGHT, 1))]);
    let refused = writer.apply(&first, SIGNED_VIEW).await.expect_err("the table is locked");
    assert_eq!(refused.failure_kind(), StoreFailureKind::Locked, "{refused:?}");
    blocking.rollback().await.expect("the server answers");
    assert_eq!(count_rows(&url, "block_headers").await, 0);
    assert_eq!(
        writer.apply(&first, SIGNED_VIEW).await.expect("the block has the next height"),
        ApplyOutcome::Applied
    );
}

#[tokio::test]
async fn daily_partitions_are_created_ahead_and_dropped_when_old_without_blocking_reads() {
    let (mut writer, store, url) = fresh_store().await;
    let day = Millis::from_secs(86_400);
    let window = |days| FoldChange::WindowClosed(closed_window(MIDNIGHT.minus(day.times(days)), 5 - days));
    let old = vec![FoldChange::TimeMoved(MIDNIGHT), FoldChange::Malformed, window(4)];
    writer.apply(&block(1, old), SIGNED_VIEW).await.expect("the block has the next height");
    writer
        .apply(&block(2, (0..4).rev().map(window).collect()), SIGNED_VIEW)
        .await
        .expect("the block has the next height");
    let mut reader = PgConnection::connect(&url).await.expect("the server answers");
    let keep = NonZeroU32::new(2).expect("two");
    let mut dropped = 0;
    loop {
        let swept = writer.sweep(keep, MIDNIGHT).await.expect("no other session holds a lock");
        dropped += swept.dropped;
        sqlx::query("SELECT * FROM dashboard_values")
            .fetch_all(&mut reader)
            .await
            .expect("the sweep does not block reads");
        if !swept.has_more {
            break;
        }
    }
    assert_eq!(dropped, 8, "two daily partitions for each of four tables");
    assert_eq!(
        count_rows(&url, "refusals").await,
        0,
        "refusals older than the remaining windows are deleted"
    );
    let left: Vec<String> =
        list_partitions(&url).await.into_iter().filter(|name| name.starts_with("read")).collect();
    assert_eq!(left, ["readings_20261118", "readings_20261119", "readings_20261120", "readings_20261121"]);
    let all = store.windows().await;
    assert_eq!(all.iter().map(|window| window.cycle).collect::<Vec<_>>(), [3, 4, 5]);
    writer
        .apply(&block(3, vec![FoldChange::WindowClosed(closed_window(MIDNIGHT.plus(day), 6))]), SIGNED_VIEW)
        .await
        .expect("the day's partition was created in advance");
}

#[tokio::test]
async fn a_partition_held_by_a_long_read_is_dropped_by_a_later_sweep() {
    let (mut writer, _, url) = fresh_store().await;
    let old = MIDNIGHT.minus(Millis::from_secs(86_400 * 9));
    let window = FoldChange::WindowClosed(closed_window(old, 1));
    writer
        .apply(&block(1, vec![FoldChange::TimeMoved(MIDNIGHT), window]), SIGNED_VIEW)
        .await
        .expect("the block has the next height");
    let mut other = PgConnection::connect(&url).await.expect("the server answers");
    let mut reading = other.begin().await.expect("the server answers");
    sqlx::query("SELECT count(*) FROM merged_windows")
        .execute(&mut *reading)
        .await
        .expect("the request gets a response");
    let keep = NonZeroU32::new(3).expect("three");
    let refused = writer.sweep(keep, MIDNIGHT).await.expect_err("the day is being read");
    assert_eq!(refused.failure_kind(), StoreFailureKind::Locked, "{refused:?}");
    let next = block(2, vec![FoldChange::WindowClosed(closed_window(MIDNIGHT, 2))]);
    assert_eq!(
        writer.apply(&next, SIGNED_VIEW).await.expect("the block has the next height"),
        ApplyOutcome::Applied
    );
    reading.rollback().await.expect("the server answers");
    let swept = writer.sweep(keep, MIDNIGHT).await.expect("no other session holds a lock");
    assert_eq!((swept.dropped, swept.has_more), (3, false));
    assert!(list_partitions(&url).await.iter().all(|name| !name.ends_with("20261111")));
}

#[tokio::test]
async fn a_leftover_detached_partition_is_dropped_and_its_day_accepts_rows_again() {
    let (mut writer, _, url) = fresh_store().await;
    let keep = NonZeroU32::new(30).expect("thirty");
    writer
        .apply(&block(1, vec![FoldChange::TimeMoved(MIDNIGHT)]), SIGNED_VIEW)
        .await
        .expect("the block has the next height");
    writer.sweep(keep, MIDNIGHT).await.expect("no other session holds a lock");
    assert_eq!(writer.drop_detached_partitions().await.expect("no other session holds a lock").dropped, 0);
    let mut other = PgConnection::connect(&url).await.expect("the server answers");
    sqlx::raw_sql("ALTER TABLE readings DETACH PARTITION readings_20261120")
        .execute(&mut other)
        .await
        .expect("no other session holds a lock");
    let next = block(2, vec![FoldChange::WindowClosed(closed_window(MIDNIGHT, 1))]);
    writer.apply(&next, SIGNED_VIEW).await.expect_err("the day has no attached partition");

    writer.close().await;
    let mut writer = connect_writer(&url, identity()).await.expect("the other connection is gone");
    // Another session is reading the detached table, so it is left for the next sweep.
    let mut reading = other.begin().await.expect("the server answers");
    sqlx::query("SELECT * FROM readings_20261120")
        .execute(&mut *reading)
        .await
        .expect("the request gets a response");
    let refused = writer.drop_detached_partitions().await.expect_err("the table is being read");
    assert_eq!(refused.failure_kind(), StoreFailureKind::Locked, "{refused:?}");
    reading.rollback().await.expect("the server answers");
    assert_eq!(writer.sweep(keep, MIDNIGHT).await.expect("no other session holds a lock").dropped, 1);
    assert_eq!(
        writer.apply(&next, SIGNED_VIEW).await.expect("the block has the next height"),
        ApplyOutcome::Applied
    );
    assert!(list_partitions(&url).await.contains(&"readings_20261120".to_owned()));
}

#[tokio::test]
async fn rows_of_an_older_schema_survive_the_migration() {
    let url = fresh_database().await;
    let mut connection = PgConnection::connect(&url).await.expect("the server answers");
    sqlx::migrate!().run_to(18, &mut connection).await.expect("the earlier tables");
    let rows = include_str!("../../data/store_rows_of_version_18.sql");
    sqlx::raw_sql(rows).execute(&mut connection).await.expect("rows of that version");
    let tables = [
        "block_headers",
        "series",
        "merged_windows",
        "window_values",
        "readings",
        "window_gaps",
        "findings",
        "plans",
        "certificates",
        "certificate_signatures",
        "heads",
        "receipts",
        "refusals",
    ];
    let mut before = Vec::new();
    for table in tables {
        before.push(rows_of(&url, table).await);
    }
    let mut writer = connect_writer(&url, identity()).await.expect("it is upgraded");
    for (table, before) in tables.iter().zip(before) {
        assert!(!before.is_empty(), "{table} has rows to lose");
        let after = rows_of(&url, table).await;
        assert_eq!(after.len(), before.len(), "{table}");
        // New columns come last.
        let is_kept = |(after, before): (&String, &String)| after.starts_with(before.trim_end_matches(')'));
        assert!(after.iter().zip(&before).all(is_kept), "{table}: {after:?}, not {before:?}");
    }
    let applied = writer.applied_height();
    assert_eq!(
        (applied.height, applied.digest, applied.signed_view),
        (Height::new(2), block_digest_at(2), View::ZERO)
    );
    let store = TableReader(url.clone());
    let findings = store.findings().await;
    assert_eq!(findings.iter().map(|found| found.cycle).collect::<Vec<_>>(), [2, 2, 1]);
    assert_eq!(store.plan_state().await, "applied");
    let mut window = closed_window(MIDNIGHT.plus(WINDOW), 3);
    // Store a statistic that the old schema did not have, in a partition that was created under that schema.
    window.series.insert(series("later"), BTreeMap::from([(Statistic::P50, interval(1, 2, 3))]));
    let next = block(3, vec![FoldChange::WindowClosed(window)]);
    assert_eq!(
        writer.apply(&next, SIGNED_VIEW).await.expect("the block has the next height"),
        ApplyOutcome::Applied
    );
    // A second start finds nothing to upgrade.
    writer.close().await;
    assert_eq!(
        connect_writer(&url, identity()).await.expect("it opens").applied_height().height,
        Height::new(3)
    );
}

/// The database of replica 0 in `data/released/41e5dad`, as `pg_dump --inserts` wrote it.
const RELEASED_DATABASE_DUMP: &[u8] = include_bytes!("../../data/released/41e5dad/tables.sql.gz");

#[tokio::test]
async fn a_database_of_the_first_release_opens_with_all_its_rows() {
    let (url, mut rows) = (fresh_database().await, String::new());
    GzDecoder::new(RELEASED_DATABASE_DUMP).read_to_string(&mut rows).expect("it is text");
    let mut connection = PgConnection::connect(&url).await.expect("the server answers");
    sqlx::raw_sql(AssertSqlSafe(rows)).execute(&mut connection).await.expect("rows of that release");
    let tables =
        ["block_headers", "window_values", "readings", "heads", "merged_windows", "findings", "series"];
    let mut before = Vec::new();
    for table in tables {
        before.push(count_rows(&url, table).await);
    }

    let root = include_bytes!("../../data/released/41e5dad/root.json");
    let committee = VerifiedRoot::verify_first(root).expect("its owners signed it").committee().clone();
    let replica = ReplicaIndex::new(0);
    let key = committee.key(replica).expect("it has replicas").id();
    let identity =
        StoreIdentity { cluster: committee.cluster(), epoch: committee.epoch(), replica, key, begins: None };
    let mut writer = connect_writer(&url, identity).await.expect("it is upgraded");
    assert_eq!(writer.applied_height().height, Height::new(748));
    let newest = writer.newest_documents(1).await.expect("the server answers");
    let plan = Certified::<Plan>::verify(&newest.plans[0], &committee).expect("a quorum signed it");
    assert_eq!(plan.document().seq.number(), 31);
    for (table, before) in tables.iter().zip(before) {
        assert_eq!((before > 0, count_rows(&url, table).await), (true, before), "{table}");
    }
}

/// A restore under a running replica first creates an empty database, then the tables and rows, and the
/// primary keys last.
#[tokio::test]
async fn a_database_that_is_being_restored_is_left_alone() {
    let empty = fresh_database().await;
    let again =
        async |url: &str| StoreWriter::reconnect(url, identity(), WINDOW, "quorate r1 (process 77)").await;
    let refused = again(&empty).await.expect_err("it held blocks a moment ago");
    assert!(matches!(refused, ConnectError::Emptied), "{refused:?}");
    assert_eq!(refused.failure_kind(), StoreFailureKind::NotWriting);
    let mut connection = PgConnection::connect(&empty).await.expect("the server answers");
    let tables = "SELECT count(*) FROM information_schema.tables WHERE table_schema = 'public'";
    let made: i64 = sqlx::query_scalar(tables).fetch_one(&mut connection).await.expect("it is a number");
    assert_eq!(made, 0, "no table was created that would block the restore");
    connect_writer(&empty, identity()).await.expect("an empty database is accepted at startup").close().await;

    let without_key = "ALTER TABLE replica_meta DROP CONSTRAINT replica_meta_pkey";
    sqlx::raw_sql(without_key).execute(&mut connection).await.expect("the table has a primary key");
    for refused in [connect_writer(&empty, identity()).await, again(&empty).await] {
        assert!(matches!(refused, Err(ConnectError::Restoring)), "{refused:?}");
    }
    let with_key = "ALTER TABLE replica_meta ADD PRIMARY KEY (singleton)";
    sqlx::raw_sql(with_key).execute(&mut connection).await.expect("the rows are distinct");
    again(&empty).await.expect("it is complete").close().await;
}
