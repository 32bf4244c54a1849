//! `GET /v1/advice`: the actions that policies in shadow mode would have taken. Serves each policy's newest
//! advice (shadow-mode plan), signed by a quorum.
//!
//! Operators use it to decide whether to activate a policy. Agents never request advice and would not accept
//! it as a plan.

use axum::{Json, Router, extract::State, routing::get};
use serde::Serialize;

use super::AgentApi;
use quorate_api::routes;
use quorate_types::Envelope;

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::ADVICE, get(get_shadow_plans))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    let operation = document.get("/v1/advice", "The actions that policies in shadow mode would have taken");
    operation.json_response::<AllAdvice>(
        200,
        "The newest advice (shadow-mode plan) of each policy, certified by a quorum",
    );
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct AllAdvice {
    /// The newest advice (shadow-mode plan) of each policy, sorted by policy name.
    advice: Vec<PolicyAdviceResponse>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Advice"))]
struct PolicyAdviceResponse {
    policy: String,
    envelope: Envelope,
}

async fn get_shadow_plans(State(api): State<AgentApi>) -> Json<AllAdvice> {
    let feed = api.feed.borrow();
    let newest = feed.advice().map(|(policy, advice)| PolicyAdviceResponse {
        policy: policy.to_owned(),
        envelope: advice.envelope().clone(),
    });
    Json(AllAdvice { advice: newest.collect() })
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use serde_json::json;

    use crate::api::testing::ApiHarness;
    use quorate_documents::{
        advice::{ADVICE_TYPE, Advice},
        certified::Certified,
        fixtures::{committee, plan, replica_keys, signed_envelope},
        plan::Plan,
    };
    use quorate_types::CycleNumber;

    fn certified_shadow_plan(cycle: u64) -> Certified<Advice> {
        let advice = Advice::new(Plan { seq: CycleNumber::new(cycle), ..plan() });
        let envelope = signed_envelope(ADVICE_TYPE, advice.to_bytes(), &replica_keys());
        Certified::verify(&envelope, &committee()).expect("a quorum signed it")
    }

    #[tokio::test]
    async fn the_newest_shadow_mode_plan_of_each_policy_is_served_but_never_as_a_real_plan() {
        let replica = ApiHarness::new();
        replica.update_feed(|feed| {
            for (policy, cycle) in [("b", 3), ("a", 7), ("a", 6)] {
                feed.publish_advice(policy, certified_shadow_plan(cycle));
            }
        });
        let line = |policy: &str, cycle| json!({"policy": policy, "envelope": certified_shadow_plan(cycle).envelope()});
        let expected = json!({"advice": [line("a", 7), line("b", 3)]});
        assert_eq!(replica.get("/v1/advice").await, (StatusCode::OK, expected));
        replica.update_feed(|feed| feed.retain_advice_for(&[]));
        assert_eq!(replica.get("/v1/advice").await, (StatusCode::OK, json!({"advice": []})));
        let plans = replica.get("/v1/plans?target=extract_pool").await;
        assert_eq!(plans, (StatusCode::OK, json!({"plans": []})));
    }
}
