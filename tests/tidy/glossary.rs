//! Rejects words that have a standard technical equivalent, in names, comments, messages and documentation.
//!
//! Only words that are wrong in every context are listed. Invariant: a released name is allowed in code and
//! in code spans, but its words are not allowed in prose.

use super::{
    rules::TidyViolation,
    source::{SourceSpan, split_source},
};

/// Each rejected word or phrase, and what to write instead. A plural in `s` is rejected too.
const WORD_REPLACEMENTS: &[(&str, &str)] = &[
    ("anew", "again"),
    ("door", "ingest endpoint"),
    ("entrance", "listener"),
    ("folder", "directory"),
    ("founded", "created"),
    ("founding", "creation or bootstrap"),
    ("hindered", "blocked"),
    ("hindrance", "injected fault or obstacle"),
    ("keeper", "writer"),
    ("lane", "queue or sender"),
    ("processor time", "CPU time"),
    ("speaker", "client or tenant"),
    ("stands in", "is stored in or is defined in"),
    ("trouble", "error or failure"),
    ("under way", "in flight"),
    ("vouch", "confirm delivery"),
    ("waiting circle", "deadlock"),
    ("whoever", "the name of the subject"),
];

/// The identifiers that contain a rejected word but cannot be renamed, because programs and scripts written
/// for a release use them.
const RELEASED_NAMES: &[&str] = &[
    "Door",
    "Entrance",
    "Folder",
    "ForeignFolder",
    "Founding",
    "HinderedPolicyStatus",
    "NotAsFounded",
    "Speaker",
    "Trouble",
    "WaitingCircle",
    "door",
    "entrance",
    "envelopes_folder",
    "folder",
    "hindered",
    "hindrance",
    "keeper",
    "lane",
    "lanes",
    "policy_hindered",
    "quorate_policy_hindered",
    "speaker",
    "state_folder",
    "sync_folder",
    "trouble",
    "troubles",
    "waiting_circle",
    "waiting_circles",
];

/// The name of a policy in examples/policies/races.toml. Users' alerts and metrics refer to it.
const RELEASED_POLICY_NAME: &str = "waiting-circle";

/// The paths whose text cannot or need not change: this check, the aliases for released paths, stored data,
/// and migrations, whose checksums are stored in databases.
const EXEMPT_PATHS: &[&str] = &["tests/tidy/glossary.rs", "src/compat.rs", "tests/data/", "migrations/"];

/// Returns a violation for each rejected word in the files.
pub(crate) fn check_glossary(files: &[(String, String)]) -> Vec<TidyViolation> {
    let exempt_python: Vec<&str> = include_str!("../../scripts/python/exempt.txt").lines().collect();
    let is_checked = |path: &str| {
        !EXEMPT_PATHS.iter().any(|prefix| path.starts_with(prefix)) && !exempt_python.contains(&path)
    };
    files
        .iter()
        .filter(|(path, _)| is_checked(path))
        .flat_map(|(path, text)| check_file(path, text))
        .collect()
}

fn check_file(path: &str, text: &str) -> Vec<TidyViolation> {
    let text = text.replace(RELEASED_POLICY_NAME, "x");
    let text = if path.ends_with(".rs") {
        split_source(&text).iter().map(without_allowed_names).collect()
    } else {
        without_released_code(&text)
    };
    // Searching the whole file once rules out nearly every word, at a fraction of the cost of searching each line.
    let lowercase = text.to_ascii_lowercase();
    let occurs = |word: &str| word.split(' ').all(|part| lowercase.contains(part));
    let candidates = Vec::from_iter(WORD_REPLACEMENTS.iter().filter(|(word, _)| occurs(word)));
    let mut violations = Vec::new();
    if candidates.is_empty() {
        return violations;
    }
    for (index, line) in text.lines().enumerate() {
        let words = lowercase_words(line);
        for (word, replacement) in &candidates {
            if words.contains(&format!(" {word} ")) || words.contains(&format!(" {word}s ")) {
                violations.push(TidyViolation::new(
                    path,
                    index + 1,
                    format!("instead of {word:?}, write: {replacement}"),
                ));
            }
        }
    }
    violations
}

/// Removes the identifiers that are exempt from the wording check (`RELEASED_NAMES`) from code, and from
/// string literals without a space, which are keys or labels.
fn without_allowed_names(span: &SourceSpan<'_>) -> String {
    match span {
        SourceSpan::Code(code) => without_released_names(code),
        SourceSpan::Text(text) if !text.contains(' ') => without_released_names(text),
        SourceSpan::Text(text) | SourceSpan::Other(text) => without_released_code(text),
    }
}

/// Removes the identifiers that are exempt from the wording check (`RELEASED_NAMES`) from the code spans,
/// format placeholders and compound names in prose.
fn without_released_code(prose: &str) -> String {
    let pieces = prose.split_inclusive(['`', '{', '}', '\n']).scan(false, |in_code, piece| {
        let kept = filter_identifiers(piece, |name| {
            let is_compound = name.contains('_') || name.chars().skip(1).any(char::is_uppercase);
            !(RELEASED_NAMES.contains(&name) && (*in_code || is_compound))
        });
        *in_code = piece.ends_with('{') || (piece.ends_with('`') && !*in_code);
        Some(kept)
    });
    pieces.collect()
}

fn without_released_names(code: &str) -> String {
    filter_identifiers(code, |name| !RELEASED_NAMES.contains(&name))
}

/// Returns `text` without the identifiers that `keep` rejects.
fn filter_identifiers(text: &str, keep: impl Fn(&str) -> bool) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let kept = |piece: &'_ str| {
        let name = piece.trim_end_matches(is_separator);
        if keep(name) { piece.to_owned() } else { piece.replacen(name, "x", 1) }
    };
    text.split_inclusive(is_separator).map(kept).collect()
}

/// Returns the lower-case words of a line, with a space around each. Splits `snake_case` and `CamelCase`.
fn lowercase_words(line: &str) -> String {
    let (mut words, mut previous) = (String::from(" "), ' ');
    for c in line.chars() {
        if c.is_uppercase() && previous.is_lowercase() {
            words.push(' ');
        }
        words.push(if c.is_alphabetic() { c.to_ascii_lowercase() } else { ' ' });
        previous = c;
    }
    words + " "
}

#[test]
fn rejected_words_are_found_in_names_and_prose_but_released_names_are_allowed() {
    let rows = [
        ("a.rs", "struct DoorState;", 1),
        ("a.rs", "fn open_lanes() {}", 1),
        ("a.rs", "const TROUBLE_LIMIT: u8 = 1;", 1),
        ("a.rs", "// Creates the folder.", 1),
        ("a.rs", "fail(\"the folder is missing\");", 1),
        ("a.md", "Two requests are under way.", 1),
        ("a.md", "Use `new_folder`,\nin this folder.", 2),
        ("a.rs", "let path = settings.folder;", 0),
        ("a.rs", "fail(\"{folder} is missing\"); get(\"trouble\");", 0),
        ("a.md", "The `trouble` field and state_folder help to troubleshoot a plane.", 0),
    ];
    for (path, text, count) in rows {
        assert_eq!(check_file(path, text).len(), count, "{text}");
    }
}

#[test]
fn every_released_name_is_still_used() {
    let files = super::project_files();
    let is_used = |name: &&&str| {
        let mut checked =
            files.iter().filter(|(path, _)| !EXEMPT_PATHS.iter().any(|it| path.starts_with(it)));
        checked.any(|(_, text)| text.contains(**name))
    };
    let unused: Vec<_> = RELEASED_NAMES.iter().filter(|name| !is_used(name)).collect();
    assert!(unused.is_empty(), "remove these names from the list: {unused:?}");
}
