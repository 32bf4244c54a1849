//! Tests of the control task. Consensus is mocked and all other dependencies are real.

use std::{sync::Arc, time::Duration};
use tokio::{
    net::TcpListener,
    sync::{mpsc, watch},
    task::JoinHandle,
    time::timeout,
};

use super::{ControlContext, ControlExit, ControlRecoveryData, ControlTask, windows::WindowCloser};
use crate::{
    api::{AgentApi, ClosedEpoch},
    control::publisher::StatePublisher,
    observability::{event::ReplicaEvent, metrics::Metrics},
    process::running::start_monitor,
    status::external::ExternalState,
};
use quorate_api::status::{AlarmKind, NotReadyReason, StatusSnapshot};
use quorate_consensus::{
    Block, Checkpoint, CheckpointCertificate, Command, CommittedBlock, Payload, QuorumCertificate,
    StableCheckpoint, StateSnapshot,
    certify::{Endorsement, SubjectKind},
};
use quorate_consensus_io::{
    task::{ConsensusEvent, ConsensusRequest, ConsensusStatus},
    transport::{LinkInbox, LinksConfig, PastEpochs, PeerLinks},
};
use quorate_cycle::{Cycle, CycleConfig, CycleOutput};
use quorate_documents::{
    fixtures::{agent_key, operator_keys, replica_keys, target, verified_root},
    genesis::{Genesis, Parameters},
    head::Mode,
    observation::{ClockReading, SeriesKey},
    policy::{Target, TargetKind},
    rules::Rules,
};
use quorate_execute::feed::Feed;
use quorate_ingest::task;
use quorate_knowledge::{
    fold::ReplicatedState,
    log::command::ControlCommand,
    operator_request::{OperatorAction, OperatorRequest, StopMode, TargetSelection},
};
use quorate_monitor::{Batch, MetricKind, MetricSample, Monitor, MonitorParameters, SampleValue, UnixNanos};
use quorate_runtime::{clock, telemetry::CycleTracer};
use quorate_types::{
    Committee, Digest, Epoch, Height, Millis, Quantity, ReplicaIndex, SourceId, UnixMillis, View, WindowIndex,
};

/// The timeout for each wait. The tests are fast, but a loaded machine can be slow.
const TIMEOUT: Duration = Duration::from_secs(60);

const LOCAL_REPLICA: ReplicaIndex = ReplicaIndex::new(0);

/// Returns a genesis that checkpoints after every block, so a test can detect when a block has been fully
/// processed.
fn genesis() -> Genesis {
    let mut parameters = Parameters::for_window(Millis::from_secs(10));
    parameters.checkpoint_interval = 1;
    let pool = Target {
        id: target(),
        kind: TargetKind::Pool { initial: 3, min: 1, max: 12, max_step: 4 },
        cooldown: Millis::from_secs(60),
        plans_per_hour: 4,
        owner: "owner-0".to_owned(),
        agent: agent_key().public(),
        seen: Vec::new(),
        labels: Default::default(),
        mode: quorate_documents::policy::PolicyMode::Act,
    };
    Genesis {
        rules: Rules::NEWEST,
        parameters,
        targets: vec![pool],
        sources: Vec::new(),
        policies: Vec::new(),
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    }
}

fn new_cycle(committee: &Arc<Committee>) -> Cycle {
    let operators = verified_root().operators().clone();
    let key = replica_keys()[0].clone();
    let config = CycleConfig {
        former: Vec::new(),
        genesis: genesis(),
        committee: Arc::clone(committee),
        operators,
        me: LOCAL_REPLICA,
        key,
    };
    Cycle::new(config).expect("the genesis is valid")
}

/// The consensus requests that resulted from folding one block.
struct FoldOutcome {
    /// The endorsements that the control task asked to send.
    endorsed: Vec<Endorsement>,
    /// The height of the newest certified state that the replica has installed, as given in its checkpoint
    /// request to consensus.
    installed: Height,
}

/// A test fixture: the control task of a single-replica cluster, and a second control cycle that processes
/// the same blocks to provide the expected results.
struct ControlFixture {
    committee: Arc<Committee>,
    reference: Cycle,
    tip: QuorumCertificate,
    seconds: u64,
    events: mpsc::Sender<ConsensusEvent>,
    requests: mpsc::Receiver<ConsensusRequest>,
    status: watch::Receiver<StatusSnapshot>,
    replica_events: mpsc::Receiver<ReplicaEvent>,
    stop: watch::Sender<bool>,
    control: JoinHandle<ControlExit>,
    consensus: watch::Sender<ConsensusStatus>,
    api: AgentApi,
    _links: (PeerLinks, LinkInbox),
}

impl ControlFixture {
    #[expect(clippy::too_many_lines, reason = "it sets up replacements for all other tasks")]
    async fn start() -> Self {
        let key = replica_keys()[0].clone();
        let committee =
            Committee::new(Digest::of(b"control"), Epoch::new(1), vec![key.public()]).expect("one key");
        let committee = Arc::new(committee);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let peers = vec![listener.local_addr().expect("it is bound").to_string()];
        let now = clock::wall_clock;
        let config = LinksConfig {
            past: PastEpochs::default(),
            committee: Committee::clone(&committee),
            me: LOCAL_REPLICA,
            secret: key,
            listener,
            peers,
            now,
        };
        let (links, inbox) = PeerLinks::start(config).expect("the configuration is valid");
        let reference = new_cycle(&committee);
        let feed = Feed::new(verified_root(), [target()]);
        let (feed_sender, feed_receiver) = watch::channel(Arc::new(feed.clone()));
        let (published, api, submissions) = StatePublisher::new(
            reference.state(),
            replica_keys()[0].clone(),
            feed_receiver,
            ClosedEpoch::default(),
            Default::default(),
        );
        let (status_sender, status) =
            watch::channel(StatusSnapshot::new_at_startup(&committee, LOCAL_REPLICA, &genesis(), 1_000));
        let (request_sender, requests) = mpsc::channel(64);
        let (events, event_receiver) = mpsc::channel(64);
        let (consensus_sender, consensus) = watch::channel(ConsensusStatus::default());
        let (reported_sender, replica_events) = mpsc::channel(1_024);
        let (stop, stopping) = watch::channel(false);
        let (monitor, ..) = start_monitor(&genesis(), Default::default(), Default::default(), None);
        let around = ControlContext {
            injected_fault: watch::Sender::new(None),
            data_dir: std::env::temp_dir(),
            committee: Arc::clone(&committee),
            me: LOCAL_REPLICA,
            requests: request_sender,
            events: event_receiver,
            consensus,
            links: links.sender(),
            monitor,
            submissions,
            questions: mpsc::channel(1).1,
            recent: Default::default(),
            problems: super::problems::ProblemHandle::start(
                Default::default(),
                super::problems::Identity {
                    cluster: committee.cluster(),
                    me: LOCAL_REPLICA,
                    key: quorate_types::KeyId::ZERO,
                },
                // The directory is removed at once, so no state is shared between tests.
                tempfile::tempdir().expect("a directory").path(),
                Default::default(),
            ),
            store: None,
            store_lag_max: 1_000,
            feed: feed_sender,
            published,
            status: status_sender,
            metrics: Arc::new(Metrics::new()),
            tracer: CycleTracer::new_disabled(),
            outside: ExternalState::default(),
            event_sender: reported_sender,
            stop: stopping,
        };
        let nothing = ControlRecoveryData::default();
        let control =
            tokio::spawn(ControlTask::run(new_cycle(&committee), feed, around, nothing, String::new()));
        let tip = QuorumCertificate::genesis(&committee);
        Self {
            committee,
            reference,
            tip,
            seconds: 1_000,
            events,
            requests,
            status,
            replica_events,
            stop,
            control,
            consensus: consensus_sender,
            api,
            _links: (links, inbox),
        }
    }

    async fn send_event(&self, event: ConsensusEvent) {
        self.events.send(event).await.expect("the task runs");
    }

    /// Advances time by one slot and commits a block with a signed clock reading. Returns the outcome and the
    /// number of heads that the reference cycle derived.
    async fn advance_slot(&mut self) -> (FoldOutcome, usize) {
        self.seconds += 10;
        let tick = ClockReading { replica: LOCAL_REPLICA, signed_at: UnixMillis::new(self.seconds * 1_000) };
        let signed = tick.sign(&self.committee.domain(0), &replica_keys()[0]);
        let heads = self.commit(ControlCommand::Tick(signed)).await;
        (timeout(TIMEOUT, self.wait_for_checkpoint()).await.expect("the committed block is folded"), heads)
    }

    /// Commits a block with this command. Returns the number of heads that the reference cycle derived.
    async fn commit(&mut self, command: ControlCommand) -> usize {
        let command = command.encode();
        let payload = Payload::new(vec![Command::new(command.head, command.body).expect("small")]);
        let view = View::new(self.tip.view.number() + 1);
        let block = Arc::new(Block::new(view, LOCAL_REPLICA, self.tip.clone(), payload));
        self.tip =
            QuorumCertificate { view, height: block.height(), block: block.id(), signatures: Vec::new() };
        self.reference.commit(&block);
        let mut heads = 0;
        while let Some(output) = self.reference.poll_output() {
            if let CycleOutput::Endorse(endorsement) = output {
                heads += usize::from(endorsement.subject.kind == SubjectKind::Head);
            }
        }
        self.send_event(ConsensusEvent::Committed(CommittedBlock { block, certificate: self.tip.clone() }))
            .await;
        heads
    }

    /// Acts as the consensus task until the control task requests a checkpoint for the newest block.
    async fn wait_for_checkpoint(&mut self) -> FoldOutcome {
        let mut endorsed = Vec::new();
        loop {
            match self.requests.recv().await.expect("the task runs") {
                ConsensusRequest::Endorse { then, durable, .. } => {
                    endorsed.extend(then);
                    durable.map(|durable| durable.send(()));
                }
                ConsensusRequest::Checkpoint { height, installed, .. } => {
                    assert_eq!(height, self.tip.height);
                    return FoldOutcome { endorsed, installed };
                }
                other @ (ConsensusRequest::Submit { .. }
                | ConsensusRequest::SubmitAll(_)
                | ConsensusRequest::Remind { .. }
                | ConsensusRequest::Unsound(_)
                | ConsensusRequest::Heed(_)
                | ConsensusRequest::Hinder(_)
                | ConsensusRequest::KeepAbove(_)
                | ConsensusRequest::ReadBase { .. }
                | ConsensusRequest::Read { .. }) => panic!("unexpected request {other:?}"),
            }
        }
    }

    /// Returns a checkpoint for the newest block, with the reference cycle's state.
    fn reference_checkpoint(&self) -> (StableCheckpoint, StateSnapshot) {
        let snapshot = StateSnapshot::from_bytes(&self.reference.snapshot()).expect("small");
        let QuorumCertificate { view, height, block, .. } = self.tip.clone();
        let checkpoint = Checkpoint { height, view, block, state: snapshot.id() };
        let certificate = CheckpointCertificate { checkpoint, signatures: Vec::new() };
        (StableCheckpoint { certificate, qc: self.tip.clone() }, snapshot)
    }

    async fn wait_for_status(&mut self, what: &str, shown: impl FnMut(&StatusSnapshot) -> bool) {
        let shown = timeout(TIMEOUT, self.status.wait_for(shown)).await;
        assert!(shown.is_ok_and(|seen| seen.is_ok()), "the status does not show {what}");
    }
}

fn reports_diverged(status: &StatusSnapshot) -> bool {
    status.not_ready.iter().any(|why| why.reason == NotReadyReason::Diverged)
}

#[tokio::test]
async fn a_diverged_replica_reports_it_and_endorses_nothing_until_it_installs_the_certified_state() {
    let mut rig = ControlFixture::start().await;
    let mut before = 0;
    for _ in 0..3 {
        let (led, heads) = rig.advance_slot().await;
        assert_eq!((led.endorsed.len(), led.installed), (heads, Height::ZERO));
        before += heads;
    }
    assert!(before > 0, "heads are derived");

    let (certified, _) = rig.reference_checkpoint();
    let own = StateSnapshot::from_bytes(b"something else").expect("small").id();
    rig.send_event(ConsensusEvent::Diverged { certified, own }).await;
    rig.wait_for_status("why it is not ready", reports_diverged).await;
    let is_alarm =
        |status: &StatusSnapshot| status.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Diverged);
    rig.wait_for_status("the alarm", is_alarm).await;
    let mut held = 0;
    for _ in 0..3 {
        let (led, heads) = rig.advance_slot().await;
        assert!(led.endorsed.is_empty(), "{:?}", led.endorsed);
        held += heads;
    }
    assert!(held > 0, "heads were derived meanwhile");

    let (checkpoint, snapshot) = rig.reference_checkpoint();
    let height = checkpoint.height();
    rig.send_event(ConsensusEvent::Installed { checkpoint, snapshot }).await;
    rig.wait_for_status("that the divergence is resolved", |status| !reports_diverged(status)).await;
    let mut after = 0;
    for _ in 0..3 {
        let (led, heads) = rig.advance_slot().await;
        assert_eq!(
            (led.endorsed.len(), led.installed),
            (heads, height),
            "endorsing resumes from the installed state"
        );
        after += heads;
    }
    assert!(after > 0);

    rig.stop.send_replace(true);
    assert_eq!(rig.control.await.expect("it does not panic"), ControlExit::Stopped);
    let mut reported = Vec::new();
    while let Ok(event) = rig.replica_events.try_recv() {
        if let ReplicaEvent::Alarm { detail, .. } = event {
            reported.push(detail);
        } else if let ReplicaEvent::Installed { height, .. } = event {
            reported.push(format!("installed {height}"));
        }
    }
    let [alarm, installed] = reported.as_slice() else { panic!("{reported:?}") };
    assert!(alarm.contains("a quorum certified the state"), "{alarm}");
    assert_eq!(*installed, format!("installed {height}"));
}

#[tokio::test]
async fn a_replica_with_a_lost_journal_reports_it_and_endorses_nothing() {
    let mut rig = ControlFixture::start().await;
    let forgotten = ConsensusStatus { forgotten: Some(View::new(7)), ..ConsensusStatus::default() };
    rig.consensus.send_replace(forgotten);
    let says_lost = |status: &StatusSnapshot| {
        status.not_ready.iter().any(|why| {
            why.reason == NotReadyReason::JournalRefused && why.detail.contains("signed in view 7")
        })
    };
    rig.wait_for_status("why it is not ready", says_lost).await;
    let mut heads = 0;
    for _ in 0..3 {
        let (led, derived) = rig.advance_slot().await;
        assert!(led.endorsed.is_empty(), "{:?}", led.endorsed);
        heads += derived;
    }
    assert!(heads > 0, "heads were derived meanwhile");
}

#[tokio::test]
async fn the_status_reflects_a_request_before_its_event_or_outcome_is_published() {
    let mut rig = ControlFixture::start().await;
    rig.advance_slot().await;
    let request = OperatorRequest {
        v: 1,
        cluster: rig.committee.cluster(),
        epoch: rig.committee.epoch(),
        counter: 1,
        expires_at: UnixMillis::new(4_000_000_000_000),
        request: OperatorAction::Stop {
            targets: TargetSelection::These([target()].into()),
            mode: StopMode::Hold,
        },
    };
    let envelope = request.sign(&operator_keys()[0]).to_json();
    let digest = Digest::of(&request.to_bytes());
    // Simulate a slow consensus task: the journal notes caused by the stop are not durable until the test
    // acknowledges them.
    rig.commit(ControlCommand::OperatorRequest { envelope }).await;

    let is_event = |reported: &ReplicaEvent| matches!(reported, ReplicaEvent::OperatorRequest { .. });
    let event = async { while !is_event(&rig.replica_events.recv().await.expect("the task runs")) {} };
    timeout(TIMEOUT, event).await.expect("the event is published");
    let shown = |status: &StatusSnapshot| (status.height, status.targets[0].mode);
    let expected = (rig.tip.height, Mode::Hold);
    assert_eq!(shown(&rig.status.borrow()), expected, "when the event is published");

    let outcome = rig.api.requests.wait_for(|log| log.outcome(digest).is_some());
    let outcome = timeout(TIMEOUT, outcome).await.expect("the outcome is published").expect("the task runs");
    let height = outcome.outcome(digest).and_then(|outcome| outcome.height);
    assert_eq!(height, Some(rig.tip.height));
    assert_eq!(shown(&rig.status.borrow()), expected, "when the outcome is published");
}

#[tokio::test]
async fn a_window_that_started_closing_under_old_policies_is_partial_for_unnamed_sources() {
    const STARTED_AT: UnixMillis = UnixMillis::new(1_000_000_000);
    let genesis = genesis();
    let window = genesis.parameters.window;
    let parameters = MonitorParameters::from_cluster_parameters(genesis.rules, &genesis.parameters);
    let (monitor, _) = task::spawn(Monitor::new(parameters, STARTED_AT), || STARTED_AT);
    let series = SeriesKey {
        source: SourceId::new("unnamed").expect("a valid name"),
        name: "depth".to_owned(),
        attributes: Default::default(),
        resource: Default::default(),
    };
    let is_queued = || {
        let mut batch = Batch::default();
        for time in [STARTED_AT, STARTED_AT.plus(window)].map(UnixNanos::from_millis) {
            let measure = SampleValue::Level(Quantity::ZERO);
            batch.push(
                &series,
                MetricSample { kind: MetricKind::Gauge, start: UnixNanos::ZERO, time, measure },
            );
        }
        monitor.enqueue_batch(batch, None).is_ok()
    };
    // Queue batches until one is rejected because the queue is full.
    while is_queued() {}

    let mut windows = WindowCloser::new(monitor.clone());
    let first = WindowIndex::from_time(STARTED_AT, window);
    windows.begin_close(first).await;
    let root = verified_root();
    windows.apply_policies(
        &ReplicatedState::new(genesis.clone(), root.committee().clone(), root.operators().clone())
            .expect("the genesis is valid"),
    );
    windows.begin_close(first.next()).await;
    for anything in [true, false] {
        let closed = windows.next_closed_window().await;
        let unseen = closed.expect("it was open").unseen;
        assert_eq!((unseen.anything, unseen.others), (anything, true));
    }
}
