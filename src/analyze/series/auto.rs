//! The default detector: reports what [`Outlier`] finds, and also a sudden change from the previous values.
//!
//! A forecast from the previous value follows a daily wave without lag, so it finds incidents that stay within
//! the wave's range. Invariant: while it reports a finding, the value is still far from the expected one.
//!
//! - **AUTO-1** The forecast is the previous value plus the smoothed trend. The error is the distance of the
//!   value from it.
//! - **AUTO-2** The scale is the [`SCALE_RANK`]th largest of the largest errors in each of the last [`BLOCKS`]
//!   blocks of samples. Findings count too, so that frequent spikes become normal.
//! - **AUTO-3** After [`WARM_UP_SAMPLES`] samples, an error of [`THRESHOLD`] times the scale is a jump. The
//!   threshold grows further if the scale exceeds [`SPIKY_RATIO`] times the mean error, because the spikes of
//!   such a series vary more.
//! - **AUTO-4** A jump is reported for at most [`MAX_FINDING_SAMPLES`] samples, and only until the value is back
//!   within half the threshold of the forecast from before it, or later errors have undone most of the jump.
//!   A jump back is a recovery, and is not reported.
//! - **AUTO-5** A sample that follows more than [`GAP_INTERVALS`] times the previous interval has no forecast.
//! - **AUTO-6** A jump whose new level lasts for [`MIN_STEP_DURATION`] is a step. A jump is not reported if similar
//!   steps began at about the same time of day on [`STEPS_UNTIL_SCHEDULED`] recent days. Shorter incidents are
//!   reported every time.
//! - **AUTO-7** In a count of rare events (OUTLIER-7), a jump needs more than [`THRESHOLD`] events.
//! - **AUTO-8** A fall to less than [`OUTAGE_FRACTION`] of a smooth series' forecast is a jump however often it
//!   recurs, unless the series is that low for more than [`MAX_OUTAGE_SHARE`] of its samples.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::{
    explanation::{Anomaly, Explanation},
    outlier::Outlier,
    sample::{
        DetectorVerdict, MAX_COUNT, SeriesSample, count_to_f64, has_plausible_magnitude,
        is_plausible_non_negative, threshold_factor,
    },
};
use quorate_types::{Millis, Sensitivity, UnixMillis};

const WARM_UP_SAMPLES: u64 = 600;
const TREND_SMOOTHING: f64 = 0.2;
const MEAN_ERROR_SMOOTHING: f64 = 0.001;
const BLOCK_SAMPLES: u64 = 50;
const BLOCKS: usize = 32;
const SCALE_RANK: usize = 6;
const THRESHOLD: f64 = 2.2;
const SPIKY_RATIO: f64 = 6.0;
const MAX_FINDING_SAMPLES: u32 = 10;
/// The number of samples after a jump during which a jump back counts as its recovery.
const MAX_RECOVERY_SAMPLES: u32 = 300;
/// The part of a jump that may remain after a recovery.
const RECOVERED_FRACTION: f64 = 0.25;
const OUTAGE_FRACTION: f64 = 0.1;
const MAX_OUTAGE_SHARE: f64 = 0.1;
/// The multiple of the mean error from which a forecast counts as smooth.
const SMOOTH_RATIO: f64 = 10.0;
const GAP_INTERVALS: u64 = 3;
const MIN_STEP_DURATION: Millis = Millis::from_secs(3000);
const STEPS_UNTIL_SCHEDULED: u8 = 2;
/// The largest difference in the time of day between two steps of one schedule.
const SCHEDULE_TOLERANCE: Millis = Millis::from_secs(1800);
const DAY: Millis = Millis::from_secs(86_400);
/// The time for which a step is remembered. It covers a weekly schedule.
const STEP_MEMORY: Millis = DAY.times(8);
const MAX_STEPS: usize = 16;
/// The smallest scale, relative to the value, that is more than the rounding errors of a regular series.
const MIN_RELATIVE_SCALE: f64 = 1e-9;
/// Prevents a division by zero.
const MIN_DIVISOR: f64 = 1e-12;
/// The fall, as a fraction of the forecast, that is always a jump in an outage (AUTO-8).
const OUTAGE_THRESHOLD_FRACTION: f64 = 0.8;

/// The default detector, which combines the outlier detector with one for sudden changes.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct AutoDetector {
    outlier: Outlier,
    jumps: JumpDetector,
}

impl AutoDetector {
    /// Creates a detector that has seen no samples.
    #[must_use]
    pub fn new(sensitivity: Sensitivity) -> Self {
        Self { outlier: Outlier::new(sensitivity), jumps: JumpDetector::default() }
    }

    /// Scores the next sample.
    pub fn observe(&mut self, sample: SeriesSample) -> DetectorVerdict {
        let jump = self.jumps.observe(sample, &self.outlier);
        let outlier = self.outlier.observe(sample);
        if jump.score > outlier.score { jump } else { outlier }
    }

    pub(super) const fn sample_count(&self) -> u64 {
        self.outlier.sample_count()
    }

    pub(super) fn reset(&mut self) {
        *self = Self::new(self.outlier.sensitivity());
    }

    pub(super) const fn handle_gap(&mut self) {
        self.jumps.previous = None;
        self.jumps.trend = 0.0;
        self.jumps.jump = None;
    }

    /// Returns whether a decoded state is bounded in size and holds only numbers that real samples could
    /// produce.
    pub(super) fn is_valid(&self) -> bool {
        self.outlier.is_valid() && self.jumps.is_valid()
    }
}

/// Detects *jumps*: values that are far from a forecast based on the previous value.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct JumpDetector {
    previous: Option<(UnixMillis, f64)>,
    /// The time between the two previous samples.
    interval: Millis,
    trend: f64,
    samples: u64,
    /// The moving average of the forecast's error.
    mean_error: f64,
    /// The largest error of each recent block, indexed by the block's number modulo [`BLOCKS`].
    peaks: [f64; BLOCKS],
    block_peak: f64,
    /// The recent share of samples that were far below the series' level.
    outage_share: f64,
    /// The size of the large errors that recur in this series (AUTO-2). A jump must be a multiple of it.
    scale: f64,
    /// The last jump, until the series has recovered from it.
    jump: Option<Jump>,
    /// The recent steps, oldest first. Only the newest one of each schedule is kept.
    steps: VecDeque<Step>,
}

/// A sudden change that is being followed, to see whether it lasts or is undone.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Jump {
    /// The forecast for the jump's first sample, which is the series' old level.
    expected: f64,
    since: UnixMillis,
    samples: u32,
    /// The size of the jump, and how much of it later errors of the forecast have not undone.
    size: f64,
    remaining: f64,
    /// Whether similar steps began at this time on earlier days, so that the jump is not reported.
    is_scheduled: bool,
    /// The step to remember if the jump lasts long enough. It is `None` once that has happened.
    step: Option<Step>,
}

/// A jump that lasted. One that recurs at the same time each day, such as a nightly batch, is a schedule.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Step {
    at: UnixMillis,
    size: f64,
    /// The number of days on which it has occurred.
    days: u8,
}

impl Step {
    /// Returns whether this step has about the size and the time of day of one from an earlier day.
    fn repeats(self, earlier: Self) -> bool {
        let age = self.at.since(earlier.at);
        let tolerance = SCHEDULE_TOLERANCE.as_millis();
        // The age must be a whole number of days, give or take the tolerance.
        let past_whole_days = age.as_millis() % DAY.as_millis();
        let is_on_time = past_whole_days <= tolerance || past_whole_days >= DAY.as_millis() - tolerance;
        let is_from_earlier_day = age > SCHEDULE_TOLERANCE && age < STEP_MEMORY;
        let has_similar_size = (0.5..=2.0).contains(&(self.size / earlier.size));
        is_on_time && is_from_earlier_day && has_similar_size
    }
}

impl Jump {
    /// Returns whether a decoded jump holds only numbers that real samples could produce.
    fn is_valid(self) -> bool {
        self.samples <= MAX_RECOVERY_SAMPLES
            && has_plausible_magnitude(self.expected)
            && (self.remaining / self.size).is_finite()
            && self.step.is_none_or(|step| step.size.is_finite())
    }
}

impl JumpDetector {
    /// Scores how far the sample is from its forecast, and learns from it. `outlier` supplies the series'
    /// level and the sensitivity.
    fn observe(&mut self, sample: SeriesSample, outlier: &Outlier) -> DetectorVerdict {
        let value = sample.value.to_f64();
        let Some((previous_at, previous)) = self.previous.replace((sample.at, value)) else {
            return DetectorVerdict::QUIET;
        };
        let interval = sample.at.since(previous_at);
        let previous_interval = std::mem::replace(&mut self.interval, interval);
        if previous_interval > Millis::ZERO && interval > previous_interval.times(GAP_INTERVALS) {
            self.trend = 0.0;
            self.jump = None;
            return DetectorVerdict::QUIET; // AUTO-5: a sample after a gap has no forecast.
        }
        self.samples += 1;
        let forecast = previous + self.trend; // AUTO-1
        // The scale is the size of the recurring forecast errors. One near zero would make every change a
        // jump.
        let has_usable_scale =
            self.samples >= WARM_UP_SAMPLES && self.scale > MIN_RELATIVE_SCALE * (value.abs() + 1.0);
        let verdict = if has_usable_scale {
            let threshold = self.jump_threshold(value, forecast, outlier);
            self.judge(sample.at, value, forecast, threshold)
        } else {
            DetectorVerdict::QUIET
        };

        // Track how often the series is almost zero, because that is then no outage (AUTO-8).
        let is_low = if value <= OUTAGE_FRACTION * outlier.level() { 1.0 } else { 0.0 };
        self.outage_share +=
            (is_low - self.outage_share) * MEAN_ERROR_SMOOTHING.max(1.0 / count_to_f64(self.samples));
        self.learn((value - forecast).abs(), value - previous);
        verdict
    }

    /// Returns the distance from `forecast` at which `value` is a jump. It is a multiple of the scale, which
    /// is the size of the series' large but recurring forecast errors.
    fn jump_threshold(&self, value: f64, forecast: f64, outlier: &Outlier) -> f64 {
        // AUTO-3: the spikes of a spiky series vary more, so its threshold is higher.
        let spikiness = (self.scale / (SPIKY_RATIO * self.mean_error).max(MIN_DIVISOR)).max(1.0);
        let scale = self.scale * spikiness;
        // AUTO-7: in a count of rare events, the scale is at least one event.
        let scale = if scale < 1.0 && outlier.counts_rare_events() { 1.0 } else { scale };
        let threshold = threshold_factor(outlier.sensitivity()) * THRESHOLD * scale;

        // AUTO-8: the fall of a smooth series to almost zero is a jump, however often it recurs.
        let min_smooth_level = SMOOTH_RATIO * self.mean_error;
        let is_smooth = forecast > min_smooth_level && outlier.level() > min_smooth_level;
        let is_almost_zero = value.abs() <= OUTAGE_FRACTION * forecast;
        let is_rarely_zero = self.outage_share < MAX_OUTAGE_SHARE;
        if is_smooth && is_almost_zero && is_rarely_zero {
            threshold.min(OUTAGE_THRESHOLD_FRACTION * forecast)
        } else {
            threshold
        }
    }

    /// Returns whether a decoded state is bounded in size and holds only numbers that real samples could
    /// produce.
    fn is_valid(&self) -> bool {
        let Self { previous, trend, samples, mean_error, peaks, block_peak, scale, jump, steps, .. } = self;
        let is_forecast_valid = previous.is_none_or(|(_, value)| has_plausible_magnitude(value))
            && has_plausible_magnitude(*trend);
        let are_errors_valid =
            peaks.iter().chain([mean_error, block_peak, scale]).copied().all(is_plausible_non_negative);
        let are_steps_valid = steps.len() <= MAX_STEPS && steps.iter().all(|step| step.size.is_finite());
        *samples < MAX_COUNT
            && is_plausible_non_negative(self.outage_share)
            && is_forecast_valid
            && are_errors_valid
            && are_steps_valid
            && jump.is_none_or(Jump::is_valid)
    }

    /// Returns the verdict on `value`, which may continue the last jump, undo it or start a new one. A jump is
    /// a value at least `threshold` from its `forecast` (AUTO-3).
    fn judge(&mut self, at: UnixMillis, value: f64, forecast: f64, threshold: f64) -> DetectorVerdict {
        if let Some(verdict) = self.follow_last_jump(at, value, forecast, threshold) {
            return verdict;
        }
        let against_forecast = self.compare(value, forecast, threshold, at);
        if against_forecast.finding.is_none() {
            return against_forecast;
        }
        // AUTO-6: a new jump is not reported if similar steps began at this time on earlier days.
        let is_scheduled = self.start_jump(at, value, forecast);
        if is_scheduled { DetectorVerdict::QUIET } else { against_forecast }
    }

    /// Returns a verdict that has a finding if `value` is at least `min_distance` from `predicted`.
    fn compare(&self, value: f64, predicted: f64, min_distance: f64, since: UnixMillis) -> DetectorVerdict {
        let seen = Anomaly::Surprise { value, predicted, usual: self.mean_error };
        DetectorVerdict::new((value - predicted).abs() / min_distance, Explanation { seen, since })
    }

    /// Continues or ends the last jump, which lasts while the series stays half of `threshold` from its old
    /// level (AUTO-4). Returns `None` if that jump does not explain `value`, which may then be a new jump.
    fn follow_last_jump(
        &mut self,
        at: UnixMillis,
        value: f64,
        forecast: f64,
        threshold: f64,
    ) -> Option<DetectorVerdict> {
        let mut jump = self.jump.take()?;
        let against_old_level = self.compare(value, jump.expected, threshold / 2.0, jump.since);
        // On a wave, the series does not return to its old level, so later errors can also undo the jump.
        jump.remaining += value - forecast;
        let remaining_fraction = jump.remaining / jump.size;
        let has_recovered = remaining_fraction < RECOVERED_FRACTION;
        if against_old_level.finding.is_some() && !has_recovered {
            self.extend_jump(jump, at);
        }

        // A jump is reported only for its first few samples.
        let is_reportable = jump.samples < MAX_FINDING_SAMPLES && !jump.is_scheduled;
        if is_reportable && !has_recovered {
            return Some(against_old_level);
        }
        // A move in the opposite direction is a recovery, unless it overshoots by a whole jump.
        let is_opposite = (value - forecast) / jump.size < 0.0;
        let is_recovery = is_opposite && remaining_fraction > -1.0;
        is_recovery.then_some(DetectorVerdict::QUIET)
    }

    /// Counts one more sample of `jump`. A jump that has lasted long enough is remembered as a step, which may
    /// be part of a schedule (AUTO-6).
    fn extend_jump(&mut self, mut jump: Jump, at: UnixMillis) {
        if at.since(jump.since) >= MIN_STEP_DURATION
            && let Some(step) = jump.step.take()
        {
            self.remember(step);
        }
        // The caller has removed the jump. It is stored again only while it can still be undone or become a
        // step.
        let may_recover = jump.samples < MAX_RECOVERY_SAMPLES;
        let may_become_step = jump.step.is_some();
        if may_recover || may_become_step {
            self.jump = Some(Jump { samples: MAX_RECOVERY_SAMPLES.min(jump.samples + 1), ..jump });
        }
    }

    /// Starts tracking a jump from `forecast` to `value`. Returns whether similar steps began at this time on
    /// enough earlier days to be a schedule.
    fn start_jump(&mut self, at: UnixMillis, value: f64, forecast: f64) -> bool {
        let step = Step { at, size: value - forecast, days: 1 };
        let similar_steps = self.steps.iter().filter(|earlier| step.repeats(**earlier));
        let days = similar_steps.map(|earlier| earlier.days).max().unwrap_or(0);
        let is_scheduled = days >= STEPS_UNTIL_SCHEDULED;
        let step = Step { days: days.saturating_add(1), ..step };
        self.jump = Some(Jump {
            expected: forecast,
            since: at,
            samples: 1,
            size: step.size,
            remaining: step.size,
            is_scheduled,
            step: Some(step),
        });
        is_scheduled
    }

    fn remember(&mut self, step: Step) {
        self.steps.retain(|earlier| !step.repeats(*earlier) && step.at.since(earlier.at) < STEP_MEMORY);
        if self.steps.len() == MAX_STEPS {
            self.steps.pop_front();
        }
        self.steps.push_back(step);
    }

    /// Updates the mean error, the trend and the scale. `error` is the sample's distance from its forecast,
    /// and `change` its difference from the previous value.
    fn learn(&mut self, error: f64, change: f64) {
        // Limit the inputs, so that an incident does not distort the means.
        let limited = if self.scale > 0.0 { error.min(self.scale) } else { error };
        self.mean_error +=
            (limited - self.mean_error) * MEAN_ERROR_SMOOTHING.max(1.0 / count_to_f64(self.samples));
        // The trend is a moving average of the changes, each limited to half of the scale for the same
        // reason.
        self.trend += (change.clamp(-self.scale / 2.0, self.scale / 2.0) - self.trend) * TREND_SMOOTHING;
        if self.trend.abs() < 1e-6 * self.scale {
            // The remainder of a decayed trend would show up in the predictions for a constant series.
            self.trend = 0.0;
        }
        self.block_peak = self.block_peak.max(error);
        if self.samples.is_multiple_of(BLOCK_SAMPLES) {
            self.finish_block();
        }
    }

    /// Stores the largest error of the block of samples that just ended, and derives the scale (the size of
    /// large but recurring errors) from the recent blocks.
    fn finish_block(&mut self) {
        let blocks = usize::try_from(self.samples / BLOCK_SAMPLES).unwrap_or(usize::MAX);
        self.peaks[blocks % BLOCKS] = std::mem::take(&mut self.block_peak);
        let mut largest_first = self.peaks;
        largest_first.sort_unstable_by(|one, other| other.total_cmp(one));
        // AUTO-2: skipping the largest peaks keeps a few incidents from raising the scale.
        self.scale = largest_first[SCALE_RANK.min(blocks) - 1];
    }
}
