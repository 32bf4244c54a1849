//! Parses the limits of pools and numbers. A limit is an integer or a formula such as `"4 * initial"`.
//!
//! Invariant: formulas are evaluated when the file is read, so operators sign plain numbers and a limit never
//! changes by itself.

use serde::{Deserialize, Deserializer, de};
use std::fmt;

use super::expression::parse_formula;
use quorate_documents::policy::expression::{Expression, StepValue, ValueRange};
use quorate_types::Quantity;

/// A limit as written in the file: an integer or a formula.
#[derive(Clone)]
pub(super) enum LimitText {
    Number(u32),
    /// A formula. It is stored as a comparison with `initial`, because an expression must be a condition.
    Formula(Expression),
}

impl LimitText {
    /// Evaluates the limit for a target with this initial value, rounding down.
    pub(super) fn evaluate(&self, initial: u32) -> Option<u32> {
        let rule = match self {
            Self::Number(number) => return Some(*number),
            Self::Formula(rule) => rule,
        };
        let values = rule
            .evaluate(&[Some(ValueRange::from_exact_value(Quantity::from_u64(initial.into())))], |_| None);
        let [.., StepValue::Number(limit), _initial, _comparison] = values[..] else { return None };
        u32::try_from(limit.upper_bound().as_nanos().div_euclid(Quantity::ONE.as_nanos())).ok()
    }
}

impl<'de> Deserialize<'de> for LimitText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(LimitVisitor)
    }
}

struct LimitVisitor;

impl de::Visitor<'_> for LimitVisitor {
    type Value = LimitText;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a whole number from 0 to 4294967295, or a formula such as \"4 * initial\"")
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<LimitText, E> {
        let wrong = |_| E::invalid_value(de::Unexpected::Signed(number), &self);
        u32::try_from(number).map(LimitText::Number).map_err(wrong)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<LimitText, E> {
        let why = "a formula must compute a number from `initial` with + - * /, min and max, such as \"max(1, \
             initial / 2)\"";
        parse_formula(text, "initial").map(LimitText::Formula).ok_or_else(|| E::custom(why))
    }
}
