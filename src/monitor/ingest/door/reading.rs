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
    places::{Held, OwnPlaces, Places},
};

/// The maximum time to receive a body. Exporters time out after 10 s.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of bytes to drain from a rejected body.
const MOST_SKIPPED_BYTES: usize = 64 * 1024 * 1024;

/// The number of bytes of body memory that one permit represents.
const UNIT: usize = 1_024;

/// Creates a memory budget that allows each tenant `bytes` bytes of buffered bodies.
pub fn room(bytes: usize) -> Places {
    Places::new(bytes / UNIT)
}

/// The reason why a request body could not be read.
#[derive(Debug)]
pub enum Unread {
    /// The body exceeds the size limit.
    TooLarge,
    /// The memory budget for bodies is exhausted.
    NoRoom,
    /// The body is truncated or violates the HTTP protocol.
    Broken(String),
    /// The body did not arrive within [`BODY_TIMEOUT`].
    TooSlow,
}

/// Reads a body and charges its memory to the budget `room`. Without a budget, the only memory limit is the
/// maximum body size.
pub async fn read(body: Body, room: Option<&OwnPlaces>) -> Result<(Bytes, Option<Held>), Unread> {
    let read = tokio::time::timeout(BODY_TIMEOUT, read_to_end(body, room));
    read.await.unwrap_or(Err(Unread::TooSlow))
}

/// Reads and discards a body.
pub(crate) async fn skip(body: Body) {
    // Errors do not matter, because the body is discarded.
    let _ = read(body, Some(&room(0).of(None))).await;
}

async fn read_to_end(mut body: Body, room: Option<&OwnPlaces>) -> Result<(Bytes, Option<Held>), Unread> {
    let mut kept = Kept { bytes: Vec::new(), held: None, room };
    let (mut read, mut refused) = (0_usize, None);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Unread::Broken(error.to_string()))?;
        let Ok(data) = frame.into_data() else { continue };
        read = read.saturating_add(data.len());
        if refused.is_none() {
            refused = kept.add(&data).err();
        }
        if refused.is_some() {
            kept = Kept { bytes: Vec::new(), held: None, room };
            if read > MOST_SKIPPED_BYTES {
                break;
            }
        }
    }
    match refused {
        Some(unread) => Err(unread),
        None => Ok((kept.bytes.into(), kept.held)),
    }
}

struct Kept<'a> {
    bytes: Vec<u8>,
    held: Option<Held>,
    room: Option<&'a OwnPlaces>,
}

impl Kept<'_> {
    fn add(&mut self, data: &[u8]) -> Result<(), Unread> {
        let size = self.bytes.len() + data.len();
        if size > MAX_BODY_BYTES {
            return Err(Unread::TooLarge);
        }
        if let Some(room) = self.room {
            let held = self.held.as_ref().map_or(0, Held::places);
            let more = room.take(size.div_ceil(UNIT).saturating_sub(held)).ok_or(Unread::NoRoom)?;
            match &mut self.held {
                Some(held) => held.merge(more),
                None => self.held = Some(more),
            }
        }
        self.bytes.extend_from_slice(data);
        Ok(())
    }
}
