//! Tests that one source's data never affects the results for other sources, whatever its volume or name.

use proptest::prelude::*;
use std::collections::BTreeSet;

use super::{
    Batch, Closed, Measure, Monitor, Reason, STARTED_AT, Sample, SeriesKey, SeriesSummary, SourceId, WINDOW,
    at, cumulative, level, parameters, series, window,
};
use crate::{MAX_SERIES_PER_SOURCE, MAX_SOURCES, MonitorParameters, ShareLimits, Unseen};
use quorate_documents::{observation::WindowSummary, rules::Rules};

/// Small quotas, so that a few samples exceed them.
const SHARE: ShareLimits = ShareLimits { streams: 20, samples: 300 };

fn source(name: &str) -> SourceId {
    SourceId::new(name).expect("a valid name")
}

fn of(source: SourceId, name: &str) -> SeriesKey {
    SeriesKey { source, ..series(name) }
}

/// Returns a monitor with a dedicated partition for each source in `named`.
fn naming(parameters: MonitorParameters, named: &[&str]) -> Monitor {
    let mut monitor = Monitor::new(parameters, STARTED_AT);
    monitor.name_sources(named.iter().map(|name| source(name)).collect());
    monitor
}

fn rise(closed: &Closed, key: &SeriesKey) -> Option<i64> {
    match closed.summary.series.get(key) {
        Some(SeriesSummary::Increase { increase, .. }) => increase.to_i64(),
        Some(
            SeriesSummary::Level { .. } | SeriesSummary::Distribution { .. } | SeriesSummary::Awaited(_),
        )
        | None => None,
    }
}

/// Returns a batch with more streams of one series than a partition's quota allows.
fn flood(time_ms: u64) -> Batch {
    let mut batch = Batch::default();
    for start in 0..SHARE.samples as u64 {
        batch.push(&of(source("loud"), "done"), cumulative(at(start), time_ms, 1));
    }
    batch
}

#[test]
fn a_flood_of_streams_makes_its_own_source_forget_and_no_other() {
    for loud in ["loud", "invented"] {
        let mut monitor = naming(MonitorParameters { share: SHARE, ..parameters() }, &["quiet", "loud"]);
        let (quiet, flooded) = (of(source("quiet"), "done"), of(source(loud), "done"));
        for offset in 0..3 {
            let (now, time_ms) = (STARTED_AT.plus(WINDOW.times(offset)), offset * 10_000 + 5_000);
            let mut batch = Batch::default();
            batch.push(
                &quiet,
                cumulative(
                    at(0),
                    1_000 + offset * 10_000,
                    7 * (i64::try_from(offset).expect("the offset fits in i64") + 1),
                ),
            );
            for start in 0..SHARE.streams as u64 / 4 * 3 {
                batch.push(&flooded, cumulative(at(offset * 100 + start), time_ms, 1));
            }
            monitor.ingest(&batch, now);
            assert_eq!(
                batch.over_quota(&monitor.over_quota()).values().any(|over| over.forgotten > 0),
                offset == 2,
                "the next response reports the quota to the client"
            );
            let closed = monitor.close(window(offset)).expect("windows close in order");
            assert_eq!(rise(&closed, &quiet), Some(7), "window {offset}, flooded by {loud}");
            assert_eq!(closed.unseen, Unseen::default());
        }
        let tally = monitor.sources();
        assert!(tally.by_source[loud].forgotten > 0);
        assert_eq!(tally.by_source["quiet"].forgotten, 0);
    }
}

#[test]
fn samples_past_a_share_are_refused_and_mark_their_own_source() {
    let mut monitor = naming(MonitorParameters { share: SHARE, ..parameters() }, &["quiet", "loud"]);
    let ahead = WINDOW.times(2).as_millis();
    let flood = flood(ahead - 1);
    let ingested = monitor.ingest(&flood, STARTED_AT);
    assert!(ingested.rejected[&Reason::TooManySamples] > 0);
    assert!(ingested.accepted >= SHARE.streams as u64, "samples are accepted up to the quota");
    let mut batch = Batch::default();
    batch.push(&of(source("quiet"), "depth"), level(ahead - 1, 5));
    assert_eq!(monitor.ingest(&batch, STARTED_AT).accepted, 1, "other sources still have capacity");
    let closed = monitor.close(window(1)).expect("the window is open");
    let sources = BTreeSet::from([source("loud")]);
    assert_eq!(closed.unseen, Unseen { sources, ..Unseen::default() });
    assert!(closed.summary.series.contains_key(&of(source("quiet"), "depth")));
}

#[test]
fn of_several_without_a_share_each_finds_room_beside_the_loudest() {
    let mut monitor = Monitor::new(MonitorParameters { share: SHARE, ..parameters() }, STARTED_AT);
    for offset in 0..3 {
        let (now, next) = (STARTED_AT.plus(WINDOW.times(offset)), (offset + 2) * 10_000 - 1);
        let loud = monitor.ingest(&flood(next), now);
        assert!(loud.rejected[&Reason::TooManySamples] > 0);
        let mut batch = Batch::default();
        for name in ["quiet", "calm"] {
            batch.push(&of(source(name), "done"), cumulative(at(0), next, 1));
            batch.push(&of(source(name), "depth"), level(next, 5));
        }
        assert_eq!(monitor.ingest(&batch, now).accepted, 4, "window {offset}");
        monitor.close(window(offset)).expect("windows close in order");
    }
}

#[test]
fn one_source_too_many_without_a_share_marks_all_that_have_none() {
    let mut monitor = naming(parameters(), &["quiet"]);
    let mut batch = Batch::default();
    for name in 0..=MAX_SOURCES {
        batch.push(&of(source(&format!("invented-{name}")), "depth"), level(5_000, 1));
    }
    batch.push(&of(source("quiet"), "depth"), level(5_000, 5));
    let ingested = monitor.ingest(&batch, STARTED_AT);
    assert_eq!(ingested.rejected, [(Reason::TooManySources, 1)].into());
    let closed = monitor.close(window(0)).expect("the window is open");
    assert_eq!(closed.unseen, Unseen { others: true, ..Unseen::default() });
}

#[test]
fn identities_of_invented_sources_have_a_bound_together() {
    let mut monitor = naming(MonitorParameters { share: ShareLimits::DEFAULT, ..parameters() }, &["quiet"]);
    let long = "x".repeat(3_500);
    let mut refused = 0;
    for name in ["invented-1", "invented-2"] {
        let mut batch = Batch::default();
        for n in 0..MAX_SERIES_PER_SOURCE {
            batch.push(&of(source(name), &format!("{long}-{n}")), level(5_000, 1));
        }
        refused +=
            monitor.ingest(&batch, STARTED_AT).rejected.get(&Reason::TooManySources).copied().unwrap_or(0);
    }
    assert!((8_000..9_000).contains(&refused), "{refused}: 40 MiB holds about 11,700 identities");
    let mut batch = Batch::default();
    batch.push(&of(source("quiet"), "depth"), level(5_000, 5));
    assert_eq!(monitor.ingest(&batch, STARTED_AT).accepted, 1);
}

#[test]
fn a_source_that_policies_name_later_takes_what_is_known_of_it_along() {
    let key = series("m");
    let post = |monitor: &mut Monitor, offset: u64, value| {
        let mut batch = Batch::default();
        batch.push(&key, cumulative(at(0), offset * 10_000 + 1_000, value));
        monitor.ingest(&batch, STARTED_AT.plus(WINDOW.times(offset)));
    };
    let mut monitor = Monitor::new(parameters(), STARTED_AT);
    post(&mut monitor, 0, 3);
    assert_eq!(rise(&monitor.close(window(0)).expect("the window is open"), &key), Some(3));
    post(&mut monitor, 1, 5);
    monitor.note_gap_of_others(STARTED_AT.plus(WINDOW), STARTED_AT.plus(WINDOW));
    monitor.name_sources([key.source.clone()].into());
    let closed = monitor.close(window(1)).expect("the window is open");
    assert_eq!(rise(&closed, &key), Some(2), "neither its stream nor its open window is lost");
    assert!(
        closed.unseen.sources.contains(&key.source),
        "the shared partition's loss may have affected this source"
    );
    post(&mut monitor, 2, 9);
    assert_eq!(rise(&monitor.close(window(2)).expect("the window is open"), &key), Some(4));
    assert_eq!((monitor.series_count(), monitor.stream_count()), (1, 1));
}

#[derive(Clone, Debug)]
enum Step {
    Post { source: usize, name: usize, start: u64, time_ms: u64, value: i64, what: u8 },
    Close,
}

const NAMES: [&str; 5] = ["a", "b", "loud", "invented-1", "invented-2"];

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let post = (0..NAMES.len(), 0..12_usize, 0..3_u64, 0..20_000_u64, -3..40_i64, 0..4_u8).prop_map(
        |(source, name, start, time_ms, value, what)| {
            // Sources `a` and `b` stay within their fair share of the report, whose capacity is ten series.
            let name = if source < 2 { name % 3 } else { name };
            Step::Post { source, name, start, time_ms, value, what }
        },
    );
    proptest::collection::vec(prop_oneof![12 => post, 1 => Just(Step::Close)], 0..160)
}

const OTHERS: [&str; 2] = ["a", "b"];

/// Returns the monitor's results for the sources `a` and `b` in each window.
fn said(steps: &[Step], parameters: MonitorParameters) -> Vec<(WindowSummary, Unseen)> {
    let mut monitor = naming(parameters, &["a", "b", "loud"]);
    let (mut offset, mut said) = (0, Vec::new());
    for step in steps.iter().chain([&Step::Close]) {
        match step {
            Step::Post { source: place, name, start, time_ms, value, what } => {
                let time_ms = offset * 10_000 + time_ms;
                let sample = match what {
                    0 => level(time_ms, *value),
                    1 => Sample { measure: Measure::Ended, ..level(time_ms, *value) },
                    _ => cumulative(at(*start), time_ms.max(*start), *value),
                };
                let mut batch = Batch::default();
                batch.push(&of(source(NAMES[*place]), &format!("m{name}")), sample);
                monitor.ingest(&batch, STARTED_AT.plus(WINDOW.times(offset)));
            }
            Step::Close => {
                let Closed { mut summary, mut unseen, .. } =
                    monitor.close(window(offset)).expect("windows close in order");
                summary.series.retain(|key, _| OTHERS.contains(&key.source.as_str()));
                // Ignore the losses of the remaining sources and of the shared partition, which do not affect
                // `a` and `b`.
                unseen.sources.retain(|source| OTHERS.contains(&source.as_str()));
                unseen.unheard.retain(|source| OTHERS.contains(&source.as_str()));
                unseen.others = false;
                said.push((summary, unseen));
                // Skip more than an hour, so that all idle state is evicted, including loss markers.
                offset += if said.len() % 5 == 0 { 400 } else { 1 };
            }
        }
    }
    said
}

proptest! {
    #[test]
    fn whatever_one_source_posts_the_summaries_of_others_are_those_without_it(steps in steps()) {
        let parameters = MonitorParameters { series_limit: 10, share: SHARE, ..parameters() };
        let alone: Vec<Step> =
            steps.iter().filter(|step| !matches!(step, Step::Post { source: 2.., .. })).cloned().collect();
        prop_assert_eq!(said(&steps, parameters), said(&alone, parameters));
    }
}

#[test]
fn under_rules_1_a_source_above_its_share_marks_nothing() {
    let parameters = MonitorParameters { rules: Rules::One, share: SHARE, ..parameters() };
    let mut monitor = naming(parameters, &["loud"]);
    assert!(!monitor.ingest(&flood(5_000), STARTED_AT).rejected.is_empty());
    assert!(monitor.close(window(0)).expect("the window is open").unseen.is_empty());
}
