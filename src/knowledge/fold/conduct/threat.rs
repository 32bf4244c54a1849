//! The threat level follows the danger, late enough not to flap (rule COND-T2).
//!
//! It does not say what the danger is. Invariant: the level is one that the danger has reached.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::conduct::{Fact, Threat, ThreatChange, ThreatLevel};
use quorate_types::{Epoch, Protocol, UnixMillis};

/// After so many judgements in a row the level rises: a replica that restarts is back by then.
const RISES_AFTER: usize = 3;

/// After so many it falls: an attacker that pauses gains little.
const FALLS_AFTER: usize = 30;

/// How many changes the state keeps; Postgres has all.
const MAX_HISTORY: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct ThreatGauge {
    pub(super) threat: Threat,
    /// The danger at the newest judgements, oldest first.
    dangers: Vec<ThreatLevel>,
}

impl ThreatGauge {
    pub(super) const fn level(&self) -> ThreatLevel {
        self.threat.level
    }

    /// Takes the danger at a judgement.
    pub(super) fn weigh(
        &mut self,
        danger: ThreatLevel,
        now: UnixMillis,
        reasons: Vec<String>,
    ) -> Option<Fact> {
        self.dangers.push(danger);
        self.dangers.drain(..self.dangers.len().saturating_sub(FALLS_AFTER));
        let newest =
            |judgements| self.dangers.rchunks_exact(judgements).next().into_iter().flatten().copied();
        let higher = newest(RISES_AFTER).min().filter(|level| *level > self.level());
        let lower = newest(FALLS_AFTER).max().filter(|level| *level < self.level());
        Some(self.record(ThreatChange { at_ms: now, level: higher.or(lower)?, reasons, switch: None }))
    }

    /// Takes the danger after an offence.
    pub(super) fn alert(
        &mut self,
        danger: ThreatLevel,
        now: UnixMillis,
        reasons: Vec<String>,
    ) -> Option<Fact> {
        (danger > self.level()).then(|| {
            self.dangers.clear();
            self.record(ThreatChange { at_ms: now, level: danger, reasons, switch: None })
        })
    }

    /// A standby root has ended the epoch.
    pub(super) fn switched(
        &mut self,
        switch: (Epoch, Protocol),
        now: UnixMillis,
        reasons: Vec<String>,
    ) -> Fact {
        self.record(ThreatChange { at_ms: now, level: self.level(), reasons, switch: Some(switch) })
    }

    fn record(&mut self, change: ThreatChange) -> Fact {
        let Threat { level, history } = &mut self.threat;
        *level = change.level;
        history.push(change.clone());
        history.drain(..history.len().saturating_sub(MAX_HISTORY));
        Fact::Threat { change }
    }
}
