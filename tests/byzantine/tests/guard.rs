//! Runs the adversary's program. This test also makes `cargo test` build it, with the same features as the other tests.

use std::process::Command;

#[test]
fn an_adversary_refuses_to_run_outside_a_development_cluster() {
    // `env!` would fail behind tests/checks/lint-once, because a shell drops variables with a hyphen.
    let program = std::env::var_os("CARGO_BIN_EXE_quorate-byzantine").expect("cargo runs the test");
    let mut adversary = Command::new(program);
    let output = adversary.args(["forger", "--config", "Cargo.toml"]).output().expect("the program starts");
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("only in a cluster that `quorate dev` created"));
}
