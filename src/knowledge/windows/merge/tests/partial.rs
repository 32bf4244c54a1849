//! Tests of merging reports that may lack samples, quantiles as ranges, and replicas with uneven telemetry.

use std::collections::BTreeSet;

use super::{CountedReports, Merged, Weighted, indicator, key, level, number, one, size};
use crate::windows::{
    report::Rises,
    uneven::{self, Difference},
};
use quorate_documents::{
    observation::{Awaited, Missed, MissedSources, SeriesSummary, Unheard, WindowSummary, buckets::Buckets},
    policy::{Combine, Indicator, Statistic},
    rules::Rules,
};
use quorate_types::{ReplicaIndex, SourceId};

fn source(name: &str) -> SourceId {
    SourceId::new(name).expect("a valid name")
}

fn lost(name: &str) -> Missed {
    Missed::Of(MissedSources { unheard: Unheard::Of([source(name)].into()), ..MissedSources::default() })
}

fn of_airflow(statistic: Statistic, combine: Combine) -> Indicator {
    let mut indicator = indicator(statistic, combine);
    indicator.selector.source = Some(source("airflow"));
    indicator
}

fn counted<'a>(rules: Rules, reports: &[(&'a WindowSummary, &'a Missed, usize)]) -> CountedReports<'a> {
    let weighted = reports.iter().map(|&(summary, missed, reports)| Weighted {
        summary,
        reports,
        missed,
        earlier: None,
    });
    CountedReports::new(rules, size(4), weighted.collect(), BTreeSet::new())
}

fn shown(merged: Merged) -> String {
    match merged {
        Merged::Value(value) => value.to_string(),
        Merged::NoSamples | Merged::Unknown => format!("{merged:?}"),
    }
}

fn only(summary: SeriesSummary) -> WindowSummary {
    WindowSummary { series: [(key("airflow", "queue", "a"), summary)].into() }
}

#[test]
fn a_partial_value_is_a_bound_and_partial_silence_is_unknown() {
    let (seven, three, empty) = (one(Some(7)), one(Some(3)), one(None));
    let (whole, airflow, other) = (Missed::Nothing, lost("airflow"), lost("prefect"));
    let read = |rules, combine, reports: &[_]| {
        shown(counted(rules, reports).indicator(&of_airflow(Statistic::Last, combine)))
    };
    assert_eq!(read(Rules::Three, Combine::Sum, &[(&seven, &airflow, 4)]), "at least 7");
    assert_eq!(read(Rules::Three, Combine::Min, &[(&seven, &airflow, 4)]), "at most 7");
    assert_eq!(read(Rules::Three, Combine::Sum, &[(&empty, &airflow, 4)]), "Unknown");
    assert_eq!(read(Rules::Three, Combine::Sum, &[(&empty, &other, 4)]), "NoSamples");
    assert_eq!(read(Rules::Three, Combine::Sum, &[(&seven, &other, 4)]), "7");
    assert_eq!(read(Rules::Three, Combine::Sum, &[(&seven, &whole, 3), (&three, &airflow, 1)]), "7");
    assert_eq!(read(Rules::Three, Combine::Sum, &[(&seven, &whole, 2), (&three, &airflow, 2)]), "at least 3");
    assert_eq!(read(Rules::Two, Combine::Sum, &[(&seven, &airflow, 4)]), "7");
}

#[test]
fn a_counter_that_only_set_its_baseline_is_neither_silent_nor_zero() {
    let baseline = only(SeriesSummary::Increase { increase: number(0), samples: 0 });
    let read = |rules| {
        counted(rules, &[(&baseline, &Missed::Nothing, 4)])
            .indicator(&of_airflow(Statistic::Increase, Combine::Sum))
    };
    assert_eq!(shown(read(Rules::Three)), "at least 0");
    assert_eq!(shown(read(Rules::Two)), "0");
}

#[test]
fn a_quantile_is_the_range_of_its_bucket() {
    let read = |counts: [u64; 3]| {
        let buckets = Buckets::of_explicit_bounds(&[1_000.0, 5_000.0], &counts).expect("the bounds rise");
        let summary = only(SeriesSummary::Distribution { count: 10, sum: number(1), samples: 1, buckets });
        assert!(summary.is_of(Rules::Three) && !summary.is_of(Rules::Two));
        shown(
            counted(Rules::Three, &[(&summary, &Missed::Nothing, 4)])
                .indicator(&of_airflow(Statistic::P90, Combine::Sum)),
        )
    };
    assert_eq!(read([10, 0, 0]), "0..1000");
    assert_eq!(read([5, 5, 0]), "1000..5000");
    assert_eq!(read([5, 3, 2]), "more than 5000");
}

#[test]
fn marks_name_any_number_of_sources_and_only_those() {
    let all: Vec<SourceId> = (0..1_000).map(|number| source(&format!("engine-{number}"))).collect();
    let named: BTreeSet<&SourceId> = all.iter().collect();
    let some: BTreeSet<SourceId> = all.iter().step_by(3).cloned().collect();
    let marks = Unheard::of(some.clone(), &named, Rules::Three);
    assert_eq!(marks.resolved(&named), Unheard::Of(some.clone()));
    assert_eq!(marks.resolved(&all[1..].iter().collect()), Unheard::Anybody, "the policies have changed");
    assert_eq!(Unheard::of(some, &named, Rules::Two), Unheard::Anybody);
    let missed = Missed::of(MissedSources { unheard: marks, ..MissedSources::default() });
    assert!(missed.is_of(Rules::Three) && !missed.is_of(Rules::Two));
}

#[test]
fn uneven_telemetry_is_named_but_only_a_contradiction_costs_standing() {
    let (usual, empty, false_value) = (one(Some(7)), one(None), one(Some(70)));
    let mut extra = usual.clone();
    extra.series.insert(key("airflow", "queue", "b"), level(&[50]));
    let omitted = WindowSummary { series: [(key("airflow", "other", "a"), level(&[1]))].into() };
    let rows = [
        (&empty, &usual, false, Some(Difference::Extra), "a source posts to one replica"),
        (&usual, &extra, false, Some(Difference::Extra), "one worker of a source posts to one replica"),
        (&usual, &empty, false, Some(Difference::Missing), "the relay does not forward to one replica"),
        (&usual, &false_value, true, None, "a replica changes a value"),
        (&usual, &omitted, true, Some(Difference::Extra), "a replica omits a series"),
    ];
    let indicator = of_airflow(Statistic::Last, Combine::Sum);
    for (others, own, is_blamed, difference, case) in rows {
        let reports = [(others, &Missed::Nothing, 3), (own, &Missed::Nothing, 1)];
        let blamed = |rules| counted(rules, &reports).outliers([&indicator].into_iter()).len();
        assert_eq!((blamed(Rules::Three), blamed(Rules::Two)), (usize::from(is_blamed), 1), "{case}");
        let places: Vec<ReplicaIndex> = size(4).places().collect();
        let summaries: Vec<_> = places.iter().copied().zip([others, others, others, own]).collect();
        let named = uneven::compare(&summaries, |_| true, size(4));
        let named: Vec<_> = named.iter().map(|uneven| (uneven.replica, uneven.difference)).collect();
        assert_eq!(named, Vec::from_iter(difference.map(|difference| (places[3], difference))), "{case}");
    }
}

#[test]
fn a_series_that_only_one_replica_awaits_does_not_make_it_outlying() {
    let (common, mut own) = (only(level(&[3])), only(level(&[3])));
    own.series.insert(key("airflow", "queue", "b"), SeriesSummary::Awaited(Awaited::Level(number(50))));
    let reports = counted(Rules::Three, &[(&common, &Missed::Nothing, 3), (&own, &Missed::Nothing, 1)]);
    assert_eq!(reports.outliers([&of_airflow(Statistic::Last, Combine::Sum)].into_iter()).len(), 0);
}

#[test]
fn series_that_export_in_other_windows_count_in_a_value_but_are_no_samples() {
    let (five, gauge) = (number(5), level(&[3]));
    let counter = SeriesSummary::Increase { increase: number(3), samples: 1 };
    let rows = [
        (&gauge, Awaited::Level(five), Statistic::Last, Combine::Sum, Rises::InWindow, "8"),
        (&gauge, Awaited::Level(five), Statistic::Mean, Combine::Sum, Rises::InWindow, "4"),
        (&gauge, Awaited::Level(five), Statistic::Max, Combine::Max, Rises::InWindow, "5"),
        (&gauge, Awaited::OverdueLevel(five), Statistic::Last, Combine::Sum, Rises::InWindow, "3..8"),
        (&gauge, Awaited::OverdueLevel(number(1)), Statistic::Last, Combine::Min, Rises::InWindow, "1..3"),
        (&gauge, Awaited::Unseen, Statistic::Last, Combine::Sum, Rises::InWindow, "at least 3"),
        (&counter, Awaited::Increase(five), Statistic::Increase, Combine::Sum, Rises::Newest, "3..8"),
        (&counter, Awaited::Increase(five), Statistic::Increase, Combine::Sum, Rises::InWindow, "3"),
        (&counter, Awaited::Unseen, Statistic::Increase, Combine::Sum, Rises::InWindow, "3"),
        (&counter, Awaited::Increase(five), Statistic::Increase, Combine::Sum, Rises::Rate, "3"),
        (&counter, Awaited::Unseen, Statistic::Increase, Combine::Sum, Rises::Rate, "at least 3"),
    ];
    for (sampled, awaited, statistic, combine, rises, expected) in rows {
        let mut summary = only(SeriesSummary::Awaited(awaited));
        let indicator = of_airflow(statistic, combine);
        let alone = counted(Rules::Three, &[(&summary, &Missed::Nothing, 4)]).read(&indicator, rises);
        assert_eq!(alone, Merged::NoSamples, "{awaited:?}");
        summary.series.insert(key("airflow", "queue", "b"), sampled.clone());
        assert!(summary.is_of(Rules::Three) && !summary.is_of(Rules::Two));
        let reports = counted(Rules::Three, &[(&summary, &Missed::Nothing, 4)]);
        assert_eq!(shown(reports.read(&indicator, rises)), expected, "{awaited:?} {statistic:?}");
        assert_eq!(reports.all_series().len(), 1, "{awaited:?}");
    }
}
