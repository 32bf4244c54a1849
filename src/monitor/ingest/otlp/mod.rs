//! Decodes the body of an OTLP metrics request into a [`Batch`](quorate_monitor::Batch) of points.
//!
//! Protobuf is read without copying, because most of a body (histogram buckets, descriptions, exemplars) is
//! not counted. JSON is parsed leniently, because clients write numbers as strings and enums as names. Both
//! decoders feed the assembler in `body`, so both formats give the same result. This module is stateless and
//! independent of HTTP.
//!
//! Invariant: a malformed body is rejected entirely, and an invalid point is rejected individually with a
//! reason. Unknown fields are ignored, unless the body has no points. Then the body is rejected, and the
//! error names one unknown field.

mod decode;
mod json;
mod protobuf;
mod rewrite;
mod unknown;

#[cfg(test)]
mod tests;

/// The paths that accept OTLP metrics. `/v1/metrics` is the standard one. Clients use the others when their
/// endpoint is configured with an extra slash, or per signal without a path.
pub const METRICS_PATHS: [&str; 4] = ["/v1/metrics", "/v1/metrics/", "//v1/metrics", "/"];

/// The paths for OTLP traces and logs, which are accepted and dropped.
pub const TRACE_AND_LOG_PATHS: [&str; 6] =
    ["/v1/traces", "/v1/traces/", "//v1/traces", "/v1/logs", "/v1/logs/", "//v1/logs"];

pub use decode::{OtlpFormat, decode, decode_with_limit};
pub use rewrite::{Renamer, map_times, rewrite};
