//! `POST /v1/silences` and `POST /v1/test-page`: control this replica's own delivery of pages.
//!
//! Invariant: no party can silence the pages of another, or wake its people, and neither can a read-only key.

use axum::{
    Extension, Json, Router,
    extract::{State, rejection::JsonRejection},
    routing::post,
};

use super::{AgentApi, ApiError};
use quorate_api::{
    keys::AuthenticatedKey,
    paging::{
        SilenceRequest, SilenceResponse, TestPageRequest, TestPageResponse, TestPageResult,
        check_paging_scope,
    },
    routes,
};
use quorate_explain::problems::{Subject, labels};
use quorate_knowledge::proposal::check_reason;
use quorate_pager::{Pager, SilenceError, TestResult};
use quorate_runtime::config_file::suggestion_suffix;
use quorate_types::{Millis, matches_wildcards};

const LOG_TARGET: &str = "quorate::replica::api::paging";

/// This replica's delivery, and the party that it belongs to.
#[derive(Clone, Debug)]
pub(crate) struct OwnPager {
    pub(crate) pager: Pager,
    pub(crate) owner: String,
}

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::SILENCES, post(post_silence)).route(routes::TEST_PAGE, post(post_test_page))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    let forbidden =
        (403, "The key is not that of an operator of this replica's owner who may stop every target");
    document
        .post("/v1/silences", "Hold back this replica's pages and warnings for a time, or end a silence")
        .json_request_body::<SilenceRequest>("The silence")
        .json_response::<SilenceResponse>(200, "The silence is stored")
        .error_responses(&[
            (400, "The request is malformed, or nothing has that name"),
            forbidden,
            (503, "The silence cannot be stored, or the replica is not running"),
        ]);
    document
        .post("/v1/test-page", "Send a test page to each of this replica's destinations")
        .json_request_body::<TestPageRequest>("An empty object")
        .json_response::<TestPageResponse>(200, "The results")
        .error_responses(&[
            (400, "The request is malformed"),
            forbidden,
            (503, "The replica is not running"),
        ]);
}

/// Silences this replica's pages for a name, or ends that silence if the duration is zero.
async fn post_silence(
    State(api): State<AgentApi>,
    own_pager: Option<Extension<OwnPager>>,
    key: Option<Extension<AuthenticatedKey>>,
    request: Result<Json<SilenceRequest>, JsonRejection>,
) -> Result<Json<SilenceResponse>, ApiError> {
    let Json(SilenceRequest { name, duration_ms, reason }) =
        request.map_err(|error| ApiError::BadRequest(error.body_text()))?;
    let pager = authorize(&api, own_pager, key)?;
    // Ending a silence needs no reason, and must work for a name that has since been removed.
    if duration_ms > Millis::ZERO {
        check_reason(&reason).map_err(ApiError::BadRequest)?;
        check_name_exists(&api, &pager, &name)?;
    }
    let until_ms = pager.silence(&name, duration_ms, &reason).await.map_err(|error| match error {
        SilenceError::InvalidName
        | SilenceError::NotFound { .. }
        | SilenceError::TooLong
        | SilenceError::TooMany => ApiError::BadRequest(error.to_string()),
        SilenceError::NotStored => ApiError::Unavailable(error.to_string()),
    })?;
    tracing::info!(target: LOG_TARGET, name, duration_ms = duration_ms.as_millis(), reason, "a silence was changed");
    Ok(Json(SilenceResponse { until_ms }))
}

/// Sends a test page through this replica's pager, and returns the result for each destination.
async fn post_test_page(
    State(api): State<AgentApi>,
    own_pager: Option<Extension<OwnPager>>,
    key: Option<Extension<AuthenticatedKey>>,
    request: Result<Json<TestPageRequest>, JsonRejection>,
) -> Result<Json<TestPageResponse>, ApiError> {
    let Json(TestPageRequest {}) = request.map_err(|error| ApiError::BadRequest(error.body_text()))?;
    let results = authorize(&api, own_pager, key)?.send_test().await.into_iter();
    let destinations =
        results.map(|TestResult { destination, error }| TestPageResult { destination, error }).collect();
    Ok(Json(TestPageResponse { destinations }))
}

/// Returns the pager if the client may control it: its key must belong to this replica's owner or to one of
/// that owner's operators, and its scope must allow it.
fn authorize(
    api: &AgentApi,
    own_pager: Option<Extension<OwnPager>>,
    key: Option<Extension<AuthenticatedKey>>,
) -> Result<Pager, ApiError> {
    let Extension(OwnPager { pager, owner }) = own_pager.ok_or(ApiError::Stopping)?;
    // A client without a key has already passed the listener's check: it has a token from this replica's
    // owner, or runs on its machine.
    let Some(Extension(AuthenticatedKey(key))) = key else { return Ok(pager) };
    let operators = &api.members.operators;
    let key_owner = match operators.find_by_key(key) {
        Some(operator) => Some(operator.owner.as_str()),
        None => operators.find_owner(key).map(|(name, _)| name),
    };
    if key_owner != Some(&owner) {
        return Err(ApiError::Refused(format!(
            "this replica belongs to {owner}, whose operators control its pages"
        )));
    }
    check_paging_scope(operators.scope_of(key)).map_err(|error| ApiError::Refused(error.to_string()))?;
    Ok(pager)
}

/// Checks that `name`, which may have wildcards, matches something that can page. A mistyped name would
/// silence nothing.
fn check_name_exists(api: &AgentApi, pager: &Pager, name: &str) -> Result<(), ApiError> {
    let in_force = api.in_force.borrow().clone();
    let genesis = &in_force.genesis;
    let policies = genesis.policies.iter().map(|policy| Subject::Policy(policy.name.clone()));
    let targets = genesis.present_targets().map(|(_, target)| Subject::Target(target.id.to_string()));
    let sources = genesis.named_sources().into_iter().map(|source| Subject::Source(source.to_string()));
    let replicas =
        (0..api.members.committee.size().replicas()).map(|index| Subject::Replica(format!("r{index}")));
    let subjects = policies.chain(targets).chain(sources).chain(replicas);
    let mut known = Vec::from_iter(subjects.flat_map(|subject| labels(&subject, Some(genesis)).names));
    known.extend(pager.circuit_breakers().map(|breaker| breaker.status().name));
    if known.iter().any(|known| matches_wildcards(name, known)) {
        return Ok(());
    }
    let suggestion = suggestion_suffix(name, known.iter().map(String::as_str));
    Err(ApiError::BadRequest(format!("no target, policy, source or replica is called {name:?}{suggestion}")))
}
