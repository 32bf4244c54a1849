//! Conduct facts: changes to the agreed conduct state, with their reasons. Operators read them as events and
//! in Postgres.
//!
//! Invariant: a healthy committee produces no facts.

use serde::{Deserialize, Serialize};
use std::fmt;
use strum::IntoStaticStr;

use super::{
    ActivePattern, ConductPattern, ConductResponse, ConductSettings, Drill, DrillEnd, StandbyRootSummary,
    ThreatChange,
};
use quorate_types::ReplicaIndex;

/// An event that records one change in how the committee assesses or responds to its replicas' conduct.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ConductFact {
    /// A replica started to show a pattern of misbehaviour.
    PatternBegan {
        /// The replica that shows the pattern.
        replica: ReplicaIndex,
        /// The kind of repeated misbehaviour, and the replicas that observed it.
        noted: ActivePattern,
    },
    /// A replica no longer shows a pattern of misbehaviour.
    PatternEnded {
        /// The replica that showed the pattern.
        replica: ReplicaIndex,
        /// The kind of repeated misbehaviour that ended.
        pattern: ConductPattern,
    },
    /// A replica's standing changed.
    Standing {
        replica: ReplicaIndex,
        /// The new standing, from 0 to 100.
        standing: u8,
    },
    /// The committee started a sanction, such as a quarantine, in response to a replica's conduct.
    ResponseBegan {
        /// The replica against which the sanction is imposed.
        replica: ReplicaIndex,
        /// The sanction that started, such as a quarantine.
        response: ConductResponse,
        /// Whether the sanction against the replica is enforced. If not, this entry only shows what would
        /// happen with the `respond` setting on.
        in_force: bool,
        /// The reasons for the sanction against the replica.
        reasons: Vec<String>,
    },
    /// The committee ended a sanction, such as a quarantine, that it imposed in response to a replica's
    /// conduct.
    ResponseEnded {
        /// The replica against which the sanction was imposed.
        replica: ReplicaIndex,
        /// The sanction that ended, such as a quarantine.
        response: ConductResponse,
    },
    /// A replica reported that it stopped or resumed receiving messages from a peer.
    Link {
        /// The reporting replica.
        replica: ReplicaIndex,
        peer: ReplicaIndex,
        /// Whether the replica now receives messages from the peer.
        heard: bool,
    },
    /// The cluster-wide threat level changed, or triggered a new epoch with a different consensus protocol.
    Threat {
        /// The new cluster-wide threat level and the reasons for it.
        change: ThreatChange,
    },
    /// The conduct settings changed.
    Settings { settings: ConductSettings },
    /// A root that the owners signed in advance was queued. It takes effect when the cluster-wide threat
    /// level recommends its consensus protocol.
    Standby {
        /// The queued root, which the owners signed in advance to switch the consensus protocol.
        root: StandbyRootSummary,
    },
    /// A fault-injection drill started.
    DrillBegan {
        /// The drill that started.
        drill: Drill,
    },
    DrillEnded {
        /// The reason that the drill ended.
        end: DrillEnd,
    },
}

impl ConductFact {
    /// Returns the name of the variant, as used in JSON, in Postgres and as a metric label.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        self.into()
    }

    /// Returns the replica that this event is about, or `None` if it is about the whole committee.
    #[must_use]
    pub const fn replica(&self) -> Option<ReplicaIndex> {
        match self {
            Self::PatternBegan { replica, .. }
            | Self::PatternEnded { replica, .. }
            | Self::Standing { replica, .. }
            | Self::ResponseBegan { replica, .. }
            | Self::ResponseEnded { replica, .. }
            | Self::Link { replica, .. } => Some(*replica),
            Self::Threat { .. }
            | Self::Settings { .. }
            | Self::Standby { .. }
            | Self::DrillBegan { .. }
            | Self::DrillEnded { .. } => None,
        }
    }
}

impl fmt::Display for ConductFact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PatternBegan { replica, noted } => {
                write!(f, "{replica} shows the misbehaviour pattern {noted}")
            }
            Self::PatternEnded { replica, pattern } => {
                write!(f, "{replica} no longer shows the misbehaviour pattern {pattern}")
            }
            Self::Standing { replica, standing } => write!(f, "{replica} has a standing of {standing}"),
            Self::ResponseBegan { replica, response, in_force, reasons } => {
                let note = if *in_force { "" } else { " (not enforced: the `respond` setting is off)" };
                write!(
                    f,
                    "response to misbehaviour of {replica} started: {response}{note}, because of {}",
                    reasons.join(", ")
                )
            }
            Self::ResponseEnded { replica, response } => {
                write!(f, "response to misbehaviour of {replica} ended: {response}")
            }
            Self::Link { replica, peer, heard: true } => {
                write!(f, "{replica} receives messages from {peer} again")
            }
            Self::Link { replica, peer, heard: false } => {
                write!(f, "{replica} receives no messages from {peer}")
            }
            Self::Threat { change } => change.fmt(f),
            Self::Settings { settings } => write!(f, "conduct settings changed: {settings}"),
            Self::Standby { root } => root.fmt(f),
            Self::DrillBegan { drill } => write!(f, "drill started: {drill}"),
            Self::DrillEnded { end } => write!(f, "drill ended: {end}"),
        }
    }
}
