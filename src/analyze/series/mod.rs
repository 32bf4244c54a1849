//! Detectors over one series of samples: online, of constant memory, with an explanation in each finding.
//!
//! A detector is given the samples of one series one by one and says of each how unusual it is. It never
//! looks ahead, never looks back at more than its bounded state, and knows no policy: what to do about a
//! finding is not its business. Each detector answers for one kind of symptom with an alarm budget of its own;
//! nobody joins them into one score. Invariant: equal samples give equal state and equal verdicts, byte for
//! byte, on every machine (ADR 0012).
//!
//! # The rules of all detectors
//!
//! - **SERIES-1** A verdict depends on the samples up to its own and on nothing else: not on how many will come, nor
//!   on the range that they will have.
//! - **SERIES-2** A score is a number from 0 to 1, comparable between series; [`FOUND`] and more is a finding.
//! - **SERIES-3** A finding says what was seen, against what, and since when.
//! - **SERIES-4** A detector's state has at most [`MAX_STATE_BYTES`] canonical bytes, however many samples it has
//!   seen.
//! - **SERIES-5** Arithmetic is `+ - * /`, the square root and comparisons, of finite doubles, in one order. A
//!   difference that could be divided by is bounded away from zero, so no value is ever infinite or no number.
//! - **SERIES-6** Samples come in the order of their times; of two with the same time both count.
//!
//! The rules of each detector are in its own file.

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
mod past;
mod peaks;
mod range;
mod ring;
mod sample;
mod stall;

pub use burn_rate::{BurnRate, NoObjective};
pub use explanation::{Explanation, Seen};
pub use holt::Holt;
pub use incidents::Incidents;
pub use level_shift::LevelShift;
pub use limit::{Limit, SOON};
pub use novelty::Novelty;
pub use outlier::Outlier;
pub use range::Range;
pub use sample::{FOUND, MAX_STATE_BYTES, Sample, Verdict};
pub use stall::{Backlog, Completed, Stall};

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;
use strum::{IntoStaticStr, VariantArray};

/// A detector of any kind.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub enum Detector {
    /// A pair of a recent value and a long mean that was never there before.
    Novelty(Box<Novelty>),
    /// A value far from where level and trend, and the time of day, said it would be.
    Holt(Holt),
    /// A value outside the range of all earlier ones.
    Range(Range),
    /// A level that has moved for good.
    LevelShift(LevelShift),
    /// An error budget that burns too fast.
    BurnRate(BurnRate),
    /// A trend that reaches a limit soon.
    Limit(Limit),
    /// A counter that has stopped rising.
    Stall(Stall),
    /// The same as novelty, and incidents that come back.
    Incidents(Box<Incidents>),
    /// A value farther from the level than values usually are.
    Outlier(Box<Outlier>),
    /// A level that has stopped moving.
    Frozen(Stall),
}

/// What keeps a detector from finding anything in its series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Hindrance {
    /// It still only learns.
    Learning {
        /// From so many samples.
        samples: u64,
        /// Of so many.
        of: u64,
    },
    /// Its series never changed.
    Constant,
    /// It needs a finished job to know how long jobs take.
    #[strum(serialize = "learning")]
    NoFinishedJob,
}

impl Hindrance {
    /// Its name as a label.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl fmt::Display for Hindrance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Learning { samples, of } => write!(f, "it has learned from {samples} of {of} samples"),
            Self::NoFinishedJob => {
                f.write_str("no job has finished yet, so it does not know how long jobs take")
            }
            Self::Constant => f.write_str("its series never changed, so nothing tells what is usual"),
        }
    }
}

/// The kinds of detectors, for those who name one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum Method {
    /// [`Incidents`].
    Novelty,
    /// [`Outlier`].
    Outlier,
    /// [`LevelShift`].
    LevelShift,
    /// [`BurnRate`].
    BurnRate,
    /// [`Limit`].
    Limit,
    /// [`Stall`].
    Stall,
}

#[cfg(feature = "clap")]
impl clap::ValueEnum for Method {
    fn value_variants<'a>() -> &'a [Self] {
        &Self::ALL
    }

    fn to_possible_value(&self) -> Option<clap::builder::PossibleValue> {
        let value = clap::builder::PossibleValue::new(self.name()).help(self.finds());
        // Names under which it was released.
        Some(if *self == Self::Outlier { value.aliases(["holt", "range"]) } else { value })
    }
}

impl Method {
    /// All of them.
    pub const ALL: [Self; Self::VARIANTS.len()] = *Self::VARIANTS.first_chunk().expect("as many");

    /// The name by which it is chosen.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// How many samples it only learns from at first; of a stall that is completions. A burn rate needs an hour instead.
    #[must_use]
    pub const fn learned_from(self) -> u64 {
        match self {
            Self::Novelty => novelty::WARM_UP,
            Self::Outlier => outlier::WARM_UP,
            Self::LevelShift => level_shift::WARM_UP,
            Self::BurnRate => 0,
            Self::Limit => limit::WARM_UP,
            Self::Stall => stall::WARM_UP,
        }
    }

    /// What it finds, in a few words.
    #[must_use]
    pub const fn finds(self) -> &'static str {
        match self {
            Self::Novelty => {
                "a value that, with the mean of the last 300, is far from every earlier such pair"
            }
            Self::Outlier => "a value farther from the series' level than usual, also at this time of day",
            Self::LevelShift => "a level that has moved and stays there",
            Self::BurnRate => "an error budget that burns too fast; values are shares of errors, 0 to 1",
            Self::Limit => "a trend that reaches a limit within four hours",
            Self::Stall => "a counter or a level that usually moves, and stands still",
        }
    }
}

impl Detector {
    /// Looks at the next sample of the series, which is no older than the one before (SERIES-6), and at no later one (SERIES-1).
    pub fn look(&mut self, sample: Sample) -> Verdict {
        match self {
            Self::Novelty(detector) => detector.look(sample),
            Self::Holt(detector) => detector.look(sample),
            Self::Range(detector) => detector.look(sample),
            Self::LevelShift(detector) => detector.look(sample),
            Self::BurnRate(detector) => detector.look(sample),
            Self::Limit(detector) => detector.look(sample),
            Self::Stall(detector) | Self::Frozen(detector) => detector.look(sample, Backlog::Waiting),
            Self::Incidents(detector) => detector.look(sample),
            Self::Outlier(detector) => detector.look(sample),
        }
    }

    /// Why it cannot find anything yet; `None` also before the first sample.
    pub(crate) fn hindrance(&self) -> Option<Hindrance> {
        let novelty = |novelty: &Novelty| (novelty.samples(), novelty::WARM_UP, novelty.is_constant());
        let (samples, of, is_constant) = match self {
            Self::Novelty(detector) => novelty(detector),
            Self::Incidents(detector) => novelty(detector.novelty()),
            Self::Outlier(detector) => (detector.samples(), outlier::WARM_UP, false),
            Self::LevelShift(detector) => (detector.samples(), level_shift::WARM_UP, false),
            Self::Limit(detector) => (detector.samples(), limit::WARM_UP, false),
            Self::Stall(detector) | Self::Frozen(detector) => (detector.completions(), stall::WARM_UP, false),
            Self::Holt(_) | Self::Range(_) | Self::BurnRate(_) => return None,
        };
        // Without any sample the series was never seen, which planning reports. But a queue can be stalled from the start.
        let has_begun = samples > 0 || matches!(self, Self::Stall(stall) if stall.has_waiting_work());
        if has_begun && samples < of {
            Some(Hindrance::Learning { samples, of })
        } else {
            (is_constant && samples > 0).then_some(Hindrance::Constant)
        }
    }

    /// As it was before the first sample.
    pub(crate) fn begin_anew(&mut self) {
        match self {
            Self::Novelty(detector) => **detector = Novelty::new(),
            Self::Holt(detector) => *detector = Holt::new(),
            Self::Range(detector) => *detector = Range::new(),
            Self::LevelShift(detector) => *detector = LevelShift::new(),
            Self::BurnRate(detector) => detector.begin_anew(),
            Self::Limit(detector) => detector.begin_anew(),
            Self::Stall(detector) | Self::Frozen(detector) => *detector = Stall::new(),
            Self::Incidents(detector) => detector.begin_anew(),
            Self::Outlier(detector) => detector.begin_anew(),
        }
    }

    /// After samples that were not seen: what was found in a row has begun before them no longer.
    pub(crate) const fn lose_sight(&mut self) {
        match self {
            Self::BurnRate(detector) => detector.lose_sight(),
            Self::Limit(detector) => detector.lose_sight(),
            Self::Stall(detector) | Self::Frozen(detector) => detector.lose_sight(),
            Self::Novelty(_)
            | Self::Holt(_)
            | Self::Range(_)
            | Self::LevelShift(_)
            | Self::Incidents(_)
            | Self::Outlier(_) => {}
        }
    }

    /// Whether its state is one that samples could have led to, as far as arithmetic and bounds rest on it (SERIES-4, SERIES-5).
    pub(crate) fn is_sound(&self) -> bool {
        match self {
            Self::Novelty(detector) => detector.is_sound(),
            Self::Holt(detector) => detector.is_sound(),
            Self::Range(detector) => detector.is_sound(),
            Self::LevelShift(detector) => detector.is_sound(),
            Self::BurnRate(detector) => detector.is_sound(),
            Self::Limit(detector) => detector.is_sound(),
            Self::Stall(detector) | Self::Frozen(detector) => detector.is_sound(),
            Self::Incidents(detector) => detector.is_sound(),
            Self::Outlier(detector) => detector.is_sound(),
        }
    }
}

#[cfg(test)]
mod tests;
