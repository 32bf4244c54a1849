//! The message, vote and proposal counts that one replica (the observer) has reported about its peers (rules
//! COND-S3 to COND-S5, COND-P6).
//!
//! The counts are stored but not trusted. Invariant: a statement changes only the record of its own signer.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::conduct::{ConductFact, SignedConduct};
use quorate_types::{CommitteeSize, ConductCounter, ConductCounts, ReplicaIndex};

/// The fixed-point value of one incident. Recent counts are fractional because they decay.
pub(super) const INCIDENT_FIXED_POINT_SCALE: u64 = 256;

/// The number of conduct evaluations (one per window) for which a replica's latest statement about its peers
/// counts as recent. It allows for one or two statements being committed after their windows have closed.
const MAX_STATEMENT_AGE_WINDOWS: u8 = 3;

/// The bit mask that marks a peer as silent: a replica received no message from that peer, according to both
/// of the replica's last two conduct statements.
const SILENT_PEER_BITMASK: u8 = 0b11;

/// Applies the 25% decay of one conduct evaluation to an incident count, and returns the result (COND-S4).
pub(super) const fn decay_count(recent: u64) -> u64 {
    recent - recent.div_ceil(4)
}

/// What one replica, the observer, has reported about its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct ObserverRecord {
    /// The observer's newest signed statement. A different one for the same window is evidence against it.
    newest: Option<SignedConduct>,
    /// The cumulative counts in the observer's newest valid statement.
    pub(super) totals: ConductCounts,
    /// The decaying recent counts, in fixed point with unit [`INCIDENT_FIXED_POINT_SCALE`].
    pub(super) recent: ConductCounts,
    /// For each peer, one bit for each of the last two statements that counted no message from it. The lowest
    /// bit is the newest statement. A peer has no entry if both statements counted messages.
    silences: BTreeMap<ReplicaIndex, u8>,
    /// The number of further conduct evaluations in which this observer's counts are recent enough to be
    /// used.
    fresh_for: u8,
}

impl ObserverRecord {
    pub(super) const fn newest_statement(&self) -> Option<SignedConduct> {
        self.newest
    }

    pub(super) const fn has_recent_statement(&self) -> bool {
        self.fresh_for > 0
    }

    /// Returns the peers from which this replica received no message, according to both of its last two
    /// conduct statements (COND-S5).
    pub(super) fn silent_peers(&self) -> impl Iterator<Item = ReplicaIndex> {
        self.silences.iter().filter(|(_, silence)| **silence == SILENT_PEER_BITMASK).map(|(peer, _)| *peer)
    }

    /// Returns whether this replica received messages from `peer`, according to both of its last two conduct
    /// statements.
    pub(super) fn receives_steadily_from(&self, peer: ReplicaIndex) -> bool {
        !self.silences.contains_key(&peer)
    }

    /// Records the observer's next conduct statement. Returns an event for each link to a peer that went up
    /// or down, or `None` if the statement's totals are invalid or have decreased. `totals` is `None` if they
    /// could not be decoded, and `exempt` holds the replicas of a recent drill.
    pub(super) fn apply_statement(
        &mut self,
        signed: SignedConduct,
        totals: Option<ConductCounts>,
        size: CommitteeSize,
        exempt: &BTreeSet<ReplicaIndex>,
    ) -> Option<Vec<ConductFact>> {
        let observer = signed.header.observer;

        // Keep even an invalid statement, because a second one for the same window is evidence.
        self.newest = Some(signed);
        let totals = totals?;
        let increases = totals.increase_since(&self.totals)?;
        self.totals = totals;
        let silent_before: BTreeSet<_> = self.silent_peers().collect();
        self.update_silent_peers(&increases, size.indices().filter(|peer| *peer != observer));

        // COND-S5, COND-D3: a broken link or a drill is not misbehaviour, so ignore the counts that they
        // affect.
        let is_counted = |peer| {
            self.receives_steadily_from(peer) && !exempt.contains(&peer) && !exempt.contains(&observer)
        };
        let scaled_increases = increases
            .iter()
            .map(|(peer, counter, rise)| (peer, counter, rise.saturating_mul(INCIDENT_FIXED_POINT_SCALE)));
        // Collecting adds up the counts of the same peer and counter.
        self.recent =
            self.recent.iter().chain(scaled_increases).filter(|(peer, ..)| is_counted(*peer)).collect();
        self.fresh_for = MAX_STATEMENT_AGE_WINDOWS;

        // A link has changed if its peer is silent only before or only after this statement.
        let silent_now: BTreeSet<_> = self.silent_peers().collect();
        let link = |peer: &ReplicaIndex| ConductFact::Link {
            replica: observer,
            peer: *peer,
            heard: !silent_now.contains(peer),
        };
        Some(silent_before.symmetric_difference(&silent_now).map(link).collect())
    }

    /// Records, for each peer, whether this replica's newest conduct statement shows no message from that
    /// peer (COND-S5). A statement that shows no messages from any peer is ignored, because a replica that
    /// reports several windows at once receives nothing between them.
    fn update_silent_peers(
        &mut self,
        increases: &ConductCounts,
        peers: impl Iterator<Item = ReplicaIndex> + Clone,
    ) {
        let is_received = |peer| {
            increases.get(peer, ConductCounter::Messages) > 0
                || increases.get(peer, ConductCounter::Batches) > 0
        };
        if !peers.clone().any(is_received) {
            return;
        }
        // Each peer has one bit for each of the last two statements, set if that statement showed no message.
        let mut silences = BTreeMap::new();
        for peer in peers {
            let earlier_bits = self.silences.get(&peer).copied().unwrap_or(0);
            let newest_bit = u8::from(!is_received(peer));
            let bits = (earlier_bits << 1 | newest_bit) & SILENT_PEER_BITMASK;
            if bits != 0 {
                silences.insert(peer, bits);
            }
        }
        self.silences = silences;
    }

    /// Ages this replica's counts of its peers' behaviour by one window: reduces them by 25%, and decrements
    /// the number of windows for which they may still be used (COND-S4).
    pub(super) fn decay(&mut self) {
        self.fresh_for = self.fresh_for.saturating_sub(1);
        self.recent =
            self.recent.iter().map(|(peer, counter, recent)| (peer, counter, decay_count(recent))).collect();
    }
}

/// Discards every observer's recent vote and proposal counts about any two replicas that receive no messages
/// from each other (COND-P6). Each of the two must fetch the other's blocks, and that delay is not
/// misbehaviour.
pub(super) fn exempt_broken_links(observer_records: &mut [ObserverRecord], size: CommitteeSize) {
    use ConductCounter::{
        ProposalsAwaited, ProposalsLate, ProposalsWithheld, VotesAwaited, VotesLate, VotesWithheld,
    };
    // With the whole mask set, neither of the observer's last two statements counted a message from the peer.
    let receives_nothing_from = |observer: ReplicaIndex, peer| {
        let observer_record = &observer_records[observer.as_usize()];
        observer_record.has_recent_statement()
            && observer_record.silences.get(&peer) == Some(&SILENT_PEER_BITMASK)
    };
    let has_broken_link = |one: &ReplicaIndex| {
        size.indices().any(|other| receives_nothing_from(*one, other) && receives_nothing_from(other, *one))
    };
    let exempt: BTreeSet<_> = size.indices().filter(has_broken_link).collect();
    let is_excused = |peer, counter| {
        exempt.contains(&peer)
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
    for ObserverRecord { recent, .. } in observer_records {
        *recent = recent.iter().filter(|(peer, counter, _)| !is_excused(*peer, *counter)).collect();
    }
}
