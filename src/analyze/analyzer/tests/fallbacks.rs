//! Tests for rules ANA-F1 and ANA-F2: which missing series make a policy blind.

use super::*;
use quorate_documents::{
    plan::OnStale,
    policy::{Action, Change, Controls, Detection, Fallback, Risk},
};
use quorate_types::TargetId;

/// Returns a genesis with one policy that falls back after it has been blind for 20 s.
fn falling_back(condition: Condition, statistic: Statistic) -> Genesis {
    let mut genesis = genesis(&[condition]);
    let fallback = Some(Fallback { change: Change::Pause, after: Millis::from_secs(20) });
    genesis.policies[0].indicator.statistic = statistic;
    genesis.policies[0].action = Some(Action {
        target: TargetId::new("dag").expect("a valid name"),
        change: Change::Resume,
        cooldown: Millis::ZERO,
        expiry: Millis::from_secs(900),
        risk: Risk::Low,
        on_stale: OnStale::Hold,
        verify_within: Millis::from_secs(60),
        controls: Controls { fallback, ..Controls::ACTING },
        witnesses: Vec::new(),
    });
    genesis
}

#[test]
fn a_missing_gauge_blinds_and_events_that_do_not_happen_do_not() {
    let above = || threshold(Side::Above, 5, 0, 0);
    let stall = || {
        let backlog = genesis(&[above()]).policies[0].indicator.clone();
        let detection = Box::new(Detection::Stall { backlog });
        Condition::Detection { detection, hold: Millis::ZERO }
    };
    let gone = silent(Some(90), 10_000);
    let rows = [
        ("a gauge", above(), Statistic::Last, vec![gone], true),
        ("failures", above(), Statistic::Increase, vec![gone], false),
        ("completions", stall(), Statistic::Increase, vec![gone, exactly(0)], false),
        ("the backlog of a stall detector", stall(), Statistic::Increase, vec![exactly(3), gone], true),
    ];
    for (what, condition, statistic, readings, expected) in rows {
        let mut analyzer = Analyzer::new(&falling_back(condition, statistic));
        let mut is_blind = false;
        for index in 100..110 {
            let found =
                analyzer.advance(&closed(index, Finality::Confirmed, readings.clone()), agreed(index));
            is_blind = found.iter().any(|finding| finding.symptom == Symptom::Blind);
        }
        assert_eq!(is_blind, expected, "{what}");
    }
}
