//! A pool's size and its recent increases, from which the number of ready workers is estimated.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::zero::AtLeastZero as _;

/// The time from a window's end until an agent has applied the plan for it, in seconds.
pub(super) const PLAN_DELAY: f64 = 7.0;
/// The number of increases that are remembered. Older ones count as ready.
pub(super) const MAX_INCREASES: usize = 32;
/// The time constant with which the count of recent changes decays, in seconds.
const CHANGE_MEMORY: f64 = 7200.0;

/// Workers that were requested at the same time.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Increase {
    pub(super) at: f64,
    pub(super) workers: f64,
}

/// A pool's size as a scaler has observed it. Times are in the model's seconds.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Pool {
    /// The number of workers that the target's agent has reported, including those that are still starting.
    pub(super) size: f64,
    /// The increases whose workers are probably still starting, oldest first.
    pub(super) starting: Vec<Increase>,
    /// The estimated time of the last change of the size.
    pub(super) changed_at: f64,
    /// The number of changes, with older ones weighted less.
    pub(super) recent_changes: f64,
    /// When the size was last observed.
    seen_at: f64,
}

impl Pool {
    pub(super) const fn new(now: f64, size: f64) -> Self {
        Self { size, starting: Vec::new(), changed_at: 0.0, recent_changes: 0.0, seen_at: now }
    }

    /// Records the size at the end of a window, and returns by how much it has changed.
    pub(super) fn observe(&mut self, now: f64, size: f64, startup: f64) -> f64 {
        let change = size - self.size;
        let passed = (now - self.seen_at).at_least_zero();
        // Older changes lose weight.
        self.recent_changes /= 1.0 + passed / CHANGE_MEMORY;
        // Workers count as ready once the start-up time has passed.
        self.starting.retain(|increase| increase.at + startup > now);
        if change != 0.0 {
            // The change happened between the previous observation and now. Usually a plan from the previous
            // window made it, one `PLAN_DELAY` later. After a longer time without observations, assume that
            // it was recent, so that new workers do not count as ready too early.
            self.changed_at = now.min(self.seen_at + PLAN_DELAY).max(now - PLAN_DELAY);
            self.recent_changes += 1.0;
        }
        if change > 0.0 {
            self.starting.push(Increase { at: self.changed_at, workers: change });
            let excess = self.starting.len().saturating_sub(MAX_INCREASES);
            self.starting.drain(..excess);
        }
        // Workers that are still starting are removed first.
        let mut removed = (-change).at_least_zero();
        for increase in self.starting.iter_mut().rev() {
            let workers = removed.min(increase.workers);
            increase.workers -= workers;
            removed -= workers;
        }
        self.starting.retain(|increase| increase.workers > 0.0);
        self.size = size;
        self.seen_at = now;
        change
    }

    pub(super) fn ready(&self) -> f64 {
        self.starting.iter().fold(self.size, |ready, increase| ready - increase.workers)
    }
}
