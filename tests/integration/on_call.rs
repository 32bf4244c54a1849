//! Tests `why`, `history`, `review`, `audit`, the status summary and the webhook against real replicas.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpListener,
    process::{Output, Stdio},
    sync::{Arc, Mutex},
};

use crate::harness::cluster::{ClusterOptions, DevTestCluster, EXAMPLE_TARGET_ID, REPLICAS, quorate_command};
use quorate_types::{UnixMillis, Utc};
use serde_json::Value;

const THRESHOLD_DIFF: &str = r#"when.above: "20" -> "25""#;
const POLICY: &str = "extract-backlog";

/// Runs a command with human-readable output, and types `input`.
fn run_typing(cluster: &DevTestCluster, words: &[&str], input: &str) -> Output {
    let urls = Vec::from_iter((0..REPLICAS).map(|index| format!("http://{}", cluster.http_address(index))));
    let mut command = quorate_command();
    command
        .current_dir(cluster.directory())
        .args(words)
        .env("QUORATE_REPLICAS", urls.join(","))
        .env("QUORATE_ROOT", "root.json");
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the setup works");
    // A command that reads nothing may already have exited.
    let _ = child.stdin.take().expect("the setup works").write_all(input.as_bytes());
    child.wait_with_output().expect("the setup works")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[track_caller]
fn assert_output(output: &Output, code: i32, parts: &[&str]) {
    let text = text(output);
    assert!(
        output.status.code() == Some(code) && parts.iter().all(|part| text.contains(part)),
        "{parts:?}, {}:\n{text}",
        output.status
    );
}

fn records(cluster: &DevTestCluster, words: &[&str]) -> Vec<Value> {
    let output = cluster.command(None, words).output().expect("the setup works");
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(|line| serde_json::from_str(line).expect("a JSON line"))
        .collect()
}

/// Waits until enough replicas give this reason.
fn await_reason(cluster: &DevTestCluster, more: &[&str], reason: &str) -> Value {
    cluster.wait_for(&format!("the reason {reason}"), || {
        records(cluster, &[&["why", POLICY], more].concat())
            .pop()
            .filter(|it| it["reason"] == reason && it["confirmed"] == true)
    })
}

fn await_entry(cluster: &DevTestCluster, filter: &[&str], kind: &str) -> Value {
    cluster.wait_for(&format!("a history entry of kind {kind}"), || {
        let entries = records(cluster, &[&["history", "--limit", "1000"], filter].concat());
        entries.into_iter().find(|it| it["kind"] == kind && it["confirmed"] == true)
    })
}

/// Starts a chat server that rejects its first message, and returns its URL and the messages that it accepts.
pub(crate) fn start_chat_server() -> (String, Arc<Mutex<String>>) {
    let (listener, messages) =
        (TcpListener::bind("127.0.0.1:0").expect("the setup works"), Arc::new(Mutex::new(String::new())));
    let (url, received) =
        (format!("http://{}/secret", listener.local_addr().expect("the setup works")), Arc::clone(&messages));
    std::thread::spawn(move || {
        for (nth, stream) in listener.incoming().flatten().enumerate() {
            let mut reader = BufReader::new(&stream);
            let headers = Vec::from_iter(
                reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()),
            );
            let length = headers.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let body: Value = serde_json::from_reader(reader.take(length.unwrap_or(0))).unwrap_or_default();
            if nth > 0 {
                received.lock().expect("no panic").push_str(body["text"].as_str().unwrap_or_default());
            }
            let status = if nth > 0 { "200 OK" } else { "503 Unavailable" };
            let _ = write!(&stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        }
    });
    (url, messages)
}

/// Starts a cluster whose policy makes one plan, which needs one approval.
fn start_cluster() -> DevTestCluster {
    let policy = vec![
        (r#"risk = "low""#, "risk = \"low\"\napprovals = { needed = 1, within = \"3h\" }"),
        (r#"expiry = "15m""#, r#"expiry = "6h""#),
        (r#"verify_within = "5m""#, r#"verify_within = "6h""#),
    ];
    DevTestCluster::start(&ClusterOptions { policy, ..ClusterOptions::default() })
}

#[test]
fn the_webhook_and_the_trace_exporter_use_the_proxy() {
    let proxy = TcpListener::bind("127.0.0.1:0").expect("the setup works");
    let proxy_url = format!("http://{}", proxy.local_addr().expect("the setup works"));
    let requests = Arc::new(Mutex::new(String::new()));
    let received = Arc::clone(&requests);
    std::thread::spawn(move || {
        for stream in proxy.incoming().flatten() {
            let line = BufReader::new(stream).lines().next().and_then(Result::ok);
            received.lock().expect("no panic").push_str(&line.unwrap_or_default());
        }
    });
    let mut cluster = start_cluster();
    let config = cluster.replica_file(3);
    fs::write(config.with_file_name("webhook.url"), "https://chat.invalid/hook").expect("the setup works");
    let settings = fs::read_to_string(&config).expect("the setup works");
    fs::write(&config, format!("webhook_url_file = \"webhook.url\"\n{settings}")).expect("the setup works");
    cluster.kill(&[3]);
    let mut replica = quorate_command();
    replica.args(["run", "--otlp-traces", "https://collector.invalid:4318", "--config"]).arg(config);
    replica.env("HTTPS_PROXY", proxy_url).env("NO_PROXY", "chat.invalid:8443");
    cluster.replace_replica(3, replica);
    cluster.wait_for("the restarted replica to answer", || cluster.status(3));

    let engine = cluster.start_engine();
    engine.set_backlog(30);
    for tunnel in ["CONNECT chat.invalid:443 ", "CONNECT collector.invalid:4318 "] {
        cluster.wait_for(tunnel, || requests.lock().expect("no panic").contains(tunnel).then_some(()));
    }
}

#[test]
fn an_incident_can_be_explained_reviewed_and_audited() {
    let mut cluster = start_cluster();
    let (url, messages) = start_chat_server();
    let config = cluster.replica_file(3);
    fs::write(config.with_file_name("webhook.url"), format!("{url}\n")).expect("the setup works");
    fs::write(
        &config,
        format!(
            "webhook_url_file = \"webhook.url\"\n{}",
            fs::read_to_string(&config).expect("the setup works")
        ),
    )
    .expect("the setup works");
    cluster.kill(&[3]);
    cluster.restart(3);
    let run = |cluster: &DevTestCluster, words: &[&str]| run_typing(cluster, words, "");

    await_reason(&cluster, &[], "never_seen");
    assert_output(&run(&cluster, &["why", "extract-backlgo"]), 1, &["did you mean extract-backlog?"]);
    let engine = cluster.start_engine();
    engine.set_backlog(2);
    await_reason(&cluster, &[], "no_symptom");
    engine.set_backlog(30);
    let waiting = await_reason(&cluster, &[], "approval");

    // Only the word itself signs.
    let review = ["review", "--operator-key", "operators/operator-1.key"];
    // The reading is "at least 30" if a busy machine delays telemetry.
    let shown = [
        "policy     extract-backlog",
        " 30 (newest value",
        "at least 20",
        "3 -> 6 slots",
        "rollback   3 slots",
    ];
    assert_output(&run_typing(&cluster, &review, "y\n"), 0, &shown);
    await_reason(&cluster, &[], "approval");
    assert_output(&run_typing(&cluster, &review, "approve\n"), 0, &["committed"]);
    let receipt = await_entry(&cluster, &["--policy", POLICY], "receipt");
    assert_eq!((&receipt["outcome"], &receipt["plan"]), (&"applied".into(), &waiting["plan"]));
    await_reason(&cluster, &[], "evaluating");
    assert_output(&run(&cluster, &["plan", "list"]), 0, &["policy extract-backlog, outcome applied"]);

    // The past is explained from the database, also by a replica that has restarted since.
    cluster
        .wait_for("the webhook", || messages.lock().expect("no panic").contains("*Applied*").then_some(()));
    cluster.kill(&[3]);
    cluster.restart(3);
    assert_output(&run(&cluster, &["stop", "--all", "--operator-key", "operators/operator-2.key"]), 0, &[]);
    await_reason(&cluster, &[], "stopped");
    assert_eq!(
        await_entry(&cluster, &["--target", EXAMPLE_TARGET_ID], "stop")["who"],
        "operator-2 (owner-2)"
    );
    let planned = await_entry(&cluster, &[], "plan")["time_ms"].as_u64().expect("a number");
    let (then, approved) =
        (Utc(UnixMillis::new(planned)).to_rfc_3339(), await_entry(&cluster, &[], "approval"));
    assert!(approved["time_ms"].as_u64() >= Some(planned));
    let past = cluster.wait_for("the past", || records(&cluster, &["why", POLICY, "--at", &then]).pop());
    assert_eq!(past["plan"], waiting["plan"], "{past}");
    assert_output(
        &run(&cluster, &["why", POLICY, "--at", "2d ago"]),
        1,
        &["nothing was recorded", "the records cover 2"],
    );
    assert!(text(&run(&cluster, &["status"])).contains("has been stopped"));

    co_sign_without_the_file(&cluster);
    audit_detects_tampering(&cluster);
    let messages = messages.lock().expect("no panic");
    assert_eq!(
        ["*Approval needed*", "*Applied*"].map(|title| messages.matches(title).count()),
        [1, 1],
        "{messages}"
    );
}

fn co_sign_without_the_file(cluster: &DevTestCluster) {
    let policies =
        String::from_utf8(run_typing(cluster, &["policy", "show"], "").stdout).expect("the setup works");
    fs::write(
        cluster.directory().join("changed.toml"),
        policies.replace(r#"above = "20""#, r#"above = "25""#),
    )
    .expect("the setup works");
    let apply = ["policy", "apply", "changed.toml", "--operator-key", "operators/operator-0.key"];
    assert_output(&run_typing(cluster, &apply, ""), 0, &["2 more owners"]);
    for key in ["operators/operator-1.key", "operators/operator-2.key"] {
        let output = cluster.wait_for("the pending change", || {
            Some(run_typing(cluster, &["review", "--operator-key", key], "sign\n"))
                .filter(|it| !text(it).contains("0 items"))
        });
        assert_output(&output, 0, &[THRESHOLD_DIFF]);
    }
    let change = await_entry(cluster, &["--policy", POLICY], "policy_change");
    assert!(change["diff"].as_str().expect("a string").contains(THRESHOLD_DIFF), "{change}");
    assert_eq!(change["digest"], await_entry(cluster, &[], "request")["digest"]);
}

fn audit_detects_tampering(cluster: &DevTestCluster) {
    assert_output(
        &run_typing(cluster, &["audit", "export", "audit"], ""),
        0,
        &["plans 1 of 1, requests 5, receipts 1"],
    );
    let verify = || run_typing(cluster, &["audit", "verify", "audit"], "");
    assert_output(&verify(), 0, &["plans     1: certified, and exactly", "receipts  1"]);
    let path = cluster.directory().join("audit/plans.jsonl");
    let plans = fs::read_to_string(&path).expect("the setup works");
    for (altered, error) in [
        (String::new(), "has 0 plans, but the certified head counts 1"),
        (plans.repeat(2), "line 2: this plan occurs twice"),
        (plans.replacen("\"payload\":\"ey", "\"payload\":\"ez", 1), "plans.jsonl, line 1"),
    ] {
        fs::write(&path, altered).expect("the setup works");
        assert_output(&verify(), 4, &[error]);
    }
    fs::write(&path, "").expect("the setup works");
    fs::write(path.with_file_name("INCOMPLETE"), "").expect("the setup works");
    assert_output(&verify(), 3, &["NOT proven to be complete"]);

    let url =
        fs::read_to_string(cluster.replica_file(0).with_file_name("database.url")).expect("the setup works");
    let mut alter = std::process::Command::new("psql");
    let altered = alter.args([url.trim(), "-c", "UPDATE certificates SET envelope = '{}'"]).output();
    assert_output(&altered.expect("psql is installed"), 0, &["UPDATE 1"]);
    let export = run_typing(cluster, &["audit", "export", "audit-2"], "");
    assert_output(&export, 0, &["does not verify", "trying the next replica", "plans 1 of 1"]);
}
