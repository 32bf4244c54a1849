//! Online anomaly detectors for a single series. They use constant memory and explain each finding.
//!
//! A detector receives the samples of one series one at a time and scores how unusual each is. It never reads
//! ahead, keeps only bounded state, and is independent of policies, so it does not decide what to do about a
//! finding. Each detector covers one kind of symptom and has a separate alarm budget. Scores of different
//! detectors are never combined. Invariant: the same samples produce the same state and verdicts, byte for
//! byte, on every machine (ADR 0012).
//!
//! # Rules for all detectors
//!
//! - **SERIES-1** A verdict depends only on the current and earlier samples. It does not depend on the number
//!   or the range of later samples.
//! - **SERIES-2** A score is a number from 0 to 1 and is comparable between series. A score of
//!   [`FINDING_THRESHOLD`] or more is a finding.
//! - **SERIES-3** A finding states what was observed, what it was compared with, and when it started.
//! - **SERIES-4** The canonical encoding of a detector's state is at most [`MAX_STATE_BYTES`] long,
//!   regardless of the number of samples.
//! - **SERIES-5** Arithmetic is limited to `+ - * /`, square roots and comparisons of finite doubles, in a
//!   fixed order. Divisors are bounded away from zero, so no value is ever infinite or NaN.
//! - **SERIES-6** Samples arrive in time order. Two samples with the same time both count.
//!
//! Each detector's file documents its specific rules.

mod auto;
mod burn_rate;
pub mod clean;
mod explanation;
mod holt;
mod incidents;
mod level_shift;
mod limit;
mod line;
mod novelty;
mod outlier;
mod pair_history;
mod peaks;
mod range;
mod ring;
mod sample;
mod stall;

pub use auto::AutoDetector;
pub use burn_rate::{BurnRate, InvalidObjective};
pub use explanation::{Anomaly, Explanation};
pub use holt::Holt;
pub use incidents::IncidentDetector;
pub use level_shift::LevelShift;
pub use limit::{DEFAULT_HORIZON, LimitForecast};
pub use novelty::Novelty;
pub use outlier::Outlier;
pub use range::RangeDetector;
pub use sample::{DetectorVerdict, FINDING_THRESHOLD, MAX_STATE_BYTES, SeriesSample};
pub use stall::{BacklogState, CompletionState, Stall};

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;
use strum::{IntoStaticStr, VariantArray};

/// A series detector of any kind.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub enum SeriesDetector {
    /// Detects a combination of value and long-term mean that has not occurred before.
    Novelty(Box<Novelty>),
    /// Detects a value far from the one predicted by level and trend.
    Holt(Holt),
    /// Detects a value outside the range of all earlier values.
    Range(RangeDetector),
    /// Detects a lasting change in level.
    LevelShift(LevelShift),
    /// Detects an error budget that is being used up too fast.
    BurnRate(BurnRate),
    /// Detects a trend that will soon reach a limit.
    Limit(LimitForecast),
    /// Detects a counter that has stopped rising.
    Stall(Stall),
    /// Detects the same anomalies as `Novelty`, and also repeats of earlier incidents.
    Incidents(Box<IncidentDetector>),
    /// Detects a value that is unusually far from the level of the series.
    Outlier(Box<Outlier>),
    /// Detects a value that has stopped changing.
    Frozen(Stall),
    /// Detects the same anomalies as `Outlier`, and also sudden changes.
    Auto(Box<AutoDetector>),
}

/// The reason why a detector cannot produce findings yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum DetectorNotReady {
    /// The detector is still warming up.
    Learning {
        /// The number of samples learned so far.
        samples: u64,
        /// The number of samples needed.
        of: u64,
    },
    /// The series has never changed.
    Constant,
    /// The capacity model needs a finished job to estimate the job duration.
    #[strum(serialize = "learning")]
    NoFinishedJob,
    /// The pool is kept below the size that its load needs, because more workers did not help.
    Bottleneck,
}

impl DetectorNotReady {
    /// Returns the reason as a machine-readable label.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl fmt::Display for DetectorNotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Learning { samples, of } => {
                write!(f, "the detector is warming up ({samples} of {of} samples)")
            }
            Self::NoFinishedJob => f.write_str("no job has finished yet, so the job duration is unknown"),
            Self::Bottleneck => f.write_str(
                "more workers did not raise the pool's throughput, so the bottleneck is elsewhere",
            ),
            Self::Constant => {
                f.write_str("the series has never changed, so the detector cannot learn its normal variation")
            }
        }
    }
}

/// The kinds of detector that a user can select by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum DetectionMethod {
    /// The [`IncidentDetector`] detector.
    Novelty,
    Outlier,
    LevelShift,
    BurnRate,
    /// The [`LimitForecast`] detector.
    Limit,
    Stall,
    /// The [`AutoDetector`], which is the default.
    Auto,
}

#[cfg(feature = "clap")]
impl clap::ValueEnum for DetectionMethod {
    fn value_variants<'a>() -> &'a [Self] {
        &Self::ALL
    }

    fn to_possible_value(&self) -> Option<clap::builder::PossibleValue> {
        let value = clap::builder::PossibleValue::new(self.name()).help(self.description());
        // Earlier releases used these names.
        Some(if *self == Self::Outlier { value.aliases(["holt", "range"]) } else { value })
    }
}

impl DetectionMethod {
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("the array has the length of `VARIANTS`");

    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns the number of samples that the detector learns from before it can report findings. For the
    /// stall detector, this is a number of completed jobs. Returns 0 for the burn rate detector, which needs
    /// one hour of samples instead.
    #[must_use]
    pub const fn warm_up_samples(self) -> u64 {
        match self {
            Self::Novelty => novelty::WARM_UP_SAMPLES,
            Self::Outlier | Self::Auto => outlier::WARM_UP_SAMPLES,
            Self::LevelShift => level_shift::WARM_UP_SAMPLES,
            Self::BurnRate => 0,
            Self::Limit => limit::WARM_UP_SAMPLES,
            Self::Stall => stall::WARM_UP_COMPLETIONS,
        }
    }

    /// Returns a short description of what the method detects.
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::Novelty => {
                "a combination of value and moving average (last 300 samples) unlike any seen before"
            }
            Self::Outlier => {
                "a value unusually far from the level of the series, and unusual for its time of day"
            }
            Self::Auto => "a sudden change from the previous values, or anything that `outlier` finds",
            Self::LevelShift => "a lasting change in the level of the series",
            Self::BurnRate => {
                "an error budget that is being used up too fast; values are error ratios from 0 to 1"
            }
            Self::Limit => "a trend that will reach a limit within four hours",
            Self::Stall => "a counter or gauge that normally changes but has stopped changing",
        }
    }
}

impl SeriesDetector {
    /// Scores the next sample, which must not be older than the previous one (SERIES-6). The verdict does not
    /// depend on later samples (SERIES-1).
    pub fn observe(&mut self, sample: SeriesSample) -> DetectorVerdict {
        match self {
            Self::Novelty(detector) => detector.observe(sample),
            Self::Holt(detector) => detector.observe(sample),
            Self::Range(detector) => detector.observe(sample),
            Self::LevelShift(detector) => detector.observe(sample),
            Self::BurnRate(detector) => detector.observe(sample),
            Self::Limit(detector) => detector.observe(sample),
            Self::Stall(detector) | Self::Frozen(detector) => detector.observe(sample, BacklogState::Waiting),
            Self::Incidents(detector) => detector.observe(sample),
            Self::Outlier(detector) => detector.observe(sample),
            Self::Auto(detector) => detector.observe(sample),
        }
    }

    /// Returns the reason why the detector cannot produce findings yet, if any. Returns `None` before the
    /// first sample.
    pub(crate) fn not_ready_reason(&self) -> Option<DetectorNotReady> {
        let progress_of =
            |novelty: &Novelty| (novelty.sample_count(), novelty::WARM_UP_SAMPLES, novelty.is_constant());
        let (samples, needed, is_constant) = match self {
            Self::Novelty(detector) => progress_of(detector),
            Self::Incidents(detector) => progress_of(detector.novelty_detector()),
            Self::Outlier(detector) => (detector.sample_count(), outlier::WARM_UP_SAMPLES, false),
            Self::Auto(detector) => (detector.sample_count(), outlier::WARM_UP_SAMPLES, false),
            Self::LevelShift(detector) => (detector.sample_count(), level_shift::WARM_UP_SAMPLES, false),
            Self::Limit(detector) => (detector.sample_count(), limit::WARM_UP_SAMPLES, false),
            Self::Stall(detector) | Self::Frozen(detector) => {
                (detector.completion_count(), stall::WARM_UP_COMPLETIONS, false)
            }
            // These detectors do not report their warm-up.
            Self::Holt(_) | Self::Range(_) | Self::BurnRate(_) => return None,
        };
        // Planning already reports a series that has no samples at all. However, a queue can be stalled from
        // the start, without any completion.
        let has_begun = samples > 0 || matches!(self, Self::Stall(stall) if stall.has_waiting_work());
        if has_begun && samples < needed {
            Some(DetectorNotReady::Learning { samples, of: needed })
        } else {
            (is_constant && samples > 0).then_some(DetectorNotReady::Constant)
        }
    }

    /// Discards what the detector has learned, and keeps its settings.
    pub(crate) fn reset(&mut self) {
        match self {
            Self::Novelty(detector) => **detector = Novelty::new(),
            Self::Holt(detector) => *detector = Holt::new(),
            Self::Range(detector) => *detector = RangeDetector::new(),
            Self::LevelShift(detector) => *detector = LevelShift::new(),
            Self::BurnRate(detector) => detector.reset(),
            Self::Limit(detector) => detector.reset(),
            Self::Stall(detector) | Self::Frozen(detector) => *detector = Stall::new(),
            Self::Incidents(detector) => detector.reset(),
            Self::Outlier(detector) => detector.reset(),
            Self::Auto(detector) => detector.reset(),
        }
    }

    /// Handles missed samples by treating any ongoing anomaly as ended, so that the next finding gets a new
    /// start time.
    pub(crate) const fn handle_gap(&mut self) {
        match self {
            Self::BurnRate(detector) => detector.handle_gap(),
            Self::Limit(detector) => detector.handle_gap(),
            Self::Auto(detector) => detector.handle_gap(),
            Self::Stall(detector) | Self::Frozen(detector) => detector.handle_gap(),
            // A gap does not reset these detectors.
            Self::Novelty(_)
            | Self::Holt(_)
            | Self::Range(_)
            | Self::LevelShift(_)
            | Self::Incidents(_)
            | Self::Outlier(_) => {}
        }
    }

    /// Returns whether the detector's state is plausible, meaning that real samples could have produced it.
    /// Checks only what is needed to keep the state's size bounded and its arithmetic finite (SERIES-4,
    /// SERIES-5).
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            Self::Novelty(detector) => detector.is_valid(),
            Self::Holt(detector) => detector.is_valid(),
            Self::Range(detector) => detector.is_valid(),
            Self::LevelShift(detector) => detector.is_valid(),
            Self::BurnRate(detector) => detector.is_valid(),
            Self::Limit(detector) => detector.is_valid(),
            Self::Stall(detector) | Self::Frozen(detector) => detector.is_valid(),
            Self::Incidents(detector) => detector.is_valid(),
            Self::Outlier(detector) => detector.is_valid(),
            Self::Auto(detector) => detector.is_valid(),
        }
    }
}

#[cfg(test)]
mod tests;
