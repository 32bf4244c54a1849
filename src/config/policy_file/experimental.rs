//! Notes about policies that act with an experimental feature. The README lists the same features.
//!
//! Invariant: a policy that only pages or notifies, or lacks `mode = "act"`, gets no note.

use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::{
    plan::OnStale,
    policy::{ActionKind, Condition, IfWorse, Policy, PolicyMode, Statistic},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Feature {
    Goal,
    Detector,
    AutomaticResume,
    PushedCounter,
}

impl Feature {
    const fn description(self) -> &'static str {
        match self {
            Self::Goal => "a goal",
            Self::Detector => "an anomaly detector",
            Self::AutomaticResume => "an automatic resume",
            Self::PushedCounter => "a pushed counter",
        }
    }
}

/// Returns a note for each of the file's policies that changes a target, and relies on an experimental feature.
pub(super) fn experimental_notes(policies: &[Policy]) -> Vec<String> {
    let by_name = BTreeMap::from_iter(policies.iter().map(|policy| (policy.name.as_str(), policy)));
    let mut notes = Vec::new();
    for policy in policies.iter().filter(|policy| needs_note_if_experimental(policy)) {
        let mut features = BTreeSet::new();
        for input in with_inputs(policy, &by_name) {
            features.extend(condition_feature(&input.condition));
            if reads_counter(input) {
                features.insert(Feature::PushedCounter);
            }
        }
        if resumes_automatically(policy) {
            features.insert(Feature::AutomaticResume);
        }
        if !features.is_empty() {
            let list = Vec::from_iter(features.into_iter().map(Feature::description)).join(" and ");
            notes.push(format!(
                "policy {} is experimental, because it acts with {list}; watch its plans, and see docs/limits.md",
                policy.name
            ));
        }
    }
    notes
}

fn needs_note_if_experimental(policy: &Policy) -> bool {
    let Some(action) = &policy.action else { return false };
    // A brake's policies are generated from a goal, which gets the note instead.
    let is_generated = matches!(policy.condition, Condition::Brake { .. });
    action.controls.mode == PolicyMode::Act && action.change != ActionKind::Notify && !is_generated
}

/// Returns `policy`, and every policy whose finding its expression reads, directly or through another expression.
fn with_inputs<'a>(policy: &'a Policy, by_name: &BTreeMap<&str, &'a Policy>) -> Vec<&'a Policy> {
    let mut found = BTreeMap::new();
    let mut pending = vec![policy];
    while let Some(next) = pending.pop() {
        let is_new = found.insert(&next.name, next).is_none();
        if is_new && let Condition::Expression { expression, .. } = &next.condition {
            let inputs = expression.referenced_policies().filter_map(|(_, name)| by_name.get(name).copied());
            pending.extend(inputs);
        }
    }
    found.into_values().collect()
}

/// Returns the experimental feature that this kind of condition belongs to, or `None` if it is stable.
const fn condition_feature(condition: &Condition) -> Option<Feature> {
    match condition {
        // A capacity model is the older form of a goal.
        Condition::Goal(_) | Condition::Brake { .. } | Condition::Capacity(_) => Some(Feature::Goal),
        Condition::Detection { .. } => Some(Feature::Detector),
        Condition::Threshold { .. }
        | Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Expression { .. }
        | Condition::Conservation { .. }
        | Condition::Failing(_) => None,
    }
}

/// Returns whether the policy reads the increase of a counter, or a quantile of a histogram's counts.
fn reads_counter(policy: &Policy) -> bool {
    let mut indicators = policy.condition.additional_indicators();
    indicators.push(&policy.indicator);
    indicators.iter().any(|indicator| match indicator.statistic {
        Statistic::Increase | Statistic::P50 | Statistic::P90 | Statistic::P99 => true,
        // A file does not say whether `mean` reads a gauge or a histogram.
        Statistic::Last | Statistic::Min | Statistic::Max | Statistic::Mean => false,
    })
}

fn resumes_automatically(policy: &Policy) -> bool {
    let Some(action) = &policy.action else { return false };
    let is_resume = |change| matches!(change, ActionKind::Resume | ActionKind::ResumeManualPause);
    let falls_back_to_resume = action.controls.fallback.is_some_and(|fallback| is_resume(fallback.change));
    let may_roll_back = action.controls.if_worse == IfWorse::Resume || action.on_stale == OnStale::Rollback;
    policy.resumes() || falls_back_to_resume || (action.change == ActionKind::Pause && may_roll_back)
}
