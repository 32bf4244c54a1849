//! Read requests to a single replica.
//!
//! Responses are not verified; the caller checks signatures. Invariant: every request has a timeout and a
//! size limit.

use std::{collections::VecDeque, fmt, time::Duration};

use axum::http::StatusCode;
use serde::{Deserialize, de::DeserializeOwned};

use crate::{
    Agreement, Round,
    operator_client::endpoint::{RESPONSE_LIMITS, UNPAGED_RESPONSE_LIMITS},
    roots::{ROOT_LIMITS, append_successors, root_path, successor_path},
};
use quorate_api::{
    Heads, PlanPage, Plans, ProvenOffences, SeriesList, ServedPolicies,
    patterns::MembersPage,
    routes::STATUS,
    status::{StatusReport, StatusSnapshot, infer_problems},
};
use quorate_documents::{
    genesis::{Genesis, MAX_INSTANCES, MAX_POLICIES},
    plan::Plan,
    root::{RootError, Roots, VerifiedRoot},
};
use quorate_execute::feed::{MAX_PLANS_PER_RESPONSE, PLANS_KEPT_PER_TARGET};
use quorate_explain::problems::Problem;
use quorate_knowledge::evidence::MAX_EVIDENCE_DOCUMENT_BYTES;
use quorate_plan::MAX_BUNDLE_BYTES;
use quorate_runtime::http::client::{
    HttpClient, HttpError, HttpResponse, ResponseLimits, with_encoded_login,
};
use quorate_types::{CycleNumber, Digest, Envelope, Epoch, MAX_ENVELOPE_BYTES, TargetId, from_strict_json};

/// The request timeout. An operator is waiting for the response, so a slower replica counts as down.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The size limit for the status of a relay or an agent, which has a few hundred bytes per replica and
/// target.
const MAX_STATUS_BYTES: usize = 64 * 1024 * 1024;
/// The size limit for the series list, enough for a million series.
const MAX_SERIES_LIST_BYTES: usize = 256 * 1024 * 1024;
/// The size limit for one signed plan of a policy in shadow mode. Such a plan is about 3 KiB.
const MAX_SHADOW_PLAN_BYTES: usize = 16 * 1024;
/// The size limit for the evidence list. A committee of 100 has at most a few thousand entries of 250 bytes.
const MAX_EVIDENCE_LIST_BYTES: usize = 1024 * 1024;

/// How many characters of a failed response an error quotes.
const QUOTED_BODY_CHARS: usize = 300;
/// How many characters of a failed status response an error quotes.
const QUOTED_STATUS_CHARS: usize = 200;

const UNEXPECTED_RESPONSE_PREFIX: &str = "unexpected response: ";

/// A client for one replica, without retries. Use [`OperatorClient`](crate::OperatorClient) when replicas
/// must agree.
#[derive(Clone, Debug)]
pub struct ReplicaClient {
    client: HttpClient,
    url: String,
}

/// The newest plans of one target.
#[derive(Clone, Debug, Default)]
pub struct PlanHistory {
    /// The plans, oldest first.
    pub plans: VecDeque<Envelope>,
    /// The reason why some of the requested plans are missing, if any are.
    pub unavailable: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum ReplicaClientError {
    /// No complete response arrived within the limits.
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("{address} responded with {status}: {body}")]
    Status { address: String, status: StatusCode, body: String },
    /// The response body cannot be parsed.
    #[error("{address}: {problem}")]
    Malformed { address: String, problem: String },
}

/// The reason why one replica's chain of roots cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RootChainError {
    #[error(transparent)]
    Request(#[from] ReplicaClientError),
    #[error("{address}: {error}")]
    Invalid { address: String, error: RootError },
}

impl ReplicaClient {
    #[must_use]
    pub fn new(client: HttpClient, url: &str) -> Self {
        Self { client: client.direct(), url: with_encoded_login(url.trim_end_matches('/')) }
    }

    /// Returns the replica's URL without a trailing slash.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    pub async fn status(&self) -> Result<StatusSnapshot, ReplicaClientError> {
        self.parse_status(&self.fetch_status_body().await?)
    }

    /// Fetches the status with the list of problems. For a replica of an earlier release, the list is inferred.
    pub(crate) async fn status_and_problems(&self) -> Result<StatusReport, ReplicaClientError> {
        #[derive(Deserialize)]
        struct Listed {
            problems: Option<Vec<Problem>>,
            can_page: Option<bool>,
        }
        let body = self.fetch_status_body().await?;
        let status = self.parse_status(&body)?;
        // These fields are not part of `StatusSnapshot`, so the body is parsed a second time.
        let Listed { problems, can_page } = self.parse_status(&body)?;
        Ok(StatusReport {
            is_inferred: problems.is_none(),
            can_page,
            problems: problems.unwrap_or_else(|| infer_problems(&status)),
            status,
        })
    }

    async fn fetch_status_body(&self) -> Result<Vec<u8>, ReplicaClientError> {
        // The status of a large fleet takes seconds. A small request first detects a replica that is down
        // within the usual timeout. Any response will do, because earlier releases lack this route.
        let probe = ResponseLimits { timeout: REQUEST_TIMEOUT, body_bytes: RESPONSE_LIMITS.body_bytes };
        self.client.get(&format!("{}/v1/status/summary", self.url), probe).await?;
        self.fetch(STATUS, UNPAGED_RESPONSE_LIMITS, QUOTED_STATUS_CHARS).await
    }

    /// Fetches the status as another type. Relays and agents serve their own formats at the same path.
    pub async fn fetch_status_as<T: DeserializeOwned>(&self) -> Result<T, ReplicaClientError> {
        let limits = ResponseLimits { timeout: REQUEST_TIMEOUT, body_bytes: MAX_STATUS_BYTES };
        self.parse_status(&self.fetch(STATUS, limits, QUOTED_STATUS_CHARS).await?)
    }

    fn parse_status<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, ReplicaClientError> {
        serde_json::from_slice(body).map_err(|error| {
            self.malformed_response_error(STATUS, "the response is not a valid status: ", &error)
        })
    }

    /// Fetches the newest head of every shard.
    pub async fn fetch_heads(&self) -> Result<Vec<Envelope>, ReplicaClientError> {
        let Heads { heads } =
            self.fetch_json("/v1/heads", RESPONSE_LIMITS.body_bytes, UNEXPECTED_RESPONSE_PREFIX).await?;
        Ok(heads)
    }

    /// Fetches the newest `limit` plans of a target, oldest first. If some are missing, `unavailable` has the
    /// reason.
    pub async fn fetch_plans(
        &self,
        target: &TargetId,
        limit: usize,
    ) -> Result<PlanHistory, ReplicaClientError> {
        let PlanHistory { mut plans, unavailable } =
            match self.fetch_plan_pages_backwards(target, limit).await {
                // Earlier releases reject the parameter `before`.
                Err(ReplicaClientError::Status { status: StatusCode::BAD_REQUEST, .. }) => {
                    PlanHistory { plans: self.fetch_plan_pages_forwards(target).await?, unavailable: None }
                }
                history => history?,
            };
        // Whole pages were fetched, so drop the oldest plans beyond the limit.
        plans.drain(..plans.len().saturating_sub(limit));

        // Fewer plans than requested must be all of the target's plans.
        let must_start_at_first = plans.len() < limit;
        let has_gap = self.has_gap(&plans, must_start_at_first)?;
        let reason = || unavailable.unwrap_or_else(|| "the replica does not serve this data".to_owned());
        Ok(PlanHistory { plans, unavailable: has_gap.then(reason) })
    }

    /// Returns whether a plan is missing between these, or before them if they `must_start_at_first`. Each
    /// plan names its predecessor's digest, which reveals gaps whatever the replica reports.
    fn has_gap(
        &self,
        plans: &VecDeque<Envelope>,
        must_start_at_first: bool,
    ) -> Result<bool, ReplicaClientError> {
        // The `prev` of a target's first plan is zero. `None` accepts any predecessor of the oldest plan
        // here.
        let mut expected_prev = must_start_at_first.then_some(Digest::ZERO);
        let mut has_gap = false;
        for envelope in plans {
            let prev = self.parse_plan(envelope)?.prev;
            has_gap |= expected_prev.is_some_and(|expected| prev != expected);
            expected_prev = Some(Digest::of(envelope.unverified_body()));
        }
        Ok(has_gap)
    }

    /// Fetches pages from the newest plan back, until there are at least `limit` plans or no more.
    async fn fetch_plan_pages_backwards(
        &self,
        target: &TargetId,
        limit: usize,
    ) -> Result<PlanHistory, ReplicaClientError> {
        let mut history = PlanHistory::default();
        let mut before = CycleNumber::new(u64::MAX);
        while history.plans.len() < limit {
            let path = format!("/v1/plans?target={target}&before={before}");
            let PlanPage { plans, unavailable } = self
                .fetch_json(&path, MAX_PLANS_PER_RESPONSE * MAX_ENVELOPE_BYTES, UNEXPECTED_RESPONSE_PREFIX)
                .await?;
            history.unavailable = history.unavailable.or(unavailable);
            let Some(oldest) = plans.first() else { break };
            before = self.parse_plan(oldest)?.seq;
            let is_last = plans.len() < MAX_PLANS_PER_RESPONSE;
            plans.into_iter().rev().for_each(|plan| history.plans.push_front(plan));
            if is_last {
                break;
            }
        }
        Ok(history)
    }

    /// Fetches all plans that a replica of an earlier release serves.
    async fn fetch_plan_pages_forwards(
        &self,
        target: &TargetId,
    ) -> Result<VecDeque<Envelope>, ReplicaClientError> {
        let mut found = VecDeque::new();
        let mut after = CycleNumber::ZERO;
        // An honest replica keeps no more pages than this, and a faulty one could serve pages forever.
        for _ in 0..=PLANS_KEPT_PER_TARGET.div_ceil(MAX_PLANS_PER_RESPONSE) {
            let path = format!("/v1/plans?target={target}&after={after}");
            let Plans { plans } = self
                .fetch_json(&path, MAX_PLANS_PER_RESPONSE * MAX_ENVELOPE_BYTES, UNEXPECTED_RESPONSE_PREFIX)
                .await?;
            let Some(last) = plans.last() else { break };
            after = self.parse_plan(last)?.seq;
            found.extend(plans);
        }
        Ok(found)
    }

    fn parse_plan(&self, envelope: &Envelope) -> Result<Plan, ReplicaClientError> {
        from_strict_json(envelope.unverified_body()).map_err(|error| {
            self.malformed_response_error("/v1/plans", "the response contains an invalid plan: ", &error)
        })
    }

    /// Fetches, for every policy in shadow mode, the newest plan that it would have issued. The API calls
    /// these plans advice.
    pub async fn fetch_shadow_plans(&self) -> Result<Vec<Envelope>, ReplicaClientError> {
        #[derive(Deserialize)]
        struct ShadowPlanList {
            advice: Vec<ShadowPlanEntry>,
        }
        #[derive(Deserialize)]
        struct ShadowPlanEntry {
            envelope: Envelope,
        }
        let limit = (MAX_POLICIES + MAX_INSTANCES) * MAX_SHADOW_PLAN_BYTES;
        let ShadowPlanList { advice } =
            self.fetch_json("/v1/advice", limit, UNEXPECTED_RESPONSE_PREFIX).await?;
        Ok(advice.into_iter().map(|entry| entry.envelope).collect())
    }

    /// Fetches the envelope of an epoch's root, or `None` if the replica has none.
    pub async fn fetch_root(&self, epoch: Epoch) -> Result<Option<Vec<u8>>, ReplicaClientError> {
        none_if_not_found(self.get(&root_path(epoch), MAX_ENVELOPE_BYTES).await)
    }

    /// Fetches the roots before and after `pinned`, and verifies the chain.
    pub async fn fetch_root_chain(&self, pinned: VerifiedRoot) -> Result<Roots, RootChainError> {
        let address = |path: String| format!("{}{path}", self.url);
        let ask = |newest: &VerifiedRoot| {
            let client = self.client.clone();
            let address = address(successor_path(newest));
            Round::ask([async move { client.get(&address, ROOT_LIMITS).await }])
        };
        let mut roots = Roots::new(pinned);
        let last_round = append_successors(&mut roots, Agreement::one_honest, ask).await;
        // The chain ends at the first successor that was not adopted. Only a 404 is a normal end, so report a
        // failed request or an invalid root.
        if let Some(response) = last_round.into_answers().flatten().next() {
            let address = address(successor_path(roots.newest_root()));
            let response = response.map_err(ReplicaClientError::Http)?;
            let body = success_body(address.clone(), &response, QUOTED_BODY_CHARS);
            if let Some(next_root) = none_if_not_found(body)? {
                roots
                    .append_successor(&next_root)
                    .map_err(|error| RootChainError::Invalid { address, error })?;
            }
        }
        // Then walk back from the pinned root to epoch 1, as far as the replica has the roots.
        while let Some(epoch) = roots.oldest_root().committee().epoch().previous()
            && epoch > Epoch::ZERO
            && let Some(earlier) = self.fetch_root(epoch).await?
        {
            let invalid = |error| RootChainError::Invalid { address: address(root_path(epoch)), error };
            roots.prepend_predecessor(&earlier).map_err(invalid)?;
        }
        Ok(roots)
    }

    pub async fn fetch_bundle(&self, digest: Digest) -> Result<Vec<u8>, ReplicaClientError> {
        self.get(&format!("/v1/bundles/{digest}"), MAX_BUNDLE_BYTES).await
    }

    pub async fn fetch_policies(&self) -> Result<ServedPolicies, ReplicaClientError> {
        self.fetch_json("/v1/policies", MAX_SERIES_LIST_BYTES, "").await
    }

    /// Returns `signed`, the configuration in force, with the members of its patterns that this replica
    /// lists.
    pub async fn with_members(&self, signed: Genesis) -> Result<Genesis, ReplicaClientError> {
        let mut members = Vec::new();
        // Without patterns there are no members, so no page is fetched.
        let mut next_query = if signed.patterns().is_empty() { None } else { Some(String::new()) };
        let error_prefix = "";
        // A faulty replica could serve pages forever, so stop at the limit and at an empty page.
        while members.len() <= MAX_INSTANCES
            && let Some(cursor) = next_query
        {
            let page: MembersPage =
                self.fetch_json(&format!("/v1/members{cursor}"), MAX_SERIES_LIST_BYTES, error_prefix).await?;
            let count_before = members.len();
            members.extend(page.targets.iter().cloned());
            if members.len() == count_before {
                break;
            }
            next_query = page.next.map(|after| format!("?after={after}"));
        }
        Ok(signed.with_members(members))
    }

    /// Fetches the series that the replica has received recently.
    pub async fn fetch_series(&self) -> Result<SeriesList, ReplicaClientError> {
        self.fetch_json("/v1/series", MAX_SERIES_LIST_BYTES, "").await
    }

    /// Fetches the list of proven protocol violations by replicas.
    pub async fn fetch_offences(&self) -> Result<ProvenOffences, ReplicaClientError> {
        self.fetch_json("/v1/evidence", MAX_EVIDENCE_LIST_BYTES, "the response is not a list of evidence: ")
            .await
    }

    /// Fetches the proof of one protocol violation, exactly as the replica serves it.
    pub async fn fetch_evidence(&self, digest: Digest) -> Result<String, ReplicaClientError> {
        let path = format!("/v1/evidence/{digest}");
        let body = self.get(&path, MAX_EVIDENCE_DOCUMENT_BYTES).await?;
        String::from_utf8(body)
            .map_err(|_| self.malformed_response_error(&path, "", &"the response is not valid UTF-8"))
    }

    /// Fetches the raw body at `path`, which may have at most `body_bytes` bytes.
    pub async fn get(&self, path: &str, body_bytes: usize) -> Result<Vec<u8>, ReplicaClientError> {
        self.fetch(path, ResponseLimits { timeout: REQUEST_TIMEOUT, body_bytes }, QUOTED_BODY_CHARS).await
    }

    /// Sends the request. An error quotes the first `quoted_chars` characters of the response.
    async fn fetch(
        &self,
        path: &str,
        bounds: ResponseLimits,
        quoted_chars: usize,
    ) -> Result<Vec<u8>, ReplicaClientError> {
        let address = format!("{}{path}", self.url);
        let answer = self.client.get(&address, bounds).await?;
        success_body(address, &answer, quoted_chars)
    }

    /// Fetches and parses a JSON body. A parse error starts with `prefix`.
    async fn fetch_json<T: DeserializeOwned>(
        &self,
        path: &str,
        body_bytes: usize,
        prefix: &str,
    ) -> Result<T, ReplicaClientError> {
        let body = self.get(path, body_bytes).await?;
        serde_json::from_slice(&body).map_err(|error| self.malformed_response_error(path, prefix, &error))
    }

    /// Returns the error for a response from `path` that cannot be parsed. `prefix` precedes the parser's
    /// message.
    fn malformed_response_error(
        &self,
        path: &str,
        prefix: &str,
        error: &dyn fmt::Display,
    ) -> ReplicaClientError {
        ReplicaClientError::Malformed {
            address: format!("{}{path}", self.url),
            problem: format!("{prefix}{error}"),
        }
    }
}

/// Returns the body of a successful response. An error quotes the first `quoted_chars` characters of the
/// body.
fn success_body(
    address: String,
    answer: &HttpResponse,
    quoted_chars: usize,
) -> Result<Vec<u8>, ReplicaClientError> {
    if answer.status.is_success() {
        return Ok(answer.body.to_vec());
    }
    let body = String::from_utf8_lossy(&answer.body).chars().take(quoted_chars).collect();
    Err(ReplicaClientError::Status { address, status: answer.status, body })
}

fn none_if_not_found(
    body: Result<Vec<u8>, ReplicaClientError>,
) -> Result<Option<Vec<u8>>, ReplicaClientError> {
    match body {
        Err(ReplicaClientError::Status { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
        body => body.map(Some),
    }
}
