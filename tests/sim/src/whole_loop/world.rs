//! Advances all components of a run one second at a time, and checks the invariants.

use std::collections::BTreeMap;

use super::{
    agent::FleetAgentModel,
    cluster::LoopCluster,
    contained::{AGREED_TIME_LAG, PlanLimitChecker},
    engine::{DAG_COUNT, EngineControls, INITIAL_SLOTS, SimulatedEngine},
    fault::{LoopFault, LoopFaultKind},
    honest, manual_changes,
    network::TelemetryNetwork,
    operator::SimulatedOperator,
    paged,
    policy::{AGGREGATION_PERIOD, PolicyKind},
    responsive::{PlanDeadline, PolicyContext},
    root::{OWNER, agent_key},
    scenario::LoopScenario,
    setup::TargetOwnership,
    sound::{StatedPlanReason, Verdict},
    status::{self, LoopStatus, PAGE_AFTER},
    summary::{CoverageEvent, LoopOutcome},
    target::SimulatedTarget,
    time::{RUN_DURATION, Seconds, WINDOW, end_of_window},
};
use quorate_cycle::{CycleResult, DriverOutput};
use quorate_documents::{
    finding::Symptom,
    plan::{Plan, PlanReason},
    rules::Rules,
};
use quorate_explain::problems::{Problem, ProblemKey, ProblemKind, Subject};
use quorate_knowledge::{
    fold::TargetControls,
    log::change::{FoldChange, TargetUpdate},
};
use quorate_types::{CycleNumber, Quantity};

struct LoopWorld<'a, 't> {
    scenario: &'a LoopScenario,
    now: Seconds,
    engines: Vec<SimulatedEngine>,
    network: TelemetryNetwork,
    cluster: LoopCluster,
    /// The true state of each of the scenario's targets.
    targets: Vec<SimulatedTarget>,
    /// Each target's entry in the cluster's newest state.
    listings: Vec<TargetListing>,
    containment: PlanLimitChecker,
    agent: FleetAgentModel,
    operator: SimulatedOperator,
    /// For each policy, the deadline by which it must produce a plan, and whether it is in force under rules 4.
    deadlines: Vec<(PlanDeadline, bool)>,
    /// For each engine, the last time at which no policy read its telemetry under rules 4.
    watched_since: Vec<Seconds>,
    /// The open pages that began while a broken DAG waited for its turn. The pause that follows does not end them.
    pages_for_waiting_dags: Vec<ProblemKey>,
    /// The last time at which an operator's request may have taken effect.
    last_operator_request: Seconds,
    /// The newest control cycle that was checked, and the number of blocks that were checked.
    checked: (CycleNumber, u64),
    counts: BTreeMap<CoverageEvent, u64>,
    trace: Option<&'t mut dyn FnMut(&str)>,
}

/// A target's entry in the cluster's state.
#[derive(Clone, Copy, Debug, Default)]
struct TargetListing {
    /// Whether the cluster has this target and runs rules 4, so that it tracks the target's state.
    is_tracked: bool,
    /// Whether the cluster has the target with the agent's owner and key.
    is_assigned_to_agent: bool,
    is_stopped: bool,
}

pub(super) fn run(scenario: &LoopScenario, trace: Option<&mut dyn FnMut(&str)>) -> LoopOutcome {
    let cluster = LoopCluster::new(scenario);
    let mut world = LoopWorld {
        scenario,
        now: 0,
        engines: (0..scenario.engines.len()).map(|index| SimulatedEngine::new(scenario, index)).collect(),
        network: TelemetryNetwork::new(scenario),
        targets: (0..scenario.watches.len()).map(|index| SimulatedTarget::new(scenario, index)).collect(),
        listings: vec![TargetListing::default(); scenario.watches.len()],
        containment: PlanLimitChecker::new(scenario),
        agent: FleetAgentModel::new(scenario, &cluster),
        cluster,
        operator: SimulatedOperator::default(),
        deadlines: vec![Default::default(); scenario.watches.len()],
        watched_since: vec![0; scenario.engines.len()],
        pages_for_waiting_dags: Vec::new(),
        last_operator_request: 0,
        checked: (CycleNumber::ZERO, 0),
        counts: BTreeMap::new(),
        trace,
    };
    world.trace_scenario();
    let violation = world.run().err().map(|violation| format!("at {} s: {violation}", world.now));
    LoopOutcome { seed: scenario.seed, violation, counts: world.counts }
}

impl LoopWorld<'_, '_> {
    fn run(&mut self) -> Result<(), String> {
        for second in 0..RUN_DURATION {
            self.now = second;
            self.step()?;
        }
        if self.operator.has_work { Err("an operator's request had no effect".to_owned()) } else { Ok(()) }
    }

    fn step(&mut self) -> Result<(), String> {
        let scenario = self.scenario;
        let now = self.now;
        for fault in scenario.faults.iter().filter(|fault| fault.during.start == now) {
            self.count_coverage(CoverageEvent::Fault(fault.kind));
        }
        manual_changes::step(scenario, &mut self.targets, now);
        self.cluster.replicas.iter_mut().for_each(|replica| replica.apply_faults(scenario, now));
        for index in 0..self.engines.len() {
            let controls = self.engine_controls(index);
            self.engines[index].step(&scenario.incidents, controls, now);
            self.network.export(scenario, index, &mut self.engines[index], now);
        }
        self.network.deliver(scenario, &mut self.cluster.replicas, now);
        if self.operator.submitted.is_some_and(|at| self.cluster.has_pending(at)) {
            self.last_operator_request = now;
            self.containment.reset_undo_counts();
        }
        for (replica, output) in self.cluster.step(scenario, now) {
            self.check_cycle_output(replica, &output)?;
        }
        self.check_standby_root()?;
        self.update_target_tracking();
        for change in self.agent.step(scenario, &mut self.targets, &mut self.cluster, now) {
            self.containment.check_agent_change(scenario, &mut self.targets, change, now)?;
            if change.is_rollback {
                self.count_coverage(CoverageEvent::StaleRollback);
            }
        }
        self.operator.step(scenario, &mut self.cluster, now);
        self.check_status_and_deadlines()
    }

    /// Checks that a standby root (a pre-signed next root that switches the consensus protocol) takes effect
    /// only after a replica was down or had a wrong clock.
    fn check_standby_root(&mut self) -> Result<(), String> {
        let has_switched =
            self.cluster.replicas.iter().any(|replica| replica.roots.newest_root().root().standby);
        if !has_switched || self.counts.contains_key(&CoverageEvent::StandbySwitch) {
            return Ok(());
        }
        self.count_coverage(CoverageEvent::StandbySwitch);
        // A replica with a wrong clock withholds its reports, which is the pattern `lagging`.
        let is_threat = |fault: &LoopFault| {
            [LoopFaultKind::ReplicaDown, LoopFaultKind::ReplicaClock].contains(&fault.kind)
                || fault.kind == LoopFaultKind::ClusterDown
                    && fault.amount <= self.scenario.tolerated_faults() as u64
        };
        let has_cause =
            self.scenario.faults.iter().any(|fault| is_threat(fault) && fault.during.start <= self.now);
        if has_cause { Ok(()) } else { Err("a standby root took effect without a threat".to_owned()) }
    }

    /// Records for each target whether the cluster has it, and whether the agent is both authorized and able
    /// to serve it.
    fn update_target_tracking(&mut self) {
        let scenario = self.scenario;
        let now = self.now;
        if let Some((_, process)) = self.cluster.running_replicas().next() {
            let state = process.driver.cycle().state();
            let key = agent_key().public();
            let genesis = state.genesis();
            for (listing, target) in self.listings.iter_mut().zip(&self.targets) {
                *listing = genesis.target_index(&target.id).map_or_else(TargetListing::default, |position| {
                    TargetListing {
                        is_tracked: genesis.rules == Rules::Four,
                        is_assigned_to_agent: genesis.targets[position].owner == OWNER
                            && genesis.targets[position].agent == key,
                        is_stopped: state
                            .operator_state()
                            .target(position)
                            .is_some_and(TargetControls::is_stopped),
                    }
                });
            }
        }
        for index in 0..self.targets.len() {
            let listing = self.listings[index];
            let is_served = self.is_served_by_agent(index);
            let target = &mut self.targets[index];
            if !listing.is_tracked {
                target.record_untracked(now);
                self.containment.forget_target(index);
            }
            let is_hidden = scenario.faults.iter().any(|fault| fault.hides_state(index, now));
            let is_observable = listing.is_tracked && is_served && !is_hidden && self.cluster.has_quorum();
            let lacks_agent = !is_served
                || scenario.is_active(LoopFaultKind::AgentDown, now)
                || scenario.target_has_fault(index, LoopFaultKind::Unreadable, now);
            // A suspended replica starts its wait for a new target's agent only when it resumes.
            let is_missed = listing.is_tracked
                && !listing.is_stopped
                && !scenario.is_active(LoopFaultKind::ClusterDown, now);
            target.update_observability(is_observable, lacks_agent && is_missed, now);
            self.containment.track_target(
                index,
                target,
                listing.is_assigned_to_agent,
                self.last_operator_request,
                now,
            );
        }
    }

    fn is_served_by_agent(&self, watch: usize) -> bool {
        self.listings[watch].is_assigned_to_agent
            && self.scenario.watches[watch].setup.holder != TargetOwnership::Uncovered
    }

    /// Returns the true state of the targets that control an engine.
    fn engine_controls(&self, engine: usize) -> EngineControls {
        let mut controls = EngineControls { slots: INITIAL_SLOTS, quiet: [false; DAG_COUNT] };
        for (index, (watch, target)) in self.scenario.watches.iter().zip(&self.targets).enumerate() {
            if watch.engine == engine && watch.kind.sizes_a_pool() {
                controls.slots = target.state.numeric_value().unwrap_or(INITIAL_SLOTS);
            } else if watch.engine == engine && watch.kind == PolicyKind::Failures {
                controls.quiet[watch.dag] =
                    manual_changes::dag_cannot_fail(self.scenario, index, target, self.now);
            }
        }
        controls
    }

    /// Checks each block and each control cycle once, at the first replica that produces it.
    fn check_cycle_output(&mut self, replica: usize, output: &DriverOutput) -> Result<(), String> {
        if let DriverOutput::Alarm(alarm) = output {
            return Err(format!("r{replica} raised an alarm: {alarm:?}"));
        }
        if let DriverOutput::Folded(folded) = output
            && folded.block.height().number() > self.checked.1
        {
            self.checked.1 = folded.block.height().number();
            folded.changes.iter().for_each(|change| self.trace_change(change));
        } else if let DriverOutput::Decided(decided) = output
            && decided.cycle > self.checked.0
        {
            self.checked.0 = decided.cycle;
            decided.plans.iter().try_for_each(|(_, plan)| self.check_plan(decided, plan))?;
        }
        Ok(())
    }

    fn check_plan(&mut self, decided: &CycleResult, plan: &Plan) -> Result<(), String> {
        let scenario = self.scenario;
        let end = end_of_window(decided.window);
        let before = plan.preconditions.state;
        let after = plan.desired;
        self.trace_line(|| format!("plan for {}: {before} -> {after}", plan.target));
        let index = self.targets.iter().position(|target| target.id == plan.target);
        let index = index.expect("the plan is for a known target");
        let watch = &scenario.watches[index];
        self.targets[index].last_decided = Some(self.now);
        // Earlier rules do not guarantee sound plans, and their counts stay in use for one `over` period.
        if self.network.ledger.upgraded.is_some_and(|upgraded| end < upgraded + watch.setup.span + 3 * WINDOW)
        {
            return Ok(());
        }
        self.targets[index].decided += 1;
        let slots = before.numeric_value().zip(after.numeric_value());
        let claim = StatedPlanReason {
            scenario,
            ledger: &self.network.ledger,
            history: &self.engines[watch.engine].history,
            watch,
            end,
            in_force_since: self.deadlines[index].0.in_force_since,
            slots,
            cites_bottleneck: decided.findings.iter().any(|finding| {
                finding.policy.as_deref() == Some(plan.target.as_str())
                    && finding.symptom == Symptom::Capacity
                    && finding.against > Some(Quantity::ZERO)
            }),
            answered_until: 0,
        };
        let handled = self.containment.failures_handled_until(index, &self.targets[index]);
        let fresh = StatedPlanReason { answered_until: handled.saturating_sub(AGREED_TIME_LAG), ..claim };
        let is_rollback = plan.reason == PlanReason::Rollback;
        if is_rollback && watch.expects_resumes() {
            return Err(format!("not contained: a rollback ends the protective pause of {}", plan.target));
        }
        let is_repeated =
            watch.kind == PolicyKind::Failures && !is_rollback && fresh.verdict() == Verdict::False;
        let verdict = claim.verdict();
        let cites_bottleneck = claim.cites_bottleneck;
        self.containment.record_plan(scenario, index, plan, is_repeated, self.now);
        match verdict {
            _ if is_rollback && self.have_failures_risen(index) => {
                self.count_coverage(CoverageEvent::Rollback);
            }
            Verdict::True => {
                self.count_coverage(CoverageEvent::Plan(watch.kind));
                if slots.is_some_and(|(before, after)| after < before) {
                    self.count_coverage(if cites_bottleneck {
                        CoverageEvent::Bottleneck
                    } else {
                        CoverageEvent::ScaleDown
                    });
                }
            }
            Verdict::Excused(exception) => {
                self.trace_line(|| {
                    format!("its reason was false, which no replica could detect: {exception:?}")
                });
                self.count_coverage(CoverageEvent::Excused(exception));
            }
            Verdict::False => {
                return Err(format!(
                    "not sound: the reason to change {} from {before} to {after} was false",
                    plan.target
                ));
            }
        }
        Ok(())
    }

    /// Returns whether a DAG's failures rose after its last plan was applied: some period of length
    /// `AGGREGATION_PERIOD` since then had more failures than the period of that length before the plan.
    fn have_failures_risen(&self, index: usize) -> bool {
        let watch = &self.scenario.watches[index];
        let Some(applied) = self.targets[index].answered else {
            return false;
        };
        let history = &self.engines[watch.engine].history;
        let total = |time: Seconds| {
            usize::try_from(time)
                .ok()
                .and_then(|time| history.get(time))
                .map_or(0, |second| second.failed[watch.dag])
        };
        let in_span = |end: Seconds| total(end) - total(end.saturating_sub(AGGREGATION_PERIOD));
        (applied..=self.now).any(|end| in_span(end) > in_span(applied.saturating_sub(WINDOW)))
    }

    /// Reads and checks the status of each running replica.
    fn check_statuses(&mut self) -> Result<Vec<LoopStatus>, String> {
        let now = self.now;
        self.update_active_policies();
        status::update_problems(&mut self.cluster, now);
        let statuses = Vec::from_iter(self.cluster.running_replicas().map(status::read_status));
        for status in &statuses {
            self.count_coverage(if status.is_full { CoverageEvent::Full } else { CoverageEvent::NotFull });
            for problem in &status.problems {
                if problem.kind == ProblemKind::Contested {
                    self.count_coverage(CoverageEvent::Contested);
                } else if problem.kind == ProblemKind::PolicyHalted {
                    self.count_coverage(CoverageEvent::Halted);
                }
                self.trace_line(|| {
                    format!(
                        "status of r{}: {:?}: {}",
                        status.replica,
                        problem.severity,
                        problem.headline(None)
                    )
                });
            }
            if !status.unprepared.is_empty() {
                self.trace_line(|| format!("status of r{}: {:?}", status.replica, status.unprepared));
            }
            honest::check_full_status(self.scenario, &self.network.ledger, &self.watched_since, status, now)
                .and_then(|()| {
                    self.targets
                        .iter()
                        .try_for_each(|target| honest::check_target_status(target, status, now))
                })
                .map_err(|why| format!("not honest: {why}"))?;
        }
        Ok(statuses)
    }

    /// Returns the merged pages, and checks that a healthy world has none.
    fn check_pages(&mut self, statuses: &[LoopStatus]) -> Result<Vec<Problem>, String> {
        let pages = paged::merged_pages(self.scenario, statuses);
        pages.iter().for_each(|page| self.count_coverage(CoverageEvent::Paged(page.kind)));
        if paged::is_healthy(self.scenario, self.now) {
            let for_waiting_dags = pages.iter().filter(|page| {
                self.pages_for_waiting_dags.contains(&page.key())
                    && paged::awaits_recovery(self.scenario, &self.targets, page, self.now)
                    || paged::is_for_waiting_dag(self.scenario, page, self.now)
            });
            self.pages_for_waiting_dags = for_waiting_dags.map(Problem::key).collect();
            let mut others = pages.iter().filter(|page| {
                !paged::is_for_returned_target(self.scenario, page, self.now)
                    && !self.pages_for_waiting_dags.contains(&page.key())
            });
            if let Some(page) = others.find(|page| {
                (self.now.saturating_sub(paged::RECOVERY)..=self.now).rev().all(|time| {
                    !paged::is_for_imprecise_reading(self.scenario, &self.network.ledger, page, time)
                })
            }) {
                return Err(format!("paged in a healthy world: {}", page.headline(None)));
            }
            if self.now > 2 * PAGE_AFTER {
                self.count_coverage(CoverageEvent::Healthy);
            }
        }
        Ok(pages)
    }

    fn check_status_and_deadlines(&mut self) -> Result<(), String> {
        let scenario = self.scenario;
        let now = self.now;
        let is_read = now % WINDOW == WINDOW - 1;
        let mut statuses = if is_read { self.check_statuses()? } else { Vec::new() };
        let pages = (!statuses.is_empty()).then(|| self.check_pages(&statuses)).transpose()?;
        // A cluster without any running replica has no status, which an operator notices.
        if self.cluster.running_replicas().next().is_none() {
            statuses.push(LoopStatus {
                replica: 0,
                started: now,
                closed: 0,
                is_full: false,
                problems: vec![Problem::new(ProblemKind::QuorumLost, Subject::Cluster, "")],
                unprepared: Vec::new(),
                explanations: Vec::new(),
            });
        }
        for (index, (watch, target)) in scenario.watches.iter().zip(&self.targets).enumerate() {
            let ledger = &self.network.ledger;
            let history = &self.engines[watch.engine].history[..];
            let targets = &self.targets[..];
            let is_served = self.is_served_by_agent(index);
            let (deadline, is_in_force) = &mut self.deadlines[index];
            let is_in_force = *is_in_force;
            let situation = PolicyContext {
                scenario,
                ledger,
                watch,
                history,
                index,
                targets,
                is_served,
                is_in_force,
                last_operator_request: self.last_operator_request,
                now,
            };
            deadline.check_deadline(situation, &statuses).map_err(|why| format!("not responsive: {why}"))?;
            if is_read {
                deadline
                    .page
                    .check(situation, pages.as_deref())
                    .map_err(|why| format!("not paged: {why}"))?;
            }
            if target.answered == Some(now) {
                *self.counts.entry(CoverageEvent::Answered).or_default() += 1;
            }
        }
        Ok(())
    }

    /// Records which policies are currently in force.
    fn update_active_policies(&mut self) {
        let Some((_, process)) = self.cluster.running_replicas().next() else { return };
        let genesis = process.driver.cycle().state().genesis();
        if genesis.rules != Rules::Four {
            self.network.ledger.upgraded = Some(self.now);
        }
        let mut is_watched = vec![false; self.engines.len()];
        for (watch, (_, is_in_force)) in self.scenario.watches.iter().zip(&mut self.deadlines) {
            let target = watch.target_id();
            let mut actions = genesis.policies.iter().filter_map(|policy| policy.action.as_ref());
            *is_in_force = genesis.rules == Rules::Four && actions.any(|action| action.target == target);
            is_watched[watch.engine] |= *is_in_force;
        }
        for (since, _) in self.watched_since.iter_mut().zip(is_watched).filter(|(_, is_watched)| !is_watched)
        {
            *since = self.now;
        }
    }

    fn count_coverage(&mut self, what: CoverageEvent) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn trace_line(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace(&format!("{:>3} s  {}", self.now, line()));
        }
    }

    fn trace_scenario(&mut self) {
        let LoopScenario { first_rules, clocks, weak, engines, watches, incidents, faults, .. } =
            self.scenario;
        self.trace_line(|| format!("{first_rules}, replicas' clocks {clocks:?}, weak replica r{weak}"));
        engines.iter().for_each(|engine| self.trace_line(|| format!("{engine:?}")));
        watches.iter().for_each(|watch| self.trace_line(|| format!("{watch:?}")));
        incidents.iter().for_each(|incident| self.trace_line(|| format!("{incident:?}")));
        faults.iter().for_each(|fault| self.trace_line(|| format!("{fault:?}")));
    }

    fn trace_change(&mut self, change: &FoldChange) {
        use quorate_documents::reading::IndicatorReading;
        if let FoldChange::WindowClosed(closed) = change {
            let describe = |reading: &IndicatorReading| match reading {
                IndicatorReading::Fresh(value) => value.to_string(),
                IndicatorReading::Held { value, .. } => format!("held {value}"),
                IndicatorReading::NoSamples { .. } => "silent".to_owned(),
                IndicatorReading::Unknown => "unknown".to_owned(),
            };
            let readings = || closed.readings.iter().map(describe).collect::<Vec<_>>().join(", ");
            let end = end_of_window(closed.window);
            let reports = closed.reporters.len();
            self.trace_line(|| format!("window up to {end} s, {reports} reports: {}", readings()));
        } else if let FoldChange::ReceiptLogged { receipt, .. } = change {
            self.trace_line(|| format!("receipt for {}: {:?}", receipt.target, receipt.outcome));
            if let Some(target) = self.targets.iter_mut().find(|target| target.id == receipt.target) {
                target.last_receipt = Some(self.now);
            }
        } else if let FoldChange::Target { target, fact } = change {
            self.trace_line(|| format!("{target}: {fact:?}"));
            if matches!(**fact, TargetUpdate::PlanWithdrawn(_)) {
                self.count_coverage(CoverageEvent::Withdrawn);
            }
        } else if let FoldChange::PoliciesChanged(_) = change {
            self.trace_line(|| "new policies or targets".to_owned());
        } else if let FoldChange::EpochEnded(_) = change {
            self.trace_line(|| "new root".to_owned());
        } else if matches!(
            change,
            FoldChange::PlanRefused { .. }
                | FoldChange::ReceiptRefused { .. }
                | FoldChange::OperatorRequestRefused { .. }
                | FoldChange::RootRefused(_)
        ) {
            self.trace_line(|| format!("{change:?}"));
        }
    }
}
