//! Tests that one source's data never affects the results for other sources, whatever its volume or name.

use proptest::prelude::*;
use std::collections::BTreeSet;

use super::{
    Batch, MetricSample, Monitor, RefusalReason, STARTED_AT, SampleValue, SeriesKey, SeriesSummary, SourceId,
    WINDOW, WindowResult, cumulative_sample, gauge_sample, parameters, series_key, time_after_start,
    window_at_offset,
};
use crate::{MAX_SERIES_PER_SOURCE, MAX_SOURCES, MonitorParameters, PartitionLimits, UnseenSources};
use quorate_documents::{observation::WindowSummary, rules::Rules};

/// Small quotas, so that a few samples exceed them.
const SMALL_LIMITS: PartitionLimits = PartitionLimits { streams: 20, samples: 300 };

fn source_id(name: &str) -> SourceId {
    SourceId::new(name).expect("a valid name")
}

fn series_of_source(source: SourceId, name: &str) -> SeriesKey {
    SeriesKey { source, ..series_key(name) }
}

/// Returns a monitor with a dedicated partition for each source in `named`.
fn monitor_with_sources(parameters: MonitorParameters, named: &[&str]) -> Monitor {
    let mut monitor = Monitor::new(parameters, STARTED_AT);
    monitor.set_named_sources(named.iter().map(|name| source_id(name)).collect());
    monitor
}

fn series_increase(closed: &WindowResult, key: &SeriesKey) -> Option<i64> {
    match closed.summary.series.get(key) {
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

/// Returns a batch with more streams of one series than a partition's quota allows.
fn batch_over_stream_quota(time_ms: u64) -> Batch {
    let mut batch = Batch::default();
    for start in 0..SMALL_LIMITS.samples as u64 {
        batch.push(
            &series_of_source(source_id("loud"), "done"),
            cumulative_sample(time_after_start(start), time_ms, 1),
        );
    }
    batch
}

#[test]
fn a_flood_of_streams_evicts_only_streams_of_the_same_source() {
    for loud in ["loud", "invented"] {
        let mut monitor = monitor_with_sources(
            MonitorParameters { share: SMALL_LIMITS, ..parameters() },
            &["quiet", "loud"],
        );
        let (quiet, flooded) =
            (series_of_source(source_id("quiet"), "done"), series_of_source(source_id(loud), "done"));
        for offset in 0..3 {
            let (now, time_ms) = (STARTED_AT.plus(WINDOW.times(offset)), offset * 10_000 + 5_000);
            let mut batch = Batch::default();
            batch.push(
                &quiet,
                cumulative_sample(
                    time_after_start(0),
                    1_000 + offset * 10_000,
                    7 * (i64::try_from(offset).expect("the offset fits in i64") + 1),
                ),
            );
            for start in 0..SMALL_LIMITS.streams as u64 / 4 * 3 {
                batch.push(&flooded, cumulative_sample(time_after_start(offset * 100 + start), time_ms, 1));
            }
            monitor.ingest(&batch, now);
            assert_eq!(
                batch
                    .filter_quota_losses(&monitor.sources_over_quota())
                    .values()
                    .any(|over| over.forgotten > 0),
                offset == 2,
                "the next response reports the quota to the client"
            );
            let closed = monitor.close(window_at_offset(offset)).expect("windows close in order");
            assert_eq!(series_increase(&closed, &quiet), Some(7), "window {offset}, flooded by {loud}");
            assert_eq!(closed.unseen, UnseenSources::default());
        }
        let tally = monitor.counts_by_source();
        assert!(tally.by_source[loud].forgotten > 0);
        assert_eq!(tally.by_source["quiet"].forgotten, 0);
    }
}

#[test]
fn samples_over_the_quota_are_refused_and_mark_only_their_source() {
    let mut monitor =
        monitor_with_sources(MonitorParameters { share: SMALL_LIMITS, ..parameters() }, &["quiet", "loud"]);
    let ahead = WINDOW.times(2).as_millis();
    let flood = batch_over_stream_quota(ahead - 1);
    let ingested = monitor.ingest(&flood, STARTED_AT);
    assert!(ingested.rejected[&RefusalReason::TooManySamples] > 0);
    assert!(ingested.accepted >= SMALL_LIMITS.streams as u64, "samples are accepted up to the quota");
    let mut batch = Batch::default();
    batch.push(&series_of_source(source_id("quiet"), "depth"), gauge_sample(ahead - 1, 5));
    assert_eq!(monitor.ingest(&batch, STARTED_AT).accepted, 1, "other sources still have capacity");
    let closed = monitor.close(window_at_offset(1)).expect("the window is open");
    let sources = BTreeSet::from([source_id("loud")]);
    assert_eq!(closed.unseen, UnseenSources { sources, ..UnseenSources::default() });
    assert!(closed.summary.series.contains_key(&series_of_source(source_id("quiet"), "depth")));
}

#[test]
fn a_flooding_source_leaves_capacity_for_others_in_the_shared_partition() {
    let mut monitor = Monitor::new(MonitorParameters { share: SMALL_LIMITS, ..parameters() }, STARTED_AT);
    for offset in 0..3 {
        let (now, next) = (STARTED_AT.plus(WINDOW.times(offset)), (offset + 2) * 10_000 - 1);
        let loud = monitor.ingest(&batch_over_stream_quota(next), now);
        assert!(loud.rejected[&RefusalReason::TooManySamples] > 0);
        let mut batch = Batch::default();
        for name in ["quiet", "calm"] {
            batch.push(
                &series_of_source(source_id(name), "done"),
                cumulative_sample(time_after_start(0), next, 1),
            );
            batch.push(&series_of_source(source_id(name), "depth"), gauge_sample(next, 5));
        }
        assert_eq!(monitor.ingest(&batch, now).accepted, 4, "window {offset}");
        monitor.close(window_at_offset(offset)).expect("windows close in order");
    }
}

#[test]
fn exceeding_the_source_limit_marks_all_sources_in_the_shared_partition() {
    let mut monitor = monitor_with_sources(parameters(), &["quiet"]);
    let mut batch = Batch::default();
    for name in 0..=MAX_SOURCES {
        batch
            .push(&series_of_source(source_id(&format!("invented-{name}")), "depth"), gauge_sample(5_000, 1));
    }
    batch.push(&series_of_source(source_id("quiet"), "depth"), gauge_sample(5_000, 5));
    let ingested = monitor.ingest(&batch, STARTED_AT);
    assert_eq!(ingested.rejected, [(RefusalReason::TooManySources, 1)].into());
    let closed = monitor.close(window_at_offset(0)).expect("the window is open");
    assert_eq!(closed.unseen, UnseenSources { others: true, ..UnseenSources::default() });
}

#[test]
fn identities_of_unnamed_sources_share_one_size_limit() {
    let mut monitor = monitor_with_sources(
        MonitorParameters { share: PartitionLimits::DEFAULT, ..parameters() },
        &["quiet"],
    );
    let long = "x".repeat(3_500);
    let mut refused = 0;
    for name in ["invented-1", "invented-2"] {
        let mut batch = Batch::default();
        for n in 0..MAX_SERIES_PER_SOURCE {
            batch.push(&series_of_source(source_id(name), &format!("{long}-{n}")), gauge_sample(5_000, 1));
        }
        refused += monitor
            .ingest(&batch, STARTED_AT)
            .rejected
            .get(&RefusalReason::TooManySources)
            .copied()
            .unwrap_or(0);
    }
    assert!((8_000..9_000).contains(&refused), "{refused}: 40 MiB holds about 11,700 identities");
    let mut batch = Batch::default();
    batch.push(&series_of_source(source_id("quiet"), "depth"), gauge_sample(5_000, 5));
    assert_eq!(monitor.ingest(&batch, STARTED_AT).accepted, 1);
}

#[test]
fn a_source_keeps_its_state_when_it_gets_a_dedicated_partition() {
    let key = series_key("m");
    let post = |monitor: &mut Monitor, offset: u64, value| {
        let mut batch = Batch::default();
        batch.push(&key, cumulative_sample(time_after_start(0), offset * 10_000 + 1_000, value));
        monitor.ingest(&batch, STARTED_AT.plus(WINDOW.times(offset)));
    };
    let mut monitor = Monitor::new(parameters(), STARTED_AT);
    post(&mut monitor, 0, 3);
    assert_eq!(
        series_increase(&monitor.close(window_at_offset(0)).expect("the window is open"), &key),
        Some(3)
    );
    post(&mut monitor, 1, 5);
    monitor.record_shared_partition_overload(STARTED_AT.plus(WINDOW), STARTED_AT.plus(WINDOW));
    monitor.set_named_sources([key.source.clone()].into());
    let closed = monitor.close(window_at_offset(1)).expect("the window is open");
    assert_eq!(series_increase(&closed, &key), Some(2), "neither its stream nor its open window is lost");
    assert!(
        closed.unseen.sources.contains(&key.source),
        "the shared partition's loss may have affected this source"
    );
    post(&mut monitor, 2, 9);
    assert_eq!(
        series_increase(&monitor.close(window_at_offset(2)).expect("the window is open"), &key),
        Some(4)
    );
    assert_eq!((monitor.series_count(), monitor.stream_count()), (1, 1));
}

#[derive(Clone, Debug)]
enum IsolationStep {
    Post { source: usize, name: usize, start: u64, time_ms: u64, value: i64, what: u8 },
    Close,
}

const SOURCE_NAMES: [&str; 5] = ["a", "b", "loud", "invented-1", "invented-2"];

fn arbitrary_isolation_steps() -> impl Strategy<Value = Vec<IsolationStep>> {
    let post = (0..SOURCE_NAMES.len(), 0..12_usize, 0..3_u64, 0..20_000_u64, -3..40_i64, 0..4_u8).prop_map(
        |(source, name, start, time_ms, value, what)| {
            // Sources `a` and `b` stay within their fair share of the report, whose capacity is ten series.
            let name = if source < 2 { name % 3 } else { name };
            IsolationStep::Post { source, name, start, time_ms, value, what }
        },
    );
    proptest::collection::vec(prop_oneof![12 => post, 1 => Just(IsolationStep::Close)], 0..160)
}

const QUIET_SOURCE_NAMES: [&str; 2] = ["a", "b"];

/// Returns the monitor's results for the sources `a` and `b` in each window.
fn results_of_quiet_sources(
    steps: &[IsolationStep],
    parameters: MonitorParameters,
) -> Vec<(WindowSummary, UnseenSources)> {
    let mut monitor = monitor_with_sources(parameters, &["a", "b", "loud"]);
    let (mut offset, mut output) = (0, Vec::new());
    for step in steps.iter().chain([&IsolationStep::Close]) {
        match step {
            IsolationStep::Post { source: index, name, start, time_ms, value, what } => {
                let time_ms = offset * 10_000 + time_ms;
                let sample = match what {
                    0 => gauge_sample(time_ms, *value),
                    1 => MetricSample { measure: SampleValue::Ended, ..gauge_sample(time_ms, *value) },
                    _ => cumulative_sample(time_after_start(*start), time_ms.max(*start), *value),
                };
                let mut batch = Batch::default();
                batch.push(&series_of_source(source_id(SOURCE_NAMES[*index]), &format!("m{name}")), sample);
                monitor.ingest(&batch, STARTED_AT.plus(WINDOW.times(offset)));
            }
            IsolationStep::Close => {
                let WindowResult { mut summary, mut unseen, .. } =
                    monitor.close(window_at_offset(offset)).expect("windows close in order");
                summary.series.retain(|key, _| QUIET_SOURCE_NAMES.contains(&key.source.as_str()));
                // Ignore the losses of the remaining sources and of the shared partition, which do not affect
                // `a` and `b`.
                unseen.sources.retain(|source| QUIET_SOURCE_NAMES.contains(&source.as_str()));
                unseen.unheard.retain(|source| QUIET_SOURCE_NAMES.contains(&source.as_str()));
                unseen.others = false;
                output.push((summary, unseen));
                // Skip more than an hour, so that all idle state is evicted, including loss markers.
                offset += if output.len() % 5 == 0 { 400 } else { 1 };
            }
        }
    }
    output
}

proptest! {
    #[test]
    fn one_source_never_changes_the_summaries_of_other_sources(steps in arbitrary_isolation_steps()) {
        let parameters = MonitorParameters { series_limit: 10, share: SMALL_LIMITS, ..parameters() };
        let alone: Vec<IsolationStep> =
            steps.iter().filter(|step| !matches!(step, IsolationStep::Post { source: 2.., .. })).cloned().collect();
        prop_assert_eq!(results_of_quiet_sources(&steps, parameters), results_of_quiet_sources(&alone, parameters));
    }
}

#[test]
fn under_rules_1_a_source_over_its_quota_is_not_marked_as_incomplete() {
    let parameters = MonitorParameters { rules: Rules::One, share: SMALL_LIMITS, ..parameters() };
    let mut monitor = monitor_with_sources(parameters, &["loud"]);
    assert!(!monitor.ingest(&batch_over_stream_quota(5_000), STARTED_AT).rejected.is_empty());
    assert!(monitor.close(window_at_offset(0)).expect("the window is open").unseen.is_empty());
}
