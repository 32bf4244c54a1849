//! Why a data point is refused. A refusal is counted and told to the client; it is never an error of the
//! whole request, and it never stops the other points.

use std::{collections::BTreeMap, fmt};
use strum::{EnumMessage, IntoStaticStr, VariantArray};

/// Why a data point is refused. The comments are told to clients, as the rule that a point breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, EnumMessage, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum Reason {
    /// It has no time.
    NoTime,
    /// Its stream or interval starts after its own time.
    StartAfterTime,
    /// It has no value, or one of a wrong type.
    NoValue,
    /// Its value is infinite or not a number.
    NotFinite,
    /// Its value is larger than any quantity.
    OutOfRange,
    /// A sum that only rises, or a count, is below zero.
    Negative,
    /// Its metric says neither delta nor cumulative.
    NoTemporality,
    /// It is the change of a sum that may fall: the level itself is not known.
    ChangeOfLevel,
    /// Its histogram holds values but not their sum.
    NoSum,
    /// Its histogram has buckets that no histogram has: their number, their bounds or their places.
    BadBuckets,
    /// Its metric is of a kind that is not known.
    UnknownKind,
    /// Its metric has no name, or one of more than 1024 bytes.
    BadName,
    /// Its source must have a name of 1 to 128 characters of a-z A-Z 0-9 . _ - / :.
    BadSource,
    /// It or its resource has an attribute without a name, twice, or not in UTF-8.
    BadAttribute,
    /// It or its resource has too many attributes.
    TooManyAttributes,
    /// Its names and attributes are too large, or nested too deeply.
    IdentityTooLarge,
    /// Its request has more points, or larger ones, than one request may have.
    TooManyPoints,
    /// Its window is closed already, or began before the monitor did.
    Late,
    /// Its time lies more than two windows ahead.
    Future,
    /// So many windows wait to be closed that its own cannot be opened yet.
    NotOpenYet,
    /// Its source is one too many.
    TooManySources,
    /// Its series is one too many for its source.
    TooManySeries,
    /// The open windows hold as many samples as they may.
    TooManySamples,
}

impl Reason {
    /// Every reason, in the order of their declaration.
    pub const ALL: [Self; Self::VARIANTS.len()] = *Self::VARIANTS.first_chunk().expect("as many");

    /// The reason in words, as it stands in answers and as a label of metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The rule that a point breaks, as it is told of a metric and its source.
    #[must_use]
    pub fn example(self, metric: &str, source: &str) -> String {
        let rule = self.get_documentation().unwrap_or_default().trim_end_matches('.');
        let (first, rest) = rule.split_at(1);
        format!("{metric} of {source:?}: {}{rest}", first.to_ascii_lowercase())
    }
}

/// How many points do not count for which reasons, with an example of each that has one.
pub(crate) fn refused_in_words<'a>(
    refused: &BTreeMap<Reason, u64>,
    example: impl Fn(&Reason) -> Option<&'a str>,
) -> String {
    let words = refused.iter().map(|(reason, points)| match example(reason) {
        Some(example) => format!("{points} {reason} ({example})"),
        None => format!("{points} {reason}"),
    });
    words.collect::<Vec<_>>().join(", ")
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
