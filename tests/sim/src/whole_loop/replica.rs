//! A simulated replica: the production monitor, origin tracking and control cycle, wired together as in a
//! real replica.
//!
//! A crash preserves the contents of the journal and the data directory, and loses everything else.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    fault::{LoopFault, LoopFaultKind},
    ledger::Ledger,
    network::TelemetryRequest,
    root::{agent_key, replica_key},
    scenario::LoopScenario,
    status::StatusBuilder,
    time::{Seconds, wall_time},
};
use quorate_consensus::Block;
use quorate_cycle::{Cycle, CycleConfig, CycleOutput, ReportSchedule, SigningRecord, blocked_policies};
use quorate_documents::{
    certified::Certified,
    genesis::Genesis,
    governance::Governance,
    root::{Roots, VerifiedRoot},
    rules::Rules,
    state_report::{StateReport, TargetReadResult},
};
use quorate_execute::feed::Feed;
use quorate_explain::DecisionRecorder;
use quorate_knowledge::log::change::FoldChange;
use quorate_monitor::{LossCause, Monitor, MonitorParameters, Origins, RequestOrigin, heartbeat::Heartbeat};
use quorate_types::{ConductCounter, ConductCounts, ReplicaIndex, SourceId, TargetId, UnixMillis};

/// A source's series quota. The production quotas are too large to fill in a short run.
pub(super) const SERIES_QUOTA: usize = 96;

/// A source's memory quota, as a number of samples. It applies in runs that inject a fault that exceeds this
/// quota.
pub(super) const MEMORY_QUOTA: usize = 400;

/// The in-memory state of a running replica.
#[derive(Debug)]
pub(super) struct ReplicaProcess {
    /// The source of `quorate why`.
    pub(super) recorder: DecisionRecorder,
    pub(super) cycle: Cycle,
    pub(super) monitor: Monitor,
    pub(super) feed: Feed,
    pub(super) status: StatusBuilder,
    origins: Origins,
    reporting: ReportSchedule,
    /// The sources that the current policies refer to.
    named: BTreeSet<SourceId>,
    observed: ConductCounts,
}

#[derive(Debug)]
pub(super) struct LoopReplica {
    pub(super) index: usize,
    pub(super) process: Option<ReplicaProcess>,
    pub(super) roots: Roots,
    /// Whether the replica's clock is so inaccurate that the replica sends no reports.
    pub(super) is_clock_off: bool,
    /// The number of blocks that the replica has folded.
    pub(super) height: usize,
    genesis: Genesis,
    has_small_memory: bool,
    /// The true time, and the time on the replica's clock.
    now: (Seconds, UnixMillis),
    /// The state snapshot and the signing records saved at the last crash.
    journal: Option<(Vec<u8>, Vec<SigningRecord>)>,
    saved_origins: Option<Vec<u8>>,
    /// The process while it is suspended. Requests to a suspended replica time out.
    suspended: Option<ReplicaProcess>,
}

impl LoopReplica {
    pub(super) fn new(scenario: &LoopScenario, index: usize, genesis: &Genesis, roots: Roots) -> Self {
        Self {
            index,
            process: None,
            roots,
            is_clock_off: false,
            height: 0,
            genesis: genesis.clone(),
            has_small_memory: scenario.faults.iter().any(|fault| fault.kind == LoopFaultKind::MemoryQuota),
            now: (0, UnixMillis::ZERO),
            journal: None,
            saved_origins: None,
            suspended: None,
        }
    }

    pub(super) fn replica_index(&self) -> ReplicaIndex {
        ReplicaIndex::new(u16::try_from(self.index).expect("the index fits in a u16"))
    }

    /// Returns the time on the replica's clock.
    pub(super) const fn clock(&self) -> UnixMillis {
        self.now.1
    }

    /// Sets the clock, and crashes, suspends or starts the process according to the active faults.
    pub(super) fn apply_faults(&mut self, scenario: &LoopScenario, now: Seconds) {
        let is_weak = self.index == scenario.weak;
        let own = |kind| scenario.active_faults(now).find(|fault| is_weak && fault.kind == kind);
        let off = own(LoopFaultKind::ReplicaClock)
            .map(|it| it.amount.cast_signed() * if it.amount % 2 == 0 { 1 } else { -1 });
        (self.now, self.is_clock_off) =
            ((now, wall_time(now, off.unwrap_or(scenario.clocks[self.index]))), off.is_some());
        let is_moving = own(LoopFaultKind::ReplicaUntold).is_some_and(|fault| fault.during.start == now);
        let stops = |fault: &LoopFault| {
            fault.kind == LoopFaultKind::ClusterDown && scenario.is_among_affected(self.index, fault.amount)
        };
        let crashes = |fault: &LoopFault| stops(fault) && !fault.is_suspension();
        self.process = self.process.take().or_else(|| self.suspended.take());
        if is_moving || own(LoopFaultKind::ReplicaDown).is_some() || scenario.active_faults(now).any(crashes)
        {
            if let Some(ReplicaProcess { cycle, .. }) = self.process.take() {
                self.journal = Some((cycle.snapshot(), cycle.signing_records()));
            }
            self.saved_origins.take_if(|_| is_moving);
        } else if scenario.active_faults(now).any(stops) {
            self.suspended = self.process.take();
        } else if self.process.is_none() {
            self.start();
        }
    }

    fn start(&mut self) {
        let mut cycle = self.new_cycle();
        if let Some((state, seals)) = self.journal.take() {
            seals.into_iter().for_each(|seal| cycle.restore_signing_record(seal));
            cycle.install(&state).expect("the replica's own snapshot is valid");
        }
        cycle.resubmit_after_restart();
        let genesis = cycle.state().genesis();
        let mut process = ReplicaProcess {
            monitor: self.new_monitor(genesis),
            feed: self.new_feed(&cycle),
            status: StatusBuilder::new(self.now.0),
            origins: self.saved_origins.as_deref().and_then(Origins::restore).unwrap_or_default(),
            reporting: ReportSchedule::resume_after(
                cycle.newest_reported_window(),
                genesis.parameters,
                self.now.1,
            ),
            named: BTreeSet::new(),
            observed: ConductCounts::default(),
            recorder: new_recorder(&cycle),
            cycle,
        };
        process.update_monitor_selection();
        self.process = Some(process);
    }

    fn new_cycle(&self) -> Cycle {
        let root = self.roots.newest_root();
        let genesis = match root.root().rules.and_then(Rules::from_number) {
            // Schedules and proposers refer to policies. The installed state supplies all of them.
            Some(rules) => Genesis {
                rules,
                governance: Governance::default(),
                ..self.genesis.clone().without_policies()
            },
            None => self.genesis.clone(),
        };
        let config = CycleConfig {
            genesis,
            committee: Arc::new(root.committee().clone()),
            operators: root.operators().clone(),
            former: self.roots.earlier_roots().to_vec(),
            me: self.replica_index(),
            key: replica_key(self.index).clone(),
        };
        Cycle::new(config).expect("the genesis is valid")
    }

    fn new_monitor(&self, genesis: &Genesis) -> Monitor {
        let mut parameters = MonitorParameters::from_cluster_parameters(genesis.rules, &genesis.parameters);
        if self.has_small_memory {
            parameters.share.samples = MEMORY_QUOTA;
        }
        Monitor::new(parameters, self.now.1).with_series_quota(SERIES_QUOTA)
    }

    fn new_feed(&self, cycle: &Cycle) -> Feed {
        let targets = cycle.state().genesis().present_targets().map(|(_, target)| target.id.clone());
        let mut feed = Feed::with_roots(self.roots.clone(), targets);
        feed.replace_plans(cycle.state().newest_plans().cloned());
        feed
    }

    /// Returns whether the replica is up and clients are configured with its address.
    pub(super) fn is_reachable_by_clients(&self, scenario: &LoopScenario, now: Seconds) -> bool {
        self.process.is_some()
            && !(self.index == scenario.weak && scenario.is_active(LoopFaultKind::ReplicaUntold, now))
    }

    /// Handles a request, as the ingest endpoint does.
    pub(super) fn receive(
        &mut self,
        client: &RequestOrigin,
        token: Option<&BTreeSet<SourceId>>,
        request: &TelemetryRequest,
        ledger: &mut Ledger,
    ) {
        let (Some(ReplicaProcess { monitor, origins, named, .. }), now) = (&mut self.process, self.now.1)
        else {
            return;
        };
        let Some(batch) = &request.batch else {
            for source in origins.possible_sources(client, token) {
                monitor.record_undated_loss(&source, LossCause::RefusedBody, now, now);
            }
            return;
        };
        let record = if token.is_some() { Origins::record_route } else { Origins::record_request };
        batch
            .sources_without_repeats()
            .for_each(|source| record(origins, client, source, named.contains(source), now));
        let is_accepted = monitor.ingest(batch, now).rejected.is_empty();
        if let Some(id) = request.id {
            ledger.export_mut(id).accepted_by.extend(is_accepted.then_some(self.index));
        }
    }

    pub(super) fn receive_heartbeat(&mut self, heartbeat: &Heartbeat) {
        if let Some(ReplicaProcess { origins, named, .. }) = &mut self.process {
            origins.record_heartbeat(heartbeat, None, |source| named.contains(source), self.now.1);
        }
    }

    pub(super) fn deregister_relay(&mut self, relay: &str) {
        if let Some(process) = &mut self.process {
            process.origins.forget_relay(relay, None);
        }
    }

    /// Reports the windows that are due, and runs the control cycle's timers. If `received` is set, also
    /// signs a conduct statement saying that this replica received messages from those peers.
    pub(super) fn run_periodic_work(&mut self, received: Option<&[ReplicaIndex]>) {
        let (Some(process), now) = (&mut self.process, self.now.1) else { return };
        let ReplicaProcess { cycle, monitor, origins, reporting, status, observed, .. } = process;
        observed.extend(received.into_iter().flatten().map(|peer| (*peer, ConductCounter::Messages, 1)));
        status.progress.record_time(cycle.state().now().unwrap_or_default());
        status.expect_agents(cycle.state(), self.now.0);
        monitor.record_process_running(now);
        while let Some(window) = reporting.take_due_window(now) {
            if received.is_some() {
                cycle.submit_conduct_statement(window, observed);
            }
            monitor.record_unconfirmed_deliveries(window, origins, now);
            if let (Ok(closed), false) = (monitor.close(window), self.is_clock_off) {
                cycle.report_window(window, closed.summary, &closed.unseen, now);
            }
        }
        if self.is_clock_off {
            cycle.run_periodic_work_without_signing(now);
        } else {
            cycle.run_periodic_work(now);
        }
        if origins.has_unsaved_changes() {
            self.saved_origins = Some(origins.save());
        }
    }

    /// Applies the next committed block to the fold, and appends the control cycle's resulting outputs to
    /// `outputs`.
    pub(super) fn commit(&mut self, block: &Arc<Block>, outputs: &mut Vec<(usize, CycleOutput)>) {
        let Some(process) = &mut self.process else { return };
        process.cycle.commit(block);
        self.height += 1;
        self.poll(outputs);
        self.start_epoch_if_ended(block);
    }

    /// Handles the outputs that are local to the replica, and appends the others to `outputs` with the
    /// replica's index.
    pub(super) fn poll(&mut self, outputs: &mut Vec<(usize, CycleOutput)>) {
        let Some(process) = &mut self.process else { return };
        let polled = Vec::from_iter(std::iter::from_fn(|| process.cycle.poll_output()));
        let results = Vec::from_iter(polled.iter().filter_map(CycleOutput::as_result));
        for output in &polled {
            if let CycleOutput::Folded(folded) = output {
                process.recorder.record_block(&process.cycle, folded, &results);
            }
        }
        for output in polled {
            if let CycleOutput::HeadCertified(head) = output {
                process.feed.publish_head(*head);
                continue;
            }
            if let CycleOutput::Folded(folded) = &output {
                folded.changes.iter().for_each(|change| process.apply_fold_change(change));
            } else if let CycleOutput::Decided(decided) = &output {
                let ReplicaProcess { cycle, monitor, status, .. } = process;
                status.blocked = blocked_policies::list_blocked_policies(
                    &decided.report,
                    cycle,
                    &status.visibility,
                    monitor.catalog(),
                );
            }
            outputs.push((self.index, output));
        }
    }

    /// Starts the next epoch if this block has ended one.
    fn start_epoch_if_ended(&mut self, last: &Block) {
        let Some(mut process) = self.process.take_if(|it| it.cycle.state().next_root().is_some()) else {
            return;
        };
        let state = process.cycle.snapshot_in_chunks().expect("the state is small");
        let next = process.cycle.state().next_root().expect("the epoch has ended");
        self.roots.push(VerifiedRoot::clone(next).with_origin(state.id().to_epoch_origin(last.height())));
        let mut cycle = self.new_cycle();
        cycle.install(&state.to_bytes()).expect("the replica's own snapshot is valid");
        for seal in process.cycle.signing_records().iter().rev() {
            cycle.resubmit_report_in_new_epoch(seal, self.now.1);
        }
        if cycle.state().genesis().rules != process.monitor.rules() {
            process.monitor = self.new_monitor(cycle.state().genesis());
        }
        (process.feed, process.status) = (self.new_feed(&cycle), StatusBuilder::new(self.now.0));
        (process.recorder, process.cycle) = (new_recorder(&cycle), cycle);
        process.update_monitor_selection();
        self.process = Some(process);
    }
}

fn new_recorder(cycle: &Cycle) -> DecisionRecorder {
    DecisionRecorder::new(cycle, |_, _| String::new())
}

impl ReplicaProcess {
    /// Handles the agent's state report as the real endpoint does. Returns the targets whose observations
    /// differ from the known state.
    pub(super) fn receive_state_report(&mut self, report: &StateReport, now: Seconds) -> Vec<TargetId> {
        let (state, key, mut news) = (self.cycle.state(), agent_key().public().id(), Vec::new());
        let genesis = state.genesis();
        for (target, observation) in &report.targets {
            let is_bound =
                |index: &usize| state.operator_state().target(*index).is_some_and(|it| it.is_bound(key));
            let Some(index) = genesis.target_index(target).filter(is_bound) else { continue };
            if observation.found != TargetReadResult::Unreadable {
                self.status.agent_seen.insert(target.clone(), now);
            }
            let is_news = state
                .target_view(index)
                .is_some_and(|it| it.would_change_state(&genesis.targets[index].kind, observation));
            if is_news && genesis.rules.observes_targets() {
                news.push(target.clone());
            }
        }
        news
    }

    fn apply_fold_change(&mut self, change: &FoldChange) {
        if let FoldChange::PlanLogged(plan) = change {
            self.feed.log_plan(Certified::clone(plan));
        } else if let FoldChange::PoliciesChanged(_) = change {
            let state = self.cycle.state();
            self.feed.set_targets(state.genesis().present_targets().map(|(_, it)| it.id.clone()).collect());
            state.newest_plans().for_each(|plan| self.feed.insert_plan(Arc::clone(plan)));
            self.status.agent_seen.retain(|target, _| state.genesis().target_index(target).is_some());
            self.update_monitor_selection();
        } else if let FoldChange::WindowClosed(closed) = change {
            self.status.record_window(closed, self.cycle.state().genesis());
        }
    }

    fn update_monitor_selection(&mut self) {
        let state = self.cycle.state();
        self.named = state.genesis().named_sources().into_iter().cloned().collect();
        self.named.iter().for_each(|source| self.origins.register_named_source(source));
        self.monitor.set_named_sources(self.named.clone());
        self.monitor.set_selection(Arc::clone(state.selection()));
    }
}
