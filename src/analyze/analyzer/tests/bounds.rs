//! Tests for readings that are only a lower bound or a histogram bucket (rules 3).

use super::{
    Condition, IndicatorReading, Interval, Quantity, Symptom, ThresholdSide, as_confirmed_windows,
    exact_reading, run_policy, threshold_condition,
};
use quorate_documents::policy::DetectorSpec;
use quorate_types::Millis;

fn lower_bound_reading(value: i64) -> IndicatorReading {
    IndicatorReading::Fresh(Interval::point(Quantity::from_i64(value)).without_upper_bound())
}

fn histogram_bucket_reading(lower: i64, upper: i64) -> IndicatorReading {
    IndicatorReading::Fresh(Interval::from_bounds(
        Quantity::from_i64(lower).plus(Quantity::from_nanos(1)),
        Quantity::from_i64(upper),
    ))
}

fn detect_symptoms(condition: Condition, readings: &[IndicatorReading]) -> Vec<Option<Symptom>> {
    run_policy(condition, &as_confirmed_windows(readings))
        .into_iter()
        .map(|found| found.map(|(symptom, _)| symptom))
        .collect()
}

const THRESHOLD_SYMPTOM: Option<Symptom> = Some(Symptom::Threshold);
const DISPUTED_SYMPTOM: Option<Symptom> = Some(Symptom::Disputed);

#[test]
fn a_lower_bound_can_start_but_not_end_an_above_threshold_symptom() {
    let readings = [
        lower_bound_reading(2),
        lower_bound_reading(25),
        lower_bound_reading(0),
        exact_reading(10),
        exact_reading(5),
    ];
    assert_eq!(
        detect_symptoms(threshold_condition(ThresholdSide::Above, 20, 5, 0), &readings),
        [None, THRESHOLD_SYMPTOM, DISPUTED_SYMPTOM, THRESHOLD_SYMPTOM, None]
    );
}

#[test]
fn a_lower_bound_never_starts_a_below_threshold_symptom() {
    let readings = [lower_bound_reading(0), exact_reading(3), exact_reading(0), lower_bound_reading(9)];
    assert_eq!(
        detect_symptoms(threshold_condition(ThresholdSide::Below, 1, 5, 0), &readings),
        [DISPUTED_SYMPTOM, None, THRESHOLD_SYMPTOM, None]
    );
}

#[test]
fn a_threshold_on_a_bucket_boundary_is_never_disputed() {
    let readings = [
        histogram_bucket_reading(1_000, 5_000),
        histogram_bucket_reading(5_000, 10_000),
        histogram_bucket_reading(1_000, 5_000),
        histogram_bucket_reading(500, 1_000),
    ];
    assert_eq!(
        detect_symptoms(threshold_condition(ThresholdSide::Above, 5_000, 1_000, 0), &readings),
        [None, THRESHOLD_SYMPTOM, THRESHOLD_SYMPTOM, None]
    );
    assert_eq!(
        detect_symptoms(threshold_condition(ThresholdSide::Above, 2_000, 1_000, 0), &readings[..1]),
        [DISPUTED_SYMPTOM]
    );
}

#[test]
fn a_reading_that_straddles_the_threshold_restarts_the_hold_time() {
    let readings =
        [exact_reading(30), lower_bound_reading(1), exact_reading(30), exact_reading(30), exact_reading(30)];
    assert_eq!(
        detect_symptoms(threshold_condition(ThresholdSide::Above, 20, 5, 20), &readings),
        [None, None, None, None, THRESHOLD_SYMPTOM]
    );
}

#[test]
fn a_lower_bound_reading_is_an_outlier_if_unusually_high_but_not_if_low() {
    let outlier = || Condition::Detection { detection: Box::new(DetectorSpec::Outlier), hold: Millis::ZERO };
    let last = |reading| {
        let usual = (0..700).map(|nth| exact_reading(1_000 + nth * 7 % 13));
        detect_symptoms(outlier(), &usual.chain([reading]).collect::<Vec<_>>()).pop().flatten()
    };
    assert_eq!(
        [exact_reading(3), lower_bound_reading(3), lower_bound_reading(9_000)].map(last),
        [Some(Symptom::Outlier), None, Some(Symptom::Outlier)]
    );
}
