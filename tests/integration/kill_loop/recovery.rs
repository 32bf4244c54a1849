//! Measures how long a cluster of real processes takes to recover. The results are printed as a table and
//! never asserted.
//!
//! Each measurement starts at the fault, or at the restart of the stopped process. It ends at the first poll
//! that sees the recovery. Invariant: telemetry flows throughout, so there is always something to commit
//! soon.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    time::Duration,
};

use tokio::runtime::Runtime;

use super::{
    BACKLOG_ABOVE_THRESHOLD, ClusterOptions, DevTestCluster, OperatorLoop, REPLICAS, height, history, http,
    processes, short_cooldown_options,
};
use crate::harness;
use quorate_api::status::StatusSnapshot;
use quorate_config::{
    POLICY_EXAMPLE, PolicyFile, ReplaySpeed,
    bootstrap::{BootstrapConfig, ReplicaLocation, create_cluster},
};
use quorate_dev::postgres::PrivatePostgres;
use quorate_runtime::clock::{Stopwatch, wall_clock};
use quorate_types::Millis;

/// The number of times that each kind of recovery is measured.
const REPETITIONS: usize = 10;

/// The number of measurements for recoveries that are slow to set up.
const SLOW_REPETITIONS: usize = 5;

/// The number of blocks in the journal that a restarting replica reads.
const HISTORY_BLOCKS: u64 = 10_000;

/// The number of blocks that are committed while Postgres is down.
const BLOCKS_WITHOUT_DATABASE: u64 = 50;

/// How long half of the replicas are frozen. View timeouts have reached their maximum by then.
const FREEZE_DURATION: Duration = Duration::from_secs(10);

/// The interval between two status polls.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A function that measures one kind of recovery several times.
type RecoveryBenchmark = fn(&mut ClusterUnderLoad) -> Vec<Millis>;

/// The index of the last replica. The other replicas form a quorum without it.
const LAST_REPLICA: usize = REPLICAS - 1;

#[test]
#[ignore = "prints measurements and asserts nothing: `just recovery-times`"]
fn recovery_times_are_measured_and_printed() {
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    println!("load average: {load}\n| what | median | least | most | times |\n|---|---|---|---|---|");
    let mut measured = ClusterUnderLoad::start();
    let kinds: [(&str, RecoveryBenchmark); 5] = [
        (
            "Postgres is available again, until a replica's database has caught up",
            ClusterUnderLoad::measure_postgres_outage,
        ),
        ("leader killed, until another replica has the next block", ClusterUnderLoad::measure_leader_kills),
        (
            "a replica needed for the quorum restarted, until the next block",
            ClusterUnderLoad::measure_restart_needed_for_quorum,
        ),
        ("all four started again at once, until the next block", ClusterUnderLoad::measure_full_restart),
        (
            "two of four resumed after being frozen for 10 s, until the next block",
            ClusterUnderLoad::measure_half_cluster_freeze,
        ),
    ];
    for (what, measure) in kinds {
        println!("{}", format_table_row(what, measure(&mut measured)));
    }
    drop(measured);
    let what = format!("started with a journal of {HISTORY_BLOCKS} blocks, until it has all of them");
    println!("{}", format_table_row(&what, measure_restart_with_history()));
    let what = format!(
        "a new replica starts and its peers have {HISTORY_BLOCKS} blocks, until it has fetched all of them"
    );
    println!("{}", format_table_row(&what, measure_join_with_empty_journal()));
}

fn format_table_row(what: &str, mut times: Vec<Millis>) -> String {
    times.sort();
    let (least, most) = (times[0], times[times.len() - 1]);
    format!("| {what} | {} | {least} | {most} | {} |", times[times.len() / 2], times.len())
}

/// A cluster under load, with a Postgres server that can be stopped.
struct ClusterUnderLoad {
    cluster: DevTestCluster,
    client: Option<OperatorLoop>,
    _engine: harness::telemetry::MockTelemetryEngine,
    server: Option<PrivatePostgres>,
    server_dir: tempfile::TempDir,
    runtime: Runtime,
}

impl ClusterUnderLoad {
    fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let (runtime, server_dir) =
            (runtime.expect("the runtime starts"), harness::cluster::temp_directory());
        let server = runtime.block_on(PrivatePostgres::start(&server_dir.path().join("server")));
        let server = server.expect("Postgres is installed");
        let url = server.url("quorate_{replica}");
        let more = ["--no-agents", "--database-url", &url].map(str::to_owned).to_vec();
        let cluster = DevTestCluster::start(&ClusterOptions { more, ..short_cooldown_options() });
        let engine = cluster.start_engine();
        engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
        Self { cluster, client: None, _engine: engine, server: Some(server), server_dir, runtime }
    }

    /// Waits until a replica's status satisfies `is_so`, and returns the elapsed time.
    fn time_until(&self, index: usize, is_so: impl Fn(&StatusSnapshot) -> bool) -> Millis {
        let watch = Stopwatch::start();
        while !self.cluster.status(index).is_some_and(|status| is_so(&status)) {
            assert!(watch.elapsed() < Millis::from_secs(120), "r{index} does not recover");
            std::thread::sleep(POLL_INTERVAL);
        }
        watch.elapsed()
    }

    fn time_until_above_height(&self, index: usize, height: u64) -> Millis {
        self.time_until(index, |status| status.height.number() > height)
    }

    fn height(&self, index: usize) -> u64 {
        height(&self.cluster, index).expect("the process is running")
    }

    fn measure_leader_kills(&mut self) -> Vec<Millis> {
        // From here on there is always something to commit, often faster than the databases can store it.
        let addresses = (0..REPLICAS).map(|index| self.cluster.http_address(index)).collect();
        self.client = Some(OperatorLoop::start(self.cluster.directory(), addresses));
        let one = |_| {
            let view = self.cluster.status(0).expect("the process is running").view.number();
            // Leaders rotate. The victim leads this view, although the next view may have started since the
            // status was read.
            let victim = usize::try_from(view).expect("the value is within the limit") % REPLICAS;
            let other = (victim + 1) % REPLICAS;
            self.cluster.kill(&[victim]);
            let before = self.height(other);
            let taken = self.time_until_above_height(other, before);
            self.cluster.restart(victim);
            self.time_until_above_height(victim, before);
            taken
        };
        (0..REPETITIONS).map(one).collect()
    }

    /// Measures the restart of a replica while another one is down, so that nothing commits until the
    /// restarted replica votes.
    fn measure_restart_needed_for_quorum(&mut self) -> Vec<Millis> {
        self.cluster.kill(&[LAST_REPLICA]);
        let one = |_| {
            self.cluster.kill(&[0]);
            self.cluster.restart_without_waiting(0);
            // By now the votes that it sent before the kill have arrived, and it has not started voting
            // again.
            let before = self.height(1);
            let taken = self.time_until_above_height(1, before);
            self.time_until_above_height(0, before);
            taken
        };
        let taken = (0..REPETITIONS).map(one).collect();
        self.cluster.restart(LAST_REPLICA);
        let newest = self.height(0);
        self.time_until_above_height(LAST_REPLICA, newest);
        taken
    }

    fn measure_full_restart(&mut self) -> Vec<Millis> {
        let one = |_| {
            let before = self.height(0);
            self.cluster.kill(&[0, 1, 2, 3]);
            (0..REPLICAS).for_each(|index| self.cluster.restart_without_waiting(index));
            let taken = self.time_until_above_height(0, before);
            for index in 1..REPLICAS {
                self.time_until_above_height(index, before);
            }
            taken
        };
        (0..REPETITIONS).map(one).collect()
    }

    /// Measures recovery after two of four replicas were frozen, which resembles a partition into two halves.
    fn measure_half_cluster_freeze(&mut self) -> Vec<Millis> {
        let one = |_| {
            let still = [1, 2].map(|index| self.cluster.replica_pid(index));
            still.iter().for_each(|process| processes::send_signal(*process, processes::Signal::STOP));
            std::thread::sleep(FREEZE_DURATION);
            let before = self.height(0);
            still.iter().for_each(|process| processes::send_signal(*process, processes::Signal::CONT));
            self.time_until_above_height(0, before)
        };
        (0..SLOW_REPETITIONS).map(one).collect()
    }

    fn measure_postgres_outage(&mut self) -> Vec<Millis> {
        let one = |_| {
            let server = self.server.take().expect("the process is running");
            self.runtime.block_on(server.stop()).expect("Postgres stops on request");
            let before = self.height(0);
            self.time_until_above_height(0, before + BLOCKS_WITHOUT_DATABASE);
            let data_dir = self.server_dir.path().join("server");
            let again = PrivatePostgres::start(&data_dir);
            self.server = Some(self.runtime.block_on(again).expect("Postgres restarts"));
            let newest = self.height(0);
            self.time_until(0, |status| status.store.applied_height.number() >= newest)
        };
        (0..SLOW_REPETITIONS).map(one).collect()
    }
}

impl Drop for ClusterUnderLoad {
    fn drop(&mut self) {
        drop(self.client.take().map(OperatorLoop::stop_and_join));
    }
}

/// A cluster without a database, in which some replicas have a long journal.
struct ClusterWithHistory {
    _turn: harness::cluster::ClusterPermit,
    _directory: tempfile::TempDir,
    files: Vec<PathBuf>,
    http: Vec<SocketAddr>,
}

impl ClusterWithHistory {
    fn new(journals: usize) -> Self {
        let (turn, directory) =
            (harness::cluster::acquire_cluster_permit(), harness::cluster::temp_directory());
        let port = harness::cluster::free_ports(2 * 4);
        let address = |offset: u16| SocketAddr::from(([127, 0, 0, 1], port + offset));
        let replica = |index: u16| ReplicaLocation {
            peer: address(2 * index),
            http: address(2 * index + 1),
            database_url_file: None,
        };
        let policies = PolicyFile::parse("example", POLICY_EXAMPLE).expect("the example is correct");
        let bootstrap = BootstrapConfig {
            folder: directory.path().to_owned(),
            policies,
            speed: ReplaySpeed::REAL_TIME,
            replicas: (0..4).map(replica).collect(),
            now: wall_clock(),
        };
        let (layout, ..) = create_cluster(&bootstrap).expect("the directory is empty");
        let files: Vec<PathBuf> = (0..REPLICAS).map(|index| layout.replica_config_path(index)).collect();
        let paths: Vec<&Path> = files.iter().map(PathBuf::as_path).collect();
        history::write_journals(&paths, journals, HISTORY_BLOCKS);
        let http = (0..4).map(|index| address(2 * index + 1)).collect();
        Self { _turn: turn, _directory: directory, files, http }
    }

    fn start(&self, index: usize) -> KillOnDrop {
        let mut replica = harness::cluster::quorate_command();
        replica.args(["run", "--config"]).arg(&self.files[index]).stderr(Stdio::null());
        KillOnDrop(replica.spawn().expect("the program starts"))
    }

    /// Waits until a replica has all blocks of the history that was generated for this measurement.
    fn wait_for_full_history(&self, index: usize) {
        let whole = harness::poll_until_some(|| {
            let status: StatusSnapshot =
                serde_json::from_slice(&http::get(self.http[index], "/v1/status")?).ok()?;
            (status.height.number() >= HISTORY_BLOCKS).then_some(())
        });
        whole.expect("the replica gets all blocks");
    }
}

/// A replica process that is killed on drop, even if the measurement panics.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Measures how long a replica takes from its start until it has read a long journal.
fn measure_restart_with_history() -> Vec<Millis> {
    let created = ClusterWithHistory::new(1);
    let measure = |_| {
        let watch = Stopwatch::start();
        let replica = created.start(0);
        created.wait_for_full_history(0);
        let taken = watch.elapsed();
        drop(replica);
        taken
    };
    (0..SLOW_REPETITIONS).map(measure).collect()
}

/// Measures how long a replica with an empty journal takes to fetch a long history of blocks from its peers.
fn measure_join_with_empty_journal() -> Vec<Millis> {
    let measure = |_| {
        // Each run needs a new cluster. Peers that had seen the replica before would prove that this is not
        // its first start.
        let created = ClusterWithHistory::new(LAST_REPLICA);
        let peers: Vec<KillOnDrop> = (0..LAST_REPLICA).map(|index| created.start(index)).collect();
        (0..LAST_REPLICA).for_each(|index| created.wait_for_full_history(index));
        let watch = Stopwatch::start();
        let replica = created.start(LAST_REPLICA);
        created.wait_for_full_history(LAST_REPLICA);
        let taken = watch.elapsed();
        drop((replica, peers));
        taken
    };
    (0..SLOW_REPETITIONS).map(measure).collect()
}
