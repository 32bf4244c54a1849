//! The sender's handle to delivery. It takes the open incidents, events, silences and tests.
//!
//! Invariant: every method returns without waiting for a destination, except the one that tests them.

mod task;
#[cfg(test)]
mod tests;

use serde_json::value::RawValue;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

use self::task::DeliveryTask;
use crate::{PagerSettings, Sender, StateFile, address::REQUEST_TIMEOUT, own_incidents};
use quorate_paging::{Dispatcher, Ending, Event, Incident, MAX_SILENCES, Page, Silence};
use quorate_runtime::{
    circuit_breaker::CircuitBreakerLimits, clock::steady_clock, dependencies::SharedCircuitBreaker,
};
use quorate_types::{Millis, UnixMillis};

const BACKOFF: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 1,
    first: Millis::from_secs(1),
    longest: Millis::from_secs(30),
    longest_asked: Millis::from_secs(300),
};

/// The longest silence. A forgotten one must not hide a pipeline for good.
pub const MAX_SILENCE: Millis = Millis::from_secs(30 * 86_400);
/// The longest name of a silence. It exceeds that of any policy's instance or pipeline.
const MAX_NAME_BYTES: usize = 512;
/// How long a request waits for its silence to be stored, and a process for its last requests.
const FLUSH_WAIT: Duration = Duration::from_secs(3);
/// How long a removed sender tries to end its pages. A destination gets one request a second, and no later
/// process will send the rest.
const REMOVAL_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The result of one check by the sender.
#[derive(Debug, Default)]
pub struct Assessment {
    /// Everything that is wrong now.
    pub incidents: Vec<Incident>,
    /// Why the pages that have just ended did so, by their keys.
    pub endings: BTreeMap<String, Ending>,
    /// The sender's own state, if it has changed. It is stored before anything is sent.
    pub state: Option<Box<RawValue>>,
    /// Whether the sender can see what it watches. The heartbeat stops while it cannot.
    pub is_working: bool,
    /// Whether another process that this heartbeat stands for cannot deliver its pages. That also stops it.
    pub is_other_sender_failing: bool,
}

/// Whether a test page has reached one destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestResult {
    pub destination: String,
    pub error: Option<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SilenceError {
    #[error("a name must be one line of 1 to {MAX_NAME_BYTES} bytes")]
    InvalidName,
    #[error("no silence is called {name:?}; the silences are: {known}")]
    NotFound { name: String, known: String },
    #[error("a silence can last for at most 30 days")]
    TooLong,
    #[error("there are already {MAX_SILENCES} silences; end some, or use a name with `*`")]
    TooMany,
    #[error("the silence applies, but cannot be stored, so a restart would end it; check the disk")]
    NotStored,
}

/// Delivery runs until [`Pager::stop`] is called, or the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Pager {
    shared: Arc<Mutex<Shared>>,
    /// Wakes the task. It is true once the task should end.
    stop: watch::Sender<bool>,
    sender: Sender,
    breakers: Vec<(String, SharedCircuitBreaker)>,
}

#[derive(Debug)]
struct Shared {
    dispatcher: Dispatcher,
    assessment: Assessment,
    assessed: Instant,
    test: Option<Incident>,
    exit: Option<Incident>,
    /// The warning that the state cannot be saved.
    unsaved: Option<Incident>,
    /// Whether the sender will never run again, so that all its pages must end.
    is_removed: bool,
    /// Counts the changes that must be stored, and how many of them are.
    changes: u64,
    stored_changes: u64,
}

impl Pager {
    /// Starts the delivery task. `first_assessment` must list the incidents that the stored state has
    /// open, or their pages would end.
    #[must_use]
    pub fn start(
        settings: PagerSettings,
        sender: Sender,
        mut file: StateFile,
        first_assessment: Assessment,
    ) -> Self {
        let destinations =
            Vec::from_iter(settings.receivers.iter().map(|receiver| receiver.destination.clone()));
        let breakers = destinations.iter().map(|destination| {
            (destination.name.clone(), SharedCircuitBreaker::new(&destination.name, BACKOFF))
        });
        let breakers = Vec::from_iter(breakers);
        let dispatcher = Dispatcher::new(
            destinations,
            settings.routes.clone(),
            file.take_delivery_state(),
            steady_clock(),
        );
        let shared = Shared {
            dispatcher,
            assessment: first_assessment,
            assessed: Instant::now(),
            test: None,
            exit: file.exit(),
            unsaved: None,
            is_removed: false,
            changes: 0,
            stored_changes: 0,
        };
        let (stop, stopping) = watch::channel(false);
        let pager = Self { shared: Arc::new(Mutex::new(shared)), stop, sender: sender.clone(), breakers };
        let task =
            DeliveryTask::new(settings, sender, file, Arc::clone(&pager.shared), pager.circuit_breakers());
        tokio::spawn(task.run(stopping));
        pager
    }

    pub fn circuit_breakers(&self) -> impl Iterator<Item = SharedCircuitBreaker> {
        self.breakers.iter().map(|(_, breaker)| breaker.clone())
    }

    #[must_use]
    pub const fn has_destinations(&self) -> bool {
        !self.breakers.is_empty()
    }

    /// Replaces the open incidents. Call it at least every few seconds: a sender that stops doing so pages.
    pub fn publish(&self, mut assessment: Assessment) {
        let mut shared = lock(&self.shared);
        // A working process ends the page about its predecessor's exit, unless it is itself about to exit.
        if assessment.is_working && !*self.stop.borrow() {
            shared.exit = None;
        }
        // The task may not have processed the previous assessment, so keep its endings and its unsaved state.
        let mut endings = std::mem::take(&mut shared.assessment.endings);
        endings.append(&mut assessment.endings);
        let state = assessment.state.or(shared.assessment.state.take());
        shared.assessment = Assessment { endings, state, ..assessment };
        shared.assessed = Instant::now();
    }

    pub fn push_event(&self, event: &Event) {
        lock(&self.shared).dispatcher.push_event(event);
    }

    /// Returns why the state could not be saved at the latest attempt.
    #[must_use]
    pub fn save_error(&self) -> Option<String> {
        lock(&self.shared).unsaved.as_ref()?.message.errors.first().cloned()
    }

    /// Returns whether a destination keeps failing.
    #[must_use]
    pub fn is_delivery_failing(&self) -> bool {
        let shared = lock(&self.shared);
        let mut failures = self.breakers.iter().filter_map(|(name, _)| shared.dispatcher.failure(name));
        failures.any(|failure| failure.is_lasting)
    }

    #[must_use]
    pub fn silences(&self) -> Vec<Silence> {
        lock(&self.shared).dispatcher.silences().to_vec()
    }

    /// Silences the subjects with a matching name for `duration`, and returns until when. A duration of zero ends the
    /// silence with that name.
    pub async fn silence(
        &self,
        name: &str,
        duration: Millis,
        reason: &str,
    ) -> Result<UnixMillis, SilenceError> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
            return Err(SilenceError::InvalidName);
        }
        let known = Vec::from_iter(self.silences().into_iter().map(|silence| silence.name));
        let ends_silence = duration == Millis::ZERO;
        if ends_silence && !known.iter().any(|known| known == name) {
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            return Err(SilenceError::NotFound { name: name.to_owned(), known });
        }
        if duration > MAX_SILENCE {
            return Err(SilenceError::TooLong);
        }
        let now = steady_clock();
        let until = now.plus(duration);
        let silence = Silence { name: name.to_owned(), until, reason: reason.to_owned() };
        let change_number = lock(&self.shared).set_silence(silence, now)?;
        // Confirm only a silence that would survive a restart.
        let is_stored = self.wait_for(FLUSH_WAIT, |shared| shared.stored_changes >= change_number).await;
        if is_stored { Ok(until) } else { Err(SilenceError::NotStored) }
    }

    /// Sends a test page to every destination, and waits until each has accepted or refused it.
    pub async fn send_test(&self) -> Vec<TestResult> {
        let test = own_incidents::test(steady_clock());
        let key = test.key.clone();
        lock(&self.shared).test = Some(test);
        let failures_before =
            Vec::from_iter(self.circuit_breakers().map(|breaker| breaker.status().failures));
        // A destination that is backing off must be tried now too.
        self.circuit_breakers().for_each(|breaker| breaker.end_backoff());
        let has_arrived =
            |shared: &Shared, name: &str| shared.dispatcher.page(name, &key).is_some_and(Page::has_arrived);
        let have_all_responded = |shared: &Shared| {
            let mut destinations = self.breakers.iter().zip(&failures_before);
            destinations.all(|((name, breaker), before)| {
                has_arrived(shared, name) || breaker.status().failures > *before
            })
        };
        self.wait_for(REQUEST_TIMEOUT + FLUSH_WAIT, have_all_responded).await;
        let shared = lock(&self.shared);
        let result = |name: &String| {
            let error =
                shared.dispatcher.failure(name).map_or("it has not responded yet", |failure| &failure.error);
            TestResult {
                destination: name.clone(),
                error: (!has_arrived(&shared, name)).then(|| error.to_owned()),
            }
        };
        self.breakers.iter().map(|(name, _)| result(name)).collect()
    }

    /// Pages for an error that ends the process, and stops. A supervisor may never start it again.
    pub async fn stop_for_error(&self, error: String) {
        {
            let mut shared = lock(&self.shared);
            shared.exit = Some(own_incidents::failed_sender(&self.sender, error, steady_clock()));
            shared.changes += 1;
            self.stop.send_replace(true);
        }
        self.stop().await;
    }

    /// Ends all pages as removed, discards the sender's state, and stops. Returns whether every destination has
    /// confirmed the ends. The others stay in the state file.
    pub async fn stop_as_removed(&self) -> bool {
        {
            let mut shared = lock(&self.shared);
            shared.is_removed = true;
            shared.exit = None;
            shared.assessment =
                Assessment { state: Some(RawValue::NULL.to_owned()), ..Assessment::default() };
        }
        let have_ended = self.wait_for(REMOVAL_WAIT, |shared| shared.dispatcher.have_all_pages_ended()).await;
        self.stop().await;
        have_ended
    }

    /// Sends what is due and stores the state, for a few seconds at most.
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        drop(tokio::time::timeout(FLUSH_WAIT, self.stop.closed()).await);
    }

    /// Wakes the delivery task, and polls until `is_done` holds. Returns `false` if `limit` passes first.
    async fn wait_for(&self, limit: Duration, is_done: impl Fn(&Shared) -> bool) -> bool {
        self.stop.send_modify(|_| {}); // Wakes the task.
        let deadline = Instant::now() + limit;
        while !is_done(&lock(&self.shared)) {
            if Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }
}

impl Shared {
    /// Adds or replaces a silence, and returns the number of this change. `stored_changes` reaches that number once
    /// the delivery task has saved it.
    fn set_silence(&mut self, silence: Silence, now: UnixMillis) -> Result<u64, SilenceError> {
        // A silence with the same name is replaced, so it does not count towards the limit.
        let others = self.dispatcher.silences().iter().filter(|known| known.name != silence.name).count();
        if others >= MAX_SILENCES {
            return Err(SilenceError::TooMany);
        }
        self.dispatcher.set_silence(silence, now);
        self.changes += 1;
        Ok(self.changes)
    }
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
