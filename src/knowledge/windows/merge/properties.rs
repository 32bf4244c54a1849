//! Property tests of the merge with up to f arbitrary reports, including means, quantiles and combinations.
//!
//! The expected values are computed from the raw samples, without the merge's helpers, and quantiles are
//! checked against the raw values. The table tests for individual rules are in `tests`.

use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

use super::{CountedReports, MergeOutcome, ReportGroup};
use quorate_documents::{
    finding::Interval,
    observation::{Attributes, MissedSamples, SeriesKey, SeriesSummary, WindowSummary, buckets::Buckets},
    policy::{Indicator, Selector, SeriesAggregation, Statistic},
    rules::Rules,
};
use quorate_types::{CommitteeSize, Quantity, SourceId};

/// Committee sizes with their hard-coded fault bound and quorum size.
const COMMITTEE_SIZE_CASES: [(usize, usize, usize); 3] = [(4, 1, 3), (5, 1, 4), (7, 2, 5)];

/// The bucket bounds of the test histograms. All values are below the last bound.
const BUCKET_BOUNDS: [f64; 5] = [1.0, 10.0, 100.0, 1_000.0, 10_000.0];

/// The samples that a replica received for one series.
#[derive(Clone, Debug, PartialEq)]
enum RawSamples {
    /// The values of a gauge, oldest first.
    Level(Vec<i64>),
    /// The increase of a counter.
    Rise(i64),
    /// The values added to a histogram.
    Values(Vec<u32>),
}

/// The samples that a replica received for the metric `m`, keyed by the `task` attribute.
type SamplesByTask = BTreeMap<u8, RawSamples>;

fn task_series_key(task: u8) -> SeriesKey {
    SeriesKey {
        source: SourceId::new("engine").expect("a valid name"),
        name: "m".to_owned(),
        attributes: Attributes::from([(
            "task".to_owned(),
            quorate_documents::observation::AttributeValue::Integer(i64::from(task)),
        )]),
        resource: Attributes::new(),
    }
}

fn to_quantity(value: i64) -> Quantity {
    Quantity::from_i64(value)
}

fn summarize_samples(view: &SamplesByTask) -> WindowSummary {
    let summary = |seen: &RawSamples| match seen {
        RawSamples::Level(values) => SeriesSummary::Level {
            last: to_quantity(*values.last().expect("a level has a value")),
            min: to_quantity(*values.iter().min().expect("a level has a value")),
            max: to_quantity(*values.iter().max().expect("a level has a value")),
            sum: to_quantity(values.iter().sum()),
            samples: values.len() as u64,
        },
        RawSamples::Rise(rise) => SeriesSummary::Increase { increase: to_quantity(*rise), samples: 1 },
        RawSamples::Values(values) => {
            let mut counts = [0_u64; BUCKET_BOUNDS.len() + 1];
            for value in values {
                counts[BUCKET_BOUNDS.iter().take_while(|bound| **bound < f64::from(*value)).count()] += 1;
            }
            SeriesSummary::Distribution {
                count: values.len() as u64,
                sum: to_quantity(values.iter().map(|value| i64::from(*value)).sum()),
                samples: 1,
                buckets: Buckets::from_explicit_bounds(&BUCKET_BOUNDS, &counts).expect("the bounds rise"),
            }
        }
    };
    WindowSummary {
        series: view.iter().map(|(task, seen)| (task_series_key(*task), summary(seen))).collect(),
    }
}

/// Returns the range in which one replica's value must lie, or `None` if it has no samples for the statistic.
/// The range is a single value, except for a quantile, where it is the bucket that contains the true value.
fn expected_range(
    statistic: Statistic,
    combine: SeriesAggregation,
    view: &SamplesByTask,
) -> Option<(Quantity, Quantity)> {
    let each: Vec<(Quantity, Quantity)> =
        view.values().filter_map(|seen| pooled_statistic(statistic, std::slice::from_ref(seen))).collect();
    let low = each.iter().map(|(low, _)| *low);
    let high = each.iter().map(|(_, high)| *high);
    match (combine, statistic) {
        (SeriesAggregation::Min, _) => low.min().zip(high.min()),
        (SeriesAggregation::Max, _) => low.max().zip(high.max()),
        (SeriesAggregation::Sum, Statistic::Mean | Statistic::P50 | Statistic::P90 | Statistic::P99) => {
            let all: Vec<RawSamples> = view.values().cloned().collect();
            pooled_statistic(statistic, &all)
        }
        (SeriesAggregation::Sum, Statistic::Last | Statistic::Min | Statistic::Max | Statistic::Increase) => {
            let total = |nanos: Vec<i128>| Quantity::from_nanos(nanos.iter().sum());
            let low = low.map(Quantity::as_nanos);
            let high = high.map(Quantity::as_nanos);
            (!each.is_empty()).then(|| (total(low.collect()), total(high.collect())))
        }
    }
}

/// Computes a statistic over the pooled values of several series, as the lowest and highest value that it may
/// have. The two differ only for a quantile.
fn pooled_statistic(statistic: Statistic, seen: &[RawSamples]) -> Option<(Quantity, Quantity)> {
    let levels = seen.iter().filter_map(|seen| match seen {
        RawSamples::Level(values) => Some(values),
        RawSamples::Rise(_) | RawSamples::Values(_) => None,
    });
    let levels: Vec<i64> = levels.flatten().copied().collect();
    let histograms = seen.iter().filter_map(|seen| match seen {
        RawSamples::Values(values) => Some(values),
        RawSamples::Level(_) | RawSamples::Rise(_) => None,
    });
    let histograms: Vec<&Vec<u32>> = histograms.collect();
    let mut values: Vec<u32> = histograms.iter().copied().flatten().copied().collect();
    values.sort_unstable();
    let exact = |value: Option<i64>| value.map(|value| (to_quantity(value), to_quantity(value)));
    let quantile = |hundredths: usize| {
        // Find the smallest value that this percentage of the values does not exceed.
        let rank = (values.len() * hundredths).div_ceil(100).max(1);
        let value = values.get(rank - 1).copied()?;
        // Find the bucket that contains the value. The first bucket has no lower bound.
        let bucket = BUCKET_BOUNDS
            .iter()
            .position(|bound| f64::from(value) <= *bound)
            .expect("values lie below the last");
        let bound = |index: usize| Quantity::from_f64(BUCKET_BOUNDS[index]).expect("it is small");
        Some((
            bucket
                .checked_sub(1)
                .map_or(Quantity::ZERO.minus(quorate_documents::finding::UNBOUNDED_SENTINEL), bound),
            bound(bucket),
        ))
    };
    match statistic {
        Statistic::Last => exact(levels.last().copied()),
        Statistic::Min => exact(levels.iter().min().copied()),
        Statistic::Max => exact(levels.iter().max().copied()),
        Statistic::Mean => {
            let sum: i128 = levels.iter().map(|value| i128::from(*value)).sum::<i128>()
                + values.iter().map(|value| i128::from(*value)).sum::<i128>();
            let count = i128::try_from(levels.len() + values.len()).expect("there are few");
            let mean = Quantity::from_nanos((sum * 1_000_000_000).checked_div(count)?);
            Some((mean, mean))
        }
        Statistic::Increase => match seen {
            [RawSamples::Rise(rise)] => exact(Some(*rise)),
            [RawSamples::Values(values)] => exact(i64::try_from(values.len()).ok()),
            _ => None,
        },
        Statistic::P50 => quantile(50),
        Statistic::P90 => quantile(90),
        Statistic::P99 => quantile(99),
    }
}

fn all_test_indicators() -> impl Iterator<Item = Indicator> {
    let combines = [SeriesAggregation::Sum, SeriesAggregation::Min, SeriesAggregation::Max];
    Statistic::ALL.into_iter().flat_map(move |statistic| {
        let selector = Selector { source: None, name: "m".to_owned(), attributes: Attributes::new() };
        combines.map(move |combine| Indicator { selector: selector.clone(), statistic, combine })
    })
}

fn count_reports<'a>(n: usize, reports: &'a [WindowSummary]) -> CountedReports<'a> {
    let size = CommitteeSize::new(n).expect("a possible size");
    CountedReports::new(
        Rules::Three,
        size,
        reports
            .iter()
            .map(|summary| ReportGroup {
                summary,
                reports: 1,
                missed: &MissedSamples::Nothing,
                earlier: None,
            })
            .collect(),
        BTreeSet::new(),
    )
}

fn arbitrary_samples() -> impl Strategy<Value = RawSamples> {
    prop_oneof![
        proptest::collection::vec(-50_i64..50, 1..5).prop_map(RawSamples::Level),
        (0_i64..100).prop_map(RawSamples::Rise),
        proptest::collection::vec(0_u32..10_000, 0..8).prop_map(RawSamples::Values),
    ]
}

fn arbitrary_samples_by_task() -> impl Strategy<Value = SamplesByTask> {
    proptest::collection::btree_map(0_u8..3, arbitrary_samples(), 0..3)
}

/// Generates a report that a faulty replica could sign, with arbitrary and possibly inconsistent numbers.
fn arbitrary_report() -> impl Strategy<Value = WindowSummary> {
    let quantity =
        || prop_oneof![any::<i128>(), -100_000_000_000_i128..100_000_000_000].prop_map(Quantity::from_nanos);
    let level = (quantity(), quantity(), quantity(), quantity(), 0_u64..3)
        .prop_map(|(last, min, max, sum, samples)| SeriesSummary::Level { last, min, max, sum, samples });
    let increase = (quantity(), any::<u64>())
        .prop_map(|(increase, samples)| SeriesSummary::Increase { increase, samples });
    let counts = proptest::collection::vec(prop_oneof![0_u64..9, any::<u64>()], BUCKET_BOUNDS.len() + 1);
    let distribution =
        (prop_oneof![0_u64..9, any::<u64>()], quantity(), counts).prop_map(|(count, sum, counts)| {
            let buckets = Buckets::approximate_from_bounds(&BUCKET_BOUNDS, &counts).unwrap_or_default();
            SeriesSummary::Distribution { count, sum, samples: 1, buckets }
        });
    let series = prop_oneof![level, increase, distribution];
    proptest::collection::btree_map((0_u8..4).prop_map(task_series_key), series, 0..4)
        .prop_map(|series| WindowSummary { series })
}

/// A committee with at least a quorum of reports: the honest replicas' samples, which are mostly identical,
/// and up to f arbitrary reports.
#[derive(Clone, Debug)]
struct MergeScenario {
    n: usize,
    faults: usize,
    honest: Vec<SamplesByTask>,
    wrong: Vec<WindowSummary>,
}

impl MergeScenario {
    fn reports(&self) -> Vec<WindowSummary> {
        self.honest.iter().map(summarize_samples).chain(self.wrong.iter().cloned()).collect()
    }

    /// Returns whether at most f reports are wrong or missing in total.
    fn is_within_the_fault_bound(&self) -> bool {
        self.n - self.honest.len() <= self.faults
    }

    fn honest_range(&self, indicator: &Indicator) -> Option<(Quantity, Quantity)> {
        let own = self
            .honest
            .iter()
            .filter_map(|view| expected_range(indicator.statistic, indicator.combine, view));
        own.reduce(|(low, high), (other_low, other_high)| (low.min(other_low), high.max(other_high)))
    }
}

/// Generates a committee size and at least a quorum of reports, of which up to f are wrong. Each honest
/// replica has a 40% chance of receiving samples of its own instead of the shared ones.
fn arbitrary_scenarios() -> impl Strategy<Value = MergeScenario> {
    (0..COMMITTEE_SIZE_CASES.len())
        .prop_flat_map(|index| {
            let (n, faults, quorum) = COMMITTEE_SIZE_CASES[index];
            (Just((n, faults)), quorum..=n, 0..=faults)
        })
        .prop_flat_map(|((n, faults), counted, wrong)| {
            let views = (
                arbitrary_samples_by_task(),
                proptest::collection::vec(
                    proptest::option::weighted(0.4, arbitrary_samples_by_task()),
                    counted - wrong,
                ),
            );
            let honest = views.prop_map(|(shared, own)| {
                own.into_iter().map(|own| own.unwrap_or_else(|| shared.clone())).collect()
            });
            (Just((n, faults)), honest, proptest::collection::vec(arbitrary_report(), wrong))
        })
        .prop_map(|((n, faults), honest, wrong)| MergeScenario { n, faults, honest, wrong })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(600))]

    #[test]
    fn f_wrong_reports_cannot_move_any_statistic_out_of_the_honest_range(case in arbitrary_scenarios()) {
        let reports = case.reports();
        let merged = count_reports(case.n, &reports);
        for indicator in all_test_indicators() {
            let MergeOutcome::Value(Interval { low, median, high }) = merged.merge_in_window(&indicator) else { continue };
            let range = case.honest_range(&indicator);
            prop_assert!(range.is_some(), "{indicator:?}: a value that no honest replica has");
            let (least, most) = range.expect("checked above");
            prop_assert!(low <= median && median <= high, "{indicator:?}");
            prop_assert!(least <= median && median <= most, "{indicator:?}: {median} is not in {least}..{most}");
            if case.is_within_the_fault_bound() {
                prop_assert!(least <= low && high <= most, "{indicator:?}: {low}..{high} is not in {least}..{most}");
            }
        }
        // Check the individual series, which dashboards show.
        for (shown, statistics) in merged.merge_all_series() {
            let of_one = |view: &SamplesByTask| -> SamplesByTask {
                view.iter().filter(|(task, _)| task_series_key(**task) == shown).map(|(task, seen)| (*task, seen.clone())).collect()
            };
            let alone = MergeScenario { honest: case.honest.iter().map(of_one).collect(), ..case.clone() };
            for (statistic, Interval { low, median, high }) in statistics {
                let indicator = all_test_indicators().find(|one| one.statistic == statistic && one.combine == SeriesAggregation::Min);
                let range = alone.honest_range(&indicator.expect("every statistic has an indicator"));
                prop_assert!(range.is_some(), "{statistic:?} of a series that no honest replica has");
                let (least, most) = range.expect("checked above");
                prop_assert!(least <= median && median <= most);
                prop_assert!(!case.is_within_the_fault_bound() || (least <= low && high <= most));
            }
        }
    }

    #[test]
    fn identical_honest_reports_merge_to_their_own_value(case in arbitrary_scenarios(), shared in arbitrary_samples_by_task()) {
        let case = MergeScenario { honest: vec![shared.clone(); case.honest.len()], ..case };
        let reports = case.reports();
        let merged = count_reports(case.n, &reports);
        let alone = [summarize_samples(&shared)];
        for indicator in all_test_indicators() {
            let own = expected_range(indicator.statistic, indicator.combine, &shared);
            // In a committee of one, the merged value is that of the only report.
            let expected = count_reports(1, &alone).merge_in_window(&indicator);
            match (expected, own) {
                (MergeOutcome::NoSamples, None) => {}
                (MergeOutcome::Value(Interval { low, median, high }), Some((least, most))) => {
                    let is_quantile = matches!(indicator.statistic, Statistic::P50 | Statistic::P90 | Statistic::P99);
                    prop_assert!(least <= low && high == most, "{low}..{high} is not {least}..{most}");
                    prop_assert!(is_quantile || low == median && median == high);
                }
                (MergeOutcome::Value(_) | MergeOutcome::NoSamples | MergeOutcome::Unknown, _) => {
                    return Err(TestCaseError::fail(format!("{indicator:?}: merged to {expected:?}, but the samples give {own:?}")));
                }
            }
            match (merged.merge_in_window(&indicator), expected) {
                (got, expected) if case.is_within_the_fault_bound() => prop_assert_eq!(got, expected),
                (MergeOutcome::Value(got), MergeOutcome::Value(expected)) => prop_assert_eq!(got.median, expected.median),
                // More than f reports are missing or wrong, so the result may be unknown, but it must not be
                // false.
                (MergeOutcome::Unknown, _) => {}
                (got, expected) => prop_assert_eq!(got, expected),
            }
        }
    }

    /// Checks that with three reports from four replicas, the merged interval contains both honest values,
    /// whatever the third report says. A threshold between the two honest values therefore falls inside the
    /// interval, and its finding is reported as disputed.
    #[test]
    fn with_three_of_four_reports_the_interval_contains_every_honest_value(
        honest in proptest::collection::vec(-50_i64..50, 2..=3),
        wrong in any::<i64>(),
    ) {
        let values: Vec<i64> = honest.iter().copied().chain([wrong]).take(3).collect();
        let reports: Vec<WindowSummary> =
            values.iter().map(|value| summarize_samples(&SamplesByTask::from([(0, RawSamples::Level(vec![*value]))]))).collect();
        let indicator = all_test_indicators().next().expect("the first indicator uses the last value");
        let MergeOutcome::Value(Interval { low, high, .. }) = count_reports(4, &reports).merge_in_window(&indicator) else {
            return Err(TestCaseError::fail("three of four reports must produce a value"));
        };
        for value in honest {
            prop_assert!(low <= to_quantity(value) && to_quantity(value) <= high);
        }
    }

    #[test]
    fn wrong_reports_cannot_change_whether_there_are_samples(case in arbitrary_scenarios(), shared in arbitrary_samples_by_task()) {
        // If no honest replica has samples, the result is "no samples" or unknown.
        let silent = MergeScenario { honest: vec![SamplesByTask::new(); case.honest.len()], ..case.clone() };
        let reports = silent.reports();
        for indicator in all_test_indicators() {
            let merged = count_reports(silent.n, &reports).merge_in_window(&indicator);
            let output = merged == MergeOutcome::NoSamples || (!silent.is_within_the_fault_bound() && merged == MergeOutcome::Unknown);
            prop_assert!(output, "{indicator:?}: {merged:?}");
        }
        prop_assert!(count_reports(silent.n, &reports).merge_all_series().is_empty());
        // If all honest replicas have samples, f other reports cannot make the result "no samples".
        let received = MergeScenario { honest: vec![shared.clone(); case.honest.len()], ..case };
        let reports = received.reports();
        for indicator in all_test_indicators().filter(|one| expected_range(one.statistic, one.combine, &shared).is_some()) {
            prop_assert_ne!(count_reports(received.n, &reports).merge_in_window(&indicator), MergeOutcome::NoSamples);
        }
    }

    #[test]
    fn neither_the_order_of_reports_nor_how_they_are_grouped_matters(
        (case, order) in arbitrary_scenarios().prop_flat_map(|case| {
            let indices: Vec<usize> = (0..case.honest.len() + case.wrong.len()).collect();
            (Just(case), Just(indices).prop_shuffle())
        }),
    ) {
        let reports = case.reports();
        let shuffled: Vec<WindowSummary> = order.iter().map(|index| reports[*index].clone()).collect();
        let mut grouped: Vec<ReportGroup<'_>> = Vec::new();
        for summary in &shuffled {
            match grouped.iter_mut().find(|weighted| weighted.summary == summary) {
                Some(weighted) => weighted.reports += 1,
                None => grouped.push(ReportGroup { summary, reports: 1, missed: &MissedSamples::Nothing, earlier: None }),
            }
        }
        let size = CommitteeSize::new(case.n).expect("a possible size");
        let first = count_reports(case.n, &reports);
        let second = count_reports(case.n, &shuffled);
        let third = CountedReports::new(Rules::Three, size, grouped, BTreeSet::new());
        for indicator in all_test_indicators() {
            let expected = first.merge_in_window(&indicator);
            prop_assert_eq!(second.merge_in_window(&indicator), expected);
            prop_assert_eq!(third.merge_in_window(&indicator), expected);
        }
        prop_assert_eq!(second.merge_all_series(), first.merge_all_series());
        prop_assert_eq!(third.merge_all_series(), first.merge_all_series());
    }
}
