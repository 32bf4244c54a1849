//! Tests how the monitor combines senders under rules 4. `tests/readings` checks the readings that follow.

use crate::{
    Amount, Batch, MetricKind, MetricSample, Monitor, MonitorParameters, PartitionLimits, PointContext,
    PointRole, SampleValue, SenderId, Temporality, UnixNanos, WindowResult,
};
use quorate_documents::{
    genesis::Parameters,
    observation::{
        Attributes, SeriesKey, SeriesSummary,
        combined::{CombinedGrowth, CombinedValue, Freshness, LevelDoubt},
        time_unit::TimeUnit,
    },
    rules::Rules,
};
use quorate_types::{Millis, Quantity, SourceId, UnixMillis, WindowIndex};

pub(super) const WINDOW: Millis = Millis::from_secs(10);
/// The first window after the monitor has run for a lookback.
pub(super) const FIRST: u64 = 100;

pub(super) fn key(name: &str) -> SeriesKey {
    let source = SourceId::new("engine").expect("a valid name");
    SeriesKey { source, name: name.to_owned(), attributes: Attributes::new(), resource: Attributes::new() }
}

pub(super) fn time(seconds: u64) -> UnixMillis {
    WindowIndex::new(FIRST).start(WINDOW).plus(Millis::from_secs(seconds))
}

pub(super) fn monitor(streams: usize) -> Monitor {
    let defaults = MonitorParameters::from_cluster_parameters(Rules::Four, &Parameters::for_window(WINDOW));
    let share = PartitionLimits { streams, ..PartitionLimits::DEFAULT };
    let mut monitor = Monitor::new(MonitorParameters { share, ..defaults }, time(0).minus(WINDOW.times(9)));
    monitor.close(WindowIndex::new(FIRST - 1)).expect("the window is open");
    monitor
}

/// Ingests one point whose period is given in seconds. A start of 0 is unknown.
pub(super) fn send(
    monitor: &mut Monitor,
    sender: SenderId,
    name: &str,
    period: (u64, u64),
    measure: SampleValue,
) {
    send_to(monitor, sender, &key(name), period, measure);
}

pub(super) fn send_to(
    monitor: &mut Monitor,
    sender: SenderId,
    series: &SeriesKey,
    (start, at): (u64, u64),
    measure: SampleValue,
) {
    let kind =
        if matches!(measure, SampleValue::Growth(..)) { MetricKind::RisingSum } else { MetricKind::Gauge };
    let start = if start == 0 { UnixNanos::ZERO } else { UnixNanos::from_millis(time(start)) };
    let mut batch = Batch::default();
    batch.set_context(PointContext::new(sender, PointRole::Exported));
    batch.push(series, MetricSample { kind, start, time: UnixNanos::from_millis(time(at)), measure });
    monitor.ingest(&batch, time(at));
}

pub(super) fn count(temporality: Temporality, value: u64) -> SampleValue {
    SampleValue::Growth(temporality, Amount::new(Quantity::from_u64(value), Quantity::ZERO))
}

pub(super) fn close(monitor: &mut Monitor, window: u64) -> WindowResult {
    monitor.close(WindowIndex::new(FIRST + window)).expect("the window is open")
}

pub(super) fn growth(closed: &WindowResult) -> CombinedGrowth {
    let Some(SeriesSummary::Combined(series)) = closed.summary.series.get(&key("done")) else {
        panic!("the counter is not reported: {closed:?}");
    };
    if let CombinedValue::Growth(growth) = &series.value {
        (**growth).clone()
    } else {
        CombinedGrowth::default()
    }
}

#[test]
fn the_rate_of_staggered_workers_is_the_same_in_every_window() {
    let mut monitor = monitor(100);
    for window in 0..30 {
        if window % 6 < 2 {
            let total = count(Temporality::Restarting, 60 * (window / 6));
            send(&mut monitor, SenderId::new(window % 6, true), "done", (0, 10 * window + 5), total);
        }
        let rate = growth(&close(&mut monitor, window)).increase_at_rate(WINDOW);
        assert!(window < 7 || rate == Quantity::from_u64(20), "window {window}: {rate}");
    }
}

#[test]
fn the_first_increase_of_a_replaced_worker_is_a_rate_and_not_a_burst() {
    let mut monitor = monitor(100);
    for window in 0..29 {
        let at = 10 * window + 5;
        if let Some(pod) = [(7, "old"), (13, "old"), (24, "new")].iter().find(|(due, _)| *due == window) {
            send(
                &mut monitor,
                SenderId::new(pod.1, true),
                "done",
                (at - 60, at),
                count(Temporality::Delta, 60),
            );
        }
        let closed = close(&mut monitor, window);
        if window >= 24 {
            assert_eq!(growth(&closed).increase_at_rate(WINDOW), Quantity::from_u64(10), "window {window}");
        }
    }
}

#[test]
fn a_delta_after_a_lost_export_is_a_rate_and_not_a_burst() {
    let mut monitor = monitor(100);
    for window in 0..=19 {
        if [7, 19].contains(&window) {
            let at = 10 * window + 5;
            send(&mut monitor, SenderId::new(0, true), "done", (at - 60, at), count(Temporality::Delta, 60));
        }
        let closed = close(&mut monitor, window);
        if window == 19 {
            assert_eq!(growth(&closed).increase_at_rate(WINDOW), Quantity::from_u64(10));
        }
    }
}

#[test]
fn only_a_short_period_is_averaged_with_the_outage_before_it() {
    for (name, last, rate) in [("a normal export", (425, 246), 20), ("a final export", (371, 366), 10)] {
        let mut monitor = monitor(100);
        for window in 0..=last.0 / 10 {
            let exports = [(65, 60), (125, 120), (365, 126), last];
            for (at, total) in exports.into_iter().filter(|(at, _)| at / 10 == window) {
                send(
                    &mut monitor,
                    SenderId::new(0, true),
                    "done",
                    (5, at),
                    count(Temporality::Cumulative, total),
                );
            }
            let closed = close(&mut monitor, window);
            if window == last.0 / 10 {
                assert_eq!(growth(&closed).increase_at_rate(WINDOW), Quantity::from_u64(rate), "{name}");
            }
        }
    }
}

/// Returns the events per window in the last window, if each process counts one a second. A process is its start,
/// followed by the times of its exports.
fn last_rate(processes: &[&[u64]]) -> Quantity {
    let mut monitor = monitor(100);
    let last = processes.iter().copied().flatten().max().expect("a process exports");
    let mut rate = Quantity::ZERO;
    for window in 0..=last / 10 {
        for (index, times) in processes.iter().enumerate() {
            for at in times[1..].iter().filter(|at| *at / 10 == window) {
                let total = count(Temporality::Cumulative, at - times[0]);
                send(&mut monitor, SenderId::new(index, true), "done", (times[0], *at), total);
            }
        }
        let closed = close(&mut monitor, window);
        if window == last / 10 {
            rate = growth(&closed).increase_at_rate(WINDOW);
        }
    }
    rate
}

#[test]
fn two_first_exports_in_one_window_cover_both_of_their_periods() {
    assert_eq!(last_rate(&[&[5, 15, 25, 35, 45], &[29, 40, 49]]), Quantity::from_u64(20));
}

#[test]
fn a_new_worker_takes_over_the_rate_of_one_that_has_ended() {
    let flushed: &[u64] = &[5, 65, 125, 185, 205];
    for (name, processes, rate) in [
        ("a rolling deploy", [flushed, &[195, 255]].as_slice(), 10),
        ("a long overlap", &[&[5, 65, 125, 185, 240], &[195, 255, 315]], 10),
        ("a task after a flush", &[flushed, &[212, 215]], 13),
        ("a deploy after an outage", &[&[5, 65, 185], &[195, 255]], 10),
        ("a killed worker", &[&[5, 65, 125, 185], &[195, 255]], 10),
        ("an added worker", &[&[5, 65, 125, 185, 245], &[195, 255]], 20),
        ("a second successor that has not exported", &[flushed, &[6, 66, 126, 186, 225], &[195, 255]], 20),
    ] {
        assert_eq!(last_rate(processes), Quantity::from_u64(rate), "{name}");
    }
}

#[test]
fn a_worker_that_was_ready_late_does_not_lower_the_rate_of_its_predecessor() {
    let mut monitor = monitor(100);
    let exports = [(5, 65, 60), (5, 125, 120), (5, 185, 180), (5, 205, 200), (150, 210, 5)];
    for window in 0..24 {
        for (start, at, total) in exports.into_iter().filter(|(_, at, _)| at / 10 == window) {
            let total = count(Temporality::Cumulative, total);
            send(&mut monitor, SenderId::new(start, true), "done", (start, at), total);
        }
        let closed = close(&mut monitor, window);
        if window >= 20 {
            assert_eq!(growth(&closed).increase_at_rate(WINDOW), Quantity::from_u64(10), "window {window}");
        }
    }
}

#[test]
fn tasks_that_export_once_reach_no_quota_and_leave_the_rate_exact() {
    let mut monitor = monitor(40);
    for window in 0..100 {
        for task in 0..3 {
            let at = 10 * window + 2 + task;
            send(
                &mut monitor,
                SenderId::new(at, true),
                "done",
                (at - 1, at),
                count(Temporality::Cumulative, 1),
            );
        }
        let closed = close(&mut monitor, window);
        let growth = growth(&closed);
        let three = Quantity::from_u64(3);
        assert_eq!(
            (growth.newest, growth.doubtful, growth.increase_at_rate(WINDOW)),
            (three, Quantity::ZERO, three)
        );
        assert!(!growth.lacks_rates && closed.summary.incomplete_series().is_none(), "window {window}");
    }
    assert!(monitor.sources_over_quota().is_empty());
}

#[test]
fn an_export_of_a_shared_identity_shows_a_stall_only_once_the_counter_is_overdue() {
    for (is_one_process, first_zero) in [(true, 1), (false, 4)] {
        let mut monitor = monitor(100);
        let sender = SenderId::new("engine", is_one_process);
        send(&mut monitor, sender, "done", (25, 45), count(Temporality::Delta, 7));
        close(&mut monitor, 4);
        send(&mut monitor, sender, "done", (45, 65), count(Temporality::Delta, 7));
        let is_zero = |window: &u64| {
            send(&mut monitor, sender, "up", (0, 65 + 10 * window), SampleValue::Level(Quantity::ONE));
            growth(&close(&mut monitor, 6 + window)).newest == Quantity::ZERO
        };
        assert_eq!((0..20).find(is_zero), Some(first_zero));
    }
}

#[test]
fn a_new_counter_starts_from_zero_only_after_an_export_of_the_same_process() {
    for (is_one_process, has_exported, certain) in [(true, true, 40), (true, false, 0), (false, true, 0)] {
        let mut monitor = monitor(100);
        let sender = SenderId::new("engine", is_one_process);
        if has_exported {
            send(&mut monitor, sender, "up", (0, 5), SampleValue::Level(Quantity::ONE));
        }
        close(&mut monitor, 0);
        send(&mut monitor, sender, "done", (0, 15), count(Temporality::Restarting, 40));
        let growth = growth(&close(&mut monitor, 1));
        assert_eq!(
            (growth.newest, growth.doubtful),
            (Quantity::from_u64(certain), Quantity::from_u64(40 - certain))
        );
    }
}

#[test]
fn short_windows_do_not_lower_the_first_value_that_counts() {
    let window = Millis::from_secs(1);
    let parameters = MonitorParameters::from_cluster_parameters(Rules::Four, &Parameters::for_window(window));
    let mut monitor = Monitor::new(parameters, time(0).minus(WINDOW.times(10)));
    let close_at = |monitor: &mut Monitor, second| {
        monitor.close(WindowIndex::from_time(time(second), window)).expect("the window is open")
    };
    let sender = SenderId::new("engine", true);
    close_at(&mut monitor, 0);
    send(&mut monitor, sender, "up", (0, 1), SampleValue::Level(Quantity::ONE));
    close_at(&mut monitor, 1);
    send(&mut monitor, sender, "done", (0, 2), count(Temporality::Restarting, 40));
    assert_eq!(growth(&close_at(&mut monitor, 2)).newest, Quantity::from_u64(40));
}

#[test]
fn a_target_whose_labels_changed_has_old_totals_in_new_series() {
    for (labels, certain) in [("before", 40), ("after", 0)] {
        let mut monitor = monitor(100);
        let sender = SenderId::new("pod", true);
        let scrape = |monitor: &mut Monitor, labels: &str, at| {
            let mut batch = Batch::default();
            batch.set_context(PointContext::new(
                sender,
                PointRole::Scraped { labels: SenderId::new(labels, false), server: SenderId::UNKNOWN },
            ));
            let up = MetricSample {
                kind: MetricKind::Gauge,
                start: UnixNanos::ZERO,
                time: UnixNanos::from_millis(time(at)),
                measure: SampleValue::Level(Quantity::ONE),
            };
            batch.push(&key("up"), up.clone());
            if at > 10 {
                batch.set_context(PointContext::new(sender, PointRole::Alone));
                batch.push(
                    &key("done"),
                    MetricSample {
                        kind: MetricKind::RisingSum,
                        measure: count(Temporality::Restarting, 40),
                        ..up
                    },
                );
            }
            monitor.ingest(&batch, time(at));
        };
        scrape(&mut monitor, "before", 5);
        close(&mut monitor, 0);
        scrape(&mut monitor, labels, 15);
        assert_eq!(growth(&close(&mut monitor, 1)).newest, Quantity::from_u64(certain));
    }
}

#[test]
fn a_late_point_affects_only_its_series_for_one_lookback_and_a_late_end_marker_nothing() {
    for (late, windows) in [(SampleValue::Level(Quantity::ONE), 8), (SampleValue::Ended, 0)] {
        let mut monitor = monitor(100);
        close(&mut monitor, 0);
        send(&mut monitor, SenderId::new("pod", true), "depth", (0, 5), late);
        let lists: Vec<_> = (1..20)
            .map(|window| close(&mut monitor, window))
            .inspect(|closed| assert!(closed.unseen.is_empty()))
            .filter_map(|closed| closed.summary.incomplete_series().cloned())
            .collect();
        assert_eq!(lists.len(), windows);
        assert!(lists.iter().all(|list| list.sources.is_empty() && list.series.iter().eq([&key("depth")])));
    }
}

#[test]
fn the_catalog_has_the_export_interval_of_one_sender_although_others_fill_its_gaps() {
    let mut monitor = monitor(100);
    for window in 0..13 {
        let level = SampleValue::Level(Quantity::ONE);
        send(&mut monitor, SenderId::new(window % 6, true), "depth", (0, 10 * window + 5), level);
        close(&mut monitor, window);
    }
    assert_eq!(monitor.catalog().export_interval(&key("depth")), Some(Millis::from_secs(60)));
}

#[test]
fn a_value_under_its_old_name_is_doubtful_once_series_are_renamed() {
    let mut monitor = monitor(100);
    for window in 0..2 {
        send(
            &mut monitor,
            SenderId::new(0, true),
            "depth",
            (0, 30 * window + 5),
            SampleValue::Level(Quantity::ONE),
        );
        close(&mut monitor, 3 * window);
    }
    let freshness = |monitor: &mut Monitor| {
        let summary = close(monitor, 4).summary;
        let SeriesSummary::Combined(series) = &summary.series[&key("depth")] else { panic!("{summary:?}") };
        series.freshness
    };
    assert_eq!(freshness(&mut monitor.clone()), Freshness::Carried);
    monitor.record_renamed_series(time(41));
    assert_eq!(freshness(&mut monitor), Freshness::Overdue);
}

#[test]
fn the_increase_of_a_task_lasts_only_while_the_next_task_is_due() {
    for (exports, lasts) in [(&[65][..], false), (&[5, 65], true)] {
        let mut monitor = monitor(100);
        for at in exports {
            send(
                &mut monitor,
                SenderId::new(at, true),
                "done",
                (at - 2, *at),
                count(Temporality::Cumulative, 1),
            );
            close(&mut monitor, at / 10);
        }
        close(&mut monitor, 10);
        assert_eq!(growth(&close(&mut monitor, 11)).newest == Quantity::ONE, lasts, "{exports:?}");
    }
}

#[test]
fn a_new_sender_makes_only_one_part_of_a_sum_doubtful() {
    let export = |monitor: &mut Monitor, sender: u64, at: u64, jobs: u64| {
        let mut batch = Batch::default();
        batch.set_context(PointContext::new(SenderId::new(sender, true), PointRole::Exported));
        let measure = SampleValue::Level(Quantity::from_u64(jobs));
        let sample = MetricSample {
            kind: MetricKind::Sum,
            start: UnixNanos::ZERO,
            time: UnixNanos::from_millis(time(at)),
            measure,
        };
        batch.push(&key("jobs"), sample);
        monitor.ingest(&batch, time(at));
        close(monitor, at / 10)
    };
    // A process that has just restarted often has no jobs yet.
    for first_value in [30, 0] {
        let mut monitor = monitor(100);
        for (sender, at) in [(0, 5), (1, 15), (2, 25), (0, 65), (1, 75), (2, 85)] {
            export(&mut monitor, sender, at, 30);
        }
        for closed in [export(&mut monitor, 3, 95, first_value), close(&mut monitor, 10)] {
            let SeriesSummary::Combined(series) = &closed.summary.series[&key("jobs")] else {
                panic!("{closed:?}")
            };
            let CombinedValue::Level(level) = series.value else { panic!("{series:?}") };
            assert_eq!(level.last, Quantity::from_u64(90 + first_value));
            assert_eq!(level.doubt, LevelDoubt::Sum { fall: Quantity::from_u64(30), rise: Quantity::ZERO });
        }
    }
}

#[test]
fn the_gap_before_the_final_export_of_a_task_is_no_interval() {
    let mut monitor = monitor(100);
    for at in [5, 25] {
        send(&mut monitor, SenderId::new(0, true), "depth", (0, at), SampleValue::Level(Quantity::ONE));
        close(&mut monitor, at / 10);
    }
    assert!(close(&mut monitor, 10).summary.series.contains_key(&key("depth")));
    assert_eq!(monitor.catalog().export_interval(&key("depth")), None);
}

#[test]
fn a_counter_is_reported_with_its_unit_of_time_unless_its_points_state_different_ones() {
    let mut monitor = monitor(10);
    let mut export = |window: u64, unit| {
        let mut batch = Batch::default();
        batch.set_time_unit(unit);
        let [start, at] = [1, 2].map(|seconds| UnixNanos::from_millis(time(10 * window + seconds)));
        let measure = count(Temporality::Delta, 500);
        batch.push(&key("done"), MetricSample { kind: MetricKind::RisingSum, start, time: at, measure });
        monitor.ingest(&batch, time(10 * window + 2));
        growth(&close(&mut monitor, window)).unit
    };
    let unit = Some(TimeUnit::Milliseconds);
    assert_eq!(
        [export(0, unit), export(1, None), export(2, unit)],
        [unit, Some(TimeUnit::Mixed), Some(TimeUnit::Mixed)]
    );
    let seconds = |window| (window % 2 == 1).then_some(TimeUnit::Seconds);
    assert_eq!((3..40).map(|window| export(window, seconds(window))).last(), Some(Some(TimeUnit::Seconds)));
}

#[test]
fn a_sender_is_cut_off_unless_it_stops_with_a_final_export() {
    for (what, last, cut_off_in) in [
        ("killed", None, vec![27]),
        ("stopped", Some((215, 4)), vec![]),
        ("stopped just after an export", Some((187, 4)), vec![]),
        ("restarted under one identity", Some((245, 1)), vec![24, 33]),
    ] {
        let mut monitor = monitor(100);
        let exports = Vec::from_iter([(5, 1), (65, 2), (125, 3), (185, 4)].into_iter().chain(last));
        let is_cut_off = |window: &u64| {
            for (at, total) in exports.iter().filter(|(at, _)| at / 10 == *window) {
                let total = count(Temporality::Restarting, *total);
                send(&mut monitor, SenderId::new(1, true), "done", (0, *at), total);
            }
            let closed = close(&mut monitor, *window);
            closed.summary.incomplete_series().is_some_and(|list| list.cut_off.contains(&key("done").source))
        };
        assert_eq!(Vec::from_iter((0..40).filter(is_cut_off)), cut_off_in, "{what}");
    }
}

#[test]
fn a_sender_that_is_killed_after_its_first_export_is_cut_off() {
    let mut monitor = monitor(100);
    let exports = [(1, 5), (1, 65), (1, 125), (1, 140), (2, 215)];
    let is_cut_off = |window: &u64| {
        for (sender, at) in exports.iter().filter(|(_, at)| at / 10 == *window) {
            send(
                &mut monitor,
                SenderId::new(sender, true),
                "done",
                (0, *at),
                count(Temporality::Cumulative, 1),
            );
        }
        close(&mut monitor, *window).summary.incomplete_series().is_some()
    };
    assert_eq!(Vec::from_iter((0..40).filter(is_cut_off)), [30]);
}

#[test]
fn an_old_counter_that_a_restarted_replica_receives_only_once_is_cut_off() {
    let mut monitor = monitor(100);
    send(&mut monitor, SenderId::new(1, true), "done", (0, 5), count(Temporality::Cumulative, 4));
    let is_cut_off = |window: &u64| close(&mut monitor, *window).summary.incomplete_series().is_some();
    assert_eq!(Vec::from_iter((0..20).filter(is_cut_off)), [9]);
}

#[test]
fn a_regular_export_after_a_lost_one_is_no_final_export() {
    let slow = vec![("new", 5), ("new", 125), ("new", 185)];
    let fast =
        [5, 25, 45, 85, 105].map(|at| ("done", at)).into_iter().chain([45, 85, 105].map(|at| ("new", at)));
    for (exports, killed_in) in
        [(slow, 18), (fast.collect(), 10), (vec![("new", 5), ("new", 65), ("new", 95)], 9)]
    {
        let mut monitor = monitor(100);
        let is_cut_off = |window: &u64| {
            for (name, at) in exports.iter().filter(|(_, at)| at / 10 == *window) {
                send(&mut monitor, SenderId::new(1, true), name, (1, *at), count(Temporality::Cumulative, 1));
            }
            close(&mut monitor, *window).summary.incomplete_series().is_some()
        };
        assert!((0..40).filter(is_cut_off).last() > Some(killed_in), "{exports:?}");
    }
}

#[test]
fn a_final_export_also_covers_a_counter_that_began_just_before_it() {
    let mut monitor = monitor(100);
    let exports = [("done", 5), ("done", 65), ("done", 125), ("new", 125), ("done", 175), ("new", 175)];
    for window in 0..40 {
        for (name, at) in exports.iter().filter(|(_, at)| at / 10 == window) {
            send(&mut monitor, SenderId::new(1, true), name, (1, *at), count(Temporality::Cumulative, 1));
        }
        assert_eq!(close(&mut monitor, window).summary.incomplete_series(), None, "window {window}");
    }
}

#[test]
fn a_restarted_replica_reports_the_same_totals_unless_the_sender_has_restarted_too() {
    let totals = |start| {
        let mut monitor = monitor(100);
        send(&mut monitor, SenderId::new(1, true), "done", (start, 5), count(Temporality::Cumulative, 4));
        let Some(SeriesSummary::Combined(series)) =
            close(&mut monitor, 0).summary.series.remove(&key("done"))
        else {
            panic!("the counter is reported");
        };
        series.totals
    };
    assert_eq!(totals(1).map(|totals| totals.events), Some(4));
    assert_eq!(totals(1), totals(1));
    assert_ne!(totals(1), totals(2));
    assert_eq!(totals(0), None, "there is no start time");
}

#[test]
fn the_first_value_of_a_target_that_joins_later_may_be_a_burst() {
    for (joins_in, possible_bursts) in [(3, 0), (15, 1)] {
        let mut monitor = monitor(100);
        for window in 0..=joins_in {
            let targets = ["old"].into_iter().chain((window == joins_in).then_some("new"));
            for target in targets {
                let total = count(Temporality::Restarting, 7);
                send(&mut monitor, SenderId::new(target, true), "done", (0, 10 * window + 5), total);
            }
            close(&mut monitor, window);
        }
        assert_eq!(monitor.catalog().large_first_values().count(), possible_bursts);
    }
}

fn freshness(closed: &WindowResult, name: &str) -> Option<Freshness> {
    let SeriesSummary::Combined(series) = closed.summary.series.get(&key(name))? else { return None };
    Some(series.freshness)
}

#[test]
fn a_gauge_that_is_slower_than_the_lookback_has_not_ended_between_its_samples() {
    let mut monitor = monitor(100);
    let is_missing = |window: &u64| {
        if [0, 12, 24].contains(window) {
            send(
                &mut monitor,
                SenderId::UNKNOWN,
                "depth",
                (0, 10 * window + 5),
                SampleValue::Level(Quantity::ONE),
            );
        }
        freshness(&close(&mut monitor, *window), "depth").is_none()
    };
    assert_eq!(Vec::from_iter((0..44).filter(is_missing)), [9, 10, 11, 42, 43]);
}

#[test]
fn a_large_step_back_after_a_dip_is_only_possible() {
    let much_later = [[47_500; 365].as_slice(), &[50_010]].concat();
    for (name, totals, certain, possible) in [
        ("events after a trim", [47_500, 47_500, 47_510, 47_520].as_slice(), 20, 0),
        ("a return", &[47_500, 47_500, 50_003], 3, 2_500),
        ("a return in two steps", &[47_500, 47_500, 49_000, 50_003], 3, 1_000),
        ("a second dip", &[47_500, 47_500, 45_000, 45_000, 47_500], 0, 2_500),
        ("a deep dip", &[40_000, 50_003], 3, 10_000),
        ("a burst after the return", &[40_000, 50_000, 60_000], 10_000, 0),
        ("a burst after an hour", &much_later, 2_510, 0),
    ] {
        for temporality in [Temporality::Restarting, Temporality::Cumulative] {
            let expected = [certain, possible].map(Quantity::from_u64);
            assert_eq!(events_after_50_000(temporality, totals), expected, "{name}, {temporality:?}");
        }
    }
}

#[test]
fn after_a_fall_to_zero_without_a_restart_only_a_return_in_one_step_is_doubtful() {
    for (totals, expected) in [([20_000, 0, 50_003], [3, 50_000]), ([0, 10_000, 20_000], [20_000, 0])] {
        assert_eq!(events_after_50_000(Temporality::Cumulative, &totals), expected.map(Quantity::from_u64));
    }
}

/// Returns the certain events in all of these totals, and the possible ones in the last.
fn events_after_50_000(temporality: Temporality, totals: &[u64]) -> [Quantity; 2] {
    let mut monitor = monitor(100);
    let start = u64::from(temporality == Temporality::Cumulative);
    let mut export = |window: u64, total: u64| {
        send(&mut monitor, SenderId::UNKNOWN, "done", (start, 10 * window + 5), count(temporality, total));
        growth(&close(&mut monitor, window))
    };
    export(0, 50_000);
    let reports = (1..).zip(totals).map(|(window, total)| export(window, *total));
    reports.fold([Quantity::ZERO; 2], |[certain, _], growth| [certain.plus(growth.newest), growth.doubtful])
}

#[test]
fn a_failed_scrape_is_no_exit_whatever_identity_its_series_have() {
    for (instance, ended_at, expected) in [
        ("target", 12, Some(Freshness::Unreachable)),
        ("honoured", 12, Some(Freshness::Unreachable)),
        ("honoured", 13, None),
    ] {
        let mut monitor = monitor(100);
        monitor.set_named_sources([key("depth").source].into());
        let scraped =
            |region| PointRole::Scraped { labels: SenderId::new(region, false), server: SenderId::UNKNOWN };
        for (sender, role, name, at, measure) in [
            (instance, PointRole::Alone, "depth", 2, SampleValue::Level(Quantity::ONE)),
            (instance, PointRole::Alone, "depth", ended_at, SampleValue::Ended),
            ("target", scraped("east"), "up", 12, SampleValue::Level(Quantity::ZERO)),
            ("target", scraped("west"), "up", 17, SampleValue::Level(Quantity::ONE)),
        ] {
            let mut batch = Batch::default();
            batch.set_context(PointContext::new(SenderId::new(sender, true), role));
            let sample = MetricSample {
                kind: MetricKind::Gauge,
                start: UnixNanos::ZERO,
                time: UnixNanos::from_millis(time(at)),
                measure,
            };
            let source =
                SourceId::new(if sender == instance { "engine" } else { "gateway" }).expect("a valid name");
            batch.push(&SeriesKey { source, ..key(name) }, sample);
            monitor.ingest(&batch, time(at));
        }
        close(&mut monitor, 0);
        assert_eq!(freshness(&close(&mut monitor, 1), "depth"), expected, "{instance}, {ended_at}");
    }
}

#[test]
fn a_scrape_that_timed_out_counts_in_the_oldest_open_window() {
    for (at, value, is_reported) in [(19, 0, true), (19, 1, false), (9, 0, false)] {
        let mut monitor = monitor(100);
        close(&mut monitor, 0);
        close(&mut monitor, 1);
        send(&mut monitor, SenderId::UNKNOWN, "up", (0, at), SampleValue::Level(Quantity::from_u64(value)));
        assert_eq!(
            close(&mut monitor, 2).summary.series.contains_key(&key("up")),
            is_reported,
            "{at}, {value}"
        );
    }
}

#[test]
fn a_report_with_exactly_the_allowed_series_is_complete_after_a_start() {
    let defaults = MonitorParameters::from_cluster_parameters(Rules::Four, &Parameters::for_window(WINDOW));
    let mut monitor = Monitor::new(MonitorParameters { series_limit: 1, ..defaults }, time(0));
    for window in 0..20 {
        let total = count(Temporality::Cumulative, window);
        send(&mut monitor, SenderId::new(0, true), "done", (1, 10 * window + 5), total);
        let closed = close(&mut monitor, window);
        assert!(closed.summary.series.contains_key(&key("done")), "{window}");
        assert_eq!(closed.summary.incomplete_series().is_some(), window < 8, "{window}");
    }
}
