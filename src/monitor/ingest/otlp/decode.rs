//! The entry point for OTLP bodies: checks the headers, decompresses the body and decodes it.

use std::borrow::Cow;

use super::{json, protobuf, unknown};
use crate::body::{DecodeError, Encoding, MAX_DECOMPRESSED_BYTES, assemble::BatchAssembler, decompress};
use quorate_monitor::Batch;

const SUPPORTED_CONTENT_TYPES: &str = "application/x-protobuf or application/json";

/// The two encodings of OTLP over HTTP. A response uses the same encoding as its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtlpFormat {
    /// `application/x-protobuf`.
    Protobuf,
    /// `application/json`.
    Json,
}

impl OtlpFormat {
    /// Parses a `Content-Type` header, ignoring case and parameters.
    ///
    /// # Errors
    /// Returns [`DecodeError::UnsupportedType`] if the type is missing or unsupported.
    pub fn from_content_type(content_type: Option<&str>) -> Result<Self, DecodeError> {
        let given = content_type.unwrap_or_default();
        let media_type = given.split(';').next().unwrap_or_default().trim();
        if media_type.eq_ignore_ascii_case("application/x-protobuf") {
            Ok(Self::Protobuf)
        } else if media_type.eq_ignore_ascii_case("application/json") {
            Ok(Self::Json)
        } else {
            Err(DecodeError::unsupported_type(given, SUPPORTED_CONTENT_TYPES))
        }
    }

    #[must_use]
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Protobuf => "application/x-protobuf",
            Self::Json => "application/json",
        }
    }

    pub(super) const fn describe_expected_body(self) -> &'static str {
        match self {
            Self::Protobuf => "an OTLP metrics request in application/x-protobuf",
            Self::Json => "an OTLP metrics request in application/json",
        }
    }
}

/// Decodes the body of an OTLP metrics request.
///
/// # Errors
/// Returns [`DecodeError`] if the entire body is rejected. Individually rejected points are counted in the
/// batch.
pub fn decode(
    body: &[u8],
    content_type: Option<&str>,
    content_encoding: Option<&str>,
) -> Result<Batch, DecodeError> {
    decode_with_limit(
        body,
        OtlpFormat::from_content_type(content_type)?,
        content_encoding,
        MAX_DECOMPRESSED_BYTES,
    )
}

/// Decodes an OTLP body that is at most `most` bytes after decompression.
///
/// # Errors
/// Returns [`DecodeError`] if the entire body is rejected.
pub fn decode_with_limit(
    body: &[u8],
    format: OtlpFormat,
    content_encoding: Option<&str>,
    most: usize,
) -> Result<Batch, DecodeError> {
    let encoding = Encoding::from_header(content_encoding)?;
    let plain = decompress(body, encoding, most)?;
    let malformed = |why: String| DecodeError::Malformed { expected: format.describe_expected_body(), why };
    match format {
        OtlpFormat::Protobuf => {
            let mut assembler = BatchAssembler::for_body_size(plain.len());
            let is_metrics_request = protobuf::read_request(&plain, &mut assembler);
            match is_metrics_request {
                Ok(true) => finish_batch(assembler, format, || unknown::find_in_protobuf(&plain)),
                Ok(false) => match unknown::find_in_protobuf(&plain) {
                    Some(field) => Err(no_points_error(format, &field)),
                    None => Err(malformed("it has no resource_metrics".to_owned())),
                },
                Err(error) => Err(malformed(error.to_string())),
            }
        }
        OtlpFormat::Json => {
            let text = String::from_utf8_lossy(&plain);
            let request = json::parse(text.as_bytes()).map_err(|error| malformed(error.to_string()))?;
            let had_invalid_utf8 = matches!(text, Cow::Owned(_)); // The text is copied only to repair it.

            let mut assembler = BatchAssembler::for_text(text.len(), had_invalid_utf8);
            request.add_to_batch(&mut assembler);
            finish_batch(assembler, format, || unknown::find_in_json(json::strip_bom(text.as_bytes())))
        }
    }
}

/// Returns the error for a request without points. `field` describes the unknown field that may hide them.
fn no_points_error(format: OtlpFormat, field: &str) -> DecodeError {
    let why = format!("it has no data points, and {field}");
    DecodeError::Malformed { expected: format.describe_expected_body(), why }
}

/// Returns the assembled batch of data points. If the batch has no valid points, calls `find_unknown` to look
/// for an unrecognized field in the request that may be the cause, and reports that field to the client. That
/// is an error if no point was refused either, and otherwise only explains the refusals.
fn finish_batch(
    assembler: BatchAssembler<'_>,
    format: OtlpFormat,
    find_unknown: impl Fn() -> Option<String>,
) -> Result<Batch, DecodeError> {
    let mut batch = assembler.finish();
    if batch.is_empty() && batch.refusal_counts().is_empty() {
        // An empty request is valid, unless a misspelt field may have hidden its points.
        return match find_unknown() {
            Some(field) => Err(no_points_error(format, &field)),
            None => Ok(batch),
        };
    }
    if batch.is_empty() {
        batch.explain_missing_fields(find_unknown);
    }
    Ok(batch)
}
