//! Checks the format that the Python tests rely on. This test also makes `cargo test` build the program for them.

use std::{
    io::Write as _,
    process::{Command, Stdio},
};

use serde_json::{Value, json};

#[test]
fn a_failed_nightly_run_is_replayed_as_a_warning_and_a_page() {
    let run = json!({"id": "night", "trigger": "schedule", "due": 0, "queued": 0, "state": "failed", "ended": 60_000});
    let records = json!({"runs": [run], "has_own_trigger": true, "pauses": [], "has_load_error": false});
    // Cargo's variable for this path has hyphens in its name, so the shell that wraps the compiler in CI drops it.
    let test_program = std::env::current_exe().expect("it has a path");
    let profile_directory = test_program.ancestors().nth(2).expect("it is in the directory deps");
    let mut probe = Command::new(profile_directory.join("quorate-pipeline-probe"));
    let mut probe =
        probe.arg("replay").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it is built");
    let line = json!({"records": records, "since": 0, "now": 200_000_000});
    writeln!(probe.stdin.take().expect("it is piped"), "{line}").expect("it reads its input");
    let output = probe.wait_with_output().expect("it exits");
    assert_eq!(
        serde_json::from_slice::<Value>(&output.stdout).expect("it prints JSON"),
        json!([
            {"at_ms": 60_000, "notice": "warning", "reason": "failed"},
            {"at_ms": 172_800_000, "notice": "page", "reason": "overdue"},
        ])
    );
}
