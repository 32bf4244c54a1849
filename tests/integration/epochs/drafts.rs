//! Tests the errors and warnings that are shown before a root is signed, and files that users have moved or
//! saved in other encodings.

use std::{fs, path::Path};

use super::{quorate_command, run_in};

const EXAMPLE_POLICY_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/policies/airflow.toml");

/// Creates a cluster whose replicas have DNS names.
fn create_cluster(http: &str) -> tempfile::TempDir {
    let home = tempfile::tempdir().expect("a temporary directory");
    let replicas = (0..4).map(|index| format!(" --replica r{index}.example.invalid:7100={http}:8100"));
    run_in(
        home.path(),
        &[],
        &format!("init --dir c --policy {EXAMPLE_POLICY_PATH}{}", String::from_iter(replicas)),
    );
    home
}

/// Runs a command that must fail with this code, and returns its error.
fn run_expecting_failure(home: &Path, code: i32, command: &str) -> String {
    let done =
        quorate_command().current_dir(home).args(command.split(' ')).output().expect("the binary starts");
    let error = String::from_utf8_lossy(&done.stderr).into_owned();
    assert_eq!(done.status.code(), Some(code), "{command}: {error}");
    error
}

fn edit_file(file: &Path, change: impl FnOnce(String) -> String) {
    fs::write(file, change(fs::read_to_string(file).expect("it is there")))
        .expect("the test has write access");
}

#[test]
fn a_replica_directory_is_self_contained_and_accepts_files_saved_on_windows() {
    let home = create_cluster("localhost");
    let moved = home.path().join("moved");
    fs::rename(home.path().join("c/replicas/r1"), &moved).expect("the directory is writable");
    fs::remove_dir_all(home.path().join("c")).expect("the directory is writable");
    edit_file(&moved.join("replica.key"), |key| key.replace('\n', "\r\n"));
    edit_file(&moved.join("root.json"), |root| format!("\u{feff}{root}\r\n"));
    let config = fs::read_to_string(moved.join("replica.toml")).expect("it is there");
    assert!(config.contains("\"0.0.0.0:7100\"") && config.contains("r3.example.invalid:7100"), "{config}");
    let utf16 = format!("\u{feff}{config}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    fs::write(moved.join("replica.toml"), utf16).expect("the test has write access");
    for command in ["config check replica.toml", "root check root.json"] {
        run_in(&moved, &[], command);
    }
    assert!(run_in(&moved, &[], "cluster propose next.toml --after root.json").contains("fingerprint"));
}

#[test]
fn a_draft_root_with_invalid_settings_is_not_signed() {
    let home = create_cluster("0.0.0.0");
    let (home, propose) = (home.path(), "cluster propose next.toml --after c/root.json");
    let twice = format!(
        "init --dir d --policy {EXAMPLE_POLICY_PATH} --replica a:1=localhost:2 --replica A:1=localhost:3"
    );
    assert!(run_expecting_failure(home, 2, &twice).contains("same address"));
    assert!(
        run_expecting_failure(home, 2, &twice.replace("A:1", "10.0.0.256:1")).contains("is not HOST:PORT")
    );

    fs::copy(home.join("c/root.json"), home.join("alone.json")).expect("the directory is writable");
    assert!(
        run_expecting_failure(home, 78, "cluster propose other.toml --after alone.json")
            .contains("to its HOST:PORT")
    );

    run_in(home, &[], propose);
    let (file, sound) =
        (home.join("next.toml"), fs::read_to_string(home.join("next.toml")).expect("it is there"));
    edit_file(&file, |draft| draft.replace("r3.example", "r0.example"));
    assert!(run_expecting_failure(home, 78, propose).contains("same address, r0.example.invalid:7100"));

    let respelled = sound
        .replace("r2.example.invalid", "localhost")
        .replace("r3.example.invalid:", "[::ffff:127.0.0.1]:0");
    edit_file(&file, |_| respelled);
    assert!(run_expecting_failure(home, 78, propose).contains("same address"));
    edit_file(&file, |_| sound.replace("r3.example", "r9.example"));
    assert!(
        run_in(home, &[], propose)
            .contains("address of r3: r3.example.invalid:7100 -> r9.example.invalid:7100")
    );

    edit_file(&file, |_| sound.replace("expires = ", "expires = \"2020-12-31\" # "));
    let output = run_in(home, &[], propose);
    assert!(output.contains("warning: the replicas would refuse this root"), "{output}");
    let fingerprint =
        output.rsplit(": ").next().expect("the fingerprint is printed last").trim().replace(' ', "");
    let flags = format!("--after c/root.json --owner-key c/owners/owner-0.key --fingerprint {fingerprint}");
    run_expecting_failure(home, 4, &format!("cluster sign next.toml --root root-2.json {flags}"));
    assert!(!home.join("root-2.json").exists());
}

#[test]
fn the_signature_threshold_follows_the_number_of_owners_unless_the_draft_root_sets_it() {
    let home = create_cluster("0.0.0.0");
    let (home, propose) = (home.path(), "cluster propose next.toml --after c/root.json");
    run_in(home, &[], propose);
    run_in(home, &[], "key new fifth.key");
    run_in(home, &[], "cluster draft next.toml --party fifth --owner fifth.key");
    assert!(run_in(home, &[], propose).contains("owner signatures required: 3 -> 4"));
    edit_file(&home.join("next.toml"), |draft| format!("owners_needed = 3\n{draft}"));
    assert!(run_in(home, &[], propose).contains("warning: 3 of 5 owners would have to sign roots"));
}

#[test]
fn a_relay_that_two_flags_name_carries_the_sources_of_both() {
    let home = tempfile::tempdir().expect("a temporary directory");
    run_in(home.path(), &[], "key new owner.key agent.key relay.key");
    let draft = "cluster draft draft.toml --party acme --owner owner.key --agent *=agent.key.pub";
    let relays = "--relay airflow=relay.key.pub --relay temporal=relay.key.pub";
    run_in(home.path(), &[], &format!("{draft} --policy {EXAMPLE_POLICY_PATH} {relays}"));
    let text = fs::read_to_string(home.path().join("draft.toml")).expect("it is there");
    assert!(text.contains(r#"sources = ["airflow","temporal"]"#), "{text}");
}

#[test]
fn a_draft_warns_if_the_rules_in_force_are_unknown() {
    let home = create_cluster("localhost");
    let replica = home.path().join("c/replicas/r1");
    let warning = "rules version is unknown";
    assert!(!run_in(&replica, &[], "cluster propose next.toml --after root.json").contains(warning));
    fs::remove_file(replica.join("genesis.toml")).expect("the directory is writable");
    assert!(run_in(&replica, &[], "cluster propose other.toml --after root.json").contains(warning));
}
