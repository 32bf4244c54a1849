//! Benchmarks the default detector on series without anomalies, on one thread: time per sample, state size
//! and false alarms.
//!
//! The surrounding pipeline is not measured. Invariant: all series have the same length, so the results for
//! different kinds are comparable.

use std::fmt;

use serde::Serialize;

use quorate_analyze::series::{
    AutoDetector, SeriesSample,
    clean::{CleanSamples, CleanSeries},
};
use quorate_runtime::clock::Stopwatch;

const SERIES_COUNT: u64 = 100;
const SAMPLES_PER_SERIES: u64 = 10_000;

/// The results for one kind of anomaly-free series.
#[derive(Debug, Serialize)]
pub struct DetectorBenchResults {
    #[serde(serialize_with = "as_debug")]
    kind: CleanSeries,
    series: u64,
    samples_each: u64,
    nanoseconds_a_sample: u64,
    largest_state_bytes: usize,
    alarms: usize,
}

fn as_debug<S: serde::Serializer>(kind: &CleanSeries, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{kind:?}"))
}

impl fmt::Display for DetectorBenchResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:11} {} series of {} samples: {} ns per sample, at most {} bytes of state, {} false \
             alarms",
            format!("{:?}", self.kind),
            self.series,
            self.samples_each,
            self.nanoseconds_a_sample,
            self.largest_state_bytes,
            self.alarms
        )
    }
}

/// Runs the detector on series of this kind, generated with consecutive seeds from 0.
#[must_use]
pub fn measure(kind: CleanSeries) -> DetectorBenchResults {
    let length = usize::try_from(SAMPLES_PER_SERIES).expect("it is small");
    let mut elapsed_ms = 0;
    let mut largest = 0;
    let mut alarms = 0;
    for seed in 0..SERIES_COUNT {
        let samples: Vec<SeriesSample> = CleanSamples::new(kind, seed).take(length).collect();
        let mut detector = AutoDetector::default();
        let clock = Stopwatch::start();
        // Consecutive findings are one alarm.
        let mut was_found = false;
        for sample in &samples {
            let is_found = detector.observe(*sample).finding.is_some();
            alarms += usize::from(is_found && !was_found);
            was_found = is_found;
        }
        elapsed_ms += clock.elapsed().as_millis();
        largest = largest.max(borsh::to_vec(&detector).expect("the state contains no NaN").len());
    }
    DetectorBenchResults {
        kind,
        series: SERIES_COUNT,
        samples_each: SAMPLES_PER_SERIES,
        nanoseconds_a_sample: elapsed_ms * 1_000_000 / (SERIES_COUNT * SAMPLES_PER_SERIES),
        largest_state_bytes: largest,
        alarms,
    }
}
