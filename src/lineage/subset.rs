//! Derives row sets from the `subset` facet and from paths. Invariant: an unrecognized condition matches all
//! rows.

use std::ops::Bound::{Excluded, Included};

use crate::{
    event::{Dataset, MAX_LIST_LENGTH},
    json::Json,
    rows::{NameHash, RowSet},
};

/// The maximum nesting depth of `binary` conditions. Each level parses its nested JSON again.
const MAX_DEPTH: usize = 16;

/// Returns the rows of a condition of any kind: `partition`, `rows_at_location`, `compare` or `binary`.
pub(crate) fn condition_rows(condition: Json<'_>, dataset: &Dataset) -> RowSet {
    rows_with_depth_limit(condition, dataset, MAX_DEPTH)
}

/// Returns the rows of a condition, whose kind is recognized by its members. A condition that is nested
/// deeper than `depth` matches all rows.
fn rows_with_depth_limit(condition: Json<'_>, dataset: &Dataset, depth: usize) -> RowSet {
    let Some(depth) = depth.checked_sub(1) else { return RowSet::default() };
    let [locations, left, right, operator, comparison] =
        condition.fields(["locations", "left", "right", "operator", "comparison"]);
    let side = |json| rows_with_depth_limit(json, dataset, depth);
    match operator.uppercase_text().as_str() {
        "AND" => side(left).intersection(side(right)),
        "OR" => side(left).union(side(right)),
        _ if locations.is_list() => union_of_rows(locations, |json| rows_at_location(&json.text()?, dataset)),
        _ if left.is_object() => {
            comparison_rows(left, &comparison.uppercase_text(), right).unwrap_or_default()
        }
        _ => partition_rows(condition),
    }
}

fn union_of_rows<'a>(list: Json<'a>, rows: impl Fn(Json<'a>) -> Option<RowSet>) -> RowSet {
    let items = list.list_items(MAX_LIST_LENGTH).unwrap_or_default();
    items.into_iter().map(|item| rows(item).unwrap_or_default()).reduce(RowSet::union).unwrap_or_default()
}

/// Returns the rows of a `partition` condition: those that match all dimensions of any listed partition.
pub(crate) fn partition_rows(condition: Json<'_>) -> RowSet {
    union_of_rows(condition.field("partitions"), |partition| {
        let mut rows = RowSet::default();
        partition.field("dimensions").for_each_member(&mut |column, value| {
            if let Some(value) = value.text() {
                rows = std::mem::take(&mut rows)
                    .intersection(RowSet::rows_equal_to(NameHash::hash_case_insensitive(column), &value));
            }
        });
        Some(rows)
    })
}

/// Returns the rows of a `compare` condition between a field and a literal, in either order. Returns `None` if
/// the condition has another form or an unknown comparison.
fn comparison_rows(left: Json<'_>, comparison: &str, right: Json<'_>) -> Option<RowSet> {
    let pair =
        |field: Json<'_>, literal: Json<'_>| field.field("field").text().zip(literal.field("value").text());
    let with_field_on_left = pair(left, right);
    let is_mirrored = with_field_on_left.is_none();
    let (column, value) = with_field_on_left.or_else(|| pair(right, left))?;
    let column = NameHash::hash_case_insensitive(&column);
    // Equality selects the same rows in either order. An inequality gives a bound, whose side depends on the
    // order.
    let (is_greater, bound) = match comparison {
        "EQUAL" => return Some(RowSet::rows_equal_to(column, &value)),
        "GREATER_THAN" => (true, Excluded(&*value)),
        "GREATER_EQUAL_THAN" => (true, Included(&*value)),
        "LESS_THAN" => (false, Excluded(&*value)),
        "LESS_EQUAL_THAN" => (false, Included(&*value)),
        _ => return None,
    };
    // `x > 5` and `5 < x` both select the rows above the bound.
    let selects_above = if is_mirrored { !is_greater } else { is_greater };
    Some(if selects_above { RowSet::rows_above(column, bound) } else { RowSet::rows_below(column, bound) })
}

/// Returns the rows at a location, or `None` if it is outside the data set's directory and so cannot be
/// compared.
fn rows_at_location(uri: &str, dataset: &Dataset) -> Option<RowSet> {
    let path = match uri.split_once("://") {
        Some((_scheme, rest)) => rest.split_once('/').map(|(_host, path)| path)?,
        None => uri,
    };
    // Leading slashes are ignored, because a data set's name may or may not have one.
    let below = path
        .trim_start_matches("file:")
        .trim_start_matches('/')
        .strip_prefix(dataset.name.trim_start_matches('/'))?;
    Some(rows_under_path(below.strip_prefix('/')?))
}

/// Returns the rows under a path within a data set. A component such as `day=1` constrains the column `day`.
/// Any other component constrains a pseudo-column for its position in the path.
pub(crate) fn rows_under_path(path: &str) -> RowSet {
    // A glob pattern or an escape sequence cannot be compared literally.
    let is_literal = |part: &&str| !part.contains(['*', '?', '{', '[', '%']) && !part.starts_with('.');
    let column = |position: usize, part: &str| match part.split_once('=') {
        Some((column, value)) => RowSet::rows_equal_to(NameHash::hash_case_insensitive(column), value),
        None => RowSet::rows_equal_to(NameHash::hash_case_sensitive(&format!("/{position}")), part),
    };
    path.split('/')
        .filter(|part| !part.is_empty())
        .take_while(is_literal)
        .enumerate()
        .map(|(position, part)| column(position, part))
        .fold(RowSet::default(), RowSet::intersection)
}
