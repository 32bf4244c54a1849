//! `GET /v1/plans`: a target's logged plans. Recent plans come from the feed and older ones from the
//! database.
//!
//! Invariant: a response never silently omits plans from its range. Each plan names its predecessor in
//! `prev`, so any gap is detectable.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Extension, Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    response::{IntoResponse, Response},
    routing::get,
};
use serde::Deserialize;

use super::{AgentApi, ApiError, poll_feed};
use quorate_api::{PlanPage, routes};
use quorate_documents::{certified::Certified, plan::Plan};
use quorate_execute::feed::{Feed, MAX_PLANS_PER_RESPONSE, PLANS_KEPT_PER_TARGET};
use quorate_runtime::causes::error_chain;
use quorate_store::ArchiveReader;
use quorate_types::{CycleNumber, Digest, TargetId};

/// The header that marks a response with missing plans. Agents reject unknown fields in the body, so this
/// header is their only signal.
const UNAVAILABLE_HEADER: &str = "quorate-plans-unavailable";

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::PLANS, get(get_plans))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/plans", "A target's logged plans")
        .description(
            "Returns up to 16 plans. To page forward, set `after`: the response has the next plans \
                 above that sequence number, but only from among the newest 64. To page backward, set \
                 `before`: the response has the plans just below that sequence number, and older plans are \
                 read from the database. If some requested plans may be missing, the response has the \
                 header `quorate-plans-unavailable: true`.",
        )
        .query_parameters::<PlansQuery>()
        .json_response::<PlanPage>(
            200,
            "The plans, oldest first. Empty if there is no newer plan. For the next page, set `after` to \
             the last plan's sequence number",
        )
        .error_responses(&[
            (400, "A parameter is missing, unknown or malformed"),
            (404, "There is no such target"),
        ]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct PlansQuery {
    /// The target whose plans to return.
    target: TargetId,
    /// Return only plans with a sequence number higher than this.
    after: Option<u64>,
    /// Return only the newest plans with a sequence number lower than this.
    before: Option<u64>,
    /// How many seconds to wait for a matching plan, at most 30.
    wait: Option<u64>,
}

/// A target's plans by sequence number.
type PlansBySequence = BTreeMap<CycleNumber, Arc<Certified<Plan>>>;

/// The result of looking up a target's plans in the feed.
enum FeedPlans {
    Found(PlansBySequence),
    /// The target is not in force, but the database may have its plans.
    UnknownTarget,
}

/// The reason why plans of the requested range are missing from a response.
#[derive(Debug, thiserror::Error)]
enum PlansUnavailable {
    #[error("this replica has no database")]
    NoDatabase,
    #[error("cannot read this replica's database: {}", error_chain(.0))]
    Unreadable(quorate_store::ConnectError),
    #[error("this replica's database does not have the requested plans; try another replica")]
    NotStored,
}

/// Serves one page of a target's plans, after waiting up to `wait` seconds for one above `after`. It reads
/// the database only if some plans are not in memory. If the page is still incomplete, the response says so.
/// As an exception, a request with only `after` gets just plan `after + 1` if that is in memory and the rest
/// of the page is not.
async fn get_plans(
    State(api): State<AgentApi>,
    archive: Option<Extension<Arc<ArchiveReader>>>,
    query: Result<Query<PlansQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(PlansQuery { target, after, before, wait }) = query?;
    let range = PlanRange::new(after, before);
    let found = poll_feed(&api, wait, |feed| find_plans_in_feed(feed, &target, range.after));
    let (mut plans_by_seq, is_current_target) = match found.await {
        Some(FeedPlans::Found(plans)) => (plans, true),
        Some(FeedPlans::UnknownTarget) => (PlansBySequence::new(), false),
        // The wait ended without a newer plan.
        None => return Ok(Json(PlanPage { plans: Vec::new(), unavailable: None }).into_response()),
    };
    let pages_forward = before.is_none() && after.is_some();
    if pages_forward
        && let Some(wanted) = plans_by_seq.get(&range.after.next())
        && !range.is_covered_by(&plans_by_seq)
    {
        // The next plan is in memory, so serve it alone. An agent asks for the plan that its head names, and
        // must not wait for the database.
        let plans = vec![wanted.envelope().clone()];
        return Ok(Json(PlanPage { plans, unavailable: None }).into_response());
    }
    let archive = archive.map(|Extension(archive)| archive);
    let completed = complete_from_database(&api, archive.as_deref(), &target, range, &mut plans_by_seq).await;
    let unavailable_reason = completed.err().map(|cause| cause.to_string());
    // A removed target is not an error while the database has its plans.
    if !is_current_target && plans_by_seq.is_empty() {
        return Err(ApiError::NotFound(format!("there is no target {:?}", target.as_str())));
    }
    let plans = range.select_page(&plans_by_seq).map(|plan| plan.envelope().clone()).collect();
    let header = unavailable_reason.as_ref().map(|_| [(UNAVAILABLE_HEADER, "true")]);
    // Agents send `after`, and reject unknown fields in the body, so they get only the header.
    let unavailable = if after.is_none() { unavailable_reason } else { None };
    Ok((header, Json(PlanPage { plans, unavailable })).into_response())
}

/// Returns the target's plans that are in memory, or `UnknownTarget`. Returns `None`, to keep waiting, until
/// the target has a plan with a sequence number above `after`.
fn find_plans_in_feed(feed: &Feed, target: &TargetId, after: CycleNumber) -> Option<FeedPlans> {
    // Do not long-poll for an unknown target.
    let Some(plans) = feed.plans(target) else { return Some(FeedPlans::UnknownTarget) };
    let newest = plans.back()?;
    if newest.document().seq <= after {
        return None;
    }
    let by_sequence = plans.iter().map(|plan| (plan.document().seq, Arc::clone(plan)));
    Some(FeedPlans::Found(by_sequence.collect()))
}

/// Reads the database if `known` lacks plans of `range`, and adds them. Fails if some are still missing.
async fn complete_from_database(
    api: &AgentApi,
    archive: Option<&ArchiveReader>,
    target: &TargetId,
    range: PlanRange,
    known: &mut PlansBySequence,
) -> Result<(), PlansUnavailable> {
    if range.is_covered_by(known) {
        return Ok(());
    }
    let archive = archive.ok_or(PlansUnavailable::NoDatabase)?;
    read_stored_plans(api, archive, target, range, known).await?;
    if range.is_covered_by(known) { Ok(()) } else { Err(PlansUnavailable::NotStored) }
}

/// Adds the stored plans of `range` to `known`. Rows are verified, because anyone with access to the database
/// can change them.
async fn read_stored_plans(
    api: &AgentApi,
    archive: &ArchiveReader,
    target: &TargetId,
    range: PlanRange,
    known: &mut PlansBySequence,
) -> Result<(), PlansUnavailable> {
    // After a restart the database can be ahead of the plans in memory, so read no further than their newest.
    let before = match known.last_key_value() {
        Some((newest_known, _)) => range.before.min(*newest_known),
        None => range.before,
    };
    // The extra row is the plan just after the range, whose `prev` link shows where the range ends.
    let rows = archive.fetch_plans(target, before, range.limit + 1).await;
    let rows = rows.map_err(PlansUnavailable::Unreadable)?;
    let roots = api.feed.borrow().roots().clone();
    let verified = rows
        .iter()
        .filter_map(|row| Certified::<Plan>::verify_with_any_committee(row, roots.committees()).ok());
    for plan in verified.filter(|plan| plan.document().target == *target) {
        known.entry(plan.document().seq).or_insert_with(|| Arc::new(plan));
    }
    Ok(())
}

/// The newest `limit` plans strictly between two sequence numbers.
#[derive(Clone, Copy)]
struct PlanRange {
    after: CycleNumber,
    before: CycleNumber,
    limit: usize,
}

impl PlanRange {
    fn new(after: Option<u64>, before: Option<u64>) -> Self {
        Self {
            after: CycleNumber::new(after.unwrap_or(0)),
            before: CycleNumber::new(before.unwrap_or(u64::MAX)),
            // Released clients fetch at most five pages and assume that the last plan is the newest.
            limit: if before.is_some() { MAX_PLANS_PER_RESPONSE } else { PLANS_KEPT_PER_TARGET },
        }
    }

    /// Returns one page of plans: the oldest plans in `known` that lie in this range and fit in one response.
    fn select_page(self, known: &PlansBySequence) -> impl Iterator<Item = &Arc<Certified<Plan>>> {
        let newest_first = known.range(..self.before).rev().take_while(|(seq, _)| **seq > self.after);
        let plans: Vec<_> = newest_first.take(self.limit).map(|(_, plan)| plan).collect();
        plans.into_iter().rev().take(MAX_PLANS_PER_RESPONSE)
    }

    /// Returns whether `known` has every plan of this range: the newest `limit` plans between `after` and
    /// `before`. Sequence numbers have gaps, so this follows each plan's `prev` digest backwards. `known`
    /// must end with the target's newest plan.
    fn is_covered_by(self, known: &PlansBySequence) -> bool {
        let mut older = known.range(..self.before).rev().map(|(_, plan)| plan);
        let first_plan_above_range = known.range(self.before..).next().map(|(_, plan)| plan);
        let (mut plan, plans_found) = if let Some(above) = first_plan_above_range {
            // Its `prev` link names the newest plan of the range.
            (above, 0)
        } else if let Some(newest) = older.next() {
            // The target's newest plan is itself in the range.
            (newest, 1)
        } else {
            return false;
        };
        for _ in plans_found..self.limit {
            let Plan { seq, prev, .. } = plan.document();
            // Nothing older is needed: this is the target's first plan, or the oldest that the range can
            // have.
            if *prev == Digest::ZERO || *seq <= self.after.next() {
                return true;
            }
            match older.next() {
                Some(predecessor) if predecessor.digest() == *prev => plan = predecessor,
                Some(_) | None => return false,
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use serde_json::json;

    use crate::api::testing::ApiHarness;
    use quorate_documents::{
        fixtures::{certified_plan, plan},
        plan::Plan,
    };
    use quorate_types::{CycleNumber, Digest};

    #[tokio::test]
    async fn logged_plans_after_a_sequence_number_are_served_oldest_first() {
        let replica = ApiHarness::new();
        let first = certified_plan(&Plan { prev: Digest::ZERO, ..plan() });
        let second = certified_plan(&Plan { seq: CycleNumber::new(40), prev: first.digest(), ..plan() });
        replica.update_feed(|feed| {
            assert!(feed.log_plan(first.clone()));
            assert!(feed.log_plan(second.clone()));
        });
        let all = json!({"plans": [first.envelope(), second.envelope()]});
        assert_eq!(replica.get("/v1/plans?target=extract_pool").await, (StatusCode::OK, all));
        let newer = json!({"plans": [second.envelope()]});
        let uri = "/v1/plans?target=extract_pool&after=37&wait=30";
        assert_eq!(replica.get(uri).await, (StatusCode::OK, newer));
        let uri = "/v1/plans?target=extract_pool&after=40";
        assert_eq!(replica.get(uri).await, (StatusCode::OK, json!({"plans": []})));
    }

    #[tokio::test]
    async fn without_a_database_missing_plans_are_flagged_and_the_body_format_is_unchanged() {
        let replica = ApiHarness::new();
        let newest = certified_plan(&Plan { prev: Digest::of(b"evicted"), ..plan() });
        replica.update_feed(|feed| assert!(feed.log_plan(newest.clone())));
        let reason = "this replica has no database";
        for (query, expected) in [
            ("", json!({"plans": [newest.envelope()], "unavailable": reason})),
            ("&before=37", json!({"plans": [], "unavailable": reason})),
            ("&after=36&wait=30", json!({"plans": [newest.envelope()]})),
            ("&after=0", json!({"plans": [newest.envelope()]})),
        ] {
            let response = replica.get(&format!("/v1/plans?target=extract_pool{query}")).await;
            assert_eq!(response, (StatusCode::OK, expected), "{query}");
        }
    }

    #[tokio::test]
    async fn a_waiting_request_is_answered_when_a_plan_is_logged() {
        let replica = ApiHarness::new();
        let logged = certified_plan(&Plan { prev: Digest::ZERO, ..plan() });
        let log = async {
            tokio::task::yield_now().await;
            replica.update_feed(|feed| assert!(feed.log_plan(logged.clone())));
        };
        let uri = "/v1/plans?target=extract_pool&wait=30";
        let (answer, ()) = tokio::join!(replica.get(uri), log);
        assert_eq!(answer, (StatusCode::OK, json!({"plans": [logged.envelope()]})));
    }

    #[tokio::test]
    async fn waiting_requests_end_when_the_replica_stops() {
        let mut replica = ApiHarness::new();
        let (feed, seen) = tokio::sync::watch::channel(std::sync::Arc::clone(&replica.feed.borrow()));
        replica.api.feed = seen;
        let stop = async {
            tokio::task::yield_now().await;
            drop(feed);
        };
        let (answer, ()) = tokio::join!(replica.get("/v1/plans?target=extract_pool&wait=30"), stop);
        assert_eq!(answer, (StatusCode::OK, json!({"plans": []})));
    }

    #[tokio::test]
    async fn an_unknown_target_returns_404_immediately() {
        let replica = ApiHarness::new();
        let (status, body) = replica.get("/v1/plans?target=other&wait=30").await;
        assert_eq!(status, StatusCode::NOT_FOUND);
        assert_eq!(body, json!({"error": "there is no target \"other\""}));
    }

    #[tokio::test]
    async fn a_query_without_a_valid_target_is_rejected() {
        let replica = ApiHarness::new();
        for uri in ["/v1/plans", "/v1/plans?target=", "/v1/plans?target=a%20b", "/v1/plans?target=a&limit=9"]
        {
            let (status, body) = replica.get(uri).await;
            assert_eq!(status, StatusCode::BAD_REQUEST, "{uri}");
            assert!(body["error"].is_string(), "{uri}: {body}");
        }
    }
}
