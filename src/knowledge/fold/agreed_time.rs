//! Agreed time: the replicated clock (rules FOLD-T1 and FOLD-T2). It is derived only from logged timestamps
//! and never decreases.
//!
//! # Agreed time
//!
//! - **FOLD-T1** For each replica, the fold stores the latest time of a logged report or tick. A report's
//!   time counts even if its body or its window is refused.
//! - **FOLD-T2** Agreed time is max(previous, min((f+1)-th largest, quorum-th largest + two windows)) over
//!   these times. There is no agreed time until a quorum of replicas has a stored time. At least one honest
//!   clock has reached the (f+1)-th largest time. The second bound prevents f+1 fast clocks from moving
//!   agreed time far ahead of the other clocks.
//! - **FOLD-T3** When agreed time advances, the fold emits [`Change::TimeMoved`] and derives heads according
//!   to FOLD-H2.
//!
//! [`Change::TimeMoved`]: crate::log::change::FoldChange::TimeMoved

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_types::{Committee, CommitteeSize, Millis, ReplicaIndex, UnixMillis};

/// The replicated clock: the newest timestamp that each replica has signed and logged, and the cluster's
/// agreed time that is derived from them.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct AgreedTime {
    size: CommitteeSize,
    /// The latest logged time of each replica, indexed by replica.
    newest: Vec<Option<UnixMillis>>,
    now: Option<UnixMillis>,
}

impl AgreedTime {
    pub(super) fn new(size: CommitteeSize) -> Self {
        Self { size, newest: vec![None; size.replicas()], now: None }
    }

    /// Returns a copy for the next epoch's committee. Each replica that stays in the committee keeps its
    /// newest timestamp, under its new index (FOLD-N1).
    pub(super) fn for_next_epoch(&self, before: &Committee, after: &Committee) -> Self {
        let newest_time = |key| before.index_of(key).and_then(|index| self.replica_time(index));
        let newest = after.iter().map(|(_, key)| newest_time(key)).collect();
        Self { size: after.size(), newest, now: self.now }
    }

    /// Returns whether there is one timestamp entry for each member of a committee of this size.
    pub(super) fn matches_committee_size(&self, size: CommitteeSize) -> bool {
        self.size == size && self.newest.len() == size.replicas()
    }

    /// Returns agreed time, or `None` until a quorum of replicas has a logged time.
    pub(super) const fn now(&self) -> Option<UnixMillis> {
        self.now
    }

    /// Returns whether agreed time is at or after `point`.
    pub(super) fn has_passed(&self, point: UnixMillis) -> bool {
        self.now.is_some_and(|now| now >= point)
    }

    /// Returns the latest time logged for a replica.
    pub(super) fn replica_time(&self, replica: ReplicaIndex) -> Option<UnixMillis> {
        self.newest.get(replica.as_usize()).copied().flatten()
    }

    /// Records a replica's signed time. Returns the new agreed time if it advanced.
    pub(super) fn record_replica_time(
        &mut self,
        replica: ReplicaIndex,
        time: UnixMillis,
        window: Millis,
    ) -> Option<UnixMillis> {
        let latest_time = self.newest.get_mut(replica.as_usize())?;
        *latest_time = (*latest_time).max(Some(time)); // FOLD-T1: a replica's time never goes back.
        let mut times: Vec<UnixMillis> = self.newest.iter().flatten().copied().collect();
        times.sort_unstable_by(|earlier, later| later.cmp(earlier));
        // FOLD-T2: take the latest time that f + 1 replicas have reached, and the latest that a quorum has.
        // There is no agreed time until a quorum of replicas has signed a time.
        let reached_by_honest = *times.get(self.size.weak_quorum() - 1)?;
        let reached_by_quorum = *times.get(self.size.quorum() - 1)?;
        // Any f + 1 replicas include an honest one, so faulty clocks alone cannot advance the time. The
        // second bound keeps f + 1 fast clocks from moving it far ahead of the others.
        let candidate = reached_by_honest.min(reached_by_quorum.plus(window.times(2)));
        if self.now.is_some_and(|now| candidate <= now) {
            return None;
        }
        self.now = Some(candidate);
        Some(candidate)
    }
}
