//! Tests for reports that were built with an earlier series selection than the current one (MERGE-12).

use super::*;

/// Returns the genesis policies plus one policy for `series`.
fn policies_with_extra_series(series: &str) -> Vec<Policy> {
    let mut policies = genesis().policies;
    policies.push(Policy {
        name: "new".to_owned(),
        indicator: indicator(series),
        action: None,
        ..policies[0].clone()
    });
    policies
}

/// Closes a window in which replica `i` builds its report with the series selection whose digest is
/// `selections[i]`. Every report has the metric `queue`. Reports that use the current selection also have the
/// metric `idle`.
fn close_with_selections(replicas: &mut FoldHarness, window: u64, selections: [Digest; 4]) -> MergedWindow {
    let in_force = replicas.state.selection().digest();
    let mut last = AppliedChanges::default();
    for (replica, selection) in selections.into_iter().enumerate() {
        let seen = window_summary(if selection == in_force {
            &[("queue", 7), ("idle", 1)]
        } else {
            &[("queue", 7)]
        });
        let header = ReportHeader {
            selection: Some(selection),
            ..report_header(replica, window, (window + 1) * 10 + 2, &seen)
        };
        last = replicas.apply(replicas.signed_report(header, &seen));
    }
    last.newest_closed_window().expect("all have reported").clone()
}

#[test]
fn a_new_policy_does_not_treat_its_series_as_absent_in_reports_built_before_it() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let old = replicas.state.selection().digest();
    replicas.change_policies(1, &policies_with_extra_series("idle"));
    let new = replicas.state.selection().digest();
    let bytes = borsh::to_vec(&replicas.state).expect("in memory");
    replicas.state = FoldHarness::new(4)
        .state
        .decode_state(&mut bytes.as_slice())
        .expect("the state belongs to this cluster");
    let rows = [([old; 4], false), ([old, old, old, new], false), ([old, new, new, new], true)];
    for ((selections, is_known), window) in rows.into_iter().zip(100..) {
        let closed = close_with_selections(&mut replicas, window, selections);
        assert!(
            matches!(closed.readings[0], IndicatorReading::Fresh(_)),
            "the unchanged policy still has a reading"
        );
        assert_eq!(closed.readings[2] != IndicatorReading::Unknown, is_known, "{:?}", closed.readings[2]);
        assert_eq!(closed.series.len(), 1 + usize::from(is_known));
    }
}

#[test]
fn a_report_is_merged_only_if_it_uses_one_of_the_last_eight_series_selections() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let first = replicas.state.selection().digest();
    for change in 1..=8 {
        replicas.change_policies(change, &policies_with_extra_series(&format!("series-{change}")));
        let closed = close_with_selections(&mut replicas, 99 + change, [first; 4]);
        assert_eq!(closed.readings[0] == IndicatorReading::Unknown, change == 8, "after {change} changes");
        assert_eq!(closed.reporters[0].1 == MissedSamples::Anything, change == 8);
    }
}

#[test]
fn a_conservation_check_waits_for_reports_that_carry_all_the_series_it_compares() {
    let checked = |stock: &str| {
        let of = |name| Selector { source: SourceId::new("airflow").ok(), ..indicator(name).selector };
        let condition = Condition::Conservation {
            outflow: of("out"),
            stock: of(stock),
            tolerance: Quantity::ZERO,
            over: WINDOW,
        };
        let indicator =
            Indicator { selector: of("in"), statistic: Statistic::Increase, combine: SeriesAggregation::Sum };
        [Policy { indicator, condition, action: None, ..genesis().policies[0].clone() }]
    };
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.change_policies(1, &checked("queue"));
    let old = replicas.state.selection().digest();
    assert_ne!(close_with_selections(&mut replicas, 100, [old; 4]).readings, [IndicatorReading::Unknown]);
    replicas.change_policies(2, &checked("idle"));
    assert_eq!(close_with_selections(&mut replicas, 101, [old; 4]).readings, [IndicatorReading::Unknown]);
}

#[test]
fn rules_version_1_rejects_a_report_that_names_a_series_selection() {
    let mut replicas = FoldHarness::with_genesis(4, Genesis { rules: Rules::One, ..genesis() });
    let (seen, selection) = (window_summary(&[]), Some(replicas.state.selection().digest()));
    let header = ReportHeader { selection, ..report_header(0, 100, 1012, &seen) };
    assert_eq!(replicas.apply(replicas.signed_report(header, &seen)).changes, [FoldChange::Malformed]);
}
