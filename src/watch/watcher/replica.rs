//! Asks a replica what has been done about the pipelines.
//!
//! Invariant: a replica that does not answer delays a page by at most [`LIMITS`].

use std::time::Duration;

use axum::http::StatusCode;

use quorate_api::{routes, watcher::ServedRemedies};
use quorate_runtime::http::client::{HttpClient, HttpError, ResponseLimits, split_login};

const LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(5), body_bytes: 16 * 1024 * 1024 };

/// The HTTP API of a replica.
#[derive(Debug)]
pub struct ReplicaAddress {
    pub client: HttpClient,
    pub url: String,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RemedyError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("{url} returned {status}, and no list of remedies")]
    Unexpected { url: String, status: StatusCode },
}

impl ReplicaAddress {
    pub(super) async fn fetch_remedies(&self) -> Result<ServedRemedies, RemedyError> {
        let url = format!("{}{}", self.url.trim_end_matches('/'), routes::REMEDIES);
        let response = self.client.get(&url, LIMITS).await?;
        match serde_json::from_slice(&response.body) {
            Ok(served) => Ok(served),
            Err(_) => {
                let (public_url, _login) = split_login(&url);
                Err(RemedyError::Unexpected { url: public_url.into_owned(), status: response.status })
            }
        }
    }
}
