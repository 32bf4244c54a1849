//! The ingest endpoint: HTTP routes for OTLP, Prometheus remote write, plain JSON samples and lineage events.
//!
//! A body is read on its connection's task, decoded on a blocking thread ([`decoding`]), and queued for the
//! task that owns the monitor. The response waits at most [`INGEST_RESULT_TIMEOUT`] for that task, because an
//! engine's short-lived processes hold their worker slots until they get a response. Responses ([`response`])
//! are chosen for how real clients react to them. Traces and logs are accepted and dropped, because engines
//! send them to the same base URL. All formats share the limits, the queue and the counters.
//!
//! Invariant: memory use is bounded before and after decompression, whatever a client sends.

pub mod decoding;
pub mod reading;
pub mod response;

use axum::{
    Json, Router,
    body::{Body, Bytes},
    extract::State,
    http::{Extensions, HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
    routing::post,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use self::{
    decoding::{DecodeFailure, DecoderPool, EncodedBody},
    reading::BodyReadError,
    response::{
        IngestProgress, OVERLOADED_MESSAGE, error_response, http_status_for_error, overloaded_response,
        success_response,
    },
};
use crate::{
    body::{DecodeError, MAX_BODY_BYTES},
    form::{BodyFormat, IngestProtocol},
    lineage::{self, EventsOutcome},
    origins::{LossGuard, identify_client},
    otlp::TRACE_AND_LOG_PATHS,
    permits::PermitPool,
    relays::{
        FORGET_RELAY_PATH, ForgetRelay, ForgetRelayResponse, HEARTBEATS_PATH, Heartbeat, HeartbeatAnswer,
        MAX_RELAY_ID_BYTES,
    },
    task::{LogThrottle, MonitorHandle},
    telemetry_log::LoggedRequest,
};
use quorate_monitor::{Batch, IngestOutcome, LossCause, RequestOrigin};
use quorate_types::{Millis, SourceId};

pub use crate::permits::AllowedSources;

pub use self::{decoding::MAX_SMALL_BODY_BYTES, reading::BODY_TIMEOUT};

const LOG_TARGET: &str = "quorate::monitor::door";

/// The maximum bytes of undecoded bodies that one tenant (the clients whose tokens permit the same sources)
/// may hold in memory: 16 bodies of the maximum size.
pub const MAX_TENANT_BODY_BYTES: usize = 16 * MAX_BODY_BYTES;

/// How long a response waits for the monitor to report which points it rejected. After this timeout the
/// request is reported as accepted, and later rejections appear only in the metrics and the log.
pub const INGEST_RESULT_TIMEOUT: Duration = Duration::from_millis(5);

/// The assumed maximum age of the samples in a request that is rejected without being read. It is one export
/// interval of a client that exports frequently.
const UNREAD_SAMPLE_AGE: Millis = Millis::from_secs(10);

/// The number of requests that the ingest endpoint has handled, by outcome.
#[derive(Debug, Default)]
pub struct EndpointCounters {
    accepted: AtomicU64,
    dropped: AtomicU64,
    refused: AtomicU64,
    overloaded: AtomicU64,
}

impl EndpointCounters {
    /// Returns the number of requests whose points were accepted, fully or in part.
    #[must_use]
    pub fn accepted_requests(&self) -> u64 {
        self.accepted.load(Relaxed)
    }

    /// Returns the number of trace and log requests, which are dropped without being decoded.
    #[must_use]
    pub fn dropped_requests(&self) -> u64 {
        self.dropped.load(Relaxed)
    }

    /// Returns the number of requests rejected as malformed or too large.
    #[must_use]
    pub fn refused_requests(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    #[must_use]
    pub fn overload_rejections(&self) -> u64 {
        self.overloaded.load(Relaxed)
    }
}

/// The state that all handlers of the ingest endpoint share.
#[derive(Clone)]
struct IngestEndpoint {
    monitor: MonitorHandle,
    /// How long a response waits for the monitor task to process its batch.
    result_timeout: Duration,
    /// The memory budget for buffered request bodies.
    body_memory: PermitPool,
    decoding: DecoderPool,
    counters: Arc<EndpointCounters>,
    refused_log: Arc<LogThrottle>,
    overloaded_log: Arc<LogThrottle>,
}

/// Returns the ingest endpoint's router for a monitor, and its request counters.
pub fn routes(monitor: MonitorHandle) -> (Router, Arc<EndpointCounters>) {
    routes_with_timeout(monitor, INGEST_RESULT_TIMEOUT)
}

/// Returns the router and counters like [`routes`], with a custom timeout instead of
/// [`INGEST_RESULT_TIMEOUT`].
pub fn routes_with_timeout(monitor: MonitorHandle, patience: Duration) -> (Router, Arc<EndpointCounters>) {
    let endpoint = IngestEndpoint::new(monitor, patience);
    let counters = Arc::clone(&endpoint.counters);
    (build_router(endpoint), counters)
}

/// Builds the routes for each ingest protocol, for traces and logs (which are dropped), and for relays.
fn build_router(endpoint: IngestEndpoint) -> Router {
    let mut routes = Router::new();
    for protocol in IngestProtocol::ALL {
        let handler = async move |State(endpoint): State<IngestEndpoint>,
                                  headers: HeaderMap,
                                  extensions: Extensions,
                                  body: Body| {
            let client = identify_client(&headers, &extensions);
            // Dropping the guard records a loss. That also covers a request that is cancelled. The guard is
            // disarmed if `handle_request` has accepted the body, or has recorded an overload itself.
            let loss_guard =
                LossGuard::new(|| endpoint.record_refused_request(protocol, &client, extensions.get()));
            let mut answer = endpoint.handle_request(protocol, &headers, &extensions, &client, body).await;
            match &mut answer {
                IngestResponse::Accepted(..) | IngestResponse::Events(_) | IngestResponse::Overloaded(_) => {
                    loss_guard.disarm();
                }
                IngestResponse::Refused { why, .. } => {
                    if endpoint.is_lineage_event_loss(protocol, &client, extensions.get()) {
                        lineage::append_data_loss_warning(why);
                    }
                    drop(loss_guard);
                }
            }
            endpoint.record_response(&answer);
            answer.into_response()
        };
        for path in protocol.paths() {
            routes = routes.route(path, post(handler));
        }
    }
    for path in TRACE_AND_LOG_PATHS {
        routes = routes.route(path, post(drop_traces_or_logs));
    }
    routes
        .route(HEARTBEATS_PATH, post(handle_heartbeat))
        .route(FORGET_RELAY_PATH, post(handle_forget_relay))
        .with_state(endpoint)
}

/// Handles a relay's heartbeat, which confirms what the relay has delivered. It does not wait for the monitor
/// task, because all requests that were acknowledged earlier are already in that task's queue.
async fn handle_heartbeat(
    State(endpoint): State<IngestEndpoint>,
    extensions: Extensions,
    body: Body,
) -> Response {
    let refused = |status, why: &str| error_response(Some(BodyFormat::Samples), status, why);
    let (body, _permit) =
        match reading::read(body, Some(&endpoint.body_memory.quota_for(extensions.get()))).await {
            Ok(read) => read,
            Err(unread) => {
                let (status, why) = read_error_response(&unread);
                return refused(status, &why);
            }
        };
    if body.len() > MAX_SMALL_BODY_BYTES {
        let why = format!("a heartbeat must be at most {MAX_SMALL_BODY_BYTES} bytes");
        return refused(StatusCode::PAYLOAD_TOO_LARGE, &why);
    }
    let heartbeat: Heartbeat = match serde_json::from_slice(&body) {
        Ok(heartbeat) => heartbeat,
        Err(error) => {
            return refused(StatusCode::BAD_REQUEST, &format!("the body is not a valid heartbeat: {error}"));
        }
    };
    if !(1..=MAX_RELAY_ID_BYTES).contains(&heartbeat.relay.len()) {
        let why = format!("a relay's name must be 1 to {MAX_RELAY_ID_BYTES} bytes long");
        return refused(StatusCode::BAD_REQUEST, &why);
    }
    Json(accept_heartbeat(&endpoint, &heartbeat, extensions.get())).into_response()
}

/// Records a valid heartbeat, and returns the answer to it. `tenant` is the set of sources that the relay's
/// token permits, if it has one.
fn accept_heartbeat(
    endpoint: &IngestEndpoint,
    heartbeat: &Heartbeat,
    tenant: Option<&AllowedSources>,
) -> HeartbeatAnswer {
    let again_in_ms = endpoint.monitor.record_heartbeat(heartbeat, tenant).as_millis();
    // The relay passes these warnings on to its clients. It gets only those of its own sources.
    let mut over_quota = endpoint.monitor.counters().sources_over_quota().as_ref().clone();
    let is_permitted = |source: &SourceId| tenant.is_none_or(|AllowedSources(own)| own.contains(source));
    over_quota.retain(|source, _| heartbeat.sources.contains_key(source) && is_permitted(source));
    HeartbeatAnswer { again_in_ms, over_quota }
}

/// Handles a request to forget a relay, so that the replica stops waiting for that relay's delivery
/// confirmations. It needs the same permission as sending that relay's heartbeats.
async fn handle_forget_relay(
    State(endpoint): State<IngestEndpoint>,
    extensions: Extensions,
    body: Bytes,
) -> Response {
    let bad_request = |why: &str| error_response(Some(BodyFormat::Samples), StatusCode::BAD_REQUEST, why);
    let relay = match serde_json::from_slice(&body) {
        Ok(ForgetRelay { relay }) if relay.is_empty() => {
            return bad_request("the relay's identifier is empty");
        }
        Ok(ForgetRelay { relay }) => relay,
        Err(error) => return bad_request(&format!("the body does not name a relay: {error}")),
    };
    let permitted = extensions.get().map(|AllowedSources(sources)| &**sources);
    let sources =
        endpoint.monitor.origins.with_locked_origins(|origins| origins.forget_relay(&relay, permitted));
    if !sources.is_empty() {
        tracing::info!(target: LOG_TARGET, ?relay, sources = sources.len(), "an operator removed a relay; this replica no longer waits for its telemetry");
    }
    Json(ForgetRelayResponse { sources }).into_response()
}

async fn drop_traces_or_logs(
    State(endpoint): State<IngestEndpoint>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    endpoint.counters.dropped.fetch_add(1, Relaxed);
    drain_and_acknowledge(&headers, body).await
}

/// Drains a trace or log request and responds. Read errors are ignored, because the body is dropped anyway.
pub async fn drain_and_acknowledge(headers: &HeaderMap, body: Body) -> Response {
    reading::drain(body).await;
    match IngestProtocol::Otlp.body_format(content_type(headers)) {
        Ok(form) => success_response(form, &IngestProgress::Queued(IngestOutcome::default())),
        Err(error) => error_response(None, http_status_for_error(&error), &error.to_string()),
    }
}

/// Returns the HTTP status and error message for a body that could not be read.
pub fn read_error_response(unread: &BodyReadError) -> (StatusCode, String) {
    match unread {
        BodyReadError::TooLarge => {
            let error = DecodeError::TooLarge { most: MAX_BODY_BYTES, decompressed: false };
            (StatusCode::PAYLOAD_TOO_LARGE, error.to_string())
        }
        BodyReadError::BudgetExhausted => (StatusCode::SERVICE_UNAVAILABLE, OVERLOADED_MESSAGE.to_owned()),
        BodyReadError::Broken(why) => (StatusCode::BAD_REQUEST, format!("the body cannot be read: {why}")),
        BodyReadError::TooSlow => {
            let seconds = BODY_TIMEOUT.as_secs();
            (StatusCode::REQUEST_TIMEOUT, format!("the body did not arrive within {seconds} s"))
        }
    }
}

impl AllowedSources {
    /// Checks that a batch only has points from sources that the request's token permits. Otherwise the whole
    /// request is rejected, because the client is misconfigured.
    ///
    /// # Errors
    /// Returns the HTTP status and error message for the client.
    #[doc(hidden)]
    pub fn check_sources_allowed(extensions: &Extensions, batch: &Batch) -> Result<(), (StatusCode, String)> {
        let Some(Self(sources)) = extensions.get() else { return Ok(()) };
        let Some(other) = batch.first_source_not_in(sources) else { return Ok(()) };
        let known: Vec<&str> = sources.iter().map(SourceId::as_str).collect();
        let why = format!(
            "the request is rejected: it has points from source {other}, but its token only permits {}",
            known.join(", ")
        );
        // The token is valid and the body is at fault. On a 403, a relay would keep the body and wait for a
        // new token.
        Err((StatusCode::UNPROCESSABLE_ENTITY, why))
    }
}

/// The outcome of a request, before it is encoded in the request's format.
enum IngestResponse {
    /// The batch of metrics was queued for the monitor. Some of its points may still be rejected.
    Accepted(BodyFormat, IngestProgress),
    /// The request's lineage events were passed on.
    Events(EventsOutcome),
    /// The whole request was rejected. `form` is `None` if its content type is not supported.
    Refused { form: Option<BodyFormat>, status: StatusCode, why: String },
    /// The replica has no capacity now, so the client should retry.
    Overloaded(BodyFormat),
}

impl IngestEndpoint {
    fn new(monitor: MonitorHandle, result_timeout: Duration) -> Self {
        Self {
            result_timeout,
            body_memory: reading::memory_budget(MAX_TENANT_BODY_BYTES),
            decoding: DecoderPool::with_types(monitor.rules(), monitor.metric_types.clone()),
            monitor,
            counters: Arc::default(),
            refused_log: Arc::default(),
            overloaded_log: Arc::default(),
        }
    }

    /// Reads, decodes and authorizes a request's body, and passes its points or lineage events on.
    async fn handle_request(
        &self,
        protocol: IngestProtocol,
        headers: &HeaderMap,
        extensions: &Extensions,
        client: &RequestOrigin,
        body: Body,
    ) -> IngestResponse {
        let encoding = content_encoding(headers);
        let form = protocol.body_format(content_type(headers));
        let refused = |status, why| IngestResponse::Refused { form: form.clone().ok(), status, why };
        // The tenant is the set of sources that the request's token permits, if it has one.
        let tenant = extensions.get();
        // Read the body even if its type is unsupported, or the client would see a connection error.
        let read = reading::read(body, Some(&self.body_memory.quota_for(tenant))).await;
        let form = match &form {
            Ok(form) => *form,
            Err(error) => return refused(http_status_for_error(error), error.to_string()),
        };
        let (body, permit) = match read {
            Ok(read) => read,
            Err(error) => return self.reject_unread_body(&error, form, client, tenant),
        };
        let content_encoding = encoding.map(str::to_owned);
        // The telemetry log stores the request as it arrived. Cloning `Bytes` copies no data.
        let logged = (LoggedRequest::new(form, encoding, tenant), body.clone());
        let encoded = EncodedBody { body, form, content_encoding, reservation: permit.map(Arc::new) };
        let batch = match self.decoding.decode_with_hints(encoded, tenant, self.monitor.type_hints()).await {
            Ok(batch) => batch,
            Err(DecodeFailure::Overloaded) => return self.reject_overloaded(form, client, tenant),
            Err(DecodeFailure::Refused(error)) => {
                return refused(http_status_for_error(&error), error.to_string());
            }
        };
        if let Err((status, why)) = AllowedSources::check_sources_allowed(extensions, &batch) {
            return refused(status, why);
        }
        self.monitor.record_request(client, tenant, &batch);
        if form == BodyFormat::Lineage {
            return self.ingest_events(batch, client, tenant);
        }
        // A refused point whose source is unknown may belong to any of this client's sources.
        if batch.has_unattributed_loss() {
            self.monitor.record_unread_request(client, tenant, LossCause::InvalidPoint, self.monitor.now());
        }
        self.ingest_batch(batch, form, tenant, logged).await
    }

    /// Returns the response to a request whose body could not be read.
    fn reject_unread_body(
        &self,
        error: &BodyReadError,
        form: BodyFormat,
        client: &RequestOrigin,
        tenant: Option<&AllowedSources>,
    ) -> IngestResponse {
        match error {
            BodyReadError::BudgetExhausted => self.reject_overloaded(form, client, tenant),
            // A relay treats 400 as an invalid event and would not retry this body.
            BodyReadError::Broken(_) if form == BodyFormat::Lineage && client.is_relay() => {
                self.reject_overloaded(form, client, tenant)
            }
            BodyReadError::TooLarge | BodyReadError::Broken(_) | BodyReadError::TooSlow => {
                let (status, why) = read_error_response(error);
                IngestResponse::Refused { form: Some(form), status, why }
            }
        }
    }

    /// Queues a batch for the monitor, and waits briefly for the result. `logged` is the original request,
    /// for the telemetry log.
    async fn ingest_batch(
        &self,
        batch: Batch,
        form: BodyFormat,
        tenant: Option<&AllowedSources>,
        logged: (LoggedRequest, Bytes),
    ) -> IngestResponse {
        let as_decoded = IngestOutcome::from_decoded_batch(&batch);
        let over_quota = batch.filter_quota_losses(&self.monitor.counters().sources_over_quota());
        let Ok(reply) = self.monitor.enqueue_request(batch, tenant, Some(logged)) else {
            return IngestResponse::Overloaded(form);
        };
        let progress = match tokio::time::timeout(self.result_timeout, reply).await {
            Ok(Ok(ingested)) => IngestProgress::Counted(IngestOutcome { over_quota, ..ingested }),
            // The monitor task stopped before it processed the batch.
            Ok(Err(_)) => return IngestResponse::Overloaded(form),
            // The monitor is busy. The batch stays queued, and the response lists only decoding errors.
            Err(_) => IngestProgress::Queued(IngestOutcome { over_quota, ..as_decoded }),
        };
        IngestResponse::Accepted(form, progress)
    }

    /// Passes a batch's lineage events to the analysis, and its rejections to the monitor's counters. Refuses
    /// the request under rules 1, or if the buffer of pending events is full.
    fn ingest_events(
        &self,
        mut batch: Batch,
        client: &RequestOrigin,
        tenant: Option<&AllowedSources>,
    ) -> IngestResponse {
        if !self.monitor.rules().accepts_lineage() {
            let why = "ingesting OpenLineage events needs rules 2, and this cluster has rules 1: see \
                 docs/upgrade.md"
                .to_owned();
            return IngestResponse::Refused {
                form: Some(BodyFormat::Lineage),
                status: StatusCode::UNPROCESSABLE_ENTITY,
                why,
            };
        }
        let Some(outcome) =
            self.monitor.lineage.accept_events(&mut batch, self.monitor.now(), self.monitor.rules())
        else {
            return self.reject_overloaded(BodyFormat::Lineage, client, tenant);
        };
        if !outcome.ingested.rejected.is_empty() {
            // The accepted events were moved out, so the batch holds only rejections. It is queued just to
            // update the monitor's counters, and must record no loss there. That would mark the whole source
            // as incomplete. Lineage analysis instead marks only the affected data sets, through placeholder
            // events.
            batch.ignore_losses();
            drop(self.monitor.enqueue_batch(batch, tenant));
        }
        IngestResponse::Events(outcome)
    }

    /// Rejects a request because of overload. The sources that the request may contain are marked as having
    /// incomplete data on this replica, because other replicas may have accepted the same request. A relay
    /// retries, so from rules 2 on its requests mark no source.
    fn reject_overloaded(
        &self,
        form: BodyFormat,
        client: &RequestOrigin,
        tenant: Option<&AllowedSources>,
    ) -> IngestResponse {
        let now = self.monitor.now();
        if form == BodyFormat::Lineage {
            // From rules 3 on, a direct client's events are lost. Otherwise a relay may still deliver them.
            if self.is_lineage_event_loss(IngestProtocol::Lineage, client, tenant) {
                self.monitor.lineage.record_unreadable_request(now);
            } else if lineage::may_hold_events(IngestProtocol::Lineage, tenant) {
                self.monitor.lineage.record_overload(now);
            }
            return IngestResponse::Overloaded(form);
        }
        let oldest_sample = now.minus(UNREAD_SAMPLE_AGE);
        let is_direct_tenant = tenant.is_some() && !client.is_relay();
        // Rules 1 cannot name the sources that lost samples.
        let has_rules_1 = !self.monitor.rules().reports_name_missed_sources();
        if is_direct_tenant || has_rules_1 {
            // Marks the sources of the token, or all sources if there is no token.
            self.monitor.record_missed_samples(tenant, oldest_sample, now);
        } else {
            // Marks the sources that the client has sent before, or none for a relay, which retries.
            self.monitor.record_unread_request(client, tenant, LossCause::Overloaded, oldest_sample);
        }
        IngestResponse::Overloaded(form)
    }

    /// Marks the sources that a rejected or abandoned body may contain as incomplete. A relay's request marks
    /// none, because a relay reports its own losses in its heartbeats.
    fn record_refused_request(
        &self,
        protocol: IngestProtocol,
        client: &RequestOrigin,
        tenant: Option<&AllowedSources>,
    ) {
        if protocol != IngestProtocol::Lineage {
            self.monitor.record_unread_request(client, tenant, LossCause::RefusedBody, self.monitor.now());
        } else if self.is_lineage_event_loss(protocol, client, tenant) {
            self.monitor.lineage.record_unreadable_request(self.monitor.now());
        }
    }

    /// Returns whether refusing a request must be recorded as a loss of lineage events. This is never the
    /// case for a relay, which reports its own losses in its heartbeats.
    fn is_lineage_event_loss(
        &self,
        protocol: IngestProtocol,
        client: &RequestOrigin,
        tenant: Option<&AllowedSources>,
    ) -> bool {
        // A loss is recorded as a placeholder event, which lineage analysis supports from rules 3 on.
        let rules_can_record_loss = || self.monitor.rules().joins_lineage_names_and_runs();
        lineage::may_hold_events(protocol, tenant) && !client.is_relay() && rules_can_record_loss()
    }

    /// Counts a response by its outcome, and logs a rate-limited warning if the request was rejected.
    fn record_response(&self, answer: &IngestResponse) {
        let counter = match answer {
            // The monitor logs the invalid event together with the other rejected events.
            IngestResponse::Events(EventsOutcome { invalid: Some(_), .. }) => &self.counters.refused,
            IngestResponse::Accepted(..) | IngestResponse::Events(_) => &self.counters.accepted,
            IngestResponse::Refused { status, why, .. } => {
                if self.refused_log.is_due(self.monitor.now()) {
                    tracing::warn!(
                        target: LOG_TARGET, status = status.as_u16(), why, "rejected a telemetry request"
                    );
                }
                &self.counters.refused
            }
            IngestResponse::Overloaded(_) => {
                if self.overloaded_log.is_due(self.monitor.now()) {
                    tracing::warn!(
                        target: LOG_TARGET, "telemetry ingest is overloaded; rejecting requests"
                    );
                }
                &self.counters.overloaded
            }
        };
        counter.fetch_add(1, Relaxed);
    }
}

impl IntoResponse for IngestResponse {
    fn into_response(self) -> Response {
        match self {
            Self::Accepted(form, reported) => success_response(form, &reported),
            Self::Events(outcome) => response::events_response(&outcome, None),
            Self::Refused { form, status, why } => error_response(form, status, &why),
            Self::Overloaded(form) => overloaded_response(form),
        }
    }
}

/// Returns the `Content-Type` header, or `None` if it is missing or not valid text.
pub fn content_type(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok())
}

/// Returns the `Content-Encoding` header. A value that is not valid text becomes `?`, which decoders reject
/// as unsupported.
pub fn content_encoding(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::CONTENT_ENCODING).map(|value| value.to_str().unwrap_or("?"))
}

#[cfg(test)]
mod tests;
