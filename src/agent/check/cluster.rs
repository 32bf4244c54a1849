//! Checks each replica, and derives the cluster's targets from verified heads and their rosters.

use std::collections::BTreeMap;

use super::{CheckKind, CheckResult};
use crate::{
    fault::{ResponseFault, ResponseFaultKind},
    fleet::FleetSettings,
    pull::{AgentReplicaClient, FetchedRoster},
};
use quorate_documents::{certified::Certified, head::Head, root::Roots, roster::RosterEntry};
use quorate_execute::agent::{HeadRefusal, newest_head, verify_head};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Envelope, Shard, TargetId};

/// The number of attempts to fetch heads and matching rosters. A roster changes shortly before its head does.
const MAX_ATTEMPTS: usize = 3;
const RETRY_BACKOFF: std::time::Duration = std::time::Duration::from_secs(1);

/// The targets that the newest heads list, each with its shard and roster entry.
pub(super) type ListedTargets = BTreeMap<TargetId, (Shard, RosterEntry)>;

/// Returns the cluster's targets, or `None` if they cannot be verified. They come from each shard's head and
/// its roster, which lists the targets' owners and agent keys. Extends `roots` to the current epoch, and adds
/// the outcome of each check to `results`.
pub(super) async fn fetch_targets(
    settings: &FleetSettings,
    roots: &mut Roots,
    results: &mut Vec<CheckResult>,
) -> Option<ListedTargets> {
    let earlier_results = results.len();
    let mut attempts = 1;
    loop {
        // Only the results of the last attempt are reported.
        results.truncate(earlier_results);
        let heads = fetch_heads(&settings.replicas, roots, results).await?;
        results.extend(check_head_times(settings, roots, &heads));
        match fetch_rosters(&settings.replicas, &heads).await {
            Ok(listed) => return Some(listed),
            Err(failure) if attempts == MAX_ATTEMPTS => {
                results.push(failure);
                return None;
            }
            // A roster changes shortly before its head does, so they may match at the next attempt.
            Err(_) => attempts += 1,
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// Asks each replica for its heads, and adds a result for each. Returns the newest head of each shard. Adds a
/// failure and returns `None` if fewer than f + 1 replicas sent valid heads, or two heads contradict each
/// other.
async fn fetch_heads(
    replicas: &AgentReplicaClient,
    roots: &mut Roots,
    results: &mut Vec<CheckResult>,
) -> Option<Vec<Certified<Head>>> {
    // Catch up to the current epoch, whose committee signs the heads.
    while append_next_root(replicas, roots).await {}
    let mut by_shard = BTreeMap::<Shard, Vec<_>>::new();
    let mut valid_replicas = 0;
    for (address, response) in replicas.probe_heads().await {
        match response.and_then(|envelopes| verify_heads(roots, &envelopes)) {
            Ok(heads) => {
                valid_replicas += 1;
                results.push(CheckResult::passed(
                    CheckKind::Replica,
                    address,
                    "reachable, with verified heads",
                ));
                for head in heads {
                    by_shard.entry(head.document().shard).or_default().push(head);
                }
            }
            Err(fault) => {
                results.push(CheckResult::failed(
                    CheckKind::Replica,
                    address,
                    &fault.why,
                    next_step(fault.kind),
                ));
            }
        }
    }

    let needed = replicas.required_responses();
    let failed = |detail: &str, next| CheckResult::failed(CheckKind::Heads, "cluster", detail, next);
    if valid_replicas < needed {
        let detail = format!(
            "the agent needs valid heads from {needed} replicas but has them from {valid_replicas}, so no target was checked"
        );
        results.push(failed(&detail, "fix the problems with the replicas, then run the check again"));
        return None;
    }
    let Ok(newest) = by_shard.into_values().map(newest_head).collect::<Result<Vec<_>, _>>() else {
        let next = "notify the cluster's owners: more replicas are faulty than the committee tolerates";
        results.push(failed("a quorum has signed two different heads with the same number", next));
        return None;
    };
    Some(newest.into_iter().flatten().collect())
}

/// Follows the chain of roots by one epoch, in memory only. Returns whether there was a next root.
async fn append_next_root(replicas: &AgentReplicaClient, roots: &mut Roots) -> bool {
    let newest = roots.newest_root();
    replicas.follow_root(newest);
    let Some(next) = replicas.fetch_next_root(newest).await else { return false };
    roots.push(next);
    true
}

fn verify_heads(roots: &Roots, envelopes: &[Envelope]) -> Result<Vec<Certified<Head>>, ResponseFault> {
    if envelopes.is_empty() {
        return Err(ResponseFault::new(ResponseFaultKind::OldHead, "the replica has no head yet"));
    }
    let verify = |envelope: &Envelope| {
        verify_head(roots, &envelope.to_json()).map_err(|refusal| {
            let is_other_epoch = matches!(refusal, HeadRefusal::OtherEpoch { .. });
            let kind =
                if is_other_epoch { ResponseFaultKind::OtherEpoch } else { ResponseFaultKind::Uncertified };
            ResponseFault::new(kind, refusal)
        })
    };
    envelopes.iter().map(verify).collect()
}

const fn next_step(kind: ResponseFaultKind) -> &'static str {
    match kind {
        ResponseFaultKind::Unreachable | ResponseFaultKind::Slow => {
            "check that the replica is running, and check its URL, the network and the CA file (--ca or `ca_file`)"
        }
        ResponseFaultKind::Status | ResponseFaultKind::TooLarge | ResponseFaultKind::Malformed => {
            "check that the URL is that of a replica's API, and that the token (--token-file or `token_file`) has the `agent` scope"
        }
        ResponseFaultKind::Uncertified | ResponseFaultKind::Foreign | ResponseFaultKind::Contradiction => {
            "check that the root (--root or `root_file`) and the URL belong to the same cluster"
        }
        ResponseFaultKind::OldHead | ResponseFaultKind::OtherEpoch | ResponseFaultKind::NoPlan => {
            "run `quorate status` to see whether the replica is ready and in the current epoch"
        }
    }
}

/// Returns a failure if the agent would refuse to act on these heads: the newest is too old or in the future,
/// or the root has expired.
fn check_head_times(
    settings: &FleetSettings,
    roots: &Roots,
    heads: &[Certified<Head>],
) -> Option<CheckResult> {
    let head = heads.iter().map(Certified::document).max_by_key(|head| head.time)?;
    let now = wall_clock();
    let tolerance = settings.clock_tolerance;
    // A healthy cluster can take up to `stale_after` to issue its next head.
    let max_age = tolerance.plus(head.stale_after.unwrap_or(settings.stale_after));
    let clock_advice =
        "synchronize this machine's clock, and run `quorate status` to see whether the cluster has a quorum";
    let (detail, next) = if now.since(head.time) > max_age {
        (format!("the newest head is {} s old", now.since(head.time).as_millis() / 1000), clock_advice)
    } else if head.time.since(now) > tolerance {
        (
            format!("the newest head is {} s in the future", head.time.since(now).as_millis() / 1000),
            clock_advice,
        )
    } else if now > roots.newest_root().root().not_after {
        (
            "the root has expired".to_owned(),
            "ask the owners to sign the next root; see `quorate cluster propose --help`",
        )
    } else {
        return None;
    };
    Some(CheckResult::failed(CheckKind::Heads, "cluster", detail, next))
}

/// Returns the targets that the heads list, each with its shard and its entry in that shard's roster.
async fn fetch_rosters(
    replicas: &AgentReplicaClient,
    heads: &[Certified<Head>],
) -> Result<ListedTargets, CheckResult> {
    let mut listed = ListedTargets::new();
    for head in heads.iter().map(Certified::document) {
        let failed = |next| {
            let detail = "the replicas did not confirm the owners and agent keys of its targets, so no target was checked";
            CheckResult::failed(CheckKind::Heads, format_args!("shard {}", head.shard), detail, next)
        };
        let retry = "run the check again when `quorate status` shows that the replicas are ready";
        let mut roster = match replicas.fetch_roster(head.shard, head.roster).await {
            FetchedRoster::Confirmed(roster) => roster,
            FetchedRoster::Unsupported => return Err(failed("upgrade the replicas")),
            FetchedRoster::Unconfirmed => return Err(failed(retry)),
        };
        for head_entry in &head.targets {
            let entry = roster.targets.remove(&head_entry.target).ok_or_else(|| failed(retry))?;
            listed.insert(head_entry.target.clone(), (head.shard, entry));
        }
    }
    Ok(listed)
}
