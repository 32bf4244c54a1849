//! Tests of how a selection filters reports, what is stored about unselected series, and how quota losses are
//! reported.

use std::sync::Arc;

use super::{
    Batch, Monitor, STARTED_AT, SeriesSummary, WINDOW, WindowResult, batch, cumulative_sample, gauge_sample,
    parameters, series_key, time_after_start, window_at_offset,
};
use crate::{MAX_SERIES_PER_SOURCE, MAX_SOURCES, MonitorParameters, OverQuota};
use quorate_documents::{
    observation::{AttributeValue, Attributes, SeriesKey},
    policy::Selector,
    rules::Rules,
};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_types::SourceId;

fn selection_for_metric(name: &str) -> Arc<SeriesSelection> {
    Arc::new(SeriesSelection::new([&Selector {
        source: None,
        name: name.to_owned(),
        attributes: Attributes::new(),
    }]))
}

fn monitor_with_selected_metric(parameters: MonitorParameters, name: &str) -> Monitor {
    let mut monitor = Monitor::new(parameters, STARTED_AT);
    monitor.set_selection(selection_for_metric(name));
    monitor
}

fn reported_metric_names(closed: &WindowResult) -> Vec<&str> {
    closed
        .summary
        .series
        .iter()
        .filter(|(_, it)| !it.is_awaiting_sample())
        .map(|(key, _)| key.name.as_str())
        .collect()
}

/// Returns a batch with `count` series of one metric.
fn batch_with_series(name: &str, count: usize) -> Batch {
    let mut batch = Batch::default();
    for nth in (0..).take(count) {
        let attributes = [("nth".to_owned(), AttributeValue::Integer(nth))].into();
        batch.push(&SeriesKey { attributes, ..series_key(name) }, gauge_sample(0, 1));
    }
    batch
}

#[test]
fn a_report_has_selected_series_and_heartbeats_despite_many_unselected_series() {
    let mut monitor = monitor_with_selected_metric(parameters(), "queue");
    let others = MAX_SERIES_PER_SOURCE + 1;
    assert_eq!(
        monitor.ingest(&batch_with_series("task_heartbeat", others), STARTED_AT).accepted,
        others as u64
    );
    monitor.ingest(
        &batch(&[("queue", gauge_sample(0, 1)), ("scheduler_heartbeat", gauge_sample(0, 1))]),
        STARTED_AT,
    );
    let closed = monitor.close(window_at_offset(0)).expect("windows close in order");
    assert_eq!(reported_metric_names(&closed), ["queue", "quorate.heartbeat", "scheduler_heartbeat"]);
    assert!(closed.unseen.is_empty());
    let counts = &monitor.counts_by_source().by_source[&series_key("queue").source];
    assert_eq!((counts.series, counts.unselected, counts.over_quota), (others + 2, others, None));
    assert!(monitor.close(window_at_offset(400)).expect("windows close in order").summary.series.is_empty());
    assert_eq!(monitor.unselected_series().count(), 0, "unselected series are evicted after an hour");
}

#[test]
fn under_rules_1_every_series_is_reported() {
    let mut monitor =
        monitor_with_selected_metric(MonitorParameters { rules: Rules::One, ..parameters() }, "queue");
    monitor.ingest(&batch(&[("other", gauge_sample(0, 1))]), STARTED_AT);
    let closed = monitor.close(window_at_offset(0)).expect("windows close in order");
    assert_eq!((reported_metric_names(&closed), closed.unseen.selection), (vec!["other"], None));
}

#[test]
fn a_window_that_skipped_a_point_ignores_later_changes_to_the_series_selection() {
    let mut monitor = monitor_with_selected_metric(parameters(), "old");
    monitor.ingest(&batch(&[("new", gauge_sample(0, 1))]), STARTED_AT);
    monitor.set_selection(selection_for_metric("new"));
    for time_ms in [5_000, 15_000] {
        monitor.ingest(
            &batch(&[("old", gauge_sample(time_ms, 1)), ("new", gauge_sample(time_ms, 1))]),
            STARTED_AT,
        );
    }
    for (offset, name) in [(0, "old"), (1, "new")] {
        let closed = monitor.close(window_at_offset(offset)).expect("windows close in order");
        assert_eq!(
            (reported_metric_names(&closed), closed.unseen.selection),
            (vec![name, "quorate.heartbeat"], Some(selection_for_metric(name).digest()))
        );
    }
    assert_eq!(monitor.unselected_series().map(|series| series.key().name).collect::<Vec<_>>(), ["old"]);
}

#[test]
fn counter_growth_while_unselected_is_not_reported_as_an_increase() {
    // With `MAX_SOURCES` other sources, the unselected list has no capacity for the counter.
    for strangers in [0, MAX_SOURCES] {
        let (mut monitor, mut crowd) =
            (monitor_with_selected_metric(parameters(), "other"), Batch::default());
        for source in (0..strangers).filter_map(|nth| SourceId::new(format!("stranger-{nth}")).ok()) {
            crowd.push(&SeriesKey { source, ..series_key("noise") }, gauge_sample(0, 1));
        }
        monitor.ingest(&crowd, STARTED_AT);
        let selected = ["other", "done", "done", "other", "other", "done", "done"];
        let rises = (0..).zip(selected).map(|(offset, name): (u64, _)| {
            monitor.set_selection(selection_for_metric(name));
            let sample =
                cumulative_sample(time_after_start(1), offset * 10_000 + 500, 1_000 + offset.cast_signed());
            monitor.ingest(&batch(&[("done", sample)]), STARTED_AT.plus(WINDOW.times(offset)));
            let closed = monitor.close(window_at_offset(offset)).expect("windows close in order");
            let SeriesSummary::Increase { increase, samples: 1.. } =
                closed.summary.series.get(&series_key("done"))?
            else {
                return None;
            };
            increase.to_i64()
        });
        assert_eq!(
            rises.collect::<Vec<_>>(),
            [None, None, Some(1), None, None, None, Some(1)],
            "{strangers}"
        );
    }
}

#[test]
fn a_reached_quota_is_reported_for_five_minutes() {
    let mut monitor = monitor_with_selected_metric(
        MonitorParameters { series_limit: MAX_SERIES_PER_SOURCE - 5, ..parameters() },
        "queue",
    );
    monitor.ingest(&batch_with_series("queue", MAX_SERIES_PER_SOURCE + 3), STARTED_AT);
    let over = OverQuota { too_many_series: 3, left_out: 5, ..OverQuota::default() };
    for (offset, reported) in [(0, Some(over)), (29, Some(over)), (30, None)] {
        assert!(
            monitor.close(window_at_offset(offset)).expect("windows close in order").summary.series.len()
                <= MAX_SERIES_PER_SOURCE - 5
        );
        assert_eq!(
            batch_with_series("queue", 1)
                .filter_quota_losses(&monitor.sources_over_quota())
                .into_values()
                .next(),
            reported
        );
        assert_eq!(monitor.counts_by_source().by_source[&series_key("queue").source].over_quota, reported);
    }
}
