//! Applies hysteresis to the cluster-wide threat level so that it does not flap (rule COND-T2).
//!
//! The caller computes the level that each single evaluation indicates. Invariant: the threat level is always
//! one that the indicated level has reached.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::conduct::{ConductFact, Threat, ThreatChange, ThreatLevel};
use quorate_types::{Epoch, Protocol, UnixMillis};

/// The cluster-wide threat level rises after this many consecutive conduct evaluations indicate a higher
/// level. A restarting replica is back up by then.
const EVALUATIONS_TO_RAISE_LEVEL: usize = 3;

/// The cluster-wide threat level falls after this many consecutive conduct evaluations indicate a lower
/// level. The number is large so that an attacker gains little by pausing.
const EVALUATIONS_TO_LOWER_LEVEL: usize = 30;

/// The number of changes of the cluster-wide threat level that are kept in the replicated state. Postgres
/// stores the full history.
const MAX_HISTORY: usize = 32;

/// The cluster-wide threat level, and the recent evaluations that may change it.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct ThreatLevelTracker {
    pub(super) threat: Threat,
    /// The threat levels that the most recent conduct evaluations indicated, oldest first.
    indicated_levels: Vec<ThreatLevel>,
}

impl ThreatLevelTracker {
    pub(super) const fn level(&self) -> ThreatLevel {
        self.threat.level
    }

    /// Records the threat level that one conduct evaluation indicates. Returns an event if the cluster-wide
    /// threat level changes as a result.
    pub(super) fn update(
        &mut self,
        indicated: ThreatLevel,
        now: UnixMillis,
        reasons: Vec<String>,
    ) -> Option<ConductFact> {
        self.indicated_levels.push(indicated);
        let surplus = self.indicated_levels.len().saturating_sub(EVALUATIONS_TO_LOWER_LEVEL);
        self.indicated_levels.drain(..surplus);

        // The newest `count` levels, or none until there have been that many evaluations.
        let last_levels =
            |count| self.indicated_levels.rchunks_exact(count).next().unwrap_or_default().iter().copied();
        // The level moves only as far as all of the recent evaluations agree, so that it does not flap.
        let lowest_recent = last_levels(EVALUATIONS_TO_RAISE_LEVEL).min();
        let highest_recent = last_levels(EVALUATIONS_TO_LOWER_LEVEL).max();
        let level = match (lowest_recent, highest_recent) {
            (Some(lowest), _) if lowest > self.level() => lowest,
            (_, Some(highest)) if highest < self.level() => highest,
            (_, _) => return None,
        };
        Some(self.record_level_change(ThreatChange { at_ms: now, level, reasons, switch: None }))
    }

    /// Raises the cluster-wide threat level to `indicated` immediately after a proven offence, if that is
    /// higher than the current level.
    pub(super) fn raise_immediately(
        &mut self,
        indicated: ThreatLevel,
        now: UnixMillis,
        reasons: Vec<String>,
    ) -> Option<ConductFact> {
        if indicated <= self.level() {
            return None;
        }
        // The evaluations from before the offence must not lower the level again.
        self.indicated_levels.clear();
        Some(self.record_level_change(ThreatChange { at_ms: now, level: indicated, reasons, switch: None }))
    }

    /// Records in the threat history that a pre-signed root has ended the epoch to switch the consensus
    /// protocol.
    pub(super) fn record_protocol_switch(
        &mut self,
        epoch: Epoch,
        protocol: Protocol,
        now: UnixMillis,
        reasons: Vec<String>,
    ) -> ConductFact {
        self.record_level_change(ThreatChange {
            at_ms: now,
            level: self.level(),
            reasons,
            switch: Some((epoch, protocol)),
        })
    }

    fn record_level_change(&mut self, change: ThreatChange) -> ConductFact {
        let Threat { level, history } = &mut self.threat;
        *level = change.level;
        history.push(change.clone());
        history.drain(..history.len().saturating_sub(MAX_HISTORY));
        ConductFact::Threat { change }
    }
}
