//! The suspicions that a replica has sent and received (rule PBFT-V7). Invariant: it holds at most one for each replica.

use std::collections::BTreeMap;

use super::message::{Suspicion, SuspicionCertificate};
use crate::machine::ViewTimes;
use quorate_types::{Millis, ReplicaIndex, Signature, View};

/// For how many of the longest timers a suspicion counts. Its sender repeats it while it lasts, so unrelated outages do not add up.
const LIFETIME_TIMERS: u64 = 2;

/// The same in usual timers. A suspicion about commands that are held back is repeated only after more than four of them.
const LIFETIME_USUAL_TIMERS: u64 = 8;

#[derive(Clone, Debug)]
pub(super) struct Suspicions {
    /// Whether the committee uses them. Replicas of earlier releases cannot read them.
    pub(super) is_enabled: bool,
    /// Each replica's newest one, and when it was last sent or received.
    pub(super) newest: BTreeMap<ReplicaIndex, (Suspicion, Millis)>,
    lifetime: Millis,
    /// That of the newest view that this replica has asked for by one.
    pub(super) certificate: Option<SuspicionCertificate>,
}

impl Suspicions {
    pub(super) fn new(times: ViewTimes) -> Self {
        Self {
            is_enabled: false,
            newest: BTreeMap::new(),
            lifetime: times.most.times(LIFETIME_TIMERS).max(times.base.times(LIFETIME_USUAL_TIMERS)),
            certificate: None,
        }
    }

    /// Returns the signatures that want this view and have not expired.
    pub(super) fn of(&self, view: View, now: Millis) -> Vec<(ReplicaIndex, Signature)> {
        let current =
            self.newest.iter().filter(|(_, (it, at))| it.view == view && now < at.plus(self.lifetime));
        current.map(|(signer, (suspicion, _))| (*signer, suspicion.signature)).collect()
    }

    /// Returns when a replica last sent a suspicion for this view.
    pub(super) fn sent_at(&self, sender: ReplicaIndex, view: View) -> Option<Millis> {
        self.newest.get(&sender).filter(|(suspicion, _)| suspicion.view == view).map(|(_, at)| *at)
    }
}
