//! What the door answers, in the form of the request: taken, refused, or too much already.
//!
//! It decides nothing. Invariant: an answer never repeats more of a body than a short piece of it.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsPartialSuccess, ExportMetricsServiceResponse,
};
use prost::Message as _;

use crate::{body::DecodeError, form::Form, lineage::EventsOutcome, otlp::Format};
use quorate_monitor::Ingested;

/// Seconds after which an overloaded door may be asked again by a client of OTLP; above every such client's own
/// timeout, so that none waits for it.
pub const RETRY_AFTER_SECONDS: &str = "30";

/// The same for others, which hold no engine's slot while they wait: within a window's grace, so that what they
/// send again still counts.
pub const RETRY_SOON_SECONDS: &str = "1";

pub(super) const OVERLOADED: &str = "too much telemetry is waiting already";

/// Where the answer to a remote write, which has no body, has its warning.
const WARNING_HEADER: &str = "quorate-warning";

/// Of how many sources one answer warns: a header has little room, and the status names all.
const MAX_WARNINGS: usize = 4;

const TEXT: &str = "text/plain; charset=utf-8";

/// What is known of a request's points when it is answered.
#[derive(Clone, Debug)]
pub enum Told {
    /// They are counted.
    Counted(Ingested),
    /// They will be; what is refused then is not known.
    Queued(Ingested),
}

impl Told {
    const fn ingested(&self) -> &Ingested {
        match self {
            Self::Counted(ingested) | Self::Queued(ingested) => ingested,
        }
    }
}

/// The answer to a request that was taken: empty, or how many of its points do not count and why.
#[must_use]
pub fn success(form: Form, told: &Told) -> Response {
    match (form, told) {
        (Form::Otlp(format), _) => otlp_success(format, told.ingested()),
        // Prometheus logs an answer only with an error, and drops the body then, of which nothing counts.
        (Form::RemoteWrite, _) => match told.ingested().refused_in_words() {
            Some(why) if told.ingested().is_misnamed() => {
                refusal(Some(form), StatusCode::BAD_REQUEST, &format!("not counted: {why}"))
            }
            Some(_) | None => (
                StatusCode::NO_CONTENT,
                warning(told.ingested()).map(|warning| [(WARNING_HEADER, warning)]),
                (),
            )
                .into_response(),
        },
        (Form::Lineage, _) => lineage_success(told.ingested(), None),
        (Form::Samples, Told::Counted(ingested)) => samples_success(StatusCode::OK, ingested),
        (Form::Samples, Told::Queued(ingested)) => samples_success(StatusCode::ACCEPTED, ingested),
    }
}

/// Returns the response to lineage events. A relay adds what was lost of the client's earlier requests.
#[must_use]
pub fn events(outcome: &EventsOutcome, earlier_losses: Option<String>) -> Response {
    let losses = (!outcome.losses.is_empty()).then(|| outcome.losses.to_string());
    let warnings: Vec<String> = losses.into_iter().chain(earlier_losses).collect();
    match &outcome.invalid {
        Some(error) => {
            let why = Vec::from_iter([error.to_string()].into_iter().chain(warnings)).join("; ");
            refusal(Some(Form::Lineage), status_of(error), &why)
        }
        None => lineage_success(&outcome.ingested, (!warnings.is_empty()).then(|| warnings.join("; "))),
    }
}

/// Adds the fields that OpenLineage's batch endpoint requires.
fn lineage_success(ingested: &Ingested, losses: Option<String>) -> Response {
    let (mut body, successful, failed) =
        (counted(ingested), ingested.accepted, ingested.rejected.values().sum::<u64>());
    if let Some(losses) = losses {
        body["lost"] = losses.into();
    }
    body["status"] = if failed == 0 { "success" } else { "partial_success" }.into();
    body["summary"] = serde_json::json!({
        "received": successful + failed, "successful": successful, "failed": failed, "retriable": 0, "non_retriable": failed,
    });
    answer(StatusCode::OK, Form::Lineage.content_type(), body.to_string().into_bytes())
}

fn samples_success(status: StatusCode, ingested: &Ingested) -> Response {
    answer(status, Form::Samples.content_type(), counted(ingested).to_string().into_bytes())
}

fn counted(ingested: &Ingested) -> serde_json::Value {
    let rejected: serde_json::Map<_, _> =
        ingested.rejected.iter().map(|(reason, points)| (reason.to_string(), (*points).into())).collect();
    let mut body = serde_json::json!({"accepted": ingested.accepted, "rejected": rejected});
    if let Some(why) = ingested.refused_in_words() {
        body["why"] = why.into();
    }
    if let Some(warning) = warning(ingested) {
        body["warning"] = warning.into();
    }
    body
}

/// What a client should know though its points count.
fn warning(ingested: &Ingested) -> Option<String> {
    let told: Vec<_> = ingested
        .over_quota
        .iter()
        .take(MAX_WARNINGS)
        .map(|(source, over)| format!("source {source} {over}"))
        .collect();
    (!told.is_empty()).then(|| told.join("; "))
}

fn otlp_success(format: Format, ingested: &Ingested) -> Response {
    let rejected: u64 = ingested.rejected.values().sum();
    let refused = ingested.refused_in_words().map(|why| format!("not counted: {why}"));
    let told: Vec<String> = refused.into_iter().chain(warning(ingested)).collect();
    // A text beside no rejected point is a warning.
    let partial_success = (!told.is_empty()).then(|| ExportMetricsPartialSuccess {
        rejected_data_points: i64::try_from(rejected).unwrap_or(i64::MAX),
        error_message: told.join("; "),
    });
    let body = match format {
        Format::Protobuf => ExportMetricsServiceResponse { partial_success }.encode_to_vec(),
        Format::Json => match partial_success {
            None => b"{}".to_vec(),
            Some(partial) => serde_json::json!({"partialSuccess": {
                "rejectedDataPoints": partial.rejected_data_points.to_string(),
                "errorMessage": partial.error_message,
            }})
            .to_string()
            .into_bytes(),
        },
    };
    answer(StatusCode::OK, format.content_type(), body)
}

/// The answer when nothing more can be taken.
#[must_use]
pub fn overloaded(form: Form) -> Response {
    unavailable(form, OVERLOADED)
}

/// The answer when nothing can be taken for a while, with a text.
#[must_use]
pub fn unavailable(form: Form, why: &str) -> Response {
    let (status, seconds) = match form {
        // With 503, OpenTelemetry's Python SDKs try again within the process that waits, and hold an engine's slot for up to a minute.
        Form::Otlp(_) => (StatusCode::TOO_MANY_REQUESTS, RETRY_AFTER_SECONDS),
        // Prometheus drops what is answered with 429.
        Form::RemoteWrite | Form::Samples => (StatusCode::SERVICE_UNAVAILABLE, RETRY_SOON_SECONDS),
        // With 503, or with any `Retry-After`, OpenLineage's Python client tries again and holds its task for 9 s an event.
        Form::Lineage => return refusal(Some(form), StatusCode::TOO_MANY_REQUESTS, why),
    };
    let mut response = refusal(Some(form), status, why);
    response.headers_mut().insert(header::RETRY_AFTER, header::HeaderValue::from_static(seconds));
    response
}

/// `google.rpc.Status`, which OTLP wants as the body of errors.
#[derive(Clone, PartialEq, prost::Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}

/// The answer to a request that is not taken, with a text; plain when the form is not known.
#[must_use]
pub fn refusal(form: Option<Form>, status: StatusCode, why: &str) -> Response {
    match form {
        Some(Form::Otlp(format)) => otlp_refusal(format, status, why),
        Some(Form::Samples | Form::Lineage) => {
            let body = serde_json::json!({"error": why}).to_string();
            answer(status, Form::Samples.content_type(), body.into_bytes())
        }
        // Prometheus logs the first line of the text.
        Some(Form::RemoteWrite) | None => answer(status, TEXT, format!("{why}\n").into_bytes()),
    }
}

fn otlp_refusal(format: Format, status: StatusCode, why: &str) -> Response {
    /// `google.rpc.Code`.
    const INVALID_ARGUMENT: i32 = 3;
    const PERMISSION_DENIED: i32 = 7;
    const RESOURCE_EXHAUSTED: i32 = 8;
    const UNAVAILABLE: i32 = 14;
    const UNAUTHENTICATED: i32 = 16;
    let code = match status {
        StatusCode::UNAUTHORIZED => UNAUTHENTICATED,
        StatusCode::FORBIDDEN => PERMISSION_DENIED,
        StatusCode::TOO_MANY_REQUESTS => RESOURCE_EXHAUSTED,
        status if status.is_server_error() => UNAVAILABLE,
        _ => INVALID_ARGUMENT,
    };
    let body = match format {
        Format::Protobuf => RpcStatus { code, message: why.to_owned() }.encode_to_vec(),
        Format::Json => serde_json::json!({"code": code, "message": why}).to_string().into_bytes(),
    };
    answer(status, format.content_type(), body)
}

fn answer(status: StatusCode, content_type: &'static str, body: Vec<u8>) -> Response {
    (status, [(header::CONTENT_TYPE, content_type)], body).into_response()
}

/// The status to answer with when a body is refused whole.
#[must_use]
pub const fn status_of(error: &DecodeError) -> StatusCode {
    match error {
        DecodeError::UnsupportedType { .. } | DecodeError::UnsupportedEncoding { .. } => {
            StatusCode::UNSUPPORTED_MEDIA_TYPE
        }
        DecodeError::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        DecodeError::Compression { .. } | DecodeError::Malformed { .. } => StatusCode::BAD_REQUEST,
    }
}
