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
    heartbeats::Carried,
    keeper::{KeepError, Keeper},
    queue::{Kept, MAX_HEADER_BYTES, Speaker},
    status::DoorStatus,
};
use quorate_api::tokens::TokenName;
use quorate_ingest::{
    body::MAX_BODY_BYTES,
    door::{
        SpeaksFor,
        answer::{Told, events, overloaded, refusal, status_of, success, unavailable},
        answer_dropped, answer_to, content_encoding, content_type,
        decoding::{Decoding, Encoded, NotDecoded},
        reading::{self, Unread},
    },
    form::{Form, Protocol},
    lineage::{self, EventsOutcome},
    origins::{SharedOrigins, UnlessTaken, direct_client},
    otlp::DROPPED_PATHS,
    places::Places,
    task::LastTold,
};
use quorate_monitor::{Batch, Client, Ingested};
use quorate_runtime::clock::wall_clock;

const LOG_TARGET: &str = "quorate::relay::door";

/// The maximum bytes of one client's bodies that are being read, decoded or written at once: 16 bodies of the
/// maximum size.
const MAX_BODIES_BYTES: usize = 16 * MAX_BODY_BYTES;

#[derive(Debug, Default)]
struct Counters {
    taken: AtomicU64,
    dropped: AtomicU64,
    refused: AtomicU64,
    overloaded: AtomicU64,
    unwritable: AtomicU64,
    refusal_logged: LastTold,
}

/// The ingest endpoint, which passes accepted bodies to the queue writer. Clones share their counters.
#[derive(Clone, Debug)]
pub(crate) struct Door {
    keeper: Keeper,
    room: Places,
    decoding: Decoding,
    carried: Carried,
    origins: SharedOrigins,
    counters: Arc<Counters>,
}

impl Door {
    pub(crate) fn new(keeper: Keeper, carried: Carried, origins: SharedOrigins) -> Self {
        Self { origins, ..Self::with_room(keeper, carried, MAX_BODIES_BYTES) }
    }

    /// Creates an endpoint that holds at most `bytes` bytes of request bodies in memory.
    pub(crate) fn with_room(keeper: Keeper, carried: Carried, bytes: usize) -> Self {
        let room = reading::room(bytes);
        Self {
            keeper,
            room,
            decoding: Decoding::default(),
            carried,
            origins: SharedOrigins::default(),
            counters: Arc::default(),
        }
    }

    /// Returns the ingest routes, which use the same paths as a replica.
    pub(crate) fn routes(&self) -> Router {
        let mut routes = Router::new();
        for protocol in Protocol::ALL {
            let take =
                async move |State(door): State<Self>, headers: HeaderMap, by: Extensions, body: Body| {
                    let client = direct_client(&by);
                    let lost = UnlessTaken::new(|| door.note_lost(protocol, &client, &by));
                    let mut answer = door.take(protocol, &headers, &by, &client, body).await;
                    if let RelayAnswer::Refused(_, status, why) = &answer
                        && door.counters.refusal_logged.is_due(wall_clock())
                    {
                        tracing::warn!(target: LOG_TARGET, ?client, %status, why, "refused a request");
                    }
                    match &mut answer {
                        RelayAnswer::Taken(..) | RelayAnswer::Events(..) | RelayAnswer::Unwritable(..) => {
                            lost.disarm();
                        }
                        RelayAnswer::Refused(_, _, why) if lineage::may_hold_events(protocol, by.get()) => {
                            lineage::explain_unreadable(why);
                            drop(lost);
                        }
                        RelayAnswer::Refused(..) | RelayAnswer::Overloaded(_) => drop(lost),
                    }
                    door.counted(answer)
                };
            routes = protocol.paths().iter().fold(routes, |all, path| all.route(path, post(take)));
        }
        let all = DROPPED_PATHS.iter().fold(routes, |all, path| all.route(path, post(drop_signal)));
        all.with_state(self.clone())
    }

    #[cfg(feature = "kafka")]
    pub(crate) fn carried(&self) -> Carried {
        self.carried.clone()
    }

    pub(crate) fn status(&self) -> DoorStatus {
        DoorStatus {
            taken: self.counters.taken.load(Relaxed),
            dropped: self.counters.dropped.load(Relaxed),
            refused: self.counters.refused.load(Relaxed),
            overloaded: self.counters.overloaded.load(Relaxed),
            unwritable: self.counters.unwritable.load(Relaxed),
        }
    }

    async fn take(
        &self,
        protocol: Protocol,
        headers: &HeaderMap,
        by: &Extensions,
        client: &Client,
        body: Body,
    ) -> RelayAnswer {
        let encoding = content_encoding(headers);
        let form = protocol.form(content_type(headers));
        let speaker = by.get();
        let read = reading::read(body, Some(&self.room.of(speaker))).await;
        let form = match form {
            Ok(form) => form,
            Err(error) => return RelayAnswer::Refused(None, status_of(&error), error.to_string()),
        };
        let refused = |status, why| RelayAnswer::Refused(Some(form), status, why);
        // The memory permit is held while the body is in memory, even after the request has timed out.
        let (body, room) = match read {
            Ok((body, room)) => (body, room.map(Arc::new)),
            Err(Unread::NoRoom) => return RelayAnswer::Overloaded(form),
            Err(unread @ (Unread::TooLarge | Unread::Broken(_) | Unread::TooSlow)) => {
                let (status, why) = answer_to(&unread);
                return refused(status, why);
            }
        };
        let content_encoding = encoding.map(str::to_owned);
        let encoded = Encoded { body: body.clone(), form, content_encoding, room: room.clone() };
        let batch = match self.decoding.decode(encoded, speaker).await {
            Ok(batch) => batch,
            Err(NotDecoded::Overloaded) => return RelayAnswer::Overloaded(form),
            Err(NotDecoded::Refused(error)) => return refused(status_of(&error), error.to_string()),
        };
        if let Err((status, why)) = SpeaksFor::check(by, &batch) {
            return refused(status, why);
        }
        if encoding.is_some_and(|encoding| encoding.len() > MAX_HEADER_BYTES) {
            return refused(StatusCode::BAD_REQUEST, "the content encoding is too long".to_owned());
        }
        let speaker = speaker_of(by, &batch);
        let now = wall_clock();
        self.carried.with(|carried| carried.note(&batch, &speaker, now));
        self.origins.with(|origins| {
            batch.source_runs().for_each(|source| origins.record_client(client, source, now));
        });
        if batch.has_unattributed_loss() {
            self.note_lost(protocol, client, by);
        }
        let kept = Kept {
            speaker: speaker.clone(),
            protocol,
            content_type: form.content_type().to_owned(),
            content_encoding: encoding.map(str::to_owned),
            body: body.into(),
        };
        let ingested =
            Ingested { over_quota: self.carried.over_quota(&batch), ..Ingested::as_decoded(&batch) };
        let events = (form == Form::Lineage).then(|| EventsOutcome::as_decoded(&batch));
        drop(batch);
        let kept = self.keeper.commit(kept, room).await;
        if kept.is_err() {
            self.carried.with(|carried| carried.miss(Some(&speaker), wall_clock()));
        }
        match kept {
            // An invalid event is forwarded too, so that the replicas mark its data sets as unknown.
            Ok(()) => events.map_or(RelayAnswer::Taken(form, ingested), |outcome| {
                RelayAnswer::Events(outcome, self.carried.notices.take(&speaker))
            }),
            Err(KeepError::Overloaded) => RelayAnswer::Overloaded(form),
            Err(error @ (KeepError::Disk(_) | KeepError::Stalled | KeepError::Ended)) => {
                RelayAnswer::Unwritable(form, error.to_string())
            }
        }
    }

    /// Withdraws delivery confirmation for the sources that a failed request may have contained.
    fn note_lost(&self, protocol: Protocol, client: &Client, by: &Extensions) {
        if lineage::may_hold_events(protocol, by.get()) {
            self.carried.with(|carried| carried.miss_source(&lineage::source(), wall_clock()));
        } else if protocol != Protocol::Lineage {
            let sent = self.origins.with(|origins| origins.sources_of(client));
            let permitted = by.get().map(|SpeaksFor(sources)| &**sources);
            self.carried.with(|carried| carried.miss_sources(&sent, permitted, wall_clock()));
        }
    }

    fn counted(&self, answer: RelayAnswer) -> Response {
        let counters = &self.counters;
        let (counter, response) = match answer {
            RelayAnswer::Taken(form, ingested) => (&counters.taken, success(form, &Told::Queued(ingested))),
            RelayAnswer::Events(outcome, earlier_losses) => {
                let counter = if outcome.invalid.is_some() { &counters.refused } else { &counters.taken };
                (counter, events(&outcome, earlier_losses))
            }
            RelayAnswer::Refused(form, status, why) => (&counters.refused, refusal(form, status, &why)),
            RelayAnswer::Overloaded(form) => (&counters.overloaded, overloaded(form)),
            RelayAnswer::Unwritable(form, why) => (&counters.unwritable, unavailable(form, &why)),
        };
        counter.fetch_add(1, Relaxed);
        response
    }
}

/// Returns the client name under which a body is queued, which is the name of its token. Without a token, the
/// name is the unauthenticated source of the body's first point. That separates engines that run on the same
/// machine.
fn speaker_of(by: &Extensions, batch: &Batch) -> Speaker {
    let token = by.get().map(TokenName::as_str);
    token.or_else(|| batch.sources().next()).map_or_else(Speaker::default, Speaker::named)
}

enum RelayAnswer {
    Taken(Form, Ingested),
    /// The outcome for lineage events, with a description of any losses from the client's earlier requests.
    Events(EventsOutcome, Option<String>),
    Refused(Option<Form>, StatusCode, String),
    Overloaded(Form),
    Unwritable(Form, String),
}

async fn drop_signal(State(door): State<Door>, headers: HeaderMap, body: Body) -> Response {
    door.counters.dropped.fetch_add(1, Relaxed);
    answer_dropped(&headers, body).await
}

#[cfg(test)]
mod tests {
    use axum::http::Extensions;

    use super::{Speaker, TokenName, speaker_of};
    use quorate_ingest::form::Form;
    use quorate_monitor::Batch;

    #[test]
    fn a_body_waits_under_its_token_or_else_under_its_source() {
        let samples = br#"{"source":"etl","samples":[{"name":"m","at_ms":5,"value":1,"kind":"gauge"}]}"#;
        let batch = Form::Samples.decode(samples, None, samples.len()).expect("it is valid");
        let mut by = Extensions::new();
        assert_eq!(speaker_of(&by, &batch), Speaker::named("etl"));
        assert_eq!(speaker_of(&by, &Batch::default()), Speaker::default());
        by.insert("airflow".parse::<TokenName>().expect("a valid name"));
        assert_eq!(speaker_of(&by, &batch), Speaker::named("airflow"));
    }
}
