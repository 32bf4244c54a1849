//! Tests faults in a cluster of real processes: one, two or all replicas killed with SIGKILL, and one
//! Byzantine replica.
//!
//! The Byzantine replica is a separate binary. Invariant: tests wait for conditions, never for a fixed time.

use std::{
    collections::BTreeSet,
    fs,
    net::TcpListener,
    process::{Command, Output},
};

use crate::harness::{
    adversaries,
    cluster::{
        AGENT_PROCESS_NAME, ClusterOptions, DevTestCluster, REPLICAS, acquire_cluster_permit, free_ports,
        quorate_command, temp_directory,
    },
    http, journal,
    processes::{self, Signal},
    traces::{MockTraceCollector, ReceivedSpan},
};
use quorate_api::status::AlarmKind;
use quorate_runtime::telemetry::trace_id;
use quorate_types::CycleNumber;
use serde_json::Value;

/// A backlog that exceeds the example policy's threshold of 20.
const BACKLOG_ABOVE_THRESHOLD: i64 = 30;

/// A backlog that has grown but is still below the example policy's threshold of 20.
const BACKLOG_BELOW_THRESHOLD: i64 = 15;

/// Waits until the cluster closes a window with telemetry reported by all replicas.
fn wait_for_telemetry(cluster: &DevTestCluster) {
    cluster.wait_for_event("r0", "window_final", |reported| {
        reported["series"] != 0 && reported["reports"] == REPLICAS
    });
}

fn signer_names(reported: &Value) -> Vec<&str> {
    reported["signers"].as_array().expect("the signers are listed").iter().filter_map(Value::as_str).collect()
}

#[test]
fn killing_one_replica_mid_incident_does_not_stop_the_cluster_and_it_catches_up() {
    let mut cluster = DevTestCluster::start(&ClusterOptions::default());
    let engine = cluster.start_engine();
    wait_for_telemetry(&cluster);
    engine.set_backlog(BACKLOG_BELOW_THRESHOLD);
    cluster.kill(&[3]);
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);

    let logged = cluster.wait_for_event("r0", "plan_logged", |_| true);
    assert_eq!(signer_names(&logged), ["r0", "r1", "r2"], "the dead replica signed nothing");
    cluster.wait_for_event(AGENT_PROCESS_NAME, "applied", |applied| applied["seq"] == logged["cycle"]);
    cluster.wait_for_event("r0", "receipt_logged", |receipt| {
        receipt["seq"] == logged["cycle"] && receipt["outcome"]["kind"] == "applied"
    });

    let before = cluster.status(0).expect("the replica is running");
    cluster.restart(3);
    cluster.wait_for("the restarted replica to catch up", || {
        let status = cluster.status(3)?;
        let is_there = status.height >= before.height
            && status.agreed_time_ms >= before.agreed_time_ms
            && status.is_ready();
        is_there.then_some(())
    });
    let plans = cluster.fetch_plan_digests(0).expect("the server responds");
    assert!(!plans.is_empty());
    cluster.wait_for("the same plans at the restarted replica", || {
        (cluster.fetch_plan_digests(3)? == cluster.fetch_plan_digests(0)?).then_some(())
    });
    assert!(cluster.fetch_plan_digests(3).expect("the server responds").starts_with(&plans));
}

#[test]
fn without_a_quorum_nothing_is_certified_and_the_agent_rolls_back_until_heads_resume() {
    // Allow plans within seconds of each other, and roll them back when heads are stale.
    let policy = vec![
        (r#"on_stale = "hold""#, r#"on_stale = "rollback""#),
        (r#"cooldown = "5m""#, r#"cooldown = "20s""#),
        (r#"cooldown = "2m""#, r#"cooldown = "20s""#),
        ("plans_per_hour = 6", "plans_per_hour = 600"),
    ];
    let mut cluster = DevTestCluster::start(&ClusterOptions { policy, ..ClusterOptions::default() });
    let engine = cluster.start_engine();
    wait_for_telemetry(&cluster);
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    cluster.wait_for_event(AGENT_PROCESS_NAME, "applied", |_| true);
    engine.set_backlog(0);
    cluster.wait_for("the backlog to be gone from a window", || {
        let plans = cluster.fetch_plan_digests(0)?;
        // A plan that arrived while the previous one was being applied may request the current state.
        let done = ["applied", "already_there"]
            .map(|kind| cluster.events(AGENT_PROCESS_NAME, kind).last()?["seq"].as_u64());
        let done = done.into_iter().flatten().max()?;
        let closed = cluster.events("r0", "window_final").last()?["cycle"].as_u64()?;
        (plans.last()?.0 == done && closed > done + 4).then_some(())
    });

    cluster.kill(&[2, 3]);
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    cluster.wait_for_event(AGENT_PROCESS_NAME, "idle", |idle| {
        idle["why"].as_str().is_some_and(|why| why.starts_with("heads are stale"))
    });
    cluster.wait_for_event(AGENT_PROCESS_NAME, "taken_back", |_| true);
    let stands = |cluster: &DevTestCluster| {
        let reported =
            ["window_final", "plan_certified", "plan_logged"].map(|kind| cluster.events("r0", kind).len());
        let status = cluster.status(0).expect("the replica is running");
        (reported, status.height, status.head, status.agreed_time_ms)
    };
    let (before, view) = (stands(&cluster), cluster.status(0).expect("the replica is running").view);
    assert!(
        !cluster.status(0).expect("the replica is running").is_ready(),
        "the replica is not ready without a quorum"
    );
    assert_eq!(
        cluster.status(0).expect("the replica is running").view,
        view,
        "no view ends without a quorum"
    );
    assert!(cluster.accepts_telemetry(0), "telemetry is accepted even without consensus");
    assert_eq!(stands(&cluster), before);
    let newest =
        cluster.fetch_plan_digests(0).expect("the server responds").last().expect("one was applied").0;
    let applied = cluster.events(AGENT_PROCESS_NAME, "applied").len();

    cluster.restart(2);
    cluster.restart(3);
    cluster.wait_for_event("r0", "plan_logged", |logged| logged["cycle"].as_u64() > Some(newest));
    cluster.wait_for("the agent to apply a plan again", || {
        let again = cluster.events(AGENT_PROCESS_NAME, "applied").into_iter().skip(applied);
        again.filter_map(|reported| reported["seq"].as_u64()).find(|seq| *seq > newest)
    });
    cluster.wait_for("heads to flow again", || {
        (cluster.status(0)?.head?.number > before.2?.number).then_some(())
    });
}

#[test]
fn killing_all_replicas_at_once_causes_no_equivocation_and_changes_no_plan() {
    let all: Vec<usize> = (0..REPLICAS).collect();
    let mut cluster = DevTestCluster::start(&ClusterOptions::default());
    let engine = cluster.start_engine();
    wait_for_telemetry(&cluster);
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    cluster.wait_for_event("r0", "plan_derived", |_| true);
    cluster.kill(&all);
    all.iter().for_each(|index| cluster.restart(*index));
    let logged = cluster.wait_for("a logged plan at every replica", || {
        let plans: Option<Vec<_>> = all.iter().map(|index| cluster.fetch_plan_digests(*index)).collect();
        plans.filter(|plans| plans.iter().all(|of_one| !of_one.is_empty()))
    });
    let height = cluster.status(0).expect("the replica is running").height;
    cluster.kill(&all);
    all.iter().for_each(|index| cluster.restart(*index));
    cluster.wait_for("new blocks at every replica", || {
        let grown = |index: &usize| cluster.status(*index).is_some_and(|status| status.height > height);
        all.iter().all(grown).then_some(())
    });
    for (index, before) in logged.iter().enumerate() {
        let after = cluster.fetch_plan_digests(index).expect("the server responds");
        assert!(after.starts_with(before), "r{index} served {before:?}, and then {after:?}");
    }
    drop(engine);
    cluster.stop_replicas();
    for index in all {
        let signed = journal::verify_journal(&cluster.replica_file(index));
        assert!(signed.votes > 0 && signed.reports > 0 && signed.endorsements > 0, "r{index}: {signed:?}");
    }
}

#[test]
fn a_forging_replica_affects_neither_observations_nor_plans_and_is_identified() {
    let mut forger = Command::new(adversaries::build_byzantine_binary());
    let mut cluster = DevTestCluster::start(&ClusterOptions::default());
    let engine = cluster.start_engine();
    wait_for_telemetry(&cluster);
    cluster.kill(&[3]);
    forger.arg("forger").arg("--config").arg(cluster.replica_file(3));
    cluster.replace_replica(3, forger);
    let closed = cluster.events("r0", "window_final").len();
    cluster.wait_for("windows that the forger reported on", || {
        let later = cluster.events("r0", "window_final").into_iter().skip(closed);
        (later.filter(|reported| reported["reports"] == REPLICAS).count() >= 5).then_some(())
    });
    for index in 0..3 {
        let derived = cluster.events(&format!("r{index}"), "plan_derived");
        assert!(derived.is_empty(), "a backlog reported by only one replica yields no plan: {derived:?}");
    }

    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    let logged = cluster.wait_for_event("r0", "plan_logged", |_| true);
    assert_eq!(signer_names(&logged), ["r0", "r1", "r2"], "the forger is not among the signers");
    let of_logged = |reported: &Value| reported["cycle"] == logged["cycle"];
    let derived = cluster.wait_for_event("r0", "plan_derived", of_logged);
    let applied =
        cluster.wait_for_event(AGENT_PROCESS_NAME, "applied", |applied| applied["seq"] == logged["cycle"]);
    assert_eq!((&derived["digest"], &applied["state"]), (&logged["digest"], &derived["to"]));
    for index in 0..3 {
        cluster.wait_for("an alarm that names the forger", || {
            let alarms = cluster.status(index)?.alarms;
            alarms
                .iter()
                .any(|alarm| alarm.kind == AlarmKind::OtherPlan && alarm.replica == "r3")
                .then_some(())
        });
        let alarms = cluster.status(index).expect("the replica is running").alarms;
        assert!(alarms.iter().all(|alarm| alarm.replica == "r3"), "no other replica is accused: {alarms:?}");
    }
}

#[test]
fn a_control_cycle_produces_one_trace_that_spans_a_quorum_of_replicas_and_the_agent() {
    let spans = trace_one_plan(&MockTraceCollector::start(), Vec::new());
    let mut roots: Vec<_> =
        spans.iter().filter(|span| span.parent.is_empty()).map(|span| &span.instance).collect();
    roots.sort();
    let instances = BTreeSet::from_iter(spans.iter().map(|span| &span.instance));
    assert_eq!(roots, Vec::from_iter(instances), "each process has exactly one root span");
    assert!(spans.iter().all(|span| span.resource["service.name"] == "quorate"), "{spans:?}");
}

#[test]
fn traces_reach_an_https_collector_with_the_resource_that_the_environment_describes() {
    let directory = temp_directory();
    let collector = MockTraceCollector::start_with_tls(directory.path());
    let attributes = "service.name=loses,service.instance.id=loses,team=data%2C%20ops";
    let environment = [
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/tls/ca.pem")),
        ("OTEL_SERVICE_NAME", "control-plane"),
        ("OTEL_RESOURCE_ATTRIBUTES", attributes),
    ];
    for span in trace_one_plan(&collector, environment.map(|(name, value)| (name, value.to_owned())).into()) {
        assert_eq!(
            (&*span.resource["service.name"], &*span.resource["team"]),
            ("control-plane", "data, ops")
        );
        assert_ne!(span.instance, "loses");
    }
}

/// Runs a cluster until a plan is applied, checks that the trace of the plan's cycle is complete, and returns
/// that trace.
fn trace_one_plan(
    collector: &MockTraceCollector,
    environment: Vec<(&'static str, String)>,
) -> Vec<ReceivedSpan> {
    let options =
        ClusterOptions { otlp_traces: Some(collector.url()), environment, ..ClusterOptions::default() };
    let mut cluster = DevTestCluster::start(&options);
    let engine = cluster.start_engine();
    wait_for_telemetry(&cluster);
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    let applied = cluster.wait_for_event(AGENT_PROCESS_NAME, "applied", |_| true);
    let status = cluster.status(0).expect("the replica is running");
    let seq = CycleNumber::new(applied["seq"].as_u64().expect("a plan has a number"));
    let trace = trace_id(status.cluster, seq).to_bytes();
    // A process may post the spans of one cycle in several requests.
    cluster.wait_for("the cycle's spans of all processes", || {
        let instances = collector.span_names_by_instance(&trace);
        let is_whole = |name: &str| {
            instances.get(name).is_some_and(|spans| spans.contains("observe") && spans.contains("decide"))
        };
        let replicas = ["r0", "r1", "r2", "r3"].into_iter().filter(|name| is_whole(name)).count();
        (replicas >= status.quorum && instances.len() > replicas).then_some(())
    });
    let plans =
        cluster.wait_for("the plan", || cluster.fetch_plan_digests(0).filter(|plans| !plans.is_empty()));
    // Processes flush their remaining spans on exit. After that, every parent span must have been received.
    drop(engine);
    processes::send_signal(cluster.dev_pid(), Signal::INT);
    assert_eq!(cluster.wait_for_exit().code(), Some(0));
    assert_eq!((collector.orphan_spans(), collector.malformed_body_count()), (vec![], 0));
    let spans = collector.spans(&trace);
    for name in ["certify", "log"] {
        let named = spans.iter().filter(|span| span.name == name);
        let named =
            named.map(|span| ["quorate.target", "quorate.plan"].map(|key| span.attributes[key].clone()));
        let expected = [status.targets[0].target.to_string(), plans[0].1.to_string()];
        assert_eq!(BTreeSet::from_iter(named), [expected].into(), "{name}");
    }
    spans
}

#[test]
fn the_finding_of_a_policy_without_an_action_shows_in_the_metric_that_its_alert_reads() {
    // The mock engine posts only a backlog, so the example's policy without an action must watch that.
    let policy = vec![
        ("airflow.scheduler_heartbeat", "airflow.pool.scheduled_slots"),
        ("statistic = \"increase\"", "statistic = \"last\"\ncombine = \"sum\""),
        ("inactive = 1.5", "above = 10, until = 5, for = \"0s\""),
    ];
    let cluster = DevTestCluster::start(&ClusterOptions { policy, ..ClusterOptions::default() });
    let wait_for_findings = |count: u8| {
        let expected = format!("quorate_findings_without_action{{policy=\"scheduler-silent\"}} {count}");
        cluster.wait_for(&expected, || {
            let page = String::from_utf8(http::get(cluster.http_address(0), "/metrics")?).ok()?;
            let series = page.lines().filter(|line| line.starts_with("quorate_findings_without_action"));
            series.eq([&expected]).then_some(())
        });
    };
    let engine = cluster.start_engine();
    wait_for_telemetry(&cluster);
    wait_for_findings(0);
    engine.set_backlog(BACKLOG_BELOW_THRESHOLD);
    wait_for_findings(1);
    engine.set_backlog(0);
    wait_for_findings(0);
}

#[test]
fn sigint_stops_the_whole_cluster_and_a_second_start_resumes_it() {
    let mut cluster = DevTestCluster::start(&ClusterOptions::default());
    let engine = cluster.start_engine();
    wait_for_telemetry(&cluster);
    let before = cluster.status(0).expect("the replica is running");

    let second =
        quorate_command().arg("dev").arg("--data-dir").arg(cluster.directory()).output().expect("it starts");
    assert_failed_with(&second, 1, "another `quorate dev` is running in this directory");

    let all = cluster.process_ids();
    processes::send_signal(cluster.dev_pid(), Signal::INT);
    assert_eq!(cluster.wait_for_exit().code(), Some(0));
    let left: Vec<_> = all.into_iter().filter(|pid| processes::is_running(*pid)).collect();
    assert_eq!(
        (left, processes::command_lines_mentioning(cluster.directory())),
        (vec![], vec![]),
        "nothing is left"
    );

    cluster.resume();
    cluster.wait_for("new blocks after the second start", || {
        let status = cluster.status(0)?;
        assert_eq!(status.cluster, before.cluster);
        (status.height > before.height && status.cycle > before.cycle).then_some(())
    });
    drop(engine);
}

#[test]
fn no_process_outlives_a_parent_that_was_killed() {
    let mut cluster = DevTestCluster::start(&ClusterOptions::default());
    let all = cluster.process_ids();
    processes::send_signal(cluster.dev_pid(), Signal::KILL);
    assert_eq!(cluster.wait_for_exit().code(), None);
    cluster.wait_for("all processes to end", || {
        let none = all.iter().all(|pid| !processes::is_running(*pid))
            && processes::command_lines_mentioning(cluster.directory()).is_empty();
        none.then_some(())
    });
}

#[test]
fn each_startup_failure_prints_one_clear_line() {
    let _turn = acquire_cluster_permit();
    let directory = temp_directory();
    let base_port = free_ports(9);
    let listener = TcpListener::bind(("127.0.0.1", base_port + 1)).expect("the port is free");
    let broken = directory.path().join("broken.toml");
    fs::write(&broken, "[[target]]\nid = 7\n").expect("the directory is writable");
    let dev = |name: &str, more: &[&str]| {
        let mut command = quorate_command();
        command.arg("dev").arg("--data-dir").arg(directory.path().join(name));
        command.args(["--base-port", &base_port.to_string(), "--otlp-port", &(base_port + 8).to_string()]);
        command.args(more).output().expect("it starts")
    };
    assert_failed_with(&dev("taken", &[]), 1, &format!("127.0.0.1:{} is taken", base_port + 1));
    drop(listener);
    assert_failed_with(&dev("flag", &["--replicas", "many"]), 2, "many");
    assert_failed_with(&dev("speed", &["--speed", "0"]), 2, "--speed");
    assert_failed_with(&dev("broken", &["--policy", &broken.display().to_string()]), 78, "broken.toml");
    assert_eq!(
        processes::command_lines_mentioning(directory.path()),
        Vec::<String>::new(),
        "nothing is left"
    );
}

/// Asserts that the command exited with `code` and that exactly one line of standard error contains `why`.
fn assert_failed_with(output: &Output, code: i32, why: &str) {
    let reported = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{reported}");
    let lines: Vec<&str> = reported.lines().filter(|line| line.contains(why)).collect();
    assert_eq!(lines.len(), 1, "{reported}");
}
