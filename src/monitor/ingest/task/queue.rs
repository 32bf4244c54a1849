//! The messages that handles send to the monitor's task, and the limits of its queue.

use axum::body::Bytes;
use tokio::sync::oneshot;

use crate::{
    permits::{AllowedSources, QuotaPermit},
    telemetry_log::LoggedRequest,
};
use quorate_monitor::{AlreadyClosed, Batch, IngestOutcome, WindowResult};
use quorate_types::{UnixMillis, WindowIndex};

/// The maximum number of batches that one tenant (the clients whose tokens permit the same sources) may have
/// queued for the monitor. At about 100 microseconds each, this is about 100 ms of work.
pub const MAX_QUEUED_BATCHES: usize = 1_024;

/// The maximum memory, in bytes, of one tenant's queued batches.
pub const MAX_QUEUED_BYTES: usize = 64 * 1024 * 1024;

/// The number of queue slots reserved for requests to close a window. It exceeds the maximum number of open
/// windows.
pub(super) const MAX_QUEUED_CLOSE_REQUESTS: usize = 64;

/// The number of bytes of queued memory that one permit represents.
pub(super) const BYTES_PER_PERMIT: usize = 1_024;

/// A message for the monitor task.
#[derive(Debug)]
pub(super) enum MonitorRequest {
    Ingest {
        batch: Box<Batch>,
        /// The sources that the request's token permits. Without a token, this is the batch's only source if
        /// a policy names it.
        client: Option<AllowedSources>,
        /// The permits for the batch's queue slot and memory. They are released once it is processed.
        held: [QuotaPermit; 2],
        /// The request as it arrived, for the telemetry log.
        logged: Option<Box<(LoggedRequest, Bytes)>>,
        reply: oneshot::Sender<IngestOutcome>,
    },
    Close {
        window: WindowIndex,
        reply: oneshot::Sender<Result<WindowResult, AlreadyClosed>>,
    },
}

/// What a replay needs from the journal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    pub(super) reported_until: Option<UnixMillis>,
}
