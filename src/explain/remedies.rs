//! What the policies that act on a watcher's gauges have done about each pipeline.
//!
//! The watcher pages for pipelines, so it must know which pauses are quorate's. Invariant: a pause is listed from the
//! moment that its plan is logged, which is before any agent can make it.

use serde::{Deserialize, Serialize};

use crate::{DecisionRecorder, LocalFacts};
use quorate_cycle::Cycle;
pub use quorate_cycle::is_remedy;
use quorate_documents::{
    finding::Certainty,
    plan::DesiredState,
    policy::{ActionKind, Policy, TargetKind, split_instance_name},
};
use quorate_knowledge::fold::ReplicatedState;
use quorate_types::UnixMillis;

/// What one policy has done about a pipeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Remedy {
    /// The watcher's name for the engine, if the policy selects one.
    pub engine: Option<String>,
    /// The pipeline's name in its engine.
    pub pipeline: String,
    /// The policy's name, or that of its template.
    pub policy: String,
    /// Whether the policy holds the pipeline paused, or has a logged plan to pause it.
    pub has_paused: bool,
    /// The time after which a run must have been due for the next plan to rerun it, if the policy retries.
    pub reruns_after: Option<UnixMillis>,
    /// How far its plan has come, or why it has none, while the policy has its symptom.
    pub progress: Option<String>,
}

/// Returns whether a remedy only shrinks a pool. Its condition is the absence of a backlog, which is the normal state.
#[must_use]
pub fn only_shrinks(policy: &Policy) -> bool {
    let shrinks =
        policy.action.as_ref().is_some_and(|action| matches!(action.change, ActionKind::AddSlots(..0)));
    shrinks && is_remedy(policy)
}

/// Returns the engine, if the policy selects one, and the pipeline whose gauge a remedy reads.
#[must_use]
pub fn pipeline_of(policy: &Policy) -> Option<(Option<String>, String)> {
    if !is_remedy(policy) {
        return None;
    }
    policy.selectors().into_iter().find_map(|selector| {
        let attribute = |key| selector.attributes.get(key).map(ToString::to_string);
        Some((attribute("engine"), attribute("pipeline")?))
    })
}

impl DecisionRecorder {
    /// Lists the remedies that have done something, or have their symptom.
    #[must_use]
    pub fn remedies(&self, cycle: &Cycle) -> Vec<Remedy> {
        let policies = cycle.state().genesis().policies.iter().enumerate();
        policies.filter_map(|(index, policy)| self.describe_remedy(cycle, index, policy)).collect()
    }

    /// Returns what a policy that acts for a pipeline's watcher has done: whether it has paused or rerun the
    /// pipeline, and its progress on a current symptom. Returns `None` for any other policy, or if there is
    /// nothing to report.
    fn describe_remedy(&self, cycle: &Cycle, index: usize, policy: &Policy) -> Option<Remedy> {
        let (engine, pipeline) = pipeline_of(policy)?;
        let state = cycle.state();
        let target = state.genesis().target_index(&policy.action.as_ref()?.target)?;
        let finding = self.confirmed_evaluation().and_then(|evaluation| evaluation.finding(index));
        let has_symptom = finding.is_some_and(|finding| finding.symptom.certainty() == Certainty::Proven);
        let remedy = Remedy {
            engine,
            pipeline,
            policy: split_instance_name(&policy.name)
                .map_or(&*policy.name, |(template, _)| template)
                .to_owned(),
            has_paused: has_paused(state, policy, target),
            reruns_after: reruns_after(state, target),
            progress: has_symptom.then(|| self.explain(cycle, index, LocalFacts::default()).summary),
        };
        (has_symptom || remedy.has_paused || remedy.reruns_after.is_some()).then_some(remedy)
    }
}

fn has_paused(state: &ReplicatedState, policy: &Policy, target: usize) -> bool {
    let is_pending = state.plan_without_receipt(target).is_some_and(|plan| {
        plan.document().desired == (DesiredState::Paused {})
            && state.policy_of_plan(plan.document()).is_some_and(|author| author.name == policy.name)
            && state.apply_obstacle(target).is_none()
    });
    is_pending || state.paused_by(target) == Some(&policy.name)
}

fn reruns_after(state: &ReplicatedState, target: usize) -> Option<UnixMillis> {
    let TargetKind::Tasks { within, .. } = state.genesis().targets[target].kind else { return None };
    let DesiredState::Retried { until, .. } = state.target(target)?.state else { return None };
    Some(until.max(state.now()?.minus(within)))
}
