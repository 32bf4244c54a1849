//! Runs both verifiers, and every command that reads a root or queries a cluster, against a cluster in its
//! third epoch.

use std::{fs, path::Path, process::Command};

use super::{
    BACKLOG_ABOVE_THRESHOLD, EXAMPLE_TARGET_ID, ManualCluster, Value, http, move_to_epoch, poll_until_some,
    quorate_command, run_with_replicas, start_loaded_cluster,
};
use crate::harness::{fixture::sign_envelope, journal};
use quorate_documents::{
    observation::{MissedSamples, ReportHeader},
    root::{ROOT_TYPE, VerifiedRoot},
};
use quorate_knowledge::evidence::VerifiedEvidence;
use quorate_replica::Membership;
use quorate_types::{Digest, Evidence, SecretKey, SignedStatement, TargetId, UnixMillis, WindowIndex};

/// Three sets of command-line arguments for a chain of three roots. Each set pins a different root as
/// trusted, and passes the other two in a different order.
const ROOT_CHAIN_ARGUMENTS: [&str; 3] = [
    "root.json --next-root root-2.json --next-root root-3.json",
    "root-2.json --next-root root-3.json --next-root root.json",
    "root-3.json --next-root root.json --next-root root-2.json",
];

/// Saves the newest plan, a replica's conduct record and a piece of evidence from the current epoch.
fn save_documents(cluster: &ManualCluster, epoch: u64, before: Option<&Value>) -> Value {
    let home = cluster.directory.path();
    let plan = cluster.wait_for("a new plan", || cluster.newest_plan(0).filter(|plan| Some(plan) != before));
    fs::write(home.join(format!("plan-{epoch}.json")), plan.to_string()).expect("the directory is writable");
    run_with_replicas(
        &cluster.http,
        home,
        &[],
        &format!("replica show r2 --out case-{epoch}.json --root root.json"),
    );
    let member = Membership::read(&journal::load_replica_config(&cluster.layout.replica_config_path(0)))
        .expect("the replica is running");
    let report = |missed| {
        let (window, signed_at, body) = (WindowIndex::new(7), UnixMillis::ZERO, Digest::ZERO);
        let header = ReportHeader { replica: member.me, window, selection: None, missed, signed_at, body };
        let bytes = header.signing_bytes(&member.root.committee().domain(0));
        SignedStatement { signature: member.key.sign(&bytes), bytes }
    };
    let evidence = Evidence::from_contradiction(
        member.me,
        report(MissedSamples::Nothing),
        report(MissedSamples::Anything),
    );
    let evidence =
        VerifiedEvidence::verify(evidence, member.root.committee()).expect("it contradicts itself");
    fs::write(home.join(format!("evidence-{epoch}.json")), evidence.to_json())
        .expect("the directory is writable");
    plan
}

/// Returns the exit codes of all offline verifiers for the documents of an epoch.
fn verifier_exit_codes(home: &Path, epoch: u64, roots: &str) -> Vec<Option<i32>> {
    let commands = ["verify --plan plan", "replica verify case", "evidence verify evidence"].map(|words| {
        let mut command = quorate_command();
        command.args(format!("{words}-{epoch}.json --root {roots}").split(' '));
        command
    });
    let mut script = Command::new("python3");
    script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/verify.py"));
    script.args(format!("{roots} plan-{epoch}.json").split(' '));
    let code = |mut command: Command| command.current_dir(home).output().expect("it starts").status.code();
    commands.into_iter().chain([script]).map(code).collect()
}

/// Writes a forged root for epoch 2. It names a new owner, and only that owner has signed it.
fn forge_second_root(cluster: &ManualCluster) {
    let file = |name: &str| cluster.directory.path().join(name);
    let genuine = VerifiedRoot::verify_pinned(&fs::read(file("root-2.json")).expect("it is there"))
        .expect("it is signed");
    let (mut root, key) = (genuine.root().clone(), SecretKey::from_seed(&[9; 32]));
    (root.owners[0].ed25519, root.owner_threshold) = (Digest::from_bytes(key.public().to_bytes()), 1);
    fs::write(file("forged.json"), sign_envelope(ROOT_TYPE, root.to_bytes(), &[key]))
        .expect("the directory is writable");
}

fn assert_agent_follows_from_first_root(cluster: &ManualCluster) {
    let home = cluster.directory.path();
    let replicas =
        String::from_iter(cluster.http.iter().map(|address| format!(" --replica http://{address}")));
    let flags = format!(
        "--root root.json --target {EXAMPLE_TARGET_ID} --state-dir agent --actuator exec --command false{replicas}"
    );
    let mut agent = quorate_command();
    agent.current_dir(home).args(format!("-o jsonl agent run {flags} --key").split(' '));
    agent.arg(cluster.layout.agent_key_path(&TargetId::new(EXAMPLE_TARGET_ID).expect("it is a name")));
    let events = home.join("agent.jsonl");
    let mut agent = agent
        .stdout(fs::File::create(&events).expect("the directory is writable"))
        .spawn()
        .expect("it starts");
    let is_third = |line: &str| line.contains("\"next_epoch\"") && line.contains("\"epoch\":3");
    let has_followed = poll_until_some(|| {
        let has_followed = fs::read_to_string(&events).ok()?.lines().any(is_third);
        (has_followed || agent.try_wait().ok()?.is_some()).then_some(has_followed)
    });
    agent.kill().and_then(|()| agent.wait()).expect("the child process can be awaited");
    assert_eq!(has_followed, Some(true));
}

#[test]
fn every_verifier_and_command_follows_the_chain_of_roots_into_the_third_epoch() {
    let (cluster, engine) = start_loaded_cluster();
    let home = cluster.directory.path();
    let mut plan = save_documents(&cluster, 1, None);
    for (epoch, protocol) in [(2, "pbft"), (3, "chained-hotstuff")] {
        move_to_epoch(&cluster, epoch, protocol);
        let carried_over = cluster.newest_plan(0).unwrap_or(plan);
        engine.set_backlog(BACKLOG_ABOVE_THRESHOLD * epoch.cast_signed());
        plan = save_documents(&cluster, epoch, Some(&carried_over));
    }
    for epoch in 1..=3 {
        ROOT_CHAIN_ARGUMENTS.iter().for_each(|roots| {
            assert_eq!(verifier_exit_codes(home, epoch, roots), [Some(0); 4], "{epoch}, {roots}");
        });
    }
    for (epoch, roots) in [(3, "root.json"), (1, "root-3.json"), (3, "root.json --next-root root-3.json")] {
        assert_eq!(verifier_exit_codes(home, epoch, roots), [Some(4); 4], "{epoch}, {roots}");
    }

    forge_second_root(&cluster);
    let forged = "root.json --next-root forged.json --next-root root-3.json";
    for (epoch, roots) in [(1, "root.json --next-root forged.json"), (3, forged)] {
        assert_eq!(verifier_exit_codes(home, epoch, roots), [Some(4); 4], "{epoch}, {roots}");
    }
    assert_agent_follows_from_first_root(&cluster);
    assert_every_command_works(&cluster);
}

fn assert_every_command_works(cluster: &ManualCluster) {
    let home = cluster.directory.path();
    let run = |command: &str| run_with_replicas(&cluster.http, home, &[], command);
    let key = format!("--operator-key {}", cluster.layout.operator_key_path(0).display());
    fs::write(home.join("policy.toml"), run("policy show")).expect("the directory is writable");
    for root in ["root.json", "root-2.json", "root-3.json"] {
        assert!(run(&format!("plans --root {root}")).contains("signed by r"));
        assert!(run(&format!("cluster show --root {root}")).contains("epoch 3"));
        for command in [
            "root show",
            "root check",
            "policy show --root",
            "policy diff policy.toml --root",
            "replica show r1 --root",
        ] {
            run(&format!("{command} {root}"));
        }
        for command in ["stop", "resume"] {
            run(&format!("{command} --target {EXAMPLE_TARGET_ID} {key} --root {root}"));
        }
        run(&format!("replica set --sensitivity high {key} --root {root}"));
    }
    let status: Value =
        serde_json::from_slice(&http::get(cluster.http[0], "/v1/status").expect("the replica is running"))
            .expect("JSON");
    let seq = status["targets"].as_array().into_iter().flatten().filter_map(|it| it["seq"].as_u64()).max();
    for command in ["plan explain", "plan replay", "plan evidence --write bundle.json"] {
        run(&format!("{command} {}", seq.expect("there are plans")));
    }
    fs::write(
        home.join("changed.toml"),
        run("policy show").replacen("plans_per_hour = ", "plans_per_hour = 1", 1),
    )
    .expect("the directory is writable");
    fs::create_dir(home.join("joined")).expect("the directory is writable");
    fs::copy(cluster.layout.replica_dir(0).join("replica.key"), home.join("joined/replica.key"))
        .expect("it is there");
    assert_status_shows_all_ready(cluster);
    let genesis = cluster.layout.genesis_path();
    for command in [
        &format!(
            "join --root root.json --next-root root-3.json --genesis {} --dir joined",
            genesis.display()
        ),
        "replica list",
        "evidence list",
        "debug bundle --out bundle",
        "policy check policy.toml",
        "cluster propose next-4.toml --after root-3.json",
        &format!("drill delay-links r0 --by 10ms --for 1s {key} --root root.json"),
        &format!("policy apply changed.toml {key} --root root.json"),
    ] {
        run(command);
    }
}

/// Accepts exit code 3 as well, because a busy machine can make the cluster's health `degraded`.
fn assert_status_shows_all_ready(cluster: &ManualCluster) {
    let replicas = Vec::from_iter(cluster.http.iter().map(|address| format!("http://{address}")));
    let mut command = quorate_command();
    command.args(["status", "--details", "--wait-whole"]).env("QUORATE_REPLICAS", replicas.join(","));
    let output = command.output().expect("the binary starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(matches!(output.status.code(), Some(0 | 3)), "{}: {text}", output.status);
    assert!(text.contains(&format!("{0} of {0} queried replicas are ready", replicas.len())), "{text}");
}
