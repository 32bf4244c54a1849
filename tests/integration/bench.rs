//! Tests that a benchmark cleans up after itself. No measurement is asserted.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::PermissionsExt,
    process::Stdio,
};

use crate::harness::{
    cluster::{acquire_cluster_permit, free_ports, quorate_command, temp_directory},
    processes::{self, Signal},
};

#[test]
fn an_interrupted_history_benchmark_leaves_no_process_or_file() {
    let (_permit, directory) = (acquire_cluster_permit(), temp_directory());
    let mut command = quorate_command();
    command.args(["bench", "history", "-o", "jsonl", "--targets", "2", "--plans", "5000"]);
    command.args(["--base-port", &free_ports(2).to_string(), "--dir"]).arg(directory.path());
    // Postgres keeps its files in the system's temporary directory, and may remove them as another user.
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o1777)).expect("the test owns it");
    command.env("TMPDIR", directory.path());
    let mut bench = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    // The first result shows that the replica and Postgres are running.
    let mut results = BufReader::new(bench.stdout.take().expect("stdout is piped")).lines();
    let first = results.next();
    processes::send_signal(bench.id(), Signal::INT);
    let output = bench.wait_with_output().expect("it exits");

    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(first.is_some() && stderr.contains("the benchmark was interrupted"), "{stderr}");
    assert!(!stderr.contains("panicked"), "{stderr}");
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(processes::command_lines_mentioning(directory.path()), Vec::<String>::new());
    assert_eq!(fs::read_dir(directory.path()).expect("it is readable").count(), 0);
}
