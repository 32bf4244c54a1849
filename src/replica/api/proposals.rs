//! `GET /v1/proposals` lists proposals and proposers. `GET /v1/proposals/check` is a dry run of a proposal.
//!
//! Proposals are submitted as operator requests.

use axum::{
    Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    routing::get,
};
use serde::Deserialize;
use std::{collections::BTreeMap, ops::Bound};

use super::{AgentApi, ApiError, OnCallSources};
use quorate_api::{
    on_call::MAX_ITEMS_PER_PAGE,
    proposals::{ProposalCheck, ProposalStatus, ProposalsPage, ProposerStatus, TargetOverview},
    routes,
};
use quorate_cycle::Cycle;
use quorate_documents::{engine_errors::EngineError, head::Mode, plan::DesiredState, policy::PolicyMode};
use quorate_execute::dropped_plan::is_dropped_plan;
use quorate_explain::{
    proposals::describe_veto,
    text::{describe_stop_details, format_date},
};
use quorate_knowledge::{
    fold::ReplicatedState,
    proposal::{Proposal, ProposalRefusal, ProposalState, ProposedChange},
};
use quorate_runtime::clock::steady_clock;
use quorate_types::{Digest, KeyId, Millis, TargetId};

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::PROPOSALS, get(get_proposals)).route(routes::PROPOSAL_CHECK, get(get_check))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/proposals", "The unfinished and the recent proposals, and the proposers")
        .query_parameters::<ProposalsQuery>()
        .json_response::<ProposalsPage>(200, "One page")
        .error_responses(&[(400, "A parameter is unknown or malformed")]);
    document
        .get("/v1/proposals/check", "What would happen to a proposal, without submitting it")
        .query_parameters::<CheckQuery>()
        .json_response::<ProposalCheck>(200, "The answer, which may be a refusal")
        .error_responses(&[
            (400, "A parameter is missing, unknown or malformed"),
            (404, "There is no such target"),
        ]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct ProposalsQuery {
    /// List only this target's proposals.
    target: Option<TargetId>,
    /// The value of `next` from the previous page.
    after: Option<TargetId>,
}

async fn get_proposals(
    State(api): State<AgentApi>,
    sources: OnCallSources,
    query: Result<Query<ProposalsQuery>, QueryRejection>,
) -> Result<Json<ProposalsPage>, ApiError> {
    let Query(query) = query?;
    let errors = api.heard.engine_errors(steady_clock());
    sources.read_cycle(move |cycle, _| build_page(cycle, &errors, &query)).await.map(Json)
}

/// Lists one target's proposals with an overview of that target, or a page of all proposals with the
/// proposers.
fn build_page(
    cycle: &Cycle,
    engine_errors: &BTreeMap<TargetId, EngineError>,
    ProposalsQuery { target, after }: &ProposalsQuery,
) -> ProposalsPage {
    let state = cycle.state();
    let mut page = ProposalsPage::default();
    let proposal_book = state.proposals();
    let range = match target {
        Some(target) => (Bound::Included(target), Bound::Included(target)),
        None => (after.as_ref().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded),
    };
    let delay_by_rules = state.proposal_delays();
    // A proposal shows only the first of these reasons for its delay.
    let delay = |proposal: &Proposal| {
        dropped_rollback(engine_errors, proposal)
            .or_else(|| delay_by_rules(proposal))
            .or_else(|| veto_delay(cycle, proposal))
            .or_else(|| other_agent_delay(state, proposal))
    };

    // The cursor is a target, so a page never ends in the middle of a target's proposals.
    for (target, proposals) in proposal_book.by_target().range::<TargetId, _>(range) {
        let statuses = proposals
            .iter()
            .map(|proposal| ProposalStatus { proposal: proposal.clone(), delay: delay(proposal) });
        page.proposals.extend(statuses);
        if page.proposals.len() >= MAX_ITEMS_PER_PAGE {
            page.next = Some(target.clone());
            break;
        }
    }

    if let Some(target) = target {
        page.target = describe_target(state, target);
    } else {
        for (name, proposer) in &state.genesis().governance.proposers {
            let record = proposal_book.proposer(proposer.key_id()).cloned().unwrap_or_default();
            let shadow = proposer.mode == PolicyMode::Shadow;
            page.proposers.insert(name.clone(), ProposerStatus { shadow, record });
        }
    }
    page
}

/// Returns why a proposal's change is still in effect, if the agent has dropped the plan that rolls it back.
fn dropped_rollback(
    errors: &BTreeMap<TargetId, EngineError>,
    proposal: &Proposal,
) -> Option<ProposalRefusal> {
    let error = errors.get(&proposal.change.target).filter(|error| is_dropped_plan(error))?;
    matches!(proposal.state, ProposalState::Restoring { .. }).then(|| ProposalRefusal {
        limit: "agent".to_owned(),
        why: format!("the agent was to end it, but {}", error.text),
        nearest: None,
        retry_ms: None,
    })
}

fn veto_delay(cycle: &Cycle, proposal: &Proposal) -> Option<ProposalRefusal> {
    let why = describe_veto(cycle.veto_of_proposal(proposal)?);
    Some(ProposalRefusal { limit: "veto".to_owned(), why, nearest: None, retry_ms: None })
}

/// Explains that a refused proposal may still be applied. One agent's receipt marks it as refused, but its
/// plan stays valid for the target's other agents.
fn other_agent_delay(state: &ReplicatedState, proposal: &Proposal) -> Option<ProposalRefusal> {
    let (_, digest) = proposal.plan?;
    let index = state.genesis().target_index(&proposal.change.target)?;
    let controls = state.operator_state().target(index)?;
    let plan = state.newest_plan(&proposal.change.target).filter(|plan| plan.digest() == digest)?.document();
    let is_applicable = controls.mode() == Mode::Act
        && state.now()? <= plan.expires_at
        && state.target(index)?.state == plan.preconditions.state;
    let is_refused = matches!(proposal.state, ProposalState::Refused { .. });
    (is_refused && is_applicable && controls.bound_agent_keys().count() > 1).then(|| ProposalRefusal {
        limit: "other_agent".to_owned(),
        why: format!("another agent may still apply it until {}", format_date(plan.expires_at)),
        nearest: None,
        retry_ms: None,
    })
}

/// Returns a target's state and limits, and the stops and the freeze that block it.
fn describe_target(state: &ReplicatedState, target: &TargetId) -> Option<TargetOverview> {
    let genesis = state.genesis();
    let now = state.now().unwrap_or_default();
    let index = genesis.target_index(target)?;
    let controls = state.operator_state().target(index)?;
    let stops = controls.stops().map(|(key, _)| {
        let name = state.operators().find_by_key(key).map_or("a former operator", |operator| &operator.name);
        let details = controls.stop_details(key);
        format!("stopped by {name}{}", describe_stop_details(details.until, details.reason.as_deref()))
    });
    let freeze = ProposalRefusal::for_freeze(&genesis.governance, target, now);
    Some(TargetOverview {
        target: target.clone(),
        state: state.target(index)?.state,
        limits: genesis.targets[index].kind.limits(),
        blocked_by: stops.chain(freeze.map(|freeze| freeze.to_string())).collect(),
    })
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct CheckQuery {
    /// The ID of the key that would sign the proposal.
    keyid: KeyId,
    /// The target to change.
    target: TargetId,
    /// The wanted state as JSON, such as `{"kind":"slots","slots":6}`.
    to: String,
    /// The assumed state as JSON. Defaults to the current state.
    from: Option<String>,
    /// The length of the hold, in milliseconds.
    hold: Option<Millis>,
    /// The policy whose finding the change is meant to end.
    finding: Option<String>,
}

/// Evaluates a proposal against the current state, without submitting it.
async fn get_check(
    sources: OnCallSources,
    query: Result<Query<CheckQuery>, QueryRejection>,
) -> Result<Json<ProposalCheck>, ApiError> {
    let Query(CheckQuery { keyid, target, to, from, hold, finding }) = query?;
    let parse = |text: &str| {
        serde_json::from_str::<DesiredState>(text)
            .map_err(|error| ApiError::BadRequest(format!("not a target's state: {error}")))
    };
    let to = parse(&to)?;
    let from = from.as_deref().map(parse).transpose()?;
    let check = move |state: &ReplicatedState| {
        let current = state.genesis().target_index(&target).and_then(|index| state.target(index));
        let current = current.ok_or_else(|| ApiError::NotFound(format!("there is no target {target}")))?;
        let from = from.unwrap_or(current.state);
        let change = ProposedChange { target, from, to, reason: String::new(), hold, finding };
        // A dry run has no signed request, and so no digest.
        let result = state.try_proposal(Digest::ZERO, keyid, &change);
        let shadow = result.as_ref().is_ok_and(|proposal| proposal.state == ProposalState::Shadow);
        let needs = result.as_ref().ok().and_then(Proposal::missing_approvals);
        Ok(Json(ProposalCheck { from, refusal: result.err(), shadow, needs }))
    };
    sources.read_cycle(move |cycle, _| check(cycle.state())).await?
}
