//! Starts and connects a replica's tasks for one epoch, and stops them in data flow order.
//!
//! ```text
//! ingest -> monitor task --closed windows--> control task <--events-- consensus task <--frames--> links
//!                                              |   |   \---requests-->      |
//!                                       store task  feed, status, metrics   journal
//! ```
//!
//! Each task owns the state that it mutates, and the others hold handles. Invariant: if a task exits
//! unexpectedly, [`ReplicaTasks::wait_for_exit`] returns the reason.

use axum::{Extension, Router};
use bytes::Bytes;
use std::sync::{Arc, OnceLock};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot, watch},
    task::{JoinHandle, JoinSet},
};

use crate::{
    Membership, ReplicaError, ReplicaEvent, StoreStartError,
    api::{self, AgentActivity, AgentApi, ClosedEpoch, OnCallSources, paging::OwnPager},
    control::{
        ControlContext, ControlExit, ControlRecoveryData, ControlTask,
        problems::{Identity, ProblemHandle},
        publisher::StatePublisher,
    },
    drills::drill::reject_during_drill,
    epochs::history::{EnteredEpoch, restore_cycle},
    observability::{
        metrics::{self, Metrics},
        recent_history::RecentHistory,
    },
    process::{exit, keyed_api::KeyedApi, lineage_file::LineageFile, servers::HttpServers},
    status,
    status::external::ExternalState,
    storing::{
        OutageFile, PreviousEpoch, StoreChannels, StoreConfig, StoreTask, StoreTaskInputs, connect_at_startup,
    },
};
use quorate_api::status::{StatusSnapshot, StoreState};
use quorate_config::{OnCallSettings, ReplicaConfig};
use quorate_consensus::{QuorumCertificate, Slot, journal::JournalError, limits::MIN_CHECKPOINT_INTERVAL};
use quorate_consensus_io::{
    task::{self, ConsensusHandles, ConsensusStatus},
    transport::{LinkInbox, LinksConfig, LinksError, PeerLinks},
};
use quorate_cycle::{CycleConfig, EpochProgress, FinalState, JournalPosition};
use quorate_documents::{
    certified::Certified,
    genesis::{Genesis, Parameters},
    root::Roots,
};
use quorate_execute::feed::{Feed, MAX_BUNDLES, RestoredDocuments};
use quorate_ingest::{
    endpoint::EndpointCounters, lineage::SharedLineageState, origins::SharedOrigins, task::MonitorHandle,
    telemetry_log::TelemetryLog,
};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_monitor::{Monitor, MonitorParameters};
use quorate_pager::Pager;
use quorate_runtime::{causes::error_chain, clock, http::server, telemetry::CycleTracer};
use quorate_store::{ArchiveReader, NewestDocuments, StoreIdentity, StoreWriter};
use quorate_types::Height;

const LOG_TARGET: &str = "quorate::replica::running";

/// The time to wait for an exiting task to return its result.
const TASK_EXIT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The state that is kept across epochs: the HTTP servers, data about sources and agents, metrics, problems, and
/// the status and event channels.
#[derive(Debug)]
pub(crate) struct CrossEpochState {
    pub(crate) tracer: CycleTracer,
    pub(crate) servers: HttpServers,
    /// The parameters that the current monitor was started with.
    monitor_parameters: MonitorParameters,
    monitor: MonitorHandle,
    pub(crate) lineage: LineageFile,
    origins: SharedOrigins,
    pub(crate) telemetry_log: TelemetryLog,
    /// The task that periodically saves the routes by which each source's telemetry arrives. It ends when
    /// this field is dropped.
    saving: JoinSet<()>,
    ingest_endpoint: Router,
    ingest_counters: Arc<EndpointCounters>,
    metrics: Arc<Metrics>,
    pub(crate) status: watch::Sender<StatusSnapshot>,
    event_sender: mpsc::Sender<ReplicaEvent>,
    /// The feed of the newest epoch that this process has run in.
    feed: Option<watch::Receiver<Arc<Feed>>>,
    recent: RecentHistory,
    pub(crate) pager: Pager,
    problems: ProblemHandle,
    agents: AgentActivity,
    /// Whether the clock was set back, so that the monitor's windows lie in the future.
    needs_new_monitor: bool,
}

impl CrossEpochState {
    /// Creates the state that outlives epochs: restores what was saved in the data directory, and starts the
    /// monitor and the pager.
    pub(crate) fn new(
        config: &ReplicaConfig,
        on_call: OnCallSettings,
        member: &Membership,
        tracer: CycleTracer,
        event_sender: mpsc::Sender<ReplicaEvent>,
    ) -> Self {
        let lineage = LineageFile::read(&config.data_dir);
        let origins = SharedOrigins::load(&config.data_dir);
        let saving = JoinSet::new();
        let telemetry_log = TelemetryLog::open(&config.data_dir);
        let (monitor, ingest_endpoint, ingest_counters) = start_monitor(
            &member.genesis,
            lineage.lineage.clone(),
            origins.clone(),
            Some(telemetry_log.clone()),
        );
        let status = watch::Sender::new(initial_status(config, member));
        let monitor_parameters = monitor_parameters(&member.genesis);
        let metrics = Arc::new(Metrics::new());
        let identity = Identity {
            cluster: member.root.committee().cluster(),
            me: member.me,
            key: member.key.public().id(),
        };
        let on_call = exit::with_webhook(on_call, config);
        let problems = ProblemHandle::start(on_call, identity, &config.data_dir, metrics.problems.clone());
        Self {
            pager: problems.pager(),
            problems,
            agents: AgentActivity::default(),
            needs_new_monitor: false,
            tracer,
            servers: HttpServers::default(),
            monitor_parameters,
            monitor,
            lineage,
            origins,
            telemetry_log,
            saving,
            ingest_endpoint,
            ingest_counters,
            metrics,
            status,
            event_sender,
            feed: None,
            recent: RecentHistory::default(),
        }
    }

    /// Discards what was recorded with times that now lie in the future.
    pub(crate) fn forget_future_times(&mut self) {
        self.agents = AgentActivity::default();
        self.needs_new_monitor = true;
    }

    /// Starts the tasks that save lineage and source routes to disk. Also restarts the monitor if
    /// `needs_new_monitor` is set, or if its parameters, such as the window length, have changed. The new
    /// monitor replays the telemetry log.
    async fn apply_genesis(&mut self, genesis: &Genesis, config: &ReplicaConfig) {
        self.lineage.start_saving().await;
        // The task outlives epochs, so it is started only once.
        if self.saving.is_empty() {
            self.saving.spawn(self.origins.clone().save_on_change(config.data_dir.clone()));
        }
        if self.needs_new_monitor || self.monitor_parameters != monitor_parameters(genesis) {
            self.needs_new_monitor = false;
            (self.monitor, self.ingest_endpoint, self.ingest_counters) = start_monitor(
                genesis,
                self.lineage.lineage.clone(),
                self.origins.clone(),
                Some(self.telemetry_log.clone()),
            );
            self.monitor_parameters = monitor_parameters(genesis);
        }
    }
}

const fn monitor_parameters(genesis: &Genesis) -> MonitorParameters {
    MonitorParameters::from_cluster_parameters(genesis.rules, &genesis.parameters)
}

pub(crate) fn initial_status(config: &ReplicaConfig, member: &Membership) -> StatusSnapshot {
    let Membership { root, genesis, me, .. } = member;
    let mut status =
        StatusSnapshot::new_at_startup(root.committee(), *me, genesis, config.database_lag_max_blocks.get());
    if config.database.is_some() {
        status.store.state = StoreState::Connecting;
    }
    status
}

#[derive(Debug)]
pub(crate) struct ReplicaTasks {
    stop: watch::Sender<bool>,
    links: PeerLinks,
    peer_epoch_ending: watch::Receiver<Option<Bytes>>,
    /// The journal's progress at startup. Consensus publishes its status only later.
    at_start: EpochProgress,
    status: watch::Receiver<ConsensusStatus>,
    /// The reason why this replica refused a recovery root (one that restarts the cluster after a lost
    /// quorum). It is set at most once.
    pub(crate) recovery_alarm: Arc<OnceLock<String>>,
    consensus: Option<JoinHandle<Result<(), JournalError>>>,
    control: Option<JoinHandle<ControlExit>>,
    store: Option<JoinHandle<StoreTaskResult>>,
}

pub(crate) enum ExitReason {
    /// The epoch has ended, and this replica's own journal records that.
    Ended(Option<Box<FinalState>>),
    /// A peer sent this proof that the epoch has ended.
    PeerEnded(Bytes),
    /// The clock was set far back, so the epoch's tasks must start again.
    ClockSetBack,
    Failed(ReplicaError),
}

impl ReplicaTasks {
    /// Starts the tasks for the newest epoch recorded in the replica's journals. `ended` is the final state of
    /// the epoch that has just run.
    #[expect(clippy::too_many_lines, reason = "it wires each task to the others, and nothing else")]
    pub(crate) async fn start(
        config: &ReplicaConfig,
        member: &mut Membership,
        cross_epoch: &mut CrossEpochState,
        ended: Option<FinalState>,
    ) -> Result<Self, ReplicaError> {
        let EnteredEpoch { cycle_config, opened, mut recovered } = member.enter_epoch(config, ended).await?;
        recovered.previous_feed = cross_epoch.feed.take().map(|feed| Arc::clone(&feed.borrow()));
        let committee = Arc::clone(&cycle_config.committee);
        warn_if_interval_too_short(&cycle_config.genesis.parameters);
        cross_epoch.apply_genesis(&cycle_config.genesis, config).await;
        // Switch the ingest endpoint at once. `apply_genesis` may have replaced the monitor, and telemetry
        // that the old one acknowledges is never reported.
        let (injected_fault, fault_receiver) = watch::channel(None);
        let endpoint = reject_during_drill(cross_epoch.ingest_endpoint.clone(), fault_receiver.clone());
        cross_epoch.servers.serve_telemetry(endpoint, cross_epoch.status.subscribe());
        // Check the database before signing anything: it may prove that the journal was lost or replaced by
        // an older copy.
        let signed = opened.signed_slot();
        let at_start = EpochProgress { height: opened.committed_height(), is_closed: opened.is_closed() };
        let database = connect_database(config, &cycle_config, member, signed, &mut recovered).await?;
        let peers_listener = server::listen(config.listen).await?;
        let listener = cross_epoch.servers.listen(config, member).await?;
        let (links, inbox) = start_links(config, member, peers_listener)?;
        let (ConsensusHandles { requests, events, status: consensus_status }, consensus_channels) =
            task::channels();
        let consensus =
            spawn_on_dedicated_thread(task::run(opened, links.sender(), inbox, consensus_channels));

        cross_epoch.status.send_replace(initial_status(config, member));

        let (stop, stopping) = watch::channel(false);
        // The store reads the journal through a weak sender, so that it does not keep the consensus task
        // running.
        let journal = requests.downgrade();
        let store_inputs = StoreTaskInputs {
            journal,
            consensus: consensus_status.clone(),
            injected_fault: fault_receiver,
            stop: stopping.clone(),
        };
        let (store, store_task) =
            start_store(database, &cycle_config, recovered.height(), store_inputs).unzip();

        // Restore the control cycle, and connect the API to the state that it publishes.
        let me = cycle_config.me;
        let cycle = restore_cycle(cycle_config, &recovered)?;
        let targets = cycle.state().genesis().targets.iter().map(|target| target.id.clone());
        let feed = Feed::with_roots(member.epochs.roots().clone(), targets);
        let (feed_sender, feed_receiver) = watch::channel(Arc::new(feed.clone()));
        cross_epoch.feed = Some(feed_receiver.clone());
        let closed = ClosedEpoch { consensus: consensus_status.clone(), ended: links.epoch_ending_channel() };
        let (published, agent_api, submissions) = StatePublisher::new(
            cycle.state(),
            member.key.clone(),
            feed_receiver,
            closed,
            cross_epoch.agents.clone(),
        );

        let sources = metrics::MetricSources {
            status: cross_epoch.status.subscribe(),
            consensus: consensus_status.clone(),
            monitor: Arc::clone(cross_epoch.monitor.counters()),
            entrance: listener.metrics(),
            door: Arc::clone(&cross_epoch.ingest_counters),
            refused: published.refused_documents().clone(),
            journal: config.data_dir.clone(),
        };
        let dependencies = store.as_ref().map(|store: &StoreChannels| store.breaker.clone()).into_iter();
        let outside = ExternalState::new(
            dependencies
                .chain(cross_epoch.tracer.circuit_breaker())
                .chain(cross_epoch.pager.circuit_breakers()),
            &agent_api,
            &listener,
            &member.root,
        );
        let recovery_alarm = Arc::clone(&outside.recovery_alarm);

        // Build this epoch's routes. They are served only at the end, once the control task runs.
        let keyed = KeyedApi::new(config, member, &agent_api, cross_epoch.status.subscribe());
        let owner = agent_api.members.operators.owner_of(me).unwrap_or_default().to_owned();
        let mut router = epoch_routes(agent_api, &cross_epoch.metrics, sources)
            .layer(Extension(OwnPager { pager: cross_epoch.pager.clone(), owner }));
        let (on_call, questions) = OnCallSources::new(
            cross_epoch.recent.clone(),
            cross_epoch.lineage.lineage.clone(),
            cross_epoch.status.subscribe(),
            config,
        );
        router = router.layer(Extension(on_call));
        if let Some(url) = config.database.clone() {
            router = router.layer(Extension(Arc::new(ArchiveReader::new(move || url.reveal_current()))));
        }

        let context = ControlContext {
            committee,
            me,
            requests,
            events,
            consensus: consensus_status.clone(),
            links: links.sender(),
            monitor: cross_epoch.monitor.clone(),
            submissions,
            questions,
            recent: cross_epoch.recent.clone(),
            problems: cross_epoch.problems.clone(),
            store,
            store_lag_max: config.database_lag_max_blocks.get(),
            feed: feed_sender,
            published,
            status: cross_epoch.status.clone(),
            metrics: Arc::clone(&cross_epoch.metrics),
            tracer: cross_epoch.tracer.clone(),
            outside,
            injected_fault,
            data_dir: config.data_dir.clone(),
            event_sender: cross_epoch.event_sender.clone(),
            stop: stopping,
        };
        let http = config.entrance.url(config.http);
        // After an epoch change, waiting requests must not see an empty state. After a restart, the replay can
        // take long, and the status should show that.
        let follows_epoch_change = recovered.previous_feed.is_some();
        let restored = if follows_epoch_change {
            // The control task drops the sender once it has published its state.
            let (restoring, restored) = oneshot::channel();
            recovered.restoring = Some(restoring);
            Some(restored)
        } else {
            None
        };
        let control = spawn_on_dedicated_thread(ControlTask::run(cycle, feed, context, recovered, http));
        if let Some(restored) = restored {
            let _ = restored.await;
        }
        cross_epoch.servers.start_epoch(router, keyed);
        Ok(Self {
            stop,
            peer_epoch_ending: links.epoch_ending_channel().subscribe(),
            links,
            at_start,
            status: consensus_status,
            recovery_alarm,
            consensus: Some(consensus),
            control: Some(control),
            store: store_task,
        })
    }

    pub(crate) fn progress(&self) -> EpochProgress {
        EpochProgress { height: self.status.borrow().height.max(self.at_start.height), ..self.at_start }
    }

    /// Waits until a peer presents a proof that the epoch has ended, or one of the tasks exits, and returns
    /// the reason. This method is cancel safe.
    pub(crate) async fn wait_for_exit(&mut self) -> ExitReason {
        let first_to_exit = tokio::select! {
            Ok(()) = self.peer_epoch_ending.changed() => {
                let proof = self.peer_epoch_ending.borrow_and_update().clone();
                return proof.map_or(ExitReason::Ended(None), ExitReason::PeerEnded);
            }
            ended = join_once(&mut self.control) => return self.exit_reason(ended).await,
            ended = join_once(&mut self.consensus) => match ended {
                Some(Err(error)) => return ExitReason::Failed(ReplicaError::Journal(error)),
                Some(Ok(())) | None => "consensus",
            },
            ended = join_once(&mut self.store) => match ended {
                Some(Err(error)) => return ExitReason::Failed(ReplicaError::Store(error)),
                Some(Ok(())) | None => "store",
            },
        };
        // Consensus and the store exit after the control task does, and either exit may be observed here
        // first. Prefer the control task's result.
        match tokio::time::timeout(TASK_EXIT_TIMEOUT, join_once(&mut self.control)).await {
            Ok(ended) => self.exit_reason(ended).await,
            Err(_) => ExitReason::Failed(ReplicaError::TaskEnded(first_to_exit)),
        }
    }

    /// Determines why the replica's tasks stopped, from the control task's result. If the control task exited
    /// because the consensus task had exited, uses the consensus task's error.
    async fn exit_reason(&mut self, control: Option<ControlExit>) -> ExitReason {
        match control {
            Some(ControlExit::Epoch(state)) => return ExitReason::Ended(state),
            Some(ControlExit::ClockSetBack) => return ExitReason::ClockSetBack,
            Some(ControlExit::Unreadable(height, error)) => {
                return ExitReason::Failed(ReplicaError::Snapshot { height, error });
            }
            Some(ControlExit::Stopped | ControlExit::ConsensusGone) | None => {}
        }
        ExitReason::Failed(
            match tokio::time::timeout(TASK_EXIT_TIMEOUT, join_once(&mut self.consensus)).await {
                Ok(Some(Err(error))) => ReplicaError::Journal(error),
                Ok(Some(Ok(())) | None) | Err(_) => ReplicaError::TaskEnded("control"),
            },
        )
    }

    /// Stops all tasks in data flow order, so that accepted work is completed.
    pub(crate) async fn stop(self) {
        self.stop.send_replace(true);
        join_task(self.control).await;
        join_task(self.consensus).await;
        self.links.shutdown().await;
        // A hung database must not delay the shutdown. The journal still has the blocks.
        if tokio::time::timeout(std::time::Duration::from_secs(5), join_task(self.store)).await.is_err() {
            tracing::warn!(
                target: LOG_TARGET, "the database writer did not finish before shutdown; the remaining blocks will be \
                     stored after the next start"
            );
        }
    }
}

/// Waits for a task to exit, unless it was already joined.
async fn join_task<T>(task: Option<JoinHandle<T>>) {
    if let Some(task) = task {
        // If the task panicked, the panic is already in the log.
        let _ = task.await;
    }
}

/// Awaits the task's result, which is `None` if it panicked or was cancelled. Never resolves if it was
/// already joined or there is no task.
async fn join_once<T>(task: &mut Option<JoinHandle<T>>) -> Option<T> {
    match task {
        Some(running) => {
            let output = running.await.ok();
            *task = None;
            output
        }
        None => std::future::pending().await,
    }
}

/// Starts the TLS connections to the other replicas of the member's committee.
fn start_links(
    config: &ReplicaConfig,
    member: &Membership,
    listener: TcpListener,
) -> Result<(PeerLinks, LinkInbox), LinksError> {
    PeerLinks::start(LinksConfig {
        committee: member.root.committee().clone(),
        me: member.me,
        secret: member.key.clone(),
        listener,
        peers: member.addresses(config),
        past: member.epochs.past_epochs(),
        // Peers must see a step of this clock before the replica follows it.
        now: clock::wall_clock,
    })
}

/// Starts the monitor. Returns its handle, the ingest endpoint and the endpoint's response counters. With a
/// `log`, the monitor can replay the requests from before a restart.
pub(crate) fn start_monitor(
    genesis: &Genesis,
    lineage: SharedLineageState,
    origins: SharedOrigins,
    log: Option<TelemetryLog>,
) -> (MonitorHandle, Router, Arc<EndpointCounters>) {
    let monitor = Monitor::new(monitor_parameters(genesis), clock::steady_clock());
    let monitor = match log {
        Some(log) => {
            quorate_ingest::task::spawn_with_log(monitor, lineage, origins, log, clock::steady_clock)
        }
        None => {
            let (handle, _task) =
                quorate_ingest::task::spawn_resumed(monitor, lineage, origins, clock::steady_clock);
            handle
        }
    };
    monitor.set_sources_from_genesis(genesis);
    monitor.set_selection(Arc::new(SeriesSelection::from_genesis(genesis)));
    let (endpoint, counters) = quorate_ingest::endpoint::routes(monitor.clone());
    (monitor, endpoint, counters)
}

/// Returns the HTTP routes that depend on one epoch's tasks.
pub(crate) fn epoch_routes(agents: AgentApi, metrics: &Metrics, sources: metrics::MetricSources) -> Router {
    let status = status::router(sources.status.clone()).layer(Extension(metrics.problems.clone()));
    api::router(agents).merge(status).merge(metrics::router(metrics, sources))
}

/// Runs a task on a dedicated thread, so that journal syncs and large windows do not block other tasks.
///
/// This also saves memory. The allocator caches freed memory per thread, so a task that moved between threads
/// would leave its peak usage cached on each of them.
fn spawn_on_dedicated_thread<F>(task: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    let runtime = tokio::runtime::Handle::current();
    tokio::task::spawn_blocking(move || runtime.block_on(task))
}

type StoreTaskResult = Result<(), StoreStartError>;

/// The database's configuration, a connection if it was reachable, and a reader for blocks of the previous
/// epoch that it may lack.
type DatabaseSetup = (StoreConfig, Option<StoreWriter>, Option<PreviousEpoch>);

/// Spawns the task that writes blocks to Postgres, and returns its channels and its handle. Returns `None` if
/// the replica has no database. `height` is the journal's height at startup.
fn start_store(
    database: Option<DatabaseSetup>,
    cycle: &CycleConfig,
    height: Height,
    inputs: StoreTaskInputs,
) -> Option<(StoreChannels, JoinHandle<StoreTaskResult>)> {
    let (store, writer, previous_epoch) = database?;
    let (task, channels) = StoreTask::new(store, cycle.clone(), height, inputs, previous_epoch);
    // This precedes the control task's replay, which signs the plans that a crash has interrupted.
    if let Some(writer) = &writer {
        task.compare_newest_block(writer);
    }
    Some((channels, tokio::spawn(task.run(writer))))
}

/// Logs a warning if the checkpoint interval is too short. A cluster created with such an interval keeps it
/// until its next epoch.
fn warn_if_interval_too_short(parameters: &Parameters) {
    let checkpoint_interval = parameters.checkpoint_interval;
    if checkpoint_interval < MIN_CHECKPOINT_INTERVAL {
        tracing::warn!(
            target: LOG_TARGET,
            checkpoint_interval,
            "checkpoint_interval is too short: under steady load no checkpoint is certified, so the \
                 journals grow until the load pauses; give the next epoch a checkpoint_interval of at least \
                 {MIN_CHECKPOINT_INTERVAL}"
        );
    }
}

/// Loads from the database the plans and bundles that this replica served before its restart. The journal
/// only has those after its newest checkpoint. Plans that fail verification are left out. A database error is
/// only logged, and gives an empty result.
async fn load_served_documents(writer: &mut StoreWriter, roots: &Roots) -> RestoredDocuments {
    match writer.newest_documents(MAX_BUNDLES).await {
        Ok(NewestDocuments { plans, bundles }) => RestoredDocuments {
            plans: plans
                .iter()
                .filter_map(|plan| Certified::verify_with_any_committee(plan, roots.committees()).ok())
                .collect(),
            bundles: bundles.into_iter().map(Arc::from).collect(),
        },
        Err(error) => {
            tracing::warn!(
                target: LOG_TARGET,
                error = %error_chain(&error), "cannot load older plans into memory; they will be served only from the database"
            );
            RestoredDocuments::default()
        }
    }
}

/// Connects to the replica's database, if it has one. If the database is reachable, also loads the documents
/// served before the restart into `recovered`. `signed` is the newest slot in which the journal shows a
/// signature. Fails if the database has a later one, because the journal is then an old copy.
async fn connect_database(
    config: &ReplicaConfig,
    cycle: &CycleConfig,
    member: &Membership,
    signed: Slot,
    recovered: &mut ControlRecoveryData,
) -> Result<Option<DatabaseSetup>, ReplicaError> {
    let Some(url) = config.database.clone() else { return Ok(None) };
    let cluster = cycle.committee.cluster();
    let epoch = cycle.committee.epoch();
    // An epoch after the first has a start height, and a genesis block that its first block names as parent.
    let begins = cycle
        .committee
        .origin()
        .map(|origin| (origin.start_height(), QuorumCertificate::genesis(&cycle.committee).block));
    let store = StoreConfig {
        url,
        outage: OutageFile::in_directory(&config.data_dir),
        identity: StoreIdentity { cluster, epoch, replica: cycle.me, key: cycle.key.public().id(), begins },
        window: cycle.genesis.parameters.window,
        keep_days: config.database_keep_days,
        max_gb: config.database_max_gb,
        journal: member.epochs.journal_path(epoch),
        journal_at_start: JournalPosition { epoch, signed, height: recovered.height() },
        blocks_at_start: recovered.block_digests(),
    };
    let mut connection = connect_at_startup(&store).await?;
    // After an epoch change, the previous feed already has these documents.
    if recovered.previous_feed.is_none()
        && let Some(writer) = &mut connection
    {
        recovered.served = load_served_documents(writer, member.epochs.roots()).await;
    }
    let previous_epoch = member.epochs.previous_epoch(&member.genesis, &member.key)?;
    Ok(Some((store, connection, previous_epoch)))
}
