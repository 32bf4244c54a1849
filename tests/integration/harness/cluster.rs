//! A cluster of four replicas run by `quorate dev`, with a dedicated directory and ports.
//!
//! At most three clusters run at once, because more would only compete for CPU. Invariant: after a
//! [`DevTestCluster`] is dropped, all its processes have exited.

use std::{
    fs::{self, File, Permissions},
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{
        Condvar, Mutex, OnceLock, PoisonError,
        atomic::{AtomicU16, Ordering},
    },
};

use base64::Engine as _;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use super::{
    http, poll_until_some,
    processes::{self, Signal},
    telemetry,
};
use quorate_api::status::StatusSnapshot;
use quorate_config::bootstrap::ClusterLayout;
use quorate_runtime::{clock::wall_clock, lifecycle::EXIT_WITH_PARENT_ENV};
use quorate_types::Digest;

/// The default number of replicas, which tolerates one fault.
pub(crate) const REPLICAS: usize = 4;

/// The pool that the example policy watches and acts on.
pub(crate) const EXAMPLE_TARGET_ID: &str = "airflow/extract_pool";

/// The process name of the agent for [`EXAMPLE_TARGET_ID`].
pub(crate) const AGENT_PROCESS_NAME: &str = "agent-airflow_extract_pool";

/// The factor by which time is sped up in a test cluster: a 10 s window takes 0.5 s. With shorter windows,
/// results would depend on machine speed.
const CLOCK_SPEEDUP: &str = "20";

/// The number of test clusters that may still start before the limit on concurrent clusters is reached.
static FREE_PERMITS: Mutex<usize> = Mutex::new(3);
static PERMIT_RELEASED: Condvar = Condvar::new();

/// The range in which to search for free ports. It is below the system's ephemeral port range.
const TEST_PORT_RANGE: std::ops::Range<u16> = 12_000..32_000;

/// Non-default settings for starting a cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterOptions {
    /// The number of replicas. Defaults to [`REPLICAS`].
    pub(crate) replicas: Option<usize>,
    /// Text replacements to apply to the example policy, as `(from, to)` pairs.
    pub(crate) policy: Vec<(&'static str, &'static str)>,
    /// The URL to which all processes post traces.
    pub(crate) otlp_traces: Option<String>,
    /// The time speed-up factor. Defaults to [`CLOCK_SPEEDUP`].
    pub(crate) speed: Option<&'static str>,
    /// Whether the test starts the target's agent itself.
    pub(crate) no_agents: bool,
    /// Additional environment variables for all processes, until the first restart.
    pub(crate) environment: Vec<(&'static str, String)>,
    /// Additional flags for `quorate dev`.
    pub(crate) more: Vec<String>,
}

/// Returns a command that runs this build's `quorate` binary.
pub(crate) fn quorate_command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.stdin(Stdio::null());
    command
}

/// Creates a temporary directory that a private Postgres can access. The server runs as another user when
/// tests run as root.
pub(crate) fn temp_directory() -> TempDir {
    let directory = tempfile::Builder::new().prefix("quorate-faults-").tempdir_in("/var/tmp");
    let directory = directory.expect("a directory can be created in /var/tmp");
    fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).expect("the test has write access");
    directory
}

/// A permit to run one cluster. Dropping it lets the next cluster start.
#[derive(Debug)]
pub(crate) struct ClusterPermit(());

/// Waits until another cluster may start.
pub(crate) fn acquire_cluster_permit() -> ClusterPermit {
    let free = FREE_PERMITS.lock().unwrap_or_else(PoisonError::into_inner);
    *PERMIT_RELEASED.wait_while(free, |free| *free == 0).unwrap_or_else(PoisonError::into_inner) -= 1;
    ClusterPermit(())
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        *FREE_PERMITS.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        PERMIT_RELEASED.notify_one();
    }
}

/// Finds `count` consecutive free ports and returns the first.
pub(crate) fn free_ports(count: u16) -> u16 {
    static NEXT_PORT_OFFSET: AtomicU16 = AtomicU16::new(0);
    // Pick the starting point once per test binary. If each test read the clock, two tests could get the same
    // ports.
    static START_OFFSET: OnceLock<u16> = OnceLock::new();
    let begin = *START_OFFSET.get_or_init(|| {
        let spread = (u64::from(std::process::id()) * 64 + wall_clock().as_millis()) % 16_000;
        u16::try_from(spread).expect("it is below 16,000")
    });
    // The probe must not listen. A child process that another test is starting would keep a copy of it open
    // for a moment, and block the port.
    let is_free = |port| {
        let probe = TcpSocket::new_v4().expect("a socket can be created");
        probe.set_reuseaddr(true).and_then(|()| probe.bind((Ipv4Addr::LOCALHOST, port).into())).is_ok()
    };
    for _ in 0..500 {
        let offset = (begin + NEXT_PORT_OFFSET.fetch_add(count, Ordering::Relaxed))
            % (TEST_PORT_RANGE.end - TEST_PORT_RANGE.start);
        let first = TEST_PORT_RANGE.start + offset;
        if first + count <= TEST_PORT_RANGE.end && (first..first + count).all(is_free) {
            return first;
        }
    }
    panic!("no {count} free ports in a row");
}

/// Returns flags that select free ports: two for each replica and one for the relay.
pub(crate) fn port_flags(replicas: usize) -> [String; 4] {
    let count = u16::try_from(2 * replicas + 1).expect("clusters are small");
    let base_port = free_ports(count);
    let otlp_port = base_port + count - 1;
    ["--base-port".to_owned(), base_port.to_string(), "--otlp-port".to_owned(), otlp_port.to_string()]
}

/// A cluster running under `quorate dev`.
#[derive(Debug)]
pub(crate) struct DevTestCluster {
    directory: Option<TempDir>,
    replicas: usize,
    dev: Child,
    ready: Value,
    /// The processes that replace killed replicas, each with its replica index.
    replacements: Vec<(usize, Child)>,
    _permit: ClusterPermit,
}

impl DevTestCluster {
    /// Creates a cluster and waits until all its processes are running.
    pub(crate) fn start(options: &ClusterOptions) -> Self {
        let (turn, directory) = (acquire_cluster_permit(), temp_directory());
        let replicas = options.replicas.unwrap_or(REPLICAS);
        let speed = options.speed.unwrap_or(CLOCK_SPEEDUP);
        let mut arguments: Vec<String> = ["--speed", speed, "--replicas"].map(str::to_owned).to_vec();
        arguments.push(replicas.to_string());
        arguments.extend(port_flags(replicas));
        if !options.policy.is_empty() {
            arguments
                .extend(["--policy".to_owned(), write_example_policy(directory.path(), &options.policy)]);
        }
        if let Some(url) = &options.otlp_traces {
            arguments.extend(["--otlp-traces".to_owned(), url.clone()]);
        }
        if options.no_agents {
            arguments.push("--no-agents".to_owned());
        }
        arguments.extend(options.more.iter().cloned());
        let (dev, ready) = start_dev(directory.path(), &arguments, &options.environment);
        Self { directory: Some(directory), replicas, dev, ready, replacements: Vec::new(), _permit: turn }
    }

    /// Starts the cluster in a directory, creating it if needed, and waits until all its processes are
    /// running.
    pub(crate) fn start_in(
        turn: ClusterPermit,
        directory: TempDir,
        replicas: usize,
        arguments: &[String],
    ) -> Self {
        let (dev, ready) = start_dev(directory.path(), arguments, &[]);
        Self { directory: Some(directory), replicas, dev, ready, replacements: Vec::new(), _permit: turn }
    }

    /// Shuts the cluster down gracefully.
    pub(crate) fn shut_down(&mut self) {
        processes::send_signal(self.dev_pid(), Signal::INT);
        assert_eq!(self.wait_for_exit().code(), Some(0), "{}", self.read_text("dev.err"));
    }

    /// Reads a file in the cluster's directory.
    pub(crate) fn read_text(&self, name: &str) -> String {
        fs::read_to_string(self.directory().join(name)).unwrap_or_default()
    }

    /// Restarts the cluster's `quorate dev` after it has exited.
    pub(crate) fn resume(&mut self) {
        self.resume_with(&[]);
    }

    /// Restarts the cluster's `quorate dev` with additional flags.
    pub(crate) fn resume_with(&mut self, arguments: &[String]) {
        let (dev, ready) = start_dev(self.directory(), arguments, &[]);
        (self.dev, self.ready) = (dev, ready);
    }

    /// Returns the cluster's data directory.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.as_ref().expect("it is there until the cluster is dropped").path()
    }

    /// Returns the path of a replica's configuration file.
    pub(crate) fn replica_file(&self, index: usize) -> PathBuf {
        ClusterLayout::new(self.directory().to_owned()).replica_config_path(index)
    }

    /// Returns the PID of `quorate dev`.
    pub(crate) fn dev_pid(&self) -> u32 {
        self.dev.id()
    }

    /// Returns the PIDs of `quorate dev` and of every process that it listed in `ready.json` after starting
    /// the cluster.
    pub(crate) fn process_ids(&self) -> Vec<u32> {
        let reported = self.ready["processes"].as_object().expect("the ready file lists processes by name");
        let reported = reported.values().filter_map(|pid| u32::try_from(pid.as_u64()?).ok());
        reported.chain([self.dev.id()]).collect()
    }

    /// Waits for `quorate dev` to exit.
    pub(crate) fn wait_for_exit(&mut self) -> ExitStatus {
        let status = poll_until_some(|| self.dev.try_wait().expect("the child process can be awaited"));
        self.unwrap_or_report_timeout(status, "`quorate dev` to end")
    }

    /// Polls `look` until it returns a value. Panics on timeout.
    pub(crate) fn wait_for<T>(&self, what: &str, look: impl FnMut() -> Option<T>) -> T {
        self.unwrap_or_report_timeout(poll_until_some(look), what)
    }

    fn unwrap_or_report_timeout<T>(&self, found: Option<T>, what: &str) -> T {
        found.unwrap_or_else(|| {
            let events = fs::read_to_string(self.directory().join("events.jsonl")).unwrap_or_default();
            let newest: Vec<&str> = events.lines().rev().take(12).collect();
            panic!(
                "timed out waiting for {what}; see {}; newest events:\n{}",
                self.directory().display(),
                newest.join("\n")
            )
        })
    }

    /// Kills replicas with SIGKILL to simulate a machine crash.
    pub(crate) fn kill(&mut self, indices: &[usize]) {
        let pids: Vec<u32> = indices.iter().map(|index| self.replica_pid(*index)).collect();
        for pid in &pids {
            processes::send_signal(*pid, Signal::KILL);
        }
        self.replacements.retain_mut(|(index, child)| {
            let killed = indices.contains(index);
            if killed {
                child.wait().expect("the child process can be awaited");
            }
            !killed
        });
        self.wait_for("killed replicas to end", || {
            pids.iter().all(|pid| !processes::is_running(*pid)).then_some(())
        });
    }

    /// Returns the PID of a replica.
    pub(crate) fn replica_pid(&self, index: usize) -> u32 {
        let successor = self.replacements.iter().find(|(other, _)| *other == index);
        successor.map_or_else(
            || {
                let pid = self.ready["processes"][format!("r{index}")].as_u64();
                pid.and_then(|pid| u32::try_from(pid).ok()).expect("each replica has a process")
            },
            |(_, child)| child.id(),
        )
    }

    /// Starts a killed replica again with `quorate run`, as an operator would.
    pub(crate) fn restart(&mut self, index: usize) {
        self.restart_without_waiting(index);
        self.wait_for("a restarted replica to answer", || self.status(index));
    }

    /// Restarts a killed replica without waiting for it to respond.
    pub(crate) fn restart_without_waiting(&mut self, index: usize) {
        let mut command = quorate_command();
        command.args(["-o", "jsonl", "run", "--config"]).arg(self.replica_file(index));
        self.replace_replica(index, command);
    }

    /// Starts `command` as the replacement for a killed replica.
    pub(crate) fn replace_replica(&mut self, index: usize, mut command: Command) {
        let log = |kind: &str| {
            let path = self.directory().join(format!("successor-r{index}.{kind}"));
            File::options().create(true).append(true).open(path).expect("the directory is writable")
        };
        command.env(EXIT_WITH_PARENT_ENV, "1").stdin(Stdio::piped()).stdout(log("jsonl")).stderr(log("log"));
        let child = command.spawn().expect("the program starts");
        self.replacements.push((index, child));
    }

    /// Waits for a replica's replacement process to exit by itself.
    pub(crate) fn wait_for_replacement_exit(&mut self, index: usize) -> ExitStatus {
        let at = self
            .replacements
            .iter()
            .position(|(other, _)| *other == index)
            .expect("the replica has a replacement process");
        let (_, mut child) = self.replacements.remove(at);
        let status = poll_until_some(|| child.try_wait().expect("the child process can be awaited"));
        self.unwrap_or_report_timeout(status, "a replacement process to exit")
    }

    /// Stops all replicas gracefully, so that their journals can be read.
    pub(crate) fn stop_replicas(&mut self) {
        let pids: Vec<u32> = (0..self.replicas).map(|index| self.replica_pid(index)).collect();
        for pid in &pids {
            processes::send_signal(*pid, Signal::TERM);
        }
        for (_, mut child) in self.replacements.drain(..) {
            child.wait().expect("the child process can be awaited");
        }
        self.wait_for("replicas to end", || {
            pids.iter().all(|pid| !processes::is_running(*pid)).then_some(())
        });
    }

    /// Returns the address of a replica's API and ingest endpoint, which is its second port.
    pub(crate) fn http_address(&self, index: usize) -> SocketAddr {
        let named = self.ready["replicas"][index].as_str().and_then(|url| url.strip_prefix("http://"));
        named.and_then(|address| address.parse().ok()).expect("each replica has an address")
    }

    /// Returns a command that queries all replicas and prints JSON. If an operator index is given, the
    /// command signs with that operator's key.
    pub(crate) fn command(&self, operator: Option<usize>, words: &[&str]) -> Command {
        let (layout, mut command) = (ClusterLayout::new(self.directory().to_owned()), quorate_command());
        command
            .current_dir(self.directory())
            .args(["-o", "jsonl"])
            .args(words)
            .arg("--root")
            .arg(layout.root_path());
        if let Some(operator) = operator {
            command.arg("--operator-key").arg(layout.operator_key_path(operator));
        }
        for index in 0..self.replicas {
            command.args(["--replica", &format!("http://{}", self.http_address(index))]);
        }
        command
    }

    /// Starts a mock engine that posts telemetry to all replicas.
    pub(crate) fn start_engine(&self) -> telemetry::MockTelemetryEngine {
        telemetry::MockTelemetryEngine::start(
            (0..self.replicas).map(|index| self.http_address(index)).collect(),
        )
    }

    /// Returns a replica's status, or `None` if it does not respond.
    pub(crate) fn status(&self, index: usize) -> Option<StatusSnapshot> {
        serde_json::from_slice(&http::get(self.http_address(index), "/v1/status")?).ok()
    }

    /// Returns whether a replica's ingest endpoint accepts a sample with the current time.
    pub(crate) fn accepts_telemetry(&self, index: usize) -> bool {
        let sample = serde_json::json!({"name": "probe", "at_ms": wall_clock(), "value": 1, "kind": "gauge"});
        let body = serde_json::json!({"source": "probe", "samples": [sample]}).to_string();
        http::post_json(self.http_address(index), "/v1/samples", body.as_bytes()).is_some()
    }

    /// Returns the sequence numbers and digests of the target's logged plans, as served by a replica.
    pub(crate) fn fetch_plan_digests(&self, index: usize) -> Option<Vec<(u64, Digest)>> {
        let body = http::get(self.http_address(index), &format!("/v1/plans?target={EXAMPLE_TARGET_ID}"))?;
        let answer: Value = serde_json::from_slice(&body).ok()?;
        let plans = answer["plans"].as_array()?.iter();
        plans
            .map(|envelope| {
                let payload = base64::engine::general_purpose::STANDARD;
                let bytes = payload.decode(envelope["payload"].as_str()?).ok()?;
                let plan: Value = serde_json::from_slice(&bytes).ok()?;
                Some((plan["seq"].as_u64()?, Digest::of(&bytes)))
            })
            .collect()
    }

    /// Returns all events of type `event` that a process sent to `quorate dev`, oldest first.
    pub(crate) fn events(&self, process: &str, event: &str) -> Vec<Value> {
        let text = fs::read_to_string(self.directory().join("events.jsonl")).unwrap_or_default();
        // The last line may be half written.
        let all = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        all.filter(|line| line["process"] == process && line["event"] == event).collect()
    }

    /// Waits for a process's first event of type `event` that matches the predicate.
    pub(crate) fn wait_for_event(&self, process: &str, event: &str, is_it: impl Fn(&Value) -> bool) -> Value {
        self.wait_for(&format!("{event} of {process}"), || {
            self.events(process, event).into_iter().find(|reported| is_it(reported))
        })
    }
}

impl Drop for DevTestCluster {
    fn drop(&mut self) {
        drop(self.dev.stdin.take());
        for (_, child) in &mut self.replacements {
            // Ignore errors: the process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
        if poll_until_some(|| self.dev.try_wait().ok().flatten()).is_none() {
            let _ = self.dev.kill();
            let _ = self.dev.wait();
        }
        for pid in self.process_ids() {
            processes::send_signal(pid, Signal::KILL);
        }
        if std::thread::panicking()
            && let Some(directory) = self.directory.take()
        {
            // Keep the logs, journals and events for debugging the failure.
            let _kept = directory.keep();
        }
    }
}

/// Writes the example policy with the given replacements and returns its path.
fn write_example_policy(directory: &Path, changes: &[(&str, &str)]) -> String {
    let example = include_str!("../../../examples/policies/airflow.toml");
    let text = changes.iter().fold(example.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "the example policy must contain {from:?}");
        text.replace(from, to)
    });
    let path = directory.join("policy.toml");
    fs::write(&path, text).expect("the directory is writable");
    path.display().to_string()
}

/// Starts `quorate dev` and waits until it writes `ready.json`, which shows that all of the cluster's
/// processes are running.
fn start_dev(directory: &Path, arguments: &[String], environment: &[(&str, String)]) -> (Child, Value) {
    let ready_file = directory.join(READY_FILE);
    // Remove any ready file left by an earlier start, which would be mistaken for the new one.
    let _ = fs::remove_file(&ready_file);
    let mut dev = spawn_dev_with_environment(directory, arguments, environment);
    let ready = poll_until_some(|| match dev.try_wait().expect("the child process can be awaited") {
        Some(status) => Some(Err(status)),
        None => fs::read(&ready_file).ok().map(Ok),
    });
    match ready {
        Some(Ok(text)) => (dev, serde_json::from_slice(&text).expect("the ready file is JSON")),
        Some(Err(_)) | None => {
            drop(dev.stdin.take());
            let _ = dev.wait();
            panic!(
                "the cluster failed to start: {}",
                fs::read_to_string(directory.join("dev.err")).unwrap_or_default()
            )
        }
    }
}

/// The file that appears in a cluster's directory once all its processes are running.
pub(crate) const READY_FILE: &str = "ready.json";

/// Starts `quorate dev` without waiting for anything.
pub(crate) fn spawn_dev(directory: &Path, arguments: &[String]) -> Child {
    spawn_dev_with_environment(directory, arguments, &[])
}

fn spawn_dev_with_environment(
    directory: &Path,
    arguments: &[String],
    environment: &[(&str, String)],
) -> Child {
    let log = |name: &str| File::create(directory.join(name)).expect("the directory is writable");
    quorate_command()
        .args(["dev", "--data-dir"])
        .arg(directory)
        .arg("--ready-file")
        .arg(directory.join(READY_FILE))
        .args(arguments)
        .envs(environment.iter().cloned())
        .env(EXIT_WITH_PARENT_ENV, "1")
        .stdin(Stdio::piped())
        .stdout(log("dev.out"))
        .stderr(log("dev.err"))
        .spawn()
        .expect("the binary starts")
}
