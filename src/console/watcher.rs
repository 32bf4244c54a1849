//! Asks the watcher of the team whose directory the console uses.
//!
//! Invariant: its address is read for each request, because a watcher that restarts has another port.

use std::{fs, path::PathBuf, time::Duration};

use serde::Deserialize;

use quorate_api::{
    paging::{SilenceRequest, SilenceResponse},
    routes,
};
use quorate_client::{ClientError, ClusterAccess, access::checked_client, paging::post_to_all};
use quorate_runtime::{
    causes::error_chain,
    http::client::{HttpClient, ResponseLimits},
};
use quorate_types::UnixMillis;

const LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(3), body_bytes: 32 * 1024 * 1024 };

#[derive(Debug)]
pub(crate) struct WatcherLink {
    url_file: PathBuf,
    client: HttpClient,
}

/// The part of the watcher's status that the console shows.
#[derive(Deserialize)]
pub(crate) struct Pipelines {
    pub(crate) engines: Vec<Engine>,
    pub(crate) incidents: Vec<Incident>,
}

#[derive(Deserialize)]
pub(crate) struct Engine {
    pub(crate) name: String,
    pub(crate) pipelines: Option<usize>,
    pub(crate) unknown: Option<usize>,
}

#[derive(Deserialize)]
pub(crate) struct Incident {
    pub(crate) name: String,
    pub(crate) level: String,
    pub(crate) title: String,
    pub(crate) since_ms: UnixMillis,
    pub(crate) seen: String,
    pub(crate) action: String,
    pub(crate) errors: Vec<String>,
    pub(crate) next: String,
    pub(crate) url: Option<String>,
    pub(crate) silenced_until_ms: Option<UnixMillis>,
}

#[derive(Debug, thiserror::Error)]
#[error("the watcher does not answer ({0}); check the log of `quorate up`")]
pub(crate) struct NoWatcher(String);

impl WatcherLink {
    pub(crate) fn new(url_file: PathBuf, access: &ClusterAccess) -> Result<Self, ClientError> {
        Ok(Self { url_file, client: checked_client(&access.settings, &[])?.direct() })
    }

    fn url(&self) -> Result<String, NoWatcher> {
        fs::read_to_string(&self.url_file).map_err(|_| NoWatcher("it has never started".to_owned()))
    }

    pub(crate) async fn fetch(&self) -> Result<Pipelines, NoWatcher> {
        let response = self.client.get(&format!("{}{}", self.url()?, routes::INCIDENTS), LIMITS).await;
        let response = response.map_err(|error| NoWatcher(error_chain(&error)))?;
        serde_json::from_slice(&response.body)
            .map_err(|_| NoWatcher(format!("it returned {}", response.status)))
    }

    /// Returns the reason if the watcher has not stored the silence.
    pub(crate) async fn silence(&self, request: &SilenceRequest) -> Option<String> {
        let url = match self.url() {
            Ok(url) => url,
            Err(error) => return Some(error.to_string()),
        };
        let responses = post_to_all::<SilenceResponse>(&self.client, &[url], routes::SILENCES, request).await;
        responses.into_iter().find_map(Result::err).map(|refusal| refusal.to_string())
    }
}

impl Incident {
    pub(crate) fn is_page(&self) -> bool {
        self.level == "page"
    }
}
