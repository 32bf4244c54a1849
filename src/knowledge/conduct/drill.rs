//! Drills: trouble that operators cause on purpose, for a bounded time.
//!
//! Invariant: no trouble makes a replica sign or say anything false, and a drill has at most f replicas.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

use super::listed;
use quorate_types::{CommitteeSize, Digest, Millis, ReplicaIndex, UnixMillis, span_text};

/// The longest drill: the committee bears fewer real faults meanwhile.
pub const LONGEST_DRILL: Millis = Millis::from_secs(600);

/// The longest delay of a link or a disk: beyond the first timer it is the same as a cut, and what waits fills memory.
pub const LONGEST_DELAY: Millis = Millis::from_secs(2);

/// What the drilled replicas do.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Trouble {
    /// They keep their proposals to themselves.
    StopLeader {},
    /// They hold back everything that they send.
    DelayLinks {
        /// For how long.
        by_ms: Millis,
    },
    /// They send nothing to some peers, and take nothing from them while they have another.
    CutLinks {
        /// Which; all if it is empty.
        peers: BTreeSet<ReplicaIndex>,
    },
    /// Each flush of their journals takes longer.
    SlowDisk {
        /// How much.
        by_ms: Millis,
    },
    /// They close their connections to Postgres and open none.
    StopPostgres {},
    /// They turn telemetry away, as if their relays had stopped.
    StopRelay {},
}

/// A drill as operators ask for it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Drill {
    /// Who takes part.
    pub replicas: BTreeSet<ReplicaIndex>,
    /// What they do.
    pub trouble: Trouble,
    /// For how long.
    pub lasts_ms: Millis,
}

impl Drill {
    /// Checks the bounds.
    ///
    /// # Errors
    /// What is out of bounds, in words.
    pub fn check(&self, size: CommitteeSize) -> Result<(), String> {
        let (mut named, mut delay) = (self.replicas.clone(), None);
        match &self.trouble {
            Trouble::DelayLinks { by_ms } | Trouble::SlowDisk { by_ms } => delay = Some(*by_ms),
            Trouble::CutLinks { peers } => named.extend(peers),
            Trouble::StopLeader {} | Trouble::StopPostgres {} | Trouble::StopRelay {} => {}
        }
        if let Some(stranger) = named.iter().find(|replica| replica.as_usize() >= size.replicas()) {
            return Err(format!("there is no replica {stranger}"));
        }
        if !(1..=size.faults()).contains(&self.replicas.len()) {
            let (bears, named) = (size.faults(), self.replicas.len());
            return Err(format!(
                "it names {named} replicas; a drill needs one, and this committee bears {bears}"
            ));
        }
        if !(Millis::from_secs(1)..=LONGEST_DRILL).contains(&self.lasts_ms) {
            return Err(format!("a drill lasts 1s to {}", span_text(LONGEST_DRILL)));
        }
        if delay.is_some_and(|delay| delay == Millis::ZERO || delay > LONGEST_DELAY) {
            return Err(format!("a delay is 1ms to {}", span_text(LONGEST_DELAY)));
        }
        Ok(())
    }
}

impl fmt::Display for Drill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let replicas = listed(&self.replicas);
        match &self.trouble {
            Trouble::StopLeader {} => write!(f, "stop {replicas} as leader"),
            Trouble::DelayLinks { by_ms } => {
                write!(f, "delay the links of {replicas} by {}", span_text(*by_ms))
            }
            Trouble::CutLinks { peers } if peers.is_empty() => write!(f, "cut all links of {replicas}"),
            Trouble::CutLinks { peers } => write!(f, "cut the links of {replicas} to {}", listed(peers)),
            Trouble::SlowDisk { by_ms } => write!(f, "slow the disk of {replicas} by {}", span_text(*by_ms)),
            Trouble::StopPostgres {} => write!(f, "stop Postgres for {replicas}"),
            Trouble::StopRelay {} => write!(f, "stop the relay for {replicas}"),
        }?;
        write!(f, " for {}", span_text(self.lasts_ms))
    }
}

/// Why a drill ended.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "why", rename_all = "snake_case")]
pub enum DrillEnd {
    /// Its time was over.
    Completed,
    /// An operator ended it.
    Aborted {
        /// Which.
        operator: String,
    },
    /// A replica failed in earnest.
    Failure {
        /// Which.
        replica: ReplicaIndex,
    },
    /// The epoch ended.
    EpochEnded,
}

impl fmt::Display for DrillEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Completed => f.write_str("its time was over"),
            Self::Aborted { operator } => write!(f, "{operator} ended it"),
            Self::Failure { replica } => write!(f, "{replica} failed meanwhile"),
            Self::EpochEnded => f.write_str("the epoch ended"),
        }
    }
}

/// A drill that was ordered.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DrillRecord {
    /// SHA-256 of the request that began it.
    pub request: Digest,
    /// What was asked for.
    pub drill: Drill,
    /// Agreed time at its beginning.
    pub began_ms: UnixMillis,
    /// Why it ended; absent while it runs.
    pub end: Option<DrillEnd>,
}
