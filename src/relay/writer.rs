//! The queue writer: the single thread that owns the queue. It handles pending requests in batches. It first
//! serves reads and delivery outcomes, then makes all new bodies durable with one sync, then acknowledges
//! them.
//!
//! The writer does no network I/O. Invariant: an acknowledgement is sent only after the commit that covers
//! it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::sync::{mpsc, oneshot, watch};

use crate::queue::{
    ClientProgress, DeliveryOutcome, DequeueLimits, QueueEntry, QueueStatus, QueuedRequest, RelayQueue,
};
use quorate_disk::{Disk, DiskError};
use quorate_ingest::permits::QuotaPermit;
use quorate_runtime::clock::wall_clock;
use quorate_types::UnixMillis;

const LOG_TARGET: &str = "quorate::relay::keeper";

/// The capacity of the queue writer's request channel. It is enough for the requests of all sender tasks plus
/// all request bodies that the ingest endpoint accepts at once.
const REQUEST_CHANNEL_CAPACITY: usize = 4_096;

/// The maximum number of requests per batch, which bounds the wait for a response.
const MAX_BATCH_REQUESTS: usize = 1_024;

/// The total body size, in bytes, at which a batch is committed. The data is held in memory twice while it is
/// written.
const MAX_COMMIT_BYTES: usize = 8 * 1024 * 1024;

/// How long a client's request waits for its body to be written to disk. A write normally takes milliseconds.
/// Without this timeout, a hung disk would block the engine's tasks until their telemetry exporters time out
/// after 10 s.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A body's memory permit. It is released when the body leaves memory, even if the request has already timed
/// out.
pub(crate) type BodyPermit = Option<Arc<QuotaPermit>>;

#[derive(Debug)]
enum QueueRequest {
    Commit {
        body: QueuedRequest,
        /// The body's memory permit.
        reservation: BodyPermit,
        committed: oneshot::Sender<Result<(), DiskError>>,
    },
    Take {
        sender: usize,
        wanted: DequeueLimits,
        taken: oneshot::Sender<Result<Vec<QueueEntry>, DiskError>>,
    },
    Settle {
        sender: usize,
        sequence: u64,
        outcome: DeliveryOutcome,
    },
    Requeue {
        sender: usize,
        sequences: Vec<u64>,
    },
    GetProgress {
        sender: usize,
        seen: oneshot::Sender<ReplicaProgress>,
    },
    Tick,
    /// Stops accepting requests. Pending requests are still handled.
    Stop,
}

#[derive(Clone, Debug)]
pub(crate) struct ReplicaProgress {
    /// The time of the snapshot. Every body committed earlier has a sequence number of at most `durable`.
    pub(crate) at: UnixMillis,
    /// The sequence number of the newest durable body.
    pub(crate) durable: u64,
    pub(crate) clients: Vec<ClientProgress>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum QueueWriterError {
    #[error("the relay cannot write to its queue: {0}")]
    Disk(#[from] DiskError),
    /// The disk did not respond within the commit timeout. The body may still become durable.
    #[error("the relay's disk is not responding")]
    Stalled,
    /// The writer's request channel is full.
    #[error("the relay is overloaded: too much telemetry is waiting to be written")]
    Overloaded,
    #[error("the relay is shutting down")]
    Ended,
}

#[derive(Clone, Debug)]
pub(crate) struct QueueWriter {
    requests: mpsc::Sender<QueueRequest>,
    status: watch::Receiver<QueueStatus>,
    durable: watch::Receiver<u64>,
    /// Whether the disk appears hung. A request that times out sets it, and the writer clears it after each
    /// batch.
    stalled: Arc<AtomicBool>,
}

/// The join handle of the writer thread. The thread exits on request, or when all handles are dropped.
#[derive(Debug)]
pub(crate) struct QueueWriterThread(std::thread::JoinHandle<()>);

impl QueueWriterThread {
    /// Waits until the queue is closed and its cursors are durable.
    pub(crate) async fn join(self) {
        // A panic in the thread has already been printed to standard error, and there is nothing left to
        // stop.
        let _ = tokio::task::spawn_blocking(|| self.0.join()).await;
    }
}

impl QueueWriter {
    /// Moves the queue to a new writer thread. Returns a handle for requests, and one to join the thread.
    pub(crate) fn start<D: Disk + Send + 'static>(
        queue: RelayQueue<D>,
    ) -> std::io::Result<(Self, QueueWriterThread)> {
        let (requests, inbox) = mpsc::channel(REQUEST_CHANNEL_CAPACITY);
        let (status_sender, status) = watch::channel(queue.status());
        let (durable_sender, durable) = watch::channel(queue.newest_durable_sequence());
        let stalled = Arc::new(AtomicBool::new(false));
        let mut writer_loop = WriterLoop {
            queue,
            inbox,
            status: status_sender,
            durable: durable_sender,
            stalled: Arc::clone(&stalled),
        };
        let thread =
            std::thread::Builder::new().name("relay-queue".to_owned()).spawn(move || writer_loop.run())?;
        Ok((Self { requests, status, durable, stalled }, QueueWriterThread(thread)))
    }

    /// Makes a body durable. Waits at most [`COMMIT_TIMEOUT`] for the disk, and fails immediately if the
    /// writer is already stalled.
    pub(crate) async fn commit(
        &self,
        body: QueuedRequest,
        permit: BodyPermit,
    ) -> Result<(), QueueWriterError> {
        if self.is_stalled() {
            return Err(QueueWriterError::Stalled);
        }
        let committed = tokio::time::timeout(COMMIT_TIMEOUT, self.commit_without_timeout(body, permit)).await;
        committed.unwrap_or_else(|_| {
            self.stalled.store(true, Relaxed);
            Err(QueueWriterError::Stalled)
        })
    }

    /// Passes a body to the writer thread, and waits until it is durable. Fails at once if the writer's inbox
    /// is full.
    pub(crate) async fn commit_without_timeout(
        &self,
        body: QueuedRequest,
        reservation: BodyPermit,
    ) -> Result<(), QueueWriterError> {
        let (committed, answer) = oneshot::channel();
        self.requests.try_send(QueueRequest::Commit { body, reservation, committed }).map_err(|error| {
            match error {
                mpsc::error::TrySendError::Full(_) => QueueWriterError::Overloaded,
                mpsc::error::TrySendError::Closed(_) => QueueWriterError::Ended,
            }
        })?;
        Ok(answer.await.map_err(|_| QueueWriterError::Ended)??)
    }

    /// Returns the next bodies to send to a replica.
    ///
    /// # Errors
    /// Returns [`QueueWriterError`] if the queue cannot be read or the writer has stopped.
    pub(crate) async fn dequeue(
        &self,
        sender: usize,
        wanted: DequeueLimits,
    ) -> Result<Vec<QueueEntry>, QueueWriterError> {
        let (taken, answer) = oneshot::channel();
        let request = QueueRequest::Take { sender, wanted, taken };
        self.requests.send(request).await.map_err(|_| QueueWriterError::Ended)?;
        Ok(answer.await.map_err(|_| QueueWriterError::Ended)??)
    }

    pub(crate) async fn record_outcome(&self, sender: usize, sequence: u64, outcome: DeliveryOutcome) {
        // If the writer has stopped, the body is sent again after the next start.
        let _ = self.requests.send(QueueRequest::Settle { sender, sequence, outcome }).await;
    }

    /// Returns unsent bodies to the queue. They are handed out again on their client's next turn.
    pub(crate) async fn requeue(&self, sender: usize, sequences: Vec<u64>) {
        // If the writer has stopped, the bodies are sent again after the next start.
        let _ = self.requests.send(QueueRequest::Requeue { sender, sequences }).await;
    }

    /// Returns a replica's delivery progress for each client.
    pub(crate) async fn progress(&self, sender: usize) -> Result<ReplicaProgress, QueueWriterError> {
        let (seen, answer) = oneshot::channel();
        self.requests
            .send(QueueRequest::GetProgress { sender, seen })
            .await
            .map_err(|_| QueueWriterError::Ended)?;
        answer.await.map_err(|_| QueueWriterError::Ended)
    }

    /// Triggers periodic maintenance. The maintenance is skipped if the request channel is full.
    pub(crate) fn request_maintenance(&self) {
        let _ = self.requests.try_send(QueueRequest::Tick);
    }

    /// Asks the writer to stop after it has handled the pending requests.
    pub(crate) async fn stop(&self) {
        // An error means that the writer has already stopped.
        let _ = self.requests.send(QueueRequest::Stop).await;
    }

    /// Returns a receiver for the sequence number of the newest durable body.
    pub(crate) fn watch_durable_sequence(&self) -> watch::Receiver<u64> {
        self.durable.clone()
    }

    pub(crate) fn status(&self) -> QueueStatus {
        self.status.borrow().clone()
    }

    /// Returns whether the writer thread is running.
    pub(crate) fn is_live(&self) -> bool {
        !self.requests.is_closed()
    }

    /// Returns whether the disk appears hung: a commit timed out and no batch has completed since.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(Relaxed)
    }
}

type Acknowledgement = oneshot::Sender<Result<(), DiskError>>;

struct WriterLoop<D> {
    queue: RelayQueue<D>,
    inbox: mpsc::Receiver<QueueRequest>,
    status: watch::Sender<QueueStatus>,
    durable: watch::Sender<u64>,
    stalled: Arc<AtomicBool>,
}

impl<D: Disk> WriterLoop<D> {
    fn run(&mut self) {
        while let Some(first) = self.inbox.blocking_recv() {
            let (commit_result, acknowledgements) = self.process_batch(first);
            // Publish first, so that the status already includes a commit when it is acknowledged.
            self.publish_status();
            for acknowledgement in acknowledgements {
                // The client may have disconnected. Its body stays in the queue regardless.
                let _ = acknowledgement.send(commit_result.clone());
            }
        }
        // The channel has closed. A last maintenance makes the cursors durable.
        self.queue.run_maintenance(wall_clock());
        self.publish_status();
    }

    /// Handles one batch of requests. Returns the result of the commit and the channels to notify.
    fn process_batch(&mut self, first: QueueRequest) -> (Result<(), DiskError>, Vec<Acknowledgement>) {
        let now = wall_clock();
        let mut bodies = Vec::new();
        let mut permits = Vec::new();
        let mut waiting = Vec::new();
        let mut bytes = 0;
        let mut handled = 0;
        let mut next = Some(first);
        while let Some(request) = next {
            match request {
                QueueRequest::Commit { body, reservation, committed } => {
                    bytes += body.body.len();
                    bodies.push(body);
                    permits.push(reservation);
                    waiting.push(committed);
                }
                QueueRequest::Take { sender, wanted, taken } => {
                    // If the sender has stopped, these bodies stay unsettled and are sent again after a
                    // restart.
                    let _ = taken.send(self.queue.dequeue(sender, wanted, now));
                }
                QueueRequest::Settle { sender, sequence, outcome } => {
                    self.queue.record_outcome(sender, sequence, outcome);
                }
                QueueRequest::Requeue { sender, sequences } => self.queue.requeue(sender, &sequences),
                QueueRequest::GetProgress { sender, seen } => {
                    // Bodies committed in this batch have the same timestamp as the snapshot, and are not
                    // included in it.
                    let durable = self.queue.newest_durable_sequence();
                    let clients = self.queue.progress(sender);
                    // The receiver may be gone if the relay is stopping.
                    let _ = seen.send(ReplicaProgress { at: now, durable, clients });
                }
                QueueRequest::Tick => self.queue.run_maintenance(now),
                QueueRequest::Stop => self.inbox.close(),
            }
            handled += 1;
            let has_capacity = handled < MAX_BATCH_REQUESTS && bytes < MAX_COMMIT_BYTES;
            next = if has_capacity { self.inbox.try_recv().ok() } else { None };
        }
        let committed = if bodies.is_empty() { Ok(()) } else { self.queue.commit(&bodies, now) };
        // A permit is released only after its body has left memory.
        drop(bodies);
        drop(permits);
        (committed, waiting)
    }

    /// Publishes the queue's status after a batch, logs new failures and recoveries, and wakes the senders if
    /// there are new bodies.
    fn publish_status(&self) {
        // A batch has completed, so the disk is responding.
        self.stalled.store(false, Relaxed);
        let before = self.status.send_replace(self.queue.status());
        match (&before.broken, &self.status.borrow().broken) {
            (None, Some(error)) => tracing::warn!(
                target: LOG_TARGET, %error, "the queue cannot be written; rejecting new requests"
            ),
            (Some(_), None) => tracing::info!(target: LOG_TARGET, "the queue is writable again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        let damage = self.status.borrow().unreadable.clone();
        if let Some(damage) = damage
            && before.unreadable.as_ref() != Some(&damage)
        {
            tracing::warn!(
                target: LOG_TARGET,
                %damage, "skipped an unreadable part of the queue; the requests in it are lost, and are counted \
                     as dropped with the reason `damage`"
            );
        }
        let durable = self.queue.newest_durable_sequence();
        self.durable.send_if_modified(|published| {
            let has_changed = *published != durable;
            *published = durable;
            has_changed
        });
    }
}
