//! OpenAPI descriptions of the telemetry ingest endpoints. spec/readings.md explains how points are counted.

use serde_json::{Value, json};

use super::describe::{AUTH_ERRORS, OpenApiBuilder, OperationBuilder};
use quorate_ingest::{
    otlp::{METRICS_PATHS, TRACE_AND_LOG_PATHS},
    relays::{
        FORGET_RELAY_PATH, ForgetRelay, ForgetRelayResponse, HEARTBEATS_PATH, Heartbeat, HeartbeatAnswer,
    },
};
use quorate_runtime::http::server::LINEAGE_PATHS;
use quorate_types::SourceId;

/// The error responses common to all ingest paths.
const COMMON_ERRORS: [(u16, &str); 1] = [(415, "The media type or the encoding is not supported")];

/// Returns the error responses of the metrics endpoints. `full` is the status for a full queue, in which case
/// no part of the body is counted.
const fn metrics_errors(full: u16) -> [(u16, &'static str); 5] {
    [
        (400, "The body is malformed"),
        (408, "The body did not arrive in time"),
        (413, "The body is too large"),
        (422, "A point belongs to a source that the token is not authorized for"),
        (full, "The ingest queue is full: retry after `Retry-After`"),
    ]
}

/// Describes all ingest endpoints.
pub(super) fn describe(document: &mut OpenApiBuilder) {
    // The argument of `metrics_errors` is the status with which an endpoint reports a full queue.
    let metrics_aliases = &METRICS_PATHS[1..];
    let metrics = document
        .post("/v1/metrics", "Post metrics as OTLP")
        .description(&describe_path_aliases(metrics_aliases));
    describe_otlp(metrics, "Accepted. `partialSuccess` reports any rejected points", &metrics_errors(429));
    for (path, summary) in
        [("/v1/traces", "Post traces, which are dropped"), ("/v1/logs", "Post logs, which are dropped")]
    {
        // An alias is a longer path that contains this one.
        let others = TRACE_AND_LOG_PATHS.into_iter().filter(|other| *other != path && other.contains(path));
        let others: Vec<&str> = others.collect();
        describe_otlp(
            document.post(path, summary).description(&describe_path_aliases(&others)),
            "Accepted and dropped",
            &[],
        );
    }
    let protobuf = json!({"application/x-protobuf": {}});
    let write =
        document.post("/api/v1/write", "Post metrics as Prometheus remote write 1.0").request_body(&protobuf);
    add_error_responses(write.add_response(204, "Accepted", json!({})), &metrics_errors(503), json!({}));
    describe_samples(document.post("/v1/samples", "Post metric samples as plain JSON"));
    describe_lineage(document.post(LINEAGE_PATHS[0], "Post an OpenLineage event"));
    describe_lineage(document.post(LINEAGE_PATHS[1], "Post a list of OpenLineage events"));
    let mut heartbeats = document.post(
        HEARTBEATS_PATH,
        "Confirm, per source, the time up to which a relay has delivered all telemetry",
    );
    let body = heartbeats.schema::<Heartbeat>();
    let answer = heartbeats.schema::<HeartbeatAnswer>();
    heartbeats
        .request_body(&json!({"application/json": {"schema": body}}))
        .add_response(200, "Accepted", json!({"application/json": {"schema": answer}}))
        .error_responses(&[
            (400, "The body is not a valid relay heartbeat"),
            (408, "The body did not arrive in time"),
            (413, "The body is too large"),
            (503, "The ingest queue is full"),
        ]);
    let mut forget = document
        .post(FORGET_RELAY_PATH, "Stop waiting for telemetry from a relay that was permanently shut down");
    let body = forget.schema::<ForgetRelay>();
    let answer = forget.schema::<ForgetRelayResponse>();
    forget
        .request_body(&json!({"application/json": {"schema": body}}))
        .add_response(
            200,
            "The sources that the relay forwarded",
            json!({"application/json": {"schema": answer}}),
        )
        .error_responses(&[(400, "The body does not name a relay")]);
}

fn describe_path_aliases(paths: &[&str]) -> String {
    let quoted: Vec<String> = paths.iter().map(|path| format!("`{path}`")).collect();
    format!("Also served at {}.", quoted.join(", "))
}

/// Describes an OTLP endpoint. It accepts protobuf and JSON, and responds in the encoding of the request.
fn describe_otlp(operation: OperationBuilder<'_>, success_description: &str, errors: &[(u16, &str)]) {
    let in_both_encodings =
        |schema: Value| json!({"application/x-protobuf": {}, "application/json": {"schema": schema}});
    let object = json!({"type": "object"});
    let partial = json!({"type": "object", "properties": {"partialSuccess": {
        "type": "object",
        "properties": {"rejectedDataPoints": {"type": "string"}, "errorMessage": {"type": "string"}},
    }}});
    let status = json!({
        "type": "object",
        "properties": {"code": {"type": "integer"}, "message": {"type": "string"}},
        "required": ["code", "message"],
    });
    let operation = operation.request_body(&in_both_encodings(object)).add_response(
        200,
        success_description,
        in_both_encodings(partial),
    );
    add_error_responses(operation, errors, in_both_encodings(status));
}

/// Describes the endpoint that accepts metric samples as plain JSON.
fn describe_samples(mut operation: OperationBuilder<'_>) {
    let timestamp = json!({"type": ["integer", "string"], "description": "Milliseconds since 1970"});
    let sample = json!({
        "type": "object",
        "properties": {
            "name": {"type": "string"},
            "at_ms": timestamp,
            "start_ms": timestamp,
            "value": {"type": ["number", "string"], "description": "A value sent as a decimal string is parsed exactly, up to 9 decimal places"},
            "kind": {"enum": ["gauge", "counter", "increase"]},
            "attributes": {"type": "object", "additionalProperties": {"type": ["string", "boolean", "integer"]}},
        },
        "required": ["name", "at_ms", "value", "kind"],
        "additionalProperties": false,
    });
    let source = operation.schema::<SourceId>();
    let body = json!({
        "type": "object",
        "properties": {"source": source, "samples": {"type": "array", "items": sample}},
        "required": ["source", "samples"],
        "additionalProperties": false,
    });
    let operation = operation
        .request_body(&json!({"application/json": {"schema": body}}))
        .add_response(200, "The samples were processed", ingest_counts_content())
        .add_response(
            202,
            "Accepted but not yet processed. More samples may be rejected during processing",
            ingest_counts_content(),
        );
    let error = json!({"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}});
    add_error_responses(operation, &metrics_errors(503), error);
}

/// Returns the description of the JSON response that counts accepted and rejected points.
fn ingest_counts_content() -> Value {
    json!({"application/json": {"schema": {
        "type": "object",
        "properties": {
            "accepted": {"type": "integer", "description": "The number of accepted points"},
            "rejected": {
                "type": "object",
                "description": "The number of rejected points, by reason",
                "additionalProperties": {"type": "integer"},
            },
            "why": {"type": "string", "description": "A human-readable summary of the rejections, with an example for each reason"},
            "warning": {"type": "string"},
        },
        "required": ["accepted", "rejected"],
    }}})
}

/// Describes an OpenLineage endpoint. Its response is that of the other ingest endpoints, with more fields.
fn describe_lineage(operation: OperationBuilder<'_>) {
    let body =
        json!({"application/json": {"schema": {"type": ["object", "array"], "items": {"type": "object"}}}});
    // The first three errors are those of the metrics endpoints. The other two have their own text here.
    let [malformed, slow, large, ..] = metrics_errors(429);
    let unauthorized =
        (422, "The token is not authorized for the source `lineage`, or the cluster runs rules 1");
    let full = (
        429,
        "The ingest queue is full. No `Retry-After` is sent, because an OpenLineage client would wait \
             that long and delay the workflow task that it runs in",
    );
    let error = json!({"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}});
    let mut accepted = ingest_counts_content();
    let count = json!({"type": "integer", "minimum": 0});
    let fields = &mut accepted["application/json"]["schema"]["properties"];
    fields["status"] = json!({"type": "string", "enum": ["success", "partial_success"]});
    fields["lost"] = json!({"type": "string", "description": "The data sets whose hazards cannot be determined because events were lost. A response from a \
         relay also lists losses from earlier requests."});
    fields["summary"] = json!({"type": "object", "properties": {
        "received": count, "successful": count, "failed": count, "retriable": count, "non_retriable": count,
    }});
    add_error_responses(
        operation.request_body(&body).add_response(200, "Accepted", accepted),
        &[malformed, slow, large, unauthorized, full],
        error,
    );
}

/// Adds the error responses. They use the encoding of the request, or plain text if that is unknown.
fn add_error_responses(operation: OperationBuilder<'_>, more: &[(u16, &str)], mut form: Value) {
    form["text/plain"] = json!({"schema": {"type": "string"}});
    let all = AUTH_ERRORS.iter().chain(&COMMON_ERRORS).chain(more);
    all.fold(operation, |operation, (status, why)| operation.add_response(*status, why, form.clone()));
}
