//! Builds a replica's status. This file collects the facts, and the production code in
//! `quorate_cycle::health` evaluates them.

use std::collections::BTreeMap;

use super::{
    cluster::LoopCluster,
    replica::{LoopReplica, ReplicaProcess},
    time::{Seconds, end_of_window},
};
use quorate_cycle::{
    TelemetryProblemTracker,
    blocked_policies::{self, BlockedPolicy},
    health::{
        HealthInputs, HealthLevel, HealthProblem, TargetFault, UnservedTarget, WindowProgress, needs_agent,
    },
};
use quorate_documents::{certified::Certified, genesis::Genesis, head::Mode};
use quorate_knowledge::{
    fold::{ReplicatedState, TargetControls},
    log::change::MergedWindow,
    windows::uneven_telemetry::TelemetryDifference,
};
use quorate_types::{Millis, SourceId, TargetId};

/// The time for which an agent may be silent, or no new window may close, before the status reports it.
pub(super) const OVERDUE_THRESHOLD: Seconds = 60;

/// A problem that a replica's status reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReportedProblem {
    /// A peer is down, or this replica's clock is off.
    Replica,
    /// No new windows close.
    Windows,
    /// The replica receives no telemetry series at all.
    Series,
    /// A target has no live agent.
    SilentAgent(TargetId),
    /// A target's receipt is overdue.
    MissingReceipt(TargetId),
    /// A target is unreadable, is backing off, or is contested (its plans keep being undone).
    Faulty(TargetId, TargetFault),
    /// A policy template has halted, because its plans on several targets were harmful or were undone.
    Halted(String),
    /// A source's data may have been lost, so its silence is inconclusive.
    Source(SourceId),
    /// A replica lacks a source that the others receive.
    UnevenTelemetry,
    /// A policy has no usable reading.
    Undecided(String),
    /// A policy cannot decide yet, because it has not learned enough or its threshold lies inside a histogram
    /// bucket. The replica's status can still be `full` (fully operational).
    Unprepared {
        policy: String,
        /// The reason's label in the status.
        by: &'static str,
    },
    /// An operator has stopped a target. The replica's status can still be `full` (fully operational).
    Stopped(TargetId),
}

/// One replica's status and the problems that it reports.
#[derive(Clone, Debug)]
pub(super) struct LoopStatus {
    pub(super) replica: usize,
    /// The time at which the replica, or its epoch, started.
    pub(super) started: Seconds,
    /// The end of the newest window that the status reflects.
    pub(super) closed: Seconds,
    pub(super) is_full: bool,
    pub(super) obstacles: Vec<ReportedProblem>,
    /// What `quorate why` shows for each policy.
    pub(super) explanations: Vec<quorate_explain::Explanation>,
}

/// The state from which a replica builds its status.
#[derive(Debug, Default)]
pub(super) struct StatusBuilder {
    started: Seconds,
    pub(super) progress: WindowProgress,
    pub(super) visibility: TelemetryProblemTracker,
    /// The policies that were blocked in the newest control cycle.
    pub(super) blocked: Vec<BlockedPolicy>,
    /// For each target, when the agent last reported that the target is readable. Before the first such
    /// report, it is the time at which the target first needed an agent.
    pub(super) agent_seen: BTreeMap<TargetId, Seconds>,
}

impl StatusBuilder {
    pub(super) fn new(started: Seconds) -> Self {
        Self { started, ..Self::default() }
    }

    /// Starts the timeout within which each new target's agent must report.
    pub(super) fn expect_agents(&mut self, state: &ReplicatedState, now: Seconds) {
        let genesis = state.genesis();
        for (index, target) in genesis.present_targets().filter(|_| genesis.rules.observes_targets()) {
            if !self.agent_seen.contains_key(&target.id) && needs_agent(state, index) {
                self.agent_seen.insert(target.id.clone(), now);
            }
        }
    }

    /// Returns why the target with this index is not being served, if it is not.
    fn unserved_reason<'a>(
        &self,
        state: &'a ReplicatedState,
        index: usize,
        now: Seconds,
    ) -> Option<UnservedTarget<'a>> {
        let target = &state.genesis().targets[index].id;
        let agreed = state.now().unwrap_or_default();
        let belief = state.target_view(index)?;
        let fault = TargetFault::from_flags(
            belief.unreadable_since.is_some(),
            belief.restraints.has_too_many_undone_plans(),
            belief.restraints.backoff_until.is_some_and(|until| agreed < until),
        );
        let may_act = state.operator_state().target(index)?.mode() == Mode::Act;
        let unreported = state.plan_without_receipt(index).filter(|_| may_act).map(Certified::document);
        let overdue =
            unreported.filter(|plan| agreed.since(plan.issued_at) > Millis::from_secs(OVERDUE_THRESHOLD));
        let unapplied = overdue.map(|plan| (plan.seq, plan.issued_at));
        let is_agent_silent = self.agent_seen.get(target).is_some_and(|seen| now >= seen + OVERDUE_THRESHOLD);
        (is_agent_silent || fault.is_some() || unapplied.is_some()).then_some(UnservedTarget {
            target,
            is_agent_silent,
            fault,
            unapplied,
        })
    }

    pub(super) fn record_window(&mut self, closed: &MergedWindow, genesis: &Genesis) {
        self.progress.record_window(closed, &genesis.parameters);
        self.visibility.record_window(closed, genesis);
    }
}

/// Returns the status of a running replica.
pub(super) fn read_status(
    cluster: &LoopCluster,
    (replica, process): (&LoopReplica, &ReplicaProcess),
    now: Seconds,
) -> LoopStatus {
    let builder = &process.status;
    let state = process.driver.cycle().state();
    let genesis = state.genesis();
    let agreed = state.now().unwrap_or_default();
    let parameters = &genesis.parameters;
    let not_ready = [
        (!cluster.has_quorum()).then_some(("a quorum", true)),
        process.driver.blockers().clock_off_ms.is_some().then_some(("a correct clock", false)),
    ];
    let unserved =
        genesis.present_targets().filter_map(|(index, _)| builder.unserved_reason(state, index, now));
    let sources = process.monitor.counts_by_source().by_source.iter();
    let facts = HealthInputs {
        not_ready: not_ready.into_iter().flatten().collect(),
        now: agreed,
        window_lag: builder.progress.window_lag(state.newest_closed_window(), replica.clock(), parameters),
        without_series_since: builder.progress.empty_windows_since(),
        is_settled: builder.progress.is_past_warm_up(agreed, parameters),
        unreachable_peers: vec!["a peer"; cluster.replicas.len() - cluster.running_replicas().count()],
        peers_not_voting: Vec::new(),
        unserved_targets: unserved.collect(),
        unknown_sources: sources
            .filter_map(|(id, counts)| counts.incomplete.as_ref().map(|_| (id, "a loss")))
            .collect(),
        replicas_without_telemetry: vec![
            "a peer";
            builder
                .visibility
                .replicas_with_uneven_telemetry(TelemetryDifference::Missing)
                .len()
        ],
        // The replicas without telemetry already rule out `full`.
        has_unreadable_source: false,
        blocked_policies: builder
            .blocked
            .iter()
            .map(|blocked| (blocked.policy.as_str(), blocked.by))
            .collect(),
        failing_collectors: Vec::new(),
    };
    let (level, problems) = facts.assess(parameters);
    let mut obstacles: Vec<ReportedProblem> = problems.into_iter().flat_map(to_reported_problems).collect();
    let unprepared = builder.blocked.iter().filter(|blocked| {
        !blocked_policies::reason_prevents_detection(blocked.by)
            && blocked.by != blocked_policies::REASON_TEMPLATE_HALTED
            && blocked.by != blocked_policies::REASON_AT_MAXIMUM
    });
    obstacles.extend(
        unprepared
            .map(|blocked| ReportedProblem::Unprepared { policy: blocked.policy.clone(), by: blocked.by }),
    );
    let is_stopped = |index| state.operator_state().target(index).is_some_and(TargetControls::is_stopped);
    let stopped = genesis.present_targets().filter(|(index, _)| is_stopped(*index));
    obstacles.extend(stopped.map(|(_, target)| ReportedProblem::Stopped(target.id.clone())));
    LoopStatus {
        replica: replica.index,
        started: builder.started,
        closed: state.newest_closed_window().map_or(0, end_of_window),
        is_full: level == HealthLevel::Full,
        obstacles,
        explanations: (0..genesis.policies.len())
            .map(|index| {
                process.recorder.explain(
                    process.driver.cycle(),
                    index,
                    quorate_explain::LocalFacts::default(),
                )
            })
            .collect(),
    }
}

fn to_reported_problems(problem: HealthProblem<'_>) -> Vec<ReportedProblem> {
    match problem {
        HealthProblem::NotReady(_) | HealthProblem::UnreachablePeer(_) | HealthProblem::PeerNotVoting(_) => {
            vec![ReportedProblem::Replica]
        }
        HealthProblem::StaleWindows(_) => vec![ReportedProblem::Windows],
        HealthProblem::NoSeries(_) => vec![ReportedProblem::Series],
        HealthProblem::SilentAgent(target) => vec![ReportedProblem::SilentAgent(target.clone())],
        HealthProblem::MissingReceipt(target, ..) => vec![ReportedProblem::MissingReceipt(target.clone())],
        HealthProblem::FaultyTarget(target, fault) => vec![ReportedProblem::Faulty(target.clone(), fault)],
        HealthProblem::UnknownSources(_, sources) => {
            sources.into_iter().cloned().map(ReportedProblem::Source).collect()
        }
        HealthProblem::ReplicaWithoutTelemetry(_) => vec![ReportedProblem::UnevenTelemetry],
        HealthProblem::BlindPolicies(policies) => {
            policies.into_iter().map(|policy| ReportedProblem::Undecided(policy.to_owned())).collect()
        }
        HealthProblem::HaltedPolicies(policies) => {
            policies.into_iter().map(|policy| ReportedProblem::Halted(policy.to_owned())).collect()
        }
        // No run has enough targets for the status to omit any.
        HealthProblem::MoreTargets(_) | HealthProblem::FailingCollector(_) => Vec::new(),
    }
}
