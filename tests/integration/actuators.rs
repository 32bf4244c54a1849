//! Tests a real agent and cluster against a mock Airflow that replays recorded responses. A rejected change
//! leaves the pool unchanged and is reported in a signed receipt. An accepted change is read back.
//!
//! Invariant: tests wait for conditions, never for a fixed time.

#[expect(dead_code, reason = "the actuator's own tests use the rest")]
#[path = "../support/airflow.rs"]
mod recorded;

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::PermissionsExt as _,
    process::{Child, Stdio},
};

use crate::harness::cluster::{ClusterOptions, DevTestCluster, EXAMPLE_TARGET_ID, REPLICAS, quorate_command};
use axum::http::StatusCode;
use quorate_config::bootstrap::ClusterLayout;
use quorate_runtime::lifecycle::EXIT_WITH_PARENT_ENV;
use quorate_types::TargetId;
use recorded::{PASSWORD, RecordedAirflow, USER};
use serde_json::{Value, json};

/// A backlog that exceeds the example policy's threshold of 20.
const HIGH_BACKLOG: i64 = 30;

/// An agent process that is killed on drop.
struct AirflowAgentProcess(Child);

impl AirflowAgentProcess {
    /// Starts an agent for the cluster's target, acting on the Airflow pool `extract_pool`.
    fn start(cluster: &DevTestCluster, airflow: &RecordedAirflow) -> Self {
        let layout = ClusterLayout::new(cluster.directory().to_owned());
        let target = TargetId::new(EXAMPLE_TARGET_ID).expect("a valid name");
        let password = cluster.directory().join("airflow-password");
        fs::write(&password, PASSWORD).expect("the directory is writable");
        fs::set_permissions(&password, Permissions::from_mode(0o600)).expect("the test has write access");
        let log =
            |name: &str| File::create(cluster.directory().join(name)).expect("the directory is writable");
        let mut command = quorate_command();
        command.args(["-o", "jsonl", "agent", "run", "--target", EXAMPLE_TARGET_ID, "--stale-after", "10"]);
        for index in 0..REPLICAS {
            command.arg("--replica").arg(format!("http://{}", cluster.http_address(index)));
        }
        command
            .args(["--actuator", "airflow", "--airflow", &airflow.url, "--airflow-pool", "extract_pool"])
            .args(["--airflow-user", USER, "--airflow-password-file"])
            .arg(&password)
            .arg("--root")
            .arg(layout.root_path())
            .arg("--key")
            .arg(layout.agent_key_path(&target))
            .arg("--state-dir")
            .arg(layout.agent_dir(&target).join("state"))
            .env(EXIT_WITH_PARENT_ENV, "1")
            .stdin(Stdio::piped())
            .stdout(log("agent.jsonl"))
            .stderr(log("agent.log"));
        Self(command.spawn().expect("the binary starts"))
    }
}

impl Drop for AirflowAgentProcess {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits for the agent's first event of type `event` that matches the predicate.
fn wait_for_agent_event(cluster: &DevTestCluster, event: &str, is_it: impl Fn(&Value) -> bool) -> Value {
    cluster.wait_for(&format!("{event} of the agent"), || {
        let text = fs::read_to_string(cluster.directory().join("agent.jsonl")).unwrap_or_default();
        // The last line may be half written.
        let mut all = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        all.find(|reported| reported["event"] == event && is_it(reported))
    })
}

#[test]
fn a_change_rejected_by_airflow_has_no_effect_and_the_next_plan_changes_the_pool() {
    let runtime = tokio::runtime::Runtime::new().expect("threads can be started");
    let airflow = runtime.block_on(RecordedAirflow::start());
    let cluster = DevTestCluster::start(&ClusterOptions { no_agents: true, ..ClusterOptions::default() });
    let _agent = AirflowAgentProcess::start(&cluster, &airflow);
    wait_for_agent_event(&cluster, "started", |_| true);
    let engine = cluster.start_engine();
    cluster.wait_for_event("r0", "window_final", |reported| {
        reported["series"] != 0 && reported["reports"] == REPLICAS
    });

    airflow.lock_state().refuses_changes = Some(StatusCode::FORBIDDEN);
    engine.set_backlog(HIGH_BACKLOG);
    let refused = cluster.wait_for_event("r0", "receipt_logged", |receipt| {
        receipt["outcome"] == json!({ "kind": "refused", "why": "target_failed" })
    });
    let failed = wait_for_agent_event(&cluster, "target_failed", |failed| failed["seq"] == refused["seq"]);
    let error = failed["error"].as_str().expect("the event has an error message");
    assert!(error.contains("cannot set Airflow pool extract_pool to 6 slots"), "{error}");
    assert!(error.contains("403 Forbidden") && error.contains("next:"), "{error}");
    assert_eq!(airflow.lock_state().slots["extract_pool"], 3);

    // Expire the token as well. The agent must log in again automatically.
    airflow.lock_state().refuses_changes = None;
    airflow.lock_state().token = "token-2".to_owned();
    let applied = cluster.wait_for_event("r0", "receipt_logged", |receipt| {
        receipt["seq"].as_u64() > refused["seq"].as_u64() && receipt["outcome"]["kind"] == "applied"
    });
    assert_eq!(airflow.lock_state().slots["extract_pool"], 6);
    let read_back = wait_for_agent_event(&cluster, "read_back", |read| read["seq"] == applied["seq"]);
    assert_eq!(read_back["state"], json!({ "kind": "slots", "slots": 6 }));
    let text = fs::read_to_string(cluster.directory().join("agent.log")).unwrap_or_default();
    assert!(!text.contains("token-") && !text.contains(PASSWORD), "{text}");
}
