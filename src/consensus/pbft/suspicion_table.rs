//! The suspicions (non-binding view change requests) that a replica has sent and received (rule PBFT-V7).
//! Invariant: it holds at most one for each replica.

use std::collections::BTreeMap;

use super::message::{Suspicion, SuspicionCertificate};
use crate::machine::ViewTimeouts;
use quorate_types::{Millis, ReplicaIndex, Signature, View};

/// How long a non-binding view change request stays valid, in multiples of the maximum view timeout. Its
/// sender repeats it while the problem lasts. Requests expire so that those from unrelated outages do not add
/// up to a quorum.
const LIFETIME_IN_MAX_TIMEOUTS: u64 = 2;

/// The minimum lifetime of a suspicion (a non-binding view change request), in multiples of the initial view
/// timeout. A replica that suspects the primary of censoring commands repeats its suspicion only after more
/// than four such timeouts.
const LIFETIME_IN_BASE_TIMEOUTS: u64 = 8;

#[derive(Clone, Debug)]
pub(super) struct SuspicionTable {
    /// Whether the committee uses suspicions (non-binding view change requests). Replicas of earlier releases
    /// cannot decode them.
    pub(super) is_enabled: bool,
    /// Each replica's newest suspicion (non-binding view change request), and when it was last sent or
    /// received.
    pub(super) newest: BTreeMap<ReplicaIndex, (Suspicion, Millis)>,
    lifetime: Millis,
    /// The most recent quorum of non-binding view change requests that made this replica send a view change.
    pub(super) certificate: Option<SuspicionCertificate>,
}

impl SuspicionTable {
    pub(super) fn new(times: ViewTimeouts) -> Self {
        Self {
            is_enabled: false,
            newest: BTreeMap::new(),
            lifetime: times
                .most
                .times(LIFETIME_IN_MAX_TIMEOUTS)
                .max(times.base.times(LIFETIME_IN_BASE_TIMEOUTS)),
            certificate: None,
        }
    }

    /// Returns the signatures of the unexpired suspicions (non-binding requests) for `view`.
    pub(super) fn signatures_for(&self, view: View, now: Millis) -> Vec<(ReplicaIndex, Signature)> {
        let current = self
            .newest
            .iter()
            .filter(|(_, (suspicion, at))| suspicion.view == view && now < at.plus(self.lifetime));
        current.map(|(signer, (suspicion, _))| (*signer, suspicion.signature)).collect()
    }

    /// Returns when a replica last sent a suspicion (a non-binding request) for this view.
    pub(super) fn last_suspicion_time(&self, sender: ReplicaIndex, view: View) -> Option<Millis> {
        self.newest.get(&sender).filter(|(suspicion, _)| suspicion.view == view).map(|(_, at)| *at)
    }
}
