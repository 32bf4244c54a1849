//! Generates anomaly-free series from a seed, for tests and benchmarks. A detector should report nothing on
//! them. Invariant: the same kind and seed produce the same values on every machine, because only `+ - * /`
//! are used.
//!
//! Samples are five minutes apart, so a day has 288. Noise is the sum of twelve uniform random numbers, which
//! is close to normally distributed.

use strum::VariantArray;

use super::sample::SeriesSample;
use quorate_types::{Quantity, UnixMillis};

const SAMPLES_PER_DAY: u64 = 288;
const SAMPLE_INTERVAL_MS: u64 = 300_000;

/// The kinds of anomaly-free series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, VariantArray)]
pub enum CleanSeries {
    Constant,
    /// A constant level with noise.
    Noisy,
    /// A rising or falling line with noise. The seed selects the slope from a range of two orders of
    /// magnitude.
    Trending,
    /// A daily cycle with noise.
    Daily,
    /// A daily cycle with noise and quieter weekends.
    Weekly,
    /// A constant level with autocorrelated noise: each sample keeps 90% of the previous deviation.
    Remembering,
    /// A constant level with heavy-tailed noise: one value in 100 deviates by more than five times the usual
    /// amount.
    HeavyTailed,
    /// A latency-like series: values have a minimum, most are near it, and some are far above it.
    Skewed,
    /// A rate that stays at one of four levels for hours at a time, with some noise.
    Steps,
    /// A count of rare events per interval: integers, mostly 0, 1 and 2.
    Counts,
    /// A daily cycle with noise in which one sample in five is missing, and occasionally several hours.
    Gaps,
}

impl CleanSeries {
    /// All kinds of anomaly-free series.
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("the array has the length of `VARIANTS`");
}

/// An endless iterator over the samples of an anomaly-free series.
#[derive(Clone, Debug)]
pub struct CleanSamples {
    kind: CleanSeries,
    state: u64,
    level: f64,
    noise: f64,
    slope: f64,
    phase: u64,
    next: u64,
    /// The accumulated deviation of autocorrelated noise, or the current level of a step series.
    memory: f64,
}

impl CleanSamples {
    /// Creates a generator of a series without anomalies. The seed picks its level (20 to 200), its noise
    /// (0.5 to 4.5), its slope and the time of the week at which it starts.
    #[must_use]
    pub fn new(kind: CleanSeries, seed: u64) -> Self {
        // Multiplying by 2^64 over the golden ratio spreads neighbouring seeds apart.
        let state = (seed.wrapping_add(1)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let mut clean =
            Self { kind, state, level: 0.0, noise: 0.0, slope: 0.0, phase: 0, next: 0, memory: 0.0 };
        clean.level = 20.0 + 180.0 * clean.next_uniform();
        clean.noise = 0.5 + 4.0 * clean.next_uniform();
        let direction = if clean.next_uniform() < 0.5 { -1.0 } else { 1.0 };
        // Over 10,000 samples, the trend adds 2 to 200 times the noise.
        let steepness = clean.next_uniform();
        clean.slope = direction * clean.noise * 2.0 * (1.0 + 99.0 * steepness * steepness) / 10_000.0;
        clean.phase = clean.next_bits() % (7 * SAMPLES_PER_DAY);
        clean
    }

    /// Generates the next value. The comments on [`CleanSeries`] describe each shape.
    fn next_value(&mut self) -> f64 {
        let noise = self.noise * self.next_gaussian();
        let index = self.next + self.phase;
        match self.kind {
            CleanSeries::Constant => self.level,
            CleanSeries::Noisy => self.level + noise,
            CleanSeries::Trending => self.level + self.slope * to_f64(self.next) + noise,
            CleanSeries::Daily => self.level + 20.0 * daily_cycle(index) + noise,
            // Five days in seven are weekdays.
            CleanSeries::Weekly if index / SAMPLES_PER_DAY % 7 < 5 => {
                self.level + 20.0 * daily_cycle(index) + noise
            }
            CleanSeries::Weekly => self.level - 15.0 + 8.0 * daily_cycle(index) + noise,
            CleanSeries::Remembering => {
                self.memory = 0.9 * self.memory + noise;
                self.level + self.memory
            }
            // Student's t with three degrees of freedom: a normal variate divided by the root mean square of
            // three others.
            CleanSeries::HeavyTailed => {
                let squares: f64 = (0..3).map(|_| self.next_gaussian()).map(|number| number * number).sum();
                // The lower limit keeps a divisor near zero from giving an extreme value.
                self.level + noise / (squares / 3.0).sqrt().max(0.01)
            }
            CleanSeries::Skewed => {
                let tail = self.next_gaussian();
                self.level
                    + self.noise * (tail * tail + 0.2 * self.next_uniform()) * (0.5 + self.next_uniform())
            }
            CleanSeries::Steps => {
                // Pick one of four levels, on average once in 60 samples.
                if self.next == 0 || self.next_uniform() < 1.0 / 60.0 {
                    self.memory = (4.0 * self.next_uniform()).trunc();
                }
                self.level * (0.5 + 0.25 * self.memory) + 0.2 * noise
            }
            CleanSeries::Counts => {
                let rate = 0.2 + 0.01 * self.level;
                // Twenty rare trials approximate a Poisson count.
                (0..20).map(|_| if self.next_uniform() < rate / 20.0 { 1.0 } else { 0.0 }).sum()
            }
            CleanSeries::Gaps => self.level + 20.0 * daily_cycle(index) + noise,
        }
    }

    /// Returns the number of samples to omit before the next one, to simulate gaps in the series.
    fn samples_to_skip(&mut self) -> u64 {
        if self.kind != CleanSeries::Gaps {
            return 0;
        }
        let chance = self.next_uniform();
        if chance < 0.001 { self.next_bits() % 60 } else { u64::from(chance < 0.2) }
    }

    /// Returns the next 64 random bits, using xorshift (Marsaglia 2003).
    const fn next_bits(&mut self) -> u64 {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        self.state
    }

    /// Returns a uniform random number from 0 to 1.
    fn next_uniform(&mut self) -> f64 {
        to_f64(self.next_bits() >> 11) / to_f64(1 << 53)
    }

    fn next_gaussian(&mut self) -> f64 {
        (0..12).map(|_| self.next_uniform()).sum::<f64>() - 6.0
    }
}

impl Iterator for CleanSamples {
    type Item = SeriesSample;

    fn next(&mut self) -> Option<SeriesSample> {
        let value = self.next_value();
        let at = UnixMillis::new(1_700_000_000_000 + SAMPLE_INTERVAL_MS * self.next);
        self.next += 1 + self.samples_to_skip();
        Some(SeriesSample { at, value: Quantity::from_f64(value).expect("clean values are small") })
    }
}

/// Returns the value, from -1 to 1, of a daily wave at the sample `index`. Two parabolas approximate a sine
/// wave.
fn daily_cycle(index: u64) -> f64 {
    let half = 2.0 * to_f64(index % SAMPLES_PER_DAY) / to_f64(SAMPLES_PER_DAY);
    if half < 1.0 { 4.0 * half * (1.0 - half) } else { -4.0 * (half - 1.0) * (2.0 - half) }
}

#[expect(clippy::cast_precision_loss, reason = "all values are below 2^53")]
const fn to_f64(number: u64) -> f64 {
    number as f64
}
