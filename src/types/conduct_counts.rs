//! One replica's counts of its peers' behaviour. Consensus collects the counts, the control cycle signs them,
//! and the fold merges them.
//!
//! The counts are only what one replica reports, and prove nothing. Invariant: zero counts are not stored, so
//! equal counts have equal encodings.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strum::{IntoStaticStr, VariantArray};

use crate::ids::ReplicaIndex;

/// A kind of peer behaviour that a replica counts. The order of the variants is part of the signed encoding.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ConductCounter {
    /// Messages from the peer, excluding command batches.
    Messages,
    /// Command batches from the peer. Their number depends on the peer's client load.
    Batches,
    /// The number of times that the counting replica waited for a proposal from the peer.
    ProposalsAwaited,
    /// The number of times that the wait for the peer's proposal timed out.
    ProposalsWithheld,
    /// Proposals from the peer that arrived in the second half of the timeout.
    ProposalsLate,
    /// The number of times that the counting replica waited for a vote from the peer.
    VotesAwaited,
    /// Expected votes from the peer that never arrived.
    VotesWithheld,
    /// Votes from the peer that arrived in the second half of the timeout.
    VotesLate,
    /// The total time by which the peer's votes lagged behind the votes of the replica that keeps this
    /// counter, in milliseconds.
    VoteDelayMs,
    /// Endorsements in which the peer signed a different document than the one that this replica computed.
    OtherEndorsements,
    /// Messages from the peer with an invalid signature or certificate.
    RefusedSignatures,
    /// Proposals from the peer that violate a protocol rule.
    RefusedProposals,
    /// Messages from the peer that contradict one of its earlier messages.
    RefusedContradictions,
    /// State chunks and batches from the peer that are invalid or exceed a limit.
    RefusedData,
    /// Messages from the peer that cannot be decoded or belong to another protocol.
    RefusedMalformed,
    /// Messages from the peer that arrived too early, unsolicited, or while a buffer was full. Honest peers
    /// cause these too.
    RefusedUntimely,
}

impl ConductCounter {
    /// The counters of messages that were rejected for a reason that an honest sender never causes.
    pub const UNSOUND: [Self; 5] = [
        Self::RefusedSignatures,
        Self::RefusedProposals,
        Self::RefusedContradictions,
        Self::RefusedData,
        Self::RefusedMalformed,
    ];
}

/// One replica's counts of its peers' behaviour, by peer and counter. Arithmetic saturates.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ConductCounts(BTreeMap<(ReplicaIndex, ConductCounter), u64>);

impl ConductCounts {
    /// Returns one counter's value for a peer.
    #[must_use]
    pub fn get(&self, peer: ReplicaIndex, counter: ConductCounter) -> u64 {
        self.0.get(&(peer, counter)).copied().unwrap_or(0)
    }

    pub fn add(&mut self, peer: ReplicaIndex, counter: ConductCounter, amount: u64) {
        if amount > 0 {
            let count = self.0.entry((peer, counter)).or_default();
            *count = count.saturating_add(amount);
        }
    }

    /// Iterates over all non-zero counts, ordered by peer.
    pub fn iter(&self) -> impl Iterator<Item = (ReplicaIndex, ConductCounter, u64)> + '_ {
        self.0.iter().map(|((peer, counter), count)| (*peer, *counter, *count))
    }

    /// Returns the increase of each count since `earlier`, or `None` if any count has decreased.
    #[must_use]
    pub fn increase_since(&self, earlier: &Self) -> Option<Self> {
        if earlier.iter().any(|(peer, counter, count)| self.get(peer, counter) < count) {
            return None;
        }
        let increases =
            self.iter().map(|(peer, counter, count)| (peer, counter, count - earlier.get(peer, counter)));
        Some(increases.collect())
    }
}

impl Extend<(ReplicaIndex, ConductCounter, u64)> for ConductCounts {
    fn extend<I: IntoIterator<Item = (ReplicaIndex, ConductCounter, u64)>>(&mut self, counts: I) {
        counts.into_iter().for_each(|(peer, counter, amount)| self.add(peer, counter, amount));
    }
}

impl FromIterator<(ReplicaIndex, ConductCounter, u64)> for ConductCounts {
    fn from_iter<I: IntoIterator<Item = (ReplicaIndex, ConductCounter, u64)>>(counts: I) -> Self {
        let mut all = Self::default();
        all.extend(counts);
        all
    }
}
