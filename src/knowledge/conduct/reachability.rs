//! The reachability matrix between replicas, and the broken links and partitions that it shows.
//!
//! It assigns no blame. Invariant: the links of a replica that has not reported are evaluated only from the
//! reports of its peers.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use quorate_types::ReplicaIndex;

/// The reachability matrix, with one entry per replica in index order. An entry lists the peers from which
/// that replica receives no messages. It is `None` if the replica has not reported recently.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(into = "Vec<ReachabilityRow>", from = "Vec<ReachabilityRow>")]
#[cfg_attr(feature = "schema", schemars(rename = "Reach"))]
pub struct Reachability(pub Vec<Option<BTreeSet<ReplicaIndex>>>);

/// The JSON form of one replica's row in the reachability matrix. A missing row is written as `"unknown"`,
/// because signed documents cannot contain null.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "UnheardPeers"))]
#[serde(rename_all = "snake_case")]
enum ReachabilityRow {
    Unknown,
    #[serde(untagged)]
    Unheard(BTreeSet<ReplicaIndex>),
}

impl From<Reachability> for Vec<ReachabilityRow> {
    fn from(reach: Reachability) -> Self {
        reach
            .0
            .into_iter()
            .map(|row| row.map_or(ReachabilityRow::Unknown, ReachabilityRow::Unheard))
            .collect()
    }
}

impl From<Vec<ReachabilityRow>> for Reachability {
    fn from(rows: Vec<ReachabilityRow>) -> Self {
        let unheard = |row| match row {
            ReachabilityRow::Unknown => None,
            ReachabilityRow::Unheard(peers) => Some(peers),
        };
        Self(rows.into_iter().map(unheard).collect())
    }
}

impl Reachability {
    /// Returns the indexes of all replicas, in order.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaIndex> + Clone + use<> {
        (0..=u16::MAX).map(ReplicaIndex::new).take(self.0.len())
    }

    /// Returns whether `observer` receives messages from `peer`, or `None` if `observer` has not reported
    /// recently.
    #[must_use]
    pub fn receives_from(&self, observer: ReplicaIndex, peer: ReplicaIndex) -> Option<bool> {
        self.0.get(observer.as_usize())?.as_ref().map(|unheard| !unheard.contains(&peer))
    }

    /// Returns whether the link works in every direction that was reported, or `None` if neither replica has
    /// reported.
    fn are_linked(&self, one: ReplicaIndex, other: ReplicaIndex) -> Option<bool> {
        match (self.receives_from(one, other), self.receives_from(other, one)) {
            (Some(there), Some(back)) => Some(there && back),
            (there, back) => there.or(back),
        }
    }

    /// Returns the connected components, largest first. More than one component means that the network is
    /// partitioned.
    #[must_use]
    pub fn connected_components(&self) -> Vec<BTreeSet<ReplicaIndex>> {
        let mut groups: Vec<BTreeSet<ReplicaIndex>> = Vec::new();
        for replica in self.replicas() {
            let is_linked_to_replica = |group: &mut BTreeSet<_>| {
                group.iter().any(|peer| self.are_linked(replica, *peer) == Some(true))
            };
            // Merge the replica and every group that it has a link to into one group.
            let mut joined: BTreeSet<_> = groups.extract_if(.., is_linked_to_replica).flatten().collect();
            joined.insert(replica);
            groups.push(joined);
        }
        groups.sort_by_key(|group| (std::cmp::Reverse(group.len()), group.first().copied()));
        groups
    }

    /// Returns the pairs of replicas within a connected component whose direct link is broken in one or both
    /// directions.
    #[must_use]
    pub fn bad_links(&self) -> Vec<(ReplicaIndex, ReplicaIndex)> {
        let mut pairs = Vec::new();
        for group in self.connected_components() {
            let unordered_pairs =
                group.iter().flat_map(|one| group.range(one..).skip(1).map(|other| (*one, *other)));
            pairs.extend(unordered_pairs.filter(|(one, other)| self.are_linked(*one, *other) == Some(false)));
        }
        pairs
    }

    /// Describes the network problems between replicas: one line if the network is partitioned, and one for
    /// each broken link. The list is empty until a replica has reported.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let groups = self.connected_components();
        // Without any report, each replica is a group of its own, which is no sign of a partition.
        if groups.len() > 1 && self.0.iter().any(Option::is_some) {
            let sides = groups.iter().map(super::comma_separated).collect::<Vec<_>>().join(" | ");
            problems.push(format!("partition: {sides}"));
        }
        for (one, other) in self.bad_links() {
            problems.push(format!("bad link between {one} and {other}"));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::Reachability;
    use quorate_types::ReplicaIndex;

    #[test]
    fn bad_links_and_partitions_are_reported() {
        type UnreachablePeersByReplica = [Option<&'static [u16]>; 4];
        let cases: [(UnreachablePeersByReplica, &[&str]); 6] = [
            ([Some(&[]); 4], &[]),
            ([None; 4], &[]),
            ([Some(&[2]), Some(&[]), Some(&[]), Some(&[])], &["bad link between r0 and r2"]),
            ([Some(&[3]), Some(&[3]), Some(&[3]), None], &["partition: r0, r1, r2 | r3"]),
            ([Some(&[1, 3]), Some(&[0, 2]), Some(&[1, 3]), Some(&[0, 2])], &["partition: r0, r2 | r1, r3"]),
            ([Some(&[]), Some(&[]), Some(&[]), None], &[]),
        ];
        for (rows, expected) in cases {
            let row = |unheard: &[u16]| unheard.iter().copied().map(ReplicaIndex::new).collect();
            assert_eq!(
                Reachability(rows.map(|unheard| unheard.map(row)).to_vec()).problems(),
                expected,
                "{rows:?}"
            );
        }
    }
}
