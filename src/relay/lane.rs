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
    keeper::{KeepError, Keeper},
    notices::LossNotices,
    queue::{Kept, MAX_SPEAKERS, Outcome, Speaker, Taken, Wanted},
    run::Replica,
    status::Reach,
};
use quorate_ingest::{form::Protocol, relays::RELAY_HEADER};
use quorate_runtime::{
    causes::with_causes,
    clock::{Stopwatch, wall_clock},
    edge::EdgeLimits,
    edges::{SharedEdge, UnderWay},
    http::client::{Bounds, HttpAnswer, HttpClient},
};
use quorate_types::Millis;

const LOG_TARGET: &str = "quorate::relay::lane";

/// The concurrency and backoff limits for one replica. `Retry-After` is capped at 1 s. A replica requests a
/// longer delay than exporters wait, so that they give up and resume work immediately. The relay's bodies are
/// already acknowledged, and must arrive before their window closes.
pub(crate) const LIMITS: EdgeLimits = EdgeLimits {
    at_once: 8,
    first: Millis::new(100),
    longest: Millis::from_secs(5),
    longest_asked: Millis::from_secs(1),
};

/// The maximum number of bodies that a sender takes from the queue at once. The next constant is their
/// approximate size limit. The limits keep the sender busy while the writer syncs, and are small enough for
/// 13 senders.
const MAX_HELD: usize = 64;
const MAX_HELD_BYTES: u64 = 4 * 1024 * 1024;

/// The timeout and size limit for a replica's response, which is normally a few bytes.
pub(crate) const BOUNDS: Bounds = Bounds { timeout: Duration::from_secs(10), body_bytes: 64 * 1024 };

/// The interval at which a sender checks for expired bodies and logs changes in reachability.
const LOOK: Duration = Duration::from_millis(500);

/// The delay before retrying a failed read of the queue.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(5);

/// How long a replica that applies backpressure still counts as up after it last accepted a body.
const LATELY: Duration = Duration::from_secs(60);

/// The minimum interval between two log lines about one replica.
const QUIET: Millis = Millis::from_secs(10);

/// The state of a sender, as shown in the relay's status.
#[derive(Clone, Debug, Default)]
pub(crate) struct LaneView {
    pub(crate) reach: Reach,
    pub(crate) trouble: Option<String>,
    pub(crate) retries: u64,
    /// The number of clients in backoff because the replica has no capacity for them.
    pub(crate) postponed: usize,
}

/// A sender's state, shared with the status and metrics endpoints.
#[derive(Clone, Debug, Default)]
pub(crate) struct LaneWindow(Arc<Mutex<LaneView>>);

impl LaneWindow {
    pub(crate) fn view(&self) -> LaneView {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn change(&self, change: impl FnOnce(&mut LaneView)) {
        // Nothing panics while it holds the lock.
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

/// The inputs of a sender task.
#[derive(Debug)]
pub(crate) struct LaneParts {
    /// The ID by which replicas identify the relay.
    pub(crate) relay: String,
    /// The replica's index in the queue's list of replicas.
    pub(crate) lane: usize,
    pub(crate) replica: Replica,
    pub(crate) keeper: Keeper,
    pub(crate) client: HttpClient,
    pub(crate) edge: SharedEdge,
    pub(crate) window: LaneWindow,
    pub(crate) notices: LossNotices,
    pub(crate) max_age: Millis,
    /// The shutdown signal. Once it is true, the sender sends what it can and does not wait for a replica
    /// that is down.
    pub(crate) ending: watch::Receiver<bool>,
}

/// Runs a sender until the relay stops or the task is dropped.
pub(crate) async fn run(parts: LaneParts) {
    let durable = parts.keeper.durable();
    let ending = parts.ending.clone();
    let lane = Lane {
        parts,
        held: VecDeque::new(),
        sends: JoinSet::new(),
        postponed: BTreeMap::new(),
        served: BTreeMap::new(),
        next_read: Instant::now(),
        announced: Announced { reach: Reach::Untried, at: None },
    };
    lane.run(durable, ending).await;
}

#[derive(Debug)]
enum Attempt {
    /// The replica responded with this status and body.
    Settled(Outcome, StatusCode, Vec<u8>),
    /// The replica has no capacity for the body's client.
    Later { why: String, asked: Duration },
    /// The replica is down, or the request failed with a retryable error.
    Again { why: String, asked: Option<Duration> },
}

#[derive(Debug)]
struct Lane {
    parts: LaneParts,
    held: VecDeque<Taken>,
    sends: JoinSet<(Taken, Attempt, UnderWay)>,
    postponed: BTreeMap<Speaker, Postponed>,
    /// The last time the replica accepted a body, for each client that is not in backoff.
    served: BTreeMap<Speaker, Instant>,
    next_read: Instant,
    announced: Announced,
}

/// The backoff state of a client for which the replica has no capacity.
#[derive(Debug)]
struct Postponed {
    /// The number of consecutive failures.
    failures: u32,
    next_try: Instant,
    /// The sequence number of the single body that is sent to probe for capacity.
    probe: Option<u64>,
}

impl Postponed {
    fn is_due(&self) -> bool {
        self.probe.is_none() && Instant::now() >= self.next_try
    }
}

/// The replica's last logged reachability, and when it was logged.
#[derive(Debug)]
struct Announced {
    reach: Reach,
    at: Option<Stopwatch>,
}

impl Lane {
    async fn run(mut self, mut durable: watch::Receiver<u64>, mut ending: watch::Receiver<bool>) {
        let mut look = tokio::time::interval(LOOK);
        let mut may_have_more = true;
        loop {
            self.settle_too_old().await;
            // Check this before reading the queue, so that a body committed in between triggers another read.
            if durable.has_changed().unwrap_or(false) {
                durable.mark_unchanged();
                may_have_more = true;
            }
            let is_due = self.postponed.values().any(Postponed::is_due);
            if (may_have_more || is_due) && self.has_room() && Instant::now() >= self.next_read {
                match self.take().await {
                    Ok(has_taken) => may_have_more = has_taken,
                    Err(KeepError::Ended) => return,
                    Err(error) => {
                        let replica = &self.parts.replica.name;
                        tracing::warn!(target: LOG_TARGET, replica, %error, "the queue cannot be read");
                        self.next_read = Instant::now() + UNREADABLE_PAUSE;
                    }
                }
            }
            self.launch();
            let is_ending = *ending.borrow_and_update();
            let is_idle = self.sends.is_empty() && self.held.is_empty() && !may_have_more;
            if is_ending && (is_idle || self.is_away()) {
                return;
            }
            let waits = self.is_away() && self.sends.is_empty() && !self.held.is_empty();
            let due = self.postponed.values().filter(|it| it.probe.is_none()).map(|it| it.next_try).min();
            let due = due.filter(|_| self.has_room()).map(|due| due.max(self.next_read));
            tokio::select! {
                Some(done) = self.sends.join_next() => may_have_more |= self.done(done).await,
                changed = durable.changed() => if changed.is_err() { return } else { may_have_more = true },
                () = tokio::time::sleep(self.parts.edge.pause_left()), if waits => {}
                () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
                changed = ending.changed(), if !is_ending => if changed.is_err() { return },
                _ = look.tick() => self.announce(),
            }
        }
    }

    fn is_away(&self) -> bool {
        self.parts.edge.is_away()
    }

    fn has_room(&self) -> bool {
        self.held.len() < MAX_HELD / 2
    }

    /// Takes more bodies from the queue, and returns whether there were any. Takes at most one body per
    /// client in backoff.
    async fn take(&mut self) -> Result<bool, KeepError> {
        let most = |(speaker, it): (&Speaker, &Postponed)| (speaker.clone(), usize::from(it.is_due()));
        let of: BTreeMap<Speaker, usize> = self.postponed.iter().map(most).collect();
        let wanted = Wanted { bodies: MAX_HELD, bytes: MAX_HELD_BYTES, of: of.clone() };
        let taken = self.parts.keeper.take(self.parts.lane, wanted).await?;
        for body in &taken {
            if let Some(postponed) = self.postponed.get_mut(&body.kept.speaker) {
                postponed.probe = Some(body.sequence);
            }
        }
        if taken.is_empty() {
            // The clients that are due for a probe have no bodies left, so end their backoff.
            self.postponed.retain(|speaker, _| of.get(speaker) == Some(&0));
            let postponed = self.postponed.len();
            self.parts.window.change(|view| view.postponed = postponed);
        }
        let has_taken = !taken.is_empty();
        self.held.extend(taken);
        Ok(has_taken)
    }

    /// Removes and returns the buffered bodies that match the predicate. A removed body no longer counts as a
    /// probe.
    fn withdraw(&mut self, is_withdrawn: impl Fn(&Taken) -> bool) -> Vec<Taken> {
        if !self.held.iter().any(&is_withdrawn) {
            return Vec::new();
        }
        let (withdrawn, held): (Vec<_>, Vec<_>) = self.held.drain(..).partition(is_withdrawn);
        self.held = held.into();
        for body in &withdrawn {
            if let Some(postponed) = self.postponed.get_mut(&body.kept.speaker) {
                postponed.probe = postponed.probe.filter(|probe| *probe != body.sequence);
            }
        }
        withdrawn
    }

    async fn settle_too_old(&mut self) {
        let oldest = wall_clock().minus(self.parts.max_age);
        for body in self.withdraw(|body| body.at < oldest) {
            self.settle(&body, Outcome::TooOld).await;
        }
    }

    async fn settle(&self, body: &Taken, outcome: Outcome) {
        self.parts.keeper.settle(self.parts.lane, body.sequence, outcome).await;
    }

    fn launch(&mut self) {
        while !self.held.is_empty()
            && let Some(under_way) = self.parts.edge.begin()
            && let Some(body) = self.held.pop_front()
        {
            let (client, address) = (self.parts.client.clone(), self.parts.replica.address.clone());
            let headers = headers(&body.kept, &self.parts.relay);
            self.sends.spawn(async move {
                let attempt = attempt(&client, &address, headers, &body.kept).await;
                (body, attempt, under_way)
            });
        }
    }

    /// Handles the result of a send. Returns whether the queue may now have more bodies to take.
    async fn done(&mut self, done: Result<(Taken, Attempt, UnderWay), tokio::task::JoinError>) -> bool {
        // A send task neither panics nor is aborted while its sender runs.
        let Ok((body, attempt, under_way)) = done else { return false };
        let mut has_more = false;
        match attempt {
            Attempt::Settled(outcome, status, response) => {
                if body.kept.protocol == Protocol::Lineage {
                    self.parts.notices.note_response(&body.kept.speaker, body.sequence, &response);
                }
                under_way.answered();
                has_more = self.postponed.remove(&body.kept.speaker).is_some();
                self.note_served(body.kept.speaker.clone());
                if outcome == Outcome::Refused {
                    self.parts.window.change(|view| view.trouble = Some(format!("it answered {status}")));
                }
                self.settle(&body, outcome).await;
            }
            Attempt::Later { why, asked } => {
                under_way.answered();
                self.postpone(&body, asked);
                self.note_trouble(why);
                let speaker = &body.kept.speaker;
                let held = self.withdraw(|other| other.kept.speaker == *speaker);
                let sequences = held.iter().chain([&body]).map(|body| body.sequence).collect();
                self.parts.keeper.give_back(self.parts.lane, sequences).await;
                // There is now capacity for other clients' bodies.
                has_more = true;
            }
            Attempt::Again { why, asked } => {
                self.served.clear();
                under_way.failed(&why, asked);
                self.note_trouble(why);
                // Probe with a different body next, in case this body caused the failure.
                self.held.push_back(body);
            }
        }
        self.announce();
        has_more
    }

    fn note_served(&mut self, speaker: Speaker) {
        if self.served.len() > MAX_SPEAKERS {
            self.served.clear();
        }
        self.served.insert(speaker, Instant::now());
        let postponed = self.postponed.len();
        self.parts.window.change(|view| (view.reach, view.postponed) = (Reach::Up, postponed));
    }

    /// Records a failed send. Marks the replica as down if it has not recently accepted a body from any
    /// client.
    fn note_trouble(&mut self, why: String) {
        let now = Instant::now();
        self.served.retain(|_, at| now.duration_since(*at) < LATELY);
        let (is_away, postponed) = (self.served.is_empty(), self.postponed.len());
        self.parts.window.change(|view| {
            if is_away {
                view.reach = Reach::Away;
            }
            view.trouble = Some(why);
            view.retries += 1;
            view.postponed = postponed;
        });
    }

    /// Starts or extends the backoff of a body's client. Requests that were in flight together count as one
    /// failure.
    fn postpone(&mut self, body: &Taken, asked: Duration) {
        let speaker = body.kept.speaker.clone();
        self.served.remove(&speaker);
        let is_known = self.postponed.contains_key(&speaker);
        let new = Postponed { failures: 0, next_try: Instant::now(), probe: None };
        let postponed = self.postponed.entry(speaker).or_insert(new);
        if !is_known || postponed.probe == Some(body.sequence) {
            postponed.failures = postponed.failures.saturating_add(1);
            let asked = Millis::new(u64::try_from(asked.as_millis()).unwrap_or(u64::MAX));
            // Without randomness, the backoff only loses its jitter.
            let random = getrandom::u64().unwrap_or_default();
            let pause = LIMITS.pause(postponed.failures, Some(asked), random);
            postponed.next_try = Instant::now() + Duration::from_millis(pause.as_millis());
            postponed.probe = None;
        }
    }

    /// Logs that the replica went down or came back, subject to a rate limit.
    fn announce(&mut self) {
        let view = self.parts.window.view();
        let is_news = view.reach != self.announced.reach;
        let is_quiet = self.announced.at.is_none_or(|at| at.elapsed() >= QUIET);
        if !is_news || !is_quiet {
            return;
        }
        let (replica, address) = (&self.parts.replica.name, &self.parts.replica.address);
        match view.reach {
            Reach::Untried => return,
            Reach::Up if self.announced.reach == Reach::Untried => {
                // The first successful contact is expected, so it is not logged.
                self.announced.reach = Reach::Up;
                return;
            }
            Reach::Up => {
                tracing::info!(target: LOG_TARGET, replica, address, "the replica is reachable again")
            }
            Reach::Away => {
                let why = view.trouble.unwrap_or_default();
                tracing::warn!(
                    target: LOG_TARGET,
                    replica, address, why, "the replica is unreachable; its requests stay in the queue"
                );
            }
        }
        self.announced = Announced { reach: view.reach, at: Some(Stopwatch::start()) };
    }
}

async fn attempt(client: &HttpClient, address: &str, headers: HeaderMap, kept: &Kept) -> Attempt {
    let again = |why: String, asked| Attempt::Again { why, asked };
    let body = Bytes::copy_from_slice(&kept.body);
    let address = address_for(address, kept.protocol);
    match client.forward(&address, headers, body, BOUNDS).await {
        Ok(HttpAnswer { status, body, .. }) if status.is_success() => {
            Attempt::Settled(Outcome::Sent, status, body.into())
        }
        // The relay has decoded this body, so it is one invalid event. Counting it as lost would make all of lineage partial.
        Ok(HttpAnswer { status: status @ StatusCode::BAD_REQUEST, .. })
            if kept.protocol == Protocol::Lineage =>
        {
            Attempt::Settled(Outcome::Sent, status, Vec::new())
        }
        Ok(HttpAnswer { status, retry_after: Some(asked), .. }) if is_want_of_room(status) => {
            Attempt::Later { why: format!("it answered {status}"), asked }
        }
        // Responses on the lineage path never include `Retry-After`.
        Ok(HttpAnswer { status: status @ StatusCode::TOO_MANY_REQUESTS, .. })
            if kept.protocol == Protocol::Lineage =>
        {
            Attempt::Later { why: format!("it answered {status}"), asked: Duration::ZERO }
        }
        Ok(HttpAnswer { status, retry_after, .. }) if is_retryable(status) => {
            again(format!("it answered {status}"), retry_after)
        }
        Ok(HttpAnswer { status, .. }) => Attempt::Settled(Outcome::Refused, status, Vec::new()),
        Err(error) => again(with_causes(&error), None),
    }
}

/// Returns the replica's URL for a protocol, given its OTLP URL.
fn address_for(door: &str, protocol: Protocol) -> String {
    match protocol {
        Protocol::Otlp => door.to_owned(),
        Protocol::RemoteWrite | Protocol::Samples | Protocol::Lineage => {
            beside(door, protocol.paths().first().copied().unwrap_or_default())
        }
    }
}

/// Returns the URL of another path on a replica, given its OTLP URL.
pub(crate) fn beside(door: &str, path: &str) -> String {
    let own = Protocol::Otlp.paths().first().copied().unwrap_or_default();
    let base = door.trim_end_matches('/');
    format!("{}{path}", base.strip_suffix(own).unwrap_or(base))
}

/// Returns whether a replica uses this status, together with `Retry-After`, for a client that exceeds its
/// quota.
fn is_want_of_room(status: StatusCode) -> bool {
    [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&status)
}

/// Returns whether a status is retryable. This covers the statuses in the OTLP specification, 408, 401 and 403.
/// The last two are caused by the token rather than the body, and a new token fixes them.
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

fn headers(kept: &Kept, relay: &str) -> HeaderMap {
    let named = [
        (header::HeaderName::from_static(RELAY_HEADER), Some(relay)),
        (header::CONTENT_TYPE, Some(kept.content_type.as_str())),
        (header::CONTENT_ENCODING, kept.content_encoding.as_deref()),
    ];
    // The ingest endpoint never accepts an invalid header value. If one is skipped here, the replica reports
    // the missing header.
    named.into_iter().filter_map(|(name, value)| Some((name, HeaderValue::from_str(value?).ok()?))).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::http::{Extensions, StatusCode};

    use super::{address_for, is_retryable};
    use quorate_documents::observation::SeriesKey;
    use quorate_ingest::{door::SpeaksFor, form::Protocol};
    use quorate_monitor::{Batch, Measure, MetricKind, Sample, UnixNanos};
    use quorate_types::{Quantity, SourceId};

    /// Retrying a body that no replica will ever accept would block all later bodies.
    #[test]
    fn a_missing_right_is_waited_for_and_a_wrong_source_is_not() {
        assert!(is_retryable(StatusCode::UNAUTHORIZED) && is_retryable(StatusCode::FORBIDDEN));
        let source = SourceId::new("prefect").expect("a valid name");
        let (attributes, resource) = Default::default();
        let key = SeriesKey { source, name: "m".to_owned(), attributes, resource };
        let measure = Measure::Level(Quantity::ZERO);
        let (start, time) = (UnixNanos::ZERO, UnixNanos::new(1));
        let mut batch = Batch::default();
        batch.push(&key, Sample { kind: MetricKind::Gauge, start, time, measure });
        let mut by = Extensions::new();
        by.insert(SpeaksFor(Arc::default()));
        let (status, _) = SpeaksFor::check(&by, &batch).expect_err("the token permits no source");
        assert!(!is_retryable(status), "{status}");
    }

    #[test]
    fn the_paths_of_a_replica_lie_beside_each_other() {
        for (door, base) in [
            ("http://a:1/v1/metrics", "http://a:1"),
            ("https://gate/r0/v1/metrics/", "https://gate/r0"),
            ("https://gate/r0", "https://gate/r0"),
        ] {
            assert_eq!(address_for(door, Protocol::Otlp), door);
            assert_eq!(address_for(door, Protocol::RemoteWrite), format!("{base}/api/v1/write"));
            assert_eq!(address_for(door, Protocol::Samples), format!("{base}/v1/samples"));
        }
    }
}
