//! What the forms of telemetry share: compression, the protobuf wire format, and the assembler that turns what a
//! decoder meets into a [`Batch`](quorate_monitor::Batch).
//!
//! Nothing here knows a message or keeps state. Invariant: what comes out of a body takes no more memory than the
//! bounds here say, whatever the body claims.

mod compression;
mod error;

pub(crate) mod assemble;
pub(crate) mod nested;
pub(crate) mod wire;

pub(crate) use compression::{decompress, unsnap};

pub use assemble::{MAX_ATTRIBUTES, MAX_NAME_BYTES};
pub use compression::{Encoding, MAX_BODY_BYTES, MAX_DECOMPRESSED_BYTES};
pub use error::DecodeError;
