//! Tests for the series detectors: first the inputs and expected findings of each detector, then the
//! properties that all of them share.

mod services;

use super::{
    Anomaly, BacklogState, BurnRate, DEFAULT_HORIZON, DetectorVerdict, FINDING_THRESHOLD, Holt,
    IncidentDetector, LevelShift, LimitForecast, MAX_STATE_BYTES, Novelty, Outlier, RangeDetector,
    SeriesDetector, SeriesSample, Stall,
    clean::{CleanSamples, CleanSeries},
    sample::count_to_f64,
};
use quorate_types::{Digest, Hasher, Quantity, Sensitivity, UnixMillis};

const SERIES_LENGTH: usize = 10_000;
const FIVE_MINUTES_MS: u64 = 300_000;

fn quantity(value: f64) -> Quantity {
    Quantity::from_f64(value).expect("the value is in range")
}

fn sample_at(index: u64, value: f64) -> SeriesSample {
    SeriesSample { at: UnixMillis::new(1_700_000_000_000 + FIVE_MINUTES_MS * index), value: quantity(value) }
}

/// Returns a new detector of each kind, with its name.
fn all_detectors() -> [(&'static str, SeriesDetector); 10] {
    [
        ("novelty", SeriesDetector::Novelty(Box::default())),
        ("holt", SeriesDetector::Holt(Holt::new())),
        ("range", SeriesDetector::Range(RangeDetector::new())),
        ("level-shift", SeriesDetector::LevelShift(LevelShift::new())),
        (
            "burn-rate",
            SeriesDetector::BurnRate(BurnRate::new(quantity(0.999)).expect("the objective is valid")),
        ),
        ("limit", SeriesDetector::Limit(LimitForecast::new(quantity(1e6), DEFAULT_HORIZON))),
        ("stall", SeriesDetector::Stall(Stall::new())),
        ("incidents", SeriesDetector::Incidents(Box::default())),
        ("outlier", SeriesDetector::Outlier(Box::default())),
        ("auto", SeriesDetector::Auto(Box::default())),
    ]
}

fn detector_by_name(name: &str) -> SeriesDetector {
    let found = all_detectors().into_iter().find(|(other, _)| *other == name);
    found.map(|(_, detector)| detector).expect("a detector with that name exists")
}

/// Returns the indexes of the samples that produce a finding.
fn finding_indexes(name: &str, samples: impl IntoIterator<Item = SeriesSample>) -> Vec<usize> {
    let mut detector = detector_by_name(name);
    let verdicts = samples.into_iter().map(|sample| detector.observe(sample));
    verdicts.enumerate().filter(|(_, verdict)| verdict.finding.is_some()).map(|(index, _)| index).collect()
}

/// Returns an anomaly-free series with `by` added to the samples in `from..until`.
fn series_with_offset(
    kind: CleanSeries,
    seed: u64,
    from: u64,
    until: u64,
    by: f64,
) -> impl Iterator<Item = SeriesSample> {
    CleanSamples::new(kind, seed).take(SERIES_LENGTH).zip(0..).map(move |(sample, index)| {
        let by = if (from..until).contains(&index) { quantity(by) } else { Quantity::ZERO };
        SeriesSample { value: sample.value.plus(by), ..sample }
    })
}

#[test]
fn novelty_reports_a_new_value_immediately_and_then_cools_down() {
    for kind in [CleanSeries::Noisy, CleanSeries::Trending, CleanSeries::Daily, CleanSeries::Weekly] {
        let alarms = finding_indexes("novelty", series_with_offset(kind, 1, 6000, 6040, 150.0));
        let near: Vec<_> = alarms.iter().filter(|index| (6000..6400).contains(*index)).collect();
        assert_eq!(near, [&6000], "{kind:?}: {alarms:?}");
    }
}

#[test]
fn novelty_reports_a_series_that_is_stuck_at_its_nightly_low() {
    // The series stays at its nightly low for a day. No single value is new, but its pair with the mean is.
    let samples = CleanSamples::new(CleanSeries::Daily, 3).take(SERIES_LENGTH).zip(0_u64..);
    let level = CleanSamples::new(CleanSeries::Constant, 3).next().expect("the series is endless").value;
    let flat = samples.map(|(sample, index)| {
        let stuck = SeriesSample { value: level.minus(quantity(18.0)), ..sample };
        if (6000..6400).contains(&index) { stuck } else { sample }
    });
    let alarms = finding_indexes("novelty", flat);
    assert!(alarms.iter().any(|index| (6000..=6400).contains(index)), "{alarms:?}");
}

#[test]
fn novelty_findings_do_not_change_when_a_series_is_shifted_or_scaled() {
    let score = |factor: i64, origin: i64| -> Vec<f64> {
        let mut novelty = Novelty::new();
        series_with_offset(CleanSeries::Daily, 2, 5000, 5010, 90.0)
            .map(|sample| {
                let value = sample.value.times(factor).plus(Quantity::from_i64(origin));
                novelty.observe(SeriesSample { value, ..sample }).score
            })
            .collect()
    };
    let plain = score(1, 0);
    for (factor, origin) in [(1, 1_000_000), (1024, 0), (1024, -5_000_000)] {
        let other = score(factor, origin);
        let same = plain.iter().zip(&other).filter(|(one, other)| (*one - *other).abs() < 1e-3).count();
        assert!(same * 1000 >= plain.len() * 995, "{same} of {} at {factor}, {origin}", plain.len());
        assert!(other[5000] >= FINDING_THRESHOLD);
    }
}

/// A service with one sample per minute has five ten-minute outages. The test runs with the outages half an
/// hour, one day and three days apart.
#[test]
fn a_recurring_outage_is_detected_every_time() {
    const SAMPLES_BEFORE_OUTAGES: u64 = 2000;
    for (name, kind) in [
        ("incidents", CleanSeries::Noisy),
        ("incidents", CleanSeries::Daily),
        ("outlier", CleanSeries::Daily),
        ("auto", CleanSeries::Noisy),
        ("auto", CleanSeries::Daily),
    ] {
        for apart in [30, 1440, 3 * 1440] {
            let is_out = |index: u64| {
                index >= SAMPLES_BEFORE_OUTAGES && (index - SAMPLES_BEFORE_OUTAGES) % (apart + 10) < 10
            };
            let samples = CleanSamples::new(kind, 12).zip(0..SAMPLES_BEFORE_OUTAGES + 5 * (apart + 10));
            let samples = samples.map(|(sample, index)| {
                let value = if is_out(index) { Quantity::ZERO } else { sample.value };
                SeriesSample { at: UnixMillis::new(1_700_000_000_000 + 60_000 * index), value }
            });
            let found = finding_indexes(name, samples);
            let in_time = |outage: &u64| {
                let begin = usize::try_from(SAMPLES_BEFORE_OUTAGES + outage * (apart + 10)).expect("small");
                found.iter().any(|index| (begin..begin + 2).contains(index))
            };
            assert_eq!((0..5).filter(in_time).count(), 5, "{name} on {kind:?}, {apart} min apart: {found:?}");
        }
    }
}

/// Returns a daily wave from 20 to 180 with a sample a minute, of which `share` gives the part that remains.
fn daily_wave(days: u64, share: impl Fn(u64) -> f64) -> impl Iterator<Item = SeriesSample> {
    (0..days * 1440).map(move |minute| {
        let wave = 20.0 + 160.0 * count_to_f64((minute % 1440).min(1440 - minute % 1440)) / 720.0;
        let noise = f64::from(Digest::of_value(&minute).as_bytes()[0]) / 40.0;
        SeriesSample { at: UnixMillis::new(60_000 * minute), value: quantity(wave * share(minute) + noise) }
    })
}

#[test]
fn auto_finds_every_drop_within_the_daily_wave_and_not_the_recovery() {
    for (minutes, reported) in [(3, 3), (40, 10)] {
        let share =
            |minute| if minute > 1440 && (700..700 + minutes).contains(&(minute % 1440)) { 0.7 } else { 1.0 };
        let expected = (1..20).flat_map(|day| (700..700 + reported).map(move |minute| day * 1440 + minute));
        assert_eq!(finding_indexes("auto", daily_wave(20, share)), Vec::from_iter(expected));
        assert_eq!(finding_indexes("outlier", daily_wave(20, share)), [0; 0]);
    }
}

#[test]
fn auto_finds_every_short_outage_on_the_steep_part_of_a_wave() {
    for (first, minutes) in [(200, 20), (400, 30), (900, 45)] {
        let starts = Vec::from_iter((1..9).map(|day| day * 1440 + first).chain([5 * 1440 + first + 250]));
        let is_out = |minute| starts.iter().any(|start| (*start..start + minutes).contains(&minute));
        let steep = daily_wave(9, |_| 4.0).zip(0..).map(|(sample, minute)| SeriesSample {
            value: sample.value.minus(quantity(if is_out(minute) { 45.0 } else { 0.0 })),
            ..sample
        });
        let found = finding_indexes("auto", steep);
        let missed =
            Vec::from_iter(starts.iter().filter(|it| !found.contains(&usize::try_from(**it).unwrap())));
        assert!(missed.is_empty(), "{minutes} min: {missed:?}");
    }
}

#[test]
fn auto_finds_hourly_outages_for_days() {
    let is_out = |minute: u64| minute >= 1440 && minute % 60 < 3;
    let samples = daily_wave(4, |_| 0.0).zip(0..).map(|(sample, minute)| SeriesSample {
        value: if is_out(minute) { Quantity::ZERO } else { sample.value.plus(quantity(100.0)) },
        ..sample
    });
    let found = finding_indexes("auto", samples);
    assert_eq!((24..96).filter(|hour| found.contains(&(hour * 60))).count(), 72);
}

#[test]
fn auto_learns_a_nightly_plateau_and_still_finds_it_at_another_time() {
    for hours in [1, 4, 8] {
        let share = |minute| {
            let start = if minute / 1440 == 9 { 900 } else { 120 };
            if (start..start + 60 * hours).contains(&(minute % 1440)) { 0.5 } else { 1.0 }
        };
        let flat = daily_wave(10, |_| 0.0).zip(0..).map(|(sample, minute)| SeriesSample {
            value: sample.value.plus(quantity(200.0 * share(minute))),
            ..sample
        });
        let found = finding_indexes("auto", flat);
        assert!(!found.iter().any(|it| (3 * 1440..9 * 1440).contains(it)), "{hours} h: {found:?}");
        assert!(found.contains(&(9 * 1440 + 900)), "{hours} h: {found:?}");
    }
}

#[test]
fn auto_ignores_a_single_rare_event_but_not_a_burst() {
    let events = |minute: u64| {
        let is_event = Digest::of_value(&minute).as_bytes()[0] == 0;
        if minute == 20_000 { 9.0 } else { f64::from(u8::from(is_event || minute == 10)) }
    };
    let samples = (0..20_010)
        .map(|minute| SeriesSample { at: UnixMillis::new(60_000 * minute), value: quantity(events(minute)) });
    assert_eq!(finding_indexes("auto", samples), [20_000]);
}

#[test]
fn auto_states_the_expected_value_and_has_no_forecast_across_a_gap() {
    let mut detector = detector_by_name("auto");
    let samples = daily_wave(2, |minute| if minute == 2160 { 0.7 } else { 1.0 });
    let found = Vec::from_iter(samples.filter_map(|sample| detector.observe(sample).finding));
    assert!(found.len() == 1 && (178.0..190.0).contains(&found[0].seen.reference_value()), "{found:?}");
    let with_gap = daily_wave(3, |_| 1.0).filter(|it| !(3000..3400).contains(&(it.at.as_millis() / 60_000)));
    assert_eq!(finding_indexes("auto", with_gap), [0; 0]);
}

#[test]
fn the_outlier_detector_accepts_a_lasting_change_and_a_daily_pattern_as_normal() {
    let from = 3000;
    let found = finding_indexes("outlier", series_with_offset(CleanSeries::Noisy, 13, from, u64::MAX, 200.0));
    assert_eq!(found, (3000..3300).collect::<Vec<_>>());
    // A daily batch job at noon may be reported only on the first day, before the pattern is known.
    let batch = |sample: SeriesSample| {
        let is_noon = sample.at.as_millis() / 3_600_000 % 24 == 12;
        if is_noon { SeriesSample { value: sample.value.plus(quantity(300.0)), ..sample } } else { sample }
    };
    let mut detector = detector_by_name("outlier");
    let days = CleanSamples::new(CleanSeries::Noisy, 14).take(30 * 288).map(batch);
    let found: Vec<bool> = days.map(|sample| detector.observe(sample).finding.is_some()).collect();
    assert!(found[288..].iter().all(|found| !found), "the batch job is not reported after the first day");
}

#[test]
fn an_outlier_that_fluctuates_around_the_threshold_is_one_finding() {
    let value = |index: u64| match index {
        1000..1020 => [101.5, 103.0, 101.5],
        _ => [101.0, 100.0, 99.0],
    };
    let samples = (0..1020).map(|index| sample_at(index, value(index)[(index % 3) as usize]));
    // All samples have the same timestamp, so there is no time-of-day history, and the first outlier needs a
    // second one (OUTLIER-8).
    let samples = samples.map(|sample| SeriesSample { at: UnixMillis::new(0), ..sample });
    assert_eq!(finding_indexes("outlier", samples), (1001..1020).collect::<Vec<_>>());
}

#[test]
fn a_single_outlier_is_reported_only_if_it_is_extreme_or_followed_by_another() {
    // The usual distance is 1, so the threshold is 2.
    let table: [(&str, u64, &[f64], &[usize]); 8] = [
        ("one value", 10, &[105.0], &[]),
        ("one extreme value", 10, &[107.0], &[1000]),
        ("one extreme value below the level", 10, &[93.0], &[1000]),
        ("values in a row", 10, &[105.0, 105.0, 105.0], &[1001, 1002]),
        ("a normal value between two outliers", 10, &[105.0, 100.0, 105.0], &[]),
        ("a second value below the threshold", 10, &[105.0, 101.5], &[1001]),
        ("one value at an interval just under five minutes", 299, &[105.0], &[]),
        ("one value at an interval of five minutes", 300, &[105.0], &[1000]),
    ];
    for (what, seconds, values, expected) in table {
        let usual = |count| [101.0, 100.0, 99.0].into_iter().cycle().take(count);
        let values = usual(1000).chain(values.iter().copied()).chain(usual(10));
        let samples = values.zip(0..).map(|(value, index)| SeriesSample {
            at: UnixMillis::new(1000 * seconds * index),
            value: quantity(value),
        });
        assert_eq!(finding_indexes("outlier", samples), expected, "{what}");
    }
}

#[test]
fn a_burst_of_rare_events_is_an_outlier_but_a_single_event_is_not() {
    let events = |index| if index == 1000 { 4.0 } else { f64::from(u8::from(index % 97 == 50)) };
    assert_eq!(finding_indexes("outlier", (0..2000).map(|index| sample_at(index, events(index)))), [1000]);
}

#[test]
fn a_higher_sensitivity_produces_more_findings() {
    let finds = |mut detector: SeriesDetector| {
        let samples = series_with_offset(CleanSeries::HeavyTailed, 15, 6000, 6010, 30.0);
        let found = samples.map(|sample| detector.observe(sample).finding.is_some());
        found.filter(|found| *found).count()
    };
    type DetectorConstructor = fn(Sensitivity) -> SeriesDetector;
    let of: [DetectorConstructor; 2] = [
        |sensitivity| SeriesDetector::Incidents(Box::new(IncidentDetector::new(sensitivity))),
        |sensitivity| SeriesDetector::Outlier(Box::new(Outlier::new(sensitivity))),
    ];
    for detector in of {
        let [low, normal, high] =
            [Sensitivity::Low, Sensitivity::Normal, Sensitivity::High].map(|at| finds(detector(at)));
        assert!(low <= normal && normal <= high && low < high, "{low}, {normal}, {high}");
    }
}

#[test]
fn holt_finds_a_spike_and_follows_a_slope() {
    assert_eq!(finding_indexes("holt", series_with_offset(CleanSeries::Noisy, 4, 7000, 7001, 200.0)), [7000]);
    let slope = (0..2000).map(|n| sample_at(n, 3.0 * f64::from(u32::try_from(n).expect("small"))));
    assert_eq!(finding_indexes("holt", slope), [0_usize; 0]);
}

#[test]
fn a_value_outside_the_earlier_range_is_reported_immediately() {
    let alarms = finding_indexes("range", series_with_offset(CleanSeries::Daily, 5, 4000, 4500, 500.0));
    assert_eq!(alarms.first(), Some(&4000));
    let inside = finding_indexes("range", series_with_offset(CleanSeries::Daily, 5, 4000, 4500, 0.0));
    assert_eq!(inside, [0_usize; 0]);
}

#[test]
fn a_level_shift_is_reported_with_its_start_time_and_a_spike_is_ignored() {
    for (kind, by) in [(CleanSeries::Constant, 5.0), (CleanSeries::Noisy, 25.0), (CleanSeries::Daily, -80.0)]
    {
        let mut shift = LevelShift::new();
        let verdicts: Vec<DetectorVerdict> =
            series_with_offset(kind, 6, 5000, u64::MAX, by).map(|sample| shift.observe(sample)).collect();
        let (index, finding) = verdicts
            .iter()
            .enumerate()
            .find_map(|(index, verdict)| verdict.finding.map(|finding| (index, finding)))
            .expect("the shift is found");
        assert!((5000..5100).contains(&index), "{kind:?} at {index}");
        // Noise may have started the cumulative sum slightly earlier.
        assert!((4990..=5000).any(|index| finding.since == sample_at(index, 0.0).at), "{kind:?} {finding:?}");
        let Anomaly::Shift { from, to } = finding.seen else { panic!("{finding:?}") };
        assert!((to - from - by).abs() < 30.0, "{kind:?} {from} {to}");
    }
    assert_eq!(
        finding_indexes("level-shift", series_with_offset(CleanSeries::Noisy, 6, 5000, 5010, 500.0)),
        [0_usize; 0]
    );
}

/// A piecewise constant error ratio: the end minute and the ratio of each phase.
type ErrorRatioPhases = &'static [(u64, f64)];

/// Feeds the burn rate detector one error ratio per minute. If the last sample produces a finding, returns
/// the burn rate threshold that was exceeded and the length in hours of the long window that exceeded it.
fn final_burn_finding(steps: ErrorRatioPhases) -> Option<(f64, f64)> {
    let mut detector = BurnRate::new(quantity(0.999)).expect("the objective is valid");
    let (mut minute, mut last) = (0, DetectorVerdict::QUIET);
    for (until, share) in steps {
        while minute < *until {
            last = detector.observe(SeriesSample {
                at: UnixMillis::new(1_700_000_000_000 + 60_000 * minute),
                value: quantity(*share),
            });
            minute += 1;
        }
    }
    last.finding.map(|finding| match finding.seen {
        Anomaly::Burning { allowed, hours, .. } => (allowed, hours),
        Anomaly::Novel { .. }
        | Anomaly::Surprise { .. }
        | Anomaly::Outside { .. }
        | Anomaly::Shift { .. }
        | Anomaly::Near { .. }
        | Anomaly::Stalled { .. } => panic!("{finding:?}"),
    })
}

#[test]
fn a_burn_rate_finding_needs_a_high_rate_in_both_the_long_and_the_short_window() {
    const DAY_MINUTES: u64 = 24 * 60;
    let table: [(ErrorRatioPhases, Option<(f64, f64)>); 7] = [
        (&[(DAY_MINUTES, 0.0)], None),
        // Twenty times the budget for 75 minutes.
        (&[(DAY_MINUTES, 0.0), (DAY_MINUTES + 75, 0.020)], Some((14.4, 1.0))),
        // The same burst followed by ten minutes without errors, which clears the short window.
        (&[(DAY_MINUTES, 0.0), (DAY_MINUTES + 75, 0.020), (DAY_MINUTES + 85, 0.0)], None),
        // A five-minute spike affects only the short window.
        (&[(DAY_MINUTES, 0.0), (DAY_MINUTES + 5, 0.020)], None),
        // Eight times the budget for seven hours.
        (&[(DAY_MINUTES, 0.0), (DAY_MINUTES + 420, 0.008)], Some((6.0, 6.0))),
        // 1.5 times the budget: only the three-day window detects this, and only once it is full.
        (&[(2 * DAY_MINUTES, 0.0015)], None),
        (&[(4 * DAY_MINUTES, 0.0015)], Some((1.0, 72.0))),
    ];
    for (steps, expected) in table {
        assert_eq!(final_burn_finding(steps), expected, "{steps:?}");
    }
    for objective in [-0.5, 0.0, 1.0, 1.5] {
        assert!(BurnRate::new(quantity(objective)).is_err(), "{objective}");
    }
}

#[test]
fn a_filling_disk_is_found_four_hours_before_it_is_full() {
    // The value rises by 0.1 every five minutes, or 1.2 per hour, and reaches the limit at sample 1000.
    let mut limit = LimitForecast::new(quantity(100.0), DEFAULT_HORIZON);
    let fill = |n: u64| sample_at(n, 0.1 * f64::from(u32::try_from(n).expect("small")));
    let first = (0..1000).find_map(|n| limit.observe(fill(n)).finding.map(|finding| (n, finding)));
    let (index, finding) = first.expect("the disk fills up");
    assert_eq!(index, 1000 - 48);
    let Anomaly::Near { hours, .. } = finding.seen else { panic!("{finding:?}") };
    assert!((hours - 4.0).abs() < 0.01, "{hours}");
    assert!(finding.to_string().ends_with("will reach its limit of 100 in 4.0 h"), "{finding}");

    let mut limit = LimitForecast::new(quantity(100.0), DEFAULT_HORIZON);
    let draining = (0..990).map(|n| sample_at(n, 99.0 - 0.1 * f64::from(u32::try_from(n).expect("small"))));
    assert!(draining.map(|sample| limit.observe(sample)).all(|verdict| verdict.finding.is_none()));
}

#[test]
fn a_queue_is_stalled_when_work_waits_and_nothing_is_completed() {
    let mut stall = Stall::new();
    let minute =
        |n: u64, done: i64| SeriesSample { at: UnixMillis::new(60_000 * n), value: Quantity::from_i64(done) };
    for n in 0..100 {
        let done = i64::try_from(n / 2).expect("small");
        assert_eq!(stall.observe(minute(n, done), BacklogState::Waiting).finding, None);
    }
    let idle = stall.clone();
    // The last completion was at minute 98 and the usual interval is two minutes, so six minutes without one
    // are a finding.
    let finds = |stall: &mut Stall, backlog| -> Vec<u64> {
        let found = |n: &u64| stall.observe(minute(*n, 49), backlog).finding.is_some();
        (100..110).filter(found).collect()
    };
    assert_eq!(finds(&mut stall, BacklogState::Waiting), [104, 105, 106, 107, 108, 109]);
    assert_eq!(finds(&mut idle.clone(), BacklogState::Empty), [0_u64; 0]);
}

#[test]
fn state_size_is_bounded_and_scores_are_between_0_and_1() {
    for (name, mut detector) in all_detectors() {
        let hard = CleanSamples::new(CleanSeries::Noisy, 9).take(3000).zip(0..).map(
            |(sample, index): (SeriesSample, i64)| {
                // Values that jump across many orders of magnitude, up to the limits of a quantity.
                let factor = 10_i64.pow(u32::try_from(index % 18).expect("small"));
                SeriesSample {
                    value: sample.value.times(if index % 2 == 0 { factor } else { -factor }),
                    ..sample
                }
            },
        );
        let wide = CleanSamples::new(CleanSeries::Trending, 9).take(2000);
        for sample in hard.chain(wide) {
            let score = detector.observe(sample).score;
            assert!((0.0..=1.0).contains(&score), "{name} {score}");
        }
        let bytes = borsh::to_vec(&detector).expect("the state contains no NaN").len();
        assert!(bytes <= MAX_STATE_BYTES, "{name} has {bytes} bytes");
    }
}

#[test]
fn a_restored_detector_behaves_like_the_original() {
    for (name, mut whole) in all_detectors() {
        let mut resumed = whole.clone();
        for (sample, index) in series_with_offset(CleanSeries::Daily, 7, 900, 950, 70.0).take(1500).zip(0..) {
            if index % 100 == 0 {
                let bytes = borsh::to_vec(&resumed).expect("the state contains no NaN");
                resumed = borsh::from_slice(&bytes).expect("the encoded state decodes");
            }
            assert_eq!(whole.observe(sample), resumed.observe(sample), "{name} at {index}");
        }
    }
}

/// Returns a digest of all scores and of the final state, over every kind of series.
fn digest_scores_and_state(before: &SeriesDetector) -> Digest {
    let mut hasher = Hasher::default();
    for kind in CleanSeries::ALL {
        let mut detector = before.clone();
        for sample in series_with_offset(kind, 11, 6000, 6100, 60.0) {
            hasher.update(&detector.observe(sample).score.to_bits().to_le_bytes());
        }
        hasher.update(&borsh::to_vec(&detector).expect("the state contains no NaN"));
    }
    hasher.finish()
}

#[test]
fn scores_and_state_match_the_golden_digests_on_every_machine() {
    let digest =
        |(name, detector)| format!("{name} {}", &digest_scores_and_state(&detector).to_string()[..23]);
    assert_eq!(all_detectors().map(digest), GOLDEN_DIGESTS);
}

/// The expected digest prefixes. They change when a detector's logic or its state encoding changes.
const GOLDEN_DIGESTS: [&str; 10] = [
    "novelty c7873d94e879601783d6039",
    "holt 0b90572a0f9d6e2c7b5f7fd",
    "range 6cb0a86ac8d637aeed87874",
    "level-shift d0b7f737334c9c43cbd74dd",
    "burn-rate 4ab2cd478d591b9b2de1776",
    "limit 3f4acd088ae9edaf45903e1",
    "stall 505d97e904a1c17145afb70",
    "incidents 1e3e5296290384d2b07d1f4",
    "outlier 507d39c87dfe83a1fe8be67",
    "auto 244cbf62cb79b4df025a63f",
];
