//! Maps each ingest path and content type to a telemetry format and its decoder.
//!
//! Invariant: every format decodes to a [`Batch`], so windows, quotas and counters work the same way for all
//! formats.

use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

use crate::{
    body::DecodeError,
    lineage,
    otlp::{self, METRICS_PATHS, OtlpFormat},
    plain_json,
    remote_write::{self, DecodeContext, TypeHints},
};
use quorate_documents::genesis::Genesis;
use quorate_monitor::Batch;
use quorate_runtime::http::server::LINEAGE_PATHS;

/// A telemetry protocol, selected by the request path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum IngestProtocol {
    Otlp,
    /// Prometheus remote write 1.0.
    RemoteWrite,
    /// Plain samples in JSON.
    Samples,
    /// OpenLineage events.
    Lineage,
}

impl IngestProtocol {
    pub const ALL: [Self; 4] = [Self::Otlp, Self::RemoteWrite, Self::Samples, Self::Lineage];

    /// Returns the HTTP paths of this protocol, with the canonical path first.
    #[must_use]
    pub const fn paths(self) -> &'static [&'static str] {
        match self {
            Self::Otlp => &METRICS_PATHS,
            Self::RemoteWrite => &["/api/v1/write"],
            Self::Samples => &["/v1/samples"],
            Self::Lineage => &LINEAGE_PATHS,
        }
    }

    /// Returns the body format that a `Content-Type` selects in this protocol.
    ///
    /// # Errors
    /// Returns [`DecodeError::UnsupportedType`] if the protocol does not support the content type.
    pub fn body_format(self, content_type: Option<&str>) -> Result<BodyFormat, DecodeError> {
        match self {
            Self::Otlp => OtlpFormat::from_content_type(content_type).map(BodyFormat::Otlp),
            Self::RemoteWrite => {
                remote_write::check_content_type(content_type).map(|()| BodyFormat::RemoteWrite)
            }
            Self::Samples => plain_json::check_content_type(content_type).map(|()| BodyFormat::Samples),
            Self::Lineage => plain_json::check_content_type(content_type).map(|()| BodyFormat::Lineage),
        }
    }
}

/// The format of a request body, which also determines the format of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFormat {
    /// OTLP metrics in protobuf or JSON.
    Otlp(OtlpFormat),
    /// Prometheus remote write 1.0.
    RemoteWrite,
    /// Plain samples in JSON.
    Samples,
    /// OpenLineage events.
    Lineage,
}

impl BodyFormat {
    #[must_use]
    pub const fn protocol(self) -> IngestProtocol {
        match self {
            Self::Otlp(_) => IngestProtocol::Otlp,
            Self::RemoteWrite => IngestProtocol::RemoteWrite,
            Self::Samples => IngestProtocol::Samples,
            Self::Lineage => IngestProtocol::Lineage,
        }
    }

    #[must_use]
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Otlp(format) => format.content_type(),
            Self::RemoteWrite => OtlpFormat::Protobuf.content_type(),
            Self::Samples | Self::Lineage => OtlpFormat::Json.content_type(),
        }
    }

    /// Decodes a body that is at most `most` bytes after decompression.
    ///
    /// # Errors
    /// Returns [`DecodeError`] if the entire body is rejected, which includes a body that is one invalid
    /// lineage event. Individually rejected points are counted in the batch.
    pub fn decode(
        self,
        body: &[u8],
        content_encoding: Option<&str>,
        most: usize,
    ) -> Result<Batch, DecodeError> {
        let batch = self.decode_with_context(&DecodeContext::default(), body, content_encoding, most)?;
        match &batch.invalid_event {
            Some(why) => Err(lineage::malformed_body_error(why)),
            None => Ok(batch),
        }
    }

    /// Decodes an uncompressed or snappy body as a replica with this configuration does, if it has had no metadata.
    #[doc(hidden)]
    pub fn decode_for(self, genesis: &Genesis, body: &[u8]) -> Result<Batch, DecodeError> {
        let hints = Arc::new(TypeHints::from_genesis(genesis));
        let context = DecodeContext { rules: genesis.rules, hints, ..DecodeContext::default() };
        self.decode_with_context(&context, body, (self == Self::RemoteWrite).then_some("snappy"), usize::MAX)
    }

    /// Decodes a body that is at most `most` bytes after decompression, using the rules version and metric
    /// types in `context`. Individually rejected points are counted in the batch, and are no error.
    pub(crate) fn decode_with_context(
        self,
        context: &DecodeContext,
        body: &[u8],
        content_encoding: Option<&str>,
        most: usize,
    ) -> Result<Batch, DecodeError> {
        match self {
            Self::Otlp(format) => otlp::decode_with_limit(body, format, content_encoding, most),
            Self::RemoteWrite => remote_write::decode(body, content_encoding, most, context),
            Self::Samples => plain_json::decode(body, content_encoding, most),
            Self::Lineage => lineage::decode(body, content_encoding, most, context.rules),
        }
    }
}
