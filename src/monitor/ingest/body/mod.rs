//! Code shared by all telemetry formats: decompression, the protobuf wire format, and the assembler that
//! builds a [`Batch`](quorate_monitor::Batch) from a decoder's output.
//!
//! This module is stateless and independent of any message schema. Invariant: a decoded body stays within the
//! memory limits defined here, whatever sizes the body declares.

mod compression;
mod error;

pub(crate) mod assemble;
pub(crate) mod nested;
pub(crate) mod wire;

pub(crate) use compression::{decompress, decompress_snappy};

pub use assemble::{MAX_ATTRIBUTES, MAX_NAME_BYTES};
pub use compression::{Encoding, MAX_BODY_BYTES, MAX_DECOMPRESSED_BYTES};
pub use error::DecodeError;
