//! Tests `quorate backtest` with external plants (processes that simulate the controlled system): the Python
//! example, and plants that crash, stall or print invalid output.
//!
//! Invariant: every wait terminates, and no test reads a clock.

use std::{
    path::{Path, PathBuf},
    process::{Command, Output},
};

use serde_json::Value;

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).to_owned()
}

fn backtest(policy: &str, plant: &str, more: &[&str]) -> Output {
    // On a busy machine, Python can take longer to start than the default timeout.
    let timeout = plant.contains("python3").then_some("--timeout=10m");
    Command::new(env!("CARGO_BIN_EXE_quorate"))
        .current_dir(repository_root())
        .args(["--output", "jsonl", "backtest", "--policy", policy, "--plant", plant])
        .args(timeout)
        .args(more)
        .output()
        .expect("the program runs")
}

fn stdout_json_lines(output: &Output) -> Vec<Value> {
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect()
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

const DRAIN_POLICY: &str = "examples/plants/drain.toml";

/// Returns the command for a plant (a simulated system) that answers each request with a tank level of 500,
/// and runs the Python statement `fourth` before its fourth response.
fn scripted_simulation(fourth: &str) -> String {
    format!(
        r#"python3 -c '
import json, sys
for number, line in enumerate(sys.stdin, 1):
    now_ms = json.loads(line)["now_ms"]
    if number == 4:
        {fourth}
    sample = {{"source": "tank", "name": "tank.level", "kind": "gauge", "value": 500, "attributes": {{"tank": "north"}}}}
    print(json.dumps({{"v": 1, "now_ms": now_ms, "samples": [sample]}}), flush=True)
'"#
    )
}

#[test]
fn a_backtest_against_a_python_simulation_completes_deterministically() {
    let run = || backtest(DRAIN_POLICY, "python3 examples/plants/drain.py", &[]);
    let (one, other) = (run(), run());
    assert_eq!(one.status.code(), Some(0), "{}", stderr_text(&one));
    assert_eq!(String::from_utf8_lossy(&one.stdout), String::from_utf8_lossy(&other.stdout));
    let lines = stdout_json_lines(&one);
    let (end, plans) = lines.split_last().expect("the backtest prints a summary");
    assert_eq!((end["ended"].as_str(), end["account"]["violation_minutes"].is_u64()), (Some("done"), true));
    let slots = |plan: &Value| plan["to"]["slots"].as_u64().expect("pumps are slots");
    let most = plans.iter().map(slots).max().expect("the tank fills");
    assert!(most >= 6, "thirty litres a second need six pumps: {plans:?}");
    assert!(plans.last().is_some_and(|last| slots(last) < most), "fewer pumps run when the tank is empty");
}

/// Runs the example policy `name` against the plant (simulated system) that it was written for, with metrics
/// once a minute. The run does not end near the end of a cooldown, so jitter cannot change the result.
/// Asserts that its plans set the `expected` states, in order.
fn assert_planned_states(name: &str, expected: &[&str]) {
    let policy = format!("examples/policies/{name}.toml");
    let run =
        backtest(&policy, &format!("python3 examples/plants/services.py {name}"), &["--max-time", "80m"]);
    assert_eq!(run.status.code(), Some(0), "{}", stderr_text(&run));
    let lines = stdout_json_lines(&run);
    let state = |plan: &Value| {
        let output =
            ["slots", "value", "choice", "policy", "kind"].iter().find_map(|key| plan["to"].get(key));
        output.map(|output| output.as_str().map_or_else(|| output.to_string(), str::to_owned))
    };
    let set: Vec<String> = lines.iter().filter(|line| line["event"] == "plan").filter_map(state).collect();
    assert_eq!(set, expected, "{name}");
}

#[test]
fn the_request_rate_adapts_to_a_source_that_rejects_clients() {
    assert_planned_states("fragile-source", &["45", "30", "34", "19", "23", "27"]);
}

#[test]
fn a_dag_that_keeps_failing_is_paused_and_a_silent_engine_is_reported_once() {
    assert_planned_states("failing-dag", &["paused"]);
    assert_planned_states("silent-engine", &["scheduler-silent"]);
}

#[test]
fn a_backtest_starts_at_the_date_of_its_trace_unless_told_otherwise() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let trace = directory.path().join("trace.csv");
    std::fs::write(&trace, "time\n2026-03-02T09:00:00Z\n2026-03-02T09:01:00Z\n").expect("it is writable");
    let start_of = |more: &[&str]| {
        let flags =
            [&["--arrivals", trace.to_str().expect("it is text"), "--job-time", "5000"], more].concat();
        let run = backtest("examples/policies/goal.toml", "queue", &flags);
        stdout_json_lines(&run).pop().unwrap_or_else(|| panic!("{}", stderr_text(&run)))["start_ms"].as_u64()
    };
    assert_eq!(start_of(&[]), Some(1_772_442_000_000));
    assert_eq!(start_of(&["--start", "2026-03-03T09:00:00Z"]), Some(1_772_442_000_000 + 86_400_000));
}

/// Runs a policy file against a plant of `pools.py`. Returns the plans, the end record and the number of times
/// that a bottleneck was reported.
fn run_pool(policy: &str, plant: &str) -> (Vec<Value>, Value, usize) {
    let run = backtest(policy, &format!("python3 examples/plants/pools.py {plant}"), &[]);
    assert_eq!(run.status.code(), Some(0), "{}", stderr_text(&run));
    let mut lines = stdout_json_lines(&run);
    let end = lines.pop().expect("the backtest prints a summary");
    let (plans, others): (Vec<_>, Vec<_>) = lines.into_iter().partition(|line| line["event"] == "plan");
    (plans, end, others.iter().filter(|line| line["event"] == "bottleneck").count())
}

fn worker_hours(end: &Value) -> f64 {
    end["account"]["worker_ms"].as_f64().expect("the plant counts its cost") / 3_600_000.0
}

#[test]
fn a_pool_stops_growing_when_its_database_is_the_bottleneck() {
    for policy in ["examples/policies/scaling.toml", "tests/data/policies/capacity.toml"] {
        let (_, end, bottlenecks) = run_pool(policy, "database 30");
        let violations = end["account"]["violation_minutes"].as_u64();
        assert!(bottlenecks > 0 && violations <= Some(15) && worker_hours(&end) <= 50.0, "{policy}: {end}");
    }
}

#[test]
fn jobs_that_become_longer_while_workers_start_are_no_bottleneck() {
    let (_, end, bottlenecks) = run_pool("examples/policies/scaling.toml", "longer-jobs");
    assert!(bottlenecks == 0 && end["account"]["violation_minutes"].as_u64() <= Some(5), "{end}");
}

#[test]
fn a_pool_whose_series_is_misspelt_or_pauses_gets_a_warning() {
    let plant = r#"python3 examples/plants/pools.py database | python3 -uc 'import sys
for n, line in enumerate(sys.stdin):
    line = line.replace("work_seconds", "work_second")
    line = line.replace("queue.arrivals\", \"kind\": \"counter", "queue.arrivals\", \"kind\": \"gauge")
    print(line.replace("queue.depth", "other") if n > 30 else line, end="")'"#;
    let run = backtest("examples/policies/scaling.toml", plant, &["--max-time", "10m"]);
    let warnings = stdout_json_lines(&run).pop().expect("it has an end record")["warnings"].to_string();
    assert!(warnings.contains("never sent; did you mean queue.work_second?"), "{warnings}");
    assert!(warnings.contains("cannot read queue.arrivals, because it needs a counter"), "{warnings}");
    assert!(warnings.contains("while queue.depth had no samples for 570s"), "{warnings}");
}

#[test]
fn a_service_brakes_once_in_a_flash_crowd_until_its_workers_are_ready() {
    let (plans, end, _) = run_pool("examples/policies/service.toml", "flash 60");
    let choices = Vec::from_iter(plans.iter().filter_map(|plan| plan["to"]["choice"].as_str()));
    assert_eq!(choices, ["short", "full"], "{plans:?}");
    let violations = end["account"]["violation_minutes"].as_u64();
    assert!(violations <= Some(3) && worker_hours(&end) < 17.5, "{end}");
}

#[test]
fn an_idle_rule_does_not_undercut_a_capacity_model() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let policy = directory.path().join("policy.toml");
    let eager = include_str!("../data/policies/rival-rules.toml")
        .replace("below = 0.4, until = 0.5", "below = 0.7, until = 1.1");
    std::fs::write(&policy, eager).expect("the directory is writable");
    let (plans, ..) = run_pool(policy.to_str().expect("it is UTF-8"), "flash 60");
    let sizes = Vec::from_iter(plans.iter().filter_map(|plan| plan["to"]["slots"].as_u64()));
    // A load of 4 workers needs 7 at the model's utilization of 60%.
    assert_eq!((sizes.iter().min(), sizes.last()), (Some(&7), Some(&7)), "{sizes:?}");
}

/// Each test case has a Python statement that replaces the fourth response of the plant (the simulated
/// system), and the expected error message.
#[test]
fn a_failing_simulation_stops_the_backtest_which_shows_the_last_state_and_the_reason() {
    let rows = [
        ("sys.exit(3)", "the plant (the --plant command) exited before it wrote line 4 (exit status: 3)"),
        ("print(\"hello\", flush=True)", "line 4 of the plant program's output, column 1: expected value"),
        (
            "print(json.dumps({\"v\": 1, \"now_ms\": now_ms, \"samples\": [], \"level\": 3}), flush=True)",
            "line 4 of the plant program's output, column 56: unknown field `level`, expected one of \
                 `v`, `now_ms`",
        ),
        (
            "print(json.dumps({\"v\": 1, \"now_ms\": now_ms + 1, \"samples\": []}), flush=True)",
            "line 4 of the plant program's output, field now_ms: 1800000004001 is not the order's \
                 time, 1800000004000",
        ),
        (
            "print(\"[\" * (5 << 20), flush=True)",
            "output line 4 of the plant (the --plant command) is longer than 4194304 bytes",
        ),
    ];
    for (fourth, expected) in rows {
        let output = backtest(DRAIN_POLICY, &scripted_simulation(fourth), &[]);
        let complaint = stderr_text(&output);
        assert_eq!(output.status.code(), Some(1), "{fourth}: {complaint}");
        assert!(complaint.contains(expected), "{fourth} is reported: {complaint}");
        let lines = stdout_json_lines(&output);
        let end = lines.last().expect("the backtest prints a summary");
        assert_eq!(
            (end["ended"].as_str(), end["after_ms"].as_u64()),
            (Some("failed"), Some(3000)),
            "{fourth}"
        );
        assert_eq!(end["last"]["samples"][0]["value"].as_f64(), Some(500.0), "{fourth}");
        assert_eq!(end["desired"][0]["state"]["slots"].as_u64(), Some(1), "{fourth}");
    }
}

/// The plant (the simulated system) never prints anything, so the result does not depend on machine load.
#[test]
fn a_backtest_against_a_silent_simulation_fails_after_the_configured_timeout() {
    let output = backtest(DRAIN_POLICY, "sleep 600", &["--time-out", "50ms"]);
    let complaint = stderr_text(&output);
    assert_eq!(output.status.code(), Some(1), "{complaint}");
    assert!(complaint.contains("the plant did not write line 1 within 50 ms (--timeout)"), "{complaint}");
}

#[test]
fn invalid_settings_are_rejected_before_anything_runs() {
    let rows: [(&[&str], i32, &str); 4] = [
        (&["--step", "3s"], 78, "a step of 3000 ms does not divide the window of 10000 ms"),
        (&["--step", "3"], 2, "expected a duration with a unit"),
        (&["--compare"], 2, "--plant queue"),
        (&["--arrivals", "x.csv"], 2, "--plant queue"),
    ];
    for (more, code, expected) in rows {
        let output = backtest(DRAIN_POLICY, "cat", more);
        assert_eq!(output.status.code(), Some(code), "{more:?}: {}", stderr_text(&output));
        assert!(stderr_text(&output).contains(expected), "{more:?}: {}", stderr_text(&output));
    }
}

/// One policy watches a series that the plant (the simulated system) never emits. Another watches a series
/// that is emitted once a minute and is eventually read.
#[test]
fn each_policy_without_a_plan_is_listed_with_its_latest_reason() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("policy.toml");
    let drain = std::fs::read_to_string(repository_root().join(DRAIN_POLICY)).expect("it is there");
    let watch = |name: &str, series: &str| {
        format!(
            "\n[[policy]]\nname = \"{name}\"\nseries = {{ name = \"{series}\" }}\nstatistic = \"last\"\n\
             when = {{ above = 900000, until = 5, for = \"0s\" }}\n"
        )
    };
    let text = drain + &watch("mistyped", "tank.lewel") + &watch("rare", "tank.rare");
    std::fs::write(&path, text).expect("the directory is writable");
    let plant = r#"python3 -c '
import json, sys
for number, line in enumerate(sys.stdin, 1):
    now_ms = json.loads(line)["now_ms"]
    names = ["tank.level"] + ["tank.rare"] * (number % 60 == 0)
    samples = [{"source": "tank", "name": name, "kind": "gauge", "value": 1, "attributes": {"tank": "north"}} for name in names]
    print(json.dumps({"v": 1, "now_ms": now_ms, "samples": samples, "done": number == 110}), flush=True)
'"#;
    let output = backtest(path.to_str().expect("it is text"), plant, &[]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr_text(&output));
    let lines = stdout_json_lines(&output);
    let idle = lines.last().expect("the backtest prints a summary")["without_a_plan"].as_array().cloned();
    let idle = idle.expect("no policy planned");
    let why = |name: &str| idle.iter().find(|line| line["policy"] == name).map(|line| line["why"].clone());
    assert_eq!(why("mistyped"), Some("quiet: the policy has not read a value yet".into()));
    assert_eq!(why("rare"), Some("quiet: no symptom".into()));
}

#[test]
fn a_gauge_that_is_exported_less_often_than_the_cooldown_causes_one_plan_for_each_sample() {
    let plant = r#"python3 -c '
import json, sys
for number, line in enumerate(sys.stdin, 1):
    sample = {"source": "tank", "name": "tank.level", "kind": "gauge", "value": 500, "attributes": {"tank": "north"}}
    samples = [sample] * (number % 60 == 0) + [{"source": "tank", "name": "tank.alarm", "kind": "gauge", "value": 0}]
    print(json.dumps({"v": 1, "now_ms": json.loads(line)["now_ms"], "samples": samples, "done": number == 170}), flush=True)
'"#;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let expression = directory.path().join("expression.toml");
    std::fs::write(&expression, EXPRESSION_ON_TWO_GAUGES).expect("the directory is writable");
    // The expression's `<` is undecided for the first 90 s, so its first plan comes just before the second sample.
    let expression = expression.to_str().expect("it is text");
    for (policy, expected) in
        [(DRAIN_POLICY, ["plan", "veto", "plan"]), (expression, ["plan", "plan", "veto"])]
    {
        let lines = stdout_json_lines(&backtest(policy, plant, &[]));
        let events =
            Vec::from_iter(lines.iter().filter(|line| line["event"] == "plan" || line["event"] == "veto"));
        let kinds = Vec::from_iter(events.iter().map(|line| &line["event"]));
        assert_eq!(kinds, expected, "{policy}");
        let veto = events.iter().find(|line| line["event"] == "veto").expect("there is one");
        let reason = veto["text"].as_str().expect("a veto has a reason");
        assert!(reason.contains("the gauge has no sample since the target changed"), "{reason}");
    }
}

/// A policy whose first input is exported every second, and whose second one shows the symptom.
const EXPRESSION_ON_TWO_GAUGES: &str = r#"
[[target]]
id = "pumps"
pool = { initial = 1, min = 1, max = 10, max_step = 2 }
cooldown = "20s"
plans_per_hour = 120

[[policy]]
name = "tank-fills"
when = { expr = "alarm < 1 && level > 300" }
inputs.alarm = { source = "tank", name = "tank.alarm", statistic = "last" }
inputs.level = { source = "tank", name = "tank.level", statistic = "last" }
then = { target = "pumps", add_slots = 2, cooldown = "20s", risk = "low", mode = "act", if_worse = "keep" }
"#;

#[test]
fn a_simulation_that_ignores_its_input_is_killed_with_its_child_processes() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let number = directory.path().join("number");
    let plant = format!(
        r#"sleep 600 & echo $! > {}; exec python3 -c '
now_ms = 1800000000000
while True:
    now_ms += 1000
    print("\n{{\"v\":1,\"now_ms\":%d,\"samples\":[]}}" % now_ms, flush=True)
'"#,
        number.display()
    );
    let output = backtest(DRAIN_POLICY, &plant, &[]);
    assert!(stderr_text(&output).contains("does not read its standard input"), "{}", stderr_text(&output));
    let number = std::fs::read_to_string(number).expect("the shell wrote it");
    let state = || std::fs::read_to_string(format!("/proc/{}/stat", number.trim())).unwrap_or_default();
    // A killed process takes a moment to exit, and longer on a loaded machine.
    let is_gone = || (state().is_empty() || state().contains(") Z ")).then_some(());
    crate::harness::poll_until_some(is_gone)
        .unwrap_or_else(|| panic!("the child process is still running: {}", state()));
}

#[test]
fn a_final_response_without_a_newline_is_accepted() {
    let answer = r#"{"v":1,"now_ms":1800000001000,"samples":[],"done":true}"#;
    let output = backtest(DRAIN_POLICY, &format!("printf '%s' '{answer}'"), &[]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr_text(&output));
}
