//! Tests everyday use of `quorate dev`: committees of any size, data directories in any state, user-provided
//! databases, and kills at any moment.
//!
//! These tests run real processes. Invariant: only the time of a kill is random. All other waits are for
//! conditions.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Output,
    time::Duration,
};

use crate::harness::{
    cluster::{
        AGENT_PROCESS_NAME, ClusterOptions, DevTestCluster, READY_FILE, acquire_cluster_permit, port_flags,
        quorate_command, spawn_dev, temp_directory,
    },
    poll_until_some,
    processes::{self, Signal},
};
use quorate_config::{ReplicaConfig, ReplicaFlags};
use quorate_dev::postgres::PrivatePostgres;
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::clock::wall_clock;
use quorate_types::{CommitteeSize, Millis, ReplicaIndex, SecretKey};
use sqlx::{Connection as _, PgConnection};

/// A backlog that exceeds the example policy's threshold of 20.
const HIGH_BACKLOG: i64 = 30;

fn to_owned_arguments(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Runs a cluster of the given size through a full control cycle, from the first window to the receipt.
fn assert_full_control_cycle(replicas: usize) {
    let size = CommitteeSize::new(replicas).expect("a valid committee size");
    let mut cluster =
        DevTestCluster::start(&ClusterOptions { replicas: Some(replicas), ..ClusterOptions::default() });
    let engine = cluster.start_engine();
    cluster.wait_for_event("r0", "window_final", |reported| {
        reported["series"] != 0 && reported["reports"] == replicas
    });
    engine.set_backlog(HIGH_BACKLOG);
    let logged = cluster.wait_for_event("r0", "plan_logged", |_| true);
    let signers = logged["signers"].as_array().expect("the signers are listed");
    assert!(signers.len() >= size.quorum(), "{signers:?} of {replicas}");
    cluster.wait_for_event(AGENT_PROCESS_NAME, "applied", |applied| applied["seq"] == logged["cycle"]);
    let last = format!("r{}", replicas - 1);
    cluster.wait_for_event(&last, "receipt_logged", |receipt| {
        receipt["seq"] == logged["cycle"] && receipt["outcome"]["kind"] == "applied"
    });
    drop(engine);
    cluster.shut_down();
    assert_eq!(
        processes::command_lines_mentioning(cluster.directory()),
        Vec::<String>::new(),
        "nothing is left"
    );
}

/// This is the largest committee that `quorate dev` starts. It saturates two CPU cores, so the test only
/// requires it to close windows.
#[test]
fn thirteen_replicas_start_and_agree() {
    let more = to_owned_arguments(&["--no-agents"]);
    // One engine posts to each replica in turn, which on a busy machine takes longer than a short window.
    let speed = Some("4");
    let mut cluster = DevTestCluster::start(&ClusterOptions {
        replicas: Some(13),
        speed,
        more,
        ..ClusterOptions::default()
    });
    let engine = cluster.start_engine();
    cluster.wait_for_event("r12", "window_final", |reported| reported["series"] != 0);
    drop(engine);
    cluster.shut_down();
    assert_eq!(
        processes::command_lines_mentioning(cluster.directory()),
        Vec::<String>::new(),
        "nothing is left"
    );
}

#[test]
fn a_single_replica_completes_a_control_cycle() {
    assert_full_control_cycle(1);
}

/// `status --wait-ready` waits for this window. If it came sooner, a rolling restart could fit between two
/// exports of a slow sender, and no replica would count the events between them.
#[test]
fn a_replica_without_its_telemetry_log_has_no_complete_window_until_slow_senders_have_exported() {
    let window = Millis::new(500);
    let longest_hold = window.times(9);
    let options =
        ClusterOptions { replicas: Some(1), speed: Some("20"), no_agents: true, ..ClusterOptions::default() };
    let mut cluster = DevTestCluster::start(&options);
    cluster.kill(&[0]);
    let killed_at = wall_clock();
    let config = ReplicaFlags { config: Some(cluster.replica_file(0)), ..ReplicaFlags::default() };
    let data_dir = ReplicaConfig::resolve(config).expect("the file is valid").data_dir;
    // It is missing if the replica had not written to it yet.
    drop(fs::remove_dir_all(data_dir.join("telemetry-log")));
    cluster.restart(0);
    let complete = cluster.wait_for("a complete window", || cluster.status(0)?.windows.whole);
    let waited = complete.end_time(window).since(killed_at);
    assert!(waited >= longest_hold, "{waited:?}");
    cluster.shut_down();
}

#[test]
fn seven_replicas_complete_a_control_cycle() {
    assert_full_control_cycle(7);
}

/// A deterministic pseudorandom number generator (SplitMix64).
struct KillDelayRng(u64);

impl KillDelayRng {
    fn next_below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

/// Returns the PID of the directory's private Postgres, read from `postmaster.pid`.
fn postmaster_pid(directory: &Path) -> Option<u32> {
    let text = fs::read_to_string(directory.join("postgres/cluster/postmaster.pid")).ok()?;
    text.lines().next()?.trim().parse().ok()
}

/// The process to kill first: `quorate dev` itself or one of its children.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessToKill {
    /// `quorate dev`, while it starts or creates the cluster.
    Starting,
    Dev,
    Replica,
    Agent,
    Postgres,
}

/// Sends SIGKILL to a process of the cluster, and then to `quorate dev` itself.
fn kill(directory: &Path, dev: &mut std::process::Child, victim: ProcessToKill) {
    let named = |name: &str| {
        let ready: serde_json::Value =
            serde_json::from_slice(&fs::read(directory.join(READY_FILE)).ok()?).ok()?;
        u32::try_from(ready["processes"][name].as_u64()?).ok()
    };
    let pid = match victim {
        ProcessToKill::Starting | ProcessToKill::Dev => None,
        ProcessToKill::Replica => named("r1"),
        ProcessToKill::Agent => named(AGENT_PROCESS_NAME),
        ProcessToKill::Postgres => postmaster_pid(directory),
    };
    if let Some(pid) = pid {
        processes::send_signal(pid, Signal::KILL);
        let reported =
            || fs::read_to_string(directory.join("dev.out")).unwrap_or_default().contains(" exited (");
        assert!(
            poll_until_some(|| reported().then_some(())).is_some(),
            "the exit of {victim:?} was not reported"
        );
        assert!(
            dev.try_wait().expect("the child process can be awaited").is_none(),
            "the other processes keep running without {victim:?}"
        );
    }
    dev.kill().expect("the child process can be killed");
    dev.wait().expect("the child process can be awaited");
}

#[test]
fn a_cluster_keeps_its_identity_across_ten_random_kills() {
    use ProcessToKill::{Agent, Dev, Postgres, Replica, Starting};
    let (turn, directory) = (acquire_cluster_permit(), temp_directory());
    let mut draw = KillDelayRng(7);
    let mut arguments = to_owned_arguments(&["--speed", "20", "--replicas", "4"]);
    arguments.extend(port_flags(4));
    let mut first_root = None;
    let victims = [Starting, Starting, Starting, Starting, Dev, Replica, Starting, Postgres, Agent, Dev];
    for victim in victims {
        let _ = fs::remove_file(directory.path().join(READY_FILE));
        let mut dev = spawn_dev(directory.path(), &arguments);
        if victim != Starting {
            let is_ready = || directory.path().join(READY_FILE).exists().then_some(());
            assert!(poll_until_some(is_ready).is_some(), "{}", read_text(directory.path(), "dev.err"));
        }
        // Kill after a random delay.
        std::thread::sleep(Duration::from_millis(draw.next_below(2_500)));
        let ended = dev.try_wait().expect("the child process can be awaited");
        assert!(ended.is_none(), "{victim:?}: {}", read_text(directory.path(), "dev.err"));
        kill(directory.path(), &mut dev, victim);
        let root = fs::read(directory.path().join("root.json")).ok();
        assert!(first_root.is_none() || first_root == root, "{victim:?}: the root has changed");
        first_root = root;
    }

    let mut cluster = DevTestCluster::start_in(turn, directory, 4, &[]);
    let engine = cluster.start_engine();
    engine.set_backlog(HIGH_BACKLOG);
    let root =
        VerifiedRoot::verify_first(&first_root.expect("the cluster was created")).expect("the root is valid");
    cluster.wait_for_event(AGENT_PROCESS_NAME, "applied", |_| true);
    let before = cluster.status(0).expect("the replica is running");
    assert_eq!(before.cluster, root.committee().cluster());
    processes::send_signal(cluster.dev_pid(), Signal::KILL);
    cluster.wait_for_exit();
    cluster.resume();
    cluster.wait_for("heights to advance at every replica", || {
        let goes_on = |index| {
            let now = cluster.status(index)?;
            (now.height > before.height && now.agreed_time_ms > before.agreed_time_ms).then_some(())
        };
        (0..4).map(goes_on).collect::<Option<Vec<()>>>()
    });
    drop(engine);
    let applied = cluster.events(AGENT_PROCESS_NAME, "applied");
    let distinct: BTreeSet<u64> = applied.iter().filter_map(|reported| reported["seq"].as_u64()).collect();
    assert_eq!(applied.len(), distinct.len(), "a plan was applied twice: {applied:?}");
    cluster.shut_down();
}

#[test]
fn leftover_files_do_not_block_a_later_start() {
    let (turn, directory) = (acquire_cluster_permit(), temp_directory());
    let write = |name: &str, text: &str, mode: u32| {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().expect("the path has a parent directory"))
            .expect("the test has write access");
        fs::write(&path, text).expect("the test has write access");
        fs::set_permissions(&path, Permissions::from_mode(mode)).expect("the test has write access");
    };
    // Simulate a bootstrap that was interrupted after the first key, while writing the second key, and while
    // creating the database.
    let key = SecretKey::from_seed(&[7; 32]);
    write("replicas/r0/replica.key", &"07".repeat(32), 0o600);
    write("owners/owner-0.key.new", "0707", 0o600);
    write("lock", "what a dead process wrote", 0o644);
    fs::create_dir_all(directory.path().join("postgres/cluster.unfinished/base"))
        .expect("the test has write access");
    fs::set_permissions(directory.path().join("postgres"), Permissions::from_mode(0o711))
        .expect("the test has write access");

    let mut arguments = to_owned_arguments(&["--replicas", "1", "--no-agents"]);
    arguments.extend(port_flags(1));
    let mut cluster = DevTestCluster::start_in(turn, directory, 1, &arguments);
    let root =
        VerifiedRoot::verify_first(cluster.read_text("root.json").as_bytes()).expect("the root is valid");
    assert_eq!(root.committee().index_of(&key.public()).map(ReplicaIndex::as_u16), Some(0));

    // Leave stale Postgres lock files whose PID now belongs to another process.
    processes::send_signal(cluster.dev_pid(), Signal::KILL);
    cluster.wait_for_exit();
    let pid_file = cluster.directory().join("postgres/cluster/postmaster.pid");
    cluster.wait_for("Postgres to end", || (!pid_file.exists()).then_some(()));
    for left in ["postgres/cluster/postmaster.pid", "postgres/socket/.s.PGSQL.5432.lock"] {
        let path = cluster.directory().join(left);
        fs::create_dir_all(path.parent().expect("the path has a parent directory"))
            .expect("the test has write access");
        fs::write(&path, format!("{}\n", std::process::id())).expect("the test has write access");
    }
    cluster.resume_with(&to_owned_arguments(&["--no-agents"]));

    // One SIGINT starts a graceful shutdown, which waits for the slowest child. A second one exits
    // immediately.
    let all = cluster.process_ids();
    processes::send_signal(cluster.replica_pid(0), Signal::STOP);
    processes::send_signal(cluster.dev_pid(), Signal::INT);
    cluster.wait_for("the shutdown to start", || {
        cluster.read_text("dev.out").contains("stopping replicas").then_some(())
    });
    processes::send_signal(cluster.dev_pid(), Signal::INT);
    assert_eq!(cluster.wait_for_exit().code(), Some(1));
    assert!(
        cluster.read_text("dev.err").contains("quorate: forced shutdown"),
        "{}",
        cluster.read_text("dev.err")
    );
    cluster.wait_for("all processes to end", || {
        all.iter().all(|pid| !processes::is_running(*pid)).then_some(())
    });
}

fn read_text(directory: &Path, name: &str) -> String {
    fs::read_to_string(directory.join(name)).unwrap_or_default()
}

/// Runs a `quorate dev` that is expected to fail, and returns its exit code and standard error. It does not
/// count towards the limit on concurrent test clusters.
fn run_failing_dev(directory: &Path, arguments: &[String]) -> (Option<i32>, String) {
    let output: Output = quorate_command()
        .args(["dev", "--data-dir"])
        .arg(directory)
        .args(arguments)
        .output()
        .expect("it starts");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// An edit to a file's text. It returns `None` to delete the file.
type FileEdit<'a> = &'a dyn Fn(&str) -> Option<String>;

#[test]
fn a_modified_data_directory_is_rejected_with_a_suggested_fix() {
    let options = ClusterOptions {
        replicas: Some(1),
        more: to_owned_arguments(&["--no-agents"]),
        ..ClusterOptions::default()
    };
    let mut cluster = DevTestCluster::start(&options);
    cluster.shut_down();
    let other_key = format!("{}\n", "09".repeat(32));
    let version = |text: &str| text.replace("\"version\": 2", "\"version\": 1");
    // Move the relay's port too, because it would clash with a port of the second replica.
    let larger = |text: &str| {
        let mut plan: serde_json::Value = serde_json::from_str(text).expect("it is JSON");
        (plan["replicas"], plan["otlp_port"]) = (2.into(), 1024.into());
        plan.to_string()
    };
    let window = |text: &str| text.replace("longest_hold", "series_limit = 9\nlongest_hold");
    let rows: &[(&str, FileEdit<'_>, &str)] = &[
        ("dev.json", &|text| Some(version(text)), "(directory format 1); this is quorate"),
        ("dev.json", &|_| None, "that `quorate dev` did not create (no dev.json)"),
        ("dev.json", &|text| Some(text[..20].to_owned()), "dev.json: damaged: "),
        ("dev.json", &|text| Some(larger(text)), "lists 1 replicas, but dev.json specifies 2"),
        ("root.json", &|_| None, "root.json is missing; restore it from a copy"),
        ("root.json", &|text| Some(text.replacen("payload", "payloads", 1)), "root.json: "),
        (
            "genesis.toml",
            &|text| Some(text.replace("max = 12", "max = 13")),
            "does not match the genesis digest in root.json",
        ),
        ("genesis.toml", &|text| Some(window(text)), "genesis.toml:"),
        (
            "replicas/r0/replica.key",
            &|_| Some(other_key.clone()),
            "a key that belongs to no replica in root.json",
        ),
        ("replicas/r0/replica.key", &|_| None, "replica.key: No such file"),
    ];
    for (name, change, words) in rows {
        let path = cluster.directory().join(name);
        let before = fs::read_to_string(&path).expect("it is there");
        match change(&before) {
            Some(after) => fs::write(&path, after).expect("the test has write access"),
            None => fs::remove_file(&path).expect("the test has write access"),
        }
        let (code, reported) = run_failing_dev(cluster.directory(), &[]);
        let expected = if *words == "genesis.toml:" { 78 } else { 4 };
        assert_eq!(code, Some(expected), "{name}: {reported}");
        assert!(
            reported.starts_with("quorate: ") && reported.contains(words),
            "{name}: {words:?} is not in {reported}"
        );
        fs::write(&path, before).expect("the test has write access");
        if name.ends_with(".key") {
            fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("the test has write access");
        }
    }
    for (more, words) in [
        (["--replicas", "4"], "created with --replicas 1, not 4; omit the flag"),
        (["--speed", "3"], "created with --speed 20, not 3; omit the flag"),
        (["--policy", "my.toml"], "created with --policy the default policies, not "),
    ] {
        let (code, reported) = run_failing_dev(cluster.directory(), &to_owned_arguments(&more));
        assert_eq!((code, reported.contains(words)), (Some(2), true), "{reported}");
    }
    assert_eq!(
        processes::command_lines_mentioning(cluster.directory()),
        Vec::<String>::new(),
        "nothing was started"
    );
    // All files are restored, so the cluster starts again.
    cluster.resume();
    cluster.shut_down();
}

#[test]
fn external_databases_are_created_reused_and_never_shared() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime can be created");
    let server = runtime.block_on(PrivatePostgres::start_temporary()).expect("a private Postgres starts");
    let admin = server.url("postgres");
    runtime.block_on(async {
        let mut admin = PgConnection::connect(&admin).await.expect("the server answers");
        sqlx::raw_sql("CREATE ROLE poor LOGIN").execute(&mut admin).await.expect("it is allowed");
    });
    let template = format!("{}&password=sesame", admin.replace("/postgres?", "/quorate_{replica}?"));
    let more = to_owned_arguments(&["--no-agents", "--database-url", &template]);
    let mut cluster =
        DevTestCluster::start(&ClusterOptions { replicas: Some(2), more, ..ClusterOptions::default() });
    let rows = || {
        runtime.block_on(async {
            let url = server.url("quorate_r1");
            let mut connection = PgConnection::connect(&url).await.expect("the database was made");
            let count = sqlx::query_scalar::<_, i64>("SELECT height FROM applied_height");
            count.fetch_optional(&mut connection).await.ok().flatten().unwrap_or_default()
        })
    };
    let before =
        cluster.wait_for("blocks in the second replica's database", || Some(rows()).filter(|rows| *rows > 0));
    cluster.shut_down();
    assert!(!cluster.directory().join("postgres").exists(), "no private server was made");

    cluster.resume();
    cluster.wait_for("more blocks after a start without the flag", || (rows() > before).then_some(()));
    cluster.shut_down();
    let kept = cluster.directory().join("replicas/r1/database.url");
    let mode = kept.metadata().expect("it is kept").permissions().mode() & 0o777;
    assert_eq!(mode, 0o600, "the URL holds a password");
    let shown = [
        "dev.out",
        "dev.err",
        "dev.json",
        READY_FILE,
        "events.jsonl",
        "logs/r0.log",
        "replicas/r0/replica.toml",
    ];
    for name in shown {
        assert!(!cluster.read_text(name).contains("sesame"), "{name} holds the password");
    }

    assert_unusable_database_urls_are_rejected(&template);
    runtime.block_on(server.stop()).expect("it stops");
}

/// `template` is the URL template of databases that already belong to another cluster.
fn assert_unusable_database_urls_are_rejected(template: &str) {
    let other = temp_directory();
    let poor = template.replace("user=quorate", "user=poor").replace("quorate_{", "poor_{");
    let nobody = template.replace("user=quorate", "user=ghost");
    let rows: [(&str, i32, &str); 8] = [
        (template, 1, "/quorate_r0: belongs to replica r0 of cluster "),
        (
            &poor,
            1,
            "/poor_r0: there is no such database, and it cannot be created: permission denied to create database; create it yourself: createdb --template=template0 --encoding=UTF8 poor_r0",
        ),
        (
            &nobody,
            1,
            "Postgres refused the connection: role \"ghost\" does not exist; correct --database-url",
        ),
        (
            "postgres://me:sesame@127.0.0.1:1/q_{replica}",
            1,
            "postgres://me@127.0.0.1:1/q_r0: cannot connect to Postgres: ",
        ),
        ("postgres://me:sesame@127.0.0.1/quorate", 2, "must contain {replica}"),
        ("postgres://me:sesame@{replica}", 2, "must include a database name"),
        ("postgres://me:sesame@host:port/{replica}", 2, "is malformed"),
        ("mysql://me:sesame@host/{replica}", 2, "must start with postgres://"),
    ];
    let ports = port_flags(2);
    for (url, expected, words) in rows {
        let mut arguments = to_owned_arguments(&["--replicas", "2"]);
        arguments.extend(ports.clone());
        let (code, reported) = run_failing_dev(
            other.path(),
            &[arguments, to_owned_arguments(&["--database-url", url])].concat(),
        );
        assert_eq!(code, Some(expected), "{reported}");
        assert!(reported.contains(words) && !reported.contains("sesame"), "{words:?} is not in {reported}");
    }
}
