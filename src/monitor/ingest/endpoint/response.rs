//! Builds the ingest endpoint's responses (accepted, rejected or overloaded) in the format of the request.
//!
//! Invariant: a response quotes at most a short excerpt of the request body.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsPartialSuccess, ExportMetricsServiceResponse,
};
use prost::Message as _;

use crate::{body::DecodeError, form::BodyFormat, lineage::EventsOutcome, otlp::OtlpFormat};
use quorate_monitor::IngestOutcome;

/// The `Retry-After` value for OTLP clients during overload, in seconds. It is longer than any such client's
/// export timeout, so that the client gives up instead of blocking while it waits to retry.
pub const OTLP_RETRY_AFTER_SECONDS: &str = "30";

/// The `Retry-After` value for clients that do not use OTLP, in seconds. These clients can wait to retry
/// without blocking a workflow task. The delay is short enough that retried samples arrive before their
/// window closes.
pub const NON_OTLP_RETRY_AFTER_SECONDS: &str = "1";

pub(super) const OVERLOADED_MESSAGE: &str =
    "ingest is overloaded: too much telemetry is waiting to be processed";

/// The header that carries warnings in a remote write response, which has no body.
const WARNING_HEADER: &str = "quorate-warning";

/// The maximum number of sources that one response warns about. Header size is limited, and the status lists
/// all of them.
const MAX_WARNINGS: usize = 4;

const PLAIN_TEXT_CONTENT_TYPE: &str = "text/plain; charset=utf-8";

/// The result for a request's points at the time of the response.
#[derive(Clone, Debug)]
pub enum IngestProgress {
    /// The monitor has processed the points.
    Counted(IngestOutcome),
    /// The points are queued. The monitor may still reject some of them.
    Queued(IngestOutcome),
}

impl IngestProgress {
    const fn outcome(&self) -> &IngestOutcome {
        match self {
            Self::Counted(ingested) | Self::Queued(ingested) => ingested,
        }
    }
}

/// Builds the response to an accepted request. It includes the number of rejected points and the reasons, if
/// there are any.
///
/// Remote write is the exception, because its success response has no body. It carries only a quota warning,
/// and becomes an error if every point had an invalid name, source or attribute.
#[must_use]
pub fn success_response(form: BodyFormat, reported: &IngestProgress) -> Response {
    match (form, reported) {
        (BodyFormat::Otlp(format), _) => otlp_success_response(format, reported.outcome()),
        // Prometheus logs only error responses, so a body with nothing but invalid names gets one. It then
        // drops the body, which loses nothing, because no point was accepted.
        (BodyFormat::RemoteWrite, _) => match reported.outcome().describe_refused_points() {
            Some(why) if reported.outcome().has_only_naming_errors() => {
                error_response(Some(form), StatusCode::BAD_REQUEST, &format!("rejected data points: {why}"))
            }
            Some(_) | None => {
                let warning_header =
                    quota_warning(reported.outcome()).map(|warning| [(WARNING_HEADER, warning)]);
                (StatusCode::NO_CONTENT, warning_header, ()).into_response()
            }
        },
        (BodyFormat::Lineage, _) => lineage_success_response(reported.outcome(), None),
        (BodyFormat::Samples, IngestProgress::Counted(ingested)) => {
            samples_success_response(StatusCode::OK, ingested)
        }
        (BodyFormat::Samples, IngestProgress::Queued(ingested)) => {
            samples_success_response(StatusCode::ACCEPTED, ingested)
        }
    }
}

/// Builds the HTTP response to a request with lineage events. A relay sets `earlier_losses` to a description
/// of the events that were lost from the same client's earlier requests.
#[must_use]
pub fn events_response(outcome: &EventsOutcome, earlier_losses: Option<String>) -> Response {
    let losses = (!outcome.losses.is_empty()).then(|| outcome.losses.to_string());
    let warnings: Vec<String> = losses.into_iter().chain(earlier_losses).collect();
    match &outcome.invalid {
        Some(error) => {
            let mut messages = vec![error.to_string()];
            messages.extend(warnings);
            let why = messages.join("; ");
            error_response(Some(BodyFormat::Lineage), http_status_for_error(error), &why)
        }
        None => {
            lineage_success_response(&outcome.ingested, (!warnings.is_empty()).then(|| warnings.join("; ")))
        }
    }
}

/// Builds the success response to a request with lineage events, including the fields that OpenLineage's
/// batch endpoint requires.
fn lineage_success_response(ingested: &IngestOutcome, losses: Option<String>) -> Response {
    let mut body = counts_json(ingested);
    let successful = ingested.accepted;
    let failed: u64 = ingested.rejected.values().sum();
    if let Some(losses) = losses {
        body["lost"] = losses.into();
    }
    body["status"] = if failed == 0 { "success" } else { "partial_success" }.into();
    body["summary"] = serde_json::json!({
        "received": successful + failed, "successful": successful, "failed": failed, "retriable": 0, "non_retriable": failed,
    });
    build_response(StatusCode::OK, BodyFormat::Lineage.content_type(), body.to_string().into_bytes())
}

fn samples_success_response(status: StatusCode, ingested: &IngestOutcome) -> Response {
    build_response(status, BodyFormat::Samples.content_type(), counts_json(ingested).to_string().into_bytes())
}

fn counts_json(ingested: &IngestOutcome) -> serde_json::Value {
    let rejected: serde_json::Map<_, _> =
        ingested.rejected.iter().map(|(reason, points)| (reason.to_string(), (*points).into())).collect();
    let mut body = serde_json::json!({"accepted": ingested.accepted, "rejected": rejected});
    if let Some(why) = ingested.describe_refused_points() {
        body["why"] = why.into();
    }
    if let Some(warning) = quota_warning(ingested) {
        body["warning"] = warning.into();
    }
    body
}

/// Returns a warning about sources that are over quota, which is sent even if all points were accepted.
fn quota_warning(ingested: &IngestOutcome) -> Option<String> {
    let warnings: Vec<_> = ingested
        .over_quota
        .iter()
        .take(MAX_WARNINGS)
        .map(|(source, over)| format!("source {source} {over}"))
        .collect();
    (!warnings.is_empty()).then(|| warnings.join("; "))
}

fn otlp_success_response(format: OtlpFormat, ingested: &IngestOutcome) -> Response {
    let rejected: u64 = ingested.rejected.values().sum();
    let refused = ingested.describe_refused_points().map(|why| format!("rejected data points: {why}"));
    let messages: Vec<String> = refused.into_iter().chain(quota_warning(ingested)).collect();
    // In OTLP, a message with zero rejected points is a warning.
    let partial_success = (!messages.is_empty()).then(|| ExportMetricsPartialSuccess {
        rejected_data_points: i64::try_from(rejected).unwrap_or(i64::MAX),
        error_message: messages.join("; "),
    });
    let body = match format {
        OtlpFormat::Protobuf => ExportMetricsServiceResponse { partial_success }.encode_to_vec(),
        OtlpFormat::Json => match partial_success {
            None => b"{}".to_vec(),
            Some(partial) => serde_json::json!({"partialSuccess": {
                "rejectedDataPoints": partial.rejected_data_points.to_string(),
                "errorMessage": partial.error_message,
            }})
            .to_string()
            .into_bytes(),
        },
    };
    build_response(StatusCode::OK, format.content_type(), body)
}

/// Builds the response to a request that is rejected because of overload.
#[must_use]
pub fn overloaded_response(form: BodyFormat) -> Response {
    unavailable_response(form, OVERLOADED_MESSAGE)
}

/// Builds the response for a temporary failure, with `why` as the error message.
#[must_use]
pub fn unavailable_response(form: BodyFormat, why: &str) -> Response {
    let (status, seconds) = match form {
        // On 503, OpenTelemetry's Python SDKs block the process while they retry, which holds an engine's
        // slot for up to a minute.
        BodyFormat::Otlp(_) => (StatusCode::TOO_MANY_REQUESTS, OTLP_RETRY_AFTER_SECONDS),
        // Prometheus drops the samples on 429.
        BodyFormat::RemoteWrite | BodyFormat::Samples => {
            (StatusCode::SERVICE_UNAVAILABLE, NON_OTLP_RETRY_AFTER_SECONDS)
        }
        // On 503 or any `Retry-After`, OpenLineage's Python client retries and blocks its task for 9 s per
        // event.
        BodyFormat::Lineage => return error_response(Some(form), StatusCode::TOO_MANY_REQUESTS, why),
    };
    let mut response = error_response(Some(form), status, why);
    response.headers_mut().insert(header::RETRY_AFTER, header::HeaderValue::from_static(seconds));
    response
}

/// The `google.rpc.Status` message, which OTLP requires as the body of an error response.
#[derive(Clone, PartialEq, prost::Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}

/// Builds an error response in the request's format, or in plain text if the format is unknown.
#[must_use]
pub fn error_response(form: Option<BodyFormat>, status: StatusCode, why: &str) -> Response {
    match form {
        Some(BodyFormat::Otlp(format)) => otlp_error_response(format, status, why),
        Some(BodyFormat::Samples | BodyFormat::Lineage) => {
            let body = serde_json::json!({"error": why}).to_string();
            build_response(status, BodyFormat::Samples.content_type(), body.into_bytes())
        }
        // Prometheus logs the first line of the text.
        Some(BodyFormat::RemoteWrite) | None => {
            build_response(status, PLAIN_TEXT_CONTENT_TYPE, format!("{why}\n").into_bytes())
        }
    }
}

fn otlp_error_response(format: OtlpFormat, status: StatusCode, why: &str) -> Response {
    /// Values of `google.rpc.Code`.
    const GRPC_INVALID_ARGUMENT: i32 = 3;
    const GRPC_PERMISSION_DENIED: i32 = 7;
    const GRPC_RESOURCE_EXHAUSTED: i32 = 8;
    const GRPC_UNAVAILABLE: i32 = 14;
    const GRPC_UNAUTHENTICATED: i32 = 16;
    let code = match status {
        StatusCode::UNAUTHORIZED => GRPC_UNAUTHENTICATED,
        StatusCode::FORBIDDEN => GRPC_PERMISSION_DENIED,
        StatusCode::TOO_MANY_REQUESTS => GRPC_RESOURCE_EXHAUSTED,
        status if status.is_server_error() => GRPC_UNAVAILABLE,
        _ => GRPC_INVALID_ARGUMENT,
    };
    let body = match format {
        OtlpFormat::Protobuf => RpcStatus { code, message: why.to_owned() }.encode_to_vec(),
        OtlpFormat::Json => serde_json::json!({"code": code, "message": why}).to_string().into_bytes(),
    };
    build_response(status, format.content_type(), body)
}

fn build_response(status: StatusCode, content_type: &'static str, body: Vec<u8>) -> Response {
    (status, [(header::CONTENT_TYPE, content_type)], body).into_response()
}

#[must_use]
pub const fn http_status_for_error(error: &DecodeError) -> StatusCode {
    match error {
        DecodeError::UnsupportedType { .. } | DecodeError::UnsupportedEncoding { .. } => {
            StatusCode::UNSUPPORTED_MEDIA_TYPE
        }
        DecodeError::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        DecodeError::Compression { .. } | DecodeError::Malformed { .. } => StatusCode::BAD_REQUEST,
    }
}
