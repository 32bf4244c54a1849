//! Reads request bodies within limits on size, time and memory, which are checked as the bytes arrive.
//!
//! A rejected body is still drained, up to a limit. If the connection closed while the client was writing,
//! the client would see a connection error and resend everything.
//!
//! Invariant: buffered bodies never exceed their shared memory budget, and no request waits for memory.

use axum::body::{Body, Bytes};
use http_body_util::BodyExt as _;
use std::time::Duration;

use crate::{
    body::MAX_BODY_BYTES,
    permits::{PermitPool, QuotaPermit, TenantQuota},
};

/// The maximum time to receive a body. Exporters time out after 10 s.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of bytes to drain from a rejected body.
const MAX_DRAINED_BYTES: usize = 64 * 1024 * 1024;

/// The number of bytes of body memory that one permit represents.
const BYTES_PER_PERMIT: usize = 1_024;

/// Creates a memory budget that allows each tenant `bytes` bytes of buffered bodies.
pub fn memory_budget(bytes: usize) -> PermitPool {
    PermitPool::new(bytes / BYTES_PER_PERMIT)
}

/// The reason why a request body could not be read.
#[derive(Debug)]
pub enum BodyReadError {
    /// The body exceeds the size limit.
    TooLarge,
    BudgetExhausted,
    /// The body is truncated or violates the HTTP protocol.
    Broken(String),
    /// The body did not arrive within [`BODY_TIMEOUT`].
    TooSlow,
}

/// Reads a body and charges its memory to the budget `capacity`. Without a budget, the only memory limit is
/// the maximum body size.
pub async fn read(
    body: Body,
    capacity: Option<&TenantQuota>,
) -> Result<(Bytes, Option<QuotaPermit>), BodyReadError> {
    let read = tokio::time::timeout(BODY_TIMEOUT, read_to_end(body, capacity));
    read.await.unwrap_or(Err(BodyReadError::TooSlow))
}

/// Reads and discards a body.
pub(crate) async fn drain(body: Body) {
    // Errors do not matter, because the body is discarded.
    let _ = read(body, Some(&memory_budget(0).quota_for(None))).await;
}

/// Buffers a body, and returns it with the permits for its memory. After a refusal, it keeps draining the
/// body, so that the client receives the response instead of a connection error.
async fn read_to_end(
    mut body: Body,
    budget: Option<&TenantQuota>,
) -> Result<(Bytes, Option<QuotaPermit>), BodyReadError> {
    let mut buffer = BodyBuffer { bytes: Vec::new(), permits: None, budget };
    let mut bytes_read = 0_usize;
    while let Some(data) = next_data(&mut body).await? {
        bytes_read = bytes_read.saturating_add(data.len());
        if let Err(refusal) = buffer.add(&data) {
            drop((buffer, data)); // Free the memory before the slow drain.
            discard_rest(body, bytes_read).await?;
            return Err(refusal);
        }
    }
    Ok((buffer.bytes.into(), buffer.permits))
}

/// Discards the rest of a body of which `bytes_read` were already read. Gives up once the total exceeds
/// [`MAX_DRAINED_BYTES`].
async fn discard_rest(mut body: Body, mut bytes_read: usize) -> Result<(), BodyReadError> {
    while bytes_read <= MAX_DRAINED_BYTES
        && let Some(data) = next_data(&mut body).await?
    {
        bytes_read = bytes_read.saturating_add(data.len());
    }
    Ok(())
}

/// Returns the body's next chunk of data, or `None` at its end. Skips trailers.
async fn next_data(body: &mut Body) -> Result<Option<Bytes>, BodyReadError> {
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| BodyReadError::Broken(error.to_string()))?;
        if let Ok(data) = frame.into_data() {
            return Ok(Some(data));
        }
    }
    Ok(None)
}

/// A partly read body, with the permits for its memory. Without a `budget`, only its size is limited.
struct BodyBuffer<'a> {
    bytes: Vec<u8>,
    permits: Option<QuotaPermit>,
    budget: Option<&'a TenantQuota>,
}

impl BodyBuffer<'_> {
    /// Appends `data`, and acquires the permits that the larger buffer needs. Fails if the body becomes too
    /// large, or the memory budget is exhausted.
    fn add(&mut self, data: &[u8]) -> Result<(), BodyReadError> {
        let size = self.bytes.len() + data.len();
        if size > MAX_BODY_BYTES {
            return Err(BodyReadError::TooLarge);
        }
        if let Some(budget) = self.budget {
            let held = self.permits.as_ref().map_or(0, QuotaPermit::num_permits);
            let more = budget
                .try_acquire(size.div_ceil(BYTES_PER_PERMIT).saturating_sub(held))
                .ok_or(BodyReadError::BudgetExhausted)?;
            match &mut self.permits {
                Some(held) => held.merge(more),
                None => self.permits = Some(more),
            }
        }
        self.bytes.extend_from_slice(data);
        Ok(())
    }
}
