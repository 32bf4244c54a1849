//! Tests `quorate backtest` on recorded metrics: from a real Prometheus, and from a real cluster's history.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::{Child, Command, Output, Stdio},
};

use crate::harness::{
    cluster::{ClusterOptions, DevTestCluster, free_ports, quorate_command, temp_directory},
    poll_until_some,
};
use quorate_backtest::{
    OWNER_NAME, agent_key,
    recorded::{
        Coverage, Replay, ReplayEventKind,
        stored::{StoredStatistics, find_unanswerable},
    },
};
use quorate_config::{GenesisDefaults, PolicyFile};
use quorate_documents::{
    finding::Interval,
    genesis::Genesis,
    observation::{AttributeValue, Attributes, SeriesKey},
    policy::Statistic,
    rules::Rules,
};
use quorate_types::{Quantity, SourceId, WindowIndex};
use serde_json::{Value, json};

/// 2024-01-01 00:00:00 UTC, in seconds.
const START: u64 = 1_704_067_200;

const POLICIES: &str = r#"
[[target]]
id = "pool"
pool = { initial = 3, min = 2, max = 9, max_step = 3 }
cooldown = "1m"
plans_per_hour = 60

[[policy]]
name = "backlog"
series = { source = "engine", name = "pool.depth", attributes = { pool_name = "a" } }
statistic = "last"
when = { above = 20, until = 5, for = "0s" }
then = { target = "pool", add_slots = 3, cooldown = "5m", expiry = "3h", risk = "low", approvals = { needed = 1, within = "1h" } }

[[policy]]
name = "failures"
series = { source = "engine", name = "failed_total" }
statistic = "increase"
when = { above = 10, until = 0, for = "0s" }

[[policy]]
name = "slow"
series = { source = "engine", name = "latency" }
statistic = "p90"
when = { above = 1, until = 0.5, for = "0s" }

[[policy]]
name = "silent"
series = { source = "engine", name = "beat" }
statistic = "last"
when = { absent = 3 }

[[policy]]
name = "unrecorded"
series = { source = "engine", name = "queue.age" }
statistic = "last"
when = { above = 1, until = 0, for = "0s" }
"#;

/// Returns two hours of samples, 15 s apart, with one incident for each policy.
fn open_metrics() -> String {
    let mut text = String::new();
    let mut series = |name: &str, value: &dyn Fn(u64) -> Option<u64>| {
        for second in (0..7_200).step_by(15) {
            value(second)
                .into_iter()
                .for_each(|it| writeln!(text, "{name} {it} {}", START + second).expect("text"));
        }
    };
    series(r#"depth{job="exporter",pool="a"}"#, &|at| {
        Some(if (1_800..2_700).contains(&at) { 80 } else { 2 })
    });
    series(r#"depth{job="exporter",pool="b"}"#, &|_| Some(500));
    // The counter starts high and is reset after 20 minutes. Neither is an increase.
    series(r#"failed_total{job="engine"}"#, &|at| {
        Some(if at < 1_200 { 900 } else { 50 * u64::from(at >= 3_600) })
    });
    let slow = |at: u64| at.clamp(4_785, 5_085) - 4_785;
    series(r#"latency_bucket{job="engine",le="0.5"}"#, &|at| Some(at - slow(at)));
    series(r#"latency_bucket{job="engine",le="2"}"#, &|at| Some(at - slow(at)));
    series(r#"latency_bucket{job="engine",le="+Inf"}"#, &Some);
    series(r#"latency_sum{job="engine"}"#, &Some);
    series(r#"beat{job="engine"}"#, &|at| (!(6_000..6_300).contains(&at)).then_some(1));
    series(r#"queue_age_seconds{job="engine"}"#, &|_| Some(0));
    text + "# EOF\n"
}

struct Prometheus(Child, String);

impl Prometheus {
    /// Starts a server with the samples of [`open_metrics`] that loads at most `max_samples` for a query.
    fn start(directory: &Path, max_samples: u32) -> Self {
        fs::write(directory.join("samples"), open_metrics()).expect("the setup works");
        fs::write(directory.join("prometheus.yml"), "").expect("the setup works");
        let mut import = Command::new("promtool");
        import.current_dir(directory).args(["tsdb", "create-blocks-from", "openmetrics", "samples", "data"]);
        let imported = import.output().expect("promtool is installed");
        assert!(imported.status.success(), "{}", text(&imported));
        let address = format!("127.0.0.1:{}", free_ports(1));
        let process = Command::new("prometheus")
            .current_dir(directory)
            .args([
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=data",
                "--storage.tsdb.retention.time=100y",
            ])
            .args([format!("--web.listen-address={address}"), format!("--query.max-samples={max_samples}")])
            .stderr(Stdio::null())
            .spawn();
        let server = Self(process.expect("Prometheus is installed"), format!("http://{address}"));
        let is_ready = || {
            let (mut stream, mut response) = (TcpStream::connect(&address).ok()?, String::new());
            stream.write_all(b"GET /-/ready HTTP/1.0\r\n\r\n").ok()?;
            stream.read_to_string(&mut response).ok()?;
            response.contains("200 OK").then_some(())
        };
        poll_until_some(is_ready).expect("Prometheus starts");
        server
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[track_caller]
fn records(output: &Output, event: &str) -> Vec<Value> {
    assert!(output.status.success(), "{}", text(output));
    let lines = String::from_utf8_lossy(&output.stdout);
    let all = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("a JSON line"));
    all.filter(|record| record["event"] == event).collect()
}

#[track_caller]
fn assert_refused(output: &Output, code: i32, part: &str) {
    assert!(output.status.code() == Some(code) && text(output).contains(part), "{}", text(output));
}

/// Returns the time of the second plan. It follows a cooldown of 300 s, plus up to a quarter more that depends on
/// the first plan's digest.
fn second_after_cooldown(plan: &Value) -> u64 {
    let second = plan["at_ms"].as_u64().expect("a time") / 1000 - START;
    assert!((2_110..=2_200).contains(&second), "{second}");
    second
}

#[test]
fn policies_are_replayed_on_a_real_prometheus_within_its_limits() {
    let directory = temp_directory();
    // The histogram has 1,440 samples, so the pages must shrink.
    let server = Prometheus::start(directory.path(), 150);
    fs::write(directory.path().join("new.toml"), POLICIES).expect("the setup works");
    fs::write(directory.path().join("old.toml"), POLICIES.replace("max = 9", "max = 6"))
        .expect("the setup works");
    let run = |more: &[&str]| {
        let mut command = quorate_command();
        command.current_dir(directory.path()).args([
            "backtest",
            "--policy",
            "new.toml",
            "--prometheus",
            &server.1,
        ]);
        command.args(["--since", "2023-12-31T23:00:00Z", "--until", "2024-01-01T02:00:00Z"]);
        command.args(more).output().expect("the program runs")
    };
    let mapping =
        ["--map", "pool.depth=depth", "--map-label", "pool_name=pool", "--compare-with", "old.toml"];
    let output = run(&[&mapping[..], &["-o", "jsonl"]].concat());
    let line = |it: &Value| {
        let second = it["at_ms"].as_u64().expect("a time") / 1000 - START;
        format!("{second} {} {} {}", it["side"], it["kind"], it["policy"]).replace('"', "")
    };
    let timeline = records(&output, "timeline");
    let second_plan = second_after_cooldown(&timeline[2]);
    let expected = [
        "1810 both fired backlog",
        "1810 both plan backlog",
        &format!("{second_plan} file plan backlog"),
        "2710 both cleared backlog",
        "3610 both fired failures",
        "3620 both cleared failures",
        "4810 both fired slow",
        "5110 both cleared slow",
        "6040 both fired silent",
        "6310 both cleared silent",
    ];
    assert_eq!(Vec::from_iter(timeline.iter().map(line)), expected);
    let end = &records(&output, "replayed")[0];
    assert_eq!(
        end["comparison"],
        json!({"with": "old.toml", "same_plans": 1, "shifted_plans": 0, "new_plans": 1, "dropped_plans": 0})
    );
    assert_eq!((&end["series"], &end["since_ms"]), (&json!(4), &json!(START * 1000)));

    let human = text(&run(&mapping));
    for part in [
        " UTC  plan     pool: 6 -> 9 slots",
        "not recorded: queue.age of engine",
        "try --map 'queue.age=queue_age_seconds'",
        "do not react to these plans",
        "`longest_hold` (90 s): beat of engine (up to 5 min)",
    ] {
        assert!(human.contains(part), "{part}:\n{human}");
    }
    fs::write(directory.path().join("old.toml"), POLICIES.replace(r#"for = "0s""#, r#"for = "40s""#))
        .expect("the setup works");
    let human = text(&run(&mapping));
    assert!(
        human.contains("0 the same, 2 at another time, 0 new")
            && human.contains("3 -> 6 slots, 40 s earlier"),
        "{human}"
    );
    fs::write(directory.path().join("old.toml"), POLICIES.replace("increase", "last"))
        .expect("the setup works");
    assert_refused(&run(&mapping), 2, "read failed_total as different types");
    assert_refused(&run(&["--map", "pool.dept=depth"]), 2, "did you mean pool.depth?");
    assert_refused(&run(&["--map", "pool.depth=sum(depth)"]), 2, "functions and operators are not supported");
    assert_refused(&run(&["--map", "pool.depth=depth{pool}"]), 1, "check the selectors in --map");
}

#[test]
fn a_clusters_history_reproduces_its_plan_and_shows_what_another_policy_would_change() {
    let cluster = DevTestCluster::start(&ClusterOptions::default());
    let engine = cluster.start_engine();
    engine.set_backlog(30);
    let run = |words: &[&str]| cluster.command(None, words).output().expect("the program runs");
    cluster.wait_for("an applied plan", || {
        records(&run(&["history"]), "history").into_iter().find(|it| it["kind"] == "receipt")
    });
    let in_force = String::from_utf8(run(&["policy", "show"]).stdout).expect("text");
    let backtest = |from: &str, to: &str| {
        assert!(in_force.contains(from), "{in_force}");
        fs::write(cluster.directory().join("new.toml"), in_force.replace(from, to)).expect("the setup works");
        run(&["backtest", "--policy", "new.toml", "--history"])
    };
    let same = cluster.wait_for("the first replica's windows", || {
        let output = backtest("", "");
        (output.status.success() && records(&output, "replayed")[0]["plans"] != 0).then_some(output)
    });
    let timeline = records(&same, "timeline");
    assert!(timeline.iter().all(|it| it["side"] == "both"), "{timeline:?}");
    assert_eq!((&timeline[1]["from"]["slots"], &timeline[1]["to"]["slots"]), (&json!(3), &json!(6)));
    assert!(timeline[0]["text"].as_str().is_some_and(|text| text.ends_with("30 >= 20")), "{timeline:?}");

    let stricter = records(&backtest(r#"above = "20""#, "above = 31"), "timeline");
    assert!(stricter.len() >= 2 && stricter.iter().all(|it| it["side"] == "baseline"), "{stricter:?}");
    let renamed = text(&backtest("scheduled_slots", "deferred_slots"));
    assert!(renamed.contains("not recorded: airflow.pool.deferred_slots"), "{renamed}");
    let early = run(&["backtest", "--policy", "new.toml", "--history", "--until", "2020-01-01"]);
    assert_refused(&early, 1, "it has windows from");
}

fn genesis(statistic: &str, condition: &str) -> Genesis {
    let target = POLICIES.split("[[policy]]").next().unwrap_or_default();
    let text = format!(
        "{target}[[policy]]\nname = \"p\"\nseries = {{ source = \"engine\", name = \"m\" }}\n\
         statistic = \"{statistic}\"\nwhen = {condition}"
    );
    let file = PolicyFile::parse("test", &text).expect("a valid policy");
    let agents = file.targets().map(|target| (target.clone(), agent_key(target).public())).collect();
    file.genesis(&GenesisDefaults { agents, owner: Some(OWNER_NAME.to_owned()), rules: Rules::NEWEST })
        .expect("complete")
}

/// A worker's name and its statistics, each with a lower and an upper end.
type Worker<'a> = (&'a str, &'a [(Statistic, u64, u64)]);

fn stored(window: u64, workers: &[Worker<'_>]) -> StoredStatistics {
    let series = workers.iter().map(|(worker, statistics)| {
        let key = SeriesKey {
            source: SourceId::new("engine").expect("a valid name"),
            name: "m".to_owned(),
            attributes: [("worker".to_owned(), AttributeValue::Text((*worker).to_owned()))].into(),
            resource: Attributes::new(),
        };
        let interval = |low, high| Interval::from_bounds(Quantity::from_u64(low), Quantity::from_u64(high));
        (
            key,
            statistics.iter().map(|(it, low, high)| (*it, interval(*low, *high))).collect::<BTreeMap<_, _>>(),
        )
    });
    StoredStatistics {
        window: WindowIndex::new(START / 10 + window),
        series: series.collect(),
        missed: Vec::new(),
        has_unknown: false,
    }
}

fn fires(genesis: &Genesis, windows: impl Iterator<Item = StoredStatistics>) -> bool {
    let length = genesis.parameters.window;
    let mut replay =
        Replay::new(genesis, WindowIndex::new(START / 10).start(length), true).expect("a valid genesis");
    let mut coverage = Coverage::default();
    windows.for_each(|window| replay.feed(&window.into_step(length, &mut coverage)));
    replay.finish().events.iter().any(|event| event.kind == ReplayEventKind::Fired)
}

#[test]
fn a_gap_in_the_stored_history_is_not_silence() {
    let genesis = genesis("last", "{ absent = 3 }");
    let beating = |nth| stored(nth, &[("a", &[(Statistic::Last, 1, 1)])]);
    let with_silence = |missed: &[&str]| {
        let missed = Vec::from_iter(missed.iter().map(ToString::to_string));
        let silent = (20..40).map(move |nth| StoredStatistics { missed: missed.clone(), ..stored(nth, &[]) });
        (0..20).map(beating).chain(silent)
    };
    assert!(fires(&genesis, with_silence(&[])));
    assert!(fires(&genesis, with_silence(&["whether other is silent"])));
    for missed in ["engine", "whether engine is silent", "whether any source is silent"] {
        assert!(!fires(&genesis, with_silence(&[missed])), "{missed}");
    }
    assert!(!fires(&genesis, (0..20).chain(40..50).map(beating)));
    assert!(!fires(
        &genesis,
        with_silence(&[]).map(|window| StoredStatistics { has_unknown: true, ..window })
    ));
}

#[test]
fn stored_series_that_export_in_different_windows_are_summed() {
    let windows = || {
        (0..40)
            .map(|nth| stored(nth, &[(["a", "b"][usize::from(nth % 2 == 0)], &[(Statistic::Last, 10, 10)])]))
    };
    assert!(fires(&genesis("last", r#"{ above = 20, until = 5, for = "0s" }"#), windows()));
    assert!(!fires(&genesis("last", r#"{ above = 21, until = 5, for = "0s" }"#), windows()));
}

#[test]
fn a_stored_quantile_stays_a_range_and_is_not_merged_across_series() {
    let histogram: &[_] = &[
        (Statistic::Increase, 7, 7),
        (Statistic::P50, 1, 2),
        (Statistic::P90, 2, 8),
        (Statistic::P99, 2, 8),
    ];
    let above = |limit| genesis("p90", &format!(r#"{{ above = {limit}, until = 0, for = "0s" }}"#));
    let windows = || (0..20).map(|nth| stored(nth, &[("a", histogram)]));
    assert!(fires(&above(2), windows()));
    assert!(!fires(&above(3), windows()), "the middle of the range is not a measurement");

    let unanswerable =
        |genesis: &Genesis, workers: &[Worker<'_>]| find_unanswerable(genesis, &stored(0, workers)).len();
    assert_eq!(unanswerable(&above(2), &[("a", histogram)]), 0);
    assert_eq!(unanswerable(&above(2), &[("a", histogram), ("b", histogram)]), 1);
    let mean = genesis("mean", r#"{ above = 2, until = 0, for = "0s" }"#);
    let (gauge, counted): (&[_], &[_]) =
        (&[(Statistic::Mean, 1, 1)], &[(Statistic::Mean, 1, 1), (Statistic::Increase, 3, 3)]);
    assert_eq!(unanswerable(&mean, &[("a", gauge), ("b", gauge)]), 1);
    assert_eq!(unanswerable(&mean, &[("a", counted), ("b", counted)]), 0);
}
