//! What one observer has said of its peers (rules COND-S3 to COND-S5, COND-P6).
//!
//! It believes nothing. Invariant: taking a statement changes only its own signer's testimony.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::conduct::{Fact, SignedConduct};
use quorate_types::{CommitteeSize, ConductCounter, ConductCounts, ReplicaIndex};

/// One occasion among the recent ones, which are fractions.
pub(super) const ONE: u64 = 256;

/// For how many judgements a statement is fresh: one or two may be ordered after their windows have closed.
const FRESH_JUDGEMENTS: u8 = 3;

/// The last two statements, as bits of those that counted no message.
const LAST_TWO: u8 = 0b11;

/// COND-S4: what is left of something recent after a judgement.
pub(super) const fn faded(recent: u64) -> u64 {
    recent - recent.div_ceil(4)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Testimony {
    newest: Option<SignedConduct>,
    pub(super) totals: ConductCounts,
    /// In parts of [`ONE`].
    pub(super) recent: ConductCounts,
    /// Of each peer which of the last two statements counted no message, the newest in the lowest bit; absent where both did.
    silences: BTreeMap<ReplicaIndex, u8>,
    /// For how many more judgements it is fresh.
    fresh_for: u8,
}

impl Testimony {
    pub(super) const fn newest(&self) -> Option<SignedConduct> {
        self.newest
    }

    pub(super) const fn is_fresh(&self) -> bool {
        self.fresh_for > 0
    }

    /// COND-S5.
    pub(super) fn unheard(&self) -> impl Iterator<Item = ReplicaIndex> {
        self.silences.iter().filter(|(_, silence)| **silence == LAST_TWO).map(|(peer, _)| *peer)
    }

    /// Whether both of its last statements counted messages of the peer.
    pub(super) fn hears_steadily(&self, peer: ReplicaIndex) -> bool {
        !self.silences.contains_key(&peer)
    }

    /// Takes its signer's next statement, and gives the links of which that says something new; `None` when it is false.
    pub(super) fn take(
        &mut self,
        signed: SignedConduct,
        totals: Option<ConductCounts>,
        size: CommitteeSize,
        excused: &BTreeSet<ReplicaIndex>,
    ) -> Option<Vec<Fact>> {
        let observer = signed.header.observer;
        self.newest = Some(signed);
        let totals = totals?;
        let risen = totals.since(&self.totals)?;
        self.totals = totals;
        let before: BTreeSet<_> = self.unheard().collect();
        self.listen(&risen, size.places().filter(|peer| *peer != observer));
        let counts =
            |peer| self.hears_steadily(peer) && !excused.contains(&peer) && !excused.contains(&observer);
        let new = risen.iter().map(|(peer, counter, rise)| (peer, counter, rise.saturating_mul(ONE)));
        self.recent = self.recent.iter().chain(new).filter(|(peer, ..)| counts(*peer)).collect();
        self.fresh_for = FRESH_JUDGEMENTS;
        let after: BTreeSet<_> = self.unheard().collect();
        let link =
            |peer: &ReplicaIndex| Fact::Link { replica: observer, peer: *peer, heard: !after.contains(peer) };
        Some(before.symmetric_difference(&after).map(link).collect())
    }

    /// COND-S5. A replica that reports several windows at once has heard nobody between them.
    fn listen(&mut self, risen: &ConductCounts, peers: impl Iterator<Item = ReplicaIndex> + Clone) {
        let is_heard = |peer| {
            [ConductCounter::Messages, ConductCounter::Batches].iter().any(|it| risen.get(peer, *it) > 0)
        };
        if peers.clone().any(is_heard) {
            let before = |peer| self.silences.get(&peer).copied().unwrap_or(0);
            let silences =
                peers.map(|peer| (peer, (before(peer) << 1 | u8::from(!is_heard(peer))) & LAST_TWO));
            self.silences = silences.filter(|(_, silence)| *silence != 0).collect();
        }
    }

    /// COND-S4.
    pub(super) fn age(&mut self) {
        self.fresh_for = self.fresh_for.saturating_sub(1);
        self.recent =
            self.recent.iter().map(|(peer, counter, recent)| (peer, counter, faded(recent))).collect();
    }
}

/// COND-P6: forgets how the ends of bad links were seen to vote and propose.
pub(super) fn excuse_bad_links(testimonies: &mut [Testimony], size: CommitteeSize) {
    use ConductCounter::{
        ProposalsAwaited, ProposalsLate, ProposalsWithheld, VotesAwaited, VotesLate, VotesWithheld,
    };
    let misses = |observer: ReplicaIndex, peer| {
        let testimony = &testimonies[observer.as_usize()];
        testimony.is_fresh() && testimony.silences.get(&peer) == Some(&LAST_TWO)
    };
    let is_an_end =
        |one: &ReplicaIndex| size.places().any(|other| misses(*one, other) && misses(other, *one));
    let ends: BTreeSet<_> = size.places().filter(is_an_end).collect();
    let is_excused = |peer, counter| {
        ends.contains(&peer)
            && matches!(
                counter,
                ProposalsAwaited
                    | ProposalsLate
                    | ProposalsWithheld
                    | VotesAwaited
                    | VotesLate
                    | VotesWithheld
            )
    };
    for Testimony { recent, .. } in testimonies {
        *recent = recent.iter().filter(|(peer, counter, _)| !is_excused(*peer, *counter)).collect();
    }
}
