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
    // Read it at run time: its name has hyphens, so the shell that wraps the compiler in CI drops it.
    let program = std::env::var_os("CARGO_BIN_EXE_quorate-pipeline-probe").expect("cargo runs the test");
    let mut probe = Command::new(program);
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
