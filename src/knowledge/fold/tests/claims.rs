//! Tests that compare the state an agent reports for a pool with the pool's series (rules FOLD-D1 to FOLD-D4
//! and FOLD-E6).

use super::{
    operators::{resume, stop},
    *,
};
use quorate_documents::{
    finding::{Claim, Finding, Symptom},
    observation::MissedSources,
};

impl Replicas {
    /// Sets up a pool that is measured by two series and whose agent reports 12 slots.
    fn claimed() -> (Self, Plan) {
        Self::claimed_of(None)
    }

    /// Like [`Self::claimed`], but restricts the series to `source`.
    fn claimed_of(source: Option<&str>) -> (Self, Plan) {
        let mut genesis = genesis();
        let source = source.map(|name| SourceId::new(name).expect("a valid name"));
        let seen = |name| Selector { source: source.clone(), ..indicator(name).selector };
        genesis.targets[1].seen = ["open", "busy"].map(seen).to_vec();
        let mut replicas = Self::with(4, genesis);
        replicas.all_tick(BEGIN);
        let plan = plan(&replicas.state, 1, Digest::ZERO, BEGIN);
        assert_eq!(plan_refusal(&replicas.log(&plan)), None);
        replicas.answer(&receipt(&plan, 1));
        (replicas, plan)
    }

    /// Closes a window with these series values and returns the finding about the agent's claim, if any.
    fn see(&mut self, window: u64, values: &[(&str, i64)]) -> Option<Finding> {
        let mut changes = Vec::new();
        for replica in 0..self.keys.len() {
            changes.extend(self.report(replica, window, (window + 1) * 10 + 2, &summary(values)).changes);
        }
        changes.into_iter().find_map(|change| {
            let Change::Found { finding, .. } = change else { return None };
            Some(finding)
        })
    }
}

const DENIES: &[(&str, i64)] = &[("open", 3), ("busy", 5)];
const AGREES: &[(&str, i64)] = &[("open", 7), ("busy", 5)];

/// FOLD-D3 and FOLD-D4.
#[test]
fn a_claim_that_is_denied_for_longer_than_the_series_need_is_a_finding() {
    let (mut replicas, plan) = Replicas::claimed();
    // The maximum hold time of a series value, 90 s, is longer than the cooldown.
    for window in 100..109 {
        assert_eq!(replicas.see(window, DENIES), None, "{window}");
    }
    let found = replicas.see(109, DENIES).expect("90 s have passed");
    let claim = Claim {
        target: target_id("pool"),
        seq: plan.seq,
        receipt: Digest::of(&receipt(&plan, 1).to_bytes()),
        series: "open + busy".to_owned(),
    };
    assert_eq!(
        (found.symptom, found.policy, found.claim),
        (Symptom::Contradicted, None, Some(Box::new(claim)))
    );
    assert_eq!(found.observed.map(|seen| seen.to_string()), Some("8".to_owned()));
    assert_eq!((found.against, found.since), (Some(Quantity::from_i64(12)), at(1012)));
    let lasts = replicas
        .see(110, &[("open", 12)])
        .expect("a window that lacks one of the series leaves the finding in place");
    assert_eq!((lasts.window, lasts.since), (WindowIndex::new(110), found.since));
    let closed = replicas.full_window(111, &summary(DENIES));
    let pool = &replicas.state.snapshot(&closed).targets[&target_id("pool")];
    assert!(pool.contradiction.is_some(), "the snapshot includes the contradiction");
    assert_eq!(replicas.see(112, AGREES), None);
    assert_eq!(replicas.see(113, DENIES), None, "the contradiction timer restarts");
}

/// FOLD-D1. Series from the missed source would be absent from the sum.
#[test]
fn a_sum_over_whatever_source_needs_reports_that_missed_nothing() {
    let missed = |sources| Missed::Of(MissedSources { named: sources, ..MissedSources::default() });
    for (source, expected) in [(None, false), (Some("airflow"), true)] {
        let (mut replicas, _) = Replicas::claimed_of(source);
        let mut found = 0;
        for window in 100..112 {
            let seen = summary(DENIES);
            for replica in 0..4 {
                let other = BTreeSet::from([SourceId::new("prefect").expect("a valid name")]);
                let missed = if replica < 2 { missed(other) } else { Missed::Nothing };
                let header = ReportHeader { missed, ..header(replica, window, (window + 1) * 10 + 2, &seen) };
                let applied = replicas.apply(replicas.signed_report(header, &seen));
                found +=
                    applied.changes.iter().filter(|change| matches!(change, Change::Found { .. })).count();
            }
        }
        assert_eq!(found > 0, expected, "{found}");
    }
}

/// FOLD-D2 and FOLD-E6. Each row: an event halfway through the detection period, and whether the claim is
/// contradicted at the end of that period.
#[test]
fn what_agrees_a_new_state_and_a_resume_begin_anew_and_a_repetition_does_not() {
    type Step = fn(&mut Replicas, &Plan);
    let rows: [(&str, Step, bool); 6] = [
        ("nothing", |_, _| {}, true),
        ("a window that agrees", |replicas, _| drop(replicas.see(105, AGREES)), false),
        ("a window without samples", |replicas, _| drop(replicas.see(105, &[])), true),
        (
            "a receipt with the same state",
            |replicas, plan| {
                let noop = Receipt { outcome: Outcome::Noop {}, ..receipt(plan, 2) };
                replicas.answer(&noop);
            },
            true,
        ),
        (
            "a receipt with a different state",
            |replicas, plan| {
                let after = DesiredState::Slots { slots: 13 };
                replicas.answer(&Receipt { after, ..receipt(plan, 2) });
            },
            false,
        ),
        (
            "a resume",
            |replicas, _| {
                replicas.ask(1, 1, stop(&["pool"]));
                replicas.ask(1, 2, resume(&["pool"]));
            },
            false,
        ),
    ];
    for (what, step, expected) in rows {
        let (mut replicas, plan) = Replicas::claimed();
        for window in 100..105 {
            replicas.see(window, DENIES);
        }
        step(&mut replicas, &plan);
        let found = (106..112).filter_map(|window| replicas.see(window, DENIES)).count();
        assert_eq!(found > 0, expected, "{what}");
    }
}
