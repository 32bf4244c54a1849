//! A cluster whose replicas are set up and started one by one, either by one party or by several parties that
//! follow docs/deploy.md.
//!
//! Invariants: tests wait for conditions, never for a fixed time. After a [`ManualCluster`] is dropped, all
//! its processes have exited.

use std::{
    fs::{self, File, Permissions},
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, ExitStatus, Stdio},
};

use serde_json::Value;
use tempfile::TempDir;

use super::{
    cluster::{EXAMPLE_TARGET_ID, acquire_cluster_permit, free_ports, quorate_command, temp_directory},
    http, poll_until_some,
};
use quorate_api::status::StatusSnapshot;
use quorate_config::{
    GenesisDefaults, PolicyFile,
    bootstrap::{BootstrapConfig, ClusterLayout, ReplicaLocation, create_cluster},
    policy_text, scale_genesis,
};
use quorate_documents::rules::Rules;
use quorate_runtime::{clock::wall_clock, lifecycle::EXIT_WITH_PARENT_ENV};
use quorate_types::{Height, SecretKey};

pub(crate) const REPLICAS: usize = 4;

/// The number of blocks between checkpoints, which yields a checkpoint every one or two seconds.
pub(crate) const CHECKPOINT_INTERVAL: u64 = 8;

/// A cluster whose replicas are started one by one.
pub(crate) struct ManualCluster {
    pub(crate) directory: TempDir,
    pub(crate) layout: ClusterLayout,
    pub(crate) http: Vec<SocketAddr>,
    pub(crate) running: Vec<Option<Child>>,
    _permit: super::cluster::ClusterPermit,
}

impl ManualCluster {
    /// Creates a cluster. `databases` holds each replica's optional database URL, by replica index.
    pub(crate) fn create(databases: &[Option<String>; REPLICAS]) -> Self {
        Self::create_with_rules(Rules::NEWEST, databases)
    }

    /// Creates a cluster that uses the given version of the rules.
    pub(crate) fn create_with_rules(rules: Rules, databases: &[Option<String>; REPLICAS]) -> Self {
        let example = include_str!("../../../examples/policies/airflow.toml");
        let cycle =
            format!("[cycle]\nrules = {}\ncheckpoint_interval = {CHECKPOINT_INTERVAL}\n", rules.number());
        let condition = if rules.has_inactivity_condition() { "inactive =" } else { "absent =" };
        Self::create_with_policies(&(cycle + &example.replace("inactive =", condition)), "20", databases)
    }

    /// Creates a cluster with the given policy file and time speed-up.
    pub(crate) fn create_with_policies(
        policies: &str,
        speed: &str,
        databases: &[Option<String>; REPLICAS],
    ) -> Self {
        let (turn, directory) = (acquire_cluster_permit(), temp_directory());
        let first = free_ports(2 * 4);
        let address = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let indices = databases.iter().zip((first..).step_by(2));
        let replicas: Vec<ReplicaLocation> = indices
            .map(|(database, port)| ReplicaLocation {
                peer: address(port),
                http: address(port + 1),
                database_url_file: database.as_ref().map(|_| PathBuf::from("database.url")),
            })
            .collect();
        let http = replicas.iter().map(|replica| replica.http).collect();
        let bootstrap = BootstrapConfig {
            folder: directory.path().join("cluster"),
            policies: PolicyFile::parse("policy.toml", policies).expect("the policy file is valid"),
            speed: speed.parse().expect("a valid speed"),
            replicas,
            now: wall_clock(),
        };
        let (layout, ..) = create_cluster(&bootstrap).expect("the directory is empty");
        let cluster =
            Self { directory, layout, http, running: (0..REPLICAS).map(|_| None).collect(), _permit: turn };
        for (index, url) in databases.iter().enumerate() {
            if let Some(url) = url {
                cluster.write_database_url(index, url);
            }
        }
        cluster
    }

    /// Creates a cluster as four parties, each in a separate directory. The parties exchange only the draft
    /// of the root and the signed root.
    pub(crate) fn create_by_parties() -> Self {
        let (turn, directory) = (acquire_cluster_permit(), temp_directory());
        let layout = ClusterLayout::new(directory.path().join("cluster"));
        let [draft, root] = ["draft.toml", "root.json"].map(|name| directory.path().join(name));
        let first = free_ports(2 * 4);
        let homes: Vec<PathBuf> = (0..REPLICAS).map(|index| layout.replica_dir(index)).collect();
        let ports = (first..).step_by(2);
        for ((index, home), port) in homes.iter().enumerate().zip(ports.clone()) {
            fs::create_dir_all(home).expect("the directory is writable");
            let [party, operator] = ["p", "o"].map(|name| format!("{name}{index}"));
            let own = [
                ("acme", &*party),
                ("ada=", &format!("{operator}=")),
                ("10.0.0.1:7100", &format!("127.0.0.1:{port}")),
            ];
            guide_commands("1. Keys", &own).iter().for_each(|command| drop(run_in(home, &[&draft], command)));
        }
        fs::write(homes[1].join("policy.toml"), quick_policies()).expect("the directory is writable");
        for command in guide_commands("2. Policies", &[("acme", "p1")]) {
            run_in(&homes[1], &[&draft], &command);
        }
        let output = run_in(&homes[0], &[&draft], "root show draft.toml");
        let fingerprint = output
            .lines()
            .last()
            .and_then(|line| line.split_once(": "))
            .expect("the fingerprint is printed")
            .1;
        for home in &homes[..3] {
            assert_eq!(run_in(home, &[&draft], "root show draft.toml"), output, "all parties see the same");
            for command in guide_commands("3. Root", &[("FINGERPRINT", &fingerprint.replace(' ', ""))]) {
                run_in(home, &[&draft, &root], &command);
            }
        }
        let mut http = Vec::new();
        for (home, port) in homes.iter().zip(ports) {
            let address = SocketAddr::from(([127, 0, 0, 1], port + 1));
            let commands = guide_commands("4. Replicas", &[]);
            run_in(home, &[&draft, &root], &format!("{} --http {address}", commands[0]));
            assert_eq!(commands[1], "run --config replica.toml");
            let config = fs::read_to_string(home.join("replica.toml")).expect("it was written");
            assert!(
                !config.contains("../"),
                "the configuration refers only to the replica's directory: {config}"
            );
            http.push(address);
        }
        Self { directory, layout, http, running: (0..REPLICAS).map(|_| None).collect(), _permit: turn }
    }

    pub(crate) fn write_database_url(&self, index: usize, url: &str) {
        let path = self.layout.replica_dir(index).join("database.url");
        fs::write(&path, url).expect("the directory is writable");
        fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("the test has write access");
    }

    pub(crate) fn start(&mut self, index: usize) {
        self.start_without_waiting(index);
        self.wait_for(&format!("r{index} to answer"), || self.status(index));
    }

    pub(crate) fn start_without_waiting(&mut self, index: usize) {
        let log = |kind: &str| {
            let path = self.log_path(index, kind);
            File::options().create(true).append(true).open(path).expect("the directory is writable")
        };
        let child = quorate_command()
            .args(["-o", "jsonl", "run", "--config"])
            .arg(self.layout.replica_config_path(index))
            .env(EXIT_WITH_PARENT_ENV, "1")
            .stdin(Stdio::piped())
            .stdout(log("jsonl"))
            .stderr(log("log"))
            .spawn()
            .expect("the binary starts");
        self.running[index] = Some(child);
    }

    /// Returns a replica's exit status, or `None` if it has not exited.
    pub(crate) fn exit_status(&mut self, index: usize) -> Option<ExitStatus> {
        self.running[index]
            .as_mut()
            .and_then(|child| child.try_wait().expect("the child process can be awaited"))
    }

    /// Kills a replica with SIGKILL to simulate a machine crash.
    pub(crate) fn kill(&mut self, index: usize) {
        let mut child = self.running[index].take().expect("the replica is running");
        child.kill().expect("the child process can be killed");
        child.wait().expect("the child process can be awaited");
    }

    pub(crate) fn log_path(&self, index: usize, kind: &str) -> PathBuf {
        self.directory.path().join(format!("r{index}.{kind}"))
    }

    pub(crate) fn status(&self, index: usize) -> Option<StatusSnapshot> {
        serde_json::from_slice(&http::get(self.http[index], "/v1/status")?).ok()
    }

    /// Returns a replica's events of the given kind, across all its restarts.
    pub(crate) fn events(&self, index: usize, kind: &str) -> Vec<Value> {
        let text = fs::read_to_string(self.log_path(index, "jsonl")).unwrap_or_default();
        let all = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        all.filter(|event| event["event"] == kind).collect()
    }

    /// Returns the envelope of the newest plan that a replica serves to agents.
    pub(crate) fn newest_plan(&self, index: usize) -> Option<Value> {
        let body = http::get(self.http[index], &format!("/v1/plans?target={EXAMPLE_TARGET_ID}"))?;
        let answer: Value = serde_json::from_slice(&body).ok()?;
        answer["plans"].as_array()?.last().cloned()
    }

    pub(crate) fn journal_segments(&self, index: usize) -> Vec<PathBuf> {
        let entries =
            fs::read_dir(self.layout.replica_dir(index).join("journal")).expect("the replica has run");
        let mut segments: Vec<PathBuf> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
        segments.retain(|path| path.extension().is_some_and(|extension| extension == "journal"));
        segments.sort();
        segments
    }

    pub(crate) fn checkpoint_height(&self, index: usize) -> Option<Height> {
        Some(self.status(index)?.checkpoint?.height)
    }

    /// Waits until a replica has made `count` more checkpoints, and returns the height of its latest
    /// checkpoint.
    pub(crate) fn wait_for_checkpoints(&self, index: usize, count: u64) -> Height {
        let from = self.checkpoint_height(index).map_or(0, Height::number);
        let wanted = Height::new(from + count * CHECKPOINT_INTERVAL);
        self.wait_for(&format!("a checkpoint at {wanted} of r{index}"), || {
            self.checkpoint_height(index).filter(|height| *height >= wanted)
        })
    }

    /// Waits until two replicas have certified the same state at a height greater than `above`.
    pub(crate) fn wait_for_agreement_above(&self, one: usize, other: usize, above: Height) {
        let states = |index| {
            let reported = self.events(index, "checkpoint").into_iter();
            reported
                .filter_map(|reported| {
                    Some((reported["height"].as_u64()?, reported["state"].as_str()?.to_owned()))
                })
                .filter(|(height, _)| *height > above.number())
                .collect::<Vec<_>>()
        };
        self.wait_for(&format!("r{one} and r{other} to certify one state above {above}"), || {
            let theirs = states(other);
            states(one).into_iter().find(|state| theirs.contains(state))
        });
    }

    pub(crate) fn wait_for<T>(&self, what: &str, look: impl FnMut() -> Option<T>) -> T {
        poll_until_some(look).unwrap_or_else(|| {
            let tail = |path: &Path| {
                let text = fs::read_to_string(path).unwrap_or_default();
                text.lines().rev().take(6).collect::<Vec<_>>().join("\n")
            };
            let logs: Vec<String> =
                (0..self.http.len()).map(|index| tail(&self.log_path(index, "log"))).collect();
            let output: Vec<_> = (0..self.http.len()).map(|index| self.status(index)).collect();
            panic!("timed out waiting for {what}:\n{}\n{output:#?}", logs.join("\n"))
        })
    }
}

impl Drop for ManualCluster {
    fn drop(&mut self) {
        for child in self.running.iter_mut().flatten() {
            // Ignore errors: the process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Returns the commands under a heading of docs/deploy.md, with the example names and addresses replaced as
/// given in `own`. API addresses and relays are left out, as in a cluster whose clients use tokens.
pub(crate) fn guide_commands(heading: &str, own: &[(&str, &str)]) -> Vec<String> {
    let without_keys = |command: &String| {
        let end = [" --api ", " --relay "].iter().find_map(|flag| command.find(flag));
        command[..end.unwrap_or(command.len())].replace(" --after root.json --with", " --with")
    };
    whole_guide_commands(heading, own).iter().map(without_keys).collect()
}

/// Returns the commands under a heading of docs/deploy.md, with the replacements in `own`.
pub(crate) fn whole_guide_commands(heading: &str, own: &[(&str, &str)]) -> Vec<String> {
    let page = include_str!("../../../docs/deploy.md");
    let below = page.split(&format!("## {heading}\n")).nth(1).expect("the heading is there");
    let block = below.split("```").find_map(|block| block.strip_prefix("sh\n")).expect("commands follow");
    let typed = own.iter().fold(block.to_owned(), |text, (example, own)| text.replace(example, own));
    typed
        .lines()
        .map(|line| line.strip_prefix("quorate ").expect("each command starts with `quorate`").to_owned())
        .collect()
}

/// Runs a command in a party's directory. The `shared` files are copied in before and copied back afterwards.
/// No other file leaves the directory.
pub(crate) fn run_in(home: &Path, shared: &[&PathBuf], command: &str) -> String {
    run_with_replicas(&[], home, shared, command)
}

/// Runs a command like [`run_in`], with `QUORATE_REPLICAS` set to these replicas.
pub(crate) fn run_with_replicas(
    replicas: &[SocketAddr],
    home: &Path,
    shared: &[&PathBuf],
    command: &str,
) -> String {
    let own = |file: &PathBuf| home.join(file.file_name().expect("it has a name"));
    for file in shared.iter().filter(|file| file.exists()) {
        fs::copy(file, own(file)).expect("the directory is writable");
    }
    let replicas: Vec<String> = replicas.iter().map(|address| format!("http://{address}")).collect();
    let mut program = quorate_command();
    program.current_dir(home).args(command.split(' ')).env("QUORATE_REPLICAS", replicas.join(","));
    let done = program.output().expect("the binary starts");
    // Exit code 3 means that more owners must sign, or that a busy machine ended a drill early.
    let may_exit_with_3 = command.starts_with("root check") || command.starts_with("drill ");
    let is_well = done.status.success() || may_exit_with_3 && done.status.code() == Some(3);
    assert!(is_well, "{command}: {}: {}", done.status, String::from_utf8_lossy(&done.stderr));
    for file in shared.iter().filter(|file| own(file).exists()) {
        fs::copy(own(file), file).expect("the directory is writable");
    }
    String::from_utf8(done.stdout).expect("it is text")
}

/// Returns the example policies sped up 20 times, without owners and agents.
pub(crate) fn quick_policies() -> String {
    let text = include_str!("../../../examples/policies/airflow.toml");
    let file = PolicyFile::parse("policy.toml", text).expect("the example is sound");
    let nobody = SecretKey::from_seed(&[1; 32]).public();
    let agents = file.targets_without_agent().map(|target| (target.clone(), nobody)).collect();
    let completion = GenesisDefaults { agents, owner: Some("nobody".to_owned()), rules: Rules::NEWEST };
    let genesis = file.genesis(&completion).expect("it is complete");
    let text = policy_text(&scale_genesis(&genesis, "20".parse().expect("a valid speed")));
    text.lines()
        .filter(|line| !line.starts_with("agent = ") && !line.starts_with("owner = "))
        .collect::<Vec<_>>()
        .join("\n")
}
