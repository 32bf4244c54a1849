//! Decides which replicas a command asks, and how it authenticates: with the operator's key at the API addresses
//! in the root, or with a certificate authority and a token at the given URLs.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    cluster::{DEV_REPLICA_URLS, read_root},
    session::{cache_file, connection_key},
};
use crate::{ClientFlags, Failure};
use quorate_client::{ReplicaClient, roots::RootFollower};
use quorate_config::signer::Signer;
use quorate_documents::root::{Roots, VerifiedRoot};
use quorate_explain::text::escape_line;
use quorate_runtime::http::client::{HttpClient, ResponseLimits};

/// The limits for finding a replica that responds.
const PROBE_LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(3), body_bytes: 4_096 };

/// The flags that identify the cluster and the operator.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct AccessFlags {
    /// The pinned root, which responses are verified against. If it lists API addresses, --replica is not
    /// needed [default: the profile's]
    #[arg(long, env = "QUORATE_ROOT", value_name = "FILE", hide_default_value = true)]
    pub(crate) root: Option<PathBuf>,
    /// The operator's key: a secret key file, an OpenSSH public key whose key is in ssh-agent, or a signer
    /// file [default: the profile's]
    #[arg(long, env = "QUORATE_OPERATOR_KEY", value_name = "FILE", hide_default_value = true)]
    pub(crate) operator_key: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) reach: ClientFlags,
}

/// The flags of a command that asks all replicas.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ClusterFlags {
    /// A replica's address, such as https://HOST:PORT; repeat for each replica [default: those in the root,
    /// or else the four replicas of `quorate dev`]
    #[arg(
        long = "replica",
        env = "QUORATE_REPLICAS",
        hide_env_values = true,
        value_delimiter = ',',
        value_name = "URL",
        hide_default_value = true
    )]
    pub(crate) replicas: Vec<String>,
    #[command(flatten)]
    pub(crate) access: AccessFlags,
}

/// A client, and the replicas that it asks.
pub(crate) struct Connection {
    pub(crate) client: HttpClient,
    pub(crate) urls: Vec<String>,
    /// The roots up to the current one, if the client authenticates with its key.
    pub(crate) roots: Option<Roots>,
    pub(crate) signer: Option<Signer>,
}

impl ClusterFlags {
    /// Creates the client. With a key, it first follows the roots to the current committee.
    pub(crate) async fn connect(&self) -> Result<Connection, Failure> {
        self.access.connect(&self.replicas).await
    }
}

impl AccessFlags {
    async fn connect(&self, given: &[String]) -> Result<Connection, Failure> {
        let signer = self.operator_key.as_deref().map(open_signer).transpose()?;
        let may_use_key = given.is_empty()
            || (signer.is_some()
                && !self.reach.is_set()
                && given.iter().all(|url| url.starts_with("https://")));
        let root = match self.root.as_deref().filter(|_| may_use_key).map(read_root) {
            Some(Err(failure)) if signer.is_some() => return Err(failure),
            // A command that needs the root for more than its addresses reports the error itself.
            root => root.and_then(Result::ok).filter(has_api_addresses),
        };
        let Some(root) = root else {
            let urls =
                if given.is_empty() { DEV_REPLICA_URLS.map(str::to_owned).to_vec() } else { given.to_vec() };
            return Ok(Connection { client: self.reach.client(&urls)?, urls, roots: None, signer });
        };
        let Some(key) = &signer else {
            let error = anyhow::anyhow!("the replicas in this root require key authentication");
            return Err(
                Failure::usage_error(error).with_hint("pass --operator-key, or see `quorate profile --help`")
            );
        };
        let (key, authorization) =
            connection_key(key, open_follower(HttpClient::new(), root.clone()).roots().newest_root())?;
        let client = self.reach.client_with_key(key, authorization)?;
        let mut follower = open_follower(client.clone(), root);
        match follower.follow().await {
            // The file is only a cache.
            Ok(true) => drop(follower.save()),
            Ok(false) => {}
            // The given URLs may belong to another listener, which does not need the key.
            Err(_) if given.iter().any(|url| !follower.urls().contains(url)) => {}
            Err(refused) => {
                return Err(Failure::refusal_error(anyhow::anyhow!("{}", escape_line(&refused.0))));
            }
        }
        given.iter().try_for_each(|url| client.check_address(url)).map_err(Failure::usage_error)?;
        let urls = if given.is_empty() { follower.urls() } else { given }.to_vec();
        Ok(Connection { client, urls, roots: Some(follower.roots().clone()), signer })
    }

    /// Creates a client for the replica `given`, or else for the first one in the root that responds.
    pub(crate) async fn connect_to_one(&self, given: Option<&str>) -> Result<ReplicaClient, Failure> {
        let Connection { client, urls, roots, .. } =
            self.connect(&Vec::from_iter(given.map(str::to_owned))).await?;
        for url in urls.iter().filter(|_| given.is_none() && roots.is_some()) {
            if client.get(&format!("{url}/livez"), PROBE_LIMITS).await.is_ok_and(|it| it.status.is_success())
            {
                return Ok(ReplicaClient::new(client, url));
            }
        }
        Ok(ReplicaClient::new(client, &urls[0]))
    }

    /// Returns whether the flags are enough to find and reach the replicas without their URLs.
    pub(crate) fn has_key_and_addresses(&self) -> bool {
        self.operator_key.is_some()
            && self
                .root
                .as_deref()
                .is_some_and(|path| read_root(path).is_ok_and(|root| has_api_addresses(&root)))
    }
}

/// Returns the chain from `pinned` to the newest root that an earlier command has seen.
pub(crate) fn open_follower(client: HttpClient, pinned: VerifiedRoot) -> RootFollower {
    let file = cache_file(&format!("{:.32}.roots", pinned.committee().root().to_string()));
    RootFollower::open(client, pinned, file)
}

pub(crate) fn has_api_addresses(root: &VerifiedRoot) -> bool {
    root.root().replicas.iter().any(|replica| replica.api.is_some())
}

/// Opens an owner's or operator's key, with exit code 4 on failure.
pub(crate) fn open_signer(file: &Path) -> Result<Signer, Failure> {
    Signer::open(file).map_err(Failure::refusal_error)
}
