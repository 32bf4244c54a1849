//! Tests a cluster's only replica with an older copy of its journal, whose lost blocks no peer can supply.

use std::{fs, path::Path, process::Command};

use super::{
    CLOCK_SPEEDUP, ClusterOptions, DevTestCluster, StatusSnapshot, TestPostgresServer, assert_refused,
    quorate_command, run_to_exit, temp_directory,
};

/// Creates the cluster and a database, and returns them with the database's URL. The replica is not running.
fn create() -> (DevTestCluster, TestPostgresServer, String) {
    let options =
        ClusterOptions { replicas: Some(1), speed: Some(CLOCK_SPEEDUP), ..ClusterOptions::default() };
    let mut cluster = DevTestCluster::start(&options);
    cluster.kill(&[0]);
    let database = TestPostgresServer::start(temp_directory());
    let url = database.create_database("r0");
    (cluster, database, url)
}

/// Returns the command that runs the replica. Its default limit on the database's lag is never reached here.
fn replica_command(cluster: &DevTestCluster, url: &str) -> Command {
    let mut command = quorate_command();
    command.args(["run", "--database-url", url, "--config"]).arg(cluster.replica_file(0));
    command
}

fn wait_for(
    cluster: &DevTestCluster,
    what: &str,
    is_met: impl Fn(&StatusSnapshot) -> bool,
) -> StatusSnapshot {
    cluster.wait_for(what, || cluster.status(0).filter(&is_met))
}

fn copy(from: &Path, to: &Path) {
    drop(fs::remove_dir_all(to));
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp starts").success());
}

/// Runs the replica until its database has accepted a new block, kills it, and returns its last status.
fn store_a_new_block(cluster: &mut DevTestCluster, url: &str) -> StatusSnapshot {
    cluster.replace_replica(0, replica_command(cluster, url));
    let start = wait_for(cluster, "a connection", |status| status.store.state.as_str() == "storing").height;
    let status = wait_for(cluster, "a stored block", |status| {
        status.store.applied_height > start && !status.store.holds_plans
    });
    cluster.kill(&[0]);
    status
}

#[test]
fn a_journal_that_lacks_the_newest_stored_blocks_is_refused_and_a_crashed_one_is_not() {
    let (mut cluster, database, url) = create();
    let journal = cluster.replica_file(0).with_file_name("journal");
    let older = cluster.directory().join("older");
    for _ in 0..3 {
        copy(&journal, &older);
        store_a_new_block(&mut cluster, &url);
        let has_votes =
            "SELECT (signed_view >= (SELECT max(view) FROM block_headers))::text FROM applied_height";
        assert_eq!(database.query_column("r0", has_votes), ["true"]);
    }
    copy(&older, &journal);
    assert_refused(&run_to_exit(&cluster, replica_command(&cluster, &url)), 4, &["is an older copy"]);
}

#[test]
fn no_plan_is_signed_until_the_database_confirms_the_journal() {
    let (mut cluster, mut database, url) = create();
    let journal = cluster.replica_file(0).with_file_name("journal");
    let older = cluster.directory().join("older");
    copy(&journal, &older);
    let stored = store_a_new_block(&mut cluster, &url);

    // The newest journal waits only until the database is back.
    database.stop();
    cluster.replace_replica(0, replica_command(&cluster, &url));
    let status = wait_for(&cluster, "the outage", |status| status.store.failure.is_some());
    assert!(status.store.holds_plans);
    database.start_again();
    wait_for(&cluster, "plans to be released", |status| !status.store.holds_plans);
    cluster.kill(&[0]);

    // An older one overtakes the database's signed position during an outage, and is then restarted.
    let stored_view = database.query_column("r0", "SELECT signed_view::text FROM applied_height").remove(0);
    let stored_view: u64 = stored_view.parse().expect("a number");
    database.stop();
    copy(&older, &journal);
    cluster.replace_replica(0, replica_command(&cluster, &url));
    wait_for(&cluster, "a later view", |status| {
        status.view.number() > stored_view + 1 && status.height > stored.height
    });
    cluster.kill(&[0]);
    database.start_again();
    cluster.replace_replica(0, replica_command(&cluster, &url));
    let status = wait_for(&cluster, "a divergence", |status| status.store.state.as_str() == "diverged");
    assert!(status.store.holds_plans);
}
