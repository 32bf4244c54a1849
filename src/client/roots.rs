//! Finds the replicas from the root, and follows the chain of roots as the membership changes.
//!
//! Invariant: a root is adopted only if it is a valid successor, and f + 1 replicas of the previous committee
//! serve it (AGENT-10).

use axum::http::StatusCode;
use std::{collections::BTreeMap, fs, io, path::PathBuf, time::Duration};
use tokio::task::JoinSet;

use crate::operator_client::error_message;
use quorate_documents::root::{Roots, VerifiedRoot};
use quorate_runtime::{
    durable::replace_file,
    http::client::{HttpClient, ResponseLimits},
};
use quorate_types::MAX_ENVELOPE_BYTES;

const ROOT_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(3), body_bytes: MAX_ENVELOPE_BYTES };

/// Pins the key of each replica for its API address, and returns the URLs in committee order. The list is empty
/// if the root has no API addresses.
#[must_use]
pub fn pin_replicas(client: &HttpClient, root: &VerifiedRoot) -> Vec<String> {
    let replicas = root.root().replicas.iter().zip(root.committee().iter());
    let pinned = replicas.filter_map(|(replica, (_, key))| {
        let url = format!("https://{}", replica.api.as_ref()?);
        client.pin(&url, *key);
        Some(url)
    });
    pinned.collect()
}

/// The message with which f + 1 replicas refused the client's key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct KeyRefused(pub String);

/// A client's chain of roots, from the pinned root to the newest known one.
#[derive(Debug)]
pub struct RootFollower {
    client: HttpClient,
    roots: Roots,
    urls: Vec<String>,
    /// The file that keeps the later roots, so that the client does not depend on the first committee.
    file: Option<PathBuf>,
}

impl RootFollower {
    /// Starts from `pinned` and its successors in `file`. Anything else in that file is ignored.
    #[must_use]
    pub fn open(client: HttpClient, pinned: VerifiedRoot, file: Option<PathBuf>) -> Self {
        let client = client.direct();
        let mut follower =
            Self { urls: pin_replicas(&client, &pinned), client, roots: Roots::new(pinned), file };
        let saved = follower.file.as_ref().and_then(|file| fs::read(file).ok()).unwrap_or_default();
        for line in saved.split(|byte| *byte == b'\n') {
            if let Ok(next) =
                VerifiedRoot::verify_successor(follower.roots.newest_root().as_predecessor(), line)
            {
                follower.adopt(next);
            }
        }
        follower
    }

    /// Returns the chain of roots.
    #[must_use]
    pub const fn roots(&self) -> &Roots {
        &self.roots
    }

    /// Returns the URLs of the newest committee, in its order.
    #[must_use]
    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    /// Adopts every later root that enough replicas serve. Returns whether there was one.
    ///
    /// # Errors
    /// Returns [`KeyRefused`] if there is none, and f + 1 replicas refuse the client's key.
    pub async fn follow(&mut self) -> Result<bool, KeyRefused> {
        let mut has_changed = false;
        loop {
            match self.fetch_next_root().await {
                Ok(Some(next)) => self.adopt(next),
                Err(refused) if !has_changed => return Err(refused),
                Ok(None) | Err(_) => return Ok(has_changed),
            }
            has_changed = true;
        }
    }

    /// Writes the chain to its file, if there is one.
    pub fn save(&self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let oldest_first = self.roots.earlier_roots().iter().chain([self.roots.newest_root()]);
        let lines = oldest_first.flat_map(|root| root.envelope().to_json().into_iter().chain(*b"\n"));
        replace_file(file, &Vec::from_iter(lines))
    }

    fn adopt(&mut self, next: VerifiedRoot) {
        let urls = pin_replicas(&self.client, &next);
        if !urls.is_empty() {
            self.urls = urls;
        }
        self.roots.push(next);
    }

    async fn fetch_next_root(&self) -> Result<Option<VerifiedRoot>, KeyRefused> {
        let newest = self.roots.newest_root();
        let (needed, mut requests) = (newest.committee().size().weak_quorum(), JoinSet::new());
        for url in &self.urls {
            let (client, url) =
                (self.client.clone(), format!("{url}/v1/roots/{}", newest.committee().epoch().next()));
            requests.spawn(async move { client.get(&url, ROOT_LIMITS).await });
        }
        let (mut served, mut refusals) = (BTreeMap::new(), BTreeMap::new());
        // Stop as soon as the outstanding responses cannot change the result, so that a dead machine costs nothing.
        while served.values().chain(refusals.values()).max().unwrap_or(&0) + requests.len() >= needed
            && let Some(response) = requests.join_next().await
        {
            let Ok(Ok(response)) = response else { continue };
            if response.status == StatusCode::UNAUTHORIZED {
                let why = error_message(&response);
                if *refusals.entry(why.clone()).and_modify(|count| *count += 1).or_insert(1) >= needed {
                    return Err(KeyRefused(why));
                }
            } else if let Ok(next) = VerifiedRoot::verify_successor(newest.as_predecessor(), &response.body)
                && *served.entry(next.committee().root()).and_modify(|count| *count += 1).or_insert(1)
                    >= needed
            {
                return Ok(Some(next));
            }
        }
        Ok(None)
    }
}
