//! Tests proposals, proposers and timed stops against real replicas and a real agent.

use std::fs;

use crate::harness::cluster::{ClusterOptions, DevTestCluster, EXAMPLE_TARGET_ID, quorate_command};
use serde_json::Value;

/// Runs a command, checks its exit code, and returns all that it printed.
#[track_caller]
fn run(cluster: &DevTestCluster, operator: Option<usize>, words: &str, code: i32) -> String {
    let words = words.replace("POOL", EXAMPLE_TARGET_ID);
    let output = cluster.command(operator, &Vec::from_iter(words.split(' '))).output().expect("it starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{words}: {text}");
    text
}

/// Returns the last record of this kind in a command's output.
fn record(output: &str, event: &str) -> Value {
    let mut records = output.lines().rev().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    records.find(|it| it["event"] == event).unwrap_or_else(|| panic!("no {event} in {output}"))
}

/// Waits until a command prints this text.
fn await_text(cluster: &DevTestCluster, words: &str, text: &str) {
    let words = words.replace("POOL", EXAMPLE_TARGET_ID);
    cluster.wait_for(&format!("{text} from {words}"), || {
        let output = cluster.command(None, &Vec::from_iter(words.split(' '))).output().ok()?;
        String::from_utf8_lossy(&output.stdout).contains(text).then_some(())
    });
}

/// Waits until a dry run allows a change, which needs the cluster to have agreed on a time.
fn await_allowed(cluster: &DevTestCluster, key: &str) {
    let words = format!("propose POOL --slots 4 --dry-run --operator-key {key}");
    await_text(cluster, &words, r#""allowed":true"#);
}

#[test]
fn an_approved_hold_survives_a_restart_and_is_restored() {
    let mut cluster = DevTestCluster::start(&ClusterOptions::default());
    await_allowed(&cluster, "operators/operator-0.key");
    let refused = record(&run(&cluster, Some(0), "propose POOL --slots 20 --reason x", 4), "proposal_check");
    assert_eq!(refused["refusal"]["nearest"]["slots"], 6, "{refused}");
    let waiting = run(&cluster, Some(0), "proposal new POOL --slots 6 --for 20h --reason backfill", 3);
    let id = record(&waiting, "proposal")["id"].as_str().expect("a digest").to_owned();
    run(&cluster, Some(0), &format!("proposal approve {id}"), 4);
    run(&cluster, Some(1), &format!("proposal approve {id}"), 0);
    await_text(&cluster, "proposal list", r#""state":"holding""#);
    let kept = include_str!("../../examples/policies/airflow.toml");
    let (_, last_policy) = kept.rsplit_once("[[policy]]").expect("it has policies");
    for (file, warns) in [(kept.to_owned(), false), (format!("[[policy]]{last_policy}"), true)] {
        fs::write(cluster.directory().join("wanted.toml"), file).expect("the directory is writable");
        let output = run(&cluster, None, "policy diff wanted.toml", 0);
        assert_eq!(output.contains("so nothing will return it to 3 slots"), warns, "{output}");
    }

    cluster.shut_down();
    cluster.resume();
    let engine = cluster.start_engine();
    engine.set_backlog(30);
    await_text(&cluster, "why extract-backlog", "holds the target at 6 slots");
    engine.set_backlog(2);
    run(&cluster, Some(2), &format!("proposal release {id}"), 0);
    await_text(&cluster, "proposal list", r#""state":"restored""#);
    await_text(&cluster, "history --limit 1000", "backfill");

    run(&cluster, Some(3), "stop --target POOL --reason upgrade --for 20h", 0);
    await_text(&cluster, "status", "upgrade");
    await_text(&cluster, "why POOL", r#""blocked_by":["stopped by operator-3 until"#);
    await_text(
        &cluster,
        "propose POOL --slots 4 --dry-run --operator-key operators/operator-0.key",
        "retry_ms",
    );
    await_text(&cluster, "history --limit 1000", "upgrade");
}

#[test]
fn a_single_operator_is_told_the_setting_and_can_let_a_proposer_act() {
    let cluster = DevTestCluster::start(&ClusterOptions { replicas: Some(1), ..ClusterOptions::default() });
    let dry_run = "propose POOL --slots 4 --dry-run --operator-key operators/operator-0.key";
    await_text(&cluster, dry_run, "lower `approvals` in the policy file's [proposals] table");

    let key = cluster.directory().join("bot.key");
    assert!(quorate_command().args(["key", "new"]).arg(&key).output().expect("it starts").status.success());
    let proposer = format!(
        "[[proposer]]\nname = 'bot'\nkey = '{}'\ntargets = ['airflow/*']\nchanges = ['increase']\nmax_step = 1\n\
         per_hour = 5\napprovals = 0\nmode = 'act'\n",
        cluster.read_text("bot.key.pub").trim()
    );
    let file = format!("{}\n{proposer}", include_str!("../../examples/policies/airflow.toml"));
    fs::write(cluster.directory().join("wanted.toml"), file).expect("the directory is writable");
    run(&cluster, Some(0), "policy apply wanted.toml", 0);
    await_allowed(&cluster, "bot.key");
    run(&cluster, None, "propose POOL --slots 5 --reason load --operator-key bot.key", 4);
    let applied = run(&cluster, None, "propose POOL --slots 4 --reason load --operator-key bot.key", 0);
    assert_eq!(record(&applied, "proposal")["state"], "applied");
    run(&cluster, None, "stop --all --operator-key bot.key", 4);
    run(&cluster, Some(0), "proposer disable bot", 0);
    await_text(
        &cluster,
        "propose POOL --slots 5 --dry-run --operator-key bot.key",
        "has disabled proposer bot",
    );
}
