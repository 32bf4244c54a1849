//! A running watcher: it reads its engines concurrently, passes the incidents to the pager, and serves them.
//!
//! Invariant: no error of an engine, a destination or the disk stops it once it has started, and a full disk does not
//! keep it from starting. One that has started without its lock stops if another watcher takes that first.

mod engine;
mod export;
mod offline;
mod outage;
pub(crate) mod queries;
mod replica;
mod server;
mod shared;
mod snapshot;
mod state;

use std::{convert::Infallible, future::pending, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::{join_all, join3};
use tokio::{net::TcpListener, sync::watch};

use self::{
    engine::EngineReader,
    export::ExportError,
    shared::SharedState,
    state::{StateDirectory, WatchState},
};
pub use self::{export::MetricsTarget, offline::resume_without_engines, replica::ReplicaAddress};
use crate::config::{EngineName, EngineSettings, PrometheusSettings};
use quorate_api::{
    listener::{ApiListener, ListenerConfig, ListenerSetupError},
    watcher::WatcherReport,
};
use quorate_engines::{AccessError, reader::Connector};
use quorate_pager::PagerSettings;
use quorate_pipelines::Override;
use quorate_runtime::{
    causes::error_chain,
    durable::replace_private_file,
    http::server::{ListenError, listen},
    prometheus::{PrometheusClient, SetupError},
};

const LOG_TARGET: &str = "quorate::watch";

/// The address of a watcher that is given none.
pub const DEFAULT_WATCH_ADDRESS: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 7400);
/// The time between the starts of two reads of an engine.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// How often the pager is shown that this process still works.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct WatchSettings {
    pub engines: Vec<EngineSettings>,
    pub overrides: Vec<Override>,
    /// The queries, which are evaluated only if there is a place to post their gauges.
    pub prometheus: Option<PrometheusSettings>,
    pub delivery: PagerSettings,
    pub state_dir: PathBuf,
    pub http: SocketAddr,
    pub listener: ListenerConfig,
    pub cluster: ClusterLinks,
}

/// How a watcher works with a cluster. Each part is optional.
#[derive(Debug, Default)]
pub struct ClusterLinks {
    pub metrics_to: Option<MetricsTarget>,
    /// The replica from which it learns of plans.
    pub replica: Option<ReplicaAddress>,
    /// The file through which a replica on this machine learns of its incidents.
    pub report_file: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot use the login for the engine {name}")]
    Engine { name: String, source: Box<AccessError> },
    #[error("cannot use the [prometheus] table")]
    Prometheus(#[from] SetupError),
    #[error("cannot write to the state directory {}", path.display())]
    StateDirectory { path: PathBuf, source: std::io::Error },
    #[error("another watcher is using {}; stop it, or give this one its own --state-dir and --http", .0.display())]
    InUse(PathBuf),
    #[error(transparent)]
    Listener(#[from] ListenerSetupError),
    #[error(transparent)]
    Listen(#[from] ListenError),
}

#[derive(Debug)]
pub struct Watcher {
    shared: Arc<SharedState>,
    readers: Vec<EngineReader>,
    prometheus: Option<(PrometheusClient, PrometheusSettings)>,
    api: ApiListener,
    socket: TcpListener,
    url: String,
    cluster: ClusterLinks,
    directory: StateDirectory,
}

/// The parts of a watcher that are made from the files and variables that its settings name.
struct OpenedSettings {
    api: ApiListener,
    connected: Vec<(EngineName, Connector)>,
    prometheus: Option<(PrometheusClient, PrometheusSettings)>,
}

impl WatchSettings {
    /// Makes the checks of [`Watcher::start`], except for the state directory and the address, which a running
    /// watcher holds.
    pub fn check(&self) -> Result<(), StartError> {
        self.open().map(drop)
    }

    fn open(&self) -> Result<OpenedSettings, StartError> {
        let api = ApiListener::open(&self.listener, self.http)?;
        let prometheus = match &self.prometheus {
            Some(settings) => Some((settings.open()?, settings.clone())),
            None => None,
        };
        let mut connected = Vec::new();
        for EngineSettings { name, source } in &self.engines {
            let failure = |error| StartError::Engine { name: name.to_string(), source: Box::new(error) };
            connected.push((name.clone(), source.open().map_err(failure)?));
        }
        Ok(OpenedSettings { api, connected, prometheus })
    }
}

impl Watcher {
    /// Takes the state directory and the address, and continues to deliver the pages that were open. Reads no engine.
    pub async fn start(settings: WatchSettings) -> Result<Self, StartError> {
        let OpenedSettings { api, connected, prometheus } = settings.open()?;
        let WatchSettings { overrides, delivery, state_dir, http, listener, cluster, .. } = settings;
        let mut directory = StateDirectory::open(&state_dir)?;
        let socket = listen(http).await?;
        let url = listener.url(socket.local_addr().unwrap_or(http));
        let (file, state) = WatchState::read(&state_dir, &connected);
        let mut readers = Vec::new();
        for (name, connector) in connected {
            let memory = state.engines.get(&name.to_string()).cloned().unwrap_or_default();
            let overrides = overrides.iter().map(|table| name.localize(table)).collect();
            readers.push(EngineReader::new(name, connector, overrides, memory));
        }
        let snapshots = readers.iter().map(EngineReader::snapshot).collect();
        let shared = Arc::new(SharedState::start(snapshots, state, overrides, delivery, file));
        register(&shared, &mut directory, &url)?;
        Ok(Self { shared, readers, prometheus, api, socket, url, cluster, directory })
    }

    /// Returns the URL of the watcher's page.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    #[must_use]
    pub fn has_destinations(&self) -> bool {
        self.shared.pager.has_destinations()
    }

    /// Runs until `shutdown` completes, and then sends what is due. Open pages stay open.
    ///
    /// Fails with [`StartError::InUse`] if it has started on a full disk, and another watcher has locked the state
    /// directory since.
    pub async fn run(self, shutdown: impl Future<Output = ()>) -> Result<(), StartError> {
        let Self { shared, readers, prometheus, api, socket, url, cluster, mut directory } = self;
        let (stop, stopped) = watch::channel(false);
        let routes = server::routes(Arc::clone(&shared), api.metrics());
        let server = tokio::spawn(api.serve(socket, routes, stopped));
        let reading = readers
            .into_iter()
            .enumerate()
            .map(|(index, reader)| keep_reading(reader, index, &shared, &cluster));
        let querying = async {
            if let Some((client, settings)) = &prometheus
                && let Some(target) = &cluster.metrics_to
            {
                queries::keep_posting(settings, client, target, &shared).await;
            }
        };
        tokio::select! {
            () = shutdown => {}
            _ = join3(join_all(reading), querying, pending::<()>()) => {}
            // The state file belongs to the other watcher, so this one does not wait to store its state.
            Err(error) = keep_publishing(&shared, &cluster, &mut directory, &url) => return Err(error),
        }
        stop.send_replace(true);
        shared.pager.stop().await;
        drop(server.await);
        Ok(())
    }
}

/// Polls one engine for ever, and publishes its incidents and gauges after each read. `index` is the engine's
/// position in the shared state.
async fn keep_reading(mut reader: EngineReader, index: usize, shared: &SharedState, cluster: &ClusterLinks) {
    // `quorate up` starts the watcher before its replica, so the first post normally finds nobody listening.
    let mut is_replica_starting = cluster.report_file.is_some();
    loop {
        let next = tokio::time::Instant::now() + POLL_INTERVAL;
        let endings = reader.read(cluster.replica.as_ref()).await;
        let snapshot = shared.update(index, reader.snapshot(), endings);
        write_report(shared, cluster);
        if let Some(target) = &cluster.metrics_to {
            let posted = target.post(&snapshot.gauges()).await;
            let is_expected = is_replica_starting && matches!(posted, Err(ExportError::Http(_)));
            if !is_expected {
                shared.set_error("post the gauges", posted.err().map(|error| error_chain(&error)));
            }
        }
        is_replica_starting = false;
        // Wait a little even after a slow read, so that an overloaded engine gets a break.
        tokio::time::sleep_until(next.max(tokio::time::Instant::now() + POLL_INTERVAL / 6)).await;
    }
}

async fn keep_publishing(
    shared: &SharedState,
    cluster: &ClusterLinks,
    directory: &mut StateDirectory,
    url: &str,
) -> Result<Infallible, StartError> {
    loop {
        write_report(shared, cluster);
        tokio::time::sleep(PUBLISH_INTERVAL).await;
        shared.publish();
        register(shared, directory, url)?;
    }
}

/// Stores the watcher's URL for commands. Paging does not need that, so a failure is only reported, unless another
/// watcher has the directory.
fn register(shared: &SharedState, directory: &mut StateDirectory, url: &str) -> Result<(), StartError> {
    let error = directory.register(url).err();
    if let Some(error @ StartError::InUse(_)) = error {
        return Err(error);
    }
    shared.set_error("store its address", error.map(|error| error_chain(&error)));
    Ok(())
}

/// Writes the incidents to the file that a replica on this machine reads, if one is configured.
fn write_report(shared: &SharedState, cluster: &ClusterLinks) {
    let Some(path) = &cluster.report_file else { return };
    let mut report = shared.report();
    // A process that has just started keeps the earlier timestamp, so that a crash loop does not look alive.
    if shared.is_new()
        && let Ok(bytes) = std::fs::read(path)
        && let Ok(earlier) = serde_json::from_slice::<WatcherReport>(&bytes)
    {
        report.at = earlier.at;
    }
    let write = || replace_private_file(path, &serde_json::to_vec(&report)?);
    shared.set_error("pass its incidents to the replica", write().err().map(|error| error.to_string()));
}
