//! Runs a scenario on one replica, and sorts what happens by policy.

use super::{
    replica::{ScenarioReplica, WindowOutcome},
    scenarios::PolicyScenario,
    timeline::{START_TIME, ScenarioWindow, WINDOW},
};
use quorate_documents::{
    finding::Symptom, genesis::Genesis, plan::DesiredState, policy::Policy, reading::IndicatorReading,
};
use quorate_knowledge::log::change::FoldChange;
use quorate_plan::PolicyDecision;
use quorate_types::{Digest, Millis, WindowIndex};

/// What one policy read, found and did in one window.
pub(super) struct PolicyObservation {
    pub(super) at: ScenarioWindow,
    pub(super) readings: Vec<IndicatorReading>,
    pub(super) symptom: Option<Symptom>,
    pub(super) decision: Option<PolicyDecision>,
    /// The target's state before and after the plan that was logged.
    pub(super) plan: Option<(DesiredState, DesiredState)>,
}

/// Runs a scenario under a policy file, and returns each policy or instance with its observations.
pub(super) fn simulate(text: &str, scenario: &PolicyScenario) -> Vec<(Policy, Vec<PolicyObservation>)> {
    let mut replica = ScenarioReplica::new(scenario.file, text, START_TIME);
    let genesis = replica.state().genesis().clone();
    let mut histories = Vec::from_iter(genesis.policies.iter().map(|policy| (policy.clone(), Vec::new())));
    for at in ScenarioWindow::all_windows(scenario.minutes) {
        for body in (scenario.engine)(at) {
            assert_eq!(
                replica.receive(&body, at.time().plus(Millis::from_secs(1))),
                None,
                "points were rejected"
            );
        }
        let outcome = replica.close_window(WindowIndex::from_time(at.time(), WINDOW));
        for (index, (_, history)) in histories.iter_mut().enumerate() {
            history.push(observe(&genesis, index, at, &outcome));
        }
    }
    histories
}

fn observe(
    genesis: &Genesis,
    index: usize,
    at: ScenarioWindow,
    outcome: &WindowOutcome,
) -> PolicyObservation {
    let policy = &genesis.policies[index];
    let decision = outcome.decisions.get(index).cloned();
    let mut seen = PolicyObservation { at, readings: Vec::new(), symptom: None, decision, plan: None };
    for change in &outcome.changes {
        if let FoldChange::WindowClosed(closed) = change {
            seen.readings = genesis.readings_for_policy(index, &closed.readings);
        } else if let FoldChange::Found { finding, .. } = change {
            let name =
                finding.policy.as_ref().unwrap_or_else(|| panic!("the loop itself failed: {finding:?}"));
            seen.symptom = (*name == policy.name).then_some(finding.symptom).or(seen.symptom);
        } else if let FoldChange::PlanLogged(certified) = change
            && certified.document().policy == Digest::of_value(policy)
        {
            seen.plan = Some((certified.document().preconditions.state, certified.document().desired));
        }
    }
    seen
}
