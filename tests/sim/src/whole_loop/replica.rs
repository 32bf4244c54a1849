//! A simulated replica: the production monitor, origin tracking and cycle driver, wired together as in a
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
    status::{PAGE_AFTER, StatusBuilder},
    time::{Seconds, wall_time},
};
use quorate_consensus::CommittedBlock;
use quorate_cycle::{
    Cycle, CycleConfig, CycleDriver, DriverOutput, DriverStart, PolledConditions, SigningRecord,
    blocked_policies,
};
use quorate_documents::{
    certified::Certified,
    genesis::Genesis,
    governance::Governance,
    root::{Roots, VerifiedRoot},
    rules::Rules,
    state_report::{StateReport, TargetReadResult},
};
use quorate_execute::feed::Feed;
use quorate_explain::{
    DecisionRecorder,
    problems::{Moment, PagingMemory, ProblemWatch},
};
use quorate_knowledge::log::change::FoldChange;
use quorate_monitor::{
    LossCause, Monitor, MonitorParameters, Origins, PolicyReads, RequestOrigin, heartbeat::Heartbeat,
};
use quorate_types::{
    ConductCounter, ConductCounts, Height, Millis, ReplicaIndex, SourceId, TargetId, UnixMillis,
};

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
    pub(super) driver: CycleDriver,
    pub(super) monitor: Monitor,
    pub(super) feed: Feed,
    pub(super) status: StatusBuilder,
    pub(super) watch: ProblemWatch,
    origins: Origins,
    /// The sources that the current policies refer to.
    named: BTreeSet<SourceId>,
    /// The counts for conduct statements, in the runs that sign them.
    observed: Option<ConductCounts>,
}

#[derive(Debug)]
pub(super) struct LoopReplica {
    pub(super) index: usize,
    pub(super) process: Option<ReplicaProcess>,
    pub(super) roots: Roots,
    /// How many seconds the replica's clock is ahead of the true time.
    clock_ahead: i64,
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
            clock_ahead: 0,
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

    pub(super) const fn moment(&self) -> Moment {
        Moment { wall: self.now.1, elapsed: Millis::from_secs(self.now.0) }
    }

    /// Sets the clock, and crashes, suspends or starts the process according to the active faults.
    pub(super) fn apply_faults(&mut self, scenario: &LoopScenario, now: Seconds) {
        let is_weak = self.index == scenario.weak;
        let own = |kind| scenario.active_faults(now).find(|fault| is_weak && fault.kind == kind);
        let off = own(LoopFaultKind::ReplicaClock)
            .map(|fault| fault.amount.cast_signed() * if fault.amount % 2 == 0 { 1 } else { -1 });
        self.clock_ahead = off.unwrap_or(scenario.clocks[self.index]);
        self.now = (now, wall_time(now, self.clock_ahead));
        let is_moving = own(LoopFaultKind::ReplicaUntold).is_some_and(|fault| fault.during.start == now);
        let stops = |fault: &LoopFault| {
            fault.kind == LoopFaultKind::ClusterDown && scenario.is_among_affected(self.index, fault.amount)
        };
        let crashes = |fault: &LoopFault| stops(fault) && !fault.is_suspension();
        self.process = self.process.take().or_else(|| self.suspended.take());
        if is_moving || own(LoopFaultKind::ReplicaDown).is_some() || scenario.active_faults(now).any(crashes)
        {
            if let Some(process) = self.process.take() {
                let cycle = process.driver.cycle();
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
        let mut start = DriverStart::default();
        if let Some((state, signing_records)) = self.journal.take() {
            cycle.install(&state).expect("the replica's own snapshot is valid");
            start = DriverStart { signing_records, has_checkpoint: true, ..start };
        }
        let mut process = ReplicaProcess {
            monitor: self.new_monitor(cycle.state().genesis()),
            feed: self.new_feed(&cycle),
            status: StatusBuilder::new(self.now.0),
            watch: ProblemWatch::new(
                "r",
                Millis::from_secs(PAGE_AFTER),
                PagingMemory::default(),
                self.moment(),
            ),
            origins: self.saved_origins.as_deref().and_then(Origins::restore).unwrap_or_default(),
            named: BTreeSet::new(),
            observed: None,
            recorder: new_recorder(&cycle),
            driver: self.start_driver(cycle, start),
        };
        process.update_monitor_selection();
        self.process = Some(process);
    }

    /// Returns a running driver. There are no blocks to replay, because the saved state is the newest one.
    fn start_driver(&self, cycle: Cycle, start: DriverStart) -> CycleDriver {
        let mut driver = CycleDriver::new(cycle, start, self.clock());
        driver.finish_replay(self.clock());
        driver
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
        let now = self.clock();
        let Some(ReplicaProcess { monitor, origins, named, .. }) = &mut self.process else { return };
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

    /// Starts a tick. If `received` is set, the replica's conduct statements show that it received messages
    /// from those peers.
    pub(super) fn run_periodic_work(&mut self, received: Option<&[ReplicaIndex]>) {
        let now = self.clock();
        let Some(ReplicaProcess { driver, monitor, status, observed, .. }) = &mut self.process else {
            return;
        };
        if let Some(received) = received {
            let messages = received.iter().map(|peer| (*peer, ConductCounter::Messages, 1));
            observed.get_or_insert_default().extend(messages);
        }
        let state = driver.cycle().state();
        status.progress.record_time(state.now().unwrap_or_default());
        status.expect_agents(state, self.now.0);
        monitor.record_process_running(now);
        // The peers' median clock is taken to show the true time.
        let peers = state.committee().size().replicas() - 1;
        let peer_clocks_ahead_ms = vec![-self.clock_ahead * 1_000; peers];
        driver.update_conditions(&PolledConditions { peer_clocks_ahead_ms, ..PolledConditions::default() });
        driver.handle_tick(now);
    }

    /// Applies the next committed block to the fold, and appends the control cycle's resulting outputs to
    /// `outputs`.
    pub(super) fn commit(&mut self, committed: &CommittedBlock, outputs: &mut Vec<(usize, DriverOutput)>) {
        let Some(process) = &mut self.process else { return };
        let checkpoint = process.driver.handle_commit(committed);
        self.height += 1;
        self.poll(outputs);
        if let Some(last) = checkpoint.filter(|checkpoint| checkpoint.ends.is_some()) {
            self.start_next_epoch(last.height);
        }
    }

    /// Handles the outputs that are local to the replica, and appends the others to `outputs` with the
    /// replica's index.
    pub(super) fn poll(&mut self, outputs: &mut Vec<(usize, DriverOutput)>) {
        let now = self.moment();
        let Some(process) = &mut self.process else { return };
        while let Some(output) = process.driver.poll_output() {
            outputs.extend(process.handle_output(output, now).map(|output| (self.index, output)));
        }
        if process.origins.has_unsaved_changes() {
            self.saved_origins = Some(process.origins.save());
        }
    }

    /// Starts the epoch that follows the block at `last`.
    fn start_next_epoch(&mut self, last: Height) {
        let Some(mut process) = self.process.take() else { return };
        let ended = process.driver.cycle();
        let state = ended.snapshot_in_chunks().expect("the state is small");
        let next = ended.state().next_root().expect("the epoch has ended");
        self.roots.push(VerifiedRoot::clone(next).with_origin(state.id().to_epoch_origin(last)));
        let mut cycle = self.new_cycle();
        cycle.install(&state.to_bytes()).expect("the replica's own snapshot is valid");
        let is_report = |record: &SigningRecord| matches!(record, SigningRecord::Report { .. });
        let start = DriverStart {
            has_checkpoint: true,
            previous_report: ended.signing_records().into_iter().rfind(is_report),
            follows_previous_epoch: true,
            ..DriverStart::default()
        };
        if cycle.state().genesis().rules != process.monitor.rules() {
            process.monitor = self.new_monitor(cycle.state().genesis());
        }
        process.feed = self.new_feed(&cycle);
        process.status.start_next_epoch(self.now.0);
        process.recorder = new_recorder(&cycle);
        process.driver = self.start_driver(cycle, start);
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
        let state = self.driver.cycle().state();
        let key = agent_key().public().id();
        let mut news = Vec::new();
        let genesis = state.genesis();
        for (target, observation) in &report.targets {
            let is_bound = |index: &usize| {
                state.operator_state().target(*index).is_some_and(|controls| controls.is_bound(key))
            };
            let Some(index) = genesis.target_index(target).filter(is_bound) else { continue };
            if observation.found != TargetReadResult::Unreadable {
                self.status.agent_seen.insert(target.clone(), now);
            }
            let is_news = state
                .target_view(index)
                .is_some_and(|view| view.would_change_state(&genesis.targets[index].kind, observation));
            if is_news && genesis.rules.observes_targets() {
                news.push(target.clone());
            }
        }
        news
    }

    /// Executes the part of an output that is local to the replica. Returns the output if the cluster or the
    /// checks need it too.
    fn handle_output(&mut self, mut output: DriverOutput, moment: Moment) -> Option<DriverOutput> {
        let now = moment.wall;
        match output {
            DriverOutput::CloseWindow(window) => {
                self.monitor.record_unconfirmed_deliveries(window, &mut self.origins, now);
                if let Ok(closed) = self.monitor.close(window) {
                    self.driver.report_window(closed, self.observed.as_ref(), now);
                }
                return None;
            }
            DriverOutput::ServeHead(head) => {
                self.feed.publish_head(*head);
                self.watch.record_head(moment);
                return None;
            }
            // A crash loses no signing record here, so each one is durable at once.
            DriverOutput::Send(ref mut batch) => {
                if let Some(held) = batch.held.take() {
                    self.driver.handle_durable(held);
                }
            }
            DriverOutput::Folded(ref folded) => {
                self.recorder.record_block(self.driver.cycle(), folded, &self.driver.pending_results());
                for change in &folded.changes {
                    self.watch.record_change(change, moment);
                    self.apply_fold_change(change);
                }
            }
            DriverOutput::Decided(ref decided) => {
                self.status.blocked = blocked_policies::list_blocked_policies(
                    &decided.report,
                    self.driver.cycle(),
                    &self.status.visibility,
                    self.monitor.catalog(),
                );
            }
            DriverOutput::AdjustTimers(_)
            | DriverOutput::ServeAdvice(..)
            | DriverOutput::PlanCertified(_)
            | DriverOutput::Alarm(_) => {}
        }
        Some(output)
    }

    fn apply_fold_change(&mut self, change: &FoldChange) {
        if let FoldChange::PlanLogged(plan) = change {
            self.feed.log_plan(Certified::clone(plan));
        } else if let FoldChange::PoliciesChanged(_) = change {
            let state = self.driver.cycle().state();
            self.feed.set_targets(
                state.genesis().present_targets().map(|(_, target)| target.id.clone()).collect(),
            );
            state.newest_plans().for_each(|plan| self.feed.insert_plan(Arc::clone(plan)));
            self.status.agent_seen.retain(|target, _| state.genesis().target_index(target).is_some());
            self.update_monitor_selection();
        } else if let FoldChange::WindowClosed(closed) = change {
            self.status.record_window(closed, self.driver.cycle().state().genesis());
        }
    }

    fn update_monitor_selection(&mut self) {
        let state = self.driver.cycle().state();
        self.named = state.genesis().named_sources().into_iter().cloned().collect();
        self.named.iter().for_each(|source| self.origins.register_named_source(source));
        self.monitor.set_named_sources(self.named.clone());
        self.monitor.set_selection(Arc::clone(state.selection()));
        self.monitor.set_policy_reads(Arc::new(PolicyReads::from_genesis(state.genesis())));
    }
}
