//! Patterns that match target names, and substitution of the captured parts into other strings.
//!
//! Invariant: a captured part is never empty, contains no `/`, and is not `.` or `..`, so it cannot escape
//! its path segment. A label can be any other text, so it is never substituted into a program's path.

use std::{collections::BTreeMap, fmt, str::FromStr};

use quorate_types::TargetId;

/// The maximum number of wildcards in a pattern. It is limited because matching tries every length for each
/// wildcard.
const MAX_WILDCARDS: usize = 4;

/// The parts captured from a target name, keyed by placeholder name.
pub(super) type NameCaptures = BTreeMap<String, String>;

/// A pattern for target names. `*` matches any text, and `{NAME}` captures a part that contains no `/`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetPattern {
    text: String,
    segments: Vec<PatternSegment>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PatternSegment {
    Text(String),
    Any,
    Part(String),
}

impl FromStr for TargetPattern {
    type Err = String;

    /// Parses a target name that may contain `*` wildcards and `{NAME}` placeholders.
    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = |why: &str| format!("{text:?} is not a valid target name or pattern: {why}");
        let mut segments = Vec::new();
        let mut rest = text;
        // An empty text runs the loop once, and is rejected as an invalid name.
        while !rest.is_empty() || segments.is_empty() {
            if let Some(after) = rest.strip_prefix('*') {
                segments.push(PatternSegment::Any);
                rest = after;
            } else if let Some(after) = rest.strip_prefix('{') {
                let part = after.split_once('}').filter(|(name, _)| is_placeholder_name(name));
                let (name, after) = part.ok_or_else(|| invalid("write a placeholder like {dag_id}"))?;
                let placeholder = PatternSegment::Part(name.to_owned());
                if segments.contains(&placeholder) {
                    return Err(invalid("it uses the same placeholder twice"));
                }
                segments.push(placeholder);
                rest = after;
            } else {
                let (literal, after) = rest.split_at(rest.find(['*', '{']).unwrap_or(rest.len()));
                TargetId::new(literal)
                    .map_err(|_| invalid("names have 1 to 128 characters of a-z A-Z 0-9 . _ - / :"))?;
                segments.push(PatternSegment::Text(literal.to_owned()));
                rest = after;
            }
        }
        // Matching tries every length for each wildcard, so their number is limited.
        if segments.iter().filter(|piece| !matches!(piece, PatternSegment::Text(_))).count() > MAX_WILDCARDS {
            return Err(invalid(&format!(
                "it may have at most {MAX_WILDCARDS} `*` wildcards and placeholders in total"
            )));
        }
        Ok(Self { text: text.to_owned(), segments })
    }
}

impl TargetPattern {
    /// Returns the single target that the pattern matches, if it has no wildcards.
    #[must_use]
    pub fn literal_target(&self) -> Option<TargetId> {
        TargetId::new(&*self.text).ok()
    }

    #[must_use]
    pub fn matches(&self, target: &TargetId) -> bool {
        self.captures(target).is_some()
    }

    /// Returns the parts captured from the target's name, or `None` if it does not match. Earlier wildcards
    /// match as little as possible.
    pub(super) fn captures(&self, target: &TargetId) -> Option<NameCaptures> {
        match_segments(&self.segments, target.as_str())
    }

    /// Matches the target's name against this pattern, and returns the value of each `{NAME}` placeholder, or
    /// `None` if the name does not match. A label called `NAME` overrides the text captured from the name.
    pub(super) fn captures_with_labels(
        &self,
        target: &TargetId,
        labels: &NameCaptures,
    ) -> Option<NameCaptures> {
        let mut usable_labels = labels.clone();
        // `.` and `..` could escape their path segment.
        usable_labels.retain(|key, value| self.has_placeholder(key) && !matches!(value.as_str(), "." | ".."));
        // A placeholder cannot match `/`. If a label's value contains one, the target's name matches only
        // after that value has replaced the placeholder in the pattern.
        let mut values = self
            .captures(target)
            .or_else(|| match_segments(&self.substitute(&usable_labels), target.as_str()))?;
        values.extend(usable_labels);
        Some(values)
    }

    /// Returns the pattern's segments, with each placeholder that has a label replaced by the label's value.
    fn substitute(&self, labels: &NameCaptures) -> Vec<PatternSegment> {
        let mut segments = self.segments.clone();
        for segment in &mut segments {
            if let PatternSegment::Part(key) = segment
                && let Some(value) = labels.get(key)
            {
                *segment = PatternSegment::Text(value.clone());
            }
        }
        segments
    }

    pub(super) fn has_placeholder(&self, name: &str) -> bool {
        self.segments.contains(&PatternSegment::Part(name.to_owned()))
    }
}

impl fmt::Display for TargetPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn is_placeholder_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

/// Matches the target name `name` against a pattern's segments, and returns the text that each placeholder
/// captures. Target names are ASCII, so they can be split at any byte.
fn match_segments(pieces: &[PatternSegment], name: &str) -> Option<NameCaptures> {
    let Some((first, others)) = pieces.split_first() else { return name.is_empty().then(NameCaptures::new) };
    match first {
        PatternSegment::Text(text) => match_segments(others, name.strip_prefix(text)?),
        // `*` matches any text. The shortest match wins.
        PatternSegment::Any => (0..=name.len()).find_map(|end| match_segments(others, &name[end..])),
        // A placeholder matches at least one character, and no `/`. The shortest match wins.
        PatternSegment::Part(placeholder) => {
            let max_length = name.find('/').unwrap_or(name.len());
            for length in 1..=max_length {
                let (value, rest) = name.split_at(length);
                // `.` and `..` would allow path traversal where the value is used in a path.
                if matches!(value, "." | "..") {
                    continue;
                }
                if let Some(mut captures) = match_segments(others, rest) {
                    captures.insert(placeholder.clone(), value.to_owned());
                    return Some(captures);
                }
            }
            None
        }
    }
}

/// Returns the names used in the `{target.NAME}` placeholders of `text`.
pub(super) fn placeholder_names(text: &str) -> impl Iterator<Item = &str> {
    text.split("{target.").skip(1).map(|rest| rest.split_once('}').map_or(rest, |(name, _)| name))
}

/// Returns the text with `{target}` and each `{target.NAME}` replaced. Braces inside a substituted value are
/// not expanded.
pub(super) fn fill_placeholders(text: &str, target: &TargetId, parts: &NameCaptures) -> String {
    let value_of = |name: &str| match name.strip_prefix("target.") {
        Some(key) => parts.get(key).map(String::as_str),
        None if name == "target" => Some(target.as_str()),
        None => None,
    };
    let mut pieces = text.split('{');
    let mut filled = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        if let Some((name, rest)) = piece.split_once('}')
            && let Some(value) = value_of(name)
        {
            filled.push_str(value);
            filled.push_str(rest);
        } else {
            // Other braces, such as those of JSON, are ordinary text.
            filled.push('{');
            filled.push_str(piece);
        }
    }
    filled
}

#[cfg(test)]
mod tests {
    use super::{TargetId, TargetPattern, fill_placeholders};

    #[test]
    fn a_target_label_supplies_the_value_of_the_placeholder_with_its_name() {
        let pattern: TargetPattern = "pool/{pool}".parse().expect("a valid pattern");
        for (name, label, expected) in [
            ("pool/nightly_etl-1a2b", "nightly etl", Some("nightly etl")),
            ("pool/team/a", "team/a", Some("team/a")),
            ("pool/team/a", "other", None),
            ("pool/a", "{target}", Some("{target}")),
            ("pool/a", "..", Some("a")),
        ] {
            let (target, labels) =
                (TargetId::new(name).expect(name), [("pool".to_owned(), label.to_owned())].into());
            let filled = pattern
                .captures_with_labels(&target, &labels)
                .map(|parts| fill_placeholders("{target.pool}", &target, &parts));
            assert_eq!(filled.as_deref(), expected, "{name} with {label}");
        }
    }

    #[test]
    fn a_placeholder_matches_one_segment_and_a_star_matches_any_text() {
        for (pattern, name, expected) in [
            ("dag/{a}", "dag/etl", Some("dag/etl etl")),
            ("dag/{a}", "dag/etl/failed_tasks", None),
            ("dag/{a}", "dag/", None),
            ("dag/{a}", "dag/..", None),
            ("*/{a}-pool", "x/y/big-one-pool", Some("x/y/big-one-pool big-one")),
            ("{b}/{a}", "web/api", Some("web/api api")),
            ("dag", "dags", None),
        ] {
            let (target, read) =
                (TargetId::new(name).expect(name), pattern.parse::<TargetPattern>().expect(pattern));
            let filled =
                read.captures(&target).map(|parts| fill_placeholders("{target} {target.a}", &target, &parts));
            assert_eq!(filled.as_deref(), expected, "{pattern} and {name}");
        }
        for wrong in ["", "a b", "{", "{}", "a}", "{a}/{a}", "{target.a}", "*/*/*/*/*", "é"] {
            assert!(wrong.parse::<TargetPattern>().is_err(), "{wrong}");
        }
    }
}
