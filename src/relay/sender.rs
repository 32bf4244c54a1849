//! The sender: the task that forwards queued bodies to one replica.
//!
//! While the replica responds, several bodies are in flight at once, because their order does not matter to
//! it. Failures that the OTLP specification calls retryable are retried (no response, 408, 429, 502, 503,
//! 504), as are 401 and 403. Any other response settles the body. The sender distinguishes two kinds of
//! failure:
//!
//! - The replica is down: it does not respond, or a proxy responds in its place. The sender backs off for
//!   increasing periods, and then sends one body at a time until it gets a response.
//! - The replica has no capacity for one client: it responds with 503 or 429 and a `Retry-After` header. Only
//!   that client backs off, in the same way. The sender returns the client's buffered bodies to the queue, to
//!   free memory and connections for other clients.
//!
//! The queue schedules the clients. Invariant: a body leaves the sender only when it is settled or requeued,
//! or when the process exits.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderValue, StatusCode, header},
};
use tokio::{sync::watch, task::JoinSet, time::Instant};

use crate::{
    notices::UnreportedLosses,
    queue::{DeliveryOutcome, DequeueLimits, MAX_QUEUE_CLIENTS, QueueClient, QueueEntry, QueuedRequest},
    run::RelayDestination,
    status::ReplicaReachability,
    writer::{QueueWriter, QueueWriterError},
};
use quorate_ingest::{form::IngestProtocol, relays::RELAY_HEADER};
use quorate_runtime::{
    causes::error_chain,
    circuit_breaker::CircuitBreakerLimits,
    clock::{Stopwatch, wall_clock},
    dependencies::{InFlightAttempt, SharedCircuitBreaker},
    http::client::{HttpClient, HttpResponse, ResponseLimits},
};
use quorate_types::Millis;

const LOG_TARGET: &str = "quorate::relay::lane";

/// The concurrency and backoff limits for sending to one replica.
///
/// `Retry-After` is capped at 1 s. Replicas deliberately request a long delay so that exporters give up and
/// resume work. The relay cannot give up: it has already acknowledged its bodies, and they must arrive before
/// their window closes.
pub(crate) const SEND_BREAKER_LIMITS: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 8,
    first: Millis::new(100),
    longest: Millis::from_secs(5),
    longest_asked: Millis::from_secs(1),
};

/// The maximum number of request bodies that a sender takes from the queue at once. [`MAX_BUFFERED_BYTES`]
/// approximately limits their total size. Both limits are large enough to keep a sender busy during a disk
/// sync, and small enough to fit in memory when a relay forwards to 13 replicas.
const MAX_BUFFERED_BODIES: usize = 64;
const MAX_BUFFERED_BYTES: u64 = 4 * 1024 * 1024;

/// The timeout and size limit for a replica's response, which is normally a few bytes.
pub(crate) const RESPONSE_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(10), body_bytes: 64 * 1024 };

/// The interval at which a sender checks for expired bodies and logs changes in reachability.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The delay before retrying a failed read of the queue.
const READ_RETRY_DELAY: Duration = Duration::from_secs(5);

/// How long a replica that applies backpressure still counts as up after it last accepted a body.
const RECENT_SUCCESS_PERIOD: Duration = Duration::from_secs(60);

/// The minimum interval between two log lines about one replica.
const MIN_LOG_INTERVAL: Millis = Millis::from_secs(10);

#[derive(Clone, Debug, Default)]
pub(crate) struct SenderState {
    pub(crate) reach: ReplicaReachability,
    pub(crate) last_error: Option<String>,
    pub(crate) retries: u64,
    /// The number of clients in backoff because the replica has no capacity for them.
    pub(crate) postponed: usize,
}

/// A sender's state, shared with the status and metrics endpoints.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedSenderState(Arc<Mutex<SenderState>>);

impl SharedSenderState {
    pub(crate) fn snapshot(&self) -> SenderState {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn update(&self, change: impl FnOnce(&mut SenderState)) {
        // Nothing panics while it holds the lock.
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

#[derive(Debug)]
pub(crate) struct SenderTaskInputs {
    /// The ID by which replicas identify the relay.
    pub(crate) relay: String,
    pub(crate) replica_index: usize,
    pub(crate) replica: RelayDestination,
    pub(crate) writer: QueueWriter,
    pub(crate) client: HttpClient,
    pub(crate) breaker: SharedCircuitBreaker,
    pub(crate) state: SharedSenderState,
    pub(crate) notices: UnreportedLosses,
    pub(crate) max_age: Millis,
    /// The shutdown signal. Once it is true, the sender keeps forwarding queued requests while its replica is
    /// reachable, but does not wait for a replica that is down.
    pub(crate) shutdown: watch::Receiver<bool>,
}

/// Runs a sender until the relay stops or the task is dropped.
pub(crate) async fn run(parts: SenderTaskInputs) {
    let durable = parts.writer.watch_durable_sequence();
    let shutdown = parts.shutdown.clone();
    let sender = ReplicaSender {
        parts,
        buffered: VecDeque::new(),
        sends: JoinSet::new(),
        backoffs: BTreeMap::new(),
        refused: 0,
        last_success_by_client: BTreeMap::new(),
        next_read: Instant::now(),
        last_logged: LoggedReachability { reach: ReplicaReachability::Untried, at: None },
    };
    sender.run(durable, shutdown).await;
}

#[derive(Debug)]
enum SendResult {
    /// The replica responded with this status and body.
    Settled(DeliveryOutcome, StatusCode, Vec<u8>),
    /// The replica has no capacity for the body's client.
    Throttled { why: String, asked: Duration },
    /// The replica is down, or the request failed with a retryable error.
    Retry { why: String, asked: Option<Duration> },
}

#[derive(Debug)]
struct ReplicaSender {
    parts: SenderTaskInputs,
    buffered: VecDeque<QueueEntry>,
    sends: JoinSet<(QueueEntry, SendResult, InFlightAttempt)>,
    backoffs: BTreeMap<QueueClient, ClientBackoff>,
    /// The number of requests that the replica has refused.
    refused: u64,
    /// The last time the replica accepted a body, for each client that is not in backoff.
    last_success_by_client: BTreeMap<QueueClient, Instant>,
    next_read: Instant,
    last_logged: LoggedReachability,
}

/// The backoff state of a client for which the replica has no capacity.
#[derive(Debug)]
struct ClientBackoff {
    /// The number of consecutive failures.
    failures: u32,
    next_try: Instant,
    /// The sequence number of the single body that is sent to probe for capacity.
    probe: Option<u64>,
}

impl ClientBackoff {
    fn is_probe_due(&self) -> bool {
        self.probe.is_none() && Instant::now() >= self.next_try
    }
}

/// The replica's last logged reachability, and the time of that log line.
#[derive(Debug)]
struct LoggedReachability {
    reach: ReplicaReachability,
    at: Option<Stopwatch>,
}

impl ReplicaSender {
    /// Forwards bodies until the relay stops. `durable` changes whenever the queue has new bodies.
    async fn run(mut self, mut durable: watch::Receiver<u64>, mut shutdown: watch::Receiver<bool>) {
        let mut check_interval = tokio::time::interval(CHECK_INTERVAL);
        // Whether the queue may hold bodies that this sender has not taken yet.
        let mut may_have_more = true;
        loop {
            self.drop_expired_bodies().await;
            // Check this before reading the queue, so that a body committed in between triggers another read.
            if durable.has_changed().unwrap_or(false) {
                durable.mark_unchanged();
                may_have_more = true;
            }
            if self.should_refill(may_have_more) {
                match self.refill_buffer().await {
                    Ok(has_taken) => may_have_more = has_taken,
                    Err(QueueWriterError::Ended) => return,
                    Err(error) => {
                        let replica = &self.parts.replica.name;
                        tracing::warn!(target: LOG_TARGET, replica, %error, "the queue cannot be read");
                        self.next_read = Instant::now() + READ_RETRY_DELAY;
                    }
                }
            }
            self.start_sends();
            let is_stopping = *shutdown.borrow_and_update();
            let is_idle = self.sends.is_empty() && self.buffered.is_empty() && !may_have_more;
            // A shutdown drains the queue, but does not wait for a replica that is down.
            if is_stopping && (is_idle || self.is_down()) {
                return;
            }
            // With no send in flight, only a timer can wake the loop at the end of the backoff.
            let is_backing_off = self.is_down() && self.sends.is_empty() && !self.buffered.is_empty();
            // A throttled client sends a single body, its probe, when its own backoff ends.
            let next_probe = self.next_probe_time();
            // A closed channel means that the writer or the relay is gone.
            tokio::select! {
                Some(done) = self.sends.join_next() => may_have_more |= self.handle_result(done).await,
                changed = durable.changed() => if changed.is_err() { return } else { may_have_more = true },
                () = tokio::time::sleep(self.parts.breaker.remaining_backoff()), if is_backing_off => {}
                () = tokio::time::sleep_until(next_probe.unwrap_or_else(Instant::now)), if next_probe.is_some() => {}
                changed = shutdown.changed(), if !is_stopping => if changed.is_err() { return },
                _ = check_interval.tick() => self.log_reachability(),
            }
        }
    }

    fn is_down(&self) -> bool {
        self.parts.breaker.is_down()
    }

    /// Returns whether to take more bodies from the queue now.
    fn should_refill(&self, may_have_more: bool) -> bool {
        let is_probe_due = self.backoffs.values().any(ClientBackoff::is_probe_due);
        // `next_read` is in the future only after a failed read.
        (may_have_more || is_probe_due) && self.has_capacity() && Instant::now() >= self.next_read
    }

    fn has_capacity(&self) -> bool {
        self.buffered.len() < MAX_BUFFERED_BODIES / 2
    }

    /// Returns when to read the queue for the next probe of a client in backoff, if any client needs one.
    fn next_probe_time(&self) -> Option<Instant> {
        if !self.has_capacity() {
            return None; // A full buffer is not refilled, so waking up would achieve nothing.
        }
        let without_probe = self.backoffs.values().filter(|backoff| backoff.probe.is_none());
        let earliest = without_probe.map(|backoff| backoff.next_try).min()?;
        Some(earliest.max(self.next_read))
    }

    /// Takes more bodies from the queue, and returns whether there were any. A client in backoff gets no body
    /// until its delay has passed. It then gets one, the probe, which tests whether the replica has capacity.
    async fn refill_buffer(&mut self) -> Result<bool, QueueWriterError> {
        let mut quotas = BTreeMap::new();
        for (client, backoff) in &self.backoffs {
            let max_bodies = usize::from(backoff.is_probe_due());
            quotas.insert(client.clone(), max_bodies);
        }
        let wanted =
            DequeueLimits { bodies: MAX_BUFFERED_BODIES, bytes: MAX_BUFFERED_BYTES, of: quotas.clone() };
        let taken = self.parts.writer.dequeue(self.parts.replica_index, wanted).await?;
        for body in &taken {
            // The single body of a client in backoff is its probe.
            if let Some(backoff) = self.backoffs.get_mut(&body.kept.speaker) {
                backoff.probe = Some(body.sequence);
            }
        }
        if taken.is_empty() {
            // The clients that are due for a probe have no bodies left, so end their backoff.
            let had_no_probe_due = |client: &QueueClient| quotas.get(client) == Some(&0);
            self.backoffs.retain(|client, _| had_no_probe_due(client));
            let postponed = self.backoffs.len();
            self.parts.state.update(|state| state.postponed = postponed);
        }
        let has_taken = !taken.is_empty();
        self.buffered.extend(taken);
        Ok(has_taken)
    }

    /// Removes and returns the buffered request bodies for which `is_withdrawn` is true. A client in backoff
    /// sends one body at a time as a probe. If that body is removed, the client is allowed to send another.
    fn remove_buffered(&mut self, is_withdrawn: impl Fn(&QueueEntry) -> bool) -> Vec<QueueEntry> {
        // The usual case needs no allocation.
        if !self.buffered.iter().any(&is_withdrawn) {
            return Vec::new();
        }
        let (withdrawn, buffered): (Vec<_>, Vec<_>) = self.buffered.drain(..).partition(is_withdrawn);
        self.buffered = buffered.into();
        for body in &withdrawn {
            if let Some(backoff) = self.backoffs.get_mut(&body.kept.speaker)
                && backoff.probe == Some(body.sequence)
            {
                backoff.probe = None;
            }
        }
        withdrawn
    }

    async fn drop_expired_bodies(&mut self) {
        let oldest = wall_clock().minus(self.parts.max_age);
        for body in self.remove_buffered(|body| body.at < oldest) {
            self.record_outcome(&body, DeliveryOutcome::TooOld).await;
        }
    }

    async fn record_outcome(&self, body: &QueueEntry, outcome: DeliveryOutcome) {
        self.parts.writer.record_outcome(self.parts.replica_index, body.sequence, outcome).await;
    }

    /// Starts a send task for each buffered body, as long as the circuit breaker allows another attempt.
    fn start_sends(&mut self) {
        while !self.buffered.is_empty()
            && let Some(attempt) = self.parts.breaker.try_start()
            && let Some(body) = self.buffered.pop_front()
        {
            let client = self.parts.client.clone();
            let address = self.parts.replica.address.clone();
            let headers = forwarding_headers(&body.kept, &self.parts.relay);
            self.sends.spawn(async move {
                let result = send_body(&client, &address, headers, &body.kept).await;
                (body, result, attempt)
            });
        }
    }

    /// Handles the result of a send. A final response settles the body. Backpressure returns the client's
    /// bodies to the queue, and backs off only that client. Any other failure keeps the body buffered, and
    /// backs off the whole replica. Returns whether the queue may now have more bodies to take.
    async fn handle_result(
        &mut self,
        done: Result<(QueueEntry, SendResult, InFlightAttempt), tokio::task::JoinError>,
    ) -> bool {
        // A send task neither panics nor is aborted while its sender runs.
        let Ok((body, result, attempt)) = done else { return false };
        let mut has_more = false;
        match result {
            SendResult::Settled(outcome, status, response) => {
                // A replica may reject lineage events that the relay accepted. The client is notified later.
                if body.kept.protocol == IngestProtocol::Lineage {
                    self.parts.notices.record_rejected_events(&body.kept.speaker, body.sequence, &response);
                }
                attempt.record_success();
                // If this ends the client's backoff, its queued bodies can be taken again.
                has_more = self.backoffs.remove(&body.kept.speaker).is_some();
                self.record_success(body.kept.speaker.clone());
                if outcome == DeliveryOutcome::Refused {
                    self.log_refusal(&body, status);

                    self.parts.state.update(|state| state.last_error = Some(format!("it answered {status}")));
                }
                self.record_outcome(&body, outcome).await;
            }
            SendResult::Throttled { why, asked: retry_after } => {
                // The replica responded, so only this client backs off and the circuit breaker stays closed.
                attempt.record_success();
                self.back_off_client(&body, retry_after);
                self.record_failure(why);
                let client = &body.kept.speaker;
                let buffered = self.remove_buffered(|other| other.kept.speaker == *client);
                // This body and the client's other buffered bodies go back to the queue.
                let sequences = buffered.iter().chain([&body]).map(|body| body.sequence).collect();
                self.parts.writer.requeue(self.parts.replica_index, sequences).await;
                // There is now capacity for other clients' bodies.
                has_more = true;
            }
            SendResult::Retry { why, asked: retry_after } => {
                // This failure affects all clients, so earlier successes no longer show that the replica is
                // up.
                self.last_success_by_client.clear();
                attempt.record_failure(&why, retry_after);
                self.record_failure(why);
                // Probe with a different body next, in case this body caused the failure.
                self.buffered.push_back(body);
            }
        }
        self.log_reachability();
        has_more
    }

    fn log_refusal(&mut self, body: &QueueEntry, status: StatusCode) {
        self.refused += 1;
        // Log ever less often, so that a replica that refuses everything does not flood the log.
        if self.refused.is_power_of_two() {
            let hint = if status == StatusCode::UNPROCESSABLE_ENTITY {
                "it has a source that this relay's key or token may not carry"
            } else {
                "see the replica's log"
            };
            let replica = self.parts.replica_index;
            let name = &self.parts.replica.name;
            let client = &body.kept.speaker;
            let so_far = self.refused;
            tracing::warn!(target: LOG_TARGET, replica, name, ?client, %status, so_far, "a replica refused a request, which is dropped; {hint}");
        }
    }

    /// Marks the replica as up, because it responded to a body of `client`.
    fn record_success(&mut self, client: QueueClient) {
        // Bound the map. One recent success is enough to show that the replica is up.
        if self.last_success_by_client.len() > MAX_QUEUE_CLIENTS {
            self.last_success_by_client.clear();
        }
        self.last_success_by_client.insert(client, Instant::now());
        let postponed = self.backoffs.len();
        self.parts.state.update(|state| {
            state.reach = ReplicaReachability::Up;
            state.postponed = postponed;
        });
    }

    /// Records a failed send. Marks the replica as down if it has not recently accepted a body from any
    /// client.
    fn record_failure(&mut self, why: String) {
        let now = Instant::now();
        self.last_success_by_client.retain(|_, at| now.duration_since(*at) < RECENT_SUCCESS_PERIOD);
        let is_down = self.last_success_by_client.is_empty();
        let postponed = self.backoffs.len();
        self.parts.state.update(|state| {
            if is_down {
                state.reach = ReplicaReachability::Away;
            }
            state.last_error = Some(why);
            state.retries += 1;
            state.postponed = postponed;
        });
    }

    /// Starts or extends the backoff of a body's client. Requests that were in flight together count as one
    /// failure.
    fn back_off_client(&mut self, body: &QueueEntry, retry_after: Duration) {
        let client = body.kept.speaker.clone();
        // This client's earlier success no longer shows that the replica accepts bodies.
        self.last_success_by_client.remove(&client);
        let was_in_backoff = self.backoffs.contains_key(&client);
        let first_backoff = ClientBackoff { failures: 0, next_try: Instant::now(), probe: None };
        let backoff = self.backoffs.entry(client).or_insert(first_backoff);
        // During a backoff, the client sends one body at a time, the probe. Only its failure extends the
        // backoff, because other requests were sent before the backoff started.
        let is_probe = backoff.probe == Some(body.sequence);
        if !was_in_backoff || is_probe {
            backoff.failures = backoff.failures.saturating_add(1);
            let retry_after = Millis::new(u64::try_from(retry_after.as_millis()).unwrap_or(u64::MAX));
            // Without randomness, the backoff only loses its jitter.
            let random = getrandom::u64().unwrap_or_default();
            let delay = SEND_BREAKER_LIMITS.backoff(backoff.failures, Some(retry_after), random);
            backoff.next_try = Instant::now() + Duration::from_millis(delay.as_millis());
            backoff.probe = None;
        }
    }

    /// Logs that the replica went down or came back, subject to a rate limit.
    fn log_reachability(&mut self) {
        let state = self.parts.state.snapshot();
        let has_changed = state.reach != self.last_logged.reach;
        let may_log = self.last_logged.at.is_none_or(|at| at.elapsed() >= MIN_LOG_INTERVAL);
        if !has_changed || !may_log {
            return;
        }
        let replica = &self.parts.replica.name;
        let address = &self.parts.replica.address;
        match state.reach {
            ReplicaReachability::Untried => return,
            ReplicaReachability::Up if self.last_logged.reach == ReplicaReachability::Untried => {
                // The first successful contact is expected, so it is not logged.
                self.last_logged.reach = ReplicaReachability::Up;
                return;
            }
            ReplicaReachability::Up => {
                tracing::info!(target: LOG_TARGET, replica, address, "the replica is reachable again");
            }
            ReplicaReachability::Away => {
                let why = state.last_error.unwrap_or_default();
                tracing::warn!(
                    target: LOG_TARGET,
                    replica, address, why, "the replica is unreachable; its requests stay in the queue"
                );
            }
        }
        self.last_logged = LoggedReachability { reach: state.reach, at: Some(Stopwatch::start()) };
    }
}

/// Posts one body to a replica, once, and classifies the result. A request that gets no response gives
/// `SendResult::Retry`.
async fn send_body(
    client: &HttpClient,
    address: &str,
    headers: HeaderMap,
    request: &QueuedRequest,
) -> SendResult {
    let body = Bytes::copy_from_slice(&request.body);
    let address = url_for_protocol(address, request.protocol);
    match client.forward(&address, headers, body, RESPONSE_LIMITS).await {
        Ok(response) => classify_response(response, request.protocol),
        Err(error) => SendResult::Retry { why: error_chain(&error), asked: None },
    }
}

/// Classifies a replica's response as final, as backpressure, or as a failure to retry.
fn classify_response(response: HttpResponse, protocol: IngestProtocol) -> SendResult {
    let HttpResponse { status, body, retry_after } = response;
    if status.is_success() {
        return SendResult::Settled(DeliveryOutcome::Sent, status, body.into());
    }
    let is_lineage = protocol == IngestProtocol::Lineage;
    if is_lineage && status == StatusCode::BAD_REQUEST {
        // The relay has decoded this body, so the 400 is about a single invalid event. Counting the body as
        // lost would mark the replica's whole lineage as incomplete.
        return SendResult::Settled(DeliveryOutcome::Sent, status, Vec::new());
    }
    let why = format!("it answered {status}");
    if let Some(asked) = retry_after
        && is_backpressure(status)
    {
        SendResult::Throttled { why, asked }
    } else if is_lineage && status == StatusCode::TOO_MANY_REQUESTS {
        // Responses on the lineage path never include `Retry-After`.
        SendResult::Throttled { why, asked: Duration::ZERO }
    } else if is_retryable(status) {
        SendResult::Retry { why, asked: retry_after }
    } else {
        SendResult::Settled(DeliveryOutcome::Refused, status, Vec::new())
    }
}

/// Returns the replica's URL for a protocol, given its OTLP URL.
fn url_for_protocol(otlp_url: &str, protocol: IngestProtocol) -> String {
    match protocol {
        IngestProtocol::Otlp => otlp_url.to_owned(),
        IngestProtocol::RemoteWrite | IngestProtocol::Samples | IngestProtocol::Lineage => {
            sibling_url(otlp_url, protocol.paths().first().copied().unwrap_or_default())
        }
    }
}

/// Returns the URL of another path on a replica, given its OTLP URL.
pub(crate) fn sibling_url(otlp_url: &str, path: &str) -> String {
    let otlp_path = IngestProtocol::Otlp.paths().first().copied().unwrap_or_default();
    let base = otlp_url.trim_end_matches('/');
    format!("{}{path}", base.strip_suffix(otlp_path).unwrap_or(base))
}

/// Returns whether a replica sends this status, together with `Retry-After`, when a client exceeds its quota.
fn is_backpressure(status: StatusCode) -> bool {
    [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&status)
}

/// Returns whether a status is retryable. This covers the statuses in the OTLP specification, 408, 401
/// and 403. Statuses 401 and 403 are caused by the token rather than the body, and a new token fixes them.
fn is_retryable(status: StatusCode) -> bool {
    [
        StatusCode::UNAUTHORIZED,
        StatusCode::FORBIDDEN,
        StatusCode::REQUEST_TIMEOUT,
        StatusCode::TOO_MANY_REQUESTS,
        StatusCode::BAD_GATEWAY,
        StatusCode::SERVICE_UNAVAILABLE,
        StatusCode::GATEWAY_TIMEOUT,
    ]
    .contains(&status)
}

fn forwarding_headers(request: &QueuedRequest, relay: &str) -> HeaderMap {
    let named = [
        (header::HeaderName::from_static(RELAY_HEADER), Some(relay)),
        (header::CONTENT_TYPE, Some(request.content_type.as_str())),
        (header::CONTENT_ENCODING, request.content_encoding.as_deref()),
    ];
    // The ingest endpoint never accepts an invalid header value. If one is skipped here, the replica reports
    // the missing header.
    named.into_iter().filter_map(|(name, value)| Some((name, HeaderValue::from_str(value?).ok()?))).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::http::{Extensions, StatusCode};

    use super::{is_retryable, url_for_protocol};
    use quorate_documents::observation::SeriesKey;
    use quorate_ingest::{endpoint::AllowedSources, form::IngestProtocol};
    use quorate_monitor::{Batch, MetricKind, MetricSample, SampleValue, UnixNanos};
    use quorate_types::{Quantity, SourceId};

    /// A request body that no replica will ever accept must not be retried, because it would block all later
    /// bodies.
    #[test]
    fn authorization_errors_are_retried_but_a_body_with_a_forbidden_source_is_not() {
        assert!(is_retryable(StatusCode::UNAUTHORIZED) && is_retryable(StatusCode::FORBIDDEN));
        let source = SourceId::new("prefect").expect("a valid name");
        let (attributes, resource) = Default::default();
        let key = SeriesKey { source, name: "m".to_owned(), attributes, resource };
        let measure = SampleValue::Level(Quantity::ZERO);
        let (start, time) = (UnixNanos::ZERO, UnixNanos::new(1));
        let mut batch = Batch::default();
        batch.push(&key, MetricSample { kind: MetricKind::Gauge, start, time, measure });
        let mut by = Extensions::new();
        by.insert(AllowedSources(Arc::default()));
        let (status, _) =
            AllowedSources::check_sources_allowed(&by, &batch).expect_err("the token permits no source");
        assert!(!is_retryable(status), "{status}");
    }

    #[test]
    fn protocol_urls_are_derived_from_the_otlp_url() {
        for (endpoint, base) in [
            ("http://a:1/v1/metrics", "http://a:1"),
            ("https://gate/r0/v1/metrics/", "https://gate/r0"),
            ("https://gate/r0", "https://gate/r0"),
        ] {
            assert_eq!(url_for_protocol(endpoint, IngestProtocol::Otlp), endpoint);
            assert_eq!(
                url_for_protocol(endpoint, IngestProtocol::RemoteWrite),
                format!("{base}/api/v1/write")
            );
            assert_eq!(url_for_protocol(endpoint, IngestProtocol::Samples), format!("{base}/v1/samples"));
        }
    }
}
