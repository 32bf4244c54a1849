//! The scenario of a seed: the committee, its adversaries, the faults and the submissions. All are generated
//! before the run starts.
//!
//! This module only describes a run and executes nothing. Invariant: at most f replicas are adversaries,
//! unless a test overrides that.

mod draw;

use std::sync::Arc;

use crate::{
    adversary::{AdversaryKind, TwinSchedule},
    disk::Crash,
    net::LinkConditions,
    node::{InjectedBug, SimClock},
    requests::ScheduledRequest,
    stress::StressKind,
    telemetry::SimulatedTelemetry,
};
use quorate_types::{Protocol, ReplicaIndex};

/// A fault to inject, or a step that prepares one.
#[derive(Clone, Debug)]
pub enum ScenarioFault {
    /// One direction of a link is cut temporarily.
    Cut {
        /// The sending replica.
        from: ReplicaIndex,
        /// The receiving replica.
        to: ReplicaIndex,
        /// The duration of the cut, in milliseconds.
        for_ms: u64,
    },
    /// All links between a group of replicas and the rest are cut temporarily, in both directions.
    Partition {
        /// The replicas on one side of the partition.
        part: Vec<ReplicaIndex>,
        /// The duration of the partition, in milliseconds.
        for_ms: u64,
    },
    /// A replica crashes after `after_outputs` more outputs, and stays down for `away_ms`.
    Crash {
        /// The replica that crashes.
        replica: ReplicaIndex,
        /// The number of outputs that the replica still executes before it crashes.
        after_outputs: u64,
        /// The kind of crash.
        crash: Crash,
        /// The replica's downtime, in milliseconds.
        away_ms: u64,
    },
    /// One direction of a link stalls temporarily, and then delivers all queued messages.
    Clog {
        /// The sending replica.
        from: ReplicaIndex,
        /// The receiving replica.
        to: ReplicaIndex,
        /// The duration of the stall, in milliseconds.
        for_ms: u64,
    },
    /// Messages to and from a replica are delayed temporarily.
    Slow {
        /// The slow replica.
        replica: ReplicaIndex,
        /// The maximum extra delay, in milliseconds.
        by_ms: u64,
        /// The duration of the fault, in milliseconds.
        for_ms: u64,
    },
    /// All links drop messages above a size limit until all faults end.
    Narrow {
        /// The size of the largest message that is delivered, in bytes.
        most_bytes: usize,
    },
    /// A replica's clock jumps forward, as it does after a machine was suspended.
    Leap {
        /// The replica whose clock jumps.
        replica: ReplicaIndex,
        /// The size of the jump, in milliseconds.
        by_ms: u64,
    },
    /// A replica's wall clock is permanently set to a wrong time. For reports, it counts as one of the f
    /// faulty replicas.
    SetClock {
        /// The replica whose wall clock is set.
        replica: ReplicaIndex,
        /// The offset from the true time, in milliseconds.
        skew_ms: i64,
    },
    /// The next sync of a replica's disk fails. Later syncs succeed.
    SyncFails {
        /// The replica whose sync fails.
        replica: ReplicaIndex,
    },
    /// A replica's disk is temporarily full.
    Full {
        /// The replica whose disk is full.
        replica: ReplicaIndex,
        /// The duration of the fault, in milliseconds.
        for_ms: u64,
    },
    /// A replica loses power and its disk is damaged. It counts as one of the f faulty replicas.
    Damage {
        /// The replica whose disk is damaged.
        replica: ReplicaIndex,
        /// The kind of damage.
        damage: DiskDamage,
        /// The replica's downtime, in milliseconds.
        away_ms: u64,
    },
    /// The durable contents of a replica's disk are copied, so that the disk can later revert to them.
    Copy {
        /// The replica whose disk is copied.
        replica: ReplicaIndex,
    },
}

/// A kind of disk damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskDamage {
    /// One bit flips.
    Rot,
    /// The disk reverts to an earlier copy.
    OlderCopy,
    /// The disk is lost permanently, and its replica never restarts.
    Gone,
}

impl ScenarioFault {
    /// Returns the fault's name for the simulation report.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Cut { .. } => "cut",
            Self::Partition { .. } => "partition",
            Self::Crash { .. } => "crash",
            Self::Clog { .. } => "clogged link",
            Self::Slow { .. } => "slow replica",
            Self::Narrow { .. } => "narrow links",
            Self::Leap { .. } => "clock leapt",
            Self::SetClock { .. } => "wall clock set",
            Self::SyncFails { .. } => "failing sync",
            Self::Full { .. } => "full disk",
            Self::Damage { damage: DiskDamage::Rot, .. } => "bit rot",
            Self::Damage { damage: DiskDamage::OlderCopy, .. } => "older copy of the journal",
            Self::Damage { damage: DiskDamage::Gone, .. } => "gone for good",
            Self::Copy { .. } => "journal copied",
        }
    }
}

/// An attack on the batches in which replicas distribute commands. Adversaries run it in addition to their
/// usual behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchAttack {
    /// Adversaries send their batches to only half of the replicas.
    Withholds,
    /// Adversaries send two different versions of their batches.
    TwoForms,
    /// The adversaries' block outlines (proposals that refer to commands by batch) reference commands other
    /// than those that they signed.
    OtherCommands,
    /// The adversaries' batches, and their proposals that reference batches, exceed the size limits.
    TooLarge,
    /// The adversaries' proposals reference a batch that was never sent in this epoch, and the adversaries
    /// ignore requests for it.
    NeverDelivers,
}

impl BatchAttack {
    /// All batch attacks.
    pub const ALL: [Self; 5] =
        [Self::Withholds, Self::TwoForms, Self::OtherCommands, Self::TooLarge, Self::NeverDelivers];
}

/// A client's command.
#[derive(Clone, Debug)]
pub struct ClientSubmission {
    /// The time of the submission, in milliseconds.
    pub at_ms: u64,
    /// The replica that receives the command.
    pub at: ReplicaIndex,
    /// The command's body, which several commands may share.
    pub body: Vec<u8>,
}

/// The complete description of one simulation run.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The seed.
    pub seed: u64,
    /// The number of replicas, n.
    pub replicas: usize,
    /// The consensus protocol.
    pub protocol: Protocol,
    /// The Byzantine replicas and their behaviour.
    pub adversaries: Vec<(ReplicaIndex, AdversaryKind)>,
    /// Whether adversaries submit the same reports as honest replicas, so that only their specific attack
    /// exposes them.
    pub adversaries_report: bool,
    /// The attack that adversaries run on command batches, or `None` if proposals carry their commands
    /// instead of referring to batches.
    pub batches: Option<BatchAttack>,
    /// The replicas whose disks will be damaged. Together with the adversaries they number at most f.
    pub damaged: Vec<(ReplicaIndex, DiskDamage)>,
    /// For an adversary that runs two instances with one key, the schedule of which instance each replica is
    /// connected to, by replica index. The entry of an adversary is `None`.
    pub sides: TwinSchedule,
    /// The deliberate bugs to inject, each with its replica.
    pub plants: Vec<(ReplicaIndex, InjectedBug)>,
    /// The time at which all faults end, in milliseconds.
    pub heal_ms: u64,
    /// The network conditions until `heal_ms`.
    pub weather: LinkConditions,
    /// The faults to inject, each with its time in milliseconds.
    pub faults: Vec<(u64, ScenarioFault)>,
    /// The clients' commands.
    pub submissions: Vec<ClientSubmission>,
    /// The scheduled operator requests. Empty if the replicas run only consensus.
    pub errands: Vec<ScheduledRequest>,
    /// The replicas' clocks, by replica index.
    pub clocks: Vec<SimClock>,
    /// The journals' segment size in bytes.
    pub segment_bytes: u64,
    /// The number of heights between checkpoints. Zero disables checkpoints.
    pub checkpoint_interval: u64,
    /// The replica that starts late with an empty disk, and its start time in milliseconds.
    pub joins: Option<(ReplicaIndex, u64)>,
    /// The telemetry that the monitors receive. If `None`, the replicas run only consensus and the cluster
    /// has idle phases.
    pub telemetry: Option<Arc<SimulatedTelemetry>>,
    /// The kind of stress test, or `None` for a random scenario.
    pub stress: Option<StressKind>,
}

impl Scenario {
    /// Returns whether PBFT sends suspicions (non-binding requests for a later view). A fifth of the random
    /// scenarios do not, and change views as under earlier versions of the rules.
    #[must_use]
    pub const fn uses_suspicions(&self) -> bool {
        self.stress.is_some() || !self.seed.is_multiple_of(5)
    }

    /// Returns whether a replica follows the protocol.
    #[must_use]
    pub fn is_honest(&self, replica: ReplicaIndex) -> bool {
        self.adversary_kind_of(replica).is_none()
    }

    /// Returns whether a replica follows the protocol and its disk never loses synced data.
    #[must_use]
    pub fn is_correct(&self, replica: ReplicaIndex) -> bool {
        self.is_honest(replica) && self.damaged.iter().all(|(damaged, _)| *damaged != replica)
    }

    /// Returns the time at which a replica first starts, in milliseconds.
    #[must_use]
    pub fn first_start_ms(&self, replica: ReplicaIndex) -> u64 {
        self.joins.filter(|(joins, _)| *joins == replica).map_or(0, |(_, at_ms)| at_ms)
    }

    /// Returns a replica's Byzantine behaviour, or `None` if it is honest.
    #[must_use]
    pub fn adversary_kind_of(&self, replica: ReplicaIndex) -> Option<AdversaryKind> {
        self.adversaries.iter().find(|(adversary, _)| *adversary == replica).map(|(_, kind)| *kind)
    }
}
