//! Motions: what operators of several owners must ask for alike before it is done about replicas.
//!
//! Whose signatures each needs is the fold's to say (rule COND-M1). Invariant: operators agree only by signing equal values.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

use super::{ConductSettings, Drill};
use quorate_types::ReplicaIndex;

/// A motion.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Motion {
    /// These settings are to be in force.
    Settings {
        /// All of them.
        settings: ConductSettings,
    },
    /// All responses to a replica end, and its standing is whole again.
    Lift {
        /// Which.
        replica: ReplicaIndex,
    },
    /// A quarantine that patterns have proposed begins.
    Quarantine {
        /// Whose.
        replica: ReplicaIndex,
    },
    /// A drill begins.
    Drill {
        /// Which.
        drill: Drill,
    },
    /// The drill that runs ends.
    EndDrill {},
}

impl fmt::Display for Motion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Settings { settings } => write!(f, "set {settings}"),
            Self::Lift { replica } => write!(f, "lift all responses to {replica}"),
            Self::Quarantine { replica } => write!(f, "quarantine {replica}"),
            Self::Drill { drill } => write!(f, "drill: {drill}"),
            Self::EndDrill {} => f.write_str("end the drill"),
        }
    }
}

/// A motion that waits for signatures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OpenMotion {
    /// The motion.
    pub motion: Motion,
    /// The owners whose operators have signed it.
    pub signed_for: BTreeSet<String>,
    /// How many more owners' operators must.
    pub missing: usize,
}
