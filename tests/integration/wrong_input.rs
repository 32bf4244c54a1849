//! Tests typical user mistakes. Each row has a command line or file with one mistake, the expected exit code,
//! and parts of the error message. Those parts state what is wrong, where, and usually how to fix it.
//!
//! Mistakes that need a running cluster are covered by the cluster tests. A full disk under the relay or
//! Postgres is covered by their tests. Invariant: every row checks the message, and none leaves a process
//! running.

use rustix::{fs::Mode, process::geteuid};
use std::{
    fs,
    net::TcpListener,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::harness::cluster::free_ports;

/// The user ID of `nobody`, which owns no files.
const UNPRIVILEGED_UID: u32 = 65_534;

/// Runs the command line in a directory, and returns its exit code and standard error.
fn run_for_stderr(directory: &Path, line: &str) -> (Option<i32>, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(line.split_whitespace())
        .current_dir(directory)
        .stdin(Stdio::null())
        .output()
        .expect("the binary starts");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Runs each row's command line, and asserts its exit code and that its message contains all the given parts.
fn assert_errors(directory: &Path, rows: &[(&str, i32, &[&str])]) {
    let mut wrong = Vec::new();
    for (line, code, words) in rows {
        let (got, message) = run_for_stderr(directory, line);
        if got != Some(*code) || words.iter().any(|part| !message.contains(part)) {
            wrong.push(format!("{line}: {got:?}: {message}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn flag_errors_show_the_closest_match_or_the_valid_range() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    assert_errors(
        directory.path(),
        &[
            ("dev --replicas 14", 2, &["--replicas", "14 is not in 1..=13"]),
            ("dev --replicas 0", 2, &["0 is not in 1..=13"]),
            ("dev --replica 3", 2, &["'--replica'", "a similar argument exists: '--replicas'"]),
            ("dev --base-port 0", 2, &["--base-port", "0 is not in 1..=65535"]),
            ("dev --data-dir x --base-port 65535", 2, &["need 8 consecutive ports", "choose at most 65528"]),
            (
                "dev --data-dir x --base-port 7100 --otlp-port 7101",
                2,
                &["--otlp-port 7101", "use ports 7100 to 7107; choose a port outside"],
            ),
            ("init --dir i", 2, &["were not provided", "--policy <FILE>"]),
            ("init --dir i --policy p --replica 1=2 --replicas 4", 2, &["--replica"]),
            ("run --lisen x", 2, &["a similar argument exists: '--listen'"]),
            ("plans --limit 0", 2, &["--limit", "0 is not in 1..=65535"]),
            ("status --replica ftp://x", 2, &["\"ftp://x\" is not an http:// or https:// address"]),
            ("replay-otlp r --to x", 2, &["--to", "such as http://127.0.0.1:4318"]),
            ("replay-otlp r --to http://h:1 --speed 0", 2, &["a speed is a number from 0.01 to 10000"]),
            ("replay-otlp r --to h:1", 2, &["--to", "such as http://127.0.0.1:4318"]),
            ("relay", 2, &["were not provided", "--to <[NAME=]URL>"]),
            ("relay --to nowhere", 2, &["--to", "such as http://127.0.0.1:4318"]),
            ("relay --to http://h:1 --queue-byte 1", 2, &["a similar argument exists: '--queue-bytes'"]),
            (
                "relay --to http://h:1 --listen 0.0.0.0:1",
                78,
                &["can be reached from other machines", "--tokens"],
            ),
            (
                "token create --tokens t --name a --scope all",
                2,
                &["possible values: ingest, agent, operator"],
            ),
            (
                "token list --tokens t",
                78,
                &["there is no token file t", "create it with `quorate token create`"],
            ),
            ("stop --operator-key k", 2, &["were not provided", "<--target <NAME>|--all>"]),
            ("stop --all --target x --operator-key k --replica http://h:1", 2, &["cannot be used with"]),
            (
                "resume --target x --operator-key k --replica http://h:1",
                4,
                &["the secret in k", "No such file"],
            ),
            ("agent", 2, &["Usage: quorate agent", "enroll"]),
            ("agent keygen", 2, &["were not provided", "--out <FILE>"]),
            ("agent run --target x", 2, &["were not provided", "--root <FILE>", "--actuator <KIND>"]),
            ("agnt", 2, &["similar subcommand", "'agent'"]),
        ],
    );
    assert!(
        fs::read_dir(directory.path())
            .expect("it is there")
            .all(|entry| { entry.is_ok_and(|entry| entry.file_name() == "x") })
    );
}

#[test]
fn recording_errors_show_the_file_line_column_and_allowed_values() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let write = |name: &str, text: &str| {
        fs::write(directory.path().join(name), text).expect("the test owns this file or process");
    };
    write("right.csv", "timestamp,value\n2026-12-01 14:30:00,1\n");
    write("header.csv", "time;cpu;memory\n1;2;3\n");
    write("value.csv", "timestamp,value\n2026-12-01 14:30:00,1\n2026-12-01 14:35:00,high\n");
    write("time.csv", "timestamp,value\n04/05/2026,1\n");
    assert_errors(
        directory.path(),
        &[
            ("analyze --in right.csv", 2, &["were not provided", "--out <FILE.csv>"]),
            (
                "analyze --in right.csv --out o --detector novlty",
                2,
                &["possible values: novelty, outlier, level-shift", "a similar value exists: 'novelty'"],
            ),
            ("analyze --in right.csv --out o --detector limit", 2, &["--limit <VALUE>"]),
            ("analyze --in right.csv --out o --detector limit --limit x", 2, &["such as 0.5 or 2e9"]),
            (
                "analyze --in right.csv --out o --detector burn-rate --objective 1",
                2,
                &["--objective 1", "greater than 0 and less than 1"],
            ),
            ("analyze --in none.csv --out o", 1, &["cannot read none.csv", "No such file"]),
            (
                "analyze --in header.csv --out o",
                1,
                &["header.csv", "line 1: the columns are time, cpu, memory", "`value`"],
            ),
            ("analyze --in value.csv --out o", 1, &["value.csv", "line 3, column value: \"high\"", "12.5"]),
            (
                "analyze --in time.csv --out o",
                1,
                &["time.csv", "line 2, column timestamp: \"04/05/2026\"", "2026-05-04 or 2026-04-05"],
            ),
            ("analyze --in right.csv --out no/o", 1, &["cannot write no/o", "No such file"]),
        ],
    );
    assert!(!directory.path().join("o").exists(), "nothing is written when anything is wrong");
}

#[test]
fn configuration_errors_show_the_file_line_and_column() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let write = |name: &str, text: &str| {
        fs::write(directory.path().join(name), text).expect("the test owns this file or process");
    };
    write("replica.toml", "data_dir = \"a\"\npeer = []\n");
    write("policy.toml", "[cycle]\nwindow = \"10\"\n");
    write("twice.toml", "[cycle]\nwindow = \"10s\"\nwindow = \"10s\"\n");
    assert_errors(
        directory.path(),
        &[
            ("config check replica.toml", 78, &["replica.toml:2:1: `peer` is not known", "mean `peers`?"]),
            ("run --config replica.toml", 78, &["replica.toml:2:1: `peer` is not known", "mean `peers`?"]),
            ("config check policy.toml", 78, &["policy.toml:2:10: ", "a duration with a unit"]),
            ("config check twice.toml", 78, &["twice.toml:3:1: duplicate key"]),
            ("init --dir i --policy policy.toml", 78, &["policy.toml:2:10: "]),
            ("init --dir i --policy none.toml", 78, &["none.toml: cannot be read: No such file"]),
            ("config check .", 78, &[".: cannot be read: Is a directory"]),
            ("run", 78, &["peers is not set: set --peers, QUORATE_PEERS, or peers in the replica file"]),
        ],
    );
}

#[test]
fn errors_for_broken_documents_and_recordings_name_the_input() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let path = |name: &str| directory.path().join(name);
    let recording = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/airflow-incident.otlp.gz");
    let recording = fs::read(recording).expect("it is there");
    fs::write(path("cut.gz"), &recording[..3_000]).expect("the test owns this file or process");
    fs::write(path("empty"), "").expect("the test owns this file or process");
    fs::write(path("object"), "{}").expect("the test owns this file or process");
    fs::write(path("zeros"), [0; 300_000]).expect("the test owns this file or process");
    fs::create_dir(path("directory")).expect("the test owns this file or process");
    fs::write(path("directory/index.jsonl"), "\n{\"n\":1,\n").expect("the test owns this file or process");
    assert_errors(
        directory.path(),
        &[
            ("verify --root none --plan none", 1, &["cannot read none: No such file"]),
            ("verify --root . --plan object", 1, &["cannot read .: Is a directory"]),
            ("verify --root empty --plan empty", 4, &["root: the envelope is malformed: EOF"]),
            ("verify --root object --plan object", 4, &["root: ", "missing field `payload`"]),
            ("verify --root zeros --plan object", 4, &["root: "]),
            ("inspect-otlp none", 1, &["cannot read none: No such file"]),
            ("inspect-otlp empty", 1, &["empty: the file is empty"]),
            ("inspect-otlp cut.gz", 1, &["cut.gz: request 29: "]),
            ("inspect-otlp directory", 1, &["index.jsonl: line 2: EOF"]),
            ("inspect-otlp zeros", 1, &["zeros: it is neither a packed recording nor a directory"]),
            ("replay-otlp cut.gz --to http://127.0.0.1:1", 1, &["cut.gz: request 29: "]),
        ],
    );
}

fn print_skip_reason(why: &str) {
    eprintln!("skipped: {why}");
}

/// Runs the command line as an unprivileged user. Returns `None` if that is not possible on this machine.
fn run_unprivileged(directory: &Path, line: &str) -> Option<(Option<i32>, String)> {
    if !geteuid().is_root() {
        print_skip_reason("only root can become another user");
        return None;
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(line.split_whitespace()).current_dir(directory).stdin(Stdio::null()).uid(UNPRIVILEGED_UID);
    match command.output() {
        Ok(output) => Some((output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())),
        Err(error) => {
            print_skip_reason(&format!(
                "another user cannot run the program from its current location: {error}"
            ));
            None
        }
    }
}

fn set_mode(path: &Path, mode: u32) {
    rustix::fs::chmod(path, Mode::from_raw_mode(mode)).expect("the test owns this file or process");
}

/// Creates a cluster of one replica with short windows. Returns its replica file and the address of its API.
fn create_single_replica_cluster(directory: &Path) -> (PathBuf, String) {
    let port = free_ports(2);
    let [peer, http] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    let policy = "[cycle]\nwindow = \"1s\"\n\n[[target]]\nid = \"pool\"\n\
        pool = { initial = 3, min = 2, max = 12, max_step = 3 }\ncooldown = \"2m\"\nplans_per_hour = 6\n";
    fs::write(directory.join("policy.toml"), policy).expect("the test owns this file or process");
    let line = format!("init --dir cluster --policy policy.toml --replica {peer}={http}");
    let (code, message) = run_for_stderr(directory, &line);
    assert_eq!(code, Some(0), "{message}");
    (directory.join("cluster/replicas/r0/replica.toml"), http)
}

#[test]
fn errors_name_the_file_that_has_the_wrong_permissions() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let (file, _) = create_single_replica_cluster(directory.path());
    let key = file.with_file_name("replica.key");
    let run = format!("run --config {}", file.display());
    set_mode(directory.path(), 0o755);
    for part in ["cluster", "cluster/replicas", "cluster/replicas/r0"] {
        set_mode(&directory.path().join(part), 0o755);
    }
    set_mode(&key, 0o644);
    assert_errors(directory.path(), &[(&run, 78, &["replica.key", "chmod 600", "defaultMode"])]);
    let show = format!("key show {}", key.display());
    assert_errors(directory.path(), &[(&show, 1, &["if this is a public key", "chmod 600"])]);
    set_mode(&key, 0o600);
    if let Some((code, message)) = run_unprivileged(directory.path(), &run) {
        assert_eq!(code, Some(78), "{message}");
        assert!(message.contains("replica.key") && message.contains("Permission denied"), "{message}");
    }
    // The key is now readable, but this user cannot write to the data directory.
    if geteuid().is_root() {
        std::os::unix::fs::chown(&key, Some(UNPRIVILEGED_UID), None).expect("we are root");
    }
    if let Some((code, message)) = run_unprivileged(directory.path(), &run) {
        assert_eq!(code, Some(4), "{message}");
        assert!(message.contains("journal's directory cannot be created"), "{message}");
    }
}

#[test]
fn no_command_prints_the_password_in_a_replica_s_url() {
    let url = format!("HTTP://ada:p@ss \"secret@127.0.0.1:{}", free_ports(1));
    for words in [&["status"][..], &["status", "--details"], &["status", "-o", "jsonl"], &["history"]] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        let output = command.args(words).args(["--replica", &url]).output().expect("the binary starts");
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(printed.contains("127.0.0.1") && !printed.contains("secret"), "{words:?}: {printed}");
    }
}

#[test]
fn the_error_for_a_port_in_use_names_it_and_suggests_a_fix() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let (file, http) = create_single_replica_cluster(directory.path());
    let taken = TcpListener::bind(&http).expect("it was free a moment ago");
    let run = format!("run --config {}", file.display());
    let relay = format!("relay --to http://127.0.0.1:1 --queue queue --listen {http}");
    let words = [&format!("cannot listen on {http}")[..], "choose another port"];
    assert_errors(directory.path(), &[(&run, 1, &words), (&relay, 1, &words)]);
    drop(taken);
}

/// A small tmpfs mount that is unmounted on drop.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(directory: PathBuf, size: &str) -> Option<Self> {
        fs::create_dir(&directory).expect("the test directory is writable");
        let options = format!("size={size}");
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(&directory).output();
        if mount.is_ok_and(|mount| mount.status.success()) {
            return Some(Self(directory));
        }
        print_skip_reason("no disk can be mounted here");
        None
    }

    /// Fills the disk until only `left` bytes are free.
    fn fill(&self, left: u64) {
        let free = rustix::fs::statvfs(&self.0).expect("it is mounted");
        let bytes = (free.f_bavail * free.f_frsize).saturating_sub(left);
        let zeros = vec![0; usize::try_from(bytes).expect("the value is within the limit")];
        fs::write(self.0.join("filling"), zeros).expect("there is enough capacity");
    }

    fn remove_filler_file(&self) {
        fs::remove_file(self.0.join("filling")).expect("it is there");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Errors are ignored, because nothing more can be done here. A leftover mount shows up in the next
        // run.
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

#[test]
fn a_replica_reports_a_full_disk_and_continues_once_there_is_free_space() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let Some(disk) = SmallDisk::mount(directory.path().join("disk"), "512k") else { return };
    let (file, _) = create_single_replica_cluster(&disk.0);
    let run = format!("run --config {}", file.display());
    let full = ["no space is left on the disk", "free disk space or repair the disk, then restart"];

    disk.fill(0);
    assert_errors(&disk.0, &[(&run, 1, &full)]);

    // The replica runs until the disk is full, and then exits with the reason.
    disk.remove_filler_file();
    disk.fill(24 * 1024);
    assert_errors(&disk.0, &[(&run, 1, &full)]);
    let before = height_at_start(&disk, &run);

    // With free space, it continues from its previous height.
    disk.remove_filler_file();
    disk.fill(48 * 1024);
    assert!(height_at_start(&disk, &run) >= before, "no committed block is lost");
}

/// Runs a replica until its disk is full, and returns the height at which it started.
fn height_at_start(disk: &SmallDisk, run: &str) -> u64 {
    disk.remove_filler_file();
    disk.fill(12 * 1024);
    let output = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(run.split_whitespace())
        .args(["-o", "jsonl"])
        .stdin(Stdio::null())
        .output()
        .expect("the binary starts");
    let lines = String::from_utf8_lossy(&output.stdout).into_owned();
    let ready = lines.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let mut heights = ready.filter_map(|event| event["height"].as_u64());
    heights.next().unwrap_or_else(|| {
        panic!("the replica printed no height: {lines}{}", String::from_utf8_lossy(&output.stderr))
    })
}
