//! Tests of series detectors as policy conditions: findings in closed windows, interval readings, missing
//! samples and finding budgets.

use std::collections::BTreeMap;

use crate::{Analyzer, budget::MAX_FINDINGS_PER_PERIOD};
use quorate_documents::{
    finding::{Finding, Interval, Symptom},
    genesis::{Genesis, Parameters},
    observation::Attributes,
    policy::{Condition, DetectorSpec, Indicator, Policy, Selector, SeriesAggregation, Statistic},
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_knowledge::{log::change::MergedWindow, windows::snapshot::Finality};
use quorate_types::{CycleNumber, Millis, Quantity, SourceId, UnixMillis, WindowIndex};

const WINDOW_LENGTH: Millis = Millis::from_secs(10);
const FIRST_WINDOW: u64 = 1_000_000;

fn summed_indicator(name: &str, statistic: Statistic) -> Indicator {
    let selector = Selector { source: None, name: name.to_owned(), attributes: Attributes::new() };
    Indicator { selector, statistic, combine: SeriesAggregation::Sum }
}

fn policy(name: String, detection: DetectorSpec, hold_secs: u64) -> Policy {
    let counts = matches!(detection, DetectorSpec::BurnRate { .. } | DetectorSpec::Stall { .. });
    Policy {
        name,
        indicator: summed_indicator("own", if counts { Statistic::Increase } else { Statistic::Last }),
        condition: Condition::Detection {
            detection: Box::new(detection),
            hold: Millis::from_secs(hold_secs),
        },
        action: None,
        for_each: None,
        over: None,
    }
}

fn genesis(policies: Vec<Policy>) -> Genesis {
    let genesis = Genesis {
        rules: Rules::NEWEST,
        parameters: Parameters::for_window(WINDOW_LENGTH),
        targets: Vec::new(),
        sources: Vec::new(),
        policies,
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    };
    genesis.check().expect("the policies are valid");
    genesis
}

fn burn_rate_spec() -> DetectorSpec {
    DetectorSpec::BurnRate {
        objective: Quantity::from_nanos(999_000_000),
        of: summed_indicator("all", Statistic::Increase),
    }
}

fn stall_spec() -> DetectorSpec {
    DetectorSpec::Stall { backlog: summed_indicator("backlog", Statistic::Last) }
}

/// Builds a quantity from thousandths, so that noise can be written with integers.
fn from_thousandths(value: i64) -> Quantity {
    Quantity::from_nanos(i128::from(value) * 1_000_000)
}

fn interval_reading(low: i64, median: i64, high: i64) -> IndicatorReading {
    IndicatorReading::Fresh(Interval {
        low: from_thousandths(low),
        median: from_thousandths(median),
        high: from_thousandths(high),
    })
}

fn exact_reading(value: i64) -> IndicatorReading {
    interval_reading(value, value, value)
}

/// Returns a normal value, in thousandths, that is within 5 of 50.
fn normal_value(window: u64) -> i64 {
    50_000 + i64::try_from(window * 7919 % 10_000).expect("small") - 5_000
}

/// An analyzer and the index of the next window to feed it.
struct AnalyzerFixture {
    analyzer: Analyzer,
    next: u64,
}

impl AnalyzerFixture {
    fn new(detection: DetectorSpec, hold_secs: u64) -> Self {
        let policies = vec![policy("p".to_owned(), detection, hold_secs)];
        Self { analyzer: Analyzer::new(&genesis(policies)), next: FIRST_WINDOW }
    }

    fn feed_window(&mut self, finality: Finality, readings: Vec<IndicatorReading>) -> Vec<Finding> {
        let window = WindowIndex::new(self.next);
        let now = window.end_time(WINDOW_LENGTH).plus(Millis::from_secs(3));
        self.next += 1;
        let closed = MergedWindow {
            window,
            cycle: CycleNumber::new(self.next),
            closed_at: now,
            finality,
            reporters: Vec::new(),
            readings,
            series: BTreeMap::new(),
            by_report: BTreeMap::new(),
            uneven: Vec::new(),
        };
        self.analyzer.advance(&closed, now)
    }

    /// Feeds the next window and returns the policy's finding.
    fn observe(&mut self, own: IndicatorReading, beside: IndicatorReading) -> Option<Finding> {
        self.feed_window(Finality::Confirmed, vec![own, beside]).into_iter().next()
    }

    fn observe_symptom(&mut self, own: IndicatorReading) -> Option<Symptom> {
        self.observe(own, IndicatorReading::Unknown).map(|finding| finding.symptom)
    }

    /// Feeds normal values until the detector has warmed up.
    fn warm_up(mut self) -> Self {
        for window in 0..1500 {
            assert_eq!(self.observe_symptom(exact_reading(normal_value(window))), None, "at {window}");
        }
        self
    }

    fn encoded_state(&self) -> Vec<u8> {
        borsh::to_vec(&self.analyzer).expect("the state contains no NaN")
    }
}

#[test]
fn a_detector_reports_why_it_is_not_ready() {
    let why = |seen: &AnalyzerFixture| {
        let blocked: Vec<_> =
            seen.analyzer.unready_detectors().map(|(policy, why)| format!("{policy}: {why}")).collect();
        blocked.join(", ")
    };
    let mut seen = AnalyzerFixture::new(DetectorSpec::Novelty, 0);
    assert_eq!(why(&seen), "", "the series has no samples yet");
    for _ in 0..40 {
        assert_eq!(seen.observe_symptom(exact_reading(5_000)), None);
    }
    assert_eq!(why(&seen), "p: the detector is warming up (40 of 170 samples)");
    for _ in 40..170 {
        assert_eq!(seen.observe_symptom(exact_reading(5_000)), None);
    }
    assert_eq!(
        why(&seen),
        "p: the series has never changed, so the detector cannot learn its normal variation"
    );
    let _ = seen.observe_symptom(exact_reading(5_001));
    assert_eq!(why(&seen), "");
    let mut seen = AnalyzerFixture::new(DetectorSpec::Frozen, 0);
    assert_eq!(seen.observe_symptom(exact_reading(1)).or(seen.observe_symptom(exact_reading(2))), None);
    assert_eq!(why(&seen), "p: the detector is warming up (1 of 20 samples)");
    assert_eq!(why(&AnalyzerFixture::new(DetectorSpec::Outlier, 0).warm_up()), "");
}

/// Returns the close time of the last window that was fed.
fn last_window_close_time(seen: &AnalyzerFixture) -> UnixMillis {
    WindowIndex::new(seen.next - 1).end_time(WINDOW_LENGTH)
}

#[test]
fn an_anomaly_is_reported_with_its_expected_value_until_a_new_sample_arrives() {
    for (detection, symptom, against) in [
        (DetectorSpec::Novelty, Symptom::Novelty, 48_000..52_000),
        (DetectorSpec::Outlier, Symptom::Outlier, 45_000..55_000),
        // `holt` is an alias for `outlier`.
        (DetectorSpec::Holt, Symptom::Outlier, 45_000..55_000),
    ] {
        let mut seen = AnalyzerFixture::new(detection, 0).warm_up();
        let finding = seen
            .observe(exact_reading(200_000), IndicatorReading::Unknown)
            .expect("the value is far from normal");
        let (observed, since) = (finding.observed.expect("a value"), last_window_close_time(&seen));
        assert_eq!(
            (finding.symptom, observed.low, observed.high),
            (symptom, from_thousandths(200_000), from_thousandths(200_000))
        );
        assert_eq!(finding.since, since);
        let expected = finding.against.expect("the finding has an expected value");
        assert!(
            (from_thousandths(against.start)..from_thousandths(against.end)).contains(&expected),
            "{symptom:?} {expected}"
        );

        let learned = seen.encoded_state();
        let held = IndicatorReading::Held { value: observed, since };
        assert_eq!(seen.observe(held, IndicatorReading::Unknown).map(|finding| finding.since), Some(since));
        let silent = IndicatorReading::NoSamples { since: Some(since), learned_interval_ms: 10_000 };
        assert_eq!(seen.observe_symptom(held), Some(symptom), "a held value keeps the same finding");
        assert_eq!(seen.encoded_state(), learned, "a held value does not change the state");
        assert_eq!(seen.observe_symptom(silent), None, "{symptom:?}");
    }
}

#[test]
fn a_level_shift_is_reported_with_the_window_in_which_it_started() {
    let mut seen = AnalyzerFixture::new(DetectorSpec::LevelShift, 0).warm_up();
    let moved = WindowIndex::new(seen.next).end_time(WINDOW_LENGTH);
    let found = (0..100).find_map(|window| {
        seen.observe(exact_reading(normal_value(window) + 40_000), IndicatorReading::Unknown)
    });
    let found = found.expect("the shifted level persists");
    assert_eq!((found.symptom, found.since), (Symptom::LevelShift, moved));
    assert!(
        found
            .against
            .is_some_and(|level| (from_thousandths(48_000)..from_thousandths(52_000)).contains(&level)),
        "{found:?}"
    );
}

#[test]
fn an_interval_that_contains_normal_values_is_disputed() {
    let rows = [
        ("the whole interval is far above normal", interval_reading(150_000, 200_000, 250_000), None),
        ("the lower bound is normal", interval_reading(50_000, 200_000, 250_000), Some(Symptom::Disputed)),
        (
            "only the upper bound is anomalous",
            interval_reading(50_000, 50_000, 250_000),
            Some(Symptom::Disputed),
        ),
        (
            "normal values lie between the bounds",
            interval_reading(-100_000, 200_000, 200_000),
            Some(Symptom::Disputed),
        ),
    ];
    for (detection, symptom) in
        [(DetectorSpec::Novelty, Symptom::Novelty), (DetectorSpec::Range, Symptom::Outlier)]
    {
        let learned = AnalyzerFixture::new(detection, 0).warm_up();
        for (what, reading, expected) in rows {
            let mut seen = AnalyzerFixture { analyzer: learned.analyzer.clone(), next: learned.next };
            assert_eq!(
                seen.observe_symptom(reading),
                Some(expected.unwrap_or(symptom)),
                "{symptom:?}: {what}"
            );
        }
    }
}

#[test]
fn the_detector_learns_only_from_the_median_of_a_reading() {
    let mut agreed = AnalyzerFixture::new(DetectorSpec::Novelty, 0);
    let mut disturbed = AnalyzerFixture::new(DetectorSpec::Novelty, 0);
    for window in 0..400 {
        let value = normal_value(window);
        agreed.observe_symptom(exact_reading(value));
        // One of four replicas reports a different value in every window.
        disturbed.observe_symptom(interval_reading(value - 3_000, value, value + 70_000));
    }
    let (one, other) =
        (agreed.observe_symptom(exact_reading(90_000)), disturbed.observe_symptom(exact_reading(90_000)));
    assert_eq!((one, other), (Some(Symptom::Novelty), Some(Symptom::Novelty)));
    assert_eq!(agreed.encoded_state(), disturbed.encoded_state());
}

#[test]
fn the_burn_rate_compares_errors_with_the_total_number_of_events() {
    let mut seen = AnalyzerFixture::new(burn_rate_spec(), 0);
    // Two hours with an error rate of 1 in 10,000.
    for _ in 0..720 {
        assert_eq!(seen.observe(exact_reading(100), exact_reading(1_000_000)), None);
    }
    let found = (0..360).find_map(|_| seen.observe(exact_reading(50_000), exact_reading(1_000_000)));
    let found = found.expect("the error rate is fifty times the budget");
    assert_eq!((found.symptom, found.against), (Symptom::BurnRate, Some(from_thousandths(14_400))));
    assert_eq!(found.since, last_window_close_time(&seen));
    // If reports disagree about the counts, the error rate may be within the budget.
    let found = seen.observe(
        interval_reading(0, 50_000, 50_000),
        interval_reading(1_000_000, 1_000_000, 1_000_000_000_000),
    );
    assert_eq!(found.map(|finding| finding.symptom), Some(Symptom::Disputed));
}

/// An application counts its errors, and the proxy in front of it counts all requests. Each sends once a
/// minute, at a different time.
#[test]
fn errors_are_deferred_until_the_total_event_count_has_a_new_value() {
    for (errors, expected) in [(600_000, Some(Symptom::BurnRate)), (1_000, None)] {
        let mut seen = AnalyzerFixture::new(burn_rate_spec(), 0);
        let found = (0..720).find_map(|window| {
            let held = |value| IndicatorReading::Held {
                value: Interval { low: value, median: value, high: value },
                since: last_window_close_time(&seen),
            };
            let own = if window % 6 == 2 { exact_reading(errors) } else { held(from_thousandths(errors)) };
            let all =
                if window % 6 == 5 { exact_reading(6_000_000) } else { held(from_thousandths(6_000_000)) };
            seen.observe(own, all)
        });
        assert_eq!(found.map(|finding| finding.symptom), expected, "{errors}");
        // Without an event total there is no burn rate, however many errors arrive.
        let silence = IndicatorReading::NoSamples {
            since: Some(last_window_close_time(&seen)),
            learned_interval_ms: 60_000,
        };
        let ended = (0..10).map(|_| seen.observe(exact_reading(errors), silence)).last().flatten();
        assert_eq!(ended, None, "{errors}");
    }
}

#[test]
fn a_silent_event_counter_counts_as_zero_events() {
    let silence = |seen: &AnalyzerFixture| IndicatorReading::NoSamples {
        since: Some(last_window_close_time(seen)),
        learned_interval_ms: 10_000,
    };
    // One error in ten minutes, at 100 jobs per window, is a sixth of what a 99.9% objective allows.
    let mut rare = AnalyzerFixture::new(burn_rate_spec(), 0);
    for window in 0..3_000 {
        let errors = if window % 60 == 0 { exact_reading(1_000) } else { silence(&rare) };
        assert_eq!(rare.observe(errors, exact_reading(100_000)), None, "window {window}");
    }
    // Jobs stop completing, and the engine sends the counter only when a job completes.
    let mut stalled = AnalyzerFixture::new(stall_spec(), 0);
    for _ in 0..200 {
        assert_eq!(stalled.observe(exact_reading(5_000), exact_reading(3_000)), None);
    }
    let found = (0..200).find_map(|_| {
        let silence = silence(&stalled);
        stalled.observe(silence, exact_reading(3_000))
    });
    assert_eq!(found.map(|finding| finding.symptom), Some(Symptom::Stall));
}

#[test]
fn a_trend_towards_a_limit_is_reported_before_the_limit_is_reached() {
    let limit = DetectorSpec::Limit { limit: from_thousandths(1_000_000), within: Millis::from_secs(600) };
    let mut seen = AnalyzerFixture::new(limit, 0);
    // The value rises by one per window and reaches the limit after 1,000 windows.
    let found =
        (0..1000).find_map(|value| seen.observe(exact_reading(value * 1000), IndicatorReading::Unknown));
    let found = found.expect("the value rises towards the limit");
    assert_eq!((found.symptom, found.against), (Symptom::Limit, Some(from_thousandths(600_000))));
    let seconds = found.observed.expect("a time").median;
    assert!((from_thousandths(590_000)..=from_thousandths(600_000)).contains(&seconds), "{seconds}");
}

#[test]
fn a_queue_is_stalled_while_work_waits_and_nothing_is_completed_for_long_enough() {
    let (waiting, empty) = (exact_reading(4_000), exact_reading(0));
    let after = |hold_secs: u64| {
        let mut seen = AnalyzerFixture::new(stall_spec(), hold_secs);
        for window in 0..100 {
            assert_eq!(seen.observe(exact_reading(window % 2 * 1000), waiting), None);
        }
        seen
    };
    // A job completes every 20 s, most recently in the last of these windows.
    let first = |seen: &mut AnalyzerFixture, backlog| {
        (1..=60).find_map(|windows| {
            seen.observe(exact_reading(0), backlog).map(|finding| (windows, finding.symptom))
        })
    };
    assert_eq!(first(&mut after(0), waiting), Some((6, Symptom::Stall)));
    assert_eq!(
        first(&mut after(120), waiting),
        Some((12, Symptom::Stall)),
        "`for` sets the minimum duration"
    );
    assert_eq!(first(&mut after(0), empty), None, "the backlog is empty");
    assert_eq!(first(&mut after(0), interval_reading(0, 4_000, 4_000)), Some((6, Symptom::Disputed)));

    let mut unseen = after(0);
    for _ in 0..5 {
        unseen.observe(exact_reading(0), waiting);
    }
    let unconfirmed = unseen.feed_window(Finality::Unconfirmed, vec![exact_reading(0), waiting]);
    assert!(unconfirmed.iter().all(|finding| finding.symptom == Symptom::Unconfirmed), "{unconfirmed:?}");
    let after_that = first(&mut unseen, waiting);
    assert_eq!(
        after_that,
        Some((7, Symptom::Stall)),
        "the timer restarts, because a job may have completed in the unconfirmed window"
    );
}

#[test]
fn a_value_that_normally_changes_is_reported_when_it_freezes() {
    let mut seen = AnalyzerFixture::new(DetectorSpec::Frozen, 0).warm_up();
    let frozen = WindowIndex::new(seen.next).end_time(WINDOW_LENGTH);
    seen.observe_symptom(exact_reading(50_001));
    let found = (1..100)
        .find_map(|window| Some((window, seen.observe(exact_reading(50_001), IndicatorReading::Unknown)?)));
    let (window, finding) = found.expect("the value stays frozen");
    assert_eq!((finding.symptom, finding.since), (Symptom::Stall, frozen));
    assert_eq!(window, 3, "three times the usual interval between changes");
    assert_eq!(seen.observe_symptom(exact_reading(50_002)), None, "the value changes again");
}

fn fixture_under(rules: Rules, detection: DetectorSpec, hold_secs: u64) -> AnalyzerFixture {
    let genesis = Genesis { rules, ..genesis(vec![policy("p".to_owned(), detection, hold_secs)]) };
    AnalyzerFixture { analyzer: Analyzer::new(&genesis), next: FIRST_WINDOW }
}

/// Feeds the same readings repeatedly, and returns the number of windows with a finding.
fn count_findings(
    seen: &mut AnalyzerFixture,
    windows: usize,
    own: IndicatorReading,
    beside: IndicatorReading,
) -> usize {
    (0..windows).filter_map(|_| seen.observe(own, beside)).count()
}

#[test]
fn a_normally_empty_queue_can_stall_but_may_wait_for_a_slow_job() {
    let (zero, one) = (exact_reading(0), exact_reading(1_000));
    for (rules, fires) in [(Rules::Three, false), (Rules::Four, true)] {
        let mut seen = fixture_under(rules, stall_spec(), 0);
        for idle in std::iter::repeat_n(29, 25).chain([1_000]) {
            assert_eq!(count_findings(&mut seen, idle, zero, zero), 0);
            assert_eq!(seen.observe(one, zero), None);
        }
        assert_eq!(count_findings(&mut seen, 60, zero, one), 0, "two usual intervals");
        assert_eq!(count_findings(&mut seen, 40, zero, one) > 0, fires, "{rules}");
    }
}

#[test]
fn a_reported_stall_does_not_hide_the_next_one() {
    let (zero, one) = (exact_reading(0), exact_reading(1_000));
    for detection in [stall_spec(), DetectorSpec::Frozen] {
        // A pause that is shorter than `for` is healthy, so it is learned.
        for (rules, hold_secs, expected) in [
            (Rules::Three, 0, [true, false]),
            (Rules::Four, 0, [true, true]),
            (Rules::Four, 1_200, [false, false]),
        ] {
            let mut seen = fixture_under(rules, detection.clone(), hold_secs);
            let fired = [100, 150].map(|windows| {
                for value in 1..30 {
                    assert_eq!(seen.observe(exact_reading(value), one), None);
                }
                count_findings(&mut seen, windows, zero, one) > 0
            });
            assert_eq!(fired, expected, "{rules}: {detection:?}");
        }
    }
}

#[test]
fn a_first_quiet_night_is_not_learned_but_a_lasting_slower_pace_is() {
    let zero = exact_reading(0);
    let one = exact_reading(1_000);
    let mut seen = fixture_under(Rules::Four, stall_spec(), 0);
    count_findings(&mut seen, 1, one, zero);
    count_findings(&mut seen, 4_000, zero, zero);
    count_findings(&mut seen, 25, one, zero);
    let fired = [30; 8].map(|windows| {
        let findings = count_findings(&mut seen, windows, zero, one);
        count_findings(&mut seen, 1, one, one);
        findings > 0
    });
    assert!(fired[0] && !fired[7], "{fired:?}");
}

#[test]
fn a_finding_lasts_between_the_samples_of_the_second_series() {
    let one = exact_reading(1_000);
    for detection in [stall_spec(), burn_rate_spec()] {
        for (rules, expected) in [(Rules::Three, 0), (Rules::Four, 5)] {
            let mut seen = fixture_under(rules, detection.clone(), 60);
            count_findings(&mut seen, 400, one, one);
            let silent = IndicatorReading::NoSamples {
                since: Some(last_window_close_time(&seen)),
                learned_interval_ms: 10_000,
            };
            assert!(count_findings(&mut seen, 10, silent, one) > 0);
            let held = IndicatorReading::Held {
                value: Interval::point(Quantity::ONE),
                since: last_window_close_time(&seen),
            };
            assert_eq!(count_findings(&mut seen, 5, silent, held), expected, "{rules}: {detection:?}");
            count_findings(&mut seen, 60, silent, exact_reading(0));
            assert_eq!(seen.observe(silent, held), None, "an idle service is healthy");
        }
    }
}

#[test]
fn the_burn_rate_warms_up_before_the_error_counter_exists() {
    let unsent = IndicatorReading::NoSamples { since: None, learned_interval_ms: 0 };
    let all = exact_reading(100_000);
    for (rules, fires) in [(Rules::Three, false), (Rules::Four, true)] {
        let mut seen = fixture_under(rules, burn_rate_spec(), 0);
        assert_eq!(count_findings(&mut seen, 400, unsent, all), 0);
        assert_eq!(seen.observe(exact_reading(1_000), all), None, "one error is within the budget");
        assert_eq!(count_findings(&mut seen, 30, all, all) > 0, fires, "{rules}");
    }
}

#[test]
fn findings_over_the_hourly_limit_are_withheld_without_affecting_other_kinds() {
    let names = (0..MAX_FINDINGS_PER_PERIOD + 3).map(|index| format!("novelty-{index:02}"));
    let mut policies: Vec<Policy> = names.map(|name| policy(name, DetectorSpec::Novelty, 0)).collect();
    policies.push(policy("outlier".to_owned(), DetectorSpec::Outlier, 0));
    let count = policies.len();
    let mut seen = AnalyzerFixture { analyzer: Analyzer::new(&genesis(policies)), next: FIRST_WINDOW };
    let mut show = |value: i64| -> BTreeMap<Symptom, usize> {
        let mut found = BTreeMap::new();
        for finding in seen.feed_window(Finality::Confirmed, vec![exact_reading(value); count]) {
            *found.entry(finding.symptom).or_default() += 1;
        }
        found
    };
    for window in 0..1500 {
        assert_eq!(show(normal_value(window)), BTreeMap::new());
    }
    let crowded = BTreeMap::from([
        (Symptom::Novelty, MAX_FINDINGS_PER_PERIOD),
        (Symptom::Withheld, 3),
        (Symptom::Outlier, 1),
    ]);
    assert_eq!(show(200_000), crowded);
    for window in 0..360 {
        assert_eq!(show(normal_value(window)), BTreeMap::new());
    }
    assert_eq!(
        show(900_000).get(&Symptom::Novelty),
        Some(&MAX_FINDINGS_PER_PERIOD),
        "the budget has recovered after an hour"
    );
}

#[test]
fn each_source_has_its_own_finding_limit_except_under_rules_version_1() {
    let of = |source: &str| {
        let mut policy = policy(source.to_owned(), DetectorSpec::Range, 0);
        policy.indicator.selector.source = SourceId::new(source).ok();
        policy
    };
    for (rules, expected) in [(Rules::One, Symptom::Withheld), (Rules::Two, Symptom::Outlier)] {
        let genesis = Genesis { rules, ..genesis(vec![of("flapping"), of("steady")]) };
        let mut seen = AnalyzerFixture { analyzer: Analyzer::new(&genesis), next: FIRST_WINDOW };
        for window in 0..1_000 {
            seen.feed_window(Finality::Confirmed, vec![exact_reading(normal_value(window)); 2]);
        }
        // The first source flaps, and each spike is far larger than all earlier ones.
        for times in 1..=u32::try_from(MAX_FINDINGS_PER_PERIOD).expect("it is small") {
            seen.feed_window(
                Finality::Confirmed,
                vec![exact_reading(50_000 * 4_i64.pow(times)), exact_reading(50_000)],
            );
            seen.feed_window(Finality::Confirmed, vec![exact_reading(50_000); 2]);
        }
        let found =
            seen.feed_window(Finality::Confirmed, vec![exact_reading(50_000), exact_reading(200_000)]);
        let found: Vec<Symptom> = found.iter().map(|finding| finding.symptom).collect();
        assert_eq!(found, [expected], "{rules}");
        let written = borsh::to_vec(&seen.analyzer).expect("writing to memory does not fail");
        let read: Analyzer = borsh::from_slice(&written).expect("the encoded state decodes");
        assert!(read.matches_genesis(&genesis) && read == seen.analyzer, "{rules}");
    }
}

#[test]
fn a_corrupted_state_is_either_rejected_or_safe_to_use() {
    let detections = [
        DetectorSpec::Novelty,
        DetectorSpec::Holt,
        DetectorSpec::Range,
        DetectorSpec::LevelShift,
        burn_rate_spec(),
        DetectorSpec::Limit { limit: from_thousandths(70_000), within: Millis::from_secs(600) },
        stall_spec(),
    ];
    let policies =
        detections.into_iter().zip(0..).map(|(detection, n)| policy(format!("p{n}"), detection, 0));
    let genesis = genesis(policies.collect());
    let mut seen = AnalyzerFixture { analyzer: Analyzer::new(&genesis), next: FIRST_WINDOW };
    let readings = |window: u64| vec![exact_reading(normal_value(window)); 9];
    for window in 0..700 {
        seen.feed_window(Finality::Confirmed, readings(window));
    }
    let bytes = seen.encoded_state();
    let (mut taken, mut refused) = (0, 0);
    // Corrupt every fifth byte of the state, each in three ways.
    for (index, change) in
        (0..bytes.len()).step_by(5).flat_map(|index| [1, 0x80, 0xFF].map(|change| (index, change)))
    {
        let mut changed = bytes.clone();
        changed[index] ^= change;
        let Ok(analyzer) = borsh::from_slice::<Analyzer>(&changed) else {
            refused += 1;
            continue;
        };
        if !analyzer.matches_genesis(&genesis) {
            refused += 1;
            continue;
        }
        taken += 1;
        let mut restored = AnalyzerFixture { analyzer, next: seen.next };
        for window in 0..3 {
            restored.feed_window(Finality::Confirmed, readings(window));
        }
        restored.encoded_state();
    }
    assert!(taken > 100 && refused > 100, "{taken} accepted, {refused} rejected");
    let restored: Analyzer = borsh::from_slice(&bytes).expect("the unmodified state decodes");
    assert!(restored.matches_genesis(&genesis));
    assert_eq!(restored, seen.analyzer);
}
