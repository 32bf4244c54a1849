//! Tests for which reports a window accepts and when it becomes final (rules FOLD-W1 to FOLD-W12).

use super::*;
use quorate_documents::observation::{MissedSources, UnconfirmedSources};

// W: windows

/// Checks rule FOLD-W1.
#[test]
fn the_first_window_contains_the_first_agreed_time() {
    let mut replicas = FoldHarness::new(4);
    let seen = window_summary(&[("queue", 1)]);
    for replica in 0..4 {
        let refused = first_report_refusal(&replicas.submit_report(replica, 99, 1002, &seen));
        assert_eq!(refused, Some(ReportRefusal::OutsideOpenWindows), "window 99 is before the first");
    }
    assert_eq!(replicas.state.now(), Some(unix_secs(1002)), "refused reports still advance agreed time");
    assert_eq!(replicas.close_window_with_all_reports(100, &seen).cycle, CycleNumber::new(1));
}

/// Checks rule FOLD-W2.
#[test]
fn closed_and_overdue_windows_refuse_reports() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let seen = window_summary(&[]);
    replicas.close_window_with_all_reports(100, &seen);
    assert_eq!(
        first_report_refusal(&replicas.submit_report(0, 100, 1013, &seen)),
        Some(ReportRefusal::OutsideOpenWindows)
    );
    replicas.submit_all_clocks(1049);
    assert_eq!(first_report_refusal(&replicas.submit_report(0, 101, 1049, &seen)), None);
    replicas.submit_all_clocks(1060);
    assert_eq!(
        first_report_refusal(&replicas.submit_report(0, 102, 1060, &seen)),
        Some(ReportRefusal::OutsideOpenWindows)
    );
    assert_eq!(first_report_refusal(&replicas.submit_report(0, 103, 1060, &seen)), None);
}

/// Checks rule FOLD-W3.
#[test]
fn a_report_signed_before_its_window_ends_is_refused() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let seen = window_summary(&[]);
    assert_eq!(
        first_report_refusal(&replicas.submit_report(0, 100, 1009, &seen)),
        Some(ReportRefusal::OutsideOpenWindows)
    );
    assert_eq!(first_report_refusal(&replicas.submit_report(0, 100, 1010, &seen)), None);
}

/// Checks rule FOLD-W4.
#[test]
fn only_a_replicas_first_report_for_a_window_counts() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.submit_report(0, 100, 1012, &window_summary(&[("queue", 1)]));
    let second = replicas.submit_report(0, 100, 1012, &window_summary(&[("queue", 2)]));
    assert_eq!(first_report_refusal(&second), Some(ReportRefusal::Duplicate));
    for replica in 1..3 {
        replicas.submit_report(replica, 100, 1012, &window_summary(&[("queue", 1)]));
    }
    let last = replicas.submit_report(3, 100, 1012, &window_summary(&[("queue", 9)]));
    let readings = &last.newest_closed_window().expect("all have reported").readings;
    let one = Quantity::from_i64(1);
    assert!(
        matches!(readings[0], IndicatorReading::Fresh(value) if value.median == one && value.high == one)
    );
}

/// Checks rule FOLD-W5.
#[test]
fn each_replicas_reports_are_kept_for_the_newest_eight_open_windows() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let seen = window_summary(&[]);
    for window in 101..109 {
        assert_eq!(first_report_refusal(&replicas.submit_report(0, window, (window + 1) * 10, &seen)), None);
    }
    let older = replicas.submit_report(0, 100, 1090, &seen);
    assert_eq!(first_report_refusal(&older), Some(ReportRefusal::OutsideOpenWindows), "older than all eight");
    assert_eq!(
        first_report_refusal(&replicas.submit_report(0, 109, 1100, &seen)),
        None,
        "a newer report evicts the oldest"
    );
    let again = replicas.submit_report(0, 101, 1100, &seen);
    assert_eq!(
        first_report_refusal(&again),
        Some(ReportRefusal::OutsideOpenWindows),
        "the evicted report cannot be resubmitted"
    );
    assert_eq!(
        first_report_refusal(&replicas.submit_report(1, 101, 1100, &seen)),
        None,
        "the limit of eight applies per replica"
    );
}

/// Checks rule FOLD-W6.
#[test]
fn a_window_closes_with_all_reports_with_a_quorum_after_a_wait_or_at_its_deadline() {
    let seen = window_summary(&[("queue", 1)]);
    let confirmed = vec![(100, 1, Finality::Confirmed)];
    let mut all = FoldHarness::with_agreed_time(4);
    for replica in 0..3 {
        assert_eq!(closed_windows(&all.submit_report(replica, 100, 1012, &seen)), []);
    }
    assert_eq!(
        closed_windows(&all.submit_report(3, 100, 1012, &seen)),
        confirmed,
        "(a) all, before the settled point"
    );

    let mut quorum = FoldHarness::with_agreed_time(4);
    for replica in 0..3 {
        quorum.submit_report(replica, 100, 1012, &seen);
    }
    quorum.submit_clock(0, 1015);
    assert_eq!(closed_windows(&quorum.submit_clock(1, 1014)), [], "agreed time is 1014, one second before");
    assert_eq!(
        closed_windows(&quorum.submit_clock(1, 1015)),
        confirmed,
        "(b) a quorum, and close + grace + settle"
    );

    let mut deadline = FoldHarness::with_agreed_time(4);
    deadline.submit_report(0, 100, 1012, &seen);
    deadline.submit_report(1, 100, 1012, &seen);
    deadline.submit_all_clocks(1039);
    deadline.submit_clock(0, 1040);
    assert_eq!(
        closed_windows(&deadline.submit_clock(1, 1040)),
        [(100, 1, Finality::Unconfirmed)],
        "(c) the deadline"
    );
}

/// Checks rule FOLD-W7.
#[test]
fn closing_a_window_first_closes_all_older_windows() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let seen = window_summary(&[]);
    replicas.submit_report(0, 100, 1012, &seen);
    for replica in 0..3 {
        replicas.submit_report(replica, 101, 1022, &seen);
    }
    let mut quick = replicas.clone();
    let late = quick.submit_report(3, 101, 1022, &seen);
    assert_eq!(closed_windows(&late), [(100, 1, Finality::Unconfirmed), (101, 2, Finality::Confirmed)]);
    assert_eq!(late.newest_closed_window().map(|closed| closed.window), Some(WindowIndex::new(101)));
}

/// Checks rule FOLD-W8.
#[test]
fn consecutive_windows_without_reports_close_as_one_gap() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let seen = window_summary(&[]);
    replicas.close_window_with_all_reports(100, &seen);
    let outage = replicas.submit_all_clocks(5000);
    assert!(outage.iter().all(|applied| window_gaps(applied).is_empty()), "a gap waits for the next report");
    for replica in 0..3 {
        replicas.submit_report(replica, 500, 5012, &seen);
    }
    let last = replicas.submit_report(3, 500, 5012, &seen);
    assert_eq!(window_gaps(&last), [(101, 499, 2)]);
    assert_eq!(
        closed_windows(&last),
        [(500, 3, Finality::Confirmed)],
        "FOLD-W9: the gap consumed a cycle number"
    );
    assert!(matches!(last.changes[0], FoldChange::Gap { .. }), "the gap comes before the window");
    for replica in 0..3 {
        replicas.submit_report(replica, 502, 5032, &seen);
    }
    assert_eq!(
        window_gaps(&replicas.submit_report(3, 502, 5032, &seen)),
        [(501, 501, 4)],
        "a single window can be a gap"
    );
}

/// Checks rule FOLD-W9.
#[test]
fn a_report_that_missed_samples_helps_close_its_window_but_its_values_are_not_merged() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    for replica in 0..3 {
        replicas.submit_report(replica, 100, 1012, &window_summary(&[("queue", 7)]));
    }
    let missed = window_summary(&[("queue", 1)]);
    let partial = ReportHeader { missed: MissedSamples::Anything, ..report_header(3, 100, 1012, &missed) };
    let last = replicas.apply(replicas.signed_report(partial, &missed));
    let window = last.newest_closed_window().expect("all have reported");
    assert_eq!(window.reporters.iter().filter(|(_, missed)| *missed == MissedSamples::Anything).count(), 1);
    let seven = Quantity::from_i64(7);
    assert!(
        matches!(window.readings[0], IndicatorReading::Fresh(value) if value.low == seven && value.high == seven)
    );
}

/// Checks rule FOLD-W10.
#[test]
fn a_replica_submits_its_clock_when_a_window_only_waits_for_agreed_time() {
    let seen = window_summary(&[]);
    let mut replicas = FoldHarness::with_agreed_time(4);
    let wants = |replicas: &FoldHarness, seconds| {
        replicas.state.should_submit_clock_reading(replica_index(0), unix_secs(0), unix_secs(seconds))
    };
    replicas.submit_report(0, 100, 1012, &seen);
    replicas.submit_report(1, 100, 1012, &seen);
    assert!(!wants(&replicas, 1015), "no quorum yet");
    replicas.submit_report(2, 100, 1012, &seen);
    assert!(!wants(&replicas, 1014), "the window has not settled by the replica's clock");
    assert!(wants(&replicas, 1015));
    assert!(
        !replicas.state.should_submit_clock_reading(replica_index(0), unix_secs(1015), unix_secs(1016)),
        "a tick is already in flight"
    );
    replicas.submit_clock(0, 1015);
    assert!(!wants(&replicas, 1016), "the replica's tick is already logged");
    assert!(replicas.state.should_submit_clock_reading(replica_index(1), unix_secs(0), unix_secs(1016)));
    assert_eq!(closed_windows(&replicas.submit_clock(1, 1016)), [(100, 1, Finality::Confirmed)]);
    assert!(
        !replicas.state.should_submit_clock_reading(replica_index(2), unix_secs(0), unix_secs(1016)),
        "the window is closed"
    );
}

/// Returns a committee of four in which all replicas have reported window 100.
fn after_window_100(rules: Rules) -> FoldHarness {
    let mut replicas = FoldHarness::with_genesis(4, Genesis { rules, ..genesis() });
    replicas.submit_all_clocks(START_SECS);
    replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 1)]));
    replicas
}

/// Submits the reports of r0 to r2 and returns whether they closed the window. Then submits the ticks that
/// close it otherwise.
fn closes_without_waiting_for_r3(replicas: &mut FoldHarness, window: u64) -> bool {
    let (seen, end) = (window_summary(&[("queue", 1)]), (window + 1) * 10);
    let reports: Vec<_> =
        (0..3).map(|replica| replicas.submit_report(replica, window, end + 2, &seen)).collect();
    assert_eq!(closed_windows(&reports[1]), [], "a window always waits for a quorum");
    for replica in 0..3 {
        replicas.submit_clock(replica, end + 5);
    }
    !closed_windows(&reports[2]).is_empty()
}

/// Checks rules FOLD-W6 and FOLD-W11.
#[test]
fn under_rules_3_a_window_does_not_wait_for_a_down_replica_until_it_returns() {
    for (rules, expected) in [(Rules::Two, vec![]), (Rules::Three, vec![106, 107])] {
        let mut replicas = after_window_100(rules);
        let early = (101..=107).filter(|window| closes_without_waiting_for_r3(&mut replicas, *window));
        assert_eq!(early.collect::<Vec<_>>(), expected, "{rules}");
        replicas.submit_report(3, 107, 1086, &window_summary(&[("queue", 1)]));
        assert!(!closes_without_waiting_for_r3(&mut replicas, 108), "{rules}: r3 is back");
    }
}

/// Checks rule FOLD-W11.
#[test]
fn a_replica_whose_reports_are_always_late_is_not_down() {
    let mut replicas = after_window_100(Rules::Three);
    for window in 101..120 {
        assert!(!closes_without_waiting_for_r3(&mut replicas, window), "window {window}");
        // This report was signed on time, and is logged three windows later.
        let late = window - 3;
        replicas.submit_report(3, late, (late + 1) * 10 + 2, &window_summary(&[("queue", 1)]));
    }
}

/// Checks rule FOLD-W11.
#[test]
fn the_first_window_after_an_outage_of_the_whole_cluster_waits_for_every_replica() {
    let mut replicas = after_window_100(Rules::Three);
    assert!(!closes_without_waiting_for_r3(&mut replicas, 200));
    assert!(closes_without_waiting_for_r3(&mut replicas, 201), "r3 did not return with the others");
}

/// Submits the reports of all replicas except the last. Those in `restarted` have just started, and lack every
/// series. Then submits the ticks that settle the window. Returns the windows that close.
fn settle_without_last(replicas: &mut FoldHarness, window: u64, restarted: &[usize]) -> Vec<u64> {
    let last = replicas.state.committee().size().replicas() - 1;
    let end = (window + 1) * 10;
    let mut applied = Vec::new();
    for replica in 0..last {
        applied.push(if restarted.contains(&replica) {
            let mut seen = window_summary(&[]);
            let list = IncompleteSeries { everything: true, ..IncompleteSeries::default() };
            seen.series.insert(IncompleteSeries::key(), SeriesSummary::Incomplete(Box::new(list)));
            let missed = MissedSources { unheard: UnconfirmedSources::Anybody, ..MissedSources::default() };
            let header = ReportHeader {
                missed: MissedSamples::Of(missed),
                ..report_header(replica, window, end + 2, &seen)
            };
            replicas.apply(replicas.signed_report(header, &seen))
        } else {
            replicas.submit_report(replica, window, end + 2, &window_summary(&[("queue", 1)]))
        });
    }
    applied.extend((0..last).map(|replica| replicas.submit_clock(replica, end + 5)));
    applied.iter().flat_map(closed_windows).map(|(window, ..)| window).collect()
}

/// Checks rule FOLD-W12.
#[test]
fn under_rules_4_a_restart_and_a_slow_report_do_not_leave_a_window_without_values() {
    let mut replicas = after_window_100(Rules::Four);
    assert_eq!(settle_without_last(&mut replicas, 101, &[2]), [0; 0]);
    assert_eq!(settle_without_last(&mut replicas, 102, &[]), [0; 0], "a newer window waits too");
    let slow = replicas.submit_report(3, 101, 1022, &window_summary(&[("queue", 1)]));
    let series: Vec<_> =
        slow.closed_windows().map(|closed| (closed.window.index(), closed.series.len())).collect();
    assert_eq!(series, [(101, 1), (102, 1)]);
}

/// Checks rule FOLD-W12.
#[test]
fn only_under_rules_4_a_window_that_one_replica_skipped_waits_for_a_slow_one() {
    for (rules, closed) in [(Rules::Three, vec![101, 102]), (Rules::Four, vec![])] {
        let mut replicas = after_window_100(rules);
        for replica in 0..2 {
            replicas.submit_report(replica, 101, 1022, &window_summary(&[("queue", 1)]));
        }
        assert_eq!(settle_without_last(&mut replicas, 102, &[]), closed, "{rules:?}");
    }
}

/// Checks rule FOLD-W12.
#[test]
fn a_window_stops_waiting_for_a_replica_that_reports_a_newer_one() {
    let mut replicas = after_window_100(Rules::Four);
    assert_eq!(settle_without_last(&mut replicas, 101, &[2]), [0; 0]);
    let newer = replicas.submit_report(3, 102, 1032, &window_summary(&[("queue", 1)]));
    assert_eq!(closed_windows(&newer), [(101, 2, Finality::Confirmed)]);
}

/// Checks rule FOLD-W12.
#[test]
fn a_window_waits_only_if_the_pending_reports_are_needed_and_enough() {
    // Both committees need three reports for a value, but five replicas have a quorum of four.
    for (n, restarted, waits) in
        [(4, 0, false), (4, 1, true), (4, 2, false), (5, 1, false), (5, 2, true), (5, 3, false)]
    {
        let mut replicas = FoldHarness::with_genesis(n, Genesis { rules: Rules::Four, ..genesis() });
        replicas.submit_all_clocks(START_SECS);
        let closed = settle_without_last(&mut replicas, 100, &Vec::from_iter(0..restarted));
        assert_eq!(closed.is_empty(), waits, "{restarted} of {n} replicas have restarted");
    }
}

/// Checks rule FOLD-W12.
#[test]
fn a_window_does_not_wait_for_a_replica_that_has_never_started() {
    let mut replicas = FoldHarness::with_genesis(4, Genesis { rules: Rules::Four, ..genesis() });
    for replica in 0..3 {
        replicas.submit_clock(replica, START_SECS);
    }
    assert_eq!(settle_without_last(&mut replicas, 100, &[2]), [100]);
}

/// Checks rule FOLD-W12.
#[test]
fn a_dead_replica_delays_windows_by_at_most_three_window_lengths_until_it_is_down() {
    // Reports would be evicted before the longer deadline.
    for (deadline, delay, down_at) in [(20, 2, 106), (120, 3, 117)] {
        let mut genesis = Genesis { rules: Rules::Four, ..genesis() };
        genesis.parameters.deadline = Millis::from_secs(deadline);
        let mut replicas = FoldHarness::with_genesis(4, genesis);
        replicas.submit_all_clocks(START_SECS);
        replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 1)]));
        for window in 101..120 {
            let oldest = if window <= down_at { window - delay } else { window };
            let newest = if window < down_at { window - delay } else { window };
            let expected = Vec::from_iter(oldest.max(101)..=newest);
            let closed = settle_without_last(&mut replicas, window, &[2]);
            assert_eq!(closed, expected, "window {window} with a deadline of {deadline} s");
        }
    }
}
