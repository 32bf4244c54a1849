//! Builds a replica's status. This file collects the facts, and the production code in
//! `quorate_explain::problems` evaluates them.

use std::collections::BTreeMap;

use super::{
    cluster::LoopCluster,
    replica::{LoopReplica, ReplicaProcess},
    time::{Seconds, end_of_window, wall_time},
};
use quorate_cycle::{
    TelemetryProblemTracker,
    blocked_policies::{self, BlockedPolicy},
    health::{WindowProgress, needs_agent},
};
use quorate_documents::{certified::Certified, genesis::Genesis, head::Mode};
use quorate_explain::{
    LocalFacts,
    problems::{
        Fault, Moment, Problem, ProblemKind, ServiceLevel, Subject, TargetFacts, WindowFacts, service_level,
    },
};
use quorate_knowledge::{
    fold::{ReplicatedState, TargetControls},
    log::change::MergedWindow,
    windows::uneven_telemetry::TelemetryDifference,
};
use quorate_types::{Millis, TargetId, UnixMillis};

/// The time for which an agent may be silent, or no new window may close, before the status reports it.
pub(super) const OVERDUE_THRESHOLD: Seconds = 60;

/// The delay after which a lasting fault pages. The default is longer than a run. It must exceed the lookback, for which a
/// new policy may be unable to decide.
pub(super) const PAGE_AFTER: Seconds = 120;

/// One replica's status and the problems that it reports.
#[derive(Clone, Debug)]
pub(super) struct LoopStatus {
    pub(super) replica: usize,
    /// The time at which the replica, or its epoch, started.
    pub(super) started: Seconds,
    /// The end of the newest window that the status reflects.
    pub(super) closed: Seconds,
    pub(super) is_full: bool,
    pub(super) problems: Vec<Problem>,
    /// The policies that cannot decide yet, for example because they are learning, with the reason's label.
    pub(super) unprepared: Vec<(String, &'static str)>,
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
    problems: Vec<Problem>,
}

impl StatusBuilder {
    pub(super) fn new(started: Seconds) -> Self {
        Self { started, ..Self::default() }
    }

    /// Forgets everything but the agents' activity.
    pub(super) fn start_next_epoch(&mut self, started: Seconds) {
        *self = Self { agent_seen: std::mem::take(&mut self.agent_seen), ..Self::new(started) };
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

    fn agent_silent_since(&self, target: &TargetId, now: Seconds) -> Option<UnixMillis> {
        let seen = self.agent_seen.get(target).filter(|seen| now >= *seen + OVERDUE_THRESHOLD);
        seen.map(|seen| wall_time(*seen, 0))
    }

    fn target_facts<'a>(
        &self,
        state: &'a ReplicatedState,
        index: usize,
        now: Seconds,
    ) -> Option<TargetFacts<'a>> {
        let target = &state.genesis().targets[index].id;
        let agreed = state.now().unwrap_or_default();
        let belief = state.target_view(index)?;
        let may_act = state.operator_state().target(index)?.mode() == Mode::Act;
        let unreported = state.plan_without_receipt(index).filter(|_| may_act).map(Certified::document);
        let overdue =
            unreported.filter(|plan| agreed.since(plan.issued_at) > Millis::from_secs(OVERDUE_THRESHOLD));
        Some(TargetFacts {
            target,
            agent_silent_since: self.agent_silent_since(target, now),
            unreadable_since: belief.unreadable_since,
            contradicted_since: None,
            undone_plans: belief.restraints.has_too_many_undone_plans().then_some(0),
            backoff_until: belief.restraints.backoff_until.filter(|until| agreed < *until),
            overdue_plan: overdue.map(|plan| (plan.seq, plan.issued_at)),
            engine_error: None,
        })
    }

    pub(super) fn record_window(&mut self, closed: &MergedWindow, genesis: &Genesis) {
        self.progress.record_window(closed, &genesis.parameters);
        self.visibility.record_window(closed, genesis);
    }
}

/// Renews the list of problems of each running replica.
pub(super) fn update_problems(cluster: &mut LoopCluster, now: Seconds) {
    let is_down = |replica: &&LoopReplica| replica.process.is_none();
    let down = Vec::from_iter(cluster.replicas.iter().filter(is_down).map(|replica| replica.index));
    let spare = cluster.spare_replicas();
    for replica in &mut cluster.replicas {
        let moment = replica.moment();
        let Some(process) = &mut replica.process else { continue };
        let mut faults = component_faults(process, replica.index, moment, now);
        faults.extend(spare.is_none().then(|| Fault::new(ProblemKind::QuorumLost, Subject::Cluster, "")));
        faults.extend(down.iter().map(|peer| {
            Fault::new(ProblemKind::ReplicaDown, replica_subject(*peer), "").paging_only_if(spare <= Some(0))
        }));
        let silent_since = |target: &TargetId| process.status.agent_silent_since(target, now);
        let local = LocalFacts {
            catalog: Some(process.monitor.catalog()),
            agent_silent_since: Some(&silent_since),
            ..LocalFacts::default()
        };
        let cycle = process.driver.cycle();
        let accepted =
            process.monitor.counts_by_source().by_source.iter().map(|(id, counts)| (id, counts.accepted));
        process.watch.record_sources(
            accepted,
            process.monitor.catalog(),
            &cycle.state().genesis().parameters,
            moment,
        );
        process.watch.review_policies(&process.recorder, cycle, local, moment);
        process.status.problems = process.watch.assess(faults, cycle.state(), moment);
    }
}

fn replica_subject(index: usize) -> Subject {
    Subject::Replica(format!("r{index}"))
}

fn component_faults(process: &ReplicaProcess, me: usize, moment: Moment, now: Seconds) -> Vec<Fault> {
    let builder = &process.status;
    let state = process.driver.cycle().state();
    let genesis = state.genesis();
    let parameters = &genesis.parameters;
    let windows = WindowFacts {
        agreed_time: state.now().unwrap_or_default(),
        lag: builder.progress.window_lag(state.newest_closed_window(), moment.wall, parameters),
        without_series_since: builder.progress.empty_windows_since(),
    };
    let mut faults = Vec::from_iter(windows.faults(parameters));
    let mut add = |kind, subject| faults.push(Fault::new(kind, subject, ""));
    if process.driver.blockers().clock_off_ms.is_some() {
        add(ProblemKind::WrongClock, replica_subject(me));
    }
    if builder.progress.is_past_warm_up(windows.agreed_time, parameters) {
        let sources = process.monitor.counts_by_source().by_source.iter();
        for (source, _) in sources.filter(|(_, counts)| counts.incomplete.is_some()) {
            add(ProblemKind::SourceLoss, Subject::Source(source.to_string()));
        }
        if !builder.visibility.replicas_with_uneven_telemetry(TelemetryDifference::Missing).is_empty() {
            add(ProblemKind::UnevenTelemetry, Subject::Cluster);
        }
    }
    let is_stopped = |index| state.operator_state().target(index).is_some_and(TargetControls::is_stopped);
    for (_, target) in genesis.present_targets().filter(|(index, _)| is_stopped(*index)) {
        add(ProblemKind::Stopped, Subject::Target(target.id.to_string()));
    }
    let targets = genesis.present_targets().filter_map(|(index, _)| builder.target_facts(state, index, now));
    targets.for_each(|facts| facts.add_faults(&mut faults));
    faults
}

/// Returns the status of a running replica.
pub(super) fn read_status((replica, process): (&LoopReplica, &ReplicaProcess)) -> LoopStatus {
    let builder = &process.status;
    let cycle = process.driver.cycle();
    let unprepared = builder.blocked.iter().filter(|blocked| {
        !blocked_policies::reason_prevents_detection(blocked.by)
            && blocked.by != blocked_policies::REASON_TEMPLATE_HALTED
            && blocked.by != blocked_policies::REASON_AT_MAXIMUM
    });
    LoopStatus {
        replica: replica.index,
        started: builder.started,
        closed: cycle.state().newest_closed_window().map_or(0, end_of_window),
        is_full: service_level(&builder.problems) == ServiceLevel::Full,
        problems: builder.problems.clone(),
        unprepared: unprepared.map(|blocked| (blocked.policy.clone(), blocked.by)).collect(),
        explanations: (0..cycle.state().genesis().policies.len())
            .map(|index| process.recorder.explain(cycle, index, LocalFacts::default()))
            .collect(),
    }
}
