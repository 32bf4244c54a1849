//! Tests the policy file that a user saves with `quorate policy show > policy.toml`.

use std::fs;

use crate::harness::cluster::{ClusterOptions, DevTestCluster, quorate_command};

#[test]
fn a_saved_file_is_valid_despite_warnings_and_gets_a_hint_once_its_rules_are_old() {
    let policy = vec![(r#"if_worse = "keep""#, r#"if_worse = "rollback""#)];
    let options = ClusterOptions { replicas: Some(1), policy, no_agents: true, ..ClusterOptions::default() };
    let mut cluster = DevTestCluster::start(&options);
    // `DevTestCluster::command` selects JSON, whose warnings never go to standard output.
    let run = |words: &[&str]| {
        let mut command = quorate_command();
        command.current_dir(cluster.directory()).args(words).args(["--root", "root.json"]);
        command.args(["--replica", &format!("http://{}", cluster.http_address(0))]);
        let output = command.output().expect("the binary starts");
        let text = |bytes| String::from_utf8(bytes).expect("it writes UTF-8");
        (output.status.code(), text(output.stdout), text(output.stderr))
    };
    let compare = |text: &str| {
        fs::write(cluster.directory().join("saved.toml"), text).expect("the directory is writable");
        run(&["policy", "diff", "saved.toml"])
    };

    let (_, saved, warnings) = run(&["policy", "show"]);
    let (code, _, error) = compare(&saved);
    assert_eq!(code, Some(0), "{error}");
    assert!(warnings.contains("rolls back the slots"), "{warnings}");

    let (code, _, error) = compare(&saved.replace("rules = 4", "rules = 3"));
    assert_eq!(code, Some(4), "{error}");
    assert!(error.contains("set `rules = 4`"), "{error}");
    cluster.shut_down();
}
