//! Translates OTLP/gRPC calls to OTLP/HTTP requests and back.
//!
//! Invariant: a call reaches the same routes, authorization and limits as the HTTP request that it stands for.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use axum::{
    BoxError,
    body::{Body, Bytes, HttpBody, to_bytes},
    http::{HeaderMap, HeaderValue, Request, StatusCode, Uri, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Frame, Incoming, SizeHint};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message;
use tokio::{runtime::Handle, time::timeout};

use super::{
    TerminationReason,
    exchange::{RequestService, failing_body},
};

/// Each method, with the path of its HTTP equivalent.
const METHODS: [(&str, &str); 3] = [
    ("/opentelemetry.proto.collector.metrics.v1.MetricsService/Export", "/v1/metrics"),
    ("/opentelemetry.proto.collector.trace.v1.TraceService/Export", "/v1/traces"),
    ("/opentelemetry.proto.collector.logs.v1.LogsService/Export", "/v1/logs"),
];

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const PROTOBUF: HeaderValue = HeaderValue::from_static("application/x-protobuf");

/// A message starts with a compression flag and its length.
const PREFIX_BYTES: usize = 5;

/// The limit on a response, which only counts and describes rejected points.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// Clients accept 8 KiB of metadata, and a character takes up to 12 bytes in `grpc-message`.
const MAX_MESSAGE_CHARS: usize = 400;

const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

#[derive(Clone, Copy)]
enum Code {
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

/// `google.rpc.Status`.
#[derive(Message)]
struct Status {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

/// `google.protobuf.Any`.
#[derive(Message)]
struct Any {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `google.rpc.RetryInfo`. A duration in whole seconds has the encoding of a wrapped integer.
#[derive(Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    delay_seconds: Option<i64>,
}

pub(super) fn is_call(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|content_type| content_type.as_bytes().starts_with(GRPC.as_bytes()))
}

/// A call whose message has not started. If it is dropped in that state, the route still gets a request with a
/// failing body, so that it records the client's data as lost.
struct UnreadCall(Option<(RequestService, Parts)>);

impl UnreadCall {
    /// Marks the message as started, so that dropping the call records no loss.
    fn disarm(&mut self) {
        self.0 = None;
    }
}

impl Drop for UnreadCall {
    fn drop(&mut self) {
        if let Some((service, head)) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(service.respond_within_limits(Request::from_parts(head, failing_body())));
        }
    }
}

/// Serves a gRPC call by converting it to the equivalent OTLP/HTTP request, and converting the response back.
/// A request that is no gRPC call gets HTTP status 505.
pub(super) async fn respond(service: RequestService, request: Request<Incoming>) -> Response {
    let (mut head, body) = request.into_parts();
    if !is_call(&head.headers) {
        return (StatusCode::HTTP_VERSION_NOT_SUPPORTED, "HTTP/2 is served only for OTLP/gRPC; use HTTP/1.1")
            .into_response();
    }
    let Some((_, path)) = METHODS.iter().find(|(method, _)| *method == head.uri.path()) else {
        return error_response(Code::Unimplemented, "only the Export methods of OTLP are served", None);
    };
    head.uri = Uri::from_static(path);
    head.headers.insert(header::CONTENT_TYPE, PROTOBUF);

    // If the message never starts, dropping this guard makes the route record the client's data as lost.
    let mut unread = UnreadCall(Some((service.clone(), head.clone())));
    let (is_compressed, body) = match timeout(service.bounds.body_stall, MessageBody::open(body)).await {
        Ok(Some(message)) => message,
        Ok(None) => return error_response(Code::InvalidArgument, "the call has no valid message", None),
        Err(_) => return translate(service.error_response(TerminationReason::BodyStalled)).await,
    };
    unread.disarm();

    head.headers.insert(header::CONTENT_LENGTH, body.left.into());
    // In gRPC, `grpc-encoding` replaces this header, and applies only to a message marked as compressed.
    head.headers.remove(header::CONTENT_ENCODING);
    let encoding = head.headers.remove("grpc-encoding");
    if is_compressed && let Some(encoding) = encoding {
        head.headers.insert(header::CONTENT_ENCODING, encoding);
    }
    let request = Request::from_parts(head, Body::new(body));
    // An unread body matters only for HTTP/1, where it keeps the connection from being reused.
    let (response, _has_unread_body) = service.respond_within_limits(request).await;
    translate(response).await
}

/// Converts the HTTP response of a route to a gRPC response.
async fn translate(response: Response) -> Response {
    let (head, body) = response.into_parts();
    let body = to_bytes(body, MAX_RESPONSE_BYTES).await.unwrap_or_default();
    let code = match head.status.as_u16() {
        200..=299 => return success_response(&body),
        // Some SDKs would retry an oversized message after the usual RESOURCE_EXHAUSTED.
        400 | 413 | 422 => Code::InvalidArgument,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 | 405 | 415 => Code::Unimplemented,
        408 => Code::DeadlineExceeded,
        429 => Code::ResourceExhausted,
        503 => Code::Unavailable,
        _ => Code::Internal,
    };
    // The ingest routes describe an error in protobuf, and the server's own limits describe it in JSON.
    let message = if head.headers.get(header::CONTENT_TYPE) == Some(&PROTOBUF) {
        Status::decode(body).ok().map(|status| status.message)
    } else {
        serde_json::from_slice::<serde_json::Value>(&body)
            .ok()
            .and_then(|json| json["error"].as_str().map(str::to_owned))
    };
    let retry_after =
        head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    error_response(code, &message.unwrap_or_else(|| head.status.to_string()), retry_after)
}

fn success_response(message: &[u8]) -> Response {
    let length = u32::try_from(message.len()).expect("the size of a response is limited");
    // The prefix is the flag 0, for an uncompressed message, and the length.
    let framed = Full::new(Bytes::from([&[0], &length.to_be_bytes()[..], message].concat()));
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", 0.into());
    let body = Body::new(framed.with_trailers(std::future::ready(Some(Ok(trailers)))));
    ([(header::CONTENT_TYPE, GRPC)], body).into_response()
}

/// Builds a failed call's response, with its status in the headers and an optional retry delay.
fn error_response(code: Code, message: &str, retry_after_seconds: Option<i64>) -> Response {
    let message: String = message.chars().take(MAX_MESSAGE_CHARS).collect();
    let mut metadata = vec![
        ("grpc-status", (code as i32).to_string()),
        ("grpc-message", utf8_percent_encode(&message, ESCAPED).to_string()),
        ("grpc-accept-encoding", "gzip,deflate".to_owned()),
    ];
    if retry_after_seconds.is_some() {
        let value = RetryInfo { delay_seconds: retry_after_seconds }.encode_to_vec();
        // The Python SDK reads the delay from this key, and the others from the details.
        metadata.push(("google.rpc.retryinfo-bin", STANDARD_NO_PAD.encode(&value)));
        let details = vec![Any { type_url: "type.googleapis.com/google.rpc.RetryInfo".to_owned(), value }];
        let status = Status { code: code as i32, message, details }.encode_to_vec();
        metadata.push(("grpc-status-details-bin", STANDARD_NO_PAD.encode(status)));
    }
    let mut response = ([(header::CONTENT_TYPE, GRPC)], Body::empty()).into_response();
    for (name, value) in metadata {
        response.headers_mut().insert(name, value.try_into().expect("the value is printable ASCII"));
    }
    response
}

/// The single message of a call. It is streamed, so that the routes can limit the memory for bodies.
#[derive(Debug)]
pub struct MessageBody<B> {
    /// The bytes that arrived together with the prefix.
    first: Option<Bytes>,
    rest: B,
    left: usize,
}

impl<B: HttpBody<Data = Bytes> + Unpin> MessageBody<B> {
    /// Reads the message's prefix. Returns whether the message is compressed, and the message as a body.
    /// Returns `None` if the prefix is incomplete or invalid.
    pub async fn open(mut rest: B) -> Option<(bool, Self)> {
        let mut prefix = Vec::with_capacity(PREFIX_BYTES);
        let mut first = Bytes::new();
        // The prefix may span frames. What remains of the last frame is the start of the message.
        while prefix.len() < PREFIX_BYTES {
            first = rest.frame().await?.ok()?.into_data().ok()?;
            let missing = PREFIX_BYTES - prefix.len();
            prefix.extend(first.split_to(first.len().min(missing)));
        }
        // The prefix is a compression flag, followed by the message's length in four bytes.
        let [flag, length @ ..] = <[u8; PREFIX_BYTES]>::try_from(prefix).ok()?;
        let is_compressed = match flag {
            0 => false,
            1 => true,
            _ => return None,
        };
        let left = u32::from_be_bytes(length).try_into().ok()?;
        Some((is_compressed, Self { first: Some(first), rest, left }))
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for MessageBody<B>
where
    BoxError: From<B::Error>,
{
    type Data = Bytes;
    type Error = BoxError;

    /// Yields the message's bytes: first those that arrived with its prefix, then the rest of the stream. Fails
    /// if the stream is shorter or longer than the prefix stated. `self.left` counts the bytes still expected.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let data = match self.first.take() {
            Some(data) => data,
            None => {
                let frame = ready!(Pin::new(&mut self.rest).poll_frame(context)).transpose()?;
                match frame.map(Frame::into_data) {
                    Some(Ok(data)) => data,
                    // A frame that is not data holds trailers, which also end the stream.
                    Some(Err(_)) | None if self.left == 0 => return Poll::Ready(None),
                    Some(Err(_)) | None => {
                        return Poll::Ready(Some(Err("the gRPC message is truncated".into())));
                    }
                }
            }
        };
        self.left = self.left.checked_sub(data.len()).ok_or("the call has more than one gRPC message")?;
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left as u64)
    }
}
