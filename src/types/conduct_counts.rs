//! What one replica has counted of its peers' behaviour. Consensus counts, the control cycle signs, the fold merges.
//!
//! It is one replica's word and proves nothing. Invariant: no count is zero, so equal counts have equal bytes.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strum::{IntoStaticStr, VariantArray};

use crate::ids::ReplicaIndex;

/// What is counted of a peer. The order is part of the signed bytes.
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
    /// Its messages, except those with commands.
    Messages,
    /// Its messages with commands: their number follows its clients.
    Batches,
    /// How often its proposal was awaited.
    ProposalsAwaited,
    /// How often the timer ended first.
    ProposalsWithheld,
    /// How often it came in the second half of the timer.
    ProposalsLate,
    /// How often its vote was awaited.
    VotesAwaited,
    /// How often it did not come.
    VotesWithheld,
    /// How often it came in the second half of the timer.
    VotesLate,
    /// How many milliseconds its votes came after the observer's own, together.
    VoteDelayMs,
    /// Its endorsements of something that the observer did not derive.
    OtherEndorsements,
    /// Its messages with a signature or certificate that does not verify.
    RefusedSignatures,
    /// Its proposals that break a rule.
    RefusedProposals,
    /// Its messages that contradict an earlier one.
    RefusedContradictions,
    /// Its chunks and batches that are false or out of bounds.
    RefusedData,
    /// Its messages that do not decode, or belong to another protocol.
    RefusedMalformed,
    /// Its messages that came too early, unasked or without room, which honest ones do too.
    RefusedUntimely,
}

impl ConductCounter {
    /// The refusals that no honest replica causes.
    pub const UNSOUND: [Self; 5] = [
        Self::RefusedSignatures,
        Self::RefusedProposals,
        Self::RefusedContradictions,
        Self::RefusedData,
        Self::RefusedMalformed,
    ];
}

/// One observer's counts, by peer. Arithmetic saturates.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ConductCounts(BTreeMap<(ReplicaIndex, ConductCounter), u64>);

impl ConductCounts {
    /// One count.
    #[must_use]
    pub fn get(&self, peer: ReplicaIndex, counter: ConductCounter) -> u64 {
        self.0.get(&(peer, counter)).copied().unwrap_or(0)
    }

    /// Raises one count.
    pub fn add(&mut self, peer: ReplicaIndex, counter: ConductCounter, amount: u64) {
        if amount > 0 {
            let count = self.0.entry((peer, counter)).or_default();
            *count = count.saturating_add(amount);
        }
    }

    /// All counts, by peer.
    pub fn iter(&self) -> impl Iterator<Item = (ReplicaIndex, ConductCounter, u64)> + '_ {
        self.0.iter().map(|((peer, counter), count)| (*peer, *counter, *count))
    }

    /// What was counted since these earlier totals; `None` if any count has fallen.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Option<Self> {
        let rise = |(peer, counter, count): (_, _, u64)| (peer, counter, count - earlier.get(peer, counter));
        let has_risen = earlier.iter().all(|(peer, counter, count)| count <= self.get(peer, counter));
        has_risen.then(|| self.iter().map(rise).collect())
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
