//! Sends a silence or a test page to each replica.
//!
//! Invariant: nothing is compared or retried, because each replica answers only for itself.

use std::time::Duration;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::Round;
use quorate_runtime::{
    causes::error_chain,
    http::client::{HttpClient, HttpResponse, ResponseLimits},
};

/// A replica waits for up to 13 s for the destinations of a test page.
const LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(20), body_bytes: 256 * 1024 };

#[derive(Debug, thiserror::Error)]
pub enum PagingRefusal {
    /// The replica belongs to another party, or the token lacks the scope.
    #[error("{0}")]
    Forbidden(String),
    /// It has understood the request and refused it, for example because of an unknown name.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Failed(String),
}

/// Posts `request` to all `urls` (replicas or watchers) at once, and returns their responses in the order of
/// `urls`.
pub async fn post_to_all<T: DeserializeOwned + Send + 'static>(
    client: &HttpClient,
    urls: &[String],
    path: &str,
    request: &impl Serialize,
) -> Vec<Result<T, PagingRefusal>> {
    let body = serde_json::to_vec(request).expect("a request is valid JSON");
    let round = Round::ask(urls.iter().map(|url| {
        let client = client.clone();
        let address = format!("{}{path}", url.trim_end_matches('/'));
        let body = body.clone();
        async move {
            let response = client.post(&address, "application/json", body, LIMITS).await;
            parse(&response.map_err(|error| PagingRefusal::Failed(error_chain(&error)))?)
        }
    }));
    let missing = || Err(PagingRefusal::Failed("it has not responded".to_owned()));
    // Wait for every replica. Each request has its own timeout.
    round.gather(|_| None).await.into_iter().map(|response| response.unwrap_or_else(missing)).collect()
}

/// Parses a successful response, or classifies the refusal by its HTTP status.
fn parse<T: DeserializeOwned>(response: &HttpResponse) -> Result<T, PagingRefusal> {
    #[derive(Deserialize)]
    struct ErrorBody {
        error: String,
    }
    if response.status.is_success() {
        return serde_json::from_slice(&response.body)
            .map_err(|error| PagingRefusal::Failed(format!("its response is malformed: {error}")));
    }
    let error = serde_json::from_slice(&response.body)
        .map_or_else(|_| format!("it responded with {}", response.status), |ErrorBody { error }| error);
    Err(match response.status.as_u16() {
        400 => PagingRefusal::Invalid(error),
        403 => PagingRefusal::Forbidden(error),
        404 => PagingRefusal::Failed(
            "it lacks this route, so it runs an earlier release or is not a replica".to_owned(),
        ),
        _ => PagingRefusal::Failed(error),
    })
}
