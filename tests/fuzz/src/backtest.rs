//! Fuzzes the inputs of `quorate backtest`: Prometheus responses and selectors, arrivals files, and the
//! output of a simulated system.
//!
//! Invariant: accepted samples can be ingested, and accepted jobs are in time order.

use serde_json::json;

use crate::{
    script::FuzzScript,
    seeds::{Seed, seed},
    telemetry::{NOW, ingest_and_check},
    world::CLUSTER,
};
use quorate_backtest::{
    arrivals::{self, JobDurationModel},
    protocol::{PlantAnswer, StepRange},
    recorded::{
        Coverage,
        prometheus::{NameMapping, RangeSeries, SamplePage, plan_queries},
    },
};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_tables::CsvTable;
use quorate_types::Millis;

/// The largest `count` in an arrivals file that is parsed. A row expands to that many jobs, and a file may
/// have millions, which would make each run slow.
const MAX_JOBS_PER_ROW: f64 = 100.0;

const STEP: Millis = Millis::from_secs(10);

/// Parses one input of a backtest. The first byte selects the format.
pub fn fuzz_inputs(bytes: &[u8]) {
    let mut script = FuzzScript::new(bytes);
    match script.pick(4) {
        0 => check_prometheus_response(script.take_rest()),
        1 => {
            let selector = String::from_utf8_lossy(script.take_rest()).into_owned();
            let mapping =
                NameMapping { metrics: vec![("duration".to_owned(), selector)], labels: Vec::new() };
            drop(plan_queries(&[&CLUSTER.genesis], &mapping));
        }
        2 => check_arrivals(script.read_bool(), script.take_rest()),
        _ => {
            let range = StepRange { from: NOW.minus(STEP), now: NOW };
            if let Err(error) = PlantAnswer::read(7, script.take_rest(), range) {
                assert!(error.to_string().starts_with("line 7 "), "an error names its line: {error}");
            }
        }
    }
}

/// Uses the series as the result of every query, so that they are read as gauges, counters and histograms.
fn check_prometheus_response(bytes: &[u8]) {
    let Ok(results) = serde_json::from_slice::<Vec<RangeSeries>>(bytes) else { return };
    let queries =
        plan_queries(&[&CLUSTER.genesis], &NameMapping::default()).expect("the names need no mapping");
    let (selection, mut coverage) = (SeriesSelection::from_genesis(&CLUSTER.genesis), Coverage::default());
    let mut page = SamplePage::new(&selection, NOW, STEP, 2);
    for query in &queries {
        page.add(query, &results, &mut coverage);
        page.add_ends(query, &results, STEP);
    }
    page.into_steps().for_each(|step| ingest_and_check(&step.batch));
}

fn check_arrivals(has_sizes: bool, bytes: &[u8]) {
    let wanted: &[&str] = if has_sizes { &["size"] } else { &[] };
    if let Ok(table) = CsvTable::parse(bytes, wanted, &["timestamp", "count"])
        && let Some(column) = table.column_index("count")
    {
        let mut counts =
            table.rows().map_while(Result::ok).filter_map(|row| row.normalized_number(column).ok()?);
        if counts.any(|count| count.parse().is_ok_and(|count: f64| count > MAX_JOBS_PER_ROW)) {
            return;
        }
    }
    let work = JobDurationModel {
        base_us: 1_000,
        per: wanted.iter().map(|name| ((*name).to_owned(), 500)).collect(),
    };
    if let Ok(jobs) = arrivals::parse(bytes, &work) {
        assert!(jobs.is_sorted_by_key(|job| job.at_ms), "jobs are in time order");
    }
}

/// Returns a valid input of each format.
pub(crate) fn seeds() -> Vec<Seed> {
    let at = NOW.as_millis() / 1_000;
    let series = |bound: Option<&str>, value: &str| {
        let mut labels = json!({"job": "engine", "state": "failed"});
        if let Some(bound) = bound {
            labels["le"] = bound.into();
        }
        json!({"metric": labels, "values": [[at, "1"], [at + 5, value]]})
    };
    let results = json!([series(Some("0.5"), "2"), series(Some("+Inf"), "3"), series(None, "7.5")]);
    let sample = json!({"source": "engine", "name": "queue", "kind": "gauge", "value": 1.5,
        "attributes": {"pool": "a", "shard": 1}, "at_ms": NOW.as_millis() - 1});
    let answer = json!({"v": 1, "now_ms": NOW, "samples": [sample], "done": true,
        "account": {"violation_minutes": 1, "worker_ms": 2}});
    let inputs: [(&[u8], _, _); 5] = [
        (&[0], "prometheus", results.to_string()),
        (&[1], "selector", r#"duration_bucket{env="prod",}"#.to_owned()),
        (&[2, 0], "counts", "timestamp,count\n2024-04-13 08:00,3\n2024-04-13 08:01,2\n".to_owned()),
        (
            &[2, 1],
            "sizes",
            "timestamp,size\n2024-04-13T08:00:00.5Z,4808\n2024-04-13T08:00:01Z,1\n".to_owned(),
        ),
        (&[3], "plant", answer.to_string()),
    ];
    inputs.map(|(kind, name, text)| seed("backtest", name, [kind, text.as_bytes()].concat())).into()
}
