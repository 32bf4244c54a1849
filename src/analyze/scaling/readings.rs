//! Converts a window's readings and times into the numbers with which a model computes.

use super::demand::{FinishedJobs, Samples};
use crate::detector_io::DetectorInput;
use quorate_documents::{finding::Interval, policy::JobSeries, reading::IndicatorReading};
use quorate_types::{Millis, Quantity, UnixMillis};

/// The cap on readings, which keeps all products finite.
const MAX_READING: f64 = 1e12;

/// The readings of the series that a policy names.
#[derive(Clone, Copy)]
pub(super) struct JobReadings {
    pub(super) arrivals: Option<IndicatorReading>,
    pub(super) work: Option<IndicatorReading>,
    pub(super) completions: Option<IndicatorReading>,
    pub(super) backlog: IndicatorReading,
    pub(super) running: Option<IndicatorReading>,
}

impl JobReadings {
    /// Sorts a window's readings by what they count. `series` lists that for each reading, in order.
    pub(super) fn new(series: &[JobSeries], input: &DetectorInput<'_>) -> Self {
        let reading = |wanted: JobSeries| wanted.position_in(series).map(|position| input.reading(position));
        Self {
            arrivals: reading(JobSeries::Arrivals),
            work: reading(JobSeries::Work),
            completions: reading(JobSeries::Completions),
            backlog: reading(JobSeries::Backlog).unwrap_or(IndicatorReading::Unknown),
            running: reading(JobSeries::Running),
        }
    }
}

/// Converts between times and the seconds in which the model counts. With windows shorter than 10 s the model's
/// time runs faster in proportion, so that a sped-up cluster behaves like a normal one.
#[derive(Clone, Copy)]
pub(super) struct ModelTime {
    millis_per_second: f64,
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "times are below 2^53 ms"
)]
impl ModelTime {
    pub(super) fn new(window: Millis) -> Self {
        // A model second is a tenth of a window, but at most a real second. With 1 s windows, it is 100 ms.
        // The lower limit avoids a division by zero.
        Self { millis_per_second: window.as_millis().clamp(1, 10_000) as f64 / 10.0 }
    }

    pub(super) fn seconds(self, span: Millis) -> f64 {
        span.as_millis() as f64 / self.millis_per_second
    }

    pub(super) fn at(self, time: UnixMillis) -> f64 {
        self.seconds(time.since(UnixMillis::ZERO))
    }

    pub(super) fn millis(self, seconds: f64) -> Millis {
        Millis::new((seconds * self.millis_per_second).round() as u64)
    }

    /// Returns the model's seconds per real second.
    pub(super) fn speed(self) -> f64 {
        1000.0 / self.millis_per_second
    }
}

/// Returns the new samples in the readings of arrivals, work, completions and backlog. Returns `None` if one of
/// them is unknown, or the backlog's exporter is down.
pub(super) fn read_samples(
    now: f64,
    readings: [IndicatorReading; 4],
    jobs: JobReadings,
    time: ModelTime,
) -> Option<Samples> {
    let [arrivals, work, completions, backlog] = readings;
    if readings.contains(&IndicatorReading::Unknown) {
        return None;
    }
    let waiting = backlog.value()?;
    let fresh = |reading| if let IndicatorReading::Fresh(value) = reading { Some(value) } else { None };
    let exact =
        |reading| fresh(reading).filter(|value| !value.is_unbounded()).map(|value| to_float(value.median));
    // Many engines export a counter only while it increases, so its silence can mean zero arrivals. But if
    // jobs still finish, its exporter may be down.
    let is_silent = matches!(arrivals, IndicatorReading::NoSamples { since: Some(_), .. });
    let is_idle = is_silent
        && fresh(backlog).is_some()
        && completions.value().is_none_or(|jobs| jobs.high <= Quantity::ZERO);
    let arrived = if is_idle { Some(0.0) } else { fresh(arrivals).map(|jobs| to_float(jobs.median)) };
    let finished_jobs = exact(completions);
    let work_in_model_seconds = exact(work).map(|seconds| seconds * time.speed());
    Some(Samples {
        now,
        arrivals: arrived,
        is_partial: arrivals.value().is_some_and(Interval::is_unbounded) || (is_silent && !is_idle),
        finished: finished_jobs.zip(work_in_model_seconds).map(|(jobs, work)| FinishedJobs { jobs, work }),
        backlog: to_float(waiting.median),
        running: jobs.running.and_then(|running| running.value()).map(|running| to_float(running.median)),
        // Without a work counter, the work is derived from the gauge, and so includes unfinished jobs.
        has_running_work: jobs.work.is_none(),
    })
}

/// Returns whether a reading shows that samples are missing. A series that is sampled less often than values are
/// held has no learned interval, and has no samples most of the time.
pub(super) fn has_lost_samples(reading: IndicatorReading) -> bool {
    matches!(
        reading,
        IndicatorReading::Unknown | IndicatorReading::NoSamples { learned_interval_ms: 1.., .. }
    )
}

pub(super) const fn is_never_seen(reading: IndicatorReading) -> bool {
    matches!(reading, IndicatorReading::NoSamples { since: None, .. })
}

/// Converts a reading to a float. Jobs and seconds cannot be negative, so such a reading becomes zero.
pub(super) fn to_float(value: Quantity) -> f64 {
    value.to_f64().clamp(0.0, MAX_READING)
}

pub(super) fn to_quantity(value: f64) -> Quantity {
    Quantity::from_f64(value.clamp(0.0, MAX_READING)).unwrap_or(Quantity::ZERO)
}
