//! Tracks the largest recent distances between samples and the novelty detector's history. Each block of
//! samples contributes one peak, so that one long event does not count as many. Invariant: there are always
//! [`PEAK_COUNT`] peaks, largest first.

use borsh::{BorshDeserialize, BorshSerialize};

use super::sample::is_plausible_non_negative;

/// The number of stored peaks. A peak is the largest distance from the novelty detector's history within one
/// block of consecutive samples. One anomaly produces only one or two peaks, so several anomalies in a row
/// are still reported.
const PEAK_COUNT: usize = 10;
/// The number of consecutive samples from which only the largest anomaly distance is kept. It equals the
/// delay before a sample is added to the novelty detector's history.
const BLOCK_SAMPLES: u32 = 40;
/// The per-sample decay factor for the stored largest anomaly distances. It gives a half-life of about 3,500
/// samples.
const PEAK_DECAY: f64 = 0.9998;

/// The largest recent distances, which decay with each sample. `block_peak` is the largest in the current
/// block.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct PeakDistances {
    largest: [f64; PEAK_COUNT],
    block_peak: f64,
    samples: u32,
}

impl PeakDistances {
    pub(super) const fn new() -> Self {
        Self { largest: [0.0; PEAK_COUNT], block_peak: 0.0, samples: 0 }
    }

    /// Returns the smallest stored peak: an anomaly distance that [`PEAK_COUNT`] recent blocks of samples
    /// have reached.
    pub(super) const fn frequent_distance(&self) -> f64 {
        self.largest[PEAK_COUNT - 1]
    }

    /// Records one sample's distance. At the end of a block, stores the block's peak if it is among the
    /// largest.
    pub(super) fn push(&mut self, distance: f64) {
        self.largest.iter_mut().for_each(|peak| *peak *= PEAK_DECAY);
        self.block_peak = (self.block_peak * PEAK_DECAY).max(distance);
        self.samples += 1;
        if self.samples < BLOCK_SAMPLES {
            return;
        }
        // Insert the block's peak in sorted order and drop the smallest.
        let mut next = std::mem::take(&mut self.block_peak);
        for peak in &mut self.largest {
            if *peak < next {
                std::mem::swap(peak, &mut next);
            }
        }
        self.samples = 0;
    }

    pub(super) fn is_valid(&self) -> bool {
        self.samples < BLOCK_SAMPLES
            && is_plausible_non_negative(self.block_peak)
            && self.largest.iter().copied().all(is_plausible_non_negative)
    }
}

#[cfg(test)]
mod tests {
    use super::{BLOCK_SAMPLES, PEAK_COUNT, PeakDistances};

    #[test]
    fn an_anomaly_distance_counts_as_frequent_only_after_enough_sample_blocks_reach_it() {
        let mut peaks = PeakDistances::new();
        for event in 0..PEAK_COUNT {
            assert!(peaks.frequent_distance() < 1.0, "after {event}");
            // An event that lasts a whole block counts once.
            (0..BLOCK_SAMPLES).for_each(|_| peaks.push(100.0));
        }
        assert!((90.0..100.0).contains(&peaks.frequent_distance()), "{}", peaks.frequent_distance());
    }
}
