//! Finds the replicas from the root, and keeps the chain of roots in a file as the membership changes.
//!
//! Invariant: each replica's key is pinned before a request is sent to its address.

use axum::http::StatusCode;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{ROOT_LIMITS, append_successors, root_path, successor_path, to_json_lines};
use crate::{Agreement, Round, files::read_envelope, operator_client::endpoint::error_message};
use quorate_documents::root::{Roots, VerifiedRoot};
use quorate_runtime::{
    durable::replace_file,
    http::client::{HttpClient, HttpError, HttpResponse},
};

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
    /// Starts from `pinned` and its successors in `file`, which caches one root per line. Anything else in
    /// that file is ignored.
    #[must_use]
    pub fn open(client: HttpClient, pinned: VerifiedRoot, file: Option<PathBuf>) -> Self {
        let mut urls = pin_replicas(&client, &pinned);
        let mut roots = Roots::new(pinned);
        let saved = file.as_ref().and_then(|file| fs::read(file).ok()).unwrap_or_default();
        for line in saved.split(|byte| *byte == b'\n') {
            if roots.append_successor(line).is_ok() {
                update_urls(&client, roots.newest_root(), &mut urls);
            }
        }
        Self { client: client.direct(), roots, urls, file }
    }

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
        let Self { client, roots, urls, .. } = self;
        let known_epoch = roots.newest_root().committee().epoch();
        // Work on copies. If the caller cancels this future, its next call must still report the new roots.
        let mut chain = roots.clone();
        let mut chain_urls = urls.clone();
        let ask = |newest: &VerifiedRoot| {
            // Each successor is requested from the replicas of the root before it.
            if newest.committee().epoch() > known_epoch {
                update_urls(client, newest, &mut chain_urls);
            }
            ask_for_successor(client, &chain_urls, newest)
        };
        let mut last_round = append_successors(&mut chain, Agreement::one_honest, ask).await;
        if chain.newest_root().committee().epoch() > known_epoch {
            *roots = chain;
            *urls = chain_urls;
            return Ok(true);
        }
        // There is no new root. Check whether that is because the replicas refused the key.
        let refusal = last_round.agree(Agreement::one_honest(roots.newest_root()), |response| {
            let response = response.as_ref().ok()?;
            (response.status == StatusCode::UNAUTHORIZED).then(|| error_message(response))
        });
        match refusal.await {
            Some(why) => Err(KeyRefused(why)),
            None => Ok(false),
        }
    }

    /// Continues the chain with the files `root-N.json` beside `pinned`, if the newest known committee is
    /// unreachable and so cannot serve its successor. Returns whether it adopted a root.
    ///
    /// A signed root may never take effect, so one from a file is adopted only if its own committee serves
    /// it.
    pub(crate) async fn skip_lost_committees(&mut self, pinned: &Path) -> bool {
        let mut chains = chains_in_files(self.roots.clone(), pinned);
        if chains.is_empty() || is_served(&self.client, self.roots.newest_root()).await {
            return false;
        }
        let mut has_adopted = false;
        // Try the longest chain first.
        while let Some(chain) = chains.pop() {
            if is_served(&self.client, chain.newest_root()).await {
                self.roots = chain;
                has_adopted = true;
                break;
            }
        }
        // `is_served` pins the TLS keys of the root that it probes, so restore those of the newest root.
        update_urls(&self.client, self.roots.newest_root(), &mut self.urls);
        has_adopted
    }

    /// Writes the chain to its file, if there is one.
    pub fn save(&self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| replace_file(file, &to_json_lines(&self.roots)))
    }
}

/// Requests the successor of `root` from each of the `urls`.
fn ask_for_successor(
    client: &HttpClient,
    urls: &[String],
    root: &VerifiedRoot,
) -> Round<Result<HttpResponse, HttpError>> {
    // A root without API addresses keeps the earlier URLs, which may be fewer than f + 1. Count the missing
    // replicas as silent, so that the threshold does not shrink.
    let replica_count = urls.len().max(root.committee().size().weak_quorum());
    Round::ask_some((0..replica_count).map(|index| {
        let client = client.clone();
        let address = format!("{}{}", urls.get(index)?, successor_path(root));
        Some(async move { client.get(&address, ROOT_LIMITS).await })
    }))
}

/// Returns each valid extension of `chain` by the root files beside `pinned`, shortest first.
fn chains_in_files(mut chain: Roots, pinned: &Path) -> Vec<Roots> {
    let mut chains = Vec::new();
    loop {
        let epoch = chain.newest_root().committee().epoch().next();
        let bytes = read_envelope(&pinned.with_file_name(format!("root-{epoch}.json"))).unwrap_or_default();
        if chain.append_successor(&bytes).is_err() {
            return chains;
        }
        chains.push(chain.clone());
    }
}

/// Returns whether f + 1 of a root's own replicas serve it.
async fn is_served(client: &HttpClient, root: &VerifiedRoot) -> bool {
    let urls = pin_replicas(client, root);
    // `Agreement` would settle for fewer than f + 1 answers if fewer replicas are listed.
    if urls.len() < root.committee().size().weak_quorum() {
        return false;
    }
    let mut round = Round::ask(urls.into_iter().map(|url| {
        let client = client.clone();
        let address = format!("{url}{}", root_path(root.committee().epoch()));
        async move { client.get(&address, ROOT_LIMITS).await }
    }));
    let served = round.agree(Agreement::one_honest(root), |response| {
        let body = &response.as_ref().ok()?.body;
        let served_root = VerifiedRoot::verify_pinned(body).ok()?;
        Some(served_root.committee().root())
    });
    served.await == Some(root.committee().root())
}

/// Switches to the API addresses in `root`. A root without any leaves the earlier ones in use.
fn update_urls(client: &HttpClient, root: &VerifiedRoot, urls: &mut Vec<String>) {
    let listed = pin_replicas(client, root);
    if !listed.is_empty() {
        *urls = listed;
    }
}
