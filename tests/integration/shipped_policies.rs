//! Runs every policy in `examples/policies/` through an incident, on requests in the format of its engine.
//!
//! Each scenario has three phases: healthy, incident and recovery. It runs in this process on virtual time,
//! and starts no engine. A file or a policy without a scenario fails the test. [`replay`] also runs the starter
//! policies on recorded traffic.

mod bodies;
mod causes;
mod engines;
mod instruments;
mod page_lifecycle;
mod page_texts;
mod pages;
mod phone;
mod replay;
mod replica;
mod restraints;
mod scenarios;
mod simulation;
mod timeline;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use self::{
    scenarios::{ExpectedReaction, Goal, PolicyScenario, SCENARIOS},
    simulation::{PolicyObservation, simulate},
    timeline::ScenarioPhase,
};
use quorate_config::PolicyFile;
use quorate_documents::{
    finding::Certainty,
    plan::DesiredState,
    policy::{Condition, Policy, split_instance_name},
    reading::IndicatorReading,
};

/// The number of windows at the start of a scenario in which a policy is allowed to be undecided, because the
/// first sample of a counter only sets a baseline.
const WARM_UP_WINDOWS: usize = 2;
/// How many windows at the end of a scenario must be free of findings.
const CLEAR_WINDOWS: usize = 3;

fn policies_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/policies")
}

#[test]
fn every_shipped_policy_has_a_scenario() {
    let mut shipped = BTreeSet::new();
    for entry in policies_directory().read_dir().expect("the directory exists") {
        let path = entry.expect("the directory is readable").path();
        let name = path.file_name().expect("it is a file").to_string_lossy().into_owned();
        let file = PolicyFile::read(&path).expect("the file is valid");
        assert_eq!(file.conflict_warnings(), [""; 0], "{name}");
        let policies = file.placeholder_genesis().declared_policies();
        assert!(!policies.is_empty(), "{name} declares no policy");
        shipped.extend(policies.iter().map(|policy| format!("{name}: {}", policy.name)));
    }
    let mut covered = BTreeSet::new();
    for scenario in SCENARIOS.iter().filter(|scenario| !scenario.file.starts_with("../")) {
        for &(policy, _) in scenario.expected {
            let declared = split_instance_name(policy).map_or(policy, |(template, _)| template);
            covered.insert(format!("{}: {declared}", scenario.file));
        }
    }
    let differences: Vec<_> = shipped.symmetric_difference(&covered).collect();
    assert!(differences.is_empty(), "policies without a scenario, or the reverse: {differences:?}");
}

#[test]
fn shipped_policies_are_quiet_when_healthy_fire_in_the_incident_and_clear_afterwards() {
    let mut failures = Vec::new();
    for scenario in SCENARIOS {
        let text = fs::read_to_string(policies_directory().join(scenario.file)).expect("the file exists");
        // Half a day has too many windows for a fast test.
        let text = text.replace("\"12h\"", "\"8m\"");
        let results = simulate(&(text + scenario.targets), scenario);
        let title = format!("{}, {}", scenario.file, scenario.incident);
        for (name, _) in scenario.expected {
            assert!(results.iter().any(|(policy, _)| policy.name == *name), "{title}: no policy {name}");
        }
        for (policy, history) in &results {
            if let Err(problem) = check_expected_reaction(scenario, policy, history) {
                failures.push(format!("{title}: {}: {problem}\n{}", policy.name, format_history(history)));
            }
        }
    }
    assert!(failures.is_empty(), "{} failures\n\n{}", failures.len(), failures.join("\n\n"));
}

fn require(holds: bool, problem: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(problem.to_owned()) }
}

fn check_expected_reaction(
    scenario: &PolicyScenario,
    policy: &Policy,
    history: &[PolicyObservation],
) -> Result<(), String> {
    require(history.last().is_some_and(|last| !last.readings.is_empty()), "no window closed at the end")?;
    require(first_plan(history, ScenarioPhase::Healthy).is_none(), "it made a plan while healthy")?;
    match scenario.expectation(&policy.name) {
        Some(ExpectedReaction::Finding) => {
            require(policy.action.is_none(), "the scenario does not check its action")?;
            check_findings(history)
        }
        Some(ExpectedReaction::Plan(goal)) => {
            check_findings(history)?;
            check_plan(history, ScenarioPhase::Incident, goal)
        }
        Some(ExpectedReaction::Restore(goal)) => {
            let worst = history.iter().rfind(|seen| seen.at.phase() == ScenarioPhase::Incident);
            require(!worst.is_some_and(is_firing), "it fired at the end of the incident")?;
            require(
                first_plan(history, ScenarioPhase::Incident).is_none(),
                "it made a plan in the incident",
            )?;
            check_plan(history, ScenarioPhase::Recovery, goal)
        }
        Some(ExpectedReaction::ScaleUpAndDown) => {
            check_plan(history, ScenarioPhase::Incident, Goal::More)?;
            check_plan(history, ScenarioPhase::Recovery, Goal::Fewer)
        }
        Some(ExpectedReaction::Witness) => {
            let last = |phase| history.iter().rfind(|seen| seen.at.phase() == phase).is_some_and(is_firing);
            require(
                last(ScenarioPhase::Healthy) && !last(ScenarioPhase::Incident),
                "it should confirm only while healthy",
            )
        }
        None => {
            require(history.iter().all(|seen| seen.plan.is_none()), "it acted on an unrelated incident")?;
            let is_quiet = !history.iter().any(is_firing) || matches!(policy.condition, Condition::Goal(_));
            require(
                is_quiet || fires_when_healthy(scenario.file, policy),
                "it fired on an unrelated incident",
            )
        }
    }
}

/// Returns whether the policy's condition describes a healthy system, as that of a scale-down policy does.
fn fires_when_healthy(file: &str, policy: &Policy) -> bool {
    let scenarios = SCENARIOS.iter().filter(|scenario| scenario.file == file);
    scenarios
        .filter_map(|scenario| scenario.expectation(&policy.name))
        .any(|expected| !matches!(expected, ExpectedReaction::Finding | ExpectedReaction::Plan(_)))
}

fn is_firing(seen: &PolicyObservation) -> bool {
    seen.symptom.is_some_and(|symptom| symptom.certainty() == Certainty::Proven)
}

fn check_findings(history: &[PolicyObservation]) -> Result<(), String> {
    let during = |phase: ScenarioPhase| history.iter().filter(move |seen| seen.at.phase() == phase);
    let is_clear = |seen: &PolicyObservation| seen.symptom.is_none();
    require(!during(ScenarioPhase::Healthy).any(is_firing), "it fired while healthy")?;
    require(
        during(ScenarioPhase::Healthy).skip(WARM_UP_WINDOWS).all(is_clear),
        "it was undecided while healthy",
    )?;
    require(during(ScenarioPhase::Incident).any(is_firing), "it did not fire in the incident")?;
    require(history.iter().rev().take(CLEAR_WINDOWS).all(is_clear), "it did not clear afterwards")
}

fn first_plan(history: &[PolicyObservation], phase: ScenarioPhase) -> Option<(DesiredState, DesiredState)> {
    history.iter().filter(|seen| seen.at.phase() == phase).find_map(|seen| seen.plan)
}

fn check_plan(history: &[PolicyObservation], phase: ScenarioPhase, goal: Goal) -> Result<(), String> {
    let is_met = first_plan(history, phase).is_some_and(|(from, to)| match goal {
        Goal::State(state) => to.to_string() == state,
        Goal::More => to.numeric_value() > from.numeric_value(),
        Goal::Fewer => to.numeric_value() < from.numeric_value(),
        Goal::Notice => matches!(to, DesiredState::Told { .. }),
        Goal::Retry => matches!(to, DesiredState::Retried { .. }),
    });
    require(is_met, &format!("its first plan in the phase {phase:?} should be {goal:?}"))
}

/// Formats one line for each window that differs from the one before it.
fn format_history(history: &[PolicyObservation]) -> String {
    let format_reading = |reading: &IndicatorReading| {
        reading
            .value()
            .map_or_else(|| format!("{reading:?}"), |value| format!("{}..{}", value.low, value.high))
    };
    let (mut lines, mut previous) = (Vec::new(), String::new());
    for PolicyObservation { at, readings, symptom, decision, plan } in history {
        let readings: Vec<String> = readings.iter().map(format_reading).collect();
        let line =
            format!("{:?}: read {readings:?}, found {symptom:?}, {decision:?}, plan {plan:?}", at.phase());
        if line != previous {
            lines.push(format!("  window {:>3}, {line}", at.window));
            previous = line;
        }
    }
    lines.join("\n")
}
