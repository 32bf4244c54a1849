//! One replica on virtual time: the production decoders, monitor, fold, analyzer, planner and list of problems,
//! with an agent that applies every plan.

use std::{collections::BTreeMap, sync::Arc};

use super::{bodies::EngineRequest, timeline::WINDOW};
use quorate_config::{GenesisDefaults, PolicyFile};
use quorate_consensus::{Block, Command, CommittedBlock, Payload, QuorumCertificate};
use quorate_cycle::{Cycle, CycleConfig, CycleDriver, DriverOutput, DriverStart};
use quorate_documents::{
    fixtures::operators,
    genesis::Genesis,
    observation::{AttributeValue, Attributes, SeriesKey},
    plan::Plan,
    receipt::{RECEIPT_TYPE, Receipt, ReceiptOutcome, Refusal},
    rules::Rules,
};
use quorate_explain::{
    DecisionRecorder, Explanation, LocalFacts,
    problems::{DEFAULT_PAGE_AFTER, Fault, Incidents, Moment, PagingMemory, Problem, ProblemWatch},
};
use quorate_ingest::body::MAX_BODY_BYTES;
use quorate_knowledge::{
    fold::ReplicatedState,
    log::{
        change::FoldChange,
        command::{ControlCommand, EncodedCommand},
    },
};
use quorate_lineage::{EventInbox, Gauge, PROCESSING_DELAY, Tracker};
use quorate_monitor::{
    Batch, LINEAGE_SOURCE, MetricKind, MetricSample, Monitor, MonitorParameters, SampleValue, UnixNanos,
};
use quorate_plan::PolicyDecision;
use quorate_types::{
    Committee, Digest, Envelope, Epoch, Millis, Quantity, ReplicaIndex, SecretKey, SourceId, UnixMillis,
    View, WindowIndex, encode_pae,
};

pub(super) struct ScenarioReplica {
    genesis: Genesis,
    monitor: Monitor,
    inbox: EventInbox,
    tracker: Tracker,
    driver: CycleDriver,
    recorder: DecisionRecorder,
    watch: ProblemWatch,
    /// The watch's memory as of its last change, which is when a replica stores it.
    stored: serde_json::Value,
    received_points: BTreeMap<SourceId, u64>,
    tip: QuorumCertificate,
    submitted: Vec<EncodedCommand>,
    pub(super) agent: SecretKey,
    /// Why the agent refuses every plan, if it does.
    pub(super) refusal: Option<Refusal>,
    pub(super) silent_agent_since: Option<UnixMillis>,
    receipts: u64,
    outcome: WindowOutcome,
}

/// What a replica did until it had closed a window.
#[derive(Default)]
pub(super) struct WindowOutcome {
    pub(super) changes: Vec<FoldChange>,
    /// The decision of each policy, in the order of the genesis.
    pub(super) decisions: Vec<PolicyDecision>,
}

impl ScenarioReplica {
    /// Starts a replica with this policy file. `start` is the start of a window.
    pub(super) fn new(name: &str, text: &str, start: UnixMillis) -> Self {
        let file = PolicyFile::parse(name, text).expect("the file is valid");
        let agent = SecretKey::from_seed(&[2; 32]);
        let agents = file.targets_without_agent().map(|target| (target.clone(), agent.public())).collect();
        let completion = GenesisDefaults { agents, owner: Some("owner-0".to_owned()), rules: Rules::NEWEST };
        let genesis = file.genesis(&completion).expect("every target is complete");
        assert_eq!(genesis.parameters.window, WINDOW, "the scenarios assume the default window");
        let key = SecretKey::from_seed(&[1; 32]);
        let committee = Committee::new(Self::cluster(), Epoch::new(1), vec![key.public()]);
        let committee = Arc::new(committee.expect("one replica is a committee"));
        let tip = QuorumCertificate::genesis(&committee);
        let config = CycleConfig {
            genesis: genesis.clone(),
            committee,
            operators: operators(),
            former: Vec::new(),
            me: ReplicaIndex::new(0),
            key,
        };
        let cycle = Cycle::new(config).expect("the genesis is valid");
        // The scenarios show a replica that has run for more than a lookback.
        let monitor = new_monitor(cycle.state(), start.minus(genesis.parameters.longest_hold), start);
        let recorder = DecisionRecorder::new(&cycle, |_, _| String::new());
        let mut driver = CycleDriver::new(cycle, DriverStart::default(), start);
        driver.finish_replay(start);
        Self {
            genesis,
            monitor,
            inbox: EventInbox::default(),
            tracker: Tracker::default(),
            driver,
            recorder,
            watch: ProblemWatch::new("r0", DEFAULT_PAGE_AFTER, PagingMemory::default(), moment(start)),
            stored: serde_json::Value::Null,
            received_points: BTreeMap::new(),
            tip,
            submitted: Vec::new(),
            agent,
            refusal: None,
            silent_agent_since: None,
            receipts: 0,
            outcome: WindowOutcome::default(),
        }
    }

    pub(super) fn state(&self) -> &ReplicatedState {
        self.driver.cycle().state()
    }

    pub(super) fn explain(&self, policy: usize) -> Explanation {
        self.recorder.explain(self.driver.cycle(), policy, LocalFacts::default())
    }

    pub(super) fn cluster() -> Digest {
        Digest::of(b"cluster")
    }

    pub(super) fn submit(&mut self, command: ControlCommand) {
        self.submitted.push(command.encode());
    }

    /// Ingests a request, and returns a description of its rejected points, if it has any.
    pub(super) fn receive(&mut self, body: &EngineRequest, now: UnixMillis) -> Option<String> {
        let form = body.protocol.body_format(Some(body.content_type)).expect("the content type is supported");
        let mut batch = form.decode(&body.bytes, None, MAX_BODY_BYTES).expect("the body is valid");
        for event in std::mem::take(&mut batch.events) {
            self.inbox.add(event, now).expect("the event is on time");
        }
        for source in batch.points().filter_map(|point| SourceId::new(point.source()).ok()) {
            *self.received_points.entry(source).or_default() += 1;
        }
        let ingested = self.monitor.ingest(&batch, now);
        (!ingested.rejected.is_empty()).then(|| format!("{:?}", ingested.examples))
    }

    /// Passes the gauges that are derived from a window's OpenLineage events to the monitor. It replaces the
    /// production ingest task, which needs an async runtime and a clock.
    fn measure_lineage(&mut self, window: WindowIndex) {
        let until = window.end_time(WINDOW).minus(PROCESSING_DELAY);
        let mut batch = Batch::default();
        for Gauge { name, attributes, value } in
            self.tracker.advance(self.inbox.take_before(until), until).gauges
        {
            let attributes =
                attributes.into_iter().map(|(key, text)| (key.to_owned(), AttributeValue::Text(text)));
            let series = SeriesKey {
                source: SourceId::new(LINEAGE_SOURCE).expect("the name is valid"),
                name: name.to_owned(),
                attributes: attributes.collect(),
                resource: Attributes::default(),
            };
            let measure =
                SampleValue::Level(Quantity::from_i64(i64::try_from(value).expect("the count is small")));
            let start = UnixNanos::ZERO;
            let time = UnixNanos::from_millis(window.start(WINDOW));
            batch.push(&series, MetricSample { kind: MetricKind::Gauge, start, time, measure });
        }
        self.monitor.ingest(&batch, window.end_time(WINDOW));
    }

    /// Runs the ticks at which the window is reported and its plans are logged.
    pub(super) fn close_window(&mut self, window: WindowIndex) -> WindowOutcome {
        let reported_at = window.end_time(WINDOW).plus(self.genesis.parameters.grace);
        for delay in [Millis::ZERO, Millis::new(100), self.genesis.parameters.settle] {
            let now = reported_at.plus(delay);
            self.driver.handle_tick(now);
            self.run_until_idle(now);
        }
        self.monitor.set_selection(Arc::clone(self.driver.cycle().state().selection()));
        std::mem::take(&mut self.outcome)
    }

    /// Reviews the policies, as a replica does after each window, and lists the problems.
    pub(super) fn problems(&mut self, now: UnixMillis) -> Vec<Problem> {
        self.problems_with(Vec::new(), now)
    }

    /// Like [`Self::problems`], for a replica whose components have these faults.
    pub(super) fn problems_with(&mut self, faults: Vec<Fault>, now: UnixMillis) -> Vec<Problem> {
        let (cycle, now) = (self.driver.cycle(), moment(now));
        let catalog = self.monitor.catalog();
        let points = self.received_points.iter().map(|(source, points)| (source, *points));
        self.watch.record_head(now);
        self.watch.record_sources(points, catalog, &self.genesis.parameters, now);
        let silent_since = |_: &quorate_types::TargetId| self.silent_agent_since;
        let local = LocalFacts {
            catalog: Some(catalog),
            agent_silent_since: Some(&silent_since),
            ..LocalFacts::default()
        };
        self.watch.review_policies(&self.recorder, cycle, local, now);
        self.watch.assess(faults, cycle.state(), now)
    }

    pub(super) fn incidents(&mut self, problems: &[Problem], now: UnixMillis) -> Incidents {
        let incidents = self.watch.incidents(problems, Some(self.driver.cycle().state()), moment(now));
        if self.watch.take_memory_change() {
            self.stored = serde_json::to_value(self.watch.memory()).expect("it is valid JSON");
        }
        incidents
    }

    /// Returns what a new process delivers before it has read its journal.
    pub(super) fn first_incidents(&mut self, now: UnixMillis) -> Incidents {
        self.watch.incidents(&[], None, moment(now))
    }

    /// Restarts as if from a backup of this moment.
    pub(super) fn restore(&mut self, now: UnixMillis) {
        self.restart(now);
        self.watch =
            ProblemWatch::new("r0", DEFAULT_PAGE_AFTER, self.watch.memory().clone().restored(), moment(now));
    }

    /// Forgets what a replica has only in memory: the monitor's streams, and what it has seen of its sources.
    pub(super) fn restart(&mut self, now: UnixMillis) {
        self.monitor = new_monitor(self.state(), now, now);
        self.received_points.clear();
        if self.watch.take_memory_change() {
            self.stored = serde_json::to_value(self.watch.memory()).expect("it is valid JSON");
        }
        let memory = serde_json::from_value(self.stored.clone()).expect("it can be read again");
        self.watch = ProblemWatch::new("r0", DEFAULT_PAGE_AFTER, memory, moment(now));
    }

    fn run_until_idle(&mut self, now: UnixMillis) {
        loop {
            while let Some(output) = self.driver.poll_output() {
                self.handle_output(output, now);
            }
            if self.submitted.is_empty() {
                return;
            }
            let commands = std::mem::take(&mut self.submitted).into_iter();
            let commands = commands.map(|command| {
                Command::new(command.head, command.body).expect("the value is within the limit")
            });
            let view = View::new(self.tip.view.number() + 1);
            let payload = Payload::new(commands.collect());
            let block = Arc::new(Block::new(view, ReplicaIndex::new(0), self.tip.clone(), payload));
            self.tip =
                QuorumCertificate { view, height: block.height(), block: block.id(), signatures: Vec::new() };
            self.driver.handle_commit(&CommittedBlock { block, certificate: self.tip.clone() });
        }
    }

    fn handle_output(&mut self, output: DriverOutput, now: UnixMillis) {
        match output {
            DriverOutput::CloseWindow(window) => {
                self.measure_lineage(window);
                let closed = self.monitor.close(window).expect("windows close in order");
                assert!(self.driver.report_window(closed, None, now), "nothing blocks the report");
            }
            DriverOutput::Send(batch) => self.submitted.extend(batch.commands),
            DriverOutput::Folded(folded) => {
                self.recorder.record_block(self.driver.cycle(), &folded, &self.driver.pending_results());
                for change in &folded.changes {
                    self.watch.record_change(change, moment(now));
                    assert!(!matches!(change, FoldChange::ReceiptRefused { .. }), "{change:?}");
                    if let FoldChange::PlanLogged(certified) = change {
                        self.apply(certified.document(), now);
                    }
                    self.outcome.changes.push(change.clone());
                }
            }
            DriverOutput::Decided(decided) => {
                self.outcome.decisions =
                    decided.report.policies.into_iter().map(|line| line.decision).collect();
            }
            DriverOutput::Alarm(alarm) => panic!("a single honest replica raises no alarm: {alarm:?}"),
            DriverOutput::AdjustTimers(_)
            | DriverOutput::PlanCertified(_)
            | DriverOutput::ServeAdvice(..)
            | DriverOutput::ServeHead(_) => {}
        }
    }

    /// Submits the agent's receipt, so that the next plan starts from the new state.
    fn apply(&mut self, plan: &Plan, now: UnixMillis) {
        self.receipts += 1;
        let body = Receipt {
            v: 1,
            cluster: plan.cluster,
            target: plan.target.clone(),
            seq: plan.seq,
            plan: Digest::of(&plan.to_bytes()),
            outcome: self.refusal.map_or(ReceiptOutcome::Applied {}, |why| ReceiptOutcome::Refused { why }),
            before: plan.preconditions.state,
            after: if self.refusal.is_some() { plan.preconditions.state } else { plan.desired },
            at: now,
            counter: self.receipts,
            refused_documents: 0,
            lost_receipts: 0,
        }
        .to_bytes();
        let signature = (self.agent.public().id(), self.agent.sign(&encode_pae(RECEIPT_TYPE, &body)));
        let envelope = Envelope::new(RECEIPT_TYPE, body, vec![signature]).to_json();
        self.submit(ControlCommand::Receipt { envelope });
    }
}

fn moment(wall: UnixMillis) -> Moment {
    Moment { wall, elapsed: wall.since(UnixMillis::ZERO) }
}

/// Returns a monitor that has run since `started`, and whose oldest open window contains `now`.
fn new_monitor(state: &ReplicatedState, started: UnixMillis, now: UnixMillis) -> Monitor {
    let genesis = state.genesis();
    let mut monitor =
        Monitor::new(MonitorParameters::from_cluster_parameters(genesis.rules, &genesis.parameters), started);
    monitor.set_named_sources(genesis.named_sources().into_iter().cloned().collect());
    monitor.set_selection(Arc::clone(state.selection()));
    if started < now {
        monitor.close(WindowIndex::from_time(now.minus(WINDOW), WINDOW)).expect("the window is open");
    }
    monitor
}
