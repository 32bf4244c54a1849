//! `GET /v1/policies`: which policies are in force, by whose signatures, and who has signed for others.
//!
//! It is this replica's own word: whoever signs a change asks f+1 replicas, and the change names by digest what was seen.
//! Invariant: the text that is served gives exactly the genesis with the policies in force.

use axum::{Json, Router, extract::State, routing::get};
use std::sync::Arc;

use super::AgentApi;
use quorate_api::{ServedPolicies, status::PoliciesStatus};
use quorate_config::policy_text;
use quorate_documents::genesis::Genesis;

/// A genesis with the policies in force, and its text, which is made once.
#[derive(Clone, Debug)]
pub struct InForce {
    /// The genesis.
    pub genesis: Genesis,
    text: String,
}

impl InForce {
    /// This genesis.
    #[must_use]
    pub fn new(genesis: &Genesis) -> Arc<Self> {
        Arc::new(Self { genesis: genesis.clone(), text: policy_text(genesis) })
    }
}

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route("/v1/policies", get(answer))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::Description) {
    let operation = document.get("/v1/policies", "The policies in force, and who has signed for others");
    operation.json::<ServedPolicies>(200, "Their text is a policy file");
}

async fn answer(State(api): State<AgentApi>) -> Json<ServedPolicies> {
    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    let status = PoliciesStatus::new(&in_force.genesis, &operations, &api.members.operators);
    Json(ServedPolicies { status, text: in_force.text.clone() })
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::ServedPolicies;
    use crate::api::testing::Replica;
    use quorate_config::PolicyFile;
    use quorate_documents::fixtures::finding_policy;

    #[tokio::test]
    async fn what_is_served_reads_back_as_what_is_in_force() {
        let replica = Replica::new();
        let (status, body) = replica.get("/v1/policies").await;
        assert_eq!(status, StatusCode::OK);
        let served: ServedPolicies = serde_json::from_value(body).expect("its own form");
        let genesis = replica.api.in_force.borrow().genesis.clone();
        assert_eq!(genesis.policies, [finding_policy("waiting")]);
        let file = PolicyFile::parse("served", &served.text).expect("it is a policy file");
        assert_eq!(file.policies(), genesis.policies);
        assert_eq!(served.status.in_force, genesis.policies_digest());
        assert_eq!((served.status.count, served.status.owners_needed), (1, 3));
        assert!(served.status.signed_by.is_empty() && served.status.since_ms.is_none());
    }
}
