//! Tests for the reading of an indicator in each window under rules 3 (rules FOLD-R1 to FOLD-R5).

use super::*;

// R: readings

/// Feeds one entry of `samples` into each window, starting at window 100, and returns the heartbeat metric's
/// reading in each window. A `None` entry is a window without samples.
fn heartbeat_readings(samples: &[Option<i64>]) -> Vec<IndicatorReading> {
    let mut replicas = FoldHarness::under_rules_3(1);
    let windows = samples.iter().enumerate().map(|(offset, sample)| {
        let seen =
            sample.map_or_else(WindowSummary::default, |value| window_summary(&[("heartbeat", value)]));
        replicas.close_window_with_all_reports(100 + offset as u64, &seen).readings[1]
    });
    windows.collect()
}

/// Formats a reading compactly. A new value is printed as it is. A value that is reused from an earlier
/// window is `h` followed by its age. A reading without samples is `n` followed by the learned export
/// interval.
fn format_reading(offset: usize, reading: &IndicatorReading) -> String {
    let close = unix_secs((100 + offset as u64 + 1) * 10);
    match reading {
        IndicatorReading::Fresh(value) => value.median.to_string(),
        IndicatorReading::Held { since, .. } => format!("h{}", close.since(*since).as_millis() / 1000),
        IndicatorReading::NoSamples { since: None, .. } => "never".to_owned(),
        IndicatorReading::NoSamples { since: Some(_), learned_interval_ms } => {
            format!("n{}", learned_interval_ms / 1000)
        }
        IndicatorReading::Unknown => "unknown".to_owned(),
    }
}

/// Checks rules FOLD-R2 and FOLD-R3.
#[test]
fn values_are_carried_forward_for_one_and_a_half_export_intervals() {
    let every = |windows: usize, count: usize| {
        (0..count * windows).map(|offset| (offset % windows == 0).then_some(1)).collect::<Vec<_>>()
    };
    let silent = |count: usize| vec![None; count];
    let cases = [
        ("no samples at all", silent(2), "never never"),
        ("one sample gives no interval", [every(1, 1), silent(2)].concat(), "1 n0 n0"),
        ("10 s", [every(1, 3), silent(3)].concat(), "1 1 1 h10 n10 n10"),
        ("20 s", [every(2, 3), silent(3)].concat(), "1 n0 1 h10 1 h10 h20 h30 n20"),
        (
            "60 s holds for 90 s",
            [every(6, 2), every(6, 1), silent(5)].concat(),
            "1 n0 n0 n0 n0 n0 1 h10 h20 h30 h40 h50 1 h10 h20 h30 h40 h50 h60 h70 h80 h90 n60",
        ),
        (
            "80 s holds for 90 s too",
            [every(8, 1), every(8, 1), every(1, 1), silent(10)].concat(),
            "1 n0 n0 n0 n0 n0 n0 n0 1 h10 h20 h30 h40 h50 h60 h70 1 h10 h20 h30 h40 h50 h60 h70 h80 h90 n80",
        ),
        (
            "the only interval is an outage",
            [every(1, 1), silent(10), every(1, 1), silent(1)].concat(),
            "1 n0 n0 n0 n0 n0 n0 n0 n0 n0 n0 1 n0",
        ),
        (
            "an interval longer than the maximum hold is an outage",
            [every(1, 2), silent(10), every(1, 1), silent(2)].concat(),
            "1 1 h10 n10 n10 n10 n10 n10 n10 n10 n10 n10 1 h10 n10",
        ),
        (
            "one late export does not move the median",
            [every(1, 3), silent(1), every(1, 2), silent(2)].concat(),
            "1 1 1 h10 1 1 h10 n10",
        ),
    ];
    for (name, samples, expected) in cases {
        let readings = heartbeat_readings(&samples);
        let words: Vec<String> =
            readings.iter().enumerate().map(|(offset, reading)| format_reading(offset, reading)).collect();
        assert_eq!(words.join(" "), expected, "{name}");
    }
}

/// Checks rule FOLD-R3.
#[test]
fn the_export_interval_is_learned_from_only_the_newest_eight_sample_gaps() {
    let slow: Vec<Option<i64>> = (0..48).map(|offset| (offset % 6 == 0).then_some(1)).collect();
    let fast = vec![Some(1); 8];
    let readings = heartbeat_readings(&[slow, fast, vec![None; 2]].concat());
    assert!(matches!(readings[56], IndicatorReading::Held { .. }));
    assert!(matches!(readings[57], IndicatorReading::NoSamples { learned_interval_ms: 10_000, .. }));
}

/// Checks rule FOLD-R4.
#[test]
fn windows_without_a_quorum_of_reports_do_not_affect_the_learned_export_interval() {
    let beat = window_summary(&[("heartbeat", 1)]);
    // n = 5, so the quorum is 4. Three reports are enough for a value, although the window is unconfirmed.
    let mut replicas = FoldHarness::under_rules_3(5);
    replicas.close_window_with_all_reports(100, &beat);
    for replica in 0..3 {
        replicas.submit_report(replica, 101, 1022, &beat);
    }
    let unconfirmed = replicas.submit_all_clocks(1050);
    let window =
        unconfirmed.iter().find_map(AppliedChanges::newest_closed_window).expect("the deadline closes it");
    assert_eq!(window.finality, Finality::Unconfirmed);
    assert!(
        matches!(window.readings[1], IndicatorReading::Fresh(_)),
        "an unconfirmed window still has a reading"
    );
    replicas.close_window_with_all_reports(105, &beat);
    let after = replicas.close_window_with_all_reports(106, &window_summary(&[]));
    let since = Some(unix_secs(1060));
    assert_eq!(after.readings[1], IndicatorReading::NoSamples { since, learned_interval_ms: 0 });

    let mut replicas = FoldHarness::under_rules_3(1);
    replicas.close_window_with_all_reports(100, &beat);
    replicas.close_window_with_all_reports(104, &beat);
    let after = replicas.close_window_with_all_reports(105, &window_summary(&[]));
    let since = Some(unix_secs(1050));
    assert_eq!(
        after.readings[1],
        IndicatorReading::NoSamples { since, learned_interval_ms: 0 },
        "after a gap"
    );
}

/// Checks rule FOLD-R5.
#[test]
fn windows_without_reports_do_not_count_as_time_without_samples() {
    let (beat, none) = (window_summary(&[("heartbeat", 1)]), window_summary(&[]));
    let since = |replicas: &mut FoldHarness, window| {
        let IndicatorReading::NoSamples { since, learned_interval_ms: 60_000 } =
            replicas.close_window_with_all_reports(window, &none).readings[1]
        else {
            panic!("expected no samples and a learned interval of 60 s")
        };
        since
    };
    let begun = || {
        let mut replicas = FoldHarness::under_rules_3(4);
        for window in 100..113 {
            replicas.close_window_with_all_reports(window, if window % 6 == 4 { &beat } else { &none });
        }
        replicas
    };
    let mut watched = begun();
    for window in 113..132 {
        watched.close_window_with_all_reports(window, &none);
    }
    assert_eq!(since(&mut watched, 132), Some(unix_secs(1130)));
    let mut away = begun();
    assert_eq!(since(&mut away, 132), Some(unix_secs(1320)), "no replica reported windows 113 to 131");
    assert_eq!(since(&mut away, 133), Some(unix_secs(1320)));
}

/// Checks rule FOLD-R1.
#[test]
fn too_few_reports_give_unknown_readings() {
    let mut replicas = FoldHarness::under_rules_3(4);
    replicas.submit_report(0, 100, 1012, &window_summary(&[("queue", 1)]));
    replicas.submit_report(1, 100, 1012, &window_summary(&[("queue", 1)]));
    let applied = replicas.submit_all_clocks(1050);
    let window =
        applied.iter().find_map(AppliedChanges::newest_closed_window).expect("the deadline closes it");
    assert_eq!(window.readings, [IndicatorReading::Unknown, IndicatorReading::Unknown]);
    assert!(window.series.is_empty());
}
