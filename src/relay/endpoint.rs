//! The relay's ingest endpoint. It accepts the same formats and paths as a replica, and responds once the
//! body is durable in the queue.
//!
//! The responses match a replica's, except that the relay cannot predict what a replica's monitor will
//! reject. Invariants: a success response means that the body is durable, unless it is a signal type that is
//! always dropped. The total memory of all requests is bounded.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use axum::{
    Router,
    body::Body,
    extract::State,
    http::{Extensions, HeaderMap, StatusCode},
    response::Response,
    routing::post,
};

use crate::{
    heartbeats::SharedDeliveryState,
    queue::{MAX_HEADER_BYTES, QueueClient, QueuedRequest},
    status::RelayEndpointStatus,
    writer::{QueueWriter, QueueWriterError},
};
use quorate_api::tokens::TokenName;
use quorate_ingest::{
    body::MAX_BODY_BYTES,
    endpoint::{
        AllowedSources, content_encoding, content_type,
        decoding::{DecodeFailure, DecoderPool, EncodedBody},
        drain_and_acknowledge, read_error_response,
        reading::{self, BodyReadError},
        response::{
            IngestProgress, error_response, events_response, http_status_for_error, overloaded_response,
            success_response, unavailable_response,
        },
    },
    form::{BodyFormat, IngestProtocol},
    lineage::{self, EventsOutcome},
    origins::{LossGuard, SharedOrigins, direct_client},
    otlp::TRACE_AND_LOG_PATHS,
    permits::PermitPool,
    task::LogThrottle,
};
use quorate_monitor::{Batch, IngestOutcome, RequestOrigin};
use quorate_runtime::clock::wall_clock;

const LOG_TARGET: &str = "quorate::relay::door";

/// The maximum bytes of bodies from one tenant (the clients whose tokens permit the same sources) that are
/// being read, decoded or written at once: 16 bodies of the maximum size.
const MAX_TENANT_IN_FLIGHT_BYTES: usize = 16 * MAX_BODY_BYTES;

#[derive(Debug, Default)]
struct Counters {
    taken: AtomicU64,
    dropped: AtomicU64,
    refused: AtomicU64,
    overloaded: AtomicU64,
    unwritable: AtomicU64,
    refusal_logged: LogThrottle,
}

/// The ingest endpoint, which passes accepted bodies to the queue writer. Clones share their counters.
#[derive(Clone, Debug)]
pub(crate) struct RelayEndpoint {
    writer: QueueWriter,
    memory_permits: PermitPool,
    decoding: DecoderPool,
    delivery: SharedDeliveryState,
    origins: SharedOrigins,
    counters: Arc<Counters>,
}

impl RelayEndpoint {
    pub(crate) fn new(writer: QueueWriter, delivery: SharedDeliveryState, origins: SharedOrigins) -> Self {
        Self { origins, ..Self::with_capacity(writer, delivery, MAX_TENANT_IN_FLIGHT_BYTES) }
    }

    /// Creates an endpoint that holds at most `bytes` bytes of request bodies in memory per tenant, and twice
    /// that in total.
    pub(crate) fn with_capacity(writer: QueueWriter, delivery: SharedDeliveryState, bytes: usize) -> Self {
        let memory_permits = reading::memory_budget(bytes);
        Self {
            writer,
            memory_permits,
            decoding: DecoderPool::default(),
            delivery,
            origins: SharedOrigins::default(),
            counters: Arc::default(),
        }
    }

    /// Returns the ingest routes, which use the same paths as a replica.
    pub(crate) fn routes(&self) -> Router {
        let mut routes = Router::new();
        for protocol in IngestProtocol::ALL {
            let handler = async move |State(endpoint): State<Self>,
                                      headers: HeaderMap,
                                      extensions: Extensions,
                                      body: Body| {
                endpoint.handle_request(protocol, &headers, &extensions, body).await
            };
            for path in protocol.paths() {
                routes = routes.route(path, post(handler));
            }
        }
        for path in TRACE_AND_LOG_PATHS {
            routes = routes.route(path, post(discard_logs_or_traces));
        }
        routes.with_state(self.clone())
    }

    #[cfg(feature = "kafka")]
    pub(crate) fn delivery_state(&self) -> SharedDeliveryState {
        self.delivery.clone()
    }

    pub(crate) fn status(&self) -> RelayEndpointStatus {
        RelayEndpointStatus {
            taken: self.counters.taken.load(Relaxed),
            dropped: self.counters.dropped.load(Relaxed),
            refused: self.counters.refused.load(Relaxed),
            overloaded: self.counters.overloaded.load(Relaxed),
            unwritable: self.counters.unwritable.load(Relaxed),
        }
    }

    /// Ingests a request and returns the HTTP response. If the body does not reach the queue, its data is
    /// recorded as lost.
    async fn handle_request(
        &self,
        protocol: IngestProtocol,
        headers: &HeaderMap,
        extensions: &Extensions,
        body: Body,
    ) -> Response {
        let client = direct_client(extensions);
        // Dropping the guard records a loss. That also covers a request that is cancelled.
        let loss_guard = LossGuard::new(|| self.record_lost_request(protocol, &client, extensions));
        let mut answer = self.ingest(protocol, headers, extensions, &client, body).await;
        if let RelayResponse::Refused(_, status, why) = &answer
            && self.counters.refusal_logged.is_due(wall_clock())
        {
            tracing::warn!(target: LOG_TARGET, ?client, %status, why, "refused a request");
        }
        match &mut answer {
            // The body is queued, or `ingest` has already recorded its loss.
            RelayResponse::Taken(..) | RelayResponse::Events(..) | RelayResponse::Unwritable(..) => {
                loss_guard.disarm();
            }
            // A refused lineage request can hide hazards, so the response includes a warning.
            RelayResponse::Refused(_, _, why) if lineage::may_hold_events(protocol, extensions.get()) => {
                lineage::append_data_loss_warning(why);
                drop(loss_guard);
            }
            RelayResponse::Refused(..) | RelayResponse::Overloaded(_) => drop(loss_guard),
        }
        self.count_and_respond(answer)
    }

    /// Reads, decodes and authorizes a request body, and then makes it durable in the queue. Returns the
    /// outcome to send to the client. Memory and decoding are limited for each tenant, which is the group of
    /// clients whose tokens permit the same sources.
    async fn ingest(
        &self,
        protocol: IngestProtocol,
        headers: &HeaderMap,
        extensions: &Extensions,
        client: &RequestOrigin,
        body: Body,
    ) -> RelayResponse {
        let encoding = content_encoding(headers);
        let tenant = extensions.get();
        // Read the body even if its type is unsupported, or the client would see a connection error.
        let read_result = reading::read(body, Some(&self.memory_permits.quota_for(tenant))).await;
        let form = match protocol.body_format(content_type(headers)) {
            Ok(form) => form,
            Err(error) => {
                return RelayResponse::Refused(None, http_status_for_error(&error), error.to_string());
            }
        };
        let refused = |status, why| RelayResponse::Refused(Some(form), status, why);
        // The memory permit is held while the body is in memory, even after the request has timed out.
        let (body, permit) = match read_result {
            Ok((body, permit)) => (body, permit.map(Arc::new)),
            Err(error) => return response_to_read_error(form, &error),
        };
        let content_encoding = encoding.map(str::to_owned);
        let encoded = EncodedBody { body: body.clone(), form, content_encoding, reservation: permit.clone() };
        let batch = match self.decoding.decode(encoded, tenant).await {
            Ok(batch) => batch,
            Err(DecodeFailure::Overloaded) => return RelayResponse::Overloaded(form),
            Err(DecodeFailure::Refused(error)) => {
                return refused(http_status_for_error(&error), error.to_string());
            }
        };
        if let Err((status, why)) = AllowedSources::check_sources_allowed(extensions, &batch) {
            return refused(status, why);
        }
        // The header is stored with the body, and a queue record has limited space for it.
        if encoding.is_some_and(|encoding| encoding.len() > MAX_HEADER_BYTES) {
            return refused(StatusCode::BAD_REQUEST, "the Content-Encoding header is too long".to_owned());
        }

        let sender = client_name_of(extensions, &batch);
        self.record_sources(&batch, &sender, client);
        // A refused point had no known source, so any source of this client may have lost data.
        if batch.has_unattributed_loss() {
            self.record_lost_request(protocol, client, extensions);
        }

        let request = QueuedRequest {
            speaker: sender.clone(),
            protocol,
            content_type: form.content_type().to_owned(),
            content_encoding: encoding.map(str::to_owned),
            body: body.into(),
        };
        let ingested = IngestOutcome {
            over_quota: self.delivery.sources_over_quota(&batch),
            ..IngestOutcome::from_decoded_batch(&batch)
        };
        let lineage_outcome =
            (form == BodyFormat::Lineage).then(|| EventsOutcome::from_decoded_batch(&batch));
        // Free the decoded form before waiting for the disk. Only the original bytes are queued.
        drop(batch);
        let committed = self.writer.commit(request, permit).await;
        if let Err(error) = committed {
            return self.respond_to_failed_commit(form, &sender, &error);
        }
        match lineage_outcome {
            // An invalid event is forwarded too, so that the replicas mark its data sets as unknown.
            Some(outcome) => RelayResponse::Events(outcome, self.delivery.notices.take_loss_message(&sender)),
            None => RelayResponse::Taken(form, ingested),
        }
    }

    /// Returns the response to a request that could not be queued. Also records the loss, because the relay
    /// must not confirm to replicas that it delivered all of this client's data.
    fn respond_to_failed_commit(
        &self,
        form: BodyFormat,
        sender: &QueueClient,
        error: &QueueWriterError,
    ) -> RelayResponse {
        self.delivery.with_sources(|relayed| relayed.record_loss_for_sender(Some(sender), wall_clock()));
        match error {
            QueueWriterError::Overloaded => RelayResponse::Overloaded(form),
            QueueWriterError::Disk(_) | QueueWriterError::Stalled | QueueWriterError::Ended => {
                RelayResponse::Unwritable(form, error.to_string())
            }
        }
    }

    /// Records which sources a client has sent, so that a later loss can be attributed to them.
    fn record_sources(&self, batch: &Batch, sender: &QueueClient, client: &RequestOrigin) {
        let now = wall_clock();
        self.delivery.with_sources(|relayed| relayed.record_batch(batch, sender, now));
        self.origins.with_locked_origins(|origins| {
            for source in batch.sources_without_repeats() {
                origins.record_client(client, source, now);
            }
        });
    }

    /// Records that a failed request may have lost data of some sources, so that the relay does not confirm
    /// to replicas that it delivered all their data. A lineage request from a client that may not post events
    /// loses nothing.
    fn record_lost_request(&self, protocol: IngestProtocol, client: &RequestOrigin, extensions: &Extensions) {
        if lineage::may_hold_events(protocol, extensions.get()) {
            self.delivery.with_sources(|relayed| {
                relayed.record_loss_for_source(&lineage::lineage_source_id(), wall_clock());
            });
        } else if protocol != IngestProtocol::Lineage {
            // The body may be unreadable, so use the client's earlier sources and those of its token.
            let earlier_sources =
                self.origins.with_locked_origins(|origins| origins.sources_of_client(client));
            let token_sources = extensions.get::<AllowedSources>().map(|AllowedSources(sources)| &**sources);
            self.delivery.with_sources(|relayed| {
                relayed.record_loss_for_sources(&earlier_sources, token_sources, wall_clock());
            });
        }
    }

    fn count_and_respond(&self, answer: RelayResponse) -> Response {
        let counters = &self.counters;
        let (counter, response) = match answer {
            RelayResponse::Taken(form, ingested) => {
                (&counters.taken, success_response(form, &IngestProgress::Queued(ingested)))
            }
            RelayResponse::Events(outcome, earlier_losses) => {
                // An invalid event is queued, but the client gets an error, so it counts as refused.
                let counter = if outcome.invalid.is_some() { &counters.refused } else { &counters.taken };
                (counter, events_response(&outcome, earlier_losses))
            }
            RelayResponse::Refused(form, status, why) => {
                (&counters.refused, error_response(form, status, &why))
            }
            RelayResponse::Overloaded(form) => (&counters.overloaded, overloaded_response(form)),
            RelayResponse::Unwritable(form, why) => (&counters.unwritable, unavailable_response(form, &why)),
        };
        counter.fetch_add(1, Relaxed);
        response
    }
}

/// Returns the client name under which a request body is queued, normally the name of the request's token.
/// Without a token, it is the source name of the body's first point, so that engines on the same machine
/// count as separate clients.
fn client_name_of(extensions: &Extensions, batch: &Batch) -> QueueClient {
    let token = extensions.get().map(TokenName::as_str);
    token.or_else(|| batch.sources().next()).map_or_else(QueueClient::default, QueueClient::from_name)
}

enum RelayResponse {
    Taken(BodyFormat, IngestOutcome),
    /// The response to a request with lineage events: its outcome, and a description of any events lost from
    /// the client's earlier requests.
    Events(EventsOutcome, Option<String>),
    Refused(Option<BodyFormat>, StatusCode, String),
    Overloaded(BodyFormat),
    Unwritable(BodyFormat, String),
}

async fn discard_logs_or_traces(
    State(endpoint): State<RelayEndpoint>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    endpoint.counters.dropped.fetch_add(1, Relaxed);
    drain_and_acknowledge(&headers, body).await
}

/// Returns the response to a request whose body could not be read.
fn response_to_read_error(form: BodyFormat, error: &BodyReadError) -> RelayResponse {
    match error {
        BodyReadError::BudgetExhausted => RelayResponse::Overloaded(form),
        BodyReadError::TooLarge | BodyReadError::Broken(_) | BodyReadError::TooSlow => {
            let (status, why) = read_error_response(error);
            RelayResponse::Refused(Some(form), status, why)
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Extensions;

    use super::{QueueClient, TokenName, client_name_of};
    use quorate_ingest::form::BodyFormat;
    use quorate_monitor::Batch;

    #[test]
    fn a_body_is_queued_under_its_token_name_or_else_its_source() {
        let samples = br#"{"source":"etl","samples":[{"name":"m","at_ms":5,"value":1,"kind":"gauge"}]}"#;
        let batch = BodyFormat::Samples.decode(samples, None, samples.len()).expect("it is valid");
        let mut by = Extensions::new();
        assert_eq!(client_name_of(&by, &batch), QueueClient::from_name("etl"));
        assert_eq!(client_name_of(&by, &Batch::default()), QueueClient::default());
        by.insert("airflow".parse::<TokenName>().expect("a valid name"));
        assert_eq!(client_name_of(&by, &batch), QueueClient::from_name("airflow"));
    }
}
