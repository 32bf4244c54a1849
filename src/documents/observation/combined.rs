//! What a report says about a series under rules 4: the streams of all its senders, combined into one value.
//!
//! The monitor builds these types, and the fold reads them. Their size does not depend on the number of senders.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{buckets::Buckets, time_unit::TimeUnit};
use quorate_types::{Millis, Quantity};

/// The attribute that distinguishes a summary's quantiles, named as in other metrics systems.
pub const QUANTILE_ATTRIBUTE: &str = "quantile";

/// The attribute of an overflow series, in OTLP and as Prometheus spells it.
pub const OVERFLOW_ATTRIBUTES: [&str; 2] = ["otel.metric.overflow", "otel_metric_overflow"];

/// The period to which [`CombinedGrowth::hourly_rate`] refers. Common export intervals divide it exactly.
const RATE_PERIOD_MS: i64 = 3_600_000;

/// One series at the end of one window.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CombinedSeries {
    pub freshness: Freshness,
    /// The longest export interval among the senders, or zero if none is known.
    pub interval: Millis,
    pub value: CombinedValue,
    /// Present if every sender exports a running total with a start time.
    pub totals: Option<Totals>,
    pub turnover: Turnover,
}

/// The part that a series may play in a deploy, which can give a process a new `instance`, version or host name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Turnover {
    None,
    /// The series is recent, and another series of its metric has had no sample since.
    New,
    /// The series has had no sample since another series of its metric began.
    MayBeReplaced,
    /// Two other releases send the same gauge, and are marked as `MayBeReplaced` and `New`.
    FurtherRelease,
}

/// The running totals of some counters. Comparing two of them shows what happened in a gap between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Totals {
    /// A checksum of the streams' start times, which is zero without streams. A restarted sender changes it.
    pub streams: u32,
    pub events: u32,
}

impl Totals {
    /// Returns the totals of one stream, if its count is a whole number that fits.
    #[must_use]
    pub fn of_stream(start_nanos: u64, total: Quantity) -> Option<Self> {
        let events = u32::try_from(total.to_i64()?).ok()?;
        let streams = u32::try_from(start_nanos % u64::from(u32::MAX)).ok()? + 1;
        Some(Self { streams, events })
    }

    /// Adds up totals. The result is unknown if one of them is.
    pub fn sum(mut parts: impl Iterator<Item = Option<Self>>) -> Option<Self> {
        parts.try_fold(Self::default(), |sum, part| {
            let Self { streams, events } = part?;
            Some(Self { streams: sum.streams.wrapping_add(streams), events: sum.events.checked_add(events)? })
        })
    }
}

/// How recently the most punctual sender of a series has exported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum Freshness {
    /// Like the next, for longer than a lookback. Pooled means and quantiles no longer count the series.
    LongUnreachable,
    /// Prometheus cannot scrape any sender. The series may still add its last value to others, but has none by itself.
    Unreachable,
    /// Every sender is overdue or has exported only once, so the series may have ended.
    Overdue,
    /// The window has no sample, and the next one is not overdue.
    Carried,
    /// The window has a sample.
    Sampled,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum CombinedValue {
    /// A gauge or an up-down counter.
    Level(CombinedLevel),
    /// A counter or histogram that did not rise. Most counters of a fleet are in this state.
    Unchanged,
    /// A counter or histogram that rose.
    Growth(Box<CombinedGrowth>),
}

/// The statistics of a gauge or an up-down counter. A sender without a sample in the window counts with its last value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CombinedLevel {
    pub last: Quantity,
    pub min: Quantity,
    pub max: Quantity,
    /// The mean multiplied by `samples`.
    pub sum: Quantity,
    pub samples: u64,
    pub doubt: LevelDoubt,
    /// Whether the statistics may lack a lost sample: one of the window, or the last one of a gauge's sender.
    pub is_partial: bool,
}

/// How the senders that may have ended affect a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum LevelDoubt {
    /// The level is a gauge without such senders.
    None,
    /// The last values of a gauge's overdue or possibly replaced senders, which its statistics leave out.
    Gauge { min: Quantity, max: Quantity, sum: Quantity, samples: u64 },
    /// How far each statistic of an up-down counter would fall and rise without them.
    Sum { fall: Quantity, rise: Quantity },
}

/// The increases of a counter, or the new values of a histogram.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CombinedGrowth {
    /// The increases that were exported in this window, by the age of their period's start, youngest first.
    pub increases: Vec<(IncreaseAge, Quantity)>,
    /// The sum of each sender's increase in its newest window with samples.
    pub newest: Quantity,
    /// What may have to be added to `newest`: the increases of senders that may have ended, and increases that cover
    /// more than one export interval.
    pub doubtful: Quantity,
    /// The sum of the rates of the senders that export regularly, in events per hour.
    pub hourly_rate: Quantity,
    /// The increases in this window of the other senders, such as tasks that export once.
    pub unpaced: Quantity,
    /// Whether the rate of some sender is unknown, because only its running total is.
    pub lacks_rates: bool,
    /// The values behind `newest` and `doubtful`, if the series is a histogram or a summary.
    pub values: Option<NewestValues>,
    /// The unit of a counter or of a histogram's values, if the senders state one of time.
    pub unit: Option<TimeUnit>,
}

/// The newest values of a histogram. Each sender's are multiplied by the number of its export periods in a day, so that
/// the share of a sender does not depend on how often it exports.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct NewestValues {
    pub count: u64,
    pub sum: Quantity,
    pub doubtful_count: u64,
    pub doubtful_sum: Quantity,
    /// For each of [`Self::QUANTILES`], the highest of any sender's doubtful values, if all of their buckets are known.
    pub doubtful_quantiles: Option<[Quantity; 3]>,
    /// The distribution of the values in `count`, or empty if it is unknown.
    pub buckets: Buckets,
}

impl NewestValues {
    /// The quantiles that policies can read, in thousandths.
    pub const QUANTILES: [u64; 3] = [500, 900, 990];

    /// Returns a bound beyond which the doubtful values cannot raise a quantile.
    #[must_use]
    pub fn doubtful_quantile(&self, thousandths: u64) -> Option<Quantity> {
        Some(self.doubtful_quantiles?[Self::QUANTILES.iter().position(|known| *known == thousandths)?])
    }

    /// Returns the sum of `count` values like these.
    #[must_use]
    pub fn sum_of(&self, count: Quantity) -> Quantity {
        let mean =
            self.sum.divided_by(self.count).or_else(|| self.doubtful_sum.divided_by(self.doubtful_count));
        let product = mean.unwrap_or(Quantity::ZERO).as_nanos().saturating_mul(count.as_nanos());
        Quantity::from_nanos(product / Quantity::ONE.as_nanos())
    }
}

/// How many windows before the current one an increase's period starts. Ages above 16 are rounded up to a power of
/// two, so a faulty replica cannot make the fold handle more than 256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct IncreaseAge(u8);

impl IncreaseAge {
    /// The age of an increase that may have started at any time, or may not have happened.
    pub const UNKNOWN: Self = Self(u8::MAX);
    /// The number of ages that are stored exactly, and its binary logarithm.
    const EXACT: (u8, u8) = (16, 4);
    /// The binary logarithm of the oldest known age, which exceeds the longest `over` even with 10 ms windows.
    const MAX_EXPONENT: u8 = 30;

    #[must_use]
    pub fn from_windows(windows: u64) -> Self {
        let (exact, exact_exponent) = Self::EXACT;
        if let Some(age) = u8::try_from(windows).ok().filter(|age| *age < exact) {
            return Self(age);
        }
        let exponent = (exact_exponent..=Self::MAX_EXPONENT).find(|exponent| windows <= 1 << exponent);
        exponent.map_or(Self::UNKNOWN, |exponent| Self(exact + exponent - exact_exponent))
    }

    /// Decodes the age into an upper bound in windows, or `None` if it is unknown. Codes 0 to 15 are exact,
    /// and each further code doubles the bound: 16, 32, 64 and so on.
    #[must_use]
    pub fn windows(self) -> Option<u64> {
        let Self(code) = self;
        let (exact_codes, first_exponent) = Self::EXACT;
        if code < exact_codes {
            return Some(code.into());
        }
        let exponent = code - exact_codes + first_exponent;
        (exponent <= Self::MAX_EXPONENT).then(|| 1 << exponent)
    }
}

impl CombinedGrowth {
    /// Adds a sender that rose by `increase` in `period`.
    pub fn add_rate(&mut self, increase: Quantity, period: Millis) {
        let rate = increase.times(RATE_PERIOD_MS).divided_by(period.as_millis());
        self.hourly_rate = self.hourly_rate.plus(rate.unwrap_or(Quantity::ZERO));
    }

    /// Returns the increase in the `period` that ends with this window, at the senders' current rates.
    #[must_use]
    pub fn increase_at_rate(&self, period: Millis) -> Quantity {
        let scaled = self.hourly_rate.times(i64::try_from(period.as_millis()).unwrap_or(i64::MAX));
        scaled.divided_by(RATE_PERIOD_MS.cast_unsigned()).unwrap_or(Quantity::ZERO).plus(self.unpaced)
    }

    /// Returns whether the window has an increase that may have started at any time.
    #[must_use]
    pub fn has_undated_increase(&self) -> bool {
        self.increases.iter().any(|(age, _)| age.windows().is_none())
    }
}

/// Returns the longest gap after which a sample that is expected every `interval` is still on time.
#[must_use]
pub const fn overdue_after(interval: Millis) -> Millis {
    Millis::new(interval.times(3).as_millis() / 2)
}

/// Returns the longest export interval whose samples become overdue within `lookback`: 60 s by default.
#[must_use]
pub const fn longest_export_interval(lookback: Millis) -> Millis {
    Millis::new(lookback.as_millis() / 3 * 2)
}

impl CombinedSeries {
    /// Returns whether the series has at most one increase of each age, youngest first.
    pub(crate) fn is_well_formed(&self) -> bool {
        let CombinedValue::Growth(growth) = &self.value else { return true };
        growth.increases.is_sorted_by(|(younger, _), (older, _)| younger < older)
    }

    /// Returns whether the window's samples alone determine the series' last value or increase.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        if self.freshness != Freshness::Sampled {
            return false;
        }
        match &self.value {
            // `fall` and `rise` are how far the sum would change without its overdue or replaced senders.
            CombinedValue::Level(CombinedLevel { doubt: LevelDoubt::Sum { fall, rise }, .. }) => {
                *fall == Quantity::ZERO && *rise == Quantity::ZERO
            }
            CombinedValue::Level(_) | CombinedValue::Unchanged => true,
            // An undated increase may have happened in an earlier window.
            CombinedValue::Growth(growth) => !growth.has_undated_increase(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::IncreaseAge;

    #[test]
    fn an_age_is_never_rounded_down() {
        for (windows, rounded) in [(0, 0), (15, 15), (16, 16), (17, 32), (1_000, 1_024), (1 << 30, 1 << 30)] {
            assert_eq!(IncreaseAge::from_windows(windows).windows(), Some(rounded), "{windows}");
        }
        assert_eq!(IncreaseAge::from_windows((1 << 30) + 1), IncreaseAge::UNKNOWN);
        assert_eq!(IncreaseAge::UNKNOWN.windows(), None);
    }
}
