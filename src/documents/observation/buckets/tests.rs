//! Tests that compare histogram buckets with the individual values that they summarize.

use proptest::prelude::*;

use super::{Buckets, BucketsError, MAX_BUCKETS, MAX_REPORTED_BUCKETS};
use quorate_types::Quantity;

fn positive_buckets(scale: i64, offset: i64, counts: &[u64]) -> Result<Buckets, BucketsError> {
    Buckets::from_exponential_counts(scale, 0, (0, &[]), (offset, counts))
}

fn assert_near(value: Option<Quantity>, expected: f64, share: f64) {
    let value = value.expect("there are values").to_f64();
    assert!((value - expected).abs() <= expected.abs() * share + 1e-9, "{value} is not about {expected}");
}

/// Builds the buckets that a client using this scale would send for these values.
fn buckets_from_values(scale: i8, values: &[f64]) -> Buckets {
    let one = |value: &f64| {
        let size = if *value == 0.0 { 1.0 } else { value.abs() };
        let index = size.log2() * f64::from(1 << scale);
        #[expect(clippy::cast_possible_truncation, reason = "small numbers of a test")]
        let index = index.ceil() as i64 - 1;
        let side = |is: bool| (index, if is { &[1][..] } else { &[] });
        Buckets::from_exponential_counts(
            scale.into(),
            u64::from(*value == 0.0),
            side(*value < 0.0),
            side(*value > 0.0),
        )
        .expect("it is a bucket")
    };
    values.iter().map(one).fold(Buckets::default(), |all, one| all.merge(&one))
}

#[test]
fn the_quantile_of_a_single_value_at_the_finest_scale_is_that_value() {
    let buckets = positive_buckets(20, 5_654_254, &[1]).expect("SDKs send this for one value of 42");
    assert_near(buckets.quantile(500), 42.0, 1e-5);
    assert_near(buckets.limit_buckets(0).quantile(1_000), 2.0_f64.powi(97), 0.5);
}

#[test]
fn out_of_range_buckets_are_rejected_without_overflow() {
    let table = [
        (positive_buckets(20, i64::MAX, &[1, 1]), BucketsError::Index),
        (positive_buckets(-10, i64::MIN, &[0, 1]), BucketsError::Index),
        (positive_buckets(0, 2_000, &[1]), BucketsError::Index),
        (positive_buckets(20, i64::from(i32::MAX), &[1]), BucketsError::Index),
        (positive_buckets(21, 0, &[1]), BucketsError::Scale),
        (positive_buckets(i64::MAX, 0, &[1]), BucketsError::Scale),
        (positive_buckets(-11, 0, &[1]), BucketsError::Scale),
        (positive_buckets(0, 0, &[1; 20_000]), BucketsError::Index),
        (Buckets::approximate_from_bounds(&[1.0, 1.0], &[1, 1, 1]), BucketsError::Bounds),
        (Buckets::approximate_from_bounds(&[1.0, f64::NAN], &[1, 1, 1]), BucketsError::Bounds),
    ];
    for (index, (buckets, error)) in table.into_iter().enumerate() {
        assert_eq!(buckets, Err(error), "{index}");
    }
    // The index of an empty bucket is ignored, even if it is out of range.
    assert_eq!(positive_buckets(20, i64::MAX, &[0, 0]), Ok(Buckets::default()));
    let full = positive_buckets(-10, 0, &[u64::MAX]).expect("it is a bucket");
    assert_near(full.merge(&full).quantile(999), 1e29, 1e-9);
    let tiny = positive_buckets(20, -1_100 << 20, &[3]).expect("it is a bucket");
    assert_eq!(tiny.quantile(500), Some(Quantity::ZERO));
}

#[test]
fn a_quantile_of_explicit_buckets_is_the_upper_bound_capped_at_the_last_bound() {
    let bounds = [-4.0, 0.0, 0.1, 50.0, 1_000.0];
    let counts = [1, 1, 2, 4, 1, 1];
    let buckets = Buckets::approximate_from_bounds(&bounds, &counts).expect("the bounds rise");
    let width = 0.003;
    for (thousandths, expected) in
        [(100, -4.0), (200, 0.0), (400, 0.1), (500, 50.0), (800, 50.0), (900, 1_000.0), (1_000, 1_000.0)]
    {
        assert_near(buckets.quantile(thousandths), expected, width);
    }
    // A power of two is the upper bound of a bucket, not the start of the next one.
    let exact = Buckets::approximate_from_bounds(&[64.0], &[1, 0]).expect("the bounds rise");
    assert_eq!(exact.quantile(500), Some(Quantity::from_i64(64)));
    let huge = Buckets::approximate_from_bounds(&[1e30, 1.5e300], &[1, 1, 1]).expect("the bounds rise");
    assert_near(huge.quantile(500), 1e29, 1e-9);
    assert!(Buckets::approximate_from_bounds(&[], &[5]).is_ok_and(|buckets| buckets.is_empty()));
    assert_eq!(Buckets::default().quantile(500), None);
}

#[test]
fn too_many_buckets_become_wider_and_lose_no_value() {
    let buckets = positive_buckets(5, -2_000, &[1; 4_000]).expect("they are buckets");
    assert!(buckets.bucket_count() <= MAX_BUCKETS);
    assert_near(buckets.quantile(1_000), 2.0_f64.powi(2_000 / 32), 1.0);
    let reported = buckets.limit_buckets(MAX_REPORTED_BUCKETS);
    assert!(reported.bucket_count() <= MAX_REPORTED_BUCKETS);
    let count: u64 = reported.positive.iter().map(|(_, count)| count).sum();
    assert_eq!(count, 4_000);
}

#[test]
fn invalid_buckets_cannot_be_decoded() {
    let good = positive_buckets(3, 10, &[1, 2]).expect("they are buckets");
    let bytes = borsh::to_vec(&good).expect("memory can be written");
    assert_eq!(borsh::from_slice::<Buckets>(&bytes).expect("the bytes were just encoded"), good);
    for buckets in [
        Buckets { scale: 30, ..good.clone() },
        Buckets { positive: vec![(2, 1), (1, 1)], ..good.clone() },
        Buckets { positive: vec![(2, 1), (2, 1)], ..good.clone() },
        Buckets { positive: vec![(2, 0)], ..good.clone() },
        Buckets { negative: vec![(i32::MAX, 1)], ..good.clone() },
        Buckets { positive: (0..161).map(|index| (index, 1)).collect(), ..good },
    ] {
        let bytes = borsh::to_vec(&buckets).expect("memory can be written");
        assert!(borsh::from_slice::<Buckets>(&bytes).is_err(), "{buckets:?}");
    }
}

fn any_values() -> impl Strategy<Value = Vec<f64>> {
    let value = prop_oneof![Just(0.0), 1e-6..1e9, 1.0..2.0, -1e5..-1e-3, Just(1.0), Just(1_024.0)];
    prop::collection::vec(value, 1..120)
}

proptest! {
    #[test]
    fn a_quantile_is_never_below_the_true_one_and_above_it_by_less_than_a_bucket(
        mut values in any_values(),
        thousandths in 1_u64..=1_000,
        scale in 0_i8..=6,
    ) {
        let quantile = buckets_from_values(scale, &values).limit_buckets(usize::MAX).quantile(thousandths);
        values.sort_by(f64::total_cmp);
        let rank = (values.len() * usize::try_from(thousandths).expect("small")).div_ceil(1_000);
        let truth = values[rank - 1];
        let found = quantile.expect("there are values").to_f64();
        let factor = (0..scale).fold(2.0_f64, |root, _| root.sqrt());
        let width = truth.abs() * (factor - 1.0);
        prop_assert!(found >= truth - truth.abs() * 1e-9 - 1e-8, "{found} is below {truth}");
        prop_assert!(found <= truth + width * 1.000_001 + 1e-8, "{found} is far above {truth}");
    }

    #[test]
    fn adding_histograms_is_commutative_and_associative(
        groups in prop::collection::vec((0_i8..=12, any_values()), 1..6),
        most in 2_usize..40,
    ) {
        let parts: Vec<Buckets> = groups.iter().map(|(scale, values)| buckets_from_values(*scale, values)).collect();
        let add = |all: Buckets, part: &Buckets| all.merge(part).limit_buckets(most);
        let forward = parts.iter().fold(Buckets::default(), add);
        let backward = parts.iter().rev().fold(Buckets::default(), add);
        prop_assert_eq!(&forward, &backward);
        let at_once = parts.iter().fold(Buckets::default(), |all, part| all.merge(part)).limit_buckets(most);
        prop_assert_eq!(forward, at_once);
    }

    #[test]
    fn the_difference_of_two_histograms_counts_the_added_values(
        before in any_values(),
        after in any_values(),
        scales in (0_i8..=6, 0_i8..=6),
    ) {
        let (before, after) = (buckets_from_values(scales.0, &before), buckets_from_values(scales.1, &after));
        let all = before.merge(&after);
        let since = all.increase_since(&before);
        prop_assert_eq!(since.quantile(1_000).is_some(), true);
        let count = |buckets: &Buckets| {
            let sides = buckets.negative.iter().chain(&buckets.positive);
            sides.map(|(_, count)| count).sum::<u64>() + buckets.zero
        };
        prop_assert_eq!(count(&since), count(&after));
    }
}

mod exact {
    use proptest::{collection::vec, prelude::*};

    use super::super::Buckets;
    use crate::finding::Interval;
    use quorate_types::Quantity;

    const DEFAULT_BOUNDS: [f64; 6] = [0.0, 5.0, 10.0, 1_000.0, 7_500.0, 10_000.0];

    fn histogram(bounds: &[f64], values: &[f64], has_extremes: bool) -> Buckets {
        let mut counts = vec![0; bounds.len() + 1];
        values.iter().for_each(|value| counts[bounds.partition_point(|bound| bound < value)] += 1);
        let extreme =
            |pick: fn(f64, f64) -> f64| values.iter().copied().reduce(pick).filter(|_| has_extremes);
        let buckets = Buckets::from_explicit_bounds(bounds, &counts).expect("the bounds rise");
        buckets.with_extremes(values.len() as u64, extreme(f64::min), extreme(f64::max))
    }

    fn format_p90_range(buckets: &Buckets, count: u64) -> String {
        let (low, high) = buckets.quantile_range(900, count).expect("it has values");
        Interval::from_bounds(low, high).to_string()
    }

    #[test]
    fn the_minimum_and_maximum_narrow_a_bucket() {
        assert_eq!(format_p90_range(&histogram(&DEFAULT_BOUNDS, &[0.01, 0.03], true), 2), "0.01..0.03");
        assert_eq!(format_p90_range(&histogram(&DEFAULT_BOUNDS, &[0.01, 0.03], false), 2), "0..5");
        assert_eq!(
            format_p90_range(&histogram(&DEFAULT_BOUNDS, &[290_000.0, 310_000.0], true), 2),
            "290000..310000"
        );
        assert_eq!(
            format_p90_range(&histogram(&DEFAULT_BOUNDS, &[290_000.0, 310_000.0], false), 2),
            "more than 10000"
        );
        assert_eq!(format_p90_range(&histogram(&[], &[2.0, 3.0], true), 2), "2..3");
        assert_eq!(histogram(&[], &[2.0, 3.0], false).quantile_range(900, 2), None);
    }

    #[test]
    fn values_missing_from_the_buckets_widen_the_quantile_range() {
        assert_eq!(format_p90_range(&histogram(&DEFAULT_BOUNDS, &[7.0; 9], false), 10), "5..10");
        assert_eq!(format_p90_range(&histogram(&DEFAULT_BOUNDS, &[7.0; 5], false), 10), "more than 5");
    }

    #[test]
    fn changed_bounds_make_the_difference_of_cumulative_histograms_empty() {
        let (before, after) = (histogram(&[5.0], &[1.0], false), histogram(&[5.0], &[1.0, 7.0], false));
        assert_eq!(format_p90_range(&after.increase_since(&before), 1), "more than 5");
        assert!(histogram(&[6.0], &[1.0, 7.0], false).increase_since(&before).is_empty());
    }

    proptest! {
        #[test]
        fn the_quantile_range_contains_the_true_quantile_for_any_bucket_bounds(
            points in vec((proptest::collection::btree_set(0_u16..400, 1..200), vec(0_u16..500, 1..200), any::<bool>()), 1..4),
            thousandths in prop_oneof![Just(500_u64), Just(900), Just(990)],
        ) {
            let (mut all, mut values) = (Buckets::default(), Vec::new());
            for (bounds, own, has_extremes) in points {
                let bounds: Vec<f64> = bounds.into_iter().map(f64::from).collect();
                all = all.merge(&histogram(&bounds, &own.iter().copied().map(f64::from).collect::<Vec<_>>(), has_extremes));
                values.extend(own);
            }
            let bytes = borsh::to_vec(&all).expect("in memory");
            prop_assert_eq!(borsh::from_slice::<Buckets>(&bytes).ok(), Some(all.clone()));
            values.sort_unstable();
            let count = values.len() as u64;
            let rank = usize::try_from((count * thousandths).div_ceil(1_000)).expect("it is small");
            let (low, high) = all.quantile_range(thousandths, count).expect("it has values");
            prop_assert!((low..=high).contains(&Quantity::from_u64(values[rank - 1].into())));
        }
    }
}
