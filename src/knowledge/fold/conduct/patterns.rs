//! From testimonies and the log to patterns (rules COND-P1 to COND-P5).
//!
//! It changes nothing. Invariant: a pattern that rests on testimony has an honest witness.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use super::testimony::{ONE, Testimony, faded};
use crate::conduct::{ConductSettings, NotedPattern, Pattern};
use quorate_types::{CommitteeSize, ConductCounter, ReplicaIndex, Sensitivity, UnixMillis};

/// Flooding is so many times the median peer's messages: a leader that stays, or a replica that catches up, sends up to twice as many.
const FLOOD_FACTOR: u64 = 4;

/// So many messages beyond that count as one occasion.
const FLOOD_MESSAGES: u64 = 16;

/// The patterns that last, by kind.
pub(super) type Patterns = BTreeMap<Pattern, NotedPattern>;

/// What the log has recently shown of a replica, in parts of [`ONE`] (rule COND-P4).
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

/// How many recent occasions show a pattern, in parts of [`ONE`].
#[derive(Clone, Copy)]
enum Showing {
    /// Of so many, some of which honest replicas spoil too.
    Share(u64, u64),
    /// Of so many, where the number alone counts.
    Number(u64, u64),
}

impl Showing {
    /// COND-P1: its share in percent, if it is enough.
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

/// The fresh observers of one judgement.
pub(super) struct Jury<'a> {
    /// Each with the recent messages of its median peer.
    fresh: Vec<(ReplicaIndex, &'a Testimony, u64)>,
    size: CommitteeSize,
    settings: &'a ConductSettings,
}

impl<'a> Jury<'a> {
    /// `None` while too few are fresh (rule COND-P5).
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

    /// The patterns that a replica shows now.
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
        // COND-P3: of f faulty replicas it is one itself.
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

    /// COND-G4.
    pub(super) fn has_seen_votes(&self, replica: ReplicaIndex) -> bool {
        let has_seen = |(_, testimony, _): &&(_, &Testimony, _)| {
            let recent = |counter| testimony.recent.get(replica, counter);
            recent(ConductCounter::VotesAwaited) > recent(ConductCounter::VotesWithheld)
        };
        self.fresh.iter().filter(has_seen).count() >= self.size.one_honest()
    }
}

/// Of the peers that the observer hears; of two middle ones the lower, which a flooder is not.
fn median_messages(testimony: &Testimony) -> u64 {
    let messages = testimony.recent.iter().filter(|(_, counter, _)| *counter == ConductCounter::Messages);
    let mut messages: Vec<u64> = messages.map(|(.., recent)| recent).collect();
    messages.sort_unstable();
    messages.get(messages.len().saturating_sub(1) / 2).copied().unwrap_or(0)
}

/// COND-P1: what one observer's recent counts show.
fn testified(testimony: &Testimony, replica: ReplicaIndex, median: u64) -> [(Pattern, Showing); 7] {
    use ConductCounter::{
        Messages, OtherEndorsements, ProposalsAwaited, ProposalsLate, ProposalsWithheld, VotesAwaited,
        VotesLate, VotesWithheld,
    };
    let recent = |counter| testimony.recent.get(replica, counter);
    let share = |shown, of| Showing::Share(recent(shown), recent(of));
    // A replica votes several times for each turn as leader, and skips a vote whenever the others were quicker.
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
