//! The faults and interventions of a run. The modules that they affect carry them out.

use std::ops::Range;
use strum::VariantArray;

use super::time::{RUN, Seconds};
use crate::rng::Stream;

/// What goes wrong, or what a person does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum FaultKind {
    /// An engine sends more selected series than a report holds.
    ReportFull,
    /// An engine fills its series quota once, and its gauges get a new label.
    SeriesQuota,
    /// An engine sends more samples than its memory quota.
    MemoryQuota,
    /// An engine sends many metrics whose names end in `heartbeat`, and which no policy reads.
    HeartbeatFlood,
    /// An exporter's clock is `amount` seconds behind.
    SlowClock,
    /// An exporter's clock is `amount` seconds ahead.
    FastClock,
    /// An exporter's values are not numbers.
    InvalidPoints,
    /// An exporter's bodies cannot be decoded, by its relay or else by the replicas.
    UnreadableBodies,
    /// An exporter's requests take `amount` seconds longer.
    Delay,
    /// An exporter's requests reach nothing.
    Unreachable,
    /// Another client sends unreadable bodies to the same endpoint.
    NoisyNeighbour,
    /// A relay is down, and restarts with its queue.
    RelayDown,
    /// A relay is down for good.
    RelayGone,
    /// A relay is down for good, and an operator forgets it after `amount` seconds.
    RelayForgotten,
    /// A relay is down for good, and its exporters post to the replicas after `amount` seconds.
    RelayBypassed,
    /// A relay cannot reach `amount` replicas, so its queue grows and overflows.
    RelayCut,
    /// The weak replica is down, and restarts.
    ReplicaDown,
    /// The weak replica's clock is `amount` seconds ahead if that is even, or else behind.
    ReplicaClock,
    /// The weak replica moves to a new machine, to which no relay or exporter sends.
    ReplicaUntold,
    /// `amount` replicas crash and restart, or are suspended and resume: see [`Fault::is_suspension`].
    ClusterDown,
    /// The log commits nothing.
    LogDelay,
    /// The agent is down, and restarts.
    AgentDown,
    /// An operator stops all targets, and resumes them.
    Stop,
    /// A person changes a target.
    HandChange,
    /// An operator adds or removes a policy.
    PolicyChange,
    /// An operator adds a target to a template's fleet, and removes another.
    TargetChange,
    /// The owner signs a root with the same rules.
    NewRoot,
    /// The cluster starts with rules 2, and the owner signs a root with rules 3.
    Upgrade,
}

impl FaultKind {
    /// Returns whether it concerns the relay of its engine.
    pub(super) const fn needs_relay(self) -> bool {
        self.stops_relay() || matches!(self, Self::RelayCut)
    }

    pub(super) const fn stops_relay(self) -> bool {
        matches!(self, Self::RelayDown | Self::RelayGone | Self::RelayForgotten | Self::RelayBypassed)
    }

    /// Returns whether it needs a policy that selects the engine's surplus series.
    pub(super) const fn needs_surplus_policy(self) -> bool {
        matches!(self, Self::ReportFull | Self::SeriesQuota | Self::MemoryQuota)
    }

    /// Returns whether it adds many points. The quotas are small here, so a run has at most one such fault.
    pub(super) const fn is_flood(self) -> bool {
        self.needs_surplus_policy() || matches!(self, Self::HeartbeatFlood)
    }
}

/// One fault of a run.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    /// The engine that it affects, directly or through its relay.
    pub(super) engine: usize,
    /// The only worker that it affects, if not all.
    pub(super) worker: Option<usize>,
    /// A number whose meaning depends on the kind.
    pub(super) amount: u64,
    pub(super) during: Range<Seconds>,
}

impl Fault {
    pub(super) fn draw(kind: FaultKind, engine: usize, replicas: u64, random: &mut Stream) -> Self {
        use FaultKind as Kind;
        let is_for_good = kind.stops_relay() && kind != Kind::RelayDown;
        let start = random.between(50, if is_for_good || kind == Kind::Upgrade { 200 } else { 380 });
        let length = if random.chance(350) { random.between(1, 15) } else { random.between(30, 160) };
        let length = if kind == Kind::LogDelay { length.min(90) } else { length };
        let amount = if matches!(kind, Kind::RelayCut | Kind::ClusterDown) {
            if random.chance(600) { replicas } else { random.between(1, replicas) }
        } else if kind == Kind::Delay {
            random.between(5, 50)
        } else {
            random.between(40, 120)
        };
        let worker = random.chance(500).then(|| random.index(2));
        let end = if is_for_good { RUN } else { (start + length).min(RUN - 30) };
        Self { kind, engine, worker, amount, during: start..end }
    }

    /// Returns whether the replicas that it stops keep their memory.
    pub(super) fn is_suspension(&self) -> bool {
        self.kind == FaultKind::ClusterDown && self.during.start.is_multiple_of(2)
    }

    pub(super) fn affects(&self, worker: usize) -> bool {
        self.worker.is_none_or(|only| only == worker)
    }

    /// Returns when an operator reacts to a relay that is gone.
    pub(super) const fn handled_at(&self) -> Seconds {
        self.during.start + self.amount
    }

    pub(super) const fn is_handled(&self, now: Seconds) -> bool {
        now >= self.handled_at()
    }
}
