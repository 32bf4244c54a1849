//! Tests the relay as a process: it is killed with SIGKILL while bodies arrive and a replica is down,
//! restarted on its queue, and shut down gracefully.
//!
//! Most tests use mock ingest endpoints that record what they receive. The others use real replicas.
//! Invariant: the tests wait for conditions, never for a fixed time.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr},
    os::unix::net::UnixDatagram,
    path::Path,
    process::{Child, Command, Stdio},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use crate::harness::{
    cluster::{ClusterOptions, DevTestCluster, REPLICAS, free_ports, quorate_command},
    http, poll_until_some,
    processes::{self, Signal},
};
use axum::{Router, body::Bytes, extract::State, routing::post};
use quorate_runtime::{clock::wall_clock, lifecycle::EXIT_WITH_PARENT_ENV};
use serde_json::{Value, json};

fn localhost_address(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// A mock of a replica's ingest endpoint that accepts and records every body.
#[derive(Debug)]
struct RecordingEndpoint {
    seen: Arc<Mutex<BTreeSet<Bytes>>>,
    _runtime: tokio::runtime::Runtime,
}

impl RecordingEndpoint {
    fn open(address: SocketAddr) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime can be made");
        let seen = Arc::default();
        let note = async |State(seen): State<Arc<Mutex<BTreeSet<Bytes>>>>, body: Bytes| {
            seen.lock().unwrap_or_else(PoisonError::into_inner).insert(body);
        };
        let router = Router::new().route("/v1/metrics", post(note)).with_state(Arc::clone(&seen));
        let listener = runtime.block_on(tokio::net::TcpListener::bind(address)).expect("the port is free");
        runtime.spawn(axum::serve(listener, router).into_future());
        Self { seen, _runtime: runtime }
    }

    fn received_bodies(&self) -> MutexGuard<'_, BTreeSet<Bytes>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A relay process that is killed on drop.
#[derive(Debug)]
struct RelayUnderTest {
    child: Child,
    address: SocketAddr,
}

fn relay_command(queue: &Path, address: SocketAddr, replicas: &[(&str, SocketAddr)]) -> Command {
    let mut command = quorate_command();
    command.args(["relay", "--listen", &address.to_string(), "--queue"]).arg(queue);
    for (name, replica) in replicas {
        command.arg("--to").arg(format!("{name}=http://{replica}"));
    }
    command.env(EXIT_WITH_PARENT_ENV, "1").stdin(Stdio::piped());
    command
}

impl RelayUnderTest {
    /// Starts the relay with its output in files next to the queue, and waits until it responds.
    fn start(queue: &Path, address: SocketAddr, replicas: &[(&str, SocketAddr)]) -> Self {
        let mut command = relay_command(queue, address, replicas);
        let log = |kind| {
            let file = File::options().create(true).append(true).open(queue.with_extension(kind));
            file.expect("the test directory is writable")
        };
        let child = command.stdout(log("out")).stderr(log("err")).spawn().expect("the program starts");
        let relay = Self { child, address };
        poll_until_some(|| http::get(address, "/livez")).expect("the relay answers");
        relay
    }

    fn signal_and_wait(&mut self, signal: Signal) -> std::process::ExitStatus {
        processes::send_signal(self.child.id(), signal);
        self.child.wait().expect("it is a child")
    }

    fn replica_statuses(&self) -> Option<Vec<Value>> {
        let status: Value = serde_json::from_slice(&http::get(self.address, "/v1/status")?).ok()?;
        status["replicas"].as_array().cloned()
    }
}

impl Drop for RelayUnderTest {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Posts distinct bodies from several threads until `bodies` more are acknowledged, and then kills the relay.
fn post_until_killed(
    relay: &mut RelayUnderTest,
    acknowledged: &Mutex<BTreeSet<Bytes>>,
    round: usize,
    bodies: usize,
) {
    let (address, count, killed) = (relay.address, AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for poster in 0..6 {
            let (count, killed) = (&count, &killed);
            scope.spawn(move || {
                for number in 0.. {
                    if killed.load(Relaxed) {
                        return;
                    }
                    let filling = "x".repeat(number * 97 % 3_000);
                    let body = json!({"resourceMetrics": [{"schemaUrl": format!("{round}/{poster}/{number}/{filling}")}]});
                    let body = body.to_string();
                    if http::post_json(address, "/v1/metrics", body.as_bytes()).is_some() {
                        acknowledged.lock().expect("no thread panicked").insert(body.into());
                        count.fetch_add(1, Relaxed);
                    }
                }
            });
        }
        let enough = poll_until_some(|| (count.load(Relaxed) >= bodies).then_some(()));
        relay.signal_and_wait(Signal::KILL);
        killed.store(true, Relaxed);
        enough.expect("the relay acknowledges bodies");
    });
}

#[test]
fn a_relay_killed_under_load_still_delivers_every_acknowledged_request_to_every_replica() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let queue = directory.path().join("queue");
    let port = free_ports(3);
    let (address, up, away) =
        (localhost_address(port), localhost_address(port + 1), localhost_address(port + 2));
    let replicas = [("up", up), ("away", away)];
    let endpoint = RecordingEndpoint::open(up);
    let acknowledged = Mutex::new(BTreeSet::new());
    for round in 0..3 {
        let mut relay = RelayUnderTest::start(&queue, address, &replicas);
        let moment = usize::try_from(wall_clock().as_millis() % 150).expect("the value is within the limit");
        post_until_killed(&mut relay, &acknowledged, round, 20 + moment);
    }
    let acknowledged = acknowledged.into_inner().expect("no thread panicked");
    assert!(acknowledged.len() >= 60);

    let late = RecordingEndpoint::open(away);
    let relay = RelayUnderTest::start(&queue, address, &replicas);
    for (name, endpoint) in [("up", &endpoint), ("away", &late)] {
        let missing = || acknowledged.difference(&endpoint.received_bodies()).count();
        let all = poll_until_some(|| (missing() == 0).then_some(()));
        assert!(all.is_some(), "{name} lacks {} of {} bodies", missing(), acknowledged.len());
    }
    let settled =
        poll_until_some(|| relay.replica_statuses()?.iter().all(|it| it["lag"]["bodies"] == 0).then_some(()));
    settled.expect("the queue drains");
    let lost = relay.replica_statuses().expect("the request gets a response");
    let dropped = lost.iter().map(|it| &it["dropped"]);
    for dropped in dropped {
        assert_eq!(dropped, &json!({"age": 0, "bytes": 0, "damage": 0}));
    }
}

#[test]
fn a_relay_locks_its_queue_directory_and_reports_queued_bodies_on_shutdown() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let queue = directory.path().join("queue");
    let port = free_ports(3);
    let replicas = [("r0", localhost_address(port + 2))];
    let mut relay = RelayUnderTest::start(&queue, localhost_address(port), &replicas);
    for body in [br#"{"resourceMetrics": []}"#.as_slice(), b"{}"] {
        http::post_json(relay.address, "/v1/metrics", body).expect("the input is accepted");
    }

    let second =
        relay_command(&queue, localhost_address(port + 1), &replicas).output().expect("the program starts");
    assert_eq!(second.status.code(), Some(1));
    let reported = String::from_utf8_lossy(&second.stderr);
    assert!(reported.contains("is in use by another running relay: stop that relay"), "{reported}");

    assert_eq!(relay.signal_and_wait(Signal::INT).code(), Some(0));
    let reported = fs::read_to_string(queue.with_extension("out")).expect("it was written");
    assert!(
        reported.contains("2 requests are queued for r0 and will be sent at the next start"),
        "{reported}"
    );

    let endpoint = RecordingEndpoint::open(localhost_address(port + 2));
    let _relay = RelayUnderTest::start(&queue, localhost_address(port), &replicas);
    poll_until_some(|| (endpoint.received_bodies().len() == 2).then_some(())).expect("both bodies arrive");
    let reported = fs::read_to_string(queue.with_extension("out")).expect("it was written");
    assert!(reported.contains("sending 2 requests queued by the previous run"), "{reported}");
}

#[test]
fn the_relay_notifies_its_supervisor_when_ready_and_when_stopping() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let path = directory.path().join("notify");
    let supervisor = UnixDatagram::bind(&path).expect("the test directory is writable");
    supervisor.set_nonblocking(true).expect("it is a socket");
    let received = || {
        let mut bytes = [0; 64];
        let length =
            poll_until_some(|| supervisor.recv(&mut bytes).ok()).expect("the relay sends a notification");
        String::from_utf8_lossy(&bytes[..length]).trim_end().to_owned()
    };
    let port = free_ports(2);
    let address = localhost_address(port);
    let mut command =
        relay_command(&directory.path().join("queue"), address, &[("r0", localhost_address(port + 1))]);
    let child = command.env("NOTIFY_SOCKET", &path).spawn().expect("the program starts");
    let mut relay = RelayUnderTest { child, address };
    assert_eq!(received(), "READY=1");
    http::get(address, "/livez").expect("it answers as soon as it is ready");
    assert_eq!(relay.signal_and_wait(Signal::TERM).code(), Some(0));
    assert_eq!(received(), "STOPPING=1");
}

/// Returns the number of points that a replica's ingest endpoint has decoded, whether accepted or rejected.
fn decoded_point_count(replica: SocketAddr) -> Option<u64> {
    let text = String::from_utf8(http::get(replica, "/metrics")?).ok()?;
    let of = |line: &str| -> Option<u64> {
        let is_points = line.starts_with("quorate_points_accepted_total")
            || line.starts_with("quorate_points_rejected_total{");
        if is_points { line.rsplit_once(' ')?.1.parse().ok() } else { None }
    };
    Some(text.lines().filter_map(of).sum())
}

#[test]
fn acknowledged_requests_reach_all_real_replicas_despite_a_relay_kill_and_a_replica_outage() {
    let mut cluster = DevTestCluster::start(&ClusterOptions::default());
    let ready = fs::read(cluster.directory().join("ready.json")).expect("the cluster is ready");
    let ready: Value = serde_json::from_slice(&ready).expect("it is JSON");
    let dev_relay = ready["processes"]["relay"].as_u64().and_then(|pid| u32::try_from(pid).ok());
    let dev_relay = dev_relay.expect("the cluster has a relay");
    let address = ready["otlp"].as_str().and_then(|url| url.strip_prefix("http://")?.parse().ok());
    let address: SocketAddr = address.expect("it has an address");
    cluster.kill(&[3]);
    let post = |count: u64| {
        for number in 0..count {
            let time = u128::from(wall_clock().as_millis()) * 1_000_000 + u128::from(number);
            let point = json!({"timeUnixNano": time.to_string(), "asInt": number.to_string()});
            let metric = json!({"name": "relayed", "gauge": {"dataPoints": [point]}});
            let body = json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]}).to_string();
            poll_until_some(|| http::post_json(address, "/v1/metrics", body.as_bytes()))
                .expect("the relay accepts the body");
        }
    };
    post(20);
    processes::send_signal(dev_relay, Signal::KILL);
    poll_until_some(|| (!processes::is_running(dev_relay)).then_some(())).expect("the relay is gone");

    let names: Vec<String> = (0..REPLICAS).map(|index| format!("r{index}")).collect();
    let replicas: Vec<(&str, SocketAddr)> =
        names.iter().enumerate().map(|(index, name)| (name.as_str(), cluster.http_address(index))).collect();
    let relay = RelayUnderTest::start(&cluster.directory().join("relay"), address, &replicas);
    post(5);
    let waits =
        poll_until_some(|| (relay.replica_statuses()?[3]["lag"]["bodies"].as_u64()? >= 25).then_some(()));
    waits.expect("all bodies wait for the replica that is down");
    cluster.restart(3);
    let all =
        poll_until_some(|| relay.replica_statuses()?.iter().all(|it| it["lag"]["bodies"] == 0).then_some(()));
    all.expect("every replica gets every body");
    let taken = relay.replica_statuses().expect("the request gets a response");
    assert!(taken[3]["sent"].as_u64() >= Some(25), "{taken:?}");
    for index in 0..REPLICAS {
        assert!(
            decoded_point_count(cluster.http_address(index)) >= Some(25),
            "replica {index}: {:?}",
            decoded_point_count(cluster.http_address(index))
        );
    }
}

#[test]
fn a_race_hazard_leads_to_a_plan_even_if_all_replicas_restart_between_the_racing_task_runs() {
    let policy = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/policies/races.toml");
    let more = vec!["--policy".to_owned(), policy.display().to_string()];
    let mut cluster = DevTestCluster::start(&ClusterOptions {
        more,
        no_agents: true,
        speed: Some("5"),
        ..ClusterOptions::default()
    });
    let ready: Value = serde_json::from_str(&cluster.read_text("ready.json")).expect("it is JSON");
    let relay = ready["otlp"].as_str().and_then(|url| url.strip_prefix("http://")?.parse().ok());
    let relay: SocketAddr = relay.expect("it has an address");
    let post = |kind: &str, run: &str| {
        // The event is backdated so that it takes effect immediately.
        let time = jiff::Timestamp::from_millisecond(wall_clock().as_millis().cast_signed() - 9_000);
        let table = json!([{"namespace": "postgres://db", "name": "warehouse.public.stock"}]);
        let sql = json!({"sql": {"query": "DELETE FROM stock; INSERT INTO stock VALUES ('Ada Private')"}});
        let events = json!([{
            "eventTime": time.expect("it is in range").to_string(), "eventType": kind,
            "run": {"runId": run, "facets": {"airflow": {"task": {"pool": "stock_writers"}}}},
            "job": {"namespace": "shop", "name": run, "facets": sql}, "outputs": (kind == "START").then_some(table),
        }]);
        poll_until_some(|| http::post_json(relay, "/api/v1/lineage/batch", events.to_string().as_bytes()))
            .expect("the relay accepts the body");
    };
    post("START", "a");
    cluster.wait_for("the table has series", || {
        String::from_utf8(http::get(cluster.http_address(0), "/v1/series")?)
            .ok()?
            .contains("writers_at_once")
            .then_some(())
    });
    cluster.stop_replicas();
    post("START", "b");
    (0..REPLICAS).for_each(|index| cluster.restart_without_waiting(index));
    cluster.wait_for("a plan is logged", || {
        // A replica that the relay reached too late treats these runs as uncertain until they send another
        // event.
        ["a", "b"].into_iter().for_each(|run| post("RUNNING", run));
        let logged = |line: &str| line.contains("plan_logged") && line.contains("airflow/stock_writers");
        cluster.read_text("successor-r0.jsonl").lines().any(logged).then_some(())
    });
    let holders = Command::new("grep").args(["-rlsF", "Ada Private"]).arg(cluster.directory()).output();
    let holders = String::from_utf8(holders.expect("grep starts").stdout).expect("paths are text");
    assert!(
        holders.lines().all(|path| path.ends_with(".relay")),
        "only the relay's queue holds SQL: {holders}"
    );
}
