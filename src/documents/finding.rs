//! Findings: symptoms that the analyze stage detected, with the supporting values.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::fmt;
use strum::{IntoStaticStr, VariantArray};

use quorate_types::{CycleNumber, Digest, Quantity, TargetId, UnixMillis, WindowIndex};

/// The value that marks an open end of an interval (since rules version 3): 10^20. It exceeds every
/// threshold, but is small enough for expressions to compute with.
pub const UNBOUNDED_SENTINEL: Quantity = Quantity::from_nanos(10_i128.pow(29));

/// The range of possible values of a metric, merged from the replicas' reports. If at most f reports are
/// wrong or missing, both ends lie within the range of values that honest replicas reported (MERGE-6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Interval {
    /// The smallest value that may be true.
    pub low: Quantity,
    /// The trimmed median of the reported values. Stateful detectors update their state with it.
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

    /// Returns the interval between two ends. Its median is the midpoint. If one end is unbounded, the median
    /// is the other end.
    #[must_use]
    pub fn from_bounds(low: Quantity, high: Quantity) -> Self {
        let ends = Self { low, median: low, high };
        let median = match (ends.is_unbounded_below(), ends.is_unbounded_above()) {
            (false, true) => low,
            (true, false) => high,
            (true, true) | (false, false) => Quantity::from_nanos(low.as_nanos().midpoint(high.as_nanos())),
        };
        Self { median, ..ends }
    }

    /// Returns whether the value has no known upper bound.
    #[must_use]
    pub fn is_unbounded_above(self) -> bool {
        self.high >= UNBOUNDED_SENTINEL && self.low < self.high
    }

    /// Returns whether the value has no known lower bound.
    #[must_use]
    pub fn is_unbounded_below(self) -> bool {
        // An exclusive bound is one step higher.
        self.low.plus(UNBOUNDED_SENTINEL) < Quantity::ONE && self.low < self.high
    }

    /// Returns whether either end is open.
    #[must_use]
    pub fn is_unbounded(self) -> bool {
        self.is_unbounded_above() || self.is_unbounded_below()
    }

    #[must_use]
    pub fn without_upper_bound(self) -> Self {
        Self { high: self.high.max(UNBOUNDED_SENTINEL), ..self }
    }

    #[must_use]
    pub fn without_lower_bound(self) -> Self {
        Self { low: self.low.min(Quantity::ZERO.minus(UNBOUNDED_SENTINEL)), ..self }
    }

    /// Adds two intervals. The result contains every sum of one value from each.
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
        // A histogram bucket's exclusive lower bound is stored as that bound plus 0.000000001. So if the last
        // three of the nine decimals are 001, display the bound itself.
        let is_exclusive = self.low.as_nanos().rem_euclid(1_000) == 1;
        let low = if is_exclusive { self.low.minus(Quantity::from_nanos(1)) } else { self.low };
        match (self.is_unbounded_below(), self.is_unbounded_above()) {
            (false, false) => write!(f, "{low}..{}", self.high),
            (false, true) if is_exclusive => write!(f, "more than {low}"),
            (false, true) => write!(f, "at least {low}"),
            (true, false) => write!(f, "at most {}", self.high),
            (true, true) => f.write_str("unknown"),
        }
    }
}

impl fmt::Display for ContradictedClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { target, seq, receipt, series } = self;
        write!(f, "{target} (series {series}, receipt {receipt:?} for plan {seq})")
    }
}

/// The kind of symptom that a finding reports.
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
    /// A metric is past its threshold, for every value in the range that was merged from the replicas'
    /// reports.
    Threshold,
    /// A metric has had no samples for longer than the policy allows.
    Absence,
    /// The merged value is a range, and the policy's condition holds for only part of that range.
    Disputed,
    /// The window closed without a quorum of reports.
    Unconfirmed,
    /// Windows passed without a report from any replica.
    Gap,
    /// A capacity model's estimate of how many worker slots the current load needs. It is produced in every
    /// window.
    Capacity,
    /// A value is unlike every earlier value of its series. The value is compared both by itself and paired
    /// with the mean of the recent values.
    Novelty,
    /// A value differs from the Holt (level and trend) forecast.
    Holt,
    /// A value is outside the range of all earlier values.
    Range,
    LevelShift,
    /// An error budget is being consumed too fast.
    BurnRate,
    /// The series is forecast to reach a limit soon.
    Limit,
    /// No work is completing although there is a backlog.
    Stall,
    /// A detector's finding was suppressed, because the hourly limit on findings of that kind has been
    /// reached.
    Withheld,
    /// A policy's expression is true for every possible value of the series that it reads.
    Expression,
    /// The policy has had no reliable input for so long that its fallback action is due. Input is unreliable
    /// if it is missing, inconclusive, or not confirmed by a quorum.
    Blind,
    /// A target's metrics contradict the state that its agent reported.
    Contradicted,
    /// A value is unusually far from the series' typical value.
    Outlier,
}

/// How reliable a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certainty {
    /// The symptom is present for every value in the ranges that were merged from the replicas' reports.
    Proven,
    /// The symptom is present for only some values in the ranges that were merged from the replicas' reports.
    Disputed,
    /// The data that is needed to determine whether the symptom is present is missing.
    Unseen,
    /// The symptom was observed, but is in doubt: either its detector has raised too many findings, or it
    /// conflicts with an agent's receipt.
    Doubtful,
}

impl Symptom {
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("the length is the number of variants");

    /// Returns how reliable a finding with this symptom is.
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

    /// Returns the symptom's name as used in events, the database and explanations.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// An agent's receipt for a target, together with the series that contradict it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct ContradictedClaim {
    pub target: TargetId,
    /// The sequence number of the plan that the receipt is about.
    pub seq: CycleNumber,
    /// SHA-256 of the receipt's body.
    pub receipt: Digest,
    /// The names of the series that contradict the receipt, joined by ` + `.
    pub series: String,
}

/// A detected symptom, with the range of observed values that supports it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Finding {
    /// The policy whose condition was met, or `None` for a finding about the control loop itself or about an
    /// agent's receipt.
    pub policy: Option<String>,
    /// The contradicted receipt, or `None` for any other kind of finding.
    pub claim: Option<Box<ContradictedClaim>>,
    /// The kind of symptom.
    pub symptom: Symptom,
    /// The window in which the symptom was detected.
    pub window: WindowIndex,
    /// The start of the symptom, in agreed time.
    pub since: UnixMillis,
    /// The observed value, or `None` if the symptom is a lack of data.
    pub observed: Option<Interval>,
    /// The value that the observed value was compared with. Depending on the symptom, it is the threshold,
    /// the longest allowed time without samples in seconds, or the slot count that an agent reported.
    pub against: Option<Quantity>,
}

/// Formats the symptom, the observed value and the reference value.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.symptom.as_str())?;
        if let Some(claim) = &self.claim {
            write!(f, " {claim}")?;
        }
        // The wording for each symptom below needs both values. With fewer, all symptoms are written alike.
        let (observed, against) = match (self.observed, self.against) {
            (Some(observed), Some(against)) => (observed, against),
            (Some(observed), None) => return write!(f, " {observed}"),
            (None, Some(against)) => return write!(f, " against {against}"),
            (None, None) => return Ok(()),
        };
        match self.symptom {
            Symptom::Novelty => {
                write!(
                    f,
                    " {observed} while the mean of the last 300 values is {against}; this combination of \
                         value and mean has not occurred before"
                )
            }
            Symptom::Holt | Symptom::Outlier => write!(f, " {observed} where {against} was predicted"),
            Symptom::Range => write!(f, " {observed}, beyond the previous extreme of {against}"),
            Symptom::LevelShift => write!(f, " {observed}; the previous level was {against}"),
            Symptom::BurnRate => {
                write!(f, " {observed} times the rate that the error budget allows (threshold: {against})")
            }
            // For this symptom, zero means that there is no value to compare with.
            Symptom::Capacity if against == Quantity::ZERO => write!(f, " {observed}"),
            Symptom::Limit => write!(f, " reached in {observed} s (threshold: {against} s)"),
            Symptom::Stall => write!(f, " for {observed} s (usually at most {against} s)"),
            Symptom::Threshold
            | Symptom::Absence
            | Symptom::Disputed
            | Symptom::Unconfirmed
            | Symptom::Gap
            | Symptom::Capacity
            | Symptom::Expression
            | Symptom::Blind
            | Symptom::Contradicted
            | Symptom::Withheld => write!(f, " {observed}, compared with {against}"),
        }
    }
}
