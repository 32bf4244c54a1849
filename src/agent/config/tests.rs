//! Tests which agent config files are rejected, and which requests the valid ones produce.

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use axum::{Json, Router, http::Uri};
use serde_json::json;
use tokio::{net::TcpListener, task::JoinSet};

use super::{AGENT_EXAMPLE, AgentFile, ConfiguredTargets};
use crate::{TargetProvider as _, actuator::Actuator as _};
use quorate_documents::{fixtures::plan, plan::DesiredState};
use quorate_runtime::durable::replace_private_file;
use quorate_types::TargetId;

#[test]
fn config_errors_are_reported_with_their_location() {
    for (right, wrong, reported) in [
        ("at_once = 8", "at_once = 0", "f:21:11: invalid value"),
        ("at_once = 8", "atonce = 8", "did you mean `at_once`?"),
        ("name = \"trial\"", "name = \"prefect\"", "another engine has this name"),
        ("stale_after = \"30s\"", "stale_after = \"0s\"", "at least 1s"),
        ("\"{target.pool}\"", "\"{target.name}\"", "airflow/pool/{pool} has no {name}"),
        ("\"{target.pool}\"", "\"{pool}\"", "would all change the same resource"),
        ("user = \"quorate\"", "token_file = \"t\"", "needs one login"),
        ("http_file =", "airflow_dag =", "this target's engine needs `airflow"),
        ("http_file =", "# http_file =", "give exactly one of"),
        ("command_timeout =", "http_file =", "give exactly one of"),
        ("kubernetes = { kubeconfig", "# ", "this target's engine needs `kubernetes = {}`"),
        ("{target.kind}/", "pod/", "unknown kind \"pod\""),
        ("billing_*", "billing ?", "is not a valid target name or pattern"),
        ("[\"trial/a\", \"trial/b\"]", "[]", "`id` must list at least one target"),
        (AGENT_EXAMPLE, "", "the file has no [[engine]]"),
    ] {
        let error =
            AgentFile::parse("f", &AGENT_EXAMPLE.replace(right, wrong), Path::new("")).expect_err(wrong);
        assert!(error.to_string().contains(reported), "{wrong}: {error}");
    }
}

#[test]
fn airflow_gets_fewer_concurrent_requests_than_other_engines_by_default() {
    let text = AGENT_EXAMPLE.replace("at_once =", "# at_once =");
    let file = AgentFile::parse("f", &text, Path::new("")).expect("the example is valid");
    let limits = file.engines.iter().map(|engine| (engine.name.as_str(), engine.max_concurrency.get()));
    let limits = std::collections::BTreeMap::from_iter(limits);
    assert_eq!((limits["airflow"], limits["prefect"]), (8, 48));
}

#[tokio::test]
async fn targets_of_one_engine_are_read_by_their_own_names_and_share_one_login() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let note = Arc::clone(&asked);
    let engine = Router::new().fallback(async move |uri: Uri| {
        note.lock().expect("the lock is not poisoned").push(uri.path().to_owned());
        Json(json!({"access_token": "token", "slots": 7, "include_deferred": false,
            "metadata": {"name": "d", "resourceVersion": "1"}, "spec": {"replicas": 7}}))
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(listener, engine).into_future());
    let directory = tempfile::tempdir().expect("a temporary directory");
    let write = |name, text: &str| {
        replace_private_file(&directory.path().join(name), text.as_bytes()).expect("the test owns the path");
    };
    let requests = include_str!("../../../examples/engines/prefect-work-pool.toml")
        .replace("http://127.0.0.1:4200", &url)
        .replace("/concurrency_limit", "/slots");
    write("airflow.password", "secret");
    write("prefect.toml", &requests);
    let kubeconfig = json!({
        "contexts": [{"name": "production", "context": {"cluster": "a"}}],
        "clusters": [{"name": "a", "cluster": {"server": url}}],
    });
    write("kubeconfig", &kubeconfig.to_string());
    let text = AGENT_EXAMPLE
        .replace("https://airflow.example", &url)
        .replace("worker_pool_metrics", "# ")
        .replace("\"./scale\"", r#""sh", "-c", 'printf "{\"kind\":\"slots\",\"slots\":$1}"'"#);
    let file = AgentFile::parse("f", &text, directory.path()).expect("it is the example");
    let error =
        ConfiguredTargets::open(&file, directory.path()).expect_err("the request file hard-codes one pool");
    assert!(error.message().contains("prefect.toml: these targets would all change the same"), "{error}");
    write("prefect.toml", &requests.replace("work_pools/etl", "work_pools/{target.work_pool}"));
    let mut targets = ConfiguredTargets::open(&file, directory.path()).expect("all referenced files exist");

    let mut actuator = |name: &str| targets.actuator(&TargetId::new(name).expect(name));
    assert!(actuator("airflow/dag/billing_eu").is_none() && actuator("other").is_none());
    let mut readings = JoinSet::new();
    for name in [
        "airflow/pool/a",
        "airflow/pool/b",
        "prefect/work-pool/c",
        "scripts/web/7",
        "kubernetes/statefulset/n/d",
    ] {
        let (actuator, _) = actuator(name).expect(name).expect(name);
        readings.spawn(async move { actuator.read(&plan()).await.expect(name) });
    }
    assert_eq!(readings.join_all().await, [DesiredState::Slots { slots: 7 }; 5]);
    let mut asked = asked.lock().expect("the lock is not poisoned").clone();
    asked.sort();
    assert_eq!(
        asked,
        [
            "/api/v2/pools/a",
            "/api/v2/pools/b",
            "/api/work_pools/c",
            "/apis/apps/v1/namespaces/n/statefulsets/d/scale",
            "/auth/token"
        ]
    );
    let unmatched = [
        "airflow/dag/{dag_id}",
        "airflow/failed-tasks/{dag_id}",
        "airflow/gaps/{dag_id}",
        "kubernetes/deployment/scaled-by-keda/{name}",
        "trial/a",
        "trial/b",
    ];
    assert_eq!(targets.unmatched(), unmatched);
}
