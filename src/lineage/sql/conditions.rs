//! Derives row sets from `WHERE`, `VALUES` and `PARTITION` clauses, without a schema.
//!
//! Invariant: any condition other than a comparison of the table's own column with a constant matches all
//! rows.

#![expect(clippy::wildcard_enum_match_arm, reason = "the parser's enums have hundreds of variants")]

use sqlparser::ast::{
    BinaryOperator, Expr, InTarget, Insert, ObjectName, Query, SelectItem, SetExpr, TableFactor,
    TableWithJoins, UnaryOperator, Value,
};
use std::ops::Bound::{Excluded, Included};

use super::tokens::parts;
use crate::rows::{Key, Rows};

/// The maximum depth to which a chain of `AND`, `OR` or casts is followed.
const MAX_DEPTH: usize = 64;

pub(super) fn name_of(name: &ObjectName) -> Vec<Key> {
    name.0.iter().filter_map(|part| part.as_ident()).flat_map(|part| parts(&part.value)).collect()
}

/// Returns a table's name and the rows that match a condition. `has_others` is true if the statement also
/// names other tables.
pub(super) fn selected(
    table: &TableWithJoins,
    has_others: bool,
    condition: Option<&Expr>,
) -> Option<(Vec<Key>, Rows)> {
    matching(&table.relation, has_others || !table.joins.is_empty(), condition)
}

pub(super) fn matching(
    table: &TableFactor,
    has_others: bool,
    condition: Option<&Expr>,
) -> Option<(Vec<Key>, Rows)> {
    let TableFactor::Table { name, alias, .. } = table else { return None };
    let name = name_of(name);
    let qualifier = alias.as_ref().map(|alias| Key::caseless(&alias.name.value)).or(name.last().copied());
    let columns = Columns { qualifier, has_others };
    Some((name, condition.map(|condition| columns.rows(condition, MAX_DEPTH)).unwrap_or_default()))
}

/// Returns the first table of a plain `SELECT`, and the rows that the query reads from it.
pub(super) fn queried(query: &Query) -> Option<(Vec<Key>, Rows)> {
    let SetExpr::Select(select) = &*query.body else { return None };
    selected(select.from.first()?, select.from.len() > 1, select.selection.as_ref())
}

pub(super) fn partition(conditions: Option<&Vec<Expr>>) -> Rows {
    let columns = Columns { qualifier: None, has_others: false };
    conditions.into_iter().flatten().map(|it| columns.rows(it, MAX_DEPTH)).fold(Rows::default(), Rows::and)
}

/// Returns the rows that an insert adds, constrained by the named columns that have constant values.
pub(super) fn inserted(insert: &Insert) -> Rows {
    let columns: Vec<Option<Key>> = insert.columns.iter().map(|column| name_of(column).pop()).collect();
    let row = |values: &mut dyn Iterator<Item = &Expr>| {
        let known = columns
            .iter()
            .zip(values)
            .filter_map(|(name, value)| Some(Rows::equal((*name)?, &constant(value)?)));
        known.fold(Rows::default(), Rows::and)
    };
    match insert.source.as_ref().map(|query| &*query.body) {
        Some(SetExpr::Values(values)) => values
            .rows
            .iter()
            .map(|values| row(&mut values.content.iter()))
            .reduce(Rows::or)
            .unwrap_or_default(),
        Some(SetExpr::Select(select)) => row(&mut select.projection.iter().map_while(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
            _ => None,
        })),
        _ => Rows::default(),
    }
}

/// Resolves the column references in a condition that belong to one table.
struct Columns {
    qualifier: Option<Key>,
    /// Whether the statement names other tables, so that an unqualified column may belong to one of them.
    has_others: bool,
}

impl Columns {
    fn rows(&self, condition: &Expr, depth: usize) -> Rows {
        use BinaryOperator::{And, Eq, GtEq, LtEq, Or};
        let Some(depth) = depth.checked_sub(1) else { return Rows::default() };
        match condition {
            Expr::Nested(inner) => self.rows(inner, depth),
            Expr::BinaryOp { left, op: And, right } => self.rows(left, depth).and(self.rows(right, depth)),
            Expr::BinaryOp { left, op: Or, right } => self.rows(left, depth).or(self.rows(right, depth)),
            Expr::BinaryOp { left, op, right } => self.compared(left, op, right),
            Expr::Between { expr, negated: false, low, high } => {
                self.compared(expr, &GtEq, low).and(self.compared(expr, &LtEq, high))
            }
            Expr::In { expr, target: InTarget::List(list), negated: false, .. } => {
                list.iter().map(|value| self.compared(expr, &Eq, value)).reduce(Rows::or).unwrap_or_default()
            }
            _ => Rows::default(),
        }
    }

    fn compared(&self, left: &Expr, operator: &BinaryOperator, right: &Expr) -> Rows {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq};
        let plain = self.column(left).zip(constant(right));
        let is_mirrored = plain.is_none();
        let Some((name, value)) = plain.or_else(|| self.column(right).zip(constant(left))) else {
            return Rows::default();
        };
        match (operator, is_mirrored) {
            (Eq, _) => Rows::equal(name, &value),
            (Gt, false) | (Lt, true) => Rows::above(name, Excluded(&value)),
            (GtEq, false) | (LtEq, true) => Rows::above(name, Included(&value)),
            (Lt, false) | (Gt, true) => Rows::below(name, Excluded(&value)),
            (LtEq, false) | (GtEq, true) => Rows::below(name, Included(&value)),
            _ => Rows::default(),
        }
    }

    fn column(&self, expression: &Expr) -> Option<Key> {
        match expression {
            Expr::Identifier(name) if !self.has_others => Some(Key::caseless(&name.value)),
            Expr::CompoundIdentifier(names) => {
                let [table, name] = names.last_chunk()?;
                (self.qualifier == Some(Key::caseless(&table.value))).then(|| Key::caseless(&name.value))
            }
            _ => None,
        }
    }
}

fn constant(mut expression: &Expr) -> Option<String> {
    let mut sign = "";
    for _ in 0..MAX_DEPTH {
        match expression {
            Expr::Nested(expr) | Expr::Cast { expr, .. } => expression = expr,
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } if sign.is_empty() => {
                (sign, expression) = ("-", expr);
            }
            Expr::TypedString(typed) => return typed.value.value.clone().into_string(),
            Expr::Value(value) => {
                return match &value.value {
                    Value::Number(digits, _) => Some(format!("{sign}{digits}")),
                    other => other.clone().into_string(),
                };
            }
            _ => return None,
        }
    }
    None
}
