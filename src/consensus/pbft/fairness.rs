//! Finds a primary that keeps committing, but holds a submitter's commands back (rule PBFT-V6).
//!
//! It signs nothing and sends nothing. Invariant: a submitter that gets a fair share of each block is never reported, however long its
//! commands wait.

use std::collections::BTreeMap;

use crate::mempool::{pending::Backlog, remembered::Ticket};
use quorate_types::{Height, Millis, ReplicaIndex};

#[derive(Clone, Debug, Default)]
pub(super) struct Fairness {
    watches: BTreeMap<ReplicaIndex, Watch>,
}

/// Commands of one submitter that were waiting at an earlier check.
#[derive(Clone, Copy, Debug)]
struct Watch {
    /// The newest of them.
    through: Ticket,
    /// The committed height and the submitter's committed weight at that check.
    height: Height,
    served: u64,
    /// When this replica first sent them to the primary. Their submitter may have kept them from it.
    forwarded: Option<Millis>,
}

impl Fairness {
    /// Returns the submitters whose watched commands still wait, and that got less than `share` of weight for each block since.
    pub(super) fn find_underserved(
        &mut self,
        me: ReplicaIndex,
        backlogs: impl Iterator<Item = Backlog>,
        height: Height,
        share: u64,
    ) -> Vec<ReplicaIndex> {
        let (before, mut underserved, mut is_overloaded) =
            (std::mem::take(&mut self.watches), Vec::new(), false);
        for Backlog { submitter, oldest, newest, served } in backlogs {
            let is_fair = |watch: &Watch| {
                let blocks = height.number().saturating_sub(watch.height.number());
                served - watch.served >= blocks.max(1).saturating_mul(share)
            };
            let waiting = before.get(&submitter).filter(|watch| oldest <= watch.through);
            is_overloaded |= submitter == me && waiting.is_some_and(is_fair);
            let unfair = waiting.filter(|watch| !is_fair(watch)).copied();
            underserved.extend(unfair.map(|_| submitter));
            self.watches.insert(
                submitter,
                unfair.unwrap_or(Watch { through: newest, height, served, forwarded: None }),
            );
        }
        if is_overloaded {
            // The primary counts what this replica forwards as its own, so that waits behind its backlog.
            self.watches.retain(|submitter, _| !underserved.contains(submitter));
            underserved.clear();
        }
        underserved
    }

    /// Records that the primary was sent a submitter's commands up to `newest`. Returns when it was first sent the watched ones.
    pub(super) fn note_forwarded(&mut self, submitter: ReplicaIndex, newest: Ticket, now: Millis) -> Millis {
        let Some(watch) = self.watches.get_mut(&submitter) else { return now };
        watch.through = watch.through.min(newest);
        *watch.forwarded.get_or_insert(now)
    }
}

#[cfg(test)]
mod tests {
    use super::{Backlog, Fairness, Height, ReplicaIndex};

    const ME: ReplicaIndex = ReplicaIndex::new(0);
    const OTHER: ReplicaIndex = ReplicaIndex::new(2);

    /// Returns who is underserved after ten blocks in which these submitters got so much. All have a long backlog.
    fn underserved(served: &[(ReplicaIndex, u64)]) -> Vec<ReplicaIndex> {
        let backlogs = |times| {
            served.iter().map(move |&(submitter, served)| Backlog {
                submitter,
                oldest: 1 + times,
                newest: 99,
                served: served * times,
            })
        };
        let mut fairness = Fairness::default();
        assert_eq!(fairness.find_underserved(ME, backlogs(0), Height::ZERO, 100), []);
        fairness.find_underserved(ME, backlogs(1), Height::new(10), 100)
    }

    #[test]
    fn a_backlog_counts_against_the_primary_only_without_a_fair_share() {
        assert_eq!(underserved(&[(OTHER, 1_000)]), []);
        assert_eq!(underserved(&[(OTHER, 999)]), [OTHER]);
        assert_eq!(underserved(&[(ME, 0), (OTHER, 1_000)]), [ME]);
        assert_eq!(
            underserved(&[(ME, 1_000), (OTHER, 0)]),
            [],
            "what it forwards waits behind its own commands"
        );
    }
}
