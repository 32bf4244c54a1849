//! Motions: actions on replicas that take effect only after operators of several owners have signed the same
//! request.
//!
//! The fold decides which signatures each motion needs (rule COND-M1). Invariant: signatures count together
//! only if they are for identical values.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

use super::{ConductSettings, Drill};
use quorate_types::ReplicaIndex;

/// An administrative action, such as quarantining a replica, that takes effect once enough operators have
/// signed it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Motion {
    /// Replace the conduct settings.
    Settings {
        /// The complete new settings.
        settings: ConductSettings,
    },
    /// End all sanctions against a replica, such as a quarantine, and restore its full standing.
    Lift {
        /// The replica to restore.
        replica: ReplicaIndex,
    },
    /// Quarantine a replica, so that the values in its reports are ignored. This is allowed only after the
    /// committee has proposed it because of persistent misbehaviour.
    Quarantine {
        /// The replica to quarantine.
        replica: ReplicaIndex,
    },
    /// Start a fault-injection drill.
    Drill {
        /// The drill to start.
        drill: Drill,
    },
    /// End the running fault-injection drill.
    EndDrill {},
}

impl fmt::Display for Motion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Settings { settings } => write!(f, "set {settings}"),
            Self::Lift { replica } => write!(f, "lift all restrictions on {replica}"),
            Self::Quarantine { replica } => write!(f, "quarantine {replica}"),
            Self::Drill { drill } => write!(f, "drill: {drill}"),
            Self::EndDrill {} => f.write_str("end the fault drill"),
        }
    }
}

/// A proposed action on replicas that still needs signatures from more operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OpenMotion {
    /// The proposed action.
    pub motion: Motion,
    /// The owners whose operators have signed the proposed action.
    pub signed_for: BTreeSet<String>,
    /// The number of additional owners whose operators must sign.
    pub missing: usize,
}
