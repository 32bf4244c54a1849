//! Detects patterns of misbehaviour from the observers' counts and from the log (rules COND-P1 to COND-P5).
//!
//! Invariant: a pattern that is based on observers' counts was reported by at least one honest observer.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use super::testimony::{ONE, Testimony, faded};
use crate::conduct::{ConductSettings, NotedPattern, Pattern};
use quorate_types::{CommitteeSize, ConductCounter, ReplicaIndex, Sensitivity, UnixMillis};

/// A replica is flooding if it sends more than this multiple of the median peer's messages. A long-serving
/// leader or a replica that is catching up sends up to twice the median.
const FLOOD_FACTOR: u64 = 4;

/// The number of messages above the flooding threshold that count as one incident.
const FLOOD_MESSAGES: u64 = 16;

/// A replica's active patterns, by kind.
pub(super) type Patterns = BTreeMap<Pattern, NotedPattern>;

/// Decaying counts of the incidents that the log shows for one replica, in fixed point with unit [`ONE`]
/// (rule COND-P4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Logged {
    pub(super) windows: u64,
    pub(super) unreported: u64,
    pub(super) outlying: u64,
    pub(super) false_statements: u64,
}

impl Logged {
    pub(super) const fn faded(self) -> Self {
        Self {
            windows: faded(self.windows),
            unreported: faded(self.unreported),
            outlying: faded(self.outlying),
            false_statements: faded(self.false_statements),
        }
    }
}

/// The recent incidents of one pattern and the total number of opportunities, in fixed point with unit
/// [`ONE`].
#[derive(Clone, Copy)]
enum Showing {
    /// Incidents and total. Both the count and the percentage must reach a threshold, because honest replicas
    /// cause some of these incidents too.
    Share(u64, u64),
    /// Incidents and total. Only the count must reach a threshold.
    Number(u64, u64),
}

impl Showing {
    /// Returns the incidents as a percentage of the total if they reach the thresholds (COND-P1). The
    /// thresholds are halved if `lasts` is set, which means that the pattern is already active.
    fn percent(self, sensitivity: Sensitivity, lasts: bool) -> Option<u8> {
        let (least, least_percent) = match sensitivity {
            Sensitivity::Low => (3 * ONE, 75),
            Sensitivity::Normal => (2 * ONE, 50),
            Sensitivity::High => (3 * ONE / 2, 30),
        };
        let (shown, of, least_percent) = match self {
            Self::Share(shown, of) => (shown, of, least_percent),
            Self::Number(shown, of) => (shown, of, 0),
        };
        let percent =
            u8::try_from((u128::from(shown) * 100).div_ceil(u128::from(of.max(shown).max(1)))).ok()?;
        let halved = u8::from(lasts);
        (shown >= least >> halved && percent >= least_percent >> halved).then_some(percent)
    }
}

/// The observers whose statements are recent enough to count in one evaluation.
pub(super) struct Jury<'a> {
    /// Each fresh observer, its counts, and the recent message count of its median peer.
    fresh: Vec<(ReplicaIndex, &'a Testimony, u64)>,
    size: CommitteeSize,
    settings: &'a ConductSettings,
}

impl<'a> Jury<'a> {
    /// Collects the fresh observers. Returns `None` if there are fewer than f + 1 (rule COND-P5).
    pub(super) fn new(
        testimonies: &'a [Testimony],
        size: CommitteeSize,
        settings: &'a ConductSettings,
    ) -> Option<Self> {
        let fresh = size.places().zip(testimonies).filter(|(_, testimony)| testimony.is_fresh());
        let fresh: Vec<_> =
            fresh.map(|(observer, testimony)| (observer, testimony, median_messages(testimony))).collect();
        (fresh.len() >= size.one_honest()).then_some(Self { fresh, size, settings })
    }

    /// Returns the patterns that a replica currently shows.
    pub(super) fn patterns(
        &self,
        replica: ReplicaIndex,
        logged: &Logged,
        before: &Patterns,
        now: UnixMillis,
    ) -> Patterns {
        let (needed, sensitivity) = (self.settings.witnesses_in(self.size), self.settings.sensitivity);
        let peers = || self.fresh.iter().filter(|(observer, ..)| *observer != replica);
        let mut said: BTreeMap<Pattern, Vec<(u8, ReplicaIndex)>> = BTreeMap::new();
        let hearers = peers().filter(|(_, testimony, _)| testimony.hears_steadily(replica)).count();
        // COND-P3: f receivers include an honest one, because the replica itself is one of the f faulty
        // replicas.
        let unheard = if hearers >= self.size.faults().max(1) { Pattern::Selective } else { Pattern::Absent };
        for (observer, testimony, median) in peers() {
            if testimony.unheard().any(|peer| peer == replica) {
                said.entry(unheard).or_default().push((100, *observer));
            }
            for (pattern, showing) in testified(testimony, replica, *median) {
                let percent = showing.percent(sensitivity, before.contains_key(&pattern));
                said.entry(pattern).or_default().extend(percent.map(|percent| (percent, *observer)));
            }
        }
        let noted = |pattern, percent, witnesses| {
            let since_ms = before.get(&pattern).map_or(now, |noted| noted.since_ms);
            (pattern, NotedPattern { pattern, since_ms, witnesses, percent })
        };
        let witnessed = said.into_iter().filter_map(|(pattern, mut said)| {
            said.sort_unstable_by(|one, other| other.cmp(one));
            let (percent, _) = *said.get(needed - 1)?; // COND-P2
            Some(noted(pattern, percent, said.into_iter().map(|(_, observer)| observer).collect()))
        });
        let shown = shown_by(logged).into_iter().filter_map(|(pattern, showing)| {
            Some(noted(pattern, showing.percent(sensitivity, before.contains_key(&pattern))?, [].into())) // COND-P4
        });
        let mut found: Patterns = witnessed.chain(shown).collect();
        if found.contains_key(&Pattern::Absent) {
            found.retain(|pattern, _| *pattern == Pattern::Absent); // COND-P3
        }
        found
    }

    /// Returns whether f + 1 observers have recently seen the replica vote (COND-G4).
    pub(super) fn has_seen_votes(&self, replica: ReplicaIndex) -> bool {
        let has_seen = |(_, testimony, _): &&(_, &Testimony, _)| {
            let recent = |counter| testimony.recent.get(replica, counter);
            recent(ConductCounter::VotesAwaited) > recent(ConductCounter::VotesWithheld)
        };
        self.fresh.iter().filter(has_seen).count() >= self.size.one_honest()
    }
}

/// Returns the median of the recent message counts of the peers from which the observer receives messages. Of
/// two middle values it returns the lower, so that a flooding peer cannot be the median.
fn median_messages(testimony: &Testimony) -> u64 {
    let messages = testimony.recent.iter().filter(|(_, counter, _)| *counter == ConductCounter::Messages);
    let mut messages: Vec<u64> = messages.map(|(.., recent)| recent).collect();
    messages.sort_unstable();
    messages.get(messages.len().saturating_sub(1) / 2).copied().unwrap_or(0)
}

/// Returns the incident count of each pattern according to one observer's recent counts (COND-P1).
fn testified(testimony: &Testimony, replica: ReplicaIndex, median: u64) -> [(Pattern, Showing); 7] {
    use ConductCounter::{
        Messages, OtherEndorsements, ProposalsAwaited, ProposalsLate, ProposalsWithheld, VotesAwaited,
        VotesLate, VotesWithheld,
    };
    let recent = |counter| testimony.recent.get(replica, counter);
    let share = |shown, of| Showing::Share(recent(shown), recent(of));
    // Halve the vote counts: a replica votes several times for each turn as leader, and skips a vote whenever
    // the others were faster.
    let of_votes = |shown| Showing::Share(recent(shown) / 2, recent(VotesAwaited) / 2);
    let unsound = ConductCounter::UNSOUND.into_iter().map(recent).fold(0, u64::saturating_add);
    let flood = recent(Messages).saturating_sub(median.saturating_mul(FLOOD_FACTOR));
    [
        (Pattern::WithholdsVotes, of_votes(VotesWithheld)),
        (Pattern::LateVotes, of_votes(VotesLate)),
        (Pattern::WithholdsProposals, share(ProposalsWithheld, ProposalsAwaited)),
        (Pattern::LateProposals, share(ProposalsLate, ProposalsAwaited)),
        (Pattern::Flooding, Showing::Number(flood / FLOOD_MESSAGES, recent(Messages) / FLOOD_MESSAGES)),
        (Pattern::UnsoundMessages, Showing::Number(unsound, recent(Messages))),
        (Pattern::OtherEndorsements, Showing::Number(recent(OtherEndorsements), recent(Messages))),
    ]
}

fn shown_by(logged: &Logged) -> [(Pattern, Showing); 3] {
    [
        (Pattern::Lagging, Showing::Share(logged.unreported, logged.windows)),
        (Pattern::OutlyingReports, Showing::Share(logged.outlying, logged.windows)),
        (Pattern::FalseStatements, Showing::Number(logged.false_statements, logged.windows)),
    ]
}
