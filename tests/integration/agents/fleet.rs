//! Tests one agent that serves the targets of two shards, first as started by `quorate dev`, then with a
//! second agent added by an operator.

use std::{
    fs::{self, File},
    process::{Command, Stdio},
};

use serde_json::Value;

use crate::harness::cluster::{ClusterOptions, DevTestCluster, EXAMPLE_TARGET_ID, quorate_command};
use quorate_runtime::lifecycle::EXIT_WITH_PARENT_ENV;

const AGENT_CONFIG_TOML: &str = r#"
key_file = "second.key"
state_dir = "second"
stale_after = "5m"
clock_tolerance = "5m"
[[engine]]
name = "script"
[[engine.target]]
id = ["airflow/{pool}", "prefect/{pool}"]
command = ["sh", "-c", 'echo "$0 $1" >> calls; echo "{\"kind\":\"slots\",\"slots\":6}"', "{target.pool}"]
"#;

#[test]
fn one_agent_process_with_one_key_serves_more_targets_than_fit_in_a_shard() {
    // The filler targets sort first, so the target with a policy is in the second shard.
    let filler = |number| {
        format!(
            "[[target]]\nid = \"a/{number}\"\npool = {{ initial = 1, min = 1, max = 2, max_step = 1 }}\n\
             cooldown = \"2m\"\nplans_per_hour = 6\n"
        )
    };
    let targets = (0..256).map(filler).collect::<String>() + "[[target]]";
    let policy = vec![("[[target]]", &*targets.leak())];
    let cluster = DevTestCluster::start(&ClusterOptions {
        replicas: Some(1),
        speed: Some("10"),
        policy,
        ..ClusterOptions::default()
    });
    let engine = cluster.start_engine();
    engine.set_backlog(30);
    cluster.wait_for_event("agent", "serving", |reported| reported["targets"] == 257);
    cluster.wait_for_event("agent", "applied", |reported| {
        reported["target"] == EXAMPLE_TARGET_ID && reported["state"]["slots"] == 6
    });
    engine.set_backlog(0);
    cluster.wait_for("the replica to be polled by the agent of each target", || {
        cluster.status(0).filter(|status| status.targets.iter().all(|target| target.agent_asked_ms.is_some()))
    });

    let command = |line: &str| -> Command {
        let mut command = quorate_command();
        command.current_dir(cluster.directory()).args(line.split(' '));
        command
            .env("QUORATE_ROOT", "root.json")
            .env("QUORATE_REPLICAS", format!("http://{}", cluster.http_address(0)));
        command
    };
    fs::write(cluster.directory().join("second.toml"), AGENT_CONFIG_TOML).expect("the test has write access");
    let enroll =
        "agent enroll --target a* --agent-key second.key.pub --operator-key operators/operator-0.key";
    for (line, code, words) in [
        ("agent keygen --out second.key", 0, ""),
        (enroll, 0, "for 257 targets, bind agent key"),
        (enroll, 0, "nothing to do"),
        ("config check second.toml", 0, "valid agent file"),
        ("agent run --config second.toml --slots 3", 2, "cannot be used with"),
        ("agent run --config second.toml --state-dir agent/state", 1, "another agent is using"),
    ] {
        let ended = command(line).output().expect("the binary starts");
        let text = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
        assert!(
            ended.status.code() == Some(code) && text.contains(words),
            "{line}: {}: {text}",
            ended.status
        );
    }

    let output = File::create(cluster.directory().join("second.jsonl")).expect("the test has write access");
    let mut second = command("-o jsonl agent run --config second.toml");
    let mut second = second
        .env(EXIT_WITH_PARENT_ENV, "1")
        .stdin(Stdio::piped())
        .stdout(output)
        .spawn()
        .expect("the binary starts");
    cluster.wait_for("both receipts", || (cluster.events("r0", "receipt_logged").len() >= 2).then_some(()));
    // `wait` closes the agent's standard input, which makes it exit.
    assert!(second.wait().expect("it was started").success());
    let text = cluster.read_text("second.jsonl");
    let mut events = text.lines().map(|line| serde_json::from_str::<Value>(line).expect(line));
    assert!(events.any(|event| event["targets"] == 1 && event["unmatched"][0] == "prefect/{pool}"), "{text}");
    assert_eq!(cluster.read_text("calls"), "extract_pool read\n", "the plan had taken effect");
}
