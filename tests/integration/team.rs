//! Tests the commands that set a deployment up, which need no running one.

use crate::harness::cluster::{quorate_command, temp_directory};

#[test]
fn a_temporal_team_without_kubernetes_gets_only_a_watcher() {
    let home = temp_directory();
    let team = home.path().join("team");
    let output = quorate_command()
        .env("HOME", home.path())
        .env_remove("KUBECONFIG")
        .env_remove("KUBERNETES_SERVICE_HOST")
        .args(["init", "--engine=temporal", "--url=http://127.0.0.1:1", "--dir"])
        .arg(&team)
        .output()
        .expect("it runs");
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("there is only a watcher"), "{output:?}");
    assert!(team.join("watch.toml").exists());
}

#[test]
fn up_and_check_name_a_missing_file_of_a_destination() {
    let home = temp_directory();
    let team = home.path().join("team");
    let run = |words: &[&str]| {
        let mut command = quorate_command();
        command.env("HOME", home.path()).env("QUORATE_DIR", &team).current_dir(home.path());
        command.env_remove("KUBECONFIG").env_remove("KUBERNETES_SERVICE_HOST");
        command.args(words).output().expect("it runs")
    };
    assert!(run(&["init", "--engine=temporal", "--url=http://127.0.0.1:1"]).status.success());
    let file = team.join("replica.toml");
    let text = std::fs::read_to_string(&file).expect("it exists");
    std::fs::write(&file, text + "[[destination]]\ntype = 'slack'\nurl_file = 'slack.url'\n")
        .expect("it is writable");
    for words in [&["check", "--strict", "team/replica.toml"][..], &["up"]] {
        let output = run(words);
        assert_eq!(output.status.code(), Some(78), "{output:?}");
        let printed = [output.stdout, output.stderr].concat();
        assert!(String::from_utf8_lossy(&printed).contains("slack.url: cannot be read"), "{words:?}");
    }
}

#[test]
fn a_draft_names_the_operator_that_a_repeated_flag_replaces() {
    let directory = temp_directory();
    let run = |words: &[&str]| {
        let output = quorate_command().current_dir(directory.path()).args(words).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("it is text")
    };
    run(&["key", "new", "shared.key"]);
    let draft = ["cluster", "draft", "draft.toml", "--party=acme", "--operator=ada=shared.key"];
    for _ in 0..2 {
        assert!(!run(&draft).contains("warning"));
    }
    let replaced = run(&[&draft[..], &["--operator=bot=shared.key"]].concat());
    assert!(replaced.contains("no longer has operator ada of acme"), "{replaced}");
}
