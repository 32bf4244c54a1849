//! A finding: a symptom that analysis sees, with its evidence.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::fmt;
use strum::{IntoStaticStr, VariantArray};

use quorate_types::{CycleNumber, Digest, Quantity, TargetId, UnixMillis, WindowIndex};

/// The open end of an interval (rules 3): 10^20. It exceeds every threshold, and leaves expressions room to compute with it.
pub const UNBOUNDED: Quantity = Quantity::from_nanos(10_i128.pow(29));

/// What the quorum can say of an indicator. While no more than f reports are wrong or missing, both ends lie between honest values
/// (MERGE-6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Interval {
    /// The smallest value that may be true.
    pub low: Quantity,
    /// The trimmed median: what running states of detectors advance on.
    pub median: Quantity,
    /// The largest value that may be true.
    pub high: Quantity,
}

impl Interval {
    /// Returns the interval that holds only this value.
    #[must_use]
    pub const fn point(value: Quantity) -> Self {
        Self { low: value, median: value, high: value }
    }

    /// Returns the interval between two ends. Its median is the middle, or the closed end if the other is open.
    #[must_use]
    pub fn between(low: Quantity, high: Quantity) -> Self {
        let ends = Self { low, median: low, high };
        let median = match (ends.is_open_below(), ends.is_open_above()) {
            (false, true) => low,
            (true, false) => high,
            (true, true) | (false, false) => Quantity::from_nanos(low.as_nanos().midpoint(high.as_nanos())),
        };
        Self { median, ..ends }
    }

    /// Returns whether the value has no known upper bound.
    #[must_use]
    pub fn is_open_above(self) -> bool {
        self.high >= UNBOUNDED && self.low < self.high
    }

    /// Returns whether the value has no known lower bound.
    #[must_use]
    pub fn is_open_below(self) -> bool {
        // An exclusive bound is one step higher.
        self.low.plus(UNBOUNDED) < Quantity::ONE && self.low < self.high
    }

    /// Returns whether either end is open.
    #[must_use]
    pub fn is_open(self) -> bool {
        self.is_open_above() || self.is_open_below()
    }

    /// Removes the upper bound.
    #[must_use]
    pub fn or_more(self) -> Self {
        Self { high: self.high.max(UNBOUNDED), ..self }
    }

    /// Removes the lower bound.
    #[must_use]
    pub fn or_less(self) -> Self {
        Self { low: self.low.min(Quantity::ZERO.minus(UNBOUNDED)), ..self }
    }

    /// All sums of a point of each.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            low: self.low.plus(other.low),
            median: self.median.plus(other.median),
            high: self.high.plus(other.high),
        }
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.low == self.high {
            return write!(f, "{}", self.low);
        }
        // A bucket starts one billionth above its lower bound, and people know it by that bound.
        let is_exclusive = self.low.as_nanos().rem_euclid(1_000) == 1;
        let low = self.low.minus(Quantity::from_nanos(is_exclusive.into()));
        match (self.is_open_below(), self.is_open_above()) {
            (false, false) => write!(f, "{low}..{}", self.high),
            (false, true) if is_exclusive => write!(f, "more than {low}"),
            (false, true) => write!(f, "at least {low}"),
            (true, false) => write!(f, "at most {}", self.high),
            (true, true) => f.write_str("unknown"),
        }
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { target, seq, receipt, series } = self;
        write!(f, "{target} by {series}, receipt {receipt:?} for plan {seq}")
    }
}

/// What kind of symptom it is.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    IntoStaticStr,
    VariantArray,
)]
#[strum(serialize_all = "kebab-case")]
pub enum Symptom {
    /// A value is past its threshold for every choice of points in its interval.
    Threshold,
    /// An indicator has no samples for longer than it may.
    Absence,
    /// The reading is a range, and the symptom holds for only part of it.
    Disputed,
    /// The window closed without a quorum of reports.
    Unconfirmed,
    /// Windows passed that nobody reported.
    Gap,
    /// How many slots a load asks for, by a capacity model: it is found in every window.
    Capacity,
    /// A value that is unlike every earlier one, alone or beside the mean of the last ones.
    Novelty,
    /// A value that level and trend did not predict.
    Holt,
    /// A value outside of the range of all earlier ones.
    Range,
    /// A level that has moved.
    LevelShift,
    /// An error budget that is used up too fast.
    BurnRate,
    /// A limit that is reached soon.
    Limit,
    /// Nothing is completed while work waits.
    Stall,
    /// A detector found something, after so many other findings of its kind within an hour that nobody would read it.
    Withheld,
    /// An expression holds for every choice of points in its series' intervals.
    Expression,
    /// The policy's input has been disputed, unconfirmed or missing for so long that its fallback is due.
    Blind,
    /// A target's series say otherwise than its agent.
    Contradicted,
    /// A value farther from the series' level than values usually are.
    Outlier,
}

/// What a finding lets one rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certainty {
    /// The symptom is there for every choice of points in the intervals.
    Proven,
    /// It is there for some choices and not for others.
    Disputed,
    /// What would tell was not seen.
    Unseen,
    /// It was seen, by a detector that finds too much or where an agent says otherwise.
    Doubtful,
}

impl Symptom {
    /// All of them.
    pub const ALL: [Self; Self::VARIANTS.len()] = *Self::VARIANTS.first_chunk().expect("as many");

    /// What a finding of it lets one rely on.
    #[must_use]
    pub const fn certainty(self) -> Certainty {
        match self {
            Self::Threshold
            | Self::Absence
            | Self::Capacity
            | Self::Expression
            | Self::Novelty
            | Self::Holt
            | Self::Range
            | Self::LevelShift
            | Self::BurnRate
            | Self::Limit
            | Self::Stall
            | Self::Outlier => Certainty::Proven,
            Self::Disputed => Certainty::Disputed,
            Self::Unconfirmed | Self::Gap | Self::Blind => Certainty::Unseen,
            Self::Withheld | Self::Contradicted => Certainty::Doubtful,
        }
    }

    /// Its name in events, the database and accounts.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// What an agent says of its target, and by which series it is contradicted.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Claim {
    /// The target.
    pub target: TargetId,
    /// The sequence number of the plan that the receipt is about.
    pub seq: CycleNumber,
    /// SHA-256 of the receipt's body.
    pub receipt: Digest,
    /// The names of the series, joined by ` + `.
    pub series: String,
}

/// A symptom with its interval of evidence.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Finding {
    /// The policy whose condition it meets; `None` for findings about the loop itself or a claim.
    pub policy: Option<String>,
    /// What is contradicted; `None` for all other findings.
    pub claim: Option<Box<Claim>>,
    /// What it is.
    pub symptom: Symptom,
    /// The window in which it was seen.
    pub window: WindowIndex,
    /// Since when, in agreed time.
    pub since: UnixMillis,
    /// What was seen; `None` where the symptom is that nothing was.
    pub observed: Option<Interval>,
    /// Against what: the threshold, the longest allowed silence in seconds, or the slots that an agent claims.
    pub against: Option<Quantity>,
}

/// The symptom with what was seen, against what.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.symptom.as_str())?;
        if let Some(claim) = &self.claim {
            write!(f, " {claim}")?;
        }
        let (seen, against) = match (self.observed, self.against) {
            (Some(seen), Some(against)) => (seen, against),
            (Some(seen), None) => return write!(f, " {seen}"),
            (None, Some(against)) => return write!(f, " against {against}"),
            (None, None) => return Ok(()),
        };
        match self.symptom {
            Symptom::Novelty => {
                write!(
                    f,
                    " {seen}, while the mean of the last 300 values is {against}: that was never so before"
                )
            }
            Symptom::Holt | Symptom::Outlier => write!(f, " {seen} where {against} was predicted"),
            Symptom::Range => write!(f, " {seen}, past {against}, which all earlier values kept"),
            Symptom::LevelShift => write!(f, " {seen}, where the level was {against}"),
            Symptom::BurnRate => {
                write!(f, " {seen} times what the error budget allows, where {against} times is too fast")
            }
            Symptom::Limit => write!(f, " in {seen} s, where {against} s is too soon"),
            Symptom::Stall => write!(f, " of {seen} s, where at most {against} s are usual"),
            Symptom::Threshold
            | Symptom::Absence
            | Symptom::Disputed
            | Symptom::Unconfirmed
            | Symptom::Gap
            | Symptom::Capacity
            | Symptom::Expression
            | Symptom::Blind
            | Symptom::Contradicted
            | Symptom::Withheld => write!(f, " {seen} against {against}"),
        }
    }
}
