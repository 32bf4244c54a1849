//! Combines the replicas' unsigned status responses into what enough of them confirm.
//!
//! Invariant: f replicas cannot add anything if f + 1 answer, and cannot hide or change anything if 2f + 1 answer.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::status::{BlockedPolicyStatus, StatusSnapshot, TargetStatus};
use quorate_client::{health::median_status, most_frequent, status::ReplicaStatusResult};
use quorate_types::{Digest, Epoch, TargetId, UnixMillis};

/// The values that together identify a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConfigurationKey {
    epoch: Epoch,
    /// The digest of the policies in force.
    pub(crate) policies: Digest,
    /// The time of the last policy change.
    pub(crate) since_ms: Option<UnixMillis>,
    /// The digest of the targets' names.
    target_names: Digest,
}

impl ConfigurationKey {
    fn from_status(status: &StatusSnapshot) -> Self {
        Self {
            epoch: status.epoch,
            policies: status.policies.in_force,
            since_ms: status.policies.since_ms,
            target_names: Digest::of_value(&Vec::from_iter(status.targets.iter().map(|row| &row.target))),
        }
    }
}

/// The cluster status, combined from the responses of several replicas.
pub(crate) struct Agreement {
    /// A status whose targets, findings, blocked policies, policy signatures, conduct and evidence are the most
    /// widely shared ones. Its other fields are the claims of the replica with the median progress.
    pub(crate) status: StatusSnapshot,
    /// For each target, its index in `status.targets` and the number of replicas that share that row.
    rows: BTreeMap<TargetId, (usize, usize)>,
    pub(crate) answered: usize,
    /// The number of replicas that share `status.policies`, `status.conduct` and `status.margin`.
    pub(crate) policies_shared_by: usize,
    pub(crate) conduct_shared_by: usize,
    pub(crate) margin_shared_by: usize,
    pub(crate) configuration: Option<ConfigurationKey>,
}

impl Agreement {
    /// Combines the replicas' statuses. A target, finding, blocked policy or proof is kept if `needed`
    /// replicas (f + 1) report it, in its most frequent version. If fewer answered, all of those must report
    /// it. Returns `None` if no replica answered.
    pub(crate) fn new(results: &[ReplicaStatusResult], needed: usize) -> Option<Self> {
        let statuses = Vec::from_iter(results.iter().filter_map(|line| line.response.as_ref().ok()));
        // If fewer than `needed` answered, keep what all of those report. The pages label it as a claim.
        let min_replicas = needed.min(statuses.len());
        let (_url, median) = median_status(results)?;
        // Fields that are not combined below come from the replica with the median progress.
        let mut status = median.summary();

        // For each target: its index in `status.targets`, and the number of replicas with that version of it.
        let mut rows = BTreeMap::new();
        for versions in group(&statuses, |status| &status.targets, |row| &row.target) {
            if versions.len() < min_replicas {
                continue;
            }
            let (row, count) = most_frequent(&versions, |row| shared_part(row))?;
            rows.insert(row.target.clone(), (status.targets.len(), count));
            status.targets.push(TargetStatus::clone(row));
        }

        status.findings = confirmed(
            &statuses,
            min_replicas,
            |status| &status.findings,
            |finding| (&finding.policy, &finding.symptom),
        );
        status.hindered.extend(confirmed_blocked_policies(&statuses, min_replicas)?);
        status.evidence = confirmed(
            &statuses,
            min_replicas,
            |status| &status.evidence,
            |proof| (proof.digest, &proof.replica, &proof.about, proof.kind),
        );

        // Each of these fields is taken whole, from a replica that has its most frequent value.
        let (with_policies, policies_shared_by) = most_frequent(&statuses, |status| &status.policies)?;
        status.policies = with_policies.policies.clone();
        let (with_proposals, _shared_by) = most_frequent(&statuses, |status| status.waiting_proposals)?;
        status.waiting_proposals = with_proposals.waiting_proposals;
        let (with_conduct, conduct_shared_by) = most_frequent(&statuses, |status| &status.conduct)?;
        let (with_margin, margin_shared_by) = most_frequent(&statuses, |status| &status.margin)?;
        status.conduct = with_conduct.conduct.clone();
        status.margin = with_margin.margin.clone();

        status.agreed_time_ms = latest_time_reached_by(min_replicas, &statuses);

        // Unlike the fields above, the configuration always needs f + 1 replicas.
        let configuration = confirmed_configuration(&statuses, needed);
        Some(Self {
            status,
            rows,
            answered: statuses.len(),
            policies_shared_by,
            conduct_shared_by,
            margin_shared_by,
            configuration,
        })
    }

    /// Returns a target's row, and the number of replicas that share it.
    pub(crate) fn target(&self, target: &TargetId) -> Option<(&TargetStatus, usize)> {
        self.rows.get(target).map(|(index, count)| (&self.status.targets[*index], *count))
    }
}

/// Returns the latest agreed time that at least `min_replicas` of the replicas have reached.
fn latest_time_reached_by(min_replicas: usize, statuses: &[&StatusSnapshot]) -> UnixMillis {
    let mut times = Vec::from_iter(statuses.iter().map(|status| status.agreed_time_ms));
    times.sort_unstable();
    times[times.len() - min_replicas]
}

/// Returns the configuration that `needed` replicas (f + 1) report. It decides what is fetched and shown, so
/// fewer are never enough, even if only few have answered.
fn confirmed_configuration(statuses: &[&StatusSnapshot], needed: usize) -> Option<ConfigurationKey> {
    let (status, count) = most_frequent(statuses, |status| ConfigurationKey::from_status(status))?;
    (count >= needed).then(|| ConfigurationKey::from_status(status))
}

/// Returns the parts of a row that the console shows. Times that each replica measures itself count only as present
/// or absent.
fn shared_part(row: &TargetStatus) -> impl PartialEq + '_ {
    (
        (row.seq, row.plan, row.mode, &row.owner, &row.stopped_by, &row.awaits, row.state, &row.records),
        (row.contested, row.backoff_until_ms, row.unreadable_since_ms, row.contradicted_since_ms),
        (row.agent_silent_since_ms.is_some(), row.unapplied_since_ms.is_some()),
    )
}

/// Returns the policies that at least `min_replicas` replicas report as blocked for the same reason. The
/// explanation (`detail`) is kept only if as many replicas give the same one. The result is never `None`,
/// because no group is empty.
fn confirmed_blocked_policies(
    statuses: &[&StatusSnapshot],
    min_replicas: usize,
) -> Option<Vec<BlockedPolicyStatus>> {
    let mut confirmed = Vec::new();
    for versions in group(statuses, |status| &status.hindered, |blocked| (&blocked.policy, &blocked.by)) {
        if versions.len() < min_replicas {
            continue;
        }
        let (policy, count) = most_frequent(&versions, |version| *version)?;
        let detail =
            if count >= min_replicas { &policy.detail } else { "the replicas give different details" };
        confirmed
            .push(BlockedPolicyStatus { detail: detail.to_owned(), ..BlockedPolicyStatus::clone(policy) });
    }
    Some(confirmed)
}

/// Groups the `items` of all replicas' statuses by `key`. Each group has the replicas' versions of one item,
/// at most one from each replica, so its length is the number of replicas that report the item.
fn group<'a, T: 'a, K: Ord + Clone>(
    statuses: &[&'a StatusSnapshot],
    items: impl Fn(&'a StatusSnapshot) -> &'a Vec<T>,
    key: impl Fn(&'a T) -> K,
) -> impl Iterator<Item = Vec<&'a T>> {
    let mut groups: BTreeMap<K, Vec<&T>> = BTreeMap::new();
    for status in statuses {
        let mut keys_of_replica = BTreeSet::new();
        for item in items(status) {
            let is_first_with_key = keys_of_replica.insert(key(item));
            if is_first_with_key {
                groups.entry(key(item)).or_default().push(item);
            }
        }
    }
    groups.into_values()
}

/// Returns the most frequent version of each item that at least `min_replicas` replicas have.
fn confirmed<'a, T: Clone + PartialEq + 'a, K: Ord + Clone>(
    statuses: &[&'a StatusSnapshot],
    min_replicas: usize,
    items: impl Fn(&'a StatusSnapshot) -> &'a Vec<T>,
    key: impl Fn(&'a T) -> K,
) -> Vec<T> {
    let mut confirmed = Vec::new();
    for versions in group(statuses, items, key) {
        if versions.len() >= min_replicas
            && let Some((item, _)) = most_frequent(&versions, |version| *version)
        {
            confirmed.push(T::clone(item));
        }
    }
    confirmed
}

#[cfg(test)]
mod tests {
    use super::{Agreement, ReplicaStatusResult, StatusSnapshot, TargetId, TargetStatus};
    use quorate_api::{status::BlockedPolicyStatus, testing::snapshot};
    use quorate_documents::head::Mode;

    #[test]
    fn one_replica_in_any_position_changes_nothing_even_by_repeating_itself() {
        let honest = snapshot();
        let mut liar = snapshot();
        let row = honest.targets[0].clone();
        let invented = TargetStatus { target: TargetId::new("invented").unwrap(), ..row.clone() };
        let altered = TargetStatus { mode: Mode::Revoked, ..row.clone() };
        liar.targets = [vec![invented; 5], vec![altered; 5]].concat();
        let policy = "a".to_owned();
        let by = "halted".to_owned();
        let detail = String::new();
        liar.hindered = vec![BlockedPolicyStatus { policy, by, detail }; 5];
        liar.waiting_proposals = 9;
        for position in 0..4 {
            let line = |index| ReplicaStatusResult {
                is_inferred: false,
                can_page: None,
                problems: Vec::new(),
                url: String::new(),
                response: Ok(StatusSnapshot::clone(if index == position { &liar } else { &honest })),
            };
            let agreement = Agreement::new(&[0, 1, 2, 3].map(line), 2).unwrap();
            assert_eq!(agreement.target(&row.target), Some((&row, 3)));
            let StatusSnapshot { targets, hindered, waiting_proposals, .. } = agreement.status;
            assert_eq!((targets.len(), hindered.len(), waiting_proposals), (1, 0, 0));
        }
    }
}
