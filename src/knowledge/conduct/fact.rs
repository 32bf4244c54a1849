//! Facts: each change in what the committee holds of its members, with its reasons. Operators read them as events and in Postgres.
//!
//! Invariant: a committee without trouble has none.

use serde::{Deserialize, Serialize};
use std::fmt;
use strum::IntoStaticStr;

use super::{ConductSettings, Drill, DrillEnd, NotedPattern, Pattern, Response, Standby, ThreatChange};
use quorate_types::ReplicaIndex;

/// One change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Fact {
    /// A pattern begins.
    PatternBegan {
        /// Whose.
        replica: ReplicaIndex,
        /// Which, and who saw it.
        noted: NotedPattern,
    },
    /// A pattern is over.
    PatternEnded {
        /// Whose.
        replica: ReplicaIndex,
        /// Which.
        pattern: Pattern,
    },
    /// A replica's standing is another one.
    Standing {
        /// Whose.
        replica: ReplicaIndex,
        /// From 0 to 100.
        standing: u8,
    },
    /// A response begins.
    ResponseBegan {
        /// To whom.
        replica: ReplicaIndex,
        /// Which.
        response: Response,
        /// Whether it takes effect; otherwise it is what would happen with `respond` on.
        in_force: bool,
        /// Why.
        reasons: Vec<String>,
    },
    /// A response is over.
    ResponseEnded {
        /// To whom.
        replica: ReplicaIndex,
        /// Which.
        response: Response,
    },
    /// A replica says that it no longer hears a peer, or does again.
    Link {
        /// Who says so.
        replica: ReplicaIndex,
        /// Of whom.
        peer: ReplicaIndex,
        /// Whether it hears it.
        heard: bool,
    },
    /// The threat level is another one, or has begun an epoch.
    Threat {
        /// Which, and why.
        change: ThreatChange,
    },
    /// Other settings are in force.
    Settings {
        /// They.
        settings: ConductSettings,
    },
    /// A root waits for the threat level that recommends its protocol.
    Standby {
        /// Which.
        root: Standby,
    },
    /// A drill begins.
    DrillBegan {
        /// Which.
        drill: Drill,
    },
    /// It is over.
    DrillEnded {
        /// Why.
        end: DrillEnd,
    },
}

impl Fact {
    /// The name of its kind in JSON, in the store and as a label.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        self.into()
    }

    /// Whom it is about, unless that is the whole committee.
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

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PatternBegan { replica, noted } => write!(f, "{replica} shows the pattern {noted}"),
            Self::PatternEnded { replica, pattern } => {
                write!(f, "{replica} no longer shows the pattern {pattern}")
            }
            Self::Standing { replica, standing } => write!(f, "{replica} has a standing of {standing}"),
            Self::ResponseBegan { replica, response, in_force, reasons } => {
                let only = if *in_force { "" } else { " (only shown: respond is off)" };
                write!(f, "response to {replica}: {response}{only}, for {}", reasons.join(", "))
            }
            Self::ResponseEnded { replica, response } => {
                write!(f, "response to {replica} is over: {response}")
            }
            Self::Link { replica, peer, heard: true } => write!(f, "{replica} hears {peer} again"),
            Self::Link { replica, peer, heard: false } => write!(f, "{replica} does not hear {peer}"),
            Self::Threat { change } => change.fmt(f),
            Self::Settings { settings } => write!(f, "settings in force: {settings}"),
            Self::Standby { root } => root.fmt(f),
            Self::DrillBegan { drill } => write!(f, "a drill begins: {drill}"),
            Self::DrillEnded { end } => write!(f, "the drill is over: {end}"),
        }
    }
}
