//! Tracks the largest recent distances. Each block of samples contributes one peak, so that one long event
//! does not count as many. Invariant: there are always [`KEPT`] peaks, largest first.

use borsh::{BorshDeserialize, BorshSerialize};

use super::sample::is_count;

/// The number of stored peaks. An anomaly takes one or two, so several anomalies in a row are still reported.
const KEPT: usize = 10;
/// The number of samples per block. It equals the delay before a pair is added to the novelty history.
const BLOCK: u32 = 40;
/// The per-sample decay factor for a peak, which gives a half-life of about 3,500 samples.
const FADES: f64 = 0.9998;

#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Peaks {
    largest: [f64; KEPT],
    of_block: f64,
    samples: u32,
}

impl Peaks {
    pub(super) const fn new() -> Self {
        Self { largest: [0.0; KEPT], of_block: 0.0, samples: 0 }
    }

    /// Returns the distance that [`KEPT`] recent blocks have reached.
    pub(super) const fn often(&self) -> f64 {
        self.largest[KEPT - 1]
    }

    pub(super) fn push(&mut self, distance: f64) {
        self.largest.iter_mut().for_each(|peak| *peak *= FADES);
        self.of_block = (self.of_block * FADES).max(distance);
        self.samples += 1;
        if self.samples < BLOCK {
            return;
        }
        // Insert the block's peak in sorted order and drop the smallest.
        let mut next = std::mem::take(&mut self.of_block);
        for peak in &mut self.largest {
            if *peak < next {
                std::mem::swap(peak, &mut next);
            }
        }
        self.samples = 0;
    }

    pub(super) fn is_sound(&self) -> bool {
        self.samples < BLOCK && is_count(self.of_block) && self.largest.iter().copied().all(is_count)
    }
}

#[cfg(test)]
mod tests {
    use super::{BLOCK, KEPT, Peaks};

    #[test]
    fn what_happened_less_often_than_it_counts_is_not_often() {
        let mut peaks = Peaks::new();
        for event in 0..KEPT {
            assert!(peaks.often() < 1.0, "after {event}");
            // An event that lasts a whole block counts once.
            (0..BLOCK).for_each(|_| peaks.push(100.0));
        }
        assert!((90.0..100.0).contains(&peaks.often()), "{}", peaks.often());
    }
}
