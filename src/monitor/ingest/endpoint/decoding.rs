//! Decodes bodies on blocking threads, with limited concurrency and bounded queues.
//!
//! There are two queues. The fast queue handles bodies that are small both before and after decompression. A
//! body that turns out to be large moves to the second queue, which decodes one body at a time. In both
//! queues each tenant (the set of sources that a token permits) has a quota.
//!
//! Invariant: a large body never delays a small one.

use axum::body::Bytes;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{
    body::{DecodeError, MAX_DECOMPRESSED_BYTES},
    form::BodyFormat,
    permits::{AllowedSources, PermitPool, QuotaPermit},
    remote_write::{DecodeContext, MetricTypes, TypeHints},
};
use quorate_documents::rules::Rules;
use quorate_monitor::Batch;

/// The maximum size, before and after decompression, of a request body that is decoded in the fast queue.
/// This is about 50 metric exports from a busy workflow engine, and decodes in a millisecond.
pub const MAX_SMALL_BODY_BYTES: usize = 256 * 1024;

/// The number of small bodies that are decoded concurrently.
const SMALL_BODY_WORKERS: usize = 2;

/// The maximum number of small request bodies that one tenant may have queued or being decoded. For typical
/// metric exports, that is some tens of milliseconds of work.
const MAX_QUEUED_SMALL_BODIES: usize = 512;

/// The maximum total size, as received, of one tenant's queued small bodies.
const MAX_QUEUED_SMALL_BYTES: usize = 4 * 1024 * 1024;

/// The number of large bodies that are decoded concurrently. Each is up to 16 MiB, and needs several times
/// that during decoding.
const LARGE_BODY_WORKERS: usize = 1;

/// The maximum number of large bodies that one tenant may have queued or in progress. Each takes up to 200 ms
/// to decode.
pub(crate) const MAX_QUEUED_LARGE_BODIES: usize = 8;

/// The reason why a body was not decoded into a batch.
#[derive(Debug)]
pub enum DecodeFailure {
    /// The decoding queue is full.
    Overloaded,
    /// The entire body is rejected as invalid or too large.
    Refused(DecodeError),
}

/// An undecoded request body with its format, its content encoding and the permit for its memory.
#[derive(Debug)]
pub struct EncodedBody {
    /// The bytes as they were received.
    pub body: Bytes,
    /// The format that the path and `Content-Type` select.
    pub form: BodyFormat,
    /// The `Content-Encoding` header.
    pub content_encoding: Option<String>,
    /// The permit that accounts for the body's memory. It is released when the body is dropped.
    pub reservation: Option<Arc<QuotaPermit>>,
}

impl EncodedBody {
    fn decode(&self, context: &DecodeContext, most: usize) -> Result<Batch, DecodeError> {
        self.form.decode_with_context(context, &self.body, self.content_encoding.as_deref(), most)
    }
}

/// The decoding queues for small and large bodies. Clones share them.
#[derive(Clone, Debug)]
pub struct DecoderPool {
    quick: DecodeQueue,
    quick_bytes: PermitPool,
    large: DecodeQueue,
    rules: Rules,
    types: MetricTypes,
}

/// A bounded queue for decoding. `permits` limits each tenant's bodies in it, and `workers` those that are
/// decoded at once.
#[derive(Clone, Debug)]
struct DecodeQueue {
    permits: PermitPool,
    workers: Arc<Semaphore>,
}

impl DecodeQueue {
    fn new(permit_count: usize, workers: usize) -> Self {
        Self { permits: PermitPool::new(permit_count), workers: Arc::new(Semaphore::new(workers)) }
    }

    /// Acquires a queue permit or fails immediately, then waits for a worker.
    async fn acquire_worker(
        &self,
        tenant: Option<&AllowedSources>,
    ) -> Result<(QuotaPermit, OwnedSemaphorePermit), DecodeFailure> {
        let permit = self.permits.quota_for(tenant).try_acquire(1).ok_or(DecodeFailure::Overloaded)?;
        let worker = Arc::clone(&self.workers).acquire_owned().await;
        Ok((permit, worker.map_err(|_| DecodeFailure::Overloaded)?))
    }
}

/// Creates a decoder pool that uses the newest rules version. It is meant for callers that only need the
/// source of each data point.
impl Default for DecoderPool {
    fn default() -> Self {
        Self::with_types(Rules::NEWEST, MetricTypes::default())
    }
}

impl DecoderPool {
    /// Creates a pool that decodes bodies under the given rules version.
    pub(crate) fn with_types(rules: Rules, types: MetricTypes) -> Self {
        Self {
            rules,
            types,
            quick: DecodeQueue::new(MAX_QUEUED_SMALL_BODIES, SMALL_BODY_WORKERS),
            quick_bytes: PermitPool::new(MAX_QUEUED_SMALL_BYTES),
            large: DecodeQueue::new(MAX_QUEUED_LARGE_BODIES, LARGE_BODY_WORKERS),
        }
    }

    /// Decodes a body into a batch. Fails immediately if the queue is full.
    pub async fn decode(
        &self,
        encoded: EncodedBody,
        tenant: Option<&AllowedSources>,
    ) -> Result<Batch, DecodeFailure> {
        self.decode_with_hints(encoded, tenant, Arc::default()).await
    }

    /// Decodes a body into a batch on a worker thread, and remembers the metric types that it declares for
    /// the tenant's later requests. `hints` has the types that policies imply for remote-write metrics
    /// without a declared one (REMOTE-7).
    pub async fn decode_with_hints(
        &self,
        encoded: EncodedBody,
        tenant: Option<&AllowedSources>,
        hints: Arc<TypeHints>,
    ) -> Result<Batch, DecodeFailure> {
        let batch = self.decode_in_queue(encoded, tenant, hints).await?;
        self.types.record_declared_types(tenant, &batch.metric_types);
        Ok(batch)
    }

    /// Decodes a body in the queue for small bodies if it fits there, and otherwise in the one for large
    /// bodies.
    async fn decode_in_queue(
        &self,
        encoded: EncodedBody,
        tenant: Option<&AllowedSources>,
        hints: Arc<TypeHints>,
    ) -> Result<Batch, DecodeFailure> {
        let context = DecodeContext { rules: self.rules, types: self.types.types_declared_by(tenant), hints };
        let encoded = if encoded.body.len() <= MAX_SMALL_BODY_BYTES {
            let memory_permit = self
                .quick_bytes
                .quota_for(tenant)
                .try_acquire(encoded.body.len())
                .ok_or(DecodeFailure::Overloaded)?;
            let permits = (self.quick.acquire_worker(tenant).await?, memory_permit);
            match decode_on_blocking_thread(encoded, context.clone(), MAX_SMALL_BODY_BYTES, permits).await? {
                // The body is large once decompressed, so it moves to the other queue.
                (encoded, Err(DecodeError::TooLarge { decompressed: true, .. })) => encoded,
                (_, decoded) => return decoded.map_err(DecodeFailure::Refused),
            }
        } else {
            encoded
        };
        let permits = self.large.acquire_worker(tenant).await?;
        // There is no higher limit to retry with, so the returned body is dropped.
        let (_, decoded) =
            decode_on_blocking_thread(encoded, context, MAX_DECOMPRESSED_BYTES, permits).await?;
        decoded.map_err(DecodeFailure::Refused)
    }

    /// Acquires all workers for large bodies, to simulate a busy decoder.
    #[cfg(test)]
    pub(crate) async fn occupy_large_body_workers(&self) -> OwnedSemaphorePermit {
        let workers = u32::try_from(LARGE_BODY_WORKERS).expect("the worker count fits in u32");
        Arc::clone(&self.large.workers)
            .acquire_many_owned(workers)
            .await
            .expect("the semaphore is never closed")
    }
}

/// Decodes a body on a blocking thread. Releases `permits` when decoding finishes, even if the client has
/// disconnected.
///
/// Returns the body with the result, so that the caller can retry with a limit above `most` bytes. Fails as
/// overloaded if the thread panics or is cancelled.
async fn decode_on_blocking_thread<H: Send + 'static>(
    encoded: EncodedBody,
    context: DecodeContext,
    most: usize,
    permits: H,
) -> Result<(EncodedBody, Result<Batch, DecodeError>), DecodeFailure> {
    let decode = move || {
        let decoded = encoded.decode(&context, most);
        drop(permits);
        (encoded, decoded)
    };
    tokio::task::spawn_blocking(decode).await.map_err(|_| DecodeFailure::Overloaded)
}
