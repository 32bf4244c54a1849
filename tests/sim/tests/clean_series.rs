//! Checks that the learning detectors rarely raise false alarms on clean series of every kind. The test is in
//! this crate because the simulator is built with optimisations. Without them, millions of samples take
//! minutes.

use quorate_analyze::series::{
    Detector, LevelShift, Limit, Outlier, SOON, Sample,
    clean::{Clean, CleanSeries},
};
use quorate_types::{Quantity, Sensitivity, UnixMillis};

const SEEDS: u64 = 8;
const LENGTH: usize = 10_000;

/// The known noisy combinations of detector and series, each with its higher alarm limit. These series have
/// noise with frequent new extremes, or steps that last for hours.
const LOUD: [(&str, CleanSeries, usize); 7] = [
    ("level-shift", CleanSeries::Steps, 10),
    ("incidents", CleanSeries::Remembering, 4),
    ("incidents", CleanSeries::HeavyTailed, 13),
    ("incidents", CleanSeries::Skewed, 9),
    ("incidents", CleanSeries::Steps, 5),
    ("outlier", CleanSeries::HeavyTailed, 14),
    ("outlier", CleanSeries::Skewed, 6),
];

/// Returns one new detector of each kind.
fn detectors() -> [(&'static str, Detector); 4] {
    let limit = Quantity::from_f64(1e6).expect("the limit is in range");
    [
        ("level-shift", Detector::LevelShift(LevelShift::new())),
        ("limit", Detector::Limit(Limit::new(limit, SOON))),
        ("incidents", Detector::Incidents(Box::default())),
        ("outlier", Detector::Outlier(Box::default())),
    ]
}

/// Counts the alarms that a detector raises. Consecutive findings count as one alarm.
fn alarms(mut detector: Detector, samples: impl Iterator<Item = Sample>) -> usize {
    let mut was_found = false;
    let begins = samples.filter(|sample| {
        let is_found = detector.look(*sample).finding.is_some();
        !std::mem::replace(&mut was_found, is_found) && is_found
    });
    begins.count()
}

#[test]
fn clean_series_give_fewer_than_three_alarms_in_ten_thousand_samples() {
    for (name, detector) in detectors() {
        for kind in CleanSeries::ALL {
            let alarms: Vec<usize> = (100..100 + SEEDS)
                .map(|seed| alarms(detector.clone(), Clean::new(kind, seed).take(LENGTH)))
                .collect();
            let sum: usize = alarms.iter().sum();
            let known = LOUD.iter().find(|(loud, on, _)| (*loud, *on) == (name, kind));
            let most = known.map_or(3, |(_, _, most)| *most);
            assert!(
                sum < most * usize::try_from(SEEDS).expect("the seed count fits in a usize"),
                "{name} on {kind:?}: {alarms:?} alarms by seed"
            );
        }
    }
}

/// Counts the alarms over eight days, one day per seed, with a sample every ten seconds.
#[test]
fn outlier_gives_as_many_false_alarms_a_day_as_the_docs_say() {
    const SAMPLES_A_DAY: u64 = 8640;
    let of_day = |sensitivity, kind, seed| {
        let samples = Clean::new(kind, seed).zip(0..SAMPLES_A_DAY);
        let samples = samples.map(|(sample, index)| Sample { at: UnixMillis::new(10_000 * index), ..sample });
        alarms(Detector::Outlier(Box::new(Outlier::new(sensitivity))), samples)
    };
    let found = [Sensitivity::Low, Sensitivity::Normal, Sensitivity::High].map(|sensitivity| {
        [CleanSeries::Noisy, CleanSeries::Daily, CleanSeries::HeavyTailed]
            .map(|kind| (100..100 + SEEDS).map(|seed| of_day(sensitivity, kind, seed)).sum::<usize>())
    });
    assert_eq!(found, [[0, 0, 5], [0, 0, 13], [14, 3, 17]]);
}
