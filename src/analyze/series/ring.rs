//! A ring buffer that computes the mean of the most recent values. Invariant: the sum is recomputed in order
//! each time the buffer wraps around, so rounding errors do not accumulate.

use borsh::{BorshDeserialize, BorshSerialize};

use super::sample::has_plausible_magnitude;

/// A fixed-capacity ring buffer of the most recent values, with their sum.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct MeanRingBuffer {
    capacity: u32,
    /// The index that the next value overwrites once the buffer is full.
    next: u32,
    values: Vec<f64>,
    sum: f64,
}

impl MeanRingBuffer {
    pub(super) const fn new(capacity: u32) -> Self {
        Self { capacity, next: 0, values: Vec::new(), sum: 0.0 }
    }

    /// Adds a value, which replaces the oldest one once the buffer is full.
    pub(super) fn push(&mut self, value: f64) {
        let capacity = self.capacity as usize;
        if self.values.len() < capacity {
            // Reserve the exact size, because doubling would exceed the memory bound for the state.
            self.values.reserve_exact(capacity - self.values.len());
            self.values.push(value);
            self.sum += value;
            return;
        }
        let slot = &mut self.values[self.next as usize];
        self.sum += value - *slot;
        *slot = value;
        self.next += 1;
        if self.next == self.capacity {
            self.next = 0;
            // Recompute the sum on each lap, so that rounding errors do not accumulate.
            self.sum = self.values.iter().sum();
        }
    }

    /// Returns whether a decoded buffer has this `capacity`, a position inside it, and only numbers that real
    /// samples could produce.
    pub(super) fn is_valid(&self, capacity: u32) -> bool {
        let is_full = self.values.len() == capacity as usize;
        // `next` starts to move only once the buffer is full.
        let is_next_valid = if is_full {
            self.next < capacity
        } else {
            self.next == 0 && self.values.len() < capacity as usize
        };
        self.capacity == capacity
            && is_next_valid
            && has_plausible_magnitude(self.sum)
            && self.values.iter().copied().all(has_plausible_magnitude)
    }

    /// Returns the mean of the stored values, or zero if the buffer is empty.
    pub(super) fn mean(&self) -> f64 {
        let held = u32::try_from(self.values.len()).expect("the length is at most the capacity");
        self.sum / f64::from(held.max(1))
    }
}
