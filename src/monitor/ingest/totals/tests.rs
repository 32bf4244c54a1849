//! Recordings of real engines add up to the totals that an independent script computed.

use std::{io::Read, path::Path};

use crate::{recording, totals};
use quorate_documents::observation::{AttributeValue, SeriesKey, SeriesSummary};
use quorate_monitor::MetricKind;
use quorate_types::Quantity;

fn project_file(path: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
}

fn expected_totals(name: &str) -> Vec<serde_json::Value> {
    let file = std::fs::File::open(project_file(&format!("tests/data/{name}"))).expect("the file is there");
    let mut text = String::new();
    flate2::read::GzDecoder::new(file).read_to_string(&mut text).expect("it is gzip");
    text.lines().map(|line| serde_json::from_str(line).expect("it is JSON")).collect()
}

/// Returns a series' attributes as the independent script writes them, with all values as strings.
fn plain_attributes(key: &SeriesKey) -> serde_json::Value {
    let plain = |value: &AttributeValue| match value {
        AttributeValue::Text(text) => serde_json::json!(text),
        AttributeValue::Bool(truth) => serde_json::json!(if *truth { "True" } else { "False" }),
        AttributeValue::Integer(number) => serde_json::json!(number.to_string()),
        AttributeValue::Other(json) => serde_json::json!(json),
    };
    key.attributes.iter().map(|(key, value)| (key.clone(), plain(value))).collect()
}

/// The paths of recordings from real engines, each with the totals that an independent script computed.
const RECORDINGS: [(&str, &str); 3] = [
    ("examples/airflow-incident.otlp.gz", "airflow-expected-totals.jsonl.gz"),
    ("tests/data/temporal-cumulative.otlp.gz", "temporal-cumulative-expected-totals.jsonl.gz"),
    ("tests/data/temporal-delta.otlp.gz", "temporal-delta-expected-totals.jsonl.gz"),
];

#[test]
fn recordings_match_independently_computed_totals() {
    for (recorded, expected) in RECORDINGS {
        let requests = recording::read(&project_file(recorded)).expect("the recording is there");
        let totals = totals::totals(&requests);
        let expected = expected_totals(expected);
        assert_eq!(totals.series.len(), expected.len(), "{recorded}");
        for ((key, kind), summary) in &totals.series {
            let attributes = plain_attributes(key);
            let line = expected
                .iter()
                .find(|line| line["name"] == key.name && line["attributes"] == attributes)
                .unwrap_or_else(|| panic!("{} {attributes} is not expected in {recorded}", key.name));
            assert_totals_match(line, *kind, summary, totals.rises.get(key));
        }
    }
}

fn assert_totals_match(
    line: &serde_json::Value,
    kind: MetricKind,
    summary: &SeriesSummary,
    rise: Option<&Quantity>,
) {
    let close = |value: Quantity, field: &str| {
        let expected = line[field].as_f64().unwrap_or_else(|| panic!("{line} has no {field}"));
        assert!((value.to_f64() - expected).abs() < 0.001, "{line}: {field} is {value}");
    };
    match summary {
        SeriesSummary::Level { .. } if kind == MetricKind::Sum => {
            close(*rise.expect("a non-monotonic sum has an increase"), "increase");
        }
        SeriesSummary::Awaited(_) | SeriesSummary::Combined(_) | SeriesSummary::Incomplete(_) => {
            panic!("totals never contain pending summaries")
        }
        SeriesSummary::Level { last, .. } => close(*last, "last"),
        SeriesSummary::Increase { increase, .. } => {
            assert_eq!(increase.to_i64(), line["increase"].as_i64(), "{line}");
        }
        SeriesSummary::Distribution { count, sum, buckets, .. } => {
            assert_eq!(Some(*count), line["increase"].as_u64(), "{line}");
            close(*sum, "sum_increase");
            assert_eq!(buckets.quantile(500).is_some(), *count > 0, "{line}: buckets without values");
        }
    }
    let type_name = match kind {
        MetricKind::Gauge => "gauge",
        MetricKind::Sum | MetricKind::RisingSum => "sum",
        MetricKind::Histogram => "histogram",
        MetricKind::ExponentialHistogram => "exponential_histogram",
        MetricKind::Summary => "summary",
    };
    assert_eq!(line["type"], type_name, "{line}");
}

/// Clients resend an identical body when they do not receive a response.
#[test]
fn duplicated_and_reordered_requests_give_the_same_totals() {
    for (recorded, _) in RECORDINGS.into_iter().skip(1) {
        let requests = recording::read(&project_file(recorded)).expect("the recording is there");
        let once = totals::totals(&requests).series;
        let backward = requests.iter().rev().cloned();
        let twice: Vec<_> = requests.iter().cloned().chain(backward).collect();
        assert_eq!(totals::totals(&twice).series, once, "{recorded}");
        let interleaved: Vec<_> =
            requests.iter().flat_map(|request| [request.clone(), request.clone()]).collect();
        assert_eq!(totals::totals(&interleaved).series, once, "{recorded}");
    }
}
