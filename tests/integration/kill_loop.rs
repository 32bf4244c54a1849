//! Repeatedly kills real replica processes, injects disk errors into them and freezes them with SIGSTOP.
//! Checks that no replica signs conflicting statements, that no acknowledged request is lost, and that all
//! databases agree.
//!
//! One committee member is replaced by a listener, which votes and records every frame that it receives.
//! `QUORATE_KILLS` sets the number of kills. Measurements are printed but never asserted.
//!
//! Invariant: the tests wait for conditions. Sleeps only choose the moment of a kill.

mod checker_tests;
mod client;
mod history;
mod knowledge;
mod recovery;
mod statements;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use crate::harness::{
    adversaries,
    cluster::{ClusterOptions, DevTestCluster, REPLICAS},
    http, journal,
    manual_cluster::run_with_replicas,
    processes::{self, Signal},
};
use client::OperatorLoop;
use knowledge::DatabaseContents;
use quorate_runtime::clock::Stopwatch;
use quorate_types::{Committee, Millis, Protocol, ReplicaIndex};
use statements::Statements;

/// The default number of kills for each protocol. CI runs only HotStuff-2.
const KILLS_PER_PROTOCOL: usize = 20;

/// The index of the replica that is replaced by the listener, a test process that votes and records every
/// frame that it receives.
const LISTENER_INDEX: usize = 3;

/// The indexes of the replicas that are killed.
const KILLED_REPLICAS: [usize; 3] = [0, 1, 2];

/// A backlog that breaks the example policy's threshold of 20, so that plans are endorsed.
const BACKLOG_ABOVE_THRESHOLD: i64 = 30;

/// A seeded random number generator, so that every run makes the same choices.
#[derive(Debug)]
struct SeededRng(u64);

impl SeededRng {
    /// Returns a number in `0..of` (SplitMix64, Steele et al. 2014).
    fn random_below(&mut self, of: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        ((mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 33) % of
    }

    /// Picks the replicas to kill: usually one, sometimes two, and occasionally all three.
    fn pick_victims(&mut self) -> Vec<usize> {
        let first = usize::try_from(self.random_below(3)).expect("the value is within the limit");
        let count = match self.random_below(10) {
            0 => 3,
            1 | 2 => 2,
            _ => 1,
        };
        (0..count).map(|next| KILLED_REPLICAS[(first + next) % KILLED_REPLICAS.len()]).collect()
    }
}

/// Returns options with short cooldowns, so that plans can follow each other within seconds.
fn short_cooldown_options() -> ClusterOptions {
    let policy = vec![
        (r#"cooldown = "5m""#, r#"cooldown = "20s""#),
        (r#"cooldown = "2m""#, r#"cooldown = "20s""#),
        ("plans_per_hour = 6", "plans_per_hour = 600"),
    ];
    ClusterOptions { policy, ..ClusterOptions::default() }
}

/// Replaces replica [`LISTENER_INDEX`] with a test process that votes and records every frame that it
/// receives. Returns the file with the recorded frames.
fn start_listener(cluster: &mut DevTestCluster) -> PathBuf {
    let wire = cluster.directory().join("wire.bin");
    let mut listener = Command::new(adversaries::build_byzantine_binary());
    cluster.kill(&[LISTENER_INDEX]);
    listener
        .arg("listener")
        .arg("--wire")
        .arg(&wire)
        .arg("--config")
        .arg(cluster.replica_file(LISTENER_INDEX));
    cluster.replace_replica(LISTENER_INDEX, listener);
    cluster.wait_for("the listener to receive a frame", || {
        fs::metadata(&wire).is_ok_and(|file| file.len() > 0).then_some(())
    });
    wire
}

fn height(cluster: &DevTestCluster, index: usize) -> Option<u64> {
    Some(cluster.status(index)?.height.number())
}

/// Waits until a replica has committed a block above height `above`, and returns the elapsed time.
fn wait_for_commit_above(cluster: &DevTestCluster, index: usize, above: u64) -> Millis {
    let watch = Stopwatch::start();
    cluster.wait_for("a new block", || (height(cluster, index)? > above).then_some(()));
    watch.elapsed()
}

/// Stops all replicas and asserts that their signed statements do not conflict. Returns those statements and
/// the contents of each replica's database.
fn assert_no_equivocation(cluster: &mut DevTestCluster, wire: &Path) -> (Statements, Vec<DatabaseContents>) {
    cluster.stop_replicas();
    let committee = journal::read_membership(&cluster.replica_file(0)).root.committee().clone();
    let statements = collect_statements(cluster, wire, committee);
    let stored: Vec<DatabaseContents> =
        KILLED_REPLICAS.iter().map(|index| DatabaseContents::read(&cluster.replica_file(*index))).collect();
    (statements, stored)
}

fn collect_statements(cluster: &DevTestCluster, wire: &Path, committee: Committee) -> Statements {
    let mut statements = Statements::new(committee);
    statements.check_recording(wire);
    for index in 0..REPLICAS {
        let signed = journal::audit_journal(&cluster.replica_file(index));
        let replica = ReplicaIndex::new(u16::try_from(index).expect("the value is within the limit"));
        statements.check_journal(replica, &signed);
        println!("{} blocks in the journal of {replica} refer to batches", signed.outlines);
    }
    statements
}

#[test]
fn replicas_killed_at_any_moment_under_hotstuff_2() {
    run_kill_loop(Protocol::HotStuff2, &["vote", "timeout"]);
}

#[test]
fn replicas_killed_at_any_moment_under_chained_hotstuff() {
    run_kill_loop(Protocol::ChainedHotStuff, &["vote", "timeout"]);
}

#[test]
fn replicas_killed_at_any_moment_under_pbft() {
    run_kill_loop(Protocol::Pbft, &["prepare", "commit", "suspicion", "view change", "new view"]);
}

/// Moves the cluster to a new epoch that uses `protocol`, unless it already uses that protocol.
fn switch_protocol(cluster: &DevTestCluster, protocol: Protocol) {
    if protocol == Protocol::default() {
        return;
    }
    let http: Vec<_> = (0..REPLICAS).map(|index| cluster.http_address(index)).collect();
    let run = |command: &str| run_with_replicas(&http, cluster.directory(), &[], command);
    let output = run(&format!("cluster propose next.toml --protocol {}", protocol.name()));
    let fingerprint =
        output.rsplit(": ").next().expect("the output ends with the fingerprint").trim().replace(' ', "");
    for owner in 0..3 {
        let flags =
            format!("--owner-key owners/owner-{owner}.key --root root-2.json --fingerprint {fingerprint}");
        run(&format!("cluster sign next.toml --after root.json {flags}"));
    }
    run("cluster submit root-2.json");
    for index in 0..REPLICAS {
        cluster.wait_for("the next epoch", || {
            cluster.status(index).filter(|it| it.epoch.number() == 2 && it.is_ready())
        });
    }
}

/// Keeps a leader down until it is replaced. A quick restart would not force a view change.
fn force_view_change(cluster: &mut DevTestCluster) {
    let view = cluster.status(0).expect("the process is running").view.number();
    let leader = (usize::try_from(view).expect("the value is within the limit") % REPLICAS)
        .min(KILLED_REPLICAS.len() - 1);
    let other = (leader + 1) % KILLED_REPLICAS.len();
    cluster.kill(&[leader]);
    wait_for_commit_above(cluster, other, height(cluster, other).expect("the process is running") + 8);
    cluster.restart(leader);
}

/// Kills replicas at random moments, and checks that none equivocates and that no acknowledged request is
/// lost. The recorded traffic must contain a signed statement of each of the given `kinds`.
fn run_kill_loop(protocol: Protocol, kinds: &[&str]) {
    let kills = std::env::var("QUORATE_KILLS")
        .ok()
        .and_then(|kills| kills.parse().ok())
        .unwrap_or(KILLS_PER_PROTOCOL);
    let mut cluster = DevTestCluster::start(&short_cooldown_options());
    let engine = cluster.start_engine();
    switch_protocol(&cluster, protocol);
    let wire = start_listener(&mut cluster);
    // On a fast machine, the kills can be over before a backlog has lasted long enough for a plan.
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    cluster.wait_for_event("r0", "plan_logged", |_| true);
    let addresses = KILLED_REPLICAS.iter().map(|index| cluster.http_address(*index)).collect();
    let client = OperatorLoop::start(cluster.directory(), addresses);
    force_view_change(&mut cluster);
    let (mut choices, mut killed, mut rounds, mut slowest) = (SeededRng(7), 0, 0, Millis::ZERO);
    while killed < kills {
        engine.set_backlog(if rounds % 4 < 2 { BACKLOG_ABOVE_THRESHOLD } else { 0 });
        // This sleep randomizes the moment of the kill.
        std::thread::sleep(Duration::from_millis(choices.random_below(300)));
        let victims = choices.pick_victims();
        let before = KILLED_REPLICAS.iter().filter_map(|index| height(&cluster, *index)).max().unwrap_or(0);
        cluster.kill(&victims);
        killed += victims.len();
        rounds += 1;
        let watch = Stopwatch::start();
        victims.iter().for_each(|index| cluster.restart(*index));
        wait_for_commit_above(&cluster, victims[0], before);
        slowest = slowest.max(watch.elapsed());
    }
    let acknowledged = client.stop_and_join();
    let newest = acknowledged
        .iter()
        .map(|acknowledged| acknowledged.height)
        .max()
        .expect("something was acknowledged");
    cluster.wait_for("every database to hold what was acknowledged", || {
        let stored = |index: &usize| Some(cluster.status(*index)?.store.applied_height.number());
        KILLED_REPLICAS.iter().all(|index| stored(index) > Some(newest)).then_some(())
    });
    drop(engine);
    let (statements, stored) = assert_no_equivocation(&mut cluster, &wire);
    let common = stored.iter().map(|one| one.height).min().expect("there are three databases");
    let rows: Vec<usize> = stored.iter().map(|one| one.assert_same_rows(&stored[0], common)).collect();
    for one in &stored {
        for acknowledged in &acknowledged {
            let digest = format!("\\\\x{}", acknowledged.digest);
            let rows = one.rows_between("operator_requests", acknowledged.height - 1, acknowledged.height);
            assert!(rows.iter().any(|(_, row)| row.contains(&digest)), "{acknowledged:?} is lost");
        }
    }
    let evidence = stored[0].rows_between("evidence", 0, common);
    assert!(evidence.is_empty(), "honest replicas are accused: {evidence:?}");
    let received = &statements.received;
    for kind in ["proposal", "report", "endorsement"].iter().chain(kinds) {
        assert!(received.contains_key(kind), "the listener received no {kind}: {received:?}");
    }
    println!(
        "{killed} kills in {rounds} rounds; {} statements of {REPLICAS} replicas, received {received:?}; height {common}, {} seen \
         committed, {} rows equal; {} requests acknowledged, all there; slowest round {slowest}",
        statements.count(),
        statements.committed_height_count(),
        rows[0],
        acknowledged.len(),
    );
}

/// An injected disk error, and the message that the replica must print for it.
struct DiskFault {
    syscall: &'static str,
    error: &'static str,
    /// Which system call on the journal's files is the first to fail, as a position in the sequence of such
    /// calls. Each thread's calls are counted separately.
    from: usize,
    /// Substrings that the replica must print before it exits.
    expected_output: &'static [&'static str],
}

const DISK_FAULTS: [DiskFault; 5] = [
    DiskFault { syscall: "fdatasync", error: "EIO", from: 40, expected_output: &IO_ERROR_OUTPUT },
    DiskFault { syscall: "write", error: "ENOSPC", from: 60, expected_output: &DISK_FULL_OUTPUT },
    DiskFault { syscall: "write", error: "EIO", from: 60, expected_output: &IO_ERROR_OUTPUT },
    DiskFault { syscall: "fdatasync", error: "ENOSPC", from: 40, expected_output: &DISK_FULL_OUTPUT },
    // The directory is synced when the journal is opened, so the replica fails before it starts voting.
    DiskFault {
        syscall: "fsync",
        error: "EIO",
        from: 1,
        expected_output: &["the journal cannot be read", "next: free disk space"],
    },
];

const IO_ERROR_OUTPUT: [&str; 3] =
    ["the journal failed, so this replica stops", "Input/output error", "next: free disk space"];
const DISK_FULL_OUTPUT: [&str; 3] =
    ["the journal failed, so this replica stops", "no space is left on the disk", "next: free disk space"];

#[test]
fn a_replica_whose_disk_fails_exits_with_the_cause_and_restarts_without_equivocating() {
    let traced = Command::new("strace").args(["-qqq", "-o", "/dev/null", "true"]).status();
    if !traced.is_ok_and(|status| status.success()) {
        let why = "strace is not installed (`scripts/setup test` does it) or may not trace here";
        assert!(
            std::env::var_os("QUORATE_WITHOUT_STRACE").is_some(),
            "{why}; QUORATE_WITHOUT_STRACE=1 skips this"
        );
        eprintln!("skipped: {why}");
        return;
    }
    let victim = KILLED_REPLICAS[1];
    let mut cluster = DevTestCluster::start(&short_cooldown_options());
    let engine = cluster.start_engine();
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    let wire = start_listener(&mut cluster);
    for fault in &DISK_FAULTS {
        cluster.kill(&[victim]);
        let log = cluster.directory().join(format!("successor-r{victim}.log"));
        let reported_before = fs::metadata(&log).map_or(0, |file| file.len());
        let command = failing_disk_command(&cluster, victim, fault);
        cluster.replace_replica(victim, command);
        let status = cluster.wait_for_replacement_exit(victim);
        let output = fs::read(&log).expect("the replica wrote its log");
        let output =
            String::from_utf8_lossy(&output[usize::try_from(reported_before).expect("logs are small")..])
                .into_owned();
        let what = format!("{} {}", fault.syscall, fault.error);
        assert_eq!(status.code(), Some(1), "{what}: {output}");
        for words in fault.expected_output {
            assert!(output.contains(words), "{what}: {words:?} is not in {output}");
        }
        let before = height(&cluster, KILLED_REPLICAS[0]).expect("the other replicas keep running");
        cluster.restart(victim);
        wait_for_commit_above(&cluster, victim, before);
    }
    drop(engine);
    let (statements, stored) = assert_no_equivocation(&mut cluster, &wire);
    let common = stored.iter().map(|one| one.height).min().expect("there are three databases");
    for one in &stored {
        one.assert_same_rows(&stored[0], common);
    }
    assert!(statements.count() > 0);
}

/// Returns a command that runs a replica under `strace`, which makes system calls on its journal fail.
fn failing_disk_command(cluster: &DevTestCluster, index: usize, fault: &DiskFault) -> Command {
    /// The number of journal segments that the replica may create during the run.
    const MAX_SEGMENTS: u64 = 64;
    let directory = journal::journal_directory(&cluster.replica_file(index));
    let names = fs::read_dir(&directory).expect("the replica created the journal directory");
    let newest = names
        .filter_map(|name| name.ok()?.file_name().to_str()?.strip_suffix(".journal")?.parse::<u64>().ok())
        .max()
        .expect("a replica that ran has a segment");
    let mut command = Command::new("strace");
    command.args(["-f", "-qqq", "--seccomp-bpf", "-o", "/dev/null"]);
    command.args(["-e", &format!("trace={}", fault.syscall)]);
    command.args(["-e", &format!("inject={}:error={}:when={}+", fault.syscall, fault.error, fault.from)]);
    command.arg("-P").arg(&directory);
    for segment in newest..newest + MAX_SEGMENTS {
        command.arg("-P").arg(directory.join(format!("{segment:016}.journal")));
    }
    command.arg(env!("CARGO_BIN_EXE_quorate")).args(["-o", "jsonl", "run", "--config"]);
    command.arg(cluster.replica_file(index));
    command
}

#[test]
fn a_replica_frozen_for_several_views_does_not_block_the_others_and_catches_up() {
    let still = KILLED_REPLICAS[1];
    let mut cluster = DevTestCluster::start(&short_cooldown_options());
    let engine = cluster.start_engine();
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    let wire = start_listener(&mut cluster);
    let client = OperatorLoop::start(cluster.directory(), vec![cluster.http_address(KILLED_REPLICAS[0])]);
    let before = cluster.status(KILLED_REPLICAS[0]).expect("the process is running");
    processes::send_signal(cluster.replica_pid(still), Signal::STOP);
    // Each replica leads once in every `REPLICAS` views, so this waits until views led by the frozen replica
    // have ended without it.
    let (mut newest, mut watch, mut longest) = (before.height.number(), Stopwatch::start(), Millis::ZERO);
    cluster.wait_for("new blocks while a replica is frozen", || {
        let status = cluster.status(KILLED_REPLICAS[0])?;
        if status.height.number() > newest {
            newest = status.height.number();
            longest = longest.max(watch.elapsed());
            watch = Stopwatch::start();
        }
        let views = status.view.number() - before.view.number();
        (views > 4 * REPLICAS as u64 && newest > before.height.number() + 4).then_some(())
    });
    processes::send_signal(cluster.replica_pid(still), Signal::CONT);
    wait_for_commit_above(&cluster, still, newest);
    let signed = cluster.status(still).expect("the process is running").height.number();
    wait_for_commit_above(&cluster, still, signed);
    assert!(!client.stop_and_join().is_empty(), "the others acknowledged meanwhile");
    drop(engine);
    let (statements, stored) = assert_no_equivocation(&mut cluster, &wire);
    let common = stored.iter().map(|one| one.height).min().expect("there are three databases");
    for one in &stored {
        one.assert_same_rows(&stored[0], common);
    }
    assert!(statements.received.contains_key("timeout"), "its views timed out");
    println!("a replica was frozen: the longest the others went without a block was {longest}");
}
