//! Decides which replicas a client asks, and how it authenticates: with the operator's key at the API addresses
//! in the root, or with a certificate authority and a token at the given URLs.

use std::{path::PathBuf, time::Duration};

use crate::{
    ClientError, ReplicaClient,
    files::read_root,
    roots::{KeyRefused, RootFollower},
    session::{cache_file, connection_key},
};
use quorate_config::signer::Signer;
use quorate_documents::root::{Roots, VerifiedRoot};
use quorate_explain::text::escape_line;
use quorate_runtime::http::client::{ClientSettings, HttpClient, ResponseLimits};

/// The default addresses of the replicas that `quorate dev` starts.
pub const DEV_REPLICA_URLS: [&str; 4] =
    ["http://127.0.0.1:7101", "http://127.0.0.1:7103", "http://127.0.0.1:7105", "http://127.0.0.1:7107"];

/// The variable that names a team's directory. While it is set, a command must not fall back to `quorate dev`.
pub const DIRECTORY_VARIABLE: &str = "QUORATE_DIR";

/// The limits for finding a replica that responds.
const PROBE_LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(3), body_bytes: 4_096 };

/// The cluster and the operator, as the user has named them.
#[derive(Clone, Debug, Default)]
pub struct ClusterAccess {
    /// The replicas' URLs. If there are none, those in the root apply, or else those of `quorate dev`.
    pub replicas: Vec<String>,
    /// The file with the pinned root, or a profile.
    pub root: Option<PathBuf>,
    pub operator_key: Option<PathBuf>,
    pub settings: ClientSettings,
}

/// A client, and the replicas that it asks.
#[derive(Debug)]
pub struct Connection {
    pub client: HttpClient,
    pub urls: Vec<String>,
    /// The roots up to the current one, if the client authenticates with its key.
    pub roots: Option<Roots>,
    pub signer: Option<Signer>,
}

impl ClusterAccess {
    /// Creates the client. If the root lists API addresses and no option asks for another way to connect, the
    /// client authenticates with the operator's key, and follows the roots to the current committee.
    /// Otherwise it uses the given URLs, or else those of `quorate dev`. That fallback is an error if the
    /// environment names a team's directory and there is no root.
    pub async fn connect(&self) -> Result<Connection, ClientError> {
        let given_urls = &self.replicas[..];
        let has_team_directory = std::env::var_os(DIRECTORY_VARIABLE).is_some_and(|path| !path.is_empty());
        // The user means a team's cluster, so falling back to `quorate dev` would reach the wrong one.
        if has_team_directory && given_urls.is_empty() && self.root.is_none() {
            return Err(ClientError::NoDeployment);
        }

        let signer = self.operator_key.as_deref().map(Signer::open).transpose()?;
        let Some(root) = self.root_for_key_authentication(signer.is_some())? else {
            return self.connect_without_key_authentication(signer);
        };

        let operator_key = signer.as_ref().ok_or(ClientError::KeyRequired)?;
        // The TLS key depends on the newest root that is saved on disk. Reading that sends no request.
        let saved_roots = open_follower(HttpClient::new(), root.clone());
        let (key, authorization) = connection_key(operator_key, saved_roots.roots().newest_root())?;
        let client = HttpClient::with_key(&self.settings, key, authorization)?;
        let mut follower = open_follower(client.clone(), root);
        self.follow_to_newest_root(&mut follower).await?;

        check_addresses(&client, given_urls)?;
        let urls = if given_urls.is_empty() { follower.urls() } else { given_urls }.to_vec();
        Ok(Connection { client, urls, roots: Some(follower.roots().clone()), signer })
    }

    /// Advances `follower` to the cluster's newest root. Fails if the replicas refuse the operator's key,
    /// unless the user gave a URL that is not in the root.
    ///
    /// The follower's file is only a cache, so a failure to save it is ignored.
    async fn follow_to_newest_root(&self, follower: &mut RootFollower) -> Result<(), ClientError> {
        // If the known committee is gone, root files beside the pinned one may lead to the current one.
        if let Some(pinned) = &self.root
            && Box::pin(follower.skip_lost_committees(pinned)).await
        {
            drop(follower.save());
        }
        match follower.follow().await {
            Ok(has_new_root) => {
                if has_new_root {
                    drop(follower.save());
                }
                Ok(())
            }
            // The key was refused, but the user gave a URL that is not in the root. That may belong to
            // another listener, which does not need the key.
            Err(_) if self.replicas.iter().any(|url| !follower.urls().contains(url)) => Ok(()),
            Err(KeyRefused(reason)) => Err(ClientError::KeyRefused(escape_line(&reason).into_owned())),
        }
    }

    /// Creates a client for the given URLs, or else for those of `quorate dev`.
    fn connect_without_key_authentication(&self, signer: Option<Signer>) -> Result<Connection, ClientError> {
        let urls = if self.replicas.is_empty() {
            DEV_REPLICA_URLS.map(str::to_owned).to_vec()
        } else {
            self.replicas.clone()
        };
        Ok(Connection { client: checked_client(&self.settings, &urls)?, urls, roots: None, signer })
    }

    /// Returns the pinned root if the client must authenticate with a key: the root lists API addresses, and
    /// no option asks for another way to connect.
    fn root_for_key_authentication(&self, has_key: bool) -> Result<Option<VerifiedRoot>, ClientError> {
        let Some(root_file) = &self.root else { return Ok(None) };
        if !self.replicas.is_empty() {
            // Given URLs are reached with the key only if they use TLS, and no token or CA is configured.
            let all_use_tls = self.replicas.iter().all(|url| url.starts_with("https://"));
            let has_only_key = has_key && self.settings == ClientSettings::default();
            if !all_use_tls || !has_only_key {
                return Ok(None);
            }
        }
        match read_root(root_file) {
            Ok(root) => Ok(has_api_addresses(&root).then_some(root)),
            Err(error) if has_key => Err(error),
            // Without a key, an unreadable root does not matter here. A command that needs it reports the
            // error.
            Err(_) => Ok(None),
        }
    }

    /// Creates a client for one replica. If the addresses come from the root, that is the first one that
    /// responds. Otherwise, or if none responds, it is the first address.
    pub async fn connect_to_one(&self) -> Result<ReplicaClient, ClientError> {
        let Connection { client, urls, roots, .. } = self.connect().await?;
        let are_urls_from_root = self.replicas.is_empty() && roots.is_some();
        if are_urls_from_root {
            for url in &urls {
                let probe = client.get(&format!("{url}/livez"), PROBE_LIMITS).await;
                if probe.is_ok_and(|response| response.status.is_success()) {
                    return Ok(ReplicaClient::new(client, url));
                }
            }
        }
        // This is also the fallback if none responds, so that the caller's request reports the error.
        Ok(ReplicaClient::new(client, &urls[0]))
    }

    /// Returns whether the key and the root are enough to find and reach the replicas without their URLs.
    pub fn has_key_and_addresses(&self) -> bool {
        self.operator_key.is_some()
            && self
                .root
                .as_deref()
                .is_some_and(|path| read_root(path).is_ok_and(|root| has_api_addresses(&root)))
    }
}

/// Returns the chain from `pinned` to the newest root that an earlier command has seen.
pub fn open_follower(client: HttpClient, pinned: VerifiedRoot) -> RootFollower {
    let file = roots_cache_file(&pinned);
    RootFollower::open(client, pinned, file)
}

/// Returns the file in which commands keep the successors of `pinned`, one on each line.
pub fn roots_cache_file(pinned: &VerifiedRoot) -> Option<PathBuf> {
    cache_file(&format!("{:.32}.roots", pinned.committee().root().to_string()))
}

pub fn has_api_addresses(root: &VerifiedRoot) -> bool {
    root.root().replicas.iter().any(|replica| replica.api.is_some())
}

/// Creates an HTTP client, and checks that it may send requests to all of `urls`.
pub fn checked_client(settings: &ClientSettings, urls: &[String]) -> Result<HttpClient, ClientError> {
    let client = HttpClient::from_settings(settings)?;
    check_addresses(&client, urls)?;
    Ok(client)
}

fn check_addresses(client: &HttpClient, urls: &[String]) -> Result<(), ClientError> {
    urls.iter().try_for_each(|url| client.check_address(url)).map_err(ClientError::Address)
}
