//! Tests that compare the state an agent reports for a pool with the pool's series (rules FOLD-D1 to FOLD-D4
//! and FOLD-E6).

use super::{
    operators::{resume, stop},
    *,
};
use quorate_documents::{
    finding::{ContradictedClaim, Finding, Symptom},
    observation::MissedSources,
};

impl FoldHarness {
    /// Sets up a pool that is measured by two series and whose agent reports 12 slots.
    fn with_reported_slots() -> (Self, Plan) {
        Self::with_reported_slots_for_source(None)
    }

    /// Like [`Self::with_reported_slots`], but restricts the series to `source`.
    fn with_reported_slots_for_source(source: Option<&str>) -> (Self, Plan) {
        let mut genesis = genesis();
        let source = source.map(|name| SourceId::new(name).expect("a valid name"));
        let seen = |name| Selector { source: source.clone(), ..indicator(name).selector };
        genesis.targets[1].seen = ["open", "busy"].map(seen).to_vec();
        let mut replicas = Self::with_genesis(4, genesis);
        replicas.submit_all_clocks(START_SECS);
        let plan = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
        assert_eq!(plan_refusal(&replicas.log_plan(&plan)), None);
        replicas.submit_receipt(&receipt(&plan, 1));
        (replicas, plan)
    }

    /// Closes a window with these series values. Returns the finding that they contradict the agent's
    /// reported state, if there is one.
    fn finding_for_window(&mut self, window: u64, values: &[(&str, i64)]) -> Option<Finding> {
        let mut changes = Vec::new();
        for replica in 0..self.keys.len() {
            changes.extend(
                self.submit_report(replica, window, (window + 1) * 10 + 2, &window_summary(values)).changes,
            );
        }
        changes.into_iter().find_map(|change| {
            let FoldChange::Found { finding, .. } = change else { return None };
            Some(finding)
        })
    }
}

const CONTRADICTING_VALUES: &[(&str, i64)] = &[("open", 3), ("busy", 5)];
const MATCHING_VALUES: &[(&str, i64)] = &[("open", 7), ("busy", 5)];

/// Checks rules FOLD-D3 and FOLD-D4.
#[test]
fn metrics_that_contradict_the_reported_state_for_long_enough_raise_a_finding() {
    let (mut replicas, plan) = FoldHarness::with_reported_slots();
    // The maximum hold time of a series value, 90 s, is longer than the cooldown.
    for window in 100..109 {
        assert_eq!(replicas.finding_for_window(window, CONTRADICTING_VALUES), None, "{window}");
    }
    let found = replicas.finding_for_window(109, CONTRADICTING_VALUES).expect("90 s have passed");
    let claim = ContradictedClaim {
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
    assert_eq!((found.against, found.since), (Some(Quantity::from_i64(12)), unix_secs(1012)));
    let lasts = replicas
        .finding_for_window(110, &[("open", 12)])
        .expect("a window that lacks one of the series leaves the finding in place");
    assert_eq!((lasts.window, lasts.since), (WindowIndex::new(110), found.since));
    let closed = replicas.close_window_with_all_reports(111, &window_summary(CONTRADICTING_VALUES));
    let pool = &replicas.state.snapshot(&closed).targets[&target_id("pool")];
    assert!(pool.contradiction.is_some(), "the snapshot includes the contradiction");
    assert_eq!(replicas.finding_for_window(112, MATCHING_VALUES), None);
    assert_eq!(
        replicas.finding_for_window(113, CONTRADICTING_VALUES),
        None,
        "the contradiction timer restarts"
    );
}

/// Checks rule FOLD-D1: a metric that is summed over all sources is not compared with an agent's reported
/// state if the reports missed a source, because the sum would lack that source's series.
#[test]
fn a_metric_summed_over_all_sources_needs_reports_that_missed_no_samples() {
    let missed = |sources| MissedSamples::Of(MissedSources { named: sources, ..MissedSources::default() });
    for (source, expected) in [(None, false), (Some("airflow"), true)] {
        let (mut replicas, _) = FoldHarness::with_reported_slots_for_source(source);
        let mut found = 0;
        for window in 100..112 {
            let seen = window_summary(CONTRADICTING_VALUES);
            for replica in 0..4 {
                let other = BTreeSet::from([SourceId::new("prefect").expect("a valid name")]);
                let missed = if replica < 2 { missed(other) } else { MissedSamples::Nothing };
                let header =
                    ReportHeader { missed, ..report_header(replica, window, (window + 1) * 10 + 2, &seen) };
                let applied = replicas.apply(replicas.signed_report(header, &seen));
                found += applied
                    .changes
                    .iter()
                    .filter(|change| matches!(change, FoldChange::Found { .. }))
                    .count();
            }
        }
        assert_eq!(found > 0, expected, "{found}");
    }
}

/// Checks rules FOLD-D2 and FOLD-E6. Each test case applies an event while a pool's metrics disagree with the
/// state that its agent reported, and checks whether the mismatch is still raised as a finding.
#[test]
fn a_state_mismatch_ends_on_matching_metrics_a_new_state_or_a_resume_but_not_a_repeated_receipt() {
    type ScenarioStep = fn(&mut FoldHarness, &Plan);
    let rows: [(&str, ScenarioStep, bool); 6] = [
        ("nothing", |_, _| {}, true),
        (
            "a window that agrees",
            |replicas, _| drop(replicas.finding_for_window(105, MATCHING_VALUES)),
            false,
        ),
        ("a window without samples", |replicas, _| drop(replicas.finding_for_window(105, &[])), true),
        (
            "a receipt with the same state",
            |replicas, plan| {
                let noop = Receipt { outcome: ReceiptOutcome::Noop {}, ..receipt(plan, 2) };
                replicas.submit_receipt(&noop);
            },
            true,
        ),
        (
            "a receipt with a different state",
            |replicas, plan| {
                let after = DesiredState::Slots { slots: 13 };
                replicas.submit_receipt(&Receipt { after, ..receipt(plan, 2) });
            },
            false,
        ),
        (
            "a resume",
            |replicas, _| {
                replicas.submit_request(1, 1, stop(&["pool"]));
                replicas.submit_request(1, 2, resume(&["pool"]));
            },
            false,
        ),
    ];
    for (what, step, expected) in rows {
        let (mut replicas, plan) = FoldHarness::with_reported_slots();
        for window in 100..105 {
            replicas.finding_for_window(window, CONTRADICTING_VALUES);
        }
        step(&mut replicas, &plan);
        let found =
            (106..112).filter_map(|window| replicas.finding_for_window(window, CONTRADICTING_VALUES)).count();
        assert_eq!(found > 0, expected, "{what}");
    }
}
