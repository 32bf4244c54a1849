//! Tests the plain JSON format and its error messages for typical mistakes.

use proptest::prelude::*;
use std::{collections::BTreeMap, io::Write as _};

use super::{check_content_type, decode};
use crate::body::{DecodeError, MAX_DECOMPRESSED_BYTES};
use quorate_documents::observation::{AttributeValue, SeriesKey};
use quorate_monitor::{
    Amount, Batch, MetricKind, MetricSample, RefusalReason, SampleValue, Temporality, UnixNanos,
};
use quorate_types::{Quantity, SourceId};

fn decode_text(text: &str) -> Result<Batch, DecodeError> {
    decode(text.as_bytes(), None, MAX_DECOMPRESSED_BYTES)
}

fn collect_points(batch: &Batch) -> Vec<(SeriesKey, MetricSample)> {
    batch.points().map(|point| (point.series_key(), point.sample.clone())).collect()
}

fn series_key(name: &str, attributes: &[(&str, AttributeValue)]) -> SeriesKey {
    SeriesKey {
        source: SourceId::new("nightly-etl").expect("it is a valid name"),
        name: name.to_owned(),
        attributes: attributes.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect(),
        resource: Default::default(),
    }
}

fn millis_to_nanos(millis: u64) -> UnixNanos {
    UnixNanos::new(millis * 1_000_000)
}

fn counter_value(temporality: Temporality, value: Quantity) -> SampleValue {
    SampleValue::Growth(temporality, Amount::new(value, Quantity::ZERO))
}

#[test]
fn invalid_utf8_rejects_only_its_sample() {
    let sample = |name: &[u8], queue: &[u8]| {
        let parts: [&[u8]; 5] = [
            br#"{"name": ""#,
            name,
            br#"", "at_ms": 5, "value": 1, "kind": "gauge", "attributes": {"queue": ""#,
            queue,
            b"\"}}",
        ];
        parts.concat()
    };
    let samples = [
        sample(b"depth", b"a"),
        sample(b"d\xe9pth", b"a"),
        sample(b"depth", b"\xe9"),
        sample(b"depth", b"b"),
    ];
    let body =
        [br#"{"source": "nightly-etl", "samples": ["#.as_slice(), &samples.join(&b','), b"]}"].concat();
    let batch = decode(&body, None, MAX_DECOMPRESSED_BYTES).expect("the rest is well-formed");
    let queues =
        ["a", "b"].map(|queue| series_key("depth", &[("queue", AttributeValue::Text(queue.to_owned()))]));
    assert_eq!(collect_points(&batch).into_iter().map(|(key, _)| key).collect::<Vec<_>>(), queues);
    assert_eq!(
        *batch.refusal_counts(),
        BTreeMap::from([(RefusalReason::BadName, 1), (RefusalReason::BadAttribute, 1)])
    );
    let replaced = decode_text(
        "{\"source\": \"s\", \"samples\": [{\"name\": \"\u{fffd}\", \"at_ms\": 5, \"value\": 1, \"kind\": \"gauge\"}]}",
    );
    assert_eq!(
        replaced.expect("the body is valid UTF-8").len(),
        1,
        "a literal U+FFFD in valid UTF-8 is accepted"
    );
}

#[test]
fn samples_of_each_kind_become_points() {
    let batch = decode_text(
        r#"{"source": "nightly-etl", "samples": [
            {"name": "depth", "at_ms": 5, "value": 12.5, "kind": "gauge",
             "attributes": {"queue": "a", "eager": true, "shard": -3}},
            {"name": "runs", "at_ms": "7", "start_ms": 2, "value": "9007199254740993.000000001", "kind": "counter"},
            {"kind": "increase", "value": 18446744073709551615, "at_ms": 8, "name": "retries", "start_ms": null},
            {"kind": "gauge", "value": -4, "at_ms": 9, "name": "drift", "attributes": {}}
        ]}"#,
    )
    .expect("it is well-formed");
    let exact = Quantity::from_nanos(9_007_199_254_740_993_000_000_001);
    let attributes = [
        ("queue", AttributeValue::Text("a".to_owned())),
        ("eager", AttributeValue::Bool(true)),
        ("shard", AttributeValue::Integer(-3)),
    ];
    let sample = |kind, start, time, measure| MetricSample {
        kind,
        start: millis_to_nanos(start),
        time: millis_to_nanos(time),
        measure,
    };
    let (whole, half) = (Quantity::from_i64, Quantity::from_nanos(12_500_000_000));
    let expected = [
        (series_key("depth", &attributes), sample(MetricKind::Gauge, 0, 5, SampleValue::Level(half))),
        (
            series_key("runs", &[]),
            sample(MetricKind::RisingSum, 2, 7, counter_value(Temporality::Restarting, exact)),
        ),
        (
            series_key("retries", &[]),
            sample(
                MetricKind::RisingSum,
                0,
                8,
                counter_value(Temporality::Delta, Quantity::from_u64(u64::MAX)),
            ),
        ),
        (series_key("drift", &[]), sample(MetricKind::Gauge, 0, 9, SampleValue::Level(whole(-4)))),
    ];
    assert_eq!(collect_points(&batch), expected);
    assert!(decode_text(r#"{"source":"a","samples":[]}"#).expect("it is well-formed").is_empty());
}

#[test]
fn an_invalid_sample_is_rejected_individually_with_a_reason() {
    let good = r#"{"name": "good", "at_ms": 1, "value": 1, "kind": "gauge"}"#;
    let long = "x".repeat(5_000);
    let table = [
        (r#"{"name": "m", "at_ms": 0, "value": 1, "kind": "gauge"}"#.to_owned(), RefusalReason::NoTime),
        (
            r#"{"name": "m", "at_ms": 1, "value": 1e300, "kind": "gauge"}"#.to_owned(),
            RefusalReason::OutOfRange,
        ),
        (r#"{"name": "m", "at_ms": 1, "value": -1, "kind": "counter"}"#.to_owned(), RefusalReason::Negative),
        (
            r#"{"name": "m", "at_ms": 1, "start_ms": 2, "value": 1, "kind": "increase"}"#.to_owned(),
            RefusalReason::StartAfterTime,
        ),
        (r#"{"name": "", "at_ms": 1, "value": 1, "kind": "gauge"}"#.to_owned(), RefusalReason::BadName),
        (
            format!(
                r#"{{"name": "m", "at_ms": 1, "value": 1, "kind": "gauge", "attributes": {{"a": "{long}"}}}}"#
            ),
            RefusalReason::IdentityTooLarge,
        ),
        (
            r#"{"name": "m", "at_ms": 1, "value": 1, "kind": "gauge", "attributes": {"a": 1, "a": 2}}"#
                .to_owned(),
            RefusalReason::BadAttribute,
        ),
    ];
    for (wrong, reason) in table {
        let batch = decode_text(&format!(r#"{{"source":"s","samples":[{wrong},{good}]}}"#))
            .expect("it is well-formed");
        assert_eq!(batch.refusal_counts(), &BTreeMap::from([(reason, 1)]), "{wrong}");
        assert_eq!(batch.len(), 1, "the valid sample is accepted");
    }
}

/// Asserts that each invalid body is rejected with the expected error message.
fn assert_errors(table: &[(String, &str)]) {
    let different: Vec<(String, &str)> = table
        .iter()
        .map(|(text, expected)| (decode_text(text).expect_err(expected).to_string(), *expected))
        .filter(|(error, expected)| {
            !error.starts_with("the body is not a list of samples in JSON: line ")
                || !error.contains(expected)
        })
        .collect();
    assert!(different.is_empty(), "{different:#?}");
}

#[test]
fn an_error_in_the_body_reports_its_line_and_column() {
    let text = str::to_owned;
    assert_errors(&[
        (String::new(), "line 1, column 0: EOF while parsing a value"),
        (text("[]"), "line 1, column 0: invalid type: sequence, expected an object with source and samples"),
        (text("{}"), "line 1, column 2: missing field `source`"),
        (
            text(r#"{"source": "two words", "samples": []}"#),
            "line 1, column 22: source \"two words\" is not valid",
        ),
        (text(r#"{"source": "s", "samples": [], "more": 1}"#), "line 1, column 37: unknown field `more`"),
        (text(r#"{"source": "s", "samples": {}}"#), "expected a list of samples"),
        (text(r#"{"source": "s", "samples": []} {}"#), "line 1, column 32: trailing characters"),
        (
            text(r#"{"source": "s", "samples": [["m", 1, 1, "gauge"]]}"#),
            "expected a sample: an object with name",
        ),
    ]);
    let long = format!(r#"{{"{}": 1}}"#, "x".repeat(10_000));
    assert!(
        decode_text(&long).expect_err("the field is unknown").to_string().len() < 400,
        "client input is truncated in the error"
    );
}

#[test]
fn an_error_in_a_sample_reports_its_line_and_column() {
    let sample = |fields: &str| format!("{{\"source\": \"s\",\n \"samples\": [\n  {{{fields}}}\n]}}");
    let full = r#""name": "m", "at_ms": 1, "value": 1, "kind": "gauge""#;
    let with = |part: &str, other: &str| sample(&full.replace(part, other));
    let and = |more: &str| sample(&format!("{full}, {more}"));
    let many: Vec<String> = (0..65).map(|n| format!("\"a{n}\": 1")).collect();
    assert_errors(&[
        (with("at_ms", "at"), "line 3, column 20: unknown field `at`, expected one of `name`, `at_ms`"),
        (with(r#", "value": 1"#, ""), "missing field `value`"),
        (
            with("gauge", "level"),
            "line 3, column 55: unknown variant `level`, expected one of `gauge`, `counter`, `increase`",
        ),
        (
            with(r#""at_ms": 1"#, r#""at_ms": 1.5"#),
            "line 3, column 28: invalid type: floating point `1.5`, expected milliseconds since 1970",
        ),
        (
            with(r#""at_ms": 1"#, r#""at_ms": "+1""#),
            "invalid value: string \"+1\", expected milliseconds since 1970",
        ),
        (with(r#""value": 1"#, r#""value": "NaN""#), "line 3, column 42: \"NaN\" is not a decimal number"),
        (with(r#""value": 1"#, r#""value": null"#), "expected a number or a decimal string"),
        (and(r#""kind": "gauge""#), "duplicate field `kind`"),
        (and(r#""start_ms": 1"#), "start_ms is not allowed on a gauge"),
        (and(r#""attributes": {"a": 1.5}"#), "expected a string, a boolean or a 64-bit integer"),
        (and(&format!("\"attributes\": {{{}}}", many.join(","))), "a sample may have at most 64 attributes"),
    ]);
}

#[test]
fn a_body_with_too_many_samples_or_members_is_rejected() {
    let colons = ":".repeat(super::MAX_COLONS_PER_BODY + 1);
    let error =
        decode_text(&format!(r#"{{"source": "{colons}"}}"#)).expect_err("there are too many").to_string();
    assert!(
        error.ends_with("it has more than 1000000 object members; split it into smaller requests"),
        "{error}"
    );
    let sample = r#"{"name":"m","at_ms":1,"value":1,"kind":"gauge"},"#;
    let mut samples = sample.repeat(super::MAX_POINTS + 1);
    samples.pop();
    let text = format!(r#"{{"source":"s","samples":[{samples}]}}"#);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(text.as_bytes()).expect("memory can be written");
    let body = gzip.finish().expect("memory can be written");
    let error = decode(&body, Some("gzip"), MAX_DECOMPRESSED_BYTES).expect_err("there are too many");
    assert!(error.to_string().contains("at most 100000 samples"), "{error}");
}

#[test]
fn only_json_is_accepted() {
    assert_eq!(check_content_type(Some("application/json; charset=utf-8")), Ok(()));
    for refused in [None, Some("text/plain"), Some("application/x-protobuf")] {
        assert!(
            matches!(check_content_type(refused), Err(DecodeError::UnsupportedType { .. })),
            "{refused:?}"
        );
    }
}

proptest! {
    #[test]
    fn quoted_and_unquoted_numbers_decode_identically(value in -1_000_000_000_i64..1_000_000_000, at in 1_u64..9_000_000_000_000) {
        let body = |at: &str, value: &str| {
            format!(r#"{{"source":"s","samples":[{{"name":"m","at_ms":{at},"value":{value},"kind":"gauge"}}]}}"#)
        };
        let plain = decode_text(&body(&at.to_string(), &value.to_string())).expect("it is well-formed");
        let quoted = decode_text(&body(&format!("\"{at}\""), &format!("\"{value}\""))).expect("it is well-formed");
        prop_assert_eq!(collect_points(&plain), collect_points(&quoted));
    }

    #[test]
    fn arbitrary_text_is_decoded_or_rejected_without_a_panic(text in "[\\PC\\n]{0,200}", at in any::<prop::sample::Index>(), new in any::<u8>()) {
        prop_assert!(decode_text(&text).is_err() || text.contains("samples"), "accepted text without samples");
        let good = br#"{"source":"s","samples":[{"name":"m","at_ms":1,"value":1,"kind":"gauge","attributes":{"a":"b"}}]}"#;
        let mut changed = good.to_vec();
        let at = at.index(changed.len());
        changed[at] = new;
        match decode(&changed, None, MAX_DECOMPRESSED_BYTES) {
            Ok(batch) => prop_assert!(collect_points(&batch).len() <= 1, "one changed byte added a point"),
            Err(error) => prop_assert_ne!(new, good[at], "the unchanged body was refused: {}", error),
        }
    }
}
