//! Drills: faults that operators inject on purpose, for a limited time.
//!
//! Invariant: no injected fault makes a replica sign or send anything false, and a drill involves at most f
//! replicas.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

use super::comma_separated;
use quorate_types::{CommitteeSize, Digest, Millis, ReplicaIndex, UnixMillis, format_duration};

/// The maximum duration of a fault-injection drill. It is limited because the committee tolerates fewer real
/// faults during a drill.
pub const MAX_DRILL_DURATION: Millis = Millis::from_secs(600);

/// The maximum network or disk delay that a drill may inject. It is limited because a delay beyond the
/// initial view timeout acts like a broken link. Delayed messages also use memory.
pub const MAX_INJECTED_DELAY: Millis = Millis::from_secs(2);

/// The fault that a fault-injection drill causes on the replicas that take part in it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
#[cfg_attr(feature = "schema", schemars(rename = "Trouble"))]
pub enum DrillFault {
    /// The replicas do not send their proposals.
    StopLeader {},
    /// The replicas delay every message that they send.
    DelayLinks {
        /// The delay added to each message.
        by_ms: Millis,
    },
    /// The affected replicas send nothing to the peers in `peers`. They also ignore messages from those
    /// peers, unless that would leave them with no connected peer.
    CutLinks {
        /// The peers to cut off. An empty set means all peers.
        peers: BTreeSet<ReplicaIndex>,
    },
    /// Each journal flush on the replicas is delayed.
    SlowDisk {
        /// The delay added to each flush.
        by_ms: Millis,
    },
    /// The replicas close their Postgres connections and do not reconnect.
    StopPostgres {},
    /// The replicas reject telemetry, as if their relays had stopped.
    StopRelay {},
}

/// A fault-injection drill that operators have requested: the fault, the affected replicas and the duration.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Drill {
    /// The replicas into which the fault is injected.
    pub replicas: BTreeSet<ReplicaIndex>,
    /// The fault to inject.
    pub trouble: DrillFault,
    /// The duration of the drill.
    pub lasts_ms: Millis,
}

impl Drill {
    /// Checks that the replicas, duration and delay are within the allowed limits.
    pub fn check(&self, size: CommitteeSize) -> Result<(), String> {
        let mut mentioned = self.replicas.clone();
        let mut delay = None;
        match &self.trouble {
            DrillFault::DelayLinks { by_ms } | DrillFault::SlowDisk { by_ms } => delay = Some(*by_ms),
            DrillFault::CutLinks { peers } => mentioned.extend(peers),
            DrillFault::StopLeader {} | DrillFault::StopPostgres {} | DrillFault::StopRelay {} => {}
        }
        if let Some(unknown) = mentioned.iter().find(|replica| replica.as_usize() >= size.replicas()) {
            return Err(format!("there is no replica {unknown}"));
        }
        if !(1..=size.max_faults()).contains(&self.replicas.len()) {
            let tolerated = size.max_faults();
            let count = self.replicas.len();
            return Err(format!(
                "the drill names {count} replicas; it must name at least one, and at most the {tolerated} \
                     that this committee can tolerate as faulty"
            ));
        }
        if !(Millis::from_secs(1)..=MAX_DRILL_DURATION).contains(&self.lasts_ms) {
            return Err(format!(
                "the drill duration must be between 1s and {}",
                format_duration(MAX_DRILL_DURATION)
            ));
        }
        if delay.is_some_and(|delay| delay == Millis::ZERO || delay > MAX_INJECTED_DELAY) {
            return Err(format!("the delay must be between 1ms and {}", format_duration(MAX_INJECTED_DELAY)));
        }
        Ok(())
    }
}

impl fmt::Display for Drill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let replicas = comma_separated(&self.replicas);
        match &self.trouble {
            DrillFault::StopLeader {} => write!(f, "skip the leader turns of {replicas}"),
            DrillFault::DelayLinks { by_ms } => {
                write!(f, "delay the links of {replicas} by {}", format_duration(*by_ms))
            }
            DrillFault::CutLinks { peers } if peers.is_empty() => write!(f, "cut all links of {replicas}"),
            DrillFault::CutLinks { peers } => {
                write!(f, "cut the links of {replicas} to {}", comma_separated(peers))
            }
            DrillFault::SlowDisk { by_ms } => {
                write!(f, "slow the disk of {replicas} by {}", format_duration(*by_ms))
            }
            DrillFault::StopPostgres {} => write!(f, "stop Postgres for {replicas}"),
            DrillFault::StopRelay {} => write!(f, "stop the relay for {replicas}"),
        }?;
        write!(f, " for {}", format_duration(self.lasts_ms))
    }
}

/// The reason that a drill ended.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "why", rename_all = "snake_case")]
pub enum DrillEnd {
    /// The drill ran for its full duration.
    Completed,
    /// An operator aborted the drill.
    Aborted {
        /// The name of the operator who aborted the drill.
        operator: String,
    },
    /// A replica had a real failure during the drill.
    Failure {
        /// The replica that failed.
        replica: ReplicaIndex,
    },
    /// The epoch ended during the drill.
    EpochEnded,
}

impl fmt::Display for DrillEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Completed => f.write_str("completed"),
            Self::Aborted { operator } => write!(f, "aborted by {operator}"),
            Self::Failure { replica } => write!(f, "aborted because {replica} had a real failure"),
            Self::EpochEnded => f.write_str("the epoch ended"),
        }
    }
}

/// The record of a running or finished drill.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DrillRecord {
    /// The SHA-256 digest of the operator request that started the drill.
    pub request: Digest,
    /// The requested drill.
    pub drill: Drill,
    /// The agreed time at which the drill started.
    pub began_ms: UnixMillis,
    /// The reason that the drill ended. Absent while it is running.
    pub end: Option<DrillEnd>,
}
