//! Scans Rust source as text, to separate code from comments and literals, strip tests, and list the paths
//! that the code uses.
//!
//! It is not a parser: it recognises comments, literals and paths, but not items or types. Invariant: every
//! step preserves line numbers.

/// A verbatim span of source text.
pub(crate) enum SourceSpan<'a> {
    /// Code outside comments, string literals and character literals.
    Code(&'a str),
    /// A string literal, including its quotes.
    Text(&'a str),
    /// A comment or a character literal.
    Other(&'a str),
}

/// Splits source text into code, string literals, and comments or character literals, in order.
pub(crate) fn split_source(text: &str) -> Vec<SourceSpan<'_>> {
    let mut pieces = Vec::new();
    let (mut from, mut at) = (0, 0);
    while let Some(first) = text[at..].chars().next() {
        let rest = &text[at..];
        let in_a_word = text[from..at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let (taken, is_text) = match first {
            '/' if rest.starts_with("//") => (rest.find('\n').unwrap_or(rest.len()), false),
            '/' if rest.starts_with("/*") => (rest.find("*/").map_or(rest.len(), |end| end + 2), false),
            '"' => (string_length(rest), true),
            'r' if !in_a_word => (raw_string_length(rest), true),
            '\'' => (character_length(rest), false),
            _ => (0, false),
        };
        if taken == 0 {
            at += first.len_utf8();
            continue;
        }
        let piece = &rest[..taken];
        pieces.push(SourceSpan::Code(&text[from..at]));
        pieces.push(if is_text { SourceSpan::Text(piece) } else { SourceSpan::Other(piece) });
        at += taken;
        from = at;
    }
    pieces.push(SourceSpan::Code(&text[from..]));
    pieces
}

/// Returns `text` with comments and literals replaced by spaces.
pub(crate) fn without_comments_and_strings(text: &str) -> String {
    let blank = |piece: &str| piece.chars().map(|c| if c == '\n' { '\n' } else { ' ' }).collect();
    let shown = |piece: SourceSpan<'_>| match piece {
        SourceSpan::Code(code) => code.to_owned(),
        SourceSpan::Text(piece) | SourceSpan::Other(piece) => blank(piece),
    };
    split_source(text).into_iter().map(shown).collect()
}

fn string_length(text: &str) -> usize {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            '"' if !escaped => return at + 1,
            '\\' if !escaped => escaped = true,
            _ => escaped = false,
        }
    }
    text.len()
}

/// Returns the length of the raw string at the start of `text`, or 0 if there is none.
fn raw_string_length(text: &str) -> usize {
    let hashes = text[1..].chars().take_while(|c| *c == '#').count();
    if !text[1 + hashes..].starts_with('"') {
        return 0;
    }
    let close = format!("\"{}", "#".repeat(hashes));
    let body = 2 + hashes;
    text[body..].find(&close).map_or(text.len(), |end| body + end + close.len())
}

/// Returns the length of the character literal at the start of `text`, or 0 if it is a lifetime.
fn character_length(text: &str) -> usize {
    let mut inside = text[1..].chars();
    match inside.next() {
        Some('\\') => text[3..].find('\'').map_or(0, |end| end + 4),
        Some(c) if inside.next() == Some('\'') => c.len_utf8() + 2,
        Some(_) | None => 0,
    }
}

/// Returns the non-test part of `code`: nothing for a test file, and otherwise everything before the inline
/// test module, which comes last.
pub(crate) fn without_tests<'a>(path: &str, code: &'a str) -> &'a str {
    // The simulator, the fuzz targets and the adversaries are packages, so the rules apply to their non-test
    // code.
    let path = path.strip_prefix("tests/").filter(|below| below.contains("/src/")).unwrap_or(path);
    if path.ends_with("/tests.rs") || path.contains("/tests/") || path.starts_with("tests/") {
        return "";
    }
    code.find("#[cfg(test)]\nmod tests {").map_or(code, |at| &code[..at])
}

/// Returns every path in the code with its line number. Brace groups are expanded, so `use a::{b, c::d}`
/// yields two paths. A rename in a group also yields `as` and the new name, which no rule matches.
pub(crate) fn find_rust_paths(code: &str) -> Vec<(usize, Vec<String>)> {
    let mut found = Vec::new();
    let (mut at, mut line) = (0, 1);
    while let Some(offset) = code[at..].find(is_identifier_start) {
        line += code[at..at + offset].matches('\n').count();
        at += offset;
        let mut branches = Vec::new();
        let rest = parse_path_tree(&code[at..], &mut Vec::new(), &mut branches);
        found.extend(branches.into_iter().filter(|path| path.len() > 1).map(|path| (line, path)));
        let end = code.len() - rest.len();
        line += code[at..end].matches('\n').count();
        at = end;
    }
    found
}

fn is_identifier_start(c: char) -> bool {
    c.is_alphabetic() || c == '_'
}

/// Parses one path, including its brace groups, and returns the remaining code.
fn parse_path_tree<'a>(code: &'a str, prefix: &mut Vec<String>, found: &mut Vec<Vec<String>>) -> &'a str {
    let end = code.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(code.len());
    prefix.push(code[..end].to_owned());
    let mut rest = &code[end..];
    match rest.trim_start().strip_prefix("::").map(str::trim_start) {
        Some(after) if after.starts_with('{') => {
            rest = after[1..].trim_start();
            while let Some(next) = rest.chars().next().filter(|next| *next != '}') {
                rest = if is_identifier_start(next) {
                    parse_path_tree(rest, prefix, found)
                } else {
                    &rest[next.len_utf8()..]
                };
                rest = rest.trim_start();
            }
            rest = rest.strip_prefix('}').unwrap_or(rest);
        }
        Some(after) if after.starts_with(is_identifier_start) => rest = parse_path_tree(after, prefix, found),
        Some(after) => {
            found.push(prefix.clone());
            rest = after;
        }
        None => found.push(prefix.clone()),
    }
    prefix.pop();
    rest
}

#[test]
fn comments_and_strings_are_blanked() {
    let code = "a /* b\n */ c \"d \\\" e\" f r#\"g \" h\"# 'i' '\\'' '\\u{1}' j::<'k>(\"\") // l\nm";
    let blanked = without_comments_and_strings(code);
    let words: Vec<&str> = blanked.split_whitespace().collect();
    assert_eq!(words.join(" "), "a c f j::<'k>( ) m");
    assert_eq!(blanked.lines().count(), code.lines().count());
}

#[test]
fn import_groups_are_expanded() {
    let code = "\nuse a::{self, b::{c, d as e},\n f::*};\ng::h(i)";
    let found: Vec<String> =
        find_rust_paths(code).into_iter().map(|(line, path)| format!("{line} {}", path.join("::"))).collect();
    assert_eq!(found, ["2 a::self", "2 a::b::c", "2 a::b::d", "2 a::b::as", "2 a::b::e", "2 a::f", "4 g::h"]);
}
