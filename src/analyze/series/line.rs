//! Fits a least-squares line to the whole history of a series, using the means of equal-sized blocks, and
//! decides whether the history is linear. It does not score values. Invariant: there are at most
//! [`MAX_BLOCKS`] blocks. At that limit neighbouring blocks are merged, so the blocks always cover the whole
//! history.

use borsh::{BorshDeserialize, BorshSerialize};

use super::sample::{MAX_COUNT, count_to_f64, has_plausible_magnitude};

/// The maximum number of blocks of consecutive values into which the history is divided.
const MAX_BLOCKS: usize = 32;
/// The minimum number of blocks of values needed to distinguish a linear trend from chance.
const MIN_BLOCKS: usize = 8;
/// The initial number of consecutive values that are averaged into one point (a block) for fitting the trend
/// line.
const INITIAL_BLOCK_SIZE: u64 = 16;
/// The minimum R squared at which a line fitted to a series' history is accepted as its trend. A line that is
/// already accepted only needs [`KEEP_R_SQUARED`].
const ACCEPT_R_SQUARED: f64 = 0.7;
const KEEP_R_SQUARED: f64 = 0.6;

/// A series' history as the `means` of blocks of `block_size` values, and the line through them if one fits.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct LinearTrend {
    block_size: u64,
    means: Vec<f64>,
    /// The sum of the values in the block that is not complete yet.
    sum: f64,
    values_in_block: u64,
    values: u64,
    fit: Option<LineFit>,
}

/// A line, given by its value at the series' first sample and its slope per sample.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct LineFit {
    start: f64,
    slope: f64,
}

impl LinearTrend {
    pub(super) const fn new() -> Self {
        Self {
            block_size: INITIAL_BLOCK_SIZE,
            means: Vec::new(),
            sum: 0.0,
            values_in_block: 0,
            values: 0,
            fit: None,
        }
    }

    /// Returns the line's prediction for the next value, or `None` if the history is not linear.
    pub(super) fn prediction(&self) -> Option<f64> {
        self.fit.map(|fit| fit.start + fit.slope * count_to_f64(self.values))
    }

    /// Adds a value, and fits the line again whenever a block is complete.
    pub(super) fn push(&mut self, value: f64) {
        self.values += 1;
        self.sum += value;
        self.values_in_block += 1;
        if self.values_in_block < self.block_size {
            return;
        }
        self.means.push(self.sum / count_to_f64(self.block_size));
        self.sum = 0.0;
        self.values_in_block = 0;
        // Merge neighbouring blocks, so that a bounded number of them covers the whole history.
        if self.means.len() == MAX_BLOCKS {
            // `MAX_BLOCKS` is even, so no block is left over.
            let (pairs, _) = self.means.as_chunks();
            self.means = pairs.iter().map(|[first, second]| 0.5 * (first + second)).collect();
            self.block_size *= 2;
        }
        if self.means.len() >= MIN_BLOCKS {
            self.fit = self.fit_line();
        }
    }

    /// Returns whether a decoded state is bounded in size and holds only numbers that real samples could
    /// produce.
    pub(super) fn is_valid(&self) -> bool {
        let Self { block_size, means, sum, values_in_block, values, fit } = self;
        let is_fit_valid =
            fit.is_none_or(|fit| has_plausible_magnitude(fit.start) && has_plausible_magnitude(fit.slope));
        (INITIAL_BLOCK_SIZE..MAX_COUNT).contains(block_size)
            && means.len() < MAX_BLOCKS
            && means.iter().copied().all(has_plausible_magnitude)
            && has_plausible_magnitude(*sum)
            && values_in_block < block_size
            && *values < MAX_COUNT
            && is_fit_valid
    }

    /// Fits a least-squares line to the block means. Returns `None` if they are constant or it fits poorly.
    fn fit_line(&self) -> Option<LineFit> {
        let blocks = count_to_f64(self.means.len() as u64);
        let middle = (blocks - 1.0) / 2.0;
        let mean = self.means.iter().sum::<f64>() / blocks;
        let mut xy_products = 0.0;
        let mut x_squares = 0.0;
        let mut y_squares = 0.0;
        for (x, y) in (0_u64..).zip(&self.means) {
            let x = count_to_f64(x) - middle;
            let y = y - mean;
            xy_products += x * y;
            x_squares += x * x;
            y_squares += y * y;
        }
        // A line that is already accepted has a lower bar, so that the result does not flap.
        let min_r_squared = if self.fit.is_some() { KEEP_R_SQUARED } else { ACCEPT_R_SQUARED };
        let is_constant = y_squares <= 0.0;
        // R squared is `xy_products² / (x_squares * y_squares)`.
        let fits_poorly = xy_products * xy_products < min_r_squared * x_squares * y_squares;
        if is_constant || fits_poorly {
            return None;
        }
        // Convert from blocks to single values. Each mean lies at the middle of its block.
        let block = count_to_f64(self.block_size);
        let slope = xy_products / x_squares / block;
        Some(LineFit { start: mean - slope * (middle * block + (block - 1.0) / 2.0), slope })
    }
}

#[cfg(test)]
mod tests {
    use super::LinearTrend;

    #[test]
    fn only_a_linear_history_gives_a_prediction() {
        let mut straight = LinearTrend::new();
        let mut bent = LinearTrend::new();
        for n in 0..5000_u32 {
            straight.push(7.0 + 0.25 * f64::from(n));
            bent.push(f64::from(n % 288));
        }
        let predicted = straight.prediction().expect("the history is linear");
        assert!((predicted - (7.0 + 0.25 * 5000.0)).abs() < 1e-6, "{predicted}");
        assert_eq!(bent.prediction(), None);
    }
}
