//! Decides whether a command asks a watcher instead of replicas, and sends its requests.
//!
//! Invariant: without `--watcher`, a command asks a watcher instead of replicas only if it would otherwise find none.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::anyhow;
use serde::{Deserialize, de::DeserializeOwned};

use crate::{
    Failure,
    common::connection::{AccessFlags, ClusterFlags},
};
use quorate_api::watcher::URL_FILE;
use quorate_client::access::{DEV_REPLICA_URLS, DIRECTORY_VARIABLE};
use quorate_explain::text::escape_line;
use quorate_runtime::http::client::{HttpClient, ResponseLimits};
use quorate_team::TeamDirectory;
use quorate_watch::DEFAULT_WATCH_ADDRESS;

const PROBE_LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(3), body_bytes: 4_096 };
/// The size is enough for an incident of each of 10,000 pipelines.
const LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(20), body_bytes: 32 * 1024 * 1024 };

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct WatcherFlag {
    /// Ask the `quorate watch` at this URL instead of replicas [default: the one at 127.0.0.1:7400, if no cluster is set up]
    #[arg(long, value_name = "URL")]
    watcher: Option<String>,
}

#[derive(Debug)]
pub(crate) struct WatcherClient {
    pub(crate) client: HttpClient,
    pub(crate) url: String,
}

impl WatcherFlag {
    pub(crate) async fn connect(&self, cluster: &ClusterFlags) -> Result<Option<WatcherClient>, Failure> {
        let url = match &self.watcher {
            Some(url) => url.trim_end_matches('/').to_owned(),
            None if is_only_local_service(cluster).await => format!("http://{DEFAULT_WATCH_ADDRESS}"),
            None => return Ok(None),
        };
        Ok(Some(WatcherClient { client: cluster.access.reach.client(std::slice::from_ref(&url))?, url }))
    }
}

/// Returns whether a watcher runs at its default address, and the user has neither named a cluster nor started `quorate dev`.
async fn is_only_local_service(cluster: &ClusterFlags) -> bool {
    #[derive(Deserialize)]
    struct Liveness {
        service: String,
    }

    // A team's directory, replicas or a root all show that the user means a cluster.
    let names_team = std::env::var_os(DIRECTORY_VARIABLE).is_some_and(|path| !path.is_empty());
    if names_team || !cluster.replicas.is_empty() || cluster.access.root.is_some() {
        return false;
    }

    let client = HttpClient::new();
    let Ok(response) = client.get(&format!("http://{DEFAULT_WATCH_ADDRESS}/livez"), PROBE_LIMITS).await
    else {
        return false;
    };
    let is_watcher =
        serde_json::from_slice::<Liveness>(&response.body).is_ok_and(|liveness| liveness.service == "watch");
    if !is_watcher {
        return false;
    }

    // A running `quorate dev` takes precedence over the watcher.
    for url in DEV_REPLICA_URLS {
        if client.get(&format!("{url}/livez"), PROBE_LIMITS).await.is_ok() {
            return false;
        }
    }
    true
}

/// Returns the file with the URL of the team's watcher, if this root is that of a team that has one.
pub(crate) fn team_url_file(root: Option<&Path>) -> Option<PathBuf> {
    let team = TeamDirectory::owning(root?)?;
    team.watch_config().map(|_| team.watch_state().join(URL_FILE))
}

impl WatcherClient {
    /// Returns a client for the watcher (`quorate watch`) of the team that the flags select, or `None` if
    /// there is no such team or watcher. The result is an error if the watcher has not yet written its URL to
    /// a file, which it does when it starts.
    pub(crate) fn of_team(access: &AccessFlags) -> Option<Result<Self, Failure>> {
        let file = team_url_file(access.root.as_deref())?;
        Some(match std::fs::read_to_string(file) {
            Ok(url) => access
                .reach
                .client(std::slice::from_ref(&url))
                .map(|client| Self { client: client.direct(), url }),
            Err(_) => {
                Err(Failure::operation_error(anyhow!("the watcher has never started; run `quorate up`")))
            }
        })
    }

    /// Asks the team's watcher, if there is one.
    pub(crate) async fn ask_team<T: DeserializeOwned>(
        access: &AccessFlags,
        path: &str,
    ) -> Option<Result<T, Failure>> {
        Some(match Self::of_team(access)? {
            Ok(watcher) => watcher.get(path).await,
            Err(failure) => Err(failure),
        })
    }

    /// Fetches and parses a JSON response from the watcher.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        #[derive(Deserialize)]
        struct ErrorBody {
            error: String,
        }

        let response = self.client.get(&format!("{}{path}", self.url), LIMITS).await.map_err(|error| {
            Failure::operation_error(error).with_hint(
                "check that `quorate watch` or `quorate up` is running, and listens at this address",
            )
        })?;
        let not_a_watcher =
            || anyhow!("{} responded with {}, but not as a watcher does", self.url, response.status);
        if response.status.is_success() {
            return serde_json::from_slice(&response.body)
                .map_err(|_| Failure::operation_error(not_a_watcher()));
        }
        let error = match serde_json::from_slice(&response.body) {
            Ok(ErrorBody { error }) => anyhow!("{}", escape_line(&error)),
            Err(_) => not_a_watcher(),
        };
        Err(match response.status.as_u16() {
            401 | 403 => Failure::refusal_error(error).with_hint("pass the token with --token-file"),
            _ => Failure::operation_error(error),
        })
    }
}
