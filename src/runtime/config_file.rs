//! Configuration errors. A [`ConfigError`] is one actionable line that states the problem and its position.
//! For an unknown name it suggests the closest known one. Invariant: lines and columns start at 1, and
//! columns count characters.

mod duration;
pub use duration::DurationText;

use std::fmt;
use strsim::levenshtein;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FilePosition {
    /// The line number, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
}

/// An error in a configuration file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    file: String,
    place: Option<FilePosition>,
    message: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, place: position, message } = self;
        match position {
            Some(FilePosition { line, column }) => write!(f, "{file}:{line}:{column}: {message}"),
            None => write!(f, "{file}: {message}"),
        }
    }
}

impl ConfigError {
    /// Creates an error that applies to the whole file rather than to one position.
    #[doc(hidden)]
    pub fn for_whole_file(file: &str, message: impl Into<String>) -> Self {
        Self { file: file.to_owned(), place: None, message: message.into() }
    }

    /// Returns the error's position in the file, if it has one.
    #[must_use]
    pub const fn position(&self) -> Option<FilePosition> {
        self.place
    }

    /// Returns the error message without the file name and position.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }
}

/// A file's name and text, used to create errors that point to a position in it.
#[derive(Clone, Copy, Debug)]
pub struct ConfigText<'a> {
    /// The name to show in errors.
    pub file: &'a str,
    /// The file's full text.
    pub text: &'a str,
}

impl ConfigText<'_> {
    pub fn error(&self, span: std::ops::Range<usize>, message: impl Into<String>) -> ConfigError {
        ConfigError {
            file: self.file.to_owned(),
            place: Some(self.position_of(span.start)),
            message: message.into(),
        }
    }

    pub fn parse<T: serde::de::DeserializeOwned>(&self) -> Result<T, ConfigError> {
        toml::from_str(self.text).map_err(|error| {
            let message = add_name_suggestion(error.message());
            match error.span() {
                Some(span) => self.error(span, message),
                None => ConfigError::for_whole_file(self.file, message),
            }
        })
    }

    /// Returns the line and column of a byte offset in the text. Both start at 1.
    fn position_of(&self, byte: usize) -> FilePosition {
        // A span may start at the end of the text. An offset inside a character would be a parser bug, but
        // must not cause a panic.
        let before = self.text.get(..byte).unwrap_or(self.text);
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        FilePosition {
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
        }
    }
}

/// Replaces serde's message for an unknown name with a suggestion, if a known name is close. In "unknown
/// field `x`, expected one of `a`, `b`", the first name in backticks is the unknown one and the rest are the
/// known ones.
fn add_name_suggestion(message: &str) -> String {
    // Every second part lies between two backticks.
    let quoted: Vec<&str> = message.split('`').skip(1).step_by(2).collect();
    let is_unknown_name = message.starts_with("unknown field") || message.starts_with("unknown variant");
    if is_unknown_name
        && let Some((wrong, known)) = quoted.split_first()
        && let Some(near) = closest_name(wrong, known.iter().copied())
    {
        return format!("`{wrong}` is not known here; did you mean `{near}`?");
    }
    message.to_owned()
}

/// Returns the known name closest to `wrong`, if `wrong` is likely a typo of it. A known name qualifies if it
/// contains `wrong`, or if its edit distance from `wrong` is small enough. The allowed distance is a third of
/// the known name's length, but at least 2.
pub fn closest_name<'a>(wrong: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let allowed = |name: &str| (name.chars().count() / 3).max(2);
    known
        .map(|name| (levenshtein(wrong, name), name))
        .filter(|(distance, name)| *distance <= allowed(name) || (wrong.len() > 2 && name.contains(wrong)))
        .min()
        .map(|(_, name)| name)
}

/// Returns a "; did you mean ...?" suffix for an error about an unknown name, or an empty string if no known
/// name is close.
pub fn suggestion_suffix<'a>(wrong: &str, known: impl Iterator<Item = &'a str>) -> String {
    closest_name(wrong, known).map_or_else(String::new, |near| format!("; did you mean {near}?"))
}

#[cfg(test)]
mod tests {
    use super::{ConfigText, FilePosition, closest_name, levenshtein};

    #[test]
    fn the_edit_distance_counts_single_character_changes() {
        let rows = [("", "", 0), ("above", "abov", 1), ("until", "untli", 2), ("", "abc", 3), ("é", "e", 1)];
        for (from, to, distance) in rows {
            assert_eq!(levenshtein(from, to), distance, "{from} {to}");
        }
    }

    #[test]
    fn only_a_similar_name_is_suggested() {
        let known = || ["cooldown", "expiry", "risk"].into_iter();
        assert_eq!(closest_name("cooldwon", known()), Some("cooldown"));
        assert_eq!(closest_name("exipry", known()), Some("expiry"));
        assert_eq!(closest_name("down", known()), Some("cooldown"));
        assert_eq!(closest_name("verify_within", known()), None);
    }

    #[test]
    fn columns_count_characters_not_bytes() {
        let source = ConfigText { file: "f", text: "a = \"é\" # é\nb = 1" };
        assert_eq!(source.position_of(0), FilePosition { line: 1, column: 1 });
        assert_eq!(
            source.position_of(source.text.find('b').expect("it is there")),
            FilePosition { line: 2, column: 1 }
        );
        assert_eq!(source.position_of(source.text.len()), FilePosition { line: 2, column: 6 });
        assert_eq!(source.position_of(1_000), FilePosition { line: 2, column: 6 });
    }
}
