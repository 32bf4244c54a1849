//! Where bodies are decoded: apart from the tasks that serve connections, few at once, behind bounded queues.
//!
//! There are two lanes. The quick one takes what is small, also after decompression; what turns out to be large
//! goes over to the other, where one body at a time is decoded. The places in both are shared among those who speak for
//! different sources. Nothing here knows HTTP or counts a point.
//! Invariant: a body that takes long never stands before one that does not.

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

/// What counts as small, before and after decompression: fifty exports of a busy engine. It decodes in a
/// millisecond.
pub const QUICK_BYTES: usize = 256 * 1024;

/// How many small bodies are decoded at once.
const QUICK_WORKERS: usize = 2;

/// The most small bodies of one speaker that wait or are decoded: some ten milliseconds' worth of an engine's exports.
const QUICK_PLACES: usize = 512;

/// And the most bytes of them, as they arrived.
const QUICK_WAITING_BYTES: usize = 4 * 1024 * 1024;

/// How many large bodies are decoded at once. Each takes up to 16 MiB, and several times that while it is read.
const LARGE_WORKERS: usize = 1;

/// The most large bodies of one speaker that wait or are decoded; each takes up to a fifth of a second.
pub(crate) const LARGE_PLACES: usize = 8;

/// Why a body is not decoded.
#[derive(Debug)]
pub enum NotDecoded {
    /// Too many wait already.
    Overloaded,
    /// It is refused whole.
    Refused(DecodeError),
}

/// A body with its form and its encoding, and its share of the memory for bodies, which it gives back when it is decoded and nobody
/// else holds it.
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

/// Both lanes; copies share them.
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

    /// A place, if there is one, and then a worker.
    async fn enter(&self, by: Option<&SpeaksFor>) -> Result<(Held, OwnedSemaphorePermit), NotDecoded> {
        let place = self.places.of(by).take(1).ok_or(NotDecoded::Overloaded)?;
        let worker = Arc::clone(&self.workers).acquire_owned().await;
        Ok((place, worker.map_err(|_| NotDecoded::Overloaded)?))
    }
}

/// For those who only look at whose the points are.
impl Default for Decoding {
    fn default() -> Self {
        Self::new(Rules::NEWEST)
    }
}

impl Decoding {
    /// For bodies that are read by these rules.
    pub(crate) fn new(rules: Rules) -> Self {
        Self {
            rules,
            types: MetricTypes::default(),
            quick: Lane::new(QUICK_PLACES, QUICK_WORKERS),
            quick_bytes: Places::new(QUICK_WAITING_BYTES),
            large: Lane::new(LARGE_PLACES, LARGE_WORKERS),
        }
    }

    /// The points of a body, or why there are none. What is refused for want of a place is refused at once.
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

    /// Takes all workers for large bodies, as if such bodies were being decoded.
    #[cfg(test)]
    pub(crate) async fn occupy_large(&self) -> OwnedSemaphorePermit {
        let workers = u32::try_from(LARGE_WORKERS).expect("there are few");
        Arc::clone(&self.large.workers).acquire_many_owned(workers).await.expect("lanes are never closed")
    }
}

/// Decodes on a thread that may be busy for a while. What is held is given back when it is done, also when the
/// client has gone.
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
