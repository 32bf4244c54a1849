//! Parses numbers as people, spreadsheets and programs write them: with a decimal comma or point, and with
//! digit grouping.
//!
//! This module handles one number at a time. Invariant: an ambiguous number is returned with both of its
//! interpretations.

/// The possible interpretations of a number's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ParsedNumber {
    /// A number with one interpretation, normalized to use a decimal point. `decimal` is the decimal mark
    /// that the text implies, if any.
    Unambiguous { digits: String, decimal: Option<char> },
    /// A number such as `1,990`, with three digits after its only separator. The separator could be either a
    /// thousands separator or a decimal mark.
    Ambiguous { mark: char, whole: String, fraction: String },
}

impl ParsedNumber {
    pub(crate) const fn decimal_mark(&self) -> Option<char> {
        match self {
            Self::Unambiguous { decimal, .. } => *decimal,
            Self::Ambiguous { .. } => None,
        }
    }
}

/// Returns whether a cell is empty or marks a missing value, such as `NaN` or `N/A`.
pub(crate) fn is_missing(text: &str) -> bool {
    ["", "nan", "null", "none", "na", "n/a", "#n/a", "-"].iter().any(|none| text.eq_ignore_ascii_case(none))
}

/// Parses a number with either decimal mark and optional digit grouping, such as `-1.234,5e3`, into a form
/// that [`str::parse`] accepts. A number such as `1,990` is returned as ambiguous, with both meanings.
/// Returns `None` if the text is not a number.
pub(crate) fn parse(text: &str) -> Option<ParsedNumber> {
    let (sign, unsigned) = split_sign(text);
    let (number, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));

    if !is_valid_exponent(exponent) || !number.bytes().any(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let unambiguous = |digits: String, decimal| {
        Some(ParsedNumber::Unambiguous { digits: format!("{sign}{digits}{exponent}"), decimal })
    };
    // Only the last point or comma can be the decimal mark.
    let Some(last_mark_index) = number.rfind(['.', ',']) else {
        return unambiguous(strip_grouping(number)?, None);
    };
    let whole = &number[..last_mark_index];
    let fraction = &number[last_mark_index + 1..];
    let (mark, other) = if number[last_mark_index..].starts_with('.') { ('.', ',') } else { (',', '.') };
    if whole.contains(mark) {
        // A mark that occurs twice separates groups of digits, so the other one is the decimal mark.
        return unambiguous(strip_grouping(number)?, Some(other));
    }
    let digits = if whole.is_empty() { String::new() } else { strip_grouping(whole)? };
    // `12.` is a number, but `12,` is not.
    let is_fraction_valid = if fraction.is_empty() { mark == '.' } else { is_digits(fraction) };
    if !is_fraction_valid {
        return None;
    }
    if exponent.is_empty() && may_be_thousands(whole, fraction) {
        let as_integer = format!("{sign}{digits}{fraction}");
        let as_fraction = format!("{sign}{digits}.{fraction}");
        return Some(ParsedNumber::Ambiguous { mark, whole: as_integer, fraction: as_fraction });
    }
    unambiguous(format!("{digits}.{fraction}"), Some(mark))
}

/// Splits a number into its sign, which is `-` or empty, and the rest.
fn split_sign(text: &str) -> (&'static str, &str) {
    const UNICODE_MINUS: char = '\u{2212}';
    match text.strip_prefix(['-', UNICODE_MINUS]) {
        Some(unsigned) => ("-", unsigned),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    }
}

/// Returns whether the mark between these digits may separate thousands. It may in `1,990`, but not in `0,990` or
/// `1234,990`.
fn may_be_thousands(before_mark: &str, after_mark: &str) -> bool {
    after_mark.len() == 3 && (1..=3).contains(&before_mark.len()) && !before_mark.starts_with('0')
}

/// Returns whether the text is empty, or an `e` or `E` followed by an optional sign and digits.
fn is_valid_exponent(exponent: &str) -> bool {
    let Some(signed) = exponent.get(1..) else { return true };
    is_digits(signed.strip_prefix(['+', '-']).unwrap_or(signed))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Removes the digit grouping from an integer. All groups must use the same separator. The last group has
/// three digits, and the middle ones have three or, in Indian notation, two.
fn strip_grouping(text: &str) -> Option<String> {
    let Some(mark) = text.chars().find(|c| !c.is_ascii_digit()) else { return Some(text.to_owned()) };
    // The escapes are a typographic apostrophe, and no-break, thin and narrow no-break spaces.
    if !matches!(mark, ',' | '.' | '\'' | '\u{2019}' | ' ' | '\u{a0}' | '\u{2009}' | '\u{202f}') {
        return None;
    }
    let groups: Vec<&str> = text.split(mark).collect();
    let (last, others) = groups.split_last()?;
    let (first, middle) = others.split_first()?;
    let is_valid = last.len() == 3
        && (1..=3).contains(&first.len())
        && middle.iter().all(|group| (2..=3).contains(&group.len()))
        && groups.iter().all(|group| is_digits(group));
    is_valid.then(|| groups.concat())
}
