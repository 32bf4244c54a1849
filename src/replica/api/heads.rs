//! `GET /v1/heads`: the newest certified head of every shard.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    http::{HeaderMap, HeaderValue},
    routing::get,
};
use serde::Deserialize;

use super::{AgentApi, ApiError, agent_activity::declared_rules_version, poll_feed};
use quorate_api::{Heads, routes};
use quorate_documents::{head::Head, rules::Rules};
use quorate_execute::feed::{AGENT_HEADER, HEADS_HEADER};
use quorate_runtime::clock::steady_clock;
use quorate_types::{HeadNumber, Shard};

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::HEADS, get(get_heads))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/heads", "The newest certified head of each shard")
        .description(
            "To long-poll many shards at once, send the header `quorate-heads-after` with one head \
             number per shard, starting at shard 0, such as `41,17,0`. The response then contains only \
             those shards' heads with higher numbers. Agents also send the header `quorate-rules` with \
             the newest rules version that they support.",
        )
        .query_parameters::<HeadsQuery>()
        .json_response::<Heads>(200, "The heads, ordered by shard. Empty if there is no newer head")
        .error_responses(&[(400, "A parameter is unknown or malformed")]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct HeadsQuery {
    /// Return only the head of this shard.
    shard: Option<u16>,
    /// Return only heads with a number higher than this.
    after: Option<u64>,
    /// How many seconds to wait for a matching head, at most 30.
    wait: Option<u64>,
}

/// Serves the heads that are newer than the client's, waiting up to `wait` seconds for one. The request also
/// shows which rules its agent supports, and counts as a sign of life from an agent that sends no state
/// reports.
async fn get_heads(
    State(api): State<AgentApi>,
    headers: HeaderMap,
    query: Result<Query<HeadsQuery>, QueryRejection>,
) -> Result<Json<Heads>, ApiError> {
    record_agent_request(&api, &headers);
    let Query(HeadsQuery { shard, after, wait }) = query?;
    // Agents of the first release send no name, and are recognized by this form of request.
    let polls_a_shard = shard.is_some() && after.is_some() && wait.is_some();
    api.heard.record_supported_rules(&headers, polls_a_shard, steady_clock());

    let shard = shard.map(Shard::new);
    let after = HeadNumber::new(after.unwrap_or(0));
    let known_heads = headers.get(HEADS_HEADER).map(parse_known_heads).transpose()?;
    let is_new_to_client = |head: &Head| {
        let Some(known_heads) = &known_heads else { return true };
        // A client that lists its heads gets only those of the listed shards.
        known_heads.get(&head.shard).is_some_and(|number| head.number > *number)
    };
    let found = poll_feed(&api, wait, |feed| {
        let mut heads = feed.heads_after(shard, after);
        heads.retain(|head| is_new_to_client(head.document()));
        if heads.is_empty() { None } else { Some(heads) }
    });
    let heads = found.await.unwrap_or_default().iter().map(|head| head.envelope().clone()).collect();
    Ok(Json(Heads { heads }))
}

/// Parses a list such as `41,17,0`: the number of the client's newest head of each shard, from shard 0.
fn parse_known_heads(header: &HeaderValue) -> Result<BTreeMap<Shard, HeadNumber>, ApiError> {
    let malformed = || {
        ApiError::BadRequest(format!("{HEADS_HEADER} must list one head number per shard, such as 41,17,0"))
    };
    let numbers = header.to_str().unwrap_or_default().split(',');
    let mut known = BTreeMap::new();
    for (number, shard) in numbers.zip(0..=u16::MAX) {
        let number = number.trim().parse().map_err(|_| malformed())?;
        known.insert(Shard::new(shard), HeadNumber::new(number));
    }
    Ok(known)
}

/// Records a request for heads as proof that the requesting agent is alive. Does nothing if the agent sends
/// state reports, which prove that instead, or if the agent is too old for the cluster's rules.
fn record_agent_request(api: &AgentApi, headers: &HeaderMap) {
    // Rules that observe targets are those with state reports. An agent that does not support the rules in
    // force cannot apply plans, so its requests prove nothing.
    let agent_sends_state_reports =
        Rules::from_number(declared_rules_version(headers)).is_some_and(Rules::observes_targets);
    let cluster_needs_state_reports = || api.in_force.borrow().genesis.rules.observes_targets();
    if agent_sends_state_reports || cluster_needs_state_reports() {
        return;
    }
    // An agent that sends no key names its target in another header, or is anonymous.
    let Some(key) = headers.get(AGENT_HEADER).and_then(|key| key.to_str().ok()?.parse().ok()) else {
        return api.heard.record_request(headers, steady_clock());
    };
    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    let is_bound = |index| operations.target(index).is_some_and(|controls| controls.is_bound(key));
    let bound = in_force.genesis.present_targets().filter(|(index, _)| is_bound(*index));
    api.heard.record_key_request(key, bound.map(|(_, target)| &target.id), steady_clock());
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use serde_json::json;

    use crate::api::testing::ApiHarness;
    use quorate_documents::{
        fixtures::{certified_head, head},
        head::Mode,
    };

    #[tokio::test]
    async fn the_newest_head_is_served_exactly_as_certified() {
        let replica = ApiHarness::new();
        assert_eq!(replica.get("/v1/heads").await, (StatusCode::OK, json!({"heads": []})));
        let newest = certified_head(&head(8, Mode::Act));
        replica.update_feed(|feed| assert!(feed.publish_head(newest.clone())));
        let expected = json!({"heads": [newest.envelope()]});
        for uri in ["/v1/heads", "/v1/heads?shard=0", "/v1/heads?after=7&wait=30"] {
            assert_eq!(replica.get(uri).await, (StatusCode::OK, expected.clone()), "{uri}");
        }
        for uri in ["/v1/heads?shard=1", "/v1/heads?after=8", "/v1/heads?after=8&wait=0"] {
            assert_eq!(replica.get(uri).await, (StatusCode::OK, json!({"heads": []})), "{uri}");
        }
    }

    #[tokio::test]
    async fn a_waiting_request_is_answered_when_a_head_is_certified() {
        let replica = ApiHarness::new();
        let newest = certified_head(&head(8, Mode::Act));
        let publish = async {
            tokio::task::yield_now().await;
            replica.update_feed(|feed| assert!(feed.publish_head(newest.clone())));
        };
        let (answer, ()) = tokio::join!(replica.get("/v1/heads?after=7&wait=30"), publish);
        assert_eq!(answer, (StatusCode::OK, json!({"heads": [newest.envelope()]})));
    }

    #[tokio::test]
    async fn a_malformed_query_returns_an_error_message() {
        let replica = ApiHarness::new();
        for uri in ["/v1/heads?shard=65536", "/v1/heads?after=-1", "/v1/heads?wait=x", "/v1/heads?more=1"] {
            let (status, body) = replica.get(uri).await;
            assert_eq!(status, StatusCode::BAD_REQUEST, "{uri}");
            assert!(body["error"].is_string(), "{uri}: {body}");
        }
    }
}
