//! The task that stores the state, sends each destination's next request, and calls the heartbeat.
//!
//! Each destination has at most one request in flight. Invariant: a page is stored before it is sent, so a restart
//! cannot lose its end.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{Shared, lock};
use crate::{
    PagerSettings, Sender, StateFile, Text,
    address::{Response, SuccessBody},
    own_incidents,
    settings::Service,
    wire,
};
use quorate_paging::{Ending, Incident, Notification, Outcome};
use quorate_runtime::{
    clock::steady_clock,
    dependencies::{InFlightAttempt, SharedCircuitBreaker},
    http::client::HttpClient,
};
use quorate_types::{Millis, UnixMillis};

const LOG_TARGET: &str = "quorate::pager";

/// The time between two passes, and between two requests to one destination. Slack accepts one message a second.
const INTERVAL: Duration = Duration::from_secs(1);
/// The age of the newest assessment from which the sender counts as hung.
const MAX_ASSESSMENT_AGE: Duration = Duration::from_secs(120);
/// How long a test page stays open. Alertmanager waits 30 s by default before it notifies anyone.
const TEST_DURATION: Millis = Millis::from_secs(120);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct DeliveryTask {
    settings: PagerSettings,
    sender: Sender,
    file: StateFile,
    shared: Arc<Mutex<Shared>>,
    client: HttpClient,
    /// One for each destination, in the order of the settings.
    links: Vec<Link>,
    requests: JoinSet<Finished>,
    heartbeats: JoinSet<()>,
    next_heartbeat: Instant,
}

/// The state that decides when a destination may get a request.
struct Link {
    breaker: SharedCircuitBreaker,
    /// The earliest time of the next request.
    not_before: Instant,
}

struct Finished {
    index: usize,
    attempt: InFlightAttempt,
    sent: Notification,
    response: Response,
}

impl DeliveryTask {
    pub(super) fn new(
        settings: PagerSettings,
        sender: Sender,
        file: StateFile,
        shared: Arc<Mutex<Shared>>,
        breakers: impl Iterator<Item = SharedCircuitBreaker>,
    ) -> Self {
        Self {
            settings,
            sender,
            file,
            shared,
            client: HttpClient::new(),
            links: breakers.map(|breaker| Link { breaker, not_before: Instant::now() }).collect(),
            requests: JoinSet::new(),
            heartbeats: JoinSet::new(),
            next_heartbeat: Instant::now(),
        }
    }

    /// Delivers until `stop` is set or its sender is dropped, and then sends what is still due.
    pub(super) async fn run(mut self, mut stop: watch::Receiver<bool>) {
        loop {
            let is_stopping = *stop.borrow_and_update() || stop.has_changed().is_err();
            self.reconcile().await;
            if is_stopping {
                // Send the pages' pending changes now, without their usual interval.
                lock(&self.shared).dispatcher.hurry();
            }
            self.start_requests();
            // A destination that is between two requests may have more to send, so stopping waits for it.
            let is_rate_limited = self.links.iter().any(|link| Instant::now() < link.not_before);
            if is_stopping && self.requests.is_empty() && !is_rate_limited {
                return;
            }
            tokio::select! {
                Some(Ok(finished)) = self.requests.join_next() => self.finish(finished),
                _ = stop.changed(), if !is_stopping => {}
                () = sleep(INTERVAL) => {}
            }
        }
    }

    /// Passes all open incidents to the dispatcher: those of the process's latest assessment, and those about
    /// paging itself. Also calls the heartbeat URL, and saves the state file if anything has changed.
    async fn reconcile(&mut self) {
        let now = steady_clock();
        let (changes, sender_state, delivery_state, exit) = {
            let shared = Arc::clone(&self.shared);
            let mut shared = lock(&shared);
            let failing_destinations = self.lasting_failures(&shared);
            let assessment_age = shared.assessed.elapsed();
            // The heartbeat stops if a page could be missed, so that an external monitor notices.
            let is_assessing = shared.assessment.is_working && assessment_age < HEARTBEAT_INTERVAL;
            let is_delivering = failing_destinations.is_empty() && !shared.assessment.is_other_sender_failing;
            if is_assessing && is_delivering {
                self.call_heartbeat();
            }
            let assessed_at = now.minus(Millis::from_secs(assessment_age.as_secs()));
            let hung = (assessment_age > MAX_ASSESSMENT_AGE)
                .then(|| own_incidents::hung_sender(&self.sender, assessed_at));
            let has_delivery_changed = shared.dispatch(&failing_destinations, hung.as_ref(), now);
            // `changes` numbers the versions of the state, and `stored_changes` is the version on disk.
            // `assessment.state` is set if the process has new state of its own to store.
            if has_delivery_changed || shared.assessment.state.is_some() {
                shared.changes += 1;
            }
            if shared.changes == shared.stored_changes {
                return;
            }
            (
                shared.changes,
                shared.assessment.state.take(),
                shared.dispatcher.state().clone(),
                shared.exit.clone(),
            )
        };
        let is_saved = self.file.save(sender_state, delivery_state, exit).await;
        self.record_save(is_saved, changes, now);
    }

    /// Records the outcome of an attempt to save the state with this `version`.
    fn record_save(&self, is_saved: bool, version: u64, now: UnixMillis) {
        let mut shared = lock(&self.shared);
        if is_saved {
            shared.stored_changes = version;
        }
        // A failed save raises a warning, which keeps the time of the first failure in a row.
        let since = shared.unsaved.as_ref().map_or(now, |warning| warning.message.since);
        shared.unsaved =
            self.file.error.clone().map(|error| own_incidents::unsaved_state(&self.sender, error, since));
    }

    /// Returns an incident for each destination whose deliveries keep failing, so that the others can report
    /// it.
    fn lasting_failures(&self, shared: &Shared) -> Vec<Incident> {
        let names = self.settings.receivers.iter().map(|receiver| &receiver.destination.name);
        let failures = names.filter_map(|name| Some((name, shared.dispatcher.failure(name)?)));
        let lasting = failures.filter(|(_, failure)| failure.is_lasting);
        lasting.map(|(name, failure)| own_incidents::failing_destination(name, failure)).collect()
    }

    /// Starts the next request of each destination that is not rate-limited, busy or backing off.
    fn start_requests(&mut self) {
        let now = steady_clock();
        for (index, (receiver, link)) in self.settings.receivers.iter().zip(&self.links).enumerate() {
            if Instant::now() < link.not_before {
                continue;
            }
            let Some(attempt) = link.breaker.try_start() else { continue };
            let Some(sent) = lock(&self.shared).dispatcher.next(&receiver.destination, now) else { continue };
            let text = Text::new(&sent, &self.sender, self.settings.omits_error_text, now);
            let body = wire::body(receiver, &sent, &text, &self.sender, now).to_string();
            let client = self.client.clone();
            let receiver = receiver.clone();
            self.requests.spawn(async move {
                let expected = match receiver.service {
                    Service::PagerDuty | Service::Alertmanager => SuccessBody::NoWebPage,
                    Service::Slack | Service::Teams => SuccessBody::Any,
                };
                let response = receiver
                    .address
                    .send(&client, Some(body), receiver.routing_key.as_deref(), expected)
                    .await;
                Finished { index, attempt, sent, response }
            });
        }
    }

    /// Records a response in the destination's circuit breaker and in the dispatcher.
    fn finish(&mut self, Finished { index, attempt, sent, response }: Finished) {
        let destination = &self.settings.receivers[index].destination;
        let mut shared = lock(&self.shared);
        match &response.outcome {
            Outcome::Delivered => {
                let has_recovered = attempt.record_success();
                if has_recovered {
                    tracing::info!(target: LOG_TARGET, destination = destination.name, "delivery works again");
                }
            }
            Outcome::Failed(error) | Outcome::Rejected(error) => {
                // Log only the first failure of an outage.
                if !self.links[index].breaker.is_down() {
                    tracing::warn!(target: LOG_TARGET, destination = destination.name, error, "cannot deliver; retrying");
                }
                attempt.record_failure(error, response.retry_after);
            }
        }
        self.links[index].not_before = Instant::now() + INTERVAL;
        shared.dispatcher.finish(destination, sent, response.outcome, steady_clock());
        shared.changes += 1;
    }

    /// Calls the heartbeat URL in the background, at most once in [`HEARTBEAT_INTERVAL`].
    fn call_heartbeat(&mut self) {
        let Some(address) = self.settings.heartbeat.clone() else { return };
        if Instant::now() < self.next_heartbeat {
            return;
        }
        self.next_heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
        // Remove the previous call from the set. It has finished or timed out by now.
        self.heartbeats.try_join_next();
        let client = self.client.clone();
        self.heartbeats.spawn(async move {
            let body = None;
            let secret = None;
            let response = address.send(&client, body, secret, SuccessBody::Any).await;
            if let Outcome::Failed(error) | Outcome::Rejected(error) = response.outcome {
                tracing::warn!(target: LOG_TARGET, error, "cannot call the heartbeat URL");
            }
        });
    }
}

impl Shared {
    /// Passes all open incidents to the dispatcher, and returns whether its state must be stored. `hung` is the
    /// incident for a process that has stopped assessing.
    fn dispatch(
        &mut self,
        failing_destinations: &[Incident],
        hung: Option<&Incident>,
        now: UnixMillis,
    ) -> bool {
        if self.is_removed {
            return self.dispatcher.update([], |_| Ending::Removed, now);
        }
        let Self { dispatcher, assessment, test, exit, unsaved, .. } = self;
        test.take_if(|test| now.since(test.message.since) >= TEST_DURATION);
        let endings = std::mem::take(&mut assessment.endings);
        let ending = |key: &str| match endings.get(key) {
            Some(ending) => *ending,
            // The sender gives no reasons for delivery's own pages, which end only by recovery.
            None if own_incidents::is_own(key) => Ending::Recovered,
            None => Ending::Removed,
        };
        // Besides a test page, these report a hung process, an exit with an error, and an unsaved state file.
        let own_incidents = [hung, test.as_ref(), exit.as_ref(), unsaved.as_ref()];
        let open = assessment
            .incidents
            .iter()
            .chain(failing_destinations)
            .chain(own_incidents.into_iter().flatten());
        dispatcher.update(open, ending, now)
    }
}
