//! Describes the rows that an access may touch, as value ranges per column.
//!
//! Column names and text values are stored only as hashes. Invariant: the description over-approximates, so
//! rows that are disjoint here are disjoint in the table.

use borsh::{BorshDeserialize, BorshSerialize};
use jiff::{Timestamp, civil::DateTime, tz::Offset};
use std::ops::Bound;

use quorate_types::Digest;

/// The maximum number of ranges per column. More ranges are merged into one that covers them all.
const MAX_RANGES: usize = 32;

/// The maximum number of columns tracked. Conditions on further columns are ignored.
const MAX_COLUMNS: usize = 16;

/// A 128-bit hash of a name or value that is only used for comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct NameHash(i128);

impl NameHash {
    pub(crate) fn hash_case_sensitive(name: &str) -> Self {
        Self::hash_bytes(name.as_bytes())
    }

    pub(crate) fn hash_value(value: &impl BorshSerialize) -> Self {
        Self::hash_bytes(&borsh::to_vec(value).expect("writing to memory does not fail"))
    }

    fn hash_bytes(bytes: &[u8]) -> Self {
        let digest = Digest::of(bytes);
        Self(i128::from_le_bytes(*digest.as_bytes().first_chunk().expect("a digest has 32 bytes")))
    }

    pub(crate) fn hash_case_insensitive(name: &str) -> Self {
        Self::hash_case_sensitive(&name.to_lowercase())
    }
}

/// The type of a constant, such as number or text. Constants of different types cannot be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
enum ConstantType {
    Number,
    LocalTime,
    Instant,
    /// Text, which is treated as unordered because its order depends on the collation.
    Text,
    /// Marks rows that an unread comparison narrows further. The values are the hashes of those conditions that
    /// have no parameters.
    Unread,
}

/// Maps a constant to its type and an integer. Ordered values map to even integers, so that odd integers can
/// represent exclusive bounds. Returns `None` for a constant that cannot be compared.
fn encode_constant(constant: &str) -> Option<(ConstantType, i128)> {
    let constant = constant.trim();
    if let Ok(number) = constant.parse::<i64>() {
        return Some((ConstantType::Number, 2 * i128::from(number)));
    }
    // A fraction has many spellings, and an unrendered template can have any value.
    if constant.parse::<f64>().is_ok() || constant.contains("{{") {
        return None;
    }
    if let Ok(instant) = constant.parse::<Timestamp>() {
        return Some((ConstantType::Instant, 2 * instant.as_nanosecond()));
    }
    if let Ok(time) = constant.parse::<DateTime>() {
        let nanos =
            Offset::UTC.to_timestamp(time).map_or(Timestamp::MAX.as_nanosecond(), Timestamp::as_nanosecond);
        return Some((ConstantType::LocalTime, 2 * nanos));
    }
    Some((ConstantType::Text, NameHash::hash_case_insensitive(constant).0))
}

/// The set of rows whose columns all fall within the given ranges. The default is all rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct RowSet(Vec<Column>);

/// The values that one column can have in a set of rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
struct Column {
    name: NameHash,
    scale: ConstantType,
    /// The inclusive ranges of values.
    ranges: Vec<(i128, i128)>,
}

impl Column {
    fn is_unread(&self) -> bool {
        self.scale == ConstantType::Unread
    }

    fn has_same_name_and_type(&self, other: &Self) -> bool {
        self.name == other.name && self.scale == other.scale
    }

    fn intersect_ranges<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (i128, i128)> + 'a {
        let intersections = self.ranges.iter().flat_map(|&(low, high)| {
            other
                .ranges
                .iter()
                .map(move |&(other_low, other_high)| (low.max(other_low), high.min(other_high)))
        });
        intersections.filter(|(low, high)| low <= high)
    }

    /// Sets the ranges. Too many of them are replaced by one range that covers them all.
    fn set_ranges(&mut self, mut ranges: Vec<(i128, i128)>) {
        ranges.sort_unstable();
        ranges.dedup();
        if ranges.len() > MAX_RANGES {
            let (lowest, first_high) = ranges[0];
            let highest = ranges.iter().map(|(_, high)| *high).fold(first_high, i128::max);
            ranges = vec![(lowest, highest)];
        }
        self.ranges = ranges;
    }
}

impl RowSet {
    /// Returns the rows of a comparison that cannot be evaluated.
    pub(crate) fn unread() -> Self {
        Self(vec![Column { name: NameHash(0), scale: ConstantType::Unread, ranges: Vec::new() }])
    }

    fn unread_marker(&self) -> Option<&Column> {
        self.0.iter().find(|column| column.is_unread())
    }

    /// Records the hash of the condition that selected these rows, if part of it could not be evaluated.
    pub(crate) fn with_condition(mut self, condition: Option<NameHash>) -> Self {
        if let Some(marker) = self.0.iter_mut().find(|column| column.is_unread()) {
            marker.ranges.extend(condition.map(|NameHash(hash)| (hash, hash)));
        }
        self
    }

    pub(crate) fn remove_unread_marker(&mut self) {
        self.0.retain(|column| !column.is_unread());
    }

    /// Returns whether a comparison that could not be evaluated (an unread one) could keep the two sets
    /// apart.
    pub(crate) fn may_be_disjoint(&self, other: &Self) -> bool {
        match (self.unread_marker(), other.unread_marker()) {
            (None, None) => false,
            // Two runs with the same condition select the same rows.
            (Some(own), Some(theirs)) => own.intersect_ranges(theirs).next().is_none(),
            // No comparison can avoid a side that touches all rows.
            (Some(_), None) | (None, Some(_)) => !self.is_all_rows() && !other.is_all_rows(),
        }
    }

    pub(crate) fn rows_equal_to(name: NameHash, constant: &str) -> Self {
        let column =
            encode_constant(constant).map(|(scale, at)| Column { name, scale, ranges: vec![(at, at)] });
        Self(column.into_iter().collect())
    }

    pub(crate) fn rows_above(name: NameHash, low: Bound<&str>) -> Self {
        Self::from_bound(name, low, |at, gap| (at + gap, i128::MAX))
    }

    pub(crate) fn rows_below(name: NameHash, high: Bound<&str>) -> Self {
        Self::from_bound(name, high, |at, gap| (i128::MIN, at - gap))
    }

    /// Returns the rows whose column `name` is on one side of a bound, or all rows if the bound cannot be
    /// compared. `range` builds the inclusive range from the encoded constant and its distance to the first
    /// included value, which is 0 or 1.
    fn from_bound(name: NameHash, bound: Bound<&str>, range: fn(i128, i128) -> (i128, i128)) -> Self {
        // Constants are encoded as even numbers, so a distance of 1 excludes the constant and no other value.
        let (encoded, distance) = match bound {
            Bound::Included(constant) => (encode_constant(constant), 0),
            Bound::Excluded(constant) => (encode_constant(constant), 1),
            Bound::Unbounded => (None, 0),
        };
        match encoded {
            // Text has no known order, so a bound on it excludes no rows.
            None | Some((ConstantType::Text, _)) => Self::default(),
            Some((scale, constant)) => {
                Self(vec![Column { name, scale, ranges: vec![range(constant, distance)] }])
            }
        }
    }

    pub(crate) const fn is_all_rows(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the rows that are in both sets. Constraints beyond [`MAX_COLUMNS`] are dropped, which only
    /// widens the result. An "unread" column marks a comparison that could not be evaluated. It is always kept,
    /// and does not count towards that limit.
    pub(crate) fn intersection(mut self, other: Self) -> Self {
        for column in other.0 {
            if let Some(own) = self.0.iter_mut().find(|own| own.has_same_name_and_type(&column)) {
                own.set_ranges(own.intersect_ranges(&column).collect());
            } else if column.is_unread() || self.0.iter().filter(|own| !own.is_unread()).count() < MAX_COLUMNS
            {
                self.0.push(column);
            }
        }
        self
    }

    /// Returns a set that covers both sets. It constrains only the columns that both constrain.
    pub(crate) fn union(mut self, mut other: Self) -> Self {
        if self.may_be_disjoint(&other) {
            // An "unread" marker column records that a comparison could not be evaluated, so that the real rows
            // may be fewer. The union needs it too, but keeps only the columns that both sides have.
            for rows in [&mut self, &mut other] {
                if rows.unread_marker().is_none() {
                    // The new marker identifies this side's rows, so that two unions with this side overlap.
                    let hash = NameHash::hash_value(&rows.0);
                    rows.0.extend(Self::unread().with_condition(Some(hash)).0);
                }
            }
        }
        self.0.retain(|own| other.0.iter().any(|column| own.has_same_name_and_type(column)));
        // This adds the other side's ranges to each remaining column.
        self.with_reinserted_rows(other)
    }

    /// Returns the rows affected when these rows are deleted and `inserted` are added. If `inserted` does not
    /// constrain a column, the new rows are assumed to have the same values in it as the deleted rows.
    pub(crate) fn with_reinserted_rows(mut self, inserted: Self) -> Self {
        for column in inserted.0 {
            if let Some(own) = self.0.iter_mut().find(|own| own.has_same_name_and_type(&column)) {
                own.set_ranges([&own.ranges[..], &column.ranges].concat());
            }
        }
        self
    }

    /// Removes the constraint on a column, for example because an update may set it to any value.
    pub(crate) fn without_column(mut self, name: NameHash) -> Self {
        self.0.retain(|column| column.name != name);
        self
    }

    /// Returns whether the two sets have no value in common in some column, so that they share no row.
    pub(crate) fn is_disjoint(&self, other: &Self) -> bool {
        let separates = |own: &Column| {
            other.0.iter().any(|theirs| {
                own.has_same_name_and_type(theirs) && own.intersect_ranges(theirs).next().is_none()
            })
        };
        self.0.iter().filter(|own| !own.is_unread()).any(separates)
    }
}
