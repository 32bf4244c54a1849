//! Detects patterns of misbehaviour from the observers' counts and from the log (rules COND-P1 to COND-P5).
//!
//! Invariant: a pattern that is based on observers' counts was reported by at least one honest observer.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use super::observer_record::{INCIDENT_FIXED_POINT_SCALE, ObserverRecord, decay_count};
use crate::conduct::{ActivePattern, ConductPattern, ConductSettings};
use quorate_types::{CommitteeSize, ConductCounter, ReplicaIndex, Sensitivity, UnixMillis};

/// A replica is flooding if it sends more than this multiple of the median peer's messages. A long-serving
/// leader or a replica that is catching up sends up to twice the median.
const FLOOD_THRESHOLD_MULTIPLIER: u64 = 4;

/// The number of excess messages that count as one incident of misbehaviour when a replica floods its peers.
const FLOOD_MESSAGES_PER_INCIDENT: u64 = 16;

/// The kinds of repeated misbehaviour that a replica currently shows, each with its details.
pub(super) type MisbehaviourPatterns = BTreeMap<ConductPattern, ActivePattern>;

/// Decaying counts of one replica's misbehaviour that is visible in the consensus log, such as missing or
/// outlying reports. They are in fixed point with unit [`INCIDENT_FIXED_POINT_SCALE`] (rule COND-P4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct LoggedIncidents {
    pub(super) windows: u64,
    pub(super) unreported: u64,
    pub(super) outlying: u64,
    pub(super) false_statements: u64,
}

impl LoggedIncidents {
    pub(super) const fn apply_decay(self) -> Self {
        Self {
            windows: decay_count(self.windows),
            unreported: decay_count(self.unreported),
            outlying: decay_count(self.outlying),
            false_statements: decay_count(self.false_statements),
        }
    }
}

/// The recent incidents of one kind of misbehaviour, and the total number of opportunities for it, in fixed
/// point with unit [`INCIDENT_FIXED_POINT_SCALE`].
#[derive(Clone, Copy)]
enum IncidentCount {
    /// The number of incidents and the number of opportunities. Both the incident count and its percentage
    /// must reach a threshold, because honest replicas cause some of these incidents too.
    Ratio(u64, u64),
    /// The number of incidents and the number of opportunities. Only the incident count must reach a
    /// threshold.
    Absolute(u64, u64),
}

impl IncidentCount {
    /// Returns the incidents as a percentage of the opportunities for them, or `None` if they are below the
    /// thresholds that `sensitivity` selects (COND-P1). The thresholds are halved for a misbehaviour that
    /// `is_already_reported`, so that it does not flap.
    fn percent_if_significant(self, sensitivity: Sensitivity, is_already_reported: bool) -> Option<u8> {
        // The minimum is 3, 2 or 1.5 incidents. Counts are in fixed point, because they decay with each
        // window.
        let (min_incidents, min_percent) = match sensitivity {
            Sensitivity::Low => (3 * INCIDENT_FIXED_POINT_SCALE, 75),
            Sensitivity::Normal => (2 * INCIDENT_FIXED_POINT_SCALE, 50),
            Sensitivity::High => (3 * INCIDENT_FIXED_POINT_SCALE / 2, 30),
        };
        let (incidents, opportunities, min_percent) = match self {
            Self::Ratio(incidents, opportunities) => (incidents, opportunities, min_percent),
            // An absolute count is significant at any percentage.
            Self::Absolute(incidents, opportunities) => (incidents, opportunities, 0),
        };
        // The lower bounds keep the result within 100% and avoid a division by zero.
        let total = opportunities.max(incidents).max(1);
        let percent = u8::try_from((u128::from(incidents) * 100).div_ceil(u128::from(total))).ok()?;
        let is_significant = if is_already_reported {
            incidents >= min_incidents / 2 && percent >= min_percent / 2
        } else {
            incidents >= min_incidents && percent >= min_percent
        };
        is_significant.then_some(percent)
    }
}

/// The replicas whose statements about their peers are recent enough to be used in a conduct evaluation.
pub(super) struct RecentObservers<'a> {
    /// For each replica with a recent conduct statement: its index, its counts about its peers, and the
    /// median number of messages that it recently received per peer.
    fresh: Vec<(ReplicaIndex, &'a ObserverRecord, u64)>,
    size: CommitteeSize,
    settings: &'a ConductSettings,
}

impl<'a> RecentObservers<'a> {
    /// Collects the observers whose conduct statements are recent enough to count. Returns `None` if there
    /// are fewer than f + 1 (rule COND-P5).
    pub(super) fn new(
        records: &'a [ObserverRecord],
        size: CommitteeSize,
        settings: &'a ConductSettings,
    ) -> Option<Self> {
        let fresh = size.indices().zip(records).filter(|(_, record)| record.has_recent_statement());
        let fresh: Vec<_> =
            fresh.map(|(observer, record)| (observer, record, median_messages(record))).collect();
        (fresh.len() >= size.weak_quorum()).then_some(Self { fresh, size, settings })
    }

    /// Returns, for each kind of misbehaviour, the observers that accuse `replica` of it, each with the
    /// percentage of opportunities in which it saw an incident. Lower thresholds apply to
    /// `previous_patterns`, the kinds that the previous evaluation reported.
    fn collect_accusations(
        &self,
        replica: ReplicaIndex,
        previous_patterns: &MisbehaviourPatterns,
    ) -> BTreeMap<ConductPattern, Vec<(u8, ReplicaIndex)>> {
        const TOTAL_SILENCE_PERCENT: u8 = 100;
        let peers = || self.fresh.iter().filter(|(observer, ..)| *observer != replica);
        let receivers = peers().filter(|(_, record, _)| record.receives_steadily_from(replica)).count();

        // COND-P3: decide what it means if an observer receives nothing from the replica. If an honest peer
        // still does, the replica sends selectively. Otherwise it is down.
        //
        // Here f receivers are enough, not f + 1. If the replica is faulty, at most f - 1 others are, so one
        // of those receivers is honest. With f = 0, there must still be one receiver.
        let silence_pattern = if receivers >= self.size.max_faults().max(1) {
            ConductPattern::Selective
        } else {
            ConductPattern::Absent
        };
        let mut accusations: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (observer, record, median_messages) in peers() {
            if record.silent_peers().any(|peer| peer == replica) {
                accusations.entry(silence_pattern).or_default().push((TOTAL_SILENCE_PERCENT, *observer));
            }
            for (pattern, incidents) in observed_incidents(record, replica, *median_messages) {
                let is_already_reported = previous_patterns.contains_key(&pattern);
                let percent =
                    incidents.percent_if_significant(self.settings.sensitivity, is_already_reported);
                accusations.entry(pattern).or_default().extend(percent.map(|percent| (percent, *observer)));
            }
        }
        accusations
    }

    /// Returns the kinds of repeated misbehaviour that a replica currently shows. `logged` counts the
    /// incidents that the log shows, and `previous_patterns` holds the patterns of the previous evaluation.
    pub(super) fn detect_misbehaviour(
        &self,
        replica: ReplicaIndex,
        logged: &LoggedIncidents,
        previous_patterns: &MisbehaviourPatterns,
        now: UnixMillis,
    ) -> MisbehaviourPatterns {
        let needed = self.settings.required_observers(self.size);
        let sensitivity = self.settings.sensitivity;
        let accusations = self.collect_accusations(replica, previous_patterns);
        let build_pattern = |pattern, percent, witnesses| {
            let since_ms = previous_patterns.get(&pattern).map_or(now, |active| active.since_ms);
            ActivePattern { pattern, since_ms, witnesses, percent }
        };
        let mut found = MisbehaviourPatterns::new();
        for (pattern, mut accusations) in accusations {
            // COND-P2: the percentage is the highest that `needed` observers reach, so liars cannot raise it.
            accusations.sort_unstable_by(|one, other| other.cmp(one));
            let Some(&(percent, _)) = accusations.get(needed - 1) else { continue };
            let witnesses = accusations.into_iter().map(|(_, observer)| observer).collect();
            found.insert(pattern, build_pattern(pattern, percent, witnesses));
        }
        // COND-P4: the log shows these patterns, so they need no observers.
        for (pattern, incidents) in logged_incidents(logged) {
            if let Some(percent) =
                incidents.percent_if_significant(sensitivity, previous_patterns.contains_key(&pattern))
            {
                found.insert(pattern, build_pattern(pattern, percent, BTreeSet::new()));
            }
        }
        if found.contains_key(&ConductPattern::Absent) {
            // COND-P3: being down explains the other patterns, so report only the absence.
            found.retain(|pattern, _| *pattern == ConductPattern::Absent);
        }
        found
    }

    /// Returns whether f + 1 observers have recently seen the replica vote (COND-G4).
    pub(super) fn has_seen_votes(&self, replica: ReplicaIndex) -> bool {
        let has_seen = |(_, record, _): &&(_, &ObserverRecord, _)| {
            let recent = |counter| record.recent.get(replica, counter);
            recent(ConductCounter::VotesAwaited) > recent(ConductCounter::VotesWithheld)
        };
        self.fresh.iter().filter(has_seen).count() >= self.size.weak_quorum()
    }
}

/// Returns the median of the recent message counts of the peers from which the observer receives messages. Of
/// two middle values it returns the lower, so that a flooding peer cannot be the median.
fn median_messages(record: &ObserverRecord) -> u64 {
    let messages = record.recent.iter().filter(|(_, counter, _)| *counter == ConductCounter::Messages);
    let mut messages: Vec<u64> = messages.map(|(.., recent)| recent).collect();
    messages.sort_unstable();
    messages.get(messages.len().saturating_sub(1) / 2).copied().unwrap_or(0)
}

/// Returns the incident count for each kind of misbehaviour, according to one observer's recent counts
/// (COND-P1). `median` is the number of messages that the observer received from its median peer.
fn observed_incidents(
    record: &ObserverRecord,
    replica: ReplicaIndex,
    median: u64,
) -> [(ConductPattern, IncidentCount); 7] {
    use ConductCounter::{
        Messages, OtherEndorsements, ProposalsAwaited, ProposalsLate, ProposalsWithheld, VotesAwaited,
        VotesLate, VotesWithheld,
    };
    let recent = |counter| record.recent.get(replica, counter);
    let ratio = |incidents, opportunities| IncidentCount::Ratio(recent(incidents), recent(opportunities));
    // Halve the vote counts: a replica votes several times for each turn as leader, and skips a vote whenever
    // the others were faster.
    let vote_ratio = |incidents| IncidentCount::Ratio(recent(incidents) / 2, recent(VotesAwaited) / 2);
    let unsound = ConductCounter::UNSOUND.into_iter().map(recent).fold(0, u64::saturating_add);
    let excess_messages = recent(Messages).saturating_sub(median.saturating_mul(FLOOD_THRESHOLD_MULTIPLIER));
    [
        (ConductPattern::WithholdsVotes, vote_ratio(VotesWithheld)),
        (ConductPattern::LateVotes, vote_ratio(VotesLate)),
        (ConductPattern::WithholdsProposals, ratio(ProposalsWithheld, ProposalsAwaited)),
        (ConductPattern::LateProposals, ratio(ProposalsLate, ProposalsAwaited)),
        (
            ConductPattern::Flooding,
            IncidentCount::Absolute(
                excess_messages / FLOOD_MESSAGES_PER_INCIDENT,
                recent(Messages) / FLOOD_MESSAGES_PER_INCIDENT,
            ),
        ),
        (ConductPattern::UnsoundMessages, IncidentCount::Absolute(unsound, recent(Messages))),
        (
            ConductPattern::OtherEndorsements,
            IncidentCount::Absolute(recent(OtherEndorsements), recent(Messages)),
        ),
    ]
}

fn logged_incidents(logged: &LoggedIncidents) -> [(ConductPattern, IncidentCount); 3] {
    [
        (ConductPattern::Lagging, IncidentCount::Ratio(logged.unreported, logged.windows)),
        (ConductPattern::OutlyingReports, IncidentCount::Ratio(logged.outlying, logged.windows)),
        (ConductPattern::FalseStatements, IncidentCount::Absolute(logged.false_statements, logged.windows)),
    ]
}
