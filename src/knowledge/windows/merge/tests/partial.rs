//! Tests of merging reports that may lack samples, quantiles as ranges, and replicas with uneven telemetry.

use std::collections::BTreeSet;

use super::{
    CountedReports, MergeOutcome, ReportGroup, committee_size, gauge_summary, indicator, series_key,
    summary_with_value, to_quantity,
};
use crate::windows::{
    report::IncreaseMode,
    uneven_telemetry::{self, TelemetryDifference},
};
use quorate_documents::{
    observation::{
        MissedSamples, MissedSources, PendingSeries, SeriesSummary, UnconfirmedSources, WindowSummary,
        buckets::Buckets,
    },
    policy::{Indicator, SeriesAggregation, Statistic},
    rules::Rules,
};
use quorate_types::{ReplicaIndex, SourceId};

fn source(name: &str) -> SourceId {
    SourceId::new(name).expect("a valid name")
}

fn incomplete_source(name: &str) -> MissedSamples {
    MissedSamples::Of(MissedSources {
        unheard: UnconfirmedSources::Of([source(name)].into()),
        ..MissedSources::default()
    })
}

fn airflow_indicator(statistic: Statistic, combine: SeriesAggregation) -> Indicator {
    let mut indicator = indicator(statistic, combine);
    indicator.selector.source = Some(source("airflow"));
    indicator
}

fn counted_reports<'a>(
    rules: Rules,
    reports: &[(&'a WindowSummary, &'a MissedSamples, usize)],
) -> CountedReports<'a> {
    let weighted = reports.iter().map(|&(summary, missed, reports)| ReportGroup {
        summary,
        reports,
        missed,
        earlier: None,
    });
    CountedReports::new(rules, committee_size(4), weighted.collect(), BTreeSet::new())
}

fn format_merged(merged: MergeOutcome) -> String {
    match merged {
        MergeOutcome::Value(value) => value.to_string(),
        MergeOutcome::NoSamples | MergeOutcome::Unknown => format!("{merged:?}"),
    }
}

fn summary_with_one_series(summary: SeriesSummary) -> WindowSummary {
    WindowSummary { series: [(series_key("airflow", "queue", "a"), summary)].into() }
}

#[test]
fn an_incomplete_report_gives_a_bound_or_an_unknown_result_if_it_has_no_samples() {
    let (seven, three, empty) =
        (summary_with_value(Some(7)), summary_with_value(Some(3)), summary_with_value(None));
    let (whole, airflow, other) =
        (MissedSamples::Nothing, incomplete_source("airflow"), incomplete_source("prefect"));
    let read = |rules, combine, reports: &[_]| {
        format_merged(
            counted_reports(rules, reports).merge_in_window(&airflow_indicator(Statistic::Last, combine)),
        )
    };
    assert_eq!(read(Rules::Three, SeriesAggregation::Sum, &[(&seven, &airflow, 4)]), "at least 7");
    assert_eq!(read(Rules::Three, SeriesAggregation::Min, &[(&seven, &airflow, 4)]), "at most 7");
    assert_eq!(read(Rules::Three, SeriesAggregation::Sum, &[(&empty, &airflow, 4)]), "Unknown");
    assert_eq!(read(Rules::Three, SeriesAggregation::Sum, &[(&empty, &other, 4)]), "NoSamples");
    assert_eq!(read(Rules::Three, SeriesAggregation::Sum, &[(&seven, &other, 4)]), "7");
    assert_eq!(
        read(Rules::Three, SeriesAggregation::Sum, &[(&seven, &whole, 3), (&three, &airflow, 1)]),
        "7"
    );
    assert_eq!(
        read(Rules::Three, SeriesAggregation::Sum, &[(&seven, &whole, 2), (&three, &airflow, 2)]),
        "at least 3"
    );
    assert_eq!(read(Rules::Two, SeriesAggregation::Sum, &[(&seven, &airflow, 4)]), "7");
}

#[test]
fn a_cumulative_counters_first_sample_counts_neither_as_no_samples_nor_as_zero() {
    let baseline = summary_with_one_series(SeriesSummary::Increase { increase: to_quantity(0), samples: 0 });
    let read = |rules| {
        counted_reports(rules, &[(&baseline, &MissedSamples::Nothing, 4)])
            .merge_in_window(&airflow_indicator(Statistic::Increase, SeriesAggregation::Sum))
    };
    assert_eq!(format_merged(read(Rules::Three)), "at least 0");
    assert_eq!(format_merged(read(Rules::Two)), "0");
}

#[test]
fn a_quantile_is_the_range_of_its_bucket() {
    let read = |counts: [u64; 3]| {
        let buckets = Buckets::from_explicit_bounds(&[1_000.0, 5_000.0], &counts).expect("the bounds rise");
        let summary = summary_with_one_series(SeriesSummary::Distribution {
            count: 10,
            sum: to_quantity(1),
            samples: 1,
            buckets,
        });
        assert!(summary.is_valid_under(Rules::Three) && !summary.is_valid_under(Rules::Two));
        format_merged(
            counted_reports(Rules::Three, &[(&summary, &MissedSamples::Nothing, 4)])
                .merge_in_window(&airflow_indicator(Statistic::P90, SeriesAggregation::Sum)),
        )
    };
    assert_eq!(read([10, 0, 0]), "0..1000");
    assert_eq!(read([5, 5, 0]), "1000..5000");
    assert_eq!(read([5, 3, 2]), "more than 5000");
}

#[test]
fn the_source_bitmap_encodes_exactly_the_given_sources() {
    let all: Vec<SourceId> = (0..1_000).map(|number| source(&format!("engine-{number}"))).collect();
    let named: BTreeSet<&SourceId> = all.iter().collect();
    let some: BTreeSet<SourceId> = all.iter().step_by(3).cloned().collect();
    let marks = UnconfirmedSources::from_sources(some.clone(), &named, Rules::Three);
    assert_eq!(marks.resolve_bitmap(&named), UnconfirmedSources::Of(some.clone()));
    assert_eq!(
        marks.resolve_bitmap(&all[1..].iter().collect()),
        UnconfirmedSources::Anybody,
        "the policies have changed"
    );
    assert_eq!(UnconfirmedSources::from_sources(some, &named, Rules::Two), UnconfirmedSources::Anybody);
    let missed = MissedSamples::from_sources(MissedSources { unheard: marks, ..MissedSources::default() });
    assert!(missed.is_valid_under(Rules::Three) && !missed.is_valid_under(Rules::Two));
}

#[test]
fn a_replica_that_receives_different_telemetry_is_reported_but_is_not_an_outlier() {
    let (usual, empty, false_value) =
        (summary_with_value(Some(7)), summary_with_value(None), summary_with_value(Some(70)));
    let mut extra = usual.clone();
    extra.series.insert(series_key("airflow", "queue", "b"), gauge_summary(&[50]));
    let omitted =
        WindowSummary { series: [(series_key("airflow", "other", "a"), gauge_summary(&[1]))].into() };
    let rows = [
        (&empty, &usual, false, Some(TelemetryDifference::Extra), "a source posts to one replica"),
        (
            &usual,
            &extra,
            false,
            Some(TelemetryDifference::Extra),
            "one worker of a source posts to one replica",
        ),
        (
            &usual,
            &empty,
            false,
            Some(TelemetryDifference::Missing),
            "the relay does not forward to one replica",
        ),
        (&usual, &false_value, true, None, "a replica changes a value"),
        (&usual, &omitted, true, Some(TelemetryDifference::Extra), "a replica omits a series"),
    ];
    let indicator = airflow_indicator(Statistic::Last, SeriesAggregation::Sum);
    for (others, own, is_blamed, difference, case) in rows {
        let reports = [(others, &MissedSamples::Nothing, 3), (own, &MissedSamples::Nothing, 1)];
        let blamed = |rules| counted_reports(rules, &reports).find_outliers([&indicator].into_iter()).len();
        assert_eq!((blamed(Rules::Three), blamed(Rules::Two)), (usize::from(is_blamed), 1), "{case}");
        let indices: Vec<ReplicaIndex> = committee_size(4).indices().collect();
        let summaries: Vec<_> = indices.iter().copied().zip([others, others, others, own]).collect();
        let named = uneven_telemetry::compare(&summaries, |_| true, committee_size(4));
        let named: Vec<_> = named.iter().map(|uneven| (uneven.replica, uneven.difference)).collect();
        assert_eq!(named, Vec::from_iter(difference.map(|difference| (indices[3], difference))), "{case}");
    }
}

#[test]
fn a_replica_is_not_an_outlier_for_expecting_a_series_that_no_other_replica_expects() {
    let (common, mut own) =
        (summary_with_one_series(gauge_summary(&[3])), summary_with_one_series(gauge_summary(&[3])));
    own.series.insert(
        series_key("airflow", "queue", "b"),
        SeriesSummary::Awaited(PendingSeries::Level(to_quantity(50))),
    );
    let reports = counted_reports(
        Rules::Three,
        &[(&common, &MissedSamples::Nothing, 3), (&own, &MissedSamples::Nothing, 1)],
    );
    assert_eq!(
        reports
            .find_outliers([&airflow_indicator(Statistic::Last, SeriesAggregation::Sum)].into_iter())
            .len(),
        0
    );
}

#[test]
fn series_that_export_in_other_windows_contribute_to_a_value_but_do_not_count_as_samples() {
    use IncreaseMode::{InWindow, Newest, Rate};
    use PendingSeries::{Increase, Level, OverdueLevel, Unseen};
    use SeriesAggregation::{Max, Min, Sum};
    let (five, gauge) = (to_quantity(5), gauge_summary(&[3]));
    let counter = SeriesSummary::Increase { increase: to_quantity(3), samples: 1 };
    let rows = [
        (&gauge, Level(five), Statistic::Last, Sum, InWindow, "8"),
        (&gauge, Level(five), Statistic::Mean, Sum, InWindow, "4"),
        (&gauge, Level(five), Statistic::Max, Max, InWindow, "5"),
        (&gauge, OverdueLevel(five), Statistic::Last, Sum, InWindow, "3..8"),
        (&gauge, OverdueLevel(to_quantity(1)), Statistic::Last, Min, InWindow, "1..3"),
        (&gauge, Unseen, Statistic::Last, Sum, InWindow, "at least 3"),
        (&counter, Increase(five), Statistic::Increase, Sum, Newest, "3..8"),
        (&counter, Increase(five), Statistic::Increase, Sum, InWindow, "3"),
        (&counter, Unseen, Statistic::Increase, Sum, InWindow, "3"),
        (&counter, Increase(five), Statistic::Increase, Sum, Rate, "3"),
        (&counter, Unseen, Statistic::Increase, Sum, Rate, "at least 3"),
    ];
    for (sampled, awaited, statistic, combine, rises, expected) in rows {
        let mut summary = summary_with_one_series(SeriesSummary::Awaited(awaited));
        let indicator = airflow_indicator(statistic, combine);
        let alone = counted_reports(Rules::Three, &[(&summary, &MissedSamples::Nothing, 4)])
            .merge_indicator(&indicator, rises);
        assert_eq!(alone, MergeOutcome::NoSamples, "{awaited:?}");
        summary.series.insert(series_key("airflow", "queue", "b"), sampled.clone());
        assert!(summary.is_valid_under(Rules::Three) && !summary.is_valid_under(Rules::Two));
        let reports = counted_reports(Rules::Three, &[(&summary, &MissedSamples::Nothing, 4)]);
        assert_eq!(
            format_merged(reports.merge_indicator(&indicator, rises)),
            expected,
            "{awaited:?} {statistic:?}"
        );
        assert_eq!(reports.merge_all_series().len(), 1, "{awaited:?}");
    }
}
