//! Posts a message to a chat webhook when a problem starts or stops paging, and when a plan needs approval, is
//! applied, fails or is rolled back.
//!
//! The body is `{"text": ...}`, which Slack, Mattermost and Rocket.Chat accept. Invariants: the control loop
//! never waits for the webhook, and the webhook's URL, which is a secret, appears in no message.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{sync::mpsc, time::Instant};

use quorate_explain::{
    HistoryEntry, HistoryKind,
    problems::{Problem, ProblemKey, summarize},
    text::format_time,
};
use quorate_runtime::{
    circuit_breaker::CircuitBreakerLimits,
    clock::steady_clock,
    dependencies::SharedCircuitBreaker,
    http::client::{HttpClient, ResponseLimits},
};
use quorate_types::{Digest, Millis, TargetId};

/// The number of events that may wait: one for each target of a large fleet. Further events are only counted.
const QUEUE_CAPACITY: usize = 8_192;

/// The number of events that one message lists. The others that are waiting are only counted.
const EVENTS_PER_MESSAGE: usize = 20;

/// The minimum interval between two messages. Slack accepts one message per second.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a message is retried. After that only its newest pages are kept.
const RETRY_PERIOD: Duration = Duration::from_secs(600);

/// The age, beyond three windows, at which a block is old: the replica is catching up.
const MAX_EVENT_AGE: Millis = Millis::from_secs(60);

const BACKOFF: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 1,
    first: Millis::from_secs(1),
    longest: Millis::from_secs(30),
    longest_asked: Millis::from_secs(60),
};

const RESPONSE_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(10), body_bytes: 64 * 1024 };

/// The number of consequences and details that are posted with a page.
const DETAILS_PER_PAGE: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Page,
    Attention,
    Routine,
}

#[derive(Debug)]
struct ChatEvent {
    urgency: Urgency,
    text: String,
}

/// The control loop's handle to the task that posts. The task ends when the last handle is dropped.
#[derive(Clone, Debug)]
pub(crate) struct WebhookQueue {
    events: mpsc::Sender<ChatEvent>,
    /// The number of events that were dropped since the last message.
    dropped: Arc<AtomicUsize>,
    breaker: SharedCircuitBreaker,
    posts_shadow_plans: bool,
}

impl WebhookQueue {
    pub(crate) fn start(url: &str, cluster: Digest, posts_shadow_plans: bool) -> Self {
        let (events, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let dropped = Arc::default();
        let breaker = SharedCircuitBreaker::new("webhook", BACKOFF);
        let sender =
            WebhookSender { url: url.to_owned(), client: HttpClient::new(), breaker: breaker.clone() };
        tokio::spawn(sender.run(cluster, receiver, Arc::clone(&dropped)));
        Self { events, dropped, breaker, posts_shadow_plans }
    }

    pub(crate) fn circuit_breaker(&self) -> SharedCircuitBreaker {
        self.breaker.clone()
    }

    /// Queues the entries of a block that people should see, unless the block is old.
    pub(crate) fn notify(&self, entries: &[HistoryEntry], window: Millis) {
        let oldest = steady_clock().minus(window.times(3).plus(MAX_EVENT_AGE));
        let is_wanted = |entry: &&HistoryEntry| {
            entry.time_ms >= oldest && (self.posts_shadow_plans || entry.kind != HistoryKind::ShadowPlan)
        };
        entries
            .iter()
            .filter(is_wanted)
            .filter_map(describe_event)
            .for_each(|(urgency, text)| self.push(urgency, text));
    }

    /// Queues one event for each cause that has `started` to page, and for each page that has `ended`.
    pub(crate) fn notify_pages(
        &self,
        started: &[&Problem],
        ended: &BTreeMap<ProblemKey, Problem>,
        all: &[Problem],
    ) {
        if started.is_empty() && ended.is_empty() {
            return;
        }
        let now = steady_clock();
        let started_keys = BTreeSet::from_iter(started.iter().map(|page| page.key()));
        // Older pages of the same kind must not take the place of the new ones on a shared line.
        let causes = BTreeSet::from_iter(started.iter().filter_map(|page| page.caused_by.clone()));
        let is_related = |problem: &&Problem| {
            let is_consequence = problem.caused_by.as_ref().is_some_and(|cause| started_keys.contains(cause));
            is_consequence || started_keys.contains(&problem.key()) || causes.contains(&problem.key())
        };
        for line in summarize(all.iter().filter(is_related), now) {
            if line.problems.iter().any(|problem| started_keys.contains(&problem.key())) {
                let details = line.details.iter().take(DETAILS_PER_PAGE).map(|detail| format!(" - {detail}"));
                let text = escape_chat_text(&format!("{}{}", line.headline, String::from_iter(details)));
                self.push(
                    Urgency::Page,
                    format!("*Needs a person*: {text}. Next: {}", escape_markup(&line.next)),
                );
            }
        }
        // A page that another one about the same thing replaces has not ended for people.
        let replaced = BTreeSet::from_iter(started.iter().map(|page| &page.subject));
        for line in summarize(ended.values().filter(|page| !replaced.contains(&page.subject)), now) {
            self.push(
                Urgency::Page,
                format!("*No longer paging* at {}: {}", format_time(now), escape_chat_text(&line.headline)),
            );
        }
    }

    pub(crate) fn notify_engine_error(&self, target: &TargetId, error: &str) {
        let text =
            escape_chat_text(&format!("the agent of {target} reports: {}", error.trim_end_matches('.')));
        self.push(Urgency::Attention, format!("*Engine error*: {text}. Run `quorate why {target}`"));
    }

    fn push(&self, urgency: Urgency, text: String) {
        if self.events.try_send(ChatEvent { urgency, text }).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Returns the line for an entry, or `None` if the entry is not worth a message.
fn describe_event(entry: &HistoryEntry) -> Option<(Urgency, String)> {
    let history = || format!("quorate history --target {}", entry.targets.join(" "));
    let (title, command) = match (entry.kind, entry.outcome.as_deref().unwrap_or_default()) {
        (HistoryKind::ShadowPlan, _) => ("Shadow mode", format!("quorate why {}", entry.policies.first()?)),
        (HistoryKind::Plan, "awaiting_approval") => (
            "Approval needed",
            format!("quorate plan approve {:.12} --operator-key KEY", entry.digest?.to_string()),
        ),
        (HistoryKind::Proposal, "waiting") => (
            "Approval needed",
            format!("quorate proposal approve {:.12} --operator-key KEY", entry.digest?.to_string()),
        ),
        (HistoryKind::Proposal, "refused" | "ended") => ("Proposal ended", history()),
        (HistoryKind::Plan, "rollback") => ("Rolling back", history()),
        (HistoryKind::Receipt, "applied") => ("Applied", history()),
        (HistoryKind::Receipt, "reverted") => ("Rolled back", history()),
        (HistoryKind::Receipt, "refused" | "partial") | (HistoryKind::Target, "withdrawn") => {
            ("Failed", history())
        }
        _ => return None,
    };
    let policy = entry.policies.first().map_or_else(String::new, |policy| format!(" Policy: {policy}."));
    let why = entry.why.as_ref().map_or_else(String::new, |why| format!(" Why: {why}."));
    let subject = if entry.kind == HistoryKind::Plan { String::new() } else { format!("{} ", entry.who) };
    let text = escape_chat_text(&format!("{subject}{}.{policy}{why}", entry.what));
    let is_routine = entry.kind == HistoryKind::ShadowPlan || entry.outcome.as_deref() == Some("applied");
    let urgency = if is_routine { Urgency::Routine } else { Urgency::Attention };
    Some((urgency, format!("*{title}* at {}: {text} Run `{command}`", format_time(entry.time_ms))))
}

/// Keeps outside text from becoming links, mentions or code.
fn escape_chat_text(text: &str) -> String {
    escape_markup(&text.replace('`', "'"))
}

/// Escapes links and mentions, and keeps code. A zero-width space after `@` prevents a mention. No chat program reads
/// one in the middle of a word, so a name such as `failing@etl` can be copied as it is.
fn escape_markup(text: &str) -> String {
    let text =
        text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace("](", "]\u{200b}(");
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        let starts_a_word = !escaped.ends_with(|last: char| last.is_ascii_alphanumeric());
        escaped.push(character);
        escaped.extend((character == '@' && starts_a_word).then_some('\u{200b}'));
    }
    escaped
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Confirmed,
    /// The webhook is down or revoked, and may accept the message later.
    Unavailable,
    /// The message may have been posted, or is itself unacceptable.
    Abandoned,
}

struct WebhookSender {
    url: String,
    client: HttpClient,
    breaker: SharedCircuitBreaker,
}

impl WebhookSender {
    async fn run(self, cluster: Digest, mut receiver: mpsc::Receiver<ChatEvent>, dropped: Arc<AtomicUsize>) {
        let mut events: Vec<ChatEvent> = Vec::new();
        while !events.is_empty() || receiver.recv_many(&mut events, QUEUE_CAPACITY).await > 0 {
            let unlisted =
                events.len().saturating_sub(EVENTS_PER_MESSAGE) + dropped.swap(0, Ordering::Relaxed);
            // In a burst, the events that need a person come first.
            events.sort_by_key(|event| event.urgency);
            // The newest pages describe the current state.
            let pages = events.partition_point(|event| event.urgency == Urgency::Page);
            events.drain(..pages.saturating_sub(EVENTS_PER_MESSAGE));
            events.truncate(EVENTS_PER_MESSAGE);
            let lines = Vec::from_iter(events.iter().map(|event| event.text.as_str()));
            let mut text = format!("quorate cluster {:.8}\n{}", cluster.to_string(), lines.join("\n"));
            if unlisted > 0 {
                text += &format!(
                    "\nMore events: {unlisted}. Run `quorate status`, `quorate history` and `quorate review`"
                );
            }
            let delivery = self.post(&text).await;
            let count = events.len() + unlisted;
            let keeps_pages = delivery == Delivery::Unavailable && !receiver.is_closed();
            events.retain(|event| keeps_pages && event.urgency == Urgency::Page);
            // Old pages must leave space for new ones.
            events.drain(..events.len().saturating_sub(EVENTS_PER_MESSAGE / 2));
            if delivery != Delivery::Confirmed {
                dropped.fetch_add(count - events.len(), Ordering::Relaxed);
            }
            tokio::time::sleep(MESSAGE_INTERVAL).await;
            events.extend(std::iter::from_fn(|| receiver.try_recv().ok()).take(QUEUE_CAPACITY));
        }
    }

    async fn post(&self, text: &str) -> Delivery {
        let body = serde_json::json!({ "text": text }).to_string();
        let deadline = Instant::now() + RETRY_PERIOD;
        while Instant::now() < deadline {
            let attempt = self.breaker.wait_and_start().await;
            match self
                .client
                .post(&self.url, "application/json", body.clone().into_bytes(), RESPONSE_LIMITS)
                .await
            {
                Ok(response) if response.status.is_success() => {
                    attempt.record_success();
                    return Delivery::Confirmed;
                }
                Ok(response) => {
                    attempt.record_failure(
                        format_args!("the webhook responded with {}", response.status),
                        response.retry_after,
                    );
                    match response.status.as_u16() {
                        429 | 500.. => {}
                        401 | 403 | 404 | 410 => return Delivery::Unavailable,
                        _ => return Delivery::Abandoned,
                    }
                }
                Err(error) => {
                    // Once connected, the message may have been posted, so a retry could post it twice.
                    let may_be_posted = !error.is_connect_error();
                    attempt.record_failure(error.with_address("the webhook"), None);
                    if may_be_posted {
                        return Delivery::Abandoned;
                    }
                }
            }
        }
        Delivery::Unavailable
    }
}

#[cfg(test)]
mod tests {
    use super::{Arc, AtomicUsize, Digest, Ordering, Urgency, WebhookQueue, mpsc};
    use axum::http::StatusCode;

    #[tokio::test]
    async fn a_page_is_posted_once_a_revoked_webhook_works_again() {
        let (sender, mut bodies) = mpsc::channel(8);
        let requests = Arc::new(AtomicUsize::new(0));
        let chat = axum::Router::new().fallback(async move |body: String| {
            sender.send(body).await.expect("the test is waiting");
            if requests.fetch_add(1, Ordering::Relaxed) == 0 { StatusCode::NOT_FOUND } else { StatusCode::OK }
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(axum::serve(listener, chat).into_future());
        let queue = WebhookQueue::start(&url, Digest::of(b"cluster"), false);
        queue.push(Urgency::Page, "first page".to_owned());
        queue.push(Urgency::Routine, "applied".to_owned());
        bodies.recv().await;
        queue.push(Urgency::Page, "second page".to_owned());
        let body = bodies.recv().await.expect("the server runs");
        assert!(body.contains(r"first page\nsecond page\nMore events: 1."), "{body}");
        (0..25).for_each(|number| queue.push(Urgency::Page, format!("page {number}")));
        let body = bodies.recv().await.expect("the server runs");
        assert!(body.contains(r"page 24\nMore events: 5."), "{body}");
    }

    #[test]
    fn names_cannot_mention_people_or_add_links() {
        let escaped = super::escape_chat_text("<!channel> @all [a](http://b) `c` & failing@etl/a");
        assert_eq!(escaped, "&lt;!channel&gt; @\u{200b}all [a]\u{200b}(http://b) 'c' &amp; failing@etl/a");
    }
}
