//! Tests a replica whose database is stopped, killed, hung, locked, full, restored, emptied or owned by
//! another replica, while the cluster keeps running.
//!
//! One replica of a real cluster gets a dedicated Postgres server, and all faults are injected there. At the
//! end of each test, its rows are compared with the rows that its journal implies. Invariant: the tests wait
//! for conditions, never for a fixed time.

mod only_replica;

use std::{
    collections::BTreeMap,
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::{Child, Command, Output, Stdio},
    sync::Arc,
    time::Duration,
};

use crate::harness::cluster::{ClusterOptions, DevTestCluster, quorate_command, temp_directory};
use crate::harness::database::{CopyDirection, TestPostgresServer};
use quorate_api::status::{NotReadyReason, StatusSnapshot};
use quorate_config::{ReplicaConfig, ReplicaFlags};
use quorate_consensus::{Config, RecoveredHistory, ViewTimeouts};
use quorate_consensus_io::task;
use quorate_cycle::{Cycle, CycleConfig, CycleOutput as Step, WithheldEndorsements};
use quorate_disk::{SALT_BYTES, Salt};
use quorate_knowledge::log::change::FoldChange;
use quorate_replica::Membership;
use quorate_runtime::{durable::replace_private_file, lifecycle::EXIT_WITH_PARENT_ENV};
use serde_json::Value;

/// The index of the replica whose database fails.
const REPLICA_UNDER_TEST: usize = 3;

/// The number of blocks that the database may lag before the replica stops signing plans. In these tests that
/// is a few seconds of windows.
const MAX_LAG_BLOCKS: u64 = 20;

/// The factor by which the test cluster's clock is sped up. It is a quarter of the factor in other tests,
/// because the database is not sped up and could not catch up with a higher block rate on a busy machine.
const CLOCK_SPEEDUP: &str = "5";

/// A backlog that breaks the example policy's threshold of 20.
const BACKLOG_ABOVE_THRESHOLD: i64 = 30;

/// Returns the command that runs a replica with the database at `url`.
fn replica_command(cluster: &DevTestCluster, index: usize, url: &str) -> Command {
    let mut command = quorate_command();
    command.args(["-o", "jsonl", "run", "--config"]).arg(cluster.replica_file(index));
    command.args(["--database-url", url, "--database-lag-max-blocks", &MAX_LAG_BLOCKS.to_string()]);
    command
}

fn start_with_database(cluster: &mut DevTestCluster, url: &str) {
    let command = replica_command(cluster, REPLICA_UNDER_TEST, url);
    cluster.replace_replica(REPLICA_UNDER_TEST, command);
    cluster.wait_for("the replica to answer", || cluster.status(REPLICA_UNDER_TEST));
}

/// Waits until the replica's status satisfies `is_it`, and returns that status.
fn wait_for_status(
    cluster: &DevTestCluster,
    what: &str,
    is_it: impl Fn(&StatusSnapshot) -> bool,
) -> StatusSnapshot {
    cluster.wait_for(what, || cluster.status(REPLICA_UNDER_TEST).filter(&is_it))
}

/// Waits until the replica's database has every block that was committed before this call.
fn wait_until_caught_up(cluster: &DevTestCluster) {
    let height = cluster.status(REPLICA_UNDER_TEST).expect("the process is running").height;
    wait_for_status(cluster, "the database to be caught up", |status| {
        status.store.state.as_str() == "storing"
            && status.store.applied_height >= height
            && !status.store.holds_plans
            && status.is_ready()
    });
}

/// Waits until the status, `/readyz` and `/metrics` all report the store state `name`, and checks that the
/// replica keeps committing.
fn wait_for_store_failure(cluster: &DevTestCluster, name: &str) {
    assert!(cluster.accepts_telemetry(REPLICA_UNDER_TEST), "telemetry is accepted while Postgres fails");
    let status =
        wait_for_status(cluster, &format!("the state {name}"), |status| status.store.state.as_str() == name);
    let reason = status.not_ready.iter().find(|reason| reason.reason == NotReadyReason::StoreFailing);
    // Readiness may have changed since the status was built. If the reason is present, it must have the same
    // name.
    if let Some(reason) = reason {
        assert!(reason.detail.starts_with(&format!("{name}: ")), "{}", reason.detail);
        assert!(reason.detail.contains("behind by "), "{}", reason.detail);
    }
    cluster.wait_for("/readyz to report the failure", || {
        let answer = raw_get(cluster, "/readyz")?;
        (answer.starts_with("HTTP/1.1 503") && answer.contains("\"store_failing\"") && answer.contains(name))
            .then_some(())
    });
    cluster.wait_for("/metrics to report the failure", || {
        let answer = raw_get(cluster, "/metrics")?;
        let line = format!("quorate_store_state{{state=\"{name}\"}} 1\n");
        (answer.contains(&line) && answer.contains("quorate_store_up 0\n")).then_some(())
    });
    let height = status.height.number() + 5;
    wait_for_status(cluster, "consensus to continue", |status| status.height.number() >= height);
}

/// Sends a GET request and returns the raw response, whatever its status code.
fn raw_get(cluster: &DevTestCluster, path: &str) -> Option<String> {
    let patience = Duration::from_secs(5);
    let mut stream = TcpStream::connect_timeout(&cluster.http_address(REPLICA_UNDER_TEST), patience).ok()?;
    stream.set_read_timeout(Some(patience)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

/// Runs a command until it exits and returns its output.
fn run_to_exit(cluster: &DevTestCluster, command: Command) -> Output {
    run_to_exit_after(cluster, command, || ())
}

/// Starts a command, calls `what` while it runs, and returns the command's output once it exits.
fn run_to_exit_after(cluster: &DevTestCluster, mut command: Command, what: impl FnOnce()) -> Output {
    // If the replica is not refused, it still exits with this test.
    command.env(EXIT_WITH_PARENT_ENV, "1").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = Some(command.spawn().expect("it starts"));
    what();
    cluster.wait_for("a refused replica to exit", || {
        let has_ended = |child: &mut Child| child.try_wait().expect("it is a child").is_some();
        child.as_mut().is_some_and(has_ended).then_some(())
    });
    child.take().expect("it is there").wait_with_output().expect("it has ended")
}

/// Asserts that the command exited with `code`, and that its error contains all `words`.
fn assert_refused(output: &Output, code: i32, words: &[&str]) {
    let reported = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{reported}");
    for word in words {
        assert!(reported.contains(word), "{word:?} is not in: {reported}");
    }
}

/// The database contents that the journal implies up to a height: row counts by table, the block at that
/// height, and the windows.
struct ExpectedRows {
    rows: BTreeMap<&'static str, u64>,
    tip: String,
    windows: Vec<String>,
}

fn expected_rows_from_journal(replica_file: &Path, height: u64) -> ExpectedRows {
    let flags = ReplicaFlags { config: Some(replica_file.to_owned()), ..ReplicaFlags::default() };
    let config = ReplicaConfig::resolve(flags).expect("the replica ran with this file");
    let Membership { root, genesis, me, key, .. } =
        Membership::read(&config).expect("it ran with these keys");
    let (committee, operators) = (Arc::new(root.committee().clone()), root.operators().clone());
    let times = ViewTimeouts::default();
    let core = Config {
        committee: Arc::clone(&committee),
        me,
        key: key.clone(),
        times,
        checkpoint_interval: genesis.parameters.checkpoint_interval,
    };
    let salt = Salt::new([7; SALT_BYTES]);
    let opened = task::open(core, &config.data_dir.join("journal"), salt);
    let (_, RecoveredHistory { blocks, .. }) = opened.expect("the journal is sound");
    let mut cycle = Cycle::new(CycleConfig { former: Vec::new(), genesis, committee, operators, me, key })
        .expect("the genesis is sound");
    cycle.set_withheld_endorsements(WithheldEndorsements::Everything);
    let mut expected = ExpectedRows { rows: BTreeMap::new(), tip: String::new(), windows: Vec::new() };
    for committed in blocks.iter().take_while(|committed| committed.block.height().number() <= height) {
        cycle.commit(&committed.block);
        expected.tip = committed.block.id().to_string();
        expected.add_row_count("block_headers", 1);
        while let Some(step) = cycle.poll_output() {
            if let Step::Folded(folded) = step {
                folded.changes.iter().for_each(|change| expected.add_change(change));
            }
        }
    }
    expected
}

impl ExpectedRows {
    fn add_row_count(&mut self, table: &'static str, rows: usize) {
        *self.rows.entry(table).or_default() += rows as u64;
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "changes without their own row are not counted")]
    fn add_change(&mut self, change: &FoldChange) {
        match change {
            FoldChange::WindowClosed(closed) => {
                self.add_row_count("merged_windows", 1);
                self.add_row_count("readings", closed.readings.len());
                self.add_row_count("window_values", closed.series.values().map(BTreeMap::len).sum());
                self.windows.push(format!("{} {}", closed.window.index(), closed.cycle.number()));
            }
            FoldChange::Gap { .. } => self.add_row_count("window_gaps", 1),
            FoldChange::Found { .. } => self.add_row_count("findings", 1),
            FoldChange::PlanLogged(plan) => {
                self.add_row_count("plans", 1);
                self.add_row_count("certificates", 1);
                self.add_row_count("certificate_signatures", plan.signers().len());
            }
            FoldChange::HeadDerived(_) => self.add_row_count("heads", 1),
            FoldChange::ReceiptLogged { .. } => self.add_row_count("receipts", 1),
            FoldChange::PlanRefused { .. }
            | FoldChange::ReceiptRefused { .. }
            | FoldChange::ReportRefused { .. }
            | FoldChange::OperatorRequestRefused { .. }
            | FoldChange::EvidenceRefused { .. }
            | FoldChange::RootRefused(_)
            | FoldChange::Malformed => self.add_row_count("refusals", 1),
            _ => {}
        }
    }
}

/// Stops all replicas and compares the database with the journal. Small sets of rows are compared one by one,
/// and the others by count.
fn assert_database_matches_journal(cluster: &mut DevTestCluster, database: &TestPostgresServer, name: &str) {
    // Wait for enough windows to compare, even if the test has run quickly so far.
    cluster.wait_for_event("r0", "window_final", |reported| reported["cycle"].as_u64() > Some(6));
    wait_until_caught_up(cluster);
    cluster.stop_replicas();
    let one = |query: &str| database.query_column(name, query).remove(0);
    let height: u64 = one("SELECT height::text FROM applied_height").parse().expect("a height");
    let expected = expected_rows_from_journal(&cluster.replica_file(REPLICA_UNDER_TEST), height);
    assert_eq!(one("SELECT encode(digest, 'hex') FROM applied_height"), expected.tip);
    assert!(expected.rows["merged_windows"] > 5 && expected.rows["plans"] > 0, "{:?}", expected.rows);
    for (table, rows) in &expected.rows {
        let stored = match *table {
            "heads" => "count(*)::text FROM heads WHERE height IS NOT NULL".to_owned(),
            // Identical refusals in a block share one row, which holds their count.
            "refusals" => "coalesce(sum(commands), 0)::text FROM refusals".to_owned(),
            _ => format!("count(*)::text FROM {table}"),
        };
        assert_eq!(one(&format!("SELECT {stored}")), rows.to_string(), "{table}");
    }
    let windows = "SELECT concat(window_index, ' ', cycle) FROM merged_windows ORDER BY window_index";
    let stored = database.query_column(name, windows);
    let differs = stored.iter().zip(&expected.windows).find(|(stored, expected)| stored != expected);
    assert_eq!((differs, stored.len()), (None, expected.windows.len()));
}

/// Returns options under which journals keep every block, so that the database can be compared with them.
fn unpruned_journal_options() -> ClusterOptions {
    let policy = vec![("[[target]]\nid", "[cycle]\ncheckpoint_interval = 65536\n\n[[target]]\nid")];
    ClusterOptions { policy, speed: Some(CLOCK_SPEEDUP), ..ClusterOptions::default() }
}

#[test]
fn consensus_and_signing_survive_every_database_fault_and_no_data_is_lost() {
    let mut cluster = DevTestCluster::start(&unpruned_journal_options());
    let engine = cluster.start_engine();
    let mut database = TestPostgresServer::start(temp_directory());
    let small = database.create_on_small_disk("r3");
    let url = small.clone().unwrap_or_else(|| database.create_database("r3"));
    cluster.wait_for_event("r0", "window_final", |reported| reported["series"] != 0);
    cluster.kill(&[REPLICA_UNDER_TEST]);
    start_with_database(&mut cluster, &url);
    wait_until_caught_up(&cluster);

    // Stop the database for longer than the lag limit. With r2 down, r0 and r1 cannot commit without this
    // replica's votes, and cannot certify a plan without its signature.
    database.stop();
    wait_for_store_failure(&cluster, "unreachable");
    wait_for_status(&cluster, "plans to be held", |status| status.store.holds_plans);
    cluster.kill(&[2]);
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    let derived = cluster.wait_for_event("r0", "plan_derived", |_| true);
    let height = cluster.status(REPLICA_UNDER_TEST).expect("the process is running").height.number() + 10;
    wait_for_status(&cluster, "voting to continue", |status| status.height.number() >= height);
    assert_eq!(cluster.events("r0", "plan_certified"), Vec::<Value>::new(), "derived: {derived}");
    database.start_again();
    let logged = cluster.wait_for_event("r0", "plan_logged", |_| true);
    assert_eq!(logged["signers"], serde_json::json!(["r0", "r1", "r3"]), "it signs plans again");
    wait_until_caught_up(&cluster);
    cluster.restart(2);

    database.kill();
    wait_for_store_failure(&cluster, "unreachable");
    database.start_again();
    wait_until_caught_up(&cluster);

    let session = database.lock("r3", "block_headers");
    wait_for_store_failure(&cluster, "locked");
    database.unlock(session);
    wait_until_caught_up(&cluster);

    database.pause();
    wait_for_store_failure(&cluster, "timeout");
    database.unpause();
    wait_until_caught_up(&cluster);

    if small.is_some() {
        database.fill_disk();
        wait_for_store_failure(&cluster, "disk_full");
        database.free_disk();
        wait_until_caught_up(&cluster);
    } else {
        println!("SKIPPED: the full disk needs the right to mount a file system");
    }
    drop(engine);
    assert_database_matches_journal(&mut cluster, &database, "r3");
}

#[test]
fn a_restored_or_empty_database_is_refilled_once_and_old_partitions_are_dropped_under_load() {
    let mut cluster = DevTestCluster::start(&unpruned_journal_options());
    let engine = cluster.start_engine();
    let mut database = TestPostgresServer::start(temp_directory());
    let url = database.create_database("r3");
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    cluster.wait_for_event("r0", "plan_logged", |_| true);
    cluster.kill(&[REPLICA_UNDER_TEST]);
    start_with_database(&mut cluster, &url);
    wait_until_caught_up(&cluster);

    // Restore an older backup while the replica runs.
    database.copy_data_directory(CopyDirection::Save);
    wait_until_caught_up(&cluster);
    let saved = cluster.status(REPLICA_UNDER_TEST).expect("the process is running").height.number();
    wait_for_status(&cluster, "more blocks", |status| status.store.applied_height.number() > saved + 10);
    database.copy_data_directory(CopyDirection::Restore);
    wait_until_caught_up(&cluster);

    // Replace the database with an empty one while the replica runs.
    database.create_database("r3");
    // The status may still describe the old database. The schema shows when the replica has connected to the
    // new one.
    let tables = "SELECT count(*)::text FROM pg_proc WHERE proname = 'ensure_day_partitions'";
    cluster.wait_for("the empty database to be filled", || {
        (database.query_column("r3", tables) == ["1"]).then_some(())
    });
    wait_until_caught_up(&cluster);

    // Create expired daily partitions, one of them detached but not dropped, as an earlier process might
    // leave it.
    cluster.kill(&[REPLICA_UNDER_TEST]);
    let old_days = "SELECT ensure_day_partitions(now() - day * interval '1 day') FROM generate_series(40, 44) AS day;
        INSERT INTO merged_windows SELECT now() - day * interval '1 day', day, 0, now(), 'confirmed', '{}', '{}', 0
        FROM generate_series(40, 44) AS day";
    database.execute("r3", old_days);
    let tables = "SELECT count(*)::text FROM pg_class WHERE relkind = 'r' AND relname ~ '_[0-9]{8}$'
        AND right(relname, 8) < to_char(now() - interval '15 days', 'YYYYMMDD')";
    assert_eq!(database.query_column("r3", tables), ["20"]);
    let half = "SELECT relname::text FROM pg_class WHERE relname ~ '^readings_[0-9]{8}$' ORDER BY 1 LIMIT 1";
    let half = database.query_column("r3", half).remove(0);
    database.execute("r3", &format!("ALTER TABLE readings DETACH PARTITION {half} CONCURRENTLY"));
    // Also detach the partition of a day that is retained. That day would accept no rows.
    let ahead = "SELECT ensure_day_partition('readings', now() + interval '5 days');
        DO $$ BEGIN EXECUTE 'ALTER TABLE readings DETACH PARTITION readings_'
            || to_char((now() + interval '5 days') AT TIME ZONE 'UTC', 'YYYYMMDD'); END $$";
    database.execute("r3", ahead);
    start_with_database(&mut cluster, &url);
    wait_for_status(&cluster, "old partitions to be dropped", |status| {
        // Queries keep working during the sweep.
        let newest = "SELECT count(*)::text FROM merged_windows WHERE start_at > now() - interval '1 day'";
        assert_ne!(database.query_column("r3", newest), ["0"]);
        status.store.tables_dropped == 21
    });
    assert_eq!(database.query_column("r3", tables), ["0"]);
    wait_until_caught_up(&cluster);
    assert_eq!(cluster.status(REPLICA_UNDER_TEST).expect("the process is running").store.sweeps_failed, 0);
    drop(engine);
    assert_database_matches_journal(&mut cluster, &database, "r3");
}

#[test]
fn a_replica_reads_its_url_file_again_and_exits_if_another_process_takes_its_database() {
    let mut cluster =
        DevTestCluster::start(&ClusterOptions { speed: Some(CLOCK_SPEEDUP), ..ClusterOptions::default() });
    let database = TestPostgresServer::start(temp_directory());
    let url = database.create_database("r3");
    let file = cluster.directory().join("database.url");
    let write = |user| {
        replace_private_file(&file, format!("{url}&user={user}").as_bytes()).expect("the directory is ours");
    };
    database.execute("r3", "CREATE ROLE first LOGIN SUPERUSER; CREATE ROLE second LOGIN SUPERUSER");
    write("first");
    cluster.kill(&[REPLICA_UNDER_TEST]);
    let mut command = quorate_command();
    command
        .args(["run", "--config"])
        .arg(cluster.replica_file(REPLICA_UNDER_TEST))
        .arg("--database-url-file")
        .arg(&file);
    cluster.replace_replica(REPLICA_UNDER_TEST, command);
    wait_for_status(&cluster, "the first login", |status| status.store.state.as_str() == "storing");

    let end_sessions =
        |user| format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{user}'");
    database.execute("r3", "ALTER ROLE first NOLOGIN");
    database.execute("r3", &end_sessions("first"));
    wait_for_store_failure(&cluster, "refused");
    write("second");
    wait_until_caught_up(&cluster);

    database.execute("r3", "ALTER ROLE second NOLOGIN");
    database.execute("r3", &end_sessions("second"));
    let lock = "SET application_name = 'quorate r3 (process 1, run 0)'; SELECT pg_advisory_lock(x'0071756f72617465'::bigint)";
    let other_process = database.start_session("r3", lock);
    database.execute("r3", "ALTER ROLE second LOGIN");
    assert_eq!(cluster.wait_for_replacement_exit(REPLICA_UNDER_TEST).code(), Some(4));
    database.unlock(other_process);
}

#[test]
fn a_lost_journal_and_another_replicas_database_are_refused_before_anything_is_signed() {
    let mut cluster =
        DevTestCluster::start(&ClusterOptions { speed: Some(CLOCK_SPEEDUP), ..ClusterOptions::default() });
    let mut database = TestPostgresServer::start(temp_directory());
    let url = database.create_database("r3");
    cluster.kill(&[REPLICA_UNDER_TEST]);
    let journal = cluster.replica_file(REPLICA_UNDER_TEST).with_file_name("journal");
    assert!(journal.is_dir(), "{}", journal.display());
    let copy = |from: &Path, to: &Path| {
        let _ = fs::remove_dir_all(to);
        assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp starts").success());
    };
    let elsewhere = cluster.directory().join("elsewhere");
    fs::create_dir(&elsewhere).expect("the directory is ours");
    copy(&journal, &elsewhere.join("journal"));
    start_with_database(&mut cluster, &url);
    wait_until_caught_up(&cluster);

    // Start another replica on this replica's database, and then a second process of this replica.
    cluster.kill(&[2]);
    assert_refused(
        &run_to_exit(&cluster, replica_command(&cluster, 2, &url)),
        4,
        &["belongs to replica r3 of cluster", "give this replica a separate database"],
    );
    let mut second = replica_command(&cluster, REPLICA_UNDER_TEST, &url);
    second.arg("--data-dir").arg(&elsewhere);
    assert_refused(
        &run_to_exit(&cluster, second),
        4,
        &["is in use by quorate r3 (process ", "stop that process"],
    );
    cluster.restart(2);

    // Start with a missing journal, and then with an older copy of it.
    cluster.kill(&[REPLICA_UNDER_TEST]);
    let aside = |name: &str| cluster.directory().join(name);
    let (older, newest) = (aside("older"), aside("newest"));
    copy(&journal, &older);
    start_with_database(&mut cluster, &url);
    wait_until_caught_up(&cluster);
    let height = cluster.status(REPLICA_UNDER_TEST).expect("the process is running").height.number() + 10;
    wait_for_status(&cluster, "more signatures", |status| status.store.applied_height.number() >= height);
    cluster.kill(&[REPLICA_UNDER_TEST]);
    fs::rename(&journal, &newest).expect("the test directory is writable");
    let lost =
        ["was lost or is an older copy, so this replica does not vote", "next: restore the newest journal"];
    let missing = ["is missing, so this replica does not vote", "next: restore the newest journal"];
    assert_refused(&run_to_exit(&cluster, replica_command(&cluster, REPLICA_UNDER_TEST, &url)), 4, &missing);
    copy(&older, &journal);
    assert_refused(&run_to_exit(&cluster, replica_command(&cluster, REPLICA_UNDER_TEST, &url)), 4, &lost);

    // If the database is down at startup, the old journal is detected once the database is back.
    database.stop();
    let late = replica_command(&cluster, REPLICA_UNDER_TEST, &url);
    let late = run_to_exit_after(&cluster, late, || {
        cluster.wait_for("the replica to answer", || cluster.status(REPLICA_UNDER_TEST));
        database.start_again();
    });
    assert_refused(&late, 4, &lost);

    // Start on a database that a newer version has migrated.
    copy(&newest, &journal);
    start_with_database(&mut cluster, &url);
    wait_until_caught_up(&cluster);
    cluster.kill(&[REPLICA_UNDER_TEST]);
    let newer = "INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time)
        VALUES (9000, 'later', true, '\\x00', 0)";
    database.execute("r3", newer);
    let words = ["has schema version 9000", "run the newer program", "an empty database"];
    assert_refused(&run_to_exit(&cluster, replica_command(&cluster, REPLICA_UNDER_TEST, &url)), 4, &words);
    let bad = "postgres://bob:hunter2@host:port/db";
    let output = run_to_exit(&cluster, replica_command(&cluster, REPLICA_UNDER_TEST, bad));
    assert_refused(&output, 78, &["the database URL is malformed", "next: correct database_url"]);
    assert!(!String::from_utf8_lossy(&output.stderr).contains("hunter2"));
}
