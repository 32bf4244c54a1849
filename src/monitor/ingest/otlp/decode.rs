//! The one entrance for bodies: what the headers say, then decompression, then decoding.

use std::borrow::Cow;

use super::{json, protobuf, unknown};
use crate::body::{DecodeError, Encoding, MAX_DECOMPRESSED_BYTES, assemble::Assembler, decompress};
use quorate_monitor::Batch;

/// What a `Content-Type` may name.
const ALLOWED: &str = "application/x-protobuf or application/json";

/// The two forms of OTLP over HTTP. An answer has the form of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `application/x-protobuf`.
    Protobuf,
    /// `application/json`.
    Json,
}

impl Format {
    /// The form that a `Content-Type` names; letter case and parameters do not matter.
    ///
    /// # Errors
    /// [`DecodeError::UnsupportedType`] for any other type and for none.
    pub fn of_content_type(content_type: Option<&str>) -> Result<Self, DecodeError> {
        let given = content_type.unwrap_or_default();
        let media_type = given.split(';').next().unwrap_or_default().trim();
        if media_type.eq_ignore_ascii_case("application/x-protobuf") {
            Ok(Self::Protobuf)
        } else if media_type.eq_ignore_ascii_case("application/json") {
            Ok(Self::Json)
        } else {
            Err(DecodeError::unsupported_type(given, ALLOWED))
        }
    }

    /// The media type.
    #[must_use]
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Protobuf => "application/x-protobuf",
            Self::Json => "application/json",
        }
    }

    /// What is expected, in words.
    pub(super) const fn expected(self) -> &'static str {
        match self {
            Self::Protobuf => "an OTLP metrics request in application/x-protobuf",
            Self::Json => "an OTLP metrics request in application/json",
        }
    }
}

/// The points of a metrics request's body.
///
/// # Errors
/// [`DecodeError`] when the body is refused whole. Points that are refused alone are counted in the batch.
pub fn decode(
    body: &[u8],
    content_type: Option<&str>,
    content_encoding: Option<&str>,
) -> Result<Batch, DecodeError> {
    decode_within(body, Format::of_content_type(content_type)?, content_encoding, MAX_DECOMPRESSED_BYTES)
}

/// The same for bodies of at most so many bytes after decompression.
///
/// # Errors
/// [`DecodeError`] when the body is refused whole.
pub fn decode_within(
    body: &[u8],
    format: Format,
    content_encoding: Option<&str>,
    most: usize,
) -> Result<Batch, DecodeError> {
    let encoding = Encoding::of_header(content_encoding)?;
    let plain = decompress(body, encoding, most)?;
    let malformed = |why: String| DecodeError::Malformed { expected: format.expected(), why };
    match format {
        Format::Protobuf => {
            let mut assembler = Assembler::for_body(plain.len());
            match protobuf::read_request(&plain, &mut assembler) {
                Ok(true) => finish(assembler, || unknown::find_in_protobuf(&plain)).map_err(malformed),
                Ok(false) => {
                    let why = unknown::find_in_protobuf(&plain);
                    Err(malformed(why.map_or_else(
                        || "it has no resource_metrics".to_owned(),
                        |field| format!("it has no data points, and {field}"),
                    )))
                }
                Err(error) => Err(malformed(error.to_string())),
            }
        }
        Format::Json => {
            let text = String::from_utf8_lossy(&plain);
            let request = json::parse(text.as_bytes()).map_err(|error| malformed(error.to_string()))?;
            let mut assembler = Assembler::for_text(text.len(), matches!(text, Cow::Owned(_)));
            request.read(&mut assembler);
            finish(assembler, || unknown::find_in_json(json::without_mark(text.as_bytes())))
                .map_err(malformed)
        }
    }
}

/// Returns the batch. If it has no point that counts, an unknown field may be the cause, and the client is told its name.
fn finish(assembler: Assembler<'_>, find_unknown: impl Fn() -> Option<String>) -> Result<Batch, String> {
    let mut batch = assembler.finish();
    if batch.is_empty() && batch.refused().is_empty() {
        return find_unknown().map_or(Ok(batch), |field| Err(format!("it has no data points, and {field}")));
    }
    if batch.is_empty() {
        batch.explain_missing_fields(find_unknown);
    }
    Ok(batch)
}
