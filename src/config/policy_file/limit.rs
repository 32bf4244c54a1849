//! Parses the limits of pools and numbers. A limit is an integer or a formula such as `"4 * initial"`.
//!
//! Invariant: the formulas of a `[[target]]` table are evaluated when the file is read, so operators sign plain numbers
//! and its limits never change by themselves.

use serde::{Deserialize, Deserializer, de};
use std::fmt;

use super::expression::parse_formula;
use quorate_documents::pattern::SizeLimit;

/// A limit as written in the file.
#[derive(Clone)]
pub(super) struct LimitText(pub(super) SizeLimit);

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
        u32::try_from(number).map(SizeLimit::Number).map(LimitText).map_err(wrong)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<LimitText, E> {
        let why = "a formula must compute a number from `initial` with + - * /, min and max, such as \"max(1, \
             initial / 2)\"";
        parse_formula(text, "initial").map(SizeLimit::Formula).map(LimitText).ok_or_else(|| E::custom(why))
    }
}
