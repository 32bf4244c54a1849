//! Decides when a request to an engine may start: after the engine's `Retry-After`, and within a budget.
//!
//! Invariant: with a budget, no period of one minute has more requests than the budget allows.

use std::{
    collections::VecDeque,
    num::NonZeroU16,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

/// The longest `Retry-After` delay that is honored, so that one wrong header cannot stop all reads for long.
pub(super) const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);
/// A minute, and a margin for requests that reach the engine after different delays.
const BUDGET_PERIOD: Duration = Duration::from_secs(61);

/// Delays the requests to one engine, to keep within a budget and to obey its `Retry-After` headers.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    paused_until: Mutex<Option<Instant>>,
    /// Waiting requests queue on this lock, so they start in order.
    budget: tokio::sync::Mutex<Budget>,
}

#[derive(Debug, Default)]
struct Budget {
    per_minute: Option<NonZeroU16>,
    /// The start times of the latest requests, oldest first.
    starts: VecDeque<Instant>,
}

impl Throttle {
    pub(super) async fn set_budget(&self, per_minute: Option<NonZeroU16>) {
        self.budget.lock().await.per_minute = per_minute;
    }

    /// Waits until the budget allows another request, and counts it.
    pub(super) async fn spend(&self) {
        let mut budget = self.budget.lock().await;
        let Some(per_minute) = budget.per_minute else { return };
        while budget.starts.len() >= usize::from(per_minute.get()) {
            tokio::time::sleep_until(budget.starts[0] + BUDGET_PERIOD).await;
            budget.starts.pop_front();
        }
        budget.starts.push_back(Instant::now());
    }

    /// Holds back all requests for `wait`, up to [`MAX_RETRY_AFTER`]. It never shortens a pause that is in
    /// effect.
    pub(super) fn pause_for(&self, wait: Duration) {
        let mut until = self.paused_until.lock().unwrap_or_else(PoisonError::into_inner);
        *until = (*until).max(Some(Instant::now() + wait.min(MAX_RETRY_AFTER)));
    }

    /// Returns how much remains of the wait that the engine has asked for.
    pub(super) fn remaining_pause(&self) -> Option<Duration> {
        let until = (*self.paused_until.lock().unwrap_or_else(PoisonError::into_inner))?;
        let remaining = until.saturating_duration_since(Instant::now());
        (!remaining.is_zero()).then_some(remaining)
    }
}
