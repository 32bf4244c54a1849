//! Tests one key in two live processes: a copy of a replica's data directory and key is started next to the
//! original.
//!
//! Invariant: the test waits for conditions, never for a fixed time.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
};

use crate::harness::{
    cluster::{ClusterOptions, DevTestCluster, REPLICAS, free_ports, quorate_command},
    http,
};
use quorate_api::status::{AlarmKind, NotReadyReason, StatusSnapshot};
use quorate_config::{ReplicaConfig, ReplicaFlags};
use quorate_replica::Membership;
use quorate_runtime::lifecycle::EXIT_WITH_PARENT_ENV;

#[test]
fn two_processes_with_one_key_both_stop_signing_and_all_replicas_report_it() {
    let mut cluster = DevTestCluster::start(&ClusterOptions { no_agents: true, ..ClusterOptions::default() });
    let engine = cluster.start_engine();
    cluster.wait_for_event("r0", "window_final", |reported| reported["reports"] == REPLICAS);
    let config = read_replica_config(&cluster.replica_file(3));
    let key = Membership::read(&config)
        .expect("the replica's configuration is valid")
        .key
        .public()
        .id()
        .to_string();
    cluster.kill(&[3]);
    let copy = duplicate_replica(&config, &cluster.directory().join("copy"));
    cluster.restart(3);
    cluster.wait_for("an honest restart to be ready", || cluster.status(3)?.is_ready().then_some(()));
    for index in 0..REPLICAS {
        let status = cluster.status(index).expect("the process is running");
        assert!(!status.alarms.iter().any(|alarm| alarm.kind == AlarmKind::KeyInUse), "{:?}", status.alarms);
    }

    let process = DuplicateProcess::start(&cluster, &copy);
    let statuses: [&dyn Fn() -> Option<StatusSnapshot>; 2] = [&|| cluster.status(3), &|| process.status()];
    for status in statuses {
        let detail = cluster.wait_for("a process to report that its key is in use", || {
            let reasons = status()?.not_ready;
            Some(reasons.into_iter().find(|why| why.reason == NotReadyReason::KeyInUse)?.detail)
        });
        for part in [key.as_str(), "nothing is signed until a restart", "Stop the other process"] {
            assert!(detail.contains(part), "{part:?} in {detail}");
        }
        let tellers = ["r0", "r1", "r2"].iter().filter(|name| detail.contains(*name)).count();
        assert!(tellers >= 2, "at least f+1 peers report it: {detail}");
    }
    cluster.wait_for("every peer to name the key's replica", || {
        let names = |index| {
            let alarms = cluster.status(index)?.alarms;
            alarms.into_iter().find(|alarm| alarm.kind == AlarmKind::KeyInUse && alarm.replica == "r3")
        };
        (0..3).all(|index| names(index).is_some()).then_some(())
    });
    let metrics = http::get(cluster.http_address(0), "/metrics").expect("the request gets a response");
    let metrics = String::from_utf8(metrics).expect("it is text");
    assert!(metrics.contains("quorate_alarms{replica=\"r3\",kind=\"key_in_use\"}"), "{metrics}");
    let reported = run_status(&format!("http://{}", cluster.http_address(3)));
    assert_eq!(reported.status.code(), Some(3), "`quorate status` calls it degraded: {reported:?}");

    // Three of four replicas are a quorum, so they continue without the duplicated key's vote.
    let before = cluster.status(0).expect("the process is running").windows.closed;
    cluster.wait_for("the others to close windows", || {
        (cluster.status(0)?.windows.closed > before).then_some(())
    });
    drop(process);
    drop(engine);
}

fn read_replica_config(file: &Path) -> ReplicaConfig {
    let flags = ReplicaFlags { config: Some(file.to_owned()), ..ReplicaFlags::default() };
    ReplicaConfig::resolve(flags).expect("the replica's configuration is valid")
}

/// Copies the replica's journal into `directory` and writes a configuration with different addresses and no
/// database. Returns the configuration file and the HTTP address.
fn duplicate_replica(config: &ReplicaConfig, directory: &Path) -> (PathBuf, SocketAddr) {
    let (from, to) = (config.data_dir.join("journal"), directory.join("data").join("journal"));
    fs::create_dir_all(&to).expect("the test directory is writable");
    for item in fs::read_dir(&from).expect("the replica has a journal") {
        let item = item.expect("it is readable");
        fs::copy(item.path(), to.join(item.file_name())).expect("it can be copied");
    }
    let port = free_ports(2);
    let http = SocketAddr::from(([127, 0, 0, 1], port + 1));
    let text = format!(
        "data_dir = {:?}\nkey_file = {:?}\nroot_file = {:?}\ngenesis_file = {:?}\nlisten = \"127.0.0.1:{port}\"\n\
         peers = {:?}\nhttp = \"{http}\"\n",
        directory.join("data"),
        config.key_file,
        config.root_file,
        config.genesis_file,
        config.peers,
    );
    let file = directory.join("replica.toml");
    fs::write(&file, text).expect("the test directory is writable");
    (file, http)
}

/// The second process that runs with the replica's key.
struct DuplicateProcess {
    child: Child,
    http: SocketAddr,
}

impl DuplicateProcess {
    fn start(cluster: &DevTestCluster, (file, http): &(PathBuf, SocketAddr)) -> Self {
        let log = |name: &str| {
            fs::File::create(cluster.directory().join(name)).expect("the test directory is writable")
        };
        let mut command = quorate_command();
        command.args(["-o", "jsonl", "run", "--config"]).arg(file).env(EXIT_WITH_PARENT_ENV, "1");
        command.stdin(Stdio::piped()).stdout(log("copy.jsonl")).stderr(log("copy.log"));
        Self { child: command.spawn().expect("the program starts"), http: *http }
    }

    fn status(&self) -> Option<StatusSnapshot> {
        serde_json::from_slice(&http::get(self.http, "/v1/status")?).ok()
    }
}

impl Drop for DuplicateProcess {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs `quorate status` against a replica and returns its output.
fn run_status(replica: &str) -> Output {
    let mut command: Command = quorate_command();
    command.args(["status", "--details", "--replica", replica]).output().expect("the command runs")
}
