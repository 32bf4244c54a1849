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
    form::Form,
    places::{Held, Places, SpeaksFor},
    remote_write::{Context, MetricTypes, TypeHints},
};
use quorate_documents::rules::Rules;
use quorate_monitor::Batch;

/// The maximum size of a small body, before and after decompression. This is about 50 exports from a busy
/// engine, and decodes in a millisecond.
pub const QUICK_BYTES: usize = 256 * 1024;

/// The number of small bodies that are decoded concurrently.
const QUICK_WORKERS: usize = 2;

/// The maximum number of small bodies that one tenant may have queued or in progress. For an engine's
/// exports, that is some tens of milliseconds of work.
const QUICK_PLACES: usize = 512;

/// The maximum total size, as received, of one tenant's queued small bodies.
const QUICK_WAITING_BYTES: usize = 4 * 1024 * 1024;

/// The number of large bodies that are decoded concurrently. Each is up to 16 MiB, and needs several times
/// that during decoding.
const LARGE_WORKERS: usize = 1;

/// The maximum number of large bodies that one tenant may have queued or in progress. Each takes up to 200 ms
/// to decode.
pub(crate) const LARGE_PLACES: usize = 8;

/// The reason why a body was not decoded.
#[derive(Debug)]
pub enum NotDecoded {
    /// The decoding queue is full.
    Overloaded,
    /// The entire body is rejected as invalid or too large.
    Refused(DecodeError),
}

/// An undecoded request body with its format, its content encoding and the permit for its memory.
#[derive(Debug)]
pub struct Encoded {
    /// The bytes as they were received.
    pub body: Bytes,
    /// The format that the path and `Content-Type` select.
    pub form: Form,
    /// The `Content-Encoding` header.
    pub content_encoding: Option<String>,
    /// The permit for its memory, which is released when the body is dropped.
    pub room: Option<Arc<Held>>,
}

impl Encoded {
    fn decode(&self, context: &Context, most: usize) -> Result<Batch, DecodeError> {
        self.form.decode_in(context, &self.body, self.content_encoding.as_deref(), most)
    }
}

/// The decoding queues for small and large bodies. Clones share them.
#[derive(Clone, Debug)]
pub struct Decoding {
    quick: Lane,
    quick_bytes: Places,
    large: Lane,
    rules: Rules,
    types: MetricTypes,
}

#[derive(Clone, Debug)]
struct Lane {
    places: Places,
    workers: Arc<Semaphore>,
}

impl Lane {
    fn new(places: usize, workers: usize) -> Self {
        Self { places: Places::new(places), workers: Arc::new(Semaphore::new(workers)) }
    }

    /// Acquires a queue permit or fails immediately, then waits for a worker.
    async fn enter(&self, by: Option<&SpeaksFor>) -> Result<(Held, OwnedSemaphorePermit), NotDecoded> {
        let place = self.places.of(by).take(1).ok_or(NotDecoded::Overloaded)?;
        let worker = Arc::clone(&self.workers).acquire_owned().await;
        Ok((place, worker.map_err(|_| NotDecoded::Overloaded)?))
    }
}

/// A pool with the newest rules, for callers that only need each point's source.
impl Default for Decoding {
    fn default() -> Self {
        Self::new(Rules::NEWEST)
    }
}

impl Decoding {
    /// Creates a pool that decodes bodies under the given rules version.
    pub(crate) fn new(rules: Rules) -> Self {
        Self {
            rules,
            types: MetricTypes::default(),
            quick: Lane::new(QUICK_PLACES, QUICK_WORKERS),
            quick_bytes: Places::new(QUICK_WAITING_BYTES),
            large: Lane::new(LARGE_PLACES, LARGE_WORKERS),
        }
    }

    /// Decodes a body into a batch. Fails immediately if the queue is full.
    pub async fn decode(&self, encoded: Encoded, by: Option<&SpeaksFor>) -> Result<Batch, NotDecoded> {
        self.decode_with(encoded, by, Arc::default()).await
    }

    /// Decodes a body like [`Self::decode`], with hints for remote-write metrics that have no declared type (REMOTE-7).
    pub async fn decode_with(
        &self,
        encoded: Encoded,
        by: Option<&SpeaksFor>,
        hints: Arc<TypeHints>,
    ) -> Result<Batch, NotDecoded> {
        let batch = self.decode_in_its_lane(encoded, by, hints).await?;
        self.types.learn(by, &batch.metric_types);
        Ok(batch)
    }

    async fn decode_in_its_lane(
        &self,
        encoded: Encoded,
        by: Option<&SpeaksFor>,
        hints: Arc<TypeHints>,
    ) -> Result<Batch, NotDecoded> {
        let context = Context { rules: self.rules, types: self.types.of(by), hints };
        let encoded = if encoded.body.len() <= QUICK_BYTES {
            let bytes = self.quick_bytes.of(by).take(encoded.body.len()).ok_or(NotDecoded::Overloaded)?;
            let held = (self.quick.enter(by).await?, bytes);
            match apart(encoded, context.clone(), QUICK_BYTES, held).await? {
                (encoded, Err(DecodeError::TooLarge { decompressed: true, .. })) => encoded,
                (_, decoded) => return decoded.map_err(NotDecoded::Refused),
            }
        } else {
            encoded
        };
        let held = self.large.enter(by).await?;
        let (_, decoded) = apart(encoded, context, MAX_DECOMPRESSED_BYTES, held).await?;
        decoded.map_err(NotDecoded::Refused)
    }

    /// Acquires all workers for large bodies, to simulate a busy decoder.
    #[cfg(test)]
    pub(crate) async fn occupy_large(&self) -> OwnedSemaphorePermit {
        let workers = u32::try_from(LARGE_WORKERS).expect("the worker count fits in u32");
        Arc::clone(&self.large.workers)
            .acquire_many_owned(workers)
            .await
            .expect("the semaphore is never closed")
    }
}

/// Decodes a body on a blocking thread. Releases `held` when decoding finishes, even if the client has
/// disconnected.
async fn apart<H: Send + 'static>(
    encoded: Encoded,
    context: Context,
    most: usize,
    held: H,
) -> Result<(Encoded, Result<Batch, DecodeError>), NotDecoded> {
    let decode = move || {
        let decoded = encoded.decode(&context, most);
        drop(held);
        (encoded, decoded)
    };
    tokio::task::spawn_blocking(decode).await.map_err(|_| NotDecoded::Overloaded)
}
