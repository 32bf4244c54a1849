//! Circuit breakers that tasks can share. Each adds a clock, a source of randomness, the dependency's name
//! and its last error.
//!
//! Invariant: an attempt that is dropped, for example because its task is cancelled, does not block other
//! attempts.

use std::{
    fmt::Display,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use serde::{Deserialize, Serialize};

use crate::{
    circuit_breaker::{AttemptToken, CircuitBreaker, CircuitBreakerLimits, DependencyState},
    clock::{Stopwatch, wall_clock},
};
use quorate_types::{Millis, UnixMillis};

/// The interval at which to poll a circuit breaker that has the maximum number of attempts in flight.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A circuit breaker that several tasks can share.
#[derive(Clone, Debug)]
pub struct SharedCircuitBreaker(Arc<SharedBreakerInner>);

#[derive(Debug)]
struct SharedBreakerInner {
    name: String,
    clock: Stopwatch,
    state: Mutex<SharedBreakerState>,
}

#[derive(Debug)]
struct SharedBreakerState {
    breaker: CircuitBreaker,
    last_error: Option<String>,
    /// The wall-clock time at which the dependency last came up or went down.
    since: Option<UnixMillis>,
    /// The wall-clock time of the next attempt.
    next_try: Option<UnixMillis>,
}

/// The current status of one dependency of the process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "EdgeStatus"))]
pub struct DependencyStatus {
    /// The name of the dependency.
    pub name: String,
    /// Whether the dependency is up or down.
    pub state: DependencyState,
    /// When the dependency last came up or went down, by this process's clock. Absent until the first attempt
    /// completes.
    pub since_ms: Option<UnixMillis>,
    /// The most recent error, if any. It is kept after the dependency recovers.
    pub trouble: Option<String>,
    /// When the next retry is due. Absent while the dependency is up.
    pub next_try_ms: Option<UnixMillis>,
    /// The number of attempts completed since the process started.
    pub attempts: u64,
    /// The number of attempts that failed since the process started.
    pub failures: u64,
}

impl SharedCircuitBreaker {
    #[must_use]
    pub fn new(name: impl Into<String>, limits: CircuitBreakerLimits) -> Self {
        let state = Mutex::new(SharedBreakerState {
            breaker: CircuitBreaker::new(limits),
            last_error: None,
            since: None,
            next_try: None,
        });
        Self(Arc::new(SharedBreakerInner { name: name.into(), clock: Stopwatch::start(), state }))
    }

    /// Sets how the backoff grows.
    #[must_use]
    pub fn with_curve(self, curve: crate::circuit_breaker::RetryCurve) -> Self {
        self.lock().breaker.set_curve(curve);
        self
    }

    /// Starts an attempt, or returns `None` if none is allowed now.
    #[must_use]
    pub fn try_start(&self) -> Option<InFlightAttempt> {
        let attempt = self.lock().breaker.try_start(|| self.now())?;
        Some(InFlightAttempt { breaker: self.clone(), attempt: Some(attempt) })
    }

    /// Waits until an attempt is allowed, then starts it.
    pub async fn wait_and_start(&self) -> InFlightAttempt {
        loop {
            match self.try_start() {
                Some(attempt) => return attempt,
                None => tokio::time::sleep(self.remaining_backoff().max(BUSY_POLL_INTERVAL)).await,
            }
        }
    }

    /// Returns the remaining backoff. Attempts in flight may delay the next attempt further.
    #[must_use]
    pub fn remaining_backoff(&self) -> Duration {
        Duration::from_millis(self.lock().breaker.remaining_backoff(self.now()).as_millis())
    }

    /// Ends the backoff early. Call this when there is another sign that the dependency may have recovered.
    pub fn end_backoff(&self) {
        self.lock().breaker.end_backoff(self.now());
    }

    #[must_use]
    pub fn is_down(&self) -> bool {
        matches!(self.lock().breaker.state(), DependencyState::Away | DependencyState::Probing)
    }

    #[must_use]
    pub fn status(&self) -> DependencyStatus {
        let shared = self.lock();
        let (attempts, failures) = shared.breaker.attempt_and_failure_counts();
        DependencyStatus {
            name: self.0.name.clone(),
            state: shared.breaker.state(),
            since_ms: shared.since,
            trouble: shared.last_error.clone(),
            next_try_ms: shared.next_try,
            attempts,
            failures,
        }
    }

    /// Returns the time on the circuit breaker's monotonic clock.
    fn now(&self) -> Millis {
        self.0.clock.elapsed()
    }

    fn lock(&self) -> MutexGuard<'_, SharedBreakerState> {
        // Poisoning is harmless: each update leaves the state consistent, even after a panic.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Encodes whether each dependency is up, and its numbers of attempts and failures. The metrics call a
/// dependency an `edge`.
pub fn encode_dependency_metrics(
    encoder: &mut DescriptorEncoder<'_>,
    dependencies: &[DependencyStatus],
) -> Result<(), std::fmt::Error> {
    let help = "1 while the dependency is up, otherwise 0";
    let mut up = encoder.encode_descriptor("edge_up", help, None, MetricType::Gauge)?;
    for dependency in dependencies {
        let labels = [("edge", dependency.name.as_str())];
        ConstGauge::new(u64::from(dependency.state == DependencyState::Up))
            .encode(up.encode_family(&labels)?)?;
    }
    type CounterGetter = fn(&DependencyStatus) -> u64;
    let counts: [(&str, &str, CounterGetter); 2] = [
        ("edge_attempts", "Completed attempts to reach the dependency", |dependency| dependency.attempts),
        ("edge_failures", "Failed attempts to reach the dependency", |dependency| dependency.failures),
    ];
    for (name, help, count) in counts {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for dependency in dependencies {
            let labels = [("edge", dependency.name.as_str())];
            ConstCounter::new(count(dependency)).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

/// An attempt in flight. If it is dropped without an outcome, it counts as neither a success nor a failure.
#[derive(Debug)]
#[must_use]
pub struct InFlightAttempt {
    breaker: SharedCircuitBreaker,
    attempt: Option<AttemptToken>,
}

impl InFlightAttempt {
    /// Records that the attempt succeeded. Returns `true` if the dependency was down until now.
    pub fn record_success(mut self) -> bool {
        let Some(attempt) = self.attempt.take() else { return false };
        let mut shared = self.breaker.lock();
        let was_down = shared.breaker.record_success(attempt, || self.breaker.now());
        // The state changes on a recovery, and on the very first result.
        if was_down || shared.since.is_none() {
            shared.since = Some(wall_clock());
            shared.next_try = None;
        }
        was_down
    }

    /// Records that the attempt failed with the given error. `asked` is the retry delay that the dependency
    /// requested.
    pub fn record_failure(mut self, failure: impl Display, asked: Option<Duration>) {
        let asked = asked.map(|asked| Millis::new(u64::try_from(asked.as_millis()).unwrap_or(u64::MAX)));
        let now = self.breaker.now();
        // If no random number is available, the only effect is that the backoff has no jitter.
        let random = getrandom::u64().unwrap_or_default();
        if let Some(attempt) = self.attempt.take() {
            let mut shared = self.breaker.lock();
            let wall = wall_clock();
            let was_down = matches!(shared.breaker.state(), DependencyState::Away | DependencyState::Probing);
            if !was_down {
                shared.since = Some(wall); // This failure starts an outage.
            }
            shared.breaker.record_failure(attempt, now, asked, random);
            shared.next_try = Some(wall.plus(shared.breaker.remaining_backoff(now)));
            shared.last_error = Some(failure.to_string());
        }
    }
}

impl Drop for InFlightAttempt {
    fn drop(&mut self) {
        if let Some(attempt) = &self.attempt {
            self.breaker.lock().breaker.record_cancellation(attempt);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{CircuitBreakerLimits, DependencyState, SharedCircuitBreaker};
    use quorate_types::Millis;

    #[tokio::test]
    async fn a_breaker_reports_its_status_and_a_dropped_attempt_does_not_block_others() {
        let limits = CircuitBreakerLimits {
            at_once: 1,
            first: Millis::new(50),
            longest: Millis::new(50),
            longest_asked: Millis::ZERO,
        };
        let dependency = SharedCircuitBreaker::new("database", limits);
        drop(dependency.try_start().expect("no attempt is in flight"));
        dependency.try_start().expect("the other one was dropped").record_failure("it is away", None);
        let status = dependency.status();
        assert_eq!((status.name.as_str(), status.state), ("database", DependencyState::Away));
        assert_eq!((status.trouble.as_deref(), status.attempts, status.failures), (Some("it is away"), 1, 1));
        assert!(status.since_ms.is_some() && status.next_try_ms.is_some() && dependency.is_down());
        assert!(dependency.wait_and_start().await.record_success(), "the dependency was down");
        let status = dependency.status();
        assert_eq!((status.state, status.next_try_ms, status.failures), (DependencyState::Up, None, 1));
    }
}
