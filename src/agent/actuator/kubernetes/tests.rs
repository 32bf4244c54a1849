//! Tests the actuator against responses recorded from a real API server with the objects in
//! `tests/data/recorded/kubernetes.yaml`.

use std::{path::Path, time::Duration};

use serde_json::{Value, json};

use super::{
    super::{Actuator as _, ActuatorError, recording::RecordedEngine},
    KubernetesActuator, KubernetesCluster, KubernetesSettings,
};
use crate::engine::EngineLimiter;
use quorate_documents::{
    fixtures::{certified_plan, plan},
    plan::{DesiredState, Limits, Plan, Preconditions},
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
use quorate_runtime::{causes::error_chain, durable::replace_private_file};
use quorate_types::Millis;

fn slots(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

fn scale_plan(from: u32, to: u32) -> Plan {
    Plan {
        limits: Limits::Slots { min: 0, max: 12, max_step: 12 },
        preconditions: Preconditions { state: slots(from) },
        desired: slots(to),
        rollback: slots(from),
        ..plan()
    }
}

fn pause_plan() -> Plan {
    Plan {
        limits: Limits::Switch {},
        preconditions: Preconditions { state: DesiredState::Running {} },
        desired: DesiredState::Paused {},
        rollback: DesiredState::Running {},
        ..plan()
    }
}

fn write_kubeconfig(directory: &Path, cluster: &Value, user: &Value) -> KubernetesSettings {
    let text = format!(
        "current-context: c\ncontexts:\n- name: c\n  context: {{cluster: c, user: u}}\nclusters:\n- name: c\n  cluster: {cluster}\n\
         users:\n- name: u\n  user: {user}\n"
    );
    let path = directory.join("kubeconfig");
    replace_private_file(&path, text.as_bytes()).expect("the directory is writable");
    KubernetesSettings {
        kubeconfig: Some(path),
        context: None,
        ca_file: None,
        timeout: Duration::from_secs(60),
    }
}

fn open_cluster(server: &str) -> KubernetesCluster {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let settings = write_kubeconfig(directory.path(), &json!({ "server": server }), &json!({}));
    KubernetesCluster::open(&settings).expect("the kubeconfig is valid")
}

fn actuator(cluster: &KubernetesCluster, object: &str) -> KubernetesActuator {
    cluster.actuator(object.parse().expect(object))
}

async fn set(actuator: &KubernetesActuator, plan: &Plan, goal: ApplyGoal) -> Result<(), ActuatorError> {
    actuator.set(&certified_plan(plan), goal, PlanAttempt::FIRST).await
}

#[tokio::test]
async fn recorded_kubernetes_objects_are_scaled_and_suspended_with_the_least_permissions() {
    let engine = RecordedEngine::start("kubernetes-changes").await;
    let cluster = open_cluster(&format!("{}/as/agent", engine.url));
    for (object, plan) in [
        ("deployment/changes/workers", scale_plan(3, 0)),
        ("statefulset/changes/idle", scale_plan(0, 2)),
        ("rollouts.v1alpha1.argoproj.io/changes/canary", scale_plan(1, 4)),
        ("cronjob/changes/report", pause_plan()),
        ("cronworkflow/changes/nightly", pause_plan()),
    ] {
        let actuator = actuator(&cluster, object);
        assert_eq!(actuator.read(&plan).await.expect(object), plan.preconditions.state);
        actuator.check_permission(&plan).await.expect(object);
        for goal in [ApplyGoal::Desired, ApplyGoal::Rollback] {
            set(&actuator, &plan, goal).await.expect(object);
            assert_eq!(actuator.read(&plan).await.expect(object), goal.target_state_for(&plan));
        }
    }
    for (object, problem) in [
        ("deployment/changes/missing", "check the kind, namespace and name"),
        ("deployment/default/workers", "grant get and patch"),
        ("cronjob/changes/report", "which is a switch"),
    ] {
        let error = error_chain(&actuator(&cluster, object).read(&plan()).await.expect_err(object));
        assert!(error.contains(problem), "{error}");
    }
    actuator(&cluster, "deployment/lists/w1")
        .check_permission(&plan())
        .await
        .expect_err("it may not patch that");

    engine.finish();
}

#[tokio::test]
async fn recorded_kubernetes_change_after_the_read_is_kept_only_if_it_changed_the_size() {
    let engine = RecordedEngine::start("kubernetes-conflicts").await;
    let cluster = open_cluster(&engine.url);
    let agent = actuator(&cluster, "deployment/changes/contested");
    let edit = async |patch: Value| {
        let path = "/apis/apps/v1/namespaces/changes/deployments/contested";
        cluster.api.call::<Value>("edit", path, Some(&patch)).await.expect("an administrator may edit it");
    };

    assert_eq!(agent.read(&plan()).await.expect("it exists"), slots(3));
    edit(json!({"metadata": {"labels": {"team": "data"}}})).await;
    set(&agent, &plan(), ApplyGoal::Desired).await.expect("a new label is no conflict");

    assert_eq!(agent.read(&plan()).await.expect("it exists"), slots(6));
    edit(json!({"spec": {"replicas": 9}})).await;
    let error = set(&agent, &plan(), ApplyGoal::Rollback).await.expect_err("the size has changed");
    assert!(error.is_conflict() && error.to_string().contains("from 6 slots to 9 slots"), "{error}");
    assert_eq!(agent.read(&plan()).await.expect("it exists"), slots(9));
    engine.finish();
}

#[tokio::test]
async fn recorded_kubernetes_list_serves_many_targets_and_is_not_repeated_when_forbidden() {
    let engine = RecordedEngine::start("kubernetes-lists").await;
    for (user, expected) in [("", [Some(0), Some(1), Some(2), None]), ("/as/agent", [None; 4])] {
        let cluster = open_cluster(&format!("{}{user}", engine.url));
        let actuators =
            ["w0", "w1", "w2", "missing"].map(|name| actuator(&cluster, &format!("deployment/lists/{name}")));
        let max_age = if user.is_empty() { Millis::from_secs(3600) } else { Millis::ZERO };
        for (actuator, expected) in actuators.iter().zip(expected) {
            let listed = actuator.observe(&plan(), &EngineLimiter::for_single_target(), max_age).await;
            assert_eq!(
                listed.and_then(|listed| listed.expect("a list never fails").state),
                expected.map(slots)
            );
        }
    }
    engine.finish();
}
