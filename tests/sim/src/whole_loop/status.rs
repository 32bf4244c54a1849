//! A replica's status, built from the production `Tally`, `Visibility`, `Catalog` and planning report.
//!
//! The rule that combines them is in the API crate, which performs I/O. This file mirrors `StatusSnapshot::weigh` and the replica's
//! status builder, and must change with them.

use std::collections::BTreeMap;

use super::{
    cluster::Cluster,
    replica::{Process, Replica},
    time::{Seconds, WINDOW, end_of},
};
use quorate_cycle::Visibility;
use quorate_documents::{genesis::Genesis, policy::split_instance_name};
use quorate_knowledge::{
    fold::{Permit, State},
    log::change::ClosedWindow,
    windows::uneven::Difference,
};
use quorate_monitor::Arrival;
use quorate_plan::PlanningReport;
use quorate_types::{SourceId, TargetId};

/// How long an agent may be silent, or the newest window old, before the status shows it.
pub(super) const OVERDUE: Seconds = 60;

/// How long after its start a replica says nothing about telemetry.
const SETTLING: Seconds = 4 * WINDOW;

/// Something that the status names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// A peer is down, or this replica's clock is off.
    Replica,
    /// No new windows close.
    Windows,
    /// The agent is silent.
    Agent,
    /// A source's silence is unknown.
    Source(SourceId),
    /// A replica lacks a source that the others receive.
    UnevenTelemetry,
    /// A policy has no usable reading.
    Undecided(String),
    /// A policy has not learned enough yet, or its threshold lies inside a bucket. The status can still be `full`.
    Unprepared(String),
    /// An operator has stopped a target. The status can still be `full`.
    Stopped(TargetId),
}

/// What one replica's status names.
#[derive(Clone, Debug)]
pub(super) struct Status {
    pub(super) replica: usize,
    /// When the replica, or its epoch, started.
    pub(super) started: Seconds,
    pub(super) obstacles: Vec<Obstacle>,
}

impl Status {
    pub(super) fn is_full(&self) -> bool {
        self.obstacles.iter().all(|it| matches!(it, Obstacle::Unprepared(_) | Obstacle::Stopped(_)))
    }
}

/// What a replica remembers for its status.
#[derive(Debug)]
pub(super) struct StatusBuilder {
    started: Seconds,
    /// The end of the newest closed window.
    closed: Seconds,
    visibility: Visibility,
    /// The declared policies of which no instance could see anything in the newest cycle.
    unseeing: Vec<String>,
    /// When the agent last asked this replica for a head.
    pub(super) agent_seen: Option<Seconds>,
}

impl StatusBuilder {
    pub(super) fn new(started: Seconds, state: &State) -> Self {
        let closed = state.newest_closed().map_or(started, end_of);
        Self { started, closed, visibility: Visibility::default(), unseeing: Vec::new(), agent_seen: None }
    }

    pub(super) fn record_window(&mut self, closed: &ClosedWindow, genesis: &Genesis) {
        self.closed = end_of(closed.window);
        self.visibility.observe(closed, genesis);
    }

    pub(super) fn record_decisions(&mut self, report: &PlanningReport) {
        let mut unseeing = BTreeMap::new();
        for line in &report.policies {
            let declared = split_instance_name(&line.policy).map_or(line.policy.as_str(), |(name, _)| name);
            *unseeing.entry(declared).or_insert(true) &= line.decision.hindrance().is_some();
        }
        self.unseeing = unseeing.into_iter().filter(|(_, is)| *is).map(|(name, _)| name.to_owned()).collect();
    }
}

/// Returns the status of a running replica.
pub(super) fn read(cluster: &Cluster, (replica, process): (&Replica, &Process), now: Seconds) -> Status {
    let (builder, state) = (&process.status, process.cycle.state());
    let mut obstacles = Vec::new();
    let lacks_replica = cluster.running().count() < cluster.replicas.len() || replica.is_clock_off;
    obstacles.extend(lacks_replica.then_some(Obstacle::Replica));
    obstacles.extend((now > builder.closed + WINDOW + OVERDUE).then_some(Obstacle::Windows));
    obstacles.extend(builder.agent_seen.filter(|seen| now >= seen + OVERDUE).map(|_| Obstacle::Agent));
    let is_settled = now >= builder.started + SETTLING;
    if is_settled {
        let incomplete = process.monitor.sources().by_source.iter().filter(|(_, it)| it.incomplete.is_some());
        obstacles.extend(incomplete.map(|(source, _)| Obstacle::Source(source.clone())));
        let lacking = builder.visibility.uneven(Difference::Missing);
        obstacles.extend((!lacking.is_empty()).then_some(Obstacle::UnevenTelemetry));
        obstacles
            .extend(builder.visibility.undecided().map(|(policy, _)| Obstacle::Undecided(policy.to_owned())));
    }
    let (genesis, catalog) = (state.genesis(), process.monitor.catalog());
    for (declared, places) in genesis.declarations() {
        let Some(policy) = genesis.policies[places].first() else { continue };
        let is_unseeing = builder.unseeing.contains(&declared.name);
        if is_unseeing && is_settled && matches!(catalog.explain(&policy.indicator), Arrival::Unusable(_)) {
            obstacles.push(Obstacle::Undecided(declared.name.clone()));
        }
        if is_unseeing || catalog.undecidable(policy, genesis.rules).is_some() {
            obstacles.push(Obstacle::Unprepared(declared.name.clone()));
        }
    }
    obstacles.extend(process.cycle.hindered().map(|(policy, ..)| Obstacle::Unprepared(policy.to_owned())));
    let is_stopped = |place| state.operations().target(place).is_some_and(Permit::is_stopped);
    let stopped = genesis.present_targets().filter(|(place, _)| is_stopped(*place));
    obstacles.extend(stopped.map(|(_, target)| Obstacle::Stopped(target.id.clone())));
    Status { replica: replica.index, started: builder.started, obstacles }
}
