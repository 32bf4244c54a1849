//! Tests a replica that votes twice in a cluster of real processes: the other replicas record evidence, and a
//! third party can verify it.
//!
//! Invariant: tests wait for conditions, never for a fixed time.

use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

use crate::harness::{
    adversaries,
    cluster::{ClusterOptions, DevTestCluster, REPLICAS, quorate_command},
    http,
};
use quorate_api::status::EvidenceStatus;
use quorate_config::{ReplicaConfig, ReplicaFlags, bootstrap::ClusterLayout};
use quorate_knowledge::evidence::EvidenceKind;
use sqlx::{Connection as _, PgConnection};

#[test]
fn every_replica_records_evidence_of_a_double_vote_and_it_verifies_offline() {
    let mut adversary = Command::new(adversaries::build_byzantine_binary());
    let mut cluster = DevTestCluster::start(&ClusterOptions { no_agents: true, ..ClusterOptions::default() });
    let engine = cluster.start_engine();
    cluster.wait_for_event("r0", "window_final", |reported| reported["reports"] == REPLICAS);
    // First restart an honest replica, which must not produce evidence.
    cluster.kill(&[2]);
    cluster.restart(2);
    cluster.kill(&[3]);
    adversary.arg("double-voter").arg("--config").arg(cluster.replica_file(3));
    cluster.replace_replica(3, adversary);

    let proven =
        (0..3).map(|index| cluster.wait_for("evidence in the status", || first_double_vote(&cluster, index)));
    let proven: Vec<EvidenceStatus> = proven.collect();
    for proof in &proven {
        assert_eq!((proof.replica.as_str(), proof.kind), ("r3", EvidenceKind::DoubleVote));
        assert_eq!(proof, &proven[0], "all replicas log the same");
    }
    let all = cluster.status(0).expect("the replica is running").evidence;
    assert!(all.iter().all(|proof| proof.replica == "r3"), "no other replica is accused: {all:?}");
    let digest = proven[0].digest.to_string();
    cluster.wait_for_event("r1", "evidence", |reported| {
        reported["digest"] == digest.as_str() && reported["offender"] == "r3"
    });
    let metrics = http::get(cluster.http_address(0), "/metrics").expect("the server responds");
    let metrics = String::from_utf8(metrics).expect("it is text");
    let counted =
        metrics.lines().find(|line| line.starts_with("quorate_evidence_total{kind=\"double_vote\"}"));
    assert!(counted.is_some(), "{metrics}");

    let listed = run_evidence_command(
        &cluster,
        &["list", "--replica", &format!("http://{}", cluster.http_address(1))],
    );
    assert!(String::from_utf8_lossy(&listed.stdout).contains(&digest), "{listed:?}");
    let shown = run_evidence_command(
        &cluster,
        &["show", &digest, "--replica", &format!("http://{}", cluster.http_address(1))],
    );
    assert_eq!(shown.status.code(), Some(0), "{shown:?}");
    let stored = cluster.wait_for("the proof in Postgres", || stored_evidence(&cluster, 0, &digest));
    assert_eq!(stored, shown.stdout, "the document is the same wherever it is kept");
    drop(engine);
    cluster.stop_replicas();

    let file = cluster.directory().join("evidence.json");
    assert_eq!(verify_offline(&cluster, &file, &stored), Some(0));
    for at in [1, stored.len() / 3, stored.len() / 2, stored.len() - 2] {
        let mut changed = stored.clone();
        changed[at] ^= 1;
        assert_eq!(verify_offline(&cluster, &file, &changed), Some(4), "byte {at} was changed");
    }
}

/// Returns the first double-vote evidence in a replica's status.
fn first_double_vote(cluster: &DevTestCluster, index: usize) -> Option<EvidenceStatus> {
    let proofs = cluster.status(index)?.evidence;
    proofs.into_iter().find(|proof| proof.kind == EvidenceKind::DoubleVote)
}

/// Runs a subcommand of `quorate evidence`.
fn run_evidence_command(cluster: &DevTestCluster, words: &[&str]) -> Output {
    let mut command = quorate_command();
    command.current_dir(cluster.directory()).arg("evidence").args(words);
    command.output().expect("the command runs")
}

/// Verifies the document offline and returns the exit code.
fn verify_offline(cluster: &DevTestCluster, file: &Path, document: &[u8]) -> Option<i32> {
    fs::write(file, document).expect("the directory is writable");
    let root = ClusterLayout::new(cluster.directory().to_owned()).root_path();
    let words = ["verify", &file.display().to_string(), "--root", &root.display().to_string()];
    run_evidence_command(cluster, &words).status.code()
}

/// Returns the evidence document stored in a replica's database.
fn stored_evidence(cluster: &DevTestCluster, index: usize, digest: &str) -> Option<Vec<u8>> {
    let flags = ReplicaFlags { config: Some(cluster.replica_file(index)), ..ReplicaFlags::default() };
    let config = ReplicaConfig::resolve(flags).expect("the replica runs with it");
    let url = config.database.expect("the cluster has databases");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut connection = PgConnection::connect(url.reveal()).await.ok()?;
        let document = sqlx::query_scalar::<_, Vec<u8>>(
            "SELECT document FROM evidence WHERE encode(digest, 'hex') = $1 AND offender = 3 AND kind = 'double_vote'",
        );
        document.bind(digest).fetch_optional(&mut connection).await.ok()?
    })
}
