//! The HTTP interface for agents and operators: one file an endpoint. It serves what the feed holds and hands receipts
//! and requests on; it decides nothing, and whoever reads its answers verifies them.
//!
//! Invariant: an answer other than success is JSON with a field `error` that says what is wrong.

mod advice;
mod bundles;
mod conduct;
mod heads;
mod heard;
mod offences;
mod openapi;
mod operator_requests;
mod outdated_agents;
mod plans;
mod policies;
mod receipts;
mod refused;
mod removed_targets;
mod request_log;
mod roots;
mod rosters;
mod series;
mod state_reports;
mod submissions;
mod waiting;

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
use quorate_knowledge::fold::{Belief, Conduct, EvidenceLog, Operations, Parties};
use quorate_types::{Committee, SecretKey};

pub use heard::HeardAgents;
pub use openapi::OPENAPI;
pub use policies::InForce;
pub use refused::{DocumentKind, RefusedDocuments, Stage};
pub use request_log::RequestLog;
pub use roots::ClosedEpoch;
pub use series::KnownSeries;
pub use submissions::{Submission, Submissions, Submitter, queues};
pub use waiting::Waiting;

/// The longest that a request may wait for news, in seconds; a longer `wait` means this. Proxies between an
/// agent and a replica usually give up after 60 s.
pub const LONGEST_WAIT_SECONDS: u64 = 30;

/// Everything that the endpoints need.
#[derive(Clone, Debug)]
pub struct AgentApi {
    /// What is served; a change wakes the requests that wait.
    pub feed: watch::Receiver<Arc<Feed>>,
    /// Who takes part.
    pub members: Arc<Members>,
    /// Targets and their owners, and the policies in force.
    pub in_force: watch::Receiver<Arc<InForce>>,
    /// What operators have ordered: whose receipts count, and which counters are used.
    pub operations: watch::Receiver<Arc<Operations>>,
    /// What the cluster believes about each target, by its place in the genesis.
    pub beliefs: watch::Receiver<Arc<Vec<Belief>>>,
    /// What became of operators' requests; a change wakes the requests that wait.
    pub requests: watch::Receiver<Arc<RequestLog>>,
    /// The series that reports had lately.
    pub series: watch::Receiver<Arc<KnownSeries>>,
    /// Which replicas are proven to have broken a rule.
    pub evidence: watch::Receiver<Arc<EvidenceLog>>,
    /// What the committee holds of its members; nothing under rules 1.
    pub conduct: watch::Receiver<Option<Arc<Conduct>>>,
    /// Which agents ask for heads.
    pub heard: HeardAgents,
    /// Where verified receipts and requests go to be ordered.
    pub submitter: Submitter,
    /// Counts the documents that are refused here.
    pub refused: RefusedDocuments,
    /// How an epoch goes on that was closed.
    pub closed: ClosedEpoch,
}

/// Who takes part in an epoch.
#[derive(Clone, Debug)]
pub struct Members {
    /// The operators of the root.
    pub operators: Operators,
    /// The replicas.
    pub committee: Committee,
    /// This one's key. The interface signs nothing with it but cases, and roots that its program can go on with.
    pub key: SecretKey,
}

impl Members {
    /// What requests are judged against.
    #[must_use]
    pub const fn parties<'a>(&'a self, in_force: &'a InForce) -> Parties<'a> {
        Parties { genesis: &in_force.genesis, operators: &self.operators, committee: &self.committee }
    }
}

/// The endpoints under `/v1`, with their state.
pub fn router(api: AgentApi) -> Router {
    Router::new()
        .merge(heads::router())
        .merge(plans::router())
        .merge(bundles::router())
        .merge(advice::router())
        .merge(roots::router())
        .merge(receipts::router())
        .merge(rosters::router())
        .merge(state_reports::router())
        .merge(operator_requests::router())
        .merge(outdated_agents::router())
        .merge(policies::router())
        .merge(removed_targets::router())
        .merge(series::router())
        .merge(offences::router())
        .merge(conduct::router())
        .with_state(api)
        .merge(openapi::router())
}

/// Waits until `look` finds news in the feed, at most `seconds`; then `None`. It also ends when the replica
/// stops, so that waiting agents do not hold a shutdown up.
async fn news<T>(api: &AgentApi, seconds: Option<u64>, look: impl Fn(&Feed) -> Option<T>) -> Option<T> {
    let mut feed = api.feed.clone();
    let mut found = None;
    let wait = Duration::from_secs(seconds.unwrap_or(0).min(LONGEST_WAIT_SECONDS));
    let search = feed.wait_for(|feed| {
        found = look(feed);
        found.is_some()
    });
    // A timeout and a closed feed leave the same: nothing found.
    drop(tokio::time::timeout(wait, search).await);
    found
}

/// An answer other than success.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ApiError {
    /// The request is malformed.
    BadRequest(String),
    /// The thing asked for does not exist.
    NotFound(String),
    /// The body is larger than any document.
    TooLarge(String),
    /// The document does not verify.
    Refused(String),
    /// It contradicts what is committed.
    Conflict(String),
    /// There is no room; the same request may pass later.
    Busy,
    /// There is no more room for this signer; the same request may pass later.
    TooMany(String),
    /// The replica is shutting down.
    Stopping,
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        #[derive(Serialize)]
        struct Body {
            error: String,
        }
        let answer = |status: StatusCode, error: String| (status, Json(Body { error })).into_response();
        let later = |status: StatusCode, error: String| {
            let retry = [(header::RETRY_AFTER, "1")];
            (retry, answer(status, error)).into_response()
        };
        let unavailable = |error: &str| later(StatusCode::SERVICE_UNAVAILABLE, error.to_owned());
        match self {
            Self::BadRequest(error) => answer(StatusCode::BAD_REQUEST, error),
            Self::NotFound(error) => answer(StatusCode::NOT_FOUND, error),
            Self::TooLarge(error) => answer(StatusCode::PAYLOAD_TOO_LARGE, error),
            Self::Refused(error) => answer(StatusCode::FORBIDDEN, error),
            Self::Conflict(error) => answer(StatusCode::CONFLICT, error),
            Self::Busy => unavailable("too many commands are waiting to be ordered; try again"),
            Self::TooMany(error) => later(StatusCode::TOO_MANY_REQUESTS, error),
            Self::Stopping => unavailable("this replica is stopping; ask another"),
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
            Self::TooLarge(format!("a document has at most {} bytes", quorate_types::MAX_ENVELOPE_BYTES))
        } else {
            Self::BadRequest(rejection.body_text())
        }
    }
}

#[cfg(test)]
pub(crate) use openapi::describe::Description;

#[cfg(any(test, feature = "testing"))]
#[cfg_attr(not(test), expect(dead_code, reason = "other crates use only `api_over`"))]
#[doc(hidden)]
pub mod testing;
