//! The HTTP API for agents and operators, with one file per endpoint. It serves the feed (certified plans and
//! heads) and forwards receipts and requests to consensus. It makes no decisions, and clients verify its
//! responses.
//!
//! Invariant: every error response is JSON with an `error` field that describes the problem.

mod advice;
mod agent_activity;
mod audit;
mod bundles;
mod charts;
mod conduct;
mod engine_errors;
mod heads;
mod history;
mod object_lists;
mod offences;
mod on_call;
mod openapi;
mod operator_requests;
mod outdated_agents;
pub(crate) mod paging;
mod patterns;
mod pending;
mod plans;
mod policies;
mod premise;
mod proposals;
mod receipts;
mod rejections;
mod remedies;
mod removed_targets;
mod request_log;
mod review;
mod roots;
mod rosters;
mod series;
mod state_reports;
mod submissions;
mod why;
mod windows;

use std::{sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::rejection::{BytesRejection, PathRejection, QueryRejection},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;
use tokio::sync::watch;

use quorate_documents::root::Operators;
use quorate_execute::feed::Feed;
use quorate_knowledge::fold::{ConductState, EpochContext, EvidenceLog, OperatorState, TargetView};
use quorate_types::{Committee, SecretKey};

pub use agent_activity::AgentActivity;
pub use on_call::with_empty_on_call_sources;
pub(crate) use on_call::{OnCallSources, Question};
pub use openapi::OPENAPI_JSON;
pub use pending::PendingDocuments;
pub use policies::ActivePolicies;
pub use rejections::{RefusedDocuments, RejectionStage, SubmissionKind};
pub use request_log::RequestLog;
pub use roots::ClosedEpoch;
pub use series::KnownSeries;
pub use submissions::{CommandSubmission, SubmissionReceiver, Submitter, create_queues};

/// The maximum long-poll time in seconds. A larger `wait` parameter is capped to this, because proxies
/// between an agent and a replica usually time out after 60 s.
pub const LONGEST_WAIT_SECONDS: u64 = 30;

/// The state shared by all API endpoints.
#[derive(Clone, Debug)]
pub struct AgentApi {
    /// The documents to serve. A change wakes pending long-poll requests.
    pub feed: watch::Receiver<Arc<Feed>>,
    /// The operators and replicas of the current epoch.
    pub members: Arc<EpochMembers>,
    /// The current targets, their owners and the policies in force.
    pub in_force: watch::Receiver<Arc<ActivePolicies>>,
    /// The replicated state that operator requests set: which agent keys may send receipts, and which
    /// replay-protection counters have been used.
    pub operations: watch::Receiver<Arc<OperatorState>>,
    /// The cluster's agreed view of each target's state, indexed by the target's position in the genesis.
    pub beliefs: watch::Receiver<Arc<Vec<TargetView>>>,
    /// The outcomes of operator requests. A change wakes pending long-poll requests.
    pub requests: watch::Receiver<Arc<RequestLog>>,
    /// The series that appeared in recent reports.
    pub series: watch::Receiver<Arc<KnownSeries>>,
    /// The logged evidence of replicas that broke a protocol rule.
    pub evidence: watch::Receiver<Arc<EvidenceLog>>,
    /// The committee's agreed record of each replica's conduct. `None` under rules 1.
    pub conduct: watch::Receiver<Option<Arc<ConductState>>>,
    /// The record of which agents have recently requested heads.
    pub heard: AgentActivity,
    /// The queues that pass verified receipts and requests to consensus for ordering.
    pub submitter: Submitter,
    /// Counters of the documents that this replica rejected.
    pub refused: RefusedDocuments,
    /// The handle for moving from a closed epoch to the next one.
    pub closed: ClosedEpoch,
}

/// The operators and replicas of an epoch, and this replica's key.
#[derive(Clone, Debug)]
pub struct EpochMembers {
    /// The operators listed in the root.
    pub operators: Operators,
    pub committee: Committee,
    /// This replica's secret key. The API uses it only to sign replicas' conduct records and to sign roots
    /// whose rules this binary supports.
    pub key: SecretKey,
}

impl EpochMembers {
    /// Returns the genesis, operators and committee that requests are validated against.
    #[must_use]
    pub const fn epoch_context<'a>(&'a self, in_force: &'a ActivePolicies) -> EpochContext<'a> {
        EpochContext { genesis: &in_force.genesis, operators: &self.operators, committee: &self.committee }
    }
}

/// Builds the router for the endpoints under `/v1`.
pub fn router(api: AgentApi) -> Router {
    Router::new()
        .merge(heads::router())
        .merge(plans::router())
        .merge(premise::router())
        .merge(remedies::router())
        .merge(bundles::router())
        .merge(advice::router())
        .merge(roots::router())
        .merge(receipts::router())
        .merge(rosters::router())
        .merge(state_reports::router())
        .merge(object_lists::router())
        .merge(patterns::router())
        .merge(engine_errors::router())
        .merge(operator_requests::router())
        .merge(outdated_agents::router())
        .merge(policies::router())
        .merge(removed_targets::router())
        .merge(series::router())
        .merge(offences::router())
        .merge(conduct::router())
        .merge(why::router())
        .merge(history::router())
        .merge(windows::router())
        .merge(charts::router())
        .merge(review::router())
        .merge(proposals::router())
        .merge(audit::router())
        .merge(paging::router())
        .with_state(api)
        .merge(openapi::router())
}

/// Waits up to `wait_seconds` for `find` to find a value among the served plans and heads. Returns `None` on
/// timeout. Also returns early when the replica stops, so that long-polling agents do not delay shutdown.
async fn poll_feed<T>(
    api: &AgentApi,
    wait_seconds: Option<u64>,
    find: impl Fn(&Feed) -> Option<T>,
) -> Option<T> {
    let mut feed = api.feed.clone();
    let mut found = None;
    let wait = Duration::from_secs(wait_seconds.unwrap_or(0).min(LONGEST_WAIT_SECONDS));
    let search = feed.wait_for(|feed| {
        found = find(feed);
        found.is_some()
    });
    // A timeout and a closed feed both leave `found` as `None`.
    drop(tokio::time::timeout(wait, search).await);
    found
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ApiError {
    BadRequest(String),
    /// The requested resource does not exist.
    NotFound(String),
    /// The request body exceeds the maximum document size.
    TooLarge(String),
    /// The document failed verification.
    Refused(String),
    /// The request conflicts with the committed state.
    Conflict(String),
    /// The queue is full. The same request may succeed later.
    Busy,
    /// The signer has reached its quota of pending documents. The same request may succeed later.
    TooMany(String),
    /// A dependency of the replica, such as its database, is unavailable.
    Unavailable(String),
    /// The replica is shutting down.
    Stopping,
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        #[derive(Serialize)]
        struct ApiErrorBody {
            error: String,
        }
        let respond =
            |status: StatusCode, error: String| (status, Json(ApiErrorBody { error })).into_response();
        let respond_with_retry_after = |status: StatusCode, error: String| {
            let retry = [(header::RETRY_AFTER, "1")];
            (retry, respond(status, error)).into_response()
        };
        let unavailable =
            |error: &str| respond_with_retry_after(StatusCode::SERVICE_UNAVAILABLE, error.to_owned());
        match self {
            Self::BadRequest(error) => respond(StatusCode::BAD_REQUEST, error),
            Self::NotFound(error) => respond(StatusCode::NOT_FOUND, error),
            Self::TooLarge(error) => respond(StatusCode::PAYLOAD_TOO_LARGE, error),
            Self::Refused(error) => respond(StatusCode::FORBIDDEN, error),
            Self::Conflict(error) => respond(StatusCode::CONFLICT, error),
            Self::Busy => unavailable("too many commands are waiting to be ordered by consensus; try again"),
            Self::TooMany(error) => respond_with_retry_after(StatusCode::TOO_MANY_REQUESTS, error),
            Self::Unavailable(error) => unavailable(&error),
            Self::Stopping => unavailable("this replica is shutting down; try another replica"),
        }
    }
}

impl From<QueryRejection> for ApiError {
    fn from(rejection: QueryRejection) -> Self {
        Self::BadRequest(rejection.body_text())
    }
}

impl From<PathRejection> for ApiError {
    fn from(rejection: PathRejection) -> Self {
        Self::BadRequest(rejection.body_text())
    }
}

impl From<BytesRejection> for ApiError {
    fn from(rejection: BytesRejection) -> Self {
        if rejection.status() == StatusCode::PAYLOAD_TOO_LARGE {
            Self::TooLarge(format!(
                "the document exceeds the limit of {} bytes",
                quorate_types::MAX_ENVELOPE_BYTES
            ))
        } else {
            Self::BadRequest(rejection.body_text())
        }
    }
}

#[cfg(test)]
pub(crate) use openapi::describe::OpenApiBuilder;

#[cfg(any(test, feature = "testing"))]
#[cfg_attr(not(test), expect(dead_code, reason = "other crates use only `api_with_feed`"))]
#[doc(hidden)]
pub mod testing;
