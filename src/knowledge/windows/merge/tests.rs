//! Table tests of the merge rules, and property tests with arbitrary wrong reports.

mod partial;

use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

use super::super::report::IncreaseMode;
use super::{CountedReports, IndexedReport, MergeOutcome, ReportGroup, UnconfirmedSources};
use quorate_documents::{
    finding::Interval,
    observation::{
        AttributeValue, Attributes, MissedSamples, MissedSources, SeriesKey, SeriesSummary, WindowSummary,
        buckets::Buckets,
    },
    policy::{Indicator, Selector, SeriesAggregation, Statistic},
    rules::Rules,
};
use quorate_types::{CommitteeSize, Quantity, SourceId};

fn to_quantity(value: i64) -> Quantity {
    Quantity::from_i64(value)
}

fn series_key(source: &str, name: &str, task: &str) -> SeriesKey {
    let attributes = [("task".to_owned(), AttributeValue::Text(task.to_owned()))];
    let resource = [("zone".to_owned(), AttributeValue::Text("z1".to_owned()))];
    SeriesKey {
        source: SourceId::new(source).expect("a valid name"),
        name: name.to_owned(),
        attributes: attributes.into(),
        resource: resource.into(),
    }
}

fn gauge_summary(values: &[i64]) -> SeriesSummary {
    SeriesSummary::Level {
        last: to_quantity(*values.last().expect("a level has a value")),
        min: to_quantity(*values.iter().min().expect("a level has a value")),
        max: to_quantity(*values.iter().max().expect("a level has a value")),
        sum: to_quantity(values.iter().sum()),
        samples: values.len() as u64,
    }
}

fn summary_with_value(value: Option<i64>) -> WindowSummary {
    let series = value.map(|value| (series_key("airflow", "queue", "a"), gauge_summary(&[value])));
    WindowSummary { series: series.into_iter().collect() }
}

fn indicator(statistic: Statistic, combine: SeriesAggregation) -> Indicator {
    let selector = Selector { source: None, name: "queue".to_owned(), attributes: Attributes::new() };
    Indicator { selector, statistic, combine }
}

fn committee_size(n: usize) -> CommitteeSize {
    CommitteeSize::new(n).expect("a possible size")
}

/// Merges one value per report, where `None` means no samples. The values are merged both as a policy's
/// indicator and as a raw series.
fn merge_report_values(n: usize, values: &[Option<i64>]) -> MergeOutcome {
    let summaries: Vec<WindowSummary> = values.iter().map(|value| summary_with_value(*value)).collect();
    let reports = CountedReports::new(
        Rules::NEWEST,
        committee_size(n),
        summaries
            .iter()
            .map(|summary| ReportGroup {
                summary,
                reports: 1,
                missed: &MissedSamples::Nothing,
                earlier: None,
            })
            .collect(),
        BTreeSet::new(),
    );
    let merged = reports.merge_in_window(&indicator(Statistic::Last, SeriesAggregation::Sum));
    let raw = reports.merge_all_series();
    let raw =
        raw.get(&series_key("airflow", "queue", "a")).and_then(|statistics| statistics.get(&Statistic::Last));
    match merged {
        MergeOutcome::Value(interval) => assert_eq!(raw, Some(&interval), "both ways agree"),
        MergeOutcome::NoSamples | MergeOutcome::Unknown => assert_eq!(raw, None, "both ways agree"),
    }
    merged
}

fn merged_interval(low: i64, median: i64, high: i64) -> MergeOutcome {
    MergeOutcome::Value(Interval {
        low: to_quantity(low),
        median: to_quantity(median),
        high: to_quantity(high),
    })
}

#[test]
fn reports_merge_according_to_the_rules() {
    let (none, unknown) = (MergeOutcome::NoSamples, MergeOutcome::Unknown);
    let cases: [(&str, usize, &[Option<i64>], MergeOutcome); 21] = [
        ("MERGE-2 no report", 1, &[], unknown),
        ("n = 1", 1, &[Some(7)], merged_interval(7, 7, 7)),
        ("n = 1, no samples", 1, &[None], none),
        ("n = 2, one report", 2, &[Some(7)], merged_interval(7, 7, 7)),
        ("n = 3 trims nothing", 3, &[Some(1), Some(5), Some(9)], merged_interval(1, 5, 9)),
        ("MERGE-2 m = 2f", 4, &[Some(7), Some(7)], unknown),
        (
            "MERGE-5 the lower of two middle values",
            4,
            &[Some(1), Some(2), Some(5), Some(9)],
            merged_interval(2, 2, 5),
        ),
        (
            "MERGE-6 a missing report uses up one fault",
            4,
            &[Some(9), Some(2), Some(1)],
            merged_interval(1, 2, 9),
        ),
        ("MERGE-3 a majority without samples", 4, &[None, None, None, Some(1)], none),
        ("MERGE-3 two of three without samples", 4, &[None, None, Some(1)], none),
        ("MERGE-4 exactly half", 4, &[None, None, Some(1), Some(1)], unknown),
        ("MERGE-4 exactly half, with nothing to trim", 2, &[None, Some(1)], unknown),
        ("MERGE-4 two of three cannot be trimmed", 4, &[None, Some(1), Some(1)], unknown),
        (
            "MERGE-4 three of four can be trimmed",
            4,
            &[None, Some(1), Some(2), Some(9)],
            merged_interval(2, 2, 2),
        ),
        ("n = 5, all", 5, &[Some(1), Some(2), Some(3), Some(4), Some(5)], merged_interval(2, 3, 4)),
        ("n = 5, a quorum", 5, &[Some(1), Some(2), Some(3), Some(4)], merged_interval(1, 2, 4)),
        ("n = 5, below a quorum", 5, &[Some(1), Some(2), Some(3)], merged_interval(1, 2, 3)),
        (
            "n = 7, all",
            7,
            &[Some(1), Some(2), Some(3), Some(4), Some(5), Some(6), Some(7)],
            merged_interval(3, 4, 5),
        ),
        (
            "n = 7, one missing",
            7,
            &[Some(1), Some(2), Some(3), Some(4), Some(5), Some(6)],
            merged_interval(2, 3, 5),
        ),
        ("n = 7, two missing", 7, &[Some(1), Some(2), Some(3), Some(4), Some(5)], merged_interval(1, 3, 5)),
        ("n = 7, three missing", 7, &[Some(1), Some(2), Some(3), Some(4)], unknown),
    ];
    for (name, n, values, expected) in cases {
        assert_eq!(merge_report_values(n, values), expected, "{name}");
    }
}

#[test]
fn grouped_reports_count_as_much_as_separate_ones() {
    let (seven, nine) = (summary_with_value(Some(7)), summary_with_value(Some(9)));
    let distinct = vec![
        ReportGroup { summary: &seven, reports: 3, missed: &MissedSamples::Nothing, earlier: None },
        ReportGroup { summary: &nine, reports: 1, missed: &MissedSamples::Nothing, earlier: None },
    ];
    let merged = CountedReports::new(Rules::NEWEST, committee_size(4), distinct, BTreeSet::new())
        .merge_in_window(&indicator(Statistic::Last, SeriesAggregation::Sum));
    assert_eq!(merged, merged_interval(7, 7, 7));
}

/// Checks rule MERGE-8. Three of four replicas each missed a different source, so only one report covers all
/// three sources. That single report cannot be trusted, because its replica may be faulty.
#[test]
fn a_report_is_not_counted_for_a_source_that_it_missed() {
    let sources = ["a", "b", "c"].map(|name| SourceId::new(name).expect("a valid name"));
    let missed = sources.clone().map(|source| {
        MissedSamples::Of(MissedSources { named: [source].into(), ..MissedSources::default() })
    });
    let summary = summary_with_value(Some(7));
    let reports = std::iter::once(&MissedSamples::Nothing).chain(&missed);
    let distinct =
        reports.map(|missed| ReportGroup { summary: &summary, reports: 1, missed, earlier: None }).collect();
    let indicators = sources.map(|source| {
        let mut of_source = indicator(Statistic::Last, SeriesAggregation::Sum);
        of_source.selector.source = Some(source);
        of_source
    });
    let counted = CountedReports::new(Rules::NEWEST, committee_size(4), distinct, BTreeSet::new());
    let output = counted.values_per_report(&indicators.each_ref()).expect("the reports differ");
    assert_eq!((output.reports.len(), output.one_honest), (1, 2));
}

#[test]
fn an_indicator_is_computed_within_each_report() {
    let distribution = |count, sum| SeriesSummary::Distribution {
        count,
        sum: to_quantity(sum),
        samples: 1,
        buckets: Buckets::default(),
    };
    let rise = |increase| SeriesSummary::Increase { increase: to_quantity(increase), samples: 1 };
    let summary = |series: Vec<(&str, SeriesSummary)>| WindowSummary {
        series: series
            .into_iter()
            .map(|(task, series)| (series_key("airflow", "queue", task), series))
            .collect(),
    };
    let levels = summary(vec![("a", gauge_summary(&[1, 9, 2])), ("b", gauge_summary(&[4]))]);
    let mixed = summary(vec![("a", gauge_summary(&[2])), ("b", rise(5)), ("c", distribution(3, 30))]);
    let empty = summary(vec![("a", distribution(0, 0))]);
    let buckets = |counts: &[u64; 4]| SeriesSummary::Distribution {
        count: counts.iter().sum(),
        sum: Quantity::ZERO,
        samples: 1,
        buckets: Buckets::approximate_from_bounds(&[16.0, 64.0, 1_024.0], counts).expect("the bounds rise"),
    };
    let waits = summary(vec![("a", buckets(&[9, 0, 1, 0])), ("b", buckets(&[0, 90, 0, 0]))]);
    let cases = [
        ("last values summed", &levels, Statistic::Last, SeriesAggregation::Sum, Some(6)),
        ("smallest last", &levels, Statistic::Last, SeriesAggregation::Min, Some(2)),
        ("largest of the largest", &levels, Statistic::Max, SeriesAggregation::Max, Some(9)),
        ("smallest of the smallest", &levels, Statistic::Min, SeriesAggregation::Min, Some(1)),
        ("the mean over all values", &levels, Statistic::Mean, SeriesAggregation::Sum, Some(4)),
        ("the larger mean", &levels, Statistic::Mean, SeriesAggregation::Max, Some(4)),
        ("a gauge has no increase", &levels, Statistic::Increase, SeriesAggregation::Sum, None),
        (
            "counter increases and histogram counts",
            &mixed,
            Statistic::Increase,
            SeriesAggregation::Sum,
            Some(8),
        ),
        ("a mean over levels and distributions", &mixed, Statistic::Mean, SeriesAggregation::Sum, Some(8)),
        ("only the level has a last value", &mixed, Statistic::Last, SeriesAggregation::Sum, Some(2)),
        ("an empty histogram has no mean", &empty, Statistic::Mean, SeriesAggregation::Sum, None),
        (
            "a quantile over the values of all series",
            &waits,
            Statistic::P99,
            SeriesAggregation::Sum,
            Some(64),
        ),
        ("the largest of the series' quantiles", &waits, Statistic::P99, SeriesAggregation::Max, Some(1_024)),
        ("the smallest of the series' medians", &waits, Statistic::P50, SeriesAggregation::Min, Some(16)),
        ("a histogram without buckets has no quantile", &mixed, Statistic::P90, SeriesAggregation::Sum, None),
        (
            "an empty histogram has an increase of zero",
            &empty,
            Statistic::Increase,
            SeriesAggregation::Sum,
            Some(0),
        ),
    ];
    for (name, summary, statistic, combine, expected) in cases {
        assert_eq!(
            IndexedReport::new(Rules::Two, summary, UnconfirmedSources::Nobody)
                .indicator_value(&indicator(statistic, combine), IncreaseMode::InWindow),
            expected.map(to_quantity).map(Interval::point),
            "{name}"
        );
    }
}

#[test]
fn a_selector_matches_only_if_all_its_fields_match() {
    let text = |text: &str| AttributeValue::Text(text.to_owned());
    let with = |source: Option<&str>, attributes: &[(&str, AttributeValue)]| Selector {
        source: source.map(|source| SourceId::new(source).expect("a valid name")),
        name: "queue".to_owned(),
        attributes: attributes.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect(),
    };
    let cases = [
        ("the name alone", with(None, &[]), true),
        ("the source", with(Some("airflow"), &[]), true),
        ("another source", with(Some("argo"), &[]), false),
        ("its attribute", with(None, &[("task", text("a"))]), true),
        ("its resource's attribute", with(None, &[("zone", text("z1"))]), true),
        ("both", with(Some("airflow"), &[("task", text("a")), ("zone", text("z1"))]), true),
        ("another value", with(None, &[("task", text("b"))]), false),
        (
            "one matching and one missing attribute",
            with(None, &[("task", text("a")), ("dag", text("a"))]),
            false,
        ),
    ];
    for (name, selector, expected) in cases {
        for rules in [Rules::One, Rules::Two] {
            let selects = super::selector_matches(rules, &selector, &series_key("airflow", "queue", "a"));
            assert_eq!(selects, expected, "{name} under {rules:?}");
        }
    }
    assert!(!super::selector_matches(Rules::NEWEST, &with(None, &[]), &series_key("airflow", "queues", "a")));
}

#[test]
fn attributes_match_by_their_text_form_since_rules_2() {
    let text = |text: &str| AttributeValue::Text(text.to_owned());
    let rows = [
        (AttributeValue::Integer(429), text("429"), true),
        (text("429"), AttributeValue::Integer(429), true),
        (AttributeValue::Bool(true), text("true"), true),
        (AttributeValue::Integer(429), text("0429"), false),
        (AttributeValue::Integer(429), text("430"), false),
        (text("a"), text("b"), false),
    ];
    for (wanted, posted, expected) in rows {
        let selector = Selector {
            source: None,
            name: "queue".to_owned(),
            attributes: [("status".to_owned(), wanted.clone())].into(),
        };
        let mut key = series_key("airflow", "queue", "a");
        key.attributes.insert("status".to_owned(), posted.clone());
        assert_eq!(
            super::selector_matches(Rules::Two, &selector, &key),
            expected,
            "{wanted:?} and {posted:?}"
        );
        assert!(!super::selector_matches(Rules::One, &selector, &key), "{wanted:?} and {posted:?}");
    }
}

#[test]
fn series_of_different_reports_are_joined_by_key() {
    let series = |names: &[(&str, i64)]| WindowSummary {
        series: names
            .iter()
            .map(|(name, value)| (series_key("airflow", name, "a"), gauge_summary(&[*value])))
            .collect(),
    };
    let reports = [
        series(&[("a", 1), ("c", 3)]),
        series(&[("a", 2), ("b", 5), ("c", 3)]),
        series(&[("a", 3), ("b", 5), ("d", 9)]),
        series(&[("b", 5), ("c", 4)]),
    ];
    let distinct = reports
        .iter()
        .map(|summary| ReportGroup { summary, reports: 1, missed: &MissedSamples::Nothing, earlier: None })
        .collect();
    let merged =
        CountedReports::new(Rules::NEWEST, committee_size(4), distinct, BTreeSet::new()).merge_all_series();
    let medians: BTreeMap<&str, Quantity> = merged
        .iter()
        .map(|(key, statistics)| (key.name.as_str(), statistics[&Statistic::Last].median))
        .collect();
    assert_eq!(medians, [("a", to_quantity(2)), ("b", to_quantity(5)), ("c", to_quantity(3))].into());
    assert_eq!(merged[&series_key("airflow", "a", "a")].len(), 4, "a level has four statistics");
}

/// Generates the committee size, the honest values and up to f wrong values, with at least a quorum in total.
/// Honest values differ slightly, wrong values are unbounded, and either may be `None` (no samples).
fn arbitrary_report_values() -> impl Strategy<Value = (usize, Vec<Option<i64>>, Vec<Option<i64>>)> {
    (4_usize..=7)
        .prop_flat_map(|n| {
            let (quorum, faults) = (committee_size(n).quorum(), committee_size(n).max_faults());
            (Just(n), quorum..=n, 0..=faults)
        })
        .prop_flat_map(|(n, counted, wrong)| {
            let honest = proptest::option::weighted(0.9, 0_i64..20);
            let arbitrary = proptest::option::weighted(0.9, prop_oneof![any::<i64>(), -5_i64..25]);
            (
                Just(n),
                proptest::collection::vec(honest, counted - wrong),
                proptest::collection::vec(arbitrary, wrong),
            )
        })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn wrong_reports_cannot_move_a_merged_value_out_of_the_honest_range((n, honest, wrong) in arbitrary_report_values()) {
        let values = [honest.clone(), wrong.clone()].concat();
        let range = honest.iter().flatten();
        let merged = merge_report_values(n, &values);
        if let MergeOutcome::Value(interval) = merged {
            let (least, most) = (range.clone().min(), range.max());
            let (Some(least), Some(most)) = (least, most) else {
                return Err(TestCaseError::fail("a value that no honest replica has seen"));
            };
            let (least, most) = (to_quantity(*least), to_quantity(*most));
            prop_assert!(least <= interval.median && interval.median <= most);
            prop_assert!(interval.low <= interval.median && interval.median <= interval.high);
            // If at most f reports are wrong or missing in total, the whole interval is inside the honest
            // range.
            if n - values.len() + wrong.len() <= committee_size(n).max_faults() {
                prop_assert!(least <= interval.low && interval.high <= most);
            }
        }
        if honest.iter().all(Option::is_none) {
            prop_assert_ne!(merged, MergeOutcome::Unknown);
        }
    }

    #[test]
    fn identical_honest_reports_merge_to_exactly_their_value((n, honest, wrong) in arbitrary_report_values(), seen in -5_i64..25) {
        let honest = vec![Some(seen); honest.len()];
        let missing = n - honest.len() - wrong.len();
        let within = missing + wrong.len() <= committee_size(n).max_faults();
        match merge_report_values(n, &[honest, wrong].concat()) {
            MergeOutcome::Value(interval) if within => prop_assert_eq!(MergeOutcome::Value(interval), merged_interval(seen, seen, seen)),
            MergeOutcome::Value(interval) => prop_assert_eq!(interval.median, to_quantity(seen)),
            // This happens only if more than f reports are missing, wrong or without samples.
            MergeOutcome::NoSamples | MergeOutcome::Unknown => prop_assert!(!within),
        }
    }

    #[test]
    fn the_order_of_reports_does_not_matter(
        (n, values, shuffled) in arbitrary_report_values().prop_flat_map(|(n, honest, wrong)| {
            let values = [honest, wrong].concat();
            (Just(n), Just(values.clone()), Just(values).prop_shuffle())
        })
    ) {
        prop_assert_eq!(merge_report_values(n, &values), merge_report_values(n, &shuffled));
    }
}
