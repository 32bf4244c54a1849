//! Starts and connects the relay's components: the queue directory, writer, senders, ingest endpoint and
//! status routes.
//!
//! Invariant: when [`Relay::stop`] returns, the cursors are durable and the directory is free for another
//! relay.

use std::{io, path::PathBuf, time::Duration};

use axum::{Json, Router, extract::State, http::StatusCode, routing::get};
use serde::Serialize;
use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
};

use crate::{
    endpoint::RelayEndpoint,
    heartbeats::{self, HeartbeatTaskInputs, SharedDeliveryState},
    metrics,
    queue::{QueueConfig, QueueOpenError, QueueRecovery, RelayQueue, ReplicaQueueStatus},
    sender::{self, SEND_BREAKER_LIMITS, SenderTaskInputs, SharedSenderState, sibling_url},
    status::{QueueHealth, RelayStatus, ReplicaStatus},
    writer::{QueueWriter, QueueWriterThread},
};
use quorate_api::{listener::ListenerMetrics, routes};
use quorate_disk::{Disk, FileDisk, FileDiskError, SALT_BYTES, Salt};
use quorate_ingest::{origins::SharedOrigins, relays::HEARTBEATS_PATH};
use quorate_runtime::{
    clock::wall_clock,
    dependencies::{DependencyStatus, SharedCircuitBreaker},
    http::client::{HttpClient, with_encoded_login, without_logins},
};
use quorate_types::{Millis, UnixMillis};

/// The interval of queue maintenance: enforcing limits, saving cursors and retrying after a write failure.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a shutdown waits for reachable replicas to drain the queue.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayDestination {
    /// The name used in status, metrics and logs. It also identifies the replica's cursor after a restart.
    pub name: String,
    /// The full URL of the replica's ingest endpoint, including the path.
    pub address: String,
}

impl RelayDestination {
    #[must_use]
    pub fn url_for_path(&self, path: &str) -> String {
        sibling_url(&self.address, path)
    }
}

#[derive(Clone, Debug)]
pub struct RelayConfig {
    /// The replicas to forward to. Their names must be unique.
    pub replicas: Vec<RelayDestination>,
    /// The queue directory, which is created if it is missing.
    pub folder: PathBuf,
    pub queue_bytes: u64,
    /// The age after which an undelivered body is dropped.
    pub max_age: Millis,
}

#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    #[error("{} is in use by another running relay: stop that relay, or choose another directory with --queue", folder.display())]
    InUse { folder: PathBuf },
    #[error("the queue directory {} cannot be {action}", folder.display())]
    Folder {
        folder: PathBuf,
        /// The operation that failed, as a past participle.
        action: &'static str,
        #[source]
        error: io::Error,
    },
    #[error("{}: {error}", folder.display())]
    Queue {
        folder: PathBuf,
        #[source]
        error: QueueOpenError,
    },
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(getrandom::Error),
    #[error("cannot start a thread for the relay")]
    Thread(#[source] io::Error),
}

/// A running relay. Dropping it stops its senders, and their undelivered request bodies stay in the queue.
#[derive(Debug)]
pub struct Relay {
    status_source: RelayStatusSource,
    thread: QueueWriterThread,
    senders: JoinSet<()>,
    background_task: JoinHandle<()>,
    shutdown: watch::Sender<bool>,
    recovery: QueueRecovery,
}

impl Relay {
    /// Opens the queue and starts forwarding with the given HTTP client. Must be called inside a Tokio
    /// runtime.
    ///
    /// # Errors
    /// Returns [`RelayError`] if the queue cannot be opened or the writer thread cannot start.
    pub fn start(config: RelayConfig, client: &HttpClient) -> Result<Self, RelayError> {
        let (queue, recovery) = open_queue(&config)?;
        Self::start_with_queue(queue, recovery, config, client)
    }

    /// Starts a relay on a queue that is already open: the queue's writer thread, a sender task and a
    /// heartbeat task for each replica, and periodic maintenance.
    pub(crate) fn start_with_queue<D: Disk + Send + 'static>(
        queue: RelayQueue<D>,
        recovery: QueueRecovery,
        config: RelayConfig,
        client: &HttpClient,
    ) -> Result<Self, RelayError> {
        let id = queue.id();
        let (writer, thread) = QueueWriter::start(queue).map_err(RelayError::Thread)?;
        let (shutdown, shutdown_signal) = watch::channel(false);
        let mut senders = JoinSet::new();
        let mut sender_handles = Vec::new();
        let delivery = SharedDeliveryState::default();
        for (replica_index, replica) in config.replicas.iter().cloned().enumerate() {
            let state = SharedSenderState::default();
            let breaker = SharedCircuitBreaker::new(&*replica.name, SEND_BREAKER_LIMITS);
            sender_handles.push(SenderHandle { state: state.clone(), breaker: breaker.clone() });
            senders.spawn(heartbeats::run(HeartbeatTaskInputs {
                relay: id.clone(),
                replica_index,
                address: replica.url_for_path(HEARTBEATS_PATH),
                writer: writer.clone(),
                client: client.clone().direct(),
                delivery: delivery.clone(),
                shutdown: shutdown_signal.clone(),
            }));
            senders.spawn(sender::run(SenderTaskInputs {
                relay: id.clone(),
                replica_index,
                replica,
                writer: writer.clone(),
                client: client.clone().direct(),
                breaker,
                state,
                notices: delivery.notices.clone(),
                max_age: config.max_age,
                shutdown: shutdown_signal.clone(),
            }));
        }
        // The origins record which client sent which sources, and are kept across restarts.
        let origins = SharedOrigins::load(&config.folder);
        let saving = origins.clone().save_on_change(config.folder.clone());
        let maintenance = request_maintenance_periodically(writer.clone());
        let background_task = tokio::spawn(async {
            tokio::join!(maintenance, saving);
        });
        let endpoint = RelayEndpoint::new(writer.clone(), delivery, origins);
        let status_source = RelayStatusSource {
            config: config.into(),
            endpoint,
            writer,
            senders: sender_handles.into(),
            topic: None,
        };
        Ok(Self { status_source, thread, senders, background_task, shutdown, recovery })
    }

    /// Also ingests a Kafka topic until the relay stops. Must be called before [`Self::routes`].
    ///
    /// # Errors
    /// Returns [`RelayError::Thread`] if the reader thread cannot start.
    #[cfg(feature = "kafka")]
    pub fn start_reading_topic(&mut self, topic: crate::kafka::Topic) -> Result<(), RelayError> {
        let reading = topic.read_into(
            &self.status_source.endpoint,
            self.status_source.config.max_age,
            self.shutdown.subscribe(),
        );
        let (breaker, ended) = reading.map_err(RelayError::Thread)?;
        // This task makes a shutdown wait for the reader thread too.
        self.senders.spawn(async { drop(ended.await) });
        self.status_source.topic = Some(breaker);
        Ok(())
    }

    /// Returns what was recovered from the queue directory at startup.
    #[must_use]
    pub const fn recovery(&self) -> &QueueRecovery {
        &self.recovery
    }

    /// Returns the ingest routes plus `/v1/status`, `/livez`, `/readyz` and `/metrics`, which includes the
    /// listener's metrics.
    pub fn routes(&self, listener: ListenerMetrics) -> Router {
        let reported = Router::new()
            .route(
                routes::STATUS,
                get(async |State(status_source): State<RelayStatusSource>| Json(status_source.status())),
            )
            .route(routes::LIVE, get(serve_liveness))
            .route(routes::READY, get(serve_readiness))
            .with_state(self.status_source.clone());
        self.status_source
            .endpoint
            .routes()
            .merge(reported)
            .merge(metrics::router(self.status_source.clone(), listener))
    }

    #[must_use]
    pub fn status(&self) -> RelayStatus {
        self.status_source.status()
    }

    /// Forwards queued request bodies to the reachable replicas for a bounded time, then stops the relay. The
    /// remaining bodies stay queued for the next start, and the returned status shows how many there are.
    pub async fn stop(self) -> RelayStatus {
        self.stop_within(DRAIN_TIMEOUT).await
    }

    /// Stops the relay without forwarding anything more, for a caller that starts it again right away.
    pub async fn stop_at_once(self) {
        self.stop_within(Duration::ZERO).await;
    }

    /// Lets the senders finish for at most `drain`, then stops all tasks and the writer. Returns the final
    /// status.
    async fn stop_within(mut self, drain: Duration) -> RelayStatus {
        self.shutdown.send_replace(true);
        let all_senders_exited = async { while self.senders.join_next().await.is_some() {} };
        // Shutdown continues whether the senders finished or the timeout expired.
        let _ = tokio::time::timeout(drain, all_senders_exited).await;
        self.senders.shutdown().await;
        self.background_task.abort();
        // The background task holds a handle to the writer until it has exited.
        let _ = self.background_task.await;
        // The ingest routes hold writer handles while a connection is open, so stop the writer explicitly.
        let status_source = self.status_source;
        status_source.writer.stop().await;
        self.thread.join().await;
        status_source.status()
    }
}

async fn request_maintenance_periodically(writer: QueueWriter) {
    let mut interval = tokio::time::interval(MAINTENANCE_INTERVAL);
    loop {
        interval.tick().await;
        writer.request_maintenance();
    }
}

/// Locks the queue directory, and recovers the queue in it or creates a new one.
fn open_queue(config: &RelayConfig) -> Result<(RelayQueue<FileDisk>, QueueRecovery), RelayError> {
    let disk = FileDisk::open(&config.folder).map_err(|error| match error {
        FileDiskError::InUse { path } => RelayError::InUse { folder: path },
        FileDiskError::Io { path, action, error } => RelayError::Folder { folder: path, action, error },
    })?;
    // Only a new queue uses this salt. An existing queue keeps its own.
    let mut salt = [0; SALT_BYTES];
    getrandom::fill(&mut salt).map_err(RelayError::Random)?;
    let queue_config = QueueConfig {
        replicas: config.replicas.iter().map(|replica| replica.name.clone()).collect(),
        bytes: config.queue_bytes,
        max_age: config.max_age,
        salt: Salt::new(salt),
    };
    RelayQueue::open(disk, queue_config)
        .map_err(|error| RelayError::Queue { folder: config.folder.clone(), error })
}

/// The handles from which the status and metrics of a running relay are read.
#[derive(Clone, Debug)]
pub(crate) struct RelayStatusSource {
    config: std::sync::Arc<RelayConfig>,
    endpoint: RelayEndpoint,
    writer: QueueWriter,
    senders: std::sync::Arc<[SenderHandle]>,
    /// The circuit breaker for the Kafka brokers, if a topic is read.
    topic: Option<SharedCircuitBreaker>,
}

impl RelayStatusSource {
    pub(crate) fn dependencies(&self) -> Vec<DependencyStatus> {
        self.senders
            .iter()
            .map(|sender| &sender.breaker)
            .chain(&self.topic)
            .map(SharedCircuitBreaker::status)
            .collect()
    }

    pub(crate) fn status(&self) -> RelayStatus {
        let now = wall_clock();
        let queue = self.writer.status();
        let mut replicas = Vec::new();
        // All three lists have one entry for each replica, in the same order.
        for ((replica, sender), backlog) in self.config.replicas.iter().zip(&*self.senders).zip(&queue.lanes)
        {
            replicas.push(sender.status(replica, backlog, now));
        }
        let failure = if let Some(error) = &queue.broken {
            Some(error.to_string())
        } else if self.writer.is_stalled() {
            Some("the disk is not responding".to_owned())
        } else {
            None
        };
        RelayStatus {
            door: self.endpoint.status(),
            replicas,
            edges: self.dependencies(),
            queue: QueueHealth {
                writable: failure.is_none(),
                trouble: failure,
                bytes: queue.bytes,
                most_bytes: self.config.queue_bytes,
                segments: queue.segments,
                max_age_ms: self.config.max_age.as_millis(),
                failures: queue.failures,
                read_failures: queue.read_failures,
                unreadable: queue.unreadable.as_ref().map(ToString::to_string),
            },
        }
    }
}

/// The state that one replica's sender shares with the status and metrics endpoints.
#[derive(Debug)]
struct SenderHandle {
    state: SharedSenderState,
    breaker: SharedCircuitBreaker,
}

impl SenderHandle {
    fn status(
        &self,
        replica: &RelayDestination,
        backlog: &ReplicaQueueStatus,
        now: UnixMillis,
    ) -> ReplicaStatus {
        let ReplicaQueueStatus { lag, sent, refused, dropped } = *backlog;
        let state = self.state.snapshot();
        ReplicaStatus {
            name: replica.name.clone(),
            address: without_logins(&with_encoded_login(&replica.address)).into_owned(),
            reach: state.reach,
            next_try_ms: self.breaker.status().next_try_ms,
            trouble: state.last_error,
            lag,
            lag_ms: lag.oldest_at.map_or(0, |at| now.since(at).as_millis()),
            sent,
            refused,
            retries: state.retries,
            dropped,
            postponed: state.postponed,
        }
    }
}

#[derive(Serialize)]
struct RelayLiveness {
    live: bool,
}

async fn serve_liveness(State(status_source): State<RelayStatusSource>) -> (StatusCode, Json<RelayLiveness>) {
    let live = status_source.writer.is_live();
    (health_status_code(live), Json(RelayLiveness { live }))
}

#[derive(Serialize)]
struct RelayReadiness {
    ready: bool,
    reasons: Vec<String>,
}

/// Serves `/readyz`. The relay is ready if it accepts bodies. A replica that is down does not affect
/// readiness, because its bodies are queued.
async fn serve_readiness(
    State(status_source): State<RelayStatusSource>,
) -> (StatusCode, Json<RelayReadiness>) {
    let failure = status_source.status().queue.trouble;
    let reasons: Vec<String> =
        failure.map(|failure| format!("the queue cannot be written: {failure}")).into_iter().collect();
    let ready = reasons.is_empty() && status_source.writer.is_live();
    (health_status_code(ready), Json(RelayReadiness { ready, reasons }))
}

const fn health_status_code(good: bool) -> StatusCode {
    if good { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}
