//! Tests a monitor that continues after a downtime, and the series of senders that stop without saying so.

use std::sync::Arc;

use super::senders::{FIRST, WINDOW, close, count, growth, key, monitor, send, send_to, time};
use crate::{Monitor, PolicyReads, SampleValue, SenderId, Temporality, WindowResult};
use quorate_documents::{
    observation::{
        AttributeValue, SeriesSummary,
        combined::{CombinedValue, Freshness, IncreaseAge},
    },
    policy::Selector,
};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_types::{Millis, Quantity, WindowIndex};

fn process(number: u64) -> SenderId {
    SenderId::new(number, true)
}

fn selector(name: &str) -> Selector {
    Selector { source: Some(key(name).source), name: name.to_owned(), attributes: Default::default() }
}

/// Returns the reads of policies that count these failures and successes, and add up these metrics.
fn reads(counts: &[(&str, &str)], sums: &[&str]) -> Arc<PolicyReads> {
    let sums = Vec::from_iter(sums.iter().copied().map(selector));
    let counts = counts.iter().map(|(failures, successes)| (selector(failures), selector(successes)));
    Arc::new(PolicyReads { failure_counts: counts.collect(), sums: SeriesSelection::new(&sums) })
}

fn level(value: u64) -> SampleValue {
    SampleValue::Level(Quantity::from_u64(value))
}

/// Returns the increases of the counter `done`, each after its age in windows.
fn increases(closed: &WindowResult) -> Vec<(Option<u64>, Quantity)> {
    let aged = |(age, increase): (IncreaseAge, Quantity)| (age.windows(), increase);
    growth(closed).increases.into_iter().map(aged).collect()
}

fn dated(age: u64, increase: u64) -> (Option<u64>, Quantity) {
    (Some(age), Quantity::from_u64(increase))
}

/// Returns a monitor that has reported a total of 10, and has received 13 in a window that it has not reported.
fn stopped_monitor() -> Monitor {
    let mut monitor = monitor(100);
    send(&mut monitor, process(1), "done", (1, 5), count(Temporality::Cumulative, 10));
    close(&mut monitor, 0);
    send(&mut monitor, process(1), "done", (1, 15), count(Temporality::Cumulative, 13));
    monitor
}

#[test]
fn the_events_of_unreported_windows_count_once_in_the_first_report() {
    let mut monitor = stopped_monitor();
    monitor.resume(WINDOW, time(39));
    // A relay delivers what it has queued, and repeats what it has delivered.
    send(&mut monitor, process(1), "done", (1, 15), count(Temporality::Cumulative, 13));
    send(&mut monitor, process(1), "done", (1, 25), count(Temporality::Cumulative, 20));
    assert!(monitor.close(WindowIndex::new(FIRST + 3)).is_err(), "the relay has not retried yet");
    let first = close(&mut monitor, 4);
    assert_eq!(increases(&first), [dated(3, 7), dated(4, 3)]);
    assert_eq!(growth(&first).newest, Quantity::ZERO, "they are not one export's increase");
    assert!(first.unseen.anything, "the downtime is a loss");
    send(&mut monitor, process(1), "done", (1, 55), count(Temporality::Cumulative, 21));
    assert_eq!(increases(&close(&mut monitor, 5)), [dated(3, 1)]);
}

#[test]
fn a_second_restart_and_a_new_window_length_lose_no_event() {
    let mut monitor = stopped_monitor();
    monitor.resume(WINDOW, time(22));
    let longer = Millis::from_secs(20);
    monitor.resume(longer, time(24));
    send(&mut monitor, process(1), "done", (1, 35), count(Temporality::Cumulative, 15));
    let first = monitor.close(WindowIndex::from_time(time(24), longer)).expect("the window is open");
    assert_eq!(increases(&first), [dated(1, 5)]);
}

#[test]
fn after_a_change_of_the_window_only_an_export_in_a_later_one_makes_a_series_exact() {
    let mut monitor = monitor(100);
    let longer = Millis::from_secs(20);
    send(&mut monitor, process(1), "done", (1, 5), count(Temporality::Cumulative, 10));
    close(&mut monitor, 0);
    send(&mut monitor, process(1), "done", (1, 21), count(Temporality::Cumulative, 13));
    monitor.resume(longer, time(22));
    // A restart in the same window does not shorten the wait.
    monitor.resume(longer, time(23));
    send(&mut monitor, process(1), "done", (1, 25), count(Temporality::Cumulative, 13));
    let is_incomplete = |at: &u64| {
        if *at == 70 {
            send(&mut monitor, process(1), "done", (1, 70), count(Temporality::Cumulative, 13));
        }
        let closed = monitor.close(WindowIndex::from_time(time(*at), longer)).expect("the window is open");
        closed
            .summary
            .incomplete_series()
            .is_some_and(|list| list.everything || list.series.contains(&key("done")))
    };
    assert_eq!(Vec::from_iter([30, 50, 70, 90].into_iter().filter(is_incomplete)), [30, 50, 70]);
}

#[test]
fn an_outage_does_not_change_which_first_totals_continue_an_old_one() {
    // The old process's totals by time, and the first total of a new process with its certain part.
    let rows: [(&[_], _, _); 7] = [
        (&[(5, 18), (45, 34)], 35, 35),
        (&[(5, 18), (125, 34)], 35, 35),
        (&[(5, 130), (15, 140), (95, 220)], 225, 0),
        (&[(5, 130), (15, 140), (95, 220)], 260, 0),
        (&[(5, 130), (15, 140), (95, 220)], 280, 280),
        (&[(5, 980), (15, 990), (25, 1_000), (625, 1_600)], 1_610, 0),
        (&[(5, 980), (15, 990), (25, 1_000), (625, 1_600), (1_225, 2_200)], 2_210, 0),
    ];
    for (totals, first_total, certain) in rows {
        let mut monitor = monitor(100);
        let (last_at, _) = totals[totals.len() - 1];
        for (at, total) in totals {
            if *at == last_at {
                monitor.resume(WINDOW, time(last_at - 5));
            }
            send(&mut monitor, process(1), "done", (1, *at), count(Temporality::Cumulative, *total));
            close(&mut monitor, at / 10);
        }
        let period = (last_at + 6, last_at + 10);
        send(&mut monitor, process(2), "done", period, count(Temporality::Cumulative, first_total));
        let closed = close(&mut monitor, last_at / 10 + 1);
        let dated = increases(&closed).into_iter().filter(|(age, _)| age.is_some());
        let sum = dated.fold(Quantity::ZERO, |sum, (_, increase)| sum.plus(increase));
        assert_eq!(sum, Quantity::from_u64(certain), "{first_total} after {totals:?}");
    }
}

#[test]
fn a_series_is_exact_once_each_known_sender_has_exported_again() {
    // The windows in which `depth` is listed as incomplete.
    for (what, back_at, restart_at, expected) in [
        ("the slow sender returns", Some(55), 21, 2..6),
        ("it never returns", None, 21, 2..11),
        ("the downtime is longer than a lookback", Some(125), 121, 12..21),
    ] {
        let mut monitor = monitor(100);
        for sender in [1, 2] {
            send(&mut monitor, process(sender), "depth", (0, 5), level(1));
        }
        close(&mut monitor, 0);
        monitor.resume(WINDOW, time(restart_at));
        let is_incomplete = |window: &u64| {
            send(&mut monitor, process(1), "depth", (0, 10 * window + 5), level(1));
            if back_at.is_some_and(|at| at / 10 == *window) {
                send(&mut monitor, process(2), "depth", (0, 10 * window + 5), level(1));
            }
            let closed = close(&mut monitor, *window);
            closed
                .summary
                .incomplete_series()
                .is_some_and(|list| list.everything || list.series.contains(&key("depth")))
        };
        let listed = Vec::from_iter((restart_at / 10..30).filter(is_incomplete));
        assert_eq!(listed, Vec::from_iter(expected), "{what}");
    }
}

#[test]
fn a_gauge_that_stops_beside_others_stays_a_possible_part_of_their_sum() {
    // The windows in which the series that stopped in window 9 is reported as possible.
    for (what, other_sender, successor, summed, expected) in [
        ("its sender continues", process(1), false, "depth", 18..54),
        ("no policy adds it up", process(1), false, "other", 0..0),
        ("its sender has stopped", process(2), false, "depth", 0..0),
        ("a new series has replaced it", process(1), true, "depth", 0..0),
    ] {
        let mut monitor = monitor(100);
        monitor.set_policy_reads(reads(&[], &[summed]));
        let zone = |name: &str| {
            let mut series = key("depth");
            series.attributes.insert("zone".to_owned(), AttributeValue::Text(name.to_owned()));
            series
        };
        let is_possible = |window: &u64| {
            let at = 10 * window + 5;
            send_to(&mut monitor, other_sender, &zone("a"), (0, at), level(2));
            if *window < 10 || successor {
                let name = if *window < 10 { "b" } else { "c" };
                send_to(&mut monitor, process(1), &zone(name), (0, at), level(20));
            }
            matches!(
                close(&mut monitor, *window).summary.series.get(&zone("b")),
                Some(SeriesSummary::Combined(series)) if series.freshness == Freshness::LongUnreachable
                    && matches!(series.value, CombinedValue::Level(level) if level.last == Quantity::from_u64(20))
            )
        };
        assert_eq!(Vec::from_iter((0..110).filter(is_possible)), Vec::from_iter(expected), "{what}");
    }
}

#[test]
fn a_crashed_sender_affects_only_the_counts_of_failures_that_it_has_sent_for() {
    let mut monitor = monitor(100);
    monitor.set_policy_reads(reads(&[("failed", "done"), ("other_failed", "other_done")], &[]));
    let mut incomplete = Vec::new();
    let mut without_totals = Vec::new();
    for window in 0..40 {
        let total = || count(Temporality::Cumulative, 1);
        for name in ["done", "other_done"] {
            send(&mut monitor, process(1), name, (1, 10 * window + 5), total());
        }
        if window < 6 {
            send(&mut monitor, process(2), "failed", (1, 10 * window + 5), total());
        }
        let summary = close(&mut monitor, window).summary;
        if let Some(list) = summary.incomplete_series() {
            assert!(list.cut_off.is_empty() && !list.covers(&selector("other_done")));
            incomplete.extend(list.covers(&selector("done")).then_some(window));
        }
        let has_totals = |name| matches!(&summary.series[&key(name)], SeriesSummary::Combined(series) if series.totals.is_some());
        assert!(has_totals("other_done"));
        without_totals.extend((!has_totals("done")).then_some(window));
    }
    assert_eq!(incomplete, [7]);
    assert_eq!(without_totals, Vec::from_iter(7..=26));
}

#[test]
fn a_crash_during_another_loss_is_reported_for_its_whole_source() {
    let mut monitor = monitor(100);
    monitor.set_policy_reads(reads(&[("failed", "done")], &[]));
    let is_cut_off = |window: &u64| {
        let total = || count(Temporality::Cumulative, 1);
        send(&mut monitor, process(1), "done", (1, 10 * window + 5), total());
        if *window < 6 {
            send(&mut monitor, process(2), "failed", (1, 10 * window + 5), total());
        }
        if *window == 4 {
            send(&mut monitor, process(3), "done", (1, 5), total());
        }
        let summary = close(&mut monitor, *window).summary;
        summary.incomplete_series().is_some_and(|list| list.has_cut_off_sender(&selector("done")))
    };
    assert_eq!(Vec::from_iter((0..12).filter(is_cut_off)), [7]);
}
