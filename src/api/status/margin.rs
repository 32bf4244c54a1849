//! The fault margin: how many more faults the committee can tolerate, from this replica's current view.
//!
//! It is computed locally from this replica's links and from the agreed conduct. Invariant: a replica counts
//! once, however many problems it has.

use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use quorate_documents::root::Operators;
use quorate_knowledge::conduct::{ConductOverview, ReplicaSummary, comma_separated};
use quorate_types::{CommitteeSize, Millis, ReplicaIndex, SourceId};

/// The number of additional faults that the committee can tolerate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Margin {
    /// How many more replicas may fail before the quorum is lost. Negative if it is already lost.
    pub failures: i64,
    /// How many more replicas may be Byzantine before the safety guarantees no longer hold. Negative if more
    /// than f are suspected.
    pub liars: i64,
    /// The replicas whose votes are missing.
    pub missing: BTreeSet<ReplicaIndex>,
    /// The replicas that are single points of failure: the committee stops if any one of them fails.
    pub critical_replicas: BTreeSet<ReplicaIndex>,
    /// The owners that are single points of failure: the committee stops if all replicas of any one of them
    /// fail.
    pub critical_owners: BTreeSet<String>,
    /// The replicas that receive no telemetry from some sources that the other replicas receive, each with
    /// those sources. Such replicas lower the number of further failures that can be tolerated.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub without_telemetry: BTreeMap<String, BTreeSet<SourceId>>,
    /// The replicas that report series that the other replicas lack, each with the sources of those series.
    /// Either the source posts only to that replica, or the replica is Byzantine.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub with_extra_telemetry: BTreeMap<String, BTreeSet<SourceId>>,
    /// The sources whose telemetry reaches too few working replicas, so that no policy can use it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unseen_sources: BTreeSet<SourceId>,
}

impl Margin {
    /// Computes how many more replicas may stop (`failures`) or turn Byzantine (`liars`), and which replicas
    /// and owners the quorum depends on. A negative number means that the limit is already exceeded.
    /// `missing` lists the replicas that are disconnected or not signing.
    #[must_use]
    pub fn compute(
        size: CommitteeSize,
        mut missing: BTreeSet<ReplicaIndex>,
        conduct: Option<&ConductOverview>,
        operators: &Operators,
    ) -> Self {
        let replicas = conduct.map_or(&[][..], |conduct| &conduct.replicas);
        let gives_no_votes = |summary: &&ReplicaSummary| {
            summary.patterns.iter().any(|noted| noted.pattern.contributes_no_votes())
        };
        missing.extend(replicas.iter().filter(gives_no_votes).map(|summary| summary.replica));
        // A passive fault, such as being down, is no sign of a Byzantine replica.
        let may_lie = |summary: &&ReplicaSummary| {
            summary.quarantine_left_ms > Millis::ZERO
                || summary.patterns.iter().any(|noted| !noted.pattern.is_passive())
        };
        let working: BTreeSet<_> = size.indices().filter(|replica| !missing.contains(replica)).collect();
        // This is the number of working replicas beyond a quorum, or `None` if the quorum is lost.
        let spare = working.len().checked_sub(size.quorum());
        // An owner is critical if it runs more working replicas than the quorum can spare.
        let critical_owners = match spare {
            Some(spare) => owners_with_more_than(spare, &working, operators).map(str::to_owned).collect(),
            None => BTreeSet::new(),
        };
        let difference =
            |have: usize, need: usize| have.checked_signed_diff(need).map_or(0, |signed| signed as i64);
        Self {
            failures: difference(working.len(), size.quorum()),
            liars: difference(size.max_faults(), replicas.iter().filter(may_lie).count()),
            missing,
            critical_replicas: if spare == Some(0) { working } else { BTreeSet::new() },
            critical_owners,
            ..Self::default()
        }
    }

    /// Lowers the number of tolerable failures to account for replicas that lack a source's telemetry. A
    /// series' value is only usable if 2f + 1 replicas report it.
    ///
    /// `lacking` has the sources that each replica does not receive. `extra` has those that only it reports,
    /// and is stored for display.
    #[must_use]
    pub fn with_telemetry(
        mut self,
        size: CommitteeSize,
        lacking: &BTreeMap<ReplicaIndex, BTreeSet<SourceId>>,
        extra: &BTreeMap<ReplicaIndex, BTreeSet<SourceId>>,
    ) -> Self {
        for source in lacking.values().flatten() {
            let lacks =
                |replica: &ReplicaIndex| lacking.get(replica).is_some_and(|sources| sources.contains(source));
            let receivers: Vec<_> =
                size.indices().filter(|replica| !self.missing.contains(replica) && !lacks(replica)).collect();
            let spare = receivers.len().checked_sub(size.honest_majority_size());
            // Too few receivers lower the margin only to 0, because a negative one means a lost quorum.
            let tolerable_failures = spare.and_then(|spare| i64::try_from(spare).ok()).unwrap_or(0);
            self.failures = self.failures.min(tolerable_failures);
            match spare {
                // The failure of any receiver would make the source unusable.
                Some(0) => self.critical_replicas.extend(receivers),
                Some(_) => {}
                // Too few replicas receive the source already.
                None => {
                    self.unseen_sources.insert(source.clone());
                }
            }
        }
        let by_name = |replicas: &BTreeMap<ReplicaIndex, BTreeSet<SourceId>>| {
            replicas.iter().map(|(replica, sources)| (replica.to_string(), sources.clone())).collect()
        };
        Self { without_telemetry: by_name(lacking), with_extra_telemetry: by_name(extra), ..self }
    }
}

impl fmt::Display for Margin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `failures` and `liars` are how many more replicas may stop or turn Byzantine. A negative number
        // means that the limit is already exceeded.
        let Self { failures, liars, missing, critical_replicas, critical_owners, .. } = self;
        match failures {
            ..0 => f.write_str("the quorum is lost")?,
            0 if !self.unseen_sources.is_empty() => {
                write!(
                    f,
                    "too few replicas receive telemetry from {}, so policies cannot use that telemetry",
                    comma_separated(&self.unseen_sources)
                )?;
            }
            0 if !self.without_telemetry.is_empty() => {
                write!(
                    f,
                    "the failure of any one of {} stops the cluster or leaves it without telemetry",
                    comma_separated(critical_replicas)
                )?;
            }
            0 => write!(
                f,
                "the failure of any one of {} stops the cluster",
                comma_separated(critical_replicas)
            )?,
            1.. => write!(f, "{failures} more of the replicas can fail without stopping the cluster")?,
        }
        match liars {
            ..0 => f.write_str("; more replicas are suspected of lying than the cluster can tolerate")?,
            0.. => write!(f, "; {liars} more Byzantine replica(s) can be tolerated")?,
        }
        if !missing.is_empty() {
            write!(f, "; no votes from {}", comma_separated(missing))?;
        }
        for (replica, sources) in &self.without_telemetry {
            write!(
                f,
                "; {replica} receives no telemetry from {}: add this replica to the relay's --to",
                comma_separated(sources)
            )?;
        }
        for (replica, sources) in &self.with_extra_telemetry {
            write!(
                f,
                "; {replica} reports series of {} that the other replicas lack: either a client posts \
                     only to this replica, or the replica is lying",
                comma_separated(sources)
            )?;
        }
        // Without a spare replica, every owner is critical, so the list would add nothing.
        if *failures > 0 && !critical_owners.is_empty() {
            write!(
                f,
                "; the cluster stops if one of these owners fails: {}",
                comma_separated(critical_owners)
            )?;
        }
        Ok(())
    }
}

/// Returns the owners that each run more than `count` of these replicas.
fn owners_with_more_than<'a>(
    count: usize,
    replicas: &BTreeSet<ReplicaIndex>,
    operators: &'a Operators,
) -> impl Iterator<Item = &'a str> {
    let mut by_owner: BTreeMap<&str, usize> = BTreeMap::new();
    for owner in replicas.iter().filter_map(|replica| operators.owner_of(*replica)) {
        *by_owner.entry(owner).or_default() += 1;
    }
    by_owner.retain(|_, owned| *owned > count);
    by_owner.into_keys()
}

#[cfg(test)]
mod telemetry_tests {
    use std::collections::BTreeMap;

    use super::{CommitteeSize, Margin, SourceId};

    #[test]
    fn a_replica_without_telemetry_lowers_the_number_of_tolerable_failures() {
        let size = CommitteeSize::new(4).expect("a possible size");
        let replicas: Vec<_> = size.indices().collect();
        let lacking = [(replicas[3], [SourceId::new("airflow").expect("a valid name")].into())].into();
        let margin =
            Margin { failures: 1, ..Margin::default() }.with_telemetry(size, &lacking, &BTreeMap::new());
        assert_eq!((margin.failures, margin.unseen_sources.len()), (0, 0));
        assert!(margin.to_string().contains("r3 receives no telemetry from airflow"), "{margin}");
        let one_down = Margin { missing: [replicas[0]].into(), ..Margin::default() };
        let margin = one_down.with_telemetry(size, &lacking, &BTreeMap::new());
        assert!(
            margin.to_string().starts_with("too few replicas receive telemetry from airflow"),
            "{margin}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::Margin;
    use quorate_documents::root::Operators;
    use quorate_types::{CommitteeSize, ReplicaIndex};

    #[test]
    fn the_fault_margin_lists_the_single_points_of_failure() {
        let cases: [(&str, &[u16], &str); 5] = [
            (
                "abcd",
                &[],
                "1 more of the replicas can fail without stopping the cluster; 1 more Byzantine replica(s) \
                 can be tolerated",
            ),
            (
                "aabc",
                &[],
                "1 more of the replicas can fail without stopping the cluster; 1 more Byzantine \
                     replica(s) can be tolerated; the cluster stops if one of these owners fails: a",
            ),
            (
                "abcd",
                &[2],
                "the failure of any one of r0, r1, r3 stops the cluster; 1 more Byzantine replica(s) \
                     can be tolerated; no votes from r2",
            ),
            (
                "abcd",
                &[1, 2],
                "the quorum is lost; 1 more Byzantine replica(s) can be tolerated; no votes from r1, r2",
            ),
            (
                "aabcdef",
                &[6],
                "1 more of the replicas can fail without stopping the cluster; 2 more Byzantine \
                     replica(s) can be tolerated; no votes from r6; the cluster stops if one of these \
                     owners fails: a",
            ),
        ];
        for (owners, missing, expected) in cases {
            let size = CommitteeSize::new(owners.len()).expect("a possible size");
            let operators = Operators::default().with_replica_owners(owners.chars().map(String::from));
            let missing = missing.iter().copied().map(ReplicaIndex::new).collect();
            assert_eq!(Margin::compute(size, missing, None, &operators).to_string(), expected);
        }
    }
}
