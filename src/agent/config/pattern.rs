//! Patterns that match target names, and substitution of the captured parts into other strings.
//!
//! Invariant: a captured part is never empty, contains no `/`, and is not `.` or `..`, so it cannot escape
//! its path segment. A label can be any other text, so it is never substituted into a program's path.

use std::{collections::BTreeMap, fmt, str::FromStr};

use quorate_types::TargetId;

/// The maximum number of wildcards in a pattern. It is limited because matching tries every length for each
/// wildcard.
const MOST_WILDCARDS: usize = 4;

/// The parts captured from a target name, keyed by placeholder name.
pub(super) type Parts = BTreeMap<String, String>;

/// A pattern for target names. `*` matches any text, and `{NAME}` captures a part that contains no `/`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    text: String,
    pieces: Vec<Piece>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    Any,
    Part(String),
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = |why: &str| format!("{text:?} is not a valid target name or pattern: {why}");
        let (mut pieces, mut rest) = (Vec::new(), text);
        while !rest.is_empty() || pieces.is_empty() {
            let piece;
            (piece, rest) = if let Some(after) = rest.strip_prefix('*') {
                (Piece::Any, after)
            } else if let Some(after) = rest.strip_prefix('{') {
                let part = after.split_once('}').filter(|(name, _)| is_name(name));
                let (name, after) = part.ok_or_else(|| wrong("write a placeholder like {dag_id}"))?;
                if pieces.contains(&Piece::Part(name.to_owned())) {
                    return Err(wrong("it uses the same placeholder twice"));
                }
                (Piece::Part(name.to_owned()), after)
            } else {
                let (plain, after) = rest.split_at(rest.find(['*', '{']).unwrap_or(rest.len()));
                TargetId::new(plain)
                    .map_err(|_| wrong("names have 1 to 128 characters of a-z A-Z 0-9 . _ - / :"))?;
                (Piece::Text(plain.to_owned()), after)
            };
            pieces.push(piece);
        }
        if pieces.iter().filter(|piece| !matches!(piece, Piece::Text(_))).count() > MOST_WILDCARDS {
            return Err(wrong(&format!(
                "it may have at most {MOST_WILDCARDS} `*` wildcards and placeholders in total"
            )));
        }
        Ok(Self { text: text.to_owned(), pieces })
    }
}

impl Pattern {
    /// Returns the single target that the pattern matches, if it has no wildcards.
    #[must_use]
    pub fn only(&self) -> Option<TargetId> {
        TargetId::new(&*self.text).ok()
    }

    /// Returns whether the pattern matches this target.
    #[must_use]
    pub fn matches(&self, target: &TargetId) -> bool {
        self.parts(target).is_some()
    }

    /// Returns the parts captured from the target's name, or `None` if it does not match. Earlier wildcards
    /// match as little as possible.
    pub(super) fn parts(&self, target: &TargetId) -> Option<Parts> {
        parts(&self.pieces, target.as_str())
    }

    /// Returns the captured parts like [`Self::parts`], but a label overrides the part with the same name. A
    /// label that contains `/` can match several path segments.
    pub(super) fn values(&self, target: &TargetId, labels: &Parts) -> Option<Parts> {
        let label = |key: &String| labels.get(key).filter(|label| !matches!(label.as_str(), "." | ".."));
        let labelled = |piece: &Piece| match piece {
            Piece::Part(key) => label(key).map_or_else(|| piece.clone(), |label| Piece::Text(label.clone())),
            Piece::Text(_) | Piece::Any => piece.clone(),
        };
        let by_labels = || parts(&self.pieces.iter().map(labelled).collect::<Vec<_>>(), target.as_str());
        let mut values = self.parts(target).or_else(by_labels)?;
        let own = labels.keys().filter(|key| self.has_part(key));
        values.extend(own.filter_map(|key| Some((key.clone(), label(key)?.clone()))));
        Some(values)
    }

    pub(super) fn has_part(&self, name: &str) -> bool {
        self.pieces.contains(&Piece::Part(name.to_owned()))
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn is_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

/// Matches `name` against the segments and returns the captured parts. Names are ASCII, so they can be split
/// at any byte.
fn parts(pieces: &[Piece], name: &str) -> Option<Parts> {
    let Some((first, others)) = pieces.split_first() else { return name.is_empty().then(Parts::new) };
    match first {
        Piece::Text(text) => parts(others, name.strip_prefix(text)?),
        Piece::Any => (0..=name.len()).find_map(|end| parts(others, &name[end..])),
        Piece::Part(key) => (1..=name.find('/').unwrap_or(name.len())).find_map(|end| {
            let (part, rest) = name.split_at(end);
            let mut found = parts(others, rest).filter(|_| !matches!(part, "." | ".."))?;
            found.insert(key.clone(), part.to_owned());
            Some(found)
        }),
    }
}

/// Returns the names used in the `{target.NAME}` placeholders of `text`.
pub(super) fn parts_in(text: &str) -> impl Iterator<Item = &str> {
    text.split("{target.").skip(1).map(|rest| rest.split_once('}').map_or(rest, |(name, _)| name))
}

/// Returns the text with `{target}` and each `{target.NAME}` replaced. Braces inside a substituted value are
/// not expanded.
pub(super) fn fill(text: &str, target: &TargetId, parts: &Parts) -> String {
    let mut pieces = text.split('{');
    let first = pieces.next().unwrap_or_default().to_owned();
    pieces.fold(first, |filled, piece| {
        let value = |name: &str| match name.strip_prefix("target.") {
            Some(key) => parts.get(key).map(String::as_str),
            None => (name == "target").then(|| target.as_str()),
        };
        match piece.split_once('}').and_then(|(name, rest)| Some((value(name)?, rest))) {
            Some((value, rest)) => filled + value + rest,
            None => filled + "{" + piece,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::{Pattern, TargetId, fill};

    #[test]
    fn a_label_replaces_the_part_of_its_name() {
        let pattern: Pattern = "pool/{pool}".parse().expect("a valid pattern");
        for (name, label, expected) in [
            ("pool/nightly_etl-1a2b", "nightly etl", Some("nightly etl")),
            ("pool/team/a", "team/a", Some("team/a")),
            ("pool/team/a", "other", None),
            ("pool/a", "{target}", Some("{target}")),
            ("pool/a", "..", Some("a")),
        ] {
            let (target, labels) =
                (TargetId::new(name).expect(name), [("pool".to_owned(), label.to_owned())].into());
            let filled = pattern.values(&target, &labels).map(|parts| fill("{target.pool}", &target, &parts));
            assert_eq!(filled.as_deref(), expected, "{name} with {label}");
        }
    }

    #[test]
    fn a_placeholder_takes_one_part_of_a_name_and_a_star_any_text() {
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
                (TargetId::new(name).expect(name), pattern.parse::<Pattern>().expect(pattern));
            let filled = read.parts(&target).map(|parts| fill("{target} {target.a}", &target, &parts));
            assert_eq!(filled.as_deref(), expected, "{pattern} and {name}");
        }
        for wrong in ["", "a b", "{", "{}", "a}", "{a}/{a}", "{target.a}", "*/*/*/*/*", "é"] {
            assert!(wrong.parse::<Pattern>().is_err(), "{wrong}");
        }
    }
}
