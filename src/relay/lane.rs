//! A lane: the task that sends a replica its bodies.
//!
//! While the replica answers, several bodies are on their way at once; their order makes no difference to it.
//! What the OTLP specification calls retryable is sent again (no answer, 408, 429, 502, 503, 504); any other
//! answer settles the body. Two kinds of trouble are told apart:
//!
//! - The replica is away: it does not answer, or something before it does. The lane waits, longer each time,
//!   and then sends one body alone until that is answered.
//! - The replica has no room for one speaker: it answers 503 or 429, and says for how long (`Retry-After`).
//!   Then only this speaker waits, in the same way. What the lane holds of it goes back to the queue, so that
//!   memory and senders are there for the others.
//!
//! Whose turn it is the queue decides. Invariant: a body leaves the lane only settled, given back, or with the process.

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

/// How many bodies are on their way to one replica at once, and how soon one that is away is tried again. A replica's door asks for
/// longer than exporters wait, so that these go on with their work at once; here what was acknowledged waits for its window, which
/// closes soon.
pub(crate) const LIMITS: EdgeLimits = EdgeLimits {
    at_once: 8,
    first: Millis::new(100),
    longest: Millis::from_secs(5),
    longest_asked: Millis::from_secs(1),
};

/// How many bodies a lane asks for at once, and about how many bytes of them: enough to keep its senders busy while the
/// keeper syncs, and little enough for thirteen lanes.
const MAX_HELD: usize = 64;
const MAX_HELD_BYTES: u64 = 4 * 1024 * 1024;

/// How long an answer may take, and how large it may be: those of a door are a few bytes.
pub(crate) const BOUNDS: Bounds = Bounds { timeout: Duration::from_secs(10), body_bytes: 64 * 1024 };

/// How often a lane looks at its clock: for bodies that became too old, and for what is to be logged.
const LOOK: Duration = Duration::from_millis(500);

/// How long before a queue that could not be read is read again.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(5);

/// How long a replica that takes nothing any more counts as one that takes something.
const LATELY: Duration = Duration::from_secs(60);

/// How long between two lines of the log about one replica.
const QUIET: Millis = Millis::from_secs(10);

/// What others may know of a lane.
#[derive(Clone, Debug, Default)]
pub(crate) struct LaneView {
    pub(crate) reach: Reach,
    pub(crate) trouble: Option<String>,
    pub(crate) retries: u64,
    /// How many speakers wait because the replica has no room for them.
    pub(crate) postponed: usize,
}

/// Shared with whoever asks.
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

/// What a lane is started with.
#[derive(Debug)]
pub(crate) struct LaneParts {
    /// The identifier by which replicas know the relay.
    pub(crate) relay: String,
    /// Its place in the queue's list.
    pub(crate) lane: usize,
    pub(crate) replica: Replica,
    pub(crate) keeper: Keeper,
    pub(crate) client: HttpClient,
    pub(crate) edge: SharedEdge,
    pub(crate) window: LaneWindow,
    pub(crate) notices: LossNotices,
    pub(crate) max_age: Millis,
    /// True once the relay ends: what can be sent is sent, and nothing is waited for.
    pub(crate) ending: watch::Receiver<bool>,
}

/// Runs a lane until the relay ends or the lane is dropped.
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
    /// The replica has no room for its speaker.
    Later { why: String, asked: Duration },
    /// The replica is away.
    Again { why: String, asked: Option<Duration> },
}

#[derive(Debug)]
struct Lane {
    parts: LaneParts,
    held: VecDeque<Taken>,
    sends: JoinSet<(Taken, Attempt, UnderWay)>,
    postponed: BTreeMap<Speaker, Postponed>,
    /// When the replica last took something of a speaker who is not postponed.
    served: BTreeMap<Speaker, Instant>,
    next_read: Instant,
    announced: Announced,
}

/// A speaker for whom the replica has no room.
#[derive(Debug)]
struct Postponed {
    /// In a row.
    failures: u32,
    next_try: Instant,
    /// The body that is sent alone to find out.
    probe: Option<u64>,
}

impl Postponed {
    fn is_due(&self) -> bool {
        self.probe.is_none() && Instant::now() >= self.next_try
    }
}

/// What the log last said of the replica.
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
            // Seen before the queue is asked, so that what comes in between is asked for again.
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

    /// Asks the queue for more; whether there was any. Of a speaker who is postponed it wants one body at most.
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
            // Nothing of them is left to find out with.
            self.postponed.retain(|speaker, _| of.get(speaker) == Some(&0));
            let postponed = self.postponed.len();
            self.parts.window.change(|view| view.postponed = postponed);
        }
        let has_taken = !taken.is_empty();
        self.held.extend(taken);
        Ok(has_taken)
    }

    /// Takes out what it holds and does not send. What was to be a probe is none.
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

    /// Heeds an answer. Whether the queue may have more now.
    async fn done(&mut self, done: Result<(Taken, Attempt, UnderWay), tokio::task::JoinError>) -> bool {
        // A send neither panics nor is aborted while its lane runs.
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
                // The others' are wanted now.
                has_more = true;
            }
            Attempt::Again { why, asked } => {
                self.served.clear();
                under_way.failed(&why, asked);
                self.note_trouble(why);
                // Another one finds out next, in case it is the body's fault.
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

    /// A replica that lately took nothing of anybody is away for whoever asks.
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

    /// As for the replica: what was on its way together is one failure.
    fn postpone(&mut self, body: &Taken, asked: Duration) {
        let speaker = body.kept.speaker.clone();
        self.served.remove(&speaker);
        let is_known = self.postponed.contains_key(&speaker);
        let new = Postponed { failures: 0, next_try: Instant::now(), probe: None };
        let postponed = self.postponed.entry(speaker).or_insert(new);
        if !is_known || postponed.probe == Some(body.sequence) {
            postponed.failures = postponed.failures.saturating_add(1);
            let asked = Millis::new(u64::try_from(asked.as_millis()).unwrap_or(u64::MAX));
            // Without randomness lanes only pause alike.
            let random = getrandom::u64().unwrap_or_default();
            let pause = LIMITS.pause(postponed.failures, Some(asked), random);
            postponed.next_try = Instant::now() + Duration::from_millis(pause.as_millis());
            postponed.probe = None;
        }
    }

    /// Logs that the replica went away or returned, once in a while.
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
                // Nobody needs to be told what is expected.
                self.announced.reach = Reach::Up;
                return;
            }
            Reach::Up => tracing::info!(target: LOG_TARGET, replica, address, "the replica answers again"),
            Reach::Away => {
                let why = view.trouble.unwrap_or_default();
                tracing::warn!(
                    target: LOG_TARGET,
                    replica, address, why, "the replica is away; its bodies wait in the queue"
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
        // Lineage is never told how long to wait.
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

/// Where a replica takes what speaks this protocol, given its address for OTLP.
fn address_for(door: &str, protocol: Protocol) -> String {
    match protocol {
        Protocol::Otlp => door.to_owned(),
        Protocol::RemoteWrite | Protocol::Samples | Protocol::Lineage => {
            beside(door, protocol.paths().first().copied().unwrap_or_default())
        }
    }
}

/// The address of another path of a replica, given that for OTLP.
pub(crate) fn beside(door: &str, path: &str) -> String {
    let own = Protocol::Otlp.paths().first().copied().unwrap_or_default();
    let base = door.trim_end_matches('/');
    format!("{}{path}", base.strip_suffix(own).unwrap_or(base))
}

/// What a door answers, with the time to wait, to somebody who has more than a share there.
fn is_want_of_room(status: StatusCode) -> bool {
    [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&status)
}

/// What the OTLP specification names, the client's own timeout as a server sees it, and a missing right: that is the
/// token's fault and not the body's, and a new token mends it.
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
    // A value that is none was never taken by the door; without it the replica says what it lacks.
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

    /// One body that no replica will ever take would otherwise keep all after it waiting.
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
        let (status, _) = SpeaksFor::check(&by, &batch).expect_err("it speaks for nobody");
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
