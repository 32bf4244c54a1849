//! Tests the fleet workflow of docs/fleets.md with real processes: discovery, cluster creation, a signed
//! change, a plan and its evidence, a replica that starts from a checkpoint, and an epoch change.
//! `QUORATE_FLEET` sets the number of DAGs.
//!
//! The engines are mocks; `scripts/discover` queries real ones. Invariant: tests wait for conditions, never
//! for a fixed time.

#[path = "../support/recording.rs"]
mod recording;

use std::{collections::BTreeMap, fs, ops::Range, path::Path};

use crate::harness::{
    cluster::{quorate_command, temp_directory},
    http,
    manual_cluster::{CHECKPOINT_INTERVAL, ManualCluster, run_with_replicas},
};
use axum::{
    Json, Router,
    extract::Query,
    http::{HeaderMap, StatusCode},
    routing::{get, post},
};
use quorate_agent::AgentStateDir;
use quorate_config::key_file::generate_secret_key;
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::{clock::wall_clock, durable::replace_private_file};
use quorate_types::{Digest, Epoch, SecretKey};
use serde_json::{Value, json};

const EXAMPLE_POLICY_TOML: &str = include_str!("../data/policies/failures-over-a-period.toml");

type QueryParameters = Query<BTreeMap<String, String>>;

pub(crate) async fn serve(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("it is bound");
    tokio::spawn(async { axum::serve(listener, router).await });
    format!("http://{address}")
}

fn dag_name(number: usize) -> String {
    format!("warehouse_nightly_export_{number:05}")
}

/// Starts a mock Airflow with these DAGs, and returns the command-line arguments for discovering them. The
/// mock's paginated API returns fewer items per page than requested.
async fn start_mock_airflow(dags: Range<usize>) -> String {
    let page = move |Query(asked): QueryParameters| async move {
        let one = |number| json!({"dag_id": dag_name(number), "is_paused": false, "is_stale": false, "has_import_errors": false});
        let page: Vec<Value> =
            dags.clone().skip(asked["offset"].parse().expect("a number")).take(70).map(one).collect();
        Json(json!({"dags": page, "total_entries": dags.len()}))
    };
    format!(
        "airflow --only airflow/dag/* --url {}",
        serve(Router::new().route("/api/v2/dags", get(page))).await
    )
}

/// Runs `quorate targets discover` on the directory's policy.toml. Asserts that it exits with `code` and
/// prints `words`, and returns the resulting file.
fn run_discover_command(home: &Path, arguments: &str, code: i32, words: &str) -> String {
    let read = || fs::read_to_string(home.join("policy.toml")).expect("it is there");
    let before = read();
    let done =
        quorate_command().current_dir(home).args(["targets", "discover"]).args(arguments.split(' ')).output();
    let done = done.expect("the binary starts");
    let output = String::from_utf8([done.stdout, done.stderr].concat()).expect("it is text");
    assert!(
        done.status.code() == Some(code) && output.contains(words),
        "{arguments}: {}: {output}",
        done.status
    );
    assert_eq!(read() != before, code == 0 && arguments.contains("--write"), "{arguments}");
    read()
}

#[track_caller]
pub(crate) fn assert_contains(output: &str, words: &str) {
    assert!(output.contains(words), "no {words:?} in {output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn discovery_reads_all_pages_and_writes_nothing_after_a_suspicious_response() {
    let deployments = |headers: HeaderMap, Query(asked): QueryParameters| async move {
        let login = headers["authorization"].to_str().expect("it is text").to_owned();
        let (name, next) = if asked["continue"] == "a+/=" { ("second", "") } else { ("first", "a+/=") };
        let item = json!({"metadata": {"namespace": "data", "name": name}, "spec": {"replicas": 0}});
        let page = Json(json!({"items": [item], "metadata": {"continue": next}}));
        if login == "Bearer sesame" { Ok(page) } else { Err((StatusCode::UNAUTHORIZED, login)) }
    };
    let work_pools = |Json(asked): Json<Value>| async move {
        let all = [
            json!({"name": "open", "concurrency_limit": null}),
            json!({"name": "etl", "concurrency_limit": 4}),
        ];
        Json(
            all.into_iter()
                .zip(0..)
                .filter(|(_, at)| asked["offset"] == *at)
                .map(|(pool, _)| pool)
                .collect::<Vec<_>>(),
        )
    };
    let owned = json!({"metadata": {"namespace": "data", "name": "db", "ownerReferences": [{"controller": true}]}, "spec": {"replicas": 1}});
    let limits = |pools| json!({"instance": {"concurrencyLimits": pools}});
    let engines = Router::new()
        .route("/apis/apps/v1/deployments", get(deployments))
        .route("/apis/apps/v1/statefulsets", get(Json(json!({"items": [owned]}))))
        .route("/api/work_pools/count", post("2"))
        .route("/api/work_pools/filter", post(work_pools))
        .route("/graphql", post(Json(json!({"data": limits(json!([{"concurrencyKey": "db", "limit": 3}]))}))))
        .route("/broken/graphql", post(Json(json!({"data": limits(json!([])), "errors": ["no database"]}))))
        .route("/plus/graphql", post(async move |headers: HeaderMap| {
   Json(json!({"data": limits(json!([{"concurrencyKey": headers["dagster-cloud-api-token"].to_str().ok(), "limit": 1}]))}))
 }))
 .route("/empty/graphql", post(Json(json!({"data": limits(json!([]))}))))
        .route("/api/v2/dags", get(Json(json!({"dags": [], "total_entries": 3}))));
    let (url, home) = (serve(engines).await, temp_directory());
    fs::write(home.path().join("policy.toml"), EXAMPLE_POLICY_TOML).expect("the test has write access");
    replace_private_file(&home.path().join("token"), b"sesame\n").expect("the test has write access");
    let rows = [
        (
            "kubernetes --engine-token-file token --write --url URL",
            0,
            "+ kubernetes/deployment/data/second (size 0)",
        ),
        (
            "kubernetes --engine-token-file token --url URL",
            0,
            "data/db: unsuitable as a target, because a controller",
        ),
        ("kubernetes --engine-token-file token --kubeconfig k", 2, "cannot be used with"),
        ("kubernetes --user u --password-file token --url URL", 1, "Basic (secret)"),
        ("prefect --url URL", 0, "prefect/work-pool/open: not added, because it has no limit"),
        ("prefect --write --url URL/api/", 0, "+ prefect/work-pool/etl (size 4)"),
        ("dagster --write --url URL", 0, "+ dagster/pool/db (size 3)"),
        ("dagster --write --url URL/broken", 1, "no database"),
        ("dagster --except */db --url URL/empty", 0, "needs no change"),
        ("dagster --write --url URL/empty", 4, "add --force"),
        ("dagster --write --force --url URL/empty", 0, "- dagster/pool/db"),
        ("dagster --engine-token-file token --url URL/plus", 0, "+ dagster/pool/sesame"),
        ("dagster --only db* --url URL", 2, "full target names"),
        ("airflow --write --url URL", 1, "the engine's list of resources changed while it was read"),
    ];
    for (arguments, code, words) in rows {
        assert!(
            run_discover_command(home.path(), &arguments.replace("URL", &url), code, words)
                .starts_with(EXAMPLE_POLICY_TOML)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recorded_kubernetes_discovery_skips_system_and_autoscaled_workloads_but_keeps_their_targets() {
    let (engine, home) = (recording::RecordedEngine::start("kubernetes-discovery").await, temp_directory());
    let run = |arguments: &str, code, words| {
        let arguments = format!("kubernetes --except */changes/* --except */lists/* {arguments}");
        run_discover_command(home.path(), &arguments.replace("URL", &engine.url), code, words)
    };
    let write =
        |name: &str, text: &str| fs::write(home.path().join(name), text).expect("the test has write access");
    write("policy.toml", "");
    let context = json!([{"name": "c", "context": {"cluster": "c"}}]);
    write(
        "kubeconfig",
        &json!({"contexts": context, "clusters": [{"name": "c", "cluster": {"server": engine.url}}]})
            .to_string(),
    );

    let file = run(
        "--write --kubeconfig kubeconfig --kube-context c",
        0,
        "kube-system/dns: not added, because it is in a system",
    );
    let file = quorate_config::PolicyFile::parse("policy.toml", &file).expect("it is valid");
    let targets = &file.placeholder_genesis().targets;
    assert_eq!(
        Vec::from_iter(targets.iter().map(|target| target.id.as_str())),
        [
            "kubernetes/deployment/data/idle",
            "kubernetes/deployment/data/keda-from-agent",
            "kubernetes/statefulset/data/brokers"
        ]
    );
    assert!(format!("{:?}", targets[0].kind).contains("max: 4"), "{:?}", targets[0].kind);
    run("--url URL", 0, "data/keda-from-queue: unsuitable as a target, because KEDA");

    run("--write --namespace kube-system --url URL", 0, "+ kubernetes/deployment/kube-system/dns");
    run("--namespace dta --url URL", 2, "the namespace \"dta\" does not exist");
    run("--url URL/as/viewer", 1, "pass a --namespace");
    run("--write --namespace data --url URL/as/viewer", 0, "may not list horizontalpodautoscalers");
    run("--namespace data --url URL/as/viewer", 0, "skipped statefulsets");
    run(
        "--url URL",
        0,
        "0 to remove, 5 unchanged\n  note: kubernetes/deployment/data/keda-from-queue: unsuitable",
    );
    run("--url URL", 0, "data/web: unsuitable as a target, because a HorizontalPodAutoscaler");
    engine.finish();
}

/// An exec actuator that records its verb in the file `calls`. A target whose name contains the text in the
/// file `broken` fails with an escape sequence.
const RECORDING_ACTUATOR: &str = r#"
echo "$2" >>calls
if [ -f broken ] && read -r part <broken; then
    case "$1" in *"$part"*) printf '\033[2Jdenied\nok forged' >&2; exit 1;; esac
fi
echo '{"kind":"running"}'
"#;

/// Runs `quorate agent check`, asserts its exit code, and returns its standard output.
#[track_caller]
fn run_agent_check(home: &Path, arguments: &str, code: i32) -> String {
    let done =
        quorate_command().current_dir(home).args(["agent", "check"]).args(arguments.split(' ')).output();
    let done = done.expect("the binary starts");
    let output = String::from_utf8(done.stdout).expect("it is text");
    assert_eq!(done.status.code(), Some(code), "{output}{}", String::from_utf8_lossy(&done.stderr));
    output
}

/// Starts a cluster with `count` DAGs, and writes the files of an agent whose key is bound to all of them.
async fn start_cluster_for_agent_check(home: &Path, count: usize) -> ManualCluster {
    let write = |name: &str, text: &str| fs::write(home.join(name), text).expect("the test has write access");
    write("policy.toml", EXAMPLE_POLICY_TOML);
    let key = generate_secret_key(&home.join("agent.key")).expect("the test has write access");
    generate_secret_key(&home.join("other.key")).expect("the test has write access");
    let agent = Digest::from_bytes(key.public().to_bytes());
    let arguments = format!("{} --agent {agent} --write", start_mock_airflow(0..count).await);
    let text = run_discover_command(home, &arguments, 0, &format!("covers {count} targets"));
    let cycle = format!("[cycle]\nwindow = '{}s'\nactivation_limit = '1m'\n", count.div_ceil(1000));
    let mut cluster = ManualCluster::create_with_policies(&(cycle + &text), "1", &[None, None, None, None]);
    (0..4).for_each(|index| cluster.start(index));
    fs::copy(cluster.layout.root_path(), home.join("root.json")).expect("the test has write access");
    let replicas: Vec<String> = cluster.http.iter().map(|address| format!("http://{address}")).collect();
    write("actuator", RECORDING_ACTUATOR);
    write(
        "agent.toml",
        &format!(
            "root_file = 'root.json'\nkey_file = 'agent.key'\nstate_dir = 'state'\nreplicas = {replicas:?}\n\
             [[engine]]\nname = 'scripts'\n[[engine.target]]\nid = 'airflow/dag/{{dag_id}}'\n\
             command = ['sh', 'actuator', '{{target.dag_id}}']\n"
        ),
    );
    cluster.wait_for("each replica to serve all heads", || {
        let has_all_heads = |address: &_| {
            let body: Value = serde_json::from_slice(&http::get(*address, "/v1/heads")?).ok()?;
            (body["heads"].as_array()?.len() == count.div_ceil(256)).then_some(())
        };
        cluster.http.iter().try_for_each(has_all_heads)
    });
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_check_reports_each_problem_briefly_and_changes_nothing() {
    let count: usize = std::env::var("QUORATE_FLEET").map_or(300, |count| count.parse().expect("a number"));
    let directory = temp_directory();
    let home = directory.path();
    let mut cluster = start_cluster_for_agent_check(home, count).await;
    let calls = || fs::read_to_string(home.join("calls")).expect("the actuator has run");

    let passed = run_agent_check(home, "--config agent.toml", 0);
    for words in
        ["4 replicas: reachable", &format!("{count} targets: key "), &format!("{count} targets: readable")]
    {
        assert_contains(&passed, words);
    }
    assert_contains(&passed, "only a change would show whether the login may make it");
    assert_eq!((passed.lines().count(), calls()), (5, "read\n".repeat(count)), "{passed}");

    let unbound = run_agent_check(home, "--config agent.toml --key other.key", 1);
    assert_contains(&unbound, &format!("and {} more", count - 3));
    assert_contains(&unbound, "`quorate agent enroll");
    assert_eq!(calls().lines().count(), count, "a target is not read without authorization");

    let replicas = format!("--replica http://{},http://{}", cluster.http[0], cluster.http[1]);
    let single = format!(
        "{replicas} --root root.json --key agent.key --state-dir state --actuator worker-pool --slots 1"
    );
    run_agent_check(home, &format!("{single} --target airflow/dag/{}", dag_name(7)), 0);
    assert_contains(
        &run_agent_check(home, &format!("{single} --target typo"), 1),
        "no head lists this target",
    );
    assert!(!home.join("state").exists(), "the check must not create the state directory");

    // The check follows the chain of roots, and works while an agent holds the lock on the state directory.
    start_next_epoch(&cluster, |command| run_with_replicas(&cluster.http, home, &[], command));
    let root = VerifiedRoot::verify_pinned(&fs::read(home.join("root.json")).expect("it was copied"));
    let _locked =
        AgentStateDir::open(&home.join("state"), &root.expect("it is valid")).expect("it is unused");
    cluster.wait_for("a check in the next epoch", || {
        (0..4)
            .try_for_each(|index| cluster.status(index).filter(|it| it.epoch == Epoch::new(2)).map(drop))?;
        let done =
            quorate_command().current_dir(home).args(["agent", "check", "--config", "agent.toml"]).output();
        done.expect("the binary starts").status.success().then_some(())
    });
    assert!(!home.join("state/roots.json").exists(), "the check must not save the new root");

    cluster.kill(3);
    fs::write(home.join("broken"), "_0001\n").expect("the test has write access");
    let failed = run_agent_check(home, "--config agent.toml", 1);
    for words in
        [&format!("failed   replica  http://{}", cluster.http[3]), "denied", "and 7 more", "11 checks failed"]
    {
        assert_contains(&failed, words);
    }
    assert!(
        !failed.contains('\u{1b}') && !failed.contains("\nok forged") && failed.lines().count() < 15,
        "{failed}"
    );
    let records = run_agent_check(home, "--config agent.toml -o jsonl", 1);
    let records: Vec<Value> =
        records.lines().map(|line| serde_json::from_str(line).expect("it is JSON")).collect();
    let problems =
        records.iter().filter(|record| record["outcome"] == "failed" && record["next"].is_string());
    assert_eq!((problems.count(), records.len()), (11, 5 + 2 * count));
}

/// Has three owners sign an unchanged root, and submits it.
fn start_next_epoch(cluster: &ManualCluster, run: impl Fn(&str) -> String) {
    run("cluster propose next.toml --root root.json");
    let proposed = run("cluster propose next.toml --root root.json");
    let fingerprint =
        proposed.rsplit_once(": ").expect("the fingerprint is printed").1.trim().replace(' ', "");
    for key in (0..3).map(|owner| cluster.layout.owner_key_path(owner)) {
        let files = format!("next.toml --after root.json --root root-2.json --owner-key {}", key.display());
        run(&format!("cluster sign {files} --fingerprint {fingerprint}"));
    }
    run("cluster submit root-2.json --root root.json");
}

/// Posts telemetry that reports three failed runs for each of these DAGs.
pub(crate) fn post_failed_runs(cluster: &ManualCluster, dags: &[&String]) {
    let sample = |dag| {
        let attributes = json!({"dag_id": dag, "run_type": "scheduled"});
        json!({"name": "airflow.dagrun.duration.failed", "kind": "increase", "value": 3, "at_ms": wall_clock(), "attributes": attributes})
    };
    let body =
        json!({"source": "airflow", "samples": dags.iter().map(sample).collect::<Vec<_>>()}).to_string();
    cluster
        .http
        .iter()
        .for_each(|endpoint| http::post_best_effort(*endpoint, "/v1/samples", body.as_bytes()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_policy_file_manages_many_dags_from_cluster_creation_into_the_next_epoch() {
    let count: usize = std::env::var("QUORATE_FLEET").map_or(300, |count| count.parse().expect("a number"));
    let (directory, half) = (temp_directory(), count / 2);
    let home = directory.path();
    fs::write(home.join("policy.toml"), EXAMPLE_POLICY_TOML).expect("the test has write access");
    let agent = Digest::from_bytes(SecretKey::from_seed(&[7; 32]).public().to_bytes());
    let arguments = format!("{} --agent {agent} --write", start_mock_airflow(0..count).await);
    let text =
        run_discover_command(home, &arguments, 0, &format!("covers {count} targets, {count} in shadow mode"));
    let text = text.replace(", mode = \"shadow\"", "");
    fs::write(home.join("policy.toml"), &text).expect("the test has write access");
    let window = count.div_ceil(1000);
    let cycle = format!(
        "[cycle]\nwindow = '{window}s'\nactivation_limit = '1m'\ncheckpoint_interval = {CHECKPOINT_INTERVAL}\n"
    );
    let mut cluster = ManualCluster::create_with_policies(&(cycle + &text), "1", &[None, None, None, None]);
    (0..3).for_each(|index| cluster.start(index));
    let (replicas, layout) = (cluster.http.clone(), cluster.layout.clone());
    let run = |command: &str| run_with_replicas(&replicas[..3], home, &[], command);
    fs::copy(layout.root_path(), home.join("root.json")).expect("the test has write access");

    // Replace half of the DAGs in one request, which exceeds the size limit for all other documents.
    let arguments = format!("{} --write", start_mock_airflow(half..half + count).await);
    run_discover_command(home, &arguments, 0, &format!("{half} to add in shadow mode, {half} to remove"));
    let diff = run("policy diff policy.toml --root root.json");
    assert_contains(&diff, &format!(", {half} in shadow mode; {half} new"));
    for (operator, words) in ["2 more owners", "1 more owner", "in force"].into_iter().enumerate() {
        let key = layout.operator_key_path(operator);
        assert_contains(
            &run(&format!("policy apply policy.toml --root root.json --operator-key {}", key.display())),
            words,
        );
    }

    let (old, new, quiet) = (dag_name(half), dag_name(count), dag_name(half + 1));
    let target = |cluster: &ManualCluster, index, dag: &str| {
        cluster.status(index)?.targets.into_iter().find(|target| target.target.as_str().ends_with(dag))
    };
    let planned = |cluster: &ManualCluster, index, dag: &String| {
        cluster.wait_for("a plan", || {
            post_failed_runs(cluster, &[dag, &new]);
            Some(target(cluster, index, dag)?.plan).filter(|plan| *plan != Digest::ZERO)
        })
    };
    let plan = planned(&cluster, 0, &old);
    let replica = format!("--replica http://{}", replicas[0]);
    // The replica has no database, and its memory holds only a few bundles of a large fleet.
    run(&format!("plan evidence {plan} {replica} --write bundle"));
    let checked = run(&format!("policy check policy.toml {replica}"));
    assert_contains(
        &checked,
        &format!("{old} matches 1 series\n    airflow.dagrun.duration.failed{{dag_id=\"{old}\""),
    );
    assert_contains(&checked, &format!("in {} of the {count} instances", count - 2));
    assert_contains(&run(&format!("plan replay {plan} --bundle bundle")), &old);
    let explained = run(&format!("plan explain {plan} --bundle bundle"));
    assert_contains(&explained, &format!("plan for airflow/dag/{old}: running -> paused"));
    assert_contains(&explained, &format!("{} more instances", count - 1));
    let explained = run(&format!("plan explain --bundle bundle --target */{new}"));
    assert_contains(&explained, &format!("keeps-failing@airflow/dag/{new}"));
    let advised =
        cluster.wait_for("advice", || target(&cluster, 0, &new).filter(|new| !new.advice.is_empty()));
    assert_eq!(advised.plan, Digest::ZERO);

    let height = cluster.wait_for_checkpoints(0, 2);
    cluster.start(3);
    cluster.wait_for_agreement_above(3, 0, height);
    start_next_epoch(&cluster, run);
    cluster.wait_for("the next epoch", || cluster.status(3).filter(|status| status.epoch == Epoch::new(2)));
    planned(&cluster, 3, &quiet);
    assert_contains(&run("policy diff policy.toml --root root.json"), "in force");
    let url = format!("http://{}", replicas[3]);
    let status = quorate_command().args(["status", "--details", "--replica", &url]).output();
    let status = String::from_utf8(status.expect("the binary starts").stdout).expect("it is text");
    assert!(status.contains("policies: ") && status.lines().count() < 100, "{status}");
}
