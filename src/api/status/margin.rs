//! The margin: how many more faults the committee bears, as this replica sees it now.
//!
//! It is this replica's word, from its own links and from agreed conduct. Invariant: a replica counts once, whatever is wrong with it.

use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use quorate_documents::root::Operators;
use quorate_knowledge::conduct::{Overview, ReplicaSummary, listed};
use quorate_types::{CommitteeSize, Millis, ReplicaIndex};

/// How much more may go wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Margin {
    /// How many more replicas may stop before the quorum is lost; negative when it is.
    pub failures: i64,
    /// How many more may lie before the guarantees end; negative when more than f are suspected of it.
    pub liars: i64,
    /// The replicas whose votes are missing.
    pub missing: BTreeSet<ReplicaIndex>,
    /// The replicas of which each alone would stop the committee if it failed.
    pub critical_replicas: BTreeSet<ReplicaIndex>,
    /// The owners of which each alone would stop it if all of its replicas failed.
    pub critical_owners: BTreeSet<String>,
}

impl Margin {
    /// The margin while these replicas are not linked, or sign nothing.
    #[must_use]
    pub fn of(
        size: CommitteeSize,
        mut missing: BTreeSet<ReplicaIndex>,
        conduct: Option<&Overview>,
        operators: &Operators,
    ) -> Self {
        let replicas = conduct.map_or(&[][..], |conduct| &conduct.replicas);
        let gives_no_votes =
            |it: &&ReplicaSummary| it.patterns.iter().any(|noted| noted.pattern.is_without_votes());
        missing.extend(replicas.iter().filter(gives_no_votes).map(|it| it.replica));
        let may_lie = |it: &&ReplicaSummary| {
            it.quarantine_left_ms > Millis::ZERO
                || it.patterns.iter().any(|noted| !noted.pattern.is_passive())
        };
        let working: BTreeSet<_> = size.places().filter(|replica| !missing.contains(replica)).collect();
        let spare = working.len().checked_sub(size.quorum());
        let mut by_owner: BTreeMap<&str, usize> = BTreeMap::new();
        for owner in working.iter().filter_map(|replica| operators.owner_of(*replica)) {
            *by_owner.entry(owner).or_default() += 1;
        }
        by_owner.retain(|_, runs| spare.is_some_and(|spare| *runs > spare));
        let difference = |have: usize, need: usize| have.checked_signed_diff(need).map_or(0, |it| it as i64);
        Self {
            failures: difference(working.len(), size.quorum()),
            liars: difference(size.faults(), replicas.iter().filter(may_lie).count()),
            missing,
            critical_replicas: if spare == Some(0) { working } else { BTreeSet::new() },
            critical_owners: by_owner.into_keys().map(str::to_owned).collect(),
        }
    }
}

impl fmt::Display for Margin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { failures, liars, missing, critical_replicas, critical_owners } = self;
        match failures {
            ..0 => f.write_str("the quorum is lost")?,
            0 => write!(f, "the failure of any one of {} stops the cluster", listed(critical_replicas))?,
            1.. => write!(f, "{failures} more may fail")?,
        }
        match liars {
            ..0 => f.write_str("; more are suspected of lying than it bears")?,
            0.. => write!(f, "; {liars} more may lie")?,
        }
        if !missing.is_empty() {
            write!(f, "; no votes from {}", listed(missing))?;
        }
        if *failures > 0 && !critical_owners.is_empty() {
            write!(f, "; it stops if one of these owners fails: {}", listed(critical_owners))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Margin;
    use quorate_documents::root::Operators;
    use quorate_types::{CommitteeSize, ReplicaIndex};

    #[test]
    fn the_margin_names_the_single_failures_that_would_stop_the_cluster() {
        let cases: [(&str, &[u16], &str); 5] = [
            ("abcd", &[], "1 more may fail; 1 more may lie"),
            ("aabc", &[], "1 more may fail; 1 more may lie; it stops if one of these owners fails: a"),
            (
                "abcd",
                &[2],
                "the failure of any one of r0, r1, r3 stops the cluster; 1 more may lie; no votes from r2",
            ),
            ("abcd", &[1, 2], "the quorum is lost; 1 more may lie; no votes from r1, r2"),
            (
                "aabcdef",
                &[6],
                "1 more may fail; 2 more may lie; no votes from r6; it stops if one of these owners fails: a",
            ),
        ];
        for (owners, missing, expected) in cases {
            let size = CommitteeSize::new(owners.len()).expect("a possible size");
            let operators = Operators::default().with_replicas_of(owners.chars().map(String::from));
            let missing = missing.iter().copied().map(ReplicaIndex::new).collect();
            assert_eq!(Margin::of(size, missing, None, &operators).to_string(), expected);
        }
    }
}
