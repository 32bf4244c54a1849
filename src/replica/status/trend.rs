//! Tracks a measurement's current value, its baseline, and when it will reach a limit.
//!
//! Values have no unit. Medians filter out single spikes and the sawtooth pattern of a journal's size.
//! Invariant: the number of samples is bounded.

use std::collections::VecDeque;

use quorate_types::{Millis, UnixMillis};

/// The number of most recent samples that determine the current value.
const RECENT_SAMPLE_COUNT: usize = 6;

/// The maximum number of historical samples. When it is exceeded, every second sample is dropped and the
/// sampling rate is halved.
const MAX_HISTORY_SAMPLES: usize = 128;

/// The maximum age of historical samples. Older data is a poor predictor of the next week.
const MAX_HISTORY_AGE: Millis = Millis::from_secs(2 * 86_400);

/// The minimum number of historical samples needed to estimate a slope. A replica's first minutes are not
/// typical.
const MIN_SAMPLES_FOR_SLOPE: usize = 60;

type TrendSample = (UnixMillis, i64);

#[derive(Debug, Default)]
pub(crate) struct Trend {
    newest: VecDeque<i64>,
    past: VecDeque<TrendSample>,
    /// The minimum time between two historical samples.
    spacing: Millis,
}

impl Trend {
    /// Adds a sample to the recent values and, unless the previous one is too close, to the history.
    pub(crate) fn add(&mut self, now: UnixMillis, value: i64) {
        self.newest.push_back(value);
        self.newest.drain(..self.newest.len().saturating_sub(RECENT_SAMPLE_COUNT));
        // A clock that was set back leaves samples in the future.
        self.past.retain(|(at, _)| *at <= now && now.since(*at) <= MAX_HISTORY_AGE);
        if self.past.back().is_none_or(|(last, _)| now.since(*last) >= self.spacing) {
            self.past.push_back((now, value));
        }
        // Halve a full history, and space future samples as widely as those that remain.
        if self.past.len() > MAX_HISTORY_SAMPLES {
            self.past = self.past.iter().copied().step_by(2).collect();
            let (oldest, _) = self.past[0];
            self.spacing = Millis::new(now.since(oldest).as_millis() / self.past.len() as u64);
        }
    }

    pub(crate) fn recent_median(&self) -> Option<i64> {
        median(self.newest.iter().copied())
    }

    /// Returns the baseline: the median of the older half of the history. Returns `None` while that half
    /// overlaps the most recent samples.
    pub(crate) fn baseline(&self) -> Option<i64> {
        if self.past.len() < 2 * RECENT_SAMPLE_COUNT {
            return None;
        }
        let older = self.past.iter().take(self.past.len() / 2);
        median(older.map(|(_, value)| *value))
    }

    /// Estimates when the value will reach `limit` at its current rate.
    ///
    /// The history is split into thirds. Returns `None` if it is too short, or unless the median moved
    /// towards `limit` by at least `min_change / 2` from each third to the next.
    pub(crate) fn predict_crossing(&self, limit: i64, min_change: i64) -> Option<UnixMillis> {
        if self.past.len() < MIN_SAMPLES_FOR_SLOPE {
            return None;
        }
        let part_length = self.past.len() / 3;
        let time_and_median = |part: usize| {
            let start = part * part_length;
            let (time, _) = self.past[start + part_length / 2];
            let values = self.past.range(start..start + part_length).map(|(_, value)| *value);
            Some((time, i128::from(median(values)?)))
        };
        let (first_time, first) = time_and_median(0)?;
        let (_, second) = time_and_median(1)?;
        let (third_time, third) = time_and_median(2)?;
        let distance = i128::from(limit) - third;
        // A step is positive if it leads towards the limit.
        let first_step = (second - first) * distance.signum();
        let second_step = (third - second) * distance.signum();
        // Both steps must be large enough, because a single jump, such as a copied file, is not a trend.
        let smaller_step = first_step.min(second_step);
        if 2 * smaller_step < i128::from(min_change.max(1)) {
            return None;
        }
        // Extrapolate linearly from the first third to the last.
        let elapsed_ms = i128::from(third_time.since(first_time).as_millis());
        let total_change = first_step + second_step;
        let millis_to_limit = distance.abs() * elapsed_ms / total_change;
        Some(third_time.plus(Millis::new(u64::try_from(millis_to_limit).ok()?)))
    }
}

/// Returns the median. For an even number of values, returns the lower of the middle two.
pub(crate) fn median<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable();
    values.get(values.len().checked_sub(1)? / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::{MAX_HISTORY_SAMPLES, Trend};
    use quorate_types::UnixMillis;

    const SAMPLES_PER_HOUR: i64 = 360;

    /// Builds a trend with one sample every ten seconds for `hours` hours.
    fn build_trend(hours: i64, value: impl Fn(i64) -> i64) -> Trend {
        let mut trend = Trend::default();
        (0..hours * SAMPLES_PER_HOUR)
            .for_each(|step| trend.add(UnixMillis::new(step.unsigned_abs() * 10_000), value(step)));
        assert!(trend.past.len() <= MAX_HISTORY_SAMPLES);
        trend
    }

    #[test]
    fn a_crossing_is_predicted_from_a_slope_but_not_from_a_step_or_a_sawtooth() {
        let hour_of =
            |trend: Trend| trend.predict_crossing(0, 100).map(|at| (at.as_millis() + 1_800_000) / 3_600_000);
        assert_eq!(hour_of(build_trend(6, |step| 100 * SAMPLES_PER_HOUR - step)), Some(100));
        assert_eq!(
            hour_of(build_trend(72, |step| 100 * SAMPLES_PER_HOUR - step)),
            Some(100),
            "after the oldest samples have expired"
        );
        assert_eq!(hour_of(build_trend(6, |step| 100 * SAMPLES_PER_HOUR + step)), None);
        assert_eq!(
            hour_of(build_trend(6, |step| if step < 3 * SAMPLES_PER_HOUR { 90_000 } else { 10_000 })),
            None
        );
        assert_eq!(hour_of(build_trend(6, |step| 90_000 - step % 50)), None);
    }

    #[test]
    fn the_baseline_is_stable_when_recent_samples_change() {
        let slower = build_trend(2, |step| if step < 2 * SAMPLES_PER_HOUR - 4 { 3 } else { 40 });
        assert_eq!((slower.baseline(), slower.recent_median()), (Some(3), Some(40)));
        let spike = build_trend(2, |step| if step < 2 * SAMPLES_PER_HOUR - 2 { 3 } else { 900 });
        assert_eq!((spike.baseline(), spike.recent_median()), (Some(3), Some(3)));
    }
}
