//! The capacity model: computes how many slots a load needs (rules ANA-C1 to ANA-C9). It has no access to the
//! target or its current number of slots. Planning decides how to act on the recommendation.
//!
//! Invariant: the bounds of the recommendation are computed from the bounds of the readings, so every choice
//! of points in the readings needs a number of slots between the two. The forecast can raise both bounds but
//! never lowers them.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use crate::{
    detector_io::{DetectedSymptom, WindowContext},
    series::DetectorNotReady,
};
use quorate_documents::{
    finding::{Interval, Symptom},
    policy::CapacityModelSpec as Model,
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_types::{Millis, Quantity, UnixMillis};

/// The longest expected interval between two metric exports of an engine. The capacity model uses this value
/// or the duration of nine windows, whichever is longer.
const MAX_EXPORT_INTERVAL: Millis = Millis::from_secs(90);
/// The fixed-point scale. Calculations use millionths, so that the product of two values of up to 10^12 fits
/// in 128 bits.
const VALUE_SCALE: i128 = 1_000_000;
/// The cap on values in the capacity model: 10^12, expressed in millionths.
const MAX_SCALED_VALUE: i128 = 1_000_000_000_000 * VALUE_SCALE;
/// The fixed-point scale for rates, which are in billionths of a job per second. Jobs that take an hour have
/// very low arrival rates.
const RATE_SCALE: i128 = 1_000 * VALUE_SCALE;
/// The cap on rates: 10^9 jobs per second.
const MAX_RATE: i128 = 1_000_000_000 * RATE_SCALE;
/// The extra fixed-point scale factor for the trend of the job arrival rate, so that its small change in each
/// window is not lost to rounding.
const TREND_SCALE: i128 = 1_000_000;
/// The maximum number of slots in a recommendation.
const MAX_SLOTS: i128 = 1_000_000;
/// The decay factor per window, as a fraction, for the weight of earlier jobs in the average job duration. At
/// 15/16, the average covers about sixteen windows.
const DURATION_DECAY: (i128, i128) = (15, 16);
/// The smoothing divisor for the trend of the job arrival rate. Each update moves the trend by 1/4 of the
/// observed change, or by less if jobs last longer than four windows.
const TREND_DIVISOR: i128 = 4;
/// The time without a job arrival after which the estimated arrival rate drops to zero, as a multiple of the
/// period over which that rate is smoothed (ANA-C9).
const IDLE_PERIODS_UNTIL_ZERO_RATE: i128 = 2;
/// The number of microseconds in a millisecond.
const MICROS_PER_MILLI: i128 = 1000;
/// The number of milliseconds in a second.
const MILLIS_PER_SECOND: i128 = 1000;

/// The lower bound, median and upper bound of a value.
type LowMedianHigh = [i128; 3];

/// The indexes into a [`LowMedianHigh`].
const LOW: usize = 0;
const MEDIAN: usize = 1;
const HIGH: usize = 2;

/// The capacity model's settings and learned state.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct CapacityDetector {
    utilization_milli: u32,
    drain: Millis,
    lead: Millis,
    smooth: Millis,
    keep: Millis,
    state: CapacityState,
}

/// The learned state of the capacity model. Values are in millionths, except for the rate and its trend.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct CapacityState {
    /// The arrival rate, in billionths of a job per second. `None` before the first window.
    rate: Option<LowMedianHigh>,
    /// The increase per second of the median job arrival rate, in billionths multiplied by [`TREND_SCALE`].
    trend: i128,
    last_samples: LastSampledWindow,
    /// The total processing time of finished jobs in seconds, with older jobs weighted less.
    work: LowMedianHigh,
    /// The number of finished jobs, with older jobs weighted less.
    completions: LowMedianHigh,
    /// The recent slot count recommendations, each as its time and its upper bound. They are stored for the
    /// duration of the model's `keep` setting.
    recommended: VecDeque<(UnixMillis, i128)>,
}

/// The last window that had samples of the job arrival count. Rules version 1 does not track the time of the
/// last arrival and never uses `Arrived`, so the type is then encoded like an `Option`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
enum LastSampledWindow {
    /// No window has had arrival samples, or windows have been missed since the last one that did.
    #[default]
    Unknown,
    /// The time at which the window closed.
    Closed(UnixMillis),
    /// The time at which the window closed, and the time of the last arrival.
    Arrived { closed: UnixMillis, arrival: UnixMillis },
}

impl LastSampledWindow {
    /// Returns the updated value after another window with job arrival samples has closed, at the time
    /// `closed`.
    const fn advance(self, rules: Rules, closed: UnixMillis, has_arrivals: bool) -> Self {
        match (rules.tracks_last_arrival(), self) {
            (false, _) => Self::Closed(closed),
            (true, Self::Arrived { arrival, .. }) if !has_arrivals => Self::Arrived { closed, arrival },
            (true, _) => Self::Arrived { closed, arrival: closed },
        }
    }

    const fn closed_at(self) -> Option<UnixMillis> {
        match self {
            Self::Unknown => None,
            Self::Closed(closed) | Self::Arrived { closed, .. } => Some(closed),
        }
    }
}

/// One window's readings of processing time, finished jobs and waiting jobs. The capacity model needs them in
/// addition to the number of arriving jobs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkloadReadings {
    /// The total processing time of the jobs that finished in the window.
    pub(crate) work: IndicatorReading,
    /// The number of jobs that finished in the window.
    pub(crate) completions: IndicatorReading,
    /// The number of jobs waiting at the end of the window.
    pub(crate) backlog: IndicatorReading,
}

impl CapacityDetector {
    pub(crate) fn new(model: &Model) -> Self {
        let Model { utilization_milli, drain, lead, smooth, keep, .. } = *model;
        Self { utilization_milli, drain, lead, smooth, keep, state: CapacityState::default() }
    }

    /// Returns why the capacity model cannot recommend a slot count yet, if it has measured job arrivals but
    /// has not seen a job finish (ANA-C1).
    pub(crate) fn not_ready_reason(&self) -> Option<DetectorNotReady> {
        (self.state.rate.is_some() && self.job_duration(MEDIAN).is_none())
            .then_some(DetectorNotReady::NoFinishedJob)
    }

    pub(crate) fn reset(&mut self) {
        self.state = CapacityState::default();
    }

    /// Copies the learned state from another model that reads the same series (ANA-W7).
    pub(crate) fn copy_state_from(&mut self, other: &Self) {
        self.state = other.state.clone();
    }

    /// Handles a window whose data is missing or unreliable. Resets the trend of the job arrival rate
    /// (ANA-C7). Also forgets when the last arrival samples came, so that the next samples are not used to
    /// compute a rate (ANA-C2).
    pub(crate) const fn handle_gap(&mut self) {
        self.state.trend = 0;
        self.state.last_samples = LastSampledWindow::Unknown;
    }

    /// Updates the model from one window, and returns the recommended number of slots as a symptom. The
    /// symptom's `observed` range holds that number, and it has no reference value (`against`).
    pub(crate) fn observe(
        &mut self,
        moment: WindowContext,
        arrivals: IndicatorReading,
        workload: WorkloadReadings,
    ) -> Option<DetectedSymptom> {
        // ANA-C10: the arrival counter may be silent because nothing arrives. The backlog gauge is silent
        // only while its exporter is down, and from rules 3 on that counts as a gap.
        let are_arrivals_silent = matches!(arrivals, IndicatorReading::NoSamples { .. });
        // A learned interval shows that the gauge used to have samples.
        let has_backlog_stopped =
            matches!(workload.backlog, IndicatorReading::NoSamples { learned_interval_ms: 1.., .. });
        let is_exporter_down = are_arrivals_silent && has_backlog_stopped;
        if is_exporter_down && moment.rules.partial_values_are_bounds() {
            self.handle_gap();
        }
        let needed_slots = self
            .update_model(moment, arrivals, workload)
            .or_else(|| initial_recommendation(moment, arrivals, workload))?;
        let [low, median, high] =
            needed_slots.map(|slots| Quantity::from_nanos(slots * Quantity::ONE.as_nanos()));
        Some(DetectedSymptom {
            symptom: Symptom::Capacity,
            since: moment.now,
            observed: Some(Interval { low, median, high }),
            against: Quantity::ZERO,
        })
    }

    /// Updates the capacity model from a window that has job arrival samples. Returns the number of slots
    /// needed, or `None` if the window has no such samples or another input of the model is unknown. The
    /// upper bound of the result is the highest recent one, which delays the removal of slots.
    fn update_model(
        &mut self,
        moment: WindowContext,
        arrivals: IndicatorReading,
        workload: WorkloadReadings,
    ) -> Option<LowMedianHigh> {
        let may_miss_load = self.may_understate_load(moment, arrivals, workload);
        let arrivals = new_sample_bounds(moment.rules, arrivals)?;
        self.learn_job_duration(moment.rules, workload, may_miss_load);

        // A partial count of arrivals is blended into an existing rate, which may then be too low.
        let may_understate_rate = may_miss_load && self.state.rate.is_some();
        if may_miss_load {
            self.drop_stale_rate_if_idle(arrivals, workload.backlog);
        }
        self.record_arrivals(moment, arrivals);

        let needed_slots = workload
            .backlog
            .value()
            .and_then(|backlog| self.slots_needed(moment.rules, interval_bounds(moment.rules, backlog)));
        let Some([low, median, high]) = needed_slots else {
            if may_understate_rate {
                // Later windows use that rate, so keep them from removing slots.
                self.record_upper_bound(moment.window_end(), MAX_SLOTS);
            }
            return None;
        };
        // ANA-C10: a load that may be higher than the readings show has no upper bound.
        let upper_bound = if may_miss_load { MAX_SLOTS } else { high };
        let highest_recent_bound = self.record_upper_bound(moment.window_end(), upper_bound);
        Some([low, median, highest_recent_bound])
    }

    /// Returns whether the load may be higher than the readings show, because samples are missing in this
    /// window or before it (ANA-C10).
    fn may_understate_load(
        &self,
        moment: WindowContext,
        arrivals: IndicatorReading,
        workload: WorkloadReadings,
    ) -> bool {
        let allows_for_missing_samples = moment.rules.partial_values_are_bounds();
        if !allows_for_missing_samples {
            return false;
        }
        let readings = [arrivals, workload.work, workload.completions, workload.backlog];
        let has_lost_samples =
            readings.iter().filter_map(IndicatorReading::value).any(Interval::is_unbounded);
        self.follows_gap() || self.is_first_rate_after_long_silence(moment) || has_lost_samples
    }

    fn follows_gap(&self) -> bool {
        self.state.last_samples == LastSampledWindow::Unknown
    }

    /// Updates the job duration, which is the work divided by the completions, if both have new samples.
    /// `is_partial` means that samples may be missing, so that an unbounded reading is only a lower bound.
    fn learn_job_duration(&mut self, rules: Rules, workload: WorkloadReadings, is_partial: bool) {
        let WorkloadReadings { work, completions, .. } = workload;
        let is_lower_bound = |reading: IndicatorReading| reading.value().is_some_and(Interval::is_unbounded);
        if is_partial && (is_lower_bound(work) || is_lower_bound(completions)) {
            return; // The ratio of two lower bounds is neither a lower nor an upper bound.
        }
        if let Some(work) = new_sample_bounds(rules, work)
            && let Some(completions) = new_sample_bounds(rules, completions)
        {
            self.update_job_duration(work, completions);
        }
    }

    /// Sets the lower bound of the arrival rate to zero if the engine may be idle after a gap, so that a rate
    /// from before the gap adds no slots.
    fn drop_stale_rate_if_idle(&mut self, arrivals: LowMedianHigh, backlog: IndicatorReading) {
        let may_be_idle =
            arrivals[LOW] == 0 && backlog.value().is_some_and(|backlog| backlog.low <= Quantity::ZERO);
        if may_be_idle && self.follows_gap() {
            self.state.rate = self.state.rate.map(|[_, median, high]| [0, median, high]);
        }
    }

    /// Records the upper bound of a recommendation, and returns the highest one within the last `keep`. Slots
    /// are thus removed only after fewer were needed for that whole period (ANA-C6).
    fn record_upper_bound(&mut self, now: UnixMillis, upper_bound: i128) -> i128 {
        let recommended = &mut self.state.recommended;
        recommended.push_back((now, upper_bound));
        while recommended.front().is_some_and(|(at, _)| at.plus(self.keep) <= now) {
            recommended.pop_front();
        }
        recommended.iter().map(|(_, slots)| *slots).max().unwrap_or(upper_bound)
    }

    /// Returns whether the model has no arrival rate yet and the last arrival samples are older than the
    /// longest expected export interval. Such a silence may mean either a slow exporter or an engine that was
    /// down (ANA-C10).
    fn is_first_rate_after_long_silence(&self, moment: WindowContext) -> bool {
        let is_long =
            |since| moment.window_end().since(since) > MAX_EXPORT_INTERVAL.max(moment.length.times(9));
        self.state.rate.is_none() && self.state.last_samples.closed_at().is_some_and(is_long)
    }

    /// Adds a window's work and finished jobs to the decaying totals whose ratio is the mean job duration
    /// (ANA-C1).
    fn update_job_duration(&mut self, work: LowMedianHigh, completions: LowMedianHigh) {
        let has_finished = completions[HIGH] > 0;
        let (numerator, denominator) = DURATION_DECAY;
        // Older jobs lose weight only when new ones finish, so the estimate survives a quiet night.
        let aged = |old: i128, new: i128| {
            if has_finished { old * numerator / denominator + new } else { old + new }
        };
        for bound in [LOW, MEDIAN, HIGH] {
            self.state.work[bound] = aged(self.state.work[bound], work[bound]);
            self.state.completions[bound] = aged(self.state.completions[bound], completions[bound]);
        }
    }

    /// Updates the arrival rate, and sets it to zero after a long time without arrivals (ANA-C2, ANA-C9).
    fn record_arrivals(&mut self, moment: WindowContext, arrivals: LowMedianHigh) {
        let now = moment.window_end();
        let has_arrivals = arrivals[HIGH] > 0;
        let previous_samples_at = self.state.last_samples.closed_at();
        self.state.last_samples = self.state.last_samples.advance(moment.rules, now, has_arrivals);
        match previous_samples_at {
            Some(since) => self.update_smoothed_rate(arrivals, now.since(since)),
            // Rules 1 assume that the very first jobs arrived within one window.
            None if self.state.rate.is_none() && !moment.rules.tracks_last_arrival() => {
                self.update_smoothed_rate(arrivals, moment.length);
            }
            // The period over which these jobs arrived is unknown.
            None => {}
        }

        // Without this cutoff, the tail of the smoothed rate would cost a whole slot for hours.
        let job_duration_ms = self.job_duration(HIGH).unwrap_or(0) / MICROS_PER_MILLI;
        let smoothing_ms = i128::from(self.smooth.as_millis()).max(job_duration_ms);
        if let LastSampledWindow::Arrived { arrival, .. } = self.state.last_samples
            && i128::from(now.since(arrival).as_millis()) > IDLE_PERIODS_UNTIL_ZERO_RATE * smoothing_ms
        {
            // A rate that is still unknown stays unknown.
            self.state.rate = self.state.rate.map(|_| [0; 3]);
            self.state.trend = 0;
        }
    }

    /// Updates the smoothed arrival rate and its trend from the `arrivals` within the time `elapsed`
    /// (ANA-C3). Arrivals are in millionths of a job, and rates in billionths of a job per second.
    fn update_smoothed_rate(&mut self, arrivals: LowMedianHigh, elapsed: Millis) {
        let elapsed_ms = i128::from(elapsed.as_millis().max(1));
        let unit_factor = RATE_SCALE / VALUE_SCALE * MILLIS_PER_SECOND;
        let new = arrivals.map(|number| (number * unit_factor / elapsed_ms).min(MAX_RATE));
        // The first measurement has nothing to be smoothed with.
        let Some(old) = self.state.rate else {
            self.state.rate = Some(new);
            return;
        };
        // Smooth over at least the time for which a job still runs. Otherwise one job of an hour that arrives
        // in a 10 s window would look like a steady rate that needs hundreds of slots.
        let job_duration_ms = self.job_duration(MEDIAN).unwrap_or(0) / MICROS_PER_MILLI;
        let remaining_job_ms = job_duration_ms - elapsed_ms;
        let smooth_ms = i128::from(self.smooth.as_millis()).max(remaining_job_ms);
        // An exponential moving average with the time constant `smooth_ms`. It rounds down, so that the rate
        // can reach zero.
        let smoothed =
            |old: i128, new: i128| old + ((new - old) * elapsed_ms).div_euclid(elapsed_ms + smooth_ms);
        let rate = [LOW, MEDIAN, HIGH].map(|bound| smoothed(old[bound], new[bound]));

        // The trend absorbs a quarter of each change, or less if a job lasts for many windows.
        let observed_trend = (rate[MEDIAN] - old[MEDIAN]) * MILLIS_PER_SECOND * TREND_SCALE / elapsed_ms;
        let trend_divisor = (remaining_job_ms / elapsed_ms).max(TREND_DIVISOR);
        self.state.trend += (observed_trend - self.state.trend) / trend_divisor;
        self.state.rate = Some(rate);
    }

    /// Returns the job duration in microseconds, or `None` if it is not known yet. `end` is [`LOW`],
    /// [`MEDIAN`] or [`HIGH`].
    fn job_duration(&self, end: usize) -> Option<i128> {
        // ANA-C6: a quotient takes its divisor from the opposite bound.
        let completions = self.state.completions[HIGH - end];
        (completions > 0).then(|| (self.state.work[end] * VALUE_SCALE / completions).min(MAX_SCALED_VALUE))
    }

    /// Returns the number of slots needed to keep up with arriving jobs and to clear the backlog, as lower
    /// bound, median and upper bound (ANA-C3 to ANA-C5).
    fn slots_needed(&self, rules: Rules, backlog: LowMedianHigh) -> Option<LowMedianHigh> {
        let rate = self.state.rate?;
        let mut needed = [0; 3];
        for bound in [LOW, MEDIAN, HIGH] {
            let job_duration = self.job_duration(bound)?;
            let for_arrivals = self.slots_for_arrivals(self.forecast_rate(rules, rate[bound]), job_duration);
            let for_backlog = self.slots_for_backlog(backlog[bound], job_duration);
            let whole_slots = round_up_to_whole(for_arrivals + for_backlog);
            // ANA-C8: without a slot, no waiting job could ever finish.
            let min_slots = if rules.keeps_a_slot_for_backlog() && backlog[bound] > 0 { 1 } else { 0 };
            needed[bound] = whole_slots.clamp(min_slots, MAX_SLOTS);
        }
        Some(needed)
    }

    /// Returns the arrival rate that is expected after `lead`, given the current `rate` (ANA-C3).
    fn forecast_rate(&self, rules: Rules, rate: i128) -> i128 {
        // A falling trend is ignored, so the forecast is never below the current rate.
        let rising_trend = self.state.trend.clamp(0, MAX_RATE * TREND_SCALE);
        let lead_ms = i128::from(self.lead.as_millis());
        let mut rise = rising_trend * lead_ms / MILLIS_PER_SECOND / TREND_SCALE;
        if rules.caps_forecast_rise() {
            rise = rise.min(rate); // The forecast is at most twice the current rate.
        }
        (rate + rise).min(MAX_RATE)
    }

    /// Returns the slots, in millionths, that serve jobs arriving at `rate` at the target utilization
    /// (ANA-C4).
    fn slots_for_arrivals(&self, rate: i128, job_duration: i128) -> i128 {
        let busy_slots = (rate * job_duration / RATE_SCALE).min(MAX_SCALED_VALUE);
        busy_slots * 1000 / i128::from(self.utilization_milli.max(1))
    }

    /// Returns the slots, in millionths, that clear `backlog` within `drain` (ANA-C5).
    fn slots_for_backlog(&self, backlog: i128, job_duration: i128) -> i128 {
        let work_seconds = multiply_fixed_point(backlog, job_duration);
        let drain_ms = i128::from(self.drain.as_millis().max(1));
        let slots = work_seconds * 1000 / drain_ms;
        slots.min(backlog) // A waiting job can use at most one slot.
    }
}

/// Returns a recommendation of at least one slot, with no upper bound, if jobs are waiting. The capacity
/// model uses it until it can compute the number of slots needed (ANA-C8).
fn initial_recommendation(
    moment: WindowContext,
    arrivals: IndicatorReading,
    workload: WorkloadReadings,
) -> Option<LowMedianHigh> {
    // No job can finish without a slot, so the model could never learn a duration. Rules 1 lack this step.
    // At start-up, the arrival counter has a new sample or has never had one.
    let may_be_starting_up = match arrivals {
        IndicatorReading::Fresh(_) | IndicatorReading::NoSamples { since: None, .. } => {
            moment.rules.keeps_a_slot_for_backlog()
        }
        IndicatorReading::Held { .. } | IndicatorReading::NoSamples { .. } | IndicatorReading::Unknown => {
            false
        }
    };
    let has_waiting_jobs = workload.backlog.value().is_some_and(|backlog| backlog.low > Quantity::ZERO);
    (may_be_starting_up && has_waiting_jobs).then_some([1, 1, MAX_SLOTS])
}

/// Rounds a non-negative value in millionths up to a whole number.
const fn round_up_to_whole(millionths: i128) -> i128 {
    (millionths + VALUE_SCALE - 1) / VALUE_SCALE
}

/// Multiplies two values in millionths, capping the result at 10^12.
const fn multiply_fixed_point(one: i128, other: i128) -> i128 {
    let product = one * other / VALUE_SCALE;
    if product > MAX_SCALED_VALUE { MAX_SCALED_VALUE } else { product }
}

/// Returns the bounds of a fresh reading in millionths, or `None` if the reading has no new samples.
fn new_sample_bounds(rules: Rules, reading: IndicatorReading) -> Option<LowMedianHigh> {
    match reading {
        IndicatorReading::Fresh(value) => Some(interval_bounds(rules, value)),
        IndicatorReading::Held { .. } | IndicatorReading::NoSamples { .. } | IndicatorReading::Unknown => {
            None
        }
    }
}

/// Converts an interval's bounds and median to millionths. If the interval has no upper bound, the median is
/// used instead, because an unbounded value would distort the learned state for hours (ANA-C10).
fn interval_bounds(rules: Rules, value: Interval) -> LowMedianHigh {
    let Interval { low, median, high } = value;
    let high = if rules.partial_values_are_bounds() && value.is_unbounded_above() { median } else { high };
    let nanos_per_micro = Quantity::ONE.as_nanos() / VALUE_SCALE;
    [low, median, high].map(|value| (value.as_nanos() / nanos_per_micro).clamp(0, MAX_SCALED_VALUE))
}

#[cfg(test)]
mod tests;
