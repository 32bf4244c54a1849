//! The faults and manual interventions of a run. Each is implemented by the module that it affects.

use std::ops::Range;
use strum::VariantArray;

use super::time::{RUN_DURATION, Seconds};
use crate::rng::Stream;

/// A kind of injected fault or manual intervention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum LoopFaultKind {
    /// An engine sends so many series that match policies that they do not all fit in a replica's report.
    ReportFull,
    /// An engine sends enough series to fill its series quota, once. Its gauges also get a new label, which
    /// makes them new series.
    SeriesQuota,
    /// An engine sends more samples than its memory quota.
    MemoryQuota,
    /// An engine sends many metrics whose names end in `heartbeat`, and which no policy reads.
    HeartbeatFlood,
    /// An exporter's clock is `amount` seconds behind.
    SlowClock,
    /// An exporter's clock is `amount` seconds ahead.
    FastClock,
    /// An exporter's values are NaN or infinite.
    InvalidPoints,
    /// An exporter's request bodies cannot be decoded by its relay, or by the replicas if it has no relay.
    UnreadableBodies,
    /// An exporter's requests take `amount` seconds longer.
    Delay,
    /// An exporter's requests are all lost.
    Unreachable,
    /// Another client sends unreadable bodies to the same endpoint.
    NoisyNeighbour,
    /// A relay is down, and restarts with its queue.
    RelayDown,
    /// A relay is down permanently.
    RelayGone,
    /// A relay is down permanently, and an operator deregisters it after `amount` seconds.
    RelayForgotten,
    /// A relay is down permanently, and its exporters post directly to the replicas after `amount` seconds.
    RelayBypassed,
    /// A relay cannot reach `amount` replicas, so its queue grows and overflows.
    RelayCut,
    /// The run's designated faulty replica is down, and then restarts.
    ReplicaDown,
    /// The faulty replica's clock is `amount` seconds ahead if `amount` is even, and behind otherwise.
    ReplicaClock,
    /// The faulty replica moves to a new machine, and no relay or exporter is configured to send to it.
    ReplicaUntold,
    /// `amount` replicas crash and restart, or are suspended and resume: see [`LoopFault::is_suspension`].
    ClusterDown,
    /// The log commits nothing.
    LogDelay,
    /// The agent is down, and restarts.
    AgentDown,
    /// An operator stops all targets, and resumes them.
    Stop,
    /// A person changes a target manually.
    HandChange,
    /// An operator adds or removes a policy.
    PolicyChange,
    /// An operator adds one target to a policy template, and removes another target from it.
    TargetChange,
    /// The owner signs a root for the next epoch that keeps the same version of the rules.
    NewRoot,
    /// The cluster starts with rules 2 or 3, and the owner signs a root that upgrades it to rules 4.
    Upgrade,
    /// A target starts in a state other than its declared one. This is the first of the target-related
    /// faults.
    WrongInitial,
    /// A person pauses a target that has a policy whose action resumes paused targets.
    ResumingPolicy,
    /// A person fixes a DAG that a plan has paused, and resumes it.
    FixAndResume,
    /// A DAG's running tasks fail for `amount` seconds after a plan has paused it.
    RunningTasksFail,
    /// An external controller resets a target after each plan. After the controller stops, an operator
    /// resumes the target.
    Controller,
    /// People manually undo every plan of a policy template. Afterwards an operator sends a resume request.
    MassUndo,
    /// The agent cannot read a target.
    Unreadable,
    /// The agent can read a target, but not change it.
    Unchangeable,
    /// The agent's configuration file does not cover a target.
    NotServed,
    /// A target's name matches the agent's configuration, but the target has another owner or agent key. That
    /// is so from the start, or after the target was removed and added again.
    NotEntitled,
    /// An operator removes a target, and adds it again.
    Removal,
    /// An operator raises the cluster's `head_slot` and `stale_after`, so that `stale_after` exceeds the
    /// value in the agent's configuration. Plans have `on_stale = "rollback"`.
    NewTimes,
    /// The agent is down while all DAGs of a policy template fail, and the template's `changing_at_once`
    /// limits how many targets may change at a time.
    LimitedOutage,
    /// Targets have a small `max_step` and `plans_per_hour`.
    TightLimits,
    /// A policy template adds slots, and failures then rise on all of its targets. Afterwards an operator
    /// sends a resume request.
    HarmfulTemplate,
}

impl LoopFaultKind {
    /// Returns two groups of faults: those that need no special setup, and the target-related ones.
    pub(super) const fn fault_groups() -> (&'static [Self], &'static [Self]) {
        Self::VARIANTS.split_at(Self::WrongInitial as usize)
    }

    /// Returns whether the fault affects its engine's relay.
    pub(super) const fn needs_relay(self) -> bool {
        self.stops_relay() || matches!(self, Self::RelayCut)
    }

    pub(super) const fn stops_relay(self) -> bool {
        matches!(self, Self::RelayDown | Self::RelayGone | Self::RelayForgotten | Self::RelayBypassed)
    }

    /// Returns whether the fault needs a policy that selects the extra series that the engine sends in order
    /// to exceed a limit.
    pub(super) const fn needs_surplus_policy(self) -> bool {
        matches!(self, Self::ReportFull | Self::SeriesQuota | Self::MemoryQuota)
    }

    /// Returns whether the fault adds many points. The simulated quotas are small, so a run has at most one
    /// such fault.
    pub(super) const fn is_flood(self) -> bool {
        self.needs_surplus_policy() || matches!(self, Self::HeartbeatFlood)
    }
}

/// One fault of a run.
#[derive(Clone, Debug)]
pub(super) struct LoopFault {
    pub(super) kind: LoopFaultKind,
    /// The engine that the fault affects, directly or through its relay.
    pub(super) engine: usize,
    /// Whether the fault affects the even (0) or the odd (1) workers, or `None` if it affects all of them.
    pub(super) worker: Option<usize>,
    /// The index of the target that the fault affects, if it affects a target.
    pub(super) watch: usize,
    /// A number whose meaning depends on the kind.
    pub(super) amount: u64,
    pub(super) during: Range<Seconds>,
}

impl LoopFault {
    pub(super) fn draw(kind: LoopFaultKind, engine: usize, replicas: u64, random: &mut Stream) -> Self {
        use LoopFaultKind as Kind;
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
        let end = if is_for_good { RUN_DURATION } else { (start + length).min(RUN_DURATION - 30) };
        Self { kind, engine, worker, watch: 0, amount, during: start..end }
    }

    /// Returns whether the fault suspends replicas, so that they keep their memory, instead of crashing them.
    pub(super) fn is_suspension(&self) -> bool {
        self.kind == LoopFaultKind::ClusterDown && self.during.start.is_multiple_of(2)
    }

    /// Returns how long after a plan a person or a controller undoes it.
    pub(super) const fn reaction_time(&self) -> Seconds {
        self.amount / if matches!(self.kind, LoopFaultKind::FixAndResume) { 2 } else { 10 }
    }

    /// Returns whether the fault is active, or ended at most `seconds` ago.
    pub(super) fn is_recent(&self, seconds: Seconds, now: Seconds) -> bool {
        (self.during.start..self.during.end + seconds).contains(&now)
    }

    pub(super) fn affects_worker(&self, worker: usize) -> bool {
        self.worker.is_none_or(|only| only == worker % 2)
    }

    /// Returns the time at which an operator reacts to a permanently lost relay.
    pub(super) const fn operator_reacts_at(&self) -> Seconds {
        self.during.start + self.amount
    }

    pub(super) const fn has_operator_reacted(&self, now: Seconds) -> bool {
        now >= self.operator_reacts_at()
    }
}
