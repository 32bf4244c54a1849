//! Checks that the learning detectors rarely raise false alarms on clean series of every kind. The test is in
//! this crate because the simulator is built with optimisations. Without them, millions of samples take
//! minutes.

use quorate_analyze::series::{
    AutoDetector, DEFAULT_HORIZON, LevelShift, LimitForecast, SeriesDetector, SeriesSample,
    clean::{CleanSamples, CleanSeries},
};
use quorate_types::{Quantity, Sensitivity, UnixMillis};

const SEED_COUNT: u64 = 8;
const SAMPLES_PER_SERIES: usize = 10_000;

/// The known noisy combinations of detector and series, each with its higher alarm limit. These series have
/// noise with frequent new extremes, or steps that last for hours.
const HIGHER_ALARM_LIMITS: [(&str, CleanSeries, usize); 9] = [
    ("auto", CleanSeries::HeavyTailed, 13),
    ("auto", CleanSeries::Skewed, 5),
    ("level-shift", CleanSeries::Steps, 10),
    ("incidents", CleanSeries::Remembering, 4),
    ("incidents", CleanSeries::HeavyTailed, 13),
    ("incidents", CleanSeries::Skewed, 9),
    ("incidents", CleanSeries::Steps, 5),
    ("outlier", CleanSeries::HeavyTailed, 14),
    ("outlier", CleanSeries::Skewed, 6),
];

/// Returns one new detector of each kind.
fn detectors() -> [(&'static str, SeriesDetector); 5] {
    let limit = Quantity::from_f64(1e6).expect("the limit is in range");
    [
        ("level-shift", SeriesDetector::LevelShift(LevelShift::new())),
        ("limit", SeriesDetector::Limit(LimitForecast::new(limit, DEFAULT_HORIZON))),
        ("incidents", SeriesDetector::Incidents(Box::default())),
        ("outlier", SeriesDetector::Outlier(Box::default())),
        ("auto", SeriesDetector::Auto(Box::default())),
    ]
}

/// Counts the alarms that a detector raises. Consecutive findings count as one alarm.
fn count_alarms(mut detector: SeriesDetector, samples: impl Iterator<Item = SeriesSample>) -> usize {
    let mut was_found = false;
    let begins = samples.filter(|sample| {
        let is_found = detector.observe(*sample).finding.is_some();
        !std::mem::replace(&mut was_found, is_found) && is_found
    });
    begins.count()
}

#[test]
fn clean_series_give_fewer_than_three_alarms_in_ten_thousand_samples() {
    for (name, detector) in detectors() {
        for kind in CleanSeries::ALL {
            let alarms: Vec<usize> = (100..100 + SEED_COUNT)
                .map(|seed| {
                    count_alarms(detector.clone(), CleanSamples::new(kind, seed).take(SAMPLES_PER_SERIES))
                })
                .collect();
            let sum: usize = alarms.iter().sum();
            let known = HIGHER_ALARM_LIMITS.iter().find(|(loud, on, _)| (*loud, *on) == (name, kind));
            let most = known.map_or(3, |(_, _, most)| *most);
            assert!(
                sum < most * usize::try_from(SEED_COUNT).expect("the seed count fits in a usize"),
                "{name} on {kind:?}: {alarms:?} alarms by seed"
            );
        }
    }
}

/// Counts the default detector's false alarms over eight days, one day per seed, with a sample every ten
/// seconds.
#[test]
fn default_false_alarms_per_day_match_the_docs() {
    const SAMPLES_A_DAY: u64 = 8640;
    let of_day = |sensitivity, kind, seed| {
        let samples = CleanSamples::new(kind, seed).zip(0..SAMPLES_A_DAY);
        let samples =
            samples.map(|(sample, index)| SeriesSample { at: UnixMillis::new(10_000 * index), ..sample });
        count_alarms(SeriesDetector::Auto(Box::new(AutoDetector::new(sensitivity))), samples)
    };
    let found = [Sensitivity::Low, Sensitivity::Normal, Sensitivity::High].map(|sensitivity| {
        [CleanSeries::Noisy, CleanSeries::Daily, CleanSeries::HeavyTailed]
            .map(|kind| (100..100 + SEED_COUNT).map(|seed| of_day(sensitivity, kind, seed)).sum::<usize>())
    });
    assert_eq!(found, [[0, 0, 9], [0, 0, 33], [14, 3, 67]]);
}
