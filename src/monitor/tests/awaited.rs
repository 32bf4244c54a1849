//! Tests that a report lists the series that export in other windows.

use std::sync::Arc;

use super::{
    Batch, Monitor, STARTED_AT, WINDOW, cumulative_sample, gauge_sample, parameters, series_key,
    time_after_start, window_at_offset,
};
use crate::{LossCause, MetricSample, MonitorParameters, Origins, UnixNanos};
use quorate_documents::{
    observation::{AttributeValue, Attributes, PendingSeries, SeriesKey, SeriesSummary},
    policy::Selector,
    rules::Rules,
};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_types::{Millis, SourceId};

fn new_monitor(rules: Rules, series_limit: usize) -> Monitor {
    let mut monitor = Monitor::new(MonitorParameters { rules, series_limit, ..parameters() }, STARTED_AT);
    let SeriesKey { source, name, .. } = series_key("pollers");
    monitor.set_named_sources([source.clone()].into());
    let selector = Selector { source: Some(source), name, attributes: Attributes::new() };
    monitor.set_selection(Arc::new(SeriesSelection::new(&[selector])));
    monitor
}

/// Sends each worker's samples at the given seconds. Returns, for each window, a description of the series
/// that its report lists as active but without a sample in that window.
fn simulate_workers(
    monitor: &mut Monitor,
    workers: &[&[u64]],
    windows: u64,
    sample: fn(u64) -> MetricSample,
) -> Vec<String> {
    let close = |offset| {
        for (worker, seconds) in (0..).zip(workers) {
            let attributes = [("worker".to_owned(), AttributeValue::Integer(worker))].into();
            let key = SeriesKey { attributes, ..series_key("pollers") };
            for second in seconds.iter().filter(|second| *second / 10 == offset) {
                let mut batch = Batch::default();
                batch.push(&key, sample(*second));
                monitor.ingest(&batch, STARTED_AT.plus(Millis::from_secs(*second)));
            }
        }
        let closed = monitor.close(window_at_offset(offset)).expect("the window is open");
        let awaited = closed.summary.series.values().filter_map(|summary| match summary {
            SeriesSummary::Awaited(PendingSeries::Level(value)) => Some(format!("{value}")),
            SeriesSummary::Awaited(PendingSeries::OverdueLevel(value)) => Some(format!("{value}?")),
            SeriesSummary::Awaited(PendingSeries::Increase(value)) => Some(format!("+{value}")),
            SeriesSummary::Awaited(PendingSeries::Unseen) => Some("unseen".to_owned()),
            SeriesSummary::Level { .. }
            | SeriesSummary::Increase { .. }
            | SeriesSummary::Distribution { .. }
            | SeriesSummary::Combined(_)
            | SeriesSummary::Incomplete(_) => None,
        });
        awaited
            .chain((!closed.unseen.unheard.is_empty()).then(|| "loss".to_owned()))
            .collect::<Vec<_>>()
            .join(" ")
    };
    (0..windows).map(close).collect()
}

/// Returns a gauge sample whose value equals its timestamp in seconds.
fn gauge_sample_at(second: u64) -> MetricSample {
    gauge_sample(second * 1_000, second.cast_signed())
}

#[test]
fn a_gauge_stays_listed_until_its_next_export_is_half_an_interval_overdue() {
    let workers: [&[u64]; 2] = [&[2, 32, 62, 92, 122], &[17, 47]];
    let expected = ["unseen", "unseen 2?", "", "17", "32", "", "47", "", "", "", "", "", ""];
    assert_eq!(
        simulate_workers(&mut new_monitor(Rules::Three, 100), &workers, 13, gauge_sample_at),
        expected
    );
    assert!(
        simulate_workers(&mut new_monitor(Rules::Two, 100), &workers, 13, gauge_sample_at)
            .iter()
            .all(String::is_empty)
    );
}

#[test]
fn a_worker_that_starts_after_the_replica_is_listed_while_its_second_export_is_pending() {
    let workers: [&[u64]; 2] = [&[102, 132], &[117]];
    assert_eq!(
        simulate_workers(&mut new_monitor(Rules::Three, 100), &workers, 14, gauge_sample_at)[10..],
        ["", "102?", "", "117"]
    );
}

#[test]
fn an_export_that_slips_into_the_next_window_is_overdue() {
    let workers: [&[u64]; 2] = [&[5, 15, 25, 35, 45, 55], &[9, 19, 30, 40]];
    assert_eq!(
        simulate_workers(&mut new_monitor(Rules::Three, 100), &workers, 6, gauge_sample_at),
        ["unseen", "", "19?", "", "", ""]
    );
}

#[test]
fn a_counter_is_listed_with_its_last_increase_between_exports() {
    let counter = |second: u64| cumulative_sample(time_after_start(0), second * 1_000, second.cast_signed());
    let workers: [&[u64]; 2] = [&[2, 22, 42], &[12, 32]];
    assert_eq!(
        simulate_workers(&mut new_monitor(Rules::Three, 100), &workers, 5, counter)[2..],
        ["+12", "+20", "+20"]
    );
}

#[test]
fn a_counter_with_only_a_baseline_is_not_listed_with_zero_increase() {
    let older = |second: u64| {
        cumulative_sample(
            UnixNanos::from_millis(STARTED_AT.minus(WINDOW.times(90))),
            second * 1_000,
            second.cast_signed(),
        )
    };
    let workers: [&[u64]; 2] = [&[2, 22, 42], &[12, 32]];
    let seen = simulate_workers(&mut new_monitor(Rules::Three, 100), &workers, 5, older);
    assert_eq!(seen[2..], ["unseen", "+20", "+20"]);
}

#[test]
fn reports_flag_possibly_missing_series_for_one_export_interval_after_data_loss() {
    let mut monitor = new_monitor(Rules::Three, 100);
    let lost = STARTED_AT.plus(WINDOW.times(7));
    monitor.record_loss(&series_key("pollers").source, LossCause::RefusedBody, lost, lost);
    let seen = simulate_workers(&mut monitor, &[&[2, 32, 62, 92, 122]], 13, gauge_sample_at);
    assert_eq!(seen[6..], ["", "loss", "", "unseen", "", "", ""]);
}

#[test]
fn series_between_exports_never_displace_series_with_samples_from_a_report() {
    let (even, odd): (&[u64], &[u64]) = (&[2, 22, 42], &[12, 32]);
    let last = |limit| {
        simulate_workers(&mut new_monitor(Rules::Three, limit), &[even, odd, odd], 5, gauge_sample_at)
            .remove(4)
    };
    assert_eq!([last(3), last(2)], ["32 32", "unseen"]);
    assert_eq!(
        simulate_workers(&mut new_monitor(Rules::Three, 1), &[even, odd], 5, gauge_sample_at)[4],
        "loss"
    );
}

#[test]
fn a_source_that_fills_the_report_does_not_displace_other_sources_series_between_exports() {
    let (own, flood) = (series_key("pollers").source, SourceId::new("flood").expect("a valid name"));
    let mut monitor =
        Monitor::new(MonitorParameters { rules: Rules::Three, series_limit: 8, ..parameters() }, STARTED_AT);
    monitor.set_named_sources([own.clone(), flood.clone()].into());
    let selector = Selector { source: None, name: "pollers".to_owned(), attributes: Attributes::new() };
    monitor.set_selection(Arc::new(SeriesSelection::new(&[selector])));
    for offset in 0..5_u64 {
        let (second, mut batch) = (offset * 10 + 2, Batch::default());
        let flooding = (0..20).map(|worker| (&flood, worker));
        for (source, worker) in flooding.chain([(&own, offset.cast_signed() % 2)]) {
            let attributes = [("worker".to_owned(), AttributeValue::Integer(worker))].into();
            batch.push(
                &SeriesKey { source: source.clone(), attributes, ..series_key("pollers") },
                gauge_sample_at(second),
            );
        }
        monitor.ingest(&batch, STARTED_AT.plus(Millis::from_secs(second)));
        let unseen = monitor.close(window_at_offset(offset)).expect("the window is open").unseen;
        assert_eq!(&unseen.sources | &unseen.unheard, [flood.clone()].into(), "window {offset}");
    }
}

/// Sends a gauge sample at `second` for each `(source, metric)`, closes its window, and returns the keys of
/// the series that the report lists as waiting for their next export.
fn keys_awaiting_export(monitor: &mut Monitor, second: u64, posted: &[(&str, &str)]) -> Vec<String> {
    let mut batch = Batch::default();
    for (source, name) in posted {
        batch.push(
            &SeriesKey { source: SourceId::new(*source).expect("a valid name"), ..series_key(name) },
            gauge_sample_at(second),
        );
    }
    monitor.ingest(&batch, STARTED_AT.plus(Millis::from_secs(second)));
    let closed = monitor.close(window_at_offset(second / 10)).expect("the window is open");
    let awaited = closed.summary.series.iter().filter(|(_, summary)| summary.is_awaiting_sample());
    awaited.map(|(key, _)| format!("{} {}", key.source, key.name)).collect()
}

fn select_metrics(monitor: &mut Monitor, names: &[&str]) {
    let of_any_source =
        |name: &&str| Selector { source: None, name: (*name).to_owned(), attributes: Attributes::new() };
    monitor.set_selection(Arc::new(SeriesSelection::new(&Vec::from_iter(names.iter().map(of_any_source)))));
}

#[test]
fn a_selector_for_any_source_lists_the_sources_that_export_in_other_windows() {
    let mut monitor = Monitor::new(parameters(), STARTED_AT);
    select_metrics(&mut monitor, &["waiting"]);
    let seen = [(2, "a"), (12, "b"), (22, "a"), (32, "b"), (42, "a")]
        .map(|(second, source)| keys_awaiting_export(&mut monitor, second, &[(source, "waiting")]));
    assert_eq!(seen[3..], [["a waiting"], ["b waiting"]]);
}

#[test]
fn only_newly_selected_metrics_are_lower_bounds_until_every_worker_has_exported() {
    let (mut monitor, both) = (Monitor::new(parameters(), STARTED_AT), [("a", "old"), ("a", "new")]);
    select_metrics(&mut monitor, &["old"]);
    for second in (2..100).step_by(10) {
        keys_awaiting_export(&mut monitor, second, &both);
    }
    select_metrics(&mut monitor, &["old", "new"]);
    for second in (102..180).step_by(10) {
        assert_eq!(keys_awaiting_export(&mut monitor, second, &both), ["a new"]);
    }
    assert_eq!(keys_awaiting_export(&mut monitor, 182, &both), [""; 0]);
}

#[test]
fn a_selector_that_was_added_just_before_a_restart_is_still_new() {
    let both = [("a", "old"), ("a", "new")];
    let run = |origins: &mut Origins, names: &[&str], windows: u64| {
        let mut monitor = Monitor::new(parameters(), STARTED_AT);
        select_metrics(&mut monitor, names);
        let mut awaited = Vec::new();
        for offset in 0..windows {
            monitor.record_unconfirmed_deliveries(window_at_offset(offset), origins, STARTED_AT);
            awaited = keys_awaiting_export(&mut monitor, 10 * offset + 2, &both);
        }
        *origins = Origins::restore(&origins.save()).expect("the saved state is valid");
        awaited
    };
    let mut origins = Origins::default();
    assert_eq!(run(&mut origins, &["old"], 5), [""; 0]);
    assert_eq!(run(&mut origins, &["old", "new"], 5), ["a new"]);
    assert_eq!(run(&mut origins, &["old", "new"], 5), ["a new"], "a second restart does not end the wait");
    assert_eq!(run(&mut origins, &["old", "new"], 12), [""; 0]);
    assert_eq!(run(&mut origins, &["old", "new"], 5), [""; 0]);
}

#[test]
fn a_widened_selector_gives_lower_bounds_until_newly_matched_workers_export() {
    let mut monitor = new_monitor(Rules::Three, 100);
    let SeriesKey { source, name, .. } = series_key("pollers");
    let worker = |nth: u64| [("worker".to_owned(), AttributeValue::Integer(nth.cast_signed()))].into();
    let narrow = Selector { source: Some(source), name, attributes: worker(0) };
    monitor.set_selection(Arc::new(SeriesSelection::new([&narrow])));
    let mut bounded = Vec::new();
    for offset in 0..23 {
        if offset == 11 {
            let wide = Selector { attributes: Attributes::new(), ..narrow.clone() };
            monitor.set_selection(Arc::new(SeriesSelection::new([&narrow, &wide])));
        }
        if offset % 3 < 2 {
            let (second, mut batch) = (offset * 10 + 2, Batch::default());
            batch.push(
                &SeriesKey { attributes: worker(offset % 3), ..series_key("pollers") },
                gauge_sample_at(second),
            );
            monitor.ingest(&batch, STARTED_AT.plus(Millis::from_secs(second)));
        }
        let closed = monitor.close(window_at_offset(offset)).expect("the window is open");
        let is_bound =
            closed.summary.series.values().any(|it| *it == SeriesSummary::Awaited(PendingSeries::Unseen));
        bounded.extend((offset > 9 && is_bound).then_some(offset));
    }
    assert_eq!(bounded, [12, 13, 15, 16, 18]);
}

#[test]
fn a_slow_worker_is_not_expired_based_on_a_fast_workers_export_interval() {
    let fast = Vec::from_iter((1..80).step_by(10));
    let seen = simulate_workers(&mut new_monitor(Rules::Three, 100), &[&fast, &[2, 62]], 8, gauge_sample_at);
    assert_eq!(seen[1..], ["2?", "2?", "2?", "2?", "2?", "", "62"]);
}

#[test]
fn a_restarted_monitor_waits_for_a_slow_worker_seen_before_the_restart() {
    let (fast, slow) = (Vec::from_iter((1..200).step_by(10)), [52, 112, 172]);
    let (mut before, mut origins) = (new_monitor(Rules::Three, 100), Origins::default());
    before.record_unconfirmed_deliveries(window_at_offset(0), &mut origins, STARTED_AT);
    assert_eq!(
        simulate_workers(&mut before, &[&fast, &slow], 20, gauge_sample_at)[..3],
        ["unseen", "", ""],
        "the slow worker has not been seen yet"
    );
    before.record_unconfirmed_deliveries(window_at_offset(20), &mut origins, STARTED_AT);
    let (mut restarted, mut origins) = (
        new_monitor(Rules::Three, 100),
        Origins::restore(&origins.save()).expect("the saved state is valid"),
    );
    restarted.record_unconfirmed_deliveries(window_at_offset(0), &mut origins, STARTED_AT);
    let seen = simulate_workers(&mut restarted, &[&fast, &slow], 7, gauge_sample_at);
    assert_eq!(seen, ["unseen", "unseen", "unseen", "unseen", "unseen", "", "52?"]);

    let mut cut_off = new_monitor(Rules::Three, 100);
    cut_off.record_overload(STARTED_AT, STARTED_AT.plus(WINDOW.times(30)));
    cut_off.record_unconfirmed_deliveries(window_at_offset(0), &mut origins, STARTED_AT);
    simulate_workers(&mut cut_off, &[], 30, gauge_sample_at);
    cut_off.record_unconfirmed_deliveries(window_at_offset(30), &mut origins, STARTED_AT);
    assert_eq!(
        origins.export_intervals().len(),
        1,
        "no samples arrived that could replace the saved intervals"
    );
}

#[test]
fn a_lost_export_of_a_slow_worker_makes_the_sum_a_lower_bound_until_its_next_export() {
    let (mut monitor, fast) = (new_monitor(Rules::Three, 100), Vec::from_iter((1..240).step_by(10)));
    let lost = STARTED_AT.plus(Millis::from_secs(172));
    monitor.record_loss(&series_key("pollers").source, LossCause::RefusedBody, lost, lost);
    let seen = simulate_workers(&mut monitor, &[&fast, &[52, 112, 232]], 24, gauge_sample_at);
    assert_eq!(seen[20..], ["unseen", "unseen", "unseen", ""]);
}

#[test]
fn a_wider_selector_waits_for_slow_workers_with_short_windows_too() {
    let length = Millis::from_secs(2);
    let mut monitor = Monitor::new(MonitorParameters { window: length, ..parameters() }, STARTED_AT);
    let key = SeriesKey {
        attributes: [("worker".to_owned(), AttributeValue::Integer(0))].into(),
        ..series_key("pollers")
    };
    let narrow = Selector { source: None, name: key.name.clone(), attributes: key.attributes.clone() };
    let wide = Selector { attributes: Attributes::new(), ..narrow.clone() };
    monitor.set_selection(Arc::new(SeriesSelection::new([&narrow])));
    let mut last_bound = 0;
    for second in (1..140).step_by(2) {
        if second == 21 {
            monitor.set_selection(Arc::new(SeriesSelection::new([&narrow, &wide])));
        }
        let (now, mut batch) = (STARTED_AT.plus(Millis::from_secs(second)), Batch::default());
        batch.push(&key, gauge_sample_at(second));
        monitor.ingest(&batch, now);
        let closed =
            monitor.close(quorate_types::WindowIndex::from_time(now, length)).expect("the window is open");
        if closed.summary.series.values().any(SeriesSummary::is_awaiting_sample) {
            last_bound = second;
        }
    }
    assert!((100..115).contains(&last_bound), "{last_bound}");
}

#[test]
fn a_worker_whose_second_export_is_lost_is_assumed_slow_even_after_a_long_outage() {
    let (mut long, fast) = (new_monitor(Rules::Three, 100), Vec::from_iter((1..180).step_by(10)));
    let [lost, until] = [112, 145].map(|second| STARTED_AT.plus(Millis::from_secs(second)));
    long.record_loss(&series_key("pollers").source, LossCause::RefusedBody, lost, lost);
    long.record_loss(&series_key("pollers").source, LossCause::RefusedBody, until, until);
    assert_eq!(simulate_workers(&mut long, &[&fast, &[52, 172]], 17, gauge_sample_at)[15..], ["unseen"; 2]);

    let mut monitor = new_monitor(Rules::Three, 100);
    monitor.record_loss(&series_key("pollers").source, LossCause::RefusedBody, lost, lost);
    assert_eq!(
        simulate_workers(&mut monitor, &[&fast, &[52, 172]], 17, gauge_sample_at)[14..],
        ["unseen"; 3]
    );
}
