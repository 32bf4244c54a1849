//! Tests that OTLP protobuf and JSON decode identically, and that every rejected point has a reason.

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use prost::Message as _;
use std::{collections::BTreeMap, io::Write};

use super::{OtlpFormat, Renamer, decode, rewrite};
use crate::{
    body::{DecodeError, MAX_DECOMPRESSED_BYTES},
    recording,
};
use quorate_documents::observation::{AttributeValue, SeriesKey, time_unit::TimeUnit};
use quorate_monitor::{
    Amount, Batch, MetricKind, MetricSample, RefusalReason, SampleValue, Temporality, UnixNanos,
};
use quorate_types::{Quantity, SourceId};

const PROTOBUF_CONTENT_TYPE: Option<&str> = Some("application/x-protobuf");
const JSON_CONTENT_TYPE: Option<&str> = Some("application/json");

fn otlp_json_body(metrics: &serde_json::Value) -> Vec<u8> {
    let service = serde_json::json!({"key": "service.name", "value": {"stringValue": "airflow"}});
    let instance = serde_json::json!({"key": "service.instance.id", "value": {"stringValue": "7f"}});
    let lab = serde_json::json!({"key": "deployment", "value": {"stringValue": "lab"}});
    let resource = serde_json::json!({"attributes": [service, instance, lab]});
    let groups = serde_json::json!([{"resource": resource, "scopeMetrics": [{"metrics": metrics}]}]);
    serde_json::json!({"resourceMetrics": groups}).to_string().into_bytes()
}

fn single_sum_body(point: &serde_json::Value) -> Vec<u8> {
    let sum = serde_json::json!({"dataPoints": [point], "aggregationTemporality": 2, "isMonotonic": true});
    otlp_json_body(&serde_json::json!([{"name": "runs", "unit": "1", "sum": sum}]))
}

/// Decodes a JSON request both directly and after converting it to protobuf with the reference library.
fn decode_both_formats(body: &[u8]) -> [Batch; 2] {
    let reference: ExportMetricsServiceRequest =
        serde_json::from_slice(body).expect("the reference reads it");
    let protobuf =
        decode(&reference.encode_to_vec(), PROTOBUF_CONTENT_TYPE, None).expect("the body is well-formed");
    [decode_valid_body(body), protobuf]
}

fn decode_valid_body(body: &[u8]) -> Batch {
    decode(body, JSON_CONTENT_TYPE, None).expect("the body is well-formed")
}

fn collect_points(batch: &Batch) -> Vec<(SeriesKey, MetricSample)> {
    batch.points().map(|point| (point.series_key(), point.sample.clone())).collect()
}

#[test]
fn a_unit_of_time_applies_only_to_its_own_metric() {
    let point = serde_json::json!({"startTimeUnixNano": "5", "timeUnixNano": "9", "asDouble": 12.0});
    let sum = serde_json::json!({"dataPoints": [point], "aggregationTemporality": 2, "isMonotonic": true});
    let metrics =
        ["ms", "{job}", "s"].map(|unit| serde_json::json!({"name": "work", "unit": unit, "sum": sum}));
    for batch in decode_both_formats(&otlp_json_body(&serde_json::json!(metrics))) {
        let units = Vec::from_iter(batch.points_in_context().map(|(_, context)| context.unit));
        assert_eq!(units, [Some(TimeUnit::Milliseconds), None, Some(TimeUnit::Seconds)]);
    }
}

#[test]
fn a_series_identity_omits_process_attributes() {
    let attributes = serde_json::json!([
        {"key": "pool", "value": {"stringValue": "extract"}},
        {"key": "eager", "value": {"boolValue": false}},
        {"key": "cpu", "value": {"intValue": "1"}},
        {"key": "share", "value": {"doubleValue": 0.5}},
        {"key": "nodes", "value": {"arrayValue": {"values": [{"intValue": 1}, {"stringValue": "a\"b"}]}}},
    ]);
    let point = serde_json::json!({
        "attributes": attributes, "startTimeUnixNano": "5", "timeUnixNano": 9, "asInt": "12",
    });
    let batch = decode_valid_body(&single_sum_body(&point));
    let [pool, eager, cpu, share, nodes] = [
        ("pool", AttributeValue::Text("extract".to_owned())),
        ("eager", AttributeValue::Bool(false)),
        ("cpu", AttributeValue::Integer(1)),
        ("share", AttributeValue::Other("0.5".to_owned())),
        ("nodes", AttributeValue::Other(r#"[1,"a\"b"]"#.to_owned())),
    ]
    .map(|(key, value)| (key.to_owned(), value));
    let key = SeriesKey {
        source: SourceId::new("airflow").expect("it is a valid name"),
        name: "runs".to_owned(),
        attributes: [pool, eager, cpu, share, nodes].into(),
        resource: [("deployment".to_owned(), AttributeValue::Text("lab".to_owned()))].into(),
    };
    let amount = Amount::new(Quantity::from_i64(12), Quantity::ZERO);
    let sample = MetricSample {
        kind: MetricKind::RisingSum,
        start: UnixNanos::new(5),
        time: UnixNanos::new(9),
        measure: SampleValue::Growth(Temporality::Cumulative, amount),
    };
    assert_eq!(collect_points(&batch), [(key.clone(), sample)]);
    let identity = batch.points().next().map(|point| point.identity.to_vec());
    assert_eq!(identity, Some(borsh::to_vec(&key).expect("memory can be written")));
}

#[test]
fn an_invalid_point_is_rejected_with_a_reason() {
    let good = serde_json::json!({"startTimeUnixNano": 5, "timeUnixNano": 9, "asInt": 12});
    let with = |field: &str, value: serde_json::Value| {
        let mut point = good.clone();
        point[field] = value;
        single_sum_body(&point)
    };
    let many: Vec<_> = (0..65).map(|n| serde_json::json!({"key": n.to_string()})).collect();
    let long = serde_json::json!([{"key": "k", "value": {"stringValue": "x".repeat(5_000)}}]);
    let accented = serde_json::json!([{"key": "k", "value": {"stringValue": "caf~"}}]);
    let latin_1 = |body: &[u8]| -> Vec<u8> {
        body.iter().map(|byte| if *byte == b'~' { 0xe9 } else { *byte }).collect()
    };
    let gauge = |value: serde_json::Value| {
        let point = serde_json::json!({"timeUnixNano": 9, "asDouble": value});
        otlp_json_body(&serde_json::json!([{"name": "g", "gauge": {"dataPoints": [point]}}]))
    };
    let shaped =
        |kind: &str, data: serde_json::Value| otlp_json_body(&serde_json::json!([{"name": "h", kind: data}]));
    let histogram = |point: serde_json::Value| {
        shaped("histogram", serde_json::json!({"dataPoints": [point], "aggregationTemporality": 1}))
    };
    let table = [
        (with("timeUnixNano", 0.into()), RefusalReason::NoTime),
        (with("timeUnixNano", serde_json::json!({})), RefusalReason::NoTime),
        (with("startTimeUnixNano", 10.into()), RefusalReason::StartAfterTime),
        (with("asInt", serde_json::Value::Null), RefusalReason::NoValue),
        (with("asInt", serde_json::json!([1])), RefusalReason::NoValue),
        (with("asInt", (-1).into()), RefusalReason::Negative),
        (with("attributes", many.into()), RefusalReason::TooManyAttributes),
        (with("attributes", long), RefusalReason::IdentityTooLarge),
        (latin_1(&with("attributes", accented)), RefusalReason::BadAttribute),
        (gauge("NaN".into()), RefusalReason::NotFinite),
        (gauge("-Infinity".into()), RefusalReason::NotFinite),
        (gauge(1e300.into()), RefusalReason::OutOfRange),
        (
            shaped("sum", serde_json::json!({"dataPoints": [good], "aggregationTemporality": 0})),
            RefusalReason::NoTemporality,
        ),
        (
            shaped("sum", serde_json::json!({"dataPoints": [good], "aggregationTemporality": 1})),
            RefusalReason::ChangeOfLevel,
        ),
        (
            shaped(
                "summary",
                serde_json::json!({"dataPoints": [{"timeUnixNano": 9, "count": 1, "sum": "NaN"}]}),
            ),
            RefusalReason::NotFinite,
        ),
        (shaped("sketch", serde_json::json!({"dataPoints": [good]})), RefusalReason::UnknownKind),
        (histogram(serde_json::json!({"timeUnixNano": 9, "count": 2})), RefusalReason::NoSum),
        (
            histogram(
                serde_json::json!({"timeUnixNano": 9, "count": 2, "sum": 3, "bucketCounts": [1, 1, 0], "explicitBounds": [5]}),
            ),
            RefusalReason::BadBuckets,
        ),
        (
            otlp_json_body(
                &serde_json::json!([{"name": "", "gauge": {"dataPoints": [{"timeUnixNano": 9, "asInt": 1}]}}]),
            ),
            RefusalReason::BadName,
        ),
    ];
    for (body, reason) in table {
        let batch = decode_valid_body(&body);
        let text = String::from_utf8_lossy(&body);
        assert_eq!(batch.refusal_counts(), &BTreeMap::from([(reason, 1)]), "{text}");
        assert!(batch.is_empty(), "{text}");
    }
}

#[test]
fn enum_names_and_quoted_numbers_are_accepted() {
    for temporality in ["2".into(), 2.into(), serde_json::json!("AGGREGATION_TEMPORALITY_CUMULATIVE")] {
        let point = serde_json::json!({"timeUnixNano": 9, "count": "2", "sum": 3, "min": null});
        let data = serde_json::json!({"dataPoints": [point], "aggregationTemporality": temporality});
        let body = otlp_json_body(&serde_json::json!([{"name": "h", "exponentialHistogram": data}]));
        let amount = Amount::new(Quantity::from_i64(2), Quantity::from_i64(3));
        let batch = decode_valid_body(&body);
        let measures: Vec<_> = batch.points().map(|point| point.sample.measure.clone()).collect();
        assert_eq!(measures, [SampleValue::Growth(Temporality::Cumulative, amount)]);
    }
}

/// Converts a real engine's protobuf bodies to JSON with the reference library, and compares the decoded
/// points.
#[test]
fn protobuf_and_json_decode_to_the_same_points() {
    let file =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples/airflow-incident.otlp.gz");
    let requests = recording::read(&file).expect("the recording is there");
    for request in requests.iter().step_by(40) {
        let batch =
            decode(&request.body, PROTOBUF_CONTENT_TYPE, None).expect("the engine's bodies are well-formed");
        let reference = ExportMetricsServiceRequest::decode(&*request.body).expect("the reference reads it");
        let json = serde_json::to_vec(&reference).expect("the reference writes it");
        assert_eq!(
            collect_points(&batch),
            collect_points(&decode_valid_body(&json)),
            "request {}",
            request.n
        );
        assert!(!batch.is_empty(), "request {}", request.n);
    }
}

#[test]
fn a_malformed_or_oversized_body_is_rejected_entirely() {
    let gzip = |bytes: &[u8]| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).expect("memory can be written");
        encoder.finish().expect("memory can be written")
    };
    let zlib = |bytes: &[u8]| {
        let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).expect("memory can be written");
        encoder.finish().expect("memory can be written")
    };
    let body = single_sum_body(&serde_json::json!({"timeUnixNano": 9, "asInt": 1}));
    let two_members = [gzip(&body[..20]), gzip(&body[20..])].concat();
    for (encoding, bytes) in [
        (None, body.clone()),
        (Some("identity"), body.clone()),
        (Some("GZIP"), gzip(&body)),
        (Some("gzip"), two_members),
        (Some("deflate"), zlib(&body)),
    ] {
        assert_eq!(
            decode(&bytes, JSON_CONTENT_TYPE, encoding).map(|batch| batch.len()),
            Ok(1),
            "{encoding:?}"
        );
        let empty = decode(&[], JSON_CONTENT_TYPE, encoding).map(|batch| batch.len());
        assert_eq!(empty, Ok(0), "{encoding:?}");
        if bytes != body {
            let cut = decode(&bytes[..bytes.len() - 9], JSON_CONTENT_TYPE, encoding);
            assert!(matches!(cut, Err(DecodeError::Compression { .. })), "{encoding:?} {cut:?}");
        }
    }
    let bomb = vec![b' '; MAX_DECOMPRESSED_BYTES + 1];
    for (encoding, bytes) in [("gzip", gzip(&bomb)), ("deflate", zlib(&bomb))] {
        let refused = decode(&bytes, JSON_CONTENT_TYPE, Some(encoding)).map(|batch| batch.len());
        let expected = DecodeError::TooLarge { most: MAX_DECOMPRESSED_BYTES, decompressed: true };
        assert_eq!(refused, Err(expected));
    }
    for (content_type, body) in [
        (PROTOBUF_CONTENT_TYPE, &body[..]),
        (JSON_CONTENT_TYPE, &b"[1]"[..]),
        (JSON_CONTENT_TYPE, &b"{"[..]),
        (PROTOBUF_CONTENT_TYPE, &[10, 5][..]),
    ] {
        let refused = decode(body, content_type, None);
        assert!(matches!(refused, Err(DecodeError::Malformed { .. })), "{content_type:?} {refused:?}");
    }
}

#[test]
fn the_content_type_selects_the_format() {
    let table = [
        ("application/x-protobuf", Some(OtlpFormat::Protobuf)),
        ("Application/X-Protobuf", Some(OtlpFormat::Protobuf)),
        ("application/json; charset=utf-8", Some(OtlpFormat::Json)),
        ("application/protobuf", None),
        ("text/plain", None),
    ];
    for (content_type, format) in table {
        assert_eq!(OtlpFormat::from_content_type(Some(content_type)).ok(), format, "{content_type}");
    }
    assert!(OtlpFormat::from_content_type(None).is_err());
}

#[test]
fn rewriting_a_body_changes_only_times_and_names() {
    let pool = serde_json::json!({"key": "pool", "value": {"stringValue": "extract"}});
    let size = serde_json::json!({"key": "size", "value": {"intValue": "3"}});
    let point = |start: u64, time: serde_json::Value| serde_json::json!({"attributes": [pool, size], "startTimeUnixNano": start, "timeUnixNano": time, "asInt": 7});
    let body = otlp_json_body(&serde_json::json!([{"name": "open_slots", "unit": "1", "gauge": {
        "dataPoints": [point(0, 100.into()), point(90, "120".into())],
    }}]));
    let rename = Renamer {
        metric: &|name| format!("new.{name}"),
        attribute: &|key, value| if key == "pool" { format!("new-{value}") } else { value.to_owned() },
    };
    let reference: ExportMetricsServiceRequest =
        serde_json::from_slice(&body).expect("the reference reads it");
    let bodies = [(JSON_CONTENT_TYPE, body), (PROTOBUF_CONTENT_TYPE, reference.encode_to_vec())];
    for (content_type, body) in bodies {
        let again = rewrite(&body, content_type, None, &|time| time * 2, &rename).expect("it can be read");
        let [before, after] = [&body, &again]
            .map(|body| collect_points(&decode(body, content_type, None).expect("the body is well-formed")));
        let times: Vec<_> = after.iter().map(|(_, sample)| (sample.start, sample.time)).collect();
        let nanos = UnixNanos::new;
        assert_eq!(times, [(nanos(0), nanos(200)), (nanos(180), nanos(240))]);
        for ((key, sample), (new_key, new_sample)) in before.into_iter().zip(after) {
            let mut expected = SeriesKey { name: "new.open_slots".to_owned(), ..key };
            expected.attributes.insert("pool".to_owned(), AttributeValue::Text("new-extract".to_owned()));
            assert_eq!((new_key, new_sample.measure), (expected, sample.measure));
        }
    }
}

fn single_point_body(kind: &str, point: &serde_json::Value) -> Vec<u8> {
    let data = serde_json::json!({"dataPoints": [point], "aggregationTemporality": 2});
    otlp_json_body(&serde_json::json!([{"name": "m", kind: data}]))
}

#[test]
fn explicit_and_exponential_histograms_give_quantiles_in_both_formats() {
    let exponential = serde_json::json!({
        "timeUnixNano": "9", "count": "6", "sum": 90.0, "scale": 0, "zeroCount": "1",
        "positive": {"offset": 2, "bucketCounts": ["1", "0", "2"]},
        "negative": {"offset": -1, "bucketCounts": ["2"]},
    });
    let finest = serde_json::json!({
        "timeUnixNano": "9", "count": "1", "sum": 42.0, "scale": 20,
        "positive": {"offset": 5_654_254, "bucketCounts": ["1"]},
    });
    let explicit = serde_json::json!({
        "timeUnixNano": "9", "count": "4", "sum": 90.0,
        "bucketCounts": ["1", "2", "0", "1"], "explicitBounds": [8.0, 16.0, 32.0],
    });
    let table = [
        ("exponentialHistogram", &exponential, [-0.5, 8.0, 32.0]),
        ("exponentialHistogram", &finest, [42.0, 42.0, 42.0]),
        ("histogram", &explicit, [8.0, 16.0, 32.0]),
    ];
    for (kind, point, expected) in table {
        for batch in decode_both_formats(&single_point_body(kind, point)) {
            let points = collect_points(&batch);
            let [(_, MetricSample { measure: SampleValue::Growth(_, amount), .. })] = &points[..] else {
                panic!("{kind} is {points:?}, {:?}", batch.refusal_counts());
            };
            let buckets = amount.buckets.as_ref().expect("the histogram has buckets");
            for (thousandths, value) in [250, 660, 1_000].into_iter().zip(expected) {
                let found = buckets.quantile(thousandths).expect("there are values").to_f64();
                assert!((found - value).abs() < 1e-3, "{kind} {point} at {thousandths}: {found}");
            }
        }
    }
}

#[test]
fn a_summary_is_a_distribution_and_a_gauge_for_each_quantile() {
    let point = serde_json::json!({
        "timeUnixNano": "9", "startTimeUnixNano": "5", "count": "10", "sum": 55.0,
        "attributes": [{"key": "zone", "value": {"stringValue": "z"}}],
        "quantileValues": [{"quantile": 0.5, "value": 5.0}, {"quantile": 0.99, "value": 10.0}],
    });
    for batch in decode_both_formats(&single_point_body("summary", &point)) {
        assert_eq!((batch.len(), batch.refusal_counts().len()), (1, 0), "it is one data point");
        let found: Vec<_> = collect_points(&batch)
            .into_iter()
            .map(|(key, sample)| (key.attributes.get("quantile").cloned(), sample.kind, sample.measure))
            .collect();
        let amount = Amount::new(Quantity::from_i64(10), Quantity::from_i64(55));
        let level = |quantile: &str, value| {
            let quantile = Some(AttributeValue::Text(quantile.to_owned()));
            (quantile, MetricKind::Gauge, SampleValue::Level(Quantity::from_i64(value)))
        };
        let growth = (None, MetricKind::Summary, SampleValue::Growth(Temporality::Cumulative, amount));
        assert_eq!(found, [growth, level("0.5", 5), level("0.99", 10)]);
    }
    // Protobuf leaves a sum of zero out.
    let mut zeros = point.clone();
    zeros["sum"] = 0.into();
    let mut without = point.clone();
    without.as_object_mut().expect("the point is an object").remove("sum");
    for batch in decode_both_formats(&single_point_body("summary", &zeros))
        .into_iter()
        .chain([decode_valid_body(&single_point_body("summary", &without))])
    {
        assert_eq!((collect_points(&batch).len(), batch.refusal_counts().len()), (3, 0));
    }
    // A NaN quantile means no observations and is skipped. Any other invalid quantile rejects the whole
    // point.
    let mut unknown = point.clone();
    unknown["quantileValues"][0]["value"] = "NaN".into();
    assert_eq!(decode_valid_body(&single_point_body("summary", &unknown)).points().count(), 2);
    let mut infinite = point;
    infinite["quantileValues"][1]["value"] = "Infinity".into();
    let batch = decode_valid_body(&single_point_body("summary", &infinite));
    assert!(batch.is_empty());
    assert_eq!(batch.refusal_counts(), &BTreeMap::from([(RefusalReason::NotFinite, 1)]));
}

/// Checks bodies made of many empty elements. Each such element is two or three bytes in the body, but would
/// need hundreds of bytes in memory.
#[test]
fn a_small_body_cannot_cause_large_allocations() {
    let points = |points: &str| {
        let gauge = r#"{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":"m","gauge":{"dataPoints":["#;
        format!("{gauge}{points}]}}}}]}}]}}]}}").into_bytes()
    };
    assert_eq!(
        decode_valid_body(&points("[],[]")).refusal_counts(),
        &BTreeMap::from([(RefusalReason::NoTime, 2)])
    );
    let error = decode(&points(&format!("{}[]", "[],".repeat(600_000))), JSON_CONTENT_TYPE, None)
        .expect_err("too many");
    assert!(error.to_string().contains("more than 500000 objects and lists"), "{error}");

    let point = serde_json::json!({"timeUnixNano": "9", "count": "1", "quantileValues": vec![serde_json::json!({}); 257]});
    for batch in decode_both_formats(&single_point_body("summary", &point)) {
        assert_eq!(batch.refusal_counts(), &BTreeMap::from([(RefusalReason::TooManyPoints, 1)]));
    }
    for values in [4_000, 400_000] {
        let value = serde_json::json!({"arrayValue": {"values": vec![serde_json::json!({}); values]}});
        let attributes = serde_json::json!([{"key": "list", "value": value}]);
        let point = serde_json::json!({"timeUnixNano": "9", "asInt": "1", "attributes": attributes});
        for batch in decode_both_formats(&single_point_body("gauge", &point)) {
            assert_eq!(
                batch.refusal_counts(),
                &BTreeMap::from([(RefusalReason::IdentityTooLarge, 1)]),
                "{values} values"
            );
        }
    }
}

#[test]
fn exemplars_are_ignored() {
    let exemplars = serde_json::json!([
        {"timeUnixNano": "18446744073709551615", "asDouble": 1e300, "traceId": "00", "spanId": "00"},
        {"timeUnixNano": 0, "asInt": "-5", "filteredAttributes": [{"key": "a", "value": {"stringValue": "x"}}]},
    ]);
    let number = serde_json::json!({"startTimeUnixNano": 5, "timeUnixNano": 9, "asInt": 12});
    let histogram = serde_json::json!({
        "startTimeUnixNano": 5, "timeUnixNano": 9, "count": 2, "sum": 3, "bucketCounts": [1, 1], "explicitBounds": [1],
    });
    let exponential = serde_json::json!({
        "startTimeUnixNano": 5, "timeUnixNano": 9, "count": 1, "sum": 3, "zeroCount": 1,
    });
    for (kind, point) in [("sum", number), ("histogram", histogram), ("exponentialHistogram", exponential)] {
        let of = |point: &serde_json::Value| {
            let data =
                serde_json::json!({"dataPoints": [point], "aggregationTemporality": 2, "isMonotonic": true});
            decode_both_formats(&otlp_json_body(&serde_json::json!([{"name": "m", kind: data}])))
                .map(|batch| collect_points(&batch))
        };
        let mut with = point.clone();
        with["exemplars"] = exemplars.clone();
        assert_eq!(of(&with), of(&point), "{kind}");
        assert_eq!(of(&with)[0].len(), 1, "{kind}");
    }
}

#[test]
fn a_series_identity_ignores_process_ids_run_ids_and_attribute_order() {
    let point = |pairs: &[(&str, &str)]| {
        let attribute =
            |(key, value): &(&str, &str)| serde_json::json!({"key": key, "value": {"stringValue": value}});
        pairs.iter().map(attribute).collect::<Vec<_>>()
    };
    let body = |resource: &[(&str, &str)], attributes: &[(&str, &str)]| {
        let gauge = serde_json::json!({"dataPoints": [{"timeUnixNano": 9, "asInt": 1, "attributes": point(attributes)}]});
        let scopes = serde_json::json!([{"metrics": [{"name": "m", "gauge": gauge}]}]);
        let group = serde_json::json!({"resource": {"attributes": point(resource)}, "scopeMetrics": scopes});
        serde_json::json!({"resourceMetrics": [group]}).to_string().into_bytes()
    };
    let bare = [("service.name", "unknown_service:python"), ("zone", "z")];
    let identity = |body: &[u8]| collect_points(&decode_valid_body(body))[0].0.clone();
    let expected = identity(&body(&bare, &[("a", "1"), ("b", "2")]));
    for named in ["service.instance.id", "prefect.flow-run.id", "prefect.flow-run.name", "process.pid"] {
        let resource = [("zone", "z"), (named, "7f"), ("service.name", "unknown_service:python")];
        assert_eq!(identity(&body(&resource, &[("b", "2"), ("a", "1")])), expected, "{named}");
    }
    assert_ne!(identity(&body(&bare, &[("a", "2"), ("b", "2")])), expected);
}

#[test]
fn points_beyond_the_request_limits_are_rejected_individually() {
    let table = [(quorate_monitor::MAX_POINTS + 7, 1), (20_000, 3_000)];
    for (all, attribute_bytes) in table {
        let value = "x".repeat(attribute_bytes);
        let resource = serde_json::json!({"attributes": [{"key": "k", "value": {"stringValue": value}}]});
        let points = vec![r#"{"timeUnixNano":9,"asInt":1}"#; all].join(",");
        let body = format!(
            r#"{{"resourceMetrics":[{{"resource":{resource},"scopeMetrics":[{{"metrics":[{{"name":"m","gauge":{{"dataPoints":[{points}]}}}}]}}]}}]}}"#
        );
        let batch = decode_valid_body(body.as_bytes());
        let refused = batch.refusal_counts().get(&RefusalReason::TooManyPoints).copied().unwrap_or_default();
        assert_eq!(batch.len() as u64 + refused, all as u64);
        assert!(refused > 0 && batch.len() <= quorate_monitor::MAX_POINTS);
        assert!(batch.memory_bytes() <= 3 * quorate_monitor::MAX_BATCH_BYTES, "{}", batch.memory_bytes());
    }
    let objects = format!(r#"{{"resourceMetrics":[{}{{}}]}}"#, "{},".repeat(500_000));
    assert!(matches!(
        decode(objects.as_bytes(), JSON_CONTENT_TYPE, None),
        Err(DecodeError::Malformed { .. })
    ));
}

/// Returns why a body is refused as malformed.
fn malformed_body_reason(body: &[u8], content_type: Option<&str>) -> String {
    let result = decode(body, content_type, None);
    let Err(DecodeError::Malformed { why, .. }) = result else {
        panic!("the body is not refused as malformed: {result:?}");
    };
    why
}

/// Wraps protobuf bytes in length-delimited fields with these numbers, the outermost first.
fn wrap_in_protobuf_fields(numbers: &[u32], inner: &[u8]) -> Vec<u8> {
    numbers.iter().rev().fold(inner.to_vec(), |inner, number| {
        let mut outer = Vec::new();
        prost::encoding::bytes::encode(*number, &inner, &mut outer);
        outer
    })
}

#[test]
fn a_json_body_without_points_is_refused_with_an_error_that_names_its_unknown_key() {
    let table = [
        (r#"{"resourceMetric":[]}"#, r#""resourceMetric" at the top level"#, "did you mean resourceMetrics?"),
        (
            r#"{"resourceMetrics":[{},{"scope_metrics":[]}]}"#,
            r#""scope_metrics" in resourceMetrics[1]"#,
            "did you mean scopeMetrics?",
        ),
        (
            r#"{"resourceMetrics":[{"scopeMetrics":[{"scope":{"metrics":[]}}]}]}"#,
            r#""metrics" in resourceMetrics[0].scopeMetrics[0].scope"#,
            "the valid keys there are name, version, attributes, droppedAttributesCount",
        ),
        (
            r#"{"resourceMetrics":[{"resource":{"x":1},"scopeMetrics":[{"metrics":[{"sum":{"data_points":[{}]}}]}]}]}"#,
            r#""data_points" in resourceMetrics[0].scopeMetrics[0].metrics[0].sum"#,
            "did you mean dataPoints?",
        ),
    ];
    for (body, key, advice) in table {
        let expected = format!("it has no data points, and the key {key} is unknown; {advice}");
        assert_eq!(malformed_body_reason(body.as_bytes(), JSON_CONTENT_TYPE), expected);
    }
    let key = format!("a\n\u{1b}{}", "é".repeat(5_000));
    let why = malformed_body_reason(&otlp_json_body(&serde_json::json!([{key: 1}])), JSON_CONTENT_TYPE);
    assert!(why.contains(r#""a\n\u{1b}é"#) && why.len() < 500, "{why}");
}

#[test]
fn a_protobuf_body_without_points_is_refused_with_an_error_that_names_its_unknown_field() {
    let table: [(&[u32], &str); 3] = [
        (&[2], "field number 2 at the top level"),
        (&[1, 1_000], "field number 1000 in resourceMetrics is"),
        (&[1, 2, 2, 4], "field number 4 in resourceMetrics.scopeMetrics.metrics is"),
    ];
    for (numbers, expected) in table {
        let why = malformed_body_reason(&wrap_in_protobuf_fields(numbers, &[]), PROTOBUF_CONTENT_TYPE);
        assert!(why.contains(expected), "{why}");
    }
    // The decoder skips a scope's attributes, so only the search limits their depth.
    let deep =
        wrap_in_protobuf_fields(&[1, 2, 1, 3, 2], &wrap_in_protobuf_fields(&[5, 1].repeat(5_000), &[]));
    assert_eq!(decode(&deep, PROTOBUF_CONTENT_TYPE, None).map(|batch| batch.len()), Ok(0));
}

#[test]
fn a_point_without_a_value_is_refused_with_an_error_that_names_its_unknown_key() {
    let point = serde_json::json!({"timeUnixNano": 9, "as_double": 1});
    let batch = decode_valid_body(&otlp_json_body(
        &serde_json::json!([{"name": "m", "gauge": {"dataPoints": [point]}}]),
    ));
    let text = &batch.refusal_examples()[&RefusalReason::NoValue].text;
    assert!(text.ends_with("metrics[0].gauge.dataPoints[0] is unknown; did you mean asDouble?"), "{text}");
}

#[test]
fn unknown_fields_beside_points_and_valid_bodies_without_points_are_accepted() {
    let no_points = serde_json::json!([{"name": "m", "unit": "1", "gauge": {"dataPoints": []}}]);
    for body in [b"{}".to_vec(), otlp_json_body(&serde_json::json!([])), otlp_json_body(&no_points)] {
        assert!(decode_valid_body(&body).is_empty());
    }
    for batch in decode_both_formats(&otlp_json_body(&no_points)) {
        assert!(batch.is_empty());
    }
    let with_extra = |point: serde_json::Value| {
        otlp_json_body(&serde_json::json!([{"name": "m", "extra": 1, "gauge": {"dataPoints": [point]}}]))
    };
    assert_eq!(decode_valid_body(&with_extra(serde_json::json!({"timeUnixNano": 9, "asInt": 1}))).len(), 1);
    let refused = decode_valid_body(&with_extra(serde_json::json!({"asInt": 1})));
    assert_eq!(refused.refusal_counts(), &BTreeMap::from([(RefusalReason::NoTime, 1)]));
    let body =
        [wrap_in_protobuf_fields(&[1, 2, 2, 5, 1], &[]), wrap_in_protobuf_fields(&[1, 1_000], &[])].concat();
    assert_eq!(decode(&body, PROTOBUF_CONTENT_TYPE, None).map(|batch| batch.refusal_counts().len()), Ok(1));
}

fn delta_histogram_body(kind: &str, point: &serde_json::Value) -> Vec<u8> {
    let data = serde_json::json!({"dataPoints": [point], "aggregationTemporality": 1});
    otlp_json_body(&serde_json::json!([{"name": "m", kind: data}]))
}

/// Returns the range of the p90 of the batch's only point, a histogram of four values.
fn p90_range(batch: &Batch) -> Option<(Quantity, Quantity)> {
    let points = collect_points(batch);
    let [(_, MetricSample { measure: SampleValue::Growth(_, amount), .. })] = &points[..] else {
        panic!("not one histogram: {points:?}, {:?}", batch.refusal_counts());
    };
    amount.buckets.as_ref()?.quantile_range(900, 4)
}

#[test]
fn min_and_max_narrow_a_quantile_in_both_formats_and_survive_a_rewrite() {
    let explicit = serde_json::json!({
        "timeUnixNano": "9", "count": "4", "sum": 22.0, "min": 5.0, "max": 6.0,
        "bucketCounts": ["0", "4", "0"], "explicitBounds": [4.0, 8.0],
    });
    let exponential = serde_json::json!({
        "timeUnixNano": "9", "count": "4", "sum": 22.0, "min": 5.0, "max": 6.0,
        "scale": 0, "positive": {"offset": 2, "bucketCounts": ["4"]},
    });
    let expected = Some((Quantity::from_i64(5), Quantity::from_i64(6)));
    for (kind, point) in [("histogram", explicit), ("exponentialHistogram", exponential)] {
        let json = delta_histogram_body(kind, &point);
        let reference: ExportMetricsServiceRequest =
            serde_json::from_slice(&json).expect("the reference reads it");
        for (content_type, body) in
            [(JSON_CONTENT_TYPE, json), (PROTOBUF_CONTENT_TYPE, reference.encode_to_vec())]
        {
            let rewritten =
                super::map_times(&body, content_type, None, &|time| time + 1).expect("it can be read");
            for body in [body, rewritten] {
                let batch = decode(&body, content_type, None).expect("the body is well-formed");
                assert_eq!(p90_range(&batch), expected, "{kind} as {content_type:?}");
            }
        }
    }
}

#[test]
fn a_malformed_min_or_max_counts_as_absent() {
    let point = serde_json::json!({
        "timeUnixNano": "9", "count": "4", "sum": 22.0, "min": "@", "max": "@",
        "bucketCounts": ["0", "4", "0"], "explicitBounds": [4.0, 8.0],
    });
    let template = String::from_utf8(delta_histogram_body("histogram", &point)).expect("JSON is UTF-8");
    let range = |value: &str| p90_range(&decode_valid_body(template.replace(r#""@""#, value).as_bytes()));
    for value in ["null", "true", "[5]", r#"{"a":5}"#, r#""NaN""#, r#""-Infinity""#, r#""\ud800""#, "1e999"] {
        let above_four = Quantity::from_i64(4).plus(Quantity::from_nanos(1));
        assert_eq!(range(value), Some((above_four, Quantity::from_i64(8))), "{value}");
    }
    assert_eq!(range(r#""5.5""#), range("5.5"));

    // A point with a time, and with fields 11 to 13 as varints instead of doubles.
    let point = [0x19, 9, 0, 0, 0, 0, 0, 0, 0, 0x58, 1, 0x60, 1, 0x68, 1];
    for kind in [9, 10] {
        let data = [wrap_in_protobuf_fields(&[1], &point), vec![0x10, 1]].concat();
        let metric = [wrap_in_protobuf_fields(&[1], b"m"), wrap_in_protobuf_fields(&[kind], &data)].concat();
        assert_eq!(
            decode(&wrap_in_protobuf_fields(&[1, 2, 2], &metric), PROTOBUF_CONTENT_TYPE, None)
                .map(|batch| batch.len()),
            Ok(1)
        );
    }
}
