//! Tests patterns and agent keys with real processes (docs/fleets.md). The engine is a mock, and members do
//! not retire, which takes five minutes. `just patterns` covers both.

use std::{
    collections::BTreeSet,
    fs,
    sync::{Arc, Mutex},
};

use crate::{
    fleets::{assert_contains, post_failed_runs, serve},
    harness::{
        cluster::{
            AGENT_PROCESS_NAME, ClusterOptions, DevTestCluster, EXAMPLE_TARGET_ID, quorate_command,
            temp_directory,
        },
        manual_cluster::{ManualCluster, run_with_replicas},
    },
};
use axum::{Json, Router, extract::Path, routing::get};
use quorate_config::key_file::generate_secret_key;
use quorate_runtime::durable::replace_private_file;
use quorate_types::Digest;
use serde_json::{Value, json};

type PausedDags = Arc<Mutex<BTreeSet<String>>>;

/// Starts a mock Airflow whose DAGs can be listed, read and paused.
async fn start_mock_airflow(dags: &'static [&str], paused: PausedDags) -> String {
    let describe = move |name: &str, pause: bool| {
        let mut paused = paused.lock().expect("no handler panics");
        paused.extend(pause.then(|| name.to_owned()));
        json!({"dag_id": name, "is_paused": paused.contains(name), "is_stale": false, "has_import_errors": false})
    };
    let (list, read, change) = (describe.clone(), describe.clone(), describe);
    let all = async move || {
        Json(
            json!({"dags": Vec::from_iter(dags.iter().map(|dag| list(dag, false))), "total_entries": dags.len()}),
        )
    };
    let one = get(async move |Path(dag): Path<String>| Json(read(&dag, false))).patch(
        async move |Path(dag): Path<String>, Json(body): Json<Value>| {
            Json(change(&dag, body["is_paused"] == true))
        },
    );
    let router = Router::new().route("/api/v2/version", get(async || Json(json!({"version": "3.1.0"}))));
    serve(router.route("/api/v2/dags", get(all)).route("/api/v2/dags/{dag}", one)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listed_dag_is_protected_without_a_signature_and_one_beyond_the_limit_is_a_problem() {
    let (directory, paused) = (temp_directory(), PausedDags::default());
    let home = directory.path();
    let airflow = start_mock_airflow(&["etl", "orders", "sandbox_1", "zebra"], Arc::clone(&paused)).await;
    let example = include_str!("../data/policies/pattern.toml");
    let limited =
        example.replace("max_members = 1000", "max_members = 2").replace("changing = 10", "changing = 1");
    let policies = format!("[cycle]\nwindow = '1s'\nactivation_limit = '1m'\n{limited}");
    let mut cluster = ManualCluster::create_with_policies(&policies, "1", &[None, None, None, None]);
    (0..4).for_each(|index| cluster.start(index));
    cluster.wait_for("an agreed time", || cluster.status(0)?.head);

    let replicas = Vec::from_iter(cluster.http.iter().map(|address| format!("http://{address}")));
    let config = format!(
        "root_file = 'root.json'\nkey_file = {:?}\nstate_dir = 'state'\nreplicas = {replicas:?}\n\
         [[engine]]\nname = 'airflow'\nairflow = {{ url = '{airflow}', token_file = 'token' }}\n\
         [[engine.target]]\nid = 'airflow/dag/{{dag_id}}'\nairflow_dag = '{{target.dag_id}}'\n",
        cluster.layout.shared_agent_key_path()
    );
    fs::write(home.join("agent.toml"), config).unwrap();
    fs::write(home.join("policy.toml"), &policies).unwrap();
    fs::copy(cluster.layout.root_path(), home.join("root.json")).unwrap();
    replace_private_file(&home.join("token"), b"sesame").unwrap();
    let mut agent = tokio::process::Command::from(quorate_command());
    agent.current_dir(home).args(["agent", "run", "--config", "agent.toml"]).kill_on_drop(true);
    let _agent = agent.stdout(std::process::Stdio::null()).spawn().unwrap();

    cluster.wait_for("the DAG to be paused", || {
        post_failed_runs(&cluster, &[&"orders".to_owned()]);
        paused.lock().unwrap().contains("orders").then_some(())
    });
    let targets = cluster.wait_for("a status", || cluster.status(0)).targets;
    let names = Vec::from_iter(targets.iter().map(|target| target.target.as_str()));
    assert_eq!(names, ["airflow/dag/etl", "airflow/dag/orders"]);

    let run = |command: &str| run_with_replicas(&cluster.http, home, &[], command);
    let (plan, replica) = (targets[1].plan, &replicas[0]);
    run(&format!("plan evidence {plan} --replica {replica} --write bundle"));
    assert_contains(&run(&format!("plan replay {plan} --bundle bundle")), "orders");
    assert_contains(&run("policy diff policy.toml --root root.json"), "in force");
    let status = quorate_command().args(["status", "--details", "--replica", replica]).output().unwrap();
    assert_contains(&String::from_utf8_lossy(&status.stdout), "1 object (airflow/dag/zebra)");
}

#[test]
fn the_simulated_agent_leaves_a_target_to_another_key() {
    let cluster = DevTestCluster::start(&ClusterOptions::default());
    let key = generate_secret_key(&cluster.directory().join("real.key")).unwrap().public();
    let key = Digest::from_bytes(key.to_bytes()).to_string();
    let enroll = ["agent", "enroll", "--target", EXAMPLE_TARGET_ID, "--agent-key", &key];
    let enrolled = cluster.command(Some(0), &enroll).output().unwrap();
    assert!(enrolled.status.success(), "{}", String::from_utf8_lossy(&enrolled.stderr));
    cluster.wait_for_event(AGENT_PROCESS_NAME, "not_served", |event| {
        event["error"].as_str().is_some_and(|error| error.contains("another key"))
    });
}
