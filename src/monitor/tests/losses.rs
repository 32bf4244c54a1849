//! Tests that each kind of loss marks the affected source as incomplete, and no other source.

use std::sync::Arc;

use super::{
    Batch, Monitor, RefusalReason, STARTED_AT, UnixNanos, WINDOW, WindowResult, batch, cumulative_sample,
    gauge_sample, parameters, series_key, window_at_offset,
};
use crate::{
    LossCause, MAX_SERIES_PER_SOURCE, MissingValueDiagnosis, MonitorParameters, Origins,
    explain_undecidable_threshold,
    heartbeat::{CarriedSource, DeliveryConfirmation, Heartbeat},
};
use quorate_documents::{
    observation::{AttributeValue, Attributes, SeriesKey},
    policy::{Condition, Indicator, Policy, Selector, SeriesAggregation, Statistic, ThresholdSide},
    rules::Rules,
};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_types::{Millis, Quantity, SourceId};

fn source_id(name: &str) -> SourceId {
    SourceId::new(name).expect("a valid name")
}

fn selector(source_name: &str, name: &str) -> Selector {
    Selector { source: Some(source_id(source_name)), name: name.to_owned(), attributes: Attributes::new() }
}

/// Returns a monitor whose policies read the metric `queue` from `airflow` and `shop`, with its first window
/// closed.
fn new_monitor(rules: Rules, series_limit: usize) -> Monitor {
    let mut monitor = Monitor::new(MonitorParameters { rules, series_limit, ..parameters() }, STARTED_AT);
    monitor.set_named_sources([source_id("airflow"), source_id("shop")].into());
    monitor.set_selection(Arc::new(SeriesSelection::new(&[
        selector("airflow", "queue"),
        selector("shop", "queue"),
    ])));
    monitor.close(window_at_offset(0)).expect("the window is open");
    monitor
}

fn post_and_close(monitor: &mut Monitor, batch: &Batch, offset: u64) -> WindowResult {
    monitor.ingest(batch, STARTED_AT.plus(WINDOW.times(offset)).plus(Millis::new(500)));
    monitor.close(window_at_offset(offset)).expect("the window is open")
}

fn reported_loss_cause(monitor: &Monitor) -> Option<LossCause> {
    Some(monitor.counts_by_source().by_source.get("airflow")?.incomplete.as_ref()?.cause)
}

#[test]
fn a_suspended_replica_records_a_loss_until_it_resumes() {
    for (rules, is_marked) in [(Rules::One, false), (Rules::Two, true), (Rules::Three, true)] {
        let mut monitor = new_monitor(rules, 100);
        // The replica runs until 25 s with 5 s between ticks, and resumes at 45 s.
        for second in [5, 10, 15, 20, 25, 45, 50, 55, 60] {
            monitor.record_process_running(STARTED_AT.plus(Millis::from_secs(second)));
        }
        let missed = (1..6).map(|offset| {
            monitor.close(window_at_offset(offset)).expect("the window is open").unseen.anything
        });
        // Requests that were lost from 25 s on can contain samples of the previous window.
        assert_eq!(
            missed.collect::<Vec<_>>(),
            [is_marked, is_marked, is_marked, is_marked, false],
            "{rules}"
        );
    }
}

fn batch_of_series(keys: impl Iterator<Item = SeriesKey>) -> Batch {
    let mut batch = Batch::default();
    keys.for_each(|key| batch.push(&key, gauge_sample(10_000, 1)));
    batch
}

fn queue_series_keys(count: usize) -> impl Iterator<Item = SeriesKey> {
    (0..).take(count).map(|nth| SeriesKey {
        attributes: [("nth".to_owned(), AttributeValue::Integer(nth))].into(),
        ..series_key("queue")
    })
}

fn batch_with_refused_point(metric: Option<&str>) -> Batch {
    let mut batch = Batch::default();
    batch.refuse_metric(Some(&source_id("airflow")), metric, RefusalReason::NotFinite, 1, String::new);
    batch
}

#[test]
fn a_loss_is_reported_only_for_its_source_and_window_and_not_under_rules_1() {
    let two_types = batch(&[
        ("queue", gauge_sample(10_000, 1)),
        ("queue", cumulative_sample(super::time_after_start(1), 10_000, 1)),
    ]);
    let rows = [
        (batch(&[("queue", gauge_sample(0, 1))]), 10, LossCause::Late),
        (batch(&[("queue", gauge_sample(90_000, 1))]), 10, LossCause::Future),
        (batch_with_refused_point(Some("queue")), 10, LossCause::InvalidPoint),
        (batch_with_refused_point(None), 10, LossCause::InvalidPoint),
        (two_types, 10, LossCause::TwoTypes),
        (batch_of_series(queue_series_keys(11)), 10, LossCause::ReportFull),
        (batch_of_series(queue_series_keys(MAX_SERIES_PER_SOURCE + 1)), 20_000, LossCause::SeriesQuota),
    ];
    for (batch, series_limit, loss) in rows {
        for rules in [Rules::Two, Rules::Three] {
            let mut monitor = new_monitor(rules, series_limit);
            let unseen = post_and_close(&mut monitor, &batch, 1).unseen;
            assert_eq!((unseen.unheard, unseen.anything), ([source_id("airflow")].into(), false), "{loss:?}");
            assert_eq!(reported_loss_cause(&monitor), Some(loss));
            assert!(post_and_close(&mut monitor, &Batch::default(), 2).unseen.is_empty(), "{loss:?}");
            assert_eq!(reported_loss_cause(&monitor), None);
        }
        assert!(
            post_and_close(&mut new_monitor(Rules::One, series_limit), &batch, 1).unseen.is_empty(),
            "{loss:?}"
        );
    }
}

#[test]
fn a_loss_without_a_usable_time_also_marks_the_window_that_is_in_its_grace_period() {
    for lost in [batch(&[("queue", gauge_sample(90_000, 1))]), batch_with_refused_point(Some("queue"))] {
        let mut monitor = new_monitor(Rules::Three, 10);
        monitor.ingest(&lost, window_at_offset(2).start(WINDOW).plus(Millis::new(500)));
        let is_complete = [1, 2, 3].map(|offset| {
            monitor.close(window_at_offset(offset)).expect("the window is open").unseen.is_empty()
        });
        assert_eq!(is_complete, [false, false, true]);
    }
}

#[test]
fn a_relay_that_fails_early_in_the_grace_period_has_not_confirmed_the_window() {
    for (last_heartbeat, is_confirmed) in [(1, false), (5, true)] {
        let (mut monitor, mut origins) = (new_monitor(Rules::Three, 10), Origins::default());
        let after = |seconds| window_at_offset(1).end_time(WINDOW).plus(Millis::from_secs(seconds));
        let delivered = DeliveryConfirmation { since_ms: 60_000, until_ms: 0 };
        let sources = [(source_id("airflow"), CarriedSource { carried_ms: 0, delivered })].into();
        let heartbeat = Heartbeat { relay: "a".to_owned(), delivered, sources };
        origins.record_heartbeat(&heartbeat, None, |_| true, after(last_heartbeat));
        monitor.record_unconfirmed_deliveries(window_at_offset(1), &mut origins, after(6));
        assert_eq!(
            monitor.close(window_at_offset(1)).expect("the window is open").unseen.is_empty(),
            is_confirmed
        );
    }
}

#[test]
fn refused_points_that_no_policy_reads_are_not_recorded_as_a_loss() {
    for batch in [
        batch(&[("other", gauge_sample(0, 1)), ("other.heartbeat", gauge_sample(0, 1))]),
        batch_with_refused_point(Some("other")),
    ] {
        assert!(post_and_close(&mut new_monitor(Rules::Three, 10), &batch, 1).unseen.is_empty());
    }
}

#[test]
fn the_status_keeps_showing_data_loss_between_exports_that_are_always_late() {
    let mut monitor = new_monitor(Rules::Three, 10);
    let (late, empty) = (batch(&[("queue", gauge_sample(0, 1))]), Batch::default());
    let shown: Vec<bool> = (1..=24)
        .map(|offset| {
            post_and_close(&mut monitor, if [1, 7, 13].contains(&offset) { &late } else { &empty }, offset);
            reported_loss_cause(&monitor).is_some()
        })
        .collect();
    assert_eq!(shown, Vec::from_iter((1..=24).map(|offset| offset == 1 || (7..=22).contains(&offset))));
}

#[test]
fn the_status_keeps_showing_a_relay_failure_only_if_it_recurs() {
    let mut monitor = new_monitor(Rules::Three, 10);
    let shown = (1..=8).filter(|offset| {
        if [1, 2, 3, 6].contains(offset) {
            let start = window_at_offset(*offset).start(WINDOW);
            monitor.record_loss(&source_id("airflow"), LossCause::RelayUnconfirmed, start, start);
        }
        post_and_close(&mut monitor, &Batch::default(), *offset);
        reported_loss_cause(&monitor).is_some()
    });
    assert_eq!(Vec::from_iter(shown), [1, 2, 3, 6, 7, 8]);
}

#[test]
fn heartbeats_displace_no_series_that_a_policy_reads() {
    for (sender, count) in [("shop", 12), ("airflow", MAX_SERIES_PER_SOURCE)] {
        let beats = (0..count)
            .map(|nth| SeriesKey { source: source_id(sender), ..series_key(&format!("a{nth}.heartbeat")) });
        let closed = post_and_close(
            &mut new_monitor(Rules::Three, 16),
            &batch_of_series(beats.chain(queue_series_keys(12))),
            1,
        );
        assert_eq!(
            closed
                .summary
                .series
                .iter()
                .filter(|(key, it)| key.name == "queue" && !it.is_awaiting_sample())
                .count(),
            12
        );
        assert_eq!(closed.summary.series.len(), 16);
        assert!(closed.unseen.is_empty());
    }
}

#[test]
fn a_counter_that_has_only_set_its_baseline_is_not_treated_as_silent() {
    let first = batch(&[("queue", cumulative_sample(UnixNanos::ZERO, 10_000, 40))]);
    let closed = post_and_close(&mut new_monitor(Rules::Three, 10), &first, 1);
    assert!(closed.summary.series[&series_key("queue")].is_partial() && closed.unseen.is_empty());
    let closed = post_and_close(&mut new_monitor(Rules::Two, 10), &first, 1);
    assert!(!closed.summary.series.contains_key(&series_key("queue")));
    assert_eq!(closed.unseen.unheard, [source_id("airflow")].into());
}

#[test]
fn the_catalog_explains_why_an_indicator_has_no_value() {
    let mut monitor = new_monitor(Rules::Three, 10);
    let points = [
        ("count", cumulative_sample(UnixNanos::ZERO, 10_000, 1)),
        ("old", gauge_sample(0, 1)),
        ("depth", gauge_sample(10_000, 1)),
    ];
    post_and_close(&mut monitor, &batch(&points), 1);
    let explain = |source, name| {
        let indicator = Indicator {
            selector: selector(source, name),
            statistic: Statistic::Last,
            combine: SeriesAggregation::Sum,
        };
        monitor.catalog().explain_missing_value(&indicator)
    };
    let unusable = |text: &str| MissingValueDiagnosis::Unusable(text.to_owned());
    assert_eq!(explain("airflow", "none"), MissingValueDiagnosis::Nothing);
    assert_eq!(
        explain("airflow", "count"),
        unusable("count arrives as a counter, which has no `last` statistic")
    );
    assert_eq!(
        explain("airflow", "old"),
        unusable("old arrives, but its points are refused as `late`; check the sender's clock")
    );
    assert_eq!(
        explain("shop", "depth"),
        unusable("depth arrives from source airflow, but the policy reads source shop")
    );
    assert!(matches!(explain("airflow", "depth"), MissingValueDiagnosis::Pending(_)));
}

#[test]
fn a_threshold_inside_a_bucket_is_reported_with_the_nearest_bounds() {
    let check = |rules, enter, leave| {
        let [enter, leave] = [enter, leave].map(Quantity::from_i64);
        let policy = Policy {
            name: "slow".to_owned(),
            indicator: Indicator {
                selector: selector("shop", "wait"),
                statistic: Statistic::P90,
                combine: SeriesAggregation::Sum,
            },
            condition: Condition::Threshold { side: ThresholdSide::Above, enter, leave, hold: Millis::ZERO },
            action: None,
            for_each: None,
            over: None,
        };
        explain_undecidable_threshold(&policy, rules, &[500.0, 1_000.0, 5_000.0]).unwrap_or_default()
    };
    assert_eq!(check(Rules::Three, 5_000, 1_000), "");
    assert!(
        check(Rules::Three, 3_000, 1_000).contains("`above = 3000`: the nearest bounds are 1000 and 5000")
    );
    assert!(check(Rules::Three, 5_000, 700).contains("`until = 700`: the nearest bounds are 500 and 1000"));
    assert!(check(Rules::Three, 30_000, 1_000).contains("the last bound is 5000"));
    assert!(
        check(Rules::Two, 5_000, 1_000)
            .contains("under rules 2, every value in a bucket counts as just above")
    );
}
