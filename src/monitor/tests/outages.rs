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
    // Each target is scraped at a time of its own.
    let at = time(10 * window + if target.starts_with("new") { 6 } else { 5 });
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
fn a_series_is_ended_only_by_a_sender_that_still_exports() {
    let cases = [(Some(ONE), 1), (Some(ZERO), 0), (Some(SampleValue::Ended), 0), (None, 0)];
    // By window 30 the stream has expired, as after an outage of a relay.
    for window in [3, 30] {
        for (up, ended) in cases.clone() {
            let mut monitor = monitor(100);
            for earlier in 0..window {
                if earlier < 3 {
                    scrape(&mut monitor, "pod", earlier);
                }
                close(&mut monitor, earlier);
            }
            write(&mut monitor, "pod", "depth", window, SampleValue::Ended);
            if let Some(up) = up.clone() {
                write(&mut monitor, "pod", "up", window, up);
            }
            close(&mut monitor, window);
            assert_eq!(monitor.catalog().ended_series(&selector("depth")).count(), ended, "{window}, {up:?}");
        }
    }
}

#[test]
fn a_removed_target_is_unreachable_while_its_successor_cannot_be_scraped() {
    // The old target is removed in window 100.
    for (what, added_in, failing, expected) in [
        ("the successor starts slowly", 98, 98..120, 100..120),
        ("the successor is scraped at once", 98, 0..0, 0..0),
        ("another target is always down", 0, 0..200, 0..0),
        ("another target was added long ago", 20, 20..200, 0..0),
        ("another target goes down", 0, 98..200, 0..0),
    ] {
        let mut monitor = monitor(100);
        monitor.set_named_sources([key("depth").source].into());
        let is_omitted = |window: &u64| {
            if *window < 100 {
                scrape(&mut monitor, "old", *window);
            } else if *window == 100 {
                write(&mut monitor, "old", "up", *window, SampleValue::Ended);
                write(&mut monitor, "old", "depth", *window, SampleValue::Ended);
            }
            if *window >= added_in {
                write(&mut monitor, "new", "up", *window, if failing.contains(window) { ZERO } else { ONE });
            }
            close(&mut monitor, *window);
            lacks_a_target(&monitor)
        };
        let omitted = Vec::from_iter((0..150).filter(is_omitted));
        assert_eq!(omitted, Vec::from_iter(expected), "{what}");
    }
}

#[test]
fn a_rollout_keeps_each_old_target_only_until_the_pods_that_were_starting_are_scraped() {
    let mut monitor = monitor(100);
    monitor.set_named_sources([key("depth").source].into());
    let is_omitted = |window: &u64| {
        if *window < 20 {
            scrape(&mut monitor, "old", *window);
        } else if *window == 20 {
            write(&mut monitor, "old", "up", *window, SampleValue::Ended);
            write(&mut monitor, "old", "depth", *window, SampleValue::Ended);
        }
        // Each new pod fails for four windows, and the next one starts before it is ready.
        for added_in in (18..=*window).step_by(3) {
            let up = if *window < added_in + 4 { ZERO } else { ONE };
            write(&mut monitor, &format!("new-{added_in}"), "up", *window, up);
        }
        close(&mut monitor, *window);
        lacks_a_target(&monitor)
    };
    assert_eq!(Vec::from_iter((0..60).filter(is_omitted)), [20, 21]);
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
