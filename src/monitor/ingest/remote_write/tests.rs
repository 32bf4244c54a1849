//! Tests the remote write decoder with real Prometheus traffic, a reference encoder and malformed bodies.

use proptest::prelude::*;
use prost::Message as _;
use std::{collections::BTreeMap, sync::Arc};

use super::{DecodeContext, MetricTypes, STALE_MARKER_BITS, TypeHints, check_content_type, decode};
use crate::{
    body::{DecodeError, MAX_BODY_BYTES, MAX_DECOMPRESSED_BYTES},
    recording,
};
use quorate_documents::{
    genesis::{Genesis, Parameters},
    observation::{AttributeValue, Attributes, SeriesKey, SeriesSummary},
    policy::{
        Condition, Indicator, Policy, PolicyMode, Selector, SeriesAggregation, Statistic, Target, TargetKind,
        TargetLabels,
    },
    rules::Rules,
};
use quorate_monitor::{
    Amount, Batch, MetricKind, MetricSample, Monitor, MonitorParameters, PartitionLimits, RefusalReason,
    SAMPLES_PER_STREAM, SampleValue, Temporality, UnixNanos,
};
use quorate_types::{Millis, Quantity, SecretKey, SourceId, TargetId, UnixMillis, WindowIndex};

/// The remote write messages as Prometheus' `prompb` package defines them. They are encoded by an independent
/// protobuf library, to test the decoder against it.
mod reference {
    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct PrompbWriteRequest {
        #[prost(message, repeated, tag = "1")]
        pub(super) timeseries: Vec<TimeSeries>,
        #[prost(message, repeated, tag = "3")]
        pub(super) metadata: Vec<Metadata>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct TimeSeries {
        #[prost(message, repeated, tag = "1")]
        pub(super) labels: Vec<PrompbLabel>,
        #[prost(message, repeated, tag = "2")]
        pub(super) samples: Vec<PrompbSample>,
        #[prost(message, repeated, tag = "3")]
        pub(super) exemplars: Vec<OpaqueMessage>,
        #[prost(message, repeated, tag = "4")]
        pub(super) histograms: Vec<OpaqueMessage>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct PrompbLabel {
        #[prost(string, tag = "1")]
        pub(super) name: String,
        #[prost(string, tag = "2")]
        pub(super) value: String,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct PrompbSample {
        #[prost(double, tag = "1")]
        pub(super) value: f64,
        #[prost(int64, tag = "2")]
        pub(super) timestamp: i64,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Metadata {
        #[prost(int32, tag = "1")]
        pub(super) kind: i32,
        #[prost(string, tag = "2")]
        pub(super) name: String,
        #[prost(string, tag = "4")]
        pub(super) help: String,
    }

    /// A placeholder for messages that the decoder does not parse.
    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct OpaqueMessage {
        #[prost(string, tag = "2")]
        pub(super) text: String,
    }
}

fn compress_snappy(plain: &[u8]) -> Vec<u8> {
    snap::raw::Encoder::new().compress_vec(plain).expect("memory can be written")
}

fn time_series(labels: &[(&str, &str)], samples: &[(f64, i64)]) -> reference::TimeSeries {
    let label = |(name, value): &(&str, &str)| reference::PrompbLabel {
        name: (*name).to_owned(),
        value: (*value).to_owned(),
    };
    let sample =
        |(value, timestamp): &(f64, i64)| reference::PrompbSample { value: *value, timestamp: *timestamp };
    reference::TimeSeries {
        labels: labels.iter().map(label).collect(),
        samples: samples.iter().map(sample).collect(),
        ..reference::TimeSeries::default()
    }
}

fn encode_write_request(timeseries: Vec<reference::TimeSeries>) -> Vec<u8> {
    reference::PrompbWriteRequest { timeseries, metadata: Vec::new() }.encode_to_vec()
}

fn decode_uncompressed(plain: &[u8]) -> Result<Batch, DecodeError> {
    decode(&compress_snappy(plain), Some("snappy"), MAX_DECOMPRESSED_BYTES, &DecodeContext::default())
}

fn collect_points(batch: &Batch) -> Vec<(SeriesKey, MetricSample)> {
    batch.points().map(|point| (point.series_key(), point.sample.clone())).collect()
}

fn series_key(source: &str, name: &str, attributes: &[(&str, &str)]) -> SeriesKey {
    let attribute =
        |(name, value): &(&str, &str)| ((*name).to_owned(), AttributeValue::Text((*value).to_owned()));
    SeriesKey {
        source: SourceId::new(source).expect("it is a valid name"),
        name: name.to_owned(),
        attributes: attributes.iter().map(attribute).collect(),
        resource: Default::default(),
    }
}

fn counter_sample_value(value: Quantity) -> SampleValue {
    SampleValue::Growth(Temporality::Restarting, Amount::new(value, Quantity::ZERO))
}

fn sample(kind: MetricKind, millis: u64, measure: SampleValue) -> MetricSample {
    MetricSample { kind, start: UnixNanos::ZERO, time: UnixNanos::new(millis * 1_000_000), measure }
}

#[test]
fn labels_and_names_become_source_attributes_and_kinds() {
    let runs = [("__name__", "runs_total"), ("dag", "load"), ("instance", "a:1"), ("job", "etl")];
    let plain = encode_write_request(vec![
        time_series(&runs, &[(7.0, 5), (9.5, 6)]),
        time_series(&[("__name__", "depth"), ("job", "etl"), ("pool", "p")], &[(-2.5, 7)]),
        time_series(&[("__name__", "depth")], &[(f64::from_bits(STALE_MARKER_BITS), 8)]),
        time_series(&[("__name__", "wait_bucket"), ("job", "etl"), ("le", "+Inf")], &[(3.0, 9)]),
    ]);
    let batch = decode_uncompressed(&plain).expect("it is well-formed");
    let number = |tenths: i128| Quantity::from_nanos(tenths * 100_000_000);
    let runs = series_key("etl", "runs_total", &[("dag", "load"), ("instance", "a:1")]);
    let expected = [
        (runs.clone(), sample(MetricKind::RisingSum, 5, counter_sample_value(number(70)))),
        (runs, sample(MetricKind::RisingSum, 6, counter_sample_value(number(95)))),
        (
            series_key("etl", "depth", &[("pool", "p")]),
            sample(MetricKind::Gauge, 7, SampleValue::Level(number(-25))),
        ),
        (series_key("unknown_service", "depth", &[]), sample(MetricKind::Gauge, 8, SampleValue::Ended)),
        (
            series_key("etl", "wait_bucket", &[("le", "+Inf")]),
            sample(MetricKind::RisingSum, 9, counter_sample_value(number(30))),
        ),
    ];
    assert_eq!(collect_points(&batch), expected);
    assert!(batch.refusal_counts().is_empty());
    for point in batch.points() {
        assert_eq!(point.identity, borsh::to_vec(&point.series_key()).expect("memory can be written"));
    }
}

#[test]
fn an_invalid_point_is_rejected_individually_with_a_reason() {
    let many: Vec<(String, String)> = (0..65).map(|n| (format!("l{n:02}"), "v".to_owned())).collect();
    let many: Vec<(&str, &str)> = std::iter::once(("__name__", "m"))
        .chain(many.iter().map(|(name, value)| (name.as_str(), value.as_str())))
        .collect();
    let one = |name, samples| time_series(&[("__name__", name)], samples);
    let native = reference::TimeSeries {
        histograms: vec![reference::OpaqueMessage::default(); 2],
        exemplars: vec![reference::OpaqueMessage { text: "not looked at".to_owned() }],
        ..one("h", &[])
    };
    let long = "x".repeat(5_000);
    let table = [
        (one("m", &[(f64::NAN, 1)]), RefusalReason::NotFinite, 1),
        (one("m", &[(f64::INFINITY, 1), (f64::NEG_INFINITY, 2)]), RefusalReason::NotFinite, 2),
        (one("m", &[(1e300, 1)]), RefusalReason::OutOfRange, 1),
        (one("m_total", &[(-1.0, 1)]), RefusalReason::Negative, 1),
        (one("m", &[(1.0, 0), (1.0, -5)]), RefusalReason::NoTime, 2),
        (time_series(&[("job", "etl")], &[(1.0, 1)]), RefusalReason::BadName, 1),
        (time_series(&[("__name__", "m"), ("job", "two words")], &[(1.0, 1)]), RefusalReason::BadSource, 1),
        (time_series(&many, &[(1.0, 1)]), RefusalReason::TooManyAttributes, 1),
        (time_series(&[("__name__", "m"), ("l", &long)], &[(1.0, 1)]), RefusalReason::IdentityTooLarge, 1),
        (native, RefusalReason::UnknownKind, 2),
    ];
    for (wrong, reason, refused) in table {
        let batch = decode_uncompressed(&encode_write_request(vec![wrong, one("good", &[(1.0, 1)])]))
            .expect("it is well-formed");
        assert_eq!(batch.refusal_counts(), &BTreeMap::from([(reason, refused)]));
        assert_eq!(collect_points(&batch).len(), 1, "{reason}: the valid series is accepted");
    }
}

#[test]
fn metadata_overrides_the_type_implied_by_the_name() {
    let reported = |kind, name: &str| reference::Metadata {
        kind,
        name: name.to_owned(),
        help: "of no use here".to_owned(),
    };
    let metadata = vec![
        reported(1, "airflow_ti_finish"),
        reported(2, "pool_slots_total"),
        reported(3, "wait"),
        reported(1, "runs_total"),
    ];
    let metadata = reference::PrompbWriteRequest { timeseries: Vec::new(), metadata }.encode_to_vec();
    let samples = encode_write_request(vec![
        time_series(&[("__name__", "airflow_ti_finish")], &[(7.0, 1)]),
        time_series(&[("__name__", "pool_slots_total")], &[(7.0, 1)]),
        time_series(&[("__name__", "runs_total"), ("prometheus_replica", "b")], &[(7.0, 1)]),
    ]);
    let types = MetricTypes::default();
    let kinds = |rules, types: &MetricTypes| {
        let context = DecodeContext { rules, types: types.types_declared_by(None), hints: Arc::default() };
        let decoded =
            |plain| decode(&compress_snappy(plain), Some("snappy"), MAX_DECOMPRESSED_BYTES, &context);
        types.record_declared_types(None, &decoded(&metadata).expect("it is well-formed").metric_types);
        let batch = decoded(&samples).expect("it is well-formed");
        collect_points(&batch)
            .into_iter()
            .map(|(key, sample)| (sample.kind, key.attributes.len()))
            .collect::<Vec<_>>()
    };
    let (gauge, rising) = (MetricKind::Gauge, MetricKind::RisingSum);
    assert_eq!(kinds(Rules::One, &types), [(gauge, 0), (rising, 0), (rising, 1)]);
    assert_eq!(
        kinds(Rules::One, &types),
        [(gauge, 0), (rising, 0), (rising, 1)],
        "rules version 1 ignores metadata"
    );
    assert_eq!(
        kinds(Rules::Two, &types),
        [(gauge, 0), (rising, 0), (rising, 0)],
        "no metadata has been stored yet"
    );
    assert_eq!(kinds(Rules::Two, &types), [(rising, 0), (gauge, 0), (rising, 0)]);
}

fn selector(source: Option<&str>, name: &str) -> Selector {
    let source = source.map(|source| SourceId::new(source).expect("it is a valid name"));
    Selector { source, name: name.to_owned(), attributes: Attributes::new() }
}

fn policy_for_metric(source: Option<&str>, name: &str, statistic: Statistic) -> Policy {
    Policy {
        name: name.to_owned(),
        indicator: Indicator { selector: selector(source, name), statistic, combine: SeriesAggregation::Sum },
        condition: Condition::Absence { after_milli_intervals: 2_000 },
        action: None,
        for_each: None,
        over: None,
    }
}

fn decode_context_with_policies(policies: Vec<Policy>, targets: Vec<Target>) -> DecodeContext {
    let parameters = Parameters::defaults_for_rules(Rules::NEWEST, Millis::from_secs(10));
    let genesis = Genesis { policies, ..Genesis::new(Rules::NEWEST, parameters, targets, Vec::new()) };
    DecodeContext { hints: Arc::new(TypeHints::from_genesis(&genesis)), ..DecodeContext::default() }
}

/// Returns whether a series with these labels is decoded as a counter.
fn is_counter(context: &DecodeContext, labels: &[(&str, &str)], metadata: Vec<reference::Metadata>) -> bool {
    let request =
        reference::PrompbWriteRequest { timeseries: vec![time_series(labels, &[(7.0, 1)])], metadata };
    let batch =
        decode(&compress_snappy(&request.encode_to_vec()), Some("snappy"), MAX_DECOMPRESSED_BYTES, context);
    collect_points(&batch.expect("it is well-formed"))[0].1.kind == MetricKind::RisingSum
}

#[test]
fn policies_and_targets_decide_the_type_of_a_metric_without_metadata() {
    let conservation = Condition::Conservation {
        outflow: selector(None, "left"),
        stock: selector(None, "stock_count"),
        tolerance: Quantity::ONE,
        over: Millis::from_secs(60),
    };
    let policies = vec![
        policy_for_metric(Some("temporal"), "backlog_count", Statistic::Last),
        policy_for_metric(Some("etl"), "backlog_count", Statistic::Increase),
        policy_for_metric(Some("unknown_service"), "open_total", Statistic::Max),
        policy_for_metric(None, "runs", Statistic::Increase),
        policy_for_metric(Some("etl"), "runs", Statistic::Mean),
        policy_for_metric(None, "wait_count", Statistic::P90),
        Policy { condition: conservation, ..policy_for_metric(None, "entered", Statistic::Increase) },
    ];
    let target = Target {
        id: TargetId::new("pool").expect("it is a valid name"),
        kind: TargetKind::Pool { initial: 1, min: 1, max: 2, max_step: 1 },
        cooldown: Millis::ZERO,
        plans_per_hour: 1,
        owner: "owner".to_owned(),
        agent: SecretKey::from_seed(&[1; 32]).public(),
        seen: vec![selector(None, "slots_total")],
        labels: TargetLabels::new(),
        mode: PolicyMode::Act,
    };
    let context = decode_context_with_policies(policies, vec![target]);
    let table = [
        ("temporal", "backlog_count", false),
        ("etl", "backlog_count", true),
        ("other", "backlog_count", true),
        ("", "open_total", false),
        ("other", "runs", true),
        ("etl", "runs", false),
        ("etl", "wait_count", true),
        ("etl", "entered", true),
        ("etl", "left", true),
        ("etl", "stock_count", false),
        ("etl", "slots_total", false),
    ];
    let earlier = DecodeContext { rules: Rules::Two, ..context.clone() };
    for (job, name, expected) in table {
        let labels = [("__name__", name), ("job", job)];
        assert_eq!(is_counter(&context, &labels, Vec::new()), expected, "{name} of {job}");
        assert_eq!(
            is_counter(&earlier, &labels, Vec::new()),
            super::has_counter_suffix(name),
            "{name} under rules 2"
        );
    }
}

#[test]
fn a_declared_metric_type_overrides_the_type_that_policies_imply() {
    let context = decode_context_with_policies(
        vec![policy_for_metric(None, "runs_total", Statistic::Last)],
        Vec::new(),
    );
    let name = ("__name__", "runs_total");
    assert!(!is_counter(&context, &[name], Vec::new()));

    let counter = reference::Metadata { kind: 1, name: "runs_total".to_owned(), help: String::new() };
    assert!(is_counter(&context, &[name], vec![counter]), "metadata in the same body");
    assert!(is_counter(&context, &[name, ("__type__", "counter")], Vec::new()));
    assert!(!is_counter(&context, &[name, ("__type__", "unknown")], Vec::new()));

    let types = MetricTypes::default();
    types.record_declared_types(None, &[("runs_total".to_owned(), true)]);
    let context = DecodeContext { types: types.types_declared_by(None), ..context };
    assert!(is_counter(&context, &[name], Vec::new()), "earlier metadata that agrees with the name");
    let gauge = [name, ("__type__", "gauge")];
    assert!(!is_counter(&context, &gauge, Vec::new()));
    assert!(is_counter(&DecodeContext { rules: Rules::Two, ..context }, &gauge, Vec::new()));
}

#[test]
fn under_rules_4_no_metadata_turns_a_policys_counter_into_a_gauge() {
    for name in ["runs", "runs_total"] {
        let context = decode_context_with_policies(
            vec![policy_for_metric(Some("etl"), name, Statistic::Increase)],
            Vec::new(),
        );
        let gauge = vec![reference::Metadata { kind: 2, name: name.to_owned(), help: String::new() }];
        for (rules, job, expected) in
            [(Rules::Four, "etl", true), (Rules::Four, "other", false), (Rules::Three, "etl", false)]
        {
            let context = DecodeContext { rules, ..context.clone() };
            assert_eq!(
                is_counter(&context, &[("__name__", name), ("job", job)], gauge.clone()),
                expected,
                "{name}, {job}"
            );
        }
    }
}

#[test]
fn a_declared_gauge_that_is_read_as_an_increase_never_resets() {
    let context =
        decode_context_with_policies(vec![policy_for_metric(None, "dead", Statistic::Increase)], Vec::new());
    for (kind, expected) in [(1, Temporality::Restarting), (2, Temporality::Cumulative)] {
        let request = reference::PrompbWriteRequest {
            timeseries: vec![time_series(&[("__name__", "dead")], &[(400.0, 1)])],
            metadata: vec![reference::Metadata { kind, name: "dead".to_owned(), help: String::new() }],
        };
        let body = compress_snappy(&request.encode_to_vec());
        let batch = decode(&body, Some("snappy"), MAX_DECOMPRESSED_BYTES, &context).expect("it is valid");
        let (_, sample) = collect_points(&batch).remove(0);
        assert!(matches!(sample.measure, SampleValue::Growth(temporality, _) if temporality == expected));
    }
}

#[test]
fn a_bucket_stays_a_counter_whatever_other_policies_read() {
    let context = decode_context_with_policies(
        vec![policy_for_metric(None, "wait_bucket", Statistic::P90)],
        Vec::new(),
    );
    assert!(is_counter(&context, &[("__name__", "wait_bucket"), ("le", "1")], Vec::new()));
}

#[test]
fn the_count_and_the_sum_form_a_histogram_for_its_mean_or_increase() {
    for (statistic, parts) in [(Statistic::Mean, 2), (Statistic::Increase, 2), (Statistic::Last, 0)] {
        let context =
            decode_context_with_policies(vec![policy_for_metric(None, "wait", statistic)], Vec::new());
        let series = ["wait_count", "wait_sum"].map(|name| time_series(&[("__name__", name)], &[(4.0, 1)]));
        let body = compress_snappy(&encode_write_request(series.to_vec()));
        let batch = decode(&body, Some("snappy"), MAX_DECOMPRESSED_BYTES, &context).expect("it is valid");
        assert_eq!(collect_points(&batch).iter().filter(|(key, _)| key.name == "wait").count(), parts);
    }
}

/// The request bodies mimic what Vector and the OpenTelemetry Collector send, according to their source code.
/// Vector writes metadata after the samples, and orders labels and series by their first sample. The
/// OpenTelemetry Collector writes unordered series, a metric for the resource, and metadata in a separate
/// request.
#[test]
fn collector_and_vector_requests_give_correct_totals() {
    let reported =
        |kind, name: &str| reference::Metadata { kind, name: name.to_owned(), help: name.to_owned() };
    let vector = |time: i32| {
        let (value, time) = (f64::from(time), i64::from(time));
        let timeseries = vec![
            time_series(&[("__name__", "etl_jobs"), ("host", "a"), ("state", "done")], &[(value, time)]),
            time_series(&[("__name__", "etl_slots"), ("host", "a")], &[(4.0, time)]),
            time_series(&[("__name__", "etl_wait_bucket"), ("host", "a"), ("le", "0.5")], &[(value, time)]),
            time_series(&[("__name__", "etl_wait_max"), ("host", "a")], &[(0.25, time)]),
        ];
        let metadata = vec![reported(1, "etl_jobs"), reported(2, "etl_slots"), reported(4, "etl_wait")];
        reference::PrompbWriteRequest { timeseries, metadata }
    };
    let collector = |time: i32| {
        let (value, time) = (f64::from(time), i64::from(time));
        let (job, instance) = (("job", "shop/etl"), ("instance", "7f"));
        let exemplars = vec![reference::OpaqueMessage { text: "of no use here".to_owned() }];
        let bucket = time_series(
            &[("__name__", "wait_seconds_bucket"), instance, job, ("le", "+Inf")],
            &[(value, time)],
        );
        let timeseries = vec![
            reference::TimeSeries { exemplars, ..bucket },
            time_series(&[("__name__", "target_info"), ("host_name", "a"), instance, job], &[(1.0, time)]),
            time_series(&[("__name__", "gone"), instance, job], &[(f64::from_bits(STALE_MARKER_BITS), time)]),
            time_series(&[("__name__", "jobs_total"), instance, job, ("state", "done")], &[(value, time)]),
        ];
        reference::PrompbWriteRequest { timeseries, metadata: Vec::new() }
    };
    let about =
        reference::PrompbWriteRequest { timeseries: Vec::new(), metadata: vec![reported(1, "jobs_total")] };

    let mut monitor = monitor_started_at(UnixMillis::new(0));
    for request in [vector(10), collector(10), about, vector(13), collector(13)] {
        let taken = monitor.ingest(
            &decode_uncompressed(&request.encode_to_vec()).expect("it is well-formed"),
            UnixMillis::new(0),
        );
        assert!(taken.rejected.is_empty(), "{:?}", taken.rejected);
    }
    let closed = monitor.close(WindowIndex::new(0)).expect("it is open").summary.series;
    // The first sample only sets the baseline, so the increase is a lower bound, marked by `samples: 0`.
    let rose = SeriesSummary::Increase { increase: Quantity::from_i64(3), samples: 0 };
    let host = ("host", "a");
    for (source, name, attributes) in [
        ("unknown_service", "etl_jobs", &[host, ("state", "done")][..]),
        ("unknown_service", "etl_wait_bucket", &[host, ("le", "0.5")]),
        ("shop/etl", "jobs_total", &[("instance", "7f"), ("state", "done")]),
        ("shop/etl", "wait_seconds_bucket", &[("instance", "7f"), ("le", "+Inf")]),
    ] {
        assert_eq!(closed.get(&series_key(source, name, attributes)), Some(&rose), "{name} of {source}");
    }
    for (name, attributes) in [("etl_slots", &[host][..]), ("etl_wait_max", &[host])] {
        let level = closed.get(&series_key("unknown_service", name, attributes));
        assert!(matches!(level, Some(SeriesSummary::Level { samples: 2, .. })), "{name}: {level:?}");
    }
    assert_eq!(closed.len(), 7, "target_info is included and the stale series is not: {:?}", closed.keys());
}

#[test]
fn labels_are_validated_as_in_prometheus() {
    let flawed = |labels: &[(&str, &str)]| {
        encode_write_request(vec![
            time_series(labels, &[(1.0, 1)]),
            time_series(&[("__name__", "m")], &[(1.0, 1)]),
        ])
    };
    let own = series_key("etl", "m", &[("a", "1"), ("b", "2")]);
    let taken = flawed(&[("b", "2"), ("empty", ""), ("job", "etl"), ("__name__", "m"), ("a", "1")]);
    assert_eq!(collect_points(&decode_uncompressed(&taken).expect("it is well-formed"))[0].0, own);
    let mut not_text = flawed(&[("__name__", "m"), ("a", "12")]);
    let index = not_text.windows(2).position(|two| two == b"12").expect("it is there");
    not_text[index] = 0xff;
    for refused in [
        flawed(&[("__name__", "m"), ("a", "1"), ("a", "2")]),
        flawed(&[("__name__", "m"), ("", "1")]),
        not_text,
    ] {
        let batch = decode_uncompressed(&refused).expect("only one series is invalid");
        assert_eq!(batch.refusal_counts(), &BTreeMap::from([(RefusalReason::BadAttribute, 1)]));
        assert_eq!(collect_points(&batch).len(), 1, "the valid series is accepted");
    }
}

#[test]
fn the_label_fast_path_matches_the_general_path_for_any_changed_byte() {
    let read = |series: &[u8]| {
        let mut plain = Vec::new();
        prost::encoding::bytes::encode(1, &series.to_vec(), &mut plain);
        decode_uncompressed(&plain).ok().map(|batch| (collect_points(&batch), batch.refusal_counts().clone()))
    };
    // An unknown field in front turns the fast path off.
    let compare =
        |series: &[u8]| assert_eq!(read(series), read(&[&b"\x78\x00"[..], series].concat()), "{series:?}");
    let with = |value: &str| {
        time_series(&[("__name__", "m"), ("a", value), ("b", "1"), ("job", "etl"), ("é", "ü")], &[(1.0, 1)])
            .encode_to_vec()
    };
    for length in 0..300 {
        let whole = with(&"x".repeat(length));
        assert_eq!(read(&whole).map(|(points, _)| points.len()), Some(1));
        compare(&whole);
    }
    let whole = with("é");
    for at in 0..whole.len() {
        compare(&whole[..at]);
        for byte in 0..=u8::MAX {
            compare(&[&whole[..at], &[byte], &whole[at + 1..]].concat());
        }
    }
}

#[test]
fn a_malformed_body_is_rejected_with_offset_reason_and_expected_format() {
    let good = time_series(&[("__name__", "m")], &[(1.0, 1)]);
    let start = encode_write_request(vec![good.clone()]).len();
    let cut = encode_write_request(vec![good.clone()])[..start - 1].to_vec();
    let table = [
        (
            b"\x12\x02\x0a\x00".to_vec(),
            "byte 0 after decompression: it has neither series nor metadata".to_owned(),
        ),
        (
            cut,
            "byte 0 after decompression: the input is truncated; an encoded protobuf message is \
             expected"
                .to_owned(),
        ),
        (
            b"\x10\x01\x0a\x02\x0a\x05".to_vec(),
            "series 1, byte 4 after decompression: the input is truncated; an encoded protobuf message \
             is expected"
                .to_owned(),
        ),
        (
            b"\x08".to_vec(),
            "byte 0 after decompression: the input is truncated; an encoded protobuf message is \
             expected"
                .to_owned(),
        ),
    ];
    let reported = |plain: &[u8]| decode_uncompressed(plain).expect_err("it is wrong").to_string();
    let (got, expected): (Vec<String>, Vec<String>) = table
        .into_iter()
        .map(|(plain, expected)| {
            (
                reported(&plain),
                format!("the body is not a prometheus.WriteRequest of remote write 1.0: {expected}"),
            )
        })
        .unzip();
    assert_eq!(got, expected);
}

#[test]
fn invalid_or_oversized_snappy_is_rejected_before_decompression() {
    let snappy = Some("snappy");
    let refused =
        |body: &[u8], most| decode(body, snappy, most, &DecodeContext::default()).expect_err("it is refused");
    // Covers a header that declares 2^32 - 1 bytes, a plausible length that exceeds the limit, and a
    // truncated body.
    let claims = [&[0xff, 0xff, 0xff, 0xff, 0x0f], [0; 100].as_slice()].concat();
    let error = refused(&claims, MAX_DECOMPRESSED_BYTES).to_string();
    assert_eq!(
        error,
        "the body is not valid snappy: its header declares 4294967295 bytes, more than a body of 105 \
         bytes can expand to"
    );
    let large = compress_snappy(&vec![b' '; 300_000]);
    let expected = DecodeError::TooLarge { most: 299_999, decompressed: true };
    assert_eq!(refused(&large, 299_999), expected);
    let expected = DecodeError::TooLarge { most: MAX_BODY_BYTES, decompressed: false };
    assert_eq!(refused(&vec![0; MAX_BODY_BYTES + 1], MAX_DECOMPRESSED_BYTES), expected);
    let good = compress_snappy(&encode_write_request(vec![time_series(&[("__name__", "m")], &[(1.0, 1)])]));
    for wrong in [&[][..], &[0xff; 6], &good[..good.len() - 1], b"plain text"] {
        let error = refused(wrong, MAX_DECOMPRESSED_BYTES);
        assert!(matches!(error, DecodeError::Compression { encoding: "snappy", .. }), "{error}");
    }
    for encoding in [None, Some("gzip"), Some("snappy, gzip")] {
        let error = decode(&good, encoding, MAX_DECOMPRESSED_BYTES, &DecodeContext::default())
            .expect_err("it is refused")
            .to_string();
        assert!(error.ends_with("is not supported; send snappy, the block format"), "{error}");
    }
    assert!(decode(&good, Some("Snappy"), MAX_DECOMPRESSED_BYTES, &DecodeContext::default()).is_ok());
}

#[test]
fn only_remote_write_version_1_is_accepted() {
    for taken in [
        "application/x-protobuf",
        "Application/X-Protobuf",
        "application/x-protobuf;proto=prometheus.WriteRequest",
        "application/x-protobuf; charset=x; proto=\"prometheus.WriteRequest\"",
    ] {
        assert_eq!(check_content_type(Some(taken)), Ok(()), "{taken}");
    }
    for refused in
        [None, Some("application/json"), Some("application/x-protobuf;proto=io.prometheus.write.v2.Request")]
    {
        let error = check_content_type(refused).expect_err("it is refused").to_string();
        assert!(error.ends_with("send application/x-protobuf, remote write 1.0"), "{error}");
    }
}

/// Creates a monitor with a single window that covers all time.
fn monitor_started_at(first: UnixMillis) -> Monitor {
    let parameters = MonitorParameters {
        rules: Rules::Three,
        window: Millis::new(u64::MAX),
        ahead: Millis::from_secs(60),
        series_limit: 1_000,
        samples_per_stream: SAMPLES_PER_STREAM,
        share: PartitionLimits::DEFAULT,
    };
    Monitor::new(parameters, first)
}

/// The recording is from Prometheus 2.42, which scraped a target six times at 5 s intervals, starting at Unix
/// time 1796130663398 ms. The last scrape failed because the target had stopped. Each assertion message gives
/// the target's value at `k` seconds.
#[test]
fn recorded_prometheus_requests_match_the_scraped_values() {
    let file = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../tests/data/prometheus-remote-write.gz");
    let requests = recording::read(&file).expect("the recording is there");
    assert_eq!(requests.len(), 8);
    let first = UnixMillis::new(1_796_130_663_097);
    let mut monitor = monitor_started_at(first);
    let mut refused = BTreeMap::new();
    for request in &requests {
        assert_eq!(
            (request.path.as_str(), request.notes["version"].as_str()),
            ("/api/v1/write", Some("0.1.0"))
        );
        check_content_type(request.content_type.as_deref()).expect("it is of version 1");
        let encoding = request.content_encoding.as_deref();
        let batch = decode(&request.body, encoding, MAX_DECOMPRESSED_BYTES, &DecodeContext::default());
        for (reason, points) in monitor.ingest(&batch.expect("Prometheus sends valid bodies"), first).rejected
        {
            *refused.entry(reason).or_insert(0) += points;
        }
    }
    // The target exposes one NaN and one infinity, and each was scraped five times.
    assert_eq!(refused, BTreeMap::from([(RefusalReason::NotFinite, 10)]));
    let closed = monitor.close(WindowIndex::new(0)).expect("it is open").summary.series;
    let of = |name: &str, attributes: &[(&str, &str)]| {
        let instance = ("instance", "127.0.0.1:19901");
        let attributes: Vec<(&str, &str)> = attributes.iter().copied().chain([instance]).collect();
        closed.get(&series_key("nightly-etl", name, &attributes)).cloned()
    };
    // The first sample only sets the baseline, so the increase is a lower bound, marked by `samples: 0`.
    let rose =
        |increase: i64| Some(SeriesSummary::Increase { increase: Quantity::from_i64(increase), samples: 0 });
    // The target counts from k = 8 to k = 28.
    let success = [("dag", "load"), ("state", "success")];
    assert_eq!(of("etl_runs_total", &success), rose(20), "7 + k");
    assert_eq!(of("etl_runs_total", &[("dag", "load"), ("state", "failed")]), rose(2), "k / 10");
    assert_eq!(of("etl_task_seconds_bucket", &[("le", "0.5")]), rose(20), "k");
    assert_eq!(of("etl_task_seconds_bucket", &[("le", "5")]), rose(40), "2 k");
    assert_eq!(of("etl_task_seconds_bucket", &[("le", "+Inf")]), rose(40), "2 k + 1");
    assert_eq!(of("etl_task_seconds_sum", &[]), rose(30), "1.5 k");
    assert_eq!(of("etl_task_seconds_count", &[]), rose(40), "2 k + 1");
    assert_eq!(
        of("etl_queue_depth", &[("pool", "extract_pool")]),
        None,
        "the gauge ended when its target stopped"
    );
    let Some(SeriesSummary::Level { last, min, max, samples, .. }) = of("up", &[]) else {
        panic!("expected the `up` gauge from Prometheus");
    };
    assert_eq!((last, min, max, samples), (Quantity::ZERO, Quantity::ZERO, Quantity::ONE, 8));
    let sources: std::collections::BTreeSet<&str> = closed.keys().map(|key| key.source.as_str()).collect();
    assert_eq!(sources.into_iter().collect::<Vec<_>>(), ["nightly-etl", "prometheus"]);
}

/// Generates a series with sorted labels and arbitrary samples.
fn arbitrary_series() -> impl Strategy<Value = (BTreeMap<String, String>, Vec<(f64, i64)>)> {
    let name = "[a-z]{1,6}(_total|_count|_sum|_bucket)?";
    let labels = proptest::collection::btree_map("[a-z]{1,4}", "[a-zA-Z0-9 é]{1,6}", 0..6);
    let value = prop_oneof![
        4 => -1e6_f64..1e6,
        1 => Just(f64::from_bits(STALE_MARKER_BITS)),
        1 => Just(f64::NAN),
        1 => Just(f64::INFINITY),
        1 => any::<f64>(),
    ];
    let time = prop_oneof![9 => 1_i64..4_000_000_000_000, 1 => any::<i64>()];
    (proptest::option::weighted(0.9, name), labels, proptest::collection::vec((value, time), 0..5)).prop_map(
        |(name, mut labels, samples)| {
            if let Some(name) = name {
                labels.insert("__name__".to_owned(), name);
            }
            (labels, samples)
        },
    )
}

proptest! {
    /// Checks the decoder against an independent model of the rules. Each sample becomes one point or one
    /// rejection, in order.
    #[test]
    fn any_reference_encoded_body_decodes_according_to_the_rules(
        all in proptest::collection::vec(arbitrary_series(), 0..5),
        samples_first in any::<bool>(),
    ) {
        let mut plain = Vec::new();
        let mut expected = Vec::new();
        let mut refused = 0;
        for (labels, samples) in &all {
            let pairs: Vec<(&str, &str)> =
                labels.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
            let whole = time_series(&pairs, samples);
            let (labels_only, samples_only) = (time_series(&pairs, &[]).encode_to_vec(), time_series(&[], samples).encode_to_vec());
            let bytes = if samples_first { [samples_only, labels_only].concat() } else { whole.encode_to_vec() };
            plain.push(0x0a);
            prost::encoding::encode_varint(bytes.len() as u64, &mut plain);
            plain.extend(bytes);
            let name = labels.get("__name__").map_or("", String::as_str);
            let source = labels.get("job").map_or("unknown_service", String::as_str);
            let only_rises = ["_total", "_count", "_sum", "_bucket"].iter().any(|end| name.ends_with(end));
            for (value, time) in samples {
                let ended = value.to_bits() == 0x7ff0_0000_0000_0002;
                let counts = !name.is_empty()
                    && SourceId::new(source).is_ok()
                    && *time > 0
                    && (ended || (value.abs() <= 1e29 && !(only_rises && Quantity::from_f64(*value).is_ok_and(|v| v < Quantity::ZERO))));
                if !counts {
                    refused += 1;
                    continue;
                }
                let attributes: Vec<(&str, &str)> =
                    pairs.iter().copied().filter(|(name, _)| !["__name__", "job"].contains(name)).collect();
                let kind = if only_rises { MetricKind::RisingSum } else { MetricKind::Gauge };
                let measure = if ended {
                    SampleValue::Ended
                } else {
                    let value = Quantity::from_f64(*value).expect("it is in range");
                    if only_rises { counter_sample_value(value) } else { SampleValue::Level(value) }
                };
                let time = u64::try_from(*time).expect("it is positive").saturating_mul(1_000_000);
                let sample = MetricSample { kind, start: UnixNanos::ZERO, time: UnixNanos::new(time), measure };
                expected.push((series_key(source, name, &attributes), sample));
            }
        }
        let batch = decode_uncompressed(&plain).expect("the reference encoder's output is well-formed");
        prop_assert_eq!(collect_points(&batch), expected);
        prop_assert_eq!(batch.refusal_counts().values().sum::<u64>(), refused);
    }

    #[test]
    fn arbitrary_bytes_are_decoded_or_rejected_without_a_panic(
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
        at in any::<prop::sample::Index>(),
        new in any::<u8>(),
    ) {
        let _ = decode(&bytes, Some("snappy"), MAX_DECOMPRESSED_BYTES, &DecodeContext::default());
        let _ = decode_uncompressed(&bytes);
        let labels = [("__name__", "m_total"), ("dag", "load"), ("job", "etl")];
        let mut plain = encode_write_request(vec![time_series(&labels, &[(1.0, 5)]); 2]);
        let at = at.index(plain.len());
        let old = std::mem::replace(&mut plain[at], new);
        match decode_uncompressed(&plain) {
            // A changed tag can turn each of the six labels into a sample, but cannot add a field.
            Ok(batch) => prop_assert!(collect_points(&batch).len() <= 8, "more points than the body has fields"),
            Err(error) => prop_assert_ne!(new, old, "the unchanged body was refused: {}", error),
        }
    }
}
