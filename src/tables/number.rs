//! Numbers as people, spreadsheets and programs write them: with a comma or a point before the fraction, and in groups.
//!
//! It looks at one number at a time. Invariant: a number that can be read in two ways is told as both.

/// What a text says as a number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Number {
    /// Only this, in digits with a point; and which mark begins fractions, if it shows that.
    Sure { digits: String, decimal: Option<char> },
    /// Three digits behind its only mark: a whole number in groups, or a fraction.
    Either { mark: char, whole: String, fraction: String },
}

impl Number {
    pub(crate) const fn decimal_mark(&self) -> Option<char> {
        match self {
            Self::Sure { decimal, .. } => *decimal,
            Self::Either { .. } => None,
        }
    }
}

/// Whether a cell says that there is no value.
pub(crate) fn is_missing(text: &str) -> bool {
    ["", "nan", "null", "none", "na", "n/a", "#n/a", "-"].iter().any(|none| text.eq_ignore_ascii_case(none))
}

/// Reads a number; `None` where the text is none.
pub(crate) fn read(text: &str) -> Option<Number> {
    let (sign, unsigned) = match text.strip_prefix(['-', '\u{2212}']) {
        Some(unsigned) => ("-", unsigned),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let (number, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let power = exponent.get(1..).unwrap_or("0");
    let is_power = is_digits(power.strip_prefix(['+', '-']).unwrap_or(power));
    if !is_power || !number.bytes().any(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let sure =
        |digits: String, decimal| Some(Number::Sure { digits: format!("{sign}{digits}{exponent}"), decimal });
    let Some(last) = number.rfind(['.', ',']) else { return sure(ungrouped(number)?, None) };
    let (whole, fraction) = (&number[..last], &number[last + 1..]);
    let (mark, other) = if number[last..].starts_with('.') { ('.', ',') } else { (',', '.') };
    if whole.contains(mark) {
        return sure(ungrouped(number)?, Some(other));
    }
    let digits = if whole.is_empty() { String::new() } else { ungrouped(whole)? };
    if !fraction.is_empty() && !is_digits(fraction) || fraction.is_empty() && mark == ',' {
        return None;
    }
    let is_group = fraction.len() == 3 && (1..=3).contains(&whole.len()) && !whole.starts_with('0');
    if is_group && exponent.is_empty() {
        let (whole, fraction) = (format!("{sign}{digits}{fraction}"), format!("{sign}{digits}.{fraction}"));
        return Some(Number::Either { mark, whole, fraction });
    }
    sure(format!("{digits}.{fraction}"), Some(mark))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// A whole number's digits; between groups of three stands one and the same mark. In India all but the last group have two.
fn ungrouped(text: &str) -> Option<String> {
    let Some(mark) = text.chars().find(|c| !c.is_ascii_digit()) else { return Some(text.to_owned()) };
    if !matches!(mark, ',' | '.' | '\'' | '\u{2019}' | ' ' | '\u{a0}' | '\u{2009}' | '\u{202f}') {
        return None;
    }
    let groups: Vec<&str> = text.split(mark).collect();
    let (last, others) = groups.split_last()?;
    let (first, middle) = others.split_first()?;
    let is_sound = last.len() == 3
        && (1..=3).contains(&first.len())
        && middle.iter().all(|group| (2..=3).contains(&group.len()))
        && groups.iter().all(|group| is_digits(group));
    is_sound.then(|| groups.concat())
}
