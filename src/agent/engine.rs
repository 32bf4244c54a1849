//! How many targets of one engine are read or changed at once, and how often routine reads begin. A target sends one request at a time,
//! so this bounds requests.
//!
//! Invariant: targets that failed last time and routine readings together take at most half of the turns, so that they cannot keep
//! a healthy target's plan waiting.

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

use crate::actuator::ActuatorError;

/// How long an engine's `Retry-After` is heeded.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// How many routine reads begin in a second by default. 500 targets are then all read within 25 s.
const READS_PER_SECOND: NonZeroU16 = NonZeroU16::new(20).expect("not zero");

/// An engine's turns. Copies share them.
#[derive(Clone, Debug)]
pub struct Engine {
    name: Arc<str>,
    turns: Arc<Semaphore>,
    low_turns: Arc<Semaphore>,
    paused_until: Arc<Mutex<Option<Instant>>>,
    /// The time between two routine reads.
    read_gap: Duration,
    /// When the next one may begin. The lock is the queue.
    next_read: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

/// Whether a target may take any turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    Normal,
    Low,
}

/// Lets one target talk to the engine until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    _permits: (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
}

impl Engine {
    /// An engine that gets at most so many requests at once. Status and metrics show its name.
    #[must_use]
    pub fn new(name: &str, at_once: NonZeroU16) -> Self {
        let at_once = usize::from(at_once.get());
        Self {
            name: name.into(),
            turns: Arc::new(Semaphore::new(at_once)),
            low_turns: Arc::new(Semaphore::new((at_once / 2).max(1))),
            paused_until: Arc::default(),
            read_gap: Duration::from_secs(1) / u32::from(READS_PER_SECOND.get()),
            next_read: Arc::default(),
        }
    }

    /// Sets how many routine reads may begin in a second. Plans are not limited by it.
    #[must_use]
    pub fn with_reads_per_second(self, reads: NonZeroU16) -> Self {
        Self { read_gap: Duration::from_secs(1) / u32::from(reads.get()), ..self }
    }

    /// Waits until the next routine read may begin, and for a turn.
    pub(crate) async fn routine_turn(&self) -> Turn {
        let mut next_read = self.next_read.lock().await;
        if let Some(at) = *next_read {
            tokio::time::sleep_until(at).await;
        }
        let turn = self.turn(Priority::Low).await;
        *next_read = Some(Instant::now() + self.read_gap);
        turn
    }

    pub(crate) fn of_one_target() -> Self {
        Self::new("engine", NonZeroU16::MIN)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Waits for a turn: first come, first served.
    pub(crate) async fn turn(&self, priority: Priority) -> Turn {
        let low = match priority {
            Priority::Low => Some(acquire(&self.low_turns).await),
            Priority::Normal => None,
        };
        let permit = acquire(&self.turns).await;
        let paused_until = *self.paused_until.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(until) = paused_until {
            tokio::time::sleep_until(until).await;
        }
        Turn { _permits: (permit, low) }
    }

    /// A rate limit holds for all targets, whichever of them met it.
    pub(crate) fn heed(&self, error: &ActuatorError) {
        if let ActuatorError::EngineRefused {
            status: StatusCode::TOO_MANY_REQUESTS,
            retry_after: Some(pause),
            ..
        } = error
        {
            let mut until = self.paused_until.lock().unwrap_or_else(PoisonError::into_inner);
            *until = (*until).max(Some(Instant::now() + LONGEST_PAUSE.min(*pause)));
        }
    }
}

async fn acquire(turns: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(turns).acquire_owned().await.expect("nobody closes it")
}

#[cfg(test)]
mod tests {
    use std::{num::NonZeroU16, time::Duration};

    use axum::http::StatusCode;

    use super::{ActuatorError, Engine, Priority, Turn};

    async fn at_once(engine: &Engine, priority: Priority) -> Option<Turn> {
        tokio::time::timeout(Duration::ZERO, engine.turn(priority)).await.ok()
    }

    #[tokio::test]
    async fn failing_targets_leave_half_of_the_turns_and_a_rate_limit_holds_for_all() {
        let engine = Engine::new("engine", NonZeroU16::new(4).expect("not zero"));
        let mut turns = Vec::new();
        for priority in [[Priority::Low; 3], [Priority::Normal; 3]].concat() {
            turns.push(at_once(&engine, priority).await);
        }
        let given: Vec<bool> = turns.into_iter().map(|turn| turn.is_some()).collect();
        assert_eq!(given, [true, true, false, true, true, false]);
        for (status, goes_on) in
            [(StatusCode::SERVICE_UNAVAILABLE, true), (StatusCode::TOO_MANY_REQUESTS, false)]
        {
            let (doing, said, retry_after) = (String::new(), String::new(), Some(Duration::from_secs(60)));
            engine.heed(&ActuatorError::EngineRefused { doing, status, said, next: "", retry_after });
            assert_eq!(at_once(&engine, Priority::Normal).await.is_some(), goes_on, "{status}");
        }
    }
}
