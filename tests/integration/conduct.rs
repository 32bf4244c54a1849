//! Tests conduct in a cluster of real processes: the consequences of a double vote, each kind of drill, and
//! switching the consensus protocol when the cluster-wide threat level changes.
//!
//! A busy machine makes honest replicas look slow, so no test expects that all replicas have a clean record.
//!
//! Invariant: tests wait for conditions, never for a fixed time.

use std::{
    fs,
    process::{Child, Command, Output, Stdio},
};

use crate::harness::{
    adversaries,
    cluster::{ClusterOptions, DevTestCluster, REPLICAS, quorate_command},
    http,
    processes::{self, Signal},
};
use quorate_api::status::VitalKind;
use quorate_config::{ReplicaConfig, ReplicaFlags, bootstrap::ClusterLayout};
use quorate_knowledge::conduct::{ConductOverview, ConductPattern, ConductResponse};
use quorate_types::{Protocol, ReplicaIndex};
use serde_json::Value;
use sqlx::{Connection as _, PgConnection};

fn start_cluster() -> DevTestCluster {
    let cluster = DevTestCluster::start(&ClusterOptions { no_agents: true, ..ClusterOptions::default() });
    cluster.wait_for_event("r0", "window_final", |reported| reported["reports"] == REPLICAS);
    cluster
}

fn run(cluster: &DevTestCluster, operator: Option<usize>, words: &str) -> Output {
    cluster.command(operator, &Vec::from_iter(words.split(' '))).output().expect("the command runs")
}

/// Runs a command that contacts no replica.
fn run_offline(cluster: &DevTestCluster, words: &str) -> Output {
    quorate_command()
        .current_dir(cluster.directory())
        .args(["-o", "jsonl"])
        .args(words.split(' '))
        .output()
        .expect("the command runs")
}

/// Asserts the command's exit code and returns its last line of output as JSON.
fn last_json_line(output: &Output, code: i32) -> Value {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    serde_json::from_str(String::from_utf8_lossy(&output.stdout).lines().last().unwrap_or("null"))
        .expect("the output is JSON")
}

/// Runs the command as one operator after another until it has enough signatures. Returns the number of
/// signers.
fn sign_until_approved(cluster: &DevTestCluster, words: &str) -> usize {
    1 + (0..REPLICAS)
        .position(|operator| last_json_line(&run(cluster, Some(operator), words), 0)["missing"] == 0)
        .expect("the signatures of all operators suffice")
}

fn wait_for_conduct(
    cluster: &DevTestCluster,
    what: &str,
    holds: impl Fn(&ConductOverview) -> bool,
) -> ConductOverview {
    cluster.wait_for(what, || cluster.status(0)?.conduct.filter(&holds))
}

/// Returns the entries of a replica's conduct case (the record of its misbehaviour) that are stored in the
/// database of replica r0.
fn stored_conduct_entries(cluster: &DevTestCluster, replica: i32) -> Option<Vec<String>> {
    let flags = ReplicaFlags { config: Some(cluster.replica_file(0)), ..ReplicaFlags::default() };
    let url = ReplicaConfig::resolve(flags).expect("the replica runs with it").database?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut connection = PgConnection::connect(url.reveal()).await.ok()?;
        let accounts = sqlx::query_scalar(
            "SELECT account FROM replica_cases WHERE replica = $1 ORDER BY height, ordinal",
        );
        accounts.bind(replica).fetch_all(&mut connection).await.ok()
    })
}

#[test]
fn a_double_voter_is_quarantined_with_offline_proof_and_the_owners_lift_the_quarantine() {
    let mut adversary = Command::new(adversaries::build_byzantine_binary());
    let mut cluster = start_cluster();
    assert_eq!(
        sign_until_approved(&cluster, "replica set --respond on --quarantine 1d"),
        3,
        "the threshold equals the root's owner threshold"
    );
    cluster.kill(&[3]);
    adversary.arg("double-voter").arg("--config").arg(cluster.replica_file(3));
    cluster.replace_replica(3, adversary);
    let overview = wait_for_conduct(&cluster, "a quarantine", |it| {
        it.replicas[3].responses.contains(&ConductResponse::Quarantine)
    });
    assert!(overview.replicas[3].standing <= 40 && overview.replicas[..3].iter().all(|it| it.standing >= 60));
    assert_eq!(
        last_json_line(&run(&cluster, None, "replica list"), 3)["replicas"][0]["replica"],
        "r3",
        "it is ranked first"
    );
    cluster.wait_for_event("r1", "conduct", |reported| {
        reported["fact"]["response"] == "quarantine" && reported["fact"]["in_force"] == true
    });
    let is_reported = |accounts: &Vec<String>| {
        accounts.iter().any(|it| {
            it.starts_with("response to misbehaviour of r3 started: quarantine, because of double_vote")
        })
    };
    let accounts =
        cluster.wait_for("the case in Postgres", || stored_conduct_entries(&cluster, 3).filter(is_reported));
    assert!(accounts.iter().any(|account| account.starts_with("double_vote, view")), "{accounts:?}");

    let shown = last_json_line(&run(&cluster, None, "replica show r3 --out case.json"), 0);
    assert_eq!(shown["summary"]["offences"][0]["kind"], "double_vote");
    assert_eq!(last_json_line(&run_offline(&cluster, "replica verify case.json --root root.json"), 0), shown);
    let mut changed = fs::read(cluster.directory().join("case.json")).expect("it was written");
    let middle = changed.len() / 2;
    changed[middle] ^= 1;
    fs::write(cluster.directory().join("case.json"), changed).expect("the directory is writable");
    last_json_line(&run_offline(&cluster, "replica verify case.json --root root.json"), 4);
    last_json_line(&run(&cluster, None, "replica show r4"), 2);
    let proposal = last_json_line(&run(&cluster, None, "cluster remove next.toml r3"), 0);
    assert_eq!(proposal["after"]["replicas"].as_array().map(Vec::len), Some(3));

    // A restart must preserve the conduct totals. Lower totals would count against r2.
    cluster.kill(&[2, 3]);
    cluster.restart(2);
    let cycle = cluster.status(0).expect("the replica is running").cycle.number();
    cluster.wait_for_event("r0", "window_final", |reported| {
        reported["confirmed"] == true && reported["cycle"].as_u64() > Some(cycle + 3)
    });
    sign_until_approved(&cluster, "replica lift r3");
    wait_for_conduct(&cluster, "the lift", |it| {
        !it.replicas[3].responses.contains(&ConductResponse::Quarantine)
    });
    let false_statements = |reported: &Value| {
        reported["fact"]["noted"]["pattern"] == ConductPattern::FalseStatements.to_string()
    };
    assert!(!cluster.events("r0", "conduct").iter().any(false_statements));
}

/// Returns the value of one of replica r1's conduct counters, as confirmed by f + 1 of its peers.
fn confirmed_conduct_count(cluster: &DevTestCluster, counter: &str) -> u64 {
    last_json_line(&run(cluster, None, "replica show r1"), 0)["merged"][counter].as_u64().unwrap_or(0)
}

fn spawn_drill(cluster: &DevTestCluster, words: &str) -> Child {
    let mut command = cluster.command(Some(1), &Vec::from_iter(words.split(' ')));
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the command starts")
}

/// Runs a drill (a fault-injection exercise) on replica r1 until the injected fault is observable, and
/// returns the running command. Retries if the drill is refused or aborted because of a slow replica.
fn start_drill_and_await_fault(cluster: &DevTestCluster, failure: &str, shows: impl Fn() -> bool) -> Child {
    let words = format!("drill {failure} r1 --for 5m");
    let mut drill = spawn_drill(cluster, &words);
    cluster.wait_for(failure, || {
        if drill.try_wait().expect("the child process can be awaited").is_some() {
            drill = spawn_drill(cluster, &words);
        }
        let runs = cluster.status(1)?.drill.is_some_and(|report| !report.is_over);
        (runs && shows()).then_some(())
    });
    drill
}

#[test]
fn each_drill_injects_its_fault_and_produces_a_report() {
    let mut cluster = start_cluster();
    let engine = cluster.start_engine();
    let refused = run(&cluster, Some(0), "drill stop-leader r1");
    last_json_line(&refused, 4);
    let report = cluster.wait_for("a drill to run to completion", || {
        Some(run(&cluster, Some(1), "drill stop-leader r1 --for 3s")).filter(|output| output.status.success())
    });
    let report = last_json_line(&report, 0);
    assert_eq!(report["end"]["why"], "completed");
    assert!(report["measured"]["r0"]["during"]["seconds"].as_u64() >= Some(2), "{report}");
    assert!(confirmed_conduct_count(&cluster, "proposals_withheld") > 0);

    let vital = |index, kind, peer: Option<u16>| {
        let mut vitals = cluster.status(index)?.vitals.into_iter();
        Some(vitals.find(|vital| (vital.kind, vital.peer) == (kind, peer.map(ReplicaIndex::new)))?.now)
    };
    let failures: [(&str, &dyn Fn() -> bool); 5] = [
        ("stop-relay", &|| {
            http::post(cluster.http_address(1), "/v1/samples", b"{}").is_some_and(|(code, _)| code == 503)
        }),
        ("stop-postgres", &|| {
            cluster.status(1).and_then(|it| it.store.failure).is_some_and(|it| it.contains("drill"))
        }),
        ("slow-disk --by 60ms", &|| vital(1, VitalKind::FlushTime, None) >= Some(60_000)),
        ("delay-links --by 80ms", &|| vital(0, VitalKind::VoteDelay, Some(1)) >= Some(60_000)),
        ("cut-links --to r2", &|| {
            cluster
                .status(0)
                .and_then(|it| it.conduct)
                .is_some_and(|it| it.reach.problems() == ["bad link between r1 and r2"])
        }),
    ];
    for (failure, shows) in failures {
        let drill = start_drill_and_await_fault(&cluster, failure, shows);
        processes::send_signal(drill.id(), Signal::INT);
        drill.wait_with_output().expect("the child process can be awaited");
        cluster.wait_for("the injected fault to clear", || {
            (cluster.status(1)?.drill?.is_over && !shows()).then_some(())
        });
    }

    // r1 detects that the drill was stopped, even while partitioned from all peers.
    let drill = start_drill_and_await_fault(&cluster, "cut-links", || true);
    run(&cluster, Some(2), "drill end");
    last_json_line(&drill.wait_with_output().expect("the child process can be awaited"), 3);
    cluster.wait_for("the cut to end", || cluster.status(1)?.drill?.is_over.then_some(()));

    // With r1 partitioned and r3 down, no quorum is left to stop the drill.
    let drill = start_drill_and_await_fault(&cluster, "cut-links", || true);
    cluster.kill(&[3]);
    let report = last_json_line(&drill.wait_with_output().expect("the child process can be awaited"), 3);
    assert_eq!(report["end"]["why"], "failure", "{report}");
    drop(engine);
}

/// Proposes, signs and submits a standby root: a pre-signed root for the next epoch that switches the
/// consensus protocol.
fn submit_standby_root(
    cluster: &DevTestCluster,
    protocol: &str,
    after: &str,
    propose: impl Fn(&str) -> Output,
) {
    let proposal = last_json_line(
        &propose(&format!("cluster propose {protocol}.toml --protocol {protocol} --standby")),
        0,
    );
    let fingerprint = proposal["fingerprint"].as_str().expect("it has one").replace(' ', "");
    for owner in 0..3 {
        let key = ClusterLayout::new(cluster.directory().to_owned()).owner_key_path(owner);
        let flags = format!(
            "--after {after} --owner-key {} --root {protocol}.json --fingerprint {fingerprint}",
            key.display()
        );
        last_json_line(&run_offline(cluster, &format!("cluster sign {protocol}.toml {flags}")), 0);
    }
    assert_eq!(
        last_json_line(&run(cluster, None, &format!("cluster submit {protocol}.json")), 0)["event"],
        "standby"
    );
}

#[test]
fn pre_signed_roots_switch_the_consensus_protocol_when_the_threat_level_changes() {
    let mut cluster = start_cluster();
    sign_until_approved(&cluster, "replica set --switch off --switch-pause 10s");
    submit_standby_root(&cluster, "pbft", "root.json", |words| run(&cluster, None, words));
    submit_standby_root(&cluster, "hotstuff-2", "pbft.json", |words| {
        run_offline(&cluster, &format!("{words} --after pbft.json"))
    });
    cluster.kill(&[3]);
    let waiting =
        wait_for_conduct(&cluster, "the level for PBFT", |it| it.threat.level.protocol() == Protocol::Pbft);
    assert_eq!((waiting.epoch.number(), waiting.standby.len()), (1, 2));
    let margin = cluster.status(0).and_then(|status| status.margin).expect("the replica is running");
    assert!(margin.failures <= 0 && margin.missing.contains(&ReplicaIndex::new(3)), "{margin}");
    // The epoch may finish before the last operator's request is confirmed.
    (0..3).for_each(|operator| drop(run(&cluster, Some(operator), "replica set --switch on")));
    wait_for_conduct(&cluster, "the second epoch", |it| it.epoch.number() >= 2);
    cluster.restart(3);
    let back = wait_for_conduct(&cluster, "the third epoch", |it| it.epoch.number() == 3);
    let switches: Vec<_> = back.threat.history.iter().filter_map(|change| Some(change.switch?.1)).collect();
    assert_eq!((switches, back.protocol), (vec![Protocol::Pbft, Protocol::HotStuff2], Protocol::HotStuff2));
    cluster.wait_for("r3 to follow", || (cluster.status(3)?.epoch.number() == 3).then_some(()));
}
