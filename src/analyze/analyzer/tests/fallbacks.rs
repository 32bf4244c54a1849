//! Tests for rules ANA-F1 and ANA-F2: which missing series make a policy blind, that is, leave it without
//! usable readings.

use super::*;
use quorate_documents::{
    plan::OnStale,
    policy::{ActionKind, DetectorSpec, Fallback, PolicyAction, PolicyControls, Risk},
};
use quorate_types::TargetId;

/// Returns a genesis with one policy that falls back after 20 s without usable readings.
fn genesis_with_fallback(condition: Condition, statistic: Statistic) -> Genesis {
    let mut genesis = genesis(&[condition]);
    let fallback = Some(Fallback { change: ActionKind::Pause, after: Millis::from_secs(20) });
    genesis.policies[0].indicator.statistic = statistic;
    genesis.policies[0].action = Some(PolicyAction {
        target: TargetId::new("dag").expect("a valid name"),
        change: ActionKind::Resume,
        cooldown: Millis::ZERO,
        expiry: Millis::from_secs(900),
        risk: Risk::Low,
        on_stale: OnStale::Hold,
        verify_within: Millis::from_secs(60),
        controls: PolicyControls { fallback, ..PolicyControls::ACTING },
        witnesses: Vec::new(),
    });
    genesis
}

#[test]
fn a_missing_gauge_counts_as_missing_data_but_a_silent_event_counter_does_not() {
    let above = || threshold_condition(ThresholdSide::Above, 5, 0, 0);
    let stall = || {
        let backlog = genesis(&[above()]).policies[0].indicator.clone();
        let detection = Box::new(DetectorSpec::Stall { backlog });
        Condition::Detection { detection, hold: Millis::ZERO }
    };
    let gone = reading_without_samples(Some(90), 10_000);
    let rows = [
        ("a gauge", above(), Statistic::Last, vec![gone], true),
        ("failures", above(), Statistic::Increase, vec![gone], false),
        ("completions", stall(), Statistic::Increase, vec![gone, exact_reading(0)], false),
        ("the backlog of a stall detector", stall(), Statistic::Increase, vec![exact_reading(3), gone], true),
    ];
    for (what, condition, statistic, readings, expected) in rows {
        let mut analyzer = Analyzer::new(&genesis_with_fallback(condition, statistic));
        let mut is_blind = false;
        for index in 100..110 {
            let found = analyzer
                .advance(&closed_window(index, Finality::Confirmed, readings.clone()), agreed_time(index));
            is_blind = found.iter().any(|finding| finding.symptom == Symptom::Blind);
        }
        assert_eq!(is_blind, expected, "{what}");
    }
}
