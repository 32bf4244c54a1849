//! `GET /v1/policies`: the policies in force, who signed them, and who has signed proposed changes.
//! `/v1/policies/text` serves the same data in pages.
//!
//! The response is only this replica's own view. A client that signs a change therefore queries f+1 replicas,
//! and the change includes the digest of the policies that it saw. Invariant: parsing the served text gives
//! exactly the genesis with the policies in force.

use axum::{
    Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    routing::get,
};
use serde::Deserialize;
use std::sync::Arc;

use super::{AgentApi, ApiError};
use quorate_api::{
    ServedPolicies,
    pages::{PoliciesPage, text_page},
    routes,
    status::PoliciesStatus,
};
use quorate_config::policy_text;
use quorate_documents::genesis::Genesis;
use quorate_types::Digest;

/// The genesis with the policies currently in force, and its cached policy text.
#[derive(Clone, Debug)]
pub struct ActivePolicies {
    /// The genesis, updated with the current targets and policies.
    pub genesis: Genesis,
    text: String,
    text_digest: Digest,
}

impl ActivePolicies {
    /// Copies `genesis` and renders its policy text.
    #[must_use]
    pub fn new(genesis: &Genesis) -> Arc<Self> {
        let text = policy_text(genesis);
        Arc::new(Self { genesis: genesis.clone(), text_digest: Digest::of(text.as_bytes()), text })
    }
}

pub(super) fn router() -> Router<AgentApi> {
    Router::new()
        .route(routes::POLICIES, get(get_policies))
        .route(routes::POLICIES_TEXT, get(get_policy_text_page))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    let operation =
        document.get("/v1/policies", "The policies in force, and the signatures on proposed changes");
    operation.json_response::<ServedPolicies>(200, "The policies. `text` is a valid policy file");
    document
        .get("/v1/policies/text", "The same as `/v1/policies`, but with the policy text split into pages")
        .query_parameters::<PoliciesPageQuery>()
        .json_response::<PoliciesPage>(200, "One page of the policy text")
        .error_responses(&[(
            400,
            "A parameter is unknown or malformed, or the offset is not at a character boundary in the \
             text",
        )]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct PoliciesPageQuery {
    /// The byte offset at which the page starts. Use `next` from the previous page.
    offset: Option<usize>,
}

/// Serves one page of the text of the policies in force, starting at a byte offset, with their status and the
/// digest of the whole text.
async fn get_policy_text_page(
    State(api): State<AgentApi>,
    query: Result<Query<PoliciesPageQuery>, QueryRejection>,
) -> Result<Json<PoliciesPage>, ApiError> {
    let offset = query?.offset.unwrap_or(0);
    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    let misplaced = || {
        ApiError::BadRequest(format!(
            "offset {offset} is not at a character boundary in the policy text; start again at 0"
        ))
    };
    let (text, next) = text_page(&in_force.text, offset).ok_or_else(misplaced)?;
    let status = PoliciesStatus::new(&in_force.genesis, &operations, &api.members.operators);
    Ok(Json(PoliciesPage { status, digest: in_force.text_digest, text: text.to_owned(), next }))
}

async fn get_policies(State(api): State<AgentApi>) -> Json<ServedPolicies> {
    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    let status = PoliciesStatus::new(&in_force.genesis, &operations, &api.members.operators);
    Json(ServedPolicies { status, text: in_force.text.clone() })
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::ServedPolicies;
    use crate::api::testing::ApiHarness;
    use quorate_config::PolicyFile;
    use quorate_documents::fixtures::policy_without_action;

    #[tokio::test]
    async fn the_served_text_parses_to_the_policies_in_force() {
        let replica = ApiHarness::new();
        let (status, body) = replica.get("/v1/policies").await;
        assert_eq!(status, StatusCode::OK);
        let served: ServedPolicies = serde_json::from_value(body).expect("the response deserializes");
        let genesis = replica.api.in_force.borrow().genesis.clone();
        assert_eq!(genesis.policies, [policy_without_action("waiting")]);
        let file = PolicyFile::parse("served", &served.text).expect("it is a policy file");
        assert_eq!(file.policies(), genesis.policies);
        assert_eq!(served.status.in_force, genesis.policies_digest());
        assert_eq!((served.status.count, served.status.owners_needed), (1, 3));
        assert!(served.status.signed_by.is_empty() && served.status.since_ms.is_none());

        let (_, page) = replica.get("/v1/policies/text").await;
        let digest = super::Digest::of(served.text.as_bytes());
        assert_eq!(
            page,
            serde_json::json!({"status": served.status, "digest": digest, "text": served.text, "next": null})
        );
        assert_eq!(replica.get("/v1/policies/text?offset=99999").await.0, StatusCode::BAD_REQUEST);
    }
}
