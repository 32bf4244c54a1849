//! Derives row sets from `WHERE`, `VALUES` and `PARTITION` clauses, without a schema.
//!
//! Invariant: any condition other than a comparison of the table's own column with a constant matches all
//! rows. Comparisons with a parameter, a template or an expression are also marked as unread.

#![expect(clippy::wildcard_enum_match_arm, reason = "the parser's enums have hundreds of variants")]

use sqlparser::ast::{
    BinaryOperator, Expr, InTarget, Insert, ObjectName, Query, SelectItem, SetExpr, TableFactor,
    TableWithJoins, UnaryOperator, Value,
};
use std::ops::Bound::{Excluded, Included};

use super::tokens::hash_name_parts;
use crate::rows::{NameHash, RowSet};

/// The maximum depth to which a chain of `AND`, `OR` or casts is followed.
const MAX_DEPTH: usize = 64;

pub(super) fn hash_table_name(name: &ObjectName) -> Vec<NameHash> {
    name.0.iter().filter_map(|part| part.as_ident()).flat_map(|part| hash_name_parts(&part.value)).collect()
}

/// Returns a table's name and the rows that match a condition. `has_others` is true if the statement also
/// names other tables.
pub(super) fn selected_rows(
    table: &TableWithJoins,
    has_others: bool,
    condition: Option<&Expr>,
) -> Option<(Vec<NameHash>, RowSet)> {
    matching_rows(&table.relation, has_others || !table.joins.is_empty(), condition)
}

/// Returns the hashed name of a plain table and the rows that match a condition. `has_others` is true if the
/// statement also names other tables.
pub(super) fn matching_rows(
    table: &TableFactor,
    has_others: bool,
    condition: Option<&Expr>,
) -> Option<(Vec<NameHash>, RowSet)> {
    let TableFactor::Table { name, alias, .. } = table else { return None };
    let name = hash_table_name(name);
    // Columns are qualified by the table's alias, or else by the last part of its name.
    let qualifier = match alias {
        Some(alias) => Some(NameHash::hash_case_insensitive(&alias.name.value)),
        None => name.last().copied(),
    };
    let columns = ColumnResolver { qualifier, has_others };
    let rows = match condition {
        Some(condition) => columns.rows_matching(condition, MAX_DEPTH),
        None => RowSet::default(), // All rows.
    };
    Some((name, rows))
}

/// Returns the first table of a plain `SELECT`, and the rows that the query reads from it.
pub(super) fn queried_table_and_rows(query: &Query) -> Option<(Vec<NameHash>, RowSet)> {
    let SetExpr::Select(select) = &*query.body else { return None };
    selected_rows(select.from.first()?, select.from.len() > 1, select.selection.as_ref())
}

pub(super) fn partition_rows(conditions: Option<&Vec<Expr>>) -> RowSet {
    let columns = ColumnResolver { qualifier: None, has_others: false };
    conditions
        .into_iter()
        .flatten()
        .map(|condition| columns.rows_matching(condition, MAX_DEPTH))
        .fold(RowSet::default(), RowSet::intersection)
}

/// Returns the rows that an insert adds, constrained by the named columns that have constant values.
pub(super) fn inserted_rows(insert: &Insert) -> RowSet {
    // A column's own name is the last part of its dotted name.
    let columns: Vec<Option<NameHash>> =
        insert.columns.iter().map(|column| hash_table_name(column).pop()).collect();
    // Returns the constraints that one row of values puts on the columns.
    let rows_with_values = |values: &mut dyn Iterator<Item = &Expr>| {
        let known = columns
            .iter()
            .zip(values)
            .filter_map(|(name, value)| Some(RowSet::rows_equal_to((*name)?, &constant_text(value)?)));
        known.fold(RowSet::default(), RowSet::intersection)
    };
    match insert.source.as_ref().map(|query| &*query.body) {
        Some(SetExpr::Values(values)) => values
            .rows
            .iter()
            .map(|values| rows_with_values(&mut values.content.iter()))
            .reduce(RowSet::union)
            .unwrap_or_default(),
        // After a wildcard, the values can no longer be matched to columns by position.
        Some(SetExpr::Select(select)) => {
            let mut values = select.projection.iter().map_while(|item| match item {
                SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
                _ => None,
            });
            rows_with_values(&mut values)
        }
        _ => RowSet::default(),
    }
}

/// Resolves the column references in a condition that belong to one table.
struct ColumnResolver {
    qualifier: Option<NameHash>,
    /// Whether the statement names other tables, so that an unqualified column may belong to one of them.
    has_others: bool,
}

impl ColumnResolver {
    /// Returns the rows that a condition may match. The default, all rows, is the answer for a condition that
    /// is unsupported or nested deeper than `depth`.
    fn rows_matching(&self, condition: &Expr, depth: usize) -> RowSet {
        use BinaryOperator::{And, Eq, GtEq, LtEq, Or};
        let Some(depth) = depth.checked_sub(1) else { return RowSet::default() };
        match condition {
            Expr::Nested(inner) => self.rows_matching(inner, depth),
            Expr::BinaryOp { left, op: And, right } => {
                self.rows_matching(left, depth).intersection(self.rows_matching(right, depth))
            }
            Expr::BinaryOp { left, op: Or, right } => {
                self.rows_matching(left, depth).union(self.rows_matching(right, depth))
            }
            Expr::BinaryOp { left, op, right } => self.comparison_rows(left, op, right),
            Expr::Between { expr, negated: false, low, high } => {
                self.comparison_rows(expr, &GtEq, low).intersection(self.comparison_rows(expr, &LtEq, high))
            }
            Expr::In { expr, target: InTarget::List(list), negated: false, .. } => list
                .iter()
                .map(|value| self.comparison_rows(expr, &Eq, value))
                .reduce(RowSet::union)
                .unwrap_or_default(),
            _ => RowSet::default(),
        }
    }

    /// Returns the rows that a comparison matches. It is marked as unread if a parameter, template or
    /// expression prevents its evaluation.
    fn comparison_rows(&self, left: &Expr, operator: &BinaryOperator, right: &Expr) -> RowSet {
        let rows = self.constant_comparison_rows(left, operator, right);
        let is_plain = [left, right].into_iter().all(|side| {
            matches!(side, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
                || constant_text(side).is_some_and(|text| !text.contains("{{"))
        });
        if rows.is_all_rows() && !is_plain { RowSet::unread() } else { rows }
    }

    /// Returns the rows that match `column OP constant` or its mirror image, `constant OP column`. Any other
    /// comparison matches all rows.
    fn constant_comparison_rows(&self, left: &Expr, operator: &BinaryOperator, right: &Expr) -> RowSet {
        use BinaryOperator::{Gt, GtEq, Lt, LtEq};
        if let Some(name) = self.resolve_column(left)
            && let Some(value) = constant_text(right)
        {
            return rows_compared_to(name, operator, &value);
        }
        let Some(name) = self.resolve_column(right) else { return RowSet::default() };
        let Some(value) = constant_text(left) else { return RowSet::default() };
        // `5 < x` means `x > 5`.
        let mirrored = match operator {
            Lt => &Gt,
            LtEq => &GtEq,
            Gt => &Lt,
            GtEq => &LtEq,
            other => other,
        };
        rows_compared_to(name, mirrored, &value)
    }

    /// Returns the name of the column that an expression refers to, if it certainly belongs to this table.
    fn resolve_column(&self, expression: &Expr) -> Option<NameHash> {
        match expression {
            // Without a schema, an unqualified column could belong to any of the statement's tables.
            Expr::Identifier(name) if !self.has_others => Some(NameHash::hash_case_insensitive(&name.value)),
            Expr::CompoundIdentifier(names) => {
                let [table, name] = names.last_chunk()?;
                (self.qualifier == Some(NameHash::hash_case_insensitive(&table.value)))
                    .then(|| NameHash::hash_case_insensitive(&name.value))
            }
            _ => None,
        }
    }
}

/// Returns the rows that match `column OP value`, or all rows if the operator is not supported.
fn rows_compared_to(column: NameHash, operator: &BinaryOperator, value: &str) -> RowSet {
    match operator {
        BinaryOperator::Eq => RowSet::rows_equal_to(column, value),
        BinaryOperator::Gt => RowSet::rows_above(column, Excluded(value)),
        BinaryOperator::GtEq => RowSet::rows_above(column, Included(value)),
        BinaryOperator::Lt => RowSet::rows_below(column, Excluded(value)),
        BinaryOperator::LtEq => RowSet::rows_below(column, Included(value)),
        _ => RowSet::default(),
    }
}

/// Returns the text of a literal, looking through parentheses, casts and one minus sign. Returns `None`
/// for a negated string, whose value depends on its type.
fn constant_text(mut expression: &Expr) -> Option<String> {
    let mut sign = "";
    for _ in 0..MAX_DEPTH {
        match expression {
            Expr::Nested(expr) | Expr::Cast { expr, .. } => expression = expr,
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } if sign.is_empty() => {
                sign = "-";
                expression = expr;
            }
            Expr::TypedString(typed) if sign.is_empty() => return typed.value.value.clone().into_string(),
            Expr::Value(value) => {
                return match &value.value {
                    Value::Number(digits, _) => Some(format!("{sign}{digits}")),
                    other if sign.is_empty() => other.clone().into_string(),
                    _ => None,
                };
            }
            _ => return None,
        }
    }
    None
}
