//! The replicas that a relay forwards to: those given with `--to`, or those of the newest root.

use std::{collections::BTreeSet, path::Path, time::Duration};

use crate::{ClientFlags, Failure};
use quorate_client::{access::has_api_addresses, files::read_root, roots::RootFollower};
use quorate_config::key_file::read_secret_key;
use quorate_relay::RelayDestination;
use quorate_runtime::http::client::HttpClient;

const LOG_TARGET: &str = "quorate::cli::relay";

/// How often the relay asks for a new root. A new replica receives no telemetry until then.
const ROOT_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The file in the queue directory that keeps the roots after the pinned one.
const ROOTS_FILE: &str = "roots.jsonl";

pub(super) struct Destinations {
    pub(super) client: HttpClient,
    pub(super) replicas: Vec<RelayDestination>,
    follower: Option<RootFollower>,
}

impl Destinations {
    /// Uses the replicas of the `--to` flags, which never change. Fails if two have the same name.
    pub(super) fn fixed(replicas: Vec<RelayDestination>, reach: &ClientFlags) -> Result<Self, Failure> {
        let mut names = BTreeSet::new();
        if let Some(twice) = replicas.iter().find(|replica| !names.insert(&replica.name)) {
            let error = anyhow::anyhow!("--to names the replica {} twice", twice.name);
            return Err(Failure::usage_error(error).with_hint(
                "name each replica once, or give each address a different name with a NAME= prefix",
            ));
        }
        let addresses: Vec<String> = replicas.iter().map(|replica| replica.address.clone()).collect();
        Ok(Self { client: reach.client(&addresses)?, replicas, follower: None })
    }

    /// Uses the replicas of the newest known root, and authenticates with the relay's key. Later roots are
    /// saved in the `queue` directory.
    pub(super) fn from_root(root: &Path, key: &Path, queue: &Path) -> Result<Self, Failure> {
        let pinned = read_root(root)?;
        if !has_api_addresses(&pinned) {
            let error = anyhow::anyhow!("{}: this root has no API addresses", root.display());
            return Err(Failure::usage_error(error)
                .with_hint("use a root that has them, or list the replicas with --to"));
        }
        let key = read_secret_key(key).map_err(Failure::refusal_error)?;
        let no_authorization_header = None;
        let client = HttpClient::with_key(&ClientFlags::default().settings(), key, no_authorization_header)
            .map_err(Failure::config_error)?;
        let follower = RootFollower::open(client.clone(), pinned, Some(queue.join(ROOTS_FILE)));
        Ok(Self { client, replicas: list_replicas(&follower), follower: Some(follower) })
    }

    /// Waits until a new root has changed the list of replicas. It never returns for a fixed list.
    pub(super) async fn wait_for_change(&mut self) {
        let Some(follower) = &mut self.follower else { return std::future::pending().await };
        let mut was_refused = false;
        loop {
            let followed = follower.follow().await;
            // Log a refusal only when it starts, not at every poll.
            if let Err(why) = &followed
                && !was_refused
            {
                tracing::error!(target: LOG_TARGET, %why, "the replicas refuse this relay's key; its requests stay queued");
            }
            was_refused = followed.is_err();
            let has_new_root = followed == Ok(true);
            if has_new_root {
                if let Err(error) = follower.save() {
                    tracing::warn!(target: LOG_TARGET, %error, "cannot save the new root; it is fetched again after a restart");
                }
                let replicas = list_replicas(follower);
                if !replicas.is_empty() && replicas != self.replicas {
                    tracing::info!(target: LOG_TARGET, epoch = %follower.roots().newest_root().committee().epoch(), "the replicas have changed");
                    self.replicas = replicas;
                    return;
                }
            }
            tokio::time::sleep(ROOT_POLL_INTERVAL).await;
        }
    }
}

/// Returns the replicas of the newest root that has API addresses, or none if there is no such root. Each is
/// named `OWNER-KEYID`, both shortened. The queue stores each replica's progress under that name, so it must
/// follow the key and not the replica's number, which a new root can change.
fn list_replicas(follower: &RootFollower) -> Vec<RelayDestination> {
    // The roots are ordered newest first.
    let Some(root) = follower.roots().iter().find(|root| has_api_addresses(root)) else { return Vec::new() };
    let mut destinations = Vec::new();
    for (replica, url) in root.root().replicas.iter().zip(follower.urls()) {
        let owner = replica.owner.replace(|character: char| !character.is_ascii_alphanumeric(), "-");
        let name = format!("{owner:.32}-{:.8}", replica.keyid.to_string());
        destinations.push(RelayDestination { name, address: format!("{url}/v1/metrics") });
    }
    destinations
}
