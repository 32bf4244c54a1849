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

    /// Withdraws a peer's offer, because the peer has since delivered some of the requested data.
    pub(crate) fn withdraw_offer(&mut self, by: ReplicaIndex) {
        self.by_peer.remove(&by);
    }

    /// Returns the (f + 1)-th highest checkpoint that peers offer above height `above`, where `one_honest` is
    /// f + 1. Returns `None` if fewer peers offer one.
    ///
    /// The result is no higher than some honest peer's offer, so a faulty peer cannot make this replica wait
    /// for a state that only that peer has.
    pub(crate) fn highest_trusted_checkpoint(
        &self,
        above: Height,
        one_honest: usize,
    ) -> Option<&Verified<StableCheckpoint>> {
        let mut named: Vec<_> =
            self.by_peer.values().filter(|checkpoint| checkpoint.get().height() > above).collect();
        named.sort_by_key(|checkpoint| Reverse(checkpoint.get().height()));
        named.get(one_honest.checked_sub(1)?).copied()
    }
}
