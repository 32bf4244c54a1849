//! The ingest endpoint: HTTP routes for OTLP, Prometheus remote write, plain JSON samples and lineage events.
//!
//! A body is read on its connection's task, decoded on a blocking thread ([`decoding`]), and queued for the
//! task that owns the monitor. The response waits at most [`ANSWER_PATIENCE`] for that task, because an
//! engine's short-lived processes hold their worker slots until they get a response. Responses ([`answer`])
//! are chosen for how real clients react to them. Traces and logs are accepted and dropped, because engines
//! send them to the same base URL. All formats share the limits, the queue and the counters.
//!
//! Invariant: memory use is bounded before and after decompression, whatever a client sends.

pub mod answer;
pub mod decoding;
pub mod reading;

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
    answer::{OVERLOADED, Told, overloaded, refusal, status_of, success},
    decoding::{Decoding, Encoded, NotDecoded},
    reading::Unread,
};
use crate::{
    body::{DecodeError, MAX_BODY_BYTES},
    form::{Form, Protocol},
    lineage::{self, EventsOutcome},
    origins::{UnlessTaken, client_of},
    otlp::DROPPED_PATHS,
    places::Places,
    relays::{
        FORGET_PATH, ForgetRelay, Forgotten, HEARTBEATS_PATH, Heartbeat, HeartbeatAnswer, MAX_RELAY_BYTES,
    },
    task::{LastTold, MonitorHandle},
};
use quorate_monitor::{Batch, Client, Ingested, Loss};
use quorate_types::{Millis, SourceId};

pub use crate::places::SpeaksFor;

pub use self::{decoding::QUICK_BYTES, reading::BODY_TIMEOUT};

const LOG_TARGET: &str = "quorate::monitor::door";

/// The maximum bytes of undecoded bodies that one tenant may hold in memory: 16 bodies of the maximum size.
pub const MAX_BODIES_BYTES: usize = 16 * MAX_BODY_BYTES;

/// How long a response waits for the monitor to report which points it rejected. After this timeout the
/// request is reported as accepted, and later rejections appear only in the metrics and the log.
pub const ANSWER_PATIENCE: Duration = Duration::from_millis(5);

/// The assumed maximum age of the samples in a request that is rejected unread: one export interval of a fast
/// engine.
const TURNED_AWAY_SPAN: Millis = Millis::from_secs(10);

/// The number of requests that the ingest endpoint has handled, by outcome.
#[derive(Debug, Default)]
pub struct DoorCounters {
    taken: AtomicU64,
    dropped: AtomicU64,
    refused: AtomicU64,
    overloaded: AtomicU64,
}

impl DoorCounters {
    /// Returns the number of requests whose points were accepted, fully or in part.
    #[must_use]
    pub fn taken(&self) -> u64 {
        self.taken.load(Relaxed)
    }

    /// Returns the number of trace and log requests, which are dropped without being decoded.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }

    /// Returns the number of requests rejected as malformed or too large.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Returns the number of requests rejected because of overload.
    #[must_use]
    pub fn overloaded(&self) -> u64 {
        self.overloaded.load(Relaxed)
    }
}

#[derive(Clone)]
struct Door {
    monitor: MonitorHandle,
    patience: Duration,
    room: Places,
    decoding: Decoding,
    counters: Arc<DoorCounters>,
    told_refused: Arc<LastTold>,
    told_overloaded: Arc<LastTold>,
}

/// Returns the ingest endpoint's router for a monitor, and its request counters.
pub fn routes(monitor: MonitorHandle) -> (Router, Arc<DoorCounters>) {
    patient_routes(monitor, ANSWER_PATIENCE)
}

/// Returns the router and counters like [`routes`], with a custom timeout instead of [`ANSWER_PATIENCE`].
pub fn patient_routes(monitor: MonitorHandle, patience: Duration) -> (Router, Arc<DoorCounters>) {
    let door = Door::new(monitor, patience);
    let counters = Arc::clone(&door.counters);
    (routes_of(door), counters)
}

fn routes_of(door: Door) -> Router {
    let mut routes = Router::new();
    for protocol in Protocol::ALL {
        let take = async move |State(door): State<Door>, headers: HeaderMap, by: Extensions, body: Body| {
            let client = client_of(&headers, &by);
            let refused = UnlessTaken::new(|| door.note_refused(protocol, &client, by.get()));
            let mut answer = door.take(protocol, &headers, &by, &client, body).await;
            match &mut answer {
                IngestAnswer::Taken(..) | IngestAnswer::Events(_) | IngestAnswer::Overloaded(_) => {
                    refused.disarm();
                }
                IngestAnswer::Refused { why, .. } => {
                    if door.loses_events(protocol, &client, by.get()) {
                        lineage::explain_unreadable(why);
                    }
                    drop(refused);
                }
            }
            door.note(&answer);
            answer.into_response()
        };
        routes = protocol.paths().iter().fold(routes, |all, path| all.route(path, post(take)));
    }
    let all = DROPPED_PATHS.iter().fold(routes, |all, path| all.route(path, post(drop_signal)));
    all.route(HEARTBEATS_PATH, post(hear)).route(FORGET_PATH, post(forget)).with_state(door)
}

/// Handles a relay's heartbeat. It does not wait for the monitor, because all requests acknowledged earlier
/// are already queued.
async fn hear(State(door): State<Door>, by: Extensions, body: Body) -> Response {
    let refused = |status, why: &str| refusal(Some(Form::Samples), status, why);
    let (body, _room) = match reading::read(body, Some(&door.room.of(by.get()))).await {
        Ok(read) => read,
        Err(unread) => {
            let (status, why) = answer_to(&unread);
            return refused(status, &why);
        }
    };
    if body.len() > QUICK_BYTES {
        let why = format!("a heartbeat must be at most {QUICK_BYTES} bytes");
        return refused(StatusCode::PAYLOAD_TOO_LARGE, &why);
    }
    match serde_json::from_slice::<Heartbeat>(&body) {
        Ok(heartbeat) if !(1..=MAX_RELAY_BYTES).contains(&heartbeat.relay.len()) => refused(
            StatusCode::BAD_REQUEST,
            &format!("a relay's name must be 1 to {MAX_RELAY_BYTES} bytes long"),
        ),
        Ok(heartbeat) => {
            let again_in_ms = door.monitor.hear(&heartbeat, by.get()).as_millis();
            let mut over_quota = door.monitor.counters().over_quota().as_ref().clone();
            let may_know = |source: &SourceId| by.get().is_none_or(|SpeaksFor(own)| own.contains(source));
            over_quota.retain(|source, _| heartbeat.sources.contains_key(source) && may_know(source));
            Json(HeartbeatAnswer { again_in_ms, over_quota }).into_response()
        }
        Err(error) => {
            refused(StatusCode::BAD_REQUEST, &format!("the body is not a valid heartbeat: {error}"))
        }
    }
}

/// Handles a request to stop waiting for a relay. It needs the same permission as sending that relay's
/// heartbeats.
async fn forget(State(door): State<Door>, by: Extensions, body: Bytes) -> Response {
    let relay = match serde_json::from_slice(&body) {
        Ok(ForgetRelay { relay }) if relay.is_empty() => {
            return refusal(Some(Form::Samples), StatusCode::BAD_REQUEST, "the relay's identifier is empty");
        }
        Ok(ForgetRelay { relay }) => relay,
        Err(error) => {
            return refusal(
                Some(Form::Samples),
                StatusCode::BAD_REQUEST,
                &format!("the body does not name a relay: {error}"),
            );
        }
    };
    let permitted = by.get().map(|SpeaksFor(sources)| &**sources);
    let sources = door.monitor.origins.with(|origins| origins.forget_relay(&relay, permitted));
    if !sources.is_empty() {
        tracing::info!(target: LOG_TARGET, ?relay, sources = sources.len(), "no longer waiting for a relay, on request");
    }
    Json(Forgotten { sources }).into_response()
}

async fn drop_signal(State(door): State<Door>, headers: HeaderMap, body: Body) -> Response {
    door.counters.dropped.fetch_add(1, Relaxed);
    answer_dropped(&headers, body).await
}

/// Drains a trace or log request and responds. Read errors are ignored, because the body is dropped anyway.
pub async fn answer_dropped(headers: &HeaderMap, body: Body) -> Response {
    reading::skip(body).await;
    match Protocol::Otlp.form(content_type(headers)) {
        Ok(form) => success(form, &Told::Queued(Ingested::default())),
        Err(error) => refusal(None, status_of(&error), &error.to_string()),
    }
}

/// Returns the HTTP status and error message for a body that could not be read.
pub fn answer_to(unread: &Unread) -> (StatusCode, String) {
    match unread {
        Unread::TooLarge => {
            let error = DecodeError::TooLarge { most: MAX_BODY_BYTES, decompressed: false };
            (StatusCode::PAYLOAD_TOO_LARGE, error.to_string())
        }
        Unread::NoRoom => (StatusCode::SERVICE_UNAVAILABLE, OVERLOADED.to_owned()),
        Unread::Broken(why) => (StatusCode::BAD_REQUEST, format!("the body cannot be read: {why}")),
        Unread::TooSlow => {
            let seconds = BODY_TIMEOUT.as_secs();
            (StatusCode::REQUEST_TIMEOUT, format!("the body did not arrive within {seconds} s"))
        }
    }
}

impl SpeaksFor {
    /// Checks that a batch only has points from sources that the request's token permits. Otherwise the whole
    /// request is rejected, because the client is misconfigured.
    ///
    /// # Errors
    /// Returns the HTTP status and error message for the client.
    #[doc(hidden)]
    pub fn check(extensions: &Extensions, batch: &Batch) -> Result<(), (StatusCode, String)> {
        let Some(Self(sources)) = extensions.get() else { return Ok(()) };
        let Some(other) = batch.other_source(sources) else { return Ok(()) };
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

enum IngestAnswer {
    Taken(Form, Told),
    Events(EventsOutcome),
    Refused { form: Option<Form>, status: StatusCode, why: String },
    Overloaded(Form),
}

impl Door {
    fn new(monitor: MonitorHandle, patience: Duration) -> Self {
        Self {
            patience,
            room: reading::room(MAX_BODIES_BYTES),
            decoding: Decoding::new(monitor.rules()),
            monitor,
            counters: Arc::default(),
            told_refused: Arc::default(),
            told_overloaded: Arc::default(),
        }
    }

    async fn take(
        &self,
        protocol: Protocol,
        headers: &HeaderMap,
        by: &Extensions,
        client: &Client,
        body: Body,
    ) -> IngestAnswer {
        let encoding = content_encoding(headers);
        let form = protocol.form(content_type(headers));
        let refused = |status, why| IngestAnswer::Refused { form: form.clone().ok(), status, why };
        let speaker = by.get();
        let read = reading::read(body, Some(&self.room.of(speaker))).await;
        let form = match &form {
            Ok(form) => *form,
            Err(error) => return refused(status_of(error), error.to_string()),
        };
        let (body, room) = match read {
            Ok(read) => read,
            Err(Unread::NoRoom) => return self.turn_away(form, client, speaker),
            // A relay treats 400 as an invalid event and would not retry this body.
            Err(Unread::Broken(_)) if form == Form::Lineage && client.is_relay() => {
                return self.turn_away(form, client, speaker);
            }
            Err(unread @ (Unread::TooLarge | Unread::Broken(_) | Unread::TooSlow)) => {
                let (status, why) = answer_to(&unread);
                return refused(status, why);
            }
        };
        let content_encoding = encoding.map(str::to_owned);
        let encoded = Encoded { body, form, content_encoding, room: room.map(Arc::new) };
        let batch = match self.decoding.decode_with(encoded, speaker, self.monitor.type_hints()).await {
            Ok(batch) => batch,
            Err(NotDecoded::Overloaded) => return self.turn_away(form, client, speaker),
            Err(NotDecoded::Refused(error)) => return refused(status_of(&error), error.to_string()),
        };
        if let Err((status, why)) = SpeaksFor::check(by, &batch) {
            return refused(status, why);
        }
        self.monitor.record_request(client, speaker, &batch);
        if form == Form::Lineage {
            return self.take_events(batch, client, speaker);
        }
        if batch.has_unattributed_loss() {
            self.monitor.note_unread(client, speaker, Loss::InvalidPoint, self.monitor.now());
        }
        let as_decoded = Ingested::as_decoded(&batch);
        let over_quota = batch.over_quota(&self.monitor.counters().over_quota());
        let Ok(counted) = self.monitor.queue(batch, speaker) else {
            return IngestAnswer::Overloaded(form);
        };
        match tokio::time::timeout(self.patience, counted).await {
            Ok(Ok(ingested)) => IngestAnswer::Taken(form, Told::Counted(Ingested { over_quota, ..ingested })),
            // The monitor task stopped before it processed the batch.
            Ok(Err(_)) => IngestAnswer::Overloaded(form),
            Err(_) => IngestAnswer::Taken(form, Told::Queued(Ingested { over_quota, ..as_decoded })),
        }
    }

    fn take_events(&self, mut batch: Batch, client: &Client, speaker: Option<&SpeaksFor>) -> IngestAnswer {
        if !self.monitor.rules().accepts_lineage() {
            let why = "lineage needs rules 2, and this cluster has rules 1: see docs/upgrade.md".to_owned();
            return IngestAnswer::Refused {
                form: Some(Form::Lineage),
                status: StatusCode::UNPROCESSABLE_ENTITY,
                why,
            };
        }
        let Some(outcome) = self.monitor.lineage.take(&mut batch, self.monitor.now(), self.monitor.rules())
        else {
            return self.turn_away(Form::Lineage, client, speaker);
        };
        if !outcome.ingested.rejected.is_empty() {
            // Only rejections remain in the batch, for the monitor's counters. Their placeholder events mark
            // the affected data sets as incomplete, instead of the whole source.
            batch.ignore_losses();
            drop(self.monitor.queue(batch, speaker));
        }
        IngestAnswer::Events(outcome)
    }

    /// Rejects a request because of overload, and marks the sources that it may contain as incomplete. Other
    /// replicas may have received it.
    fn turn_away(&self, form: Form, client: &Client, speaker: Option<&SpeaksFor>) -> IngestAnswer {
        let now = self.monitor.now();
        if form == Form::Lineage {
            if self.loses_events(Protocol::Lineage, client, speaker) {
                self.monitor.lineage.note_unreadable(now);
            } else if lineage::may_hold_events(Protocol::Lineage, speaker) {
                self.monitor.lineage.turn_away(now);
            }
        } else if !self.monitor.rules().reports_name_missed_sources()
            || speaker.is_some() && !client.is_relay()
        {
            self.monitor.note_missed(speaker, now.minus(TURNED_AWAY_SPAN), now);
        } else {
            self.monitor.note_unread(client, speaker, Loss::Overloaded, now.minus(TURNED_AWAY_SPAN));
        }
        IngestAnswer::Overloaded(form)
    }

    /// Marks the sources that a rejected or abandoned body may contain as incomplete.
    fn note_refused(&self, protocol: Protocol, client: &Client, speaker: Option<&SpeaksFor>) {
        if protocol != Protocol::Lineage {
            self.monitor.note_unread(client, speaker, Loss::RefusedBody, self.monitor.now());
        } else if self.loses_events(protocol, client, speaker) {
            self.monitor.lineage.note_unreadable(self.monitor.now());
        }
    }

    /// Returns whether refusing a request makes lineage partial. A relay reports its own losses in its heartbeats.
    fn loses_events(&self, protocol: Protocol, client: &Client, speaker: Option<&SpeaksFor>) -> bool {
        lineage::may_hold_events(protocol, speaker)
            && !client.is_relay()
            && self.monitor.rules().joins_lineage_names_and_runs()
    }

    fn note(&self, answer: &IngestAnswer) {
        let counter = match answer {
            // The monitor logs the invalid event together with the other rejected events.
            IngestAnswer::Events(EventsOutcome { invalid: Some(_), .. }) => &self.counters.refused,
            IngestAnswer::Taken(..) | IngestAnswer::Events(_) => &self.counters.taken,
            IngestAnswer::Refused { status, why, .. } => {
                if self.told_refused.is_due(self.monitor.now()) {
                    tracing::warn!(
                        target: LOG_TARGET, status = status.as_u16(), why, "rejected a telemetry request"
                    );
                }
                &self.counters.refused
            }
            IngestAnswer::Overloaded(_) => {
                if self.told_overloaded.is_due(self.monitor.now()) {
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

impl IntoResponse for IngestAnswer {
    fn into_response(self) -> Response {
        match self {
            Self::Taken(form, told) => success(form, &told),
            Self::Events(outcome) => answer::events(&outcome, None),
            Self::Refused { form, status, why } => refusal(form, status, &why),
            Self::Overloaded(form) => overloaded(form),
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
