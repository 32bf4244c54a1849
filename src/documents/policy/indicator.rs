//! The metric queries (indicators) that policies read, and the sources that send their series.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

use crate::observation::Attributes;
use quorate_types::SourceId;

/// A filter that selects series by source, metric name and attributes. A series must match every field.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Selector {
    /// The source that sends the series, or `None` to match any source.
    pub source: Option<SourceId>,
    /// The metric's exact name.
    pub name: String,
    /// The attributes that the series must have, either on its data points or on its resource.
    pub attributes: Attributes,
}

/// The statistic that is computed from one series' summary of a window.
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
    Serialize,
    Deserialize,
    IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Statistic {
    /// The newest value of a gauge, or of a sum that can decrease.
    Last,
    /// The smallest value of a gauge, or of a sum that can decrease.
    Min,
    /// The largest value of a gauge, or of a sum that can decrease.
    Max,
    /// The mean of a gauge, of a sum that can decrease, or of a distribution's new values.
    Mean,
    /// The increase of a counter, or the number of new values in a distribution.
    Increase,
    /// The median of a distribution's new values.
    P50,
    /// The 90th percentile of a distribution's new values.
    P90,
    /// The 99th percentile of a distribution's new values.
    P99,
}

impl Statistic {
    /// Every statistic, in order.
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("the length is the number of variants");

    /// Returns the statistic's name as used in policy files and in the store.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns the quantile in thousandths, such as 900 for p90, or `None` if the statistic is not a
    /// quantile.
    #[must_use]
    pub const fn quantile(self) -> Option<u64> {
        match self {
            Self::P50 => Some(500),
            Self::P90 => Some(900),
            Self::P99 => Some(990),
            Self::Last | Self::Min | Self::Max | Self::Mean | Self::Increase => None,
        }
    }
}

/// The aggregation that reduces several matching series to one value within a report.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum SeriesAggregation {
    /// The sum over all matching series. A mean or quantile is instead computed over all of their values.
    #[default]
    Sum,
    /// The smallest value among the matching series.
    Min,
    /// The largest value among the matching series.
    Max,
}

/// A metric query that yields one number per report and window. The numbers from the replicas' reports are
/// then merged.
///
/// The query runs on each report before merging, because a sum or mean of separately merged series could be a
/// value that no replica observed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Indicator {
    /// The filter for the series to read.
    pub selector: Selector,
    /// The statistic to compute for each matching series.
    pub statistic: Statistic,
    /// The aggregation over all matching series.
    pub combine: SeriesAggregation,
}

/// A telemetry source and the owner that is responsible for it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BoundSource {
    /// The name of the source that sends the telemetry.
    pub id: SourceId,
    /// The name of the source's owner, as listed in the root.
    pub owner: String,
}
