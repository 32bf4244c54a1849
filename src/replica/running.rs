//! Starts and connects a replica's tasks for one epoch, and stops them in data flow order.
//!
//! ```text
//! ingest -> monitor task --closed windows--> control task <--events-- consensus task <--frames--> links
//!                                              |   |   \---requests-->      |
//!                                       store task  feed, status, metrics   journal
//! ```
//!
//! Each task owns the state that it mutates, and the others hold handles. Invariant: if a task exits
//! unexpectedly, [`Running::over`] returns the reason.

use axum::{Extension, Router};
use bytes::Bytes;
use std::sync::{Arc, OnceLock};
use tokio::{
    net::TcpListener,
    sync::{mpsc, watch},
    task::{JoinHandle, JoinSet},
};

use crate::{
    Membership, ReplicaError, ReplicaEvent, StoreStartError,
    api::{self, AgentApi, ClosedEpoch},
    control::{Control, Ended, Remembered, Surroundings},
    drill::drilled,
    epochs::{Entered, begin_cycle},
    health,
    lineage_file::LineageFile,
    metrics::{self, Metrics},
    outside::Outside,
    published::Published,
    status,
    storing::{Follows, Former, StoreConfig, StoreEnds, StoreTask, connect_first},
};
use quorate_api::{entrance::Entrance, status::StatusSnapshot};
use quorate_config::ReplicaConfig;
use quorate_consensus::{QuorumCertificate, Slot, journal::JournalError, limits::LEAST_CHECKPOINT_INTERVAL};
use quorate_consensus_io::{
    task::{self, ConsensusStatus, Handles},
    transport::{Inbox, Links, LinksConfig, LinksError},
};
use quorate_cycle::{CycleConfig, EpochProgress, JournalMark};
use quorate_documents::{
    certified::Certified,
    genesis::{Genesis, Parameters},
    root::Roots,
};
use quorate_execute::feed::{BUNDLES_KEPT, Feed, Recalled};
use quorate_ingest::{door::DoorCounters, lineage::Lineage, origins::SharedOrigins, task::MonitorHandle};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_monitor::{Monitor, MonitorParameters};
use quorate_runtime::{causes::with_causes, clock, http::server, telemetry::CycleTracer};
use quorate_store::{ArchiveReader, NewestDocuments, StoreIdentity, Writer};
use quorate_types::Height;

const LOG_TARGET: &str = "quorate::replica::running";

/// The time to wait for an exiting task to return its result.
const LAST_WORDS: std::time::Duration = std::time::Duration::from_secs(5);

/// The state that is kept across epochs: data about sources, metrics, and the status and event channels.
#[derive(Debug)]
pub(crate) struct Lasting {
    pub(crate) tracer: CycleTracer,
    /// The parameters that the current monitor was started with.
    counts: MonitorParameters,
    monitor: MonitorHandle,
    pub(crate) lineage: LineageFile,
    origins: SharedOrigins,
    /// The task that saves the origins. It ends when this is dropped.
    saving: JoinSet<()>,
    door: Router,
    door_counters: Arc<DoorCounters>,
    metrics: Arc<Metrics>,
    pub(crate) status: watch::Sender<StatusSnapshot>,
    told: mpsc::Sender<ReplicaEvent>,
}

impl Lasting {
    pub(crate) fn new(
        config: &ReplicaConfig,
        member: &Membership,
        tracer: CycleTracer,
        told: mpsc::Sender<ReplicaEvent>,
    ) -> Self {
        let lineage = LineageFile::read(&config.data_dir);
        let (origins, saving) = (SharedOrigins::load(&config.data_dir), JoinSet::new());
        let (monitor, door, door_counters) =
            start_monitor(&member.genesis, lineage.lineage.clone(), origins.clone());
        let status = watch::Sender::new(starting(config, member));
        let (counts, metrics) = (counting(&member.genesis), Arc::new(Metrics::new()));
        Self { tracer, counts, monitor, lineage, origins, saving, door, door_counters, metrics, status, told }
    }

    /// Starts the background saves, and restarts the monitor if its parameters, such as the window length,
    /// have changed. That loses one window, as a process restart does.
    async fn go_by(&mut self, genesis: &Genesis, config: &ReplicaConfig) {
        self.lineage.keep().await;
        if self.saving.is_empty() {
            self.saving.spawn(self.origins.clone().keep_saved(config.data_dir.clone()));
        }
        if self.counts != counting(genesis) {
            (self.monitor, self.door, self.door_counters) =
                start_monitor(genesis, self.lineage.lineage.clone(), self.origins.clone());
            self.counts = counting(genesis);
        }
    }
}

const fn counting(genesis: &Genesis) -> MonitorParameters {
    MonitorParameters::of(genesis.rules, &genesis.parameters)
}

fn starting(config: &ReplicaConfig, member: &Membership) -> StatusSnapshot {
    let Membership { root, genesis, me, .. } = member;
    StatusSnapshot::starting(root.committee(), *me, genesis, config.database_lag_max_blocks.get())
}

/// The running tasks of a replica in one epoch.
#[derive(Debug)]
pub(crate) struct Running {
    stop: watch::Sender<bool>,
    links: Links,
    later: watch::Receiver<Option<Bytes>>,
    /// The journal's progress at startup. Consensus publishes its status only later.
    at_start: EpochProgress,
    status: watch::Receiver<ConsensusStatus>,
    /// Set once a recovery root is refused.
    pub(crate) recovery_alarm: Arc<OnceLock<String>>,
    consensus: Option<JoinHandle<Result<(), JournalError>>>,
    control: Option<JoinHandle<Ended>>,
    server: Option<JoinHandle<()>>,
    store: Option<JoinHandle<StoreEnded>>,
}

/// The reason why a replica's tasks stopped.
pub(crate) enum Over {
    /// The epoch has ended, according to this replica's journal (`None`) or to an ending sent by a peer
    /// (`Some`).
    Epoch(Option<Bytes>),
    /// A task exited unexpectedly.
    Failed(ReplicaError),
}

impl Running {
    /// Starts the tasks for the newest epoch recorded in the replica's journals.
    #[expect(clippy::too_many_lines, reason = "it wires each task to the others, and nothing else")]
    pub(crate) async fn start(
        config: &ReplicaConfig,
        member: &mut Membership,
        lasting: &mut Lasting,
    ) -> Result<Self, ReplicaError> {
        let Entered { seat, opened, mut remembered } = member.enter(config).await?;
        let committee = Arc::clone(&seat.committee);
        warn_of_interval(&seat.genesis.parameters);
        lasting.go_by(&seat.genesis, config).await;
        // Check the database before signing anything: it may prove that the journal was lost or replaced by
        // an older copy.
        let signed = opened.signed_slot();
        let at_start = EpochProgress { height: opened.committed_height(), is_closed: opened.is_closed() };
        let database = reach_database(config, &seat, member, signed, &mut remembered).await?;
        let peers_listener = server::listen(config.listen).await?;
        let entrance = Entrance::open(&config.entrance, config.http)?;
        let http_listener = server::listen(config.http).await?;
        let (links, inbox) = start_links(config, member, peers_listener)?;
        let (Handles { requests, events, status: consensus_status }, ends) = task::channels();
        let consensus = run_apart(task::run(opened, links.sender(), inbox, ends));

        let feed =
            Feed::of(member.epochs.roots().clone(), seat.genesis.targets.iter().map(|it| it.id.clone()));
        let (feed_sender, feed_receiver) = watch::channel(Arc::new(feed.clone()));
        lasting.status.send_replace(starting(config, member));
        let (stop, stopping) = watch::channel(false);
        let journal = requests.downgrade();
        let (trouble, troubled) = watch::channel(None);
        let follows = Follows {
            journal,
            consensus: consensus_status.clone(),
            trouble: troubled.clone(),
            stop: stopping.clone(),
        };
        let (store, store_task) = start_store(database, &seat, remembered.height(), follows).unzip();
        let me = seat.me;
        let cycle = begin_cycle(seat, remembered.base.as_ref())?;
        let closed = ClosedEpoch { consensus: consensus_status.clone(), ended: links.later() };
        let (published, agent_api, submissions) =
            Published::new(cycle.state(), member.key.clone(), feed_receiver, closed);
        let sources = metrics::Sources {
            status: lasting.status.subscribe(),
            consensus: consensus_status.clone(),
            monitor: Arc::clone(lasting.monitor.counters()),
            entrance: entrance.metrics(),
            door: Arc::clone(&lasting.door_counters),
            refused: published.refused().clone(),
            journal: config.data_dir.clone(),
        };
        let edges = store.as_ref().map(|store: &StoreEnds| store.edge.clone()).into_iter();
        let outside = Outside::new(edges.chain(lasting.tracer.edge()), &agent_api, &entrance, &member.root);
        let recovery_alarm = Arc::clone(&outside.recovery_alarm);
        let mut router =
            routes(drilled(lasting.door.clone(), troubled), agent_api, &lasting.metrics, sources);
        if let Some(url) = &config.database {
            router = router.layer(Extension(Arc::new(ArchiveReader::new(url.reveal()))));
        }
        let server = tokio::spawn(entrance.serve(http_listener, router, stopping.clone()));

        let surroundings = Surroundings {
            committee,
            me,
            requests,
            events,
            consensus: consensus_status.clone(),
            links: links.sender(),
            monitor: lasting.monitor.clone(),
            submissions,
            store,
            store_lag_max: config.database_lag_max_blocks.get(),
            feed: feed_sender,
            published,
            status: lasting.status.clone(),
            metrics: Arc::clone(&lasting.metrics),
            tracer: lasting.tracer.clone(),
            outside,
            trouble,
            folder: config.data_dir.clone(),
            told: lasting.told.clone(),
            stop: stopping,
        };
        let http = config.entrance.url(config.http);
        let control = run_apart(Control::run(cycle, feed, surroundings, remembered, http));
        Ok(Self {
            stop,
            later: links.later().subscribe(),
            links,
            at_start,
            status: consensus_status,
            recovery_alarm,
            consensus: Some(consensus),
            control: Some(control),
            server: Some(server),
            store: store_task,
        })
    }

    pub(crate) fn progress(&self) -> EpochProgress {
        EpochProgress { height: self.status.borrow().height.max(self.at_start.height), ..self.at_start }
    }

    /// Waits until the epoch ends or a task exits. This method is cancel safe.
    pub(crate) async fn over(&mut self) -> Over {
        let first = tokio::select! {
            Ok(()) = self.later.changed() => return Over::Epoch(self.later.borrow_and_update().clone()),
            ended = last_word(&mut self.control) => return self.over_by(ended).await,
            ended = last_word(&mut self.consensus) => match ended {
                Some(Err(error)) => return Over::Failed(ReplicaError::Journal(error)),
                Some(Ok(())) | None => "consensus",
            },
            ended = last_word(&mut self.store) => match ended {
                Some(Err(error)) => return Over::Failed(ReplicaError::Store(error)),
                Some(Ok(())) | None => "store",
            },
            _ = last_word(&mut self.server) => return Over::Failed(ReplicaError::TaskEnded("HTTP server")),
        };
        // Consensus and the store exit after the control task does, and either exit may be observed here
        // first. Prefer the control task's result.
        match tokio::time::timeout(LAST_WORDS, last_word(&mut self.control)).await {
            Ok(ended) => self.over_by(ended).await,
            Err(_) => Over::Failed(ReplicaError::TaskEnded(first)),
        }
    }

    /// Determines the exit reason from the control task's result. If it exited because consensus did, uses
    /// the consensus task's error.
    async fn over_by(&mut self, control: Option<Ended>) -> Over {
        match control {
            Some(Ended::Epoch) => return Over::Epoch(None),
            Some(Ended::Unreadable(height, error)) => {
                return Over::Failed(ReplicaError::Snapshot { height, error });
            }
            Some(Ended::Stopped | Ended::ConsensusGone) | None => {}
        }
        Over::Failed(match tokio::time::timeout(LAST_WORDS, last_word(&mut self.consensus)).await {
            Ok(Some(Err(error))) => ReplicaError::Journal(error),
            Ok(Some(Ok(())) | None) | Err(_) => ReplicaError::TaskEnded("control"),
        })
    }

    /// Stops all tasks in data flow order, so that accepted work is completed.
    pub(crate) async fn stop(self) {
        self.stop.send_replace(true);
        end(self.server).await;
        end(self.control).await;
        end(self.consensus).await;
        self.links.shutdown().await;
        if tokio::time::timeout(std::time::Duration::from_secs(5), end(self.store)).await.is_err() {
            tracing::warn!(
                target: LOG_TARGET, "the store task did not finish in time; the remaining blocks will be stored after the \
                     next start"
            );
        }
    }
}

/// Waits for a task to exit, unless it was already joined.
async fn end<T>(task: Option<JoinHandle<T>>) {
    if let Some(task) = task {
        // If the task panicked, the panic is already in the log.
        let _ = task.await;
    }
}

/// Awaits the task's result. Never resolves if it was already joined or there is no task.
async fn last_word<T>(task: &mut Option<JoinHandle<T>>) -> Option<T> {
    match task {
        Some(running) => {
            let said = running.await.ok();
            *task = None;
            said
        }
        None => std::future::pending().await,
    }
}

fn start_links(
    config: &ReplicaConfig,
    member: &Membership,
    listener: TcpListener,
) -> Result<(Links, Inbox), LinksError> {
    Links::start(LinksConfig {
        committee: member.root.committee().clone(),
        me: member.me,
        secret: member.key.clone(),
        listener,
        peers: member.addresses(config),
        past: member.epochs.past(),
        now: clock::wall_clock,
    })
}

/// Starts the monitor. Returns its handle, the ingest endpoint and the endpoint's response counters.
pub(crate) fn start_monitor(
    genesis: &Genesis,
    lineage: Lineage,
    origins: SharedOrigins,
) -> (MonitorHandle, Router, Arc<DoorCounters>) {
    let monitor = Monitor::new(counting(genesis), clock::wall_clock());
    let (monitor, _) = quorate_ingest::task::spawn_resumed(monitor, lineage, origins, clock::wall_clock);
    monitor.name_sources(genesis);
    monitor.select(Arc::new(SeriesSelection::of(genesis)));
    let (door, counters) = quorate_ingest::door::routes(monitor.clone());
    (monitor, door, counters)
}

/// Returns the router for all of the replica's HTTP routes.
pub(crate) fn routes(door: Router, agents: AgentApi, metrics: &Metrics, sources: metrics::Sources) -> Router {
    let status = sources.status.clone();
    door.merge(api::router(agents))
        .merge(status::router(status.clone()))
        .merge(health::router(status))
        .merge(metrics::router(metrics, sources))
}

/// Runs a task on a dedicated thread, so that journal syncs and large windows do not block other tasks.
///
/// This also saves memory. The allocator caches freed memory per thread, so a task that moved between threads
/// would leave its peak usage cached on each of them.
fn run_apart<F>(task: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    let runtime = tokio::runtime::Handle::current();
    tokio::task::spawn_blocking(move || runtime.block_on(task))
}

type StoreEnded = Result<(), StoreStartError>;

/// The database's configuration, a connection if it was reachable, and a reader for blocks of the previous
/// epoch that it may lack.
type Database = (StoreConfig, Option<Writer>, Option<Former>);

fn start_store(
    database: Option<Database>,
    cycle: &CycleConfig,
    height: Height,
    follows: Follows,
) -> Option<(StoreEnds, JoinHandle<StoreEnded>)> {
    let (store, first, former) = database?;
    let (task, ends) = StoreTask::new(store, cycle.clone(), height, follows, former);
    Some((ends, tokio::spawn(task.run(first))))
}

/// Logs a warning if the checkpoint interval is too short. A cluster created with such an interval keeps it
/// until its next epoch.
fn warn_of_interval(parameters: &Parameters) {
    let checkpoint_interval = parameters.checkpoint_interval;
    if checkpoint_interval < LEAST_CHECKPOINT_INTERVAL {
        tracing::warn!(
            target: LOG_TARGET,
            checkpoint_interval,
            "under steady load this cluster certifies no state, and its journals grow until the load pauses: give its \
             next epoch a checkpoint_interval of at least {LEAST_CHECKPOINT_INTERVAL}"
        );
    }
}

/// Loads the plans and bundles that this replica served before its restart. The journal only has those after
/// its newest checkpoint.
async fn recall(writer: &mut Writer, roots: &Roots) -> Recalled {
    match writer.newest_documents(BUNDLES_KEPT).await {
        Ok(NewestDocuments { plans, bundles }) => Recalled {
            plans: plans
                .iter()
                .filter_map(|plan| Certified::verify_of_any(plan, roots.committees()).ok())
                .collect(),
            bundles: bundles.into_iter().map(Arc::from).collect(),
        },
        Err(error) => {
            tracing::warn!(
                target: LOG_TARGET,
                error = %with_causes(&error), "cannot load older plans into memory; they will be served only from the database"
            );
            Recalled::default()
        }
    }
}

/// Connects to the replica's database, if it has one. If the database is reachable, also loads the documents
/// served before the restart.
async fn reach_database(
    config: &ReplicaConfig,
    cycle: &CycleConfig,
    member: &Membership,
    signed: Slot,
    remembered: &mut Remembered,
) -> Result<Option<Database>, ReplicaError> {
    let Some(url) = config.database.clone() else { return Ok(None) };
    let (cluster, epoch) = (cycle.committee.cluster(), cycle.committee.epoch());
    let begins = cycle
        .committee
        .origin()
        .map(|origin| (origin.begins_at(), QuorumCertificate::genesis(&cycle.committee).block));
    let store = StoreConfig {
        url,
        identity: StoreIdentity { cluster, epoch, replica: cycle.me, key: cycle.key.public().id(), begins },
        window: cycle.genesis.parameters.window,
        keep_days: config.database_keep_days,
        max_gb: config.database_max_gb,
        journal: member.epochs.journal(epoch),
        found: JournalMark { epoch, signed, height: remembered.height() },
    };
    let mut first = connect_first(&store).await?;
    if let Some(writer) = &mut first {
        remembered.served = recall(writer, member.epochs.roots()).await;
    }
    let former = member.epochs.former(&member.genesis, &member.key)?;
    Ok(Some((store, first, former)))
}
