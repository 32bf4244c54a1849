//! The reasons for refusing a data point. A refusal is counted and reported to the client. It never fails the
//! whole request or affects the other points.

use std::{collections::BTreeMap, fmt};
use strum::{EnumMessage, IntoStaticStr, VariantArray};

/// The reason why a data point is refused. The variants' doc comments are sent to clients as the explanation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, EnumMessage, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum RefusalReason {
    /// The point has no timestamp.
    NoTime,
    /// The point's start time is later than its timestamp.
    StartAfterTime,
    /// The point has no value, or its value has the wrong type.
    NoValue,
    /// The value is infinite or not a number.
    NotFinite,
    /// The value is outside the supported range.
    OutOfRange,
    /// A monotonic sum or a count is negative.
    Negative,
    /// The metric's temporality is neither delta nor cumulative.
    NoTemporality,
    /// The point is a delta of a non-monotonic sum, so the absolute value is unknown.
    ChangeOfLevel,
    /// The histogram has observations but no sum.
    NoSum,
    /// The histogram's bucket count, bounds or indexes are invalid.
    BadBuckets,
    /// The metric type is unknown.
    UnknownKind,
    /// The metric name is empty or longer than 1024 bytes.
    BadName,
    /// The source must have a name of 1 to 128 characters of a-z A-Z 0-9 . _ - / :.
    BadSource,
    /// The point or its resource has an attribute that is unnamed, duplicated or not UTF-8.
    BadAttribute,
    /// The point or its resource has too many attributes.
    TooManyAttributes,
    /// The point's names and attributes are too large or nested too deeply.
    IdentityTooLarge,
    /// The request exceeds the limit on the number or total size of points.
    TooManyPoints,
    /// The point's window is already closed or predates this replica's start.
    Late,
    /// The timestamp is more than two windows in the future.
    Future,
    /// Too many windows are waiting to close, so the point's window cannot be opened yet.
    NotOpenYet,
    /// The limit on sources that no policy or token names has been reached.
    TooManySources,
    /// The source has reached its series quota.
    TooManySeries,
    /// The open windows have reached their sample quota.
    TooManySamples,
}

impl RefusalReason {
    /// All reasons, in declaration order.
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("the array has one element per variant");

    /// Returns the name used in responses and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    #[must_use]
    pub fn format_example(self, metric: &str, source: &str) -> String {
        let rule = self.get_documentation().unwrap_or_default().trim_end_matches('.');
        let (first, rest) = rule.split_at(1);
        format!("{metric} of {source:?}: {}{rest}", first.to_ascii_lowercase())
    }
}

/// Formats the number of refused points per reason, each with its example if there is one.
pub(crate) fn describe_refusals<'a>(
    refused: &BTreeMap<RefusalReason, u64>,
    example: impl Fn(&RefusalReason) -> Option<&'a str>,
) -> String {
    let words = refused.iter().map(|(reason, points)| match example(reason) {
        Some(example) => format!("{points} {reason} ({example})"),
        None => format!("{points} {reason}"),
    });
    words.collect::<Vec<_>>().join(", ")
}

impl fmt::Display for RefusalReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
