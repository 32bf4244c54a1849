//! Loads the chain of roots that signed documents are verified against, from files or from a replica.
//!
//! Invariant: only the pinned root is trusted directly. A later root needs signatures from the previous
//! root's owners. An earlier root must match the digest in its successor.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use crate::Failure;
use quorate_client::files::{read_envelope, read_root};
use quorate_documents::root::{Root, RootReplica, Roots, VerifiedRoot};
use quorate_knowledge::fold::check_succession;
use quorate_runtime::clock::wall_clock;
use quorate_types::{Committee, Utc};

/// Returns a line for each API address and each limited operator in the root.
pub(crate) fn describe_access(root: &Root) -> Vec<String> {
    let addresses = root.replicas.iter().filter_map(|replica| {
        Some(format!("API of the replica at {}: {}", replica.address.as_ref()?, replica.api.as_ref()?))
    });
    let limited = root.operators.iter().filter(|operator| !operator.scope.is_unlimited());
    addresses
        .chain(limited.map(|operator| format!("scope of operator {}: {}", operator.name, operator.scope)))
        .collect()
}

/// The root files for offline verification.
#[derive(Debug, clap::Args)]
pub(crate) struct RootFiles {
    /// The pinned root, which lists the trusted replicas and owners
    #[arg(long, env = "QUORATE_ROOT", value_name = "FILE")]
    root: PathBuf,
    /// A root file needed to verify a document from another epoch; repeat for each root between the pinned
    /// root and that epoch, in any order
    #[arg(long, value_name = "FILE")]
    next_root: Vec<PathBuf>,
}

impl RootFiles {
    #[cfg(test)]
    pub(crate) const fn from_pinned_root(root: PathBuf) -> Self {
        Self { root, next_root: Vec::new() }
    }

    /// Builds the chain of roots, starting from the pinned one and extending it in both directions.
    pub(crate) fn read(&self) -> Result<Roots, Failure> {
        let pinned = read_root(&self.root)?;
        let pinned_epoch = pinned.committee().epoch();
        let mut others = Vec::new();
        for path in &self.next_root {
            others.push((read_root(path)?.committee().clone(), path));
        }
        // Each root is verified against its neighbour, so those nearest to the pinned epoch come first.
        others.sort_by_key(|(committee, _)| committee.epoch().number().abs_diff(pinned_epoch.number()));
        let mut roots = Roots::new(pinned);
        for (committee, path) in others {
            // The same root may be given twice, or be the pinned one.
            if roots.committees().any(|known| known.root() == committee.root()) {
                continue;
            }
            let bytes = read_envelope(path)?;
            let added = if committee.epoch() < pinned_epoch {
                roots.prepend_predecessor(&bytes)
            } else {
                roots.append_successor(&bytes)
            };
            added.map_err(|error| invalid_file_failure(path, error))?;
        }
        Ok(roots)
    }
}

/// Verifies the document in `path` against each epoch's committee until one accepts it.
pub(crate) fn verify_in_any_epoch<T, E: fmt::Display>(
    roots: &Roots,
    path: &Path,
    verify: impl Fn(&Committee) -> Result<T, E>,
) -> Result<T, Failure> {
    let newest_error = match verify(roots.newest_root().committee()) {
        Ok(verified) => return Ok(verified),
        Err(error) => error,
    };
    // If no epoch accepts the document, the newest epoch's error is reported.
    let verified = roots.earlier_roots().iter().find_map(|root| verify(root.committee()).ok());
    verified.ok_or_else(|| invalid_file_failure(path, newest_error).with_hint(missing_roots_hint(roots)))
}

/// Returns the hint to print if a document does not verify against any of these roots.
pub(crate) fn missing_roots_hint(roots: &Roots) -> String {
    let oldest = roots.oldest_root().committee().epoch();
    let newest = roots.newest_root().committee().epoch();
    let given =
        if oldest == newest { format!("epoch {newest}") } else { format!("epochs {oldest} to {newest}") };
    format!(
        "if the document is not from {given}, pass each root up to the document's epoch with \
             --next-root; replicas serve them at /v1/roots/EPOCH"
    )
}

pub(crate) fn expiry_warning(root: &Root) -> Option<String> {
    (root.not_after <= wall_clock())
        .then(|| format!("the root expired at {}, and agents refuse it", Utc(root.not_after)))
}

/// Returns the reason why the root `next` must not succeed the root `before`, if any. Either the replicas
/// would refuse it, or clients could not find it. Runs only the checks that need no network access, so `None`
/// does not prove that the root is valid.
pub(crate) fn predict_rejection_reason(before: &VerifiedRoot, next: &Root) -> Option<String> {
    // A root that is invalid in itself gives `None` here, because building or signing it reports that error.
    let (committee, _operators) = next.check_as_successor(before.as_predecessor()).ok()?;
    if let Err(refusal) = check_succession(before.committee(), &committee, next, Some(wall_clock())) {
        return Some(format!("the replicas would refuse this root: {refusal}"));
    }
    // Clients learn of a root from replicas that keep their API address. That cannot be required after a lost
    // quorum, with a single replica, or if the next root has no API addresses.
    let is_allowed_to_strand_clients = next.recovery.is_some()
        || before.root().replicas.len() == 1
        || next.replicas.iter().all(|replica| replica.api.is_none());
    if is_allowed_to_strand_clients {
        return None; // `quorate cluster propose` only warns in these cases.
    }
    let why = stranded_clients_warning(before, next)?;
    Some(format!("{why}; make the change in several epochs"))
}

/// Returns a warning if agents, relays and operators could not fetch the root `next`, because too few
/// replicas keep the API address that they have in `before`. There is no warning if `before` has no API
/// addresses, because clients then do not find the replicas through the root.
pub(crate) fn stranded_clients_warning(before: &VerifiedRoot, next: &Root) -> Option<String> {
    let with_api: Vec<_> = before.root().replicas.iter().filter(|replica| replica.api.is_some()).collect();
    let keeps_key_and_address =
        |old: &RootReplica| next.replicas.iter().any(|new| new.keyid == old.keyid && new.api == old.api);
    let stay = with_api.iter().filter(|old| keeps_key_and_address(old)).count();
    // A client needs the new root from f + 1 replicas, so that one of them is honest.
    let needed = before.committee().size().weak_quorum();
    (!with_api.is_empty() && stay < needed).then(|| {
        format!("agents, relays and operators would not find this root: {needed} replicas must keep their key and API address, but the draft keeps only {stay}")
    })
}

fn invalid_file_failure(path: &Path, error: impl fmt::Display) -> Failure {
    Failure::refusal_error(anyhow::anyhow!("{}: {error}", path.display()))
}
