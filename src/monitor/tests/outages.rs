//! Tests what the catalog shows of targets that cannot be scraped, and how long their streams are kept.

use super::senders::{close, key, monitor, time};
use crate::{
    Batch, MetricKind, MetricSample, Monitor, PointContext, PointRole, SampleValue, SenderId, UnixNanos,
};
use quorate_documents::{observation::Attributes, policy::Selector};
use quorate_types::Quantity;

const ONE: SampleValue = SampleValue::Level(Quantity::ONE);
const ZERO: SampleValue = SampleValue::Level(Quantity::ZERO);

fn selector(name: &str) -> Selector {
    Selector { source: Some(key(name).source), name: name.to_owned(), attributes: Attributes::new() }
}

fn write(monitor: &mut Monitor, target: &str, name: &str, window: u64, measure: SampleValue) {
    let scraped = PointRole::Scraped { labels: SenderId::new(target, false), server: SenderId::UNKNOWN };
    let role = if name == "up" { scraped } else { PointRole::Alone };
    // A recording rule is not evaluated at the time of a scrape.
    let at = time(10 * window + if target == "rule" { 6 } else { 5 });
    let mut batch = Batch::default();
    batch.set_context(PointContext::new(SenderId::new(target, true), role));
    let time = UnixNanos::from_millis(at);
    batch.push(&key(name), MetricSample { kind: MetricKind::Gauge, start: UnixNanos::ZERO, time, measure });
    monitor.ingest(&batch, at);
}

fn scrape(monitor: &mut Monitor, target: &str, window: u64) {
    write(monitor, target, "up", window, ONE);
    write(monitor, target, "depth", window, ONE);
}

fn lacks_a_target(monitor: &Monitor) -> bool {
    monitor.catalog().failing_series().any(|series| series.name == "depth")
}

#[test]
fn the_end_of_a_recording_rule_is_no_removal_soon_after_a_target_has_failed() {
    // The series ends in window 100.
    for (what, name, failing, is_removal) in [
        ("no target fails", "job:depth", 0..0, true),
        ("a target fails", "job:depth", 99..200, false),
        ("a target has failed for five minutes", "job:depth", 70..200, false),
        ("a target has failed for much longer", "job:depth", 10..200, true),
        ("a target is always down", "job:depth", 0..200, true),
        ("the series is no recording rule", "depth", 99..200, true),
    ] {
        let mut monitor = monitor(100);
        monitor.set_named_sources([key(name).source].into());
        for window in 0..=100 {
            write(&mut monitor, "pod", "up", window, if failing.contains(&window) { ZERO } else { ONE });
            write(&mut monitor, "rule", name, window, if window < 100 { ONE } else { SampleValue::Ended });
            close(&mut monitor, window);
        }
        assert_eq!(monitor.catalog().ended_series(&selector(name)).count() > 0, is_removal, "{what}");
    }
}

#[test]
fn an_end_marker_counts_after_its_stream_has_expired_unless_the_scrape_failed() {
    for (is_scraped, up, ended) in
        [(true, SampleValue::Ended, 1), (true, ZERO, 0), (false, SampleValue::Ended, 1), (false, ZERO, 0)]
    {
        let mut monitor = monitor(100);
        for window in 0..30 {
            if window < 3 && is_scraped {
                scrape(&mut monitor, "pod", window);
            } else if window < 3 {
                write(&mut monitor, "pod", "depth", window, ONE);
            }
            close(&mut monitor, window);
        }
        write(&mut monitor, "pod", "depth", 3, SampleValue::Ended);
        write(&mut monitor, "pod", "up", 3, up);
        close(&mut monitor, 30);
        assert_eq!(monitor.catalog().ended_series(&selector("depth")).count(), ended, "{is_scraped}");
    }
}

#[test]
fn a_silent_target_is_forgotten_once_it_is_removed_or_scraped_or_after_an_hour() {
    for (what, news, fails_in, is_remembered) in [
        ("nothing arrives", None, 300, true),
        ("nothing arrives for an hour", None, 400, false),
        ("it is removed", Some(SampleValue::Ended), 300, false),
        ("it is scraped without the series", Some(ONE), 300, false),
    ] {
        let mut monitor = monitor(100);
        for window in 0..=fails_in {
            if window < 3 {
                scrape(&mut monitor, "pod", window);
            } else if window == fails_in {
                write(&mut monitor, "pod", "up", window, ZERO);
            } else if let Some(up) = news.clone()
                && window == 50
            {
                write(&mut monitor, "pod", "up", window, up);
            }
            close(&mut monitor, window);
        }
        assert_eq!(lacks_a_target(&monitor), is_remembered, "{what}");
    }
}

#[test]
fn the_catalog_shows_for_an_hour_that_a_series_lacks_a_failing_target() {
    let mut monitor = monitor(100);
    let is_omitted = |window: &u64| {
        scrape(&mut monitor, "healthy", *window);
        if *window < 20 {
            scrape(&mut monitor, "bad", *window);
        } else {
            write(&mut monitor, "bad", "up", *window, ZERO);
        }
        close(&mut monitor, *window);
        lacks_a_target(&monitor)
    };
    assert_eq!(Vec::from_iter((0..500).filter(is_omitted)), Vec::from_iter(28..379));
}
