//! Example-based and property tests of the whole monitor.

mod awaited;
mod losses;
mod outages;
mod partitions;
mod restarts;
mod selections;
mod senders;

use proptest::prelude::*;
use std::{collections::BTreeMap, sync::Arc};

use super::{
    Amount, Batch, MetricKind, MetricSample, Monitor, MonitorParameters, PartitionLimits, RefusalReason,
    SAMPLES_PER_STREAM, SampleValue, Temporality, UnixNanos, WindowResult,
};
use quorate_documents::{
    observation::{SeriesKey, SeriesSummary, buckets::Buckets},
    rules::Rules,
};
use quorate_knowledge::fold::MAX_REPORT_BODY_BYTES;
use quorate_types::{Millis, Quantity, SourceId, UnixMillis, WindowIndex};

const WINDOW: Millis = Millis::from_secs(10);
const STARTED_AT: UnixMillis = UnixMillis::new(1_000_000_000);

/// Returns parameters under rules 3, whose summaries these tests describe. `senders` tests those of rules 4.
fn parameters() -> MonitorParameters {
    MonitorParameters {
        rules: Rules::Three,
        window: WINDOW,
        ahead: WINDOW.times(2),
        series_limit: 10_000,
        samples_per_stream: SAMPLES_PER_STREAM,
        share: PartitionLimits::DEFAULT,
    }
}

fn series_key(name: &str) -> SeriesKey {
    SeriesKey {
        source: SourceId::new("airflow").expect("it is a valid name"),
        name: name.to_owned(),
        attributes: Default::default(),
        resource: Default::default(),
    }
}

fn time_after_start(millis: u64) -> UnixNanos {
    UnixNanos::from_millis(STARTED_AT.plus(Millis::new(millis)))
}

fn amount(value: i64) -> Amount {
    Amount::new(Quantity::from_i64(value), Quantity::ZERO)
}

fn cumulative_sample(start: UnixNanos, time_ms: u64, value: i64) -> MetricSample {
    let measure = SampleValue::Growth(Temporality::Cumulative, amount(value));
    MetricSample { kind: MetricKind::RisingSum, start, time: time_after_start(time_ms), measure }
}

fn gauge_sample(time_ms: u64, value: i64) -> MetricSample {
    let measure = SampleValue::Level(Quantity::from_i64(value));
    MetricSample { kind: MetricKind::Gauge, start: UnixNanos::ZERO, time: time_after_start(time_ms), measure }
}

fn batch(samples: &[(&str, MetricSample)]) -> Batch {
    let mut batch = Batch::default();
    samples.iter().for_each(|(name, sample)| batch.push(&series_key(name), sample.clone()));
    batch
}

fn window_at_offset(offset: u64) -> WindowIndex {
    WindowIndex::from_time(STARTED_AT.plus(WINDOW.times(offset)), WINDOW)
}

/// Ingests the samples at a time when none is too far in the future, then closes `windows` windows.
fn ingest_and_close(samples: &[(&str, MetricSample)], windows: u64) -> Vec<WindowResult> {
    let mut monitor = Monitor::new(parameters(), STARTED_AT);
    monitor.ingest(&batch(samples), STARTED_AT.plus(WINDOW.times(8)));
    (0..windows)
        .map(|offset| monitor.close(window_at_offset(offset)).expect("windows close in order"))
        .collect()
}

fn increases_per_window(samples: &[(&str, MetricSample)], windows: u64) -> Vec<Option<i64>> {
    ingest_and_close(samples, windows).iter().map(counter_increase).collect()
}

/// Returns the increase of the series `m`. A lower bound of zero is treated as unknown.
fn counter_increase(closed: &WindowResult) -> Option<i64> {
    match closed.summary.series.get(&series_key("m")) {
        Some(SeriesSummary::Increase { increase: Quantity::ZERO, samples: 0 }) => None,
        Some(SeriesSummary::Increase { increase, .. }) => increase.to_i64(),
        Some(
            SeriesSummary::Level { .. }
            | SeriesSummary::Distribution { .. }
            | SeriesSummary::Awaited(_)
            | SeriesSummary::Combined(_)
            | SeriesSummary::Incomplete(_),
        )
        | None => None,
    }
}

#[test]
fn a_stream_that_started_with_the_monitor_counts_from_its_first_value() {
    let samples = [
        ("m", cumulative_sample(time_after_start(0), 5_000, 3)),
        ("m", cumulative_sample(time_after_start(0), 15_000, 7)),
    ];
    assert_eq!(increases_per_window(&samples, 3), [Some(3), Some(4), None]);
}

#[test]
fn a_stream_that_is_older_than_the_monitor_counts_from_its_second_value() {
    let before = UnixNanos::from_millis(STARTED_AT.minus(Millis::new(1)));
    for start in [before, UnixNanos::ZERO] {
        let samples =
            [("m", cumulative_sample(start, 5_000, 300)), ("m", cumulative_sample(start, 15_000, 304))];
        assert_eq!(increases_per_window(&samples, 2), [None, Some(4)]);
    }
}

#[test]
fn streams_of_one_series_with_different_start_times_are_summed() {
    let samples = [
        ("m", cumulative_sample(time_after_start(1_000), 2_000, 1)),
        ("m", cumulative_sample(time_after_start(3_000), 4_000, 1)),
        ("m", cumulative_sample(time_after_start(5_000), 6_000, 1)),
    ];
    assert_eq!(increases_per_window(&samples, 1), [Some(3)]);
}

#[test]
fn a_cumulative_value_that_decreases_becomes_the_new_baseline() {
    let samples = [
        ("m", cumulative_sample(time_after_start(0), 1_000, 10)),
        ("m", cumulative_sample(time_after_start(0), 2_000, 2)),
        ("m", cumulative_sample(time_after_start(0), 3_000, 5)),
        ("m", cumulative_sample(time_after_start(0), 13_000, 6)),
    ];
    assert_eq!(increases_per_window(&samples, 2), [Some(13), Some(1)]);
}

#[test]
fn a_decrease_in_a_single_process_counter_is_a_reset() {
    let alone = |time_ms, value| MetricSample {
        measure: SampleValue::Growth(Temporality::Restarting, amount(value)),
        ..cumulative_sample(UnixNanos::ZERO, time_ms, value)
    };
    let samples = [
        ("m", alone(1_000, 1_000)),
        ("m", alone(2_000, 1_007)),
        ("m", alone(11_000, 40)),
        ("m", alone(12_000, 41)),
    ];
    assert_eq!(increases_per_window(&samples, 2), [Some(7), Some(41)]);
}

#[test]
fn a_counter_decrease_is_a_reset_only_if_it_is_unambiguous() {
    let alone = |time_ms, value| MetricSample {
        measure: SampleValue::Growth(Temporality::Restarting, amount(value)),
        ..cumulative_sample(UnixNanos::ZERO, time_ms, value)
    };
    // Each row has the values that follow a value of 1,000, and the expected increase.
    let rows: [(&[i64], Option<i64>); 5] = [
        (&[997, 1_010], Some(10)),
        (&[997], Some(0)),
        (&[40, 41], Some(41)),
        (&[700, 710], None),
        (&[40, 1_001], None),
    ];
    for (values, rise) in rows {
        let later =
            values.iter().zip(1_u64..).map(|(value, second)| ("m", alone(10_000 + second * 1_000, *value)));
        let samples: Vec<_> = std::iter::once(("m", alone(1_000, 1_000))).chain(later).collect();
        assert_eq!(increases_per_window(&samples, 2), [None, rise], "{values:?}");
    }
}

#[test]
fn resent_samples_are_counted_only_once() {
    let delta = |start, time_ms, value| MetricSample {
        measure: SampleValue::Growth(Temporality::Delta, amount(value)),
        ..cumulative_sample(start, time_ms, value)
    };
    let deltas =
        [("m", delta(time_after_start(0), 1_000, 4)), ("m", delta(time_after_start(1_000), 2_000, 5))];
    assert_eq!(increases_per_window(&[deltas.clone(), deltas].concat(), 1), [Some(9)]);

    let levels =
        [("m", gauge_sample(1_000, 4)), ("m", gauge_sample(2_000, 2)), ("m", gauge_sample(1_000, 4))];
    let summary = &ingest_and_close(&levels, 1)[0].summary;
    let [last, min, sum, max] = [2, 2, 6, 4].map(Quantity::from_i64);
    let expected = SeriesSummary::Level { last, min, max, sum, samples: 2 };
    assert_eq!(summary.series.get(&series_key("m")), Some(&expected));
}

#[test]
fn late_and_future_samples_are_refused_and_counted() {
    let mut monitor = Monitor::new(parameters(), STARTED_AT);
    let now = STARTED_AT.plus(Millis::from_secs(11));
    monitor.close(window_at_offset(0)).expect("the window is open");
    let table = [
        (9_999, Some(RefusalReason::Late)),
        (10_000, None),
        (31_000, None),
        (31_001, Some(RefusalReason::Future)),
    ];
    for (time_ms, reason) in table {
        let ingested = monitor.ingest(&batch(&[("m", gauge_sample(time_ms, 1))]), now);
        assert_eq!(ingested.rejected.keys().next().copied(), reason, "{time_ms}");
        assert_eq!(ingested.accepted, u64::from(reason.is_none()), "{time_ms}");
    }
    assert!(monitor.close(window_at_offset(0)).is_err(), "a window closes once");
}

#[test]
fn a_window_is_partial_if_the_monitor_started_during_it_or_lost_samples() {
    let mut monitor = Monitor::new(parameters(), STARTED_AT.plus(Millis::new(1)));
    let second = STARTED_AT.plus(Millis::from_secs(25));
    monitor.record_overload(second, second);
    let partial =
        (0..4).map(|offset| monitor.close(window_at_offset(offset)).map(|closed| closed.unseen.anything));
    assert_eq!(partial.collect::<Result<Vec<_>, _>>(), Ok(vec![true, false, true, false]));
}

#[test]
fn a_series_over_the_quota_is_refused_and_the_others_are_accepted() {
    let mut monitor = Monitor::new(parameters(), STARTED_AT);
    let mut many = Batch::default();
    for n in 0..=super::MAX_SERIES_PER_SOURCE {
        many.push(&series_key(&format!("m{n}")), gauge_sample(1_000, 1));
    }
    let ingested = monitor.ingest(&many, STARTED_AT);
    assert_eq!(ingested.rejected, BTreeMap::from([(RefusalReason::TooManySeries, 1)]));
    assert_eq!(monitor.ingest(&batch(&[("m1", gauge_sample(2_000, 2))]), STARTED_AT).accepted, 1);
}

#[test]
fn a_summary_always_fits_into_a_consensus_command() {
    let mut monitor = Monitor::new(parameters(), STARTED_AT);
    let mut many = Batch::default();
    for n in 0..5_000 {
        let name = format!("{n}{}", "m".repeat(1_000));
        many.push(&series_key(&name), gauge_sample(1_000, 1));
    }
    assert_eq!(monitor.ingest(&many, STARTED_AT).accepted, 5_000);
    let closed = monitor.close(window_at_offset(0)).expect("the window is open");
    let bytes = borsh::object_length(&closed.summary).expect("the summary is serializable");
    assert!((MAX_REPORT_BODY_BYTES / 10 * 9..MAX_REPORT_BODY_BYTES).contains(&bytes), "{bytes}");
    let counts = monitor.counts_by_source().by_source.values().next().expect("one source");
    assert_eq!((closed.left_out, counts.left_out), (5_000 - closed.summary.series.len(), closed.left_out));
}

#[test]
fn a_series_idle_for_an_hour_is_evicted_and_not_counted_twice() {
    let mut monitor = Monitor::new(parameters(), STARTED_AT);
    monitor.ingest(&batch(&[("m", cumulative_sample(time_after_start(1), 1_000, 5))]), STARTED_AT);
    monitor.close(window_at_offset(0)).expect("the window is open");
    assert_eq!((monitor.series_count(), monitor.stream_count()), (1, 1));
    monitor.close(window_at_offset(361)).expect("the window is open");
    assert_eq!((monitor.series_count(), monitor.stream_count()), (0, 0));
    // The engine was disconnected in the meantime and now resumes.
    for (offset, value, rise) in [(362, 900, None), (363, 903, Some(3))] {
        let sample = cumulative_sample(time_after_start(1), offset * 10_000 + 1_000, value);
        monitor.ingest(&batch(&[("m", sample)]), STARTED_AT.plus(WINDOW.times(offset)));
        let closed = monitor.close(window_at_offset(offset)).expect("the window is open");
        assert_eq!(counter_increase(&closed), rise);
    }
}

#[test]
fn streams_of_finished_tasks_are_evicted_after_an_hour_and_not_counted_again() {
    let mut monitor = Monitor::new(parameters(), STARTED_AT);
    let hour = 360;
    let mut close = |offset: u64, samples: &[(&str, MetricSample)]| {
        monitor.ingest(&batch(samples), STARTED_AT.plus(WINDOW.times(offset)));
        let closed = monitor.close(window_at_offset(offset)).expect("windows close in order");
        (counter_increase(&closed), monitor.stream_count())
    };
    let task =
        |offset: u64| ("m", cumulative_sample(time_after_start(offset * 10_000), offset * 10_000 + 1_000, 1));
    for offset in 0..2 * hour {
        let (rise, streams) = close(offset, &[task(offset)]);
        assert_eq!(rise, Some(1), "each task counts once");
        assert!(streams as u64 <= hour + 1, "{streams} streams in window {offset}");
    }
    let again = ("m", cumulative_sample(time_after_start(0), 2 * hour * 10_000 + 1_000, 1));
    assert_eq!(close(2 * hour, &[again]).0, None, "an evicted stream is not counted from zero");
}

#[test]
fn a_series_with_two_kinds_has_one_reported_and_one_counted_as_omitted() {
    let samples = [("m", cumulative_sample(time_after_start(0), 1_000, 3)), ("m", gauge_sample(2_000, 8))];
    for order in [[0, 1], [1, 0]] {
        let closed = &ingest_and_close(&order.map(|index: usize| samples[index].clone()), 1)[0];
        assert_eq!(closed.left_out, 1, "the omitted series is counted");
        assert!(matches!(closed.summary.series.get(&series_key("m")), Some(SeriesSummary::Level { .. })));
    }
}

fn end_marker(time_ms: u64) -> MetricSample {
    MetricSample { measure: SampleValue::Ended, ..gauge_sample(time_ms, 0) }
}

#[test]
fn an_ended_gauge_has_no_value_and_is_evicted_unless_it_resumes() {
    let table: [(&[MetricSample], bool); 5] = [
        (&[gauge_sample(1_000, 4)], true),
        (&[gauge_sample(1_000, 4), end_marker(2_000)], false),
        (&[end_marker(2_000), gauge_sample(1_000, 4)], false),
        (&[gauge_sample(1_000, 4), end_marker(2_000), gauge_sample(3_000, 5)], true),
        (&[end_marker(2_000)], false),
    ];
    for (samples, lives) in table {
        let mut monitor = Monitor::new(parameters(), STARTED_AT);
        let samples: Vec<_> = samples.iter().map(|sample| ("m", sample.clone())).collect();
        let ingested = monitor.ingest(&batch(&samples), STARTED_AT);
        assert_eq!((ingested.accepted, ingested.rejected.len()), (samples.len() as u64, 0));
        let closed = monitor.close(window_at_offset(0)).expect("the window is open");
        assert_eq!(closed.summary.series.len(), usize::from(lives), "{samples:?}");
        assert_eq!(monitor.series_count(), usize::from(lives), "{samples:?}");
    }
    // A gauge that resumes in the next window stays in the index.
    let mut monitor = Monitor::new(parameters(), STARTED_AT);
    monitor.ingest(&batch(&[("m", end_marker(2_000)), ("m", gauge_sample(12_000, 5))]), STARTED_AT);
    assert_eq!(monitor.close(window_at_offset(0)).expect("the window is open").summary.series.len(), 0);
    assert_eq!(monitor.close(window_at_offset(1)).expect("the window is open").summary.series.len(), 1);
}

fn histogram(time_ms: u64, scale: i64, offset: i64, counts: &[u64]) -> MetricSample {
    let buckets = Buckets::from_exponential_counts(scale, 0, (0, &[]), (offset, counts))
        .expect("the buckets are valid");
    let amount = amount(counts.iter().sum::<u64>().try_into().expect("a small number"));
    let amount = Amount { buckets: Some(Arc::new(buckets)), ..amount };
    MetricSample {
        kind: MetricKind::ExponentialHistogram,
        ..cumulative_sample(time_after_start(0), time_ms, 0)
    }
    .with_cumulative_amount(amount)
}

impl MetricSample {
    fn with_cumulative_amount(self, amount: Amount) -> Self {
        Self { measure: SampleValue::Growth(Temporality::Cumulative, amount), ..self }
    }
}

/// SDKs halve the resolution when the range of values grows. Observations since the previous export must not
/// be read at the old scale.
#[test]
fn a_downscaled_histogram_reports_only_the_new_observations_in_the_right_buckets() {
    let samples = [
        // Two values between 4 and 8 at scale 2, then the same two plus one near 1,000 at scale 0.
        ("m", histogram(5_000, 2, 8, &[1, 0, 0, 1])),
        ("m", histogram(15_000, 0, 2, &[2, 0, 0, 0, 0, 0, 0, 1])),
    ];
    let quantiles = ingest_and_close(&samples, 2).into_iter().map(|closed| {
        let Some(SeriesSummary::Distribution { count, buckets, .. }) =
            closed.summary.series.get(&series_key("m"))
        else {
            panic!("expected a distribution");
        };
        (*count, buckets.quantile(500).map(Quantity::to_f64), buckets.quantile(1_000).map(Quantity::to_f64))
    });
    let quantiles: Vec<_> = quantiles.collect();
    let fine = 4.0 * 2.0_f64.sqrt().sqrt();
    assert_eq!((quantiles[0].0, quantiles[0].2), (2, Some(8.0)));
    assert!(quantiles[0].1.is_some_and(|median| (median - fine).abs() < 1e-6));
    assert_eq!(quantiles[1], (1, Some(1_024.0), Some(1_024.0)));
}

/// Generates samples of a few series and streams over five windows, including duplicates and decreasing
/// values.
fn arbitrary_samples() -> impl Strategy<Value = Vec<(&'static str, MetricSample)>> {
    let name = prop_oneof![Just("m"), Just("other")];
    let start = prop_oneof![Just(UnixNanos::ZERO), Just(time_after_start(0)), Just(time_after_start(7_000))];
    let kind = prop_oneof![
        Just((MetricKind::Gauge, None)),
        Just((MetricKind::RisingSum, Some(Temporality::Cumulative))),
        Just((MetricKind::RisingSum, Some(Temporality::Delta))),
        Just((MetricKind::Histogram, Some(Temporality::Cumulative))),
    ];
    let sample = (name, start, kind, 7_000_u64..50_000, 0_i64..20).prop_map(
        |(name, start, (kind, temporality), time_ms, value)| {
            let amount = Amount::new(Quantity::from_i64(value), Quantity::from_i64(3 * value));
            let measure = match temporality {
                None => SampleValue::Level(amount.value),
                Some(temporality) => SampleValue::Growth(temporality, amount),
            };
            // Use few distinct timestamps, so that some samples collide.
            (name, MetricSample { kind, start, time: time_after_start(time_ms / 500 * 500), measure })
        },
    );
    prop::collection::vec(sample, 0..200)
}

/// Ingests all batches, then closes five windows in order.
fn ingest_batches_and_close(batches: &[Vec<(&str, MetricSample)>], limit: usize) -> Vec<WindowResult> {
    let parameters = MonitorParameters { samples_per_stream: limit, ..parameters() };
    let mut monitor = Monitor::new(parameters, STARTED_AT);
    for samples in batches {
        let ingested = monitor.ingest(&batch(samples), STARTED_AT.plus(WINDOW.times(8)));
        assert_eq!(ingested.rejected, BTreeMap::new());
    }
    (0..5).map(|offset| monitor.close(window_at_offset(offset)).expect("windows close in order")).collect()
}

proptest! {
    #[test]
    fn the_same_samples_in_any_order_and_batching_give_the_same_bytes(
        shuffled in arbitrary_samples().prop_flat_map(|samples| (Just(samples.clone()), Just(samples).prop_shuffle())),
        batch_size in 1_usize..20,
        limit in 1_usize..8,
        resends in 0_usize..20,
    ) {
        let (in_order, mut out_of_order) = shuffled;
        let again: Vec<_> = out_of_order.iter().take(resends).cloned().collect();
        out_of_order.extend(again);
        let batches: Vec<_> = out_of_order.chunks(batch_size).map(<[_]>::to_vec).collect();
        let bytes = |closed: &[WindowResult]| -> Vec<Vec<u8>> {
            closed.iter().map(|closed| borsh::to_vec(&closed.summary).expect("writing to memory does not fail")).collect()
        };
        let (once, twice) = (ingest_batches_and_close(&[in_order], limit), ingest_batches_and_close(&batches, limit));
        prop_assert_eq!(bytes(&once), bytes(&twice));
    }

    #[test]
    fn a_counters_increases_over_all_windows_add_up_to_its_last_value(
        steps in prop::collection::vec((1_u64..900, 0_i64..5), 1..60),
        limit in 1_usize..8,
    ) {
        let (mut time_ms, mut value) = (0, 0);
        let mut samples = Vec::new();
        for (pause, rise) in steps {
            time_ms += pause;
            value += rise;
            samples.push(("m", cumulative_sample(time_after_start(0), time_ms, value)));
        }
        let total: Quantity = ingest_batches_and_close(&[samples], limit)
            .iter()
            .filter_map(|closed| closed.summary.series.get(&series_key("m")))
            .map(|summary| match summary {
                SeriesSummary::Increase { increase, .. } => *increase,
                SeriesSummary::Level { .. } | SeriesSummary::Distribution { .. } | SeriesSummary::Awaited(_) | SeriesSummary::Combined(_) | SeriesSummary::Incomplete(_) => Quantity::ZERO,
            })
            .fold(Quantity::ZERO, Quantity::plus);
        prop_assert_eq!(total, Quantity::from_i64(value));
    }
}
