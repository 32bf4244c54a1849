//! The owners' settings for detecting and responding to misbehaviour.
//!
//! Invariant: no setting lets f replicas establish a pattern, or lets a pattern start a quarantine
//! automatically.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::fmt;

use quorate_types::{CommitteeSize, Millis, Sensitivity, format_duration, on_off};

const MINUTE: Millis = Millis::from_secs(60);
const HOUR: Millis = MINUTE.times(60);
const DAY: Millis = HOUR.times(24);

/// The settings for detecting and responding to misbehaviour by replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ConductSettings {
    /// Whether sanctions against misbehaving replicas are enforced. If false, they are only reported.
    #[serde(with = "on_off")]
    #[cfg_attr(feature = "schema", schemars(with = "on_off::OnOff"))]
    pub respond: bool,
    /// The number of replicas that must observe a pattern of misbehaviour before it counts. 0 means f + 1,
    /// which is the minimum.
    pub witnesses: u16,
    /// How readily repeated misbehaviour by a replica is detected.
    pub sensitivity: Sensitivity,
    /// The duration of a replica's first quarantine.
    pub quarantine_ms: Millis,
    /// How long evidence against a replica is kept in the replicated state and in the signed document about
    /// that replica's conduct.
    pub retention_ms: Millis,
    /// Whether the cluster may switch its consensus protocol automatically, using roots that the owners
    /// signed in advance.
    #[serde(with = "on_off")]
    #[cfg_attr(feature = "schema", schemars(with = "on_off::OnOff"))]
    pub switch: bool,
    /// The minimum time between two automatic protocol switches.
    pub switch_pause_ms: Millis,
}

impl Default for ConductSettings {
    fn default() -> Self {
        Self {
            respond: false,
            witnesses: 0,
            sensitivity: Sensitivity::Normal,
            quarantine_ms: HOUR,
            retention_ms: DAY.times(90),
            switch: true,
            switch_pause_ms: HOUR,
        }
    }
}

impl ConductSettings {
    /// The maximum duration of a quarantine, regardless of the number of offences.
    pub const LONGEST_QUARANTINE: Millis = DAY.times(30);

    /// Returns the number of replicas that must observe a pattern of misbehaviour before it counts. The
    /// configured number is clamped to the committee size, which may have changed since it was set.
    #[must_use]
    pub fn required_observers(&self, size: CommitteeSize) -> usize {
        usize::from(self.witnesses).min(size.replicas() - 1).max(size.weak_quorum())
    }

    /// Checks that every setting is within its allowed range.
    pub fn check(&self, size: CommitteeSize) -> Result<(), String> {
        let least = size.weak_quorum();
        let most = size.replicas() - 1;
        // Zero selects the default of f + 1. The maximum is n - 1, because no replica observes itself.
        if self.witnesses != 0 && !(least..=most).contains(&usize::from(self.witnesses)) {
            return Err(format!(
                "witnesses must be between {least} and {most} in this committee, so that at least one \
                     of the replicas that must observe a misbehaviour is honest"
            ));
        }
        if !(MINUTE..=Self::LONGEST_QUARANTINE).contains(&self.quarantine_ms) {
            return Err("the quarantine duration must be between 1m and 30d".to_owned());
        }
        if !(HOUR..=DAY.times(3_650)).contains(&self.retention_ms) {
            return Err("the evidence retention must be between 1h and 3650d".to_owned());
        }
        if !(Millis::from_secs(10)..=DAY.times(365)).contains(&self.switch_pause_ms) {
            return Err("the time between protocol switches must be between 10s and 365d".to_owned());
        }
        Ok(())
    }
}

impl fmt::Display for ConductSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let on = |is_on| if is_on { "on" } else { "off" };
        // Zero selects the default.
        let witnesses = if self.witnesses == 0 { "f+1".to_owned() } else { self.witnesses.to_string() };
        write!(
            f,
            "respond {}, witnesses {witnesses}, sensitivity {}, quarantine {}, retention {}, switch {}, switch pause {}",
            on(self.respond),
            <&str>::from(self.sensitivity),
            format_duration(self.quarantine_ms),
            format_duration(self.retention_ms),
            on(self.switch),
            format_duration(self.switch_pause_ms),
        )
    }
}
