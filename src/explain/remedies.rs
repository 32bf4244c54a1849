//! What the policies that act on a watcher's gauges have done about each pipeline, and which pipelines quorate has paused.
//!
//! The watcher pages for pipelines, so it must know which pauses are quorate's. Invariant: a pause is listed as
//! possible from the moment that its plan is logged, which is before any agent can make it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{DecisionRecorder, LocalFacts};
pub use quorate_cycle::is_remedy;
use quorate_cycle::{AutomaticPause, Cycle, automatic_pause, list_resumes};
use quorate_documents::{
    finding::Certainty,
    plan::DesiredState,
    policy::{ActionKind, Policy, Target, TargetKind, split_instance_name},
};
use quorate_knowledge::fold::ReplicatedState;
use quorate_types::UnixMillis;

/// What one policy or proposer has done about a pipeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Remedy {
    /// The watcher's name for the engine, if the policy selects one.
    pub engine: Option<String>,
    /// The pipeline's name in its engine.
    pub pipeline: String,
    /// The policy's name, or that of its template. It is empty in an entry about a pause.
    pub policy: String,
    /// The time by which quorate had paused the pipeline, if a receipt confirms that, and no agent has reported a resume.
    pub paused_at: Option<UnixMillis>,
    /// The time until which quorate may have paused the pipeline, if no agent has confirmed that or ruled it out.
    pub may_pause_until: Option<UnixMillis>,
    /// The paused target, if the pause is by a proposer, or by a policy that does not read the pipeline's gauges.
    #[serde(default)]
    pub other_target: Option<String>,
    /// When a person last resumed the pipeline, or another one at a full cap on pauses, if that was in the last 25 hours.
    #[serde(default)]
    pub resumed_at: Option<UnixMillis>,
    /// The time after which a run must have been due for the next plan to rerun it, if the policy retries.
    pub reruns_after: Option<UnixMillis>,
    /// How far its plan has come, or why it has none, while the policy has its symptom.
    pub progress: Option<String>,
}

impl Remedy {
    /// Returns whether it is about a pipeline of this engine. A remedy that names no engine applies to all.
    #[must_use]
    pub fn applies_to(&self, engine: &str) -> bool {
        self.engine.as_ref().is_none_or(|own| own == engine)
    }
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
    /// Lists the remedies that have done something or have their symptom, and the pauses of all policies and proposers.
    #[must_use]
    pub fn remedies(&self, cycle: &Cycle) -> Vec<Remedy> {
        let state = cycle.state();
        let resumes = list_resumes(state);
        let policies = state.genesis().policies.iter().enumerate();
        let remedies =
            policies.filter_map(|(index, policy)| self.describe_remedy(cycle, index, policy, &resumes));
        remedies.chain(list_pauses(state)).collect()
    }

    /// Returns what a policy that acts for a pipeline's watcher has done: whether it has rerun the pipeline,
    /// and its progress on a current symptom. Returns `None` for any other policy, or if there is nothing to
    /// report. `index` is the policy's, and `resumes` has the time at which each target was resumed, by the
    /// target's index.
    fn describe_remedy(
        &self,
        cycle: &Cycle,
        index: usize,
        policy: &Policy,
        resumes: &BTreeMap<usize, UnixMillis>,
    ) -> Option<Remedy> {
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
            resumed_at: resumes.get(&target).copied(),
            reruns_after: reruns_after(state, target),
            progress: has_symptom.then(|| self.explain(cycle, index, LocalFacts::default()).summary),
            ..Remedy::default()
        };
        let has_history = remedy.resumed_at.is_some() || remedy.reruns_after.is_some();
        (has_symptom || has_history).then_some(remedy)
    }
}

/// Lists the pauses that policies and proposers have made, or may have made. The watcher takes any other pause for a
/// person's, and ends the pipeline's page.
fn list_pauses(state: &ReplicatedState) -> Vec<Remedy> {
    let genesis = state.genesis();
    let mut remedies: BTreeMap<usize, Vec<&Policy>> = BTreeMap::new();
    for policy in genesis.policies.iter().filter(|policy| pipeline_of(policy).is_some()) {
        if let Some(index) = policy.action.as_ref().and_then(|action| genesis.target_index(&action.target)) {
            remedies.entry(index).or_default().push(policy);
        }
    }
    let describe = |(index, target): (usize, &Target)| {
        let AutomaticPause { latest_start, is_confirmed } = automatic_pause(state, index)?;
        let own_remedies = remedies.get(&index).map_or(&[][..], Vec::as_slice);
        let author = own_remedies.iter().find(|policy| state.paused_by(index) == Some(&policy.name));
        // Take the pipeline's name and engine from a remedy of this target, even if it did not make the
        // pause. Without one, the name comes from the target itself.
        let (engine, pipeline) = match author.or(own_remedies.first()) {
            Some(policy) => pipeline_of(policy)?,
            None => (None, pipeline_name(target.id.as_str(), target.labels.get("dag_id"))?.to_owned()),
        };
        Some(Remedy {
            engine,
            pipeline,
            paused_at: is_confirmed.then_some(latest_start),
            may_pause_until: (!is_confirmed).then_some(latest_start),
            other_target: (is_confirmed && author.is_none()).then(|| target.id.to_string()),
            ..Remedy::default()
        })
    };
    // This includes removed targets, because the watcher may not have read about their pauses yet.
    genesis.targets.iter().enumerate().filter_map(describe).collect()
}

/// Returns the name of the DAG that a target switches: its label `dag_id`, or else the part of its ID after
/// `airflow/dag/`. Any other target may share a pipeline's name by chance, so it has none.
fn pipeline_name<'a>(target_id: &'a str, dag_id: Option<&'a String>) -> Option<&'a str> {
    dag_id.map(String::as_str).or_else(|| target_id.strip_prefix("airflow/dag/"))
}

fn reruns_after(state: &ReplicatedState, target: usize) -> Option<UnixMillis> {
    let TargetKind::Tasks { within, .. } = state.genesis().targets[target].kind else { return None };
    let DesiredState::Retried { until, .. } = state.target(target)?.state else { return None };
    Some(until.max(state.now()?.minus(within)))
}

#[cfg(test)]
mod tests {
    use super::pipeline_name;

    #[test]
    fn a_target_without_a_remedy_names_a_pipeline_only_if_it_is_a_dag() {
        assert_eq!(pipeline_name("airflow/dag/orders", None), Some("orders"));
        assert_eq!(pipeline_name("kafka/consumer/orders", None), None);
        assert_eq!(pipeline_name("orders", None), None);
        assert_eq!(pipeline_name("nightly", Some(&"orders".to_owned())), Some("orders"));
    }
}
