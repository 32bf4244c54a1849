//! Follows the chain of roots, for agents, relays and operators alike.
//!
//! Invariant: a root is adopted only if it is a valid successor, and as many replicas serve it as the caller's
//! [`Agreement`] needs. Signatures alone are not enough, because owners can sign a root that never takes effect.
//!
//! Agents and relays need f + 1 replicas of the previous committee (AGENT-10). A command needs a majority of
//! its list, because it starts from the pinned root each time, and that root's f says nothing about the list.

mod follower;

pub use follower::{KeyRefused, RootFollower, pin_replicas};

use std::{collections::BTreeMap, time::Duration};

use crate::round::{Agreement, Round, Tally};
use quorate_documents::root::{Roots, VerifiedRoot};
use quorate_runtime::http::client::{HttpResponse, ResponseLimits};
use quorate_types::{Epoch, MAX_ENVELOPE_BYTES};

pub(crate) const ROOT_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(3), body_bytes: MAX_ENVELOPE_BYTES };

#[must_use]
pub fn successor_path(root: &VerifiedRoot) -> String {
    root_path(root.committee().epoch().next())
}

pub(crate) fn root_path(epoch: Epoch) -> String {
    format!("/v1/roots/{epoch}")
}

/// Returns the successor of `newest`, if enough replicas serve it in `round`.
pub async fn agree_on_successor<E>(
    round: &mut Round<Result<HttpResponse, E>>,
    newest: &VerifiedRoot,
    agreement: Agreement,
) -> Option<VerifiedRoot> {
    let mut valid_successors = BTreeMap::new();
    while let Some((index, response)) = round.next().await {
        if let Ok(response) = response
            && let Ok(next) = VerifiedRoot::verify_successor(newest.as_predecessor(), &response.body)
        {
            valid_successors.insert(index, next);
        }
        let digest = |root: &VerifiedRoot| root.committee().root();
        match round.tally(agreement, |index, _| valid_successors.get(&index).map(digest)) {
            Tally::Agreed(agreed, _) => {
                return valid_successors.into_values().find(|root| digest(root) == agreed);
            }
            Tally::Open => {}
            Tally::Impossible => break,
        }
    }
    None
}

/// Appends every successor that enough replicas serve. `ask` requests the [`successor_path`] of a root from
/// that root's replicas. Returns the last round, which shows why the chain ends.
pub(crate) async fn append_successors<E>(
    roots: &mut Roots,
    agreement: fn(&VerifiedRoot) -> Agreement,
    mut ask: impl FnMut(&VerifiedRoot) -> Round<Result<HttpResponse, E>>,
) -> Round<Result<HttpResponse, E>> {
    loop {
        let newest = roots.newest_root();
        let mut round = ask(newest);
        match agree_on_successor(&mut round, newest, agreement(newest)).await {
            Some(next) => roots.push(next),
            None => return round,
        }
    }
}

/// Encodes a chain with one envelope on each line, oldest first.
#[must_use]
pub fn to_json_lines(roots: &Roots) -> Vec<u8> {
    let oldest_first = roots.earlier_roots().iter().chain([roots.newest_root()]);
    oldest_first.flat_map(|root| root.envelope().to_json().into_iter().chain(*b"\n")).collect()
}
