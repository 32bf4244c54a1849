//! Tests membership changes in a running cluster of real processes, both with parties that follow
//! docs/deploy.md and with a whole cluster under load.
//!
//! Invariant: tests wait for conditions, never for a fixed time.

mod drafts;
mod failures;
mod readers;
mod stops;

use std::{
    env, fs,
    net::SocketAddr,
    path::PathBuf,
    process::{Child, Stdio},
    thread,
    time::Duration,
};

use crate::harness::postgres::fresh_database;
use crate::harness::{
    cluster::{self, AGENT_PROCESS_NAME, ClusterOptions, EXAMPLE_TARGET_ID, free_ports, quorate_command},
    http,
    manual_cluster::{ManualCluster, REPLICAS, guide_commands, run_in, run_with_replicas},
    poll_until_some,
    telemetry::{MockTelemetryEngine, gauge_body},
};
use quorate_api::status::NotReadyReason;
use quorate_config::bootstrap::ClusterLayout;
use quorate_documents::{head::Mode, rules::Rules};
use quorate_types::{Epoch, Height, Protocol};
use serde_json::Value;
use sqlx::{Connection as _, PgConnection};

/// A backlog that exceeds the example policy's threshold of 20.
const BACKLOG_ABOVE_THRESHOLD: i64 = 30;

/// The files of one epoch change: the draft of the next root, the previous root and the signed next root.
struct EpochChangeFiles {
    draft: PathBuf,
    before: PathBuf,
    next: PathBuf,
}

impl EpochChangeFiles {
    /// Returns the file paths for the change to `epoch`.
    fn for_epoch(cluster: &ManualCluster, epoch: u64) -> Self {
        let file = |name: String| cluster.directory.path().join(name);
        let before = if epoch == 2 { "root.json".to_owned() } else { format!("root-{}.json", epoch - 1) };
        Self {
            draft: file(format!("next-{epoch}.toml")),
            before: file(before),
            next: file(format!("root-{epoch}.json")),
        }
    }

    /// Substitutes this change's file names into a command from the deployment guide.
    fn substitute_paths(&self, command: &str) -> String {
        let name = |file: &PathBuf| file.file_name().expect("it has a name").to_string_lossy().into_owned();
        let command =
            command.replace("next.toml", &name(&self.draft)).replace("root-2.json", &name(&self.next));
        command.replace("--after root.json", &format!("--after {}", name(&self.before)))
    }

    /// Runs a command from the deployment guide in one party's directory.
    fn run_as_party(&self, cluster: &ManualCluster, index: usize, command: &str) -> String {
        let shared = [&self.draft, &self.before, &self.next];
        run_with_replicas(
            &cluster.http[..REPLICAS - 1],
            &cluster.layout.replica_dir(index),
            &shared,
            &self.substitute_paths(command),
        )
    }

    /// Runs the commands with which three owners check the next root's fingerprint and sign that root, and
    /// one of them submits it.
    fn sign_and_submit(&self, cluster: &ManualCluster) {
        let output = self.run_as_party(cluster, 0, "cluster propose next.toml");
        let fingerprint = output
            .lines()
            .last()
            .and_then(|line| line.split_once(": "))
            .expect("the fingerprint is printed")
            .1;
        let commands = guide_commands("7. The next root", &[("FINGERPRINT", &fingerprint.replace(' ', ""))]);
        (0..3).for_each(|index| drop(self.run_as_party(cluster, index, &commands[0])));
        self.run_as_party(cluster, 1, &commands[1]);
    }
}

/// Sets up a new replica's directory as the deployment guide describes, and starts the replica.
fn start_new_replica(cluster: &mut ManualCluster, change: &EpochChangeFiles, index: usize) {
    let (home, http) = (cluster.layout.replica_dir(index), cluster.http[index]);
    fs::copy(cluster.layout.replica_dir(0).join("genesis.toml"), home.join("genesis.toml"))
        .expect("the test has write access");
    let root = cluster.directory.path().join("root.json");
    let join = change.substitute_paths(&guide_commands("8. Start the new replica", &[])[0]);
    run_in(&home, &[&root, &change.next], &format!("{join} --http {http}"));
    cluster.start(index);
}

fn wait_for_epoch(cluster: &ManualCluster, index: usize, epoch: u64) {
    cluster.wait_for(&format!("epoch {epoch} at r{index}"), || {
        cluster.status(index).filter(|status| status.epoch == Epoch::new(epoch) && status.is_ready())
    });
}

#[test]
fn four_parties_create_a_cluster_without_sharing_secrets_and_change_its_membership() {
    let mut cluster = ManualCluster::create_by_parties();
    (0..REPLICAS).for_each(|index| cluster.start(index));
    let engine = MockTelemetryEngine::start(cluster.http.clone());
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    let plan = cluster.wait_for("a certified plan", || cluster.newest_plan(3));
    cluster.wait_for("the same plan at the first replica", || {
        cluster.newest_plan(0).filter(|other| *other == plan)
    });
    engine.set_backlog(0);

    // The first party adds a replica.
    let port = free_ports(6);
    let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let change = EpochChangeFiles::for_epoch(&cluster, 2);
    change.run_as_party(&cluster, 1, &guide_commands("5. Proposal", &[])[0]);
    let (home, peer) = (cluster.layout.replica_dir(4), address(port).to_string());
    fs::create_dir_all(&home).expect("the directory is writable");
    cluster.http.push(address(port + 1));
    cluster.running.push(None);
    for command in guide_commands("6. A new replica", &[("acme", "p0"), ("10.0.0.5:7100", &peer)]) {
        run_in(&home, &[&change.draft], &change.substitute_paths(&command));
    }
    change.sign_and_submit(&cluster);
    start_new_replica(&mut cluster, &change, 4);
    (0..5).for_each(|index| wait_for_epoch(&cluster, index, 2));
    let served = cluster.wait_for("a plan at r4", || cluster.newest_plan(4));
    cluster.wait_for("the others to serve it", || cluster.newest_plan(0).filter(|other| *other == served));

    // The last party's machine is lost and is replaced by a new one.
    cluster.kill(3);
    let change = EpochChangeFiles::for_epoch(&cluster, 3);
    let (home, peer) = (cluster.layout.replica_dir(5), address(port + 2).to_string());
    fs::create_dir_all(&home).expect("the directory is writable");
    cluster.http.push(address(port + 3));
    cluster.running.push(None);
    let commands = guide_commands("9. A lost machine", &[("10.0.0.9:7100", &peer)]);
    run_in(&home, &[], &commands[0]);
    run_with_replicas(&cluster.http[..3], &home, &[&change.draft], &change.substitute_paths(&commands[1]));
    change.sign_and_submit(&cluster);
    start_new_replica(&mut cluster, &change, 5);
    [0, 1, 2, 4, 5].into_iter().for_each(|index| wait_for_epoch(&cluster, index, 3));
    assert_eq!(cluster.status(5).expect("the replica is running").replica, "r3");

    // The replica that was down detects by itself that it has been removed.
    cluster.start_without_waiting(3);
    let ended = poll_until_some(|| cluster.exit_status(3)).expect("the replica exits by itself");
    assert!(ended.success(), "{ended}");
    engine.set_backlog(2 * BACKLOG_ABOVE_THRESHOLD);
    let newest = cluster
        .wait_for("a plan of the newest epoch", || cluster.newest_plan(5).filter(|newer| *newer != served));
    recover_from_lost_quorum(&mut cluster, port + 4);
    let engine = MockTelemetryEngine::start([0, 1, 4, 6].map(|index| cluster.http[index]).to_vec());
    engine.set_backlog(3 * BACKLOG_ABOVE_THRESHOLD);
    cluster.wait_for("a plan after the loss", || cluster.newest_plan(1).filter(|newer| *newer != newest));
}

/// Recovers a cluster after two of its five machines are permanently lost, which leaves fewer than the quorum
/// of four. One of the lost machines is replaced.
fn recover_from_lost_quorum(cluster: &mut ManualCluster, port: u16) {
    [2, 5].into_iter().for_each(|index| cluster.kill(index));
    let change = EpochChangeFiles::for_epoch(cluster, 4);
    let close = guide_commands("10. A lost quorum", &[]).remove(0);
    for index in [0, 1, 4] {
        cluster.kill(index);
        run_in(&cluster.layout.replica_dir(index), &[&change.draft], &change.substitute_paths(&close));
        cluster.start(index);
        cluster.wait_for("the replica to report the closed epoch", || {
            let reasons = cluster.status(index)?.not_ready;
            reasons.into_iter().find(|why| why.reason == NotReadyReason::EpochClosed)
        });
    }
    let (home, peer) = (cluster.layout.replica_dir(6), SocketAddr::from(([127, 0, 0, 1], port)).to_string());
    fs::create_dir_all(&home).expect("the directory is writable");
    cluster.http.push(SocketAddr::from(([127, 0, 0, 1], port + 1)));
    cluster.running.push(None);
    let commands = guide_commands("9. A lost machine", &[("10.0.0.9:7100", &peer), ("r3", "r2")]);
    run_in(&home, &[], &commands[0]);
    run_with_replicas(&cluster.http[..2], &home, &[&change.draft], &change.substitute_paths(&commands[1]));
    change.sign_and_submit(cluster);
    start_new_replica(cluster, &change, 6);
    [0, 1, 4, 6].into_iter().for_each(|index| wait_for_epoch(cluster, index, 4));

    // The lost blocks may have contained a stop request, so targets are held until their owner resumes them.
    let status = cluster.status(6).expect("the replica is running");
    assert!(status.cycle.number() > 1 << 32, "{}", status.cycle);
    assert!(status.targets.iter().all(|target| target.mode == Mode::Hold), "{:?}", status.targets);
    let root = cluster.directory.path().join("root.json");
    let resume = format!("resume --target {EXAMPLE_TARGET_ID} --operator-key operator.key --root root.json");
    run_with_replicas(&cluster.http[..2], &cluster.layout.replica_dir(1), &[&root], &resume);
}

/// Starts four replicas without databases, under load.
fn start_loaded_cluster() -> (ManualCluster, MockTelemetryEngine) {
    let mut cluster = ManualCluster::create(&[const { None }; REPLICAS]);
    fs::copy(cluster.layout.root_path(), cluster.directory.path().join("root.json"))
        .expect("the directory is writable");
    (0..REPLICAS).for_each(|index| cluster.start(index));
    let engine = MockTelemetryEngine::start(cluster.http.clone());
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    cluster.wait_for_checkpoints(0, 1);
    (cluster, engine)
}

/// Moves all four replicas to this epoch, and waits until they are in it.
fn move_to_epoch(cluster: &ManualCluster, next: u64, protocol: &str) {
    let change = EpochChangeFiles::for_epoch(cluster, next);
    let propose = change.substitute_paths(&format!("cluster propose next.toml --protocol {protocol}"));
    run_with_replicas(&cluster.http, cluster.directory.path(), &[], &propose);
    assert!(
        submit_unchanged_root(cluster, &change).wait().expect("the child process can be awaited").success()
    );
    (0..REPLICAS).for_each(|index| wait_for_epoch(cluster, index, next));
}

/// Has the owners sign and submit a root for the next epoch that changes nothing else. Returns the submitting
/// process.
fn submit_unchanged_root(cluster: &ManualCluster, change: &EpochChangeFiles) -> Child {
    sign_and_submit_to(&cluster.http, cluster, change)
}

/// Has the owners sign the current draft of the next root, and submit it to the replicas at `http`. Returns
/// the submitting process.
fn sign_and_submit_to(http: &[SocketAddr], cluster: &ManualCluster, change: &EpochChangeFiles) -> Child {
    let home = cluster.directory.path();
    let run = |command: &str| run_with_replicas(http, home, &[], &change.substitute_paths(command));
    let output = run("cluster propose next.toml");
    let fingerprint =
        output.lines().last().and_then(|line| line.split_once(": ")).expect("the fingerprint is printed").1;
    for index in 0..3 {
        let (key, fingerprint) = (cluster.layout.owner_key_path(index), fingerprint.replace(' ', ""));
        run(&format!(
            "cluster sign next.toml --after root.json --owner-key {} --root root-2.json --fingerprint {fingerprint}",
            key.display()
        ));
    }
    let replicas: Vec<String> = http.iter().map(|address| format!("http://{address}")).collect();
    let mut submit = quorate_command();
    submit.args(["cluster", "submit"]).arg(&change.next).env("QUORATE_REPLICAS", replicas.join(","));
    submit.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the binary starts")
}

#[test]
fn replicas_killed_during_an_epoch_change_continue_in_the_next_epoch() {
    let switches = env::var("QUORATE_SWITCHES").map_or(3, |count| count.parse().expect("it is a number"));
    // The first epoch change also upgrades the rules.
    let mut cluster = ManualCluster::create_with_rules(Rules::One, &[const { None }; REPLICAS]);
    fs::copy(cluster.layout.root_path(), cluster.directory.path().join("root.json"))
        .expect("the directory is writable");
    (0..REPLICAS).for_each(|index| cluster.start(index));
    let engine = MockTelemetryEngine::start(cluster.http.clone());
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    for (switch, next) in (0..switches).zip(2..) {
        let change = EpochChangeFiles::for_epoch(&cluster, next);
        let protocol = Protocol::ALL[(switch + 1) % Protocol::ALL.len()].name();
        let propose = change.substitute_paths(&format!("cluster propose next.toml --protocol {protocol}"));
        run_with_replicas(&cluster.http, cluster.directory.path(), &[], &propose);
        let mut submit = submit_unchanged_root(&cluster, &change);
        // Kill at a different, arbitrary moment in each round.
        thread::sleep(Duration::from_millis(next * 97 % 600));
        let victims = (0..REPLICAS).cycle().skip(switch % REPLICAS).take(1 + switch % REPLICAS);
        let victims: Vec<usize> = victims.collect();
        victims.iter().for_each(|index| cluster.kill(*index));
        victims.iter().for_each(|index| cluster.start_without_waiting(*index));
        let _ended = submit.wait().expect("the child process can be awaited");
        let again = change.substitute_paths("cluster submit root-2.json");
        cluster.wait_for("a restarted replica to respond", || cluster.status(victims[0]));
        run_with_replicas(&cluster.http, cluster.directory.path(), &[], &again);
        (0..REPLICAS).for_each(|index| wait_for_epoch(&cluster, index, next));
        let shown = run_with_replicas(&cluster.http, cluster.directory.path(), &[], "cluster show");
        assert!(shown.contains(&format!("replicas run {protocol}")), "{shown}");
    }
    let series = http::get(cluster.http[0], "/v1/series").expect("the replica is running");
    assert_eq!(serde_json::from_slice::<Value>(&series).expect("it is JSON")["rules"], 2);
    let above = cluster.wait_for_checkpoints(0, 1);
    (1..REPLICAS).for_each(|index| cluster.wait_for_agreement_above(0, index, above));
}

#[test]
fn a_replica_serves_telemetry_and_heads_during_an_epoch_change() {
    let (cluster, _engine) = start_loaded_cluster();
    let address = cluster.http[0];
    thread::scope(|scope| {
        let mut connection = http::Connection::open(address);
        let change = scope.spawn(|| move_to_epoch(&cluster, 2, Protocol::ALL[0].name()));
        while !change.is_finished() {
            assert_eq!(connection.post("/v1/metrics", &gauge_body(0)), Some(200));
            assert_eq!(http::get_with_status(address, "/v1/heads").map(|(status, _)| status), Some(200));
            thread::sleep(Duration::from_millis(10));
        }
    });
}

#[test]
fn moving_to_rules_4_is_opt_in_and_needs_force_while_old_agents_poll() {
    let mut cluster = ManualCluster::create_with_rules(Rules::Two, &[const { None }; REPLICAS]);
    fs::copy(cluster.layout.root_path(), cluster.directory.path().join("root.json"))
        .expect("the directory is writable");
    (0..REPLICAS).for_each(|index| cluster.start(index));
    let engine = MockTelemetryEngine::start(cluster.http.clone());
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    let change = EpochChangeFiles::for_epoch(&cluster, 2);
    let run = |command: &str| {
        run_with_replicas(&cluster.http, cluster.directory.path(), &[], &change.substitute_paths(command))
    };
    let kept = run("cluster propose next.toml");
    assert!(kept.contains("with rules 2") && kept.contains("--rules 4"), "{kept}");
    let moved = run("cluster propose next.toml --rules 4");
    assert!(moved.contains("rules: 2 -> 4"), "{moved}");

    // An agent of the first release polls f + 1 replicas.
    for address in &cluster.http[..2] {
        http::get(*address, "/v1/heads?shard=0&after=0&wait=0").expect("the replica is running");
    }
    assert_eq!(
        submit_unchanged_root(&cluster, &change).wait().expect("the child process can be awaited").code(),
        Some(4)
    );
    run("cluster submit root-2.json --force");
    (0..REPLICAS).for_each(|index| wait_for_epoch(&cluster, index, 2));
    let series = http::get(cluster.http[0], "/v1/series").expect("the replica is running");
    assert_eq!(serde_json::from_slice::<Value>(&series).expect("it is JSON")["rules"], 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_blocked_during_an_epoch_change_misses_no_blocks() {
    let database = fresh_database().await;
    let mut cluster = ManualCluster::create(&[Some(database.clone()), None, None, None]);
    fs::copy(cluster.layout.root_path(), cluster.directory.path().join("root.json"))
        .expect("the directory is writable");
    (0..REPLICAS).for_each(|index| cluster.start(index));
    let follows = |above: Height| {
        let store = cluster.status(0)?.store;
        (store.applied_height > above).then_some(store)
    };
    let engine = MockTelemetryEngine::start(cluster.http.clone());
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    cluster.wait_for("the database to follow", || follows(Height::new(4)));

    let mut connection = PgConnection::connect(&database).await.expect("the server answers");
    let mut locked = connection.begin().await.expect("the server answers");
    sqlx::raw_sql("LOCK TABLE block_headers").execute(&mut *locked).await.expect("the table is there");
    // The new epoch changes the window length.
    let change = EpochChangeFiles::for_epoch(&cluster, 2);
    run_with_replicas(
        &cluster.http,
        cluster.directory.path(),
        &[],
        &change.substitute_paths("cluster propose next.toml"),
    );
    let draft = fs::read_to_string(&change.draft).expect("it was written");
    fs::write(&change.draft, format!("window = \"1s\"\nseries_limit = 500\n{draft}"))
        .expect("the test has write access");
    assert!(
        submit_unchanged_root(&cluster, &change).wait().expect("the child process can be awaited").success()
    );
    wait_for_epoch(&cluster, 0, 2);
    cluster.wait_for("windows of a second", || {
        let closed = cluster.events(0, "window_final").pop()?;
        (closed["close_ms"].as_u64()? == (closed["window"].as_u64()? + 1) * 1000).then_some(())
    });
    let shown = run_with_replicas(&cluster.http, cluster.directory.path(), &[], "policy show");
    assert!(shown.contains("series_limit = 500"), "{shown}");
    let ended = cluster.status(0).expect("the replica is running").height;
    locked.rollback().await.expect("the server answers");
    cluster.wait_for("the database to resume", || follows(ended));
    // Check only the finished epoch. Blocks of the next epoch may be missing if the peers have already pruned
    // them.
    let whole = "SELECT coalesce(count(*) = max(last_height), false) FROM block_headers JOIN epochs ON height <= last_height";
    let is_whole: bool = sqlx::query_scalar(whole).fetch_one(&mut connection).await.expect("it is there");
    assert!(is_whole, "{:?} is missing", cluster.status(0).expect("the replica is running").store.gap);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_keeps_its_data_and_resumes_after_a_lost_quorum() {
    let database = fresh_database().await;
    let mut cluster = ManualCluster::create(&[Some(database.clone()), None, None, None]);
    fs::copy(cluster.layout.root_path(), cluster.directory.path().join("root.json"))
        .expect("the directory is writable");
    (0..REPLICAS).for_each(|index| cluster.start(index));
    let engine = MockTelemetryEngine::start(cluster.http.clone());
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    let follows = |cluster: &ManualCluster, above: Height| {
        let store = cluster.status(0)?.store;
        (store.applied_height > above && store.failure.is_none()).then_some(store)
    };
    cluster.wait_for("the database to follow", || follows(&cluster, Height::new(4)));

    // Two of the four replicas are lost for good. The other two form a new committee.
    (0..REPLICAS).for_each(|index| cluster.kill(index));
    let change = EpochChangeFiles::for_epoch(&cluster, 2);
    for index in 0..2 {
        let close = "cluster close next-2.toml --epoch 1 --config replica.toml";
        run_in(&cluster.layout.replica_dir(index), &[&change.draft], close);
        cluster.start(index);
    }
    let shared = [&change.draft, &cluster.directory.path().join("root.json")];
    let proposal =
        run_in(&cluster.layout.replica_dir(0), &shared, "cluster propose next-2.toml --after root.json");
    assert!(proposal.contains("have not closed the epoch: r2, r3."), "{proposal}");
    assert!(proposal.contains("the next epoch will have no quorum"), "{proposal}");
    let draft = fs::read_to_string(&change.draft).expect("it was written");
    let (lines, mut replicas) = (draft.lines(), 0);
    let is_left = |line: &&str| {
        replicas += usize::from(line.contains("name = \"127.0.0.1:"));
        replicas <= 2 || !line.contains("name = \"127.0.0.1:")
    };
    fs::write(&change.draft, lines.filter(is_left).collect::<Vec<_>>().join("\n"))
        .expect("the test has write access");
    assert!(
        sign_and_submit_to(&cluster.http[..2], &cluster, &change)
            .wait()
            .expect("the child process can be awaited")
            .success()
    );
    (0..2).for_each(|index| wait_for_epoch(&cluster, index, 2));
    let store = cluster.wait_for("the database to resume", || follows(&cluster, Height::new(1 << 32)));
    let gap = store.gap.expect("heights were skipped");

    let mut connection = PgConnection::connect(&database).await.expect("the server answers");
    let whole = "SELECT count(*) = max(height) FROM block_headers WHERE height < 4294967296";
    let is_whole: bool = sqlx::query_scalar(whole).fetch_one(&mut connection).await.expect("it is there");
    assert!(is_whole, "the first epoch has no other gap than {gap:?}");
}

#[test]
fn agents_databases_and_windows_continue_in_the_next_epoch() {
    // Every window must be confirmed. At the usual speed its deadline is 1.5 s, which a busy machine can
    // miss.
    let cluster =
        cluster::DevTestCluster::start(&ClusterOptions { speed: Some("5"), ..ClusterOptions::default() });
    let engine = cluster.start_engine();
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    let first = cluster.wait_for_event(AGENT_PROCESS_NAME, "applied", |_| true);

    // Renew the root with the same replicas and a later expiry.
    let (layout, home) = (ClusterLayout::new(cluster.directory().to_owned()), cluster.directory().to_owned());
    let http: Vec<SocketAddr> = (0..REPLICAS).map(|index| cluster.http_address(index)).collect();
    let run = |command: &str| run_with_replicas(&http, &home, &[], command);
    let output = run("cluster propose next.toml");
    let fingerprint = output
        .lines()
        .last()
        .and_then(|line| line.split_once(": "))
        .expect("the fingerprint is printed")
        .1
        .replace(' ', "");
    for index in 0..3 {
        let (key, root) = (layout.owner_key_path(index), layout.root_path());
        run(&format!(
            "cluster sign next.toml --after {} --owner-key {} --root root-2.json --fingerprint {fingerprint}",
            root.display(),
            key.display()
        ));
    }
    run("cluster submit root-2.json");
    cluster.wait_for_event(AGENT_PROCESS_NAME, "next_epoch", |reported| reported["epoch"] == 2);
    engine.set_backlog(0);
    engine.set_backlog(3 * BACKLOG_ABOVE_THRESHOLD);
    let applied = cluster.wait_for_event(AGENT_PROCESS_NAME, "applied", |reported| {
        reported["seq"].as_u64() > first["seq"].as_u64()
    });
    let cycle = applied["seq"].as_u64().expect("it is a number");
    for index in 0..REPLICAS {
        let status = cluster.wait_for("the database to follow", || {
            let status = cluster.status(index)?;
            (status.cycle.number() >= cycle && status.store.lag_heights < 100).then_some(status)
        });
        assert_eq!(
            (status.epoch, status.store.gap, status.store.failure),
            (Epoch::new(2), None, None),
            "r{index}"
        );
    }
    // Any window that was interrupted by the epoch change must have been reported again.
    let windows = cluster.events("r0", "window_final");
    let unconfirmed: Vec<&Value> = windows.iter().filter(|reported| reported["confirmed"] == false).collect();
    assert!(unconfirmed.is_empty(), "{unconfirmed:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_audit_export_of_two_epochs_verifies_against_either_root() {
    let mut cluster = ManualCluster::create(&[Some(fresh_database().await), None, None, None]);
    fs::copy(cluster.layout.root_path(), cluster.directory.path().join("root.json"))
        .expect("the directory is writable");
    (0..REPLICAS).for_each(|index| cluster.start(index));
    let engine = MockTelemetryEngine::start(cluster.http.clone());
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    cluster.wait_for("a plan", || cluster.newest_plan(0));
    engine.set_backlog(0);
    move_to_epoch(&cluster, 2, "pbft");

    let run = |command: &str| run_with_replicas(&cluster.http, cluster.directory.path(), &[], command);
    run("audit export audit --root root.json");
    for root in ["root.json", "root-2.json"] {
        let report = run(&format!("audit verify audit --root {root}"));
        assert!(report.contains("epochs 1 to 2") && report.contains("certified, and exactly"), "{report}");
    }
}
