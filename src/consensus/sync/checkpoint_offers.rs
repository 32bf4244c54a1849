//! The checkpoints that peers offer in place of blocks or snapshots that they have pruned (rule CONS-K4).
//!
//! This module sends no requests and verifies nothing. Invariant: one offer is kept per peer. Only that peer
//! can replace or withdraw it, by making a new offer or delivering data, so no peer can cancel another's
//! offer.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::{checkpoints::checkpoint::StableCheckpoint, voting::certificate::Verified};
use quorate_types::{Height, ReplicaIndex};

#[derive(Clone, Debug, Default)]
pub(crate) struct CheckpointOffers {
    by_peer: BTreeMap<ReplicaIndex, Verified<StableCheckpoint>>,
}

impl CheckpointOffers {
    /// Records the checkpoint that a peer offers because it has pruned the requested data.
    pub(crate) fn record_offer(&mut self, by: ReplicaIndex, checkpoint: Verified<StableCheckpoint>) {
        self.by_peer.insert(by, checkpoint);
    }

    /// Discards the checkpoint that a peer offered in place of pruned data, because the peer has since
    /// delivered some of that data.
    pub(crate) fn withdraw_offer(&mut self, by: ReplicaIndex) {
        self.by_peer.remove(&by);
    }

    /// Returns the (f + 1)-th highest of the checkpoints above height `above` that peers have offered for
    /// state transfer. `one_honest` is f + 1. Returns `None` if fewer than f + 1 peers have offered such a
    /// checkpoint.
    ///
    /// The result is no higher than some honest peer's offer, so a faulty peer cannot make this replica wait
    /// for a state that no other replica has.
    pub(crate) fn highest_trusted_checkpoint(
        &self,
        above: Height,
        one_honest: usize,
    ) -> Option<&Verified<StableCheckpoint>> {
        let mut offered: Vec<_> =
            self.by_peer.values().filter(|checkpoint| checkpoint.get().height() > above).collect();
        offered.sort_by_key(|checkpoint| Reverse(checkpoint.get().height()));
        offered.get(one_honest.checked_sub(1)?).copied()
    }
}
