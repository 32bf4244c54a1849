//! Limits how many targets of one engine are read or changed concurrently, and the rate of routine reads
//! (periodic reads of a target's state). A target sends one request at a time, so this also bounds concurrent
//! requests.
//!
//! Invariant: routine reads and targets whose last attempt failed together hold at most half of the permits,
//! so they cannot delay a plan for a healthy target.

mod window;

use std::{
    num::NonZeroU16,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::http::StatusCode;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

use self::window::{ConcurrencyWindow, WindowSlot};
use quorate_engines::ActuatorError;
use quorate_runtime::{circuit_breaker::RetryCurve, http::client::HttpError};

/// The longest `Retry-After` delay that is honored.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);

/// The default number of periodic target state reads per second. At this rate, 500 targets are all read
/// within 25 s.
const READS_PER_SECOND: NonZeroU16 = NonZeroU16::new(20).expect("not zero");

/// The concurrency and rate limiter for one engine. Clones share the same limits.
#[derive(Clone, Debug)]
pub struct EngineLimiter {
    name: Arc<str>,
    permits: Arc<Semaphore>,
    low_priority_permits: Arc<Semaphore>,
    window: ConcurrencyWindow,
    pub(crate) retry_curve: RetryCurve,
    paused_until: Arc<Mutex<Option<Instant>>>,
    /// The minimum interval between two periodic reads of target state.
    read_interval: Duration,
    /// Whether `read_interval` was set for this engine, and is not the general default.
    has_own_rate: bool,
    /// The earliest start time of the next periodic read of a target's state. Readers queue on this lock.
    next_read: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

/// The priority of a request. Low-priority requests can use only half of the permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    Normal,
    Low,
}

/// A permit for one target to send requests to the engine. It is released on drop.
#[derive(Debug)]
pub(crate) struct EnginePermit {
    _slot: WindowSlot,
    _permits: (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
}

impl EngineLimiter {
    /// Creates a limiter that allows at most `at_once` concurrent requests. `name` appears in status output
    /// and metrics.
    #[must_use]
    pub fn new(name: &str, at_once: NonZeroU16) -> Self {
        let at_once = usize::from(at_once.get());
        Self {
            name: name.into(),
            permits: Arc::new(Semaphore::new(at_once)),
            // Half of the permits, but at least one, or a limit of 1 would block low-priority requests
            // forever.
            low_priority_permits: Arc::new(Semaphore::new((at_once / 2).max(1))),
            window: ConcurrencyWindow::new(at_once),
            retry_curve: RetryCurve::default(),
            paused_until: Arc::default(),
            read_interval: Duration::from_secs(1) / u32::from(READS_PER_SECOND.get()),
            has_own_rate: false,
            next_read: Arc::default(),
        }
    }

    /// Sets the maximum number of periodic target state reads started per second. The limit does not apply to
    /// requests that apply a plan.
    #[must_use]
    pub fn with_reads_per_second(self, reads: NonZeroU16) -> Self {
        Self { read_interval: Duration::from_secs(1) / u32::from(reads.get()), has_own_rate: true, ..self }
    }

    /// Sets how the delay between failed reads of a target grows.
    #[must_use]
    pub fn with_retry_curve(self, retry_curve: RetryCurve) -> Self {
        Self { retry_curve, ..self }
    }

    /// Waits until the rate limit allows the next periodic read of a target's state, then acquires a permit.
    pub(crate) async fn acquire_for_periodic_read(&self) -> EnginePermit {
        // The lock is held while waiting, so that readers start one after another.
        let mut next_read = self.next_read.lock().await;
        if let Some(at) = *next_read {
            tokio::time::sleep_until(at).await;
        }
        let permit = self.acquire_permit(Priority::Low).await;
        *next_read = Some(Instant::now() + self.read_interval);
        permit
    }

    /// Acquires a permit for a read by `quorate agent check`. The default rate does not apply, because it
    /// limits a load that never ends, and a check reads each target only once.
    pub(crate) async fn acquire_for_check(&self) -> EnginePermit {
        if self.has_own_rate {
            self.acquire_for_periodic_read().await
        } else {
            self.acquire_permit(Priority::Low).await
        }
    }

    pub(crate) fn for_single_target() -> Self {
        Self::new("engine", NonZeroU16::MIN)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Waits until a request may be sent to the engine, and returns a permit to hold during it. Waiters are
    /// served in FIFO order, except while the concurrency is reduced after an overload.
    pub(crate) async fn acquire_permit(&self, priority: Priority) -> EnginePermit {
        // A low-priority request needs a second permit, of which there are only half as many.
        let low_priority_permit = match priority {
            Priority::Low => Some(acquire(&self.low_priority_permits).await),
            Priority::Normal => None,
        };
        let permit = acquire(&self.permits).await;
        // The permits are a fixed limit. The concurrency window is a second one, which shrinks on overload.
        let slot = self.window.enter(priority == Priority::Low).await;
        // Honor the engine's latest `Retry-After`.
        let paused_until = *self.paused_until.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(until) = paused_until {
            tokio::time::sleep_until(until).await;
        }
        EnginePermit { _slot: slot, _permits: (permit, low_priority_permit) }
    }

    /// Returns whether the request timed out, in which case the engine may still execute it.
    pub(crate) const fn is_timeout(error: &ActuatorError) -> bool {
        matches!(
            error,
            ActuatorError::EngineRefused { status: StatusCode::GATEWAY_TIMEOUT, .. }
                | ActuatorError::Timeout { .. }
                | ActuatorError::NoAnswer { source: HttpError::Timeout { .. }, .. }
        )
    }

    /// Halves the concurrency after a timeout. Call this only for a target that was healthy until now,
    /// because repeated timeouts of one target do not indicate that the engine is overloaded.
    pub(crate) fn back_off_if_timeout(&self, error: &ActuatorError) {
        if Self::is_timeout(error) {
            self.window.shrink();
        }
    }

    /// Halves the concurrency after a 429, and pauses all requests if it has `Retry-After`.
    pub(crate) fn back_off(&self, error: &ActuatorError) {
        let ActuatorError::EngineRefused { status: StatusCode::TOO_MANY_REQUESTS, retry_after, .. } = error
        else {
            return;
        };
        self.window.shrink();
        if let Some(retry_after) = retry_after {
            let mut paused_until = self.paused_until.lock().unwrap_or_else(PoisonError::into_inner);
            let resume_at = Instant::now() + MAX_RETRY_AFTER.min(*retry_after);
            // A shorter `Retry-After` must not end an earlier pause.
            if paused_until.is_none_or(|earlier| earlier < resume_at) {
                *paused_until = Some(resume_at);
            }
        }
    }
}

async fn acquire(turns: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(turns).acquire_owned().await.expect("the semaphore is never closed")
}

#[cfg(test)]
mod tests {
    use std::{num::NonZeroU16, time::Duration};

    use axum::http::StatusCode;

    use super::{ActuatorError, EngineLimiter, EnginePermit, Priority};

    async fn try_acquire(engine: &EngineLimiter, priority: Priority) -> Option<EnginePermit> {
        tokio::time::timeout(Duration::ZERO, engine.acquire_permit(priority)).await.ok()
    }

    #[tokio::test]
    async fn failing_targets_use_at_most_half_the_permits_and_a_rate_limit_applies_to_all() {
        let engine = EngineLimiter::new("engine", NonZeroU16::new(4).expect("not zero"));
        let mut turns = Vec::new();
        for priority in [[Priority::Low; 3], [Priority::Normal; 3]].concat() {
            turns.push(try_acquire(&engine, priority).await);
        }
        let given: Vec<bool> = turns.into_iter().map(|turn| turn.is_some()).collect();
        assert_eq!(given, [true, true, false, true, true, false]);
        for (status, goes_on) in
            [(StatusCode::SERVICE_UNAVAILABLE, true), (StatusCode::TOO_MANY_REQUESTS, false)]
        {
            let (doing, output, retry_after) = (String::new(), String::new(), Some(Duration::from_secs(60)));
            engine.back_off(&ActuatorError::EngineRefused {
                doing,
                status,
                said: output,
                next: "",
                retry_after,
            });
            assert_eq!(try_acquire(&engine, Priority::Normal).await.is_some(), goes_on, "{status}");
        }
    }
}
