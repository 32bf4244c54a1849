//! `GET /v1/premise`: says on which reading a target's newest plan rests, and whether that still holds.

use axum::{
    Json, Router,
    extract::{Query, rejection::QueryRejection},
    routing::get,
};
use serde::Deserialize;

use super::{AgentApi, ApiError, OnCallSources};
use quorate_api::{
    premise::{GaugePremise, Premise, ServedPremise},
    routes,
};
use quorate_cycle::is_threshold_on_gauge;
use quorate_documents::{
    plan::{DesiredState, Plan, PlanReason},
    policy::{ActionKind, Condition, Policy, ThresholdSide},
    reading::IndicatorReading,
};
use quorate_explain::DecisionRecorder;
use quorate_knowledge::fold::ReplicatedState;
use quorate_types::{Digest, TargetId};

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::PREMISE, get(get_premise))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/premise", "What a target's newest plan assumes, and whether its symptom is over")
        .query_parameters::<PremiseQuery>()
        .json_response::<ServedPremise>(200, "The premise")
        .error_responses(&[
            (400, "A parameter is missing, unknown or malformed"),
            (409, "This is not the target's newest plan"),
        ]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct PremiseQuery {
    /// The plan's target.
    target: TargetId,
    /// The digest of the plan's body.
    plan: Digest,
}

async fn get_premise(
    sources: OnCallSources,
    query: Result<Query<PremiseQuery>, QueryRejection>,
) -> Result<Json<ServedPremise>, ApiError> {
    let Query(query) = query?;
    let served =
        sources.read_cycle(move |cycle, recorder| find_premise(cycle.state(), recorder, &query)).await?;
    served.map(Json).ok_or_else(|| ApiError::Conflict("this is not the target's newest plan".to_owned()))
}

/// Returns what a plan assumes, and whether its symptom has ended. Returns `None` unless the query names the
/// target's newest plan.
fn find_premise(
    state: &ReplicatedState,
    recorder: &DecisionRecorder,
    query: &PremiseQuery,
) -> Option<ServedPremise> {
    let plan = state.newest_plan(&query.target).filter(|plan| plan.digest() == query.plan)?.document();
    let policy = state.policy_of_plan(plan);
    // Only a lasting change for a symptom becomes unnecessary when the symptom ends. A retry or a
    // notification is still due, and a rollback or a fallback has no symptom.
    let answers_symptom =
        plan.desired.is_persistent() && matches!(plan.reason, PlanReason::Threshold | PlanReason::Absence);
    let symptom_policy = if answers_symptom { policy } else { None };
    let gauge = symptom_policy.and_then(to_gauge_premise);
    let reading = symptom_policy.and_then(|policy| recorder.confirmed_reading(&policy.name));
    // One reading can prove recovery in only two cases: a gauge is back past its threshold, or absent data
    // has returned.
    let has_symptom_ended = if let Some(gauge) = &gauge {
        reading.and_then(|reading| reading.value()).is_some_and(|value| gauge.is_ended_by(value))
    } else {
        symptom_policy.is_some_and(|policy| matches!(policy.condition, Condition::Absence { .. }))
            && matches!(reading, Some(IndicatorReading::Fresh(_)))
    };
    let premise = Premise {
        policy: policy.map(|policy| policy.name.clone()),
        gauge,
        resumes_own_pause: resumes_own_pause(state, plan, policy),
    };
    Some(ServedPremise { premise, has_gone: has_symptom_ended })
}

/// Returns the policy's condition if it is a threshold on a gauge.
fn to_gauge_premise(policy: &Policy) -> Option<GaugePremise> {
    let Condition::Threshold { side, enter, leave, .. } = policy.condition else { return None };
    let selector = &policy.indicator.selector;
    is_threshold_on_gauge(policy).then(|| GaugePremise {
        name: selector.name.clone(),
        attributes: selector
            .attributes
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect(),
        is_above: side == ThresholdSide::Above,
        threshold: enter.to_string(),
        until: leave.to_string(),
    })
}

/// Returns whether the plan resumes its target on the assumption that quorate paused it.
fn resumes_own_pause(state: &ReplicatedState, plan: &Plan, policy: Option<&Policy>) -> bool {
    // An operator's own proposal may also undo a manual pause. So may a policy whose action says so, except
    // in a fallback plan.
    let may_undo_manual_pause = if plan.reason == PlanReason::Proposal {
        let mut proposals = state.proposals().by_target().get(&plan.target).into_iter().flatten();
        proposals.any(|proposal| proposal.id == plan.policy && !proposal.is_from_proposer)
    } else {
        let action = policy.and_then(|policy| policy.action.as_ref());
        plan.reason != PlanReason::Fallback
            && action.is_some_and(|action| action.change == ActionKind::ResumeManualPause)
    };
    plan.desired == (DesiredState::Running {}) && !may_undo_manual_pause
}
